//! Converts the directives of a `stream` server into the keys of a tunnel and of its service.

use crate::convert::{
    nginx::{
        Converter,
        locations::Location,
        proxy::Destination,
        requests::RequestSet,
        scope::Scope,
        services::{active_servers, is_dns_name, without_port},
        syntax::Directive,
        values::{self, Variables},
    },
    toml_text::{Keys, duration, one_or_many, text},
};
use serde_json::{Map, Value, json};
use std::rc::Rc;

const ACCESS: [&str; 2] = ["allow", "deny"];

const ONLY_OF_DEFAULT: &str = "shoal enforces this for the server's names, whereas nginx only \
                               enforces it in the port's default server";

impl<'a> Converter<'a> {
    /// Returns the keys of a tunnel that relays to `address`, the resolved argument of `pass`.
    /// `default` is the default server of its listener.
    pub(super) fn relay_keys(
        &mut self,
        server: &Scope<'a>,
        default: &Scope<'a>,
        pass: &Directive,
        address: &str,
    ) -> Keys {
        let mut keys = Keys::new();
        if let Some(service) = self.define_stream_service(server, pass, address) {
            keys.push(("service", service.into()));
        }

        keys.extend(self.stream_networks(server, default));
        let limits = self.stream_limits(server, default);
        if !limits.is_empty() {
            keys.push(("limit", one_or_many(limits)));
        }

        let connect = self.stream_timeout(server, "proxy_connect_timeout", 60_000);
        let idle = self.stream_timeout(server, "proxy_timeout", 600_000);
        keys.push(("deadlines", json!({ "connect": connect, "idle": idle })));

        // Unlike `http`, `stream` has no log by default.
        match server.enabled("access_log") {
            Some(log) => self.ledger.converted(&log.origin),
            None => keys.push(("access_log", false.into())),
        }

        keys
    }

    /// Returns the time of the directive `name`, or else nginx's default.
    pub(crate) fn stream_timeout(
        &mut self,
        server: &Scope<'a>,
        name: &str,
        default_ms: u64,
    ) -> Value {
        let Some(directive) = server.one(name) else {
            return duration(default_ms);
        };
        let Some(time) = values::milliseconds(directive.arg(0)).filter(|time| *time > 0) else {
            let how = "this timeout is 0 or cannot be parsed, so nginx's default is used instead";
            self.ledger.differs(&directive.origin, how);
            return duration(default_ms);
        };

        self.ledger.converted(&directive.origin);
        duration(time)
    }

    /// Returns `allow` or `deny`. nginx checks the address before it reads the server name, so the
    /// rules of the `default` server hold for all names. Those of another server were meant to
    /// protect it, so they are not dropped either.
    fn stream_networks(&mut self, server: &Scope<'a>, default: &Scope<'a>) -> Keys {
        let own = server.all(&ACCESS);
        let mut rules = default.all(&ACCESS);
        for line in own.iter().chain(&rules) {
            self.ledger.converted(&line.origin);
        }

        if let Some(first) = own.first()
            && !are_same(&own, &rules)
        {
            if rules.is_empty() {
                self.ledger.differs(&first.origin, ONLY_OF_DEFAULT);
                rules = own;
            } else {
                self.ledger.close(
                    &first.origin,
                    "nginx applies the rules of the port's default server instead of these; give \
                     both servers the same rules",
                );
            }
        }

        self.network_keys(&connections_of(server), &rules)
            .unwrap_or_else(|| vec![("deny", json!(["0.0.0.0/0", "::/0"]))])
    }

    /// Returns the limits of the `default` server, which nginx applies to all names, and those of
    /// `server`.
    fn stream_limits(&mut self, server: &Scope<'a>, default: &Scope<'a>) -> Vec<Value> {
        let mut limits = self.limits(&connections_of(default));

        let own = server.all(&["limit_conn"]);
        if let Some(first) = own.first()
            && !are_same(&own, &default.all(&["limit_conn"]))
        {
            self.ledger.differs(&first.origin, ONLY_OF_DEFAULT);
            for limit in self.limits(&connections_of(server)) {
                if !limits.contains(&limit) {
                    limits.push(limit);
                }
            }
        }

        limits
    }

