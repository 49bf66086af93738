//! Sets the endpoints of each service to the current pods of its Kubernetes Service, and prevents
//! Services of other namespaces from targeting the ports of shoal's own pods.

use super::{
    ObjectHost, ObjectKey, ObjectKind, ObjectStore, fingerprint,
    object::Body,
    part::BuiltService,
    specs::{EndpointSlice, Service, ServicePort},
};
use config::{Endpoint, GatewayConfig, ObjectSettings, ServiceConfig};
use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

/// The Kubernetes Service port whose pods are the endpoints of a shoal service.
#[derive(Clone)]
pub(super) struct PodSource {
    pub(super) service: ObjectKey,
    pub(super) port: u16,
    pub(super) tls: bool,
    /// A hash of the inputs that the service's endpoints were made from. `None` before the first
    /// update.
    pub(super) stamp: Option<u64>,
    /// Whether one of the Service's endpoints was left out, because its address and port are those
    /// of one of shoal's own pods.
    pub(super) names_own_port: bool,
}

/// The addresses and ports on which shoal's own pods listen. An EndpointSlice that names them would
/// publish shoal's metrics, or an internal Gateway.
#[derive(Hash)]
struct OwnPorts {
    /// The addresses and port ranges that this node binds.
    bound: Vec<SocketAddr>,
    /// The addresses of all shoal pods, which bind the same ports.
    pods: BTreeSet<String>,
    /// shoal's own namespace, whose Services may target the ports of shoal's own pods.
    namespace: Option<Arc<str>>,
}

impl OwnPorts {
    fn has(&self, endpoint: &Endpoint) -> bool {
        let address = endpoint.host.parse::<IpAddr>().ok();
        let is_of_node = self.bound.iter().any(|own| Some(own.ip()) == address);
        let is_at = |own: IpAddr| {
            Some(own) == address
                || own.is_unspecified() && is_of_node
                || self.pods.contains(&*endpoint.host)
        };

        self.bound
            .iter()
            .any(|own| own.port() == endpoint.port && is_at(own.ip()))
    }
}

pub(super) struct Pods<'a> {
    store: &'a ObjectStore,
    host: &'a dyn ObjectHost,
    own: OwnPorts,
    own_stamp: u64,
}

impl<'a> Pods<'a> {
    pub(super) fn new(
        store: &'a ObjectStore,
        host: &'a dyn ObjectHost,
        base: &GatewayConfig,
        settings: &ObjectSettings,
    ) -> Self {
        let mut bound: Vec<SocketAddr> = base
            .listeners
            .iter()
            .flat_map(|listener| listener.bind.iter().copied())
            .collect();
        bound.extend(base.admin.bind);
        bound.extend(
            base.cluster
                .iter()
                .flat_map(|cluster| [cluster.bind, cluster.advertise]),
        );

        // The Service of a Gateway records the ports that the pods bind for it.
        for service in store
            .gateway_services()
            .filter_map(|service| service.read::<Service>().ok())
        {
            for port in service
                .spec
                .ports
                .iter()
                .filter_map(ServicePort::target_number)
            {
                bound.extend(
                    settings
                        .gateway
                        .iter()
                        .flat_map(|gateway| &gateway.listener.bind)
                        .map(|bind| SocketAddr::new(bind.ip(), port)),
                );
            }
        }

        let mut pods = BTreeSet::new();
        let namespace = settings.own_namespace().cloned();

        // The other pods are behind the Service for Ingresses, and behind that of each Gateway.
        let of_ingresses = settings
            .ingress
            .as_ref()
            .and_then(|ingress| ingress.service.as_ref());
        let of_ingresses = of_ingresses
            .map(|service| ObjectKey::new(ObjectKind::Service, &service.namespace, &service.name));

        let of_gateway = store
            .gateway_services()
            .find(|service| Some(&service.key.namespace) == namespace.as_ref());
        for service in of_ingresses
            .iter()
            .chain(of_gateway.map(|service| &service.key))
        {
            let slices = store
                .slices_of(service)
                .filter_map(|slice| slice.read::<EndpointSlice>().ok());
            pods.extend(
                slices
                    .flat_map(|slice| slice.endpoints)
                    .flat_map(|endpoint| endpoint.addresses),
            );
        }

        let own = OwnPorts {
            bound,
            pods,
            namespace,
        };

        Self {
            store,
            host,
            own_stamp: fingerprint(&own),
            own,
        }
    }

    /// Updates a service with its current pods, and returns whether its endpoints have changed.
    pub(super) fn update(&self, service: &mut BuiltService) -> bool {
        let Some(source) = &mut service.pods else {
            return false;
        };

        let stamp = Some(fingerprint(&(
            self.store.pods_stamp(&source.service),
            self.own_stamp,
        )));
        if std::mem::replace(&mut source.stamp, stamp) == stamp {
            return false;
        }

        let found = pods_of(self.store, self.host, &source.service, source.port);
        let is_tenant = self.own.namespace.as_ref() != Some(&source.service.namespace);
        let is_own = |pod: &Endpoint| self.own.has(pod);
        source.names_own_port = is_tenant && found.iter().any(is_own);

        let allowed = found.into_iter().filter(|pod| !(is_tenant && is_own(pod)));
        let endpoints = allowed
            .map(|pod| Endpoint {
                tls: source.tls,
                ..pod
            })
            .collect::<Box<[_]>>()
            .into_vec();

        let has_changed = endpoints != service.config.endpoints;
        if has_changed {
            service.config = Arc::new(ServiceConfig {
                endpoints,
                ..ServiceConfig::clone(&service.config)
            });
        }

        has_changed
    }
}

pub(super) fn pods_of(
    store: &ObjectStore,
    host: &dyn ObjectHost,
    service: &ObjectKey,
    port: u16,
) -> Vec<Endpoint> {
    let Some(found) = store.get(service) else {
        return Vec::new();
    };

    let slice = |body: &Arc<Body>| {
        let mut slice = body.value();
        slice["metadata"]["name"] = (*body.key.name).into();
        slice
    };
    let slices: Vec<_> = store.slices_of(service).map(slice).collect();
    host.endpoints(&found.body.value(), &slices, port)
}
