//! HTTPRoutes and GRPCRoutes: where they attach, what their rules become, and their status.

mod filters;
pub(super) mod matches;
mod rule;

use super::{
    ObjectKey, ObjectKind,
    context::Context,
    gateways::{GatewayFacts, Listener, Parent, covers, is_admitted},
    items,
    object::{Body, GATEWAY_GROUP},
    status::{Problem, condition, holds_unless},
    text, text_or, texts,
    translator::Outcome,
};
use crate::ColdSort as _;
use rule::RuleTranslation;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Sockets of one Gateway on which a route is the same.
struct Place<'a> {
    gateway: &'a GatewayFacts,
    sockets: Vec<String>,
    /// Of the first socket.
    port: u16,
    is_tls: bool,
    /// An empty one stands for all.
    hosts: BTreeSet<String>,
}

/// What is wrong with the rules of a route, at one Gateway.
#[derive(Default)]
struct RuleProblems {
    unresolved: Option<Problem>,
    /// By the position of the rule.
    invalid: BTreeMap<usize, String>,
}

pub(super) fn translate(route: &Body, controller: &str, cx: &Context<'_>) -> Outcome {
    let spec = route.value()["spec"].take();
    let mut outcome = Outcome::default();
    let mut parents = Vec::<(Value, &GatewayFacts, Option<Problem>)>::new();
    let mut sockets = BTreeMap::<&str, Place<'_>>::new();
    for written in items(&spec["parentRefs"]) {
        let Some((key, parent)) = parent_of(written, route, cx) else { continue };
        let attached = attach(written, (&key, parent), route, &spec, cx);
        for (position, hosts) in attached.iter().flatten() {
            outcome.attached.push((key.clone(), *position));
            let Listener { socket: Some(socket), port, is_tls, narrower, .. } = &parent.listeners[*position] else { continue };
            let new =
                || Place { gateway: &parent.gateway, sockets: vec![socket.clone()], port: *port, is_tls: *is_tls, hosts: BTreeSet::new() };
            let own = hosts.iter().filter(|host| !narrower.iter().any(|other| covers(other, host)));
            sockets.entry(socket).or_insert_with(new).hosts.extend(own.cloned());
        }
        let mut reference = written.clone();
        (reference["group"], reference["kind"]) = (GATEWAY_GROUP.into(), key.kind.name().into());
        if parents.iter().all(|(earlier, ..)| *earlier != reference) {
            parents.push((reference, &*parent.gateway, attached.err()));
        }
    }
    outcome.attached.cold_sort();
    outcome.attached.dedup();

    let any_path = [json!({})];
    let rules = if spec["rules"].is_null() { &any_path[..] } else { items(&spec["rules"]) };
    let mut problems = BTreeMap::<&ObjectKey, RuleProblems>::new();
    let mut tables = vec![0; rules.len()];
    let mut places = joined(sockets.into_values().filter(|place| !place.hosts.is_empty()), rules);
    // What a rule names is resolved also where it is not served, for the status and for the policies.
    for (_, gateway, _) in &parents {
        if places.iter().all(|place| place.gateway.key != gateway.key) {
            places.push(Place { gateway, sockets: Vec::new(), port: 0, is_tls: false, hosts: BTreeSet::new() });
        }
    }
    for place in &places {
        let problems = problems.entry(&place.gateway.key).or_default();
        for (position, rule) in rules.iter().enumerate() {
            let translation = RuleTranslation { route: &route.key, rule, position, place, problems, outcome: &mut outcome, cx };
            translation.run(&mut tables[position]);
        }
    }
    let entry = |(reference, gateway, refused): (Value, &GatewayFacts, Option<Problem>)| json!({ "parentRef": reference, "controllerName": controller, "conditions": problems[&gateway.key].conditions(refused, rules.len(), cx) });
    outcome.status = Some(json!({ "parents": parents.into_iter().map(entry).collect::<Value>() }).to_string().into());
    outcome
}

/// `None` if the parent is not one of the class.
fn parent_of<'a>(written: &Value, route: &Body, cx: &Context<'a>) -> Option<(ObjectKey, &'a Parent)> {
    let kinds = [ObjectKind::Gateway, ObjectKind::ListenerSet];
    let kind = kinds.into_iter().find(|kind| kind.name() == text_or(&written["kind"], "Gateway"))?;
    let key = ObjectKey::new(kind, text_or(&written["namespace"], &route.key.namespace), text(&written["name"]));
    let parent = cx.parent(&key).filter(|_| text_or(&written["group"], GATEWAY_GROUP) == GATEWAY_GROUP)?;
    Some((key, parent))
}

