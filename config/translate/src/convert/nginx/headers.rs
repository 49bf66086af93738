//! Converts the nginx directives that set request headers and add response headers.

use super::{
    Converter, auth_request::answer_header, forwarding::is_forwarding_header, requests::RequestSet,
    syntax::Directive, values,
};
use crate::convert::{paths::escape, toml_text::Keys};
use serde_json::{Map, Value, json};

/// The request headers that shoal sends to endpoints without being configured to, each with the
/// equivalent nginx value.
const SENT_ANYWAY: [(&str, &str); 8] = [
    ("x-forwarded-for", "$(proxy_add_x_forwarded_for)"),
    ("x-forwarded-for", "$(remote_addr)"),
    ("x-forwarded-proto", "$(scheme)"),
    ("x-forwarded-host", "$(host)"),
    ("x-forwarded-host", "$(http_host)"),
    ("x-forwarded-proto", "$(forwarded_proto)"),
    ("x-forwarded-host", "$(forwarded_host)"),
    ("content-type", "$(content_type)"),
];

/// The headers that belong to the connection or to the framing of the body.
const OF_CONNECTION: [&str; 6] = [
    "connection",
    "upgrade",
    "keep-alive",
    "proxy-connection",
    "content-length",
    "transfer-encoding",
];

impl<'a> Converter<'a> {
    /// Converts the request headers that a location sets into route keys. Also returns the
    /// service's `host`, if the location sets it.
    pub(super) fn request_headers(
        &mut self,
        requests: &RequestSet<'a>,
        pass: &Directive,
    ) -> (Keys, Option<String>) {
        let mut set = Map::new();
        let mut removed = Vec::new();
        let mut host = None;
        for directive in requests
            .scope
            .all(&[&pass.name().replace("pass", "set_header")])
        {
            let name = directive.arg(0).to_ascii_lowercase();
            let value = requests.resolve(directive.arg(1));
            let is_callers_own =
                value == format!("$(http_{})", name.replace('-', "_")) && name != "host";

            // shoal passes on what a trusted proxy has sent, where nginx replaces it.
            let replaces_proxys = self.has_trusted_proxies()
                && (name == "x-forwarded-host" && value != "$(forwarded_host)"
                    || value == "$(remote_addr)");

            if name == "x-forwarded-proto" && value == "$(scheme)" && self.has_trusted_proxies() {
                self.ledger.differs(
                    &directive.origin,
                    "the scheme is the one that a trusted proxy names",
                );
            } else if (is_callers_own && is_forwarding_header(&name)
                || value.contains("$(forwarded_"))
                && !self.has_trusted_proxies()
            {
                self.ledger.differs(
                    &directive.origin,
                    "the header counts only from a proxy that you add to `trusted_proxies`",
                );
            }

            if name == "x-request-id" && value == "$(request_id)" {
                // ingress-nginx keeps it, too.
                if !self.is_for_ingress {
                    self.ledger
                        .differs(&directive.origin, "an id that the caller has sent is kept");
                }
                continue;
            }

            if OF_CONNECTION.contains(&&*name)
                || SENT_ANYWAY.contains(&(&name, &value)) && !replaces_proxys
                || is_callers_own
            {
                continue;
            }

            self.ledger.converted(&directive.origin);
            match (&*name, &*value) {
                (
                    "host",
                    "$(host)" | "$(http_host)" | "$(host):$(server_port)" | "$(forwarded_host)",
                ) => host = Some("keep".into()),
                ("host", "$(proxy_host)") => {}
                ("host", _) if !self.is_for_ingress && value.contains("$(") => {
                    self.ledger
                        .close(&directive.origin, "`host` of a service has no variables");
                }
                ("host", _) if !self.is_for_ingress => host = Some(value),
                (_, "") => removed.push(name),
                _ if answer_header(&value).is_some() => {}
                _ => match self.header_value(requests, directive, &value) {
                    Ok(value) => _ = set.insert(name, value),
                    Err(variable) => {
                        if values::only_informs(&variable) {
                            self.ledger.lost(
                                &directive.origin,
                                &format!("shoal has no `${variable}`, and removes the header"),
                            );
                        } else {
                            self.ledger.close(
                                &directive.origin,
                                &(values::why_refused(&variable)
                                    + ", which the endpoint may rely on"),
                            );
                        }

                        removed.push(name);
                    }
                },
            }
        }

        let (more_set, more_removed) = self.more_headers(
            requests,
            ["more_set_input_headers", "more_clear_input_headers"],
        );
        set.extend(more_set);
        removed.extend(more_removed);

        let mut keys = Keys::new();
        keys.extend((!set.is_empty()).then(|| ("request.set", set.into())));
        keys.extend((!removed.is_empty()).then(|| ("request.remove", removed.into())));
        let is_off = |name: &str| requests.scope.one(name).filter(|it| it.arg(0) == "off");
        if let Some(headers) = is_off("proxy_pass_request_headers") {
            self.ledger.converted(&headers.origin);
            keys.push(("request.keep", json!([])));
        }

        if let Some(method) = requests
            .scope
            .one("proxy_method")
            .filter(|it| it.arg(0) != "$request_method")
        {
            self.ledger.differs(&method.origin, "HEAD stays as it is");
            keys.push(("request.method", method.arg(0).into()));
        }

        let hidden = requests
            .scope
            .all(&[&pass.name().replace("pass", "hide_header")]);
        let hidden: Vec<String> = hidden
            .iter()
            .inspect(|it| self.ledger.converted(&it.origin))
            .map(|it| it.arg(0).to_ascii_lowercase())
            .collect();
        keys.extend((!hidden.is_empty()).then(|| ("response.remove", hidden.into())));

        (keys, host)
    }

