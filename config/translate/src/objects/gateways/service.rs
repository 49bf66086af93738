//! Plans the Kubernetes Service that exposes a Gateway. Its `targetPort`s record which ports of
//! shoal's pods are assigned to the Gateway, so that all pods agree on them.
//!
//! Several Gateways may have port 443, but they run in the same pods. So each port of a Gateway
//! gets a *target*: a port of the pods that no other Gateway uses.

use crate::objects::{
    ObjectKey, ObjectKind, ObjectStore, items, members,
    object::CLASS_LABEL,
    problem::{Problem, Reason},
    shortened,
    specs::{
        BalancerAddress, Service, ServicePort, Texts,
        gateway::{GatewaySpec, Infrastructure},
    },
    stable_hash, text, texts,
};
use config::GatewayApiSettings;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

/// How long a freed port stays unused. A load balancer may still send a deleted Gateway's requests
/// to it for a while.
const QUARANTINE: Duration = Duration::from_secs(600);

/// The most addresses that the status of a Gateway can list.
const ADDRESSES_MAX: usize = 16;

/// The longest value that Kubernetes allows for a label.
const LABEL_VALUE_MAX: usize = 63;

/// The annotation that lists the labels and annotations shoal has written, so that it can remove
/// them and leave those of others.
const WRITTEN: &str = "shoal/written";

/// Substrings of the names of those Service annotations by which cloud providers decide who can
/// reach a load balancer.
const ACCESS_KEYWORDS: [&str; 12] = [
    "source-ranges",
    "internal",
    "scheme",
    "allow",
    "load-balancer-type",
    "security-group",
    "private",
    "public",
    "pool",
    "subnet",
    "pip-",
    "firewall",
];

/// What a node remembers about the pod ports that it assigns to Kubernetes Gateways: which are in
/// use, were freed recently, or could not be bound.
#[derive(Clone, Default)]
pub(crate) struct PortHistory {
    /// The ports that Services had as targets at the last update.
    claimed: BTreeSet<u16>,
    /// The recently freed ports, each with the time at which it was freed.
    freed: BTreeMap<u16, Instant>,
    /// The ports that the node could not bind.
    pub(crate) unbound: BTreeSet<u16>,
    /// The time of the current translation.
    pub(crate) now: Option<Instant>,
}

impl PortHistory {
    /// Records the ports that Services use now, and returns all that must not be assigned.
    fn update(&mut self, claimed: BTreeSet<u16>) -> BTreeSet<u16> {
        if let Some(now) = self.now {
            self.freed
                .retain(|_, since| now.saturating_duration_since(*since) < QUARANTINE);
            for port in self.claimed.difference(&claimed) {
                self.freed.insert(*port, now);
            }
        }
        self.claimed = claimed;

        self.claimed
            .iter()
            .chain(self.freed.keys())
            .chain(&self.unbound)
            .copied()
            .collect()
    }
}

/// Plans the Services of all Gateways, and assigns their targets.
pub(super) struct GatewayServices<'a> {
    settings: &'a GatewayApiSettings,
    /// The existing Services of this GatewayClass that no Gateway has claimed so far. Those that
    /// remain at the end are deleted.
    unused: BTreeMap<ObjectKey, Service>,
    /// For each target port on shoal's pods, the oldest Kubernetes Service that uses it.
    owners: BTreeMap<u16, ObjectKey>,
    /// The targets that cannot be assigned: in use, recently freed, or impossible to bind.
    taken: BTreeSet<u16>,
    /// The Services that are planned so far, as JSON.
    desired: Vec<(ObjectKey, Arc<str>)>,
}

/// The current state of a Gateway's Kubernetes Service: its target ports, addresses and problems.
#[derive(Default)]
pub(super) struct ServiceState {
    /// The port of the pods for each port of the Gateway.
    pub(super) targets: BTreeMap<u16, u16>,
    pub(super) addresses: Vec<Value>,
    /// Why the Gateway is not programmed.
    pub(super) problem: Option<Problem>,
    pub(super) notes: Vec<Problem>,
}

