//! Lists the request headers from which the endpoints of each service learn who is calling.
//!
//! An endpoint cannot tell by which route a request has come. So it can trust such a header only if
//! no route passes on the caller's own.

use super::Server;
use crate::{
    AuthMethod, HeaderEditValue, RequestVariable, Route, ServiceConfig, ServiceName,
    ValueTemplatePart,
};
use http::{HeaderName, header};
use std::{collections::HashMap, sync::Arc};

/// For each service, the headers that any route to one of its servers fills from an identity.
#[derive(Default)]
pub struct IdentityHeaders(HashMap<ServiceName, Vec<HeaderName>>);

impl IdentityHeaders {
    pub fn new<'r>(
        routes: impl Iterator<Item = &'r Arc<Route>>,
        services: &[Arc<ServiceConfig>],
    ) -> Self {
        let mut by_name: HashMap<&str, Vec<HeaderName>> = HashMap::new();
        for route in routes {
            for route in [route].into_iter().chain(route.inner_routes()) {
                let destinations = || route.own_destinations().filter(|to| to.gets_request());
                for name in route.identity_headers() {
                    for to in destinations() {
                        add(by_name.entry(to.name().as_str()).or_default(), name);
                    }
                }
            }
        }

        // Several services may lead to one server, for example with different timeouts.
        let mut by_server: HashMap<Server<'_>, Vec<HeaderName>> = HashMap::new();
        for service in services {
            for name in by_name.get(service.name.as_str()).into_iter().flatten() {
                for (server, _) in service.servers() {
                    add(by_server.entry(server).or_default(), name);
                }
            }
        }

        let mut by_service: HashMap<_, Vec<_>> = HashMap::new();
        for service in services {
            let lists = service.servers().filter_map(|(it, _)| by_server.get(&it));
            for name in lists.flatten() {
                add(by_service.entry(service.name.clone()).or_default(), name);
            }
        }

        Self(by_service)
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the identity headers of all services that get the requests of a route.
    pub fn behind<'a>(&'a self, route: &'a Route) -> impl Iterator<Item = &'a HeaderName> {
        let destinations = route.own_destinations().filter(|to| to.gets_request());
        destinations
            .filter_map(|to| self.0.get(to.name()))
            .flatten()
    }
}

impl Route {
    /// Returns the request headers that this route fills from its caller's identity, from a lookup,
    /// or from the response of an external authorisation service.
    pub fn identity_headers(&self) -> impl Iterator<Item = &HeaderName> {
        let of_fallbacks = self.fallbacks().iter().map(|fallback| &fallback.request);
        let edited = [&*self.request]
            .into_iter()
            .chain(of_fallbacks)
            .flat_map(|request| request.headers.set.iter().chain(&request.headers.add))
            .filter(|(_, value)| match value {
                HeaderEditValue::Template { template, .. } => template.0.iter().any(is_established),
                HeaderEditValue::Fixed(_) => false,
            })
            .map(|(name, _)| name);

        // In this one, the service hands on a credential, which the endpoint checks itself.
        let of_services = self
            .providers
            .iter()
            .flat_map(|provider| match &provider.method {
                AuthMethod::External(policy) => &policy.endpoint_headers[..],
                _ => &[],
            })
            .filter(|name| **name != header::AUTHORIZATION);

        // That header has all of the caller's cookies, among them its sessions at the endpoint.
        edited
            .chain(of_services)
            .filter(|name| **name != header::COOKIE)
    }
}

/// Whether a value is one that shoal has found out about the caller.
fn is_established(part: &ValueTemplatePart) -> bool {
    match part {
        ValueTemplatePart::Computed(expression) => {
            expression.reads_identity() || expression.reads_lookups()
        }
        ValueTemplatePart::Lookup(_) | ValueTemplatePart::Variable(RequestVariable::Key) => true,
        _ => part.is_of_identity(),
    }
}

fn add(names: &mut Vec<HeaderName>, name: &HeaderName) {
    if !names.contains(name) {
        names.push(name.clone());
    }
}
