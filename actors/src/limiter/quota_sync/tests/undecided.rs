//! Tests the counts of a quota while requests hold tokens and may still be refused.

use super::{LimitCheck, Node, Scene, nothing};
use crate::limiter::table::SHARD_BITS;
use std::{sync::Arc, thread};

#[test]
fn requests_that_something_else_refuses_use_no_quota() {
    let mut scene = Scene::new(3, 100);
    assert_eq!(scene.send_requests(0, 10), 10);

    let limiter = Arc::clone(&scene.nodes[0].limiter);
    let policy = Arc::clone(&scene.nodes[0].policy);
    for _ in 0..300 {
        let reservation = limiter.reserve(
            &[LimitCheck {
                policy: &policy,
                key: scene.key,
                cost: 1,
            }],
            scene.now,
        );

        scene.run_for(40, nothing);
        reservation.cancel();
        scene.run_for(10, nothing);
    }

    assert_eq!(scene.left(0), 90);
    assert_eq!(scene.left_on_each_node()[2], 87);
}

#[test]
fn a_count_that_comes_back_from_a_peer_during_a_request_is_not_counted_again() {
    let scene = Scene::new(1, 100);
    assert_eq!(scene.send_requests(0, 10), 10);

    let Node {
        limiter, policy, ..
    } = &scene.nodes[0];
    let (key, now) = (scene.key, scene.now);
    thread::scope(|scope| {
        let requests = scope.spawn(|| {
            for _ in 0..50_000 {
                limiter
                    .reserve(
                        &[LimitCheck {
                            policy,
                            key,
                            cost: 1,
                        }],
                        now,
                    )
                    .cancel();
            }
        });

        while !requests.is_finished() {
            limiter.restore_quotas(
                &limiter.quota_rows_for_peer(key.upper_bits(SHARD_BITS)),
                now,
            );
        }
    });

    assert_eq!(scene.left(0), 90);
}
