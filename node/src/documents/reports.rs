//! Builds the admin API's reports on configuration documents, their history and their conflicts.
//! Calls that are not `async` may block.

use super::{
    ChangeRequest, Documents,
    composer::Version,
    lock,
    members::{Participant, shown_notes},
    serving::HeldNote,
    unified_diff::hunks,
};
use api::{
    DraftProblem,
    documents::{
        ConfigConflicts, DocumentConflict, DocumentFiles, HeldDocumentReport, ListedDocument,
        ListedRevision, MemberDocuments, RevisionSummary, RevisionWithFiles,
    },
};
use cluster::documents::{BlobId, Conflict, ConflictReason, Contents, Head};
use config::{ConfigProblem, DocumentContent};
use data_plane::{
    records::clients::format_date,
    telemetry::metrics::{CONFIG_CONFLICTS, CONFIG_DOCUMENT_HELD, CONFIG_DOCUMENTS, CONFIG_HELD},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

/// The most configuration errors or warnings in one admin API reply.
const PROBLEMS_MAX: usize = 100;

/// The size limit of the text diff for a directory of configuration documents. Once it is reached,
/// further documents are left out.
const TEXT_DIFF_MAX: usize = 256 << 10;

/// Describes a revision of a configuration document in one line: its id, its author and node, and
/// its message.
pub(super) fn describe(head: &Head) -> String {
    let revision = &head.revision;
    let removed = if revision.content.is_none() {
        " (removed)"
    } else {
        ""
    };

    let why = if revision.message.is_empty() {
        String::new()
    } else {
        format!(": {}", revision.message)
    };

    format!(
        "{} {}{removed} by {} at {}{why}",
        revision.document,
        head.id.short(),
        revision.author,
        revision.node
    )
}

/// Describes a member that cannot serve the current configuration, as the rest of a sentence that
/// begins with the member's name.
pub(crate) fn hold_sentence(serves_nothing: bool, why: &str) -> String {
    let what = if serves_nothing {
        "serves no route, because it has no configuration"
    } else {
        "holds its last configuration"
    };
    format!("{what}: {why}")
}

pub(super) fn member_report(member: &Participant) -> MemberDocuments {
    let status = member.status.clone();
    let held = |HeldNote {
                    document,
                    closed,
                    why,
                }| HeldDocumentReport {
        document,
        closed,
        why,
    };

    MemberDocuments {
        name: member.name.clone(),
        source: if status.follows { "cluster" } else { "file" }.into(),
        revision: status.revision,
        hold: status.hold,
        held: status.held.into_iter().map(held).collect(),
        serves_nothing: status.serves_nothing,
        disk: status.disk,
        trials: status.trials,
        fetching: status.fetching,
    }
}

/// Converts a proposed configuration's errors for the admin API, or its warnings if there is no
/// error.
pub(crate) fn draft_problems(problems: &[ConfigProblem]) -> Vec<DraftProblem> {
    let has_errors = problems.iter().any(ConfigProblem::is_error);
    let shown = problems
        .iter()
        .filter(|it| it.is_error() || !has_errors)
        .take(PROBLEMS_MAX);

    let one = |problem: &ConfigProblem| DraftProblem {
        severity: if problem.is_error() {
            "error"
        } else {
            "warning"
        }
        .into(),
        code: problem.code.into(),
        message: problem.message.clone(),
        help: problem.help.clone(),
        document: problem.place.document().map(String::from),
        file: problem.place.file_in_document().map(String::from),
        line: problem.place.line,
        column: problem.place.column,
        text: problem.render(),
    };

    shown.map(one).collect()
}

fn revision_summary(head: &Head) -> RevisionSummary {
    let revision = &head.revision;
    RevisionSummary {
        document: revision.document.clone(),
        revision: head.id.short(),
        at: revision.node.clone(),
        parent: Some(revision.parent.map(BlobId::short)),
        removed: Some(revision.content.is_none()),
        when: Some(format_date(
            UNIX_EPOCH + Duration::from_millis(revision.at_ms),
        )),
        by: Some(revision.author.clone()),
        message: Some(revision.message.clone()),
        change: revision.set.map(BlobId::short),
    }
}

fn conflict_report(conflict: &Conflict, version: &Version) -> DocumentConflict {
    let document = &conflict.change.revision.document;
    let (state, why) = match &conflict.reason {
        ConflictReason::SetAside(why) => (
            "set_aside",
            format!("it conflicts with a change that was made at the same time: {why}"),
        ),
        ConflictReason::Lost(to) => (
            "lost",
            format!(
                "the document was changed at the same time: {}",
                describe(to)
            ),
        ),
    };

    let restore = format!("shoal rollback {document} {}", conflict.change.id.short());
    let dismiss = match version
        .merged
        .list
        .version(document)
        .filter(|served| served.content.is_some())
    {
        Some(served) => format!("shoal rollback {document} {}", served.revision.short()),
        None => format!("shoal config remove {document}"),
    };

    DocumentConflict {
        summary: revision_summary(&conflict.change),
        state: state.into(),
        why,
        restore,
        dismiss,
    }
}

impl Documents {
    pub(crate) fn current(&self) -> Arc<Version> {
        self.composer.current(self.world.now())
    }

    /// Lists up to `count` of the cluster's configuration documents, sorted by name and starting
    /// after the name `after`.
    pub(crate) fn list(&self, after: Option<&str>, count: usize) -> Vec<(String, ListedDocument)> {
        let current = self.current();
        let gateway = self.gateway();
        let mut parts: BTreeMap<&str, [usize; 3]> = BTreeMap::new();
        let places = gateway.routes.iter().map(|it| (0, &it.place));
        let places = places
            .chain(gateway.services.iter().map(|it| (1, &it.place)))
            .chain(gateway.limits.iter().map(|it| (2, &it.place)));
        for (kind, place) in places {
            if let Some(name) = place.document() {
                parts.entry(name).or_default()[kind] += 1;
            }
        }

        let changing: BTreeSet<Arc<str>> = lock(&self.changing).keys().cloned().collect();
        let one = |name: &Arc<str>| {
            let summary = self.summary(&current, name)?;
            let conflicts = current.merged.conflicts_of(name).len();
            let counts = parts.get(&**name).copied().unwrap_or_default();
            let [routes, services, limits] = if self.is_source() {
                counts.map(Some)
            } else {
                [None; 3]
            };

            Some((
                name.to_string(),
                ListedDocument {
                    summary,
                    conflicts,
                    routes,
                    services,
                    limits,
                    changing: changing.contains(name),
                },
            ))
        };

        current
            .contents
            .names()
            .into_iter()
            .filter(|name| after.is_none_or(|after| ***name > *after))
            .filter_map(one)
            .take(count)
            .collect()
    }

    fn summary(&self, current: &Version, name: &str) -> Option<RevisionSummary> {
        let served = current.merged.list.version(name)?;

        // The list may have come before the revision.
        let unknown = || RevisionSummary {
            document: name.into(),
            revision: served.revision.short(),
            at: served.node.clone(),
            ..RevisionSummary::default()
        };

        Some(
            self.library
                .head(served.revision)
                .map_or_else(unknown, |head| revision_summary(&head)),
        )
    }

    /// Returns a configuration document as it is served, with its files.
    pub(crate) fn document(&self, name: &str) -> Option<RevisionWithFiles> {
        let current = self.current();
        let document =
            self.with_files(self.summary(&current, name)?, *current.contents.get(name)?)?;
        Some(RevisionWithFiles {
            conflicts: Some(current.merged.conflicts_of(name).len()),
            ..document
        })
    }

    pub(crate) fn revision(&self, head: &Head) -> Option<RevisionWithFiles> {
        let summary = revision_summary(head);
        match head.revision.content {
            Some(content) => self.with_files(summary, content),
            None => Some(RevisionWithFiles {
                summary,
                ..RevisionWithFiles::default()
            }),
        }
    }

    fn with_files(&self, summary: RevisionSummary, content: BlobId) -> Option<RevisionWithFiles> {
        let DocumentFiles { main, files } = DocumentFiles::encode(&*self.library.content(content)?);
        Some(RevisionWithFiles {
            summary,
            conflicts: None,
            main: Some(main),
            files: Some(files),
        })
    }

    /// Returns the revisions of one document or of all, the latest first, each with its pagination
    /// key.
    pub(crate) fn history(
        &self,
        document: Option<&str>,
        after: Option<&str>,
        count: usize,
    ) -> Vec<(String, ListedRevision)> {
        let current = self.current();
        let names = current
            .merged
            .heads
            .documents()
            .filter(|name| document.is_none_or(|document| ***name == *document));

        let key = |head: &Head| format!("{:016x}{}", !head.revision.stamp, head.id.short());
        let all: BTreeMap<String, Arc<Head>> = names
            .flat_map(|name| self.library.history(name))
            .map(|head| (key(&head), head))
            .collect();

        let one = |(key, head): (String, Arc<Head>)| {
            let conflict = current
                .merged
                .conflicts_of(&head.revision.document)
                .into_iter()
                .find(|conflict| conflict.change.id == head.id);

            let is_served = current
                .merged
                .list
                .version(&head.revision.document)
                .is_some_and(|served| served.revision == head.id);
            let state = match conflict {
                Some(conflict) => conflict_report(&conflict, &current).state,
                None => if is_served { "served" } else { "replaced" }.into(),
            };

            (
                key,
                ListedRevision {
                    summary: revision_summary(&head),
                    state,
                },
            )
        };

        all.into_iter()
            .filter(|(key, _)| after.is_none_or(|after| **key > *after))
            .take(count)
            .map(one)
            .collect()
    }

    pub(super) fn conflict_of(&self, document: &str, revision: BlobId) -> Option<DocumentConflict> {
        let current = self.current();
        current
            .merged
            .conflicts_of(document)
            .iter()
            .find(|it| it.change.id == revision)
            .map(|it| conflict_report(it, &current))
    }

    pub(crate) async fn conflicts(self: &Arc<Self>) -> ConfigConflicts {
        let conflicts = self.offload(|it| {
            let current = it.current();
            current
                .merged
                .conflicts()
                .iter()
                .map(|conflict| conflict_report(conflict, &current))
                .collect::<Vec<_>>()
        });
        let (items, mut survey) = tokio::join!(conflicts, self.survey());
        survey.present.sort_by(|a, b| a.name.cmp(&b.name));

        let members = survey.present.iter().map(member_report).collect();
        ConfigConflicts {
            items,
            members,
            older: survey.older,
            silent: shown_notes(&survey.away),
        }
    }

    pub(super) fn log_conflicts(&self, before: Option<&Version>, now: &Version) {
        let nothing = cluster::documents::Merged::default();
        let before = before.map_or(&nothing, |before| &before.merged);
        let is_new = |conflict: &Conflict| {
            before
                .conflicts_of(&conflict.change.revision.document)
                .iter()
                .all(|it| it.change.id != conflict.change.id)
        };

        let touched: BTreeSet<&Arc<str>> = now.merged.touched_since(before).collect();
        for conflict in &touched
            .into_iter()
            .flat_map(|document| now.merged.conflicts_of(document))
            .filter(is_new)
            .collect::<Vec<_>>()
        {
            let why = conflict_report(conflict, now).why;
            self.log(
                "conflict",
                conflict.change.id.short(),
                format!("not served: {}; {why}", describe(&conflict.change)),
            );
        }
    }

    /// Updates the metrics about configuration documents. A node that serves only files, in a
    /// cluster without documents, has none of these series.
    pub(crate) fn update_metrics(&self) {
        let (seen, is_held) = {
            let state = self.serving.state();
            (state.seen.clone(), state.hold.is_some())
        };

        let Some(seen) =
            seen.filter(|seen| self.is_source() || seen.merged.heads.latest().is_some())
        else {
            return;
        };

        let metrics = &self.node.telemetry.metrics;
        let held = HeldNote::all(&self.gateway());
        let labels: BTreeSet<[&str; 2]> = held
            .iter()
            .map(|note| [&*note.document, if note.closed { "closed" } else { "kept" }])
            .collect();
        metrics.remove_series(&CONFIG_DOCUMENT_HELD, |values| {
            !labels.contains(&[&*values[0], &*values[1]])
        });

        for values in &labels {
            metrics.gauge(&CONFIG_DOCUMENT_HELD, values).set(1.0);
        }

        metrics
            .gauge(&CONFIG_HELD, &[])
            .set(f64::from(u8::from(is_held || !held.is_empty())));
        metrics
            .gauge(&CONFIG_CONFLICTS, &[])
            .set(seen.merged.conflicts().len() as f64);
        metrics
            .gauge(&CONFIG_DOCUMENTS, &[])
            .set(seen.contents.len() as f64);
    }

    /// The lines that a change would add and remove, as a unified diff.
    pub(super) fn text_diff(&self, before: &Contents, request: &ChangeRequest) -> Option<String> {
        let of_document = |(name, edit): (&Arc<str>, &super::DocumentEdit)| {
            let before = before
                .get(name)
                .and_then(|content| self.library.content(*content));
            let directory = if request.named.is_none() || request.edits.len() > 1 {
                format!("{name}/")
            } else {
                String::new()
            };

            content_diff(
                before.as_ref(),
                edit.content.as_ref(),
                &directory,
                ["served", "draft"],
            )
        };

        let mut text = String::new();
        let mut edits = request.edits.iter();
        while text.len() < TEXT_DIFF_MAX
            && let Some(edit) = edits.next()
        {
            text += &of_document(edit);
        }

        if edits.len() > 0 {
            text += &format!(
                "the lines of {} more documents are not shown\n",
                edits.len()
            );
        }

        (!request.replaces_files).then_some(text)
    }

    /// What a revision has changed, as a unified diff. `None` if it or the revision before it is no
    /// longer kept.
    pub(crate) fn revision_diff(&self, head: &Head) -> Option<String> {
        let content = |head: &Head| {
            head.revision.content.map_or(Some(None), |content| {
                self.library.content(content).map(Some)
            })
        };

        let before = head
            .revision
            .parent
            .map_or(Some(None), |parent| content(&*self.library.head(parent)?))?;

        Some(content_diff(
            before.as_ref(),
            content(head)?.as_ref(),
            "",
            ["before", &head.id.short()],
        ))
    }
}

/// Returns a unified diff of two contents of a document. In the headings, `directory` precedes each
/// path, and `sides` labels the two.
fn content_diff(
    before: Option<&Arc<DocumentContent>>,
    after: Option<&Arc<DocumentContent>>,
    directory: &str,
    sides: [&str; 2],
) -> String {
    // A main file that was only renamed is compared with its predecessor.
    let files = |content: Option<&Arc<DocumentContent>>| -> BTreeMap<_, _> {
        let files = content.into_iter().flat_map(|content| {
            content
                .files
                .iter()
                .map(|(path, bytes)| (*path != content.main, path, bytes))
        });
        files
            .map(|(is_other, path, bytes)| {
                (
                    is_other.then(|| path.clone()),
                    (path.clone(), bytes.clone()),
                )
            })
            .collect()
    };

    let before = files(before);
    let after = files(after);
    let keys: BTreeSet<_> = before.keys().chain(after.keys()).collect();
    let one = |key: &Option<Arc<str>>| {
        let [old, new] =
            [before.get(key), after.get(key)].map(|file| file.map_or(&[][..], |(_, bytes)| bytes));
        if old == new {
            return None;
        }

        let (path, _) = after.get(key).or(before.get(key))?;
        Some(file_diff(&format!("{directory}{path}"), old, new, sides))
    };

    keys.into_iter().filter_map(one).collect()
}

fn file_diff(path: &str, old: &[u8], new: &[u8], [before, after]: [&str; 2]) -> String {
    /// The most differing lines that are shown. The comparison takes time in proportion to all
    /// lines times the differing ones.
    const DIFFERING_MAX: usize = 2_000;

    let (Ok(old), Ok(new)) = (std::str::from_utf8(old), std::str::from_utf8(new)) else {
        return format!("{path} differs\n");
    };
    let mut surplus: BTreeMap<&str, isize> = BTreeMap::new();
    for line in old.lines() {
        *surplus.entry(line).or_default() += 1;
    }

    for line in new.lines() {
        *surplus.entry(line).or_default() -= 1;
    }

    match surplus
        .values()
        .map(|count| count.unsigned_abs())
        .sum::<usize>()
    {
        differing if differing > DIFFERING_MAX => format!("{path}: {differing} lines differ\n"),
        _ => match hunks(old, new) {
            hunks if hunks.is_empty() => hunks,
            hunks => format!("--- {path} ({before})\n+++ {path} ({after})\n{hunks}"),
        },
    }
}
