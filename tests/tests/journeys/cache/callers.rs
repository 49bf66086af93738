//! No caller gets the response of another, unless the route says that they share it.

use super::{ADMIN, cached, order, status};
use serde_json::{Value, json};
use shoal_tests::{
    Gateway, Origin, in_front_of,
    setups::cache::{MINUTE, body, counter, send},
    tokens::{Issuer, SigningKey},
};
use std::collections::BTreeSet;

const KEYS: &str = "[auth.keys]\ntype = \"api_key\"\n";

/// The id of a new key, and the header that shows it.
async fn new_key(gateway: &Gateway, client: &str) -> (String, String) {
    let made = order(gateway, "POST /apikeys", json!({ "client": client }))
        .await
        .json();
    (
        made["id"].as_str().expect("an id").into(),
        format!("x-api-key: {}", made["key"].as_str().expect("a key")),
    )
}

/// Asks once with each list of headers. Returns which fetch each has got.
async fn fetches(gateway: &Gateway, callers: &[&[&str]]) -> String {
    let mut bodies = Vec::new();
    for fields in callers {
        bodies.push(body(gateway.main(), "/", &[&[MINUTE], *fields].concat()).await);
    }
    bodies.join(" ")
}

struct Tokens(SigningKey, Issuer);

impl Tokens {
    async fn new() -> Self {
        let key = SigningKey::new("a");
        let issuer = Issuer::start(&[&key]).await;
        Self(key, issuer)
    }

    fn provider(&self, rest: &str) -> String {
        format!(
            "[auth.staff]\ntype = \"jwt\"\nissuer = \"{}\"\naudiences = \"shop\"\n{rest}\n",
            self.1.url()
        )
    }

    /// A claim that is `null` is left out.
    fn header(&self, claims: Value) -> String {
        let mut claims = self.1.claims(claims);
        claims
            .as_object_mut()
            .expect("an object")
            .retain(|_, value| !value.is_null());
        format!("authorization: Bearer {}", self.0.sign(&claims))
    }
}

#[tokio::test]
async fn keys_share_a_response_only_as_far_as_the_route_says() {
    for (cache, expected) in [
        ("true", "1 2 3 1"),
        ("{ per = \"client\" }", "1 1 2 1"),
        ("{ per = \"all\" }", "1 1 1 1"),
    ] {
        let (gateway, _origin) = cached(&format!("cache = {cache}\n{KEYS}")).await;
        let [first, second, other] = [
            new_key(&gateway, "acme").await,
            new_key(&gateway, "acme").await,
            new_key(&gateway, "globex").await,
        ];
        assert_eq!(
            fetches(
                &gateway,
                &[&[&first.1], &[&second.1], &[&other.1], &[&first.1]]
            )
            .await,
            expected,
            "{cache}"
        );

        send(gateway.main(), "GET /", &[])
            .await
            .refuses(401, "E4010");

        order(
            &gateway,
            &format!("DELETE /v1/apikeys/{}", first.0),
            json!({}),
        )
        .await;
        assert_eq!(
            send(gateway.main(), "GET /", &[&first.1]).await.status,
            401,
            "a revoked key gets no hit"
        );
    }
}

#[tokio::test]
async fn a_hit_counts_against_limits_and_has_its_own_headers_for_them() {
    let (gateway, _origin) = cached("cache = true\nlimit = \"2/h burst 2 per client_ip\"").await;
    for left in ["r=1", "r=0"] {
        let answer = send(gateway.main(), "GET /", &[MINUTE]).await;
        assert!(
            answer.text() == "1" && answer.fields.all("ratelimit").concat().contains(left),
            "{answer:?}"
        );
    }

    send(gateway.main(), "GET /", &[])
        .await
        .refuses(429, "E4290");
}

