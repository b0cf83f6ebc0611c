//! A TLS session on a socket.
//!
//! The session buffers data in both directions: plaintext that has not been read yet, and
//! ciphertext that the socket has not accepted yet. Waiting in either direction therefore flushes
//! pending output, and a connection with buffered plaintext is readable regardless of its socket.

use std::io::{self, BufRead, Read, Write};
use std::sync::Mutex;
use std::task::{Context, Poll, ready};

use crate::tls::expires;
use cfgserver_model::Timestamp;
use rustls::Connection;

use super::ready::is_temporary;
use super::socket::{self, TcpStream};
use crate::tls::TlsError;
use crate::{Guard, lock};

#[derive(Debug)]
pub(super) struct Session(Mutex<State>);

#[derive(Debug)]
struct State {
    connection: Connection,
    /// Whether to shut down the write half once all output is flushed.
    finishing: bool,
}

impl Session {
    pub(super) fn new(connection: impl Into<Connection>) -> Self {
        Self(Mutex::new(State { connection: connection.into(), finishing: false }))
    }

    fn state(&self) -> Guard<'_, State> {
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

    pub(super) fn certificate_end(&self) -> Option<Timestamp> {
        let state = self.state();
        state.connection.peer_certificates()?.iter().take(1).find_map(expires)
    }

    /// Whether encrypted output is still buffered.
    pub(super) fn has_unsent(&self) -> bool {
        self.state().connection.wants_write()
    }

    /// Feeds the session bytes that were read from the socket before it was created.
    pub(super) fn take(&self, socket: &TcpStream, mut bytes: &[u8]) -> io::Result<()> {
        let mut state = self.state();
        while !bytes.is_empty() && state.connection.read_tls(&mut bytes)? > 0 {
            state.process(socket)?;
        }
        Ok(())
    }

    /// Reads available plaintext without blocking. Returns 0 at EOF.
    pub(super) fn read(&self, socket: &TcpStream, chunk: &mut [u8]) -> io::Result<usize> {
        let mut state = self.state();
        loop {
            match state.connection.reader().read(chunk) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                // Redis and many other peers close without a TLS `close_notify`. Treating that as EOF is safe: RESP
                // is self-delimiting, so the parser detects a truncated message.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(0),
                read => return read,
            }
            state.receive(socket)?;
        }
    }

    /// Writes as much as the session accepts. Fails with `WouldBlock` while earlier output is still
    /// buffered.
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

    /// Sends `close_notify`, and shuts down the write half once all output is flushed.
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

    /// Polls until a read would return data, EOF or an error.
    pub(super) fn poll_readable(&self, socket: &TcpStream, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state();
        let nothing = |error: &io::Error| error.kind() == io::ErrorKind::WouldBlock;
        if !state.connection.reader().fill_buf().is_err_and(|error| nothing(&error)) {
            return Poll::Ready(Ok(()));
        }
        // Ignore a send error: the next read reports why the connection failed.
        _ = state.poll_send(socket, context);
        socket::poll_readable(socket, context)
    }

    /// Polls until all output is flushed and the socket is writable.
    pub(super) fn poll_writable(&self, socket: &TcpStream, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.state().poll_send(socket, context))?;
        socket::poll_writable(socket, context)
    }

    pub(super) fn poll_sent(&self, socket: &TcpStream, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.state().poll_send(socket, context)
    }
}

impl State {
    /// Reads from the socket once. Returns 0 at EOF.
    fn receive(&mut self, socket: &TcpStream) -> io::Result<usize> {
        let count = self.connection.read_tls(&mut Socket(socket))?;
        self.process(socket)?;
        Ok(count)
    }

    /// Decrypts received records and sends any TLS-level response, such as handshake messages.
    fn process(&mut self, socket: &TcpStream) -> io::Result<()> {
        let processed = self.connection.process_new_packets();
        // Send before returning an error, so that the peer gets the TLS alert that explains it.
        let sent = self.send(socket);
        processed.map_err(TlsError::from)?;
        sent.map(|_| ())
    }

    /// Flushes as much output as the socket accepts. Returns whether everything was flushed.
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

/// Non-blocking `Read` and `Write` adapter that connects rustls to the socket.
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
