//! The events of a run as a table with a column for each node and one for the network.

use super::{
    super::{cluster::plan::FaultKind, spike::SpikeOutcome},
    TrialRun,
    scenes::SPIKE,
    summary::Clock,
};
use std::{collections::BTreeSet, fmt::Write as _, time::Duration};

/// The column of events that concern no single node.
const NETWORK: usize = 0;

pub(super) fn describe(run: &TrialRun) -> String {
    let plan = &run.script.plan;
    let mut events: Vec<(Duration, usize, String)> = Vec::new();
    for fault in &plan.faults {
        let column = node_of(&fault.kind).map_or(NETWORK, |node| node + 1);
        events.push((fault.begins, column, plan.name(&fault.kind)));
        events.push((fault.ends, column, "that is over".to_owned()));
    }

    if let Some(spike) = run.script.spike {
        events.extend([
            (spike.begins, NETWORK, SPIKE.to_owned()),
            (spike.ends, NETWORK, "that is over".to_owned()),
        ]);
    }

    for service in &run.spiked {
        let refused: Vec<_> = service
            .asked()
            .iter()
            .filter(|asked| asked.outcome == SpikeOutcome::Refused)
            .map(|asked| asked.at)
            .collect();

        for (at, which) in [
            (refused.iter().min(), "first"),
            (refused.iter().max(), "last"),
        ] {
            events.extend(at.map(|at| {
                (
                    *at,
                    NETWORK,
                    format!("{which} refusal for the sake of {}", service.name),
                )
            }));
        }
    }

    for (node, (starts, reads)) in run.starts.iter().zip(&run.reads).enumerate() {
        let began = |from: &str, revision| format!("begins with {from} ({revision})");
        events.extend(starts.iter().map(|start| {
            let from = if start.is_sound {
                "its file"
            } else {
                "what it remembers"
            };
            (start.at, node + 1, began(from, &start.serves))
        }));

        events.extend(reads.iter().map(|(at, revision)| {
            let read = revision.as_ref().map_or_else(
                || "refuses its file".to_owned(),
                |revision| format!("serves {revision}"),
            );
            (*at, node + 1, read)
        }));

        events.extend(
            missed_members(run, node)
                .into_iter()
                .map(|(at, sight)| (at, node + 1, sight)),
        );
    }

    for asked in run.asked.iter().filter(|asked| asked.is_failed()) {
        let status = asked
            .status
            .map_or_else(|| "no answer".to_owned(), |status| status.to_string());
        events.push((
            asked.ended,
            asked.node + 1,
            format!("{status} to {}", run.flows[asked.flow].target),
        ));
    }

    events.sort();

    let names = || {
        ["between them"]
            .into_iter()
            .chain(plan.nodes.iter().copied())
    };

    let width = |column: usize, name: &str| {
        let texts = events
            .iter()
            .filter(|(_, of, _)| *of == column)
            .map(|(.., text)| text.chars().count());
        texts.chain([name.len()]).max().unwrap_or_default() + 2
    };

    let widths: Vec<usize> = names()
        .enumerate()
        .map(|(column, name)| width(column, name))
        .collect();
    let heads: String = names()
        .zip(&widths)
        .map(|(name, width)| format!("{name:<width$}"))
        .collect();

    let clock = if run.lasted < Duration::from_secs(3_600) {
        9
    } else {
        13
    };

    let mut out = format!("{:<clock$}{}\n", "m:s.ms", heads.trim_end());
    for (at, column, text) in events {
        let before: usize = widths[..column].iter().sum();
        let when = format!("{}.{:03}", Clock(at), at.subsec_millis());
        writeln!(out, "{when:<clock$}{:before$}{text}", "")
            .expect("writing to a string cannot fail");
    }

    out
}

/// The node that a fault concerns, if it is a single one.
fn node_of(kind: &FaultKind) -> Option<usize> {
    match kind {
        FaultKind::Crash { node, .. }
        | FaultKind::Restart { node }
        | FaultKind::Clock { node, .. }
        | FaultKind::Disk { node, .. } => Some(*node),
        _ => None,
    }
}

/// When the set of members that a node does not see alive changed.
fn missed_members(run: &TrialRun, node: usize) -> Vec<(Duration, String)> {
    let plan = &run.script.plan;
    let (mut before, mut changes) = (BTreeSet::new(), Vec::new());
    for poll in run.findings.polls.iter().filter(|poll| poll.by == node) {
        let alive = |other: &usize| {
            poll.members
                .get(other)
                .is_some_and(|member| member.seen == "alive")
        };

        let missed: BTreeSet<usize> = (0..plan.nodes.len())
            .filter(|other| !alive(other))
            .collect();
        if missed != before {
            let names: Vec<&str> = missed.iter().map(|other| plan.nodes[*other]).collect();
            let sight = if names.is_empty() {
                "sees all".to_owned()
            } else {
                format!("does not see {}", names.join(", "))
            };
            changes.push((poll.at, sight));
            before = missed;
        }
    }

    changes
}
