//! Host names, and addresses of endpoints.

use super::{
    EndpointTable,
    kubernetes::{PortChoice, parse_service},
    reader::{ConfigReader, ConfigValue, TomlNode},
    value_schema::{TextSchema, ValueSchema},
};
use config::{
    KubernetesService, KubernetesServicePort,
    allowances::NodeIdentity,
    hosts::{is_endpoint_host, is_lookup_name},
    problem::codes,
    source_text::Spanned,
};
use http::HeaderValue;
use std::{ops::Range, sync::Arc};
use toml::de::DeValue;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EndpointScheme {
    Http,
    Https,
    H2c,
    Tcp,
    Tls,
}

impl EndpointScheme {
    pub(crate) fn has_tls(self) -> bool {
        matches!(self, Self::Https | Self::Tls)
    }

    /// Whether only tunnels can use such an endpoint.
    pub(crate) fn is_for_tunnels(self) -> bool {
        matches!(self, Self::Tcp | Self::Tls)
    }
}

/// The parts of `http://host:port`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct EndpointUrl {
    pub(crate) scheme: EndpointScheme,
    pub(crate) host: Arc<str>,
    pub(crate) port: u16,
}

const FORM: &str = "use http://host:port, https://host:port, h2c://host:port, unix:/path or \
                    k8s://name.namespace:port; for a tunnel, tcp://host:port or tls://host:port";

/// The maximum length of a Unix socket's path, in bytes. `sun_path` has 104 bytes on macOS and 108
/// on Linux, with a zero at the end.
const SOCKET_PATH_MAX: usize = 103;

impl EndpointUrl {
    /// Parses an endpoint URL such as `http://host:port`. On failure, returns the range of the
    /// string that is wrong, and what was expected.
    fn parse(text: &str) -> Result<Self, (Range<usize>, &'static str)> {
        let (scheme, rest) = text.split_once("://").ok_or((0..text.len(), FORM))?;
        let (scheme, port) = match scheme {
            "http" => (EndpointScheme::Http, 80),
            "https" => (EndpointScheme::Https, 443),
            "h2c" => (EndpointScheme::H2c, 80),
            "tcp" => (EndpointScheme::Tcp, 0),
            "tls" => (EndpointScheme::Tls, 0),
            _ => return Err((0..scheme.len(), FORM)),
        };

        let at = text.len() - rest.len();
        let (text, rest) = text
            .strip_suffix('/')
            .zip(rest.strip_suffix('/'))
            .unwrap_or((text, rest));
        if let Some(end) = rest.rfind('@') {
            return Err((
                at..at + end + 1,
                "remove the credentials, and set the `authorization` header in a route's \
                 `request.set` instead",
            ));
        }

        if let Some(slash) = rest.find(['/', '?', '#']) {
            return Err((
                at + slash..text.len(),
                "remove the path from the endpoint, and set the service's `base_path` instead",
            ));
        }

        let (host, port) = match rest.rsplit_once(':') {
            Some((host, _)) if host.contains(':') && !host.ends_with(']') => (rest, port),
            Some((host, digits)) => {
                let valid = digits
                    .parse::<u16>()
                    .ok()
                    .filter(|port| *port > 0 && digits.bytes().all(|b| b.is_ascii_digit()));
                (
                    host,
                    valid.ok_or((
                        text.len() - digits.len()..text.len(),
                        "the port must be a number from 1 to 65535",
                    ))?,
                )
            }
            None => (rest, port),
        };

        if port == 0 {
            return Err((0..text.len(), "add the port, as in tcp://10.0.0.5:5432"));
        }
        if !is_endpoint_host(host) {
            return Err((
                at..at + host.len(),
                "the host must be a DNS name, an IPv4 address, or an IPv6 address in brackets",
            ));
        }

        let host = host
            .trim_start_matches('[')
            .trim_end_matches(']')
            .to_ascii_lowercase();

        Ok(Self {
            scheme,
            host: host.into(),
            port,
        })
    }
}

