//! Decides what an import does to one API key, once its client is known.

use super::{
    super::{CLIENT_NUMBERS_MAX, ChangeError, client_record_id},
    KeyOwner, Planner,
    held_keys::{HeldKey, current_key, held_keys},
    sha256,
    terms::{imported_terms, override_warning},
};
use actors::credentials::{
    api_keys::ImportedApiKey,
    record_content::{
        API_KEY_PROOF_GROUP, API_KEY_TERMS_GROUP, ApiKeyProof, ApiKeyTerms, CLIENT_PROFILE_GROUP,
        ClientProfile, from_json, to_json,
    },
};
use api::clients::import::{KeyOutcome, KeyToImport};
use cluster::replica::{Record, RecordEdit, RecordId, RecordKind};
use config::unix_millis;
use std::sync::Arc;

/// What the node has of a key to import.
struct StoredKey<'k> {
    /// The key's id and hash under each pepper.
    known: &'k [ImportedApiKey],
    /// The id and hash under which it is to be stored.
    target: &'k ImportedApiKey,
    held: &'k [HeldKey],
    /// The record that decides about requests. `None` for a new key.
    current: Option<&'k HeldKey>,
}

impl StoredKey<'_> {
    fn target_record(&self) -> Option<&HeldKey> {
        let id = self.target.id.record_id();
        self.held.iter().find(|held| held.record.id == id)
    }

    fn other_records(&self) -> impl Iterator<Item = &HeldKey> {
        let id = self.target.id.record_id();
        self.held.iter().filter(move |held| held.record.id != id)
    }

    fn current_proof(&self) -> Option<&ApiKeyProof> {
        self.current?.proof.as_ref()
    }

    fn ids(&self) -> Vec<String> {
        let earlier = self.other_records().filter_map(HeldKey::id);
        std::iter::once(self.target.id.to_string())
            .chain(earlier)
            .collect()
    }

    /// Whether the key is not new, and has belonged to another client so far.
    fn moves_to(&self, owner: RecordId) -> bool {
        let has_other_owner = |proof: &ApiKeyProof| *proof.owner != *owner.to_string();
        self.current.is_some() && self.current_proof().is_none_or(has_other_owner)
    }

    /// `is_taken_over` says whether the target replaces another record.
    fn outcome(&self, terms: &ApiKeyTerms, owner: RecordId, is_taken_over: bool) -> KeyOutcome {
        let Some(HeldKey { terms: before, .. }) = self.current else {
            return KeyOutcome::Created;
        };
        let has_old_pepper = |proof: &ApiKeyProof| *proof.pepper != self.target.pepper.to_string();

        if before.disabled && !terms.disabled {
            KeyOutcome::Enabled
        } else if terms.disabled && !before.disabled {
            KeyOutcome::Blocked
        } else if terms != before || self.moves_to(owner) {
            KeyOutcome::Changed
        } else if is_taken_over || self.current_proof().is_some_and(has_old_pepper) {
            KeyOutcome::Renewed
        } else {
            KeyOutcome::Unchanged
        }
    }
}

