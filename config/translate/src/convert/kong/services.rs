//! Converts a Kong service and its upstream into a shoal service.

use super::{
    Converter,
    entities::{Entity, owned},
};
use crate::convert::toml_text::{Keys, balance_by_hash, duration, text};
use serde_json::{Value, json};

/// The fields of a Kong service that are converted, separated by spaces.
const CONVERTED: &str =
    "url protocol host port path routes plugins connect_timeout read_timeout retries";
const NEEDLESS: &str = "enabled write_timeout tls_verify tls_verify_depth ca_certificates";

/// Kong's default for the timeouts of a service.
const DEFAULT_TIMEOUT_MS: u64 = 60_000;

/// Stands for a protocol that the converter does not know. No endpoint may have it.
const UNKNOWN_SCHEME: &str = "unknown://";

/// The settings that Kong has on a route, and shoal on a service.
#[derive(Clone, Copy)]
pub(super) struct ServiceOptions {
    /// Whether endpoints get the caller's `Host` header.
    pub(super) keeps_host: bool,
    /// Whether the path of the Kong service becomes `base_path`. If not, the route has to add it.
    pub(super) has_base_path: bool,
}

pub(super) struct DefinedService {
    /// The name of the shoal service.
    pub(super) name: String,
    /// The path of the Kong service, without a trailing slash.
    pub(super) path: String,
}

/// The parts of a Kong service's URL that a shoal service needs.
struct ServiceUrl<'u> {
    /// The start of an endpoint's URL, such as `https://`. It is empty for a URL without a
    /// protocol, which is taken for a variable that has the whole address.
    scheme: &'static str,
    /// The host, and the port if there is one.
    authority: &'u str,
    /// The path, without a trailing slash.
    path: &'u str,
}

impl<'u> ServiceUrl<'u> {
    fn parse(url: &'u str) -> Self {
        let (protocol, rest) = url.split_once("://").unwrap_or(("", url));
        let scheme = match protocol {
            "grpc" => "h2c://",
            "https" | "grpcs" | "wss" => "https://",
            "tcp" => "tcp://",
            "tls" => "tls://",
            "http" | "ws" => "http://",
            "" => "",
            _ => UNKNOWN_SCHEME,
        };

        let without_query = rest.split('?').next().unwrap_or_default();
        let path_start = without_query.find('/').unwrap_or(without_query.len());
        let (authority, path) = without_query.split_at(path_start);

        Self {
            scheme,
            // Kong does not send the user and password of a URL.
            authority: authority.rsplit('@').next().unwrap_or_default(),
            path: path.trim_end_matches('/'),
        }
    }

    fn host(&self) -> &'u str {
        match self.authority.rsplit_once(':') {
            Some((host, _port)) => host,
            None => self.authority,
        }
    }
}

