//! Handles what peers send: frames, questions about members, and certificate requests. Also sends
//! gossip over the links.

use super::{
    ClusterNode,
    charged_work::ChargedJob,
    document_api::DocumentCall,
    freshness::AgeQuery,
    issuer_keys::KeysQuery,
    keyring_survey::Question,
    keyring_sync::KeyringMessage,
    log_orders::LogLevelOrder,
    peer_call::{self, Callee, Declined, HOPS, unreachable_reply},
    purge_messages::PurgeConfirmation,
    quota_fetch::QuotaQuery,
    rate_handover::{RateOffer, RateQuery},
    record_search::StateQuery,
    record_sync::{RecordConfirmation, RecordQuery},
    suspect_endpoints::SuspectReport,
    ticket_sync::TicketKeyOffer,
    usage_peers::UsageQuery,
};
use crate::{
    enrolment::{CertificateRequest, EnrolRefusal, EnrolmentProof},
    member_api::MemberDrainRequest,
};
use bytes::Bytes;
use cluster::{
    BoxFuture,
    gossip::{self, GossipDestination, GossipSender, GossipTransport, Membership},
    log::LogLevel,
    offload,
    peer_authenticator::PeerIdentity,
    peers::{
        AskReply, AskRequest, EnrolReply, EnrolRequest, Exchange, Frame, LinkEndReason,
        LinkRefusal, PeerCallError, PeerHandler, PeerInfo, Reason, Refusal, Ring, Side, refusal,
    },
    replica::OldRevocation,
};
use live::auth::RefreshRequest;
use queues::QueueCommand;
use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
};
use telemetry::request_id::RequestId;

/// Most members that are asked whether they can sign a certificate.
const SIGNERS_ASKED_MAX: usize = 8;

pub(super) struct ClusterPeerHandler(pub(super) Weak<ClusterNode>);

impl PeerHandler for ClusterPeerHandler {
    fn on_frame(&self, from: &PeerInfo, frame: Frame) {
        let Some(cluster_node) = self.0.upgrade() else {
            return;
        };

        match frame {
            Frame::Gossip { ring, bytes } => {
                let sender = GossipSender {
                    node: from.node.clone(),
                    region: from.region.clone(),
                    address: from.address,
                };
                let ring = match ring {
                    Ring::Region => gossip::RingScope::Region,
                    Ring::World => gossip::RingScope::World,
                };
                cluster_node.gossip.receive(&sender, ring, bytes);
            }
            Frame::Leave => cluster_node.gossip.peer_left(&from.node, from.generation),
            Frame::Limits(message) => cluster_node.receive_limit_message(from, message),
            Frame::Load(bytes) => cluster_node.receive_load(from, &bytes),
            Frame::Slots(items) => cluster_node.receive_slots(from, items),
            Frame::Purges(bytes) => cluster_node.receive_purges(from, &bytes),
            Frame::Bans(bytes) => cluster_node.receive_bans(from, &bytes),
            Frame::Records { root, batch } => cluster_node.receive_batch(from, root, batch),
            // The link handles the other kinds of frames, and counts unknown ones.
            _ => {}
        }
    }

    fn on_link_up(&self, peer: &PeerInfo) {
        if let Some(cluster_node) = self.0.upgrade() {
            cluster_node.update_linked_peers();
            cluster_node.exclusions.refusals().linked(&peer.node);
            cluster_node.send_root(&peer.node);
            cluster_node.tell_purge_positions([&*peer.node]);
            cluster_node
                .environment()
                .inspect(|environment| environment.bans.changed.notify_one());
        }
    }

    fn region_addresses(&self, region: &str) -> Vec<SocketAddr> {
        let Some(cluster_node) = self.0.upgrade() else {
            return Vec::new();
        };

        cluster_node
            .gossip
            .view()
            .for_region(region)
            .filter(|member| member.is_alive())
            .map(|member| member.info.address)
            .collect()
    }

