//! How much space a command may add to the state.

use bitacora_types::Value;

/// How much more space the keys and values may need after a command.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum StateGrowth {
    /// No more than before.
    #[default]
    None,
    /// A little more, until a lease ends.
    Leased,
    /// More.
    Permanent,
}

/// Maximum size of the value that a client publishes while it is in the queue of a lock.
pub const LOCK_VALUE_MAX_BYTES: usize = 4 << 10;

impl StateGrowth {
    /// The growth of a key with a lease.
    pub(super) fn leased(value: &Value) -> Self {
        let is_small = value.as_bytes().len() <= LOCK_VALUE_MAX_BYTES;
        if is_small {
            Self::Leased
        } else {
            Self::Permanent
        }
    }
}
