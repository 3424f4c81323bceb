//! How the handlers of both APIs reach the store: reads, writes, feeds, locks and changes of members.

pub(crate) mod body;
pub(crate) mod feed;
pub(crate) mod lock;
pub(crate) mod membership;
pub(crate) mod read;
pub(crate) mod readiness;
pub(crate) mod replay;
pub(crate) mod transfer;
pub(crate) mod write;
