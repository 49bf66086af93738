//! Remembers when tags were purged, in fixed memory and without an index of responses.
//!
//! A tag's hash chooses a bucket, which keeps the times of its latest purges, each with a few more
//! bits of the hash. A response counts as purged if one of its tags has a time that is not before
//! its fetch began, so a purge also holds for a fetch that is under way. A full bucket forgets its
//! oldest purge, which then counts for all tags of the bucket: that causes misses, never old
//! answers.

use crate::tags::Tag;
use cluster::purges::Purge;
use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

/// Bits of the bucket index in the table of cache purge times (8 MiB), which is allocated when
/// first needed.
const HARD_BITS: u32 = 16;
/// Bits of the bucket index in the table of soft purges (1 MiB), which only make responses stale.
/// It is allocated when first needed.
const SOFT_BITS: u32 = 13;

/// How many bits of a slot in the table of purge times identify the cache tag within its bucket.
/// The other bits hold the time of the purge, and have a range of eight years.
const MARK_BITS: u32 = 16;
const TIME_MAX: u64 = u64::MAX >> MARK_BITS;

/// The number of cache tags of a typical response, used to estimate how many responses are purged
/// by hash collisions.
const USUAL_TAGS: i32 = 4;

pub(super) struct PurgeTimes {
    /// When the node started. Purge times are stored as microseconds since then, plus 1. Earlier
    /// purges are unknown, so all cache tags count as purged at the start.
    start: Instant,
    hard: TimeTable,
    soft: TimeTable,
}

struct TimeTable {
    bits: u32,
    /// The multiplier of the hash. It is odd and random, so that callers cannot choose URLs that
    /// collide with a given tag.
    factor: u64,
    buckets: OnceLock<Box<[Bucket]>>,
    all: AtomicU64,
    latest: AtomicU64,
}

#[derive(Default)]
#[repr(align(64))]
struct Bucket {
    slots: [AtomicU64; 15],
    /// The time of the latest purge that was evicted from this bucket. All tags of the bucket count
    /// as purged at that time.
    forgotten: AtomicU64,
}

impl PurgeTimes {
    pub(super) fn new(start: Instant, random: u64) -> Self {
        let table = |bits| TimeTable {
            bits,
            factor: random | 1,
            buckets: OnceLock::new(),
            all: 0.into(),
            latest: 0.into(),
        };

        Self {
            start,
            hard: table(HARD_BITS),
            soft: table(SOFT_BITS),
        }
    }

    /// Records that the cache purges happened at `now`. Only one thread at a time may call this.
    pub(super) fn record(&self, purges: &[Purge], now: Instant) {
        for purge in purges {
            if purge.is_soft() {
                &self.soft
            } else {
                &self.hard
            }
            .record(Tag(purge.tag()), self.time(now));
        }
    }

    /// Whether one of the cache tags was purged at this time or later.
    #[inline]
    pub(super) fn is_purged(&self, tags: &[Tag], since: Instant) -> bool {
        since < self.start || self.hard.last_since(tags, self.time(since)).is_some()
    }

    /// When one of the cache tags was last purged softly (marked stale), unless that was before
    /// this time.
    #[inline]
    pub(super) fn softly_purged(&self, tags: &[Tag], since: Instant) -> Option<Instant> {
        self.soft
            .last_since(tags, self.time(since))
            .map(|time| self.instant(time))
    }

    pub(super) fn last(&self, tags: &[Tag]) -> Instant {
        self.hard
            .last_since(tags, 1)
            .max(self.soft.last_since(tags, 1))
            .map_or(self.start, |time| self.instant(time))
    }

    pub(super) fn collisions(&self, now: Instant) -> f64 {
        let Some(buckets) = self.hard.buckets.get() else {
            return 0.0;
        };

        let since = self
            .time(now)
            .saturating_sub(Duration::from_secs(60).as_micros() as u64)
            .max(1);

        let sample = &buckets[..buckets.len() / 8];
        let overrun = sample
            .iter()
            .filter(|bucket| bucket.forgotten.load(SeqCst) >= since)
            .count() as f64
            / sample.len() as f64;

        1.0 - (1.0 - overrun).powi(USUAL_TAGS)
    }

    #[inline]
    fn time(&self, at: Instant) -> u64 {
        (at.saturating_duration_since(self.start).as_micros() as u64 + 1).min(TIME_MAX)
    }

    fn instant(&self, time: u64) -> Instant {
        self.start + Duration::from_micros(time - 1)
    }
}

