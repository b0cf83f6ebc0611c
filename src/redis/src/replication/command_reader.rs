//! Splits a replication stream into commands.

use bytes::{Bytes, BytesMut};
use cfgserver_model::resp::{ProtocolError, Request, RequestDecoder, RequestLimits};

/// Size limits for one command. Redis accepts 512 MB values, but a node does not buffer that much
/// for one instance.
const COMMAND: RequestLimits = RequestLimits {
    bulk_bytes_max: 64 << 20,
    elements_max: 1 << 20,
    line_bytes_max: 64,
    request_bytes_max: 128 << 20,
    // Reject inline commands: a stray byte must be an error, or it would shift all later offsets.
    allow_inline: false,
};

/// Splits a replication stream into commands, starting at a command boundary.
#[derive(Debug)]
pub struct CommandReader {
    decoder: RequestDecoder,
    /// Offset of the first byte that the decoder has not taken.
    next: u64,
    /// The selected database, once the stream has named it.
    database: Option<u32>,
}

/// One command of a replication stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamCommand {
    /// The command name and its arguments; never empty.
    pub args: Vec<Bytes>,
    /// The database that the command applies to; `None` before the stream's first `SELECT`. For a
    /// `SELECT`, the new database.
    pub database: Option<u32>,
    /// Replication offset of the command's last byte.
    pub end: u64,
}

/// A protocol error in a replication stream. Nothing after it can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StreamError {
    #[error("SELECT without the number of a database")]
    NoDatabase,
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
}

impl CommandReader {
    /// Creates a reader for a stream whose next byte has offset `next` and starts a command.
    pub fn new(next: u64, database: Option<u32>) -> Self {
        Self { decoder: RequestDecoder::new(COMMAND), next, database }
    }

    /// Creates a reader that accepts any command that Redis accepts from clients by default.
    /// Arguments share buffers, so copy any that must be kept for long.
    pub fn for_any_size(next: u64) -> Self {
        let limits =
            RequestLimits { bulk_bytes_max: 512 << 20, elements_max: 1 << 26, request_bytes_max: 1 << 31, ..COMMAND };
        Self { decoder: RequestDecoder::for_stream(limits), ..Self::new(next, Some(0)) }
    }

    /// Takes the next command out of `input`; `None` when more bytes are needed. Only this reader may remove bytes from
    /// `input`.
    pub fn read(&mut self, input: &mut BytesMut) -> Result<Option<StreamCommand>, StreamError> {
        let before = input.len();
        let request = self.decoder.decode(input)?;
        self.next += (before - input.len()) as u64;
        let Some(Request(words)) = request else {
            return Ok(None);
        };
        if words[0].eq_ignore_ascii_case(b"SELECT") {
            self.database = Some(database(&words).ok_or(StreamError::NoDatabase)?);
        }
        Ok(Some(StreamCommand { args: words, database: self.database, end: self.next - 1 }))
    }
}

fn database(select: &[Bytes]) -> Option<u32> {
    std::str::from_utf8(select.get(1)?).ok()?.parse().ok()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const STREAM: &[u8] =
        b"*1\r\n$4\r\nPING\r\n*2\r\n$6\r\nSELECT\r\n$1\r\n7\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$4\r\n\r\n\r\n\r\n";

    fn read(parts: &[&[u8]]) -> Result<Vec<(String, Option<u32>, u64)>, StreamError> {
        let (mut reader, mut input) = (CommandReader::new(101, None), BytesMut::new());
        let mut commands = Vec::new();
        for part in parts {
            input.extend_from_slice(part);
            while let Some(command) = reader.read(&mut input)? {
                let name = String::from_utf8_lossy(&command.args[0]).into_owned();
                commands.push((name, command.database, command.end));
            }
        }
        Ok(commands)
    }

    #[test]
    fn each_command_has_its_database_and_the_offset_of_its_last_byte() {
        let expected = [
            ("PING".to_owned(), None, 114),
            ("SELECT".to_owned(), Some(7), 137),
            ("SET".to_owned(), Some(7), 100 + STREAM.len() as u64),
        ];
        assert_eq!(read(&[STREAM]).unwrap(), expected);
        let bytes: Vec<&[u8]> = STREAM.chunks(1).collect();
        assert_eq!(read(&bytes).unwrap(), expected, "byte by byte");
    }

    /// Redis sends empty lines while it prepares a copy. Within a history they would shift all offsets.
    #[test]
    fn a_byte_that_belongs_to_no_command_is_an_error() {
        let no_command = |byte| Err(ProtocolError::NoCommand(byte).into());
        assert_eq!(read(&[b"\n"]), no_command(b'\n'));
        assert_eq!(read(&[STREAM, b"+OK\r\n"]), no_command(b'+'));
        assert_eq!(read(&[b"*0\r\n$4\r\n"]), no_command(b'$'));
        assert_eq!(read(&[b"*0\r\n", b"$4\r\n"]), no_command(b'$'));
        assert_eq!(read(&[b"*1\r\n$6\r\nSELECT\r\n"]), Err(StreamError::NoDatabase));
    }
}