#[tokio::test]
async fn a_cache_in_front_is_told_to_keep_no_response_of_a_route_with_authentication() {
    let said = [
        "say: cache-control: public, max-age=60, s-maxage=90",
        "say: cdn-cache-control: max-age=60",
    ];

    for (cache, expected) in [
        ("true", ("private, max-age=60", false)),
        (
            "{ per = \"all\" }",
            ("public, max-age=60, s-maxage=90", true),
        ),
    ] {
        let (gateway, _origin) = cached(&format!("cache = {cache}\n{KEYS}")).await;
        let (_, key) = new_key(&gateway, "acme").await;
        for _ in 0..2 {
            let fields = send(gateway.main(), "GET /", &[said[0], said[1], &key])
                .await
                .fields;
            assert_eq!(
                (
                    &*fields.all("cache-control").concat(),
                    fields.has("cdn-cache-control")
                ),
                expected
            );
        }
    }
}

#[tokio::test]
async fn tokens_share_a_response_only_if_they_name_the_same_caller_with_the_same_rights() {
    let tokens = Tokens::new().await;
    let (gateway, _origin) = cached(&format!("cache = true\n{}", tokens.provider(""))).await;
    let shown = [
        json!({ "azp": "web" }),
        json!({ "azp": "web", "jti": "renewed" }),
        json!({ "azp": "web", "sub": "bob" }),
        json!({ "azp": "web", "tid": "other" }),
        json!({ "azp": "web", "scope": "admin" }),
        json!({ "azp": "web", "roles": ["admin"] }),
        json!({ "azp": "web", "sub": null }),
        json!({ "azp": "web", "sub": null }),
    ];
    let shown = shown.map(|claims| tokens.header(claims));
    let callers: Vec<[&str; 1]> = shown.iter().map(|header| [&**header]).collect();
    assert_eq!(
        fetches(
            &gateway,
            &callers.iter().map(|it| &it[..]).collect::<Vec<_>>()
        )
        .await,
        "1 1 2 3 4 5 6 7"
    );
}

#[tokio::test]
async fn a_claim_can_say_which_callers_share_a_response() {
    let tokens = Tokens::new().await;
    let (gateway, _origin) = cached(&format!(
        "cache = {{ per = \"claim:team\" }}\n{}",
        tokens.provider("")
    ))
    .await;

    let [ann, bob, eve, none] = [
        ("ann", json!("a")),
        ("bob", json!("a")),
        ("eve", json!("b")),
        ("joe", Value::Null),
    ]
    .map(|(name, team)| tokens.header(json!({ "sub": name, "team": team })));
    assert_eq!(
        fetches(&gateway, &[&[&ann], &[&bob], &[&eve], &[&none], &[&none]]).await,
        "1 1 2 3 4"
    );
}

#[tokio::test]
async fn with_several_credentials_each_of_them_is_in_the_key() {
    let tokens = Tokens::new().await;
    let (gateway, _origin) = cached(&format!(
        "cache = true\nauth = {{ all = [\"keys\", \"staff\"] }}\n{KEYS}{}",
        tokens.provider("clients = 'records'")
    ))
    .await;
    let [(_, app), (_, other)] = [
        new_key(&gateway, "app").await,
        new_key(&gateway, "other").await,
    ];

    let [ann, bob] = ["ann", "bob"].map(|name| tokens.header(json!({ "sub": name })));
    assert_eq!(
        fetches(
            &gateway,
            &[&[&app, &ann], &[&app, &bob], &[&other, &ann], &[&app, &ann]]
        )
        .await,
        "1 2 3 1"
    );
}

#[tokio::test]
async fn nothing_is_stored_for_a_caller_that_no_credential_names() {
    let tokens = Tokens::new().await;
    let service = Origin::ok().await;
    let external = format!(
        "[auth.sso]\ntype = \"external\"\nurl = \"{}\"\ntimeout = \"10s\"\n",
        service.url()
    );

    for (keys, shown) in [
        (external, "cookie: session=1".to_string()),
        (
            tokens.provider("mode = \"shadow\""),
            tokens.header(json!({})),
        ),
        (
            format!("auth = {{ optional = \"staff\" }}\n{}", tokens.provider("")),
            "accept: */*".to_string(),
        ),
    ] {
        let (gateway, _origin) = cached(&format!("cache = true\n{keys}")).await;
        assert_eq!(
            fetches(&gateway, &[&[&shown], &[&shown]]).await,
            "1 2",
            "{keys}"
        );
        assert_eq!(
            status(&send(gateway.main(), "GET /", &[&shown]).await),
            "shoal; fwd=bypass; detail=unknown_caller"
        );

        let (gateway, _origin) = cached(&format!("cache = {{ per = \"all\" }}\n{keys}")).await;
        assert_eq!(
            fetches(&gateway, &[&[&shown], &[&shown]]).await,
            "1 1",
            "{keys}"
        );
    }
}

