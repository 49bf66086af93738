//! What the rate limits of a route have decided about a request.
//!
//! A decision has a verdict for each check that was made. Not every limit of the route applies to
//! every request, so the *position* of a verdict in the decision may differ from the *index* of its
//! limit in the route.

mod headers;

use super::context::RemainingLimit;
use crate::request::rejection::LimitRejection;
use actors::limiter::{Decision, KeyHash};
use live::snapshot::{LiveLimit, LiveRoute};
use std::time::Duration;

/// The `Retry-After` of a request that costs more than a limit can ever grant.
const NEVER: Duration = Duration::from_secs(u32::MAX as u64);

/// The decision of a route's limits, and what the caller is told about them.
pub struct LimitResult<'a> {
    pub(crate) live: &'a LiveRoute,
    /// The limits' decision. `None` where no limit applies, and while the decision is pending.
    /// Boxed, because every request moves this struct several times.
    pub(crate) decision: Option<Box<Decision>>,
    /// For each position in the decision, the index of its limit. `None` where each limit was
    /// checked once, so that the two are the same.
    pub(crate) checked_limits: Option<Vec<usize>>,
    /// The rate limit keys for all of the request's checks, kept while another node or Redis has to
    /// decide some of them.
    pub(crate) undecided_keys: Vec<KeyHash>,
}

impl<'a> LimitResult<'a> {
    /// The result for a request that no limit has decided about.
    pub(crate) fn none(live: &'a LiveRoute) -> Self {
        Self {
            live,
            decision: None,
            checked_limits: None,
            undecided_keys: Vec::new(),
        }
    }

    /// Returns the limit that has given the verdict at this position of the decision.
    pub(crate) fn limit(&self, position: usize) -> &'a LiveLimit {
        &self.live.limits[self.limit_index(position)]
    }

    /// Converts the position of a verdict in the decision to the index of its limit in the route.
    pub(crate) fn limit_index(&self, position: usize) -> usize {
        self.checked_limits
            .as_ref()
            .map_or(position, |checked| checked[position])
    }

    /// Whether the route's limit with this index has counted the request. A limit in shadow mode
    /// does not count a request that it would have refused.
    pub(crate) fn is_granted_by(&self, index: usize) -> bool {
        let Some(decision) = &self.decision else {
            return false;
        };

        decision
            .verdicts()
            .enumerate()
            .any(|(position, verdict)| verdict.granted() && self.limit_index(position) == index)
    }

    /// Returns the rate limit of which the caller has the least left; `None` where no limit
    /// decided.
    #[inline]
    pub(crate) fn remaining(&self) -> Option<RemainingLimit> {
        let decision = self.decision.as_ref()?;
        let tightest = decision.tightest()?;
        let verdict = decision.verdicts().nth(tightest)?;

        Some(RemainingLimit {
            index: self.limit_index(tightest),
            left: verdict.remaining(),
            burst: verdict.burst(),
        })
    }

    /// Returns what the caller is told of the refusal. Panics unless a limit has refused the
    /// request.
    pub(crate) fn refusal(&self) -> LimitRejection {
        let decision = self
            .decision
            .as_ref()
            .expect("what has been refused has been decided");
        let tightest = decision
            .tightest()
            .expect("only a limit that is enforced refuses");
        let retry_after = decision.retry_after().unwrap_or(NEVER);

        LimitRejection {
            policy: self.limit(tightest).limit.name.clone(),
            retry_after,
            fields: self.fields().map(Box::new),
            is_concurrent: false,
        }
    }
}
