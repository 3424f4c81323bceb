//! The APIs of a node. `server` accepts a request and routes it to a handler in `http` or `etcd`.
//! These two do not import each other: both reach the store through `service`.

mod app;
mod auth;
mod common;
pub mod etcd;
mod forward;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod http;
pub mod server;
mod service;

pub use self::app::auth_policy::{AuthPolicy, ConnectionTrust};
pub use self::app::{App, AppParts, FaultInjector, NodeInfo};
pub use self::auth::caller::ConnectionInfo;
pub use self::server::endpoints::{observed_endpoints, openapi_document};
pub use self::server::peer_stream::AcceptedStream;
pub use self::server::routes::Routes;
