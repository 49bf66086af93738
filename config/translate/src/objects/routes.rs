//! Translates Gateway API routes: attaches them to Gateway listeners, turns their rules into routes
//! or tunnels, and computes their status.

mod filters;
pub(super) mod matches;
mod rule;

use super::{
    GATEWAY_GROUP, ObjectKey, ObjectKind,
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
    unknown_fields::{UnknownFields, item_path},
};
use rule::RuleTranslation;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The listening sockets of one Gateway that share one translation of a route's rules.
struct SocketGroup<'a> {
    gateway: &'a GatewayFacts,
    /// Empty if the Gateway does not serve the route; see [`Self::without_sockets`].
    sockets: Vec<String>,
    /// The port of the first socket. Only redirects read it and `is_tls`, and a route with a
    /// redirect has one group for each socket.
    port: u16,
    is_tls: bool,
    tunnel_tls: TunnelTls,
    /// The hosts that the route has on these sockets. An empty string stands for all hosts.
    hosts: BTreeSet<String>,
}

/// What a listener does with the TLS of a tunnel's connections.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct TunnelTls {
    is_passthrough: bool,
    sees_client_certificates: bool,
}

/// A socket by its name. Listeners that treat TLS differently count as separate sockets.
type Socket<'a> = (&'a str, TunnelTls);

/// The hosts that a route has on one listening socket, through all listeners that share it.
struct SocketHosts<'a> {
    gateway: &'a GatewayFacts,
    port: u16,
    is_tls: bool,
    hosts: BTreeSet<String>,
}

/// The unresolved references and invalid rules of a Gateway API route, at one Gateway.
#[derive(Default)]
struct RuleProblems {
    unresolved: Option<Problem>,
    /// Why each invalid rule cannot be served, by the rule's index.
    invalid: BTreeMap<usize, String>,
}

/// An entry of `parents` in the status of a route.
struct ParentEntry<'a> {
    reference: ParentRef,
    gateway: &'a GatewayFacts,
    /// Why the parent does not accept the route.
    refused: Option<Problem>,
}

/// A listener that a route attaches to.
struct Attachment<'a> {
    /// The Gateway or ListenerSet that has the listener.
    parent_key: ObjectKey,
    gateway: &'a GatewayFacts,
    listener: &'a Listener,
    /// The index of the listener in its parent.
    position: usize,
    /// The hosts that the route and the listener have in common.
    hosts: Vec<String>,
}

/// The parents of a route, and their listeners that it attaches to.
#[derive(Default)]
struct Parents<'a> {
    entries: Vec<ParentEntry<'a>>,
    attachments: Vec<Attachment<'a>>,
    /// The positions in `parentRefs` of the parents that are not shoal's.
    foreign: Vec<usize>,
    /// Whether a parent may be missing only because the API server refuses to list its kind.
    has_unknown: bool,
}

/// Translates a Gateway API route. `controller` is the name under which shoal writes its status.
pub(super) fn translate(route: &Body, controller: &str, cx: &Context<'_>) -> Outcome {
    let mut outcome = Outcome::default();
    let Some(spec) = cx.readable(route.spec::<RouteSpec>()) else {
        return outcome;
    };
    let spec = spec.reduced_to(route.key.kind);
    let any_path = [Rule::default()];
    let rules = match spec.rules.as_deref() {
        // A tunnel without backends still has to keep its hosts from other routes.
        Some([]) if route.key.kind.is_tunnel_route() => &any_path,
        written => written.unwrap_or(&any_path),
    };

    let parents = Parents::find(&route.key, &spec, cx);
    outcome.attached = parents.attached_listeners();

    // A TCPRoute has no hosts. Its listener goes to the oldest route.
    if !cx.inputs.settings.shared_hosts && route.key.kind != ObjectKind::TcpRoute {
        outcome.claims = host_claims(&route.key, rules, &parents.attachments);
    }

    let groups = socket_groups(&parents, rules);
    let unknown = parents.unknown_fields(route, &spec, cx);
    let problems = translate_rules(route, rules, &unknown, &groups, &mut outcome, cx);

    let mut statuses = Vec::new();
    for parent in parents.entries {
        let conditions = problems[&parent.gateway.key].conditions(parent.refused, rules.len(), cx);
        statuses.push(json!({
            "parentRef": parent.reference,
            "controllerName": controller,
            "conditions": conditions,
        }));
    }

    // A status that lacks an unknown parent would remove the entry for it, so none is written.
    if !parents.has_unknown {
        outcome.status = Some(json!({ "parents": statuses }).to_string().into());
    }

    outcome
}

