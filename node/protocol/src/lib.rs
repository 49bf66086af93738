//! Data formats and protocols: HTTP headers, paths, TLS, HTTP/2, JSON and gRPC. These modules do
//! not depend on a node or its state.

pub mod basic_credentials;
pub mod caller_address;
pub mod client_hello;
pub mod content_coding;
pub mod field_values;
pub mod grpc_prefix;
pub mod head_checks;
pub mod header_map;
pub mod http2;
pub mod incoming_body;
pub mod json;
pub mod known_headers;
pub mod message_splitter;
pub mod postgres;
pub mod problem_document;
pub mod request_target;
pub mod stream_layers;
