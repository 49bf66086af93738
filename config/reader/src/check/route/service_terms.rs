//! Works out the deadlines, retries and OpenAPI document for a service that a version, an operation
//! or a fallback names. Together they are called its terms. What the route does not override comes
//! from that service, as it would on a route of its own.

use crate::{
    check::operations,
    file::{DeadlinesOverride, RetryOverride, RouteTable, bodies::OperationTable},
};
use config::{Route, ServiceConfig, gateway::ServiceTerms, source_text::Spanned};
use std::sync::Arc;

/// The keys by which a route or an operation overrides settings of its services.
#[derive(Clone, Copy)]
pub(crate) struct Overrides<'t> {
    deadlines: Option<&'t Spanned<DeadlinesOverride>>,
    retry: Option<&'t Spanned<RetryOverride>>,
    pub(crate) has_openapi: bool,
}

impl<'t> Overrides<'t> {
    pub(crate) fn new(route: &'t RouteTable, operation: Option<&'t OperationTable>) -> Self {
        Self {
            deadlines: operation
                .and_then(|own| own.deadlines.as_ref())
                .or(route.deadlines.as_ref()),
            retry: operation
                .and_then(|own| own.retry.as_ref())
                .or(route.retry.as_ref()),
            has_openapi: route.openapi.is_some(),
        }
    }

    /// Returns the deadlines and retries at `service`. The OpenAPI document is added later, because
    /// it depends on the path that the service gets.
    pub(crate) fn at(self, service: &ServiceConfig) -> ServiceTerms {
        let deadlines = self
            .deadlines
            .map(|written| Box::new(super::deadlines(written, service)));
        let mut retry = self
            .retry
            .map(|written| Box::new(super::overridden_retry(&service.retry, written)));

        // The route's `backoff_min` may be above the `backoff_max` of this service.
        if let Some(retry) = &mut retry {
            retry.backoff_max = retry.backoff_max.max(retry.backoff_min);
        }

        ServiceTerms {
            deadlines,
            retry,
            document: None,
        }
    }

    /// Gives the further sides of a route's split and its fallbacks their terms. The route's
    /// `request` has to be complete.
    pub(crate) fn complete_services(self, route: &mut Route) {
        let of_first = route.sides().next().map(|first| self.at(first));
        let terms_of_sides: Vec<_> = route
            .sides()
            .skip(1)
            .map(|side| (side.name.clone(), self.at(side)))
            .filter(|(_, terms)| Some(terms) != of_first.as_ref())
            .collect();
        if terms_of_sides != route.terms_of_sides() {
            Arc::make_mut(route.rules.get_or_insert_default()).terms_of_sides = terms_of_sides;
        }

        let mut fallbacks = route.fallbacks().to_vec();
        for fallback in &mut fallbacks {
            let document = if self.has_openapi {
                None
            } else {
                operations::service_document(&route.for_fallback(fallback))
            };

            fallback.terms = ServiceTerms {
                document,
                ..self.at(&fallback.service)
            };
        }

        if let Some(rules) = &mut route.rules
            && !fallbacks.is_empty()
        {
            Arc::make_mut(rules).fallbacks = fallbacks;
        }
    }
}
