//! Sends, receives and forwards rate limit messages between nodes, and asks the node that owns a
//! rate limit key whether to admit a request.

use super::ClusterNode;
use actors::limiter::{
    ClusterHandle, DecidedBy, HOPS_MAX, LimitCheck, REPLY_WANTED, RemoteDecisions, RemoteVerdict,
};
use cluster::{
    backoff::Backoff,
    gossip::Membership,
    limits::{
        DecisionReply, ItemBody, ItemHeader, KeyReset, LimitItem, LimitKey, LimitMessage,
        MissedNodes, WindowStart,
    },
    lock,
    member::ClusterView,
    peers::{Frame, PeerInfo},
    topology::next_hops,
};
use config::StrictMode;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};
use tokio::{sync::oneshot, time::timeout};

/// How long the computed next hops for rate limit messages are cached. Links may fail without a
/// change of the membership.
const ROUTES_REUSED_FOR: Duration = Duration::from_millis(500);

/// How long the reset of a limit key waits for members to confirm it. It is sent again meanwhile,
/// first after `RESEND_INTERVAL`.
const CONFIRM_WAIT_MAX: Duration = Duration::from_secs(2);
const RESEND_INTERVAL: Duration = Duration::from_millis(300);
const CONFIRM_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// For each member, the peers through which a rate limit message for it can be sent, best first.
/// They are computed when needed, for one version of the membership.
#[derive(Default)]
struct MessageRoutes {
    view: u64,
    since: Option<Instant>,
    next: BTreeMap<Arc<str>, Vec<Arc<str>>>,
}

pub(super) struct LimitExchange {
    /// The cached next hops by which messages reach members of other regions.
    routes: Mutex<MessageRoutes>,
    remote_decisions: RemoteDecisions,
}

impl LimitExchange {
    pub(super) fn new(node: &config::NodeConfig) -> Self {
        Self {
            routes: Mutex::default(),
            remote_decisions: RemoteDecisions::new(node.name.clone(), node.region.clone()),
        }
    }
}

impl ClusterHandle for ClusterNode {
    fn view(&self) -> Arc<ClusterView> {
        self.gossip.view()
    }

    fn generation(&self) -> u64 {
        self.generation
    }

    fn remembered_nodes(&self) -> (usize, Instant) {
        (self.earlier_peers.count(), self.earlier_peers.loaded_at())
    }

    fn missed_nodes(&self) -> MissedNodes {
        if self.earlier_peers.count() == 0 {
            MissedNodes::default()
        } else {
            self.missed_members()
        }
    }

    fn is_linked(&self) -> bool {
        self.is_linked.load(Relaxed)
    }

    fn has_link_to(&self, member: &str) -> bool {
        self.peers.is_peer_alive(member)
    }

    fn send_message(&self, to: &Arc<str>, message: LimitMessage) {
        self.send_limit_message(to, message);
    }
}

/// The result of asking the cluster member that owns a rate limit key whether to admit a request.
pub enum RemoteDecisionResult {
    Decided(RemoteVerdict),
    /// This node owns the rate limit key, so no other member is asked.
    OwnedHere,
    /// The member that owns the rate limit key could not be asked.
    NoReply,
    /// That member has not replied in time, and may still charge the request.
    Late,
}

impl ClusterNode {
    /// Handles a rate limit message from a peer, or forwards it if it is addressed to another
    /// member.
    pub(super) fn receive_limit_message(&self, from: &PeerInfo, message: LimitMessage) {
        if !message.to.is_empty() && *message.to != *self.node_config.name {
            if let Some(hops_left) = message.hops_left.min(HOPS_MAX).checked_sub(1) {
                let to = Arc::from(message.to.as_str());
                self.forward_limit_message(
                    &to,
                    LimitMessage {
                        hops_left,
                        ..message
                    },
                    Some(&from.node),
                );
            }

            return;
        }

        let (sender, region) = if message.from.is_empty() || *message.from == *from.node {
            (from.node.clone(), from.region.clone())
        } else {
            let view = self.gossip.view();
            let Some(sender) = view.members.get(message.from.as_str()) else {
                return;
            };

            // While a neighbour's own link works, no other node may send messages in its name.
            if sender.info.region == self.node_config.region
                && self.peers.is_peer_alive(&sender.name)
            {
                return;
            }

            (sender.name.clone(), sender.info.region.clone())
        };

        let mut message = message;
        let replies = self.limit_exchange.remote_decisions.receive(
            &self.limiter,
            &sender,
            &mut message,
            self.world.now(),
        );
        if !replies.is_empty() {
            self.send_limit_message(
                &sender,
                self.limit_message(&sender, region != self.node_config.region, replies),
            );
        }

        if let Some(supervision) = self.supervision()
            && !message.items.is_empty()
        {
            supervision.shards.deliver(&sender, &region, message);
        }
    }

