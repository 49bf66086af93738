//! The set-up of the tests in `released::format_4`.

use super::released_format_3::has_all_of;
use crate::{
    Answer, Gateway, Origin, ask,
    released::{BILLING_PORT, ReleasedData},
    request,
    wait::{eventually, until},
};
use serde_json::{Value, json};
use std::net::SocketAddr;

/// Ten minutes after it was written, in seconds since 1970.
pub const DAY: u64 = 1_749_636_600;

/// Cookies are bound to this host, and to the addresses of the issuer and the endpoints.
pub const HOST: &str = "app.released.test";
pub const ISSUER_PORT: u16 = 25799;
pub const ENDPOINT_PORTS: [u16; 3] = [25792, 25793, 25794];

/// The stored data, with stand-ins for all that it names.
pub struct Stored {
    pub data: ReleasedData,
    pub expected: Value,
    pub billing: Origin,
    pub issuer: Origin,
    pub endpoints: [Origin; 3],
}

impl Stored {
    pub async fn new() -> Self {
        let billing = Origin::ok().await;
        let issuer = issuer().await;
        let endpoints = [
            Origin::saying("200 OK", "25792").await,
            Origin::saying("200 OK", "25793").await,
            Origin::saying("200 OK", "25794").await,
        ];

        let mut data = ReleasedData::for_format(4)
            .with_stand_in(BILLING_PORT, billing.address)
            .with_stand_in(ISSUER_PORT, issuer.address);
        for (port, endpoint) in ENDPOINT_PORTS.into_iter().zip(&endpoints) {
            data = data.with_stand_in(port, endpoint.address);
        }

        let expected = serde_json::from_str(&data.text("expected.json")).expect("JSON");
        Self {
            data,
            expected,
            billing,
            issuer,
            endpoints,
        }
    }

    /// A backup has no books of queues.
    pub async fn check_all(&self, node: &Gateway, has_books: bool) {
        // Before any request, which would count.
        self.check_usage(node).await;
        self.check_sessions(node).await;

        for (port, cookie) in self.expected["sticky"].as_object().expect("cookies") {
            let answer = call(
                node.main(),
                "GET /carts",
                &[&format!("cookie: {}", text(cookie))],
                "",
            )
            .await;
            assert_eq!(
                (&answer.text(), answer.fields.get("set-cookie")),
                (port, None)
            );
        }

        let condition = format!("if-none-match: {}", text(&self.expected["etag"]));
        assert_eq!(
            call(node.main(), "GET /page.txt", &[&condition], "")
                .await
                .status,
            304
        );

        self.check_queues(node, has_books).await;
    }

    pub async fn check_usage(&self, node: &Gateway) {
        let usage = command_json(node, "usage --month 2025-06 --by client,day").await;
        assert!(
            has_all_of(&usage["items"], &self.expected["usage"]["items"]),
            "{usage}"
        );

        for gap in list(&self.expected["usage"]["missing"]) {
            assert!(
                list(&usage["missing"])
                    .iter()
                    .any(|said| has_all_of(said, gap)),
                "{gap} is not in {usage}"
            );
        }

        let keys = command_json(node, "keys list").await;
        assert!(has_all_of(&keys, &self.expected["keys"]), "{keys}");
    }

    pub async fn check_sessions(&self, node: &Gateway) {
        let visit = async |user: &str| {
            call(
                node.main(),
                "GET /app/",
                &[&format!(
                    "cookie: {}",
                    text(&self.expected["sessions"][user])
                )],
                "",
            )
            .await
        };

        let last_request = || {
            self.endpoints[0]
                .requests()
                .pop()
                .expect("a request")
                .fields
        };

        for user in ["ann", "large", "later"] {
            assert_eq!(visit(user).await.status, 200, "{user}");
            let fields = last_request();
            assert_eq!(
                fields.get("x-email"),
                Some(&*format!("{user}@released.test"))
            );
            assert!(
                fields
                    .get("authorization")
                    .is_some_and(|token| token.starts_with(&format!("Bearer access-{user}"))),
                "{user}"
            );
        }

        for user in ["own-logout", "by-operator", "by-issuer"] {
            assert_eq!(visit(user).await.status, 401, "{user}");
        }

        eventually("a refreshed session", async || {
            visit("due").await.status == 200
                && last_request().get("authorization") == Some("Bearer renewed")
        })
        .await;
        self.issuer
            .until("the stored refresh token", |request| {
                request.text().contains("refresh_token=refresh-due")
            })
            .await;
    }

