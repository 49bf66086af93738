//! The API keys that callers manage themselves. An account is a client whose name is a hash of an
//! issuer and a subject, so every node derives the same one, and no caller can choose it.

use super::{
    AppliedChange, ChangeContext, ChangeError, OVERLAP, changes, client_for, find_client, find_key,
    first, key_changes::retirement, key_report, revoke_key, store_key,
};
use crate::ReplicatedRecords;
use actors::credentials::{
    accounts,
    api_keys::{ApiKey, ApiKeyId, ApiKeyPurpose},
    claims::Claims,
    record_content::{
        API_KEY_PROOF_GROUP, ApiKeyProof, ApiKeyTerms, CLIENT_PROFILE_GROUP, ClientProfile,
        from_json, to_json,
    },
};
use api::clients::keys::{ApiKeyReport, CreatedApiKey};

use cluster::member::ClusterView;
use config::{ACCOUNT_NAME_CLAIMS, AccountPolicy, TokenIssuer, entra_tenant, unix_millis};
use std::sync::Arc;

/// The most keys that one account gets within a day, because the record of a revoked key is kept
/// for long.
const NEW_KEYS_MAX: usize = 20;
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// The share of the room for records beyond which accounts get no keys. The rest is for operators.
const FILL_MAX: f64 = 0.5;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AccountRefusal {
    NoSubject,
    /// The account's client is disabled or revoked.
    Closed,
    NoPage,
    BadBody,
    /// The key does not exist, or is another client's.
    NoKey,
    NotRotatable,
    /// The form was sent before, or is from a page that shows other keys.
    OutdatedForm,
    TooManyKeys,
    TooManyChanges,
    NotStored,
}

#[derive(Clone)]
pub struct Account {
    pub client: Arc<str>,
    /// How people know the owner. It decides nothing.
    pub owner: String,
    subject: String,
    issuer: String,
}

pub enum AccountChange {
    Create {
        name: String,
        /// How many current keys the account had when its page showed the form.
        had: Option<usize>,
    },
    Rotate {
        id: String,
    },
    Revoke {
        id: String,
    },
}

impl From<ChangeError> for AccountRefusal {
    fn from(_: ChangeError) -> Self {
        Self::NotStored
    }
}

impl Account {
    /// Returns the account of a caller whose claims a provider for `issuer` has verified.
    pub fn new(issuer: &TokenIssuer, claims: &Claims) -> Option<Self> {
        let issuer = match issuer {
            TokenIssuer::Any => return None,
            TokenIssuer::Exact(issuer) => issuer.to_string(),
            TokenIssuer::Entra(entra) => format!(
                "https://{}/{}/v2.0",
                entra.cloud.authority(),
                claims.text("tid")?
            ),
        };

        // Entra ID gives a person another `sub` in each application.
        let subject = claims.text(if entra_tenant(&issuer).is_some() {
            "oid"
        } else {
            "sub"
        })?;

        let client = accounts::client_name(&issuer, &subject);
        let line = |text: &str| {
            text.chars()
                .filter(|it| !it.is_control())
                .take(200)
                .collect()
        };

        let owner = ACCOUNT_NAME_CLAIMS
            .iter()
            .find_map(|name| claims.text(name));

        Some(Self {
            client,
            owner: line(owner.as_ref().unwrap_or(&subject)),
            subject: line(&subject),
            issuer,
        })
    }

    /// Returns the account's keys, the newest first. Blocks.
    pub fn keys(
        &self,
        records: &ReplicatedRecords,
    ) -> Result<Vec<(Arc<ApiKey>, ApiKeyReport)>, AccountRefusal> {
        if records.keys.lacks_records() {
            return Err(AccountRefusal::NotStored);
        }

        if records
            .with_replica(|replica| find_client(replica, &self.client))
            .is_none()
        {
            return Ok(Vec::new());
        }

        let (_, client) = records
            .keys
            .client_named(&self.client)
            .filter(|(_, client)| client.is_active())
            .ok_or(AccountRefusal::Closed)?;

        let own = records.keys.keys_of_client(&self.client).into_iter();
        let own = own.filter(|key| {
            key.purpose == ApiKeyPurpose::Caller && Arc::ptr_eq(&key.client, &client)
        });
        let mut keys: Vec<_> = own
            .filter_map(|key| {
                Some((
                    key.clone(),
                    key_report(records, &find_key(records, key.id.as_str(), false)?)?,
                ))
            })
            .collect();
        keys.sort_by(|(_, one), (_, other)| {
            (&other.created_at, &other.id).cmp(&(&one.created_at, &one.id))
        });

        Ok(keys)
    }

