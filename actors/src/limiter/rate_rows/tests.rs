#![expect(clippy::disallowed_methods, reason = "an instant to count from")]

use super::*;
use crate::limiter::{LimitCheck, LimitPolicy, LimiterOptions};
use config::{Limit, Rate};
use std::sync::Arc;

const HOUR: Duration = Duration::from_secs(3_600);

/// A node with a limit of so many requests an hour. No time passes.
struct Node {
    limiter: Limiter,
    policy: Arc<LimitPolicy>,
    key: KeyHash,
    now: Instant,
}

impl Node {
    fn new(count: u64, now: Instant) -> Self {
        Self::with_limit(Rate { count, per: HOUR }, now)
    }

    fn with_limit(rate: Rate, now: Instant) -> Self {
        let limiter = Limiter::new(LimiterOptions {
            capacity: 64,
            seed: [1; 16],
            epoch: now,
        });
        let policy = limiter.policy(&Limit {
            scope: LimitScope::Cluster,
            ..Limit::new("mail".into(), rate, rate.count)
        });

        Self {
            key: policy.key_hasher().value(b"acme").finish(),
            limiter,
            policy,
            now,
        }
    }

    fn check(&self, cost: u64) -> [LimitCheck<'_>; 1] {
        [LimitCheck {
            policy: &self.policy,
            key: self.key,
            cost,
        }]
    }

    fn admit_unreported(&self, cost: u64) {
        assert!(self.limiter.admit(&self.check(cost), self.now).is_granted());
    }

    fn admit_and_report(&self, cost: u64) {
        self.admit_unreported(cost);
        let cell = self.limiter.table.find(self.key).expect("it was used");
        cell.confirm(cell.admitted() as u32);
    }

    fn left(&self) -> u64 {
        let decision = self.limiter.peek(&self.check(1), self.now);
        decision.verdicts().next().expect("one limit").remaining()
    }

    fn take_from(&self, other: &Self, receiver: RateReceiver) {
        let rows = other
            .limiter
            .rate_rows(self.key.upper_bits(SHARD_BITS), self.now);
        let rows = RateRow::read_all(&RateRow::write_all(&rows)).expect("valid rows");
        self.limiter.merge_rate_rows(&rows, receiver, self.now);
    }

    fn reset(&self) {
        let limit_key = self.limiter.limit_key(&self.policy, self.key);
        self.limiter
            .recent_resets
            .record(limit_key, 7, HOUR, self.now);
        self.limiter.refill_bucket(self.key, self.now);
    }
}

#[test]
fn usage_that_several_nodes_know_counts_once() {
    let [old, other, new] = nodes(128);
    old.admit_and_report(32);
    other.take_from(&old, RateReceiver::Starting);
    for peer in [&old, &other, &old] {
        new.take_from(peer, RateReceiver::Starting);
    }

    new.take_from(&old, RateReceiver::Heir);
    assert_eq!(new.left(), 96);
}

#[test]
fn the_unreported_usage_of_leaving_nodes_is_added_up_at_their_heir_and_nowhere_else() {
    let [first, second, heir, other] = nodes(128);
    first.admit_and_report(16);
    first.admit_unreported(8);
    second.admit_unreported(4);
    heir.admit_unreported(2);

    for leaving in [&first, &second] {
        heir.take_from(leaving, RateReceiver::Staying);
        other.take_from(leaving, RateReceiver::Staying);
        heir.take_from(leaving, RateReceiver::Heir);
    }
    assert_eq!([heir.left(), other.left()], [128 - 30, 128 - 16]);
}

#[test]
fn a_bucket_stays_as_full_as_it_was_if_the_new_node_has_another_limit() {
    let now = Instant::now();
    let old = Node::new(128, now);
    old.admit_and_report(96);

    for (count, left) in [(16, 4), (1_024, 256)] {
        let new = Node::new(count, now);
        new.take_from(&old, RateReceiver::Starting);
        assert_eq!(new.left(), left);
    }
}

#[test]
fn a_node_that_has_missed_a_reset_does_not_undo_it() {
    let [stale, current, first, second] = nodes(128);
    stale.admit_and_report(128);
    current.reset();
    current.admit_and_report(8);

    current.take_from(&stale, RateReceiver::Heir);
    for (new, peers) in [(&first, [&stale, &current]), (&second, [&current, &stale])] {
        for peer in peers {
            new.take_from(peer, RateReceiver::Starting);
        }
    }
    assert_eq!([&current, &first, &second].map(Node::left), [120; 3]);
}

#[test]
fn a_rate_that_refills_within_a_minute_is_not_handed_over() {
    let rate = Rate {
        count: 60,
        per: REFILL_MIN,
    };
    let node = Node::with_limit(rate, Instant::now());
    node.admit_unreported(60);

    let shard = node.key.upper_bits(SHARD_BITS);
    assert!(!node.limiter.has_slow_rates() && node.limiter.rate_rows(shard, node.now).is_empty());
}

fn nodes<const COUNT: usize>(limit: u64) -> [Node; COUNT] {
    let now = Instant::now();
    std::array::from_fn(|_| Node::new(limit, now))
}
