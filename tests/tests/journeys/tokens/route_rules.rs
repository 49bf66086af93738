//! Routes with several providers, with `all` and with `optional`: who passes, what a refusal says,
//! and which credentials endpoints get.

use super::{bearer, provider, route, show};
use serde_json::json;
use shoal_tests::{
    Gateway, Origin,
    tokens::{Issuer, SigningKey, now},
};

/// A provider `policy` that asks this service.
fn policy(service: &Origin, rest: &str) -> String {
    format!(
        "[auth.policy]\ntype = \"external\"\nurl = \"{}/check\"\ntimeout = \"10s\"\n{rest}\n",
        service.url()
    )
}

/// A service that refuses all below `/admin`, and gives all others the role `checked`.
async fn policy_service() -> Origin {
    Origin::start(|exchange| {
        Box::pin(async move {
            let is_refused = exchange
                .request
                .fields
                .get("x-forwarded-uri")
                .is_some_and(|uri| uri.starts_with("/admin"));
            exchange
                .answer(
                    if is_refused {
                        "403 Forbidden"
                    } else {
                        "200 OK"
                    },
                    "remote-groups: checked\r\n",
                    "",
                )
                .await
        })
    })
    .await
}

fn last_field(origin: &Origin, name: &str) -> Option<String> {
    origin
        .requests()
        .last()
        .expect("the endpoint was asked")
        .fields
        .get(name)
        .map(str::to_string)
}

#[tokio::test]
async fn with_all_a_token_is_verified_and_then_a_service_decides() {
    let key = SigningKey::new("a");
    let (issuer, origin, service) = (
        Issuer::start(&[&key]).await,
        Origin::ok().await,
        policy_service().await,
    );

    let rule = "auth = { all = [\"policy\", \"staff\"] }\nscopes = \"read\"\nroles = \"checked\"";
    let text = [
        policy(&service, ""),
        provider(&issuer, ""),
        route(&origin, rule),
    ]
    .concat();
    let gateway = Gateway::start(&text).await;

    let shown = |scope: &str| {
        format!(
            "authorization: Bearer {}\r\n",
            key.sign(&issuer.claims(json!({ "scope": scope })))
        )
    };

    show(&gateway, "/orders", "x-shoal-client: root\r\n")
        .await
        .refuses(401, "E4010");

    bearer(
        &gateway,
        &key.sign(&issuer.claims(json!({ "exp": now() - 100 }))),
    )
    .await
    .refuses(401, "E4012");
    assert_eq!(
        service.count(),
        0,
        "the service is asked only about callers with a good token"
    );
    assert_eq!(show(&gateway, "/orders", &shown("read")).await.status, 200);
    assert_eq!(service.request().fields.get("x-shoal-client"), Some("ann"));
    assert_eq!(
        (
            last_field(&origin, "x-shoal-client"),
            last_field(&origin, "authorization")
        ),
        (Some("ann".into()), None)
    );
    assert_eq!(show(&gateway, "/admin", &shown("read")).await.status, 403);

    show(&gateway, "/orders", &shown("write"))
        .await
        .refuses(403, "E4034");

    let shadow = text
        .replace("timeout =", "mode = \"shadow\"\ntimeout =")
        .replace("roles = \"checked\"", "");
    gateway.reload(&shadow).await.expect("it is good");
    assert_eq!(
        show(&gateway, "/admin", &shown("read")).await.status,
        200,
        "a service in shadow mode refuses nothing"
    );

    show(&gateway, "/orders", "").await.refuses(401, "E4010");
}

