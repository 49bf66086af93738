//! Manages the public keys of clients that authenticate with signed JWT assertions instead of a
//! client secret (RFC 7523).

use super::{
    AppliedChange, ChangeContext, ChangeError, apply_edits, changed_client, check_may_change,
    client_for, client_record_of, edit_of, list, name, scope,
};
use crate::ReplicatedRecords;
use actors::credentials::{
    record_content::{CLIENT_KEYS_GROUP, ClientKeys, from_json, to_json},
    token_verifier::KeySet,
};
use api::clients::{ChangedClient, NewPublicKeys, VerifyingKeyReport};
use cluster::replica::{RecordEdit, RecordKind};
use serde_json::{Value, json};
use std::sync::Arc;

/// The size limit of a client's public keys as submitted, in bytes. The client's replicated record
/// has room for twice as much.
const LENGTH_MAX: usize = 8 * 1024;

/// The members of a JSON Web Key that hold private or secret key material (RFC 7518).
const PRIVATE: [&str; 8] = ["d", "p", "q", "dp", "dq", "qi", "oth", "k"];

/// Stores the public keys of a client in place of earlier ones, and creates the client if there is
/// none.
pub fn set_public_keys(
    records: &ReplicatedRecords,
    client: &str,
    new: NewPublicKeys,
    context: &ChangeContext<'_>,
) -> Result<AppliedChange<ChangedClient>, ChangeError> {
    let client: Arc<str> = name("client", client)?.into();
    let (client_edit, id) = client_for(records, &client, context)?;
    let record = records.with_replica(|replica| replica.get(id));
    record
        .as_ref()
        .map_or(Ok(()), |record| check_may_change(record, context))?;

    let before: ClientKeys = from_json(
        record
            .as_ref()
            .and_then(|record| record.content(CLIENT_KEYS_GROUP)),
    )
    .unwrap_or_default();
    let scopes = new.scopes.map_or(Ok(before.scopes), |scopes| {
        list("scopes", Some(scopes), scope)
    })?;
    let public = check(&new.public_keys).map_err(ChangeError::Invalid)?;

    let empty = RecordEdit {
        id,
        kind: RecordKind::CLIENT,
        author: context.author.clone(),
        groups: Vec::new(),
        end: false,
    };
    let mut edit = client_edit.unwrap_or(empty);
    edit.groups.push((
        CLIENT_KEYS_GROUP,
        to_json(&ClientKeys {
            public,
            scopes,
            rest: before.rest,
        }),
    ));

    apply_edits(records, vec![edit], id, changed_client)
}

pub fn remove_public_keys(
    records: &ReplicatedRecords,
    client: &str,
    context: &ChangeContext<'_>,
) -> Result<AppliedChange<ChangedClient>, ChangeError> {
    let before = client_record_of(records, client, context)?;
    let edits = vec![edit_of(
        &before,
        (CLIENT_KEYS_GROUP, to_json(&ClientKeys::default())),
        context,
    )];
    apply_edits(records, edits, before.id, changed_client)
}

/// Validates public keys in PEM or JWKS, and returns the string to store. The error says what is
/// wrong and quotes nothing.
fn check(text: &str) -> Result<Arc<str>, String> {
    let text = config::strip_bom(text).trim();
    let wrong = |why: &str| {
        format!("invalid `public_keys` (expected a PEM public key, PEM certificate or JWKS): {why}")
    };

    if text.len() > LENGTH_MAX {
        return Err(wrong(
            "value is larger than 8 KiB; certificates (`x5c`) can be omitted from a key set",
        ));
    }

    if is_private(text) {
        return Err(wrong(
            "value contains a private key or shared secret, which must stay with the client; \
             nothing was stored",
        ));
    }

    let set = KeySet::parse_any(text.as_bytes()).map_err(|why| wrong(&why))?;
    if let Some(key) = set.unused().first() {
        return Err(wrong(&format!(
            "some keys cannot be used to verify signatures ({}); remove them",
            key.why
        )));
    }

    Ok(text.into())
}

/// The id and type of each of a client's public keys, for the admin API.
pub(super) fn describe(text: &str) -> Vec<VerifyingKeyReport> {
    let set = KeySet::parse_any(text.as_bytes()).unwrap_or_default();
    set.keys()
        .iter()
        .map(|key| VerifyingKeyReport {
            id: key.id.clone(),
            r#type: key.type_name().into(),
        })
        .collect()
}

fn is_private(text: &str) -> bool {
    if !text.starts_with('{') {
        return text.contains("PRIVATE KEY");
    }

    let set: Value = serde_json::from_str(text).unwrap_or_default();
    let keys = set["keys"].as_array().into_iter().flatten().chain([&set]);
    keys.filter_map(Value::as_object).any(|key| {
        PRIVATE.iter().any(|name| key.contains_key(*name)) || key.get("kty") == Some(&json!("oct"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, KeyPair};

    #[track_caller]
    fn refused(text: &str, why: &str) {
        let error = check(text).expect_err("it is refused");
        assert!(error.contains(why), "{error}");
    }

    #[test]
    fn public_keys_certificates_and_key_sets_are_taken() {
        let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let certificate = CertificateParams::default()
            .self_signed(&pair)
            .expect("a certificate")
            .pem();
        for text in [pair.public_key_pem(), certificate] {
            assert!(check(&text).is_ok(), "{text}");
            assert_eq!(
                json!(describe(&text)),
                json!([{ "id": null, "type": "EC" }])
            );
        }

        // The key of RFC 8037, appendix A.2.
        let key = json!({
            "kty": "OKP",
            "crv": "Ed25519",
            "kid": "1",
            "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo",
        });

        let set = json!({ "keys": [key] }).to_string();
        assert_eq!(check(&format!("\n{set}\n")).as_deref(), Ok(&*set));
        assert_eq!(
            json!(describe(&set)),
            json!([{ "id": "1", "type": "Ed25519" }])
        );
    }

    #[test]
    fn what_only_the_client_may_have_is_refused() {
        refused(
            &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                .expect("a key")
                .serialize_pem(),
            "private key",
        );

        for key in [
            json!({ "kty": "oct", "k": "c2VjcmV0" }),
            json!({ "kty": "OKP", "crv": "Ed25519", "d": "abc", "x": "abc" }),
        ] {
            refused(&json!({ "keys": [key] }).to_string(), "private key");
            refused(&key.to_string(), "private key");
        }

        refused("", "invalid JSON");
        refused("-----BEGIN PUBLIC KEY-----", "not a PEM public key");
        refused("{\"keys\": []}", "no usable signature verification key");
        refused(&" x".repeat(LENGTH_MAX), "8 KiB");
    }
}
