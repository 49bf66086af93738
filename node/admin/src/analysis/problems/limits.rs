//! Detects limits whose keys have found no room to be counted together with other nodes. That is
//! only a note, because callers can cause it by inventing keys.

use actors::limiter::LimitPolicy;
use live::snapshot::Snapshot;
use std::time::{Duration, Instant};
use telemetry::problems::{FoundProblems, ProblemKind};

/// A limit is reported for this long after one of its keys has found no room.
const REPORTED_FOR: Duration = Duration::from_mins(15);

pub(super) fn report(snapshot: &Snapshot, now: Instant, found: &mut FoundProblems) {
    for limited in snapshot.limits() {
        report_limit(&limited.policy, now, found);
    }
}

fn report_limit(policy: &LimitPolicy, now: Instant, found: &mut FoundProblems) {
    if let Some(unshared) = policy.unshared_keys()
        && now < unshared.last_at + REPORTED_FOR
    {
        found.add(
            ProblemKind::LimitKeysUnshared,
            policy.name().as_str(),
            "each node counts the keys that are furthest from the limit on its own",
        );
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;
    use actors::limiter::{LimitCheck, Limiter, LimiterOptions, SHARDS, ShardSync};
    use cluster::{limits::KeyOwners, member::ClusterView};
    use config::{Limit, LimitScope, Rate};

    /// Sends one request for each of more keys than the first shard of a cluster's node can share.
    fn crowd_a_shard(limiter: &Limiter, policy: &LimitPolicy, now: Instant) {
        let owners = KeyOwners::new("a".into(), "eu".into());
        let mut shard = ShardSync::new(limiter, 0, owners, 1, now);
        let view = ClusterView::new("a", &[("eu", "a"), ("eu", "b")]);
        shard.update_view(limiter, &view, now);

        let keys = (0_u32..).map(|value| policy.key_hasher().value(&value.to_le_bytes()).finish());
        let in_first_shard = keys.filter(|key| key.bits() >> (u64::BITS - SHARDS.ilog2()) == 0);
        for key in in_first_shard.take(1_100) {
            let check = LimitCheck {
                policy,
                key,
                cost: 1,
            };
            limiter.admit(&[check], now);
            shard.collect_messages(limiter, || 0.0, |_| true, now);
        }
    }

    #[test]
    fn only_the_limit_without_room_is_named_and_only_for_a_while() {
        let now = Instant::now();
        let limiter = Limiter::new(LimiterOptions {
            capacity: SHARDS * 2_048,
            seed: [1; 16],
            epoch: now,
        });
        let rate = Rate {
            count: 5,
            per: Duration::from_hours(1),
        };
        let policies = ["visits", "mail"].map(|name| {
            limiter.policy(&Limit {
                scope: LimitScope::Cluster,
                ..Limit::new(name.into(), rate, rate.count)
            })
        });
        let named_at = |at| {
            let mut found = FoundProblems::default();
            for policy in &policies {
                report_limit(policy, at, &mut found);
            }
            ["visits", "mail"].map(|name| found.has(ProblemKind::LimitKeysUnshared, name))
        };

        assert_eq!(named_at(now), [false, false]);
        crowd_a_shard(&limiter, &policies[0], now);
        assert_eq!(named_at(now + REPORTED_FOR / 2), [true, false]);
        assert_eq!(named_at(now + REPORTED_FOR), [false, false]);
    }
}
