//! Ingresses, with the annotations and the habits of ingress-nginx.
//!
//! What restricts access and is not understood closes the Ingress: its routes keep their places and answer 503.

mod access;
mod annotations;
mod hosts;
mod paths;
mod snippet;

pub(super) use hosts::{HostFacts, IngressHosts};

use super::{
    ObjectKey, ObjectKind,
    backends::{Backend, ServiceVariant},
    context::Context,
    gateways::{covers, host_pattern},
    items,
    object::Body,
    part::{LAST_PRIORITY, PartDraft, RouteDraft, closed},
    table::Table,
    text, texts,
    translator::Outcome,
};
use crate::{IngressSettings, RouteRefusal, check::RouteExtras, convert::paths::escape};
use annotations::{Annotations, Behaviour};
use hosts::IngressPath;
use paths::PathMatch;
use serde_json::{Value, json};

/// cert-manager's challenges are answered without TLS and without a login.
const CHALLENGES: &str = "/.well-known/acme-challenge";

/// Below all paths, and above the 404 that ends a host.
const FALLBACK_PRIORITY: i32 = -1;

struct IngressTranslation<'a, 'c> {
    key: &'a ObjectKey,
    settings: &'a IngressSettings,
    behaviour: &'a Result<Behaviour, String>,
    is_guarded: bool,
    outcome: Outcome,
    cx: &'a Context<'c>,
}

/// `None` if it is of another class.
pub(super) fn translate(ingress: &Body, settings: &IngressSettings, cx: &Context<'_>) -> Option<Outcome> {
    let value = ingress.value();
    if !hosts::is_of_class(&value, settings) {
        return None;
    }
    let annotations = Annotations::of(&value);
    let paths = hosts::paths_of(&value);
    if annotations.is_on("canary") {
        for path in paths.iter().filter(|path| !cx.host_has_path(&path.host, &path.path)) {
            cx.note("NoMainIngress", format!("no other Ingress has {}{}, so this canary gets no requests", path.host, path.path));
        }
        return Some(Outcome::default());
    }
    let behaviour = Behaviour::read(&ingress.key, &annotations, settings, cx);
    let is_guarded = annotations.may_restrict();
    let mut translation =
        IngressTranslation { key: &ingress.key, settings, behaviour: &behaviour, is_guarded, outcome: Outcome::default(), cx };
    for (number, host) in hosts::hosts_of(&value).iter().enumerate() {
        let Some(facts) = cx.host_facts(host) else { continue };
        if let Some(owner) = facts.owner.as_ref().filter(|owner| ***owner != *ingress.key.namespace) {
            cx.note("HostTaken", format!("the host `{host}` is not served: it belongs to {}", hosts::owner_text(owner)));
            continue;
        }
        let own: Vec<_> = paths.iter().enumerate().filter(|(_, path)| path.host == *host).collect();
        own.iter().for_each(|(position, path)| translation.add_path(*position, path, facts));
        translation.add_host((number, host), own.iter().any(|(_, path)| path.takes_all()), facts);
        translation.add_certificate(host, items(&value["spec"]["tls"]));
    }
    Some(translation.outcome)
}

impl IngressTranslation<'_, '_> {
    fn route(&self, id: &str, keys: &Table) -> RouteDraft {
        let listeners: Value = self.settings.listeners.iter().map(|name| name.as_str()).collect();
        let mut table = Table::default().with("id", self.key.part_name(id)).with("listen", listeners);
        table.overlay(keys);
        RouteDraft { table, extras: RouteExtras { is_of_ingress: true, ..RouteExtras::default() } }
    }

    /// A route that leads nowhere but to another address, and so needs no protection.
    fn redirect(&self, id: &str, keys: &Table, redirect: Value) -> RouteDraft {
        let mut route = self.route(id, keys);
        route.table = route.table.with("auth", "none").with("redirect", redirect).with("semicolon", "keep").with("encoded_slash", "keep");
        route
    }

