//! Keys that callers have from another gateway: they go on being accepted, and importing them again
//! changes only what is new.

mod names;
mod shut_off;
mod values;

use serde_json::{Value, json};
use shoal_tests::{Answer, Gateway, Origin, ask, in_front_of};
use std::{collections::HashMap, ffi::OsString, fs, path::PathBuf};
use tempfile::TempDir;

/// A node, its endpoint, and the file with another gateway's keys.
struct Import {
    gateway: Gateway,
    origin: Origin,
    folder: TempDir,
}

impl Import {
    async fn new() -> Self {
        let origin = Origin::ok().await;
        let text = "[auth.partner]\ntype = \"api_key\"\n[admin]\nbind = \"127.0.0.1:0\"\n\
                    token = { env = \"TOKEN\" }\n";
        let route = in_front_of(
            &origin.url(),
            "request = { set = { x-customer = \"{client_ref}\" } }",
        );

        let open =
            "[[route]]\nid = \"open\"\nmatch = \"/open\"\nservice = \"up\"\nauth = \"none\"\n";
        let gateway = Gateway::start(&format!("{text}{route}{open}")).await;
        Self {
            gateway,
            origin,
            folder: tempfile::tempdir().expect("a folder"),
        }
    }

    fn file(&self) -> PathBuf {
        self.folder.path().join("keys")
    }

    /// Runs `shoal keys import` on a file with this content, and returns its exit code.
    async fn import(&self, content: &str, options: &str) -> u8 {
        fs::write(self.file(), content).expect("a file that can be written");
        let (address, token) = (self.gateway.admin().to_string(), self.gateway.admin_token());
        let file = self.file().into_os_string();
        let arguments = [
            "shoal", "keys", "import", "--admin", &address, "--token", &token,
        ]
        .map(OsString::from);

        let arguments: Vec<OsString> = arguments
            .into_iter()
            .chain([file])
            .chain(options.split_whitespace().map(OsString::from))
            .collect();
        let command = tokio::task::spawn_blocking(|| {
            node::cli::main(arguments, HashMap::new(), Default::default())
        });
        command.await.expect("it does not panic") as u8
    }

    async fn get(&self, page: &str) -> Value {
        let (address, token) = (self.gateway.admin(), self.gateway.admin_token());
        ask(
            address,
            format!(
                "GET {page} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\r\n"
            ),
        )
        .await
        .json()
    }

    /// Changes something as an operator does.
    async fn order(&self, line: &str, body: &str) {
        let (address, token) = (self.gateway.admin(), self.gateway.admin_token());
        let head = format!(
            "{line} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\
             content-length: {}\r\n",
            body.len()
        );

        let answer = ask(
            address,
            format!("{head}content-type: application/json\r\n\r\n{body}"),
        )
        .await;
        assert!(
            matches!(answer.status, 200 | 201),
            "{line}: {}",
            answer.text()
        );
    }

    /// How many changes there were on the node, by its audit log.
    async fn changes(&self) -> usize {
        self.get("/v1/audit?limit=500").await["items"]
            .as_array()
            .expect("a list")
            .len()
    }

    async fn call(&self, key: &str) -> Answer {
        self.call_path("/", key).await
    }

    async fn call_path(&self, path: &str, key: &str) -> Answer {
        ask(
            self.gateway.main(),
            format!("GET {path} HTTP/1.1\r\nhost: a\r\nx-api-key: {key}\r\n\r\n"),
        )
        .await
    }
}

fn key(number: usize) -> String {
    format!("IL1deIyHyQA40WpeLeA1bIUXuv{number:06}")
}

/// What decK writes for so many keys, two for each consumer.
fn dump(keys: usize) -> String {
    let consumer = |number: usize| {
        let credentials =
            [2 * number, 2 * number + 1].map(|number| json!({ "key": key(number), "tags": ["a"] }));
        json!({
            "username": format!("client-{number}"),
            "custom_id": format!("{}", 1_000 + number),
            "keyauth_credentials": credentials,
        })
    };

    json!({
        "_format_version": "3.0",
        "consumers": (0..keys / 2).map(consumer).collect::<Vec<_>>(),
    })
    .to_string()
}