    /// Asks the member that owns a rate limit key whether to admit a request, and waits for the
    /// reply as long as the limit allows.
    pub async fn request_decision(
        &self,
        check: &LimitCheck<'_>,
        strict: StrictMode,
    ) -> RemoteDecisionResult {
        let limit_key = self.limiter.limit_key(check.policy, check.key);
        let time_to_full = self
            .limiter
            .time_to_full(check.key, self.world.now())
            .as_micros();
        let request = cluster::limits::DecisionRequest {
            cost: u32::try_from(check.cost).unwrap_or(u32::MAX),
            time_to_full_us: u64::try_from(time_to_full).unwrap_or(u64::MAX),
        };
        let (sender, receiver) = oneshot::channel();

        // The caller may have disconnected, and the request with it.
        let then = move |reply| _ = sender.send(reply);
        let (name, in_other_region, item) = match self.limit_exchange.remote_decisions.ask(
            &self.gossip.view(),
            limit_key,
            request,
            strict,
            then,
            self.world.now(),
        ) {
            DecidedBy::ThisNode => return RemoteDecisionResult::OwnedHere,
            DecidedBy::Unavailable => return RemoteDecisionResult::NoReply,
            DecidedBy::Owner {
                name,
                in_other_region,
                item,
            } => (name, in_other_region, item),
        };

        let message = self.limit_message(&name, in_other_region, vec![item]);
        if !self.send_limit_message(&name, message) {
            self.limit_exchange
                .remote_decisions
                .give_up(&item, self.world.now());
            return RemoteDecisionResult::NoReply;
        }

        match timeout(strict.wait, receiver).await.ok() {
            Some(Ok(DecisionReply {
                has_limit: true,
                granted,
                time_to_full_us: time_to_full,
                ..
            })) => RemoteDecisionResult::Decided(RemoteVerdict {
                granted,
                time_to_full: Duration::from_micros(time_to_full),
            }),
            Some(Ok(_)) => RemoteDecisionResult::OwnedHere,
            _ => {
                self.limit_exchange
                    .remote_decisions
                    .give_up(&item, self.world.now());
                RemoteDecisionResult::Late
            }
        }
    }

    /// Resets the usage of a rate limit key on all members, and waits for their confirmation.
    /// Returns the members that have not confirmed it.
    pub async fn reset_key(&self, limit_key: LimitKey, window_start: WindowStart) -> Vec<Arc<str>> {
        let LimitKey { key, check, limit } = limit_key;
        let header = ItemHeader {
            key,
            check,
            limit,
            number: REPLY_WANTED,
        };
        let until = self.world.now() + CONFIRM_WAIT_MAX;
        let item = LimitItem {
            header,
            body: ItemBody::KeyReset(KeyReset {
                stamp: window_start.0,
            }),
        };

        // This node first. Others take a reset as its word that it has applied it, and believe its
        // next report of the key.
        let own_name = &self.node_config.name;
        let own_until = self.world.now() + RESEND_INTERVAL;
        let message = self.limit_message(own_name, false, vec![item]);
        self.supervision().inspect(|supervision| {
            supervision
                .shards
                .deliver(own_name, &self.node_config.region, message)
        });

        while !self
            .limiter
            .has_confirmed_reset(&limit_key, window_start, own_name)
            && self.world.now() < own_until
        {
            tokio::time::sleep(CONFIRM_CHECK_INTERVAL).await;
        }

        let mut resend_at = self.world.now();
        let mut intervals = Backoff::new(RESEND_INTERVAL, CONFIRM_WAIT_MAX);
        loop {
            let view = self.gossip.view();
            let now = self.world.now();
            let missing: Vec<_> = view
                .alive()
                .filter(|member| {
                    !self
                        .limiter
                        .has_confirmed_reset(&limit_key, window_start, &member.name)
                })
                .collect();

            if missing.is_empty() || now >= until {
                return missing
                    .into_iter()
                    .map(|member| member.name.clone())
                    .collect();
            }

            if now >= resend_at {
                resend_at = now + intervals.next_delay();
                for member in missing {
                    let message = self.limit_message(
                        &member.name,
                        member.info.region != self.node_config.region,
                        vec![item],
                    );

                    if member.name == self.node_config.name {
                        self.supervision().inspect(|supervision| {
                            supervision.shards.deliver(
                                &member.name,
                                &self.node_config.region,
                                message,
                            )
                        });
                    } else {
                        // Lost messages are sent again. A member that cannot be reached gets the
                        // reset when it is back.
                        self.send_limit_message(&member.name, message);
                    }
                }
            }

            tokio::time::sleep(CONFIRM_CHECK_INTERVAL).await;
        }
    }

