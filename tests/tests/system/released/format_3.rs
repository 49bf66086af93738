//! Documents, queues, usage, and what ACME and Key Vault have given, as d26372c1 has stored them.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use rustls::{ClientConfig, RootCertStore, crypto::aws_lc_rs};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use serde_json::{Value, json};
use shoal_tests::{
    Answer, Gateway, Origin, ask,
    certificates::tls,
    peers::shoal_program,
    ports::unused_address,
    processes::{ProcessNode, Release},
    released::{BILLING_PORT, ReleasedData},
    request,
    setups::released_format_3::has_all_of,
    wait::{look_for, until},
};
use std::{collections::BTreeSet, fs, sync::Arc, time::Duration};

/// Ten minutes after it was written, in seconds since 1970.
const DAY: u64 = 1_798_529_248;
const AUTHORITY_PORT: u16 = 25758;

struct Opened {
    data: ReleasedData,
    node: Gateway,
}

impl Opened {
    fn expected(&self, part: &str) -> Vec<Value> {
        let mut all: Value = serde_json::from_str(&self.data.text("expected.json")).expect("JSON");
        serde_json::from_value(all[part].take()).expect("a list")
    }

    async fn command(&self, line: &str) -> String {
        // 7 says that the other two members have not answered.
        ReleasedData::command(&self.node, line, &[0, 7]).await
    }

    async fn call(&self, line: &str, fields: &[&str], body: &str) -> Answer {
        let own = [
            format!("x-api-key: {}", self.data.credential("ACME")),
            format!("content-length: {}", body.len()),
        ];
        ask(
            self.node.main(),
            request(line, &[&[&*own[0], &own[1]], fields].concat(), body),
        )
        .await
    }

    /// Checks that commands answer what they did in that release.
    async fn check_answers(&self, part: &str) {
        for expected in self.expected(part) {
            let command = expected["command"].as_str().expect("a command");
            let said: Value =
                serde_json::from_str(&self.command(&format!("{command} -o json")).await)
                    .expect("JSON");
            assert!(
                has_all_of(&said, &expected["said"]),
                "shoal {command} says {said}, not {}",
                expected["said"]
            );
        }
    }

