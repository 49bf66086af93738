//! Tests how importing batches of API keys changes a node's replicated records.

use super::*;
use crate::clients::{change_client, change_key, revoke_key, rotate};
use actors::credentials::api_keys::{ApiKey, client_record_id};
use cluster::keyring::{Keyring, SecretKey};
use real_world::RealWorld;
use serde_json::{Value, json};
use std::time::Duration;

struct Fixture {
    records: ReplicatedRecords,
}

impl Fixture {
    fn new() -> Self {
        let records = ReplicatedRecords::in_memory(Arc::new(RealWorld::new()), "a");
        records.keys.set_peppers(&keyring(2));
        records.create_lookup_key().expect("there is a pepper");
        Self { records }
    }

    /// Imports keys from `kong`, and returns what that does to each and how many records it
    /// changes.
    fn import(&self, keys: Value) -> (String, usize) {
        self.import_from("kong", keys).expect("no key is refused")
    }

    fn import_from(&self, source: &str, keys: Value) -> Result<(String, usize), ChangeError> {
        self.apply(json!({ "source": source, "keys": keys }))
    }

    fn apply(&self, batch: Value) -> Result<(String, usize), ChangeError> {
        let import = serde_json::from_value(batch).expect("a batch");
        let (plan, changed, _) = apply(&self.records, import, &"ana".into())?;
        let outcomes = plan
            .reports()
            .map(|report| report.outcome.as_str())
            .collect::<Vec<_>>();
        Ok((outcomes.join(" "), changed.len()))
    }

    fn client_of(&self, text: &str) -> Option<String> {
        self.records
            .keys
            .authenticate(text.as_bytes(), self.records.wall())
            .ok()
            .map(|key| key.client.name.to_string())
    }

    fn id_of(&self, text: &str) -> String {
        let wall = self.records.wall();
        let key = self.records.keys.authenticate(text.as_bytes(), wall);
        key.expect("a valid key").id.to_string()
    }

    fn revoke(&self, text: &str) {
        revoke_key(&self.records, &self.id_of(text), &by(&"ana".into())).expect("there is room");
    }

    fn key(&self) -> Arc<ApiKey> {
        self.records.keys.keys_of_client("acme").swap_remove(0)
    }

    /// Changes the key of `acme` as an operator.
    fn change_key(&self, members: Value) {
        let id = self.key().id.to_string();
        change_key(&self.records, &id, change(members), &by(&"ana".into())).expect("a change");
    }

    /// Imports the key of `acme` with these members, and returns the outcome.
    fn import_with(&self, mut members: Value) -> String {
        (members["sha256"], members["client"]) = (ABC.into(), "acme".into());
        self.import(json!([members])).0
    }

    /// Returns a node that has the records of this one which pass the filter, and this pepper.
    fn copy(&self, pepper: u8, keeps: impl Fn(&Record) -> bool) -> Self {
        let records = ReplicatedRecords::in_memory(Arc::new(RealWorld::new()), "b");
        records.keys.set_peppers(&keyring(pepper));
        records.merge_own(
            self.records
                .with_replica(|it| it.iter().filter(&keeps).collect()),
        );
        Self { records }
    }
}

fn keyring(pepper: u8) -> Keyring {
    Keyring::new([1, pepper, 3].map(|bits| SecretKey::new([bits; 32])))
}

fn by(author: &Arc<str>) -> ChangeContext<'_> {
    ChangeContext {
        author,
        is_admin: true,
        idempotency_key: None,
        expected_state: None,
    }
}

fn change<T: serde::de::DeserializeOwned>(members: Value) -> T {
    serde_json::from_value(members).expect("a change")
}

fn key_of(client: &str, text: &str) -> Value {
    json!({ "sha256": hex::encode(digest(&SHA256, text.as_bytes())), "client": client })
}

/// The SHA-256 hashes of `abc` and `def`.
const ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
const DEF: &str = "cb8379ac2098aa165029e3938a51da0bcecfc008fd6795f401178647f96c5b34";

#[test]
fn only_what_differs_is_written() {
    let node = Fixture::new();
    let key = |members: Value| {
        let mut key = json!({ "sha256": ABC, "client": "acme" });
        key.as_object_mut()
            .expect("an object")
            .extend(members.as_object().expect("an object").clone());
        json!([key])
    };

    let expires = 1_900_000_000_000_u64;
    for (members, expected) in [
        (json!({}), ("created", 2)),
        (json!({}), ("unchanged", 0)),
        (
            json!({ "scopes": ["read"], "plan": "gold", "expires": expires }),
            ("changed", 1),
        ),
        (json!({}), ("unchanged", 0)),
        (
            json!({ "scopes": ["read"], "expires": expires + 2_000 }),
            ("unchanged", 0),
        ),
        (json!({ "plan": null }), ("changed", 1)),
        (json!({ "client_ref": "42" }), ("changed", 1)),
        (json!({ "client_ref": "42" }), ("unchanged", 0)),
        (json!({ "client": "bolt" }), ("changed", 2)),
    ] {
        let (outcome, changed) = node.import(key(members.clone()));
        assert_eq!((&*outcome, changed), expected, "{members}");
    }

    assert_eq!(node.client_of("abc"), Some("bolt".into()));
}

