//! Determines where a request comes from, and writes the forwarded headers for the endpoint.
//!
//! The connection gives the peer's address, and forwarded headers list the earlier hops. Only
//! entries written by trusted proxies are used: the list is read from right to left, and the first
//! untrusted address is the caller's. Entries that the caller wrote itself are dropped. By default
//! no network is trusted, so every forwarded header is overwritten.
//!
//! If a trusted proxy sends both `X-Forwarded-For` and `Forwarded` (RFC 7239), the former counts: a
//! proxy that knows only `X-Forwarded-For` passes on the other as its caller wrote it.

mod forwarded;
mod header_text;

pub(crate) use self::header_text::HeaderText;
use crate::request_target;
use http::{HeaderMap, HeaderName, HeaderValue, header::FORWARDED};
use ipnet::IpNet;
use smallvec::SmallVec;
use std::net::IpAddr;
use strum::IntoStaticStr;

pub const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
/// The `X-Real-IP` header, from which some endpoints read the caller's address instead of from
/// `X-Forwarded-For`.
const X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
pub const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");

/// The most entries of `X-Forwarded-For` or `Forwarded` that are examined to find the caller's
/// address.
const HOPS_MAX: usize = 20;

/// What the connection says about its peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectionFacts {
    pub peer: IpAddr,
    /// The source address of the PROXY header, which is read only from peers that may send one.
    pub proxied: Option<IpAddr>,
    pub tls: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Scheme {
    Http,
    Https,
}

impl Scheme {
    #[inline]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    fn header_value(self) -> HeaderValue {
        match self {
            Self::Http => const { HeaderValue::from_static("http") },
            Self::Https => const { HeaderValue::from_static("https") },
        }
    }

    /// Parses a scheme that a proxy has forwarded. Some proxies send `wss` or `ws` for the
    /// handshake of a WebSocket.
    fn read(text: &str) -> Option<Self> {
        match text {
            _ if text.eq_ignore_ascii_case("https") || text.eq_ignore_ascii_case("wss") => {
                Some(Self::Https)
            }
            _ if text.eq_ignore_ascii_case("http") || text.eq_ignore_ascii_case("ws") => {
                Some(Self::Http)
            }
            _ => None,
        }
    }
}

/// The address, scheme and host of a request's caller, taken from the connection and from the
/// forwarded headers of trusted proxies.
#[derive(Clone, Debug)]
pub struct RequestOrigin {
    /// The caller's address. An IPv4 address is never in its IPv6-mapped form.
    pub client_ip: IpAddr,
    /// The scheme that the caller used towards the first trusted proxy, or towards shoal.
    pub scheme: Scheme,
    /// The original host, if a trusted proxy has forwarded a valid one. `None` means the request's
    /// own `Host`.
    pub host: Option<HeaderValue>,
    /// The address that sent the request to shoal.
    hop: IpAddr,
    hop_trusted: bool,
    chain: ForwardedChain,
}

/// Which header lists the addresses between the caller and shoal, and how many of its last entries
/// trusted proxies have written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ForwardedChain {
    None,
    XForwardedFor(usize),
    Forwarded(usize),
    /// The caller's address came from a header listed in `client_ip_headers`. No addresses from
    /// `X-Forwarded-For` or `Forwarded` are kept.
    Named,
}

impl RequestOrigin {
    /// Finds the caller of a request by following the forwarded addresses back from the
    /// connection's peer to the first untrusted one. Headers are read only if the peer is a trusted
    /// proxy.
    #[inline]
    pub fn determine(connected: ConnectionFacts, headers: &HeaderMap, trusted: &[IpNet]) -> Self {
        let hop = connected.proxied.unwrap_or(connected.peer).to_canonical();
        let scheme = if connected.tls {
            Scheme::Https
        } else {
            Scheme::Http
        };

        let mut origin = Self {
            client_ip: hop,
            scheme,
            host: None,
            hop,
            hop_trusted: false,
            chain: ForwardedChain::None,
        };
        if is_trusted(hop, trusted) {
            origin.hop_trusted = true;
            origin.read_headers(headers, trusted);
        }

        origin
    }

