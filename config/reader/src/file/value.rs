//! Reads simple values: keywords, names, addresses, and lists of them.

use super::{
    api::AfterSunset,
    endpoint::EndpointScheme,
    health::ProbeKeyword,
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    value_schema::{TextSchema, ValueSchema, join_with_or},
    variables,
};
use config::{
    AddressFamily, AdminRole, BanKeyKind, CertificateNameKind, ClientAuth, ClientNames,
    ConfigOrigin, EndpointProtocol, EntraCloud, ExternalAuthProtocol, FixedVerdict, Importance,
    KeyPart, LimitHeaderFormat, LimitMode, LookupFailure, MissingKeyPolicy, ModelApi, OtlpProtocol,
    PartitionPolicy, ProcessorFailure, ProcessorProtocol, ProxyProtocolVersion, QueryEncoding,
    QueueKind, RegionTier, RequestDetail, SecretPlace, ShownPart, StartTls, StrictScope,
    Strictness, TlsVersion, TokenAlgorithm, UnderscoreRule, UnknownFields, WebhookSender,
    allowances::NodeIdentity,
    names::is_valid_name,
    pattern::parse_key_part,
    problem::codes,
    source_text::{Span, Spanned},
    spelling::closest_match,
};
use ipnet::IpNet;
use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};
use strum::VariantNames;
use toml::de::DeValue;

/// Any string.
impl ConfigValue for SharedStr {
    fn schema() -> ValueSchema {
        ValueSchema::text("a string", "…")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        r.text(node, &Self::schema()).map(Arc::from)
    }
}

impl ConfigValue for bool {
    fn schema() -> ValueSchema {
        ValueSchema::Boolean
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::Boolean(value) => Some(*value),
            _ => r.wrong_type(node, &Self::schema()),
        }
    }
}

/// Reads an enum from keywords: those that it derives with `strum`, or those that are listed, in
/// the order in which messages show them. Keywords under `later` are reported as not available yet.
macro_rules! words {
    ($name:ident) => {
        impl ConfigValue for $name {
            fn schema() -> ValueSchema {
                ValueSchema::Keywords(Self::VARIANTS)
            }

            fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
                let text = r.text(node, &Self::schema())?;
                text.parse().ok().or_else(|| unknown_word(text, Self::VARIANTS, node.at, r))
            }
        }
    };
    ($name:ident { $($variant:ident = $word:literal),* $(,)? } $(later { $($later:literal),* })?) => {
        impl ConfigValue for $name {
            fn schema() -> ValueSchema {
                ValueSchema::Keywords(&[$($word),*])
            }

            fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
                let text = r.text(node, &Self::schema())?;
                match text {
                    $($word => return Some(Self::$variant),)*
                    $($($later)|* => {
                        let message = format!("`{text}` is not supported in this version of shoal");
                        r.problems.error(codes::NOT_IN_THIS_VERSION, node.at, message);
                        return None;
                    })?
                    _ => {}
                }
                unknown_word(text, &[$($word),*], node.at, r)
            }
        }
    };
}

pub(crate) fn unknown_word<T>(
    text: &str,
    words: &[&str],
    at: Span,
    r: &mut ConfigReader<'_>,
) -> Option<T> {
    let key = r.current_key();
    let near = closest_match(text, words.iter().copied())
        .map(|near| format!("; did you mean \"{near}\"?"))
        .unwrap_or_default();
    let expected = join_with_or(words.iter().map(|word| format!("\"{word}\"")));
    r.problems.error(
        codes::UNKNOWN_WORD,
        at,
        format!("`{key}` must be {expected}, not \"{text}\"{near}"),
    );

    None
}

