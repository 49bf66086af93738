//! Which service gets a request, and what it gets. The system test of this name compares each way
//! to a service with a plain route.

use serde_json::json;
use shoal_tests::{
    Gateway, Origin, ask,
    cluster::Node,
    gateway::read,
    get,
    http2::H2Origin,
    ports::unused_address,
    request,
    setups::{
        fallbacks::answering,
        together::{node, route, send, service, write},
    },
};
use std::time::Duration;

/// The ways past the route's first service. `TO` stands for the keys that name the second, and its
/// edits.
const WAYS: [&str; 3] = [
    "fallback = { statuses = [500], TO }",
    "operations_by = 'body:model'\noperations.large = { TO }",
    "operations_by = 'body:model'\noperations.large = { fallback = { statuses = [500], TO } }",
];

fn configuration(first: &str, second: &str, route: &str) -> String {
    format!(
        "[service.first]\nendpoints = ['{first}']\n[service.second]\nendpoints = ['{second}']\n\
         [[route]]\nmatch = '/chat'\nservice = 'first'\n{route}\n"
    )
}

async fn post(gateway: &Gateway, field: &str, body: &str) -> u16 {
    let length = format!("content-length: {}", body.len());
    ask(
        gateway.main(),
        request(
            "POST /chat",
            &[field, "content-type: application/json", &length],
            body,
        ),
    )
    .await
    .status
}

