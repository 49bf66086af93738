//! Routes to providers of language models: the cost of streams, refused keys, and the list of
//! models.

use serde_json::{Value, json};
use shoal_tests::{
    Origin,
    setups::{
        fallbacks::answering,
        together::{key, node, route, send, service, write},
    },
};

const TEXT: &str = "data: {\"choices\":[{\"delta\":{\"content\":\"Hi\"}}]}\n\n";
const USAGE: &str = "data: {\"choices\":[],\"usage\":{\"total_tokens\":800}}\n\n";
const DONE: &str = "data: [DONE]\n\n";

/// Reports usage only if it is asked. The model `strict` refuses that option, and `gone` refuses
/// all.
async fn provider() -> Origin {
    Origin::start(|exchange| {
        Box::pin(async move {
            let asked: Value = serde_json::from_slice(&exchange.body().await?).expect("JSON");
            let usage = if asked["stream_options"]["include_usage"] == true {
                USAGE
            } else {
                ""
            };

            match asked["model"].as_str() {
                Some("strict") if !usage.is_empty() => {
                    exchange
                        .answer("422 No", "", "a field is not permitted")
                        .await
                }
                Some("gone") => exchange.answer("400 No", "", "no such model").await,
                _ => {
                    exchange
                        .answer(
                            "200 OK",
                            "content-type: text/event-stream\r\n",
                            [TEXT, usage, DONE].concat(),
                        )
                        .await
                }
            }
        })
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn a_stream_costs_what_its_provider_reports_and_has_only_the_events_that_its_caller_has_asked_for()
 {
    for (body, text, attempts, next) in [
        (json!({ "stream": true }), [TEXT, DONE].concat(), 1, 429),
        (
            json!({ "stream": true, "stream_options": { "include_usage": true } }),
            [TEXT, USAGE, DONE].concat(),
            1,
            429,
        ),
        (
            json!({ "stream": true, "model": "strict" }),
            [TEXT, DONE].concat(),
            2,
            200,
        ),
        (
            json!({ "stream": true, "model": "gone" }),
            "no such model".into(),
            2,
            200,
        ),
    ] {
        let origin = provider().await;
        let (node, _cluster) = node(
            &(service(&origin)
                + &route(
                    "/**",
                    "service = 'up'\ncost.tokens = 'openai'\nlimit = '800/h per client_ip'",
                )),
        )
        .await;

        assert_eq!(
            send(&node, "POST /v1/chat/completions", &[], &body.to_string())
                .await
                .text(),
            text,
            "{body}"
        );
        assert_eq!(origin.count(), attempts, "{body}");
        assert_eq!(
            send(&node, "POST /v1/responses", &[], r#"{"stream":true}"#)
                .await
                .status,
            next,
            "{body}"
        );
        assert_eq!(origin.last().text().contains("stream_options"), next == 429);
    }
}

#[tokio::test(start_paused = true)]
async fn a_provider_that_refuses_the_key_or_fails_behind_its_fallback_is_a_problem() {
    for (answer, statuses, status, kind) in [
        ("401 No", "", 401, "credentials_refused"),
        (
            "402 No",
            "fallback.statuses = [402]",
            200,
            "credentials_refused",
        ),
        (
            "500 No",
            "fallback.statuses = [500]",
            200,
            "service_failing",
        ),
        ("500 No", "fallback.statuses = [402]", 500, "server_errors"),
    ] {
        let (first, spare) = (answering(answer, "").await, Origin::ok().await);
        let services = format!(
            "credentials = {{ type = 'bearer', token.env = 'TOKEN' }}\n[service.spare]\n\
             endpoints = ['{}']\n",
            spare.url()
        );

        let (node, _cluster) = node(
            &[
                service(&first),
                services,
                route(
                    "/**",
                    &format!("service = 'up'\nfallback.service = 'spare'\n{statuses}"),
                ),
            ]
            .concat(),
        )
        .await;

        for _ in 0..5 {
            assert_eq!(send(&node, "POST /", &[], "").await.status, status);
        }

        node.until_page("/v1/cluster/problems", |page| {
            page.to_string().contains(kind)
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_list_of_models_has_what_its_caller_may_use() {
    let origin = Origin::saying(
        "200 OK",
        r#"{"object":"list","data":[{"id":"large"},{"id":"other"}]}"#,
    )
    .await;

    for (others, scope, listed) in [
        ("", "none", "small"),
        ("", "large", "large small"),
        ("operations.'*' = {}", "none", "other small"),
        ("operations.'*'.scopes = ['all']", "large", "large small"),
    ] {
        let keys = format!(
            "service = 'up'\noperations_by = 'body:model'\noperations.large.scopes = ['large']\n\
             operations.small = {{}}\n{others}"
        );
        let (node, _cluster) =
            node(&(service(&origin) + "[auth.keys]\ntype = 'api_key'\n" + &route("/v1/**", &keys)))
                .await;
        let key = key(&node, json!({ "client": "acme", "scopes": [scope] })).await;
        let list = send(&node, "GET /v1/models", &[&key], "").await.json();

        let ids: Vec<_> = list["data"]
            .as_array()
            .expect("a list")
            .iter()
            .filter_map(|model| model["id"].as_str())
            .collect();
        assert_eq!(
            (
                &*ids.join(" "),
                send(&node, "GET /v1/models", &[], "").await.status
            ),
            (listed, 401)
        );
    }

    assert_eq!(origin.count(), 1);
}

#[tokio::test(start_paused = true)]
async fn other_data_at_the_path_of_the_list_stays_as_it_is() {
    let cars = r#"{"data":[{"id":1},{"name":"golf"}]}"#;
    let origin = Origin::saying("200 OK", cars).await;
    let keys =
        "service = 'up'\noperations_by = 'body:model'\noperations = { small = {}, '*' = {} }";
    let (node, _cluster) = node(&(service(&origin) + &route("/**", keys))).await;
    assert_eq!(send(&node, "GET /cars/models", &[], "").await.text(), cars);
}

#[tokio::test(start_paused = true)]
async fn a_preflight_does_not_lead_past_a_closed_list_of_operations() {
    let origin = Origin::ok().await;
    let keys = "service = 'up'\noperations_by = 'body:model'\noperations.small = {}";
    let routes =
        route("/plain", keys) + &route("/posted", &format!("{keys}\nrequest.method = 'POST'"));
    let (node, _cluster) = node(&(service(&origin) + &routes)).await;
    for (line, status) in [
        ("OPTIONS /plain?v=1", 200),
        ("OPTIONS /plain?m%6Fdel=large", 404),
        ("OPTIONS /plain?_method=POST", 404),
        ("OPTIONS /posted", 404),
    ] {
        let answer = send(
            &node,
            line,
            &[
                "origin: http://a.test",
                "access-control-request-method: POST",
            ],
            "",
        )
        .await;
        assert_eq!(answer.status, status, "{line}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_fallback_that_does_not_take_a_request_is_passed_over() {
    let folder = tempfile::tempdir().expect("a folder");
    let post = json!({
        "parameters": [
            { "name": "v", "in": "query", "required": true, "schema": { "type": "string" } },
        ],
        "responses": {},
    });

    let document = json!({
        "openapi": "3.0.3",
        "info": { "title": "a", "version": "1" },
        "paths": { "/a": { "post": post } },
    });
    write(folder.path(), "api.json", document.to_string());

    let openapi = format!("openapi = '{}/api.json'", folder.path().display());
    for (of_service, statuses) in [("", "[402]"), (&*openapi, "[429]")] {
        let (first, picky, last) = (
            answering("429 No", "retry-after: 30\r\n").await,
            Origin::ok().await,
            Origin::ok().await,
        );
        let others = format!(
            "[service.picky]\nendpoints = ['{}']\n{of_service}\n[service.last]\n\
             endpoints = ['{}']\n",
            picky.url(),
            last.url()
        );

        let keys = format!(
            "service = 'up'\n\
             fallback = [{{ service = 'picky', statuses = {statuses} }}, {{ service = 'last' }}]"
        );
        let (node, _cluster) = node(&[service(&first), others, route("/**", &keys)].concat()).await;

        // The later requests come during the pause.
        for line in ["POST /a", "POST /a", "POST /b"]
            .into_iter()
            .take(if of_service.is_empty() { 1 } else { 3 })
        {
            assert_eq!(
                send(&node, line, &[], "").await.status,
                200,
                "{line} {of_service}"
            );
        }

        assert_eq!([first.count(), picky.count()], [1, 0]);
    }
}
