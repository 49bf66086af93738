//! Converts how an nginx location responds, and generates the route keys for `return`.

use super::{
    Converter,
    requests::RequestSet,
    rewrites::without_own_query,
    syntax::Directive,
    values::{self, has_capture},
};
use crate::convert::{
    order::Rule,
    paths::with_slash,
    toml_text::{Keys, text},
};
use serde_json::{Value, json};

/// Dummy file names. As the only file of `try_files` they match nothing, and only lead to the named
/// location.
const NO_FILES: [&str; 7] = [
    "/dev/null",
    "/nonexistent",
    "/non-existent",
    "/dummy",
    "false",
    "_",
    "",
];

impl<'a> Converter<'a> {
    /// Converts how an nginx location answers, such as by `proxy_pass` or `try_files`, into routing
    /// rules. `requests` describes the requests that have passed all earlier steps of the location.
    pub(super) fn content(&mut self, requests: &RequestSet<'a>, rules: &mut Vec<Rule>) {
        if let Some(parts) = requests
            .pass
            .and_then(|pass| self.divide_by_map(requests, pass.arg(0), false))
        {
            for part in &parts {
                self.content(part, rules);
            }
            return;
        }

        let requests = &self.with_auth_variables(requests);
        let Some(guards) = self.guards(requests) else {
            let keys = self.status(requests, 403);
            return self.add_rule(requests, keys, rules);
        };

        let try_files = if requests.is_within_condition {
            None
        } else {
            requests.location.scope.own().one("try_files")
        };

        if let Some((try_files, [file, name])) =
            try_files.and_then(|it| Some((it, <&[String; 2]>::try_from(&it.args[..]).ok()?)))
            && NO_FILES.contains(&&**file)
            && requests.pass.is_none()
            && let Some(named) = self.named.get(&**name).cloned()
        {
            return self.enter_named(requests, try_files, &named, guards, rules);
        }

        let (requests, mut keys) = match (requests.pass, try_files) {
            (Some(pass), try_files) => {
                if let Some(try_files) = try_files {
                    self.ledger.close(
                        &try_files.origin,
                        "it is not supported together with `proxy_pass`",
                    );
                }

                (
                    requests.clone(),
                    if self.is_for_ingress {
                        self.proxy_of_ingress(requests, pass)
                    } else {
                        self.proxy(requests, pass)
                    },
                )
            }
            (None, _) => self.files(requests, try_files, &guards),
        };

        keys.extend(guards);
        let size = self.body_size(&requests);
        let has_size = !self.is_for_ingress || requests.scope.one("client_max_body_size").is_some();
        if has_size && keys.iter().any(|(key, _)| *key == "service") {
            let drops_body = requests
                .scope
                .one("proxy_pass_request_body")
                .filter(|it| it.arg(0) == "off");
            drops_body.inspect(|it| {
                self.ledger
                    .differs(&it.origin, "a request with a body gets 413")
            });

            keys.push((
                "max_body",
                if drops_body.is_some() {
                    "0B".into()
                } else {
                    values::size(&size).unwrap_or_else(|| text(&size))
                },
            ));
        }

        let pages = self.error_pages(&requests, &keys);
        keys.extend((!pages.is_empty()).then(|| ("errors", pages.into())));
        self.add_rule(&requests, keys, rules);
    }

    /// Returns the `client_max_body_size` in effect, in nginx's notation. nginx checks it in each
    /// location that is found by a path.
    pub(super) fn body_size(&mut self, requests: &RequestSet<'a>) -> String {
        let own = requests
            .scope
            .one("client_max_body_size")
            .inspect(|size| self.ledger.converted(&size.origin));
        let own = own.map_or("1m".into(), |size| requests.resolve(size.arg(0)));
        let is_named = requests
            .location
            .directive
            .is_some_and(|it| it.arg(0).starts_with('@'));

        requests
            .earlier_size
            .clone()
            .filter(|earlier| is_named || values::bytes(earlier) < values::bytes(&own))
            .unwrap_or(own)
    }

