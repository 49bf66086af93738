//! Rotates a secret for the whole cluster. The members confirm each step before the next, and the
//! keyring itself says where to go on.

use super::{
    ClusterNode, KeyringRefusal,
    keyring_survey::{Question, Survey},
};
use crate::rotation_effects::{effects, use_of_old_key};
use api::keyring::{RotationReport, RotationRequest};
use cluster::keyring::{KEYS_MAX, KeyId, KeyPurpose, Keyring, KeyringError, RotationStep};
use config::GatewayConfig;
use std::sync::Arc;

struct Rotation<'a> {
    node: &'a ClusterNode,
    purpose: KeyPurpose,
    request: &'a RotationRequest,
    author: &'a Arc<str>,
    /// A queue in a broker with messages that the `hash` key may have signed.
    signed_queue: Option<String>,
    survey: Survey,
    steps: Vec<String>,
}

impl ClusterNode {
    pub async fn rotate(
        &self,
        purpose: KeyPurpose,
        request: &RotationRequest,
        author: &Arc<str>,
        gateway: &GatewayConfig,
        signed_queue: Option<String>,
    ) -> Result<RotationReport, KeyringRefusal> {
        let survey = self.survey(&Question::default(), "").await?;
        self.require_membership()?;
        if purpose == KeyPurpose::Pepper && request.confirm {
            self.await_lookup_key().await?;
        }

        let effects = effects(purpose, request, &survey.keyring, gateway);
        let mut rotation = Rotation {
            node: self,
            purpose,
            request,
            author,
            signed_queue,
            survey,
            steps: Vec::new(),
        };

        if request.confirm {
            rotation
                .run(use_of_old_key(purpose, gateway).is_none())
                .await?;
        }

        Ok(RotationReport {
            effects,
            active: rotation.survey.keyring.active_key_id(purpose).to_string(),
            old: rotation
                .old_keys()
                .iter()
                .map(ToString::to_string)
                .collect(),
            steps: rotation.steps,
            missing: rotation.survey.missing,
        })
    }
}

impl Rotation<'_> {
    async fn run(&mut self, may_remove_at_once: bool) -> Result<(), KeyringRefusal> {
        let purpose = self.purpose;
        self.confirm(&Question::default()).await?;

        let first = self.next_step();
        match first {
            RotationStep::Use(id) => self.activate(id, may_remove_at_once).await?,
            RotationStep::Remove(_) => self.remove_old_keys().await?,
            RotationStep::Add | RotationStep::Wait { .. } => {}
        }

        if first == RotationStep::Add || self.request.new {
            let held = self.survey.keyring.ids(purpose).count();
            if held >= KEYS_MAX {
                let why = format!(
                    "the keyring already holds {held} {purpose} keys; run the command without \
                     `--new` to remove the old ones"
                );
                return Err(KeyringRefusal::Unfit(why));
            }

            let key = self.node.new_secret_key();
            let id = key.id();
            self.step(format!("added {purpose} key {id}"), |keyring| {
                keyring.add(purpose, key).map(drop)
            })
            .await?;
            self.activate(id, may_remove_at_once).await?;
        }

        if self.request.end_tokens {
            let author = self.author.clone();
            let ended = self
                .node
                .with_records(move |records| records.end_signing_keys(&author));
            let ended = ended.await??;
            self.node.send_records(&ended);
            self.steps
                .push(format!("token signing keys revoked: {}", ended.len()));
        }

        Ok(())
    }

    async fn activate(
        &mut self,
        id: KeyId,
        may_remove_at_once: bool,
    ) -> Result<(), KeyringRefusal> {
        let purpose = self.purpose;
        self.step(format!("activated {purpose} key {id}"), |keyring| {
            keyring.activate(purpose, id)
        })
        .await?;

        if may_remove_at_once {
            self.remove_old_keys().await
        } else {
            Ok(())
        }
    }

    fn next_step(&self) -> RotationStep {
        self.survey.keyring.next_step(self.purpose, &[])
    }

    fn old_keys(&self) -> Vec<KeyId> {
        self.survey.keyring.old_ids(self.purpose).collect()
    }

    /// A live member that does not confirm is never passed over, because it would refuse what the
    /// others make with the new key.
    async fn confirm(&mut self, question: &Question) -> Result<(), KeyringRefusal> {
        self.survey = self
            .node
            .until_confirmed(self.purpose, question, "")
            .await?;

        let missing = &self.survey.missing;
        let may_go_on =
            missing.is_empty() || self.request.accept_missing && !self.node.is_any_alive(missing);
        if may_go_on {
            Ok(())
        } else {
            Err(KeyringRefusal::Unconfirmed(missing.clone()))
        }
    }

    async fn step(
        &mut self,
        text: String,
        step: impl FnOnce(&mut Keyring) -> Result<(), KeyringError>,
    ) -> Result<(), KeyringRefusal> {
        let next =
            self.survey
                .keyring
                .after_step(self.purpose, self.node.world.wall_time(), step)?;
        let changed_at = next.changed_at(self.purpose);
        self.node.commit(&self.survey, next, &[])?;
        self.steps.push(text);
        self.confirm(&Question::default()).await?;

        if self.survey.keyring.changed_at(self.purpose) == changed_at {
            Ok(())
        } else {
            Err(KeyringRefusal::Concurrent)
        }
    }

    async fn remove_old_keys(&mut self) -> Result<(), KeyringRefusal> {
        let purpose = self.purpose;
        if let Some(queue) = &self.signed_queue
            && purpose == KeyPurpose::Hash
            && !self.request.drop_callers
        {
            return Err(KeyringRefusal::Unfit(format!(
                "queue `{queue}` may still hold messages signed with the old key; wait until the \
                 queue and its dead letters are empty, or pass `--drop-callers` to deliver them \
                 without caller identity"
            )));
        }

        for id in self.old_keys() {
            if purpose != KeyPurpose::Pepper || self.release_pepper(id).await? {
                self.step(format!("removed {purpose} key {id}"), |keyring| {
                    keyring.remove(purpose, id)
                })
                .await?;
            }
        }

        Ok(())
    }

    /// Returns whether nothing needs a pepper any more. A member that is cut off may still encrypt
    /// keys with it.
    async fn release_pepper(&mut self, id: KeyId) -> Result<bool, KeyringRefusal> {
        if !self.survey.missing.is_empty() {
            return Ok(false);
        }

        let rotated = self.node.pepper_rotated_at();
        let changed = self
            .node
            .with_records(move |records| records.release_pepper(id, rotated));
        self.node.send_records(&changed.await??);

        self.confirm(&Question {
            peppers: vec![id],
            ..Question::default()
        })
        .await?;

        Ok(self.survey.missing.is_empty())
    }
}