/// Translates each rule for each group of sockets, and adds the configuration to `outcome`. Returns
/// the problems of the rules at each Gateway that has a group.
fn translate_rules<'a>(
    body: &Body,
    rules: &[Rule],
    unknown: &UnknownFields,
    groups: &[SocketGroup<'a>],
    outcome: &mut Outcome,
    cx: &Context<'_>,
) -> BTreeMap<&'a ObjectKey, RuleProblems> {
    let route = &body.key;
    let route_settings = body.settings_name();
    let mut by_gateway = BTreeMap::new();
    let mut route_counts = vec![0; rules.len()];
    for group in groups {
        let problems = by_gateway.entry(&group.gateway.key).or_default();
        for (position, rule) in rules.iter().enumerate() {
            let translation = RuleTranslation {
                route,
                route_settings: route_settings.as_deref(),
                rule,
                position,
                unknown: unknown.affecting(&item_path(&[("rules", position)])),
                group,
                problems,
                outcome,
                cx,
            };

            if route.kind.is_tunnel_route() {
                translation.run_as_tunnel(rules.len(), &mut route_counts[position]);
            } else {
                translation.run(&mut route_counts[position]);
            }
        }
    }

    by_gateway
}

impl<'a> Parents<'a> {
    /// Looks up the parents that a route names, and attaches it to their listeners.
    fn find(route: &ObjectKey, spec: &RouteSpec, cx: &Context<'a>) -> Self {
        let mut parents = Self::default();
        for (position, reference) in spec.parent_refs.iter().enumerate() {
            let Some(key) = reference.key(&route.namespace) else {
                parents.foreign.push(position);
                continue;
            };
            let Some(parent) = cx.parent(&key) else {
                parents.foreign.push(position);
                parents.has_unknown |= cx.is_unknown(key.kind, &key.namespace);
                continue;
            };

            let refused = match attach(reference, &key, parent, route, spec, cx) {
                Ok(attachments) => {
                    parents.attachments.extend(attachments);
                    None
                }
                Err(problem) => Some(problem),
            };
            parents.add_entry(reference, &key, &parent.gateway, refused);
        }

        parents
    }

    /// Returns the unknown fields of the route, without those that are for other controllers.
    fn unknown_fields(&self, route: &Body, spec: &RouteSpec, cx: &Context<'_>) -> UnknownFields {
        if self.entries.is_empty() {
            return UnknownFields::default();
        }

        let mut unknown = UnknownFields::find(route, spec, cx);
        for &position in &self.foreign {
            unknown.remove_inside(&item_path(&[("parentRefs", position)]));
        }

        unknown
    }

    /// Adds the status entry for a reference to the parent `key`, unless the route repeats it. The
    /// entry spells out the group and the kind, which a reference may leave to their defaults.
    fn add_entry(
        &mut self,
        reference: &ParentRef,
        key: &ObjectKey,
        gateway: &'a GatewayFacts,
        refused: Option<Problem>,
    ) {
        let reference = ParentRef {
            group: Some(GATEWAY_GROUP.into()),
            kind: Some(key.kind.name().into()),
            ..reference.clone()
        };

        let is_repeated = self
            .entries
            .iter()
            .any(|earlier| earlier.reference == reference);
        if !is_repeated {
            self.entries.push(ParentEntry {
                reference,
                gateway,
                refused,
            });
        }
    }

    /// Returns each listener that the route attaches to once, as its parent and its index there.
    fn attached_listeners(&self) -> Vec<(ObjectKey, usize)> {
        let mut listeners: Vec<_> = self
            .attachments
            .iter()
            .map(|attachment| (attachment.parent_key.clone(), attachment.position))
            .collect();
        listeners.sort();
        listeners.dedup();
        listeners
    }
}

fn any_covers(patterns: &[String], host: &str) -> bool {
    patterns.iter().any(|pattern| covers(pattern, host))
}

