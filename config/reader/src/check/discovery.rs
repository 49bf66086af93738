//! Checks where a service gets its endpoints: from the file, from DNS or from Kubernetes.

use super::span_of;
use crate::file::{
    ConfigReader, DiscoveryTable, ServiceTable,
    endpoint::{EndpointChoice, EndpointTarget},
    kubernetes,
    value::LookupKind,
};
use config::{
    DiscoveryPolicy, Endpoint, KubernetesServicePort, PodEndpoints, SrvLookup,
    allowances::NodeIdentity,
    format_duration,
    problem::codes,
    source_text::{Span, Spanned},
};
use std::sync::Arc;

/// Where a service gets its endpoints.
pub(super) struct EndpointSources {
    /// The endpoints that are known without a lookup. A DNS name with a port is one of them, as if
    /// it were written in `endpoints`.
    pub(super) endpoints: Vec<Endpoint>,
    pub(super) pods: Vec<PodEndpoints>,
    pub(super) discovery: DiscoveryPolicy,
}

impl EndpointSources {
    fn new(written: Vec<WrittenEndpoint>, discovery: &DiscoveryTable) -> Self {
        let mut endpoints = Vec::new();
        let mut pods = Vec::new();
        for endpoint in written {
            match endpoint {
                WrittenEndpoint::Host(host) => endpoints.push(host),
                WrittenEndpoint::Pods(service) => pods.push(service),
            }
        }

        endpoints.shrink_to_fit();
        Self {
            endpoints,
            pods,
            discovery: policy(discovery),
        }
    }
}

pub(super) fn sources(
    service: &str,
    table: &ServiceTable,
    r: &mut ConfigReader<'_>,
) -> Option<EndpointSources> {
    let written = table
        .endpoints
        .as_ref()
        .map(|written| written.value.iter().map(endpoint).collect::<Vec<_>>());
    let has_valid_keys = table.meta.has_valid(&["endpoints", "discovery"]);

    let Some(discovery) = &table.discovery else {
        // A misspelt key and a syntax error have already been reported.
        if written.is_none() && has_valid_keys && !r.texts.is_damaged(table.meta.at) {
            let message = format!("service `{service}` has no endpoints");
            r.problems
                .error(codes::MISSING_KEY, table.meta.at, message)
                .help(
                    "add `endpoints = [\"http://127.0.0.1:3000\"]`, or \
                     `discovery = { name = \"…\", port = … }`",
                );
        }

        // Without a `discovery` table, host names are looked up with the default settings.
        let written = written?;
        let defaults = r.read_empty_table(table.meta.at);
        return Some(EndpointSources::new(written, &defaults));
    };

    check_ttls(discovery, r);
    let Some(name) = &discovery.name else {
        if has_valid_keys {
            check_without_name(service, discovery, written.as_deref(), r);
        }
        return Some(EndpointSources::new(written?, discovery));
    };

    if let Some(written) = &table.endpoints {
        let problem = r.problems.error(
            codes::EXCLUSIVE_KEYS,
            name.at,
            "`endpoints` and `discovery.name` are mutually exclusive",
        );
        problem
            .help(
                "remove one of them; an endpoint can also be a DNS name, such as \
                 \"http://name:port\"",
            )
            .also(written.at);
    }

    let lookup = Lookup {
        name: &name.value.0,
        name_at: name.at,
        tls: discovery
            .scheme
            .as_ref()
            .is_some_and(|scheme| scheme.value.has_tls()),
        table: discovery,
        has_valid_keys: has_valid_keys && discovery.meta.has_valid(&["kind", "port"]),
    };

    let mut sources = EndpointSources::new(Vec::new(), discovery);
    match discovery
        .kind
        .as_ref()
        .map_or(LookupKind::Dns, |kind| kind.value)
    {
        LookupKind::Dns => sources.endpoints.push(lookup.dns(r)?),
        LookupKind::Srv => sources.discovery.srv = Some(lookup.srv(r)?),
        LookupKind::Kubernetes => sources.pods.push(lookup.kubernetes(r)?),
    }

    Some(sources)
}

/// A `discovery` table with a `name`. There is a method for each `kind`.
struct Lookup<'t> {
    name: &'t Arc<str>,
    name_at: Span,
    tls: bool,
    table: &'t Spanned<DiscoveryTable>,
    /// If false, `port` may only seem to be missing, and the cause has been reported.
    has_valid_keys: bool,
}

impl Lookup<'_> {
    fn dns(&self, r: &mut ConfigReader<'_>) -> Option<Endpoint> {
        let Some(port) = &self.table.port else {
            if self.has_valid_keys {
                let message =
                    "`port` is required, because A and AAAA records do not include a port";
                r.problems
                    .error(codes::MISSING_KEY, self.table.at, message)
                    .help(
                        "add `port = …`, or set `kind = \"srv\"` to use SRV records, which include \
                         the port",
                    );
            }
            return None;
        };

        let KubernetesServicePort::Number(number) = port.value.0 else {
            let message = "`port` must be a number for DNS discovery";
            r.problems
                .error(codes::WRONG_TYPE, port.at, message)
                .help("named ports require `kind = \"kubernetes\"`");
            return None;
        };

        r.permit_address(self.name, number, self.name_at)?;
        Some(Endpoint::new(self.tls, Arc::clone(self.name), number))
    }

    fn srv(&self, r: &mut ConfigReader<'_>) -> Option<SrvLookup> {
        if let Some(port) = &self.table.port {
            let message =
                "`port` cannot be used with `kind = \"srv\"`: SRV records include the port";
            r.problems
                .error(codes::EXCLUSIVE_KEYS, port.at, message)
                .help("remove `port`");
            return None;
        }

        Some(SrvLookup {
            name: Arc::clone(self.name),
            tls: self.tls,
        })
    }

    fn kubernetes(&self, r: &mut ConfigReader<'_>) -> Option<PodEndpoints> {
        let Some(service) = kubernetes::parse_service(self.name) else {
            let message = format!("invalid Kubernetes Service reference `{}`", self.name);
            r.problems
                .error(codes::BAD_HOST, self.name_at, message)
                .help("use the form SERVICE.NAMESPACE, for example \"orders.shop\"");
            return None;
        };

        let Some(port) = &self.table.port else {
            if self.has_valid_keys {
                let message =
                    "`port` is required, because a Kubernetes Service can expose several ports";
                r.problems
                    .error(codes::MISSING_KEY, self.table.at, message)
                    .help("add the number or name of a Service port, for example `port = 8080`");
            }
            return None;
        };

        r.permit_identity(NodeIdentity::Kubernetes, self.name_at)?;
        Some(PodEndpoints::new(service, port.value.0.clone(), self.tls))
    }
}

