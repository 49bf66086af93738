//! Decides which endpoints have to accept a connection before a proposed configuration gets
//! requests in a canary trial.

use config::{Endpoint, GatewayConfig, Route, ServiceConfig, ServiceName};
use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

/// The most endpoints that are probed of a service that is already in use.
const PROBED_OF_USED_SERVICE_MAX: usize = 8;

/// Returns groups of endpoints to probe; in each group, one endpoint has to accept a connection.
/// There is a group for each endpoint that gets requests for the first time, and for each service
/// already in use that a route starts to use. A route's services include those of its processors.
pub(super) fn endpoints_to_try(
    served: &GatewayConfig,
    draft: &GatewayConfig,
) -> Vec<(Arc<ServiceConfig>, Vec<Endpoint>)> {
    let changed_routes = config_reader::diff(served, draft).affected_routes(draft);
    let in_use = used_services(served, served.routes.iter());
    let mut known: HashSet<(&str, u16)> = in_use
        .values()
        .flat_map(|service| active_endpoints(service))
        .map(address)
        .collect();

    // Each endpoint that gets requests for the first time is a group of its own.
    let mut groups = Vec::new();
    for service in used_services(draft, changed_routes.iter().copied()).into_values() {
        for endpoint in active_endpoints(service) {
            let is_new = known.insert(address(endpoint));
            if is_new {
                groups.push((service.clone(), vec![endpoint.clone()]));
            }
        }
    }

    // A service that other routes use already is one group, if a changed route begins to use it.
    let mut probed_services = HashSet::new();
    for route in changed_routes {
        let used_before = used_services(served, served.routes.get(route.id.as_str()));
        for (name, service) in used_services(draft, [route]) {
            let is_new_to_route = in_use.contains_key(name) && !used_before.contains_key(name);
            if is_new_to_route && probed_services.insert(name) {
                let endpoints = active_endpoints(service).take(PROBED_OF_USED_SERVICE_MAX);
                groups.push((service.clone(), endpoints.cloned().collect()));
            }
        }
    }

    groups
}

fn active_endpoints(service: &ServiceConfig) -> impl Iterator<Item = &Endpoint> {
    service
        .endpoints
        .iter()
        .filter(|endpoint| is_active(endpoint))
}

pub(super) fn is_active(endpoint: &Endpoint) -> bool {
    !endpoint.drain && endpoint.weight > 0
}

pub(super) fn address(endpoint: &Endpoint) -> (&str, u16) {
    (&endpoint.host, endpoint.port)
}

/// Returns the services that these routes use, including those of their external processors.
pub(super) fn used_services<'g>(
    gateway: &'g GatewayConfig,
    routes: impl IntoIterator<Item = &'g Arc<Route>>,
) -> BTreeMap<&'g ServiceName, &'g Arc<ServiceConfig>> {
    let mut used = BTreeMap::new();
    for route in routes {
        let mut services = route.services();
        for processor in &gateway.processors {
            if uses_processor(route, &processor.config.name) {
                services.extend(processor.route.services());
            }
        }
        for lookup in &gateway.lookups {
            if route
                .lookups()
                .iter()
                .any(|it| it.name == lookup.config.name)
            {
                services.extend(lookup.route.services());
            }
        }

        for service in services {
            used.insert(&service.name, service);
        }
    }

    used
}

fn uses_processor(route: &Route, name: &Arc<str>) -> bool {
    route.processors().contains(name)
        || route
            .inner_routes()
            .any(|inner| inner.processors().contains(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_endpoints_that_get_new_requests_are_tried() {
        let gateway = |shop: &str, routes: &[(&str, &str)]| {
            let mut text = format!(
                "[service.shop]\nendpoints = [{shop}]\n[service.spare]\n\
                 endpoints = [\"http://127.0.0.1:9\"]\n"
            );

            for (path, service) in routes {
                text += &format!("[[route]]\nmatch = \"/{path}\"\nservice = \"{service}\"\n");
            }

            config_reader::load_text("a.toml".as_ref(), &text, &config::OsSource::default())
                .gateway
                .expect("it is valid")
        };

        let one = "\"http://127.0.0.1:1\"";
        let two = "\"http://127.0.0.1:1\", \"http://127.0.0.1:2\"";
        let ports = |before, after| -> Vec<Vec<u16>> {
            endpoints_to_try(&before, &after)
                .iter()
                .map(|(_, group)| group.iter().map(|endpoint| endpoint.port).collect())
                .collect()
        };

        let shop = [("a", "shop")];
        assert!(ports(gateway(two, &shop), gateway(one, &shop)).is_empty());
        assert_eq!(ports(gateway(one, &shop), gateway(two, &shop)), [[2]]);
        assert_eq!(
            ports(gateway(one, &shop), gateway(one, &[("a", "spare")])),
            [[9]]
        );
        assert_eq!(
            ports(
                gateway(two, &shop),
                gateway(two, &[("a", "shop"), ("b", "shop")])
            ),
            [[1, 2]]
        );
    }
}
