//! Compares the parts of two configurations, wherever they stand in their files.

use super::{
    AuthProvider, Limit, ListenerConfig, Route, ServiceConfig, UndescribedKeys, ValueMatch,
};
use std::iter::zip;

impl ListenerConfig {
    /// Compares everything except the source location.
    pub fn eq_ignoring_place(&self, other: &Self) -> bool {
        *self
            == Self {
                place: self.place.clone(),
                ..other.clone()
            }
    }
}

impl ServiceConfig {
    /// Compares everything except the source location.
    pub fn eq_ignoring_place(&self, other: &Self) -> bool {
        *self
            == Self {
                place: self.place.clone(),
                ..other.clone()
            }
    }
}

impl Limit {
    /// Compares everything except the source location.
    pub fn eq_ignoring_place(&self, other: &Self) -> bool {
        *self
            == Self {
                place: self.place.clone(),
                ..other.clone()
            }
    }
}

impl AuthProvider {
    /// Compares everything except the source location.
    pub fn eq_ignoring_place(&self, other: &Self) -> bool {
        *self
            == Self {
                place: self.place.clone(),
                ..other.clone()
            }
    }
}

impl Route {
    /// Compares two routes except for their source location. Services are compared by name: a
    /// change in a service does not change the route.
    ///
    /// It compares the JSON descriptions of the routes, from which the hash of a revision is made
    /// too, and then the settings that a description masks or omits.
    pub fn eq_ignoring_place(&self, other: &Self) -> bool {
        if !self.has_same_operation_policies(other) {
            return false;
        }

        let (described, rest) = self.content();
        let (other_described, other_rest) = other.content();
        let UndescribedKeys {
            providers,
            version_routes,
            request,
            response,
            rules,
            deadlines,
            is_max_body_written,
        } = rest;

        // Whether `max_body` is written or has its default matters only for gRPC, because the
        // default does not apply to client-streaming calls.
        described == other_described
            && zip(providers, other_rest.providers).all(|(a, b)| a.eq_ignoring_place(b))
            && zip(version_routes, other_rest.version_routes).all(|(a, b)| a.eq_ignoring_place(b))
            && request == other_rest.request
            && response == other_rest.response
            && rules == other_rest.rules
            && deadlines == other_rest.deadlines
            && (is_max_body_written == other_rest.is_max_body_written || !self.leads_to_grpc())
    }

    /// Whether the OpenAPI operations that have policies of their own are the same in both routes.
    fn has_same_operation_policies(&self, other: &Self) -> bool {
        let (Some(ours), Some(theirs)) = (&self.operations, &other.operations) else {
            return true;
        };

        for (our_route, their_route) in zip(&ours.routes, &theirs.routes) {
            if let Some(operation) = &our_route.operation
                && operation.has_policies
                && !our_route.eq_ignoring_place(their_route)
            {
                return false;
            }
        }

        true
    }

    fn leads_to_grpc(&self) -> bool {
        self.services().iter().any(|service| service.grpc.is_some())
    }
}

impl PartialEq for ValueMatch {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Exact(a), Self::Exact(b)) => a == b,
            (Self::Regex(a), Self::Regex(b)) => a.as_str() == b.as_str(),
            (Self::Present, Self::Present) | (Self::Absent, Self::Absent) => true,
            _ => false,
        }
    }
}
