use super::*;
use crate::tests::message;
use cluster::World as _;
use real_world::RealWorld;

const RETRY: Duration = Duration::from_secs(10);

/// Builds a schedule with one message for each entry of `groups`, where 0 means no group. A
/// message's id is its position.
fn schedule_of(groups: impl IntoIterator<Item = u64>) -> (Schedule, Instant) {
    let mut schedule = Schedule::default();
    for (offset, group) in (0..).zip(groups) {
        let mut message = message(offset.into(), 1_000);
        message.envelope.group = NonZeroU64::new(group);
        if schedule.wants_more() {
            schedule.add(&Record {
                at: Position { file: 1, offset },
                attempts: 0,
                is_finished: false,
                message: message.encode().into(),
            });
        }
    }

    (schedule, RealWorld::new().now())
}

fn take_all(schedule: &mut Schedule, now: Instant) -> Vec<Entry> {
    std::iter::from_fn(|| schedule.peek(now).is_some().then(|| schedule.take())?).collect()
}

fn ids(entries: &[Entry]) -> Vec<u128> {
    entries.iter().map(|entry| entry.envelope.id.0).collect()
}

#[test]
fn a_message_that_fails_holds_up_its_group_and_no_other() {
    let (mut schedule, now) = schedule_of([1, 1, 2, 0, 2]);
    let mut taken = take_all(&mut schedule, now);
    assert_eq!(ids(&taken), [0, 2, 3]);
    assert_eq!(
        schedule.settle(taken.remove(0), Outcome::Failed, RETRY, now, 0),
        Some(Progress::FailedAttempts(1))
    );

    schedule.settle(taken.remove(0), Outcome::Finished, RETRY, now, 0);
    assert_eq!(
        (ids(&take_all(&mut schedule, now)), schedule.next_time(now)),
        (vec![4], Some(now + RETRY))
    );

    let mut again = take_all(&mut schedule, now + RETRY);
    assert_eq!(ids(&again), [0]);
    schedule.settle(again.remove(0), Outcome::Finished, RETRY, now + RETRY, 0);
    assert_eq!(ids(&take_all(&mut schedule, now + RETRY)), [1]);
}

#[test]
fn an_outage_uses_up_no_attempt_and_is_tried_with_one_message() {
    let (mut schedule, now) = schedule_of([0, 0, 0, 1, 1]);
    let mut taken = take_all(&mut schedule, now);
    assert_eq!(
        schedule.settle(
            taken.remove(0),
            Outcome::Postponed(Some(RETRY)),
            RETRY,
            now,
            0
        ),
        None
    );

    schedule.settle(taken.remove(0), Outcome::Postponed(None), RETRY, now, 0);
    for entry in taken {
        schedule.settle(entry, Outcome::Finished, RETRY, now, 0);
    }

    assert_eq!(
        (take_all(&mut schedule, now).len(), schedule.next_time(now)),
        (0, Some(now + RETRY))
    );

    let later = now + 2 * RETRY;
    let mut trial = take_all(&mut schedule, later);
    assert_eq!((ids(&trial), trial[0].failed_attempts), (vec![0], 0));

    schedule.settle(trial.remove(0), Outcome::Finished, RETRY, later, 0);
    assert_eq!(ids(&take_all(&mut schedule, later)), [1, 4]);
}

#[test]
fn memory_does_not_follow_the_backlog() {
    let free = schedule_of([0; 1_000]).0;
    let grouped = schedule_of([1; 12_000]).0;
    assert_eq!(
        (free.stored.len(), grouped.stored.len()),
        (READY_MIN, KNOWN_MAX)
    );
    assert!(grouped.kept_bytes <= KEPT_BYTES_MAX);
}

#[test]
fn a_message_that_alone_gets_retry_after_holds_up_only_its_group() {
    let (mut schedule, now) = schedule_of([1, 1, 2, 2, 2]);
    let refused = Outcome::Postponed(Some(6 * RETRY));
    let soon = now + HOLD_MIN;
    let mut taken = take_all(&mut schedule, now);
    schedule.settle(taken.remove(0), refused, RETRY, now, 0);
    schedule.settle(taken.remove(0), Outcome::Finished, RETRY, now, 0);
    let mut other = take_all(&mut schedule, soon);
    assert_eq!(ids(&other), [3]);

    schedule.settle(other.remove(0), Outcome::Finished, RETRY, soon, 0);
    let later = now + 7 * RETRY;
    assert_eq!(
        schedule.peek(later).map(|entry| entry.envelope.id.0),
        Some(0)
    );

    let again = schedule.take().expect("it is due");
    schedule.settle(again, refused, RETRY, later, 0);
    assert_eq!(
        (schedule.is_held(), ids(&take_all(&mut schedule, later))),
        (false, vec![4])
    );
}

#[test]
fn a_message_that_is_taken_away_frees_its_group_wherever_it_is() {
    let (mut schedule, now) = schedule_of([1, 1, 1, 2, 2, 3, 3]);
    let mut taken = take_all(&mut schedule, now);
    schedule.settle(taken.remove(0), Outcome::Failed, RETRY, now, 0);
    schedule.withdraw(
        [0, 1, 3, 9]
            .map(|offset| Position { file: 1, offset })
            .into(),
    );

    assert_eq!(
        schedule.settle(taken.remove(0), Outcome::Failed, RETRY, now, 0),
        None
    );
    assert_eq!(
        (
            ids(&take_all(&mut schedule, now + RETRY)),
            schedule.stored.len()
        ),
        (vec![2, 4], 4)
    );
}

#[test]
fn a_broker_is_asked_for_no_more_than_fits_into_memory() {
    let mut schedule = Schedule::default();
    assert_eq!(schedule.wanted_of_broker(100), 1);
    schedule.add_of_broker(Position { file: 0, offset: 0 }, &message(0, 1_000));
    assert_eq!(schedule.wanted_of_broker(100), 99);

    schedule.add_of_broker(
        Position { file: 0, offset: 1 },
        &message(1, HELD_BYTES_MAX / 4),
    );
    assert_eq!(schedule.wanted_of_broker(100), 3);
}
