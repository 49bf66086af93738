//! Stops a rolling upgrade at its first node, if the new release cannot serve a stored document.
//!
//! Such a node answers 503 for the document's routes. It is not ready while a ready member of an
//! earlier release serves the document, so load balancers keep callers there, and a rollout waits.
//! Without such a member, the node's other routes are better served than none.

use super::{
    Documents,
    member_side::{Call, MemberStatus},
};
use futures_util::future::join_all;
use std::{sync::Arc, time::Duration};

/// How often a node that cannot serve a document looks at the members of earlier releases.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// How long such a node waits at its start for gossip to report a member as alive. Links bring the
/// documents seconds before that.
const DISCOVERY_WAIT: Duration = Duration::from_secs(10);
const DISCOVERY_CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Documents {
    /// Whether a starting node has to know the other members before it can be ready.
    pub(crate) fn may_have_to_yield(&self) -> bool {
        let cluster_node = self.node.cluster_node.as_ref();
        cluster_node.is_some_and(|it| it.expects_peers()) && self.has_refusing_routes()
    }

    /// Decides whether a starting node leaves callers to older members, once it knows the members.
    pub(crate) async fn yield_at_start(self: &Arc<Self>) {
        let discovery = async {
            while self.may_have_to_yield() && !self.sees_other_member() {
                tokio::time::sleep(DISCOVERY_CHECK_INTERVAL).await;
            }
        };

        // If none appears, no member serves callers better.
        let _ = tokio::time::timeout(DISCOVERY_WAIT, discovery).await;
        self.yield_to_older_members().await;
    }

    fn sees_other_member(&self) -> bool {
        self.node.cluster_node.as_ref().is_some_and(|cluster_node| {
            let view = cluster_node.membership().view();
            view.alive().any(|member| member.name != view.me)
        })
    }

    /// Keeps the node's readiness up to date with its documents and the members. Never returns.
    pub(super) async fn keep_yielding(self: &Arc<Self>) {
        let mut attempts = self.serving.attempts.subscribe();
        loop {
            self.yield_to_older_members().await;

            if self.has_refusing_routes() {
                let _ = tokio::time::timeout(LOOK_INTERVAL, attempts.changed()).await;
            } else {
                // The sender lives as long as this task.
                let _ = attempts.changed().await;
            }
        }
    }

    /// Marks the node as not ready if an older member serves what it refuses, and else as ready.
    async fn yield_to_older_members(self: &Arc<Self>) {
        // Otherwise a look that began before the members were known could end after a later one.
        let _turn = self.yield_turn.lock().await;
        let members = self.members_to_yield_to();
        let calls = members.iter().map(|name| self.call(name, Call::Status));
        let replies = join_all(calls).await;

        // A member that is alive and silent may well be serving callers.
        let is_served_elsewhere = replies
            .iter()
            .any(|reply| reply.as_ref().map_or(true, |it| self.serves_more(it)));
        self.node.status.set_yields(is_served_elsewhere);
    }

    /// Returns the live members of earlier releases, if this node refuses requests because of a
    /// document.
    fn members_to_yield_to(&self) -> Vec<Arc<str>> {
        let Some(cluster_node) = &self.node.cluster_node else {
            return Vec::new();
        };
        if !self.has_refusing_routes() {
            return Vec::new();
        }

        let own = release_numbers(env!("CARGO_PKG_VERSION"));
        let view = cluster_node.membership().view();
        view.members
            .values()
            .filter(|member| member.is_alive() && release_numbers(&member.info.build) < own)
            .map(|member| member.name.clone())
            .collect()
    }

    /// Whether a document is closed, or is served in an older version, which refuses the requests
    /// that the current one may protect.
    fn has_refusing_routes(&self) -> bool {
        let snapshot = self.node.snapshot.load();
        let mut held = snapshot.gateway.held.documents.values();
        held.any(|held| held.state == config::HeldState::Closed) || snapshot.closed.has_newer()
    }

    /// Whether a member is ready, and serves a document that this node holds back. A secret that
    /// all members lack stops no upgrade.
    fn serves_more(&self, member: &MemberStatus) -> bool {
        let serves = |name: &Arc<str>| member.held.iter().all(|held| held.document != *name);
        member.is_ready
            && (member.hold.is_none() || self.gateway().held.documents.keys().any(serves))
    }
}

/// Returns the numbers of a version such as `0.6.0`, which compare as releases do.
fn release_numbers(version: &str) -> Vec<u64> {
    let parts = version.split(['.', '-']);
    parts.map_while(|part| part.parse().ok()).collect()
}
