//! Checks `[service.NAME]`.

use super::{
    credentials,
    discovery::{self, EndpointSources},
    grpc, health, place, tunnel,
};
use crate::file::{
    BalanceTable, ConfigReader, PoolTable, RetryTable, ServiceTable, ServiceTlsTable,
    choice::BalanceChoice,
    endpoint::{EndpointChoice, EndpointScheme, HostChoice},
    reference::InputFile,
};
use config::{
    BalancePolicy, ClientCertificateFiles, Deadlines, Endpoint, EndpointProtocol, EndpointTls,
    HostHeaderPolicy, PoolPolicy, RetryPolicy, ServiceConfig, ServiceName, SlowStart, SpreadPolicy,
    problem::codes,
    source_text::{Span, Spanned},
};
use std::sync::Arc;

/// Checks a `[service.NAME]` table. Most parts that have errors are `None` until the service is
/// built, so that the problems of the other parts are reported as well.
pub(super) fn service(
    name: &Arc<str>,
    table: Spanned<ServiceTable>,
    r: &mut ConfigReader<'_>,
) -> Option<ServiceConfig> {
    let at = table.at;
    let table = table.value;
    let errors = r.problems.errors();

    let sources = discovery::sources(name, &table, r);
    if let Some(endpoints) = table.endpoints.as_ref()
        && table.meta.has_valid(&["endpoints"])
    {
        check_endpoints(name, &endpoints.value, endpoints.at, r);
    }

    let protocol = tunnel::service_protocol(&table, r).unwrap_or_else(|| protocol(&table, r));
    let tls = service_tls(name, &table, sources.as_ref(), r);
    let grpc = table
        .grpc
        .as_ref()
        .and_then(|grpc| grpc::grpc(grpc, &table, r));
    let credentials = table
        .credentials
        .as_ref()
        .and_then(|table| credentials::for_service(table, r));

    let retry = retry(&table.retry, r);
    let pool = pool(&table.pool, r);
    let base_path = base_path(&table, r);
    if pool.warm > 0 {
        check_warm_without_proxy_protocol(&table, r);
    }

    let spread = spread(&table);
    let deadlines = deadlines(&table);

    let EndpointSources {
        endpoints,
        pods,
        discovery,
    } = sources?;

    let health = table
        .health
        .as_ref()
        .and_then(|health| health::health(health, r));

    check_health_port(&table, &endpoints, r)?;
    let outlier = health::outlier(&table.outlier, r);
    let breaker = health::breaker(&table.breaker, r);
    warn_of_unreachable_latency(name, &table, at, r);

    let service = ServiceConfig {
        name: ServiceName::new(Arc::clone(name)),
        endpoints,
        pods,
        discovery,
        balance: balance(table.balance.value, r)?,
        spread,
        protocol,
        tls: tls?,
        host: match table.host.value {
            HostChoice::Keep => HostHeaderPolicy::Keep,
            HostChoice::Endpoint => HostHeaderPolicy::Endpoint,
            HostChoice::Name(name) => HostHeaderPolicy::Name(name),
        },
        query: table.query.value,
        is_query_written: table.meta.is_written("query"),
        via: table.via.value,
        deadlines,
        retry,
        pool,
        health: health.map(Box::new),
        outlier,
        breaker,
        credentials: credentials.map(Box::new),
        grpc: grpc.map(Box::new),
        overload: table.overload.0,
        openapi: table.openapi.and_then(|choice| choice.value.0),
        base_path,
        proxy_protocol: table.proxy_protocol.map(|version| version.value),
        place: place(at, r),
    };

    (r.problems.errors() == errors).then_some(service)
}

