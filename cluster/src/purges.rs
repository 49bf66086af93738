//! Decides which cache purges a node sends to which peers, and which received purges are new.
//!
//! Each node numbers its purges in its own log, and keeps the latest entries of every node's log.
//! The node that makes a purge pushes it to all its peers, and each node with links to other
//! regions forwards it across the region boundary. Peers also exchange their log positions, and are
//! sent the entries that they lack. This repairs the effects of lost frames and network partitions,
//! over any path. A gap that cannot be filled is reported, and the cache is emptied.

mod other_caches;

pub use other_caches::OtherCaches;
use proto::purges::{BATCH_COST, LOGS_MAX, PURGES_MAX, PurgeBatch};
pub use proto::purges::{Purge, PurgeMessage};
use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

/// How long a log of cache purges is kept after its last purge. No cached response may be served
/// for longer without revalidation.
pub const REMEMBERED_FOR: Duration = Duration::from_secs(25 * 60 * 60);

/// The maximum number of cache purges that are kept, in the purge logs of all nodes together.
const KEPT_MAX: usize = 1 << 18;

/// The maximum number of cache purge messages that are sent to a peer at once. Its outbox has room
/// for twice as many.
const MESSAGES_MAX: usize = 8;

/// A position in a log of cache purges. A node that has reached it has applied all purges before
/// it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PurgePosition {
    pub log: u64,
    pub next: u64,
}

#[derive(Default)]
pub struct PurgeLogs {
    own: Option<u64>,
    logs: BTreeMap<u64, PurgeLog>,
    kept: usize,
}

struct PurgeLog {
    /// The sequence number of the next cache purge in this log.
    next: u64,
    /// The most recent cache purges in this log, in order. They end just before the sequence number
    /// `next`.
    recent: VecDeque<Purge>,
    /// The sequence number before which this log's cache purges have been pushed to peers.
    pushed: u64,
    is_from_other_region: bool,
    forgotten_at: Instant,
}

/// The result of receiving a purge message: the new purges to apply, and the replies to send.
#[derive(Default, PartialEq, Eq, Debug)]
pub struct ReceivedPurges {
    pub purges: Vec<Purge>,
    /// Whether some purges were missed and cannot be fetched any more, so that the cache has to be
    /// emptied.
    pub has_gap: bool,
    pub replies: Vec<PurgeMessage>,
}

/// The messages with new cache purges to push: one list for the linked peers of this region, and
/// one for those of other regions.
#[derive(Default)]
pub struct PushedPurges {
    pub to_region: Vec<PurgeMessage>,
    pub to_other_regions: Vec<PurgeMessage>,
}

impl PurgeLogs {
    /// Adds purges that this node has made. `random` is the id of its log, should it need a new
    /// one.
    pub fn add(&mut self, purges: &[Purge], random: u64, now: Instant) -> PurgePosition {
        // A log that peers may be about to forget is not continued.
        let is_current = |id: &u64| {
            self.logs
                .get(id)
                .is_some_and(|log| log.idle(now) < REMEMBERED_FOR / 2)
        };

        let id = *self
            .own
            .insert(self.own.filter(is_current).unwrap_or(random));
        let log = self.logs.entry(id).or_insert_with(|| PurgeLog::new(now));
        log.append(purges, now + REMEMBERED_FOR);

        let position = PurgePosition {
            log: id,
            next: log.next,
        };
        self.kept += purges.len();
        self.trim();

        position
    }

    pub fn has_reached(&self, position: PurgePosition) -> bool {
        self.logs
            .get(&position.log)
            .is_some_and(|log| log.next >= position.next)
    }

    /// Returns a message that says how far this node has got in each node's log of cache purges, so
    /// that a peer can tell which purges it lacks.
    pub fn positions(&mut self, now: Instant) -> PurgeMessage {
        self.forget(|log| log.forgotten_at <= now);
        PurgeMessage::Positions(self.logs.iter().map(|(id, log)| (*id, log.next)).collect())
    }

    pub fn receive(
        &mut self,
        message: PurgeMessage,
        is_from_other_region: bool,
        now: Instant,
    ) -> ReceivedPurges {
        let mut received = ReceivedPurges::default();
        match message {
            PurgeMessage::Positions(positions) => {
                let positions: BTreeMap<u64, u64> = positions.into_iter().collect();
                received.replies = self.batches(
                    |id, _| Some(positions.get(&id).copied().unwrap_or_default()),
                    now,
                );
            }
            PurgeMessage::Batches(batches) => {
                for batch in batches {
                    self.merge(batch, is_from_other_region, now, &mut received);
                }
                self.trim();
            }
        }

        received
    }

