//! Remembers when tags were purged, in fixed memory and without an index of responses.
//!
//! A purge writes its time into two cells that the tag's hash chooses. A response counts as purged if both cells of one of its tags are not
//! older than the beginning of its fetch. So a purge also holds for a fetch that is under way, and collisions cause misses, never old answers.

use super::tags::Tag;
use cluster::purges::Purge;
use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

/// 2 MiB for purges, and 512 KiB for soft ones. Each is allocated when it is first needed.
const HARD_BITS: u32 = 18;
const SOFT_BITS: u32 = 16;

/// The number of tags by which collisions are estimated: those of a usual response.
const USUAL_TAGS: i32 = 4;

pub(super) struct PurgeTimes {
    /// Times are nanoseconds since then, plus 1. Purges before the node's start are unknown, so everything counts as purged at that time.
    start: Instant,
    hard: TimeTable,
    soft: TimeTable,
}

struct TimeTable {
    bits: u32,
    /// Odd and random, so that callers cannot choose URLs that collide with a given tag.
    factor: u64,
    cells: OnceLock<Box<[AtomicU64]>>,
    all: AtomicU64,
    latest: AtomicU64,
}

impl PurgeTimes {
    pub(super) fn new(start: Instant, random: u64) -> Self {
        let table = |bits| TimeTable { bits, factor: random | 1, cells: OnceLock::new(), all: 0.into(), latest: 0.into() };
        Self { start, hard: table(HARD_BITS), soft: table(SOFT_BITS) }
    }

    pub(super) fn record(&self, purges: &[Purge], now: Instant) {
        for purge in purges {
            if purge.is_soft() { &self.soft } else { &self.hard }.record(Tag(purge.tag()), self.time(now));
        }
    }

    #[inline]
    pub(super) fn is_purged(&self, tags: &[Tag], began: Instant) -> bool {
        began < self.start || self.hard.last_since(tags, self.time(began)).is_some()
    }

    /// When a response whose fetch began at this time was purged softly.
    #[inline]
    pub(super) fn softly_purged(&self, tags: &[Tag], began: Instant) -> Option<Instant> {
        self.soft.last_since(tags, self.time(began)).map(|time| self.instant(time))
    }

    pub(super) fn last(&self, tags: &[Tag]) -> Instant {
        self.hard.last_since(tags, 1).max(self.soft.last_since(tags, 1)).map_or(self.start, |time| self.instant(time))
    }

    pub(super) fn collisions(&self, now: Instant) -> f64 {
        let Some(cells) = self.hard.cells.get() else { return 0.0 };
        let since = self.time(now).saturating_sub(Duration::from_secs(60).as_nanos() as u64).max(1);
        let sample = &cells[..cells.len() / 16];
        let written = sample.iter().filter(|cell| cell.load(SeqCst) >= since).count() as f64 / sample.len() as f64;
        1.0 - (1.0 - written * written).powi(USUAL_TAGS)
    }

    #[inline]
    fn time(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.start).as_nanos() as u64 + 1
    }

    fn instant(&self, time: u64) -> Instant {
        self.start + Duration::from_nanos(time - 1)
    }
}

impl TimeTable {
    fn record(&self, tag: Tag, time: u64) {
        self.latest.fetch_max(time, SeqCst);
        if tag == Tag::ALL {
            self.all.fetch_max(time, SeqCst);
            return;
        }
        let cells = self.cells.get_or_init(|| (0..1 << self.bits).map(|_| AtomicU64::new(0)).collect());
        self.places(tag).into_iter().for_each(|place| _ = cells[place].fetch_max(time, SeqCst));
    }

    /// The time of the last purge of any of the tags, unless it is before `since`.
    #[inline]
    fn last_since(&self, tags: &[Tag], since: u64) -> Option<u64> {
        if self.latest.load(SeqCst) < since {
            return None;
        }
        let of_tag = |cells: &[AtomicU64], tag| self.places(tag).map(|place| cells[place].load(SeqCst)).into_iter().min();
        let of_tags = self.cells.get().and_then(|cells| tags.iter().filter_map(|tag| of_tag(cells, *tag)).max());
        of_tags.max(Some(self.all.load(SeqCst))).filter(|time| *time >= since)
    }

    fn places(&self, tag: Tag) -> [usize; 2] {
        [tag.0, tag.0.rotate_left(32)].map(|hash| (hash.wrapping_mul(self.factor) >> (64 - self.bits)) as usize)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn table() -> (PurgeTimes, Instant) {
        let start = Instant::now() + SECOND;
        (PurgeTimes::new(start, 0x9e37_79b9_7f4a_7c15), start)
    }

    #[test]
    fn a_purge_holds_for_every_fetch_that_began_before_it_or_with_it() {
        let ((times, start), tags) = (table(), [Tag::named("a"), Tag::named("b")]);
        times.record(&[tags[1].purge(false)], start + SECOND);
        assert!(times.is_purged(&tags, start) && times.is_purged(&tags, start + SECOND));
        assert!(!times.is_purged(&tags, start + 2 * SECOND) && !times.is_purged(&tags[..1], start));
        assert!(times.is_purged(&tags[..1], start - SECOND), "the node knows no purges from before its start");
        times.record(&[Tag::ALL.purge(false)], start + 3 * SECOND);
        assert!(times.is_purged(&[], start + 2 * SECOND));
    }

    #[test]
    fn a_soft_purge_removes_nothing() {
        let ((times, start), tags) = (table(), [Tag::named("a")]);
        times.record(&[tags[0].purge(true)], start + SECOND);
        assert_eq!((times.is_purged(&tags, start), times.softly_purged(&tags, start)), (false, Some(start + SECOND)));
        assert_eq!(times.last(&tags), start + SECOND);
    }

    #[test]
    fn ten_thousand_purges_remove_few_other_responses_and_say_how_many() {
        let (times, start) = table();
        times.record(&(0..10_000).map(|number| Tag::named(format!("p{number}")).purge(false)).collect::<Vec<_>>(), start + SECOND);
        let tags = |number| [0, 1, 2, 3].map(|part| Tag::named(format!("{number} {part}")));
        let removed = (0..10_000).filter(|number| times.is_purged(&tags(*number), start)).count() as f64 / 10_000.0;
        assert!(removed < 0.03 && (removed - times.collisions(start + SECOND)).abs() < 0.01, "{removed}");
    }
}
