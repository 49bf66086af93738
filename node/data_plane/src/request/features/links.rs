//! Rewrites the endpoint's internal paths and address in response headers to the public ones that
//! the caller uses.
//!
//! This reverses the route's path rewrite and the service's base path. Links to other hosts,
//! relative links, and paths outside the prefix to which the route forwards are left unchanged.

use super::{
    redirect::with_one_slash,
    set_cookie::{self, SetCookie},
};
use crate::request::{
    state::{
        admitted::{AdmittedRequest, ResolvedAction},
        head::CheckedRequest,
    },
    values::{caller_values::PathOwner, transform},
};
use config::{HostHeaderPolicy, LinkRewrite, PathRewrite, PathTemplatePart, Route};
use http::{HeaderMap, HeaderName, header, uri::Authority};
use live::snapshot::LiveService;
use protocol::caller_address::Scheme;

const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

/// Maps the URLs of an endpoint to those of the caller, for one request.
pub struct LinkMap<'a> {
    /// The path prefix at the endpoint, such as `/v2`, without a slash at its end.
    pub inner: String,
    /// The path prefix that callers use for it, such as `/app`, without a slash at its end.
    pub outer: String,
    rule: LinkRewrite,
    checked: &'a CheckedRequest<'a>,
    service: &'a LiveService,
}

impl<'a> LinkMap<'a> {
    /// Builds the mapping from the endpoint's URLs in response headers to those that the caller
    /// uses. `None` if the route does not rewrite them.
    pub fn from_admitted(admitted: &'a AdmittedRequest<'a>) -> Option<Self> {
        let route = &admitted.live_route.route;
        let checked = &admitted.checked;
        let rule = route
            .response
            .links
            .filter(|rule| *rule != LinkRewrite::Keep)?;

        let ResolvedAction::Forward(target) = &admitted.action else {
            return None;
        };

        let sent = &*checked.path.text;
        let rewritten = transform::rewritten_path(
            route,
            &checked.path,
            PathOwner::Caller(admitted.identity.as_deref(), checked),
        )
        .ok()?;

        // If `/app/users/7` is forwarded as `/v2/users/7`, the unchanged end is `/users/7`, and the
        // two prefixes are what stands before it.
        let unchanged = unchanged_end(route, sent, &rewritten);

        let service = &*target.to.service;
        let base = service
            .service
            .base_path
            .as_deref()
            .unwrap_or_default()
            .trim_end_matches('/');

        Some(Self {
            inner: format!("{base}{}", prefix_before(unchanged, &rewritten)),
            outer: prefix_before(unchanged, sent).to_string(),
            rule,
            checked,
            service,
        })
    }

    pub(crate) fn rewrite(&self, headers: &mut HeaderMap) {
        edit_redirects(headers, |url| self.reference(url));
        if self.rule == LinkRewrite::Redirects {
            return;
        }

        edit_each(headers, header::CONTENT_LOCATION, |text| {
            self.reference(text)
        });
        edit_each(headers, header::LINK, |text| Some(self.link(text)));

        set_cookie::edit_each(headers, |cookie| self.rewrite_cookie(cookie));
    }

    fn rewrite_cookie(&self, cookie: &mut SetCookie<'_>) {
        let has_inner_domain = cookie
            .text("Domain")
            .is_some_and(|domain| self.is_inner_domain(domain.trim_start_matches('.')));

        // Browsers refuse a `__Host-` cookie unless its path is `/`.
        if !cookie.name().starts_with(b"__Host-")
            && let Some(path) = cookie.text("Path").and_then(|path| self.cookie_path(path))
        {
            cookie.set(&format!("Path={path}"));
        }

        if has_inner_domain {
            cookie.remove("Domain");
        }
    }

    /// Rewrites an endpoint's URL or path for the caller. `None` if it stays as it is.
    pub(crate) fn reference(&self, text: &str) -> Option<String> {
        match strip_scheme(text) {
            Some((rest, default_port)) => self.url(rest, default_port),
            None if text.starts_with('/') => self.path(text),
            None => None,
        }
    }