words!(EndpointProtocol { Auto = "auto", H1 = "h1", H2 = "h2", Tcp = "tcp" });
words!(AfterSunset { Serve = "serve", Gone = "gone" });
words!(SecretPlace { Header = "header", Body = "body" });
words!(ModelApi);
words!(OtlpProtocol);
words!(ProbeKeyword);
words!(BanKeyKind { ClientIp = "client_ip", Client = "client" });
words!(ProcessorProtocol { Http = "http", ExtProc = "ext_proc" });
words!(ShownPart { None = "none", Head = "head", Body = "body" });
words!(ProcessorFailure { Refuse = "refuse", Pass = "pass" });
words!(LookupFailure { Refuse = "refuse", Pass = "pass" });
words!(QueueKind);
words!(RegionTier);
words!(ConfigOrigin { File = "file", Cluster = "cluster" });
words!(NodeIdentity { Azure = "azure", Kubernetes = "kubernetes", Clients = "clients", Tokens = "tokens" });
words!(ClientAuth { Required = "required", Optional = "optional", None = "none" });
words!(TlsVersion { Tls12 = "1.2", Tls13 = "1.3" });
/// How callers authenticate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ProviderKind {
    ApiKey,
    Jwt,
    Entra,
    Basic,
    External,
    Webhook,
    Mtls,
    Oidc,
    Introspection,
}
words!(ProviderKind {
    ApiKey = "api_key",
    Jwt = "jwt",
    Entra = "entra",
    Basic = "basic",
    External = "external",
    Webhook = "webhook",
    Mtls = "mtls",
    Oidc = "oidc",
    Introspection = "introspection"
});
words!(ClientNames { Records = "records", Separate = "separate" });
words!(RequestDetail { Path = "path", Method = "method", ClientIp = "client_ip" });
words!(CertificateNameKind { CommonName = "cn", Dns = "dns", Uri = "uri", Email = "email" });
words!(StartTls { Postgres = "postgres" });
words!(ProxyProtocolVersion { V1 = "v1", V2 = "v2" });
words!(WebhookSender {
    GitHub = "github",
    Stripe = "stripe",
    Standard = "standard",
    Slack = "slack",
    Shopify = "shopify",
});
words!(TokenAlgorithm {
    Rs256 = "RS256",
    Rs384 = "RS384",
    Rs512 = "RS512",
    Ps256 = "PS256",
    Ps384 = "PS384",
    Ps512 = "PS512",
    Es256 = "ES256",
    Es384 = "ES384",
    EdDsa = "EdDSA",
    Hs256 = "HS256",
    Hs384 = "HS384",
    Hs512 = "HS512",
});
words!(EntraCloud { Global = "global", UsGovernment = "us_government", China = "china" });
words!(ExternalAuthProtocol {
    Http = "http",
    Grpc = "grpc",
    EnvoyHttp = "envoy_http",
    Opa = "opa",
});

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SecretEncoding {
    Text,
    Base64,
}
words!(SecretEncoding { Text = "text", Base64 = "base64" });

words!(LimitHeaderFormat {
    Standard = "ratelimit",
    Seconds = "x-ratelimit",
    Epoch = "x-ratelimit-epoch",
    Kong = "kong",
});
words!(Importance {
    Critical = "critical",
    Normal = "normal",
    Low = "low",
    Background = "background",
});
words!(LimitMode { Enforce = "enforce", Shadow = "shadow" });
words!(MissingKeyPolicy { Share = "share", Skip = "skip", Refuse = "refuse" });
words!(EndpointScheme { Http = "http", Https = "https", H2c = "h2c", Tcp = "tcp", Tls = "tls" });
words!(AddressFamily { Auto = "auto", Ipv4 = "ipv4", Ipv6 = "ipv6", Both = "both" });

/// How a service's endpoints are discovered: by DNS addresses, SRV records or Kubernetes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LookupKind {
    Dns,
    Srv,
    Kubernetes,
}
words!(LookupKind { Dns = "dns", Srv = "srv", Kubernetes = "kubernetes" });

/// An HTTP version of a listener.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ListenerProtocol {
    H1,
    H2,
}
words!(ListenerProtocol { H1 = "h1", H2 = "h2" });

/// A built-in endpoint that a listener can serve, such as health checks or metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BuiltinPath {
    Health,
    Metrics,
    RateLimit,
    EnvoyRateLimit,
    Auth,
    Jwks,
}
words!(BuiltinPath {
    Health = "health",
    Metrics = "metrics",
    RateLimit = "ratelimit",
    Auth = "auth",
    Jwks = "jwks",
    EnvoyRateLimit = "envoy_ratelimit",
});
words!(FixedVerdict { Allow = "allow", Deny = "deny" });

