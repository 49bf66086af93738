//! A load spike on a service with a fixed capacity. Callers send half of that capacity, then three
//! times the capacity, then half again.
//!
//! The scenario `overload` and the scene `spike` both use this, each with its own nodes. `callers`
//! sends the requests, and `figures` counts what became of them and has the invariants.

mod callers;
mod figures;

use crate::shim;
pub(super) use callers::{SpikeCallers, SpikeOutcome, SpikeRequest, SpikeRoute};
use cluster::lock;
pub(super) use figures::{SpikeFigures, percent};
use hyper::HeaderMap;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::sleep;

/// The number of requests that a simulated service handles concurrently. Each takes the time
/// `WORK`.
pub(super) const PLACES: usize = 20;
pub(super) const WORK: Duration = Duration::from_millis(50);

/// Requests per second.
pub(super) const CAPACITY: f64 = PLACES as f64 / WORK.as_secs_f64();

/// A response counts as in time if its latency is at most this multiple of the latency without
/// queueing.
pub(super) const IN_TIME_FACTOR: u32 = 4;

/// The first seconds of a spike, and of the calm time after it, are not judged.
pub(super) const SETTLING: Duration = Duration::from_secs(2);

/// The network of simulated hosts. Nodes trust it as a proxy, so that one host can stand for many
/// callers.
pub(super) const CALLERS_NETWORK: &str = "192.168.0.0/16";

/// The request header that names the simulated service whose capacity the request uses.
const SERVICE_HEADER: &str = "x-simulated-service";

/// When callers begin, when the spike begins and ends, and when callers end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpikeTimes {
    pub(super) first: Duration,
    pub(super) begins: Duration,
    pub(super) ends: Duration,
    pub(super) last: Duration,
}

impl SpikeTimes {
    /// Requests per second for one service.
    fn rate(&self, at: Duration) -> f64 {
        CAPACITY
            * if (self.begins..self.ends).contains(&at) {
                3.0
            } else {
                0.5
            }
    }
}

/// For each service, when each of its concurrency slots is free again. All endpoints of a service
/// share the slots, as if they used one database, so its capacity does not depend on how requests
/// are balanced.
#[derive(Clone, Default)]
pub(crate) struct ServicePlaces(Arc<Mutex<BTreeMap<Vec<u8>, [Duration; PLACES]>>>);

impl ServicePlaces {
    /// Waits for a free slot, in order of arrival, and then for the simulated work. The slot stays
    /// taken if the caller disconnects. Requests that do not come from a spike's callers, such as
    /// probes, need no slot.
    pub(super) async fn work(&self, headers: &HeaderMap) {
        if let Some(service) = headers.get(SERVICE_HEADER) {
            let now = shim::elapsed();
            sleep(self.take(service.as_bytes(), now) - now).await;
        }
    }

    /// Reserves the service's next free slot, and returns the time at which the request's work will
    /// be done.
    fn take(&self, service: &[u8], now: Duration) -> Duration {
        let mut services = lock(&self.0);
        let free_at = services
            .entry(service.to_vec())
            .or_default()
            .iter_mut()
            .min()
            .expect("a service has places");
        *free_at = now.max(*free_at) + WORK;
        *free_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_beyond_the_places_of_a_service_wait_and_delay_no_other_service() {
        let places = ServicePlaces::default();
        let done: Vec<Duration> = (0..=2 * PLACES)
            .map(|_| places.take(b"a", Duration::ZERO))
            .collect();
        assert_eq!(
            [done[PLACES - 1], done[PLACES], done[2 * PLACES]],
            [WORK, 2 * WORK, 3 * WORK]
        );
        assert_eq!(places.take(b"b", Duration::ZERO), WORK);
    }
}
