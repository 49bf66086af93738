//! Formats the admin API's responses about configuration documents as text for a terminal.

use crate::cli::table::aligned;
use api::documents::{
    ChangeReport, ConfigChanges, ConfigConflicts, DocumentConflict, DraftImpact, ListedDocument,
    ListedRevision, MemberDocuments, ObjectsDiff, TrialStageReport,
};
use documents::{held_sentence, hold_sentence};
use std::fmt::Write;

/// The most names in one comma-separated list of the output about configuration documents. Further
/// ones are only counted.
const NAMED_MAX: usize = 8;

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or("-".into(), |value| value.to_string())
}

/// Returns the items of an optional list in a report, or none if the list is absent.
fn items<T>(list: &Option<Vec<T>>) -> &[T] {
    list.as_deref().unwrap_or_default()
}

pub(crate) fn names(all: &[impl AsRef<str>]) -> String {
    let some = all
        .iter()
        .take(NAMED_MAX)
        .map(AsRef::as_ref)
        .collect::<Vec<&str>>()
        .join(", ");

    if all.len() > NAMED_MAX {
        format!("{some} and {} more", all.len() - NAMED_MAX)
    } else {
        some
    }
}

/// Replaces control characters, because documents are written by others and must not control the
/// terminal.
fn printable(text: &str) -> String {
    text.replace("\r\n", "\n")
        .chars()
        .map(|c| {
            if c.is_control() && !matches!(c, '\n' | '\t') {
                '\u{fffd}'
            } else {
                c
            }
        })
        .collect()
}

fn table<const N: usize>(head: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    printable(&aligned(
        &std::iter::once(head.map(String::from))
            .chain(rows)
            .collect::<Vec<_>>(),
    ))
}

/// Formats the dry run of a change: its problems and what it would do.
pub(super) fn draft(draft: &ChangeReport) -> String {
    let mut out: String = draft
        .problems
        .iter()
        .map(|problem| &*problem.text)
        .collect();
    if let Some(Some(text_diff)) = &draft.text_diff {
        out += text_diff;
    }

    if draft.against_files != Some(true) {
        for one in items(&draft.documents) {
            let _ = match (&one.summary, one.removed) {
                (None, _) if one.same => continue,
                (None, true) => writeln!(out, "{}: removed", one.document),
                (Some(summary), true) => writeln!(out, "{}: removed; {summary}", one.document),
                (summary, false) => {
                    let summary = difference(summary.as_deref().unwrap_or("nothing"));
                    writeln!(out, "{}: {summary}", one.document)
                }
            };
        }
    }

    let about = match &draft.documents {
        _ if draft.against_files == Some(true) => "compared with the node's files",
        Some(_) => "all documents",
        None => &*draft.document,
    };

    let members = items(&draft.members);
    let summary = match draft.same {
        true if !members.is_empty() => "no difference from the version stored in the cluster",
        true => "no difference",
        false => difference(&draft.summary),
    };
    let _ = writeln!(out, "{about}: {summary}");
    out += &change_lines(&draft.diff);

    if !draft.unlisted.is_empty() {
        let unlisted = names(&draft.unlisted);
        let _ = writeln!(out, "only in the cluster, and left unchanged: {unlisted}");
    }

    out += &left_behind(draft);
    out += &member_lines(members);
    if !draft.settles.is_empty() {
        let _ = writeln!(
            out,
            "this change resolves the conflict with {}, which remains in the history",
            names(&draft.settles)
        );
    }

    out.extend(draft.impact().map(impact_lines));
    printable(&out)
}

/// Formats what a set of Kubernetes objects would change.
pub(super) fn objects(draft: &ObjectsDiff) -> String {
    let mut out = String::new();
    for note in &draft.notes {
        let _ = writeln!(out, "{}: {}: {}", note.object, note.reason, note.message);
    }

    let _ = writeln!(
        out,
        "Kubernetes objects on this node: {}",
        if draft.same {
            "no difference"
        } else {
            difference(&draft.summary)
        }
    );

    out += &change_lines(&draft.diff);
    out.extend(draft.impact.as_ref().map(impact_lines));

    printable(&out)
}