/// Checks `tls` of a service. `sources` is `None` if its endpoints have errors.
fn service_tls(
    name: &str,
    table: &ServiceTable,
    sources: Option<&EndpointSources>,
    r: &mut ConfigReader<'_>,
) -> Option<EndpointTls> {
    let Some(tls) = &table.tls else {
        return Some(EndpointTls::default());
    };

    if let Some(sources) = sources
        && table.meta.has_valid(&["endpoints", "discovery"])
        && !has_tls_endpoint(sources)
    {
        let message = format!("`tls` has no effect: no endpoint of service `{name}` uses TLS");
        r.problems
            .error(codes::NO_EFFECT, tls.at, message)
            .help("use https:// endpoints, or remove `tls`");
    }

    endpoint_tls(tls, tls.at, r)
}

fn has_tls_endpoint(sources: &EndpointSources) -> bool {
    sources.endpoints.iter().any(|endpoint| endpoint.tls)
        || sources.pods.iter().any(|pods| pods.tls)
        || sources.discovery.srv.as_ref().is_some_and(|srv| srv.tls)
}

/// Reports `proxy_protocol` on a service with `pool.warm`, which opens connections in advance.
fn check_warm_without_proxy_protocol(table: &ServiceTable, r: &mut ConfigReader<'_>) {
    if let Some(version) = table.proxy_protocol.as_ref() {
        let message = "`pool.warm` cannot be used with `proxy_protocol`: connections opened in \
                       advance have no caller address to put in the PROXY header";
        r.problems
            .error(codes::CONTRADICTION, table.pool.warm.at, message)
            .help("remove `warm`")
            .also(version.at);
    }
}

/// Checks `health.port`. Returns `None` if the service is in a configuration document that has no
/// permission to connect to that port of an endpoint.
fn check_health_port(
    table: &ServiceTable,
    endpoints: &[Endpoint],
    r: &mut ConfigReader<'_>,
) -> Option<()> {
    let Some(port) = table.health.as_ref().and_then(|health| health.port) else {
        return Some(());
    };

    if endpoints.iter().any(|endpoint| endpoint.socket().is_some()) {
        let message = "`health.port` cannot be used with Unix socket endpoints";
        r.problems
            .error(codes::CONTRADICTION, port.at, message)
            .help("remove `port`");
    }

    for endpoint in endpoints {
        r.permit_address(&endpoint.host, port.get(), port.at)?;
    }

    Some(())
}

fn warn_of_unreachable_latency(
    name: &str,
    table: &ServiceTable,
    at: Span,
    r: &mut ConfigReader<'_>,
) {
    if let Some(overload) = table.overload.0
        && let Some(latency) = overload.latency
        && latency >= table.deadlines.first_byte.timeout()
    {
        let message = format!(
            "requests to service `{name}` time out before reaching the `overload.latency` threshold"
        );
        r.problems
            .warning(codes::INACTIVE_SETTING, at, message)
            .help("set `latency` well below `deadlines.first_byte`, or remove it");
    }
}

fn deadlines(service: &ServiceTable) -> Deadlines {
    let table = &service.deadlines;
    Deadlines {
        total: table.total.and_then(|total| total.0),
        connect: table.connect.value,
        first_byte: table.first_byte.timeout(),
        is_first_byte_written: table.meta.is_written("first_byte"),
        idle: table.idle.timeout(),
        is_idle_written: table.meta.is_written("idle"),
    }
}

fn balance(choice: BalanceChoice, r: &mut ConfigReader<'_>) -> Option<BalancePolicy> {
    match choice {
        BalanceChoice::PeakEwma => Some(BalancePolicy::PeakEwma),
        BalanceChoice::RoundRobin => Some(BalancePolicy::RoundRobin),
        BalanceChoice::LeastRequests => Some(BalancePolicy::LeastRequests),
        BalanceChoice::Keyed(table) => keyed_balance(*table, r),
    }
}

