//! Checks `[node]`, `[listen.NAME]`, `[admin]` and `[telemetry]`.

use super::{Definitions, acme, ciphers, header_names, operators, otlp, place, span_of, values_of};
use crate::file::{
    AccessLogTable, AdminTable, ConfigReader, NodeTable, TelemetryTable,
    choice::{AccessLogChoice, TlsChoice},
    listener::{BoundsTable, ListenTable, TlsTable},
    value::{BuiltinPath, ListenerProtocol, MetricsAccess},
};
use config::{
    AccessLogConfig, AccessLogTarget, AdminConfig, AdminToken, CertificateFiles, ClientAuth,
    HostCertificates, LOG_VARIABLE, ListenerBounds, ListenerConfig, ListenerName, ListenerTls,
    LogFilter, LogFilterError, NodeConfig, RecentRequestsConfig, RoutingTable, TelemetryConfig,
    is_bind_conflict,
    problem::codes,
    source_text::{Span, Spanned},
};
use http::HeaderName;
use std::{collections::HashSet, net::SocketAddr, path::PathBuf, sync::Arc};

pub(super) fn node(node: Spanned<NodeTable>, r: &mut ConfigReader<'_>) -> NodeConfig {
    let node = node.value;
    if let Some(first) = node.client_ip_headers.first()
        && node.trusted_proxies.is_empty()
        && node.meta.has_valid(&["trusted_proxies"])
    {
        let problem = r.problems.error(
            codes::NO_EFFECT,
            first.at,
            "`client_ip_headers` has no effect without `trusted_proxies`",
        );
        problem.help("list your proxies' networks in `trusted_proxies`");
    }

    let client_ip_headers = header_names(&node.client_ip_headers, r);
    NodeConfig {
        state_dir: state_dir(&node, r),
        name: node.name.value.text,
        region: node.region.value.text,
        zone: node.zone.value.text,
        workers: node.workers.map(|workers| workers.get()),
        max_connections: node.max_connections.get(),
        max_connections_per_address: node.max_connections_per_address.get(),
        upload_dir: node
            .upload_dir
            .as_ref()
            .map_or_else(|| "/var/tmp".into(), |directory| directory.value.0.clone()),
        upload_space: node.upload_space.value.0,
        memory: node.memory.map(|memory| memory.value.0),
        overload: node.overload.value,
        trusted_proxies: values_of(&node.trusted_proxies),
        client_ip_headers,
        dns: node.dns.iter().map(|server| server.value.0).collect(),
        drain_wait: node.drain.wait.0,
        drain_bound: node.drain.bound.0,
    }
}

/// The `state_dir` of the file, or else that of the environment.
pub(super) fn state_dir(node: &NodeTable, r: &ConfigReader<'_>) -> Option<PathBuf> {
    if let Some(directory) = &node.state_dir {
        return Some(directory.value.0.clone());
    }

    r.implied_variable(config::STATE_DIR_VARIABLE)
        .filter(|directory| !directory.is_empty())
        .map(PathBuf::from)
}

pub(super) fn listener(
    name: &Arc<str>,
    table: Spanned<ListenTable>,
    r: &mut ConfigReader<'_>,
) -> Option<ListenerConfig> {
    let transparent = super::transparency::for_listener(&table);
    let at = table.at;
    let table = table.value;
    let bind = table.bind.as_ref()?;
    let errors = r.problems.errors();

    check_has_address_and_protocol(&table, r);

    let tls = match &table.tls {
        Some(choice) => match &choice.value {
            TlsChoice::Tls(written) => Some(tls(written, choice.at, r)?),
            TlsChoice::Ingress => Some(ListenerTls::for_objects(HostCertificates::default())),
            TlsChoice::None => None,
        },
        None => {
            if table.meta.has_valid(&["tls"]) {
                warn_of_plaintext(name, &bind.0, r);
            }
            None
        }
    };

    if let Some(redirect) = table.redirect.as_ref()
        && tls.is_some()
    {
        let message = format!("`redirect` has no effect: listener `{name}` already uses HTTPS");
        r.problems
            .error(codes::NO_EFFECT, redirect.at, message)
            .help("move `redirect` to the plaintext listener");
    }

    let protocols = values_of(&table.http);
    let served = values_of(&table.serve);
    let listener = ListenerConfig {
        name: ListenerName::new(Arc::clone(name)),
        bind: values_of(&bind.0),
        http1: protocols.contains(&ListenerProtocol::H1),
        http2: protocols.contains(&ListenerProtocol::H2),
        tls,
        proxy_protocol: values_of(&table.proxy_protocol),
        serve_health: served.contains(&BuiltinPath::Health),
        serve_metrics: served.contains(&BuiltinPath::Metrics),
        serve_ratelimit: served.contains(&BuiltinPath::RateLimit),
        serve_envoy_ratelimit: served.contains(&BuiltinPath::EnvoyRateLimit),
        serve_auth: served.contains(&BuiltinPath::Auth),
        serve_jwks: served.contains(&BuiltinPath::Jwks),
        challenged_names: None,
        redirect: table.redirect.map(|redirect| redirect.value.0),
        underscores_in_headers: table.underscores_in_headers.value,
        max_connections: table.max_connections.get(),
        bounds: bounds(&table.bounds),
        transparent,
        gateway_port: None,
        place: place(at, r),
    };

    let envoy_api = table
        .serve
        .iter()
        .find(|path| path.value == BuiltinPath::EnvoyRateLimit);
    if let Some(envoy_api) = envoy_api {
        super::envoy::check_listener(&listener, envoy_api.at, r);
    }

    (r.problems.errors() == errors).then_some(listener)
}

