//! Translates Kubernetes Gateways and ListenerSets: determines their listeners, the sockets that
//! serve those listeners, and their status.
//!
//! *Listener* has the meaning of Gateway API here: a port with a protocol and a host name. A
//! listener of shoal's configuration is called a *socket*. One socket serves all listeners that a
//! Gateway has on a port.

mod listeners;
mod service;

pub(super) use listeners::{Listener, covers, is_admitted};
pub(super) use service::{PortHistory, addresses_of, service_patch};

use super::{
    ObjectKey, ObjectKind,
    context::{Context, Dependency},
    error::SettingsError,
    fingerprint,
    object::Body,
    owners::{Claim, ClaimKind, owner_text},
    part::{BuiltPart, LAST_PRIORITY, PartDraft, RouteDraft, ServiceDraft},
    problem::{Problem, Reason},
    settings::Settings,
    specs::{
        Reference,
        gateway::{ClassSpec, FromNamespaces, GatewaySpec, ListenerSetSpec},
    },
    status::{condition, holds_unless},
    table::Table,
    text,
    unknown_fields::UnknownFields,
};
use config::{
    ClientAuth, GatewayApiSettings, HostCertificates, HostPattern, ListenerConfig, ListenerName,
    ListenerTls, RouteRefusal, documents::ObjectFiles,
};
use listeners::{ListenerGroup, ListenersByPort};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use service::{GatewayServices, ServiceState};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

/// The Gateway API features that shoal supports, sorted as the specification requires.
#[rustfmt::skip]
const FEATURES: [&str; 43] = [
    "BackendTLSPolicy", "BackendTLSPolicySANValidation", "GRPCRoute", "GRPCRouteNamedRouteRule",
    "Gateway", "GatewayAddressEmpty", "GatewayBackendClientCertificate",
    "GatewayFrontendClientCertificateValidation", "GatewayHTTPListenerIsolation",
    "GatewayHTTPSListenerDetectMisdirectedRequests", "GatewayPort8080", "GatewayStaticAddresses",
    "HTTPRoute", "HTTPRoute303RedirectStatusCode", "HTTPRoute307RedirectStatusCode",
    "HTTPRoute308RedirectStatusCode", "HTTPRouteBackendProtocolH2C",
    "HTTPRouteBackendProtocolWebSocket", "HTTPRouteBackendRequestHeaderModification",
    "HTTPRouteBackendTimeout", "HTTPRouteCORS", "HTTPRouteDestinationPortMatching",
    "HTTPRouteHostRewrite", "HTTPRouteMethodMatching", "HTTPRouteNamedRouteRule",
    "HTTPRouteParentRefPort", "HTTPRoutePathRedirect", "HTTPRoutePathRewrite",
    "HTTPRoutePortRedirect", "HTTPRouteQueryParamMatching", "HTTPRouteRequestMirror",
    "HTTPRouteRequestMultipleMirrors", "HTTPRouteRequestPercentageMirror",
    "HTTPRouteRequestTimeout", "HTTPRouteResponseHeaderModification", "HTTPRouteRetryCodes",
    "HTTPRouteSchemeRedirect", "ListenerSet", "ReferenceGrant", "TCPRoute", "TLSRoute",
    "TLSRouteModeMixed", "TLSRouteModeTerminate",
];

/// A translated Kubernetes Gateway or ListenerSet, to which routes can attach.
#[derive(Clone)]
pub(super) struct Parent {
    pub(super) gateway: Arc<GatewayFacts>,
    pub(super) listeners: Vec<Listener>,
    conditions: Vec<Value>,
    /// The additional status fields of a Gateway: its addresses, and the number of its
    /// ListenerSets.
    more_status: Value,
    /// A value that changes whenever something changes that the routes of this Gateway or
    /// ListenerSet depend on.
    pub(super) stamp: u64,
}

/// The settings of a Kubernetes Gateway that apply to all routes attached to it.
#[derive(Hash)]
pub(super) struct GatewayFacts {
    pub(super) key: ObjectKey,
    /// The name of the ConfigMap with the Gateway's route defaults. With `Err`, the Gateway's
    /// routes refuse all requests.
    pub(super) settings: Result<Option<String>, Problem>,
    /// The Secret with the client certificate that is presented to pods.
    pub(super) client_certificate: Result<Option<ObjectKey>, Problem>,
}

