//! The settings for JSON-to-gRPC transcoding, which lets callers that send JSON call a gRPC
//! service.

use crate::ByteSize;
use serde::Serialize;
use std::path::PathBuf;

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct GrpcTranscoding {
    pub source: ProtoSource,
    /// The full names of the gRPC services that callers may reach. If empty, the source of the
    /// Protobuf definitions determines those of transcoded requests.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<String>,
    pub unknown_fields: UnknownFields,
    /// The maximum size of a message, both as JSON and in gRPC's encoding.
    pub message_max: ByteSize,
    /// Whether JSON responses include fields that have their Protobuf default value.
    pub print_defaults: bool,
    /// Whether fields are named as in the `.proto` file.
    pub proto_names: bool,
}

impl GrpcTranscoding {
    /// Whether `services` lets a gRPC call with this path pass.
    pub fn allows_call(&self, path: &str) -> bool {
        // A transparent route keeps what an endpoint may read as a way to another service.
        let is_name = |text: &str| {
            text.bytes()
                .all(|it| it.is_ascii_alphanumeric() || it == b'_')
        };
        let names = path.strip_prefix('/').and_then(|path| path.split_once('/'));

        self.services.is_empty()
            || names.is_some_and(|(service, method)| {
                is_name(method) && self.services.iter().any(|listed| listed == service)
            })
    }
}

/// Where the Protobuf definitions of a service's gRPC methods come from.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ProtoSource {
    /// `.proto` files, and the directories in which their imports are searched.
    Files {
        files: Vec<PathBuf>,
        include: Vec<PathBuf>,
    },
    /// A compiled `google.protobuf.FileDescriptorSet`.
    DescriptorSet(PathBuf),
    /// The definitions are fetched from the endpoints by gRPC server reflection
    /// (`grpc.reflection`).
    Reflection,
    /// No Protobuf definitions are available, so callers that send JSON cannot be served.
    Unknown,
}

/// How a JSON request is handled if it has fields that its Protobuf message does not define.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum UnknownFields {
    Refuse,
    Ignore,
}
