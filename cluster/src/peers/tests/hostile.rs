//! Tests that a malicious or faulty peer can harm only its own link, and uses a bounded amount of
//! resources.

use super::*;
use proto::{
    PeerClient,
    codec::RawFrame,
    frame::{self, Beat, FrameKind},
    limits::{ItemBody, ItemHeader, LimitItem, LimitMessage, LimitTerms, RegainedUsage},
};
use tokio::{io::AsyncWriteExt, sync::mpsc};
use tonic::{Streaming, transport::Channel};

/// A node with a valid certificate that violates the protocol.
struct Hostile {
    sender: mpsc::Sender<RawFrame>,
    incoming: Streaming<RawFrame>,
    _client: PeerClient<Channel>,
    _handle: closable_stream::StreamHandle,
}

impl Hostile {
    async fn link(host: &Arc<Host>, name: &str, to: SocketAddr) -> Self {
        let (client, handle) = connect(host, &InsecureAuthenticator::new(name, None), to).await;
        let (sender, frames) = mpsc::channel(4);
        let frames = futures_util::stream::unfold(frames, |mut frames| async {
            frames.recv().await.map(|sealed| (sealed, frames))
        });
        let incoming = client
            .clone()
            .link(frames)
            .await
            .expect("links are accepted")
            .into_inner();

        Self {
            sender,
            incoming,
            _client: client,
            _handle: handle,
        }
    }

    /// Sends raw bytes as one frame. Returns `false` once the peer has closed the stream.
    async fn bytes(&self, bytes: impl Into<Bytes>) -> bool {
        self.sender.send(RawFrame(bytes.into())).await.is_ok()
    }

    async fn frame(&self, frame: &Frame) -> bool {
        self.bytes(frame.encode().expect("it fits")).await
    }

    /// Returns all frames until the stream ends.
    async fn remaining_frames(&mut self) -> Vec<Frame> {
        let mut frames = Vec::new();
        while let Ok(Some(RawFrame(bytes))) = self.incoming.message().await {
            frames.push(frame::decode(&bytes).expect("nodes send valid frames"));
        }
        frames
    }

    /// Sets up a link without violating the protocol yet.
    async fn establish(host: &Arc<Host>, name: &str, to: &Node) -> Self {
        Self::establish_with(host, name, to, greeting(host, name)).await
    }

    async fn establish_with(host: &Arc<Host>, name: &str, to: &Node, hello: Frame) -> Self {
        let mut hostile = Self::link(host, name, to.address).await;
        hostile.frame(&hello).await;
        hostile
            .incoming
            .message()
            .await
            .expect("it says hello")
            .expect("it says hello");

        hostile
            .frame(&Frame::Beat(Beat {
                sent: 1,
                ..Beat::default()
            }))
            .await;
        until("linked", || to.linked().contains(&name.to_owned())).await;

        hostile
    }
}

async fn connect(
    host: &Arc<Host>,
    authenticator: &InsecureAuthenticator,
    to: SocketAddr,
) -> (PeerClient<Channel>, closable_stream::StreamHandle) {
    let (stream, _) = authenticator
        .connect(host.connect(to).await.expect("it listens"))
        .await
        .expect("it answers");
    let (closable, handle) = closable_stream::ClosableStream::new(stream);
    let endpoint = tonic::transport::Endpoint::from_static("http://peer");
    let channel = endpoint
        .connect_with_connector(closable_stream::SingleConnector::new(closable))
        .await
        .expect("it speaks HTTP/2");
    (PeerClient::new(channel), handle)
}

fn greeting(host: &Arc<Host>, name: &str) -> Frame {
    Frame::Hello(hello::greeting(&me(name, host.address()), "a", 1))
}