/// The translation of all Kubernetes Gateways of shoal's GatewayClass.
#[derive(Clone, Default)]
pub(super) struct Gateways {
    pub(super) parents: HashMap<ObjectKey, Parent>,
    pub(super) sockets: Vec<Arc<ListenerConfig>>,
    /// The routes that answer 404 for unmatched requests to the hosts of listeners, and the tunnels
    /// that close unmatched connections.
    pub(super) parts: Vec<BuiltPart>,
    pub(super) files: ObjectFiles,
    /// The desired status of the GatewayClass, and the desired Services of the Gateways.
    pub(super) desired: Vec<(ObjectKey, Arc<str>)>,
    /// The host names claimed by ListenerSets outside their Gateway's namespace, each with its
    /// ListenerSet.
    pub(super) claims: Vec<(Arc<Body>, Claim)>,
    /// The problems to report as Kubernetes Events in addition to the status conditions, each with
    /// its object.
    pub(super) notes: Vec<(ObjectKey, Problem)>,
}

/// The host names that were denied to listeners, each with the namespace that already owns the
/// host.
pub(super) type TakenHosts = HashMap<Claim, Arc<str>>;

/// Returns the name of the scope in which the routes of a Gateway or ListenerSet compete for hosts.
pub(super) fn scope_of(parent: &ObjectKey) -> Arc<str> {
    format!(
        "{}/{}/{}",
        parent.kind.name(),
        parent.namespace,
        parent.name
    )
    .into()
}

struct ListenerSet<'a> {
    body: &'a Arc<Body>,
    spec: ListenerSetSpec,
}

impl Gateways {
    /// Translates the Gateways of shoal's classes, with their ListenerSets.
    pub(super) fn resolve(
        settings: &GatewayApiSettings,
        ports: &mut PortHistory,
        taken: &TakenHosts,
        cx: &Context<'_>,
    ) -> Self {
        cx.depend_on(Dependency::GatewayServices);
        let mut resolver = Resolver {
            settings,
            taken,
            cx,
            services: GatewayServices::new(settings, ports, cx.inputs.store),
            result: Self::default(),
        };

        let own_classes = resolver.accept_classes();
        let mut sets = resolver.listener_sets_by_gateway();
        for gateway in cx.all(ObjectKind::Gateway, &Arc::default()) {
            let spec: GatewaySpec = resolver.spec_of(gateway);
            let class = spec.gateway_class_name.as_str();
            if let Some(class_problem) = own_classes.get(class) {
                let sets = sets.remove(&gateway.key).unwrap_or_default();
                resolver.add_gateway(gateway, &spec, class_problem.as_ref(), &sets);
                continue;
            }

            // The Gateway is not shoal's, or its class is missing. The class may have been deleted
            // by accident, so in that case the Gateway keeps its Service, and with it its address.
            let class = ObjectKey::new(ObjectKind::GatewayClass, "", class);
            if cx.get::<Value>(&class).is_none() {
                resolver.services.keep(&gateway.key);
            }
        }

        let mut result = resolver.result;
        result.desired.extend(resolver.services.into_desired());
        result
    }
}

/// Builds [`Gateways`], one Gateway at a time.
struct Resolver<'a, 'c> {
    settings: &'a GatewayApiSettings,
    taken: &'a TakenHosts,
    cx: &'a Context<'c>,
    services: GatewayServices<'a>,
    result: Gateways,
}