    pub(super) fn returned(
        &mut self,
        requests: &RequestSet<'a>,
        directive: &Directive,
        rules: &mut Vec<Rule>,
    ) {
        self.ledger.converted(&directive.origin);
        if let Some(parts) =
            self.divide_by_map(requests, directive.arg(directive.args.len() - 1), false)
        {
            for part in &parts {
                self.returned(part, directive, rules);
            }
            return;
        }

        if let Some((page, named)) = self.named_error_page(requests, directive.arg(0))
            && directive.args.len() == 1
        {
            return self.enter_named(
                requests,
                page,
                &named,
                requests.earlier_guards.clone(),
                rules,
            );
        }

        if directive
            .args
            .iter()
            .any(|arg| arg.contains("$server_name"))
            && requests.resolve("$server_name") == "$(host)"
        {
            self.ledger.differs(
                &directive.origin,
                "`$server_name` is a pattern here, so the requested host takes its place",
            );
        }

        let resolved = |index: usize| requests.resolve(directive.arg(index));
        let mut keys = match directive.arg(0).parse::<u16>() {
            Err(_) => self.redirect(requests, directive, &resolved(0), 302),
            Ok(status @ (301..=303 | 307 | 308)) if directive.args.len() == 2 => {
                self.redirect(requests, directive, &resolved(1), status)
            }
            Ok(444) => {
                self.ledger.differs(
                    &directive.origin,
                    "shoal answers 403 in place of closing the connection",
                );
                vec![("respond", json!({ "status": 403 }))]
            }
            Ok(status) if directive.arg(1).is_empty() || [204, 205, 304].contains(&status) => {
                self.status(requests, status)
            }
            Ok(status) => {
                let mut respond = self.body(requests, directive);
                respond["status"] = status.into();
                vec![("respond", respond)]
            }
        };

        keys.extend(requests.earlier_guards.iter().cloned());
        self.add_rule(requests, keys, rules);
    }

    /// Converts the text of a `return` into `body` and `content_type`.
    pub(super) fn body(&mut self, requests: &RequestSet<'a>, directive: &Directive) -> Value {
        let mut body = requests.resolve(directive.arg(1));
        body = requests.variables.known(&body).unwrap_or(body);
        if body.contains("$(") || has_capture(&body) {
            self.ledger.lost(
                &directive.origin,
                "the variables in its text are not filled in",
            );
            body = body.replace("$(", "(");
        }

        let added = requests
            .scope
            .all(&["add_header"])
            .into_iter()
            .find(|it| it.arg(0).eq_ignore_ascii_case("content-type"));

        let default = requests
            .scope
            .one("default_type")
            .inspect(|it| self.ledger.converted(&it.origin));

        match added
            .map(|it| it.arg(1))
            .or(default.map(|it| it.arg(0)))
            .filter(|it| *it != "text/plain")
        {
            Some(content_type) => json!({ "body": text(&body), "content_type": content_type }),
            None => json!({ "body": text(&body) }),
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
        let (scheme, rest) = target
            .split_once("://")
            .filter(|(scheme, _)| !scheme.contains('/'))
            .unwrap_or(("", target));
        let begins_path = |start: &str| {
            if scheme.is_empty() {
                None
            } else {
                rest.find(start)
            }
        };

        let ends = [
            "/",
            "?",
            "$(request_uri)",
            "$(uri)",
            "{rest}",
            "{g",
            "$(is_args)",
        ]
        .map(begins_path);

        let end = ends
            .into_iter()
            .flatten()
            .min()
            .unwrap_or(if scheme.is_empty() { 0 } else { rest.len() });
        let (authority, rest) = rest.split_at(end);
        let (host, port) = authority.rsplit_once(':').unwrap_or((authority, ""));
        let own_query = without_own_query(rest);
        let keeps_query = own_query.is_some() || rest.ends_with("$(request_uri)");

        let path = own_query
            .unwrap_or(rest)
            .replace("$(request_uri)", "$(uri)");
        let path = if path.ends_with("$(uri)") && !rest.ends_with("$(request_uri)") {
            path.replace("$(uri)", &requests.path())
        } else {
            path
        };

        let path = path.replace("$(uri)", &requests.paths.template());
        let keeps_path = path == requests.paths.template();
        let path = Some(path).filter(|path| !path.contains("$("));
        let own_port = requests.variables.known(port);
        let port = own_port.as_deref().unwrap_or(port);
        let keeps_host = ["", "$(host)", "$(http_host)", "$(forwarded_host)"].contains(&host);
        let is_known = (keeps_host || !host.contains("$(") && !has_capture(host))
            && !port.contains("$(")
            && !host.contains('@');

        let Some(path) =
            path.filter(|path| is_known && (path.is_empty() || path.starts_with(['/', '{', '?'])))
        else {
            self.ledger
                .close_always(&directive.origin, "`redirect` cannot express this address");
            return Keys::new();
        };

        let path = if keeps_path {
            String::new()
        } else {
            with_slash(&path)
        };

        let mut redirect = json!({ "status": status });
        if ["http", "https"].contains(&scheme) && !keeps_host || scheme.is_empty() && !keeps_path {
            redirect["to"] = text(&if scheme.is_empty() {
                path
            } else {
                format!("{scheme}://{authority}{path}")
            });
        } else {
            let scheme = if scheme.starts_with("http") {
                scheme
            } else {
                ""
            };

            for (key, value) in [
                ("scheme", scheme),
                ("host", if keeps_host { "" } else { host }),
                ("path", &path),
                ("port", port),
            ] {
                if !value.is_empty() {
                    redirect[key] = value
                        .parse::<u16>()
                        .map_or_else(|_| text(value), Value::from);
                }
            }
        }

        if !keeps_query {
            redirect["query"] = "drop".into();
        }

        vec![("redirect", redirect)]
    }
}
