use super::*;
use proptest::prelude::*;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Number(u32);

impl ActorMessage for Number {
    fn kind(&self) -> &'static str {
        "number"
    }
}

fn mailbox() -> Arc<Mailbox<Number>> {
    Mailbox::new(ActorPath::root().child("counter"), "counter")
}

fn drain(mailbox: &Mailbox<Number>) -> Vec<u32> {
    std::iter::from_fn(|| mailbox.take())
        .map(|number| number.0)
        .collect()
}

/// Sends the numbers 1 to 5 to a mailbox without reading it. Checks the result of the last send,
/// the queued messages and the counters.
fn check(
    overflow: OverflowPolicy,
    last: Result<SendOutcome, MailboxSendError<Number>>,
    waiting: &[u32],
    counts: [u64; 4],
) {
    let mailbox = mailbox();
    let queue = mailbox.open_queue(overflow);
    let answers: Vec<_> = (1..=5).map(|number| queue.send(Number(number))).collect();
    assert_eq!(answers.last(), Some(&last), "{overflow:?}");

    let status = mailbox.slot().status();
    assert_eq!(
        [
            status.depth,
            status.refused,
            status.dropped,
            status.replaced
        ],
        counts,
        "{overflow:?}"
    );
    assert_eq!(status.bound, overflow.bound() as u64);
    assert_eq!(drain(&mailbox), waiting, "{overflow:?}");
    assert_eq!(mailbox.slot().status().depth, 0);
}

#[test]
fn a_full_mailbox_does_what_its_policy_says() {
    check(
        OverflowPolicy::Refuse { bound: 3 },
        Err(MailboxSendError::Full(Number(5))),
        &[1, 2, 3],
        [3, 2, 0, 0],
    );

    check(
        OverflowPolicy::DropOldest { bound: 3 },
        Ok(SendOutcome::Dropped),
        &[3, 4, 5],
        [3, 0, 2, 0],
    );
    check(
        OverflowPolicy::KeepLatest,
        Ok(SendOutcome::Replaced),
        &[5],
        [1, 0, 0, 4],
    );

    check(
        OverflowPolicy::Refuse { bound: 8 },
        Ok(SendOutcome::Queued),
        &[1, 2, 3, 4, 5],
        [5, 0, 0, 0],
    );
    check(
        OverflowPolicy::Refuse { bound: 0 },
        Err(MailboxSendError::Full(Number(5))),
        &[1],
        [1, 4, 0, 0],
    );
}

#[test]
fn a_state_that_keeps_changing_keeps_its_place() {
    let mailbox = mailbox();
    let (orders, state) = (
        mailbox.open_queue(OverflowPolicy::Refuse { bound: 4 }),
        mailbox.open_queue(OverflowPolicy::KeepLatest),
    );

    for number in 0..3 {
        state
            .send(Number(100 + number))
            .expect("a state is always taken");
        orders.send(Number(number)).expect("there is room");
    }

    assert_eq!(drain(&mailbox), [102, 0, 1, 2]);
}

#[test]
fn the_mailbox_of_a_removed_actor_refuses_messages() {
    let mailbox = mailbox();
    let queue = mailbox.open_queue(OverflowPolicy::KeepLatest);
    queue.send(Number(1)).expect("a state is always taken");

    mailbox.close();
    assert_eq!(
        queue.send(Number(2)),
        Err(MailboxSendError::Gone(Number(2)))
    );
    assert_eq!(mailbox.take(), None);
    assert_eq!(
        (
            mailbox.slot().status().depth,
            mailbox.slot().status().dropped
        ),
        (0, 1)
    );
}

proptest! {
    /// Checks three queues, one with each policy.
    #[test]
    fn queues_keep_their_bounds_and_the_order_of_sending(
        steps in prop::collection::vec((0..4usize, 1..4usize), 0..200),
    ) {
        let mailbox = mailbox();
        let policies = [
            OverflowPolicy::Refuse { bound: 3 },
            OverflowPolicy::DropOldest { bound: 2 },
            OverflowPolicy::KeepLatest,
        ];
        let senders = policies.map(|overflow| mailbox.open_queue(overflow));
        let (mut number, mut taken, mut refused) = (0, Vec::new(), 0);

        for (queue, count) in steps {
            for _ in 0..count {
                match senders.get(queue) {
                    Some(sender) => {
                        number += 1;
                        refused += u64::from(sender.send(Number(number)).is_err());
                    }
                    None => taken.extend(mailbox.take().map(|number| number.0)),
                }

                let status = mailbox.slot().status();
                prop_assert!(status.depth <= 6 && status.bound == 6);
            }
        }

        taken.extend(drain(&mailbox));
        let status = mailbox.slot().status();
        prop_assert_eq!(status.refused, refused);
        prop_assert_eq!(
            u64::from(number),
            taken.len() as u64 + status.refused + status.dropped + status.replaced
        );
    }

    #[test]
    fn one_queue_is_first_in_first_out(sent in 1..50u32, bound in 1..20usize) {
        for overflow in [
            OverflowPolicy::Refuse { bound },
            OverflowPolicy::DropOldest { bound },
        ] {
            let mailbox = mailbox();
            let queue = mailbox.open_queue(overflow);
            for number in 0..sent {
                let _ = queue.send(Number(number));
            }

            let taken = drain(&mailbox);
            prop_assert!(taken.windows(2).all(|pair| pair[0] + 1 == pair[1]));
            prop_assert_eq!(taken.len(), bound.min(sent as usize));
        }
    }
}
