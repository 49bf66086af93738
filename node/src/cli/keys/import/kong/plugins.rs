//! Translates a Kong plugin into restrictions on the imported API keys that it applies to.

use super::super::key_state::KeyState;
use config::networks::{self, NETWORKS_MAX};
use ipnet::IpNet;
use serde_json::Value;

/// Kong's own plugins that admit every consumer. Any other plugin may refuse one.
#[rustfmt::skip]
const HARMLESS: &[&str] = &[
    "rate-limiting", "rate-limiting-advanced", "response-ratelimiting", "ai-rate-limiting-advanced",
    "graphql-rate-limiting-advanced", "request-size-limiting", "request-transformer",
    "request-transformer-advanced", "response-transformer", "response-transformer-advanced",
    "route-transformer-advanced", "exit-transformer", "jq", "correlation-id", "cors", "proxy-cache",
    "proxy-cache-advanced", "graphql-proxy-cache-advanced", "file-log", "http-log", "tcp-log",
    "udp-log", "syslog", "loggly", "kafka-log", "statsd", "statsd-advanced", "datadog",
    "prometheus", "zipkin", "opentelemetry", "grpc-gateway", "grpc-web", "aws-lambda",
    "azure-functions", "route-by-header", "canary", "forward-proxy", "upstream-timeout", "ai-proxy",
    "ai-proxy-advanced", "ai-prompt-decorator", "ai-request-transformer", "ai-response-transformer",
    "ai-semantic-cache",
];

/// The restrictions that Kong plugins put on the API keys of a consumer or a consumer group.
#[derive(Clone, Debug, Default)]
pub(super) struct Restrictions {
    pub(super) state: KeyState,
    /// The networks from which the keys may be used. `None` allows any address.
    pub(super) networks: Option<Vec<IpNet>>,
}

impl Restrictions {
    /// Combines two sets of API key restrictions: keeps the stricter state, and only the networks
    /// that both allow.
    pub(super) fn add(&mut self, other: &Self) {
        if other.state > self.state {
            self.state = other.state.clone();
        }

        if let Some(theirs) = &other.networks {
            let both = self.networks.as_ref().map_or_else(
                || theirs.clone(),
                |ours| networks::intersection(ours, theirs),
            );
            self.set_networks(Some(both));
        }
    }

    fn set_networks(&mut self, networks: Option<Vec<IpNet>>) {
        let state = match networks {
            // A key without networks may be used from all.
            Some(networks) if networks.is_empty() => {
                KeyState::ShutOff("Kong's `ip-restriction` plugin blocks all addresses".into())
            }
            Some(networks) if networks.len() <= NETWORKS_MAX => {
                return self.networks = Some(networks);
            }
            _ => KeyState::Restricted(format!(
                "Kong's `ip-restriction` rules cannot be converted to an allowlist of at most \
                 {NETWORKS_MAX} networks"
            )),
        };

        self.add(&Self {
            state,
            networks: None,
        });
    }
}

/// A Kong plugin that is enabled.
#[derive(Clone, Copy)]
pub(super) struct Plugin<'a> {
    pub(super) name: &'a str,
    config: &'a Value,
    /// The settings that this Kong plugin shares with others through decK's `_plugin_configs`. Its
    /// own `config` takes precedence.
    shared: &'a Value,
    /// Whether the plugin applies only to a service, to a route, or under a condition.
    pub(super) is_partial: bool,
}

impl<'a> Plugin<'a> {
    /// Reads a Kong plugin, or returns `None` if it is disabled. `is_nested` says whether it is
    /// written below a service or a route.
    pub(super) fn new(item: &'a Value, document: &'a Value, is_nested: bool) -> Option<Self> {
        let is_partial = is_nested
            || ["service", "route", "condition"]
                .iter()
                .any(|scope| !item[*scope].is_null());

        let shared = &document["_plugin_configs"][item["_config"].as_str().unwrap_or_default()];
        (item["enabled"] != false).then_some(Self {
            name: item["name"].as_str()?,
            config: &item["config"],
            shared,
            is_partial,
        })
    }

    /// Returns the access restrictions of this Kong plugin. `None` for a plugin that does not
    /// control access, such as a rate limit or a log.
    pub(super) fn restrictions(&self) -> Option<Restrictions> {
        let name = self.name;
        let state = match name {
            // It then ends only requests that ask for it, which people use for debugging.
            "request-termination" if self.setting("trigger").is_string() => return None,
            _ if HARMLESS.contains(&name) => return None,
            _ if self.is_partial => KeyState::Restricted(format!(
                "Kong applies `{name}` to only some of this consumer's requests, but API key \
                 restrictions apply to every request"
            )),
            "request-termination" => {
                KeyState::ShutOff("blocked by Kong's `request-termination` plugin".into())
            }
            "ip-restriction" => {
                let mut restrictions = Restrictions::default();
                restrictions.set_networks(self.networks());
                return Some(restrictions);
            }
            _ => KeyState::Restricted(format!(
                "Kong may restrict this consumer with the `{name}` plugin, which cannot be imported"
            )),
        };

        Some(Restrictions {
            state,
            networks: None,
        })
    }

    /// Returns the groups that this plugin denies, if it is Kong's `acl` plugin.
    pub(super) fn denied_groups(&self) -> Vec<&'a str> {
        if self.name == "acl" {
            self.list(["deny", "blacklist"])
        } else {
            Vec::new()
        }
    }

    fn networks(&self) -> Option<Vec<IpNet>> {
        let allow = networks::parse(self.list(["allow", "whitelist"]))?;
        let deny = networks::parse(self.list(["deny", "blacklist"]))?;

        // Kong requires one of them, so the settings are in a form that was not understood.
        if allow.is_empty() && deny.is_empty() {
            None
        } else {
            networks::allowed(allow, &deny)
        }
    }

    /// Returns a list setting by its current name and its name before Kong 2.1. An entry that is
    /// not a string becomes an empty string.
    fn list(&self, names: [&str; 2]) -> Vec<&'a str> {
        let entries = |name| match self.setting(name) {
            Value::Array(list) => list
                .iter()
                .map(|entry| entry.as_str().unwrap_or_default())
                .collect(),
            Value::String(text) => text.split(',').collect(),
            _ => Vec::new(),
        };

        names.into_iter().flat_map(entries).collect()
    }

    fn setting(&self, name: &str) -> &'a Value {
        if self.config[name].is_null() {
            &self.shared[name]
        } else {
            &self.config[name]
        }
    }
}
