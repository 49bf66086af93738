//! Reports members that join, leave, fail and return, for the log and the events of this node.
//!
//! Changes within about a second are reported together, so that a cluster's startup or a region's
//! partition takes only a few log lines.

use cluster::{
    log::LogLevel,
    member::{ClusterView, MemberLiveness},
};
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};
use strum::IntoStaticStr;

/// Membership changes are logged together once there was no new one for this long, and after
/// `LONGEST` at the latest.
const QUIET: Duration = Duration::from_secs(1);
const LONGEST: Duration = Duration::from_secs(5);

/// How long a member of another region may be missing from the view before it counts as removed.
/// While a region forms, its representatives change, and a new one may not have listed it yet.
const UNLISTED_FOR: Duration = Duration::from_secs(30);

/// The limit on member names in one log line. Further members are only counted.
const NAMES_MAX: usize = 20;

/// The liveness and generation (run number) of each other cluster member by name, as used to detect
/// membership changes for the log.
type LoggedMembers = BTreeMap<Arc<str>, (MemberLiveness, u64)>;

/// The limit on members with the same membership change that each get an entry in the event log.
/// More members share one entry.
const EVENTS_MAX: usize = 5;

/// One log line about members that have had the same event, such as joining.
pub(super) struct MemberReport {
    event: MemberEvent,
    pub(super) at: Instant,
    /// How long the cluster members in this report were unreachable.
    gone_for: Duration,
    names: Vec<Arc<str>>,
    /// Whether the report lists the members that this node found when it started, rather than ones
    /// that have joined since.
    is_first: bool,
}

#[derive(Default)]
pub(super) struct MemberLog {
    members: LoggedMembers,
    /// The members of other regions, each with the time since which the view has lacked it.
    remote: BTreeMap<Arc<str>, Option<Instant>>,
    /// The members' state in the last log lines. Changes that were undone since then are not
    /// logged.
    reported: LoggedMembers,
    /// The times of the first and the latest membership change that have not been logged yet.
    pending: Option<(Instant, Instant)>,
    /// Whether anything was logged before. Members that this node finds when it starts have not
    /// just joined.
    has_reported: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
enum MemberEvent {
    Joined,
    Back,
    /// The member was restarted before it counted as gone.
    Restarted,
    Gone,
    Left,
    Removed,
}

impl MemberLog {
    pub(super) fn update(&mut self, view: &ClusterView, now: Instant) {
        let others = view
            .members
            .values()
            .filter(|member| member.name != view.me);
        let state = others
            .map(|member| (member.name.clone(), (member.liveness, member.generation)))
            .collect();
        let before = std::mem::replace(&mut self.members, state);
        self.keep_unlisted(view, &before, now);

        if self.unreported_events(now).next().is_none() {
            self.pending = None;
        } else if self.pending.is_none() || before != self.members {
            self.pending = Some((self.pending.map_or(now, |(first, _)| first), now));
        }
    }

    /// Keeps the last state of the members of other regions that the view has only just lost.
    fn keep_unlisted(&mut self, view: &ClusterView, before: &LoggedMembers, now: Instant) {
        self.remote.retain(|name, since| {
            !view.members.contains_key(name) && now < *since.get_or_insert(now) + UNLISTED_FOR
        });
        let unlisted = before
            .iter()
            .filter(|(name, _)| self.remote.contains_key(*name));
        self.members
            .extend(unlisted.map(|(name, state)| (name.clone(), *state)));

        let listed = view
            .members
            .values()
            .filter(|it| it.info.region != view.region);
        self.remote
            .extend(listed.map(|member| (member.name.clone(), None)));
    }

    /// How long until membership changes are due to be logged; `None` if there are none.
    pub(super) fn next_report_in(&self, now: Instant) -> Option<Duration> {
        let (first, latest) = self.pending?;
        Some(
            (latest + QUIET)
                .min(first + LONGEST)
                .saturating_duration_since(now),
        )
    }

    /// Returns the membership changes that are due to be logged, grouped by kind of event.
    pub(super) fn take_reports(&mut self, now: Instant) -> Vec<MemberReport> {
        let Some((_, latest)) = self.pending else {
            return Vec::new();
        };
        if self.next_report_in(now) != Some(Duration::ZERO) {
            return Vec::new();
        }

        let mut reports: BTreeMap<MemberEvent, (Duration, Vec<Arc<str>>)> = BTreeMap::new();
        for (name, event, gone_for) in self.unreported_events(latest) {
            let (longest, names) = reports.entry(event).or_default();
            *longest = gone_for.max(*longest);
            names.push(name.clone());
        }

        self.pending = None;
        self.reported.clone_from(&self.members);
        let is_first = !std::mem::replace(&mut self.has_reported, true);
        let report = |(event, (gone_for, names))| MemberReport {
            event,
            at: latest,
            gone_for,
            names,
            is_first,
        };

        reports.into_iter().map(report).collect()
    }

