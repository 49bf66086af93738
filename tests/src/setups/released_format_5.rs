//! The set-up of the tests in `released::format_5`.

use super::{
    released_format_3::has_all_of,
    released_format_4::{admin, call, command_json, list, text},
};
use crate::{Gateway, Origin, released::ReleasedData, wait::eventually};
use serde_json::{Value, json};

/// Twenty minutes after it was written, in seconds since 1970.
pub const DAY: u64 = 1_749_637_200;

/// Cookies and MCP sessions are bound to the addresses of the issuer and the endpoints.
pub const ISSUER_PORT: u16 = 25839;
pub const ENDPOINT_PORTS: [u16; 3] = [25832, 25833, 25834];

/// The stored data, with stand-ins for its issuer and its endpoints.
pub struct Stored {
    pub data: ReleasedData,
    pub expected: Value,
    pub issuer: Origin,
    pub endpoints: [Origin; 3],
}

impl Stored {
    pub async fn new() -> Self {
        let issuer = issuer().await;
        let endpoints = [
            Origin::saying("200 OK", "25832").await,
            Origin::saying("200 OK", "25833").await,
            Origin::saying("200 OK", "25834").await,
        ];
        let mut data = ReleasedData::for_format(5).with_stand_in(ISSUER_PORT, issuer.address);
        for (port, endpoint) in ENDPOINT_PORTS.into_iter().zip(&endpoints) {
            data = data.with_stand_in(port, endpoint.address);
        }

        let expected = serde_json::from_str(&data.text("expected.json")).expect("JSON");
        Self {
            data,
            expected,
            issuer,
            endpoints,
        }
    }

    pub fn key_of(&self, client: &str) -> String {
        format!("x-api-key: {}", text(&self.expected["keys"][client]))
    }

    /// Checks what both the state directory and the backup have.
    pub async fn check_all_but_bans(&self, node: &Gateway) {
        // Before any request, which would count.
        let usage = command_json(node, "usage --month 2025-06 --client acme --by route").await;
        assert!(
            has_all_of(&usage["items"], &self.expected["usage"]),
            "{usage}"
        );

        let quota = command_json(node, "limits status large acme").await;
        assert!(has_all_of(&quota, &self.expected["quota"]), "{quota}");

        self.check_sessions(node).await;
        self.check_affinity(node).await;
        eventually("the books of the queue", async || {
            list(&admin(node, "/v1/queues").await["items"])
                .iter()
                .any(|said| has_all_of(said, &self.expected["queues"][0]))
        })
        .await;
        self.check_documents(node).await;
    }

    pub async fn check_bans(&self, node: &Gateway) {
        let bans = admin(node, "/v1/bans").await;
        assert_eq!(
            list(&bans["items"]).len(),
            list(&self.expected["bans"]).len(),
            "{bans}"
        );

        for ban in list(&self.expected["bans"]) {
            let mut said = list(&bans["items"])
                .iter()
                .find(|said| said["subject"] == ban["subject"])
                .expect("it is listed")
                .clone();

            // The end is converted between two clocks, so it is compared to the minute.
            assert_eq!(
                text(&said["until"]).get(..16),
                text(&ban["until"]).get(..16)
            );

            said["until"] = ban["until"].clone();
            assert!(has_all_of(&said, ban), "{said} is not {ban}");
        }

        for (client, status) in [("globex", 429), ("initech", 429), ("acme", 200)] {
            assert_eq!(
                call(node.main(), "GET /keyed/a", &[&self.key_of(client)], "")
                    .await
                    .status,
                status,
                "{client}"
            );
        }
    }