fn check_has_address_and_protocol(table: &ListenTable, r: &mut ConfigReader<'_>) {
    if let Some(bind) = &table.bind
        && bind.0.is_empty()
        && table.meta.has_valid(&["bind"])
    {
        r.problems
            .error(
                codes::EMPTY,
                bind.at,
                "`bind` must contain at least one address",
            )
            .help("add an address, for example `bind = \"127.0.0.1:8080\"`");
    }

    if table.http.is_empty() && table.meta.has_valid(&["http"]) {
        let message = "`http` must list at least one protocol";
        r.problems
            .error(codes::EMPTY, table.http.at, message)
            .help("set `http = [\"h1\", \"h2\"]`");
    }
}

/// Warns of a listener without a `tls` key that other machines can reach.
fn warn_of_plaintext(name: &str, bind: &[Spanned<SocketAddr>], r: &mut ConfigReader<'_>) {
    if let Some(exposed) = bind.iter().find(|address| !address.ip().is_loopback()) {
        let message =
            format!("listener `{name}` is reachable from other machines but does not use TLS");
        let help = "set `tls = { cert = \"…\", key = \"…\" }`, or `tls = \"none\"` if plaintext is \
                    intended";
        r.problems
            .warning(codes::PLAINTEXT_LISTENER, exposed.at, message)
            .help(help);
    }
}

pub(super) fn bounds(bounds: &BoundsTable) -> ListenerBounds {
    ListenerBounds {
        head_size: bounds.head_size.0,
        head_count: bounds.head_count.get(),
        uri_size: bounds.uri_size.0,
        head_timeout: bounds.head_timeout.value,
        keep_alive: bounds.keep_alive.value,
        body_idle: bounds.body_idle.timeout(),
        body_rate_min: bounds.body_rate_min.0,
        write_stall: bounds.write_stall.timeout(),
        half_closed: bounds.half_closed.0,
        tls_handshake: bounds.tls_handshake.value,
        requests_per_connection: bounds.requests_per_connection.get(),
        h2_streams: bounds.h2_streams.get(),
        h2_control_frames: bounds.h2_control_frames.get(),
    }
}

fn tls(table: &TlsTable, at: Span, r: &mut ConfigReader<'_>) -> Option<ListenerTls> {
    let errors = r.problems.errors();
    let acme_names = match &table.acme {
        Some(names) => names.0.as_slice(),
        None => &[],
    };
    let acme = acme::names(acme_names, r);
    let ciphers = match &table.ciphers {
        Some(written) if table.meta.has_valid(&["ciphers", "min"]) => {
            ciphers::ciphers(written, table.min.value, r)
        }
        _ => Vec::new(),
    };
    let has_acme = !acme_names.is_empty();
    let certificates = certificate_files(table, has_acme, at, r);
    let client_auth = client_auth(table, at, r);

    let has_certificates = !certificates.is_empty() || !acme.is_empty();
    (has_certificates && r.problems.errors() == errors).then(|| ListenerTls {
        certificates,
        acme,
        ciphers,
        strict_sni: table.strict_sni.value,
        version_min: table.min.value,
        client_auth,
        client_ca: table.client_ca.as_ref().map(|file| file.value.0.clone()),
        client_crl: table.client_crl.as_ref().map(|file| file.value.0.clone()),
        by_host: None,
    })
}

