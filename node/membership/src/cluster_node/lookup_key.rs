//! Makes the cluster's lookup key, once.
//!
//! Two of them would give one imported key two ids. So it is made only while all members are up,
//! which they are when the cluster begins, and no side of a partition makes another.

use super::{ClusterNode, KeyringRefusal, keyring_use::TICK};
use records::previous_release;
use std::sync::Arc;

impl ClusterNode {
    /// Makes the lookup key unless there is one. Blocks.
    pub fn require_lookup_key(&self) -> Result<(), KeyringRefusal> {
        if let Some(environment) = self.environment()
            && self.may_create_lookup_key()?
        {
            self.send_records(&environment.records.create_lookup_key()?);
        }

        Ok(())
    }

    /// As [`Self::require_lookup_key`], without blocking.
    pub(super) async fn await_lookup_key(&self) -> Result<(), KeyringRefusal> {
        if self.may_create_lookup_key()? {
            let created = self.with_records(|records| records.create_lookup_key());
            self.send_records(&created.await??);
        }

        Ok(())
    }

    /// Has the first member by name make the lookup key before any import needs it.
    pub(super) async fn create_first_lookup_key(&self) {
        while !self.keys.has_lookup_key() {
            if self.has_records_of_all_members() && self.is_first_by_name() {
                // Whoever needs the key learns why there is none.
                let _ = self.await_lookup_key().await;
            }
            tokio::time::sleep(TICK).await;
        }
    }

    fn is_first_by_name(&self) -> bool {
        let view = self.operator_view();
        view.alive().all(|member| member.name >= view.me)
    }

    /// Returns `false` if there is one already. Fails while a member would not understand it.
    fn may_create_lookup_key(&self) -> Result<bool, KeyringRefusal> {
        let wait_for = |member: &Arc<str>| Err(KeyringRefusal::AwaitsMember(member.clone()));

        // A link is up seconds before gossip knows the member.
        let (view, links) = (self.operator_view(), self.peers.links());
        let linked = links.iter().map(|link| (&link.peer.node, &link.peer.build));
        let mut running = linked.chain(view.alive().map(|it| (&it.name, &it.info.build)));
        if let Some((member, _)) = running.find(|(_, build)| previous_release::is_version(build)) {
            return wait_for(member);
        }

        if self.keys.has_lookup_key() || self.keys.are_imports_locked() {
            return Ok(false);
        }

        self.require_membership()?;
        let keyring = self.keyring().ok_or(KeyringRefusal::NoCertificate)?;
        let down = view.members.values().find(|member| {
            self.must_confirm(member, &keyring)
                && !member.is_alive()
                && self.peers.linked_peer(&member.name).is_none()
        });
        down.map_or(Ok(true), |member| wait_for(&member.name))
    }
}
