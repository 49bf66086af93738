//! Translates one HTTPRoute or GRPCRoute rule into a configuration fragment, for one group of
//! listening sockets of a Gateway. A rule that cannot be served as written answers 500, so that no
//! less specific rule gets its requests.

mod tunnel;

use super::{
    RuleProblems, SocketGroup, filters,
    matches::{self, Match},
};
use crate::objects::{
    ObjectKey, ObjectKind,
    backends::{Backend, ServiceVariant},
    context::Context,
    error::{BackendError, PartError, RuleError, SettingsError},
    part::{BuiltPart, PartDraft, RouteDraft, build_refusing},
    problem::{Problem, Reason},
    settings::Settings,
    specs::{
        Port, Reference,
        route::{BackendRef, Filter, Mirror, PathModifier, Rule},
    },
    table::{Origin, Table},
    tls_policy,
    translator::Outcome,
};
use config_reader::check::ShareDraft;
use serde_json::{Value, json};

/// Gateway API mirrors requests of every method, so the mirror lists them all.
const MIRRORED_METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

/// The filters that are known not to restrict access.
const HARMLESS_FILTERS: [&str; 6] = [
    "RequestHeaderModifier",
    "ResponseHeaderModifier",
    "RequestRedirect",
    "URLRewrite",
    "CORS",
    "RequestMirror",
];

/// The largest weight of a backend that Gateway API allows.
const WEIGHT_MAX: u32 = 1_000_000;

pub(super) struct RuleTranslation<'a, 'c> {
    pub(super) route: &'a ObjectKey,
    /// The ConfigMap that the route's annotation `shoal/settings` names.
    pub(super) route_settings: Option<&'a str>,
    pub(super) rule: &'a Rule,
    /// The index of the rule in its route.
    pub(super) position: usize,
    /// Set if a field that shoal does not understand may affect the rule.
    pub(super) unknown: Option<Problem>,
    pub(super) group: &'a SocketGroup<'a>,
    pub(super) problems: &'a mut RuleProblems,
    pub(super) outcome: &'a mut Outcome,
    pub(super) cx: &'a Context<'c>,
}

/// Why a rule of a Gateway API route cannot be served, so that its requests get 500.
enum Refusal {
    /// The rule is valid, but has no backend that requests can be sent to.
    NoBackend(BackendError),
    /// A ConfigMap with settings is missing or invalid. The condition `ResolvedRefs` says so.
    Unresolved(Problem),
    /// The rule itself is invalid. The condition `Accepted` or `PartiallyInvalid` says so.
    Invalid(RuleError),
}

impl From<RuleError> for Refusal {
    fn from(why: RuleError) -> Self {
        Self::Invalid(why)
    }
}

impl From<PartError> for Refusal {
    fn from(why: PartError) -> Self {
        match why {
            PartError::Invalid {
                origin: Some(Origin::Settings(_)),
                ..
            } => Self::Unresolved(Problem::new(Reason::InvalidSettings, why.to_string())),
            _ => Self::Invalid(why.into()),
        }
    }
}

impl From<SettingsError> for Refusal {
    fn from(why: SettingsError) -> Self {
        Self::Unresolved(Problem::new(Reason::InvalidSettings, why.to_string()))
    }
}

/// The change of the path that a rule's redirect or rewrite filter makes.
#[derive(Clone, Copy)]
struct PathChange<'a> {
    /// The route key that gets the new path.
    key: &'static str,
    modifier: &'a PathModifier,
}

impl<'a> PathChange<'a> {
    fn from_rule(rule: &'a Rule) -> Option<Self> {
        if let Some(filter) = find_filter(rule, "RequestRedirect") {
            return Some(Self {
                key: "redirect.path",
                modifier: filter.request_redirect.path.as_ref()?,
            });
        }

        let filter = find_filter(rule, "URLRewrite")?;
        Some(Self {
            key: "request.path",
            modifier: filter.url_rewrite.path.as_ref()?,
        })
    }
}

