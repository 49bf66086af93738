use super::{users::HashedPassword, *};
use crate::passwords::PasswordUser;
use actors::credentials::api_keys::{ApiKeyPurpose, KeyRefusal};
use cluster::keyring::{Keyring, SecretKey};
use real_world::RealWorld;
use serde_json::Value;

struct Fixture(ReplicatedRecords);

const ADMIN: bool = true;
const CLIENT_ADMIN: bool = false;

fn read<T: serde::de::DeserializeOwned>(json: Value) -> T {
    serde_json::from_value(json).expect("a command")
}

impl Fixture {
    fn new() -> Self {
        let records = ReplicatedRecords::in_memory(Arc::new(RealWorld::new()), "a");
        records.keys.set_peppers(&Keyring::new(
            [1, 2, 3].map(|bits| SecretKey::new([bits; 32])),
        ));
        Self(records)
    }

    /// Gives a command as an operator with or without the role `admin`. Returns the response, or
    /// whether the role is missing.
    fn command<T: Serialize>(
        &self,
        is_admin: bool,
        command: impl FnOnce(
            &ReplicatedRecords,
            &ChangeContext<'_>,
        ) -> Result<AppliedChange<T>, ChangeError>,
    ) -> Result<Value, bool> {
        let context = ChangeContext {
            author: &"ben".into(),
            is_admin,
            idempotency_key: None,
            expected_state: None,
        };
        command(&self.0, &context)
            .map(|done| json!(done.reply))
            .map_err(|why| matches!(why, ChangeError::NotAdmin(_)))
    }

    fn create_user(&self, is_admin: bool, name: &str, terms: Value) -> Result<Value, bool> {
        self.command(is_admin, |records, context| {
            users::create(records, name, self.password(), read(terms), context)
        })
    }

    fn password(&self) -> HashedPassword {
        HashedPassword::new(&self.0, "correct horse").expect("a password")
    }

    fn renew_secret(&self, client: &str, change: Value) -> Value {
        self.command(CLIENT_ADMIN, |records, context| {
            renew_secret(records, client, read(change), OVERLAP, b"", context)
        })
        .expect("a secret")
    }

    fn sign_in(&self, name: &str) -> String {
        let (record, client) = self.0.keys.client_named(name).expect("a client");
        let user = PasswordUser {
            user: client.user().expect("a user"),
            client,
            record,
        };
        let made = self
            .command(CLIENT_ADMIN, |records, context| {
                sign_in(records, &user, context)
            })
            .expect("a token");

        made["key"].as_str().expect("a token").into()
    }

    fn refusal(&self, token: &str) -> Option<KeyRefusal> {
        self.0
            .keys
            .authenticate_operator(token.as_bytes(), self.0.wall())
            .err()
            .map(|refused| refused.reason)
    }
}

fn text<'a>(json: &'a Value, member: &str) -> &'a str {
    json[member].as_str().expect("a text")
}

