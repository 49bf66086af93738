//! The background tasks that a node runs for its cluster. Each can fail and is restarted on its
//! own.

use super::ClusterNode;
use actors::runtime::background_task::BackgroundTask;
use cluster::{BoxFuture, gossip::Membership, log::LogLevel};
use serde_json::{Value, json};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use strum::{IntoStaticStr, VariantArray};

/// How often this node looks for changes about itself that it should publish.
pub(super) const PUBLISH_INTERVAL: Duration = Duration::from_millis(250);

/// How often the node's state file, which holds the cluster's keyring, is checked for changes by
/// others.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub(super) const GOSSIP_ENDED: &str = "gossip stopped";

/// The interval between attempts to bind the address on which this node listens for peers.
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
pub(super) enum ClusterTask {
    Certificate,
    Door,
    Links,
    Seeds,
    Membership,
    Records,
    Course,
    Memory,
    News,
    #[strum(serialize = "places")]
    Slots,
    Cache,
}

impl ClusterTask {
    pub(super) fn name(self) -> &'static str {
        self.into()
    }
}

struct ClusterBackgroundTask {
    cluster_node: Arc<ClusterNode>,
    work: ClusterTask,
}

pub(super) fn background_task(
    cluster_node: &Arc<ClusterNode>,
    work: ClusterTask,
) -> Arc<dyn BackgroundTask> {
    Arc::new(ClusterBackgroundTask {
        cluster_node: cluster_node.clone(),
        work,
    })
}

impl BackgroundTask for ClusterBackgroundTask {
    fn run(self: Arc<Self>) -> BoxFuture<'static, String> {
        let cluster_node = self.cluster_node.clone();
        Box::pin(async move {
            match self.work {
                ClusterTask::Certificate => cluster_node.certify().await,
                ClusterTask::Door => cluster_node.accept_peers().await,
                ClusterTask::Links => {
                    cluster_node.peers.run().await;
                    "peer dialer stopped".into()
                }
                ClusterTask::Seeds => {
                    tokio::join!(
                        cluster_node.seek_peers(),
                        cluster_node.watch_missing_peers()
                    )
                    .0
                }
                ClusterTask::Membership => cluster_node.run_gossip().await,
                ClusterTask::Records => cluster_node.sync_records().await,
                ClusterTask::Course => cluster_node.apply_membership().await,
                ClusterTask::Memory => tokio::select! {
                    biased;
                    why = cluster_node.update_store() => why,
                    never = cluster_node.maintain_keyring() => match never {},
                    never = cluster_node.share_ticket_keys() => match never {},
                },
                ClusterTask::News => {
                    tokio::join!(
                        cluster_node.publish_own_info(),
                        cluster_node.report_suspect_endpoints()
                    )
                    .0
                }
                ClusterTask::Slots => cluster_node.sync_slots().await,
                ClusterTask::Cache => match tokio::join!(
                    cluster_node.spread_purges(),
                    cluster_node.connect_cache_peers()
                )
                .0 {},
            }
        })
    }

    fn inspect(&self, now: Instant) -> Value {
        let cluster_node = &self.cluster_node;
        match self.work {
            ClusterTask::Certificate => cluster_node.certificate_json(),
            ClusterTask::Door => {
                json!({
                    "bound": cluster_node.port.address().to_string(),
                    "advertised": cluster_node.peers.me().address.to_string(),
                })
            }
            ClusterTask::Links => {
                json!({
                    "links": cluster_node.links_json(now),
                    "unlinked": cluster_node.failed_links_json(),
                })
            }
            ClusterTask::Seeds => {
                json!({
                    "join": cluster_node
                        .cluster_config
                        .join
                        .iter()
                        .map(ToString::to_string)
                        .collect::<Vec<_>>(),
                })
            }
            ClusterTask::Membership => cluster_node.gossip_json(),
            ClusterTask::Records => cluster_node.records_json(),
            ClusterTask::Course => json!({ "version": cluster_node.gossip.view().version }),
            ClusterTask::Memory => {
                let failure = cluster_node
                    .store
                    .last_error()
                    .map(|failure| failure.to_string());
                json!({ "peers": cluster_node.store.peers().len(), "trouble": failure })
            }
            ClusterTask::News => json!({ "state": cluster_node.state().name() }),
            ClusterTask::Slots => json!({ "nodes": cluster_node.slot_sync().member_count() }),
            ClusterTask::Cache => json!({ "peers": cluster_node.cache_peer_count() }),
        }
    }
}

impl ClusterNode {
    async fn accept_peers(&self) -> String {
        let held = self.port.take_listener();
        let mut listener = match held {
            Some(listener) => listener,
            // An earlier run of this task used the listener from the start.
            None => loop {
                match self.world.listen(self.port.address()).await {
                    Ok(listener) => break listener,
                    Err(error) => self.log(
                        LogLevel::Error,
                        "door",
                        &format!(
                            "cannot bind to {}: {error}; peers cannot connect to this node",
                            self.port.address()
                        ),
                    ),
                }

                tokio::time::sleep(BIND_RETRY_INTERVAL).await;
            },
        };

        listener.use_reserved_descriptors();
        self.peers.serve(listener).await;
        "peer listener stopped".into()
    }
}