fn keyed_balance(table: BalanceTable, r: &mut ConfigReader<'_>) -> Option<BalancePolicy> {
    match (table.hash, table.cookie) {
        (Some(key), None) if table.max_age.is_none() => Some(BalancePolicy::Hash {
            key: key.value,
            bound: table.bound.0,
        }),
        (None, Some(name)) if !table.meta.is_written("bound") => {
            check_cookie_name(&name, r);
            Some(BalancePolicy::Cookie {
                name: name.value,
                max_age_s: table.max_age.map(|age| age.as_secs().max(1)),
            })
        }
        _ => {
            if table.meta.is_valid() {
                let message = "invalid `balance`: set exactly one of `hash` and `cookie`; `bound` \
                               requires `hash`, and `max_age` requires `cookie`";
                let help = "use `{ hash = \"client_ip\" }` with an optional `bound`, or `{ cookie \
                            = \"NAME\" }` with an optional `max_age`";
                r.problems
                    .error(codes::EXCLUSIVE_KEYS, table.meta.at, message)
                    .help(help);
            }
            None
        }
    }
}

fn check_cookie_name(name: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) {
    let has_valid_bytes = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));

    if name.is_empty() || !has_valid_bytes {
        let message = format!("invalid cookie name `{}`", name.value);
        r.problems
            .error(codes::BAD_TEXT, name.at, message)
            .help("use only letters, digits, `-`, `_` and `.`, for example \"shop_endpoint\"");
    }
}

/// Checks and returns the `base_path` of a service. Returns `None` also for `/`, which changes no
/// path.
fn base_path(table: &ServiceTable, r: &mut ConfigReader<'_>) -> Option<Arc<str>> {
    let written = table
        .base_path
        .as_ref()
        .filter(|path| &*path.value != "/")?;

    if let Some(grpc) = &table.grpc {
        let problem = r.problems.error(
            codes::CONTRADICTION,
            written.at,
            "`base_path` cannot be used with `grpc`: the path of a gRPC call is its method name",
        );
        problem.help("remove `base_path`").also(grpc.at);
    }

    if !is_base_path(written) {
        let problem = r.problems.error(
            codes::BAD_TEXT,
            written.at,
            format!("invalid base path `{}`", written.value),
        );
        problem.help(
            "use a path such as \"/api/v1\", with no query, placeholders, `//` or `..`; \
             percent-encode special characters, for example %20",
        );
    }

    Some(written.value.clone())
}

fn is_base_path(path: &str) -> bool {
    let Some(rest) = path.strip_prefix('/') else {
        return false;
    };
    let rest = rest.strip_suffix('/').unwrap_or(rest);
    rest.split('/').all(is_path_segment)
}

fn is_path_segment(segment: &str) -> bool {
    let has_valid_bytes = segment
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:@%".contains(&byte));
    let has_valid_escapes = segment.split('%').skip(1).all(starts_with_two_hex_digits);

    !matches!(segment, "" | "." | "..") && has_valid_bytes && has_valid_escapes
}

fn starts_with_two_hex_digits(text: &str) -> bool {
    let digits = text.as_bytes().first_chunk::<2>();
    digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
}

fn check_endpoints(
    name: &str,
    endpoints: &[Spanned<EndpointChoice>],
    at: Span,
    r: &mut ConfigReader<'_>,
) {
    check_one_takes_requests(name, endpoints, at, r);
    check_regions_and_zones(endpoints, r);
    check_duplicates(endpoints, r);
}

fn check_one_takes_requests(
    name: &str,
    endpoints: &[Spanned<EndpointChoice>],
    at: Span,
    r: &mut ConfigReader<'_>,
) {
    if endpoints.is_empty() {
        r.problems
            .error(
                codes::EMPTY,
                at,
                "`endpoints` must list at least one endpoint",
            )
            .help("add an endpoint, for example `endpoints = [\"http://127.0.0.1:3000\"]`");
    } else if endpoints.iter().all(|endpoint| endpoint.weight == 0) {
        r.problems
            .error(codes::NO_WEIGHT, at, "all endpoints have weight 0")
            .help("set a positive `weight` on at least one endpoint");
    } else if endpoints
        .iter()
        .all(|endpoint| endpoint.drain || endpoint.weight == 0)
    {
        let problem = r.problems.error(
            codes::NO_EFFECT,
            at,
            format!(
                "all endpoints of service `{name}` set `drain`, so draining is ignored and they \
                 still receive requests"
            ),
        );
        problem.help("keep at least one endpoint active, or remove the service");
    }
}

