//! Caches the translation of each Kubernetes object, and translates again those whose inputs have
//! changed.

use super::{
    ObjectHost, ObjectKey, ObjectKind, ObjectStore,
    context::{Context, Dependencies, Dependency, Inputs},
    gateways::{Gateways, PortHistory, TakenHosts},
    ingress::{self, IngressHosts},
    merge::Merger,
    object::Body,
    owners::{Claim, HostOwners, OwnerRecord},
    part::BuiltPart,
    pods::Pods,
    problem::{Consequence, Problem, Reason},
    routes, takings,
    tenants::Selection,
    tls_policy::PolicyUse,
};
use config::{
    CertificateFiles, GatewayConfig, HeldState, HostPattern, MAIN_DOCUMENT, Route,
    documents::ObjectFiles,
};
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

#[derive(Clone)]
pub(super) struct Translated {
    pub(super) body: Arc<Body>,
    seen: Dependencies,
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
    pub(super) base: Option<(Arc<GatewayConfig>, bool)>,
    shared_stamp: u64,
    /// The object store's change counter at the last translation.
    clock: Option<u64>,
    pub(super) gateways: Gateways,
    gateway_inputs: Option<Dependencies>,
    ports: PortHistory,
    pub(super) hosts: IngressHosts,
    hosts_stamp: Option<(u64, u64, u64)>,
    /// Which Kubernetes namespace owns each host name at the Gateways.
    pub(super) owners: HostOwners,
    taken_hosts: TakenHosts,
    /// The content of the ConfigMap that records which namespace owns each host, and that
    /// ConfigMap's change stamp.
    record: (OwnerRecord, u64),
    /// The translated routes and Ingresses, oldest first.
    pub(super) objects: Vec<Translated>,
    merger: Merger,
    merged: Option<Arc<GatewayConfig>>,
    pub(super) is_report: bool,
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
        let Some(own) = &base.objects else {
            *self = Self::default();
            return Arc::clone(base);
        };

        let settings = &*own.settings;
        let mut has_changed = self.take_base(base, is_configured);
        if let Some(merged) = &self.merged
            && !has_changed
            && self.clock == Some(store.clock())
        {
            return Arc::clone(merged);
        }

        self.clock = Some(store.clock());
        if let Some(key) =
            super::host_owners_key(settings).filter(|key| store.stamp(key) != self.record.1)
        {
            self.record = (OwnerRecord::read(store, &key), store.stamp(&key));
        }

        let stamp = (
            store.collection_stamp(ObjectKind::Ingress, &Arc::default()),
            self.shared_stamp,
            self.record.1,
        );
        if settings.ingress.is_some() && self.hosts_stamp.replace(stamp) != Some(stamp) {
            self.hosts.update(store, settings, base, &self.record.0);
        }

        let inputs = Inputs {
            store,
            host,
            settings,
            shared: (is_configured && !base.held.is(MAIN_DOCUMENT, HeldState::Closed))
                .then_some(&*own.shared),
            any_shared: &own.shared,
            shared_stamp: self.shared_stamp,
            parents: &HashMap::new(),
            hosts: &self.hosts,
            is_report: self.is_report,
        };

        // Routes are attached to listeners, and a team's listener is refused for the hosts of
        // others' routes. That takes a second round.
        for _ in 0..2 {
            let are_current = self
                .gateway_inputs
                .as_ref()
                .is_some_and(|seen| inputs.are_unchanged(seen));
            if !are_current && let Some(gateway) = &settings.gateway {
                let cx = Context::new(inputs, std::mem::take(&mut self.gateways.parts));
                self.ports.now = Some(now);
                self.gateways = Gateways::resolve(gateway, &mut self.ports, &self.taken_hosts, &cx);
                self.gateway_inputs = Some(cx.finish().0);
                has_changed = true;
            }

            has_changed |= update_objects(
                &mut self.objects,
                Inputs {
                    parents: &self.gateways.parents,
                    ..inputs
                },
            );

            if settings.shared_hosts {
                break;
            }

            let owners = decide_owners(
                &self.gateways,
                &self.objects,
                [&self.record.0, &self.owners.granted],
            );
            let refused =
                self.gateways.claims.iter().filter_map(|(_, claim)| {
                    Some((claim.clone(), Arc::clone(owners.rival(claim)?)))
                });

            let taken: TakenHosts = refused.collect();
            has_changed |= owners != self.owners;
            self.owners = owners;
            if taken == self.taken_hosts {
                break;
            }
            (self.taken_hosts, self.gateway_inputs) = (taken, None);
        }

