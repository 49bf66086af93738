//! Admin API handlers that show and change the levels of the nodes' own logs.
//!
//! A change is not stored, so a member that misses it, or restarts, keeps its configured levels.

use crate::{
    analysis::member_answers::by_member,
    exchange::{
        error::AdminError,
        reply::{AdminResult, Reply},
        request::AdminRequest,
    },
};
use api::{
    ByMember,
    log::{LogLevelOrder, LogLevelReport},
};
use membership::log_order::{LogOrder, log_level_report};
use records::audit::AuditChanges;

impl AdminRequest<'_> {
    pub(crate) fn log_levels(self) -> AdminResult<LogLevelReport> {
        self.query.expect_empty()?;
        Ok(Reply::json(&log_level_report(self.node.world.log())))
    }

    pub(crate) fn cluster_log_levels(self) -> AdminResult<ByMember<LogLevelReport>> {
        self.query.expect_empty()?;
        Ok(Reply::for_all_members("/v1/log", String::new(), by_member))
    }

    pub(crate) fn set_log_levels(self) -> AdminResult<ByMember<LogLevelReport>> {
        self.query.expect_empty()?;
        let request: LogLevelOrder = self.body()?;
        let order = LogOrder::from_request(&request).map_err(|error| AdminError::InvalidBody {
            detail: error.to_string(),
        })?;

        let own_name = self.gateway().node.name.to_string();
        let own_report = order.carry_out(self.node.world.log());
        let mut reports = by_member(Vec::new());
        reports.members.insert(own_name, own_report);

        let changes = AuditChanges::summary("log_level", order.to_string());
        let cluster = match &self.node.cluster_node {
            Some(cluster) if request.all_nodes == Some(true) => cluster.clone(),
            _ => return Ok(Reply::json(&reports).audited(changes)),
        };

        let reply = Reply::json(&reports).audited(changes.with("all_nodes", true));
        Ok(reply.then(async move |context| {
            let mut answers = cluster.order_log_levels(&order).await;
            answers.extend(cluster.gone_members(context.node.world.now()));

            let mut all = by_member(answers);
            all.members.extend(reports.members);
            Ok(Reply::json(&all))
        }))
    }
}