    async fn check_documents(&self) {
        self.check_answers("records").await;
        for (path, body) in [
            ("/orders", "orders 2\n"),
            ("/ping", "pong\n"),
            ("/news", "from us\n"),
        ] {
            assert_eq!(
                self.call(&format!("GET {path}"), &[], "").await.text(),
                body
            );
        }

        assert_eq!(
            self.call("GET /old", &[], "").await.status,
            404,
            "its document was removed"
        );

        for (body, status) in [(r#"{"qty": 1}"#, 200), ("{}", 400)] {
            assert_eq!(
                self.call("POST /orders", &["content-type: application/json"], body)
                    .await
                    .status,
                status,
                "{body}"
            );
        }

        assert_eq!(
            self.call("GET /me", &[], "").await.fields.get("x-email"),
            Some("ops@acme.example")
        );

        for text in self.expected("texts") {
            let [name, revision, text] = [0, 1, 2].map(|at| text[at].as_str().expect("text"));
            assert_eq!(
                self.command(&format!("config get {name} {revision}")).await,
                text
            );
        }

        self.command(&format!(
            "rollback orders 24bf01ec78 --token {}",
            self.data.credential("ORDERS_CI")
        ))
        .await;
        assert_eq!(self.call("GET /orders", &[], "").await.text(), "orders 1\n");
    }

    async fn check_certificate(&self) {
        let mut roots = RootCertStore::empty();
        roots
            .add(
                CertificateDer::from_pem_slice(self.data.text("ca.pem").as_bytes())
                    .expect("a certificate"),
            )
            .expect("a root");

        let caller = ClientConfig::builder_with_provider(aws_lc_rs::default_provider().into())
            .with_safe_default_protocol_versions();
        let caller = caller
            .expect("versions")
            .with_root_certificates(roots)
            .with_no_client_auth();

        tls(
            Arc::new(caller).into(),
            self.node.listener("https"),
            "api.released.test",
        )
        .await
        .expect("it shows the stored certificate");
    }

    /// Checks that the messages of these kinds arrive unchanged, and no others.
    async fn check_arrived(&self, service: &Origin, kinds: &[&str]) {
        let sent = self
            .expected("messages")
            .into_iter()
            .filter(|message| kinds.iter().any(|kind| message["kind"] == *kind));
        let sent: BTreeSet<String> = sent
            .map(|it| {
                json!([it["id"], it["path"], it["client"], it["key"], it["sha256"]]).to_string()
            })
            .collect();

        until("the messages", || {
            service
                .requests()
                .iter()
                .filter(|request| request.complete)
                .count()
                >= sent.len()
        })
        .await;

        let arrived = service.requests().into_iter().map(|it| {
            let [id, client, key] = ["x-shoal-message-id", "x-shoal-client", "idempotency-key"]
                .map(|name| it.fields.get(name));
            json!([id, it.target, client, key, sha256(&it.body)]).to_string()
        });
        assert_eq!(arrived.collect::<BTreeSet<String>>(), sent);
    }
}

fn sha256(bytes: &[u8]) -> String {
    let suite = aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256
        .tls13()
        .expect("it is of TLS 1.3");
    suite
        .common
        .hash_provider
        .hash(bytes)
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// An authority for ACME that refuses all that is posted.
async fn refusing_authority() -> Origin {
    Origin::start(|exchange| {
        Box::pin(async move {
            exchange.body().await?;
            let url = |page: &str| format!("http://127.0.0.1:{AUTHORITY_PORT}/{page}");
            let directory = json!({
                "newNonce": url("nonce"),
                "newAccount": url("new-account"),
                "newOrder": url("new-order"),
            });

            let refusal = json!({
                "type": "urn:ietf:params:acme:error:rejectedIdentifier",
                "status": 400,
            });

            match &*exchange.request.method {
                "POST" => {
                    exchange
                        .answer(
                            "400 Bad Request",
                            "replay-nonce: a\r\n",
                            refusal.to_string(),
                        )
                        .await
                }
                "GET" => {
                    exchange
                        .answer("200 OK", "replay-nonce: a\r\n", directory.to_string())
                        .await
                }
                _ => exchange.answer("200 OK", "replay-nonce: a\r\n", "").await,
            }
        })
    })
    .await
}

#[tokio::test]
async fn a_state_directory_of_format_3_opens_whole() {
    let (_, service) = (shoal_program(), Origin::ok().await);
    let data = ReleasedData::for_format(3).with_stand_in(BILLING_PORT, service.address);
    let opened = Opened {
        node: data.start_at(DAY).await,
        data,
    };

    // Before any request, which would count on the last day.
    opened.check_answers("usage").await;
    opened.check_certificate().await;

    opened.check_arrived(&service, &["waiting"]).await;

    let of_group: Vec<String> = service
        .requests()
        .into_iter()
        .map(|it| it.target)
        .filter(|target| target.contains("ordered"))
        .collect();
    assert_eq!(
        of_group,
        (0..5)
            .map(|number| format!("/hooks/ordered?n={number}"))
            .collect::<Vec<_>>()
    );

    opened.check_answers("queues").await;
    for message in opened.expected("messages") {
        let text = |name: &str| message[name].as_str();
        if let Some(page) = text("status_page") {
            let state = if message["kind"] == "done" {
                "done"
            } else {
                "waiting"
            };
            assert_eq!(
                opened.call(&format!("GET {page}"), &[], "").await.json()["state"],
                state
            );
        }
    }

    opened.command("queues resume later").await;
    opened.check_arrived(&service, &["waiting", "paused"]).await;
    opened.command("queues replay hooks --all").await;
    opened
        .check_arrived(&service, &["waiting", "paused", "dead"])
        .await;

    opened.check_documents().await;
}

#[tokio::test]
async fn a_backup_of_format_3_is_restored_with_its_account_of_acme() {
    let authority = refusing_authority().await;
    let service = Origin::ok().await;
    let data = ReleasedData::for_format(3)
        .with_stand_in(AUTHORITY_PORT, authority.address)
        .with_stand_in(BILLING_PORT, service.address);
    let node = data.start_restored().await;
    let opened = Opened { node, data };
    opened.check_certificate().await;
    opened
        .command("certificates --renew api.released.test")
        .await;
    opened.check_documents().await;

    // A member that sees no other waits twenty seconds before it orders.
    let posted = async || {
        authority
            .requests()
            .into_iter()
            .find(|request| request.method == "POST" && request.complete)
    };

    let order = look_for(Duration::from_secs(60), posted)
        .await
        .expect("an order");
    let signed: Value = serde_json::from_slice(&order.body).expect("JSON");
    let header = URL_SAFE_NO_PAD
        .decode(signed["protected"].as_str().expect("a header"))
        .expect("base64");
    let header: Value = serde_json::from_slice(&header).expect("JSON");
    assert_eq!(
        (&*order.target, &header["kid"]),
        (
            "/new-order",
            &json!(format!("http://127.0.0.1:{AUTHORITY_PORT}/account/1"))
        )
    );
}

#[tokio::test]
async fn the_copy_of_a_secret_of_key_vault_in_format_3_is_used_while_the_vault_is_away() {
    let release = Release::current();
    let data = ReleasedData::for_format(3);
    let folder = tempfile::tempdir().expect("a folder");
    let away = unused_address();
    let rest = format!(
        "[key_vault]\n\
         credentials = {{ type = \"oauth2\", token_url = \"https://{away}/token\", \
         client_id = \"a\", client_secret = {{ env = \"TOKEN\" }} }}\n\
         [admin.tokens.vault]\ntoken = {{ key_vault = \"https://{away}/secrets/viewer\" }}\n\
         roles = \"viewer\"\n[[route]]\nmatch = \"/\"\nrespond = {{}}\n"
    );

    let mut node = ProcessNode::new(folder.path(), 151, "a", &rest);
    let copy = data
        .text("state/key-vault.json")
        .replace("127.0.0.1:25759", &away.to_string());
    fs::write(node.folder().join("key-vault.json"), copy).expect("a file");
    node.run(&release, &["cluster", "init"]).await;
    node.start(&release, None).await;

    let (code, said) = node
        .ask(&release, &["members", "--token", &data.credential("VAULT")])
        .await;
    assert_eq!(code, 0, "{said}");
}
