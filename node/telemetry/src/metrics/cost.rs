//! The metrics of a route whose responses report their cost. A series is created when it is first
//! incremented.

use super::{COST, COST_REQUESTS, Counter, Metrics};
use std::sync::{Arc, OnceLock};

#[derive(Debug)]
pub struct RouteCostMetrics {
    metrics: Arc<Metrics>,
    route: Box<str>,
    /// The counters of requests and of their cost, for each value of the `basis` label.
    counters: [OnceLock<[Counter; 2]>; 6],
}

impl RouteCostMetrics {
    pub fn new(metrics: &Arc<Metrics>, route: &str) -> Self {
        Self {
            metrics: metrics.clone(),
            route: route.into(),
            counters: Default::default(),
        }
    }

    /// Counts a request and its rate limit cost. `basis` is the label value that says how the cost
    /// was determined, and `number` is its index among that label's values.
    pub fn count(&self, number: usize, basis: &str, cost: u64) {
        let new = || {
            [&COST_REQUESTS, &COST]
                .map(|family| self.metrics.counter(family, &[&self.route, basis]))
        };

        let [requests, sum] = self.counters[number].get_or_init(new);
        requests.add(1);
        sum.add(cost);
    }
}
