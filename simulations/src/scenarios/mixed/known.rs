//! Broken promises that are known and not mended yet. A run lists them, and passes.
//!
//! A sweep of a whole round fails for an entry that it has not met, so that the list shrinks with each mend.

use super::promises::{
    Finding,
    Promise::{self, Access, AccountedFor, Fresh, OwnAnswer, Secrets, Teams, Truth, Undo},
};

pub(super) struct KnownFailure {
    pub(super) promise: Promise,
    pub(super) symptom: &'static str,
    /// One of these features, habits or actions has a part in it. Empty if it needs none.
    pub(super) with: &'static [&'static str],
    pub(super) what: &'static str,
}

const fn known(promise: Promise, symptom: &'static str, with: &'static [&'static str], what: &'static str) -> KnownFailure {
    KnownFailure { promise, symptom, with, what }
}

const FALLS_BACK: &str = "a node that starts without a secret serves an older document, whose routes are open";
const RETURNS_TOO_EARLY: &str = "a node that returns is ready before it serves the changes that it has missed";
const FORGETS_MEMBERS: &str = "a node that restarts during a cut reports orders as confirmed by all members";

pub(super) const KNOWN_FAILURES: &[KnownFailure] = &[
    known(Secrets, "quoted in an error", &[], "the errors of a draft quote variables and files of the node, also in the access log"),
    known(Secrets, "shown to operators", &["request.query"], "`explain` and the admin API show what `query.set` takes from a variable"),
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
    known(Truth, "old document", &["cut"], FORGETS_MEMBERS),
    known(Access, "revoked key", &["cut"], FORGETS_MEMBERS),
    known(Access, "not admitted", &["cut"], FORGETS_MEMBERS),
    known(Fresh, "after a purge", &["cut"], FORGETS_MEMBERS),
    known(OwnAnswer, "not sent", &["cut"], FORGETS_MEMBERS),
    known(OwnAnswer, "edit missing", &["cut"], FORGETS_MEMBERS),
    known(OwnAnswer, "other request", &["cut"], FORGETS_MEMBERS),
    known(Teams, "request fails", &["cut"], FORGETS_MEMBERS),
    known(
        AccountedFor,
        "quota",
        &["add-node", "replace", "cut"],
        "a new node with documents is ready before it has the counts of their quotas",
    ),
    known(Undo, "passes its trial", &["enqueue", "enqueue.prefer"], "a trial does not look at deliveries"),
    known(Undo, "answer stays", &["cache", "cache.stale"], "the answers of a failed trial stay in the caches"),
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
            && (known.with.is_empty() || known.with.iter().any(|name| finding.involved.contains(name)))
    };
    KNOWN_FAILURES.iter().find(is_it)
}
