//! Reports what would end this node's certificate: a region without a signer, a renewal that fails,
//! and a CA near its end.

use super::{ClusterNode, keyring_survey::Question};
use crate::tls::validities;
use cluster::{gossip::Membership as _, lock};
use records::clients::format_date;
use std::{
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use telemetry::problems::{FoundProblems, ProblemKind};

/// How long before the end of a CA it is a problem.
const NOTICE: Duration = Duration::from_secs(180 * 24 * 60 * 60);

/// The first renewal after a start fails for lack of links.
const FAILING_AFTER: Duration = Duration::from_secs(10);

/// A region lacks a signer if two checks in a row have found none.
const SIGNER_CHECK_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct ExpiryWatch {
    /// Since when renewals have failed, and why the last one has.
    renewal_failure: Mutex<Option<(Instant, String)>>,
    lacks_signer: AtomicBool,
}

impl ClusterNode {
    pub(super) fn note_renewal(&self, failure: Option<&str>) {
        let mut known = lock(&self.expiry.renewal_failure);
        let since = known
            .as_ref()
            .map_or_else(|| self.world.now(), |(since, _)| *since);
        *known = failure.map(|why| (since, why.into()));
    }

    /// The first member of a region asks all members if it knows no signer, because one in another
    /// region will do.
    pub(super) async fn watch_signers(&self) {
        let mut was_lacking = false;
        while self.cluster_config.tls.is_none() {
            tokio::time::sleep(SIGNER_CHECK_INTERVAL).await;
            let view = self.gossip.view();
            let is_first = view
                .for_region(self.region())
                .find(|member| member.is_alive())
                .is_some_and(|first| first.name == view.me);

            let mut is_lacking = false;
            if is_first
                && !self.knows_live_signer()
                && let Ok(survey) = self.survey(&Question::default(), "").await
            {
                for (name, state) in survey.answers.into_iter().skip(1) {
                    self.remember_role(&name, state.role);
                }
                is_lacking = !self.knows_live_signer();
            }

            self.expiry.lacks_signer.store(
                std::mem::replace(&mut was_lacking, is_lacking) && is_lacking,
                Relaxed,
            );
        }
    }

    fn knows_live_signer(&self) -> bool {
        let Some(keyring) = self.keyring() else {
            return false;
        };

        let held_by = |name: &str| {
            lock(&self.secrets.roles)
                .get(name)?
                .signs
                .get(self.region())
                .cloned()
        };

        let view = self.gossip.view();
        let mut held = view.alive().filter_map(|member| held_by(&member.name));
        held.any(|authority| keyring.lock_outs().may_sign(self.region(), &authority))
            || self.own_authority().is_some()
    }

    pub(super) fn report_expiries(&self, found: &mut FoundProblems) {
        let Some(tls) = self.identity.tls() else {
            return;
        };
        let (me, region, wall) = (self.node_name(), self.region(), self.world.wall_time());
        let end = format_date(tls.validity().not_after);
        if self.expiry.lacks_signer.load(Relaxed) && !self.knows_live_signer() {
            let command = format!("shoal cluster init --region {region} --root-key FILE --replace");
            let cause = format!(
                "no live node can sign certificates: new nodes cannot join, and the certificate of \
                 {me} expires at {end}; start a node that has the region's CA key, or run \
                 `{command}` on a member"
            );
            found.add(ProblemKind::SignerMissing, region, cause);
        }

        let failure = lock(&self.expiry.renewal_failure)
            .clone()
            .filter(|(since, _)| self.world.now() >= *since + FAILING_AFTER);
        let is_overdue =
            self.cluster_config.tls.is_some() && tls.validity().is_ending(NOTICE, wall);
        if let Some(why) = failure.map(|(_, why)| why).or_else(|| {
            is_overdue
                .then(|| "the `[cluster] tls` files do not contain a newer certificate".into())
        }) {
            found.add(
                ProblemKind::RenewalFailing,
                me,
                format_args!(
                    "the node's cluster certificate expires at {end} and has not been renewed: \
                     {why}"
                ),
            );
        }

        let root = validities(&tls.roots())
            .into_iter()
            .max_by_key(|it| it.not_after);
        if let Some(root) = root.filter(|it| it.is_ending(NOTICE, wall)) {
            found.add(
                ProblemKind::AuthorityEnding,
                "root",
                format_args!(
                    "the root CA expires at {}, which will break all links between nodes",
                    format_date(root.not_after)
                ),
            );
        }

        let first_end = tls
            .issuer_ends()
            .into_iter()
            .chain(root.map(|it| it.not_after))
            .min();

        if let Some(ends) =
            first_end.filter(|ends| *ends < tls.validity().not_after && *ends <= wall + NOTICE)
        {
            found.add(
                ProblemKind::AuthorityEnding,
                me,
                format_args!(
                    "a CA in the node's certificate chain expires at {}, before the certificate \
                     itself",
                    format_date(ends)
                ),
            );
        }

        for authority in self.authorities() {
            if let Some(validity) = validities(&authority.chain)
                .first()
                .filter(|it| it.is_ending(NOTICE, wall))
            {
                let remedy = match self.cluster_config.authority {
                    Some(_) if self.has_kubernetes_secret() => {
                        "delete the region's Secret, upgrade the chart, and restart the pods".into()
                    }
                    Some(_) => "create a new secret for the region with `shoal cluster secrets \
                                --root-key FILE --from SECRET`, then restart the region's nodes \
                                with it"
                        .into(),
                    None => format!(
                        "run `shoal cluster init --region {} --root-key FILE --replace` on {me}",
                        authority.region
                    ),
                };

                found.add(
                    ProblemKind::AuthorityEnding,
                    &authority.region,
                    format_args!(
                        "the region's CA expires at {}; {remedy}",
                        format_date(validity.not_after)
                    ),
                );
            }
        }
    }
}
