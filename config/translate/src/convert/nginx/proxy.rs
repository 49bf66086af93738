//! Converts nginx's `proxy_pass` and related directives: the path sent to the endpoint, timeouts,
//! caching, and the rewriting of responses.
//!
//! In a resolved string, `$(name)` is an nginx variable that depends on the request, `${NAME}` is
//! an environment variable, and `{rest}` or `{g1}` is a captured part of the path. A directive that
//! cannot be converted closes its route, which then answers 503.

use super::{
    Converter,
    requests::{Phase, RequestSet},
    rewrites::without_callers_query,
    scope::Scope,
    syntax::Directive,
    values::{self, Variables},
};
use crate::convert::toml_text::{self, Keys};
use serde_json::{Map, Value, json};

/// The variables of a `proxy_cache_key` that shoal's own cache key covers.
const USUAL_KEY_VARIABLES: [&str; 8] = [
    "scheme",
    "host",
    "proxy_host",
    "request_method",
    "request_uri",
    "uri",
    "is_args",
    "args",
];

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
        let (scheme, rest) = match text.split_once("://") {
            Some(("http", rest)) => ("http", rest),
            Some(("https" | "grpcs", rest)) => ("https", rest),
            Some(("grpc", rest)) => ("h2c", rest),
            Some(("", rest)) => ("", rest),
            Some(_) => return None,
            None if text.starts_with("${") => ("", text),
            // Only `grpc_pass` may leave out the scheme.
            None => ("h2c", text),
        };

        let (authority, uri) = split_authority(rest);

        // In `http://app-$version`, the authority is cut off at the variable.
        let is_incomplete = authority.is_empty() || authority.ends_with([':', '.', '-']);
        let has_password = authority.contains('@');
        if is_incomplete || has_password {
            return None;
        }

        let starts_with_path = ["/", "$(request_uri)", "$(uri)"]
            .iter()
            .any(|start| uri.starts_with(start));

        // A capture right after the host might be a part of the host, but not one after a port.
        let is_capture_after_port = uri.starts_with("{g") && authority.contains(':');
        let is_path = starts_with_path || is_capture_after_port;
        if !uri.is_empty() && !is_path {
            return None;
        }

        Some(Self {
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
        let is_bare_ipv6 = written.ends_with(']');

        // An environment variable at the end is taken to include the port.
        let ends_with_variable = written.ends_with('}');
        let has_port = (written.contains(':') && !is_bare_ipv6) || ends_with_variable;
        if has_port {
            self.address(&written)
        } else {
            self.address(&format!("{written}:80"))
        }
    }

    fn address(&self, authority: &str) -> String {
        if authority.starts_with("unix:") || self.scheme.is_empty() {
            authority.into()
        } else {
            format!("{}://{authority}", self.scheme)
        }
    }
}

/// Splits an address without a scheme into its authority and its URI.
fn split_authority(address: &str) -> (&str, &str) {
    // A socket is written `unix:PATH:URI`.
    if let Some(socket) = address.strip_prefix("unix:") {
        return match socket.split_once(':') {
            Some((path, uri)) => (&address[.."unix:".len() + path.len()], uri),
            None => (address, ""),
        };
    }

    let uri_start = ["/", "?", "$(", "{rest}", "{g"]
        .iter()
        .filter_map(|start| address.find(start))
        .min();
    address.split_at(uri_start.unwrap_or(address.len()))
}