/// An entry of `endpoints`: a host or a socket, or the pods of a Kubernetes Service.
enum WrittenEndpoint {
    Host(Endpoint),
    Pods(PodEndpoints),
}

impl WrittenEndpoint {
    /// Whether the endpoint needs no lookup in DNS or Kubernetes.
    fn has_address(&self) -> bool {
        matches!(self, Self::Host(endpoint) if !endpoint.needs_lookup())
    }
}

fn endpoint(written: &Spanned<EndpointChoice>) -> WrittenEndpoint {
    let EndpointChoice {
        url,
        weight,
        region,
        zone,
        priority,
        drain,
    } = &written.value;

    let weight = *weight;
    let priority = *priority;
    let drain = *drain;
    let region = region.as_ref().map(|region| Arc::clone(&region.value));
    let zone = zone.as_ref().map(|zone| Arc::clone(&zone.value));

    match url {
        EndpointTarget::Url(url) => {
            let endpoint = Endpoint::new(url.scheme.has_tls(), Arc::clone(&url.host), url.port);

            WrittenEndpoint::Host(Endpoint {
                weight,
                region,
                zone,
                priority,
                drain,
                ..endpoint
            })
        }
        EndpointTarget::Socket(path) => WrittenEndpoint::Host(Endpoint {
            weight,
            region,
            zone,
            priority,
            drain,
            ..socket_endpoint(path)
        }),
        EndpointTarget::Pods(service, port) => {
            let tls = false;
            let pods = PodEndpoints::new(service.clone(), port.clone(), tls);
            WrittenEndpoint::Pods(PodEndpoints {
                weight,
                region,
                zone,
                priority,
                drain,
                ..pods
            })
        }
    }
}

/// Returns the endpoint for a Unix socket, whose path takes the place of the host.
fn socket_endpoint(path: &Arc<str>) -> Endpoint {
    let tls = false;
    let port = 0;
    Endpoint::new(tls, Arc::clone(path), port)
}

/// Checks a service's `discovery` table that has no `name`. Reports keys that need a name, and a
/// service with no endpoints to look up.
fn check_without_name(
    service: &str,
    discovery: &Spanned<DiscoveryTable>,
    endpoints: Option<&[WrittenEndpoint]>,
    r: &mut ConfigReader<'_>,
) {
    if !discovery.meta.has_valid(&["name"]) {
        return;
    }

    let at = discovery.at;
    let keys_for_name = [
        ("kind", span_of(&discovery.kind)),
        ("port", span_of(&discovery.port)),
        ("scheme", span_of(&discovery.scheme)),
    ];
    let first_written = keys_for_name
        .into_iter()
        .find_map(|(key, at)| Some((key, at?)));

    if let Some((key, key_at)) = first_written {
        let problem = r.problems.error(
            codes::MISSING_KEY,
            key_at,
            format!("`{key}` requires `discovery.name`"),
        );
        problem.help(
            "add `name = \"…\"` to `discovery`, or remove this key; entries in `endpoints` specify \
             their own scheme and port",
        );
    } else if endpoints.is_none() {
        let problem = r.problems.error(
            codes::MISSING_KEY,
            at,
            format!("service `{service}` has no endpoints"),
        );
        problem.help("add `name = \"…\"` to `discovery`, or add `endpoints` to the service");
    } else if endpoints.is_some_and(|endpoints| endpoints.iter().all(WrittenEndpoint::has_address))
    {
        let problem = r.problems.warning(
            codes::INACTIVE_SETTING,
            at,
            format!(
                "`discovery` has no effect: no endpoint of service `{service}` requires a lookup"
            ),
        );
        problem.help("use a host name in an endpoint, or remove `discovery`");
    }
}

fn check_ttls(discovery: &DiscoveryTable, r: &mut ConfigReader<'_>) {
    let min = &discovery.ttl_min;
    let max = &discovery.ttl_max;
    if discovery.meta.has_valid(&["ttl_min", "ttl_max"]) && min.value > max.value {
        let message = format!(
            "`ttl_min` ({}) must not exceed `ttl_max` ({})",
            format_duration(min.value),
            format_duration(max.value)
        );
        r.problems
            .error(codes::CONTRADICTION, min.at, message)
            .help("increase `ttl_max`, or reduce `ttl_min`");
    }
}

fn policy(discovery: &DiscoveryTable) -> DiscoveryPolicy {
    DiscoveryPolicy {
        srv: None,
        family: discovery.family.value,
        ttl_min: discovery.ttl_min.value,
        ttl_max: discovery.ttl_max.value,
        stale: discovery.stale.0,
    }
}
