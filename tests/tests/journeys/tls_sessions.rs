//! Where a TLS session resumes.

use rustls::version::{TLS12, TLS13};
use serde_json::json;
use shoal_tests::{
    Caller,
    certificates::{Authority, Files, tls},
    cluster::{Cluster, Node, together},
    wait::eventually,
};
use tokio_rustls::TlsConnector;

async fn resumes(caller: &TlsConnector, node: &Node, listener: &str) -> bool {
    let (_, address) = node
        .running()
        .addresses()
        .into_iter()
        .find(|(name, _)| name.as_str() == listener)
        .expect("a listener");
    let stream = tls(caller.clone(), address, "shop.test")
        .await
        .expect("a handshake");
    let is_resumed = stream.get_ref().1.handshake_kind() == Some(rustls::HandshakeKind::Resumed);

    // Tickets follow the handshake.
    Caller::over(Box::new(stream), address).get("/").await;

    is_resumed
}

#[tokio::test(start_paused = true)]
async fn a_session_resumes_at_the_same_listener_of_its_region_until_a_node_is_locked_out() {
    let (authority, cluster) = (Authority::new(), Cluster::new());
    let Files { cert, key } = authority.issue("gateway", &["shop.test"]);
    let listener = |name: &str, keys: &str| {
        format!(
            "[listen.{name}]\nbind = '127.0.0.1:0'\n\
             tls = {{ cert = {cert:?}, key = {key:?}{keys} }}\n"
        )
    };

    let usual = listener("one", "") + &listener("two", "");
    let asking = listener(
        "one",
        &format!(
            ", client_ca = {:?}, client_auth = 'optional'",
            authority.file()
        ),
    ) + &listener("two", "");

    let seats = [
        cluster.founder("a", "eu").with(&usual),
        cluster.enrolled("b", "eu").with(&usual),
        cluster.enrolled("c", "eu").with(&asking),
        cluster.enrolled("d", "us").with(&usual),
    ];
    let (_seats, [a, b, c, d]) = together(seats).await;
    let with_session = async |version, listener| {
        let caller = authority.connector_of(version);
        assert!(!resumes(&caller, &a, listener).await);
        caller
    };

    for version in [&TLS13, &TLS12] {
        for node in [&b, &c] {
            eventually("the peer has the key", async || {
                resumes(&with_session(version, "two").await, node, "two").await
            })
            .await;
        }

        for (node, listener) in [(&a, "two"), (&b, "two"), (&c, "one"), (&d, "one")] {
            assert!(
                !resumes(&with_session(version, "one").await, node, listener).await,
                "{version:?} {listener}"
            );
        }
    }

    let earlier = [
        with_session(&TLS13, "two").await,
        with_session(&TLS13, "two").await,
    ];

    let locked = a
        .post(
            "/v1/cluster/lock-out",
            json!({ "name": "c", "confirm": true }),
        )
        .await;
    assert_eq!(locked.status, 200, "{}", locked.text());
    assert!(!resumes(&earlier[0], &a, "two").await && !resumes(&earlier[1], &b, "two").await);

    eventually("the peer has the new key", async || {
        resumes(&with_session(&TLS13, "two").await, &b, "two").await
    })
    .await;
    assert!(!resumes(&with_session(&TLS13, "two").await, &c, "two").await);
}