impl<'a> Converter<'a> {
    /// Returns the route keys for `pass`, a `proxy_pass` or `grpc_pass`, and defines its service.
    pub(super) fn proxy_keys(&mut self, requests: &RequestSet<'a>, pass: &Directive) -> Keys {
        self.ledger.converted(&pass.origin);
        let resolved = requests.resolve(pass.arg(0));
        let Some(destination) = Destination::parse(&resolved) else {
            let why = if resolved.contains('@') {
                "the upstream URL contains a password; move it to the service's `credentials`"
            } else {
                "the upstream address depends on the request in a way that routes cannot match \
                 (for example, a `map` on the method); define a route for each address"
            };

            self.ledger.close_always(&pass.origin, why);
            return Keys::new();
        };

        if destination.scheme.is_empty() {
            self.ledger.differs(
                &pass.origin,
                "the environment variable must contain an address without a path",
            );
        }

        let has_variables = Variables::default().resolve(pass.arg(0)).contains("$(");
        let path_keys = match self.sent_path(requests, pass, destination.uri, has_variables) {
            Some(keys) => keys,
            None => {
                self.ledger.close_always(
                    &pass.origin,
                    "cannot convert the upstream path to `request.path`",
                );
                Keys::new()
            }
        };

        let (headers, host) = self.request_headers(requests, pass);
        let sends_endpoint_host = host.as_deref() != Some("keep");
        let service = self.define_service(requests, pass, &destination, host);
        let rewrites_by_default = sends_endpoint_host && !has_variables;
        let changes_path = !path_keys.is_empty();

        let mut keys = [vec![("service", service.into())], path_keys, headers].concat();
        keys.extend(self.rewritten_links(requests, pass, rewrites_by_default, changes_path));
        keys.extend(self.cookie_flags(requests));
        keys.extend(self.cache(requests));
        keys.extend([
            ("transparent", true.into()),
            ("path_case", "keep".into()),
            ("deadlines", self.deadlines(requests, pass)),
        ]);
        if self.buffers_uploads(requests, pass) {
            keys.push(("buffer_uploads", true.into()));
        }

        keys
    }

    /// Whether nginx reads the whole request body before it forwards it. It never does for gRPC.
    fn buffers_uploads(&mut self, requests: &RequestSet<'a>, pass: &Directive) -> bool {
        let is_http = pass.name() == "proxy_pass";
        let Some(buffering) = requests.scope.one("proxy_request_buffering") else {
            return is_http;
        };

        self.ledger.converted(&buffering.origin);
        if buffering.arg(0) != "off" {
            return is_http;
        }

        let version = requests.scope.one("proxy_http_version");
        if version.is_none_or(|version| version.arg(0) == "1.0") {
            self.ledger.differs(
                &buffering.origin,
                "chunked request bodies are streamed to the endpoint, whereas nginx still buffers \
                 them when using HTTP/1.0",
            );
        }

        false
    }

    /// Returns the route keys for the path and query that the endpoint gets, or `None` if no route
    /// can produce them. `uri` is that of `pass`, and `has_variables` says whether `pass` has any.
    pub(super) fn sent_path(
        &mut self,
        requests: &RequestSet<'a>,
        pass: &Directive,
        uri: &str,
        has_variables: bool,
    ) -> Option<Keys> {
        let path = requests.path();
        let rewritten = requests.target.as_deref().unwrap_or_default();
        let query = rewritten.find('?').map_or("", |at| &rewritten[at..]);

        // A `rewrite` whose replacement ends with `?` drops the caller's query.
        let keeps_query = !query.ends_with('?');

        // After `rewrite … break`, nginx sends the rewritten path, and ignores a fixed URI.
        let ignores_uri = !has_variables && requests.phase == Phase::AfterBreak;
        if uri.is_empty() || ignores_uri {
            return self.target_keys(requests, pass, &format!("{path}{query}"), keeps_query);
        }

        // Without variables, the URI replaces the part of the path that the location matches: in
        // `location /api/`, `proxy_pass http://app/v1/` turns `/api/a` into `/v1/a`.
        if !has_variables {
            if uri.contains(['?', '$']) {
                return None;
            }

            let rest = path.strip_prefix(requests.location.start.as_deref()?)?;
            let target = format!("{uri}{rest}").replace("//", "/") + query;
            return self.target_keys(requests, pass, &target, keeps_query);
        }

        // With variables, the URI replaces the whole path and the query. One like
        // `/v1$request_uri` only puts a prefix before what the caller has sent.
        if let Some(prefix) = uri.strip_suffix("$(request_uri)")
            && !prefix.contains(['$', '?', '{'])
        {
            let start = format!("{prefix}{}", requests.paths.start()).replace("//", "/");
            return Some(requests.paths.replace_start(&start));
        }

        // `/v1$uri$is_args$args` passes the query on, while `/v1$uri` drops it.
        match without_callers_query(uri) {
            Some(uri) => {
                let target = uri.replace("$(uri)", &path) + query;
                self.target_keys(requests, pass, &target, keeps_query)
            }
            None => {
                let keeps_query = false;
                self.target_keys(requests, pass, &uri.replace("$(uri)", &path), keeps_query)
            }
        }
    }

