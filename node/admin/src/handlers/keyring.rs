//! Admin API handlers that rotate or export a secret of the cluster, and that lock a node out.

use crate::{
    exchange::{
        error::AdminError,
        reply::{AdminResult, Reply},
        request::AdminRequest,
    },
    node::Node,
};
use api::keyring::{
    ExportedSecret, LockOutReport, LockOutRequest, RotationReport, RotationRequest,
};
use cluster::{keyring::KeyPurpose, peers::is_name};
use config::{GatewayConfig, is_dns_label};
use membership::standalone_rotation;
use records::audit::AuditChanges;
use std::time::Duration;

impl AdminRequest<'_> {
    pub(crate) fn rotate_secret(self) -> AdminResult<RotationReport> {
        self.query.expect_empty()?;
        let request: RotationRequest = self.body()?;
        let purpose = request.secret.parse::<KeyPurpose>().ok();
        let purpose =
            purpose.ok_or_else(|| invalid("`secret` must be \"hash\", \"pepper\" or \"token\""))?;
        if purpose != KeyPurpose::Pepper && request.end_tokens {
            return Err(invalid(
                "tokens can be invalidated only when rotating the `pepper` secret",
            ));
        }

        let author = self.operator.name.clone();
        let changes =
            AuditChanges::one("confirm", false, request.confirm).with("secret", purpose.as_str());
        let Some(member) = self.node.cluster_node.clone() else {
            return Ok(self
                .rotate_without_cluster(purpose, &request)?
                .audited(changes));
        };

        let reply = Reply::after(async move |context| {
            let gateway = context.node.snapshot.load().gateway.clone();
            let signed_queue = if purpose == KeyPurpose::Hash && request.confirm {
                queue_with_signed_messages(&context.node, &gateway).await
            } else {
                None
            };

            Ok(Reply::json(
                &member
                    .rotate(purpose, &request, &author, &gateway, signed_queue)
                    .await
                    .map_err(AdminError::Keyring)?,
            ))
        });

        Ok(reply.audited(changes))
    }

    /// A node without a cluster has only the pepper.
    fn rotate_without_cluster(
        &self,
        purpose: KeyPurpose,
        request: &RotationRequest,
    ) -> AdminResult<RotationReport> {
        if purpose != KeyPurpose::Pepper {
            return Err(AdminError::NoCluster);
        }

        let report = standalone_rotation::rotate_pepper(
            self.node.node_store.as_deref(),
            &self.node.records,
            request,
            &self.operator.name,
            &self.gateway(),
        );
        Ok(Reply::json(&report.map_err(AdminError::Keyring)?))
    }

    pub(crate) fn export_secret(self) -> AdminResult<ExportedSecret> {
        self.query.expect_empty()?;
        let member = self.node.cluster_node.as_ref();
        let member = member.ok_or(AdminError::NoCluster)?;

        let secret = member.current_secret().map_err(AdminError::Keyring)?;
        let exported = ExportedSecret {
            region: member.region().to_string(),
            secret: secret.reveal().to_string(),
        };

        let changes = AuditChanges::one("exported", false, true).with("region", &*exported.region);
        Ok(Reply::json(&exported).audited(changes))
    }

    pub(crate) fn lock_out(self) -> AdminResult<LockOutReport> {
        self.query.expect_empty()?;
        let member = self
            .node
            .cluster_node
            .clone()
            .ok_or(AdminError::NoCluster)?;

        let request: LockOutRequest = self.body()?;
        if !is_name(&request.name) || !request.regions.iter().all(|region| is_dns_label(region)) {
            return Err(invalid(
                "`name` and `regions` must be valid names, as shown by `shoal members`",
            ));
        }

        let changes =
            AuditChanges::one("confirm", false, request.confirm).with("name", &*request.name);
        Ok(Reply::after(async move |_| {
            Ok(Reply::json(
                &member
                    .lock_out(&request)
                    .await
                    .map_err(AdminError::Keyring)?,
            ))
        })
        .audited(changes))
    }
}

/// Returns a queue in a broker that signs with the cluster's key, and is not known to be empty.
async fn queue_with_signed_messages(node: &Node, gateway: &GatewayConfig) -> Option<String> {
    /// A node asks its broker for the number of messages once a second.
    const RECOUNTED_WITHIN: Duration = Duration::from_secs(2);

    let signing: Vec<&str> = gateway
        .queues
        .iter()
        .map(|queue| &queue.config)
        .filter(|queue| queue.store.is_broker() && queue.secrets.is_empty())
        .map(|queue| &*queue.name)
        .collect();
    if signing.is_empty() {
        return None;
    }

    tokio::time::sleep(RECOUNTED_WITHIN).await;
    for report in crate::analysis::queues::reports(node) {
        let is_empty = report.waiting == Some(0) && report.dead.unwrap_or(0) == 0;
        if report.is_in_broker && !is_empty && signing.contains(&&*report.queue) {
            return Some(report.queue);
        }
    }

    None
}

fn invalid(detail: &str) -> AdminError {
    AdminError::InvalidBody {
        detail: detail.into(),
    }
}
