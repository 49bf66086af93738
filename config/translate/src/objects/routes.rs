//! Translates HTTPRoutes and GRPCRoutes: attaches them to Gateway listeners, turns their rules into
//! routes, and computes their status.

mod filters;
pub(super) mod matches;
mod rule;

use super::{
    GATEWAY_GROUP, ObjectKey,
    context::Context,
    gateways::{GatewayFacts, Listener, Parent, covers, is_admitted, scope_of},
    object::Body,
    owners::{Claim, ClaimKind},
    problem::{Problem, Reason},
    specs::{
        gateway::FromNamespaces,
        route::{ParentRef, RouteSpec, Rule},
    },
    status::{condition, holds_unless},
    translator::Outcome,
};
use rule::RuleTranslation;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// A group of listening sockets of one Gateway on which a route has the same hosts and translation.
struct Place<'a> {
    gateway: &'a GatewayFacts,
    sockets: Vec<String>,
    /// The port of the first listening socket in this group of a Gateway's sockets.
    port: u16,
    is_tls: bool,
    /// The hosts that the route has on these sockets. An empty string stands for all hosts.
    hosts: BTreeSet<String>,
}

/// The unresolved references and invalid rules of a Gateway API route, at one Gateway.
#[derive(Default)]
struct RuleProblems {
    unresolved: Option<Problem>,
    /// Why each invalid rule cannot be served, by the rule's index.
    invalid: BTreeMap<usize, String>,
}

pub(super) fn translate(route: &Body, controller: &str, cx: &Context<'_>) -> Outcome {
    let mut outcome = Outcome::default();
    let Some(spec) = cx.readable(route.spec::<RouteSpec>()) else {
        return outcome;
    };

    let any_path = [Rule::default()];
    let rules = spec.rules.as_deref().unwrap_or(&any_path);
    let is_solver = !rules.is_empty() && rules.iter().all(matches::is_for_challenges);
    let mut parents = Vec::<(ParentRef, &GatewayFacts, Option<Problem>)>::new();
    let mut sockets = BTreeMap::<&str, Place<'_>>::new();
    let mut knows_all_parents = true;
    for written in &spec.parent_refs {
        let Some(key) = written.key(&route.key.namespace) else {
            continue;
        };
        let Some(parent) = cx.parent(&key) else {
            knows_all_parents &= !cx.is_unknown(key.kind, &key.namespace);
            continue;
        };

        let attached = attach(written, (&key, parent), route, &spec, cx);
        for (position, hosts) in attached.iter().flatten() {
            outcome.attached.push((key.clone(), *position));

            // cert-manager answers for the Gateway's certificates from the Gateway's namespace,
            // whichever namespace owns the hosts.
            if !(cx.inputs.settings.shared_hosts
                || is_solver && route.key.namespace == parent.gateway.key.namespace)
            {
                let kind = if is_solver {
                    ClaimKind::Challenge
                } else {
                    ClaimKind::Routes
                };

                claim_hosts(
                    (&route.key, kind),
                    hosts,
                    (&key, parent, &parent.listeners[*position]),
                    &mut outcome,
                );
            }

            let Listener {
                socket: Some(socket),
                port,
                is_tls,
                narrower,
                ..
            } = &parent.listeners[*position]
            else {
                continue;
            };

            let new = || Place {
                gateway: &parent.gateway,
                sockets: vec![socket.clone()],
                port: *port,
                is_tls: *is_tls,
                hosts: BTreeSet::new(),
            };

            let own = hosts
                .iter()
                .filter(|host| !narrower.iter().any(|other| covers(other, host)));
            sockets
                .entry(socket)
                .or_insert_with(new)
                .hosts
                .extend(own.cloned());
        }

        let reference = ParentRef {
            group: Some(GATEWAY_GROUP.into()),
            kind: Some(key.kind.name().into()),
            ..written.clone()
        };
        if parents.iter().all(|(earlier, ..)| *earlier != reference) {
            parents.push((reference, &*parent.gateway, attached.err()));
        }
    }

    outcome.attached.sort();
    outcome.attached.dedup();

    let mut problems = BTreeMap::<&ObjectKey, RuleProblems>::new();
    let mut tables = vec![0; rules.len()];
    let mut places = joined(
        sockets
            .into_values()
            .filter(|place| !place.hosts.is_empty()),
        rules,
    );

    // What a rule names is resolved also where it is not served, for the status and for the
    // policies.
    for (_, gateway, _) in &parents {
        if places.iter().all(|place| place.gateway.key != gateway.key) {
            places.push(Place {
                gateway,
                sockets: Vec::new(),
                port: 0,
                is_tls: false,
                hosts: BTreeSet::new(),
            });
        }
    }

    for place in &places {
        let problems = problems.entry(&place.gateway.key).or_default();
        for (position, rule) in rules.iter().enumerate() {
            let translation = RuleTranslation {
                route: &route.key,
                rule,
                position,
                place,
                problems,
                outcome: &mut outcome,
                cx,
            };
            translation.run(&mut tables[position]);
        }
    }

    let entry = |(reference, gateway, refused): (ParentRef, &GatewayFacts, Option<Problem>)| {
        let conditions = problems[&gateway.key].conditions(refused, rules.len(), cx);
        json!({ "parentRef": reference, "controllerName": controller, "conditions": conditions })
    };

    let status = json!({ "parents": parents.into_iter().map(entry).collect::<Value>() });
    outcome.status = knows_all_parents.then(|| status.to_string().into());
    outcome
}

