//! The desired state in the Kubernetes API server: the statuses of objects, the Services of
//! Gateways, the ConfigMap of host name owners, and Events.

use super::{
    ObjectHost, ObjectKey, ObjectKind, ObjectStore, Translator,
    context::{Context, Inputs},
    gateways::addresses_of,
    object::Body,
    owners::{OwnerRecord, RecordTooLarge},
    problem::{Problem, Reason},
    routes, shortened,
    specs::Service,
    stable_hash,
    tenants::Selection,
    tls_policy::{self, PolicyUse},
};
use config::ObjectSettings;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

impl Translator {
    /// Returns the statuses, Services and Events that should exist in Kubernetes, as JSON.
    pub fn wishes(&self, store: &ObjectStore, host: &dyn ObjectHost) -> Vec<(ObjectKey, Arc<str>)> {
        let Some(own) = self
            .base
            .as_ref()
            .and_then(|(base, _)| base.objects.as_ref())
        else {
            return Vec::new();
        };

        // An API server that has just started may not serve a kind yet. Nothing is deleted or
        // emptied for that.
        let knows_gateway_api = store.knows_gateway_api();
        let mut wishes = if knows_gateway_api {
            self.gateways.wishes.clone()
        } else {
            Vec::new()
        };

        let mut attached = HashMap::<(&ObjectKey, usize), u32>::new();
        let mut policies = BTreeMap::<&ObjectKey, BTreeMap<&ObjectKey, bool>>::new();
        let of_ingress = ingress_status(&own.settings, store);
        let mut of_objects = Vec::with_capacity(self.objects.len());
        for (object, outcome) in self
            .objects
            .iter()
            .filter_map(|it| Some((it, it.outcome.as_ref()?)))
        {
            let status = match (&outcome.status, &object.selection) {
                (Some(status), Selection::Refused(problem)) => {
                    Some(routes::refused_status(status, problem).into())
                }
                (Some(status), _) => Some(Arc::clone(status)),
                (None, _) if object.body.key.kind == ObjectKind::Ingress => of_ingress.clone(),
                (None, _) => None,
            };

            of_objects.extend(status.map(|status| (object.body.key.clone(), status)));
            if !matches!(object.selection, Selection::Refused(_)) {
                for (parent, position) in &outcome.attached {
                    *attached.entry((parent, *position)).or_default() += 1;
                }
            }

            for PolicyUse {
                policy,
                gateway,
                is_conflicted,
            } in &outcome.policies
            {
                *policies
                    .entry(policy)
                    .or_default()
                    .entry(gateway)
                    .or_insert(true) &= is_conflicted;
            }
        }

        if knows_gateway_api {
            for (key, parent) in &self.gateways.parents {
                let status = parent
                    .status(|position| attached.get(&(key, position)).copied().unwrap_or_default());
                wishes.push((key.clone(), status.to_string().into()));
            }
        }

        if knows_gateway_api && let Some(gateway) = &own.settings.gateway {
            let parents = &self.gateways.parents;
            let hosts = &self.hosts;
            let settings = &*own.settings;
            let inputs = Inputs {
                store,
                host,
                settings,
                shared: None,
                any_shared: &own.shared,
                shared_stamp: 0,
                parents,
                hosts,
                is_report: false,
            };

            let cx = Context::new(inputs, Vec::new());
            for policy in store.all(ObjectKind::BackendTlsPolicy, "") {
                let status = tls_policy::status(
                    policy,
                    &policies.remove(&policy.key).unwrap_or_default(),
                    &gateway.controller(),
                    &cx,
                );
                wishes.push((policy.key.clone(), status.to_string().into()));
            }
        }

        wishes.extend(
            of_objects
                .into_iter()
                .filter(|(key, _)| knows_gateway_api || key.kind == ObjectKind::Ingress),
        );

        if knows_gateway_api && let Some(key) = super::host_owners_key(&own.settings) {
            match OwnerRecord::wish(
                [&self.hosts.owners.granted, &self.owners.granted],
                store,
                &key,
            ) {
                Ok(wish) => wishes.extend(wish.map(|wish| (key, wish))),
                Err(RecordTooLarge) => {
                    let problem = Problem::new(
                        Reason::NoResources,
                        "it is full, so new pods give further hosts to the oldest objects that \
                         name them",
                    );
                    wishes.extend(store.get(&key).map(|record| event(&record.body, &problem)));
                }
            }
        }

        wishes.extend(
            self.problems()
                .iter()
                .filter_map(|(key, problem)| Some(event(&store.get(key)?.body, problem))),
        );

        wishes
    }
}

/// Returns the status for Ingresses, with the published Service's addresses. `None` while it has
/// none, because an empty status would remove the hosts from DNS.
fn ingress_status(settings: &ObjectSettings, store: &ObjectStore) -> Option<Arc<str>> {
    let published = settings.ingress.as_ref()?.published.as_ref()?;
    let service = store
        .get(&ObjectKey::new(
            ObjectKind::Service,
            &published.namespace,
            &published.name,
        ))?
        .body
        .read::<Service>()
        .ok()?;
    let addresses: Vec<Value> = addresses_of(&service)
        .map(|(kind, address)| json!({ kind: address }))
        .collect();

    (!addresses.is_empty()).then(|| {
        json!({ "loadBalancer": { "ingress": addresses } })
            .to_string()
            .into()
    })
}

/// Builds the Kubernetes Event for a problem. Its name derives from its content, so it exists once
/// however many pods write it.
fn event(about: &Body, Problem { reason, message }: &Problem) -> (ObjectKey, Arc<str>) {
    let ObjectKey {
        kind,
        namespace,
        name,
    } = &about.key;
    let own_name = format!(
        "{}.{:016x}",
        shortened(name, 200).trim_end_matches(['-', '.']),
        stable_hash(&format!("{} {} {message}", about.uid, about.generation))
    );

    let event = json!({
        "metadata": { "name": own_name },
        "involvedObject": {
            "apiVersion": kind.api_version(),
            "kind": kind.name(),
            "namespace": namespace,
            "name": name,
            "uid": about.uid,
        },
        "type": "Warning",
        "reason": reason.name(),
        "message": shortened(message, 1_024),
        "source": { "component": "shoal" },
        "count": 1,
    });

    (
        ObjectKey::new(ObjectKind::Event, namespace, &own_name),
        event.to_string().into(),
    )
}
