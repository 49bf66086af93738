//! Tokens of Microsoft Entra ID: every case of version 1 and 2, with the status and the code that
//! callers get.

use serde_json::{Value, json};
use shoal_tests::{
    Gateway, Origin, ask,
    tokens::{SigningKey, now},
};

const TENANT: &str = "11111111-2222-3333-4444-555555555555";
const OTHER_TENANT: &str = "99999999-2222-3333-4444-555555555555";
const PERSONAL: &str = "9188040d-6c67-4c5b-b112-36a304b66dad";
const APP: &str = "aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee";
const CALLER: &str = "cccccccc-bbbb-cccc-dddd-eeeeeeeeeeee";

/// A token of version 2 that a person uses through an application.
fn v2(changes: Value) -> Value {
    let claims = json!({
        "ver": "2.0",
        "iss": format!("https://login.microsoftonline.com/{TENANT}/v2.0"),
        "tid": TENANT,
        "aud": APP,
        "azp": CALLER,
        "azpacr": "1",
        "sub": "pairwise",
        "oid": "ann",
        "scp": "orders.read orders.write",
        "nbf": now() - 5,
        "iat": now() - 5,
        "exp": now() + 3600,
    });

    changed(claims, changes)
}

/// A token of version 1 that a person uses through an application.
fn v1(changes: Value) -> Value {
    let claims = json!({
        "ver": "1.0",
        "iss": format!("https://sts.windows.net/{TENANT}/"),
        "tid": TENANT,
        "aud": format!("api://{APP}"),
        "appid": CALLER,
        "appidacr": "1",
        "sub": "pairwise",
        "oid": "ann",
        "scp": "orders.read",
        "nbf": now() - 5,
        "iat": now() - 5,
        "exp": now() + 3600,
    });

    changed(claims, changes)
}

/// `null` takes a claim away.
fn changed(mut claims: Value, changes: Value) -> Value {
    for (name, value) in changes.as_object().expect("an object") {
        claims[name] = value.clone();
    }

    claims
        .as_object_mut()
        .expect("an object")
        .retain(|_, value| !value.is_null());
    claims
}

