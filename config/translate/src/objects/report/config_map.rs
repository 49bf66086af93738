//! Converts the ingress-nginx ConfigMap, whose settings apply to all Ingresses, into `[defaults]`
//! and values for shoal's Helm chart.

use crate::{
    convert::nginx::ingress::LocationVariables,
    objects::{
        ObjectKey, ObjectKind,
        ingress::{login_address, values},
        members,
        problem::{Problem, Reason},
        table::Table,
        text,
    },
};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Prefixes of the ConfigMap keys that tune nginx itself, or its logs and traces. No caller notices
/// them.
#[rustfmt::skip]
const NEEDLESS: [&str; 44] = [
    "allow-snippet-annotations", "annotations-risk-level", "annotation-value-word-blocklist",
    "strict-validate-path-type", "worker-", "max-worker-", "log-format", "access-log", "error-log",
    "disable-access-log", "enable-syslog", "syslog-", "proxy-buffer", "proxy-busy-buffers",
    "proxy-send-timeout", "proxy-http-version", "proxy-max-temp", "proxy-headers-hash",
    "client-body-buffer-size", "keep-alive", "upstream-keepalive", "server-tokens",
    "server-name-hash", "map-hash", "variables-hash", "reuse-port", "enable-multi-accept",
    "ssl-session", "ssl-buffer-size", "enable-opentelemetry", "enable-opentracing", "otel-",
    "otlp-", "opentelemetry-", "jaeger-", "zipkin-", "datadog-", "gzip-", "brotli-", "use-http2",
    "compute-full-forwarded-for", "generate-request-id", "lua-shared-dicts", "global-auth-cache",
];

/// Substrings that mark a ConfigMap key as one that may restrict access.
const RESTRICTING: [&str; 9] = [
    "auth",
    "snippet",
    "modsecurity",
    "owasp",
    "block-",
    "list",
    "limit",
    "ssl-reject",
    "plugins",
];

pub(super) struct GlobalSettings {
    pub(super) key: ObjectKey,
    /// The converted ingress-nginx settings as TOML, for the `config` value of shoal's Helm chart.
    pub(super) config: String,
    pub(super) problems: Vec<Problem>,
}

pub(super) fn is_of_ingress_nginx(kind: ObjectKind, object: &Value) -> bool {
    let name = text(&object["metadata"]["name"]);
    let is_labelled = object["metadata"]["labels"]["app.kubernetes.io/name"] == "ingress-nginx"
        && name.ends_with("controller");
    let is_named = [
        "ingress-nginx-controller",
        "nginx-ingress-controller",
        "nginx-configuration",
    ]
    .iter()
    .any(|end| name.ends_with(end));
    kind == ObjectKind::ConfigMap && (is_labelled || is_named)
}

/// The entries of the ingress-nginx ConfigMap that have not been converted yet.
struct Data<'d>(BTreeMap<&'d str, &'d str>);

impl<'d> Data<'d> {
    fn take(&mut self, key: &str) -> Option<&'d str> {
        self.0.remove(key).filter(|value| !value.is_empty())
    }

    fn list(&mut self, key: &str) -> Vec<&'d str> {
        self.take(key)
            .into_iter()
            .flat_map(|list| list.split(','))
            .map(str::trim)
            .filter(|item| !item.is_empty())
            .collect()
    }

    fn is_on(&mut self, key: &str) -> bool {
        self.take(key) == Some("true")
    }
}

pub(super) fn convert(object: &Value) -> GlobalSettings {
    let mut settings = GlobalSettings {
        key: ObjectKey::of(ObjectKind::ConfigMap, object),
        config: String::new(),
        problems: Vec::new(),
    };

    let written: Vec<(&str, String)> = members(&object["data"])
        .map(|(key, value)| {
            (
                key.as_str(),
                value
                    .as_str()
                    .map_or_else(|| value.to_string(), String::from),
            )
        })
        .collect();

    let mut data = Data(
        written
            .iter()
            .map(|(key, value)| (*key, value.trim()))
            .collect(),
    );

    let mut defaults = Table::default();
    if let Some(provider) = login(&mut data) {
        provider.write("[auth.global]", &mut settings.config);
        defaults.set("auth", "global");
    }

    read_defaults(&mut data, &mut defaults);
    if !defaults.entries.is_empty() {
        defaults.write("[defaults]", &mut settings.config);
    }

    settings.read_proxies(&mut data);
    for (key, value) in data.0 {
        let is_usual = matches!(
            (key, value),
            (
                "ssl-redirect" | "hsts" | "enable-underscores-in-headers",
                "true"
            ) | ("force-ssl-redirect", "false")
        );

        let may_restrict = RESTRICTING.iter().any(|part| key.contains(part));
        if is_usual
            || NEEDLESS.iter().any(|start| key.starts_with(start))
            || value.is_empty()
            || value == "false" && (may_restrict || key.starts_with("enable-"))
        {
            continue;
        }

        settings.problems.push(match may_restrict {
            true => Problem::new(
                Reason::Invalid,
                format!(
                    "`{key}` may restrict access to all Ingresses, and is not converted; \
                     write it by hand"
                ),
            ),
            false => Problem::new(Reason::NoEffect, format!("`{key}` is not converted")),
        });
    }

    if !settings.config.is_empty() {
        settings.problems.insert(
            0,
            Problem::new(
                Reason::Needs,
                "the tables at the top of the output in the chart's `config`",
            ),
        );
    }

    settings
}

