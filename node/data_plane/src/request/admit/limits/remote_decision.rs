//! Checks rate limits that are counted remotely, by Redis or by the cluster member that owns the
//! limit's key. The request waits for the reply up to the configured timeout. Without a reply, this
//! node decides from its own counters, unless the limit is configured to deny requests during a
//! partition.

use crate::request::{
    environment::RequestEnvironment, rejection::Rejection, state::limit_result::LimitResult,
};
use actors::limiter::{Decision, LimitCheck, LimitVerdict, Limiter, RemoteVerdict};
use cluster::World;
use config::{PartitionPolicy, StrictMode};
use membership::cluster_node::{ClusterNode, RemoteDecisionResult};
use outbound::redis::RedisStore;
use std::time::Instant;

/// What can decide a rate limit check: this node's limiter, the cluster member that owns the rate
/// limit key, and Redis.
pub(crate) struct LimitDeciders<'a> {
    limiter: &'a Limiter,
    cluster_node: Option<&'a ClusterNode>,
    redis_store: &'a RedisStore,
    world: &'a dyn World,
}

impl<'a> LimitDeciders<'a> {
    pub(crate) fn from_environment(environment: &'a RequestEnvironment) -> Self {
        let RequestEnvironment {
            limiter,
            cluster_node,
            redis_store,
            world,
            ..
        } = environment;

        Self {
            limiter,
            cluster_node: cluster_node.as_deref(),
            redis_store,
            world: &**world,
        }
    }
}

impl<'a> LimitResult<'a> {
    /// Whether the request's rate limits still have to be decided by another node or a store.
    pub(crate) fn is_undecided(&self) -> bool {
        !self.undecided_keys.is_empty()
    }

    /// Checks all rate limits of the route: first those that this node decides, then those that the
    /// member owning the key decides, one after the other, and then those in Redis. A later limit
    /// is not charged if an earlier one refuses, and this node's charges are refunded.
    pub(crate) async fn decide_remotely(
        &mut self,
        deciders: &LimitDeciders<'_>,
    ) -> Result<(), Rejection> {
        let checks = self.take_undecided_checks();
        let mut verdicts = Verdicts::new(&checks);

        let local = select(&checks, |check| !check.policy.is_decided_remotely());
        let reservation = deciders.limiter.reserve(&local, deciders.world.now());
        let mut granted = verdicts.record(&local, reservation.decision());

        // A `strict` limit is decided by the member that owns its key.
        for check in &checks {
            if let Some(strict) = check.policy.strict()
                && granted
            {
                let decision = decide_by_owner(deciders, check, strict).await;
                granted = verdicts.record(&[*check], &decision);
            }
        }

        if granted {
            let stored = select(&checks, |check| check.policy.is_store_backed());
            let decision = decide_by_store(deciders, &stored).await;
            granted = verdicts.record(&stored, &decision);
        }

        if !granted {
            reservation.cancel();
        }
        self.set_decision(verdicts.by_check);

        if granted {
            Ok(())
        } else {
            Err(Rejection::Limited(self.refusal()))
        }
    }

    fn take_undecided_checks(&mut self) -> Vec<LimitCheck<'a>> {
        let keys = std::mem::take(&mut self.undecided_keys);
        keys.iter()
            .enumerate()
            .map(|(index, key)| LimitCheck {
                policy: &self.limit(index).policy,
                key: *key,
                cost: self.live.cost_in_advance(self.limit_index(index)),
            })
            .collect()
    }

    /// Keeps the verdicts as the decision. Checks without one are left out.
    fn set_decision(&mut self, verdicts: Vec<Option<LimitVerdict>>) {
        let (checked_limits, verdicts): (Vec<usize>, Vec<LimitVerdict>) = verdicts
            .into_iter()
            .enumerate()
            .filter_map(|(check, verdict)| Some((self.limit_index(check), verdict?)))
            .unzip();
        self.checked_limits = Some(checked_limits);
        self.decision = Some(Box::new(Decision::from_verdicts(verdicts.into_iter())));
    }
}

/// Collects the verdicts on a request's checks from their several deciders.
struct Verdicts<'a> {
    checks: &'a [LimitCheck<'a>],
    /// `None` for a check that has not been decided.
    by_check: Vec<Option<LimitVerdict>>,
}

