//! Converts the nginx directives that set request headers and add response headers.
//!
//! In a resolved string, `$(name)` is an nginx variable that depends on the request. A directive
//! that cannot be converted closes its route, which then answers 503.

use super::{
    Converter, auth_request::auth_response_header, forwarding::is_forwarding_header,
    requests::RequestSet, syntax::Directive, values,
};
use crate::convert::{
    paths::escape,
    toml_text::{Keys, without_placeholders},
};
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
const CONNECTION_HEADERS: [&str; 6] = [
    "connection",
    "upgrade",
    "keep-alive",
    "proxy-connection",
    "content-length",
    "transfer-encoding",
];

/// The nginx values of `Host` that pass the caller's host on.
const CALLERS_HOST: [&str; 4] = [
    "$(host)",
    "$(http_host)",
    "$(host):$(server_port)",
    "$(forwarded_host)",
];

/// The headers that a route sets, and the names of those that it removes.
#[derive(Default)]
struct HeaderEdits {
    set: Map<String, Value>,
    removed: Vec<String>,
}

/// The response headers of `add_header`.
#[derive(Default)]
struct AddedHeaders {
    always: Map<String, Value>,
    on_success: Map<String, Value>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Message {
    Request,
    Response,
}

impl<'a> Converter<'a> {
    /// Converts the request headers that a location sets into route keys. Also returns the value
    /// for the service's `host` key, if the location sets `Host`: a name, or `keep` for the
    /// caller's.
    pub(super) fn request_headers(
        &mut self,
        requests: &RequestSet<'a>,
        pass: &Directive,
    ) -> (Keys, Option<String>) {
        let mut edits = HeaderEdits::default();
        let mut host = None;

        // `proxy_pass` has `proxy_set_header`, and `grpc_pass` has `grpc_set_header`.
        let set_header = pass.name().replace("pass", "set_header");
        for directive in requests.scope.all(&[&set_header]) {
            let name = directive.arg(0).to_ascii_lowercase();
            let value = requests.resolve(directive.arg(1));
            self.note_forwarding_difference(directive, &name, &value);

            // shoal keeps a caller's id. So does ingress-nginx, but not plain nginx.
            let is_request_id = name == "x-request-id" && value == "$(request_id)";
            if is_request_id && !self.is_for_ingress {
                self.ledger.differs(
                    &directive.origin,
                    "a request ID sent by the caller is preserved",
                );
            }
            if is_request_id || self.is_sent_anyway(&name, &value) {
                continue;
            }

            self.ledger.converted(&directive.origin);
            match (name.as_str(), value.as_str()) {
                ("host", value) if CALLERS_HOST.contains(&value) => host = Some("keep".into()),
                // This is nginx's default, the name in `proxy_pass`.
                ("host", "$(proxy_host)") => {}
                // For an Ingress, any other `Host` is set like an ordinary header.
                ("host", value) if !self.is_for_ingress => {
                    if value.contains("$(") {
                        self.ledger.close(
                            &directive.origin,
                            "a service's `host` cannot contain variables",
                        );
                    } else {
                        host = Some(value.into());
                    }
                }
                _ => self.edit_request_header(requests, directive, name, &value, &mut edits),
            }
        }

        let more = self.more_headers(requests, Message::Request);
        edits.set.extend(more.set);
        edits.removed.extend(more.removed);

        let mut keys = Keys::new();
        if !edits.set.is_empty() {
            keys.push(("request.set", edits.set.into()));
        }
        if !edits.removed.is_empty() {
            keys.push(("request.remove", edits.removed.into()));
        }
        keys.extend(self.request_overrides(requests));
        keys.extend(self.hidden_headers(requests, pass));

        (keys, host)
    }

    /// Adds to `edits` what `proxy_set_header NAME VALUE` does to an ordinary header.
    fn edit_request_header(
        &mut self,
        requests: &RequestSet<'a>,
        directive: &Directive,
        name: String,
        value: &str,
        edits: &mut HeaderEdits,
    ) {
        if value.is_empty() {
            edits.removed.push(name);
            return;
        }

        // The provider copies a header of the `auth_request` response to the request by itself.
        if auth_response_header(value).is_some() {
            return;
        }

        match self.header_value(requests, directive, value) {
            Ok(value) => {
                edits.set.insert(name, value);
            }
            Err(variable) => {
                self.note_unknown_in_request(directive, &variable);
                edits.removed.push(name);
            }
        }
    }

