//! Converts nginx's `limit_req` and `limit_conn` into shoal limits.
//!
//! A limit that cannot be converted closes its route, which then answers 503.

use super::{
    Converter, forwarding::is_forwarding_header, maps, requests::RequestSet, syntax::Directive,
    values,
};
use crate::convert::toml_text::{Keys, text};
use serde_json::Value;

impl<'a> Converter<'a> {
    /// Defines a limit for each `limit_req` and `limit_conn` of a location, and returns their
    /// names.
    pub(super) fn limits(&mut self, requests: &RequestSet<'a>) -> Vec<Value> {
        let mut limits = requests.scope.all(&["limit_req"]);
        limits.extend(requests.scope.all(&["limit_conn"]));

        let mut names = Vec::new();
        for limit in limits {
            match self.define_limit(requests, limit) {
                Some(name) => names.push(name.into()),
                None => self.ledger.close(
                    &limit.origin,
                    "the limit's zone is undefined or uses an unsupported key; see the `key` and \
                     `when` settings of limits",
                ),
            }
        }

        names
    }

    /// Defines a limit for one `limit_req` or `limit_conn`, and returns its name.
    fn define_limit(&mut self, requests: &RequestSet<'a>, limit: &Directive) -> Option<String> {
        let is_rate = limit.name() == "limit_req";
        let name = if is_rate {
            limit.parameter("zone").unwrap_or_default()
        } else {
            limit.arg(0)
        };

        let zones = self.http.own_block().all(&format!("{}_zone", limit.name()));
        let zone = *zones.iter().find(|zone| zone_name(zone) == Some(name))?;
        let mut keys = limit_size(requests, zone, limit)?;
        keys.extend(self.limit_key(requests, zone)?);
        let dry_run = format!("{}_dry_run", limit.name());
        if requests.scope.enabled(&dry_run).is_some() {
            keys.push(("mode", "shadow".into()));
        }

        self.ledger.converted(&zone.origin);
        self.ledger.converted(&limit.origin);

        // The name keeps the connections of tunnels apart from the requests of an equal zone.
        let name = if self.is_for_stream {
            &format!("{name}-connections")
        } else {
            self.note_limit_differences(requests, zone, limit);
            name
        };

        // `define` adds a suffix to the name if this zone already has a limit with other settings,
        // such as another burst. The two then count separately.
        let defined = self.output.define("limit", name, keys);
        let has_suffix = defined.len() > name.len();
        if has_suffix {
            self.ledger.differs(
                &limit.origin,
                "this zone is used with different burst sizes or connection limits; shoal keeps a \
                 separate counter for each, whereas nginx shares one",
            );
        }

        Some(defined)
    }

    fn note_limit_differences(
        &mut self,
        requests: &RequestSet<'a>,
        zone: &Directive,
        limit: &Directive,
    ) {
        if counts_by_forwarded_address(zone) {
            self.ledger.differs(
                &zone.origin,
                "requests are counted by client IP, and a forwarded address is only accepted from \
                 `trusted_proxies`",
            );
        }

        let status = requests.scope.one(&format!("{}_status", limit.name()));
        if status.is_none_or(|status| status.arg(0) != "429") {
            self.ledger.differs(
                &zone.origin,
                "requests over the limit are rejected with 429",
            );
        }

        if limit.parameter("burst").is_some() && !limit.has_arg("nodelay") {
            self.ledger
                .differs(&limit.origin, "requests within the burst are not delayed");
        }
    }

    /// Converts the key of a limit zone. nginx does not count a request whose key is empty, which a
    /// `map` can use to exempt callers.
    fn limit_key(&mut self, requests: &RequestSet<'a>, zone: &Directive) -> Option<Keys> {
        let resolved = requests.resolve(zone.arg(0));
        let map = values::only_variable(&resolved).and_then(|variable| self.maps.get(variable));

        // A map that yields either one key or nothing becomes that key, with a `when` condition.
        // An example is `map $is_internal $key { 1 ""; default $binary_remote_addr; }`.
        let (key_text, when) = match map {
            Some(map) => {
                let key_text = only_value(map)?.to_string();
                let when = self.not_empty_condition(&requests.variables, &resolved)?;
                (key_text, Some(when))
            }
            None => (in_nginx_notation(&resolved), None),
        };

        let has_variable = key_text.contains('$');
        let key = if counts_by_forwarded_address(zone) {
            "client_ip".into()
        } else if has_variable {
            values::key(&key_text)?
        } else {
            "all".into()
        };

        // The `host` of a tunnel is whatever name the caller sends, unlike nginx's `$server_name`.
        if self.is_for_stream && !["client_ip", "all"].contains(&key.as_str()) {
            return None;
        }

        // shoal removes a forwarding header that a caller has sent, so a limit by it would count
        // nothing.
        if key
            .strip_prefix("header:")
            .is_some_and(is_forwarding_header)
        {
            return None;
        }

        // Such keys are written `header:NAME` or `cookie:NAME`. nginx skips a request without one.
        let is_header_or_cookie = key.contains(':');
        let mut keys: Keys = vec![("key", key.into())];
        if is_header_or_cookie {
            keys.push(("missing", "skip".into()));
        }
        if let Some(when) = when {
            keys.push(("when", when.into()));
        }

        Some(keys)
    }
}

/// Turns each `$(name)`, the converter's notation for a variable, back into nginx's `${name}`.
fn in_nginx_notation(resolved: &str) -> String {
    resolved.replace("$(", "${").replace(')', "}")
}

/// Returns the name in `zone=name:size`.
fn zone_name(zone: &Directive) -> Option<&str> {
    zone.parameter("zone")?.split(':').next()
}

/// Returns the value of a `map` that has only one besides the empty string.
fn only_value(map: &Directive) -> Option<&str> {
    let maps::Entries { keys, default } = maps::entries(map)?;
    let mut values = keys
        .iter()
        .map(|(_, value)| *value)
        .chain([default])
        .filter(|value| !value.is_empty());

    let first = values.next()?;
    values.all(|other| other == first).then_some(first)
}

/// Whether the zone's key is the caller's address as a proxy in front reports it.
fn counts_by_forwarded_address(zone: &Directive) -> bool {
    ["$http_x_forwarded_for", "$http_x_real_ip"]
        .iter()
        .any(|variable| zone.arg(0).eq_ignore_ascii_case(variable))
}

/// Returns the keys that say how many requests a limit admits.
fn limit_size(requests: &RequestSet<'_>, zone: &Directive, limit: &Directive) -> Option<Keys> {
    let Some(rate) = zone.parameter("rate") else {
        // A zone without a rate is for `limit_conn ZONE NUMBER`.
        let concurrent: u32 = limit.arg(1).parse().ok()?;
        return Some(vec![("concurrent", concurrent.into())]);
    };

    let rate = requests
        .resolve(rate)
        .replace("r/s", "/s")
        .replace("r/m", "/min");

    // nginx's `burst` counts the requests beyond the first, and shoal's includes the first.
    let extra: u32 = limit.parameter("burst").unwrap_or("0").parse().ok()?;
    let burst = extra.checked_add(1)?;

    Some(vec![("rate", text(&rate)), ("burst", burst.into())])
}
