//! Finds the request headers of unknown meaning that keep a route's responses from being shared.

use cluster::{lock, stable_hash};
use http::{HeaderName, HeaderValue};
use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

/// Callers choose the names, so only the most frequent ones are kept.
const NAMES_MAX: usize = 16;

/// A header is named once it has changed in this many misses, with no longer pause between two.
const CHANGES_MIN: u64 = 10;
const PAUSE_MAX: Duration = Duration::from_mins(15);

#[derive(Default)]
pub struct HeaderMisses(Mutex<Vec<SeenHeader>>);

struct SeenHeader {
    name: HeaderName,
    /// A hash of the last value, which may be a secret.
    value: u64,
    changes: u64,
    changed_at: Instant,
}

impl HeaderMisses {
    /// Notes the headers of a request that has missed although its URL has stored responses.
    pub fn add<'a>(
        &self,
        headers: impl Iterator<Item = (&'a HeaderName, &'a HeaderValue)>,
        now: Instant,
    ) {
        let mut seen = lock(&self.0);
        seen.retain(|header| now < header.changed_at + PAUSE_MAX);

        for (name, value) in headers {
            let value = stable_hash(&[value.as_bytes()]);
            match seen.iter_mut().find(|header| header.name == name) {
                Some(header) if header.value == value => {}
                Some(header) => {
                    header.changes += 1;
                    (header.value, header.changed_at) = (value, now);
                }
                None => {
                    seen.sort_by_key(|header| u64::MAX - header.changes);
                    seen.truncate(NAMES_MAX - 1);
                    seen.push(SeenHeader {
                        name: name.clone(),
                        value,
                        changes: 0,
                        changed_at: now,
                    });
                }
            }
        }
    }

    /// Returns the header that has caused the most misses lately, if that was more than a few.
    pub fn worst(&self, now: Instant) -> Option<HeaderName> {
        let seen = lock(&self.0);
        let recent = seen.iter().filter(|it| now < it.changed_at + PAUSE_MAX);
        let worst = recent.max_by_key(|header| header.changes)?;
        (worst.changes >= CHANGES_MIN).then(|| worst.name.clone())
    }
}