impl TimeTable {
    fn record(&self, tag: Tag, time: u64) {
        self.latest.fetch_max(time, SeqCst);
        if tag == Tag::ALL {
            self.all.fetch_max(time, SeqCst);
            return;
        }

        let (place, mark) = self.place(tag);
        let bucket = &self
            .buckets
            .get_or_init(|| (0..1 << self.bits).map(|_| Bucket::default()).collect())[place];
        let slot = bucket
            .slots
            .iter()
            .find(|slot| slot.load(SeqCst) as u16 == mark)
            .unwrap_or_else(|| {
                let oldest = bucket
                    .slots
                    .iter()
                    .min_by_key(|slot| slot.load(SeqCst))
                    .expect("a bucket has slots");

                // Written first and read last, so that no reader misses the purge on its way.
                bucket
                    .forgotten
                    .fetch_max(oldest.load(SeqCst) >> MARK_BITS, SeqCst);
                oldest
            });

        slot.store(
            time.max(slot.load(SeqCst) >> MARK_BITS) << MARK_BITS | u64::from(mark),
            SeqCst,
        );
    }

    /// The time of the last purge of any of the cache tags, unless it is before `since`.
    #[inline]
    fn last_since(&self, tags: &[Tag], since: u64) -> Option<u64> {
        if self.latest.load(SeqCst) < since {
            return None;
        }

        let of_tag = |buckets: &[Bucket], tag| {
            let (place, mark) = self.place(tag);
            let own = buckets[place]
                .slots
                .iter()
                .map(|slot| slot.load(SeqCst))
                .find(|slot| *slot as u16 == mark);
            (own.unwrap_or_default() >> MARK_BITS).max(buckets[place].forgotten.load(SeqCst))
        };

        let of_tags = self
            .buckets
            .get()
            .and_then(|buckets| tags.iter().map(|tag| of_tag(buckets, *tag)).max());

        of_tags
            .max(Some(self.all.load(SeqCst)))
            .filter(|time| *time >= since)
    }

    /// Returns the index of a cache tag's bucket in the table of purge times, and the bits that
    /// identify the tag within the bucket.
    fn place(&self, tag: Tag) -> (usize, u16) {
        let hash = tag.0.wrapping_mul(self.factor) >> (64 - self.bits - MARK_BITS);
        ((hash >> MARK_BITS) as usize, hash as u16)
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
        let (times, start) = table();
        let tags = [Tag::named("a"), Tag::named("b")];
        times.record(&[tags[1].purge(false)], start + SECOND);
        assert!(times.is_purged(&tags, start) && times.is_purged(&tags, start + SECOND));
        assert!(!times.is_purged(&tags, start + 2 * SECOND) && !times.is_purged(&tags[..1], start));
        assert!(
            times.is_purged(&tags[..1], start - SECOND),
            "the node knows no purges from before its start"
        );

        times.record(&[Tag::ALL.purge(false)], start + 3 * SECOND);
        assert!(times.is_purged(&[], start + 2 * SECOND));
    }

    #[test]
    fn a_soft_purge_removes_nothing() {
        let (times, start) = table();
        let tags = [Tag::named("a")];
        times.record(&[tags[0].purge(true)], start + SECOND);
        assert_eq!(
            (
                times.is_purged(&tags, start),
                times.softly_purged(&tags, start)
            ),
            (false, Some(start + SECOND))
        );
        assert_eq!(times.last(&tags), start + SECOND);
    }

    #[test]
    fn purges_remove_almost_nothing_else_and_beyond_the_table_say_how_much() {
        let (times, start) = table();

        // Products alone would fill the buckets more evenly than hashes do.
        let mixed = |bits: u64| (bits ^ bits >> 29).wrapping_mul(0xd6e8_feb8_6659_fd93);
        let purged = |number: u64| Tag(mixed(mixed(mixed(number))) & !1);
        let purge = |numbers: std::ops::Range<u64>| {
            times.record(
                &numbers
                    .map(|it| purged(it).purge(false))
                    .collect::<Vec<_>>(),
                start + SECOND,
            )
        };

        let tags = |number| [0, 1, 2, 3].map(|part| Tag::named(format!("{number} {part}")));
        let removed = || {
            (0..10_000)
                .filter(|number| times.is_purged(&tags(*number), start))
                .count() as f64
                / 10_000.0
        };

        purge(1..200_000);
        assert!(removed() < 0.002, "{}", removed());

        purge(200_000..700_000);
        assert!(
            removed() > 0.05 && (removed() - times.collisions(start + SECOND)).abs() < 0.05,
            "{}",
            removed()
        );
        assert!(
            (1..700_000)
                .step_by(7)
                .all(|number| times.is_purged(&[purged(number)], start))
        );
    }
}
