//! A route as JSON for operators: all values in effect, and where it is defined. Secrets are
//! masked.
//!
//! The revision is a hash of this description, so this module decides which settings of a route the
//! revision covers.

use crate::{
    AccessRules, AuthProvider, AuthRule, Deadlines, DirectResponse, ForwardAction, HeaderEditValue,
    HeaderEdits, HostPattern, LinkRewrite, NetworkRules, ObjectRules, OperationSelector,
    PathRewrite, PathTemplate, PathTemplatePart, RedirectAction, RequestRewrite, ResponseRewrite,
    Route, RouteAction, RouteImportance, RouteMatcher, RouteOperations, RouteRefusal, RouteRules,
    RouteVersions, ValueMatch,
};
use http::{HeaderName, HeaderValue};
use serde_json::{Map, Value, json};
use std::{fmt, sync::Arc};

/// The route settings that its JSON description masks or leaves out, but that a reload must still
/// compare to detect a change.
pub struct UndescribedKeys<'r> {
    /// The route's auth providers, of which its JSON description has only the names.
    pub providers: &'r [Arc<AuthProvider>],
    pub(crate) version_routes: &'r [Arc<Route>],
    /// The request rewrite, whose secret header and query values the route's JSON description
    /// masks.
    pub request: &'r RequestRewrite,
    pub response: &'r ResponseRewrite,
    /// The route's rarely used settings, including its CEL conditions. The route's JSON description
    /// masks conditions that have a value from an environment variable or a local file.
    pub rules: &'r Option<Arc<RouteRules>>,
    /// The route's timeouts. Its JSON description does not say whether `first_byte` is set
    /// explicitly.
    pub deadlines: &'r Option<Box<Deadlines>>,
    pub is_max_body_written: bool,
}

impl Route {
    /// Returns the route with its match, action, policies and source location.
    pub fn describe(&self) -> Value {
        self.described_and_rest().0
    }

    /// Returns what is compared to detect a changed route: its JSON description without source
    /// locations, as the revision hashes it, and the settings that the description lacks.
    pub fn content(&self) -> (Value, UndescribedKeys<'_>) {
        let (mut described, rest) = self.described_and_rest();
        remove_locations(&mut described);
        (described, rest)
    }

