//! The fuzz target for rate limit messages from other members, which are fed to the code that
//! synchronises a limiter shard.

use super::{
    super::{
        meter::with_memory_count,
        structure::{join_pieces, split_pieces},
    },
    FuzzTarget, InputStructure, ReadResult, TargetReader, ensure,
    membership::world,
};
use actors::limiter::{
    KeyHash, LimitCheck, LimitPolicy, Limiter, LimiterOptions, RemoteDecisions, SHARDS, ShardSync,
};
use cluster::{
    World,
    limits::{
        DecisionReply, DecisionRequest, ItemBody, ItemHeader, KeyOwners, KeyReset, Lease,
        LeaseGrant, LimitItem, LimitKey, LimitMessage, QuotaTotal, QuotaUsed, RateTerms,
        RegionReport, UsageReport, WindowStart,
    },
    member::ClusterView,
};
use config::{Limit, LimitScope, Quota, QuotaWindow, Rate};
use proto::frame::{self, Frame};
use std::{
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

const BURST: u64 = 5;

/// Noon on 1 January 1970.
const NOON: Duration = Duration::from_secs(43_200);

/// The members: region and name.
const MEMBERS: [(&str, &str); 4] = [("eu", "n1"), ("eu", "n2"), ("us", "w1"), ("us", "w2")];

pub(super) const LIMIT_MESSAGES: FuzzTarget = FuzzTarget {
    name: "letters",
    reads: "limit messages of members",
    structure: InputStructure::Pieces,
    dictionary: &[
        &[1, 0, 6, 0],
        &[0, 0, 0xc0, 0x7f],
        &[0xff, 0xff, 0x7f, 0x7f],
        b"n2",
        b"w1",
    ],
    length_max: 16 << 10,
    // An account for each item, and the messages about it to all other members.
    extra_memory: 2 << 20,
    open: || TargetReader {
        seeds: conversations(),
        read: Box::new(read_limit_messages),
    },
};

/// A limiter with a rate and a quota whose keys are in the same shard.
fn limited(start: Instant) -> (Limiter, [(Arc<LimitPolicy>, KeyHash); 2]) {
    let limiter = Limiter::new(LimiterOptions {
        capacity: 64,
        seed: [7; 16],
        epoch: start,
    });

    let rate = Rate {
        count: 1,
        per: Duration::from_secs(3_600),
    };
    let limit = |name: &str| Limit {
        scope: LimitScope::Cluster,
        ..Limit::new(name.into(), rate, BURST)
    };

    let steady = limiter.policy(&limit("a"));
    let daily = limiter.policy(&Limit {
        quota: Some(Quota {
            count: BURST,
            window: QuotaWindow::Day,
        }),
        ..limit("b")
    });
    limiter.open_quota_windows(SystemTime::UNIX_EPOCH + NOON, start);

    let key = steady.key_hasher().finish();
    let daily_key = (0_u32..)
        .map(|value| daily.key_hasher().value(&value.to_le_bytes()).finish())
        .find(|other| shard(*other) == shard(key));

    (
        limiter,
        [
            (steady, key),
            (daily, daily_key.expect("there are many values")),
        ],
    )
}

fn shard(key: KeyHash) -> usize {
    (key.bits() >> 58) as usize % SHARDS
}

/// Each piece is a byte for sender and time, and a frame.
fn read_limit_messages(input: &[u8]) -> ReadResult {
    let world = world();
    let start = world.now();
    let (limiter, limits) = limited(start);
    let mut sync = ShardSync::new(
        &limiter,
        shard(limits[0].1),
        KeyOwners::new("n1".into(), "eu".into()),
        1,
        start,
    );

    let (view, mut now, mut accepted, mut granted, mut starts) =
        (ClusterView::new("n1", &MEMBERS), start, true, [0; 2], 1);
    let remote_decisions = RemoteDecisions::new("n1".into(), "eu".into());
    sync.update_view(&limiter, &view, now);

    for piece in split_pieces(input) {
        let Some((sender_and_time, frame)) = piece.split_first() else {
            continue;
        };
        let (region, from) = MEMBERS[1 + usize::from(sender_and_time % 3)];
        now += Duration::from_millis(u64::from(sender_and_time >> 2) * 20);

        let mut answers = Vec::new();
        let mut messages = with_memory_count(|| {
            if let Ok(Frame::Limits(mut message)) = frame::decode(frame) {
                answers = remote_decisions.receive(&limiter, from, &mut message, now);

                // Other keys of the same limit have their own buckets.
                let is_about = |item: &LimitItem, subject: LimitKey| {
                    (item.header.key, item.header.check, item.header.limit)
                        == (subject.key, subject.check, subject.limit)
                };

                let granting = |item: &&LimitItem| {
                    matches!(
                        item.body,
                        ItemBody::DecisionReply(DecisionReply { granted: true, .. })
                    )
                };

                for (granted, (policy, key)) in granted.iter_mut().zip(&limits) {
                    let subject = limiter.limit_key(policy, *key);
                    *granted += answers
                        .iter()
                        .filter(granting)
                        .filter(|item| is_about(item, subject))
                        .count() as u64;
                }

                // Each of these items may reset a key, after which the full limit is available
                // again.
                let starting = |item: &&LimitItem| {
                    matches!(
                        item.body,
                        ItemBody::KeyReset(_) | ItemBody::QuotaUsed(_) | ItemBody::QuotaTotal(_)
                    )
                };

                starts += message.items.iter().filter(starting).count() as u64;
                sync.receive(
                    &limiter,
                    &from.into(),
                    &region.into(),
                    &message,
                    || 0.5,
                    now,
                );
            } else {
                accepted = false;
            }

            for (granted, (policy, key)) in granted.iter_mut().zip(&limits) {
                *granted += u64::from(
                    limiter
                        .admit(
                            &[LimitCheck {
                                policy,
                                key: *key,
                                cost: 1,
                            }],
                            now,
                        )
                        .is_granted(),
                );
            }

            sync.collect_messages(&limiter, || 0.5, |_| true, now)
        });

        messages.insert(
            from.into(),
            LimitMessage {
                items: answers,
                ..LimitMessage::default()
            },
        );

        for (to, message) in messages {
            ensure(
                MEMBERS.iter().any(|(_, name)| **name == *to),
                "messages are for members only",
            )?;

            let sent = Frame::Limits(message)
                .encode()
                .map_err(|error| format!("broken: a limit message can be encoded: {error}"))?;
            ensure(
                frame::decode(&sent).is_ok(),
                "an encoded limit message can be decoded",
            )?;
        }

        ensure(
            granted
                .iter()
                .all(|granted| *granted <= (BURST + 1) * starts),
            "messages of others never make a node admit more than its limits allow",
        )?;
    }

    Ok(accepted)
}

fn conversations() -> Vec<Vec<u8>> {
    let (limiter, limits) = limited(world().now());
    let [steady, daily] = limits.map(|(policy, key)| limiter.limit_key(&policy, key));
    let terms = RateTerms::new(1.0 / 3_600.0, BURST as f64).to_message();
    let bodies = [
        ItemBody::UsageReport(
            terms,
            UsageReport {
                admitted: 3,
                demand: 20.0,
                tokens_left: 2.0,
                lease_rate: 0.0,
                confirmed: 0,
                refused: true,
            },
        ),
        ItemBody::LeaseGrant(LeaseGrant {
            level: -1.0,
            confirmed: 2,
            lease: Lease {
                rate: 4.0,
                portion: 0.0,
            },
            is_binding: true,
        }),
        ItemBody::LevelHint(1.5),
        ItemBody::RegainedUsage(
            terms,
            cluster::limits::RegainedUsage {
                tokens: 2.5,
                age: 0.25,
            },
        ),
        ItemBody::RegionReport(
            terms,
            RegionReport {
                admitted: 9.0,
                demand: 3.0,
                level: 1.0,
                age: 900,
            },
        ),
        ItemBody::DecisionRequest(DecisionRequest {
            cost: 1,
            time_to_full_us: 9,
        }),
        ItemBody::DecisionReply(DecisionReply {
            request_number: 1,
            has_limit: true,
            granted: true,
            time_to_full_us: 9,
        }),
        ItemBody::KeyReset(KeyReset { stamp: 0 }),
        ItemBody::QuotaUsed(QuotaUsed {
            window_start: 0,
            member: 5,
            used: 3,
        }),
        ItemBody::QuotaTotal(QuotaTotal {
            window_start: 0,
            member: cluster::limits::placement::member_id("n1"),
            used: 3,
            others: 2,
        }),
        ItemBody::KeyReset(KeyReset {
            stamp: WindowStart::after_reset(0, NOON).0,
        }),
    ];

    let frame = |number: usize, body: ItemBody| {
        let subject = if number > 6 { daily } else { steady };
        let header = ItemHeader {
            key: subject.key,
            check: subject.check,
            limit: subject.limit,
            number: number as u32 + 1,
        };
        let message = LimitMessage {
            incarnation: 3,
            items: vec![LimitItem { header, body }],
            ..LimitMessage::default()
        };
        let frame = Frame::Limits(message).encode().expect("it is short");
        [&[number as u8 * 5], &frame[..]].concat()
    };

    let all: Vec<Vec<u8>> = bodies
        .into_iter()
        .enumerate()
        .map(|(number, body)| frame(number, body))
        .collect();
    let mut conversations: Vec<Vec<u8>> = all
        .iter()
        .map(|one| join_pieces(std::slice::from_ref(one)))
        .collect();
    conversations.push(join_pieces(&all));
    conversations
}
