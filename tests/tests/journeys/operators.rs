//! Operators who show the admin API a token of their company.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use rcgen::KeyPair;
use serde_json::{Value, json};
use shoal_tests::{Answer, Gateway, Origin, ask, in_front_of};
use std::time::{SystemTime, UNIX_EPOCH};

const OPERATORS: &str = r#"
[admin]
bind = "127.0.0.1:0"
[[admin.operators]]
auth = "staff"
claims = { groups = "platform" }
roles = "operator"
[[admin.operators]]
auth = "staff"
claims = { groups = { any = ["support", "sales"] }, department = "shop" }
roles = "client-admin"
"#;

/// A node, and an issuer whose keys it fetches.
struct Company {
    gateway: Gateway,
    signer: EncodingKey,
    _keys: Origin,
}

impl Company {
    async fn new() -> Self {
        let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a P-256 key");
        let point = pair.public_key_raw();
        let [x, y] = [&point[1..33], &point[33..]].map(|half| URL_SAFE_NO_PAD.encode(half));
        let set = json!({ "keys": [{ "kty": "EC", "crv": "P-256", "kid": "1", "x": x, "y": y }] });
        let keys = Origin::saying("200 OK", set.to_string().leak()).await;
        let staff = format!(
            "[auth.staff]\ntype = \"jwt\"\njwks = \"{}/keys\"\naudiences = \"shoal-admin\"\n",
            keys.url()
        );

        let gateway = Gateway::start(&format!(
            "{staff}{}{OPERATORS}",
            in_front_of(&keys.url(), "auth = \"none\"")
        ))
        .await;

        Self {
            gateway,
            signer: EncodingKey::from_ec_der(&pair.serialize_der()),
            _keys: keys,
        }
    }

    /// A token that ends after so many seconds.
    fn token(&self, seconds: i64, claims: Value) -> String {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .expect("it is later than 1970")
            .as_secs() as i64;
        let mut all = json!({ "aud": "shoal-admin", "sub": "5b0c", "exp": now + seconds });
        all.as_object_mut()
            .expect("an object")
            .extend(claims.as_object().expect("an object").clone());

        let head = Header {
            kid: Some("1".into()),
            ..Header::new(Algorithm::ES256)
        };
        encode(&head, &all, &self.signer).expect("a token")
    }

    async fn order(&self, line: &str, token: &str, body: &str) -> Answer {
        let (address, length) = (self.gateway.admin(), body.len());
        let head = format!(
            "{line} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\
             content-length: {length}\r\n"
        );
        ask(
            address,
            format!("{head}content-type: application/json\r\n\r\n{body}"),
        )
        .await
    }
}

#[tokio::test]
async fn a_company_token_gives_the_roles_of_its_claims_and_names_the_person() {
    let company = Company::new().await;
    let platform = company.token(60, json!({ "groups": ["all", "platform"], "name": "Ann" }));
    let support = company.token(
        60,
        json!({ "groups": ["support"], "department": "shop", "sub": "7" }),
    );

    assert_eq!(
        company.order("GET /v1/config", &platform, "").await.status,
        200,
        "the first token waits for the issuer's keys"
    );

    company
        .order("POST /v1/apikeys", &platform, "{\"client\": \"acme\"}")
        .await
        .refuses(403, "E9046");
    assert_eq!(
        company
            .order("POST /v1/apikeys", &support, "{\"client\": \"acme\"}")
            .await
            .status,
        201
    );

    company
        .order("POST /v1/reload", &support, "")
        .await
        .refuses(403, "E9046");

    let both = json!({
        "groups": ["platform", "sales"],
        "department": "shop",
        "preferred_username": "ann@example.com",
    });
    assert_eq!(
        company
            .order(
                "POST /v1/apikeys",
                &company.token(60, both),
                "{\"client\": \"acme\"}"
            )
            .await
            .status,
        201
    );

    let main = company.gateway.admin_token();
    let audit = company.order("GET /v1/audit", &main, "").await.json();
    let who: Vec<_> = audit["items"]
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(|entry| entry["who"].as_str())
        .collect();
    assert_eq!(
        who[..2],
        ["ann@example.com (staff 5b0c)", "staff 7"],
        "{audit}"
    );
}

#[tokio::test]
async fn a_company_token_without_an_entry_for_it_gives_nothing() {
    let company = Company::new().await;
    for claims in [
        json!({}),
        json!({ "groups": "support" }),
        json!({ "groups": ["plat"], "roles": ["admin"], "department": "shop" }),
    ] {
        company
            .order("GET /v1/config", &company.token(60, claims.clone()), "")
            .await
            .refuses(403, "E9046");
    }

    let platform = json!({ "groups": "platform" });
    let other = company.token(60, json!({ "groups": "platform", "aud": "shop" }));
    company
        .order("GET /v1/config", &other, "")
        .await
        .refuses(401, "E9005");

    let stranger = Company::new().await.token(60, platform.clone());
    company
        .order("GET /v1/config", &stranger, "")
        .await
        .refuses(401, "E9005");

    for _ in 0..12 {
        let expired = company
            .order("GET /v1/config", &company.token(-600, platform.clone()), "")
            .await;
        expired.refuses(401, "E9005");
        assert_eq!(expired.json()["title"], "token expired");
    }

    assert_eq!(
        company
            .order("GET /v1/config", &company.token(60, platform), "")
            .await
            .status,
        200
    );
}