    // Not inlined, so that requests of other callers do not set up what it needs.
    #[inline(never)]
    fn read_headers(&mut self, headers: &HeaderMap, trusted: &[IpNet]) {
        if headers.contains_key(X_FORWARDED_FOR) {
            self.chain = ForwardedChain::XForwardedFor(self.walk(addresses(headers), trusted));
        } else if let Some(elements) = forwarded::parse(headers) {
            let believed = self.walk(
                elements.nearest_first().map(|element| element.address),
                trusted,
            );
            self.chain = ForwardedChain::Forwarded(believed);

            // If the last address is a trusted proxy's, that proxy wrote the next element, although
            // it may hide its caller's address there.
            let written = elements
                .nearest_first()
                .take(believed + usize::from(is_trusted(self.client_ip, trusted)));
            if let Some(first) = written
                .filter(|element| **element != forwarded::ForwardedElement::default())
                .last()
            {
                self.scheme = first.scheme.unwrap_or(self.scheme);
                self.host = first.host.and_then(|host| config::header_text(host).ok());
            }
        }

        if let Some(scheme) = nearest(headers, &X_FORWARDED_PROTO).and_then(Scheme::read) {
            self.scheme = scheme;
        }

        if let Some(value) = headers.get_all(X_FORWARDED_HOST).iter().next_back()
            && value
                .to_str()
                .is_ok_and(|text| request_target::parse_host(text).is_ok())
        {
            self.host = Some(value.clone());
        }
    }

    /// Takes the caller's address from the first of `names` that the request of a trusted proxy
    /// has, and from no other header.
    #[inline(never)]
    pub fn read_named(&mut self, headers: &HeaderMap, names: &[HeaderName], trusted: &[IpNet]) {
        (self.client_ip, self.chain) = (self.hop, ForwardedChain::None);
        let Some(name) = names.iter().find(|name| headers.contains_key(*name)) else {
            return;
        };

        if *name == X_FORWARDED_FOR {
            self.chain = ForwardedChain::XForwardedFor(self.walk(addresses(headers), trusted));
        } else if *name == FORWARDED {
            let Some(elements) = forwarded::parse(headers) else {
                return;
            };
            self.chain = ForwardedChain::Forwarded(self.walk(
                elements.nearest_first().map(|element| element.address),
                trusted,
            ));
        } else if self.walk(addresses_in(headers, name.clone()), trusted) > 0 {
            self.chain = ForwardedChain::Named;
        }
    }

    /// Sets `client_ip` to each forwarded address in turn, and stops at the first that is not a
    /// trusted proxy. Returns the number of hops used.
    fn walk(&mut self, hops: impl Iterator<Item = Option<IpAddr>>, trusted: &[IpNet]) -> usize {
        let mut believed = 0;
        for hop in hops.take(HOPS_MAX) {
            let Some(hop) = hop else { break };
            self.client_ip = hop;
            believed += 1;
            if !is_trusted(hop, trusted) {
                break;
            }
        }

        believed
    }

    /// Whether a trusted proxy sent the request.
    #[inline]
    pub fn is_from_trusted_proxy(&self) -> bool {
        self.hop_trusted
    }

    /// Rewrites `X-Forwarded-*`, `Forwarded` and `X-Real-IP` for the endpoint, so that they contain
    /// only what shoal has seen itself or trusted proxies have reported. `host` is the request's
    /// own `Host`.
    pub fn write_headers(&self, headers: &mut HeaderMap, host: Option<&HeaderValue>) {
        let chain = self.trusted_chain(headers);
        let has_forwarded = headers.contains_key(FORWARDED);
        let rewrite_forwarded =
            has_forwarded && self.hop_trusted && forwarded::parse(headers).is_some();

        headers.insert(
            X_FORWARDED_FOR,
            if chain.len() < 2 {
                list::<96>(&chain, self.hop)
            } else {
                list::<1024>(&chain, self.hop)
            },
        );
        headers.insert(X_FORWARDED_PROTO, self.scheme.header_value());

        if self.hop_trusted && headers.contains_key(X_REAL_IP) {
            // A trusted proxy may pass on its caller's `X-Real-IP`. Its last line counts only if it
            // sends no other header about its caller.
            let has_other_header = self.chain != ForwardedChain::None || has_forwarded;
            let real_ip = if has_other_header {
                None
            } else {
                nearest(headers, &X_REAL_IP).and_then(address)
            };

            headers.insert(
                X_REAL_IP,
                address_text(real_ip.unwrap_or(self.client_ip)).value(),
            );
        }

        let host = self.host.as_ref().or(host);
        match host {
            Some(host) => headers.insert(X_FORWARDED_HOST, host.clone()),
            None => headers.remove(X_FORWARDED_HOST),
        };

        if rewrite_forwarded {
            headers.insert(FORWARDED, self.forwarded(&chain, host));
        } else if has_forwarded {
            headers.remove(FORWARDED);
        }
    }

    /// Returns the forwarded addresses that trusted proxies have reported, the farthest from shoal
    /// (the caller's) first.
    fn trusted_chain(&self, headers: &HeaderMap) -> SmallVec<IpAddr, 4> {
        let mut chain = SmallVec::new();
        match self.chain {
            ForwardedChain::None => {}
            // Behind one proxy, the chain is the caller's address, which has been parsed already.
            ForwardedChain::Named | ForwardedChain::XForwardedFor(1) => chain.push(self.client_ip),
            ForwardedChain::XForwardedFor(believed) => {
                chain.extend(addresses(headers).take(believed).flatten())
            }
            ForwardedChain::Forwarded(believed) => {
                if let Some(elements) = forwarded::parse(headers) {
                    chain.extend(
                        elements
                            .nearest_first()
                            .take(believed)
                            .filter_map(|element| element.address),
                    );
                }
            }
        }

        chain.reverse();
        chain
    }

