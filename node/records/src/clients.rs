//! Admin commands for clients and their API keys. Each command is translated into edits of
//! replicated records, or fails with an error.
//!
//! A client is identified by its name, so if two nodes create the same client during a network
//! partition, the result is one client. The id of an API key is random, or derived from the
//! command's `Idempotency-Key`, so that a retried command creates only one key.

pub mod accounts;
mod changes;
mod holds;
pub mod import;
mod key_changes;
mod public_keys;
mod reports;
mod secrets;
mod sessions;
#[cfg(test)]
mod tests;
mod tokens;
pub mod users;
mod verify;

pub use self::{
    key_changes::{change_key, revoke_key, rotate},
    public_keys::{remove_public_keys, set_public_keys},
    reports::{client_report, conflicts, format_date, key_report, record_json, user_report},
    secrets::renew_secret,
    sessions::sign_in,
    tokens::{CONFINED_SCOPE, create_token, revoke_token, tokens},
    verify::verify_key,
};

use self::changes::{NOTE_MAX, list, name, reference, scope, text};
use crate::{RecordWriteError, ReplicatedRecords, audit::AuditChanges};
use actors::credentials::{
    api_keys::{
        ApiKeyId, CLIENT_NUMBERS_MAX, ENV_MAX, GeneratedApiKey, OPERATOR_ENV, client_record_id,
    },
    record_content::{
        API_KEY_PROOF_GROUP, API_KEY_TERMS_GROUP, ApiKeyProof, ApiKeyTerms, CLIENT_PROFILE_GROUP,
        ClientProfile, USER_PASSWORD_GROUP, USER_TERMS_GROUP, UserPassword, UserTerms, from_json,
        to_json,
    },
};
use api::clients::{
    ChangedClient, ClientChange, RecordChangeNotes,
    keys::{ChangedApiKey, CreatedApiKey, NewApiKey},
};
use bytes::Bytes;
use cluster::replica::{Record, RecordEdit, RecordId, RecordKind, Replica};
use serde::Serialize;
use serde_json::json;
use std::{sync::Arc, time::Duration};

/// The JSON members of clients, users and keys whose old and new values are recorded in the audit
/// log.
const AUDITED: [&str; 15] = [
    "client",
    "name",
    "state",
    "plan",
    "ref",
    "attributes",
    "public_keys",
    "scopes",
    "roles",
    "admin_roles",
    "password_set",
    "networks",
    "methods",
    "expires",
    "env",
];

/// How long a rotated key stays valid beside its replacement, by default.
pub const OVERLAP: Duration = Duration::from_secs(24 * 60 * 60);

/// Name in the audit log for another node that forwards a request of an operator.
pub const PEER: &str = "peer";

/// Returns the record of the client with this name. If all clients of that name were revoked,
/// returns the most recent of them.
pub fn find_client(replica: &Replica, name: &str) -> Option<Record> {
    let numbered =
        (0..CLIENT_NUMBERS_MAX).map_while(|number| replica.get(client_record_id(name, number)));
    let mut last = None;
    for record in numbered {
        let over = record.end.is_some();
        last = Some(record);
        if !over {
            break;
        }
    }

    last
}

/// Whether the record is an API key of a client, and matches the `client` and the import `source`
/// where these are given. Tokens of operators belong to no client.
pub fn belongs_to(record: &Record, client: Option<&str>, source: Option<&str>) -> bool {
    let is_theirs = |proof: ApiKeyProof| {
        *proof.env != *OPERATOR_ENV
            && client.is_none_or(|client| *proof.client == *client)
            && source.is_none_or(|source| proof.source.as_deref() == Some(source))
    };
    from_json(record.content(API_KEY_PROOF_GROUP)).is_some_and(is_theirs)
}

/// Why an admin command was refused.
#[derive(Debug)]
pub enum ChangeError {
    /// The admin command's input is invalid. The message says what is wrong, and what would be
    /// valid.
    Invalid(String),
    NoClient(String),
    NoUser(String),
    NoApiKey(String),
    /// The key or client was revoked, which is final.
    Revoked(String),
    /// A different command has used the same `Idempotency-Key`.
    IdempotencyKeyReused,
    /// The record has changed since the caller read it.
    PreconditionFailed,
    /// The named operator lacks the role `admin`, which the change requires.
    NotAdmin(Arc<str>),
    NotWritten(RecordWriteError),
}

