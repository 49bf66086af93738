//! Validates a proposed change together with all other configuration documents, and creates its
//! revisions without storing them. Calls may block.

use super::{
    ChangeError, ChangeRequest, Documents, Expectation,
    composer::{Assembled, Unusable, Version},
    serving::{Hold, Unprepared},
};
use cluster::documents::{
    BlobId, Change, Contents, DocumentList, DocumentRevision, LibraryFull, encode_content,
};
use config::{ConfigDiff, ConfigProblem, GatewayConfig, is_among, is_within_confinement};
use std::{collections::BTreeSet, sync::Arc};

const DOCUMENTS_MAX: usize = 10_000;

/// The most names of configuration documents in a cluster, including those of removed documents.
/// Removed names are remembered so that a node that was down cannot bring their documents back.
const NAMES_MAX: usize = 50_000;

#[derive(Clone)]
pub(super) struct Draft {
    pub(super) change: Change,
    /// The version of the configuration on which the change is based.
    pub(super) base: Arc<Version>,
    /// The configurations before and after the change.
    pub(super) gateways: [Arc<GatewayConfig>; 2],
    pub(super) diff: ConfigDiff,
    pub(super) warnings: Vec<ConfigProblem>,
    /// Whether the configuration documents already have the proposed contents.
    pub(super) is_same: bool,
    /// Why the author of the configuration change is not shown its predicted effect on recent
    /// requests. `None` if that may be shown.
    pub(super) unjudged: Option<String>,
}

impl Draft {
    /// Whether the proposed change has to be stored: it alters a document, or it ends a conflict
    /// between revisions.
    pub(super) fn is_needed(&self) -> bool {
        !self.is_same
            || self
                .change
                .heads()
                .iter()
                .any(|head| !head.revision.settles.is_empty())
    }
}

impl From<LibraryFull> for ChangeError {
    fn from(full: LibraryFull) -> Self {
        Self::NotWritten(full.to_string())
    }
}

impl Documents {
    /// Reduces a request to change configuration documents to its real edits: ignores differences
    /// in line ends, and leaves out a directory's documents that are served as they are. Refuses a
    /// directory that changes a document for which the operator has no permission.
    pub(super) fn narrowed(
        &self,
        mut request: ChangeRequest,
    ) -> Result<ChangeRequest, ChangeError> {
        let current = self.current();
        if !request.is_rollback {
            for (name, edit) in &mut request.edits {
                let served = current
                    .contents
                    .get(name)
                    .and_then(|id| self.library.content(*id));
                if served
                    .as_ref()
                    .zip(edit.content.as_ref())
                    .is_some_and(|(served, new)| served.differs_only_in_line_ends(new))
                {
                    edit.content = served;
                }
            }
        }

        if request.named.is_some() {
            return Ok(request);
        }

        let mut needed = BTreeSet::new();
        for (name, edit) in &request.edits {
            let is_same = current.contents.get(name).copied()
                == edit
                    .content
                    .as_ref()
                    .map(|content| BlobId::of(&encode_content(content)));

            let beyond = request
                .confinement
                .as_ref()
                .filter(|patterns| !is_within_confinement(patterns, name));

            if let Some(patterns) = beyond
                && !is_same
            {
                let why = format!(
                    "`{}` may change only the documents {}, and `{name}` differs from what is \
                     served",
                    request.author,
                    patterns.join(", ")
                );
                return Err(ChangeError::Confined(why));
            }

            if !is_same {
                needed.insert(name.clone());
            }
        }

        if needed.is_empty() {
            // One stays, of which the draft finds that it changes nothing.
            needed.extend(request.edits.keys().next().cloned());
            request.is_served_already = true;
        }

        request.unchanged = request
            .edits
            .keys()
            .filter(|name| !needed.contains(*name))
            .cloned()
            .collect();
        request.edits.retain(|name, _| needed.contains(name));

        Ok(request)
    }

