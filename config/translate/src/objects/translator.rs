//! Caches the translation of each Kubernetes object, and translates again those whose inputs have
//! changed.

use super::{
    ObjectHost, ObjectKey, ObjectKind, ObjectStore,
    context::{Context, Dependencies, Dependency, Inputs},
    gateways::{Gateways, PortHistory, TakenHosts},
    ingress::{self, IngressHosts},
    merge::Merger,
    object::Body,
    overlaps,
    owners::{Claim, HostOwners, OwnerRecord},
    part::BuiltPart,
    pods::Pods,
    problem::{Consequence, Problem, Reason},
    routes,
    tenants::Selection,
    tls_policy::PolicyUse,
};
use config::{
    CertificateFiles, GatewayConfig, HeldState, HostPattern, MAIN_DOCUMENT, ObjectSettings,
    ObjectsConfig, Route, documents::ObjectFiles,
};
use config_reader::shared_definitions::SharedDefinitions;
use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::Instant,
};

/// The result of translating one Gateway API route or Ingress.
#[derive(Clone, Default)]
pub(super) struct Outcome {
    pub(super) parts: Vec<BuiltPart>,
    /// The desired status of a Gateway API route, as JSON. `None` for an Ingress, and for a route
    /// whose status should be left as it is.
    pub(super) status: Option<Arc<str>>,
    /// The listeners that the Gateway API route is attached to, each as its Gateway or ListenerSet
    /// and its index there.
    pub(super) attached: Vec<(ObjectKey, usize)>,
    pub(super) policies: Vec<PolicyUse>,
    pub(super) certificates: Vec<HostCertificate>,
    pub(super) files: ObjectFiles,
    /// The claims of a Gateway API route to host names for its namespace, each with its Gateway.
    /// Empty if namespaces may share hosts.
    pub(super) claims: Vec<(ObjectKey, Claim)>,
    /// Whether the Kubernetes object asks for access restrictions beyond those that all routes get
    /// by default.
    pub(super) has_own_guards: bool,
}

