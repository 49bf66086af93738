//! The headers that nginx sets in requests and adds to responses.

use super::{Converter, guards::answer_header, steps::Way, syntax::Directive, values};
use crate::convert::{paths::escape, toml_text::Keys};
use serde_json::{Map, Value, json};

/// Headers and values that shoal sends by itself.
const SENT_ANYWAY: [(&str, &str); 7] = [
    ("x-forwarded-for", "$(proxy_add_x_forwarded_for)"),
    ("x-forwarded-for", "$(remote_addr)"),
    ("x-forwarded-proto", "$(scheme)"),
    ("x-forwarded-host", "$(host)"),
    ("x-forwarded-host", "$(http_host)"),
    ("x-request-id", "$(request_id)"),
    ("content-type", "$(content_type)"),
];

/// They belong to the connection or to the framing of the body.
const OF_CONNECTION: [&str; 6] = ["connection", "upgrade", "keep-alive", "proxy-connection", "content-length", "transfer-encoding"];

impl<'a> Converter<'a> {
    /// Also returns `host` of the service, if the location sets it.
    pub(super) fn request_headers(&mut self, way: &Way<'a, '_>, pass: &Directive) -> (Keys, Option<String>) {
        let mut set = Map::new();
        let mut removed = Vec::new();
        let mut host = None;
        for directive in way.scope.all(&[&pass.name().replace("pass", "set_header")]) {
            let name = directive.arg(0).to_ascii_lowercase();
            let value = way.location.variables.resolve(directive.arg(1));
            let is_callers_own = value == format!("$(http_{})", name.replace('-', "_")) && name != "host";
            if OF_CONNECTION.contains(&&*name) || SENT_ANYWAY.contains(&(&name, &value)) || is_callers_own {
                continue;
            }
            self.ledger.converted(&directive.origin);
            match (&*name, &*value) {
                ("host", "$(host)" | "$(http_host)" | "$(host):$(server_port)") => host = Some("keep".into()),
                ("host", "$(proxy_host)") => {}
                ("host", _) if value.contains("$(") => self.ledger.close(&directive.origin, "`host` of a service has no variables"),
                ("host", _) => host = Some(value),
                (_, "") => removed.push(name),
                _ if answer_header(way, directive).is_some() => {}
                _ => match self.header_value(way, directive, &value) {
                    Ok(value) => _ = set.insert(name, value),
                    Err(variable) => {
                        if values::only_informs(&variable) {
                            self.ledger.lost(&directive.origin, &format!("shoal has no `${variable}`, and removes the header"));
                        } else {
                            self.ledger.close(&directive.origin, &format!("shoal has no `${variable}`, which the endpoint may rely on"));
                        }
                        removed.push(name);
                    }
                },
            }
        }
        let mut keys = Keys::new();
        keys.extend((!set.is_empty()).then(|| ("request.set", set.into())));
        keys.extend((!removed.is_empty()).then(|| ("request.remove", removed.into())));
        let is_off = |name: &str| way.scope.one(name).filter(|it| it.arg(0) == "off");
        if let Some(headers) = is_off("proxy_pass_request_headers") {
            self.ledger.converted(&headers.origin);
            keys.push(("request.keep", json!([])));
        }
        if let Some(body) = is_off("proxy_pass_request_body") {
            self.ledger.close(&body.origin, "shoal always passes the body on");
        }
        if let Some(method) = way.scope.one("proxy_method").filter(|it| it.arg(0) != "$request_method") {
            self.ledger.differs(&method.origin, "HEAD stays as it is");
            keys.push(("request.method", method.arg(0).into()));
        }
        let hidden = way.scope.all(&[&pass.name().replace("pass", "hide_header")]);
        let hidden: Vec<String> =
            hidden.iter().inspect(|it| self.ledger.converted(&it.origin)).map(|it| it.arg(0).to_ascii_lowercase()).collect();
        keys.extend((!hidden.is_empty()).then(|| ("response.remove", hidden.into())));
        (keys, host)
    }

    /// The error is a variable that shoal lacks.
    fn header_value(&mut self, way: &Way<'a, '_>, directive: &Directive, resolved: &str) -> Result<Value, String> {
        if resolved == "$(request_method)" {
            return Ok(json!({ "expr": "method" }));
        }
        if let Some(expression) = self.mapped_origin(resolved) {
            return Ok(json!({ "expr": expression }));
        }
        let text = way.location.variables.placeholders(resolved)?;
        if resolved.contains("$(request_uri)") {
            self.ledger.differs(&directive.origin, "`{path}` has no query");
        }
        Ok(self.ledger.value(&directive.origin, directive.arg(0), &text))
    }

