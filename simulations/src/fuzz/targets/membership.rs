//! Gossip targets: message encoding, the validator in front of chitchat, chitchat itself, and the
//! keys that members publish.

use super::{
    super::{
        meter::with_memory_count,
        structure::{join_pieces, split_pieces},
    },
    FuzzTarget, InputStructure, ReadResult, TargetReader, ensure,
};
use crate::{
    trace::Trace,
    world::{HostNames, SimWorld},
};
use bytes::Bytes;
use cluster::{
    World,
    gossip::{
        Gossip, GossipDestination, GossipEndReason, GossipIdentity, GossipRejections, GossipSender,
        GossipTransport, Membership, RingScope,
        fuzzing::{
            FuzzMessage, FuzzPublishedState, FuzzRecord, FuzzValidator, blocks, is_native,
            message_of, operations_of, split_delta, validate_delta,
        },
    },
    lock,
    member::{MemberInfo, MemberState},
    visibility::{ROW_MAX, VisibilityRow},
};
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

/// Memory for unpacking a delta: 256 KiB and one block are read, copied while they grow, validated
/// into a second copy, and packed again.
const UNPACKED: usize = 2 << 20;

const WORDS: &[&[u8]] = &[
    b"n1",
    b"n2",
    b"w1",
    b"eu",
    b"us",
    &[0, 4],
    &[1, 6],
    &[45_139u16.to_le_bytes()[0], 45_139u16.to_le_bytes()[1]],
];

pub(super) fn world() -> Arc<SimWorld> {
    Arc::new(SimWorld::new(
        "fuzzed",
        1,
        usize::MAX,
        HostNames::new(),
        Trace::default(),
    ))
}

pub(super) const PACKING: FuzzTarget = FuzzTarget {
    name: "packing",
    reads: "a packed gossip message",
    structure: InputStructure::Message,
    dictionary: WORDS,
    // Longer than the longest message, so that the length check is covered.
    length_max: (64 << 10) + 16,
    extra_memory: 0,
    open: || TargetReader {
        seeds: recorded()
            .into_iter()
            .map(|recorded_message| recorded_message.bytes)
            .collect(),
        read: Box::new(read_packing),
    },
};

fn read_packing(input: &[u8]) -> ReadResult {
    let Some(message) = with_memory_count(|| FuzzMessage::read(input, 1_024)) else {
        return Ok(false);
    };
    ensure(
        message.written() == input,
        "a gossip message is encoded as it was",
    )?;
    Ok(true)
}

pub(super) const DELTA: FuzzTarget = FuzzTarget {
    name: "delta",
    reads: "a delta of members' states",
    structure: InputStructure::Delta,
    dictionary: WORDS,
    length_max: 64 << 10,
    extra_memory: UNPACKED,
    open: || {
        let mut seeds = vec![
            vec![0],
            blocks(&operations_of(
                "n2",
                9,
                ([10, 0, 0, 2], 7_400).into(),
                &KEYS,
            )),
            blocks(&[]),
        ];

        let packed = recorded().into_iter().filter_map(|recorded_message| {
            let (head, _) = split_delta(&recorded_message.bytes)?;
            Some(recorded_message.bytes[head.len()..].to_vec())
        });
        seeds.extend(packed.filter(|delta| !delta.is_empty()));
        TargetReader {
            seeds,
            read: Box::new(read_delta),
        }
    },
};

fn read_delta(input: &[u8]) -> ReadResult {
    let Some(validated) = with_memory_count(|| validate_delta(input)) else {
        return Ok(false);
    };
    ensure(
        validate_delta(&validated) == Some(validated),
        "validating a validated delta changes nothing",
    )?;
    Ok(true)
}

const KEYS: [(&str, &str); 12] = [
    ("f", "eu z1 1-2 0.1.0"),
    ("s", "s"),
    ("c", "5d41402abc4b2a76"),
    ("l", "20"),
    ("h/shop", "2/3"),
    ("v", "3 a53f:g :AAAA :"),
    ("x/n9", "7"),
    ("w", "1"),
    (
        "m/w1",
        "9000000 3 1f a s 20 10.1.0.1:7400 1-2 us z1 0.1.0 5d41402abc4b2a76",
    ),
    ("n", "us,asia"),
    ("r/us", "w1 eu"),
    ("q/us/shop", "1/2"),
];

pub(super) const VALIDATOR: FuzzTarget = FuzzTarget {
    name: "judge",
    reads: "gossip messages for the validator",
    structure: InputStructure::Messages,
    dictionary: WORDS,
    length_max: 64 << 10,
    // A roster of as many members as fit into a digest.
    extra_memory: UNPACKED + (1 << 20),
    open: || TargetReader {
        seeds: conversations(RingScope::Region),
        read: Box::new(read_validated),
    },
};