impl Outcome {
    /// Whether this is a route that names none of shoal's Gateways, so that its status lists no
    /// parents.
    fn is_for_other_controllers(&self) -> bool {
        self.status.as_deref() == Some(r#"{"parents":[]}"#)
    }

    pub(super) fn routes(&self) -> impl Iterator<Item = &Route> {
        self.parts
            .iter()
            .flat_map(|part| &part.routes)
            .map(|route| &**route)
    }
}

/// A certificate that an Ingress gives to a host.
#[derive(Clone)]
pub(super) struct HostCertificate {
    pub(super) host: HostPattern,
    pub(super) files: CertificateFiles,
    /// Whether the certificate is valid for `host`.
    pub(super) has_host: bool,
}

/// A route or an Ingress with its cached translation.
#[derive(Clone)]
pub(super) struct Translated {
    pub(super) body: Arc<Body>,
    /// What the translation has read. It is repeated when any of that changes.
    dependencies: Dependencies,
    /// The translation of the object. `None` for an Ingress of another class.
    pub(super) outcome: Option<Outcome>,
    pub(super) notes: Vec<Problem>,
    /// Which of the object's routes are served, given the other Kubernetes objects.
    pub(super) selection: Selection,
}

/// Translates Kubernetes objects into configuration. Its cached state does not affect the results,
/// except for recently freed Gateway ports, which stay unused for a while, and for owners of host
/// names that are not yet recorded in the ConfigMap.
#[derive(Clone, Default)]
pub struct Translator {
    /// The configuration without Kubernetes objects, as of the last translation.
    base: Option<Arc<GatewayConfig>>,
    /// False while the node waits for the configuration documents of its cluster.
    is_configured: bool,
    /// Counts the changes of `base` and `is_configured`.
    shared_stamp: u64,
    /// The object store's change counter at the last translation.
    clock: Option<u64>,
    pub(super) gateways: Gateways,
    /// What the translation of the Gateways has read. `None` makes it run again.
    gateway_inputs: Option<Dependencies>,
    ports: PortHistory,
    pub(super) hosts: IngressHosts,
    hosts_stamp: Option<HostsStamp>,
    /// Which Kubernetes namespace owns each host name at the Gateways.
    pub(super) owners: HostOwners,
    /// The hosts that the listeners of ListenerSets have claimed, and that other namespaces own.
    taken_hosts: TakenHosts,
    /// The content of the ConfigMap that records which namespace owns each host.
    record: OwnerRecord,
    record_stamp: u64,
    /// The translated routes and Ingresses, oldest first.
    pub(super) objects: Vec<Translated>,
    merger: Merger,
    /// The result of the last translation.
    merged: Option<Arc<GatewayConfig>>,
    /// Whether the translation is for `shoal convert`.
    pub(super) is_report: bool,
}

/// The change stamps of everything that [`IngressHosts`] is computed from.
#[derive(Clone, Copy, PartialEq)]
struct HostsStamp {
    ingresses: u64,
    shared: u64,
    record: u64,
}

/// A message for operators about a Kubernetes object.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
pub struct ObjectNote {
    pub object: String,
    pub reason: &'static str,
    pub message: String,
}

/// For each kind of Kubernetes route or Ingress: the number of objects, and how many of them have a
/// route that refuses all requests or is missing.
pub type ObjectCounts = BTreeMap<&'static str, (usize, usize)>;

impl Translator {
    /// Returns `base` with the configuration translated from all Kubernetes objects, or the
    /// previous configuration if nothing in it has changed. `is_configured` is false while the node
    /// waits for the configuration documents of its cluster.
    pub fn translate(
        &mut self,
        store: &ObjectStore,
        (base, is_configured): (&Arc<GatewayConfig>, bool),
        host: &dyn ObjectHost,
        now: Instant,
    ) -> Arc<GatewayConfig> {
        let Some(config) = &base.objects else {
            *self = Self::default();
            return Arc::clone(base);
        };

        let settings = &*config.settings;
        let mut has_changed = self.set_base(base, is_configured);
        if let Some(merged) = &self.merged
            && !has_changed
            && self.clock == Some(store.clock())
        {
            return Arc::clone(merged);
        }

        self.clock = Some(store.clock());
        self.update_record(store, settings);
        self.update_ingress_hosts(store, settings, base);
        has_changed |= self.update_translations_and_owners(store, host, base, config, now);

        let pods = Pods::new(store, host, base, settings);
        has_changed |= self.merger.update_pods(&pods);
        if let Some(merged) = &self.merged
            && !has_changed
        {
            return Arc::clone(merged);
        }

        let merged = self.merger.merge(
            base,
            &mut self.gateways,
            &mut self.objects,
            &pods,
            &self.owners,
        );
        Arc::clone(self.merged.insert(Arc::new(merged)))
    }

    /// Stores the base configuration. Returns whether it differs from the previous one.
    fn set_base(&mut self, base: &Arc<GatewayConfig>, is_configured: bool) -> bool {
        if let Some(known) = &self.base {
            if Arc::ptr_eq(known, base) && self.is_configured == is_configured {
                return false;
            }
            if settings_of(known) != settings_of(base) {
                self.forget();
            }
        }

        self.base = Some(Arc::clone(base));
        self.is_configured = is_configured;
        self.shared_stamp += 1;
        true
    }

    fn update_record(&mut self, store: &ObjectStore, settings: &ObjectSettings) {
        if let Some(key) = super::host_owners_key(settings)
            && store.stamp(&key) != self.record_stamp
        {
            self.record = OwnerRecord::read(store, &key);
            self.record_stamp = store.stamp(&key);
        }
    }

    fn update_ingress_hosts(
        &mut self,
        store: &ObjectStore,
        settings: &ObjectSettings,
        base: &GatewayConfig,
    ) {
        let stamp = HostsStamp {
            ingresses: store.collection_stamp(ObjectKind::Ingress, &Arc::default()),
            shared: self.shared_stamp,
            record: self.record_stamp,
        };

        if settings.ingress.is_some() && self.hosts_stamp != Some(stamp) {
            self.hosts_stamp = Some(stamp);
            self.hosts.update(store, settings, base, &self.record);
        }
    }

