//! Tests of links between complete peers, on a network in memory.

mod hostile;
mod net;
mod one_way;

use super::*;
use crate::{BoxStream, lock, peer_authenticator::InsecureAuthenticator};
use bytes::Bytes;
use net::{Host, Net};
use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    task::JoinHandle,
    time::sleep,
};

/// The events that a node has received, in order.
#[derive(Default)]
struct Heard(Mutex<Vec<Event>>);

#[derive(Clone, PartialEq, Debug)]
enum Event {
    Linked(String),
    Lost(String, LinkEndReason),
    Frame(String, Frame),
    Refused(LinkRefusal),
    Crowded,
}

impl Heard {
    fn note(&self, event: Event) {
        lock(&self.0).push(event);
    }

    fn events(&self) -> Vec<Event> {
        lock(&self.0).clone()
    }

    fn refusals(&self) -> Vec<LinkRefusal> {
        let refused = |event| {
            if let Event::Refused(refused) = event {
                Some(refused)
            } else {
                None
            }
        };

        self.events().into_iter().filter_map(refused).collect()
    }

    fn losses(&self) -> Vec<LinkEndReason> {
        self.events()
            .into_iter()
            .filter_map(|event| {
                if let Event::Lost(_, why) = event {
                    Some(why)
                } else {
                    None
                }
            })
            .collect()
    }
}

impl PeerHandler for Heard {
    fn on_frame(&self, from: &PeerInfo, frame: Frame) {
        self.note(Event::Frame(from.node.to_string(), frame));
    }

    fn on_link_up(&self, peer: &PeerInfo) {
        self.note(Event::Linked(peer.node.to_string()));
    }

    fn region_addresses(&self, _: &str) -> Vec<SocketAddr> {
        Vec::new()
    }

    fn on_link_down(&self, peer: &PeerInfo, why: &LinkEndReason) {
        self.note(Event::Lost(peer.node.to_string(), why.clone()));
    }

    fn on_overload(&self) {
        self.note(Event::Crowded);
    }

    fn on_link_refused(&self, refused: &LinkRefusal) {
        self.note(Event::Refused(refused.clone()));
    }

    fn ask(&self, from: &PeerIdentity, ask: AskRequest) -> BoxFuture<'_, AskReply> {
        let body = format!("{} asked {} for {}", from.node, ask.to, ask.path);
        Box::pin(async move {
            if ask.path == "/never" {
                std::future::pending::<()>().await;
            }

            if ask.path == "/long" {
                return AskReply {
                    status: 200,
                    body: vec![7; 3 << 20].into(),
                    ..AskReply::default()
                };
            }

            AskReply {
                status: 200,
                content_type: "text/plain".into(),
                body: body.into(),
            }
        })
    }

    fn enrol(
        &self,
        from: Option<&PeerIdentity>,
        request: EnrolRequest,
    ) -> BoxFuture<'_, Result<EnrolReply, Refusal>> {
        let from = from.map(|identity| identity.node.to_string());
        Box::pin(async move {
            if request.token == "stale" {
                return Err(refusal(Reason::Token, "the token has expired"));
            }

            let chain = format!("{} through {from:?}", request.node);
            Ok(EnrolReply {
                chain,
                ..EnrolReply::default()
            })
        })
    }
}

/// One run of a node.
struct Node {
    peers: Peers,
    heard: Arc<Heard>,
    address: SocketAddr,
    tasks: Vec<JoinHandle<()>>,
}

impl Drop for Node {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

fn me(node: &str, address: SocketAddr) -> LocalPeer {
    LocalPeer {
        cluster: "shop".into(),
        node: node.into(),
        generation: 1,
        region: "eu".into(),
        zone: "eu-1".into(),
        address,
        keyring_fingerprint: KeyringFingerprint::new([7; 32]),
        accepted_fingerprints: Vec::new(),
        build: "0.1.0".into(),
    }
}

impl Node {
    async fn start(host: &Arc<Host>, name: &str) -> Self {
        Self::start_as(
            host,
            me(name, host.address()),
            InsecureAuthenticator::new(name, None),
            PeerOptions::default(),
        )
        .await
    }