/// Returns the files of `cert` and `key`, or of `certificates`. With `acme`, neither is needed.
fn certificate_files(
    table: &TlsTable,
    has_acme: bool,
    at: Span,
    r: &mut ConfigReader<'_>,
) -> Vec<CertificateFiles> {
    let mut certificates = Vec::new();
    match (&table.cert, &table.key, &table.certificates) {
        (Some(cert), Some(key), None) => certificates.push(CertificateFiles {
            cert: cert.value.0.clone(),
            key: key.value.0.clone(),
        }),
        (None, None, Some(several)) if !several.is_empty() => {
            for written in several.iter() {
                if let (Some(cert), Some(key)) = (&written.cert, &written.key) {
                    certificates.push(CertificateFiles {
                        cert: cert.value.0.clone(),
                        key: key.value.0.clone(),
                    });
                }
            }
        }
        (None, None, None) if has_acme => {}
        _ => {
            let keys = ["cert", "key", "certificates", "acme"];
            if table.meta.has_valid(&keys) && !r.texts.is_damaged(at) {
                let message = "`tls` requires either `cert` and `key`, or a `certificates` list";
                let help = "use `{ cert = \"…\", key = \"…\" }` or `{ certificates = [{ cert = \
                            \"…\", key = \"…\" }] }`, or obtain certificates with `acme`";
                r.problems
                    .error(codes::EXCLUSIVE_KEYS, at, message)
                    .help(help);
            }
        }
    }

    certificates
}

/// Returns whether callers are asked for a certificate, and checks the keys that go with that.
fn client_auth(table: &TlsTable, at: Span, r: &mut ConfigReader<'_>) -> ClientAuth {
    let client_auth = match table.client_auth {
        Some(written) => written.value,
        None if table.client_ca.is_some() => ClientAuth::Required,
        None => ClientAuth::None,
    };

    if client_auth != ClientAuth::None
        && table.client_ca.is_none()
        && table.meta.has_valid(&["client_ca"])
    {
        let at = span_of(&table.client_auth).unwrap_or(at);
        let problem = r.problems.error(
            codes::MISSING_KEY,
            at,
            "`client_auth` requires `client_ca` to verify client certificates",
        );
        problem.help("add `client_ca = \"/path/to/authorities.pem\"`");
    }

    if let Some(lists) = table.client_crl.as_ref()
        && client_auth == ClientAuth::None
        && table.meta.has_valid(&["client_ca"])
    {
        let problem = r.problems.error(
            codes::MISSING_KEY,
            lists.at,
            "`client_crl` is set, but client certificates are not requested",
        );
        problem.help("add `client_ca`, or remove `client_crl`");
    }

    client_auth
}

/// Returns the addresses of all listeners in the order of the files. Duplicate definitions of a
/// listener are skipped.
pub(super) fn bound_addresses(
    listen: &[(Spanned<Arc<str>>, Spanned<ListenTable>)],
) -> Vec<Spanned<SocketAddr>> {
    let mut names = HashSet::new();
    let tables = listen
        .iter()
        .filter(|(name, _)| names.insert(&name.value))
        .map(|(_, table)| table);
    tables
        .filter_map(|table| table.bind.as_ref())
        .flat_map(|bind| bind.0.iter().copied())
        .collect()
}

/// Reports addresses of listeners and the admin API that cannot be bound at the same time.
pub(super) fn check_address_conflicts(
    bound: &[Spanned<SocketAddr>],
    admin: Option<SocketAddr>,
    admin_at: Option<Span>,
    r: &mut ConfigReader<'_>,
) {
    for (index, address) in bound.iter().enumerate() {
        if let Some(earlier) = bound[..index]
            .iter()
            .find(|earlier| is_bind_conflict(earlier.value, address.value))
        {
            let message = if earlier.value == address.value {
                format!("duplicate bind address {}", address.value)
            } else {
                format!(
                    "bind addresses {} and {} conflict",
                    earlier.value, address.value
                )
            };

            let problem = r
                .problems
                .error(codes::DUPLICATE_ADDRESS, address.at, message);
            problem
                .help("use a different port for one of them")
                .also(earlier.at);
        } else if let Some(admin) = admin
            && is_bind_conflict(admin, address.value)
        {
            let problem = r.problems.error(
                codes::DUPLICATE_ADDRESS,
                address.at,
                format!("bind address conflicts with the admin API on {admin}"),
            );
            let problem = problem.help(
                "change one of the ports, for example with `bind = \"127.0.0.1:9902\"` in [admin]",
            );
            if let Some(at) = admin_at {
                problem.also(at);
            }
        }
    }
}

