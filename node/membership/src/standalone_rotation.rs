//! Rotates the pepper of a node that has no cluster. Each step is on the disk before the next, so
//! after a crash the same command goes on.

use crate::{
    cluster_node::KeyringRefusal,
    rotation_effects::{effects, use_of_old_key},
};
use api::keyring::{RotationReport, RotationRequest};
use cluster::{
    keyring::{KeyPurpose::Pepper, Keyring, KeyringError, SecretKey},
    store::NodeStore,
};
use config::GatewayConfig;
use records::ReplicatedRecords;
use std::sync::Arc;

/// Blocks.
pub fn rotate_pepper(
    store: Option<&NodeStore>,
    records: &ReplicatedRecords,
    request: &RotationRequest,
    author: &Arc<str>,
    gateway: &GatewayConfig,
) -> Result<RotationReport, KeyringRefusal> {
    records.check_disk()?;
    let _lock = records.lock_changes();
    let Some((store, keyring)) = store.and_then(|it| Some((it, it.standalone_keyring()?))) else {
        return Err(KeyringRefusal::Unfit(
            "this node has no `state_dir`, so it gets a new pepper at each start".into(),
        ));
    };

    let effects = effects(Pepper, request, &keyring, gateway);
    let mut rotation = Rotation {
        store,
        records,
        keyring,
        steps: Vec::new(),
    };
    if request.confirm {
        rotation.run(request, author, use_of_old_key(Pepper, gateway).is_none())?;
    }

    let Rotation { keyring, steps, .. } = rotation;
    Ok(RotationReport {
        effects,
        steps,
        active: keyring.active_key_id(Pepper).to_string(),
        old: keyring.old_ids(Pepper).map(|id| id.to_string()).collect(),
        missing: Vec::new(),
    })
}

struct Rotation<'a> {
    store: &'a NodeStore,
    records: &'a ReplicatedRecords,
    keyring: Keyring,
    steps: Vec<String>,
}

impl Rotation<'_> {
    fn run(
        &mut self,
        request: &RotationRequest,
        author: &Arc<str>,
        may_remove_at_once: bool,
    ) -> Result<(), KeyringRefusal> {
        // Records that could not be read may need the pepper, and a step that could not be stored
        // is not in use yet.
        self.records.require_stored()?;
        self.change(|_| Ok(()))?;

        let is_unfinished = self.keyring.old_ids(Pepper).next().is_some();
        self.remove_old_peppers()?;
        if !is_unfinished || request.new {
            let key = SecretKey::new(self.records.random_bits());
            let id = key.id();
            self.change(|keyring| {
                keyring
                    .add(Pepper, key)
                    .and_then(|id| keyring.activate(Pepper, id))
            })?;
            self.steps.push(format!("activated pepper key {id}"));

            if may_remove_at_once {
                self.remove_old_peppers()?;
            }
        }

        if request.end_tokens {
            let ended = self.records.end_signing_keys(author)?.len();
            self.steps
                .push(format!("token signing keys revoked: {ended}"));
        }

        Ok(())
    }

    fn remove_old_peppers(&mut self) -> Result<(), KeyringRefusal> {
        for id in self.keyring.old_ids(Pepper).collect::<Vec<_>>() {
            self.records.release_pepper(id, self.records.wall())?;
            self.records.require_stored()?;
            self.change(|keyring| keyring.remove(Pepper, id))?;
            self.steps.push(format!("removed pepper key {id}"));
        }

        Ok(())
    }

    fn change(
        &mut self,
        step: impl FnOnce(&mut Keyring) -> Result<(), KeyringError>,
    ) -> Result<(), KeyringRefusal> {
        self.keyring = self.keyring.after_step(Pepper, self.records.wall(), step)?;
        self.store
            .keep_standalone_keyring(&self.keyring)
            .map_err(|error| KeyringRefusal::NotStored(error.to_string()))?;
        self.records.keys.set_peppers(&self.keyring);
        Ok(())
    }
}
