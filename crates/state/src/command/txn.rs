//! A transaction: conditions, the operations to run if all of them hold, and those to run if not.
//!
//! Conditions treat missing keys and empty ranges as etcd does, so that etcd's clients can use the
//! same transactions.

pub use crate::key_range::KeyRange;
pub use crate::key_snapshot::KeySnapshot;

use std::collections::BTreeSet;

use bitacora_types::{Index, Key, KeyEntry, LeaseId, Value, names};

use super::expiry::Expiry;
use super::growth::StateGrowth;
use super::typing::{PutValue, Typing};

/// Maximum nesting depth of transactions.
pub const NESTING_MAX: u32 = 8;

/// The request that a transaction was made for. A write and a batch return no results, so they need
/// no right to read the keys that they change, and a condition that does not hold rejects them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TxnKind {
    /// Returns the result of each operation. All nested transactions have this kind.
    #[default]
    General,
    /// Like `General`, with a number by which the node that forwarded it recognizes its entry.
    Tagged(u64),
    /// `POST /write`.
    Write,
    /// Puts and deletes of distinct keys. No route makes it.
    Batch,
    /// Like `Batch`, and reverts the entry with this index. Without operations it is rejected: that
    /// settles the id of an undo that a node has refused.
    Undo(Index),
}

/// Conditions and operations that are applied atomically.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Txn {
    /// Decides the form of the outcome.
    pub kind: TxnKind,
    /// `then` runs if all of these hold, or if there are none. If not, `otherwise` runs.
    pub conditions: Vec<Condition>,
    /// The operations if all conditions hold. Each one sees what the ones before it have done.
    pub then: Vec<TxnOp>,
    /// The operations if a condition does not hold.
    pub otherwise: Vec<TxnOp>,
}

impl Txn {
    /// The number of its conditions and operations, nested ones included.
    pub fn element_count(&self) -> usize {
        let count = |op: &TxnOp| match op {
            TxnOp::Txn(txn) | TxnOp::Branch(txn) => txn.element_count() + 1,
            _ => 1,
        };
        let ops = self.then.iter().chain(&self.otherwise).map(count);
        self.conditions.len() + ops.sum::<usize>()
    }

    /// Whether an operation of either branch matches, nested ones included.
    pub fn has_op(&self, matches: impl Fn(&TxnOp) -> bool + Copy) -> bool {
        self.then.iter().chain(&self.otherwise).any(|op| match op {
            TxnOp::Txn(txn) | TxnOp::Branch(txn) => txn.has_op(matches),
            op => matches(op),
        })
    }

    /// Whether it has an [`Operand::Unchanged`], also in a nested transaction.
    pub fn has_reads_to_renew(&self) -> bool {
        let is_read =
            |condition: &Condition| matches!(condition.operand, Operand::Unchanged { .. });
        let nests_read = |op: &TxnOp| match op {
            TxnOp::Txn(txn) | TxnOp::Branch(txn) => txn.has_reads_to_renew(),
            _ => false,
        };
        self.conditions.iter().any(is_read)
            || self.then.iter().chain(&self.otherwise).any(nests_read)
    }

    /// Sets each `read_at` to 0, also in nested transactions.
    pub(super) fn clear_reads(&mut self) {
        for condition in &mut self.conditions {
            if let Operand::Unchanged { read_at, .. } = &mut condition.operand {
                *read_at = Index::default();
            }
        }
        for op in self.then.iter_mut().chain(&mut self.otherwise) {
            if let TxnOp::Txn(txn) | TxnOp::Branch(txn) = op {
                txn.clear_reads();
            }
        }
    }

    /// Whether it changes nothing, whichever conditions hold.
    pub fn is_read_only(&self) -> bool {
        !self.has_op(|op| {
            !matches!(
                op,
                TxnOp::Get { .. } | TxnOp::List { .. } | TxnOp::Scan { .. }
            )
        })
    }

    /// How much space it may need.
    pub(super) fn growth(&self) -> StateGrowth {
        let growth = |op: &TxnOp| match op {
            // An update without a value stores a copy of the old one.
            TxnOp::Put {
                expiry: Expiry::Never,
                ..
            }
            | TxnOp::Add { .. }
            | TxnOp::Update { .. } => StateGrowth::Permanent,
            TxnOp::Put { value, .. } => StateGrowth::leased(value),
            TxnOp::Grant { .. } => StateGrowth::Leased,
            TxnOp::Delete { .. }
            | TxnOp::Get { .. }
            | TxnOp::List { .. }
            | TxnOp::Scan { .. }
            | TxnOp::Revoke { .. }
            | TxnOp::Compact { .. } => StateGrowth::None,
            TxnOp::Txn(txn) | TxnOp::Branch(txn) => txn.growth(),
        };
        self.then
            .iter()
            .chain(&self.otherwise)
            .map(growth)
            .max()
            .unwrap_or_default()
    }