    /// Returns the membership changes that are not logged yet, each with how long the member was
    /// gone.
    fn unreported_events(
        &self,
        now: Instant,
    ) -> impl Iterator<Item = (&Arc<str>, MemberEvent, Duration)> {
        let of_seen = self.members.iter().filter_map(move |(name, state)| {
            let (event, gone_for) = event_of(self.reported.get(name), *state, now)?;
            Some((name, event, gone_for))
        });
        let removed = self.reported.iter().filter(|(name, (state, _))| {
            *state != MemberLiveness::Left && !self.members.contains_key(*name)
        });
        of_seen.chain(removed.map(|(name, _)| (name, MemberEvent::Removed, Duration::ZERO)))
    }
}

impl MemberReport {
    pub(super) fn line(&self) -> String {
        line(self.event, self.gone_for, &self.names, !self.is_first)
    }

    pub(super) fn level(&self) -> LogLevel {
        if self.event == MemberEvent::Gone {
            LogLevel::Warn
        } else {
            LogLevel::Info
        }
    }

    /// Returns the name of the event, such as `joined`.
    pub(super) fn what(&self) -> &'static str {
        if self.is_first {
            "sees"
        } else {
            self.event.name()
        }
    }

    /// Returns the event log entries for this membership change, as pairs of member name and text.
    /// There is usually one for each member, so that nodes report the same event about a member
    /// although they may have seen others at the same time.
    pub(super) fn events(&self) -> Vec<(String, String)> {
        if self.is_first || self.names.len() > EVENTS_MAX {
            return vec![(self.names.join(", "), self.line())];
        }

        let text =
            |name: &Arc<str>| line(self.event, self.gone_for, std::slice::from_ref(name), true);
        self.names
            .iter()
            .map(|name| (name.to_string(), text(name)))
            .collect()
    }
}

impl MemberEvent {
    fn name(self) -> &'static str {
        self.into()
    }
}

fn event_of(
    reported: Option<&(MemberLiveness, u64)>,
    (liveness, generation): (MemberLiveness, u64),
    now: Instant,
) -> Option<(MemberEvent, Duration)> {
    let event = match (reported, liveness) {
        (None, MemberLiveness::Alive) => MemberEvent::Joined,
        (Some((MemberLiveness::Alive, before)), MemberLiveness::Alive) if *before != generation => {
            MemberEvent::Restarted
        }
        (Some((MemberLiveness::Gone { since }, _)), MemberLiveness::Alive) => {
            return Some((MemberEvent::Back, now.saturating_duration_since(*since)));
        }
        (Some((MemberLiveness::Left, _)), MemberLiveness::Alive) => MemberEvent::Back,
        (
            None | Some((MemberLiveness::Alive | MemberLiveness::Left, _)),
            MemberLiveness::Gone { .. },
        ) => MemberEvent::Gone,
        (Some((MemberLiveness::Alive | MemberLiveness::Gone { .. }, _)), MemberLiveness::Left) => {
            MemberEvent::Left
        }
        _ => return None,
    };

    Some((event, Duration::ZERO))
}

