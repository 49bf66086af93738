//! Checks where a service gets its endpoints: from the file, from DNS or from Kubernetes.

use crate::{
    DiscoveryPolicy, Endpoint, KubernetesServicePort, PodEndpoints, SrvLookup,
    allowances::NodeIdentity,
    file::{
        ConfigReader, DiscoveryTable, ServiceTable,
        endpoint::{EndpointChoice, EndpointScheme, EndpointTarget},
        kubernetes,
        value::LookupKind,
    },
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

pub(super) fn sources(
    service: &str,
    table: &ServiceTable,
    r: &mut ConfigReader<'_>,
) -> Option<EndpointSources> {
    let written = table
        .endpoints
        .as_ref()
        .map(|written| written.value.iter().map(endpoint).collect::<Vec<_>>());
    let from_file = |written: Vec<WrittenEndpoint>, discovery| {
        let mut sources = EndpointSources {
            endpoints: Vec::new(),
            pods: Vec::new(),
            discovery,
        };
        for endpoint in written {
            match endpoint {
                WrittenEndpoint::Host(endpoint) => sources.endpoints.push(endpoint),
                WrittenEndpoint::Pods(pods) => sources.pods.push(pods),
            }
        }

        sources.endpoints.shrink_to_fit();
        sources
    };

    let Some(discovery) = &table.discovery else {
        // A misspelt key and a syntax error have already been reported.
        if written.is_none()
            && table.meta.has_valid(&["endpoints", "discovery"])
            && !r.texts.is_damaged(table.meta.at)
        {
            let message = format!("service `{service}` has no endpoints");
            r.problems
                .error(codes::MISSING_KEY, table.meta.at, message)
                .help(
                    "add `endpoints = [\"http://127.0.0.1:3000\"]`, or \
                     `discovery = { name = \"…\", port = … }`",
                );
        }

        // Without a `discovery` table, host names are looked up with the default settings.
        return written
            .map(|written| from_file(written, policy(&r.read_empty_table(table.meta.at), None)));
    };

    let at = discovery.at;
    let discovery = &discovery.value;
    check_ttls(discovery, r);

    let valid = table.meta.has_valid(&["endpoints", "discovery"]);
    let Some(name) = &discovery.name else {
        if valid {
            check_without_name(service, discovery, at, written.as_deref(), r);
        }
        return written.map(|written| from_file(written, policy(discovery, None)));
    };

    if let Some(written) = &table.endpoints {
        let problem = r.problems.error(
            codes::EXCLUSIVE_KEYS,
            name.at,
            "a service has either `endpoints` or a name to look up",
        );
        problem
            .help(
                "remove one of them; a name can also be written as an endpoint, \
                 \"http://name:port\"",
            )
            .also(written.at);
    }

    let tls = discovery
        .scheme
        .as_ref()
        .is_some_and(|scheme| scheme.value == EndpointScheme::Https);

    let mut found = EndpointSources {
        endpoints: Vec::new(),
        pods: Vec::new(),
        discovery: policy(discovery, None),
    };
    let port = discovery.port.as_ref();
    match (
        discovery
            .kind
            .as_ref()
            .map_or(LookupKind::Dns, |kind| kind.value),
        port.map(|port| &port.value.0),
    ) {
        (LookupKind::Dns, Some(KubernetesServicePort::Number(port))) => {
            r.permit_address(&name.value.0, *port, name.at)?;
            found
                .endpoints
                .push(Endpoint::new(tls, Arc::clone(&name.value.0), *port));
        }
        (LookupKind::Dns, Some(KubernetesServicePort::Name(_))) => {
            let problem = r.problems.error(
                codes::WRONG_TYPE,
                port?.at,
                "`port` must be a number: DNS has no names for ports",
            );
            problem.help("only `kind = \"kubernetes\"` takes the name of a port");
            return None;
        }
        (LookupKind::Dns, None) => {
            if valid && discovery.meta.has_valid(&["kind", "port"]) {
                let problem = r.problems.error(
                    codes::MISSING_KEY,
                    at,
                    "`port` is missing: address records do not contain it",
                );
                problem.help("add `port = …`, or look up SRV records, which do: `kind = \"srv\"`");
            }

            return None;
        }
        (LookupKind::Srv, Some(_)) => {
            r.problems
                .error(
                    codes::EXCLUSIVE_KEYS,
                    port?.at,
                    "SRV records contain the port",
                )
                .help("remove `port`");
            return None;
        }
        (LookupKind::Srv, None) => {
            found.discovery.srv = Some(SrvLookup {
                name: Arc::clone(&name.value.0),
                tls,
            })
        }
        (LookupKind::Kubernetes, port) => {
            let Some(service) = kubernetes::parse_service(&name.value.0) else {
                let problem = r.problems.error(
                    codes::BAD_HOST,
                    name.at,
                    format!("`{}` is not a Service with its namespace", name.value.0),
                );
                problem.help(
                    "write the name of the Service, a dot and its namespace, as in \"orders.shop\"",
                );
                return None;
            };

            let Some(port) = port else {
                if valid && discovery.meta.has_valid(&["kind", "port"]) {
                    let problem = r.problems.error(
                        codes::MISSING_KEY,
                        at,
                        "`port` is missing: a Service may have several",
                    );
                    problem
                        .help("add the number or the name of a port of the Service: `port = 8080`");
                }

                return None;
            };

            r.permit_identity(NodeIdentity::Kubernetes, name.at)?;
            found
                .pods
                .push(PodEndpoints::new(service, port.clone(), tls));
        }
    }

    Some(found)
}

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
    let [region, zone] =
        [region, zone].map(|place| place.as_ref().map(|place| Arc::clone(&place.value)));

    match url {
        EndpointTarget::Url(url) => {
            let endpoint = Endpoint::new(
                url.scheme == EndpointScheme::Https,
                Arc::clone(&url.host),
                url.port,
            );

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
            ..Endpoint::new(false, Arc::clone(path), 0)
        }),
        EndpointTarget::Pods(service, port) => {
            let pods = PodEndpoints::new(service.clone(), port.clone(), false);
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

/// Checks a service's `discovery` table that has no `name`. Reports keys that need a name, and a
/// service with no endpoints to look up.
fn check_without_name(
    service: &str,
    discovery: &DiscoveryTable,
    at: Span,
    endpoints: Option<&[WrittenEndpoint]>,
    r: &mut ConfigReader<'_>,
) {
    if !discovery.meta.has_valid(&["name"]) {
        return;
    }

    let keys_for_name = [
        ("kind", discovery.kind.as_ref().map(|kind| kind.at)),
        ("port", discovery.port.as_ref().map(|port| port.at)),
        ("scheme", discovery.scheme.as_ref().map(|scheme| scheme.at)),
    ];

    if let Some((key, key_at)) = keys_for_name
        .into_iter()
        .find_map(|(key, at)| Some((key, at?)))
    {
        let problem = r.problems.error(
            codes::MISSING_KEY,
            key_at,
            format!("`{key}` needs a `name` to look up"),
        );
        problem.help("add `name = \"…\"`, or remove this: `endpoints` contain it already");
    } else if endpoints.is_none() {
        let problem = r.problems.error(
            codes::MISSING_KEY,
            at,
            format!("service `{service}` has no endpoints"),
        );
        problem.help("add `name = \"…\"` here, or `endpoints` to the service");
    } else if endpoints.is_some_and(|endpoints| endpoints.iter().all(WrittenEndpoint::has_address))
    {
        let problem = r.problems.warning(
            codes::NO_EFFECT,
            at,
            format!("no endpoint of service `{service}` has to be looked up"),
        );
        problem.help("write an endpoint with a name, or remove `discovery`");
    }
}

fn check_ttls(discovery: &DiscoveryTable, r: &mut ConfigReader<'_>) {
    let min = &discovery.ttl_min;
    let max = &discovery.ttl_max;
    if discovery.meta.has_valid(&["ttl_min", "ttl_max"]) && min.value > max.value {
        let message = format!(
            "`ttl_min` ({}) is longer than `ttl_max` ({})",
            format_duration(min.value),
            format_duration(max.value)
        );
        r.problems
            .error(codes::CONTRADICTION, min.at, message)
            .help("make `ttl_max` the longer one");
    }
}

fn policy(discovery: &DiscoveryTable, srv: Option<SrvLookup>) -> DiscoveryPolicy {
    DiscoveryPolicy {
        srv,
        family: discovery.family.value,
        ttl_min: discovery.ttl_min.value,
        ttl_max: discovery.ttl_max.value,
        stale: discovery.stale.0,
    }
}