impl<'a> GatewayServices<'a> {
    pub(super) fn new(
        settings: &'a GatewayApiSettings,
        history: &mut PortHistory,
        store: &ObjectStore,
    ) -> Self {
        let mut all: Vec<_> = store
            .gateway_services()
            .filter(|service| service.key.namespace == settings.service_namespace)
            .collect();
        all.sort_by_key(|service| service.age());

        let mut unused = BTreeMap::new();
        let mut owners = BTreeMap::new();
        for body in all {
            let Ok(service) = body.read::<Service>() else {
                continue;
            };
            let class = service.labels.get(CLASS_LABEL);
            if class.is_none_or(|class| **class != *settings.class) {
                continue;
            }

            let ports = &service.spec.ports;
            for target in ports.iter().filter_map(ServicePort::target_number) {
                owners.entry(target).or_insert_with(|| body.key.clone());
            }
            unused.insert(body.key.clone(), service);
        }

        let taken = history.update(owners.keys().copied().collect());
        owners.retain(|port, _| !history.unbound.contains(port));

        Self {
            settings,
            unused,
            owners,
            taken,
            desired: Vec::new(),
        }
    }

    /// Returns the key of a Gateway's Service. Its name has at most 40 characters of the Gateway's
    /// name and 12 hex digits of a hash, to stay within the 63 characters that a Service's name may
    /// have.
    fn key(&self, gateway: &ObjectKey) -> ObjectKey {
        let hash = stable_hash(&format!("{} {gateway}", self.settings.class));
        let name = format!(
            "gateway-{}-{:012x}",
            shortened(&gateway.name, 40).replace('.', "-"),
            hash >> 16
        );
        ObjectKey::new(ObjectKind::Service, &self.settings.service_namespace, &name)
    }

    /// Keeps the Kubernetes Service of a Gateway unchanged, so that it is not deleted as unused.
    pub(super) fn keep(&mut self, gateway: &ObjectKey) {
        self.unused.remove(&self.key(gateway));
    }

    /// Plans the Kubernetes Service of a Gateway and returns its current state. If `ports` is
    /// empty, the Service stays as it is, and so keeps its address. `may_have_unknown_sets` says
    /// that the API server refuses to list ListenerSets. No existing port is removed then, because
    /// one of them may need it.
    pub(super) fn plan(
        &mut self,
        gateway: &ObjectKey,
        spec: &GatewaySpec,
        mut ports: Vec<u16>,
        may_have_unknown_sets: bool,
    ) -> ServiceState {
        let key = self.key(gateway);
        let present = self.unused.remove(&key).unwrap_or_default();
        let mut state = ServiceState {
            targets: self.usable_targets(&key, &present),
            addresses: status_addresses(&present),
            ..ServiceState::default()
        };

        if may_have_unknown_sets {
            ports.extend(state.targets.keys());
            ports.sort();
            ports.dedup();
        }
        let service_ports = self.assign_targets(&key, &ports, &state.targets);
        let is_out_of_ports = service_ports.len() < ports.len();

        let requested: Vec<&str> = spec
            .addresses
            .iter()
            .map(|address| address.value.as_str())
            .filter(|address| !address.is_empty())
            .collect();
        let is_load_balancer = &*self.settings.service_type == "LoadBalancer";
        let can_request_addresses =
            requested.is_empty() || (requested.len() == 1 && is_load_balancer);

        if !service_ports.is_empty() && can_request_addresses {
            let metadata = self.metadata(gateway, &spec.infrastructure, &mut state.notes);
            let service = self.desired_service(metadata, service_ports, requested.first().copied());
            self.desired.push((key.clone(), service.to_string().into()));
        }

        state.problem = if is_out_of_ports {
            let message = "all pod ports reserved for Gateways are in use";
            Some(Problem::new(Reason::NoResources, message))
        } else if !can_request_addresses {
            let message = "a Gateway can request only one address, and only with a Service of type \
                           LoadBalancer";
            Some(Problem::new(Reason::AddressNotUsable, message))
        } else {
            state.why_not_ready(&key, &ports, &requested)
        };

        state
    }

    /// Returns the ports that the pods have for Gateways.
    fn target_range(&self) -> Range<u16> {
        let bind = &self.settings.listener.bind;
        let first = bind.first().map_or(0, |address| address.port());
        first..first + GatewayApiSettings::PORTS
    }

    /// Returns the target of each port of an existing Service, if it is in range, belongs to this
    /// Service, and is not the target of an earlier port.
    fn usable_targets(&self, key: &ObjectKey, service: &Service) -> BTreeMap<u16, u16> {
        let range = self.target_range();
        let mut targets = BTreeMap::new();
        for port in &service.spec.ports {
            if let Some(target) = port.target_number()
                && range.contains(&target)
                && self.owners.get(&target) == Some(key)
                && !targets.values().any(|other| *other == target)
            {
                targets.insert(port.port, target);
            }
        }

        targets
    }

