//! Refuses a request head that two parsers could read differently, and removes headers that concern
//! one connection only.
//!
//! An ambiguous head is refused, never repaired, and shoal serialises each forwarded head from its
//! parsed form. A single pass over the headers runs all checks and notes which headers to remove,
//! so that most requests are scanned only once.
//!
//! For HTTP/1, hyper has already refused malformed heads, folded lines, NUL and bare CR, names that
//! are not tokens, lengths that are not numbers or differ, and `Transfer-Encoding` in HTTP/1.0 or
//! not ending in `chunked`. For HTTP/2, h2 has refused connection headers, `te` other than
//! `trailers`, upper case, repeated or late pseudo-headers, and differing lengths. hyper also
//! normalises some input, which therefore can neither be refused here nor reach an endpoint: it
//! drops `Content-Length` beside `Transfer-Encoding` and closes the connection after the response,
//! folds a repeated equal length into one, cuts a fragment off the target, and reads a lone LF as a
//! line end. Where it costs nothing, the checks here do not rely on the codec.
//!
//! Only this module checks transfer codings other than `chunked`, `Host` (missing, repeated,
//! malformed, or different from the target's authority), userinfo, schemes, end-to-end headers
//! listed in `Connection`, quotes in header names, CONNECT, TRACE, and all sizes. Headers with an
//! underscore in their name are removed, forwarded or refused, depending on the listener's
//! configuration.

mod connection;
mod field;
mod underscores;
mod upgrade;

pub use underscores::is_reserved;
pub use underscores::{
    first_underscored, hyphened, remove_lookalikes, remove_service_headers,
    remove_underscored_duplicates, take_underscored,
};
pub use upgrade::{may_switch, offered_protocols};

use self::field::{FieldKind, FieldSet};
use crate::{
    header_map::remove_all,
    request_target::{self, TargetError},
};
use config::{ListenerBounds, UnderscoreRule};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, Version,
    header::{CONNECTION, CONTENT_LENGTH, COOKIE, TE, TRAILER, TRANSFER_ENCODING},
    request::Parts,
};
use std::{error::Error, fmt};

/// Why a request head is refused. The response's status is 400 unless a variant names another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequestHeadError {
    /// The method is CONNECT, and such tunnels are not supported: 501.
    MethodConnect,
    /// The method is TRACE, whose response would show the caller what proxies have added: 405.
    MethodTrace,
    /// The target is longer than `uri_size`: 414.
    TargetLength,
    /// More bytes than `head_size`: 431.
    HeadSize,
    /// More fields than `head_count`: 431.
    HeadCount,
    /// A target with an authority but without a scheme, which only CONNECT has.
    TargetForm,
    /// An absolute target that is neither `http` nor `https`.
    TargetScheme,
    HostMissing,
    HostRepeated,
    /// `Host` and the target's authority differ.
    HostDiffers,
    Host(TargetError),
    /// `Transfer-Encoding` is not exactly one `chunked`, or is used in an HTTP/1.0 request.
    TransferEncoding,
    /// Both `Content-Length` and `Transfer-Encoding`.
    BothLengths,
    LengthRepeated,
    LengthInvalid,
    /// `Connection` is not a list of names.
    Connection,
    /// `Connection` names an end-to-end header.
    NamedByConnection,
    /// An HTTP/2 request has a connection-specific header, which that protocol forbids.
    ConnectionSpecific,
    /// A name with an underscore, which some endpoints read as a hyphen, on a listener that refuses
    /// it.
    Underscore,
    /// A header name contains an invalid byte.
    Name,
    /// A header value begins or ends with white space, which HTTP/2 does not trim.
    Value,
}

impl From<TargetError> for RequestHeadError {
    fn from(error: TargetError) -> Self {
        Self::Host(error)
    }
}

