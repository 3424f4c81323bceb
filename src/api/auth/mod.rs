//! Authentication and authorization of requests, and who their author is.

pub(crate) mod access;
pub(crate) mod annotation;
pub(crate) mod audit;
pub(crate) mod bearer;
pub(crate) mod caller;
