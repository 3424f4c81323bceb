//! What a leader knows about each follower: one record for each, and conclusions from all of them.
//!
//! `raft` reports answers, acknowledgements and snapshots. `disk_space`, `leadership` and `members`
//! decide with these records. No I/O, no openraft.

mod appended;
mod ballots;
mod disk;
mod record;
mod seen;
mod transfer;

pub use self::ballots::Ballot;
pub use self::disk::{DiskSpace, Room};
pub use self::record::LogSync;
pub(crate) use self::record::{Followers, Sending};
pub use self::seen::{Heard, Seen, Shape, VOTER_LAG_MAX_ENTRIES};
pub use self::transfer::Transfer;
