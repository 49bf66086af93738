//! The keyring that this node uses: applies its changes, stores them, and keeps a removed pepper
//! while records need it.

use super::{CertificateSource, ClusterNode, local_node};
use crate::tls::valid_authorities;
use arc_swap::ArcSwap;
use cache::key::CacheSecret;
use cluster::{
    FileStamp,
    keyring::{KeyId, KeyPurpose, Keyring},
    lock,
    log::LogLevel,
    offload,
    store::{NODE_FILE, NodeRole, RegionAuthority},
};
use queues::SigningKeys;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};
use strum::VariantArray;
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

pub(super) const TICK: Duration = Duration::from_secs(1);

/// How often this node checks whether its records still need a pepper that the cluster has removed.
const REMOVED_CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct KeyringState {
    in_use: Mutex<Option<Keyring>>,
    /// The keyring's keys for signing messages in brokers.
    signing_keys: ArcSwap<SigningKeys>,
    /// The metadata of the node's state file when it was last read, to detect changes by others.
    file_stamp: Mutex<Option<FileStamp>>,
    /// What other nodes have last said of themselves.
    pub(super) roles: Mutex<BTreeMap<Arc<str>, NodeRole>>,
    pub(super) unsent: Notify,
    pub(super) unstored: Notify,
    pub(super) lock_outs_changed: Notify,
}

impl KeyringState {
    pub(super) fn new(keyring: Option<Keyring>, roles: BTreeMap<Arc<str>, NodeRole>) -> Self {
        let signing_keys = keyring.as_ref().map(SigningKeys::for_cluster);
        Self {
            in_use: Mutex::new(keyring),
            signing_keys: ArcSwap::from_pointee(signing_keys.unwrap_or_default()),
            file_stamp: Mutex::default(),
            roles: Mutex::new(roles),
            unsent: Notify::new(),
            unstored: Notify::new(),
            lock_outs_changed: Notify::new(),
        }
    }
}

impl ClusterNode {
    pub(super) fn keyring(&self) -> Option<Keyring> {
        lock(&self.secrets.in_use).clone()
    }

    pub fn signing_keys(&self) -> Arc<SigningKeys> {
        self.secrets.signing_keys.load_full()
    }

    /// Returns the CAs with which this node may sign.
    pub(super) fn authorities(&self) -> Vec<RegionAuthority> {
        self.keyring()
            .map(|keyring| valid_authorities(self.store.region_authorities(), keyring.lock_outs()))
            .unwrap_or_default()
    }

    pub(super) fn own_authority(&self) -> Option<RegionAuthority> {
        self.authorities()
            .into_iter()
            .find(|authority| authority.region == *self.region())
    }

    /// Switches to the keyring that `change` makes of the current one. Returns whether that is
    /// another.
    pub(super) fn replace_keyring(
        &self,
        change: impl FnOnce(Option<&Keyring>) -> Option<Keyring>,
    ) -> bool {
        let tls = self.identity.tls();
        let mut in_use = lock(&self.secrets.in_use);
        let Some(keyring) = change(in_use.as_ref()).filter(|next| in_use.as_ref() != Some(next))
        else {
            return false;
        };

        // First, so that no locked-out node sees the new keys.
        tls.inspect(|tls| tls.set_lock_outs(keyring.lock_outs()));
        self.environment()
            .inspect(|environment| environment.tickets.set_keyring(keyring.history_digest()));

        let previous = in_use.replace(keyring.clone());
        let before = previous.as_ref().unwrap_or(&keyring);
        let is_shared = |purpose| before.changed_at(purpose) != keyring.changed_at(purpose);
        self.store.note_removed_peppers(before, &keyring);

        self.store.hold_keyring(&keyring);
        self.limiter.set_cluster_seed(keyring.limit_hash_seed());
        self.keys
            .set_peppers_and_keep(&keyring, &self.store.removed_peppers());
        self.cache
            .secret
            .store(Arc::new(CacheSecret::for_cluster(&keyring)));
        self.secrets
            .signing_keys
            .store(Arc::new(SigningKeys::for_cluster(&keyring)));

        let me = local_node(
            &self.cluster_config,
            &self.node_config,
            self.generation,
            self.peers.me().address,
            Some(&keyring),
        );

        match KeyPurpose::VARIANTS.iter().copied().any(is_shared) {
            true => self.peers.update_local_peer(me),
            false => self.peers.set_local_peer(me),
        }

        drop(in_use);

        if before.lock_outs() != keyring.lock_outs() {
            self.secrets.lock_outs_changed.notify_one();
        }

        self.secrets.unsent.notify_one();
        self.secrets.unstored.notify_one();
        if previous.is_some() {
            self.log(
                LogLevel::Info,
                "keyring",
                &format!("applied the updated keyring: {}", keys(&keyring)),
            );
        }

        self.report_missing_peppers();
        true
    }

    pub(super) fn report_missing_peppers(&self) {
        let unverifiable = self.keys.count_unverifiable(self.world.wall_time());
        if unverifiable > 0 {
            let line = format!(
                "{unverifiable} API keys are being rejected because their pepper is missing from \
                 the keyring; restore the pepper or create new keys"
            );
            self.log(LogLevel::Error, "pepper", &line);
        }
    }

