//! Validates changes while the cluster stores documents that this release refuses, because another
//! release has accepted them.
//!
//! Such a document counts as closed, as it is on a node. So it can be corrected or removed, also
//! one of several, and it stops no change of another document.

use super::{Assembled, Composer, Unusable, Version, assembled, is_open_route};
use cluster::documents::Contents;
use config::GatewayConfig;
use std::{collections::BTreeSet, sync::Arc};

impl Composer {
    /// Validates documents as [`Composer::check`] does, but closes those with errors that are not
    /// in `changed`.
    pub(crate) fn check_each_alone(
        &self,
        contents: &Contents,
        changed: &[Arc<str>],
    ) -> Result<Assembled, Unusable> {
        let loaded = self.with_documents(contents, |assembler, documents| {
            assembler.check_each_alone(documents, changed)
        })?;
        assembled(loaded)
    }

    /// Validates the documents `after` a change. Those that were refused `before` may stay so,
    /// unless they are in `changed`.
    pub(crate) fn check_beside_refused(
        &self,
        before: &Contents,
        after: &Contents,
        changed: &[Arc<str>],
    ) -> Result<Assembled, Unusable> {
        // A route that needs a closed document shows no errors, so nothing is closed at first.
        let unusable = match self.check(after, changed) {
            Err(unusable) if unusable.other_document(changed).is_some() => unusable,
            checked => return checked,
        };

        let refused = self.refused(before);
        if !refused.is_empty()
            && let Ok(new) = self.check_each_alone(after, changed)
            && (new.gateway.held.documents.keys()).all(|name| refused.contains(name))
        {
            return Ok(new);
        }

        Err(unusable)
    }

    /// Returns the names of the documents with errors. Some errors show only while no document is
    /// closed, and others only once those with errors are.
    fn refused(&self, contents: &Contents) -> BTreeSet<Arc<str>> {
        let mut names = BTreeSet::new();
        let Err(Unusable::Problems(problems)) = self.check(contents, &[]) else {
            return names;
        };

        let errors = problems.iter().filter(|problem| problem.is_error());
        names.extend(errors.filter_map(|error| error.place.document().map(Arc::from)));
        if let Ok(closed) = self.check_each_alone(contents, &[]) {
            names.extend(closed.gateway.held.documents.keys().cloned());
        }

        names
    }

    /// Returns the ids of the routes that are closed in `old`, the configuration of `base`, and
    /// that `new` opens. A closed route has no access rules to compare, but its document's revision
    /// says whether it was protected when it was stored.
    pub(crate) fn opened_by_correction(
        &self,
        base: &Version,
        old: &GatewayConfig,
        new: &GatewayConfig,
    ) -> Vec<Arc<str>> {
        let mut opened = Vec::new();
        for route in old.routes.each_once() {
            let id = route.id.as_str();
            if old.held.closes(route)
                && is_open_route(new, id)
                && let Some(document) = route.place.document()
                && let Some(stored) = base.merged.list.version(document)
                && let Some(head) = self.library.head(stored.revision)
                && head.revision.protected.contains(&id.into())
            {
                opened.push(id.into());
            }
        }

        opened
    }
}
