//! The table of the methods of etcd's API.

use crate::api::common::error::ApiError;
use crate::store::ErrorCode;

/// How a method reports its result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResultKind {
    /// Changes nothing in the log.
    Read,
    /// Proposes a command. Its errors have an outcome.
    Write,
    /// Each response is an item of a stream.
    Stream,
    /// A lock or an election, which is built from other methods.
    Recipe,
}

/// The size limit of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BodyLimit {
    /// The request has no values.
    Small,
    /// `body_max_bytes`.
    Large,
}

/// A row of the table.
pub(super) struct Spec {
    pub kind: ResultKind,
    pub body: BodyLimit,
    /// `package.Service/Method`.
    pub grpc_name: &'static str,
    /// The path for JSON, after `/v3/`.
    pub path: &'static str,
}

macro_rules! methods {
    ($($name:ident $kind:ident $body:ident $grpc_name:literal $path:literal;)+) => {
        /// A method of etcd's API. `dispatch` in `mod.rs` calls its handler.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(super) enum Method { $($name,)+ }

        impl Method {
            pub(super) const ALL: &[Self] = &[$(Self::$name,)+];

            pub(super) const fn spec(self) -> Spec {
                let (kind, body, grpc_name, path) = match self {
                    $(Self::$name => (ResultKind::$kind, BodyLimit::$body, $grpc_name, $path),)+
                };
                Spec { kind, body, grpc_name, path }
            }
        }
    };
}

methods! {
    Range           Read   Small "etcdserverpb.KV/Range"               "kv/range";
    Put             Write  Large "etcdserverpb.KV/Put"                 "kv/put";
    DeleteRange     Write  Small "etcdserverpb.KV/DeleteRange"         "kv/deleterange";
    Txn             Write  Large "etcdserverpb.KV/Txn"                 "kv/txn";
    Compact         Write  Small "etcdserverpb.KV/Compact"             "kv/compaction";
    Watch           Stream Small "etcdserverpb.Watch/Watch"            "watch";
    LeaseGrant      Write  Small "etcdserverpb.Lease/LeaseGrant"       "lease/grant";
    LeaseRevoke     Write  Small "etcdserverpb.Lease/LeaseRevoke"      "lease/revoke";
    LeaseKeepAlive  Stream Small "etcdserverpb.Lease/LeaseKeepAlive"   "lease/keepalive";
    LeaseTimeToLive Read   Small "etcdserverpb.Lease/LeaseTimeToLive"  "lease/timetolive";
    LeaseLeases     Read   Small "etcdserverpb.Lease/LeaseLeases"      "lease/leases";
    MemberList      Read   Small "etcdserverpb.Cluster/MemberList"     "cluster/member/list";
    Alarm           Read   Small "etcdserverpb.Maintenance/Alarm"      "maintenance/alarm";
    Status          Read   Small "etcdserverpb.Maintenance/Status"     "maintenance/status";
    Defragment      Read   Small "etcdserverpb.Maintenance/Defragment" "maintenance/defragment";
    HashKv          Read   Small "etcdserverpb.Maintenance/HashKV"     "maintenance/hashkv";
    Hash            Read   Small "etcdserverpb.Maintenance/Hash"       "maintenance/hash";
    Authenticate    Read   Small "etcdserverpb.Auth/Authenticate"      "auth/authenticate";
    AuthStatus      Read   Small "etcdserverpb.Auth/AuthStatus"        "auth/status";
    Lock            Recipe Small "v3lockpb.Lock/Lock"                  "lock/lock";
    Unlock          Recipe Small "v3lockpb.Lock/Unlock"                "lock/unlock";
    Campaign        Recipe Large "v3electionpb.Election/Campaign"      "election/campaign";
    Proclaim        Recipe Large "v3electionpb.Election/Proclaim"      "election/proclaim";
    Leader          Read   Small "v3electionpb.Election/Leader"        "election/leader";
    Observe         Recipe Small "v3electionpb.Election/Observe"       "election/observe";
    Resign          Recipe Small "v3electionpb.Election/Resign"        "election/resign";
}

/// Words in the names of unsupported methods, and what to use instead.
const ALTERNATIVES: [(&str, &str); 4] = [
    ("auth/", "`bitacora token` manages who may do what"),
    ("member", "`bitacora cluster` changes the members"),
    ("snapshot", "`bitacora backup` saves all data"),
    ("leader", "`bitacora cluster transfer` changes the leader"),
];

impl Method {
    pub(super) fn from_grpc_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|method| method.spec().grpc_name == name)
    }

    pub(super) fn from_path(path: &str) -> Result<Self, ApiError> {
        // etcd serves some lease methods at both paths.
        let path = path.strip_prefix("kv/").filter(|it| it.starts_with("lease/")).unwrap_or(path);
        let method = Self::ALL.iter().copied().find(|method| method.spec().path == path);
        method.ok_or_else(|| unsupported(path))
    }
}

fn unsupported(name: &str) -> ApiError {
    let lower = name.to_ascii_lowercase();
    let alternative = ALTERNATIVES.iter().find(|(word, _)| lower.contains(word));
    let advice = alternative.map_or("EtcdCall in GET /openapi.json lists all calls", |it| it.1);
    ApiError::new(ErrorCode::NoSuchRoute, format!("there is no call {name:?}; {advice}"))
}