    /// Returns messages with the cache purges that were added or received since the last call, to
    /// push to peers. Purges that do not fit into `MESSAGES_MAX` messages reach a peer when it next
    /// reports how far it has got in the logs.
    pub fn take_pushed(&mut self, now: Instant) -> PushedPurges {
        let own = self.own;
        let pushed = PushedPurges {
            to_region: self.batches(
                |id, log| (own == Some(id) || log.is_from_other_region).then_some(log.pushed),
                now,
            ),
            to_other_regions: self.batches(
                |_, log| (!log.is_from_other_region).then_some(log.pushed),
                now,
            ),
        };
        for log in self.logs.values_mut() {
            log.pushed = log.next;
        }

        pushed
    }

    fn merge(
        &mut self,
        batch: PurgeBatch,
        is_from_other_region: bool,
        now: Instant,
        received: &mut ReceivedPurges,
    ) {
        let next = self.logs.get(&batch.log).map_or(0, |log| log.next);
        let end = batch.first.saturating_add(batch.purges.len() as u64);
        if end <= next {
            return;
        }

        let new = &batch.purges[next.saturating_sub(batch.first) as usize..];
        received.purges.extend(new);

        // These are made at once. They are kept when a peer has sent those before them.
        if batch.first > next && !batch.is_oldest {
            return;
        }

        let log = self
            .logs
            .entry(batch.log)
            .or_insert_with(|| PurgeLog::new(now));

        if batch.first > next {
            received.has_gap = true;
            self.kept -= std::mem::take(&mut log.recent).len();
            log.next = batch.first;
        }

        log.append(
            new,
            now + REMEMBERED_FOR.saturating_sub(Duration::from_secs(batch.idle.into())),
        );
        log.is_from_other_region = is_from_other_region;
        self.kept += new.len();
    }

    /// Builds the messages with the cache purges in each node's log, starting at the sequence
    /// number that `from` returns for that log.
    fn batches(
        &self,
        from: impl Fn(u64, &PurgeLog) -> Option<u64>,
        now: Instant,
    ) -> Vec<PurgeMessage> {
        let mut messages = Vec::<Vec<PurgeBatch>>::new();
        let mut room = 0;

        // A log that is about to be forgotten is not passed on, or two peers would remind each
        // other of it for ever.
        'logs: for (id, log) in self
            .logs
            .iter()
            .filter(|(_, log)| log.forgotten_at > now + Duration::from_secs(60))
        {
            let Some(wanted) = from(*id, log).filter(|wanted| *wanted < log.next) else {
                continue;
            };

            let oldest = log.next - log.recent.len() as u64;
            let mut first = wanted.max(oldest);
            while first < log.next {
                if room <= BATCH_COST {
                    if messages.len() == MESSAGES_MAX {
                        break 'logs;
                    }
                    messages.push(Vec::new());
                    room = PURGES_MAX;
                }

                let purges: Vec<_> = log
                    .recent
                    .range((first - oldest) as usize..)
                    .take(room - BATCH_COST)
                    .copied()
                    .collect();
                let count = purges.len();

                let batch = PurgeBatch {
                    log: *id,
                    first,
                    is_oldest: first == oldest,
                    idle: log.idle(now).as_secs() as u32,
                    purges,
                };
                messages.last_mut().expect("one was added").push(batch);
                (first, room) = (first + count as u64, room - BATCH_COST - count);
            }
        }

        messages.into_iter().map(PurgeMessage::Batches).collect()
    }

    fn trim(&mut self) {
        while self.logs.len() > LOGS_MAX {
            let oldest = self.logs.values().map(|log| log.forgotten_at).min();
            self.forget(|log| Some(log.forgotten_at) == oldest);
        }

        while self.kept > KEPT_MAX {
            let Some(longest) = self.logs.values_mut().max_by_key(|log| log.recent.len()) else {
                return;
            };
            let count = longest.recent.len().div_ceil(8);
            longest.recent.drain(..count);
            longest.recent.shrink_to(2 * longest.recent.len());
            self.kept -= count;
        }
    }

    fn forget(&mut self, is_forgotten: impl Fn(&PurgeLog) -> bool) {
        self.logs.retain(|_, log| !is_forgotten(log));
        self.kept = self.logs.values().map(|log| log.recent.len()).sum();
    }
}

impl PurgeLog {
    fn new(now: Instant) -> Self {
        Self {
            next: 0,
            recent: VecDeque::new(),
            pushed: 0,
            is_from_other_region: false,
            forgotten_at: now,
        }
    }

    fn append(&mut self, purges: &[Purge], forgotten_at: Instant) {
        self.recent.extend(purges);
        self.next = self.next.saturating_add(purges.len() as u64);
        self.forgotten_at = self.forgotten_at.max(forgotten_at);
    }

