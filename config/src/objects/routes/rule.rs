//! Makes a part of one rule at one place. A rule that cannot be served as it is written answers 500, so that no wider rule gets its requests.

use super::{Place, RuleProblems, filters, matches::Match};
use crate::{
    check::ShareDraft,
    objects::{
        ObjectKey, ObjectKind,
        backends::{Backend, ServiceVariant},
        context::Context,
        items,
        part::{BuiltPart, PartDraft, RouteDraft, closed},
        settings::Settings,
        status::Problem,
        table::Table,
        text, texts, tls_policy,
        translator::Outcome,
    },
};
use serde_json::{Value, json};

const MIRRORED_METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

pub(super) struct RuleTranslation<'a, 'c> {
    pub(super) route: &'a ObjectKey,
    pub(super) rule: &'a Value,
    pub(super) position: usize,
    pub(super) place: &'a Place<'a>,
    pub(super) problems: &'a mut RuleProblems,
    pub(super) outcome: &'a mut Outcome,
    pub(super) cx: &'a Context<'c>,
}

/// Why a rule answers 500.
enum Closure {
    /// It is valid, and has no backend that can be sent to.
    NoBackend(String),
    Unresolved(Problem),
    Invalid(String),
}

impl From<String> for Closure {
    fn from(why: String) -> Self {
        Self::Invalid(why)
    }
}

impl RuleTranslation<'_, '_> {
    /// `tables` counts the routes of the rule at all places, for their ids.
    pub(super) fn run(mut self, tables: &mut usize) {
        let of_type = |kind: &str| items(&self.rule["filters"]).iter().find(|filter| filter["type"] == kind);
        let (path_key, modifier) = match (of_type("RequestRedirect"), of_type("URLRewrite")) {
            (Some(filter), _) => ("redirect.path", &filter["requestRedirect"]["path"]),
            (None, filter) => ("request.path", filter.map_or(&Value::Null, |filter| &filter["urlRewrite"]["path"])),
        };
        let matches = Match::all_of(self.rule, self.route.kind, modifier["type"] == "ReplacePrefixMatch");
        let mut part = PartDraft::default();
        let action = self.action(&mut part);
        let mut placed = Vec::new();
        for one in matches.iter().filter(|_| !self.place.sockets.is_empty()) {
            let suffix = if *tables == 0 { self.position.to_string() } else { format!("{}-{tables}", self.position) };
            *tables += 1;
            let mut table = Table::default().with("id", self.route.part_name(&suffix)).with("listen", self.place.sockets.clone());
            table.overlay(&one.table(&self.place.hosts));
            placed.push((one, RouteDraft { table, ..RouteDraft::default() }));
        }
        let built = action.and_then(|action| {
            for (one, route) in &placed {
                let mut table = route.table.clone();
                table.overlay(&action.table);
                filters::new_path(modifier, one)?.into_iter().for_each(|path| table.set(path_key, path));
                part.routes.push(RouteDraft { table, extras: action.extras.clone() });
            }
            Ok(if placed.is_empty() { Vec::new() } else { self.build(&part)? })
        });
        let mut parts =
            built.unwrap_or_else(|closure| self.close(closure, &placed.iter().map(|(_, route)| route.clone()).collect::<Vec<_>>()));
        parts.iter_mut().for_each(|part| part.gateway = Some(self.place.gateway.key.clone()));
        self.outcome.parts.extend(parts);
    }

    fn build(&self, part: &PartDraft) -> Result<Vec<BuiltPart>, Closure> {
        match part.build(self.route, self.cx) {
            Ok(built) => Ok(vec![built]),
            Err(why) if why.starts_with("ConfigMap ") => Err(Closure::Unresolved(Problem::new("InvalidSettings", why))),
            Err(why) => Err(Closure::Invalid(why)),
        }
    }

    fn close(&mut self, closure: Closure, routes: &[RouteDraft]) -> Vec<BuiltPart> {
        let why = match closure {
            Closure::NoBackend(why) => why,
            Closure::Unresolved(problem) => self.unresolved(problem),
            Closure::Invalid(why) => self.problems.invalid.entry(self.position).or_insert(why).clone(),
        };
        let (parts, dropped) = closed(routes, &why, self.route, self.cx);
        self.problems.invalid.extend(dropped.map(|why| (self.position, why)));
        parts
    }

