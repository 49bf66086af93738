//! Reports this node's health problems that concern configuration documents.

use crate::{Documents, serving::HeldNote};
use cluster::store::StoreError;
use telemetry::problems::{FoundProblems, ProblemKind};

impl Documents {
    pub fn report_problems(&self, node: &str, found: &mut FoundProblems) {
        let (seen, hold) = {
            let state = self.serving.state();
            (
                state.seen.clone(),
                state.hold.as_ref().map(|hold| hold.why.clone()),
            )
        };

        if let Some(cause) = hold {
            found.add(ProblemKind::DocumentHeld, "all documents", cause);
        }

        for note in HeldNote::all(&self.gateway()) {
            let state = if note.closed {
                "the document's routes respond with 503"
            } else {
                "serving an earlier version of the document"
            };
            let cause = format_args!("{state}: {}", note.why);
            found.add(ProblemKind::DocumentHeld, &note.document, cause);
        }

        if let Some(error) = self.library.last_error()
            && error != StoreError::NoStateDir
        {
            found.add(ProblemKind::DiskFailing, node, error);
        }

        for change in self.pending_changes() {
            let state = if self.is_transferring() {
                "is still fetching"
            } else {
                "cannot fetch"
            };

            let cause = format_args!("{node} {state} the change made on {}", change.node);
            found.add(
                ProblemKind::RecordsDiffer,
                format_args!("document {}", change.document),
                cause,
            );
        }

        for conflict in seen.iter().flat_map(|seen| seen.merged.conflicts()) {
            found.add(
                ProblemKind::ChangeNotServed,
                &conflict.change.revision.document,
                "the change conflicts with a concurrent change",
            );
        }
    }
}
