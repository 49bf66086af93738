//! Tests impact reports: sends requests to a node on loopback, and predicts how proposed
//! configurations would treat them.

use crate::{running_node::RunningNode, startup::start};
use admin::analysis::impact::judge;
use api::impact_report::ImpactReport;
use aws_lc_rs::hmac;
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use cluster::World;
use config::{GatewayConfig, OsSource};
use live::answer_counts::answer_counts;
use real_world::RealWorld;
use records::clients::{self, ChangeContext};
use serde_json::json;
use std::{future::poll_fn, net::SocketAddr, path::Path, sync::Arc};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const SECRET: &str = "a secret of more than thirty-two bytes";

const SERVED: &str = r#"
[listen.main]
bind = "127.0.0.1:0"
serve = ["health"]
[admin]
enabled = false
[telemetry]
access_log = { to = "off", redact = ["x-session"] }

[service.orders]
endpoints = ["http://ENDPOINT"]
[service.catalog]
endpoints = ["http://ENDPOINT"]

[auth.keys]
type = "api_key"
query = "key"
[auth.staff]
type = "jwt"
secret = { env = "SECRET" }
audiences = "shop"
clients = "records"
cookie = "token"
query = "token"

[[route]]
id = "orders"
match = "/orders/**"
service = "orders"
auth = ["keys", "staff"]
scopes = ["orders:read"]

[[route]]
id = "items"
match = "/items/**"
service = "catalog"
auth = "none"

[[route]]
id = "beta"
match = "/items/**"
headers = { x-session = "beta" }
service = "orders"
auth = "none"
"#;

const ITEMS: &str = "service = \"catalog\"\nauth = \"none\"";

struct Shop {
    running: RunningNode,
    endpoint: SocketAddr,
}

impl Shop {
    async fn start() -> Self {
        let world = Arc::new(RealWorld::new());
        let endpoint = start_endpoint(&*world).await;
        Self {
            running: start(world, configuration(endpoint, &[]))
                .await
                .expect("a node that starts"),
            endpoint,
        }
    }

    /// Sends a request to the node and returns the response status. `headers` consists of whole
    /// header lines.
    async fn send(&self, request: &str, headers: &str, body: &str) -> u16 {
        let mut stream = self
            .running
            .world()
            .connect(self.running.addresses()[0].1)
            .await
            .expect("a connection");

        let text = format!(
            "{request} HTTP/1.1\r\nhost: shop.test\r\nconnection: close\r\n{headers}\r\n{body}"
        );
        stream
            .write_all(text.as_bytes())
            .await
            .expect("a request that is sent");

        let mut response = Vec::new();
        stream.read_to_end(&mut response).await.expect("a response");

        String::from_utf8_lossy(&response[9..12])
            .parse()
            .expect("a status")
    }

    async fn get(&self, path: &str, headers: &str) -> u16 {
        self.send(&format!("GET {path}"), headers, "").await
    }

    fn key(&self, client: &str, scopes: &[&str]) -> String {
        let command = serde_json::from_value(json!({ "client": client, "scopes": scopes }))
            .expect("a command");
        let context = ChangeContext {
            author: &"test".into(),
            is_admin: true,
            idempotency_key: None,
            expected_state: None,
        };
        let made = clients::make(&self.running.node.records, command, b"", &context)
            .map_err(drop)
            .expect("a key");
        made.reply.key.expect("its secret")
    }

    async fn apply(&self, edits: &[(&str, &str)]) {
        self.running
            .apply(configuration(self.endpoint, edits))
            .await
            .expect("a revision that can be served");
    }

    /// Returns the impact report for the configuration `SERVED` with these string replacements.
    fn judge(&self, edits: &[(&str, &str)]) -> ImpactReport {
        judge(
            &self.running.node,
            Arc::new(configuration(self.endpoint, edits)),
        )
        .expect("a draft that can be prepared")
    }

    /// Asserts the lines of the impact report for these edits, except its first line and its
    /// examples.
    #[track_caller]
    fn check(&self, edits: &[(&str, &str)], expected: &[&str]) -> ImpactReport {
        let report = self.judge(edits);
        let text = report.text();
        assert_eq!(
            text.lines()
                .skip(1)
                .filter(|line| !line.starts_with(' '))
                .collect::<Vec<_>>(),
            expected,
            "{text}"
        );

        report
    }

    fn sample_text(&self) -> String {
        format!(
            "{:?}",
            self.running
                .node
                .telemetry
                .request_sample
                .requests(self.running.world().now())
        )
    }
}

const UNCHANGED: &str =
    "None of these requests would be routed, rejected or rewritten differently.";