    /// Converts an nginx header value whose known variables are already substituted. The error
    /// names a variable that shoal lacks.
    fn header_value(
        &mut self,
        requests: &RequestSet<'a>,
        directive: &Directive,
        resolved: &str,
    ) -> Result<Value, String> {
        if resolved == "$(request_method)" {
            return Ok(json!({ "expr": "method" }));
        }
        if let Some(expression) = self.mapped_origin(resolved) {
            return Ok(json!({ "expr": expression }));
        }

        if let Some(expression) =
            self.computed_header(&requests.variables, directive.arg(0), resolved)
        {
            return Ok(json!({ "expr": expression }));
        }

        if resolved.contains("$(remote_user)") && requests.scope.enabled("auth_basic").is_none() {
            self.ledger.differs(
                &directive.origin,
                "without `auth_basic`, shoal takes no name from `Authorization`",
            );
        }

        let https = requests
            .variables
            .facts
            .get("https")
            .map_or("$(https)", String::as_str);
        let text = values::placeholders(&resolved.replace("$(https)", https))?;
        Ok(self
            .ledger
            .value(&directive.origin, directive.arg(0), &text))
    }

    /// Returns a CEL expression for the variable of an nginx `map` that yields the request's
    /// `Origin` if the map lists it, and is empty otherwise.
    fn mapped_origin(&mut self, resolved: &str) -> Option<String> {
        let variable = format!("${}", resolved.strip_prefix("$(")?.strip_suffix(')')?);
        let map = *self
            .http
            .own()
            .all("map")
            .iter()
            .find(|map| map.args == ["$http_origin", &variable])?;

        let mut patterns = Vec::new();
        for entry in &map.block {
            match (entry.name(), entry.arg(0)) {
                ("default", "") => {}
                (key, value) if key == "default" || value != "$http_origin" && value != key => {
                    return None;
                }
                (key, _) => patterns.push(match (key.strip_prefix("~*"), key.strip_prefix('~')) {
                    (Some(pattern), _) => format!("(?i:{pattern})"),
                    (None, Some(pattern)) => pattern.into(),
                    (None, None) => format!("^{}$", escape(key)),
                }),
            }
        }

        let pattern = Some(patterns.join("|"))
            .filter(|it| !it.is_empty() && !it.contains('"') && regex::Regex::new(it).is_ok())?;
        self.ledger.differs(
            &map.origin,
            "shoal's own errors lack the header; `cors` also covers those",
        );

        Some(format!(
            r#""origin" in headers && headers["origin"].matches(r"{pattern}") ? dyn(headers["origin"]) : null"#
        ))
    }

