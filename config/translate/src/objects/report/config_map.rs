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

/// The default `hsts-max-age` of ingress-nginx in seconds, which is a year.
const HSTS_MAX_AGE_DEFAULT: &str = "31536000";

/// The result of converting the ingress-nginx ConfigMap.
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
    fn peek(&self, key: &str) -> Option<&'d str> {
        self.0.get(key).copied()
    }

    /// Removes an entry, so that it is not reported as unconverted. An empty value counts as none.
    fn take(&mut self, key: &str) -> Option<&'d str> {
        self.0.remove(key).filter(|value| !value.is_empty())
    }

    fn mark_converted(&mut self, key: &str) {
        self.0.remove(key);
    }

    fn take_list(&mut self, key: &str) -> Vec<&'d str> {
        self.take(key)
            .into_iter()
            .flat_map(|list| list.split(','))
            .map(str::trim)
            .filter(|item| !item.is_empty())
            .collect()
    }

    fn take_flag(&mut self, key: &str) -> bool {
        self.take(key) == Some("true")
    }
}

pub(super) fn convert(object: &Value) -> GlobalSettings {
    let mut settings = GlobalSettings {
        key: ObjectKey::from_kind(ObjectKind::ConfigMap, object),
        config: String::new(),
        problems: Vec::new(),
    };

    let written: Vec<(&str, String)> = members(&object["data"])
        .map(|(key, value)| (key.as_str(), as_text(value)))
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
        settings.problems.extend(unconverted_problem(key, value));
    }

    if !settings.config.is_empty() {
        let message = "add the tables at the top of this output to `config` in the Helm chart";
        settings
            .problems
            .insert(0, Problem::new(Reason::Needs, message));
    }

    settings
}

/// Returns a value as text, even if the YAML has a number or a boolean without quotes.
fn as_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Returns the problem with an entry that was not converted, or `None` if no caller misses it.
fn unconverted_problem(key: &str, value: &str) -> Option<Problem> {
    let is_default = match key {
        "ssl-redirect" | "hsts" | "enable-underscores-in-headers" => value == "true",
        "force-ssl-redirect" => value == "false",
        _ => false,
    };
    let is_needless = NEEDLESS.iter().any(|start| key.starts_with(start));
    let may_restrict = RESTRICTING.iter().any(|part| key.contains(part));
    let is_switched_off = value == "false" && (may_restrict || key.starts_with("enable-"));
    if value.is_empty() || is_default || is_needless || is_switched_off {
        return None;
    }

    if may_restrict {
        let message = format!(
            "`{key}` is not converted, so any access restriction that it applies to all Ingresses \
             would be lost; configure the equivalent in shoal manually"
        );
        Some(Problem::new(Reason::Invalid, message))
    } else {
        let message = format!("`{key}` is not converted");
        Some(Problem::new(Reason::NoEffect, message))
    }
}

/// Converts ingress-nginx's `global-auth-url` settings into an external authentication provider.
/// Keys with an nginx variable that shoal lacks stay in `data`, unconverted.
fn login(data: &mut Data<'_>) -> Option<Table> {
    let url = data.peek("global-auth-url")?;
    if url.is_empty() || has_nginx_variable(url) {
        return None;
    }

    data.mark_converted("global-auth-url");
    if data.peek("global-auth-method") == Some("GET") {
        data.mark_converted("global-auth-method");
    }

    let headers = data
        .take_list("global-auth-response-headers")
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
    if let Some(written) = data.peek("global-auth-signin") {
        let address = login_address(&LocationVariables::default().resolve(written), parameter);
        if !has_nginx_variable(&address) {
            data.mark_converted("global-auth-signin");
            provider = provider.with("login", address).with("login_for", "all");
        }
    }

    Some(provider)
}

/// Whether `text` has a variable such as `$host`.
fn has_nginx_variable(text: &str) -> bool {
    text.contains('$')
}

fn read_defaults(data: &mut Data<'_>, defaults: &mut Table) {
    let allowed = take_networks(data, &["whitelist-source-range", "allowlist-source-range"]);
    if !allowed.is_empty() {
        defaults.set("allow", allowed);
    }
    let denied = take_networks(data, &["denylist-source-range", "block-cidrs"]);
    if !denied.is_empty() {
        defaults.set("deny", denied);
    }

    // The converted entries are removed. One with an invalid value stays, and is reported as not
    // converted.
    data.0.retain(|key, value| {
        let converted = match *key {
            "proxy-body-size" => values::set_body_size(value, defaults),
            "proxy-request-buffering" => values::set_buffering(value, defaults),
            "proxy-connect-timeout" => values::set_timeouts(&["connect"], value, defaults),
            "proxy-read-timeout" => values::set_timeouts(&["first_byte", "idle"], value, defaults),
            _ => None,
        };

        converted.is_none()
    });

    let uses_gzip = data.take_flag("use-gzip");
    let uses_brotli = data.take_flag("enable-brotli");
    if uses_gzip || uses_brotli {
        defaults.set("compress", true);
    }

    let hidden = data.take_list("hide-headers");
    if !hidden.is_empty() {
        defaults.set("response.remove", hidden);
    }

    if let Some(value) = take_hsts(data) {
        defaults.set_in("response.set", "strict-transport-security", value);
    }
}

fn take_networks(data: &mut Data<'_>, keys: &[&str]) -> Vec<String> {
    let mut networks = Vec::new();
    for key in keys {
        networks.extend(data.take_list(key).into_iter().map(values::network));
    }

    networks
}

/// Returns the value of `Strict-Transport-Security`, if any of its settings is given.
fn take_hsts(data: &mut Data<'_>) -> Option<String> {
    let max_age = data.take("hsts-max-age");
    let subdomains = data.take("hsts-include-subdomains");
    let preload = data.take_flag("hsts-preload");
    if max_age.is_none() && subdomains.is_none() && !preload {
        return None;
    }

    let mut value = format!("max-age={}", max_age.unwrap_or(HSTS_MAX_AGE_DEFAULT));
    if subdomains != Some("false") {
        value.push_str("; includeSubDomains");
    }
    if preload {
        value.push_str("; preload");
    }

    Some(value)
}

impl GlobalSettings {
    /// Converts the settings about trusted proxies. ingress-nginx believes every sender unless
    /// `proxy-real-ip-cidr` names some. The report then shows a placeholder for the operator to
    /// fill in.
    fn read_proxies(&mut self, data: &mut Data<'_>) {
        let networks = data.take_list("proxy-real-ip-cidr");
        let networks = if networks.is_empty() || networks == ["0.0.0.0/0"] {
            json!(["NETWORK OF YOUR LOAD BALANCER"])
        } else {
            json!(networks)
        };

        let header = data.take("forwarded-for-header");
        let uses_headers = data.take_flag("use-forwarded-headers");
        let uses_real_ip = data.take_flag("enable-real-ip");
        if uses_headers || uses_real_ip {
            let header = header
                .map(|name| format!(" and client_ip_headers = {}", json!([name])))
                .unwrap_or_default();
            self.problems.push(Problem::new(
                Reason::Needs,
                format!(
                    "set trusted_proxies = {networks}{header} under `settings.node` in the Helm \
                     chart"
                ),
            ));
        }

        if data.take_flag("use-proxy-protocol") {
            self.problems.push(Problem::new(
                Reason::Needs,
                format!(
                    "set proxy_protocol = {networks} under `settings.listen` in the Helm chart"
                ),
            ));
        }
    }
}