    pub(super) fn draft(&self, request: &ChangeRequest) -> Result<Draft, ChangeError> {
        let now = self.world.now();
        let base = if request.replaces_files {
            self.composer.earlier(DocumentList::default(), now)
        } else {
            self.composer.current(now)
        };

        let changed: Vec<Arc<str>> = request.edits.keys().cloned().collect();
        let contents = self.contents_after(request, &base)?;
        let uses_node_values =
            !(request.is_of_viewer && self.composer.routes_take_node_values(&contents, &changed));
        let (old, new) = self.old_and_new(request, &changed, &base, &contents, uses_node_values)?;
        if request.is_rollback && new.gateway.routes.is_empty() && !old.routes.is_empty() {
            return Err(ChangeError::LeavesNoRoute);
        }

        let taken_ids = config::taken_ids(&old, &new.gateway);
        if !taken_ids.is_empty() && !request.replaces_files {
            return Err(ChangeError::Invalid(taken_ids));
        }

        self.check_new_warnings(request, &base, &new.warnings)?;
        let diff = config::diff_of_change(&old, &new.gateway);
        let is_same = if request.replaces_files {
            diff.is_empty()
        } else {
            contents == base.contents
        };

        if let Some(patterns) = &request.confinement {
            let earlier = self.before_own_change(request, &base, &contents);
            let is_own = |document: &str| is_within_confinement(patterns, document);
            let taken = config::trespasses_of_undo(&old, &new.gateway, earlier.as_deref(), &is_own);
            if !taken.is_empty() {
                return Err(ChangeError::Confined(
                    taken[..taken.len().min(5)].join("; "),
                ));
            }
        }

        let change = self.revisions(request, &base, &contents, (&new.gateway, &diff.opened))?;
        let mut warnings = new.warnings;
        let is_changed = |document: &str| is_among(&changed, document);
        warnings.retain(|warning| {
            [&warning.place]
                .into_iter()
                .chain(&warning.also)
                .any(|place| place.document().is_some_and(is_changed))
        });

        let unjudged = match request
            .is_of_viewer
            .then(|| config::asks_about_values(&old, &new.gateway))
            .flatten()
        {
            _ if !uses_node_values => Some(
                "the routes of this draft take values from the nodes, which only its operators may \
                 see"
                    .into(),
            ),
            Some(route) => Some(format!(
                "route `{route}` asks about claims, headers or parameters in a new way, \
                 which needs `config-admin`"
            )),
            None => None,
        };

        Ok(Draft {
            change,
            base,
            gateways: [old, new.gateway],
            diff,
            warnings,
            is_same,
            unjudged,
        })
    }

    /// Returns the contents of all configuration documents after the change. Checks the expected
    /// revisions, and adds the new contents to the node's document store.
    fn contents_after(
        &self,
        request: &ChangeRequest,
        base: &Version,
    ) -> Result<Contents, ChangeError> {
        let mut contents = base.contents.clone();
        for (name, edit) in &request.edits {
            let content = edit
                .content
                .as_ref()
                .map(|content| self.library.add(encode_content(content), self.world.now()))
                .transpose()?;

            let served = Expectation::Revision(
                base.merged
                    .list
                    .version(name)
                    .map(|version| version.revision),
            );

            let is_same = base.contents.get(name) == content.as_ref();
            let is_expected =
                [Expectation::Any, served].contains(&edit.expected) && !request.is_served_already;
            if !(is_expected || is_same && request.named.is_none()) {
                return Err(ChangeError::Outdated(name.clone()));
            }
            contents.set(name, content);
        }

        let names = base.merged.list.len()
            + request
                .edits
                .keys()
                .filter(|name| !base.merged.list.has(name))
                .count();

        if contents.len() > DOCUMENTS_MAX.max(base.contents.len())
            || names > NAMES_MAX.max(base.merged.list.len())
        {
            let limit = format!(
                "a cluster has at most {DOCUMENTS_MAX} documents, and {NAMES_MAX} names with those \
                 that were removed"
            );
            return Err(ChangeError::NotWritten(format!(
                "{limit}; put several routes into one document, or use a name again"
            )));
        }

        Ok(contents)
    }

    fn revisions(
        &self,
        request: &ChangeRequest,
        base: &Version,
        contents: &Contents,
        (new, opened): (&GatewayConfig, &[Arc<str>]),
    ) -> Result<Change, ChangeError> {
        let now = self.world.now();
        let wall = self.world.wall_time();
        let list = self.library.add_list(&base.merged.list, now)?;
        let all_opened: BTreeSet<&str> = opened.iter().map(|id| &**id).collect();
        let revision = |name: &Arc<str>| DocumentRevision {
            author: request.author.clone(),
            message: request.message.clone(),
            content: contents.get(name).copied(),
            protected: new
                .routes_of(name)
                .filter(|route| route.protection().is_protected())
                .map(|route| route.id.as_str().into())
                .collect(),
            opened: new
                .routes_of(name)
                .map(|route| route.id.as_str())
                .filter(|id| all_opened.contains(id))
                .map(Arc::from)
                .collect(),
            confinement: request.confinement.as_deref().unwrap_or_default().to_vec(),
            ..base.merged.next_revision(name, &self.name, list, wall)
        };

        let mut revisions: Vec<DocumentRevision> = request.edits.keys().map(revision).collect();

        // A folder without a change ends no conflict.
        if request.is_served_already {
            for revision in &mut revisions {
                revision.settles.clear();
            }
        }

        // Routes of other documents may be opened, too.
        if let Some(lead) = revisions.last_mut() {
            lead.opened = opened.to_vec();
        }

        Ok(Change::new(revisions, &base.merged, &self.library, now)?)
    }