    /// Blocks.
    pub fn change(
        &self,
        records: &ReplicatedRecords,
        policy: &AccountPolicy,
        change: &AccountChange,
        cluster: Option<&ClusterView>,
    ) -> Result<AppliedChange<CreatedApiKey>, AccountRefusal> {
        if !matches!(change, AccountChange::Revoke { .. }) {
            records.check_storage(cluster).map_err(ChangeError::from)?;
        }
        records.check_disk().map_err(ChangeError::from)?;
        let _lock = records.lock_changes();
        let context = &ChangeContext {
            author: &self.client,
            is_admin: false,
            idempotency_key: None,
            expected_state: None,
        };

        let (keys, wall) = (self.keys(records)?, records.wall());
        let own = |id: &str| {
            keys.iter()
                .find(|(key, _)| key.id.as_str() == id)
                .ok_or(AccountRefusal::NoKey)
        };

        let current = keys.iter().filter(|key| is_current(key)).count();
        let mut edits = Vec::new();
        let terms = match change {
            AccountChange::Revoke { id } => {
                own(id)?;
                let AppliedChange {
                    record,
                    reply,
                    changed,
                    changes,
                } = revoke_key(records, id, context)?;

                let reply = CreatedApiKey {
                    api_key: reply.api_key,
                    ..CreatedApiKey::default()
                };
                return Ok(AppliedChange {
                    record,
                    reply,
                    changed,
                    changes,
                });
            }
            AccountChange::Create { had: Some(had), .. } if *had != current => {
                return Err(AccountRefusal::OutdatedForm);
            }
            AccountChange::Create { .. } if current >= policy.keys as usize => {
                return Err(AccountRefusal::TooManyKeys);
            }
            AccountChange::Create { name, .. } => ApiKeyTerms {
                name: changes::text("name", name.clone(), 64)
                    .ok()
                    .ok_or(AccountRefusal::BadBody)?,
                ..ApiKeyTerms::default()
            },
            AccountChange::Rotate { id } => {
                let (old, _) = Some(own(id)?)
                    .filter(|key| is_current(key))
                    .ok_or(AccountRefusal::NotRotatable)?;
                let record = find_key(records, id, false).ok_or(AccountRefusal::NoKey)?;
                edits.push(retirement(&record, unix_millis(wall + OVERLAP), context));

                // A plan that an operator has granted to the old key ends with it.
                ApiKeyTerms {
                    plan: None,
                    ..ApiKeyTerms::clone(&old.terms)
                }
            }
        };

        let proofs = keys.iter().filter_map(|(key, _)| {
            from_json::<ApiKeyProof>(
                find_key(records, key.id.as_str(), false)?.content(API_KEY_PROOF_GROUP),
            )
        });
        if proofs
            .filter(|proof| proof.created_at + DAY_MS > unix_millis(wall))
            .count()
            >= NEW_KEYS_MAX
        {
            return Err(AccountRefusal::TooManyChanges);
        }

        if records.fill() >= FILL_MAX {
            return Err(AccountRefusal::NotStored);
        }

        let (new_client, owner) = client_for(records, &self.client, context)?;
        if let Some(mut edit) = new_client {
            edit.groups = vec![(CLIENT_PROFILE_GROUP, to_json(&self.profile(policy)))];
            edits.push(edit);
        }

        let id = ApiKeyId::new(u128::from_be_bytes(records.random_bits()));
        let generated = records
            .keys
            .generate("live", id, &records.random_bits())
            .ok_or(AccountRefusal::NotStored)?;

        let terms = ApiKeyTerms {
            scopes: policy.scopes.clone(),
            expires: Some(unix_millis(wall + policy.expires)),
            ..terms
        };
        edits.push(first(
            &generated,
            &generated.to_proof(self.client.clone(), owner, "live".into(), wall),
            &terms,
            &self.client,
        ));

        Ok(store_key(records, edits, &generated)?)
    }

    fn profile(&self, policy: &AccountPolicy) -> ClientProfile {
        ClientProfile {
            name: self.client.clone(),
            note: format!("{} at {}", self.owner, self.issuer).into(),
            reference: Some(self.subject.as_str().into()),
            is_reference_allowed: policy.client_ref,
            is_reference_of_owner: true,
            plan: policy.plan.clone(),
            ..ClientProfile::default()
        }
    }
}

/// Whether a key is valid, and has not been replaced.
pub fn is_current((key, report): &(Arc<ApiKey>, ApiKeyReport)) -> bool {
    report.state == "active" && key.terms.retires.is_none()
}
