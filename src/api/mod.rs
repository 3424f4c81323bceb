//! The APIs of a node. `server` accepts a request and routes it to a handler in `http` or `etcd`.
//! These two do not import each other: both reach the store through `common`.

mod common;
pub mod etcd;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod http;
pub mod server;

pub use self::common::app::{App, AppParts, FaultInjector, NodeInfo};
pub use self::common::auth::policy::{AuthPolicy, ConnectionTrust};
pub use self::common::caller::ConnectionInfo;
pub use self::server::endpoints::{observed_endpoints, openapi_document};
pub use self::server::peer_stream::AcceptedStream;
pub use self::server::routes::Routes;
