//! Validates and transforms fully buffered request and response bodies. This crate is synchronous:
//! `request/features/bodies.rs` reads the bodies and calls it.
//!
//! `work` defines the order of the steps for one body. `json_edit` edits JSON in its text form, so
//! that untouched parts keep their bytes. Only `cost`, `copy` and an `event_filter` process a body
//! chunk by chunk while it streams. `comparison` and `shape` work on the copies that `copy` makes.
//!
//! Schemas and templates come compiled from `config`.

pub mod comparison;
pub mod content_head;
pub mod copy;
pub mod cost;
pub mod entity_tags;
pub mod event_filter;
pub mod fault;
mod field_spellings;
mod form;
pub mod json_edit;
pub mod json_field;
pub mod json_parts;
mod json_scanner;
pub mod looked_up;
pub mod memory;
pub mod model_list;
pub mod model_paths;
pub mod operation_name;
pub mod parameters;
pub mod path_fields;
mod reading;
pub mod shape;
pub mod stream_usage;
pub mod template_values;
pub mod tool_list;
pub mod work;
mod xml;