    fn idle(&self, now: Instant) -> Duration {
        REMEMBERED_FOR.saturating_sub(self.forgotten_at.saturating_duration_since(now))
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;
    use proptest::{collection::vec, prop_assert, proptest};
    use std::collections::BTreeSet;

    fn purges(numbers: std::ops::Range<u64>) -> Vec<Purge> {
        numbers
            .map(|number| Purge::new(number << 1, false))
            .collect()
    }

    /// Has `behind` send its log positions to `ahead` and apply the replies, until there are none.
    /// Returns the cache purges that were new to `behind`, and whether it has missed some for good.
    fn repair(behind: &mut PurgeLogs, ahead: &mut PurgeLogs, now: Instant) -> (Vec<Purge>, bool) {
        let mut made = Vec::new();
        let mut has_gap = false;
        for _ in 0..100 {
            let replies = ahead.receive(behind.positions(now), false, now).replies;
            if replies.is_empty() {
                return (made, has_gap);
            }

            for reply in replies {
                let received = behind.receive(reply, false, now);
                made.extend(received.purges);
                has_gap |= received.has_gap;
            }
        }

        panic!("the repair does not end");
    }

    #[test]
    fn a_node_that_was_cut_off_gets_each_purge_once_and_from_any_peer() {
        let now = Instant::now();
        let [mut origin, mut between, mut cut_off] = <[PurgeLogs; 3]>::default();
        let position = origin.add(&purges(0..50_000), 1, now);
        repair(&mut between, &mut origin, now);
        assert!(!cut_off.has_reached(position));
        assert_eq!(
            repair(&mut cut_off, &mut between, now),
            (purges(0..50_000), false)
        );
        assert!(cut_off.has_reached(position));
        assert_eq!(repair(&mut cut_off, &mut origin, now), (Vec::new(), false));
    }

    #[test]
    fn purges_that_are_forgotten_are_reported_as_a_gap() {
        let now = Instant::now();
        let [mut origin, mut cut_off] = <[PurgeLogs; 2]>::default();
        let position = origin.add(&purges(0..KEPT_MAX as u64 + 1), 1, now);
        assert!(origin.kept <= KEPT_MAX);
        assert!(repair(&mut cut_off, &mut origin, now).1);
        assert!(cut_off.has_reached(position));
    }

    #[test]
    fn a_purge_after_a_lost_frame_is_made_but_not_confirmed() {
        let now = Instant::now();
        let [mut origin, mut peer] = <[PurgeLogs; 2]>::default();
        origin.add(&purges(0..1), 1, now);
        origin.take_pushed(now);

        let position = origin.add(&purges(1..2), 2, now);
        let received = peer.receive(origin.take_pushed(now).to_region.remove(0), false, now);
        assert_eq!(
            (
                received.purges,
                received.has_gap,
                peer.has_reached(position)
            ),
            (purges(1..2), false, false)
        );
    }

    #[test]
    fn a_purge_is_passed_on_only_across_the_border_of_a_region() {
        let now = Instant::now();
        for is_from_other_region in [false, true] {
            let [mut origin, mut peer] = <[PurgeLogs; 2]>::default();
            origin.add(&purges(0..1), 1, now);
            peer.receive(
                origin.take_pushed(now).to_other_regions.remove(0),
                is_from_other_region,
                now,
            );

            let pushed = peer.take_pushed(now);
            assert_eq!(
                (
                    !pushed.to_region.is_empty(),
                    pushed.to_other_regions.is_empty()
                ),
                (is_from_other_region, is_from_other_region)
            );
        }
    }

    #[test]
    fn a_log_is_forgotten_everywhere_at_the_same_time() {
        let start = Instant::now();
        let [mut origin, mut late] = <[PurgeLogs; 2]>::default();
        let first = origin.add(&purges(0..1), 1, start);
        repair(&mut late, &mut origin, start + REMEMBERED_FOR / 2);
        assert_eq!(
            late.positions(start + REMEMBERED_FOR),
            PurgeMessage::Positions(Vec::new())
        );
        assert_ne!(
            origin.add(&purges(1..2), 2, start + REMEMBERED_FOR / 2).log,
            first.log
        );
    }

    proptest! {
        #[test]
        fn a_node_that_has_reached_a_position_has_made_all_purges_before_it(
            steps in vec((0..3_usize, 0..3_usize, 0..3_u8), 1..60),
        ) {
            let now = Instant::now();
            let mut nodes = <[PurgeLogs; 3]>::default();
            let mut made = <[BTreeSet<Purge>; 3]>::default();
            let mut all = Vec::new();
            for (number, (from, to, step)) in (0..).zip(steps) {
                let messages = match step {
                    0 => {
                        let new = purges(number..number + 1);
                        all.push((nodes[from].add(&new, from as u64, now), new[0]));
                        made[from].extend(new);
                        continue;
                    }
                    1 => nodes[from].take_pushed(now).to_other_regions,
                    _ => {
                        let positions = nodes[to].positions(now);
                        nodes[from].receive(positions, false, now).replies
                    }
                };

                for message in messages {
                    made[to].extend(nodes[to].receive(message, false, now).purges);
                }

                for (position, purge) in &all {
                    prop_assert!(!nodes[to].has_reached(*position) || made[to].contains(purge));
                }
            }
        }
    }
}
