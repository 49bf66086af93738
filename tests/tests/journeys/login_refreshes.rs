//! What the answer to a refresh does to a session.

use serde_json::{Value, json};
use shoal_tests::{
    Gateway,
    certificates::Authority,
    cluster::Cluster,
    scripted_issuer::{ScriptedIssuer, field},
    visitor::Visitor,
    wait::{eventually, look_for},
};
use std::time::Duration;

const ROUTES: &str = "[[route]]\nmatch = '/**'\nrespond = {}\n[[route]]\nmatch = '/admin'\n\
                      roles = 'admin'\nrespond = {}\n\
                      [[route]]\nmatch = '/sales'\nclaims.department = 'sales'\nrespond = {}\n";

/// Returns the status of the request that has caused it.
async fn after_next_refresh(visitor: &mut Visitor<'_>, issuer: &ScriptedIssuer) -> u16 {
    let before = issuer.forms().len();
    let mut status = 0;
    eventually("a refresh", async || {
        status = visitor.get("/").await.status;
        issuer.forms().len() > before
    })
    .await;
    status
}

#[tokio::test(start_paused = true)]
async fn a_refusal_in_any_form_ends_a_session_and_an_outage_or_a_refused_application_does_not() {
    let authority = Authority::new();
    let cluster = Cluster::new();
    let issuer = ScriptedIssuer::start(json!({})).await;
    let node = cluster
        .enrolled("a", "eu")
        .with(&(issuer.provider("") + ROUTES))
        .start()
        .await;

    let cases = [
        (
            "400 Bad Request",
            json!({ "error": "invalid_request" }),
            401,
        ),
        ("400 Bad Request", Value::Null, 401),
        ("403 Forbidden", json!({ "error": "invalid_grant" }), 401),
        ("429 Too Many Requests", Value::Null, 200),
        ("503 Service Unavailable", Value::Null, 200),
        ("408 Request Timeout", Value::Null, 200),
        (
            "401 Unauthorized",
            json!({ "error": "invalid_client" }),
            200,
        ),
    ];
    let mut visitors = vec![Visitor::new("ann", node.main(), &authority); cases.len() + 1];
    for visitor in &mut visitors {
        assert_eq!(issuer.sign_in(visitor, "/").await.status, 200);
    }

    for ((status, body, expected), visitor) in cases.into_iter().zip(&mut visitors) {
        issuer.script().refusal = Some((status, body));
        assert_eq!(
            after_next_refresh(visitor, &issuer).await,
            expected,
            "{status}"
        );

        if status.starts_with("408") {
            node.until_page("/v1/cluster/problems", |page| {
                page.to_string().contains("refreshes_failing")
            })
            .await;
        }
    }

    let is_listed = |page: &Value| page.to_string().contains("application_refused");
    assert!(
        node.until_page("/v1/cluster/problems", is_listed)
            .await
            .to_string()
            .contains("invalid_client")
    );

    issuer.script().refusal = None;
    assert_eq!(after_next_refresh(&mut visitors[7], &issuer).await, 200);
    node.until_page("/v1/cluster/problems", |page| !is_listed(page))
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_removed_role_goes_without_an_id_token_and_while_user_info_fails() {
    let authority = Authority::new();
    let issuer = ScriptedIssuer::start(json!({ "roles": ["admin"] })).await;
    issuer.script().user_info =
        Some(json!({ "sub": "ann", "roles": ["admin"], "department": "sales" }));

    let gateway = Gateway::start(&(issuer.provider("") + ROUTES)).await;
    let mut visitors = vec![Visitor::new("ann", gateway.main(), &authority); 2];
    for visitor in &mut visitors {
        assert_eq!(issuer.sign_in(visitor, "/admin").await.status, 200);
    }

    issuer.script().claims = json!({});
    let sources = [
        (
            json!({ "id_token": null }),
            Some(json!({ "sub": "ann", "department": "sales" })),
        ),
        (json!({}), None),
    ];
    for ((tokens, user_info), visitor) in sources.into_iter().zip(&mut visitors) {
        issuer.script().tokens = tokens;
        issuer.script().user_info = user_info;
        assert_eq!(after_next_refresh(visitor, &issuer).await, 200);
        assert_eq!(
            [
                visitor.get("/admin").await.status,
                visitor.get("/sales").await.status
            ],
            [403, 200]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_refresh_that_takes_longer_than_any_other_request_to_the_issuer_loses_no_rotated_token() {
    let authority = Authority::new();
    let issuer = ScriptedIssuer::start(json!({})).await;
    let gateway = Gateway::start(&(issuer.provider("") + ROUTES)).await;
    let mut ann = Visitor::new("ann", gateway.main(), &authority);
    issuer.sign_in(&mut ann, "/").await;
    issuer.script().refresh_takes = Duration::from_secs(11);

    let has_refreshed_twice = async || {
        assert_eq!(ann.get("/").await.status, 200);
        if issuer.forms().len() == 2 {
            issuer.script().refresh_takes = Duration::ZERO;
        }
        (issuer.forms().len() >= 3).then_some(())
    };

    look_for(Duration::from_secs(60), has_refreshed_twice)
        .await
        .expect("two refreshes");
    let forms = issuer.forms();
    assert_ne!(
        field(&forms[1], "refresh_token"),
        field(&forms[2], "refresh_token")
    );
}
