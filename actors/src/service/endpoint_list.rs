//! Determines the endpoints of a service from its configuration, from DNS and from Kubernetes.
//!
//! An endpoint that is configured with an address is used as it is. One with a name becomes one
//! endpoint for each address of the name. Until an address is known, the endpoint stays in the list
//! by its name, and each connection looks the name up, so that a service works from the start. SRV
//! records add endpoints of their own; until they are known there is nothing in their place. The
//! same holds for the pods of a Kubernetes Service.
//!
//! The list is in the order of the configuration, and for each name in the order of its
//! [`Discovery`], whatever order DNS replies arrive in. [`EndpointListEffect::Lookup`] says what to
//! look up, and [`EndpointList::observe`] takes the result.

mod pod_source;

use self::pod_source::PodSource;
use super::{
    discovery::{
        self, DiscoveredAddress, Discovery, DiscoveryMode, DiscoveryState, DnsQuery, DnsResponse,
        KnownRecords,
    },
    pods::ServicePods,
};
use config::{DiscoveryPolicy, Endpoint, KubernetesService, ServiceConfig, SrvLookup};
use std::{collections::HashSet, net::SocketAddr, sync::Arc, time::Instant};

/// An endpoint and its address.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct LocatedEndpoint {
    /// The endpoint as configured or given by an SRV record. Its host is the name for TLS and the
    /// `Host` header, whatever the address is.
    pub endpoint: Endpoint,
    /// The address to connect to; `None` for a Unix socket, and if each connection has to look the
    /// host up.
    pub address: Option<SocketAddr>,
    /// The endpoint's address of the other IP version, tried if the first does not respond.
    pub fallback_address: Option<SocketAddr>,
}

impl LocatedEndpoint {
    /// An endpoint as it is configured, without a lookup.
    pub fn from_configuration(endpoint: Endpoint) -> Self {
        Self {
            address: endpoint.address(),
            fallback_address: None,
            endpoint,
        }
    }

