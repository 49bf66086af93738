//! The table `[[tunnel]]`. It is read into the table of a route, so that the same code checks both.

use super::{
    DeadlinesOverride, RetryOverride, RouteTable, SplitTable,
    auth::AuthChoice,
    expression::ConditionText,
    quantity::{BoundedInt, DurationOrNone},
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    section::section,
    text::MatchText,
    value::{ConfigName, OneOrMany, SpannedList},
    value_schema::ValueSchema,
};
use config::{
    HostPattern, KeyPart, Requirements, StartTls, TunnelHandshake, TunnelKind, pattern,
    problem::codes, source_text::Spanned,
};
use ipnet::IpNet;
use std::{sync::Arc, time::Duration};
use toml::de::{DeTable, DeValue};

/// Each host takes as much memory as a route.
const HOSTS_MAX: usize = 256;

/// RFC 7301, section 3.1.
const ALPN_NAME_MAX: usize = 255;

section! {
    /// A tunnel: which connections it takes, and where they are relayed.
    TunnelTable {
        /// Name of the tunnel in metrics, logs and the admin API, where it is listed among the
        /// routes. Default: derived from `listen` and `host`.
        id: ConfigName,
        /// Names of the listeners whose connections the tunnel takes.
        listen: OneOrMany<SharedStr> = required,
        /// TLS server names (SNI) that the tunnel takes, such as `db.example.com` or
        /// `*.example.com`. Other names go to routes. If absent, the tunnel takes the whole
        /// listener, except for the names of other tunnels.
        host: OneOrMany<TunnelHost>,
        /// Whether TLS is relayed without being decrypted, so that the endpoint presents its own
        /// certificate. Otherwise a listener with `tls` terminates it.
        passthrough: bool = false,
        /// Protocols that callers may choose by ALPN where shoal terminates TLS, such as `"h2"` for
        /// gRPC, the preferred one first. `tls://` endpoints are offered the chosen one.
        alpn: SpannedList<SharedStr> = [],
        /// The protocol in which callers ask for TLS before their handshake. Callers that begin with
        /// TLS are taken too.
        starttls: StartTls,
        /// Name of the service to which connections are relayed. A tunnel has either `service` or
        /// `split`.
        service: SharedStr,
        /// Splits connections between several services by weight.
        split: SpannedList<SplitTable>,
        /// Key that keeps each caller on the same service of a `split`, such as `client_ip`.
        /// Default: each connection is assigned at random.
        sticky: KeyPart,
        /// Limits, written as for a route. A rate counts new connections, and a concurrency limit
        /// open ones.
        limit: OneOrMany<SharedStr> as Limit = [],
        /// Providers of type `mtls`, one of which must accept the caller's certificate, or
        /// `"none"`. Default: as for a route.
        auth: AuthChoice,
        /// Scopes that the client of the certificate must have.
        scopes: Requirements = [],
        /// [Conditions](rules.md) on the caller's address, server name and certificate, in addition
        /// to those in `[defaults]`.
        require: OneOrMany<ConditionText> = [],
        /// IP allowlist: networks that may connect. If empty, all networks may.
        allow: SpannedList<IpNet> = [],
        /// IP denylist: networks that may not connect. Takes precedence over `allow`.
        deny: SpannedList<IpNet> = [],
        /// Whether the tunnel's `deny` and `scopes` add to those of `[defaults]`. If `false`, they
        /// replace them.
        inherit: bool = true,
        /// Timeouts that override those of the service.
        deadlines: TunnelDeadlines,
        /// Retry settings that override those of the service.
        retry: TunnelRetry,
        /// Whether each connection is written to the access log when it ends.
        access_log: bool = true,
    }
}

section! {
    /// Timeouts of a tunnel.
    TunnelDeadlines {
        /// Maximum age of a connection. `"none"` turns the service's timeout off.
        total: DurationOrNone as LongTime,
        /// Timeout for establishing a connection to an endpoint.
        connect: Duration,
        /// Maximum time without data in either direction, or `"none"`. Default: one hour, unless
        /// the service sets it.
        idle: DurationOrNone,
    }
}

section! {
    /// Retries of a tunnel.
    TunnelRetry {
        /// Maximum number of further endpoints that are tried if connecting fails.
        max: BoundedInt<0, 10>,
    }
}

#[derive(Clone, Debug)]
pub(crate) struct TunnelHost(HostPattern);

impl ConfigValue for TunnelHost {
    fn schema() -> ValueSchema {
        ValueSchema::text("a server name", "db.example.com")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        let is_address = text.starts_with('[') || text.parse::<std::net::IpAddr>().is_ok();
        match pattern::parse_host(text) {
            Ok(host) if host != HostPattern::Any && !is_address => Some(Self(host)),
            _ => {
                let help = "use a DNS name without a port, such as \"db.example.com\" or \
                            \"*.example.com\", or remove `host` to take the whole listener";
                r.problems
                    .error(
                        codes::BAD_HOST,
                        node.at,
                        format!("invalid server name `{text}`"),
                    )
                    .help(help);
                None
            }
        }
    }
}

/// A `[[tunnel]]` as the table of a route.
#[derive(Clone, Debug)]
pub(crate) struct TunnelRoute(pub(crate) RouteTable);