impl From<RecordWriteError> for ChangeError {
    fn from(why: RecordWriteError) -> Self {
        Self::NotWritten(why)
    }
}

/// The result of a successful admin command: the record that it concerns, the reply for the
/// operator, and what has changed.
pub struct AppliedChange<T> {
    pub record: Record,
    pub reply: T,
    /// All records that were changed, for replication to other nodes.
    pub changed: Vec<Record>,
    /// Old and new values for the audit log.
    pub changes: Option<AuditChanges>,
}

/// Checks the precondition of an admin command. It gets the bytes from which the record's entity
/// tag is made, and returns whether they match.
pub type StateCheck<'a> = dyn Fn(&[u8]) -> bool + 'a;

/// The operator who gave an admin command, and the command's preconditions.
pub struct ChangeContext<'a> {
    pub author: &'a Arc<str>,
    /// Whether the author has the role `admin`.
    pub is_admin: bool,
    /// The `Idempotency-Key`, which identifies a repeated command.
    pub idempotency_key: Option<&'a str>,
    /// The command's precondition: a check that the record's current state has to pass.
    pub expected_state: Option<&'a StateCheck<'a>>,
}

/// Creates a key, and its client if there is none.
pub fn make(
    records: &ReplicatedRecords,
    command: NewApiKey,
    body: &[u8],
    context: &ChangeContext<'_>,
) -> Result<AppliedChange<CreatedApiKey>, ChangeError> {
    let wall = records.wall();
    let client: Arc<str> = name("client", &command.client)?.into();
    let env = command.env.clone().unwrap_or_else(|| "live".into());
    let plain = (1..=ENV_MAX).contains(&env.len())
        && env
            .bytes()
            .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());

    if !plain || env == OPERATOR_ENV {
        return Err(ChangeError::Invalid(format!(
            "`env` must be 1 to {ENV_MAX} lowercase letters or digits, such as \"live\" or \
             \"test\", and must not be `{OPERATOR_ENV}`"
        )));
    }

    let terms = changes::changed_terms(command.into_change(), ApiKeyTerms::default(), wall)?;
    let (id, command_hash) = new_key_id(records, body, context)?;
    if let Some(before) = created_before(records, id, command_hash.as_ref())? {
        return Ok(before);
    }

    let (client_edit, owner) = client_for(records, &client, context)?;
    let generated = records
        .keys
        .generate(&env, id, &records.random_bits())
        .ok_or_else(unready)?;

    let proof = ApiKeyProof {
        command_hash,
        ..generated.to_proof(client, owner, env.into(), wall)
    };
    let edits = client_edit
        .into_iter()
        .chain([first(&generated, &proof, &terms, context.author)])
        .collect();

    store_key(records, edits, &generated)
}

/// Returns the id of a new API key, which is random or derived from the `Idempotency-Key`. In the
/// second case it also returns a hash of `command`, which detects a different command that reuses
/// the `Idempotency-Key`.
fn new_key_id(
    records: &ReplicatedRecords,
    command: &[u8],
    context: &ChangeContext<'_>,
) -> Result<(ApiKeyId, Option<Arc<str>>), ChangeError> {
    let Some(idempotency_key) = context.idempotency_key else {
        return Ok((
            ApiKeyId::new(u128::from_be_bytes(records.random_bits())),
            None,
        ));
    };

    // Different operators may use the same `Idempotency-Key`.
    let hashes = records
        .keys
        .keyed_hash(format!("{} {idempotency_key}", context.author).as_bytes())
        .zip(records.keys.keyed_hash(command));
    let (id, command_hash) = hashes.ok_or_else(unready)?;
    Ok((
        ApiKeyId::new(id),
        Some(format!("{command_hash:032x}").into()),
    ))
}

