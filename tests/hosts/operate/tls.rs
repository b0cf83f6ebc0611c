//! TLS clients, through `openssl s_client`.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use cfgserver_test_support::client::Client;

/// The process that encrypts one connection. Dropping it closes the connection.
pub(crate) struct Tunnel(Child);

impl Tunnel {
    /// Connects to a server whose certificate this CA has signed. A failure shows as a closed connection.
    pub(crate) fn connect(server: SocketAddr, ca: &Path, patience: Duration) -> io::Result<(Client, Self)> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let client = Client::reach(listener.local_addr()?, patience)?;
        let (plain, _): (TcpStream, _) = listener.accept()?;
        plain.set_nodelay(true)?;
        let child = Command::new("openssl")
            .args(s_client(server, ca))
            .args(["-quiet", "-nocommands"])
            .stdin(OwnedFd::from(plain.try_clone()?))
            .stdout(OwnedFd::from(plain))
            .stderr(Stdio::null())
            .spawn()?;
        Ok((client, Self(child)))
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

/// Whether a new connection to the server gets the certificate in this file.
pub(crate) fn presents(server: SocketAddr, ca: &Path, certificate: &Path, patience: Duration) -> bool {
    let output = Command::new("timeout")
        .args([&patience.as_secs().to_string(), "openssl"])
        .args(s_client(server, ca))
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let unwrapped = |text: &str| String::from_iter(text.split_whitespace());
    let wanted = unwrapped(&std::fs::read_to_string(certificate).unwrap());
    unwrapped(&String::from_utf8_lossy(&output.stdout)).contains(&wanted)
}

fn s_client(server: SocketAddr, ca: &Path) -> [String; 6] {
    let (server, ca) = (server.to_string(), ca.display().to_string());
    ["s_client", "-connect", &server, "-CAfile", &ca, "-verify_return_error"].map(str::to_owned)
}
