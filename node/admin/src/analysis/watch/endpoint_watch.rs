//! Decides when to report that an endpoint has been taken out of load balancing, and that it is
//! back.
//!
//! An endpoint that keeps failing is ejected repeatedly, with a few test requests in between. That
//! counts as one outage, which is reported when it begins, when its cause changes, and when it
//! ends. Unlike `node/outbound/src/upstream/outage.rs`, this module delays no reports, because it
//! reads health verdicts that the health policy has already debounced.

use actors::service::EndpointVerdict;
use config::ServiceName;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

#[derive(Default)]
pub(super) struct EndpointWatch {
    outages: BTreeMap<(ServiceName, Arc<str>), EndpointOutage>,
    round: u64,
}

struct EndpointOutage {
    since: Instant,
    reported: Vec<EndpointVerdict>,
    /// The number of the last periodic check in which the service still had the endpoint.
    round: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum EndpointChange {
    Out(EndpointVerdict),
    Back { after: Duration },
}

impl EndpointWatch {
    /// Takes an endpoint's current health verdict, and returns the event to report, if any: that
    /// the endpoint is out of load balancing, or that it is back. `since` is when the endpoint got
    /// this verdict.
    pub(super) fn update(
        &mut self,
        service: &ServiceName,
        endpoint: &Arc<str>,
        verdict: EndpointVerdict,
        since: Instant,
    ) -> Option<EndpointChange> {
        let is_out = matches!(
            verdict,
            EndpointVerdict::Ejected | EndpointVerdict::Open | EndpointVerdict::Unhealthy
        );
        if !is_out && self.outages.is_empty() {
            return None;
        }

        let key = (service.clone(), endpoint.clone());
        if verdict == EndpointVerdict::Healthy {
            let outage = self.outages.remove(&key)?;
            return Some(EndpointChange::Back {
                after: since.saturating_duration_since(outage.since),
            });
        }

        let round = self.round;
        if !is_out {
            // It is tested, or drained, which is reported elsewhere. Neither ends the outage.
            self.outages
                .entry(key)
                .and_modify(|outage| outage.round = round);
            return None;
        }

        let outage = self.outages.entry(key).or_insert(EndpointOutage {
            since,
            reported: Vec::new(),
            round,
        });
        outage.round = round;

        let is_new = !outage.reported.contains(&verdict);
        is_new.then(|| {
            outage.reported.push(verdict);
            EndpointChange::Out(verdict)
        })
    }

    /// Ends a round of health checks; call it after `update` for all endpoints. It forgets the
    /// outages of endpoints that were not updated, which are gone from the configuration or from
    /// DNS.
    pub(super) fn end_round(&mut self) {
        let round = self.round;
        self.outages.retain(|_, outage| outage.round == round);
        self.round += 1;
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;
    use EndpointVerdict::{Draining, Ejected, HalfOpen, Healthy, Open, Unhealthy};

    /// Gives an `EndpointWatch` one health verdict per second, and asserts which changes it reports
    /// in which second. `None` stands for an endpoint that does not exist in that second.
    fn check(verdicts: &[Option<EndpointVerdict>], expected: &[(usize, EndpointChange)]) {
        let (mut watch, start) = (EndpointWatch::default(), Instant::now());
        let (service, endpoint) = (ServiceName::new("shop"), Arc::from("10.0.0.1:80"));
        let mut changes = Vec::new();
        for (second, verdict) in verdicts.iter().enumerate() {
            let since = start + Duration::from_secs(second as u64);
            let change =
                verdict.and_then(|verdict| watch.update(&service, &endpoint, verdict, since));
            changes.extend(change.map(|change| (second, change)));
            watch.end_round();
        }

        assert_eq!(changes, expected, "{verdicts:?}");
    }

    #[test]
    fn an_outage_is_reported_when_it_begins_and_when_it_ends() {
        let back = |seconds| EndpointChange::Back {
            after: Duration::from_secs(seconds),
        };

        check(
            &[Some(Healthy), Some(Ejected), Some(Ejected), Some(Healthy)],
            &[(1, EndpointChange::Out(Ejected)), (3, back(2))],
        );
        check(&[Some(Healthy), Some(HalfOpen), Some(Healthy)], &[]);
        check(
            &[
                Some(Ejected),
                Some(HalfOpen),
                Some(Ejected),
                Some(HalfOpen),
                Some(Healthy),
                Some(Open),
            ],
            &[
                (0, EndpointChange::Out(Ejected)),
                (4, back(4)),
                (5, EndpointChange::Out(Open)),
            ],
        );

        check(
            &[
                Some(Ejected),
                Some(Unhealthy),
                Some(Ejected),
                Some(Unhealthy),
                Some(Healthy),
            ],
            &[
                (0, EndpointChange::Out(Ejected)),
                (1, EndpointChange::Out(Unhealthy)),
                (4, back(4)),
            ],
        );
    }

    #[test]
    fn a_drain_neither_begins_nor_ends_an_outage() {
        check(&[Some(Healthy), Some(Draining), Some(Healthy)], &[]);
        let back = EndpointChange::Back {
            after: Duration::from_secs(2),
        };
        check(
            &[Some(Open), Some(Draining), Some(Healthy)],
            &[(0, EndpointChange::Out(Open)), (2, back)],
        );
    }

    #[test]
    fn an_endpoint_that_was_removed_begins_anew() {
        check(
            &[Some(Open), None, Some(Healthy), Some(Open)],
            &[
                (0, EndpointChange::Out(Open)),
                (3, EndpointChange::Out(Open)),
            ],
        );
    }
}
