//! The table of the methods of etcd's API.

use std::borrow::Cow;

use axum::http::Uri;
use bitacora_admission::Class;

use crate::api::auth::access::Permission;
use crate::api::common::error::ApiError;
use crate::api::common::params::path_suffix;
use crate::api::common::paths::{ETCD_BETA_PREFIX, ETCD_PREFIX};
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
#[derive(Clone, Copy)]
pub(crate) struct Spec {
    pub(super) kind: ResultKind,
    pub(super) body: BodyLimit,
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
        pub(crate) enum Method { $($name,)+ }

        impl Method {
            pub(super) const ALL: &[Self] = &[$(Self::$name,)+];

            pub(crate) const fn spec(self) -> Spec {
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

            /// Whether it may add an entry to the log.
            pub(crate) const fn is_write(self) -> bool {
                matches!(self.spec().kind, ResultKind::Write | ResultKind::Recipe)
                    && !matches!(self, Self::Observe)
            }

            /// The target of a request for this method over HTTP/1.
            pub(super) fn uri(self) -> Uri {
                Uri::from_static(match self {
                    $(Self::$name => concat!("/v3/", $path),)+
                })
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
    /// The method that the path of a gRPC call names.
    pub(crate) fn from_grpc_uri(uri: &Uri) -> Option<Self> {
        let name = uri.path().trim_start_matches('/');
        Self::ALL
            .iter()
            .copied()
            .find(|method| method.spec().grpc_name == name)
    }

    /// The method that a path below `/v3/` or `/v3beta/` names.
    pub(crate) fn from_uri(uri: &Uri) -> Option<Self> {
        let name = name_in(uri);
        // etcd serves some lease methods at both paths.
        let path = match name.strip_prefix("kv/") {
            Some(rest) if rest.starts_with("lease/") => rest,
            _ => &name,
        };
        Self::ALL
            .iter()
            .copied()
            .find(|method| method.spec().path == path)
    }
}

/// The name of the method in a path, in either encoding.
fn name_in(uri: &Uri) -> Cow<'_, str> {
    let prefixes = [ETCD_PREFIX, ETCD_BETA_PREFIX];
    let prefix = prefixes
        .into_iter()
        .find(|prefix| uri.path().starts_with(prefix));
    path_suffix(uri, prefix.unwrap_or("/"))
}

/// The error for a method that this API lacks, with advice on what to use instead.
pub(super) fn unsupported(uri: &Uri) -> ApiError {
    let name = name_in(uri);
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
