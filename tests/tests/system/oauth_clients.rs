//! Programs get a token of the cluster, use it and revoke it, with the settings that they usually
//! have.

use rcgen::{KeyPair, PKCS_RSA_SHA256};
use serde_json::{Value, json};
use shoal_tests::{
    certificates::Authority,
    cluster::{Cluster, Node},
    oauth_clients::{authlib, openid_client},
    peers::{printed, run},
};

/// What `authlib` and `openid-client` print.
const STEPS: &str = "\
got a token for orders for 900 s
verified an at+jwt of acme
the route answers 200
active: true
revoked it
the route answers 401
active: false
";

/// A node that issues tokens over TLS, and asks for them on its route.
async fn issuing(cluster: &Cluster, authority: &Authority) -> Node {
    let text = format!(
        "[listen.main]\nbind = \"127.0.0.1:0\"\ntls = {}\nserve = [\"auth\"]\n[auth.own]\n\
         type = \"jwt\"\nissuer = \"cluster\"\n\
         [[route]]\nmatch = \"/orders\"\nrespond = {{ body = \"two orders\" }}\n\
         scopes = [\"orders\"]\n",
        authority.issue("gateway", &["127.0.0.1"]).toml()
    );
    cluster.enrolled("a", "eu").with(&text).start().await
}

/// Makes a client's secret.
async fn secret(node: &Node) -> String {
    let made = node
        .post("/v1/clients/acme/secret", json!({ "scopes": ["orders"] }))
        .await;
    assert_eq!(made.status, 201, "{}", made.text());
    made.json()["key"].as_str().expect("a secret").to_string()
}

#[tokio::test]
async fn authlib_and_openid_client_get_use_and_revoke_a_token() {
    let (cluster, authority) = (Cluster::new(), Authority::new());
    let node = issuing(&cluster, &authority).await;
    let secret = secret(&node).await;
    let pair = KeyPair::generate_for(&PKCS_RSA_SHA256).expect("a key");
    let stored = node
        .post(
            "/v1/clients/acme/public_keys",
            json!({ "public_keys": pair.public_key_pem(), "scopes": ["orders"] }),
        )
        .await;
    assert!([200, 201].contains(&stored.status), "{}", stored.text());

    let issuer = format!("https://{}", node.main());
    let route = format!("{issuer}/orders");
    for (method, proof) in [
        ("client_secret_basic", &secret),
        ("client_secret_post", &secret),
        ("private_key_jwt", &pair.serialize_pem()),
    ] {
        let arguments = [&*issuer, &route, method, "acme", proof];
        let (python, npm) = tokio::join!(
            authlib(&authority, &arguments),
            openid_client(&authority, &arguments)
        );
        for steps in [python, npm] {
            assert_eq!(steps, STEPS, "{method}");
        }
    }
}

#[tokio::test]
async fn curl_gets_uses_and_revokes_a_token() {
    let (cluster, authority) = (Cluster::new(), Authority::new());
    let node = issuing(&cluster, &authority).await;
    let (ca, client) = (
        authority.file().display().to_string(),
        format!("acme:{}", secret(&node).await),
    );
    let curl = async |path: &str, arguments: &[&str]| {
        let url = format!("https://{}{path}", node.main());
        let output = run(
            "curl",
            &[&["-sS", "-m", "10", "--cacert", &ca, &url], arguments].concat(),
        )
        .await;
        printed(&output)
    };

    let granted = curl(
        "/auth",
        &["-u", &client, "-d", "grant_type=client_credentials"],
    )
    .await;
    let granted: Value =
        serde_json::from_str(&granted).unwrap_or_else(|error| panic!("{error}: {granted}"));
    let token = granted["access_token"]
        .as_str()
        .unwrap_or_else(|| panic!("no token in {granted}"));

    let (bearer, shown) = (
        format!("authorization: Bearer {token}"),
        format!("token={token}"),
    );
    assert_eq!(curl("/orders", &["-H", &bearer]).await, "two orders");
    assert_eq!(
        curl("/auth/revoke", &["-u", &client, "-d", &shown]).await,
        ""
    );
    assert_eq!(
        curl("/auth/introspect", &["-u", &client, "-d", &shown]).await,
        "{\"active\":false}"
    );

    let refused = curl(
        "/orders",
        &["-H", &bearer, "-o", "/dev/null", "-w", "%{http_code}"],
    )
    .await;
    assert_eq!(refused, "401");
}
