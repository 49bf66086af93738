use super::*;
use crate::credentials::record_content::{
    self, API_KEY_TERMS_GROUP, FILE_TERMS_GROUP, OPERATOR_TERMS_GROUP,
};
use cluster::{
    keyring::{Keyring, SecretKey},
    replica::{RecordEdit, Replica},
};
use config::{AccessRules, RequiredValues};

pub(crate) fn wall(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(1_700_000_000 + seconds)
}

fn keyring(pepper: u8) -> Keyring {
    Keyring::new([1, pepper, 3].map(|bits| SecretKey::new([bits; 32])))
}

/// A node's records and the registry that they fill.
pub(crate) struct ApiKeyFixture {
    pub(crate) replica: Replica,
    pub(crate) keys: ApiKeyRegistry,
}

impl ApiKeyFixture {
    pub(crate) fn new() -> Self {
        let node = Self {
            replica: Replica::default(),
            keys: ApiKeyRegistry::default(),
        };
        node.keys.set_peppers(&keyring(2));
        node
    }

    pub(crate) fn write(
        &mut self,
        id: RecordId,
        kind: RecordKind,
        groups: Vec<(u32, bytes::Bytes)>,
        end: bool,
    ) {
        let edit = RecordEdit {
            id,
            kind,
            author: "ops".into(),
            groups,
            end,
        };
        let record = self
            .replica
            .prepare_edit(edit, &"a".into(), wall(0))
            .expect("it may be written");
        let merged = self.replica.merge(record, wall(0)).expect("its own record");
        self.keys.apply_records([&merged.record]);
    }

    /// Makes a key, and its client if there is none yet.
    fn make(&mut self, number: u8, client: &str, terms: &ApiKeyTerms) -> Secret {
        if self.replica.get(client_record_id(client, 0)).is_none() {
            self.client(
                ClientProfile {
                    name: client.into(),
                    ..ClientProfile::default()
                },
                false,
            );
        }

        self.make_alone(number, client, terms)
    }

    fn make_alone(&mut self, number: u8, client: &str, terms: &ApiKeyTerms) -> Secret {
        let made = self
            .keys
            .generate("live", ApiKeyId::new(number.into()), &[number; 32])
            .expect("there is a pepper");

        let proof = made.to_proof(
            client.into(),
            client_record_id(client, 0),
            "live".into(),
            wall(0),
        );
        let groups = vec![
            (API_KEY_PROOF_GROUP, record_content::to_json(&proof)),
            (API_KEY_TERMS_GROUP, record_content::to_json(terms)),
        ];
        self.write(made.id.record_id(), RecordKind::API_KEY, groups, false);

        made.secret
    }

    fn store(&mut self, edit: Option<RecordEdit>) {
        let edit = edit.expect("there is a pepper");
        self.write(edit.id, edit.kind, edit.groups, false);
    }

    /// Imports an API key of another gateway.
    fn import(&mut self, text: &str, client: &str) -> ApiKeyId {
        if !self.keys.has_lookup_key() {
            let key = SecretKey::new([9; 32]);
            self.store(self.keys.create_lookup_key(&key, &"a".into(), wall(0)));
        }

        let imported = self.keys.new_import(&sha256(text.as_bytes()));
        self.import_as(&imported.expect("there is a lookup key"), client, "{}")
    }

    fn import_as(&mut self, key: &ImportedApiKey, client: &str, file: &'static str) -> ApiKeyId {
        let profile = ClientProfile {
            name: client.into(),
            ..ClientProfile::default()
        };
        self.client(profile, false);

        let owner = client_record_id(client, 0);
        let proof = key.to_proof("kong".into(), client.into(), owner, wall(0));
        let groups = vec![
            (API_KEY_PROOF_GROUP, record_content::to_json(&proof)),
            (FILE_TERMS_GROUP, file.into()),
        ];
        self.write(key.id.record_id(), RecordKind::API_KEY, groups, false);
        key.id
    }

    fn set_operator_terms(&mut self, key: ApiKeyId, terms: &'static str) {
        let groups = vec![(OPERATOR_TERMS_GROUP, terms.into())];
        self.write(key.record_id(), RecordKind::API_KEY, groups, false);
    }

    fn restart(&mut self, keyring: &Keyring) {
        self.keys = ApiKeyRegistry::default();
        self.keys.set_peppers(keyring);
        self.keys.apply_records(self.replica.iter());
    }

