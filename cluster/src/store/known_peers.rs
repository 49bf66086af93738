//! Chooses which peers a node saves to disk, so that at least one of them is likely to be up after
//! an outage of the whole cluster.
//!
//! The peers seen last are kept, but not all from one zone: if a zone has more than its share, its
//! oldest peers are dropped first.

use serde::{Deserialize, Serialize};
use std::{cmp::Reverse, collections::BTreeMap, net::SocketAddr, sync::Arc};

pub const PEERS_MAX: usize = 64;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KnownPeer {
    pub name: Arc<str>,
    pub address: SocketAddr,
    pub region: Arc<str>,
    pub zone: Arc<str>,
    /// When the peer was last seen, in milliseconds since 1970.
    pub seen: u64,
    /// The peer's generation (the number of its run) when it was last seen.
    pub generation: u64,
    /// Whether the cluster no longer lists the peer. Its address is still worth dialing.
    pub is_former: bool,
    /// Whether the peer was lost while this node's side kept the majority. No share of a limit is
    /// reserved for it after a restart.
    pub is_presumed_dead: bool,
}

/// Merges the stored peers with the current ones, and returns those to keep, the last seen first.
pub fn select_peers(known: Vec<KnownPeer>, now: Vec<KnownPeer>) -> Vec<KnownPeer> {
    // Times from a clock that was ahead are limited to the current time.
    let latest = now.iter().map(|peer| peer.seen).max().unwrap_or(u64::MAX);
    let known = known.into_iter().map(|peer| KnownPeer {
        seen: peer.seen.min(latest),
        ..peer
    });
    let by_name: BTreeMap<Arc<str>, KnownPeer> = known
        .chain(now)
        .map(|peer| (peer.name.clone(), peer))
        .collect();

    let mut zones: BTreeMap<(Arc<str>, Arc<str>), Vec<KnownPeer>> = BTreeMap::new();
    for peer in by_name.into_values() {
        zones
            .entry((peer.region.clone(), peer.zone.clone()))
            .or_default()
            .push(peer);
    }

    let mut ranked = Vec::new();
    for peers in zones.values_mut() {
        peers.sort_by_key(|peer| Reverse(peer.seen));
        ranked.extend(peers.drain(..).enumerate());
    }

    // Takes the first peer of every zone, then the second of every zone, and so on.
    ranked.sort_by_key(|(rank, peer)| (*rank, Reverse(peer.seen)));
    ranked.truncate(PEERS_MAX);
    let mut kept: Vec<_> = ranked.into_iter().map(|(_, peer)| peer).collect();
    kept.sort_by(|a, b| b.seen.cmp(&a.seen).then_with(|| a.name.cmp(&b.name)));
    kept
}
