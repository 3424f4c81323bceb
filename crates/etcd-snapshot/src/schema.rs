//! What etcd 3.4 and 3.5 keep in their buckets. Numbers in keys are big-endian.
//!
//! Source: `server/mvcc` and `server/lease` in <https://github.com/etcd-io/etcd>.

/// A [`Revision`] for each change, with a [`KeyValue`].
pub(crate) const KEYS: &str = "key";
/// The id of each lease, with a [`Lease`].
pub(crate) const LEASES: &str = "lease";
/// Has the [`COMPACTIONS`].
pub(crate) const META: &str = "meta";
pub(crate) const USERS: &str = "authUsers";
pub(crate) const ROLES: &str = "authRoles";
/// What `etcdutl snapshot restore` replaces, or bitacora does not have.
pub(crate) const EMPTY_BUCKETS: [&str; 7] = [
    "alarm",
    "auth",
    ROLES,
    USERS,
    "cluster",
    "members",
    "members_removed",
];
/// Each has a [`Revision`]. etcd continues there if no change is newer.
pub(crate) const COMPACTIONS: [&str; 2] = ["finishedCompactRev", "scheduledCompactRev"];
/// The length of the SHA-256 hash at the end of a snapshot.
pub(crate) const HASH_BYTES: u64 = 32;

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
