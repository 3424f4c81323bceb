//! The paths that several files use.

pub(crate) const KV_PREFIX: &str = "/v1/kv/";
pub(crate) const ETCD_PREFIX: &str = "/v3/";
pub(crate) const LEASES_PREFIX: &str = "/v1/leases/";
pub(crate) const LOCKS_PREFIX: &str = "/v1/locks/";
pub(crate) const WRITES_PREFIX: &str = "/v1/writes/";