    /// Returns the route keys that rewrite paths in the endpoint's redirects and cookies.
    ///
    /// Without `proxy_redirect`, nginx rewrites only a `Location` that has the host name from
    /// `proxy_pass`. `rewrites_by_default` says whether that can happen, which requires that the
    /// endpoint gets this name as its `Host`.
    pub(super) fn rewritten_links(
        &mut self,
        requests: &RequestSet<'a>,
        pass: &Directive,
        rewrites_by_default: bool,
        changes_path: bool,
    ) -> Keys {
        let scope = &requests.scope;
        let cookie_path = scope
            .enabled("proxy_cookie_path")
            .filter(|rule| changes_cookie(rule));
        let cookie_domain = scope
            .enabled("proxy_cookie_domain")
            .filter(|rule| changes_cookie(rule));
        let redirect = scope
            .enabled("proxy_redirect")
            .filter(|rule| rule.arg(0) != "default");

        for directive in [cookie_path, cookie_domain, redirect].into_iter().flatten() {
            self.ledger.differs(
                &directive.origin,
                "custom replacements are not supported; in response headers, shoal only replaces \
                 the endpoint's address and path with the public address and path",
            );
        }

        if cookie_path.is_some() || cookie_domain.is_some() {
            return vec![("response.links", "rewrite".into())];
        }

        let is_off = scope
            .one("proxy_redirect")
            .is_some_and(|rule| rule.arg(0) == "off");
        let default_applies = rewrites_by_default && !is_off && pass.name() != "grpc_pass";
        if redirect.is_none() && !default_applies {
            return Keys::new();
        }

        if changes_path {
            self.ledger.differs(
                &pass.origin,
                "shoal also rewrites the path in relative `Location` headers, whereas nginx only \
                 rewrites absolute ones",
            );
        }

        vec![("response.links", "redirects".into())]
    }

    /// Returns the route key `response.cookies`, which adds flags such as `Secure` to cookies.
    pub(super) fn cookie_flags(&mut self, requests: &RequestSet<'a>) -> Keys {
        let mut flags = Map::new();
        for directive in requests.scope.all(&["proxy_cookie_flags"]) {
            if directive.arg(0) == "off" {
                continue;
            }

            self.ledger.converted(&directive.origin);
            let is_for_all_cookies = ["~", "~.*"].contains(&directive.arg(0));
            if !is_for_all_cookies {
                self.ledger.differs(
                    &directive.origin,
                    "these flags apply to all cookies, not just the ones named here; to exempt a \
                     cookie, list it in `response.cookies.except`",
                );
            }

            for flag in &directive.args[1..] {
                self.add_cookie_flag(directive, flag, &mut flags);
            }
        }

        // Attributes can also follow the new path, as in `proxy_cookie_path / "/; Secure"`.
        for directive in requests.scope.all(&["proxy_cookie_path"]) {
            let Some((_, attributes)) = directive.arg(1).split_once(';') else {
                continue;
            };

            self.ledger.converted(&directive.origin);
            self.ledger.differs(
                &directive.origin,
                "these attributes apply to all cookies, and cookie paths are not changed",
            );

            for flag in attributes.split(';').map(str::trim) {
                if !flag.is_empty() {
                    self.add_cookie_flag(directive, flag, &mut flags);
                }
            }
        }

        if flags.is_empty() {
            Keys::new()
        } else {
            vec![("response.cookies", flags.into())]
        }
    }

    fn add_cookie_flag(
        &mut self,
        directive: &Directive,
        flag: &str,
        flags: &mut Map<String, Value>,
    ) {
        let flag = flag.to_ascii_lowercase();
        if flag == "secure" {
            flags.insert("secure".into(), true.into());
        } else if flag == "httponly" {
            flags.insert("http_only".into(), true.into());
        } else if let Some(value) = flag.strip_prefix("samesite=") {
            flags.insert("same_site".into(), value.into());
        } else {
            self.ledger
                .lost(&directive.origin, "removing cookie flags is not supported");
        }
    }

