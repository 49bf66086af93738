//! A body that a processor should see never passes unseen, and what was made for one caller reaches
//! no other.

use serde_json::json;
use shoal_tests::{
    Answer, Gateway, Origin, ask, get, request,
    setups::together::{key, node, route, send, service},
};
use std::{collections::BTreeSet, time::Duration};

fn cookie_of(answer: &Answer) -> Option<String> {
    answer
        .fields
        .get("set-cookie")
        .and_then(|cookie| cookie.split(';').next())
        .map(|pair| format!("cookie: {pair}"))
}

#[tokio::test(start_paused = true)]
async fn a_response_for_a_known_caller_is_private_unless_the_route_or_the_endpoint_calls_it_public()
{
    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            let said = exchange
                .request
                .fields
                .get("x-say")
                .map(|it| format!("cache-control: {it}\r\n"));
            exchange
                .answer("200 OK", &said.unwrap_or_default(), "page")
                .await
        })
    })
    .await;

    let routes = [
        ("/own", ""),
        ("/open", "auth = 'none'"),
        (
            "/shared",
            "response.set.cache-control = 'public, max-age=5'",
        ),
    ];
    let routes = routes.map(|(path, keys)| route(path, &format!("service = 'up'\n{keys}")));
    let (node, _cluster) = node(
        &[
            "[auth.keys]\ntype = 'api_key'\n",
            &service(&origin),
            &routes.concat(),
        ]
        .concat(),
    )
    .await;

    let key = key(&node, json!({ "client": "ann" })).await;
    for (path, field, expected) in [
        ("/own", "x-other: 1", "private"),
        ("/own", "x-say: max-age=60", "private, max-age=60"),
        ("/own", "x-say: public, max-age=60", "public, max-age=60"),
        ("/own", "x-say: no-store", "no-store"),
        ("/open", "x-say: max-age=60", "max-age=60"),
        ("/shared", "x-other: 1", "public, max-age=5"),
    ] {
        assert_eq!(
            send(&node, &format!("GET {path}"), &[&key, field], "")
                .await
                .fields
                .all("cache-control"),
            [expected],
            "{path} {field}"
        );
    }
}

#[tokio::test]
async fn another_list_of_kept_headers_empties_the_cache_of_its_route() {
    let origin = Origin::ok().await;
    let text = |kept: &str| {
        service(&origin)
            + &route(
                "/**",
                &format!("service = 'up'\ncache.ttl = '1h'\nrequest.keep = ['{kept}']"),
            )
    };

    let gateway = Gateway::start(&text("x-a")).await;
    for (kept, asked) in [("x-a", 1), ("x-a", 1), ("x-b", 2)] {
        gateway.reload(&text(kept)).await.expect("it is valid");
        assert_eq!(
            (get(gateway.main(), "/").await.status, origin.count()),
            (200, asked),
            "{kept}"
        );
    }
}

#[tokio::test]
async fn a_caller_keeps_its_endpoint_beside_a_cache_and_after_a_restart_with_more_endpoints() {
    let mut origins = Vec::new();
    for name in ["a", "b", "c", "d"] {
        origins.push(Origin::saying("200 OK", name).await);
    }

    let folder = tempfile::tempdir().expect("a folder");
    let text = |origins: &[Origin]| {
        let urls: Vec<_> = origins.iter().map(Origin::url).collect();
        let service = format!("[service.up]\nendpoints = {urls:?}\nbalance.cookie = 'at'\n");
        format!(
            "[node]\nstate_dir = {:?}\n{service}{}",
            folder.path(),
            route("/**", "service = 'up'\ncache = true")
        )
    };

    let (first_run, mut callers) = (Gateway::start(&text(&origins[..2])).await, Vec::new());
    for _ in 0..30 {
        let first = get(first_run.main(), "/").await;
        callers.push((cookie_of(&first).expect("a cookie"), first.text()));
    }

    assert_eq!(
        callers
            .iter()
            .map(|(_, name)| name)
            .collect::<BTreeSet<_>>()
            .len(),
        2
    );

    first_run.drain(Duration::ZERO, Duration::ZERO).await;
    drop(first_run);
    let gateway = Gateway::start(&text(&origins)).await;
    for (cookie, name) in &callers {
        assert_eq!(
            &ask(gateway.main(), request("GET /", &[cookie], ""))
                .await
                .text(),
            name
        );
    }
}