        let pods = Pods::new(store, host, base, settings);
        has_changed |= self.merger.update_pods(&pods);
        if let Some(merged) = &self.merged
            && !has_changed
        {
            return Arc::clone(merged);
        }

        let merged = Arc::new(self.merger.merge(
            base,
            &mut self.gateways,
            &mut self.objects,
            (&pods, &self.owners),
        ));

        Arc::clone(self.merged.insert(merged))
    }

    /// Stores the base configuration. Returns whether it differs from the previous one.
    fn take_base(&mut self, base: &Arc<GatewayConfig>, is_configured: bool) -> bool {
        let before = self.base.replace((Arc::clone(base), is_configured));
        if before.as_ref().is_some_and(|(known, was_configured)| {
            Arc::ptr_eq(known, base) && *was_configured == is_configured
        }) {
            return false;
        }

        let settings = |gateway: &GatewayConfig| {
            gateway
                .objects
                .as_ref()
                .map(|objects| Arc::clone(&objects.settings))
        };

        if before.is_some_and(|(known, _)| settings(&known) != settings(base)) {
            self.forget();
        }
        self.shared_stamp += 1;

        true
    }

    /// Drops the cached translations, so that all Kubernetes objects are translated and checked
    /// again. To be called after the node has failed to prepare a configuration that passed those
    /// checks.
    pub fn forget(&mut self) {
        let Self {
            base,
            shared_stamp,
            ports,
            is_report,
            owners,
            hosts,
            ..
        } = std::mem::take(self);

        *self = Self {
            base,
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
        (self.gateway_inputs, self.clock) = (None, None);
        self.ports.unbound.insert(port)
    }

    /// Returns everything that translations have looked up, whether it exists or not.
    pub(super) fn dependencies(&self) -> impl Iterator<Item = &Dependency> {
        let seen = self
            .objects
            .iter()
            .map(|it| &it.seen)
            .chain(&self.gateway_inputs);
        seen.flatten().map(|(dependency, _)| dependency)
    }

    /// Returns the Secrets and ConfigMaps that Kubernetes objects name and whose current version
    /// the store lacks. Drops the stored data that no object names.
    pub fn unfetched(&self, store: &mut ObjectStore) -> Vec<ObjectKey> {
        let of_data = self.dependencies().filter_map(|it| {
            if let Dependency::Object(key) = it {
                key.kind.has_data().then_some(key)
            } else {
                None
            }
        });

        let record = self
            .base
            .as_ref()
            .and_then(|(base, _)| super::host_owners_key(&base.objects.as_ref()?.settings));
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
        for (object, outcome) in self
            .objects
            .iter()
            .filter_map(|it| Some((it, it.outcome.as_ref()?)))
        {
            if outcome.status.as_deref() != Some(NO_PARENTS) {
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
        self.own_problems()
            .into_iter()
            .chain(self.merged.iter().flat_map(|merged| takings::find(merged)))
            .collect()
    }

    /// Returns the problems found in each Kubernetes object, except those about overlapping routes,
    /// where one route matches requests meant for another.
    fn own_problems(&self) -> Vec<(ObjectKey, Problem)> {
        let of_objects = self.objects.iter().flat_map(|it| {
            it.all_notes()
                .map(|note| (it.body.key.clone(), note.clone()))
        });
        let mut parents: Vec<_> = self.gateways.parents.iter().collect();
        parents.sort_by_key(|(key, _)| *key);

        let of_parents = parents.into_iter().flat_map(|(key, parent)| {
            parent
                .problems()
                .into_iter()
                .map(move |it| (key.clone(), it))
        });

        let own_port = Problem::new(
            Reason::OwnPort,
            "an endpoint gets no requests: it is a port of shoal's own pods",
        );
        let of_services = self
            .merger
            .services_at_own_ports()
            .into_iter()
            .map(|key| (key.clone(), own_port.clone()));

        of_objects
            .chain(of_parents)
            .chain(self.gateways.notes.iter().cloned())
            .chain(of_services)
            .collect()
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

const NO_PARENTS: &str = r#"{"parents":[]}"#;

fn is_fault(note: &Problem) -> bool {
    note.reason.consequence() == Consequence::Fault
}

/// Decides which Kubernetes namespace owns each host name at the Gateways.
fn decide_owners(
    gateways: &Gateways,
    objects: &[Translated],
    records: [&OwnerRecord; 2],
) -> HostOwners {
    let mut claims: Vec<(&Body, &Claim)> = gateways
        .claims
        .iter()
        .map(|(set, claim)| (&**set, claim))
        .collect();

    for object in objects {
        claims.extend(
            object
                .outcome
                .iter()
                .flat_map(|outcome| &outcome.claims)
                .map(|(_, claim)| (&*object.body, claim)),
        );
    }

    claims.sort_by(|a, b| a.0.age().cmp(&b.0.age()));

    HostOwners::decide(
        &claims
            .into_iter()
            .map(|(_, claim)| claim)
            .collect::<Vec<_>>(),
        records,
    )
}

impl Translated {
    fn all_notes(&self) -> impl Iterator<Item = &Problem> {
        self.notes.iter().chain(self.selection.problem())
    }
}

/// Brings the translations of routes and Ingresses up to date. Returns whether any has changed.
fn update_objects(objects: &mut Vec<Translated>, inputs: Inputs<'_>) -> bool {
    let gateway = inputs.settings.gateway.as_ref();
    let ingress = inputs.settings.ingress.as_ref();
    let kinds = gateway
        .iter()
        .flat_map(|_| [ObjectKind::HttpRoute, ObjectKind::GrpcRoute])
        .chain(ingress.map(|_| ObjectKind::Ingress));
    let mut bodies: Vec<&Arc<Body>> = kinds.flat_map(|kind| inputs.store.all(kind, "")).collect();
    bodies.sort_by(|a, b| a.age().cmp(&b.age()));

    let controller = gateway
        .map(|gateway| gateway.controller())
        .unwrap_or_default();
    let mut has_changed = objects.len() != bodies.len();
    let mut earlier = std::mem::replace(objects, Vec::with_capacity(bodies.len()))
        .into_iter()
        .peekable();

    for body in bodies {
        while earlier
            .next_if(|gone| !Arc::ptr_eq(&gone.body, body) && gone.body.age() < body.age())
            .is_some()
        {
            has_changed = true;
        }

        let known = earlier.next_if(|known| known.body.key == body.key);
        if known.as_ref().is_some_and(|known| {
            Arc::ptr_eq(&known.body, body) && inputs.are_unchanged(&known.seen)
        }) {
            objects.extend(known);
            continue;
        }

        let before = known.and_then(|known| known.outcome);
        let was_served = before
            .as_ref()
            .is_some_and(|outcome| !outcome.parts.is_empty());
        let cx = Context::new(
            inputs,
            before.map(|outcome| outcome.parts).unwrap_or_default(),
        );

        let mut outcome = match ingress {
            Some(settings) if body.key.kind == ObjectKind::Ingress => {
                ingress::translate(body, settings, &cx)
            }
            _ => Some(routes::translate(body, &controller, &cx)),
        };

        if let Some(outcome) = &mut outcome {
            outcome.parts.shrink_to_fit();
            outcome.attached.shrink_to_fit();

            // Most routes have the same status as their neighbour, and so share its text.
            let neighbour = objects
                .last()
                .and_then(|it| it.outcome.as_ref()?.status.clone());
            if neighbour == outcome.status {
                outcome.status = neighbour;
            }
        }

        has_changed |= was_served || outcome.is_some();
        let (seen, notes) = cx.finish();
        objects.push(Translated {
            body: Arc::clone(body),
            seen,
            outcome,
            notes,
            selection: Selection::All,
        });
    }

    has_changed | earlier.next().is_some()
}