const UNCHANGED_SO_FAR: &str = "None of these requests would be routed, rejected or rewritten \
                                differently, as far as they could be evaluated.";

fn configuration(endpoint: SocketAddr, edits: &[(&str, &str)]) -> GatewayConfig {
    let edit = |text: String, (old, new): &(&str, &str)| {
        assert!(text.contains(old), "{old}");
        text.replacen(old, new, 1)
    };

    let text = edits
        .iter()
        .fold(SERVED.to_string(), edit)
        .replace("ENDPOINT", &endpoint.to_string());

    let source = OsSource::new([
        ("SECRET".into(), SECRET.into()),
        ("OTHER".into(), SECRET.to_uppercase()),
    ]);
    let loaded = config_reader::load_text(Path::new("shop.toml"), &text, &source);
    loaded
        .gateway
        .unwrap_or_else(|| panic!("{:?}", loaded.problems))
}

/// Answers 503 for a path with `broken`, and 200 for all others.
async fn start_endpoint(world: &dyn World) -> SocketAddr {
    let mut listener = world
        .listen(([127, 0, 0, 1], 0).into())
        .await
        .expect("a free port");
    let address = listener.address();

    tokio::spawn(async move {
        while let Ok((mut stream, _)) = poll_fn(|cx| listener.poll_accept(cx)).await {
            tokio::spawn(async move {
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    head.push(stream.read_u8().await?);
                }

                let status = if String::from_utf8_lossy(&head).contains("broken") {
                    503
                } else {
                    200
                };

                stream
                    .write_all(
                        format!(
                            "HTTP/1.1 {status} X\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
                        )
                        .as_bytes(),
                    )
                    .await?;
                stream.read_to_end(&mut head).await
            });
        }
    });

    address
}

fn token(client: &str, scope: &str) -> String {
    let claims = json!({ "sub": client, "aud": "shop", "scope": scope, "exp": 4_000_000_000_u64 });
    let signed = [json!({ "alg": "HS256" }), claims]
        .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    let signature = hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes()),
        signed.as_bytes(),
    );
    format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature))
}

fn bearer(credential: &str) -> String {
    format!("authorization: Bearer {credential}\r\n")
}

#[tokio::test]
async fn a_wrong_scope_is_named_with_its_client() {
    let shop = Shop::start().await;
    let (acme, globex) = (
        shop.key("acme", &["orders:read"]),
        token("globex", "orders:read orders:write"),
    );
    for _ in 0..2 {
        assert_eq!(shop.get(&format!("/orders/7?key={acme}"), "").await, 200);
        assert_eq!(shop.get("/orders/8", &bearer(&globex)).await, 200);
    }

    assert_eq!(shop.get("/items/1", "").await, 200);
    shop.check(&[], &[UNCHANGED]);

    let report = shop.judge(&[("orders:read", "orders:write")]);
    let expected = "Based on all 5 requests in the last minute.\n\
                    2 of 5 recent requests would now be rejected (403, scope `orders:write` is \
                    missing), all from client acme\n    GET shop.test/orders/7  client acme  route \
                    orders\n";
    assert_eq!(report.text(), expected);

    let shares = [Some("orders"), Some("items"), None]
        .map(|route| report.foretold_share(route, &(401..=403)));
    assert_eq!(shares, [0.5, 0.0, 0.4]);
}

#[tokio::test]
async fn a_wrong_match_is_named_with_the_routes_before_and_after() {
    let shop = Shop::start().await;
    assert_eq!(
        [
            shop.get("/items/1", "").await,
            shop.get("/items/1/price", "").await,
            shop.get("/other", "").await
        ],
        [200, 200, 404]
    );

    let narrow = (
        "id = \"items\"\nmatch = \"/items/**\"",
        "id = \"items\"\nmatch = \"/items/{id}\"",
    );
    let report = shop.check(
        &[narrow],
        &["1 of 3 recent requests would no longer match a route (404, currently route `items`)"],
    );

    assert!(
        report
            .text()
            .contains("    GET shop.test/items/1/price  route items -> (none)\n"),
        "{}",
        report.text()
    );
    assert_eq!(report.foretold_share(Some(""), &(404..=404)), 0.5);

    let wide = (
        "headers = { x-session = \"beta\" }",
        "path_regex = \"/items/1.*\"",
    );
    shop.check(
        &[wide],
        &["2 of 3 recent requests would be routed to a different service (catalog -> orders)"],
    );

    let all = ("match = \"/items/**\"", "match = \"/**\"");
    shop.check(
        &[all],
        &["1 of 3 recent requests would start matching a route (service catalog)"],
    );
    shop.check(
        &[("id = \"items\"", "id = \"goods\"")],
        &[
            "2 of 3 recent requests would match a different route with the same result \
             (items -> goods)",
        ],
    );
}