    pub(crate) fn client(&mut self, profile: ClientProfile, end: bool) {
        let id = client_record_id(&profile.name, 0);
        self.write(
            id,
            RecordKind::CLIENT,
            vec![(CLIENT_PROFILE_GROUP, record_content::to_json(&profile))],
            end,
        );
    }

    fn authenticate(&self, secret: &Secret, at: u64) -> Result<String, KeyRefusal> {
        self.keys
            .authenticate(secret.reveal().as_bytes(), wall(at))
            .map(|key| key.client.name.to_string())
            .map_err(KeyRefusal::from)
    }
}

#[test]
fn keys_of_a_deleted_client_stay_revoked_forever() {
    let mut node = ApiKeyFixture::new();
    let secret = node.make(1, "acme", &ApiKeyTerms::default());
    let profile = ClientProfile {
        name: "acme".into(),
        ..ClientProfile::default()
    };
    node.client(profile.clone(), false);
    assert_eq!(node.authenticate(&secret, 0), Ok("acme".into()));

    node.client(profile, true);
    for days in [31, 401, 4_000] {
        let later = days * 24 * 60 * 60;
        node.replica.remove_expired(wall(later), true);

        node.restart(&keyring(2));
        assert_eq!(
            node.authenticate(&secret, later),
            Err(KeyRefusal::Revoked),
            "after {days} days"
        );
    }
}

#[test]
fn a_valid_key_identifies_its_client() {
    let mut node = ApiKeyFixture::new();
    let terms = ApiKeyTerms {
        expires: Some(unix_millis(wall(60))),
        ..ApiKeyTerms::default()
    };
    let (acme, other) = (
        node.make(1, "acme", &terms),
        node.make(2, "other", &ApiKeyTerms::default()),
    );
    assert_eq!(
        (node.authenticate(&acme, 1), node.authenticate(&other, 1)),
        (Ok("acme".into()), Ok("other".into()))
    );
    assert_eq!(node.authenticate(&acme, 60), Err(KeyRefusal::Expired));

    let id = ApiKeyId::new(1);
    assert_eq!(
        node.keys.get(id).and_then(|key| key.last_used()),
        Some(wall(0) - Duration::from_secs(20)),
        "to the minute"
    );

    // A well-formed key with the right id and another secret.
    let forged = node
        .keys
        .generate("live", id, &[9; 32])
        .expect("there is a pepper")
        .secret;
    assert_eq!(node.authenticate(&forged, 1), Err(KeyRefusal::Unknown));
}

#[test]
fn a_recognised_key_still_has_to_be_complete() {
    let mut node = ApiKeyFixture::new();
    let key = node.make(1, "acme", &ApiKeyTerms::default());
    assert_eq!(
        node.authenticate(&key, 1),
        Ok("acme".into()),
        "and is recognised from now on"
    );

    let right = key.reveal();
    for wrong in [
        right.replace("live", "test"),
        right.replacen("shl_live", "shl__live", 1),
        format!("x{right}"),
        format!("{right}x"),
        right[1..].into(),
    ] {
        assert_eq!(
            node.authenticate(&Secret::new(wrong.as_str()), 1),
            Err(KeyRefusal::Unknown),
            "{wrong}"
        );
    }

    assert_eq!(node.authenticate(&key, 1), Ok("acme".into()));
}

#[test]
fn only_the_complete_key_is_told_that_it_was_revoked() {
    let mut node = ApiKeyFixture::new();
    let key = node.make(1, "acme", &ApiKeyTerms::default());
    node.write(
        ApiKeyId::new(1).record_id(),
        RecordKind::API_KEY,
        Vec::new(),
        true,
    );
    assert_eq!(node.authenticate(&key, 1), Err(KeyRefusal::Revoked));

    let forged = node
        .keys
        .generate("live", ApiKeyId::new(1), &[9; 32])
        .expect("there is a pepper")
        .secret;
    assert_eq!(node.authenticate(&forged, 1), Err(KeyRefusal::Unknown));
}

#[test]
fn changes_of_a_client_apply_to_its_keys() {
    let mut node = ApiKeyFixture::new();
    let key = node.make(1, "acme", &ApiKeyTerms::default());
    let profile = |disabled| ClientProfile {
        name: "acme".into(),
        plan: Some("gold".into()),
        disabled,
        ..ClientProfile::default()
    };

    node.client(profile(true), false);
    assert_eq!(node.authenticate(&key, 1), Err(KeyRefusal::Disabled));

    node.client(profile(false), false);
    assert_eq!(node.authenticate(&key, 1), Ok("acme".into()));
    assert_eq!(
        node.keys
            .get(ApiKeyId::new(1))
            .and_then(|key| key.identity().plan())
            .as_deref(),
        Some("gold")
    );

    node.client(profile(false), true);
    assert_eq!(node.authenticate(&key, 1), Err(KeyRefusal::Revoked));
}