    /// Notes where trusted proxies, or their absence, give a request header another value than it
    /// has in nginx.
    fn note_forwarding_difference(&mut self, directive: &Directive, name: &str, value: &str) {
        let has_trusted_proxies = self.has_trusted_proxies();
        let reads_forwarded = value.contains("$(forwarded_")
            || (repeats_callers_header(name, value) && is_forwarding_header(name));

        if has_trusted_proxies && name == "x-forwarded-proto" && value == "$(scheme)" {
            self.ledger.differs(
                &directive.origin,
                "for requests from a trusted proxy, this header contains the scheme that the \
                 proxy reports, not the scheme of the connection to shoal",
            );
        } else if !has_trusted_proxies && reads_forwarded {
            self.ledger.differs(
                &directive.origin,
                "this header is only accepted from trusted proxies; add your proxy to \
                 `trusted_proxies`",
            );
        }
    }

    /// Whether shoal takes care of this request header without a route key.
    fn is_sent_anyway(&self, name: &str, value: &str) -> bool {
        if CONNECTION_HEADERS.contains(&name) || repeats_callers_header(name, value) {
            return true;
        }

        // With these values nginx overwrites what a proxy in front has sent. shoal would pass on
        // the value of a trusted proxy, so the route has to set the header.
        let replaces_forwarded = value == "$(remote_addr)"
            || (name == "x-forwarded-host" && value != "$(forwarded_host)");
        if replaces_forwarded && self.has_trusted_proxies() {
            return false;
        }

        SENT_ANYWAY.contains(&(name, value))
    }

    /// Records that a request header is removed, because shoal lacks its `variable`.
    fn note_unknown_in_request(&mut self, directive: &Directive, variable: &str) {
        if values::is_informational(variable) {
            let what = format!("variable `${variable}` is not supported, so the header is removed");
            self.ledger.lost(&directive.origin, &what);
        } else {
            let why = values::why_refused(variable) + "; the endpoint may rely on this header";
            self.ledger.close(&directive.origin, &why);
        }
    }

    /// Converts `proxy_pass_request_headers off` and `proxy_method`.
    fn request_overrides(&mut self, requests: &RequestSet<'a>) -> Keys {
        let mut keys = Keys::new();
        if let Some(pass_headers) = requests.scope.one("proxy_pass_request_headers")
            && pass_headers.arg(0) == "off"
        {
            self.ledger.converted(&pass_headers.origin);
            keys.push(("request.keep", json!([])));
        }

        if let Some(method) = requests.scope.one("proxy_method")
            && method.arg(0) != "$request_method"
        {
            self.ledger
                .differs(&method.origin, "HEAD requests are still forwarded as HEAD");
            keys.push(("request.method", method.arg(0).into()));
        }

        keys
    }

    /// Converts `proxy_hide_header` or `grpc_hide_header`, whichever belongs to `pass`.
    fn hidden_headers(&mut self, requests: &RequestSet<'a>, pass: &Directive) -> Keys {
        let hide_header = pass.name().replace("pass", "hide_header");
        let mut hidden = Vec::new();
        for directive in requests.scope.all(&[&hide_header]) {
            self.ledger.converted(&directive.origin);
            hidden.push(directive.arg(0).to_ascii_lowercase());
        }

        if hidden.is_empty() {
            return Keys::new();
        }
        vec![("response.remove", hidden.into())]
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
        if let Some(expression) = self.allowed_origin_in_cel(resolved) {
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
                "without `auth_basic`, shoal does not extract the user name from `Authorization`",
            );
        }

        // shoal has no placeholder for `$https`, but its value is usually known from the listener.
        let https = requests
            .variables
            .facts
            .get("https")
            .map_or("$(https)", String::as_str);
        let literal = without_placeholders(resolved);
        let text = values::placeholders(&literal.replace("$(https)", https))?;
        Ok(self
            .ledger
            .value(&directive.origin, directive.arg(0), &text))
    }

