//! The handlers of bitacora's own HTTP API.

pub(crate) mod admin;
pub(crate) mod data;
pub(crate) mod legacy;
pub(crate) mod peers;
pub(crate) mod proposals;
pub(crate) mod web_ui;
