//! Locks a node out of the cluster. The change is made at once, whichever members are missing, and
//! spreads with the keyring.

use super::{
    ClusterNode, KeyringRefusal,
    keyring_survey::{ASK_AGAIN, CONFIRMED_WITHIN, Question},
};
use crate::{
    authority::{CertificateSigner, NODE_LIFE},
    lock_out_plan::LockOutPlan,
    member_api::{ClusterBackend as _, ForgetRequest},
    tls::{CertificateNames, TlsAuthenticator, authority_id, verify_chain},
};
use api::keyring::{LockOutReport, LockOutRequest};
use cluster::{keyring::KeyPurpose, member::Member, store::RegionAuthority};
use config::Secret;
use std::{collections::BTreeSet, error::Error, sync::Arc};

const TOKENS_END: &str = "all join tokens will be invalidated";

impl ClusterNode {
    pub async fn lock_out(
        &self,
        request: &LockOutRequest,
    ) -> Result<LockOutReport, KeyringRefusal> {
        let name = &*request.name;
        let unfit = |why: String| Err(KeyringRefusal::Unfit(why));
        let tls = self.identity.tls().ok_or(KeyringRefusal::NoCertificate)?;
        self.require_membership()?;
        if **self.node_name() == *name {
            return unfit(format!(
                "node {name} cannot lock itself out, because it would have access to the new \
                 secrets; run the command on another member"
            ));
        }

        if self.cluster_config.tls.is_some() && !request.regions.is_empty() {
            return unfit(
                "certificates are issued by an external CA, so regions have no CA to replace; \
                 omit `--region`"
                    .into(),
            );
        }

        let view = self.operator_view();
        let answered = self.survey(&Question::default(), name).await?.answers;
        let absent = view
            .members
            .keys()
            .filter(|member| !answered.iter().any(|(name, _)| name == *member))
            .cloned();

        let mut survey = self
            .survey(
                &Question {
                    nodes: absent.chain([name.into()]).collect(),
                    ..Question::default()
                },
                name,
            )
            .await?;

        let roles = survey
            .answers
            .iter()
            .chain(&answered)
            .flat_map(|(_, state)| state.remembered.iter().chain([&state.role]));
        let plan = LockOutPlan::new(name, survey.keyring.lock_outs(), roles);
        if !plan.is_known() && request.regions.is_empty() && !request.no_signer {
            return unfit(format!(
                "cannot determine which CA keys node `{name}` holds; if the name is correct, pass \
                 `--region` for each region whose CA key it holds, or `--no-signer` if it holds \
                 none"
            ));
        }

        // With a mistyped region, the stolen CA would stay valid.
        let unknown = request
            .regions
            .iter()
            .find(|region| !plan.knows_region(region));
        if let Some(region) = unknown
            && !request.unused_region
        {
            return unfit(format!(
                "unknown region `{region}`; run `shoal members` to list regions, or pass \
                 `--unused-region` if the region has a secret but no nodes"
            ));
        }

        if plan.is_successor() && !request.again {
            return unfit(format!(
                "{name} was already locked out, and a new node with that name joined later; pass \
                 `--again` to lock out the new node too"
            ));
        }

        let regions = plan.regions(&request.regions, request.again);
        let kept = request
            .regions
            .iter()
            .find(|region| !regions.contains(region.as_str()));
        let kept_note = kept.map(|region| {
            format!(
                "the CA of region `{region}` was already replaced by an earlier lock-out of \
                 `{name}`; if its new secret was stolen too, pass `--again`"
            )
        });

        // Without a node, nothing tells a repetition from a second theft.
        if let Some(note) = &kept_note
            && plan.is_only_a_name()
        {
            return unfit(format!(
                "{note}; to only confirm the earlier lock-out, omit `--region`"
            ));
        }

        let is_done = plan.is_done() && regions.is_empty();

        // A repetition replaces the token key again, because the node may have got another from
        // members that were cut off.
        if request.confirm {
            let authorities = regions
                .iter()
                .map(|region| self.new_authority(region, request, &tls))
                .collect::<Result<Vec<_>, _>>()?;
            let successors: Vec<_> = authorities
                .iter()
                .map(|authority| (authority.region.clone(), authority_id(authority)))
                .collect();

            let next = survey.keyring.after_lock_out(
                plan.lock_outs(&successors),
                self.new_secret_key(),
                self.world.wall_time(),
            );
            self.commit(&survey, next, &authorities)?;
        }

        let locked_out = request.confirm || is_done;
        if locked_out {
            survey = self
                .until_confirmed(KeyPurpose::Token, &Question::default(), name)
                .await?;
        }

        if request.confirm {
            self.forget_when_gone(name).await;
        }

        let mut effects = if is_done {
            vec![TOKENS_END.into()]
        } else {
            self.lock_out_effects(name, &regions)
        };
        effects.extend(kept_note);

        Ok(LockOutReport {
            effects,
            locked_out,
            regions: regions.iter().map(ToString::to_string).collect(),
            cluster: self.cluster_name().to_string(),
            root: tls.roots().to_string(),
            confirmed: if locked_out {
                survey
                    .answers
                    .iter()
                    .map(|(name, _)| name.to_string())
                    .collect()
            } else {
                Vec::new()
            },
            missing: survey.missing,
        })
    }

