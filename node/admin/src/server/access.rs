//! Access control for the admin API: checks a request's host name, `Origin` and token.
//!
//! A web page can make a browser send requests to a loopback address. It cannot forge the `Host` of
//! such a request, except with a domain of its own that resolves to that address (DNS rebinding),
//! and it cannot hide the `Origin`. Both are checked for all requests, also for those with a valid
//! token, because the browser may know the token.

use crate::exchange::error::AdminError;
use actors::credentials::api_keys::strip_bearer;
use aws_lc_rs::constant_time::verify_slices_are_equal;
use config::{AdminToken, OperatorRule, Secret};
use http::{HeaderMap, header, request::Parts, uri::Authority};
use std::{
    collections::VecDeque,
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

/// The number of wrong admin tokens within [`LOCKOUT_WINDOW`] after which further wrong ones are
/// told to wait.
const FAILURES_MAX: usize = 10;

const LOCKOUT_WINDOW: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct AccessPolicy {
    pub token: Secret,
    /// The named tokens of the configuration file, each with its roles.
    pub tokens: Vec<AdminToken>,
    /// The rules of `[[admin.operators]]`, which give admin roles to holders of an authentication
    /// provider's tokens.
    pub operators: Vec<OperatorRule>,
    pub is_metrics_public: bool,
    pub hosts: AdminHosts,
}

/// The host names under which the admin listener answers.
#[derive(Debug)]
pub struct AdminHosts {
    /// The address that the listener is bound to.
    pub bound: SocketAddr,
    /// The names of the listener's certificate, in lower case. `*.` in front stands for one label.
    /// `localhost` and names below it always count.
    pub names: Vec<String>,
    /// Whether the listener has TLS, so that an `Origin` has to begin with `https://`.
    pub tls: bool,
}

impl AccessPolicy {
    /// Checks that the request's host is a name of the admin listener. Any other is refused
    /// with 421.
    pub(super) fn check_host(&self, head: &Parts) -> Result<(), AdminError> {
        let authority = authority(head).ok_or(AdminError::MissingHost)?;
        if self.hosts.contains(&authority) {
            Ok(())
        } else {
            Err(AdminError::UnknownHost)
        }
    }

    /// Refuses what a page of another origin has sent. Behind a route, the console's own origin is
    /// the forwarded one. A page cannot send those headers without a preflight, which lacks them.
    pub(super) fn check_origin(&self, head: &Parts) -> Result<(), AdminError> {
        let text = |name| head.headers.get(name).and_then(|value| value.to_str().ok());

        // A route may have removed `Origin`. A link from another site is harmless, because that
        // site cannot read the response.
        let is_link = head.method.is_safe() && text("sec-fetch-mode") != Some("cors");
        if matches!(text("sec-fetch-site"), Some("same-site" | "cross-site")) && !is_link {
            return Err(AdminError::Origin);
        }

        let mut origins = head.headers.get_all(header::ORIGIN).iter();
        let Some(origin) = origins.next() else {
            return Ok(());
        };

        let (scheme, asked) = origin
            .to_str()
            .ok()
            .and_then(|origin| origin.split_once("://"))
            .ok_or(AdminError::Origin)?;
        let is_own = scheme == if self.hosts.tls { "https" } else { "http" }
            && authority(head).is_some_and(|authority| authority == asked);

        // A load balancer before the route may have ended TLS.
        let is_of_route = text("x-forwarded-host")
            .is_some_and(|host| host.eq_ignore_ascii_case(asked))
            && (scheme == "https" || text("x-forwarded-proto") == Some(scheme));

        if (is_own || is_of_route) && origins.next().is_none() {
            Ok(())
        } else {
            Err(AdminError::Origin)
        }
    }

    /// Whether the request has the token of `[admin]`.
    pub(super) fn has_main_token(&self, headers: &HeaderMap) -> bool {
        bearer_token(headers)
            .is_some_and(|token| is_same_token(token, self.token.reveal().as_bytes()))
    }

    /// Returns the named token that the request has. It always compares with all tokens, so that
    /// the time taken does not show which one matched.
    pub(super) fn named_token(&self, headers: &HeaderMap) -> Option<&AdminToken> {
        let given = bearer_token(headers)?;

        let mut found = None;
        for named in &self.tokens {
            if is_same_token(given, named.token.reveal().as_bytes()) {
                found = Some(named);
            }
        }

        found
    }
}

/// The token of `Authorization: Bearer`, if there is exactly one such header.
pub(super) fn bearer_token(headers: &HeaderMap) -> Option<&[u8]> {
    let mut given = headers.get_all(header::AUTHORIZATION).iter();
    let (Some(value), None) = (given.next(), given.next()) else {
        return None;
    };
    strip_bearer(value.as_bytes())
}

impl AdminHosts {
    /// Whether the admin listener answers under this host. DNS cannot redirect an IP address, so a
    /// listener that is bound to all addresses accepts any address as its host.
    fn contains(&self, authority: &Authority) -> bool {
        let host = authority.host().to_ascii_lowercase();
        let host = host.strip_suffix('.').unwrap_or(&host);
        let literal = host
            .strip_prefix('[')
            .and_then(|host| host.strip_suffix(']'))
            .unwrap_or(host);

        match literal.parse::<IpAddr>() {
            Ok(address) => {
                address.is_loopback()
                    || address == self.bound.ip()
                    || self.bound.ip().is_unspecified()
            }
            Err(_) => {
                host == "localhost"
                    || host.ends_with(".localhost")
                    || self.names.iter().any(|name| covers(name, host))
            }
        }
    }
}

fn covers(name: &str, host: &str) -> bool {
    match name.strip_prefix("*.") {
        Some(parent) => host
            .split_once('.')
            .is_some_and(|(label, rest)| !label.is_empty() && rest == parent),
        None => name == host,
    }
}

/// The host of the request: the authority of its URI if there is one, as in HTTP/2, and else the
/// `Host` header.
fn authority(head: &Parts) -> Option<Authority> {
    let mut hosts = head.headers.get_all(header::HOST).iter();
    let authority = match (head.uri.authority(), hosts.next()) {
        (Some(authority), None) => authority.clone(),
        (None, Some(host)) => Authority::try_from(host.as_bytes()).ok()?,
        (Some(authority), Some(host))
            if authority
                .as_str()
                .as_bytes()
                .eq_ignore_ascii_case(host.as_bytes()) =>
        {
            authority.clone()
        }
        (Some(_), Some(_)) | (None, None) => return None,
    };

    let plain = hosts.next().is_none() && !authority.as_str().contains('@');
    plain.then_some(authority)
}

/// Compares two tokens. Takes the same time for every token of the right length, so that a token
/// cannot be guessed byte by byte. An empty token matches nothing.
fn is_same_token(given: &[u8], token: &[u8]) -> bool {
    !token.is_empty() && verify_slices_are_equal(given, token).is_ok()
}

/// Counts recent admin API requests with a wrong token, so that further ones can be told to wait. A
/// valid token is accepted at any time.
#[derive(Debug, Default)]
pub(super) struct Lockout {
    failures: VecDeque<Instant>,
}

impl Lockout {
    /// Returns how long to wait if there were [`FAILURES_MAX`] wrong tokens within
    /// [`LOCKOUT_WINDOW`].
    pub(super) fn record_failure(&mut self, now: Instant) -> Option<Duration> {
        while self
            .failures
            .front()
            .is_some_and(|first| now.saturating_duration_since(*first) >= LOCKOUT_WINDOW)
        {
            self.failures.pop_front();
        }

        if let Some(first) = self.failures.front()
            && self.failures.len() == FAILURES_MAX
        {
            return Some(LOCKOUT_WINDOW - now.saturating_duration_since(*first));
        }

        self.failures.push_back(now);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{HeaderValue, Request};

    fn policy(bound: &str) -> AccessPolicy {
        AccessPolicy {
            token: Secret::new("right"),
            tokens: vec![AdminToken {
                name: "grafana".into(),
                token: Secret::new("theirs"),
                roles: vec![config::AdminRole::Metrics],
                documents: None,
            }],
            operators: Vec::new(),
            is_metrics_public: false,
            hosts: AdminHosts {
                bound: bound.parse().expect("an address"),
                names: vec!["admin.example.com".into(), "*.nodes.example.com".into()],
                tls: false,
            },
        }
    }

    fn head(target: &str, headers: &[(&str, &str)]) -> Parts {
        let mut request = Request::get(target);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).expect("a request").into_parts().0
    }

    #[track_caller]
    fn check_name(bound: &str, host: &str, known: bool) {
        assert_eq!(
            policy(bound)
                .check_host(&head("/", &[("host", host)]))
                .is_ok(),
            known,
            "{host} on {bound}"
        );
    }

    #[test]
    fn a_node_answers_to_its_own_names() {
        for host in [
            "localhost",
            "LOCALHOST:9901",
            "shoal.localhost",
            "127.0.0.1",
            "127.8.0.1:1",
            "[::1]:9901",
            "admin.example.com.",
            "west-1.nodes.example.com",
        ] {
            check_name("127.0.0.1:9901", host, true);
        }

        for host in [
            "evil.example",
            "localhost.evil.example",
            "10.1.2.3",
            "[2001:db8::1]",
            "notlocalhost",
            "0.0.0.0",
            "nodes.example.com",
            "a.b.nodes.example.com",
            ".nodes.example.com",
            "user@localhost",
        ] {
            check_name("127.0.0.1:9901", host, false);
        }

        check_name("10.1.2.3:9901", "10.1.2.3:9901", true);
        check_name("0.0.0.0:9901", "10.1.2.3", true);
        check_name("[::]:9901", "10.1.2.3", true);
        check_name("[::]:9901", "evil.example", false);
    }

    #[test]
    fn a_request_needs_exactly_one_host() {
        let policy = policy("127.0.0.1:9901");
        assert!(policy.check_host(&head("/", &[])).is_err());
        assert!(
            policy
                .check_host(&head("/", &[("host", "localhost"), ("host", "localhost")]))
                .is_err()
        );
        assert!(policy.check_host(&head("http://localhost/", &[])).is_ok());
        assert!(
            policy
                .check_host(&head("http://localhost/", &[("host", "localhost")]))
                .is_ok()
        );
        assert!(
            policy
                .check_host(&head("http://localhost/", &[("host", "evil.example")]))
                .is_err()
        );
        assert!(
            policy
                .check_host(&head("http://evil.example/", &[]))
                .is_err()
        );
    }

    #[test]
    fn requests_of_other_origins_are_refused() {
        for (origins, own) in [
            (&[][..], true),
            (&["http://localhost:9901"], true),
            (&["https://localhost:9901"], false),
            (&["http://localhost"], false),
            (&["http://evil.example"], false),
            (&["null"], false),
            (&["http://localhost:9901", "http://localhost:9901"], false),
        ] {
            let mut headers = vec![("host", "localhost:9901")];
            headers.extend(origins.iter().map(|origin| ("origin", *origin)));
            assert_eq!(
                policy("127.0.0.1:9901")
                    .check_origin(&head("/", &headers))
                    .is_ok(),
                own,
                "{origins:?}"
            );
        }
    }

    #[test]
    fn only_the_exact_token_is_accepted() {
        for (given, right) in [
            (&["Bearer right"][..], true),
            (&["bearer right"], true),
            (&["Bearer wrong"], false),
            (&["Bearer righ"], false),
            (&["Bearer rightt"], false),
            (&["Bearer "], false),
            (&["Bearer"], false),
            (&["Basic right"], false),
            (&["right"], false),
            (&["Bearer right", "Bearer right"], false),
            (&[], false),
        ] {
            let headers = given
                .iter()
                .map(|value| (header::AUTHORIZATION, HeaderValue::from_static(value)))
                .collect();

            let policy = policy("127.0.0.1:9901");
            assert_eq!(
                (
                    policy.has_main_token(&headers),
                    policy.named_token(&headers).is_some()
                ),
                (right, false),
                "{given:?}"
            );
        }
    }

    #[test]
    fn a_named_token_identifies_its_operator() {
        let policy = policy("127.0.0.1:9901");
        let headers = HeaderMap::from_iter([(
            header::AUTHORIZATION,
            HeaderValue::from_static("Bearer theirs"),
        )]);
        assert_eq!(
            policy.named_token(&headers).map(|token| &*token.name),
            Some("grafana")
        );
        assert!(!policy.has_main_token(&headers));
    }

    #[test]
    fn an_empty_token_is_never_accepted() {
        let policy = AccessPolicy {
            token: Secret::new(""),
            ..policy("127.0.0.1:9901")
        };
        assert!(!policy.has_main_token(&HeaderMap::from_iter([(
            header::AUTHORIZATION,
            HeaderValue::from_static("Bearer ")
        )])));
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any instant will do")]
    fn ten_wrong_tokens_a_minute_are_enough() {
        let start = Instant::now();
        let mut lockout = Lockout::default();
        for second in 0..10 {
            assert_eq!(
                lockout.record_failure(start + Duration::from_secs(second)),
                None
            );
        }

        assert_eq!(
            lockout.record_failure(start + Duration::from_secs(20)),
            Some(Duration::from_secs(40))
        );
        assert_eq!(
            lockout.record_failure(start + Duration::from_secs(59)),
            Some(Duration::from_secs(1))
        );
        assert_eq!(
            lockout.record_failure(start + Duration::from_secs(60)),
            None
        );
        assert_eq!(
            lockout.record_failure(start + Duration::from_secs(60)),
            Some(Duration::from_secs(1))
        );
    }

    #[test]
    fn behind_a_route_only_the_consoles_own_pages_may_call() {
        for (field, is_own) in [
            (("origin", "https://console.test"), true),
            (("origin", "http://console.test"), false),
            (("origin", "https://shop.test"), false),
            (("sec-fetch-site", "same-origin"), true),
            (("sec-fetch-site", "same-site"), false),
        ] {
            let fields = [
                field,
                ("x-forwarded-host", "console.test"),
                ("x-forwarded-proto", "https"),
                ("sec-fetch-mode", "cors"),
            ];
            assert_eq!(
                policy("127.0.0.1:9901")
                    .check_origin(&head("/", &fields))
                    .is_ok(),
                is_own,
                "{field:?}"
            );
        }
    }
}
