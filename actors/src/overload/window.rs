//! Adds up the nodes' load reports for a service until they cover enough requests to estimate its
//! latency.

use cluster::load::LoadReport;
use std::collections::BTreeMap;

/// The number of latency samples that completes a measurement window. With fewer, it ends after
/// [`SECONDS_MAX`] if it has any.
const SAMPLES_MIN: f64 = 20.0;
const SECONDS_MAX: f64 = 1.0;

/// The request counts of all nodes over one measurement period. They are fractional, because each
/// report is scaled from the time that it covers to the length of the controller's tick.
#[derive(Clone, Debug, Default)]
pub(super) struct Window {
    pub(super) seconds: f64,
    pub(super) started: f64,
    pub(super) ended: f64,
    pub(super) given_up: f64,
    /// The number of requests in flight, integrated over time, in request-seconds.
    pub(super) occupied: f64,
    /// By route, the number of samples and their sum in seconds.
    pub(super) routes: BTreeMap<u64, (f64, f64)>,
}

impl Window {
    /// Adds a node's load report to the window, with its counts scaled to `seconds`.
    pub(super) fn add(&mut self, report: &LoadReport, seconds: f64) {
        let scale = seconds * per_second(report);
        self.started += f64::from(report.started) * scale;
        self.ended += f64::from(report.ended) * scale;
        self.given_up += f64::from(report.given_up) * scale;
        self.occupied += f64::from(report.in_flight) * seconds;

        for times in report.routes.iter().filter(|times| times.count > 0) {
            let (count, sum) = self.routes.entry(times.route).or_default();
            *count += f64::from(times.count) * scale;
            *sum += times.micros as f64 / 1e6 * scale;
        }
    }

    /// Adds the samples of another window.
    pub(super) fn add_samples(&mut self, other: &Self) {
        self.seconds += other.seconds;
        for (route, (count, sum)) in &other.routes {
            let own = self.routes.entry(*route).or_default();
            *own = (own.0 + count, own.1 + sum);
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.seconds >= SECONDS_MAX
            || self.routes.values().map(|(count, _)| count).sum::<f64>() >= SAMPLES_MIN
    }
}

/// Returns the factor that converts the request counts in a node's load report to rates per second.
pub(super) fn per_second(report: &LoadReport) -> f64 {
    1e6 / f64::from(report.span.max(10_000))
}

/// A service's request counts and latency in one complete measurement window, with the baseline
/// latency of the same requests. All latencies are means, in seconds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Measurement {
    pub(super) seconds: f64,
    pub(super) samples: f64,
    pub(super) started: f64,
    pub(super) ended: f64,
    pub(super) given_up: f64,
    pub(super) in_flight: f64,
    pub(super) latency: f64,
    pub(super) base: f64,
    /// Above this latency the service may be overloaded.
    pub(super) threshold: f64,
    /// The latency at which an overloaded service is kept: it is busy, and its queue is short.
    pub(super) target: f64,
}

impl Measurement {
    /// Merges the request counts and latencies of a later measurement window into this one.
    pub(super) fn add(&mut self, later: &Self) {
        self.seconds += later.seconds;
        self.samples += later.samples;
        self.started += later.started;
        self.ended += later.ended;
        self.given_up += later.given_up;
        approach(
            &mut self.in_flight,
            later.in_flight,
            later.seconds / self.seconds,
        );

        let weight = later.samples / self.samples;
        approach(&mut self.latency, later.latency, weight);
        approach(&mut self.base, later.base, weight);
        approach(&mut self.threshold, later.threshold, weight);
        approach(&mut self.target, later.target, weight);
    }

    /// Returns the requests per second that gave a latency sample and were not abandoned.
    pub(super) fn throughput(&self) -> f64 {
        (self.samples - self.given_up).max(0.0) / self.seconds
    }

    /// Returns the responses per second, including those that give no latency sample.
    pub(super) fn answered(&self) -> f64 {
        (self.ended - self.given_up).max(0.0) / self.seconds
    }

    pub(super) fn share_given_up(&self) -> f64 {
        self.given_up / self.ended.max(1.0)
    }

    /// Whether more requests to the service have begun than ended in the window, by more than
    /// random variation explains.
    pub(super) fn is_growing(&self) -> bool {
        self.started > 1.1 * self.ended + 2.0 * self.in_flight.sqrt()
    }

    pub(super) fn is_slow(&self) -> bool {
        self.latency > self.threshold
    }

    /// Returns the mean number of requests in flight that follows from the sampled rate and
    /// latency, by Little's law.
    pub(super) fn explained(&self) -> f64 {
        self.samples / self.seconds * self.latency
    }
}

/// Moves an average towards a value.
pub(super) fn approach(average: &mut f64, value: f64, weight: f64) {
    *average += (value - *average) * weight.min(1.0);
}
