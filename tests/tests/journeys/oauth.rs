//! Opaque tokens, exchanged tokens, and cached decisions.

use serde_json::{Value, json};
use shoal_tests::{
    Answer, Origin,
    cluster::Node,
    gateway::read,
    setups::{
        fallbacks::answering,
        together::{node, route, send, service},
    },
    tokens::{SigningKey, now},
    wait::eventually,
};
use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::sleep;

/// An issuer that says of each token what a test has told it. A number stands for a status.
pub(super) struct Issuer {
    pub(super) server: Origin,
    tokens: Arc<Mutex<HashMap<String, Value>>>,
    secret: tempfile::NamedTempFile,
}

impl Issuer {
    pub(super) async fn start() -> Self {
        let tokens: Arc<Mutex<HashMap<String, Value>>> = Arc::default();
        let known = tokens.clone();
        let server = Origin::start(move |exchange| {
            let known = known.clone();
            Box::pin(async move {
                let form = String::from_utf8(exchange.body().await?).expect("text");
                let field = |name: &str| form.split('&').find_map(|pair| pair.strip_prefix(name));
                let (status, answer) = match (
                    field("token="),
                    field("subject_token=").or(field("assertion=")),
                ) {
                    (Some(token), _) => (
                        200,
                        known
                            .lock()
                            .expect("a lock")
                            .get(token)
                            .cloned()
                            .unwrap_or(json!({ "active": false })),
                    ),
                    (_, Some("unwanted")) => (
                        400,
                        json!({
                            "error": "invalid_grant",
                            "error_description": "not for unwanted",
                        }),
                    ),
                    (_, token) => (
                        200,
                        json!({
                            "access_token": format!(
                                "{}-{}",
                                field("scope=").expect("a scope"),
                                token.expect("a token")
                            ),
                        }),
                    ),
                };

                sleep(Duration::from_millis(5)).await;
                exchange
                    .answer(
                        &format!("{} Said", answer.as_u64().unwrap_or(status)),
                        "",
                        answer.to_string(),
                    )
                    .await
            })
        });

        let secret = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&secret, "of-the-gateway").expect("it is written");

        Self {
            server: server.await,
            tokens,
            secret,
        }
    }

    /// Makes a token active for `orders`. `members` replace the usual ones, and null removes one.
    pub(super) fn grant(&self, token: &str, members: Value) {
        let mut all = json!({
            "active": true,
            "aud": "orders",
            "token_type": "Bearer",
            "client_id": "acme",
            "sub": token,
        });

        let object = all.as_object_mut().expect("an object");
        object.extend(members.as_object().expect("an object").clone());
        object.retain(|_, value| !value.is_null());
        self.say(token, all);
    }

    pub(super) fn say(&self, token: &str, answer: Value) {
        self.tokens
            .lock()
            .expect("a lock")
            .insert(token.into(), answer);
    }

    pub(super) fn client(&self) -> String {
        format!(
            "client_id = 'gateway'\nclient_secret.file = {:?}\n",
            self.secret.path()
        )
    }

    pub(super) fn provider(&self, name: &str, keys: &str) -> String {
        let url = self.server.url();
        format!(
            "[auth.{name}]\ntype = 'introspection'\nissuer = '{url}'\nurl = '{url}/ask'\n\
             audiences = 'orders'\n{}{keys}\n",
            self.client()
        )
    }

    fn service(&self, name: &str, kind: &str, origin: &Origin) -> String {
        let credentials = format!(
            "type = '{kind}'\ntoken_url = '{}/token'\nscopes = '{name}'\n{}",
            self.server.url(),
            self.client()
        );
        format!(
            "[service.{name}]\nendpoints = ['{}']\n[service.{name}.credentials]\n{credentials}",
            origin.url()
        )
    }
}

pub(super) async fn with_token(node: &Node, line: &str, token: &str) -> Answer {
    send(node, line, &[&format!("authorization: Bearer {token}")], "").await
}

#[tokio::test(start_paused = true)]
async fn one_answer_serves_all_routes_of_its_provider_and_each_checks_its_own_rules() {
    let (issuer, other, origin) = (
        Issuer::start().await,
        Issuer::start().await,
        Origin::ok().await,
    );
    issuer.grant("ann", json!({ "scope": "read" }));

    let routes = [
        ("/read", "'a'\nscopes = 'read'"),
        ("/write", "'a'\nscopes = 'write'"),
        ("/other", "'b'"),
    ];
    let routes = routes
        .map(|(path, auth)| route(path, &format!("service = 'up'\nauth = {auth}")))
        .concat();
    let (node, _cluster) = node(
        &[
            issuer.provider("a", ""),
            other.provider("b", "secret_in = 'body'\nclients = 'separate'"),
            service(&origin),
            routes,
        ]
        .concat(),
    )
    .await;

    let (read, write) = tokio::join!(
        with_token(&node, "GET /read", "ann"),
        with_token(&node, "GET /write", "ann")
    );
    assert_eq!(
        (read.status, write.status, issuer.server.count()),
        (200, 403, 1)
    );
    assert_eq!(
        ["x-shoal-client", "authorization"].map(|name| origin.last().fields.all(name).concat()),
        ["acme", ""]
    );

    with_token(&node, "GET /other", "ann")
        .await
        .refuses(401, "E4011");
    assert!(
        issuer.server.last().fields.has("authorization")
            && other
                .server
                .last()
                .text()
                .ends_with("&client_secret=of-the-gateway")
    );
}

