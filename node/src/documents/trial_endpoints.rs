//! Decides which endpoints have to accept a connection before a proposed configuration gets
//! requests in a canary trial.

use config::{Endpoint, GatewayConfig, Route, ServiceConfig, ServiceName};
use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

/// Returns groups of endpoints to probe; in each group, one endpoint has to accept a connection.
/// There is a group for each endpoint that gets requests for the first time, and for each service
/// already in use that a route starts to use. A route's services include those of its processors.
pub(super) fn endpoints_to_try(
    served: &GatewayConfig,
    draft: &GatewayConfig,
) -> Vec<(Arc<ServiceConfig>, Vec<Endpoint>)> {
    fn active(service: &ServiceConfig) -> impl Iterator<Item = &Endpoint> {
        service
            .endpoints
            .iter()
            .filter(|endpoint| !endpoint.drain && endpoint.weight > 0)
    }

    let changed = config::diff(served, draft).affected_routes(draft);
    let before = used_services(served, served.routes.iter());
    let mut known: HashSet<(Arc<str>, u16)> = before
        .values()
        .flat_map(|it| active(it))
        .map(|it| (it.host.clone(), it.port))
        .collect();

    let mut groups = Vec::new();
    for service in used_services(draft, changed.iter().copied()).into_values() {
        let new =
            active(service).filter(|endpoint| known.insert((endpoint.host.clone(), endpoint.port)));
        groups.extend(new.map(|endpoint| (service.clone(), vec![endpoint.clone()])));
    }

    let mut gained = HashSet::new();
    for route in changed {
        let had = used_services(served, served.routes.get(route.id.as_str()).into_iter());
        for (name, service) in used_services(draft, [route].into_iter())
            .into_iter()
            .filter(|(name, _)| !had.contains_key(name))
        {
            if before.contains_key(name) && gained.insert(name) {
                groups.push((service.clone(), active(service).take(8).cloned().collect()));
            }
        }
    }

    groups
}

/// Returns the services that these routes use, including those of their external processors.
pub(super) fn used_services<'g>(
    gateway: &'g GatewayConfig,
    routes: impl Iterator<Item = &'g Arc<Route>>,
) -> BTreeMap<&'g ServiceName, &'g Arc<ServiceConfig>> {
    let mut used = BTreeMap::new();
    for route in routes {
        let is_asked = |name: &Arc<str>| {
            [route]
                .into_iter()
                .chain(route.inner_routes())
                .any(|route| route.processors().contains(name))
        };

        let processors = gateway
            .processors
            .iter()
            .filter(|it| is_asked(&it.config.name))
            .map(|it| &it.route);
        used.extend(
            [route]
                .into_iter()
                .chain(processors)
                .flat_map(|route| route.services())
                .map(|service| (&service.name, service)),
        );
    }

    used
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

            config::load_text("a.toml".as_ref(), &text, &config::OsSource::default())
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
