//! Checks a service's `grpc` table. Its Protobuf files are not compiled here, so errors in them
//! appear only when the node reads them.

use crate::file::{ConfigReader, ServiceTable, grpc::GrpcTable};
use config::{
    EndpointProtocol, GrpcTranscoding, ProtoSource, problem::codes, source_text::Spanned,
};

/// The keys that say where the Protobuf definitions come from.
const SOURCE_KEYS: &[&str] = &["proto", "descriptor_set", "reflection"];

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
            "gRPC requires HTTP/2, but the service's `protocol` is `h1`",
        );
        problem.help("remove `protocol`").also(table.at);
    }

    let source = source(table, r)?;
    check_services(table, &source, r);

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

fn source(table: &Spanned<GrpcTable>, r: &mut ConfigReader<'_>) -> Option<ProtoSource> {
    let source_count = usize::from(table.proto.is_some())
        + usize::from(table.descriptor_set.is_some())
        + usize::from(table.reflection.value);
    if source_count > 1 {
        if table.meta.has_valid(SOURCE_KEYS) && !r.texts.is_damaged(table.at) {
            let message = "`proto`, `descriptor_set` and `reflection` are mutually exclusive";
            r.problems
                .error(codes::EXCLUSIVE_KEYS, table.at, message)
                .help("keep only one, for example `grpc = { proto = \"orders.proto\" }`");
        }

        return None;
    }

    if let Some(files) = &table.proto {
        if files.0.is_empty() && table.meta.has_valid(&["proto"]) {
            r.problems
                .error(
                    codes::EMPTY,
                    files.at,
                    "`proto` must list at least one file",
                )
                .help("add a file, for example `proto = \"orders.proto\"`");
        }

        let directories = table.include.iter().flat_map(|directories| &directories.0);
        return Some(ProtoSource::Files {
            files: files.0.iter().map(|file| file.0.clone()).collect(),
            include: directories.map(|directory| directory.0.clone()).collect(),
        });
    }

    if let Some(include) = &table.include {
        let message = "`include` can only be used with `proto`";
        r.problems
            .error(codes::EXCLUSIVE_KEYS, include.at, message)
            .help("remove `include`; descriptor sets and reflection must supply their own imports");
    }

    Some(match &table.descriptor_set {
        Some(set) => ProtoSource::DescriptorSet(set.0.clone()),
        None if table.reflection.value => ProtoSource::Reflection,
        None => ProtoSource::Unknown,
    })
}

fn check_services(table: &GrpcTable, source: &ProtoSource, r: &mut ConfigReader<'_>) {
    let Some(services) = &table.services else {
        return;
    };

    if *source == ProtoSource::Unknown && table.meta.has_valid(SOURCE_KEYS) {
        let message = "`services` requires Protobuf definitions";
        let help = "add `proto`, `descriptor_set` or `reflection = true`, or select services with \
                    the route's `match`";
        r.problems
            .error(codes::EXCLUSIVE_KEYS, services.at, message)
            .help(help);
    } else if services.0.is_empty() && table.meta.has_valid(&["services"]) {
        r.problems
            .error(
                codes::EMPTY,
                services.at,
                "`services` must list at least one gRPC service",
            )
            .help("add a service, for example `services = [\"shop.v1.Orders\"]`");
    }
}
