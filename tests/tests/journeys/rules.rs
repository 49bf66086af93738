//! Conditions on routes, limits and values, as the manual has them.

use serde_json::{Value, json};
use shoal_tests::{
    Answer, Gateway, Origin, ask, get, in_front_of,
    manual::recipe,
    request,
    tokens::{Issuer, SigningKey},
    wait::eventually_some,
};

const ADMIN: &str = "[admin]\nbind = \"127.0.0.1:0\"\ntoken = { env = \"TOKEN\" }\n";
const BEHIND_PROXY: &str = "[node]\ntrusted_proxies = [\"127.0.0.1\"]\n";

fn shop(origin: &Origin) -> String {
    format!("[service.shop]\nendpoints = [\"{}\"]\n", origin.url())
}

async fn order(gateway: &Gateway, line: &str, body: Value) -> Answer {
    let address = gateway.admin();
    let token = gateway.admin_token();
    let body = body.to_string();
    let head = format!(
        "{line} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\
         content-length: {}\r\n",
        body.len()
    );

    ask(
        address,
        format!("{head}content-type: application/json\r\n\r\n{body}"),
    )
    .await
}

#[tokio::test(start_paused = true)]
async fn a_caller_reaches_only_the_tenant_of_its_token_and_operators_see_which_condition_has_refused()
 {
    let origin = Origin::ok().await;
    let key = SigningKey::new("one");
    let issuer = Issuer::start(&[&key]).await;
    let provider = format!(
        "[auth.staff]\ntype = \"jwt\"\nissuer = \"{}\"\naudiences = {}\n",
        issuer.url(),
        issuer.claims(json!({}))["aud"]
    );

    let gateway = Gateway::start(
        &[
            ADMIN,
            &provider,
            &shop(&origin),
            &recipe("rules.md", "claim.tenant"),
        ]
        .concat(),
    )
    .await;

    let bearer = |claims: Value| format!("Bearer {}", key.sign(&issuer.claims(claims)));
    let send = async |path: &str, claims: Value| {
        ask(
            gateway.main(),
            request(
                &format!("GET {path}"),
                &[&format!("authorization: {}", bearer(claims))],
                "",
            ),
        )
        .await
    };

    for (path, tenant) in [
        ("/tenants/acme/a", "acme"),
        ("/tenants/%61cme/a", "acme"),
        ("/tenants/m%C3%BCller/a", "müller"),
    ] {
        assert_eq!(
            send(path, json!({ "tenant": tenant })).await.status,
            200,
            "{path}"
        );
    }

    for claims in [
        json!({ "tenant": "other" }),
        json!({ "tenant": ["acme"] }),
        json!({ "tenant": null }),
    ] {
        send("/tenants/acme/a", claims).await.refuses(403, "E4038");
    }

    send("/tenants/acme/../other/a", json!({ "tenant": "acme" }))
        .await
        .refuses(403, "E4038");
    get(gateway.main(), "/tenants/acme/a")
        .await
        .refuses(401, "E4010");
    assert_eq!(origin.count(), 3);

    let refused = send("/tenants/acme/a", json!({})).await;
    assert!(
        !refused.text().contains("tenant"),
        "callers are not told the condition: {}",
        refused.text()
    );

    let line = format!(
        "GET /v1/requests?id={}",
        refused.json()["request_id"].as_str().expect("an id")
    );

    let record = eventually_some("the record", async || {
        order(&gateway, &line, json!({})).await.json()["items"]
            .get(0)
            .cloned()
    })
    .await;
    assert_eq!(record["condition_text"], "claim.tenant == path.tenant");
    assert!(
        record["condition_error"]
            .as_str()
            .is_some_and(|why| why.contains("claim `tenant`")),
        "{record}"
    );

    let question = json!({
        "method": "GET",
        "url": "http://shop.test/tenants/acme/a",
        "headers": { "authorization": bearer(json!({ "tenant": "b" })) },
    });
    let explained = order(&gateway, "POST /v1/explain", question).await.json();
    assert_eq!(
        (
            &explained["rules"][0]["key"],
            &explained["rules"][0]["result"]
        ),
        (&json!("require"), &json!("false")),
        "{explained}"
    );
}

#[tokio::test]
async fn an_error_refuses_also_where_the_condition_is_negated() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(&in_front_of(
        &origin.url(),
        r#"require = ["headers['X-Role'] != 'admin'", "!(int(query.n) > 5)"]"#,
    ))
    .await;

    let send = async |query: &str, fields: &[&str]| {
        ask(
            gateway.main(),
            request(&format!("GET /?{query}"), fields, ""),
        )
        .await
    };
    assert_eq!(send("n=5", &["x-role: guest"]).await.status, 200);

    for fields in [
        &[][..],
        &["x-role: admin"],
        &["x-role: guest", "x-role: admin"],
    ] {
        send("n=5", fields).await.refuses(403, "E4038");
    }

    for query in [
        "",
        "n=6",
        "n=%36",
        "%6e=6",
        "n=1&n=6",
        "n=six",
        "n=%FF",
        "n=99999999999999999999",
    ] {
        send(query, &["x-role: guest"]).await.refuses(403, "E4038");
    }

    assert_eq!(origin.count(), 1);
}

