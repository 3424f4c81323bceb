//! openraft's membership: the members, their addresses, and changes.

pub(crate) mod address_book;
pub(crate) mod change;
pub(crate) mod view;