impl<'c> Resolver<'_, 'c> {
    /// Records the status of each GatewayClass that names this controller. Returns their names,
    /// each with why its Gateways are closed.
    fn accept_classes(&mut self) -> BTreeMap<&'c str, Option<Problem>> {
        let mut classes = BTreeMap::new();
        for class in self.cx.all(ObjectKind::GatewayClass, &Arc::default()) {
            let spec: ClassSpec = class.spec().unwrap_or_default();
            if spec.controller_name != self.settings.controller() {
                continue;
            }

            let problem = class_problem(class, &spec, self.cx);
            let status = class_status(problem.as_ref()).to_string();
            self.result.desired.push((class.key.clone(), status.into()));

            let of_gateways = problem
                .map(|problem| Problem::new(problem.reason, format!("{}: {problem}", class.key)));
            classes.insert(&*class.key.name, of_gateways);
        }

        classes
    }

    fn listener_sets_by_gateway(&mut self) -> BTreeMap<ObjectKey, Vec<ListenerSet<'c>>> {
        let mut sets = BTreeMap::<_, Vec<_>>::new();
        for body in self.cx.all(ObjectKind::ListenerSet, &Arc::default()) {
            let spec: ListenerSetSpec = self.spec_of(body);
            if let Some(gateway) = spec.parent_ref.key(&body.key.namespace) {
                sets.entry(gateway)
                    .or_default()
                    .push(ListenerSet { body, spec });
            }
        }

        sets
    }

    /// Returns the `spec` of an object. An unreadable one is reported, and counts as empty.
    fn spec_of<T: DeserializeOwned + Default>(&mut self, object: &Body) -> T {
        match object.spec() {
            Ok(spec) => spec,
            Err(why) => {
                let problem = Problem::new(Reason::Unreadable, why.to_string());
                self.result.notes.push((object.key.clone(), problem));
                T::default()
            }
        }
    }

    fn add_gateway(
        &mut self,
        gateway: &Body,
        spec: &GatewaySpec,
        class_problem: Option<&Problem>,
        sets: &[ListenerSet<'_>],
    ) {
        let key = &gateway.key;
        let facts = Arc::new(GatewayFacts::new(key, spec, self.cx));
        let namespaces = &self.settings.namespaces;
        let is_allowed = namespaces.is_empty() || namespaces.contains(&key.namespace);
        let refused = if is_allowed {
            unsupported_address(spec)
        } else {
            let message = format!(
                "Gateways of this class are only allowed in these namespaces: {}",
                namespaces.join(", ")
            );
            Some(Problem::new(Reason::NotAllowed, message))
        };

        let (mut groups, unadmitted) = self.read_listeners(key, spec, sets);
        let unknown = UnknownFields::find(gateway, spec, self.cx);
        groups[0].block_unknown(&unknown);

        // A closed Gateway keeps its ports, and so its Service and its address.
        let closed = unknown.outside("listeners").or(class_problem.cloned());
        for listener in groups.iter_mut().flat_map(|group| &mut group.listeners) {
            listener.block(closed.clone());
        }

        let is_served = refused.is_none();
        let by_port = listeners::assign_sockets(key, &mut groups, is_served);

        let may_have_unknown_sets = admits_listener_sets(spec)
            && self.cx.is_unknown(ObjectKind::ListenerSet, &key.namespace);
        let service = if is_allowed {
            let ports = by_port.keys().copied().collect();
            self.services.plan(key, spec, ports, may_have_unknown_sets)
        } else {
            ServiceState::default()
        };
        for note in &service.notes {
            self.result.notes.push((key.clone(), note.clone()));
        }

        self.add_sockets(key, &groups, &by_port, &service);
        mark_pending(&mut groups, &service);

        let has_listeners = !by_port.is_empty();
        let state = GatewayState::new(facts, refused.or(closed), has_listeners, service.problem);
        let own_listeners = groups.remove(0).listeners;
        let attached_sets = self.add_listener_sets(&state, groups, &unadmitted);

        let conditions = state.conditions(&own_listeners);
        let more_status = json!({
            "addresses": service.addresses,
            "attachedListenerSets": attached_sets,
        });
        let parent = Parent::new(&state.facts, own_listeners, conditions, more_status);
        self.result.parents.insert(key.clone(), parent);
    }

    /// Reads the listeners of a Gateway, then those of each ListenerSet that it admits. Also
    /// returns the ListenerSets that it does not admit.
    fn read_listeners<'k>(
        &mut self,
        gateway: &'k ObjectKey,
        spec: &GatewaySpec,
        sets: &'k [ListenerSet<'_>],
    ) -> (Vec<ListenerGroup<'k>>, Vec<&'k ObjectKey>) {
        let cx = self.cx;
        let files = &mut self.result.files;
        let own = ListenerGroup::read(gateway, &spec.listeners, gateway, spec, files, cx);

        let rule = &spec.allowed_listeners.namespaces;
        let mut groups = vec![own];
        let mut unadmitted = Vec::new();
        for set in sets {
            let key = &set.body.key;
            if !is_admitted(
                rule,
                FromNamespaces::None,
                &gateway.namespace,
                &key.namespace,
                cx,
            ) {
                unadmitted.push(key);
                continue;
            }

            let files = &mut self.result.files;
            let mut group = ListenerGroup::read(key, &set.spec.listeners, gateway, spec, files, cx);
            group.block_unknown(&UnknownFields::find(set.body, &set.spec, cx));
            if key.namespace != gateway.namespace {
                self.claim_hosts(set.body, gateway, &mut group.listeners);
            }
            groups.push(group);
        }

        (groups, unadmitted)
    }

    /// Records the hosts that a ListenerSet outside its Gateway's namespace claims, and refuses its
    /// listeners for hosts that other namespaces own.
    fn claim_hosts(&mut self, set: &Arc<Body>, gateway: &ObjectKey, listeners: &mut [Listener]) {
        for listener in listeners {
            if listener.hostname.is_empty() {
                continue;
            }

            let claim = Claim {
                scope: scope_of(gateway),
                host: listener.hostname.clone(),
                namespace: Arc::clone(&set.key.namespace),
                kind: ClaimKind::Listener,
            };
            if let Some(owner) = self.taken.get(&claim) {
                let message = format!(
                    "host `{}`, or a host that it covers, already belongs to {}",
                    claim.host,
                    owner_text(owner)
                );
                listener.refused = Some(Problem::new(Reason::HostnameConflict, message));
            }

            listener.is_delegated = true;
            self.result.claims.push((Arc::clone(set), claim));
        }
    }

    /// Adds the ListenerSets of a Gateway as parents, and returns how many of them are accepted.
    fn add_listener_sets(
        &mut self,
        gateway: &GatewayState,
        admitted: Vec<ListenerGroup<'_>>,
        unadmitted: &[&ObjectKey],
    ) -> u32 {
        let mut accepted = 0;
        for group in admitted {
            let problem = gateway.listener_set_problem(&group.listeners);
            accepted += u32::from(problem.is_none());
            let parent = gateway.listener_set(group.listeners, problem.as_ref());
            self.result.parents.insert(group.owner.clone(), parent);
        }

        let key = &gateway.facts.key;
        let not_allowed = Problem::new(
            Reason::NotAllowed,
            format!("`allowedListeners` on {key} does not allow this namespace"),
        );
        for &set in unadmitted {
            let parent = gateway.listener_set(Vec::new(), Some(&not_allowed));
            self.result.parents.insert(set.clone(), parent);
        }

        accepted
    }

    /// Adds what refuses unmatched callers on each port of a Gateway, and a socket if its Service
    /// has the port.
    fn add_sockets(
        &mut self,
        gateway: &ObjectKey,
        groups: &[ListenerGroup<'_>],
        by_port: &ListenersByPort,
        service: &ServiceState,
    ) {
        for (port, indexes) in by_port {
            let listeners: Vec<&Listener> = indexes.iter().map(|index| index.get(groups)).collect();
            self.add_not_found_routes(gateway, *port, &listeners);
            for listener in &listeners {
                self.add_closing_tunnel(gateway, listener);
            }

            if let Some(target) = service.targets.get(port) {
                let socket = socket(gateway, &listeners, *target, &self.settings.listener);
                self.result.sockets.push(Arc::new(socket));
            }
        }
    }

    /// Adds a catch-all 404 route for the host name of each Gateway listener that is more specific
    /// than another on the same port. A host belongs to its most specific listener, so a request
    /// without a route there must not match a route of a less specific one.
    fn add_not_found_routes(&mut self, gateway: &ObjectKey, port: u16, listeners: &[&Listener]) {
        let hosts: BTreeSet<&String> = listeners
            .iter()
            .flat_map(|listener| &listener.narrower)
            .collect();

        for host in hosts {
            let id = gateway.part_name(&format!("{port}-{}", host.replace('*', "_")));
            let table = Table::default()
                .with("id", id)
                .with("match", format!("{host}/**"))
                .with("listen", [listeners[0].socket_name(gateway)])
                .with("priority", LAST_PRIORITY);
            let route = RouteDraft::from_table(table).refusing(RouteRefusal::NoRoute);

            if let Ok(part) = PartDraft::for_routes(vec![route]).build(gateway, self.cx) {
                self.result.parts.push(part);
            }
        }
    }

    /// Adds a tunnel that closes the connections of a TLS or TCP listener which no route takes.
    /// They would otherwise be answered by HTTP, or go to the route of a less specific listener.
    fn add_closing_tunnel(&mut self, gateway: &ObjectKey, listener: &Listener) {
        let Some(kind) = listener.tunnel_kind() else {
            return;
        };

        if self.cx.is_unknown(kind, &gateway.namespace) {
            let message = format!(
                "listener `{}` gets no new routes: shoal cannot list {}s; install their CRD, and \
                 grant shoal's service account the permissions that the Helm chart does",
                listener.name,
                kind.name()
            );
            let problem = Problem::new(Reason::NotAllowed, message);
            self.result.notes.push((gateway.clone(), problem));
        }

        let Listener { port, hostname, .. } = listener;
        if hostname.is_empty() && listener.is_beside_https {
            return;
        }

        let id = format!("{port}-closed-{}", hostname.replace('*', "_"));
        let id = gateway.part_name(id.trim_end_matches('-'));
        let sockets = [listener.socket_name(gateway)];

        // Passing through saves the handshake of a connection that is closed anyway.
        let tunnel = RouteDraft::tunnel(id, &sockets, hostname, listener.is_tls);
        let draft = PartDraft::for_routes(vec![tunnel.refusing(RouteRefusal::NoRoute)]);
        if let Ok(part) = draft.build(gateway, self.cx) {
            self.result.parts.push(part);
        }
    }
}