#[test]
fn a_new_name_at_the_source_does_not_bring_back_the_key_of_a_disabled_or_revoked_client() {
    for (end, expected) in [(false, "changed"), (true, "revoked")] {
        let node = Fixture::new();
        node.import(json!([{ "sha256": ABC, "client": "acme" }]));

        let profile = ClientProfile {
            name: "acme".into(),
            disabled: !end,
            ..ClientProfile::default()
        };
        let groups = vec![(CLIENT_PROFILE_GROUP, to_json(&profile))];
        let edit = RecordEdit {
            id: client_record_id("acme", 0),
            kind: RecordKind::CLIENT,
            author: "ana".into(),
            groups,
            end,
        };
        node.records.write(vec![edit]).expect("there is room");

        let renamed = json!([{ "sha256": ABC, "client": "bolt", "disabled": false }]);
        assert_eq!(node.import(renamed.clone()).0, expected);
        node.import(renamed);
        assert_eq!(node.client_of("abc"), None);
    }
}

#[test]
fn a_node_knows_that_it_needs_the_new_client_of_a_key_before_the_key() {
    let node = Fixture::new();
    node.import_with(json!({}));
    let peer = node.copy(2, |_| true);
    let without_keys = node.copy(2, |it| it.kind != RecordKind::API_KEY);
    node.import(json!([{ "sha256": ABC, "client": "bolt" }]));

    let batch = |keeps: fn(&Record) -> bool| {
        let all = node
            .records
            .with_replica(|it| Vec::from_iter(it.iter().filter(keeps)));
        cluster::replica::batches(&all, usize::MAX).remove(0)
    };
    let (keys, all) = (batch(|it| it.kind == RecordKind::API_KEY), batch(|_| true));
    assert_eq!(
        peer.records.missing_clients(&keys),
        [client_record_id("bolt", 0)]
    );
    assert_eq!(peer.records.missing_clients(&all), []);
    assert_eq!(without_keys.records.missing_clients(&keys), []);
}

#[test]
fn a_key_that_an_import_elsewhere_takes_from_a_disabled_client_is_refused_until_it_is_enabled() {
    // What each side of a partition does: imports the key for a client, or disables one.
    for (steps_here, steps_there) in [
        ("acme -acme", "acme bolt"),
        ("acme -acme", "bolt"),
        ("-acme acme", "bolt"),
        ("-acme core acme", "core bolt"),
    ] {
        let here = Fixture::new();
        here.import(json!([key_of("acme", "another key")]));
        let there = here.copy(2, |_| true);

        for (node, steps) in [(&here, steps_here), (&there, steps_there)] {
            for step in steps.split(' ') {
                if let Some(client) = step.strip_prefix('-') {
                    let disabled = change(json!({ "disabled": true }));
                    change_client(&node.records, client, disabled, &by(&"ana".into())).unwrap();
                } else {
                    node.import(json!([key_of(step, "abc")]));
                }
            }
        }
        let id = there.id_of("abc");

        for (from, to) in [(&here, &there), (&there, &here)] {
            let all = from.records.with_replica(|it| it.iter().collect());
            to.records.merge_own(all);
            assert_eq!(to.client_of("abc"), None, "{steps_here} | {steps_there}");
        }

        let batch = json!({ "source": "kong", "keys": [key_of("bolt", "abc")] });
        let (plan, ..) = apply(&here.records, change(batch), &"ana".into()).unwrap();
        assert!(plan.keys[0].detail.as_ref().unwrap().contains("disabled"));
        assert_eq!(here.client_of("abc"), None);

        let (enabled, ana) = (json!({ "disabled": false }), "ana".into());
        change_client(&here.records, "acme", change(enabled.clone()), &by(&ana)).unwrap();
        change_key(&here.records, &id, change(enabled), &by(&ana)).unwrap();
        assert!(here.client_of("abc").is_some());
    }
}