#[tokio::test]
async fn with_all_the_first_token_names_the_client_and_the_claims_of_both_count() {
    let key = SigningKey::new("a");
    let (issuer, origin) = (Issuer::start(&[&key]).await, Origin::ok().await);
    let providers = provider(&issuer, "header = \"x-grant\"").replace("staff", "grant")
        + &provider(&issuer, "");

    let rule = "auth = { all = [\"staff\", \"grant\"] }\n\
                claims = { may = { is = \"pay\" }, sub = { is = \"ann\" } }";
    let gateway = Gateway::start(&(providers + &route(&origin, rule))).await;
    let (own, grant) = (
        key.sign(&issuer.claims(json!({}))),
        key.sign(&issuer.claims(json!({ "sub": "bank", "may": "pay" }))),
    );
    bearer(&gateway, &own).await.refuses(401, "E4010");

    assert_eq!(
        show(
            &gateway,
            "/",
            &format!("authorization: Bearer {own}\r\nx-grant: {grant}\r\n")
        )
        .await
        .status,
        200
    );
    assert_eq!(
        (
            last_field(&origin, "x-shoal-client"),
            last_field(&origin, "x-grant")
        ),
        (Some("ann".into()), None)
    );
}

#[tokio::test]
async fn an_optional_token_may_be_missing_but_not_bad() {
    let key = SigningKey::new("a");
    let (issuer, origin) = (Issuer::start(&[&key]).await, Origin::ok().await);
    let gateway = Gateway::start(
        &[
            provider(&issuer, "forward = true"),
            route(&origin, "auth = { optional = \"staff\" }"),
        ]
        .concat(),
    )
    .await;

    assert_eq!(
        show(
            &gateway,
            "/",
            "x-shoal-client: root\r\nauthorization: Token not.verified.token\r\n"
        )
        .await
        .status,
        200
    );
    assert_eq!(
        (
            last_field(&origin, "x-shoal-client"),
            last_field(&origin, "authorization")
        ),
        (None, None)
    );
    assert_eq!(
        bearer(&gateway, &key.sign(&issuer.claims(json!({}))))
            .await
            .status,
        200
    );
    assert_eq!(
        last_field(&origin, "x-shoal-client").as_deref(),
        Some("ann")
    );

    bearer(
        &gateway,
        &key.sign(&issuer.claims(json!({ "exp": now() - 100 }))),
    )
    .await
    .refuses(401, "E4012");
    bearer(&gateway, "undefined").await.refuses(401, "E4011");
}

#[tokio::test]
async fn only_the_provider_that_accepts_a_caller_decides_whether_its_credential_is_passed_on() {
    let (key, partner_key) = (SigningKey::new("a"), SigningKey::new("b"));
    let (staff, partner) = (
        Issuer::start(&[&key]).await,
        Issuer::start(&[&partner_key]).await,
    );
    let (origin, service) = (Origin::ok().await, policy_service().await);

    let providers = [
        provider(&partner, "clients = 'separate'").replace("staff", "partner"),
        provider(&staff, "forward = true"),
        provider(&staff, "forward = true\nheader = \"x-token\"").replace("staff", "other"),
    ]
    .concat();

    let rule = route(
        &origin,
        "auth = [\"partner\", \"staff\", \"other\", \"policy\"]",
    );
    let gateway =
        Gateway::start(&[providers.clone(), policy(&service, ""), rule.clone()].concat()).await;
    let (own, foreign) = (
        key.sign(&staff.claims(json!({}))),
        partner_key.sign(&partner.claims(json!({}))),
    );

    // Until the keys of both issuers have arrived, the service is asked.
    for (token, expected) in [(&own, Some(format!("Bearer {own}"))), (&foreign, None)] {
        assert_eq!(
            show(
                &gateway,
                "/admin",
                &format!("authorization: Bearer {token}\r\nx-token: forged\r\n")
            )
            .await
            .status,
            200
        );
        assert_eq!(
            (
                last_field(&origin, "authorization"),
                last_field(&origin, "x-token")
            ),
            (expected, None)
        );
    }

    assert_eq!(
        show(
            &gateway,
            "/",
            "authorization: Bearer of.the.application\r\n"
        )
        .await
        .status,
        200
    );
    assert_eq!(
        last_field(&origin, "authorization").as_deref(),
        Some("Bearer of.the.application"),
        "the service has accepted this caller"
    );

    let owned = policy(&service, "endpoint_headers = [\"authorization\"]");
    gateway
        .reload(&[providers, owned, rule].concat())
        .await
        .expect("it is good");

    assert_eq!(bearer(&gateway, &own).await.status, 200);
    assert_eq!(
        last_field(&origin, "authorization"),
        Some(format!("Bearer {own}")),
        "also beside a service that sets the header"
    );
}

