//! Builds the admin API's reports on configuration documents, their history and their conflicts.
//! Calls that are not `async` may block.

use crate::{
    ChangeRequest, Documents,
    composer::Version,
    lock,
    members::{Participant, silent_members},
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
use cluster::{
    documents::{BlobId, Conflict, ConflictReason, Contents, Head, Merged},
    log::LogLevel,
};
use config::{ConfigProblem, DocumentContent, GatewayConfig};
use records::clients::format_date;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};
use telemetry::metrics::{CONFIG_CONFLICTS, CONFIG_DOCUMENT_HELD, CONFIG_DOCUMENTS, CONFIG_HELD};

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
        "{} {}{removed} by {} on {}{why}",
        revision.document,
        head.id.short(),
        revision.author,
        revision.node
    )
}

/// Describes a member that cannot serve the current configuration, as the rest of a sentence that
/// begins with the member's name.
pub fn hold_sentence(serves_nothing: bool, why: &str) -> String {
    let what = if serves_nothing {
        "is not serving any routes because it has no configuration"
    } else {
        "is still serving its previous configuration"
    };
    format!("{what}: {why}")
}

pub(super) fn member_report(member: &Participant) -> MemberDocuments {
    let status = member.status.clone();
    let held = status.held.into_iter().map(|note| HeldDocumentReport {
        document: note.document,
        closed: note.closed,
        why: note.why,
    });

    MemberDocuments {
        name: member.name.clone(),
        source: if status.follows { "cluster" } else { "file" }.into(),
        revision: status.revision,
        hold: status.hold,
        held: held.collect(),
        serves_nothing: status.serves_nothing,
        disk: status.disk,
        trials: status.trials,
        fetching: status.fetching,
    }
}

/// Converts a proposed configuration's errors for the admin API, or its warnings if there is no
/// error.
pub fn draft_problems(problems: &[ConfigProblem]) -> Vec<DraftProblem> {
    let has_errors = problems.iter().any(ConfigProblem::is_error);
    problems
        .iter()
        .filter(|problem| problem.is_error() || !has_errors)
        .take(PROBLEMS_MAX)
        .map(draft_problem)
        .collect()
}

fn draft_problem(problem: &ConfigProblem) -> DraftProblem {
    let severity = if problem.is_error() {
        "error"
    } else {
        "warning"
    };

    DraftProblem {
        severity: severity.into(),
        code: problem.code.into(),
        message: problem.message.clone(),
        help: problem.help.clone(),
        document: problem.place.document().map(String::from),
        file: problem.place.file_in_document().map(String::from),
        line: problem.place.line,
        column: problem.place.column,
        text: problem.render(),
    }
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
            format!("the change conflicts with a concurrent change: {why}"),
        ),
        ConflictReason::Lost(to) => (
            "lost",
            format!("the document was changed concurrently: {}", describe(to)),
        ),
    };

    let restore = format!("shoal rollback {document} {}", conflict.change.id.short());

    // Storing what is served once more, or its removal, ends the conflict without a change.
    let dismiss = match version.merged.list.version(document) {
        Some(served) if served.content.is_some() => {
            format!("shoal rollback {document} {}", served.revision.short())
        }
        _ => format!("shoal config remove {document}"),
    };

    DocumentConflict {
        summary: revision_summary(&conflict.change),
        state: state.into(),
        why,
        restore,
        dismiss,
    }
}

fn listed_revision(head: &Head, current: &Version) -> ListedRevision {
    let document = &head.revision.document;
    let conflicts = current.merged.conflicts_of(document);
    let conflict = conflicts
        .iter()
        .find(|conflict| conflict.change.id == head.id);
    let is_served = current
        .merged
        .list
        .version(document)
        .is_some_and(|served| served.revision == head.id);

    let state = match conflict {
        Some(conflict) => conflict_report(conflict, current).state,
        None if is_served => "served".into(),
        None => "replaced".into(),
    };
    ListedRevision {
        summary: revision_summary(head),
        state,
    }
}

/// Returns the pagination key of a revision. The stamp is inverted so that the latest sorts first.
fn history_key(head: &Head) -> String {
    format!("{:016x}{}", !head.revision.stamp, head.id.short())
}

/// How many routes, services and limits a configuration document defines.
#[derive(Clone, Copy, Default)]
struct ResourceCounts {
    routes: usize,
    services: usize,
    limits: usize,
}

fn resources_by_document(gateway: &GatewayConfig) -> BTreeMap<&str, ResourceCounts> {
    let mut counts = BTreeMap::<&str, ResourceCounts>::new();
    for route in gateway.routes.iter() {
        if let Some(document) = route.place.document() {
            counts.entry(document).or_default().routes += 1;
        }
    }
    for service in &gateway.services {
        if let Some(document) = service.place.document() {
            counts.entry(document).or_default().services += 1;
        }
    }
    for limit in &gateway.limits {
        if let Some(document) = limit.place.document() {
            counts.entry(document).or_default().limits += 1;
        }
    }

    counts
}

