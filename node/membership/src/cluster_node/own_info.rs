//! Publishes the state, load and health of this node by gossip.

use super::{ClusterNode, MemberEnvironment, background_tasks::PUBLISH_INTERVAL, member_info};
use actors::service::endpoint_list::LocatedEndpoint;
use cluster::{
    gossip::Membership,
    health::ServiceHealth,
    member::{MemberInfo, MemberState},
};
use config::Locality;
use std::{collections::BTreeMap, sync::Arc};

impl ClusterNode {
    /// Publishes changes of this node by gossip.
    pub(super) async fn publish_own_info(&self) -> String {
        let mut published: Option<MemberInfo> = None;
        loop {
            self.update_freshness();
            self.update_exclusion();
            if let Some(environment) = self.environment() {
                let info = self.own_info(environment);
                if published.as_ref() != Some(&info) {
                    self.gossip.publish(info.clone());
                    published = Some(info);
                }
            }

            tokio::time::sleep(PUBLISH_INTERVAL).await;
        }
    }

    fn own_info(&self, environment: &MemberEnvironment) -> MemberInfo {
        let snapshot = environment.snapshot.load();
        let now = self.world.now();
        let health = snapshot
            .services
            .iter()
            // The pods of objects are endpoints in no other region.
            .filter(|live| !snapshot.gateway.is_of_object(live.service.name.as_str()))
            .map(|live| {
                let endpoints = live.endpoints.load();
                let here = |located: &LocatedEndpoint| {
                    located.endpoint.locality(&snapshot.gateway.node) != Locality::Elsewhere
                };

                let ours = || {
                    endpoints
                        .located
                        .iter()
                        .zip(&endpoints.upstreams)
                        .filter(|(located, _)| here(located))
                };

                let usable = ours()
                    .filter(|(_, upstream)| upstream.load.is_serving(now))
                    .count();
                let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
                (
                    Arc::from(live.service.name.as_str()),
                    ServiceHealth {
                        usable: number(usable),
                        total: number(ours().count()),
                    },
                )
            })
            // A region reports only its own endpoints.
            .filter(|(_, summary): &(Arc<str>, ServiceHealth)| summary.total > 0)
            .collect::<BTreeMap<_, _>>();

        // In steps of ten percent, because each change is sent to all members.
        let share =
            environment.connections.total() * 10 / snapshot.gateway.node.max_connections.max(1);
        let load = u8::try_from(share.min(10) * 10).unwrap_or(100);
        let configuration = snapshot.gateway.revision.0.clone();
        let info = member_info(
            &self.cluster_config,
            &self.node_config,
            self.peers.me().address,
            configuration,
            self.state(),
        );

        MemberInfo {
            load,
            health,
            ..info
        }
    }

    pub(super) fn state(&self) -> MemberState {
        match self.environment() {
            Some(environment) if environment.status.drain.is_announced() => MemberState::Draining,
            Some(environment) if environment.status.is_started() => MemberState::Serving,
            _ => MemberState::Joining,
        }
    }
}
