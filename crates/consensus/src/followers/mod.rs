//! What a leader knows about each follower: one record for each, and conclusions from all of them.
//! `raft` reports responses, acknowledgements and snapshots. `disk_space`, `leadership` and `members`
//! decide with these records. No I/O, no openraft.

mod appended;
mod disk;
mod member_status;
mod record;
mod transfer;
mod votes;

pub use self::disk::{DiskSpace, SpaceLevel};
pub use self::member_status::{ClusterHealth, Liveness, MemberStatus, VOTER_LAG_MAX_ENTRIES};
pub use self::record::LogSync;
pub(crate) use self::record::{Followers, TransferGuard};
pub use self::transfer::Transfer;
pub use self::votes::VoteRecord;