    /// Takes a region's new CA from the request, if the members will accept what it signs.
    fn new_authority(
        &self,
        region: &Arc<str>,
        request: &LockOutRequest,
        tls: &TlsAuthenticator,
    ) -> Result<RegionAuthority, KeyringRefusal> {
        let given = request
            .authorities
            .iter()
            .find(|given| *given.region == **region);
        let given = given.ok_or_else(|| {
            KeyringRefusal::Unfit(format!(
                "the CA of region {region} must be replaced; pass `--root-key` to issue a new one"
            ))
        })?;

        let own_life = || {
            tls.validity()
                .not_after
                .duration_since(tls.validity().not_before)
                .unwrap_or(NODE_LIFE)
        };

        let life = self
            .store
            .region_authority(region)
            .map_or_else(own_life, |earlier| earlier.life);
        let authority = RegionAuthority {
            region: region.clone(),
            chain: given.chain.as_str().into(),
            key: Secret::new(&*given.key),
            life,
        };

        let (cluster, wall) = (self.cluster_name(), self.world.wall_time());
        let check = || -> Result<(), Box<dyn Error>> {
            let sample =
                CertificateSigner::open(cluster, &authority)?.issue_first("sample", wall)?;
            Ok(verify_chain(
                &sample.chain,
                &tls.roots(),
                &CertificateNames::Cluster {
                    cluster: cluster.clone(),
                },
                wall,
            )
            .map(drop)?)
        };

        check().map_err(|error| {
            KeyringRefusal::Unfit(format!("invalid new CA for region {region}: {error}"))
        })?;

        Ok(authority)
    }

    async fn forget_when_gone(&self, name: &str) {
        let deadline = self.world.now() + CONFIRMED_WITHIN;
        while self
            .operator_view()
            .members
            .get(name)
            .is_some_and(Member::is_alive)
            && self.world.now() < deadline
        {
            tokio::time::sleep(ASK_AGAIN).await;
        }

        self.forget(&ForgetRequest::Member(name.into()));
    }

    fn lock_out_effects(&self, name: &str, regions: &BTreeSet<Arc<str>>) -> Vec<String> {
        let mut effects = vec![
            format!("{name} will be disconnected and its certificate permanently revoked"),
            TOKENS_END.into(),
        ];
        effects.extend(regions.iter().map(|region| {
            let me = self.node_name();
            format!(
                "a new CA for region {region} will be installed on {me} and on the region's \
                 signing nodes; any node in the region that `shoal members` does not list must \
                 rejoin"
            )
        }));

        if self.has_kubernetes_secret() {
            effects.push(format!(
                "the new CA will be written to the region's Secret; delete the pod of {name} \
                 first so that it cannot read the new CA"
            ));
        } else if self.cluster_config.authority.is_some() && !regions.is_empty() {
            effects.push(format!(
                "nodes will no longer be able to start with the region's current secret; export \
                 the new one with `shoal cluster export-secret`, and store it where {name} cannot \
                 read it"
            ));
        }

        effects
    }
}
