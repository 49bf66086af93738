//! The features that a route can be given, each as the keys that it adds to the route, to its
//! service and to its queue.
//!
//! A new top-level key of these three tables belongs into [`FEATURES`] or, with a reason, into
//! `NOT_DRAWN`.

use std::collections::BTreeSet;

/// Names of features, of habits of callers and of actions of operators.
pub(super) type Names = BTreeSet<&'static str>;

/// A route feature, as TOML fragments for the route, its service and its queue. In the fragments,
/// `$TEAM` is the team's name, `$ID` the route's id, `$SERVICE` and `$QUEUE` the names of its
/// service and queue, `$PORT` its endpoint's port, and `$SECRET` the file with the team's secret.
pub(super) struct Feature {
    pub(super) name: &'static str,
    /// The features of which this feature requires at least one. If a route has none of them, the
    /// first is added.
    pub(super) needs: &'static [&'static str],
    pub(super) route: &'static str,
    pub(super) service: &'static str,
    pub(super) queue: &'static str,
}

const fn route(name: &'static str, route: &'static str) -> Feature {
    Feature {
        name,
        needs: &[],
        route,
        service: "",
        queue: "",
    }
}

const fn service(name: &'static str, service: &'static str) -> Feature {
    Feature {
        name,
        needs: &[],
        route: "",
        service,
        queue: "",
    }
}

const fn queue(name: &'static str, queue: &'static str) -> Feature {
    Feature {
        name,
        needs: ENQUEUE,
        route: "",
        service: "",
        queue,
    }
}

impl Feature {
    const fn with(self, needs: &'static [&'static str]) -> Self {
        Self { needs, ..self }
    }
}

pub(super) const ENQUEUE: &[&str] = &["enqueue.prefer", "enqueue"];
pub(super) const CACHE: &[&str] = &["cache", "cache.stale"];
pub(super) const PROCESS: &[&str] = &["process", "ext_proc.request", "ext_proc.response"];
pub(super) const BY_BODY: &[&str] = &["operations_by", "mcp"];
pub(super) const LOOKUP: &[&str] = &["lookup.verdict", "lookup.account"];
pub(super) const AUTH: &[&str] = &["auth", "auth.token", "auth.login"];