fn table(numbers: impl IntoIterator<Item = usize>) -> String {
    numbers
        .into_iter()
        .fold("key,client\n".to_string(), |table, number| {
            format!("{table}{},client-{number}\n", key(number))
        })
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_of_kong_are_accepted_and_importing_them_again_writes_nothing() {
    let import = Import::new().await;
    assert_eq!(
        import.import(&dump(1_000), "--source kong --dry-run").await,
        0
    );
    assert_eq!(
        (import.changes().await, import.call(&key(7)).await.status),
        (0, 401)
    );
    assert_eq!(import.import(&dump(1_000), "--source kong").await, 0);
    assert_eq!(import.call(&key(7)).await.status, 200);

    let heard = import.origin.request();
    assert_eq!(
        (
            heard.fields.get("x-shoal-client"),
            heard.fields.get("x-customer")
        ),
        (Some("client-3"), Some("1003"))
    );
    assert_eq!(
        heard.fields.get("x-api-key"),
        None,
        "the key is not forwarded"
    );

    let before = import.changes().await;
    assert!(before > 0);
    assert_eq!(
        import.import(&dump(1_000), "--source kong --prune").await,
        0
    );
    assert_eq!(import.changes().await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_imported_key_does_not_reach_the_endpoints_of_open_routes() {
    let import = Import::new().await;
    import.import(&table(0..1), "--source crm").await;
    assert_eq!(import.call_path("/open", &key(0)).await.status, 200);
    assert_eq!(import.origin.request().fields.get("x-api-key"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_missing_from_the_file_is_disabled_until_it_is_back() {
    let import = Import::new().await;
    import.import(&table(0..20), "--source crm").await;
    import.import(&table(100..101), "--source other").await;
    assert_eq!(import.import(&table(1..20), "--source crm").await, 0);
    assert_eq!(
        import.call(&key(0)).await.status,
        200,
        "only --prune disables it"
    );
    assert_eq!(
        import.import(&table(1..20), "--source crm --prune").await,
        0
    );

    import.call(&key(0)).await.refuses(401, "E4012");
    assert_eq!(
        import.call(&key(100)).await.status,
        200,
        "it is of another source"
    );
    assert_eq!(
        import.import(&table(0..20), "--source crm --prune").await,
        0
    );
    assert_eq!(import.call(&key(0)).await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_is_wrong_or_lacks_too_much_changes_nothing() {
    let import = Import::new().await;
    import.import(&table(0..20), "--source crm").await;
    let before = import.changes().await;
    let whole = table(0..21);
    for (content, options) in [
        (table(0..17), "--source crm --prune"),
        (table([]), "--source crm --prune"),
        (String::new(), "--source crm --prune"),
        (whole[..whole.len() - 20].into(), "--source crm"),
        (format!("{}{},\n", table(0..21), key(21)), "--source crm"),
        (
            format!("{}{}", table(0..21), &table(0..1)[11..]),
            "--source crm",
        ),
        (table(0..21), "--source other"),
        (dump(20)[..500].into(), "--source crm"),
    ] {
        assert_eq!(import.import(&content, options).await, 1, "{content}");
    }

    assert_eq!(
        (import.changes().await, import.call(&key(20)).await.status),
        (before, 401)
    );
    assert_eq!(
        import
            .import(&table(0..17), "--source crm --prune --force")
            .await,
        0
    );

    import.call(&key(19)).await.refuses(401, "E4012");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_an_operator_has_decided_outlives_the_next_import() {
    let import = Import::new().await;
    import.import(&table(0..20), "--source crm").await;
    let keys = import.get("/v1/apikeys?source=crm&limit=500").await;
    let id = |client: &str| {
        let found = keys["items"]
            .as_array()
            .expect("a list")
            .iter()
            .find(|key| key["client"] == client);
        found
            .and_then(|key| key["id"].as_str())
            .expect("an imported key")
            .to_string()
    };

    import
        .order(&format!("DELETE /v1/apikeys/{}", id("client-0")), "")
        .await;
    import
        .order(
            &format!("PATCH /v1/apikeys/{}", id("client-1")),
            r#"{"disabled":true}"#,
        )
        .await;

    import
        .order(
            &format!("PATCH /v1/apikeys/{}", id("client-2")),
            r#"{"scopes":["read"]}"#,
        )
        .await;
    import.order("DELETE /v1/clients/client-3", "").await;
    assert_eq!(
        import.import(&table(0..21), "--source crm --prune").await,
        0
    );

    for (number, status) in [(0, 401), (1, 401), (2, 200), (3, 401), (20, 200)] {
        assert_eq!(
            import.call(&key(number)).await.status,
            status,
            "key {number}"
        );
    }

    assert_eq!(
        import.get(&format!("/v1/apikeys/{}", id("client-2"))).await["scopes"],
        json!(["read"])
    );
}
