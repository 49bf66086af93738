//! Converts Kong's `rate-limiting` and `rate-limiting-advanced` plugins, whether they apply to all
//! callers or to individual consumers.

use super::{
    Converter, NAMED_MAX,
    entities::{Entity, owned},
    plugins::{Plugin, Plugins},
};
use crate::convert::{
    ledger::Ledger,
    toml_text::{Keys, one_or_many, text},
};
use config::names::is_valid_name;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const ADVANCED: &str = "rate-limiting-advanced";
const PLUGINS: [&str; 2] = ["rate-limiting", ADVANCED];

/// The maximum length in bytes of a list of clients in a condition. A whole condition may have
/// 4,096 bytes.
const LIST_MAX: usize = 3_500;

/// The fields that say how Kong stores its counts and answers a refusal.
const NEEDLESS: &str = "fault_tolerant sync_rate error_code error_message redis redis_host \
                        redis_port redis_password redis_username redis_ssl redis_ssl_verify \
                        redis_server_name redis_timeout redis_database dictionary_name \
                        lock_dictionary_name retry_after_jitter_max disable_penalty";

/// The clients that can share one limit, because the plugins of their consumers have the same
/// settings. `plugin` is the first of these plugins. A client is shoal's term for a consumer.
struct ClientList<'p> {
    plugin: &'p Plugin,
    clients: Vec<String>,
}

impl ClientList<'_> {
    fn has_room(&self) -> bool {
        // Each name comes with two quotes, a comma and a space.
        let length: usize = self.clients.iter().map(|name| name.len() + 4).sum();
        length < LIST_MAX
    }
}

/// The names of the fields in which the two rate limiting plugins differ.
struct FieldNames {
    /// The field that says what to count by.
    key: &'static str,
    /// The field that says where Kong stores the counts.
    store: &'static str,
    /// The fields that describe the time windows, separated by spaces.
    windows: &'static str,
}

const PLAIN_FIELDS: FieldNames = FieldNames {
    key: "limit_by",
    store: "policy",
    windows: "second minute hour day month",
};

const ADVANCED_FIELDS: FieldNames = FieldNames {
    key: "identifier",
    store: "strategy",
    windows: "limit window_size window_type namespace",
};

impl FieldNames {
    /// Records how each field of a plugin's `config` is handled.
    fn classify(&self, config: &Entity, ledger: &mut Ledger) {
        let Self {
            key,
            store,
            windows,
        } = self;
        let converted = format!("{windows} {key} {store} header_name hide_client_headers");

        // Limits for groups are not converted, which matters only if Kong enforces them.
        let mut needless = NEEDLESS.to_string();
        if config.get("enforce_consumer_groups") != true {
            needless += " enforce_consumer_groups consumer_groups";
        }

        config.classify(&converted, &needless, ledger);
    }
}

/// The callers whose requests a limit counts.
enum Callers {
    All,
    /// All but those that have a limit of their own, whose name matches `pattern`.
    WithoutOwnLimit {
        pattern: String,
    },
    /// The clients that `condition` lists, as in `client == 'alice'`.
    Listed {
        condition: String,
    },
}

/// One time window of a rate limiting plugin.
struct Window {
    name: String,
    /// The keys of its limit: `quota`, or `rate` and perhaps `burst`.
    keys: Keys,
}

