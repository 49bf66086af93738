//! Converts an nginx or Kong configuration, or an OpenAPI document, into a shoal configuration
//! file.
//!
//! For nginx and Kong, routes are listed in the order in which the original gateway tries them, and
//! `order.rs` generates matches that preserve this order. `ledger.rs` records the outcome for every
//! directive or field. If a directive or field is unknown, or restricts access and cannot be
//! converted, the affected routes are closed: they answer 503.

mod comment;
pub(crate) mod expression;
mod kong;
mod ledger;
pub(crate) mod nginx;
mod openapi;
mod order;
mod output;
mod overlap;
pub(crate) mod paths;
mod secrets;
pub(crate) mod toml_text;

use config::problem::codes;
pub use kong::{convert_kong, is_kong, with_plain_variables};
pub use ledger::ConversionCounts;
pub use nginx::{convert_nginx, is_nginx};
pub use openapi::convert_openapi;

/// The maximum size in bytes of a configuration to convert, with all its includes.
pub const CONVERT_SIZE_MAX: usize = 16 << 20;

/// A converted configuration.
#[derive(Debug)]
pub struct Conversion {
    /// The text of the converted file. It passes `shoal check --without-secrets`.
    pub text: String,
    /// One line for each setting of the original that behaves differently, is dropped, is ignored
    /// or makes routes answer 503. `text` has the same lines as comments.
    pub notes: Vec<String>,
    pub counts: ConversionCounts,
    pub routes: usize,
    /// The number of converted routes that are closed and answer 503.
    pub closed_routes: usize,
    pub tunnels: usize,
    /// The number of tunnels that refuse all connections, or are omitted, because they cannot be
    /// converted.
    pub closed_tunnels: usize,
}

/// Why a configuration cannot be converted. The error quotes no value of the original.
#[derive(Debug)]
pub struct ConvertError {
    pub code: &'static str,
    pub message: String,
    pub help: &'static str,
}

impl ConvertError {
    pub fn syntax(message: String, help: &'static str) -> Self {
        Self {
            code: codes::SYNTAX,
            message,
            help,
        }
    }

    pub fn too_large(message: String, help: &'static str) -> Self {
        Self {
            code: codes::OUT_OF_RANGE,
            message,
            help,
        }
    }
}