    /// Updates the translations and the owners of hosts at the Gateways, which depend on each
    /// other. Returns whether any of them has changed.
    ///
    /// Routes attach to listeners, and then the owners are decided. That may refuse a listener of a
    /// ListenerSet, whose host belongs to the routes of another namespace. If so, a second round
    /// translates the Gateways and routes again, without that listener.
    fn update_translations_and_owners(
        &mut self,
        store: &ObjectStore,
        host: &dyn ObjectHost,
        base: &GatewayConfig,
        config: &ObjectsConfig,
        now: Instant,
    ) -> bool {
        // Hosts that all namespaces share have no owners.
        if config.settings.shared_hosts {
            return self.update_translations(store, host, base, config, now);
        }

        let mut has_changed = false;
        for _round in 0..2 {
            has_changed |= self.update_translations(store, host, base, config, now);
            has_changed |= self.update_owners();

            let taken = self.refused_listener_claims();
            if taken == self.taken_hosts {
                break;
            }
            self.taken_hosts = taken;
            self.gateway_inputs = None;
        }

        has_changed
    }

    /// Translates the Gateways, and then the routes and Ingresses, where their inputs have changed.
    /// Returns whether any translation has changed.
    fn update_translations(
        &mut self,
        store: &ObjectStore,
        host: &dyn ObjectHost,
        base: &GatewayConfig,
        config: &ObjectsConfig,
        now: Instant,
    ) -> bool {
        // The document `main` has the shared definitions. It is closed if the node cannot serve it.
        let knows_shared = self.is_configured && !base.held.is(MAIN_DOCUMENT, HeldState::Closed);
        let inputs = Inputs {
            store,
            host,
            settings: &config.settings,
            shared: knows_shared.then_some(SharedDefinitions::from_config(config)),
            any_shared: SharedDefinitions::from_config(config),
            shared_stamp: self.shared_stamp,
            // The parents of routes are known only when the Gateways are translated.
            parents: &HashMap::new(),
            hosts: &self.hosts,
            is_report: self.is_report,
        };

        let mut has_changed = false;
        let are_gateways_current = self
            .gateway_inputs
            .as_ref()
            .is_some_and(|dependencies| inputs.are_unchanged(dependencies));
        if !are_gateways_current && let Some(settings) = &config.settings.gateway {
            let cx = Context::new(inputs, std::mem::take(&mut self.gateways.parts));
            self.ports.now = Some(now);
            self.gateways = Gateways::resolve(settings, &mut self.ports, &self.taken_hosts, &cx);

            let (dependencies, _) = cx.finish();
            self.gateway_inputs = Some(dependencies);
            has_changed = true;
        }

        let inputs = Inputs {
            parents: &self.gateways.parents,
            ..inputs
        };
        has_changed |= update_objects(&mut self.objects, inputs);
        has_changed
    }

    /// Decides which namespace owns each host name at the Gateways. Returns whether that changed.
    fn update_owners(&mut self) -> bool {
        let mut by_age = Vec::<(&Body, &Claim)>::new();
        for (set, claim) in &self.gateways.claims {
            by_age.push((set, claim));
        }
        for (object, outcome) in self.outcomes() {
            for (_, claim) in &outcome.claims {
                by_age.push((&object.body, claim));
            }
        }
        by_age.sort_by_key(|(body, _)| body.age());

        let claims: Vec<&Claim> = by_age.into_iter().map(|(_, claim)| claim).collect();
        let owners = HostOwners::decide(&claims, &self.record, &self.owners.granted);
        let has_changed = owners != self.owners;
        self.owners = owners;
        has_changed
    }

    fn refused_listener_claims(&self) -> TakenHosts {
        let mut taken = TakenHosts::new();
        for (_, claim) in &self.gateways.claims {
            if let Some(owner) = self.owners.rival(claim) {
                taken.insert(claim.clone(), Arc::clone(owner));
            }
        }

        taken
    }

    /// Drops the cached translations, so that all Kubernetes objects are translated and checked
    /// again. To be called after the node has failed to prepare a configuration that passed those
    /// checks. What cannot be computed again stays, such as the owners of hosts and the freed
    /// ports.
    pub fn forget(&mut self) {
        let Self {
            base,
            is_configured,
            shared_stamp,
            ports,
            is_report,
            owners,
            hosts,
            ..
        } = std::mem::take(self);

        *self = Self {
            base,
            is_configured,
            shared_stamp,
            ports,
            is_report,
            owners,
            hosts: hosts.only_owners(),
            ..Self::default()
        };
    }

