//! Finds the Kong plugins that apply to a route, and converts them. Other modules convert the
//! transformer plugins and the plugins that authenticate, authorize or limit callers.

use super::{Converter, entities::Entity, transformers::Edits};
use crate::convert::{
    ledger::Origin,
    toml_text::{Keys, duration, text},
};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The Kong plugins that only observe traffic, for logs, metrics or traces.
const OBSERVING: [&str; 11] = [
    "prometheus",
    "file-log",
    "http-log",
    "tcp-log",
    "udp-log",
    "syslog",
    "loggly",
    "statsd",
    "datadog",
    "zipkin",
    "opentelemetry",
];

pub(super) struct Plugin {
    pub(super) origin: Origin,
    pub(super) config: Entity,
    pub(super) consumer: Option<String>,
    pub(super) is_for_all_routes: bool,
}

/// The plugins of a route by name. Each is the most specific instance that applies to all callers.
pub(super) type Plugins = BTreeMap<String, Plugin>;

impl Converter<'_> {
    /// Converts all plugins of a Kong route into route keys.
    pub(super) fn policies(&mut self, route: &Entity, service: Option<&Entity>) -> Keys {
        let (mut plugins, of_consumers) = self.plugins_of(route, service);
        let mut edits = Edits::default();
        let mut keys = self.access(&mut plugins, of_consumers, &mut edits);
        let mut max_body = Value::from("unlimited");
        for (name, Plugin { origin, config, .. }) in &plugins {
            match name.as_str() {
                "cors" => keys.extend(self.cors(config).map(|cors| ("cors", cors))),
                "ip-restriction" => {
                    config.classify(
                        "allow deny whitelist blacklist",
                        "status message",
                        &mut self.ledger,
                    );

                    for (key, older) in [("allow", "whitelist"), ("deny", "blacklist")] {
                        let networks: Vec<Value> = [config.texts(key), config.texts(older)]
                            .concat()
                            .iter()
                            .map(|it| text(it))
                            .collect();
                        keys.extend((!networks.is_empty()).then(|| (key, networks.into())));
                    }

                    if !keys.iter().any(|(key, _)| ["allow", "deny"].contains(key)) {
                        self.ledger.close(origin, "it names no network");
                    }
                }
                "request-size-limiting" => {
                    let needless = if config.get("require_content_length") == true {
                        ""
                    } else {
                        "require_content_length"
                    };
                    config.classify("allowed_payload_size size_unit", needless, &mut self.ledger);

                    let unit = [("bytes", "B"), ("kilobytes", "KiB")]
                        .iter()
                        .find(|it| config.get("size_unit") == it.0)
                        .map_or("MiB", |it| it.1);
                    max_body = text(&format!(
                        "{}{unit}",
                        config
                            .text("allowed_payload_size")
                            .unwrap_or_else(|| "128".into())
                    ));
                }
                "request-termination" if config.text("trigger").is_some() => self
                    .ledger
                    .lost(origin, "it ends only requests that ask for it"),
                "request-termination" => {
                    config.classify(
                        "status_code message content_type body",
                        "echo",
                        &mut self.ledger,
                    );

                    let message = json!({
                        "message": config
                            .text("message")
                            .unwrap_or_else(|| "Request terminated".into()),
                    });

                    let content_type = config
                        .text("content_type")
                        .unwrap_or_else(|| "application/json; charset=utf-8".into());
                    let status = config.get("status_code").as_u64().unwrap_or(503);
                    let body = if status == 204 {
                        String::new()
                    } else {
                        config.text("body").unwrap_or_else(|| message.to_string())
                    };

                    keys.insert(
                        0,
                        (
                            "respond",
                            json!({
                                "status": status,
                                "body": text(&body),
                                "content_type": content_type,
                            }),
                        ),
                    );
                }
                "proxy-cache" => {
                    self.ledger.differs(
                        origin,
                        "the endpoint's `Cache-Control` counts, any type is stored, \
                         and callers share no answers to credentials",
                    );

                    keys.push((
                        "cache",
                        json!({
                            "ttl": duration(
                                config
                                    .get("cache_ttl")
                                    .as_u64()
                                    .unwrap_or(300)
                                    .saturating_mul(1_000),
                            ),
                        }),
                    ));
                }
                "correlation-id" => {
                    self.ledger.differs(
                        origin,
                        "the id is a UUID, and replaces one that the caller has sent",
                    );

                    let header = config
                        .text("header_name")
                        .unwrap_or_else(|| "kong-request-id".into())
                        .to_ascii_lowercase();
                    if header != "x-request-id" {
                        edits.set("request.set", &header, "{request_id}".into());
                        if config.get("echo_downstream") == true {
                            edits.set("response.set", &header, "{request_id}".into());
                        }
                    }
                }
                "request-transformer" => keys.extend(self.request_transformer(config, &mut edits)),
                "response-transformer" => self.response_transformer(config, &mut edits),
                name if OBSERVING.contains(&name) => self.ledger.differs(
                    origin,
                    "shoal has metrics, an access log and traces; see `[telemetry]`",
                ),
                _ => self.ledger.close(
                    origin,
                    "this plugin is not converted, and may protect something",
                ),
            }
        }

        keys.push(("max_body", max_body));
        keys.extend(edits.keys());
        keys
    }

    /// Returns the plugins that run on a route for all callers, and those for single consumers and
    /// groups.
    fn plugins_of(&mut self, route: &Entity, service: Option<&Entity>) -> (Plugins, Vec<Plugin>) {
        let is_for = |plugin: &Entity, kind: &str, own: Option<&Entity>| {
            plugin
                .owners
                .get(kind)
                .is_none_or(|reference| own.is_some_and(|own| own.is_called(reference)))
        };

        let applies = |plugin: &&Entity| {
            is_for(plugin, "route", Some(route)) && is_for(plugin, "service", service)
        };

        let mut all: Vec<&Entity> = self.entities.plugins.iter().filter(applies).collect();
        all.sort_by_key(|plugin| {
            (
                plugin.owners.contains_key("route"),
                plugin.owners.contains_key("service"),
            )
        });

        let mut plugins = Plugins::new();
        let mut of_consumers = BTreeMap::new();
        for entity in all {
            let name = entity.name();
            let origin = entity.origin(&entity.name());
            self.ledger.converted(&origin);

            let own = Entity {
                place: format!("{name}, {}", entity.place),
                ..entity.clone()
            };
            own.classify(
                "",
                "config _config enabled protocols service route consumer consumer_group ordering",
                &mut self.ledger,
            );

            let group = entity.owners.get("consumer_group").map(|_| String::new());
            let consumer = entity.owners.get("consumer").cloned().or(group);
            let is_for_all_routes = !["route", "service"]
                .iter()
                .any(|owner| entity.owners.contains_key(owner));
            let plugin = Plugin {
                origin,
                config: entity.part("config", own.place),
                consumer,
                is_for_all_routes,
            };

            if plugin.consumer.is_none() {
                plugins.insert(name, plugin);
            } else if !OBSERVING.contains(&&*name) {
                of_consumers.insert((name, plugin.consumer.clone()), plugin);
            }
        }

        (plugins, of_consumers.into_values().collect())
    }

    fn cors(&mut self, config: &Entity) -> Option<Value> {
        let converted = "origins methods headers exposed_headers max_age credentials \
                         preflight_continue private_network";
        config.classify(converted, "allow_origin_absent", &mut self.ledger);

        let mut origins = config.texts("origins");
        let is_for_all = origins.is_empty() || origins.iter().any(|origin| origin == "*");
        let is_plain = |origin: &String| {
            origin.starts_with("${")
                || origin.contains("://") && !origin.contains(['*', '\\', '(', '[', '?', '+'])
        };

        if is_for_all {
            origins = vec!["*".into()];
        } else if !origins.iter().all(is_plain) {
            self.ledger.lost(
                &config.origin("origins"),
                "`cors.origins` takes whole origins and `https://*.DOMAIN`, and no expressions",
            );
            origins.retain(is_plain);
        }

        let mut cors = json!({
            "origins": origins
                .iter()
                .map(|origin| text(origin.trim_end_matches('/')))
                .collect::<Vec<_>>(),
        });

        for (key, field) in [
            ("methods", "methods"),
            ("headers", "headers"),
            ("expose", "exposed_headers"),
        ] {
            let names = config.texts(field);
            if !names.is_empty() && !names.iter().any(|name| name == "*") {
                cors[key] = names.into();
            }
        }

        if let Some(seconds) = config.get("max_age").as_u64() {
            cors["max_age"] = duration(seconds.saturating_mul(1_000));
        }

        cors["endpoint_headers"] = "keep".into();
        if config.get("credentials") == true && is_for_all {
            self.ledger.lost(
                &config.origin("credentials"),
                "shoal does not let pages of all origins send cookies; list the origins",
            );
        } else if config.get("credentials") == true {
            cors["credentials"] = true.into();
        }

        for field in ["preflight_continue", "private_network"]
            .into_iter()
            .filter(|field| config.get(field) == true)
        {
            self.ledger.lost(
                &config.origin(field),
                "shoal answers preflights by itself, and without this",
            );
        }

        (!origins.is_empty()).then_some(cors)
    }
}