#[test]
fn a_key_is_refused_until_the_record_of_its_client_arrives() {
    let mut node = ApiKeyFixture::new();
    let key = node.make_alone(1, "acme", &ApiKeyTerms::default());
    assert_eq!(
        node.authenticate(&key, 1),
        Err(KeyRefusal::Unknown),
        "its client may have been revoked"
    );
    assert!(node.keys.is_client_missing(client_record_id("acme", 0)));

    node.client(
        ClientProfile {
            name: "acme".into(),
            ..ClientProfile::default()
        },
        false,
    );

    assert_eq!(
        (
            node.authenticate(&key, 1),
            node.keys.is_client_missing(client_record_id("acme", 0))
        ),
        (Ok("acme".into()), false)
    );
}

#[test]
fn a_new_client_of_the_same_name_does_not_inherit_keys() {
    let mut node = ApiKeyFixture::new();
    let key = node.make(1, "acme", &ApiKeyTerms::default());
    let profile = ClientProfile {
        name: "acme".into(),
        ..ClientProfile::default()
    };
    node.client(profile.clone(), true);

    node.write(
        client_record_id("acme", 1),
        RecordKind::CLIENT,
        vec![(CLIENT_PROFILE_GROUP, record_content::to_json(&profile))],
        false,
    );
    assert_eq!(node.authenticate(&key, 1), Err(KeyRefusal::Revoked));
}

#[test]
fn a_generated_key_needs_no_secret() {
    let mut node = ApiKeyFixture::new();
    let key = node.make(1, "acme", &ApiKeyTerms::default());

    node.restart(&keyring(7));
    assert_eq!(node.authenticate(&key, 1), Ok("acme".into()));
    assert_eq!(node.keys.count_unverifiable(wall(1)), 0);
}

#[test]
fn a_key_that_is_hashed_with_a_pepper_outlives_it_once_that_is_a_lookup_key() {
    let mut node = ApiKeyFixture::new();
    node.keys.has_peers.store(true, Relaxed);
    let key = node.make(1, "acme", &ApiKeyTerms::default());

    node.restart(&keyring(7));
    assert_eq!(node.authenticate(&key, 1), Err(KeyRefusal::Unknown));
    assert_eq!(node.keys.count_unverifiable(wall(1)), 1);

    let old = SecretKey::new([2; 32]);
    node.keys
        .set_peppers_and_keep(&keyring(7), std::slice::from_ref(&old));
    node.store(node.keys.keep_as_lookup_key(old.id(), &"a".into()));
    node.restart(&keyring(7));
    assert_eq!(node.authenticate(&key, 1), Ok("acme".into()));
    assert!(!node.keys.has_lookup_key(), "it is only searched");
}

#[test]
fn a_key_allows_what_its_terms_say() {
    let mut node = ApiKeyFixture::new();
    let terms = ApiKeyTerms {
        scopes: vec!["read".into(), "write".into()],
        networks: vec!["10.0.0.0/8".parse().expect("a network")],
        methods: vec!["GET".into()],
        ..ApiKeyTerms::default()
    };
    node.make(1, "acme", &terms);

    let key = node.keys.get(ApiKeyId::new(1)).expect("it was made");
    let check = |from: &str, method: http::Method, scopes: &[&str]| {
        let scopes = RequiredValues {
            values: scopes.iter().map(|scope| Arc::from(*scope)).collect(),
            any: false,
        };
        let rules = AccessRules {
            scopes: scopes.into(),
            ..AccessRules::default()
        };
        key.check_access(from.parse().expect("an address"), &method)
            .and_then(|()| key.identity().check_access(&rules))
    };

    assert_eq!(check("10.1.2.3", http::Method::GET, &["read"]), Ok(()));
    assert_eq!(
        check("10.1.2.3", http::Method::GET, &["read", "admin"]),
        Err(AccessDenial::Scope)
    );
    assert_eq!(
        check("10.1.2.3", http::Method::POST, &[]),
        Err(AccessDenial::Method)
    );
    assert_eq!(
        check("192.0.2.1", http::Method::GET, &[]),
        Err(AccessDenial::Network)
    );
}

