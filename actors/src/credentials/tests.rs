//! Tests the tokens that the cluster issues, from storing the signing key to verifying a token.

use super::{
    api_keys::{
        ApiKeyRegistry, client_record_id,
        tests::{ApiKeyFixture, wall},
    },
    issued_tokens::*,
    record_content::{ClientProfile, to_json},
    token_records::signing_key::{SigningKey, choose_key, key_demand},
    token_verifier::{TokenRefusal, TokenVerifier},
};
use base64::Engine;
use cluster::replica::{Record, RecordId, RecordKind};
use config::{ClaimNames, TokenAlgorithm, TokenIssuer, TokenKeySource, TokenPolicy};
use serde_json::{Value, json};
use std::{sync::Arc, time::Duration};

const DAY: u64 = 24 * 60 * 60;

/// A node that has the client `acme`, and a key to sign with.
fn node(key: &SigningKeyContent) -> ApiKeyFixture {
    let mut node = ApiKeyFixture::new();
    node.client(
        ClientProfile {
            name: "acme".into(),
            ..ClientProfile::default()
        },
        false,
    );
    node.write(
        RecordId::from_name(RecordKind::SIGNING_KEY, b"1"),
        RecordKind::SIGNING_KEY,
        vec![(SIGNING_KEY_GROUP, to_json(key))],
        false,
    );

    node
}

fn issue(node: &ApiKeyFixture, at: u64) -> String {
    let (owner, client) = node.keys.client_named("acme").expect("it is there");
    let content = TokenContent {
        issuer: "https://api.example",
        audience: "https://api.example",
        client: &client,
        requested_by: "acme",
        owner,
        scopes: &["orders".into()],
        roles: &[],
        plan: Some("gold"),
        lifetime: Duration::from_secs(900),
    };

    node.keys
        .issue_token(&content, [7; 16], wall(at))
        .expect("there is a key")
}

fn verifier(node: ApiKeyFixture) -> (TokenVerifier, Arc<ApiKeyRegistry>) {
    let registry = Arc::new(node.keys);
    let policy = TokenPolicy {
        keys: TokenKeySource::Cluster,
        issuer: TokenIssuer::Any,
        audiences: Vec::new(),
        algorithms: vec![TokenAlgorithm::Rs256],
        leeway: Duration::ZERO,
        is_exp_optional: false,
        is_of_login: false,
        forward: false,
        claims: ClaimNames::default(),
        ca: None,
    };

    (
        TokenVerifier::for_cluster(Arc::new(policy), registry.clone()),
        registry,
    )
}

fn key() -> SigningKeyContent {
    generate_signing_key(&ApiKeyFixture::new().keys, wall(0)).expect("there is a pepper")
}

#[test]
fn every_node_accepts_what_one_has_issued_until_it_is_revoked() {
    let key = key();
    let one = node(&key);
    let other = node(&key);
    let token = issue(&one, 0);
    let revoked = other
        .keys
        .read_issued_token(token.as_bytes(), wall(1))
        .expect("it is signed")
        .id;

    let (verifier, registry) = verifier(other);
    let identity = verifier
        .verify(token.as_bytes(), wall(1))
        .expect("it is valid");
    assert_eq!(
        (&*identity.client.name, identity.plan().as_deref()),
        ("acme", Some("gold"))
    );
    assert_eq!(identity.scopes, [Arc::from("orders")]);

    assert!(
        Arc::ptr_eq(
            &identity.client,
            &registry.client_named("acme").expect("it is there").1
        ),
        "limits count it as the client"
    );
    assert_eq!(
        verifier.verify(token.as_bytes(), wall(900)).err(),
        Some(TokenRefusal::Expired { seconds_ago: 0 })
    );

    let record = Record {
        id: revoked,
        kind: RecordKind::REVOKED_TOKEN,
        groups: Default::default(),
        end: None,
    };
    registry.apply_records([&record]);
    assert_eq!(
        verifier.verify(token.as_bytes(), wall(1)).err(),
        Some(TokenRefusal::Revoked),
        "although it was verified before"
    );
}

