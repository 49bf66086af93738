//! Tracks the baseline latency of each route of a service under normal load. Latency is compared by
//! route, so that more requests for a slow route are not mistaken for overload.

use super::window::{Measurement, Window, approach};
use std::{collections::BTreeMap, time::Duration};

/// The most routes whose baseline latency is kept. Beyond that, the least recently used ones are
/// dropped.
const ROUTES_MAX: usize = 16_384;

/// The seconds over which a route's baseline latency follows higher latencies. It rises slowly, so
/// that a growing queue is seen.
const RISE: f64 = 60.0;
/// The time constant, in seconds, with which a route's baseline latency moves down towards lower
/// measured latencies.
const FALL: f64 = 15.0;

/// The cap on the sample count of a route's baseline latency, so that each request has a weight of
/// at least one in this many in the average.
const SAMPLES_MAX: f64 = 10_000.0;

/// The cap on the sample count of each route's baseline latency after the whole service has changed
/// speed, so that new samples correct it quickly.
const SAMPLES_SCALED: f64 = 50.0;

/// The least queueing delay, in seconds, that counts as overload, however fast the service is
/// otherwise.
const WAIT_MIN: f64 = 0.020;

/// A route counts as long polling if its baseline latency is at least this, and at least
/// `LONG_POLL_FACTOR` times what is typical of its service.
pub(super) const LONG_POLL: Duration = Duration::from_secs(5);
const LONG_POLL_FACTOR: f64 = 20.0;

#[derive(Debug, Default)]
pub(super) struct Baseline {
    routes: BTreeMap<u64, RouteBase>,
    /// The number of baseline updates so far, used to find the routes that have been unused
    /// longest.
    round: u64,
}

#[derive(Clone, Copy, Debug)]
struct RouteBase {
    seconds: f64,
    /// The number of samples behind this route's baseline latency.
    samples: f64,
    used: u64,
}

impl Baseline {
    /// Compares a measurement window with the routes' baseline latencies. `latency` is the
    /// configured latency, in seconds, up to which the service never counts as slow. `None` if no
    /// route with a baseline has a sample.
    pub(super) fn measure(&self, window: &Window, latency: Option<f64>) -> Option<Measurement> {
        let known: Vec<_> = window
            .routes
            .iter()
            .filter_map(|(route, (count, sum))| {
                Some((*count, *sum, self.routes.get(route)?.seconds))
            })
            .collect();
        let known = || known.iter().copied();

        // The harmonic mean, which a few slow routes do not move.
        let typical = known().map(|(count, ..)| count).sum::<f64>()
            / known().map(|(count, _, base)| count / base).sum::<f64>();
        let counted = known()
            .filter(|(.., base)| *base < LONG_POLL.as_secs_f64().max(LONG_POLL_FACTOR * typical));
        let (samples, sum, bases) = counted.fold((0.0, 0.0, 0.0), |all, (count, sum, base)| {
            (all.0 + count, all.1 + sum, all.2 + count * base)
        });

        (samples > 0.0).then(|| {
            let base = bases / samples;
            let threshold = (2.0 * base)
                .max(base + WAIT_MIN)
                .max(latency.unwrap_or_default());
            Measurement {
                seconds: window.seconds,
                samples,
                started: window.started,
                ended: window.ended,
                given_up: window.given_up,
                in_flight: window.occupied / window.seconds,
                latency: sum / samples,
                base,
                threshold,
                target: (base + threshold) / 2.0,
            }
        })
    }

    /// Gives new routes a first baseline latency: their latency in this window, divided by how much
    /// slower than usual the service is. Returns whether there were any.
    pub(super) fn add_new_routes(&mut self, window: &Window, slowdown: f64) -> bool {
        self.round += 1;
        let before = self.routes.len();
        for (route, (count, sum)) in &window.routes {
            let first = RouteBase {
                seconds: (sum / count / slowdown).max(1e-6),
                samples: 0.0,
                used: 0,
            };
            self.routes.entry(*route).or_insert(first).used = self.round;
        }

        let has_added = self.routes.len() > before;
        self.forget_unused();

        has_added
    }

    /// Updates the routes' baseline latencies from a measurement window in which the service was
    /// not overloaded.
    pub(super) fn learn(&mut self, window: &Window) {
        for (route, (count, sum)) in &window.routes {
            let Some(base) = self.routes.get_mut(route) else {
                continue;
            };

            let latency = (sum / count).max(1e-6);
            base.samples = (base.samples + count).min(SAMPLES_MAX);

            // The first samples are averaged, and later ones count by their time.
            let by_count = if base.samples < SAMPLES_MAX {
                count / base.samples
            } else {
                0.0
            };

            let by_time = window.seconds / if latency < base.seconds { FALL } else { RISE };
            approach(&mut base.seconds, latency, by_count.max(by_time));
        }
    }

    /// Multiplies the baseline latencies of all routes by `factor`, when the whole service has
    /// changed speed. Later samples correct each route.
    pub(super) fn scale(&mut self, factor: f64) {
        for base in self.routes.values_mut() {
            (base.seconds, base.samples) = (
                (base.seconds * factor).max(1e-6),
                base.samples.min(SAMPLES_SCALED),
            );
        }
    }

    /// Sets the baseline latencies that another node has learned, given as route id and
    /// microseconds.
    pub(super) fn adopt(&mut self, bases: &[(u64, u32)]) {
        self.round += 1;
        for (route, micros) in bases {
            self.routes.insert(
                *route,
                RouteBase {
                    seconds: f64::from((*micros).max(1)) / 1e6,
                    samples: SAMPLES_MAX,
                    used: self.round,
                },
            );
        }

        self.forget_unused();
    }

    /// Returns a route's baseline latency in microseconds, if it is known.
    pub(super) fn for_route(&self, route: u64) -> Option<u32> {
        self.routes
            .get(&route)
            .map(|base| (base.seconds * 1e6) as u32)
    }

    fn forget_unused(&mut self) {
        if self.routes.len() > ROUTES_MAX {
            let mut oldest: Vec<_> = self
                .routes
                .iter()
                .map(|(route, base)| (base.used, *route))
                .collect();
            oldest.sort_unstable();
            for (_, route) in oldest.iter().take(oldest.len() - ROUTES_MAX / 2) {
                self.routes.remove(route);
            }
        }
    }
}
