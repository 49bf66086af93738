use super::*;
use proptest::prelude::*;

const RING: &str = "shoal/eu";

fn id(name: &str, incarnation: u64) -> IncarnationId {
    IncarnationId {
        name: name.into(),
        incarnation,
        address: ([10, 0, 0, name.as_bytes()[0]], 7400).into(),
    }
}

fn entry(name: &str, incarnation: u64, heartbeat: u64, version: u64) -> DigestEntry {
    DigestEntry {
        id: id(name, incarnation),
        heartbeat,
        collected: 0,
        version,
    }
}

#[expect(clippy::disallowed_methods, reason = "any instant does")]
fn start() -> Instant {
    Instant::now()
}

/// One of many similar members.
fn member(number: u64) -> DigestEntry {
    DigestEntry {
        id: IncarnationId {
            name: format!("shoal-7f9c-{number}").into(),
            incarnation: 1_767_225_600_000 << 20,
            address: ([10, 1, 2, number as u8], 7400).into(),
        },
        heartbeat: 1_000_000 + number,
        collected: 0,
        version: 12,
    }
}

/// The validator of node `a`, which has known these members for a while.
fn validator(others: &[DigestEntry], now: Instant) -> GossipValidator {
    let mut validator = GossipValidator::new(RING.to_owned(), id("a", 1), now - 2 * NEW_FOR);
    let digest = [&[entry("a", 1, 10, 3)], others].concat();
    let message = chitchat_format::write(MessageKind::Syn, RING, &digest, &[]);
    validator
        .pack(&message, GossipRecipient::Anyone, now - 2 * NEW_FOR)
        .expect("it is sent");
    validator
}

/// The digest that reaches chitchat, with entries of the form `name incarnation heartbeat version`.
fn digest(validated: &ValidatedMessage) -> Vec<String> {
    let native = chitchat_format::read(&validated.native).expect("chitchat reads it");
    let one = |entry: &DigestEntry| {
        let version = if entry.version == NOTHING_NEWER {
            "all".to_owned()
        } else {
            entry.version.to_string()
        };

        format!(
            "{} {} {} {version}",
            entry.id.name, entry.id.incarnation, entry.heartbeat
        )
    };

    let mut digest: Vec<String> = native.digest.iter().map(one).collect();
    digest.sort();
    digest
}

fn packed(kind: MessageKind, full: Vec<DigestEntry>, short: Vec<ShortDigestEntry>) -> Vec<u8> {
    let delta = if kind == MessageKind::Syn {
        &[][..]
    } else {
        delta::EMPTY_DELTA
    };

    PackedMessage {
        kind,
        ring_hash: packing::ring_hash(RING),
        full,
        short,
        delta,
    }
    .bytes()
}

fn in_short(entry: &DigestEntry) -> ShortDigestEntry {
    ShortDigestEntry {
        hash: short_id(&entry.id),
        heartbeat: entry.heartbeat,
        collected: entry.collected,
        version: entry.version,
    }
}