pub(super) const FEATURES: &[Feature] = &[
    route("id", "id = '$ID'"),
    route("headers", "headers = { x-beta = '1' }"),
    route("query", "query = { v = '2' }"),
    route("path_regex", "path_regex = '.*[0-9]'"),
    route("path_case", "path_case = 'ignore'"),
    route("priority", "priority = 5"),
    route("listen", "listen = ['plain']"),
    route(
        "split",
        "split = [{ service = '$SERVICE' }, { service = '$SERVICE-b', weight = 2 }]",
    ),
    route("sticky", "sticky = 'client_ip'").with(&["split"]),
    route("api", "api = '$SERVICE'"),
    route("enqueue", "enqueue.queue = '$QUEUE'"),
    route("enqueue.prefer", "enqueue.queue = '$QUEUE'"),
    route("enqueue.group", "enqueue.group = 'client_ip'").with(ENQUEUE),
    route("enqueue.id", "enqueue.id = 'header:x-delivery'").with(ENQUEUE),
    route("redirect", "redirect.to = 'https://elsewhere.test/'"),
    route("respond", "respond.body = 'fixed'"),
    route("files", "files.folder = '/srv/$TEAM'"),
    route(
        "files.variants",
        "files = { endings = '.html', precompressed = true, fallback_for = 'all', \
         other_methods = 'refuse' }",
    )
    .with(&["files", "files.only"]),
    route("files.only", "files.folder = '/srv/$TEAM'"),
    route(
        "errors",
        "errors = { 4xx.body = 'refused', 5xx.body = 'failed' }",
    ),
    route("limit", "limit = ['1000/s per client_ip']"),
    route("limit.quota", "limit = ['$TEAM-quota']"),
    route("limit.minute", "limit = ['$TEAM-minute']"),
    route("limit.concurrent", "limit = ['$TEAM-at-once']"),
    route("cost", "cost = 2"),
    route("cost.reported", "cost.header = 'x-units'"),
    route("limit_headers", "limit_headers = ['x-ratelimit']"),
    route("limit_headers.kong", "limit_headers = ['kong']").with(&[
        "limit",
        "limit.quota",
        "limit.minute",
    ]),
    route("importance", "importance = 'low'"),
    route("auth", "auth = ['keys', 'staff']"),
    route("auth.token", "auth = 'staff'"),
    route("auth.login", "auth = ['keys', 'staff', 'people']"),
    route("auth.optional", "auth.optional = ['keys', 'staff']"),
    route("scopes", "scopes = ['admin']").with(AUTH),
    route("roles", "roles = ['admin']").with(AUTH),
    route("claims", "claims.department.is = 'sales'").with(AUTH),
    route("require", "require = ['claim.department == \"sales\"']").with(AUTH),
    route(
        "require.query",
        "require = ['!has(query.city) || query.city != \"Köln\"']",
    ),
    route(
        "require.office",
        "require = ['client_ip == \"192.168.0.2\"']",
    ),
    route("process", "process = ['$SERVICE']"),
    route("ext_proc.request", "process = ['$SERVICE-stamp']"),
    route("ext_proc.response", "process = ['$SERVICE-mask']"),
    route(
        "mirror",
        "mirror = [{ service = '$SERVICE-next', methods = ['GET', 'PUT', 'POST'], \
         compare = true }, '$SERVICE-dead']",
    ),
    route("cors", "cors.origins = 'https://app.test'"),
    route("allow", "allow = ['192.168.0.2/32']"),
    route("deny", "deny = ['192.168.0.3/32']"),
    route("deny.other", "deny = ['10.0.0.0/8']"),
    route("request.set", "request.set.x-city = '{query.city}'"),
    route(
        "request.expr",
        "request.set.x-method.expr = 'method.lowerAscii()'",
    ),
    route("request.claim", "request.set.x-name = '{claim.name}'").with(AUTH),
    route(
        "request.query",
        "request.query.set.api_key = { env = '$TEAM_KEY' }",
    ),
    route(
        "request.keep",
        "request.keep = ['authorization', 'x-case', 'range', 'if-*', 'cache-control']",
    ),
    route("request.method", "request.method = 'GET'"),
    route("request.method.write", "request.method = 'PUT'").with(AUTH),
    route("request.port", "request.set.x-port = '{port}'"),
    route(
        "request.json",
        "request.json = { remove = ['price'], set.source = 'gateway' }",
    ),
    route("response.set", "response.set.x-frame-options = 'DENY'"),
    route(
        "response.on_success",
        "response.on_success.add.x-served-at = '{port}'",
    ),
    route("response.links", "response.links = 'redirects'"),
    route("response.json", "response.json.remove = ['internal']"),
    route("response.claim", "response.json.set.for = '{claim.sub}'").with(AUTH),
    route("validate", "validate = 'order.json'"),
    route(
        "openapi",
        "openapi = { file = '$TEAM.json', base_path = '/' }",
    ),
    route(
        "operations",
        "operations.getItem = { auth = 'staff', scopes = ['admin'] }",
    )
    .with(&["openapi", "service.openapi"]),
    route(
        "operations.require",
        "operations.getItem.require = 'client_ip == \"192.168.0.2\"'",
    )
    .with(&["openapi", "service.openapi"]),
    route(
        "operations.policies",
        "operations.getReport = { max_body = '2MiB', compress = true, response.set.x-operation = \
         'report' }",
    )
    .with(&["openapi", "service.openapi"]),
    route(
        "operations_by",
        "operations_by = 'body:kind'\noperations.'*' = {}",
    ),
    route("mcp", "mcp = true\noperations.'*' = {}"),
    route(
        "operations.refund",
        "operations.refund = { require = 'client_ip == \"192.168.0.2\"', request.set.x-kind = \
         'refund' }",
    )
    .with(BY_BODY),
    route(
        "operations.service",
        "operations.order.service = '$SERVICE-own'",
    )
    .with(&["operations_by"]),
    route(
        "fallback",
        "fallback = { service = '$SERVICE-spare', request.set.x-attempt.expr = '\"second\"' }",
    ),
    route(
        "fallback.statuses",
        "fallback.statuses = [402, 429, 500, 503]",
    )
    .with(&["fallback"]),
    route("compress", "compress = true"),
    route("cache", "cache = { ttl = '1h', tags = ['$TEAM'] }"),
    route(
        "cache.stale",
        "cache = { ttl = '1s', tags = ['$TEAM'], stale_while_revalidate = '1h', stale_if_error = \
         '1h' }",
    ),
    route("purge", "purge = ['$TEAM']"),
    route("transparent", "transparent = true"),
    route("max_body", "max_body = '64KiB'"),
    route("buffer_uploads", "buffer_uploads = true"),
    route("deadlines", "deadlines.total = '5s'"),
    route("retry", "retry.max = 2"),
    route("encoded_slash", "encoded_slash = 'keep'"),
    route("semicolon", "semicolon = 'keep'"),
    route("double_slash", "double_slash = 'keep'"),
    route("double_escape", "double_escape = 'keep'"),
    route("websocket", "websocket = false"),
    route("access_log", "access_log = false"),
    service(
        "service.discovery",
        "discovery = { name = 'store.internal', port = $PORT }",
    ),
    service("service.balance", "balance.hash = 'client_ip'"),
    service("service.cookie", "balance.cookie = '$SERVICE'"),
    service(
        "service.socket",
        "endpoints = ['unix:/srv/$TEAM/192.168.0.1:$PORT']",
    ),
    service("service.panic_threshold", "panic_threshold = '0%'"),
    service("service.slow_start", "slow_start.window = '2s'"),
    service("service.locality", "locality.spill = 1"),
    service("service.protocol", "protocol = 'h2'"),
    service(
        "service.credentials",
        "credentials = { type = 'header', name = 'x-key', value.file = '$SECRET' }",
    ),
    service("service.host", "host = 'store.test'"),
    service("service.base_path", "base_path = '/base'"),
    service("service.proxy_protocol", "proxy_protocol = 'v1'"),
    service(
        "service.openapi",
        "openapi = { file = '$TEAM.json', base_path = '/' }",
    ),
    service("service.query", "query = 'raw'"),
    service("service.via", "via = true"),
    service("service.deadlines", "deadlines.first_byte = '3s'"),
    service("service.retry", "retry.max = 0"),
    service("service.pool", "pool.warm = 1"),
    service(
        "service.health",
        "health = { path = '/healthz', interval = '1s' }",
    ),
    service("service.outlier", "outlier.base_ejection_time = '1s'"),
    service("service.breaker", "breaker.max_requests = 200"),
    service("service.overload", "overload = true"),
    queue(
        "queue.deliver",
        "deliver = { rate = '50/s', at_once = 3, statuses = [500, 502, 504] }",
    ),
    queue("queue.type", "type = 'disk'"),
    queue("queue.wait", "wait = '2s'"),
    queue("queue.size", "size = '16MiB'"),
];

