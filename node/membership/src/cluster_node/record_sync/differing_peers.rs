//! Decides with which peer this node compares its replicated records next, and keeps track of the
//! peers whose records it lacks.

use cluster::replica::RecordRefusal;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

/// How long the root hash of a peer's replicated records may differ from ours before they are
/// compared. A batch may still be in transit.
pub(super) const UNDER_WAY: Duration = Duration::from_millis(250);

/// Delay before a failed comparison of replicated records with a peer is repeated.
const COMPARE_AGAIN: Duration = Duration::from_secs(1);

/// How long after the first peer has reported the root hash of its replicated records all other
/// peers are assumed to have done so.
const ALL_PEERS_REPORT: Duration = Duration::from_secs(1);

/// Delay before records that this node has refused are fetched again. A clock may have been
/// corrected.
const REFUSED_AGAIN: Duration = Duration::from_secs(30);

/// Shorter comparisons follow each other whenever records change all the time.
const LONG_COMPARISON: Duration = Duration::from_secs(5);

/// The result of a comparison that has gone through all of a peer's records.
pub(crate) struct Compared {
    /// The root hashes of this node and of the peer, if the comparison has brought nothing.
    pub(super) in_vain: Option<(u128, u128)>,
    pub(crate) refusal: Option<RecordRefusal>,
}

/// The peers whose replicated records differ from this node's, according to the root of their hash
/// tree.
#[derive(Default)]
pub(super) struct DifferingPeers {
    /// For each peer whose replicated records differ from this node's: their root hash, and since
    /// when it has differed.
    peers: BTreeMap<Arc<str>, (u128, Instant)>,
    /// The root hashes of this node's and the peer's replicated records after a comparison that
    /// brought no new ones. One node may have removed or refused a record that the other still has,
    /// and comparing again would change nothing.
    in_vain: BTreeMap<Arc<str>, (u128, u128)>,
    /// The peers whose last comparison has failed or brought refused records, each with the reason.
    failures: BTreeMap<Arc<str>, String>,
    /// The comparison that is under way, and since when.
    running: Option<(Arc<str>, Instant)>,
    /// When the first peer reported the root hash of its replicated records.
    heard: Option<Instant>,
}

impl DifferingPeers {
    pub(super) fn update(&mut self, from: Arc<str>, ours: u128, theirs: u128, now: Instant) {
        self.heard.get_or_insert(now);
        if ours == theirs || self.in_vain.get(&from) == Some(&(ours, theirs)) {
            self.peers.remove(&from);
            self.failures.remove(&from);
        } else {
            self.peers.entry(from).or_insert((theirs, now)).0 = theirs;
        }
    }

    /// Removes and returns a peer whose root hash of the replicated records has differed from
    /// `ours` for at least `UNDER_WAY`, with that hash.
    pub(super) fn due(&mut self, ours: u128, now: Instant) -> Option<(Arc<str>, u128)> {
        // The missing records may have come from another peer meanwhile.
        self.peers.retain(|_, (theirs, _)| *theirs != ours);
        self.failures
            .retain(|peer, _| self.peers.contains_key(peer));
        self.running = None;

        let longest = self.peers.iter().min_by_key(|(_, (_, since))| *since);
        let peer = longest
            .filter(|(_, (_, since))| now >= *since + UNDER_WAY)
            .map(|(peer, _)| peer.clone())?;
        self.running = Some((peer.clone(), now));
        self.peers.remove(&peer).map(|(theirs, _)| (peer, theirs))
    }

    /// Takes the result of the comparison that `due` has asked for.
    pub(super) fn compared(
        &mut self,
        peer: Arc<str>,
        told: u128,
        result: Result<Compared, String>,
        now: Instant,
    ) {
        self.running = None;
        let (why, delay) = match result {
            Ok(Compared {
                refusal: None,
                in_vain,
            }) => {
                self.failures.remove(&peer);
                self.in_vain.extend(in_vain.map(|roots| (peer, roots)));
                return;
            }
            Ok(Compared {
                refusal: Some(refusal),
                ..
            }) => (format!("a record was rejected: {refusal}"), REFUSED_AGAIN),
            Err(why) => (why, COMPARE_AGAIN),
        };

        self.peers.entry(peer.clone()).or_insert((told, now)).1 = now + delay;
        self.failures.insert(peer, why);
    }

