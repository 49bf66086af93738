//! Checks what only concerns tunnels: that their settings can work on a connection whose content
//! shoal does not read, and that they fit their listeners and the routes there.
//!
//! Everything else about a tunnel is checked as for a route.

use super::{ConfigDefinitions, span_of};
use crate::{
    check::overlap::RouteDraft,
    file::{ConfigReader, RouteTable, ServiceTable, defaults::DefaultsTable},
};
use config::{
    AuthMethod, BalancePolicy, ClientAuth, EndpointProtocol, Expression, HostPattern, Input,
    KeyPart, Limit, ListenerConfig, NodeConfig, RequestVariable, Route, RouteAction, RoutingTable,
    ServiceConfig, TunnelKind,
    problem::codes,
    source_text::{Span, Spanned},
    way_back::{Effect, OwnNode, WayBack},
};
use std::sync::Arc;

/// Returns the defaults that apply to a tunnel: those that decide who may connect. `process` is
/// among them only if it is locked, and is then reported.
pub(super) fn inherited(defaults: &DefaultsTable) -> DefaultsTable {
    let is_process_locked = defaults.locked.iter().any(|lock| lock.0 == "process");
    let mut kept = defaults.clone();
    if !is_process_locked {
        kept.process = None;
    }

    (kept.cost, kept.cors, kept.cache, kept.compress) = (None, None, None, None);
    (kept.deadlines, kept.errors, kept.transparent) = (None, None, None);
    (kept.path_case, kept.buffer_uploads, kept.limit_headers) = (None, None, None);

    let request = &mut kept.request.value;
    (request.set, request.add, request.remove) = (None, None, None);
    let response = &mut kept.response.value;
    (response.set, response.add, response.remove) = (None, None, None);
    (response.on_success, response.links, response.cookies) = (None, None, None);
    response.always = None;
    kept
}

/// Returns [`EndpointProtocol::Tcp`] if a service is written for tunnels, and reports its endpoints
/// that are not.
pub(super) fn service_protocol(
    table: &ServiceTable,
    r: &mut ConfigReader<'_>,
) -> Option<EndpointProtocol> {
    let of_discovery = table.discovery.as_ref().and_then(|it| it.scheme);
    let of_endpoints = table.endpoints.iter().flat_map(|all| all.iter());
    let schemes: Vec<_> = of_endpoints
        .filter_map(|endpoint| Some((endpoint.url.scheme()?, endpoint.at)))
        .chain(of_discovery.map(|scheme| (scheme.value, scheme.at)))
        .collect();

    let has_tcp_scheme = schemes.iter().any(|(scheme, _)| scheme.is_for_tunnels());
    if !has_tcp_scheme && table.protocol.value != EndpointProtocol::Tcp {
        return None;
    }

    let of_http = schemes.iter().find(|(scheme, _)| !scheme.is_for_tunnels());
    let names_http = matches!(
        table.protocol.value,
        EndpointProtocol::H1 | EndpointProtocol::H2
    );
    if let Some(at) = of_http
        .map(|(_, at)| *at)
        .or(names_http.then_some(table.protocol.at))
    {
        r.problems
            .error(
                codes::MIXED_PROTOCOLS,
                at,
                "a service cannot mix HTTP and TCP",
            )
            .help("use only tcp:// and tls:// endpoints, without `protocol`");
    }

    Some(EndpointProtocol::Tcp)
}

