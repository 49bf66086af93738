//! Reports what a proposed configuration change alters: as a whole, and for each configuration
//! document.

use crate::{
    ChangeRequest,
    draft::Draft,
    reports::{Headings, content_diff, draft_problems},
};
use api::documents::{ChangeReport, DocumentOutcome};
use config::{ConfigDiff, GatewayConfig, ResourceChanges, SourceLocation};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};
use strum::{EnumIter, IntoEnumIterator};

/// The kinds of resources that configuration documents define.
#[derive(Clone, Copy, EnumIter)]
enum ResourceKind {
    Service,
    Route,
    Limit,
    Provider,
    Queue,
    Processor,
    Ban,
}

impl ResourceKind {
    fn changes_in(self, diff: &mut ConfigDiff) -> &mut ResourceChanges {
        match self {
            Self::Service => &mut diff.services,
            Self::Route => &mut diff.routes,
            Self::Limit => &mut diff.limits,
            Self::Provider => &mut diff.auth,
            Self::Queue => &mut diff.queues,
            Self::Processor => &mut diff.processors,
            Self::Ban => &mut diff.bans,
        }
    }

    /// Returns the name of each resource of this kind, with the place of its definition.
    fn definitions_in(self, gateway: &GatewayConfig) -> Vec<(&str, &SourceLocation)> {
        match self {
            Self::Service => gateway
                .services
                .iter()
                .map(|service| (service.name.as_str(), &service.place))
                .collect(),
            Self::Route => gateway
                .routes
                .iter()
                .map(|route| (route.id.as_str(), &route.place))
                .collect(),
            Self::Limit => gateway
                .limits
                .iter()
                .map(|limit| (limit.name.as_str(), &limit.place))
                .collect(),
            Self::Provider => gateway
                .providers
                .iter()
                .map(|provider| (provider.name.as_str(), &provider.place))
                .collect(),
            Self::Queue => gateway
                .queues
                .iter()
                .map(|queue| (&*queue.config.name, &queue.config.place))
                .collect(),
            Self::Processor => gateway
                .processors
                .iter()
                .map(|processor| (&*processor.config.name, &processor.config.place))
                .collect(),
            Self::Ban => gateway
                .bans
                .iter()
                .map(|rule| (&*rule.name, &rule.place))
                .collect(),
        }
    }
}

impl Draft {
    pub(super) fn report(&self, request: &ChangeRequest) -> ChangeReport {
        let is_stored = false;
        self.report_with(request, is_stored)
    }

    pub(super) fn report_of_stored(&self, request: &ChangeRequest) -> ChangeReport {
        let is_stored = true;
        self.report_with(request, is_stored)
    }

    fn report_with(&self, request: &ChangeRequest, is_stored: bool) -> ChangeReport {
        // The top level of the report describes one document: the one that the operator has named,
        // or else the first.
        let document = match &request.named {
            Some(named) if request.edits.contains_key(named) => named,
            _ => &self.change.heads()[0].revision.document,
        };
        let first = self.outcome(document, is_stored);

        ChangeReport {
            document: first.document,
            stored: is_stored,
            same: self.is_same,
            exists: first.exists,
            created: first.created,
            revision: first.revision,
            previous: first.previous,
            settles: self
                .change
                .heads()
                .iter()
                .flat_map(|head| &head.revision.settles)
                .map(|id| id.short())
                .collect(),
            summary: self.diff.to_string(),
            diff: self.diff.clone().into(),
            problems: draft_problems(&self.warnings),
            documents: request
                .is_of_several()
                .then(|| self.outcomes(request, is_stored)),
            unlisted: request.unlisted.clone(),
            ..ChangeReport::default()
        }
    }

    fn outcomes(&self, request: &ChangeRequest, is_stored: bool) -> Vec<DocumentOutcome> {
        let mut diffs = diffs_by_document(&self.diff, [&self.old_gateway, &self.new_gateway]);
        let mut outcomes = Vec::new();
        for name in request.edits.keys().chain(&request.unchanged) {
            let diff = diffs.remove(&**name);
            outcomes.push(DocumentOutcome {
                summary: diff.as_ref().map(ToString::to_string),
                diff: diff.map(Into::into),
                ..self.outcome(name, is_stored)
            });
        }

        outcomes.sort_by(|a, b| a.document.cmp(&b.document));
        outcomes
    }

