//! Converts Kong's `rate-limiting` and `rate-limiting-advanced` plugins, whether they apply to all
//! callers or to individual consumers.

use super::{
    Converter, NAMED_MAX,
    entities::{Entity, owned},
    plugins::{Plugin, Plugins},
};
use crate::convert::toml_text::{Keys, one_or_many, text};
use config::names::is_valid_name;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const PLUGINS: [&str; 2] = ["rate-limiting", "rate-limiting-advanced"];

/// The maximum length in bytes of a list of clients in a condition. A whole condition may have
/// 4,096 bytes.
const LIST_MAX: usize = 3_500;

const OF_STORE: &str = "fault_tolerant sync_rate error_code error_message redis redis_host \
                        redis_port redis_password redis_username redis_ssl redis_ssl_verify \
                        redis_server_name redis_timeout redis_database dictionary_name \
                        lock_dictionary_name retry_after_jitter_max disable_penalty";

impl Converter<'_> {
    /// Converts the rate limiting plugins into route keys, and removes them from `plugins`. A
    /// consumer's own limit replaces the general one.
    pub(super) fn limits(
        &mut self,
        plugins: &mut Plugins,
        mut of_consumers: Vec<Plugin>,
        logins: &[&str],
    ) -> Keys {
        let mut names = Vec::new();
        let mut hides_headers = false;
        for (index, name) in PLUGINS.into_iter().enumerate() {
            let own: Vec<Plugin> = of_consumers
                .extract_if(.., |plugin| plugin.origin.name == name)
                .collect();
            let start = format!("own_{}", index + 1);
            let serials: Vec<usize> = own.iter().map(|plugin| plugin.origin.serial).collect();
            let number = self.known.len() + 1;
            let of_own = self.shared(format!("{start} {logins:?} {serials:?}"), |it| {
                it.own_limits(&own, &format!("{start}_{number}-"), logins)
            });

            let general = plugins.remove(name);
            hides_headers |= general
                .as_ref()
                .or(own.last())
                .is_some_and(|plugin| plugin.config.get("hide_client_headers") == true);

            if let Some(general) = general {
                let yields =
                    (!of_own.is_empty()).then(|| ("yields_to", format!("{start}_*").into()));
                let owner = general
                    .origin
                    .place
                    .split_once(' ')
                    .map_or(&*general.origin.place, |(_, name)| name);
                names.extend(self.windows(&general, owner, Keys::from_iter(yields), logins));
            }

            names.extend(of_own);
        }

        for plugin in of_consumers {
            // `shoal keys import` takes these over.
            if !["ip-restriction", "request-termination"].contains(&&*plugin.origin.name)
                || logins != ["key-auth"]
            {
                self.ledger.close(
                    &plugin.origin,
                    "it is for one consumer or group; see `plan` and `when` of a limit, \
                     and `require`",
                );
            }
        }

        if names.is_empty() {
            return Keys::new();
        }

        vec![
            (
                "limit",
                one_or_many(names.into_iter().map(Value::from).collect()),
            ),
            (
                "limit_headers",
                if hides_headers {
                    json!([])
                } else {
                    json!(["kong"])
                },
            ),
        ]
    }

    /// Defines the rate limits of individual Kong consumers, with names that begin with `start`.
    /// Consumers with the same settings share a limit, which counts each of them separately.
    fn own_limits(&mut self, plugins: &[Plugin], start: &str, logins: &[&str]) -> Vec<String> {
        let mut alike: BTreeMap<String, Vec<(&Plugin, Vec<String>)>> = BTreeMap::new();
        for plugin in plugins {
            let consumer = self.entities.consumers.iter().find(|it| {
                plugin
                    .consumer
                    .as_deref()
                    .is_some_and(|name| it.is_called(name))
            });

            let Some(clients) = consumer.and_then(|consumer| self.clients_of(consumer, logins))
            else {
                self.ledger.close(
                    &plugin.origin,
                    "it is for a group, or for a consumer whose name as a client is not known; \
                     see `plan` and `when` of a limit",
                );
                continue;
            };

            if clients.len() > 1 {
                self.ledger.differs(
                    &plugin.origin,
                    "each credential of the consumer has a count of its own",
                );
            }

            let is_per_client = ["limit_by", "identifier"].iter().all(|field| {
                plugin
                    .config
                    .text(field)
                    .is_none_or(|by| by == "consumer" || by == "credential")
            });

            let lists = alike
                .entry(
                    json!([
                        plugin.config.fields,
                        (!is_per_client).then_some(plugin.origin.serial)
                    ])
                    .to_string(),
                )
                .or_default();

            match lists.last_mut().filter(|(_, list)| {
                list.iter().map(|name| name.len() + 4).sum::<usize>() < LIST_MAX
            }) {
                Some((_, list)) => list.extend(clients),
                None => lists.push((plugin, clients)),
            }
        }

        let mut names = Vec::new();
        for (plugin, clients) in alike.into_values().flatten() {
            let when = match &clients[..] {
                [] => continue,
                [only] => format!("client == '{only}'"),
                _ => format!("client in ['{}']", clients.join("', '")),
            };

            names.extend(self.windows(
                plugin,
                &format!("{start}{}", plugin.consumer.as_deref().unwrap_or_default()),
                vec![("when", when.into())],
                logins,
            ));
        }

        if !plugins.iter().all(|plugin| plugin.is_for_all_routes)
            && plugins.iter().any(|plugin| plugin.is_for_all_routes)
        {
            self.ledger.differs(
                &plugins[0].origin,
                "where consumers have further limits for a route, their general ones count \
                 separately there",
            );
        }

        if names.len() > NAMED_MAX {
            vec![format!("{start}*")]
        } else {
            names
        }
    }

    /// Returns the client names by which shoal identifies a Kong consumer under the authentication
    /// plugins `logins`. Returns `None` if only the key import knows them, or they may be secret.
    fn clients_of(&self, consumer: &Entity, logins: &[&str]) -> Option<Vec<String>> {
        let mut names = Vec::new();
        for login in logins {
            match *login {
                "key-auth" => names.push(
                    consumer
                        .text("username")
                        .filter(|name| is_valid_name(name))?,
                ),
                "jwt" => {
                    for secret in owned(&self.entities.jwt_secrets, "consumer", consumer) {
                        names.push(secret.text("key").filter(|key| {
                            !key.contains(['$', '\'', '\\'])
                                && secret.get("key") != secret.get("secret")
                        })?);
                    }
                }
                _ => return None,
            }
        }

        Some(names)
    }

    /// Defines a limit for each time window of a Kong rate limiting plugin, with the additional
    /// keys `more`, and returns their names.
    fn windows(
        &mut self,
        Plugin { origin, config, .. }: &Plugin,
        name: &str,
        more: Keys,
        logins: &[&str],
    ) -> Vec<String> {
        let is_advanced = origin.name == PLUGINS[1];
        let [by, store] = if is_advanced {
            ["identifier", "strategy"]
        } else {
            ["limit_by", "policy"]
        };

        let own = if is_advanced {
            "limit window_size window_type namespace"
        } else {
            "second minute hour day month"
        };

        let off = if config.get("enforce_consumer_groups") == true {
            ""
        } else {
            "enforce_consumer_groups consumer_groups"
        };

        config.classify(
            &format!("{own} {by} {store} header_name hide_client_headers"),
            &format!("{OF_STORE} {off}"),
            &mut self.ledger,
        );

        let key = match config.text(by).as_deref() {
            None | Some("consumer") if !logins.is_empty() => "client".into(),
            Some("credential") if logins == ["key-auth"] => "api_key".into(),
            Some("credential") if !logins.is_empty() => "client".into(),
            Some("service") if origin.place == "global" => {
                self.ledger
                    .differs(&config.origin(by), "each route counts by itself");
                "route".into()
            }
            Some("service") => "all".into(),
            Some("header") => {
                self.ledger.differs(
                    &config.origin(by),
                    "requests without the header share one count",
                );

                format!(
                    "header:{}",
                    config
                        .text("header_name")
                        .unwrap_or_default()
                        .to_ascii_lowercase()
                )
            }
            Some("path" | "consumer-group" | "route") => {
                self.ledger.close(
                    &config.origin(by),
                    "shoal cannot count by this; see `key` of a limit",
                );
                "client_ip".into()
            }
            _ => "client_ip".to_string(),
        };

        // Plugins with the same namespace share their counts.
        let namespace = if more.iter().all(|(key, _)| *key != "when") {
            config.text("namespace")
        } else {
            None
        };

        let mut names = Vec::new();
        for (window, mut keys) in if is_advanced {
            self.advanced_windows(config)
        } else {
            plain_windows(config)
        } {
            self.needs_state |= keys[0].0 == "quota";
            keys.push(("key", key.clone().into()));
            keys.extend(more.iter().cloned());
            keys.extend(
                config
                    .text(store)
                    .is_none_or(|store| store == "local")
                    .then(|| ("scope", "node".into())),
            );

            let (name, serial) = namespace
                .as_deref()
                .map_or((name, origin.serial), |namespace| (namespace, 0));
            names.push(self.output.define_apart(
                "limit",
                &format!("{name} {window}"),
                serial,
                keys,
            ));
        }

        if names.is_empty() {
            self.ledger
                .close(origin, "it names no window that shoal has");
        }

        names
    }

    fn advanced_windows(&mut self, config: &Entity) -> Vec<(String, Keys)> {
        let (counts, sizes) = (config.texts("limit"), config.texts("window_size"));
        let mut windows = Vec::new();
        if counts.len() == sizes.len() {
            for (count, seconds) in counts.iter().zip(&sizes) {
                let unit = [("60", "minute"), ("3600", "hour"), ("86400", "day")]
                    .into_iter()
                    .find(|(own, _)| own == seconds);
                windows.push(match unit {
                    Some((_, unit)) if config.get("window_type") == "fixed" => (
                        unit.into(),
                        vec![("quota", text(&format!("{count}/{unit}")))],
                    ),
                    _ => {
                        self.ledger.differs(
                            &config.origin("window_size"),
                            "the window is a token bucket, so after a pause its size passes in \
                             addition",
                        );

                        let burst = count
                            .parse::<u64>()
                            .map_or_else(|_| text(count), Value::from);
                        (
                            format!("{seconds}s"),
                            vec![
                                ("rate", text(&format!("{count}/{seconds}s"))),
                                ("burst", burst),
                            ],
                        )
                    }
                });
            }
        }

        windows
    }
}

fn plain_windows(config: &Entity) -> Vec<(String, Keys)> {
    let keys = |window: &str| {
        let count = config.text(window)?;
        let size = if window == "second" {
            ("rate", text(&format!("{count}/s")))
        } else {
            ("quota", text(&format!("{count}/{window}")))
        };
        Some((window.to_string(), vec![size]))
    };

    ["second", "minute", "hour", "day", "month"]
        .into_iter()
        .filter_map(keys)
        .collect()
}