    fn on_link_down(&self, peer: &PeerInfo, why: &LinkEndReason) {
        let Some(cluster_node) = self.0.upgrade() else {
            return;
        };

        cluster_node.update_linked_peers();
        if let LinkEndReason::Malformed(why) = why {
            cluster_node.log(
                LogLevel::Warn,
                &format!("frames of {}", peer.node),
                &format!("received an invalid frame from {}: {why}", peer.node),
            );
        }
    }

    fn on_overload(&self) {
        let Some(cluster_node) = self.0.upgrade() else {
            return;
        };
        let line = "too many unauthenticated connections on the cluster port; dropping some, \
                    which may delay joins";
        cluster_node.log(LogLevel::Warn, "door", line);
    }

    fn on_link_refused(&self, refused: &LinkRefusal) {
        let Some(cluster_node) = self.0.upgrade() else {
            return;
        };
        cluster_node.exclusions.refusals().refused(
            refused,
            cluster_node.node_name(),
            cluster_node.world.now(),
        );

        if refused.reason == Reason::Secrets
            || cluster_node
                .identity
                .tls()
                .is_some_and(|tls| tls.is_locked_out())
        {
            cluster_node.identity.keyring_mismatch.notify_one();
        }

        let name = refused
            .node
            .as_deref()
            .map(|node| format!("{node} at "))
            .unwrap_or_default();

        let address = refused.address;
        let verb = if refused.by_us {
            "was rejected by this node"
        } else {
            "rejected this node"
        };
        let text = format!("{verb}: {}", refused.message);

        // Incoming connections have another source port each time, so that the port is not part of
        // the key.
        cluster_node.log_as(
            LogLevel::Warn,
            &format!("link {name}{} {verb}", address.ip()),
            &text,
            &format!("{name}{address} {text}"),
        );
    }

    fn side(&self) -> Option<Side> {
        self.0.upgrade().map(|cluster_node| cluster_node.side())
    }

    fn old_revocation(&self) -> Option<OldRevocation> {
        self.0.upgrade()?.environment()?.records.old_revocation()
    }

    fn check_state(&self, peer: &str, theirs: Option<OldRevocation>) -> Result<(), Refusal> {
        self.0.upgrade().map_or(Ok(()), |cluster_node| {
            cluster_node.check_state(peer, theirs)
        })
    }

    fn ask(&self, from: &PeerIdentity, ask: AskRequest) -> BoxFuture<'_, AskReply> {
        let cluster_node = self.0.upgrade();
        let from = from.node.clone();
        Box::pin(async move {
            match cluster_node {
                Some(cluster_node) => cluster_node.receive_request(&from, ask).await,
                None => Declined::Stopping.into(),
            }
        })
    }

    fn exchange(&self, from: &PeerIdentity, exchange: Exchange) -> BoxFuture<'static, ()> {
        match self.0.upgrade() {
            Some(cluster_node) => {
                Box::pin(cluster_node.answer_cache_question(from.node.clone(), exchange))
            }
            None => Box::pin(async {}),
        }
    }

    fn enrol(
        &self,
        from: Option<&PeerIdentity>,
        request: EnrolRequest,
    ) -> BoxFuture<'_, Result<EnrolReply, Refusal>> {
        let cluster_node = self.0.upgrade();
        let from = from.map(|identity| identity.node.clone());
        Box::pin(async move {
            match cluster_node {
                Some(cluster_node) => cluster_node.enrol(from, request).await,
                None => Err(refusal(Reason::Unable, "node is shutting down")),
            }
        })
    }
}

pub(super) struct LinkGossipTransport(pub(super) Weak<ClusterNode>);

impl GossipTransport for LinkGossipTransport {
    fn send(&self, to: GossipDestination, ring: gossip::RingScope, bytes: Bytes) {
        let Some(cluster_node) = self.0.upgrade() else {
            return;
        };

        let framed = match ring {
            gossip::RingScope::Region => Ring::Region,
            gossip::RingScope::World => Ring::World,
        };

        let address = match to {
            GossipDestination::Member(address) => Some(address),
            GossipDestination::Anyone => cluster_node.random_peer(ring),
        };

        if let Some(address) = address {
            // Without a link the message is lost, and later ones contain the same.
            let _ = cluster_node.peers.send_to_address(
                address,
                Frame::Gossip {
                    ring: framed,
                    bytes,
                },
            );
        }
    }
}

