//! What a leader knows about each follower: one record for each, and conclusions from all of them.
//! `raft` reports responses, acknowledgements and snapshots, and `poll` health and links.
//! `disk_space`, `leadership` and `members` decide with these records. No I/O, no openraft.

mod append_history;
mod catch_up;
mod clock;
mod declared;
mod disk;
mod history;
pub(crate) mod links;
mod member_status;
pub(crate) mod mesh;
mod progress;
pub(crate) mod stamps;
mod vote_history;

pub use self::clock::ClockSkew;
pub(crate) use self::clock::LeaderClock;
pub use self::declared::DeclaredTokens;
pub use self::disk::{DiskSpace, SpaceLevel};
pub(crate) use self::history::HistoryLimits;
pub(crate) use self::member_status::PROMOTION_LAG_MAX;
pub use self::member_status::{ClusterHealth, Liveness, MemberStatus, VOTER_LAG_MAX_ENTRIES};
pub use self::progress::LogSync;
pub(crate) use self::progress::{PollFailure, PollResult, ProgressTracker, SnapshotTransferGuard};
pub use self::vote_history::{VoteRecord, VoteResponse};
pub use bitacora_api_types::{CatchUp, CatchUpPhase, SnapshotProgress};
