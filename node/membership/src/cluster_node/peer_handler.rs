//! Handles what peers send: frames, questions about members, and certificate requests. Also sends
//! gossip over the links.

use super::{
    ClusterNode, document_api, drain_requests, freshness, issuer_keys, keyring_survey,
    keyring_sync, log_orders, purge_messages, queue_commands, quota_fetch, rate_handover,
    record_search, record_sync, session_refreshes, suspect_endpoints, ticket_sync, usage_peers,
};
use crate::{
    enrolment::{CertificateRequest, EnrolRefusal, EnrolmentProof},
    member_api::MemberApiReply,
};
use api::NoAnswer;
use bytes::Bytes;
use cluster::{
    BoxFuture,
    gossip::{self, GossipDestination, GossipSender, GossipTransport, Membership},
    lock,
    log::LogLevel,
    offload,
    peer_authenticator::PeerIdentity,
    peers::{
        AskReply, AskRequest, EnrolReply, EnrolRequest, Exchange, Frame, LinkEndReason,
        LinkRefusal, PeerCallError, PeerHandler, PeerInfo, Reason, Refusal, Ring, Side, refusal,
    },
    replica::OldRevocation,
    topology::next_hops,
};
use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
};
use telemetry::request_id::RequestId;

/// The limit on hops of a request for another member. The longest way leads through the
/// representatives (members that connect regions) of this region, of one in between and of the
/// member's region, and then to the member.
pub(super) const HOPS: u32 = 4;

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
            lock(&cluster_node.exclusions).linked(&peer.node);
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
            .of_region(region)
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
        lock(&cluster_node.exclusions).refused(
            refused,
            cluster_node.node_name(),
            cluster_node.world.now(),
        );

        if refused.reason == Reason::Secrets
            || cluster_node.tls().is_some_and(|tls| tls.is_locked_out())
        {
            cluster_node.keyring_mismatch.notify_one();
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
                Some(cluster_node) => cluster_node.member_page(&from, ask).await,
                None => to_peer_reply(MemberApiReply::Unreachable {
                    why: "node is shutting down".into(),
                    gone: None,
                }),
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

    /// Answers a peer's request for an API path if it is addressed to this node, and otherwise
    /// forwards it towards the addressed member.
    async fn member_page(self: &Arc<Self>, from: &str, ask: AskRequest) -> AskReply {
        if ask.to.is_empty() && ask.path == keyring_sync::PAGE_PATH {
            return reply_with(self.answer_keyring_message(from, &ask.query));
        }
        if ask.to.is_empty() && ask.path == ticket_sync::PAGE_PATH {
            return reply_with(self.take_ticket_keys(from, &ask.query));
        }
        if *ask.to == *self.node_config.name {
            return self.own_page(ask).await;
        }

        let Some(hops_left) = ask.hops_left.min(HOPS).checked_sub(1) else {
            return to_peer_reply(MemberApiReply::Unreachable {
                why: "no route to the member".into(),
                gone: None,
            });
        };

        match self
            .forward_ask(
                Some(from),
                AskRequest {
                    hops_left,
                    ..ask.clone()
                },
            )
            .await
        {
            Ok(reply) => reply,
            Err(unreachable) => to_peer_reply(self.unreachable_reply(&ask.to, &unreachable)),
        }
    }

    /// Sends an API request towards a cluster member, over the nearest peer first, until one
    /// responds.
    pub(super) async fn forward_ask(
        &self,
        from: Option<&str>,
        ask: AskRequest,
    ) -> Result<AskReply, PeerCallError> {
        let view = self.gossip.view();
        let mut last = PeerCallError::Unknown;
        for next in next_hops(&view, &self.linked_peers(), &ask.to)
            .into_iter()
            .filter(|next| from != Some(&**next))
        {
            match self.peers.ask(&next, ask.clone()).await {
                // A node on the route has no route itself. Another one may have.
                Ok(reply)
                    if reply.status == u32::from(http::StatusCode::GATEWAY_TIMEOUT.as_u16())
                        && *next != *ask.to =>
                {
                    last = PeerCallError::Failed(format!(
                        "the member is unreachable, including via relay node {next}"
                    ));
                }
                Ok(reply) => return Ok(reply),
                Err(unreachable) => last = unreachable,
            }
        }

        Err(last)
    }

    async fn own_page(self: &Arc<Self>, ask: AskRequest) -> AskReply {
        let unreachable = |why: &str| {
            to_peer_reply(MemberApiReply::Unreachable {
                why: why.into(),
                gone: None,
            })
        };

        let Some(environment) = self.environment() else {
            return unreachable("node is starting");
        };

        if let Some(page) = ask.path.strip_prefix(record_sync::PAGE_PREFIX) {
            return reply_with(
                record_sync::page(&environment.records, &*self.world, page, &ask.query).await,
            );
        }

        if let Some(page) = ask.path.strip_prefix(document_api::PAGE_PREFIX) {
            let Some(pages) = environment.document_api.upgrade() else {
                return unreachable("node is shutting down");
            };
            return reply_with(pages.page(page.into(), ask.query).await);
        }

        if ask.path == record_sync::CONFIRMATION_PATH {
            return reply_with(
                self.confirmation_page(&environment.records, &ask.query)
                    .await,
            );
        }

        if ask.path == keyring_survey::PAGE_PATH {
            return reply_with(self.survey_page(&ask.query).await);
        }
        if ask.path == record_search::PAGE_PATH {
            return reply_with(record_search::page(self));
        }
        if ask.path == freshness::PAGE_PATH {
            return reply_with(freshness::page(self, &environment.records));
        }

        if ask.path == issuer_keys::PAGE_PATH {
            return reply_with(
                issuer_keys::page(&environment.snapshot, &*self.world, &ask.query).await,
            );
        }

        if ask.path == session_refreshes::PAGE_PATH {
            return reply_with(session_refreshes::page(environment, &ask.query).await);
        }
        if ask.path == purge_messages::PAGE_PATH {
            return reply_with(Some(self.purge_page(&ask.query).await));
        }

        if ask.path == super::charged_work::PAGE_PATH {
            return reply_with(super::charged_work::page(
                &environment.charged_work,
                &ask.query,
            ));
        }

        if ask.path == queue_commands::PAGE_PATH {
            return reply_with(queue_commands::page(&environment.queue_commands, &ask.query).await);
        }

        if ask.path == drain_requests::PAGE_PATH {
            return reply_with(
                drain_requests::page(&environment.drain_requests, &*self.world, &ask.query).await,
            );
        }

        if ask.path == log_orders::PAGE_PATH {
            return reply_with(log_orders::page(self.world.log(), &ask.query));
        }

        if ask.path == suspect_endpoints::PAGE_PATH {
            return reply_with(suspect_endpoints::page(environment, &ask.query));
        }

        if ask.path == usage_peers::PAGE_PATH {
            let Some(usage) = environment.usage.upgrade() else {
                return unreachable("node is shutting down");
            };
            return reply_with(usage.answer(&ask.query).await);
        }

        if ask.path == quota_fetch::PAGE_PATH {
            return reply_with(quota_fetch::page(self, &ask.query).await);
        }
        if ask.path == rate_handover::PAGE_PATH {
            return reply_with(rate_handover::page(self, &ask.query).await);
        }
        if ask.path == rate_handover::OFFER_PATH {
            return reply_with(self.accept_rate_offer(&ask.query).await);
        }

        let Some(pages) = environment.admin_api.upgrade() else {
            return unreachable("node is shutting down");
        };

        let request_id = RequestId::new(
            self.world.wall_time(),
            [self.world.random_u64(), self.world.random_u64()],
        );
        let response = pages.page(ask.path, ask.query, request_id).await;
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

    /// Builds the reply for a member that did not respond.
    pub(super) fn unreachable_reply(&self, name: &str, why: &PeerCallError) -> MemberApiReply {
        let view = self.operator_view();
        let gone = match view.members.get(name).map(|member| member.liveness) {
            Some(cluster::member::MemberLiveness::Gone { since }) => {
                Some(self.world.now().saturating_duration_since(since))
            }
            _ => None,
        };

        MemberApiReply::Unreachable {
            why: why.to_string(),
            gone,
        }
    }
}

/// Returns the body of a member's successful reply, or else why it has not answered.
pub(super) fn reply_body(reply: Result<AskReply, PeerCallError>) -> Result<Bytes, NoAnswer> {
    let reply = reply.map_err(|error| error.to_string())?;
    match reply.status {
        200 => Ok(reply.body),
        404 => Err(NoAnswer::OlderRelease),
        _ => Err(String::from_utf8_lossy(&reply.body).trim_end().into()),
    }
}

/// Builds the reply to a peer's internal API request from its response body. `None` becomes a 404.
fn reply_with(page: Option<Bytes>) -> AskReply {
    match page {
        Some(body) => AskReply {
            status: http::StatusCode::OK.as_u16().into(),
            content_type: String::new(),
            body,
        },
        None => AskReply {
            status: http::StatusCode::NOT_FOUND.as_u16().into(),
            ..AskReply::default()
        },
    }
}

fn to_peer_reply(reply: MemberApiReply) -> AskReply {
    match reply {
        MemberApiReply::Page {
            status,
            content_type,
            body,
        } => AskReply {
            status: status.into(),
            content_type,
            body,
        },
        MemberApiReply::Unreachable { why, gone } => {
            let gone = gone
                .map(|gone| format!("; last seen {}s ago", gone.as_secs()))
                .unwrap_or_default();
            AskReply {
                status: http::StatusCode::GATEWAY_TIMEOUT.as_u16().into(),
                content_type: "text/plain; charset=utf-8".into(),
                body: format!("{why}{gone}\n").into(),
            }
        }
    }
}
