//! Data formats and protocols: HTTP headers, paths, TLS, HTTP/2, JSON and gRPC. These modules do
//! not depend on a node or its state.

pub mod basic_credentials;
pub mod caller_address;
pub mod client_hello;
pub(crate) mod content_coding;
pub mod field_values;
pub(crate) mod grpc_prefix;
pub mod head_checks;
pub(crate) mod header_map;
pub(crate) mod http2;
pub mod incoming_body;
pub mod json;
pub(crate) mod known_headers;
pub(crate) mod message_splitter;
pub(crate) mod postgres;
pub mod problem_document;
pub mod request_target;
pub(crate) mod stream_layers;
pub mod tls;
pub mod transcoding;
