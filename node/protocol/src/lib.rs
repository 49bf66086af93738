//! Heads, paths, callers' addresses, HTTP/2 frames, JSON and gRPC's framing. It keeps no state of a
//! node, and needs only the types of `config` and `cluster`.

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