    /// Returns the headers that `add_header` adds to every response, and those that it adds only on
    /// success.
    fn added_headers(
        &mut self,
        requests: &RequestSet<'a>,
        responds: bool,
    ) -> [Map<String, Value>; 2] {
        let mut all = [Map::new(), Map::new()];
        for directive in requests.scope.all(&["add_header"]) {
            let name = directive.arg(0).to_ascii_lowercase();
            let value = requests.resolve(directive.arg(1));
            self.ledger.converted(&directive.origin);

            // shoal passes on the cookies of a service that it asks.
            let is_of_service =
                name == "set-cookie" && answer_header(&value).as_ref() == Some(&name);
            if value.is_empty()
                || OF_CONNECTION.contains(&&*name)
                || name == "content-type" && responds
                || is_of_service
            {
                continue;
            }

            let added = &mut all[usize::from(directive.arg(2) != "always")];
            match (
                self.header_value(requests, directive, &value),
                added.get_mut(&name),
            ) {
                (Ok(value), None) => _ = added.insert(name, value),
                (Ok(Value::String(value)), Some(Value::String(first))) if name != "set-cookie" => {
                    *first += &format!(", {value}")
                }
                (Ok(_), Some(_)) => self
                    .ledger
                    .lost(&directive.origin, "a route adds one header of a name"),
                (Err(variable), _) if is_protecting(&name) => {
                    self.ledger
                        .close(&directive.origin, &values::why_refused(&variable));
                }
                (Err(variable), _) => self
                    .ledger
                    .lost(&directive.origin, &values::why_refused(&variable)),
            }
        }

        all
    }

    /// Converts `expires` into a value for `Cache-Control`.
    fn lifetime(&mut self, requests: &RequestSet<'a>) -> Option<String> {
        let expires = requests.scope.one("expires")?;
        let control = match &*requests.resolve(expires.arg(0)) {
            "off" => return None,
            "max" => Some("max-age=315360000".into()),
            time if time == "epoch" || time.starts_with('-') => Some("no-cache".into()),
            time => values::milliseconds(time.trim_start_matches('+'))
                .map(|time| format!("max-age={}", time / 1_000)),
        };

        match control {
            Some(_) => self.ledger.differs(
                &expires.origin,
                "only `Cache-Control` is set, and no `Expires`",
            ),
            None => self.ledger.lost(
                &expires.origin,
                "only a fixed time can be written as `Cache-Control`",
            ),
        }

        control
    }

    /// Returns the response headers for static files (`files.headers`), for a route that serves the
    /// files of `requests` and forwards other requests to the service of `behind`. The route itself
    /// has the headers of `behind`.
    pub(super) fn file_headers(
        &mut self,
        requests: &RequestSet<'a>,
        behind: &RequestSet<'a>,
    ) -> Map<String, Value> {
        let [mut own, of_service] = [requests, behind].map(|requests| {
            let [mut all, on_success] = self.added_headers(requests, false);
            all.extend(on_success);
            if let Some(control) = self.lifetime(requests) {
                let added = all
                    .get("cache-control")
                    .and_then(Value::as_str)
                    .map(|added| format!(", {added}"))
                    .unwrap_or_default();
                all.insert("cache-control".into(), format!("{control}{added}").into());
            }

            all
        });

        let written = |requests: &RequestSet<'a>, name: &str| {
            let of_name = requests
                .scope
                .all(&["add_header"])
                .into_iter()
                .find(|it| it.arg(0).eq_ignore_ascii_case(name));
            of_name.or(requests.scope.one("expires"))
        };

        for (name, value) in of_service.iter().filter(|(_, value)| *value != "{cache}") {
            if let Some(directive) = written(behind, name)
                && own.get(name) != Some(value)
            {
                self.ledger.differs(
                    &directive.origin,
                    "the files that `try_files` finds get this header, too",
                );
            }
        }

        own.retain(|name, value| {
            let is_fixed = value.as_str().is_some_and(|text| !text.contains('{'));
            let is_shared = of_service.get(name) == Some(value);
            if let Some(directive) = written(requests, name)
                && !is_fixed
                && !is_shared
            {
                self.ledger
                    .lost(&directive.origin, "`files.headers` has only fixed values");
            }

            if let Some(directive) =
                written(requests, name).filter(|it| it.arg(2) == "always" && !is_shared)
            {
                self.ledger.differs(
                    &directive.origin,
                    "only files get this header, and no errors",
                );
            }

            is_fixed && !is_shared
        });

