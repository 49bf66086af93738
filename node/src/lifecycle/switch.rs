//! Has a running node serve another configuration, whether that comes from its files or from the cluster.

use crate::{
    admin::impact,
    documents::ConfigurationHost,
    lifecycle::{
        rollout::{HeldAddresses, Preparation, Rollout},
        saved_configuration,
    },
    live::start_error::StartError,
    node::Node,
    telemetry::impact_report::ImpactReport,
};
use cluster::{BoxFuture, offload, planted};
use config::{ConfigDiff, GatewayConfig, ListenerTls};
use std::{net::SocketAddr, sync::Arc};
use tokio::sync::Mutex;

pub(crate) struct ConfigurationSwitch {
    pub(crate) node: Arc<Node>,
    pub(crate) admin: Option<SocketAddr>,
    /// As at the start.
    pub(crate) admin_tls_settings: Option<ListenerTls>,
    /// Two changes at once would both bind the new listeners.
    pub(crate) turn: Mutex<()>,
}

impl ConfigurationSwitch {
    pub(crate) async fn apply(&self, gateway: Arc<GatewayConfig>) -> Result<ConfigDiff, StartError> {
        self.switch_to(gateway, false).await
    }

    async fn switch_to(&self, gateway: Arc<GatewayConfig>, is_trial: bool) -> Result<ConfigDiff, StartError> {
        let _one_at_a_time = self.turn.lock().await;
        let applied = self.apply_in_turn(gateway, is_trial).await;
        let stats = &self.node.telemetry.stats.node;
        match &applied {
            Ok(diff) if diff.kept.is_some() => stats.config_partly.add(1),
            Ok(_) => stats.config_applied.add(1),
            // The other documents are served in the next attempt.
            Err(StartError::InDocument { .. }) => {}
            Err(_) => stats.config_rejected.add(1),
        }
        applied
    }

    async fn apply_in_turn(&self, gateway: Arc<GatewayConfig>, is_trial: bool) -> Result<ConfigDiff, StartError> {
        let node = &self.node;
        let (previous, next) = (node.snapshot.load().gateway.clone(), gateway.clone());
        let mut diff = offload(&*node.world, move || config::diff(&previous, &next)).await;
        diff.later = node.startup_settings.pending_changes(&gateway);
        node.outbound.pods.begin(&gateway).await;
        let mut rollout = self.prepared(gateway.clone(), |rollout| rollout).await?;
        if self.admin_tls_settings != gateway.admin.tls {
            // Renewed certificates are taken over. All other changes of [admin] need a restart.
            rollout.admin_tls = Ok(node.listeners.admin_tls.load_full());
        }
        diff.kept = rollout.admin_tls.as_ref().err().map(ToString::to_string);
        rollout.bind(&*node.world, &HeldAddresses::of(node, self.admin)).await?;
        if is_trial {
            rollout.snapshot.begin_trial(&node.snapshot.load(), node.world.random_u64());
        }
        rollout.commit(node).await;
        if !is_trial {
            diff.left_behind = node.documents.left_behind(&diff.abandoned_queues, false).await;
        }
        if !planted("only-the-first-is-kept") {
            saved_configuration::save(&*node.world, node.node_store.as_ref(), &gateway).await;
        }
        Ok(diff)
    }

    /// Thousands of routes take too long for a thread that serves, also to free them.
    async fn prepared<T: Send + 'static>(&self, gateway: Arc<GatewayConfig>, then: fn(Rollout) -> T) -> Result<T, StartError> {
        let node = self.node.clone();
        offload(&*self.node.world, move || {
            let previous = node.snapshot.load_full();
            Preparation::new(&gateway, &node.shared_state(&previous), &node.listeners.settings()).into_rollout().map(then)
        })
        .await
    }
}

impl ConfigurationHost for ConfigurationSwitch {
    fn serve(&self, gateway: Arc<GatewayConfig>, is_trial: bool) -> BoxFuture<'_, Result<ConfigDiff, StartError>> {
        Box::pin(self.switch_to(gateway, is_trial))
    }

    fn prepare(&self, gateway: Arc<GatewayConfig>) -> BoxFuture<'_, Result<(), StartError>> {
        Box::pin(self.prepared(gateway, drop))
    }

    fn impact(&self, gateway: Arc<GatewayConfig>) -> BoxFuture<'_, Result<ImpactReport, String>> {
        let node = self.node.clone();
        Box::pin(offload(&*self.node.world, move || impact::judge(&node, gateway)))
    }
}
