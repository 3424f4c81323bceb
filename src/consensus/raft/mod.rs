//! Raft: openraft over this project's log, state and network. Only this folder uses openraft.
//!
//! | about | files |
//! |---|---|
//! | proposals and reads | `node` (begin here), `gate`, `barrier`, `acks`, `phases`, `error` |
//! | openraft's start and types | `start`, `types`, `runtime`, `watch`, `codec` |
//! | storage | `log_storage`, `log_reader`, `commit_hint`, `state_machine`, `fresh` |
//! | network | `network`, `inbox`, `messages`, `heartbeat`, `notices`, `pacing` |
//! | snapshots | `snapshots`, `outgoing`, `incoming`, `install`, `inspect` |
//! | elections | `elections`, `leader`, `pulse` |
//! | members | `memberships`, `addresses`, `change` |
//! | what people see | `activity` |
//! | tests | `suite`, `fuzzing` |

mod acks;
mod activity;
mod addresses;
mod barrier;
mod change;
mod codec;
mod commit_hint;
mod elections;
pub mod error;
mod fresh;
mod gate;
mod heartbeat;
mod inbox;
mod incoming;
pub mod inspect;
mod install;
mod leader;
mod log_reader;
mod log_storage;
mod memberships;
mod messages;
mod network;
mod node;
mod notices;
mod outgoing;
mod pacing;
mod phases;
mod pulse;
mod runtime;
mod snapshots;
mod start;
mod state_machine;
mod types;
mod watch;

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
#[cfg(test)]
mod suite;

pub use self::acks::Ack;
pub use self::activity::{Activity, Journey};
pub(crate) use self::addresses::Place;
pub(crate) use self::change::{NotChanged, is_joint};
pub(crate) use self::codec::{checked_position, decode_snapshot_meta, encode_snapshot_meta};
pub(crate) use self::elections::would_elect;
pub(crate) use self::fresh::{FirstNode, write_files};
pub use self::log_reader::{EntryKind, LogEntry};
pub(crate) use self::node::LOOK_AGAIN;
pub use self::node::{Backlog, Committed, Raft};
pub use self::phases::Phases;
#[cfg(test)]
pub(crate) use self::types::Membership;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use self::types::log_id;
pub(crate) use self::types::{
    ChangeMembers, Entry, MemberNode, SnapshotMeta, StoredMembership, is_write, position,
};
