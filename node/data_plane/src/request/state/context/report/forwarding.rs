//! Judges redirects and refusals by what an untrusted proxy has said of its caller.
//!
//! Those headers decide nothing for the request. But a load balancer that is missing in
//! `trusted_proxies` is the usual cause of a redirect loop, and of one limit for all callers.

use super::RequestReport;
use crate::request::state::hints;
use cluster::stable_hash;
use config::{KeyPart, unix_seconds};
use http::{HeaderMap, Method, header};
use protocol::caller_address::{Scheme, X_FORWARDED_FOR, X_FORWARDED_PROTO};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use telemetry::outcomes::{Redirect, RedirectChains, RedirectVerdict};

/// What the forwarded headers of an untrusted peer have said.
#[derive(Clone, Copy, Default)]
pub(crate) struct IgnoredForwarding {
    /// A hash of the caller's address. 0 if none was named.
    caller: u32,
    is_https: bool,
}

impl IgnoredForwarding {
    #[cold]
    pub(crate) fn from_headers(headers: &HeaderMap) -> Self {
        let forwarded = headers.get(header::FORWARDED).map(|value| value.as_bytes());
        let caller = headers
            .get(X_FORWARDED_FOR)
            .map(|value| value.as_bytes())
            .or(forwarded);
        let is_https = match headers.get(X_FORWARDED_PROTO) {
            Some(scheme) => scheme.as_bytes().eq_ignore_ascii_case(b"https"),
            None => {
                forwarded.is_some_and(|text| memchr::memmem::find(text, b"proto=https").is_some())
            }
        };

        Self {
            caller: caller.map_or(0, |text| stable_hash(&[text]) as u32 | 1),
            is_https,
        }
    }

    pub(crate) fn names_caller(self) -> bool {
        self.caller != 0
    }
}

impl RequestReport {
    /// Notes whether a redirect leads its caller in a circle.
    #[inline(never)]
    pub(crate) fn note_redirect(&mut self, response: &HeaderMap, chains: &RedirectChains) {
        let location = response
            .get(header::LOCATION)
            .and_then(|value| value.to_str().ok());
        let (Some(location), Some(target), &Method::GET) = (location, &self.target, &self.method)
        else {
            return;
        };

        let is_https_ignored = self.ignored_forwarding.is_https && self.scheme == Scheme::Http;
        let scheme = if is_https_ignored {
            Scheme::Https
        } else {
            self.scheme
        };
        let origin = format!(
            "{}://{}",
            scheme.as_str(),
            self.authority_text().unwrap_or_default()
        );
        let from = format!("{origin}{target}");
        let to = resolve_location(&origin, &from, location);

        // The port in a redirect to HTTPS is shoal's, which the caller of a proxy does not know.
        let is_upgrade_again = is_https_ignored && without_port(&from) == without_port(&to);
        let redirect = Redirect {
            caller: self.client_ip,
            from: &from,
            to: if is_upgrade_again { &from } else { &to },
        };

        let verdict = chains.judge(&redirect, unix_seconds(self.wall_time));
        if verdict != RedirectVerdict::Ordinary {
            self.rules.get_or_insert_default().redirect = verdict;
        }
        if is_upgrade_again && location.starts_with("https:") {
            self.blame_untrusted_proxy();
        }
    }

    /// Notes whether a limit by address has refused one of several callers behind one peer.
    /// `last_caller` has the one that was refused before.
    pub(crate) fn note_limit_key(&mut self, key: &[KeyPart], last_caller: &AtomicU32) {
        let caller = self.ignored_forwarding.caller;
        if key.contains(&KeyPart::ClientIp)
            && ![0, caller].contains(&last_caller.swap(caller, Relaxed))
        {
            self.blame_untrusted_proxy();
        }
    }

    fn blame_untrusted_proxy(&mut self) {
        let hint = hints::for_untrusted_proxy(self.client_ip);
        let notes = self.rules.get_or_insert_default();
        notes.is_proxy_untrusted = true;
        notes.hint = Some(hint);
    }
}

/// Returns the URL that `location` means in a response to `from`, which begins with `origin`. Dot
/// segments stay as they are.
fn resolve_location(origin: &str, from: &str, location: &str) -> String {
    let first_segment = location.split(['/', '?']).next().unwrap_or_default();
    let without_query = from.split('?').next().unwrap_or_default();

    let base = if first_segment.contains(':') {
        ""
    } else if location.starts_with("//") {
        origin.split("//").next().unwrap_or_default()
    } else if location.starts_with('/') {
        origin
    } else if location.starts_with('?') {
        without_query
    } else {
        without_query.trim_end_matches(|character| character != '/')
    };
    format!("{base}{}", location.trim_start_matches("./"))
}

/// Splits a URL into its scheme with the host, and its path.
fn without_port(url: &str) -> (&str, &str) {
    let host_start = url.find("://").map_or(0, |at| at + "://".len());
    let path_start = url[host_start..]
        .find('/')
        .map_or(url.len(), |at| host_start + at);
    let (origin, path) = url.split_at(path_start);

    match origin.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() => (host, path),
        _ => (origin, path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_resolved_as_a_browser_resolves_it() {
        for (location, expected) in [
            ("https://b.test/x", "https://b.test/x"),
            ("//b.test/x", "http://b.test/x"),
            ("/x?at=1:2", "http://a.test/x?at=1:2"),
            ("?page=2", "http://a.test/shop/cart?page=2"),
            ("./cart", "http://a.test/shop/cart"),
        ] {
            let from = "http://a.test/shop/cart?next=/y";
            assert_eq!(resolve_location("http://a.test", from, location), expected);
        }
    }
}
