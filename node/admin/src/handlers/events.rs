//! Admin API handlers for the event log: this node's events, and the events of all members merged
//! into one timeline.
//!
//! The timeline uses the clock of the node that handles the request. When another member replies,
//! its clock offset is estimated and its timestamps are corrected. The margin of error depends on
//! the round-trip time, and is included in the response. Events that are closer together than this
//! margin may have happened in the opposite order.

use crate::exchange::{
    filters::EventFilter,
    reply::{AdminResult, Reply},
    request::AdminRequest,
};
use api::{
    SilentMember,
    events::{ClusterEvent, ClusterEvents, EventClock, EventFacts, NodeEvent, NodeEvents},
};
use config::unix_millis;
use membership::member_api::MemberAnswer;
use records::clients::format_date;
use std::{
    cmp::Reverse,
    collections::HashMap,
    ops::Range,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use telemetry::events::{Event, EventLog};

/// Equal events that several nodes report within this time are merged, since some notice a lost
/// member later than others.
const TOGETHER: Duration = Duration::from_secs(15);

/// The newest events of this node that match.
fn find(events: &EventLog, node: &str, filter: &EventFilter, wall: SystemTime) -> NodeEvents {
    let mut found = events.all();
    found.retain(|(_, event)| filter.matches(event, node, wall));
    found.sort_by_key(|(id, event)| Reverse((event.at, *id)));
    let more = found.len() > filter.limit;
    found.truncate(filter.limit);

    let items = found
        .into_iter()
        .map(|(id, event)| node_event(id, event, node))
        .collect();
    let forgotten = events
        .forgotten()
        .into_iter()
        .map(|(kind, until)| (kind.name().to_string(), format_date(until)));

    NodeEvents {
        now_ms: unix_millis(wall),
        items,
        more,
        forgotten: forgotten.collect(),
    }
}

fn node_event(id: u64, event: Event, node: &str) -> NodeEvent {
    let facts = EventFacts {
        ts: format_date(event.at),
        ts_ms: unix_millis(event.at),
        kind: event.kind.name().into(),
        what: event.what.into(),
        about: event.about,
        text: event.text,
        refused: event.refused,
    };

    NodeEvent {
        id: format!("{node}/{id}"),
        node: node.into(),
        facts,
    }
}

/// How far the clock of a member is ahead of the clock of this node, in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ClockDifference {
    ahead: i64,
    /// The largest possible error of the estimated clock difference (`ahead`), in milliseconds.
    error: i64,
}

impl ClockDifference {
    /// Estimates the clock difference to a member. `theirs` is what the member's clock showed at
    /// some time while this node `waited`.
    fn new(waited: &Range<SystemTime>, theirs: u64) -> Self {
        let [asked, answered, theirs] =
            [unix_millis(waited.start), unix_millis(waited.end), theirs].map(u64::cast_signed);

        // Milliseconds are cut off on both sides.
        let error = answered.saturating_sub(asked).max(0) / 2 + 1;
        let ahead = theirs.saturating_sub(asked.midpoint(answered));

        // The clocks may well be the same, and times that are left alone do not change from one
        // request to the next.
        if ahead.saturating_abs() <= error {
            Self {
                ahead: 0,
                error: error + ahead.abs(),
            }
        } else {
            Self { ahead, error }
        }
    }
}

/// Merges the reports of several nodes about the same event. Reports and events are paired with
/// their clock-corrected times.
fn join_reports(mut reports: Vec<(i64, NodeEvent)>) -> Vec<(i64, ClusterEvent)> {
    reports.sort_by_key(|(at, _)| *at);
    let mut merged = Vec::<(i64, ClusterEvent)>::new();
    let mut latest = HashMap::<[String; 3], usize>::new();
    for (at, NodeEvent { id, node, facts }) in reports {
        let key = [facts.kind.clone(), facts.what.clone(), facts.about.clone()];
        let same = latest.get(&key).map(|place| &mut merged[*place]);

        // A node reports an event once: its second report is about the next one.
        match same.filter(|(first_at, event)| {
            at - *first_at <= TOGETHER.as_millis() as i64 && !event.nodes.contains(&node)
        }) {
            Some((_, event)) => {
                event.nodes.push(node);
                event.ids.push(id);
                event.facts.refused = event
                    .facts
                    .refused
                    .map(|sum| sum.saturating_add(facts.refused.unwrap_or_default()))
                    .or(facts.refused);
            }
            None => {
                latest.insert(key, merged.len());
                merged.push((
                    at,
                    ClusterEvent {
                        ids: vec![id],
                        nodes: vec![node],
                        facts,
                    },
                ));
            }
        }
    }

    merged
}

