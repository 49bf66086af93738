//! Formats and protocols: heads, paths, TLS, HTTP/2, JSON and gRPC. Nothing here knows of a node or of its state.

pub mod caller_address;
pub(crate) mod content_coding;
pub mod error_codes;
pub mod field_values;
pub(crate) mod grpc_prefix;
pub mod head_checks;
pub(crate) mod header_map;
pub(crate) mod http2;
pub mod incoming_body;
pub mod json;
pub(crate) mod message_splitter;
pub mod problem_document;
pub mod request_target;
pub mod tls;
pub mod transcoding;