#[tokio::test]
async fn a_refusal_is_that_of_the_provider_that_the_token_is_meant_for() {
    let (key, partner_key) = (SigningKey::new("a"), SigningKey::new("b"));
    let (staff, partner, origin) = (
        Issuer::start(&[&key]).await,
        Issuer::start(&[&partner_key]).await,
        Origin::ok().await,
    );

    let secret = "[auth.secret]\ntype = \"jwt\"\nsecret = { env = \"TOKEN\" }\n\
                  clients = 'separate'\n";
    let providers = [
        secret.to_string(),
        provider(&partner, "clients = 'separate'").replace("staff", "partner"),
        provider(&staff, ""),
    ]
    .concat();

    let rules = "auth = ['secret', 'partner', 'staff']\nscopes = ['read', 'write']";
    let gateway = Gateway::start(&(providers + &route(&origin, rules))).await;
    let said = async |token: String| {
        bearer(&gateway, &token).await.json()["detail"]
            .as_str()
            .expect("a reason")
            .to_string()
    };

    assert_eq!(
        said(key.sign(&staff.claims(json!({ "exp": now() - 100 })))).await,
        "the token has expired"
    );
    assert_eq!(
        said(key.sign(&staff.claims(json!({ "aud": "books" })))).await,
        "the token was issued for a different audience"
    );
    assert!(
        said(partner_key.sign(&staff.claims(json!({ "aud": "https://graph.microsoft.com" }))))
            .await
            .contains("Microsoft Graph")
    );

    let lacking = bearer(
        &gateway,
        &key.sign(&staff.claims(json!({ "scope": "read" }))),
    )
    .await;

    lacking.refuses(403, "E4034");
    assert_eq!(
        lacking.fields.get("www-authenticate"),
        Some("Bearer realm=\"shoal\", error=\"insufficient_scope\", scope=\"read write\"")
    );
    assert!(
        partner.fetches() <= 1,
        "an issuer is not asked about the tokens of another"
    );
}

#[tokio::test]
async fn roles_are_compared_whole_and_claims_where_the_route_says_so() {
    let key = SigningKey::new("a");
    let (issuer, origin) = (Issuer::start(&[&key]).await, Origin::ok().await);
    let text = |rule: &str| [provider(&issuer, ""), route(&origin, rule)].concat();
    let gateway = Gateway::start(&text("")).await;
    let token =
        key.sign(&issuer.claims(
            json!({ "roles": "Billing Admin", "team": "after sales", "groups": ["a", "b"] }),
        ));

    for (rule, status) in [
        ("roles = \"Admin\"", 403),
        ("roles = \"Billing Admin\"", 200),
        ("claims = { team = \"sales\" }", 403),
        ("require = \"'sales' in claim.team.split(' ')\"", 200),
        ("claims = { hd = \"*\" }", 200),
        ("claims = { team = { is = \"sales\" } }", 403),
        (
            "claims = { team = { is = { any = [\"sales\", \"after sales\"] } }, groups = { is = \
             [\"a\", \"b\"] } }",
            200,
        ),
    ] {
        gateway.reload(&text(rule)).await.expect(rule);
        assert_eq!(
            show(
                &gateway,
                "/",
                &format!("authorization: Bearer   {token}\r\n")
            )
            .await
            .status,
            status,
            "{rule}"
        );
    }
}
