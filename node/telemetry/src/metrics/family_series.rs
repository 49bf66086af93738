//! All series of one metric family: those that are exported separately, and those that are merged
//! under `_other` because `max_series` was reached.

use super::{LabelValues, MetricFamily, MetricUnit, OTHER, cells::MetricCell, lock};
use std::{collections::BTreeMap, sync::Mutex};

/// The value cells of a metric family's series, keyed by their label values in order.
type SeriesMap = BTreeMap<Box<[Box<str>]>, MetricCell>;

pub(super) struct FamilySeries {
    pub(super) family: &'static MetricFamily,
    series: Mutex<SeriesGroups>,
}

/// The values of a metric family's series, by whether they are exported separately or merged under
/// `_other`. A merged series still keeps its own value, because its users set absolute values, and
/// `shoal status` reads those of each route.
#[derive(Default)]
struct SeriesGroups {
    own: SeriesMap,
    beyond: SeriesMap,
    /// The past counts that the `_other` overflow series include in addition to the series in
    /// `beyond`: those of configuration objects that were removed or now have their own series.
    /// They are kept because a counter must not decrease.
    shared: SeriesMap,
}

impl FamilySeries {
    pub(super) fn new(family: &'static MetricFamily) -> Self {
        Self {
            family,
            series: Mutex::default(),
        }
    }

    /// Returns the counter, gauge or histogram with these label values. `reserve` tries to reserve
    /// room for its series within `max_series`. If a new series gets no room, it is returned as
    /// `Err`, and is exported as part of `_other`.
    pub(super) fn cell(
        &self,
        values: &[&str],
        reserve: impl FnOnce() -> bool,
        is_new: &mut bool,
    ) -> Result<MetricCell, MetricCell> {
        let values: Box<[Box<str>]> = values.iter().map(|value| Box::from(*value)).collect();
        let SeriesGroups {
            own,
            beyond,
            shared,
        } = &mut *lock(&self.series);
        if let Some(cell) = own.get(&values) {
            return Ok(cell.clone());
        }

        let other = self.shared_values(&values);
        *is_new = !beyond.contains_key(&values);
        if reserve() {
            let before = beyond
                .remove(&values)
                .inspect(|cell| add_to_shared(shared, other, cell));
            let cell = before.unwrap_or_else(|| MetricCell::new(self.family.kind));
            return Ok(own.entry(values).or_insert(cell).clone());
        }

        if let Some(cell) = beyond.get(&values) {
            return Ok(cell.clone());
        }

        Err(beyond
            .entry(values)
            .or_insert(MetricCell::new(self.family.kind))
            .clone())
    }

    /// Exports series that are merged under `_other` separately, for as long as `reserve` finds
    /// room for them within `max_series`.
    pub(super) fn separate(&self, reserve: impl Fn() -> bool) {
        let SeriesGroups {
            own,
            beyond,
            shared,
        } = &mut *lock(&self.series);
        while let Some(first) = beyond.first_entry()
            && reserve()
        {
            let (values, cell) = first.remove_entry();
            add_to_shared(shared, self.shared_values(&values), &cell);
            own.insert(values, cell);
        }
    }

    pub(super) fn has(&self, values: &[&str]) -> bool {
        let values: Box<[Box<str>]> = values.iter().map(|value| Box::from(*value)).collect();
        let series = lock(&self.series);
        series.own.contains_key(&values) || series.beyond.contains_key(&values)
    }

    pub(super) fn insert(&self, values: Box<[Box<str>]>, cell: MetricCell) {
        lock(&self.series).own.insert(values, cell);
    }

    /// Returns the counters, gauges or histograms of the series that `is_wanted` accepts, each with
    /// its label values.
    pub(super) fn cells(
        &self,
        is_wanted: impl Fn(&[Box<str>], &MetricCell) -> bool,
    ) -> Vec<(Box<[Box<str>]>, MetricCell)> {
        let SeriesGroups { own, beyond, .. } = &*lock(&self.series);
        own.iter()
            .chain(beyond)
            .filter(|(values, cell)| is_wanted(values, cell))
            .map(|(values, cell)| (values.clone(), cell.clone()))
            .collect()
    }

    /// Removes metric series. Returns how many of them were exported separately rather than merged
    /// under `_other`.
    pub(super) fn remove(&self, mut is_gone: impl FnMut(&[Box<str>]) -> bool) -> usize {
        let SeriesGroups {
            own,
            beyond,
            shared,
        } = &mut *lock(&self.series);
        beyond.retain(|values, cell| {
            let stays = !is_gone(values);
            if !stays {
                add_to_shared(shared, self.shared_values(values), cell);
            }
            stays
        });

        let before = own.len();
        own.retain(|values, _| !is_gone(values));

        before - own.len()
    }

