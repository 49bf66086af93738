//! Narrows down which routes with the same path a route with a `path_regex` has to be compared with
//! in the check for overlaps.
//!
//! The check compares two regular expressions only as text, unless the path is a literal one. So
//! one such route can hide another only if they have the same expression, and they are ambiguous
//! only if they have the same priority.

use crate::check::matcher::literal_path;
use config::RouteMatcher;
use std::collections::HashMap;

/// An index of routes, each identified by the order in which it was added.
#[derive(Default)]
pub(super) struct RoutesByRegex<'m> {
    count: usize,
    by_regex: HashMap<&'m str, Vec<usize>>,
    by_priority: HashMap<i32, Vec<usize>>,
    /// The routes without an expression, or with a literal path.
    others: Vec<usize>,
}

impl<'m> RoutesByRegex<'m> {
    pub(super) fn add(&mut self, matcher: &'m RouteMatcher) {
        match regex_and_priority(matcher) {
            Some((regex, priority)) => {
                self.by_regex.entry(regex).or_default().push(self.count);
                self.by_priority
                    .entry(priority)
                    .or_default()
                    .push(self.count);
            }
            None => self.others.push(self.count),
        }

        self.count += 1;
    }

    /// Returns the positions of the routes that may conflict with `matcher`, in ascending order.
    /// Returns `None` if this index does not help: `matcher` has no expression or a literal path,
    /// or there are too many such routes.
    pub(super) fn may_conflict_with(&self, matcher: &RouteMatcher) -> Option<Vec<usize>> {
        const CANDIDATES_MAX: usize = 256;

        let (regex, priority) = regex_and_priority(matcher)?;
        let same_regex = self.by_regex.get(regex).map_or(&[][..], Vec::as_slice);
        let same_priority = self
            .by_priority
            .get(&priority)
            .map_or(&[][..], Vec::as_slice);
        let lists = [&self.others[..], same_regex, same_priority];
        if lists.iter().any(|list| list.len() > CANDIDATES_MAX) {
            return None;
        }

        let mut found = lists.concat();
        found.sort_unstable();
        found.dedup();
        Some(found)
    }
}

/// Returns `None` for a route without an expression, or with a literal path.
fn regex_and_priority(matcher: &RouteMatcher) -> Option<(&str, i32)> {
    let regex = matcher.path_regex.as_ref()?;
    if literal_path(matcher).is_some() {
        return None;
    }
    Some((regex.as_str(), matcher.priority.unwrap_or(0)))
}
