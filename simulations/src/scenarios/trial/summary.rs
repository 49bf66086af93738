//! The summary of a run for people: events, limits, failures, and broken invariants.

use super::{
    super::cluster::{SETTLED_WITHIN, plan::ClusterPlan},
    Scene, TrialRun,
    promises::{admitted, bound, limit_text, worst},
    scenes::{ExtraClient, SPIKE},
    spiked_services::{self, SpikedService},
};
use crate::invariants::Violation;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::{self, Write as _},
    time::Duration,
};

/// Minutes and seconds, and hours if there are any.
pub(super) struct Clock(pub(super) Duration);

impl fmt::Display for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0.as_secs();
        match seconds / 3_600 {
            0 => write!(f, "{:>2}:{:02}", seconds / 60, seconds % 60),
            hours => write!(f, "{hours}:{:02}:{:02}", seconds / 60 % 60, seconds % 60),
        }
    }
}

/// Requests shortly after the last event are not part of the column "afterwards".
const AFTER: Duration = Duration::from_secs(2);

pub(super) fn describe(
    scene: &Scene,
    seed: u64,
    run: &TrialRun,
    violations: &[Violation],
) -> String {
    let mut out = String::new();
    let plan = &run.script.plan;
    let regions = run.sim_config.regions.join(", ");
    let mut line = |text: fmt::Arguments<'_>| {
        writeln!(out, "{text}").expect("writing to a string cannot fail")
    };
    line(format_args!("{}: {}", scene.name, scene.about));

    let file = run.file.as_ref().map_or_else(
        || "an example; name your own file with -c".to_owned(),
        |file| file.display().to_string(),
    );
    line(format_args!(
        "{} nodes in {} regions ({regions}), seed {seed}, on {file}\n",
        plan.nodes.len(),
        plan.regions()
    ));

    for (at, what) in event_lines(run) {
        line(format_args!("{}  {what}", Clock(at)));
    }

    if !run.guessers.is_empty() {
        line(format_args!(
            "\n{}",
            super::guessers::describe(&run.guessers).trim_end()
        ));
    }

    if run.script.spike.is_some() {
        line(format_args!(
            "\n{}",
            spiked_services::describe(&run.sim_config, &run.spiked).trim_end()
        ));
    } else {
        line(format_args!("\n{}", limits(run)));
        let failed = run.asked.iter().filter(|asked| asked.is_failed()).count();
        let refused = run
            .asked
            .iter()
            .filter(|asked| asked.status == Some(429))
            .count();
        line(format_args!(
            "requests  {} asked, {refused} over a limit, {failed} failed",
            run.asked.len()
        ));
    }

    for (what, times, last) in failures(run) {
        line(format_args!(
            "          {times} times {what}, last at {}",
            Clock(last).to_string().trim_start()
        ));
    }

    for route in &run.routes_without_request {
        line(format_args!(
            "not tried {route}: no request is known that this route takes, and no other one"
        ));
    }

    for flow in run
        .flows
        .iter()
        .filter(|flow| !flow.buckets.is_empty() && run.spiked.is_empty())
    {
        let tightest = flow
            .buckets
            .iter()
            .filter_map(|bucket| worst(run, &bucket.limit))
            .map(|worst| worst.connected);
        let least = tightest.fold(f64::INFINITY, f64::min);
        if least.is_finite() && flow.rate * (flow.cost as f64) < least {
            line(format_args!(
                "not full  {}: {:.0} requests a second are less than its limit allows",
                flow.route, flow.rate
            ));
        }
    }

    for flow in run.flows.iter().filter(|flow| flow.has_places) {
        line(format_args!(
            "not full  {}: endpoints answer at once here, so its limit on requests at once is not \
             measured",
            flow.route
        ));
    }

    match violations {
        [] if !run.spiked.is_empty() && !run.spiked.iter().any(SpikedService::is_judged) => {
            line(format_args!(
                "verdict   none: nothing is promised for these services"
            ));
        }
        [] if run.asked.is_empty() && run.spiked.is_empty() => line(format_args!(
            "verdict   none: nothing was asked, so nothing was shown"
        )),
        [] => line(format_args!("verdict   every promise was kept")),
        broken => broken
            .iter()
            .for_each(|violation| line(format_args!("BROKEN    {violation}"))),
    }

    out
}

