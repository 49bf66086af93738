//! Users and secrets of clients, as operators manage them on the command line, and users who sign
//! in to the admin API.

use base64::{Engine, engine::general_purpose::STANDARD};
use rcgen::KeyPair;
use serde_json::{Value, json};
use shoal_tests::{Answer, Gateway, ask, listener, peers};
use std::{fs, process::Output};

const ADMIN: &str = "[admin]\nbind = \"127.0.0.1:0\"\ntoken = { env = \"TOKEN\" }\n";

/// A node, and the `shoal` command for it.
struct Operated(Gateway);

/// What a command printed.
struct Printed {
    exit: i32,
    out: String,
    err: String,
}

impl Operated {
    async fn new() -> Self {
        let keys = "[auth.partner]\ntype = \"api_key\"\n[[route]]\nid = \"all\"\nmatch = \"/**\"\n\
                    respond = {}\n";
        Self(Gateway::start(&format!("{ADMIN}{}{keys}", listener(""))).await)
    }

    /// Runs a command with the token of `[admin]`.
    async fn shoal(&self, line: &str, input: &str) -> Printed {
        let (address, token) = (self.0.admin().to_string(), self.0.admin_token());
        let environment = [("SHOAL_ADMIN", &*address), ("SHOAL_TOKEN", &*token)];
        let Output {
            status,
            stdout,
            stderr,
        } = peers::shoal(&line.split(' ').collect::<Vec<_>>(), &environment, input).await;

        let text = |bytes| String::from_utf8(bytes).expect("text");
        Printed {
            exit: status.code().expect("it has ended"),
            out: text(stdout),
            err: text(stderr),
        }
    }

    /// Like [`Self::shoal`], for a command that has to succeed. Returns standard output without the
    /// end of the line.
    async fn succeed(&self, line: &str, input: &str) -> String {
        let Printed { exit, out, err } = self.shoal(line, input).await;
        assert_eq!(exit, 0, "{line}: {err}");
        out.trim_end().to_string()
    }

    async fn order(&self, line: &str, authorization: &str, body: Value) -> Answer {
        let (address, body) = (self.0.admin(), body.to_string());
        let head = format!(
            "{line} HTTP/1.1\r\nhost: {address}\r\nauthorization: {authorization}\r\n\
             content-length: {}\r\n",
            body.len()
        );
        ask(
            address,
            format!("{head}content-type: application/json\r\n\r\n{body}"),
        )
        .await
    }
}

fn basic(text: &str) -> String {
    format!("Basic {}", STANDARD.encode(text))
}

#[tokio::test]
async fn a_user_signs_in_to_the_admin_api_until_disabled() {
    let node = Operated::new().await;
    let made = node
        .shoal(
            "users create ana --scope read --admin-role viewer",
            "correct: horse\n",
        )
        .await;
    assert_eq!(made.exit, 0, "{}", made.err);

    let ana = basic("ana:correct: horse");
    for _ in 0..2 {
        assert_eq!(
            node.order("GET /metrics", &ana, Value::Null).await.status,
            200
        );
    }

    let refused = node
        .order("POST /v1/apikeys", &ana, json!({ "client": "acme" }))
        .await;
    refused.refuses(403, "E9046");
    assert!(
        refused.text().contains("`ana` does not have"),
        "{}",
        refused.text()
    );

    for wrong in ["ana:correct: hors", "eve:correct: horse", "ana"] {
        let refused = node
            .order("GET /v1/config", &basic(wrong), Value::Null)
            .await;
        refused.refuses(401, "E9050");
        assert_eq!(
            refused.fields.get("www-authenticate"),
            Some("Basic realm=\"shoal admin\", charset=\"UTF-8\"")
        );
    }

    let token = format!(
        "Bearer {}",
        node.succeed("login ana", "correct: horse").await
    );
    assert!(
        token.starts_with("Bearer shl_admin_") && !token.contains('\n'),
        "only the token is printed"
    );
    assert_eq!(
        node.order("GET /v1/config", &token, Value::Null)
            .await
            .status,
        200
    );

    node.order("POST /v1/login", &token, json!({}))
        .await
        .refuses(401, "E9050");
    let wrong = node.shoal("login ana", "wrong").await;
    assert_eq!((wrong.exit, &*wrong.out), (5, ""), "{}", wrong.err);

    node.succeed("users change ana --admin-role client-admin", "")
        .await;
    node.order("GET /v1/config", &token, Value::Null)
        .await
        .refuses(403, "E9046");
    node.succeed("users change ana --admin-role viewer", "")
        .await;

    assert_eq!(
        node.order("GET /v1/config", &token, Value::Null)
            .await
            .status,
        200
    );

    node.succeed("users disable ana", "").await;
    node.order("GET /v1/config", &token, Value::Null)
        .await
        .refuses(401, "E9005");
    node.order("GET /v1/config", &ana, Value::Null)
        .await
        .refuses(401, "E9050");
    node.succeed("users enable ana", "").await;
    node.succeed("users passwd ana", "battery staple\n").await;
    node.order("GET /v1/config", &token, Value::Null)
        .await
        .refuses(401, "E9005");

    assert_eq!(
        node.order("GET /v1/config", &basic("ana:battery staple"), Value::Null)
            .await
            .status,
        200
    );

    let list = node.succeed("users list", "").await;
    assert!(
        list.lines()
            .last()
            .is_some_and(|line| line.starts_with("ana   active  read    -      viewer")),
        "{list}"
    );

    node.succeed("users delete ana", "").await;
    assert_eq!(node.succeed("users list -o json", "").await, "[]");

    let log = node.succeed("admin audit -o json", "").await;
    let log: Value = serde_json::from_str(&log).expect("JSON");
    let by_ana: Vec<&Value> = log["items"]
        .as_array()
        .expect("a list")
        .iter()
        .filter(|entry| entry["who"] == "ana")
        .collect();

    assert_eq!(
        by_ana
            .iter()
            .map(|entry| &entry["what"])
            .collect::<Vec<_>>(),
        ["POST /v1/login"]
    );
    assert!(!log.to_string().contains("argon2"));
}