impl Documents {
    pub fn current(&self) -> Arc<Version> {
        self.composer.current(self.world.now())
    }

    /// Lists up to `count` of the cluster's configuration documents, sorted by name and starting
    /// after the name `after`.
    pub fn list(&self, after: Option<&str>, count: usize) -> Vec<(String, ListedDocument)> {
        let current = self.current();
        let gateway = self.gateway();
        let resources = resources_by_document(&gateway);
        let changing: BTreeSet<Arc<str>> = lock(&self.changing).keys().cloned().collect();
        let is_source = self.is_source();

        let mut page = Vec::new();
        for name in current.contents.names() {
            if page.len() == count {
                break;
            }
            if after.is_some_and(|after| **name <= *after) {
                continue;
            }
            let Some(summary) = self.summary(&current, name) else {
                continue;
            };

            let counts = resources.get(&**name).copied().unwrap_or_default();
            let document = ListedDocument {
                summary,
                conflicts: current.merged.conflicts_of(name).len(),
                routes: is_source.then_some(counts.routes),
                services: is_source.then_some(counts.services),
                limits: is_source.then_some(counts.limits),
                changing: changing.contains(name),
            };
            page.push((name.to_string(), document));
        }

        page
    }

    fn summary(&self, current: &Version, name: &str) -> Option<RevisionSummary> {
        let served = current.merged.list.version(name)?;
        if let Some(head) = self.library.head(served.revision) {
            return Some(revision_summary(&head));
        }

        // The list of documents names a revision that this node has not fetched yet, so its author
        // and message are unknown.
        Some(RevisionSummary {
            document: name.into(),
            revision: served.revision.short(),
            at: served.node.clone(),
            ..RevisionSummary::default()
        })
    }

    /// Returns a configuration document as it is served, with its files.
    pub fn document(&self, name: &str) -> Option<RevisionWithFiles> {
        let current = self.current();
        let document =
            self.with_files(self.summary(&current, name)?, *current.contents.get(name)?)?;
        Some(RevisionWithFiles {
            conflicts: Some(current.merged.conflicts_of(name).len()),
            ..document
        })
    }

    pub fn revision(&self, head: &Head) -> Option<RevisionWithFiles> {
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
    pub fn history(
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

        let revisions: BTreeMap<String, Arc<Head>> = names
            .flat_map(|name| self.library.history(name))
            .map(|head| (history_key(&head), head))
            .collect();

        revisions
            .into_iter()
            .filter(|(key, _)| after.is_none_or(|after| **key > *after))
            .take(count)
            .map(|(key, head)| (key, listed_revision(&head, &current)))
            .collect()
    }

    pub(super) fn conflict_of(&self, document: &str, revision: BlobId) -> Option<DocumentConflict> {
        let current = self.current();
        let conflicts = current.merged.conflicts_of(document);
        let conflict = conflicts
            .iter()
            .find(|conflict| conflict.change.id == revision)?;
        Some(conflict_report(conflict, &current))
    }

    fn all_conflicts(&self) -> Vec<DocumentConflict> {
        let current = self.current();
        current
            .merged
            .conflicts()
            .iter()
            .map(|conflict| conflict_report(conflict, &current))
            .collect()
    }

    pub async fn conflicts(self: &Arc<Self>) -> ConfigConflicts {
        let (items, mut survey) = tokio::join!(self.offload(Self::all_conflicts), self.survey());
        survey.present.sort_by(|a, b| a.name.cmp(&b.name));

        let members = survey.present.iter().map(member_report).collect();
        ConfigConflicts {
            items,
            members,
            older: Vec::new(),
            silent: silent_members(&survey.away),
        }
    }

    /// Logs the conflicts that `now` has and `before` did not.
    pub(super) fn log_conflicts(&self, before: Option<&Version>, now: &Version) {
        let nothing = Merged::default();
        let before = before.map_or(&nothing, |before| &before.merged);
        let touched: BTreeSet<&Arc<str>> = now.merged.touched_since(before).collect();

        for conflict in touched
            .into_iter()
            .flat_map(|document| now.merged.conflicts_of(document))
        {
            let change = &conflict.change;
            let known = before.conflicts_of(&change.revision.document);
            if known.iter().any(|known| known.change.id == change.id) {
                continue;
            }

            let why = conflict_report(&conflict, now).why;
            let text = format!("change not served: {}; {why}", describe(change));
            self.log(LogLevel::Warn, "conflict", change.id.short(), text);
        }
    }

    /// Updates the metrics about configuration documents. A node that serves only files, in a
    /// cluster without documents, has none of these series.
    pub fn update_metrics(&self) {
        let (seen, is_held) = {
            let state = self.serving.state();
            (state.seen.clone(), state.hold.is_some())
        };

        let Some(seen) = seen else { return };
        if !self.is_source() && !seen.has_changes() {
            return;
        }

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

        let holds_anything = is_held || !held.is_empty();
        metrics
            .gauge(&CONFIG_HELD, &[])
            .set(f64::from(holds_anything));
        metrics
            .gauge(&CONFIG_CONFLICTS, &[])
            .set(seen.merged.conflicts().len() as f64);
        metrics
            .gauge(&CONFIG_DOCUMENTS, &[])
            .set(seen.contents.len() as f64);
    }

    /// The lines that a change would add and remove, as a unified diff.
    pub(super) fn text_diff(&self, before: &Contents, request: &ChangeRequest) -> Option<String> {
        if request.replaces_files {
            return None;
        }

        let mut text = String::new();
        for (shown, (name, edit)) in request.edits.iter().enumerate() {
            if text.len() >= TEXT_DIFF_MAX {
                let more = request.edits.len() - shown;
                text += &format!("diffs for {more} more documents are not shown\n");
                break;
            }

            let served = before.get(name).and_then(|id| self.library.content(*id));
            let directory = if request.is_of_several() {
                format!("{name}/")
            } else {
                String::new()
            };
            let headings = Headings {
                directory: &directory,
                before: "served",
                after: "draft",
            };
            text += &content_diff(served.as_deref(), edit.content.as_deref(), &headings);
        }

        Some(text)
    }

    /// What a revision has changed, as a unified diff. `None` if it or the revision before it is no
    /// longer kept.
    pub fn revision_diff(&self, head: &Head) -> Option<String> {
        let old_id = match head.revision.parent {
            Some(parent) => self.library.head(parent)?.revision.content,
            None => None,
        };
        let before = match old_id {
            Some(id) => Some(self.library.content(id)?),
            None => None,
        };
        let after = match head.revision.content {
            Some(id) => Some(self.library.content(id)?),
            None => None,
        };

        let headings = Headings {
            directory: "",
            before: "before",
            after: &head.id.short(),
        };
        Some(content_diff(before.as_deref(), after.as_deref(), &headings))
    }
}

/// What the headings of a unified diff have besides the path of a file.
pub(super) struct Headings<'a> {
    /// The prefix of each path.
    pub(super) directory: &'a str,
    pub(super) before: &'a str,
    pub(super) after: &'a str,
}

