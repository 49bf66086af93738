//! Whose fault an issuer's error is, and how often the issuer is asked.

use super::oauth::{Issuer, with_token};
use serde_json::{Value, json};
use shoal_tests::{
    Origin,
    cluster::{Cluster, Node},
    gateway::{read, whole},
    setups::together::{node, route},
    tokens::now,
};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::sleep;

/// The status line, further header lines, and the body of a token endpoint's next answers.
type Refusal = Option<(&'static str, &'static str, Value)>;

/// A node whose service `up` exchanges the tokens of `issuer` at `tokens`.
struct Exchanging {
    issuer: Issuer,
    tokens: Origin,
    refusal: Arc<Mutex<Refusal>>,
    node: Node,
    _cluster: Cluster,
}

impl Exchanging {
    async fn start(endpoint: &Origin, token_path: &str, routes: &str) -> Self {
        let issuer = Issuer::start().await;
        let refusal = Arc::new(Mutex::new(Refusal::None));
        let scripted = refusal.clone();
        let tokens = Origin::start(move |exchange| {
            let refusal = scripted.lock().expect("a lock").clone();
            Box::pin(async move {
                exchange.body().await?;
                sleep(Duration::from_millis(300)).await;
                let granted = ("200 OK", "", json!({ "access_token": "exchanged" }));
                let (status, fields, body) = refusal.unwrap_or(granted);
                exchange.answer(status, fields, body.to_string()).await
            })
        })
        .await;

        let service = format!(
            "[service.up]\nendpoints = ['{}']\n[service.up.credentials]\ntype = 'exchange'\n\
             from = 'a'\ntoken_url = '{}{token_path}'\n{}",
            endpoint.url(),
            tokens.url(),
            issuer.client()
        );
        let all = route("/", "auth = 'a'\nservice = 'up'") + routes;
        let (node, _cluster) = node(&(issuer.provider("a", "") + &service + &all)).await;
        Self {
            issuer,
            tokens,
            refusal,
            node,
            _cluster,
        }
    }

    fn refuse(&self, refusal: Refusal) {
        *self.refusal.lock().expect("a lock") = refusal;
    }

    async fn status(&self, token: &str, members: Value) -> u16 {
        self.issuer.grant(token, members);
        with_token(&self.node, "GET /", token).await.status
    }

    async fn has_problem(&self) -> bool {
        let problems = self.node.get("/v1/problems").await;
        problems.text().contains("credentials_failing")
    }
}

#[tokio::test(start_paused = true)]
async fn only_errors_of_the_settings_and_outages_are_problems() {
    let origin = Origin::ok().await;
    let rig = Exchanging::start(&origin, "/token", "").await;
    let not_enabled = "Standard token exchange is not enabled for the requested client";
    let errors = [
        ("400 No", json!({ "error": "invalid_grant" }), 403),
        (
            "400 No",
            json!({ "error": "unauthorized_client", "error_codes": [7000114] }),
            403,
        ),
        (
            "400 No",
            json!({ "error": "invalid_request", "error_description": not_enabled }),
            503,
        ),
        ("401 No", json!({ "error": "invalid_client" }), 503),
        ("502 Down", Value::Null, 503),
    ];

    for (number, (status, body, expected)) in errors.into_iter().enumerate() {
        rig.refuse(Some((status, "", body.clone())));
        let seen = rig.status(&format!("t{number}"), json!({})).await;
        assert_eq!(
            (seen, rig.has_problem().await),
            (expected, expected == 503),
            "{body}"
        );
    }

    rig.refuse(None);
    assert_eq!(
        (rig.status("good", json!({})).await, rig.has_problem().await),
        (200, false)
    );

    rig.refuse(Some(("400 No", "", json!({ "error": "invalid_request" }))));
    assert_eq!(rig.status("old", json!({ "exp": now() - 5 })).await, 401);
    for number in 1..=5 {
        assert_eq!(rig.status(&format!("u{number}"), json!({})).await, 403);
        assert_eq!(rig.has_problem().await, number == 5);
    }
}

#[tokio::test(start_paused = true)]
async fn an_issuer_is_not_asked_before_its_retry_after_and_keeps_its_connection() {
    let origin = Origin::ok().await;
    let rig = Exchanging::start(&origin, "/token", "").await;
    rig.refuse(Some(("429 Busy", "retry-after: 10\r\n", Value::Null)));
    for token in ["ann", "bob", "cy"] {
        assert_eq!(rig.status(token, json!({})).await, 503);
    }
    assert_eq!(rig.tokens.count(), 1);

    rig.refuse(None);
    sleep(Duration::from_secs(10)).await;
    assert_eq!(rig.status("dan", json!({})).await, 200);
    assert_eq!(
        [rig.tokens.connections(), rig.issuer.server.connections()],
        [1, 1]
    );
}