#[test]
fn a_packed_message_is_restored_by_the_receiver() {
    let now = start();
    let (b, c) = (entry("b", 1, 20, 4), entry("c", 1, 30, 5));
    let mut one = validator(&[b.clone(), c.clone()], now);
    let mut other = GossipValidator::new(RING.to_owned(), id("b", 1), now);

    let message = chitchat_format::write(
        MessageKind::Syn,
        RING,
        &[entry("a", 1, 11, 3), b, c.clone()],
        &[],
    );
    let wire = one
        .pack(&message, GossipRecipient::Member(id("b", 1).address), now)
        .expect("it is sent");

    // The sender has known `c` for long and the receiver has not, so it is sent in short form and
    // ignored.
    let heard = other.validate(&wire, now).expect("it is read");
    assert_eq!(digest(&heard), ["a 1 11 3", "b 1 20 4"]);

    // The reply shows that `c` is missing, so the next message names it in full.
    let answer = chitchat_format::write(
        MessageKind::SynAck,
        RING,
        &[entry("a", 1, 11, 3), entry("b", 1, 21, 4)],
        delta::EMPTY_DELTA,
    );

    let wire = other
        .pack(
            &answer,
            GossipRecipient::Asker(&heard.heard.expect("it was a question")),
            now,
        )
        .expect("it is sent");
    assert_eq!(
        digest(&one.validate(&wire, now).expect("it is read")),
        ["a 1 0 all", "b 1 21 4", "c 1 0 all"]
    );

    let question = chitchat_format::write(MessageKind::Syn, RING, &[entry("b", 1, 22, 4)], &[]);
    let wire = other
        .pack(&question, GossipRecipient::Member(id("a", 1).address), now)
        .expect("it is sent");
    let syn = one
        .validate(&wire, now)
        .expect("it is read")
        .heard
        .expect("it is a question");

    let answer = chitchat_format::write(
        MessageKind::SynAck,
        RING,
        &[entry("a", 1, 12, 3), entry("b", 1, 20, 4), c],
        delta::EMPTY_DELTA,
    );
    let wire = one
        .pack(&answer, GossipRecipient::Asker(&syn), now)
        .expect("it is sent");
    assert_eq!(
        digest(&other.validate(&wire, now).expect("it is read")),
        ["a 1 12 3", "b 1 0 all", "c 1 30 5"]
    );
}

#[test]
fn a_digest_of_known_members_is_short() {
    let now = start();
    let members: Vec<DigestEntry> = (0..160).map(member).collect();
    let mut validator = validator(&members, now);
    let message = chitchat_format::write(MessageKind::Syn, RING, &members, &[]);
    let wire = validator
        .pack(&message, GossipRecipient::Anyone, now)
        .expect("it is sent");
    assert!(
        wire.len() < 160 * 10,
        "{} instead of {} bytes",
        wire.len(),
        message.len()
    );
}

#[test]
fn messages_of_another_ring_or_another_format_are_not_read() {
    let now = start();
    let mut validator = validator(&[], now);
    let other = PackedMessage {
        kind: MessageKind::Syn,
        ring_hash: packing::ring_hash("shoal/us"),
        full: vec![],
        short: vec![],
        delta: &[],
    };

    for bytes in [
        &other.bytes()[..],
        b"",
        b"\x02\x00\x00\x00\x00\x00\x00\x00",
        b"\x01\x03\x00\x00\x00\x00\x00\x00",
    ] {
        assert_eq!(validator.validate(bytes, now), None);
    }

    assert_eq!(validator.rejections().unreadable, 4);
}

#[test]
fn the_number_of_entries_is_bounded_by_the_known_members() {
    let now = start();
    let mut validator = validator(&[], now);
    let entries = |count: usize| {
        (0..count)
            .map(|number| ShortDigestEntry {
                hash: number as u32,
                heartbeat: 1,
                collected: 0,
                version: 1,
            })
            .collect()
    };

    assert!(
        validator
            .validate(
                &packed(
                    MessageKind::Syn,
                    vec![],
                    entries(ENTRIES_FACTOR + ENTRIES_SPARE)
                ),
                now
            )
            .is_some()
    );

    assert_eq!(
        validator.validate(
            &packed(
                MessageKind::Syn,
                vec![],
                entries(ENTRIES_FACTOR + ENTRIES_SPARE + 1)
            ),
            now
        ),
        None
    );
    assert_eq!(validator.rejections().oversized, 1);
}

#[test]
fn invented_members_never_make_a_digest_that_chitchat_cannot_send() {
    let now = start();
    let mut validator = validator(&[], now);
    for round in 0..40u64 {
        let name = |number| format!("{}-{round}-{number}", "x".repeat(40));
        let invented = (0..200).map(|number| DigestEntry {
            id: IncarnationId {
                name: name(number).into(),
                ..id("x", 1)
            },
            ..entry("x", 1, 1, 1)
        });
        validator.validate(&packed(MessageKind::Syn, invented.collect(), vec![]), now);
    }

    let length: usize = validator.roster().ids().map(IncarnationId::entry_len).sum();
    assert!(length <= 56_000, "{length}");
    assert!(validator.rejections().crowded_out > 0);
    assert!(
        validator
            .validate(
                &packed(MessageKind::Syn, vec![entry("b", 1, 1, 1)], vec![]),
                now
            )
            .is_some(),
        "it goes on all the same"
    );
}

