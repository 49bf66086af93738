//! Finds out whether a draft (a proposed configuration) tests request values, such as claims and
//! headers, in a new way.
//!
//! The impact report of a draft names the callers that it would refuse. By trying drafts that
//! compare a header with one guess after another, an operator could learn a caller's secret value.
//! So an operator with the viewer role is shown no impact report for such a draft.

use config::{GatewayConfig, ParameterPlace, Route, VersionSource};
use std::{cell::LazyCell, collections::HashSet};

/// Returns the id of the first route of `new` that tests request values, such as claims and
/// headers, in a way that no route of `old` does.
pub fn asks_about_values<'g>(old: &'g GatewayConfig, new: &'g GatewayConfig) -> Option<&'g str> {
    let (_, changed) = super::routes_that_may_differ(old, new);
    let old_tests: LazyCell<HashSet<String>, _> = LazyCell::new(|| {
        old.routes
            .iter()
            .flat_map(|route| value_tests(route))
            .collect()
    });

    for route in changed {
        if value_tests(route)
            .iter()
            .any(|test| !old_tests.contains(test))
        {
            return Some(route.id.as_str());
        }
    }

    None
}

/// Returns each test that a route makes on request values, as a string that changes when the test
/// does.
fn value_tests(route: &Route) -> Vec<String> {
    let mut tests = routing_tests(route);
    tests.extend(policy_tests(route));
    for inner in route.inner_routes() {
        tests.extend(policy_tests(inner));
    }

    tests
}

/// Returns the tests that select a route and its API version.
fn routing_tests(route: &Route) -> Vec<String> {
    let mut tests = Vec::new();
    for header in &route.matcher.headers {
        tests.push(format!("{header:?}"));
    }
    for parameter in &route.matcher.query {
        tests.push(format!("{parameter:?}"));
    }

    if let Some(versions) = &route.versions
        && versions
            .sources
            .iter()
            .any(|source| *source != VersionSource::Path)
    {
        for version in &versions.api.versions {
            tests.push(format!("{:?} {}", versions.sources, version.name));
        }
    }

    tests
}

/// Returns the tests that a route, version or operation makes on the requests that it gets.
fn policy_tests(route: &Route) -> Vec<String> {
    let limit_conditions = route.limits.iter().filter_map(|limit| limit.when.as_ref());
    let computed_values = route.computed_values().map(|(_, expression)| expression);
    let mut tests: Vec<String> = route
        .conditions()
        .iter()
        .chain(limit_conditions)
        .chain(computed_values)
        .filter(|expression| expression.reads_hidden_values())
        .map(|expression| expression.written().to_string())
        .collect();

    for claim in &route.access.claims {
        tests.push(format!("{claim:?}"));
    }

    // A query template is a test, too: the impact report says whether the endpoint would get
    // another query, and so whether a request value equals a guess.
    for (name, template) in &route.request.query_templates {
        tests.push(format!("{name}={template}"));
    }

    for value in route.request.values_in_path() {
        if let config::ValueTemplatePart::Sent(_) = value {
            tests.push(format!("{value} {:?}", route.request.path));
        }
    }

    // So are the values of the caller's identity that choose the operation or the upstream path.
    let body_operation = route.body_operation().map(|operation| &operation.name);
    for value in route.choosing_values() {
        tests.push(format!(
            "{value} {body_operation:?} {:?}",
            route.request.path
        ));
    }

    if let Some(operation) = &route.operation {
        for parameter in &operation.described().parameters {
            if parameter.place != ParameterPlace::Path
                && let Some(schema) = &parameter.schema
            {
                let place = parameter.place.as_str();
                tests.push(format!("{place} {} {}", parameter.name, schema.source()));
            }
        }
    }

    tests
}
