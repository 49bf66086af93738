//! One DNS query: when it is repeated, and how long its last records are used.

use super::{DnsNotFound, DnsRecord, DnsResponse};
use cluster::backoff::backoff;
use config::DiscoveryPolicy;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// A query without a response after this time has failed.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A response is refreshed earlier than its time to live by up to this part, so that nodes do not
/// all query at the same time.
const JITTER: f64 = 0.1;

#[derive(Debug)]
pub(super) struct DnsLookup {
    /// The DNS records of the last response that had any, until they are dropped.
    records: Vec<DnsRecord>,
    state: LookupState,
    next: LookupTimer,
    /// Time of the last response, including failures.
    last_response: Option<Instant>,
    /// Since when, and why, there have been no records in the responses.
    problem: Option<(Instant, Arc<str>)>,
    /// The number of consecutive DNS queries that failed or returned no records.
    problems_in_row: u32,
}

/// The outcome of the last DNS query, which decides whether the cached records are still used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LookupState {
    Unheard,
    Fresh,
    /// The DNS query failed. The records of an earlier response are still used.
    Failing,
    /// DNS says that the name does not exist. The records of an earlier response are used for the
    /// policy's `stale` time.
    Gone,
    /// DNS says that the name has no records of the queried type. Earlier records are used for the
    /// policy's `stale` time, unless the name has addresses of the other IP version.
    Lacking,
}

impl LookupState {
    fn is_absent(self) -> bool {
        matches!(self, Self::Gone | Self::Lacking)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LookupTimer {
    Ask(Instant),
    /// The DNS query was sent, and its response is due by this deadline.
    Answered(Instant),
}

impl DnsLookup {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            records: Vec::new(),
            state: LookupState::Unheard,
            next: LookupTimer::Ask(now),
            last_response: None,
            problem: None,
            problems_in_row: 0,
        }
    }

    /// Starts with the DNS records of a previous instance and repeats the query at once. Even
    /// without records the query counts as answered, so that the name's other addresses do not wait
    /// for it.
    pub(super) fn resume(records: &[DnsRecord], now: Instant) -> Self {
        let state = if records.is_empty() {
            LookupState::Lacking
        } else {
            LookupState::Fresh
        };

        Self {
            records: records.to_vec(),
            state,
            ..Self::new(now)
        }
    }

    /// Returns the DNS records with which a restarted lookup can continue; `None` before the first
    /// response.
    pub(super) fn known(&self) -> Option<&[DnsRecord]> {
        (!self.is_unheard()).then_some(&self.records)
    }

    pub(super) fn observe(
        &mut self,
        response: DnsResponse,
        policy: &DiscoveryPolicy,
        now: Instant,
        random_bits: u64,
    ) {
        self.last_response = Some(now);
        let wait = match response {
            DnsResponse::Records { records, ttl } => {
                self.records = records;
                self.state = LookupState::Fresh;
                self.problem = None;
                self.problems_in_row = 0;
                lifetime(ttl, policy, random_bits)
            }
            DnsResponse::NotFound(not_found) => {
                // The time at which the records are dropped counts from the first response of this
                // kind.
                if !self.state.is_absent() {
                    self.problem = None;
                }

                let (state, reason) = match not_found {
                    DnsNotFound::NoName => (LookupState::Gone, "the DNS name does not exist"),
                    DnsNotFound::NoRecord => (
                        LookupState::Lacking,
                        "the DNS name has no records of the requested type",
                    ),
                };
                self.state = state;
                self.record_problem(reason.into(), policy, now, random_bits)
            }
            DnsResponse::Failed(reason) => {
                // A failure does not revoke an earlier response that the name does not exist.
                if !self.state.is_absent() {
                    self.state = LookupState::Failing;
                }
                self.record_problem(reason, policy, now, random_bits)
            }
        };

        self.next = LookupTimer::Ask(now + wait);
        self.drop_expired_records(policy, now);
    }