    /// Refuses a change that adds a problem which is only a warning in stored documents, because an
    /// earlier release accepted it.
    fn check_new_warnings(
        &self,
        request: &ChangeRequest,
        base: &Version,
        warnings: &[ConfigProblem],
    ) -> Result<(), ChangeError> {
        let is_changed =
            |document: &str| request.edits.contains_key(document) && !request.replaces_files;
        let own = warnings
            .iter()
            .filter(|warning| warning.place.document().is_some_and(is_changed));
        let mut errors: Vec<_> = own.filter_map(ConfigProblem::as_error_of_draft).collect();
        if !errors.is_empty() {
            let known = self
                .composer
                .check(&base.contents, &[])
                .map(|before| before.warnings)
                .unwrap_or_default();
            errors.retain(|error| known.iter().all(|known| known.message != error.message));
        }

        if errors.is_empty() {
            Ok(())
        } else {
            Err(ChangeError::Invalid(errors))
        }
    }

    /// For a rollback that undoes a document's last change, returns the configuration from before
    /// that change. `None` unless that change was made by the operator who rolls back, or by an
    /// operator who is restricted to certain documents.
    fn before_own_change(
        &self,
        request: &ChangeRequest,
        base: &Version,
        contents: &Contents,
    ) -> Option<Arc<GatewayConfig>> {
        if !request.is_rollback {
            return None;
        }

        let name = request.named.as_ref()?;
        let last = self
            .library
            .head(base.merged.list.version(name)?.revision)?;
        let is_own =
            last.revision.author == request.author || !last.revision.confinement.is_empty();

        let stamp = last.revision.set.map_or(Some(last.revision.stamp), |set| {
            Some(self.library.set(set)?.stamp)
        })?;
        let then = |name: &Arc<str>| match base.merged.list.version(name)? {
            served if served.stamp < stamp => served.content,
            _ => {
                let earlier = self
                    .library
                    .history(name)
                    .into_iter()
                    .filter(|head| head.revision.stamp < stamp);
                earlier
                    .max_by_key(|head| head.revision.stamp)?
                    .revision
                    .content
            }
        };

        let had_parent = last.revision.parent.is_some() || last.revision.set.is_some();
        if !(is_own
            && had_parent
            && request
                .edits
                .keys()
                .all(|name| then(name).as_ref() == contents.get(name)))
        {
            return None;
        }

        let contents = base
            .merged
            .list
            .names()
            .filter_map(|name| Some((name.clone(), then(name)?)))
            .collect();

        Some(self.composer.check(&contents, &[]).ok()?.gateway)
    }

    /// Assembles the configurations before and after a proposed change, both in the same way so
    /// that they can be compared.
    fn old_and_new(
        &self,
        request: &ChangeRequest,
        changed: &[Arc<str>],
        base: &Version,
        contents: &Contents,
        uses_node_values: bool,
    ) -> Result<(Arc<GatewayConfig>, Assembled), ChangeError> {
        let refused = |unusable| refusal(unusable, changed);
        let own = self.gateway();
        if uses_node_values
            && (self.is_source() && !request.skip.iter().any(|name| **name == *self.name)
                || request.replaces_files)
        {
            match self.composer.assemble_once(
                contents,
                Unprepared::default().fallbacks(&own, changed),
                self.world.now(),
            ) {
                Ok(new) if new.gateway.held.is_empty() => {
                    if let Some(served) = if request.replaces_files {
                        Some(own.clone())
                    } else {
                        self.served_gateway(&base.contents)
                    } {
                        return Ok((served, new));
                    }

                    // Loading what the node has crashed with would keep a rollback from ever
                    // passing.
                    let has_crashed = self
                        .serving
                        .state()
                        .hold
                        .as_ref()
                        .is_some_and(Hold::is_after_crashes);
                    if !has_crashed
                        && let Ok(old) = self.composer.assemble(&own, &base.contents, None)
                    {
                        return Ok((old.gateway, new));
                    }
                }
                // If the documents fit each other, this node lacks what another one needs.
                Ok(_) => {}
                Err(unusable) if unusable.other_document(changed).is_some() => {}
                Err(unusable) => return Err(unusable.into()),
            }
        }

        let new = self.composer.check(contents, changed).map_err(refused)?;
        if request.replaces_files {
            return Ok((own, new));
        }

        let old = self
            .composer
            .check(&base.contents, &[])
            .map_err(|unusable| {
                ChangeError::NotWritten(format!(
                    "this release cannot read the current documents ({}); use a newer node",
                    unusable.summary()
                ))
            })?;

        Ok((old.gateway, new))
    }
}

fn refusal(unusable: Unusable, changed: &[Arc<str>]) -> ChangeError {
    let is_elsewhere = unusable.other_document(changed).is_some();
    match unusable {
        Unusable::Problems(problems) if is_elsewhere => ChangeError::InUse(problems),
        other => other.into(),
    }
}