/// Converts ingress-nginx's `global-auth-url` settings into an external authentication provider.
/// Keys with an nginx variable that shoal lacks stay in `data`, unconverted.
fn login(data: &mut Data<'_>) -> Option<Table> {
    let url = data
        .0
        .get("global-auth-url")
        .copied()
        .filter(|url| !url.is_empty() && !url.contains('$'))?;
    data.take("global-auth-url");
    data.0
        .retain(|key, value| (*key, *value) != ("global-auth-method", "GET"));

    let headers = data
        .list("global-auth-response-headers")
        .into_iter()
        .filter(|name| !name.eq_ignore_ascii_case("set-cookie"));

    let mut provider = Table::default()
        .with("type", "external")
        .with("url", url)
        .with("timeout", "10s");
    provider.set("endpoint_headers", headers.collect::<Vec<_>>());

    let parameter = data
        .take("global-auth-signin-redirect-param")
        .unwrap_or("rd");
    let address = data
        .0
        .get("global-auth-signin")
        .map(|written| login_address(&LocationVariables::default().resolve(written), parameter));

    if let Some(address) = address.filter(|address| !address.contains('$')) {
        data.take("global-auth-signin");
        provider = provider.with("login", address).with("login_for", "all");
    }

    Some(provider)
}

fn read_defaults(data: &mut Data<'_>, defaults: &mut Table) {
    for (key, names) in [
        (
            "allow",
            ["whitelist-source-range", "allowlist-source-range"],
        ),
        ("deny", ["denylist-source-range", "block-cidrs"]),
    ] {
        let networks: Vec<_> = names
            .into_iter()
            .flat_map(|name| data.list(name))
            .map(values::network)
            .collect();
        if !networks.is_empty() {
            defaults.set(key, networks);
        }
    }

    data.0.retain(|key, value| {
        let read = match *key {
            "proxy-body-size" => values::set_body_size(value, defaults),
            "proxy-request-buffering" => values::set_buffering(value, defaults),
            "proxy-connect-timeout" => values::set_timeouts(&["connect"], value, defaults),
            "proxy-read-timeout" => values::set_timeouts(&["first_byte", "idle"], value, defaults),
            _ => None,
        };

        read.is_none()
    });

    if data.is_on("use-gzip") | data.is_on("enable-brotli") {
        defaults.set("compress", true);
    }

    let hidden = data.list("hide-headers");
    if !hidden.is_empty() {
        defaults.set("response.remove", hidden);
    }

    if let (age, subdomains, preload) = (
        data.take("hsts-max-age"),
        data.take("hsts-include-subdomains"),
        data.is_on("hsts-preload"),
    ) && (age.is_some() || subdomains.is_some() || preload)
    {
        let subdomains = if subdomains == Some("false") {
            ""
        } else {
            "; includeSubDomains"
        };

        let value = format!(
            "max-age={}{subdomains}{}",
            age.unwrap_or("31536000"),
            if preload { "; preload" } else { "" }
        );
        defaults.set_in("response.set", "strict-transport-security", value);
    }
}

impl GlobalSettings {
    /// Converts the settings about trusted proxies. ingress-nginx believes every sender unless
    /// `proxy-real-ip-cidr` names some.
    fn read_proxies(&mut self, data: &mut Data<'_>) {
        let networks = data.list("proxy-real-ip-cidr");
        let networks = if networks.is_empty() || networks == ["0.0.0.0/0"] {
            json!(["NETWORK OF YOUR LOAD BALANCER"])
        } else {
            json!(networks)
        };

        let header = data.take("forwarded-for-header");
        if data.is_on("use-forwarded-headers") | data.is_on("enable-real-ip") {
            let header = header
                .map(|name| format!(" and client_ip_headers = {}", json!([name])))
                .unwrap_or_default();
            self.problems.push(Problem::new(
                Reason::Needs,
                format!("trusted_proxies = {networks}{header} in the chart's `settings.node`"),
            ));
        }

        if data.is_on("use-proxy-protocol") {
            self.problems.push(Problem::new(
                Reason::Needs,
                format!("proxy_protocol = {networks} in the chart's `settings.listen`"),
            ));
        }
    }
}