    /// Builds a message about rate limits for a member. One for another region names its sender and
    /// destination, because other nodes forward it.
    fn limit_message(
        &self,
        to: &Arc<str>,
        in_other_region: bool,
        items: Vec<LimitItem>,
    ) -> LimitMessage {
        let message = LimitMessage {
            incarnation: self.generation,
            items,
            ..LimitMessage::default()
        };

        if in_other_region {
            LimitMessage {
                hops_left: HOPS_MAX,
                from: self.node_config.name.to_string(),
                to: to.to_string(),
                ..message
            }
        } else {
            message
        }
    }

    /// Sends a message about limits to a member, and returns whether there is a route to it. Inside
    /// a region it goes through a third member only while the direct link does not work.
    fn send_limit_message(&self, to: &Arc<str>, message: LimitMessage) -> bool {
        if !message.to.is_empty() {
            return self.forward_limit_message(to, message, None);
        }
        if self.peers.is_peer_alive(to) {
            return self.peers.send_to_node(to, Frame::Limits(message));
        }

        let from = self.node_config.name.to_string();
        let mut relayed = LimitMessage {
            hops_left: HOPS_MAX,
            from,
            to: to.to_string(),
            ..message.clone()
        };

        // A silent link may still deliver. All items but requests for a decision may arrive twice.
        let is_queued = self.peers.send_to_node(to, Frame::Limits(message));
        relayed
            .items
            .retain(|item| !is_queued || !matches!(item.body, ItemBody::DecisionRequest(_)));
        let is_relayed = !relayed.items.is_empty() && self.forward_limit_message(to, relayed, None);
        is_queued || is_relayed
    }

    fn forward_limit_message(
        &self,
        to: &Arc<str>,
        message: LimitMessage,
        from: Option<&str>,
    ) -> bool {
        let routes = self.cached_next_hops(to);
        routes
            .iter()
            .find(|next| from != Some(&***next))
            .is_some_and(|next| self.peers.send_to_node(next, Frame::Limits(message)))
    }

    pub(super) fn cached_next_hops(&self, to: &Arc<str>) -> Vec<Arc<str>> {
        let view = self.gossip.view();
        let now = self.world.now();
        if !view.members.contains_key(to) {
            return Vec::new();
        }

        let mut routes = lock(&self.limit_exchange.routes);
        if routes.view != view.version
            || routes
                .since
                .is_none_or(|since| now >= since + ROUTES_REUSED_FOR)
        {
            *routes = MessageRoutes {
                view: view.version,
                since: Some(now),
                next: BTreeMap::new(),
            };
        }

        if let Some(known) = routes.next.get(to) {
            return known.clone();
        }

        let live_peers = self
            .linked_peers()
            .into_iter()
            .filter(|name| self.peers.is_peer_alive(name))
            .collect();
        let found = next_hops(&view, &live_peers, to);
        routes.next.insert(to.clone(), found.clone());

        found
    }
}