    async fn start_as(
        host: &Arc<Host>,
        me: LocalPeer,
        authenticator: impl PeerAuthenticator,
        options: PeerOptions,
    ) -> Self {
        let (heard, address) = (Arc::new(Heard::default()), host.address());
        let world = Arc::clone(host) as Arc<dyn World>;
        let peers = Peers::new(
            world,
            Arc::new(authenticator),
            me,
            Arc::clone(&heard) as Arc<dyn PeerHandler>,
            options,
        );

        let listener = host.listen(address).await.expect("the address is free");
        let (serving, running) = (peers.clone(), peers.clone());
        let tasks = vec![
            tokio::spawn(async move { serving.serve(listener).await }),
            tokio::spawn(async move { running.run().await }),
        ];

        Self {
            peers,
            heard,
            address,
            tasks,
        }
    }

    fn target(&self) -> DialTarget {
        DialTarget {
            name: Arc::clone(&self.peers.me().node),
            address: self.address,
        }
    }

    fn aim(&self, at: &[&Self]) {
        self.peers
            .set_targets(at.iter().map(|node| node.target()).collect());
    }

    fn linked(&self) -> Vec<String> {
        self.peers
            .links()
            .iter()
            .map(|link| link.peer.node.to_string())
            .collect()
    }

    fn is_linked(&self, to: &Self) -> bool {
        self.linked().contains(&to.peers.me().node.to_string())
    }
}

/// Waits until the condition holds, for at most a minute of tokio's paused clock.
async fn until(what: &str, done: impl Fn() -> bool) -> Duration {
    for n in 0..6_000_u32 {
        if done() {
            return n * Duration::from_millis(10);
        }
        sleep(Duration::from_millis(10)).await;
    }

    panic!("after a minute still not: {what}");
}

fn gossip(text: &str) -> Frame {
    Frame::Gossip {
        ring: Ring::World,
        bytes: Bytes::from(text.to_owned()),
    }
}

#[tokio::test(start_paused = true)]
async fn two_nodes_that_want_each_other_have_one_link_and_hear_each_other() {
    let net = Net::default();
    let (a, b) = (
        Node::start(&net.host(1), "a").await,
        Node::start(&net.host_ahead(2, Duration::from_millis(300)), "b").await,
    );
    a.aim(&[&a, &b]);
    b.aim(&[&a, &b]);

    until("linked", || a.is_linked(&b) && b.is_linked(&a)).await;
    assert!(
        a.peers.send_to_address(b.address, gossip("to b"))
            && b.peers.send_to_node("a", gossip("to a"))
    );
    assert!(
        !a.peers.send_to_address(a.address, gossip("dropped"))
            && !a.peers.send_to_node("c", gossip("dropped"))
    );

    sleep(Duration::from_secs(3)).await;
    assert_eq!(
        a.heard.events(),
        [
            Event::Linked("b".into()),
            Event::Frame("b".into(), gossip("to a"))
        ]
    );
    assert_eq!(
        b.heard.events(),
        [
            Event::Linked("a".into()),
            Event::Frame("a".into(), gossip("to b"))
        ]
    );

    let [link] = &a.peers.links()[..] else {
        panic!("one link")
    };

    assert_eq!(
        (
            &*link.peer.node,
            &*link.peer.zone,
            link.peer.address,
            link.dialed_by_us
        ),
        ("b", "eu-1", b.address, true)
    );
    assert_eq!(
        (link.liveness, link.round_trip, link.offset_micros),
        (LinkLiveness::Alive, Some(Duration::ZERO), Some(300_000))
    );
    assert!(
        link.age >= Duration::from_secs(3) && link.silence <= Duration::from_millis(250),
        "{link:?}"
    );

    // A hello, a gossip message, and a beat every 250 ms.
    assert!(link.frames_in >= 14 && link.bytes_in > 36 * 12, "{link:?}");

    let counts = b.peers.counts();
    assert_eq!(counts.received.frames(FrameKind::Gossip), 1);
    assert_eq!(
        counts.received.bytes(FrameKind::Gossip),
        gossip("to b").size() as u64
    );
    assert_eq!(
        (
            counts.linked.load(Relaxed),
            counts.lost.load(Relaxed),
            counts.unfinished_handshakes.load(Relaxed)
        ),
        (1, 0, 0)
    );
    assert!(a.peers.is_peer_alive("b") && a.peers.failed_links().is_empty());
}

#[tokio::test(start_paused = true)]
async fn two_nodes_that_dial_at_the_same_moment_agree_on_one_link() {
    let net = Net::default();
    let (a, b) = (
        Node::start(&net.host(1), "a").await,
        Node::start(&net.host(2), "b").await,
    );

    // Seeds are dialed without waiting for the other side.
    a.peers.dial_seeds(vec![b.address]);
    b.peers.dial_seeds(vec![a.address]);
    until("linked", || a.is_linked(&b) && b.is_linked(&a)).await;
    sleep(Duration::from_secs(20)).await;

    let (at_a, at_b) = (a.peers.links(), b.peers.links());
    assert_eq!((at_a.len(), at_b.len()), (1, 1));
    assert!(
        at_a[0].dialed_by_us != at_b[0].dialed_by_us,
        "both see the same link"
    );
    assert_eq!(
        a.heard.events(),
        [Event::Linked("b".into())],
        "the second link is not visible"
    );
    assert_eq!(b.heard.events(), [Event::Linked("a".into())]);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_dials_another_region_is_introduced_to_its_own() {
    let net = Net::default();
    let eu = Node::start(&net.host(1), "eu").await;
    let mut us = Vec::new();
    for number in 2..=6 {
        let (host, name) = (net.host(number), format!("us-{number}"));
        let me = LocalPeer {
            region: "us".into(),
            ..me(&name, host.address())
        };
        let node = Node::start_as(
            &host,
            me,
            InsecureAuthenticator::new(name.as_str(), None),
            PeerOptions::default(),
        )
        .await;
        node.peers.dial_seeds(vec![eu.address]);

        let known = us.len().min(INTRODUCED_MAX);
        until("introduced", || node.linked().len() == 1 + known).await;
        us.push(node);
    }

    let neighbour = Node::start(&net.host(7), "eu-7").await;
    neighbour.peers.dial_seeds(vec![eu.address]);
    until("linked", || neighbour.is_linked(&eu)).await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(
        neighbour.linked(),
        ["eu"],
        "members of the own region are known by gossip"
    );
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_goes_silent_is_silent_after_a_second_lost_after_five_and_comes_back() {
    let net = Net::default();
    let (a, b) = (
        Node::start(&net.host(1), "a").await,
        Node::start(&net.host(2), "b").await,
    );
    a.aim(&[&b]);
    b.aim(&[&a]);
    until("linked", || a.is_linked(&b) && b.is_linked(&a)).await;
    sleep(Duration::from_secs(12)).await;
    net.cut(1, 2);
    net.cut(2, 1);

    let silent = until("silent", || !a.peers.is_peer_alive("b")).await;
    assert!(
        silent >= Duration::from_millis(700) && silent <= Duration::from_millis(1_050),
        "{silent:?}"
    );
    assert!(a.is_linked(&b), "silent is not lost");
    assert!(
        !a.peers.send_to_address(b.address, gossip("unheard"))
            && a.peers.send_to_node("b", Frame::Leave),
        "only gossip waits until it is heard again"
    );

    let lost = silent + until("lost", || !a.is_linked(&b) && !b.is_linked(&a)).await;
    assert!(
        lost >= Duration::from_millis(4_700) && lost <= Duration::from_millis(5_600),
        "{lost:?}"
    );
    assert_eq!(a.heard.losses(), [LinkEndReason::Silent]);

    sleep(Duration::from_secs(30)).await;
    let [unlinked] = &a.peers.failed_links()[..] else {
        panic!("one is missing")
    };

    assert_eq!(
        (
            unlinked.node.as_deref(),
            unlinked.address,
            unlinked.why.as_str()
        ),
        (
            Some("b"),
            b.address,
            "timed out waiting for the peer to respond"
        )
    );
    assert!(
        unlinked.attempts > 2 && unlinked.since > Duration::from_secs(20),
        "{unlinked:?}"
    );

    net.heal();

    // An attempt may take five seconds, and the longest wait between attempts is ten.
    let back = until("linked again", || a.is_linked(&b) && b.is_linked(&a)).await;
    assert!(back <= Duration::from_secs(15), "{back:?}");
    assert!(a.peers.failed_links().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_link_on_which_only_one_side_hears_the_other_ends_on_both() {
    let net = Net::default();
    let (a, b) = (
        Node::start(&net.host(1), "a").await,
        Node::start(&net.host(2), "b").await,
    );
    a.aim(&[&b]);
    until("linked", || a.is_linked(&b) && b.is_linked(&a)).await;
    net.cut(2, 1);

    let lost = until("lost by both", || !a.is_linked(&b) && !b.is_linked(&a)).await;
    assert!(lost <= Duration::from_secs(6), "{lost:?}");
    assert_eq!(a.heard.losses(), [LinkEndReason::Silent]);
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_starts_again_is_linked_again_at_once() {
    let net = Net::default();
    let (host, a) = (net.host(2), Node::start(&net.host(1), "a").await);
    let b = Node::start(&host, "b").await;
    a.aim(&[&b]);
    b.aim(&[&a]);

    until("linked", || a.is_linked(&b)).await;
    drop(b);
    until("lost", || a.linked().is_empty()).await;
    assert!(
        matches!(
            a.heard.losses()[..],
            [LinkEndReason::Closed | LinkEndReason::Broken(_)]
        ),
        "{:?}",
        a.heard.losses()
    );

    let b = Node::start_as(
        &host,
        LocalPeer {
            generation: 2,
            ..me("b", host.address())
        },
        InsecureAuthenticator::new("b", None),
        PeerOptions::default(),
    )
    .await;
    b.aim(&[&a]);

    let back = until("linked again", || a.is_linked(&b)).await;
    assert!(back < Duration::from_secs(1), "{back:?}");
    assert_eq!(a.peers.links()[0].peer.generation, 2);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_peer_replaces_its_old_link_before_that_is_silent() {
    let net = Net::default();
    let (host, a) = (net.host(2), Node::start(&net.host(1), "a").await);
    let b = Node::start(&host, "b").await;
    a.aim(&[&b]);
    until("linked", || a.is_linked(&b) && b.is_linked(&a)).await;

    // The node disappears without closing its connections.
    net.cut(2, 1);
    drop(b);
    sleep(Duration::from_millis(100)).await;
    net.heal();

    let b = Node::start_as(
        &host,
        LocalPeer {
            generation: 2,
            ..me("b", host.address())
        },
        InsecureAuthenticator::new("b", None),
        PeerOptions::default(),
    )
    .await;
    b.aim(&[&a]);

    let back = until("the new life", || {
        a.peers.links().iter().any(|link| link.peer.generation == 2)
    })
    .await;
    assert!(back <= Duration::from_secs(1), "{back:?}");

    sleep(Duration::from_secs(10)).await;
    assert!(a.is_linked(&b));

    let comings: Vec<_> = a
        .heard
        .events()
        .into_iter()
        .filter(|event| matches!(event, Event::Linked(_) | Event::Lost(..)))
        .collect();
    assert_eq!(
        comings.len(),
        3,
        "it was linked, lost, and linked: {comings:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn both_sides_of_a_refusal_see_the_same_reason() {
    type Change = fn(&mut LocalPeer);

    let changes: [(Reason, Change); 3] = [
        (Reason::Cluster, |me| me.cluster = "store".into()),
        (Reason::Secrets, |me| {
            me.keyring_fingerprint = KeyringFingerprint::new([9; 32])
        }),
        (Reason::Address, |me| {
            me.address = "0.0.0.0:7946".parse().expect("an address")
        }),
    ];
    for (reason, change) in changes {
        let net = Net::default();
        let (host, a) = (net.host(2), Node::start(&net.host(1), "a").await);
        let mut other = me("b", host.address());
        change(&mut other);

        let b = Node::start_as(
            &host,
            other,
            InsecureAuthenticator::new("b", None),
            PeerOptions::default(),
        )
        .await;
        b.aim(&[&a]);
        until("both have heard", || {
            !a.heard.refusals().is_empty() && !b.heard.refusals().is_empty()
        })
        .await;

        let (at_a, at_b) = (&a.heard.refusals()[0], &b.heard.refusals()[0]);
        assert_eq!((at_a.by_us, at_b.by_us), (true, false));
        assert_eq!((at_a.reason, &at_a.message), (reason, &at_b.message));
        assert_eq!(
            (at_a.node.as_deref(), at_b.node.as_deref()),
            (Some("b"), Some("a"))
        );
        assert!(a.linked().is_empty() && b.linked().is_empty());

        // The reason persists until an operator changes something, so attempts are rare.
        sleep(Duration::from_secs(60)).await;

        let (again, counted) = (
            a.heard.refusals().len(),
            a.peers.counts().refused.get(reason),
        );
        assert!(
            (6..=14).contains(&again) && counted == again as u64,
            "{again} times in a minute"
        );
        assert_eq!(b.peers.failed_links().len(), 1);
    }
}

/// An authenticator that rejects certificates: when it accepts, at once; when it connects, at the
/// first read, as with TLS 1.3.
struct Distrust;

impl PeerAuthenticator for Distrust {
    fn accept(&self, _: BoxStream) -> BoxFuture<'_, io::Result<(BoxStream, Option<PeerIdentity>)>> {
        Box::pin(async {
            Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the certificate of b has expired",
            ))
        })
    }

    fn connect(&self, _: BoxStream) -> BoxFuture<'_, io::Result<(BoxStream, PeerIdentity)>> {
        Box::pin(async {
            Ok((
                Box::new(Alert) as BoxStream,
                PeerIdentity {
                    node: "a".into(),
                    region: None,
                },
            ))
        })
    }
}

struct Alert;

impl AsyncRead for Alert {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        _: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Poll::Ready(Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "received an alert: certificate expired",
        )))
    }
}

impl AsyncWrite for Alert {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[tokio::test(start_paused = true)]
async fn a_rejected_certificate_is_reported_on_both_sides() {
    let net = Net::default();
    let (a_host, b_host) = (net.host(1), net.host(2));
    let a = Node::start_as(
        &a_host,
        me("a", a_host.address()),
        Distrust,
        PeerOptions::default(),
    )
    .await;

    let b = Node::start_as(
        &b_host,
        me("b", b_host.address()),
        Distrust,
        PeerOptions::default(),
    )
    .await;
    b.aim(&[&a]);
    until("refused", || !b.heard.refusals().is_empty()).await;

    let refused = &b.heard.refusals()[0];
    assert_eq!((refused.by_us, refused.reason), (false, Reason::Untrusted));
    assert_eq!(
        refused.to_string(),
        "refused by a at 192.0.2.1:7946: received an alert: certificate expired"
    );

    b_host.connect(a.address).await.expect("it listens");
    until("refused", || !a.heard.refusals().is_empty()).await;
    assert_eq!(
        (a.heard.refusals()[0].by_us, a.heard.refusals()[0].reason),
        (true, Reason::Untrusted)
    );

    let error = b
        .peers
        .ask("a", AskRequest::default())
        .await
        .expect_err("it may not");
    assert!(
        matches!(&error, PeerCallError::Refused(refusal) if refusal.reason() == Reason::Untrusted),
        "{error:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_at_the_address_of_another_is_refused() {
    let net = Net::default();
    let (a, c) = (
        Node::start(&net.host(1), "a").await,
        Node::start(&net.host(3), "c").await,
    );
    a.peers.set_targets(vec![DialTarget {
        name: "b".into(),
        address: c.address,
    }]);

    until("refused", || !a.heard.refusals().is_empty()).await;
    assert_eq!(
        a.heard.refusals()[0].to_string(),
        "refused c at 192.0.2.3:7946: expected node b at this address, found c"
    );
    assert!(a.linked().is_empty() && c.linked().is_empty());
}

#[tokio::test(start_paused = true)]
async fn active_secrets_may_differ_during_a_rotation() {
    let net = Net::default();
    let (a_host, b_host) = (net.host(1), net.host(2));
    let with = |name, host: &Arc<Host>, uses: u8, holds: u8| {
        let [keyring_fingerprint, also] =
            [uses, holds].map(|bits| KeyringFingerprint::new([bits; 32]));
        LocalPeer {
            keyring_fingerprint,
            accepted_fingerprints: vec![also],
            ..me(name, host.address())
        }
    };

    let a = Node::start_as(
        &a_host,
        with("a", &a_host, 1, 2),
        InsecureAuthenticator::new("a", None),
        PeerOptions::default(),
    )
    .await;

    let b = Node::start_as(
        &b_host,
        with("b", &b_host, 2, 1),
        InsecureAuthenticator::new("b", None),
        PeerOptions::default(),
    )
    .await;
    a.aim(&[&b]);
    until("linked", || a.is_linked(&b) && b.is_linked(&a)).await;
}

#[tokio::test(start_paused = true)]
async fn a_link_lasts_as_long_as_its_secrets_are_held() {
    let net = Net::default();
    let [a, b] = ["a", "b"].map(|name| (name, net.host(name.as_bytes()[0] - b'a' + 1)));
    let uses = |(name, host): &(&str, Arc<Host>), uses: u8, also: &[u8]| {
        let accepted_fingerprints = also
            .iter()
            .map(|bits| KeyringFingerprint::new([*bits; 32]))
            .collect();
        LocalPeer {
            keyring_fingerprint: KeyringFingerprint::new([uses; 32]),
            accepted_fingerprints,
            ..me(name, host.address())
        }
    };

    let start = async |one: &(&str, Arc<Host>)| {
        Node::start_as(
            &one.1,
            uses(one, 1, &[]),
            InsecureAuthenticator::new(one.0, None),
            PeerOptions::default(),
        )
        .await
    };

    let (one, two) = (start(&a).await, start(&b).await);
    one.aim(&[&two]);
    until("linked", || one.is_linked(&two) && two.is_linked(&one)).await;
    one.peers.set_local_peer(uses(&a, 2, &[1]));
    sleep(Duration::from_secs(5)).await;
    assert!(one.is_linked(&two), "what it was made by is held");

    one.peers.set_local_peer(uses(&a, 2, &[]));
    until("refused", || {
        one.heard
            .refusals()
            .iter()
            .any(|refused| refused.reason == Reason::Secrets)
    })
    .await;
    assert!(!one.is_linked(&two) && !two.is_linked(&one));
    assert_eq!(one.peers.failed_links()[0].refused, Some(Reason::Secrets));

    two.peers.set_local_peer(uses(&b, 2, &[]));
    until("linked again", || {
        one.is_linked(&two) && two.is_linked(&one)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn seeds_are_dialed_until_linked_and_again_when_no_link_is_left() {
    let net = Net::default();
    let (b_host, a) = (net.host(2), Node::start(&net.host(1), "a").await);
    let unused_address = net.host(9).address();
    a.peers
        .dial_seeds(vec![a.address, b_host.address(), unused_address]);
    sleep(Duration::from_secs(3)).await;

    let unlinked: Vec<SocketAddr> = a
        .peers
        .failed_links()
        .iter()
        .map(|unlinked| unlinked.address)
        .collect();
    assert_eq!(
        unlinked,
        [b_host.address(), unused_address],
        "a node does not miss itself"
    );

    let b = Node::start(&b_host, "b").await;
    let linked = until("linked", || a.is_linked(&b)).await;
    assert!(linked <= Duration::from_secs(10), "{linked:?}");

    drop(b);
    until("lost", || a.linked().is_empty()).await;
    let b = Node::start(&b_host, "b").await;
    until("linked again", || a.is_linked(&b)).await;
    assert!(a.heard.refusals().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_node_that_reaches_itself_under_another_address_stops_trying() {
    let net = Net::default();
    let (host, behind) = (net.host(1), net.host(7));
    let a = Node::start(&host, "a").await;
    let peers = a.peers.clone();
    let listener = host
        .listen(behind.address())
        .await
        .expect("the address is free");

    let serving = tokio::spawn(async move { peers.serve(listener).await });
    a.peers.dial_seeds(vec![behind.address()]);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(a.peers.counts().refused.get(Reason::Itself), 1);
    assert!(
        a.heard.events().is_empty() && a.peers.failed_links().is_empty(),
        "no operator has to act"
    );

    serving.abort();
}

#[tokio::test(start_paused = true)]
async fn an_unwanted_link_is_closed_by_the_node_that_dialed_it() {
    let net = Net::default();
    let (a, b, c) = (
        Node::start(&net.host(1), "a").await,
        Node::start(&net.host(2), "b").await,
        Node::start(&net.host(3), "c").await,
    );
    a.aim(&[&b, &c]);
    until("linked", || a.is_linked(&b) && a.is_linked(&c)).await;
    a.aim(&[&c]);

    let closed = until("closed", || !a.is_linked(&b) && !b.is_linked(&a)).await;
    assert!(
        closed >= Duration::from_secs(30) && closed <= Duration::from_secs(33),
        "{closed:?}"
    );
    assert_eq!(a.heard.losses(), [LinkEndReason::Unwanted]);

    sleep(Duration::from_secs(60)).await;
    assert_eq!((a.linked(), b.linked()), (vec!["c".to_owned()], vec![]));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_leaves_announces_it() {
    let net = Net::default();
    let (a, b) = (
        Node::start(&net.host(1), "a").await,
        Node::start(&net.host(2), "b").await,
    );
    a.aim(&[&b]);
    until("linked", || b.is_linked(&a)).await;
    a.peers.leave();

    sleep(Duration::from_millis(100)).await;
    drop(a);
    until("lost", || b.linked().is_empty()).await;
    assert_eq!(
        b.heard.events()[1..],
        [
            Event::Frame("a".into(), Frame::Leave),
            Event::Lost("a".into(), LinkEndReason::Left)
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn requests_work_in_both_directions_of_a_link() {
    let net = Net::default();
    let (a, b) = (
        Node::start(&net.host(1), "a").await,
        Node::start(&net.host(2), "b").await,
    );
    a.aim(&[&b]);
    until("linked", || a.is_linked(&b) && b.is_linked(&a)).await;

    let ask = |to: &str, path: &str| AskRequest {
        to: to.into(),
        path: path.into(),
        query: String::new(),
        hops_left: 1,
    };

    let there = a
        .peers
        .ask("b", ask("c", "/v1/actors"))
        .await
        .expect("b answers");

    let back = b
        .peers
        .ask("a", ask("a", "/v1/actors"))
        .await
        .expect("a answers");
    assert_eq!(
        (&there.body[..], &back.body[..]),
        (
            &b"a asked c for /v1/actors"[..],
            &b"b asked a for /v1/actors"[..]
        )
    );
    assert_eq!(
        a.peers.ask("z", ask("z", "/")).await,
        Err(PeerCallError::Unknown)
    );

    let late = a
        .peers
        .ask("b", ask("b", "/never"))
        .await
        .expect_err("it never answers");
    assert!(
        matches!(late, PeerCallError::TimedOut | PeerCallError::Failed(_)),
        "{late:?}"
    );
    assert_eq!(a.linked(), ["b"], "the link has not suffered");

    let passed = b
        .peers
        .enrol(
            "a",
            EnrolRequest {
                node: "n".into(),
                ..EnrolRequest::default()
            },
        )
        .await
        .expect("a signs");
    assert_eq!(passed.chain, "n through Some(\"b\")");
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_certificate_may_only_enrol() {
    let net = Net::default();
    let a = Node::start(&net.host(1), "a").await;
    let (host, stranger) = (net.host(5), InsecureAuthenticator::anonymous());
    let request = |token: &str| EnrolRequest {
        token: token.into(),
        node: "n".into(),
        ..EnrolRequest::default()
    };

    let reply = enrol(&*host, &stranger, a.address, request("good"))
        .await
        .expect("it is signed");
    assert_eq!(reply.chain, "n through None");

    let refused = enrol(&*host, &stranger, a.address, request("stale"))
        .await
        .err()
        .expect("it is stale");
    assert_eq!(
        refused,
        PeerCallError::Refused(refusal(Reason::Token, "the token has expired"))
    );

    let b = Node::start_as(
        &net.host(2),
        me("b", net.host(2).address()),
        InsecureAuthenticator::anonymous(),
        PeerOptions::default(),
    )
    .await;
    b.aim(&[&a]);

    until("both have heard", || {
        !a.heard.refusals().is_empty() && !b.heard.refusals().is_empty()
    })
    .await;
    assert_eq!(
        (a.heard.refusals()[0].reason, b.heard.refusals()[0].reason),
        (Reason::Anonymous, Reason::Anonymous)
    );

    let error = b
        .peers
        .ask("a", AskRequest::default())
        .await
        .expect_err("it may not");
    assert!(
        matches!(&error, PeerCallError::Refused(refusal) if refusal.reason() == Reason::Anonymous),
        "{error:?}"
    );
    assert!(a.linked().is_empty() && b.linked().is_empty());
}

#[tokio::test(start_paused = true)]
async fn dropping_what_runs_the_links_leaves_nothing_behind() {
    let net = Net::default();
    let before = tokio::runtime::Handle::current()
        .metrics()
        .num_alive_tasks();
    let (a, b) = (
        Node::start(&net.host(1), "a").await,
        Node::start(&net.host(2), "b").await,
    );
    a.aim(&[&b]);
    b.aim(&[&a]);
    until("linked", || a.is_linked(&b) && b.is_linked(&a)).await;

    let peers = a.peers.clone();
    drop((a, b));
    until("nothing runs", || {
        tokio::runtime::Handle::current()
            .metrics()
            .num_alive_tasks()
            == before
    })
    .await;
    assert!(peers.links().is_empty());
}
