//! Certificates that nodes order by themselves, from Pebble and from authorities that refuse.

use serde_json::Value;
use shoal_tests::{
    Gateway, ask,
    certificates::Authority,
    cluster::{Cluster, Node, together},
    gateway::{TOKEN, read},
    net::{TcpListener, TcpStream},
    pebble::{EXTERNAL_KEY, Pebble},
    peers::{printed, shoal},
    ports::unused_address,
    wait::eventually_some,
};
use std::{
    net::SocketAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};

const API: &str = "api.shop.test";

/// Everything that could stand between the authority and its challenge: a redirect, authentication, and a limit.
const GUARDED: &str =
    "[auth.keys]\ntype = \"api_key\"\n[[route]]\nmatch = \"/**\"\nlimit = \"1/h per client_ip\"\nrespond = { status = 200 }\n";

fn listeners(http: &str, tls: &str) -> String {
    format!("[listen.http]\nbind = \"{http}\"\nredirect = \"https\"\n[listen.main]\nbind = \"127.0.0.1:0\"\ntls = {{ {tls} }}\n")
}

fn alone(folder: &Path) -> String {
    format!("[node]\nstate_dir = {folder:?}\n[admin]\nbind = \"127.0.0.1:0\"\ntoken = {{ env = \"TOKEN\" }}\n")
}

fn address(node: &Node, listener: &str) -> SocketAddr {
    node.running().addresses().into_iter().find(|(name, _)| name.as_str() == listener).expect("it has this listener").1
}

async fn admin(gateway: &Gateway, line: &str) -> shoal_tests::Answer {
    let head = format!("{line} HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {TOKEN}\r\ncontent-length: 0\r\n\r\n");
    ask(gateway.admin(), head).await
}

/// Waits until the certificate at this position of the list has an error.
async fn until_failed(gateway: &Gateway, position: usize) -> Value {
    eventually_some("an order that fails", async || {
        let item = admin(gateway, "GET /v1/certificates").await.json()["items"][position].take();
        item["acme"]["last_error"].is_string().then_some(item)
    })
    .await
}

#[tokio::test]
async fn three_nodes_place_one_order_whose_challenge_others_answer_and_all_show_the_certificate() {
    let balancer = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let Some(pebble) = Pebble::start(&[API], balancer.local_addr().expect("it is bound").port(), false).await else { return };
    let cluster = Cluster::new();
    let rest = listeners("127.0.0.1:0", &format!("acme = [{API:?}]")) + &pebble.section() + GUARDED;
    let (seats, nodes) = together(cluster.three().map(|seat| seat.with(&rest))).await;

    let mut answered_by = Vec::new();
    let balancing = async {
        loop {
            let (mut caller, _) = balancer.accept().await.expect("a connection");
            let ordering = nodes[0].get("/v1/certificates").await.json()["items"][0]["acme"]["ordering"].take();
            let mut others = nodes.iter().filter(|node| ordering != node.name.as_str()).cycle();
            let node = others.nth(answered_by.len()).expect("two others");
            answered_by.push(node.name.clone());
            let mut endpoint = TcpStream::connect(address(node, "http")).await.expect("it listens");
            tokio::spawn(async move { copy_bidirectional(&mut caller, &mut endpoint).await });
        }
    };
    let first = tokio::select! {
        shown = pebble.until_shown(address(&nodes[0], "main"), API, None) => shown,
        () = balancing => unreachable!("it does not end"),
    };
    for node in &nodes {
        assert_eq!(pebble.until_shown(address(node, "main"), API, None).await, first);
    }
    let listed = nodes[1].get("/v1/certificates").await.json();
    let ordered_by = &listed["items"][0]["acme"]["ordered_by"];
    assert!(!answered_by.is_empty() && answered_by.iter().all(|name| ordered_by != name.as_str()), "{answered_by:?} {listed}");
    assert_eq!(listed["items"][1]["source"], "cluster");
    assert!(nodes[2].metric(&format!("shoal_acme_cert_not_after_timestamp_seconds{{name=\"{API}\"}}")).await > 0.0);

    let [_a, _b, c] = nodes;
    c.kill().await;
    let c = seats[2].start().await;
    assert_eq!(pebble.shown(address(&c, "main"), API).await, Some(first), "it is shown from the first connection on");
    assert_eq!(pebble.orders(), 1);
}