    /// Returns a CEL expression for the variable of an nginx `map` that yields the request's
    /// `Origin` if the map lists it, and is empty otherwise.
    fn allowed_origin_in_cel(&mut self, resolved: &str) -> Option<String> {
        let variable = format!("${}", resolved.strip_prefix("$(")?.strip_suffix(')')?);
        let map = *self
            .http
            .own_block()
            .all("map")
            .iter()
            .find(|map| map.args == ["$http_origin", &variable])?;

        let mut patterns = Vec::new();
        for entry in &map.block {
            let key = entry.name();
            let value = entry.arg(0);
            if key == "default" && value.is_empty() {
                continue;
            }

            let yields_origin = value == "$http_origin" || value == key;
            if key == "default" || !yields_origin {
                return None;
            }
            patterns.push(map_key_pattern(key));
        }

        let pattern = patterns.join("|");
        if pattern.is_empty() || pattern.contains('"') || regex::Regex::new(&pattern).is_err() {
            return None;
        }

        self.ledger.differs(
            &map.origin,
            "the header is not added to errors generated by shoal; use `cors` to cover those too",
        );

        let is_listed =
            format!(r#""origin" in headers && headers["origin"].matches(r"{pattern}")"#);
        Some(format!(r#"{is_listed} ? dyn(headers["origin"]) : null"#))
    }

    /// Converts the `add_header` directives in effect. `responds` says whether the route has
    /// `respond`, which has its own key for the content type.
    fn added_headers(&mut self, requests: &RequestSet<'a>, responds: bool) -> AddedHeaders {
        let mut added = AddedHeaders::default();
        for directive in requests.scope.added_headers() {
            let name = directive.arg(0).to_ascii_lowercase();
            let value = requests.resolve(directive.arg(1));
            self.ledger.converted(&directive.origin);

            // shoal passes the cookies of an authentication service on to the caller by itself.
            let is_auth_cookie =
                name == "set-cookie" && auth_response_header(&value).as_ref() == Some(&name);
            let is_set_by_shoal =
                CONNECTION_HEADERS.contains(&name.as_str()) || (responds && name == "content-type");
            if value.is_empty() || is_set_by_shoal || is_auth_cookie {
                continue;
            }

            let value = match self.header_value(requests, directive, &value) {
                Ok(value) => value,
                Err(variable) => {
                    self.note_unknown_in_response(directive, &name, &variable);
                    continue;
                }
            };

            let headers = if directive.arg(2) == "always" {
                &mut added.always
            } else {
                &mut added.on_success
            };

            // Values of one name are joined with commas, which is not possible for cookies and
            // expressions.
            match (headers.get_mut(&name), value) {
                (None, value) => {
                    headers.insert(name, value);
                }
                (Some(Value::String(first)), Value::String(value)) if name != "set-cookie" => {
                    *first += &format!(", {value}");
                }
                (Some(_), _) => self.ledger.lost(
                    &directive.origin,
                    "a route cannot add multiple headers with the same name",
                ),
            }
        }

        added
    }

    /// Records that the response header `name` is left out, because shoal lacks its `variable`.
    fn note_unknown_in_response(&mut self, directive: &Directive, name: &str, variable: &str) {
        let why = values::why_refused(variable);
        if is_security_header(name) {
            self.ledger.close(&directive.origin, &why);
        } else {
            self.ledger.lost(&directive.origin, &why);
        }
    }

    /// Converts `expires` into a value for `Cache-Control`.
    fn cache_control_of_expires(&mut self, requests: &RequestSet<'a>) -> Option<String> {
        let expires = requests.scope.one("expires")?;
        let control = match &*requests.resolve(expires.arg(0)) {
            "off" => return None,
            // nginx uses ten years.
            "max" => Some("max-age=315360000".into()),
            time if time == "epoch" || time.starts_with('-') => Some("no-cache".into()),
            time => values::milliseconds(time.trim_start_matches('+'))
                .map(|time| format!("max-age={}", time / 1_000)),
        };

        match control {
            Some(_) => self.ledger.differs(
                &expires.origin,
                "only `Cache-Control` is set, not `Expires`",
            ),
            None => self.ledger.lost(
                &expires.origin,
                "only a fixed duration can be converted to `Cache-Control`",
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
        let of_files = self.success_headers(requests);
        let of_service = self.success_headers(behind);

        self.note_service_headers_on_files(behind, &of_service, &of_files);

        let mut headers = Map::new();
        for (name, value) in of_files {
            let is_set_by_route = of_service.get(&name) == Some(&value);
            if is_set_by_route {
                continue;
            }

            let is_fixed = value.as_str().is_some_and(|text| !text.contains('{'));
            if let Some(directive) = directive_of_header(requests, &name) {
                self.note_limits_of_file_header(directive, is_fixed);
            }
            if is_fixed {
                headers.insert(name, value);
            }
        }

        headers
    }

    /// Notes each header that nginx adds only to the responses of the service, but the route also
    /// to files.
    fn note_service_headers_on_files(
        &mut self,
        behind: &RequestSet<'a>,
        of_service: &Map<String, Value>,
        of_files: &Map<String, Value>,
    ) {
        for (name, value) in of_service {
            // The placeholder for `$upstream_cache_status` is not worth a note.
            let is_cache_status = value == "{cache}";
            if !is_cache_status
                && of_files.get(name) != Some(value)
                && let Some(directive) = directive_of_header(behind, name)
            {
                self.ledger.differs(
                    &directive.origin,
                    "this header is also added to files served by `try_files`",
                );
            }
        }
    }

    /// Notes what `files.headers` cannot do for the header of `directive`. `is_fixed` says whether
    /// its value is a text without placeholders.
    fn note_limits_of_file_header(&mut self, directive: &Directive, is_fixed: bool) {
        if !is_fixed {
            self.ledger.lost(
                &directive.origin,
                "`files.headers` only supports fixed values",
            );
        }
        if directive.arg(2) == "always" {
            self.ledger.differs(
                &directive.origin,
                "this header is only added to file responses, not to errors",
            );
        }
    }

    /// Returns all headers that `add_header` and `expires` give a successful response.
    fn success_headers(&mut self, requests: &RequestSet<'a>) -> Map<String, Value> {
        let responds = false;
        let added = self.added_headers(requests, responds);
        let mut headers = added.always;
        headers.extend(added.on_success);

        if let Some(mut control) = self.cache_control_of_expires(requests) {
            if let Some(Value::String(added_control)) = headers.get("cache-control") {
                control += &format!(", {added_control}");
            }
            headers.insert("cache-control".into(), control.into());
        }

        headers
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
        for directive in always_added_only_by(guarded, named) {
            self.ledger.differs(
                &directive.origin,
                "this header is not added when a request is denied (401, 403 or 429); only the \
                 headers of the named fallback location are added",
            );
        }

        for directive in always_added_only_by(named, guarded) {
            self.ledger.differs(
                &directive.origin,
                "this header is also added when a request is denied (401, 403 or 429) before it \
                 reaches this named location",
            );
        }
    }

    /// Converts the directives of nginx's `headers-more` module. Unlike `add_header`, those of an
    /// inner block do not cancel the inherited ones, so all blocks are read.
    fn more_headers(&mut self, requests: &RequestSet<'a>, message: Message) -> HeaderEdits {
        let names = match message {
            Message::Request => ["more_set_input_headers", "more_clear_input_headers"],
            Message::Response => ["more_set_headers", "more_clear_headers"],
        };
        let directives = requests
            .scope
            .blocks()
            .flat_map(|block| &block.in_order)
            .filter(|directive| names.contains(&directive.name()));

        let mut edits = HeaderEdits::default();
        for directive in directives {
            self.ledger.converted(&directive.origin);
            for line in &directive.args {
                self.apply_more_header(requests, directive, line, message, &mut edits);
            }
        }

        edits
    }

    /// Adds to `edits` one argument of a `headers-more` directive. `Name: value` sets a header, and
    /// `Name` or `Name:` removes it.
    fn apply_more_header(
        &mut self,
        requests: &RequestSet<'a>,
        directive: &Directive,
        line: &str,
        message: Message,
        edits: &mut HeaderEdits,
    ) {
        let origin = &directive.origin;
        let (name, value) = line.split_once(':').unwrap_or((line, ""));
        let name = name.trim().to_ascii_lowercase();
        let value = requests.resolve(value.trim());

        // An earlier value does not stay, even if this line cannot be converted.
        edits.set.remove(&name);
        let converted = self.header_value(requests, directive, &value);

        // For example `-s 404` or `X-Hidden-*`.
        let is_option_or_pattern = name.starts_with('-') || name.contains('*');
        if is_option_or_pattern {
            self.ledger.close(
                origin,
                "options and wildcard header names are not supported for this directive",
            );
            return;
        }

        match converted {
            Ok(_) if value.is_empty() => edits.removed.push(name),
            Ok(value) => {
                edits.set.insert(name, value);
            }
            Err(variable) if message == Message::Response => {
                self.note_unknown_in_response(directive, &name, &variable);
            }
            Err(variable) => self.ledger.close(origin, &values::why_refused(&variable)),
        }
    }

    /// Returns the route keys that apply to every response of a location, in addition to those
    /// of its `action`. A key may occur twice, so the caller applies [`merge_repeated_keys`].
    pub(super) fn response_keys(&mut self, requests: &RequestSet<'a>, action: &Keys) -> Keys {
        let responds = action.iter().any(|(key, _)| *key == "respond");
        let added = self.added_headers(requests, responds);

        let mut on_success = Map::new();
        if !added.on_success.is_empty() {
            on_success.insert("add".into(), added.on_success.into());
        }
        if let Some(control) = self.cache_control_of_expires(requests) {
            on_success.insert("set".into(), json!({ "cache-control": control }));
        }

        let more = self.more_headers(requests, Message::Response);
        let mut keys = Keys::new();
        if !more.removed.is_empty() {
            keys.push(("response.remove", more.removed.into()));
        }
        if !more.set.is_empty() {
            keys.push(("response.set", more.set.into()));
            keys.push(("response.always", true.into()));
        }
        if !added.always.is_empty() {
            keys.push(("response.add", added.always.into()));
            keys.push(("response.always", true.into()));
        }
        if !on_success.is_empty() {
            keys.push(("response.on_success", on_success.into()));
        }

        if let Some(gzip) = requests.scope.enabled("gzip") {
            self.ledger.differs(
                &gzip.origin,
                "all text responses of 1 KiB or more are compressed, regardless of `gzip_types`",
            );
            keys.push(("compress", true.into()));
        }

        if let Some(log) = requests.scope.one("access_log")
            && log.arg(0) == "off"
        {
            self.ledger.converted(&log.origin);
            keys.push(("access_log", false.into()));
        }

        keys
    }
}

/// Whether a request header is set to the value that the caller has sent in it.
fn repeats_callers_header(name: &str, value: &str) -> bool {
    name != "host" && value == format!("$(http_{})", name.replace('-', "_"))
}

/// Returns the regular expression for a key of a `map`.
fn map_key_pattern(key: &str) -> String {
    if let Some(pattern) = key.strip_prefix("~*") {
        format!("(?i:{pattern})")
    } else if let Some(pattern) = key.strip_prefix('~') {
        pattern.into()
    } else {
        format!("^{}$", escape(key))
    }
}

/// Returns the `add_header` of the response header `name`, or else the `expires` in effect.
fn directive_of_header<'a>(requests: &RequestSet<'a>, name: &str) -> Option<&'a Directive> {
    let mut added = requests.scope.added_headers().into_iter();
    added
        .find(|directive| directive.arg(0).eq_ignore_ascii_case(name))
        .or(requests.scope.one("expires"))
}

/// Returns each `add_header … always` that is in effect for `requests`, and not for `others`.
fn always_added_only_by<'a>(
    requests: &RequestSet<'a>,
    others: &RequestSet<'a>,
) -> Vec<&'a Directive> {
    let of_others = others.scope.added_headers();
    let mut added = requests.scope.added_headers();
    added.retain(|directive| {
        directive.arg(2) == "always" && !of_others.iter().any(|other| other.args == directive.args)
    });
    added
}

/// Whether `name` is a security header: a response header without which browsers are less safe.
fn is_security_header(name: &str) -> bool {
    name.starts_with("content-security") || name == "strict-transport-security"
}

/// Merges the route keys that several directives have written under the same name. Lists are
/// joined, and of other values the first one stays.
pub(super) fn merge_repeated_keys(keys: Keys) -> Keys {
    let mut all = Keys::new();
    for (key, value) in keys {
        match (all.iter_mut().find(|(earlier, _)| *earlier == key), value) {
            (Some((_, Value::Array(list))), Value::Array(more)) => list.extend(more),
            (Some(_), _) => {}
            (None, value) => all.push((key, value)),
        }
    }

    all
}
