//! The handlers of bitacora's own HTTP API.

pub(crate) mod admin;
pub(crate) mod data;
pub(crate) mod extract;
pub(crate) mod legacy;
pub(crate) mod params;
pub(crate) mod peers;
pub(crate) mod proposals;
mod response;
pub(crate) mod web_ui;
