//! The paths of the admin API: their table, how a request finds its handler in it, and the OpenAPI
//! document that is derived from it.

pub mod of_member;
pub mod openapi;
pub(super) mod table;
pub(super) mod target;
