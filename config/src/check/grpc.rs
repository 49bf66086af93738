//! Checks a service's `grpc` table. Its Protobuf files are not compiled here, so errors in them
//! appear only when the node reads them.

use crate::{
    EndpointProtocol, GrpcTranscoding, ProtoSource,
    file::{ConfigReader, ServiceTable, grpc::GrpcTable},
    problem::codes,
    source_text::Spanned,
};

/// Checks `grpc` of a service and returns its transcoding settings; `None` if they are invalid.
pub(super) fn grpc(
    table: &Spanned<GrpcTable>,
    service: &ServiceTable,
    r: &mut ConfigReader<'_>,
) -> Option<GrpcTranscoding> {
    if service.protocol.value == EndpointProtocol::H1 {
        let problem = r.problems.error(
            codes::MIXED_PROTOCOLS,
            service.protocol.at,
            "gRPC needs HTTP/2, and the service's protocol is `h1`",
        );
        problem.help("remove `protocol`").also(table.at);
    }

    let sources = usize::from(table.proto.is_some())
        + usize::from(table.descriptor_set.is_some())
        + usize::from(table.reflection.value);
    if sources > 1 {
        if table
            .meta
            .has_valid(&["proto", "descriptor_set", "reflection"])
            && !r.texts.is_damaged(table.at)
        {
            let message = "`proto`, `descriptor_set` and `reflection` exclude each other";
            r.problems
                .error(codes::EXCLUSIVE_KEYS, table.at, message)
                .help("write grpc = { proto = \"orders.proto\" }");
        }

        return None;
    }

    if let Some(include) = table.include.as_ref()
        && table.proto.is_none()
    {
        let problem = r.problems.error(
            codes::EXCLUSIVE_KEYS,
            include.at,
            "`include` has no meaning without `proto`",
        );
        problem.help("remove it: the imports have to come with the definitions");
    }

    let source = match (&table.proto, &table.descriptor_set) {
        (Some(files), _) => {
            if files.value.0.is_empty() && table.meta.has_valid(&["proto"]) {
                r.problems
                    .error(codes::EMPTY, files.at, "`proto` names no file")
                    .help("write proto = \"orders.proto\"");
            }

            let directories = table
                .include
                .iter()
                .flat_map(|directories| &directories.value.0);

            ProtoSource::Files {
                files: files
                    .value
                    .0
                    .iter()
                    .map(|file| file.value.0.clone())
                    .collect(),
                include: directories
                    .map(|directory| directory.value.0.clone())
                    .collect(),
            }
        }
        (None, Some(set)) => ProtoSource::DescriptorSet(set.value.0.clone()),
        (None, None) if table.reflection.value => ProtoSource::Reflection,
        (None, None) => ProtoSource::Unknown,
    };

    if let Some(services) = &table.services {
        if source == ProtoSource::Unknown
            && table
                .meta
                .has_valid(&["proto", "descriptor_set", "reflection"])
        {
            let problem = r.problems.error(
                codes::EXCLUSIVE_KEYS,
                services.at,
                "`services` has no meaning without definitions",
            );
            problem.help(
                "add `proto`, `descriptor_set` or `reflection = true`, or choose the services by \
                 the route's `match`",
            );
        } else if services.value.0.is_empty() && table.meta.has_valid(&["services"]) {
            r.problems
                .error(codes::EMPTY, services.at, "`services` names no service")
                .help("write services = [\"shop.v1.Orders\"]");
        }
    }

    Some(GrpcTranscoding {
        source,
        services: table
            .services
            .iter()
            .flat_map(|names| &names.value.0)
            .map(|name| name.value.to_string())
            .collect(),
        unknown_fields: table.unknown_fields.value,
        message_max: table.message_max.0,
        print_defaults: table.print_defaults.value,
        proto_names: table.proto_names.value,
    })
}