    pub async fn check_queues(&self, node: &Gateway, has_books: bool) {
        for mut row in list(&self.expected["queues"]).clone() {
            if !has_books {
                row.as_object_mut().expect("an object").remove("books");
            }

            eventually(&row.to_string(), async || {
                list(&admin(node, "/v1/cluster/queues").await["items"])
                    .iter()
                    .any(|said| has_all_of(said, &row))
            })
            .await;
        }

        let mut undelivered = Vec::new();
        for message in list(&self.expected["messages"]) {
            if message["kind"] != "done" {
                undelivered.push(
                    json!([
                        message["id"],
                        message["path"],
                        text(&message["body"]).replace(",\"price\":4", "")
                    ])
                    .to_string(),
                );
            }
        }

        for order in [
            "move left --to orders",
            "replay orders --all",
            "resume orders",
        ] {
            // 7 says that the other member has not answered.
            ReleasedData::command(node, &format!("queues {order}"), &[0, 7]).await;
        }

        until("the messages", || {
            self.billing
                .requests()
                .iter()
                .filter(|request| request.complete)
                .count()
                >= undelivered.len()
        })
        .await;

        let requests = self.billing.requests();
        let mut arrived: Vec<String> = requests
            .iter()
            .map(|it| {
                json!([it.fields.get("x-shoal-message-id"), it.target, it.text()]).to_string()
            })
            .collect();
        arrived.sort();
        undelivered.sort();
        assert_eq!(arrived, undelivered);
    }
}

pub fn text(value: &Value) -> &str {
    value.as_str().expect("text")
}

pub fn list(value: &Value) -> &Vec<Value> {
    value.as_array().expect("a list")
}

pub async fn call(address: SocketAddr, line: &str, fields: &[&str], body: &str) -> Answer {
    let length = format!("content-length: {}", body.len());
    let own = if body.is_empty() {
        Vec::new()
    } else {
        vec![&*length, "content-type: application/json"]
    };

    ask(
        address,
        request(line, &[&own, fields].concat(), body).replace("shop.test", HOST),
    )
    .await
}

pub async fn admin(node: &Gateway, path: &str) -> Value {
    let head = format!(
        "GET {path} HTTP/1.1\r\nhost: {}\r\nauthorization: Bearer {}\r\n\r\n",
        node.admin(),
        node.admin_token()
    );
    ask(node.admin(), head).await.json()
}

pub async fn command_json(node: &Gateway, line: &str) -> Value {
    // A report of usage that has gaps ends with 1.
    serde_json::from_str(&ReleasedData::command(node, &format!("{line} -o json"), &[0, 1, 7]).await)
        .expect("JSON")
}

/// An issuer that renews every token.
pub async fn issuer() -> Origin {
    Origin::start(|exchange| {
        Box::pin(async move {
            exchange.body().await?;
            let url = |page: &str| format!("http://127.0.0.1:{ISSUER_PORT}{page}");
            let answer = match &*exchange.request.target {
                "/token" => json!({
                    "token_type": "Bearer",
                    "access_token": "renewed",
                    "expires_in": 7200,
                }),
                "/keys" => json!({
                    "keys": [crate::tokens::SigningKey::new("2").published(json!({}))],
                }),
                _ => json!({
                    "issuer": url(""),
                    "authorization_endpoint": url("/authorize"),
                    "token_endpoint": url("/token"),
                    "jwks_uri": url("/keys"),
                }),
            };

            exchange
                .answer(
                    "200 OK",
                    "content-type: application/json\r\n",
                    answer.to_string(),
                )
                .await
        })
    })
    .await
}