fn reason(frames: &[Frame]) -> Option<Reason> {
    frames.iter().find_map(|frame| {
        if let Frame::Refusal(refusal) = frame {
            Some(refusal.reason())
        } else {
            None
        }
    })
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_does_not_send_a_hello_first_is_refused() {
    let net = Net::default();
    let (host, a) = (net.host(6), Node::start(&net.host(1), "a").await);
    for frame in [gossip("first"), Frame::Leave, Frame::Beat(Beat::default())] {
        let mut hostile = Hostile::link(&host, "h", a.address).await;
        hostile.frame(&frame).await;
        assert_eq!(
            reason(&hostile.remaining_frames().await),
            Some(Reason::Malformed),
            "{frame:?}"
        );
    }

    assert_eq!(a.heard.refusals().len(), 3);
    assert!(
        a.heard
            .events()
            .iter()
            .all(|event| matches!(event, Event::Refused(_))),
        "nothing of it was let through"
    );
}

#[tokio::test(start_paused = true)]
async fn malformed_frames_end_only_their_own_link() {
    let oversized = vec![0; frame::BYTES_MAX + 1];
    let beat = Frame::Beat(Beat::default()).encode().expect("it fits");
    for (what, bytes) in [
        ("no envelope", Bytes::from_static(b"GET")),
        ("another layout", Bytes::from_static(&[9, 0, 4, 0])),
        ("empty", Bytes::new()),
        ("half a beat", beat.slice(..20)),
        (
            "a ring that is none",
            Bytes::from_static(&[1, 0, 3, 0, 7, 7]),
        ),
        ("larger than a frame", Bytes::from(oversized)),
    ] {
        let net = Net::default();
        let (host, a) = (net.host(6), Node::start(&net.host(1), "a").await);
        let b = Node::start(&net.host(2), "b").await;
        a.aim(&[&b]);
        until("linked", || a.is_linked(&b)).await;
        let mut hostile = Hostile::establish(&host, "h", &a).await;
        hostile.bytes(bytes.clone()).await;
        let last = hostile.remaining_frames().await;

        // tonic ends the stream by itself if a message is too long.
        assert!(
            what == "larger than a frame" || reason(&last) == Some(Reason::Malformed),
            "{what}: {last:?}"
        );

        until("lost", || !a.linked().contains(&"h".to_owned())).await;
        assert!(
            matches!(a.heard.losses()[..], [LinkEndReason::Malformed(_)]),
            "{what}: {:?}",
            a.heard.losses()
        );
        assert_eq!(a.peers.counts().malformed.load(Relaxed), 1, "{what}");
        assert!(a.peers.is_peer_alive("b"), "other links are not affected");

        // The same before the hello.
        let mut hostile = Hostile::link(&host, "h", a.address).await;
        hostile.bytes(bytes).await;
        hostile.remaining_frames().await;
        assert_eq!(a.peers.counts().malformed.load(Relaxed), 2, "{what}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_second_hello_ends_the_link() {
    let net = Net::default();
    let (host, a) = (net.host(6), Node::start(&net.host(1), "a").await);
    let mut hostile = Hostile::establish(&host, "h", &a).await;
    let Frame::Hello(first) = greeting(&host, "h") else {
        unreachable!("it is one")
    };

    hostile
        .frame(&Frame::Hello(proto::Hello {
            generation: 99,
            ..first
        }))
        .await;
    assert_eq!(
        reason(&hostile.remaining_frames().await),
        Some(Reason::Malformed)
    );
    assert_eq!(
        a.heard.losses(),
        [LinkEndReason::UnexpectedFrame(FrameKind::Hello)]
    );
}

#[tokio::test(start_paused = true)]
async fn a_replayed_hello_replaces_no_link() {
    let net = Net::default();
    let (host, a) = (net.host(6), Node::start(&net.host(1), "a").await);
    let _hostile = Hostile::establish(&host, "h", &a).await;

    // On a connection with the same name it is a duplicate as long as the first link is alive.
    let mut replayed = Hostile::link(&host, "h", a.address).await;
    replayed.frame(&greeting(&host, "h")).await;
    assert_eq!(
        reason(&replayed.remaining_frames().await),
        Some(Reason::Duplicate)
    );

    // On a connection with another name it does not match the certificate.
    let mut stolen = Hostile::link(&host, "other", a.address).await;
    stolen.frame(&greeting(&host, "h")).await;
    assert_eq!(reason(&stolen.remaining_frames().await), Some(Reason::Name));

    // A hello of an earlier generation is refused.
    let mut stale = Hostile::link(&host, "h", a.address).await;
    let Frame::Hello(first) = greeting(&host, "h") else {
        unreachable!("it is one")
    };

    stale
        .frame(&Frame::Hello(proto::Hello {
            generation: 0,
            dial: 9,
            ..first
        }))
        .await;
    assert_eq!(
        reason(&stale.remaining_frames().await),
        Some(Reason::Generation)
    );

    // Two peers cannot have the same address.
    let mut squatter = Hostile::link(&host, "squatter", a.address).await;
    squatter.frame(&greeting(&host, "squatter")).await;
    assert_eq!(
        reason(&squatter.remaining_frames().await),
        Some(Reason::Address)
    );
    assert!(a.heard.losses().is_empty(), "{:?}", a.heard.losses());
    assert_eq!(a.linked(), ["h"]);
}

#[tokio::test(start_paused = true)]
async fn kinds_of_a_later_release_are_skipped_and_counted() {
    let net = Net::default();
    let (host, a) = (net.host(6), Node::start(&net.host(1), "a").await);
    let hostile = Hostile::establish(&host, "h", &a).await;
    for kind in [99, 700, u16::MAX] {
        hostile.frame(&Frame::Unknown { kind, size: 40 }).await;
    }

    hostile.frame(&gossip("after")).await;
    until("heard", || {
        a.heard
            .events()
            .contains(&Event::Frame("h".into(), gossip("after")))
    })
    .await;
    assert_eq!(a.peers.counts().skipped.load(Relaxed), 3);
}

#[tokio::test(start_paused = true)]
async fn a_peer_gets_only_the_limit_items_of_its_protocol() {
    let header = ItemHeader {
        key: 1,
        check: 2,
        limit: 3,
        number: 4,
    };
    let terms = LimitTerms {
        rate: 1.0,
        burst: 10.0,
    };
    let usage = RegainedUsage {
        tokens: 2.0,
        age: 5.0,
    };
    let items = [
        ItemBody::LevelHint(1.0),
        ItemBody::RegainedUsage(terms, usage),
    ]
    .map(|body| LimitItem { header, body });
    let message = |items: &[LimitItem]| {
        Frame::Limits(LimitMessage {
            items: items.to_vec(),
            ..LimitMessage::default()
        })
    };

    for (protocols, readable) in [((1, 2), &items[..1]), ((2, 3), &items[..])] {
        let net = Net::default();
        let (host, a) = (net.host(6), Node::start(&net.host(1), "a").await);
        let mut hello = hello::greeting(&me("h", host.address()), "a", 1);
        (hello.protocol_min, hello.protocol_max) = protocols;
        let mut peer = Hostile::establish_with(&host, "h", &a, Frame::Hello(hello)).await;

        assert!(a.peers.send_to_node("h", message(&items)));
        let mut frames = peer.remaining_frames().await;
        frames.retain(|frame| matches!(frame, Frame::Limits(_)));
        assert_eq!(frames, [message(readable)], "{protocols:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn forged_beats_are_ignored() {
    let net = Net::default();
    let (host, a) = (net.host(6), Node::start(&net.host(1), "a").await);
    let hostile = Hostile::establish(&host, "h", &a).await;
    for (echo, echo_delay) in [(u64::MAX, 0), (1, u64::MAX), (u64::MAX, u64::MAX)] {
        hostile
            .frame(&Frame::Beat(Beat {
                sent: u64::MAX,
                echo,
                echo_delay,
                wall_time: u64::MAX,
            }))
            .await;
    }

    until("counted", || {
        a.peers.counts().implausible_beats.load(Relaxed) == 3
    })
    .await;

    let link = &a.peers.links()[0];
    assert_eq!((link.round_trip, link.offset_micros), (None, None));
}

#[tokio::test(start_paused = true)]
async fn a_flood_is_read_at_the_rate_of_one_peer_and_delays_no_other() {
    // HTTP/2 itself closes a connection with too many unread small frames.
    for (size, stays) in [(1_000, true), (10, false)] {
        let net = Net::default();
        let (host, a, b) = (
            net.host(6),
            Node::start(&net.host(1), "a").await,
            Node::start(&net.host(2), "b").await,
        );
        a.aim(&[&b]);
        until("linked", || a.is_linked(&b) && b.is_linked(&a)).await;

        let hostile = Hostile::establish(&host, "h", &a).await;
        let frame = Frame::Gossip {
            ring: Ring::World,
            bytes: vec![b'x'; size].into(),
        };
        let flood = tokio::spawn(async move { while hostile.frame(&frame).await {} });
        sleep(Duration::from_secs(10)).await;

        let heard = a
            .heard
            .events()
            .iter()
            .filter(|event| matches!(event, Event::Frame(from, _) if from == "h"))
            .count();
        assert!(
            (5_000..=22_001).contains(&heard),
            "{heard} frames in ten seconds, where 2,000 a second and a burst are let through"
        );
        assert!(a.peers.counts().throttled.load(Relaxed) > 0);
        assert_eq!(
            a.linked().contains(&"h".to_owned()),
            stays,
            "{:?}",
            a.heard.losses()
        );
        assert!(a.peers.is_peer_alive("b") && b.peers.is_peer_alive("a"));
        assert!(b.peers.send_to_address(a.address, gossip("still here")));

        until("heard", || {
            a.heard
                .events()
                .contains(&Event::Frame("b".into(), gossip("still here")))
        })
        .await;
        flood.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_reads_nothing_costs_an_outbox_and_is_lost() {
    let net = Net::default();
    let (host, a) = (net.host(6), Node::start(&net.host(1), "a").await);
    let hostile = Hostile::establish(&host, "h", &a).await;
    let large = Frame::Gossip {
        ring: Ring::Region,
        bytes: vec![7; 200_000].into(),
    };

    let beats = tokio::spawn(async move {
        while hostile
            .frame(&Frame::Beat(Beat {
                sent: 1,
                ..Beat::default()
            }))
            .await
        {
            sleep(Duration::from_millis(200)).await;
        }
    });

    for _ in 0..40 {
        a.peers.send_to_node("h", large.clone());
        sleep(Duration::from_millis(100)).await;
    }

    assert!(
        a.peers.counts().dropped.load(Relaxed) > 20,
        "what is newer has overtaken it"
    );

    until("lost", || a.linked().is_empty()).await;
    assert_eq!(a.heard.losses(), [LinkEndReason::Stuck]);
    beats.abort();
}

#[tokio::test(start_paused = true)]
async fn an_unfinished_handshake_is_closed_in_time() {
    let net = Net::default();
    let (host, a) = (net.host(6), Node::start(&net.host(1), "a").await);
    let named = || b"shoal h\n".to_vec();
    for (what, bytes, slowest) in [
        ("says nothing", vec![], 5),
        ("says half of its name", b"shoa".to_vec(), 5),
        ("says its name and nothing more", named(), 20),
        (
            "says its name and half of what HTTP/2 begins with",
            [named(), b"PRI * HTT".to_vec()].concat(),
            20,
        ),
        (
            "says its name and garbage",
            [named(), vec![0xff; 300]].concat(),
            20,
        ),
        ("has no name and asks for nothing", b"shoal\n".to_vec(), 20),
    ] {
        let mut stream = host.connect(a.address).await.expect("it listens");
        stream.write_all(&bytes).await.expect("the pipe is open");
        let closed = tokio::time::timeout(Duration::from_secs(slowest + 1), async {
            let mut sink = tokio::io::sink();
            let _ = tokio::io::copy(&mut stream, &mut sink).await;
        });
        closed
            .await
            .unwrap_or_else(|_| panic!("a connection that {what} is still open after {slowest} s"));
    }

    let mut quiet = Hostile::link(&host, "h", a.address).await;
    assert!(
        quiet.remaining_frames().await.is_empty(),
        "a link without a hello is closed after five seconds"
    );

    // None of these connections is counted any more.
    let admitted = || format!("{:?}", a.peers.0.connection_limiter());
    until("no handshakes are left", || {
        admitted()
            == format!(
                "{:?}",
                ConnectionLimiter::new(PeerOptions::default().connection_limits)
            )
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn unauthenticated_connections_take_no_room_from_peers() {
    let net = Net::default();
    let (host, a, b) = (
        net.host(6),
        Node::start(&net.host(1), "a").await,
        Node::start(&net.host(2), "b").await,
    );
    let mut held = Vec::new();
    for _ in 0..200 {
        held.push(host.connect(a.address).await.expect("it listens"));
    }

    until("turned away", || {
        a.peers.counts().rejected_connections.load(Relaxed) == 136
    })
    .await;
    assert_eq!(
        a.heard
            .events()
            .iter()
            .filter(|event| **event == Event::Crowded)
            .count(),
        136,
        "the overload is reported"
    );

    b.aim(&[&a]);
    let linked = until("linked", || b.is_linked(&a)).await;
    assert!(linked < Duration::from_secs(1), "{linked:?}");

    // A node with a certificate also gets only a few connections.
    let mut known = Vec::new();
    for _ in 0..20 {
        let stream = net.host(8).connect(a.address).await.expect("it listens");
        let connected = InsecureAuthenticator::new("h", None).connect(stream).await;
        known.extend(connected.ok());
    }

    until("turned away", || {
        a.peers.counts().rejected_connections.load(Relaxed) == 136 + 12
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_joining_node_learns_that_the_cluster_is_busy() {
    let net = Net::default();
    let (host, a, stranger) = (
        net.host(6),
        Node::start(&net.host(1), "a").await,
        InsecureAuthenticator::anonymous(),
    );

    let mut held = Vec::new();
    for _ in 0..16 {
        held.push(
            stranger
                .connect(host.connect(a.address).await.expect("it listens"))
                .await
                .expect("it answers"),
        );
    }

    let why = enrol(&*host, &stranger, a.address, EnrolRequest::default())
        .await
        .err()
        .expect("there is no room");
    assert!(why.to_string().contains("it is busy"), "{why}");
    assert_eq!(
        a.heard.events(),
        [Event::Crowded],
        "the overload is reported"
    );
}

#[tokio::test(start_paused = true)]
async fn a_connection_carries_one_link() {
    let net = Net::default();
    let (host, a) = (net.host(6), Node::start(&net.host(1), "a").await);
    let hostile = Hostile::establish(&host, "h", &a).await;
    let second = hostile
        ._client
        .clone()
        .link(futures_util::stream::pending())
        .await;
    assert!(second.is_err());
    assert_eq!(a.linked(), ["h"]);
}

#[tokio::test(start_paused = true)]
async fn a_frame_that_is_cut_off_is_a_link_that_broke() {
    let net = Net::default();
    let (host, a) = (net.host(6), Node::start(&net.host(1), "a").await);
    let hostile = Hostile::establish(&host, "h", &a).await;
    hostile
        .frame(&Frame::Gossip {
            ring: Ring::World,
            bytes: vec![1; 200_000].into(),
        })
        .await;

    drop(hostile);
    until("lost", || a.linked().is_empty()).await;
    assert!(
        matches!(
            a.heard.losses()[..],
            [LinkEndReason::Closed | LinkEndReason::Broken(_)]
        ),
        "{:?}",
        a.heard.losses()
    );

    assert_eq!(
        a.heard
            .events()
            .iter()
            .filter(|event| matches!(event, Event::Frame(..)))
            .count(),
        0,
        "half a frame is none"
    );
}