    /// Rewrites a URL that is given without its scheme, as in `host:8080/path`. `None` if it names
    /// neither an endpoint nor the caller's host.
    fn url(&self, text: &str, default_port: u16) -> Option<String> {
        let authority_end = text.find(['/', '?', '#']).unwrap_or(text.len());
        let (authority, path) = text.split_at(authority_end);
        if authority.contains('@') {
            return None;
        }
        let authority: Authority = authority.parse().ok()?;
        let port = authority.port_u16().unwrap_or(default_port);

        let public_host = self.public_host();
        let is_callers_host = public_host.is_some_and(|host| authority == host)
            || self.sent_host().is_some_and(|host| authority == host);
        if !is_callers_host && !self.is_endpoint(&authority, port) {
            return None;
        }

        let path = if path.starts_with('/') {
            path.to_string()
        } else {
            format!("/{path}")
        };
        let path = self.path(&path).unwrap_or_else(|| with_one_slash(&path));
        let Some(public_host) = public_host else {
            return Some(path);
        };

        // A link to https on the caller's own host keeps its scheme. Otherwise an endpoint's
        // redirect from http to https would become a loop.
        let scheme = if is_callers_host && default_port == HTTPS_PORT {
            Scheme::Https
        } else {
            self.checked.origin.scheme
        };

        Some(format!("{}://{public_host}{path}", scheme.as_str()))
    }

    /// The host in the caller's URL. Behind a proxy, it can differ from [`Self::sent_host`].
    fn public_host(&self) -> Option<&str> {
        match &self.checked.origin.host {
            Some(host) => host.to_str().ok(),
            None => self.sent_host(),
        }
    }

    /// The `Host` or `:authority` with which the request has arrived.
    fn sent_host(&self) -> Option<&str> {
        self.checked.head.authority.as_ref()?.to_str().ok()
    }

    /// Rewrites a path of the endpoint, with any query, into the path that the caller has to use.
    /// `None` if it is not below the prefix to which the route forwards.
    fn path(&self, path: &str) -> Option<String> {
        let rest = path
            .strip_prefix(&*self.inner)
            .filter(|rest| rest.is_empty() || rest.starts_with(['/', '?', '#']))?;
        Some(with_one_slash(&format!("{}{rest}", self.outer)))
    }

    fn cookie_path(&self, path: &str) -> Option<String> {
        if !path.starts_with('/') {
            return None;
        }

        // The endpoint's `Path=/v2/` becomes `/app`, and not `/app/`, because browsers would not
        // send that cookie to `/app` itself.
        let is_whole = path.strip_suffix('/') == Some(&*self.inner);
        let rewritten = self.path(if is_whole { &self.inner } else { path })?;

        // The prefix may contain text from the caller, and a semicolon would begin an attribute.
        Some(rewritten.replace(';', "%3B"))
    }

    /// Rewrites the URLs of a `Link` value such as `<URL>; rel="next", <URL>`. Text in quotes is no
    /// link.
    fn link(&self, mut text: &str) -> String {
        let mut rewritten = String::with_capacity(text.len());
        while let Some(open) = text.find(['<', '"']) {
            let (before, rest) = text.split_at(open + 1);
            let is_link = before.ends_with('<');
            let Some(end) = rest.find(if is_link { '>' } else { '"' }) else {
                break;
            };

            let enclosed = &rest[..end];
            let new_url = if is_link {
                self.reference(enclosed)
            } else {
                None
            };
            rewritten.push_str(before);
            rewritten.push_str(new_url.as_deref().unwrap_or(enclosed));
            rewritten.push_str(&rest[end..=end]);
            text = &rest[end + 1..];
        }

        rewritten + text
    }