/// If the command to create this API key has run before, returns its result again, without the
/// key's secret. Fails if `command_hash`, the hash of the command, differs from the stored one.
fn created_before(
    records: &ReplicatedRecords,
    id: ApiKeyId,
    command_hash: Option<&Arc<str>>,
) -> Result<Option<AppliedChange<CreatedApiKey>>, ChangeError> {
    let Some(before) = records.with_replica(|replica| replica.get(id.record_id())) else {
        return Ok(None);
    };
    let proof: Option<ApiKeyProof> = from_json(before.content(API_KEY_PROOF_GROUP));
    if command_hash.is_none() || proof.and_then(|proof| proof.command_hash).as_ref() != command_hash
    {
        return Err(ChangeError::IdempotencyKeyReused);
    }
    unchanged(before, |record| created_key(records, record)).map(Some)
}

fn unready() -> ChangeError {
    ChangeError::Invalid(
        "this node has not received the cluster secrets yet; retry after it joins the cluster"
            .into(),
    )
}

fn first(
    generated: &GeneratedApiKey,
    proof: &ApiKeyProof,
    terms: &ApiKeyTerms,
    author: &Arc<str>,
) -> RecordEdit {
    let groups = vec![
        (API_KEY_PROOF_GROUP, to_json(proof)),
        (API_KEY_TERMS_GROUP, to_json(terms)),
    ];
    RecordEdit {
        id: generated.id.record_id(),
        kind: RecordKind::API_KEY,
        author: author.clone(),
        groups,
        end: false,
    }
}

/// Writes edits of replicated records, and returns the new state of the record `of`, with what has
/// changed in it for the audit log.
fn apply_edits<T: Serialize>(
    records: &ReplicatedRecords,
    edits: Vec<RecordEdit>,
    of: RecordId,
    describe: impl Fn(&Record) -> Option<T>,
) -> Result<AppliedChange<T>, ChangeError> {
    let before = records
        .with_replica(|replica| replica.get(of))
        .as_ref()
        .and_then(&describe);

    let changed = records.write(edits)?;
    let record = changed
        .iter()
        .find(|record| record.id == of)
        .cloned()
        .ok_or_else(unready)?;
    let reply = describe(&record).ok_or_else(unready)?;
    let changes = AuditChanges::between(&json!(before), &json!(reply), &AUDITED);

    Ok(AppliedChange {
        record,
        reply,
        changed,
        changes,
    })
}

/// Writes the record edits that create an API key, and returns a result with the key's secret. The
/// secret is never shown again.
fn store_key(
    records: &ReplicatedRecords,
    edits: Vec<RecordEdit>,
    generated: &GeneratedApiKey,
) -> Result<AppliedChange<CreatedApiKey>, ChangeError> {
    let mut done = apply_edits(records, edits, generated.id.record_id(), |record| {
        created_key(records, record)
    })?;
    done.reply.key = Some(generated.secret.reveal().to_string());
    Ok(done)
}

/// Builds the result of an admin command that was carried out before and changes nothing now. It
/// succeeds again, so that a caller can repeat it until all nodes have the change.
fn unchanged<T>(
    record: Record,
    describe: impl Fn(&Record) -> Option<T>,
) -> Result<AppliedChange<T>, ChangeError> {
    Ok(AppliedChange {
        reply: describe(&record).ok_or_else(unready)?,
        record,
        changed: Vec::new(),
        changes: None,
    })
}

fn created_key(records: &ReplicatedRecords, record: &Record) -> Option<CreatedApiKey> {
    Some(CreatedApiKey {
        api_key: key_report(records, record)?,
        ..CreatedApiKey::default()
    })
}

fn changed_key(records: &ReplicatedRecords, record: &Record) -> Option<ChangedApiKey> {
    Some(ChangedApiKey {
        api_key: key_report(records, record)?,
        ..ChangedApiKey::default()
    })
}

fn changed_client(record: &Record) -> Option<ChangedClient> {
    Some(ChangedClient {
        client: client_report(record)?,
        notes: RecordChangeNotes::default(),
    })
}

