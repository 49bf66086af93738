//! Known invariant violations that are not fixed yet. A run that hits them lists them, and still
//! passes.
//!
//! A sweep over a full round of seeds (`plan::ROUND`) fails if an entry never occurs, so that fixed
//! failures get removed from the list.

use super::promises::{Finding, Promise};

pub(super) struct KnownFailure {
    pub(super) promise: Promise,
    pub(super) symptom: &'static str,
    /// Features, caller behaviours or operator actions, of which at least one is involved in this
    /// failure.
    pub(super) with: &'static [&'static str],
    pub(super) what: &'static str,
}

pub(super) const KNOWN_FAILURES: &[KnownFailure] = &[];

pub(super) fn known_as(finding: &Finding) -> Option<&'static KnownFailure> {
    let is_it = |known: &&KnownFailure| {
        (known.promise, known.symptom) == (finding.promise, finding.symptom)
            && known
                .with
                .iter()
                .any(|name| finding.involved.contains(name))
    };

    KNOWN_FAILURES.iter().find(is_it)
}
