//! The table `grpc` of a service.

use super::{
    quantity::BoundedSize,
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    reference::PublicFile,
    section::section,
    value::OneOrMany,
    value_schema::ValueSchema,
};
use crate::{UnknownFields, problem::codes};
use std::path::PathBuf;

section! {
    /// Calls methods of gRPC for web pages (gRPC-Web, Connect) and, if it says which methods there are, for callers that send JSON. Endpoints
    /// then use HTTP/2. Calls that are gRPC already pass unchanged.
    GrpcTable {
        /// Files with the methods, such as `orders.proto`. Callers with JSON need this, `descriptor_set` or `reflection`.
        proto: OneOrMany<PublicFile>,
        /// Folders for the imports of these files, searched in this order, and then the folders of the files themselves. The files of
        /// `google/protobuf`, `google/api/annotations.proto` and `google/rpc/error_details.proto` are built in.
        include: OneOrMany<Folder>,
        /// File with compiled definitions and their imports, as `protoc --include_imports -o FILE` or `buf build -o FILE` writes it.
        descriptor_set: PublicFile,
        /// Whether the endpoints are asked for their methods, by `grpc.reflection`. What they say is kept in `state_dir` of the node, for when
        /// they are away.
        reflection: bool = false,
        /// The services that callers with JSON or Connect may reach, such as `shop.v1.Orders`. Without it: those of the files in `proto` and not
        /// of their imports, all of a `descriptor_set`, or all that the endpoints list by `reflection`.
        services: OneOrMany<SharedStr>,
        /// Fields and query parameters that a method does not have: `refuse` the request, or `ignore` them.
        unknown_fields: UnknownFields = "refuse",
        /// Largest message, as JSON and as gRPC has it, in both directions. A call needs about three times the size of its message in
        /// memory, and up to 40 times if the message consists of very small parts.
        message_max: BoundedSize<1024, 1_073_741_824> = "4MiB",
        /// Whether responses also have the fields with default values, such as `0`, `""` and `[]`.
        print_defaults: bool = false,
        /// Whether fields in responses are named as in the file (`order_id`) instead of `orderId`. Requests may use both.
        proto_names: bool = false,
    }
}

/// A folder that the node reads files from.
#[derive(Clone, Debug)]
pub(crate) struct Folder(pub(crate) PathBuf);

impl ConfigValue for Folder {
    fn schema() -> ValueSchema {
        ValueSchema::text("a folder", "/etc/shoal/proto")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let path = r.text(node, &Self::schema())?;
        if path.is_empty() {
            let key = r.current_key();
            r.problems.error(codes::EMPTY, node.at, format!("`{key}` is empty")).help("write \".\" for the folder of this file");
            return None;
        }
        r.resolve_public(path, node.at).map(Self)
    }
}
