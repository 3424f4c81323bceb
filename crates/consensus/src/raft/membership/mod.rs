//! openraft's membership: the members, their addresses, and changes.

pub(crate) mod addresses;
pub(crate) mod change;
pub(crate) mod view;