impl Planner<'_> {
    /// Adds the edits for a key, and returns what they do to it and its ids.
    pub(super) fn plan_key(
        &mut self,
        key: KeyToImport,
        owner: &KeyOwner,
        edits: &mut Vec<RecordEdit>,
        detail: &mut Option<String>,
    ) -> Result<(KeyOutcome, Vec<String>), ChangeError> {
        let known = self.records.keys.imported_key(&sha256(&key.sha256)?);
        let (target, held) = held_keys(self.records, &known)?;
        self.check_source(&held)?;

        let stored = StoredKey {
            known: &known,
            target,
            held: &held,
            current: current_key(self.records, &held, unix_millis(self.wall)),
        };
        let is_revoked = self.carry_over_withdrawal(&key, &stored, owner, edits);

        let outcome = match owner {
            KeyOwner::Client(owner) if !is_revoked => {
                let client = key.client.as_str().into();
                match self.new_terms(key, &stored, *owner, detail)? {
                    Some(terms) => self.store(&stored, client, *owner, &terms, edits),
                    None => KeyOutcome::Revoked,
                }
            }
            _ => KeyOutcome::Revoked,
        };

        Ok((outcome, stored.ids()))
    }

    fn check_source(&self, held: &[HeldKey]) -> Result<(), ChangeError> {
        let mut sources = held
            .iter()
            .filter_map(|held| held.proof.as_ref())
            .map(|proof| proof.source.as_deref());
        let Some(other) = sources.find(|source| *source != Some(&*self.source)) else {
            return Ok(());
        };

        let other = other.unwrap_or("unknown");
        Err(ChangeError::Invalid(format!(
            "key was already imported from source `{other}`; remove it from one of the two sources"
        )))
    }

    /// Adds the edits after which an operator's decision about a key no longer needs an old pepper.
    /// Returns whether the key is revoked.
    fn carry_over_withdrawal(
        &self,
        key: &KeyToImport,
        stored: &StoredKey<'_>,
        owner: &KeyOwner,
        edits: &mut Vec<RecordEdit>,
    ) -> bool {
        let is_ended = |held: &HeldKey| held.record.end.is_some();
        let is_revoked = stored.held.iter().any(is_ended);
        let is_rotated = stored.current.is_some_and(HeldKey::is_rotated);
        let may_lose_decision = stored.held.iter().any(|it| self.may_lose_decision(it, key));
        let may_be_revoked = matches!(owner, KeyOwner::Revoked) && self.lost.concern(&key.client);

        let is_decided = is_revoked || is_rotated || may_lose_decision || may_be_revoked;
        if is_decided || self.records.is_withdrawn(stored.known) {
            let client = key.client.as_str().into();
            edits.extend(
                self.records
                    .renew_withdrawal(stored.known, &client, self.author),
            );
            if stored.held.is_empty() {
                return true;
            }
        }

        if is_revoked && !stored.target_record().is_some_and(is_ended) {
            let id = stored.target.id.record_id();
            edits.push(RecordEdit {
                end: true,
                ..self.edit(id, RecordKind::API_KEY, Vec::new())
            });
        }

        is_revoked
    }

    /// Returns the terms that the import gives a key. `None` if its previous client was revoked.
    fn new_terms(
        &mut self,
        key: KeyToImport,
        stored: &StoredKey<'_>,
        owner: RecordId,
        detail: &mut Option<String>,
    ) -> Result<Option<ApiKeyTerms>, ChangeError> {
        let (client, wanted_expiry) = (key.client.clone(), key.expires);
        let (before, doubt) = match stored.current {
            Some(current) => (current.terms.clone(), None),
            None => (ApiKeyTerms::default(), self.lost.doubt_about(&key)),
        };

        let mut terms = imported_terms(key, before)?;
        if detail.is_none() {
            *detail = override_warning(&terms, wanted_expiry, &client);
        }
        if let Some(doubt) = doubt {
            (terms.disabled, terms.missing) = (true, false);
            *detail = Some(doubt.warning(&client));
        }

        // A new name at the source must not undo what an operator has done to the client.
        if stored.moves_to(owner)
            && let Some(proof) = stored.current_proof()
            && let Some(left) = self.client_record(proof)
        {
            if left.end.is_some() {
                return Ok(None);
            }

            let profile: ClientProfile =
                from_json(left.content(CLIENT_PROFILE_GROUP)).unwrap_or_default();
            if profile.disabled {
                (terms.disabled, terms.missing) = (true, false);
                *detail = Some(format!(
                    "disabled a key that was moved to client `{client}`, because its previous \
                     client `{}` is disabled",
                    profile.name
                ));
            }
        }

        Ok(Some(terms))
    }

    /// Adds the edits that store a key under its target id, and retire its other records.
    fn store(
        &mut self,
        stored: &StoredKey<'_>,
        client: Arc<str>,
        owner: RecordId,
        terms: &ApiKeyTerms,
        edits: &mut Vec<RecordEdit>,
    ) -> KeyOutcome {
        let (now, current, id) = (unix_millis(self.wall), stored.current, stored.target.id);
        let is_current = |held: &HeldKey| current.is_some_and(|it| it.record.id == held.record.id);
        let replaced: Vec<_> = stored
            .other_records()
            .filter(|held| is_current(held) || held.is_in_use(self.records, now))
            .collect();
        let is_taken_over =
            !replaced.is_empty() || current.is_some_and(|it| it.has_outdated_new_id(self.records));

        let outcome = stored.outcome(terms, owner, is_taken_over);
        if outcome == KeyOutcome::Unchanged {
            return outcome;
        }
        if current.is_none() || is_taken_over {
            self.with_new_ids.insert(client.clone());
        }

        let mut proof = self.proof(stored, client, owner);
        if is_taken_over {
            proof.new_id = None;
        }

        let groups = vec![
            (API_KEY_PROOF_GROUP, to_json(&proof)),
            (API_KEY_TERMS_GROUP, to_json(terms)),
        ];
        edits.push(self.edit(id.record_id(), RecordKind::API_KEY, groups));
        for old in replaced {
            let groups = old.replaced_by(id, now);
            edits.push(self.edit(old.record.id, RecordKind::API_KEY, groups));
        }

        outcome
    }

    /// Builds the data that verifies a key under its target id.
    fn proof(&self, stored: &StoredKey<'_>, client: Arc<str>, owner: RecordId) -> ApiKeyProof {
        let source = self.source.clone();
        let new = stored.target.to_proof(source, client, owner, self.wall);

        match stored.target_record().and_then(|held| held.proof.clone()) {
            Some(before) => ApiKeyProof {
                client: new.client,
                owner: new.owner,
                pepper: new.pepper,
                hash: new.hash,
                ..before
            },
            None => ApiKeyProof {
                made: stored.current_proof().map_or(new.made, |proof| proof.made),
                ..new
            },
        }
    }

    /// Whether a key that expires has an expiry or a restriction that the import would not give it
    /// again once its record is removed.
    fn may_lose_decision(&self, held: &HeldKey, wanted: &KeyToImport) -> bool {
        let Some(expires) = held.terms.expires else {
            return false;
        };

        // An earlier note of the key may have gone with its pepper.
        let is_at_risk = expires <= unix_millis(self.wall) || self.lost.concern(&wanted.client);

        is_at_risk && (wanted.expires.is_none() || self.records.is_restricted(held.record.id))
    }

    /// The replicated record of the client that an API key belongs to.
    fn client_record(&self, proof: &ApiKeyProof) -> Option<Record> {
        self.records.with_replica(|replica| {
            let mut of_name = (0..CLIENT_NUMBERS_MAX)
                .map_while(|number| replica.get(client_record_id(&proof.client, number)));
            of_name.find(|record| record.id.to_string() == *proof.owner)
        })
    }
}
