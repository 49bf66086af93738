//! Key names of other gateways, and their equivalents in shoal.

/// Hints for configuration keys that other gateways use. Each entry has the top-level table (`""`
/// for the top level), the foreign key names, and shoal's equivalent.
const EQUIVALENTS: &[(&str, &[&str], &str)] = &[
    (
        "",
        &["stream", "tcp"],
        "`[[tunnel]]`, with `listen` and `service`",
    ),
    (
        "tunnel",
        &["match", "sni", "server_name", "hosts"],
        "`host`",
    ),
    (
        "tunnel",
        &["proxy_pass", "backend", "upstream"],
        "`service`",
    ),
    (
        "",
        &["upstream", "upstreams", "backend", "backends", "clusters"],
        "`[service.NAME]`, with `endpoints`",
    ),
    (
        "",
        &[
            "server",
            "servers",
            "listener",
            "frontend",
            "frontends",
            "entrypoints",
        ],
        "`[listen.NAME]`, with `bind`",
    ),
    (
        "",
        &["consumer", "consumers"],
        "`[auth.NAME]`; create clients with `shoal keys create`",
    ),
    (
        "route",
        &[
            "path", "paths", "uri", "uris", "prefix", "location", "url", "rule",
        ],
        "`match`, for example `match = \"/orders/**\"`",
    ),
    (
        "route",
        &[
            "host",
            "hosts",
            "hostname",
            "hostnames",
            "domain",
            "domains",
        ],
        "the host in `match`, for example `match = \"shop.example.com/**\"`",
    ),
    (
        "route",
        &["method", "methods"],
        "the method list in `match`, for example `match = \"GET,POST /orders/**\"`",
    ),
    (
        "route",
        &[
            "upstream",
            "backend",
            "backends",
            "cluster",
            "proxy_pass",
            "target",
            "upstream_id",
            "to",
        ],
        "`service`",
    ),
    (
        "route",
        &[
            "protocols",
            "entrypoints",
            "listener",
            "listeners",
            "gateways",
        ],
        "`listen`, with a list of listener names",
    ),
    ("route", &["retry_policy"], "`retry`"),
    (
        "route",
        &["preserve_host", "host_rewrite"],
        "the service's `host` (`\"keep\"`, `\"endpoint\"` or a host name)",
    ),
    (
        "route",
        &["proxy_read_timeout", "response_timeout"],
        "`deadlines.first_byte`",
    ),
    (
        "route",
        &["proxy_connect_timeout", "connect_timeout"],
        "`deadlines.connect`",
    ),
    (
        "route",
        &["timeout", "timeouts", "request_timeout"],
        "`deadlines.total`, for example `deadlines = { total = \"30s\" }`",
    ),
    (
        "route",
        &["retries", "num_retries"],
        "`retry.max`, for example `retry = { max = 2 }`",
    ),
    (
        "route",
        &[
            "rate_limit",
            "rate_limits",
            "ratelimit",
            "limit_req",
            "throttle",
        ],
        "`limit`, for example `limit = \"10/s per client_ip\"`",
    ),
    (
        "route",
        &["strip_path", "strip_prefix", "prefix_strip"],
        "`request.strip_prefix`",
    ),
    (
        "route",
        &[
            "rewrite",
            "rewrite_target",
            "prefix_rewrite",
            "replace_path",
        ],
        "`request.strip_prefix = \"/api\"`, or a new path built from captures, for example \
         `request.path = \"/v2/{rest}\"` for `/api/{rest=**}`",
    ),
    (
        "route",
        &["request_headers", "set_headers", "proxy_set_header"],
        "`request.set`",
    ),
    (
        "route",
        &["response_headers", "add_header"],
        "`response.set`",
    ),
    ("route", &["return", "direct_response"], "`respond`"),
    (
        "route",
        &["authentication", "security", "authenticate"],
        "`auth`",
    ),
    (
        "route",
        &["client_max_body_size", "max_body_size", "body_limit"],
        "`max_body`",
    ),
    (
        "route",
        &["compression", "compressor", "encode", "gzip", "brotli"],
        "`compress`, for example `compress = true`",
    ),
    (
        "route",
        &["whitelist", "ip_whitelist", "allowlist", "ip_allow"],
        "`allow`",
    ),
    (
        "route",
        &["blacklist", "ip_blacklist", "denylist"],
        "`deny`",
    ),
    (
        "route",
        &[
            "plugins",
            "middlewares",
            "middleware",
            "filters",
            "annotations",
        ],
        "a separate key per feature: `auth`, `limit`, `cors`, `request`, `response`",
    ),
    (
        "service",
        &[
            "url", "urls", "host", "hosts", "server", "servers", "target", "targets", "upstream",
            "nodes", "address",
        ],
        "`endpoints`, for example `endpoints = [\"http://10.0.0.7:8080\"]`",
    ),
    (
        "service",
        &["timeout", "timeouts"],
        "`deadlines.total`, for example `deadlines = { total = \"30s\" }`",
    ),
    (
        "service",
        &["connect_timeout", "proxy_connect_timeout"],
        "`deadlines.connect`",
    ),
    (
        "service",
        &["read_timeout", "response_timeout", "proxy_read_timeout"],
        "`deadlines.first_byte`",
    ),
    ("service", &["retries", "num_retries"], "`retry.max`"),
    (
        "service",
        &["preserve_host", "pass_host_header"],
        "`host` (`\"keep\"`, `\"endpoint\"` or a host name)",
    ),
    ("service", &["least_conn"], "`balance = \"least_requests\"`"),
    (
        "service",
        &[
            "lb_policy",
            "load_balancing",
            "load_balancer",
            "algorithm",
            "strategy",
            "lb",
        ],
        "`balance`",
    ),
    (
        "service",
        &[
            "health_check",
            "health_checks",
            "healthcheck",
            "healthchecks",
            "checks",
        ],
        "`health`",
    ),
    ("service", &["outlier_detection"], "`outlier`"),
    (
        "service",
        &["circuit_breaker", "circuit_breakers"],
        "`breaker`",
    ),
    (
        "service",
        &[
            "adaptive_concurrency",
            "admission_control",
            "load_shedding",
            "shed",
        ],
        "`overload = true`",
    ),
    ("route", &["criticality"], "`importance`"),
    ("service", &["keepalive", "connection_pool"], "`pool`"),
    (
        "listen",
        &["port", "address", "listen", "addr"],
        "`bind`, for example `bind = \"0.0.0.0:8080\"`",
    ),
    (
        "listen",
        &["server_name"],
        "the host in each route's `match`, for example `match = \"shop.example.com/**\"`",
    ),
    (
        "listen",
        &[
            "ssl",
            "certificate",
            "cert",
            "certificates",
            "ssl_certificate",
            "ssl_certificate_key",
            "key",
        ],
        "`tls`, for example `tls = { cert = \"cert.pem\", key = \"key.pem\" }`",
    ),
    (
        "limit",
        &[
            "requests",
            "requests_per_unit",
            "average",
            "count",
            "limit",
            "window",
            "period",
        ],
        "`rate`, for example `rate = \"100/min\"`",
    ),
    (
        "limit",
        &["by", "limit_by", "source", "sourceCriterion"],
        "`key`, for example `key = \"client_ip\"`",
    ),
];

/// Returns the equivalent of another gateway's key.
pub(super) fn equivalent_key(section: &str, key: &str) -> Option<&'static str> {
    let key = key.replace('-', "_");
    let same = |name: &&str| name.eq_ignore_ascii_case(&key);
    EQUIVALENTS
        .iter()
        .find(|(table, names, _)| *table == section && names.iter().any(same))
        .map(|(_, _, equivalent)| *equivalent)
}
