//! Admin API handlers for traffic statistics and the overview, and for paths that return the
//! responses of all cluster members side by side.

use crate::{
    analysis::{member_answers::by_member, traffic::node_traffic},
    exchange::{
        error::AdminError,
        reply::{AdminResult, Reply},
        request::AdminRequest,
    },
};
use api::{
    ByMember,
    traffic::{NodeOverview, NodeTraffic},
};
use serde_json::Value;

impl AdminRequest<'_> {
    pub(crate) fn overview(self) -> AdminResult<NodeOverview> {
        self.query.expect_empty()?;
        Ok(Reply::json(&self.overview.report(self.node)))
    }
}

impl AdminRequest<'_> {
    pub(crate) fn traffic(self) -> AdminResult<NodeTraffic> {
        self.query.expect_empty()?;
        Ok(Reply::json(&node_traffic(self.node)))
    }

    /// Collects the admin API response `/v1/{subpath}` from all members. For `limits`, `limit` and
    /// `cursor` are passed on to each.
    pub(crate) fn for_each_member(self, subpath: &str) -> AdminResult<ByMember<Value>> {
        let query = match (subpath, self.head.uri.query()) {
            ("limits", None) => "limit=500",
            ("limits", Some(query)) => self.query.page().map(|_| query)?,
            ("upstreams" | "traffic" | "overview" | "limit-totals", _) => {
                self.query.expect_empty().map(|()| "")?
            }
            _ => return Err(AdminError::UnknownPath),
        };

        Ok(Reply::for_all_members(
            format!("/v1/{subpath}"),
            query.into(),
            by_member,
        ))
    }
}
