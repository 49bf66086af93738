//! Translates one HTTPRoute or GRPCRoute rule into a configuration fragment, for one group of
//! listening sockets of a Gateway. A rule that cannot be served as written answers 500, so that no
//! less specific rule gets its requests.

use super::{
    Place, RuleProblems, filters,
    matches::{self, Match},
};
use crate::objects::{
    ObjectKey, ObjectKind,
    backends::{Backend, ServiceVariant},
    context::Context,
    error::{BackendError, PartError, RuleError, SettingsError},
    part::{BuiltPart, PartDraft, RouteDraft, closed},
    problem::{Problem, Reason},
    settings::Settings,
    specs::{
        Port, Reference,
        route::{BackendRef, Mirror, NamedValue, Rule},
    },
    table::{Origin, Table},
    tls_policy,
    translator::Outcome,
};
use config::check::ShareDraft;
use serde_json::{Value, json};

const MIRRORED_METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

pub(super) struct RuleTranslation<'a, 'c> {
    pub(super) route: &'a ObjectKey,
    pub(super) rule: &'a Rule,
    pub(super) position: usize,
    pub(super) place: &'a Place<'a>,
    pub(super) problems: &'a mut RuleProblems,
    pub(super) outcome: &'a mut Outcome,
    pub(super) cx: &'a Context<'c>,
}

/// Why a rule of a Gateway API route cannot be served, so that its requests get 500.
enum Closure {
    /// The rule is valid, but has no backend that requests can be sent to.
    NoBackend(BackendError),
    Unresolved(Problem),
    Invalid(RuleError),
}

impl From<RuleError> for Closure {
    fn from(why: RuleError) -> Self {
        Self::Invalid(why)
    }
}

impl From<SettingsError> for Closure {
    fn from(why: SettingsError) -> Self {
        Self::Unresolved(Problem::new(Reason::InvalidSettings, why.to_string()))
    }
}

