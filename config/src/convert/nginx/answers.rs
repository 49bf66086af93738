//! What a location answers, and the keys for `return` and for the pages of errors.

use super::{Converter, locations::Modifier, rewrites::without_own_query, steps::Way, syntax::Directive, values};
use crate::convert::{
    paths::{Paths, with_slash},
    toml_text::{Keys, text},
};
use serde_json::{Map, Value, json};

impl<'a> Converter<'a> {
    /// The keys for requests that have passed all steps of their location.
    pub(super) fn content(&mut self, way: &Way<'a, '_>) -> Keys {
        let Some(guards) = self.guards(way) else { return self.status(way, 403) };
        let try_files = way.location.scope.own().one("try_files").filter(|_| !way.is_within_condition);
        let mut keys = match (way.pass, try_files) {
            (Some(pass), Some(try_files)) => {
                self.ledger.close(&try_files.origin, "it is not understood beside `proxy_pass`");
                self.proxy(way, pass)
            }
            (Some(pass), None) => self.proxy(way, pass),
            (None, _) => self.files(way, try_files, &guards),
        };
        keys.extend(guards);
        if let Some(size) = way.scope.one("client_max_body_size") {
            self.ledger.converted(&size.origin);
            let written = way.location.variables.resolve(size.arg(0));
            keys.push(("max_body", values::size(&written).unwrap_or_else(|| text(&written))));
        }
        let intercepts = way.pass.is_some() && way.scope.enabled("proxy_intercept_errors").is_some();
        let mut pages = self.error_pages(way);
        for page in pages.values_mut().filter(|_| intercepts) {
            page["endpoint"] = true.into();
        }
        keys.extend((!pages.is_empty()).then(|| ("errors", pages.into())));
        keys
    }

    /// An answer without a body of its own.
    pub(super) fn status(&mut self, way: &Way<'a, '_>, status: u16) -> Keys {
        let mut respond = self.error_pages(way).remove(&status.to_string()).unwrap_or_else(|| json!({}));
        respond["status"] = status.into();
        vec![("respond", respond)]
    }

    pub(super) fn returned(&mut self, way: &Way<'a, '_>, directive: &Directive) -> Keys {
        self.ledger.converted(&directive.origin);
        let resolved = |index: usize| way.location.variables.resolve(directive.arg(index));
        match directive.arg(0).parse::<u16>() {
            Err(_) => self.redirect(way, directive, &resolved(0), 302),
            Ok(status @ (301..=303 | 307 | 308)) if directive.args.len() == 2 => self.redirect(way, directive, &resolved(1), status),
            Ok(444) => {
                self.ledger.differs(&directive.origin, "shoal answers 403 in place of closing the connection");
                self.status(way, 403)
            }
            Ok(status) if directive.arg(1).is_empty() || [204, 205, 304].contains(&status) => self.status(way, status),
            Ok(status) => {
                let mut respond = self.body(way, directive);
                respond["status"] = status.into();
                vec![("respond", respond)]
            }
        }
    }

    /// `body` and `content_type` of a `return`.
    fn body(&mut self, way: &Way<'a, '_>, directive: &Directive) -> Value {
        let mut body = way.location.variables.resolve(directive.arg(1));
        if body.contains("$(") {
            self.ledger.lost(&directive.origin, "the variables in its text are not filled in");
            body = body.replace("$(", "(");
        }
        let added = way.scope.all(&["add_header"]).into_iter().find(|it| it.arg(0).eq_ignore_ascii_case("content-type"));
        let default = way.scope.one("default_type").inspect(|it| self.ledger.converted(&it.origin));
        match added.map(|it| it.arg(1)).or(default.map(|it| it.arg(0))).filter(|it| *it != "text/plain") {
            Some(content_type) => json!({ "body": text(&body), "content_type": content_type }),
            None => json!({ "body": text(&body) }),
        }
    }