/// Returns the summary of a configuration change for display. `nothing` becomes a sentence that
/// says that only the files differ.
fn difference(summary: &str) -> &str {
    if summary == "nothing" {
        "files differ, but no route, service or limit settings changed"
    } else {
        summary
    }
}

fn change_lines(diff: &ConfigChanges) -> String {
    let mut out = String::new();
    for (kind, changes) in [
        ("service", &diff.services),
        ("route", &diff.routes),
        ("limit", &diff.limits),
        ("auth", &diff.auth),
        ("queue", &diff.queues),
        ("processor", &diff.processors),
        ("ban", &diff.bans),
    ] {
        for (sign, parts) in [
            ('+', &changes.added),
            ('-', &changes.removed),
            ('~', &changes.changed),
        ] {
            if !parts.is_empty() {
                let _ = writeln!(out, "  {sign} {kind} {}", names(parts));
            }
        }
    }

    if !diff.opened.is_empty() {
        let _ = writeln!(
            out,
            "currently protected, but open to all callers after this change: {}",
            names(&diff.opened)
        );
    }

    if !diff.weakened.is_empty() {
        let _ = writeln!(
            out,
            "warning: this change weakens the protection of {}",
            names(&diff.weakened)
        );
    }

    out
}

fn impact_lines(impact: &DraftImpact) -> String {
    let mut out = impact.text.clone();
    for member in items(&impact.missing) {
        let _ = writeln!(
            out,
            "impact analysis excludes requests from node {}: {}",
            member.name, member.why
        );
    }

    out
}

pub(super) fn plan(draft: &ChangeReport) -> String {
    let stages = items(&draft.stages);
    if draft.same || stages.is_empty() {
        String::new()
    } else {
        format!("starting trial: {}\n", names(stages))
    }
}

/// Formats the result of a change: its trial, and which members serve it.
pub(super) fn report(report: &ChangeReport) -> String {
    if !report.stored {
        let document = if report.documents.is_some() {
            "all documents"
        } else {
            &report.document
        };

        return format!(
            "{document}: no difference\n{}",
            member_lines(items(&report.members))
        );
    }

    let mut out: String = items(&report.trial).iter().map(stage_line).collect();
    let with_revision = |document: &str, revision: &Option<String>| {
        format!("{document} {}", or_dash(revision.as_ref()))
    };

    let stored: Vec<String> = items(&report.documents)
        .iter()
        .filter(|it| it.stored)
        .map(|it| with_revision(&it.document, &it.revision))
        .collect();
    let change = if stored.len() > 1 {
        format!("the change to {}", names(&stored))
    } else {
        with_revision(&report.document, &report.revision)
    };

    let served_by = items(&report.served_by);
    let _ = match report.conflict() {
        None if served_by.is_empty() => {
            writeln!(out, "{change} is stored, but no member is serving it yet")
        }
        None => writeln!(out, "{change} is served by {}", names(served_by)),
        Some(DocumentConflict { why, restore, .. }) => {
            writeln!(
                out,
                "{change} is stored but not served: {why}\n  to apply it again: {restore}"
            )
        }
    };

    let serving_files = items(&report.serving_files);
    if !serving_files.is_empty() {
        let _ = writeln!(
            out,
            "members still using local configuration files: {}; set `source = \"cluster\"` in \
             their `[config]` section to serve this change",
            names(serving_files)
        );
    }

    for member in items(&report.missing) {
        let _ = writeln!(out, "not served by {}: {}", member.name, member.why);
    }

    printable(&(out + &left_behind(report)))
}

fn stage_line(stage: &TrialStageReport) -> String {
    let members = names(&stage.members);
    let requests = stage.requests;
    let changed = stage.changed_requests.filter(|changed| *changed < requests);
    let changed = changed
        .map(|changed| format!(", {changed} of them to changed routes and services"))
        .unwrap_or_default();
    let refused = if stage.refusals > 0 {
        format!("; {} rejected", stage.refusals)
    } else {
        String::new()
    };

    match (stage.judged, stage.hits) {
        (true, _) => {
            format!("trial on {members}: passed with {requests} requests{changed}{refused}\n")
        }
        (false, 0) => {
            format!("trial on {members}: inconclusive, too few requests ({requests})\n")
        }
        (false, hits) => format!(
            "trial on {members}: inconclusive, {hits} of {requests} requests were served from the \
             cache\n"
        ),
    }
}