/// Whether a Gateway is accepted and programmed. Its conditions and those of its ListenerSets
/// follow from this.
struct GatewayState {
    facts: Arc<GatewayFacts>,
    /// Why the condition `Accepted` is false.
    refused: Option<Problem>,
    /// Why the condition `Programmed`, which means ready for requests, is false.
    unprogrammed: Option<Problem>,
}

impl GatewayState {
    fn new(
        facts: Arc<GatewayFacts>,
        refused: Option<Problem>,
        has_listeners: bool,
        service_problem: Option<Problem>,
    ) -> Self {
        let invalid_settings = facts.settings.as_ref().err().cloned();
        let mut refused = refused.or(invalid_settings);
        if refused.is_none() && !has_listeners {
            let message = "none of the listeners can be served; check their status conditions";
            refused = Some(Problem::new(Reason::ListenersNotValid, message));
        }

        let unprogrammed = match &refused {
            Some(problem) => Some(problem.with_reason(Reason::Invalid)),
            None => service_problem,
        };

        Self {
            facts,
            refused,
            unprogrammed,
        }
    }

    fn conditions(&self, listeners: &[Listener]) -> Vec<Value> {
        let unserved = listeners
            .iter()
            .find(|listener| listener.why_not_accepted().is_some());
        let accepted = match unserved {
            Some(listener) if self.refused.is_none() => {
                let message = format!("listener `{}` is not being served", listener.name);
                condition("Accepted", true, "ListenersNotValid", &message)
            }
            _ => holds_unless("Accepted", self.refused.as_ref()),
        };
        let programmed = holds_unless("Programmed", self.unprogrammed.as_ref());
        let mut conditions = vec![accepted, programmed];

        let certificate = &self.facts.client_certificate;
        let names_certificate = !matches!(certificate, Ok(None));
        if names_certificate {
            conditions.push(holds_unless("ResolvedRefs", certificate.as_ref().err()));
        }

        conditions
    }