#[test]
fn tokens_of_a_disabled_or_deleted_client_are_refused_at_once() {
    let key = key();
    for (disabled, ended) in [(true, false), (false, true)] {
        let mut node = node(&key);
        let token = issue(&node, 0);
        let profile = ClientProfile {
            name: "acme".into(),
            disabled,
            ..ClientProfile::default()
        };
        let id = client_record_id("acme", 0);
        node.write(id, RecordKind::CLIENT, vec![(1, to_json(&profile))], ended);

        let record = node.replica.get(id).expect("it was written");
        let undone = Record {
            end: None,
            groups: [(1, record.groups[&1].clone())].into(),
            ..record.clone()
        };
        let (verifier, registry) = verifier(node);
        assert_eq!(
            verifier.verify(token.as_bytes(), wall(1)).err(),
            Some(TokenRefusal::Revoked)
        );

        // A later client of the same name is another one.
        registry.apply_records([&Record {
            id: client_record_id("acme", 1),
            ..undone
        }]);
        assert_eq!(
            verifier.verify(token.as_bytes(), wall(1)).err(),
            Some(TokenRefusal::Revoked)
        );
    }
}

#[test]
fn a_new_key_signs_after_it_was_published_and_before_the_old_one_is_refused() {
    let base = key();
    let with_age = |name: &[u8], made: u64| {
        let mut content = serde_json::to_value(&base).expect("JSON");
        content["made"] = json!(config::unix_millis(wall(made)));
        let content = serde_json::from_value(content).expect("a key");
        Arc::new(SigningKey::new(
            RecordId::from_name(RecordKind::SIGNING_KEY, name),
            content,
        ))
    };

    let keys = [with_age(b"new", 30 * DAY), with_age(b"old", 0)];
    let signs_with = |at: u64| {
        choose_key(&keys, wall(at), |_| true)
            .map(|key| key.content.created_at == keys[0].content.created_at)
    };

    assert_eq!(
        signs_with(30 * DAY + 60),
        Some(false),
        "others have not read the new key yet"
    );
    assert_eq!(signs_with(30 * DAY + 3_600), Some(true));
    assert!(
        keys[1].verifies(wall(31 * DAY + 3_600)),
        "its last token has ended by then"
    );
    assert!(!keys[1].verifies(wall(45 * DAY)));
    assert_eq!(key_demand(&keys, wall(59 * DAY), |_| true), KeyDemand::None);
    assert_eq!(key_demand(&keys, wall(60 * DAY), |_| true), KeyDemand::Due);
    assert_eq!(key_demand(&keys, wall(62 * DAY), |_| true), KeyDemand::Now);
    assert_eq!(
        key_demand(&keys, wall(0), |_| false),
        KeyDemand::Now,
        "none can be decrypted"
    );
}

#[test]
fn a_private_key_is_not_readable_in_its_record() {
    let key = key();
    let text = to_json(&key);
    let registry = ApiKeyFixture::new().keys;
    let content: Value = serde_json::from_slice(&text).expect("JSON");
    let sealed = base64::engine::general_purpose::STANDARD_NO_PAD
        .decode(content["sealed"].as_str().expect("text"))
        .expect("base64");
    let private = registry
        .unseal(
            content["pepper"]
                .as_str()
                .expect("text")
                .parse()
                .expect("an id"),
            sealed.clone(),
        )
        .expect("the same pepper");
    assert!(private.len() > 1_000 && !contains(&sealed, &private[100..132]));

    let other = ApiKeyRegistry::default();
    assert_eq!(
        other.unseal(
            content["pepper"]
                .as_str()
                .expect("text")
                .parse()
                .expect("an id"),
            sealed
        ),
        None
    );
}

fn contains(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len()).any(|window| window == part)
}