fn find_filter<'a>(rule: &'a Rule, kind: &str) -> Option<&'a Filter> {
    rule.filters.iter().find(|filter| filter.r#type == kind)
}

/// What the filters of a rule yield besides route keys.
struct FilterResults {
    /// The settings from the ConfigMaps that `ExtensionRef` filters and the route's annotation name.
    settings: Settings,
    mirrors: Vec<Value>,
}

impl RuleTranslation<'_, '_> {
    /// Translates the rule and adds the configuration to the outcome. `route_count` counts the
    /// routes made from the rule on all sockets, for their ids.
    pub(super) fn run(mut self, route_count: &mut usize) {
        self.outcome.has_own_guards |= self.may_protect();

        let captures_rest = PathChange::from_rule(self.rule)
            .is_some_and(|change| change.modifier.r#type == "ReplacePrefixMatch");
        let matches = Match::all_of(self.rule, self.route.kind, captures_rest);
        let routes = self.matching_routes(&matches, route_count);

        let mut draft = PartDraft::default();
        let parts = match self.build(&matches, &routes, &mut draft) {
            Ok(parts) => parts,
            Err(refusal) => self.refuse_requests(refusal, &routes, draft),
        };

        self.add_parts(parts);
    }

    fn add_parts(&mut self, parts: Vec<BuiltPart>) {
        for mut part in parts {
            part.gateway = Some(self.group.gateway.key.clone());
            self.outcome.parts.push(part);
        }
    }

    /// Returns the id for the next route that is made from the rule.
    fn next_id(&self, route_count: &mut usize) -> String {
        let suffix = match *route_count {
            0 => self.position.to_string(),
            count => format!("{}-{count}", self.position),
        };
        *route_count += 1;

        self.route.part_name(&suffix)
    }

    /// Returns a route without an action for each match, or none if the group has no sockets.
    fn matching_routes(&self, matches: &[Match], route_count: &mut usize) -> Vec<RouteDraft> {
        if self.group.sockets.is_empty() {
            return Vec::new();
        }

        let mut routes = Vec::new();
        for rule_match in matches {
            let mut table = Table::default()
                .with("id", self.next_id(route_count))
                .with("listen", self.group.sockets.clone());
            table.overlay(&rule_match.table(&self.group.hosts));
            routes.push(RouteDraft::from_table(table));
        }

        routes
    }

    /// Gives the rule's action to the route of each match, and checks the result. After an error,
    /// `draft` has as much of the rule as could be translated.
    fn build(
        &mut self,
        matches: &[Match],
        routes: &[RouteDraft],
        draft: &mut PartDraft,
    ) -> Result<Vec<BuiltPart>, Refusal> {
        // The action is translated even without routes, because the status reports its problems.
        let action = self.action(draft)?;
        if routes.is_empty() {
            return Ok(Vec::new());
        }

        let path_change = PathChange::from_rule(self.rule);
        for (rule_match, route) in matches.iter().zip(routes) {
            let mut table = route.table.clone();
            table.overlay(&action.table);
            if let Some(change) = path_change {
                table.set(change.key, filters::new_path(change.modifier, rule_match)?);
            }

            draft.routes.push(RouteDraft {
                table,
                extras: action.extras.clone(),
                is_tunnel: false,
            });
        }

        Ok(vec![draft.build(self.route, self.cx)?])
    }

    /// Whether the Gateway API rule has settings or a filter that may restrict access, that is, any
    /// filter not known to be harmless.
    fn may_protect(&self) -> bool {
        self.route_settings.is_some()
            || self.unknown.is_some()
            || self
                .all_filters()
                .any(|filter| !HARMLESS_FILTERS.contains(&&*filter.r#type))
    }

    /// Returns the filters of the rule and of its backends.
    fn all_filters(&self) -> impl Iterator<Item = &Filter> {
        let backends = self.rule.backend_refs.iter();
        let of_backends = backends.flat_map(|backend| &backend.filters);
        self.rule.filters.iter().chain(of_backends)
    }

    /// Whether the routes of `intended`, a rule whose matches are invalid, would restrict access.
    /// To find out, it builds them with wider, valid matches. Returns true if that fails.
    fn would_protect(&self, mut intended: PartDraft) -> bool {
        if !self.may_protect() {
            return false;
        }

        for route in &mut intended.routes {
            matches::widen(&mut route.table);
        }
        let Ok(built) = intended.build(self.route, self.cx) else {
            return true;
        };

        built.routes.is_empty()
            || built
                .routes
                .iter()
                .any(|route| route.protection().has_guards())
    }

    /// Builds configuration that refuses the requests of a Gateway API rule that cannot be served.
    /// `intended` has as much of the rule as could be translated.
    fn refuse_requests(
        &mut self,
        refusal: Refusal,
        routes: &[RouteDraft],
        intended: PartDraft,
    ) -> Vec<BuiltPart> {
        let why = self.record_refusal(refusal);

        let mut parts = Vec::new();
        let mut with_invalid_match = Vec::new();
        for route in routes {
            let refusing = build_refusing(std::slice::from_ref(route), &why, self.route, self.cx);
            parts.extend(refusing.parts);
            if let Some(why) = refusing.match_error {
                self.problems.invalid.insert(self.position, why.to_string());
                with_invalid_match.push(route.clone());
            }
        }

        // A route with an invalid match is dropped, and a less specific one could get its requests.
        // That must not happen to protected requests, so they are refused by a wider, valid match.
        if !with_invalid_match.is_empty() && self.would_protect(intended) {
            for route in &mut with_invalid_match {
                matches::widen(&mut route.table);
            }
            let widened = build_refusing(&with_invalid_match, &why, self.route, self.cx);
            parts.extend(widened.parts);
        }

        parts
    }

    /// Records a refusal for the status of the route, and returns its message. Of a rule that is
    /// invalid on several groups of sockets, the first message is kept.
    fn record_refusal(&mut self, refusal: Refusal) -> String {
        match refusal {
            Refusal::NoBackend(why) => why.to_string(),
            Refusal::Unresolved(problem) => self.record_unresolved(problem).message,
            Refusal::Invalid(why) => {
                let entry = self.problems.invalid.entry(self.position);
                entry.or_insert_with(|| why.to_string()).clone()
            }
        }
    }

    /// Records an unresolved reference unless one is recorded already, and returns the problem.
    fn record_unresolved(&mut self, problem: Problem) -> Problem {
        self.problems
            .unresolved
            .get_or_insert_with(|| problem.clone());
        problem
    }

    /// Translates everything in a Gateway API rule except its matches into an unchecked shoal
    /// route.
    fn action(&mut self, part: &mut PartDraft) -> Result<RouteDraft, Refusal> {
        let table = Table::default()
            .with("auth", "none")
            .with("max_body", "unlimited");
        let mut route = RouteDraft::from_table(table);

        // The backends come first, so that the status reports their problems even if a later step
        // fails.
        let backends = &self.rule.backend_refs[..];
        let services: Vec<_> = backends
            .iter()
            .map(|backend| self.service(backend, part))
            .collect();

        self.check_understood()?;
        let defaults = self.gateway_settings()?;
        let FilterResults { settings, mirrors } = self.apply_filters(&mut route, part)?;

        if !route.table.has("redirect") {
            filters::timeouts(&self.rule.timeouts, &mut route.table)?;
            if let Some(retry) = &self.rule.retry {
                filters::retry(retry, &mut route.table)?;
            }
            forward(backends, services, mirrors, &mut route)?;
        }

        settings.define_in(part);
        defaults.define_in(part);
        apply_settings(&mut route, &defaults, &settings)?;

        Ok(route)
    }

    /// Returns the defaults that the Gateway gives to this rule.
    fn gateway_settings(&self) -> Result<Settings, Refusal> {
        let gateway = self.group.gateway;
        let settings = match &gateway.settings {
            Ok(Some(name)) => Settings::read(&gateway.key, name, self.cx)?,
            Ok(None) => Settings::default(),
            Err(problem) => {
                return Err(Refusal::NoBackend(BackendError::GatewaySettings {
                    gateway: gateway.key.clone(),
                    source: problem.clone(),
                }));
            }
        };

        if matches::is_for_challenges(self.rule) {
            Ok(settings.without_login())
        } else {
            Ok(settings)
        }
    }

    /// Returns the settings that the route's annotation gives to this rule, unless a filter names
    /// the same ConfigMap.
    fn annotated_settings(&self) -> Result<Settings, Refusal> {
        let Some(name) = self.route_settings else {
            return Ok(Settings::default());
        };

        let mut filters = self.all_filters();
        if filters.any(|filter| *filter.extension_ref.name == *name) {
            return Ok(Settings::default());
        }
        Ok(Settings::read(self.route, name, self.cx)?)
    }

    /// Applies the filters of the rule. If it has only one backend, that backend's filters count as
    /// the rule's.
    fn apply_filters(
        &mut self,
        route: &mut RouteDraft,
        part: &mut PartDraft,
    ) -> Result<FilterResults, Refusal> {
        let rule = self.rule;
        let mut results = FilterResults {
            settings: self.annotated_settings()?,
            mirrors: Vec::new(),
        };
        for filter in &rule.filters {
            self.apply_filter(filter, route, part, &mut results)?;
        }

        let [backend] = &rule.backend_refs[..] else {
            return Ok(results);
        };
        for filter in &backend.filters {
            match &*filter.r#type {
                // `forward` applies this one, as it does for each of several backends.
                "RequestHeaderModifier" => {}
                "ResponseHeaderModifier" | "CORS" | "RequestMirror" | "ExtensionRef" => {
                    self.apply_filter(filter, route, part, &mut results)?;
                }
                other => {
                    let filter = other.into();
                    return Err(RuleError::FilterOnBackend { filter }.into());
                }
            }
        }

        Ok(results)
    }

    fn apply_filter(
        &mut self,
        filter: &Filter,
        route: &mut RouteDraft,
        part: &mut PartDraft,
        results: &mut FilterResults,
    ) -> Result<(), Refusal> {
        let table = &mut route.table;
        match &*filter.r#type {
            "RequestHeaderModifier" => {
                filters::headers(&filter.request_header_modifier, "request", table);
            }
            "ResponseHeaderModifier" => {
                filters::headers(&filter.response_header_modifier, "response", table);
            }
            "RequestRedirect" => filters::redirect(&filter.request_redirect, self.group, route),
            "URLRewrite" => {
                if let Some(host) = &filter.url_rewrite.hostname {
                    table.set_header("request.set", "host", host);
                }
            }
            "CORS" => filters::cors(&filter.cors, route),
            "RequestMirror" => {
                let mirror = self.mirror(&filter.request_mirror, part);
                results.mirrors.extend(mirror);
            }
            "ExtensionRef" => {
                let settings = self.settings(&filter.extension_ref)?;
                results.settings.merge(settings)?;
            }
            other => {
                let filter = other.into();
                return Err(RuleError::UnsupportedFilter { filter }.into());
            }
        }

        Ok(())
    }

    fn check_understood(&self) -> Result<(), RuleError> {
        if self.rule.session_persistence.is_some() {
            let message = "`sessionPersistence` has no effect; set `balance` in the settings \
                           ConfigMap of the Service instead";
            self.cx.note(Reason::NoEffect, message);
        }

        match &self.unknown {
            Some(problem) => Err(RuleError::UnknownField(problem.clone())),
            None => Ok(()),
        }
    }

    fn settings(&self, reference: &Reference) -> Result<Settings, Refusal> {
        let map = self
            .cx
            .reference(
                self.route,
                &reference.local(),
                &[ObjectKind::ConfigMap],
                Reason::InvalidKind,
            )
            .map_err(Refusal::Unresolved)?;
        Ok(Settings::read(self.route, &map.name, self.cx)?)
    }

    /// Returns the name of the shoal service for a Gateway API `backendRef`, or why nothing is sent
    /// there.
    fn service(
        &mut self,
        reference: &BackendRef,
        part: &mut PartDraft,
    ) -> Result<String, BackendError> {
        let service = self.cx.reference(
            self.route,
            &reference.reference(),
            &[ObjectKind::Service],
            Reason::InvalidKind,
        );
        let backend = service
            .and_then(|service| Backend::find(service, reference.port.map(Port::Number), self.cx))
            .map_err(|problem| BackendError::Unresolved(self.record_unresolved(problem)))?;

        let is_tcp = self.route.kind.is_tunnel_route();
        let mut variant = ServiceVariant {
            is_h2: !is_tcp && (backend.speaks_h2 || self.route.kind == ObjectKind::GrpcRoute),
            is_tcp,
            ..ServiceVariant::default()
        };

        // What is passed through has the caller's own TLS, so no BackendTLSPolicy applies.
        if !self.group.tunnel_tls.is_passthrough
            && let Err(why) = self.apply_tls(&backend, &mut variant, part)
        {
            self.cx.note(Reason::InvalidBackendTLS, why.to_string());
            return Err(why);
        }

        Ok(backend.define(&variant, part))
    }

    /// Applies the backend's BackendTLSPolicy, if it has one, and the Gateway's client certificate.
    fn apply_tls(
        &mut self,
        backend: &Backend,
        variant: &mut ServiceVariant,
        part: &mut PartDraft,
    ) -> Result<(), BackendError> {
        let gateway = self.group.gateway;
        let uses = &mut self.outcome.policies;
        tls_policy::apply(
            backend,
            &gateway.key,
            variant,
            &mut part.files,
            uses,
            self.cx,
        )?;
        if !variant.is_tls {
            return Ok(());
        }

        let secret = match &gateway.client_certificate {
            Ok(Some(secret)) => secret,
            Ok(None) => return Ok(()),
            Err(problem) => return Err(BackendError::Unresolved(problem.clone())),
        };
        let files = self
            .cx
            .certificate(secret, &mut part.files)
            .map_err(BackendError::ClientCertificate)?;

        let keys = &mut variant.keys;
        keys.set("tls.cert", files.cert.display().to_string());
        keys.set("tls.key", files.key.display().to_string());
        variant.label = secret.to_string();

        Ok(())
    }

    /// Converts a mirror filter. Returns `None` if its backend is invalid; the rule is then served
    /// without mirroring.
    fn mirror(&mut self, filter: &Mirror, part: &mut PartDraft) -> Option<Value> {
        let service = self.service(&filter.backend_ref, part).ok()?;
        let percent = match (filter.percent, &filter.fraction) {
            (Some(percent), _) => f64::from(percent),
            (None, Some(fraction)) => {
                let denominator = fraction.denominator.unwrap_or(100);
                100.0 * f64::from(fraction.numerator) / f64::from(denominator)
            }
            (None, None) => 100.0,
        };

        Some(json!({
            "service": service,
            "share": format!("{percent:.2}%"),
            "methods": MIRRORED_METHODS,
        }))
    }
}

/// Combines the keys of `route` with those of ConfigMaps. The keys from the rule's filters and
/// timeouts override the settings `of_gateway`, and the settings `of_rule` override both.
fn apply_settings(
    route: &mut RouteDraft,
    of_gateway: &Settings,
    of_rule: &Settings,
) -> Result<(), SettingsError> {
    // `cors` from a ConfigMap replaces the CORS filter as a whole.
    if of_rule.keys.has("cors") {
        route.extras.allows_each_origin = false;
    }

    // The keys that the rule has asked for are taken out, to be laid over those of the Gateway.
    // Those that stay, such as `auth = "none"`, give way to any settings.
    let mut own_keys = route
        .table
        .take(&["cors", "deadlines", "request", "response", "retry"]);
    own_keys.overlay(&of_rule.keys);
    route.table.overlay(&of_gateway.as_defaults_for(&own_keys)?);

    Ok(())
}

/// Writes the services and mirrors of a rule into `route`. Requests that fall to an invalid
/// backend's weight get 500.
fn forward(
    backends: &[BackendRef],
    services: Vec<Result<String, BackendError>>,
    mut mirrors: Vec<Value>,
    route: &mut RouteDraft,
) -> Result<(), Refusal> {
    let is_split = backends.len() > 1;
    let mut shares = Vec::new();

    // Why no backend can get requests, if it comes to that: the last one that is invalid, or else
    // that all have the weight 0.
    let mut last_error = BackendError::NoWeight;
    for (backend, service) in backends.iter().zip(services) {
        let mut share = share_of(backend, is_split)?;
        match service {
            Ok(name) => share.service = Some(name),
            Err(why) => last_error = why,
        }
        if share.weight > 0 {
            shares.push(share);
        }
    }

    let weights = weights_by_service(&shares);
    match weights[..] {
        [] => return Err(Refusal::NoBackend(last_error)),
        [(only, _)] => {
            route.table.set("service", only);

            // A mirror to the same service would send it each request twice.
            mirrors.retain(|mirror| mirror["service"] != only);
        }
        _ => {
            let split: Value = weights
                .iter()
                .map(|(service, weight)| json!({ "service": service, "weight": weight }))
                .collect();
            route.table.set("split", split);
        }
    }

    if !mirrors.is_empty() {
        route.table.set("mirror", mirrors);
    }

    // A share is a backend's part of the requests. The keys cannot express one that is answered
    // with 500 or has header changes of its own, so all shares then go into the extras.
    if !shares.iter().all(is_plain) {
        route.extras.shares = shares;
    }

    Ok(())
}

/// Returns the weight and the header changes of a backend, without its service.
fn share_of(backend: &BackendRef, is_one_of_several: bool) -> Result<ShareDraft, RuleError> {
    let mut share = ShareDraft {
        weight: backend.weight.unwrap_or(1).min(WEIGHT_MAX),
        ..ShareDraft::default()
    };

    for filter in &backend.filters {
        if is_one_of_several && filter.r#type != "RequestHeaderModifier" {
            let filter = filter.r#type.clone();
            return Err(RuleError::FilterOnSplit { filter });
        }

        let modifier = &filter.request_header_modifier;
        for header in &modifier.set {
            share.set.push((header.name.clone(), header.value.clone()));
        }
        for header in &modifier.add {
            share.add.push((header.name.clone(), header.value.clone()));
        }
        share.remove.extend(modifier.remove.iter().cloned());
    }

    Ok(share)
}

/// Adds up the weights of the shares that name the same service, in the order of first mention.
fn weights_by_service(shares: &[ShareDraft]) -> Vec<(&str, u32)> {
    let mut weights = Vec::<(&str, u32)>::new();
    for share in shares {
        let Some(service) = share.service.as_deref() else {
            continue;
        };

        match weights.iter_mut().find(|(other, _)| *other == service) {
            Some((_, sum)) => *sum = (*sum + share.weight).min(WEIGHT_MAX),
            None => weights.push((service, share.weight)),
        }
    }

    weights
}

/// Whether the keys `service` and `split` can express a share: it is valid and changes no header.
fn is_plain(share: &ShareDraft) -> bool {
    share.service.is_some()
        && share.set.is_empty()
        && share.add.is_empty()
        && share.remove.is_empty()
}