/// Warns if every listener redirects to https and none accepts it. Behind an untrusted load
/// balancer that terminates TLS, browsers would be redirected forever.
pub(super) fn check_https_reachable(
    listeners: &Definitions<ListenerConfig>,
    routes: &RoutingTable,
    node: &NodeConfig,
    r: &mut ConfigReader<'_>,
) {
    let Some(first) = listeners.all.first() else {
        return;
    };
    let all_redirect = listeners
        .all
        .iter()
        .all(|definition| definition.value.as_deref().is_some_and(redirects_to_https));
    if !all_redirect || !node.trusted_proxies.is_empty() {
        return;
    }

    // A listener that redirects still serves the routes that name it.
    let unreachable = routes
        .iter()
        .find(|route| route.matcher.listeners.is_empty());
    if let Some(route) = unreachable {
        let message = format!(
            "route `{}` can never match: all listeners redirect to HTTPS, but none serves HTTPS",
            route.id
        );
        let help = "add a listener with `tls`, or add the TLS-terminating load balancer to \
                    `trusted_proxies` in [node]";
        r.problems
            .error(codes::UNREACHABLE_ROUTE, first.at, message)
            .help(help);
    }
}

fn redirects_to_https(listener: &ListenerConfig) -> bool {
    listener.tls.is_none() && listener.redirect.is_some()
}

/// The length below which an admin token causes a warning, because it can be guessed.
const TOKEN_MIN: usize = 16;

pub(super) fn admin(admin: Spanned<AdminTable>, r: &mut ConfigReader<'_>) -> Option<AdminConfig> {
    let table = admin.value;
    let tls = match &table.tls {
        Some(choice) => match &choice.value {
            TlsChoice::Tls(written) => Some(admin_tls(written, choice.at, r)?),
            TlsChoice::None => None,
            TlsChoice::Ingress => {
                let message = "the admin API cannot use Ingress certificates";
                r.problems
                    .error(codes::CONTRADICTION, choice.at, message)
                    .help("set `tls = { cert = \"…\", key = \"…\" }`");
                return None;
            }
        },
        None => None,
    };
    check_admin_exposure(&table, r);

    let tokens = named_admin_tokens(&table, r);
    check_admin_secrets(&table, r);

    Some(AdminConfig {
        bind: table.enabled.value.then_some(table.bind.value),
        token: table.token.map(|token| token.value),
        tokens,
        // Operators name auth providers, so they are filled in once those have been checked.
        operators: Vec::new(),
        metrics_open: table.metrics.value == MetricsAccess::Open,
        tls,
    })
}

/// Checks the `tls` table of `[admin]`, which is that of a listener without `acme`.
fn admin_tls(table: &TlsTable, at: Span, r: &mut ConfigReader<'_>) -> Option<ListenerTls> {
    if let Some(names) = &table.acme {
        let message = "`acme` is supported only on listeners, not in [admin]";
        let help = "set `cert` and `key`, so that the admin API stays available if a certificate \
                    order fails";
        r.problems
            .error(codes::EXCLUSIVE_KEYS, names.at, message)
            .help(help);
    }

    tls(table, at, r)
}

/// Reports an admin API that other machines can reach without `tls` or without `token`.
/// `tls = "none"` is accepted, because it says that plain text is meant.
fn check_admin_exposure(table: &AdminTable, r: &mut ConfigReader<'_>) {
    let is_exposed = table.enabled.value && !table.bind.ip().is_loopback();
    if !is_exposed || !table.meta.has_valid(&["token", "tls", "bind", "enabled"]) {
        return;
    }

    let missing = match (&table.tls, &table.token) {
        (None, None) => "`tls` and `token`",
        (None, Some(_)) => "`tls`",
        (Some(_), None) => "`token`",
        (Some(_), Some(_)) => return,
    };

    let message =
        format!("the admin API is reachable from other machines but is missing {missing}");
    let help = "bind to 127.0.0.1, or add `tls = { cert = \"…\", key = \"…\" }` and `token = { \
                file = \"…\" }`; for Prometheus and health probes, set `serve = [\"health\", \
                \"metrics\"]` on an internal listener";
    r.problems
        .error(codes::ADMIN_EXPOSED, table.bind.at, message)
        .help(help);
}

