//! Converts an nginx `upstream`, or the address in `proxy_pass`, into a shoal service.

use super::{
    Converter, proxy::Destination, requests::RequestSet, scope::Block, syntax::Directive, values,
};
use crate::convert::toml_text::{Keys, balance_by_hash, text};
use serde_json::{Map, Value, json};
use std::net::Ipv4Addr;

/// What the name in a `proxy_pass` stands for: an `upstream`, or a single address.
struct Endpoints<'a, 't> {
    /// The service's key `endpoints`, and `balance` if the `upstream` chooses a method.
    keys: Keys,
    /// The servers of the `upstream` that are not `down`. Empty for a single address.
    servers: Vec<&'a Directive>,
    has_dns_name: bool,
    /// The value of `host` that sends the name in `proxy_pass`, as nginx does by default. For a
    /// single address, that is the keyword `endpoint`.
    default_host: &'t str,
}

impl<'a> Converter<'a> {
    /// Defines the shoal service for a `proxy_pass` and returns its name. `host` is the value for
    /// the service's `host` key. With `None`, endpoints get the name in `proxy_pass` as their
    /// `Host` header.
    pub(super) fn define_service(
        &mut self,
        requests: &RequestSet<'a>,
        pass: &Directive,
        destination: &Destination<'_>,
        host: Option<String>,
    ) -> String {
        let endpoints = self.endpoints_of(destination);
        let default_host = endpoints.default_host;
        let mut keys = self.balanced(requests, endpoints);

        // The keyword `keep`, for the caller's host, is shoal's default.
        let host = host.as_deref().unwrap_or(default_host);
        if host != "keep" {
            keys.push(("host", text(host)));
        }

        if pass.name() == "proxy_pass"
            && let Some(version) = requests.scope.one("proxy_http_version")
            && version.arg(0) == "2"
        {
            self.ledger.converted(&version.origin);
            keys.push(("protocol", "h2".into()));
        }

        if destination.scheme == "https" {
            let tls = self.service_tls(requests, pass);
            if !tls.is_empty() {
                keys.push(("tls", tls.into()));
            }
        }

        let name = self.service_name(requests, destination.authority);
        self.output.define("service", &name, keys)
    }

    /// Returns the keys of a service that say which endpoints it has, and how it chooses one.
    pub(super) fn endpoint_keys(
        &mut self,
        requests: &RequestSet<'a>,
        destination: &Destination<'_>,
    ) -> Keys {
        let endpoints = self.endpoints_of(destination);
        self.balanced(requests, endpoints)
    }

    /// Returns the keys of `endpoints`, with those for balancing and failover if there may be
    /// several.
    fn balanced(&mut self, requests: &RequestSet<'a>, endpoints: Endpoints<'a, '_>) -> Keys {
        let Endpoints {
            mut keys,
            servers,
            has_dns_name,
            ..
        } = endpoints;

        let may_have_several_endpoints = has_dns_name || servers.len() > 1;
        if may_have_several_endpoints {
            if keys.iter().all(|(key, _)| *key != "balance") {
                keys.push(("balance", "round_robin".into()));
            }
            keys.extend(self.failover(requests, &servers, has_dns_name));
        }

        keys
    }

