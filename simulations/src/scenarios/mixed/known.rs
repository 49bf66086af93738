//! Broken promises that are known and not mended yet. A run lists them, and passes.
//!
//! A sweep of a whole round fails for an entry that it has not met, so that the list shrinks with each mend.

use super::promises::{
    Finding,
    Promise::{self, Access, AccountedFor, Fresh, OwnAnswer, Secrets, Teams, Truth},
};

pub(super) struct KnownFailure {
    pub(super) promise: Promise,
    pub(super) symptom: &'static str,
    /// One of these features, habits or actions has a part in it.
    pub(super) with: &'static [&'static str],
    pub(super) what: &'static str,
}

const fn known(promise: Promise, symptom: &'static str, with: &'static [&'static str], what: &'static str) -> KnownFailure {
    KnownFailure { promise, symptom, with, what }
}

const FALLS_BACK: &str = "a node that starts without a secret serves an older document, whose routes are open";
const RETURNS_TOO_EARLY: &str = "a node that returns is ready before it serves the changes that it has missed";

pub(super) const KNOWN_FAILURES: &[KnownFailure] = &[
    known(Access, "opened", &["operations"], "a change opens a protected operation without `allow_open`"),
    known(OwnAnswer, "other team", &["rename"], "waiting messages go to another team's queue of the same name"),
    known(Teams, "order refused", &["lose-secret"], "a secret that one team lacks stops the changes of the other"),
    known(Teams, "order refused", &["apply-invalid"], "a document that no node can serve is stored with `skip`, and stops the other team"),
    known(Teams, "never ready", &["lose-secret"], "a node that starts without one team's secret serves nothing"),
    known(OwnAnswer, "old secret", &["lose-secret"], "a secret that one team lacks stops the rotation of the other's"),
    known(Access, "not admitted", &["lose-secret"], FALLS_BACK),
    known(Access, "revoked key", &["lose-secret"], FALLS_BACK),
    known(Secrets, "shown to callers", &["lose-secret"], FALLS_BACK),
    known(AccountedFor, "quota", &["lose-secret"], "nodes that start without a document's secret forget the counts of its quotas"),
    known(Truth, "old document", &["restart", "restore"], RETURNS_TOO_EARLY),
    known(Access, "not admitted", &["restart", "restore"], RETURNS_TOO_EARLY),
    known(OwnAnswer, "not sent", &["restart", "restore"], RETURNS_TOO_EARLY),
    known(OwnAnswer, "other request", &["restart", "restore"], RETURNS_TOO_EARLY),
    known(Teams, "request fails", &["restart", "restore"], RETURNS_TOO_EARLY),
    known(
        AccountedFor,
        "quota",
        &["add-node", "replace", "cut"],
        "a new node with documents is ready before it has the counts of their quotas",
    ),
    known(
        AccountedFor,
        "dropped as repeated",
        &["request.json"],
        "with `request.json`, another body under the same key gets 202 and is dropped",
    ),
    known(AccountedFor, "usage", &["replace"], "usage says that it is complete after nodes were replaced before they had joined"),
    known(Fresh, "after a delivery", &["cache", "cache.stale"], "a write that is delivered from a queue purges nothing"),
    known(Fresh, "after a write without an answer", &["leaving"], "a write whose caller leaves purges nothing"),
    known(OwnAnswer, "other range", &["cache", "cache.stale"], "a 200 to a request with `Range` is stored as the answer for all ranges"),
];

pub(super) fn known_as(finding: &Finding) -> Option<&'static KnownFailure> {
    let is_it = |known: &&KnownFailure| {
        (known.promise, known.symptom) == (finding.promise, finding.symptom)
            && known.with.iter().any(|name| finding.involved.contains(name))
    };
    KNOWN_FAILURES.iter().find(is_it)
}
