//! Finds the routes whose requests may be handled differently after a configuration change.

use super::ConfigDiff;
use crate::{GatewayConfig, Route};
use std::{collections::BTreeSet, sync::Arc};

impl ConfigDiff {
    /// Returns the routes of the new configuration that are added or changed, or that use an added
    /// or changed service, limit or processor. A route may be listed twice.
    pub fn affected_routes<'g>(&self, new: &'g GatewayConfig) -> Vec<&'g Arc<Route>> {
        let [services, limits] = [&self.services, &self.limits].map(|it| {
            it.changed
                .iter()
                .map(|name| &**name)
                .collect::<BTreeSet<_>>()
        });

        let has_changed_service = |route: &Route| {
            route
                .services()
                .iter()
                .any(|service| services.contains(service.name.as_str()))
        };

        let processors = new.processors.iter().filter(|it| {
            self.processors.changed.contains(&it.config.name) || has_changed_service(&it.route)
        });
        let processors: Vec<&Arc<str>> = processors.map(|it| &it.config.name).collect();
        let uses_changed = |route: &Arc<Route>| {
            has_changed_service(route)
                || route
                    .limits
                    .iter()
                    .any(|limit| limits.contains(limit.name.as_str()))
                || route
                    .processors()
                    .iter()
                    .any(|name| processors.contains(&name))
        };

        let mut affected: Vec<_> = self
            .routes
            .added
            .iter()
            .chain(&self.routes.changed)
            .filter_map(|id| new.routes.get(id))
            .collect();

        if !(services.is_empty() && limits.is_empty() && processors.is_empty()) {
            affected.extend(
                new.routes
                    .iter()
                    .filter(|route| uses_changed(route) || route.inner_routes().any(uses_changed)),
            );
        }

        affected
    }
}
