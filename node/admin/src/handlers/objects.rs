//! Reports what applying Kubernetes objects would change, and how that would affect this node's
//! recent requests.

use super::documents::read_object;
use crate::{
    analysis::impact,
    exchange::{
        error::AdminError,
        reply::{AdminResult, Reply},
        request::AdminRequest,
    },
    node::Node,
};
use api::documents::{DraftImpact, KubernetesNote, ObjectsDiff, ObjectsDraft};
use translate::objects::{ObjectNote, objects_of};

impl AdminRequest<'_> {
    pub(crate) fn diff_objects(self) -> AdminResult<ObjectsDiff> {
        let node = self.node;

        // A body of another form has no objects, and gets the sentence that says what to send.
        let question: ObjectsDraft = read_object(self.json()?).unwrap_or_default();
        Ok(Reply::json(
            &diff(node, &question).map_err(|detail| AdminError::InvalidBody { detail })?,
        ))
    }
}

/// Reports what applying Kubernetes objects would change at this node. Blocks.
fn diff(node: &Node, question: &ObjectsDraft) -> Result<ObjectsDiff, String> {
    let objects = node.objects.as_ref().ok_or(
        "this node does not serve Kubernetes objects: neither [kubernetes.gateway] nor \
         [kubernetes.ingress] is configured",
    )?;

    let applied = objects_of(&question.objects);
    if applied.is_empty() {
        return Err(
            "expected {\"objects\": […]} with an Ingress, a Gateway, a route, or an object that \
             they reference"
                .into(),
        );
    }

    let served = node.snapshot.load().gateway.clone();
    let known = objects.notes();
    let (draft, translator) = objects.draft(served.without_objects(), &applied);
    let diff = config_reader::diff_of_change(&served, &draft);
    let notes = translator
        .notes()
        .into_iter()
        .filter(|note| !known.contains(note));

    let notes = notes
        .map(
            |ObjectNote {
                 object,
                 reason,
                 message,
             }| KubernetesNote {
                object,
                reason: reason.into(),
                message,
            },
        )
        .collect();

    let report = if question.impact {
        Some(impact::judge_whole(node, draft)?)
    } else {
        None
    };

    let impact = report.map(|report| DraftImpact {
        text: report.text(),
        report,
        missing: None,
        judged: None,
    });

    Ok(ObjectsDiff {
        same: diff.is_empty(),
        summary: diff.to_string(),
        diff: diff.into(),
        notes,
        impact,
    })
}
