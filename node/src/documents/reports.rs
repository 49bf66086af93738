//! What operators see of documents, their history and their conflicts. Calls that are not `async` may block.

use super::{
    ChangeRequest, Documents,
    composer::Version,
    lock,
    members::{Participant, notes_json},
    serving::HeldNote,
    unified_diff::hunks,
};
use crate::{
    records::clients::format_date,
    telemetry::metrics::{CONFIG_CONFLICTS, CONFIG_DOCUMENT_HELD, CONFIG_DOCUMENTS, CONFIG_HELD},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use cluster::documents::{BlobId, Conflict, ConflictReason, Head};
use config::{ColdCollect as _, ColdSort as _, ConfigProblem, DocumentContent};
use serde_json::{Map, Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

/// Problems in one answer.
const PROBLEMS_MAX: usize = 100;

/// A change in a line: what, by whom, and why.
pub(super) fn describe(head: &Head) -> String {
    let revision = &head.revision;
    let removed = if revision.content.is_none() { " (removed)" } else { "" };
    let why = if revision.message.is_empty() { String::new() } else { format!(": {}", revision.message) };
    format!("{} {}{removed} by {} at {}{why}", revision.document, head.id.short(), revision.author, revision.node)
}

/// What a member that holds does, to follow its name.
pub(crate) fn hold_sentence(serves_nothing: bool, why: &str) -> String {
    let what = if serves_nothing { "serves no route, because it has no configuration" } else { "holds its last configuration" };
    format!("{what}: {why}")
}

pub(super) fn member_json(member: &Participant) -> Value {
    let status = &member.status;
    let source = if status.follows { "cluster" } else { "file" };
    json!({
        "name": member.name, "source": source, "revision": status.revision, "hold": status.hold, "held": status.held, "serves_nothing": status.serves_nothing,
        "disk": status.disk, "trials": status.trials, "fetching": status.fetching,
    })
}

/// The errors first.
pub(crate) fn problems_json(problems: &[ConfigProblem]) -> Value {
    let errors = problems.iter().filter(|it| it.is_error());
    let warnings = problems.iter().filter(|it| !it.is_error());
    let has_errors = errors.clone().next().is_some();
    let shown = errors.chain(warnings.filter(|_| !has_errors)).take(PROBLEMS_MAX);
    let one = |problem: &ConfigProblem| {
        let place = &problem.place;
        json!({
            "severity": problem.severity, "code": problem.code, "message": problem.message, "help": problem.help,
            "document": place.document(), "file": place.file_in_document(), "line": place.line, "column": place.column,
            "text": problem.render(),
        })
    };
    shown.map(one).collect()
}

/// The members that a PUT of a document takes.
pub(crate) fn content_json(content: &DocumentContent) -> Value {
    let file = |bytes: &[u8]| std::str::from_utf8(bytes).map_or_else(|_| json!({ "base64": STANDARD.encode(bytes) }), |text| json!(text));
    json!({ "main": content.main, "files": content.files.iter().map(|(path, bytes)| (path.to_string(), file(bytes))).collect::<Map<_, _>>() })
}

fn revision_json(head: &Head) -> Value {
    let revision = &head.revision;
    json!({
        "document": revision.document,
        "revision": head.id.short(),
        "parent": revision.parent.map(BlobId::short),
        "removed": revision.content.is_none(),
        "when": format_date(UNIX_EPOCH + Duration::from_millis(revision.at_ms)),
        "by": revision.author,
        "at": revision.node,
        "message": revision.message,
    })
}

fn conflict_json(conflict: &Conflict, version: &Version) -> Value {
    let document = &conflict.change.revision.document;
    let mut shown = revision_json(&conflict.change);
    (shown["state"], shown["why"]) = match &conflict.reason {
        ConflictReason::SetAside(why) => {
            ("set_aside".into(), format!("it does not fit a change that was made at the same time: {why}").into())
        }
        ConflictReason::Lost(to) => ("lost".into(), format!("the document was changed at the same time: {}", describe(to)).into()),
    };
    shown["restore"] = format!("shoal rollback {document} {}", conflict.change.id.short()).into();
    shown["dismiss"] = match version.merged.list.version(document).filter(|served| served.content.is_some()) {
        Some(served) => format!("shoal rollback {document} {}", served.revision.short()).into(),
        None => format!("shoal config remove {document}").into(),
    };
    shown
}

impl Documents {
    pub(crate) fn current(&self) -> Arc<Version> {
        self.composer.current(self.world.now())
    }

    /// The documents that exist, by name.
    pub(crate) fn list(&self, after: Option<&str>, count: usize) -> Vec<(String, Value)> {
        let current = self.current();
        let gateway = self.gateway();
        let mut parts: BTreeMap<&str, [usize; 3]> = BTreeMap::new();
        let places = gateway.routes.iter().map(|it| (0, &it.place));
        let places = places.chain(gateway.services.iter().map(|it| (1, &it.place))).chain(gateway.limits.iter().map(|it| (2, &it.place)));
        places
            .filter_map(|(kind, place)| Some((kind, place.document()?)))
            .for_each(|(kind, name)| parts.entry(name).or_default()[kind] += 1);
        let changing: BTreeSet<Arc<str>> = lock(&self.changing).keys().cloned().cold_collect();
        let one = |name: &Arc<str>| {
            let mut shown = self.summary(&current, name)?;
            let counts = self.is_source().then(|| parts.get(&**name).copied().unwrap_or_default());
            (0..).zip(["routes", "services", "limits"]).for_each(|(kind, key)| shown[key] = json!(counts.map(|counts| counts[kind])));
            shown["changing"] = changing.contains(name).into();
            Some((name.to_string(), shown))
        };
        current.contents.keys().filter(|name| after.is_none_or(|after| ***name > *after)).filter_map(one).take(count).collect()
    }

    fn summary(&self, current: &Version, name: &str) -> Option<Value> {
        let served = current.merged.list.version(name)?;
        // The list may have come before the revision.
        let unknown = || json!({ "document": name, "revision": served.revision.short(), "at": served.node });
        let mut shown = self.library.head(served.revision).map_or_else(unknown, |head| revision_json(&head));
        shown["conflicts"] = current.merged.conflicts_of(name).len().into();
        Some(shown)
    }

    /// A document as it is served, with its files.
    pub(crate) fn document(&self, name: &str) -> Option<Value> {
        let current = self.current();
        self.with_files(self.summary(&current, name)?, *current.contents.get(name)?)
    }

    pub(crate) fn revision(&self, head: &Head) -> Option<Value> {
        head.revision.content.map_or(Some(revision_json(head)), |content| self.with_files(revision_json(head), content))
    }

    fn with_files(&self, mut shown: Value, content: BlobId) -> Option<Value> {
        let mut files = content_json(&*self.library.content(content)?);
        (shown["main"], shown["files"]) = (files["main"].take(), files["files"].take());
        Some(shown)
    }

    /// The revisions of one document or of all, the latest first, each with a key for pages.
    pub(crate) fn history(&self, document: Option<&str>, after: Option<&str>, count: usize) -> Vec<(String, Value)> {
        let current = self.current();
        let names = current.merged.heads.documents().filter(|name| document.is_none_or(|document| ***name == *document));
        let key = |head: &Head| format!("{:016x}{}", !head.revision.stamp, head.id.short());
        let all: BTreeMap<String, Arc<Head>> =
            names.flat_map(|name| self.library.history(name)).map(|head| (key(&head), head)).cold_collect();
        let one = |(key, head): (String, Arc<Head>)| {
            let conflict = current.merged.conflicts_of(&head.revision.document).into_iter().find(|conflict| conflict.change.id == head.id);
            let is_served = current.merged.list.version(&head.revision.document).is_some_and(|served| served.revision == head.id);
            let mut shown = revision_json(&head);
            shown["state"] = match conflict {
                Some(conflict) => conflict_json(&conflict, &current)["state"].take(),
                None => if is_served { "served" } else { "replaced" }.into(),
            };
            (key, shown)
        };
        all.into_iter().filter(|(key, _)| after.is_none_or(|after| **key > *after)).take(count).map(one).collect()
    }

    pub(super) fn conflict_of(&self, document: &str, revision: BlobId) -> Value {
        let current = self.current();
        json!(current.merged.conflicts_of(document).iter().find(|it| it.change.id == revision).map(|it| conflict_json(it, &current)))
    }

    /// The changes that are not served, and what each member serves.
    pub(crate) async fn conflicts(self: &Arc<Self>) -> Value {
        let conflicts = self.offload(|it| {
            let current = it.current();
            current.merged.conflicts().iter().map(|conflict| conflict_json(conflict, &current)).collect::<Value>()
        });
        let (items, mut survey) = tokio::join!(conflicts, self.survey());
        survey.present.cold_sort_by(|a, b| a.name.cmp(&b.name));
        let members = survey.present.iter().map(member_json);
        json!({ "items": items, "members": members.collect::<Value>(), "older": survey.older, "silent": notes_json(&survey.away) })
    }

    pub(super) fn log_conflicts(&self, before: Option<&Version>, now: &Version) {
        let known: BTreeSet<BlobId> =
            before.iter().flat_map(|before| before.merged.conflicts()).map(|conflict| conflict.change.id).cold_collect();
        for conflict in now.merged.conflicts().iter().filter(|conflict| !known.contains(&conflict.change.id)) {
            let why = conflict_json(conflict, now)["why"].as_str().map(String::from).unwrap_or_default();
            self.log("conflict", conflict.change.id.short(), format!("not served: {}; {why}", describe(&conflict.change)));
        }
    }

    /// A node that has only files, in a cluster without documents, has none of these series.
    pub(crate) fn update_metrics(&self) {
        let (seen, is_held) = {
            let state = self.serving.state();
            (state.seen.clone(), state.hold.is_some())
        };
        let Some(seen) = seen.filter(|seen| self.is_source() || seen.merged.heads.latest().is_some()) else { return };
        let metrics = &self.node.telemetry.metrics;
        let held = HeldNote::all(&self.gateway());
        let labels: BTreeSet<[&str; 2]> =
            held.iter().map(|note| [&*note.document, if note.closed { "closed" } else { "kept" }]).cold_collect();
        metrics.remove_series(&CONFIG_DOCUMENT_HELD, |values| !labels.contains(&[&*values[0], &*values[1]]));
        labels.iter().for_each(|values| metrics.gauge(&CONFIG_DOCUMENT_HELD, values).set(1.0));
        metrics.gauge(&CONFIG_HELD, &[]).set(f64::from(u8::from(is_held || !held.is_empty())));
        metrics.gauge(&CONFIG_CONFLICTS, &[]).set(seen.merged.conflicts().len() as f64);
        metrics.gauge(&CONFIG_DOCUMENTS, &[]).set(seen.contents.len() as f64);
    }

    /// The lines that a change would add and remove, as a unified diff.
    pub(super) fn text_diff(&self, before: Option<BlobId>, request: &ChangeRequest) -> Option<String> {
        if request.replaces_files {
            return None;
        }
        let before = before.and_then(|content| self.library.content(content));
        Some(content_diff(before.as_ref(), request.content.as_ref(), ["served", "draft"]))
    }

    /// What a revision has changed, as a unified diff. `None` if it or the revision before it is no longer kept.
    pub(crate) fn revision_diff(&self, head: &Head) -> Option<String> {
        let content = |head: &Head| head.revision.content.map_or(Some(None), |content| self.library.content(content).map(Some));
        let before = head.revision.parent.map_or(Some(None), |parent| content(&*self.library.head(parent)?))?;
        Some(content_diff(before.as_ref(), content(head)?.as_ref(), ["before", &head.id.short()]))
    }
}

/// `sides` says in the heading what the two are.
fn content_diff(before: Option<&Arc<DocumentContent>>, after: Option<&Arc<DocumentContent>>, sides: [&str; 2]) -> String {
    // A main file that was only renamed is compared with its predecessor.
    let files = |content: Option<&Arc<DocumentContent>>| -> BTreeMap<_, _> {
        let files = content.into_iter().flat_map(|content| content.files.iter().map(|(path, bytes)| (*path != content.main, path, bytes)));
        files.map(|(is_other, path, bytes)| (is_other.then(|| path.clone()), (path.clone(), bytes.clone()))).collect()
    };
    let before = files(before);
    let after = files(after);
    let keys: BTreeSet<_> = before.keys().chain(after.keys()).cold_collect();
    let one = |key: &Option<Arc<str>>| {
        let [old, new] = [before.get(key), after.get(key)].map(|file| file.map_or(&[][..], |(_, bytes)| bytes));
        let (path, _) = after.get(key).or(before.get(key)).filter(|_| old != new)?;
        Some(file_diff(path, old, new, sides))
    };
    keys.into_iter().filter_map(one).collect()
}

fn file_diff(path: &str, old: &[u8], new: &[u8], [before, after]: [&str; 2]) -> String {
    /// Comparing takes the number of lines times the number of differing ones.
    const DIFFERING_MAX: usize = 2_000;
    let (Ok(old), Ok(new)) = (std::str::from_utf8(old), std::str::from_utf8(new)) else { return format!("{path} differs\n") };
    let mut surplus: BTreeMap<&str, isize> = BTreeMap::new();
    old.lines()
        .map(|line| (line, 1))
        .chain(new.lines().map(|line| (line, -1)))
        .for_each(|(line, one)| *surplus.entry(line).or_default() += one);
    match surplus.values().map(|count| count.unsigned_abs()).sum::<usize>() {
        differing if differing > DIFFERING_MAX => format!("{path}: {differing} lines differ\n"),
        _ => match hunks(old, new) {
            hunks if hunks.is_empty() => hunks,
            hunks => format!("--- {path} ({before})\n+++ {path} ({after})\n{hunks}"),
        },
    }
}