#[test]
fn a_client_admin_gains_no_role_in_the_admin_api() {
    let node = Fixture::new();
    assert_eq!(
        node.create_user(CLIENT_ADMIN, "eve", json!({ "admin_roles": ["viewer"] })),
        Err(true)
    );

    node.create_user(ADMIN, "ana", json!({ "admin_roles": ["viewer"] }))
        .expect("a user");
    node.create_user(CLIENT_ADMIN, "bob", json!({ "roles": ["buyer"] }))
        .expect("a user");
    let secret = node.command(ADMIN, |records, context| {
        renew_secret(records, "ana", read(json!({})), OVERLAP, b"", context)
    });
    let secret = secret.expect("a secret");

    type Command<'a> = Box<dyn Fn(&str) -> Result<Value, bool> + 'a>;

    let key = "-----BEGIN PUBLIC KEY-----\n\
               MCowBQYDK2VwAyEA11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo=\n\
               -----END PUBLIC KEY-----\n";
    let commands: [(&str, Command<'_>); 7] = [
        (
            "password",
            Box::new(|name| {
                node.command(CLIENT_ADMIN, |records, context| {
                    users::change(
                        records,
                        name,
                        Some(node.password()),
                        read(json!({})),
                        context,
                    )
                })
            }),
        ),
        (
            "scopes",
            Box::new(|name| {
                node.command(CLIENT_ADMIN, |records, context| {
                    users::change(
                        records,
                        name,
                        None,
                        read(json!({ "scopes": ["a"] })),
                        context,
                    )
                })
            }),
        ),
        (
            "state",
            Box::new(|name| {
                node.command(CLIENT_ADMIN, |records, context| {
                    change_client(records, name, read(json!({ "disabled": true })), context)
                })
            }),
        ),
        (
            "secret",
            Box::new(|name| {
                node.command(CLIENT_ADMIN, |records, context| {
                    renew_secret(records, name, read(json!({})), OVERLAP, b"", context)
                })
            }),
        ),
        (
            "keys",
            Box::new(|name| {
                node.command(CLIENT_ADMIN, |records, context| {
                    set_public_keys(records, name, read(json!({ "public_keys": key })), context)
                })
            }),
        ),
        (
            "end",
            Box::new(|name| {
                node.command(CLIENT_ADMIN, |records, context| {
                    users::delete(records, name, context)
                })
            }),
        ),
        (
            "end of the client",
            Box::new(|name| {
                node.command(CLIENT_ADMIN, |records, context| {
                    revoke_client(records, name, context)
                })
            }),
        ),
    ];

    for (what, command) in &commands {
        assert_eq!(command("ana"), Err(true), "{what}");
        assert!(command("bob").is_ok(), "{what}");
    }

    for (is_admin, expected) in [(CLIENT_ADMIN, Some(true)), (ADMIN, None)] {
        let rotated = node.command(is_admin, |records, context| {
            rotate(records, text(&secret, "id"), OVERLAP, context)
        });
        assert_eq!(rotated.err(), expected);
    }
}

#[test]
fn a_user_needs_a_name_of_its_own() {
    let node = Fixture::new();
    node.renew_secret("acme", json!({}));
    for name in ["acme", "admin", "peer", "a b", ""] {
        assert_eq!(
            node.create_user(ADMIN, name, json!({})),
            Err(false),
            "{name}"
        );
    }

    assert!(users::find(&node.0, "acme").is_none());

    node.command(CLIENT_ADMIN, |records, context| {
        users::change(
            records,
            "acme",
            Some(node.password()),
            read(json!({})),
            context,
        )
    })
    .expect("a client may get a password");
    assert!(users::find(&node.0, "acme").is_some());
}

#[test]
fn a_new_secret_has_the_scopes_of_the_old_one_which_ends_later() {
    let node = Fixture::new();
    let first = node.renew_secret("acme", json!({ "scopes": ["read"] }));
    let second = node.renew_secret("acme", json!({ "expires_in": "90d" }));
    assert!(text(&first, "key").starts_with("shl_secret_"));
    assert_eq!(
        (&second["scopes"], &second["replaces"]["id"]),
        (&json!(["read"]), &first["id"])
    );
    assert!(
        first["expires"].is_null()
            && text(&second, "expires") > text(&second["replaces"], "expires")
    );

    for secret in [&first, &second] {
        let (keys, secret) = (&node.0.keys, text(secret, "key").as_bytes());
        assert!(
            keys.authenticate_client_secret(secret, node.0.wall())
                .is_ok()
        );
        assert!(
            keys.authenticate(secret, node.0.wall()).is_err(),
            "no route accepts it"
        );

        let verdict = verify_key(&node.0, secret);
        assert_eq!(
            (&*verdict.result, verdict.r#type.as_deref()),
            ("granted", Some("secret"))
        );
    }

    let rotated = node.command(CLIENT_ADMIN, |records, context| {
        rotate(records, text(&second, "id"), OVERLAP, context)
    });
    assert_eq!(rotated.expect("a secret")["type"], "secret");
}

#[test]
fn a_key_never_becomes_a_secret() {
    let node = Fixture::new();
    let order = read(json!({ "client": "acme", "env": "secret" }));
    let key = node
        .command(CLIENT_ADMIN, |records, context| {
            make(records, order, b"", context)
        })
        .expect("a key");
    assert!(node.renew_secret("acme", json!({}))["replaces"].is_null());

    let rotated = node
        .command(CLIENT_ADMIN, |records, context| {
            rotate(records, text(&key, "id"), OVERLAP, context)
        })
        .expect("a key");

    for key in [&key, &rotated] {
        let found = node
            .0
            .keys
            .authenticate(text(key, "key").as_bytes(), node.0.wall())
            .expect("a valid key");
        assert_eq!(
            (found.purpose, &key["type"]),
            (ApiKeyPurpose::Caller, &json!("key"))
        );
    }
}

#[test]
fn tokens_of_a_user_end_with_the_password_and_fill_no_space() {
    let node = Fixture::new();
    let terms = json!({ "admin_roles": ["viewer"] });
    node.create_user(ADMIN, "ana", terms).expect("a user");

    let shown: Vec<String> = (0..40).map(|_| node.sign_in("ana")).collect();
    assert_eq!(
        shown
            .iter()
            .filter(|token| node.refusal(token).is_none())
            .count(),
        32
    );
    assert_eq!((node.refusal(&shown[39]), node.0.keys.len()), (None, 32));

    let change = |password: Option<HashedPassword>, change: Value| {
        node.command(ADMIN, |records, context| {
            users::change(records, "ana", password, read(change), context)
        })
        .expect("a user")
    };

    change(None, json!({ "disabled": true }));
    assert_eq!(node.refusal(&shown[39]), Some(KeyRefusal::Disabled));

    change(None, json!({ "disabled": false }));
    assert_eq!(
        (node.refusal(&shown[39]), tokens(&node.0).len()),
        (None, 32)
    );

    change(Some(node.password()), json!({}));
    assert!(shown.iter().all(|token| node.refusal(token).is_some()));
    assert_eq!(
        (tokens(&node.0).len(), node.refusal(&node.sign_in("ana"))),
        (0, None)
    );
}

#[test]
fn nothing_that_is_shown_has_a_hash() {
    let node = Fixture::new();
    let shown = node
        .create_user(ADMIN, "ana", json!({ "scopes": ["read"] }))
        .expect("a user");
    node.renew_secret("ana", json!({}));

    let records: Vec<Record> = node.0.with_replica(|replica| replica.iter().collect());
    let stored = format!(
        "{:?}",
        records.iter().map(Record::encode).collect::<Vec<_>>()
    );
    assert!(stored.contains("$argon2id$"));

    let dumped: Vec<Value> = records
        .iter()
        .flat_map(|record| {
            [
                record_json(record),
                json!(client_report(record)),
                json!(user_report(record)),
            ]
        })
        .collect();

    for text in [json!(dumped).to_string(), shown.to_string()] {
        assert!(
            text.contains("ana") && !text.contains("argon2") && !text.contains("hash"),
            "{text}"
        );
    }
}
