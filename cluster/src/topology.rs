//! Decides which nodes keep links (long-lived connections) to each other, and which nodes represent
//! their region to other regions. There are no elections: every node computes both from its own
//! view of the cluster.
//!
//! Within a region each node is linked to every other. Between regions only representatives are
//! linked, up to three for each region, so that the number of links does not grow with the number
//! of nodes. Nodes with different views may choose different representatives for a while. This
//! causes a few extra links, and no missing ones.

use crate::{
    member::{ClusterView, Member, MemberLiveness, MemberSource, MemberState},
    stable_hash::stable_hash,
};
use std::{collections::BTreeSet, net::SocketAddr, sync::Arc};

mod next_hops;

pub use next_hops::next_hops;

/// How many members of a region act as its representatives, which keep the links to other regions.
/// A rolling restart may take two of them away at once.
pub const REPRESENTATIVES: usize = 3;

/// The maximum number of unresponsive members of its own region that a node dials. Each node dials
/// a different selection, and one connection is enough to end a partition.
const GONE_DIALED: usize = 16;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LinkTarget {
    pub name: Arc<str>,
    pub address: SocketAddr,
}

/// Returns the peers to which this node keeps links: all members of its region that have not left,
/// and, if it is a representative, the representatives of the other regions. Some members that are
/// gone are dialed too, because nothing else would end a partition.
pub fn link_targets(view: &ClusterView) -> Vec<LinkTarget> {
    let mut targets = BTreeSet::new();
    let target = |member: &Member| LinkTarget {
        name: Arc::clone(&member.name),
        address: member.info.address,
    };

    let wanted =
        |member: &&Member| member.name != view.me && member.liveness != MemberLiveness::Left;
    let (alive, gone): (Vec<&Member>, Vec<&Member>) = view
        .for_region(&view.region)
        .filter(wanted)
        .partition(|member| member.is_alive());
    targets.extend(alive.into_iter().map(target));
    targets.extend(recently_lost(&view.me, gone).map(target));

    if representatives(view, &view.region).contains(&view.me) {
        for region in view.regions.keys().filter(|region| **region != view.region) {
            let speakers = representatives(view, region);
            targets.extend(
                speakers
                    .iter()
                    .filter_map(|name| view.members.get(name))
                    .filter(wanted)
                    .map(target),
            );
        }
    }

    targets.into_iter().collect()
}

/// Selects up to `GONE_DIALED` of the most recently lost members for the node `me` to dial. The
/// selection differs between nodes.
fn recently_lost<'a>(me: &str, mut gone: Vec<&'a Member>) -> impl Iterator<Item = &'a Member> {
    gone.sort_by_key(|member| std::cmp::Reverse(member.gone_since()));
    gone.truncate(4 * GONE_DIALED);
    gone.sort_by_key(|member| score(me, &member.name));
    gone.into_iter().take(GONE_DIALED)
}

/// Returns the representatives of a region in order of preference. If no member of the region is
/// alive, these are chosen from those that are gone.
pub fn representatives(view: &ClusterView, region: &str) -> Vec<Arc<str>> {
    // In this node's own region only directly visible members count: the part behind a partition
    // chooses its own representatives.
    let here = |member: &&Member| *region != *view.region || member.source == MemberSource::Direct;
    let alive = view
        .for_region(region)
        .filter(|member| member.is_alive())
        .filter(here);
    let chosen = choose_representatives(region, alive);
    if !chosen.is_empty() {
        return chosen;
    }

    choose_representatives(
        region,
        view.for_region(region)
            .filter(|member| matches!(member.liveness, MemberLiveness::Gone { .. })),
    )
}

/// Chooses the members with the highest scores, from different zones if possible. Serving members
/// come before joining ones, and draining members last, so that a node in a rolling restart has
/// handed over before it stops.
pub fn choose_representatives<'a>(
    region: &str,
    members: impl Iterator<Item = &'a Member>,
) -> Vec<Arc<str>> {
    let readiness = |member: &Member| match member.info.state {
        MemberState::Serving => 0,
        MemberState::Joining => 1,
        MemberState::Draining => 2,
        MemberState::Left => 3,
    };

    let mut ranked: Vec<(u8, u64, &Member)> = members
        .map(|member| {
            (
                readiness(member),
                u64::MAX - score(region, &member.name),
                member,
            )
        })
        .filter(|(readiness, ..)| *readiness < 3)
        .collect();
    ranked.sort_by_key(|(readiness, score, member)| (*readiness, *score, &member.name));

    let mut chosen: Vec<&Member> = Vec::with_capacity(REPRESENTATIVES);

    // Zones are only spread among equally ready members: an additional zone is not worth a
    // representative that is about to stop.
    let mut rest = ranked;
    while chosen.len() < REPRESENTATIVES && !rest.is_empty() {
        let ready = rest[0].0;
        let elsewhere = |(readiness, _, member): &(u8, u64, &Member)| {
            *readiness == ready
                && !chosen
                    .iter()
                    .any(|chosen| chosen.info.zone == member.info.zone)
        };

        let next = rest.iter().position(elsewhere).unwrap_or(0);
        chosen.push(rest.remove(next).2);
    }

    chosen
        .into_iter()
        .map(|member| Arc::clone(&member.name))
        .collect()
}

/// Returns a member's score for rendezvous hashing. Each name has its own score in each region, so
/// that one member more or less changes at most one representative.
fn score(region: &str, name: &str) -> u64 {
    stable_hash(&[region.as_bytes(), b"/", name.as_bytes()])
}

#[cfg(test)]
mod tests;
