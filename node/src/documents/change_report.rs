//! Reports what a proposed configuration change alters: as a whole, and for each configuration
//! document.

use super::{ChangeRequest, draft::Draft, reports::draft_problems};
use api::documents::{ChangeReport, DocumentOutcome};
use config::{ConfigDiff, GatewayConfig, ResourceChanges, SourceLocation};
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

type Parts<'g> = Vec<(&'g str, &'g SourceLocation)>;

/// Two accessors for one kind of configured resource, such as routes: its changes in a diff, and
/// its instances in a configuration.
type Kind = (
    fn(&mut ConfigDiff) -> &mut ResourceChanges,
    for<'g> fn(&'g GatewayConfig) -> Parts<'g>,
);

const KINDS: [Kind; 7] = [
    (
        |diff| &mut diff.services,
        |all| {
            all.services
                .iter()
                .map(|it| (it.name.as_str(), &it.place))
                .collect()
        },
    ),
    (
        |diff| &mut diff.routes,
        |all| {
            all.routes
                .iter()
                .map(|it| (it.id.as_str(), &it.place))
                .collect()
        },
    ),
    (
        |diff| &mut diff.limits,
        |all| {
            all.limits
                .iter()
                .map(|it| (it.name.as_str(), &it.place))
                .collect()
        },
    ),
    (
        |diff| &mut diff.auth,
        |all| {
            all.providers
                .iter()
                .map(|it| (it.name.as_str(), &it.place))
                .collect()
        },
    ),
    (
        |diff| &mut diff.queues,
        |all| {
            all.queues
                .iter()
                .map(|it| (&*it.config.name, &it.config.place))
                .collect()
        },
    ),
    (
        |diff| &mut diff.processors,
        |all| {
            all.processors
                .iter()
                .map(|it| (&*it.config.name, &it.config.place))
                .collect()
        },
    ),
    (
        |diff| &mut diff.bans,
        |all| all.bans.iter().map(|it| (&*it.name, &it.place)).collect(),
    ),
];

impl Draft {
    pub(super) fn report(&self, request: &ChangeRequest) -> ChangeReport {
        self.report_with(request, false)
    }

    pub(super) fn report_of_stored(&self, request: &ChangeRequest) -> ChangeReport {
        self.report_with(request, true)
    }

    fn report_with(&self, request: &ChangeRequest, is_stored: bool) -> ChangeReport {
        let named = request
            .named
            .as_ref()
            .filter(|named| request.edits.contains_key(*named));
        let first = self.outcome(
            named.unwrap_or(&self.change.heads()[0].revision.document),
            is_stored,
        );

        let has_several = request.named.is_none() || request.edits.len() > 1;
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
            documents: has_several.then(|| self.outcomes(request, is_stored)),
            ..ChangeReport::default()
        }
    }

    fn outcomes(&self, request: &ChangeRequest, is_stored: bool) -> Vec<DocumentOutcome> {
        let mut diffs = self.diffs_by_document();
        let with_diff = |name: &Arc<str>| {
            let diff = diffs.remove(&**name);
            DocumentOutcome {
                summary: diff.as_ref().map(ToString::to_string),
                diff: diff.map(Into::into),
                ..self.outcome(name, is_stored)
            }
        };

        let mut all: Vec<_> = request
            .edits
            .keys()
            .chain(&request.unchanged)
            .map(with_diff)
            .collect();
        all.sort_by(|a, b| a.document.cmp(&b.document));
        all
    }

    fn outcome(&self, document: &Arc<str>, is_stored: bool) -> DocumentOutcome {
        let before = self.base.contents.get(document);
        let previous = self
            .base
            .merged
            .list
            .version(document)
            .map(|version| version.revision.short());

        let head = self.change.of(document);
        DocumentOutcome {
            document: document.clone(),
            stored: is_stored && head.is_some(),
            same: head.is_none_or(|head| head.revision.content.as_ref() == before),
            exists: before.is_some(),
            created: before.is_none() && head.is_some_and(|head| head.revision.content.is_some()),
            revision: match head {
                Some(head) if is_stored => Some(head.id.short()),
                _ => previous.clone(),
            },
            previous,
            ..DocumentOutcome::default()
        }
    }

    /// Splits the diff of a proposed change by configuration document. A resource, such as a route,
    /// that has moved counts for the document that has it now.
    fn diffs_by_document(&self) -> BTreeMap<&str, ConfigDiff> {
        let mut whole = self.diff.clone();
        let mut all = BTreeMap::<&str, ConfigDiff>::new();
        for (changes_in, parts_of) in KINDS {
            let ResourceChanges {
                added,
                removed,
                changed,
            } = std::mem::take(changes_in(&mut whole));

            let parts = self.gateways.iter().flat_map(|gateway| parts_of(gateway));
            let owners: HashMap<&str, &str> = parts
                .filter_map(|(name, place)| Some((name, place.document()?)))
                .collect();
            let mut add =
                |names: Vec<Arc<str>>, list: fn(&mut ResourceChanges) -> &mut Vec<Arc<str>>| {
                    for (owner, name) in names
                        .into_iter()
                        .filter_map(|name| Some((*owners.get(&*name)?, name)))
                    {
                        list(changes_in(all.entry(owner).or_default())).push(name);
                    }
                };

            add(added, |it| &mut it.added);
            add(removed, |it| &mut it.removed);
            add(changed, |it| &mut it.changed);
        }

        all
    }
}