    #[inline(never)]
    fn forwarded(&self, chain: &[IpAddr], host: Option<&HeaderValue>) -> HeaderValue {
        let mut text = HeaderText::<2048>::new();
        for (at, address) in chain.iter().chain([&self.hop]).enumerate() {
            text.separate(", ");
            match address {
                IpAddr::V4(_) => text.push("for="),
                IpAddr::V6(_) => text.push("for=\"["),
            }

            text.push_address(*address);
            if address.is_ipv6() {
                text.push("]\"");
            }

            if at == 0 {
                text.push(";proto=");
                text.push(self.scheme.as_str());
                if let Some(host) = host.and_then(|host| host.to_str().ok()) {
                    text.push(";host=\"");
                    text.push(host);
                    text.push("\"");
                }
            }
        }

        text.value()
    }
}

/// An IP address as a string on the stack, with room for the longest address.
pub type AddressText = HeaderText<48>;

#[inline]
pub fn address_text(address: IpAddr) -> AddressText {
    let mut text = HeaderText::new();
    text.push_address(address);
    text
}

/// Builds the value of `X-Forwarded-For` from `far` followed by `near`, in a buffer of `N` bytes.
/// Each address takes at most 48 bytes.
fn list<const N: usize>(far: &[IpAddr], near: IpAddr) -> HeaderValue {
    let mut text = HeaderText::<N>::new();
    for address in far.iter().chain([&near]) {
        text.separate(", ");
        text.push_address(*address);
    }
    text.value()
}

/// The entries of `X-Forwarded-For`, nearest first; `None` for one that is not an address.
fn addresses(headers: &HeaderMap) -> impl Iterator<Item = Option<IpAddr>> {
    addresses_in(headers, X_FORWARDED_FOR)
}

fn addresses_in(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = Option<IpAddr>> {
    let values = headers.get_all(name).into_iter().rev();
    let entries = values
        .flat_map(|value| value.as_bytes().rsplit(|byte| *byte == b','))
        .map(<[u8]>::trim_ascii);
    entries
        .filter(|entry| !entry.is_empty())
        .map(|entry| str::from_utf8(entry).ok().and_then(address))
}

/// Parses an address as proxies write it: bare, in brackets, or with a port.
fn address(text: &str) -> Option<IpAddr> {
    let read = match text.strip_prefix('[') {
        Some(bracketed) => {
            let (inside, behind) = bracketed.split_once(']')?;
            let port = behind.strip_prefix(':');
            (behind.is_empty() || port.is_some_and(is_port)).then_some(())?;
            IpAddr::V6(inside.parse().ok()?)
        }
        None => match text.split_once(':') {
            Some((before, port)) if is_port(port) => IpAddr::V4(before.parse().ok()?),
            _ => text.parse().ok()?,
        },
    };

    Some(read.to_canonical())
}

fn is_port(text: &str) -> bool {
    (1..=5).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// The value that the nearest proxy wrote: the last item of the last line.
fn nearest<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    let line = headers.get_all(name).iter().next_back()?.to_str().ok()?;
    let start = line
        .bytes()
        .rposition(|byte| byte == b',')
        .map_or(0, |comma| comma + 1);
    Some(line[start..].trim_ascii())
}

#[inline]
fn is_trusted(address: IpAddr, trusted: &[IpNet]) -> bool {
    trusted.iter().any(|network| network.contains(&address))
}

/// The bytes by which a limit counts an address: all of an IPv4 address, and the /64 network of an
/// IPv6 address, because a caller usually has at least that many.
#[inline]
pub fn address_key(address: IpAddr) -> [u8; 17] {
    let mut key = [0; 17];

    // A NAT64 translator maps all IPv4 addresses into one IPv6 network (RFC 6052, section 2.1), so
    // they are counted as IPv4.
    let translated = |address: IpAddr| match address {
        IpAddr::V6(six)
            if six
                .octets()
                .starts_with(&[0, 0x64, 0xff, 0x9b, 0, 0, 0, 0, 0, 0, 0, 0]) =>
        {
            let [.., a, b, c, d] = six.octets();
            IpAddr::from([a, b, c, d])
        }
        _ => address,
    };

    match translated(address.to_canonical()) {
        IpAddr::V4(address) => {
            key[0] = 4;
            key[1..5].copy_from_slice(&address.octets());
        }
        IpAddr::V6(address) => {
            key[0] = 6;
            key[1..9].copy_from_slice(&address.octets()[..8]);
        }
    }

    key
}

#[cfg(test)]
mod tests;