    /// Removes the metric series whose first label has this value, without looking at the others.
    /// Returns how many were exported separately rather than merged under `_other`.
    pub(super) fn remove_by_first(&self, first: &str) -> usize {
        let SeriesGroups {
            own,
            beyond,
            shared,
        } = &mut *lock(&self.series);

        let keys = |map: &SeriesMap| {
            with_first(map, first)
                .map(|(values, _)| values.clone())
                .collect::<Vec<_>>()
        };

        for (values, cell) in keys(beyond)
            .iter()
            .filter_map(|values| beyond.remove_entry(values))
        {
            add_to_shared(shared, self.shared_values(&values), &cell);
        }

        keys(own)
            .iter()
            .filter_map(|values| own.remove(values))
            .count()
    }

    pub(super) fn cells_by_first(&self, first: &str) -> Vec<(Box<[Box<str>]>, MetricCell)> {
        let SeriesGroups { own, beyond, .. } = &*lock(&self.series);
        with_first(own, first)
            .chain(with_first(beyond, first))
            .map(|(values, cell)| (values.clone(), cell.clone()))
            .collect()
    }

    /// Returns the cell of each series that the metric family exposes, including the sums under
    /// `_other`.
    pub(super) fn lines(&self) -> SeriesMap {
        let series = lock(&self.series);
        let mut lines = series.own.clone();
        lines.extend(self.sums(&series));
        lines
    }

    /// Returns the number of this metric family's series that are merged under `_other` now.
    #[inline]
    pub(super) fn merged(&self) -> usize {
        lock(&self.series).beyond.len()
    }

    /// Returns the number of this metric family's `_other` series, into which series beyond
    /// `max_series` are merged.
    pub(super) fn shared(&self) -> usize {
        self.sums(&lock(&self.series)).len()
    }

    fn sums(&self, SeriesGroups { beyond, shared, .. }: &SeriesGroups) -> SeriesMap {
        let mut sums = SeriesMap::new();
        for (other, cell) in shared
            .iter()
            .map(|(other, cell)| (other.clone(), cell))
            .chain(
                beyond
                    .iter()
                    .map(|(values, cell)| (self.shared_values(values), cell)),
            )
        {
            match (sums.get(&other), cell) {
                (Some(MetricCell::Counter(sum)), MetricCell::Counter(counter)) => {
                    sum.add(counter.get())
                }
                (Some(MetricCell::Histogram(sum)), MetricCell::Histogram(histogram)) => {
                    sum.add(histogram)
                }
                // Of several times of expiry, the earliest matters.
                (Some(MetricCell::Gauge(sum)), MetricCell::Gauge(gauge))
                    if self.family.unit == MetricUnit::Seconds =>
                {
                    sum.set(sum.get().min(gauge.get()))
                }
                (Some(MetricCell::Gauge(sum)), MetricCell::Gauge(gauge)) => {
                    sum.set(sum.get() + gauge.get())
                }
                (Some(_), _) => {}
                (None, cell) => {
                    sums.insert(other, cell.detached_copy());
                }
            }
        }

        sums
    }

    /// Returns the label values of the `_other` series into which a series with these label values
    /// is merged.
    fn shared_values(&self, values: &[Box<str>]) -> Box<[Box<str>]> {
        let other =
            self.family
                .labels
                .iter()
                .zip(values)
                .map(|(label, value)| match label.values {
                    LabelValues::Named(_) | LabelValues::Derived => Box::from(OTHER),
                    LabelValues::Fixed => value.clone(),
                });
        other.collect()
    }
}

fn with_first<'m>(
    map: &'m SeriesMap,
    first: &'m str,
) -> impl Iterator<Item = (&'m Box<[Box<str>]>, &'m MetricCell)> {
    map.range::<Box<[Box<str>]>, _>(Box::from([Box::from(first)])..)
        .take_while(move |(values, _)| *values[0] == *first)
}

/// Adds the counts of a counter or histogram permanently to the `_other` overflow series into which
/// it was merged, so that `_other` does not decrease when that merging ends.
fn add_to_shared(shared: &mut SeriesMap, other: Box<[Box<str>]>, cell: &MetricCell) {
    match (shared.get(&other), cell) {
        (_, MetricCell::Gauge(_)) => {}
        (Some(MetricCell::Counter(past)), MetricCell::Counter(counter)) => past.add(counter.get()),
        (Some(MetricCell::Histogram(past)), MetricCell::Histogram(histogram)) => {
            past.add(histogram)
        }
        _ => {
            shared.insert(other, cell.detached_copy());
        }
    }
}
