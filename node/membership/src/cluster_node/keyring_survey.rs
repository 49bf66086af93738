//! Asks all members about their keyrings, for the commands that change them. The answers contain no
//! secrets.

use super::{
    ClusterNode,
    peer_call::{Answer, Callee, Declined, Json, PeerCall, escaped_json, parse_escaped_json},
};
use api::SilentMember;
use cluster::{
    keyring::{KeyId, KeyPurpose, Keyring, KeyringError, SecretKey},
    lock,
    member::{Member, MemberLiveness},
    offload,
    peers::AskRequest,
    store::{NodeRole, RegionAuthority},
};
use futures_util::future::join_all;
use records::{RecordWriteError, ReplicatedRecords};
use serde::{Deserialize, Serialize};
use std::{fmt, sync::Arc, time::Duration};
use strum::VariantArray;

const ASKED_AT_ONCE: usize = 32;

/// How long members have to confirm a step, and how often they are asked.
pub(super) const CONFIRMED_WITHIN: Duration = Duration::from_secs(20);
pub(super) const ASK_AGAIN: Duration = Duration::from_millis(200);

/// A longer keyring does not fit into a request to a peer.
const KEYRING_MAX: usize = 14_000;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Question {
    /// Asks whether a record needs one of these peppers.
    pub(super) peppers: Vec<KeyId>,
    /// Asks for the last known roles of these nodes.
    pub(super) nodes: Vec<Arc<str>>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct MemberKeyring {
    history: u64,
    /// For each purpose, the active key and then all keys.
    keys: Vec<Vec<KeyId>>,
    is_stored: bool,
    needs_peppers: bool,
    pub(super) role: NodeRole,
    pub(super) remembered: Vec<NodeRole>,
}

impl PeerCall for Question {
    const PATH: &'static str = "/keyring-state";

    type Reply = Json<MemberKeyring>;

    fn query(&self) -> String {
        escaped_json(self)
    }

    fn parse(ask: &AskRequest) -> Option<Self> {
        parse_escaped_json(ask)
    }

    async fn answer(self, at: Callee<'_>) -> Answer<Self> {
        let state = at.node.answer_survey(&self).await;
        state.map(Json).ok_or(Declined::Unknown)
    }
}

pub(super) struct Survey {
    /// This node's keyring when the members were asked.
    pub(super) keyring: Keyring,
    /// Also this node.
    pub(super) answers: Vec<(Arc<str>, MemberKeyring)>,
    pub(super) missing: Vec<SilentMember>,
}

/// Why a rotation or a lock-out does not begin or go on.
#[derive(Debug)]
pub enum KeyringRefusal {
    NoCertificate,
    Unconfirmed(Vec<SilentMember>),
    Concurrent,
    TooLong,
    /// The request does not fit the state of the cluster. The text says what would.
    Unfit(String),
    NotStored(String),
    /// The cluster has no lookup key yet, and this member keeps it from making one.
    AwaitsMember(Arc<str>),
}

impl ClusterNode {
    async fn answer_survey(&self, question: &Question) -> Option<MemberKeyring> {
        let (keyring, peppers) = (self.keyring()?, question.peppers.clone());
        let needs_peppers = !peppers.is_empty()
            && self
                .with_records(move |records| {
                    peppers.iter().any(|id| records.needs_pepper(*id)) || records.has_unwritten()
                })
                .await
                .ok()?;

        Some(MemberKeyring {
            history: keyring.history_digest(),
            keys: KeyPurpose::VARIANTS
                .iter()
                .map(|&purpose| key_ids(&keyring, purpose))
                .collect(),
            is_stored: self.store.is_keyring_stored(),
            needs_peppers,
            role: self.own_role()?,
            remembered: question
                .nodes
                .iter()
                .filter_map(|name| lock(&self.secrets.roles).get(name).cloned())
                .collect(),
        })
    }

    /// Whether a change of the secrets waits for another member. Pods without volumes are not missed
    /// once they have stopped.
    pub(super) fn must_confirm(&self, member: &Member, keyring: &Keyring) -> bool {
        member.name != *self.node_name()
            && (member.liveness != MemberLiveness::Left || !self.is_state_temporary)
            && !keyring.lock_outs().names.contains(&member.name)
    }

    /// Asks all members but `except` once.
    pub(super) async fn survey(
        &self,
        question: &Question,
        except: &str,
    ) -> Result<Survey, KeyringRefusal> {
        let (keyring, own) = self
            .keyring()
            .zip(self.answer_survey(question).await)
            .ok_or(KeyringRefusal::NoCertificate)?;

        let view = self.operator_view();
        let (alive, gone): (Vec<_>, Vec<_>) = view
            .members
            .values()
            .filter(|member| *member.name != *except && self.must_confirm(member, &keyring))
            .partition(|member| member.is_alive());

        let missing = gone
            .iter()
            .map(|member| SilentMember {
                name: member.name.to_string(),
                why: "member is down or unreachable".into(),
            })
            .collect();
        let mut survey = Survey {
            keyring,
            answers: vec![(view.me.clone(), own)],
            missing,
        };

        for some in alive.chunks(ASKED_AT_ONCE) {
            let calls = some.iter().map(|member| self.call(&member.name, question));
            for (member, reply) in some.iter().zip(join_all(calls).await) {
                match reply {
                    Ok(Json(state)) => survey.answers.push((member.name.clone(), state)),
                    Err(error) => survey.missing.push(SilentMember {
                        name: member.name.to_string(),
                        why: error.into(),
                    }),
                }
            }
        }

        Ok(survey)
    }

    /// Waits until the live members have stored this node's keys for a purpose. Those that have not
    /// are among the missing.
    pub(super) async fn until_confirmed(
        &self,
        purpose: KeyPurpose,
        question: &Question,
        except: &str,
    ) -> Result<Survey, KeyringRefusal> {
        let deadline = self.world.now() + CONFIRMED_WITHIN + self.extra_answer_time;
        loop {
            let mut survey = self.survey(question, except).await?;
            survey.answers.retain(|(name, state)| {
                let objection = state.objection(&survey.keyring, purpose);
                survey.missing.extend(objection.map(|why| SilentMember {
                    name: name.to_string(),
                    why: why.into(),
                }));
                objection.is_none()
            });

            if !self.is_any_alive(&survey.missing) || self.world.now() >= deadline {
                return Ok(survey);
            }
            tokio::time::sleep(ASK_AGAIN).await;
        }
    }

    pub(super) fn is_any_alive(&self, members: &[SilentMember]) -> bool {
        let view = self.operator_view();
        members.iter().any(|member| {
            view.members
                .get(&*member.name)
                .is_some_and(Member::is_alive)
        })
    }

    /// Changes the keyring for the whole cluster, unless it has changed since the survey.
    pub(super) fn commit(
        &self,
        survey: &Survey,
        next: Keyring,
        authorities: &[RegionAuthority],
    ) -> Result<(), KeyringRefusal> {
        if next.lock_outs() != survey.keyring.lock_outs()
            && next.reveal().reveal().len() > KEYRING_MAX
        {
            return Err(KeyringRefusal::TooLong);
        }

        let change = |ours: Option<&Keyring>| {
            (ours == Some(&survey.keyring)).then(|| {
                // Together, so that no node gets a new CA with an old join token.
                self.store.hold_keyring_with(&next, authorities);
                next
            })
        };

        if self.replace_keyring(change) {
            Ok(())
        } else {
            Err(KeyringRefusal::Concurrent)
        }
    }

    /// Fails at a node whose changes the cluster would not get, or that may lack records.
    pub(super) fn require_membership(&self) -> Result<(), KeyringRefusal> {
        if self.first_sync.is_pending()
            || self
                .environment()
                .is_none_or(|environment| environment.status.is_refused())
        {
            return Err(KeyringRefusal::Unfit(
                "this node has not finished its initial sync, or the cluster rejected it (see \
                 `shoal status`); run the command on another member"
                    .into(),
            ));
        }

        Ok(())
    }

    pub(super) fn new_secret_key(&self) -> SecretKey {
        let words = [(); 4].map(|()| self.world.random_u64().to_le_bytes());
        SecretKey::new(std::array::from_fn(|at| words.as_flattened()[at]))
    }

    pub(super) async fn with_records<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ReplicatedRecords) -> T + Send + 'static,
    ) -> Result<T, KeyringRefusal> {
        let records = self
            .environment()
            .ok_or(KeyringRefusal::NoCertificate)?
            .records
            .clone();
        Ok(offload(&*self.world, move || work(&records)).await)
    }
}