/// Each piece is an unused byte and a message.
fn read_validated(input: &[u8]) -> ReadResult {
    let now = world().now();
    let mut validator = FuzzValidator::new("shop/eu", "n1", incarnation(), address(0), now);
    let mut accepted = true;
    for message in split_pieces(input) {
        let message = message.get(1..).unwrap_or_default();
        match with_memory_count(|| validator.validate(message, now)) {
            Some(native) => ensure(
                is_native(&native),
                "chitchat can decode a validated message",
            )?,
            None => accepted = false,
        }

        ensure(
            validator.known() <= 1_600,
            "the known members fit into a digest",
        )?;
    }

    Ok(accepted)
}

pub(super) const GOSSIP: FuzzTarget = FuzzTarget {
    name: "gossip",
    reads: "gossip messages for a whole member",
    structure: InputStructure::Messages,
    dictionary: WORDS,
    length_max: 32 << 10,
    // Memory for the content of 32 KiB of packed messages, in chitchat and in the view, and for the
    // runtime.
    extra_memory: 32 << 20,
    open: || TargetReader {
        seeds: conversations(RingScope::Region)
            .into_iter()
            .chain(conversations(RingScope::World))
            .chain(all_keys())
            .collect(),
        read: Box::new(|input| with_memory_count(|| read_gossip(input))),
    },
};

/// Most messages of one input. Simulated time passes with each, which costs CPU time.
const MESSAGES_MAX: usize = 64;

/// Each piece is a byte for ring and sender, and a message.
fn read_gossip(input: &[u8]) -> ReadResult {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    let runtime = runtime.expect("a runtime without sockets can always be built");

    runtime.block_on(async {
        let gossip = Arc::new(Gossip::new(
            world(),
            Arc::new(DiscardTransport),
            identity(0),
            member_info(0),
        ));

        let runs = Arc::clone(&gossip);
        let endings = Arc::new(Mutex::new(None));
        let task = tokio::spawn({
            let endings = Arc::clone(&endings);
            async move {
                loop {
                    match runs.run().await {
                        GossipEndReason::Stopped(why) => _ = lock(&endings).get_or_insert(why),
                        GossipEndReason::Superseded { generation, .. }
                        | GossipEndReason::Forgotten { generation } => {
                            runs.raise_generation(generation.saturating_add(1))
                        }
                        GossipEndReason::Forged => {}
                    }
                }
            }
        });

        // By then the node is alone and represents its region in the world ring.
        tokio::time::sleep(Duration::from_millis(1_600)).await;

        for message in split_pieces(input).into_iter().take(MESSAGES_MAX) {
            let Some((kind, bytes)) = message.split_first() else {
                continue;
            };
            let ring = if kind & 0x10 == 0 {
                RingScope::Region
            } else {
                RingScope::World
            };

            gossip.receive(
                &sender(usize::from(kind % 4)),
                ring,
                Bytes::copy_from_slice(bytes),
            );
            tokio::time::sleep(Duration::from_millis(40)).await;
        }

        tokio::time::sleep(Duration::from_secs(1)).await;
        ensure(!task.is_finished(), "gossip keeps running")?;
        task.abort();
        if let Some(why) = &*lock(&endings) {
            return Err(format!("broken: chitchat does not end: {why}"));
        }

        let view = gossip.view();
        let identity = view.members.get("n1");
        ensure(
            identity.is_some_and(|identity| identity.is_alive() && *identity.info.region == *"eu"),
            "a node is alive in its own view, with its own region",
        )?;

        // Messages from the middle of a conversation mention unknown members and generations. Only
        // unreadable and oversized messages count as refused.
        let GossipRejections {
            unreadable,
            oversized,
            ..
        } = gossip.rejections();
        Ok(unreadable + oversized == 0)
    })
}

struct DiscardTransport;

impl GossipTransport for DiscardTransport {
    fn send(&self, _: GossipDestination, _: RingScope, _: Bytes) {}
}

/// The fuzzed node is the first one. The second is in the same region, the others are in another
/// one.
const NODES: [(&str, &str); 4] = [("n1", "eu"), ("n2", "eu"), ("w1", "us"), ("w2", "us")];

const GENERATION: u64 = 1_767_225_600_000;

/// The incarnation of a node that has just joined a ring.
fn incarnation() -> u64 {
    GENERATION << 20
}

fn address(node: usize) -> SocketAddr {
    SocketAddr::from(([10, u8::from(node > 1), 0, node as u8 + 1], 7_400))
}

fn sender(node: usize) -> GossipSender {
    let (name, region) = NODES[node];
    GossipSender {
        node: name.into(),
        region: region.into(),
        address: address(node),
    }
}

fn identity(node: usize) -> GossipIdentity {
    GossipIdentity {
        cluster: "shop".into(),
        node: NODES[node].0.into(),
        generation: GENERATION,
    }
}

