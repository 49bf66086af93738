//! Converts how an nginx location responds, and generates the route keys for `return`.
//!
//! In a resolved string, `$(name)` is an nginx variable that depends on the request, `${NAME}` is
//! an environment variable, and `{rest}` or `{g1}` is a captured part of the path. A directive that
//! cannot be converted closes its route, which then answers 503.

use super::{
    Converter,
    conditions::Precision,
    requests::RequestSet,
    rewrites::without_callers_query,
    syntax::Directive,
    values::{self, has_capture},
};
use crate::convert::{
    order::Rule,
    paths::with_slash,
    toml_text::{Keys, text},
};
use serde_json::{Value, json};

/// File names that are known not to exist. `try_files /dev/null @app` is an idiom for passing all
/// requests to the named location `@app`.
const NO_FILES: [&str; 7] = [
    "/dev/null",
    "/nonexistent",
    "/non-existent",
    "/dummy",
    "false",
    "_",
    "",
];

/// What can follow the host and port in the target of a redirect.
const AUTHORITY_ENDS: [&str; 7] = [
    "/",
    "?",
    "$(request_uri)",
    "$(uri)",
    "{rest}",
    "{g",
    "$(is_args)",
];

/// The target of a redirect. A relative one has an empty scheme and an empty authority.
struct RedirectTarget<'t> {
    scheme: &'t str,
    authority: &'t str,
    path_and_query: &'t str,
}

impl<'t> RedirectTarget<'t> {
    fn parse(target: &'t str) -> Self {
        let (scheme, rest) = match target.split_once("://") {
            Some((scheme, rest)) if !scheme.contains('/') => (scheme, rest),
            _ => ("", target),
        };

        let authority_end = if scheme.is_empty() {
            0
        } else {
            let ends = AUTHORITY_ENDS.iter().filter_map(|end| rest.find(end));
            ends.min().unwrap_or(rest.len())
        };
        let (authority, path_and_query) = rest.split_at(authority_end);

        Self {
            scheme,
            authority,
            path_and_query,
        }
    }

    fn keeps_query(&self) -> bool {
        without_callers_query(self.path_and_query).is_some()
            || self.path_and_query.ends_with("$(request_uri)")
    }

    /// Returns the path, with templates in place of `$uri` and `$request_uri`.
    fn path_template(&self, requests: &RequestSet<'_>) -> String {
        let mut path = without_callers_query(self.path_and_query)
            .unwrap_or(self.path_and_query)
            .replace("$(request_uri)", "$(uri)");

        // A `rewrite` changes `$uri`, while `$request_uri` stays what the caller has sent.
        if path.ends_with("$(uri)") && !self.path_and_query.ends_with("$(request_uri)") {
            path = path.replace("$(uri)", &requests.path());
        }

        path.replace("$(uri)", &requests.paths.template())
    }
}

impl<'a> Converter<'a> {
    /// Converts how an nginx location answers, such as by `proxy_pass` or `try_files`, into routing
    /// rules. `requests` describes the requests that have passed all earlier steps of the location.
    pub(super) fn convert_content(&mut self, requests: &RequestSet<'a>, rules: &mut Vec<Rule>) {
        // With `proxy_pass http://$backend`, each entry of the variable's `map` gets its own rules.
        if let Some(pass) = requests.pass
            && let Some(parts) = self.divide_by_map(requests, pass.arg(0), Precision::Approximate)
        {
            for part in &parts {
                self.convert_content(part, rules);
            }
            return;
        }

        let requests = &self.with_auth_variables(requests);

        // `guards` are the route keys that restrict access. `None` means that all are denied.
        let Some(guards) = self.guards(requests) else {
            let keys = self.status_keys(requests, 403);
            return self.add_rule(requests, keys, rules);
        };

        // nginx ignores `try_files` once the request is in an `if` or `limit_except` block.
        let try_files = if requests.is_within_condition {
            None
        } else {
            requests.location.scope.own_block().one("try_files")
        };

        // `try_files /dev/null @app` finds no file, so it is a jump to that location.
        if let Some(try_files) = try_files
            && let [file, name] = try_files.args.as_slice()
            && NO_FILES.contains(&file.as_str())
            && requests.pass.is_none()
            && let Some(named) = self.named.get(name.as_str()).cloned()
        {
            return self.enter_named(requests, try_files, &named, guards, rules);
        }

        let (requests, mut keys) = match requests.pass {
            Some(pass) => (
                requests.clone(),
                self.forwarded_content(requests, pass, try_files),
            ),
            None => self.convert_files(requests, try_files, &guards),
        };
        keys.extend(guards);
        keys.extend(self.body_limit(&requests, &keys));

        let pages = self.error_pages(&requests, &keys);
        if !pages.is_empty() {
            keys.push(("errors", pages.into()));
        }

        self.add_rule(&requests, keys, rules);
    }