/// What an endpoint's URL leads to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum EndpointTarget {
    Url(EndpointUrl),
    /// The path of a Unix socket, written `unix:/path`.
    Socket(Arc<str>),
    /// `k8s://name.namespace:port`: the pods of a Kubernetes Service.
    Pods(KubernetesService, KubernetesServicePort),
}

impl EndpointTarget {
    fn parse(text: &str) -> Result<Self, (Range<usize>, &'static str)> {
        const SCHEME: &str = "k8s://";

        if let Some(written) = text.strip_prefix("unix:") {
            let path = written.strip_prefix("//").unwrap_or(written);
            let is_valid = path.starts_with('/')
                && path.len() <= SOCKET_PATH_MAX
                && !path.contains(char::is_control);
            let right =
                "use an absolute socket path of up to 103 bytes, for example unix:/run/app.sock";
            return is_valid
                .then(|| Self::Socket(path.into()))
                .ok_or((0..text.len(), right));
        }

        let Some(rest) = text.strip_prefix(SCHEME) else {
            return EndpointUrl::parse(text).map(Self::Url);
        };

        let (name, port) = rest.split_once(':').unwrap_or((rest, "80"));
        let at = SCHEME.len();
        let service = parse_service(name).ok_or((
            at..at + name.len(),
            "use k8s://name.namespace:port, with the name and namespace of a Kubernetes Service",
        ))?;

        let wrong_port = || {
            (
                text.len() - port.len()..text.len(),
                "use the number or name of one of the Service's ports",
            )
        };

        Ok(Self::Pods(
            service,
            PortChoice::parse(port).ok_or_else(wrong_port)?.0,
        ))
    }

    pub(crate) fn scheme(&self) -> Option<EndpointScheme> {
        match self {
            Self::Url(url) => Some(url.scheme),
            Self::Socket(_) | Self::Pods(..) => None,
        }
    }

    pub(crate) fn is_h2c(&self) -> bool {
        self.scheme() == Some(EndpointScheme::H2c)
    }

    /// Whether two endpoint URLs lead to the same endpoints, whatever their schemes are.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Url(one), Self::Url(other)) => {
                (&one.host, one.port) == (&other.host, other.port)
            }
            _ => self == other,
        }
    }
}

impl ConfigValue for EndpointTarget {
    fn schema() -> ValueSchema {
        let pattern = Some("^((https?|h2c|tcp|tls|k8s)://[^/?#@]+/?|unix:/.+)$");
        ValueSchema::Text(TextSchema {
            what: "an endpoint",
            example: "http://127.0.0.1:3000",
            pattern,
        })
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        match Self::parse(text) {
            Ok(Self::Url(url)) => r
                .permit_address(&url.host, url.port, node.at)
                .map(|()| Self::Url(url)),
            Ok(Self::Socket(path)) => r
                .node_path(&path, node.at)
                .map(|path| Self::Socket(path.to_string_lossy().into())),
            Ok(pods @ Self::Pods(..)) => r
                .permit_identity(NodeIdentity::Kubernetes, node.at)
                .map(|()| pods),
            Err((range, right)) => {
                let at = r.texts.subspan(node.at, text, range.clone());
                let message = if text[range.clone()].contains('@') {
                    r.texts.mark_secret(at);
                    "an endpoint URL must not contain credentials".to_string()
                } else if range.is_empty() || range == (0..text.len()) {
                    format!("invalid endpoint `{text}`")
                } else {
                    format!("`{}` is not valid in an endpoint URL", &text[range])
                };

                r.problems
                    .error(codes::BAD_ENDPOINT, at, message)
                    .help(right);
                None
            }
        }
    }
}