#[tokio::test(start_paused = true)]
async fn a_token_that_the_endpoint_refuses_is_replaced_but_not_for_each_request() {
    let origin = Origin::saying("401 No", "").await;
    let rig = Exchanging::start(&origin, "/token", "").await;
    for exchanges in [1, 2, 2, 2] {
        assert_eq!(rig.status("ann", json!({})).await, 401);
        assert_eq!(rig.tokens.count(), exchanges);
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_deadline_fails_only_its_own_request() {
    let origin = Origin::ok().await;
    let hasty = route(
        "/hasty",
        "auth = 'a'\nservice = 'up'\ndeadlines.total = '200ms'",
    );
    let rig = Exchanging::start(&origin, "/token", &hasty).await;
    rig.issuer.grant("ann", json!({}));

    let later = async {
        sleep(Duration::from_millis(50)).await;
        with_token(&rig.node, "GET /", "ann").await
    };
    let (hasty, patient) = tokio::join!(with_token(&rig.node, "GET /hasty", "ann"), later);
    assert_eq!(
        (hasty.status, patient.status, rig.tokens.count()),
        (503, 200, 1)
    );
}

#[tokio::test(start_paused = true)]
async fn a_route_cannot_admit_callers_without_a_token_to_exchange() {
    let issuer = Issuer::start().await;
    let file = format!(
        "{}[service.up]\nendpoints = ['http://127.0.0.1:1']\n[service.up.credentials]\n\
         type = 'exchange'\nfrom = 'a'\ntoken_url = 'http://127.0.0.1:2/token'\n{}",
        issuer.provider("a", ""),
        issuer.client()
    );

    for auth in [
        "{ optional = 'a' }",
        "{ any = 'a', except = ['127.0.0.0/8'] }",
    ] {
        let open = route("/", &format!("auth = {auth}\nservice = 'up'"));
        let problems = read(&whole(&(file.clone() + &open))).expect_err(auth);
        assert!(problems.contains("E2071"), "{problems}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_token_endpoint_follows_the_tenant_and_no_tenant_leaves_its_segment() {
    let origin = Origin::ok().await;
    let rig = Exchanging::start(&origin, "/{claim.tid}/token", "").await;
    assert_eq!(rig.status("ann", json!({ "tid": "t-1" })).await, 200);
    assert_eq!(rig.status("bob", json!({ "tid": "../other" })).await, 403);
    assert_eq!(rig.status("cy", json!({})).await, 403);
    assert_eq!(rig.tokens.request().target, "/t-1/token");
}

#[tokio::test(start_paused = true)]
async fn a_token_that_may_be_a_refresh_token_passes_only_if_the_file_rules_that_out() {
    for (setting, if_unclear) in [("", 401), ("access_tokens_only = true", 200)] {
        let issuer = Issuer::start().await;
        let provider = issuer
            .provider("a", &format!("audience_claim = 'client_id'\n{setting}"))
            .replace("'orders'", "'acme'");
        let (node, _cluster) = node(&(provider + &route("/", "respond.body = ''"))).await;

        for (token, members, status) in [
            ("plain", json!({}), 200),
            ("okta", json!({ "aud": null }), if_unclear),
            ("authentik", json!({ "token_type": null }), if_unclear),
            (
                "hydra",
                json!({ "aud": null, "token_use": "access_token" }),
                200,
            ),
            ("refresh", json!({ "token_use": "refresh_token" }), 401),
        ] {
            issuer.grant(token, members);
            let answer = with_token(&node, "GET /", token).await;
            assert_eq!(answer.status, status, "{token} {setting}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_response_that_varies_by_authorization_is_kept_for_its_subject_through_an_outage() {
    let fields = "vary: authorization\r\ncache-control: max-age=3600\r\n";
    let origin = Origin::start(move |it| Box::pin(it.answer("200 OK", fields, ""))).await;
    let cached = route("/cached", "auth = 'a'\nservice = 'up'\ncache.per = 'all'");
    let rig = Exchanging::start(&origin, "/token", &cached).await;
    for token in ["ann", "bob"] {
        rig.issuer.grant(token, json!({}));
        assert_eq!(
            with_token(&rig.node, "GET /cached", token).await.status,
            200
        );
    }
    assert_eq!(
        origin.last().fields.get("authorization"),
        Some("Bearer exchanged")
    );

    rig.refuse(Some(("502 Down", "", Value::Null)));
    sleep(Duration::from_secs(400)).await;
    let kept = with_token(&rig.node, "GET /cached", "ann").await;
    assert_eq!((kept.status, origin.count()), (200, 2), "{kept:?}");
}

#[tokio::test(start_paused = true)]
async fn a_shared_response_is_served_in_an_outage_only_to_tokens_that_the_issuer_has_accepted() {
    let fields = "cache-control: max-age=3600\r\n";
    let origin = Origin::start(move |it| Box::pin(it.answer("200 OK", fields, ""))).await;
    let cached = route("/cached", "auth = 'a'\nservice = 'up'\ncache.per = 'all'");
    let rig = Exchanging::start(&origin, "/token", &cached).await;
    let status = async |token| with_token(&rig.node, "GET /cached", token).await.status;
    for token in ["ann", "bob"] {
        rig.issuer.grant(token, json!({}));
    }
    assert_eq!(status("ann").await, 200);

    rig.refuse(Some(("502 Down", "", Value::Null)));
    sleep(Duration::from_secs(400)).await;
    for _ in 0..2 {
        assert_eq!([status("ann").await, status("bob").await], [200, 503]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_pause_of_one_tenant_holds_back_no_other() {
    let rig = Exchanging::start(&Origin::ok().await, "/{claim.tid}/token", "").await;
    rig.refuse(Some(("429 Slow down", "retry-after: 60\r\n", Value::Null)));
    assert_eq!(rig.status("ann", json!({ "tid": "busy" })).await, 503);

    rig.refuse(None);
    assert_eq!(rig.status("bob", json!({ "tid": "busy" })).await, 503);
    rig.status("cy", json!({ "tid": "calm" })).await;
    assert_eq!(rig.tokens.last().target, "/calm/token");
    assert_eq!(rig.tokens.count(), 2);
}
