//! Reports the load of services to the member that makes overload decisions for the region. If this
//! node is that member, it makes the decisions and sends them to the others.

use crate::cluster_node::ClusterNode;
use actors::{
    overload::{Outgoing, RegionLoad, RegionMembers, TICK},
    runtime::background_task::BackgroundTask,
};
use cluster::{BoxFuture, World, lock};
use live::{
    current_snapshot::CurrentSnapshot,
    snapshot::{LiveService, differing},
};
use serde_json::{Value, json};
use std::{
    sync::{Arc, Mutex},
    time::Instant,
};

pub struct LoadTask {
    pub world: Arc<dyn World>,
    pub snapshot: Arc<CurrentSnapshot>,
    /// The load of the region's services. Messages of peers update it as they come.
    pub region: Arc<Mutex<RegionLoad>>,
    pub cluster_node: Option<Arc<ClusterNode>>,
}

#[derive(Default)]
struct FollowedServices {
    all: Arc<[Arc<LiveService>]>,
    /// How many services have an `overload` policy. Only the load of those services is reported to
    /// other nodes.
    with_policy: usize,
}

impl BackgroundTask for LoadTask {
    fn run(self: Arc<Self>) -> BoxFuture<'static, String> {
        Box::pin(async move {
            let mut revisions = self.snapshot.changes();
            let mut followed = FollowedServices::default();
            self.follow(&mut followed);

            loop {
                tokio::time::sleep(TICK).await;
                if revisions.has_changed().unwrap_or_default() {
                    revisions.mark_unchanged();
                    self.follow(&mut followed);
                }

                self.tick(if followed.with_policy > 0 {
                    self.cluster_node.as_deref()
                } else {
                    None
                });
            }
        })
    }

    fn inspect(&self, _now: Instant) -> Value {
        let members = self
            .cluster_node
            .as_deref()
            .map(ClusterNode::heard_in_region)
            .unwrap_or_default();
        json!({ "decided_by": members.first(), "nodes": members.len().max(1) })
    }
}

impl LoadTask {
    fn follow(&self, followed: &mut FollowedServices) {
        let snapshot = self.snapshot.load_full();
        let mut region = lock(&self.region);
        let (gone, new) = differing(&followed.all, &snapshot.services);
        for live in gone
            .iter()
            .filter(|live| snapshot.service(&live.service.name).is_none())
        {
            region.remove_service(&live.load);
        }

        for live in &new {
            region.set_service(&live.load, live.service.overload);
        }

        let with_policy = |services: &[&Arc<LiveService>]| {
            services
                .iter()
                .filter(|live| live.service.overload.is_some())
                .count()
        };

        followed.with_policy = followed.with_policy + with_policy(&new) - with_policy(&gone);
        followed.all = snapshot.services.clone();
    }

    fn tick(&self, cluster_node: Option<&ClusterNode>) {
        let heard = cluster_node
            .map(ClusterNode::heard_in_region)
            .unwrap_or_default();
        let is_other = |name: &&Arc<str>| cluster_node.is_some_and(|own| *name != own.node_name());
        let members = RegionMembers {
            decider: heard.first().filter(is_other).cloned(),
            count: heard.len().max(1) as u32,
        };

        let now = self.world.now();
        let wall = self.world.wall_time();
        let outgoing = lock(&self.region).tick(&members, now, wall);
        match (cluster_node, outgoing) {
            (Some(own), Outgoing::ToDecider(decider, message)) => {
                own.send_load(&[decider], message)
            }
            (Some(own), Outgoing::ToRegion(message)) => {
                own.send_load(heard.get(1..).unwrap_or_default(), message)
            }
            (None, _) => {}
        }
    }
}