    /// Returns the key `max_body` for a route that has `keys`, if the route forwards requests.
    fn body_limit(&mut self, requests: &RequestSet<'a>, keys: &Keys) -> Keys {
        // This comes first, because it marks `client_max_body_size` as converted for any route.
        let size = self.body_size(requests);

        // For an Ingress, nginx's default must not replace the limit of the annotations.
        let sets_max_body =
            !self.is_for_ingress || requests.scope.one("client_max_body_size").is_some();
        let forwards = keys.iter().any(|(key, _)| *key == "service");
        if !sets_max_body || !forwards {
            return Keys::new();
        }

        vec![("max_body", self.max_body(requests, &size))]
    }

    /// Returns the route keys for a location that has `proxy_pass` or `grpc_pass`.
    fn forwarded_content(
        &mut self,
        requests: &RequestSet<'a>,
        pass: &Directive,
        try_files: Option<&Directive>,
    ) -> Keys {
        if let Some(try_files) = try_files {
            self.ledger.close(
                &try_files.origin,
                "`try_files` is not supported together with `proxy_pass`",
            );
        }

        if self.is_for_ingress {
            self.ingress_proxy_keys(requests, pass)
        } else {
            self.proxy_keys(requests, pass)
        }
    }

    /// Returns the value of `max_body` for a `size` in nginx's notation.
    fn max_body(&mut self, requests: &RequestSet<'a>, size: &str) -> Value {
        if let Some(pass_body) = requests.scope.one("proxy_pass_request_body")
            && pass_body.arg(0) == "off"
        {
            self.ledger.differs(
                &pass_body.origin,
                "requests with a body are rejected with 413",
            );
            return "0B".into();
        }

        values::size(size).unwrap_or_else(|| text(size))
    }

    /// Returns the `client_max_body_size` in effect, in nginx's notation.
    ///
    /// nginx checks the size in each location that it finds by a path, so after an internal
    /// redirect the smaller limit counts. In a named location it checks nothing, so the earlier
    /// limit stays.
    pub(super) fn body_size(&mut self, requests: &RequestSet<'a>) -> String {
        let size_here = match requests.scope.one("client_max_body_size") {
            Some(size) => {
                self.ledger.converted(&size.origin);
                requests.resolve(size.arg(0))
            }
            None => "1m".into(),
        };
        let is_named = requests
            .location
            .directive
            .is_some_and(|location| location.arg(0).starts_with('@'));

        match &requests.earlier_body_size {
            Some(earlier) if is_named || values::bytes(earlier) < values::bytes(&size_here) => {
                earlier.clone()
            }
            _ => size_here,
        }
    }

    /// Converts a `return` into routing rules.
    pub(super) fn convert_return(
        &mut self,
        requests: &RequestSet<'a>,
        directive: &Directive,
        rules: &mut Vec<Rule>,
    ) {
        self.ledger.converted(&directive.origin);
        let last_arg = directive.arg(directive.args.len() - 1);
        if let Some(parts) = self.divide_by_map(requests, last_arg, Precision::Approximate) {
            for part in &parts {
                self.convert_return(part, directive, rules);
            }
            return;
        }

        // With `error_page 418 = @name`, `return 418` is a jump to that location.
        if let Some((page, named)) = self.named_error_page(requests, directive.arg(0))
            && directive.args.len() == 1
        {
            let guards = requests.earlier_guards.clone();
            return self.enter_named(requests, page, &named, guards, rules);
        }

        let reads_server_name = directive
            .args
            .iter()
            .any(|arg| arg.contains("$server_name"));
        if reads_server_name && requests.resolve("$server_name") == "$(host)" {
            self.ledger.differs(
                &directive.origin,
                "the request's host is used for `$server_name`, because `server_name` is not a \
                 literal host name",
            );
        }

        let mut keys = self.keys_of_return(requests, directive);
        keys.extend(requests.earlier_guards.iter().cloned());
        self.add_rule(requests, keys, rules);
    }