/// An endpoint, written as a URL or as a table with more settings.
#[derive(Clone, Debug)]
pub(crate) struct EndpointChoice {
    pub(crate) url: EndpointTarget,
    pub(crate) weight: u32,
    pub(crate) region: Option<Spanned<Arc<str>>>,
    pub(crate) zone: Option<Spanned<Arc<str>>>,
    pub(crate) priority: u16,
    pub(crate) drain: bool,
}

impl From<EndpointTarget> for EndpointChoice {
    fn from(url: EndpointTarget) -> Self {
        Self {
            url,
            weight: 1,
            region: None,
            zone: None,
            priority: 0,
            drain: false,
        }
    }
}

impl ConfigValue for EndpointChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![EndpointTarget::schema(), EndpointTable::schema()])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::String(_) => EndpointTarget::read(node, r).map(Self::from),
            DeValue::Table(_) => {
                let table = EndpointTable::read(node, r)?;
                Some(Self {
                    url: table.url?.value,
                    weight: table.weight.get(),
                    region: table.region,
                    zone: table.zone,
                    priority: table.priority.get(),
                    drain: table.drain.value,
                })
            }
            _ => r.wrong_type(node, &Self::schema()),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) enum HostChoice {
    Keep,
    Endpoint,
    Name(HeaderValue),
}

impl HostChoice {
    /// Returns the keyword that is meant by another gateway's term, or by a spelling in different
    /// case.
    fn meant_keyword(text: &str) -> Option<&'static str> {
        match text.to_ascii_lowercase().replace(['-', '_'], "").as_str() {
            "keep" | "preserve" | "preserved" | "preservehost" | "pass" | "passthrough"
            | "original" | "caller" | "incoming" | "true" => Some("keep"),
            "endpoint" | "endpoints" | "upstream" | "rewrite" | "auto" | "node" | "false" => {
                Some("endpoint")
            }
            _ => None,
        }
    }
}

impl ConfigValue for HostChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![
            ValueSchema::Keywords(&["keep", "endpoint"]),
            ValueSchema::text("a host", "shop.example.com"),
        ])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match r.text(node, &Self::schema())? {
            "keep" => Some(Self::Keep),
            "endpoint" => Some(Self::Endpoint),
            text if is_authority(text) => {
                if let Some(meant) = Self::meant_keyword(text) {
                    let message = format!(
                        "`{text}` is not a keyword, so endpoints will receive `Host: {text}`"
                    );
                    let help = format!(
                        "use \"{meant}\"; \"keep\" forwards the caller's host, and \"endpoint\" \
                         sends the endpoint's host"
                    );
                    // A server may really be called `upstream` or `node`.
                    r.problems
                        .ineffective(meant == "keep", codes::UNKNOWN_NAME, node.at, message)
                        .help(help);
                }

                config::header_text(text).ok().map(Self::Name)
            }
            text => {
                let message = format!("invalid host `{text}`");
                r.problems.error(codes::BAD_HOST, node.at, message).help(
                    "use \"keep\", \"endpoint\", or a host name such as \"shop.example.com\"",
                );
                None
            }
        }
    }
}

/// Returns whether a string is `host` or `host:port`.
pub(crate) fn is_authority(text: &str) -> bool {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, Some(port)),
        _ => (text, None),
    };
    is_endpoint_host(host) && port.is_none_or(|port| port.parse::<u16>().is_ok_and(|port| port > 0))
}

/// A name to look up in DNS. Unlike host names, it may contain underscores, as names of SRV records
/// do.
#[derive(Clone, Debug)]
pub(crate) struct LookupName(pub(crate) Arc<str>);

impl ConfigValue for LookupName {
    fn schema() -> ValueSchema {
        ValueSchema::text("a name", "orders.shop.internal")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        let help = if text.parse::<std::net::IpAddr>().is_ok() {
            "IP addresses need no DNS lookup; list them in `endpoints`"
        } else if is_lookup_name(text) {
            return Some(Self(text.to_ascii_lowercase().into()));
        } else {
            "use a DNS name such as \"orders.shop.internal\", without a scheme or port"
        };

        r.problems
            .error(
                codes::BAD_HOST,
                node.at,
                format!("invalid DNS name `{text}`"),
            )
            .help(help);

        None
    }
}

