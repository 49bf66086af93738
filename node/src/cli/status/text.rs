//! The text of `shoal status`: one block for each incident, and then the notes.

use super::Status;
use crate::cli::count;
use admin::analysis::{incidents::few, watch::rounded};
use api::{
    incidents::{Affected, Incident},
    outcomes::Change,
    problems::{Finding, Severity},
};
use std::time::Duration;

/// The width of the column that has `problem` or `note`.
const MARGIN: usize = 9;

pub(super) fn render(status: &Status) -> String {
    // The incidents cover the other findings.
    let mut notes: Vec<_> = status.findings.iter().collect();
    notes.retain(|finding| finding.level == Severity::Note);

    let verdict = verdict(status, notes.len());
    let mut lines = vec![format!("{verdict}: {}", status.summary)];
    for incident in &status.incidents {
        lines.extend(incident_lines(incident));
    }
    if let more @ 1.. = status.incident_count.saturating_sub(status.incidents.len()) {
        lines.push(indented(
            "",
            &format!("and {}", count(more, "more incident")),
        ));
    }

    for Finding {
        level,
        text,
        details,
        next,
    } in notes
    {
        lines.push(indented(level.as_str(), text));
        lines.extend(details.iter().map(|detail| indented("", detail)));
        lines.push(indented("", &format!("next: shoal {next}")));
    }

    lines
        .iter()
        .map(|line| line.replace(char::is_control, " ") + "\n")
        .collect()
}

fn verdict(status: &Status, notes: usize) -> String {
    let acknowledged = status
        .incidents
        .iter()
        .filter(|it| it.acknowledged.is_some())
        .count();
    let problems = status.incident_count.saturating_sub(acknowledged);

    let mut parts = Vec::new();
    if problems > 0 {
        parts.push(count(problems, "problem"));
    } else if acknowledged == 0 {
        parts.push(
            if notes == 0 {
                "all is well"
            } else {
                "no problems"
            }
            .to_string(),
        );
    }
    if acknowledged > 0 {
        parts.push(count(acknowledged, "acknowledged problem"));
    }
    if problems == 0 && notes > 0 {
        parts.push(count(notes, "note"));
    }
    parts.join(", ")
}

fn incident_lines(incident: &Incident) -> Vec<String> {
    let since = format!(
        "{} ({}), on {}",
        incident.since,
        rounded(Duration::from_secs(incident.for_s)),
        few(incident.nodes.iter())
    );

    let mut fields = vec![("since", since), ("cause", incident.reason.to_string())];
    fields.extend(incident.details.iter().map(|detail| ("", detail.clone())));
    fields.extend(
        incident
            .change
            .iter()
            .map(|change| ("change", change_text(change))),
    );

    let mut affects: Vec<_> = incident.affects.iter().map(affected_text).collect();
    if let more @ 1.. = incident.affects_count.saturating_sub(affects.len()) {
        affects.push(format!("{more} more"));
    }
    affects.extend(incident.effects.iter().cloned());
    if !affects.is_empty() {
        fields.push(("affects", affects.join(", ")));
    }

    fields.push(("next", incident.advice.clone()));
    fields.push(("", format!("shoal {}", incident.next)));
    fields.push(("id", incident.id.clone()));

    let mut level = "problem";
    if let Some(known) = &incident.acknowledged {
        level = "known";
        let colon = if known.note.is_empty() { "" } else { ": " };
        fields.push((
            "",
            format!(
                "acknowledged by {} until {}{colon}{}",
                known.by, known.until, known.note
            ),
        ));
    }

    let mut lines = vec![indented(level, &incident.title)];
    lines.extend(
        fields
            .iter()
            .map(|(name, value)| indented("", &indented(name, value))),
    );
    lines
}

fn change_text(change: &Change) -> String {
    let before = rounded(Duration::from_secs(change.before_s));
    format!("{change} ({before} earlier)")
}

fn affected_text(
    Affected {
        kind,
        name,
        unserved_percent,
        ..
    }: &Affected,
) -> String {
    match unserved_percent {
        Some(percent) => format!("{kind} {name} ({percent}% not served)"),
        None => format!("{kind} {name}"),
    }
}

fn indented(label: &str, text: &str) -> String {
    format!("{label:<MARGIN$}{text}")
}