    fn add_path(&mut self, position: usize, path: &IngressPath, facts: &HostFacts) {
        let id = position.to_string();
        let found = PathMatch::of(path, facts.is_regex, self.cx);
        let place = self.route(&id, &found.keys);
        let mut part = PartDraft::default();
        let built = self.routes_of((&id, path), &found, facts, &mut part).and_then(|()| part.build(self.key, self.cx));
        match built {
            Ok(built) => self.outcome.parts.push(built),
            Err(why) => {
                let (parts, dropped) = closed(&[place], &why, self.key, self.cx);
                match dropped {
                    Some(why) => self.cx.note("PathDropped", format!("no request can have the path `{}`: {why}", path.path)),
                    None => self.cx.note("Closed", why),
                }
                self.outcome.parts.extend(parts);
            }
        }
    }

    fn routes_of(
        &self,
        (id, path): (&str, &IngressPath),
        found: &PathMatch,
        facts: &HostFacts,
        part: &mut PartDraft,
    ) -> Result<(), String> {
        let behaviour = self.behaviour.as_ref().map_err(String::clone)?;
        if let Some(other) = facts
            .closers
            .iter()
            .find(|other| *other != self.key && (other.namespace == self.key.namespace || facts.first.as_ref() == Some(other)))
        {
            return Err(format!("{other} asks for a protection of the whole host that shoal does not have"));
        }
        if let Some(why) = &found.problem {
            return Err(why.clone());
        }
        let shared = self.cx.shared()?;
        let is_challenge = path.path.starts_with(CHALLENGES);
        if !is_challenge && (behaviour.forces_https || behaviour.wants_https && facts.has_tls) {
            part.routes.push(self.redirect(&format!("{id}-https"), &found.keys, json!({ "scheme": "https" })));
        }
        if let Some(keys) = &found.without_slash {
            let keys = keys.clone().with("priority", FALLBACK_PRIORITY);
            part.routes.push(self.redirect(&format!("{id}-slash"), &keys, json!({ "path": paths::literal(&path.path), "status": 301 })));
        }
        let mut route = self.route(id, &found.keys);
        (route.extras.takes_defaults, route.extras.hash_by) = (true, behaviour.hash_by.clone());
        let table = &mut route.table;
        if !shared.has_default("auth") || is_challenge && !shared.is_locked("auth") {
            table.set("auth", "none");
        }
        // nginx takes `%2F` for a slash when it chooses a path. shoal does not, so it could lead a request around the rules of another Ingress.
        let is_alone = facts.guarded <= usize::from(self.is_guarded);
        for (key, is_kept) in [("semicolon", true), ("double_escape", true), ("encoded_slash", is_alone)] {
            if is_kept && !shared.has_default(key) && !shared.is_locked(key) {
                table.set(key, "keep");
            }
        }
        for (name, value) in
            [("x-real-ip", "{client_ip}"), ("x-forwarded-port", "{port}"), ("x-forwarded-scheme", "{scheme}"), ("x-scheme", "{scheme}")]
        {
            table.set_in("request.set", name, value);
        }
        if facts.has_tls && !shared.sets_response_header("strict-transport-security") {
            table.set_in("response.set", "strict-transport-security", "max-age=31536000; includeSubDomains");
        }
        table.set("request.inherit", true);
        table.set("response.inherit", true);
        behaviour.apply((self.key, path), found, is_challenge, table, part, self.cx)?;
        if table.has("redirect") || table.has("respond") {
            part.routes.push(route);
            return Ok(());
        }
        let service = self.service(&path.backend, &behaviour.variant, part)?;
        let canaries = facts.canaries.iter().filter(|canary| canary.key.namespace == self.key.namespace).map(|canary| canary.value());
        let of_path =
            |canary: Value| Some((hosts::paths_of(&canary).into_iter().find(|it| it.host == path.host && it.path == path.path)?, canary));
        route.table.set("service", service.as_str());
        if let Some((other, canary)) = canaries.filter_map(of_path).next() {
            match self.service(&other.backend, &behaviour.variant, part) {
                Ok(other) if other != service => add_canary(&Annotations::of(&canary), other, (self.key, id), &mut route, part),
                Ok(_) => {}
                Err(why) => self.cx.note("NoEffect", format!("the canary gets no requests: {why}")),
            }
        }
        part.routes.push(route);
        Ok(())
    }

