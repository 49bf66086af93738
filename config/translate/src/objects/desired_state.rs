//! The desired state in the Kubernetes API server: the statuses of objects, the Services of
//! Gateways, the ConfigMap of host name owners, and Events.

use super::{
    Object, ObjectHost, ObjectKey, ObjectKind, ObjectStore, Translator,
    context::{Context, Inputs},
    gateways::addresses_of,
    owners::{OwnerRecord, RecordTooLarge},
    problem::{Problem, Reason},
    routes, shortened,
    specs::Service,
    stable_hash,
    tenants::Selection,
    tls_policy,
    translator::{Outcome, Translated},
};
use config::{ObjectSettings, ObjectsConfig};
use config_reader::shared_definitions::SharedDefinitions;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

/// An object with the state that it should have, as JSON.
type Desired = (ObjectKey, Arc<str>);

/// How much of an object's name goes into that of its Event. With the hash, the name stays within
/// the 253 characters that Kubernetes allows.
const EVENT_NAME_PREFIX_MAX: usize = 200;
const EVENT_MESSAGE_MAX: usize = 1_024;

impl Translator {
    /// Returns the statuses, Services and Events that should exist in Kubernetes, as JSON.
    pub fn desired_states(
        &self,
        store: &ObjectStore,
        host: &dyn ObjectHost,
    ) -> Vec<(ObjectKey, Arc<str>)> {
        let Some(config) = self.objects_config() else {
            return Vec::new();
        };
        let settings = &*config.settings;

        // An API server that has just started may not serve the kinds of Gateway API yet. That must
        // not delete Services or empty statuses.
        let knows_gateway_api = store.knows_gateway_api();
        let mut desired = Vec::new();
        if knows_gateway_api {
            desired.extend_from_slice(&self.gateways.desired);
            desired.extend(self.parent_statuses());
            desired.extend(self.policy_statuses(config, store, host));
        }

        let ingress_status = ingress_status(settings, store);
        for (object, outcome) in self.outcomes() {
            let key = &object.body.key;
            let may_write_status = knows_gateway_api || key.kind == ObjectKind::Ingress;
            if may_write_status
                && let Some(status) = status_of(object, outcome, ingress_status.as_ref())
            {
                desired.push((key.clone(), status));
            }
        }

        if knows_gateway_api {
            desired.extend(self.owner_record(settings, store));
        }

        for (key, problem) in self.problems() {
            if let Some(object) = store.get(&key) {
                desired.push(event(object, &problem));
            }
        }

        desired
    }

    /// Returns the statuses of Gateways and ListenerSets, with the number of routes per listener.
    fn parent_statuses(&self) -> Vec<Desired> {
        let mut route_counts = HashMap::<(&ObjectKey, usize), u32>::new();
        for (object, outcome) in self.outcomes() {
            if matches!(object.selection, Selection::Refused(_)) {
                continue;
            }
            for (parent, listener) in &outcome.attached {
                *route_counts.entry((parent, *listener)).or_default() += 1;
            }
        }

        let mut statuses = Vec::new();
        for (key, parent) in &self.gateways.parents {
            let status =
                parent.status(|listener| route_counts.get(&(key, listener)).copied().unwrap_or(0));
            statuses.push((key.clone(), status.to_string().into()));
        }

        statuses
    }

    /// Returns the statuses of BackendTLSPolicies.
    fn policy_statuses(
        &self,
        config: &ObjectsConfig,
        store: &ObjectStore,
        host: &dyn ObjectHost,
    ) -> Vec<Desired> {
        let Some(gateway_api) = &config.settings.gateway else {
            return Vec::new();
        };

        // A policy is conflicted where an older one names the same target. Its status says so for a
        // Gateway only if that is true of every backend for which the Gateway uses it.
        let mut gateways_by_policy = BTreeMap::<&ObjectKey, BTreeMap<&ObjectKey, bool>>::new();
        for used in self.outcomes().flat_map(|(_, outcome)| &outcome.policies) {
            let gateways = gateways_by_policy.entry(&used.policy).or_default();
            let is_conflicted = gateways.entry(&used.gateway).or_insert(true);
            *is_conflicted &= used.is_conflicted;
        }

        let inputs = Inputs {
            store,
            host,
            settings: &config.settings,
            shared: None,
            any_shared: SharedDefinitions::from_config(config),
            shared_stamp: 0,
            parents: &self.gateways.parents,
            hosts: &self.hosts,
            is_report: false,
        };
        let cx = Context::new(inputs, Vec::new());

        let mut statuses = Vec::new();
        for policy in store.all(ObjectKind::BackendTlsPolicy, "") {
            let gateways = gateways_by_policy.remove(&policy.key).unwrap_or_default();
            let status = tls_policy::status(policy, &gateways, &gateway_api.controller(), &cx);
            statuses.push((policy.key.clone(), status.to_string().into()));
        }

        statuses
    }

