//! Targets for frames, protobuf messages, and the handshake before them.

use super::{
    super::meter::with_memory_count, FuzzTarget, InputStructure, ReadResult, TargetReader, ensure,
    is_one_line, poll_once,
};
use bytes::Bytes;
use cluster::{
    World,
    keyring::KeyringFingerprint,
    peer_authenticator::{InsecureAuthenticator, PeerAuthenticator, PeerIdentity},
    peers::{
        LinkRefusal, LocalPeer,
        fuzzing::{FuzzedClock, check_hello, greeting, introduced, introducing},
        is_name, refusal,
    },
};
use prost::Message;
use proto::{
    AskReply, AskRequest, EnrolReply, EnrolRequest, Hello, PROTOCOLS, Reason, Signer,
    codec::WireMessage,
    frame::{self, Beat, Frame, FrameError, FrameKind, Ring},
    limits::{ItemBody, ItemHeader, LimitItem, LimitMessage, LimitTerms, RegionReport},
};
use std::{net::SocketAddr, time::Duration};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

pub(super) const FRAME: FuzzTarget = FuzzTarget {
    name: "frame",
    reads: "one frame of a link",
    structure: InputStructure::Framed,
    dictionary: &[
        &[1, 0, 1, 0],
        &[1, 0, 2, 0],
        &[1, 0, 3, 0],
        &[1, 0, 4, 0],
        &[1, 0, 5, 0],
        &[1, 0, 6, 0],
        &[1, 0, 9, 9],
    ],
    // Longer than the longest frame, so that the length check is covered.
    length_max: frame::BYTES_MAX + 16,
    extra_memory: 0,
    open: || TargetReader {
        seeds: frames(),
        read: Box::new(read_frame),
    },
};

fn local_peer() -> LocalPeer {
    LocalPeer {
        cluster: "shop".into(),
        node: "a1".into(),
        generation: 7,
        region: "eu".into(),
        zone: "z1".into(),
        address: ADDRESS,
        keyring_fingerprint: KeyringFingerprint::new([1; 32]),
        accepted_fingerprints: vec![KeyringFingerprint::new([2; 32])],
        build: "0.1.0".into(),
    }
}

const ADDRESS: SocketAddr = SocketAddr::new(
    std::net::IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1)),
    7_900,
);

fn peer_hello() -> Hello {
    let greeting = greeting(
        &LocalPeer {
            node: "b1".into(),
            region: "us".into(),
            address: ([192, 0, 2, 2], 7_900).into(),
            ..local_peer()
        },
        "a1",
        3,
    );

    introducing(
        greeting,
        &[
            ([192, 0, 2, 3], 7_900).into(),
            ([192, 0, 2, 4], 7_900).into(),
        ],
    )
}

fn limit_message() -> LimitMessage {
    let header = ItemHeader {
        key: 1,
        check: 2,
        limit: 3,
        number: 4,
    };
    let terms = LimitTerms {
        rate: 1.0,
        burst: 5.0,
    };

    let exchange = RegionReport {
        admitted: 9.0,
        demand: 3.0,
        level: 1.0,
        age: 900,
    };
    let items = vec![
        LimitItem {
            header,
            body: ItemBody::RegionReport(terms, exchange),
        },
        LimitItem {
            header,
            body: ItemBody::LevelHint(0.5),
        },
    ];

    LimitMessage {
        hops_left: 2,
        from: "b1".into(),
        to: "a1".into(),
        incarnation: 7,
        items,
    }
}