/// Checks a route that has been built against the kind of its services, and a tunnel against its
/// settings and listeners.
pub(super) fn check(
    route: &Route,
    table: &Spanned<RouteTable>,
    known: &ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) {
    let service_at = span_of(&table.service).or(span_of(&table.split));
    let service_at = service_at.unwrap_or(table.at);
    let Some(kind) = route.matcher.tunnel else {
        return report_tcp_services(route, service_at, known, r);
    };

    check_callers(route, table, r);
    for service in route.sides() {
        check_service(route, kind, service, service_at, r);
    }

    let at = span_of(&table.r#match).unwrap_or(table.at);
    if let RouteAction::Forward(forward) = &route.action
        && forward.sticky.as_deref().is_some_and(needs_request)
    {
        let message = "`sticky` uses a value that only HTTP requests have".to_string();
        let sticky_at = span_of(&table.sticky).unwrap_or(at);
        report(sticky_at, message, "use `client_ip`, `host` or `client`", r);
    }
}

fn report(at: Span, message: String, help: &str, r: &mut ConfigReader<'_>) {
    r.problems
        .error(codes::NOT_FOR_TUNNELS, at, message)
        .help(help);
}

fn report_tcp_services(
    route: &Route,
    at: Span,
    known: &ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) {
    for destination in route.destinations() {
        // A mirror has only the name of its service.
        let of_mirror = || {
            known
                .services
                .get(destination.name().as_str())?
                .value
                .as_ref()
        };
        let service = destination.answering().or_else(of_mirror);
        if let Some(service) = service.filter(|it| it.protocol == EndpointProtocol::Tcp) {
            let message = format!(
                "service `{}` has TCP endpoints, which cannot take HTTP requests",
                service.name
            );
            let help = "use http:// or https:// endpoints, or reach the service by a [[tunnel]]";
            report(at, message, help, r);
        }
    }
}

/// Reports access checks and limits that need a request. They may come from `[defaults]`.
fn check_callers(route: &Route, table: &Spanned<RouteTable>, r: &mut ConfigReader<'_>) {
    let own_or_table = |key, at| {
        if table.meta.is_written(key) {
            at
        } else {
            table.at
        }
    };

    let mut providers = route.providers.iter();
    if let Some(provider) = providers.find(|it| !matches!(it.method, AuthMethod::Certificate(_))) {
        let message = format!(
            "provider `{}` needs an HTTP request, so it cannot protect a tunnel",
            provider.name
        );
        let help = "set the tunnel's `auth` to a provider of type `mtls`, or to \"none\"";
        report(table.at, message, help, r);
    }

    if let Some(name) = route.processors().first() {
        let message = format!(
            "processor `{name}` is locked in [defaults], and cannot inspect a tunnel's connections"
        );
        report(
            table.at,
            message,
            "remove the tunnel, or unlock `process`",
            r,
        );
    }

    for condition in route.conditions() {
        if reads_request(condition) {
            let message = "a `require` condition of this tunnel, or of [defaults], reads a value \
                           that only HTTP requests have";
            let help = "on a tunnel, conditions can use `client_ip`, `host`, `client` and `cert`; \
                        move others from [defaults] to the routes";
            report(
                own_or_table("require", table.require.at),
                message.into(),
                help,
                r,
            );
        }
    }

    for limit in route.limits.iter().filter(|limit| counts_by_request(limit)) {
        let message = format!(
            "limit `{}` uses a value that only HTTP requests have, so it cannot count connections",
            limit.name
        );
        let help = "set the tunnel's `limit` to limits by `client_ip`, `host`, `client`, `route` \
                    or `all`, or to `[]`";
        report(own_or_table("limit", table.limit.at), message, help, r);
    }
}

fn counts_by_request(limit: &Limit) -> bool {
    limit.key.iter().any(needs_request) || limit.when.as_deref().is_some_and(reads_request)
}

fn needs_request(key: &KeyPart) -> bool {
    match key {
        KeyPart::ClientIp | KeyPart::Client | KeyPart::ApiKey => false,
        KeyPart::Host | KeyPart::Route | KeyPart::All => false,
        KeyPart::Claim(_) | KeyPart::Header(_) | KeyPart::Cookie(_) | KeyPart::Path(_) => true,
    }
}

fn reads_request(condition: &Expression) -> bool {
    use RequestVariable::{Path, RequestUri, Scheme};

    condition.reads().iter().any(|read| match read.input {
        Input::Method | Input::Capture(_) | Input::Claim(_) | Input::Sent(_) => true,
        Input::Version | Input::Lookup(_) => true,
        Input::Variable(variable) => matches!(variable, Path | RequestUri | Scheme),
        Input::Plan | Input::Scopes | Input::Roles | Input::Now => false,
        Input::Attribute(_) | Input::Certificate(_) => false,
    })
}

fn check_service(
    tunnel: &Route,
    kind: TunnelKind,
    service: &ServiceConfig,
    at: Span,
    r: &mut ConfigReader<'_>,
) {
    let balances_by_request = match &service.balance {
        BalancePolicy::Hash { key, .. } => needs_request(key),
        BalancePolicy::Cookie { .. } => true,
        BalancePolicy::PeakEwma | BalancePolicy::RoundRobin | BalancePolicy::LeastRequests => false,
    };
    let keys = [
        ("balance", balances_by_request),
        ("base_path", service.base_path.is_some()),
        ("credentials", service.credentials.is_some()),
        ("grpc", service.grpc.is_some()),
        ("openapi", service.openapi.is_some()),
        ("overload", service.overload.is_some()),
        ("pool.warm", service.pool.warm > 0),
    ];

    for (key, _) in keys.iter().filter(|(_, is_set)| *is_set) {
        let message = format!(
            "`{key}` of service `{}` needs HTTP requests, so tunnel `{}` cannot use the service",
            service.name, tunnel.id
        );
        let help = format!("remove `{key}`, or define a second service for the tunnel");
        report(at, message, &help, r);
    }

    let has_tls = has_tls_endpoints(service);
    if has_tls && service.health.is_some() && tunnel.matcher.starttls().is_some() {
        let message = format!(
            "the probes of service `{}` would begin with TLS, without asking for it as `starttls` does",
            service.name
        );
        let help = "remove `health`; endpoints that fail connections are still ejected";
        report(at, message, help, r);
    }

    if kind == TunnelKind::Passthrough && has_tls {
        let message = format!(
            "service `{}` has TLS endpoints, so the caller's TLS would be encrypted a second time",
            service.name
        );
        report(
            at,
            message,
            "with `passthrough`, write the endpoints as tcp://",
            r,
        );
    }
}

fn has_tls_endpoints(service: &ServiceConfig) -> bool {
    service.endpoints.iter().any(|endpoint| endpoint.tls)
        || service.pods.iter().any(|pods| pods.tls)
        || service.discovery.srv.as_ref().is_some_and(|srv| srv.tls)
}

/// Checks all tunnels against their listeners, and against the routes whose requests they take.
pub(super) fn check_listeners(
    drafts: &[RouteDraft],
    table: &RoutingTable,
    known: &ConfigDefinitions,
    node: &NodeConfig,
    r: &mut ConfigReader<'_>,
) {
    let own_node = OwnNode {
        listeners: known.listeners.values().collect(),
        table,
        node,
    };
    let listeners = &own_node.listeners;

    for draft in drafts {
        let Some(route) = table.get(draft.id.as_str()) else {
            continue;
        };
        let named = &draft.matcher.listeners;
        let own = listeners
            .iter()
            .filter(|listener| named.is_empty() || named.contains(&listener.name));

        match draft.matcher.tunnel {
            Some(kind) => {
                for listener in own {
                    check_listener(draft, route, kind, listener, r);
                    check_acme(draft, listener, listeners, table, r);
                }
                for way in own_node.ways_back(route) {
                    report_way_back(&way, draft.at, r);
                }
            }
            None => report_if_taken(draft, own.map(|it| &***it), table, r),
        }
    }
}

fn check_listener(
    draft: &RouteDraft,
    tunnel: &Route,
    kind: TunnelKind,
    listener: &Arc<ListenerConfig>,
    r: &mut ConfigReader<'_>,
) {
    let name = &listener.name;
    let client_auth = listener
        .tls
        .as_ref()
        .map_or(ClientAuth::None, |tls| tls.client_auth);
    let takes_all = draft.matcher.takes_whole_listener();

    if !takes_all && kind == TunnelKind::Plain && listener.tls.is_none() {
        let message = format!("`host` needs TLS, and listener `{name}` has none");
        let help = "set `passthrough = true`, add `tls` to the listener, or remove `host`";
        report(draft.at, message, help, r);
    }

    let sees_no_tls = kind == TunnelKind::Plain && listener.tls.is_none();
    if sees_no_tls && draft.matcher.starttls().is_some() {
        let message = format!("`starttls` needs TLS, and listener `{name}` has none");
        let help = "set `passthrough = true`, add `tls` to the listener, or remove `starttls`";
        report(draft.at, message, help, r);
    } else if sees_no_tls
        && !draft.matcher.alpn().is_empty()
        && !tunnel.sides().any(|service| has_tls_endpoints(service))
    {
        let message =
            format!("`alpn` needs TLS, and listener `{name}` and the endpoints have none");
        report(
            draft.at,
            message,
            "add `tls` to the listener, or remove `alpn`",
            r,
        );
    }

    if takes_all && answers_by_itself(listener) {
        let message = format!(
            "the tunnel takes all of listener `{name}`, so the listener's `serve` and `redirect` \
             cannot work"
        );
        report(
            draft.at,
            message,
            "give the tunnel a listener of its own, or a `host`",
            r,
        );
    }

    let sees_certificates = kind.terminates_tls(listener) && client_auth != ClientAuth::None;
    if kind == TunnelKind::Passthrough && client_auth == ClientAuth::Required {
        let message = format!(
            "listener `{name}` requires client certificates, which `passthrough` would bypass"
        );
        report(
            draft.at,
            message,
            "remove `passthrough`, or use another listener",
            r,
        );
    } else if !sees_certificates
        && let Some(provider) = tunnel.providers.first()
        && matches!(provider.method, AuthMethod::Certificate(_))
    {
        let message = format!(
            "provider `{}` needs client certificates, which this tunnel does not see on listener \
             `{name}`",
            provider.name
        );
        let help = "terminate TLS on a listener with `client_ca`, or set `auth = \"none\"`";
        report(draft.at, message, help, r);
    }
}

/// Reports a tunnel that takes the last listener at which a CA could validate names.
fn check_acme(
    draft: &RouteDraft,
    own: &ListenerConfig,
    listeners: &[&Arc<ListenerConfig>],
    table: &RoutingTable,
    r: &mut ConfigReader<'_>,
) {
    let is_plain = |listener: &ListenerConfig| listener.tls.is_none() && listener.http1;
    let mut all_tls = listeners.iter().filter_map(|it| it.tls.as_ref());
    let mut plain = listeners.iter().filter(|it| is_plain(it));

    if is_plain(own)
        && draft.matcher.takes_whole_listener()
        && all_tls.any(|tls| !tls.acme.is_empty())
        && plain.all(|listener| table.find_tunnel(listener, "").is_some())
    {
        let message = "tunnels take all plaintext listeners, so the CA cannot validate the names \
                       in `acme`";
        report(
            draft.at,
            message.into(),
            "add a listener for HTTP on port 80",
            r,
        );
    }
}

fn answers_by_itself(listener: &ListenerConfig) -> bool {
    listener.serve_health
        || listener.serve_metrics
        || listener.serve_ratelimit
        || listener.serve_envoy_ratelimit
        || listener.serve_auth
        || listener.serve_jwks
        || listener.redirect.is_some()
}

/// Reports a route whose requests go to tunnels on all of its listeners.
fn report_if_taken<'l>(
    route: &RouteDraft,
    mut listeners: impl Iterator<Item = &'l ListenerConfig>,
    table: &RoutingTable,
    r: &mut ConfigReader<'_>,
) {
    let host = match &route.matcher.host {
        HostPattern::Any => String::new(),
        host => host.example("any").unwrap_or_default(),
    };
    let taker_at = |listener: &ListenerConfig| {
        let name = if listener.tls.is_some() { &*host } else { "" };
        table.find_tunnel(listener, name)
    };

    if route.matcher.list.is_none()
        && let Some(tunnel) = listeners.next().and_then(taker_at)
        && listeners.all(|listener| taker_at(listener).is_some())
    {
        let message = format!(
            "route `{}` can never match: tunnel `{}` takes its connections",
            route.id, tunnel.id
        );
        r.problems
            .error(codes::UNREACHABLE_ROUTE, route.at, message)
            .help("give the tunnel or the route another host or listener");
    }
}

/// Reports a service of a tunnel that leads to a listener of the node.
fn report_way_back(way: &WayBack, at: Span, r: &mut ConfigReader<'_>) {
    let help = match way.effect {
        Effect::Loop => "point the endpoints at the actual upstream",
        Effect::PassesRules | Effect::HidesCallers => {
            "set `proxy_protocol` on the service and on that listener"
        }
    };

    if way.effect == Effect::HidesCallers {
        r.problems
            .warning(codes::INACTIVE_SETTING, at, way.to_string())
            .help(help);
    } else {
        report(at, way.to_string(), help, r);
    }
}
