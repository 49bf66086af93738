//! Opaque tokens, exchanges and accounts, with a real issuer and a real browser.

use super::browser_logins::provider;
use serde_json::json;
use shoal_tests::{
    Caller, Gateway, Origin, browser,
    certificates::Authority,
    cluster::{Cluster, all_see_all, together},
    issuer::Issuer,
    ports::require_more_addresses,
    regions::RegionLink,
    request,
    setups::together::{route, send, service, write},
    wait::eventually,
};
use std::net::{IpAddr, Ipv4Addr};

#[tokio::test(flavor = "multi_thread")]
async fn each_node_asks_oidc_provider_once_about_a_token_until_it_is_told_to_forget() {
    let (authority, cluster, origin) = (Authority::new(), Cluster::new(), Origin::ok().await);
    let mut issuer = Issuer::start(&authority).await;
    write(authority.folder(), "secret", "secret of the robot");

    let (url, secret) = (issuer.url(), authority.folder().join("secret"));
    let client = format!(
        "client_id = 'robot'\nclient_secret.file = {secret:?}\nsecret_in = 'body'\nca = {:?}\n",
        authority.file()
    );
    let text = [
        format!(
            "[auth.partners]\ntype = 'introspection'\nissuer = '{url}'\n\
             audiences = 'urn:opaque:api'\ncache = '10m'\n{client}"
        ),
        format!(
            "{}[service.up.credentials]\ntype = 'exchange'\ntoken_url = '{url}/token'\n\
             audience = 'orders'\n{client}",
            service(&origin)
        ),
        route("/", "scopes = 'orders'\nrespond.body = ''") + &route("/orders", "service = 'up'"),
    ];

    let (_seats, nodes) = together(cluster.three().map(|seat| seat.with(&text.concat()))).await;
    let mut tokens = Vec::new();
    for _ in 0..10 {
        tokens.push(issuer.token("urn:opaque:api").await);
    }

    let fields: Vec<_> = tokens
        .iter()
        .map(|token| format!("authorization: Bearer {token}"))
        .collect();

    for node in &nodes {
        let mut caller = Caller::connect(node.main()).await;
        for field in fields.iter().cycle().take(100) {
            assert_eq!(caller.ask(request("GET /", &[field], "")).await.status, 200);
        }
    }

    assert_eq!(issuer.introspections().await, 30);

    assert_eq!(
        send(&nodes[0], "GET /orders", &[&fields[1]], "")
            .await
            .status,
        200
    );

    let exchanged = origin
        .last()
        .fields
        .all("authorization")
        .concat()
        .replace("Bearer ", "token=");
    assert_eq!(
        issuer.post("/token/introspection", &exchanged).await.json()["aud"],
        "orders"
    );

    issuer
        .post("/token/revocation", &format!("token={}", tokens[0]))
        .await;
    assert_eq!(
        nodes[0]
            .post(
                "/v1/auth/forget?wait=cluster&timeout=20s",
                json!({ "client": "robot" })
            )
            .await
            .status,
        200
    );

    for node in &nodes {
        send(node, "GET /", &[&fields[0]], "")
            .await
            .refuses(401, "E4011");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_people_manage_their_own_keys_in_chromium_also_during_a_partition() {
    require_more_addresses();
    const EU: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
    const US: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));

    let (authority, cluster, link) = (Authority::new(), Cluster::new(), RegionLink::new());
    let mut issuer = Issuer::start(&authority).await;
    let text = [
        provider("staff", &issuer, &authority, "clients = 'records'")
            + "[auth.keys]\ntype = 'api_key'\n",
        route("/account/**", "auth = 'staff'\naccount.expires = '90d'")
            + &route("/", "auth = 'keys'\nrespond.body = ''"),
    ]
    .concat();

    let a = cluster
        .enrolled("a", "eu")
        .trusting("127.0.0.1/32")
        .with(&text)
        .start_on(link.world(US))
        .await;

    let c = cluster
        .enrolled("c", "us")
        .with(&text)
        .joins(&a)
        .with_keys(&format!("bind = '{US}:0'"))
        .start_on(link.world(EU))
        .await;
    all_see_all(&[&a, &c]).await;
    a.until_ready().await;

    let tls = authority.issue("front", &["localhost"]).toml();
    let front = format!(
        "[listen.main]\nbind = '127.0.0.1:0'\ntls = {tls}\n[service.a]\n\
         endpoints = ['http://{}']\n",
        a.main()
    );
    let front = Gateway::start(&(front + &route("/**", "service = 'a'"))).await;
    let site = format!("https://localhost:{}", front.main().port());
    issuer.add_site(&site, a.main()).await;

    let each = "The request failed: key not found in this account.\n".repeat(2)
        + "rotated 200, revoked 401, new 200\n";
    for is_cut in [false, true] {
        if is_cut {
            link.cut();
        }

        let seen = browser::manage_keys(&[&site]).await;
        link.heal();
        for key in seen
            .strip_prefix(&each.repeat(2))
            .unwrap_or_else(|| panic!("{seen}"))
            .split_whitespace()
        {
            eventually("the other region has the key", async || {
                send(&c, "GET /", &[&format!("x-api-key: {key}")], "")
                    .await
                    .status
                    == 200
            })
            .await;
        }
    }
}
