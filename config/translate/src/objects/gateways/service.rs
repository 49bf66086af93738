//! Plans the Kubernetes Service that exposes a Gateway. Its `targetPort`s record which ports of
//! shoal's pods are assigned to the Gateway, so that all pods agree on them.

use crate::objects::{
    ObjectKey, ObjectKind, ObjectStore, items, members,
    object::CLASS_LABEL,
    problem::{Problem, Reason},
    shortened,
    specs::{
        Service, Texts,
        gateway::{GatewaySpec, Infrastructure},
    },
    stable_hash, text, texts,
};
use config::GatewayApiSettings;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

/// How long a freed port stays unused. A load balancer may still send a deleted Gateway's requests
/// to it for a while.
const REST: Duration = Duration::from_secs(600);

/// The annotation that lists the labels and annotations shoal has written, so that it can remove
/// them and leave those of others.
const WRITTEN: &str = "shoal/written";

/// Substrings of the names of those Service annotations by which cloud providers decide who can
/// reach a load balancer.
const OF_REACH: [&str; 12] = [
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
pub(in crate::objects) struct PortHistory {
    claimed: BTreeSet<u16>,
    /// The recently freed ports, each with the time at which it was freed.
    resting: BTreeMap<u16, Instant>,
    /// The ports that the node could not bind.
    pub(in crate::objects) unbound: BTreeSet<u16>,
    pub(in crate::objects) now: Option<Instant>,
}

pub(super) struct GatewayServices<'a> {
    settings: &'a GatewayApiSettings,
    /// The existing Services of this GatewayClass that no Gateway has claimed so far. Those that
    /// remain at the end are deleted.
    unused: BTreeMap<ObjectKey, Service>,
    /// For each target port on shoal's pods, the oldest Kubernetes Service that uses it.
    owners: BTreeMap<u16, ObjectKey>,
    taken: BTreeSet<u16>,
    wishes: Vec<(ObjectKey, Arc<str>)>,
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
        for (key, service) in all
            .iter()
            .filter_map(|it| Some((&it.key, it.read::<Service>().ok()?)))
        {
            if service
                .labels
                .get(CLASS_LABEL)
                .is_none_or(|class| **class != *settings.class)
            {
                continue;
            }

            for target in service
                .spec
                .ports
                .iter()
                .filter_map(|port| port.target_number())
            {
                owners.entry(target).or_insert_with(|| key.clone());
            }

            unused.insert(key.clone(), service);
        }

        let claimed: BTreeSet<u16> = owners.keys().copied().collect();
        if let Some(now) = history.now {
            history
                .resting
                .retain(|_, since| now.saturating_duration_since(*since) < REST);
            history.resting.extend(
                history
                    .claimed
                    .difference(&claimed)
                    .map(|port| (*port, now)),
            );
        }

        let taken = claimed
            .iter()
            .chain(history.resting.keys())
            .chain(&history.unbound)
            .copied()
            .collect();
        history.claimed = claimed;
        owners.retain(|port, _| !history.unbound.contains(port));

        Self {
            settings,
            unused,
            owners,
            taken,
            wishes: Vec::new(),
        }
    }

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
    /// empty, the Service stays as it is, and so keeps its address. With `may_have_more`, which
    /// means that the Gateway may have unknown ListenerSets, no existing port is removed.
    pub(super) fn of_gateway(
        &mut self,
        gateway: &ObjectKey,
        spec: &GatewaySpec,
        mut ports: Vec<u16>,
        may_have_more: bool,
    ) -> ServiceState {
        let settings = self.settings;
        let key = self.key(gateway);
        let name = &key.name;
        let present = self.unused.remove(&key).unwrap_or_default();
        let first = settings
            .listener
            .bind
            .first()
            .map_or(0, |address| address.port());

        let range = first..first + GatewayApiSettings::PORTS;
        let pairs = present
            .spec
            .ports
            .iter()
            .filter_map(|it| Some((it.port, it.target_number()?)));

        let mut state = ServiceState::default();
        for (port, target) in pairs
            .filter(|(_, target)| range.contains(target) && self.owners.get(target) == Some(&key))
        {
            if !state.targets.values().any(|other| *other == target) {
                state.targets.insert(port, target);
            }
        }

        if may_have_more {
            ports.extend(state.targets.keys());
            ports.sort();
            ports.dedup();
        }

        let mut wanted = Vec::new();
        for port in &ports {
            // Where the search begins differs between Gateways, so that two pods seldom choose one
            // port at once.
            let start = (stable_hash(&format!("{port} {name}"))
                % u64::from(GatewayApiSettings::PORTS)) as usize;
            let free = || {
                range
                    .clone()
                    .cycle()
                    .skip(start)
                    .take(range.len())
                    .find(|target| !self.taken.contains(target))
            };

            let Some(target) = state.targets.get(port).copied().or_else(free) else {
                state.problem = Some(Problem::new(
                    Reason::NoResources,
                    "all ports that the pods have for Gateways are taken",
                ));
                continue;
            };

            self.taken.insert(target);
            wanted.push(json!({
                "name": format!("port-{port}"),
                "protocol": "TCP",
                "port": port,
                "targetPort": target,
            }));
        }

        let asked: Vec<&str> = spec
            .addresses
            .iter()
            .map(|it| it.value.as_str())
            .filter(|it| !it.is_empty())
            .collect();

        let can_ask =
            asked.is_empty() || asked.len() == 1 && &*settings.service_type == "LoadBalancer";
        if !wanted.is_empty() && can_ask {
            let metadata = self.metadata(gateway, &spec.infrastructure, &mut state.notes);
            self.wishes.push((
                key.clone(),
                self.wish(metadata, wanted, asked.first().copied())
                    .to_string()
                    .into(),
            ));
        }

        state.addresses = addresses_of(&present)
            .map(|(kind, value)| {
                json!({
                    "type": if kind == "ip" { "IPAddress" } else { "Hostname" },
                    "value": value,
                })
            })
            .collect();

        let has_asked = asked.iter().all(|asked| {
            state
                .addresses
                .iter()
                .any(|address| address["value"] == *asked)
        });

        state.problem = state.problem.take().or_else(|| match () {
            () if !can_ask => Some(Problem::new(
                Reason::AddressNotUsable,
                "a Gateway can ask for one address, and only of a load balancer",
            )),
            () if ports.iter().any(|port| !state.targets.contains_key(port)) => Some(Problem::new(
                Reason::Pending,
                format!("{key} is being written"),
            )),
            () if state.addresses.is_empty() => Some(Problem::new(
                Reason::AddressNotAssigned,
                format!("{key} has no address yet"),
            )),
            () if !has_asked => Some(Problem::new(
                Reason::AddressNotUsable,
                format!("{key} has got another address"),
            )),
            () => None,
        });

        state
    }

    /// Returns the labels and annotations of a Gateway's Service. Annotations from shoal's
    /// configuration override the Gateway's, including differently named ones about the same
    /// matter.
    fn metadata(
        &self,
        gateway: &ObjectKey,
        infrastructure: &Infrastructure,
        notes: &mut Vec<Problem>,
    ) -> Value {
        let settings = self.settings;
        let is_of_reach = |name: &str| {
            OF_REACH
                .iter()
                .any(|word| name.to_ascii_lowercase().contains(word))
        };

        let limits_reach = settings
            .service_annotations
            .keys()
            .any(|name| is_of_reach(name));

        let mut annotations: Texts = settings
            .service_annotations
            .iter()
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .collect();

        for (name, value) in &infrastructure.annotations {
            match annotations.get(name) {
                Some(own) if own == value => {}
                None if !(limits_reach && is_of_reach(name)) => {
                    _ = annotations.insert(name.clone(), value.clone())
                }
                _ => {
                    let message = format!(
                        "the annotation `{name}` has no effect: the operator's \
                         `service.annotations` decide about that"
                    );
                    notes.push(Problem::new(Reason::NoEffect, message));
                }
            }
        }

        let mut labels = infrastructure.labels.clone();
        labels.insert(CLASS_LABEL.into(), settings.class.to_string());
        labels.insert(
            "gateway.networking.k8s.io/gateway-name".into(),
            shortened(&gateway.name, 63)
                .trim_end_matches(['-', '.'])
                .into(),
        );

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

    fn wish(&self, metadata: Value, ports: Vec<Value>, address: Option<&str>) -> Value {
        let settings = self.settings;
        let policy =
            (&*settings.service_type != "ClusterIP").then_some(if settings.keeps_client_address {
                "Local"
            } else {
                "Cluster"
            });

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
    pub(super) fn into_wishes(self) -> impl Iterator<Item = (ObjectKey, Arc<str>)> {
        self.wishes
            .into_iter()
            .chain(self.unused.into_keys().map(|key| (key, "null".into())))
    }
}

/// Returns the addresses of a Service, each with its type: `ip` or `hostname`.
pub(in crate::objects) fn addresses_of(
    service: &Service,
) -> impl Iterator<Item = (&'static str, &String)> {
    let spec = &service.spec;
    let of_balancer = service.addresses.iter().filter_map(|it| {
        it.ip
            .as_ref()
            .map(|ip| ("ip", ip))
            .or(it.hostname.as_ref().map(|name| ("hostname", name)))
    });

    let inside = spec.cluster_ip.as_ref().filter(|it| {
        spec.r#type != "LoadBalancer" && *it != "None" && spec.external_ips.is_empty()
    });
    of_balancer
        .chain(
            spec.external_ips
                .iter()
                .chain(inside)
                .map(|address| ("ip", address)),
        )
        .take(16)
}

/// Returns the merge patch that turns the `present` Service into the desired one, or `None` if
/// nothing differs.
pub(in crate::objects) fn service_patch(wish: &Value, present: &Value) -> Option<Value> {
    let mut patch = wish.clone();
    let written: Value =
        serde_json::from_str(text(&present["annotations"][WRITTEN])).unwrap_or_default();
    let mut is_same = true;
    for kind in ["labels", "annotations"] {
        is_same &=
            members(&wish["metadata"][kind]).all(|(key, value)| present[kind][key] == *value);
        for key in texts(&written[kind]).filter(|key| wish["metadata"][kind][key].is_null()) {
            patch["metadata"][kind][key] = Value::Null;
        }
    }

    for (key, _) in members(&present["spec"]["selector"])
        .filter(|(key, _)| wish["spec"]["selector"][key].is_null())
    {
        patch["spec"]["selector"][key] = Value::Null;
    }

    let ports = |service: &Value| {
        items(&service["spec"]["ports"])
            .iter()
            .map(|it| [&it["port"], &it["targetPort"]].map(Value::clone))
            .collect::<Vec<_>>()
    };

    is_same &= ports(wish) == ports(present)
        && members(&wish["spec"])
            .all(|(key, value)| key == "ports" || present["spec"][key] == *value);

    (!is_same).then_some(patch)
}
