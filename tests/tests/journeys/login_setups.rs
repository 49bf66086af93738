//! The set-ups of Entra ID, and logouts at issuers that want more than the standard.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64URL};
use jsonwebtoken::{Algorithm, DecodingKey, Validation};
use rcgen::{CertificateParams, KeyPair, PKCS_RSA_SHA256};
use real_world::RealWorld;
use serde_json::{Value, json};
use shoal_tests::{
    Gateway,
    certificates::Authority,
    gateway::read_with,
    scripted_issuer::{ScriptedIssuer, field},
    visitor::{SITE, Visitor},
};
use std::{fs, sync::Arc};

const ROUTE: &str = "[[route]]\nmatch = '/**'\nrespond = {}\n";
const TENANTS: [&str; 2] = [
    "11111111-1111-1111-1111-111111111111",
    "22222222-2222-2222-2222-222222222222",
];

/// A stand-in for Entra ID's issuer `organizations`, and a provider for the first tenant.
async fn entra(keys: &str) -> (ScriptedIssuer, String) {
    let issuer = ScriptedIssuer::start(for_tenant(TENANTS[0], TENANTS[0])).await;
    issuer.script().name = "https://login.microsoftonline.com/{tenantid}/v2.0".into();

    let keys = format!(
        "discovery = '{}/.well-known/openid-configuration?appid=shop'\ntenants = '{}'\n{keys}",
        issuer.url(),
        TENANTS[0]
    );
    let text = issuer
        .provider(&keys)
        .replace("{tenantid}", "organizations")
        + ROUTE;

    (issuer, text)
}

fn for_tenant(tenant: &str, in_issuer: &str) -> Value {
    json!({ "tid": tenant, "iss": format!("https://login.microsoftonline.com/{in_issuer}/v2.0") })
}

