//! The values of a request that placeholders and expressions can name.

use std::sync::Arc;
use strum::{EnumCount, EnumString, IntoStaticStr, VariantArray, VariantNames};

/// Before the name of a cookie or query parameter, this makes it match in any letter case.
pub const ANY_CASE: &str = "(?i)";

/// Whether a cookie or query parameter with the decoded name `sent` is the one that the
/// configuration calls `name`.
#[inline]
pub fn is_named<I: Iterator<Item = u8>>(sent: impl Fn() -> I, name: &str) -> bool {
    let lower = |byte: u8| byte.to_ascii_lowercase();
    sent().eq(name.bytes())
        || name
            .strip_prefix(ANY_CASE)
            .is_some_and(|name| sent().map(lower).eq(name.bytes().map(lower)))
}

/// Returns the name under which PHP reads a query parameter: without the spaces before it, up to a
/// zero byte, and with `_` for each dot and space before a bracket.
pub fn php_name(name: &[u8]) -> Vec<u8> {
    let bytes = name.iter().copied().skip_while(|byte| *byte == b' ');
    let mut name: Vec<u8> = bytes.take_while(|byte| *byte != 0).collect();

    // A bracket that is not closed opens no list.
    let is_list = name.contains(&b']');
    for byte in name
        .iter_mut()
        .take_while(|byte| !is_list || **byte != b'[')
    {
        if matches!(byte, b'.' | b' ' | b'[') {
            *byte = b'_';
        }
    }
    name
}

/// The name of a header, cookie or query parameter whose value is read as the caller has sent it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum SentValue {
    /// A request header, by its name in lower case.
    Header(Arc<str>),
    Cookie(Arc<str>),
    Query(Arc<str>),
}

/// A field of a client certificate that a placeholder, such as `{cert.subject}`, can refer to.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    Debug,
    EnumCount,
    EnumString,
    IntoStaticStr,
    VariantArray,
    VariantNames,
)]
#[strum(serialize_all = "snake_case")]
pub enum CertificateField {
    Subject,
    Issuer,
    #[strum(serialize = "cn")]
    CommonName,
    Dns,
    Uri,
    Email,
    Serial,
    Fingerprint,
    Der,
}

impl CertificateField {
    /// Returns the client certificate field's name in a placeholder, such as `subject` in
    /// `{cert.subject}`.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Whether a client can have an attribute of this name.
pub fn is_attribute_name(name: &str) -> bool {
    (1..=64).contains(&name.len())
        && name
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-'))
}

/// A property of a request that a placeholder can name. Some requests have no value for it.
#[derive(
    Clone, Copy, PartialEq, Eq, Debug, EnumString, IntoStaticStr, VariantArray, VariantNames,
)]
#[strum(serialize_all = "snake_case")]
pub enum RequestVariable {
    /// The client that the request's credential belongs to.
    Client,
    /// The id that the authenticated client has in other systems, such as Kong's `custom_id`.
    ClientRef,
    /// The plan of the credential, of its client, or of the route's provider.
    Plan,
    ClientIp,
    RequestId,
    Host,
    Route,
    /// The id of the caller's API key, the subject of its token, or the fingerprint of its
    /// certificate.
    Key,
    Scheme,
    /// The port of the listener that received the request.
    Port,
    Path,
    /// The path with the query.
    RequestUri,
    /// The result of the cache lookup, such as `hit`, on a route with a cache.
    Cache,
}

impl RequestVariable {
    /// Whether a named group of `path_regex` may have this variable's name, and then overrides the
    /// variable.
    pub(crate) fn yields_to_groups(self) -> bool {
        matches!(
            self,
            Self::Plan
                | Self::Key
                | Self::Scheme
                | Self::Port
                | Self::Path
                | Self::RequestUri
                | Self::Cache
        )
    }

    /// Returns the request variable's name in a placeholder, such as `host` in `{host}`.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    pub fn from_name(name: &str) -> Option<Self> {
        name.parse().ok()
    }
}