/// The features that `lookups` adds to routes, once these have their other features.
pub(super) const LOOKUP_FEATURES: &[Feature] = &[
    route(
        "lookup.verdict",
        "lookup = ['$SERVICE-verdict']\nrequire = [\"lookup['$SERVICE-verdict'].allow == true\"]",
    ),
    route(
        "lookup.ticket",
        "request.set.x-ticket = '{lookup.$SERVICE-verdict.ticket}'",
    )
    .with(&["lookup.verdict"]),
    route(
        "lookup.account",
        "lookup = ['$SERVICE-account']\n\
         request.set.x-segment = '{lookup.$SERVICE-account.account.segment}'",
    ),
    route(
        "lookup.offer",
        "lookup = ['$SERVICE-offer']\nrequest.set.x-offer = '{lookup.$SERVICE-offer.name}'",
    )
    .with(&["lookup.account"]),
];

pub(super) fn feature(name: &str) -> &'static Feature {
    FEATURES
        .iter()
        .chain(LOOKUP_FEATURES)
        .find(|feature| feature.name == name)
        .unwrap_or_else(|| panic!("no feature is called {name}"))
}

pub(super) fn has_any(names: &Names, wanted: &[&str]) -> bool {
    wanted.iter().any(|name| names.contains(name))
}

/// Returns `features` plus the feature `name` and its prerequisite.
pub(super) fn with_feature(features: &Names, name: &'static str) -> Names {
    let needs = feature(name).needs;
    let brought = needs.first().filter(|_| !has_any(features, needs));
    features
        .iter()
        .chain([&name])
        .chain(brought)
        .copied()
        .collect()
}

