//! Converts nginx's `proxy_pass` and related directives: the path sent to the endpoint, timeouts,
//! caching, and the rewriting of responses.

use super::{
    Converter,
    requests::{Phase, RequestSet},
    rewrites::without_own_query,
    syntax::Directive,
    values::{self, Variables},
};
use crate::convert::toml_text::Keys;
use serde_json::{Map, Value, json};

/// The argument of nginx's `proxy_pass` or `grpc_pass`, with known variables substituted, split
/// into scheme, authority and URI.
pub(super) struct Destination<'t> {
    /// The scheme of the destination. Empty if an environment variable contains it.
    pub(super) scheme: &'t str,
    pub(super) authority: &'t str,
    pub(super) uri: &'t str,
}

impl<'t> Destination<'t> {
    /// Parses the argument of `proxy_pass` or `grpc_pass`. Returns `None` if the host depends on
    /// the request or comes with a password.
    pub(super) fn parse(text: &'t str) -> Option<Self> {
        let (scheme, rest) = text
            .split_once("://")
            .unwrap_or((if text.starts_with("${") { "" } else { "grpc" }, text));
        let scheme = [
            ("http", "http"),
            ("https", "https"),
            ("grpc", "h2c"),
            ("grpcs", "https"),
            ("", ""),
        ]
        .iter()
        .find(|it| it.0 == scheme)?
        .1;

        let (authority, uri) = match rest.strip_prefix("unix:") {
            Some(path) => path
                .split_once(':')
                .map_or((rest, ""), |(path, uri)| (&rest[..path.len() + 5], uri)),
            None => rest.split_at(
                [
                    rest.find(['/', '?']),
                    rest.find("$("),
                    rest.find("{rest}"),
                    rest.find("{g"),
                ]
                .into_iter()
                .flatten()
                .min()
                .unwrap_or(rest.len()),
            ),
        };

        let begins_path = ["/", "$(request_uri)", "$(uri)", "{g"]
            .iter()
            .any(|start| uri.starts_with(start));

        // A capture right after a host without a port might be a part of the host.
        let begins_path = begins_path && (!uri.starts_with('{') || authority.contains(':'));
        (!authority.is_empty()
            && !authority.ends_with([':', '.', '-'])
            && !authority.contains('@')
            && (uri.is_empty() || begins_path))
            .then_some(Self {
                scheme,
                authority,
                uri,
            })
    }

    pub(super) fn endpoint(&self) -> String {
        self.address(self.authority)
    }

    /// Returns the endpoint for a `server` of an `upstream`. Its default port is 80 for any scheme.
    pub(super) fn endpoint_of(&self, server: &Directive) -> String {
        let written = Variables::default().resolve(server.arg(0));
        let has_port = written.contains(':') && !written.ends_with(']') || written.ends_with('}');
        self.address(&if has_port {
            written
        } else {
            format!("{written}:80")
        })
    }

    fn address(&self, authority: &str) -> String {
        if authority.starts_with("unix:") || self.scheme.is_empty() {
            authority.into()
        } else {
            format!("{}://{authority}", self.scheme)
        }
    }
}

impl<'a> Converter<'a> {
    pub(super) fn proxy(&mut self, requests: &RequestSet<'a>, pass: &Directive) -> Keys {
        self.ledger.converted(&pass.origin);
        let resolved = requests.resolve(pass.arg(0));
        let Some(destination) = Destination::parse(&resolved) else {
            let why = if resolved.contains('@') {
                "write the password into `credentials` of a service"
            } else {
                "its address depends on the request in a way that no route can tell, \
                 such as by a `map` of the method; write a route for each"
            };

            self.ledger.close_always(&pass.origin, why);
            return Keys::new();
        };

        if destination.scheme.is_empty() {
            self.ledger.differs(
                &pass.origin,
                "the variable has to be an address without a path",
            );
        }

        let has_variables = Variables::default().resolve(pass.arg(0)).contains("$(");
        let path = self
            .sent_path(requests, pass, destination.uri, has_variables)
            .unwrap_or_else(|| {
                self.ledger.close_always(
                    &pass.origin,
                    "`request.path` cannot say which path the endpoint gets",
                );
                Keys::new()
            });

        let (headers, host) = self.request_headers(requests, pass);
        let tells_own_name = host.as_deref() != Some("keep");
        let service = self.service(requests, pass, &destination, host);
        let mut keys = [vec![("service", service.into())], path.clone(), headers].concat();
        keys.extend(self.rewritten_links(
            requests,
            pass,
            tells_own_name && !has_variables,
            !path.is_empty(),
        ));

        keys.extend(self.cookie_flags(requests));
        keys.extend(self.cache(requests));
        keys.extend([
            ("transparent", true.into()),
            ("above_root", "reject".into()),
            ("deadlines", self.deadlines(requests, pass)),
        ]);
        keys.extend(
            self.buffers_uploads(requests, pass)
                .then(|| ("buffer_uploads", true.into())),
        );

        keys
    }

