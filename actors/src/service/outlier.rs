//! Finds endpoints that fail more of their requests than others, and ends ejections early when
//! probes pass.
//!
//! Consecutive failures are detected by the requests themselves ([`EndpointState`]). This module
//! compares all endpoints of a service. At the end of each interval it ejects endpoints whose
//! success rate is too far below the mean, or whose share of failures is too high. The worst come
//! first, because the number of ejected endpoints is limited. The method and the names are Envoy's.

use super::{
    breaker::Breaker,
    endpoint_state::{EndpointState, RequestCounts},
    verdict::{EndpointFailure, EndpointVerdict, VerdictReason},
};
use config::OutlierPolicy;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// An endpoint closer to the mean than this is never an outlier. Among endpoints that hardly ever
/// fail, a failure rate of 0.1 % would otherwise be many standard deviations away.
const MARGIN: f64 = 0.05;

/// Compares the endpoints of one service.
#[derive(Debug)]
pub struct OutlierDetector {
    policy: Option<OutlierPolicy>,
    breaker: Arc<Breaker>,
    due: Instant,
    members: Vec<ComparedEndpoint>,
}

#[derive(Debug)]
struct ComparedEndpoint {
    endpoint: Arc<str>,
    load: Arc<EndpointState>,
    /// The endpoint's request counters at the start of the interval.
    before: RequestCounts,
    /// Probes in a row that have passed while the endpoint was ejected.
    passes: u32,
}

/// An endpoint's requests and failures in one interval of outlier detection.
#[derive(Clone, Copy, Debug)]
struct IntervalCounts {
    member: usize,
    requests: u64,
    failures: u64,
}

impl IntervalCounts {
    fn success_rate(self) -> f64 {
        1.0 - self.failures as f64 / self.requests as f64
    }
}

impl OutlierDetector {
    /// Creates a service's outlier detector. `breaker` must be the one that the service's endpoints
    /// refer to.
    pub fn new(policy: Option<&OutlierPolicy>, breaker: Arc<Breaker>, now: Instant) -> Self {
        let due = now + policy.map_or(Duration::ZERO, |policy| policy.interval);
        Self {
            policy: policy.cloned(),
            breaker,
            due,
            members: Vec::new(),
        }
    }

    /// Applies another outlier detection policy, and starts its interval now. Requests counted so
    /// far are judged by the new policy.
    pub fn reconfigure(&mut self, policy: Option<&OutlierPolicy>, now: Instant) {
        self.due = now + policy.map_or(Duration::ZERO, |policy| policy.interval);
        self.policy = policy.cloned();
    }

    /// Sets the endpoints of the service. Endpoints that were there before keep their counters. If
    /// more are out than the new number allows, those whose ejections would end first are restored.
    pub fn set_endpoints(
        &mut self,
        endpoints: impl IntoIterator<Item = (Arc<str>, Arc<EndpointState>)>,
        now: Instant,
    ) {
        let mut previous = std::mem::take(&mut self.members);
        self.members = endpoints
            .into_iter()
            .map(|(endpoint, load)| {
                match previous
                    .iter()
                    .position(|member| Arc::ptr_eq(&member.load, &load))
                {
                    Some(at) => previous.swap_remove(at),
                    None => ComparedEndpoint {
                        endpoint,
                        before: load.request_counts(),
                        load,
                        passes: 0,
                    },
                }
            })
            .collect();
        self.members.sort_by(|a, b| a.endpoint.cmp(&b.endpoint));
        self.restore_surplus(now);
    }

    /// Returns when the current interval of outlier detection ends; `None` if no policy is set.
    pub fn deadline(&self) -> Option<Instant> {
        self.policy.as_ref().map(|_| self.due)
    }

    /// Ejects outliers if the interval of outlier detection is over, and returns how many. `random_bits`
    /// is random bits that jitter the ejection times.
    pub fn expire(&mut self, random_bits: u64, now: Instant) -> usize {
        if now < self.due {
            return 0;
        }
        let Some(policy) = self.policy.clone() else {
            return 0;
        };
        self.due = now + policy.interval;

        let records = self.records(now);
        let mut outliers = by_success_rate(&policy, &records);
        outliers.extend(by_failure_percentage(&policy, &records));

        // The sort is stable, so equally bad endpoints stay in the order of their names.
        outliers.sort_by(|(a, _), (b, _)| a.success_rate().total_cmp(&b.success_rate()));

        let eject = |(record, reason): &(IntervalCounts, VerdictReason)| {
            let random_bits = random_bits
                .wrapping_add(record.member as u64)
                .wrapping_mul(0x9e37_79b9_7f4a_7c15);
            self.members[record.member]
                .load
                .eject(*reason, random_bits, now)
        };

        outliers.iter().filter(|outlier| eject(outlier)).count()
    }

