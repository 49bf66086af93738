//! Switches a running node to another configuration, which may come from its local files or from
//! the cluster.

use crate::{
    dry_run::DryRun,
    rollout::{HeldAddresses, Preparation, Rollout},
    saved_configuration,
};
use admin::{analysis::impact, node::Node};
use api::impact_report::ImpactReport;
use cluster::{BoxFuture, offload};
use config::{ConfigDiff, GatewayConfig, ListenerTls, RouteTest, TestResult};
use documents::ConfigurationHost;
use live::{bans::TrialBans, start_error::StartError};
use std::{net::SocketAddr, sync::Arc};
use tokio::sync::Mutex;

/// The most retries of a configuration with Kubernetes objects. Each leaves out one more Gateway
/// port that cannot be bound.
const ATTEMPTS_MAX: usize = 16;

pub(crate) struct ConfigurationSwitch {
    pub(crate) node: Arc<Node>,
    pub(crate) admin: Option<SocketAddr>,
    /// The TLS settings of the admin listener at the node's start.
    pub(crate) admin_tls_settings: Option<ListenerTls>,
    /// A lock held while the node switches to another configuration, because two switches at once
    /// would both bind the new listeners.
    pub(crate) turn: Mutex<()>,
}

impl ConfigurationSwitch {
    pub(crate) async fn apply(
        &self,
        gateway: Arc<GatewayConfig>,
    ) -> Result<ConfigDiff, StartError> {
        // The node's own file may be read again during a trial.
        let is_trial = self.node.snapshot.load().is_on_trial();
        self.switch_to(gateway, is_trial).await
    }