    pub(super) fn for_each_value<'a>(&'a self, visit: &mut impl FnMut(PutValue<'a>)) {
        for op in self.then.iter().chain(&self.otherwise) {
            match op {
                TxnOp::Txn(txn) | TxnOp::Branch(txn) => txn.for_each_value(visit),
                op => op.put_value().into_iter().for_each(&mut *visit),
            }
        }
    }

    /// Adds the single keys that either branch sets or removes.
    pub(super) fn collect_written_keys(&self, keys: &mut BTreeSet<Key>) {
        for op in self.then.iter().chain(&self.otherwise) {
            match op {
                TxnOp::Put { key, .. } | TxnOp::Update { key, .. } | TxnOp::Add { key, .. } => {
                    keys.insert(key.clone());
                }
                TxnOp::Delete { keys: range } => {
                    keys.extend(range.single_key().and_then(|key| Key::new(key).ok()));
                }
                TxnOp::Txn(txn) | TxnOp::Branch(txn) => txn.collect_written_keys(keys),
                _ => {}
            }
        }
    }
}

/// These operations, without a condition.
impl From<Vec<TxnOp>> for Txn {
    fn from(then: Vec<TxnOp>) -> Self {
        Self {
            then,
            ..Self::default()
        }
    }
}

/// A condition on one key, or on all keys of a range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    /// It must hold for each of these keys. An empty range counts as a missing key.
    pub keys: KeyRange,
    /// How to compare.
    pub relation: Relation,
    /// What to compare the key with.
    pub operand: Operand,
}

impl Condition {
    /// Its key, if it has exactly one.
    pub fn key(&self) -> Option<Key> {
        Key::new(self.keys.single_key()?).ok()
    }
}

names! {
    /// How a field of a key is compared with an operand.
    Relation {
        /// They are equal.
        Equal = "=",
        /// They differ.
        NotEqual = "!=",
        /// The field is smaller. Values are compared byte by byte.
        Less = "<",
        /// The field is larger.
        Greater = ">",
    }
}

/// The field that is compared, and with what.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operand {
    /// The value. For a missing key, no relation holds.
    Value(Value),
    /// A number. For a missing key, each number is 0.
    Number(Field, u64),
    /// The value as an integer, as [`TxnOp::Add`] reads it: 0 for a missing key. For any other
    /// value, no relation holds.
    Integer(i64),
    /// The key has this modify index, or 0 if it is missing. After the entry `read_at`, it was not
    /// erased, and not created and deleted again. It holds only for one key and [`Relation::Equal`].
    Unchanged { modify_index: u64, read_at: Index },
}

names! {
    /// A metadata field of a key.
    Field {
        /// How often the key was set since it was created.
        Version = "version",
        /// The index at which it was created.
        CreateIndex = "create_index",
        /// The index of its last change.
        ModifyIndex = "modify_index",
        /// The number of its lease; 0 if it has none.
        Lease = "lease",
    }
}

/// An operation of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TxnOp {
    /// Sets a key.
    Put {
        key: Key,
        /// The new value.
        value: Value,
        typing: Typing,
        /// Replaces the lease that the key had.
        expiry: Expiry,
    },
    /// Changes a part of a key, which must exist.
    Update {
        key: Key,
        /// The new value; `None`: the key keeps its value.
        value: Option<Value>,
        /// [`Typing::Exact`] if there is no value.
        typing: Typing,
        lease: LeaseUpdate,
    },
    /// Adds a number to the value of a key. The value must be an integer, written as text. If
    /// the key does not exist, its value counts as 0.
    Add {
        key: Key,
        /// What to add.
        amount: i64,
    },
    /// Removes keys.
    Delete {
        /// The keys. They need not exist.
        keys: KeyRange,
    },
    /// Reads a key.
    Get { key: Key },
    /// Reads keys in order.
    List {
        keys: KeyRange,
        /// Maximum number of keys.
        limit: u32,
    },
    /// Keeps the keys of a range as they are at this point, without reading them. It takes constant
    /// time and has no limit: the node that responds reads them afterwards.
    Scan { keys: KeyRange },
    /// Grants a lease.
    Grant {
        /// Its id, which must be new. `None`: the state chooses one.
        lease: Option<LeaseId>,
        /// How long the lease lasts without a keep-alive, in milliseconds.
        ttl_ms: u64,
    },
    /// Revokes a lease and removes its keys. Changes nothing if there is no such lease.
    Revoke {
        lease: LeaseId,
        /// Only if it was granted by this entry. Another lease may have the same id by now.
        granted: Option<Index>,
    },
    /// Makes the states before an entry unreadable for etcd's API. Their changes stay in the
    /// history.
    Compact {
        /// The index of the entry, which must be later than that of the last compaction.
        before: Index,
    },
    /// A nested transaction. Its conditions see the effects of the preceding operations.
    Txn(Txn),
    /// Like `Txn`, but its conditions see the state before the whole entry, as in etcd.
    Branch(Txn),
}

