//! A real redis-server.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::{fs, io};

use super::{Client, Lab, SOON, Service, Site, Value, skip, wait_until};

/// The permissions that the Redis documentation names for the user of a Sentinel.
pub const SENTINEL_PERMISSIONS: &str = "allchannels +multi +slaveof +ping +exec +subscribe +config|rewrite +role +publish +info \
                                     +client|setname +client|kill +script|kill";

/// Keys of 4 KiB that one request writes.
const KEYS_AT_ONCE: usize = 2_048;

/// The server of another release than Debian's, downloaded once; the script knows them by these words.
pub fn release(word: &str) -> Option<PathBuf> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/lib/redis-server");
    let output = Command::new(script).arg(word).output().unwrap();
    if !output.status.success() {
        skip(&format!("{script} {word}: {}", String::from_utf8_lossy(&output.stderr)));
        return None;
    }
    Some(String::from_utf8_lossy(&output.stdout).trim().into())
}

/// One redis-server with its own folder. In a [`Lab`] it is on loopback, and its port is its name.
pub struct Redis {
    pub port: u16,
    site: Site,
    program: PathBuf,
    folder: PathBuf,
    pub process: Service,
    /// Empty for none.
    password: Mutex<String>,
}

impl Redis {
    /// Starts an empty one and waits until it answers.
    pub fn start(world: &Lab, options: &[&str]) -> Self {
        Self::start_program(world, Path::new("redis-server"), options)
    }

    /// The same with the server of another release: see [`release`].
    pub fn start_program(world: &Lab, program: &Path, options: &[&str]) -> Self {
        let port = world.port();
        let folder = world.folder().join(format!("redis-{port}"));
        let mut redis = Self::at(Site::LOOPBACK, port, folder, options);
        redis.program = program.to_owned();
        redis.restart();
        redis
    }

    /// An empty one outside a [`Lab`] that is not started yet. `options` override the default configuration.
    pub fn at(site: Site, port: u16, folder: PathBuf, options: &[&str]) -> Self {
        fs::create_dir_all(&folder).unwrap();
        // Written down, because CONFIG REWRITE and a restart go by the file.
        let text = format!(
            "port {port}\nbind {}\ndir {}\nsave \"\"\nappendonly yes\nappendfsync always\n\
             repl-diskless-sync-delay 0\nrepl-ping-replica-period 1\n{}\n",
            site.ip,
            folder.display(),
            options.join("\n")
        );
        fs::write(folder.join("redis.conf"), text).unwrap();
        Self {
            port,
            site,
            program: "redis-server".into(),
            folder,
            process: Service::default(),
            password: Mutex::default(),
        }
    }

    pub fn address(&self) -> SocketAddr {
        (self.site.ip, self.port).into()
    }

    /// Starts it again on the same port, with the data and the configuration that it had.
    #[track_caller]
    pub fn restart(&mut self) {
        assert!(self.process.id().is_none(), "redis {} still runs", self.port);
        self.start_with(Command::new(&self.program), |_| false);
    }

    /// Starts it with a command that runs redis-server, and waits until PING gets PONG or an expected error.
    #[track_caller]
    pub fn start_with(&mut self, mut program: Command, is_expected: fn(&Value) -> bool) {
        program.arg(self.folder.join("redis.conf")).current_dir(&self.folder);
        self.process.start(&mut program, &self.folder.join("log"));
        let address = self.address();
        wait_until(&format!("redis {address} answers"), self.site.start_limit, || {
            assert!(self.is_running(), "redis {address} ended at once");
            let answer = self.try_call(&["PING"]);
            answer.is_some_and(|answer| answer == Value::Simple("PONG".to_owned()) || is_expected(&answer))
        });
    }

    /// Gives it data that a copy takes time for.
    pub fn fill(&self, mib: usize) {
        let script = "for i = 1, ARGV[2] do redis.call('SET', ARGV[1] .. i, string.rep('x', 4096)) end";
        // A copy is as large as the data.
        assert!(self.call(&["CONFIG", "SET", "rdbcompression", "no"]).is_ok());
        for part in 0..mib * 256 / KEYS_AT_ONCE {
            let (prefix, count) = (format!("fill:{part}:"), KEYS_AT_ONCE.to_string());
            let answer = self.call(&["EVAL", script, "0", &prefix, &count]);
            assert!(!answer.is_error(), "{answer}");
        }
    }

    /// Starts it again, its data gone.
    pub fn restart_empty(&mut self) {
        for entry in fs::read_dir(&self.folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                fs::remove_dir_all(&path).unwrap();
            } else if path.extension().is_some_and(|extension| extension == "rdb") {
                fs::remove_file(&path).unwrap();
            }
        }
        self.restart();
    }

    /// Ends it, and starts another release without its data.
    pub fn upgrade(&mut self, program: &Path) {
        self.kill();
        self.program = program.to_owned();
        self.restart_empty();
    }

    /// `kill -9`.
    #[track_caller]
    pub fn kill(&mut self) {
        self.process.0.take().expect("it runs").kill();
    }

    /// Sends `SHUTDOWN` with these options until it has exited. Redis refuses while it writes its first append-only file after a sync.
    #[track_caller]
    pub fn shut_down(&mut self, options: &[&str]) {
        let request = [&["SHUTDOWN"], options].concat();
        wait_until(&format!("redis {} has stopped", self.port), SOON, || {
            self.try_call(&request);
            !self.is_running()
        });
        self.kill();
    }

    /// SIGSTOP: it hangs with its connections open.
    pub fn freeze(&mut self) {
        self.process.0.as_mut().expect("it runs").freeze();
    }

    /// SIGCONT.
    pub fn thaw(&mut self) {
        self.process.0.as_mut().expect("it runs").thaw();
    }

    pub fn is_running(&mut self) -> bool {
        self.process.is_running()
    }

    /// Where its data and its configuration are.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// A connection that is logged in.
    pub fn client(&self) -> io::Result<Client> {
        let mut client = self.site.connect(self.port)?;
        let password = self.password.lock().unwrap().clone();
        if !password.is_empty() {
            client.try_call(&["AUTH", &password])?;
        }
        Ok(client)
    }

    /// Gives it another password, which it also uses towards its primary, now and after a restart.
    #[track_caller]
    pub fn set_password(&self, password: &str) {
        let mut client = self.client().unwrap();
        for request in [
            &["CONFIG", "SET", "masterauth", password][..],
            &["CONFIG", "SET", "requirepass", password],
            &["CONFIG", "REWRITE"],
        ] {
            let answer = client.call(request);
            assert!(answer.is_ok(), "{answer}");
        }
        password.clone_into(&mut self.password.lock().unwrap());
    }

    #[track_caller]
    pub fn call(&self, words: &[&str]) -> Value {
        self.request(words).unwrap_or_else(|error| panic!("{words:?}: {error}"))
    }

    /// One request; `None` when there is no answer.
    pub fn try_call(&self, words: &[&str]) -> Option<Value> {
        self.request(words).ok()
    }

    fn request(&self, words: &[&str]) -> io::Result<Value> {
        Client::request(|| self.client(), words)
    }

    /// A line of its INFO; empty when it does not answer or has no such line.
    pub fn info(&self, name: &str) -> String {
        let answer = self.try_call(&["INFO"]).unwrap_or(Value::Null);
        answer.info(name).unwrap_or_default().to_owned()
    }

    /// Whether it is a replica of that port with its link up.
    pub fn follows(&self, primary: u16) -> bool {
        self.info("role") == "slave"
            && self.info("master_port") == primary.to_string()
            && self.info("master_link_status") == "up"
    }
}