    fn buffers_uploads(&mut self, requests: &RequestSet<'a>, pass: &Directive) -> bool {
        let written = requests
            .scope
            .one("proxy_request_buffering")
            .inspect(|it| self.ledger.converted(&it.origin));
        let Some(off) = written.filter(|it| it.arg(0) == "off") else {
            return pass.name() == "proxy_pass";
        };

        if requests
            .scope
            .one("proxy_http_version")
            .is_none_or(|version| version.arg(0) == "1.0")
        {
            self.ledger.differs(
                &off.origin,
                "a chunked body reaches the endpoint in chunks, where nginx with HTTP/1.0 buffers \
                 it all the same",
            );
        }

        false
    }

    pub(super) fn sent_path(
        &mut self,
        requests: &RequestSet<'a>,
        pass: &Directive,
        uri: &str,
        has_variables: bool,
    ) -> Option<Keys> {
        let (changed, query) = match &requests.target {
            Some(target) => (
                requests.path(),
                target.find('?').map_or("", |at| &target[at..]),
            ),
            None => (requests.paths.template(), ""),
        };

        let keeps_query = !query.ends_with('?');
        if uri.is_empty() || !has_variables && requests.phase == Phase::AfterBreak {
            return self.target_keys(requests, pass, &format!("{changed}{query}"), keeps_query);
        }

        if !has_variables {
            if uri.contains(['?', '$']) {
                return None;
            }

            let rest = changed.strip_prefix(requests.location.start.as_deref()?)?;
            return self.target_keys(
                requests,
                pass,
                &format!("{}{query}", format!("{uri}{rest}").replace("//", "/")),
                keeps_query,
            );
        }

        // With variables, it replaces the whole path and the query.
        if let Some(before) = uri
            .strip_suffix("$(request_uri)")
            .filter(|before| !before.contains(['$', '?', '{']))
        {
            return Some(
                requests.paths.replace_start(
                    &format!("{before}{}", requests.paths.start()).replace("//", "/"),
                ),
            );
        }

        match without_own_query(uri) {
            Some(path) => self.target_keys(
                requests,
                pass,
                &format!("{}{query}", path.replace("$(uri)", &changed)),
                keeps_query,
            ),
            None => self.target_keys(requests, pass, &uri.replace("$(uri)", &changed), false),
        }
    }

    /// Returns the route keys that rewrite paths in the endpoint's redirects and cookies. By
    /// default nginx rewrites only a `Location` with the host name from `proxy_pass`, so that
    /// default applies (`by_default`) only if the endpoint receives that name.
    pub(super) fn rewritten_links(
        &mut self,
        requests: &RequestSet<'a>,
        pass: &Directive,
        by_default: bool,
        changes_path: bool,
    ) -> Keys {
        // A replacement that only adds attributes is for `cookie_flags`.
        let changes = |it: &&Directive| it.arg(1).split(';').next() != Some(it.arg(0));
        let of_cookies = ["proxy_cookie_path", "proxy_cookie_domain"]
            .map(|name| requests.scope.enabled(name).filter(changes));
        let of_redirects = requests
            .scope
            .enabled("proxy_redirect")
            .filter(|it| it.arg(0) != "default");

        for directive in of_cookies.into_iter().chain([of_redirects]).flatten() {
            self.ledger.differs(
                &directive.origin,
                "shoal undoes the route's own change of path and host, and no other",
            );
        }

        let is_off = requests
            .scope
            .one("proxy_redirect")
            .is_some_and(|it| it.arg(0) == "off");

        if of_cookies.iter().any(Option::is_some) {
            return vec![("response.links", "rewrite".into())];
        }
        if of_redirects.is_none() && (is_off || !by_default || pass.name() == "grpc_pass") {
            return Keys::new();
        }

        if changes_path {
            self.ledger.differs(
                &pass.origin,
                "the change of the path is also undone in a `Location` without a host",
            );
        }

        vec![("response.links", "redirects".into())]
    }