    /// Returns the `spec.ports` of a Service. A port keeps its `present` target or gets a free one,
    /// and is left out if none is free.
    fn assign_targets(
        &mut self,
        service: &ObjectKey,
        ports: &[u16],
        present: &BTreeMap<u16, u16>,
    ) -> Vec<Value> {
        let mut entries = Vec::new();
        for port in ports {
            let kept = present.get(port).copied();
            let Some(target) = kept.or_else(|| self.free_target(service, *port)) else {
                continue;
            };

            self.taken.insert(target);
            entries.push(json!({
                "name": format!("port-{port}"),
                "protocol": "TCP",
                "port": port,
                "targetPort": target,
            }));
        }

        entries
    }

    fn free_target(&self, service: &ObjectKey, port: u16) -> Option<u16> {
        // Where the search begins differs between Gateways, so that two pods seldom choose one
        // port at once.
        let hash = stable_hash(&format!("{port} {}", service.name));
        let start = (hash % u64::from(GatewayApiSettings::PORTS)) as usize;

        let range = self.target_range();
        let count = range.len();
        range
            .cycle()
            .skip(start)
            .take(count)
            .find(|target| !self.taken.contains(target))
    }

    /// Returns the labels and annotations of a Gateway's Service.
    fn metadata(
        &self,
        gateway: &ObjectKey,
        infrastructure: &Infrastructure,
        notes: &mut Vec<Problem>,
    ) -> Value {
        let name = shortened(&gateway.name, LABEL_VALUE_MAX).trim_end_matches(['-', '.']);
        let mut labels = infrastructure.labels.clone();
        labels.insert(CLASS_LABEL.into(), self.settings.class.to_string());
        labels.insert("gateway.networking.k8s.io/gateway-name".into(), name.into());

        let mut annotations = self.merged_annotations(infrastructure, notes);
        annotations.insert(
            "shoal/gateway".into(),
            format!("{}/{}", gateway.namespace, gateway.name),
        );

        let written = json!({
            "labels": labels.keys().collect::<Vec<_>>(),
            "annotations": annotations.keys().collect::<Vec<_>>(),
        });
        annotations.insert(WRITTEN.into(), written.to_string());

        json!({ "labels": labels, "annotations": annotations })
    }

    /// Returns the annotations from shoal's configuration, and those of the Gateway that they do
    /// not override. If one of the former says who can reach the load balancer, the Gateway may set
    /// no annotation about that, whatever its name.
    fn merged_annotations(
        &self,
        infrastructure: &Infrastructure,
        notes: &mut Vec<Problem>,
    ) -> Texts {
        let settings = self.settings;
        let operator_limits_access = settings
            .service_annotations
            .keys()
            .any(|name| is_about_access(name));

        let mut annotations: Texts = settings
            .service_annotations
            .iter()
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .collect();

        for (name, value) in &infrastructure.annotations {
            let is_overridden = match annotations.get(name) {
                Some(of_operator) => of_operator != value,
                None => operator_limits_access && is_about_access(name),
            };

            if is_overridden {
                let message = format!(
                    "annotation `{name}` has no effect: the Service annotations in shoal's own \
                     configuration (`gatewayApi.serviceAnnotations` and the source ranges in the \
                     Helm chart) take precedence"
                );
                notes.push(Problem::new(Reason::NoEffect, message));
            } else {
                annotations.insert(name.clone(), value.clone());
            }
        }

        annotations
    }

    fn desired_service(&self, metadata: Value, ports: Vec<Value>, address: Option<&str>) -> Value {
        let settings = self.settings;
        let policy = if &*settings.service_type == "ClusterIP" {
            None
        } else if settings.keeps_client_address {
            Some("Local")
        } else {
            Some("Cluster")
        };

        json!({
            "metadata": metadata,
            "spec": {
                "type": settings.service_type,
                "selector": settings.service_selector,
                "ports": ports,
                "externalTrafficPolicy": policy,
                "loadBalancerIP": address,
            },
        })
    }

    /// Returns the desired Services as JSON. `null` deletes the Service of a Gateway that is gone.
    pub(super) fn into_desired(self) -> impl Iterator<Item = (ObjectKey, Arc<str>)> {
        let deleted = self.unused.into_keys().map(|key| (key, "null".into()));
        self.desired.into_iter().chain(deleted)
    }
}