/// Most kinds of failures that are listed.
const FAILURES: usize = 8;

/// The most frequent kinds of failures: description, count, and time of the last one.
fn failures(run: &TrialRun) -> Vec<(String, usize, Duration)> {
    let mut kinds: BTreeMap<String, (usize, Duration)> = BTreeMap::new();
    for asked in run.asked.iter().filter(|asked| asked.is_failed()) {
        let status = asked
            .status
            .map_or_else(|| "no answer".to_owned(), |status| status.to_string());
        let status = if asked.is_shed {
            format!("{status} for overload")
        } else {
            status
        };

        let what = format!(
            "{status} to {} at {}",
            run.flows[asked.flow].route, run.script.plan.nodes[asked.node]
        );
        let kind = kinds.entry(what).or_default();
        *kind = (kind.0 + 1, kind.1.max(asked.ended));
    }

    let mut kinds: Vec<_> = kinds
        .into_iter()
        .map(|(what, (times, last))| (what, times, last))
        .collect();
    kinds.sort_by_key(|(_, times, _)| std::cmp::Reverse(*times));
    kinds.truncate(FAILURES);
    kinds
}

/// Faults and changed views, ordered by time.
fn event_lines(run: &TrialRun) -> Vec<(Duration, String)> {
    let plan = &run.script.plan;
    let mut event_lines: Vec<(Duration, String)> = Vec::new();
    for fault in &plan.faults {
        let what = plan.name(&fault.kind);
        event_lines.push((fault.begins, what.clone()));
        if fault.ends > fault.begins + Duration::from_secs(1) {
            event_lines.push((fault.ends, format!("{what}: over")));
        }
    }

    for demand in &run.script.demand {
        let region = &run.sim_config.regions[demand.region];
        event_lines.push((
            Duration::from_secs(demand.from),
            format!(
                "callers in {region} ask for {} times as much as usual",
                demand.times
            ),
        ));
    }

    for ExtraClient { by, from, to } in &run.script.extra_clients {
        event_lines.push((Duration::from_secs(*from), by.to_string()));
        event_lines.push((Duration::from_secs(*to), format!("{by}: over")));
    }

    if let Some(spike) = run.script.spike {
        event_lines.push((
            spike.begins,
            format!("callers in {} ask for {SPIKE}", run.sim_config.regions[0]),
        ));
        event_lines.push((spike.ends, "they ask for half of it again".to_owned()));
    }

    event_lines.extend(view_changes(run, plan));
    event_lines.sort_by_key(|(at, _)| *at);
    event_lines
}

/// When the groups of nodes that see each other changed, in words.
fn view_changes(run: &TrialRun, plan: &ClusterPlan) -> Vec<(Duration, String)> {
    let all = plan.nodes.len();
    let mut seen: BTreeMap<usize, BTreeSet<usize>> = BTreeMap::new();
    let mut last_described = String::new();
    let mut changes = Vec::new();
    for poll in &run.findings.polls {
        seen.insert(
            poll.by,
            poll.members
                .iter()
                .filter(|(_, member)| member.seen == "alive")
                .map(|(node, _)| *node)
                .collect(),
        );

        let here = seen
            .iter()
            .filter(|(node, _)| !plan.is_down(**node, poll.at));
        let mut sides: BTreeMap<&BTreeSet<usize>, BTreeSet<usize>> = BTreeMap::new();
        for (node, alive) in here {
            sides.entry(alive).or_default().insert(*node);
        }

        // Waits until the nodes with the same view are exactly those in that view. Other states are
        // transitional.
        if !sides.iter().all(|(alive, by)| *alive == by) {
            continue;
        }

        let names = |side: &BTreeSet<usize>| {
            side.iter()
                .map(|node| plan.nodes[*node])
                .collect::<Vec<_>>()
                .join(", ")
        };

        let description = match sides.keys().next() {
            Some(side) if sides.len() == 1 && side.len() == all => {
                "all nodes see each other".to_owned()
            }
            _ => format!(
                "nodes that see each other: {}",
                sides
                    .keys()
                    .map(|side| names(side))
                    .collect::<Vec<_>>()
                    .join(" | ")
            ),
        };

        // The first discovery of the nodes is no event.
        let begins =
            last_described.is_empty() && sides.keys().next().is_none_or(|side| side.len() < all);
        if description != last_described && !begins {
            last_described = description.clone();
            changes.push((poll.at, description));
        }
    }

    changes
}