impl RequestHeadError {
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::MethodConnect => "the CONNECT method is not supported",
            Self::MethodTrace => "the TRACE method is not allowed",
            Self::TargetLength => "the request target is too long",
            Self::HeadSize => "the request headers are too large",
            Self::HeadCount => "the request has too many headers",
            Self::TargetForm => "the request target has an authority but no scheme",
            Self::TargetScheme => "the scheme of the request target must be http or https",
            Self::HostMissing => "missing Host header",
            Self::HostRepeated => "duplicate Host header",
            Self::HostDiffers => {
                "the Host header does not match the authority in the request target"
            }
            Self::Host(error) => error.as_str(),
            Self::TransferEncoding => "Transfer-Encoding must be exactly `chunked`",
            Self::BothLengths => "Content-Length and Transfer-Encoding must not be used together",
            Self::LengthRepeated => "duplicate Content-Length header",
            Self::LengthInvalid => "invalid Content-Length: expected a number",
            Self::Connection => "invalid Connection header: expected a list of header names",
            Self::NamedByConnection => {
                "the Connection header must not list end-to-end headers such as Host or Cookie"
            }
            Self::ConnectionSpecific => "connection-specific headers are not allowed in HTTP/2",
            Self::Underscore => "a header name contains an underscore",
            Self::Name => "a header name contains an invalid character",
            Self::Value => "a header value has leading or trailing whitespace",
        }
    }
}

impl fmt::Display for RequestHeadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Error for RequestHeadError {}

/// The protocol that a request asks to upgrade to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Upgrade {
    /// `GET` with `Upgrade: websocket` in HTTP/1.1 (RFC 6455), or an extended CONNECT in HTTP/2
    /// (RFC 8441).
    WebSocket,
    /// An upgrade other than a WebSocket handshake. Set only once the route is known to be
    /// `transparent`, which passes it on.
    Other,
}

/// The protocol of an extended CONNECT (HTTP/2), as an extension of the request.
#[derive(Clone, Debug)]
pub struct ExtendedConnect(pub h2::ext::Protocol);

/// What was read from a request's line and headers after they were found valid and unambiguous.
#[derive(Clone, Debug)]
pub struct CheckedHead {
    /// The requested host in normal form, with the port if one was given. `None` only in HTTP/1.0.
    pub authority: Option<HeaderValue>,
    name_length: usize,
    pub port: Option<u16>,
    pub upgrade: Option<Upgrade>,
    /// Whether the caller accepts trailers.
    pub accepts_trailers: bool,
    fields: FieldSet,
}

impl CheckedHead {
    /// The host's name without the port; empty if an HTTP/1.0 request gives none.
    pub fn host(&self) -> &str {
        str::from_utf8(self.host_bytes()).expect("a host in normal form is ASCII")
    }

    #[inline]
    pub fn host_bytes(&self) -> &[u8] {
        self.authority
            .as_ref()
            .map_or(&[], |value| &value.as_bytes()[..self.name_length])
    }

    #[inline]
    pub fn has_underscores(&self) -> bool {
        self.fields.contains(FieldKind::Underscored)
    }

    #[inline]
    pub fn has_cookies(&self) -> bool {
        self.fields.contains(FieldKind::Cookie)
    }

    /// Whether the request asks for an upgrade other than a WebSocket, which only a `transparent`
    /// route passes on.
    #[inline]
    pub fn offers_other_upgrade(&self) -> bool {
        self.fields.contains(FieldKind::OtherUpgrade)
    }

    /// Whether the request has a header such as `X-Forwarded-For`.
    #[inline]
    pub fn has_forwarded_headers(&self) -> bool {
        self.fields.contains(FieldKind::Origin)
    }

    /// Whether the request carries `CDN-Loop`, so a gateway has forwarded it before.
    #[inline]
    pub fn was_forwarded(&self) -> bool {
        self.fields.contains(FieldKind::CdnLoop)
    }
}

