//! Cluster support for ACME orders: ranks this node among the members that could place an order,
//! and replicates its records to them.

use super::ClusterNode;
use acme::OrderingMember;
use cluster::{BoxFuture, gossip::Membership as _, limits::placement, replica::Record};
use std::time::Duration;

/// How long other members may take to store a replicated ACME record.
const REPLICATION_WAIT: Duration = Duration::from_secs(3);

impl OrderingMember for ClusterNode {
    fn place_for(&self, task: &str) -> Option<usize> {
        let (view, slot) = (
            self.gossip.view(),
            placement::hash_slot(placement::member_id(task)),
        );
        let others = view
            .members
            .iter()
            .filter(|(name, member)| member.is_alive() && **name != view.me);
        others
            .map(|(name, _)| usize::from(placement::owner(slot, [&**name, &*view.me]) == Some(0)))
            .reduce(|before, one| before + one)
    }

    fn send(&self, record: &Record) {
        self.send_records(std::slice::from_ref(record));
    }

    fn wait_for<'a>(&'a self, record: &'a Record) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            drop(
                self.wait_for_replication(record.id, record.stamp(), false, REPLICATION_WAIT)
                    .await,
            )
        })
    }
}
