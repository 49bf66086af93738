#![expect(clippy::disallowed_methods, reason = "an instant to count from")]

use super::*;
use crate::limiter::{LimitPolicy, LimiterOptions};
use config::{Limit, LimitScope, Rate};
use std::sync::mpsc::{self, Receiver};

/// Two regions of two members each, and a strict limit of two requests an hour.
struct Scene {
    now: Instant,
    view: ClusterView,
    decisions: RemoteDecisions,
    owner: Limiter,
    _policy: Arc<LimitPolicy>,
    limit_key: LimitKey,
}

const ONE: DecisionRequest = DecisionRequest {
    cost: 1,
    time_to_full_us: 0,
};
const REGION: StrictMode = StrictMode {
    within: StrictScope::Region,
    wait: Duration::from_millis(5),
};

const MEMBERS: [(&str, &str); 4] = [("eu", "e1"), ("eu", "e2"), ("us", "u1"), ("us", "u2")];

fn limited(now: Instant) -> (Limiter, Arc<LimitPolicy>) {
    let limiter = Limiter::new(LimiterOptions {
        capacity: 64,
        seed: [1; 16],
        epoch: now,
    });
    limiter.set_cluster_seed([7; 16]);

    let rate = Rate {
        count: 2,
        per: Duration::from_secs(3_600),
    };
    let policy = limiter.policy(&Limit {
        scope: LimitScope::Cluster,
        strict: Some(REGION),
        ..Limit::new("logins".into(), rate, 2)
    });

    (limiter, policy)
}

impl Scene {
    /// Sets up the test with a rate limit key that another member of the region owns.
    fn new() -> Self {
        let now = Instant::now();
        let (owner, policy) = limited(now);
        let (view, decisions) = (
            ClusterView::new("e1", &MEMBERS),
            RemoteDecisions::new("e1".into(), "eu".into()),
        );

        let limit_key = |value: u64| {
            owner.limit_key(
                &policy,
                policy.key_hasher().value(&value.to_le_bytes()).finish(),
            )
        };

        let elsewhere = |limit_key: &LimitKey| {
            !matches!(
                decisions.ask(&view, *limit_key, ONE, REGION, drop, now),
                DecidedBy::ThisNode
            )
        };

        let limit_key = (0..)
            .map(limit_key)
            .find(elsewhere)
            .expect("half of all keys");
        decisions.open().waiting.clear();

        Self {
            now,
            view,
            decisions,
            owner,
            _policy: policy,
            limit_key,
        }
    }

    fn ask(&self) -> Option<(LimitItem, Receiver<DecisionReply>)> {
        let (sender, answer) = mpsc::channel();
        match self.decisions.ask(
            &self.view,
            self.limit_key,
            ONE,
            REGION,
            move |reply| _ = sender.send(reply),
            self.now,
        ) {
            DecidedBy::Owner {
                name,
                in_other_region,
                item,
            } => {
                assert_eq!((&*name, in_other_region), ("e2", false));
                Some((item, answer))
            }
            DecidedBy::ThisNode | DecidedBy::Unavailable => None,
        }
    }

    /// The owner's reply to a request.
    fn reply_to(&self, item: LimitItem) -> LimitItem {
        let there = RemoteDecisions::new("e2".into(), "eu".into());
        let mut message = LimitMessage {
            items: vec![item],
            ..LimitMessage::default()
        };
        let reply_to = there.receive(&self.owner, "e1", &mut message, self.now);
        assert!(message.items.is_empty());
        reply_to[0]
    }

    fn receive(&self, from: &str, item: LimitItem) {
        let mut message = LimitMessage {
            items: vec![item],
            ..LimitMessage::default()
        };
        assert!(
            self.decisions
                .receive(&self.owner, from, &mut message, self.now)
                .is_empty()
        );
    }
}

#[test]
fn the_owner_grants_exactly_the_limit() {
    let scene = Scene::new();
    let granted = |_| {
        let (item, answer) = scene.ask().expect("the owner is asked");
        scene.receive("e2", scene.reply_to(item));
        answer.try_recv().expect("the owner has replied").granted
    };

    assert_eq!(
        (0..4).map(granted).collect::<Vec<_>>(),
        [true, true, false, false]
    );
}

#[test]
fn a_new_owner_continues_from_the_last_owners_decision() {
    let scene = Scene::new();
    let decisions = |time_to_full: Duration| {
        let (item, _) = scene.ask().expect("the owner is asked");
        let request = DecisionRequest {
            time_to_full_us: time_to_full.as_micros() as u64,
            ..ONE
        };
        matches!(
            scene
                .reply_to(LimitItem {
                    body: ItemBody::DecisionRequest(request),
                    ..item
                })
                .body,
            ItemBody::DecisionReply(DecisionReply { granted: true, .. })
        )
    };

    // Two an hour: both were taken half an hour ago.
    assert!(decisions(Duration::from_secs(1_800)));
    assert!(!decisions(Duration::ZERO));
}

