//! Endpoints for operators: status, members, backups, tokens and fault injection.

pub(crate) mod activity;
pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod doctor;
pub(crate) mod faults;
pub(crate) mod health;
pub(crate) mod members;
pub(crate) mod tokens;
