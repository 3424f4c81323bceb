//! openraft's membership: the members and their addresses.

pub(crate) mod address_book;
pub(crate) mod view;