    /// Drops expired records and fails an unanswered query. Returns whether to send the query now.
    pub(super) fn expire(
        &mut self,
        policy: &DiscoveryPolicy,
        now: Instant,
        random_bits: u64,
    ) -> bool {
        self.drop_expired_records(policy, now);

        match self.next {
            LookupTimer::Ask(due) if due <= now => {
                self.next = LookupTimer::Answered(now + RESPONSE_TIMEOUT);
                true
            }
            LookupTimer::Answered(due) if due <= now => {
                self.observe(
                    DnsResponse::Failed("the DNS query timed out".into()),
                    policy,
                    now,
                    random_bits,
                );
                false
            }
            LookupTimer::Ask(_) | LookupTimer::Answered(_) => false,
        }
    }

    pub(super) fn deadline(&self, policy: &DiscoveryPolicy) -> Instant {
        let (LookupTimer::Ask(next) | LookupTimer::Answered(next)) = self.next;
        self.drops_records_at(policy)
            .map_or(next, |drops_at| drops_at.min(next))
    }

    /// Repeats the query earlier, but not more often than `ttl_min` allows.
    pub(super) fn ask_soon(&mut self, policy: &DiscoveryPolicy, now: Instant) {
        if let LookupTimer::Ask(due) = self.next {
            let earliest = self
                .last_response
                .map_or(now, |last_response| last_response + policy.ttl_min)
                .max(now);
            self.next = LookupTimer::Ask(due.min(earliest));
        }
    }

    /// Brings the next DNS query forward if a changed policy's `ttl_max` requires that.
    pub(super) fn clamp(&mut self, policy: &DiscoveryPolicy, now: Instant) {
        if let LookupTimer::Ask(due) = self.next {
            self.next = LookupTimer::Ask(
                due.min(
                    self.last_response
                        .map_or(now, |last_response| last_response + policy.ttl_max),
                ),
            );
        }
    }

    /// Drops the cached DNS records before they expire.
    pub(super) fn forget(&mut self) {
        self.records.clear();
    }

    pub(super) fn records(&self) -> &[DnsRecord] {
        &self.records
    }

    pub(super) fn state(&self) -> LookupState {
        self.state
    }

    pub(super) fn is_unheard(&self) -> bool {
        self.state == LookupState::Unheard
    }

    pub(super) fn problem(&self) -> Option<(Instant, Arc<str>)> {
        self.problem.clone()
    }

    fn record_problem(
        &mut self,
        reason: Arc<str>,
        policy: &DiscoveryPolicy,
        now: Instant,
        random_bits: u64,
    ) -> Duration {
        let since = self.problem.as_ref().map_or(now, |(since, _)| *since);
        self.problem = Some((since, reason));
        self.problems_in_row = self.problems_in_row.saturating_add(1);
        backoff(
            self.problems_in_row,
            random_bits,
            policy.ttl_min,
            policy.ttl_max,
        )
    }

    fn drop_expired_records(&mut self, policy: &DiscoveryPolicy, now: Instant) {
        if self
            .drops_records_at(policy)
            .is_some_and(|drops_at| drops_at <= now)
        {
            self.records.clear();
        }
    }

    /// Returns when the cached DNS records are dropped because responses say that they no longer
    /// exist; `None` if no drop is pending.
    fn drops_records_at(&self, policy: &DiscoveryPolicy) -> Option<Instant> {
        let (since, _) = self.problem.as_ref()?;
        (self.state.is_absent() && !self.records.is_empty()).then(|| *since + policy.stale)
    }
}

/// How long a response is valid: its time to live within the policy's bounds, less a random part.
fn lifetime(ttl: Duration, policy: &DiscoveryPolicy, random_bits: u64) -> Duration {
    let ttl = ttl.clamp(policy.ttl_min, policy.ttl_max.max(policy.ttl_min));
    let jitter = JITTER * (random_bits >> 11) as f64 / (1u64 << 53) as f64;
    ttl.mul_f64(1.0 - jitter).max(policy.ttl_min)
}
