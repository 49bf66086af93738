//! Converts the nginx directives that can refuse a request: `allow` and `deny`, `auth_basic`,
//! `auth_request`, and limits.
//!
//! The route keys that they become are called guards. A directive that cannot be converted closes
//! its route, which then answers 503.

use super::{Converter, requests::RequestSet, syntax::Directive};
use crate::convert::{
    ledger::Origin,
    toml_text::{Keys, one_or_many, text},
};
use config::networks;
use ipnet::IpNet;
use serde_json::{Value, json};

impl<'a> Converter<'a> {
    /// Returns the route keys that restrict access to a location, or `None` if all callers are
    /// denied.
    pub(super) fn guards(&mut self, requests: &RequestSet<'a>) -> Option<Keys> {
        let providers = self.auth_providers(requests);
        let access = requests.scope.all(&["allow", "deny"]);
        for line in &access {
            self.ledger.converted(&line.origin);
        }

        let satisfy = requests.scope.one("satisfy");
        if let Some(satisfy) = satisfy {
            self.ledger.converted(&satisfy.origin);
        }

        // With `satisfy any`, an allowed address replaces a credential, so `allow` and `deny`
        // become exceptions within `auth`. Otherwise they become a key of their own.
        let is_any_enough =
            !providers.is_empty() && satisfy.is_some_and(|satisfy| satisfy.arg(0) == "any");
        let (mut keys, auth) = if is_any_enough {
            (Keys::new(), self.auth_by_any(requests, providers, &access))
        } else {
            (
                self.network_keys(requests, &access)?,
                auth_by_all(providers),
            )
        };
        let has_network_rules = !keys.is_empty() || (is_any_enough && !access.is_empty());

        let limits = self.limits(requests);
        let may_use_callers_address = has_network_rules || !limits.is_empty();
        self.check_trust(requests, may_use_callers_address);

        if !limits.is_empty() {
            keys.push(("limit", one_or_many(limits)));
        }
        if let Some(auth) = auth {
            keys.push(("auth", auth));
        }

        Some(self.with_earlier_guards(requests, keys))
    }

    /// Defines the providers for `auth_basic` and `auth_request`, and returns their names.
    fn auth_providers(&mut self, requests: &RequestSet<'a>) -> Vec<Value> {
        let mut providers = Vec::new();
        if let Some(basic) = requests.scope.enabled("auth_basic")
            && let Some(name) = self.define_basic_provider(requests, basic)
        {
            providers.push(name.into());
        }

        if let Some(request) = requests.scope.enabled("auth_request")
            && let Some(name) = self.define_external_provider(requests, request)
        {
            providers.push(name.into());
        }

        providers
    }

    /// Returns the value of `auth` for `satisfy any`, or `None` if the `access` lines let all
    /// callers in without a credential.
    fn auth_by_any(
        &mut self,
        requests: &RequestSet<'a>,
        providers: Vec<Value>,
        access: &[&Directive],
    ) -> Option<Value> {
        let providers = one_or_many(providers);
        let Some(last) = access.last() else {
            return Some(providers);
        };

        // Under `satisfy any`, a caller that no line matches still needs a credential. A final
        // `deny all` therefore leaves exactly the callers that need none.
        let deny_all = Directive {
            origin: Origin {
                name: "deny".into(),
                ..last.origin.clone()
            },
            args: vec!["all".into()],
            block: Vec::new(),
        };
        let mut lines = access.to_vec();
        lines.push(&deny_all);

        // If all callers are denied, none is exempt.
        let Some(exempt) = self.network_keys(requests, &lines) else {
            return Some(providers);
        };
        match exempt.as_slice() {
            [("allow", networks)] => Some(json!({ "any": providers, "except": networks })),
            [("deny", networks)] => Some(json!({ "any": providers, "except": all_but(networks) })),
            // There is no key after a plain `allow all`, which exempts every caller.
            _ => None,
        }
    }

    /// Adds the guards of the previous location to the route's `keys`: after `try_files`, callers
    /// have to pass those of both locations. The earlier `limit` replaces a later one, because
    /// nginx counts a request only in the first location that has limits.
    fn with_earlier_guards(&mut self, requests: &RequestSet<'a>, mut keys: Keys) -> Keys {
        for (key, earlier) in &requests.earlier_guards {
            let Some((_, current)) = keys.iter_mut().find(|(other, _)| other == key) else {
                keys.push((key, earlier.clone()));
                continue;
            };

            if *key == "limit" || current == earlier {
                current.clone_from(earlier);
            } else if let Some(location) = requests.location.directive {
                self.ledger.close_always(
                    &location.origin,
                    &format!(
                        "this location is the target of an internal redirect from a location with \
                         a conflicting `{key}` setting"
                    ),
                );
            }
        }

        keys
    }

