//! Reads the replication stream of an instance, as a replica does.
//!
//! ```text
//! BacklogLink     a partial resync, read as commands
//! CommandReader   bytes -> commands, each with its database and offset         pure
//! StreamLink      a partial resync and the live stream after it, read as bytes
//! FullSyncLink    a full resync
//! framing         finds the first whole command of a backlog                   pure
//! DatabaseClues   which database is selected where the stream has no SELECT    pure
//! ReplayPlan      decides which lost writes are safe to replay                 pure
//! ExpiryTracker   tells key expiry from deletion by a client                   pure
//! WriteTally      counts the writes and re-encodes them for replay             pure
//! own_writes      reads what an instance wrote after it diverged from another
//! ```

mod command_reader;
mod database_clues;
mod deletions;
mod diverged_writes;
mod expiry_tracker;
mod framing;
mod history_link;
mod key_changes;
mod replay_plan;
mod stream_link;
mod tally;
#[cfg(test)]
mod testing;

pub use command_reader::{CommandReader, StreamCommand, StreamError};
pub use database_clues::DatabaseClues;
pub use deletions::classify_deletions;
pub use diverged_writes::{DivergedWrites, DivergedWritesError, DivergedWritesSource, read_diverged_writes};
pub use expiry_tracker::{DeletedKey, DeletionCause, DeletionLookup, ExpiryTracker};
pub use history_link::{BacklogLink, ResyncError};
pub use replay_plan::{is_scratch_key, left_out_write};
pub use stream_link::{FullSyncLink, RdbFraming, StreamLink};
pub use tally::{WriteTally, unknown_database_guard};