fn frames() -> Vec<Vec<u8>> {
    let gossip = |ring, length| Frame::Gossip {
        ring,
        bytes: vec![7; length].into(),
    };

    let frames = [
        Frame::Hello(peer_hello()),
        Frame::Refusal(refusal(
            Reason::Cluster,
            "b1 is of the cluster stock, a1 of the cluster shop",
        )),
        gossip(Ring::Region, 0),
        gossip(Ring::Region, 9),
        gossip(Ring::World, 300),
        Frame::Beat(Beat {
            sent: 2_000_000,
            echo: 1_000_000,
            echo_delay: 3,
            wall_time: 1_767_225_600_000_000,
        }),
        Frame::Leave,
        Frame::Limits(limit_message()),
        Frame::Records {
            root: 3,
            batch: Bytes::from_static(&[2, 0, 0, 0, 0x10, 1]),
        },
        Frame::Unknown { kind: 99, size: 5 },
    ];

    frames
        .iter()
        .map(|frame| frame.encode().expect("it is short").to_vec())
        .collect()
}

fn read_frame(input: &[u8]) -> ReadResult {
    let frame = match with_memory_count(|| frame::decode(input).map_err(|error| error.to_string()))
    {
        Ok(frame) => frame,
        Err(why) => {
            return ensure(why.len() < 1_024, "the error of a frame is short").map(|()| false);
        }
    };

    ensure(
        input.len() <= frame::BYTES_MAX,
        "a frame is within its size limit",
    )?;

    match &frame {
        Frame::Refusal(refusal) => {
            let line =
                with_memory_count(|| LinkRefusal::new(false, None, ADDRESS, refusal).to_string());
            ensure(is_one_line(&line), "a refusal is one line")?;
        }
        Frame::Unknown { size, .. } => ensure(
            size + 4 == input.len(),
            "the body of an unknown frame is the rest of the input",
        )?,
        _ => {}
    }

    match frame.encode() {
        Ok(again) => {
            ensure(
                again.len() == frame.size(),
                "the size of a frame is correct",
            )?;
            ensure(
                frame::decode(&again) == Ok(frame),
                "a frame survives encoding and decoding",
            )?;
        }
        // An unknown reason may take more bytes when it is encoded again.
        Err(FrameError::TooLong { .. }) if frame.kind() == FrameKind::Refusal => {}
        Err(error) => return Err(format!("broken: a decoded frame can be encoded: {error}")),
    }

    Ok(true)
}

pub(super) const ASK_REQUEST: FuzzTarget = message(
    "ask-request",
    "a relayed request of the admin API",
    16 << 10,
    || reader::<AskRequest>(&[ask("/v1/actors", "depth=1"), ask("", "")]),
);

pub(super) const ASK_REPLY: FuzzTarget = message(
    "ask-reply",
    "a relayed response of the admin API",
    64 << 10,
    || {
        reader(&[
            AskReply {
                status: 200,
                content_type: "application/json".into(),
                body: Bytes::from_static(b"{\"items\":[]}"),
            },
            AskReply::default(),
        ])
    },
);

pub(super) const ENROL_REQUEST: FuzzTarget = message(
    "enrol-request",
    "the message of a join request",
    64 << 10,
    || {
        reader(&[
            EnrolRequest {
                token: "shoaljoin_AQ".into(),
                node: "b1".into(),
                region: "us".into(),
                signing_request: Bytes::from_static(&[0x30, 3, 2, 1, 0]),
                hops_left: 2,
                ..EnrolRequest::default()
            },
            EnrolRequest {
                node: "b1".into(),
                chain: "-----BEGIN".into(),
                signature: vec![1; 70].into(),
                ..EnrolRequest::default()
            },
        ])
    },
);

pub(super) const ENROL_REPLY: FuzzTarget = message(
    "enrol-reply",
    "the message of a join reply",
    256 << 10,
    || {
        let admitted = EnrolReply {
            cluster: "shop".into(),
            chain: "-----BEGIN CERTIFICATE-----".into(),
            keyring: "{\"version\":1}".into(),
            peers: (1..=9).map(|peer| format!("192.0.2.{peer}:7900")).collect(),
            signer: Some(Signer {
                chain: "-----BEGIN".into(),
                key: "-----BEGIN".into(),
                life_seconds: 86_400,
            }),
            refusal: None,
        };

        let refused = EnrolReply {
            refusal: Some(refusal(Reason::Token, "the join token expired 9 s ago")),
            ..EnrolReply::default()
        };
        reader(&[admitted, refused])
    },
);