    pub async fn check_sessions(&self, node: &Gateway) {
        let cookie = |user: &str| format!("cookie: {}", text(&self.expected["sessions"][user]));
        let visit = async |user: &str| {
            call(node.main(), "GET /app/", &[&cookie(user)], "")
                .await
                .status
        };

        let log_out = async |user: &str| {
            let cookie = cookie(user);
            let fields = [
                &*cookie,
                "content-length: 0",
                "accept: text/html",
                "sec-fetch-site: same-origin",
                "sec-fetch-mode: navigate",
            ];
            call(node.main(), "POST /login/logout", &fields, "").await
        };

        let last_request = || {
            self.endpoints[0]
                .requests()
                .pop()
                .expect("a request")
                .fields
        };

        for user in ["ann", "large"] {
            assert_eq!(visit(user).await, 200, "{user}");
            assert_eq!(
                last_request().get("x-email"),
                Some(&*format!("{user}@released.test"))
            );
            assert_eq!(last_request().get("x-team"), Some("blue"));
        }

        for (user, status) in [
            ("again-0", 401),
            ("again-1", 401),
            ("again-2", 200),
            ("replaced", 200),
            ("unconfirmed", 503),
        ] {
            assert_eq!(visit(user).await, status, "{user}");
        }

        eventually("a refreshed session", async || {
            visit("due").await == 200
                && last_request().get("authorization") == Some("Bearer renewed")
        })
        .await;

        // The cookie says that `team` came from user info, which no longer has it, and `email` from
        // the ID token.
        assert_eq!(last_request().get("x-team"), None);
        assert_eq!(last_request().get("x-email"), Some("due@released.test"));

        self.issuer
            .until("the stored refresh token", |request| {
                request.text().contains("refresh_token=refresh-due")
            })
            .await;

        let logout = log_out("ann").await;
        assert!(
            logout
                .fields
                .get("location")
                .is_some_and(|to| to.contains(text(&self.expected["id_token"]))),
            "{}",
            logout.text()
        );

        log_out("replacing").await;
        assert_eq!(visit("replaced").await, 401);
    }

    pub async fn check_affinity(&self, node: &Gateway) {
        let caller = self.key_of("acme");
        let message =
            r#"{"jsonrpc":"2.0","id":1,"method":"tools/call","params":{"name":"search"}}"#;
        for port in ENDPOINT_PORTS.map(|port| port.to_string()) {
            let cookie = format!("cookie: {}", text(&self.expected["split"][&port]));
            let session = format!("mcp-session-id: {}", text(&self.expected["mcp"][&port]));

            // A single request could reach the right endpoint by chance.
            for _ in 0..6 {
                let answer = call(node.main(), "GET /split", &[&cookie], "").await;
                assert_eq!(
                    (&answer.text(), answer.fields.get("set-cookie")),
                    (&port, None)
                );
                assert_eq!(
                    call(node.main(), "POST /mcp", &[&caller, &session], message)
                        .await
                        .text(),
                    port
                );
            }
        }
    }

    pub async fn check_documents(&self, node: &Gateway) {
        let history = admin(node, "/v1/revisions").await;
        let (correction, stored) = list(&history["items"]).split_first().expect("a history");
        assert_eq!(correction["document"], "main");
        assert!(
            has_all_of(&stored.into(), &self.expected["history"]),
            "{history}"
        );

        let status = async |line: &str| call(node.main(), line, &[], "").await.status;
        let served = async || {
            [
                status("GET /added").await,
                status("GET /changed").await,
                status("GET /removed").await,
            ]
        };
        assert_eq!(served().await, [201, 202, 404]);

        // 7 says that the other member has not answered.
        ReleasedData::command(node, "rollback changed", &[0, 7]).await;
        eventually("the rollback of all three documents", async || {
            served().await == [404, 200, 203]
        })
        .await;
    }
}

/// An issuer that renews every token, and has user info only for a renewed one.
pub async fn issuer() -> Origin {
    Origin::start(|exchange| {
        Box::pin(async move {
            exchange.body().await?;
            let url = |page: &str| format!("http://127.0.0.1:{ISSUER_PORT}{page}");
            let is_renewed = exchange.request.fields.get("authorization") == Some("Bearer renewed");
            let discovery = json!({
                "issuer": url(""),
                "authorization_endpoint": url("/authorization"),
                "token_endpoint": url("/token"),
                "userinfo_endpoint": url("/userinfo"),
                "end_session_endpoint": url("/end_session"),
                "jwks_uri": url("/keys"),
            });

            let (status, answer) = match &*exchange.request.target {
                "/token" => (
                    "200 OK",
                    json!({
                        "token_type": "Bearer",
                        "access_token": "renewed",
                        "expires_in": 7200,
                    }),
                ),
                "/userinfo" if is_renewed => ("200 OK", json!({ "sub": "due" })),
                "/userinfo" => ("500 Internal Server Error", json!({})),
                "/keys" => (
                    "200 OK",
                    json!({ "keys": [crate::tokens::SigningKey::new("2").published(json!({}))] }),
                ),
                _ => ("200 OK", discovery),
            };

            exchange
                .answer(
                    status,
                    "content-type: application/json\r\n",
                    answer.to_string(),
                )
                .await
        })
    })
    .await
}
