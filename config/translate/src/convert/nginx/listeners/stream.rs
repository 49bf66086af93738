//! Converts the `listen` directives of a `stream` block into the listeners of tunnels.

use super::{Listener, Socket, bound_addresses, socket_at};
use crate::convert::{
    nginx::{Converter, scope::Scope, syntax::Directive, values::Variables},
    toml_text::text,
};
use serde_json::{Value, json};

/// The maximum number of ports in a range. Each becomes a listener.
const RANGE_PORTS_MAX: usize = 128;

impl<'a> Converter<'a> {
    /// Converts the `listen` directives of all servers of a `stream` block into listeners.
    pub(crate) fn stream_listeners(
        &mut self,
        servers: &[Scope<'a>],
        closing_reasons: &mut [Vec<String>],
    ) -> Vec<Listener> {
        let mut sockets = Vec::new();
        for (index, server) in servers.iter().enumerate() {
            for &listen in server.own_block().all("listen") {
                for (address, port) in self.tcp_addresses(listen) {
                    socket_at(&mut sockets, &address, &port).add_server(
                        index,
                        server,
                        Some(listen),
                    );
                }
            }
        }

        self.joined_sockets(sockets, servers, closing_reasons)
            .into_iter()
            .map(|socket| self.stream_listener(socket, servers, closing_reasons))
            .collect()
    }

    /// Returns each address and port that `listen` binds, if shoal can listen there.
    fn tcp_addresses(&mut self, listen: &Directive) -> Vec<(String, String)> {
        let written = Variables::default().resolve(listen.arg(0));
        if listen.has_arg("udp") {
            let what = "shoal does not proxy UDP, so this port is not served";
            self.ledger.lost(&listen.origin, what);
            return Vec::new();
        }
        if written.starts_with("unix:") {
            let what = "shoal only listens on TCP, not on Unix sockets";
            self.ledger.lost(&listen.origin, what);
            return Vec::new();
        }

        let (address, ports) = written.rsplit_once(':').unwrap_or(("*", &written));
        let Some(ports) = ports_of(ports) else {
            let why = format!(
                "expected a port, or a range of at most {RANGE_PORTS_MAX} ports; this address is \
                 not served"
            );
            self.ledger.close_always(&listen.origin, &why);
            self.output.omit_tunnel(&self.ledger.take_reasons());
            return Vec::new();
        };

        self.ledger.converted(&listen.origin);
        let mut all = Vec::new();
        for port in ports {
            for address in bound_addresses(address, listen) {
                all.push((address.into(), port.clone()));
            }
        }

        all
    }

    fn stream_listener(
        &mut self,
        socket: Socket<'a>,
        servers: &[Scope<'a>],
        closing_reasons: &mut [Vec<String>],
    ) -> Listener {
        // nginx reads the PROXY header and the ClientHello before it knows another server.
        let default = socket.default.unwrap_or_default();
        let server = &servers[default];
        let mut keys = self.bind_and_tls(&socket, servers, closing_reasons);

        if let Some(listen) = socket.proxy_protocol {
            let senders = self.proxy_header_senders(listen, &socket, servers, closing_reasons);
            keys.push(("proxy_protocol", senders));
        }

        let hello_timeout = if socket.is_tls {
            Some(self.stream_timeout(server, "ssl_handshake_timeout", 60_000))
        } else if server.enabled("ssl_preread").is_some() {
            Some(self.stream_timeout(server, "preread_timeout", 30_000))
        } else {
            None
        };
        keys.extend(hello_timeout.map(|time| ("bounds.tls_handshake", time)));

        let kind = if socket.is_tls { "tls" } else { "tcp" };
        let name = format!("{kind} {}", socket.port);
        Listener {
            name: self.output.define("listen", &name, keys),
            servers: socket.servers,
            default,
            is_tls: socket.is_tls,
            port: socket.port,
        }
    }

    /// Returns the networks that have to send a PROXY header on a socket.
    fn proxy_header_senders(
        &mut self,
        listen: &Directive,
        socket: &Socket<'a>,
        servers: &[Scope<'a>],
        closing_reasons: &mut [Vec<String>],
    ) -> Value {
        let mut senders = Vec::new();
        for trusted in servers[socket.default.unwrap_or_default()].all(&["set_real_ip_from"]) {
            if trusted.arg(0) != "unix:" {
                self.ledger.converted(&trusted.origin);
                senders.push(text(&Variables::default().resolve(trusted.arg(0))));
            }
        }

        if !senders.is_empty() {
            self.ledger.differs(
                &listen.origin,
                "only the networks of `set_real_ip_from` send a PROXY protocol header; other \
                 callers connect without one",
            );
            return senders.into();
        }

        self.ledger.differs(
            &listen.origin,
            "the PROXY protocol header is only read from networks in `proxy_protocol`, so list \
             your load balancer there; its address is always used as the client IP",
        );

        let has_address_rules = socket.servers.iter().any(|&index| {
            let rules = servers[index].all(&["allow", "deny", "limit_conn"]);
            !rules.is_empty()
        });
        if has_address_rules {
            self.ledger.close_always(
                &listen.origin,
                "without `set_real_ip_from`, nginx applies `allow`, `deny` and `limit_conn` to the \
                 sender of the PROXY protocol header, whereas shoal uses the address in the header",
            );

            let reasons = self.ledger.take_reasons();
            for &index in &socket.servers {
                closing_reasons[index].extend_from_slice(&reasons);
            }
        }

        json!(["127.0.0.1"])
    }
}

/// Reads a port, a range such as `9000-9009`, or an environment variable.
fn ports_of(written: &str) -> Option<Vec<String>> {
    if written.starts_with("${") {
        return Some(vec![written.into()]);
    }

    let (first, last) = written.split_once('-').unwrap_or((written, written));
    let range = first.parse::<u16>().ok()?..=last.parse().ok()?;
    let is_valid = *range.start() > 0 && (1..=RANGE_PORTS_MAX).contains(&range.len());
    is_valid.then(|| range.map(|port| port.to_string()).collect())
}
