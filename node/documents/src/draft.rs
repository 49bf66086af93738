//! Validates a proposed change together with all other configuration documents, and creates its
//! revisions without storing them. Calls may block.

use crate::{
    ChangeError, ChangeRequest, Documents, Expectation,
    composer::{Assembled, Unusable, Version},
    route_tests::Tested,
    serving::Unprepared,
};
use cluster::documents::{
    BlobId, Change, Contents, DocumentList, DocumentRevision, LibraryFull, encode_content,
};
use config::{ConfigDiff, ConfigProblem, GatewayConfig, is_among, is_within_confinement};
use std::{collections::BTreeSet, iter::once, sync::Arc};

const DOCUMENTS_MAX: usize = 10_000;

/// The most names of configuration documents in a cluster, including those of removed documents.
/// Removed names are remembered so that a node that was down cannot bring their documents back.
const NAMES_MAX: usize = 50_000;

/// A change that has been validated, but is not stored yet.
#[derive(Clone)]
pub(super) struct Draft {
    pub(super) change: Change,
    /// The version of the configuration on which the change is based.
    pub(super) base: Arc<Version>,
    pub(super) old_gateway: Arc<GatewayConfig>,
    pub(super) new_gateway: Arc<GatewayConfig>,
    pub(super) diff: ConfigDiff,
    pub(super) warnings: Vec<ConfigProblem>,
    /// Whether the configuration documents already have the proposed contents.
    pub(super) is_same: bool,
    /// Why the author of the configuration change is not shown its predicted effect on recent
    /// requests. `None` if that may be shown.
    pub(super) why_impact_is_hidden: Option<String>,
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
            self.ignore_line_ends(&mut request, &current.contents);
        }
        if request.named.is_some() {
            return Ok(request);
        }

        let mut needed = differing_documents(&request, &current.contents)?;
        if needed.is_empty() {
            // One edit stays, so that there is a draft to report on.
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

    /// Replaces each new content that differs only in line ends with the served one.
    fn ignore_line_ends(&self, request: &mut ChangeRequest, current: &Contents) {
        for (name, edit) in &mut request.edits {
            if let Some(id) = current.get(name)
                && let Some(served) = self.library.content(*id)
                && let Some(new) = &edit.content
                && served.differs_only_in_line_ends(new)
            {
                edit.content = Some(served);
            }
        }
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

        // A viewer must not learn values of this node, such as its variables, from the diff.
        let would_reveal_values =
            request.is_of_viewer && self.composer.routes_take_node_values(&contents, &changed);
        let uses_node_values = !would_reveal_values;
        let (old, new) = self.old_and_new(request, &changed, &base, &contents, uses_node_values)?;
        if request.is_rollback && new.gateway.routes.is_empty() && !old.routes.is_empty() {
            return Err(ChangeError::LeavesNoRoute);
        }

        let taken_ids = config_reader::taken_ids(&old, &new.gateway);
        if !taken_ids.is_empty() && !request.replaces_files {
            return Err(ChangeError::Invalid(taken_ids));
        }

        let mut diff = config_reader::diff_of_change(&old, &new.gateway);
        if !old.held.is_empty() {
            let opened = self
                .composer
                .opened_by_correction(&base, &old, &new.gateway);
            diff.opened.extend(opened);
        }

        let is_same = if request.replaces_files {
            diff.is_empty()
        } else {
            contents == base.contents
        };

        self.check_confinement(request, &base, &contents, &old, &new.gateway)?;
        let mut warnings = new.warnings;
        warnings.retain(|warning| concerns_any(warning, &changed));

        // A viewer's tests could ask about values of this node, and a rollback is for emergencies.
        if !is_same && !request.is_of_viewer && !request.is_rollback {
            let versions = [(&base.contents, &old), (&contents, &new.gateway)];
            let versions = versions.map(|(contents, gateway)| Tested { contents, gateway });
            warnings.extend(self.run_tests(request, &changed, versions)?);
        }

        let change = self.revisions(request, &base, &contents, &new.gateway, &diff.opened)?;
        let why_impact_is_hidden =
            why_impact_is_hidden(request, &old, &new.gateway, uses_node_values);

        Ok(Draft {
            change,
            base,
            old_gateway: old,
            new_gateway: new.gateway,
            diff,
            warnings,
            is_same,
            why_impact_is_hidden,
        })
    }

    /// Refuses a change by a restricted operator that interferes with the documents of others.
    fn check_confinement(
        &self,
        request: &ChangeRequest,
        base: &Version,
        contents: &Contents,
        old: &GatewayConfig,
        new: &GatewayConfig,
    ) -> Result<(), ChangeError> {
        const NAMED: usize = 5;

        let Some(patterns) = &request.confinement else {
            return Ok(());
        };

        // A rollback may take back requests that routes of others have gained through the change
        // that it undoes, so the configuration from before that change is needed, too.
        let earlier = self.before_own_change(request, base, contents);
        let is_own = |document: &str| is_within_confinement(patterns, document);
        let mut violations =
            config_reader::ownership_violations_of_undo(old, new, earlier.as_deref(), &is_own);
        if violations.is_empty() {
            return Ok(());
        }

        violations.truncate(NAMED);
        Err(ChangeError::Confined(violations.join("; ")))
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
            let content = match &edit.content {
                Some(content) => Some(
                    self.library
                        .add(encode_content(content), self.world.now())?,
                ),
                None => None,
            };

            let served = base.merged.list.version(name).map(|served| served.revision);
            let is_as_expected =
                edit.expected == Expectation::Any || edit.expected == Expectation::Revision(served);
            let is_unchanged_in_directory =
                request.named.is_none() && base.contents.get(name) == content.as_ref();

            // If the directory was found to be served already, a document that differs now has been
            // changed by another operator since.
            let is_acceptable =
                is_unchanged_in_directory || (is_as_expected && !request.is_served_already);
            if !is_acceptable {
                return Err(ChangeError::Outdated(name.clone()));
            }

            contents.set(name, content);
        }

        check_document_count(request, base, &contents)?;
        Ok(contents)
    }

    /// Creates the new revision of each edited document. `opened` has the ids of the routes that
    /// the change opens to every caller.
    fn revisions(
        &self,
        request: &ChangeRequest,
        base: &Version,
        contents: &Contents,
        new: &GatewayConfig,
        opened: &[Arc<str>],
    ) -> Result<Change, ChangeError> {
        let now = self.world.now();
        let wall = self.world.wall_time();
        let list = self.library.add_list(&base.merged.list, now)?;
        let all_opened: BTreeSet<&str> = opened.iter().map(|id| &**id).collect();

        let mut revisions = Vec::new();
        for name in request.edits.keys() {
            let protected = new
                .routes_of(name)
                .filter(|route| route.protection().is_protected())
                .map(|route| route.id.as_str().into())
                .collect();
            let opened = new
                .routes_of(name)
                .map(|route| route.id.as_str())
                .filter(|id| all_opened.contains(id))
                .map(Arc::from)
                .collect();

            revisions.push(DocumentRevision {
                author: request.author.clone(),
                message: request.message.clone(),
                content: contents.get(name).copied(),
                protected,
                opened,
                confinement: request.confinement.as_deref().unwrap_or_default().to_vec(),
                ..base.merged.next_revision(name, &self.name, list, wall)
            });
        }

        // A new revision normally settles the conflicts of its document. Applying a directory that
        // is served already must leave them as they are.
        if request.is_served_already {
            for revision in &mut revisions {
                revision.settles.clear();
            }
        }

        // The change may also open routes of documents that it does not edit. So the last revision,
        // which stands for the whole change, lists all opened routes.
        if let Some(lead) = revisions.last_mut() {
            lead.opened = opened.to_vec();
        }

        Ok(Change::new(revisions, &base.merged, &self.library, now)?)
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
        let last = &last.revision;
        let stamp = match last.set {
            Some(set) => self.library.set(set)?.stamp,
            None => last.stamp,
        };

        let is_own = last.author == request.author || !last.confinement.is_empty();
        let had_parent = last.parent.is_some() || last.set.is_some();
        if !is_own || !had_parent {
            return None;
        }

        let undoes_last_change = request
            .edits
            .keys()
            .all(|name| self.content_before(base, name, stamp).as_ref() == contents.get(name));
        if !undoes_last_change {
            return None;
        }

        let earlier = base
            .merged
            .list
            .names()
            .filter_map(|name| Some((name.clone(), self.content_before(base, name, stamp)?)))
            .collect();
        Some(self.composer.check(&earlier, &[]).ok()?.gateway)
    }

    /// Returns the content that a document had just before the logical time `stamp`.
    fn content_before(&self, base: &Version, name: &str, stamp: u64) -> Option<BlobId> {
        let served = base.merged.list.version(name)?;
        if served.stamp < stamp {
            return served.content;
        }

        let history = self.library.history(name);
        let last_before = history
            .iter()
            .map(|head| &head.revision)
            .filter(|revision| revision.stamp < stamp)
            .max_by_key(|revision| revision.stamp)?;
        last_before.content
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
        let own = self.gateway();
        let will_serve_change = self.is_source() && !request.skips(&self.name);
        if uses_node_values
            && (will_serve_change || request.replaces_files)
            && let Some(new) = self.assemble_on_this_node(&own, contents, changed)?
        {
            if request.replaces_files {
                return Ok((own, new));
            }
            if let Some(old) = self.base_on_this_node(&own, base) {
                return Ok((old, new));
            }
        }

        // Otherwise both are assembled without this node's local file and secrets.
        let new = self
            .composer
            .check_beside_refused(&base.contents, contents, changed)
            .map_err(|unusable| refusal(unusable, changed))?;
        if request.replaces_files {
            return Ok((own, new));
        }

        let old = self
            .composer
            .check_each_alone(&base.contents, &[])
            .map_err(|unusable| {
                ChangeError::NotWritten(format!(
                    "this release cannot read the current documents ({}); use a newer node",
                    unusable.summary()
                ))
            })?;

        Ok((old.gateway, new))
    }

    /// Assembles proposed documents with this node's local file and secrets. `None` if the node
    /// cannot serve all of them, which need not be the fault of the change: it may lack something
    /// that another document needs.
    fn assemble_on_this_node(
        &self,
        own: &GatewayConfig,
        contents: &Contents,
        changed: &[Arc<str>],
    ) -> Result<Option<Assembled>, Unusable> {
        let unprepared = Unprepared::default();
        let fallbacks = unprepared.fallbacks(own, changed);
        match self
            .composer
            .assemble_once(contents, fallbacks, self.world.now())
        {
            Ok(new) if new.gateway.held.is_empty() => Ok(Some(new)),
            Ok(_) => Ok(None),
            Err(unusable) if unusable.other_document(changed).is_some() => Ok(None),
            Err(unusable) => Err(unusable),
        }
    }

    /// Returns the configuration that `base` results in with this node's local file and secrets.
    fn base_on_this_node(&self, own: &GatewayConfig, base: &Version) -> Option<Arc<GatewayConfig>> {
        if let Some(served) = self.served_gateway(&base.contents) {
            return Some(served);
        }

        // Loading what the node has crashed with would keep a rollback from ever passing.
        if self.serving.is_held_after_crashes() {
            return None;
        }

        let assembled = self.composer.assemble(own, &base.contents, None).ok()?;
        Some(assembled.gateway)
    }
}

