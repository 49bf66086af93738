//! Narrows down which routes with the same path a route has to be compared with in the check for
//! overlaps.
//!
//! Routes that require different values of one header or query parameter count as disjoint, so such
//! pairs are skipped. With a route for each tenant, that is nearly every pair.

use config::{RouteMatcher, ValueMatch};
use std::collections::HashMap;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Field<'m> {
    Header(&'m str),
    Query(&'m str),
}

/// An index of routes by the exact header and query values that they require. A route is identified
/// by the order in which it was added.
#[derive(Default)]
pub(super) struct RoutesByValue<'m> {
    count: usize,
    fields: HashMap<Field<'m>, FieldRoutes<'m>>,
}

#[derive(Default)]
struct FieldRoutes<'m> {
    by_value: HashMap<&'m str, Vec<usize>>,
    /// The routes that require an exact value of this header or parameter, whichever value it is.
    exact: Vec<usize>,
    /// The routes that require no exact value of this header or query parameter, among the first
    /// `classified` routes that were added. The list is filled on demand, because there may be as
    /// many headers and parameters as routes.
    inexact: Vec<usize>,
    classified: usize,
}

impl FieldRoutes<'_> {
    fn with_value(&self, value: &str) -> &[usize] {
        self.by_value.get(value).map_or(&[], Vec::as_slice)
    }

    /// Brings `inexact` up to date with the first `count` routes.
    fn classify(&mut self, count: usize) {
        for position in self.classified..count {
            if self.exact.binary_search(&position).is_err() {
                self.inexact.push(position);
            }
        }
        self.classified = count;
    }
}

impl<'m> RoutesByValue<'m> {
    pub(super) fn add(&mut self, matcher: &'m RouteMatcher) {
        for (field, value) in exact_values(matcher) {
            let routes = self.fields.entry(field).or_default();
            // A route that has two conditions on one field is indexed by the first.
            if routes.exact.last() != Some(&self.count) {
                routes.exact.push(self.count);
                routes.by_value.entry(value).or_default().push(self.count);
            }
        }

        self.count += 1;
    }

    /// Returns the positions of the routes that may match the same request as `matcher`, in
    /// ascending order. May include false positives.
    pub(super) fn not_excluded_by(
        &mut self,
        matcher: &'m RouteMatcher,
    ) -> Box<dyn Iterator<Item = usize>> {
        let Some((field, value)) = self.most_selective(matcher) else {
            return Box::new(0..self.count);
        };

        let routes = self.fields.get_mut(&field).expect("the field is indexed");
        routes.classify(self.count);

        let mut found = [&routes.inexact[..], routes.with_value(value)].concat();
        found.sort();
        Box::new(found.into_iter())
    }

    /// Returns the exact value of `matcher` that excludes the most routes, if it excludes at least
    /// half of them.
    fn most_selective(&self, matcher: &'m RouteMatcher) -> Option<(Field<'m>, &'m str)> {
        let mut best = None;
        let mut fewest = usize::MAX;
        for (field, value) in exact_values(matcher) {
            let Some(routes) = self.fields.get(&field) else {
                continue;
            };

            // A route remains if it requires no exact value of this field, or the same value.
            let remaining = self.count - routes.exact.len() + routes.with_value(value).len();
            if remaining < fewest && 2 * remaining <= self.count {
                fewest = remaining;
                best = Some((field, value));
            }
        }

        best
    }
}

fn exact_values(matcher: &RouteMatcher) -> impl Iterator<Item = (Field<'_>, &str)> {
    let headers = matcher
        .headers
        .iter()
        .map(|(name, wanted)| (Field::Header(name.as_str()), wanted));
    let query = matcher
        .query
        .iter()
        .map(|(name, wanted)| (Field::Query(name), wanted));

    headers
        .chain(query)
        .filter_map(|(field, wanted)| match wanted {
            ValueMatch::Exact(value) => Some((field, &**value)),
            ValueMatch::Regex(_) | ValueMatch::Present | ValueMatch::Absent => None,
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use config::{HostPattern, PathPattern};
    use http::HeaderName;

    /// Returns a matcher that requires these exact values of headers and query parameters.
    fn wanting(headers: &[(&'static str, &str)], query: &[(&str, &str)]) -> RouteMatcher {
        RouteMatcher {
            match_text: "/".into(),
            list: None,
            methods: Vec::new(),
            host: HostPattern::Any,
            path: PathPattern {
                segments: Vec::new(),
                catch_all: None,
                rest_begins: None,
                groups: None,
            },
            ignores_case: false,
            keeps_spellings: false,
            headers: headers
                .iter()
                .map(|&(name, value)| {
                    (
                        HeaderName::from_static(name),
                        ValueMatch::Exact(value.into()),
                    )
                })
                .collect(),
            query: query
                .iter()
                .map(|&(name, value)| (name.into(), ValueMatch::Exact(value.into())))
                .collect(),
            path_regex: None,
            priority: None,
            listeners: Vec::new(),
            http_only_hosts: None,
            is_of_ingress: false,
            tunnel: None,
            handshake: None,
        }
    }

    #[test]
    fn routes_that_want_another_value_are_not_compared() {
        let matchers = [
            wanting(&[("x-tenant", "a")], &[]),
            wanting(&[("x-tenant", "b")], &[]),
            wanting(&[("x-tenant", "c")], &[]),
            wanting(&[], &[("x-tenant", "d")]),
            wanting(&[("x-tenant", "e")], &[]),
            wanting(&[("x-tenant", "b"), ("x-plan", "gold")], &[]),
        ];
        let (mut earlier, mut found) = (RoutesByValue::default(), Vec::new());
        for matcher in &matchers {
            found.push(earlier.not_excluded_by(matcher).collect::<Vec<_>>());
            earlier.add(matcher);
        }

        assert_eq!(
            found,
            [vec![], vec![], vec![], vec![0, 1, 2], vec![3], vec![1, 3]]
        );
    }
}
