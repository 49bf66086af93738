//! Decides whether the cluster has refused this node for good, and which other nodes it has
//! refused.
//!
//! Such a node gets no revocations, so it must not be ready. A later process may have its name, its
//! state may be older than the cluster's tombstones, or it may have other secrets.
//!
//! Nodes with different secrets refuse each other, and neither can know which has missed a
//! rotation. So the smaller side gives way, or the one that was started later. A node gives way
//! only to one that is ready, and only while the refusals go on, so one side always serves.

use crate::{
    member::{ClusterView, Member},
    peers::{LinkRefusal, Reason, Side},
};
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

/// Refusals count once they have gone on for this long. By then, both sides have noticed which
/// members they have lost.
const LASTING: Duration = Duration::from_secs(5);

/// Refusals are forgotten this long after the last one. A refused node dials about every ten
/// seconds.
const REMEMBERED_FOR: Duration = Duration::from_secs(30);

/// Refusals of further peers are ignored.
const PEERS_MAX: usize = 1_024;

/// The recent refusals between this node and authenticated peers.
#[derive(Default)]
pub struct Exclusions {
    refusals: BTreeMap<Arc<str>, RepeatedRefusal>,
    was_linked: bool,
    /// Whether this node has given way since its last new link. It must not take over when the
    /// others are restarted.
    has_given_way: bool,
}

struct RepeatedRefusal {
    latest: LinkRefusal,
    first_at: Instant,
    latest_at: Instant,
}

/// A running node with which this one will not link.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RefusedNode {
    pub name: Arc<str>,
    pub address: IpAddr,
    /// Whether another process has the same name.
    pub is_twin: bool,
    pub why: String,
}

impl Exclusions {
    pub fn refused(&mut self, refusal: &LinkRefusal, me: &str, now: Instant) {
        self.expire(now);

        // Without a name, the peer has not shown a certificate of this cluster.
        let Some(name) = &refusal.node else { return };
        if !(matches!(
            refusal.reason,
            Reason::Secrets | Reason::Generation | Reason::Outdated
        ) || refusal.reason == Reason::Name && **name == *me)
        {
            return;
        }

        let first_at = self
            .refusals
            .remove(name)
            .map_or(now, |known| known.first_at);

        if self.refusals.len() < PEERS_MAX {
            self.refusals.insert(
                Arc::clone(name),
                RepeatedRefusal {
                    latest: refusal.clone(),
                    first_at,
                    latest_at: now,
                },
            );
        }
    }

    pub fn linked(&mut self, name: &str) {
        self.refusals.remove(name);
        self.was_linked = true;
        self.has_given_way = false;
    }

    /// Describes the side of this node while it is ready.
    pub fn side(&self, view: &ClusterView, has_links: bool) -> Side {
        if self.has_given_way {
            Side {
                members: 1,
                oldest: u64::MAX,
            }
        } else {
            side_of(view, has_links)
        }
    }

    pub fn expire(&mut self, now: Instant) {
        self.refusals
            .retain(|_, refusal| now < refusal.latest_at + REMEMBERED_FOR);
    }

    pub fn is_empty(&self) -> bool {
        self.refusals.is_empty()
    }

    /// Returns the refusal because of which this node must not be ready, if there is one.
    pub fn blocking_refusal(
        &mut self,
        view: &ClusterView,
        has_links: bool,
    ) -> Option<&LinkRefusal> {
        let own = self.side(view, has_links);

        // A peer cannot claim more members than this node has heard of.
        let known = view
            .members
            .values()
            .filter_map(Member::gone_since)
            .count()
            .max(self.refusals.len());

        let gives_way = |name: &Arc<str>, refusal: &LinkRefusal| {
            let is_separated = !has_links || !view.members.get(name).is_some_and(Member::is_alive);
            let is_outranked = |side: Side| {
                known >= own.members as usize
                    && (side.members, Reverse(side.oldest), name)
                        > (own.members, Reverse(own.oldest), &view.me)
            };

            match refusal.reason {
                Reason::Outdated => {
                    refusal.by_us && refusal.side.is_some_and(|side| side.members >= own.members)
                }
                Reason::Generation if refusal.by_us => false,
                Reason::Generation if !has_links => {
                    refusal.side.is_none_or(|side| side.members > 0)
                }
                Reason::Generation | Reason::Secrets => {
                    is_separated && refusal.side.is_some_and(is_outranked)
                }
                _ => false,
            }
        };

        let mut counted = self
            .refusals
            .iter()
            .filter(|(_, refusal)| refusal.is_lasting() || !self.was_linked);
        let found = counted.find(|(name, refusal)| gives_way(name, &refusal.latest));
        self.has_given_way |= found.is_some();

        found.map(|(_, refusal)| &refusal.latest)
    }

    /// Returns the nodes that run and get no changes from this one.
    pub fn for_others(&self, view: &ClusterView) -> Vec<RefusedNode> {
        let refused = |(name, RepeatedRefusal { latest, .. }): (&Arc<str>, &RepeatedRefusal)| {
            let is_twin = !matches!(latest.reason, Reason::Secrets | Reason::Outdated);
            let is_outside = if is_twin {
                latest.by_us || *name == view.me
            } else {
                !view.members.get(name).is_some_and(Member::is_alive)
            };

            is_outside.then(|| RefusedNode {
                name: Arc::clone(name),
                address: latest.address.ip(),
                is_twin,
                why: latest.message.clone(),
            })
        };

        self.refusals.iter().filter_map(refused).collect()
    }
}

impl RepeatedRefusal {
    fn is_lasting(&self) -> bool {
        self.latest_at >= self.first_at + LASTING
    }
}

/// Without links a node is alone, whatever its view still says.
fn side_of(view: &ClusterView, has_links: bool) -> Side {
    let members = || {
        view.alive()
            .filter(|member| has_links || member.name == view.me)
    };

    let oldest = members()
        .map(|member| member.generation)
        .min()
        .unwrap_or(u64::MAX);

    Side {
        members: u32::try_from(members().count().max(1)).unwrap_or(u32::MAX),
        oldest,
    }
}

#[cfg(test)]
mod tests;