    /// Stops Gateways from using a port of the pods. Returns false if the port was already avoided.
    pub fn avoid_port(&mut self, port: u16) -> bool {
        self.gateway_inputs = None;
        self.clock = None;
        self.ports.unbound.insert(port)
    }

    pub(super) fn objects_config(&self) -> Option<&ObjectsConfig> {
        self.base.as_ref()?.objects.as_ref()
    }

    /// Returns the routes and Ingresses that have a translation, oldest first.
    pub(super) fn outcomes(&self) -> impl Iterator<Item = (&Translated, &Outcome)> {
        self.objects
            .iter()
            .filter_map(|object| Some((object, object.outcome.as_ref()?)))
    }

    /// Returns the objects that translations have looked up by name, whether they exist or not.
    pub(super) fn named_objects(&self) -> impl Iterator<Item = &ObjectKey> {
        let of_objects = self.objects.iter().map(|object| &object.dependencies);
        let dependencies = of_objects.chain(&self.gateway_inputs).flatten();

        dependencies.filter_map(|(dependency, _)| match dependency {
            Dependency::Object(key) => Some(key),
            _ => None,
        })
    }

    /// Returns the Secrets and ConfigMaps that Kubernetes objects name and whose current version
    /// the store lacks. Drops the stored data that no object names.
    pub fn unfetched(&self, store: &mut ObjectStore) -> Vec<ObjectKey> {
        let of_data = self.named_objects().filter(|key| key.kind.has_data());
        let record = self
            .objects_config()
            .and_then(|config| super::host_owners_key(&config.settings));
        let named: BTreeSet<&ObjectKey> = of_data.chain(&record).collect();
        store.retain_data(|key| named.contains(key));

        named
            .into_iter()
            .filter(|key| store.unfetched_version(key).is_some())
            .cloned()
            .collect()
    }

    pub fn counts(&self) -> ObjectCounts {
        let mut counts = ObjectCounts::new();
        for (object, outcome) in self.outcomes() {
            if !outcome.is_for_other_controllers() {
                let (all, faulty) = counts.entry(object.body.key.kind.name()).or_default();
                *all += 1;
                *faulty += usize::from(object.all_notes().any(is_fault));
            }
        }

        counts
    }

    /// Returns the first fault of each Kubernetes object with a route or listener that refuses all
    /// requests or is missing.
    pub fn faults(&self) -> Vec<ObjectNote> {
        let mut seen = BTreeSet::new();
        self.own_problems()
            .into_iter()
            .filter(|(key, problem)| is_fault(problem) && seen.insert(key.clone()))
            .map(ObjectNote::from)
            .collect()
    }

    /// Returns the messages for Kubernetes Events, each with its object.
    pub fn notes(&self) -> Vec<ObjectNote> {
        self.problems().into_iter().map(ObjectNote::from).collect()
    }

    pub(super) fn problems(&self) -> Vec<(ObjectKey, Problem)> {
        let mut problems = self.own_problems();
        if let Some(merged) = &self.merged {
            problems.extend(overlaps::find(merged));
        }
        problems
    }

    /// Returns the problems found in each Kubernetes object, except those about overlapping routes,
    /// where one route matches requests meant for another.
    fn own_problems(&self) -> Vec<(ObjectKey, Problem)> {
        let mut problems = Vec::new();
        for object in &self.objects {
            for note in object.all_notes() {
                problems.push((object.body.key.clone(), note.clone()));
            }
        }

        let mut parents: Vec<_> = self.gateways.parents.iter().collect();
        parents.sort_by_key(|(key, _)| *key);
        for (key, parent) in parents {
            for problem in parent.problems() {
                problems.push((key.clone(), problem));
            }
        }
        problems.extend_from_slice(&self.gateways.notes);

        for service in self.merger.services_at_own_ports() {
            let message = "an endpoint of this Service receives no requests, because it points to \
                           a port on shoal's own pods";
            problems.push((service.clone(), Problem::new(Reason::OwnPort, message)));
        }

        problems
    }
}

impl From<(ObjectKey, Problem)> for ObjectNote {
    fn from((key, problem): (ObjectKey, Problem)) -> Self {
        Self {
            object: key.to_string(),
            reason: problem.reason.name(),
            message: problem.message,
        }
    }
}

fn is_fault(note: &Problem) -> bool {
    note.reason.consequence() == Consequence::Fault
}

fn settings_of(config: &GatewayConfig) -> Option<&Arc<ObjectSettings>> {
    Some(&config.objects.as_ref()?.settings)
}

impl Translated {
    /// Translates a route or an Ingress. It reuses the `earlier` parts that would be the same.
    fn new(
        body: &Arc<Body>,
        earlier: Vec<BuiltPart>,
        controller: &str,
        inputs: Inputs<'_>,
    ) -> Self {
        let cx = Context::new(inputs, earlier);
        let outcome = match &inputs.settings.ingress {
            Some(settings) if body.key.kind == ObjectKind::Ingress => {
                ingress::translate(body, settings, &cx)
            }
            _ => Some(routes::translate(body, controller, &cx)),
        };
        let (dependencies, notes) = cx.finish();

        Self {
            body: Arc::clone(body),
            dependencies,
            outcome,
            notes,
            selection: Selection::All,
        }
    }