    /// Returns its message.
    fn unresolved(&mut self, problem: Problem) -> String {
        let message = problem.message.clone();
        self.problems.unresolved.get_or_insert(problem);
        message
    }

    /// All keys but those of the match.
    fn action(&mut self, part: &mut PartDraft) -> Result<RouteDraft, Closure> {
        let table = Table::default().with("auth", "none").with("max_body", "unlimited");
        let mut route = RouteDraft { table, ..RouteDraft::default() };
        let backends = items(&self.rule["backendRefs"]);
        // First, so that the status says what is wrong with them whatever else is.
        let shares: Vec<_> = backends.iter().map(|backend| self.service(backend, part)).collect();
        let gateway = self.place.gateway;
        let named = gateway.settings.clone().map_err(|why| Closure::NoBackend(format!("{}: {why}", gateway.key)))?;
        let invalid = |why| Closure::Unresolved(Problem::new("InvalidSettings", why));
        let settings = named.map(|name| Settings::read(&gateway.key, &name, self.cx)).transpose().map_err(invalid)?.unwrap_or_default();
        let mut own = Settings::default();
        let mut mirrors = Vec::new();
        // The filters of the only backend are those of the rule.
        let of_only = if let [only] = backends { items(&only["filters"]) } else { &[] };
        for (filter, is_of_backend) in items(&self.rule["filters"]).iter().map(|it| (it, false)).chain(of_only.iter().map(|it| (it, true)))
        {
            match text(&filter["type"]) {
                "RequestHeaderModifier" if is_of_backend => {}
                "RequestHeaderModifier" => filters::headers(&filter["requestHeaderModifier"], "request", &mut route.table),
                "ResponseHeaderModifier" => filters::headers(&filter["responseHeaderModifier"], "response", &mut route.table),
                "RequestRedirect" if !is_of_backend => filters::redirect(&filter["requestRedirect"], self.place, &mut route),
                "URLRewrite" if !is_of_backend => {
                    filter["urlRewrite"]["hostname"]
                        .as_str()
                        .into_iter()
                        .for_each(|host| route.table.set_header("request.set", "host", host));
                }
                "CORS" => filters::cors(&filter["cors"], &mut route),
                "RequestMirror" => mirrors.extend(self.mirror(&filter["requestMirror"], part)),
                "ExtensionRef" => own = own.beside(self.settings(&filter["extensionRef"])?).map_err(invalid)?,
                other => {
                    return Err(format!("the filter {other} is not supported{}", if is_of_backend { " on a backend" } else { "" }).into());
                }
            }
        }
        for key in ["retry", "sessionPersistence"].into_iter().filter(|key| !self.rule[key].is_null()) {
            self.cx.note("NoEffect", format!("`{key}` is experimental and has no effect; the settings of a ConfigMap have the like"));
        }
        if !route.table.has("redirect") {
            filters::timeouts(&self.rule["timeouts"], &mut route.table)?;
            forward(backends, shares, mirrors, &mut route)?;
        }
        own.define_in(part);
        settings.define_in(part);
        route.extras.allows_each_origin &= !own.keys.has("cors");
        // The route's own filters come before the defaults of its Gateway.
        let mut keys = route.table.take(&["cors", "deadlines", "request", "response"]);
        keys.overlay(&own.keys);
        route.table.overlay(&settings.as_defaults_for(&keys).map_err(invalid)?);
        Ok(route)
    }

    fn settings(&self, reference: &Value) -> Result<Settings, Closure> {
        let local = json!({ "group": reference["group"], "kind": text(&reference["kind"]), "name": reference["name"] });
        let map = self.cx.reference(self.route, &local, &[ObjectKind::ConfigMap], "InvalidKind").map_err(Closure::Unresolved)?;
        Settings::read(self.route, &map.name, self.cx).map_err(|why| Closure::Unresolved(Problem::new("InvalidSettings", why)))
    }