fn ask(path: &str, query: &str) -> AskRequest {
    AskRequest {
        to: "b1".into(),
        path: path.into(),
        query: query.into(),
        hops_left: 3,
    }
}

const fn message(
    name: &'static str,
    reads: &'static str,
    length_max: usize,
    open: fn() -> TargetReader,
) -> FuzzTarget {
    FuzzTarget {
        name,
        reads,
        structure: InputStructure::Fields,
        dictionary: &[],
        length_max,
        extra_memory: 0,
        open,
    }
}

fn reader<M: Message + WireMessage + Default + Clone + PartialEq>(seeds: &[M]) -> TargetReader {
    let read = |input: &[u8]| {
        let input = Bytes::copy_from_slice(input);
        let Ok(message) = with_memory_count(|| M::take(input)) else {
            return Ok(false);
        };

        ensure(
            M::decode(&message.encode_to_vec()[..]) == Ok(message),
            "a message survives encoding and decoding",
        )?;
        Ok(true)
    };

    TargetReader {
        seeds: seeds.iter().map(Message::encode_to_vec).collect(),
        read: Box::new(read),
    }
}

pub(super) const HELLO: FuzzTarget = FuzzTarget {
    name: "hello",
    reads: "a hello with a certificate",
    structure: InputStructure::Tagged,
    dictionary: &[
        b"a1",
        b"b1",
        b"eu",
        b"us",
        b"shop",
        b"192.0.2.2:7900",
        b"[::1]:1",
        b"0.0.0.0:0",
    ],
    length_max: 1 << 10,
    extra_memory: 0,
    open: || TargetReader {
        seeds: [0u8, 1]
            .map(|certificate| [&[certificate][..], &peer_hello().encode_to_vec()].concat())
            .into(),
        read: Box::new(read_hello),
    },
};

/// The first byte selects what the certificate contains: the node's name from the hello or a fixed
/// one, with or without a region.
fn read_hello(input: &[u8]) -> ReadResult {
    let Some((certificate, hello)) = input.split_first() else {
        return Ok(false);
    };
    let Ok(hello) = Hello::decode(hello) else {
        return Ok(false);
    };

    let node = if certificate & 2 == 0 {
        hello.node.as_str()
    } else {
        "b1"
    };

    let identity = PeerIdentity {
        node: node.into(),
        region: (certificate & 1 == 1).then(|| "us".into()),
    };
    let local_peer = local_peer();
    let introduced = with_memory_count(|| introduced(&hello));
    ensure(
        introduced.len() <= 3 && introduced.iter().all(|member| member.port() != 0),
        "at most three peers are introduced, with valid ports",
    )?;

    match with_memory_count(|| check_hello(&local_peer, &identity, &hello)) {
        Ok(peer) => {
            let named = is_name(&peer.node)
                && is_name(&peer.region)
                && (peer.zone.is_empty() || is_name(&peer.zone));
            ensure(
                named && peer.node == identity.node && peer.node != local_peer.node,
                "a peer has the name of its certificate",
            )?;
            ensure(
                identity.region.is_none_or(|region| region == peer.region),
                "a peer has the region of its certificate",
            )?;

            ensure(
                PROTOCOLS.contains(&peer.protocol) && peer.generation > 0,
                "both sides support the chosen protocol",
            )?;
            ensure(is_one_line(&peer.build), "the name of a build is one line")?;
            Ok(true)
        }
        Err(refusal) => {
            ensure(is_one_line(&refusal.message), "a refusal is one line")?;
            ensure(
                Frame::Refusal(refusal).encode().is_ok(),
                "a refusal can be sent",
            )?;
            Ok(false)
        }
    }
}