    /// Returns the route's JSON description and the settings that it masks or omits, for
    /// `config show`, the revision hash and reloads. Structs are destructured without `..`, so that
    /// a new field does not compile until it is described, is among the [`UndescribedKeys`], or is
    /// marked as following from other fields.
    fn described_and_rest(&self) -> (Value, UndescribedKeys<'_>) {
        let Self {
            id,
            matcher,
            action,
            files,
            errors,
            versions,
            operations,
            validate,
            enqueue,
            limits,
            cost,
            reported_cost,
            limit_headers,
            importance,
            networks,
            providers,
            auth_rule,
            access,
            rules,
            cors,
            request,
            response,
            compress,
            cache,
            purge,
            read_only_post,
            transparent,
            max_body,
            is_max_body_written,
            deadlines,
            retry,
            encoded_slash,
            semicolon,
            double_slash,
            double_escape,
            refuses_above_root,
            buffers_uploads,
            websocket,
            place,
            // These follow from the others.
            index: _,
            build: _,
            operation: _,
            announcements: _,
            named_headers: _,
            written: _,
        } = self;
        let NetworkRules { allow, deny } = &**networks;

        let AccessRules {
            scopes,
            roles,
            claims,
            exempt,
        } = &**access;

        let RequestRewrite {
            headers: request_headers,
            keep,
            method,
            path,
            query_set,
            query_templates,
            query_masked,
            query_remove,
            query_keep,
            body: request_body,
        } = &**request;

        let ResponseRewrite {
            headers: response_headers,
            always,
            body: response_body,
            max_body: response_max,
            on_success,
            links,
            cookies,
        } = &**response;

        let mut route = matcher.describe();
        route["id"] = json!(id);
        route["place"] = json!(place);

        match action {
            RouteAction::Forward(ForwardAction { split, sticky }) => {
                match &split[..] {
                    [(service, _)] => route["service"] = json!(service.name),
                    split => {
                        route["split"] = split
                            .iter()
                            .map(|(service, weight)| {
                                json!({
                                    "service": service.name,
                                    "weight": weight,
                                })
                            })
                            .collect();
                    }
                }

                if let Some(sticky) = sticky {
                    route["sticky"] = json!(sticky);
                }
            }
            RouteAction::Redirect(redirect) => {
                let RedirectAction {
                    status,
                    scheme,
                    host,
                    port,
                    path,
                    keep_query,
                } = &**redirect;

                route["redirect"] = json!({
                    "status": status,
                    "scheme": scheme,
                    "host": host,
                    "port": port,
                    "path": path.as_ref().map(PathTemplate::to_string),
                    "query": if *keep_query { "keep" } else { "drop" },
                });
            }
            RouteAction::Files => {}
            RouteAction::Account(account) => route["account"] = json!(account),
            RouteAction::Respond(response) => {
                let DirectResponse {
                    status,
                    body,
                    content_type,
                    template,
                } = &**response;
                route["respond"] = json!({
                    "status": status,
                    "content_type": header_text(content_type),
                    "body": body,
                });

                if let Some(template) = template {
                    route["respond"]["template"] = json!(template);
                }
            }
        }

        if let Some(RouteVersions {
            api,
            sources,
            routes,
        }) = versions.as_deref()
        {
            route["api"] = json!(api.name);
            route["version_from"] = json!(sources);
            route["version_default"] = json!(api.default.map(|index| &api.versions[index].name));

            // The routes of the versions have the same keys, so only what differs is shown.
            let shown = routes.iter().zip(&api.versions).map(|(route, version)| {
                let described = route.describe();
                let mut shown = json!(version);
                for key in ["id", "request", "response"] {
                    shown[key] = described[key].clone();
                }

                for key in ["validate", "openapi"] {
                    if let Some(value) = described.get(key) {
                        shown[key] = value.clone();
                    }
                }

                shown
            });
            route["versions"] = shown.collect();
        }

        if let Some(object) = place.object() {
            route["object"] = json!(object);
        }
        if let Some(rules) = self.object_rules() {
            rules.describe(&mut route);
        }

        route["limits"] = json!(limits);
        route["cost"] = reported_cost
            .as_ref()
            .map_or_else(|| json!(cost), |reported| reported.describe());
        route["limit_headers"] = json!(limit_headers);
        route["auth"] = providers
            .iter()
            .map(|provider| json!(provider.name))
            .collect();
        route["scopes"] = json!(scopes);

        // Left out where there are none: nodes compare a hash of this, and older ones do not write
        // them.
        if !roles.is_empty() {
            route["roles"] = json!(roles);
        }
        if *auth_rule != AuthRule::Any {
            route["auth_rule"] = json!(auth_rule);
        }
        if !exempt.is_empty() {
            route["auth_except"] = exempt.iter().map(ToString::to_string).collect();
        }

        if !claims.is_empty() {
            route["claims"] = claims
                .iter()
                .map(|(name, values)| (name.to_string(), json!(values)))
                .collect::<Map<_, _>>()
                .into();
        }

        if !self.conditions().is_empty() {
            route["require"] = json!(self.conditions());
        }
        if !self.processors().is_empty() {
            route["process"] = json!(self.processors());
        }
        if !self.lookups().is_empty() {
            route["lookup"] = self.lookups().iter().map(|it| it.describe()).collect();
        }

        if !self.fallbacks().is_empty() {
            let describe = |it: &crate::Fallback| {
                let request = self.for_fallback(it).describe()["request"].take();
                let mut fallback = json!({
                    "service": it.service.name,
                    "request": request,
                    "after_timeout": it.after_timeout,
                });
                if let Some(statuses) = &it.statuses {
                    fallback["statuses"] = json!(statuses);
                }

                fallback
            };

            route["fallback"] = self.fallbacks().iter().map(describe).collect();
        }

        if let Some(operations) = self.body_operations() {
            operations.describe(&mut route);
        }
        if !self.mirrors().is_empty() {
            route["mirror"] = json!(self.mirrors());
        }

        route["cors"] = json!(cors);
        route["allow"] = json!(allow);
        route["deny"] = json!(deny);
        route["request"] = describe_edits(request_headers);

        match path {
            Some(PathRewrite::To(template)) => {
                route["request"]["path"] = json!(template.to_string())
            }
            Some(PathRewrite::StripPrefix(prefix)) => {
                route["request"]["strip_prefix"] = json!(prefix)
            }
            None => {}
        }

        let set = query_set
            .iter()
            .map(|(name, value)| (name.to_string(), json!(value)));
        let set = set.chain(
            query_templates
                .iter()
                .map(|(name, value)| (name.to_string(), json!(value.to_string()))),
        );

        let set = set.chain(
            query_masked
                .iter()
                .map(|name| (name.to_string(), json!(MASKED))),
        );
        route["request"]["query"] =
            json!({ "set": set.collect::<Map<_, _>>(), "remove": query_remove });
        if let Some(kept) = query_keep {
            route["request"]["query"]["keep"] = json!(kept);
        }
        route["response"] = describe_edits(response_headers);

        // Left out like `roles`.
        if **importance != RouteImportance::default() {
            route["importance"] = json!(importance);
        }

        for (side, steps) in [("request", request_body), ("response", response_body)]
            .into_iter()
            .filter(|(_, steps)| !steps.is_empty())
        {
            route[side]["body"] = json!(steps);
        }

        if let Some(size) = response_max {
            route["response"]["max_body"] = json!(size);
        }
        if *always == Some(true) {
            route["response"]["always"] = json!(true);
        }

        match links {
            Some(LinkRewrite::All) => route["response"]["links"] = json!("rewrite"),
            Some(LinkRewrite::Redirects) => route["response"]["links"] = json!("redirects"),
            Some(LinkRewrite::Keep) | None => {}
        }

        if let Some(on_success) = on_success {
            route["response"]["on_success"] = describe_edits(on_success);
        }
        if let Some(keep) = keep {
            route["request"]["keep"] = json!(keep);
        }

        if let Some(method) = method {
            route["request"]["method"] = json!(method.as_str());
        }
        if !self.has_access_log() {
            route["access_log"] = json!(false);
        }

        if let Some(cookies) = cookies {
            route["response"]["cookies"] = json!(cookies);
        }
        if let Some(files) = files {
            route["files"] = json!(files);
        }

        if let Some(errors) = errors {
            route["errors"] = json!(errors);
        }
        if let Some(validate) = validate {
            route["validate"] = json!(validate);
        }

        if let Some(enqueue) = enqueue {
            route["enqueue"] = json!(enqueue);
        }
        if let Some(operations) = operations {
            route["openapi"] = operations.describe();
        }

        if *compress {
            route["compress"] = json!(true);
        }
        if let Some(cache) = cache {
            route["cache"] = json!(cache);
        }

        if *read_only_post {
            route["read_only_post"] = json!(true);
        }
        if !purge.is_empty() {
            route["purge"] = json!(purge);
        }
        if *transparent {
            route["transparent"] = json!(true);
        }

        route["max_body"] = max_body.map_or(json!("unlimited"), |size| json!(size));
        route["deadlines"] = json!(deadlines.as_deref().map(|written| self.in_effect(*written)));
        route["retry"] = json!(retry);
        route["encoded_slash"] = json!(if *encoded_slash { "keep" } else { "reject" });
        route["semicolon"] = json!(if *semicolon { "keep" } else { "reject" });
        route["double_slash"] = json!(if *double_slash { "keep" } else { "merge" });
        route["double_escape"] = json!(if *double_escape { "keep" } else { "reject" });
        if *buffers_uploads {
            route["buffer_uploads"] = json!(true);
        }

        if self.transparent && *refuses_above_root {
            route["above_root"] = json!("reject");
        }

        route["websocket"] = json!(websocket);
        let version_routes = versions
            .as_ref()
            .map_or(&[][..], |versions| &versions.routes);

        (
            route,
            UndescribedKeys {
                providers,
                version_routes,
                request,
                response,
                rules,
                deadlines,
                is_max_body_written: *is_max_body_written,
            },
        )
    }
}