/// Says which files of two contents are compared with each other. A main file is compared with its
/// predecessor even if it was renamed.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum FileKey<'c> {
    Main,
    Other(&'c str),
}

#[derive(Default)]
struct FilePair<'c> {
    /// The file's new path, or its old one if it was removed.
    path: &'c str,
    old: &'c [u8],
    new: &'c [u8],
}

impl<'c> FileKey<'c> {
    fn new(path: &'c str, content: &DocumentContent) -> Self {
        if *path == *content.main {
            Self::Main
        } else {
            Self::Other(path)
        }
    }
}

/// Returns a unified diff of two contents of a document.
pub(super) fn content_diff(
    before: Option<&DocumentContent>,
    after: Option<&DocumentContent>,
    headings: &Headings<'_>,
) -> String {
    let mut pairs = BTreeMap::<FileKey<'_>, FilePair<'_>>::new();
    if let Some(content) = before {
        for (path, bytes) in &content.files {
            let pair = pairs.entry(FileKey::new(path, content)).or_default();
            pair.path = path;
            pair.old = bytes;
        }
    }
    if let Some(content) = after {
        for (path, bytes) in &content.files {
            let pair = pairs.entry(FileKey::new(path, content)).or_default();
            pair.path = path;
            pair.new = bytes;
        }
    }

    pairs
        .values()
        .filter(|pair| pair.old != pair.new)
        .map(|pair| file_diff(pair, headings))
        .collect()
}

fn file_diff(file: &FilePair<'_>, headings: &Headings<'_>) -> String {
    /// The most differing lines that are shown. The comparison takes time in proportion to all
    /// lines times the differing ones.
    const DIFFERING_MAX: usize = 2_000;

    let Headings {
        directory,
        before,
        after,
    } = headings;
    let path = format!("{directory}{}", file.path);
    let (Ok(old), Ok(new)) = (std::str::from_utf8(file.old), std::str::from_utf8(file.new)) else {
        return format!("{path} differs\n");
    };

    let differing = count_differing_lines(old, new);
    if differing > DIFFERING_MAX {
        return format!("{path}: {differing} lines differ\n");
    }

    let hunks = hunks(old, new);
    if hunks.is_empty() {
        return hunks;
    }
    format!("--- {path} ({before})\n+++ {path} ({after})\n{hunks}")
}

/// Counts the lines that are added or removed, without regard to their order.
fn count_differing_lines(old: &str, new: &str) -> usize {
    // For each line, how much more often it occurs in `old` than in `new`.
    let mut surplus: BTreeMap<&str, isize> = BTreeMap::new();
    for line in old.lines() {
        *surplus.entry(line).or_default() += 1;
    }
    for line in new.lines() {
        *surplus.entry(line).or_default() -= 1;
    }

    surplus.values().map(|count| count.unsigned_abs()).sum()
}