    /// Defines the service for an address or an `upstream`, and returns its name.
    fn define_stream_service(
        &mut self,
        server: &Scope<'a>,
        pass: &Directive,
        address: &str,
    ) -> Option<String> {
        let upstream = self.upstreams.get(&address.to_ascii_lowercase());
        let is_upstream = upstream.is_some();
        let endpoints: Vec<String> = match upstream {
            Some((_, block)) => active_servers(block)
                .iter()
                .map(|server| Variables::default().resolve(server.arg(0)))
                .collect(),
            None => vec![address.into()],
        };

        let tls = server.enabled("proxy_ssl");
        if let Some(why) = why_unusable(&endpoints, tls.is_some()) {
            self.ledger.close_always(&pass.origin, why);
            return None;
        }

        let connections = connections_of(server);
        let destination = Destination {
            scheme: if tls.is_some() { "tls" } else { "tcp" },
            authority: address,
            uri: "",
        };
        let mut keys = self.endpoint_keys(&connections, &destination);
        if endpoints
            .iter()
            .any(|it| is_socket(it) || it.contains("${"))
        {
            keys.push(("protocol", "tcp".into()));
        }

        if let Some(tls) = tls {
            self.ledger.converted(&tls.origin);
            let table = self.stream_service_tls(&connections, tls, is_upstream.then_some(address));
            if !table.is_empty() {
                keys.push(("tls", table.into()));
            }
        }
        keys.extend(self.sent_proxy_header(server));

        let name = service_name(address, is_upstream);
        Some(self.output.define("service", &name, keys))
    }

    fn stream_service_tls(
        &mut self,
        connections: &RequestSet<'a>,
        proxy_ssl: &Directive,
        upstream_name: Option<&str>,
    ) -> Map<String, Value> {
        let mut table = self.service_tls(connections, proxy_ssl);

        // By default, nginx expects the name in `proxy_pass`, not that of the server it has chosen.
        if let Some(verify) = connections.scope.enabled("proxy_ssl_verify") {
            self.ledger.converted(&verify.origin);
            if let Some(name) = upstream_name
                && connections.scope.one("proxy_ssl_name").is_none()
            {
                table.insert("server_name".into(), text(name));
            }
        }

        table
    }

    fn sent_proxy_header(&mut self, server: &Scope<'a>) -> Option<(&'static str, Value)> {
        let directive = server.enabled("proxy_protocol")?;
        self.ledger.converted(&directive.origin);

        let version = if directive.arg(0) == "v2" { "v2" } else { "v1" };
        Some(("proxy_protocol", version.into()))
    }
}

/// Returns all connections of `server`, in the form that the code for locations takes.
fn connections_of<'a>(server: &Scope<'a>) -> RequestSet<'a> {
    RequestSet::new(&Rc::new(Location::for_server(server)), Variables::default())
}

fn are_same(one: &[&Directive], other: &[&Directive]) -> bool {
    one.len() == other.len()
        && (one.iter().zip(other)).all(|(a, b)| a.name() == b.name() && a.args == b.args)
}

fn is_socket(address: &str) -> bool {
    address.starts_with("unix:")
}

fn why_unusable(endpoints: &[String], is_tls: bool) -> Option<&'static str> {
    // An environment variable at the end is taken to include the port.
    let has_port = |address: &String| {
        let port = address.rsplit_once(':').map(|(_, port)| port);
        address.ends_with('}') || port.is_some_and(|port| port.parse::<u16>().is_ok())
    };

    if endpoints.is_empty() {
        Some("the `upstream` has no server that is not `down`")
    } else if is_tls && endpoints.iter().any(|it| is_socket(it)) {
        Some("shoal does not use TLS on Unix sockets")
    } else if endpoints.iter().all(|it| is_socket(it) || has_port(it)) {
        None
    } else {
        Some("expected the name of an `upstream`, or addresses with a port")
    }
}

fn service_name(address: &str, is_upstream: bool) -> String {
    if is_socket(address) {
        address.rsplit('/').next().unwrap_or(address).into()
    } else if is_upstream || is_dns_name(address) {
        without_port(address).into()
    } else {
        format!("tcp {address}")
    }
}