fn check_regions_and_zones(endpoints: &[Spanned<EndpointChoice>], r: &mut ConfigReader<'_>) {
    let places = endpoints
        .iter()
        .flat_map(|endpoint| [&endpoint.region, &endpoint.zone])
        .flatten();

    for empty in places.filter(|place| place.is_empty()) {
        r.problems
            .error(
                codes::EMPTY,
                empty.at,
                "`region` and `zone` must not be empty",
            )
            .help("omit the key to use the node's own value");
    }
}

fn check_duplicates(endpoints: &[Spanned<EndpointChoice>], r: &mut ConfigReader<'_>) {
    for (index, endpoint) in endpoints.iter().enumerate() {
        let mut earlier = endpoints[..index].iter();
        if let Some(earlier) = earlier.find(|earlier| earlier.url.is_same(&endpoint.url)) {
            let problem =
                r.problems
                    .error(codes::DUPLICATE_NAME, endpoint.at, "duplicate endpoint");
            problem
                .help("set a weight instead, for example `{ url = \"…\", weight = 2 }`")
                .also(earlier.at);
        }
    }
}

/// Returns the protocol of the service. It is HTTP/2 if `discovery` has the scheme `h2c`, if the
/// service has `grpc`, or if any endpoint has `h2c://`. Otherwise the key `protocol` decides.
fn protocol(table: &ServiceTable, r: &mut ConfigReader<'_>) -> EndpointProtocol {
    let scheme = table
        .discovery
        .as_ref()
        .and_then(|discovery| discovery.scheme.as_ref());

    if let Some(scheme) = scheme
        && scheme.value == EndpointScheme::H2c
    {
        if table.protocol.value == EndpointProtocol::H1 {
            let problem = r.problems.error(
                codes::MIXED_PROTOCOLS,
                scheme.at,
                "scheme `h2c` requires HTTP/2, but the service's `protocol` is `h1`",
            );
            problem
                .help("set `scheme = \"http\"`, or remove `protocol`")
                .also(table.protocol.at);
        }

        return EndpointProtocol::H2;
    }

    if table.grpc.is_some() {
        return EndpointProtocol::H2;
    }

    protocol_of_endpoints(table, r)
}

fn protocol_of_endpoints(table: &ServiceTable, r: &mut ConfigReader<'_>) -> EndpointProtocol {
    let Some(endpoints) = &table.endpoints else {
        return table.protocol.value;
    };

    let Some(first) = endpoints.iter().find(|endpoint| endpoint.url.is_h2c()) else {
        return table.protocol.value;
    };

    if table.protocol.value == EndpointProtocol::H1 {
        let problem = r.problems.error(
            codes::MIXED_PROTOCOLS,
            first.at,
            "`h2c://` endpoints require HTTP/2, but the service's `protocol` is `h1`",
        );
        problem
            .help("use http:// endpoints, or remove `protocol`")
            .also(table.protocol.at);
    } else if table.protocol.value != EndpointProtocol::H2
        && let Some(other) = endpoints.iter().find(|endpoint| !endpoint.url.is_h2c())
        && table.meta.has_valid(&["endpoints", "protocol"])
    {
        let problem = r.problems.error(
            codes::MIXED_PROTOCOLS,
            other.at,
            "all endpoints of a service must use the same protocol",
        );
        problem
            .help("use h2c:// for all endpoints, or set `protocol = \"h2\"`")
            .also(first.at);
    }

    EndpointProtocol::H2
}

