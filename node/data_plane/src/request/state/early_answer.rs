//! The requests that shoal answers before a route's action is reached: rejections, built-in pages,
//! logins, CORS preflights and redirects to https.

use super::{head::CheckedRequest, login_visit::LoginVisit};
use crate::request::rejection::Rejection;
use config::{
    ACME_CHALLENGE_PATH, CorsPolicy, JWKS_PATH, ListenerConfig, METADATA_PATHS, TokensConfig,
};
use http::{HeaderValue, Method};
use std::sync::Arc;

/// Why admission has ended before a route's action, with what is needed to respond.
pub enum EarlyAnswer<'a> {
    Rejected(Rejection),
    /// The request is for a built-in path of the listener, such as `/metrics`.
    Page(ListenerPath, Box<CheckedRequest<'a>>),
    /// A request for a path of the browser login, such as its callback, or a navigation that is
    /// redirected to sign in.
    Login(Box<LoginVisit>),
    /// A CORS preflight for this method.
    Preflight {
        cors: &'a CorsPolicy,
        method: Method,
    },
    /// A request over http on a listener that redirects to https.
    RedirectToHttps {
        status: u16,
        location: HeaderValue,
    },
}

impl From<Rejection> for EarlyAnswer<'_> {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

impl EarlyAnswer<'_> {
    #[deny(
        clippy::wildcard_enum_match_arm,
        clippy::match_wildcard_for_single_variants
    )]
    pub(crate) fn reads_body(&self) -> bool {
        match self {
            Self::Page(page, _) => page.needs_body(),
            Self::Login(visit) => visit.needs_body(),
            Self::Rejected(_) | Self::Preflight { .. } | Self::RedirectToHttps { .. } => false,
        }
    }
}

/// A built-in path, such as `/metrics`, that a listener answers itself rather than through a route.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ListenerPath {
    Health(HealthProbe),
    Metrics,
    /// `/ratelimit/status`: what the caller has left of its limits.
    Limits,
    /// `/ratelimit/usage`: the usage of the caller's client.
    Usage,
    /// `/auth` and the other pages of the token service.
    Token(TokenPath),
    /// The response to an ACME challenge.
    Challenge,
    /// The gRPC method that Envoy's rate limit filter calls.
    EnvoyLimits,
    /// The OAuth protected resource metadata (RFC 9728), which tells clients of a route with `mcp`
    /// where to get tokens.
    Resource,
}

impl ListenerPath {
    /// Returns the built-in page, such as `/readyz`, at the request's path, if the listener serves
    /// it.
    #[inline]
    pub(crate) fn new(
        request: &CheckedRequest<'_>,
        listener: &ListenerConfig,
        tokens: &TokensConfig,
    ) -> Option<Self> {
        let path = &*request.path.text;
        if let Some(page) = TokenPath::new(path, listener, tokens) {
            return Some(Self::Token(page));
        }

        let (page, is_served) = match path {
            "/livez" => (Self::Health(HealthProbe::Live), listener.serve_health),
            "/readyz" => (Self::Health(HealthProbe::Ready), listener.serve_health),
            "/startupz" => (Self::Health(HealthProbe::Started), listener.serve_health),
            "/metrics" => (Self::Metrics, listener.serve_metrics),
            "/ratelimit/status" => (Self::Limits, listener.serve_ratelimit),
            "/ratelimit/usage" => (Self::Usage, listener.serve_ratelimit),
            proto::envoy_limits::SHOULD_RATE_LIMIT => {
                (Self::EnvoyLimits, listener.serve_envoy_ratelimit)
            }
            _ => {
                let names = listener.challenged_names.as_ref()?;
                (Self::Challenge, is_challenge(request, names))
            }
        };

        is_served.then_some(page)
    }

    pub(crate) fn needs_body(self) -> bool {
        self == Self::EnvoyLimits || matches!(self, Self::Token(page) if page.takes_form())
    }

    /// Whether an overloaded node refuses requests for this page. Envoy's rate limit call is not
    /// refused, because Envoy lets a request pass without a limit if that call fails.
    pub(crate) fn is_costly(self) -> bool {
        matches!(self, Self::Token(page) if page.takes_form())
    }
}

/// Whether the request is an ACME challenge for one of `names`, which are sorted. Challenges for
/// other hosts go on to the routes: their endpoints may order certificates of their own.
#[inline(never)]
fn is_challenge(request: &CheckedRequest<'_>, names: &[Arc<str>]) -> bool {
    request.path.text.starts_with(ACME_CHALLENGE_PATH)
        && names
            .binary_search_by(|name| (**name).cmp(request.head.host()))
            .is_ok()
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HealthProbe {
    Live,
    Ready,
    Started,
}

/// A path of the token service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TokenPath {
    Token,
    /// Token revocation (RFC 7009).
    Revoke,
    /// Token introspection (RFC 7662).
    Introspect,
    /// The page with the public keys that verify the issued tokens.
    Keys,
    /// The authorization server metadata (RFC 8414).
    Metadata,
}

impl TokenPath {
    /// Returns the token service's page at this path, such as `/auth`, if the listener serves it.
    pub(crate) fn new(
        path: &str,
        listener: &ListenerConfig,
        tokens: &TokensConfig,
    ) -> Option<Self> {
        if !listener.serve_auth && !listener.serve_jwks {
            return None;
        }

        if path == JWKS_PATH {
            return Some(Self::Keys);
        }
        if METADATA_PATHS.contains(&path) {
            return Some(Self::Metadata);
        }

        if !listener.serve_auth {
            return None;
        }

        match path.strip_prefix(&*tokens.path)? {
            "" => Some(Self::Token),
            "/revoke" => Some(Self::Revoke),
            "/introspect" => Some(Self::Introspect),
            _ => None,
        }
    }

    /// Whether requests for this page of the token service carry a form in their body.
    pub(crate) fn takes_form(self) -> bool {
        matches!(self, Self::Token | Self::Revoke | Self::Introspect)
    }
}
