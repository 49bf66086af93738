//! Merges the fragments translated from Kubernetes objects into the configuration from the node's
//! file or the cluster's documents.
//!
//! Routes are ordered by the age of their objects. Equally specific routes keep that order, so the
//! older one wins.

use super::{
    ObjectKey,
    gateways::Gateways,
    overlaps::{first_tunnels, places_of},
    owners::HostOwners,
    part::{BuiltPart, BuiltService},
    pods::Pods,
    tenants::{Selection, TakenHost, Tenants},
    translator::{HostCertificate, Translated},
    tunnel_bypasses::{self, ProtectedPorts},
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
struct Accumulator<'a> {
    pods: &'a Pods<'a>,
    /// The services of the previous merge, which are reused if their settings are the same.
    earlier: HashMap<ServiceName, BuiltService>,
    routes: Vec<Arc<Route>>,
    services: Vec<Arc<ServiceConfig>>,
    /// The services of this merge that come from objects.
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
        let mut has_changed = false;
        for service in self.services.values_mut() {
            has_changed |= pods.update(service);
        }
        has_changed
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
        pods: &Pods<'_>,
        owners: &HostOwners,
    ) -> GatewayConfig {
        let config = base
            .objects
            .as_ref()
            .expect("only a configuration with objects is merged");

        let mut routes = base.routes.as_slice().to_vec();
        number_routes(&mut routes, gateways, objects);

        let mut all = Accumulator {
            pods,
            by_name: HashMap::with_capacity(self.services.len()),
            earlier: std::mem::take(&mut self.services),
            routes,
            services: base.services.clone(),
            limits: BTreeMap::new(),
            providers: Vec::new(),
            provider_names: HashSet::new(),
            files: gateways.files.clone(),
        };
        let (closing, not_found): (Vec<_>, Vec<_>) =
            gateways.parts.iter().partition(|part| part.has_tunnels());
        for part in not_found {
            all.add_part(part, &[]);
        }
        let tenants = Tenants::new(&config.settings, owners, objects);
        let certificates = all.add_objects(objects, tenants);
        all.add_closing_tunnels(&closing);

        self.update_listeners(
            base,
            gateways,
            &one_per_host(certificates),
            &config.settings,
        );
        self.services = all.by_name;
        self.routes = Arc::new(base.routes.with_routes(all.routes, &self.routes));

        let mut carried = base.carried.clone();
        carried.of_objects = Arc::new(all.files);

        let mut telemetry = base.telemetry.clone();

        // The access log has to know which query parameters carry credentials, also for the
        // providers that objects define.
        if telemetry.access_log.format.is_some() {
            let parameters = all
                .providers
                .iter()
                .filter_map(|provider| provider.query.clone());
            telemetry
                .access_log
                .credential_parameters
                .extend(parameters);
        }

        let limits = base.limits.iter().cloned().chain(all.limits.into_values());
        GatewayConfig {
            telemetry,
            listeners: self.listeners.clone(),
            services: all.services,
            limits: limits.collect(),
            providers: joined_providers(&base.providers, &all.providers),
            routes: Arc::clone(&self.routes),
            carried,
            objects: Some(ObjectsConfig {
                base: Some(Arc::clone(base)),
                ..config.clone()
            }),
            ..GatewayConfig::clone(base)
        }
    }

    /// Collects the listeners of `base` and of the Gateways. An unchanged one keeps its `Arc`.
    fn update_listeners(
        &mut self,
        base: &GatewayConfig,
        gateways: &Gateways,
        certificates: &[&HostCertificate],
        settings: &ObjectSettings,
    ) {
        let of_base = base
            .listeners
            .iter()
            .map(|listener| with_certificates(listener, certificates, settings));

        let earlier = std::mem::take(&mut self.listeners);
        for new in of_base.chain(gateways.sockets.iter().cloned()) {
            let same = earlier
                .iter()
                .find(|known| known.name == new.name && ***known == *new);
            self.listeners.push(same.cloned().unwrap_or(new));
        }
    }
}

