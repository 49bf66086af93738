//! Checks and changes bodies that have been read whole. Nothing here waits: `request/bodies.rs` reads them and runs the work.
//!
//! `work` has the order of what is done to one body. `json_edit` changes JSON as text, so that what it does not touch stays as it is.
//! Only `cost` and `copy` work on pieces, while a body passes. `comparison` and `shape` work on such copies.

pub(crate) mod comparison;
pub(crate) mod content_head;
pub(crate) mod copy;
pub mod cost;
pub(crate) mod entity_tags;
pub mod fault;
mod form;
pub(crate) mod json_edit;
pub(crate) mod json_field;
mod json_scanner;
pub(crate) mod memory;
pub(crate) mod operation_name;
pub(crate) mod parameters;
mod reading;
pub mod shape;
pub(crate) mod template_values;
pub(crate) mod tool_list;
pub(crate) mod work;