/// Returns the claims of a route to host names for its namespace, each with its Gateway.
fn host_claims(
    route: &ObjectKey,
    rules: &[Rule],
    attachments: &[Attachment<'_>],
) -> Vec<(ObjectKey, Claim)> {
    let is_acme_solver = !rules.is_empty() && rules.iter().all(matches::is_for_challenges);
    let kind = if is_acme_solver {
        ClaimKind::Challenge
    } else {
        ClaimKind::Routes
    };

    let mut claims = Vec::new();
    for attachment in attachments {
        let gateway = &attachment.gateway.key;

        // cert-manager answers the challenges for a Gateway's certificates with a route in the
        // Gateway's namespace. That route has to be served whichever namespace owns the hosts.
        let is_gateways_solver = is_acme_solver && route.namespace == gateway.namespace;
        if is_gateways_solver || attachment.listener.refused.is_some() {
            continue;
        }

        for claim in attachment.claims(route, kind) {
            let entry = (gateway.clone(), claim);
            if !claims.contains(&entry) {
                claims.push(entry);
            }
        }
    }

    claims
}

impl Attachment<'_> {
    /// Returns the claims of `route` to its hosts on this listener.
    ///
    /// Say that a route for `a.example.com` attaches to the listener `*.example.com`, and there is
    /// a listener `a.example.com`, too:
    ///
    /// - If that is the Gateway's, it gets the host's requests, so the route claims nothing.
    /// - If it is of a ListenerSet in another namespace, the route claims the host as the
    ///   ListenerSet does, and the two claims decide which gets it.
    fn claims(&self, route: &ObjectKey, kind: ClaimKind) -> Vec<Claim> {
        // A ListenerSet outside the Gateway's namespace has claimed its host at the Gateway
        // already, so its routes compete only with each other.
        let scope = if self.listener.is_delegated {
            scope_of(&self.parent_key)
        } else {
            scope_of(&self.gateway.key)
        };

        self.hosts
            .iter()
            .filter(|host| !any_covers(&self.listener.narrower_of_gateway, host))
            .map(|host| Claim {
                scope: scope.clone(),
                host: host.clone(),
                namespace: route.namespace.clone(),
                kind,
            })
            .collect()
    }
}

/// Returns the listeners of one parent that a route attaches to, or why there are none.
fn attach<'a>(
    reference: &ParentRef,
    key: &ObjectKey,
    parent: &'a Parent,
    route: &ObjectKey,
    spec: &RouteSpec,
    cx: &Context<'_>,
) -> Result<Vec<Attachment<'a>>, Problem> {
    let mut listeners: Vec<_> = parent.listeners.iter().enumerate().collect();
    listeners.retain(|(_, listener)| selects(reference, listener));
    if listeners.is_empty() {
        let message = format!("{key} has no matching listener");
        return Err(Problem::new(Reason::NoMatchingParent, message));
    }

    listeners.retain(|(_, listener)| {
        let rule = &listener.namespaces;
        listener.kinds.contains(&route.kind)
            && is_admitted(
                rule,
                FromNamespaces::Same,
                &key.namespace,
                &route.namespace,
                cx,
            )
    });
    if listeners.is_empty() {
        let message =
            format!("`allowedRoutes` on {key} does not allow this route kind from this namespace");
        return Err(Problem::new(Reason::NotAllowedByListeners, message));
    }

    if route.kind == ObjectKind::TlsRoute && spec.hostnames.is_empty() {
        listeners
            .retain(|(_, listener)| !listener.hostname.is_empty() || !listener.is_beside_https);
        if listeners.is_empty() {
            let message = "a TLSRoute needs `hostnames` on a port that it shares with HTTPS";
            return Err(Problem::new(Reason::NoMatchingListenerHostname, message));
        }
    }

    let mut attachments = Vec::new();
    for (position, listener) in listeners {
        let hosts = common_hosts(&spec.hostnames, &listener.hostname);
        if !hosts.is_empty() {
            attachments.push(Attachment {
                parent_key: key.clone(),
                gateway: &parent.gateway,
                listener,
                position,
                hosts,
            });
        }
    }
    if attachments.is_empty() {
        let message = format!("no listener on {key} matches the route's `hostnames`");
        return Err(Problem::new(Reason::NoMatchingListenerHostname, message));
    }

    Ok(attachments)
}

fn selects(reference: &ParentRef, listener: &Listener) -> bool {
    let section = reference.section_name.as_ref();
    section.is_none_or(|name| *name == listener.name)
        && reference.port.is_none_or(|port| port == listener.port)
}

/// Intersects the host patterns of a route with that of a listener. A route that names no host has
/// all of them.
fn common_hosts(route_hosts: &[String], listener_host: &str) -> Vec<String> {
    let any_host = [String::new()];
    let route_hosts = if route_hosts.is_empty() {
        &any_host
    } else {
        route_hosts
    };

    let mut common = Vec::new();
    for host in route_hosts {
        if covers(listener_host, host) {
            common.push(host.clone());
        } else if covers(host, listener_host) {
            common.push(listener_host.to_string());
        }
    }

    common
}