#[tokio::test]
async fn after_wrong_passwords_the_right_one_has_to_wait() {
    let node = Operated::new().await;
    let made = node
        .shoal("users create ana --admin-role metrics", "correct horse")
        .await;
    assert_eq!(made.exit, 0, "{}", made.err);

    for _ in 0..5 {
        node.order("GET /metrics", &basic("ana:guess"), Value::Null)
            .await
            .refuses(401, "E9050");
    }

    let refused = node
        .order("GET /metrics", &basic("ana:correct horse"), Value::Null)
        .await;
    refused.refuses(429, "E9051");
    assert!(refused.fields.get("retry-after").is_some());

    let login = node.shoal("login ana", "correct horse").await;
    assert!(
        login.exit == 5 && login.err.contains("try again in"),
        "{}",
        login.err
    );
    assert_eq!(
        node.order("GET /livez", &basic("ana:guess"), Value::Null)
            .await
            .status,
        200,
        "health needs no password"
    );
}

#[tokio::test]
async fn a_mistake_with_a_user_is_explained() {
    let node = Operated::new().await;
    for (line, input, expected) in [
        (
            "users create ana",
            "short",
            "password must be at least 8 characters",
        ),
        (
            "users create ana --admin-role boss",
            "correct horse",
            "an admin role must be one of viewer, operator",
        ),
        ("users create admin", "correct horse", "`admin` is reserved"),
        ("users disable ana", "", "unknown user `ana`"),
    ] {
        let refused = node.shoal(line, input).await;
        assert!(
            refused.exit != 0 && refused.out.is_empty() && refused.err.contains(expected),
            "{line}: {}",
            refused.err
        );
        assert!(!refused.err.contains("correct horse"), "{}", refused.err);
    }
}

#[tokio::test]
async fn a_client_gets_a_secret_that_no_route_accepts() {
    let node = Operated::new().await;
    let first = node.shoal("clients secret acme --scope read", "").await;
    assert!(
        first.exit == 0 && first.out.starts_with("shl_secret_") && first.out.lines().count() == 1,
        "{}{}",
        first.out,
        first.err
    );

    let second = node.shoal("clients secret acme", "").await;
    assert!(
        second.out != first.out && second.err.contains("stays valid until"),
        "{}",
        second.err
    );

    let asked = format!(
        "GET / HTTP/1.1\r\nhost: a\r\nx-api-key: {}\r\n\r\n",
        first.out.trim_end()
    );
    ask(node.0.main(), asked).await.refuses(401, "E4011");

    let list = node.succeed("keys list acme", "").await;
    assert_eq!(
        list.lines()
            .filter(|line| line.contains(" read ") && line.ends_with("secret"))
            .count(),
        2,
        "{list}"
    );

    let id = second.out.split('_').nth(2).expect("an id").to_string();
    assert_eq!(
        node.succeed(&format!("keys revoke {id}"), "")
            .await
            .split(' ')
            .next(),
        Some("revoked")
    );

    let (folder, pair) = (
        tempfile::tempdir().expect("a folder"),
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"),
    );
    let file = folder.path().join("key.pem");
    let store = format!(
        "clients secret acme --scope write --public-key {}",
        file.display()
    );

    fs::write(&file, pair.serialize_pem()).expect("a file");
    let refused = node.shoal(&store, "").await;
    assert!(
        refused.exit != 0 && refused.err.contains("private key"),
        "{}",
        refused.err
    );

    fs::write(&file, pair.public_key_pem()).expect("a file");
    assert!(node.succeed(&store, "").await.starts_with("stored EC "));

    let keys = async || {
        let clients: Value =
            serde_json::from_str(&node.succeed("clients list -o json", "").await).expect("JSON");
        json!([clients[0]["public_keys"], clients[0]["public_key_scopes"]])
    };
    assert_eq!(
        keys().await,
        json!([[{ "id": null, "type": "EC" }], ["write"]])
    );

    node.succeed("clients secret acme --no-public-key", "")
        .await;
    assert_eq!(keys().await, json!([[], []]));
}
