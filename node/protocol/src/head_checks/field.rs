//! Classifies headers by what they mean to a gateway.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(super) enum FieldKind {
    /// A header without a special meaning to the gateway, which is passed on.
    Ordinary,
    Host,
    ContentLength,
    TransferEncoding,
    Connection,
    KeepAlive,
    ProxyConnection,
    Te,
    Trailer,
    Upgrade,
    ProxyAuthenticate,
    ProxyAuthorization,
    Expect,
    Http2Settings,
    /// A header that tells endpoints the authenticated client. Only shoal may set it.
    Identity,
    /// `Forwarded`, `X-Forwarded-*` or `X-Real-IP`. Only trusted proxies and shoal may set these
    /// headers.
    Origin,
    Cookie,
    /// Lists the gateways that have forwarded the request.
    CdnLoop,
    /// A flag, not a header: `Connection` names headers other than the well-known hop-by-hop ones.
    NamedByConnection,
    /// A flag rather than a kind of header: the request has more than one `Cookie` header.
    SplitCookies,
    /// A flag rather than a kind of header: some header name has an underscore, or another
    /// character that endpoints may take for a hyphen.
    Underscored,
    /// A flag rather than a kind of header: the request asks for an upgrade other than a WebSocket,
    /// which only a `transparent` route passes on.
    OtherUpgrade,
}

impl FieldKind {
    /// Classifies a header by its name, which must be in lower case.
    #[inline]
    pub(super) fn from_name(name: &str) -> Self {
        match (name.as_bytes()[0], name) {
            (b'h', "host") => Self::Host,
            (b'h', "http2-settings") => Self::Http2Settings,
            (b'c', "content-length") => Self::ContentLength,
            (b'c', "connection") => Self::Connection,
            (b'c', "cookie") => Self::Cookie,
            (b'c', "cdn-loop") => Self::CdnLoop,
            (b't', "transfer-encoding") => Self::TransferEncoding,
            (b't', "te") => Self::Te,
            (b't', "trailer") => Self::Trailer,
            (b'k', "keep-alive") => Self::KeepAlive,
            (b'p', "proxy-connection") => Self::ProxyConnection,
            (b'p', "proxy-authenticate") => Self::ProxyAuthenticate,
            (b'p', "proxy-authorization") => Self::ProxyAuthorization,
            (b'u', "upgrade") => Self::Upgrade,
            (b'e', "expect") => Self::Expect,
            (b'f', "forwarded") => Self::Origin,
            (b'x', _) => Self::from_extension(name),
            _ => Self::Ordinary,
        }
    }

    #[inline]
    fn from_extension(name: &str) -> Self {
        match name {
            "x-real-ip" => Self::Origin,
            _ if name.starts_with("x-forwarded-") => Self::Origin,
            _ if config::is_identity_header(name) => Self::Identity,
            _ => Self::Ordinary,
        }
    }

    /// Whether HTTP/2 forbids this header (RFC 9113 8.2.2).
    #[inline]
    pub(super) fn is_connection_specific(self) -> bool {
        matches!(
            self,
            Self::Connection
                | Self::KeepAlive
                | Self::ProxyConnection
                | Self::TransferEncoding
                | Self::Upgrade
                | Self::Http2Settings
        )
    }
}

/// The headers that are removed from requests and responses.
pub(super) const HOP_BY_HOP: [(FieldKind, &str); 10] = [
    (FieldKind::Connection, "connection"),
    (FieldKind::KeepAlive, "keep-alive"),
    (FieldKind::ProxyConnection, "proxy-connection"),
    (FieldKind::Te, "te"),
    (FieldKind::TransferEncoding, "transfer-encoding"),
    (FieldKind::Upgrade, "upgrade"),
    (FieldKind::ProxyAuthenticate, "proxy-authenticate"),
    (FieldKind::ProxyAuthorization, "proxy-authorization"),
    (FieldKind::Http2Settings, "http2-settings"),
    // shoal answers `Expect` itself.
    (FieldKind::Expect, "expect"),
];

/// A bit set of header kinds.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct FieldSet(u32);

impl FieldSet {
    /// Adds a header kind, and returns whether the set already contained it.
    #[inline]
    pub(super) fn insert(&mut self, field: FieldKind) -> bool {
        let before = self.contains(field);
        self.0 |= 1 << field as u8;
        before
    }

    #[inline]
    pub(super) fn has_hop_by_hop(self) -> bool {
        const ALL: u32 = {
            let (mut all, mut at) = (0, 0);
            while at < HOP_BY_HOP.len() {
                all |= 1 << HOP_BY_HOP[at].0 as u8;
                at += 1;
            }
            all
        };

        self.0 & ALL != 0
    }

    #[inline]
    pub(super) fn contains(self, field: FieldKind) -> bool {
        self.0 & (1 << field as u8) != 0
    }
}

/// Whether a name has only letters, digits and hyphens. CGI and its successors turn `-` into `_`,
/// and PHP and others also `.` and further signs, so that some endpoints would read
/// `Content_Length` or `Content.Length` as a length.
#[inline]
pub(super) fn is_plain(name: &str) -> bool {
    // Nearly all names are plain, so a loop without an early exit is faster.
    name.bytes()
        .fold(true, |is_plain, byte| is_plain & PLAIN[byte as usize])
}

/// Whether a name has only token characters (RFC 9110, section 5.6.2).
pub(super) fn is_token(name: &str) -> bool {
    name.bytes()
        .all(|byte| PLAIN[byte as usize] || b"!#$%&'*+.^_`|~".contains(&byte))
}

static PLAIN: [bool; 256] = {
    let mut table = [false; 256];
    let mut at = 0;
    while at < 256 {
        table[at] = (at as u8).is_ascii_alphanumeric() || at as u8 == b'-';
        at += 1;
    }

    table
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_removed_header_is_recognised_by_its_name() {
        for (field, name) in HOP_BY_HOP {
            assert_eq!(FieldKind::from_name(name), field, "{name}");
        }
    }
}