    fn keys_of_return(&mut self, requests: &RequestSet<'a>, directive: &Directive) -> Keys {
        // `return URL;` is a temporary redirect.
        let Ok(status) = directive.arg(0).parse::<u16>() else {
            let target = requests.resolve(directive.arg(0));
            return self.redirect(requests, directive, &target, 302);
        };

        match status {
            301..=303 | 307 | 308 if directive.args.len() == 2 => {
                let target = requests.resolve(directive.arg(1));
                self.redirect(requests, directive, &target, status)
            }
            444 => {
                self.ledger.differs(
                    &directive.origin,
                    "shoal responds with 403 instead of closing the connection",
                );
                vec![("respond", json!({ "status": 403 }))]
            }

            // These statuses have no body.
            204 | 205 | 304 => self.status_keys(requests, status),
            _ if directive.arg(1).is_empty() => self.status_keys(requests, status),
            _ => {
                let mut respond = self.body_of_return(requests, directive);
                respond["status"] = status.into();
                vec![("respond", respond)]
            }
        }
    }

    /// Converts the text of a `return` into `body` and `content_type`.
    pub(super) fn body_of_return(
        &mut self,
        requests: &RequestSet<'a>,
        directive: &Directive,
    ) -> Value {
        let mut body = requests.resolve(directive.arg(1));
        body = requests.variables.constant_value(&body).unwrap_or(body);
        if body.contains("$(") || has_capture(&body) {
            self.ledger.lost(
                &directive.origin,
                "variables in the response body are not expanded",
            );
            body = body.replace("$(", "(");
        }

        let default_type = requests.scope.one("default_type");
        if let Some(default_type) = default_type {
            self.ledger.converted(&default_type.origin);
        }

        let added_type = requests
            .scope
            .added_headers()
            .into_iter()
            .find(|header| header.arg(0).eq_ignore_ascii_case("content-type"));
        let content_type = match added_type {
            Some(header) => header.arg(1),
            None => default_type.map_or("text/plain", |default| default.arg(0)),
        };

        if content_type == "text/plain" {
            json!({ "body": text(&body) })
        } else {
            json!({ "body": text(&body), "content_type": content_type })
        }
    }

    /// Returns the route keys for a redirect to `target`. Known nginx variables in `target` are
    /// already substituted, and it may have path captures as placeholders.
    pub(super) fn redirect(
        &mut self,
        requests: &RequestSet<'a>,
        directive: &Directive,
        target: &str,
        status: u16,
    ) -> Keys {
        let target = RedirectTarget::parse(target);
        let RedirectTarget {
            scheme, authority, ..
        } = target;
        let (host, port) = authority.rsplit_once(':').unwrap_or((authority, ""));
        let known_port = requests.variables.constant_value(port);
        let port = known_port.as_deref().unwrap_or(port);
        let path = target.path_template(requests);

        let keeps_host = ["", "$(host)", "$(http_host)", "$(forwarded_host)"].contains(&host);
        let is_fixed_host = !host.contains("$(") && !has_capture(host);
        let is_authority_known =
            (keeps_host || is_fixed_host) && !port.contains("$(") && !host.contains('@');
        let is_path_known =
            !path.contains("$(") && (path.is_empty() || path.starts_with(['/', '{', '?']));
        if !is_authority_known || !is_path_known {
            self.ledger.close_always(
                &directive.origin,
                "cannot convert this target URL to `redirect`",
            );
            return Keys::new();
        }

        let keeps_path = path == requests.paths.template();
        let path = if keeps_path {
            String::new()
        } else {
            with_slash(&path)
        };

        // `to` takes a whole path or a whole URL. Otherwise the parts that change are set singly.
        let mut redirect = json!({ "status": status });
        if scheme.is_empty() && !keeps_path {
            // For example `/new`.
            redirect["to"] = text(&path);
        } else if ["http", "https"].contains(&scheme) && !keeps_host {
            // For example `https://example.com/new`.
            redirect["to"] = text(&format!("{scheme}://{authority}{path}"));
        } else {
            // For example `https://$host$request_uri`, which changes only the scheme.
            if scheme.starts_with("http") {
                set_url_part(&mut redirect, "scheme", scheme);
            }
            if !keeps_host {
                set_url_part(&mut redirect, "host", host);
            }
            set_url_part(&mut redirect, "path", &path);
            set_url_part(&mut redirect, "port", port);
        }

        if !target.keeps_query() {
            redirect["query"] = "drop".into();
        }

        vec![("redirect", redirect)]
    }
}

/// Sets one part of the URL in a `redirect` table, unless it is empty. A port becomes a number.
fn set_url_part(redirect: &mut Value, key: &str, value: &str) {
    if let Ok(number) = value.parse::<u16>() {
        redirect[key] = number.into();
    } else if !value.is_empty() {
        redirect[key] = text(value);
    }
}
