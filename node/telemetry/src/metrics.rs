//! The metrics of one node.
//!
//! [`Metrics`] returns cells: a counter, a gauge or a histogram for one set of label values. The
//! same values give the same cell, so that counts survive a reload. Getting a cell takes a lock and
//! a look-up, and is done once for each revision (`handles.rs`); counting is an atomic addition.
//! `families.rs` declares all metrics.
//!
//! The number of series is bounded by `max_series`, however large the configuration is: see
//! [`LabelValues`].

mod cache;
mod cells;
mod cost;
mod exposition;
mod families;
mod family_series;
mod handles;
mod listener_handles;
mod overload;
mod process;

pub use cache::{CacheMetrics, RouteCacheMetrics};
pub use cells::{Counter, Gauge, GaugeGuard};
pub use cost::RouteCostMetrics;
pub use exposition::CONTENT_TYPE;
pub use families::*;
pub use handles::*;
pub use listener_handles::*;
pub use overload::OverloadMetrics;
pub use process::*;

use self::{cells::MetricCell, family_series::FamilySeries};
use crate::histogram::Histogram;
use cluster::lock;
use std::{
    collections::BTreeSet,
    fmt,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

/// Label value for names beyond the maximum number of series.
pub const OTHER: &str = "_other";

/// Label value for requests that match no route.
pub const NO_ROUTE: &str = "_none";

/// All metrics of a node.
pub struct Metrics {
    families: Vec<FamilySeries>,
    /// The number of exposed metric lines, not counting those in which series beyond `max_series`
    /// are merged under `_other`.
    series: AtomicUsize,
    series_max: AtomicUsize,
    /// Counts the series that were merged under `_other` because `max_series` was reached. It is a
    /// direct handle to that metric, so that counting needs no look-up.
    dropped: Counter,
    /// The configuration objects that have metric series and may no longer be configured. Routes
    /// and services, of which there are thousands, are here only until they are found in a
    /// configuration revision.
    to_check: Mutex<BTreeSet<(ConfigObject, Box<str>)>>,
    route_cells: UsedRouteCells,
}

impl Metrics {
    pub fn new(series_max: usize) -> Self {
        let families: Vec<_> = FAMILIES.iter().copied().map(FamilySeries::new).collect();
        let metrics = Self {
            families,
            series: AtomicUsize::new(0),
            series_max: AtomicUsize::new(series_max),
            dropped: Counter::default(),
            to_check: Mutex::default(),
            route_cells: Default::default(),
        };
        metrics.series.fetch_add(1, Relaxed);
        metrics
            .family_series(&METRICS_SERIES_DROPPED)
            .insert(Box::default(), MetricCell::Counter(metrics.dropped.clone()));
        metrics
    }

    /// Changes the maximum number of series. Existing series stay, even if there are more. A higher
    /// maximum is used for the series that are merged under `_other`, because unchanged routes and
    /// services keep their handles and never ask for them again.
    pub fn set_series_max(&self, series_max: usize) {
        if self.series_max.swap(series_max, Relaxed) < series_max {
            for series in &self.families {
                series.separate(|| self.reserve(series.family.kind.weight()));
            }
        }
    }

    /// Returns the counter for these values of the family's labels, in order.
    pub fn counter(&self, family: &'static MetricFamily, values: &[&str]) -> Counter {
        match self.cell(family, values) {
            MetricCell::Counter(counter) => counter,
            _ => unreachable!("{} is a {}", family.name, family.kind.name()),
        }
    }

    pub fn gauge(&self, family: &'static MetricFamily, values: &[&str]) -> Gauge {
        match self.cell(family, values) {
            MetricCell::Gauge(gauge) => gauge,
            _ => unreachable!("{} is a {}", family.name, family.kind.name()),
        }
    }

    pub fn histogram(&self, family: &'static MetricFamily, values: &[&str]) -> Arc<Histogram> {
        match self.cell(family, values) {
            MetricCell::Histogram(histogram) => histogram,
            _ => unreachable!("{} is a {}", family.name, family.kind.name()),
        }
    }

    /// Returns all gauges of a family whose first label has this value, with the values of all
    /// labels.
    fn gauges(&self, family: &'static MetricFamily, first: &str) -> Vec<(Box<[Box<str>]>, Gauge)> {
        let cells = self.family_series(family).cells_by_first(first);
        cells
            .into_iter()
            .filter_map(|(values, cell)| {
                if let MetricCell::Gauge(gauge) = cell {
                    Some((values, gauge))
                } else {
                    None
                }
            })
            .collect()
    }

    /// Returns the response counts by route and status, including those of routes beyond the
    /// maximum number of series.
    pub fn response_counts(&self) -> impl Iterator<Item = (Box<str>, u16, u64)> {
        let used = self
            .family_series(&HTTP_RESPONSES)
            .cells(|_, cell| matches!(cell, MetricCell::Counter(counter) if counter.get() > 0));
        used.into_iter()
            .filter_map(|(values, cell)| match (&*values, cell) {
                ([route, status], MetricCell::Counter(counter)) => {
                    Some((route.clone(), status.parse().ok()?, counter.get()))
                }
                _ => None,
            })
    }

    /// Sets one series to 1 and removes the others, for families whose information is in their
    /// labels.
    pub fn set_info(&self, family: &'static MetricFamily, values: &[&str]) {
        self.remove_series(family, |_| true);
        self.gauge(family, values).set(1.0);
    }

    /// Removes the series of objects that are no longer configured, once the new revision is
    /// served. Handles of the old revision still count, but into cells that are not shown. If an
    /// object returns, its series start at zero.
    pub fn remove_objects(&self, mut is_gone: impl FnMut(ConfigObject, &str) -> bool) {
        let to_check = std::mem::take(&mut *lock(&self.to_check));
        let (gone, there): (BTreeSet<_>, _) = to_check
            .into_iter()
            .partition(|(object, name)| **name != *NO_ROUTE && is_gone(*object, name));
        lock(&self.to_check).extend(
            there.into_iter().filter(|(object, _)| {
                !matches!(object, ConfigObject::Route | ConfigObject::Service)
            }),
        );

        for (series, (at, object)) in self
            .families
            .iter()
            .flat_map(|series| series.family.names().map(move |label| (series, label)))
        {
            let names: BTreeSet<&str> = gone
                .iter()
                .filter(|(of, _)| *of == object)
                .map(|(_, name)| &**name)
                .collect();
            let removed = if at == 0 || names.is_empty() {
                names.iter().map(|name| series.remove_by_first(name)).sum()
            } else {
                series.remove(|values| names.contains(&*values[at]))
            };

            self.series
                .fetch_sub(removed * series.family.kind.weight(), Relaxed);
        }
    }

    /// Marks a route or service for the next [`Metrics::remove_objects`] to check, even if an
    /// earlier check found it to be configured.
    pub fn check_again(&self, object: ConfigObject, name: &str) {
        lock(&self.to_check).insert((object, name.into()));
    }

    /// Removes series of a family by their label values. They are created again when they are
    /// requested.
    pub fn remove_series(
        &self,
        family: &'static MetricFamily,
        is_gone: impl Fn(&[Box<str>]) -> bool,
    ) {
        self.series.fetch_sub(
            self.family_series(family).remove(is_gone) * family.kind.weight(),
            Relaxed,
        );
    }

    /// Returns how many lines `/metrics` lacks because their series are merged under `_other`.
    pub fn merged_lines(&self) -> usize {
        self.families
            .iter()
            .map(|series| series.merged() * series.family.kind.weight())
            .sum()
    }

    /// Returns all metrics in the Prometheus text format, version 0.0.4. With many series that
    /// takes milliseconds, so it must not run on a thread that serves requests.
    pub fn render(&self) -> String {
        exposition::render(self)
    }

    fn cell(&self, family: &'static MetricFamily, values: &[&str]) -> MetricCell {
        assert_eq!(
            values.len(),
            family.labels.len(),
            "{} has a value for each label",
            family.name
        );

        let weight = family.kind.weight();
        let mut is_new = false;
        let reserve = || {
            if family.has_names() {
                return self.reserve(weight);
            }
            self.series.fetch_add(weight, Relaxed);
            true
        };

        let cell = self
            .family_series(family)
            .cell(values, reserve, &mut is_new);
        if is_new {
            for (at, object) in family.names() {
                self.check_again(object, values[at]);
            }
        }

        cell.unwrap_or_else(|shared| {
            self.dropped.add(1);
            shared
        })
    }

    /// Whether less than a quarter of `max_series` is in use, so that there is space for series
    /// that may never count anything.
    fn has_room(&self) -> bool {
        self.series.load(Relaxed) < self.series_max.load(Relaxed) / 4
    }

    fn is_full(&self) -> bool {
        self.series.load(Relaxed) >= self.series_max.load(Relaxed)
    }

    fn reserve(&self, weight: usize) -> bool {
        let max = self.series_max.load(Relaxed);
        self.series
            .try_update(Relaxed, Relaxed, |series| {
                (series + weight <= max).then_some(series + weight)
            })
            .is_ok()
    }

    fn family_series(&self, family: &'static MetricFamily) -> &FamilySeries {
        self.families
            .iter()
            .find(|series| series.family.name == family.name)
            .expect("every family is in the table")
    }
}

impl MetricFamily {
    fn has_names(&self) -> bool {
        self.names().next().is_some()
    }

    /// The positions of the labels whose values name configuration objects.
    fn names(&self) -> impl Iterator<Item = (usize, ConfigObject)> {
        let labels = self.labels.iter().enumerate();
        labels.filter_map(|(at, label)| {
            if let LabelValues::Named(object) = label.values {
                Some((at, object))
            } else {
                None
            }
        })
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} series", self.series.load(Relaxed))
    }
}

#[cfg(test)]
mod tests;