    fn is_current(&self, body: &Arc<Body>, inputs: Inputs<'_>) -> bool {
        Arc::ptr_eq(&self.body, body) && inputs.are_unchanged(&self.dependencies)
    }

    fn sorts_before(&self, body: &Arc<Body>) -> bool {
        !Arc::ptr_eq(&self.body, body) && self.body.age() < body.age()
    }

    /// Saves memory. Most routes have the same status as their neighbour, and so share its text.
    fn compact(&mut self, neighbour: Option<&Self>) {
        let Some(outcome) = &mut self.outcome else {
            return;
        };
        outcome.parts.shrink_to_fit();
        outcome.attached.shrink_to_fit();

        if let Some(neighbour) = neighbour
            && let Some(other) = &neighbour.outcome
            && other.status == outcome.status
        {
            outcome.status = other.status.clone();
        }
    }

    fn all_notes(&self) -> impl Iterator<Item = &Problem> {
        self.notes.iter().chain(self.selection.problem())
    }
}

/// Returns the routes and Ingresses of the kinds that the node serves, oldest first.
fn bodies_by_age(inputs: Inputs<'_>) -> Vec<&Arc<Body>> {
    let mut bodies = Vec::new();
    if inputs.settings.gateway.is_some() {
        bodies.extend(inputs.store.all(ObjectKind::HttpRoute, ""));
        bodies.extend(inputs.store.all(ObjectKind::GrpcRoute, ""));
        bodies.extend(inputs.store.all(ObjectKind::TlsRoute, ""));
        bodies.extend(inputs.store.all(ObjectKind::TcpRoute, ""));
    }
    if inputs.settings.ingress.is_some() {
        bodies.extend(inputs.store.all(ObjectKind::Ingress, ""));
    }

    bodies.sort_by_key(|body| body.age());
    bodies
}

/// Brings the translations of routes and Ingresses up to date. Returns whether any has changed.
fn update_objects(objects: &mut Vec<Translated>, inputs: Inputs<'_>) -> bool {
    let bodies = bodies_by_age(inputs);
    let controller = match &inputs.settings.gateway {
        Some(gateway) => gateway.controller(),
        None => Default::default(),
    };

    let mut has_changed = objects.len() != bodies.len();
    let earlier = std::mem::replace(objects, Vec::with_capacity(bodies.len()));
    let mut earlier = earlier.into_iter().peekable();

    for body in bodies {
        // Both lists are sorted by age, so an earlier object that sorts before `body` is no longer
        // in the store.
        while earlier.next_if(|known| known.sorts_before(body)).is_some() {
            has_changed = true;
        }

        let earlier_parts = match earlier.next_if(|known| known.body.key == body.key) {
            Some(known) if known.is_current(body, inputs) => {
                objects.push(known);
                continue;
            }
            Some(Translated {
                outcome: Some(outcome),
                ..
            }) => outcome.parts,
            _ => Vec::new(),
        };
        let was_served = !earlier_parts.is_empty();

        let mut object = Translated::new(body, earlier_parts, &controller, inputs);
        object.compact(objects.last());

        // An Ingress of another class has no outcome, and matters only if it was served before.
        has_changed |= was_served || object.outcome.is_some();
        objects.push(object);
    }

    let has_deleted_objects_left = earlier.next().is_some();
    has_changed || has_deleted_objects_left
}
