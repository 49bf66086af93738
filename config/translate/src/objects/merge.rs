//! Merges the fragments translated from Kubernetes objects into the configuration from the node's
//! file or the cluster's documents.
//!
//! Routes are ordered by the age of their objects. Equally specific routes keep that order, so the
//! older one wins.

use super::{
    ObjectKey,
    gateways::Gateways,
    owners::HostOwners,
    part::{BuiltPart, BuiltService},
    pods::Pods,
    tenants::{Selection, Tenants},
    translator::{HostCertificate, Translated},
};
use config::{
    AuthProvider, GatewayConfig, HostCertificates, Limit, ListenerConfig, ListenerTls,
    ObjectSettings, ObjectsConfig, Route, RoutingTable, ServiceConfig, ServiceName,
    documents::ObjectFiles, routing_table::assign_slots,
};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::Arc,
};

/// Merges the fragments translated from Kubernetes objects into a configuration. It reuses what has
/// not changed, so that the node need not prepare that again.
#[derive(Clone, Default)]
pub(super) struct Merger {
    /// The services with their current pods. A change of pods leaves routes as they are.
    services: HashMap<ServiceName, BuiltService>,
    listeners: Vec<Arc<ListenerConfig>>,
    /// The previous routing table, whose index the next one may share.
    routes: Arc<RoutingTable>,
}

/// The accumulated routes, services, limits, providers and files translated from all Kubernetes
/// objects.
struct Sum {
    routes: Vec<Arc<Route>>,
    services: Vec<Arc<ServiceConfig>>,
    by_name: HashMap<ServiceName, BuiltService>,
    limits: BTreeMap<config::LimitName, Arc<Limit>>,
    /// The authentication providers, oldest first, because the node identifies them by index.
    providers: Vec<Arc<AuthProvider>>,
    provider_names: HashSet<config::ProviderName>,
    files: ObjectFiles,
}

impl Merger {
    /// Updates all services with their current pods, and returns whether any endpoints have
    /// changed.
    pub(super) fn update_pods(&mut self, pods: &Pods<'_>) -> bool {
        self.services
            .values_mut()
            .fold(false, |has_changed, service| {
                pods.update(service) | has_changed
            })
    }

    /// Returns the Kubernetes Services whose EndpointSlices point at a port of shoal's own pods.
    /// Such endpoints get no requests.
    pub(super) fn services_at_own_ports(&self) -> BTreeSet<&ObjectKey> {
        let sources = self
            .services
            .values()
            .filter_map(|service| service.pods.as_ref());
        sources
            .filter(|source| source.names_own_port)
            .map(|source| &source.service)
            .collect()
    }