    /// An expression for the variable of a `map` that has the caller's origin if it is listed, and is empty otherwise. Other maps are not
    /// read, because their entries may be secrets.
    fn mapped_origin(&mut self, resolved: &str) -> Option<String> {
        let variable = format!("${}", resolved.strip_prefix("$(")?.strip_suffix(')')?);
        let map = *self.http.own().all("map").iter().find(|map| map.args == ["$http_origin", &variable])?;
        let mut patterns = Vec::new();
        for entry in &map.block {
            match (entry.name(), entry.arg(0)) {
                ("default", "") => {}
                (key, value) if key == "default" || value != "$http_origin" && value != key => return None,
                (key, _) => patterns.push(match (key.strip_prefix("~*"), key.strip_prefix('~')) {
                    (Some(pattern), _) => format!("(?i:{pattern})"),
                    (None, Some(pattern)) => pattern.into(),
                    (None, None) => format!("^{}$", escape(key)),
                }),
            }
        }
        let pattern = Some(patterns.join("|")).filter(|it| !it.is_empty() && !it.contains('"') && regex::Regex::new(it).is_ok())?;
        self.ledger.differs(&map.origin, "shoal's own errors lack the header; `cors` also covers those");
        Some(format!(r#""origin" in headers && headers["origin"].matches(r"{pattern}") ? dyn(headers["origin"]) : null"#))
    }

    /// What holds for every answer of a location, beside the `keys` of its action.
    pub(super) fn response_keys(&mut self, way: &Way<'a, '_>, keys: &Keys) -> Keys {
        let responds = keys.iter().any(|(key, _)| *key == "respond");
        let mut always = Map::new();
        let mut on_success = Map::new();
        for directive in way.scope.all(&["add_header"]) {
            let name = directive.arg(0).to_ascii_lowercase();
            let value = way.location.variables.resolve(directive.arg(1));
            self.ledger.converted(&directive.origin);
            if value.is_empty() || OF_CONNECTION.contains(&&*name) || name == "content-type" && responds {
                continue;
            }
            let added = if directive.arg(2) == "always" { &mut always } else { &mut on_success };
            match (self.header_value(way, directive, &value), added.get_mut(&name)) {
                (Ok(value), None) => _ = added.insert(name, value),
                (Ok(Value::String(value)), Some(Value::String(first))) if name != "set-cookie" => *first += &format!(", {value}"),
                (Ok(_), Some(_)) => self.ledger.lost(&directive.origin, "a route adds one header of a name"),
                (Err(variable), _) if name.starts_with("content-security") || name == "strict-transport-security" => {
                    self.ledger.close(&directive.origin, &format!("shoal has no `${variable}`"));
                }
                (Err(variable), _) => self.ledger.lost(&directive.origin, &format!("shoal has no `${variable}`")),
            }
        }
        let mut edits = Map::new();
        edits.extend((!on_success.is_empty()).then(|| ("add".into(), on_success.into())));
        if let Some(expires) = way.scope.enabled("expires") {
            let control = match expires.arg(0) {
                "max" => Some("max-age=315360000".into()),
                time if time == "epoch" || time.starts_with('-') => Some("no-cache".into()),
                time => values::milliseconds(time.trim_start_matches('+')).map(|time| format!("max-age={}", time / 1_000)),
            };
            match control {
                Some(control) => {
                    self.ledger.differs(&expires.origin, "only `Cache-Control` is set, and no `Expires`");
                    edits.insert("set".into(), json!({ "cache-control": control }));
                }
                None => self.ledger.lost(&expires.origin, "only a fixed time can be written as `Cache-Control`"),
            }
        }
        let mut keys = Keys::new();
        if !always.is_empty() {
            keys.extend([("response.add", always.into()), ("response.always", true.into())]);
        }
        keys.extend((!edits.is_empty()).then(|| ("response.on_success", edits.into())));
        if let Some(gzip) = way.scope.enabled("gzip") {
            self.ledger.differs(&gzip.origin, "all text from 1 KiB on is compressed, whatever `gzip_types` says");
            keys.push(("compress", true.into()));
        }
        if let Some(off) = way.scope.one("access_log").filter(|it| it.arg(0) == "off") {
            self.ledger.converted(&off.origin);
            keys.push(("access_log", false.into()));
        }
        keys
    }
}
