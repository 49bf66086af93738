//! Checks and changes bodies that have been read whole. Nothing here waits: `request/bodies.rs` reads them and runs the work.
//!
//! `work` has the order of what is done to one body. `json_edit` changes JSON as text, so that what it does not touch stays as it is.
//! Only `cost` works on pieces: it reads what a response reports while that passes.

pub(crate) mod content_head;
pub(crate) mod cost;
pub(crate) mod entity_tags;
pub(crate) mod fault;
mod form;
pub(crate) mod json_edit;
pub(crate) mod json_field;
mod json_scanner;
pub(crate) mod memory;
pub(crate) mod parameters;
mod reading;
pub(crate) mod template_values;
pub(crate) mod work;
