//! Decides which rate limit key gives way when there is no room to share another one.
//!
//! The limit with the most keys gives way, so that one limit cannot crowd out another. Of its keys,
//! the one whose bucket is full first is furthest from the limit. That order does not change with
//! time, because all buckets of a limit refill at the same rate.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

/// The keys of each limit, by the time at which their buckets are full.
#[derive(Debug)]
pub struct KeyRanking<K> {
    limits: BTreeMap<u64, BTreeSet<(Instant, K)>>,
}

impl<K> Default for KeyRanking<K> {
    fn default() -> Self {
        Self {
            limits: BTreeMap::new(),
        }
    }
}

impl<K: Ord + Copy> KeyRanking<K> {
    /// Returns the key that gives way to a new key of `limit`, or `None` if the new key does.
    pub fn displaced_by(&self, limit: u64, full_at: Instant) -> Option<K> {
        let own = self.limits.get(&limit);
        let largest = self.limits.values().max_by_key(|keys| keys.len())?;

        // Limits that differ by one key would take it from each other for ever.
        if largest.len() > own.map_or(0, BTreeSet::len) + 1 {
            return largest.first().map(|(_, key)| *key);
        }

        let (first_full_at, key) = own?.first()?;
        (*first_full_at < full_at).then_some(*key)
    }

    pub fn insert(&mut self, limit: u64, key: K, full_at: Instant) {
        self.limits.entry(limit).or_default().insert((full_at, key));
    }

    pub fn remove(&mut self, limit: u64, key: K, full_at: Instant) {
        if let Some(keys) = self.limits.get_mut(&limit)
            && keys.remove(&(full_at, key))
            && keys.is_empty()
        {
            self.limits.remove(&limit);
        }
    }

    /// Moves a key from the time in `ranked` to `full_at`, and stores that in `ranked`.
    pub fn update(&mut self, limit: u64, key: K, ranked: &mut Instant, full_at: Instant) {
        if *ranked != full_at {
            self.insert(limit, key, full_at);
            self.remove(limit, key, std::mem::replace(ranked, full_at));
        }
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;
    use std::time::Duration;

    /// Keys are their limit and the seconds until they are full.
    fn check(keys: &[(u64, u64)], new: (u64, u64), expected: Option<(u64, u64)>) {
        let now = Instant::now();
        let at = |seconds| now + Duration::from_secs(seconds);
        let mut ranking = KeyRanking::default();
        for key in keys {
            ranking.insert(key.0, *key, at(key.1));
        }
        assert_eq!(ranking.displaced_by(new.0, at(new.1)), expected);
    }

    #[test]
    fn the_limit_with_the_most_keys_gives_way() {
        check(&[(1, 60), (1, 50), (1, 40), (2, 5)], (2, 1), Some((1, 40)));
        check(&[(1, 50), (1, 40), (2, 5)], (2, 1), None);
        check(&[(1, 50), (1, 40), (2, 5)], (3, 1), Some((1, 40)));
        check(&[(1, 50), (2, 5)], (1, 60), Some((1, 50)));
    }

    #[test]
    fn within_a_limit_the_emptier_bucket_wins() {
        check(&[(1, 50), (1, 40), (2, 5)], (1, 45), Some((1, 40)));
        check(&[(1, 50), (1, 40), (2, 5)], (1, 30), None);
    }
}