    /// Returns why an admitted ListenerSet with these listeners is not accepted.
    fn listener_set_problem(&self, listeners: &[Listener]) -> Option<Problem> {
        if !listeners.iter().any(Listener::is_valid) {
            let message = "none of the listeners are valid; check their status conditions";
            return Some(Problem::new(Reason::ListenersNotValid, message));
        }

        let refused = self.refused.as_ref()?;
        let message = format!("{}: {}", self.facts.key, refused.message);
        Some(Problem::new(Reason::ParentNotAccepted, message))
    }

    fn listener_set(&self, listeners: Vec<Listener>, refused: Option<&Problem>) -> Parent {
        let waiting = self
            .unprogrammed
            .as_ref()
            .map(|problem| problem.with_reason(Reason::ParentNotProgrammed));
        let conditions = vec![
            holds_unless("Accepted", refused),
            holds_unless("Programmed", refused.or(waiting.as_ref())),
        ];

        Parent::new(&self.facts, listeners, conditions, json!({}))
    }
}

fn class_problem(class: &Body, spec: &ClassSpec, cx: &Context<'_>) -> Option<Problem> {
    if spec.parameters_ref.is_some() {
        let message =
            "`parametersRef` is not supported on a GatewayClass; set it on each Gateway instead";
        return Some(Problem::new(Reason::InvalidParameters, message));
    }

    UnknownFields::find(class, spec, cx).first()
}