#[test]
fn an_older_incarnation_does_not_come_back() {
    let now = start();
    let mut validator = validator(&[entry("b", 5, 1, 1)], now);
    let validated = validator
        .validate(
            &packed(
                MessageKind::Syn,
                vec![entry("b", 4, 1_000, 9), entry("b", 6, 1, 1)],
                vec![],
            ),
            now,
        )
        .expect("it is read");
    assert_eq!(digest(&validated), ["b 6 1 1"]);
}

#[test]
fn muted_members_are_neither_sent_nor_accepted() {
    let now = start();
    let b = entry("b", 1, 20, 4);
    let mut validator = validator(std::slice::from_ref(&b), now);
    validator.roster().mute(BTreeSet::from([b.id.clone()]));

    let message = chitchat_format::write(
        MessageKind::SynAck,
        RING,
        &[entry("a", 1, 11, 3), b.clone()],
        delta::EMPTY_DELTA,
    );
    let wire = validator
        .pack(&message, GossipRecipient::Asker(&SynDigest::default()), now)
        .expect("it is sent");
    let sent = packing::unpack(&wire, 10).expect("it is sound");
    assert_eq!((sent.full.len(), sent.short.len()), (1, 0));

    // chitchat is told that the other side knows everything about `b`, and so sends nothing.
    for (full, shorts) in [
        (vec![b.clone()], vec![]),
        (vec![], vec![in_short(&b)]),
        (vec![], vec![]),
    ] {
        let validated = validator
            .validate(&packed(MessageKind::Syn, full, shorts), now)
            .expect("it is read");
        assert_eq!(digest(&validated), ["b 1 0 all"]);
    }

    let question = chitchat_format::write(
        MessageKind::Syn,
        RING,
        &[entry("a", 1, 12, 3), b.clone()],
        &[],
    );
    assert_eq!(
        validator.pack(&question, GossipRecipient::Member(b.id.address), now),
        None,
        "an address with only muted members gets no message"
    );
}

#[test]
fn a_forged_claim_about_this_node_is_detected() {
    let now = start();
    for (claimed, forged) in [
        (entry("a", 1, 10, 3), false),
        (entry("a", 1, 9, 2), false),
        (entry("a", 1, 11, 3), true),
        (entry("a", 1, 10, 4), true),
    ] {
        for full in [true, false] {
            let mut validator = validator(&[], now);
            let (full, shorts) = if full {
                (vec![claimed.clone()], vec![])
            } else {
                (vec![], vec![in_short(&claimed)])
            };

            validator
                .validate(&packed(MessageKind::Syn, full, shorts), now)
                .expect("it is read");
            assert_eq!(validator.is_forged(), forged, "{claimed:?}");
        }
    }
}

#[test]
fn a_version_may_be_known_before_it_is_in_a_digest() {
    let now = start();
    let mut validator = validator(&[], now);
    validator.writes(7);
    validator
        .validate(
            &packed(MessageKind::Syn, vec![entry("a", 1, 10, 7)], vec![]),
            now,
        )
        .expect("it is read");
    assert!(!validator.is_forged());
}

