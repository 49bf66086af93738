//! Keeps a node from being ready before it has the cluster's configuration documents and quota
//! counts.
//!
//! The node fetches the replicated records from its peers, including revocations and configuration
//! changes. It serves those changes, and then fetches the counts of the quotas that they define.
//! Each step times out if no peer answers, except that a new node waits until it has the records
//! and the documents.

use admin::node::Node;
use std::{sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

const RECORDS_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// How long a starting node waits for the contents of configuration changes that it has heard of.
const DOCUMENTS_WAIT: Duration = Duration::from_secs(5);

/// A node that has waited this long for the records may not have reached a peer while it asked for
/// quota counts.
const LATE: Duration = Duration::from_secs(3);

/// Marks a node that has yet to catch up with the cluster's records, configuration and quotas as
/// not ready. Returns a task that waits for those and then removes the mark. Call it after the
/// cluster has started, and before the node counts as started.
pub(super) fn begin(node: &Arc<Node>) -> impl Future<Output = ()> + use<> {
    let lacks_records = node.records.is_incomplete();
    let begun = node.world.now();
    let is_new = node.status.awaits_configuration()
        && node
            .cluster_node
            .as_ref()
            .is_some_and(|cluster| cluster.expects_peers());
    let is_behind = lacks_records
        || node.documents.is_source() && (is_new || node.records.catching_up().is_some())
        || node.documents.may_have_to_yield();
    node.status.set_behind(is_behind);

    let first = node.snapshot.load().gateway.revision.clone();
    let node = node.clone();
    async move {
        if !is_behind {
            return;
        }

        while node.records.catching_up().is_some() {
            sleep(RECORDS_CHECK_INTERVAL).await;
        }

        let is_late = lacks_records && node.world.now() >= begun + LATE;
        if node.documents.is_source() {
            wait_for_documents(&node, is_new).await;
        }

        // The quotas that the node has started with are asked for from its start on.
        if is_late || node.snapshot.load().gateway.revision != first {
            node.quotas.ask_peers_again().await;
        }

        node.documents.yield_at_start().await;
        node.status.set_behind(false);
    }
}

async fn wait_for_documents(node: &Node, is_new: bool) {
    node.documents.until_configured().await;
    while timeout(DOCUMENTS_WAIT, node.documents.until_current())
        .await
        .is_err()
    {
        let is_overridden = node
            .cluster_node
            .as_ref()
            .is_some_and(|cluster| cluster.is_wait_overridden());
        if !is_new || is_overridden || node.documents.is_as_current_as_others().await {
            return;
        }
    }
}
