//! What a caller may see and reach, and what shoal's own pages inherit.

use super::oauth::{Issuer, with_token};
use serde_json::{Value, json};
use shoal_tests::{
    Origin,
    cluster::Node,
    setups::{
        fallbacks::answering,
        together::{node, route, send, service, write},
    },
};

const KEYS: &str = "[auth.keys]\ntype = 'api_key'\n";
const SEPARATE: &str = "clients = 'separate'";
const OWN_HEADER: &str = "clients = 'separate'\nheader = 'x-token'";
const OWN_PAGES: &str = "[listen.main]\nbind = '127.0.0.1:0'\nserve = ['ratelimit']\n";

fn text(value: &Value) -> &str {
    value.as_str().expect("text")
}

async fn with_key(node: &Node, line: &str, key: &Value) -> u16 {
    let field = format!("x-api-key: {}", text(&key["key"]));
    send(node, line, &[&field], "").await.status
}

#[tokio::test(start_paused = true)]
async fn an_account_has_a_reference_only_if_an_operator_has_set_or_allowed_it() {
    let (issuer, origin) = (Issuer::start().await, Origin::ok().await);
    let file = [
        issuer.provider("a", SEPARATE) + KEYS + &service(&origin),
        route("/plain/**", "auth = 'a'\naccount.expires = '1d'"),
        route(
            "/trusted/**",
            "auth = 'a'\naccount = { expires = '1d', client_ref = true }",
        ),
        route(
            "/me",
            "auth = 'keys'\nservice = 'up'\nrequest.path = '/customers/{client_ref}'",
        ),
    ];
    let (node, _cluster) = node(&file.concat()).await;
    issuer.grant("1001", json!({}));
    issuer.grant("1002", json!({}));

    let key = with_token(&node, "POST /plain/keys", "1001").await.json();
    let account = with_token(&node, "GET /plain", "1001").await.json();
    let client = format!("/v1/clients/{}", text(&account["client"]));
    assert_eq!(node.get(&client).await.json()["ref"], "1001");

    for (change, status) in [
        (r#"{"plan":"gold"}"#, 403),
        (r#"{"note":"ann at https://other.test"}"#, 403),
        (r#"{"ref":"1001"}"#, 200),
        (r#"{"note":"a customer"}"#, 200),
    ] {
        node.call(&format!("PATCH {client}"), change).await;
        assert_eq!(with_key(&node, "GET /me", &key).await, status, "{change}");
    }

    let key = with_token(&node, "POST /trusted/keys", "1002").await.json();
    assert_eq!(with_key(&node, "GET /me", &key).await, 200);
    assert_eq!(origin.last().target, "/customers/1002");
}

#[tokio::test(start_paused = true)]
async fn own_pages_inherit_no_header_that_exposes_them() {
    let issuer = Issuer::start().await;
    let defaults = "[defaults]\ncors = { origins = 'https://*.shop.test', credentials = true }\n\
                    response = { always = true, set = { cache-control = 'public, max-age=60', x-site = 'shop' } }\n";
    let file = [
        OWN_PAGES,
        &issuer.provider("a", ""),
        defaults,
        &route("/account/**", "account.expires = '1d'"),
    ];
    let (node, _cluster) = node(&file.concat()).await;
    issuer.grant("ann", json!({}));

    let fields = [
        "authorization: Bearer ann",
        "origin: https://blog.shop.test",
    ];
    send(&node, "POST /account/keys", &fields, "")
        .await
        .refuses(403, "E4300");
    for line in ["GET /account", "GET /ratelimit/status"] {
        let page = send(&node, line, &fields, "").await;
        assert_eq!(
            (page.status, page.fields.get("x-site")),
            (200, Some("shop"))
        );
        assert!(
            page.fields
                .all("cache-control")
                .concat()
                .starts_with("private"),
            "{page:?}"
        );
        assert!(!page.fields.has("access-control-allow-origin"), "{page:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_sees_only_its_own_limits_and_a_user_not_the_usage_of_its_application() {
    let (issuer, other) = (Issuer::start().await, Issuer::start().await);
    let limited = |name: &str, keys: &str| {
        let limit = format!("[limit.{name}]\nrate = '9/min'\nkey = 'client'\n");
        limit
            + &route(
                &format!("/{name}"),
                &format!("limit = '{name}'\nrespond.body = ''\n{keys}"),
            )
    };
    let file = [
        OWN_PAGES.to_string()
            + &issuer.provider("a", "clients = 'records'")
            + &other.provider("b", SEPARATE),
        limited("own", "auth = 'a'\nclaims = { tenant = 'acme' }"),
        limited("by_claim", "auth = 'a'\nclaims = { tenant = 'bolt' }"),
        limited(
            "by_condition",
            "auth = 'a'\nrequire = \"claim.tenant == 'bolt'\"",
        ),
        limited("by_provider", "auth = 'b'"),
    ];
    let (node, _cluster) = node(&file.concat()).await;

    // Without a subject, any claim may name a user.
    for (token, subject, status) in [
        ("program", json!("acme"), 200),
        ("person", json!("ann"), 403),
        ("either", Value::Null, 403),
    ] {
        issuer.grant(token, json!({ "sub": subject, "tenant": "acme" }));
        assert_eq!(with_token(&node, "GET /own", token).await.status, 200);

        let page = with_token(&node, "GET /ratelimit/status", token)
            .await
            .json();
        let limits = page["limits"].as_array().expect("a list");
        let names: Vec<_> = limits.iter().map(|limit| text(&limit["name"])).collect();
        assert_eq!(names, ["own"]);
        assert_eq!(
            with_token(&node, "GET /ratelimit/usage", token)
                .await
                .status,
            status
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_sees_no_limit_of_an_operation_network_or_host_of_another_tenant() {
    let (issuer, origin) = (Issuer::start().await, Origin::ok().await);
    let limited = |pattern: &str, keys: &str| route(pattern, &format!("service = 'up'\n{keys}"));
    let own_host = "require = \"host == claim.tenant + '.test'\"";
    let file = [
        OWN_PAGES.to_string() + &issuer.provider("a", "") + &service(&origin),
        limited(
            "/reports",
            "auth = 'a'\noperations_by = 'claim:tenant'\n\
             operations.acme.limit = '1/d per all'\noperations.bolt.limit = '2/d per all'",
        ),
        limited(
            "/office",
            "auth = 'a'\nallow = ['10.0.0.0/8']\nlimit = '3/d per client'",
        ),
        limited(
            "acme.test/a",
            &format!("auth = 'a'\n{own_host}\nlimit = '4/d per client'"),
        ),
        limited(
            "bolt.test/a",
            &format!("auth = 'a'\n{own_host}\nlimit = '5/d per client'"),
        ),
        limited("bolt.test/b", "auth = 'a'\nlimit = '6/d per all'"),
    ];
    let (node, _cluster) = node(&file.concat()).await;
    issuer.grant("ann", json!({ "tenant": "acme" }));

    // The page asks no issuer, so a route has to see the token first.
    assert_eq!(with_token(&node, "GET /reports", "ann").await.status, 200);
    let page = with_token(&node, "GET /ratelimit/status", "ann")
        .await
        .json();
    let limits = page["limits"].as_array().expect("a list");
    let rates: Vec<_> = limits.iter().map(|limit| &limit["limit"]).collect();
    assert_eq!(rates, [1, 4]);
}

#[tokio::test(start_paused = true)]
async fn a_response_is_private_behind_a_condition_on_the_time_or_the_caller() {
    let origin = Origin::start(|exchange| {
        let head =
            "HTTP/1.1 200 OK\r\ncache-control: public, max-age=9\r\ncontent-length: 0\r\n\r\n";
        Box::pin(exchange.say(head))
    })
    .await;

    for (condition, expected) in [
        ("now > 0", "private, max-age=9"),
        ("!('x-a' in headers)", "private, max-age=9"),
        ("url_path != '/b'", "public, max-age=9"),
    ] {
        let keys = format!("service = 'up'\nrequire = {condition:?}");
        let (node, _cluster) = node(&(service(&origin) + &route("/**", &keys))).await;
        let answer = send(&node, "GET /a", &[], "").await;
        assert_eq!(
            answer.fields.get("cache-control"),
            Some(expected),
            "{condition}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_name_with_an_ending_does_not_get_the_file_of_the_name_without_it() {
    let (issuer, folder) = (
        Issuer::start().await,
        tempfile::tempdir().expect("a folder"),
    );
    write(folder.path(), "ann.pdf", "of ann");
    write(folder.path(), "ann.pdf.gz", "of ann, compressed");
    let keys = format!(
        "files = {{ folder = {:?}, endings = '.pdf', precompressed = true }}\n\
         request.path = '/{{claim.sub}}'",
        folder.path()
    );
    let (node, _cluster) = node(&(issuer.provider("a", "") + &route("/report", &keys))).await;

    for (subject, status) in [("ann", 200), ("ann.pdf", 404), ("ann.pdf.gz", 404)] {
        issuer.grant(subject, json!({}));
        assert_eq!(
            with_token(&node, "GET /report", subject).await.status,
            status,
            "{subject}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_headers_of_an_authoriser_pass_keep_and_its_names_are_not_trimmed() {
    let authoriser = answering("200 OK", "remote-user: ann\u{a0}\r\nx-org: acme\r\n").await;
    let origin = Origin::ok().await;
    let file = [
        format!(
            "[auth.sso]\ntype = 'external'\nurl = '{}'\nendpoint_headers = ['x-org']\n",
            authoriser.url()
        ),
        service(&origin) + &route("/", "service = 'up'\nrequest.keep = ['accept']"),
    ];
    let (node, _cluster) = node(&file.concat()).await;

    assert_eq!(send(&node, "GET /", &[], "").await.status, 200);
    assert_eq!(origin.last().fields.get("x-org"), Some("acme"));

    send(&node, "GET /", &["connection: x-org"], "").await;
    assert_eq!(origin.count(), 2);
    assert_eq!(origin.last().fields.get("x-org"), Some("acme"));
    assert!(origin.last().raw_head.contains("x-shoal-client: ann\u{a0}"));
}

#[tokio::test(start_paused = true)]
async fn a_template_and_an_issuer_see_no_credential_that_is_meant_for_another_route() {
    let (issuer, folder) = (
        Issuer::start().await,
        tempfile::tempdir().expect("a folder"),
    );
    write(folder.path(), "echo.txt", "{{ headers }}");
    let template = folder.path().join("echo.txt");
    let file = [
        issuer.provider("a", SEPARATE) + &issuer.provider("b", OWN_HEADER) + KEYS,
        route("/", "auth = 'a'\nrespond.body = ''"),
        route(
            "/echo",
            &format!("auth = 'none'\nrespond.template = {template:?}"),
        ),
    ];
    let (node, _cluster) = node(&file.concat()).await;

    let echo = send(
        &node,
        "GET /echo",
        &["x-token: secret", "x-other: plain"],
        "",
    )
    .await;
    assert!(
        echo.text().contains("plain") && !echo.text().contains("secret"),
        "{}",
        echo.text()
    );

    let key = node
        .post("/v1/apikeys", json!({ "client": "acme" }))
        .await
        .json();
    let key = text(&key["key"]);
    for missing in 0..key.len() {
        let damaged = [&key[..missing], &key[missing + 1..]].concat();
        assert_eq!(with_token(&node, "GET /", &damaged).await.status, 401);
    }
    assert_eq!(issuer.server.count(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_command_says_if_its_name_means_no_caller_or_revives_a_revoked_one() {
    let issuer = Issuer::start().await;
    let (apart, _cluster) =
        node(&(issuer.provider("a", "clients = 'separate'") + &route("/", "respond.body = ''")))
            .await;
    for (client, is_warned) in [("ann", true), ("a:ann", false)] {
        let ban = apart
            .post("/v1/bans", json!({ "client": client }))
            .await
            .json();
        assert_eq!(ban["warning"].is_string(), is_warned, "{ban}");
    }

    let (linked, _cluster) = node(
        &(issuer.provider("a", "clients = 'records'")
            + KEYS
            + &route("/", "auth = 'a'\nrespond.body = ''")),
    )
    .await;
    for is_revived in [false, true] {
        let made = linked
            .post("/v1/apikeys", json!({ "client": "acme" }))
            .await;
        assert_eq!(
            made.text().contains("reuses the name of a revoked client"),
            is_revived,
            "{}",
            made.text()
        );
        linked.call("DELETE /v1/clients/acme", "").await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_expired_opaque_token_bans_no_address_and_a_valid_one_outlasts_a_ban() {
    let issuer = Issuer::start().await;
    let rule = "[ban.guessing]\ncount = ['E4011']\nafter = '5/min'\nfor = '10m'\n";
    let file = issuer.provider("a", "cache = '0s'") + rule + &route("/", "respond.body = ''");
    let gateway = shoal_tests::Gateway::start(&shoal_tests::gateway::whole(&file)).await;
    let status = async |token: &str| {
        let field = format!("authorization: Bearer {token}");
        shoal_tests::ask(gateway.main(), shoal_tests::request("GET /", &[&field], ""))
            .await
            .status
    };

    issuer.grant("ann", json!({}));
    assert_eq!(status("ann").await, 200);
    for _ in 0..20 {
        assert_eq!(status("expired").await, 401);
    }

    for guess in 0..10 {
        status(&format!("guess{guess}")).await;
    }
    assert_eq!([status("another").await, status("ann").await], [429, 200]);
}

#[tokio::test(start_paused = true)]
async fn an_expired_token_does_not_hide_guesses_in_another_header() {
    let issuer = Issuer::start().await;
    let file = [
        issuer.provider("a", OWN_HEADER) + KEYS + "header = 'authorization'\n",
        "[ban.guessing]\ncount = ['E4011']\nafter = '5/min'\nfor = '10m'\n".into(),
        route("/", "auth = ['a', 'keys']\nrespond.body = ''"),
    ];
    let gateway = shoal_tests::Gateway::start(&shoal_tests::gateway::whole(&file.concat())).await;

    let mut status = 0;
    for guess in 0..10 {
        let field = format!("authorization: Bearer guess{guess}");
        let request = shoal_tests::request("GET /", &["x-token: expired", &field], "");
        status = shoal_tests::ask(gateway.main(), request).await.status;
    }
    assert_eq!(status, 429);
}

#[tokio::test(start_paused = true)]
async fn a_name_that_begins_like_a_provider_means_only_its_own_caller() {
    let issuer = Issuer::start().await;
    let (node, _cluster) =
        node(&(issuer.provider("a", "") + &route("/", "respond.body = ''"))).await;
    for (token, subject) in [("prefixed", "a:7"), ("bare", "7"), ("spaced", " 8 ")] {
        issuer.grant(token, json!({ "sub": subject }));
        assert_eq!(with_token(&node, "GET /", token).await.status, 200);
    }

    for name in ["a:7", " 8 "] {
        node.post("/v1/auth/forget", json!({ "client": name }))
            .await;
    }
    for (token, questions) in [("bare", 3), ("prefixed", 4), ("spaced", 5)] {
        with_token(&node, "GET /", token).await;
        assert_eq!(issuer.server.count(), questions, "{token}");
    }
}