fn left_behind(report: &ChangeReport) -> String {
    items(&report.left_behind)
        .iter()
        .map(|sentence| format!("warning: {sentence}\n"))
        .collect()
}

pub(super) fn history(revisions: &[ListedRevision]) -> String {
    if revisions.is_empty() {
        return "no documents have been applied yet\n".into();
    }

    let row = |ListedRevision { summary, state }: &ListedRevision| {
        let removed = if summary.removed == Some(true) {
            "(removal) "
        } else {
            ""
        };

        let change = summary
            .change
            .as_ref()
            .map(|change| format!("(part of change {change}) "))
            .unwrap_or_default();
        [
            summary.revision.clone(),
            summary.document.to_string(),
            state.replace('_', " "),
            or_dash(summary.when.as_ref()),
            or_dash(summary.by.as_ref()),
            summary.at.to_string(),
            format!("{removed}{change}{}", or_dash(summary.message.as_ref())),
        ]
    };

    table(
        [
            "revision", "document", "state", "when", "by", "at", "message",
        ],
        revisions.iter().map(row),
    )
}

pub(super) fn documents(documents: &[ListedDocument]) -> String {
    if documents.is_empty() {
        return "the cluster has no documents; run `shoal apply FILE` to create one\n".into();
    }

    let row = |listed: &ListedDocument| {
        let summary = &listed.summary;
        [
            summary.document.to_string(),
            summary.revision.clone(),
            or_dash(listed.routes),
            or_dash(listed.services),
            or_dash(listed.limits),
            listed.conflicts.to_string(),
            or_dash(summary.when.as_ref()),
            or_dash(summary.by.as_ref()),
            or_dash(summary.message.as_ref()),
        ]
    };

    table(
        [
            "document",
            "revision",
            "routes",
            "services",
            "limits",
            "conflicts",
            "when",
            "by",
            "message",
        ],
        documents.iter().map(row),
    )
}

pub(super) fn conflicts(page: &ConfigConflicts) -> String {
    let mut out = String::new();
    for DocumentConflict {
        summary,
        why,
        restore,
        dismiss,
        ..
    } in &page.items
    {
        let what = if summary.removed == Some(true) {
            "removed"
        } else {
            "applied"
        };

        let by = or_dash(summary.by.as_ref());
        let when = or_dash(summary.when.as_ref());
        let message = or_dash(summary.message.as_ref());
        let colon = if message.is_empty() { "" } else { ": " };
        let _ = writeln!(
            out,
            "{} {}, {what} by {by} on {}, {when}{colon}{message}",
            summary.document, summary.revision, summary.at
        );

        let _ = writeln!(
            out,
            "  not served: {why}\n  to restore this revision: {restore}\n  to keep the current \
             one:  {dismiss}"
        );
    }

    if out.is_empty() {
        out += "no conflicts\n";
    }

    out += &member_lines(&page.members);
    for member in &page.silent {
        let _ = writeln!(
            out,
            "{} may have changes that this node has not received: {}",
            member.name, member.why
        );
    }

    printable(&out)
}

/// Formats a line for each member that does not simply serve the cluster's configuration documents.
pub(crate) fn member_lines(members: &[MemberDocuments]) -> String {
    let mut out = String::new();
    let has_followers = members.iter().any(|member| member.source == "cluster");
    for member in members {
        let whole_hold = if member.held.is_empty() {
            member.hold.as_deref()
        } else {
            None
        };

        let notes = [
            whole_hold.map(|why| hold_sentence(member.serves_nothing, why)),
            member
                .disk
                .as_ref()
                .map(|why| format!("cannot store documents: {why}")),
            (!member.trials.is_empty())
                .then(|| format!("is running a trial of {}", names(&member.trials))),
            (member.fetching > 0)
                .then(|| format!("is still fetching changes ({} left)", member.fetching)),
            (has_followers && member.source == "file")
                .then(|| "uses its local configuration files".into()),
        ];
        let held = member
            .held
            .iter()
            .map(|held| held_sentence(&held.document, held.closed, &held.why));

        for note in held.chain(notes.into_iter().flatten()) {
            let _ = writeln!(out, "{} {note}", member.name);
        }
    }

    printable(&out)
}