/// Where a limit is counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LimitBackendKeyword {
    Memory,
    Redis,
}
words!(LimitBackendKeyword { Memory = "memory", Redis = "redis" });

/// Which nodes count a limit together.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LimitScopeKeyword {
    Node,
    Cluster,
}
words!(LimitScopeKeyword { Node = "node", Cluster = "cluster" } later { "region" });

words!(StrictScope { Region = "region", Cluster = "cluster" });
words!(PartitionPolicy { Share = "share", Keep = "keep", Local = "local", Deny = "deny" });

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum MetricsAccess {
    Token,
    Open,
}
words!(MetricsAccess { Token = "token", Open = "open" });
words!(AdminRole);

/// What happens to a request with an unusual path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum KeepOrReject {
    Keep,
    Reject,
}
words!(KeepOrReject { Keep = "keep", Reject = "reject" });

/// How a route treats the letter case of a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PathCase {
    Exact,
    Ignore,
    Keep,
}
words!(PathCase { Exact = "exact", Ignore = "ignore", Keep = "keep" });

/// What happens to `//` in a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DoubleSlashRule {
    Merge,
    Keep,
}
words!(DoubleSlashRule { Merge = "merge", Keep = "keep" });

words!(UnderscoreRule { Drop = "drop", Keep = "keep", Reject = "reject" });
words!(Strictness { Lenient = "lenient", Strict = "strict", None = "none" });
words!(QueryEncoding { Escaped = "escaped", Raw = "raw" });
words!(UnknownFields { Refuse = "refuse", Ignore = "ignore" });

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RedirectQueryRule {
    Keep,
    Drop,
}
words!(RedirectQueryRule { Keep = "keep", Drop = "drop" });

/// Version of the configuration format.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FormatVersion;

impl ConfigValue for FormatVersion {
    fn schema() -> ValueSchema {
        ValueSchema::Whole { min: 1, max: 1 }
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::Integer(number) if number.as_str() == "1" => Some(Self),
            DeValue::Integer(number) => {
                r.problems.error(
                    codes::VERSION,
                    node.at,
                    format!("unsupported configuration format version {number} (expected 1)"),
                );
                None
            }
            _ => r.wrong_type(node, &Self::schema()),
        }
    }
}

/// A name that appears in metrics and URLs.
#[derive(Clone, Debug)]
pub(crate) struct ConfigName(pub(crate) Arc<str>);

impl ConfigName {
    pub(crate) fn report_invalid(text: &str, at: Span, r: &mut ConfigReader<'_>) {
        r.problems
            .error(codes::BAD_NAME, at, format!("invalid name `{text}`"))
            .help("use up to 128 letters, digits, `-`, `_`, `.` and `~`");
    }
}

impl ConfigValue for ConfigName {
    fn schema() -> ValueSchema {
        ValueSchema::Text(TextSchema {
            what: "a name",
            example: "orders",
            pattern: Some("^[A-Za-z0-9._~-]{1,128}$"),
        })
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        if !is_valid_name(text) {
            Self::report_invalid(text, node.at, r);
            return None;
        }
        Some(Self(text.into()))
    }
}

impl ConfigValue for IpNet {
    fn schema() -> ValueSchema {
        ValueSchema::text("a network", "10.0.0.0/8")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        match config::networks::parse_one(text) {
            Some(network) if network.trunc() == network => Some(network),
            Some(network) => {
                r.problems
                    .error(
                        codes::BAD_NETWORK,
                        node.at,
                        format!("`{text}` has host bits set"),
                    )
                    .help(format!(
                        "use {} for the network or {} for the single address",
                        network.trunc(),
                        network.addr()
                    ));

                None
            }
            None => {
                r.problems
                    .error(
                        codes::BAD_NETWORK,
                        node.at,
                        format!("invalid network `{text}`"),
                    )
                    .help("use CIDR notation, for example 10.0.0.0/8 or 2001:db8::/32");

                None
            }
        }
    }
}