/// The listeners that take the route, by their positions, each with the hosts that both have.
fn attach(
    written: &Value,
    (key, parent): (&ObjectKey, &Parent),
    route: &Body,
    spec: &Value,
    cx: &Context<'_>,
) -> Result<Vec<(usize, Vec<String>)>, Problem> {
    let mut listeners: Vec<_> = parent.listeners.iter().enumerate().collect();
    listeners.retain(|(_, it)| {
        text_or(&written["sectionName"], &it.name) == it.name && (written["port"].is_null() || written["port"] == it.port)
    });
    if listeners.is_empty() {
        return Err(Problem::new("NoMatchingParent", format!("{key} has no such listener")));
    }
    listeners.retain(|(_, it)| {
        it.kinds.contains(&route.key.kind) && is_admitted(&it.namespaces, "Same", &key.namespace, &route.key.namespace, cx)
    });
    if listeners.is_empty() {
        return Err(Problem::new(
            "NotAllowedByListeners",
            format!("`allowedRoutes` of {key} does not admit this kind from this namespace"),
        ));
    }
    let mut hosts: Vec<&str> = texts(&spec["hostnames"]).collect();
    if hosts.is_empty() {
        hosts.push("");
    }
    let common = |listener: &Listener, host: &str| match (covers(&listener.hostname, host), covers(host, &listener.hostname)) {
        (true, _) => Some(host.to_string()),
        (false, true) => Some(listener.hostname.clone()),
        (false, false) => None,
    };
    let with_hosts =
        listeners.into_iter().map(|(position, it)| (position, hosts.iter().filter_map(|host| common(it, host)).collect::<Vec<_>>()));
    let with_hosts: Vec<_> = with_hosts.filter(|(_, hosts)| !hosts.is_empty()).collect();
    if with_hosts.is_empty() {
        return Err(Problem::new("NoMatchingListenerHostname", format!("no listener of {key} has one of these `hostnames`")));
    }
    Ok(with_hosts)
}

/// Makes one place of the sockets that have the same hosts, unless a redirect depends on their ports.
fn joined<'a>(places: impl Iterator<Item = Place<'a>>, rules: &[Value]) -> Vec<Place<'a>> {
    let redirects = rules.iter().flat_map(|rule| items(&rule["filters"])).any(|filter| filter["type"] == "RequestRedirect");
    let mut joined = Vec::<Place<'a>>::new();
    for place in places {
        match joined.iter_mut().find(|other| !redirects && other.gateway.key == place.gateway.key && other.hosts == place.hosts) {
            Some(other) => other.sockets.extend(place.sockets),
            None => joined.push(place),
        }
    }
    joined
}

impl RuleProblems {
    fn conditions(&self, refused: Option<Problem>, rules: usize, cx: &Context<'_>) -> Vec<Value> {
        let invalid = self.invalid.iter().map(|(position, why)| format!("Dropped Rule {position}: {why}")).collect::<Vec<_>>().join("; ");
        let are_all_invalid = !invalid.is_empty() && self.invalid.len() == rules;
        let refused = refused.or_else(|| are_all_invalid.then(|| Problem::new("UnsupportedValue", invalid.clone())));
        let mut conditions = vec![holds_unless("Accepted", refused.as_ref()), holds_unless("ResolvedRefs", self.unresolved.as_ref())];
        if refused.is_none() && !invalid.is_empty() {
            conditions.push(condition("PartiallyInvalid", true, "UnsupportedValue", &invalid));
            cx.note("UnsupportedValue", invalid);
        }
        refused.iter().chain(&self.unresolved).for_each(|problem| cx.note(problem.reason, problem.message.clone()));
        conditions
    }
}

/// The status of a route that is not served although its parents would take it.
pub(super) fn refused_status(status: &str, problem: &Problem) -> String {
    let mut status: Value = serde_json::from_str(status).unwrap_or_default();
    for parent in status["parents"].as_array_mut().into_iter().flatten() {
        parent["conditions"] = json!([holds_unless("Accepted", Some(problem)), parent["conditions"][1]]);
    }
    status.to_string()
}