#[tokio::test]
async fn another_path_and_another_answer_are_named() {
    let shop = Shop::start().await;
    shop.get("/items/1?page=2", "").await;

    let stripped = format!("{ITEMS}\nrequest = {{ strip_prefix = \"/items\" }}");
    let report = shop.check(
        &[(ITEMS, &stripped)],
        &["1 of 1 recent requests would be forwarded with a different path (route `items`)"],
    );
    assert!(
        report
            .text()
            .ends_with("GET shop.test/items/1  route items  upstream path /items/1 -> /1\n"),
        "{}",
        report.text()
    );

    let closed = [("service = \"catalog\"", "respond = { status = 503 }")];
    let report = shop.check(
        &closed,
        &[
            "1 of 1 recent requests would receive a different response (service catalog -> \
             response 503)",
        ],
    );
    assert_eq!(report.foretold_share(Some("items"), &(500..=599)), 1.0);
}

#[tokio::test]
async fn a_route_that_is_closed_or_opened_is_judged_by_providers_that_it_does_not_use() {
    let shop = Shop::start().await;
    let key = shop.key("acme", &[]);
    shop.get("/items/1", &format!("x-api-key: {key}\r\n")).await;
    shop.get("/items/2", "").await;
    assert_eq!(shop.get("/orders/1", "").await, 401);

    shop.check(
        &[("auth = \"none\"", "auth = \"keys\"")],
        &["1 of 3 recent requests would now be rejected (401, missing credentials)"],
    );

    let opened = (
        "auth = [\"keys\", \"staff\"]\nscopes = [\"orders:read\"]",
        "auth = \"none\"",
    );
    shop.check(
        &[opened],
        &["1 of 3 recent requests would now be allowed (currently 401, missing credentials)"],
    );

    let keys = &shop.running.node.records.keys;
    assert_eq!(
        keys.peek(key.as_bytes(), shop.running.world().wall_time())
            .ok()
            .map(|key| key.last_used()),
        Some(None),
        "no route used it"
    );
}

#[tokio::test]
async fn the_sample_has_no_credential_no_body_and_nothing_that_is_redacted() {
    let shop = Shop::start().await;
    let (key, token) = (
        shop.key("acme", &["orders:read"]),
        token("globex", "orders:read"),
    );

    for path in ["/orders/1", "/items/1", "/none"] {
        shop.get(path, &format!("x-api-key: {key}\r\n{}", bearer(&token)))
            .await;
        shop.get(
            &format!("{path}?k%65y={key}&token={token}&other={key}&page=kept-parameter"),
            "",
        )
        .await;
        shop.get(
            path,
            &format!(
                "cookie: token={token}; a=hidden\r\nx-session: hidden\r\n\
                 proxy-authorization: Basic hidden\r\n"
            ),
        )
        .await;

        shop.get(
            path,
            &format!(
                "referer: http://shop.test/?token={token}\r\nx-other: {key}\r\n\
                 x-tenant: kept-header\r\n"
            ),
        )
        .await;

        shop.send(
            &format!("POST {path}?key=hidden"),
            "content-length: 6\r\n",
            "hidden",
        )
        .await;
    }

    let sample = shop.sample_text();
    for secret in [&key, token.rsplit('.').next().expect("a signature")] {
        assert!(!sample.contains(secret), "{secret} in {sample}");
    }

    assert_eq!(
        sample.matches("hidden").count(),
        sample.matches("hidden_matches").count(),
        "{sample}"
    );
    assert!(
        ["acme", "globex", "kept-parameter", "kept-header"]
            .iter()
            .all(|kept| sample.contains(kept)),
        "{sample}"
    );
}

#[tokio::test]
async fn a_redacted_host_is_not_kept() {
    let shop = Shop::start().await;
    let redacted = ("[\"x-session\"]", "[\"host\"]");
    shop.apply(&[redacted]).await;
    shop.get("/items/1", "").await;
    assert!(!shop.sample_text().contains("shop.test"));

    shop.check(&[redacted], &[UNCHANGED]);
    let open = "1 of 1 recent requests could not be fully evaluated (routing depends on the host, \
                which was redacted from the sample)";
    shop.check(
        &[redacted, ("\"/items/**\"", "\"shop.test/items/**\"")],
        &[UNCHANGED_SO_FAR, open],
    );
}

