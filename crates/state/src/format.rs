//! The data format: one version number for proposals, snapshots, backups and data directories.

use std::fmt;

/// The number of a data format. Each release reads the formats from [`Format::OLDEST`] to
/// [`Format::NEWEST`]. The first entry of each leader raises its cluster to the newest one, so
/// nodes that cannot read that are refused as peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Format(u8);

impl Format {
    /// A cluster of 0.2.0 has started with this format.
    pub const OLDEST: Self = Self(12);
    /// Adds declared credentials.
    pub const DECLARATIONS: Self = Self(13);
    /// Adds retention as an entry.
    pub const RETENTION: Self = Self(14);
    /// The same format allows a put with a TTL in a transaction.
    pub const TTL_IN_TXN: Self = Self::RETENTION;
    /// It also adds the annotation of a proposal, and the rights in the record of a token.
    pub const ANNOTATIONS: Self = Self::RETENTION;
    /// It also adds the record of a restore, and the history in a backup.
    pub const RESTORES: Self = Self::RETENTION;
    /// Adds timelines.
    pub const TIMELINES: Self = Self(15);
    /// The same format adds the maker of a token.
    pub const TOKEN_MAKERS: Self = Self::TIMELINES;
    /// It also adds puts that keep the type of a JSON key, and the new TTL in the change of a key.
    pub const JSON_KEYS: Self = Self::TIMELINES;
    /// It also adds spared changes, erasures, and the eviction of expired results.
    pub const KEY_HISTORY: Self = Self::TIMELINES;
    /// Adds suspended tokens, and records that a backup has withheld.
    pub const SUSPENSIONS: Self = Self(16);
    /// The same format adds the timing of a write that has an id.
    pub const WRITE_TIMINGS: Self = Self::SUSPENSIONS;
    /// From it on, a put without a type also keeps YAML and TOML.
    pub const DOCUMENT_KEYS: Self = Self::SUSPENSIONS;
    /// It also adds the pasts of deleted keys, the condition that a key is unchanged, and restores
    /// that repeat erasures.
    pub const PASTS: Self = Self::SUSPENSIONS;
    /// The newest format that this release reads.
    pub const NEWEST: Self = Self::SUSPENSIONS;

    /// Any format, for example that of a peer with a newer release.
    pub const fn new(number: u8) -> Self {
        Self(number)
    }

    /// The format of data that this node is about to decode.
    ///
    /// # Errors
    /// This release cannot read the format.
    pub fn supported(number: impl Into<u64>) -> Result<Self, UnsupportedFormat> {
        let number = number.into();
        match u8::try_from(number).map(Self) {
            Ok(format) if format < Self::OLDEST => Err(UnsupportedFormat::TooOld),
            Ok(format) if format <= Self::NEWEST => Ok(format),
            _ => Err(UnsupportedFormat::TooNew(number)),
        }
    }

    /// The number, as it is stored.
    pub const fn get(self) -> u8 {
        self.0
    }
}

impl Default for Format {
    fn default() -> Self {
        Self::OLDEST
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Data that this release cannot read, although it is not corrupt. The message continues a
/// sentence such as "the backup has".
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UnsupportedFormat {
    /// Older than [`Format::OLDEST`].
    #[error(
        "the format of 0.1.0 or of an earlier build, which this release cannot read. Use the build \
         that wrote it, and copy the keys to a new cluster (docs/internals/formats.md)"
    )]
    TooOld,
    /// Newer than [`Format::NEWEST`].
    #[error(
        "format {0}, but this release reads only formats up to {newest}. Use a newer release",
        newest = Format::NEWEST
    )]
    TooNew(u64),
}