    fn service(&self, backend: &Value, variant: &ServiceVariant, part: &mut PartDraft) -> Result<String, String> {
        let written = &backend["service"];
        let name = written["name"].as_str().ok_or("only a Service can be a backend")?;
        let port = written["port"].get("number").unwrap_or(&written["port"]["name"]);
        let backend =
            Backend::find(ObjectKey::new(ObjectKind::Service, &self.key.namespace, name), port, self.cx).map_err(|it| it.message)?;
        Ok(backend.define(variant, part))
    }

    /// A known host never falls through to the routes of a wider one.
    fn add_host(&mut self, (number, host): (usize, &str), has_all_paths: bool, facts: &HostFacts) {
        let mut routes = Vec::new();
        if let Some(root) = self.behaviour.as_ref().ok().and_then(|behaviour| behaviour.app_root.as_ref()) {
            let keys = Table::default().with("match", format!("{host}/")).with("priority", 1);
            routes.push(self.redirect(&format!("host{number}-root"), &keys, json!({ "path": root, "status": 302 })));
        }
        if !host.is_empty() && !has_all_paths && facts.first.as_ref() == Some(self.key) {
            let keys = Table::default().with("match", format!("{host}/**")).with("priority", LAST_PRIORITY);
            routes.push(self.route(&format!("host{number}"), &keys).refusing(RouteRefusal::NoRoute));
        }
        for route in routes {
            match PartDraft::of_routes(vec![route]).build(self.key, self.cx) {
                Ok(part) => self.outcome.parts.push(part),
                Err(why) => self.cx.note("NoEffect", why),
            }
        }
    }

    fn add_certificate(&mut self, host: &str, entries: &[Value]) {
        let lists =
            |entry: &&Value, fits: fn(&str, &str) -> bool| texts(&entry["hosts"]).any(|listed| fits(&listed.to_ascii_lowercase(), host));
        let entry = (entries.iter().find(|entry| lists(entry, |listed, host| listed == host)))
            .or_else(|| entries.iter().find(|entry| lists(entry, covers)))
            .or(entries.first());
        // Without a host it would be the certificate of every name, and without a Secret the listener's own is meant.
        let Some(name) = entry.map(|entry| text(&entry["secretName"])).filter(|name| !name.is_empty() && !host.is_empty()) else { return };
        match self.cx.certificate(&ObjectKey::new(ObjectKind::Secret, &self.key.namespace, name), &mut self.outcome.files) {
            Ok(files) => self.outcome.certificates.push((host_pattern(host), files)),
            Err(why) => self.cx.note("NoCertificate", why),
        }
    }
}

/// The requests of a canary pass all the rules of the main Ingress. A header decides first, then a cookie, then the weight.
fn add_canary(canary: &Annotations<'_>, service: String, (owner, id): (&ObjectKey, &str), main: &mut RouteDraft, part: &mut PartDraft) {
    let mut choices = Vec::new();
    if let Some(header) = canary.get("canary-by-header") {
        match (canary.get("canary-by-header-value"), canary.get("canary-by-header-pattern")) {
            (Some(value), _) => choices.push((header, json!(value), true)),
            (None, Some(pattern)) => choices.push((header, json!({ "regex": format!(".*(?:{pattern}).*") }), true)),
            (None, None) => choices.extend([(header, json!("never"), false), (header, json!("always"), true)]),
        }
    }
    if let Some(cookie) = canary.get("canary-by-cookie") {
        let with = |value: &str| json!({ "regex": format!("(?:.*; *)?{}={value}(?:;.*)?", escape(cookie)) });
        choices.extend([("cookie", with("never"), false), ("cookie", with("always"), true)]);
    }
    for (number, (header, condition, is_chosen)) in choices.into_iter().enumerate() {
        let mut route = main.clone();
        route.table.set("id", owner.part_name(&format!("{id}-canary{number}")));
        route.table.set_in("headers", &header.to_ascii_lowercase(), condition);
        if is_chosen {
            route.table.set("service", service.as_str());
        }
        part.routes.push(route);
    }
    let total = canary.number("canary-weight-total").unwrap_or(100).clamp(1, 1_000_000);
    let weight = canary.number("canary-weight").unwrap_or(0).min(total);
    if weight > 0 {
        let own = main.table.take(&["service"]).entries.remove(0).value;
        main.table.set("split", json!([{ "service": own, "weight": total - weight }, { "service": service, "weight": weight }]));
    }
}
