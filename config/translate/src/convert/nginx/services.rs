//! Converts an nginx `upstream`, or the address in `proxy_pass`, into a shoal service.

use super::{Converter, proxy::Destination, scope::Block, syntax::Directive, values, way::Way};
use crate::convert::toml_text::{Keys, balance_by_hash, text};
use serde_json::{Map, Value, json};

impl<'a> Converter<'a> {
    /// Defines the shoal service for a `proxy_pass` and returns its name. `host` is the value for the service's `host` key. With `None`,
    /// endpoints get the name in `proxy_pass` as their `Host` header.
    pub(super) fn service(&mut self, way: &Way<'a>, pass: &Directive, destination: &Destination<'_>, host: Option<String>) -> String {
        let upstream = self.upstreams.get(&destination.authority.to_ascii_lowercase()).cloned();
        let mut keys: Keys = match &upstream {
            Some((directive, block)) => {
                self.ledger.converted(&directive.origin);
                self.ledger.reasons.extend(block.closed.iter().cloned());
                self.upstream(way, block, destination)
            }
            None => vec![("endpoints", json!([text(&destination.endpoint())]))],
        };
        let host = host.unwrap_or_else(|| if upstream.is_some() { destination.authority.into() } else { "endpoint".into() });
        keys.extend((host != "keep").then(|| ("host", text(&host))));
        if destination.scheme == "https" {
            if way.scope.enabled("proxy_ssl_verify").is_none() {
                self.ledger.differs(&pass.origin, "shoal verifies the endpoint's certificate; see `tls.ca` and `tls.server_name`");
            }
            let mut tls = Map::new();
            for (end, key) in [("name", "server_name"), ("trusted_certificate", "ca"), ("certificate", "cert"), ("certificate_key", "key")]
            {
                let Some(directive) = way.scope.one(&format!("proxy_ssl_{end}")) else { continue };
                let value = way.resolve(directive.arg(0));
                if value.contains("$(") {
                    self.ledger.differs(&directive.origin, "it cannot depend on the request");
                } else {
                    self.ledger.converted(&directive.origin);
                    tls.insert(key.into(), text(&value));
                }
            }
            keys.extend((!tls.is_empty()).then(|| ("tls", tls.into())));
        }
        let name =
            destination.authority.strip_prefix("unix:").map_or(destination.authority, |path| path.rsplit('/').next().unwrap_or(path));
        let is_local = name.starts_with(|it: char| it.is_ascii_digit()) || name.starts_with("localhost") || name.starts_with("host.");
        if !is_local {
            return self.output.define("service", name.split(':').next().unwrap_or(name), keys);
        }
        // Such an address says nothing, so the service is named after its first use.
        let segment = way.paths.start().split('/').find(|segment| segment.starts_with(char::is_alphabetic));
        let host = way.scope.one("server_name").map(|it| it.arg(0)).filter(|host| host.starts_with(char::is_alphabetic));
        let of_use = segment.or(host.and_then(|host| host.trim_start_matches("www.").split('.').next())).unwrap_or("app");
        let name = self.service_names.entry(name.into()).or_insert_with(|| of_use.into());
        self.output.define("service", name, keys)
    }

    fn upstream(&mut self, way: &Way<'a>, block: &Block<'a>, destination: &Destination<'_>) -> Keys {
        let mut endpoints = Vec::new();
        for server in block.all("server").iter().filter(|server| !server.has_arg("down")) {
            self.ledger.converted(&server.origin);
            let mut endpoint = json!({ "url": text(&destination.endpoint_of(server)) });
            if let Some(weight) = server.parameter("weight").and_then(|weight| weight.parse::<u32>().ok()).filter(|weight| *weight != 1) {
                endpoint["weight"] = weight.into();
            }
            if server.has_arg("backup") {
                endpoint["priority"] = 1.into();
            }
            if server.parameter("max_conns").is_some() {
                self.ledger.lost(&server.origin, "for `max_conns`, see `breaker.max_requests_per_endpoint`");
            } else if server.parameter("max_fails").is_some() && block.all("server").len() > 1 {
                self.ledger.differs(&server.origin, "`outlier` says when it is taken out");
            }
            endpoints.push(if endpoint.as_object().is_some_and(|it| it.len() == 1) { endpoint["url"].take() } else { endpoint });
        }
        let has_several = endpoints.len() > 1;
        let mut keys: Keys = vec![("endpoints", endpoints.into())];
        let method = block
            .in_order
            .iter()
            .find(|it| !["server", "keepalive_timeout"].contains(&it.name()))
            .inspect(|it| self.ledger.converted(&it.origin));
        let balance: Value = match method.map(|it| (it, it.name(), values::key(it.arg(0)))) {
            None => "round_robin".into(),
            Some((_, "least_conn" | "random", _)) => "least_requests".into(),
            Some((_, "ip_hash", _)) => balance_by_hash("client_ip"),
            Some((_, _, Some(key))) => balance_by_hash(&key),
            Some((hash, ..)) => {
                self.ledger.lost(&hash.origin, "shoal cannot hash this key, so endpoints take turns");
                "round_robin".into()
            }
        };
        // One name may have several addresses, too.
        keys.extend((has_several || method.is_some()).then_some(("balance", balance)));
        let next = way.scope.one("proxy_next_upstream").inspect(|it| self.ledger.converted(&it.origin));
        let statuses: Vec<u16> = next.iter().flat_map(|it| &it.args).filter_map(|word| word.strip_prefix("http_")?.parse().ok()).collect();
        let retry = if next.is_some_and(|it| it.has_arg("off")) { json!({ "max": 0 }) } else { json!({ "statuses": statuses }) };
        keys.extend(has_several.then_some(("retry", retry)));
        keys
    }
}