/// Checks the head of a request against all rules of this module.
pub fn check_head(
    parts: &Parts,
    bounds: &ListenerBounds,
    underscores: UnderscoreRule,
) -> Result<CheckedHead, RequestHeadError> {
    let extended = extended_connect(parts);
    match parts.method {
        Method::CONNECT if extended.is_none() => return Err(RequestHeadError::MethodConnect),
        Method::TRACE => return Err(RequestHeadError::MethodTrace),
        _ => {}
    }

    let target_size = check_target(parts, bounds)?;
    if parts.headers.len() > bounds.head_count {
        return Err(RequestHeadError::HeadCount);
    }

    let h2 = parts.version >= Version::HTTP_2;
    let mut size = target_size + parts.method.as_str().len();
    let mut found = HeadScan::default();
    for (name, value) in &parts.headers {
        let name = name.as_str();
        size += name.len() + value.len() + FIELD_OVERHEAD;
        if !field::is_plain(name) {
            match underscores {
                _ if !field::is_token(name) => return Err(RequestHeadError::Name),
                UnderscoreRule::Reject if name.contains('_') => {
                    return Err(RequestHeadError::Underscore);
                }
                _ => _ = found.fields.insert(FieldKind::Underscored),
            }
        }

        if h2 && is_padded(value.as_bytes()) {
            return Err(RequestHeadError::Value);
        }
        found.take(FieldKind::from_name(name), value, h2)?;
    }

    if size as u64 > bounds.head_size.0 {
        return Err(RequestHeadError::HeadSize);
    }

    found.conclude(parts, extended)
}

/// Removes from a request's trailers the fields that have a meaning only in a head, and those that
/// only shoal may set.
pub fn clean_trailers(trailers: &mut HeaderMap) {
    let is_ordinary = |name: &str| {
        field::is_token(name)
            && !name.contains('_')
            && FieldKind::from_name(name) == FieldKind::Ordinary
    };
    let is_odd = |name: &&HeaderName| {
        !is_ordinary(name.as_str())
            || !field::is_plain(name.as_str()) && is_reserved(&hyphened(name))
    };

    let odd: Vec<HeaderName> = trailers.keys().filter(is_odd).cloned().collect();
    for name in odd.iter() {
        trailers.remove(name);
    }
}

/// The bytes of a header line beside its name and value: a colon, a space and a line end.
const FIELD_OVERHEAD: usize = 4;

/// Returns the length of the target in bytes.
#[inline]
fn check_target(parts: &Parts, bounds: &ListenerBounds) -> Result<usize, RequestHeadError> {
    let uri = &parts.uri;
    let path = uri.path_and_query().map_or(0, |path| path.as_str().len());
    let origin = match (uri.scheme_str(), uri.authority()) {
        (Some(scheme), authority) => {
            if !matches!(scheme, "http" | "https") {
                return Err(RequestHeadError::TargetScheme);
            }
            scheme.len() + "://".len() + authority.map_or(0, |authority| authority.as_str().len())
        }
        (None, Some(_)) => return Err(RequestHeadError::TargetForm),
        (None, None) => 0,
    };

    // An HTTP/2 request's `:path` lacks the origin. It is counted all the same, so that the limit
    // is the same in both versions.
    let length = origin + path;
    if length as u64 > bounds.uri_size.0 {
        Err(RequestHeadError::TargetLength)
    } else {
        Ok(length)
    }
}

#[inline]
fn extended_connect(parts: &Parts) -> Option<Upgrade> {
    let ExtendedConnect(protocol) = parts.extensions.get()?;
    (parts.method == Method::CONNECT && protocol.as_str() == "websocket")
        .then_some(Upgrade::WebSocket)
}

#[inline]
fn is_padded(value: &[u8]) -> bool {
    let blank = |byte: Option<&u8>| matches!(byte, Some(b' ' | b'\t'));
    blank(value.first()) || blank(value.last())
}

/// What the validation of a request's headers has found so far, in its single pass over them.
#[derive(Default)]
struct HeadScan<'a> {
    fields: FieldSet,
    host: Option<&'a HeaderValue>,
    upgrade_nominated: bool,
    upgrade_websocket: bool,
    trailers: bool,
}

