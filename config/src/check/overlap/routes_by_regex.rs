//! Narrows down which routes with the same path a route with a `path_regex` has to be compared with
//! in the check for overlaps.
//!
//! Two expressions are compared only as text, unless the path is a literal one. So two such routes
//! conflict only if they have the same expression or the same priority.

use crate::{RouteMatcher, check::matcher::literal_path};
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
        match keys(matcher) {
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
    /// `None` if that may be more than a few.
    pub(super) fn rivals_of(&self, matcher: &RouteMatcher) -> Option<Vec<usize>> {
        const FEW: usize = 256;

        let (regex, priority) = keys(matcher)?;
        let lists = [
            Some(&self.others),
            self.by_regex.get(regex),
            self.by_priority.get(&priority),
        ];
        if lists.iter().flatten().any(|list| list.len() > FEW) {
            return None;
        }

        let mut found: Vec<usize> = lists.into_iter().flatten().flatten().copied().collect();
        found.sort_unstable();
        found.dedup();
        Some(found)
    }
}

fn keys(matcher: &RouteMatcher) -> Option<(&str, i32)> {
    let regex = matcher.path_regex.as_ref()?;
    literal_path(matcher)
        .is_none()
        .then(|| (regex.as_str(), matcher.priority.unwrap_or(0)))
}
