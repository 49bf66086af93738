//! Makes this node unready while the cluster refuses it for good, and reports refused nodes.
//! `cluster::exclusion` has the rule.

use super::ClusterNode;
use cluster::{
    exclusion::{Exclusions, RefusedNode},
    gossip::Membership as _,
    lock,
    log::LogLevel,
    peers::{Reason, Refusal, Side, refusal},
    replica::OldRevocation,
};
use std::sync::{
    Mutex, MutexGuard,
    atomic::{AtomicBool, Ordering::Relaxed},
};
use telemetry::problems::{FoundProblems, ProblemKind};

#[derive(Default)]
pub(super) struct ExclusionWatch {
    refusals: Mutex<Exclusions>,
    /// Whether an operator has made this node ready although the cluster refuses it.
    is_overridden: AtomicBool,
    /// What has shown this node's state to be older than a peer's tombstones.
    missed_revocation: Mutex<Option<OldRevocation>>,
}

impl ExclusionWatch {
    pub(super) fn refusals(&self) -> MutexGuard<'_, Exclusions> {
        lock(&self.refusals)
    }
}

impl ClusterNode {
    pub(super) fn side(&self) -> Side {
        let is_ready = self
            .environment()
            .is_some_and(|environment| environment.status.is_ready());
        let view = self.gossip.view();
        if is_ready {
            self.exclusions
                .refusals()
                .side(&view, self.is_linked.load(Relaxed))
        } else {
            Side::default()
        }
    }

    /// Refuses a link over which this node might bring revoked keys back.
    pub(super) fn check_state(
        &self,
        peer: &str,
        theirs: Option<OldRevocation>,
    ) -> Result<(), Refusal> {
        let Some(environment) = self.environment() else {
            return Ok(());
        };

        let records = &environment.records;
        let has_missed = |theirs: OldRevocation| {
            records.with_replica(|replica| {
                let is_fetching = self.first_sync.is_pending()
                    && (records.is_blank() || replica.latest_change() > theirs.stamp);
                !is_fetching && replica.has_missed(theirs, records.wall())
            })
        };

        // A new node names no revocation, and would pass the keys on.
        let known = if environment.status.is_refused() {
            *lock(&self.exclusions.missed_revocation)
        } else {
            None
        };

        let required = theirs.max(known);
        if required <= records.old_revocation() || !required.is_some_and(has_missed) {
            return Ok(());
        }

        *lock(&self.exclusions.missed_revocation) = required;
        let me = self.node_name();
        let why = format!(
            "node {me} cannot connect to {peer}: {me} missed revocations made more than 400 days \
             ago and could reactivate revoked keys; empty `state_dir` on {me} and rejoin the \
             cluster"
        );

        Err(refusal(Reason::Outdated, why))
    }

    pub(super) fn update_exclusion(&self) {
        let Some(environment) = self.environment() else {
            return;
        };

        let refusal = self.own_exclusion();
        if refusal.is_none() {
            self.exclusions.is_overridden.store(false, Relaxed);
        }

        let refusal = if self.exclusions.is_overridden.load(Relaxed) {
            None
        } else {
            refusal
        };

        if let Some(why) = &refusal
            && !environment.status.is_refused()
        {
            self.log(
                LogLevel::Error,
                "refused",
                &format!("this node is not ready because the cluster rejected it: {why}"),
            );
        }

        environment.status.set_refused(refusal.is_some());
    }

    /// Lets the node be ready while its current refusal lasts.
    pub fn override_exclusion(&self) {
        self.exclusions.is_overridden.store(true, Relaxed);
        self.update_exclusion();
    }

    fn has_refusals(&self) -> bool {
        let mut exclusions = self.exclusions.refusals();
        exclusions.expire(self.world.now());
        !exclusions.is_empty()
    }

    /// Returns why the cluster refuses this node, if it does.
    fn own_exclusion(&self) -> Option<String> {
        if self.identity.tls().is_some_and(|tls| tls.is_locked_out()) {
            return Some(
                "the node's certificate is locked out; if this was a mistake, restart the node \
                 with a new join token or with the secret from `shoal cluster export-secret`"
                    .into(),
            );
        }

        let view = self.has_refusals().then(|| self.operator_view())?;
        self.exclusions
            .refusals()
            .blocking_refusal(&view, self.is_linked.load(Relaxed))
            .map(|refusal| refusal.message.clone())
    }

    fn refused_nodes(&self) -> Vec<RefusedNode> {
        let view = self.gossip.view();
        if self.own_exclusion().is_some() {
            Vec::new()
        } else {
            self.exclusions.refusals().for_others(&view)
        }
    }

    /// Returns the names of the nodes that run but are refused. A twin has its address added,
    /// because a member has the same name.
    pub(super) fn refused_names(&self) -> Vec<String> {
        let name = |node: RefusedNode| {
            if node.is_twin {
                format!("{} at {}", node.name, node.address)
            } else {
                node.name.to_string()
            }
        };

        self.refused_nodes().into_iter().map(name).collect()
    }

    pub(super) fn report_refused_nodes(&self, found: &mut FoundProblems) {
        if let Some(why) = self.own_exclusion() {
            found.add(ProblemKind::NodeRefused, self.node_name(), why);
        }

        for RefusedNode {
            name, address, why, ..
        } in self.refused_nodes()
        {
            found.add(
                ProblemKind::NodeRefused,
                name,
                format_args!(
                    "the node at {address} is running, but the cluster rejects its connections: \
                     {why}"
                ),
            );
        }
    }
}
