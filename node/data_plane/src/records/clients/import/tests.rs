//! Tests how importing batches of API keys changes a node's replicated records.

mod several_records;

use super::*;
use crate::{
    records::clients::{
        change_client, change_key, create_client, outdated_ids::under_other_clients, revoke_client,
        revoke_key, rotate,
    },
    world::RealWorld,
};
use actors::credentials::api_keys::{ApiKeyId, client_record_id};
use cluster::keyring::{KeyId, KeyPurpose, Keyring, SecretKey};
use serde_json::{Value, json};
use std::time::Duration;

struct Fixture {
    records: ReplicatedRecords,
    keyring: Keyring,
}

impl Fixture {
    fn new() -> Self {
        let keyring = Keyring::new([1, 2, 3].map(|bits| SecretKey::new([bits; 32])));
        let records = ReplicatedRecords::in_memory(Arc::new(RealWorld::new()), "a");
        records.keys.set_peppers(&keyring);
        Self { records, keyring }
    }

    /// Imports keys from `kong`, and returns what that does to each and how many records it
    /// changes.
    fn import(&self, keys: Value) -> (String, usize) {
        self.import_from("kong", keys).expect("no key is refused")
    }

    fn import_from(&self, source: &str, keys: Value) -> Result<(String, usize), ChangeError> {
        self.apply(json!({ "source": source, "keys": keys }))
    }