    pub(super) fn merge(
        &mut self,
        base: &Arc<GatewayConfig>,
        gateways: &mut Gateways,
        objects: &mut [Translated],
        (pods, owners): (&Pods<'_>, &HostOwners),
    ) -> GatewayConfig {
        let own = base
            .objects
            .as_ref()
            .expect("only a configuration with objects is merged");

        // All get a number, served or not, and keep it in their parts. Those of `base` come first,
        // and so keep theirs.
        let mut routes = base.routes.as_slice().to_vec();
        let of_objects = objects
            .iter_mut()
            .filter_map(|object| object.outcome.as_mut())
            .flat_map(|outcome| &mut outcome.parts);
        assign_slots(
            routes.iter_mut().chain(
                gateways
                    .parts
                    .iter_mut()
                    .chain(of_objects)
                    .flat_map(|part| part.routes.iter_mut()),
            ),
        );

        let mut sum = Sum {
            routes,
            services: base.services.clone(),
            by_name: HashMap::with_capacity(self.services.len()),
            limits: BTreeMap::new(),
            providers: Vec::new(),
            provider_names: HashSet::new(),
            files: gateways.files.clone(),
        };
        let mut add = |part: &BuiltPart, is_served: &dyn Fn(&Route) -> bool, sum: &mut Sum| {
            for built in &part.services {
                if !sum.by_name.contains_key(&built.config.name) {
                    let known = self
                        .services
                        .remove(&built.config.name)
                        .filter(|known| known.fingerprint == built.fingerprint);
                    let service = known.unwrap_or_else(|| {
                        let mut service = built.clone();
                        pods.update(&mut service);
                        service
                    });
                    sum.services.push(Arc::clone(&service.config));
                    sum.by_name.insert(built.config.name.clone(), service);
                }
            }

            sum.add(part, is_served);
        };

        for part in &gateways.parts {
            add(part, &|_| true, &mut sum);
        }

        let mut tenants = Tenants::new(&own.settings, owners, objects);
        let mut certificates = Vec::new();
        for object in objects.iter_mut() {
            let Some(outcome) = &mut object.outcome else {
                continue;
            };

            let taken;
            (object.selection, taken) = tenants.select(&object.body.key, outcome);
            if matches!(object.selection, Selection::Refused(_)) {
                continue;
            }

            for part in &outcome.parts {
                let gateway = if taken.is_empty() {
                    None
                } else {
                    part.gateway.clone()
                };

                add(
                    part,
                    &|route| {
                        !taken.iter().any(|(of, host)| {
                            Some(of) == gateway.as_ref() && *host == route.matcher.host
                        })
                    },
                    &mut sum,
                );
            }

            certificates.extend(&outcome.certificates);
            sum.files.extend(
                outcome
                    .files
                    .iter()
                    .map(|(path, content)| (path.clone(), Arc::clone(content))),
            );
        }

        certificates.sort_by_key(|certificate| !certificate.has_host);
        let mut seen = HashSet::new();
        certificates.retain(|certificate| seen.insert(&certificate.host));

        let of_file = base
            .listeners
            .iter()
            .map(|listener| with_certificates(listener, &certificates, &own.settings));
        let listeners = of_file.chain(gateways.sockets.iter().cloned());
        let listeners: Vec<_> = listeners
            .map(|new| {
                self.listeners
                    .iter()
                    .find(|known| known.name == new.name && ***known == *new)
                    .cloned()
                    .unwrap_or(new)
            })
            .collect();
        (self.listeners, self.services) = (listeners.clone(), sum.by_name);

        let (of_routes, of_operators) = base.providers.split_at(
            base.providers
                .partition_point(|provider| !provider.is_only_for_operators()),
        );
        let mut carried = base.carried.clone();
        carried.of_objects = Arc::new(sum.files);

        let mut telemetry = base.telemetry.clone();
        if telemetry.access_log.format.is_some() {
            telemetry.access_log.credential_parameters.extend(
                sum.providers
                    .iter()
                    .filter_map(|provider| provider.query.clone()),
            );
        }

        self.routes = Arc::new(base.routes.with_routes(sum.routes, &self.routes));

        GatewayConfig {
            telemetry,
            listeners,
            services: sum.services,
            limits: base
                .limits
                .iter()
                .cloned()
                .chain(sum.limits.into_values())
                .collect(),
            providers: [of_routes, &sum.providers, of_operators].concat(),
            routes: Arc::clone(&self.routes),
            carried,
            objects: Some(ObjectsConfig {
                base: Some(Arc::clone(base)),
                ..own.clone()
            }),
            ..GatewayConfig::clone(base)
        }
    }
}

impl Sum {
    fn add(&mut self, part: &BuiltPart, is_served: &dyn Fn(&Route) -> bool) {
        self.routes
            .extend(part.routes.iter().filter(|route| is_served(route)).cloned());
        let Some(rest) = &part.rest else { return };
        for limit in &rest.limits {
            self.limits
                .entry(limit.name.clone())
                .or_insert_with(|| Arc::clone(limit));
        }

        self.providers.extend(
            rest.providers
                .iter()
                .filter(|provider| self.provider_names.insert(provider.name.clone()))
                .cloned(),
        );
        self.files.extend(
            rest.files
                .iter()
                .map(|(path, content)| (path.clone(), Arc::clone(content))),
        );
    }
}

fn with_certificates(
    listener: &Arc<ListenerConfig>,
    certificates: &[&HostCertificate],
    settings: &ObjectSettings,
) -> Arc<ListenerConfig> {
    let serves_ingresses = settings
        .ingress
        .as_ref()
        .is_some_and(|ingress| ingress.listeners.contains(&listener.name));
    let tls = match &listener.tls {
        Some(tls) if serves_ingresses => tls,
        _ => return Arc::clone(listener),
    };

    // A certificate for other names is better than a handshake that fails.
    let has_own = !tls.certificates.is_empty() || !tls.acme.is_empty();
    let usable = certificates
        .iter()
        .filter(|certificate| certificate.has_host || !has_own);
    let hosts = usable
        .map(|certificate| (certificate.host.clone(), vec![certificate.files.clone()]))
        .collect();
    let by_host = Some(HostCertificates {
        hosts,
        share_connections: true,
    });

    Arc::new(ListenerConfig {
        tls: Some(ListenerTls {
            by_host,
            ..tls.clone()
        }),
        ..ListenerConfig::clone(listener)
    })
}
