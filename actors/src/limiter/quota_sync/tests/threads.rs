//! Tests the counts of a quota while one thread decides requests and another merges what peers report.

use super::{LimitCheck, Node, Scene};
use crate::limiter::table::SHARD_BITS;
use std::thread;

#[test]
fn a_count_that_comes_back_from_a_peer_during_a_request_is_not_counted_again() {
    let scene = Scene::new(1, 100);
    assert_eq!(scene.send_requests(0, 10), 10);
    let Node { limiter, policy, .. } = &scene.nodes[0];
    let (key, now) = (scene.key, scene.now);
    thread::scope(|scope| {
        let requests = scope.spawn(|| {
            for _ in 0..50_000 {
                limiter.reserve(&[LimitCheck { policy, key, cost: 1 }], now).cancel(now);
            }
        });
        while !requests.is_finished() {
            limiter.restore_quotas("n0", &limiter.quota_rows_for_peer("n0", key.upper_bits(SHARD_BITS)), now);
        }
    });
    assert_eq!(scene.left(0), 90);
}
