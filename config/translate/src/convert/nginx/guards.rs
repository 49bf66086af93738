//! Converts the nginx directives that can refuse a request: `allow` and `deny`, `auth_basic`,
//! `auth_request`, and limits.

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
        let access = requests.scope.all(&["allow", "deny"]);
        let mut providers: Vec<Value> = Vec::new();
        providers.extend(
            requests
                .scope
                .enabled("auth_basic")
                .and_then(|basic| self.basic(requests, basic))
                .map(Value::from),
        );

        providers.extend(
            requests
                .scope
                .enabled("auth_request")
                .and_then(|request| self.external(requests, request))
                .map(Value::from),
        );

        for line in &access {
            self.ledger.converted(&line.origin);
        }

        let any = requests
            .scope
            .one("satisfy")
            .inspect(|it| self.ledger.converted(&it.origin))
            .filter(|it| it.arg(0) == "any" && !providers.is_empty());

        let mut auth = Some(providers.clone())
            .filter(|all| !all.is_empty())
            .map(|all| {
                if all.len() == 1 {
                    one_or_many(all)
                } else {
                    json!({ "all": all })
                }
            });

        let mut keys = Keys::new();
        if any.is_none() {
            keys = self.networks(requests, &access)?;
        } else {
            // Only a caller that an `allow` names needs no credential.
            let end = access.last().map(|last| Directive {
                origin: Origin {
                    name: "deny".into(),
                    ..last.origin.clone()
                },
                args: vec!["all".into()],
                block: Vec::new(),
            });

            let exempt = end
                .as_ref()
                .and_then(|end| self.networks(requests, &[&access[..], &[end]].concat()));
            auth = match exempt.as_deref() {
                None => Some(one_or_many(providers)),
                Some([("allow", networks)]) => {
                    Some(json!({ "any": one_or_many(providers), "except": networks }))
                }
                Some([("deny", networks)]) => {
                    Some(json!({ "any": one_or_many(providers), "except": all_but(networks) }))
                }
                Some(_) => None,
            };
        }

        let limits = self.limits(requests);
        keys.extend((!limits.is_empty()).then(|| ("limit", one_or_many(limits))));
        self.check_trust(
            requests,
            !keys.is_empty() || any.is_some() && !access.is_empty(),
        );
        keys.extend(auth.map(|auth| ("auth", auth)));

        Some(self.with_earlier_guards(requests, keys))
    }

    /// Adds the access restrictions of the previous location to the route's `keys`: after
    /// `try_files`, callers have to pass those of both locations. Only the first location with
    /// limits counts requests.
    fn with_earlier_guards(&mut self, requests: &RequestSet<'a>, mut keys: Keys) -> Keys {
        for (key, earlier) in &requests.earlier_guards {
            match (
                keys.iter_mut().find(|(own, _)| own == key),
                requests.location.directive,
            ) {
                (None, _) => keys.push((key, earlier.clone())),
                (Some((_, own)), _) if *key == "limit" || own == earlier => own.clone_from(earlier),
                (_, Some(location)) => self.ledger.close_always(
                    &location.origin,
                    &format!("it has another `{key}` than the location that leads to it"),
                ),
                (_, None) => {}
            }
        }

        keys
    }

    /// Converts `allow` and `deny` lines into route keys. In nginx the first matching line wins; in
    /// shoal `deny` wins.
    fn networks(&mut self, requests: &RequestSet<'a>, access: &[&Directive]) -> Option<Keys> {
        let mut allowed = Vec::<IpNet>::new();
        let mut denied = Vec::<IpNet>::new();
        let texts = |list: &[IpNet]| -> Value {
            let text = |it: &IpNet| {
                if it.prefix_len() == it.max_prefix_len() {
                    it.addr().to_string()
                } else {
                    it.to_string()
                }
            };

            IpNet::aggregate(&list.to_vec()).iter().map(text).collect()
        };

        let mut variables = Vec::new();
        for line in access.iter().filter(|line| line.arg(0) != "unix:") {
            let is_allow = line.name() == "allow";
            let written = requests.resolve(line.arg(0));
            if written == "all" && is_allow {
                break;
            }

            if written == "all" {
                let mut allow = texts(&allowed);
                allow.as_array_mut()?.extend(variables.clone());
                return (allow != json!([])).then(|| vec![("allow", allow)]);
            }

            if written.contains("${") && is_allow && denied.is_empty() {
                variables.push(text(&written));
                continue;
            }

            let (own, earlier) = if is_allow {
                (&mut allowed, &denied)
            } else {
                (&mut denied, &allowed)
            };

            match networks::parse([&*written])
                .and_then(|network| networks::without_all(network, earlier))
            {
                Some(rest) if is_allow || variables.is_empty() => own.extend(rest),
                _ => self.ledger.close(
                    &line.origin,
                    "it is not a network that can be set apart from those before it",
                ),
            }
        }

        Some(if denied.is_empty() {
            Keys::new()
        } else {
            vec![("deny", texts(&denied))]
        })
    }

    fn basic(&mut self, requests: &RequestSet<'a>, basic: &Directive) -> Option<String> {
        let file = requests.scope.one("auth_basic_user_file");
        let resolved = file
            .map(|file| requests.resolve(file.arg(0)))
            .filter(|file| !file.contains("$("));
        let (Some(file), Some(resolved), false) = (file, resolved, basic.arg(0).contains('$'))
        else {
            self.ledger
                .close(&basic.origin, "it needs one fixed file of users");
            return None;
        };

        self.ledger.converted(&file.origin);
        self.ledger.differs(
            &basic.origin,
            "endpoints get the user in `X-Shoal-Client`, and no `Authorization`; \
             the realm is `shoal`",
        );

        Some(self.output.define(
            "auth",
            "users",
            vec![("type", "basic".into()), ("file", text(&resolved))],
        ))
    }
}

/// Returns the list of networks that covers every IP address outside the `denied` networks.
fn all_but(denied: &Value) -> Value {
    let denied = networks::parse(
        denied
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str),
    );
    let rest = networks::parse(["0.0.0.0/0", "::/0"])
        .zip(denied)
        .and_then(|(all, denied)| networks::without_all(all, &denied));

    rest.unwrap_or_default()
        .iter()
        .map(ToString::to_string)
        .collect()
}
