//! Admin API handlers for services and their endpoints: their health and load.

use crate::{
    analysis::{member_answers::by_member, upstreams::upstream_report},
    exchange::{
        reply::{AdminResult, Reply},
        request::AdminRequest,
    },
};
use api::{
    ByMember,
    upstreams::{NamedUpstream, UpstreamReport},
};

impl AdminRequest<'_> {
    pub(crate) fn upstreams(self) -> AdminResult<Vec<UpstreamReport>> {
        self.query.expect_empty()?;
        let snapshot = self.node.snapshot.load();
        let reports: Vec<_> = snapshot
            .services
            .iter()
            .map(|live| upstream_report(live, &snapshot.gateway.node, self.node.world.now()))
            .collect();
        Ok(self.tagged(&reports))
    }

    pub(crate) fn upstream(self, service: &str) -> AdminResult<NamedUpstream> {
        self.query.expect_empty()?;
        let snapshot = self.node.snapshot.load();
        let service = snapshot
            .services
            .iter()
            .find(|live| live.service.name.as_str() == service)
            .map(|live| upstream_report(live, &snapshot.gateway.node, self.node.world.now()));
        Ok(Reply::json(&NamedUpstream { service }))
    }

    pub(crate) fn cluster_upstream(self, service: &str) -> AdminResult<ByMember<NamedUpstream>> {
        self.query.expect_empty()?;
        Ok(Reply::for_all_members(
            upstream_path(service),
            String::new(),
            by_member,
        ))
    }
}

/// Returns the admin API path of one service, with its name percent-encoded.
pub(crate) fn upstream_path(service: &str) -> String {
    format!(
        "/v1/upstreams/{}",
        service
            .bytes()
            .map(|byte| format!("%{byte:02X}"))
            .collect::<String>()
    )
}