/// Merges the event lists of all members into one timeline. The first answer is from this node.
fn merge(answers: Vec<MemberAnswer>, limit: usize) -> ClusterEvents {
    let mut timeline = ClusterEvents::default();
    if let Some(own) = answers.first() {
        timeline.by = own.member.to_string();
        timeline.now_ms = unix_millis(own.waited.end);
    }

    let mut reports = Vec::new();
    for MemberAnswer {
        member,
        reply: page,
        waited,
    } in answers
    {
        let page = page.and_then(|page| {
            serde_json::from_value(page)
                .map_err(|error| format!("invalid event list in the response: {error}").into())
        });
        let page: NodeEvents = match page {
            Ok(page) => page,
            Err(why) => {
                timeline.silent.push(SilentMember {
                    name: member.to_string(),
                    why,
                });
                continue;
            }
        };

        let clock = ClockDifference::new(&waited, page.now_ms);
        timeline.clocks.push(EventClock {
            name: member.to_string(),
            ahead_ms: clock.ahead,
            error_ms: clock.error,
        });

        timeline.more |= page.more;

        // The oldest first, so that events of the same millisecond keep their order.
        reports.extend(page.items.into_iter().rev().map(|item| {
            (
                item.facts.ts_ms.cast_signed().saturating_sub(clock.ahead),
                item,
            )
        }));

        for (kind, until) in page.forgotten {
            let latest = timeline.forgotten.entry(kind).or_default();
            *latest = until.max(std::mem::take(latest));
        }
    }

    let merged = join_reports(reports);
    timeline.more |= merged.len() > limit;
    for (at, mut event) in merged.into_iter().rev().take(limit) {
        event.facts.ts_ms = u64::try_from(at).unwrap_or_default();
        event.facts.ts = format_date(UNIX_EPOCH + Duration::from_millis(event.facts.ts_ms));
        timeline.items.push(event);
    }

    timeline
}

