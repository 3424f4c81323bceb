//! Leases: their keys are removed when no keep-alive comes in time.
//!
//! [`Client::send`](crate::Client::send) sends these requests. The query parameter `lease` of a
//! `PUT` adds a key to a lease.

pub use bitacora_api_types::Lease;
use serde_json::json;

use crate::client::Method;
use crate::error::RequestKind;
use crate::request::Request;

/// The path of all leases.
pub const PATH: &str = "/v1/leases";

/// The request for a new lease. `ttl` is how long it lasts without a keep-alive, like `30s`. The
/// response is a [`Lease`].
pub fn grant(ttl: &str) -> Request {
    let request = Request::new(Method::POST, PATH).header("Content-Type", Some("application/json"));
    request.body(json!({"ttl": ttl}).to_string())
}

/// The keep-alive request, which resets the TTL of a lease.
pub fn keep_alive(lease: &str) -> Request {
    Request::new(Method::POST, format!("{PATH}/{lease}/keepalive"))
        .with_kind(RequestKind::KeepAlive)
}

/// The request that revokes a lease and removes its keys.
pub fn revoke(lease: &str) -> Request {
    Request::new(Method::DELETE, format!("{PATH}/{lease}"))
}
