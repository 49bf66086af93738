//! Decides a request from Envoy's rate limit filter synchronously, from this node's own counters.
//!
//! As with a route's limits, a request is charged to all of its limits or to none. The exception is
//! a limit with `reported`: its hits describe usage that has already happened, so they are always
//! charged.
//!
//! Envoy describes a request by descriptors: lists of key-value pairs, each of which may match one
//! limit. A descriptor's hits are what it costs.

use actors::limiter::{Decision, KeyHash, LimitCheck, LimitVerdict, Limiter};
use config::{EnvoyRate, EnvoyUnit, FixedVerdict};
use live::snapshot::{EnvoyLimit, EnvoyLimits};
use proto::envoy_limits::{
    Code, Descriptor, DescriptorStatus, Header, RateLimit, RateLimitRequest, RateLimitResponse,
    Seconds, Unit,
};
use protocol::field_values::seconds_rounded_up;
use std::{collections::HashSet, time::Instant};

/// Each unit of time as the configuration names it, and as Envoy's protocol does.
const UNITS: [(EnvoyUnit, Unit); 7] = [
    (EnvoyUnit::Second, Unit::Second),
    (EnvoyUnit::Minute, Unit::Minute),
    (EnvoyUnit::Hour, Unit::Hour),
    (EnvoyUnit::Day, Unit::Day),
    (EnvoyUnit::Week, Unit::Week),
    (EnvoyUnit::Month, Unit::Month),
    (EnvoyUnit::Year, Unit::Year),
];

/// The most hits that are charged, and that usage counts, for one descriptor. No limit has a
/// greater burst.
pub(super) const HITS_MAX: u64 = 1_000_000_000;

pub(super) struct EnvoyDecision<'a> {
    /// The matching limit for each descriptor of Envoy's rate limit request; `None` where no limit
    /// applies.
    descriptors: Vec<Option<MatchedDescriptor<'a>>>,
}

pub(super) struct MatchedDescriptor<'a> {
    pub(super) limit: &'a EnvoyLimit,
    descriptor: &'a Descriptor,
    key: KeyHash,
    /// The hits to charge to the limit. 0 only asks whether anything is left.
    pub(super) hits: u64,
    /// The limit's verdict. `None` for a limit that counts nothing.
    verdict: Option<LimitVerdict>,
    /// Whether the descriptor of Envoy's rate limit request is over its limit, even if the limit is
    /// in shadow mode and refuses nothing.
    is_over: bool,
}

impl<'a> EnvoyDecision<'a> {
    pub(super) fn new(
        call: &'a RateLimitRequest,
        limits: &'a EnvoyLimits,
        limiter: &Limiter,
        now: Instant,
    ) -> Self {
        let mut descriptors: Vec<_> = call
            .descriptors
            .iter()
            .map(|descriptor| MatchedDescriptor::find(call, descriptor, limits))
            .collect();

        remove_replaced(&mut descriptors);

        let (mut together, alone): (Vec<_>, Vec<_>) = descriptors
            .iter_mut()
            .flatten()
            .partition(|matched| matched.is_charged_with_others());

        let mut is_refused = false;
        for matched in alone {
            matched.decide_alone(limiter, now);
            is_refused |= matched.refuses();
        }

        // The other limits are charged all or none. If the request is refused already, they are
        // only looked at, because Envoy expects a status for each descriptor.
        let checks: Vec<_> = together
            .iter()
            .map(|matched| matched.check(matched.hits))
            .collect();
        let decision = if is_refused {
            limiter.peek(&checks, now)
        } else {
            limiter.admit(&checks, now)
        };

        for (matched, verdict) in together.iter_mut().zip(decision.verdicts()) {
            matched.verdict = Some(*verdict);
            matched.is_over = !verdict.granted();
        }

        Self { descriptors }
    }