impl<'a> HeadScan<'a> {
    fn take(
        &mut self,
        field: FieldKind,
        value: &'a HeaderValue,
        h2: bool,
    ) -> Result<(), RequestHeadError> {
        if h2 && field.is_connection_specific() {
            return Err(RequestHeadError::ConnectionSpecific);
        }

        let repeated = self.fields.insert(field);
        match field {
            FieldKind::Host if repeated => return Err(RequestHeadError::HostRepeated),
            FieldKind::Host => self.host = Some(value),
            FieldKind::ContentLength if repeated => return Err(RequestHeadError::LengthRepeated),
            FieldKind::ContentLength if !is_length(value.as_bytes()) => {
                return Err(RequestHeadError::LengthInvalid);
            }
            FieldKind::TransferEncoding
                if repeated || !value.as_bytes().eq_ignore_ascii_case(b"chunked") =>
            {
                return Err(RequestHeadError::TransferEncoding);
            }
            FieldKind::Connection => {
                let named = connection::parse(value)?;
                self.upgrade_nominated |= named.upgrade;
                if named.others {
                    self.fields.insert(FieldKind::NamedByConnection);
                }
            }
            FieldKind::Upgrade => {
                self.upgrade_websocket =
                    !repeated && value.as_bytes().eq_ignore_ascii_case(b"websocket")
            }
            FieldKind::Cookie if repeated => {
                self.fields.insert(FieldKind::SplitCookies);
            }
            FieldKind::Te if h2 && value != "trailers" => {
                return Err(RequestHeadError::ConnectionSpecific);
            }
            FieldKind::Te => {
                self.trailers |=
                    connection::tokens(value).any(|token| token.eq_ignore_ascii_case(b"trailers"))
            }
            _ => {}
        }

        Ok(())
    }

    fn conclude(
        mut self,
        parts: &Parts,
        extended: Option<Upgrade>,
    ) -> Result<CheckedHead, RequestHeadError> {
        if self.fields.contains(FieldKind::TransferEncoding) {
            if parts.version < Version::HTTP_11 {
                return Err(RequestHeadError::TransferEncoding);
            }
            if self.fields.contains(FieldKind::ContentLength) {
                return Err(RequestHeadError::BothLengths);
            }
        }

        let wants_websocket = self.upgrade_websocket && self.upgrade_nominated;
        let upgrade =
            (wants_websocket && parts.version == Version::HTTP_11 && parts.method == Method::GET)
                .then_some(Upgrade::WebSocket);
        if self.upgrade_nominated
            && upgrade.is_none()
            && parts.version == Version::HTTP_11
            && offered_protocols(&parts.headers).is_some()
        {
            self.fields.insert(FieldKind::OtherUpgrade);
        }

        let only_field = if parts.uri.authority().is_none() {
            self.host
        } else {
            None
        };

        let (authority, name_length, port) =
            match only_field.and_then(|field| request_target::scan_normal_host(field.as_bytes())) {
                Some((name_length, port)) => (only_field.cloned(), name_length, port),
                None => authority(parts, self.host)?
                    .map_or((None, 0, None), |(value, name_length, port)| {
                        (Some(value), name_length, port)
                    }),
            };

        Ok(CheckedHead {
            authority,
            name_length,
            port,
            upgrade: extended.or(upgrade),
            accepts_trailers: self.trailers,
            fields: self.fields,
        })
    }
}

