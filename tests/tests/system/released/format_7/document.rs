//! The stored document with its tunnels, lookups and queue, and stand-ins for what it names.

use super::{
    credentials::connect_from,
    store::{DAY, Store},
};
use serde_json::{Value, json};
use shoal_tests::{
    Answer, Gateway, Origin, ask,
    certificates::Authority,
    get,
    released::{BILLING_PORT, ReleasedData},
    request,
    setups::released_format_4::{list, text},
    tokens::SigningKey,
    wait::until,
};
use std::collections::BTreeSet;

const ISSUER: &str = "http://127.0.0.1:27909";
const VAULT: &str = "vault.released.test";

pub(super) struct Services {
    /// Also the issuer.
    app: Origin,
    vault: Origin,
    billing: Origin,
    authority: Authority,
    issuer_key: SigningKey,
}

impl Services {
    pub(super) async fn start() -> Self {
        let (authority, issuer_key) = (Authority::new(), SigningKey::new("2"));
        let tls = authority.acceptor(&authority.issue("vault", &[VAULT]), &["http/1.1"]);
        let vault = Origin::start_tls(tls, |exchange| {
            Box::pin(exchange.answer("200 OK", "", "vault"))
        });

        Self {
            app: app(issuer_key.published(json!({}))).await,
            vault: vault.await,
            billing: Origin::ok().await,
            authority,
            issuer_key,
        }
    }

    pub(super) fn stand_in(&self, data: ReleasedData) -> ReleasedData {
        data.with_stand_in(27900, self.app.address)
            .with_stand_in(27909, self.app.address)
            .with_stand_in(27901, self.vault.address)
            .with_stand_in(BILLING_PORT, self.billing.address)
    }
}

async fn app(key: Value) -> Origin {
    Origin::start(move |exchange| {
        let key = key.clone();
        Box::pin(async move {
            let body = exchange.body().await?;
            let body: Value = serde_json::from_slice(&body).unwrap_or_default();
            let target = exchange.request.target.clone();
            let answer = match &*target {
                "/stock/A1" => {
                    let xml = r#"<stock><item sku="A1">7</item></stock>"#;
                    let kind = "content-type: text/xml\r\n";
                    return exchange.answer("200 OK", kind, xml).await;
                }
                "/verdict/nobody" => return exchange.answer("404 Not Found", "", "").await,
                "/verdict/ann" => json!({ "allow": true, "tier": "gold" }),
                "/verdict/bob" => json!({ "allow": false, "tier": "gold" }),
                "/soap" => json!({ "got": body["item"] }),
                "/keys" => json!({ "keys": [key] }),
                _ => json!({ "issuer": ISSUER, "jwks_uri": format!("{ISSUER}/keys") }),
            };

            let kind = "content-type: application/json\r\n";
            exchange.answer("200 OK", kind, answer.to_string()).await
        })
    })
    .await
}

impl Store {
    pub(super) async fn check_document(&self, node: &Gateway) {
        self.check_tunnels(node).await;

        let home = async |user: &str| get(node.main(), &format!("/home/A1?user={user}")).await;
        let page = home("ann").await.json();
        assert_eq!(page, json!({ "left": 7, "tier": "gold" }));
        assert_eq!(home("bob").await.status, 403);
        assert_eq!(home("nobody").await.status, 404);

        let stock = get(node.main(), "/stock/A1").await.json();
        let item = json!({ "@sku": "A1", "#text": "7" });
        assert_eq!(stock, json!({ "stock": { "item": [item] } }));

        let order = "<Envelope><Body><order><item>tea</item></order></Body></Envelope>";
        let length = format!("content-length: {}", order.len());
        let soap = request("POST /soap", &["content-type: text/xml", &length], order);
        let placed = ask(node.main(), soap).await;
        assert_eq!(
            (placed.status, placed.text().trim()),
            (201, "<placed>tea</placed>")
        );
    }

    async fn check_tunnels(&self, node: &Gateway) {
        let tcp = node.listener("tcp");
        assert_eq!(get(tcp, "/verdict/ann").await.json()["tier"], "gold");
        let mut denied = connect_from([127, 0, 0, 2].into(), tcp).await;
        assert_eq!(denied.end().await, b"");

        let (authority, names) = (&self.services.authority, node.listener("names"));
        let answer = authority.call(names, VAULT).await.get("/").await;
        assert_eq!(answer.text(), "vault");
    }

    /// The queue is paused, and has messages that are done, dead and waiting.
    pub(super) async fn check_queue(&self, node: &Gateway) {
        let messages = list(&self.expected["messages"]);
        for message in messages {
            let answer = self.enqueue(node, message, text(&message["body"])).await;
            let fields = ["x-shoal-message-id", "idempotent-replayed"];
            assert_eq!(
                (answer.status, fields.map(|name| answer.fields.get(name))),
                (202, [message["id"].as_str(), Some("true")]),
                "{message}"
            );
        }

        let other_body = self.enqueue(node, &messages[0], r#"{"n":2}"#).await;
        assert_eq!(other_body.status, 422);

        let billing = &self.services.billing;
        assert_eq!(billing.count(), 0);

        let mut expected = BTreeSet::new();
        for (line, state) in [
            ("queues resume orders", "waiting"),
            ("queues replay orders --all", "dead"),
        ] {
            ReleasedData::command(node, line, &[0, 7]).await;
            for message in messages.iter().filter(|it| it["state"] == state) {
                let tenant = &message["headers"]["x-tenant"];
                let parts = json!([message["id"], message["path"], message["body"], tenant]);
                expected.insert(parts.to_string());
            }

            until(state, || {
                let requests = billing.requests();
                requests.iter().filter(|it| it.complete).count() >= expected.len()
            })
            .await;

            let mut arrived = BTreeSet::new();
            for got in billing.requests() {
                let [id, tenant] = ["x-shoal-message-id", "x-tenant"].map(|it| got.fields.get(it));
                arrived.insert(json!([id, got.target, got.text(), tenant]).to_string());
            }
            assert_eq!(arrived, expected);
        }
    }

    async fn enqueue(&self, node: &Gateway, message: &Value, body: &str) -> Answer {
        let mut headers = message["headers"].clone();
        if let Some(mut claims) = message.get("claims").cloned() {
            claims["iss"] = ISSUER.into();
            claims["aud"] = "shop".into();
            claims["exp"] = (DAY + 7200).into();
            let token = self.services.issuer_key.sign(&claims);
            headers["authorization"] = format!("Bearer {token}").into();
        }
        if headers["host"].is_null() {
            headers["host"] = "127.0.0.1".into();
        }

        let mut head = format!(
            "POST {} HTTP/1.1\r\ncontent-type: application/json\r\ncontent-length: {}\r\n",
            text(&message["path"]),
            body.len()
        );
        for (name, value) in headers.as_object().expect("a table") {
            head += &format!("{name}: {}\r\n", text(value));
        }

        ask(node.main(), format!("{head}\r\n{body}")).await
    }
}
