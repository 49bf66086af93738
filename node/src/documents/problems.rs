//! Reports this node's health problems that concern configuration documents.

use super::{Documents, serving::HeldNote};
use data_plane::telemetry::problems::{FoundProblems, ProblemKind};

impl Documents {
    pub(crate) fn report_problems(&self, node: &str, found: &mut FoundProblems) {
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

        for HeldNote {
            document,
            closed,
            why,
        } in HeldNote::all(&self.gateway())
        {
            let state = if closed {
                "its routes answer 503"
            } else {
                "an earlier version is served"
            };

            found.add(
                ProblemKind::DocumentHeld,
                document,
                format_args!("{state}: {why}"),
            );
        }

        if let Some(error) = self
            .library
            .trouble()
            .filter(|error| *error != cluster::store::StoreError::NoStateDir)
        {
            found.add(ProblemKind::DiskFailing, node, error);
        }

        for change in self.pending_changes() {
            let state = if self.is_transferring() {
                "is still fetching"
            } else {
                "cannot fetch"
            };

            let cause = format_args!("{node} {state} the change that was made at {}", change.node);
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
                "it was made at the same time as another one",
            );
        }
    }
}