    /// `target` is resolved, and may have captures as placeholders.
    pub(super) fn redirect(&mut self, way: &Way<'a, '_>, directive: &Directive, target: &str, status: u16) -> Keys {
        let (scheme, rest) = target.split_once("://").filter(|(scheme, _)| !scheme.contains('/')).unwrap_or(("", target));
        let begins_path = |start: &str| rest.find(start).filter(|_| !scheme.is_empty());
        let ends = ["/", "?", "$(request_uri)", "$(uri)", "{rest}", "$(is_args)"].map(begins_path);
        let end = ends.into_iter().flatten().min().unwrap_or(if scheme.is_empty() { 0 } else { rest.len() });
        let (authority, rest) = rest.split_at(end);
        let (host, port) = authority.rsplit_once(':').unwrap_or((authority, ""));
        let own_query = without_own_query(rest);
        let keeps_query = own_query.is_some() || rest.ends_with("$(request_uri)");
        let path = own_query.unwrap_or(rest).replace("$(request_uri)", "$(uri)");
        // For all paths of a location, `{rest}` follows its start.
        let whole = format!("{}{}", way.paths.start(), if matches!(way.paths, Paths::Exact(_)) { "" } else { "{rest}" });
        let path = if path == whole { "$(uri)".into() } else { path };
        let keeps_path = path == "$(uri)";
        let path = way.location.variables.with_captures(&path.replace("$(uri)", &whole));
        let path = path.filter(|path| keeps_path || !(path.contains("{rest}") && matches!(way.paths, Paths::Regex { .. })));
        let keeps_host = ["", "$(host)", "$(http_host)"].contains(&host);
        let is_known = (keeps_host || !host.contains("$(") && !host.contains("{g")) && !port.contains("$(") && !host.contains('@');
        let Some(path) = path.filter(|path| is_known && (path.is_empty() || path.starts_with(['/', '{', '?']))) else {
            self.ledger.close_always(&directive.origin, "`redirect` cannot say this address");
            return Keys::new();
        };
        let path = if keeps_path { String::new() } else { with_slash(&path) };
        let mut redirect = json!({ "status": status });
        if ["http", "https"].contains(&scheme) && !keeps_host || scheme.is_empty() && !keeps_path {
            redirect["to"] = text(&if scheme.is_empty() { path } else { format!("{scheme}://{authority}{path}") });
        } else {
            let scheme = if scheme.starts_with("http") { scheme } else { "" };
            for (key, value) in [("scheme", scheme), ("host", if keeps_host { "" } else { host }), ("path", &path), ("port", port)] {
                if !value.is_empty() {
                    redirect[key] = value.parse::<u16>().map_or_else(|_| text(value), Value::from);
                }
            }
        }
        if !keeps_query {
            redirect["query"] = "drop".into();
        }
        vec![("redirect", redirect)]
    }

    /// By status, for `errors`.
    fn error_pages(&mut self, way: &Way<'a, '_>) -> Map<String, Value> {
        let mut pages = Map::new();
        for page in way.scope.all(&["error_page"]) {
            let Some((target, statuses)) = page.args.split_last() else { continue };
            let location = self.location_of(target).filter(|it| it.scope.own().one("if").is_none() && it.modifier != Modifier::Server);
            let returning = location.as_ref().and_then(|it| it.scope.own().one("return")).filter(|it| !it.arg(1).is_empty());
            let new = statuses.iter().find_map(|status| status.strip_prefix('='));
            let new = new.map(|new| if new.is_empty() { returning.map_or("", |it| it.arg(0)) } else { new });
            for status in statuses.iter().filter(|status| !status.starts_with('=')) {
                match (&location, returning.filter(|it| !it.arg(0).starts_with('3') && new.is_none_or(|new| new == status))) {
                    (Some(location), Some(returning)) => {
                        self.ledger.converted(&page.origin);
                        let body = self.body(&Way::new(location, Vec::new(), &[]), returning);
                        pages.entry(status.clone()).or_insert(body);
                    }
                    _ => self.ledger.lost(&page.origin, "errors keep their status and shoal's body; `errors` takes a `file` for it"),
                }
            }
        }
        pages
    }
}
