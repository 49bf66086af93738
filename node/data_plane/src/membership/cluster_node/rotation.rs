//! Rotates a secret for the whole cluster. The members confirm each step before the next, and the
//! keyring itself says where to go on.

use super::{
    ClusterNode, KeyringRefusal,
    keyring_survey::{Question, Survey},
};
use crate::records::pepper_moves::describe_dependents;
use actors::credentials::api_keys::ApiKey;
use api::keyring::{RotationReport, RotationRequest};
use cluster::{
    keyring::{KEYS_MAX, KeyId, KeyPurpose, Keyring, KeyringError, RotationStep},
    replica::{RecordId, RecordKind},
};
use config::{GatewayConfig, QueueStore};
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
            dependents: describe_dependents(&rotation.dependents()),
            steps: rotation.steps,
            missing: rotation.survey.missing,
        })
    }
}

impl Rotation<'_> {
    async fn run(&mut self, may_remove_at_once: bool) -> Result<(), KeyringRefusal> {
        let purpose = self.purpose;
        self.confirm(&Question::default()).await?;
        self.drop_credentials().await?;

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
                     `--new` to see what still depends on the old ones"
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
            let keys = self
                .node
                .with_records(|records| records.unended(&[RecordKind::SIGNING_KEY]))
                .await?;
            self.end(
                RecordKind::SIGNING_KEY,
                keys.iter().map(|key| key.id).collect(),
                "token signing keys",
            )
            .await?;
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

    fn dependents(&self) -> Vec<Arc<ApiKey>> {
        self.node
            .keys
            .keys_needing(&self.old_keys(), self.node.world.wall_time())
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

    /// Returns whether nothing needs a pepper any more. A member that is cut off may still create
    /// keys with it.
    async fn release_pepper(&mut self, id: KeyId) -> Result<bool, KeyringRefusal> {
        if !self.survey.missing.is_empty() || self.dependents().iter().any(|key| key.pepper == id) {
            return Ok(false);
        }

        let rotated = self.node.pepper_rotated_at();
        self.node.send_records(
            &self
                .node
                .with_records(move |records| records.move_private_keys(&[id], rotated))
                .await?,
        );

        self.confirm(&Question {
            peppers: vec![id],
            ..Question::default()
        })
        .await?;

        Ok(self.survey.missing.is_empty())
    }

    async fn drop_credentials(&mut self) -> Result<(), KeyringRefusal> {
        let Some(seen) = self.request.drop_credentials else {
            return Ok(());
        };

        self.node.until_used_keys_have_moved().await;
        let ids: Vec<_> = self
            .dependents()
            .iter()
            .map(|key| key.id.record_id())
            .collect();

        if ids.len() as u64 != seen {
            let why = format!(
                "{} credentials depend on an old pepper, but `--drop-credentials` specifies \
                 {seen}; run the command without `--yes` to list them",
                ids.len()
            );
            return Err(KeyringRefusal::Unfit(why));
        }

        self.end(RecordKind::API_KEY, ids, "credentials").await
    }

    async fn end(
        &mut self,
        kind: RecordKind,
        ids: Vec<RecordId>,
        what: &str,
    ) -> Result<(), KeyringRefusal> {
        let author = self.author.clone();
        let ended = self
            .node
            .with_records(move |records| records.end_all(kind, ids, &author))
            .await?;
        let ended = ended.map_err(|error| KeyringRefusal::NotStored(error.to_string()))?;
        self.node.send_records(&ended);

        let count = ended.iter().filter(|record| record.kind == kind).count();
        self.steps.push(format!("{what} revoked: {count}"));
        Ok(())
    }
}

/// Returns what needs an old key and cannot be counted, so that the operator has to choose the time
/// of its removal.
fn use_of_old_key(purpose: KeyPurpose, gateway: &GatewayConfig) -> Option<&'static str> {
    let mut in_brokers = gateway
        .queues
        .iter()
        .filter(|queue| !matches!(queue.config.store, QueueStore::Disk { .. }));

    match purpose {
        KeyPurpose::Pepper
            if gateway
                .providers
                .iter()
                .any(|provider| provider.login().is_some()) =>
        {
            Some(
                "removing the old key will end browser sessions that have been idle since the \
                 rotation",
            )
        }
        KeyPurpose::Hash if in_brokers.any(|queue| queue.config.secrets.is_empty()) => Some(
            "once the old key is removed, messages signed with it that are still queued in a \
             broker will be treated as unsigned and lose their caller identity headers",
        ),
        _ => None,
    }
}

fn effects(
    purpose: KeyPurpose,
    request: &RotationRequest,
    keyring: &Keyring,
    gateway: &GatewayConfig,
) -> Vec<String> {
    let of_new_key: &[&str] = match purpose {
        _ if !request.new && matches!(keyring.next_step(purpose, &[]), RotationStep::Remove(_)) => {
            &[
                "only the old key from the last rotation will be removed; pass `--new` to also \
                 create a new key",
            ]
        }
        KeyPurpose::Hash => &[
            "rate limits and quotas will be reset",
            "all caches will be cleared",
            "callers with a sticky-session cookie may be routed to a different endpoint",
        ],
        KeyPurpose::Pepper => &[
            "API keys, client secrets and operator tokens will migrate to the new pepper on next \
             use; the old pepper is kept until no credential depends on it",
            "the admin API will no longer recognize earlier `Idempotency-Key` values",
        ],
        KeyPurpose::Token => &["all join tokens will be invalidated"],
    };

    let of_imports = (purpose == KeyPurpose::Pepper).then_some(
        "if you imported keys, re-run the import before the old pepper is removed, so that \
         their revocations and restrictions move to the new one",
    );
    let of_removal = use_of_old_key(purpose, gateway)
        .into_iter()
        .chain(of_imports)
        .map(String::from);

    let of_tokens = request.end_tokens.then(|| {
        "all tokens issued by `/auth` will be invalidated; clients must request new ones"
            .to_string()
    });
    let of_memory = gateway.node.state_dir.is_none().then(|| {
        "if no member has a `state_dir`, the new key will be lost when all members stop".to_string()
    });

    of_new_key
        .iter()
        .map(ToString::to_string)
        .chain(of_removal)
        .chain(of_tokens)
        .chain(of_memory)
        .collect()
}
