//! Selects the requests to refuse when an overloaded service can take only part of them.
//!
//! Lower importance classes are shed first. Within the class that is partly shed, callers that send
//! far more than the others are throttled first. Then whole cohorts (groups of callers) are
//! refused, so that the remaining callers can finish the work that they have begun. In one cohort,
//! requests are refused at random, which is the only way to choose if all requests come from one
//! caller.

use super::window::{approach, per_second};
use cluster::load::{CLASSES, COHORTS, LoadReport};

/// The averaging period, in seconds, for the request rate of each importance class.
const CLASS_SECONDS: f64 = 0.4;
/// The averaging period, in seconds, for the request rate of each cohort (group of callers). It is
/// longer than for importance classes, because a cohort has fewer requests.
const COHORT_SECONDS: f64 = 1.5;

/// A cohort (group of callers) counts as flooding the service if it sends this many times as many
/// requests as the median cohort.
const FLOOD_FACTOR: f64 = 3.0;

/// A cohort (group of callers) with fewer requests per second than this counts as having stopped
/// sending.
const RATE_MIN: f64 = 0.05;

/// A service's incoming requests per second, by importance class and cohort (group of callers).
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    classes: [f64; CLASSES],
    /// The average request rate of each cohort (group of callers) in each importance class. Empty
    /// until there is a request.
    cohorts: Vec<f64>,
}

impl Arrivals {
    pub(super) fn update(&mut self, reports: &[&LoadReport], seconds: f64) {
        let is_first = self.cohorts.is_empty();
        if is_first && reports.iter().all(|report| report.arrivals.is_empty()) {
            return;
        }

        let mut rates = vec![0.0; CLASSES * COHORTS];
        for report in reports {
            for (cell, count) in &report.arrivals {
                rates[usize::from(*cell)] += f64::from(*count) * per_second(report);
            }
        }

        let weight = |over: f64| if is_first { 1.0 } else { seconds / over };
        for (average, class) in self.classes.iter_mut().zip(rates.chunks(COHORTS)) {
            let rate: f64 = class.iter().sum();

            // A spike counts at once.
            let is_spike = rate > 1.5 * *average + 4.0 * (*average / seconds).sqrt();
            approach(
                average,
                rate,
                if is_spike { 1.0 } else { weight(CLASS_SECONDS) },
            );
        }

        self.cohorts.resize(rates.len(), 0.0);
        for (average, rate) in self.cohorts.iter_mut().zip(rates) {
            approach(average, rate, weight(COHORT_SECONDS));
        }
    }

    pub(super) fn total(&self) -> f64 {
        self.classes.iter().sum()
    }

    pub(super) fn background(&self) -> f64 {
        self.classes[0]
    }

    /// Returns the requests per second in the highest importance class (critical), as a short-term
    /// and a longer-term average.
    pub(super) fn critical(&self) -> (f64, f64) {
        (
            self.classes[CLASSES - 1],
            self.cohorts.iter().skip((CLASSES - 1) * COHORTS).sum(),
        )
    }

    /// Decides which requests to shed so that `allowed` per second pass. Returns the importance
    /// class that is partly shed, and the share that passes for each cohort (group of callers) in
    /// it. `first` is the cohort that is refused first.
    pub(super) fn divide(&self, mut allowed: f64, first: usize) -> (u8, Vec<u16>) {
        for class in (0..CLASSES).rev() {
            if self.classes[class] > allowed {
                let rates = &self.cohorts[class * COHORTS..][..COHORTS];
                let passing = divide_class(rates, allowed / self.classes[class], first);
                return (
                    class as u8,
                    passing
                        .map(|share| (share * f64::from(u16::MAX)) as u16)
                        .to_vec(),
                );
            }

            allowed -= self.classes[class];
        }

        (0, vec![u16::MAX; COHORTS])
    }
}

/// Returns the share of requests that passes for each cohort (group of callers), such that `share`
/// of the class's requests pass in total.
fn divide_class(rates: &[f64], share: f64, first: usize) -> [f64; COHORTS] {
    let allowed = rates.iter().sum::<f64>() * share;
    let mut active: Vec<f64> = rates
        .iter()
        .copied()
        .filter(|rate| *rate >= RATE_MIN)
        .collect();
    active.sort_by(f64::total_cmp);

    let Some(median) = active.get(active.len().saturating_sub(1) / 2) else {
        return [share; COHORTS];
    };

    let cap = (FLOOD_FACTOR * median).max(level(&active, allowed));
    let mut excess = rates.iter().map(|rate| rate.min(cap)).sum::<f64>() - allowed;
    let mut passing = [1.0; COHORTS];
    for cohort in (0..COHORTS).map(|step| (first + step) % COHORTS) {
        let capped = rates[cohort].min(cap);
        let refused = capped.min(excess.max(0.0));
        passing[cohort] = match rates[cohort] {
            rate if rate >= RATE_MIN => (capped - refused) / rate,
            _ if excess > RATE_MIN => 0.0,
            _ => 1.0,
        };

        excess -= refused;
    }

    passing
}

/// Returns the cap to apply to each of these request rates, given in ascending order, so that they
/// add up to `allowed`. It is infinite if they need no cap.
fn level(ascending: &[f64], mut allowed: f64) -> f64 {
    for (at, rate) in ascending.iter().enumerate() {
        let even = allowed / (ascending.len() - at) as f64;
        if *rate > even {
            return even;
        }
        allowed -= rate;
    }

    f64::INFINITY
}