#[tokio::test]
async fn each_kind_of_token_is_accepted_or_refused_with_its_own_code() {
    let (key, stranger) = (SigningKey::new("entra-1"), SigningKey::new("entra-1"));
    let (consumers, us) = (SigningKey::new("consumers"), SigningKey::new("us-1"));
    let issuer = |tenant: &str| {
        json!({
            "issuer": format!("https://login.microsoftonline.com/{tenant}/v2.0"),
        })
    };

    let keys = json!({ "keys": [
        key.published(issuer("{tenantid}")),
        consumers.published(issuer(PERSONAL)),
        us.published(json!({ "issuer": "https://login.microsoftonline.us/{tenantid}/v2.0" })),
    ] });
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("keys.json");
    std::fs::write(&file, keys.to_string()).expect("a file");

    let origin = Origin::ok().await;
    let provider = |name: &str, rest: &str| {
        format!(
            "[auth.{name}]\ntype = \"entra\"\naudiences = [\"{APP}\"]\njwks = {file:?}\n\
             clients = \"separate\"\n{rest}\n"
        )
    };

    let route = |path: &str, auth: &str, rest: &str| {
        format!("[[route]]\nmatch = \"{path}\"\nauth = \"{auth}\"\nservice = \"origin\"\n{rest}\n")
    };

    let gateway = Gateway::start(
        &[
            provider("staff", &format!("tenants = [\"{TENANT}\"]")),
            provider("anyone", "tenants = [\"*\"]"),
            provider("personal", &format!("tenants = [\"{PERSONAL}\"]")),
            provider(
                "us",
                &format!("tenants = [\"{TENANT}\"]\ncloud = \"us_government\""),
            ),
            provider(
                "china",
                &format!("tenants = [\"{TENANT}\"]\ncloud = \"china\""),
            ),
            format!("[service.origin]\nendpoints = [\"{}\"]\n", origin.url()),
            route("/", "staff", ""),
            route("/anyone", "anyone", ""),
            route("/personal", "personal", ""),
            route("/us", "us", ""),
            route("/china", "china", ""),
            route("/read", "staff", "scopes = [\"orders.read\"]"),
            route(
                "/write",
                "staff",
                "scopes = { any = [\"orders.write\", \"orders.admin\"] }",
            ),
            route("/jobs", "staff", "roles = [\"Orders.Job\"]"),
            route("/platform", "staff", "claims = { groups = \"platform\" }"),
            route(
                "/web",
                "staff",
                &format!("claims = {{ azp = \"{CALLER}\" }}"),
            ),
        ]
        .concat(),
    )
    .await;

    let app_only = json!({
        "scp": null,
        "idtyp": "app",
        "roles": ["Orders.Job"],
        "oid": "service",
        "sub": "service",
    });

    let too_many = json!({
        "_claim_names": { "groups": "src1" },
        "_claim_sources": { "src1": { "endpoint": "https://graph.microsoft.com" } },
    });

    let iss = |issuer: String| json!({ "iss": issuer });
    let of = |tenant: &str| {
        json!({
            "tid": tenant,
            "iss": format!("https://login.microsoftonline.com/{tenant}/v2.0"),
        })
    };

    let good = (200, "");
    let cases = [
        ("version 2", "/", key.sign(&v2(json!({}))), good),
        ("version 1", "/", key.sign(&v1(json!({}))), good),
        (
            "version 1 names the application by its id",
            "/",
            key.sign(&v1(json!({ "aud": APP }))),
            good,
        ),
        (
            "the tenant in capitals",
            "/",
            key.sign(&v2(json!({ "tid": TENANT.to_uppercase() }))),
            good,
        ),
        (
            "version 1 without the slash",
            "/",
            key.sign(&v1(iss(format!("https://sts.windows.net/{TENANT}")))),
            (401, "E4011"),
        ),
        (
            "another tenant",
            "/",
            key.sign(&v2(of(OTHER_TENANT))),
            (401, "E4011"),
        ),
        (
            "the issuer of another tenant",
            "/",
            key.sign(&v2(json!({ "tid": OTHER_TENANT }))),
            (401, "E4011"),
        ),
        (
            "no tenant",
            "/",
            key.sign(&v2(json!({ "tid": null }))),
            (401, "E4011"),
        ),
        (
            "another issuer",
            "/",
            key.sign(&v2(iss("https://evil.example/".into()))),
            (401, "E4011"),
        ),
        (
            "another application",
            "/",
            key.sign(&v2(
                json!({ "aud": "00000003-0000-0000-c000-000000000000" }),
            )),
            (401, "E4011"),
        ),
        (
            "no audience",
            "/",
            key.sign(&v2(json!({ "aud": null }))),
            (401, "E4011"),
        ),
        (
            "expired",
            "/",
            key.sign(&v2(json!({ "exp": now() - 120 }))),
            (401, "E4012"),
        ),
        (
            "expired less than a minute ago",
            "/",
            key.sign(&v2(json!({ "exp": now() - 30 }))),
            good,
        ),
        (
            "without an end",
            "/",
            key.sign(&v2(json!({ "exp": null }))),
            (401, "E4011"),
        ),
        (
            "not valid yet",
            "/",
            key.sign(&v2(json!({ "nbf": now() + 120 }))),
            (401, "E4011"),
        ),
        (
            "another key under the same id",
            "/",
            stranger.sign(&v2(json!({}))),
            (401, "E4011"),
        ),
        (
            "an unknown key",
            "/",
            SigningKey::new("new").sign(&v2(json!({}))),
            (401, "E4011"),
        ),
        (
            "a key of personal accounts",
            "/",
            consumers.sign(&v2(json!({}))),
            (401, "E4011"),
        ),
        (
            "a key of another cloud",
            "/",
            us.sign(&v2(json!({}))),
            (401, "E4011"),
        ),
        (
            "any organisation",
            "/anyone",
            key.sign(&v2(of(OTHER_TENANT))),
            good,
        ),
        (
            "a personal account is not an organisation",
            "/anyone",
            consumers.sign(&v2(of(PERSONAL))),
            (401, "E4011"),
        ),
        (
            "a personal account where it is named",
            "/personal",
            consumers.sign(&v2(of(PERSONAL))),
            good,
        ),
        (
            "US government, version 2",
            "/us",
            us.sign(&v2(iss(format!(
                "https://login.microsoftonline.us/{TENANT}/v2.0"
            )))),
            good,
        ),
        (
            "US government, version 1",
            "/us",
            us.sign(&v1(json!({}))),
            good,
        ),
        (
            "global token for US government",
            "/us",
            key.sign(&v2(json!({}))),
            (401, "E4011"),
        ),
        (
            "China, version 1",
            "/china",
            key.sign(&v1(iss(format!("https://sts.chinacloudapi.cn/{TENANT}/")))),
            (401, "E4011"),
        ),
        (
            "delegated with the scope",
            "/read",
            key.sign(&v1(json!({}))),
            good,
        ),
        (
            "delegated without the scope",
            "/read",
            key.sign(&v2(json!({ "scp": "profile" }))),
            (403, "E4034"),
        ),
        (
            "application alone has no scopes",
            "/read",
            key.sign(&v2(app_only.clone())),
            (403, "E4034"),
        ),
        (
            "one of several scopes",
            "/write",
            key.sign(&v2(json!({}))),
            good,
        ),
        (
            "none of several scopes",
            "/write",
            key.sign(&v1(json!({}))),
            (403, "E4034"),
        ),
        (
            "application alone with the role",
            "/jobs",
            key.sign(&v2(app_only.clone())),
            good,
        ),
        (
            "application alone with the role, version 1",
            "/jobs",
            key.sign(&v1(app_only)),
            good,
        ),
        (
            "delegated without the role",
            "/jobs",
            key.sign(&v2(json!({}))),
            (403, "E4035"),
        ),
        (
            "in the group",
            "/platform",
            key.sign(&v2(json!({ "groups": ["a", "platform"] }))),
            good,
        ),
        (
            "not in the group",
            "/platform",
            key.sign(&v2(json!({ "groups": ["a"] }))),
            (403, "E4036"),
        ),
        (
            "in no group",
            "/platform",
            key.sign(&v2(json!({}))),
            (403, "E4036"),
        ),
        (
            "in more than 200 groups",
            "/platform",
            key.sign(&v2(too_many.clone())),
            (403, "E4037"),
        ),
        (
            "in more than 200 groups where none is asked for",
            "/",
            key.sign(&v2(too_many)),
            good,
        ),
        (
            "the application that calls",
            "/web",
            key.sign(&v2(json!({}))),
            good,
        ),
        (
            "another application calls",
            "/web",
            key.sign(&v2(json!({ "azp": APP }))),
            (403, "E4036"),
        ),
    ];

    for (what, path, token, expected) in cases {
        let answer = ask(
            gateway.main(),
            format!("GET {path} HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {token}\r\n\r\n"),
        )
        .await;
        let code = if answer.status == 200 {
            String::new()
        } else {
            answer.code()
        };
        assert_eq!((answer.status, &*code), expected, "{what}");
    }
}