    /// Returns the ConfigMap of host owners if it needs a change, or an Event if it is full.
    fn owner_record(&self, settings: &ObjectSettings, store: &ObjectStore) -> Option<Desired> {
        let key = super::host_owners_key(settings)?;
        let of_ingresses = &self.hosts.owners.granted;
        let of_gateways = &self.owners.granted;

        match OwnerRecord::desired_config_map(of_ingresses, of_gateways, store, &key) {
            Ok(Some(config_map)) => Some((key, config_map)),
            Ok(None) => None,
            Err(RecordTooLarge) => {
                let problem = Problem::new(
                    Reason::NoResources,
                    "the host ownership ConfigMap is full, so unrecorded hosts may change owner \
                     when a shoal pod starts: each is assigned to the namespace of the oldest \
                     object that claims it",
                );
                Some(event(store.get(&key)?, &problem))
            }
        }
    }
}

/// Returns the status that a route or an Ingress should have.
fn status_of(
    object: &Translated,
    outcome: &Outcome,
    ingress_status: Option<&Arc<str>>,
) -> Option<Arc<str>> {
    let Some(status) = &outcome.status else {
        // Ingresses have no status of their own: all get the same.
        let is_ingress = object.body.key.kind == ObjectKind::Ingress;
        return if is_ingress {
            ingress_status.cloned()
        } else {
            None
        };
    };

    match &object.selection {
        Selection::Refused(problem) => Some(routes::refused_status(status, problem).into()),
        Selection::All | Selection::Partial(_) => Some(Arc::clone(status)),
    }
}

/// Returns the status for Ingresses, with the published Service's addresses. `None` while it has
/// none, because an empty status would remove the hosts from DNS.
fn ingress_status(settings: &ObjectSettings, store: &ObjectStore) -> Option<Arc<str>> {
    let published = settings.ingress.as_ref()?.published.as_ref()?;
    let key = ObjectKey::new(ObjectKind::Service, &published.namespace, &published.name);
    let service: Service = store.get(&key)?.body.read().ok()?;

    let addresses: Vec<Value> = addresses_of(&service)
        .map(|(kind, address)| json!({ kind: address }))
        .collect();
    if addresses.is_empty() {
        return None;
    }

    let status = json!({ "loadBalancer": { "ingress": addresses } });
    Some(status.to_string().into())
}

/// Builds the Kubernetes Event for a problem. Its name derives from its content, so it exists once
/// however many pods write it.
fn event(object: &Object, Problem { reason, message }: &Problem) -> Desired {
    let about = &object.body;
    let ObjectKey {
        kind,
        namespace,
        name,
    } = &about.key;
    let event_name = format!(
        "{}.{:016x}",
        shortened(name, EVENT_NAME_PREFIX_MAX).trim_end_matches(['-', '.']),
        stable_hash(&format!("{} {} {message}", about.uid, about.generation))
    );

    let event = json!({
        "metadata": { "name": event_name },
        "involvedObject": {
            "apiVersion": object.api_version(),
            "kind": kind.name(),
            "namespace": namespace,
            "name": name,
            "uid": about.uid,
        },
        "type": "Warning",
        "reason": reason.name(),
        "message": shortened(message, EVENT_MESSAGE_MAX),
        "source": { "component": "shoal" },
        "count": 1,
    });

    (
        ObjectKey::new(ObjectKind::Event, namespace, &event_name),
        event.to_string().into(),
    )
}