impl TxnOp {
    /// The value of a put or an update.
    pub(crate) const fn put_value(&self) -> Option<PutValue<'_>> {
        match self {
            Self::Put {
                key, value, typing, ..
            }
            | Self::Update {
                key,
                value: Some(value),
                typing,
                ..
            } => Some(PutValue {
                key,
                value,
                typing: *typing,
            }),
            _ => None,
        }
    }
}

/// What [`TxnOp::Update`] does to the lease of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseUpdate {
    /// The key keeps its lease, if it has one.
    Keep,
    /// The key no longer has a lease.
    Detach,
    /// The key gets this lease.
    Attach(LeaseId),
}

impl LeaseUpdate {
    /// Gives the key this lease, or none.
    pub fn replace_with(lease: Option<LeaseId>) -> Self {
        lease.map_or(Self::Detach, Self::Attach)
    }
}

/// What a transaction did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TxnResult {
    /// Whether all conditions held.
    pub succeeded: bool,
    /// One result for each operation that was done.
    pub results: Vec<TxnOpResult>,
}

impl TxnResult {
    /// Whether no result is [`TxnOpResult::Evicted`].
    pub fn is_complete(&self) -> bool {
        self.results.iter().all(|result| match result {
            TxnOpResult::Txn(nested) => nested.is_complete(),
            result => !matches!(result, TxnOpResult::Evicted),
        })
    }

    /// The results of all `Scan` operations, nested ones included.
    pub fn snapshots(&self) -> Vec<&KeySnapshot> {
        let snapshots = self.results.iter().flat_map(|result| match result {
            TxnOpResult::Scanned(snapshot) => vec![snapshot],
            TxnOpResult::Txn(nested) => nested.snapshots(),
            _ => Vec::new(),
        });
        snapshots.collect()
    }
}

/// What an operation of a transaction did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TxnOpResult {
    /// A `Put` or an `Update`.
    Put {
        /// Whether the key is new.
        created: bool,
    },
    /// An `Add`.
    Added {
        /// The new number.
        value: i64,
    },
    /// A `Delete`.
    Deleted {
        /// How many keys were removed.
        count: u64,
    },
    /// A `Get`: the key with its entry, if it exists.
    Got(Option<(Key, KeyEntry)>),
    /// A `List`.
    Listed {
        /// The keys with their entries.
        items: Vec<(Key, KeyEntry)>,
        /// The next key, if there are more than the limit.
        next: Option<Key>,
    },
    /// A `Scan`. An encoded outcome has [`Self::Evicted`] in its place.
    Scanned(KeySnapshot),
    /// A `Grant`.
    Granted { lease: LeaseId },
    /// A `Revoke`.
    Revoked {
        /// How many keys were removed; `None` if there was no such lease.
        keys: Option<u64>,
    },
    /// A `Compact`.
    Compacted,
    /// A transaction inside this one.
    Txn(TxnResult),
    /// Placeholder for the results of an old transaction, which were evicted.
    Evicted,
}

/// Why a transaction changed nothing, although it was committed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TxnError {
    /// An `Add` to a value that is not an integer.
    #[error("the value of {:?} is not a whole number from -2^63 to 2^63-1", .0.to_string_lossy())]
    NotANumber(Key),
    /// The sum does not fit into 64 bits.
    #[error("the sum for {:?} is not a whole number from -2^63 to 2^63-1", .0.to_string_lossy())]
    Overflow(Key),
    /// A key can only get a lease that exists.
    #[error(
        "there is no lease {0}; it may have expired or been revoked. Grant a new one with POST \
         /v1/leases"
    )]
    NoSuchLease(LeaseId),
    /// An id belongs to one lease at a time.
    #[error("lease {0} exists already; leave out the id to get a new one")]
    LeaseExists(LeaseId),
    /// All keys of a lease are removed in one entry.
    #[error("lease {0} has 250,000 keys, and cannot have more; grant another one")]
    LeaseFull(LeaseId),
    /// Placeholder for the error of an old transaction, which was evicted.
    #[error("the transaction failed, and the reason is no longer kept")]
    Evicted,
    /// An `Update` changes only keys that exist.
    #[error("there is no key {:?}, so no part of it can change; use put", .0.to_string_lossy())]
    NoSuchKey(Key),
    /// See [`Typing::RefuseIfJson`].
    #[error("the key {:?} is JSON, and the value is not", .0.to_string_lossy())]
    NotJson(Key),
    /// The index is already compacted, or in the future.
    #[error("the changes before {0} are already compacted, or the index is in the future")]
    InvalidCompactionIndex(Index),
    /// It would hold up all other requests.
    #[error("the ranges of the transaction have more than {0} keys; use smaller ranges")]
    TooManyKeys(usize),
    /// The response would be too large.
    #[error("the transaction reads more than {0} bytes; read fewer or smaller values")]
    TooManyBytes(usize),
}
