//! Finds the routes that have a request's path in another spelling: in another letter case, or with
//! a final slash added or removed. Many frameworks serve all of these as one page.
//!
//! Paths are compared in their *plain* form, which has no capital and no final slash. Most routes
//! are written so, and are found in the table's own trees. Only the others have a second index. So
//! a plain request to a table of plain routes needs no search.

use super::{
    RouteMismatch, RoutingRequest, RoutingTable, TableIndex, condition,
    letter_case::{in_any_case, lower_case},
    precedence::precedence_order,
};
use crate::{PathSegment, Route, RouteMatcher, path_pattern::literal};
use regex::Regex;
use std::{
    collections::HashMap,
    ops::ControlFlow::{Break, Continue},
    sync::{Arc, OnceLock},
};

/// The routes that a search for a plain path may miss.
#[derive(Default)]
pub(super) struct UnplainRoutes {
    /// Has their paths in the plain form.
    pub(super) index: TableIndex,
    /// A case-insensitive copy of each `path_regex`, by `Route::index`. Most are never needed.
    regexes: HashMap<usize, OnceLock<Regex>>,
}

impl UnplainRoutes {
    pub(super) fn from_routes(routes: &[Arc<Route>]) -> Option<Box<Self>> {
        let mut found: Option<Box<Self>> = None;
        for (position, route) in (0..).zip(routes) {
            let matcher = &route.matcher;
            if route.is_tunnel() || is_plain(matcher) {
                continue;
            }

            let mut path = matcher.path.clone();
            path.rest_begins.take_if(|begins| begins.is_empty());
            if ends_with_slash(&path.segments) {
                path.segments.pop();
            }

            let found = found.get_or_insert_default();
            let trie = found.index.trie_of(&matcher.host);
            let in_lower_case = true;
            trie.insert(&path, position, in_lower_case);
            if matcher.path_regex.is_some() {
                found.regexes.insert(route.index, OnceLock::new());
            }
        }

        found
    }

    fn regex_matches(&self, route: &Route, plain: &str) -> bool {
        let Some(written) = &route.matcher.path_regex else {
            return false;
        };

        let regex = self.regexes[&route.index].get_or_init(|| in_any_case(written));
        regex.is_match(plain) || regex.is_match(&format!("{plain}/"))
    }
}

impl RoutingTable {
    /// Returns a route for which `is_wanted` holds, and which would take the request from `owner`,
    /// the route that it matches, if spellings were not told apart.
    pub fn find_in_other_spelling(
        &self,
        request: &RoutingRequest<'_>,
        owner: Option<&RouteMatcher>,
        is_wanted: impl Fn(&Route) -> bool,
    ) -> Option<&Arc<Route>> {
        let lower = lower_case(request.path);
        let plain = without_final_slash(&lower);
        let unplain = self.index.unplain.as_deref();

        let mut found = None;
        let mut visit = |route| {
            let candidate: &Arc<Route> = route;
            let matches = || match condition::first_mismatch(&candidate.matcher, request) {
                None => true,
                Some(RouteMismatch::PathRegex) => {
                    unplain.is_some_and(|unplain| unplain.regex_matches(candidate, plain))
                }
                Some(_) => false,
            };

            // Of two routes that differ only in their spelling, each keeps its own.
            let is_taken = owner.is_none_or(|it| precedence_order(&candidate.matcher, it).is_lt());
            if is_taken && matches() && is_wanted(candidate) {
                found = Some(route);
                return Break(());
            }
            Continue(())
        };

        let of_plain = (plain != request.path).then_some(&*self.index);
        let _ = of_plain
            .into_iter()
            .chain(unplain.map(|unplain| &unplain.index))
            .try_for_each(|index| index.walk(&self.routes, request.host, plain, &mut visit));

        found
    }

    /// Whether [`Self::find_in_other_spelling`] can find a route for this path at all.
    #[inline]
    pub fn may_have_other_spelling(&self, path: &str) -> bool {
        self.index.unplain.is_some() || has_capital(path) || without_final_slash(path) != path
    }
}

fn is_plain(matcher: &RouteMatcher) -> bool {
    let path = &matcher.path;
    let begins = path.rest_begins.as_deref();
    let mut texts = path.segments.iter().filter_map(literal).chain(begins);

    matcher.path_regex.is_none()
        && begins != Some("")
        && !ends_with_slash(&path.segments)
        && !texts.any(has_capital)
}

/// The slash of the root is not a final one.
fn ends_with_slash(segments: &[PathSegment]) -> bool {
    matches!(segments, [_, .., last] if literal(last) == Some(""))
}

fn without_final_slash(path: &str) -> &str {
    let trimmed = path.strip_suffix('/').filter(|rest| !rest.is_empty());
    trimmed.unwrap_or(path)
}

/// Has no early exit, so that it looks at many bytes at once.
#[inline]
fn has_capital(text: &str) -> bool {
    text.bytes()
        .fold(false, |found, byte| found | byte.is_ascii_uppercase())
}
