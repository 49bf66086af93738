//! The problems of a node's backups, and of records that have neither a lasting disk nor a backup.

use crate::{
    backup_report::{self, BackupReport},
    node::Node,
};
use cluster::{lock, offload};
use std::time::Duration;
use telemetry::problems::{FoundProblems, ProblemKind};

const READ_INTERVAL: Duration = Duration::from_secs(1);

/// Follows the report of `shoal backup`. The list of problems does not read it itself, so that it
/// never waits for a disk.
pub(super) async fn keep_reading(node: &Node) {
    while let Some(directory) = node.state_dir.clone() {
        let disk = node.world.disk();
        let read = offload(&*node.world, move || BackupReport::read(&*disk, &directory)).await;
        *lock(&node.backup_report) = read.unwrap_or_else(|error| {
            let failure = format!(
                "cannot read {} in `state_dir`: {error}",
                backup_report::FILE
            );
            Some(BackupReport {
                failure: Some(failure),
                ..BackupReport::default()
            })
        });

        if let Some(store) = node
            .node_store
            .clone()
            .filter(|store| !store.has_had_clients() && node.records.keys.has_client_records())
        {
            // A failed write is repeated with the next one.
            let _ = offload(&*node.world, move || store.note_clients()).await;
        }

        tokio::time::sleep(READ_INTERVAL).await;
    }
}

pub(super) fn report(node: &Node, name: &str, found: &mut FoundProblems) {
    let report = lock(&node.backup_report).clone().unwrap_or_default();
    if let Some((kind, cause)) = report.problem(node.world.wall_time()) {
        found.add(kind, name, cause);
    }

    let has_had_clients = node
        .node_store
        .as_ref()
        .is_some_and(|store| store.has_had_clients());
    if has_had_clients && !node.records.is_incomplete() && !node.records.keys.has_client_records() {
        let cause = "all clients are missing from records.redb; to recover them, stop the node, \
                     move its `state_dir` aside and run `shoal restore`; to start over without \
                     them, create a client";
        found.add(ProblemKind::StateLost, name, cause);
    }

    let has_backups = report.is_scheduled && report.created_at.is_some();
    let cause = match node.state_dir {
        None => "`state_dir` is not set in [node]",
        Some(_) if node.is_state_temporary && !has_backups => {
            "clients and API keys will be lost if all pods stop at the same time; set \
             `persistence.enabled` or `backup.claim` in the Helm chart"
        }
        Some(_) => return,
    };

    if node.records.keys.has_clients() {
        found.add(ProblemKind::RecordsInMemory, name, cause);
    }
}
