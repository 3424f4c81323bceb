//! What etcd 3.4 and 3.5 keep in their buckets. Numbers in keys are big-endian.
//!
//! Source: `server/mvcc` and `server/lease` in <https://github.com/etcd-io/etcd>.

/// The bucket that maps the [`Revision`] of each change to a [`KeyValue`].
pub(crate) const KEYS: &str = "key";
/// The bucket that maps the id of each lease to a [`Lease`].
pub(crate) const LEASES: &str = "lease";
/// The bucket that has the [`COMPACTIONS`].
pub(crate) const META: &str = "meta";
/// Only bitacora reads this bucket, which maps a [`typed_change`] to its content type.
pub(crate) const CONTENT_TYPES: &str = "bitacoraContentTypes";
pub(crate) const USERS: &str = "authUsers";
pub(crate) const ROLES: &str = "authRoles";
/// The buckets that an export leaves empty, because `etcdutl snapshot restore` replaces their
/// content, or because bitacora does not have it.
pub(crate) const EMPTY_BUCKETS: [&str; 7] = [
    "alarm",
    "auth",
    ROLES,
    USERS,
    "cluster",
    "members",
    "members_removed",
];
/// The keys in [`META`] whose value is the [`Revision`] of a compaction. etcd continues at that
/// revision if no change is newer.
pub(crate) const COMPACTIONS: [&str; 2] = ["finishedCompactRev", "scheduledCompactRev"];
/// The length of the SHA-256 hash at the end of a snapshot.
pub(crate) const HASH_BYTES: u64 = 32;

/// A key of [`CONTENT_TYPES`]. It has the revision, so that a later put in etcd gets no type.
pub(crate) fn typed_change(revision: u64, key: &[u8]) -> Vec<u8> {
    [&revision.to_be_bytes(), key].concat()
}

/// The key of a change.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Revision {
    pub(crate) main: u64,
    /// Orders the changes of one revision.
    pub(crate) sub: u64,
    pub(crate) is_deletion: bool,
}

impl Revision {
    pub(crate) fn encode(self) -> Vec<u8> {
        let mark: &[u8] = if self.is_deletion { b"t" } else { b"" };
        [
            &self.main.to_be_bytes()[..],
            b"_",
            &self.sub.to_be_bytes(),
            mark,
        ]
        .concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (main, rest) = bytes.split_first_chunk()?;
        let (sub, mark) = rest.strip_prefix(b"_")?.split_first_chunk()?;
        let main = u64::from_be_bytes(*main);
        let sub = u64::from_be_bytes(*sub);
        matches!(mark, b"" | b"t").then_some(Self {
            main,
            sub,
            is_deletion: !mark.is_empty(),
        })
    }
}

/// `mvccpb.KeyValue`. A deletion has only the key.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct KeyValue {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) key: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub(crate) create_revision: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) mod_revision: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) version: u64,
    #[prost(bytes = "vec", tag = "5")]
    pub(crate) value: Vec<u8>,
    #[prost(uint64, tag = "6")]
    pub(crate) lease: u64,
}

/// `leasepb.Lease`.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Lease {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    #[prost(int64, tag = "2")]
    pub(crate) ttl_s: i64,
}