#[tokio::test]
async fn what_an_external_service_tells_the_endpoint_is_in_the_key() {
    let service = Origin::start(|exchange| {
        let fields = format!(
            "remote-user: ann\r\nx-team: {}\r\n",
            exchange.request.fields.get("wants").unwrap_or_default()
        );
        Box::pin(async move { exchange.answer("200 OK", &fields, "").await })
    })
    .await;

    let rest = "timeout = \"10s\"\nendpoint_headers = [\"x-team\"]";
    let (gateway, _origin) = cached(&format!(
        "cache = true\n[auth.sso]\ntype = \"external\"\nurl = \"{}\"\n{rest}",
        service.url()
    ))
    .await;
    assert_eq!(
        fetches(&gateway, &[&["wants: a"], &["wants: b"], &["wants: a"]]).await,
        "1 2 1"
    );
}

#[tokio::test]
async fn a_credential_that_only_the_endpoint_checks_needs_a_response_that_says_public() {
    for name in ["authorization", "cookie", "x-api-key"] {
        let (gateway, _origin) = cached("cache = true").await;
        let [ann, bob] = ["ann", "bob"].map(|value| format!("{name}: {value}"));
        assert_eq!(
            fetches(&gateway, &[&[&ann], &[&bob], &[], &[], &[&ann]]).await,
            "1 2 3 3 4",
            "{name}"
        );
        assert_eq!(
            fetches(
                &gateway,
                &[&[&ann, "say: cache-control: public"], &[&bob], &[]]
            )
            .await,
            "5 5 5",
            "{name}"
        );
    }

    let (gateway, _origin) = cached(&format!("cache = true\n{KEYS}")).await;
    let (_, key) = new_key(&gateway, "app").await;
    assert_eq!(
        fetches(
            &gateway,
            &[
                &[&key, "cookie: ann"],
                &[&key, "cookie: bob"],
                &[&key, "cookie: ann"]
            ]
        )
        .await,
        "1 2 1"
    );
}

#[tokio::test]
async fn the_secret_that_shoal_shows_the_endpoint_is_no_credential_of_the_caller() {
    let (gateway, _origin) = cached(
        "cache = true\n\
         request.set = { authorization = \"Bearer ours\", idempotency-key = \"{request_id}\" }",
    )
    .await;
    assert_eq!(
        fetches(&gateway, &[&[], &["authorization: replaced"]]).await,
        "1 1"
    );
}

#[tokio::test]
async fn placeholders_and_what_a_proxy_says_of_the_url_are_in_the_key() {
    let trusting = "[node]\ntrusted_proxies = [\"127.0.0.0/8\"]";
    let (gateway, _origin) = cached(&format!(
        "cache = true\nrequest.set = {{ x-from = \"{{client_ip}}\" }}\n{trusting}"
    ))
    .await;

    let [here, there] = ["x-forwarded-for: 192.0.2.1", "x-forwarded-for: 192.0.2.2"];
    assert_eq!(
        fetches(&gateway, &[&[here], &[there], &[here]]).await,
        "1 2 1"
    );

    let (gateway, _origin) = cached(&format!("cache = true\n{trusting}")).await;
    let others = [
        "x-forwarded-host: evil.test",
        "x-forwarded-proto: https",
        "x-forwarded-prefix: /x",
        "x-http-method-override: DELETE",
    ];
    assert_eq!(
        fetches(
            &gateway,
            &[
                &[here],
                &[there],
                &[others[0]],
                &[others[1]],
                &[others[2]],
                &[others[3]]
            ]
        )
        .await,
        "1 1 2 3 4 5"
    );
}