#[tokio::test]
async fn what_a_later_edit_removes_or_replaces_does_not_reach_its_service() {
    let (first, second) = (answering("500 Failed", "").await, Origin::ok().await);
    for way in WAYS {
        for (sets, undoes, arrives) in [
            ("set.x-team", "remove = ['other']", true),
            ("set.api-key", "remove = ['api-key']", false),
            ("add.api-key", "set.api-key = 'own'", false),
            ("query.set.key", "query.remove = ['k*']", false),
            ("query.set.key", "query.set.key = 'own'", false),
        ] {
            let route = format!(
                "request.{sets} = 'of-first'\n{}",
                way.replace("TO", &format!("service = 'second', request.{undoes}"))
            );

            let gateway = Gateway::start(&configuration(&first.url(), &second.url(), &route)).await;
            assert_eq!(
                post(&gateway, "accept: */*", r#"{"model":"large"}"#).await,
                200,
                "{route}"
            );
            assert_eq!(
                format!("{:?}", second.last()).contains("of-first"),
                arrives,
                "{route}"
            );
        }
    }
}

#[test]
fn each_way_is_among_the_destinations_of_its_route() {
    for way in WAYS.into_iter().chain(["mirror = { TO }"]) {
        let text = configuration(
            "http://127.0.0.1:1",
            "http://127.0.0.1:2",
            &way.replace("TO", "service = 'second'"),
        );
        let gateway = read(&text).expect("it is valid");
        let names: Vec<_> = gateway
            .routes
            .iter()
            .flat_map(|route| route.destinations())
            .map(|it| it.name().as_str())
            .collect();
        assert_eq!(names, ["first", "second"], "{way}");
    }
}

#[tokio::test]
async fn an_mcp_server_gets_the_headers_of_its_protocol_whatever_the_route_keeps() {
    let server = Origin::ok().await;
    let gateway = Gateway::start(&configuration(
        &server.url(),
        &server.url(),
        "mcp = true\nrequest.keep = ['x-tenant']",
    ))
    .await;

    post(
        &gateway,
        "mcp-protocol-version: 2025-06-18",
        r#"{"jsonrpc":"2.0","id":1,"method":"ping"}"#,
    )
    .await;
    assert!(format!("{:?}", server.last()).contains("2025-06-18"));
}

const JSON: &str = "content-type: application/json";
const PING: &str = r#"{"jsonrpc":"2.0","id":1,"method":"ping"}"#;

fn named(name: &str, urls: &[String], keys: &str) -> String {
    format!("[service.{name}]\nendpoints = {urls:?}\n{keys}\n")
}

async fn drain(node: &Node, service: &str, origin: &Origin) {
    assert_eq!(
        node.post(
            &format!("/v1/upstreams/{service}/endpoints/{}/drain", origin.address),
            json!({ "force": true })
        )
        .await
        .status,
        200
    );
}

#[tokio::test(start_paused = true)]
async fn a_side_that_cannot_be_used_is_passed_over_and_the_other_keeps_its_share() {
    for (reason, keys) in [
        ("paused", ""),
        ("drained", ""),
        ("down", "health = { path = '/', interval = '1s' }"),
        ("unreachable", ""),
    ] {
        let first = if reason == "paused" {
            answering("429 Later", "retry-after: 60\r\n")
        } else {
            answering("503 No", "")
        }
        .await;

        let (side, spare) = (Origin::ok().await, Origin::ok().await);
        let url = if reason == "unreachable" {
            format!("http://{}", unused_address())
        } else {
            first.url()
        };

        let keys = [
            named("first", &[url], keys),
            named("side", &[side.url()], ""),
            named("spare", &[spare.url()], ""),
        ]
        .concat();

        let (node, _cluster) = node(
            &(keys
                + &route(
                    "/**",
                    "id = 'r'\nsplit = [{ service = 'first' }, { service = 'side' }]\n\
                     fallback = 'spare'",
                )),
        )
        .await;

        if reason == "drained" {
            drain(&node, "first", &first).await;
        }

        tokio::time::sleep(Duration::from_secs(10)).await;
        for _ in 0..100 {
            assert_eq!(
                send(&node, "POST /", &[], "a").await.status,
                200,
                "{reason}"
            );
        }

        assert_eq!(
            first
                .requests()
                .iter()
                .filter(|got| got.method == "POST")
                .count(),
            usize::from(reason == "paused"),
            "{reason}"
        );
        assert!(
            (20..=80).contains(&side.count()) && side.count() + spare.count() == 100,
            "{reason}: {}",
            side.count()
        );
        assert!(
            node.get("/metrics")
                .await
                .text()
                .contains(&format!("reason=\"{reason}\"")),
            "{reason}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn what_goes_to_a_fallback_is_neither_cached_nor_mirrored() {
    let (first, spare) = (
        answering("429 Later", "retry-after: 60\r\n").await,
        Origin::ok().await,
    );

    let keys = "service = 'up'\nfallback = 'spare'\ncache.ttl = '1h'\n\
                mirror = { service = 'spare', methods = ['POST'] }";
    let (node, _cluster) = node(
        &[
            service(&first),
            named("spare", &[spare.url()], ""),
            route("/**", keys),
        ]
        .concat(),
    )
    .await;

    for (line, status) in [("POST /", 200), ("POST /", 200), ("GET /", 429)] {
        assert_eq!(send(&node, line, &[], "").await.status, status);
    }

    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!((first.count(), spare.count()), (2, 2));
}

#[tokio::test(start_paused = true)]
async fn a_429_for_one_callers_own_key_moves_no_other_caller() {
    let (first, spare) = (
        answering("429 Later", "retry-after: 60\r\n").await,
        Origin::ok().await,
    );
    let gateway = Gateway::start(&configuration(
        &first.url(),
        &spare.url(),
        "fallback = 'second'",
    ))
    .await;

    for key in ["authorization: Bearer ann", "authorization: Bearer bob"] {
        assert_eq!(post(&gateway, key, "").await, 200);
    }
    assert_eq!(first.count(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_session_reaches_its_replica_while_that_fails_or_is_drained_and_no_other_when_it_is_dead()
{
    for balance in ["balance = 'round_robin'", "balance.cookie = 'c'"] {
        let mut replicas = vec![
            answering("500 No", "mcp-session-id: s\r\n").await,
            answering("500 No", "mcp-session-id: s\r\n").await,
        ];
        let urls: Vec<_> = replicas.iter().map(Origin::url).collect();
        let (node, _cluster) =
            node(&(named("up", &urls, balance) + &route("/mcp", "service = 'up'\nmcp = true")))
                .await;
        let begun = send(&node, "POST /mcp", &[JSON], PING).await;
        let session = format!(
            "mcp-session-id: {}",
            begun.fields.get("mcp-session-id").expect("a session")
        );

        let own = replicas.remove(usize::from(replicas[0].count() == 0));
        for number in 0..20 {
            if number == 10 {
                drain(&node, "up", &own).await;
            }
            assert_eq!(send(&node, "GET /mcp", &[&session], "").await.status, 500);
        }

        assert_eq!(
            (own.count(), own.last().fields.get("mcp-session-id")),
            (21, Some("s"))
        );

        drop(own);
        assert!(send(&node, "GET /mcp", &[&session], "").await.status >= 500);
        assert_eq!(replicas[0].count(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn explain_knows_of_a_session_that_is_gone_and_of_a_body_that_no_fallback_could_keep() {
    let origin = Origin::ok().await;
    let routes = route("/mcp", "service = 'up'\nmcp = true")
        + &route(
            "/files",
            "service = 'up'\nfallback = 'up'\ntransparent = true",
        );
    let (node, _cluster) = node(&(service(&origin) + &routes)).await;

    for (path, headers, status) in [
        ("mcp", json!({ "mcp-session-id": "1.a" }), 404),
        ("files", json!({ "content-length": "90000000" }), 413),
    ] {
        let said = node
            .post(
                "/v1/explain",
                json!({
                    "method": "POST",
                    "url": format!("http://a.test/{path}"),
                    "headers": headers,
                }),
            )
            .await
            .json();
        assert!(
            said["verdict"]["status"] == status && said["hint"].is_string() == (status == 413),
            "{said:#}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn no_other_spelling_leads_past_an_operation() {
    let (origin, folder) = (
        H2Origin::start().await,
        tempfile::tempdir().expect("a folder"),
    );
    let definitions = "syntax = 'proto3'; package shop; import 'google/api/annotations.proto';\n\
                       message Ask { string model_name = 1 [json_name = 'engine']; }\n\
                       service Models { rpc Run(Ask) returns (Ask) {\n\
                       option (google.api.http) = { post: '/run' body: '*' additional_bindings { \
                       post: '/by/{model_name}' body: '*' } }; } }";
    write(folder.path(), "shop.proto", definitions);

    let service = named(
        "up",
        &[format!("h2c://{}", origin.address)],
        &format!("grpc.proto = {:?}", folder.path().join("shop.proto")),
    );

    let guarded = "service = 'up'\noperations_by = 'body:model_name'\n\
                   operations = { '*' = {}, large.allow = ['10.0.0.9'] }";
    let routes = [
        route("/run", guarded),
        route("/by/**", guarded),
        route("/**", "service = 'up'\ntransparent = true"),
    ];
    let (node, _cluster) = node(&(service + &routes.concat())).await;

    for (target, body, status) in [
        ("/run", r#"{"model_name":"large"}"#, 403),
        ("/run", r#"{"modelName":"large"}"#, 400),
        ("/run", r#"{"engine":"large"}"#, 400),
        ("/run?model_name=large", "{}", 400),
        ("/run?engine=l%61rge", "{}", 400),
        ("/by/large", "{}", 400),
        ("/run/", "{}", 400),
        ("/run%2F", "{}", 400),
        ("/run/;a", "{}", 400),
        ("/by/small", r#"{"model_name":"small"}"#, 200),
    ] {
        assert_eq!(
            send(&node, &format!("POST {target}"), &[JSON], body)
                .await
                .status,
            status,
            "{target} {body}"
        );
    }

    assert_eq!(origin.requests().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_transparent_route_caches_by_other_spellings_of_headers_and_is_purged_by_those_of_paths()
{
    let origin = answering("200 OK", "vary: x-shop\r\n").await;
    let routes = route(
        "shop.test/**",
        "service = 'up'\ntransparent = true\ncache.ttl = '1h'",
    ) + &route("other.test/**", "service = 'up'\nheaders.x-shop = 'a'");
    let (node, _cluster) = node(&(service(&origin) + &routes)).await;
    send(&node, "GET /a//b", &["x_shop: other"], "").await;
    assert_eq!(origin.last().fields.get("x_shop"), Some("other"));
    assert_eq!(origin.take_faults(), ["an underscore in x_shop"]);

    for (is_purged, fetches) in [(false, 2), (false, 2), (true, 3)] {
        if is_purged {
            node.post(
                "/v1/cache/purge",
                json!({ "urls": ["http://shop.test/a//b"] }),
            )
            .await;
        }

        get(node.main(), "/a//b").await;
        assert_eq!(origin.count(), fetches);
    }
}
