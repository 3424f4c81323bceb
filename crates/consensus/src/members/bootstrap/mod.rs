//! How a node gets its identity: it bootstraps a new cluster, or joins an existing one.

mod discovery;
pub mod founding;
pub(crate) mod join;
pub mod new_cluster;
mod startup;