#[test]
fn repeated_requests_do_not_prolong_the_wait() {
    let scene = Scene::new();
    let decide = |time_to_full: u64| {
        let (item, _) = scene.ask().expect("the owner is asked");
        match scene
            .reply_to(LimitItem {
                body: ItemBody::DecisionRequest(DecisionRequest {
                    time_to_full_us: time_to_full,
                    ..ONE
                }),
                ..item
            })
            .body
        {
            ItemBody::DecisionReply(DecisionReply {
                time_to_full_us: time_to_full,
                ..
            }) => time_to_full,
            said => panic!("{said:?}"),
        }
    };

    decide(0);
    let time_to_full = decide(0);

    // Each reply takes a little longer than the request before.
    let last = (0..100).fold(time_to_full, |time_to_full, _| decide(time_to_full + 4_000));
    assert_eq!(last, time_to_full);
}

#[test]
fn an_owner_without_the_limit_says_so() {
    let mut scene = Scene::new();
    scene.owner = Limiter::new(LimiterOptions {
        capacity: 64,
        seed: [1; 16],
        epoch: scene.now,
    });

    let (item, answer) = scene.ask().expect("the owner is asked");
    scene.receive("e2", scene.reply_to(item));
    assert!(!answer.try_recv().expect("the owner has replied").has_limit);
}

#[test]
fn only_the_owners_reply_counts() {
    let scene = Scene::new();
    let (item, answer) = scene.ask().expect("the owner is asked");
    let reply = scene.reply_to(item);
    scene.receive("u1", reply);
    assert!(answer.try_recv().is_err());

    scene.receive("e2", reply);
    scene.receive("e2", reply);
    assert!(answer.try_recv().is_ok());
}

#[test]
fn a_member_that_does_not_answer_is_asked_once_a_second() {
    let mut scene = Scene::new();
    for _ in 0..MISSES_MAX {
        let (item, _) = scene.ask().expect("it may answer");
        scene.decisions.give_up(&item, scene.now);
    }

    assert!(scene.ask().is_none());
    scene.now += RETRY_AFTER;
    let (item, _answer) = scene.ask().expect("it may have come back");
    assert!(scene.ask().is_none(), "one request is enough to find out");

    scene.receive("e2", scene.reply_to(item));
    assert!(scene.ask().is_some() && scene.ask().is_some());
}

#[test]
fn one_member_decides_for_a_region_or_for_all() {
    let now = Instant::now();
    let decisions: Vec<RemoteDecisions> = MEMBERS
        .iter()
        .map(|(region, name)| RemoteDecisions::new((*name).into(), (*region).into()))
        .collect();
    let asked = |within: StrictScope, key: u64| {
        let limit_key = LimitKey {
            key: key << 54,
            check: 0,
            limit: 1,
        };
        let strict = StrictMode { within, ..REGION };
        let asked = |(decisions, (region, me)): (&RemoteDecisions, &(&str, &str))| match decisions
            .ask(
                &ClusterView::new(me, &MEMBERS),
                limit_key,
                ONE,
                strict,
                drop,
                now,
            ) {
            DecidedBy::Owner {
                name,
                in_other_region,
                ..
            } => {
                assert_eq!(in_other_region, !name.starts_with(&region[..1]));
                name.to_string()
            }
            DecidedBy::ThisNode | DecidedBy::Unavailable => me.to_string(),
        };

        decisions
            .iter()
            .zip(&MEMBERS)
            .map(asked)
            .collect::<Vec<_>>()
    };

    for key in 0..50 {
        let [of_all, of_regions] =
            [StrictScope::Cluster, StrictScope::Region].map(|within| asked(within, key));
        assert!(of_all.iter().all(|name| *name == of_all[0]), "{of_all:?}");
        assert!(
            of_regions[0] == of_regions[1]
                && of_regions[2] == of_regions[3]
                && of_regions[0] != of_regions[2],
            "{of_regions:?}"
        );
        assert!(of_regions.contains(&of_all[0]));
    }
}

#[test]
fn requests_that_no_longer_wait_are_removed() {
    let mut scene = Scene::new();
    for _ in 0..WAITING_MAX + 5 {
        drop(scene.ask().expect("requests that no longer wait make room"));
        scene.now += Duration::from_micros(10);
    }

    assert!(scene.decisions.open().waiting.len() <= WAITING_MAX);
    scene.now += Duration::from_secs(1);
    let held: Vec<_> = std::iter::from_fn(|| scene.ask())
        .take(WAITING_MAX + 5)
        .collect();
    assert_eq!(held.len(), WAITING_MAX);
}
