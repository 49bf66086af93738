//! Applies changes of the cluster's membership: updates which peers this node connects to, and
//! which regions count as healthy.

use super::{
    ClusterNode,
    background_tasks::{CHECK_INTERVAL, GOSSIP_ENDED},
    member_log::MemberLog,
};
use cluster::{
    gossip::Membership,
    health, log,
    log::{LogArea, LogLevel},
    member::{ClusterView, Member, MemberLiveness},
    peers::DialTarget,
    topology,
};
use outbound::upstream::UnhealthyRegions;
use std::{collections::BTreeSet, sync::Arc};

impl ClusterNode {
    /// Applies changes of the membership. Never waits for the disk.
    pub(super) async fn apply_membership(&self) -> String {
        let mut changed = self.gossip.changed();
        let mut member_log = MemberLog::default();
        let mut before = self.gossip.view();
        loop {
            changed.borrow_and_update();
            let view = self.gossip.view();
            let now = self.world.now();
            self.log_gossip(&before, &view);
            before = view.clone();
            member_log.update(&view, now);
            for report in member_log.take_reports(now) {
                self.log_members(&report);
            }

            let targets = topology::link_targets(&view)
                .into_iter()
                .map(|target| DialTarget {
                    name: target.name,
                    address: target.address,
                });
            self.peers.set_targets(targets.collect());
            self.apply_region_health(&view);

            // Services may have changed as well, which does not change the membership.
            let wait = member_log.next_report_in(now).unwrap_or(CHECK_INTERVAL);
            if let Ok(Err(_)) = tokio::time::timeout(wait, changed.changed()).await {
                return GOSSIP_ENDED.into();
            }
        }
    }

    /// Logs each change of a member at `debug`. Other levels get only summaries, and later.
    fn log_gossip(&self, before: &ClusterView, view: &ClusterView) {
        let log = self.world.log();
        if !log.may_write(LogLevel::Debug, LogArea::Cluster) {
            return;
        }

        for (name, member) in &view.members {
            let current = describe_member(member);
            if before.members.get(name).map(describe_member).as_ref() != Some(&current) {
                log!(log, Debug, Cluster, "gossip: member {name} is {current}");
            }
        }
    }

    /// Uses what other regions report about their own endpoints: endpoints of an unhealthy region
    /// are used after those of other regions at the same distance. What this node observes itself
    /// still counts.
    fn apply_region_health(&self, view: &ClusterView) {
        let (Some(environment), Some(supervision)) = (self.environment(), self.supervision())
        else {
            return;
        };

        let before = environment.outbound.upstreams.unhealthy_regions.load_full();
        let mut all_unhealthy = UnhealthyRegions::new();
        for live in environment.snapshot.load().services.iter() {
            let service = live.service.name.as_str();
            let unhealthy = health::unhealthy_regions(
                view,
                service,
                before.get(service).unwrap_or(&BTreeSet::new()),
            );
            if !unhealthy.is_empty() {
                all_unhealthy.insert(service.into(), unhealthy);
            }
        }

        let differ = |service: &&Arc<str>| before.get(*service) != all_unhealthy.get(*service);
        let changed: BTreeSet<Arc<str>> = before
            .keys()
            .chain(all_unhealthy.keys())
            .filter(differ)
            .cloned()
            .collect();

        if !changed.is_empty() {
            environment
                .outbound
                .upstreams
                .unhealthy_regions
                .store(Arc::new(all_unhealthy));
            supervision.log_unsupervised(&supervision.reorder(&changed));
        }
    }
}

fn describe_member(member: &Member) -> String {
    let liveness = match member.liveness {
        MemberLiveness::Alive => "alive",
        MemberLiveness::Gone { .. } => "unreachable",
        MemberLiveness::Left => "no longer in the cluster",
    };

    let info = &member.info;
    format!(
        "{liveness} (state {}, region {}, address {}, generation {})",
        info.state.name(),
        info.region,
        info.address,
        member.generation
    )
}