/// Returns the names of the documents that `request` changes. Fails if the operator has no
/// permission for one of them.
fn differing_documents(
    request: &ChangeRequest,
    current: &Contents,
) -> Result<BTreeSet<Arc<str>>, ChangeError> {
    let mut differing = BTreeSet::new();
    for (name, edit) in &request.edits {
        let new_id = edit
            .content
            .as_ref()
            .map(|content| BlobId::from_bytes(&encode_content(content)));
        if current.get(name) == new_id.as_ref() {
            continue;
        }

        if let Some(patterns) = &request.confinement
            && !is_within_confinement(patterns, name)
        {
            return Err(ChangeError::Confined(format!(
                "`{}` is only allowed to change documents matching {}, but this change would \
                 modify `{name}`",
                request.author,
                patterns.join(", ")
            )));
        }
        differing.insert(name.clone());
    }

    Ok(differing)
}

/// Refuses a change that raises the number of documents, or of their names, above the limit.
fn check_document_count(
    request: &ChangeRequest,
    base: &Version,
    contents: &Contents,
) -> Result<(), ChangeError> {
    let known = &base.merged.list;
    let new_names = request.edits.keys().filter(|name| !known.has(name)).count();
    let has_too_many_documents = contents.len() > DOCUMENTS_MAX.max(base.contents.len());
    let has_too_many_names = known.len() + new_names > NAMES_MAX.max(known.len());

    if has_too_many_documents || has_too_many_names {
        return Err(ChangeError::NotWritten(format!(
            "a cluster is limited to {DOCUMENTS_MAX} documents and {NAMES_MAX} document names, \
             including removed ones; combine several routes into one document, or reuse a name"
        )));
    }

    Ok(())
}