fn member_info(node: usize) -> MemberInfo {
    MemberInfo {
        region: NODES[node].1.into(),
        zone: "z1".into(),
        address: address(node),
        protocol: (1, 2),
        build: "0.1.0".into(),
        state: MemberState::Serving,
        configuration: "5d41402abc4b2a76".into(),
        load: 20,
        forget_after: cluster::member::REMEMBERED_FOR,
        is_diskless: false,
        health: BTreeMap::from([(
            "shop".into(),
            cluster::health::ServiceHealth {
                usable: 2,
                total: 3,
            },
        )]),
    }
}

/// A message to the first node.
#[derive(Clone)]
struct RecordedMessage {
    from: usize,
    ring: RingScope,
    bytes: Vec<u8>,
}

impl RecordedMessage {
    fn piece(&self) -> Vec<u8> {
        let ring = if self.ring == RingScope::World {
            0x10
        } else {
            0
        };
        [&[ring | self.from as u8][..], &self.bytes].concat()
    }
}

/// Four nodes with real gossip on a network without loss, which records the messages to the first
/// node.
#[derive(Clone, Default)]
struct RecordingNetwork(Arc<Mutex<RecordingState>>);

#[derive(Default)]
struct RecordingState {
    members: Vec<Arc<Gossip>>,
    recorded_message: Vec<RecordedMessage>,
}

struct RecordingTransport(RecordingNetwork, usize);

impl GossipTransport for RecordingTransport {
    fn send(&self, to: GossipDestination, ring: RingScope, bytes: Bytes) {
        let Self(RecordingNetwork(network), from) = self;
        let gossip = {
            let mut network = lock(network);
            let same = |node: &usize| {
                (NODES[*node].1 == NODES[*from].1) == (ring == RingScope::Region) && node != from
            };
            let to = match to {
                GossipDestination::Member(to) => (0..NODES.len()).find(|node| address(*node) == to),
                GossipDestination::Anyone => (0..NODES.len()).find(same),
            };

            let Some(to) = to else { return };
            if to == 0 {
                network.recorded_message.push(RecordedMessage {
                    from: *from,
                    ring,
                    bytes: bytes.to_vec(),
                });
            }

            network.members.get(to).cloned()
        };

        if let Some(gossip) = gossip {
            gossip.receive(&sender(*from), ring, bytes);
        }
    }
}

/// The messages that the first of four nodes gets in its first five seconds.
fn recorded() -> Vec<RecordedMessage> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    let runtime = runtime.expect("a runtime without sockets can always be built");
    let network = RecordingNetwork::default();
    runtime.block_on(async {
        let members: Vec<Arc<Gossip>> = (0..NODES.len())
            .map(|node| {
                Arc::new(Gossip::new(
                    world(),
                    Arc::new(RecordingTransport(network.clone(), node)),
                    identity(node),
                    member_info(node),
                ))
            })
            .collect();
        lock(&network.0).members.clone_from(&members);

        for member in members {
            tokio::spawn(async move { member.run().await });
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
    });

    let mut network = lock(&network.0);
    network.members.clear();

    std::mem::take(&mut network.recorded_message)
}

/// The recorded messages of one ring in several inputs: as they were sent, and with uncompressed
/// deltas.
fn conversations(ring: RingScope) -> Vec<Vec<u8>> {
    let recorded_message: Vec<RecordedMessage> = recorded()
        .into_iter()
        .filter(|recorded_message| recorded_message.ring == ring)
        .collect();

    let opened = recorded_message.iter().filter_map(|recorded_message| {
        let (head, operations) = split_delta(&recorded_message.bytes)?;
        Some(RecordedMessage {
            bytes: [head, blocks(&operations)].concat(),
            ..recorded_message.clone()
        })
    });
    let opened: Vec<RecordedMessage> = opened.collect();
    let join_pieces = |recorded_message: &[RecordedMessage]| {
        join_pieces(recorded_message.iter().map(RecordedMessage::piece))
    };

    let whole = recorded_message.chunks(12).take(4).map(join_pieces);
    whole
        .chain(opened.chunks(3).take(8).map(join_pieces))
        .collect()
}

/// Messages of members that publish every key there is.
fn all_keys() -> Vec<Vec<u8>> {
    let say = |ring: RingScope, name: &str, from: usize, keys: &[(&str, &str)]| {
        let id = incarnation();
        let place = address(from);
        let named = if ring == RingScope::World {
            "shop//world"
        } else {
            "shop/eu"
        };

        let delta = blocks(&operations_of(name, id, place, keys));
        RecordedMessage {
            from,
            ring,
            bytes: message_of(named, name, id, place, &delta),
        }
        .piece()
    };

    let theirs = [
        ("f", "us z1 1-2 0.1.0"),
        ("s", "s"),
        ("w", "1"),
        ("n", "eu"),
        ("h/shop", "1/2"),
        KEYS[8],
    ];

    vec![
        join_pieces([say(RingScope::Region, "n2", 1, &KEYS)]),
        join_pieces([
            say(RingScope::World, "w1", 2, &theirs),
            say(RingScope::World, "w1", 2, &theirs[..3]),
        ]),
    ]
}

