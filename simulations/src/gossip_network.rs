//! A simulated network that runs only gossip, not whole nodes: many members in one process, without
//! sockets, on tokio's paused clock.
//!
//! Messages have a latency, which is higher between regions, and some are lost. A message between
//! regions needs a link. Only the links that `cluster::topology` asks for exist, so that gossip
//! cannot depend on any other. A member's only initial link is to a seed node in another region.

use crate::rng::SeededRng;
use bytes::Bytes;
use cluster::{
    gossip::{Gossip, GossipDestination, GossipSender, GossipTransport, Membership, RingScope},
    lock, topology,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    ops::RangeInclusive,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

/// How the simulated network treats messages.
#[derive(Clone, Debug)]
pub(crate) struct GossipNetworkOptions {
    /// One in this many messages is lost.
    pub(crate) lost_one_in: u64,
    /// Latency in microseconds, inside a region and between regions.
    pub(crate) near: RangeInclusive<u64>,
    pub(crate) far: RangeInclusive<u64>,
}

/// Most members that a peer introduces, the same as in the product.
const INTRODUCED_MAX: usize = 3;

/// The simulated network. Clones are the same network.
#[derive(Clone)]
pub(crate) struct GossipNetwork(Arc<NetworkShared>);

struct NetworkShared {
    state: Mutex<NetworkState>,
    posted: Notify,
    options: GossipNetworkOptions,
}

struct NetworkState {
    rng: SeededRng,
    number: u64,
    in_flight: BTreeMap<(Instant, u64), InFlightGossip>,
    members: BTreeMap<SocketAddr, NetworkMember>,
    cut: BTreeSet<(Arc<str>, Arc<str>)>,
    without_link: u64,
}

struct InFlightGossip {
    from: GossipSender,
    to: SocketAddr,
    ring: RingScope,
    bytes: Bytes,
}

struct NetworkMember {
    gossip: Arc<Gossip>,
    node: Arc<str>,
    region: Arc<str>,
    /// The peers that this member dials, computed for one version of its membership view.
    targets: BTreeSet<SocketAddr>,
    version: u64,
    seed: Option<SocketAddr>,
    /// Members of its own region that the seed introduced.
    introduced: Vec<SocketAddr>,
}

impl GossipNetwork {
    pub(crate) fn new(seed: u64, options: GossipNetworkOptions) -> Self {
        let state = NetworkState {
            rng: SeededRng::named(seed, "wire"),
            number: 0,
            in_flight: BTreeMap::new(),
            members: BTreeMap::new(),
            cut: BTreeSet::new(),
            without_link: 0,
        };

        Self(Arc::new(NetworkShared {
            state: Mutex::new(state),
            posted: Notify::new(),
            options,
        }))
    }

    /// The transport of the member with this address.
    pub(crate) fn transport(&self, sender: GossipSender) -> Arc<dyn GossipTransport> {
        Arc::new(MemberTransport {
            net: self.clone(),
            sender,
        })
    }

    /// Adds a member. `seed` is the address that it always dials.
    pub(crate) fn add_member(
        &self,
        sender: &GossipSender,
        gossip: Arc<Gossip>,
        seed: Option<SocketAddr>,
    ) {
        let node = Arc::clone(&sender.node);
        let region = Arc::clone(&sender.region);
        let mut state = self.state();
        let introduced = seed.map_or_else(Vec::new, |seed| state.introductions(seed, &region));
        let member = NetworkMember {
            gossip,
            node,
            region,
            targets: BTreeSet::new(),
            version: 0,
            seed,
            introduced,
        };
        state.members.insert(sender.address, member);
    }

    pub(crate) fn remove_member(&self, address: SocketAddr) {
        self.state().members.remove(&address);
    }

    /// Loses all messages between two regions, in both directions.
    pub(crate) fn cut(&self, one: &Arc<str>, other: &Arc<str>) {
        let mut state = self.state();
        state.cut.insert((Arc::clone(one), Arc::clone(other)));
        state.cut.insert((Arc::clone(other), Arc::clone(one)));
    }

    pub(crate) fn heal(&self) {
        self.state().cut.clear();
    }

    /// Tells each member which peers it has links to.
    pub(crate) fn announce_links(&self) {
        let mut announcements = Vec::new();
        {
            let mut state = self.state();
            let mut links: BTreeMap<SocketAddr, BTreeSet<SocketAddr>> = BTreeMap::new();
            let all: Vec<SocketAddr> = state.members.keys().copied().collect();
            for one in &all {
                for other in state
                    .link_targets(*one)
                    .into_iter()
                    .filter(|other| state.reaches(*one, *other))
                {
                    links.entry(*one).or_default().insert(other);
                    links.entry(other).or_default().insert(*one);
                }
            }

            for (address, links) in links {
                let peers = links.iter().filter_map(|other| state.members.get(other));
                let peers = peers
                    .map(|peer| (Arc::clone(&peer.node), Arc::clone(&peer.region)))
                    .collect();
                announcements.extend(
                    state
                        .members
                        .get(&address)
                        .map(|member| (Arc::clone(&member.gossip), peers)),
                );
            }
        }

        announcements
            .into_iter()
            .for_each(|(gossip, peers)| gossip.set_linked_peers(peers));
    }

    /// Number of messages that were dropped because there was no link.
    pub(crate) fn without_link(&self) -> u64 {
        self.state().without_link
    }

    /// Delivers messages for ever.
    pub(crate) async fn deliver_all(&self) {
        loop {
            let next = self.state().in_flight.keys().next().map(|(at, _)| *at);
            match next {
                None => self.0.posted.notified().await,
                Some(at) => {
                    tokio::select! {
                        biased;
                        () = sleep_until(at) => self.deliver(at),
                        () = self.0.posted.notified() => {}
                    }
                }
            }
        }
    }

    fn deliver(&self, until: Instant) {
        while let Some((sent, gossip)) = self.state().take(until) {
            if let Some(gossip) = gossip {
                gossip.receive(&sent.from, sent.ring, sent.bytes);
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, NetworkState> {
        lock(&self.0.state)
    }
}

impl NetworkState {
    /// The next message that is due before `until`, with its recipient if that exists and can be
    /// reached.
    fn take(&mut self, until: Instant) -> Option<(InFlightGossip, Option<Arc<Gossip>>)> {
        let first = self
            .in_flight
            .first_entry()
            .filter(|first| first.key().0 <= until)?;
        let sent = first.remove();
        let member = self.members.get(&sent.to);
        let reached = member.filter(|member| {
            !self
                .cut
                .contains(&(Arc::clone(&sent.from.region), Arc::clone(&member.region)))
        });
        let gossip = reached.map(|member| Arc::clone(&member.gossip));
        Some((sent, gossip))
    }

    /// Whether there is a link between the two, which either of them may have dialed.
    fn linked(&mut self, one: SocketAddr, other: SocketAddr) -> bool {
        self.wants(one, other) || self.wants(other, one)
    }

    fn wants(&mut self, one: SocketAddr, other: SocketAddr) -> bool {
        self.refresh_targets(one);
        self.members.get(&one).is_some_and(|member| {
            member.targets.contains(&other) || member.fixed_targets().any(|known| known == other)
        })
    }

    fn link_targets(&mut self, one: SocketAddr) -> Vec<SocketAddr> {
        self.refresh_targets(one);
        self.members
            .get(&one)
            .into_iter()
            .flat_map(|member| member.targets.iter().copied().chain(member.fixed_targets()))
            .collect()
    }

    /// Returns the members in `region` that a seed node introduces to a new member of that region.
    fn introductions(&mut self, seed: SocketAddr, region: &Arc<str>) -> Vec<SocketAddr> {
        if self
            .members
            .get(&seed)
            .is_none_or(|seed| seed.region == *region)
        {
            return Vec::new();
        }

        let of_region = self
            .members
            .iter()
            .filter(|(_, member)| member.region == *region);
        let of_region: Vec<SocketAddr> = of_region.map(|(address, _)| *address).collect();
        let view = self.members.get(&seed).map(|seed| seed.gossip.view());
        let seen: BTreeSet<SocketAddr> = view
            .iter()
            .flat_map(|view| {
                view.for_region(region)
                    .filter(|member| member.is_alive())
                    .map(|member| member.info.address)
            })
            .collect();

        let mut known: Vec<SocketAddr> = of_region
            .into_iter()
            .filter(|other| seen.contains(other) || self.linked(seed, *other))
            .collect();

        let mut introduced = Vec::new();
        while introduced.len() < INTRODUCED_MAX && !known.is_empty() {
            let place = self
                .rng
                .between(0..=u64::try_from(known.len() - 1).expect("few members"));
            introduced.push(known.swap_remove(usize::try_from(place).expect("few members")));
        }

        introduced
    }

    fn reaches(&self, one: SocketAddr, other: SocketAddr) -> bool {
        let (Some(one), Some(other)) = (self.members.get(&one), self.members.get(&other)) else {
            return false;
        };
        !self
            .cut
            .contains(&(Arc::clone(&one.region), Arc::clone(&other.region)))
    }

    fn refresh_targets(&mut self, one: SocketAddr) {
        let Some(member) = self.members.get_mut(&one) else {
            return;
        };

        let view = member.gossip.view();
        if member.version != view.version {
            member.version = view.version;
            member.targets = topology::link_targets(&view)
                .into_iter()
                .map(|target| target.address)
                .collect();
        }
    }

    /// A random linked member in the ring, for a message without a fixed recipient.
    fn random_recipient(&mut self, sender: &GossipSender, ring: RingScope) -> Option<SocketAddr> {
        let fits = |member: &NetworkMember| {
            (member.region == sender.region) == (ring == RingScope::Region)
        };

        let others = self
            .members
            .iter()
            .filter(|(address, member)| **address != sender.address && fits(member));
        let others: Vec<SocketAddr> = others.map(|(address, _)| *address).collect();
        let others: Vec<SocketAddr> = others
            .into_iter()
            .filter(|other| self.linked(sender.address, *other))
            .collect();

        let place = self
            .rng
            .between(0..=u64::try_from(others.len().max(1) - 1).expect("few members"));
        others
            .get(usize::try_from(place).expect("few members"))
            .copied()
    }
}

impl NetworkMember {
    /// The addresses that this member dials regardless of its membership view.
    fn fixed_targets(&self) -> impl Iterator<Item = SocketAddr> {
        self.introduced.iter().copied().chain(self.seed)
    }
}

struct MemberTransport {
    net: GossipNetwork,
    sender: GossipSender,
}

impl GossipTransport for MemberTransport {
    #[expect(
        clippy::disallowed_methods,
        reason = "the simulated network uses tokio's paused clock"
    )]
    fn send(&self, to: GossipDestination, ring: RingScope, bytes: Bytes) {
        let options = &self.net.0.options;
        let mut state = self.net.state();
        if !state.members.contains_key(&self.sender.address) {
            return;
        }

        let to = match to {
            GossipDestination::Member(to) => Some(to),
            GossipDestination::Anyone => state.random_recipient(&self.sender, ring),
        };

        let Some(to) = to else { return };
        let near = state
            .members
            .get(&to)
            .is_none_or(|member| member.region == self.sender.region);
        if !near && !state.linked(self.sender.address, to) {
            state.without_link += 1;
            return;
        }

        if state.rng.one_in(options.lost_one_in) {
            return;
        }

        let range = if near {
            options.near.clone()
        } else {
            options.far.clone()
        };

        let arrives = Instant::now() + Duration::from_micros(state.rng.between(range));
        state.number += 1;
        let number = state.number;
        state.in_flight.insert(
            (arrives, number),
            InFlightGossip {
                from: self.sender.clone(),
                to,
                ring,
                bytes,
            },
        );

        drop(state);
        self.net.0.posted.notify_one();
    }
}
