//! Predicts the effect of a proposed configuration (the draft) by replaying the node's sample of
//! recent requests.
//!
//! Each request goes twice through `admit`, the function that real requests and `explain` also use:
//! once with the served configuration, and once with the draft. [`replay`] does that, and
//! [`comparison`] reports what differs and what cannot be predicted. [`checks`] adds the results of
//! validating the parameters and the body's structure. No endpoint, limit or external service is
//! consulted.

mod checks;
mod comparison;
mod draft;
mod replay;
mod schema_fit;
mod unjudged;

use crate::node::Node;
use api::impact_report::ImpactReport;
use config::GatewayConfig;
use draft::PreparedDraft;
use live::snapshot::Snapshot;
use replay::Replayer;
use std::sync::Arc;

/// Reports how a draft configuration would treat recent requests. Blocks. Changes nothing on the
/// node: no counter, limit, pool, metric series, log line or connection. `Err` says why the draft
/// cannot be prepared.
pub fn judge(node: &Node, draft: Arc<GatewayConfig>) -> Result<ImpactReport, String> {
    judge_whole(
        node,
        node.objects
            .as_ref()
            .map_or(draft.clone(), |objects| objects.draft(&draft, &[]).0),
    )
}

/// Like [`judge`], for a draft configuration that already includes the parts from Kubernetes
/// objects.
pub(crate) fn judge_whole(node: &Node, draft: Arc<GatewayConfig>) -> Result<ImpactReport, String> {
    let served = node.snapshot.load_full();
    let mut report = replay_sample(
        node,
        &served,
        &PreparedDraft::new(node, &served, draft.clone())?,
    );
    report.add_unjudged(unjudged::changes(&served.gateway, &draft));
    Ok(report)
}

fn replay_sample(node: &Node, served: &Snapshot, draft: &PreparedDraft) -> ImpactReport {
    if served.gateway.telemetry.requests.memory.0 == 0 {
        return ImpactReport::without_sample();
    }

    let now = node.world.now();
    let wall = node.world.wall_time();
    let before = Replayer::new(served, &[], wall);
    let after = Replayer::new(&draft.snapshot, &draft.providers_with_new_files, wall);

    // The newest first, because the first requests become the examples.
    let requests = node
        .telemetry
        .request_sample
        .requests(now)
        .into_iter()
        .rev();

    let schemas = checks::Schemas::default();
    ImpactReport::from_requests(
        requests
            .filter_map(|request| comparison::compare(&request, (&before, &after), &schemas, now)),
    )
}
