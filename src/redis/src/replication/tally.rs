//! Counts the writes in a replication stream and re-encodes them for replay.

use std::collections::HashSet;
use std::hash::{BuildHasherDefault, DefaultHasher};

use bytes::{Bytes, BytesMut};
use cfgserver_model::LossCount;
use cfgserver_model::pools::is_relay_key;
use cfgserver_model::resp::encode_request;
use cfgserver_model::writes::{CommandEffect, client_form};

use crate::replication::expiry_tracker::hash_of;
use crate::replication::{CommandReader, DeletionCause, ExpiryTracker, StreamCommand};

/// Size of the chunks in which commands are emitted.
const PART_BYTES: usize = 256 << 10;

/// Counts writes and encodes them for `redis-cli --pipe`. Deletions that may not have come from a
/// client are excluded.
pub struct WriteTally {
    lives: ExpiryTracker,
    count: LossCount,
    keys: HashSet<u64, BuildHasherDefault<DefaultHasher>>,
    part: BytesMut,
    /// The database that the commands have selected.
    selected: Option<u32>,
    transaction: TallyTransaction,
}

/// The transaction state of the stream. A transaction with no emitted command is omitted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TallyTransaction {
    None,
    Begins,
    Open,
    /// A relay batch. The other region has these writes and will resend them.
    Relayed,
}

impl WriteTally {
    /// Creates a tally. `lives` must already have made its first pass over the same commands.
    pub fn new(lives: ExpiryTracker) -> Self {
        Self {
            lives,
            count: LossCount::default(),
            keys: HashSet::default(),
            part: BytesMut::new(),
            selected: None,
            transaction: TallyTransaction::None,
        }
    }

    /// Adds a command. Returns the buffered commands once they fill a chunk.
    pub fn add(&mut self, command: &StreamCommand) -> Option<Bytes> {
        match CommandEffect::of(&command.args) {
            CommandEffect::Upkeep | CommandEffect::Message => {}
            CommandEffect::Frame if command.args[0].eq_ignore_ascii_case(b"MULTI") => {
                self.transaction = TallyTransaction::Begins
            }
            CommandEffect::Frame if command.args[0].eq_ignore_ascii_case(b"EXEC") => self.end_transaction(),
            CommandEffect::Frame => {}
            CommandEffect::Write(keys)
                if self.transaction == TallyTransaction::Relayed || keys.iter().any(|key| is_relay_key(key)) =>
            {
                self.lives.observe(command);
                if self.transaction == TallyTransaction::Begins {
                    self.transaction = TallyTransaction::Relayed;
                }
            }
            CommandEffect::Write(keys) => match self.lives.observe(command) {
                DeletionCause::Expiry => {}
                DeletionCause::Unclear => self.count.at_least = true,
                DeletionCause::Client => {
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
        encode_request(&command.args, &mut self.part);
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
        if self.transaction == TallyTransaction::Begins {
            encode_request(&["MULTI"], &mut self.part);
            self.transaction = TallyTransaction::Open;
        }
        let rewritten = client_form(&command.args);
        encode_request(rewritten.as_ref().unwrap_or(&command.args), &mut self.part);
    }

    fn end_transaction(&mut self) {
        if self.transaction == TallyTransaction::Open {
            encode_request(&["EXEC"], &mut self.part);
        }
        self.transaction = TallyTransaction::None;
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
pub fn last_selected_database(bytes: &[u8]) -> Option<u32> {
    let begins = (0..bytes.len()).filter(|at| bytes[*at] == b'*' && (*at == 0 || bytes[at - 1] == b'\n'));
    // Try several starts: a value can look like a command, but parsing from it does not reach the end of the bytes.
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
    use crate::DeletionLookup;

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
        assert_eq!(last_selected_database(&bytes), Some(3));
        assert_eq!(last_selected_database(&bytes[4..]), Some(3), "from the middle on");
        assert_eq!(last_selected_database(&stream(&["SET k v"])), None);
        assert_eq!(last_selected_database(b""), None);
    }

    /// The count, and the commands that are handed on.
    fn tally(commands: &[&str]) -> (LossCount, Bytes) {
        let (mut input, mut reader) = (BytesMut::from(&stream(commands)[..]), CommandReader::new(0, None));
        let commands: Vec<StreamCommand> = std::iter::from_fn(|| reader.read(&mut input).unwrap()).collect();
        let mut lives = ExpiryTracker::new(Timestamp(1_000_000));
        for command in &commands {
            lives.observe(command);
        }
        let mut tally = WriteTally::new(lives.second_pass(DeletionLookup::unknown()));
        assert!(commands.iter().all(|command| tally.add(command).is_none()));
        tally.finish()
    }

    #[test]
    fn a_transaction_that_was_cut_can_be_written_again() {
        let (count, saved) = tally(&["SELECT 3", "MULTI", "SET a 1", "SELECT 4", "SET b 1"]);
        let expected = ["SELECT 3", "MULTI", "SET a 1", "SELECT 4", "SET b 1", "EXEC"];
        assert_eq!((count.writes, saved), (2, stream(&expected).into()));
        // Neither an EXEC without its MULTI nor a transaction with no writes left is saved.
        let (_, saved) = tally(&["SET a 1", "EXEC", "MULTI", "DEL b", "EXEC", "SET c 1"]);
        assert_eq!(saved, stream(&["SET a 1", "SET c 1"]));
    }

    #[test]
    fn an_entry_of_a_capped_stream_is_saved_as_a_client_can_send_it() {
        let (_, saved) = tally(&["XADD s MAXLEN = 5 LIMIT 9 1-1 f v"]);
        assert_eq!(saved, stream(&["XADD s MAXLEN = 5 1-1 f v"]));
    }

    #[test]
    fn a_deletion_that_may_be_an_expiry_is_neither_counted_nor_handed_on() {
        let (count, saved) = tally(&["SELECT 0", "DEL a", "SET b 1 PXAT 900000", "DEL b"]);
        assert_eq!((count.writes, count.keys, count.at_least), (1, 1, true));
        assert!(saved.is_empty());
    }
}
