//! Tells the other members of endpoints that have gone silent or failed a probe here, and checks
//! those that they report.

use super::{ClusterNode, MemberEnvironment};
use bytes::Bytes;
use cluster::gossip::Membership as _;
use futures_util::StreamExt as _;
use outbound::upstream::Suspect;
use serde_json::json;

/// The path at which only peers can report endpoints.
pub(super) const PAGE_PATH: &str = "/upstreams/suspects";

/// So many endpoints with the longest names fit into one request.
const REPORTED_AT_ONCE: usize = 32;
const MEMBERS_AT_ONCE: usize = 32;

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
                let query = config::percent::encode(&json!(some).to_string()).to_string();
                let view = self.gossip.view();
                let others = view.alive().filter(|member| member.name != view.me);
                let reports: Vec<_> = others
                    .map(|member| self.ask_member(member.name.clone(), PAGE_PATH, &query))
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

pub(super) fn page(environment: &MemberEnvironment, query: &str) -> Option<Bytes> {
    let reported: Vec<Suspect> =
        serde_json::from_slice(&config::percent::decode(query.as_bytes())).ok()?;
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

    Some(Bytes::from_static(b"{}"))
}
