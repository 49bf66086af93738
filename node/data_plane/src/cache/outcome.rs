//! What the cache did with a request, and why it did not store a response, as reported in logs,
//! metrics and `Cache-Status`.

use strum::{EnumString, IntoStaticStr, VariantNames};

/// What is recorded of a request on a route with `cache`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct CacheOutcome {
    pub(crate) result: CacheResult,
    pub(crate) not_stored: Option<NotStored>,
    /// Why the endpoint was asked.
    pub(crate) forward: Option<ForwardReason>,
    /// The seconds for which the response stays fresh.
    pub(crate) ttl: Option<i64>,
}

/// Why a request was forwarded to the endpoint, as `Cache-Status` reports it (RFC 9211, section
/// 2.2).
#[derive(Clone, Copy, PartialEq, Eq, Debug, IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum ForwardReason {
    UriMiss,
    VaryMiss,
    Stale,
    Request,
}

impl CacheOutcome {
    pub(crate) fn of(result: CacheResult) -> Self {
        Self {
            result,
            not_stored: None,
            forward: None,
            ttl: None,
        }
    }

    /// The fields `cache` and `not_stored` of the access log.
    pub(crate) fn words(&self) -> (&'static str, Option<&'static str>) {
        (self.result.as_str(), self.not_stored.map(NotStored::as_str))
    }
}

impl ForwardReason {
    pub(crate) fn as_str(self) -> &'static str {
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
            Self::Hit => "a fresh response was stored",
            Self::Region => "another node of the region had fetched the response",
            Self::Collapsed => "the request waited for another request's fetch",
            Self::Stale => "an expired response was served, as it or the route allows",
            Self::Revalidated => "the endpoint confirmed the stored response",
            Self::Miss => "the response was fetched",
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
            Self::Method => "only responses to GET are stored",
            Self::Request => "the request has a body, an upgrade, If-Match or If-Unmodified-Since",
            Self::UnknownCaller => {
                "no credential names the caller; write per = \"all\" if all callers get the same \
                 response"
            }
            Self::CutOff => "a region has been unreachable for longer than `[cache] stale_ok`",
            Self::Credentials => {
                "the request has a credential or a cookie, and the response does not say `public`; \
                 see `per`"
            }
            Self::RequestNoStore => "the request says `no-store`",
            Self::NoStore => "the response says `no-store`",
            Self::Private => {
                "the response says `private`, and the route shares responses between callers"
            }
            Self::SetCookie => "the response has Set-Cookie; `response.remove` can remove it",
            Self::NoLifetime => {
                "the response has no lifetime and nothing to validate it by; send `max-age`, \
                 or write `ttl`"
            }
            Self::Status => {
                "a response with this status is stored only with `max-age` or `Expires`, or never"
            }
            Self::Partial => "the response is partial, or answers the caller's conditional request",
            Self::Vary => "the response varies by `*`, or by more than 32 headers",
            Self::Tags => "the response has more than 256 tags",
            Self::Stream => "the response is a stream of events, or has trailers",
            Self::TooLarge => {
                "the response is larger than `[cache] body_max`, or than a sixteenth of `memory`"
            }
            Self::NoMemory => "the cache's memory for running fetches is used up",
            Self::BrokenOff => "the body broke off",
            Self::Purged => "the response was purged while it was fetched",
        }
    }
}