#[tokio::test]
async fn work_beyond_the_bound_fails() {
    let origin = Origin::ok().await;
    let keys = r#"require = "query.a.split(',').all(x, query.a.split(',').all(y, x.size() + y.size() < 9))""#;
    let gateway = Gateway::start(&in_front_of(&origin.url(), keys)).await;
    assert_eq!(get(gateway.main(), "/?a=1,2,3").await.status, 200);

    get(gateway.main(), &format!("/?a={}", "1,".repeat(3000)))
        .await
        .refuses(403, "E4038");
}

#[tokio::test]
async fn a_condition_of_the_defaults_holds_beside_a_routes_own_and_for_hits_of_the_cache() {
    let origin = Origin::ok().await;
    let route = in_front_of(
        &origin.url(),
        "require = \"method == 'GET'\"\ncache = { ttl = \"1h\" }",
    );
    let gateway = Gateway::start(&(recipe("rules.md", "x-middleware") + &route)).await;
    assert_eq!(get(gateway.main(), "/").await.status, 200);

    for sent in [
        "x-middleware-subrequest:",
        "X-Middleware-Subrequest: a",
        "user-agent: SQLmap/1",
    ]
    .map(|it| request("GET /", &[it], ""))
    {
        ask(gateway.main(), sent).await.refuses(403, "E4038");
    }

    ask(gateway.main(), request("DELETE /", &[], ""))
        .await
        .refuses(403, "E4038");
}

#[tokio::test(start_paused = true)]
async fn a_limit_counts_only_the_requests_that_meet_its_condition_or_make_it_fail() {
    let origin = Origin::ok().await;
    let limits = recipe("rules.md", "[limit.exports]")
        .replace("10/h", "1/h")
        .replace("100/s", "3/h");
    let gateway = Gateway::start(
        &[
            BEHIND_PROXY,
            &limits,
            &in_front_of(&origin.url(), "limit = [\"exports\", \"outside\"]"),
        ]
        .concat(),
    )
    .await;

    let statuses = async |from: &str, queries: &[&str]| {
        let mut all = Vec::new();
        for query in queries {
            all.push(
                ask(
                    gateway.main(),
                    request(
                        &format!("GET /?{query}"),
                        &[&format!("x-forwarded-for: {from}")],
                        "",
                    ),
                )
                .await
                .status,
            );
        }

        all
    };

    assert_eq!(statuses("10.1.2.3", &[""; 5]).await, [200; 5]);
    assert_eq!(
        statuses(
            "10.1.2.3",
            &[
                "format=csv",
                "format=csv",
                "format=json",
                "format=json&format=csv"
            ]
        )
        .await,
        [200, 429, 200, 429]
    );

    for outside in ["10.2.2.3", "2001:db8::1"] {
        assert_eq!(statuses(outside, &[""; 4]).await, [200, 200, 200, 429]);
    }
}

#[tokio::test]
async fn a_computed_value_replaces_what_the_caller_sent_also_if_it_fails() {
    let origin = Origin::ok().await;
    let others = in_front_of(
        &origin.url(),
        r#"request = { set = { x-next = { expr = "int(query.n) + 1" }, x-text = { expr = "query.n" } }, query.set = { m = { expr = "query.n" } } }
           response.set = { x-odd = { expr = "int(query.n) % 2 == 1" } }"#,
    );

    let gateway =
        Gateway::start(&[shop(&origin), recipe("rules.md", "x-shard"), others].concat()).await;
    let send = async |target: &str| {
        let answer = ask(
            gateway.main(),
            request(
                &format!("GET {target}"),
                &["x-shard: own", "x-next: own"],
                "",
            ),
        )
        .await;
        (origin.last(), answer)
    };

    assert_eq!(send("/shops/eu-7/a").await.0.fields.all("x-shard"), ["eu"]);
    let (heard, answer) = send("/?n=7").await;
    assert_eq!(
        (
            &*heard.target,
            heard.fields.get("x-next"),
            answer.fields.get("x-odd")
        ),
        ("/?n=7&m=7", Some("8"), Some("true"))
    );

    let (heard, answer) = send("/?n=a%0D%0Ab%26c").await;
    assert_eq!(
        (
            heard.fields.get("x-next"),
            heard.fields.get("x-text"),
            answer.fields.get("x-odd")
        ),
        (None, None, None)
    );
    assert!(
        heard.target.ends_with("&m=a%0D%0Ab%26c"),
        "{}",
        heard.target
    );
}
