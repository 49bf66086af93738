//! Records reloads in the audit log.

use crate::reload::ReloadOutcome;
use admin::node::Node;
use cluster::offload;
use config::Revision;
use live::reload_request::ReloadRequest;
use records::audit::{AuditChanges, AuditEvent};
use std::sync::Arc;

/// The name that the audit log shows, in place of an operator's, for a reload that a changed file
/// has triggered. A reload through the admin API gets a separate entry with the operator's name.
pub(super) const FILES: &str = "file change";
const SIGNAL: &str = "SIGHUP";
const API: &str = "admin API";

/// Status codes that the admin API returns for a reload that succeeds and for one that has errors.
const APPLIED: u16 = 200;
const REFUSED: u16 = 400;

/// Returns what triggered a reload: a signal, a request to the admin API, which waits for the
/// result, or a changed file.
pub(super) fn reload_trigger(request: Option<&ReloadRequest>) -> &'static str {
    match request {
        None => FILES,
        Some(ReloadRequest { reply: None, .. }) => SIGNAL,
        Some(ReloadRequest { reply: Some(_), .. }) => API,
    }
}

/// Records a reload: what triggered it, which revision was served `before`, and the result. A file
/// change that leaves the revision as it was, such as a renewed certificate, gets no entry.
pub(super) async fn record_reload(
    node: &Arc<Node>,
    by: &'static str,
    before: &Revision,
    outcome: &ReloadOutcome,
) {
    let (changed, status) = match outcome {
        ReloadOutcome::Applied { revision, .. } if revision == before && by == FILES => return,
        ReloadOutcome::Applied { revision, .. } => (
            AuditChanges::one("revision", &*before.0, &*revision.0),
            APPLIED,
        ),
        ReloadOutcome::Rejected { problems, error } => {
            let mut errors = problems.iter().filter(|problem| problem.is_error());
            let first = || {
                errors.next().map(|problem| {
                    format!("{}  {} {}", problem.place, problem.code, problem.message)
                })
            };

            (
                AuditChanges::refused(&error.clone().or_else(first).unwrap_or_default()),
                REFUSED,
            )
        }
    };

    let event = AuditEvent {
        who: by.into(),
        from: None,
        what: "reload".into(),
        created: None,
        changed: Some(changed),
        status,
    };
    let on = node.clone();
    offload(&*node.world, move || on.record_audit(event)).await;
}
