//! A request for a page of the browser login, or from a browser that has to sign in.

use super::head::CheckedRequest;
use crate::request::rejection::Rejection;
use live::snapshot::UsedLogin;
use protocol::caller_address::Scheme;
use std::sync::Arc;

/// A request that the browser login answers by itself: one for a login page, or one that a route
/// has refused for want of a session.
pub struct LoginVisit {
    pub(crate) page: LoginPath,
    /// The browser login providers that serve the request's login path: at least one, because
    /// several may share a path.
    pub(crate) logins: Vec<Arc<UsedLogin>>,
    pub(crate) site: Site,
    pub(crate) cookies: Box<LoginCookies>,
    /// The path and query of the request if a route has refused it for want of a login session,
    /// otherwise only its query.
    pub(crate) target: String,
    /// The route's rejection of the request. A browser is sent to sign in instead, where a script
    /// would have got this. `None` for a request to a login page.
    pub refusal: Option<Rejection>,
    /// The configuration document of the route that has refused the request.
    pub(crate) document: Option<String>,
    /// Whether a request for the OpenID Connect callback path of the first provider in `logins`
    /// would reach that provider.
    pub(crate) has_callback: bool,
    /// Whether a browser is loading a page, as opposed to a script making a request.
    pub(crate) is_navigation: bool,
    /// Whether the user or a page of this host has caused the request, rather than another site
    /// (CSRF).
    pub(crate) is_intended: bool,
}

impl LoginVisit {
    pub fn issuer(&self) -> &str {
        &self.logins[0].login.policy.issuer
    }

    pub(crate) fn needs_body(&self) -> bool {
        self.page == LoginPath::Backchannel
    }
}

/// The built-in OpenID Connect paths, such as the callback, below the `path` of a browser login
/// provider.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LoginPath {
    Start,
    Callback,
    Logout,
    /// The page to which the issuer sends the browser after its own logout.
    Done,
    /// OpenID Connect Back-Channel Logout.
    Backchannel,
}

/// The scheme and host of a request as the browser has named them, whatever the route rewrites them
/// to.
pub(crate) struct Site {
    pub(crate) is_https: bool,
    /// The host with its port. The scheme's default port is left out.
    authority: String,
}

impl Site {
    pub(crate) fn from_head(checked: &CheckedRequest<'_>) -> Self {
        let is_https = checked.origin.scheme == Scheme::Https;
        let named = checked
            .origin
            .host
            .as_ref()
            .or(checked.head.authority.as_ref())
            .and_then(|host| host.to_str().ok())
            .unwrap_or_default();

        let default_port = if is_https { ":443" } else { ":80" };
        let authority = named.strip_suffix(default_port).unwrap_or(named);
        Self {
            is_https,
            authority: authority.to_ascii_lowercase(),
        }
    }

    /// Returns the host without the port, because cookies do not distinguish ports.
    pub(crate) fn host(&self) -> &str {
        match self.authority.rsplit_once(':') {
            // A `]` after the last colon ends an IPv6 address without a port.
            Some((host, port)) if !port.ends_with(']') => host,
            _ => &self.authority,
        }
    }

    /// Returns the absolute URL for `path`. The path begins with a slash, so the URL is always on
    /// this host.
    pub(crate) fn address(&self, path: &str) -> String {
        let scheme = if self.is_https { "https" } else { "http" };
        format!("{scheme}://{}{path}", self.authority)
    }
}

/// The names and values of a request's login cookies. They are secrets, so the type has no `Debug`.
#[derive(Clone, Default)]
pub(crate) struct LoginCookies(pub(crate) Vec<(Vec<u8>, Vec<u8>)>);
