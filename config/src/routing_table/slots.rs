//! Assigns each route its `index`, a number that stays the same when other routes are added or
//! removed.

use crate::Route;
use std::sync::Arc;

/// The `index` of a route that is in no table yet.
pub const NO_SLOT: usize = usize::MAX;

/// Gives each route a unique `index`. A route keeps its number unless an earlier one has the same.
/// The others get the lowest free ones, so no number exceeds the most routes there have been. A
/// route is cloned only if its number changes and its `Arc` is shared.
pub fn assign_slots<'r>(routes: impl Iterator<Item = &'r mut Arc<Route>>) {
    let mut is_taken = Vec::new();
    let mut homeless = Vec::new();
    for route in routes {
        if route.index != NO_SLOT && is_taken.len() <= route.index {
            is_taken.resize(route.index + 1, false);
        }

        if is_taken
            .get_mut(route.index)
            .is_none_or(|is_taken| std::mem::replace(is_taken, true))
        {
            homeless.push(route);
        }
    }

    let free = (0..).filter(|slot| is_taken.get(*slot) != Some(&true));
    for (route, slot) in homeless.into_iter().zip(free) {
        Arc::make_mut(route).index = slot;
    }
}