    pub(super) fn matched(&self) -> impl Iterator<Item = &MatchedDescriptor<'a>> {
        self.descriptors.iter().flatten()
    }

    pub(super) fn refusing(&self) -> impl Iterator<Item = &MatchedDescriptor<'a>> {
        self.matched().filter(|matched| matched.refuses())
    }

    pub(super) fn response(&self) -> RateLimitResponse {
        let mut response = RateLimitResponse {
            overall_code: code(self.refusing().next().is_some()),
            ..RateLimitResponse::default()
        };

        let unlimited = DescriptorStatus {
            code: Code::Ok.into(),
            ..DescriptorStatus::default()
        };
        for matched in &self.descriptors {
            let status = matched.as_ref().and_then(MatchedDescriptor::status);
            response
                .statuses
                .push(status.unwrap_or_else(|| unlimited.clone()));
        }

        if let Some(seconds) = self.retry_after() {
            response.response_headers_to_add.push(Header {
                key: "retry-after".into(),
                value: seconds.to_string(),
            });
        }

        response
    }

    /// Returns the longest wait of the limits that refuse, in seconds. `None` if none refuses, or
    /// if waiting does not help against one of them.
    fn retry_after(&self) -> Option<u64> {
        let mut longest = None;
        for matched in self.refusing() {
            longest = longest.max(Some(matched.retry_after()?));
        }
        longest
    }
}

impl<'a> MatchedDescriptor<'a> {
    fn find(
        call: &RateLimitRequest,
        descriptor: &'a Descriptor,
        limits: &'a EnvoyLimits,
    ) -> Option<Self> {
        // Negative hits ask for a refund, which shoal does not give. The descriptor is ignored, so
        // that its hits are not charged instead.
        if descriptor.is_negative_hits {
            return None;
        }

        let entries = descriptor
            .entries
            .iter()
            .map(|entry| (&entry.key[..], &entry.value[..]));
        let index = limits
            .table
            .find(&call.domain, entries, requested_rate(descriptor))?;
        let limit = &limits.limits[index];
        let hits = match descriptor.hits_addend {
            Some(hits) => hits.value,
            None => call.hits_addend.max(1).into(),
        };

        Some(Self {
            limit,
            descriptor,
            key: limit.key(counted_values(limit, descriptor)),
            hits,
            verdict: None,
            is_over: false,
        })
    }

    pub(super) fn displayed_key(&self) -> Vec<String> {
        self.limit
            .displayed_key(counted_values(self.limit, self.descriptor))
    }

    pub(super) fn key(&self) -> KeyHash {
        self.key
    }

    fn is_charged_with_others(&self) -> bool {
        self.limit.envoy.verdict.is_none() && !self.limit.envoy.reported && self.hits > 0
    }

    fn check(&self, hits: u64) -> LimitCheck<'a> {
        let policy = &*self.limit.live.policy;