    /// Returns the name of the service for a backend, or why nothing is sent there.
    fn service(&mut self, reference: &Value, part: &mut PartDraft) -> Result<String, String> {
        let service = self.cx.reference(self.route, reference, &[ObjectKind::Service], "InvalidKind");
        let backend = service.and_then(|service| Backend::find(service, &reference["port"], self.cx)).map_err(|it| self.unresolved(it))?;
        let mut variant =
            ServiceVariant { is_h2: backend.speaks_h2 || self.route.kind == ObjectKind::GrpcRoute, ..ServiceVariant::default() };
        let gateway = self.place.gateway;
        let with_tls = tls_policy::apply((&backend, &gateway.key), &mut variant, &mut part.files, &mut self.outcome.policies, self.cx)
            .and_then(|()| {
                let secret = if variant.is_tls { gateway.client_certificate.clone().map_err(|problem| problem.message)? } else { None };
                if let Some(secret) = secret {
                    let files = self.cx.certificate(&secret, &mut part.files)?;
                    variant.keys.set("tls.cert", files.cert.display().to_string());
                    variant.keys.set("tls.key", files.key.display().to_string());
                    variant.label = secret.to_string();
                }
                Ok(())
            });
        with_tls.inspect_err(|why| self.cx.note("InvalidBackendTLS", why.clone()))?;
        Ok(backend.define(&variant, part))
    }

    /// A rule goes on without the copies for a backend that is invalid.
    fn mirror(&mut self, filter: &Value, part: &mut PartDraft) -> Option<Value> {
        let service = self.service(&filter["backendRef"], part).ok()?;
        let fraction =
            filter["fraction"]["numerator"].as_f64().map(|it| 100.0 * it / filter["fraction"]["denominator"].as_f64().unwrap_or(100.0));
        let percent = filter["percent"].as_f64().or(fraction).unwrap_or(100.0);
        Some(json!({ "service": service, "share": format!("{percent:.2}%"), "methods": MIRRORED_METHODS }))
    }
}

/// Writes where requests go. The share of an invalid backend answers 500.
fn forward(
    backends: &[Value],
    services: Vec<Result<String, String>>,
    mut mirrors: Vec<Value>,
    route: &mut RouteDraft,
) -> Result<(), Closure> {
    let mut shares = Vec::new();
    let mut why = None;
    for (backend, service) in backends.iter().zip(services) {
        let weight = backend["weight"].as_u64().unwrap_or(1).min(1_000_000) as u32;
        let mut share = ShareDraft { weight, service: service.map_err(|invalid| why = Some(invalid)).ok(), ..ShareDraft::default() };
        for filter in items(&backend["filters"]) {
            let modifier = &filter["requestHeaderModifier"];
            if filter["type"] != "RequestHeaderModifier" && backends.len() > 1 {
                return Err(format!("the filter {} is not supported on one of several backends", text(&filter["type"])).into());
            }
            let pairs = |key: &str| items(&modifier[key]).iter().map(|it| (text(&it["name"]).to_string(), text(&it["value"]).to_string()));
            share.set.extend(pairs("set"));
            share.add.extend(pairs("add"));
            share.remove.extend(texts(&modifier["remove"]).map(String::from));
        }
        shares.extend((weight > 0).then_some(share));
    }
    let mut split = Vec::<(&String, u32)>::new();
    for (service, weight) in shares.iter().filter_map(|share| Some((share.service.as_ref()?, share.weight))) {
        match split.iter_mut().find(|(other, _)| *other == service) {
            Some((_, sum)) => *sum = (*sum + weight).min(1_000_000),
            None => split.push((service, weight)),
        }
    }
    match split[..] {
        [] => return Err(Closure::NoBackend(why.unwrap_or_else(|| "the rule has no backend with a weight".into()))),
        [(only, _)] => {
            route.table.set("service", only.as_str());
            mirrors.retain(|mirror| mirror["service"] != **only);
        }
        _ => route
            .table
            .set("split", split.iter().map(|(service, weight)| json!({ "service": service, "weight": weight })).collect::<Value>()),
    }
    if !mirrors.is_empty() {
        route.table.set("mirror", mirrors);
    }
    let is_plain = |share: &ShareDraft| share.service.is_some() && share.set.is_empty() && share.add.is_empty() && share.remove.is_empty();
    if !shares.iter().all(is_plain) {
        route.extras.shares = shares;
    }
    Ok(())
}
