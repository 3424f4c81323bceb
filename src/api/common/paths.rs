//! The paths that several files use.

pub(crate) const KV_PREFIX: &str = "/v1/kv/";
pub(crate) const ETCD_PREFIX: &str = "/v3/";
/// The prefix of older etcd releases.
pub(crate) const ETCD_BETA_PREFIX: &str = "/v3beta/";
/// The endpoint of all methods of etcd, except the next one.
pub(crate) const ETCD_ROUTE: &str = "/v3/{call}";
pub(crate) const ETCD_AUTHENTICATE_ROUTE: &str = "/v3/auth/authenticate";
pub(crate) const LEASES_PREFIX: &str = "/v1/leases/";
pub(crate) const WRITES_PREFIX: &str = "/v1/writes/";