fn line(event: MemberEvent, gone_for: Duration, names: &[Arc<str>], has_reported: bool) -> String {
    let one = names.len() == 1;
    let (members, was) = if one {
        ("member", "was")
    } else {
        ("members", "were")
    };

    let more = names.len().saturating_sub(NAMES_MAX);
    let mut named = names
        .iter()
        .take(NAMES_MAX)
        .map(|name| &**name)
        .collect::<Vec<_>>()
        .join(", ");

    if more > 0 {
        named += &format!(" and {more} more");
    }
    let seconds = gone_for.as_secs();

    match event {
        MemberEvent::Joined if has_reported => format!("{members} {named} joined"),
        MemberEvent::Joined => format!("discovered {} other {members}: {named}", names.len()),
        MemberEvent::Back if seconds > 0 => {
            format!("{members} {named} came back after {seconds}s")
        }
        MemberEvent::Back => format!("{members} {named} came back"),
        MemberEvent::Restarted => format!("{members} {named} restarted"),
        MemberEvent::Gone if one => {
            format!("member {named} is gone: stopped responding without leaving the cluster")
        }
        MemberEvent::Gone => {
            format!("members {named} are gone: stopped responding without leaving the cluster")
        }
        MemberEvent::Left => format!("{members} {named} left"),
        MemberEvent::Removed => {
            format!(
                "{members} {named} {was} removed (by `shoal force-leave`, by a lock-out, or after \
                 being unreachable for `forget_after`, which defaults to 24h)"
            )
        }
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    /// Checks the log lines of the node `me`. Each of `seconds` has a time and the members that it
    /// sees from then on: `b` is alive, `b!` is gone, `b.` has left, and `b2` has restarted. Only
    /// `far` is of another region.
    fn check(seconds: &[(u64, &str)], expected: &[&str]) {
        let start = Instant::now();
        let (mut log, mut lines) = (MemberLog::default(), Vec::new());
        let mut state = seconds.iter().peekable();
        let mut view = ClusterView::new("me", &[("eu", "me")]);
        for second in 0..60 {
            let now = start + Duration::from_secs(second);
            if let Some((_, members)) = state.next_if(|(at, _)| *at == second) {
                let names: Vec<&str> = members
                    .split_whitespace()
                    .map(|member| member.trim_end_matches(['!', '.', '2']))
                    .collect();
                let all: Vec<(&str, &str)> = names
                    .iter()
                    .chain([&"me"])
                    .map(|name| (if *name == "far" { "us" } else { "eu" }, *name))
                    .collect();
                let before = std::mem::replace(&mut view, ClusterView::new("me", &all));

                for (name, member) in names.iter().zip(members.split_whitespace()) {
                    let known = view.members.get_mut(*name).expect("a member");
                    let gone_before = before
                        .members
                        .get(*name)
                        .map(|member| member.liveness)
                        .filter(|state| matches!(state, MemberLiveness::Gone { .. }));

                    match &member[name.len()..] {
                        "!" => {
                            known.liveness =
                                gone_before.unwrap_or(MemberLiveness::Gone { since: now })
                        }
                        "." => known.liveness = MemberLiveness::Left,
                        "2" => known.generation = 2,
                        _ => {}
                    }
                }
            }

            log.update(&view, now);
            lines.extend(
                log.take_reports(now)
                    .iter()
                    .map(|report| format!("{second}: {}", report.line())),
            );
        }

        assert_eq!(lines, expected, "{seconds:?}");
    }

    #[test]
    fn a_member_that_fails_and_returns_is_logged_by_name() {
        check(
            &[(0, "b"), (10, "b!"), (22, "b2")],
            &[
                "1: discovered 1 other member: b",
                "11: member b is gone: stopped responding without leaving the cluster",
                "23: member b came back after 12s",
            ],
        );

        check(
            &[(0, "b"), (10, "b2"), (20, "b2 c"), (30, "b. c"), (40, "c")],
            &[
                "1: discovered 1 other member: b",
                "11: member b restarted",
                "21: member c joined",
                "31: member b left",
            ],
        );

        check(
            &[(0, "b"), (10, "b!"), (20, "")],
            &[
                "1: discovered 1 other member: b",
                "11: member b is gone: stopped responding without leaving the cluster",
                "21: member b was removed (by `shoal force-leave`, by a lock-out, or after being \
                 unreachable for `forget_after`, which defaults to 24h)",
            ],
        );
    }

    #[test]
    fn a_member_that_its_region_briefly_does_not_list_was_not_removed() {
        check(
            &[(0, "far"), (5, ""), (15, "far"), (20, "")],
            &[
                "1: discovered 1 other member: far",
                "51: member far was removed (by `shoal force-leave`, by a lock-out, or after being \
                 unreachable for `forget_after`, which defaults to 24h)",
            ],
        );
    }

    #[test]
    fn events_that_are_undone_within_a_second_are_not_logged() {
        // A member that is only known from others is not alive before this node has heard from it.
        check(
            &[
                (0, "b!"),
                (1, "b"),
                (10, "b c!"),
                (11, "b c"),
                (20, "b! c"),
                (21, "b c"),
            ],
            &["2: discovered 1 other member: b", "12: member c joined"],
        );
    }

    #[test]
    fn many_events_at_once_are_a_few_lines() {
        check(
            &[(0, "b"), (1, "b c"), (2, "b c d"), (10, "b! c! d")],
            &[
                "3: discovered 3 other members: b, c, d",
                "11: members b, c are gone: stopped responding without leaving the cluster",
            ],
        );

        let names: Vec<String> = (10..60).map(|number| format!("n{number}x")).collect();
        let mut log = MemberLog::default();
        let start = Instant::now();
        let all: Vec<(&str, &str)> = names.iter().map(|name| ("eu", &**name)).collect();

        // A new member comes every half second, without end.
        let mut lines = Vec::new();
        for (at, count) in (1..=all.len()).enumerate() {
            let now = start + Duration::from_millis(500) * at as u32;
            log.update(&ClusterView::new("me", &all[..count]), now);
            lines.extend(log.take_reports(now).iter().map(MemberReport::line));
        }

        assert_eq!(lines.len(), 4, "{lines:#?}");
        let mut crowd = MemberLog::default();
        crowd.update(&ClusterView::new("me", &all), start);

        let reports = crowd.take_reports(start + QUIET);
        let line = reports[0].line();
        assert!(
            line.starts_with("discovered 50 other members: n10x, ")
                && line.ends_with(", n29x and 30 more"),
            "{line}"
        );
    }

    #[test]
    fn each_member_has_an_event_of_its_own_unless_there_are_many() {
        let events = |event, names: &[&str], is_first| {
            let names = names.iter().map(|name| Arc::from(*name)).collect();
            MemberReport {
                event,
                at: Instant::now(),
                gone_for: Duration::ZERO,
                names,
                is_first,
            }
            .events()
        };

        let both = [
            ("b".to_string(), "member b left".to_string()),
            ("c".to_string(), "member c left".to_string()),
        ];
        assert_eq!(events(MemberEvent::Left, &["b", "c"], false), both);
        assert_eq!(
            events(MemberEvent::Left, &["b", "c", "d", "e", "f", "g"], false).len(),
            1
        );
        assert_eq!(
            events(MemberEvent::Joined, &["b", "c"], true)[0].1,
            "discovered 2 other members: b, c"
        );
    }
}