fn named_admin_tokens(table: &AdminTable, r: &mut ConfigReader<'_>) -> Vec<AdminToken> {
    let mut tokens = Vec::new();
    for (name, token) in &table.tokens.value.0 {
        // The audit log uses these names for the token of [admin] and for other nodes.
        if ["admin", "peer"].contains(&&*name.value) {
            let problem = r.problems.error(
                codes::BAD_NAME,
                name.at,
                format!(
                    "token name `{}` is reserved: the audit log uses `admin` for the [admin] token \
                     and `peer` for other nodes",
                    name.value
                ),
            );
            problem.help("choose another name");
        }

        let (Some(secret), Some(roles)) = (&token.token, &token.roles) else {
            continue;
        };

        if roles.value.0.is_empty() {
            r.problems
                .error(
                    codes::EMPTY,
                    roles.at,
                    "`roles` is empty, so this token has no permissions",
                )
                .help("add a role, for example `roles = \"viewer\"`");
        }

        let roles = values_of(&roles.0);
        let documents = operators::confinement(token.documents.as_ref(), &roles, &token.meta, r);
        tokens.push(AdminToken {
            name: name.value.clone(),
            token: secret.value.clone(),
            roles,
            documents,
        });
    }

    tokens
}

/// Reports admin tokens that are used twice or are short.
fn check_admin_secrets(table: &AdminTable, r: &mut ConfigReader<'_>) {
    let named = table
        .tokens
        .0
        .iter()
        .filter_map(|(_, entry)| entry.token.as_ref());
    let secrets: Vec<_> = table.token.iter().chain(named).collect();

    for (index, token) in secrets.iter().enumerate() {
        if let Some(earlier) = secrets[..index]
            .iter()
            .find(|earlier| earlier.reveal() == token.reveal())
        {
            let problem = r.problems.error(
                codes::SAME_TOKEN,
                token.at,
                "two admin tokens have the same value",
            );
            problem
                .help("generate a separate token for each entry")
                .also(earlier.at);
        }

        if r.has_external_values() && token.reveal().len() < TOKEN_MIN {
            let message = format!("admin token is shorter than {TOKEN_MIN} characters");
            r.problems
                .error(codes::SHORT_TOKEN, token.at, message)
                .help("generate a longer token with `openssl rand -hex 32`");
        }
    }
}

/// The log levels of the file, overridden by those of the environment.
fn log_filter(telemetry: &Spanned<TelemetryTable>, r: &mut ConfigReader<'_>) -> LogFilter {
    let of_file = telemetry.log.value;
    let variable = r.implied_variable(LOG_VARIABLE).unwrap_or_default();
    match variable.parse::<LogFilter>() {
        Ok(of_variable) => of_variable.over(of_file),
        Err(LogFilterError::Empty) => of_file,
        Err(error) => {
            // Only a warning, because the saved configuration would fail in the same way.
            let message = format!("ignoring environment variable `{LOG_VARIABLE}`: {error}");
            r.problems
                .warning(codes::INACTIVE_SETTING, telemetry.at, message)
                .help(error.help());
            of_file
        }
    }
}

pub(super) fn telemetry(
    telemetry: Spanned<TelemetryTable>,
    r: &mut ConfigReader<'_>,
) -> Option<TelemetryConfig> {
    let log = &telemetry.access_log;
    let headers = header_names(&log.headers, r);
    let mut redact = header_names(&log.redact, r);
    for always in AccessLogTable::ALWAYS_REDACTED {
        let always = HeaderName::from_static(always);
        if !redact.contains(&always) {
            redact.push(always);
        }
    }

    let access_log = AccessLogConfig {
        to: match &log.to.value {
            AccessLogChoice::Off => AccessLogTarget::Off,
            AccessLogChoice::Stdout => AccessLogTarget::Stdout,
            AccessLogChoice::File(path) => AccessLogTarget::File(path.clone()),
        },
        success: log.success.value,
        errors: log.errors.value,
        headers,
        claims: values_of(&log.claims),
        redact,
        show_query: values_of(&log.show_query),
        credential_parameters: Vec::new(),
        format: super::access_log::format(log, r),
    };

    let recent = &telemetry.requests;
    let requests = RecentRequestsConfig {
        memory: recent.memory.value.0,
        slow: recent.slow.value,
        share: recent.share.value,
    };
    let otlp = otlp::otlp(&telemetry.otlp, r);
    let usage = telemetry.usage.enabled.value;
    let usage_addresses = telemetry.usage.addresses.value;

    Some(TelemetryConfig {
        log: log_filter(&telemetry, r),
        access_log,
        requests,
        otlp,
        usage,
        usage_addresses,
        usage_size: telemetry.usage.size.value.0,
        max_series: telemetry.max_series.get(),
    })
}