impl Converter<'_> {
    /// Converts the rate limiting plugins into route keys, and removes them from `plugins`. A
    /// consumer's own limit, from `consumer_plugins`, replaces the general one. `logins` are the
    /// names of the route's authentication plugins.
    pub(super) fn limits(
        &mut self,
        plugins: &mut Plugins,
        mut consumer_plugins: Vec<Plugin>,
        logins: &[&str],
    ) -> Keys {
        let mut names = Vec::new();
        let mut hides_headers = false;
        for (index, name) in PLUGINS.into_iter().enumerate() {
            let general = plugins.remove(name);
            let individual: Vec<Plugin> = consumer_plugins
                .extract_if(.., |plugin| plugin.origin.name == name)
                .collect();
            if let Some(plugin) = general.as_ref().or(individual.last()) {
                hides_headers |= plugin.config.get("hide_client_headers") == true;
            }

            let prefix = format!("own_{}", index + 1);
            names.extend(self.limits_of_kind(general.as_ref(), &individual, &prefix, logins));
        }

        self.close_for_other_plugins(&consumer_plugins, logins);
        if names.is_empty() {
            return Keys::new();
        }

        let limit = one_or_many(names.into_iter().map(Value::from).collect());
        let headers = if hides_headers {
            json!([])
        } else {
            json!(["kong"])
        };
        vec![("limit", limit), ("limit_headers", headers)]
    }

    /// Defines the limits for one of [`PLUGINS`], and returns their names. `general` is its
    /// instance for all callers, and `individual` are those of consumers, whose limits get names
    /// that begin with `prefix`.
    fn limits_of_kind(
        &mut self,
        general: Option<&Plugin>,
        individual: &[Plugin],
        prefix: &str,
        logins: &[&str],
    ) -> Vec<String> {
        let individual_names = self.consumer_limits_once(individual, prefix, logins);
        let Some(general) = general else {
            return individual_names;
        };

        let callers = if individual_names.is_empty() {
            Callers::All
        } else {
            Callers::WithoutOwnLimit {
                pattern: format!("{prefix}_*"),
            }
        };

        // The limit is named after the owner of the plugin: `orders` for "route orders".
        let place = general.origin.place.as_str();
        let owner = place.split_once(' ').map_or(place, |(_kind, name)| name);

        let mut names = self.define_limits(general, owner, &callers, logins);
        names.extend(individual_names);
        names
    }

    /// Makes the route answer 503 for each plugin of a single consumer or group, except for those
    /// that `shoal keys import` takes over.
    fn close_for_other_plugins(&mut self, consumer_plugins: &[Plugin], logins: &[&str]) {
        for Plugin { origin, .. } in consumer_plugins {
            let is_imported = logins == ["key-auth"]
                && matches!(
                    origin.name.as_str(),
                    "ip-restriction" | "request-termination"
                );
            if !is_imported {
                self.ledger.close(
                    origin,
                    "cannot convert a plugin scoped to a consumer or group; to rate-limit \
                     specific callers, use `plan` or `when` on a limit; to restrict their access, \
                     use `require` on the route",
                );
            }
        }
    }

    /// Returns the limits of individual consumers. Routes with the same plugins share them.
    fn consumer_limits_once(
        &mut self,
        plugins: &[Plugin],
        prefix: &str,
        logins: &[&str],
    ) -> Vec<String> {
        let serials: Vec<usize> = plugins.iter().map(|plugin| plugin.origin.serial).collect();

        // Each set of plugins gets a prefix of its own, so that a pattern matches only its limits.
        let identity = format!("{prefix} {logins:?} {serials:?}");
        let prefix = format!("{prefix}_{}-", self.generated.len() + 1);

        self.generate_once(identity, |converter| {
            converter.consumer_limits(plugins, &prefix, logins)
        })
    }

    /// Defines the rate limits of individual Kong consumers, with names that begin with `prefix`.
    /// Consumers with the same settings share a limit, which counts each of them separately.
    fn consumer_limits(
        &mut self,
        plugins: &[Plugin],
        prefix: &str,
        logins: &[&str],
    ) -> Vec<String> {
        let mut names = Vec::new();
        for ClientList { plugin, clients } in self.client_lists(plugins, logins) {
            let condition = match &clients[..] {
                [] => continue,
                [only] => format!("client == '{only}'"),
                _ => format!("client in ['{}']", clients.join("', '")),
            };

            let name = format!("{prefix}{}", plugin.consumer.as_deref().unwrap_or_default());
            let callers = Callers::Listed { condition };
            names.extend(self.define_limits(plugin, &name, &callers, logins));
        }

        let has_global = plugins.iter().any(|plugin| plugin.is_for_all_routes);
        let has_specific = plugins.iter().any(|plugin| !plugin.is_for_all_routes);
        if has_global && has_specific {
            self.ledger.differs(
                &plugins[0].origin,
                "global consumer limits are counted separately on this route instead of across all \
                 routes, because some consumers have route-specific limits",
            );
        }

        if names.len() > NAMED_MAX {
            vec![format!("{prefix}*")]
        } else {
            names
        }
    }

    /// Groups the clients of the plugins' consumers by their settings, in lists that fit into a
    /// condition.
    fn client_lists<'p>(&mut self, plugins: &'p [Plugin], logins: &[&str]) -> Vec<ClientList<'p>> {
        let mut by_settings: BTreeMap<String, Vec<ClientList<'p>>> = BTreeMap::new();
        for plugin in plugins {
            let Some(clients) = self.clients_of(plugin, logins) else {
                self.ledger.close(
                    &plugin.origin,
                    "cannot convert a limit scoped to a group, or to a consumer with an unknown \
                     client name; use `plan` or `when` on a limit",
                );
                continue;
            };

            if clients.len() > 1 {
                self.ledger.differs(
                    &plugin.origin,
                    "each of the consumer's credentials is counted separately",
                );
            }

            let lists = by_settings.entry(settings_identity(plugin)).or_default();
            match lists.last_mut() {
                Some(list) if list.has_room() => list.clients.extend(clients),
                _ => lists.push(ClientList { plugin, clients }),
            }
        }

        by_settings.into_values().flatten().collect()
    }

    /// Returns the client names by which shoal identifies a plugin's consumer under the
    /// authentication plugins `logins`. Returns `None` if the consumer is not in the file, if only
    /// the key import knows the names, or if they may be secret.
    fn clients_of(&self, plugin: &Plugin, logins: &[&str]) -> Option<Vec<String>> {
        let reference = plugin.consumer.as_deref()?;
        let consumers = &self.entities.consumers;
        let consumer = consumers
            .iter()
            .find(|consumer| consumer.is_called(reference))?;

        let mut names = Vec::new();
        for login in logins {
            match *login {
                "key-auth" => {
                    let username = consumer.text("username")?;
                    if !is_valid_name(&username) {
                        return None;
                    }
                    names.push(username);
                }
                "jwt" => {
                    for credential in owned(&self.entities.jwt_secrets, "consumer", consumer) {
                        names.push(quotable_issuer(credential)?);
                    }
                }
                _ => return None,
            }
        }

        Some(names)
    }

    /// Defines a limit for each time window of a Kong rate limiting plugin, and returns their
    /// names.
    fn define_limits(
        &mut self,
        plugin: &Plugin,
        name: &str,
        callers: &Callers,
        logins: &[&str],
    ) -> Vec<String> {
        let Plugin { origin, config, .. } = plugin;
        let is_advanced = origin.name == ADVANCED;
        let fields = if is_advanced {
            &ADVANCED_FIELDS
        } else {
            &PLAIN_FIELDS
        };
        fields.classify(config, &mut self.ledger);

        let common_keys = self.counting_keys(plugin, fields, callers, logins);

        // Plugins with the same namespace share their counts: with the same name and serial, they
        // get the same limit. Any other plugin gets a limit of its own.
        let is_for_listed_clients = matches!(callers, Callers::Listed { .. });
        let (name, serial) = match config.text("namespace") {
            Some(namespace) if !is_for_listed_clients => (namespace, 0),
            _ => (name.to_string(), origin.serial),
        };

        let windows = if is_advanced {
            self.advanced_windows(config)
        } else {
            plain_windows(config)
        };
        if windows.is_empty() {
            self.ledger
                .close(origin, "no supported rate limit window is configured");
        }

        let mut names = Vec::new();
        for window in windows {
            self.needs_state |= window.keys.iter().any(|(key, _)| *key == "quota");
            let name = format!("{name} {}", window.name);
            let keys = [window.keys, common_keys.clone()].concat();
            names.push(self.output.define_separately("limit", &name, serial, keys));
        }

        names
    }

    /// Returns the keys that the limits for all windows of a plugin have: by what they count, for
    /// which callers, and where.
    fn counting_keys(
        &mut self,
        plugin: &Plugin,
        fields: &FieldNames,
        callers: &Callers,
        logins: &[&str],
    ) -> Keys {
        let mut keys: Keys = vec![("key", self.limit_key(plugin, fields.key, logins).into())];
        match callers {
            Callers::All => {}
            Callers::WithoutOwnLimit { pattern } => keys.push(("yields_to", json!(pattern))),
            Callers::Listed { condition } => keys.push(("when", json!(condition))),
        }

        let store = plugin.config.text(fields.store);
        if store.is_none_or(|store| store == "local") {
            keys.push(("scope", "node".into()));
        }

        keys
    }

    /// Converts the plugin's `field` that says what to count by into the `key` of a limit.
    fn limit_key(&mut self, plugin: &Plugin, field: &str, logins: &[&str]) -> String {
        let Plugin { origin, config, .. } = plugin;
        match config.text(field).as_deref() {
            None | Some("consumer") if !logins.is_empty() => "client".into(),
            Some("credential") if logins == ["key-auth"] => "api_key".into(),
            Some("credential") if !logins.is_empty() => "client".into(),
            Some("service") if origin.place == "global" => {
                self.ledger.differs(
                    &config.origin(field),
                    "requests are counted separately for each route",
                );
                "route".into()
            }
            Some("service") => "all".into(),
            Some("header") => {
                self.ledger.differs(
                    &config.origin(field),
                    "requests without the header share one counter",
                );
                let header = config.text("header_name").unwrap_or_default();
                format!("header:{}", header.to_ascii_lowercase())
            }
            Some("path" | "consumer-group" | "route") => {
                self.ledger.close(
                    &config.origin(field),
                    "unsupported rate limit key; see the limit's `key` setting",
                );
                "client_ip".into()
            }
            _ => "client_ip".into(),
        }
    }

    fn advanced_windows(&mut self, config: &Entity) -> Vec<Window> {
        let counts = config.texts("limit");
        let sizes = config.texts("window_size");
        if counts.len() != sizes.len() {
            return Vec::new();
        }

        let is_fixed = config.get("window_type") == "fixed";
        let mut windows = Vec::new();
        for (count, seconds) in counts.iter().zip(&sizes) {
            windows.push(match seconds.as_str() {
                "60" if is_fixed => Window::quota(count, "minute"),
                "3600" if is_fixed => Window::quota(count, "hour"),
                "86400" if is_fixed => Window::quota(count, "day"),
                _ => {
                    self.ledger.differs(
                        &config.origin("window_size"),
                        "the window is converted to a token bucket, which allows an extra burst of \
                         the full limit after an idle period",
                    );
                    Window::token_bucket(count, seconds)
                }
            });
        }

        windows
    }
}

