//! What the cache did with a request, and why it did not store a response, as reported in logs,
//! metrics and `Cache-Status`.

use strum::{EnumString, IntoStaticStr, VariantNames};

/// What is recorded of a request on a route with `cache`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CacheOutcome {
    pub result: CacheResult,
    pub not_stored: Option<NotStored>,
    /// Why the endpoint was asked.
    pub forward: Option<ForwardReason>,
    /// The seconds for which the response stays fresh.
    pub ttl: Option<i64>,
}

/// Why a request was forwarded to the endpoint, as `Cache-Status` reports it (RFC 9211, section
/// 2.2).
#[derive(Clone, Copy, PartialEq, Eq, Debug, IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum ForwardReason {
    UriMiss,
    VaryMiss,
    Stale,
    Request,
}

impl CacheOutcome {
    pub fn from_result(result: CacheResult) -> Self {
        Self {
            result,
            not_stored: None,
            forward: None,
            ttl: None,
        }
    }

    /// The fields `cache` and `not_stored` of the access log.
    pub fn words(&self) -> (&'static str, Option<&'static str>) {
        (self.result.as_str(), self.not_stored.map(NotStored::as_str))
    }
}

impl ForwardReason {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Where a response came from.
#[derive(Clone, Copy, PartialEq, Eq, Debug, EnumString, IntoStaticStr, VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum CacheResult {
    Hit,
    Region,
    Collapsed,
    Stale,
    Revalidated,
    Miss,
    Bypass,
}

impl CacheResult {
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Explains to operators where the response came from.
    pub fn text(self) -> &'static str {
        match self {
            Self::Hit => "a fresh response was found in the cache",
            Self::Region => "the response came from the cache of another node in the region",
            Self::Collapsed => "the request was collapsed with another request's in-flight fetch",
            Self::Stale => {
                "a stale response was served, as allowed by its `Cache-Control` header or the \
                 route's cache settings"
            }
            Self::Revalidated => "the cached response was revalidated with the endpoint",
            Self::Miss => "the response was fetched from the endpoint",
            Self::Bypass => "the request bypassed the cache",
        }
    }
}

/// Why a response is not stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, EnumString, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum NotStored {
    Method,
    Request,
    UnknownCaller,
    CutOff,
    Credentials,
    RequestNoStore,
    NoStore,
    Private,
    SetCookie,
    NoLifetime,
    Status,
    Partial,
    Vary,
    Tags,
    Stream,
    TooLarge,
    NoMemory,
    BrokenOff,
    Purged,
}

impl NotStored {
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Explains to operators why the response is not stored.
    pub fn text(self) -> &'static str {
        match self {
            Self::Method => "only responses to GET requests are cached",
            Self::Request => {
                "requests with a body, an upgrade, If-Match or If-Unmodified-Since are not cached"
            }
            Self::UnknownCaller => {
                "the route caches per caller, but no credential identifies the caller; set \
                 `per = \"all\"` if all callers receive the same response"
            }
            Self::CutOff => {
                "this node may have missed purges, because part of the cluster has been \
                 unreachable for longer than `[cache] stale_ok`"
            }
            Self::Credentials => {
                "the request has a credential or a cookie, and the response is not marked \
                 `public`; see the `per` setting"
            }
            Self::RequestNoStore => "the request has `Cache-Control: no-store`",
            Self::NoStore => "the response is marked `no-store`",
            Self::Private => {
                "the response is marked `private`, but the route's cache is shared between callers"
            }
            Self::SetCookie => {
                "the response has a Set-Cookie header; strip it with `response.remove` to allow \
                 caching"
            }
            Self::NoLifetime => {
                "the response has no freshness lifetime or validator; send `max-age` from the \
                 endpoint, or set `ttl`"
            }
            Self::Status => {
                "the response status is never cacheable, or is only cacheable if the endpoint \
                 sends `max-age` or `Expires`"
            }
            Self::Partial => {
                "the response is partial content, or a reply to the caller's conditional request"
            }
            Self::Vary => "the response has `Vary: *` or varies on more than 32 headers",
            Self::Tags => "the response has more than 256 tags",
            Self::Stream => "the response is an event stream or has trailers",
            Self::TooLarge => {
                "the response exceeds `[cache] body_max` or 1/16 of the cache's `memory`"
            }
            Self::NoMemory => "the cache is out of memory for in-flight fetches",
            Self::BrokenOff => "the response body was truncated",
            Self::Purged => "the response was purged while it was being fetched",
        }
    }
}