    fn cache(&mut self, requests: &RequestSet<'a>) -> Keys {
        let Some(cache) = requests.scope.enabled("proxy_cache") else {
            return Keys::new();
        };

        if let Some(unsupported) = unsupported_cache_directive(&requests.scope) {
            self.ledger.lost(
                &unsupported.origin,
                "cannot convert this cache condition or key, so caching is disabled for this \
                 route; see `cache.per` and `cache.vary`",
            );
            return Keys::new();
        }

        self.ledger.differs(
            &cache.origin,
            "the cache is in memory, and responses to requests with cookies or credentials are not \
             shared",
        );

        let mut policy = Map::new();
        let ttls = self.ttl_by_status(&requests.scope);
        if !ttls.is_empty() {
            policy.insert("ttl_by_status".into(), ttls.into());
        }

        if let Some(stale) = requests.scope.enabled("proxy_cache_use_stale") {
            self.ledger.converted(&stale.origin);
            let time = self
                .inactive_time(cache.arg(0))
                .unwrap_or_else(|| "10m".into());
            policy.insert("stale_if_error".into(), time);
        }

        if policy.is_empty() {
            vec![("cache", true.into())]
        } else {
            vec![("cache", policy.into())]
        }
    }

    fn ttl_by_status(&mut self, scope: &Scope<'a>) -> Map<String, Value> {
        let default_statuses = ["200", "301", "302"].map(String::from);
        let mut ttls = Map::new();
        for valid in scope.all(&["proxy_cache_valid"]) {
            let Some((time, mut statuses)) = valid.args.split_last() else {
                continue;
            };
            let Some(ttl) = values::duration(time) else {
                continue;
            };

            self.ledger.converted(&valid.origin);
            if statuses.is_empty() || statuses == ["any"] {
                statuses = &default_statuses;
            }
            for status in statuses {
                ttls.entry(status.clone()).or_insert(ttl.clone());
            }
        }

        ttls
    }

    /// Returns how long nginx keeps a response without requests in the cache `zone`, if
    /// `proxy_cache_path` says so.
    fn inactive_time(&self, zone: &str) -> Option<Value> {
        let definitions = self.http.own_block().all("proxy_cache_path");
        let definition = definitions
            .iter()
            .find(|path| zone_name(path) == Some(zone))?;
        values::duration(definition.parameter("inactive")?)
    }

    pub(super) fn deadlines(&mut self, requests: &RequestSet<'a>, pass: &Directive) -> Value {
        let mut deadlines = json!({ "first_byte": "60s", "idle": "60s" });
        for (suffix, keys) in [
            ("connect_timeout", &["connect"][..]),
            ("read_timeout", &["first_byte", "idle"]),
        ] {
            // `proxy_pass` has `proxy_read_timeout`, and `grpc_pass` has `grpc_read_timeout`.
            let name = pass.name().replace("pass", suffix);
            let Some(directive) = requests.scope.one(&name) else {
                continue;
            };

            let Some(time) = values::milliseconds(directive.arg(0)) else {
                self.ledger.differs(
                    &directive.origin,
                    "cannot parse this timeout, so a default is used instead; see `deadlines`",
                );
                continue;
            };

            self.ledger.converted(&directive.origin);
            for key in keys {
                deadlines[*key] = toml_text::duration(time);
            }
        }

        deadlines
    }
}

/// Whether a `proxy_cookie_path` or `proxy_cookie_domain` replaces anything. One that only adds
/// attributes is converted by `cookie_flags`.
fn changes_cookie(directive: &Directive) -> bool {
    directive.arg(1).split(';').next() != Some(directive.arg(0))
}

/// Returns the name in `keys_zone=NAME:SIZE` of a `proxy_cache_path`.
fn zone_name(cache_path: &Directive) -> Option<&str> {
    cache_path.parameter("keys_zone")?.split(':').next()
}

/// Returns the first directive that makes nginx bypass its cache, or key it, in a way that shoal's
/// cache does not.
fn unsupported_cache_directive<'a>(scope: &Scope<'a>) -> Option<&'a Directive> {
    for name in ["proxy_cache_bypass", "proxy_no_cache"] {
        for condition in scope.all(&[name]) {
            // A bypass only for upgrades, such as WebSocket, needs no conversion.
            if condition.args != ["$http_upgrade"] {
                return Some(condition);
            }
        }
    }

    scope
        .one("proxy_cache_key")
        .filter(|key| !is_usual_cache_key(key.arg(0)))
}

fn is_usual_cache_key(key: &str) -> bool {
    key.split('$')
        .skip(1)
        .map(|variable| variable.trim_matches(|c: char| !c.is_alphanumeric()))
        .all(|variable| USUAL_KEY_VARIABLES.contains(&variable))
}