    pub(super) fn cookie_flags(&mut self, requests: &RequestSet<'a>) -> Keys {
        let mut flags = Map::new();
        let by_path = requests
            .scope
            .all(&["proxy_cookie_path"])
            .into_iter()
            .filter(|it| it.arg(1).contains(';'));

        for directive in requests
            .scope
            .all(&["proxy_cookie_flags"])
            .into_iter()
            .filter(|it| it.arg(0) != "off")
            .chain(by_path)
        {
            self.ledger.converted(&directive.origin);
            let mut written: Vec<&str> = directive.args[1..].iter().map(String::as_str).collect();
            if directive.name() == "proxy_cookie_path" {
                self.ledger.differs(
                    &directive.origin,
                    "all cookies get these attributes, and keep their path",
                );

                written = directive
                    .arg(1)
                    .split(';')
                    .skip(1)
                    .map(str::trim)
                    .filter(|flag| !flag.is_empty())
                    .collect();
            } else if !["~", "~.*"].contains(&directive.arg(0)) {
                self.ledger.differs(
                    &directive.origin,
                    "all cookies get these flags, unless `except` names them",
                );
            }

            for flag in written {
                match flag.to_ascii_lowercase().as_str() {
                    "secure" => _ = flags.insert("secure".into(), true.into()),
                    "httponly" => _ = flags.insert("http_only".into(), true.into()),
                    other => match other.strip_prefix("samesite=") {
                        Some(value) => _ = flags.insert("same_site".into(), value.into()),
                        None => self
                            .ledger
                            .lost(&directive.origin, "shoal removes no flags"),
                    },
                }
            }
        }

        if flags.is_empty() {
            Keys::new()
        } else {
            vec![("response.cookies", flags.into())]
        }
    }

    fn cache(&mut self, requests: &RequestSet<'a>) -> Keys {
        let Some(cache) = requests.scope.enabled("proxy_cache") else {
            return Keys::new();
        };

        let is_usual_part = |part: &str| {
            [
                "scheme",
                "host",
                "proxy_host",
                "request_method",
                "request_uri",
                "uri",
                "is_args",
                "args",
            ]
            .contains(&part)
        };

        let is_usual = |key: &&Directive| {
            key.arg(0)
                .split('$')
                .skip(1)
                .all(|part| is_usual_part(part.trim_matches(|it: char| !it.is_alphanumeric())))
        };

        let conditions = requests
            .scope
            .all(&["proxy_cache_bypass"])
            .into_iter()
            .chain(requests.scope.all(&["proxy_no_cache"]));
        let mut unusual = conditions.filter(|it| it.args != ["$http_upgrade"]).chain(
            requests
                .scope
                .one("proxy_cache_key")
                .filter(|it| !is_usual(it)),
        );

        if let Some(unusual) = unusual.next() {
            self.ledger.lost(
                &unusual.origin,
                "nothing is cached here; see `per` and `vary` of `cache`",
            );
            return Keys::new();
        }

        self.ledger.differs(
            &cache.origin,
            "the cache is in memory, and shares no answer to a request with a cookie or a \
             credential",
        );

        let mut times = Map::new();
        for valid in requests.scope.all(&["proxy_cache_valid"]) {
            let Some((time, statuses)) = valid
                .args
                .split_last()
                .and_then(|(time, rest)| Some((values::duration(time)?, rest)))
            else {
                continue;
            };

            self.ledger.converted(&valid.origin);
            let usual = ["200", "301", "302"].map(String::from);
            for status in if statuses.is_empty() || statuses == ["any"] {
                &usual
            } else {
                statuses
            } {
                times.entry(status.clone()).or_insert(time.clone());
            }
        }

        let mut policy = Map::from_iter(
            (!times.is_empty()).then(|| ("ttl_by_status".to_string(), times.into())),
        );
        if let Some(stale) = requests.scope.enabled("proxy_cache_use_stale") {
            self.ledger.converted(&stale.origin);

            // nginx keeps a response until it has had no request for this long.
            let is_own = |path: &&&Directive| {
                path.parameter("keys_zone")
                    .is_some_and(|zone| zone.split(':').next() == Some(cache.arg(0)))
            };

            let inactive = self
                .http
                .own()
                .all("proxy_cache_path")
                .iter()
                .find(is_own)
                .and_then(|path| path.parameter("inactive"));
            policy.insert(
                "stale_if_error".into(),
                inactive
                    .and_then(values::duration)
                    .unwrap_or_else(|| "10m".into()),
            );
        }

        vec![(
            "cache",
            if policy.is_empty() {
                true.into()
            } else {
                policy.into()
            },
        )]
    }

    pub(super) fn deadlines(&mut self, requests: &RequestSet<'a>, pass: &Directive) -> Value {
        let mut deadlines = json!({ "first_byte": "60s", "idle": "60s" });
        for (end, keys) in [
            ("connect_timeout", &["connect"][..]),
            ("read_timeout", &["first_byte", "idle"]),
        ] {
            let Some(directive) = requests.scope.one(&pass.name().replace("pass", end)) else {
                continue;
            };

            let Some(time) = values::milliseconds(directive.arg(0)) else {
                self.ledger.differs(
                    &directive.origin,
                    "its time is not known here, so that of `deadlines` holds",
                );
                continue;
            };

            self.ledger.converted(&directive.origin);
            for key in keys {
                deadlines[*key] = crate::convert::toml_text::duration(time);
            }
        }

        deadlines
    }
}
