//! Tokens that a cluster issues itself, while its two regions cannot reach each other and
//! afterwards.

use serde_json::json;
use shoal_tests::{
    Answer, ask,
    cluster::{Cluster, Node, all_see_all},
    regions::RegionLink,
    request,
    wait::eventually,
};
use std::net::IpAddr;

/// Issues tokens, and asks for them.
const TEXT: &str = "[listen.main]\nbind = \"127.0.0.1:0\"\nserve = [\"auth\"]\n[auth.own]\n\
                    type = \"jwt\"\nissuer = \"cluster\"\n\
                    [[route]]\nmatch = \"/**\"\nrespond = { body = \"ok\" }\n";

/// Where the nodes of each region listen for their peers.
const EU: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 1));
const US: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 2));

/// Nodes `a` and `b` in one region, and `c` in the other.
async fn two_regions(cluster: &Cluster, link: &RegionLink) -> [Node; 3] {
    let [a, b, c] = cluster.three().map(|seat| seat.with(TEXT));
    let a = a.start_on(link.world(US)).await;
    let b = b.joins(&a).start_on(link.world(US)).await;
    let c = c
        .joins(&a)
        .with_keys(&format!("bind = \"{US}:0\""))
        .start_on(link.world(EU))
        .await;
    [a, b, c]
}

/// Makes a client's secret.
async fn secret(node: &Node) -> String {
    let made = node
        .post("/v1/clients/acme/secret?wait=cluster", json!({}))
        .await;
    made.json()["key"]
        .as_str()
        .unwrap_or_else(|| panic!("no secret in {}", made.text()))
        .to_string()
}

async fn send(node: &Node, path: &str, secret: &str, form: &str) -> Answer {
    let body = format!("client_id=acme&client_secret={secret}&{form}");
    let fields = [
        "content-type: application/x-www-form-urlencoded",
        &format!("content-length: {}", body.len()),
    ];
    ask(
        node.main(),
        request(&format!("POST {path}"), &fields, &body),
    )
    .await
}

async fn token(node: &Node, secret: &str) -> String {
    let granted = send(node, "/auth", secret, "grant_type=client_credentials").await;
    granted.json()["access_token"]
        .as_str()
        .unwrap_or_else(|| panic!("{} issues none: {}", node.name, granted.text()))
        .to_string()
}

async fn revoke(node: &Node, secret: &str, token: &str) {
    let revoked = send(node, "/auth/revoke", secret, &format!("token={token}")).await;
    assert_eq!(revoked.status, 200, "{}", revoked.text());
}

async fn show(node: &Node, token: &str) -> u16 {
    ask(
        node.main(),
        request("GET /", &[&format!("authorization: Bearer {token}")], ""),
    )
    .await
    .status
}

/// Asserts what these nodes answer to a token.
async fn answer(nodes: &[&Node], token: &str, status: u16) {
    for node in nodes {
        assert_eq!(show(node, token).await, status, "{}", node.name);
    }
}

/// Waits until these nodes answer so.
async fn until_answer(nodes: &[&Node], token: &str, status: u16) {
    for node in nodes {
        eventually(&format!("{status} at {}", node.name), async || {
            show(node, token).await == status
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn all_nodes_refuse_a_token_that_one_has_revoked() {
    let cluster = Cluster::new();
    let [a, b, c] = two_regions(&cluster, &RegionLink::new()).await;
    let all = [&a, &b, &c];
    all_see_all(&all).await;

    let secret = secret(&a).await;
    let token = token(&b, &secret).await;
    until_answer(&all, &token, 200).await;
    revoke(&c, &secret, &token).await;
    until_answer(&all, &token, 401).await;
}

#[tokio::test(start_paused = true)]
async fn regions_that_are_cut_apart_both_issue_tokens_and_agree_afterwards() {
    let cluster = Cluster::new();
    let link = RegionLink::new();
    let [a, b, c] = two_regions(&cluster, &link).await;
    let eu = [&a, &b];
    let us = [&c];
    let all = [&a, &b, &c];
    all_see_all(&all).await;

    let secret = secret(&a).await;
    let before = [token(&a, &secret).await, token(&c, &secret).await];
    for token in &before {
        until_answer(&all, token, 200).await;
    }

    link.cut();
    c.until_metric("shoal_cluster_links{state=\"up\"}", |links| links == 0.0)
        .await;

    let of_eu = token(&b, &secret).await;
    let of_us = token(&c, &secret).await;
    answer(&eu, &of_eu, 200).await;
    answer(&us, &of_us, 200).await;
    for token in &before {
        answer(&all, token, 200).await;
    }

    revoke(&c, &secret, &before[0]).await;
    answer(&us, &before[0], 401).await;
    answer(&eu, &before[0], 200).await;
    revoke(&a, &secret, &of_eu).await;
    until_answer(&eu, &of_eu, 401).await;

    link.heal();
    for (token, status) in [
        (&before[0], 401),
        (&of_eu, 401),
        (&before[1], 200),
        (&of_us, 200),
    ] {
        until_answer(&all, token, status).await;
    }
}

/// Each side makes its own keys, and the same client.
#[tokio::test(start_paused = true)]
async fn regions_that_have_never_met_accept_each_others_tokens_once_they_do() {
    let cluster = Cluster::new();
    let link = RegionLink::new();
    link.cut();

    let [a, b, c] = two_regions(&cluster, &link).await;
    assert_eq!(
        send(&c, "/auth", "any", "grant_type=client_credentials")
            .await
            .status,
        503,
        "it waits for the other region"
    );

    c.post("/v1/force-ready", json!({})).await;
    c.until_ready().await;
    let of_eu = token(&a, &secret(&a).await).await;
    let of_us = token(&c, &secret(&c).await).await;
    answer(&[&a], &of_us, 401).await;
    answer(&[&c], &of_eu, 401).await;

    link.heal();
    for token in [&of_eu, &of_us] {
        until_answer(&[&a, &b, &c], token, 200).await;
    }
}