/// Returns the id of the client with this name, and the edit that creates it if it does not exist.
fn client_for(
    records: &ReplicatedRecords,
    name: &Arc<str>,
    context: &ChangeContext<'_>,
) -> Result<(Option<RecordEdit>, RecordId), ChangeError> {
    match records.with_replica(|replica| client_name_status(replica, name)) {
        ClientNameStatus::Taken(record) => Ok((None, record.id)),
        ClientNameStatus::Free(id) if records.keys.is_client_missing(id) => {
            Err(ChangeError::Invalid(format!(
                "cannot create client `{name}`: it would reactivate existing keys whose client \
                 record is missing or not yet replicated; retry shortly or use a different name"
            )))
        }
        ClientNameStatus::Free(id) => {
            changes::reject_null("client", name)?;
            let profile = ClientProfile {
                name: name.clone(),
                ..ClientProfile::default()
            };
            let groups = vec![(CLIENT_PROFILE_GROUP, to_json(&profile))];
            Ok((
                Some(RecordEdit {
                    id,
                    kind: RecordKind::CLIENT,
                    author: context.author.clone(),
                    groups,
                    end: false,
                }),
                id,
            ))
        }
        ClientNameStatus::Exhausted => Err(ChangeError::Invalid(format!(
            "client name `{name}` cannot be reused: too many revoked clients had this name; use a \
             different name"
        ))),
    }
}

/// Puts a profile into the edit from [`client_for`]. A disabled client is created first and then
/// changed, because only a change wins over a later creation on the other side of a partition.
fn set_first_profile(edit: &mut RecordEdit, profile: &ClientProfile) {
    if !profile.disabled {
        edit.groups.clear();
    }
    edit.groups.push((CLIENT_PROFILE_GROUP, to_json(profile)));
}

enum ClientNameStatus {
    Taken(Record),
    /// No client has the name. Holds the record id that a new client of that name would get.
    Free(RecordId),
    Exhausted,
}

fn client_name_status(replica: &Replica, name: &str) -> ClientNameStatus {
    for number in 0..CLIENT_NUMBERS_MAX {
        let id = client_record_id(name, number);
        match replica.get(id) {
            None => return ClientNameStatus::Free(id),
            Some(record) if record.end.is_none() => return ClientNameStatus::Taken(record),
            Some(_) => {}
        }
    }

    ClientNameStatus::Exhausted
}

/// Returns the record of the most recent client with this name, if that client was revoked.
fn last_revoked(replica: &Replica, name: &str) -> Option<Record> {
    let of_name =
        (0..CLIENT_NUMBERS_MAX).map_while(|number| replica.get(client_record_id(name, number)));
    of_name.last().filter(|record| record.end.is_some())
}

pub fn change_client(
    records: &ReplicatedRecords,
    name: &str,
    change: ClientChange,
    context: &ChangeContext<'_>,
) -> Result<AppliedChange<ChangedClient>, ChangeError> {
    let before = client_record_of(records, name, context)?;
    let disabled = change.disabled;
    let profile = changes::changed_profile(
        change,
        from_json(before.content(CLIENT_PROFILE_GROUP)).unwrap_or_default(),
    )?;

    let group = (CLIENT_PROFILE_GROUP, to_json(&profile));
    let mut edits = vec![edit_of(&before, group, context)];
    if let Some(disabled) = disabled {
        edits.extend(holds::follow_client(
            records,
            (name, before.id),
            disabled,
            context,
        ));
    }
    if disabled == Some(false) {
        edits.extend(records.forget_lost_keys(name, context.author));
    }

    apply_edits(records, edits, before.id, changed_client)
}

/// Creates a client without a key. Fails if the client exists.
pub fn create_client(
    records: &ReplicatedRecords,
    name: &str,
    change: ClientChange,
    context: &ChangeContext<'_>,
) -> Result<AppliedChange<ChangedClient>, ChangeError> {
    let name: Arc<str> = self::name("name", name)?.into();
    let (edit, _) = client_for(records, &name, context)?;
    let Some(mut edit) = edit else {
        return Err(ChangeError::PreconditionFailed);
    };

    let profile = changes::changed_profile(
        change,
        ClientProfile {
            name,
            ..ClientProfile::default()
        },
    )?;
    set_first_profile(&mut edit, &profile);
    let id = edit.id;
    apply_edits(records, vec![edit], id, changed_client)
}