impl RuleTranslation<'_, '_> {
    /// Translates a rule of a Gateway API route and adds the configuration to the outcome. `tables`
    /// counts the routes made from the rule on all sockets, for their ids.
    pub(super) fn run(mut self, tables: &mut usize) {
        let of_type = |kind: &str| {
            self.rule
                .filters
                .iter()
                .find(|filter| filter.r#type == kind)
        };

        let (path_key, modifier) = match (of_type("RequestRedirect"), of_type("URLRewrite")) {
            (Some(filter), _) => ("redirect.path", filter.request_redirect.path.as_ref()),
            (None, filter) => (
                "request.path",
                filter.and_then(|filter| filter.url_rewrite.path.as_ref()),
            ),
        };

        let matches = Match::all_of(
            self.rule,
            self.route.kind,
            modifier.is_some_and(|it| it.r#type == "ReplacePrefixMatch"),
        );
        self.outcome.has_own_guards |= self.may_protect();

        let mut part = PartDraft::default();
        let action = self.action(&mut part);
        let mut placed = Vec::new();
        if !self.place.sockets.is_empty() {
            for one in matches.iter() {
                let suffix = if *tables == 0 {
                    self.position.to_string()
                } else {
                    format!("{}-{tables}", self.position)
                };

                *tables += 1;
                let mut table = Table::default()
                    .with("id", self.route.part_name(&suffix))
                    .with("listen", self.place.sockets.clone());
                table.overlay(&one.table(&self.place.hosts));

                placed.push((
                    one,
                    RouteDraft {
                        table,
                        ..RouteDraft::default()
                    },
                ));
            }
        }

        let built = action.and_then(|action| {
            for (one, route) in &placed {
                let mut table = route.table.clone();
                table.overlay(&action.table);
                if let Some(modifier) = modifier {
                    table.set(path_key, filters::new_path(modifier, one)?);
                }

                part.routes.push(RouteDraft {
                    table,
                    extras: action.extras.clone(),
                });
            }

            Ok(if placed.is_empty() {
                Vec::new()
            } else {
                self.build(&part)?
            })
        });

        let mut parts = built.unwrap_or_else(|closure| {
            self.close(
                closure,
                &placed
                    .iter()
                    .map(|(_, route)| route.clone())
                    .collect::<Vec<_>>(),
                part,
            )
        });

        for part in &mut parts {
            part.gateway = Some(self.place.gateway.key.clone());
        }
        self.outcome.parts.extend(parts);
    }

    fn build(&self, part: &PartDraft) -> Result<Vec<BuiltPart>, Closure> {
        match part.build(self.route, self.cx) {
            Ok(built) => Ok(vec![built]),
            Err(
                why @ PartError::Invalid {
                    origin: Some(Origin::Settings(_)),
                    ..
                },
            ) => Err(Closure::Unresolved(Problem::new(
                Reason::InvalidSettings,
                why.to_string(),
            ))),
            Err(why) => Err(Closure::Invalid(why.into())),
        }
    }

    /// Whether the Gateway API rule or one of its backends has a filter that may restrict access,
    /// that is, any filter not known to be harmless.
    fn may_protect(&self) -> bool {
        const HARMLESS: [&str; 6] = [
            "RequestHeaderModifier",
            "ResponseHeaderModifier",
            "RequestRedirect",
            "URLRewrite",
            "CORS",
            "RequestMirror",
        ];

        let of_backends = self
            .rule
            .backend_refs
            .iter()
            .flat_map(|backend| &backend.filters);

        self.rule
            .filters
            .iter()
            .chain(of_backends)
            .any(|filter| !HARMLESS.contains(&&*filter.r#type))
    }

    /// Whether the routes of the translated Gateway API rule `intended`, whose matches are invalid,
    /// would restrict access. Returns true if that is uncertain.
    fn protects(&self, mut intended: PartDraft) -> bool {
        for route in &mut intended.routes {
            matches::widen(&mut route.table);
        }

        let is_open = |built: BuiltPart| {
            !built.routes.is_empty()
                && built
                    .routes
                    .iter()
                    .all(|route| !route.protection().has_guards())
        };

        self.may_protect() && !intended.build(self.route, self.cx).is_ok_and(is_open)
    }

    /// Builds configuration that refuses the requests of a Gateway API rule that cannot be served.
    /// `intended` has as much of the rule as could be translated.
    fn close(
        &mut self,
        closure: Closure,
        routes: &[RouteDraft],
        intended: PartDraft,
    ) -> Vec<BuiltPart> {
        let why = match closure {
            Closure::NoBackend(why) => why.to_string(),
            Closure::Unresolved(problem) => self.unresolved(problem).message,
            Closure::Invalid(why) => self
                .problems
                .invalid
                .entry(self.position)
                .or_insert_with(|| why.to_string())
                .clone(),
        };

        let mut parts = Vec::new();
        let mut unreadable = Vec::new();
        for route in routes {
            let (closed, dropped) = closed(std::slice::from_ref(route), &why, self.route, self.cx);
            parts.extend(closed);
            if let Some(why) = dropped {
                self.problems.invalid.insert(self.position, why.to_string());
                unreadable.push(route.clone());
            }
        }

        if !unreadable.is_empty() && self.protects(intended) {
            for route in &mut unreadable {
                matches::widen(&mut route.table);
            }
            parts.extend(closed(&unreadable, &why, self.route, self.cx).0);
        }

        parts
    }

    /// Records an unresolved reference unless one is recorded already, and returns the problem.
    fn unresolved(&mut self, problem: Problem) -> Problem {
        self.problems
            .unresolved
            .get_or_insert_with(|| problem.clone());
        problem
    }

    /// Translates everything in a Gateway API rule except its matches into an unchecked shoal
    /// route.
    fn action(&mut self, part: &mut PartDraft) -> Result<RouteDraft, Closure> {
        let table = Table::default()
            .with("auth", "none")
            .with("max_body", "unlimited");
        let mut route = RouteDraft {
            table,
            ..RouteDraft::default()
        };
        let backends = &self.rule.backend_refs[..];

        // First, so that the status says what is wrong with them whatever else is.
        let shares: Vec<_> = backends
            .iter()
            .map(|backend| self.service(backend, part))
            .collect();

        let gateway = self.place.gateway;
        let named = gateway.settings.clone().map_err(|source| {
            Closure::NoBackend(BackendError::GatewaySettings {
                gateway: gateway.key.clone(),
                source,
            })
        })?;

        let settings = named
            .map(|name| Settings::read(&gateway.key, &name, self.cx))
            .transpose()?
            .unwrap_or_default();
        let settings = if matches::is_for_challenges(self.rule) {
            settings.without_login()
        } else {
            settings
        };

        let mut own = Settings::default();
        let mut mirrors = Vec::new();

        // The filters of the only backend are those of the rule.
        let of_only = if let [only] = backends {
            &only.filters[..]
        } else {
            &[]
        };

        for (filter, is_of_backend) in self
            .rule
            .filters
            .iter()
            .map(|it| (it, false))
            .chain(of_only.iter().map(|it| (it, true)))
        {
            match &*filter.r#type {
                "RequestHeaderModifier" if is_of_backend => {}
                "RequestHeaderModifier" => {
                    filters::headers(&filter.request_header_modifier, "request", &mut route.table)
                }
                "ResponseHeaderModifier" => filters::headers(
                    &filter.response_header_modifier,
                    "response",
                    &mut route.table,
                ),
                "RequestRedirect" if !is_of_backend => {
                    filters::redirect(&filter.request_redirect, self.place, &mut route)
                }
                "URLRewrite" if !is_of_backend => {
                    if let Some(host) = &filter.url_rewrite.hostname {
                        route.table.set_header("request.set", "host", host);
                    }
                }
                "CORS" => filters::cors(&filter.cors, &mut route),
                "RequestMirror" => mirrors.extend(self.mirror(&filter.request_mirror, part)),
                "ExtensionRef" => own = own.beside(self.settings(&filter.extension_ref)?)?,
                other if is_of_backend => {
                    return Err(RuleError::FilterOnBackend {
                        filter: other.into(),
                    }
                    .into());
                }
                other => {
                    return Err(RuleError::UnsupportedFilter {
                        filter: other.into(),
                    }
                    .into());
                }
            }
        }

        for (key, _) in [
            ("retry", &self.rule.retry),
            ("sessionPersistence", &self.rule.session_persistence),
        ]
        .iter()
        .filter(|(_, it)| it.is_some())
        {
            self.cx.note(
                Reason::NoEffect,
                format!(
                    "`{key}` is experimental and has no effect; the settings of a ConfigMap offer \
                     an equivalent"
                ),
            );
        }

        if !route.table.has("redirect") {
            filters::timeouts(&self.rule.timeouts, &mut route.table)?;
            forward(backends, shares, mirrors, &mut route)?;
        }

        own.define_in(part);
        settings.define_in(part);
        route.extras.allows_each_origin &= !own.keys.has("cors");

        // The route's own filters come before the defaults of its Gateway.
        let mut keys = route
            .table
            .take(&["cors", "deadlines", "request", "response"]);
        keys.overlay(&own.keys);
        route.table.overlay(&settings.as_defaults_for(&keys)?);

        Ok(route)
    }

    fn settings(&self, reference: &Reference) -> Result<Settings, Closure> {
        let map = self
            .cx
            .reference(
                self.route,
                &reference.local(),
                &[ObjectKind::ConfigMap],
                Reason::InvalidKind,
            )
            .map_err(Closure::Unresolved)?;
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
            .map_err(|it| BackendError::Unresolved(self.unresolved(it)))?;
        let mut variant = ServiceVariant {
            is_h2: backend.speaks_h2 || self.route.kind == ObjectKind::GrpcRoute,
            ..ServiceVariant::default()
        };

        let gateway = self.place.gateway;
        let with_tls = tls_policy::apply(
            (&backend, &gateway.key),
            &mut variant,
            &mut part.files,
            &mut self.outcome.policies,
            self.cx,
        )
        .and_then(|()| {
            let secret = if variant.is_tls {
                gateway
                    .client_certificate
                    .clone()
                    .map_err(BackendError::Unresolved)?
            } else {
                None
            };

            if let Some(secret) = secret {
                let files = self
                    .cx
                    .certificate(&secret, &mut part.files)
                    .map_err(BackendError::ClientCertificate)?;
                variant
                    .keys
                    .set("tls.cert", files.cert.display().to_string());
                variant.keys.set("tls.key", files.key.display().to_string());
                variant.label = secret.to_string();
            }

            Ok(())
        });
        with_tls.inspect_err(|why| self.cx.note(Reason::InvalidBackendTLS, why.to_string()))?;

        Ok(backend.define(&variant, part))
    }

    /// Converts a mirror filter. Returns `None` if its backend is invalid; the rule is then served
    /// without mirroring.
    fn mirror(&mut self, filter: &Mirror, part: &mut PartDraft) -> Option<Value> {
        let service = self.service(&filter.backend_ref, part).ok()?;
        let fraction = filter
            .fraction
            .as_ref()
            .map(|it| 100.0 * f64::from(it.numerator) / f64::from(it.denominator.unwrap_or(100)));
        let percent = filter.percent.map(f64::from).or(fraction).unwrap_or(100.0);
        Some(json!({
            "service": service,
            "share": format!("{percent:.2}%"),
            "methods": MIRRORED_METHODS,
        }))
    }
}

/// Writes the services and mirrors of a rule into `route`. Requests that fall to an invalid
/// backend's weight get 500.
fn forward(
    backends: &[BackendRef],
    services: Vec<Result<String, BackendError>>,
    mut mirrors: Vec<Value>,
    route: &mut RouteDraft,
) -> Result<(), Closure> {
    let mut shares = Vec::new();
    let mut why = None;
    for (backend, service) in backends.iter().zip(services) {
        let weight = backend.weight.unwrap_or(1).min(1_000_000);
        let mut share = ShareDraft {
            weight,
            service: service.map_err(|invalid| why = Some(invalid)).ok(),
            ..ShareDraft::default()
        };

        for filter in &backend.filters {
            if filter.r#type != "RequestHeaderModifier" && backends.len() > 1 {
                return Err(RuleError::FilterOnSplit {
                    filter: filter.r#type.clone(),
                }
                .into());
            }

            let modifier = &filter.request_header_modifier;
            let pair = |header: &NamedValue| (header.name.clone(), header.value.clone());
            share.set.extend(modifier.set.iter().map(pair));
            share.add.extend(modifier.add.iter().map(pair));
            share.remove.extend(modifier.remove.iter().cloned());
        }

        shares.extend((weight > 0).then_some(share));
    }

    let mut split = Vec::<(&String, u32)>::new();
    for (service, weight) in shares
        .iter()
        .filter_map(|share| Some((share.service.as_ref()?, share.weight)))
    {
        match split.iter_mut().find(|(other, _)| *other == service) {
            Some((_, sum)) => *sum = (*sum + weight).min(1_000_000),
            None => split.push((service, weight)),
        }
    }

    match split[..] {
        [] => return Err(Closure::NoBackend(why.unwrap_or(BackendError::NoWeight))),
        [(only, _)] => {
            route.table.set("service", only.as_str());
            mirrors.retain(|mirror| mirror["service"] != **only);
        }
        _ => route.table.set(
            "split",
            split
                .iter()
                .map(|(service, weight)| json!({ "service": service, "weight": weight }))
                .collect::<Value>(),
        ),
    }

    if !mirrors.is_empty() {
        route.table.set("mirror", mirrors);
    }

    let is_plain = |share: &ShareDraft| {
        share.service.is_some()
            && share.set.is_empty()
            && share.add.is_empty()
            && share.remove.is_empty()
    };

    if !shares.iter().all(is_plain) {
        route.extras.shares = shares;
    }

    Ok(())
}