impl ServiceState {
    /// Returns what the Service `key` still lacks of these ports and `requested` addresses.
    fn why_not_ready(&self, key: &ObjectKey, ports: &[u16], requested: &[&str]) -> Option<Problem> {
        if ports.iter().any(|port| !self.targets.contains_key(port)) {
            Some(Problem::new(
                Reason::Pending,
                format!("waiting for {key} to be created or updated"),
            ))
        } else if self.addresses.is_empty() {
            let message = format!("{key} has no address yet");
            Some(Problem::new(Reason::AddressNotAssigned, message))
        } else if !requested.iter().all(|address| self.has_address(address)) {
            let message = format!("{key} was assigned a different address than the one requested");
            Some(Problem::new(Reason::AddressNotUsable, message))
        } else {
            None
        }
    }

    fn has_address(&self, address: &str) -> bool {
        self.addresses.iter().any(|own| own["value"] == address)
    }
}

fn is_about_access(annotation: &str) -> bool {
    let annotation = annotation.to_ascii_lowercase();
    ACCESS_KEYWORDS.iter().any(|word| annotation.contains(word))
}

/// Returns the addresses of a Service as the status of a Gateway lists them.
fn status_addresses(service: &Service) -> Vec<Value> {
    let mut addresses = Vec::new();
    for (kind, value) in addresses_of(service) {
        let kind = if kind == "ip" {
            "IPAddress"
        } else {
            "Hostname"
        };
        addresses.push(json!({ "type": kind, "value": value }));
    }

    addresses
}

/// Returns the addresses of a Service, each with its type: `ip` or `hostname`.
pub(crate) fn addresses_of(service: &Service) -> impl Iterator<Item = (&'static str, &String)> {
    let spec = &service.spec;
    let uses_cluster_ip = spec.r#type != "LoadBalancer" && spec.external_ips.is_empty();

    // A headless Service has the cluster IP `None`.
    let cluster_ip = match &spec.cluster_ip {
        Some(ip) if uses_cluster_ip && ip != "None" => Some(ip),
        _ => None,
    };

    let of_balancer = service.addresses.iter().filter_map(balancer_address);
    let others = spec.external_ips.iter().chain(cluster_ip);
    of_balancer
        .chain(others.map(|ip| ("ip", ip)))
        .take(ADDRESSES_MAX)
}

fn balancer_address(address: &BalancerAddress) -> Option<(&'static str, &String)> {
    match (&address.ip, &address.hostname) {
        (Some(ip), _) => Some(("ip", ip)),
        (None, Some(name)) => Some(("hostname", name)),
        (None, None) => None,
    }
}

/// Returns the merge patch that turns the `present` Service into the desired one, or `None` if
/// nothing differs. `present` is in the stored form, which has `labels` and `annotations` at the
/// top level and not in `metadata`.
pub(crate) fn service_patch(desired: &Value, present: &Value) -> Option<Value> {
    // In a merge patch, `null` removes a key.
    let mut patch = desired.clone();
    let written: Value =
        serde_json::from_str(text(&present["annotations"][WRITTEN])).unwrap_or_default();
    for kind in ["labels", "annotations"] {
        for key in texts(&written[kind]) {
            if desired["metadata"][kind][key].is_null() {
                patch["metadata"][kind][key] = Value::Null;
            }
        }
    }
    for (key, _) in members(&present["spec"]["selector"]) {
        if desired["spec"]["selector"][key].is_null() {
            patch["spec"]["selector"][key] = Value::Null;
        }
    }

    (!is_up_to_date(desired, present)).then_some(patch)
}

fn is_up_to_date(desired: &Value, present: &Value) -> bool {
    let has_metadata = ["labels", "annotations"].into_iter().all(|kind| {
        members(&desired["metadata"][kind]).all(|(key, value)| present[kind][key] == *value)
    });
    let has_spec = members(&desired["spec"])
        .all(|(key, value)| key == "ports" || present["spec"][key] == *value);

    has_metadata && has_spec && ports_with_targets(desired).eq(ports_with_targets(present))
}

fn ports_with_targets(service: &Value) -> impl Iterator<Item = (&Value, &Value)> {
    items(&service["spec"]["ports"])
        .iter()
        .map(|port| (&port["port"], &port["targetPort"]))
}
