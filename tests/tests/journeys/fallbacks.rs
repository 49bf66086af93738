//! Failover to other services, and operations that a body names.

use shoal_tests::{
    Answer, Gateway, Origin, ask,
    clock::takes_ms,
    gateway::{TOKEN, read},
    in_front_of, request,
    setups::fallbacks::answering,
    wait::until,
};

async fn post(gateway: &Gateway, fields: &[&str], body: &str) -> Answer {
    let length = format!("content-length: {}", body.len());
    ask(
        gateway.main(),
        request("POST /chat", &[fields, &[&length]].concat(), body),
    )
    .await
}

const JSON: &str = "content-type: application/json";

fn with_second(first: &str, second: &Origin, route: &str) -> String {
    format!(
        "[service.second]\nendpoints = ['{}']\n{}",
        second.url(),
        in_front_of(first, route)
    )
}

#[tokio::test(start_paused = true)]
async fn only_a_listed_status_goes_on_with_its_whole_body_and_takes_its_limit_once() {
    let body = "x".repeat(300_000);
    for (status, goes_on) in [
        ("429 Slow", true),
        ("500 Failed", true),
        ("529 Overloaded", true),
        ("400 Bad", false),
        ("401 Who", false),
    ] {
        let (first, second) = (answering(status, "").await, Origin::echo().await);
        let gateway = Gateway::start(&with_second(
            &first.url(),
            &second,
            "fallback = { service = 'second', statuses = [429, 500, 529] }\n\
             limit = '1/h per client_ip'",
        ))
        .await;

        let answer = post(&gateway, &[], &body).await;
        assert_eq!(
            (answer.status == 200, second.count()),
            (goes_on, usize::from(goes_on)),
            "{status}"
        );
        assert_eq!(
            answer.text().len(),
            if goes_on { body.len() } else { "first".len() }
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_that_may_have_been_carried_out_goes_on_only_where_the_fallback_says_so() {
    let listed = "{ service = 'second', statuses = [500, 502] }";
    let past_dead = "[{ service = 'dead', statuses = [500] }, 'second']\n\
                     [service.dead]\nendpoints = ['http://127.0.0.1:1']";
    for (failure, method, fallback, goes_on) in [
        ("500 Failed", "POST", "'second'", false),
        ("503 Busy", "PATCH", "'second'", false),
        ("broken", "POST", "'second'", false),
        ("429 Slow", "POST", "'second'", true),
        ("unreachable", "POST", "'second'", true),
        ("500 Failed", "PUT", "'second'", true),
        ("529 Overloaded", "GET", "'second'", true),
        ("broken", "GET", "'second'", true),
        ("404 Missing", "GET", "'second'", false),
        ("500 Failed", "POST", listed, true),
        ("broken", "POST", listed, true),
        ("503 Busy", "POST", "'second'\nread_only_post = true", true),
        ("500 Failed", "POST", past_dead, false),
        ("500 Failed", "PUT", past_dead, true),
    ] {
        let first = match failure {
            "broken" => {
                Origin::start(|exchange| {
                    exchange.hang_up();
                    Box::pin(exchange.say(""))
                })
                .await
            }
            status => answering(status, "").await,
        };
        let url = match failure {
            "unreachable" => "http://127.0.0.1:1".to_string(),
            _ => first.url(),
        };
        let second = Origin::ok().await;
        let text = with_second(&url, &second, &format!("fallback = {fallback}"));
        let gateway = Gateway::start(&text).await;

        let sent = request(&format!("{method} /pay"), &["content-length: 1"], "a");
        let answer = ask(gateway.main(), sent).await;
        assert_eq!(
            (answer.status == 200, second.count()),
            (goes_on, usize::from(goes_on)),
            "{failure} {method} {fallback}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_fallback_or_mirror_with_credentials_gets_no_key_of_the_caller() {
    let passing = "fallback.service = 'second'\n\
                   fallback.request.set.authorization = '{header.authorization}'";
    for (route, expected) in [
        ("fallback = 'second'", None),
        ("mirror = 'second'", None),
        (passing, Some("Bearer own")),
    ] {
        let (first, second) = (answering("429 Slow", "").await, Origin::ok().await);
        let text = format!(
            "[service.second]\nendpoints = ['{}']\n\
             credentials = {{ type = 'header', name = 'api-key', value.env = 'TOKEN' }}\n{}",
            second.url(),
            in_front_of(&first.url(), route)
        );
        let gateway = Gateway::start(&text).await;

        let keys = ["authorization: Bearer own", "x-api-key: own"];
        ask(gateway.main(), request("GET /chat", &keys, "")).await;
        until("the second service is asked", || second.count() == 1).await;

        let seen = second.last();
        assert_eq!(
            ["api-key", "x-api-key", "authorization"].map(|name| seen.fields.get(name)),
            [Some(TOKEN), None, expected],
            "{route}"
        );
    }
}

#[tokio::test]
async fn a_service_that_asks_for_a_pause_gets_it_and_the_last_one_is_always_asked() {
    let pausing = || answering("429 Slow", "retry-after: 3600\r\n");
    let (first, second) = (pausing().await, pausing().await);
    let gateway = Gateway::start(&with_second(&first.url(), &second, "fallback = 'second'")).await;
    for _ in 0..3 {
        assert_eq!(
            post(&gateway, &[], "a").await.fields.get("retry-after"),
            Some("3600")
        );
    }

    assert_eq!((first.count(), second.count()), (1, 3));
}

#[tokio::test(start_paused = true)]
async fn a_timeout_goes_on_only_where_the_fallback_asks_for_it() {
    for (fallback, status) in [
        ("'second'", 504),
        ("{ service = 'second', after_timeout = true }", 200),
    ] {
        let (first, second) = (
            Origin::start(|exchange| Box::pin(exchange.silence())).await,
            Origin::ok().await,
        );

        let text = format!(
            "[service.first]\nendpoints = ['{}']\ndeadlines.first_byte = '100ms'\n\
             [service.second]\nendpoints = ['{}']\n\
             [[route]]\nmatch = '/**'\nservice = 'first'\nfallback = {fallback}",
            first.url(),
            second.url()
        );
        assert_eq!(
            takes_ms(100, post(&Gateway::start(&text).await, &[], "a"))
                .await
                .status,
            status
        );
    }
}

#[tokio::test]
async fn a_body_that_could_name_another_operation_reaches_no_service() {
    let (first, second) = (Origin::ok().await, Origin::ok().await);
    let route = "operations_by = 'body:model'\n\
                 operations = { '*' = {}, large = { service = 'second', limit = '1/h per \
                 client_ip' } }";
    let gateway = Gateway::start(&with_second(&first.url(), &second, route)).await;
    let large = r#"{"model":"large"}"#;
    for (fields, body, code) in [
        (&[JSON][..], r#"{"model":"small","model":"large"}"#, "E4005"),
        (&[JSON], r#"{"Model":"large"}"#, "E4005"),
        (&[JSON], r#"{"model":"Large "}"#, "E4005"),
        (&[JSON], r#"[{"model":"large"}]"#, "E4005"),
        (&["content-type: text/plain"], large, "E4152"),
        (
            &["content-type: application/json; charset=utf-16"],
            large,
            "E4152",
        ),
        (&[JSON, "content-encoding: gzip"], large, "E4152"),
    ] {
        assert_eq!(
            post(&gateway, fields, body).await.json()["error"]["code"],
            code,
            "{fields:?} {body}"
        );
    }

    assert_eq!(first.count() + second.count(), 0);

    for (body, status) in [
        (large, 200),
        (large, 429),
        (r#"{"model":"invented"}"#, 200),
        ("{}", 200),
    ] {
        assert_eq!(post(&gateway, &[JSON], body).await.status, status, "{body}");
    }

    assert_eq!((first.count(), second.count()), (2, 1));
}

#[test]
fn what_cannot_work_or_would_pass_a_secret_on_is_refused_with_the_reason() {
    for (route, said) in [
        (
            "fallback = 'second'\nrequest.set.api-key = { env = 'TOKEN' }",
            "would receive the secret `api-key`",
        ),
        (
            "fallback = 'second'\nrequest.json.set.key = { env = 'TOKEN' }",
            "would receive the secret `key`",
        ),
        (
            "operations_by = 'body:model'\noperations.a.service = 'second'\n\
             request.set.x-key = { env = 'TOKEN' }",
            "would receive the secret `x-key`",
        ),
        (
            "operations_by = 'body:model'\noperations.a = {}\nrequest.json.rename.engine = 'model'",
            "lets callers overwrite that value",
        ),
        ("fallback = 'third'", "third"),
        (
            "fallback = 'second'\nmcp = true",
            "sessions cannot move to another service",
        ),
        ("mcp = true\ncache = true", "cache"),
        (
            "operations_by = 'model'\noperations.a = {}",
            "expected a top-level body field",
        ),
        ("operations_by = 'body:model'", "no operations are defined"),
        (
            "operations_by = 'body:model'\noperations = { a = {}, A = {} }",
            "duplicate operation name",
        ),
        (
            "operations_by = 'body:model'\noperations.a.auth = 'none'",
            "applies before the operation is read from the body",
        ),
    ] {
        let text = format!(
            "[service.second]\nendpoints = ['http://127.0.0.1:2']\n{}",
            in_front_of("http://127.0.0.1:1", route)
        );
        let error = read(&text)
            .err()
            .unwrap_or_else(|| panic!("{route} is accepted"));
        assert!(error.contains(said), "{route}: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_service_that_only_fails_its_probe_is_asked_once_its_fallback_has_failed() {
    let first = Origin::start(|exchange| {
        Box::pin(async move {
            let body = exchange.body().await?;
            let is_probe = exchange.request.target == "/healthz";
            exchange
                .answer(if is_probe { "404 Not Found" } else { "200 OK" }, "", body)
                .await
        })
    })
    .await;
    let second = Origin::saying("503 Busy", "second").await;
    let text = format!(
        "[service.first]\nendpoints = ['{}']\nhealth = {{ path = '/healthz', interval = '1s' }}\n\
         [service.second]\nendpoints = ['{}']\n\
         [[route]]\nmatch = '/**'\nservice = 'first'\n\
         fallback = {{ service = 'second', statuses = [503] }}\n",
        first.url(),
        second.url()
    );

    let gateway = Gateway::start(&text).await;
    until("failed probes", || first.count() > 5).await;
    assert_eq!(post(&gateway, &[], "order").await.text(), "order");
    assert_eq!(second.count(), 1);
}

#[tokio::test]
async fn a_model_is_described_to_those_who_may_use_it_and_a_path_may_name_it() {
    let origin = Origin::ok().await;
    let keys = "operations_by = 'body:model'\noperations = { small = {}, large = { deny = ['127.0.0.1'] } }";
    let gateway = Gateway::start(&in_front_of(&origin.url(), keys)).await;

    let described = shoal_tests::get(gateway.main(), "/v1/models/small").await;
    assert_eq!(described.json()["id"], "small");
    assert_eq!(
        shoal_tests::get(gateway.main(), "/v1/models/large")
            .await
            .status,
        404
    );

    for (path, body, status) in [
        ("/v1beta/models/small:generateContent", "{}", 200),
        (
            "/v1beta/models/small:embedContent",
            r#"{"model":"models/small"}"#,
            200,
        ),
        ("/v1beta/models/large:generateContent", "{}", 403),
        ("/model/large/invoke", r#"{"model":"small"}"#, 400),
        (
            "/engines/small/deployments/large/completions",
            r#"{"model":"small"}"#,
            400,
        ),
        (
            "/v1beta/models/large:generateContent",
            r#"{"model":"small"}"#,
            400,
        ),
        ("/v1/engines/large/completions", r#"{"model":"small"}"#, 400),
    ] {
        let length = format!("content-length: {}", body.len());
        let sent = request(&format!("POST {path}"), &[JSON, &length], body);
        assert_eq!(
            ask(gateway.main(), sent).await.status,
            status,
            "{path} {body}"
        );
    }
    assert_eq!(origin.count(), 2);
}