#[tokio::test]
async fn a_match_on_a_redacted_header_is_judged_only_while_it_stays_the_same() {
    let shop = Shop::start().await;
    for headers in ["x-session: beta\r\n", "x-session: other\r\n", ""] {
        shop.get("/items/1", headers).await;
    }

    shop.check(&[], &[UNCHANGED]);
    let moved = ("}\nservice = \"orders\"", "}\nservice = \"catalog\"");
    shop.check(
        &[moved],
        &["1 of 3 recent requests would be routed to a different service (orders -> catalog)"],
    );

    let open = "2 of 3 recent requests could not be fully evaluated (route `beta` depends on \
                header `x-session`, whose value is not sampled)";
    let report = shop.check(
        &[("x-session = \"beta\"", "x-session = \"gamma\"")],
        &[UNCHANGED_SO_FAR, open],
    );
    assert_eq!(report.foretold_share(Some("beta"), &(500..=599)), 0.0);
}

#[tokio::test]
async fn a_changed_provider_cannot_be_judged_for_the_callers_that_use_it() {
    let shop = Shop::start().await;
    shop.get("/orders/1", &bearer(&token("globex", "orders:read")))
        .await;
    shop.get(
        "/orders/2",
        &format!("x-api-key: {}\r\n", shop.key("acme", &["orders:read"])),
    )
    .await;

    let open = "1 of 2 recent requests could not be fully evaluated (provider `staff` was added \
                or changed, and credentials are not sampled), all from client globex";
    let report = shop.check(&[("\"SECRET\"", "\"OTHER\"")], &[UNCHANGED_SO_FAR, open]);
    assert_eq!(
        [401..=403, 500..=599].map(|statuses| report.foretold_share(Some("orders"), &statuses)),
        [0.0, 0.0]
    );

    shop.check(
        &[
            ("[auth.staff]", "[auth.people]"),
            ("\"staff\"", "\"people\""),
        ],
        &[UNCHANGED],
    );
}

#[tokio::test]
async fn an_external_service_is_not_asked_and_foretells_refusals_only_where_it_is_new() {
    let shop = Shop::start().await;
    let external = [
        (
            "[auth.keys]",
            "[auth.sso]\ntype = \"external\"\nurl = \"http://ENDPOINT/check\"\n[auth.keys]",
        ),
        ("\"none\"", "\"sso\""),
    ];

    let open = "1 of 1 recent requests could not be fully evaluated (external auth service `sso` \
                was not queried; the requests are assumed to be allowed)";
    shop.get("/items/1", "").await;
    assert_eq!(
        shop.check(&external, &[UNCHANGED_SO_FAR, open])
            .foretold_share(None, &(401..=403)),
        0.0
    );

    shop.apply(&external).await;
    assert_eq!(
        shop.check(&external, &[UNCHANGED_SO_FAR, open])
            .foretold_share(None, &(401..=403)),
        0.0
    );
}

#[tokio::test]
async fn a_changed_limit_and_a_body_of_unknown_length_cannot_be_judged() {
    let shop = Shop::start().await;
    let limited = |rate: &str| format!("{ITEMS}\nlimit = \"{rate} per client_ip\"");
    shop.apply(&[(ITEMS, &limited("2/h"))]).await;
    assert_eq!(
        shop.send("POST /items/1", "content-length: 3\r\n", "abc")
            .await,
        200
    );
    assert_eq!(
        shop.send(
            "POST /items/1",
            "transfer-encoding: chunked\r\n",
            "3\r\nabc\r\n0\r\n\r\n"
        )
        .await,
        200
    );

    shop.check(&[(ITEMS, &limited("2/h"))], &[UNCHANGED]);

    let report = shop.judge(&[(ITEMS, &limited("1/h"))]);
    assert!(
        report
            .text()
            .contains("2 of 2 recent requests could not be fully evaluated (limit `"),
        "{}",
        report.text()
    );
    assert_eq!(report.foretold_share(Some("items"), &(429..=429)), 0.0);

    let expected = [
        "1 of 2 recent requests would now be rejected (413, request body too large)",
        "1 of 2 recent requests could not be fully evaluated (these requests may exceed the \
         lower `max_body` of route `items`; they had no `Content-Length`, so their size is \
         unknown)",
    ];
    shop.check(
        &[(ITEMS, &format!("{ITEMS}\nmax_body = \"2B\""))],
        &expected,
    );
}