/// Returns `features` without those in `removed`, and without those that depend on them.
pub(super) fn without_features(features: &Names, removed: &Names) -> Names {
    let rest: Names = features.difference(removed).copied().collect();
    rest.iter()
        .copied()
        .filter(|name| feature(name).needs.is_empty() || has_any(&rest, feature(name).needs))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{
        super::{
            texts,
            tunnels::{self, TUNNEL_FEATURES, TUNNELS, Tunnels},
        },
        *,
    };

    /// Keys that every run has.
    const ALWAYS: &[(&str, &str)] = &[
        ("route", "match"),
        ("route", "service"),
        ("route", "account"),
        ("service", "endpoints"),
    ];

    const BROKERS: &str = "only for brokers, which the journeys have as real programs";

    const NOT_DRAWN: &[(&str, &str, &str)] = &[
        (
            "route",
            "above_root",
            "no caller leaves the root; the comparison with nginx sends such paths",
        ),
        (
            "route",
            "inherit",
            "the promises take `[defaults]` for every route; the journeys have it",
        ),
        ("tunnel", "inherit", "as for a route"),
        (
            "route",
            "read_only_post",
            "every POST changes the data of the endpoints; a journey has one that does not",
        ),
        (
            "service",
            "tls",
            "keys of TLS do not come from the seed; the journeys have it",
        ),
        (
            "service",
            "grpc",
            "callers of gRPC are drawn, and not its translation; the journeys have services of \
             grpc itself",
        ),
        (
            "tunnel",
            "scopes",
            "they need TLS that a node terminates, whose keys do not come from the seed",
        ),
        ("tunnel", "alpn", "as for `scopes`; the journeys have it"),
        (
            "tunnel",
            "starttls",
            "the system tests have it, with PostgreSQL itself",
        ),
        ("queue", "length", BROKERS),
        ("queue", "url", BROKERS),
        ("queue", "tls", BROKERS),
        ("queue", "user", BROKERS),
        ("queue", "password", BROKERS),
        ("queue", "virtual_host", BROKERS),
        ("queue", "broker_keeps_dead_letters", BROKERS),
        ("queue", "credentials", BROKERS),
        ("queue", "connection_string", BROKERS),
        ("queue", "entity", BROKERS),
        ("queue", "secret", BROKERS),
    ];

    /// The top-level keys of a table, from the page that is generated from the code.
    fn keys_of(heading: &str) -> BTreeSet<String> {
        let manual = config_reader::manual();
        let section = manual
            .split("\n## ")
            .find(|section| section.starts_with(heading))
            .expect("the page has the table");
        section
            .lines()
            .filter_map(|line| line.strip_prefix("| `")?.split(['`', '.', '[']).next())
            .map(String::from)
            .collect()
    }

    fn drawn_keys_of_tunnels() -> impl Iterator<Item = String> {
        (0..TUNNELS.len())
            .flat_map(|tunnel| TUNNEL_FEATURES.iter().map(move |(name, _)| (tunnel, *name)))
            .flat_map(|(tunnel, name)| tunnels::keys(tunnel, &[name].into()))
            .map(|(key, _)| key)
    }

    #[test]
    fn every_key_of_a_route_a_service_a_queue_and_a_tunnel_is_drawn_or_listed_with_a_reason() {
        for (table, heading) in [
            ("route", "`[[route]]`"),
            ("service", "`[service.NAME]`"),
            ("queue", "`[queue.NAME]`"),
            ("tunnel", "`[[tunnel]]`"),
        ] {
            let keys = |feature: &Feature| {
                let text = [
                    ("route", feature.route),
                    ("service", feature.service),
                    ("queue", feature.queue),
                ]
                .map(|it| (it.0 == table, it.1));

                let text = text
                    .iter()
                    .find(|(is_asked, _)| *is_asked)
                    .map_or("", |(_, text)| text)
                    .replace("$PORT", "1");
                text.parse::<toml::Table>()
                    .expect("it is TOML")
                    .into_iter()
                    .map(|(key, _)| key)
                    .collect::<Vec<_>>()
            };

            let listed = ALWAYS
                .iter()
                .copied()
                .chain(NOT_DRAWN.iter().map(|(of, key, _)| (*of, *key)))
                .filter(|(of, _)| *of == table);

            let known: BTreeSet<String> = FEATURES
                .iter()
                .chain(LOOKUP_FEATURES)
                .flat_map(keys)
                .chain(drawn_keys_of_tunnels().filter(|_| table == "tunnel"))
                .chain(listed.map(|(_, key)| key.to_owned()))
                .collect();
            assert_eq!(
                known,
                keys_of(heading),
                "left: drawn or listed; right: the keys of a {table}"
            );
        }
    }

    #[test]
    fn all_features_of_a_tunnel_are_accepted_together() {
        let all: Names = TUNNEL_FEATURES.iter().map(|(name, _)| *name).collect();
        let tunnels = Tunnels(std::array::from_fn(|_| Some(all.clone())));
        let text = format!("{}\n{}", tunnels.table(), tunnels::listeners());

        let loaded = config_reader::load_text(texts::FILE.as_ref(), &text, &texts::AnyNode);
        assert!(loaded.gateway.is_some(), "{:?}", loaded.problems);
    }

    #[test]
    fn every_feature_is_accepted_by_itself() {
        for feature in FEATURES.iter().chain(LOOKUP_FEATURES) {
            assert_eq!(
                texts::check(0, &with_feature(&Names::new(), feature.name)),
                Ok(()),
                "{}",
                feature.name
            );
        }
    }
}