    /// Uses a keyring that an operator has changed in this node's store while it runs.
    pub(super) async fn reload_keyring(&self) {
        if !matches!(&*self.identity.source(), CertificateSource::Cluster(_)) {
            return;
        }
        let Some(directory) = self.node_config.state_dir.clone() else {
            return;
        };

        let store = self.store.clone();
        let disk = self.world.disk();
        let stamped = *lock(&self.secrets.file_stamp);
        let looked = offload(&*self.world, move || {
            let stamp = disk.stamp(&directory.join(NODE_FILE)).ok();

            // Opening the file without need could block a command of an operator. The first check
            // has to, because the file may have changed since the start.
            let changed = stamp != stamped;

            // If an operator is writing at this moment, the next check reads the file.
            if !changed || store.reload().is_ok() {
                stamp
            } else {
                stamped
            }
        });

        let looked = looked.await;
        *lock(&self.secrets.file_stamp) = looked;
        self.replace_keyring(|ours| Some(self.store.keyring()?.merged(ours?)));
    }

    pub(super) async fn maintain_keyring(&self) -> ! {
        if matches!(*self.identity.source(), CertificateSource::None) {
            std::future::pending::<!>().await
        }

        let peppers = async {
            tokio::join!(
                self.create_first_lookup_key(),
                self.settle_removed_peppers()
            )
        };
        tokio::join!(
            self.sync_keyring(),
            self.store_keyring(),
            self.update_secret_copy(),
            self.watch_signers(),
            peppers
        )
        .0
    }

    async fn store_keyring(&self) {
        loop {
            if timeout(TICK, self.secrets.unstored.notified())
                .await
                .is_ok()
                || !self.store.is_keyring_stored()
            {
                let (store, roles) = (self.store.clone(), lock(&self.secrets.roles).clone());

                // This also writes the keyring. A failure is among the node's problems.
                let _ = offload(&*self.world, move || store.keep_roles(&roles)).await;
            }
        }
    }

    pub(super) fn pepper_rotated_at(&self) -> std::time::SystemTime {
        let wall = self.world.wall_time();
        self.keyring()
            .and_then(|keyring| keyring.changed_at(KeyPurpose::Pepper))
            .map_or(wall, |at| at.min(wall))
    }

    /// Forgets a removed pepper once no record needs it. If the peers have the same records, they
    /// need it too, and get it back. So does the keyring of a node without other members.
    async fn settle_removed_peppers(&self) {
        let mut was_in_sync = false;
        loop {
            let removed = self.store.removed_peppers();
            sleep(REMOVED_CHECK_INTERVAL).await;

            let is_in_sync = !removed.is_empty() && self.has_records_of_all_members();
            for key in removed {
                let id = key.id();
                if self
                    .with_records(move |records| !records.needs_pepper(id))
                    .await
                    .unwrap_or_default()
                {
                    self.forget_removed_pepper(id);
                } else if was_in_sync && is_in_sync {
                    let step = |keyring: &mut Keyring| keyring.add_old(KeyPurpose::Pepper, key);
                    self.replace_keyring(|ours| {
                        ours?
                            .after_step(KeyPurpose::Pepper, self.world.wall_time(), step)
                            .ok()
                    });
                }
            }

            was_in_sync = is_in_sync;
        }
    }

    pub(super) fn has_records_of_all_members(&self) -> bool {
        if !self.peers.links().is_empty() {
            return self.has_records_of_all_peers();
        }
        !self.first_sync.is_pending() && !self.operator_view().has_other_members()
    }

    fn forget_removed_pepper(&self, id: KeyId) {
        let in_use = lock(&self.secrets.in_use);
        let mut removed = self.store.removed_peppers();
        removed.retain(|key| key.id() != id);
        self.store.hold_removed_peppers(&removed);
        in_use
            .as_ref()
            .inspect(|keyring| self.keys.set_peppers_and_keep(keyring, &removed));
        self.secrets.unstored.notify_one();
    }
}

/// Lists the ids of the keys in a keyring.
fn keys(keyring: &Keyring) -> String {
    let rings = [KeyPurpose::Hash, KeyPurpose::Pepper, KeyPurpose::Token].map(|purpose| {
        let used = keyring.active_key_id(purpose);
        let others: String = keyring
            .ids(purpose)
            .filter(|id| *id != used)
            .map(|id| format!(" and {id} inactive"))
            .collect();
        format!("{purpose} key {used} active{others}")
    });
    rings.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::keyring::SecretKey;

    #[test]
    fn each_step_of_a_rotation_has_its_own_log_line() {
        let mut keyring = Keyring::new([1, 2, 3].map(|seed| SecretKey::new([seed; 32])));
        let before = keyring.active_key_id(KeyPurpose::Token);
        let mut lines = vec![keys(&keyring)];
        let added = keyring
            .add(KeyPurpose::Token, SecretKey::new([9; 32]))
            .expect("there is room");

        lines.push(keys(&keyring));
        assert!(
            lines[1].ends_with(&format!("token key {before} active and {added} inactive")),
            "{}",
            lines[1]
        );

        keyring
            .activate(KeyPurpose::Token, added)
            .expect("it is held");
        lines.push(keys(&keyring));
        keyring
            .remove(KeyPurpose::Token, before)
            .expect("it is not used");
        lines.push(keys(&keyring));
        lines.sort();
        lines.dedup();
        assert_eq!(lines.len(), 4, "{lines:?}");
    }
}
