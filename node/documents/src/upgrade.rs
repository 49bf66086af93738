//! Stops a rolling upgrade at its first node, if the new release cannot serve a stored document or a
//! Kubernetes object.
//!
//! Such a node refuses the requests of those routes. It is not ready while a ready member of an
//! earlier release serves them, so load balancers keep callers there, and a rollout waits. Without
//! such a member, the node's other routes are better served than none.

use crate::{
    Documents,
    member_side::{Call, MemberStatus},
};
use api::{Page, configuration::RouteDescription};
use config::{RouteId, RouteRefusal, object_key::ObjectKey};
use futures_util::future::join_all;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// How often a node that cannot serve a document looks at the members of earlier releases.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// How long such a node waits at its start for gossip to report a member as alive. Links bring the
/// documents seconds before that.
const DISCOVERY_WAIT: Duration = Duration::from_secs(10);
const DISCOVERY_CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Documents {
    /// Whether a starting node has to know the other members before it can be ready.
    pub fn may_have_to_yield(&self) -> bool {
        let cluster_node = self.node.cluster_node.as_ref();
        cluster_node.is_some_and(|it| it.expects_peers())
            && (self.node.status.awaits_objects() || self.has_refusing_routes())
    }

    /// Decides whether a starting node leaves callers to older members, once it knows the members.
    pub async fn yield_at_start(self: &Arc<Self>) {
        while self.node.status.awaits_objects() {
            tokio::time::sleep(DISCOVERY_CHECK_INTERVAL).await;
        }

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

            // Objects change without an attempt at the documents.
            if self.has_refusing_routes() || self.node.snapshot.load().gateway.objects.is_some() {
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
        let mut yields = self.yield_turn.lock().await;
        let members = self.members_to_yield_to();
        let answers = join_all(members.iter().map(|name| self.serves_more(name))).await;

        // A member that is alive and silent may well be serving callers. But it takes no node that
        // is ready out of service, because it may as well have crashed.
        let if_silent = *yields || self.node.status.is_behind();
        *yields = answers.iter().any(|answer| answer.unwrap_or(if_silent));
        self.node.status.set_yields(*yields);
    }

    /// Returns the live members of earlier releases, if this node has routes that refuse requests.
    fn members_to_yield_to(&self) -> Vec<Arc<str>> {
        let Some(cluster_node) = &self.node.cluster_node else {
            return Vec::new();
        };

        let own = release_numbers(env!("CARGO_PKG_VERSION"));
        let view = cluster_node.membership().view();
        let older: Vec<_> = view
            .members
            .values()
            .filter(|member| member.is_alive() && release_numbers(&member.info.build) < own)
            .map(|member| member.name.clone())
            .collect();

        // Few clusters have an older member, and the routes may be many.
        if older.is_empty() || !self.has_refusing_routes() {
            return Vec::new();
        }
        older
    }

    fn has_refusing_routes(&self) -> bool {
        self.has_refusing_document() || !self.refused_objects().is_empty()
    }

    /// Whether a document is closed, or is served in an older version, which refuses the requests
    /// that the current one may protect.
    fn has_refusing_document(&self) -> bool {
        let snapshot = self.node.snapshot.load();
        let mut held = snapshot.gateway.held.documents.values();
        held.any(|held| held.state == config::HeldState::Closed) || snapshot.closed.has_newer()
    }

    /// Returns the ids of the closed routes of each Kubernetes object that has any.
    fn refused_objects(&self) -> BTreeMap<ObjectKey, Vec<RouteId>> {
        let mut refused = BTreeMap::<_, Vec<_>>::new();
        for route in self.node.snapshot.load().gateway.routes.iter() {
            let refusal = route
                .object_rules()
                .and_then(|rules| rules.refusal.as_ref());
            if refusal.is_some_and(|it| *it != RouteRefusal::NoRoute)
                && let Some(object) = route.place.object_key()
            {
                refused.entry(object).or_default().push(route.id.clone());
            }
        }
        refused
    }

    /// Whether a member is ready, and serves something that this node refuses. What all members
    /// refuse, as for want of a secret, stops no upgrade. `None` if the member does not answer.
    async fn serves_more(self: &Arc<Self>, member: &Arc<str>) -> Option<bool> {
        let status: MemberStatus = self.call(member, Call::Status).await.ok()?;
        if !status.is_ready {
            return Some(false);
        }

        let serves = |name: &Arc<str>| status.held.iter().all(|held| held.document != *name);
        if self.has_refusing_document()
            && (status.hold.is_none() || self.gateway().held.documents.keys().any(serves))
        {
            return Some(true);
        }

        for (object, closed) in self.refused_objects() {
            let routes = self.routes_at(member, &object).await?;
            let is_served = |id: &RouteId| {
                routes
                    .iter()
                    .any(|it| it.id == id.as_str() && it.closed.is_none())
            };

            // An object that is refused as a whole may have other routes than one that is served.
            let is_whole = !routes.is_empty() && routes.iter().all(|it| it.closed.is_none());
            if is_whole || closed.iter().any(is_served) {
                return Some(true);
            }
        }
        Some(false)
    }

    /// Asks a member for its routes of a Kubernetes object.
    async fn routes_at(
        &self,
        member: &Arc<str>,
        object: &ObjectKey,
    ) -> Option<Vec<RouteDescription>> {
        // Their ids begin alike, unless they are long and end with a hash.
        let start: String = object.part_name("").chars().take(100).collect();
        let query = format!("search={}&limit=500", config::percent::encode(&start));

        let cluster_node = self.node.cluster_node.as_ref()?;
        let answer = cluster_node
            .ask_member(member.clone(), "/v1/routes", &query)
            .await;
        let mut page: Page<RouteDescription> = serde_json::from_value(answer.reply.ok()?).ok()?;
        page.items
            .retain(|route| route.object == Some(object.to_string()));
        Some(page.items)
    }
}

/// Returns the numbers of a version such as `0.6.0`, which compare as releases do.
fn release_numbers(version: &str) -> Vec<u64> {
    let parts = version.split(['.', '-']);
    parts.map_while(|part| part.parse().ok()).collect()
}