        // Any cost above the burst is refused, so the cost is capped just above it. Otherwise the
        // cluster would take a huge number for real demand when it shares out the limit.
        LimitCheck {
            policy,
            key: self.key,
            cost: hits.min(policy.burst() + 1),
        }
    }

    /// Decides a descriptor whose limit has a fixed verdict or `reported`, or which has no hits.
    fn decide_alone(&mut self, limiter: &Limiter, now: Instant) {
        let policy = &self.limit.live.policy;
        if let Some(fixed) = self.limit.envoy.verdict {
            self.is_over = fixed == FixedVerdict::Deny;
            policy.count_decision(self.key, !self.is_over);
            return;
        }

        let mut decision = self.peek_one_hit(limiter, now);
        if self.hits == 0 {
            policy.count_decision(self.key, decision.verdicts().all(LimitVerdict::granted));
        } else {
            let left = decision
                .verdicts()
                .next()
                .map_or(0, LimitVerdict::remaining);
            self.is_over = self.hits > left;
            decision = self.charge_reported_hits(left, limiter, now);
        }

        self.verdict = decision.verdicts().next().copied();
        self.is_over |= !decision.verdicts().all(LimitVerdict::granted);
    }

    /// Asks whether anything is left of the limit, without charging it.
    fn peek_one_hit(&self, limiter: &Limiter, now: Instant) -> Decision {
        limiter.peek(&[self.check(1)], now)
    }

    /// Charges all hits, because they have happened already, even if only `left` tokens remain.
    fn charge_reported_hits(&self, left: u64, limiter: &Limiter, now: Instant) -> Decision {
        let asked = self.hits.min(left.max(1));
        let decision = limiter.admit(&[self.check(asked)], now);
        let is_granted = decision.verdicts().all(LimitVerdict::granted);
        let taken = if is_granted { asked } else { 0 };
        if self.hits <= taken {
            return decision;
        }

        // Hits beyond what was left are a debt, as with the reported cost of a route.
        let debt = LimitCheck {
            cost: self.hits.min(HITS_MAX).saturating_sub(taken),
            ..self.check(0)
        };
        limiter.charge(&debt, now);
        self.peek_one_hit(limiter, now)
    }

    fn refuses(&self) -> bool {
        self.is_over && !self.limit.live.policy.is_shadow()
    }

    fn retry_after(&self) -> Option<u64> {
        let verdict = self.verdict?;
        let wait = if verdict.granted() {
            verdict.next_token_in()
        } else {
            verdict.retry_after()?
        };
        Some(seconds_rounded_up(wait).max(1))
    }

    /// Returns the descriptor's status for the response to Envoy. `None` if the limit is in shadow
    /// mode or always allows.
    fn status(&self) -> Option<DescriptorStatus> {
        let EnvoyLimit {
            live, envoy, rate, ..
        } = self.limit;
        if live.policy.is_shadow() || envoy.verdict == Some(FixedVerdict::Allow) {
            return None;
        }

        let unit = UNITS
            .into_iter()
            .find(|(unit, _)| *unit == rate.unit)
            .map_or(Unit::Unknown, |(_, sent)| sent);

        // A limit that always denies has no verdict, and allows no requests.
        let requests_per_unit = if self.verdict.is_some() {
            rate.count
        } else {
            0
        };
        let left = match self.verdict {
            Some(verdict) if !self.is_over => verdict.remaining(),
            _ => 0,
        };
        let reset = self
            .verdict
            .map(|verdict| seconds_rounded_up(verdict.reset()));

        Some(DescriptorStatus {
            code: code(self.is_over),
            current_limit: Some(RateLimit {
                requests_per_unit,
                unit: unit.into(),
                name: live.limit.name.to_string(),
            }),
            limit_remaining: u32::try_from(left).unwrap_or(u32::MAX),
            duration_until_reset: reset.map(|seconds| Seconds {
                seconds: i64::try_from(seconds).unwrap_or(i64::MAX),
            }),
        })
    }
}

/// Removes the limits that another matching limit `replaces`.
fn remove_replaced(descriptors: &mut [Option<MatchedDescriptor<'_>>]) {
    // A limit in shadow mode must not turn off one that is enforced.
    let replaced: HashSet<_> = descriptors
        .iter()
        .flatten()
        .map(|matched| matched.limit)
        .filter(|limit| !limit.live.policy.is_shadow())
        .flat_map(|limit| &limit.envoy.replaces)
        .collect();

    for descriptor in descriptors {
        descriptor.take_if(|matched| replaced.contains(&matched.limit.live.limit.name));
    }
}

/// Returns the rate that Envoy has sent with a descriptor, if any.
fn requested_rate(descriptor: &Descriptor) -> Option<EnvoyRate> {
    let requested = descriptor.limit.as_ref()?;
    let (unit, _) = UNITS
        .into_iter()
        .find(|(_, sent)| *sent == requested.unit())?;
    Some(EnvoyRate {
        count: requested.requests_per_unit,
        unit,
    })
}

/// Returns the values of a descriptor that make up the limit's key.
fn counted_values<'a>(
    limit: &'a EnvoyLimit,
    descriptor: &'a Descriptor,
) -> impl Iterator<Item = &'a [u8]> {
    limit
        .envoy
        .descriptor
        .iter()
        .zip(&descriptor.entries)
        .filter(|(entry, _)| entry.is_counted)
        .map(|(_, sent)| &sent.value[..])
}

fn code(is_over: bool) -> i32 {
    let code = if is_over { Code::OverLimit } else { Code::Ok };
    code.into()
}
