//! Checks `[processor.NAME]` and `process`, and builds the internal routes through which external
//! processors are called.

use super::{ConfigDefinitions, place, queue::own_route};
use crate::{
    file::{ConfigReader, RouteTable, processor::ProcessorTable},
    shared_definitions::ProcessorDefinition,
};
use config::{
    Deadlines, EndpointProtocol, ProcessorConfig, ProcessorProtocol, ProcessorWithRoute, Route,
    ServiceConfig, ShownPart, problem::codes, source_text::Spanned,
};
use std::{sync::Arc, time::Duration};

const TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// The maximum number of processors of one route.
const PROCESSORS_MAX: usize = 8;

pub(super) fn processor(
    name: &Arc<str>,
    table: Spanned<ProcessorTable>,
    r: &mut ConfigReader<'_>,
) -> Option<ProcessorDefinition> {
    let errors = r.problems.errors();
    if !table.meta.is_valid() {
        return None;
    }

    let service = table.service.clone()?;
    check_timeouts(&table, r);
    check_received_parts(&table, r);

    let config = ProcessorConfig {
        name: Arc::clone(name),
        service: Arc::clone(&service.value),
        protocol: table.protocol.value,
        request: table.request.value,
        response: table.response.value,
        timeout: table.timeout.value,
        timeout_max: table
            .timeout_max
            .map_or(Duration::ZERO, |written| written.value),
        failure: table.failure.value,
        mode: table.mode.value,
        place: place(table.at, r),
    };

    (r.problems.errors() == errors).then(|| ProcessorDefinition {
        config: Arc::new(config),
        service,
    })
}

fn check_timeouts(table: &ProcessorTable, r: &mut ConfigReader<'_>) {
    for timeout in [Some(table.timeout), table.timeout_max] {
        if let Some(timeout) = timeout
            && timeout.value > TIMEOUT_MAX
        {
            let message = "processor timeout must be at most 1m";
            r.problems
                .error(codes::OUT_OF_RANGE, timeout.at, message)
                .help("use \"1m\" or less");
        }
    }

    if let Some(written) = table.timeout_max
        && table.protocol.value == ProcessorProtocol::Http
    {
        r.problems
            .error(
                codes::NO_EFFECT,
                written.at,
                "`timeout_max` has no effect: only `ext_proc` processors can extend their timeout",
            )
            .help("remove `timeout_max`");
    }
}

fn check_received_parts(table: &ProcessorTable, r: &mut ConfigReader<'_>) {
    if table.protocol.value == ProcessorProtocol::Http && table.response.value != ShownPart::None {
        let problem = r.problems.error(
            codes::CONTRADICTION,
            table.response.at,
            "an `http` processor cannot process responses",
        );
        problem.help("remove `response`, or set `protocol = \"ext_proc\"`");
    } else if table.request.value == ShownPart::None && table.response.value == ShownPart::None {
        r.problems
            .error(
                codes::CONTRADICTION,
                table.request.at,
                "a processor must receive requests, responses or both",
            )
            .help("set `request = \"head\"`");
    }
}

/// Checks and returns the processor names in `process` of a route that forwards to these services.
pub(super) fn for_route(
    route: &RouteTable,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Vec<Arc<str>> {
    let names = &route.process.0;
    if let Some(excess) = names.get(PROCESSORS_MAX) {
        r.problems
            .error(
                codes::OUT_OF_RANGE,
                excess.at,
                format!("too many processors (maximum {PROCESSORS_MAX} per route)"),
            )
            .help("combine some of the processors");
    }

    for (index, name) in names.iter().enumerate() {
        report_repeated_name(name, &names[..index], r);

        let Some(processor) = known
            .processors
            .resolve(name, codes::UNKNOWN_PROCESSOR, r)
            .flatten()
        else {
            continue;
        };

        let config = &processor.config;

        // If the document of the processor's service cannot be served, the route cannot be either.
        if let Some(service) = known.services.get(&config.service) {
            r.note_use(service.at);
        }
    }

    names.iter().map(|name| Arc::clone(&name.value)).collect()
}

fn report_repeated_name(
    name: &Spanned<Arc<str>>,
    earlier_names: &[Spanned<Arc<str>>],
    r: &mut ConfigReader<'_>,
) {
    if let Some(earlier) = earlier_names
        .iter()
        .find(|earlier| earlier.value == name.value)
    {
        let message = format!("processor `{}` is listed twice", name.value);
        r.problems
            .error(codes::DUPLICATE_KEY, name.at, message)
            .help("remove the duplicate")
            .also(earlier.at);
    }
}

/// Returns each processor that has no errors, with the route by which the node calls its service.
pub(super) fn with_routes(
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Vec<ProcessorWithRoute> {
    let mut all = Vec::new();
    for definition in &known.processors.all {
        let Some(processor) = &definition.value else {
            continue;
        };
        let config = &processor.config;
        let name = &processor.service;
        let Some(service) = known
            .services
            .resolve(name, codes::UNKNOWN_SERVICE, r)
            .flatten()
        else {
            continue;
        };
        super::oauth::check_without_caller(&service, "a processor call", name.at, r);
        check_service_protocol(config, &service, name, r);

        all.push(ProcessorWithRoute {
            config: Arc::clone(config),
            route: Arc::new(call_route(config, service)),
        });
    }

    all
}

fn check_service_protocol(
    config: &ProcessorConfig,
    service: &ServiceConfig,
    service_name: &Spanned<Arc<str>>,
    r: &mut ConfigReader<'_>,
) {
    // A check without the node's variables, as in CI, may see only a stand-in for the URL of an
    // endpoint, whose scheme says nothing.
    if config.protocol == ProcessorProtocol::ExtProc
        && uses_http1(service)
        && r.has_external_values()
    {
        let message = format!(
            "`ext_proc` requires gRPC, but service `{}` uses HTTP/1.1",
            service_name.value
        );
        r.problems
            .error(codes::CONTRADICTION, service_name.at, message)
            .help("use h2c:// endpoints, or set `protocol = \"h2\"` on the service");
    }
}

fn uses_http1(service: &ServiceConfig) -> bool {
    let has_plaintext = service.endpoints.iter().any(|endpoint| !endpoint.tls)
        || service.pods.iter().any(|pods| !pods.tls);
    service.protocol == EndpointProtocol::H1
        || (service.protocol == EndpointProtocol::Auto && has_plaintext)
}

fn call_route(config: &ProcessorConfig, service: Arc<ServiceConfig>) -> Route {
    // The processor's own `timeout` has to expire first, so the route's deadlines are longer. There
    // is no total deadline, because the stream to the processor stays open for as long as the
    // request that it processes takes.
    let wait = 2 * (config.timeout + config.timeout_max);
    let deadlines = Deadlines {
        total: None,
        first_byte: wait,
        idle: wait,
        ..service.deadlines
    };

    let id = format!("processor:{}", config.name);
    Route {
        deadlines: Some(Box::new(deadlines)),
        ..own_route(id, service, config.place.clone())
    }
}
