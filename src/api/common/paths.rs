//! The paths that several files use.

pub(crate) const KV_PREFIX: &str = "/v1/kv/";
pub(crate) const ETCD_PREFIX: &str = "/v3/";
pub(crate) const LEASES_PREFIX: &str = "/v1/leases/";
pub(crate) const LOCKS_PREFIX: &str = "/v1/locks/";
/// The path at which the leader takes the writes of other nodes.
pub(crate) const PROPOSE_PATH: &str = "/propose";
pub(crate) const WRITES_PREFIX: &str = "/v1/writes/";