#[tokio::test(flavor = "multi_thread")]
async fn only_users_of_the_listed_tenants_sign_in_and_stay_signed_in() {
    let authority = Authority::new();
    let (issuer, text) = entra("").await;
    let gateway = Gateway::start(&text).await;
    let [mut ann, mut other] =
        ["ann", "other"].map(|name| Visitor::new(name, gateway.main(), &authority));
    assert_eq!(issuer.sign_in(&mut ann, "/").await.status, 200);

    issuer.script().claims = for_tenant(TENANTS[1], TENANTS[1]);
    let refused = issuer.sign_in(&mut other, "/").await;
    assert!(
        refused.status == 403
            && refused
                .text()
                .contains("/login/start?provider=staff&amp;to=%2F&amp;account=other"),
        "{}",
        refused.text()
    );

    issuer.script().claims = for_tenant(TENANTS[0], TENANTS[1]);
    assert_eq!(issuer.sign_in(&mut other, "/").await.status, 503);

    gateway
        .reload(&text.replace(TENANTS[0], TENANTS[1]))
        .await
        .expect("it is valid");
    ann.get("/").await.refuses(401, "E4012");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_flow_of_b2c_needs_no_access_token_and_gets_the_scopes_again() {
    let authority = Authority::new();
    let issuer = ScriptedIssuer::start(json!({})).await;
    issuer.script().name = format!("{}/tenant/v2.0/", issuer.url());
    issuer.script().tokens =
        json!({ "access_token": null, "expires_in": null, "id_token_expires_in": "3600" });

    let keys = format!(
        "scopes = 'offline_access'\ndiscovery = '{}/B2C_1_in/.well-known/openid-configuration'",
        issuer.url()
    );

    let gateway = Gateway::start(&(issuer.provider(&keys) + ROUTE)).await;
    assert_eq!(
        issuer
            .sign_in(&mut Visitor::new("ann", gateway.main(), &authority), "/")
            .await
            .status,
        200
    );
    assert_eq!(
        field(&issuer.forms()[0], "scope").as_deref(),
        Some("openid offline_access")
    );

    gateway
        .reload(&(issuer.provider(&format!("{keys}\nforward = true")) + ROUTE))
        .await
        .expect("it is valid");
    assert_eq!(
        issuer
            .sign_in(&mut Visitor::new("ann", gateway.main(), &authority), "/")
            .await
            .status,
        503
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_signs_each_request_for_tokens_and_a_new_one_is_used_after_a_reload() {
    let authority = Authority::new();
    let file = authority.folder().join("application.pem");
    let renew = || {
        let key = KeyPair::generate_for(&PKCS_RSA_SHA256).expect("a key");
        fs::write(
            &file,
            key.serialize_pem()
                + &CertificateParams::default()
                    .self_signed(&key)
                    .expect("a certificate")
                    .pem(),
        )
        .expect("a file");

        DecodingKey::from_rsa_pem(key.public_key_pem().as_bytes()).expect("a key")
    };

    let (issuer, text) = entra(&format!("client_certificate = {file:?}")).await;
    let mut key = renew();
    let gateway = Gateway::start(&text).await;
    for round in 0..2 {
        assert_eq!(
            issuer
                .sign_in(&mut Visitor::new("ann", gateway.main(), &authority), "/")
                .await
                .status,
            200
        );

        let assertion = field(&issuer.forms()[round], "client_assertion").expect("an assertion");
        let mut validation = Validation::new(Algorithm::PS256);
        validation.set_audience(&[format!("{}/token", issuer.url())]);

        let verified = jsonwebtoken::decode::<Value>(&assertion, &key, &validation)
            .expect("it is signed with the certificate's key");
        assert_eq!(
            (&verified.claims["iss"], &verified.claims["sub"]),
            (&json!("shop"), &json!("shop"))
        );
        assert_eq!(
            BASE64URL
                .decode(verified.header.x5t_s256.expect("a thumbprint"))
                .expect("base64")
                .len(),
            32
        );

        key = renew();
        gateway.reload(&text).await.expect("it is valid");
    }

    fs::write(&file, "no certificate").expect("a file");
    assert!(
        gateway
            .reload(&text)
            .await
            .expect_err("it is refused")
            .contains("application.pem")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_token_of_a_workload_identity_is_read_for_each_request() {
    let authority = Authority::new();
    let file = authority.folder().join("token");
    let (issuer, text) = entra("workload_identity = true").await;
    let config = read_with(
        &text,
        &[("AZURE_FEDERATED_TOKEN_FILE", &file.display().to_string())],
    )
    .expect("it is valid");

    let gateway = Gateway::from_node(
        node::start(Arc::new(RealWorld::new()), config)
            .await
            .expect("a node"),
    );
    let visitor = || Visitor::new("ann", gateway.main(), &authority);
    assert_eq!(issuer.sign_in(&mut visitor(), "/").await.status, 503);

    for (round, token) in ["a.b.first", "a.b.second"].into_iter().enumerate() {
        fs::write(&file, format!("{token}\n")).expect("a file");
        assert_eq!(issuer.sign_in(&mut visitor(), "/").await.status, 200);
        assert_eq!(
            field(&issuer.forms()[round], "client_assertion").as_deref(),
            Some(token)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_logout_gives_the_issuer_what_it_wants_and_ends_at_the_operators_page() {
    let authority = Authority::new();
    let issuer = ScriptedIssuer::start(json!({})).await;
    let gateway = Gateway::start(&(issuer.provider("") + ROUTE)).await;
    let logout_with = async |keys: &str| {
        gateway
            .reload(&(issuer.provider(keys) + ROUTE))
            .await
            .expect("it is valid");

        let mut ann = Visitor::new("ann", gateway.main(), &authority);
        assert_eq!(issuer.sign_in(&mut ann, "/").await.status, 200);

        ann.send("POST", "/login/logout", &["accept: text/html"], "")
            .await
            .fields
            .get("location")
            .expect("a redirect")
            .to_string()
    };

    assert_eq!(field(&logout_with("").await, "id_token_hint"), None);
    assert!(
        field(&logout_with("id_token_hint = true").await, "id_token_hint")
            .is_some_and(|token| token.starts_with("ey"))
    );

    let own = "logout_url = 'https://id.test/out?client_id=other'\n\
               logout_parameters = { returnTo = '{done}', post_logout_redirect_uri = '' }";
    assert_eq!(
        logout_with(own).await,
        "https://id.test/out?client_id=other&returnTo=http%3A%2F%2Fshop.test%3A8080%2Flogin%2Fdone"
    );

    issuer.script().claims = json!({ "unread": "x".repeat(20_000) });
    assert_eq!(
        field(
            &logout_with("id_token_hint = true\nafter_logout = '/goodbye'").await,
            "id_token_hint"
        ),
        None
    );

    let done = Visitor::new("ann", gateway.main(), &authority)
        .get("/login/done")
        .await;
    assert_eq!(
        (done.status, done.fields.get("location")),
        (303, Some(&*format!("{SITE}/goodbye")))
    );
}