    fn endpoints_of<'t>(&mut self, destination: &Destination<'t>) -> Endpoints<'a, 't> {
        let name = destination.authority.to_ascii_lowercase();
        let Some((upstream, block)) = self.upstreams.get(&name).cloned() else {
            return Endpoints {
                keys: vec![("endpoints", json!([text(&destination.endpoint())]))],
                servers: Vec::new(),
                has_dns_name: is_dns_name(destination.authority),
                default_host: "endpoint",
            };
        };

        self.ledger.converted(&upstream.origin);
        self.ledger
            .reasons
            .extend(block.closing_reasons.iter().cloned());

        let servers = active_servers(&block);
        Endpoints {
            keys: self.upstream_keys(&block, destination),
            has_dns_name: servers.iter().any(|server| is_dns_name(server.arg(0))),
            servers,
            default_host: destination.authority,
        }
    }

    pub(super) fn service_tls(
        &mut self,
        requests: &RequestSet<'a>,
        pass: &Directive,
    ) -> Map<String, Value> {
        if requests.scope.enabled("proxy_ssl_verify").is_none() {
            self.ledger.differs(
                &pass.origin,
                "shoal verifies the endpoint's certificate; see `tls.ca` and `tls.server_name`",
            );
        }

        let mut tls = Map::new();
        for (name, key) in [
            ("proxy_ssl_name", "server_name"),
            ("proxy_ssl_trusted_certificate", "ca"),
            ("proxy_ssl_certificate", "cert"),
            ("proxy_ssl_certificate_key", "key"),
        ] {
            let Some(directive) = requests.scope.one(name) else {
                continue;
            };

            let value = requests.resolve(directive.arg(0));
            let depends_on_request = value.contains("$(");
            if depends_on_request {
                self.ledger.differs(
                    &directive.origin,
                    "this TLS setting cannot use variables that depend on the request",
                );
            } else {
                self.ledger.converted(&directive.origin);
                tls.insert(key.into(), text(&value));
            }
        }

        tls
    }

    fn service_name(&mut self, requests: &RequestSet<'a>, authority: &str) -> String {
        let address = match authority.strip_prefix("unix:") {
            Some(path) => path.rsplit('/').next().unwrap_or(path),
            None => authority,
        };

        let is_local = address.starts_with(|c: char| c.is_ascii_digit())
            || address.starts_with("localhost")
            || address.starts_with("host.");
        if !is_local {
            return without_port(address).into();
        }

        // `127.0.0.1:8080` makes a poor name, so the service is named after the first route that
        // uses the address.
        self.service_names
            .entry(address.into())
            .or_insert_with(|| name_after_use(requests).into())
            .clone()
    }

    fn upstream_keys(&mut self, block: &Block<'a>, destination: &Destination<'_>) -> Keys {
        let mut endpoints = Vec::new();
        for server in active_servers(block) {
            endpoints.push(self.upstream_endpoint(server, destination));
        }

        for server in block.all("server").iter().filter(|it| it.has_arg("drain")) {
            let how = "this server is left out, so it loses the callers that are bound to it";
            self.ledger.differs(&server.origin, how);
        }

        let mut keys: Keys = vec![("endpoints", endpoints.into())];

        // Every other directive that is converted in an `upstream` chooses the balancing method.
        let mut methods = block
            .in_order
            .iter()
            .filter(|directive| !["server", "keepalive_timeout"].contains(&directive.name()));
        if let Some(method) = block.one("sticky").or(methods.next().copied()) {
            keys.push(("balance", self.upstream_balance(method)));
        }

        keys
    }

    fn upstream_endpoint(&mut self, server: &Directive, destination: &Destination<'_>) -> Value {
        self.ledger.converted(&server.origin);
        if server.parameter("max_conns").is_some() {
            self.ledger.lost(
                &server.origin,
                "`max_conns` is not converted; see `breaker.max_requests_per_endpoint`",
            );
        }

        let url = text(&destination.endpoint_of(server));
        let weight: u32 = server
            .parameter("weight")
            .and_then(|weight| weight.parse().ok())
            .unwrap_or(1);
        let is_backup = server.has_arg("backup");
        if weight == 1 && !is_backup {
            return url;
        }

        let mut endpoint = json!({ "url": url });
        if weight != 1 {
            endpoint["weight"] = weight.into();
        }
        if is_backup {
            endpoint["priority"] = 1.into();
        }
        endpoint
    }

    fn upstream_balance(&mut self, method: &Directive) -> Value {
        self.ledger.converted(&method.origin);
        match method.name() {
            // With arguments, it is `random two`, which takes the less busy of two servers.
            "random" if method.args.is_empty() => "round_robin".into(),
            "least_time" => "peak_ewma".into(),
            "sticky" if method.arg(0) == "cookie" => {
                self.ledger.differs(
                    &method.origin,
                    "the cookie has other values and attributes, so callers are assigned anew",
                );
                json!({ "cookie": text(method.arg(1)) })
            }
            "sticky" => {
                self.ledger.lost(
                    &method.origin,
                    "only `sticky cookie` is converted; see `hash` in the service's `balance`",
                );
                "round_robin".into()
            }
            "least_conn" | "random" => "least_requests".into(),
            "ip_hash" => {
                self.ledger.differs(
                    &method.origin,
                    "the full IPv4 address is hashed, not just the first three octets",
                );
                balance_by_hash("client_ip")
            }

            // What remains is `hash KEY`.
            _ => match values::key(method.arg(0)) {
                Some(key) => balance_by_hash(&key),
                None => {
                    self.ledger.lost(
                        &method.origin,
                        "unsupported hash key; falling back to round-robin load balancing",
                    );
                    "round_robin".into()
                }
            },
        }
    }
}

pub(super) fn active_servers<'a>(upstream: &Block<'a>) -> Vec<&'a Directive> {
    let servers = upstream.all("server").iter().copied();
    servers
        .filter(|server| !server.has_arg("down") && !server.has_arg("drain"))
        .collect()
}

/// Returns a name for the service of `requests`: a segment of their path, or a part of their host.
fn name_after_use<'r>(requests: &'r RequestSet<'_>) -> &'r str {
    let mut segments = requests.paths.start().split('/');
    if let Some(segment) = segments.find(|segment| segment.starts_with(char::is_alphabetic)) {
        return segment;
    }

    let host = requests
        .scope
        .one("server_name")
        .map_or("", |names| names.arg(0));
    if !host.starts_with(char::is_alphabetic) {
        return "app";
    }

    let domain = host.trim_start_matches("www.");
    domain.split('.').next().unwrap_or(domain)
}

pub(super) fn without_port(address: &str) -> &str {
    address.split(':').next().unwrap_or(address)
}

/// Whether an address has a name in DNS, which may stand for several servers.
pub(super) fn is_dns_name(address: &str) -> bool {
    let host = without_port(address);
    !["unix", "localhost"].contains(&host)
        && !host.starts_with('[')
        && host.parse::<Ipv4Addr>().is_err()
}
