//! A TLS session on a socket.
//!
//! The session holds bytes in both directions: decrypted ones that were not read yet, and encrypted ones that the socket
//! has not accepted yet. So waiting for either direction sends what is unsent, and a connection with unread bytes is
//! readable, whatever its socket says.

use std::io::{self, BufRead, Read, Write};
use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Poll, ready};

use rustls::Connection;

use super::ready::is_temporary;
use super::socket::{self, TcpStream};
use crate::lock;
use crate::tls::TlsFault;

#[derive(Debug)]
pub(super) struct Session(Mutex<State>);

#[derive(Debug)]
struct State {
    connection: Connection,
    /// The sending side is closed when everything is sent.
    finishing: bool,
}

impl Session {
    pub(super) fn new(connection: impl Into<Connection>) -> Self {
        Self(Mutex::new(State {
            connection: connection.into(),
            finishing: false,
        }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    pub(super) fn is_handshaking(&self) -> bool {
        self.state().connection.is_handshaking()
    }

    pub(super) fn has_certificate(&self) -> bool {
        let state = self.state();
        let shown = state.connection.peer_certificates();
        shown.is_some_and(|certificates| !certificates.is_empty())
    }

    /// Whether the socket has not accepted everything yet.
    pub(super) fn has_unsent(&self) -> bool {
        self.state().connection.wants_write()
    }

    /// Takes bytes that were read from the socket before the session began.
    pub(super) fn take(&self, socket: &TcpStream, mut bytes: &[u8]) -> io::Result<()> {
        let mut state = self.state();
        while !bytes.is_empty() && state.connection.read_tls(&mut bytes)? > 0 {
            state.process(socket)?;
        }
        Ok(())
    }

    /// Reads what has arrived. Returns 0 at the end of the stream.
    pub(super) fn read(&self, socket: &TcpStream, chunk: &mut [u8]) -> io::Result<usize> {
        let mut state = self.state();
        loop {
            match state.connection.reader().read(chunk) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                // Redis and many others close a connection without saying so by TLS. Each reply of RESP has a length: a
                // missing part is noticed anyway.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(0),
                read => return read,
            }
            state.receive(socket)?;
        }
    }

    /// Writes as much as the session accepts: nothing while earlier bytes are unsent.
    pub(super) fn write(&self, socket: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
        let mut state = self.state();
        if !state.send(socket)? {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let count = state.connection.writer().write(bytes)?;
        if count == 0 && !bytes.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        state.send(socket)?;
        Ok(count)
    }

    /// Closes the sending side, after everything that is unsent.
    pub(super) fn finish(&self, socket: &TcpStream) -> io::Result<()> {
        let mut state = self.state();
        state.connection.send_close_notify();
        state.finishing = true;
        state.send(socket).map(|_| ())
    }

    pub(super) fn poll_handshake(&self, socket: &TcpStream, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state();
        loop {
            let is_sent = state.poll_send(socket, context)?.is_ready();
            if !state.connection.is_handshaking() {
                return if is_sent { Poll::Ready(Ok(())) } else { Poll::Pending };
            }
            ready!(socket::poll_readable(socket, context))?;
            match state.receive(socket) {
                Ok(0) => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                Err(error) if is_temporary(&error) => {}
                received => _ = received?,
            }
        }
    }

    /// Ready when bytes, the end of the stream or an error may be read.
    pub(super) fn poll_readable(&self, socket: &TcpStream, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state();
        let nothing = |error: &io::Error| error.kind() == io::ErrorKind::WouldBlock;
        if !state.connection.reader().fill_buf().is_err_and(|error| nothing(&error)) {
            return Poll::Ready(Ok(()));
        }
        // Reading finds out why nothing can be sent.
        _ = state.poll_send(socket, context);
        socket::poll_readable(socket, context)
    }

    /// Ready when everything is sent and the socket accepts more.
    pub(super) fn poll_writable(&self, socket: &TcpStream, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.state().poll_send(socket, context))?;
        socket::poll_writable(socket, context)
    }

    pub(super) fn poll_sent(&self, socket: &TcpStream, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.state().poll_send(socket, context)
    }
}

impl State {
    /// Reads from the socket once. Returns 0 at its end.
    fn receive(&mut self, socket: &TcpStream) -> io::Result<usize> {
        let count = self.connection.read_tls(&mut Socket(socket))?;
        self.process(socket)?;
        Ok(count)
    }

    /// Decrypts what was received, and sends the reply of the session itself, such as a part of the handshake.
    fn process(&mut self, socket: &TcpStream) -> io::Result<()> {
        let processed = self.connection.process_new_packets();
        // An alert tells the other side what was wrong.
        let sent = self.send(socket);
        processed.map_err(TlsFault::from)?;
        sent.map(|_| ())
    }

    /// Sends as much as the socket accepts. Returns whether that was everything.
    fn send(&mut self, socket: &TcpStream) -> io::Result<bool> {
        while self.connection.wants_write() {
            match self.connection.write_tls(&mut Socket(socket)) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                written => _ = written?,
            }
        }
        if std::mem::take(&mut self.finishing) {
            socket::finish(socket)?;
        }
        Ok(true)
    }

    fn poll_send(&mut self, socket: &TcpStream, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.send(socket)? {
            ready!(socket::poll_writable(socket, context))?;
        }
        Poll::Ready(Ok(()))
    }
}

/// The socket as the session reads and writes it, without waiting.
struct Socket<'a>(&'a TcpStream);

impl Read for Socket<'_> {
    fn read(&mut self, chunk: &mut [u8]) -> io::Result<usize> {
        socket::read_arrived(self.0, chunk)
    }
}

impl Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