#[tokio::test(start_paused = true)]
async fn only_a_bearer_access_token_of_this_issuer_and_audience_passes() {
    let issuer = Issuer::start().await;
    let routes = route("/", "auth = 'a'\nrespond.body = ''")
        + &route("/any", "auth = 'any'\nrespond.body = ''");
    let (node, _cluster) = node(
        &[
            issuer.provider("a", ""),
            issuer.provider("any", "").replace("'orders'", "'*'"),
            routes,
        ]
        .concat(),
    )
    .await;

    let answers = [
        (json!({ "sub": null }), [200, 200]),
        (json!({ "aud": null }), [401, 401]),
        (
            json!({ "aud": null, "token_type": "access_token" }),
            [401, 200],
        ),
        (json!({ "aud": ["billing"] }), [401, 200]),
        (json!({ "token_type": null }), [401, 401]),
        (json!({ "token_type": "refresh_token" }), [401, 401]),
        (json!({ "typ": "ID" }), [401, 401]),
        (json!({ "cnf": { "jkt": "a" } }), [401, 401]),
        (json!({ "iss": "https://other.test" }), [401, 401]),
        (json!({ "exp": now() - 600 }), [401, 401]),
        (json!({ "active": "false" }), [503, 503]),
    ];

    for (number, (members, expected)) in answers.into_iter().enumerate() {
        let token = format!("t{number}");
        issuer.grant(&token, members.clone());
        assert_eq!(
            [
                with_token(&node, "GET /", &token).await.status,
                with_token(&node, "GET /any", &token).await.status
            ],
            expected,
            "{members}"
        );
    }

    let asked = issuer.server.count();
    let key = node
        .post("/v1/apikeys", json!({ "client": "acme" }))
        .await
        .json();

    for foreign in [
        &SigningKey::new("k").sign(&json!({ "iss": "https://other.test" })),
        key["key"].as_str().expect("a key"),
    ] {
        assert_eq!(
            (
                with_token(&node, "GET /", foreign).await.status,
                issuer.server.count()
            ),
            (401, asked)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_answer_ends_with_its_token_its_time_or_an_order_and_an_outage_is_not_kept() {
    let issuer = Issuer::start().await;
    let (node, _cluster) =
        node(&(issuer.provider("a", "") + &route("/", "respond.body = ''"))).await;
    let status = async |token| with_token(&node, "GET /", token).await.status;
    for (token, seconds) in [("brief", 5), ("ann", 600), ("bob", 600)] {
        issuer.grant(token, json!({ "exp": now() + seconds }));
        assert_eq!(status(token).await, 200);
        issuer.say(token, json!({ "active": false }));
    }

    sleep(Duration::from_secs(6)).await;
    assert_eq!([status("brief").await, status("ann").await], [401, 200]);

    node.post("/v1/auth/forget", json!({ "client": "ann" }))
        .await;
    assert_eq!([status("ann").await, status("bob").await], [401, 200]);

    sleep(Duration::from_secs(24)).await;
    issuer.say("bob", json!(500));
    with_token(&node, "GET /", "bob")
        .await
        .refuses(503, "E5037");

    eventually("it is a problem", async || {
        node.get("/metrics")
            .await
            .text()
            .contains("introspection_failing")
    })
    .await;
    issuer.grant("bob", json!({}));
    assert_eq!(status("bob").await, 200);
}

#[tokio::test(start_paused = true)]
async fn invented_tokens_use_up_a_budget_that_valid_ones_do_not_need() {
    let issuer = Issuer::start().await;
    let (node, _cluster) =
        node(&(issuer.provider("a", "cache = '0s'") + &route("/", "respond.body = ''"))).await;
    for token in (0..150).map(|number| format!("good{number}")) {
        issuer.grant(&token, json!({}));
        assert_eq!(with_token(&node, "GET /", &token).await.status, 200);
    }

    let began = tokio::time::Instant::now();
    for number in 0..400 {
        with_token(&node, "GET /", &format!("invented{number}")).await;
    }

    assert!(
        issuer.server.count() - 150 <= (102 + began.elapsed().as_millis() as usize / 100).min(200)
    );
    assert_eq!(with_token(&node, "GET /", "good0").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn each_destination_gets_only_what_was_exchanged_for_it_and_for_this_token() {
    let (issuer, stranger) = (Issuer::start().await, Issuer::start().await);
    let (own, next, plain) = (Origin::ok().await, Origin::ok().await, Origin::ok().await);
    let text = [
        issuer.provider("a", "") + &stranger.provider("b", "clients = 'separate'"),
        issuer.service("own", "exchange", &own)
            + &issuer.service("next", "entra_on_behalf_of", &next)
            + &service(&plain),
        route(
            "/**",
            "auth = 'a'\nservice = 'own'\nmirror = ['next', 'up']",
        ),
        route(
            "/cached",
            "auth = 'a'\nservice = 'own'\ncache = { ttl = '1s', stale_if_error = '1h' }",
        ),
        route("/stranger", "auth = 'b'\nservice = 'up'"),
    ];

    let mirrored = text.concat() + "mirror = 'next'";
    let refusal = read(&mirrored).expect_err("the mirror cannot exchange a stranger's token");
    assert!(refusal.contains("E2071"), "{refusal}");

    let (node, _cluster) = node(&text.concat()).await;
    stranger.grant("foreign", json!({}));
    assert_eq!(
        with_token(&node, "GET /stranger", "foreign").await.status,
        200
    );

    for (token, line) in [
        ("one", "GET /"),
        ("two", "GET /"),
        ("one", "GET /"),
        ("two", "GET /cached"),
    ] {
        issuer.grant(token, json!({ "sub": "ann" }));
        assert_eq!(with_token(&node, line, token).await.status, 200);
        sleep(Duration::from_secs(1)).await;
    }

    let tokens = |origin: &Origin| {
        origin
            .requests()
            .iter()
            .map(|got| {
                got.fields
                    .all("authorization")
                    .concat()
                    .replace("Bearer", "")
            })
            .collect::<String>()
    };

    assert_eq!(
        [&own, &next, &plain].map(tokens),
        [
            " own-one own-two own-one own-two",
            " next-one next-two next-one",
            ""
        ]
    );

    let forms: Vec<_> = issuer
        .server
        .requests()
        .iter()
        .map(|got| got.text())
        .collect();
    let count = |part: &str| forms.iter().filter(|form| form.contains(part)).count();
    assert_eq!(
        [
            "token-exchange",
            "requested_token_use=on_behalf_of",
            "foreign"
        ]
        .map(count),
        [2, 2, 0]
    );

    issuer.grant("unwanted", json!({ "sub": "ann" }));
    sleep(Duration::from_secs(5)).await;
    with_token(&node, "GET /cached", "unwanted")
        .await
        .refuses(403, "E4301");

    let report = node.get("/v1/upstreams").await.text();
    assert!(
        report.contains("invalid_grant") && !report.contains("unwanted"),
        "{report}"
    );
}

#[tokio::test]
async fn a_file_is_refused_if_a_token_would_reach_another_issuer_or_there_is_none() {
    let (issuer, other, origin) = (
        Issuer::start().await,
        Issuer::start().await,
        Origin::ok().await,
    );
    let known = [
        issuer.provider("a", ""),
        other.provider("b", ""),
        issuer.service("own", "exchange", &origin),
    ]
    .concat();
    let known = known
        + &issuer
            .provider("realm", "")
            .replace("'\nurl", "/realm'\nurl");

    for (keys, said) in [
        (
            "auth = ['a', 'b']\nrespond.body = ''",
            "would be sent to provider `b`",
        ),
        (
            "auth = 'b'\nservice = 'own'",
            "accepts no tokens that the service can exchange",
        ),
        (
            "auth = 'realm'\nservice = 'own'",
            "accepts no tokens that the service can exchange",
        ),
        (
            "auth = 'a'\nenqueue = 'q'\n[queue.q]\ndeliver.service = 'own'\n[node]\n\
             state_dir = 's'",
            "a queue delivery does not carry the caller's token",
        ),
        (
            "auth = ['a', 'keys']\naccount.expires = '1d'\n[auth.keys]\ntype = 'api_key'",
            "a known issuer and subject",
        ),
        (
            "auth.optional = 'a'\naccount.expires = '1d'",
            "a known issuer and subject",
        ),
        ("auth = 'a'\naccount.keys = 2", "`expires`"),
    ] {
        let error = read(&(known.clone() + &route("/**", keys)))
            .err()
            .unwrap_or_default();
        assert!(error.contains(said), "{keys}: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_acceptance_without_a_cookie_holds_for_requests_that_the_service_cannot_tell_apart() {
    let without_path = "{ ttl = '1m', without = ['path'] }";
    for (status, fields, cache, calls) in [
        ("200 OK", "", "'1m'", 4),
        ("200 OK", "", without_path, 3),
        ("200 OK", "set-cookie: a=b\r\n", without_path, 5),
        ("401 No", "", without_path, 5),
        ("500 Failed", "", without_path, 5),
    ] {
        let decider = answering(status, fields).await;
        let provider = format!(
            "[auth.a]\ntype = 'external'\nurl = '{}'\ncache = {cache}\n",
            decider.url()
        );
        let (node, _cluster) = node(&(provider + &route("/**", "respond.body = ''"))).await;
        for (line, token) in [
            ("GET /first", "ann"),
            ("GET /first", "ann"),
            ("GET /second", "ann"),
            ("GET /first", "bob"),
        ] {
            with_token(&node, line, token).await;
        }

        node.post("/v1/auth/forget", json!({})).await;
        with_token(&node, "GET /first", "ann").await;
        assert_eq!(
            (
                decider.count(),
                format!("{:?}", decider.last()).contains("first")
            ),
            (calls, cache != without_path),
            "{status} {fields}"
        );
    }
}
