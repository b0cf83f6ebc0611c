//! Joined pools: one data set that clients write in two regions. Two groups are a pair, and a relay passes the writes of each primary on
//! to the other one.
//!
//! One side *decides*: its replication stream is the order of all writes. The other side *follows*: it shows its own writes at once, and
//! gets a copy of each key for which its order was another one. All state is in Redis, so that a relay can be killed at any time.
//!
//! ```text
//! start    both marks -> who decides, and where the streams are read        mark     how much of the other side a side has
//! units    commands -> transactions, with expiries told apart               signal   messages in the streams; noter makes the notes
//! relay    units of both streams -> batches and questions                   batch    these, and their scripts
//! row      what keepers report of joined pools, for operators              unfit    commands that do not fit joined pools
//! ```
//!
//! `cfgserver_keeper` runs the relay, and `cfgserver_state` records which pools are joined.
//!
//! Pure code: no clock, socket, disk, task or random number.
#![warn(clippy::float_arithmetic)] // rounding may differ between machines

mod batch;
mod filter;
mod mark;
mod noter;
mod relay;
mod row;
mod signal;
mod start;
mod timeline;
mod touched;
mod unfit;
mod units;

pub use batch::{
    APPLY_SCRIPT, BIG_BYTES, BIG_ELEMENTS, BIG_SCRIPT, Batch, CLAIM_SCRIPT, COPY_SCRIPT, DIGEST_SCRIPT,
    PERMISSIONS_SCRIPT, Question, Step, Value, script_with_limits,
};
pub use mark::{Filling, MARK_PREFIX, Mark, Stamp, UNSETTLED, is_own_key};
pub use noter::{NOTE_EVERY_MS, Noter, has_expired_events};
pub use relay::{BigKey, Conflict, Counts, End, Limits, Order, Relay, Side};
pub use row::{JoinedAction, JoinedRequest, JoinedRow, JoinedStatus};
pub use signal::{CHANNEL, Note, Signal};
pub use start::{Found, Start, Undecided, Wish};
pub use unfit::{BIG_KEYS, unfit};
pub use units::{Item, Unit, Units};