    fn force(&self, source: &str, keys: Value) {
        self.apply(json!({ "source": source, "keys": keys, "force": true }))
            .expect("no key is refused");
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

    /// Does what a rotation with `--drop-credentials` does.
    fn drop_key(&self, id: &str) {
        let id = ApiKeyId::parse(id).expect("an id").record_id();
        self.records
            .end_all(RecordKind::API_KEY, vec![id], &"ana".into())
            .expect("there is room");
    }

    /// Activates a new pepper, and returns the old one.
    fn add_pepper(&mut self) -> KeyId {
        self.activate(SecretKey::new([7; 32]))
    }

    fn activate(&mut self, pepper: SecretKey) -> KeyId {
        let old = self.keyring.active_key_id(KeyPurpose::Pepper);
        let added = self.keyring.add(KeyPurpose::Pepper, pepper);
        self.keyring
            .activate(KeyPurpose::Pepper, added.expect("there is room"))
            .expect("it is held");
        self.records.keys.set_peppers(&self.keyring);
        old
    }

    fn remove_pepper(&mut self, old: KeyId) {
        self.keyring
            .remove(KeyPurpose::Pepper, old)
            .expect("it is not used");
        self.records.keys.set_peppers(&self.keyring);
    }

    /// Replaces the pepper, with no import in between.
    fn lose_pepper(&mut self) {
        let old = self.add_pepper();
        self.remove_pepper(old);
    }

    /// Activates the pepper that the node began with, and returns the one that was active.
    fn restore_first_pepper(&mut self) -> KeyId {
        let first = Self::new().keyring;
        let id = first.active_key_id(KeyPurpose::Pepper);
        self.activate(first.get(KeyPurpose::Pepper, id).expect("a pepper").clone())
    }

    /// Returns a node that has all records but those of keys, as after their removal.
    fn without_keys(&self) -> Self {
        let later = Self::new();
        let mut kept = self
            .records
            .with_replica(|it| it.iter().collect::<Vec<_>>());
        kept.retain(|record| record.kind != RecordKind::API_KEY);

        let edits = kept.into_iter().map(|record| RecordEdit {
            id: record.id,
            kind: record.kind,
            author: "ana".into(),
            groups: (record.groups.into_iter())
                .map(|(number, group)| (number, group.content))
                .collect(),
            end: false,
        });
        later.records.write(edits.collect()).expect("there is room");
        later
    }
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
    for (end, expected) in [(false, "blocked"), (true, "revoked")] {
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
fn an_import_prepares_for_the_removal_of_an_old_pepper() {
    let mut node = Fixture::new();
    let keys = json!([{ "sha256": ABC, "client": "acme" }, { "sha256": DEF, "client": "bolt" }]);
    node.import(keys.clone());
    node.revoke("def");

    let old = node.add_pepper();
    assert_eq!(node.client_of("abc"), Some("acme".into()));

    // The new record of the key and the end of the old one; for the other key a record that it was
    // revoked, and its withdrawal under the new pepper in place of the old.
    assert_eq!(node.import(keys.clone()), ("renewed revoked".into(), 5));
    assert_eq!(node.import(keys.clone()), ("unchanged revoked".into(), 0));

    node.remove_pepper(old);
    assert_eq!(node.import(keys), ("unchanged revoked".into(), 0));
    assert_eq!(
        (node.client_of("abc"), node.client_of("def")),
        (Some("acme".into()), None)
    );
}

#[test]
fn a_revoked_or_rotated_key_is_not_imported_again_once_its_record_is_removed() {
    let node = Fixture::new();
    let keys = json!([{ "sha256": ABC, "client": "acme" }, { "sha256": DEF, "client": "bolt" }]);
    node.import(keys.clone());
    node.revoke("abc");
    let overlap = Duration::ZERO;
    rotate(
        &node.records,
        &node.id_of("def"),
        overlap,
        &by(&"ana".into()),
    )
    .expect("a new key");

    let later = node.without_keys();
    assert_eq!(later.import(keys), ("revoked revoked".into(), 0));
    assert_eq!(
        (later.client_of("abc"), later.client_of("def")),
        (None, None)
    );
}

#[test]
fn new_keys_need_force_once_an_operators_decision_has_lost_its_pepper() {
    for decision in [
        "revoke",
        "revoke client",
        "disable",
        "disable client",
        "expiry",
        "disable and drop",
        "drop and revoke",
        "drop and disable client",
    ] {
        let mut node = Fixture::new();
        node.import(json!([{ "sha256": ABC, "client": "acme" }]));

        let (ana, id) = ("ana".into(), node.id_of("abc"));
        let disable = json!({ "disabled": true });
        let expire = json!({ "expires_in": "1h" });
        let (records, by_ana) = (&node.records, by(&ana));
        match decision {
            "revoke" => node.revoke("abc"),
            "disable" => drop(change_key(records, &id, change(disable), &by_ana)),
            "disable and drop" => {
                change_key(records, &id, change(disable), &by_ana).expect("there is room");
                node.drop_key(&id);
            }
            "drop and revoke" => {
                node.drop_key(&id);
                revoke_key(records, &id, &by_ana).expect("there is room");
            }
            "drop and disable client" => {
                node.drop_key(&id);
                change_client(records, "acme", change(disable), &by_ana).expect("there is room");
            }
            "expiry" => drop(change_key(records, &id, change(expire), &by_ana)),
            "disable client" => drop(change_client(records, "acme", change(disable), &by_ana)),
            _ => drop(revoke_client(records, "acme", &by_ana)),
        }
        node.lose_pepper();

        let renamed = json!([key_of("bolt", "abc")]);
        for source in ["kong", "tyk"] {
            let refused = node.import_from(source, renamed.clone());
            assert!(refused.is_err(), "{decision} {source}");
        }

        let keys = json!([{ "sha256": ABC, "client": "acme", "disabled": false }]);
        node.force("kong", keys.clone());
        node.import(keys);
        node.force("kong", json!([key_of("bolt", "def")]));
        assert_eq!(
            (node.client_of("abc"), node.client_of("def")),
            (None, Some("bolt".into())),
            "{decision}"
        );
    }
}

#[test]
fn a_lost_pepper_needs_no_force_if_no_decision_is_lost_with_it() {
    let mut node = Fixture::new();
    let expiring = json!([{ "sha256": ABC, "client": "acme", "expires": 4_000_000_000_000_u64 }]);
    node.import(expiring.clone());

    let ana = "ana".into();
    for disabled in [true, false] {
        let wanted = change(json!({ "disabled": disabled }));
        change_client(&node.records, "acme", wanted, &by(&ana)).expect("there is room");
    }
    node.drop_key(&node.id_of("abc"));
    node.lose_pepper();

    node.import(expiring);
    assert_eq!(node.client_of("abc"), Some("acme".into()));
}

#[test]
fn a_key_stays_expired_by_an_operators_decision_when_its_record_is_gone() {
    let node = Fixture::new();
    let keys = json!([{ "sha256": ABC, "client": "acme" }]);
    node.import(keys.clone());

    let (ana, expire) = ("ana".into(), change(json!({ "expires_in": "1h" })));
    change_key(&node.records, &node.id_of("abc"), expire, &by(&ana)).expect("there is room");
    assert_eq!(node.import(keys.clone()), ("unchanged".into(), 0));
    assert_eq!(node.client_of("abc"), Some("acme".into()));

    let later = node.without_keys();
    assert_eq!(later.import(keys).0, "revoked");
    assert_eq!(later.client_of("abc"), None);
}

#[test]
fn an_import_may_shorten_an_operators_expiry_but_not_lift_it() {
    let node = Fixture::new();
    let import = |expires: Value| {
        node.import(json!([{ "sha256": ABC, "client": "acme", "expires": expires }]));
        node.records.keys.keys_of_client("acme")[0].terms.expires
    };
    import(Value::Null);

    let (ana, id) = ("ana".into(), node.id_of("abc"));
    let set = |expires_in: Value| {
        let wanted = change(json!({ "expires_in": expires_in }));
        change_key(&node.records, &id, wanted, &by(&ana)).expect("there is room");
    };
    set(json!("1h"));

    let limit = import(Value::Null);
    assert!(limit.is_some());
    assert_eq!(import(json!(4_000_000_000_000_u64)), limit);
    assert_eq!(import(json!(1_000)), Some(1_000));
    assert_eq!(import(Value::Null), limit);

    set(Value::Null);
    assert_eq!(import(Value::Null), None);
}

#[test]
fn an_expired_key_is_noted_by_the_first_import_that_does_not_give_its_expiry() {
    let node = Fixture::new();
    node.import(json!([{ "sha256": ABC, "client": "acme", "expires": 1_000 }]));

    let keys = json!([{ "sha256": ABC, "client": "acme" }]);
    node.import(keys.clone());
    assert_eq!(node.import(keys.clone()), ("unchanged".into(), 0));
    assert_eq!(node.without_keys().import(keys).0, "revoked");
}

#[test]
fn a_forced_file_that_lacks_a_client_does_not_let_its_key_in_later() {
    for is_revoked in [true, false] {
        let mut node = Fixture::new();
        let acme = json!([{ "sha256": ABC, "client": "acme" }]);
        node.import(acme.clone());
        if is_revoked {
            node.revoke("abc");
        } else {
            let (ana, disable) = ("ana".into(), change(json!({ "disabled": true })));
            change_key(&node.records, &node.id_of("abc"), disable, &by(&ana)).expect("room");
        }
        node.lose_pepper();

        node.force("kong", json!([key_of("bolt", "def")]));
        let renamed = json!([key_of("renamed", "abc")]);
        assert!(node.import_from("kong", renamed).is_err());

        node.force("kong", acme);
        assert_eq!(node.client_of("abc"), None, "{is_revoked}");
    }
}

#[test]
fn a_forced_file_with_some_keys_of_a_client_does_not_let_its_revoked_key_in_later() {
    for source in ["kong", "tyk"] {
        let mut node = Fixture::new();
        node.import(json!([key_of("acme", "abc"), key_of("acme", "def")]));
        node.revoke("abc");
        node.lose_pepper();

        node.force("kong", json!([key_of("acme", "def")]));
        node.force(
            source,
            json!([key_of("acme", "abc"), key_of("bolt", "ghi")]),
        );
        assert_eq!(
            (node.client_of("abc"), node.client_of("ghi")),
            (None, Some("bolt".into()))
        );
    }
}

#[test]
fn new_keys_of_a_client_are_valid_again_once_an_operator_has_its_lost_keys_forgotten() {
    for is_revoked in [true, false] {
        let mut node = Fixture::new();
        node.import(json!([key_of("acme", "abc")]));
        if is_revoked {
            node.revoke("abc");
        } else {
            let (ana, disable) = ("ana".into(), change(json!({ "disabled": true })));
            change_key(&node.records, &node.id_of("abc"), disable, &by(&ana)).expect("room");
        }
        node.lose_pepper();

        let forget = |client: &str| {
            let keys = json!([key_of("acme", "abc")]);
            node.apply(
                json!({ "source": "kong", "keys": keys, "force": true, "forget_revoked": [client] }),
            )
        };
        assert!(forget("bolt").is_err());
        forget("acme").expect("there is a key to forget");
        assert!(forget("acme").is_err());

        node.import(json!([key_of("acme", "abc"), key_of("acme", "def")]));
        assert_eq!(
            (node.client_of("abc"), node.client_of("def")),
            (None, Some("acme".into()))
        );
    }
}

#[test]
fn a_file_without_a_column_does_not_lift_the_restriction_of_a_lost_key() {
    let restrictions = [
        ("networks", json!(["192.0.2.0/24"]), json!([])),
        ("expires", json!(4_000_000_000_000_u64), Value::Null),
        ("disabled", json!(true), json!(false)),
    ];

    for (column, restricted, lifted) in restrictions {
        for (has_column, is_dropped) in [(false, false), (true, false), (false, true), (true, true)]
        {
            let mut node = Fixture::new();
            let mut key = key_of("acme", "abc");
            key[column] = restricted.clone();
            node.import(json!([key]));
            if is_dropped {
                node.drop_key(&node.records.keys.keys_of_client("acme")[0].id.to_string());
                node = node.without_keys();
            }
            node.lose_pepper();

            let mut key = key_of("acme", "abc");
            if has_column {
                key[column] = lifted.clone();
            }
            let unforced = node.import_from("kong", json!([key]));
            assert_eq!(unforced.is_ok(), has_column, "{column}");

            node.force("kong", json!([key]));
            assert_eq!(node.client_of("abc").is_some(), has_column, "{column}");

            node.apply(json!({ "source": "kong", "forget_revoked": ["acme"] }))
                .expect("there is a key to forget");
            node.import(json!([key_of("acme", "def")]));
            assert!(node.client_of("def").is_some(), "{column}");
        }
    }
}

#[test]
fn no_command_succeeds_for_an_id_that_an_import_has_replaced() {
    for way in ["dropped", "pepper removed", "other source", "both peppers"] {
        let mut node = Fixture::new();
        node.import(json!([key_of("acme", "abc")]));
        let old = node.id_of("abc");

        let pepper = node.add_pepper();
        if way == "dropped" {
            node.drop_key(&old);
        }
        if way != "both peppers" {
            node.remove_pepper(pepper);
        }
        let source = if way == "other source" { "tyk" } else { "kong" };
        node.import_from(source, json!([key_of("acme", "abc")]))
            .expect("nothing is refused");

        let (ana, new, root) = ("ana".into(), node.id_of("abc"), node.records.root());
        let (records, by_ana) = (&node.records, by(&ana));
        let disable = change(json!({ "disabled": true }));
        for error in [
            revoke_key(records, &old, &by_ana).err(),
            change_key(records, &old, disable, &by_ana).err(),
            rotate(records, &old, Duration::ZERO, &by_ana).err(),
        ] {
            assert!(
                matches!(&error, Some(ChangeError::OutdatedId(id)) if id.to_string().contains(&new)),
                "{way}: {error:?}"
            );
        }
        assert_eq!(records.root(), root, "{way}");

        node.revoke("abc");
        revoke_key(records, &old, &by_ana).expect("no id is valid any more");
        assert_eq!(node.client_of("abc"), None);
    }
}

#[test]
fn a_lost_key_that_another_client_may_have_is_revoked_with_that_clients_new_ids() {
    let mut node = Fixture::new();
    node.import(json!([key_of("acme", "abc")]));
    let (ana, old) = ("ana".into(), node.id_of("abc"));
    node.lose_pepper();
    node.force("kong", json!([key_of("bolt", "def")]));

    let disable = change(json!({ "disabled": true }));
    let refused = change_key(&node.records, &old, disable, &by(&ana));
    assert!(matches!(refused, Err(ChangeError::OutdatedId(_))));

    for _repeated in 0..2 {
        let outdated = under_other_clients(&node.records, &old).expect("bolt may have it");
        assert!(outdated.describe_revocation().contains(&node.id_of("def")));
        revoke_key(&node.records, &old, &by(&ana)).expect("it is stored");
    }
    let keys = json!([key_of("acme", "abc")]);
    assert!(node.import_from("kong", keys).is_err());
}

#[test]
fn a_batch_with_a_new_client_needs_force_if_it_lacks_a_client_with_lost_keys() {
    let mut node = Fixture::new();
    node.import(json!([key_of("acme", "abc"), key_of("bolt", "def")]));
    node.lose_pepper();

    let root = node.records.root();
    let renamed = json!([key_of("renamed", "abc"), key_of("bolt", "def")]);
    let dry_run = change(json!({ "source": "kong", "keys": renamed }));
    assert!(plan(&node.records, dry_run, &"ana".into()).is_err());
    let refused = node.import_from("kong", renamed);
    assert!(matches!(refused, Err(ChangeError::Invalid(why)) if why.contains("client `acme`")));
    assert_eq!(node.records.root(), root);

    assert_eq!(node.import(json!([key_of("bolt", "def")])).0, "created");
    let with_new_client = json!([key_of("acme", "abc"), key_of("cora", "ghi")]);
    assert_eq!(node.import(with_new_client).0, "created created");
}

#[test]
fn a_senders_own_check_does_not_cover_a_lost_key_that_is_revoked_after_it() {
    let mut node = Fixture::new();
    node.import(json!([key_of("acme", "abc")]));
    let (ana, old) = ("ana".into(), node.id_of("abc"));
    node.lose_pepper();

    let keys = json!([key_of("renamed", "abc")]);
    let batch = json!({ "source": "kong", "keys": keys, "checks_lost_keys": true });
    plan(&node.records, change(batch.clone()), &ana).expect("the sender checks it");

    revoke_key(&node.records, &old, &by(&ana)).expect("there is room");
    assert!(node.apply(batch).is_err());
}

#[test]
fn clients_have_lost_keys_until_an_import_lists_them_or_they_are_forgotten() {
    let mut node = Fixture::new();
    let mut restricted = key_of("cora", "ghi");
    restricted["networks"] = json!(["192.0.2.0/24"]);
    node.import(json!([
        key_of("acme", "abc"),
        key_of("bolt", "def"),
        restricted
    ]));
    node.drop_key(&node.id_of("ghi"));
    node.lose_pepper();

    let listed = |node: &Fixture| {
        let empty = change(json!({ "source": "kong" }));
        let report = plan(&node.records, empty, &"ana".into())
            .expect("a plan")
            .lost;
        let restricted = report.lost_restrictions.iter().map(|it| &it.client);
        json!([report.clients_with_lost_keys, Vec::from_iter(restricted)])
    };
    assert_eq!(listed(&node.without_keys()), json!([[], ["cora"]]));

    node.force("tyk", json!([key_of("acme", "abc")]));
    assert_eq!(listed(&node), json!([["bolt"], ["cora"]]));

    node.apply(json!({ "source": "kong", "forget_revoked": ["bolt", "cora"] }))
        .expect("there is room");
    assert_eq!(listed(&node), json!([[], []]));
    node.restore_first_pepper();
    assert_eq!(node.client_of("def"), None);
}

#[test]
fn an_import_depends_on_the_pepper_only_if_it_gives_ids_around_a_rotation() {
    let mut node = Fixture::new();
    let depends = |node: &Fixture, client: &str, text: &str| {
        let keys = [key_of(client, text)];
        let batch = change(json!({ "source": "kong", "keys": keys, "checks_lost_keys": true }));
        let plan = plan(&node.records, batch, &"ana".into()).expect("a plan");
        plan.gives_ids_around_rotation()
    };
    assert!(!depends(&node, "acme", "abc"));
    let mut expired = key_of("acme", "jkl");
    expired["expires"] = 1_000.into();
    node.import(json!([
        key_of("acme", "abc"),
        key_of("bolt", "def"),
        expired
    ]));

    let old = node.add_pepper();
    assert!(depends(&node, "acme", "abc") && depends(&node, "cora", "ghi"));
    node.import(json!([key_of("acme", "abc")]));
    assert!(!depends(&node, "acme", "abc"));

    node.drop_key(&node.id_of("def"));
    node.remove_pepper(old);
    assert!(depends(&node, "bolt", "def") && !depends(&node, "acme", "ghi"));
}

#[test]
fn a_restored_pepper_does_not_bring_back_a_key_that_was_revoked_under_its_new_id() {
    for client in ["acme", "renamed"] {
        let mut node = Fixture::new();
        node.import(json!([key_of("acme", "abc"), key_of("acme", "def")]));
        node.lose_pepper();
        let keys = json!([key_of(client, "abc"), key_of(client, "def")]);
        node.force("kong", keys.clone());
        node.revoke("abc");

        node.restore_first_pepper();
        assert_eq!(node.client_of("abc"), None, "{client}");

        node.import(keys);
        assert_eq!(
            (node.client_of("abc"), node.client_of("def")),
            (None, Some(client.into()))
        );
    }
}

#[test]
fn the_key_of_a_revoked_client_is_recognised_again_once_an_import_has_listed_it() {
    let mut node = Fixture::new();
    let keys = json!([key_of("acme", "abc")]);
    node.import(keys.clone());
    revoke_client(&node.records, "acme", &by(&"ana".into())).expect("there is room");
    node.lose_pepper();

    node.import(keys);
    assert_eq!(node.import(json!([key_of("renamed", "abc")])).0, "revoked");
}

#[test]
fn an_import_on_a_node_that_lacks_the_new_pepper_loses_no_key() {
    let mut node = Fixture::new();
    let behind = Fixture::new().keyring;
    let keys = json!([key_of("acme", "abc"), key_of("acme", "def")]);
    node.import(json!([key_of("acme", "abc")]));
    let old = node.add_pepper();
    node.import(keys.clone());

    node.records.keys.set_peppers(&behind);
    node.import(keys.clone());
    node.records.keys.set_peppers(&node.keyring);
    let are_valid = |node: &Fixture| ["abc", "def"].map(|key| node.client_of(key).is_some());
    assert_eq!(are_valid(&node), [true; 2]);

    node.import(keys);
    node.remove_pepper(old);
    assert_eq!(are_valid(&node), [true; 2]);
}

#[test]
fn a_key_can_be_revoked_again_after_a_rotation_with_an_import() {
    let mut node = Fixture::new();
    node.import(json!([key_of("acme", "abc")]));
    let id = node.id_of("abc");
    node.revoke("abc");

    let old = node.add_pepper();
    node.import(json!([key_of("acme", "abc"), key_of("acme", "def")]));
    node.remove_pepper(old);

    revoke_key(&node.records, &id, &by(&"ana".into())).expect("it is revoked");
}

#[test]
fn a_key_that_was_set_aside_or_forgotten_can_still_be_kept_out() {
    let mut node = Fixture::new();
    let mut expiring = key_of("acme", "abc");
    expiring["expires"] = json!(4_000_000_000_000_u64);
    node.import(json!([expiring]));
    let (ana, id) = ("ana".into(), node.id_of("abc"));
    node.lose_pepper();

    node.apply(json!({ "source": "kong", "forget_revoked": ["acme"] }))
        .expect("there is a key to forget");
    node.import(json!([key_of("acme", "def")]));
    node.revoke("def");
    revoke_key(&node.records, &id, &by(&ana)).expect("it is revoked");

    assert!(node.import_from("kong", json!([expiring])).is_err());
}

#[test]
fn a_revoked_client_keeps_out_a_dropped_key_that_no_import_had_brought_back() {
    let mut node = Fixture::new();
    let keys = json!([key_of("acme", "abc"), key_of("acme", "def")]);
    node.import(keys.clone());
    for key in ["abc", "def"] {
        node.drop_key(&node.id_of(key));
    }
    node.lose_pepper();
    node.import(json!([key_of("acme", "def")]));

    let ana = "ana".into();
    revoke_client(&node.records, "acme", &by(&ana)).expect("there is room");
    create_client(&node.records, "acme", change(json!({})), &by(&ana)).expect("it is free");
    assert!(node.import_from("kong", keys).is_err());
}

#[test]
fn a_record_that_was_set_aside_takes_its_key_again_only_as_a_new_one() {
    for is_revoked in [true, false] {
        let mut node = Fixture::new();
        let keys = json!([key_of("acme", "abc")]);
        node.import(keys.clone());
        node.lose_pepper();
        node.import(keys.clone());
        let (ana, second) = ("ana".into(), node.id_of("abc"));
        if is_revoked {
            node.revoke("abc");
        }

        let pepper = node.restore_first_pepper();
        node.remove_pepper(pepper);
        if is_revoked {
            assert!(node.import_from("kong", keys).is_err());
        } else {
            assert_eq!(node.import(keys).0, "created");
            assert!(revoke_key(&node.records, &second, &by(&ana)).is_err());
        }
    }
}

#[test]
fn a_revoked_record_that_was_set_aside_stops_no_import_once_its_pepper_is_restored() {
    let mut node = Fixture::new();
    node.import(json!([key_of("acme", "abc")]));
    node.lose_pepper();
    node.import(json!([key_of("acme", "def")]));
    revoke_client(&node.records, "acme", &by(&"ana".into())).expect("there is room");

    node.restore_first_pepper();
    let keys = json!([key_of("acme", "abc"), key_of("bolt", "ghi")]);
    assert_eq!(node.import(keys).0, "revoked created");
}

#[test]
fn pausing_a_client_whose_dropped_key_is_back_stops_no_later_import() {
    let mut node = Fixture::new();
    node.import(json!([key_of("acme", "abc")]));
    node.drop_key(&node.id_of("abc"));
    node.lose_pepper();
    node.import(json!([key_of("acme", "abc")]));

    let ana = "ana".into();
    for disabled in [true, false] {
        let wanted = change(json!({ "disabled": disabled }));
        change_client(&node.records, "acme", wanted, &by(&ana)).expect("there is room");
    }

    node.import(json!([key_of("acme", "abc"), key_of("acme", "def")]));
    assert_eq!(node.client_of("def"), Some("acme".into()));
}

#[test]
fn a_lost_key_can_be_revoked_until_an_import_brings_a_new_key() {
    let mut node = Fixture::new();
    node.import(json!([key_of("acme", "abc"), key_of("bolt", "def")]));
    let (ana, old) = ("ana".into(), node.id_of("abc"));
    let pepper = node.add_pepper();
    node.import(json!([key_of("bolt", "def")]));
    node.remove_pepper(pepper);

    for _repeated in 0..2 {
        assert!(under_other_clients(&node.records, &old).is_none());
        revoke_key(&node.records, &old, &by(&ana)).expect("it is revoked");
    }
    assert!(
        node.import_from("kong", json!([key_of("acme", "abc")]))
            .is_err()
    );
}

#[test]
fn a_dropped_key_is_not_taken_for_a_revoked_one_while_its_pepper_is_still_held() {
    let mut node = Fixture::new();
    let plain = json!([{ "sha256": ABC, "client": "acme" }]);
    let restricted = json!([{ "sha256": DEF, "client": "bolt" }]);
    node.import(plain.clone());
    node.import(restricted.clone());

    let (ana, ids) = ("ana".into(), [node.id_of("abc"), node.id_of("def")]);
    let disable = change(json!({ "disabled": true }));
    change_key(&node.records, &ids[1], disable, &by(&ana)).expect("there is room");
    node.add_pepper();
    for id in &ids {
        node.drop_key(id);
    }

    assert_eq!(node.import(plain.clone()).0, "created");
    assert_eq!(node.import(plain), ("unchanged".into(), 0));
    assert_eq!(node.client_of("abc"), Some("acme".into()));
    assert!(node.import_from("kong", restricted).is_err());
}