impl Converter<'_> {
    /// Defines the shoal service for a Kong service.
    pub(super) fn define_service(
        &mut self,
        service: &Entity,
        options: ServiceOptions,
    ) -> DefinedService {
        service.classify(CONVERTED, NEEDLESS, &mut self.ledger);

        let written_url = url_of(service);
        let url = ServiceUrl::parse(&written_url);
        if url.scheme.is_empty() {
            self.ledger.differs(
                &service.origin("url"),
                "the environment variable must contain an address without a path",
            );
        } else if url.scheme == UNKNOWN_SCHEME {
            let why = "unknown protocol: expected HTTP, gRPC, WebSocket, TCP or TLS";
            self.ledger.close_always(&service.origin("protocol"), why);
        } else if ["https://", "tls://"].contains(&url.scheme) && service.get("tls_verify") != true
        {
            self.ledger.differs(
                &service.origin("url"),
                "shoal verifies the endpoint's certificate; see `tls.ca` and `tls.server_name`",
            );
        }

        // The host is either the name of a Kong upstream, or the only endpoint.
        let upstream = self
            .entities
            .upstreams
            .iter()
            .find(|upstream| upstream.name() == url.host());
        let mut keys = match upstream {
            Some(upstream) => self.upstream(upstream, url.scheme, service),
            None => {
                let endpoint = format!("{}{}", url.scheme, url.authority);
                vec![("endpoints", json!([text(&endpoint)]))]
            }
        };

        if !options.keeps_host {
            let host_header = upstream.and_then(|upstream| upstream.text("host_header"));
            keys.push(("host", text(host_header.as_deref().unwrap_or("endpoint"))));
        }
        if options.has_base_path && !url.path.is_empty() {
            keys.push(("base_path", text(url.path)));
        }

        let wanted_name = service.text("name").unwrap_or_else(|| url.host().into());
        DefinedService {
            name: self.output.define("service", &wanted_name, keys),
            path: url.path.into(),
        }
    }

    /// Defines the shoal service for the Kong service of a tunnel, and returns its name.
    pub(super) fn define_stream_service(&mut self, service: &Entity) -> String {
        let options = ServiceOptions {
            keeps_host: true,
            has_base_path: false,
        };
        self.define_service(service, options).name
    }

    /// Converts a Kong upstream, which balances requests over its targets, into the keys of a
    /// service.
    fn upstream(&mut self, upstream: &Entity, scheme: &str, service: &Entity) -> Keys {
        let needless = "slots hash_fallback hash_fallback_header hash_on_cookie_path use_srv_name \
                        sticky_sessions_cookie_path";
        upstream.classify(
            "targets algorithm hash_on hash_on_header hash_on_cookie host_header healthchecks",
            needless,
            &mut self.ledger,
        );

        // Kong repeats a request only if its connection fails.
        let retry = if service.get("retries") == 0 {
            json!({ "max": 0 })
        } else {
            json!({ "statuses": [] })
        };

        let targets: Vec<&Entity> = owned(&self.entities.targets, "upstream", upstream).collect();
        for target in &targets {
            // `failover` is not converted, which matters only if it is on.
            let needless = if target.get("failover") == true {
                ""
            } else {
                "failover"
            };
            target.classify("target weight upstream", needless, &mut self.ledger);
        }

        let mut keys: Keys = vec![
            ("endpoints", endpoints(&targets, scheme).into()),
            ("balance", self.balance(upstream)),
        ];
        if !["tcp://", "tls://"].contains(&scheme) || service.get("retries") == 0 {
            keys.push(("retry", retry));
        }
        if let Some(health) = self.health(upstream) {
            keys.push(("health", health));
        }

        keys
    }

    fn balance(&mut self, upstream: &Entity) -> Value {
        match upstream.text("hash_on").as_deref() {
            Some("ip") => balance_by_hash("client_ip"),
            Some("consumer") => balance_by_hash("client"),
            Some("header") => {
                let header = upstream.text("hash_on_header").unwrap_or_default();
                balance_by_hash(&format!("header:{header}"))
            }
            Some("cookie") => {
                let cookie = upstream.text("hash_on_cookie").unwrap_or_default();
                json!({ "cookie": cookie })
            }
            None | Some("none") => match upstream.text("algorithm").as_deref() {
                Some("least-connections") => "least_requests".into(),
                Some("latency") => "peak_ewma".into(),
                _ => "round_robin".into(),
            },
            Some(_) => {
                self.ledger.lost(
                    &upstream.origin("hash_on"),
                    "unsupported hash key; falling back to round-robin load balancing",
                );
                "round_robin".into()
            }
        }
    }

    /// Converts the active health check of an upstream. An interval of zero turns it off.
    fn health(&mut self, upstream: &Entity) -> Option<Value> {
        let checks = upstream.part("healthchecks", format!("healthchecks, {}", upstream.place));
        checks.classify("active", "passive threshold", &mut self.ledger);

        let active = checks.part("active", checks.place.clone());
        let needless = "concurrency headers https_sni https_verify_certificate timeout unhealthy";
        active.classify("type http_path healthy", needless, &mut self.ledger);
        let healthy = active.part("healthy", checks.place.clone());
        healthy.classify("interval", "http_statuses successes", &mut self.ledger);

        let active = checks.get("active");
        let seconds = active["healthy"]["interval"].as_f64()?;
        if seconds <= 0.0 {
            return None;
        }

        self.ledger.differs(
            &upstream.origin("healthchecks"),
            "only the health check path and interval are converted; see `health` and `outlier`",
        );

        let mut health = json!({ "interval": duration((seconds.max(1.0) * 1_000.0) as u64) });
        match active["type"].as_str() {
            Some(kind @ ("tcp" | "grpc")) => health["kind"] = kind.into(),
            _ => health["path"] = active["http_path"].as_str().unwrap_or("/").into(),
        }

        Some(health)
    }
}

/// Returns the `url` of a Kong service, or composes it from the separate fields.
fn url_of(service: &Entity) -> String {
    if let Some(url) = service.text("url") {
        return url;
    }

    let protocol = service.text("protocol").unwrap_or_else(|| "http".into());
    let host = service.text("host").unwrap_or_default();
    let port = service.text("port").unwrap_or_else(|| "80".into());
    let path = service.text("path").unwrap_or_default();
    format!("{protocol}://{host}:{port}{path}")
}

/// Converts the targets of an upstream. Their weights are left out if they are all the same, and
/// not zero.
fn endpoints(targets: &[&Entity], scheme: &str) -> Vec<Value> {
    let weights: Vec<String> = targets
        .iter()
        .map(|target| target.text("weight").unwrap_or_else(|| "100".into()))
        .collect();
    let needs_weights = weights
        .iter()
        .any(|weight| *weight != weights[0] || weight == "0");

    let mut endpoints = Vec::new();
    for (target, weight) in targets.iter().zip(&weights) {
        let mut address = target.text("target").unwrap_or_default();
        if !address.contains([':', '$']) {
            // Kong's default port for a target.
            address += ":8000";
        }

        let url = text(&format!("{scheme}{address}"));
        if needs_weights {
            let weight = match weight.parse::<u32>() {
                Ok(number) => number.into(),
                Err(_) => text(weight),
            };
            endpoints.push(json!({ "url": url, "weight": weight }));
        } else {
            endpoints.push(url);
        }
    }

    endpoints
}

pub(super) fn deadlines(service: &Entity) -> Value {
    let read = service
        .get("read_timeout")
        .as_u64()
        .unwrap_or(DEFAULT_TIMEOUT_MS);
    let mut deadlines = json!({ "first_byte": duration(read), "idle": duration(read) });
    if let Some(connect) = service.get("connect_timeout").as_u64()
        && connect != DEFAULT_TIMEOUT_MS
    {
        deadlines["connect"] = duration(connect);
    }

    deadlines
}