    /// Forgets a peer whose link has ended. It reports its root hash again on the next one.
    pub(super) fn forget(&mut self, peer: &str) {
        self.peers.remove(peer);
        self.failures.remove(peer);
    }

    /// Lets all peers be compared again, because records expire by the hour. This also drops the
    /// entries of peers that have left.
    pub(super) fn begin_hour(&mut self) {
        self.in_vain.clear();
    }

    pub(super) fn is_idle(&self) -> bool {
        self.peers.is_empty() && self.running.is_none()
    }

    /// Returns the peers that have records which this node lacks, each with the reason.
    pub(super) fn lacking(&self, now: Instant) -> impl Iterator<Item = (&Arc<str>, &str)> {
        let long = self
            .running
            .iter()
            .filter(move |(_, since)| now >= *since + LONG_COMPARISON);
        self.failures
            .iter()
            .map(|(peer, why)| (peer, &**why))
            .chain(long.map(|(peer, _)| (peer, "the sync is still in progress")))
    }

    /// Whether this node has the replicated records of all peers that have sent their root hash,
    /// and has waited long enough for the other peers to do so.
    pub(super) fn is_settled(&self, now: Instant) -> bool {
        self.is_idle()
            && self
                .heard
                .is_some_and(|heard| now.saturating_duration_since(heard) >= ALL_PEERS_REPORT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::World;
    use real_world::RealWorld;

    #[test]
    fn a_peer_is_compared_until_that_brings_no_more_records() {
        let mut differing = DifferingPeers::default();
        let begun = RealWorld::new().now();
        let at = |seconds: u64| begun + Duration::from_secs(seconds);
        let peer = || Arc::<str>::from("b");
        assert!(!differing.is_settled(at(9)), "no peer has reported");

        differing.update(peer(), 1, 2, at(0));
        assert_eq!(
            differing.due(1, begun + UNDER_WAY / 2),
            None,
            "a batch may be under way"
        );
        assert!(!differing.is_settled(at(9)));

        differing.update(peer(), 1, 3, at(0));
        assert_eq!(
            differing.due(3, at(1)),
            None,
            "another peer has sent the same records"
        );

        differing.update(peer(), 1, 2, at(1));
        assert_eq!(
            (differing.due(1, at(2)), differing.due(1, at(2))),
            (Some((peer(), 2)), None)
        );

        differing.in_vain.insert(peer(), (1, 2));
        differing.update(peer(), 1, 2, at(3));
        assert!(differing.due(1, at(9)).is_none() && differing.is_settled(at(9)));

        for (ours, theirs) in [(1, 3), (4, 2)] {
            differing.update(peer(), ours, theirs, at(10));
            assert_eq!(
                differing.due(ours, at(20)),
                Some((peer(), theirs)),
                "one of the hashes has changed"
            );
        }
    }

    #[test]
    fn a_node_lacks_records_from_a_failed_or_refusing_comparison_until_one_succeeds() {
        let mut differing = DifferingPeers::default();
        let mut now = RealWorld::new().now();
        let compared = |refusal| {
            Ok(Compared {
                in_vain: Some((1, 2)),
                refusal,
            })
        };

        differing.update("b".into(), 1, 2, now);
        for (result, lacking) in [
            (Err("no reply".into()), 1),
            (compared(Some(RecordRefusal::Ahead)), 1),
            (compared(None), 0),
        ] {
            now += 2 * REFUSED_AGAIN;
            let (peer, told) = differing.due(1, now).expect("it is compared again");
            differing.compared(peer, told, result, now);
            assert_eq!(differing.lacking(now).count(), lacking);
        }

        assert!(differing.is_settled(now));
    }
}