pub(super) fn endpoint_tls(
    table: &ServiceTlsTable,
    at: Span,
    r: &mut ConfigReader<'_>,
) -> Option<EndpointTls> {
    let is_readable = table.meta.has_valid(&["cert", "key"]) && !r.texts.is_damaged(at);
    let identity = client_identity(
        table.cert.as_ref(),
        table.key.as_ref(),
        is_readable.then_some(at),
        r,
    );

    let server_name = table
        .server_name
        .as_ref()
        .map(|name| Arc::clone(&name.value.0));

    Some(EndpointTls {
        ca: table.ca.as_ref().map(|file| file.value.0.clone()),
        identity,
        server_name,
        check: None,
    })
}

/// Returns the files of a client certificate. If only one of `cert` and `key` is set, reports an
/// error at `at`. `at` is `None` if the table has other errors, and nothing is reported then.
pub(super) fn client_identity(
    cert: Option<&Spanned<InputFile>>,
    key: Option<&Spanned<InputFile>>,
    at: Option<Span>,
    r: &mut ConfigReader<'_>,
) -> Option<ClientCertificateFiles> {
    if let (Some(cert), Some(key)) = (cert, key) {
        return Some(ClientCertificateFiles {
            cert: cert.value.0.clone(),
            key: key.value.0.clone(),
        });
    }

    if let Some(at) = at
        && (cert.is_some() || key.is_some())
    {
        let problem = r.problems.error(
            codes::EXCLUSIVE_KEYS,
            at,
            "a client certificate requires both `cert` and `key`",
        );
        problem.help("add the missing setting");
    }

    None
}

fn spread(table: &ServiceTable) -> SpreadPolicy {
    SpreadPolicy {
        panic_threshold: table.panic_threshold.value,
        slow_start: SlowStart {
            window: table.slow_start.window.0,
            weight_min: table.slow_start.weight_min.value,
        },
        spill: table.locality.spill.0,
        ignores_zones: !table.locality.zones.value,
        hysteresis: table.locality.hysteresis.0,
    }
}

fn pool(table: &PoolTable, r: &mut ConfigReader<'_>) -> PoolPolicy {
    let max_connections = table.max_connections.get();
    let pool = PoolPolicy {
        max_connections,
        counts_streams: table.meta.is_written("max_connections"),
        max_idle: table.max_idle.get::<usize>().min(max_connections),
        warm: table.warm.get(),
        idle: table.idle.value,
        age_max: table.age_max.value,
        drain: table.drain.0,
    };
    if pool.warm > pool.max_idle
        && table
            .meta
            .has_valid(&["warm", "max_idle", "max_connections"])
    {
        let message = format!(
            "`warm` ({}) exceeds the maximum number of idle connections ({})",
            pool.warm, pool.max_idle
        );
        r.problems
            .error(codes::CONTRADICTION, table.warm.at, message)
            .help("increase `max_idle` and `max_connections`, or reduce `warm`");
    }

    pool
}

fn retry(table: &RetryTable, r: &mut ConfigReader<'_>) -> RetryPolicy {
    let retry = RetryPolicy {
        max: table.max.get(),
        statuses: table.statuses.iter().map(|status| status.get()).collect(),
        budget: table.budget.value,
        budget_min: table.budget_min.get(),
        backoff_min: table.backoff_min.0,
        backoff_max: table.backoff_max.0,
        same_endpoint: table.same_endpoint.value,
    };

    let is_valid = table.meta.has_valid(&["backoff_min", "backoff_max"]);
    check_backoff(&retry, table.backoff_min.at, is_valid, r);
    retry
}

/// Reports a minimum backoff that is longer than the maximum, if both were read without errors.
pub(super) fn check_backoff(
    retry: &RetryPolicy,
    at: Span,
    are_valid: bool,
    r: &mut ConfigReader<'_>,
) {
    if are_valid && retry.backoff_min > retry.backoff_max {
        let message = format!(
            "`backoff_min` ({}) must not exceed `backoff_max` ({})",
            config::format_duration(retry.backoff_min),
            config::format_duration(retry.backoff_max)
        );
        r.problems
            .error(codes::CONTRADICTION, at, message)
            .help("increase `backoff_max`, or reduce `backoff_min`");
    }
}
