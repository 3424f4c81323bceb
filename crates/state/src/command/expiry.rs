//! The expiry that a put gives to its key.

use bitacora_types::LeaseId;

/// When a key expires.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Expiry {
    /// Only a client removes it.
    #[default]
    Never,
    /// When this lease ends.
    WithLease(LeaseId),
    /// After this time, unless it is set again. It gets a lease of its own.
    After {
        /// In milliseconds.
        ttl_ms: u64,
    },
}

impl Expiry {
    /// Whether the key gets a lease of its own.
    pub(crate) const fn grants_lease(self) -> bool {
        matches!(self, Self::After { .. })
    }
}

impl From<Option<LeaseId>> for Expiry {
    fn from(lease: Option<LeaseId>) -> Self {
        lease.map_or(Self::Never, Self::WithLease)
    }
}
