//! What the method and the path of a request decide: its handler, and the rules that it must meet.

use axum::extract::Request;
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use bitacora_admission::Class;
use bitacora_peer::{Rpc, TrafficClass};
use futures_util::future::{BoxFuture, FutureExt};

use super::endpoint::{Endpoint, Handler, HttpHandler};
use super::peer_stream::{self, StreamKind};
use crate::api::auth::access::Permission;
use crate::api::auth::caller::Caller;
use crate::api::common::params::Param;
use crate::api::common::paths::{ETCD_AUTHENTICATE_ROUTE, ETCD_ROUTE};
use crate::api::etcd;
use crate::api::http::peers;

/// The route of a request. It is found once.
#[derive(Clone, Copy)]
pub(super) struct Route {
    /// As in `ENDPOINTS`, for metrics and logs. Empty if no endpoint matches.
    pub path: &'static str,
    pub permission: Permission,
    /// The priority of the request; `None` for messages between nodes.
    pub class: Option<Class>,
    /// The query parameters that it takes.
    pub params: &'static [Param],
    target: Target,
}

#[derive(Clone, Copy)]
enum Target {
    Http(HttpHandler),
    /// `None` if there is no such method.
    Etcd(Option<etcd::Method>),
    Message(Rpc),
    Stream(StreamKind),
}

impl Route {
    /// The route of a request that has matched the path of `endpoint`.
    pub(super) fn for_endpoint(endpoint: &Endpoint, uri: &Uri) -> Self {
        match endpoint.handler {
            Handler::Etcd => Self::for_etcd(etcd::Method::from_uri(uri)),
            Handler::Http(handler) => Self {
                path: endpoint.path,
                permission: endpoint.permission,
                class: Some(endpoint.class),
                params: endpoint.query,
                target: Target::Http(handler),
            },
        }
    }

    /// The methods of etcd share an endpoint, in both encodings, but each has rules of its own.
    pub(super) fn for_etcd(method: Option<etcd::Method>) -> Self {
        let spec = method.map(etcd::Method::spec);
        Self {
            path: match method {
                Some(etcd::Method::Authenticate) => ETCD_AUTHENTICATE_ROUTE,
                _ => ETCD_ROUTE,
            },
            permission: spec.map_or(Permission::Authenticated, |spec| spec.permission),
            class: Some(spec.map_or(Class::Regular, |spec| spec.class)),
            params: etcd::PARAMS,
            target: Target::Etcd(method),
        }
    }

    /// Whether a request with an unsafe method may change something. All of etcd's have such a method.
    pub(super) fn may_write(&self) -> bool {
        match self.target {
            Target::Http(_) => self.permission != Permission::Public,
            Target::Etcd(method) => method.is_some_and(etcd::Method::is_write),
            Target::Message(_) | Target::Stream(_) => false,
        }
    }

    pub(super) const fn for_message(rpc: Rpc) -> Self {
        match rpc.traffic_class() {
            TrafficClass::Stream => Self::for_stream(StreamKind::Messages(rpc)),
            TrafficClass::Control | TrafficClass::Snapshot => {
                Self::for_nodes(rpc.path(), Target::Message(rpc))
            }
        }
    }

    pub(super) const fn for_stream(kind: StreamKind) -> Self {
        Self::for_nodes(kind.path(), Target::Stream(kind))
    }

    /// Nodes need no token but a certificate, which `peers` checks.
    const fn for_nodes(path: &'static str, target: Target) -> Self {
        Self {
            path,
            permission: Permission::Public,
            class: None,
            params: &[],
            target,
        }
    }

    /// For requests that match no endpoint.
    pub(super) const fn fallback(handler: HttpHandler) -> Self {
        Self {
            path: "",
            permission: Permission::Authenticated,
            class: Some(Class::Regular),
            params: &[],
            target: Target::Http(handler),
        }
    }

    /// Whether it is admitted even if the process is near its memory limit. An operator needs a
    /// backup before deleting keys. A transaction may only delete, which `service/write.rs` checks
    /// once its body is decoded.
    pub(super) fn is_memory_exempt(&self) -> bool {
        use etcd::Method::{Snapshot, Txn};
        matches!(self.target, Target::Etcd(Some(Snapshot | Txn)))
            || ["/v1/backup", "/v1/txn"].contains(&self.path)
    }

    /// A fenced node serves no keys, but still its hash and the routes for operators.
    pub(super) const fn is_served_when_fenced(&self) -> bool {
        use Permission::{AnyKey, ReadAllKeys, WriteAnyKey};
        use etcd::Method::{Hash, HashKv};
        !matches!(self.permission, AnyKey | WriteAnyKey | ReadAllKeys)
            || matches!(self.target, Target::Etcd(Some(Hash | HashKv)))
    }

    /// Returns the future of the handler.
    pub(super) fn call(&self, request: Request, caller: Caller) -> BoxFuture<'static, Response> {
        match self.target {
            Target::Http(handler) => handler(request, caller),
            Target::Etcd(method) => etcd::handle(method, request, caller),
            Target::Message(rpc) => receive_message(rpc, request, caller).boxed(),
            Target::Stream(kind) => peer_stream::accept(kind, request, caller)
                .map(IntoResponse::into_response)
                .boxed(),
        }
    }
}

async fn receive_message(rpc: Rpc, request: Request, caller: Caller) -> Response {
    let context = caller.app.peer_context(caller.connection.trust);
    match peers::handle_message(context, rpc, request).await {
        Ok(body) => Response::new(body.into()),
        Err(error) => error.into_response(),
    }
}
