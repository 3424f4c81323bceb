//! Authentication and authorization of requests.

pub(crate) mod access;
pub(crate) mod audit;
pub(crate) mod bearer;
pub(crate) mod policy;
