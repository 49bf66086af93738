//! Traffic statistics by route.

use crate::node::Node;
use api::traffic::{NodeTraffic, RouteResponses};
use config::unix_millis;
use live::snapshot::Snapshot;
use std::collections::{HashMap, HashSet};
use telemetry::{histogram::REQUEST_BOUNDS, metrics::RouteTotals, outcomes::OWN_PAGES};

/// Returns a function that gives the numbers of refused and of failed requests for a row of totals.
/// The first row of a route gets all.
fn unserved_of_rows(node: &Node) -> impl FnMut(Option<&str>, &RouteTotals) -> [u64; 2] {
    let mut by_route = node.telemetry.outcomes.unserved_by_route();
    move |route, totals| match route {
        Some(route) => by_route
            .remove(route)
            .map_or([0, 0], |counts| [counts.refused, counts.failed]),
        None => [totals.classes[3], totals.classes[4]],
    }
}

pub(crate) fn node_traffic(node: &Node) -> NodeTraffic {
    let snapshot = node.snapshot.load();
    let mut unserved = unserved_of_rows(node);
    let mut row = |route: Option<&str>, totals: RouteTotals| {
        let [refused, failed] = unserved(route, &totals);
        RouteResponses {
            route: route.map(String::from),
            responses: totals.classes.to_vec(),
            durations: totals.durations.to_vec(),
            refused,
            failed,
        }
    };

    let mut routes: Vec<_> = totals_by_route(&snapshot)
        .into_iter()
        .map(|(id, totals)| row(Some(id), totals))
        .collect();
    routes.push(row(
        Some(OWN_PAGES),
        node.telemetry.stats.unrouted.own_pages(),
    ));
    routes.push(row(None, node.telemetry.stats.unrouted.unmatched()));

    NodeTraffic {
        at_ms: unix_millis(node.world.wall_time()),
        bounds_ms: bounds_ms(),
        routes,
    }
}

/// Returns the upper limits of the request duration histogram's buckets, in milliseconds.
pub(crate) fn bounds_ms() -> Vec<u64> {
    REQUEST_BOUNDS
        .iter()
        .map(|nanos| nanos / 1_000_000)
        .collect()
}

/// Returns the totals of each route, in the order of the routes. A route with several matches gets
/// the sum over their paths.
fn totals_by_route(snapshot: &Snapshot) -> Vec<(&str, RouteTotals)> {
    let (mut all, mut positions, mut counted) = (Vec::new(), HashMap::new(), HashSet::new());
    for live in snapshot
        .served_routes()
        .filter(|live| counted.insert((&live.route.id, live.metrics.template())))
    {
        let position = *positions.entry(&live.route.id).or_insert(all.len());
        if position == all.len() {
            all.push((live.route.id.as_str(), RouteTotals::default()));
        }

        let (sum, more) = (&mut all[position].1, live.metrics.totals());
        for (sum, more) in sum
            .classes
            .iter_mut()
            .zip(more.classes)
            .chain(sum.durations.iter_mut().zip(more.durations))
        {
            *sum += more;
        }
    }

    all
}