impl ClusterNode {
    /// Returns the address of a random linked peer for gossip: from this region if `ring` is the
    /// region's, otherwise from another region.
    fn random_peer(&self, ring: gossip::RingScope) -> Option<SocketAddr> {
        let mut peers: Vec<Arc<PeerInfo>> = self
            .peers
            .links()
            .into_iter()
            .map(|link| link.peer)
            .collect();
        peers.retain(|peer| {
            (peer.region == self.node_config.region) == (ring == gossip::RingScope::Region)
        });

        let at = usize::try_from(self.world.random_u64() % peers.len().max(1) as u64)
            .unwrap_or_default();
        peers.get(at).map(|peer| peer.address)
    }

    fn update_linked_peers(&self) {
        let links = self.peers.links();
        self.is_linked.store(!links.is_empty(), Relaxed);
        self.gossip.set_linked_peers(
            links
                .into_iter()
                .map(|link| (link.peer.node.clone(), link.peer.region.clone()))
                .collect(),
        );
    }

    pub(super) fn random_linked_peer(&self) -> Option<Arc<str>> {
        let links = self.peers.links();
        let at = usize::try_from(self.world.random_u64() % links.len().max(1) as u64).ok()?;
        links.get(at).map(|link| link.peer.node.clone())
    }

    pub(super) fn linked_peers(&self) -> BTreeSet<Arc<str>> {
        self.peers
            .links()
            .into_iter()
            .map(|link| link.peer.node.clone())
            .collect()
    }

    /// Answers a peer's request if it is for this node, and otherwise forwards it towards its member.
    async fn receive_request(&self, from: &str, ask: AskRequest) -> AskReply {
        let is_addressed_here = *ask.to == *self.node_config.name;
        if is_addressed_here && self.environment().is_none() {
            return Declined::Starting.into();
        }
        if (is_addressed_here || ask.to.is_empty())
            && let Some(reply) = answer_call(Callee { node: self, from }, &ask).await
        {
            return reply;
        }
        if is_addressed_here {
            return self.answer_admin_request(ask).await;
        }

        let Some(hops_left) = ask.hops_left.min(HOPS).checked_sub(1) else {
            return unreachable_reply("no route to the member");
        };

        let member = ask.to.clone();
        let relayed = self
            .relay(Some(from), AskRequest { hops_left, ..ask })
            .await;
        relayed.unwrap_or_else(|why| match self.gone_for(&member) {
            Some(gone) => unreachable_reply(&format!("{why}; last seen {}s ago", gone.as_secs())),
            None => unreachable_reply(&why.to_string()),
        })
    }

    async fn answer_admin_request(&self, ask: AskRequest) -> AskReply {
        let Some(pages) = self
            .environment()
            .and_then(|environment| environment.admin_api.upgrade())
        else {
            return Declined::Stopping.into();
        };

        let request_id = RequestId::new(
            self.world.wall_time(),
            [self.world.random_u64(), self.world.random_u64()],
        );
        let response = pages.handle(ask.path, ask.query, request_id).await;
        let content_type = response
            .headers()
            .get(http::header::CONTENT_TYPE)
            .and_then(|value| value.to_str().ok());

        AskReply {
            status: response.status().as_u16().into(),
            content_type: content_type.unwrap_or_default().to_string(),
            body: response.body().clone(),
        }
    }