#[rustfmt::skip]
const POLICY_KEYS: [&str; 17] = [
    "claims", "require", "allow", "deny", "request", "response", "max_body", "validate",
    "deadlines", "retry", "cache", "purge", "read_only_post", "compress", "importance", "errors",
    "websocket",
];

impl RouteOperations {
    /// Describes a route's OpenAPI operations as JSON. They inherit most settings from the route,
    /// so only operations with settings of their own are listed, and only with the keys that an
    /// operation can override.
    fn describe(&self) -> Value {
        let mut described = json!(self.document.used);
        described["of_service"] = json!(self.document.is_of_service);
        described["base"] = json!(self.document.base);
        described["operations"] = json!(self.routes.len());

        let with_settings = self
            .routes
            .iter()
            .filter(|route| route.operation.as_ref().is_some_and(|it| it.has_settings));
        let settings = with_settings.map(|route| {
            let all = route.describe();

            let has_policies = route.operation.as_ref().is_some_and(|it| it.has_policies);
            let policies = if has_policies { &POLICY_KEYS[..] } else { &[] };
            let keys = [
                "limits",
                "cost",
                "auth",
                "auth_rule",
                "auth_except",
                "scopes",
                "roles",
                "fallback",
            ]
            .into_iter()
            .chain(policies.iter().copied());

            (
                route.id.to_string(),
                keys.filter_map(|key| Some((key, all.get(key)?.clone())))
                    .collect::<Value>(),
            )
        });
        described["settings"] = settings.collect();

        described
    }
}

