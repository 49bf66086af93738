//! Admin API handlers that rotate a secret of the cluster, and that lock a node out.

use super::{AdminError, AdminRequest, AdminResult, Reply};
use api::keyring::{LockOutReport, LockOutRequest, RotationReport, RotationRequest};
use cluster::{keyring::KeyPurpose, peers::is_name};
use config::is_dns_label;
use data_plane::records::audit::AuditChanges;

impl AdminRequest<'_> {
    pub(super) fn rotate_secret(self) -> AdminResult<RotationReport> {
        self.query.expect_empty()?;
        let member = self
            .node()?
            .cluster_node
            .clone()
            .ok_or(AdminError::NoCluster)?;

        let request: RotationRequest = self.body()?;
        let purpose = request.secret.parse::<KeyPurpose>().ok();
        let purpose =
            purpose.ok_or_else(|| invalid("`secret` is \"hash\", \"pepper\" or \"token\""))?;
        if purpose != KeyPurpose::Pepper
            && (request.end_tokens || request.drop_credentials.is_some())
        {
            return Err(invalid(
                "only a rotation of the pepper can drop credentials or end tokens",
            ));
        }

        let author = self.operator.name.clone();
        let changes =
            AuditChanges::one("confirm", false, request.confirm).with("secret", purpose.as_str());
        let reply = Reply::after(async move |waiting| {
            let gateway = waiting.node().snapshot.load().gateway.clone();
            Ok(Reply::json(
                &member
                    .rotate(purpose, &request, &author, &gateway)
                    .await
                    .map_err(AdminError::Keyring)?,
            ))
        });

        Ok(reply.audited(changes))
    }

    pub(super) fn lock_out(self) -> AdminResult<LockOutReport> {
        self.query.expect_empty()?;
        let member = self
            .node()?
            .cluster_node
            .clone()
            .ok_or(AdminError::NoCluster)?;

        let request: LockOutRequest = self.body()?;
        if !is_name(&request.name) || !request.regions.iter().all(|region| is_dns_label(region)) {
            return Err(invalid(
                "`name` and `regions` are names as in `shoal members`",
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

fn invalid(detail: &str) -> AdminError {
    AdminError::InvalidBody {
        detail: detail.into(),
    }
}