fn concerns_any(problem: &ConfigProblem, documents: &[Arc<str>]) -> bool {
    once(&problem.place)
        .chain(&problem.also)
        .filter_map(|place| place.document())
        .any(|document| is_among(documents, document))
}

/// Explains why a viewer may not see the predicted effect of a change, if it would reveal values.
fn why_impact_is_hidden(
    request: &ChangeRequest,
    old: &GatewayConfig,
    new: &GatewayConfig,
    uses_node_values: bool,
) -> Option<String> {
    if !uses_node_values {
        return Some(
            "the proposed routes use node-local values, such as variables, which the `viewer` \
             role is not allowed to see"
                .into(),
        );
    }
    if !request.is_of_viewer {
        return None;
    }

    let route = config_reader::asks_about_values(old, new)?;
    Some(format!(
        "route `{route}` has new conditions on claims, headers or query parameters; testing them \
         against recent requests requires the `config-admin` role"
    ))
}

/// Turns the problems of a draft into an error. If all lie in documents that the change does not
/// touch, the change has removed something that those use.
fn refusal(unusable: Unusable, changed: &[Arc<str>]) -> ChangeError {
    let is_elsewhere = unusable.other_document(changed).is_some();
    match unusable {
        Unusable::Problems(problems) if is_elsewhere => ChangeError::InUse(problems),
        other => other.into(),
    }
}
