//! The table `grpc` of a service.

use super::{
    quantity::BoundedSize,
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    reference::PublicFile,
    section::section,
    value::OneOrMany,
    value_schema::ValueSchema,
};
use config::{UnknownFields, problem::codes};
use std::path::PathBuf;

section! {
    /// Translates gRPC-Web and Connect requests to gRPC, and also JSON requests if the method
    /// definitions are available. Endpoints then use HTTP/2. Native gRPC calls pass through
    /// unchanged.
    GrpcTable {
        /// Protobuf files that define the gRPC methods, such as `orders.proto`. JSON transcoding
        /// requires `proto`, `descriptor_set` or `reflection`.
        proto: OneOrMany<PublicFile>,
        /// Directories that are searched, in this order, for the imports of the `proto` files,
        /// before the directories of the files themselves. The files in `google/protobuf`,
        /// `google/api/annotations.proto` and `google/rpc/error_details.proto` are built in.
        include: OneOrMany<Directory>,
        /// File with compiled Protobuf definitions and their imports, as written by
        /// `protoc --include_imports -o FILE` or `buf build -o FILE`.
        descriptor_set: PublicFile,
        /// Whether method definitions are fetched from the endpoints by gRPC server reflection.
        /// They are saved in the node's `state_dir`, for use while the endpoints are down.
        reflection: bool = false,
        /// The gRPC services that callers may reach in any protocol, such as `shop.v1.Orders`.
        /// Without it, gRPC and gRPC-Web calls reach all, and others the services in the `proto`
        /// files (not in their imports), all in the `descriptor_set`, or all that `reflection`
        /// lists.
        services: OneOrMany<SharedStr>,
        /// How fields and query parameters that the gRPC method does not define are handled:
        /// `refuse` the request, or `ignore` them.
        unknown_fields: UnknownFields = "refuse",
        /// Maximum size of a request or response message, both as JSON and as Protobuf. A call
        /// needs about three times the size of its message in memory, and up to 40 times if the
        /// message consists of very small parts.
        message_max: BoundedSize<1024, 1_073_741_824> = "4MiB",
        /// Whether JSON responses include fields that have their default value, such as `0`, `""`
        /// and `[]`.
        print_defaults: bool = false,
        /// Whether JSON responses use the Protobuf field names (`order_id`) instead of camel case
        /// (`orderId`). Requests may use either.
        proto_names: bool = false,
    }
}

/// A directory that the node reads files from.
#[derive(Clone, Debug)]
pub(crate) struct Directory(pub(crate) PathBuf);

impl ConfigValue for Directory {
    fn schema() -> ValueSchema {
        ValueSchema::text("a directory", "/etc/shoal/proto")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let path = r.text(node, &Self::schema())?;
        if path.is_empty() {
            let key = r.current_key();
            r.problems
                .error(codes::EMPTY, node.at, format!("`{key}` is empty"))
                .help("use \".\" for the directory of this file");
            return None;
        }

        r.resolve_public(path, node.at).map(Self)
    }
}