/// Fails for a header that shoal begins to add, until it is decided here and in
/// `request/features/cache/key.rs` what it means for the cache.
#[tokio::test]
async fn every_header_that_shoal_adds_is_in_the_key_or_known_to_change_no_response() {
    let in_key = [
        "host",
        "x-forwarded-host",
        "x-forwarded-proto",
        "x-shoal-client",
        "x-shoal-key",
        "x-shoal-scopes",
    ];

    // They name a request or its way. An endpoint that answers by one of them says so in `Vary`.
    let harmless = [
        "cdn-loop",
        "traceparent",
        "via",
        "x-forwarded-for",
        "x-request-id",
    ];

    let tokens = Tokens::new().await;
    let origin = counter().await;
    let text =
        in_front_of(&origin.url(), "cache = true").replace("endpoints", "via = true\nendpoints");
    let gateway = Gateway::start(&format!("{ADMIN}{text}{}", tokens.provider(""))).await;
    send(
        gateway.main(),
        "GET /",
        &[&tokens.header(json!({ "scope": "read" }))],
    )
    .await;

    let added: BTreeSet<String> = origin
        .request()
        .fields
        .0
        .into_iter()
        .map(|(name, _)| name.to_lowercase())
        .collect();

    let unknown: Vec<_> = added
        .iter()
        .filter(|name| !in_key.contains(&name.as_str()) && !harmless.contains(&name.as_str()))
        .collect();
    assert!(
        unknown.is_empty() && in_key.iter().all(|name| added.contains(*name)),
        "{added:?}"
    );
}

#[tokio::test]
async fn the_tenants_of_one_caller_share_no_response_even_if_it_is_public() {
    let (gateway, _origin) = cached(&format!("cache = true\n{KEYS}")).await;
    let (_, key) = new_key(&gateway, "agency").await;
    let public = "say: cache-control: s-maxage=60";
    let mut bodies = Vec::new();
    for tenant in ["x-merchant: a", "x-merchant: b", "x-merchant: a"] {
        bodies.push(body(gateway.main(), "/", &[&key, public, tenant]).await);
    }

    assert_eq!(bodies, ["1", "2", "1"]);
}

#[tokio::test]
async fn a_header_that_the_route_names_is_in_the_key_and_in_vary() {
    let (gateway, _origin) = cached("cache = { vary = [\"x-shop\", \"x-tenant-id\"] }").await;
    let callers: [&[&str]; 6] = [
        &["x-shop: a"],
        &["x-shop: b"],
        &["x-tenant-id: a"],
        &["x-tenant-id: a"],
        &[],
        &["origin: https://a.test"],
    ];
    assert_eq!(fetches(&gateway, &callers).await, "1 2 3 3 4 5");
    assert_eq!(
        send(gateway.main(), "GET /", &[]).await.fields.all("vary"),
        ["x-shop", "x-tenant-id"]
    );
}

#[tokio::test]
async fn a_shared_response_is_private_once_an_external_service_has_added_a_cookie() {
    let service = Origin::start(|exchange| {
        Box::pin(async move {
            exchange
                .answer("200 OK", "set-cookie: session=2\r\n", "")
                .await
        })
    })
    .await;
    let provider = format!(
        "[auth.sso]\ntype = \"external\"\nurl = \"{}\"\ntimeout = \"10s\"",
        service.url()
    );

    let (gateway, _origin) = cached(&format!("cache = {{ per = \"all\" }}\n{provider}")).await;
    let fields = send(
        gateway.main(),
        "GET /",
        &["say: cache-control: public, max-age=60"],
    )
    .await
    .fields;
    assert_eq!(
        (fields.get("set-cookie"), fields.get("cache-control")),
        (Some("session=2"), Some("private, max-age=60"))
    );
}

#[tokio::test]
async fn a_token_names_its_caller_beside_a_service_that_only_decides() {
    let tokens = Tokens::new().await;
    let policy = Origin::ok().await;
    let service = format!(
        "[auth.policy]\ntype = 'external'\nurl = '{}'\ntimeout = '10s'",
        policy.url()
    );
    let (gateway, _origin) = cached(&format!(
        "cache = true\nauth.all = ['staff', 'policy']\n{}",
        tokens.provider(&service)
    ))
    .await;

    let [ann, bob] = ["ann", "bob"].map(|name| tokens.header(json!({ "sub": name })));
    assert_eq!(
        fetches(&gateway, &[&[&ann], &[&ann], &[&bob], &[&bob]]).await,
        "1 1 2 2"
    );
}
