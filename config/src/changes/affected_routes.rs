//! Finds the routes whose requests may be handled differently after a configuration change.

use super::ConfigDiff;
use crate::{GatewayConfig, Route};
use std::{collections::BTreeSet, sync::Arc};

impl ConfigDiff {
    /// Returns the routes of the new configuration that are added or changed, or that use an added
    /// or changed service, limit or processor. A route may be listed twice.
    pub fn affected_routes<'g>(&self, new: &'g GatewayConfig) -> Vec<&'g Arc<Route>> {
        let mut affected: Vec<_> = self
            .routes
            .added
            .iter()
            .chain(&self.routes.changed)
            .filter_map(|id| new.routes.get(id))
            .collect();

        let changed = ChangedResources::new(self, new);
        if changed.is_empty() {
            return affected;
        }

        for route in new.routes.iter() {
            if changed.are_used_by(route)
                || route.inner_routes().any(|inner| changed.are_used_by(inner))
            {
                affected.push(route);
            }
        }

        affected
    }
}

/// The names of the changed resources that routes refer to.
struct ChangedResources<'a> {
    services: BTreeSet<&'a str>,
    limits: BTreeSet<&'a str>,
    /// The processors that have changed, or whose service has.
    processors: Vec<&'a Arc<str>>,
}

impl<'a> ChangedResources<'a> {
    fn new(diff: &'a ConfigDiff, new: &'a GatewayConfig) -> Self {
        let mut changed = Self {
            services: diff.services.changed.iter().map(Arc::as_ref).collect(),
            limits: diff.limits.changed.iter().map(Arc::as_ref).collect(),
            processors: Vec::new(),
        };

        for processor in &new.processors {
            let name = &processor.config.name;
            if diff.processors.changed.contains(name)
                || changed.include_service_of(&processor.route)
            {
                changed.processors.push(name);
            }
        }

        changed
    }

    fn is_empty(&self) -> bool {
        self.services.is_empty() && self.limits.is_empty() && self.processors.is_empty()
    }

    fn are_used_by(&self, route: &Route) -> bool {
        let mut looked_up = route.lookups().iter().map(|it| it.service.as_str());
        self.include_service_of(route)
            || looked_up.any(|name| self.services.contains(name))
            || route
                .limits
                .iter()
                .any(|limit| self.limits.contains(limit.name.as_str()))
            || route
                .processors()
                .iter()
                .any(|name| self.processors.contains(&name))
    }

    fn include_service_of(&self, route: &Route) -> bool {
        route
            .services()
            .iter()
            .any(|service| self.services.contains(service.name.as_str()))
    }
}