/// A rate in the notation of the configuration; small ones are per minute.
pub(super) fn rate(per_second: f64) -> String {
    rate_by(per_second < 2.0, per_second)
}

fn rate_by(minute: bool, per_second: f64) -> String {
    let (count, per) = if minute {
        (per_second * 60.0, "min")
    } else {
        (per_second, "s")
    };
    let written = format!("{count:.1}");
    format!("{}/{per}", written.trim_end_matches(".0"))
}

/// A table of what each limit admitted before, during and after the events.
fn limits(run: &TrialRun) -> String {
    let begins = run.script.begin().unwrap_or(run.lasted);
    let ends = run.script.end();
    let last = run
        .asked
        .iter()
        .map(|asked| asked.ended)
        .max()
        .unwrap_or_default();
    let spans = [
        (Duration::from_secs(8).min(begins), begins),
        (begins, ends),
        (ends + AFTER, last),
    ];

    let mut rows = vec![
        [
            "limit",
            "allows",
            "callers in",
            "before",
            "meanwhile",
            "afterwards",
        ]
        .map(str::to_owned),
    ];

    for (bucket, all) in admitted(run) {
        let written = run
            .findings
            .limits
            .get(&*bucket.limit)
            .map(limit_text)
            .unwrap_or_default();

        // All rates of a limit have the same unit.
        let minute = worst(run, &bucket.limit).is_none_or(|worst| worst.connected < 2.0);
        let rates = |region: Option<usize>| {
            spans.map(|(from, to)| {
                let inside = all
                    .iter()
                    .filter(|(asked, _)| asked.ended >= from && asked.ended < to);
                let tokens: u64 = inside
                    .filter(|(asked, _)| region.is_none_or(|region| asked.region == region))
                    .map(|(_, cost)| cost)
                    .sum();
                rate_by(
                    minute,
                    tokens as f64 / to.saturating_sub(from).as_secs_f64().max(0.001),
                )
            })
        };

        for (number, name) in run.sim_config.regions.iter().enumerate() {
            let [before, meanwhile, afterwards] = rates(Some(number));
            let (limit, limit_text) = if number == 0 {
                (bucket.to_string(), written.clone())
            } else {
                Default::default()
            };

            rows.push([
                limit,
                limit_text,
                name.clone(),
                before,
                meanwhile,
                afterwards,
            ]);
        }

        let [before, meanwhile, afterwards] = rates(None);
        rows.push([
            String::new(),
            String::new(),
            "all".to_owned(),
            before,
            meanwhile,
            afterwards,
        ]);

        if let Some(worst) = worst(run, &bucket.limit) {
            // Bounds stay higher for some time after a fault.
            let calm = [
                (spans[0].0, begins.saturating_sub(Duration::from_secs(1))),
                spans[1],
                (ends + 2 * SETTLED_WITHIN, last),
            ];
            let most =
                calm.map(|(from, to)| rate_by(minute, bound(run, &bucket.limit, worst, from, to)));
            let [before, meanwhile, afterwards] = most;
            let burst = format!("and {} at once", worst.at_once);
            rows.push([
                String::new(),
                burst,
                "at most".to_owned(),
                before,
                meanwhile,
                afterwards,
            ]);
        }
    }

    if rows.len() == 1 {
        let has_places = run.flows.iter().any(|flow| flow.has_places);
        return format!(
            "no {} refuses anything here\n",
            if has_places { "rate or quota" } else { "limit" }
        );
    }

    aligned(&rows)
}

/// Lines with the cells of each column below each other.
pub(super) fn aligned<const COLUMNS: usize>(rows: &[[String; COLUMNS]]) -> String {
    let widths: Vec<usize> = (0..COLUMNS)
        .map(|column| {
            rows.iter()
                .map(|row| row[column].chars().count())
                .max()
                .unwrap_or_default()
        })
        .collect();

    let mut out = String::new();
    for row in rows {
        let cells: Vec<String> = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| format!("{cell:<width$}"))
            .collect();
        writeln!(out, "{}", cells.join("  ").trim_end()).expect("writing to a string cannot fail");
    }

    out
}