    /// The name that operators see and that hashing uses: `host@address:port` for an address found
    /// by DNS, otherwise `host:port`.
    pub fn name(&self) -> String {
        match self.address {
            Some(address) if self.endpoint.address().is_none() => {
                format!("{}@{address}", self.endpoint.host)
            }
            _ => self.endpoint.authority(),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum EndpointListEffect {
    /// Send this DNS query and pass the result to [`EndpointList::observe`].
    Lookup(DnsQuery),
    /// The complete new list of endpoints. May be empty if all endpoints come from SRV records or
    /// are pods.
    Endpoints(Arc<[LocatedEndpoint]>),
    /// A name has more addresses or targets than are used. Reported once until the number falls.
    TooMany {
        name: Arc<str>,
        found: usize,
        used: usize,
    },
}

/// The endpoints of one service.
#[derive(Debug)]
pub struct EndpointList {
    sources: Vec<EndpointSource>,
    endpoints: Arc<[LocatedEndpoint]>,
    effects: Vec<EndpointListEffect>,
}

/// Where endpoints come from.
#[derive(Debug)]
enum EndpointSource {
    Written(LocatedEndpoint),
    Name {
        written: Endpoint,
        discovery: Discovery,
    },
    Services {
        lookup: SrvLookup,
        discovery: Discovery,
    },
    Pods(PodSource),
}

impl EndpointList {
    /// Starts without any DNS records and looks up all names at once.
    pub fn new(service: &ServiceConfig, now: Instant) -> Self {
        Self::resume(service, &KnownRecords::new(), now)
    }

    /// Starts with the DNS records of a previous instance, and looks up all names again at once.
    pub fn resume(service: &ServiceConfig, known: &KnownRecords, now: Instant) -> Self {
        let mut resolver = Self {
            sources: Vec::new(),
            endpoints: Arc::new([]),
            effects: Vec::new(),
        };
        resolver.set_sources(service, known, now);
        resolver.endpoints = resolver.collect_endpoints().into();
        resolver
    }

    /// Applies a reload. DNS records of names that remain are kept.
    pub fn reconfigure(&mut self, service: &ServiceConfig, now: Instant) {
        // Records are kept by name and type, so they also apply if the name is now used for
        // something else.
        let known = self.known();
        self.set_sources(service, &known, now);
        self.update();
    }

    /// Applies the response to a DNS query. `random_bits` is random bits that jitter the next query, so
    /// that nodes do not query at the same time. Responses for names that are no longer needed are
    /// ignored.
    pub fn observe(
        &mut self,
        query: &DnsQuery,
        response: &DnsResponse,
        now: Instant,
        random_bits: u64,
    ) {
        for discovery in self
            .sources
            .iter_mut()
            .filter_map(EndpointSource::discovery_mut)
        {
            discovery.observe(query, response.clone(), now, random_bits);
        }

        self.update();
    }

    /// Applies what is known of the pods of a Service. Other Services are ignored.
    pub fn observe_pods(
        &mut self,
        service: &KubernetesService,
        pods: &Arc<ServicePods>,
        now: Instant,
    ) {
        for source in &mut self.sources {
            if let EndpointSource::Pods(source) = source
                && source.written().service == *service
                && let Some(found) = source.observe(Arc::clone(pods), now)
            {
                let name = Arc::clone(source.name());
                let used = source.endpoints().len();
                self.effects
                    .push(EndpointListEffect::TooMany { name, found, used });
            }
        }

        self.update();
    }

    /// The Services whose pods are endpoints, and what is known of each.
    pub fn pod_services(
        &self,
    ) -> impl Iterator<Item = (&KubernetesService, Option<&Arc<ServicePods>>)> {
        self.sources
            .iter()
            .filter_map(EndpointSource::pods)
            .map(|source| (&source.written().service, source.known()))
    }

    /// When the next lookup is due or a kept record expires. `None` if the service has no names.
    pub fn deadline(&self) -> Option<Instant> {
        self.sources
            .iter()
            .filter_map(EndpointSource::discovery)
            .filter_map(Discovery::deadline)
            .min()
    }

    /// Starts the lookups that are due.
    pub fn expire(&mut self, now: Instant, random_bits: u64) {
        for discovery in self
            .sources
            .iter_mut()
            .filter_map(EndpointSource::discovery_mut)
        {
            discovery.expire(now, random_bits);
        }

        self.update();
    }

    /// Looks up the names that lead to `host` sooner, within the limits of the policy. Called when
    /// no connection to the host succeeds, because it may have moved.
    pub fn refresh_host_soon(&mut self, host: &str, now: Instant) {
        for discovery in self
            .sources
            .iter_mut()
            .filter_map(EndpointSource::discovery_mut)
        {
            if **discovery.name() == *host
                || discovery.found().iter().any(|found| *found.host == *host)
            {
                discovery.refresh_soon(now);
            }
        }
    }

    /// Takes the pending actions, such as DNS queries to send, which the caller has to carry out in
    /// this order.
    pub fn take_effects(&mut self) -> Vec<EndpointListEffect> {
        std::mem::take(&mut self.effects)
    }

    /// The current endpoints.
    pub fn endpoints(&self) -> &Arc<[LocatedEndpoint]> {
        &self.endpoints
    }

    /// The state of each name, in the order of the configuration.
    pub fn states(&self) -> impl Iterator<Item = (&Arc<str>, DiscoveryState)> {
        self.sources.iter().filter_map(|source| match source {
            EndpointSource::Written(_) => None,
            EndpointSource::Name { discovery, .. } | EndpointSource::Services { discovery, .. } => {
                Some((discovery.name(), discovery.state()))
            }
            EndpointSource::Pods(source) => Some((source.name(), source.state())),
        })
    }

    /// Returns the DNS records of all the service's names, with which a new endpoint list can
    /// continue after a restart or reload.
    pub fn known(&self) -> KnownRecords {
        let all = self
            .sources
            .iter()
            .filter_map(EndpointSource::discovery)
            .flat_map(Discovery::known);
        all.map(|(query, records)| (query.clone(), records.to_vec()))
            .collect()
    }

    /// Sets up the sources of the service's endpoints from its configuration: fixed addresses, DNS
    /// names, SRV lookups and Kubernetes pods.
    fn set_sources(&mut self, service: &ServiceConfig, known: &KnownRecords, now: Instant) {
        let policy = &service.discovery;
        let known_pods: Vec<(KubernetesService, Arc<ServicePods>)> = self
            .pod_services()
            .filter_map(|(service, pods)| Some((service.clone(), Arc::clone(pods?))))
            .collect();

        let mut before: Vec<Discovery> = std::mem::take(&mut self.sources)
            .into_iter()
            .filter_map(EndpointSource::into_discovery)
            .collect();
        let mut discovery = |name: &Arc<str>, mode: DiscoveryMode| {
            reuse_or_create(&mut before, name, mode, policy, known, now)
        };

        let services = policy
            .srv
            .iter()
            .map(|lookup| (lookup, discovery(&lookup.name, DiscoveryMode::SrvRecords)));
        self.sources.extend(
            services.map(|(lookup, discovery)| EndpointSource::Services {
                lookup: lookup.clone(),
                discovery,
            }),
        );

        for endpoint in &service.endpoints {
            self.sources.push(match endpoint.needs_lookup() {
                false => {
                    EndpointSource::Written(LocatedEndpoint::from_configuration(endpoint.clone()))
                }
                true => {
                    let discovery = discovery(
                        &endpoint.host,
                        DiscoveryMode::Addresses {
                            port: endpoint.port,
                        },
                    );
                    EndpointSource::Name {
                        written: endpoint.clone(),
                        discovery,
                    }
                }
            });
        }

        for written in &service.pods {
            let mut source = PodSource::new(written, policy.family, now);
            if let Some((_, pods)) = known_pods
                .iter()
                .find(|(service, _)| *service == written.service)
            {
                source.observe(Arc::clone(pods), now);
            }

            self.sources.push(EndpointSource::Pods(source));
        }
    }

    /// Collects the DNS queries and warnings of all host names as pending effects, and adds the
    /// list of endpoints if it has changed.
    fn update(&mut self) {
        let mut asked = HashSet::new();
        for discovery in self
            .sources
            .iter_mut()
            .filter_map(EndpointSource::discovery_mut)
        {
            for effect in discovery.take_effects() {
                match effect {
                    // One name with several ports is looked up once.
                    discovery::DiscoveryEffect::Lookup(query) if asked.insert(query.clone()) => {
                        self.effects.push(EndpointListEffect::Lookup(query))
                    }
                    discovery::DiscoveryEffect::TooMany { found, used } => {
                        self.effects.push(EndpointListEffect::TooMany {
                            name: Arc::clone(discovery.name()),
                            found,
                            used,
                        });
                    }
                    // The complete list is read below.
                    discovery::DiscoveryEffect::Lookup(_)
                    | discovery::DiscoveryEffect::Added(_)
                    | discovery::DiscoveryEffect::Changed(_)
                    | discovery::DiscoveryEffect::Removed(_) => {}
                }
            }
        }

        let endpoints = self.collect_endpoints();
        if endpoints[..] != self.endpoints[..] {
            self.endpoints = endpoints.into();
            self.effects
                .push(EndpointListEffect::Endpoints(Arc::clone(&self.endpoints)));
        }
    }

    /// Returns the endpoints of all sources. If two sources lead to the same host and address, the
    /// first one counts.
    fn collect_endpoints(&self) -> Vec<LocatedEndpoint> {
        let mut seen = HashSet::new();
        let all = self.sources.iter().flat_map(EndpointSource::endpoints);
        all.filter(|located| seen.insert(located.name())).collect()
    }
}

/// Returns the existing discovery of a name with the new policy, or a new one that starts with the
/// known records.
fn reuse_or_create(
    before: &mut Vec<Discovery>,
    name: &Arc<str>,
    mode: DiscoveryMode,
    policy: &DiscoveryPolicy,
    known: &KnownRecords,
    now: Instant,
) -> Discovery {
    match before
        .iter()
        .position(|known| known.name() == name && *known.mode() == mode)
    {
        Some(at) => {
            let mut known = before.swap_remove(at);
            known.reconfigure(policy.clone(), now);
            known
        }
        None => Discovery::resume(Arc::clone(name), mode, policy.clone(), known, now),
    }
}

impl EndpointSource {
    fn pods(&self) -> Option<&PodSource> {
        match self {
            Self::Pods(source) => Some(source),
            Self::Written(_) | Self::Name { .. } | Self::Services { .. } => None,
        }
    }

    fn discovery(&self) -> Option<&Discovery> {
        match self {
            Self::Written(_) | Self::Pods(_) => None,
            Self::Name { discovery, .. } | Self::Services { discovery, .. } => Some(discovery),
        }
    }

    fn discovery_mut(&mut self) -> Option<&mut Discovery> {
        match self {
            Self::Written(_) | Self::Pods(_) => None,
            Self::Name { discovery, .. } | Self::Services { discovery, .. } => Some(discovery),
        }
    }

    fn into_discovery(self) -> Option<Discovery> {
        match self {
            Self::Written(_) | Self::Pods(_) => None,
            Self::Name { discovery, .. } | Self::Services { discovery, .. } => Some(discovery),
        }
    }

    fn endpoints(&self) -> Vec<LocatedEndpoint> {
        match self {
            Self::Written(located) => vec![located.clone()],
            Self::Name { written, discovery } if discovery.found().is_empty() => {
                vec![LocatedEndpoint::from_configuration(written.clone())]
            }
            Self::Name { written, discovery } => {
                let located = |found: &DiscoveredAddress| LocatedEndpoint {
                    endpoint: written.clone(),
                    address: Some(found.address),
                    fallback_address: found.fallback_address,
                };
                discovery.found().iter().map(located).collect()
            }
            Self::Services { lookup, discovery } => discovery
                .found()
                .iter()
                .map(|found| endpoint_from_srv(lookup, found))
                .collect(),
            Self::Pods(source) => source.endpoints().to_vec(),
        }
    }
}

/// The endpoint for an address found by an SRV record.
fn endpoint_from_srv(lookup: &SrvLookup, found: &DiscoveredAddress) -> LocatedEndpoint {
    let endpoint = Endpoint {
        weight: found.weight,
        priority: found.priority,
        ..Endpoint::new(lookup.tls, Arc::clone(&found.host), found.address.port())
    };
    LocatedEndpoint {
        endpoint,
        address: Some(found.address),
        fallback_address: found.fallback_address,
    }
}

#[cfg(test)]
mod tests;
