//! The table of the methods of etcd's API.

use bitacora_admission::Class;

use crate::api::common::auth::access::Permission;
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
    /// Checked before the request is read.
    pub permission: Permission,
    /// Its priority when resources are scarce.
    pub class: Class,
    /// `package.Service/Method`.
    pub grpc_name: &'static str,
    /// The path for JSON, after `/v3/`.
    pub path: &'static str,
}

macro_rules! methods {
    ($($name:ident $kind:ident $body:ident $permission:ident $class:ident
        $grpc_name:literal $path:literal;)+) => {
        /// A method of etcd's API. `dispatch` in `mod.rs` calls its handler.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(super) enum Method { $($name,)+ }

        impl Method {
            pub(super) const ALL: &[Self] = &[$(Self::$name,)+];

            pub(super) const fn spec(self) -> Spec {
                match self {
                    $(Self::$name => Spec {
                        kind: ResultKind::$kind,
                        body: BodyLimit::$body,
                        permission: Permission::$permission,
                        class: Class::$class,
                        grpc_name: $grpc_name,
                        path: $path,
                    },)+
                }
            }
        }
    };
}

methods! {
    Range           Read   Small AnyKey        Regular
        "etcdserverpb.KV/Range" "kv/range";
    Put             Write  Large WriteAnyKey   Regular
        "etcdserverpb.KV/Put" "kv/put";
    DeleteRange     Write  Small WriteAnyKey   Critical
        "etcdserverpb.KV/DeleteRange" "kv/deleterange";
    Txn             Write  Large AnyKey        Regular
        "etcdserverpb.KV/Txn" "kv/txn";
    Compact         Write  Small WriteAnyKey   Critical
        "etcdserverpb.KV/Compact" "kv/compaction";
    Watch           Stream Small AnyKey        LongLived
        "etcdserverpb.Watch/Watch" "watch";
    LeaseGrant      Write  Small WriteAnyKey   Regular
        "etcdserverpb.Lease/LeaseGrant" "lease/grant";
    LeaseRevoke     Write  Small WriteAnyKey   Critical
        "etcdserverpb.Lease/LeaseRevoke" "lease/revoke";
    LeaseKeepAlive  Stream Small WriteAnyKey   Critical
        "etcdserverpb.Lease/LeaseKeepAlive" "lease/keepalive";
    LeaseKeepAliveBatch Read Small WriteAnyKey Critical
        "bitacora.Lease/KeepAliveBatch" "lease/keepalivebatch";
    LeaseTimeToLive Read   Small AnyKey        Regular
        "etcdserverpb.Lease/LeaseTimeToLive" "lease/timetolive";
    LeaseLeases     Read   Small ReadAllKeys   Regular
        "etcdserverpb.Lease/LeaseLeases" "lease/leases";
    MemberList      Read   Small Authenticated Critical
        "etcdserverpb.Cluster/MemberList" "cluster/member/list";
    MemberRemove    Write  Small Admin         Critical
        "etcdserverpb.Cluster/MemberRemove" "cluster/member/remove";
    MoveLeader      Write  Small Admin         Critical
        "etcdserverpb.Maintenance/MoveLeader" "maintenance/transfer-leadership";
    Snapshot        Stream Small ReadAllKeys   LongLived
        "etcdserverpb.Maintenance/Snapshot" "maintenance/snapshot";
    HealthCheck     Read   Small Public        Critical
        "grpc.health.v1.Health/Check" "health";
    Alarm           Read   Small Authenticated Critical
        "etcdserverpb.Maintenance/Alarm" "maintenance/alarm";
    Status          Read   Small Authenticated Critical
        "etcdserverpb.Maintenance/Status" "maintenance/status";
    Defragment      Read   Small Authenticated Regular
        "etcdserverpb.Maintenance/Defragment" "maintenance/defragment";
    HashKv          Read   Small ReadAllKeys   Regular
        "etcdserverpb.Maintenance/HashKV" "maintenance/hashkv";
    Hash            Read   Small ReadAllKeys   Regular
        "etcdserverpb.Maintenance/Hash" "maintenance/hash";
    Authenticate    Read   Small Public        Critical
        "etcdserverpb.Auth/Authenticate" "auth/authenticate";
    AuthStatus      Read   Small Authenticated Regular
        "etcdserverpb.Auth/AuthStatus" "auth/status";
    Lock            Recipe Small WriteAnyKey   LongLived
        "v3lockpb.Lock/Lock" "lock/lock";
    Unlock          Recipe Small WriteAnyKey   Critical
        "v3lockpb.Lock/Unlock" "lock/unlock";
    Campaign        Recipe Large WriteAnyKey   LongLived
        "v3electionpb.Election/Campaign" "election/campaign";
    Proclaim        Recipe Large WriteAnyKey   Regular
        "v3electionpb.Election/Proclaim" "election/proclaim";
    Leader          Read   Small AnyKey        Regular
        "v3electionpb.Election/Leader" "election/leader";
    Observe         Recipe Small AnyKey        LongLived
        "v3electionpb.Election/Observe" "election/observe";
    Resign          Recipe Small WriteAnyKey   Critical
        "v3electionpb.Election/Resign" "election/resign";
}

impl Method {
    pub(super) fn from_grpc_name(name: &str) -> Option<Self> {
        Self::ALL
            .iter()
            .copied()
            .find(|method| method.spec().grpc_name == name)
    }

    pub(super) fn from_path(path: &str) -> Result<Self, ApiError> {
        // etcd serves some lease methods at both paths.
        let path = match path.strip_prefix("kv/") {
            Some(rest) if rest.starts_with("lease/") => rest,
            _ => path,
        };
        let method = Self::ALL
            .iter()
            .copied()
            .find(|method| method.spec().path == path);
        method.ok_or_else(|| unsupported(path))
    }
}

/// The error for a method that this API lacks, with advice on what to use instead.
fn unsupported(name: &str) -> ApiError {
    let lower = name.to_ascii_lowercase();
    let advice = if lower.contains("auth/") {
        "`bitacora token` manages who may do what"
    } else if lower.contains("member") {
        "`bitacora cluster` changes the members"
    } else {
        "EtcdCall in GET /openapi.json lists all calls"
    };
    ApiError::new(
        ErrorCode::RouteNotFound,
        format!("there is no call {name:?}; {advice}"),
    )
}
