//! The list of the services that a route sends requests to. Code that asks where requests may go reads this list, and no fields.
//!
//! A processor's service is listed by the processor's own route, and a queue's by the route that fills it.

use crate::{Route, RouteAction, ServiceConfig, ServiceName};
use std::sync::Arc;

/// A service, and the way by which a route reaches it.
#[derive(Clone, Copy)]
pub enum Destination<'a> {
    /// The route's service or one side of its split, with its weight.
    Share(&'a Arc<ServiceConfig>, u32),
    Fallback(&'a Arc<ServiceConfig>),
    Mirror(&'a ServiceName),
    ErrorPage(&'a ServiceName),
}

impl<'a> Destination<'a> {
    pub fn name(self) -> &'a ServiceName {
        match self {
            Self::Share(service, _) | Self::Fallback(service) => &service.name,
            Self::Mirror(name) | Self::ErrorPage(name) => name,
        }
    }

    /// Returns the service if it gets the caller's request, and its response goes back to the caller.
    pub fn answering(self) -> Option<&'a Arc<ServiceConfig>> {
        match self {
            Self::Share(service, _) | Self::Fallback(service) => Some(service),
            Self::Mirror(_) | Self::ErrorPage(_) => None,
        }
    }
}

impl Route {
    /// Returns the destinations of the route, of its versions and of their operations, each once.
    pub fn destinations(&self) -> Vec<Destination<'_>> {
        let mut all = Vec::new();
        self.add_destinations(&mut all);
        all
    }

    /// Returns the services that answer the route's requests.
    pub fn services(&self) -> Vec<&Arc<ServiceConfig>> {
        let mut services: Vec<&Arc<ServiceConfig>> = Vec::new();
        for service in
            self.destinations().into_iter().filter(|it| !matches!(it, Destination::Share(_, 0))).filter_map(Destination::answering)
        {
            if services.iter().all(|known| known.name != service.name) {
                services.push(service);
            }
        }
        services
    }

    fn add_destinations<'a>(&'a self, all: &mut Vec<Destination<'a>>) {
        let split = match &self.action {
            RouteAction::Forward(forward) => &forward.split[..],
            RouteAction::Redirect(_) | RouteAction::Respond(_) | RouteAction::Files => &[],
        };
        let shares = split.iter().map(|(service, weight)| Destination::Share(service, *weight));
        let fallbacks = self.fallbacks().iter().map(|fallback| Destination::Fallback(&fallback.service));
        let mirrors = self.mirrors().iter().map(|mirror| Destination::Mirror(&mirror.service));
        let error_page = self.object_rules().and_then(|rules| Some(Destination::ErrorPage(&rules.error_service.as_ref()?.service)));
        let key = |it: &Destination<'a>| (std::mem::discriminant(it), it.name(), matches!(it, Destination::Share(_, 0)));
        for destination in shares.chain(fallbacks).chain(mirrors).chain(error_page) {
            if all.iter().all(|known| key(known) != key(&destination)) {
                all.push(destination);
            }
        }
        for inner in self.versions.iter().flat_map(|versions| &versions.routes).chain(self.operation_routes()) {
            inner.add_destinations(all);
        }
    }
}