/// The host that a request asks for, the length of its name, and its port.
fn authority(
    parts: &Parts,
    field: Option<&HeaderValue>,
) -> Result<Option<(HeaderValue, usize, Option<u16>)>, RequestHeadError> {
    let targeted = parts.uri.authority().map(|authority| authority.as_str());
    let written = field
        .map(|value| {
            value
                .to_str()
                .map_err(|_| RequestHeadError::Host(TargetError::HostName))
        })
        .transpose()?;

    let Some(raw) = targeted.or(written) else {
        return if parts.version >= Version::HTTP_11 {
            Err(RequestHeadError::HostMissing)
        } else {
            Ok(None)
        };
    };

    // HTTP/1.1 requires `Host` also if the target is in absolute form (RFC 9112, section 3.2).
    if parts.version == Version::HTTP_11 && field.is_none() {
        return Err(RequestHeadError::HostMissing);
    }

    // HTTP/2 has the host in its target.
    if let (None, Some((name_length, port))) =
        (field, request_target::scan_normal_host(raw.as_bytes()))
    {
        return Ok(Some((
            HeaderValue::from_str(raw).expect("a host in normal form is ASCII"),
            name_length,
            port,
        )));
    }

    let host = request_target::parse_host(raw)?;
    if let (Some(_), Some(written)) = (targeted, written)
        && written != raw
    {
        let default = if parts.uri.scheme_str() == Some("https") {
            443
        } else {
            80
        };

        let other = request_target::parse_host(written)?;
        if other.name != host.name || other.port.unwrap_or(default) != host.port.unwrap_or(default)
        {
            return Err(RequestHeadError::HostDiffers);
        }
    }

    let name_length = host.name.len();
    let behind = raw.as_bytes().get(name_length);
    let normal = host.name == raw[..name_length.min(raw.len())]
        && matches!((behind, host.port), (None, _) | (Some(b':'), Some(_)));
    let value = match (normal, field, host.port) {
        (true, Some(value), _) if written == Some(raw) => value.clone(),
        (true, ..) => {
            HeaderValue::from_str(raw).map_err(|_| RequestHeadError::Host(TargetError::HostName))?
        }
        (false, _, None) => {
            HeaderValue::from_str(&host.name).expect("a host in normal form is ASCII")
        }
        (false, _, Some(port)) => HeaderValue::try_from(format!("{}:{port}", host.name))
            .expect("a host in normal form is ASCII"),
    };

    Ok(Some((value, name_length, host.port)))
}

fn is_length(value: &[u8]) -> bool {
    !value.is_empty()
        && value.iter().all(u8::is_ascii_digit)
        && str::from_utf8(value).is_ok_and(|digits| digits.parse::<u64>().is_ok())
}

/// Whether an external service may change this header: not those that frame a message or concern
/// its connection, and not those that name the client.
pub fn is_editable(name: &HeaderName) -> bool {
    matches!(
        FieldKind::from_name(name.as_str()),
        FieldKind::Ordinary | FieldKind::Cookie | FieldKind::Origin
    )
}

/// Removes the headers that only shoal may set and, unless the peer is a `trusted` proxy, forwarded
/// headers such as `X-Forwarded-For`. Also removes those that `Connection` names, so that no check
/// relies on a header that the endpoint will not get. Must be called before any decision is based
/// on a header. A header that carries API keys stays until the key has been checked.
pub fn remove_untrusted_headers(
    headers: &mut HeaderMap,
    head: &CheckedHead,
    trusted: bool,
    shows_key: impl Fn(&HeaderName) -> bool,
) {
    let fields = &head.fields;
    if fields.contains(FieldKind::NamedByConnection) {
        remove_named_early(headers, &shows_key);
    }

    if fields.contains(FieldKind::Identity) || (fields.contains(FieldKind::Origin) && !trusted) {
        remove_all(headers, |name| match FieldKind::from_name(name.as_str()) {
            FieldKind::Identity => !shows_key(name),
            FieldKind::Origin => !trusted,
            _ => false,
        });
    }
}

