//! Finds out whether a draft (a proposed configuration) tests request values, such as claims and
//! headers, in a new way.
//!
//! The impact report names the callers that a draft would refuse. A few drafts with different
//! constants would reveal any such value. So an operator with the viewer role is shown no impact
//! report for such a draft.

use crate::{GatewayConfig, ParameterPlace, Route, VersionSource};
use std::{cell::LazyCell, collections::HashSet};

/// Returns the id of the first route of `new` that tests request values, such as claims and
/// headers, in a way that no route of `old` does.
pub fn asks_about_values<'g>(old: &'g GatewayConfig, new: &'g GatewayConfig) -> Option<&'g str> {
    let (_, changed) = super::routes_that_may_differ(old, new);
    let asked = LazyCell::new(|| {
        old.routes
            .iter()
            .flat_map(|route| questions(route))
            .collect::<HashSet<_>>()
    });

    changed
        .iter()
        .find(|route| {
            questions(route)
                .iter()
                .any(|question| !asked.contains(question))
        })
        .map(|route| route.id.as_str())
}

/// Returns each test that a route makes on request values, as a string that changes when the test
/// does.
fn questions(route: &Route) -> Vec<String> {
    let matcher = &route.matcher;
    let mut all: Vec<String> = matcher
        .headers
        .iter()
        .map(|it| format!("{it:?}"))
        .chain(matcher.query.iter().map(|it| format!("{it:?}")))
        .collect();

    for versions in route.versions.iter().filter(|versions| {
        versions
            .sources
            .iter()
            .any(|source| *source != VersionSource::Path)
    }) {
        all.extend(
            versions
                .api
                .versions
                .iter()
                .map(|version| format!("{:?} {}", versions.sources, version.name)),
        );
    }

    for route in [route]
        .into_iter()
        .chain(route.inner_routes().map(|inner| &**inner))
    {
        let when = route.limits.iter().filter_map(|limit| limit.when.as_ref());
        let expressions = route
            .conditions()
            .iter()
            .chain(when)
            .chain(route.computed_values().map(|(_, expression)| expression));
        all.extend(
            expressions
                .filter(|it| it.reads_hidden_values())
                .map(|expression| expression.written().to_string()),
        );
        all.extend(route.access.claims.iter().map(|claim| format!("{claim:?}")));

        // The impact says whether the endpoint gets another query.
        all.extend(
            route
                .request
                .query_templates
                .iter()
                .map(|(name, template)| format!("{name}={template}")),
        );

        let operation = route.body_operation().map(|operation| &operation.name);
        all.extend(
            route
                .choosing_values()
                .map(|value| format!("{value} {operation:?} {:?}", route.request.path)),
        );

        let parameters = route
            .operation
            .iter()
            .flat_map(|operation| &operation.described().parameters);
        let checked = parameters
            .filter(|it| it.place != ParameterPlace::Path)
            .filter_map(|it| Some((it, it.schema.as_ref()?)));

        all.extend(checked.map(|(parameter, schema)| {
            format!(
                "{} {} {}",
                parameter.place.as_str(),
                parameter.name,
                schema.source()
            )
        }));
    }

    all
}
