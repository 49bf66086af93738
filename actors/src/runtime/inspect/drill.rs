//! Drills: an operator makes an actor panic or stall in order to test what happens.
//!
//! A killed actor ends in the same way as after a bug, and a stalled actor really leaves its
//! mailbox unread. A drill applies to one run of the actor and does not survive a restart.

use cluster::lock;
use std::{
    sync::{Mutex, MutexGuard},
    task::Waker,
    time::Instant,
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Drill {
    /// Makes the actor panic before its next message.
    Kill,
    /// Makes the actor handle no messages until the given time, or until [`Drill::Release`].
    Stall { until: Option<Instant> },
    /// End a stall.
    Release,
}

#[derive(Default)]
pub(super) struct DrillState {
    ordered: Mutex<OrderedDrills>,
}

#[derive(Default)]
struct OrderedDrills {
    kill: bool,
    stall: Option<Option<Instant>>,
    /// The number of fault injections ordered for the actor so far, by which a new one is noticed.
    orders: u64,
    stalled: Option<Waker>,
}

/// A stall that an operator has injected into an actor, and that is in effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ActiveStall {
    pub(crate) until: Option<Instant>,
    order: u64,
}

impl DrillState {
    pub(super) fn order(&self, drill: Drill) {
        let mut ordered = self.locked();
        ordered.orders += 1;
        match drill {
            Drill::Kill => ordered.kill = true,
            Drill::Stall { until } => ordered.stall = Some(until),
            Drill::Release => ordered.stall = None,
        }

        let stalled = ordered.stalled.take();
        drop(ordered);
        if let Some(stalled) = stalled {
            stalled.wake();
        }
    }

    pub(super) fn clear(&self) {
        let mut ordered = self.locked();
        *ordered = OrderedDrills {
            orders: ordered.orders,
            ..OrderedDrills::default()
        };
    }

    pub(super) fn is_kill_ordered(&self) -> bool {
        self.locked().kill
    }

    /// Returns the stall that an operator has injected into the actor, if it is still in effect. An
    /// injected kill ends it.
    pub(super) fn current_stall(&self, now: Instant) -> Option<ActiveStall> {
        let mut ordered = self.locked();
        let is_over = |until: Option<Instant>| until.is_some_and(|until| until <= now);
        if ordered.kill || ordered.stall.is_some_and(is_over) {
            ordered.stall = None;
        }

        ordered.stall.map(|until| ActiveStall {
            until,
            order: ordered.orders,
        })
    }

    /// Whether an operator has ordered another drill (an injected fault) since `stall` began. If
    /// not, `waker` is woken by the next one.
    pub(super) fn has_changed(&self, stall: ActiveStall, waker: &Waker) -> bool {
        let mut ordered = self.locked();
        let changed = ordered.orders != stall.order;
        if !changed {
            ordered.stalled = Some(waker.clone());
        }
        changed
    }

    fn locked(&self) -> MutexGuard<'_, OrderedDrills> {
        lock(&self.ordered)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_stall_ends_by_time_by_release_or_by_a_kill() {
        let now = Instant::now();
        let later = now + Duration::from_secs(30);
        let drills = DrillState::default();
        let until = |now| drills.current_stall(now).map(|stall| stall.until);
        assert_eq!(until(now), None);

        drills.order(Drill::Stall { until: Some(later) });
        assert_eq!(until(now), Some(Some(later)));
        assert_eq!(until(later), None);

        drills.order(Drill::Stall { until: None });
        assert_eq!(until(later), Some(None));
        drills.order(Drill::Release);
        assert_eq!(until(later), None);

        drills.order(Drill::Stall { until: None });
        drills.order(Drill::Kill);
        assert_eq!(until(now), None);
        assert!(drills.is_kill_ordered());

        drills.clear();
        assert!(!drills.is_kill_ordered());
    }

    #[test]
    fn an_order_just_before_the_wait_is_noticed() {
        let now = Instant::now();
        let drills = DrillState::default();
        drills.order(Drill::Stall { until: None });
        let stall = drills.current_stall(now).expect("a stall was ordered");
        assert!(!drills.has_changed(stall, Waker::noop()));

        drills.order(Drill::Release);
        assert!(drills.has_changed(stall, Waker::noop()));
    }
}