    /// Converts `allow` and `deny` lines into at most one route key, `allow` or `deny`. Returns
    /// `None` if all callers are denied.
    pub(super) fn network_keys(
        &mut self,
        requests: &RequestSet<'a>,
        access: &[&Directive],
    ) -> Option<Keys> {
        let mut list = AccessList::default();
        for line in access.iter().filter(|line| line.arg(0) != "unix:") {
            let is_allow = line.name() == "allow";
            let address = requests.resolve(line.arg(0));

            // `all` matches every caller, so later lines have no effect.
            if address == "all" {
                return if is_allow {
                    Some(list.allow_others())
                } else {
                    list.deny_others()
                };
            }

            let added = if is_allow {
                list.allow(&address)
            } else {
                list.deny(&address)
            };
            if added.is_none() {
                self.ledger.close(
                    &line.origin,
                    "cannot convert this rule: the value is not an IP address or CIDR range, or it \
                     overlaps earlier rules in an unsupported way",
                );
            }
        }

        Some(list.allow_others())
    }

    /// Defines a provider for `auth_basic`, and returns its name.
    fn define_basic_provider(
        &mut self,
        requests: &RequestSet<'a>,
        basic: &Directive,
    ) -> Option<String> {
        let file = requests.scope.one("auth_basic_user_file");
        let path = file
            .map(|file| requests.resolve(file.arg(0)))
            .unwrap_or_default();
        let has_variables = path.contains("$(") || basic.arg(0).contains('$');
        let file = match file {
            Some(file) if !has_variables => file,
            _ => {
                self.ledger.close(
                    &basic.origin,
                    "`auth_basic` requires an `auth_basic_user_file`, and neither may contain \
                     variables",
                );
                return None;
            }
        };

        self.ledger.converted(&file.origin);
        self.ledger.differs(
            &basic.origin,
            "endpoints receive the user name in `X-Shoal-Client` and no `Authorization` header; \
             the realm is `shoal`",
        );

        let keys = vec![("type", "basic".into()), ("file", text(&path))];
        Some(self.output.define("auth", "users", keys))
    }
}

/// The networks of the `allow` and `deny` lines that have been read so far.
///
/// In nginx the first matching line wins, while in shoal `deny` wins. So each line loses the
/// addresses of the opposite lines before it: after `allow 10.0.0.1`, `deny 10.0.0.0/8` denies that
/// network without the one address.
#[derive(Default)]
struct AccessList {
    allowed: Vec<IpNet>,
    denied: Vec<IpNet>,
    /// The network in an environment variable, `${NAME}`, is not known, so nothing can be
    /// subtracted from it, nor it from others. It works only without a `deny` of a network.
    allowed_from_environment: Vec<Value>,
}

impl AccessList {
    /// Adds an `allow` line. Returns `None` if it cannot be converted.
    fn allow(&mut self, address: &str) -> Option<()> {
        if address.contains("${") && self.denied.is_empty() {
            self.allowed_from_environment.push(text(address));
        } else {
            let network = networks::parse([address])?;
            self.allowed
                .extend(networks::without_all(network, &self.denied)?);
        }

        Some(())
    }

    /// Adds a `deny` line. Returns `None` if it cannot be converted.
    fn deny(&mut self, address: &str) -> Option<()> {
        if !self.allowed_from_environment.is_empty() {
            return None;
        }

        let network = networks::parse([address])?;
        self.denied
            .extend(networks::without_all(network, &self.allowed)?);
        Some(())
    }

    /// Returns the route keys that admit the callers that no line matches.
    fn allow_others(self) -> Keys {
        if self.denied.is_empty() {
            return Keys::new();
        }
        vec![("deny", network_values(&self.denied).into())]
    }

    /// Returns the route keys that refuse the callers that no line matches, or `None` if that
    /// leaves no caller.
    fn deny_others(self) -> Option<Keys> {
        let mut allow = network_values(&self.allowed);
        allow.extend(self.allowed_from_environment);
        if allow.is_empty() {
            return None;
        }
        Some(vec![("allow", allow.into())])
    }
}

/// Returns the value of `auth` with which a caller has to pass all `providers`, if there are any.
fn auth_by_all(providers: Vec<Value>) -> Option<Value> {
    match providers.len() {
        0 => None,
        1 => Some(one_or_many(providers)),
        _ => Some(json!({ "all": providers })),
    }
}

/// Merges `networks` into as few as possible, and writes single addresses without a prefix length.
fn network_values(networks: &[IpNet]) -> Vec<Value> {
    let mut values = Vec::new();
    for network in IpNet::aggregate(&networks.to_vec()) {
        if network.prefix_len() == network.max_prefix_len() {
            values.push(network.addr().to_string().into());
        } else {
            values.push(network.to_string().into());
        }
    }

    values
}

/// Returns the list of networks that covers every IP address outside the `denied` networks.
fn all_but(denied: &Value) -> Value {
    let denied = denied
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str);
    if let Some(denied) = networks::parse(denied)
        && let Some(all) = networks::parse(["0.0.0.0/0", "::/0"])
        && let Some(rest) = networks::without_all(all, &denied)
    {
        rest.iter().map(ToString::to_string).collect()
    } else {
        json!([])
    }
}
