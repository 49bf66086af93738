//! A client is one, whatever it presents, and manages its own keys.

use super::oauth::{Issuer, with_token};
use serde_json::json;
use shoal_tests::{
    Caller, Gateway, Origin, ask,
    certificates::{Authority, Files, tls},
    cluster::{Cluster, Node, together},
    setups::together::{node, route, send, service},
    wait::eventually,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

pub(super) fn asking_listener(authority: &Authority, keys: &str) -> String {
    let Files { cert, key } = authority.issue("gateway", &["shop.test"]);
    format!(
        "[listen.partners]\nbind = '127.0.0.1:0'\n\
         tls = {{ cert = {cert:?}, key = {key:?}, client_ca = {:?}{keys} }}\n",
        authority.file()
    )
}

#[tokio::test(start_paused = true)]
async fn one_record_governs_the_key_the_token_and_the_certificate_of_a_client_on_all_nodes() {
    let (issuer, authority, cluster, origin) = (
        Issuer::start().await,
        Authority::new(),
        Cluster::new(),
        Origin::ok().await,
    );
    let text = [
        "[listen.main]\nbind = '127.0.0.1:0'\n[defaults]\nlisten = []\n".into(),
        asking_listener(&authority, "") + &service(&origin),
        issuer.provider("tokens", "clients = 'records'")
            + &issuer.provider("apart", "clients = 'separate'"),
        "[auth.keys]\ntype = 'api_key'\n[auth.certificates]\ntype = 'mtls'\nclient_name = 'dns'\n\
         clients = 'records'\n"
            .into(),
        route(
            "/",
            "auth = ['keys', 'tokens', 'certificates']\nservice = 'up'\n\
             request.set.x-tier = '{client.tier}'",
        ),
        route("/apart", "auth = 'apart'\nservice = 'up'"),
    ];

    let (_seats, nodes) = together(cluster.three().map(|seat| seat.with(&text.concat()))).await;
    issuer.grant("token", json!({}));
    assert_eq!(with_token(&nodes[1], "GET /", "token").await.status, 200);

    let made = nodes[0]
        .post("/v1/apikeys?wait=cluster", json!({ "client": "acme" }))
        .await
        .json();
    let (key, certificate) = (
        format!("x-api-key: {}", made["key"].as_str().expect("a key")),
        authority.issue("acme", &["acme"]),
    );

    let statuses = async |node: &Node| {
        let (_, address) = node
            .running()
            .addresses()
            .into_iter()
            .find(|(name, _)| name.as_str() == "partners")
            .expect("a listener");
        let mut caller = authority
            .try_call(address, "shop.test", Some(&certificate))
            .await
            .expect("a handshake");

        [
            send(node, "GET /", &[&key], "").await,
            with_token(node, "GET /", "token").await,
            caller.get("/").await,
        ]
        .map(|it| it.status)
    };

    for (method, change, status) in [
        ("PATCH", r#"{"disabled":true}"#, 401),
        (
            "PATCH",
            r#"{"disabled":false,"attributes":{"tier":"gold"}}"#,
            200,
        ),
        ("DELETE", "", 401),
    ] {
        let changed = nodes[0]
            .call(&format!("{method} /v1/clients/acme?wait=cluster"), change)
            .await;
        assert!(
            !changed.text().contains("still accept"),
            "{}",
            changed.text()
        );

        for node in &nodes {
            assert_eq!(statuses(node).await, [status; 3], "{method} {change}");
        }
    }

    assert!(
        origin.requests()[1..]
            .iter()
            .all(|got| got.fields.get("x-tier") == Some("gold"))
    );

    assert_eq!(
        with_token(&nodes[0], "GET /apart", "token").await.status,
        200
    );
    assert_eq!(
        origin.last().fields.get("x-shoal-client"),
        Some("apart:acme")
    );
}

#[tokio::test(start_paused = true)]
async fn the_only_provider_needs_no_record_and_a_revocation_says_that_it_still_accepts_the_name() {
    let (issuer, origin) = (Issuer::start().await, Origin::ok().await);
    let text = issuer.provider("loose", "") + &service(&origin) + &route("/", "service = 'up'");
    let (node, _cluster) = node(&text).await;
    issuer.grant("token", json!({}));

    node.post("/v1/apikeys", json!({ "client": "acme" })).await;
    let said = node.call("DELETE /v1/clients/acme", "").await.text();
    assert!(said.contains("providers loose still accept"), "{said}");

    assert_eq!(with_token(&node, "GET /", "token").await.status, 200);
    assert_eq!(origin.last().fields.get("x-shoal-client"), Some("acme"));
}

#[tokio::test(start_paused = true)]
async fn a_new_revocation_list_reaches_open_connections_and_resumed_sessions() {
    let authority = Authority::new();
    let listener = asking_listener(
        &authority,
        &format!(", client_crl = {:?}", authority.revoke(&[], 2100)),
    );
    let text = listener
        + "[admin]\nbind = '127.0.0.1:0'\nmetrics = 'open'\n"
        + &route("/", "respond.body = ''");
    let gateway = Gateway::start(&text).await;
    let address = gateway.listener("partners");
    let mut callers = Vec::new();

    for (name, serial) in [("lost", 7), ("kept", 8)] {
        let connector = authority.connector(&[], Some(&authority.issue_numbered(name, serial)));
        let mut caller = Caller::over(
            Box::new(
                tls(connector.clone(), address, "shop.test")
                    .await
                    .expect("a handshake"),
            ),
            address,
        );
        assert_eq!(caller.get("/").await.status, 200);
        callers.push((connector, caller));
    }

    authority.revoke(&[7], 2021);
    gateway
        .reload(&text)
        .await
        .expect("an outdated list is used");

    for ((connector, mut open), status) in callers.into_iter().zip([401, 200]) {
        assert_eq!(open.get("/").await.status, status);

        let again = async {
            let mut stream = tls(connector, address, "shop.test").await?;
            stream
                .write_all(shoal_tests::request("GET /", &[], "").as_bytes())
                .await?;
            stream.read_u8().await
        };
        assert_eq!(again.await.is_ok(), status == 200);
    }

    eventually("it is a problem", async || {
        ask(
            gateway.admin(),
            "GET /metrics HTTP/1.1\r\nhost: localhost\r\n\r\n",
        )
        .await
        .text()
        .contains("revocations_outdated")
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_account_has_only_its_own_keys_within_its_bounds() {
    let (issuer, other) = (Issuer::start().await, Issuer::start().await);
    let account = "account = { expires = '90d', scopes = 'orders', plan = 'free' }";
    let text = [
        issuer.provider("a", "clients = 'separate'")
            + &other.provider("b", "clients = 'separate'")
            + "[auth.keys]\ntype = 'api_key'\n",
        route("/a/**", &format!("auth = 'a'\n{account}"))
            + &route("/b/**", &format!("auth = 'b'\n{account}")),
        route(
            "/",
            "auth = 'keys'\nscopes = 'orders'\nlimit = '2/h per client'\nrespond.body = ''",
        ),
    ];
    let (node, _cluster) = node(&text.concat()).await;

    for (issuer, token) in [(&issuer, "acme"), (&issuer, "bob"), (&other, "acme")] {
        issuer.grant(token, json!({}));
    }

    let of_operator = node
        .post("/v1/apikeys", json!({ "client": "acme" }))
        .await
        .json();
    let own = async |line: &str, field: &str, body: &str| {
        send(&node, line, &["authorization: Bearer acme", field], body).await
    };

    let any = "accept: */*";
    let mut key = own("POST /a/keys", any, r#"{"name":"<i>ci"}"#).await.json();
    let text = |value: &serde_json::Value| value.as_str().expect("text").to_string();
    for (base, token, id) in [
        ("a", "bob", &key["id"]),
        ("b", "acme", &key["id"]),
        ("a", "acme", &of_operator["id"]),
    ] {
        for verb in ["rotate", "revoke"] {
            with_token(
                &node,
                &format!("POST /{base}/keys/{}/{verb}", text(id)),
                token,
            )
            .await
            .refuses(404, "E4048");
        }

        assert!(
            !with_token(&node, &format!("GET /{base}"), token)
                .await
                .text()
                .contains(&text(id))
        );
    }

    own("POST /a/keys", "origin: https://other.test", "")
        .await
        .refuses(403, "E4300");
    own("POST /a/keys", any, r#"{"scopes":["admin"]}"#)
        .await
        .refuses(400, "E4007");

    assert_eq!(
        [
            own("POST /a/keys", any, "").await.status,
            own("POST /a/keys", any, "").await.status
        ],
        [201, 409]
    );
    assert!(
        own("GET /a", "accept: text/html", "")
            .await
            .text()
            .contains("&lt;i&gt;ci")
    );

    for number in 0..18 {
        let used = send(
            &node,
            "GET /",
            &[&format!("x-api-key: {}", text(&key["key"]))],
            "",
        )
        .await;
        assert_eq!(used.status, if number < 2 { 200 } else { 429 });

        key = own(
            &format!("POST /a/keys/{}/rotate", text(&key["id"])),
            any,
            "",
        )
        .await
        .json();
    }

    own(
        &format!("POST /a/keys/{}/rotate", text(&key["id"])),
        any,
        "",
    )
    .await
    .refuses(409, "E4090");

    let overview = own("GET /a", any, "").await.json();
    assert!(
        overview["plan"] == "free" && overview["limits"][0]["limit"] == 2,
        "{overview}"
    );

    let client = text(&overview["client"]);
    assert!(node.get("/v1/audit").await.text().contains(&client));
    node.call(&format!("DELETE /v1/clients/{client}"), "").await;
    own("POST /a/keys", any, "").await.refuses(403, "E4302");
}

#[tokio::test(start_paused = true)]
async fn a_form_that_the_browser_sends_again_creates_no_second_key() {
    let issuer = Issuer::start().await;
    let account = route(
        "/a/**",
        "auth = 'a'\naccount = { keys = 3, expires = '90d' }",
    );
    let (node, _cluster) = node(&(issuer.provider("a", "") + &account)).await;
    issuer.grant("ann", json!({}));

    let fields = ["authorization: Bearer ann", "accept: text/html"];
    let page = send(&node, "GET /a", &fields, "").await.text();
    assert!(page.contains(r#"name="had" value="0""#), "{page}");

    for (form, status) in [
        ("had=0&name=ci", 201),
        ("had=0&name=ci", 409),
        ("had=1&name=", 201),
    ] {
        assert_eq!(
            send(&node, "POST /a/keys", &fields, form).await.status,
            status,
            "{form}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_revoked_certificate_loses_its_connection_to_the_admin_api() {
    let authority = Authority::new();
    let Files { cert, key } = authority.issue("gateway", &["shop.test"]);
    let text = format!(
        "[admin]\nbind = '127.0.0.1:0'\n\
         tls = {{ cert = {cert:?}, key = {key:?}, client_auth = 'required', client_ca = {:?}, client_crl = {:?} }}\n{}",
        authority.file(),
        authority.revoke(&[], 2100),
        route("/", "respond.body = ''")
    );
    let gateway = Gateway::start(&text).await;
    let connector = authority.connector(&[], Some(&authority.issue_numbered("ann", 7)));
    let stream = tls(connector, gateway.admin(), "shop.test")
        .await
        .expect("a handshake");
    let mut caller = Caller::over(Box::new(stream), gateway.admin());

    let probe = "GET /readyz HTTP/1.1\r\nhost: shop.test\r\n\r\n";
    assert_eq!(caller.ask(probe).await.status, 200);

    authority.revoke(&[7], 2100);
    gateway.reload(&text).await.expect("a good file");
    caller.send(probe).await;
    assert_eq!(caller.end().await, b"");
}
