//! Schedules repeated cache purges for a write request that got no response. The endpoint may still
//! carry out the write later, and by then a read may have cached the old response again.

use crate::tags::Tag;
use cluster::purges::Purge;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// The delay from a write request that got no response to the first repeat of its cache purge. It
/// doubles for each further repeat.
pub(super) const FIRST_AFTER: Duration = Duration::from_millis(250);
const LAST_AFTER: Duration = Duration::from_secs(64);

/// The most cache tags that are purged repeatedly after a write request got no response. Further
/// tags are purged only once.
const TAGS_MAX: usize = 4096;

/// For each cache tag, the time at which the write request ended, and the delay from then until the
/// tag's next purge.
#[derive(Default)]
pub(super) struct RepeatedPurges(BTreeMap<Tag, (Instant, Duration)>);

impl RepeatedPurges {
    pub(super) fn add(&mut self, tags: &[Tag], now: Instant) {
        for tag in tags {
            if self.0.len() < TAGS_MAX || self.0.contains_key(tag) {
                self.0.insert(*tag, (now, FIRST_AFTER));
            }
        }
    }

    pub(super) fn take_due(&mut self, now: Instant) -> Vec<Purge> {
        let mut due = Vec::new();
        self.0.retain(|tag, (ended, after)| {
            if now >= *ended + *after {
                due.push(tag.purge(false));
                *after *= 2;
            }
            *after <= LAST_AFTER
        });

        due
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    #[test]
    fn a_write_without_an_answer_is_purged_again_for_a_minute() {
        let mut repeated = RepeatedPurges::default();
        let start = Instant::now();
        repeated.add(&[Tag::named("a")], start);

        let steps =
            (0..1000).filter(|step| !repeated.take_due(start + FIRST_AFTER * *step).is_empty());
        assert_eq!(
            steps.collect::<Vec<_>>(),
            [1, 2, 4, 8, 16, 32, 64, 128, 256]
        );
        assert!(repeated.is_empty());
    }
}