#[test]
fn a_batch_with_a_wrong_key_changes_nothing() {
    let node = Fixture::new();
    node.import(json!([{ "sha256": ABC, "client": "acme" }]));
    let root = node.records.root();
    for (source, wrong) in [
        ("other", json!({ "sha256": ABC, "client": "acme" })),
        ("kong", json!({ "sha256": "abc", "client": "acme" })),
        ("kong", json!({ "sha256": ABC, "client": "a b" })),
        (
            "kong",
            json!({ "sha256": ABC, "client": "acme", "scopes": ["a b"] }),
        ),
        ("kong", json!({ "sha256": DEF, "client": "bolt" })),
    ] {
        let refused = node.import_from(source, json!([{ "sha256": DEF, "client": "new" }, wrong]));
        assert!(
            matches!(
                refused,
                Err(ChangeError::Invalid(why)) if why.starts_with("batch entry 2: ")
            ),
            "{wrong}"
        );
        assert_eq!(node.records.root(), root, "{wrong}");
    }
}

#[test]
fn a_revoked_or_rotated_key_is_not_imported_again() {
    let node = Fixture::new();
    let keys = json!([key_of("acme", "abc"), key_of("bolt", "def")]);
    node.import(keys.clone());
    node.revoke("abc");
    let (ana, id) = ("ana".into(), node.id_of("def"));
    rotate(&node.records, &id, Duration::ZERO, &by(&ana)).expect("a new key");

    assert_eq!(node.import(keys), ("revoked unchanged".into(), 0));
    assert_eq!((node.client_of("abc"), node.client_of("def")), (None, None));
}

#[test]
fn what_an_operator_has_set_wins_until_the_key_is_as_imported() {
    let node = Fixture::new();
    node.import_with(json!({ "scopes": ["read"], "plan": "free" }));
    node.change_key(json!({ "scopes": ["own"], "plan": null, "networks": ["10.0.0.0/8"] }));
    let terms = || {
        let terms = node.key().terms.clone();
        json!([terms.scopes, terms.plan, terms.networks])
    };

    node.import_with(json!({ "scopes": ["all"], "plan": "gold", "networks": [] }));
    assert_eq!(terms(), json!([["own"], null, ["10.0.0.0/8"]]));

    node.change_key(json!({ "as_imported": true }));
    assert_eq!(terms(), json!([["all"], "gold", []]));
}

#[test]
fn an_enabling_lasts_until_the_reason_in_the_file_changes() {
    let node = Fixture::new();
    let blocked = |why: &str| json!({ "disabled": true, "restriction": why });
    node.import_with(blocked("unpaid"));
    node.change_key(json!({ "disabled": false }));

    for (members, outcome, is_valid) in [
        (blocked("unpaid"), "unchanged", true),
        (blocked("fraud"), "blocked", false),
        (blocked("unpaid"), "changed", false),
        (json!({ "disabled": false }), "enabled", true),
    ] {
        assert_eq!(node.import_with(members.clone()), outcome, "{members}");
        assert_eq!(node.client_of("abc").is_some(), is_valid, "{members}");
    }
}

#[test]
fn an_import_may_shorten_an_operators_expiry_but_not_lift_it() {
    let node = Fixture::new();
    let import = |expires: Value| {
        node.import_with(json!({ "expires": expires }));
        node.key().terms.expires
    };
    import(Value::Null);
    node.change_key(json!({ "expires_in": "1h" }));

    let limit = import(Value::Null);
    assert!(limit.is_some());
    assert_eq!(import(json!(4_000_000_000_000_u64)), limit);
    assert_eq!(import(json!(1_000)), Some(1_000));
    assert_eq!(import(Value::Null), limit);

    node.change_key(json!({ "expires_in": null }));
    assert_eq!(import(Value::Null), None);
}

#[test]
fn a_node_that_cannot_decrypt_the_lookup_key_refuses_imports() {
    let node = Fixture::new();
    node.import_with(json!({}));

    let refused = node
        .copy(7, |_| true)
        .import_from("kong", json!([key_of("acme", "abc")]));
    assert!(matches!(refused, Err(ChangeError::Invalid(why)) if why.contains("lacks the pepper")));
}

#[test]
fn new_keys_of_a_client_with_a_lost_revocation_are_disabled_until_it_is_enabled() {
    let before = Fixture::new();
    let keys = json!([key_of("acme", "abc"), key_of("bolt", "def")]);
    before.import(keys.clone());
    before.revoke("abc");

    let node = before.copy(7, |record| record.kind != RecordKind::LOOKUP_KEY);
    node.records.create_lookup_key().expect("there is a pepper");
    node.import(keys);
    assert_eq!(
        (node.client_of("abc"), node.client_of("def")),
        (None, Some("bolt".into()))
    );

    let enable = change(json!({ "disabled": false }));
    change_client(&node.records, "acme", enable, &by(&"ana".into())).expect("there is room");
    node.import(json!([key_of("acme", "abc"), key_of("acme", "ghi")]));
    assert_eq!(
        (node.client_of("abc"), node.client_of("ghi")),
        (None, Some("acme".into()))
    );
}