fn key_ids(keyring: &Keyring, purpose: KeyPurpose) -> Vec<KeyId> {
    std::iter::once(keyring.active_key_id(purpose))
        .chain(keyring.ids(purpose))
        .collect()
}

impl MemberKeyring {
    fn objection(&self, ours: &Keyring, purpose: KeyPurpose) -> Option<&'static str> {
        let has_other_keys = self.keys.get(purpose as usize) != Some(&key_ids(ours, purpose));
        let objections = [
            (
                self.history != ours.history_digest(),
                "change not received yet",
            ),
            (
                has_other_keys,
                "the member's keys were changed manually; make sure `shoal keyring list` matches \
                 on all nodes",
            ),
            (!self.is_stored, "the member cannot save its keyring"),
            (
                self.needs_peppers,
                "the member still stores records that need the old pepper",
            ),
            (
                ours.lock_outs()
                    .replacement_for(&self.role.certificate)
                    .is_some(),
                "the member has no certificate from the new CA yet",
            ),
        ];

        objections
            .into_iter()
            .find_map(|(holds, why)| holds.then_some(why))
    }
}

impl From<KeyringError> for KeyringRefusal {
    fn from(error: KeyringError) -> Self {
        Self::Unfit(error.to_string())
    }
}

impl From<RecordWriteError> for KeyringRefusal {
    fn from(error: RecordWriteError) -> Self {
        Self::NotStored(error.to_string())
    }
}

impl fmt::Display for KeyringRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoCertificate => f.write_str(
                "this node has no certificate: it has not joined a cluster yet or is running with \
                 `--insecure-dev`",
            ),
            Self::Unconfirmed(members) => {
                for SilentMember { name, why } in members {
                    write!(f, "{name} did not confirm ({why}); ")?;
                }

                f.write_str(
                    "re-run the command to continue; pass `--accept-missing` to skip members that \
                     are down, or remove them with `shoal force-leave`",
                )
            }
            Self::Concurrent => f.write_str(
                "the keyring was modified concurrently by another command; re-run this command",
            ),
            Self::TooLong => write!(
                f,
                "too many lock-outs: the keyring would exceed its limit of {KEYRING_MAX} bytes; to \
                 exclude the node, create a new cluster without it"
            ),
            Self::AwaitsMember(member) => write!(
                f,
                "imports and rotations of the pepper wait until all members have been up at once \
                 with shoal 0.7 or later, and `{member}` is down or runs an earlier release; start \
                 or upgrade it, or run `shoal force-leave {member}` if it is gone for good"
            ),
            Self::Unfit(why) | Self::NotStored(why) => f.write_str(why),
        }
    }
}