impl<'a> Verdicts<'a> {
    fn new(checks: &'a [LimitCheck<'a>]) -> Self {
        Self {
            checks,
            by_check: vec![None; checks.len()],
        }
    }

    /// Records the decision on some of the checks, and returns whether it is a grant.
    fn record(&mut self, decided: &[LimitCheck<'_>], decision: &Decision) -> bool {
        for (check, verdict) in decided.iter().zip(decision.verdicts()) {
            if let Some(index) = self.checks.iter().position(|known| known.key == check.key) {
                self.by_check[index] = Some(*verdict);
            }
        }

        decision.is_granted()
    }
}

fn select<'a>(
    checks: &[LimitCheck<'a>],
    is_wanted: fn(&LimitCheck<'_>) -> bool,
) -> Vec<LimitCheck<'a>> {
    checks.iter().copied().filter(is_wanted).collect()
}

/// Asks Redis for a decision. This node decides if there is no reply.
async fn decide_by_store(deciders: &LimitDeciders<'_>, checks: &[LimitCheck<'_>]) -> Decision {
    let asked = deciders.world.now();
    if !checks.is_empty()
        && let Some(answers) = deciders.redis_store.take(checks).await
    {
        return apply_remote_decision(deciders.limiter, checks, &answers, asked);
    }

    deciders.limiter.admit(checks, deciders.world.now())
}

/// Asks the cluster member that owns the rate limit key for a decision. This node decides if it is
/// the owner, or if there is no reply and the limit's policy allows it.
async fn decide_by_owner(
    deciders: &LimitDeciders<'_>,
    check: &LimitCheck<'_>,
    strict: StrictMode,
) -> Decision {
    let asked = deciders.world.now();
    let reply = match deciders.cluster_node {
        Some(cluster) => cluster.request_decision(check, strict).await,
        None => RemoteDecisionResult::OwnedHere,
    };

    let now = deciders.world.now();
    match reply {
        RemoteDecisionResult::Decided(answer) => {
            apply_remote_decision(deciders.limiter, &[*check], &[answer], asked)
        }
        RemoteDecisionResult::NoReply | RemoteDecisionResult::Late
            if check.policy.partitioned() == PartitionPolicy::Deny =>
        {
            let is_granted = false;
            check.policy.count_decision(check.key, is_granted);
            let refusal = RemoteVerdict {
                granted: false,
                time_to_full: check.policy.refill(),
            };
            let verdict = LimitVerdict::from_remote(check.policy, check.cost, refusal);
            Decision::from_verdicts(std::iter::once(verdict))
        }

        // The owner may still charge the request when the question reaches it, so this node avoids
        // reporting the same tokens again.
        RemoteDecisionResult::Late => match deciders.limiter.decide_for_late_owner(check, now) {
            Some(answer) => apply_remote_decision(deciders.limiter, &[*check], &[answer], now),
            None => deciders.limiter.admit(&[*check], now),
        },
        RemoteDecisionResult::OwnedHere | RemoteDecisionResult::NoReply => {
            deciders.limiter.admit(&[*check], now)
        }
    }
}

/// Combines remote verdicts, requested at the time `asked`, into a decision, and updates this
/// node's own counters from them.
fn apply_remote_decision(
    limiter: &Limiter,
    checks: &[LimitCheck<'_>],
    answers: &[RemoteVerdict],
    asked: Instant,
) -> Decision {
    let verdicts = checks
        .iter()
        .zip(answers)
        .map(|(check, answer)| LimitVerdict::from_remote(check.policy, check.cost, *answer));
    let decision = Decision::from_verdicts(verdicts);

    for (check, answer) in checks.iter().zip(answers) {
        // A request that one limit refuses is charged to none.
        let effective = RemoteVerdict {
            granted: answer.granted && decision.is_granted(),
            ..*answer
        };
        limiter.apply_remote_verdict(check, effective, asked);

        // The metrics count a refusal for the limit that has refused, and a grant only if the
        // request has passed all limits.
        if !answer.granted || decision.is_granted() {
            check.policy.count_decision(check.key, answer.granted);
        }
    }

    decision
}
