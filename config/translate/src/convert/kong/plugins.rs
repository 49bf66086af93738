//! Finds the Kong plugins that apply to a route, and converts them. Other modules convert the
//! transformer plugins and the plugins that authenticate, authorize or limit callers.

use super::{Converter, entities::Entity, streams, transformers::Edits};
use crate::convert::{
    ledger::Origin,
    toml_text::{Keys, duration, text},
};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The Kong plugins that only observe traffic, for logs, metrics or traces.
pub(super) const OBSERVING: [&str; 11] = [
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
    /// The consumer that the plugin is limited to: `None` if it applies to all callers, and an
    /// empty string if it applies to a group of consumers.
    pub(super) consumer: Option<String>,
    pub(super) is_for_all_routes: bool,
}

/// The plugins of a route by name. Each is the most specific instance that applies to all callers.
pub(super) type Plugins = BTreeMap<String, Plugin>;

impl Converter<'_> {
    /// Converts all plugins of a Kong route into route keys.
    pub(super) fn policies(&mut self, route: &Entity, service: Option<&Entity>) -> Keys {
        let (mut plugins, consumer_plugins) = self.plugins_of(route, service, |_| true);
        let mut edits = Edits::default();
        let mut keys = self.access(&mut plugins, consumer_plugins, &mut edits);
        let mut max_body = Value::from("unlimited");
        for (name, Plugin { origin, config, .. }) in &plugins {
            match name.as_str() {
                "cors" => keys.extend(self.cors(config).map(|cors| ("cors", cors))),
                "ip-restriction" => keys.extend(self.ip_restriction(origin, config)),
                "request-size-limiting" => max_body = self.max_body(config),
                "request-termination" if config.text("trigger").is_some() => {
                    self.ledger.lost(
                        origin,
                        "`request-termination` with a `trigger` is not supported",
                    );
                }
                "request-termination" => keys.insert(0, ("respond", self.termination(config))),
                "proxy-cache" => keys.push(("cache", self.proxy_cache(origin, config))),
                "correlation-id" => self.correlation_id(origin, config, &mut edits),
                "request-transformer" => keys.extend(self.request_transformer(config, &mut edits)),
                "response-transformer" => self.response_transformer(config, &mut edits),
                name if OBSERVING.contains(&name) => self.note_observing(origin),
                _ => self.ledger.close(
                    origin,
                    "this plugin cannot be converted and may affect security",
                ),
            }
        }

        keys.push(("max_body", max_body));
        keys.extend(edits.keys());
        keys
    }

    pub(super) fn note_observing(&mut self, plugin: &Origin) {
        let how = "shoal has built-in metrics, access logs and tracing; see `[telemetry]`";
        self.ledger.differs(plugin, how);
    }

    /// Returns the plugins of a route for TCP or TLS. A global one counts only if its `protocols`
    /// say so, as the defaults of `ip-restriction` do.
    pub(super) fn stream_plugins(&mut self, route: &Entity, service: &Entity) -> Plugins {
        let runs = |plugin: &Entity| match &plugin.texts("protocols")[..] {
            _ if !plugin.owners.is_empty() => true,
            [] => plugin.name() == "ip-restriction",
            listed => listed.iter().any(|it| streams::PROTOCOLS.contains(&&**it)),
        };

        self.plugins_of(route, Some(service), runs).0
    }

    /// Returns the plugins that run on a route for all callers, and those for single consumers and
    /// groups.
    fn plugins_of(
        &mut self,
        route: &Entity,
        service: Option<&Entity>,
        runs: impl Fn(&Entity) -> bool,
    ) -> (Plugins, Vec<Plugin>) {
        let mut all: Vec<&Entity> = self
            .entities
            .plugins
            .iter()
            .filter(|plugin| applies_to(plugin, "route", Some(route)))
            .filter(|plugin| applies_to(plugin, "service", service) && runs(plugin))
            .collect();

        // The most specific instance comes last, and so replaces the others. The order is: global,
        // of the service, of the route, of both.
        all.sort_by_key(|plugin| {
            (
                plugin.owners.contains_key("route"),
                plugin.owners.contains_key("service"),
            )
        });

        let mut plugins = Plugins::new();
        let mut consumer_plugins = BTreeMap::new();
        for entity in all {
            let name = entity.name();
            let plugin = self.read_plugin(entity);
            if plugin.consumer.is_none() {
                plugins.insert(name, plugin);
            } else if !OBSERVING.contains(&name.as_str()) {
                consumer_plugins.insert((name, plugin.consumer.clone()), plugin);
            }
        }

        (plugins, consumer_plugins.into_values().collect())
    }

    fn read_plugin(&mut self, entity: &Entity) -> Plugin {
        let name = entity.name();
        let origin = entity.origin(&name);
        self.ledger.converted(&origin);

        // Messages about a field name the plugin too, as in "cors, route orders".
        let named = Entity {
            place: format!("{name}, {}", entity.place),
            ..entity.clone()
        };
        let converted = "";
        let needless =
            "config _config enabled protocols service route consumer consumer_group ordering";
        named.classify(converted, needless, &mut self.ledger);

        let owners = &entity.owners;
        let consumer = match owners.get("consumer") {
            Some(consumer) => Some(consumer.clone()),
            None if owners.contains_key("consumer_group") => Some(String::new()),
            None => None,
        };

        Plugin {
            origin,
            config: entity.part("config", named.place),
            consumer,
            is_for_all_routes: !owners.contains_key("route") && !owners.contains_key("service"),
        }
    }

    pub(super) fn ip_restriction(&mut self, origin: &Origin, config: &Entity) -> Keys {
        config.classify(
            "allow deny whitelist blacklist",
            "status message",
            &mut self.ledger,
        );

        let mut keys = Keys::new();
        for (key, older_name) in [("allow", "whitelist"), ("deny", "blacklist")] {
            let networks = [config.texts(key), config.texts(older_name)].concat();
            if !networks.is_empty() {
                keys.push((key, networks.iter().map(|network| text(network)).collect()));
            }
        }

        if keys.is_empty() {
            self.ledger
                .close(origin, "no networks are listed in `allow` or `deny`");
        }
        keys
    }

    fn max_body(&mut self, config: &Entity) -> Value {
        // `require_content_length` is not converted, which matters only if it is on.
        let needless = if config.get("require_content_length") == true {
            ""
        } else {
            "require_content_length"
        };
        config.classify("allowed_payload_size size_unit", needless, &mut self.ledger);

        let size = config
            .text("allowed_payload_size")
            .unwrap_or_else(|| "128".into());
        let unit = match config.get("size_unit").as_str() {
            Some("bytes") => "B",
            Some("kilobytes") => "KiB",
            _ => "MiB",
        };
        text(&format!("{size}{unit}"))
    }

    /// Converts `request-termination` into a route's `respond`.
    fn termination(&mut self, config: &Entity) -> Value {
        config.classify(
            "status_code message content_type body",
            "echo",
            &mut self.ledger,
        );

        let status = config.get("status_code").as_u64().unwrap_or(503);
        let content_type = config
            .text("content_type")
            .unwrap_or_else(|| "application/json; charset=utf-8".into());
        let body = if status == 204 {
            String::new()
        } else if let Some(body) = config.text("body") {
            body
        } else {
            let message = config
                .text("message")
                .unwrap_or_else(|| "Request terminated".into());
            json!({ "message": message }).to_string()
        };

        json!({ "status": status, "body": text(&body), "content_type": content_type })
    }

    fn proxy_cache(&mut self, origin: &Origin, config: &Entity) -> Value {
        self.ledger.differs(
            origin,
            "shoal honors the endpoint's `Cache-Control`, caches all content types, and does not \
             share responses to authenticated requests between callers",
        );

        let needless = "strategy memory redis content_type response_code request_method \
                        cache_control storage_ttl ignore_uri_case response_headers \
                        vary_query_params";
        config.classify("cache_ttl vary_headers", needless, &mut self.ledger);

        let seconds = config.get("cache_ttl").as_u64().unwrap_or(300);
        let mut cache = json!({ "ttl": duration(seconds.saturating_mul(1_000)) });
        let vary = config.texts("vary_headers");
        if !vary.is_empty() {
            cache["vary"] = vary.into();
        }

        cache
    }

    fn correlation_id(&mut self, origin: &Origin, config: &Entity, edits: &mut Edits) {
        self.ledger.differs(
            origin,
            "the ID is always a UUID and overwrites any ID sent by the caller",
        );

        config.classify("header_name echo_downstream", "generator", &mut self.ledger);
        let header = config
            .text("header_name")
            .unwrap_or_else(|| "kong-request-id".into())
            .to_ascii_lowercase();

        // shoal sets `x-request-id` by itself.
        if header != "x-request-id" {
            edits.set("request.set", &header, "{request_id}".into());
            if config.get("echo_downstream") == true {
                edits.set("response.set", &header, "{request_id}".into());
            }
        }
    }

    /// Converts the `cors` plugin. Returns `None` if shoal can express none of its origins.
    fn cors(&mut self, config: &Entity) -> Option<Value> {
        let converted = "origins methods headers exposed_headers max_age credentials \
                         preflight_continue private_network";
        config.classify(converted, "allow_origin_absent", &mut self.ledger);

        let written_origins = config.texts("origins");
        let is_for_all =
            written_origins.is_empty() || written_origins.iter().any(|origin| origin == "*");
        let origins = if is_for_all {
            vec![text("*")]
        } else {
            self.plain_origins(config, &written_origins)
        };

        let mut cors = cors_settings(config, &origins);
        if config.get("credentials") == true && is_for_all {
            self.ledger.lost(
                &config.origin("credentials"),
                "CORS credentials cannot be allowed for all origins; list the origins explicitly",
            );
        } else if config.get("credentials") == true {
            cors["credentials"] = true.into();
        }

        for field in ["preflight_continue", "private_network"] {
            if config.get(field) == true {
                self.ledger.lost(
                    &config.origin(field),
                    "this option is not supported; shoal responds to preflight requests itself",
                );
            }
        }

        (!origins.is_empty()).then_some(cors)
    }

    /// Returns the CORS origins that are no regular expressions, and reports the loss of others.
    fn plain_origins(&mut self, config: &Entity, written: &[String]) -> Vec<Value> {
        if !written.iter().all(|origin| is_plain_origin(origin)) {
            self.ledger.lost(
                &config.origin("origins"),
                "`cors.origins` does not support regular expressions; use full origins or \
                 `https://*.DOMAIN`",
            );
        }

        written
            .iter()
            .filter(|origin| is_plain_origin(origin))
            .map(|origin| text(origin.trim_end_matches('/')))
            .collect()
    }
}

/// Whether a plugin belongs to `entity`, or to no entity of that `kind` at all.
fn applies_to(plugin: &Entity, kind: &str, entity: Option<&Entity>) -> bool {
    match plugin.owners.get(kind) {
        Some(owner) => entity.is_some_and(|entity| entity.is_called(owner)),
        None => true,
    }
}

/// Returns a route's `cors` with the settings that have a direct equivalent in shoal.
fn cors_settings(config: &Entity, origins: &[Value]) -> Value {
    let mut cors = json!({ "origins": origins });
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

    cors
}

/// Whether a CORS origin is a variable or a whole origin, and not a regular expression.
fn is_plain_origin(origin: &str) -> bool {
    let has_regex_syntax = origin.contains(['*', '\\', '(', '[', '?', '+']);
    origin.starts_with("${") || (origin.contains("://") && !has_regex_syntax)
}
