//! Broken promises that are known and not mended yet. A run lists them, and passes.
//!
//! A sweep of a whole round fails for an entry that it has not met, so that the list shrinks with each mend.

use super::promises::{Finding, Promise};

pub(super) struct KnownFailure {
    pub(super) promise: Promise,
    pub(super) symptom: &'static str,
    /// One of these features, habits or actions has a part in it.
    pub(super) with: &'static [&'static str],
    pub(super) what: &'static str,
}

pub(super) const KNOWN_FAILURES: &[KnownFailure] = &[];

pub(super) fn known_as(finding: &Finding) -> Option<&'static KnownFailure> {
    let is_it = |known: &&KnownFailure| {
        (known.promise, known.symptom) == (finding.promise, finding.symptom)
            && known.with.iter().any(|name| finding.involved.contains(name))
    };
    KNOWN_FAILURES.iter().find(is_it)
}
