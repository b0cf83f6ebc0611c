//! Reads the replication stream of an instance, as a replica does.
//!
//! ```text
//! HistoryLink     a partial resync: the history of an instance from one byte on
//! CommandReader   bytes -> commands, each with its database and its place in the history   pure
//! StreamLink      the same history as bytes, and what comes next; CopyLink: a copy of all data
//! KeyLives        which deletions in such a history are those of expired keys              pure
//! WriteTally      the writes in it, counted and as commands                                pure
//! own_writes      what an instance has written since its history left that of another one
//! ```

mod command_reader;
mod deletions;
mod history_link;
mod key_changes;
mod key_lives;
mod own_writes;
mod stream_link;
mod tally;

pub use command_reader::{CommandReader, StreamCommand, StreamError};
pub use deletions::ask_about_deletions;
pub use history_link::{HistoryLink, ResyncError};
pub use key_lives::{Answers, DeletedKey, Deletion, KeyLives};
pub use own_writes::{Leaver, OwnWritesError, read_own_writes};
pub use stream_link::{CopyEnd, CopyLink, StreamLink};
pub use tally::{WriteTally, last_selected};
