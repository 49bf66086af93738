//! Converts a Kong service and its upstream into a shoal service.

use super::{
    Converter,
    entities::{Entity, owned},
};
use crate::convert::toml_text::{Keys, balance_by_hash, duration, text};
use serde_json::{Value, json};

const CONVERTED: &str =
    "url protocol host port path routes plugins connect_timeout read_timeout retries";
const NEEDLESS: &str = "enabled write_timeout tls_verify tls_verify_depth ca_certificates";

impl Converter<'_> {
    /// Defines the shoal service for a Kong service, and returns its name and the Kong service's
    /// path without a trailing slash. With `has_base_path`, that path becomes the service's
    /// `base_path`; otherwise the route has to add it.
    pub(super) fn service(
        &mut self,
        service: &Entity,
        keeps_host: bool,
        has_base_path: bool,
    ) -> (String, String) {
        service.classify(CONVERTED, NEEDLESS, &mut self.ledger);
        let url = service.text("url").unwrap_or_else(|| {
            let protocol = service.text("protocol").unwrap_or_else(|| "http".into());
            let host = service.text("host").unwrap_or_default();
            format!(
                "{protocol}://{host}:{}{}",
                service.text("port").unwrap_or_else(|| "80".into()),
                service.text("path").unwrap_or_default()
            )
        });

        let (protocol, rest) = url.split_once("://").unwrap_or(("", &url));
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let base = path
            .split('?')
            .next()
            .unwrap_or_default()
            .trim_end_matches('/')
            .to_string();

        let scheme = match protocol {
            "grpc" => "h2c://",
            "https" | "grpcs" | "wss" => "https://",
            "" => "",
            _ => "http://",
        };

        if scheme.is_empty() {
            self.ledger.differs(
                &service.origin("url"),
                "the variable has to be an address without a path",
            );
        } else if scheme == "https://" && service.get("tls_verify") != true {
            self.ledger.differs(
                &service.origin("url"),
                "shoal verifies the endpoint's certificate; see `tls.ca` and `tls.server_name`",
            );
        }

        // Kong does not send a password that stands there.
        let authority = authority.rsplit('@').next().unwrap_or_default();
        let host = authority
            .rsplit_once(':')
            .map_or(authority, |(host, _)| host);
        let upstream = self
            .entities
            .upstreams
            .iter()
            .find(|upstream| upstream.name() == host);
        let mut keys = match upstream {
            Some(upstream) => self.upstream(upstream, scheme, service),
            None => vec![("endpoints", json!([text(&format!("{scheme}{authority}"))]))],
        };

        if !keeps_host {
            keys.push((
                "host",
                text(
                    &upstream
                        .and_then(|it| it.text("host_header"))
                        .unwrap_or_else(|| "endpoint".into()),
                ),
            ));
        }

        keys.extend((has_base_path && !base.is_empty()).then(|| ("base_path", text(&base))));

        (
            self.output.define(
                "service",
                &service.text("name").unwrap_or_else(|| host.into()),
                keys,
            ),
            base,
        )
    }

    fn upstream(&mut self, upstream: &Entity, scheme: &str, service: &Entity) -> Keys {
        let needless = "slots hash_fallback hash_fallback_header hash_on_cookie_path use_srv_name \
                        sticky_sessions_cookie_path";
        upstream.classify(
            "targets algorithm hash_on hash_on_header hash_on_cookie host_header healthchecks",
            needless,
            &mut self.ledger,
        );

        let mut endpoints = Vec::new();
        let targets: Vec<&Entity> = owned(&self.entities.targets, "upstream", upstream).collect();
        let weight = |target: &Entity| target.text("weight").unwrap_or_else(|| "100".into());
        let are_equal = targets
            .iter()
            .all(|target| weight(target) == weight(targets[0]) && weight(target) != "0");

        for target in &targets {
            let address = target.text("target").unwrap_or_default();
            let url = text(&format!(
                "{scheme}{address}{}",
                if address.contains([':', '$']) {
                    ""
                } else {
                    ":8000"
                }
            ));

            let weight = weight(target)
                .parse::<u32>()
                .map_or_else(|_| text(&weight(target)), Value::from);
            endpoints.push(if are_equal {
                url
            } else {
                json!({ "url": url, "weight": weight })
            });
        }

        let named = |field: &str| upstream.text(field).unwrap_or_default();
        let balance = match (&*named("hash_on"), &*named("algorithm")) {
            ("ip", _) => balance_by_hash("client_ip"),
            ("consumer", _) => balance_by_hash("client"),
            ("header", _) => balance_by_hash(&format!("header:{}", named("hash_on_header"))),
            ("cookie", _) => json!({ "cookie": named("hash_on_cookie") }),
            ("" | "none", "least-connections") => "least_requests".into(),
            ("" | "none", "latency") => "peak_ewma".into(),
            ("" | "none", _) => "round_robin".into(),
            _ => {
                self.ledger.lost(
                    &upstream.origin("hash_on"),
                    "shoal cannot hash this key, so endpoints take turns",
                );
                "round_robin".into()
            }
        };

        // Kong repeats a request only if its connection fails.
        let retry = if service.get("retries") == 0 {
            json!({ "max": 0 })
        } else {
            json!({ "statuses": [] })
        };

        let mut keys: Keys = vec![
            ("endpoints", endpoints.into()),
            ("balance", balance),
            ("retry", retry),
        ];

        let active = &upstream.get("healthchecks")["active"];
        if let Some(interval) = active["healthy"]["interval"]
            .as_f64()
            .filter(|interval| *interval > 0.0)
        {
            self.ledger.differs(
                &upstream.origin("healthchecks"),
                "only path and interval are taken over; see `health` and `outlier`",
            );

            let mut health = json!({ "interval": duration((interval.max(1.0) * 1_000.0) as u64) });
            match active["type"].as_str() {
                Some(kind @ ("tcp" | "grpc")) => health["kind"] = kind.into(),
                _ => health["path"] = active["http_path"].as_str().unwrap_or("/").into(),
            }

            keys.push(("health", health));
        }

        keys
    }
}

pub(super) fn deadlines(service: &Entity) -> Value {
    let read = service.get("read_timeout").as_u64().unwrap_or(60_000);
    let mut deadlines = json!({ "first_byte": duration(read), "idle": duration(read) });
    if let Some(connect) = service
        .get("connect_timeout")
        .as_u64()
        .filter(|connect| *connect != 60_000)
    {
        deadlines["connect"] = duration(connect);
    }

    deadlines
}