fn class_status(problem: Option<&Problem>) -> Value {
    let accepted = holds_unless("Accepted", problem);
    let features: Value = FEATURES
        .iter()
        .map(|name| json!({ "name": name }))
        .collect();

    json!({ "conditions": [accepted], "supportedFeatures": features })
}

fn unsupported_address(spec: &GatewaySpec) -> Option<Problem> {
    let kind = spec
        .addresses
        .iter()
        .filter_map(|address| address.r#type.as_deref())
        .find(|kind| *kind != "IPAddress")?;

    let message = format!("unsupported address type {kind}: expected IPAddress");
    Some(Problem::new(Reason::UnsupportedAddress, message))
}

fn admits_listener_sets(spec: &GatewaySpec) -> bool {
    let from = spec.allowed_listeners.namespaces.from;
    from.is_some_and(|from| from != FromNamespaces::None)
}

/// Marks the listeners whose port the Gateway's Service does not have yet.
fn mark_pending(groups: &mut [ListenerGroup<'_>], service: &ServiceState) {
    for listener in groups.iter_mut().flat_map(|group| &mut group.listeners) {
        if !service.targets.contains_key(&listener.port) {
            let message = "the Gateway's Service does not expose this port yet";
            listener.pending = Some(Problem::new(Reason::Pending, message));
        }
    }
}

/// Returns the shoal listener that serves all of a Gateway's listeners on one port. It binds
/// `target`, the port of shoal's pods to which the Gateway's Service sends that port's connections.
fn socket(
    gateway: &ObjectKey,
    listeners: &[&Listener],
    target: u16,
    template: &ListenerConfig,
) -> ListenerConfig {
    let first = listeners[0];

    ListenerConfig {
        name: ListenerName::new(first.socket_name(gateway)),
        bind: template
            .bind
            .iter()
            .map(|address| (address.ip(), target).into())
            .collect(),
        tls: first.is_tls.then(|| socket_tls(listeners)),
        gateway_port: Some(first.port),
        place: gateway.place(),
        ..template.clone()
    }
}

fn socket_tls(listeners: &[&Listener]) -> ListenerTls {
    let hosts = listeners
        .iter()
        .map(|listener| {
            (
                host_pattern(&listener.hostname),
                listener.certificates.clone(),
            )
        })
        .collect();

    // Listeners on one port have the same CAs.
    let client_ca = listeners[0].client_ca.clone();
    let client_auth = match client_ca {
        Some(_) => ClientAuth::Required,
        None => ClientAuth::None,
    };

    ListenerTls {
        client_auth,
        client_ca,
        ..ListenerTls::for_objects(HostCertificates {
            hosts,
            share_connections: false,
        })
    }
}

pub(super) fn host_pattern(host: &str) -> HostPattern {
    if host.is_empty() {
        HostPattern::Any
    } else if let Some(suffix) = host.strip_prefix("*.") {
        HostPattern::Wildcard(suffix.into())
    } else {
        HostPattern::Exact(host.into())
    }
}

impl GatewayFacts {
    fn new(key: &ObjectKey, spec: &GatewaySpec, cx: &Context<'_>) -> Self {
        let settings = match &spec.infrastructure.parameters_ref {
            Some(reference) => checked_settings(key, reference, cx)
                .map(Some)
                .map_err(|why| Problem::new(Reason::InvalidParameters, why.to_string())),
            None => Ok(None),
        };
        let client_certificate = match &spec.tls.backend.client_certificate_ref {
            Some(reference) => checked_client_certificate(key, reference, cx).map(Some),
            None => Ok(None),
        };

        Self {
            key: key.clone(),
            settings,
            client_certificate,
        }
    }
}

/// Returns the Secret that `reference` names, if it has a valid certificate and key.
fn checked_client_certificate(
    gateway: &ObjectKey,
    reference: &Reference,
    cx: &Context<'_>,
) -> Result<ObjectKey, Problem> {
    let reason = Reason::InvalidClientCertificateRef;
    let secret = cx.reference(gateway, reference, &[ObjectKind::Secret], reason)?;
    cx.certificate(&secret, &mut ObjectFiles::new())
        .map_err(|why| Problem::new(reason, why.to_string()))?;

    Ok(secret)
}

/// Checks a Gateway's settings ConfigMap on a trial route, so that the Gateway reports its errors
/// before any route is attached.
fn checked_settings(
    gateway: &ObjectKey,
    reference: &Reference,
    cx: &Context<'_>,
) -> Result<String, SettingsError> {
    let Reference { group, name, .. } = reference;
    let kind = reference.kind.as_deref().unwrap_or_default();
    if !group.is_empty() || kind != "ConfigMap" {
        return Err(SettingsError::WrongKind {
            kind: kind.into(),
            group: group.clone(),
        });
    }

    let settings = Settings::read(gateway, name, cx)?;
    let mut table = Table::default()
        .with("match", "/**")
        .with("auth", "none")
        .with("service", "any");
    table.overlay(&settings.keys);

    let mut part = PartDraft::for_routes(vec![RouteDraft::from_table(table)]);

    let service = Table::default().with("endpoints", ["http://any.invalid"]);
    part.services.insert(
        "any".into(),
        ServiceDraft {
            owner: gateway.clone(),
            table: service,
            check: None,
        },
    );

    settings.define_in(&mut part);
    part.build(gateway, cx)?;

    Ok(name.into())
}

impl Parent {
    fn new(
        gateway: &Arc<GatewayFacts>,
        listeners: Vec<Listener>,
        conditions: Vec<Value>,
        more_status: Value,
    ) -> Self {
        // `| 1` keeps the stamp from being 0, which stands for a parent that does not exist.
        let for_routes: Vec<_> = listeners.iter().map(Listener::for_routes).collect();
        let stamp = fingerprint(&(gateway, for_routes)) | 1;

        Self {
            gateway: Arc::clone(gateway),
            listeners,
            conditions,
            more_status,
            stamp,
        }
    }

    /// Returns the status of the Gateway or ListenerSet. `attached` counts the routes of the
    /// listener at an index.
    pub(super) fn status(&self, attached: impl Fn(usize) -> u32) -> Value {
        let mut status = self.more_status.clone();
        status["conditions"] = self.conditions.clone().into();
        status["listeners"] = self
            .listeners
            .iter()
            .enumerate()
            .map(|(position, listener)| listener.status(attached(position)))
            .collect();
        status
    }

    /// Returns the problems of the Gateway or ListenerSet and of its listeners.
    pub(super) fn problems(&self) -> Vec<Problem> {
        let mut problems = Vec::new();

        // `Programmed` is left out: it is false while a load balancer is being set up, and
        // otherwise mostly repeats `Accepted`.
        for condition in &self.conditions {
            if condition["status"] == "False" && condition["type"] != "Programmed" {
                problems.push(Problem::new(Reason::Invalid, text(&condition["message"])));
            }
        }

        for listener in &self.listeners {
            if let Some(problem) = listener.first_problem() {
                let message = format!("listener `{}`: {}", listener.name, problem.message);
                problems.push(Problem::new(problem.reason, message));
            }
        }

        problems
    }
}