    async fn switch_to(
        &self,
        gateway: Arc<GatewayConfig>,
        is_trial: bool,
    ) -> Result<ConfigDiff, StartError> {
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

    async fn apply_in_turn(
        &self,
        gateway: Arc<GatewayConfig>,
        is_trial: bool,
    ) -> Result<ConfigDiff, StartError> {
        let node = &self.node;
        let previous = self.base();
        // A node gets its first documents after its start, which changes nothing for any caller.
        let has_served = !node.snapshot.load().routing_table().is_empty();
        let next = gateway.clone();
        let mut diff = offload(&*node.world, move || config_reader::diff(&previous, &next)).await;
        diff.later = node.startup_settings.pending_changes(&gateway);
        node.outbound.pods.begin(&gateway).await;

        let rollout = self.bound(&gateway).await?;
        diff.kept = rollout.admin_tls.as_ref().err().map(ToString::to_string);
        if is_trial {
            rollout
                .snapshot
                .begin_trial(&node.snapshot.load(), node.world.random_u64());
        }

        let trial = if is_trial {
            Some(self.trial_bans(&gateway).await)
        } else {
            None
        };

        rollout.snapshot.reporting.bans.trial.store(trial);
        node.requests.bans.set_on_trial(is_trial);
        rollout.commit(node).await;
        if has_served && !diff.is_empty() {
            node.telemetry
                .changes
                .add(&gateway.revision, &diff, node.world.wall_time());
        }
        if let Some(objects) = &node.objects {
            objects.wake();
        }

        if !is_trial {
            diff.left_behind = node
                .documents
                .left_behind(&diff.abandoned_queues, false)
                .await;
        }

        saved_configuration::save(&*node.world, node.node_store.as_ref(), &gateway).await;
        Ok(diff)
    }

    /// Makes the listeners use the revocation lists that their files have now, also if the rest of
    /// the configuration was refused.
    pub(crate) async fn refresh_revocation_lists(&self) {
        let _one_at_a_time = self.turn.lock().await;
        let node = self.node.clone();
        offload(&*self.node.world, move || {
            let disk = node.world.disk();
            for (_, tls) in node.listeners.all_tls() {
                tls.refresh_revocation_lists(&|path| disk.read(path));
            }
        })
        .await;
    }

    async fn trial_bans(&self, draft: &Arc<GatewayConfig>) -> Arc<TrialBans> {
        let node = self.node.clone();
        let [served, draft] = [self.base(), draft.clone()];
        offload(&*self.node.world, move || {
            let earlier = node.snapshot.load().reporting.bans.trial.load_full();
            let stored = earlier.map_or(served, |earlier| earlier.stored().clone());
            let diff = config_reader::diff(&stored, &draft);
            let routes = diff.affected_routes(&draft).into_iter();
            let routes = routes.flat_map(|route| draft.routes.with_id(route.id.as_str()));

            Arc::new(TrialBans::new(
                stored,
                routes,
                [&diff.bans.added[..], &diff.bans.changed].concat(),
                node.requests.bans.clone(),
                &*node.world,
            ))
        })
        .await
    }

    /// Returns the served configuration from the node's file or the documents, without Kubernetes
    /// objects.
    pub(crate) fn base(&self) -> Arc<GatewayConfig> {
        self.node.snapshot.load().gateway.without_objects().clone()
    }

    /// Makes the node serve its base configuration extended by the current Kubernetes objects, and
    /// returns the combined configuration.
    pub(crate) async fn serve_objects(
        &self,
        is_first: bool,
    ) -> Result<Arc<GatewayConfig>, StartError> {
        let _one_at_a_time = self.turn.lock().await;
        let base = self.base();
        if is_first
            || !Arc::ptr_eq(
                &self.with_objects(&base).await,
                &self.node.snapshot.load_full().gateway,
            )
        {
            self.bound(&base).await?.commit(&self.node).await;
        }

        Ok(self.node.snapshot.load().gateway.clone())
    }

    async fn with_objects(&self, base: &Arc<GatewayConfig>) -> Arc<GatewayConfig> {
        let Some(objects) = self.node.objects.clone() else {
            return base.clone();
        };
        let base = base.clone();
        offload(&*self.node.world, move || objects.translate(&base)).await
    }

    /// Prepares a configuration and binds its new sockets, which are all the steps that can fail.
    /// If a Kubernetes object causes a failure, it tries again without that object.
    async fn bound(&self, base: &Arc<GatewayConfig>) -> Result<Rollout, StartError> {
        let node = &self.node;
        let mut attempts = 0;
        loop {
            let attempt = async {
                let mut rollout = self
                    .prepared(self.with_objects(base).await, |rollout| rollout)
                    .await?;
                if self.admin_tls_settings != base.admin.tls {
                    // Renewed certificates are taken over. All other changes of [admin] need a
                    // restart.
                    rollout.admin_tls = Ok(node.listeners.admin_tls.load_full());
                }

                rollout
                    .bind(&*node.world, &HeldAddresses::new(node, self.admin))
                    .await
                    .map(|()| rollout)
            };

            let (error, objects) = match (attempt.await, node.objects.clone()) {
                (Err(error), Some(objects)) if attempts < ATTEMPTS_MAX => (error, objects),
                (result, _) => return result,
            };

            let is_first = attempts == 0;
            offload(&*node.world, move || {
                if objects.recover(&error, is_first) {
                    Ok(())
                } else {
                    Err(error)
                }
            })
            .await?;
            attempts += 1;
        }
    }

    /// Prepares a rollout and calls `then` on another thread: building or freeing thousands of
    /// routes takes too long for one that serves requests.
    async fn prepared<T: Send + 'static>(
        &self,
        gateway: Arc<GatewayConfig>,
        then: fn(Rollout) -> T,
    ) -> Result<T, StartError> {
        let node = self.node.clone();
        offload(&*self.node.world, move || {
            let previous = node.snapshot.load_full();
            Preparation::new(
                &gateway,
                &node.shared_state(&previous),
                &node.listeners.settings(),
                node.listeners.admin_tls.load().as_deref(),
            )
            .into_rollout()
            .map(then)
        })
        .await
    }
}

impl ConfigurationHost for ConfigurationSwitch {
    fn serve(
        &self,
        gateway: Arc<GatewayConfig>,
        is_trial: bool,
    ) -> BoxFuture<'_, Result<ConfigDiff, StartError>> {
        Box::pin(self.switch_to(gateway, is_trial))
    }

    fn prepare(&self, gateway: Arc<GatewayConfig>) -> BoxFuture<'_, Result<(), StartError>> {
        Box::pin(self.prepared(gateway, drop))
    }

    fn run_tests(
        &self,
        gateway: &GatewayConfig,
        tests: &[RouteTest],
    ) -> Result<Vec<TestResult>, StartError> {
        Ok(DryRun::without_secrets(self.node.world.clone(), gateway)?.run_tests(tests))
    }

    fn impact(&self, gateway: Arc<GatewayConfig>) -> BoxFuture<'_, Result<ImpactReport, String>> {
        let node = self.node.clone();
        Box::pin(offload(&*self.node.world, move || {
            impact::judge(&node, gateway)
        }))
    }
}