pub(super) const BEATS: FuzzTarget = FuzzTarget {
    name: "beats",
    reads: "heartbeats of a link",
    structure: InputStructure::Pieces,
    dictionary: &[],
    length_max: 4 << 10,
    extra_memory: 0,
    open: || {
        let beat = |pause: u8, beat: Beat| {
            [
                &[pause][..],
                &Frame::Beat(beat).encode().expect("it is short")[4..],
            ]
            .concat()
        };

        let wall = 1_767_225_600_000_000;
        let first = beat(
            1,
            Beat {
                sent: 5,
                echo: 0,
                echo_delay: 0,
                wall_time: wall,
            },
        );

        let second = beat(
            50,
            Beat {
                sent: 500_005,
                echo: 1,
                echo_delay: 20,
                wall_time: wall + 500_000,
            },
        );
        TargetReader {
            seeds: vec![super::super::structure::join_pieces([first, second])],
            read: Box::new(read_beats),
        }
    },
};

/// Each piece is a byte for the time since the last beat in hundredths of a second, and the body of
/// a beat.
fn read_beats(input: &[u8]) -> ReadResult {
    let world = super::membership::world();
    let (began, wall) = (world.now(), world.wall_time());
    let mut clock = FuzzedClock::new(began);
    let (mut since, mut read) = (Duration::ZERO, true);
    for piece in super::super::structure::split_pieces(input) {
        let Some((pause, body)) = piece.split_first() else {
            continue;
        };
        since += Duration::from_millis(10 * u64::from(*pause));

        let (now, wall) = (began + since, wall + since);
        let Ok(Frame::Beat(beat)) = frame::decode(&[&[1, 0, 4, 0], body].concat()) else {
            read = false;
            continue;
        };

        with_memory_count(|| clock.learn(&beat, now, wall));
        let _ = clock.offset_micros();
        ensure(
            clock.round_trip().is_none_or(|there| there <= since),
            "the round-trip time is not longer than the age of the link",
        )?;

        let answer = clock.answer(now, wall);
        ensure(
            answer.echo == beat.sent && answer.sent != 0,
            "a beat echoes the last one",
        )?;
    }

    Ok(read)
}

pub(super) const IDENTITY_LINE: FuzzTarget = FuzzTarget {
    name: "claim",
    reads: "the identity line of an insecure link",
    structure: InputStructure::Split(b' '),
    dictionary: &[b"shoal", b"shoal b1\n", b"\n", b" "],
    length_max: 1 << 10,
    // Two buffers of the simulated connection.
    extra_memory: 4 << 10,
    open: || TargetReader {
        seeds: [
            &b"shoal\n"[..],
            b"shoal b1\n",
            b"shoal b1 us\nand what follows",
        ]
        .map(<[u8]>::to_vec)
        .into(),
        read: Box::new(read_identity_line),
    },
};

fn read_identity_line(input: &[u8]) -> ReadResult {
    let accepted_claim = with_memory_count(|| poll_once(accept_claim(input)))
        .ok_or("broken: a complete line is read without waiting")?;
    let Ok(identity) = accepted_claim else {
        return Ok(false);
    };

    if let Some(identity) = identity {
        let again = poll_once(async {
            let (near, mut far) = tokio::io::duplex(1_024);
            let claimed =
                InsecureAuthenticator::new(identity.node.clone(), identity.region.clone());
            let _ = poll_once(claimed.connect(Box::new(near)));
            let mut line = Vec::new();
            far.read_to_end(&mut line).await.map(|_| line)
        });
        let Some(Ok(line)) = again else {
            return Err("broken: an identity line can be written again".to_owned());
        };

        ensure(
            matches!(poll_once(accept_claim(&line)), Some(Ok(Some(same))) if same == identity),
            "an identity line survives encoding and decoding",
        )?;
    }

    Ok(true)
}

async fn accept_claim(input: &[u8]) -> std::io::Result<Option<PeerIdentity>> {
    let (mut near, far) = tokio::io::duplex(2_048);
    near.write_all(input).await?;
    near.shutdown().await?;
    let (_, identity) = InsecureAuthenticator::anonymous()
        .accept(Box::new(far))
        .await?;
    Ok(identity)
}