pub(super) const PUBLISHED_KEYS: FuzzTarget = FuzzTarget {
    name: "told",
    reads: "the published keys of a member",
    structure: InputStructure::Split(b'\n'),
    dictionary: &[
        b"f=", b"h/", b"m/", b"q/us/", b"r/", b"x/", b"X/", b"n=", b" ", b",", b"-", b"/", b"=",
    ],
    length_max: 64 << 10,
    // Each list has a bound and may be full.
    extra_memory: 2 << 20,
    open: || {
        let lines: Vec<String> = KEYS
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        TargetReader {
            seeds: vec![
                lines.join("\n").into_bytes(),
                b"f=eu - 1-1 -\ns=l\ne=1\nX/us=3\nf".to_vec(),
            ],
            read: Box::new(read_published_keys),
        }
    },
};

/// One line for each key: `key=value`, or the key alone if it was deleted.
fn read_published_keys(input: &[u8]) -> ReadResult {
    let Ok(text) = std::str::from_utf8(input) else {
        return Ok(false);
    };

    let published = with_memory_count(|| {
        let mut published = FuzzPublishedState::default();
        for line in text.split('\n') {
            match line.split_once('=') {
                Some((key, value)) => published.take(key, Some(value)),
                None => published.take(line, None),
            }
        }

        published
    });
    ensure(
        published.entries() <= 64 * 512 + 8_192,
        "every list has a bound",
    )?;
    ensure(
        published.reads_itself(address(1)),
        "published keys survive encoding and decoding",
    )?;

    Ok(true)
}

pub(super) const RECORD: FuzzTarget = FuzzTarget {
    name: "record",
    reads: "relayed records of members",
    structure: InputStructure::Split(b' '),
    dictionary: &[
        b"a",
        b"g",
        b"s",
        b"j",
        b"-",
        b"1-2",
        b"10.0.0.2:7400",
        b"[::1]:7400",
        b"ffffffffffffffff",
        b"\n",
    ],
    length_max: 4 << 10,
    extra_memory: 0,
    open: || {
        let record = KEYS[8].1;
        let later = record.replace(" 3 1f a ", " 4 1f g ");
        TargetReader {
            seeds: vec![record.into(), format!("{record}\n{later}").into_bytes()],
            read: Box::new(read_record),
        }
    },
};

/// One record in each line.
fn read_record(input: &[u8]) -> ReadResult {
    let Ok(text) = std::str::from_utf8(input) else {
        return Ok(false);
    };

    let mut records: Vec<FuzzRecord> = Vec::new();
    for line in text.split('\n').take(16) {
        let Some(record) = with_memory_count(|| FuzzRecord::read(line)) else {
            return Ok(false);
        };

        ensure(
            FuzzRecord::read(&record.text()).is_some_and(|again| again == record),
            "a record survives encoding and decoding",
        )?;
        ensure(
            records.iter().all(|other| record.merges(other)),
            "the order of merging records does not matter",
        )?;
        records.push(record);
    }

    Ok(true)
}

pub(super) const ROW: FuzzTarget = FuzzTarget {
    name: "row",
    reads: "the visibility row of a member",
    structure: InputStructure::Split(b' '),
    dictionary: &[
        b"g",
        b"a",
        b"g+",
        b":",
        b":AAAA",
        b"4294967295",
        b"ffffffffffffffff",
    ],
    length_max: 4 << 10,
    extra_memory: 0,
    open: || TargetReader {
        seeds: vec![
            b"3 a53f g :AAAAAA :".to_vec(),
            b"1 0 a+ : :AAAAAAAAAAA".to_vec(),
        ],
        read: Box::new(|input| {
            let Ok(text) = std::str::from_utf8(input) else {
                return Ok(false);
            };

            let names: Vec<Arc<str>> = (0..8).map(|node| format!("n{node}").into()).collect();
            let Some(row) = with_memory_count(|| VisibilityRow::read(text)) else {
                return Ok(false);
            };

            let again = row.text();
            ensure(
                again.len() <= ROW_MAX,
                "an encoded row is within its size limit",
            )?;
            ensure(
                VisibilityRow::read(&again).is_some_and(|again| again == row),
                "a row survives encoding and decoding",
            )?;
            ensure(
                with_memory_count(|| row.cells("n1", &names)).len() == names.len(),
                "a row has a cell for each member",
            )?;

            Ok(true)
        }),
    },
};