impl crate::BodyOperations {
    fn describe(&self, route: &mut Value) {
        match &self.by {
            OperationSelector::Field(field) => {
                route["operations_by"] = json!(format!("body:{field}"))
            }
            OperationSelector::Identity(value) => {
                route["operations_by"] = json!(
                    value
                        .to_string()
                        .trim_matches(['{', '}'])
                        .replacen("claim.", "claim:", 1)
                );
            }
            OperationSelector::Tool => route["mcp"] = json!(true),
        }

        let settings = self.names().zip(&self.routes).map(|(name, route)| {
            let all = route.describe();
            let keys = ["service", "fallback", "limits", "cost", "scopes", "roles"]
                .into_iter()
                .chain(POLICY_KEYS);
            (
                name,
                keys.filter_map(|key| Some((key, all.get(key)?.clone())))
                    .collect::<Value>(),
            )
        });
        route["operations"] = settings.collect();
    }
}

impl ObjectRules {
    fn describe(&self, route: &mut Value) {
        let Self {
            refusal,
            shares,
            hash_by,
            cookie_attributes,
            redirect_edit,
            error_service,
        } = self;
        if let Some(attributes) = cookie_attributes {
            route["affinity_cookie"] = json!(attributes);
        }

        if let Some(edit) = redirect_edit {
            route["redirects"] = json!({ "from": edit.from, "to": edit.to });
        }
        if let Some(RouteRefusal::InvalidRule(why) | RouteRefusal::InvalidIngress(why)) = refusal {
            route["closed"] = json!(why);
        }

        if !shares.is_empty() {
            route["shares"] = shares
                .iter()
                .map(|it| {
                    json!({
                        "refused": it.is_refused,
                        "request": describe_edits(&it.request),
                    })
                })
                .collect();
        }

        if let Some(template) = hash_by {
            route["hash_by"] = json!(template);
        }

        if let Some(errors) = error_service {
            route["error_service"] = json!({
                "service": errors.service,
                "statuses": errors.statuses,
                "without_endpoints": errors.is_for_endpoints,
            });
        }
    }
}

impl RouteMatcher {
    fn describe(&self) -> Value {
        // `http_only_hosts` follows from the action.
        let Self {
            match_text,
            list,
            methods,
            host,
            path,
            ignores_case,
            keeps_spellings,
            headers,
            query,
            path_regex,
            priority,
            listeners,
            http_only_hosts: _,
            is_of_ingress: _,
            tunnel,
            handshake,
        } = self;
        let headers = headers
            .iter()
            .map(|(name, wanted)| (name.to_string(), condition(wanted)));

        let query = query
            .iter()
            .map(|(name, wanted)| (name.to_string(), condition(wanted)));
        let mut described = json!({
            "match": match_text,
            "methods": methods.iter().map(http::Method::as_str).collect::<Vec<_>>(),
            "host": host.to_string(),
            "path": path.to_string(),
            "headers": headers.collect::<Map<_, _>>(),
            "query": query.collect::<Map<_, _>>(),
            "path_regex": path_regex.as_deref().map(regex::Regex::as_str),
            "priority": priority,
            "listen": listeners,
        });

        if let Some(list) = list {
            described["matches"] = json!(list.texts);
        }
        if *ignores_case {
            described["path_case"] = json!("ignore");
        } else if *keeps_spellings {
            described["path_case"] = json!("keep");
        }
        if let Some(kind) = tunnel {
            described["tunnel"] = json!({ "passthrough": *kind == crate::TunnelKind::Passthrough });
        }
        if let Some(handshake) = handshake {
            described["tunnel"]["alpn"] = json!(handshake.alpn);
            described["tunnel"]["starttls"] = json!(handshake.starttls);
        }

        described
    }
}