impl ConfigValue for SocketAddr {
    fn schema() -> ValueSchema {
        ValueSchema::text("an address and port", "127.0.0.1:8080")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        if let Ok(address) = text.parse() {
            return Some(address);
        }

        let port = text
            .rsplit_once(':')
            .and_then(|(_, port)| port.parse::<u16>().ok());
        let port = port.map_or("8080".to_string(), |port| port.to_string());
        r.problems
            .error(
                codes::BAD_ADDRESS,
                node.at,
                format!("invalid listen address `{text}`"),
            )
            .help(format!(
                "use 127.0.0.1:{port} for loopback only, 0.0.0.0:{port} for all interfaces, or \
                 [::]:{port} for all IPv6 interfaces"
            ));

        None
    }
}

/// Address of a DNS server. The default port is 53.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DnsServer(pub(crate) SocketAddr);

impl ConfigValue for DnsServer {
    fn schema() -> ValueSchema {
        ValueSchema::text("an address and port", "10.0.0.10:53")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        let address = text
            .parse()
            .ok()
            .or_else(|| text.parse().ok().map(|ip: IpAddr| SocketAddr::new(ip, 53)));
        let usable =
            address.filter(|address| address.port() != 0 && !address.ip().is_unspecified());
        if usable.is_none() {
            r.problems
                .error(
                    codes::BAD_ADDRESS,
                    node.at,
                    format!("invalid DNS server address `{text}`"),
                )
                .help(
                    "use an IP address, for example 10.0.0.10:53 or [2001:db8::10]:53; host names \
                     are not resolved here",
                );
        }

        usable.map(Self)
    }
}

impl ConfigValue for KeyPart {
    fn schema() -> ValueSchema {
        ValueSchema::Text(TextSchema {
            what: "a key",
            example: "client_ip",
            pattern: Some("^(client_ip|client|api_key|host|route|(header|cookie|path|claim):.+)$"),
        })
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        match parse_key_part(text, &mut r.header_names) {
            Ok(part) => Some(part),
            Err(error) => r.report(error, node.at, text),
        }
    }
}

/// A list whose entries keep their locations. An invalid entry does not prevent the others from
/// being read.
pub(crate) type SpannedList<T> = Vec<Spanned<T>>;

impl<T: ConfigValue> ConfigValue for SpannedList<T> {
    fn schema() -> ValueSchema {
        ValueSchema::list(T::schema())
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let DeValue::Array(entries) = node.value else {
            return r.wrong_type(node, &Self::schema());
        };

        let mut list = Vec::with_capacity(entries.len());
        for entry in entries {
            let at = r.span(entry.span());
            list.extend(
                variables::read::<T>(
                    TomlNode {
                        value: entry.get_ref(),
                        at,
                    },
                    r,
                )
                .map(|value| Spanned { value, at }),
            );
        }

        Some(list)
    }
}

/// One value or a list of values.
#[derive(Clone, Debug)]
pub(crate) struct OneOrMany<T>(pub(crate) SpannedList<T>);

impl<T: ConfigValue> ConfigValue for OneOrMany<T> {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![T::schema(), ValueSchema::list(T::schema())])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::Array(_) => SpannedList::read(node, r).map(Self),
            _ => T::read(node, r).map(|value| Self(vec![Spanned { value, at: node.at }])),
        }
    }
}

/// A table whose keys are chosen by the operator. Entries are in the order of the file.
#[derive(Clone, Debug)]
pub(crate) struct SpannedMap<T>(pub(crate) Vec<(Spanned<Arc<str>>, Spanned<T>)>);

impl<T: ConfigValue> ConfigValue for SpannedMap<T> {
    fn schema() -> ValueSchema {
        ValueSchema::Map(Box::new(T::schema()))
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let DeValue::Table(table) = node.value else {
            return r.wrong_type(node, &Self::schema());
        };

        let mut named = Vec::with_capacity(table.len());
        for (key, value) in table {
            let name = Spanned {
                value: Arc::from(&**key.get_ref()),
                at: r.span(key.span()),
            };

            let at = r.span(value.span());
            let value = r.with_key(&name, |r| {
                variables::read::<T>(
                    TomlNode {
                        value: value.get_ref(),
                        at,
                    },
                    r,
                )
            });
            named.extend(value.map(|value| (name, Spanned { value, at })));
        }

        // A table takes kilobytes, and this sort needs no room for copies of them.
        named.sort_by_cached_key(|(name, _)| name.at);
        Some(Self(named))
    }
}
