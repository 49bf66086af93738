//! Tells the other members of endpoints that have gone silent or failed a probe here, and checks
//! those that they report.

use super::{
    ClusterNode, MemberEnvironment,
    peer_call::{Answer, Callee, Json, PeerCall, escaped_json, parse_escaped_json},
};
use cluster::{gossip::Membership as _, peers::AskRequest};
use futures_util::StreamExt as _;
use outbound::upstream::Suspect;
use serde_json::{Value, json};

/// So many endpoints with the longest names fit into one request.
const REPORTED_AT_ONCE: usize = 32;
const MEMBERS_AT_ONCE: usize = 32;

pub(super) struct SuspectReport(Vec<Suspect>);

impl PeerCall for SuspectReport {
    const PATH: &'static str = "/upstreams/suspects";

    type Reply = Json<Value>;

    fn query(&self) -> String {
        escaped_json(&self.0)
    }

    fn parse(ask: &AskRequest) -> Option<Self> {
        parse_escaped_json(ask).map(Self)
    }

    async fn answer(self, at: Callee<'_>) -> Answer<Self> {
        check_suspects(at.environment()?, self.0);
        Ok(Json(json!({})))
    }
}

impl ClusterNode {
    pub(super) async fn report_suspect_endpoints(&self) {
        let Some(suspects) = self
            .environment()
            .map(|environment| &environment.outbound.upstreams.suspects)
        else {
            return;
        };

        loop {
            suspects.added.notified().await;
            for some in suspects
                .news(suspects.take(), self.world.now())
                .chunks(REPORTED_AT_ONCE)
            {
                let report = SuspectReport(some.to_vec());
                let view = self.gossip.view();
                let others = view.alive().filter(|member| member.name != view.me);
                let reports: Vec<_> = others
                    .map(|member| self.call(&member.name, &report))
                    .collect();

                // A member that misses the report notices by its own requests and probes.
                futures_util::stream::iter(reports)
                    .buffer_unordered(MEMBERS_AT_ONCE)
                    .count()
                    .await;
            }
        }
    }
}

fn check_suspects(environment: &MemberEnvironment, reported: Vec<Suspect>) {
    let snapshot = environment.snapshot.load();
    for (service, endpoint) in environment
        .outbound
        .upstreams
        .suspects
        .news(reported, environment.outbound.world.now())
    {
        let Some(live) = snapshot.service(&config::ServiceName::new(service)) else {
            continue;
        };

        let endpoints = live.endpoints.load();
        if let Some(upstream) = endpoints
            .upstreams
            .iter()
            .find(|upstream| *upstream.target.endpoint_name() == *endpoint)
        {
            upstream.check_connections();
            live.state.request_probe(endpoint);
        }
    }
}
