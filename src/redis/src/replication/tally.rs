//! Counts the writes in a replication stream and re-encodes them for replay.

use std::collections::HashSet;
use std::hash::{BuildHasherDefault, DefaultHasher};

use bytes::{Bytes, BytesMut};
use cfgserver_model::LossCount;
use cfgserver_model::resp::encode_request;
use cfgserver_model::writes::Effect;
use cfgserver_relay::is_own_key;

use crate::replication::key_lives::hash_of;
use crate::replication::{CommandReader, Deletion, KeyLives, StreamCommand};

/// Size of the chunks in which commands are emitted.
const PART_BYTES: usize = 256 << 10;

/// Counts writes and encodes them for `redis-cli --pipe`. Deletions that may not have come from a
/// client are excluded.
pub struct WriteTally {
    lives: KeyLives,
    count: LossCount,
    keys: HashSet<u64, BuildHasherDefault<DefaultHasher>>,
    part: BytesMut,
    /// The database that the commands have selected.
    selected: Option<u32>,
    transaction: Transaction,
}

/// The transaction state of the stream. A transaction with no emitted command is omitted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Transaction {
    None,
    Begins,
    Open,
    /// A relay batch. The other region has these writes and will resend them.
    Relayed,
}

impl WriteTally {
    /// Creates a tally. `lives` must already have made its first pass over the same commands.
    pub fn new(lives: KeyLives) -> Self {
        Self {
            lives,
            count: LossCount::default(),
            keys: HashSet::default(),
            part: BytesMut::new(),
            selected: None,
            transaction: Transaction::None,
        }
    }

    /// Adds a command. Returns the buffered commands once they fill a chunk.
    pub fn add(&mut self, command: &StreamCommand) -> Option<Bytes> {
        match Effect::of(&command.words) {
            Effect::Upkeep | Effect::Message => {}
            Effect::Frame if command.words[0].eq_ignore_ascii_case(b"MULTI") => self.transaction = Transaction::Begins,
            Effect::Frame if command.words[0].eq_ignore_ascii_case(b"EXEC") => self.end_transaction(),
            Effect::Frame => {}
            Effect::Write(keys)
                if self.transaction == Transaction::Relayed || keys.iter().any(|key| is_own_key(key)) =>
            {
                self.lives.follow(command);
                if self.transaction == Transaction::Begins {
                    self.transaction = Transaction::Relayed;
                }
            }
            Effect::Write(keys) => match self.lives.follow(command) {
                Deletion::Expiry => {}
                Deletion::Unclear => self.count.at_least = true,
                Deletion::Client => {
                    let hashes = keys.into_iter().map(|key| hash_of(command.database, key, None));
                    self.keys.extend(hashes);
                    self.write(command);
                }
            },
        }
        (self.part.len() >= PART_BYTES).then(|| self.part.split().freeze())
    }

    fn write(&mut self, command: &StreamCommand) {
        let before = self.part.len();
        encode_request(&command.words, &mut self.part);
        self.count.writes += 1;
        self.count.bytes += (self.part.len() - before) as u64;
        self.part.truncate(before);
        if self.lives.is_over(command) {
            return;
        }
        if let Some(database) = command.database.filter(|_| self.selected != command.database) {
            encode_request(&["SELECT", &database.to_string()], &mut self.part);
            self.selected = command.database;
        }
        if self.transaction == Transaction::Begins {
            encode_request(&["MULTI"], &mut self.part);
            self.transaction = Transaction::Open;
        }
        encode_request(&command.words, &mut self.part);
    }

    fn end_transaction(&mut self) {
        if self.transaction == Transaction::Open {
            encode_request(&["EXEC"], &mut self.part);
        }
        self.transaction = Transaction::None;
    }

    /// Returns the count and the last chunk. A truncated transaction is closed with `EXEC`;
    /// otherwise Redis would discard all of it.
    pub fn finish(mut self) -> (LossCount, Bytes) {
        self.end_transaction();
        self.count.keys = self.keys.len() as u64;
        (self.count, self.part.freeze())
    }
}

/// Returns the database that is selected at the end of `bytes`, which may start in the middle of a
/// command.
pub fn last_selected(bytes: &[u8]) -> Option<u32> {
    let begins = (0..bytes.len()).filter(|at| bytes[*at] == b'*' && (*at == 0 || bytes[at - 1] == b'\n'));
    // What looks like a command within a value does not lead to the end of the bytes.
    for begin in begins.take(16) {
        let (mut input, mut reader) = (BytesMut::from(&bytes[begin..]), CommandReader::new(0, None));
        while let Ok(Some(command)) = reader.read(&mut input) {
            if input.is_empty() {
                return command.database;
            }
        }
    }
    None
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::Timestamp;

    use super::*;
    use crate::Answers;

    fn stream(commands: &[&str]) -> Vec<u8> {
        let mut bytes = BytesMut::new();
        for command in commands {
            encode_request(&command.split(' ').collect::<Vec<_>>(), &mut bytes);
        }
        bytes.to_vec()
    }

    #[test]
    fn the_selected_database_is_found_from_the_middle_of_a_command_on() {
        let bytes = stream(&["SET k v", "SELECT 3", "SET k \r\n*1\r\n$4\r\nPING\r\n", "INCR n"]);
        assert_eq!(last_selected(&bytes), Some(3));
        assert_eq!(last_selected(&bytes[4..]), Some(3), "from the middle on");
        assert_eq!(last_selected(&stream(&["SET k v"])), None);
        assert_eq!(last_selected(b""), None);
    }

    /// The count, and the commands that are handed on.
    fn tally(commands: &[&str]) -> (LossCount, Bytes) {
        let (mut input, mut reader) = (BytesMut::from(&stream(commands)[..]), CommandReader::new(0, None));
        let commands: Vec<StreamCommand> = std::iter::from_fn(|| reader.read(&mut input).unwrap()).collect();
        let mut lives = KeyLives::new(Timestamp(1_000_000));
        for command in &commands {
            lives.follow(command);
        }
        let mut tally = WriteTally::new(lives.again(Answers::unknown()));
        assert!(commands.iter().all(|command| tally.add(command).is_none()));
        tally.finish()
    }

    #[test]
    fn a_transaction_that_was_cut_can_be_written_again() {
        let (count, saved) = tally(&["SELECT 3", "MULTI", "SET a 1", "SELECT 4", "SET b 1"]);
        let expected = ["SELECT 3", "MULTI", "SET a 1", "SELECT 4", "SET b 1", "EXEC"];
        assert_eq!((count.writes, saved), (2, stream(&expected).into()));
        // The end of one, and one of which nothing is left.
        let (_, saved) = tally(&["SET a 1", "EXEC", "MULTI", "DEL b", "EXEC", "SET c 1"]);
        assert_eq!(saved, stream(&["SET a 1", "SET c 1"]));
    }

    #[test]
    fn a_deletion_that_may_be_an_expiry_is_neither_counted_nor_handed_on() {
        let (count, saved) = tally(&["SELECT 0", "DEL a", "SET b 1 PXAT 900000", "DEL b"]);
        assert_eq!((count.writes, count.keys, count.at_least), (1, 1, true));
        assert!(saved.is_empty());
    }
}