    /// Whether a link's host and port name an endpoint of the service. The caller's host with an
    /// endpoint's port counts too, because servers build links that way.
    fn is_endpoint(&self, authority: &Authority, port: u16) -> bool {
        if self.is_configured_host(authority.as_str()) {
            return true;
        }

        let host = authority.host().trim_matches(['[', ']']);
        let fits_any_endpoint = host.eq_ignore_ascii_case(self.checked.head.host())
            || self.is_configured_host(authority.host());

        for located in self.service.endpoints.load().located.iter() {
            let endpoint = &located.endpoint;
            if endpoint.port == port
                && (fits_any_endpoint || endpoint.host.eq_ignore_ascii_case(host))
            {
                return true;
            }

            if let Some(address) = located.address
                && address.port() == port
                && (fits_any_endpoint || address.ip().to_string().eq_ignore_ascii_case(host))
            {
                return true;
            }
        }

        false
    }

    /// Whether the service's `host` setting has this name, so that endpoints get it in `Host`.
    fn is_configured_host(&self, host: &str) -> bool {
        matches!(
            &self.service.service.host,
            HostHeaderPolicy::Name(name) if name.as_bytes().eq_ignore_ascii_case(host.as_bytes())
        )
    }

    /// Whether a cookie's `Domain` is a host name of the endpoint that does not cover the caller's
    /// host. Browsers would refuse such a cookie.
    fn is_inner_domain(&self, domain: &str) -> bool {
        let covers_callers_host = format!(".{}", self.checked.head.host())
            .ends_with(&format!(".{}", domain.to_ascii_lowercase()));
        if covers_callers_host {
            return false;
        }
        if self.is_configured_host(domain) {
            return true;
        }

        let endpoints = self.service.endpoints.load();
        endpoints
            .located
            .iter()
            .any(|located| located.endpoint.host.eq_ignore_ascii_case(domain))
    }
}

/// Returns the end of the path that the route passes on unchanged.
fn unchanged_end<'p>(route: &Route, sent: &'p str, rewritten: &'p str) -> &'p str {
    let template = match &route.request.path {
        None | Some(PathRewrite::StripPrefix(_)) => return rewritten,
        Some(PathRewrite::To(template)) => template,
    };

    if let Some(PathTemplatePart::Capture(name)) = template.0.last()
        && let Some(capture) = route.matcher.path.capture(sent, name)
        && sent.ends_with(capture)
    {
        capture
    } else {
        ""
    }
}

fn prefix_before<'p>(end: &str, path: &'p str) -> &'p str {
    path.strip_suffix(end).unwrap_or(path).trim_end_matches('/')
}

/// Returns a URL from its authority on, and the default port of its scheme. `None` if it has no
/// authority, or a scheme other than HTTP's.
fn strip_scheme(url: &str) -> Option<(&str, u16)> {
    for (prefix, default_port) in [
        ("http://", HTTP_PORT),
        ("https://", HTTPS_PORT),
        ("//", HTTP_PORT),
    ] {
        if let Some((start, rest)) = url.split_at_checked(prefix.len())
            && start.eq_ignore_ascii_case(prefix)
        {
            return Some((rest, default_port));
        }
    }

    None
}

/// Edits the URL in `Location`, and that in a `Refresh` value such as `5; url=URL`, where it may be
/// in quotes.
pub(crate) fn edit_redirects(headers: &mut HeaderMap, edit: impl Fn(&str) -> Option<String>) {
    edit_each(headers, header::LOCATION, &edit);
    edit_each(headers, header::REFRESH, |text| {
        let start = text.to_ascii_lowercase().find("url=")? + "url=".len();
        let url = text[start..].trim_start_matches(['\'', '"', ' ']);
        let before_url = &text[..text.len() - url.len()];
        Some(format!("{before_url}{}", edit(url)?))
    });
}

fn edit_each(headers: &mut HeaderMap, name: HeaderName, edit: impl Fn(&str) -> Option<String>) {
    let header::Entry::Occupied(mut values) = headers.entry(name) else {
        return;
    };

    for value in values.iter_mut() {
        if let Ok(text) = str::from_utf8(value.as_bytes())
            && let Some(edited) = edit(text)
            && let Ok(edited) = config::header_text(edited)
        {
            *value = edited;
        }
    }
}
