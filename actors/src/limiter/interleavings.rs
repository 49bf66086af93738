//! Tests a cell under every order in which threads can access it, and with every value that the
//! memory model allows them to read.
//!
//! The tests compile the source of the cell with the atomics of loom. Loom runs all executions that
//! the C11 memory model allows with at most `PREEMPTIONS_MAX` preemptions, not only those that
//! happen on this processor.

use super::{bucket, key, lease};
use crate::inputs::input_size;
use loom::sync::atomic::AtomicU64;

#[path = "cell.rs"]
#[expect(
    clippy::duplicate_mod,
    dead_code,
    reason = "the same source over other atomics; not all of it is modelled"
)]
mod cell;

use self::cell::BucketCell;
use super::{
    bucket::{BucketRule, BucketState},
    key::KeyHash,
    lease::PackedLease,
};
use ::cluster::limits::Lease;
use loom::{sync::Arc, thread};
use std::sync::{
    Arc as Shared,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

const RULE: BucketRule = BucketRule {
    interval: 10,
    tolerance: 20,
    burst: 2,
};
const OLD: KeyHash = KeyHash { hash: 11, check: 1 };
const NEW: KeyHash = KeyHash { hash: 22, check: 2 };

/// The most thread preemptions in one model-checked execution. Two find nearly all errors
/// (Musuvathi and Qadeer, Iterative Context Bounding, 2007) and take seconds instead of hours.
const PREEMPTIONS_MAX: usize = 2;

fn explore(execution: impl Fn() + Send + Sync + 'static) {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(input_size(1, PREEMPTIONS_MAX));
    model.check(execution);
}

/// Creates a token bucket that is assigned to the key `OLD` and is full at `time`.
fn assigned_cell(time: u64) -> Arc<BucketCell> {
    let cell = BucketCell::default();
    cell.assign(OLD, 1, time);
    Arc::new(cell)
}

fn take(cell: &Arc<BucketCell>, key: KeyHash, now: u64) -> thread::JoinHandle<u64> {
    let cell = Arc::clone(cell);
    thread::spawn(move || u64::from(matches!(cell.take(key, RULE, now, 1), Some(Ok(_)))))
}

/// Model-checks two requests, each with a key and a time of its own, against a thread that
/// reassigns their token bucket to another key. Returns in how many executions the bucket was
/// reassigned, and in how many it was not.
fn race_with_reclaiming(time: u64, requests: [(KeyHash, u64); 2]) -> (usize, usize) {
    const NOW: u64 = 100;

    let ends = Shared::new([AtomicUsize::new(0), AtomicUsize::new(0)]);
    let counted = Shared::clone(&ends);
    explore(move || {
        let cell = assigned_cell(time);
        let tasks = requests.map(|(key, now)| (key, take(&cell, key, now)));
        let bucket = cell.bucket();
        let moved = bucket.full_at() <= NOW && cell.vacate(bucket);
        if moved {
            cell.assign(NEW, 2, bucket.full_at());
        }

        let granted =
            tasks.map(|(key, request)| (key, request.join().expect("it has not panicked")));
        let of = |tasks: KeyHash| {
            granted
                .iter()
                .filter(|(key, _)| *key == tasks)
                .map(|(_, granted)| granted)
                .sum::<u64>()
        };

        let (old, new, bucket) = (of(OLD), of(NEW), cell.bucket());
        if moved {
            assert_eq!(cell.hash(), NEW.hash);
            assert_eq!(
                bucket.debt(NOW),
                new * RULE.interval,
                "the new key owes what it took"
            );
            assert!(
                time + old * RULE.interval <= NOW,
                "a bucket that owed something was taken away"
            );
        } else {
            assert_eq!((cell.hash(), new), (OLD.hash, 0));
            assert!(
                bucket.full_at() >= time + old * RULE.interval,
                "a take was lost"
            );
        }

        counted[usize::from(moved)].fetch_add(1, Relaxed);
    });

    let [stayed, moved] = [&ends[0], &ends[1]].map(|ends| ends.load(Relaxed));
    (moved, stayed)
}

#[test]
fn no_execution_loses_a_take_or_charges_it_to_another_key() {
    for other in [OLD, NEW] {
        let (moved, stayed) = race_with_reclaiming(50, [(OLD, 100), (other, 100)]);
        assert!(moved > 0 && stayed > 0, "{moved} moved, {stayed} stayed");
    }
}

#[test]
fn a_take_with_an_older_time_may_leave_a_bucket_that_is_full_now() {
    let (moved, stayed) = race_with_reclaiming(0, [(OLD, 20), (NEW, 100)]);
    assert!(moved > 0 && stayed > 0, "{moved} moved, {stayed} stayed");
}

#[test]
fn a_cell_with_a_debt_is_never_reclaimed() {
    assert_eq!(race_with_reclaiming(101, [(OLD, 100), (NEW, 100)]).0, 0);
}

#[test]
fn tokens_go_back_only_to_the_bucket_that_they_were_taken_from() {
    explore(|| {
        let cell = assigned_cell(0);
        let taken = thread::spawn({
            let cell = Arc::clone(&cell);
            move || {
                let Some(Ok(bucket)) = cell.take(OLD, RULE, 10, 1) else {
                    return None;
                };
                Some(cell.give_back(RULE, bucket.generation(), 1))
            }
        });

        // The bucket is full again by now, whether or not a token was taken.
        let bucket = cell.bucket();
        let moved = cell.vacate(bucket);
        if moved {
            cell.assign(NEW, 2, 120);
        }

        let given = taken.join().expect("it has not panicked");
        if moved {
            assert_eq!(
                cell.debt(NEW, 100),
                Some(20),
                "what the old key gave back is not a token of the new one"
            );
        } else {
            assert_eq!(given, Some(true));
        }
    });
}

#[test]
fn an_earned_token_is_spent_once_while_the_lease_changes() {
    explore(|| {
        let cell = assigned_cell(0);
        let lease = Lease {
            rate: 0.001,
            portion: 0.0,
        };
        cell.set_lease(PackedLease::binding(lease), 1.0, 0);

        let spend = || {
            let cell = Arc::clone(&cell);
            thread::spawn(move || {
                u64::from(matches!(cell.take_leased(OLD, RULE, 10, 1), Some(Ok(_))))
            })
        };

        let requests = [spend(), spend()];
        cell.set_lease(
            PackedLease::binding(Lease {
                rate: 0.002,
                portion: 0.0,
            }),
            1.0,
            10,
        );

        let granted: u64 = requests
            .into_iter()
            .map(|request| request.join().expect("it has not panicked"))
            .sum();
        assert_eq!(granted, 1);
        assert_eq!(
            cell.bucket().debt(10),
            RULE.interval,
            "a refused request leaves no debt"
        );
    });
}

#[test]
fn a_bucket_that_is_lowered_during_a_take_keeps_the_larger_debt() {
    explore(|| {
        let cell = assigned_cell(0);
        let request = take(&cell, OLD, 100);
        cell.raise_full_at(110);

        let granted = request.join().expect("it has not panicked");
        let bucket: BucketState = cell.bucket();
        assert!(
            granted == 1 && (bucket.full_at() == 110 || bucket.full_at() == 120),
            "{bucket:?}"
        );
    });
}