        own
    }

    /// Reports each `add_header … always` that only one of two nginx locations has, when both are
    /// merged into one route. nginx sends refusals with the headers of the first location,
    /// `guarded`, but the route has those of `named`, the named location that gets the admitted
    /// requests.
    pub(super) fn note_headers_of_refusals(
        &mut self,
        guarded: &RequestSet<'a>,
        named: &RequestSet<'a>,
    ) {
        let lacking =
            "refusals lack this header, because the route has the headers of the named location";
        let added = "refusals by the location before the named one get this header, too";
        for (requests, other, difference) in [(guarded, named, lacking), (named, guarded, added)] {
            let of_other = other.scope.all(&["add_header"]);
            for directive in requests.scope.all(&["add_header"]) {
                if directive.arg(2) == "always"
                    && !of_other.iter().any(|it| it.args == directive.args)
                {
                    self.ledger.differs(&directive.origin, difference);
                }
            }
        }
    }

    /// Converts the directives of nginx's `headers-more` module, which add to those of outer
    /// blocks. Returns the headers that they set and the names of those that they remove.
    fn more_headers(
        &mut self,
        requests: &RequestSet<'a>,
        names: [&str; 2],
    ) -> (Map<String, Value>, Vec<String>) {
        let mut set = Map::new();
        let mut removed = Vec::new();
        let blocks: Vec<_> = requests
            .scope
            .blocks()
            .flat_map(|block| block.in_order.clone())
            .collect();

        for directive in blocks.into_iter().filter(|it| names.contains(&it.name())) {
            self.ledger.converted(&directive.origin);
            for line in &directive.args {
                let (name, value) = line.split_once(':').unwrap_or((line, ""));
                let (name, value) = (
                    name.trim().to_ascii_lowercase(),
                    requests.resolve(value.trim()),
                );
                set.remove(&name);

                let is_of_response = names[0] == "more_set_headers";
                match self.header_value(requests, directive, &value) {
                    _ if name.starts_with('-') || name.contains('*') => {
                        self.ledger
                            .close(&directive.origin, "shoal has no options or patterns for it");
                    }
                    Ok(_) if value.is_empty() => removed.push(name),
                    Ok(value) => _ = set.insert(name, value),
                    Err(variable) if is_of_response && !is_protecting(&name) => {
                        self.ledger
                            .lost(&directive.origin, &values::why_refused(&variable));
                    }
                    Err(variable) => self
                        .ledger
                        .close(&directive.origin, &values::why_refused(&variable)),
                }
            }
        }

        (set, removed)
    }

    /// Returns the route keys that apply to every response of a location, in addition to the `keys`
    /// of its action.
    pub(super) fn response_keys(&mut self, requests: &RequestSet<'a>, keys: &Keys) -> Keys {
        let [always, on_success] =
            self.added_headers(requests, keys.iter().any(|(key, _)| *key == "respond"));
        let mut edits = Map::new();
        edits.extend((!on_success.is_empty()).then(|| ("add".into(), on_success.into())));
        edits.extend(
            self.lifetime(requests)
                .map(|control| ("set".into(), json!({ "cache-control": control }))),
        );

        let (set, removed) =
            self.more_headers(requests, ["more_set_headers", "more_clear_headers"]);
        let mut keys =
            Keys::from_iter((!removed.is_empty()).then(|| ("response.remove", removed.into())));
        if !set.is_empty() {
            keys.extend([
                ("response.set", set.into()),
                ("response.always", true.into()),
            ]);
        }

        if !always.is_empty() {
            keys.extend([
                ("response.add", always.into()),
                ("response.always", true.into()),
            ]);
        }

        keys.extend((!edits.is_empty()).then(|| ("response.on_success", edits.into())));
        if let Some(gzip) = requests.scope.enabled("gzip") {
            self.ledger.differs(
                &gzip.origin,
                "all text from 1 KiB on is compressed, whatever `gzip_types` says",
            );
            keys.push(("compress", true.into()));
        }

        if let Some(off) = requests
            .scope
            .one("access_log")
            .filter(|it| it.arg(0) == "off")
        {
            self.ledger.converted(&off.origin);
            keys.push(("access_log", false.into()));
        }

        keys
    }
}

/// Whether `name` is a security header: a response header without which browsers are less safe.
fn is_protecting(name: &str) -> bool {
    name.starts_with("content-security") || name == "strict-transport-security"
}

/// Merges the route keys that several directives have written under the same name.
pub(super) fn joined(keys: Keys) -> Keys {
    let mut all = Keys::new();
    for (key, value) in keys {
        match (all.iter_mut().find(|(own, _)| *own == key), value) {
            (Some((_, Value::Array(own))), Value::Array(more)) => own.extend(more),
            (Some(_), _) => {}
            (None, value) => all.push((key, value)),
        }
    }

    all
}
