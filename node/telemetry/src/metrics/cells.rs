//! Counters and gauges. All users of the same label values share one cell.
//!
//! Requests update a cell directly, with one atomic addition. Values that are tracked elsewhere are
//! written through the `metrics` crate, using either its traits or its handles. A handle costs an
//! indirect call.

use super::MetricKind;
use crate::{histogram::Histogram, sums::Sums};
use metrics::{CounterFn, GaugeFn};
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{
            AtomicU64,
            Ordering::{AcqRel, Acquire, Relaxed},
        },
    },
};

/// A value that only increases.
#[derive(Clone, Default)]
pub struct Counter(Arc<Sums<1>>);

/// A value that increases and decreases.
#[derive(Clone, Default)]
pub struct Gauge(pub(super) Arc<GaugeValue>);

/// A gauge's value: the sum of `whole`, which is changed by whole numbers, and `base`, which is
/// set. So counting is a single atomic addition, without a loop.
#[derive(Default)]
pub(super) struct GaugeValue {
    whole: Sums<1>,
    /// The part of the gauge's value that is assigned rather than incremented or decremented, as
    /// the bits of an `f64`.
    base: AtomicU64,
}

/// Increases a gauge by one until it is dropped.
#[must_use = "the gauge decreases when this is dropped"]
pub struct GaugeGuard(Gauge);

#[derive(Clone)]
pub(super) enum MetricCell {
    Counter(Counter),
    Gauge(Gauge),
    Histogram(Arc<Histogram>),
}

impl MetricCell {
    pub(super) fn new(kind: MetricKind) -> Self {
        match kind {
            MetricKind::Counter => Self::Counter(Counter::default()),
            MetricKind::Gauge => Self::Gauge(Gauge::default()),
            MetricKind::Histogram(bounds) => Self::Histogram(Arc::new(Histogram::new(bounds))),
        }
    }

    /// Returns an independent counter, gauge or histogram with the same value.
    pub(super) fn detached_copy(&self) -> Self {
        match self {
            Self::Counter(counter) => {
                let copy = Counter::default();
                copy.add(counter.get());
                Self::Counter(copy)
            }
            Self::Gauge(gauge) => {
                let copy = Gauge::default();
                copy.set(gauge.get());
                Self::Gauge(copy)
            }
            Self::Histogram(histogram) => Self::Histogram(Arc::new(histogram.detached_copy())),
        }
    }
}

impl Counter {
    #[inline]
    pub fn add(&self, count: u64) {
        self.0.add(0, count);
    }

    pub fn get(&self) -> u64 {
        self.0.get(0)
    }

    /// Sets a total that is counted elsewhere, such as in the kernel. Never decreases the value.
    pub fn raise_to(&self, count: u64) {
        CounterFn::absolute(&*self.0, count);
    }

    /// Converts this counter into a write-only handle of the `metrics` crate.
    pub fn into_handle(self) -> metrics::Counter {
        metrics::Counter::from_arc(self.0)
    }
}

impl Gauge {
    #[inline]
    pub fn add(&self, count: i64) {
        self.0.whole.add(0, count.cast_unsigned());
    }

    #[inline]
    pub fn sub(&self, count: i64) {
        self.add(-count);
    }

    /// Replaces the value, including what was added and subtracted before.
    pub fn set(&self, value: f64) {
        GaugeFn::set(&*self.0, value);
    }

    pub fn get(&self) -> f64 {
        f64::from_bits(self.0.base.load(Relaxed)) + self.0.whole.get(0).cast_signed() as f64
    }

    pub fn hold(&self) -> GaugeGuard {
        self.add(1);
        GaugeGuard(self.clone())
    }

    /// Converts this gauge into a write-only handle of the `metrics` crate.
    pub fn into_handle(self) -> metrics::Gauge {
        metrics::Gauge::from_arc(self.0)
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.sub(1);
    }
}

impl CounterFn for Sums<1> {
    fn increment(&self, count: u64) {
        self.add(0, count);
    }

    fn absolute(&self, total: u64) {
        self.raise_to(0, total);
    }
}

impl GaugeFn for GaugeValue {
    fn increment(&self, value: f64) {
        let moved = |bits| Some((f64::from_bits(bits) + value).to_bits());
        self.base
            .try_update(AcqRel, Acquire, moved)
            .expect("the function always returns a value");
    }

    fn decrement(&self, value: f64) {
        self.increment(-value);
    }

    fn set(&self, value: f64) {
        self.whole.set(0, 0);
        self.base.store(value.to_bits(), Relaxed);
    }
}

impl fmt::Debug for Counter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.get())
    }
}

impl fmt::Debug for Gauge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.get())
    }
}

impl fmt::Debug for GaugeGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "one of {:?}", self.0)
    }
}