#[tokio::test]
async fn a_node_alone_moves_from_a_file_to_acme_and_a_name_that_fails_holds_up_no_other() {
    let http = unused_address();
    let folder = tempfile::tempdir().expect("a folder");
    let own = Authority::new();
    let Some(pebble) = Pebble::start(&[API], http.port(), true).await else { return };
    let old = own.issue("old", &[API, "a-gone.shop.test"]);
    let key = folder.path().join("external");
    std::fs::write(&key, EXTERNAL_KEY).expect("a file");
    let text = |more: &str| {
        let tls = format!("cert = {:?}, key = {:?}{more}", old.cert, old.key);
        let account = format!("contact = \"ops@shop.test\"\nexternal_account = {{ id = \"shop\", key = {{ file = {key:?} }} }}\n");
        alone(folder.path()) + &listeners(&http.to_string(), &tls) + &pebble.section() + &account + GUARDED
    };
    let gateway = Gateway::start(&text("")).await;
    gateway.reload(&text(", acme = [\"a-gone.shop.test\", \"API.shop.test.\"]")).await.expect("it is valid");
    let first = pebble.until_shown(gateway.main(), API, None).await;
    until_failed(&gateway, 0).await;
    assert!(own.try_call(gateway.main(), "a-gone.shop.test", None).await.is_ok(), "its file is still shown");
    assert!(admin(&gateway, "GET /metrics").await.text().contains("shoal_acme_failures{name=\"a-gone.shop.test\"} 1"));

    let challenge = |host: &str| ask(http, format!("GET /.well-known/acme-challenge/x HTTP/1.1\r\nhost: {host}\r\n\r\n"));
    assert_eq!((challenge(API).await.status, challenge("other.test").await.status), (404, 308), "other hosts go on to the routes");

    let address = gateway.admin().to_string();
    let environment = [("SHOAL_ADMIN", address.as_str()), ("SHOAL_TOKEN", TOKEN)];
    let Some(output) = shoal(&["certificates"], &environment, "").await else { return };
    let listed = printed(&output);
    assert!(["none yet", "old", "a-gone.shop.test: failures in a row: 1; the CA says"].iter().all(|it| listed.contains(it)), "{listed}");
    printed(&shoal(&["certificates", "--renew", API, "--json"], &environment, "").await.expect("it is built"));
    pebble.until_shown(gateway.main(), API, Some(&first)).await;
    assert_eq!(admin(&gateway, "POST /v1/certificates/other.test/renew").await.status, 400);
}

#[tokio::test(start_paused = true)]
async fn an_authority_that_asks_to_wait_is_left_alone_after_a_restart_and_on_request() {
    let authority = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let asked = Arc::new(AtomicUsize::new(0));
    let acme = format!("[acme]\ndirectory = \"http://{}/\"\naccept_terms = true\n", authority.local_addr().expect("it is bound"));
    let counted = asked.clone();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = authority.accept().await {
            let _ = stream.read(&mut [0; 4_096]).await;
            counted.fetch_add(1, SeqCst);
            let body = r#"{"type":"urn:ietf:params:acme:error:rateLimited","detail":"too many\nof them"}"#;
            let head = format!("HTTP/1.1 429 No\r\nretry-after: 172800\r\ncontent-length: {}\r\n\r\n", body.len());
            let _ = stream.write_all((head + body).as_bytes()).await;
        }
    });
    let folder = tempfile::tempdir().expect("a folder");
    let text = alone(folder.path()) + &listeners("127.0.0.1:0", &format!("acme = {API:?}")) + &acme + GUARDED;
    let gateway = Gateway::start(&text).await;
    let before = until_failed(&gateway, 0).await;
    assert_eq!(before["acme"]["last_error"], "the CA says `rateLimited`: too many of them");
    assert!(Authority::new().try_call(gateway.main(), API, None).await.is_err());
    gateway.drain(Duration::ZERO, Duration::ZERO).await;

    let gateway = Gateway::start(&text).await;
    let requested = admin(&gateway, &format!("POST /v1/certificates/{API}/renew")).await;
    assert_eq!((requested.status, &requested.json()["acme"], asked.load(SeqCst)), (202, &before["acme"], 1));
}

#[test]
fn the_check_names_what_an_order_needs() {
    let acme = "[acme]\ndirectory = \"https://ca.test/directory\"\naccept_terms = true\n";
    let whole = alone(Path::new("/var/lib/shoal")) + &listeners("127.0.0.1:80", "acme = [\"a.test\"]") + acme;
    assert!(read(&whole).is_ok());
    for (written, instead, expected) in [
        (acme, "", "there is no [acme]"),
        ("accept_terms = true", "", "accept_terms = true"),
        ("directory =", "#", "directory"),
        ("https://ca", "http://ca", "only by https"),
        ("state_dir =", "#", "needs a `state_dir`"),
        ("redirect = \"https\"", "http = [\"h2\"]", "without TLS"),
        ("a.test", "*.a.test", "DNS-01"),
        ("a.test", "10.0.0.1", "it is an address"),
        ("a.test", "bücher.test", "xn--"),
        ("a.test", "https://a.test", "not a host name"),
        ("[\"a.test\"]", "[]", "TLS needs a certificate"),
        ("accept_terms", "contact = \"ops\"\naccept_terms", "not an e-mail address"),
        ("token =", "tls = { acme = \"a.test\" }\ntoken =", "not for [admin]"),
    ] {
        let problems = read(&whole.replace(written, instead)).expect_err(expected);
        assert!(problems.contains(expected), "{problems}");
    }
}
