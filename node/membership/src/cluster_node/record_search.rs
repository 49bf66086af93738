//! Finds out for a new node whether any other node has the cluster's records. `cluster::first_sync`
//! has the rule.

use super::{
    ClusterNode,
    peer_call::{Answer, Callee, Delivery, Json, PeerCall},
};
use cluster::{
    first_sync::{FirstSyncStep, RecordState, next_step},
    gossip::Membership as _,
    peers::AskRequest,
};
use config::SeedAddress;
use futures_util::StreamExt as _;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

const ASKED_AT_ONCE: usize = 16;

/// How many times in one search the nodes that others have named are asked in turn.
const DEPTH_MAX: usize = 8;

pub(super) struct StateQuery;

impl PeerCall for StateQuery {
    const PATH: &'static str = "/record-state";

    type Reply = Json<RecordState>;

    fn query(&self) -> String {
        String::new()
    }

    fn parse(_: &AskRequest) -> Option<Self> {
        Some(Self)
    }

    async fn answer(self, at: Callee<'_>) -> Answer<Self> {
        Ok(Json(at.node.record_state()))
    }
}

fn is_host_name(seed: &SeedAddress) -> bool {
    matches!(seed, SeedAddress::Host { host, .. } if &**host != "localhost" && host.parse::<std::net::IpAddr>().is_err())
}

impl ClusterNode {
    pub(super) async fn search_records(&self) -> FirstSyncStep {
        let mut states = BTreeMap::from([(self.node_name().clone(), self.record_state())]);
        let mut names: Vec<_> = self
            .linked_peers()
            .into_iter()
            .filter(|name| self.peers.is_peer_alive(name))
            .collect();

        for depth in 0..DEPTH_MAX {
            let before = states.len();
            let asking: Vec<_> = names
                .into_iter()
                .map(|name| self.record_state_of(name))
                .collect();
            let answers: Vec<_> = futures_util::stream::iter(asking)
                .buffered(ASKED_AT_ONCE)
                .collect()
                .await;
            states.extend(answers.into_iter().flatten());

            match next_step(&states) {
                FirstSyncStep::Ask(more) if depth == 0 || states.len() > before => names = more,
                _ => break,
            }
        }

        next_step(&states)
    }

    async fn record_state_of(&self, name: Arc<str>) -> Option<(Arc<str>, RecordState)> {
        // A peer can be asked before gossip lists it.
        let by = if self.peers.is_peer_alive(&name) {
            Delivery::Direct
        } else {
            Delivery::Relayed
        };

        let reply = self
            .call_by(&name, &StateQuery, by, StateQuery::TIMEOUT)
            .await;
        Some((name, reply.ok()?.0))
    }

    fn record_state(&self) -> RecordState {
        if self.first_sync.is_pending() {
            self.named_nodes()
                .map_or(RecordState::Seeking, RecordState::New)
        } else {
            RecordState::Complete
        }
    }

    /// Returns the nodes that this one knows of, or else describes the seeds at which it has
    /// reached no node.
    pub(super) fn named_nodes(&self) -> Result<BTreeSet<Arc<str>>, Vec<String>> {
        let seeds = self
            .seeds
            .resolved()
            .ok_or_else(|| vec!["the seed addresses to resolve".to_string()])?;
        let view = self.gossip.view();
        let failed_links = self.peers.failed_links();
        let mut names = self.linked_peers();
        names.extend(view.alive().map(|member| member.name.clone()));

        let mut unreached = seeds.failures;
        let mut seeded = BTreeSet::new();
        for address in seeds.addresses {
            let member = view.alive().find(|member| member.info.address == address);
            let linked = self.peers.node_at(address);
            if let Some(name) = linked.or_else(|| member.map(|member| member.name.clone())) {
                seeded.insert(name);
            } else {
                let failure = failed_links
                    .iter()
                    .find(|failure| failure.address == address);
                unreached.push(failure.map_or_else(
                    || address.to_string(),
                    |failure| format!("{address} ({})", failure.why),
                ));
            }
        }

        let is_seeded_alone = seeded.iter().all(|name| name == self.node_name());
        names.extend(seeded);

        // A DNS name lists all nodes of this region that still exist. Without one, any member that
        // is gone may come back with the records.
        let listing = self
            .cluster_config
            .join
            .iter()
            .find(|seed| !matches!(seed, SeedAddress::Host { .. }));
        let is_listed = listing.is_some();

        let known = self.operator_view();
        let gone = known
            .members
            .values()
            .filter(|member| member.gone_since().is_some() && !names.contains(&member.name));
        unreached.extend(
            gone.filter(|member| !is_listed || member.info.region != view.region)
                .map(|member| member.name.to_string()),
        );

        if unreached.is_empty() && names.len() == 1 && self.store.join_token_number().is_some() {
            unreached.push("the cluster that this node joined earlier".into());
        }

        // Any host name may stand for several nodes, of which DNS lists only this one for now.
        let mut seeds = self.cluster_config.join.iter();
        let host_name = if names.len() == 1 {
            seeds.find(|seed| is_host_name(seed))
        } else {
            None
        };
        if let Some(listing) = listing.or(host_name)
            && unreached.is_empty()
            && is_seeded_alone
            && !self.is_only_replica()
        {
            unreached.push(format!(
                "a second node at {listing}, which currently resolves only to this node (for a \
                 single-node cluster, set `only_replica = true` in [cluster])"
            ));
        }

        if unreached.is_empty() {
            Ok(names)
        } else {
            Err(unreached)
        }
    }

    fn is_only_replica(&self) -> bool {
        let Some(environment) = self.environment() else {
            return self.cluster_config.only_replica;
        };

        let snapshot = environment.snapshot.load();
        let cluster = snapshot.gateway.cluster.as_ref();
        cluster.is_some_and(|cluster| cluster.only_replica)
    }
}