#[test]
fn if_all_members_are_new_each_syn_names_some_of_them() {
    let now = start();
    let members: Vec<DigestEntry> = (0..160).map(member).collect();
    let mut validator = GossipValidator::new(RING.to_owned(), id("a", 1), now);
    let message = chitchat_format::write(MessageKind::Syn, RING, &members, &[]);
    let mut named = BTreeSet::new();
    for _ in 0..=members.len() / NAMED_MAX {
        let wire = validator
            .pack(&message, GossipRecipient::Anyone, now)
            .expect("it is sent");
        let full = packing::unpack(&wire, 200).expect("it is sound").full;
        assert!(full.len() <= 2 * NAMED_MAX, "{}", full.len());
        named.extend(full.into_iter().map(|entry| entry.id));
    }

    assert_eq!(named.len(), members.len());
}

#[test]
fn a_new_member_gets_a_few_names_when_the_budget_is_used_up() {
    let now = start();
    let members: Vec<DigestEntry> = (0..160).map(member).collect();
    let mut validator = validator(&members, now);
    let message = chitchat_format::write(
        MessageKind::SynAck,
        RING,
        &[&[entry("a", 1, 11, 3)], &members[..]].concat(),
        &delta::pack(&[0; 1_000]),
    );

    let heard = SynDigest::default();
    assert!(heard.is_of_newcomer());

    let wire = validator
        .pack(&message, GossipRecipient::Newcomer(&heard), now)
        .expect("it is sent");
    let sent = packing::unpack(&wire, 200).expect("it is sound");
    assert!(
        sent.full.len() > 2 && sent.full.len() <= 2 * NAMED_MAX && sent.short.is_empty(),
        "{} in full",
        sent.full.len()
    );
    assert!(
        sent.full.iter().any(|entry| entry.id == id("a", 1)) && sent.delta == delta::EMPTY_DELTA
    );
}

#[test]
fn in_a_large_ring_each_interval_reaches_fewer_members() {
    let now = start();
    let member = |number: u16| {
        let [high, low] = number.to_be_bytes();
        DigestEntry {
            id: IncarnationId {
                name: format!("n{number}").into(),
                incarnation: 1,
                address: ([10, 1, high, low], 7400).into(),
            },
            ..entry("n", 1, 1, 1)
        }
    };

    let sent_syns = |count: u16| {
        let members: Vec<DigestEntry> = (0..count).map(member).collect();
        let mut validator = validator(&members, now);
        let message = chitchat_format::write(MessageKind::Syn, RING, &members, &[]);
        (0..100)
            .filter(|_| {
                validator
                    .pack(
                        &message,
                        GossipRecipient::Member(members[0].id.address),
                        now,
                    )
                    .is_some()
            })
            .count()
    };

    assert_eq!(sent_syns(100), 100);
    assert!((45..=55).contains(&sent_syns(360)), "{}", sent_syns(360));
}

proptest! {
    #[test]
    fn validation_never_panics_and_chitchat_reads_the_result(
        kind in 0u8..4,
        bytes in proptest::collection::vec(any::<u8>(), 0..120),
        names in proptest::collection::vec(("[a-d]", 0u64..3, 0u64..30, 0u64..6), 0..6),
    ) {
        let now = start();
        let mut validator = validator(&[entry("b", 1, 20, 4), entry("c", 2, 1, 1)], now);
        let mut raw = vec![1, kind];
        raw.extend(packing::ring_hash(RING).to_le_bytes());
        raw.extend(&bytes);

        let full: Vec<DigestEntry> = names
            .iter()
            .map(|(name, incarnation, heartbeat, version)| {
                entry(name, *incarnation, *heartbeat, *version)
            })
            .collect();

        let kind = MessageKind::from_code(kind).unwrap_or(MessageKind::Ack);
        let mut sound = PackedMessage {
            kind,
            ring_hash: packing::ring_hash(RING),
            full: full.clone(),
            short: full.iter().map(in_short).collect(),
            delta: &[],
        }
        .bytes();

        if kind == MessageKind::Syn {
            sound.extend(&bytes)
        } else {
            sound.extend(delta::EMPTY_DELTA)
        }

        for message in [raw, sound] {
            if let Some(validated) = validator.validate(&message, now) {
                prop_assert!(chitchat_format::read(&validated.native).is_some());
            }
        }
    }
}
