//! Converts nginx's `limit_req` and `limit_conn` into shoal limits.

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
        let mut names = Vec::new();
        for limit in [
            requests.scope.all(&["limit_req"]),
            requests.scope.all(&["limit_conn"]),
        ]
        .concat()
        {
            let is_rate = limit.name() == "limit_req";
            let name = if is_rate {
                limit.parameter("zone").unwrap_or_default()
            } else {
                limit.arg(0)
            };

            let is_named = |zone: &&&Directive| {
                zone.parameter("zone")
                    .is_some_and(|zone| zone.split(':').next() == Some(name))
            };

            let zone = self
                .http
                .own()
                .all(&format!("{}_zone", limit.name()))
                .iter()
                .find(is_named)
                .copied();

            let Some((zone, mut keys)) = zone.and_then(|zone| {
                Some((
                    zone,
                    [
                        limit_size(requests, zone, limit)?,
                        self.limit_key(requests, zone)?,
                    ]
                    .concat(),
                ))
            }) else {
                self.ledger.close(
                    &limit.origin,
                    "its zone is missing, or has a key that shoal lacks; see `key` and `when` of a \
                     limit",
                );
                continue;
            };

            if by_forwarded_address(zone) {
                self.ledger.differs(
                    &zone.origin,
                    "it counts by the caller's address, which only a proxy in `trusted_proxies` \
                     may name",
                );
            }

            self.ledger.converted(&zone.origin);
            self.ledger.converted(&limit.origin);
            if requests
                .scope
                .one(&format!("{}_status", limit.name()))
                .is_none_or(|status| status.arg(0) != "429")
            {
                self.ledger
                    .differs(&zone.origin, "requests beyond the limit get 429");
            }

            if limit.parameter("burst").is_some() && !limit.has_arg("nodelay") {
                self.ledger
                    .differs(&limit.origin, "requests within the burst are not delayed");
            }

            if requests.scope.enabled("limit_req_dry_run").is_some() && is_rate {
                keys.push(("mode", "shadow".into()));
            }

            let defined = self.output.define("limit", name, keys);
            if defined.len() > name.len() {
                self.ledger.differs(
                    &limit.origin,
                    "each size has a count of its own, where nginx has one for the zone",
                );
            }

            names.push(defined.into());
        }

        names
    }

    /// Converts the key of a limit zone. nginx does not count a request whose key is empty, which a
    /// `map` can use to exempt callers.
    fn limit_key(&mut self, requests: &RequestSet<'a>, zone: &Directive) -> Option<Keys> {
        let resolved = requests.resolve(zone.arg(0));
        let mut written = resolved.replace("$(", "${").replace(')', "}");
        let mut when = None;
        if let Some(map) = values::only_variable(&resolved).and_then(|name| self.maps.get(name)) {
            let maps::Entries { keys, default } = maps::entries(map)?;
            let mut all = keys
                .iter()
                .map(|(_, value)| *value)
                .chain([default])
                .filter(|value| !value.is_empty());
            written = all
                .next()
                .filter(|first| all.all(|other| other == *first))?
                .into();
            when = Some(self.is_not_empty(&requests.variables, &resolved)?);
        }

        // shoal removes a forwarding header that a caller has sent, so a limit by it would count
        // nothing.
        let is_removed = |key: &String| {
            key.strip_prefix("header:")
                .is_some_and(is_forwarding_header)
        };

        let key = match written.contains('$') {
            _ if by_forwarded_address(zone) => "client_ip".into(),
            true => values::key(&written).filter(|key| !is_removed(key))?,
            false => "all".into(),
        };

        let skips = key.contains(':').then(|| ("missing", "skip".into()));
        Some(
            [("key", key.into())]
                .into_iter()
                .chain(skips)
                .chain(when.map(|when| ("when", when.into())))
                .collect(),
        )
    }
}

fn by_forwarded_address(zone: &Directive) -> bool {
    ["$http_x_forwarded_for", "$http_x_real_ip"]
        .iter()
        .any(|variable| zone.arg(0).eq_ignore_ascii_case(variable))
}

fn limit_size(requests: &RequestSet<'_>, zone: &Directive, limit: &Directive) -> Option<Keys> {
    let Some(rate) = zone.parameter("rate") else {
        return Some(vec![(
            "concurrent",
            limit.arg(1).parse::<u32>().ok()?.into(),
        )]);
    };

    let rate = requests
        .resolve(rate)
        .replace("r/s", "/s")
        .replace("r/m", "/min");

    // nginx admits one request, and the burst beside it.
    let burst = limit
        .parameter("burst")
        .map_or(Some(0), |burst| burst.parse::<u32>().ok())?
        .checked_add(1)?;

    Some(vec![("rate", text(&rate)), ("burst", burst.into())])
}
