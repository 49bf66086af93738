//! On a configuration change, reuses the prepared routes whose settings are the same objects as
//! before, without comparing their contents.

use super::{LiveRoute, Snapshot};
use config::{Route, RoutingTable};
use std::sync::Arc;

/// Returns a prepared route for each route of the table, reusing those of `previous`, and
/// separately the ones that `prepare` built (none without `previous`). This is only correct if
/// nothing that a reused route refers to has changed.
pub(super) fn take_over(
    previous: Option<&Snapshot>,
    table: &RoutingTable,
    mut prepare: impl FnMut(&Arc<Route>) -> Arc<LiveRoute>,
) -> (Vec<Arc<LiveRoute>>, Vec<Arc<LiveRoute>>) {
    let Some(previous) = previous else {
        return (table.iter().map(prepare).collect(), Vec::new());
    };
    let before = &previous.gateway.routes;
    let mut others = Vec::new();

    // Where the next route was, if it follows the same route as before.
    let mut next = 0;
    let live = |route: &Arc<Route>| {
        let is_at = |position: &usize| {
            before
                .as_slice()
                .get(*position)
                .is_some_and(|known| Arc::ptr_eq(known, route))
        };

        let Some(position) = Some(next)
            .filter(is_at)
            .or_else(|| before.position_of_slot(route).filter(is_at))
        else {
            let prepared = prepare(route);
            others.push(prepared.clone());
            return prepared;
        };

        next = position + 1;
        previous.routes[position].clone()
    };

    (table.iter().map(live).collect(), others)
}
