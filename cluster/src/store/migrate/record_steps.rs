//! The steps that migrate replicated records. Each returns `None` if it has nothing to do.
//!
//! A step adds groups or fields and removes none, because members of 0.6.0 read the same records.

use crate::replica::{
    API_KEY_PROOF_GROUP, API_KEY_TERMS_GROUP, FILE_TERMS_GROUP, OPERATOR_TERMS_GROUP, Record,
    RecordGroup,
};
use aws_lc_rs::digest;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};
use std::time::UNIX_EPOCH;

const PROFILE_GROUP: u32 = 1;
const WITHDRAWAL_GROUP: u32 = 1;
const RESTRICTIONS_GROUP: u32 = 2;

/// The terms of an imported key up to format 7, where imports and operators change the same fields.
#[derive(Default, Deserialize)]
#[serde(default)]
struct MixedTerms {
    name: Option<String>,
    scopes: Option<Value>,
    plan: Option<String>,
    networks: Vec<String>,
    source_networks: Vec<String>,
    methods: Option<Value>,
    expires: Option<u64>,
    operator_expires: Option<u64>,
    retires: Option<u64>,
    /// Whether an operator has set `retires`, and not an import that gave the key a new id.
    rotated: bool,
    disabled: bool,
    /// Whether an import has set `disabled`: for the reason in `blocked`, or by `--prune`.
    missing: bool,
    blocked: Option<String>,
    /// Whether the key has ended only because its pepper was removed.
    dropped: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Profile {
    name: String,
    note: String,
    #[serde(rename = "ref")]
    reference: Option<String>,
    ref_source: Option<String>,
    ref_allowed: bool,
    ref_of_owner: bool,
    source_name: Option<String>,
}

/// Divides the terms of an imported key into those of its file and those of operators. Scopes and
/// plans count as the file's, which has overwritten them so far.
pub(super) fn split_imported_terms(record: &mut Record) -> Option<()> {
    #[derive(Deserialize)]
    struct Proof {
        source: Option<String>,
    }

    let mixed = record.groups.get(&API_KEY_TERMS_GROUP)?;
    let split = record.groups.get(&OPERATOR_TERMS_GROUP);
    if split.is_some_and(|split| !mixed.is_later_than(split)) {
        return None;
    }
    read::<Proof>(record, API_KEY_PROOF_GROUP)?.source?;

    let terms: MixedTerms = read(record, API_KEY_TERMS_GROUP)?;
    let is_pruned = terms.disabled && terms.missing && terms.blocked.is_none();
    let state = without_nulls(json!({
        "blocked": terms.blocked,
        "missing": is_pruned.then_some(true),
    }));
    let superseded = if terms.dropped {
        Some("dropped")
    } else {
        (terms.retires.is_some() && !terms.rotated).then_some("replaced")
    };

    let file = json!({
        "scopes": terms.scopes,
        "plan": terms.plan,
        "networks": terms.source_networks,
        "expires": terms.expires.filter(|time| Some(*time) != terms.operator_expires),
        "state": state,
        "superseded": superseded,
    });
    let operator = json!({
        "name": terms.name,
        "networks": (terms.networks != terms.source_networks).then_some(&terms.networks),
        "methods": terms.methods,
        "expiry": terms.operator_expires.map(|expires| json!({ "expires": expires })),
        "retires": terms.retires,
        "disabled": (terms.disabled && !terms.missing).then_some(true),
        "enabled_despite": (!terms.disabled && terms.blocked.is_some()).then_some(&state),
    });

    let groups = [(FILE_TERMS_GROUP, file), (OPERATOR_TERMS_GROUP, operator)];
    derive(record, API_KEY_TERMS_GROUP, groups)
}

/// Up to format 6, only its name shows whether the `ref` of an account is still its owner's subject:
/// the name is a hash of that and of the issuer at the end of the note.
pub(super) fn mark_account_reference(record: &mut Record) -> Option<()> {
    let profile: Profile = read(record, PROFILE_GROUP)?;
    let digits = profile.name.strip_prefix("account-")?;
    let is_account = digits.len() == 32 && digits.bytes().all(|it| it.is_ascii_hexdigit());
    if !is_account || profile.ref_allowed || profile.ref_of_owner || profile.ref_source.is_some() {
        return None;
    }

    let reference = profile.reference?;
    let is_replaced = profile
        .note
        .rsplit_once(" at ")
        .is_some_and(|(owner, issuer)| {
            // An operator may have written another note that ends with a URL.
            let is_url = issuer.starts_with("https://") || issuer.starts_with("http://");
            let is_original_note = is_url && !issuer.contains(' ') && !owner.contains(' ');

            let named = format!("{} {issuer} {reference}", issuer.len());
            let hash = digest::digest(&digest::SHA256, named.as_bytes());
            is_original_note && hex::encode(&hash.as_ref()[..16]) != digits
        });

    let is_by_operator = *record.groups.get(&PROFILE_GROUP)?.author != profile.name;
    let flag = if is_replaced && is_by_operator {
        "ref_allowed"
    } else {
        "ref_of_owner"
    };
    add_to_profile(record, flag, true.into())
}

/// Early imports have kept a client's name at its source only in the note.
pub(super) fn copy_source_name(record: &mut Record) -> Option<()> {
    let profile: Profile = read(record, PROFILE_GROUP)?;
    let is_kept = |letter: char| letter.is_ascii_alphanumeric() || "-_.~".contains(letter);
    let as_name = profile.note.trim().replace(|letter| !is_kept(letter), "-");
    if profile.source_name.is_some() || profile.note == profile.name || as_name != profile.name {
        return None;
    }

    add_to_profile(record, "source_name", profile.note.into())
}

/// Format 7 notes apart which clients had restricted keys whose pepper is gone. Such a note becomes
/// that of a withdrawn key that no secret recognises.
pub(super) fn unify_restriction_note(record: &mut Record) -> Option<()> {
    let note: Value = read(record, RESTRICTIONS_GROUP)?;
    let client = note["restrictions"][0]["client"].as_str();
    let withdrawal = json!({
        "client": client.unwrap_or_default(),
        "pepper": "",
        "is_forgotten": client.is_none(),
    });

    derive(record, RESTRICTIONS_GROUP, [(WITHDRAWAL_GROUP, withdrawal)])
}

fn read<T: DeserializeOwned>(record: &Record, group: u32) -> Option<T> {
    serde_json::from_slice(record.content(group)?).ok()
}

fn without_nulls(mut object: Value) -> Value {
    if let Value::Object(members) = &mut object {
        members.retain(|_, value| !value.is_null());
    }
    object
}

/// Sets groups that have the stamp of the group `from`, so that later changes of them stay.
fn derive<const N: usize>(record: &mut Record, from: u32, groups: [(u32, Value); N]) -> Option<()> {
    let source = record.groups.get(&from)?.clone();
    let mut changed = None;
    for (number, content) in groups {
        let present = record.groups.get(&number);
        if present.is_none_or(|present| source.is_later_than(present)) {
            let group = RecordGroup {
                content: without_nulls(content).to_string().into(),
                ..source.clone()
            };
            record.groups.insert(number, group);
            changed = Some(());
        }
    }

    changed
}

fn add_to_profile(record: &mut Record, field: &str, value: Value) -> Option<()> {
    let mut profile: Value = read(record, PROFILE_GROUP)?;
    profile.as_object_mut()?.insert(field.into(), value);
    record.amend(PROFILE_GROUP, profile.to_string().into(), UNIX_EPOCH);
    Some(())
}
