//! The metrics of the cache. A series is created when it is first incremented.

use super::{
    CACHE_NOT_STORED, CACHE_PURGES, CACHE_REGION_QUESTIONS, CACHE_REQUESTS, Counter, MetricFamily,
    Metrics,
};
use std::sync::{Arc, OnceLock};

/// The most distinct values that one label of the cache's metrics can have.
const WORDS_MAX: usize = 24;

#[derive(Debug)]
pub struct CacheMetrics(Arc<Metrics>);

#[derive(Debug)]
pub struct RouteCacheMetrics {
    metrics: Arc<Metrics>,
    route: Box<str>,
    results: [OnceLock<Counter>; 8],
    not_stored: OnceLock<Box<[OnceLock<Counter>; WORDS_MAX]>>,
}

impl CacheMetrics {
    pub fn new(metrics: &Arc<Metrics>) -> Self {
        Self(metrics.clone())
    }

    pub fn count_purges(&self, source: &str, count: usize) {
        if count > 0 {
            self.0.counter(&CACHE_PURGES, &[source]).add(count as u64);
        }
    }

    pub fn count_question(&self, result: &str) {
        self.0.counter(&CACHE_REGION_QUESTIONS, &[result]).add(1);
    }
}

/// Counts the cache's results for a route. Each label value (`word`) is passed with its index
/// (`number`) among the values of its label.
impl RouteCacheMetrics {
    pub fn new(metrics: &Arc<Metrics>, route: &str) -> Self {
        Self {
            metrics: metrics.clone(),
            route: route.into(),
            results: Default::default(),
            not_stored: OnceLock::new(),
        }
    }

    #[inline]
    pub fn count_result(&self, number: usize, word: &str) {
        self.count(&self.results[number], &CACHE_REQUESTS, word);
    }

    pub fn count_not_stored(&self, number: usize, word: &str) {
        self.count(
            &self.not_stored.get_or_init(Box::default)[number],
            &CACHE_NOT_STORED,
            word,
        );
    }

    #[inline]
    fn count(&self, cell: &OnceLock<Counter>, family: &'static MetricFamily, word: &str) {
        cell.get_or_init(|| self.metrics.counter(family, &[&self.route, word]))
            .add(1);
    }
}

impl Metrics {
    /// The values of the labels and the count of each series of a family.
    pub fn counts(
        &self,
        family: &'static MetricFamily,
    ) -> impl Iterator<Item = (Box<[Box<str>]>, u64)> {
        let cells = self.family_series(family).cells(|_, _| true).into_iter();
        cells.filter_map(|(values, cell)| {
            if let super::MetricCell::Counter(counter) = cell {
                Some((values, counter.get()))
            } else {
                None
            }
        })
    }
}