/// A host name or address without a port.
#[derive(Clone, Debug)]
pub(crate) struct ServerName(pub(crate) Arc<str>);

impl ConfigValue for ServerName {
    fn schema() -> ValueSchema {
        ValueSchema::text("a host", "shop.example.com")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        if !is_endpoint_host(text) {
            r.problems
                .error(codes::BAD_HOST, node.at, format!("invalid host `{text}`"))
                .help("use a host name such as \"shop.example.com\"");
            return None;
        }

        Some(Self(
            text.strip_suffix('.')
                .unwrap_or(text)
                .to_ascii_lowercase()
                .into(),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_to_look_up_consists_of_dns_labels() {
        let check =
            |text: &str, expected: bool| assert_eq!(is_lookup_name(text), expected, "{text}");
        check("orders", true);
        check("orders.shop.internal", true);
        check("orders.shop.internal.", true);
        check("orders..", false);
        check("_http._tcp.orders", true);
        check("", false);
        check(".", false);
        check("a..b", false);
        check("-a.b", false);
        check("a b", false);
        check("http://a", false);
        check("a:53", false);
        check(&"a".repeat(64), false);
        check(&format!("{}a", "a.".repeat(126)), true);
        check(&format!("{}a", "a.".repeat(127)), false);
    }

    #[test]
    fn an_endpoint_has_a_scheme_a_host_and_a_port() {
        let check = |text: &str, expected: &str| {
            let found = match EndpointTarget::parse(text) {
                Ok(EndpointTarget::Url(url)) => {
                    format!("{:?} {} {}", url.scheme, url.host, url.port)
                }
                Ok(EndpointTarget::Socket(path)) => format!("socket {path}"),
                Ok(EndpointTarget::Pods(service, port)) => format!("pods of {service} {port:?}"),
                Err((range, _)) => format!("not `{}`", &text[range]),
            };
            assert_eq!(found, expected, "{text}");
        };

        check("http://127.0.0.1:3000", "Http 127.0.0.1 3000");
        check("http://Example.com", "Http example.com 80");
        check(
            "http://orders.shop.svc.cluster.local.:8080",
            "Http orders.shop.svc.cluster.local. 8080",
        );
        check("https://example.com", "Https example.com 443");
        check("h2c://[::1]:9000", "H2c ::1 9000");
        check("https://[::1]", "Https ::1 443");
        check("k8s://orders.shop:8080", "pods of orders.shop Number(8080)");
        check(
            "k8s://orders.shop:http",
            "pods of orders.shop Name(\"http\")",
        );
        check("k8s://orders.shop", "pods of orders.shop Number(80)");
        check("k8s://orders:80", "not `orders`");
        check("k8s://orders.shop.svc", "not `orders.shop.svc`");
        check("k8s://Orders.shop", "not `Orders.shop`");
        check("k8s://orders.shop:0", "not `0`");
        check("k8s://orders.shop:99999", "not `99999`");
        check("k8s://orders.shop:", "not ``");
        check("k8s://orders.shop:80/x", "not `80/x`");
        check("127.0.0.1:3000", "not `127.0.0.1:3000`");
        check("ftp://x", "not `ftp`");
        check("http://u:p@x", "not `u:p@`");
        check("http://x/", "Http x 80");
        check("http://x:81/", "Http x 81");
        check("http://x/a/", "not `/a`");
        check("unix:/run/a.sock", "socket /run/a.sock");
        check("unix:///run/a.sock", "socket /run/a.sock");
        check("unix:a.sock", "not `unix:a.sock`");
        check("http://x:0", "not `0`");
        check("http://x:+1", "not `+1`");
        check("http://", "not ``");
        check("http://a b", "not `a b`");
        check("http://::1", "not `::1`");
    }
}