impl AdminRequest<'_> {
    pub(crate) fn events(self) -> AdminResult<NodeEvents> {
        let filter = self.query.events()?;
        let node = self.node;
        Ok(Reply::json(&find(
            &node.telemetry.events,
            &node.snapshot.load().gateway.node.name,
            &filter,
            node.world.wall_time(),
        )))
    }

    pub(crate) fn cluster_events(self) -> AdminResult<ClusterEvents> {
        let limit = self.query.events()?.limit;
        let query = self.head.uri.query().unwrap_or_default().to_string();
        Ok(Reply::for_all_members(
            "/v1/events",
            query,
            move |answers| merge(answers, limit),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use telemetry::events::EventKind;

    fn at(millis: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(millis)
    }

    /// Builds a member's event list as if its clock were `ahead` milliseconds fast and its reply
    /// took 10 ms.
    fn answer(member: &str, ahead: u64, events: &[(u64, &'static str, &str)]) -> MemberAnswer {
        let log = EventLog::default();
        for (when, what, about) in events {
            log.add(Event::new(
                EventKind::Member,
                what,
                *about,
                format!("{about} {what}"),
                at(*when + ahead),
            ));
        }

        let filter = EventFilter {
            limit: 100,
            ..EventFilter::default()
        };
        let page = find(&log, member, &filter, at(100_005 + ahead));
        MemberAnswer {
            member: member.into(),
            reply: Ok(json!(page)),
            waited: at(100_000)..at(100_010),
        }
    }

    fn told(page: &ClusterEvents) -> Vec<String> {
        page.items
            .iter()
            .map(|item| {
                format!(
                    "{} {} {}",
                    item.facts.ts_ms,
                    item.facts.text,
                    json!(item.nodes)
                )
            })
            .collect()
    }

    #[test]
    fn the_same_event_of_several_nodes_is_one() {
        let answers = vec![
            answer(
                "a",
                0,
                &[
                    (50_000, "gone", "c"),
                    (70_000, "back", "c"),
                    (80_000, "gone", "c"),
                ],
            ),
            answer(
                "b",
                0,
                &[
                    (52_000, "gone", "c"),
                    (90_000, "gone", "c"),
                    (91_000, "gone", "d"),
                ],
            ),
        ];

        let expected = [
            r#"91000 d gone ["b"]"#,
            r#"80000 c gone ["a","b"]"#,
            r#"70000 c back ["a"]"#,
            r#"50000 c gone ["a","b"]"#,
        ];
        assert_eq!(told(&merge(answers.clone(), 100)), expected);
        assert_eq!(told(&merge(answers, 1)), expected[..1], "the newest one");
    }

    #[test]
    fn what_a_node_reports_twice_are_two_events() {
        let page = merge(
            vec![answer(
                "a",
                0,
                &[(1_000, "gone", "c"), (2_000, "gone", "c")],
            )],
            100,
        );
        assert_eq!(told(&page).len(), 2);
    }

    #[test]
    fn events_of_the_same_millisecond_keep_their_order() {
        let page = merge(
            vec![answer(
                "a",
                0,
                &[(1_000, "refuses", "x"), (1_000, "ends", "x")],
            )],
            100,
        );
        assert_eq!(
            told(&page),
            [r#"1000 x ends ["a"]"#, r#"1000 x refuses ["a"]"#],
            "the newest first"
        );
    }

    #[test]
    fn the_times_of_a_clock_that_is_ahead_are_corrected() {
        let answers = vec![
            answer("a", 0, &[(50_000, "gone", "x")]),
            answer("b", 7_000, &[(49_000, "gone", "y")]),
        ];

        let page = merge(answers, 100);
        assert_eq!(
            told(&page),
            [r#"50000 x gone ["a"]"#, r#"49000 y gone ["b"]"#]
        );
        assert_eq!(
            json!(page.clocks[1]),
            json!({ "name": "b", "ahead_ms": 7_000, "error_ms": 6 })
        );

        for (theirs, expected) in [
            (100_005, (0, 6)),
            (100_008, (0, 9)),
            (100_100, (95, 6)),
            (99_000, (-1_005, 6)),
        ] {
            let clock = ClockDifference::new(&(at(100_000)..at(100_010)), theirs);
            assert_eq!((clock.ahead, clock.error), expected, "{theirs}");
        }
    }

    #[test]
    fn members_that_cannot_tell_are_named() {
        let waited = at(0)..at(1);
        let strange = MemberAnswer {
            member: "b".into(),
            reply: Ok(json!([])),
            waited: waited.clone(),
        };

        let late = MemberAnswer {
            member: "c".into(),
            reply: Err("it does not respond in time".into()),
            waited,
        };
        let page = merge(vec![answer("a", 0, &[]), strange, late], 100);
        let names: Vec<&str> = page.silent.iter().map(|member| &*member.name).collect();
        assert_eq!((names, &*page.by), (vec!["b", "c"], "a"));
    }

    #[test]
    fn the_refusals_of_all_nodes_are_added_up() {
        let report = |member: &str, refused| {
            let log = EventLog::default();
            log.add(Event {
                refused,
                ..Event::new(
                    EventKind::Limit,
                    "refuses_no_more",
                    "per-client",
                    "",
                    at(1_000),
                )
            });

            let page = find(
                &log,
                member,
                &EventFilter {
                    limit: 1,
                    ..EventFilter::default()
                },
                at(2_000),
            );

            MemberAnswer {
                member: member.into(),
                reply: Ok(json!(page)),
                waited: at(2_000)..at(2_000),
            }
        };

        let page = merge(vec![report("a", Some(7)), report("b", Some(5))], 100);
        assert_eq!(page.items[0].facts.refused, Some(12));
    }

    #[test]
    fn an_event_is_found_by_kind_age_and_node() {
        let event = Event::new(EventKind::Member, "gone", "c", "", at(60_000));
        let all = EventFilter::default;
        for (filter, expected) in [
            (all(), true),
            (
                EventFilter {
                    kind: Some(EventKind::Member),
                    ..all()
                },
                true,
            ),
            (
                EventFilter {
                    kind: Some(EventKind::Limit),
                    ..all()
                },
                false,
            ),
            (
                EventFilter {
                    node: Some("a".into()),
                    ..all()
                },
                true,
            ),
            (
                EventFilter {
                    node: Some("c".into()),
                    ..all()
                },
                true,
            ),
            (
                EventFilter {
                    node: Some("b".into()),
                    ..all()
                },
                false,
            ),
            (
                EventFilter {
                    since: Some(Duration::from_secs(40)),
                    ..all()
                },
                true,
            ),
            (
                EventFilter {
                    since: Some(Duration::from_secs(39)),
                    ..all()
                },
                false,
            ),
        ] {
            assert_eq!(
                filter.matches(&event, "a", at(100_000)),
                expected,
                "{filter:?}"
            );
        }
    }
}