#[tokio::test]
async fn judging_changes_nothing_on_the_node() {
    let shop = Shop::start().await;
    let limited = format!("{ITEMS}\nlimit = \"2/h per client_ip\"");
    shop.apply(&[(ITEMS, &limited)]).await;
    shop.get("/items/1", &bearer(&token("globex", ""))).await;

    let state = || {
        (
            shop.running.node.telemetry.metrics.render(),
            shop.sample_text(),
        )
    };

    let before = state();
    shop.judge(&[
        (ITEMS, &limited),
        ("id = \"orders\"", "id = \"new\""),
        (
            "[service.orders]",
            "[service.new]\nendpoints = [\"http://ENDPOINT\"]\n[service.orders]",
        ),
    ]);

    assert_eq!(state(), before);
    assert_eq!(
        [
            shop.get("/items/1", "").await,
            shop.get("/items/1", "").await
        ],
        [200, 429]
    );
}

#[tokio::test]
async fn changes_that_no_replay_shows_are_named() {
    let shop = Shop::start().await;
    shop.get("/items/1", "").await;
    let moved = (
        "[service.catalog]\nendpoints = [\"http://ENDPOINT\"]",
        "[service.catalog]\nendpoints = [\"http://127.0.0.1:9\"]",
    );

    let edited = (
        "id = \"items\"",
        "id = \"items\"\nrequest.remove = [\"x-a\"]\ncors.origins = [\"https://a.test\"]",
    );
    let named = "Changes not evaluated: CORS of route `items`, endpoints of service `catalog`, \
                 headers of route `items`.";
    shop.check(&[moved, edited], &[UNCHANGED_SO_FAR, named]);
}

#[tokio::test]
async fn a_node_without_requests_says_so() {
    let shop = Shop::start().await;
    assert_eq!(shop.get("/readyz", "").await, 200);
    assert_eq!(
        shop.judge(&[]).text(),
        "No recent requests were recorded, so the impact cannot be estimated.\n"
    );

    shop.apply(&[("[telemetry]", "[telemetry]\nrequests = { memory = \"0B\" }")])
        .await;
    shop.get("/items/1", "").await;
    assert_eq!(shop.sample_text(), "[]");
    assert!(
        shop.judge(&[])
            .text()
            .ends_with("1 node records no requests because `[telemetry] requests.memory` is 0.\n")
    );
}

#[tokio::test]
async fn a_draft_that_cannot_be_prepared_is_an_error() {
    let shop = Shop::start().await;
    let directory = tempfile::tempdir().expect("a folder");
    let file = directory.path().join("key.pem");
    shop.running
        .world()
        .disk()
        .replace(&file, b"no key")
        .expect("a file");

    let draft = configuration(
        shop.endpoint,
        &[(
            "secret = { env = \"SECRET\" }",
            &format!("public_key = {file:?}"),
        )],
    );
    let error = judge(&shop.running.node, Arc::new(draft)).expect_err("a key that cannot be read");
    assert!(error.starts_with("[auth.staff]: "), "{error}");
}

#[tokio::test]
async fn answers_are_counted_by_route_whether_shoal_or_the_endpoint_made_them() {
    let shop = Shop::start().await;
    for path in ["/items/1", "/items/broken", "/orders/1", "/none", "/readyz"] {
        shop.get(path, "").await;
    }

    shop.apply(&[("orders:read", "orders:write")]).await;
    let node = &shop.running.node;
    let expected = json!({
        "": { "total": 1, "refused": 0, "not_found": 1, "limited": 0, "invalid": 0, "failed": 0 },
        "items": {
            "total": 2,
            "refused": 0,
            "not_found": 0,
            "limited": 0,
            "invalid": 0,
            "failed": 1,
        },
        "orders": {
            "total": 1,
            "refused": 1,
            "not_found": 0,
            "limited": 0,
            "invalid": 0,
            "failed": 0,
        },
    });

    assert_eq!(
        json!(answer_counts(&node.snapshot.load(), &node.telemetry)),
        expected
    );
}

#[tokio::test]
async fn other_operations_and_a_header_that_is_newly_dropped_cannot_be_judged() {
    let shop = Shop::start().await;
    shop.apply(&[(ITEMS, &format!("{ITEMS}\ntransparent = true"))])
        .await;
    assert_eq!(shop.get("/items/1", "x_shop: 1\r\n").await, 200);

    for (keys, why) in [
        ("", "now drops header `x_shop`"),
        (
            "transparent = true\nmcp = true\noperations.a = {}",
            "`operations` of route `items` changed",
        ),
    ] {
        let report = shop.judge(&[(ITEMS, &format!("{ITEMS}\n{keys}"))]).text();
        assert!(report.contains(why), "{report}");
    }
}
