//! Converts an nginx `upstream`, or the address in `proxy_pass`, into a shoal service.

use super::{
    Converter, proxy::Destination, requests::RequestSet, scope::Block, syntax::Directive, values,
};
use crate::convert::toml_text::{Keys, balance_by_hash, text};
use serde_json::{Map, Value, json};
use std::net::Ipv4Addr;

impl<'a> Converter<'a> {
    /// Defines the shoal service for a `proxy_pass` and returns its name. `host` is the value for
    /// the service's `host` key. With `None`, endpoints get the name in `proxy_pass` as their
    /// `Host` header.
    pub(super) fn service(
        &mut self,
        requests: &RequestSet<'a>,
        pass: &Directive,
        destination: &Destination<'_>,
        host: Option<String>,
    ) -> String {
        let upstream = self
            .upstreams
            .get(&destination.authority.to_ascii_lowercase())
            .cloned();
        let mut keys: Keys = match &upstream {
            Some((directive, block)) => {
                self.ledger.converted(&directive.origin);
                self.ledger.reasons.extend(block.closed.iter().cloned());
                self.upstream(block, destination)
            }
            None => vec![("endpoints", json!([text(&destination.endpoint())]))],
        };

        let servers: Vec<_> = upstream
            .iter()
            .flat_map(|(_, block)| block.all("server"))
            .copied()
            .filter(|it| !it.has_arg("down"))
            .collect();
        let has_name = if upstream.is_some() {
            servers.iter().any(|it| is_name(it.arg(0)))
        } else {
            is_name(destination.authority)
        };

        if has_name || servers.len() > 1 {
            keys.extend(
                keys.iter()
                    .all(|(key, _)| *key != "balance")
                    .then(|| ("balance", "round_robin".into())),
            );
            keys.extend(self.failover(requests, &servers, has_name));
        }

        let host = host.unwrap_or_else(|| {
            if upstream.is_some() {
                destination.authority.into()
            } else {
                "endpoint".into()
            }
        });
        keys.extend((host != "keep").then(|| ("host", text(&host))));

        if destination.scheme == "https" {
            if requests.scope.enabled("proxy_ssl_verify").is_none() {
                self.ledger.differs(
                    &pass.origin,
                    "shoal verifies the endpoint's certificate; see `tls.ca` and `tls.server_name`",
                );
            }

            let mut tls = Map::new();
            for (end, key) in [
                ("name", "server_name"),
                ("trusted_certificate", "ca"),
                ("certificate", "cert"),
                ("certificate_key", "key"),
            ] {
                let Some(directive) = requests.scope.one(&format!("proxy_ssl_{end}")) else {
                    continue;
                };

                let value = requests.resolve(directive.arg(0));
                if value.contains("$(") {
                    self.ledger
                        .differs(&directive.origin, "it cannot depend on the request");
                } else {
                    self.ledger.converted(&directive.origin);
                    tls.insert(key.into(), text(&value));
                }
            }

            keys.extend((!tls.is_empty()).then(|| ("tls", tls.into())));
        }

        let name = destination
            .authority
            .strip_prefix("unix:")
            .map_or(destination.authority, |path| {
                path.rsplit('/').next().unwrap_or(path)
            });

        let is_local = name.starts_with(|it: char| it.is_ascii_digit())
            || name.starts_with("localhost")
            || name.starts_with("host.");
        if !is_local {
            return self
                .output
                .define("service", name.split(':').next().unwrap_or(name), keys);
        }

        // Such an address says nothing, so the service is named after its first use.
        let segment = requests
            .paths
            .start()
            .split('/')
            .find(|segment| segment.starts_with(char::is_alphabetic));

        let host = requests
            .scope
            .one("server_name")
            .map(|it| it.arg(0))
            .filter(|host| host.starts_with(char::is_alphabetic));
        let of_use = segment
            .or(host.and_then(|host| host.trim_start_matches("www.").split('.').next()))
            .unwrap_or("app");
        let name = self
            .service_names
            .entry(name.into())
            .or_insert_with(|| of_use.into());

        self.output.define("service", name, keys)
    }

    fn upstream(&mut self, block: &Block<'a>, destination: &Destination<'_>) -> Keys {
        let mut endpoints = Vec::new();
        for server in block
            .all("server")
            .iter()
            .filter(|server| !server.has_arg("down"))
        {
            self.ledger.converted(&server.origin);
            let mut endpoint = json!({ "url": text(&destination.endpoint_of(server)) });
            if let Some(weight) = server
                .parameter("weight")
                .and_then(|weight| weight.parse::<u32>().ok())
                .filter(|weight| *weight != 1)
            {
                endpoint["weight"] = weight.into();
            }

            if server.has_arg("backup") {
                endpoint["priority"] = 1.into();
            }

            if server.parameter("max_conns").is_some() {
                self.ledger.lost(
                    &server.origin,
                    "for `max_conns`, see `breaker.max_requests_per_endpoint`",
                );
            }

            endpoints.push(if endpoint.as_object().is_some_and(|it| it.len() == 1) {
                endpoint["url"].take()
            } else {
                endpoint
            });
        }

        let mut keys: Keys = vec![("endpoints", endpoints.into())];
        let method = block
            .in_order
            .iter()
            .find(|it| !["server", "keepalive_timeout"].contains(&it.name()))
            .inspect(|it| self.ledger.converted(&it.origin));

        let balance: Value = match method.map(|it| (it, it.name(), values::key(it.arg(0)))) {
            None => "round_robin".into(),
            Some((random, "random", _)) if random.args.is_empty() => "round_robin".into(),
            Some((_, "least_conn" | "random", _)) => "least_requests".into(),
            Some((directive, "ip_hash", _)) => {
                self.ledger.differs(
                    &directive.origin,
                    "the whole IPv4 address is hashed, and not only its first three numbers",
                );
                balance_by_hash("client_ip")
            }
            Some((_, _, Some(key))) => balance_by_hash(&key),
            Some((hash, ..)) => {
                self.ledger.lost(
                    &hash.origin,
                    "shoal cannot hash this key, so endpoints take turns",
                );
                "round_robin".into()
            }
        };

        keys.extend(method.map(|_| ("balance", balance)));
        keys
    }
}

/// Whether an address has a name in DNS, which may stand for several servers.
fn is_name(address: &str) -> bool {
    let host = address.split(':').next().unwrap_or(address);
    !["unix", "localhost"].contains(&host)
        && !host.starts_with('[')
        && host.parse::<Ipv4Addr>().is_err()
}