impl Window {
    fn quota(count: &str, unit: &str) -> Self {
        Self {
            name: unit.into(),
            keys: vec![("quota", text(&format!("{count}/{unit}")))],
        }
    }

    fn token_bucket(count: &str, seconds: &str) -> Self {
        let rate = text(&format!("{count}/{seconds}s"));
        let burst = match count.parse::<u64>() {
            Ok(number) => number.into(),
            Err(_) => text(count),
        };

        Self {
            name: format!("{seconds}s"),
            keys: vec![("rate", rate), ("burst", burst)],
        }
    }
}

/// Returns the issuer of a JWT credential, which is its client's name, if a condition can have it.
fn quotable_issuer(credential: &Entity) -> Option<String> {
    let issuer = credential.text("key")?;
    let is_secret = credential.get("key") == credential.get("secret");

    // A variable, a quote or a backslash cannot stand in the quoted string of a condition.
    if is_secret || issuer.contains(['$', '\'', '\\']) {
        return None;
    }

    Some(issuer)
}

fn plain_windows(config: &Entity) -> Vec<Window> {
    let mut windows = Vec::new();
    if let Some(count) = config.text("second") {
        windows.push(Window {
            name: "second".into(),
            keys: vec![("rate", text(&format!("{count}/s")))],
        });
    }
    for unit in ["minute", "hour", "day", "month"] {
        if let Some(count) = config.text(unit) {
            windows.push(Window::quota(&count, unit));
        }
    }

    windows
}

/// Returns a text that is the same for plugins that can share a limit. One that does not count by
/// client shares with no other, because their consumers would use up each other's count.
fn settings_identity(plugin: &Plugin) -> String {
    let is_per_client = ["limit_by", "identifier"]
        .iter()
        .filter_map(|field| plugin.config.text(field))
        .all(|key| key == "consumer" || key == "credential");
    let serial = (!is_per_client).then_some(plugin.origin.serial);

    json!([plugin.config.fields, serial]).to_string()
}