impl ConfigValue for TunnelRoute {
    fn schema() -> ValueSchema {
        TunnelTable::schema()
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let tunnel = TunnelTable::read(node, r)?;

        let mut any_path = DeTable::new();
        any_path.insert(
            toml::Spanned::new(0..0, "match".into()),
            toml::Spanned::new(0..0, DeValue::String("/**".into())),
        );
        let mut route: RouteTable = r.read_generated(&DeValue::Table(any_path), node.at);

        let template = route.r#match.take().expect("it was generated");
        route.r#match = matches(&tunnel, template, r);
        fill(&mut route, tunnel, r);
        Some(Self(route))
    }
}

/// Returns one match for each host. `None` after an error in what the tunnel takes.
fn matches(
    tunnel: &TunnelTable,
    template: Spanned<MatchText>,
    r: &mut ConfigReader<'_>,
) -> Option<Spanned<MatchText>> {
    let listen = tunnel.listen.as_ref()?;
    if !tunnel.meta.has_valid(&["listen", "host", "passthrough"]) {
        return None;
    }
    if listen.0.is_empty() {
        r.problems
            .error(codes::EMPTY, listen.at, "`listen` must name a listener")
            .help("add the name of a [listen.NAME]");
        return None;
    }

    let listeners: Vec<&str> = listen.0.iter().map(|name| &*name.value).collect();
    let start = format!("tunnel {}", listeners.join(","));
    let kind = if tunnel.passthrough.value {
        TunnelKind::Passthrough
    } else {
        TunnelKind::Plain
    };
    let handshake = handshake(tunnel, r).map(Arc::new);
    let match_of = |host: &HostPattern, at| {
        let mut value = template.value.clone();
        value.text = Arc::from(format!("{start} {host}").trim_end());
        value.parsed.host = host.clone();
        value.parsed.tunnel = Some(kind);
        value.parsed.handshake.clone_from(&handshake);
        Spanned { value, at }
    };

    let Some(hosts) = &tunnel.host else {
        return Some(match_of(&HostPattern::Any, listen.at));
    };
    if !(1..=HOSTS_MAX).contains(&hosts.0.len()) {
        let message = format!("`host` must have 1 to {HOSTS_MAX} entries");
        r.problems
            .error(codes::OUT_OF_RANGE, hosts.at, message)
            .help("remove `host` to take the whole listener, or use a wildcard");
        return None;
    }

    let mut list: Vec<Spanned<MatchText>> = Vec::new();
    for host in &hosts.0 {
        if list.iter().all(|known| known.parsed.host != host.0) {
            list.push(match_of(&host.0, host.at));
        }
    }

    let mut first = list[0].clone();
    if list.len() > 1 {
        first.value.list = list;
    }
    Some(first)
}

fn handshake(tunnel: &TunnelTable, r: &mut ConfigReader<'_>) -> Option<TunnelHandshake> {
    let mut alpn: Vec<Arc<str>> = Vec::new();
    for name in tunnel.alpn.iter() {
        if !(1..=ALPN_NAME_MAX).contains(&name.value.len()) {
            let message = format!("a name in `alpn` must have 1 to {ALPN_NAME_MAX} bytes");
            r.problems
                .error(codes::OUT_OF_RANGE, name.at, message)
                .help("use a name such as \"h2\" or \"mqtt\"");
        }
        alpn.push(Arc::clone(&name.value));
    }

    if tunnel.passthrough.value && !alpn.is_empty() {
        let message = "`alpn` has no effect with `passthrough`, where the endpoint chooses";
        r.problems
            .error(codes::NOT_FOR_TUNNELS, tunnel.alpn.at, message)
            .help("remove `alpn`");
    }

    // PostgreSQL's clients insist on this name if they begin with TLS.
    let starttls = tunnel.starttls.as_ref().map(|written| written.value);
    if starttls == Some(StartTls::Postgres) && alpn.is_empty() && !tunnel.passthrough.value {
        alpn.push("postgresql".into());
    }

    (starttls.is_some() || !alpn.is_empty()).then_some(TunnelHandshake { alpn, starttls })
}

/// Moves the keys that a tunnel has in common with a route.
fn fill(route: &mut RouteTable, tunnel: TunnelTable, r: &mut ConfigReader<'_>) {
    let shared = [
        "listen",
        "limit",
        "auth",
        "scopes",
        "require",
        "allow",
        "deny",
        "access_log",
    ];
    route.meta.take_over(&tunnel.meta, &shared);

    if let Some(listen) = tunnel.listen {
        route.listen = Spanned {
            value: listen.value.0,
            at: listen.at,
        };
    }
    route.id = tunnel.id;
    route.service = tunnel.service;
    route.split = tunnel.split;
    route.sticky = tunnel.sticky;
    route.limit = tunnel.limit;
    route.auth = tunnel.auth;
    route.scopes = tunnel.scopes;
    route.require = tunnel.require;
    route.allow = tunnel.allow;
    route.deny = tunnel.deny;
    route.inherit = tunnel.inherit;
    route.access_log = tunnel.access_log;

    route.deadlines = tunnel.deadlines.map(|Spanned { value, at }| Spanned {
        value: DeadlinesOverride {
            total: value.total,
            connect: value.connect,
            first_byte: None,
            idle: value.idle,
            meta: value.meta,
        },
        at,
    });
    route.retry = tunnel.retry.map(|Spanned { value, at }| Spanned {
        value: RetryOverride {
            max: value.max,
            meta: value.meta,
            ..r.read_empty_table(at)
        },
        at,
    });
}

impl RouteTable {
    /// Whether the table was written as a `[[tunnel]]`, with a valid `listen` and `host`.
    pub(crate) fn is_tunnel(&self) -> bool {
        let written = self.r#match.as_ref();
        written.is_some_and(|written| written.parsed.tunnel.is_some())
    }
}
