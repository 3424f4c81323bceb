//! From a socket to a handler: connections, HTTP/2, routing and authentication.

mod admit;
mod authenticate;
pub mod bootstrap_routes;
mod endpoint;
pub(crate) mod endpoints;
mod error_format;
pub(crate) mod h2_authority;
mod http2;
pub mod listener;
mod openapi;
mod origin;
pub(crate) mod peer_stream;
mod request_meter;
mod route;
pub(crate) mod routes;
mod schemas;
mod tenant;
pub mod threads;
mod timeouts;
mod unread_body;
mod unread_input;
mod write_coalescing;