    /// Describes what the change does to one document.
    fn outcome(&self, document: &Arc<str>, is_stored: bool) -> DocumentOutcome {
        let before = self.base.contents.get(document);
        let previous = self
            .base
            .merged
            .list
            .version(document)
            .map(|version| version.revision.short());

        // The new revision of the document; `None` if the change leaves it alone.
        let head = self.change.get(document);
        DocumentOutcome {
            document: document.clone(),
            stored: is_stored && head.is_some(),
            same: head.is_none_or(|head| head.revision.content.as_ref() == before),
            exists: before.is_some(),
            created: before.is_none() && head.is_some_and(|head| head.revision.content.is_some()),
            removed: before.is_some() && head.is_some_and(|head| head.revision.content.is_none()),
            revision: match head {
                Some(head) if is_stored => Some(head.id.short()),
                _ => previous.clone(),
            },
            previous,
            ..DocumentOutcome::default()
        }
    }
}

/// Compares two sets of documents as a dry run does, without a cluster.
pub fn compare_documents(old: &GatewayConfig, new: &GatewayConfig) -> ChangeReport {
    let diff = config_reader::diff_of_change(old, new);
    let mut diffs = diffs_by_document(&diff, [old, new]);
    let all = old
        .carried
        .documents()
        .iter()
        .chain(new.carried.documents());
    let names: BTreeSet<_> = all.map(|document| &document.name).collect();

    let (mut text, mut outcomes) = (String::new(), Vec::new());
    for name in names {
        let [before, after] = [old, new].map(|it| it.carried.content(name).map(|it| &**it));
        let same = before
            .zip(after)
            .is_some_and(|(a, b)| a.differs_only_in_line_ends(b));
        if !same {
            let headings = Headings {
                directory: &format!("{name}/"),
                before: "old",
                after: "new",
            };
            text += &content_diff(before, after, &headings);
        }

        let diff = diffs.remove(&**name);
        outcomes.push(DocumentOutcome {
            document: name.clone(),
            same,
            exists: before.is_some(),
            created: before.is_none(),
            removed: after.is_none(),
            summary: diff.as_ref().map(ToString::to_string),
            diff: diff.map(Into::into),
            ..DocumentOutcome::default()
        });
    }

    ChangeReport {
        same: outcomes.iter().all(|outcome| outcome.same),
        summary: diff.to_string(),
        diff: diff.into(),
        documents: Some(outcomes),
        text_diff: Some(Some(text)),
        ..ChangeReport::default()
    }
}

/// Splits the diff between an old and a new configuration by document. A resource, such as a route,
/// that has moved counts for the document that has it now.
fn diffs_by_document<'g>(
    whole: &ConfigDiff,
    old_and_new: [&'g GatewayConfig; 2],
) -> BTreeMap<&'g str, ConfigDiff> {
    let mut whole = whole.clone();
    let mut diffs = BTreeMap::<&str, ConfigDiff>::new();

    for kind in ResourceKind::iter() {
        let definitions = old_and_new
            .into_iter()
            .flat_map(|it| kind.definitions_in(it));
        let owners = definitions
            .filter_map(|(name, place)| Some((name, place.document()?)))
            .collect();

        let changes = std::mem::take(kind.changes_in(&mut whole));
        for (document, changes) in split_by_owner(changes, &owners) {
            *kind.changes_in(diffs.entry(document).or_default()) = changes;
        }
    }

    diffs
}

fn split_by_owner<'g>(
    changes: ResourceChanges,
    owners: &HashMap<&str, &'g str>,
) -> BTreeMap<&'g str, ResourceChanges> {
    let mut by_owner = BTreeMap::<&str, ResourceChanges>::new();
    for name in changes.added {
        if let Some(owner) = owners.get(&*name) {
            by_owner.entry(owner).or_default().added.push(name);
        }
    }
    for name in changes.removed {
        if let Some(owner) = owners.get(&*name) {
            by_owner.entry(owner).or_default().removed.push(name);
        }
    }
    for name in changes.changed {
        if let Some(owner) = owners.get(&*name) {
            by_owner.entry(owner).or_default().changed.push(name);
        }
    }

    by_owner
}