/// Removes the headers that must not reach an endpoint: hop-by-hop headers, and any remaining
/// headers that only shoal may set.
///
/// `te` is kept only as `trailers`, and `Host` is kept. Cookies that HTTP/2 has split are joined
/// again, because only HTTP/2 may split them (RFC 9113, section 8.2.3).
#[inline]
pub fn strip_request(headers: &mut HeaderMap, head: &CheckedHead) {
    if head.fields.has_hop_by_hop() {
        strip_connection(headers, &head.fields);
    }
    if head.accepts_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }

    let fields = &head.fields;
    if fields.contains(FieldKind::Trailer) {
        headers.remove(TRAILER);
    }

    if fields.contains(FieldKind::SplitCookies) {
        let crumbs: Vec<&[u8]> = headers
            .get_all(COOKIE)
            .iter()
            .map(HeaderValue::as_bytes)
            .collect();
        let cookie = HeaderValue::try_from(crumbs.join(&b"; "[..]))
            .expect("values joined by a semicolon are a value");
        headers.insert(COOKIE, cookie);
    }

    // A header that carried an API key may be left.
    if fields.contains(FieldKind::Identity) {
        remove_all(headers, |name| {
            FieldKind::from_name(name.as_str()) == FieldKind::Identity
        });
    }
}

/// Whether the head of a response gives the length of its body in exactly one way. A switch of
/// protocols, which HTTP/2 does not have, is refused, too.
///
/// hyper prefers an encoding to a length beside it, and reads a body with an unknown encoding until
/// the connection ends. In both cases shoal would forward something that the endpoint has not said.
pub fn has_unambiguous_length<B>(response: &Response<B>) -> bool {
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        return false;
    }
    let headers = response.headers();

    // hyper reads a list of equal lengths as one length, and the caller might not.
    if !headers
        .get_all(CONTENT_LENGTH)
        .iter()
        .all(|length| is_length(length.as_bytes()))
    {
        return false;
    }

    let mut encodings = headers.get_all(TRANSFER_ENCODING).iter();
    match (encodings.next(), encodings.next()) {
        (None, _) => true,
        (Some(encoding), None) => {
            encoding.as_bytes().eq_ignore_ascii_case(b"chunked")
                && !headers.contains_key(CONTENT_LENGTH)
        }
        (Some(_), Some(_)) => false,
    }
}

/// Removes the hop-by-hop headers from a response. `Trailer` stays, because it announces trailers
/// to the caller.
///
/// End-to-end headers stay, also if the endpoint's `Connection` names them.
#[inline]
pub fn strip_response(headers: &mut HeaderMap) {
    let mut fields = FieldSet::default();
    for name in headers.keys() {
        fields.insert(FieldKind::from_name(name.as_str()));
    }

    if fields.has_hop_by_hop() {
        if headers
            .get_all(CONNECTION)
            .iter()
            .any(|value| connection::parse_leniently(value).others)
        {
            fields.insert(FieldKind::NamedByConnection);
        }

        strip_connection(headers, &fields);
    }
}

fn strip_connection(headers: &mut HeaderMap, fields: &FieldSet) {
    if fields.contains(FieldKind::NamedByConnection) {
        for name in named_by_connection(headers) {
            if connection::may_nominate(name.as_str().as_bytes()) {
                headers.remove(name);
            }
        }
    }

    for (field, name) in field::HOP_BY_HOP {
        if fields.contains(field) {
            headers.remove(name);
        }
    }
}

/// Removes the ordinary headers that `Connection` names, except for credentials. Their names leave
/// `Connection` too, because an authoriser may set such a header later.
#[cold]
fn remove_named_early(headers: &mut HeaderMap, is_credential: impl Fn(&HeaderName) -> bool) {
    let named = named_by_connection(headers);
    headers.remove(CONNECTION);

    for name in named {
        let is_ordinary = matches!(FieldKind::from_name(name.as_str()), FieldKind::Ordinary);
        if is_ordinary && name != "close" && !is_credential(&name) {
            headers.remove(name);
        } else {
            headers.append(CONNECTION, name.into());
        }
    }
}

fn named_by_connection(headers: &HeaderMap) -> Vec<HeaderName> {
    let tokens = headers
        .get_all(CONNECTION)
        .iter()
        .flat_map(connection::tokens);
    tokens
        .filter_map(|token| HeaderName::from_bytes(token).ok())
        .collect()
}

#[cfg(test)]
mod tests;