/// Records the host names that a Gateway API route claims for its namespace. The route also claims
/// a host for which a ListenerSet outside the Gateway's namespace has a more specific listener: the
/// two claims then decide which gets the host.
fn claim_hosts(
    (route, kind): (&ObjectKey, ClaimKind),
    hosts: &[String],
    (key, parent, listener): (&ObjectKey, &Parent, &Listener),
    outcome: &mut Outcome,
) {
    if listener.refused.is_some() {
        return;
    }

    let gateway = &parent.gateway.key;
    let scope = scope_of(if listener.is_of_team { key } else { gateway });
    for host in hosts.iter().filter(|host| {
        !listener
            .narrower_of_gateway
            .iter()
            .any(|other| covers(other, host))
    }) {
        let claim = (
            gateway.clone(),
            Claim {
                scope: scope.clone(),
                host: host.clone(),
                namespace: route.namespace.clone(),
                kind,
            },
        );
        if !outcome.claims.contains(&claim) {
            outcome.claims.push(claim);
        }
    }
}

/// Returns the indexes of the listeners that a route attaches to, each with the hosts that it has
/// in common with the route.
fn attach(
    written: &ParentRef,
    (key, parent): (&ObjectKey, &Parent),
    route: &Body,
    spec: &RouteSpec,
    cx: &Context<'_>,
) -> Result<Vec<(usize, Vec<String>)>, Problem> {
    let mut listeners: Vec<_> = parent.listeners.iter().enumerate().collect();
    listeners.retain(|(_, it)| {
        written
            .section_name
            .as_ref()
            .is_none_or(|name| *name == it.name)
            && written.port.is_none_or(|port| port == it.port)
    });

    if listeners.is_empty() {
        return Err(Problem::new(
            Reason::NoMatchingParent,
            format!("{key} has no such listener"),
        ));
    }

    listeners.retain(|(_, it)| {
        it.kinds.contains(&route.key.kind)
            && is_admitted(
                &it.namespaces,
                FromNamespaces::Same,
                &key.namespace,
                &route.key.namespace,
                cx,
            )
    });

    if listeners.is_empty() {
        return Err(Problem::new(
            Reason::NotAllowedByListeners,
            format!("`allowedRoutes` of {key} does not admit this kind from this namespace"),
        ));
    }

    let mut hosts: Vec<&str> = spec.hostnames.iter().map(String::as_str).collect();
    if hosts.is_empty() {
        hosts.push("");
    }

    let common = |listener: &Listener, host: &str| match (
        covers(&listener.hostname, host),
        covers(host, &listener.hostname),
    ) {
        (true, _) => Some(host.to_string()),
        (false, true) => Some(listener.hostname.clone()),
        (false, false) => None,
    };

    let with_hosts = listeners.into_iter().map(|(position, it)| {
        (
            position,
            hosts
                .iter()
                .filter_map(|host| common(it, host))
                .collect::<Vec<_>>(),
        )
    });

    let with_hosts: Vec<_> = with_hosts.filter(|(_, hosts)| !hosts.is_empty()).collect();
    if with_hosts.is_empty() {
        return Err(Problem::new(
            Reason::NoMatchingListenerHostname,
            format!("no listener of {key} has one of these `hostnames`"),
        ));
    }

    Ok(with_hosts)
}

/// Merges the socket groups of one Gateway that have the same hosts, unless a rule redirects, which
/// depends on the port.
fn joined<'a>(places: impl Iterator<Item = Place<'a>>, rules: &[Rule]) -> Vec<Place<'a>> {
    let redirects = rules
        .iter()
        .flat_map(|rule| &rule.filters)
        .any(|filter| filter.r#type == "RequestRedirect");

    let mut joined = Vec::<Place<'a>>::new();
    for place in places {
        match joined.iter_mut().find(|other| {
            !redirects && other.gateway.key == place.gateway.key && other.hosts == place.hosts
        }) {
            Some(other) => other.sockets.extend(place.sockets),
            None => joined.push(place),
        }
    }

    joined
}

impl RuleProblems {
    fn conditions(&self, refused: Option<Problem>, rules: usize, cx: &Context<'_>) -> Vec<Value> {
        let invalid = self
            .invalid
            .iter()
            .map(|(position, why)| format!("Dropped Rule {position}: {why}"))
            .collect::<Vec<_>>()
            .join("; ");

        let are_all_invalid = !invalid.is_empty() && self.invalid.len() == rules;
        let refused = refused.or_else(|| {
            are_all_invalid.then(|| Problem::new(Reason::UnsupportedValue, invalid.clone()))
        });
        let mut conditions = vec![
            holds_unless("Accepted", refused.as_ref()),
            holds_unless("ResolvedRefs", self.unresolved.as_ref()),
        ];

        if refused.is_none() && !invalid.is_empty() {
            conditions.push(condition(
                "PartiallyInvalid",
                true,
                "UnsupportedValue",
                &invalid,
            ));
            cx.note(Reason::UnsupportedValue, invalid);
        }

        for problem in refused.iter().chain(&self.unresolved) {
            cx.note(problem.reason, problem.message.clone());
        }

        conditions
    }
}

/// Returns the Kubernetes status of a Gateway API route that is not served although its parents
/// would accept it.
pub(super) fn refused_status(status: &str, problem: &Problem) -> String {
    let mut status: Value = serde_json::from_str(status).unwrap_or_default();
    for parent in status["parents"].as_array_mut().into_iter().flatten() {
        parent["conditions"] = json!([
            holds_unless("Accepted", Some(problem)),
            parent["conditions"][1]
        ]);
    }

    status.to_string()
}