impl Accumulator<'_> {
    /// Decides which routes of each object are served, and adds them. Returns the certificates of
    /// the objects that are served.
    fn add_objects<'o>(
        &mut self,
        objects: &'o mut [Translated],
        mut tenants: Tenants<'_>,
    ) -> Vec<&'o HostCertificate> {
        let protected = ProtectedPorts::from_objects(objects);
        let mut certificates = Vec::new();
        for object in objects {
            let Some(outcome) = &object.outcome else {
                continue;
            };

            let (selection, taken) = tenants.select(&object.body.key, outcome);
            object.selection = selection;
            if matches!(object.selection, Selection::Refused(_)) {
                continue;
            }

            let first = self.routes.len();
            for part in &outcome.parts {
                self.add_part(part, &taken);
            }
            if let Some(problem) = protected.bypassed_by(&object.body.key, &outcome.parts) {
                for tunnel in &mut self.routes[first..] {
                    *tunnel = tunnel_bypasses::closed(tunnel, &problem);
                }
                object.selection = Selection::Refused(Box::new(problem));
            }

            self.add_files(&outcome.files);
            certificates.extend(&outcome.certificates);
        }

        certificates
    }

    /// Adds the tunnels that close the connections of Gateway listeners, except where the tunnel of
    /// a route takes them all.
    fn add_closing_tunnels(&mut self, parts: &[&BuiltPart]) {
        if parts.is_empty() {
            return;
        }

        let served = first_tunnels(&self.routes);
        let needed: Vec<_> = parts
            .iter()
            .flat_map(|part| &part.routes)
            .filter(|tunnel| places_of(tunnel).all(|place| !served.contains_key(&place)))
            .cloned()
            .collect();
        self.routes.extend(needed);
    }

    /// Adds a fragment, without its routes for hosts that other namespaces own.
    fn add_part(&mut self, part: &BuiltPart, taken: &[TakenHost]) {
        for service in &part.services {
            self.add_service(service);
        }

        for route in &part.routes {
            let is_taken = taken.iter().any(|taken| {
                part.gateway.as_ref() == Some(&taken.gateway) && route.matcher.host == taken.host
            });
            if !is_taken {
                self.routes.push(Arc::clone(route));
            }
        }

        let Some(rest) = &part.rest else { return };
        for limit in &rest.limits {
            self.limits
                .entry(limit.name.clone())
                .or_insert_with(|| Arc::clone(limit));
        }
        for provider in &rest.providers {
            if self.provider_names.insert(provider.name.clone()) {
                self.providers.push(Arc::clone(provider));
            }
        }
        self.add_files(&rest.files);
    }

    fn add_service(&mut self, built: &BuiltService) {
        let name = &built.config.name;
        if self.by_name.contains_key(name) {
            return;
        }

        let service = match self.earlier.remove(name) {
            Some(known) if known.fingerprint == built.fingerprint => known,
            _ => {
                let mut service = built.clone();
                self.pods.update(&mut service);
                service
            }
        };
        self.services.push(Arc::clone(&service.config));
        self.by_name.insert(name.clone(), service);
    }

    fn add_files(&mut self, files: &ObjectFiles) {
        for (path, content) in files {
            self.files.insert(path.clone(), Arc::clone(content));
        }
    }
}

/// Gives every route its `Route::index`, whether it is served or not. The index is written into the
/// cached parts, so that a route has the same one in the next merge. The routes of the base
/// configuration come first, and so keep the index that they have.
fn number_routes(of_base: &mut [Arc<Route>], gateways: &mut Gateways, objects: &mut [Translated]) {
    let of_objects = objects
        .iter_mut()
        .filter_map(|object| object.outcome.as_mut())
        .flat_map(|outcome| &mut outcome.parts);
    let parts = gateways.parts.iter_mut().chain(of_objects);
    let of_parts = parts.flat_map(|part| part.routes.iter_mut());

    assign_slots(of_base.iter_mut().chain(of_parts));
}

/// Keeps the first certificate of each host, and prefers one that is valid for that host.
fn one_per_host(mut certificates: Vec<&HostCertificate>) -> Vec<&HostCertificate> {
    // The sort is stable, and puts the valid certificates first.
    certificates.sort_by_key(|certificate| !certificate.has_host);

    let mut seen = HashSet::new();
    certificates.retain(|certificate| seen.insert(&certificate.host));
    certificates
}

/// Inserts the providers of objects before those that are only for operators, which stay last.
fn joined_providers(
    of_base: &[Arc<AuthProvider>],
    of_objects: &[Arc<AuthProvider>],
) -> Vec<Arc<AuthProvider>> {
    let boundary = of_base.partition_point(|provider| !provider.is_only_for_operators());
    let (for_routes, for_operators) = of_base.split_at(boundary);
    [for_routes, of_objects, for_operators].concat()
}

/// Returns the listener with the certificates of Ingresses, if it serves Ingresses over TLS.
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

    // A certificate that is not valid for its host is used only if the listener has none of its
    // own, because it is still better than a handshake that fails.
    let has_own_certificates = !tls.certificates.is_empty() || !tls.acme.is_empty();
    let usable = certificates
        .iter()
        .filter(|certificate| certificate.has_host || !has_own_certificates);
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
