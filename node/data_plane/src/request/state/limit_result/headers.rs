//! The headers that tell callers about their limits.

use super::LimitResult;
use crate::request::rejection::limit_fields::{LegacyFields, RateLimitFields};
use actors::limiter::{Decision, LimitVerdict};
use config::{EnvoyRate, LimitHeaderFormat};
use http::{HeaderMap, HeaderName, HeaderValue};
use live::snapshot::limit_policies;
use protocol::{field_values::seconds_rounded_up, json::decimal};
use std::{
    cmp::Reverse,
    time::{Duration, SystemTime},
};

impl LimitResult<'_> {
    /// Adds the rate limit headers that the route asks for. `began` is when the request came.
    #[inline]
    pub(crate) fn add_headers(&self, headers: &mut HeaderMap, began: SystemTime) {
        if self.decision.is_some()
            && let Some(fields) = self.fields()
        {
            fields.write_to(headers, began);
        }
    }

    /// Returns the rate limit headers for the response, or `None` if no limit has given a verdict
    /// on the request.
    pub(crate) fn fields(&self) -> Option<RateLimitFields> {
        let decision = self.decision.as_ref()?;
        let formats = &self.live.route.limit_headers;
        // The headers describe the limit that is hardest on the caller.
        let tightest = decision.tightest()?;
        let verdict = decision.verdicts().nth(tightest)?;
        let wait = if verdict.granted() {
            verdict.next_token_in()
        } else {
            verdict.retry_after().unwrap_or(verdict.reset())
        };

        let standard = if formats.contains(&LimitHeaderFormat::Standard) {
            Some(self.standard_fields(tightest, verdict, wait)?)
        } else {
            None
        };

        let legacy = formats
            .iter()
            .find(|format| {
                matches!(
                    format,
                    LimitHeaderFormat::Seconds | LimitHeaderFormat::Epoch
                )
            })
            .map(|format| LegacyFields {
                epoch: *format == LimitHeaderFormat::Epoch,
                limit: verdict.burst(),
                remaining: verdict.remaining(),
                wait,
            });

        let kong = if formats.contains(&LimitHeaderFormat::Kong) {
            self.kong_fields(decision, verdict, wait)
        } else {
            Vec::new()
        };

        Some(RateLimitFields {
            standard,
            legacy,
            kong,
        })
    }

    /// Returns the headers that Kong's `rate-limiting` plugin would send. Limits with the same time
    /// unit share header names; the limit with the least remaining comes last, so its values win.
    #[cold]
    fn kong_fields(
        &self,
        decision: &Decision,
        tightest: &LimitVerdict,
        wait: Duration,
    ) -> Vec<(HeaderName, u64)> {
        let mut fields = vec![
            ("ratelimit-limit".to_string(), tightest.burst()),
            ("ratelimit-remaining".to_string(), tightest.remaining()),
            ("ratelimit-reset".to_string(), seconds_rounded_up(wait)),
        ];

        let mut verdicts: Vec<_> = decision
            .verdicts()
            .enumerate()
            .filter(|(_, verdict)| !verdict.is_shadow())
            .collect();
        verdicts.sort_by_key(|(_, verdict)| Reverse(verdict.remaining()));

        for (position, verdict) in verdicts {
            let unit = EnvoyRate::from_limit(&self.limit(position).limit).unit;
            fields.push((format!("x-ratelimit-limit-{unit:?}"), verdict.burst()));
            fields.push((
                format!("x-ratelimit-remaining-{unit:?}"),
                verdict.remaining(),
            ));
        }

        fields
            .into_iter()
            .filter_map(|(name, value)| Some((name.parse().ok()?, value)))
            .collect()
    }

    /// Returns the values of `RateLimit-Policy` and `RateLimit`
    /// (draft-ietf-httpapi-ratelimit-headers-11).
    fn standard_fields(
        &self,
        tightest: usize,
        verdict: &LimitVerdict,
        wait: Duration,
    ) -> Option<(HeaderValue, HeaderValue)> {
        let policy = match &self.checked_limits {
            // A limit with a `plan` applies only to the clients on that plan. The caller is not
            // shown the limits of other plans.
            Some(checked) if self.has_limits_by_plan() => {
                let mut checked = checked.clone();
                checked.dedup();
                limit_policies(checked.iter().map(|index| &self.live.limits[*index]))?
            }
            _ => self.live.limit_policies.as_deref()?.clone(),
        };

        let mut left_digits = [0; 20];
        let mut seconds_digits = [0; 20];
        let left = decimal(verdict.remaining(), &mut left_digits);
        let seconds = decimal(seconds_rounded_up(wait), &mut seconds_digits);
        let name = self.limit(tightest).quoted_name.as_bytes();

        // The capacity is exact, because turning a `Vec` with room to spare into a `HeaderValue`
        // takes a second allocation.
        let mut text = Vec::with_capacity(name.len() + left.len() + seconds.len() + ";r=;t=".len());
        text.extend_from_slice(name);
        text.extend_from_slice(b";r=");
        text.extend_from_slice(left);
        text.extend_from_slice(b";t=");
        text.extend_from_slice(seconds);

        Some((policy, HeaderValue::try_from(text).ok()?))
    }

    #[inline(always)]
    fn has_limits_by_plan(&self) -> bool {
        self.live
            .limits
            .iter()
            .any(|live| live.limit.plan.is_some())
    }
}
