use super::*;
use crate::ReplicatedRecords;
use actors::credentials::{
    api_keys::client_record_id,
    record_content::{
        CLIENT_PROFILE_GROUP, ClientProfile, USER_PASSWORD_GROUP, UserPassword, to_json,
    },
};
use cluster::{
    lock,
    replica::{RecordEdit, RecordKind},
};
use real_world::RealWorld;

struct Fixture {
    world: Arc<RealWorld>,
    records: ReplicatedRecords,
    checks: PasswordChecks,
}

impl Fixture {
    /// Creates a fixture with the user `ana`, the disabled user `bob`, and the client `acme`, which
    /// has no password.
    fn new() -> Self {
        let world = Arc::new(RealWorld::new());
        let fixture = Self {
            records: ReplicatedRecords::in_memory(world.clone(), "a"),
            world,
            checks: PasswordChecks::default(),
        };
        fixture.write("ana", Some("correct horse"), false);
        fixture.write("bob", Some("correct horse"), true);
        fixture.write("acme", None, false);
        fixture
    }

    fn write(&self, name: &str, password: Option<&str>, disabled: bool) {
        let profile = ClientProfile {
            name: name.into(),
            disabled,
            ..ClientProfile::default()
        };
        let hash = password.map(|password| hash_password(password, [7; 16]).expect("a password"));
        let password = hash.map(|hash| {
            to_json(&UserPassword {
                hash: hash.into(),
                ..UserPassword::default()
            })
        });

        let groups = [(CLIENT_PROFILE_GROUP, to_json(&profile))]
            .into_iter()
            .chain(password.map(|hash| (USER_PASSWORD_GROUP, hash)));
        let id = client_record_id(name, 0);
        let edit = RecordEdit {
            id,
            kind: RecordKind::CLIENT,
            author: "root".into(),
            groups: groups.collect(),
            end: false,
        };
        self.records.write(vec![edit]).expect("there is room");
    }

    async fn check(&self, name: &str, password: &str) -> Result<String, PasswordError> {
        let throttle = LoginThrottle::default();
        let context = PasswordContext {
            world: &*self.world,
            clients: &self.records.keys,
            throttle: &throttle,
        };
        let checked = self
            .checks
            .check(context, name, password.as_bytes(), [127, 0, 0, 1].into())
            .await;
        checked.map(|user| user.client.name.to_string())
    }

    fn remembered(&self) -> usize {
        lock(&self.checks.remembered).len()
    }
}

#[tokio::test]
async fn only_an_enabled_user_with_the_right_password_is_let_in() {
    let node = Fixture::new();
    assert_eq!(
        node.check("ana", "correct horse").await.as_deref(),
        Ok("ana")
    );

    for (name, password) in [
        ("ana", "correct hors"),
        ("ana", ""),
        ("bob", "correct horse"),
        ("acme", ""),
        ("eve", "correct horse"),
        ("", ""),
    ] {
        assert_eq!(
            node.check(name, password).await,
            Err(PasswordError::Wrong),
            "{name} {password:?}"
        );
    }
}

#[tokio::test]
async fn a_remembered_password_ends_with_its_user() {
    let node = Fixture::new();
    for _ in 0..3 {
        assert!(node.check("ana", "correct horse").await.is_ok());
        assert_eq!(node.remembered(), 1, "it is hashed once");
    }

    node.write("ana", None, true);
    assert_eq!(
        node.check("ana", "correct horse").await,
        Err(PasswordError::Wrong),
        "disabled"
    );

    node.write("ana", Some("battery staple"), false);
    assert_eq!(
        node.check("ana", "correct horse").await,
        Err(PasswordError::Wrong),
        "changed"
    );
    assert!(node.check("ana", "battery staple").await.is_ok());
}

#[tokio::test]
async fn more_passwords_than_can_wait_are_refused() {
    let node = Fixture::new();
    let all = node
        .checks
        .places
        .clone()
        .acquire_many_owned(WAITING_MAX as u32)
        .await
        .expect("it is never closed");
    assert_eq!(
        node.check("ana", "correct horse").await,
        Err(PasswordError::Busy)
    );

    drop(all);
    assert!(node.check("ana", "correct horse").await.is_ok());
}
