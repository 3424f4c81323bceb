//! What the server knows about a request when its handler begins.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use axum::extract::FromRef;
use bitacora_admission::{Account, Budget};
use bitacora_state::command::Principal;
use bitacora_telemetry::TraceContext;
use bitacora_types::PrincipalName;

use super::access::Access;
use crate::api::app::App;
use crate::api::app::auth_policy::ConnectionTrust;
use crate::api::common::params::Param;

/// What is known about the other end of a connection. All its requests share it.
pub struct ConnectionInfo {
    /// What the connection holds. A simulation has none, and opens one for each request.
    pub(crate) account: Option<Account>,
    pub(crate) address: IpAddr,
    /// As of its start. `None` if this node has no cluster secret.
    pub(crate) trust: Option<ConnectionTrust>,
    /// The name in the client's certificate.
    pub(crate) certificate: Option<PrincipalName>,
}

impl ConnectionInfo {
    /// A connection in a simulation.
    pub const fn simulated(trust: Option<ConnectionTrust>) -> Self {
        Self {
            account: None,
            address: IpAddr::V4(Ipv4Addr::LOCALHOST),
            trust,
            certificate: None,
        }
    }
}

/// Who has sent a request, and what they may use. `server/routes.rs` fills it in, and passes it to
/// the handler as axum's state.
#[derive(Clone)]
pub(crate) struct Caller {
    pub app: App,
    pub connection: Arc<ConnectionInfo>,
    pub access: Access,
    /// The valid token of the request, on a node that requires none.
    pub optional_token: Option<Principal>,
    /// The share of its tenant. A message of another node has an unlimited one.
    pub budget: Budget,
    pub trace: Option<TraceContext>,
    /// The query parameters that the route takes.
    pub known_params: &'static [Param],
}

impl FromRef<Caller> for App {
    fn from_ref(caller: &Caller) -> Self {
        caller.app.clone()
    }
}

impl FromRef<Caller> for Access {
    fn from_ref(caller: &Caller) -> Self {
        caller.access.clone()
    }
}
