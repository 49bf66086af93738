//! Translates other formats into shoal configuration: nginx, Kong, Envoy's rate limits, OpenAPI and
//! Kubernetes objects.
//!
//! The `config` crate validates every result. This code is not on the request path, so
//! `cargo install` optimises it for size. Like `config`, this crate never opens a socket, reads the
//! clock or waits.

mod convert;
mod envoy_yaml;
pub mod objects;

pub use convert::{
    CONVERT_SIZE_MAX, Conversion, ConversionCounts, ConvertError, convert_kong, convert_nginx,
    convert_openapi, is_kong, is_nginx, with_plain_variables,
};
pub use envoy_yaml::{EnvoyYamlError, convert_envoy_limits};