#[test]
fn debug_output_contains_no_hash() {
    let mut node = ApiKeyFixture::new();
    node.make(1, "acme", &ApiKeyTerms::default());
    let key = node.keys.get(ApiKeyId::new(1)).expect("it was made");
    assert_eq!(format!("{key:?}"), format!("ApiKey({} of acme)", key.id));
}

#[test]
fn an_imported_key_is_any_text_and_identifies_its_client() {
    let mut node = ApiKeyFixture::new();
    let long = "long ".repeat(100);
    let texts = [
        "short",
        "IL1deIyHyQA40WpeLeA1bIUXuvTwlGjo",
        "shl_live_7KqXw2TnB4sP_of_another_cluster",
        &long,
    ];

    for (number, text) in texts.iter().enumerate() {
        assert_eq!(
            node.authenticate(&Secret::new(*text), 1),
            Err(KeyRefusal::Unknown),
            "{text}"
        );
        node.import(text, &format!("client-{number}"));
    }

    // The second time, the key is recognised.
    for (number, text) in texts.iter().enumerate().chain(texts.iter().enumerate()) {
        assert_eq!(
            node.authenticate(&Secret::new(*text), 1),
            Ok(format!("client-{number}")),
            "{text}"
        );
        assert_eq!(
            node.authenticate(&Secret::new(format!("{text}x")), 1),
            Err(KeyRefusal::Unknown),
            "{text}"
        );
        assert!(
            node.keys
                .authenticate_operator(text.as_bytes(), wall(1))
                .is_err()
        );
    }
}

#[test]
fn a_recognised_imported_key_is_refused_as_soon_as_it_is_disabled_or_revoked() {
    let (mut node, key) = (
        ApiKeyFixture::new(),
        Secret::new("IL1deIyHyQA40WpeLeA1bIUXuvTwlGjo"),
    );
    let id = node.import(key.reveal(), "acme");
    assert_eq!(node.authenticate(&key, 1), Ok("acme".into()));

    node.set_operator_terms(id, r#"{"disabled":true}"#);
    assert_eq!(node.authenticate(&key, 1), Err(KeyRefusal::Disabled));

    node.set_operator_terms(id, "{}");
    assert_eq!(node.authenticate(&key, 1), Ok("acme".into()));
    node.write(id.record_id(), RecordKind::API_KEY, Vec::new(), true);
    assert_eq!(node.authenticate(&key, 1), Err(KeyRefusal::Revoked));
}

#[test]
fn imported_keys_are_locked_without_the_pepper_of_their_lookup_key() {
    let (mut node, key) = (ApiKeyFixture::new(), Secret::new("weak"));
    node.import(key.reveal(), "acme");

    node.restart(&keyring(7));
    assert_eq!(node.authenticate(&key, 1), Err(KeyRefusal::Unknown));
    assert!(node.keys.are_imports_locked());

    node.keys.set_peppers(&keyring(2));
    assert_eq!(node.authenticate(&key, 1), Ok("acme".into()));
    assert!(!node.keys.are_imports_locked());
}

#[test]
fn each_record_of_a_migrated_key_can_refuse_it() {
    let replaced = r#"{"superseded":"replaced","expires":1}"#;
    let dropped = r#"{"superseded":"dropped"}"#;
    for (file, is_revoked, expected) in [
        ("{}", false, Ok(())),
        ("{}", true, Err(KeyRefusal::Revoked)),
        (r#"{"expires":1}"#, false, Err(KeyRefusal::Expired)),
        (
            r#"{"state":{"missing":true}}"#,
            false,
            Err(KeyRefusal::Disabled),
        ),
        (replaced, false, Ok(())),
        (replaced, true, Err(KeyRefusal::Revoked)),
        (dropped, true, Ok(())),
    ] {
        let (mut node, key) = (
            ApiKeyFixture::new(),
            Secret::new("IL1deIyHyQA40WpeLeA1bIUXuvTwlGjo"),
        );
        let first = node.import(key.reveal(), "acme");
        assert_eq!(node.authenticate(&key, 1), Ok("acme".into()));

        let mut others = node.keys.possible_imports(&sha256(key.reveal().as_bytes()));
        others.retain(|other| other.id != first);
        let second = node.import_as(&others[0], "acme", file);
        if is_revoked {
            node.write(second.record_id(), RecordKind::API_KEY, Vec::new(), true);
        }
        assert_eq!(
            node.authenticate(&key, 1).map(drop),
            expected,
            "{file} {is_revoked}"
        );
    }
}
