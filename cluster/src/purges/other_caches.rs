//! Tracks which routes have a cache on other cluster members. A node purges only for routes that it
//! knows to be cached, unless another member caches different routes. That happens if the member is
//! trying a configuration change, received it first, or has a different file.
//!
//! Each member has a digest of its cached routes. Digests are sent in the list of purge log
//! positions, under ids that no log uses. The id is the digest's
//! hop count, so that a digest can be forwarded to nodes without a link to its member, and cannot
//! loop.

use proto::purges::LOGS_MAX;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

/// The maximum number of hops over which the hash of a member's set of routes with a cache is
/// forwarded: within its region, to another region, and within that one.
const HOPS_MAX: u64 = 3;

/// The maximum number of hashes that a node sends to a peer, each for some member's set of routes
/// with a cache. Two different hashes are enough to show any node that some member caches other
/// routes than it does.
const TOLD_MAX: usize = 4;

/// How long a peer's report of which routes the members cache, sent as hashes, stays in use after
/// the peer falls silent.
const REMEMBERED_FOR: Duration = Duration::from_secs(600);

/// Which routes have a cache on other cluster members: for each peer, the hashes of such route sets
/// that it has sent, and when it sent them.
#[derive(Default)]
pub struct OtherCaches(BTreeMap<Arc<str>, (Vec<Digest>, Instant)>);

/// Identifies the set of routes that have a cache on some member: the number of nodes that have
/// forwarded the set's hash, and that hash.
type Digest = (u64, u64);

impl OtherCaches {
    pub fn hear(&mut self, peer: &Arc<str>, positions: &[(u64, u64)], now: Instant) {
        let digests = positions
            .iter()
            .filter(|(hops, _)| *hops < HOPS_MAX)
            .take(TOLD_MAX)
            .copied()
            .collect();
        self.0.insert(peer.clone(), (digests, now));
    }

    pub fn forget_silent(&mut self, now: Instant) {
        self.0.retain(|_, (_, heard)| now < *heard + REMEMBERED_FOR);
    }

    /// Returns the hashes of the members' sets of routes with a cache, to send to peers, each as a
    /// pair of hop count and hash. `own` is this node's hash, or 0 if it has no cache.
    pub fn told(&self, own: u64) -> Vec<(u64, u64)> {
        let heard = self.digests().map(|(hops, digest)| (hops + 1, digest));
        let mut told: Vec<_> = heard
            .chain([(0, own)])
            .filter(|(hops, digest)| *hops < HOPS_MAX && *digest != 0)
            .collect();
        told.sort_unstable_by_key(|(hops, digest)| (*digest, *hops));
        told.dedup_by_key(|(_, digest)| *digest);
        told.sort_unstable();
        told.truncate(TOLD_MAX);
        told
    }

    pub fn add_to(positions: &mut Vec<(u64, u64)>, told: &[(u64, u64)]) {
        positions.truncate(LOGS_MAX - told.len());
        positions.extend(told);
    }

    /// Summarises which routes other cluster members cache: 0 if none has a cache, the digest of
    /// those routes if all have the same, and otherwise a digest that no node has.
    pub fn summary(&self) -> u64 {
        self.digests()
            .map(|(_, digest)| digest)
            .reduce(|all, digest| if all == digest { all } else { u64::MAX })
            .unwrap_or(0)
    }

    fn digests(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0
            .values()
            .flat_map(|(digests, _)| digests.iter().copied())
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    #[test]
    fn a_cache_is_known_three_links_away_and_forgotten_when_it_is_gone() {
        let mut nodes = [(); 4].map(|()| OtherCaches::default());
        let now = Instant::now();
        let mut settle = |own: [u64; 4]| {
            for (from, to) in [(0, 1), (1, 0), (1, 2), (2, 1), (2, 3), (3, 2)].repeat(4) {
                let told = nodes[from].told(own[from]);
                nodes[to].hear(&from.to_string().into(), &told, now);
            }
            nodes.each_ref().map(OtherCaches::summary)
        };

        assert_eq!(settle([7, 0, 0, 0]), [7; 4]);
        assert_eq!(settle([7, 0, 0, 9]), [u64::MAX; 4]);
        assert_eq!(settle([9; 4]), [9; 4]);
        assert_eq!(settle([0; 4]), [0; 4]);
    }
}
