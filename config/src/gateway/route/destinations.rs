//! The list of the services that a route sends requests to. Code that asks where requests may go
//! reads this list, and no fields.
//!
//! Only this module makes a [`Destination`], and a node sends only to what it has built from one. A
//! processor's service is listed by the processor's own route, and a queue's by the route that
//! fills it and by the route of its deliveries.

use super::Server;
use crate::{Route, RouteAction, ServiceConfig, ServiceName};
use std::sync::Arc;

/// How a route reaches a service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Way {
    /// The route's service or one side of its split, with its weight.
    Share(u32),
    Fallback,
    Mirror,
    ErrorPage,
    Lookup,
}

#[derive(Clone, Copy)]
pub struct Destination<'a> {
    way: Way,
    name: &'a ServiceName,
    /// `None` for a service without which the route is still served.
    service: Option<&'a Arc<ServiceConfig>>,
}

impl<'a> Destination<'a> {
    pub fn way(self) -> Way {
        self.way
    }

    pub fn name(self) -> &'a ServiceName {
        self.name
    }

    /// Returns the service if it gets the caller's request, and its response goes back to the
    /// caller.
    pub fn answering(self) -> Option<&'a Arc<ServiceConfig>> {
        match self.way {
            Way::Share(_) | Way::Fallback => self.service,
            Way::Mirror | Way::ErrorPage | Way::Lookup => None,
        }
    }

    /// Returns the weight of a service that a request goes to first.
    pub fn weight(self) -> Option<u32> {
        match self.way {
            Way::Share(weight) => Some(weight),
            Way::Fallback | Way::Mirror | Way::ErrorPage | Way::Lookup => None,
        }
    }

    /// Whether the service gets the caller's path, headers and body.
    pub fn gets_request(self) -> bool {
        match self.way {
            Way::Share(_) | Way::Fallback | Way::Mirror => true,
            Way::ErrorPage | Way::Lookup => false,
        }
    }
}

impl Route {
    /// Returns the destinations of the route, without those of its versions and operations.
    pub fn own_destinations(&self) -> impl Iterator<Item = Destination<'_>> {
        fn for_service(way: Way, service: &Arc<ServiceConfig>) -> Destination<'_> {
            Destination {
                way,
                name: &service.name,
                service: Some(service),
            }
        }

        let split = match &self.action {
            RouteAction::Forward(forward) => &forward.split[..],
            RouteAction::Redirect(_)
            | RouteAction::Respond(_)
            | RouteAction::Files
            | RouteAction::Account(_) => &[],
        };

        let shares = split
            .iter()
            .map(|(service, weight)| for_service(Way::Share(*weight), service));
        let fallbacks = self
            .fallbacks()
            .iter()
            .map(|fallback| for_service(Way::Fallback, &fallback.service));

        let mirrors = self
            .mirrors()
            .iter()
            .map(|mirror| (Way::Mirror, &mirror.service));
        let error_page = self
            .object_rules()
            .and_then(|rules| Some((Way::ErrorPage, &rules.error_service.as_ref()?.service)));
        let lookups = self
            .lookups()
            .iter()
            .map(|lookup| (Way::Lookup, &lookup.service));
        let by_name = mirrors.chain(error_page).chain(lookups);

        shares
            .chain(fallbacks)
            .chain(by_name.map(|(way, name)| Destination {
                way,
                name,
                service: None,
            }))
    }

    /// Returns the destinations of the route, of its versions and of their operations, each once.
    pub fn destinations(&self) -> Vec<Destination<'_>> {
        let mut all: Vec<Destination<'_>> = Vec::new();
        for destination in self.own_destinations().chain(
            self.inner_routes()
                .flat_map(|inner| inner.own_destinations()),
        ) {
            if all
                .iter()
                .all(|known| (known.way, known.name) != (destination.way, destination.name))
            {
                all.push(destination);
            }
        }

        all
    }

    /// Returns the route's service, or the sides of its split.
    pub fn sides(&self) -> impl Iterator<Item = &Arc<ServiceConfig>> {
        self.own_destinations()
            .filter(|it| it.weight().is_some())
            .filter_map(Destination::answering)
    }

    /// Returns the services that answer the route's requests.
    pub fn services(&self) -> Vec<&Arc<ServiceConfig>> {
        let mut services: Vec<&Arc<ServiceConfig>> = Vec::new();
        for service in self
            .destinations()
            .into_iter()
            .filter(|it| it.weight() != Some(0))
            .filter_map(Destination::answering)
        {
            if services.iter().all(|known| known.name != service.name) {
                services.push(service);
            }
        }

        services
    }

    /// Whether the requests of `other` may reach an endpoint that answers those of this route, or
    /// the same files.
    pub fn shares_endpoints_with(&self, other: &Self) -> bool {
        let mut reached = Vec::new();
        for to in other.destinations().iter().filter(|to| to.gets_request()) {
            match to.service {
                Some(service) => reached.extend(service.servers().map(|(server, _)| server)),
                None => reached.push(Server::Service(to.name.as_str())),
            }
        }

        let is_reached =
            |own: &Arc<ServiceConfig>| own.servers().any(|(server, _)| reached.contains(&server));

        self.files
            .as_ref()
            .zip(other.files.as_ref())
            .is_some_and(|(own, other)| own.is_nested_with(other))
            || self
                .destinations()
                .into_iter()
                .filter_map(Destination::answering)
                .any(is_reached)
    }

    /// Returns the definitions of the services among [`Self::own_destinations`], so that newer ones
    /// can take their place.
    pub fn own_services_mut(&mut self) -> impl Iterator<Item = &mut Arc<ServiceConfig>> {
        let split = if let RouteAction::Forward(forward) = &mut self.action {
            &mut forward.split[..]
        } else {
            &mut []
        };

        let fallbacks = self
            .rules
            .iter_mut()
            .filter(|rules| !rules.fallbacks.is_empty())
            .flat_map(|rules| &mut Arc::make_mut(rules).fallbacks);

        split
            .iter_mut()
            .map(|(service, _)| service)
            .chain(fallbacks.map(|fallback| &mut fallback.service))
    }
}