    /// Counts a health probe of an ejected endpoint. The ejection ends early once the probes passed
    /// in a row reach `healthy` times the endpoint's number of consecutive ejections. Returns
    /// whether it has ended.
    pub fn record_probe(
        &mut self,
        endpoint: &str,
        passed: bool,
        healthy: u32,
        now: Instant,
    ) -> bool {
        let ends_ejections = self
            .policy
            .as_ref()
            .is_some_and(|policy| policy.successful_active_health_check_uneject_host);

        let Ok(at) = self
            .members
            .binary_search_by(|member| (*member.endpoint).cmp(endpoint))
        else {
            return false;
        };

        let member = &mut self.members[at];
        if !passed || !ends_ejections || member.load.verdict(now) != EndpointVerdict::Ejected {
            member.passes = 0;
            return false;
        }

        member.passes += 1;
        if member.passes < healthy.saturating_mul(member.load.consecutive_ejections(now)) {
            return false;
        }

        member.passes = 0;
        member.load.end_ejection(now)
    }

    /// Counts of the last interval for endpoints that are in rotation.
    fn records(&mut self, now: Instant) -> Vec<IntervalCounts> {
        let mut records = Vec::with_capacity(self.members.len());
        for (at, member) in self.members.iter_mut().enumerate() {
            let counts = member.load.request_counts();
            let before = std::mem::replace(&mut member.before, counts);
            let requests = counts.outcomes().saturating_sub(before.outcomes());
            let failures = counts.failures().saturating_sub(before.failures());
            if requests > 0 && member.load.verdict(now) == EndpointVerdict::Healthy {
                records.push(IntervalCounts {
                    member: at,
                    requests,
                    failures,
                });
            }
        }

        records
    }

    fn restore_surplus(&self, now: Instant) {
        let mut ejected: Vec<&ComparedEndpoint> = self
            .members
            .iter()
            .filter(|member| member.load.verdict(now) == EndpointVerdict::Ejected)
            .collect();
        ejected.sort_by_key(|member| member.load.out_for(now));

        // Endpoints without a connection are ejected regardless of the maximum, so they take no
        // place.
        let reachable = |member: &&ComparedEndpoint| {
            !matches!(
                member.load.last_failure(now),
                Some((EndpointFailure::Connect, _))
            )
        };

        for member in ejected.into_iter().filter(reachable) {
            if self.breaker.endpoints_out() <= self.breaker.endpoints_out_max() {
                break;
            }
            member.load.restore(now);
        }
    }
}

fn by_success_rate(
    policy: &OutlierPolicy,
    records: &[IntervalCounts],
) -> Vec<(IntervalCounts, VerdictReason)> {
    let enough =
        |record: &&IntervalCounts| record.requests >= u64::from(policy.success_rate_request_volume);
    let records: Vec<IntervalCounts> = records.iter().filter(enough).copied().collect();
    if policy.success_rate_stdev_factor == 0
        || records.len() < policy.success_rate_minimum_hosts as usize
    {
        return Vec::new();
    }

    let count = records.len() as f64;
    let mean = records
        .iter()
        .map(|record| record.success_rate())
        .sum::<f64>()
        / count;
    let variance = records
        .iter()
        .map(|record| (record.success_rate() - mean).powi(2))
        .sum::<f64>()
        / count;

    let below =
        (variance.sqrt() * f64::from(policy.success_rate_stdev_factor) / 1_000.0).max(MARGIN);
    let outlier = |record: &IntervalCounts| record.success_rate() < mean - below;
    records
        .into_iter()
        .filter(outlier)
        .map(|record| (record, VerdictReason::SuccessRate))
        .collect()
}

fn by_failure_percentage(
    policy: &OutlierPolicy,
    records: &[IntervalCounts],
) -> Vec<(IntervalCounts, VerdictReason)> {
    let Some(threshold) = policy.failure_percentage_threshold else {
        return Vec::new();
    };

    let enough = |record: &&IntervalCounts| {
        record.requests >= u64::from(policy.failure_percentage_request_volume)
    };
    let records: Vec<IntervalCounts> = records.iter().filter(enough).copied().collect();
    if records.len() < policy.failure_percentage_minimum_hosts as usize {
        return Vec::new();
    }

    let outlier =
        |record: &IntervalCounts| record.failures as f64 >= record.requests as f64 * threshold.0;
    records
        .into_iter()
        .filter(outlier)
        .map(|record| (record, VerdictReason::FailurePercentage))
        .collect()
}

#[cfg(test)]
mod tests;