fn condition(wanted: &ValueMatch) -> Value {
    match wanted {
        ValueMatch::Exact(exact) => json!(exact),
        ValueMatch::Regex(regex) => json!({ "regex": regex.as_str() }),
        ValueMatch::Present => json!({ "present": true }),
        ValueMatch::Absent => json!({ "present": false }),
    }
}

pub(crate) fn describe_edits(HeaderEdits { remove, set, add }: &HeaderEdits) -> Value {
    let written = |value: &HeaderEditValue| match value {
        HeaderEditValue::Fixed(value) => header_text(value),
        HeaderEditValue::Template {
            sensitive: true, ..
        } => MASKED.to_string(),
        HeaderEditValue::Template { template, .. } => template.to_string(),
    };

    let pairs = |pairs: &[(HeaderName, HeaderEditValue)]| -> Value {
        pairs
            .iter()
            .map(|(name, value)| (name.to_string(), json!(written(value))))
            .collect::<Map<_, _>>()
            .into()
    };

    json!({
        "set": pairs(set),
        "add": pairs(add),
        "remove": remove.iter().map(HeaderName::as_str).collect::<Vec<_>>(),
    })
}

impl crate::LookupConfig {
    fn describe(&self) -> Value {
        let request = &self.request;
        let fixed = request
            .query_set
            .iter()
            .map(|(name, it)| (name, it.to_string()));
        let templates = request.query_templates.iter();

        let mut query = Map::new();
        for (name, value) in fixed.chain(templates.map(|(name, it)| (name, it.to_string()))) {
            let is_masked = request.query_masked.contains(name);
            query.insert(
                name.to_string(),
                json!(if is_masked { MASKED } else { &value }),
            );
        }

        json!({
            "name": self.name,
            "service": self.service,
            "path": self.path.to_string(),
            "query": query,
            "headers": describe_edits(&request.headers)["set"].take(),
            "cache": self.cache,
            "timeout": crate::format_duration(self.timeout),
            "max_body": self.max_body,
            "failure": self.failure,
            "pass_statuses": self.pass_statuses,
            "xml": self.xml,
        })
    }
}

const MASKED: &str = "••••";

fn header_text(value: &HeaderValue) -> String {
    if value.is_sensitive() {
        MASKED.to_string()
    } else {
        String::from_utf8_lossy(value.as_bytes()).into_owned()
    }
}

impl fmt::Display for HostPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => Ok(()),
            Self::Exact(host) => f.write_str(host),
            Self::Wildcard(suffix) => write!(f, "*.{suffix}"),
            Self::Leading(start) => write!(f, "{start}.*"),
        }
    }
}

impl fmt::Display for PathTemplate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|part| match part {
            PathTemplatePart::Literal(literal) => f.write_str(literal),
            PathTemplatePart::Capture(name) => write!(f, "{{{name}}}"),
            PathTemplatePart::Value(value) => write!(f, "{value}"),
        })
    }
}

/// Removes source locations, so that moving a part within the files does not change the hash.
pub(crate) fn remove_locations(value: &mut Value) {
    match value {
        Value::Object(members) => {
            // An operator may use the name `place`, so the other two fields are checked too.
            members.retain(|name, value| {
                !(name == "place" && value["line"].is_number() && value["column"].is_number())
            });
            for member in members.values_mut() {
                remove_locations(member);
            }
        }
        Value::Array(items) => {
            for item in items {
                remove_locations(item);
            }
        }
        _ => {}
    }
}
