//! Matches requests in a routing table that has at least one route with a case-insensitive path.
//!
//! All routes of such a table are searched case-insensitively, so that precedence is the same for
//! every spelling. A case-sensitive route does not match a path that differs in case. No less
//! specific case-insensitive route may then match it either: its endpoint would treat the path as
//! that of the case-sensitive route, whose checks the request has not passed.

use super::{RouteMismatch, RoutingRequest, condition};
use crate::{PathSegment, Route};
use regex::Regex;
use std::{borrow::Cow, collections::HashMap, sync::Arc};

pub(super) struct MixedCase {
    /// A case-insensitive copy of the `path_regex` of each case-sensitive route, by `Route::index`.
    regexes: HashMap<usize, Regex>,
}

impl MixedCase {
    /// Builds the data for case-insensitive lookups. `None` if no route ignores case.
    pub(super) fn from_routes(routes: &[Arc<Route>]) -> Option<Self> {
        let exact = routes.iter().filter(|route| !route.matcher.ignores_case);
        let regexes = exact.filter_map(|route| {
            Some((route.index, in_any_case(route.matcher.path_regex.as_ref()?)))
        });
        routes
            .iter()
            .any(|route| route.matcher.ignores_case)
            .then(|| Self {
                regexes: regexes.collect(),
            })
    }

    /// Returns why a route whose path matches when case is ignored does not take the request.
    /// Routes have to be passed in order of precedence, with the same `search`.
    pub(super) fn mismatch(
        &self,
        route: &Route,
        request: &RoutingRequest<'_>,
        search: &mut CaseSearch,
    ) -> Option<RouteMismatch> {
        let mismatch = condition::first_mismatch(&route.matcher, request);
        if search.is_closed || route.matcher.ignores_case {
            search.is_closed |= mismatch.is_none() && search.is_misspelt;
            return mismatch.or(search.is_closed.then_some(RouteMismatch::CaseOfOther));
        }

        let is_misspelt = match mismatch {
            None => !is_spelt_alike(route, request.path),
            Some(RouteMismatch::PathRegex) => self
                .regexes
                .get(&route.index)
                .is_some_and(|regex| regex.is_match(request.path)),
            Some(_) => false,
        };

        search.is_misspelt |= is_misspelt;

        if is_misspelt {
            Some(RouteMismatch::Case)
        } else {
            mismatch
        }
    }
}

#[derive(Default)]
pub(super) struct CaseSearch {
    /// Whether a route seen so far would have matched if the request's path had another letter
    /// case.
    is_misspelt: bool,
    /// Whether a matching case-insensitive route was skipped because a more specific route has the
    /// path in another letter case (`is_misspelt`). Later routes must then not get the request
    /// either.
    is_closed: bool,
}

fn is_spelt_alike(route: &Route, path: &str) -> bool {
    let pattern = &route.matcher.path;
    let mut sent = path.split('/').skip(1);
    pattern
        .segments
        .iter()
        .zip(&mut sent)
        .all(|(own, sent)| !matches!(own, PathSegment::Literal(literal) if **literal != *sent))
        && pattern
            .rest_begins
            .as_ref()
            .is_none_or(|begins| sent.next().is_some_and(|rest| rest.starts_with(&**begins)))
}

/// Returns a case-insensitive copy of a regular expression. If that would be too large, the result
/// matches every path.
pub(super) fn in_any_case(regex: &Regex) -> Regex {
    Regex::new(&format!("(?i){}", regex.as_str()))
        .or_else(|_| Regex::new(""))
        .expect("the empty expression is valid")
}

/// The text with its ASCII letters in lower case. Allocates only if that changes it.
pub fn lower_case(text: &str) -> Cow<'_, str> {
    if text.bytes().any(|byte| byte.is_ascii_uppercase()) {
        text.to_ascii_lowercase().into()
    } else {
        text.into()
    }
}
