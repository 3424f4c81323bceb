//! The deterministic state machine: it applies committed commands and returns their outcomes, which
//! are the same on every node.
//!
//! `consensus` applies entries and builds snapshots; `store` reads through [`StateView`]. The
//! effect of an entry depends only on the entries before it. There is no clock or randomness here,
//! and files are read only through [`Tables`].
//!
//! # Invariants
//! - S1 Entries are applied one by one in the order of their indexes. Applying an entry
//!   again changes nothing; a debug build panics. `consensus` checks that no entry is
//!   skipped, because only it knows where the log begins.
//! - S2 [`State::apply`] returns an outcome for every command, even if a precondition fails. Every
//!   new entry advances `applied`. Only if a value cannot be read, it fails and changes nothing.
//! - S3 The same history gives the same state: equal outcomes, [`StateHash`] and snapshots,
//!   whatever is flushed or cached.
//! - S4 The hash is updated with each change and equals a hash computed from all entries.
//! - Every key has `create_index <= modify_index <= applied` and `version >= 1`.
//! - S7 A view never changes: it is the state at its `applied` position.

mod ancestry;
mod changes;
pub mod command;
mod cost;
mod cutoff;
mod dedup;
mod entry;
mod entry_codec;
mod entry_times;
mod erase;
mod erasures;
mod format;
mod history;
mod integrity;
mod key_range;
mod key_snapshot;
mod kv;
mod leases;
mod lost;
mod machine;
mod owner;
mod pasts;
mod preload;
mod recent_lives;
mod record;
mod record_codec;
mod record_scan;
mod retention;
pub mod snapshot;
mod stored_history;
mod tables;
mod times;
mod tokens;
mod txn;
mod unchanged;
mod values;
mod view;
mod visibility;
mod write_clock;

pub use self::cost::BYTES_PER_COST_UNIT;
pub use self::cutoff::PendingCutoff;
pub use self::dedup::{DEDUP_WRITES_MAX, WriteRecord};
pub use self::entry::EntryContent;
pub use self::erasures::Erasure;
pub use self::history::{ChangePage, PinMark, RangeItem, borrowed};
pub use self::integrity::Corruption;
pub use self::kv::{StateHash, StateView};
pub use self::leases::Lease;
pub use self::machine::State;
pub use self::owner::Owner;
pub use self::pasts::DELETED_KEYS_MAX_BYTES;
pub use self::record::{
    Action, Author, HistoryItem, KeyChange, Makers, NumberedItem, RecordHeader, RecordOutcome,
    Rejection, Sequence, TokenAction,
};
pub use self::record_scan::{
    Coverage, Detail, ItemVerdict, RecordExtras, RecordPage, RecordPiece, RecordScan,
};
pub use self::tables::{Frontier, HistorySpan, HistoryStart, KeyIndex, ReadError, Records, Tables};
pub use self::times::{CLOCK_SKEW_MAX_MS, RecordTimes};
pub use self::tokens::{DeclarationStatus, TOKENS_MAX, Token};
pub use self::txn::TxnAbort;
pub use self::values::{
    DiscardValues, INLINE_VALUE_MAX_BYTES, LargeValue, Load, Salvage, Salvaged, ValueSink, Values,
};
pub use self::visibility::HistoryRule;

#[cfg(test)]
mod past_tests;
#[cfg(test)]
mod tests;