/// Revokes a client and all of its API keys. Revoking the client already makes the keys invalid;
/// each key is revoked too, so that it is listed as such and its record can go. A key that another node creates at the same
/// moment is not marked as revoked, but is invalid as well.
pub fn revoke_client(
    records: &ReplicatedRecords,
    name: &str,
    context: &ChangeContext<'_>,
) -> Result<AppliedChange<ChangedClient>, ChangeError> {
    if let Some(over) = records.with_replica(|replica| last_revoked(replica, name)) {
        return unchanged(over, changed_client);
    }

    let before = client_record_of(records, name, context)?;
    let owner = before.id.to_string();
    let is_theirs = |key: &Record| {
        from_json::<ApiKeyProof>(key.content(API_KEY_PROOF_GROUP))
            .is_some_and(|proof| *proof.owner == *owner)
    };

    let mut client = end_of(&before, context);
    if before.content(USER_PASSWORD_GROUP).is_some() {
        client
            .groups
            .push((USER_PASSWORD_GROUP, to_json(&UserPassword::default())));
    }

    let mut edits = vec![client];
    records.with_replica(|replica| {
        let keys = replica
            .iter()
            .filter(|record| record.kind == RecordKind::API_KEY && record.end.is_none());
        edits.extend(keys.filter(is_theirs).map(|key| end_of(&key, context)));
    });

    apply_edits(records, edits, before.id, changed_client)
}

fn edit_of(record: &Record, group: (u32, Bytes), context: &ChangeContext<'_>) -> RecordEdit {
    RecordEdit {
        id: record.id,
        kind: record.kind,
        author: context.author.clone(),
        groups: vec![group],
        end: false,
    }
}

fn end_of(record: &Record, context: &ChangeContext<'_>) -> RecordEdit {
    RecordEdit {
        id: record.id,
        kind: record.kind,
        author: context.author.clone(),
        groups: Vec::new(),
        end: true,
    }
}

fn record_of(
    records: &ReplicatedRecords,
    id: &str,
    operators: bool,
    context: &ChangeContext<'_>,
) -> Result<Record, ChangeError> {
    let record =
        find_key(records, id, operators).ok_or_else(|| ChangeError::NoApiKey(id.into()))?;
    current(record, id, context)
}

/// Returns the record of a client's key, or of an operator's token.
pub fn find_key(records: &ReplicatedRecords, id: &str, operators: bool) -> Option<Record> {
    let found = records.with_replica(|replica| replica.get(ApiKeyId::parse(id)?.record_id()))?;
    (found.kind == RecordKind::API_KEY && tokens::is_operators(&found) == operators)
        .then_some(found)
}

fn client_record_of(
    records: &ReplicatedRecords,
    name: &str,
    context: &ChangeContext<'_>,
) -> Result<Record, ChangeError> {
    match records.with_replica(|replica| client_name_status(replica, name)) {
        ClientNameStatus::Taken(record) => {
            check_may_change(&record, context)?;
            current(record, name, context)
        }
        ClientNameStatus::Free(_) | ClientNameStatus::Exhausted => {
            Err(ChangeError::NoClient(name.into()))
        }
    }
}

/// Refuses a non-admin's change to a user who is an operator: with another password or secret, that
/// user's roles could be taken over.
fn check_may_change(client: &Record, context: &ChangeContext<'_>) -> Result<(), ChangeError> {
    let terms: UserTerms = from_json(client.content(USER_TERMS_GROUP)).unwrap_or_default();
    if terms.admin_roles.is_empty() || context.is_admin {
        Ok(())
    } else {
        Err(ChangeError::NotAdmin(context.author.clone()))
    }
}

fn current(
    record: Record,
    called: &str,
    context: &ChangeContext<'_>,
) -> Result<Record, ChangeError> {
    if record.end.is_some() {
        return Err(ChangeError::Revoked(called.into()));
    }

    match context.expected_state {
        Some(state) if !state(&etag_content(&record)) => Err(ChangeError::PreconditionFailed),
        _ => Ok(record),
    }
}

/// Returns the content that the entity tag of a record is made of. It changes with every change of
/// the record.
pub fn etag_content(record: &Record) -> Vec<u8> {
    record.encode().to_vec()
}
