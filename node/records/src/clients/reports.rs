//! Describes clients, API keys and other replicated records for operators.

use super::public_keys;
use crate::ReplicatedRecords;
use actors::credentials::{
    api_keys::{ApiKey, ApiKeyId, KeyRefusal, OPERATOR_ENV},
    record_content::{
        API_KEY_PROOF_GROUP, API_KEY_TERMS_GROUP, ApiKeyProof, ApiKeyTerms, CLIENT_KEYS_GROUP,
        CLIENT_PROFILE_GROUP, ClientKeys, ClientProfile, FILE_TERMS_GROUP, OPERATOR_TERMS_GROUP,
        USER_PASSWORD_GROUP, USER_TERMS_GROUP, UserPassword, UserTerms, from_json,
    },
};
use api::clients::{
    ClientReport, ConflictSubject, LastRecordChange, RecordConflict, keys::ApiKeyReport,
    users::UserReport,
};
use cluster::replica::{LostEdit, Record, RecordGroup, RecordKind};
use serde_json::{Map, Value, json};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use telemetry::access_log::timestamp;

/// The JSON fields of replicated records that the admin API and the command line never show: what
/// verifies API keys and passwords, and encrypted keys.
const HIDDEN: [&str; 3] = ["hash", "wish", "sealed"];

/// Describes an API key for the admin API. Returns `None` if the record no longer has the key's
/// data, as when only its revocation is left.
pub fn key_report(records: &ReplicatedRecords, record: &Record) -> Option<ApiKeyReport> {
    let proof: ApiKeyProof = from_json(record.content(API_KEY_PROOF_GROUP))?;
    let terms = ApiKeyTerms::from_record(record);
    let id = ApiKeyId::from_record_id(record.id)?;
    let known = records.keys.get(id);
    let state = match known
        .as_ref()
        .map(|key| (key, key.check_valid(records.wall())))
    {
        Some((key, Ok(()))) if records.keys.can_verify(key) => "active",
        Some((_, Err(refusal))) => refusal.as_str(),
        _ => KeyRefusal::Unknown.as_str(),
    };

    let kind = match &*proof.env {
        OPERATOR_ENV => "token",
        _ if proof.is_secret => "secret",
        _ => "key",
    };

    Some(ApiKeyReport {
        id: id.to_string(),
        r#type: kind.into(),
        client: proof.client,
        client_ref: known.as_ref().and_then(|key| key.client.reference()),
        env: proof.env,
        source: proof.source,
        state: state.into(),
        created_at: format_date(UNIX_EPOCH + Duration::from_millis(proof.created_at)),
        expires: terms.expires_at().map(format_date),
        name: terms.name,
        scopes: terms.scopes,
        plan: terms.plan,
        networks: terms.networks.iter().map(ToString::to_string).collect(),
        methods: terms.methods,
        last_used: known
            .as_deref()
            .and_then(ApiKey::last_used_anywhere)
            .map(format_date),
        last_used_here: known
            .as_deref()
            .and_then(ApiKey::last_used)
            .map(format_date),
        revoked: record
            .end
            .as_ref()
            .map(|end| format_date(end.stamp.wall_time())),
        changed: changed(record),
    })
}

/// Returns a client for the admin API.
pub fn client_report(record: &Record) -> Option<ClientReport> {
    let profile: ClientProfile = from_json(record.content(CLIENT_PROFILE_GROUP))?;
    let keys: ClientKeys = from_json(record.content(CLIENT_KEYS_GROUP)).unwrap_or_default();
    Some(ClientReport {
        r#type: if user_password(record).is_some() {
            "user"
        } else {
            "client"
        }
        .into(),
        state: client_state(record, &profile).into(),
        name: profile.name,
        note: profile.note,
        plan: profile.plan,
        reference: profile.reference,
        attributes: Some(profile.attributes).filter(|attributes| !attributes.is_empty()),
        public_keys: public_keys::describe(&keys.public),
        public_key_scopes: keys.scopes,
        revoked: record
            .end
            .as_ref()
            .map(|end| format_date(end.stamp.wall_time())),
        changed: changed(record),
    })
}

/// Returns a user for the admin API; `None` for a client without a password.
pub fn user_report(record: &Record) -> Option<UserReport> {
    let profile: ClientProfile = from_json(record.content(CLIENT_PROFILE_GROUP))?;
    let password = user_password(record)?;
    let terms: UserTerms = from_json(record.content(USER_TERMS_GROUP)).unwrap_or_default();
    Some(UserReport {
        state: client_state(record, &profile).into(),
        name: profile.name,
        scopes: terms.scopes,
        roles: terms.roles,
        admin_roles: terms.admin_roles,
        password_set: format_date(password.stamp.wall_time()),
        changed: changed(record),
    })
}

/// Returns the part of a client's record that holds its password hash, or `None` if the client has
/// no password.
pub(super) fn user_password(record: &Record) -> Option<&RecordGroup> {
    let has_password = |group: &&RecordGroup| {
        from_json(Some(&group.content))
            .is_some_and(|password: UserPassword| !password.hash.is_empty())
    };
    record.groups.get(&USER_PASSWORD_GROUP).filter(has_password)
}

fn client_state(record: &Record, profile: &ClientProfile) -> &'static str {
    match (record.end.is_some(), profile.disabled) {
        (true, _) => "revoked",
        (false, true) => "disabled",
        (false, false) => "active",
    }
}

