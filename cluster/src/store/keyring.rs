//! The stored keyring, and what a lock-out needs to know of nodes that cannot be asked.

use super::{KEYRING, NodeStore, OWN_KEYRING, RegionAuthority, SIGNER, StoreError, hash};
use crate::keyring::{AuthorityId, KeyPurpose::Pepper, Keyring, PeerCertificate, SecretKey};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

const CONFIGURED: &str = "keyring-configured";
const REMOVED_PEPPERS: &str = "removed-peppers";
const ROLES: &str = "roles";

/// A node's certificate, and the CAs that it holds, by region.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeRole {
    pub certificate: PeerCertificate,
    pub signs: BTreeMap<Arc<str>, AuthorityId>,
    /// The last CA of each region that any node of this name has held. Its peers keep track of
    /// that.
    #[serde(default)]
    pub signed: BTreeMap<Arc<str>, AuthorityId>,
}

impl NodeStore {
    /// The keyring of the node's cluster.
    pub fn keyring(&self) -> Option<Keyring> {
        self.read(KEYRING, parse)
    }

    /// The keyring of a node that has never been in a cluster. Only its peppers are used.
    pub fn own_keyring(&self) -> Option<Keyring> {
        self.read(OWN_KEYRING, parse)
    }

    /// The keyring of a node that runs without a cluster, and may have had one.
    pub fn standalone_keyring(&self) -> Option<Keyring> {
        self.keyring().or_else(|| self.own_keyring())
    }

    pub fn keep_standalone_keyring(&self, keyring: &Keyring) -> Result<(), StoreError> {
        let name = if self.keyring().is_some() {
            KEYRING
        } else {
            OWN_KEYRING
        };
        self.write(name, keyring.reveal().reveal().into())
    }

    pub fn keep_keyring(&self, keyring: &Keyring) -> Result<(), StoreError> {
        self.hold_keyring(keyring);
        self.flush()
    }

    /// Changes the keyring without waiting for the disk. [`Self::flush`] stores it.
    pub fn hold_keyring(&self, keyring: &Keyring) {
        self.hold_keyring_with(keyring, &[]);
    }

    /// Changes the keyring and these CAs in one step.
    pub fn hold_keyring_with(&self, keyring: &Keyring, authorities: &[RegionAuthority]) {
        let mut entries = vec![(KEYRING.into(), keyring.reveal().reveal().into())];
        entries.extend(
            authorities
                .iter()
                .map(|authority| (format!("{SIGNER}{}", authority.region), authority.written())),
        );
        self.hold(entries);

        // Its peppers would outlast their rotation.
        let mut inner = self.inner();
        if inner.records.remove(OWN_KEYRING).is_some() {
            inner.unwritten.insert(OWN_KEYRING.into());
        }
    }

    /// Whether the keyring is on the disk, or the node has no `state_dir`.
    pub fn is_keyring_stored(&self) -> bool {
        let inner = self.inner();
        inner.last_error == Some(StoreError::NoStateDir) || !inner.unwritten.contains(KEYRING)
    }

    /// Returns the keyring for a start with this one in the configuration. It replaces the stored
    /// one only if it has changed since the last start, and never undoes a change that was made for
    /// the whole cluster.
    pub fn keyring_at_start(&self, configured: &Keyring) -> Keyring {
        let mark = hash(CONFIGURED, configured.reveal().reveal().as_bytes());
        let is_unchanged = self
            .read(CONFIGURED, |bytes| Some(bytes == mark))
            .unwrap_or_default();
        self.hold([(CONFIGURED.into(), mark.into())]);
        let Some(stored) = self.keyring() else {
            return configured.clone();
        };

        let keyring = if is_unchanged {
            stored.merged(configured)
        } else {
            configured.merged(&stored)
        };
        self.note_removed_peppers(&stored, &keyring);

        keyring
    }

    /// Returns the peppers that the cluster has removed and that this node's records may need,
    /// because it was away or is from a backup.
    pub fn removed_peppers(&self) -> Vec<SecretKey> {
        self.read(REMOVED_PEPPERS, |bytes| {
            Some(
                bytes
                    .as_chunks()
                    .0
                    .iter()
                    .copied()
                    .map(SecretKey::new)
                    .collect(),
            )
        })
        .unwrap_or_default()
    }

    /// Updates [`Self::removed_peppers`] for a change of the keyring. A pepper that was removed by
    /// hand is not kept.
    pub fn note_removed_peppers(&self, before: &Keyring, after: &Keyring) {
        let mut removed = self.removed_peppers();
        if before.changed_at(Pepper) != after.changed_at(Pepper) {
            removed.extend(
                before
                    .ids(Pepper)
                    .filter_map(|id| before.get(Pepper, id).cloned()),
            );
        }

        removed.retain(|key| after.get(Pepper, key.id()).is_none());
        self.hold_removed_peppers(&removed);
    }

    pub fn hold_removed_peppers(&self, removed: &[SecretKey]) {
        self.hold([(
            REMOVED_PEPPERS.into(),
            removed.iter().flat_map(|key| *key.bits()).collect(),
        )]);
    }

    pub fn roles(&self) -> BTreeMap<Arc<str>, NodeRole> {
        self.read(ROLES, |bytes| serde_json::from_slice(bytes).ok())
            .unwrap_or_default()
    }

    pub fn keep_roles(&self, roles: &BTreeMap<Arc<str>, NodeRole>) -> Result<(), StoreError> {
        self.write(
            ROLES,
            serde_json::to_vec(roles).expect("texts and numbers are JSON"),
        )
    }
}

pub(super) fn parse(stored: &[u8]) -> Option<Keyring> {
    str::from_utf8(stored).ok()?.parse().ok()
}