    /// Certifies a new node, or forwards its request to a member that can.
    async fn enrol(
        self: Arc<Self>,
        from: Option<Arc<str>>,
        mut request: EnrolRequest,
    ) -> Result<EnrolReply, Refusal> {
        // The sender may be untrusted, and a high number would make all members forward the
        // request.
        request.hops_left = request.hops_left.min(super::certificate::HOPS);
        let certificate_request = CertificateRequest::from_wire(&request)?;

        // A forwarded request has the member that forwarded it as `from`, so only whether there is
        // a certificate can be checked here.
        if let (EnrolmentProof::Renewal { .. }, None) = (&certificate_request.proof, &from) {
            return Err(refusal(
                Reason::Anonymous,
                "certificate renewal requires a connection authenticated with the current \
                 certificate",
            ));
        }

        let enrolled = offload(&*self.world, {
            let cluster_node = self.clone();
            move || {
                let view = cluster_node.gossip.view();
                let alive = |name: &str| {
                    view.members
                        .get(name)
                        .is_some_and(|member| member.is_alive())
                };

                cluster_node.enrolment.enrol(
                    &certificate_request,
                    alive,
                    cluster_node.world.wall_time(),
                )
            }
        })
        .await;

        let grant = match enrolled {
            Ok(grant) => grant,
            Err(EnrolRefusal::NoSigner { .. }) if request.hops_left > 0 => {
                return self.forward_enrolment(from, request).await;
            }
            Err(no) => return Err(no.to_wire()),
        };

        let view = self.gossip.view();
        let peers = view
            .alive()
            .map(|member| member.info.address.to_string())
            .take(SIGNERS_ASKED_MAX * 8)
            .collect();

        Ok(grant.to_wire(&self.cluster_config.name, peers))
    }

    async fn forward_enrolment(
        &self,
        from: Option<Arc<str>>,
        request: EnrolRequest,
    ) -> Result<EnrolReply, Refusal> {
        let view = self.gossip.view();
        let mut candidates: Vec<Arc<str>> = self
            .linked_peers()
            .into_iter()
            .filter(|name| Some(name) != from.as_ref())
            .collect();

        let in_other_region = |name: &Arc<str>| {
            view.members
                .get(name)
                .is_none_or(|member| *member.info.region != *request.region)
        };
        candidates.sort_by_key(|name| (in_other_region(name), name.clone()));

        let mut last = refusal(
            Reason::Unable,
            format!(
                "no reachable member can sign certificates for region `{}`",
                request.region
            ),
        );

        for name in candidates.into_iter().take(SIGNERS_ASKED_MAX) {
            let passed = EnrolRequest {
                hops_left: request.hops_left - 1,
                ..request.clone()
            };
            match self.peers.enrol(&name, passed).await {
                Ok(reply) => return Ok(reply),
                Err(PeerCallError::Refused(no)) => match no.reason() {
                    // A member that has missed a rotation of the keys does not know a new token.
                    Reason::Token => last = no,
                    Reason::Unable => {
                        last = if last.reason() == Reason::Token {
                            last
                        } else {
                            no
                        }
                    }
                    _ => return Err(no),
                },
                // Another member may respond.
                Err(_) => {}
            }
        }

        Err(last)
    }

    /// Returns for how long a member has been unreachable, if the cluster lists it as gone.
    pub(super) fn gone_for(&self, name: &str) -> Option<std::time::Duration> {
        let since = self.operator_view().members.get(name)?.gone_since()?;
        Some(self.world.now().saturating_duration_since(since))
    }
}

/// Returns `None` if the request is none of the calls between members.
async fn answer_call(at: Callee<'_>, ask: &AskRequest) -> Option<AskReply> {
    macro_rules! try_each {
        ($($call:ty,)*) => {$(
            if peer_call::is_call::<$call>(ask) {
                return Some(peer_call::answer::<$call>(at, ask).await);
            }
        )*};
    }

    try_each!(
        AgeQuery,
        ChargedJob,
        DocumentCall,
        KeyringMessage,
        KeysQuery,
        LogLevelOrder,
        MemberDrainRequest,
        PurgeConfirmation,
        Question,
        QueueCommand,
        QuotaQuery,
        RateOffer,
        RateQuery,
        RecordConfirmation,
        RecordQuery,
        RefreshRequest,
        StateQuery,
        SuspectReport,
        TicketKeyOffer,
        UsageQuery,
    );
    None
}