/// Returns who changed a replicated record last, on which node and when.
fn changed(record: &Record) -> Option<LastRecordChange> {
    let last = record
        .groups
        .values()
        .max_by_key(|group| group.stamp)
        .map(|group| (group.stamp, &group.author, &group.origin));

    let end = record
        .end
        .as_ref()
        .map(|end| (end.stamp, &end.author, &end.origin));

    end.or(last).map(|(stamp, by, at)| LastRecordChange {
        when: format_date(stamp.wall_time()),
        by: by.clone(),
        at: at.clone(),
    })
}

pub fn format_date(wall: SystemTime) -> String {
    let mut text = Vec::new();
    timestamp(&mut text, wall);
    String::from_utf8_lossy(&text).into_owned()
}

/// Returns a replicated record of any kind as JSON, without hashes and encrypted keys.
pub fn record_json(record: &Record) -> Value {
    let kind = match record.kind {
        RecordKind::CLIENT => json!("client"),
        RecordKind::API_KEY => json!("api_key"),
        RecordKind::AUDIT => json!("audit"),
        RecordKind::SIGNING_KEY => json!("signing_key"),
        RecordKind::REVOKED_TOKEN => json!("revoked_token"),
        RecordKind::DOCUMENT => json!("document"),
        RecordKind::ACME => json!("acme"),
        RecordKind::BACKLOG => json!("backlog"),
        RecordKind::WITHDRAWN_KEY => json!("withdrawn_key"),
        RecordKind::LOOKUP_KEY => json!("lookup_key"),
        RecordKind(other) => json!(other),
    };

    let key = if record.kind == RecordKind::API_KEY {
        ApiKeyId::from_record_id(record.id)
    } else {
        None
    };

    let mut says = Map::new();
    for group in record.groups.values() {
        if let Ok(Value::Object(members)) = serde_json::from_slice(&group.content) {
            says.extend(
                members
                    .into_iter()
                    .filter(|(name, _)| !HIDDEN.contains(&&**name)),
            );
        }
    }

    json!({
        "kind": kind,
        "id": key.map_or_else(|| record.id.to_string(), |key| key.to_string()),
        "says": says,
        "ended": record.end.is_some(),
        "changed": changed(record),
    })
}

/// Returns edits of clients and API keys that lost against a concurrent edit of another node, the
/// latest first.
pub fn conflicts(records: &ReplicatedRecords) -> Vec<RecordConflict> {
    records.with_replica(|replica| {
        let one = |lost: &LostEdit| {
            let now = replica.get(lost.id)?;
            let about = match lost.kind {
                RecordKind::API_KEY => ConflictSubject {
                    key: Some(ApiKeyId::from_record_id(lost.id)?.to_string()),
                    client: None,
                },
                _ => ConflictSubject {
                    key: None,
                    client: Some(
                        from_json::<ClientProfile>(now.content(CLIENT_PROFILE_GROUP))?.name,
                    ),
                },
            };

            Some(RecordConflict {
                about,
                lost: group_json(lost.kind, lost.number, &lost.group)?,
                by: lost.group.author.clone(),
                at: lost.group.origin.clone(),
                when: format_date(lost.group.stamp.wall_time()),
                won: now
                    .groups
                    .get(&lost.number)
                    .and_then(|group| group_json(lost.kind, lost.number, group))
                    .unwrap_or_default(),
            })
        };

        let mut all: Vec<RecordConflict> = replica.lost().filter_map(one).collect();
        all.reverse();
        all
    })
}

/// Returns one part of a client's or API key's replicated record as JSON for the list of
/// conflicting edits. A password shows only when it was set; a key's hash is not shown.
fn group_json(kind: RecordKind, number: u32, group: &RecordGroup) -> Option<Value> {
    match (kind, number) {
        (RecordKind::CLIENT, USER_PASSWORD_GROUP) => {
            Some(json!({ "password_set": format_date(group.stamp.wall_time()) }))
        }
        (RecordKind::CLIENT, CLIENT_PROFILE_GROUP | CLIENT_KEYS_GROUP | USER_TERMS_GROUP)
        | (RecordKind::API_KEY, API_KEY_TERMS_GROUP | FILE_TERMS_GROUP | OPERATOR_TERMS_GROUP) => {
            Some(serde_json::from_slice(&group.content).unwrap_or(Value::Null))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::hybrid_clock::Hlc;

    #[test]
    fn a_conflict_shows_no_hash() {
        let content = "{\"hash\":\"$argon2id$\",\"scopes\":[]}";
        let group = RecordGroup {
            stamp: Hlc::default(),
            origin: "a".into(),
            author: "ana".into(),
            before: Vec::new(),
            content: content.into(),
        };
        let shown = |kind, number| group_json(kind, number, &group).map(|shown| shown.to_string());
        assert_eq!(
            shown(RecordKind::CLIENT, USER_PASSWORD_GROUP).as_deref(),
            Some("{\"password_set\":\"1970-01-01T00:00:00.000Z\"}")
        );
        assert_eq!(shown(RecordKind::API_KEY, API_KEY_PROOF_GROUP), None);
        assert_eq!(shown(RecordKind::SIGNING_KEY, 1), None);
        assert!(shown(RecordKind::CLIENT, USER_TERMS_GROUP).is_some());
    }
}