/// Returns the groups of sockets for which the rules are translated. Sockets of one Gateway with
/// the same hosts form one group, unless a rule redirects, which depends on the port.
fn socket_groups<'a>(parents: &Parents<'a>, rules: &[Rule]) -> Vec<SocketGroup<'a>> {
    let redirects = rules
        .iter()
        .flat_map(|rule| &rule.filters)
        .any(|filter| filter.r#type == "RequestRedirect");

    let mut groups = Vec::<SocketGroup<'a>>::new();
    for (socket, served) in hosts_by_socket(&parents.attachments) {
        if served.hosts.is_empty() {
            continue;
        }

        let (name, tunnel_tls) = socket;
        let alike = groups.iter_mut().find(|group| {
            group.gateway.key == served.gateway.key
                && group.hosts == served.hosts
                && group.tunnel_tls == tunnel_tls
        });
        match alike {
            Some(group) if !redirects => group.sockets.push(name.into()),
            _ => groups.push(SocketGroup::from_socket(socket, served)),
        }
    }

    for ParentEntry { gateway, .. } in &parents.entries {
        if groups.iter().all(|group| group.gateway.key != gateway.key) {
            groups.push(SocketGroup::without_sockets(gateway));
        }
    }

    groups
}

/// Returns the hosts that a route has on each socket: those of its attachments, except the ones
/// that a more specific listener has.
fn hosts_by_socket<'a>(attachments: &[Attachment<'a>]) -> BTreeMap<Socket<'a>, SocketHosts<'a>> {
    let mut by_socket = BTreeMap::new();
    for attachment in attachments {
        let listener = attachment.listener;
        let Some(socket) = listener.socket.as_deref() else {
            continue;
        };

        let socket = (socket, TunnelTls::from_listener(listener));
        let served = by_socket.entry(socket).or_insert_with(|| SocketHosts {
            gateway: attachment.gateway,
            port: listener.port,
            is_tls: listener.is_tls,
            hosts: BTreeSet::new(),
        });
        for host in &attachment.hosts {
            if !any_covers(&listener.narrower, host) {
                served.hosts.insert(host.clone());
            }
        }
    }

    by_socket
}

impl TunnelTls {
    /// Returns the default for a listener of HTTP, so that its routes are shared between sockets.
    fn from_listener(listener: &Listener) -> Self {
        let has_tunnels = listener.tunnel_kind().is_some();
        Self {
            is_passthrough: listener.is_passthrough,
            sees_client_certificates: has_tunnels && listener.sees_client_certificates(),
        }
    }
}

impl<'a> SocketGroup<'a> {
    fn from_socket((name, tunnel_tls): Socket<'_>, served: SocketHosts<'a>) -> Self {
        Self {
            gateway: served.gateway,
            sockets: vec![name.into()],
            tunnel_tls,
            port: served.port,
            is_tls: served.is_tls,
            hosts: served.hosts,
        }
    }

    /// Returns the group for a Gateway that does not serve the route. It yields no routes, but the
    /// references of the rules are resolved there too, for the status and for the
    /// BackendTLSPolicies.
    fn without_sockets(gateway: &'a GatewayFacts) -> Self {
        Self {
            gateway,
            sockets: Vec::new(),
            port: 0,
            is_tls: false,
            tunnel_tls: TunnelTls::default(),
            hosts: BTreeSet::new(),
        }
    }
}

impl RuleProblems {
    /// Returns the route's conditions at one parent, and reports its problems as Events.
    fn conditions(
        &self,
        mut refused: Option<Problem>,
        rule_count: usize,
        cx: &Context<'_>,
    ) -> Vec<Value> {
        let invalid = self
            .invalid
            .iter()
            .map(|(position, why)| format!("Dropped Rule {position}: {why}"))
            .collect::<Vec<_>>()
            .join("; ");

        let are_all_invalid = !invalid.is_empty() && self.invalid.len() == rule_count;
        if refused.is_none() && are_all_invalid {
            refused = Some(Problem::new(Reason::UnsupportedValue, invalid.clone()));
        }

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
        let accepted = holds_unless("Accepted", Some(problem));

        // `RuleProblems::conditions` puts `ResolvedRefs` second.
        let resolved_refs = &parent["conditions"][1];
        parent["conditions"] = json!([accepted, resolved_refs]);
    }

    status.to_string()
}
