//! Tests of the admin API, against real nodes.

mod access;
mod console;
mod test_node;

use self::test_node::TestNode;
use actors::runtime::inspect::{ActorInspection, ActorPath, ActorSlot};
use admin::{
    handlers::actors::inspected_actor,
    paths::{of_member::member_response, openapi},
    server::{api::with_common_headers, peers::handle_peer_request},
    *,
};
use bytes::Bytes;
use config::Secret;
use http::{HeaderValue, Request, Response, StatusCode, request::Parts};
use membership::member_api::{ClusterBackend as _, MemberApiReply, MemberApiRequest};
use serde_json::{Value, json};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// A slot without a running actor.
fn slot(id: &str, kind: &'static str) -> Arc<ActorSlot> {
    enum Nothing {}
    impl actors::runtime::mailbox::ActorMessage for Nothing {
        fn kind(&self) -> &'static str {
            match *self {}
        }
    }

    actors::runtime::mailbox::Mailbox::<Nothing>::new(ActorPath::from_text(id), kind)
        .slot()
        .clone()
}

trait AnswerAtOnce {
    /// Handles an admin request, and asserts that its handler responds without asynchronous work.
    fn answer(
        &self,
        head: &Parts,
        body: &AdminBody,
        node: &TestNode,
        now: Instant,
    ) -> Response<Bytes>;
}

impl AnswerAtOnce for AdminApi {
    fn answer(
        &self,
        head: &Parts,
        body: &AdminBody,
        node: &TestNode,
        now: Instant,
    ) -> Response<Bytes> {
        let _runtime = node.runtime.enter();
        let response = self.handle(head, body, node.state(), now, "req-1");
        assert!(
            response.deferred.is_none(),
            "{} {} waits for something",
            head.method,
            head.uri
        );

        with_common_headers(response.immediate, head, "req-1")
    }
}

fn admin() -> AdminApi {
    AdminApi::new(AccessPolicy {
        token: Secret::new("right"),
        tokens: Vec::new(),
        operators: Vec::new(),
        is_metrics_public: false,
        hosts: AdminHosts {
            bound: ([127, 0, 0, 1], 9901).into(),
            names: Vec::new(),
            tls: false,
        },
    })
}

fn request(method: &str, target: &str, headers: &[(&str, &str)]) -> Parts {
    let mut request = Request::builder()
        .method(method)
        .uri(target)
        .header("host", "localhost:9901");

    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    request.body(()).expect("a request").into_parts().0
}

fn ask(
    node: &TestNode,
    admin: &AdminApi,
    method: &str,
    target: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Response<Bytes> {
    admin.answer(
        &request(method, target, headers),
        &AdminBody::Whole(body.to_owned().into()),
        node,
        node.now(),
    )
}

const TOKEN: (&str, &str) = ("authorization", "Bearer right");
const JSON: (&str, &str) = ("content-type", "application/json");

/// Sends a request with the token and checks the response.
#[track_caller]
fn check(node: &TestNode, method: &str, target: &str, status: u16, body: &str) {
    let response = ask(
        node,
        &admin(),
        method,
        target,
        &[TOKEN, JSON],
        "{\"method\":\"GET\",\"url\":\"http://shop.test/v1\"}",
    );
    assert_eq!(response.status(), status, "{method} {target}");

    let text = String::from_utf8_lossy(response.body());
    assert!(text.contains(body), "{method} {target}: {text}");
    assert_eq!(response.headers()["cache-control"], "no-store");
    assert_eq!(response.headers()["x-request-id"], "req-1");

    if status >= 400 {
        let problem: Value = serde_json::from_slice(response.body()).expect("JSON");
        assert_eq!(
            (&problem["status"], &problem["request_id"]),
            (&json!(status), &json!("req-1"))
        );
        assert_eq!(
            response.headers()["content-type"],
            "application/problem+json"
        );
    }
}

fn revision(node: &TestNode) -> String {
    node.node().snapshot.load().gateway.revision.0.to_string()
}

#[test]
fn pages_return_their_content() {
    let node = TestNode::start();
    check(
        &node,
        "GET",
        "/metrics",
        200,
        &format!(
            "shoal_config_info{{version=\"{}\",hash=\"{}\"}} 1\n",
            env!("CARGO_PKG_VERSION"),
            revision(&node)
        ),
    );
    check(&node, "GET", "/livez", 200, "ok\n");
    check(&node, "GET", "/routes/a", 200, "\"id\":\"a\"");
    check(&node, "GET", "/v1/routes/b%2Dc", 200, "\"id\":\"b-c\"");
    check(
        &node,
        "GET",
        "/v1/routes/b%2F%7Bc%7D",
        404,
        "unknown route `b/{c}`",
    );
    check(
        &node,
        "GET",
        "/v1/config",
        200,
        &format!("\"revision\":\"{}\"", revision(&node)),
    );
    check(&node, "GET", "/v1/upstreams", 200, "\"service\":\"shop\"");
    check(
        &node,
        "POST",
        "/v1/explain",
        200,
        "\"verdict\":{\"kind\":\"redirect\",\"location\":\"http://shop.test/v2\",\"status\":302}",
    );
}

#[test]
fn the_openapi_document_lists_exactly_the_allowed_methods() {
    let node = TestNode::start();
    let _runtime = node.runtime.enter();
    let described = openapi::document();
    for (page, operations) in described["paths"].as_object().expect("pages") {
        for method in ["GET", "POST", "PATCH", "DELETE"] {
            let target = page
                .replace("{name}", "a")
                .replace("{page}", "config")
                .replace(['{', '}'], "");
            let response = admin().handle(
                &request(method, &target, &[TOKEN]),
                &AdminBody::Whole(Bytes::new()),
                node.state(),
                node.now(),
                "req-1",
            );

            // Replies that need another member or an actor count as allowed.
            let refused = response.immediate.status() == 405;
            assert_eq!(
                refused,
                operations.get(method.to_lowercase()).is_none(),
                "{method} {page}"
            );
        }
    }
}

#[test]
fn errors_have_a_status_and_a_detail() {
    let node = TestNode::start();
    check(
        &node,
        "GET",
        "/routes/x%22",
        404,
        "\"detail\":\"unknown route `x\\\"`; /v1/routes lists all routes\"",
    );
    check(&node, "GET", "/routes/%ff", 400, "E9007");
    check(&node, "GET", "/v1/secrets", 404, "API path not found");
    check(
        &node,
        "GET",
        "/v1/routes?limit=x",
        400,
        "`limit` must be an integer between 1 and 500",
    );
    check(
        &node,
        "GET",
        "/v1/config?dry=1",
        400,
        "unknown query parameter `dry`",
    );
}

#[test]
fn a_wrong_method_gets_the_allowed_ones() {
    let node = TestNode::start();
    for (method, target, allowed) in [
        ("POST", "/metrics", "GET, HEAD"),
        ("PATCH", "/routes/a", "GET, HEAD, PUT, DELETE"),
        ("OPTIONS", "/v1/config", "GET, HEAD"),
        ("GET", "/v1/explain", "POST"),
        ("POST", "/livez", "GET, HEAD"),
    ] {
        let response = ask(&node, &admin(), method, target, &[TOKEN], "");
        assert_eq!(
            (response.status(), &response.headers()["allow"]),
            (
                StatusCode::METHOD_NOT_ALLOWED,
                &HeaderValue::from_static(allowed)
            )
        );
    }
}

#[test]
fn head_returns_the_length_without_a_body() {
    let node = TestNode::start();
    for target in [
        "/metrics",
        "/livez",
        "/routes/a",
        "/v1/routes",
        "/v1/config",
        "/v1/upstreams",
        "/v1/secrets",
    ] {
        let get = ask(&node, &admin(), "GET", target, &[TOKEN], "");
        let head = ask(&node, &admin(), "HEAD", target, &[TOKEN], "");
        assert_eq!((head.status(), head.body().len()), (get.status(), 0));
        assert_eq!(
            head.headers()["content-length"],
            get.body().len().to_string().as_str()
        );
        assert_eq!(head.headers().get("etag"), get.headers().get("etag"));
    }
}

#[test]
fn a_matching_etag_gets_304() {
    let node = TestNode::start();
    for target in ["/routes/a", "/v1/routes", "/v1/config", "/v1/upstreams"] {
        let tag = ask(&node, &admin(), "GET", target, &[TOKEN], "").headers()["etag"]
            .to_str()
            .expect("ASCII")
            .to_owned();

        let again = ask(
            &node,
            &admin(),
            "GET",
            target,
            &[TOKEN, ("if-none-match", &tag)],
            "",
        );
        assert_eq!(
            (again.status(), again.body().len()),
            (StatusCode::NOT_MODIFIED, 0)
        );
        assert_eq!(again.headers()["etag"], tag);
    }
}

#[test]
fn pages_of_a_list_follow_each_other() {
    let node = TestNode::start();
    let mut target = "/v1/routes?limit=2".to_owned();
    let mut seen = Vec::new();
    loop {
        let response = ask(&node, &admin(), "GET", &target, &[TOKEN], "");
        let list: Value = serde_json::from_slice(response.body()).expect("JSON");
        seen.push(
            list["items"]
                .as_array()
                .expect("a list")
                .iter()
                .map(|item| item["id"].clone())
                .collect::<Vec<_>>(),
        );

        let Some(cursor) = list["next"].as_str() else {
            assert!(!response.headers().contains_key("link"));
            break;
        };

        target = format!("/v1/routes?limit=2&cursor={cursor}");
        assert_eq!(
            response.headers()["link"],
            format!("<{target}>; rel=\"next\"")
        );
    }

    assert_eq!(seen, [vec!["a", "b-c"], vec!["d"]]);
}

/// The ids of the actors on a page.
fn ids(node: &TestNode, target: &str) -> Vec<String> {
    let response = ask(node, &admin(), "GET", target, &[TOKEN], "");
    let list: Value = serde_json::from_slice(response.body()).expect("JSON");
    list["items"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|item| item["id"].as_str().expect("an id").to_owned())
        .collect()
}

#[test]
fn actors_are_filtered_by_ancestor_depth_and_kind() {
    let node = TestNode::start();
    let ids = |target: &str| ids(&node, target);

    let statuses = node.node().supervision.statuses();
    let all: Vec<String> = statuses
        .iter()
        .map(|status| status.id.to_string())
        .collect();
    assert_eq!(ids("/v1/actors?limit=500"), all);

    let mut top = all.clone();
    top.retain(|id| id.matches('/').count() <= 1);
    assert!(top.len() > 2 && top.len() < all.len(), "{all:?}");
    assert_eq!(ids("/v1/actors?depth=1"), top);

    let shop = [
        "root/services/shop",
        "root/services/shop/pool:10.1.0.1:1",
        "root/services/shop/pool:10.1.0.3:1",
        "root/services/shop/pool:[fd00::1]:1",
        "root/services/shop/service",
    ];
    assert_eq!(ids("/v1/actors?under=root%2Fservices%2Fshop"), shop);
    assert_eq!(
        ids("/v1/actors?under=root%2Fservices%2Fshop&depth=0"),
        shop[..1]
    );
    assert_eq!(ids("/v1/actors?kind=pool"), shop[1..4]);
    assert_eq!(ids("/v1/actors?kind=actor"), Vec::<String>::new());
    assert_eq!(
        ids("/v1/actors?under=services%2Fshop"),
        shop,
        "the root may be left out"
    );

    check(&node, "GET", "/v1/actors?under=root%2Fc", 404, "E9017");

    let all_but_last = format!("/v1/actors?depth=1&limit={}&under=root", top.len() - 1);
    let first = ask(&node, &admin(), "GET", &all_but_last, &[TOKEN], "");
    let link = first.headers()["link"].to_str().expect("ASCII").to_owned();
    let next = link
        .strip_prefix('<')
        .and_then(|link| link.split('>').next())
        .expect("a link");
    assert_eq!(ids(next), top[top.len() - 1..]);
}

#[test]
fn an_actor_is_shown_with_its_state() {
    let node = TestNode::start();
    let _runtime = node.runtime.enter();
    let head = request(
        "GET",
        "/v1/actors/root%2Fservices%2Fshop%2Fpool:10.1.0.1:1",
        &[TOKEN],
    );
    let admin = admin();
    let now = node.now();
    assert!(
        admin
            .handle(
                &head,
                &AdminBody::Whole(Bytes::new()),
                node.state(),
                now,
                "req-1"
            )
            .deferred
            .is_some(),
        "the actor is asked"
    );

    let shown = |state| {
        json!(inspected_actor(
            &slot("root/a/pool:x:80", "pool"),
            &state,
            now
        ))
    };

    let fresh = shown(ActorInspection::Fresh(Arc::new(json!({ "idle": 3 }))));
    assert_eq!(
        (&fresh["id"], &fresh["kind"], &fresh["inside"]["idle"]),
        (&json!("root/a/pool:x:80"), &json!("pool"), &json!(3))
    );

    let stale = shown(ActorInspection::Stale(Some((
        now,
        Arc::new(json!({ "idle": 2 })),
    ))));
    assert_eq!(
        (&stale["inside"], &stale["told_last"]["inside"]["idle"]),
        (&Value::Null, &json!(2))
    );
}

#[test]
fn removed_actors_differ_from_unknown_ones() {
    let node = TestNode::start();
    node.add_removed_actor();

    check(&node, "GET", "/v1/actors/root%2Fc", 404, "E9017");
    check(&node, "GET", "/v1/actors/root%2Fc/history", 404, "E9017");
    check(&node, "GET", "/v1/actors/root%2Fgone", 410, "E9018");
    check(&node, "GET", "/v1/actors/root%2Fgone/history", 410, "E9018");
    check(
        &node,
        "GET",
        "/v1/actors/root%2Fservices/history",
        200,
        "\"lives\":[{",
    );
    check(
        &node,
        "GET",
        "/v1/actors/services/history",
        200,
        "\"id\":\"root/services\"",
    );
}

#[test]
fn a_drill_needs_permission_and_a_running_actor() {
    let node = TestNode::with_settings("drills.allow = true");
    node.add_stopped_actors();
    node.add_removed_actor();

    let drill = |body: &str| {
        let response = ask(&node, &admin(), "POST", "/v1/drills", &[TOKEN, JSON], body);
        (
            response.status().as_u16(),
            String::from_utf8_lossy(response.body()).into_owned(),
        )
    };

    let check = |body: &str, status: u16, code: &str| {
        let (answered, said) = drill(body);
        assert!(answered == status && said.contains(code), "{body}: {said}");
    };

    check(
        "{\"actor\":\"root/a\",\"do\":\"kill\"}",
        409,
        "wait until it is running again",
    );
    check(
        "{\"actor\":\"a/b\",\"do\":\"kill\"}",
        409,
        "`root/a/b` is stopped because its supervisor `root/a` is backing off and will restart in \
         1 s; wait until the supervisor is running",
    );
    check("{\"actor\":\"root/a/b\",\"do\":\"kill\"}", 409, "E9019");
    check("{\"actor\":\"root/c\",\"do\":\"kill\"}", 404, "E9017");
    check("{\"actor\":\"root/gone\",\"do\":\"kill\"}", 410, "E9018");
    check("{\"actor\":\"root/a/b\"}", 422, "E9015");

    let forbids = TestNode::start();
    let head = request("POST", "/v1/drills", &[TOKEN, JSON]);
    let refused = admin().answer(&head, &AdminBody::Whole("{}".into()), &forbids, node.now());
    assert_eq!(refused.status(), 403);
    assert!(String::from_utf8_lossy(refused.body()).contains("[drills] allow = true"));
}

#[test]
fn members_are_listed_and_looked_up() {
    let node = TestNode::in_cluster();
    check(&node, "GET", "/v1/members", 200, "\"name\":\"c\"");
    let _runtime = node.runtime.enter();
    let cluster = node.node().cluster_node.as_ref().expect("a cluster");
    let members = cluster.members(node.now());
    check(
        &node,
        "GET",
        "/v1/members?limit=2",
        200,
        &json!({ "items": members[..2], "next": "62" }).to_string(),
    );

    check(
        &node,
        "GET",
        "/v1/members?limit=2&cursor=62",
        200,
        &json!({ "items": members[2..], "next": null }).to_string(),
    );
    check(&node, "GET", "/v1/members/b", 200, "\"name\":\"b\"");
    check(&node, "GET", "/v1/members/d", 404, "E9031");
    check(&node, "GET", "/v1/sees", 200, "\"b\":\"alive\"");
    check(&node, "GET", "/v1/members/a/views", 404, "E9008");
    check(
        &node,
        "GET",
        "/v1/members/a/config",
        200,
        &format!("\"revision\":\"{}\"", revision(&node)),
    );
    check(&node, "GET", "/v1/members/a/secrets", 404, "E9008");
    check(&node, "GET", "/v1/members/a/members/b", 404, "E9008");
    check(&node, "POST", "/v1/members/b/drills", 405, "E9010");
}

#[test]
fn pages_of_other_members_are_fetched_and_failures_name_the_member() {
    let node = TestNode::in_cluster();
    let _runtime = node.runtime.enter();
    let head = request("GET", "/v1/members/c/actors?limit=2", &[TOKEN]);
    assert!(
        admin()
            .handle(
                &head,
                &AdminBody::Whole(Bytes::new()),
                node.state(),
                node.now(),
                "req-1"
            )
            .deferred
            .is_some(),
        "only c knows its actors"
    );

    let asked = MemberApiRequest {
        member: "c".into(),
        path: "/v1/actors".into(),
        query: "limit=2".into(),
    };

    let reply = MemberApiReply::Unreachable {
        why: "no link leads there".into(),
        gone: Some(Duration::from_secs(12)),
    };
    let response = member_response(&asked, reply).unwrap_or_else(|error| error.response("req-1"));
    assert_eq!(response.status(), 504);
    assert!(
        String::from_utf8_lossy(response.body())
            .contains("`c` did not respond: no link leads there; last seen 12 s ago")
    );

    let reply = MemberApiReply::Response {
        status: 404,
        content_type: "application/problem+json".into(),
        body: "{}".into(),
    };
    let response = member_response(&asked, reply).unwrap_or_else(|error| error.response("req-1"));
    assert_eq!(
        (
            response.status().as_u16(),
            &response.headers()["content-type"]
        ),
        (404, &HeaderValue::from_static("application/problem+json"))
    );
}

#[test]
fn a_peer_may_read_and_change_nothing() {
    let node = TestNode::in_cluster();
    let _runtime = node.runtime.enter();
    let ask = |path: &str| {
        handle_peer_request(path, "", node.state(), node.now(), "req-1")
            .immediate
            .status()
            .as_u16()
    };

    assert_eq!(
        ["/v1/config", "/v1/upstreams", "/v1/members"].map(ask),
        [200; 3]
    );

    // It would ask all members in turn, change this node, or take a body.
    for path in [
        "/v1/cluster/versions",
        "/v1/upstreams/shop/endpoints/10.1.0.1:1/drain",
        "/v1/upstreams/shop/endpoints/10.1.0.1:1/undrain",
        "/v1/explain",
    ] {
        assert!(matches!(ask(path), 404 | 405), "{path}");
    }

    assert_eq!(
        [
            "/v1/leave",
            "/v1/drills",
            "/v1/members/forget",
            "/v1/members/join"
        ]
        .map(ask),
        [405; 4]
    );
    assert_eq!(
        ["/v1/members/b/config", "/v1/views", "/v1/secrets"].map(ask),
        [404; 3]
    );
    assert_eq!(ask("not a path"), 400);
}

#[test]
fn only_members_that_are_gone_are_forgotten() {
    let node = TestNode::in_cluster();
    let check = |body: &str, status: u16, said: &str| {
        let response = ask(
            &node,
            &admin(),
            "POST",
            "/v1/members/forget",
            &[TOKEN, JSON],
            body,
        );
        let text = String::from_utf8_lossy(response.body()).into_owned();
        assert!(
            response.status() == status && text.contains(said),
            "{body}: {text}"
        );
    };

    check("{\"name\":\"c\"}", 202, "{\"forgotten\":[\"c\"]}");
    check(
        "{\"name\":\"b\"}",
        409,
        "cannot remove live members (b); to stop a member",
    );
    check(
        "{\"region\":\"eu\"}",
        409,
        "cannot remove live members (a, b); to stop a member",
    );
    check("{\"name\":\"d\"}", 404, "E9031");
    check(
        "{\"name\":\"c\",\"region\":\"eu\"}",
        422,
        "either `name` or `region`",
    );
    check("{}", 422, "either `name` or `region`");
}

#[test]
fn an_endpoint_is_drained_and_undrained() {
    let node = TestNode::start();
    let endpoints = node.node().snapshot.load().services[0].state.endpoint_set();
    let _in_flight = [(); 3].map(|()| endpoints.endpoints[0].load.force_admit(node.now()));

    let order = |path: &str, body: &str| {
        let response = ask(
            &node,
            &admin(),
            "POST",
            &format!("/v1/upstreams/{path}"),
            &[TOKEN, JSON],
            body,
        );
        (
            response.status().as_u16(),
            String::from_utf8_lossy(response.body()).into_owned(),
        )
    };

    for (path, body, status, said) in [
        (
            "shop/endpoints/10.1.0.1:1/drain",
            "{}",
            200,
            "\"active_requests\":3,\"changed\":true,\"confirmed\":[\"a\"],\"draining\":true",
        ),
        (
            "shop/endpoints/10.1.0.1:1/drain",
            "{\"force\":true}",
            200,
            "\"draining\":true",
        ),
        ("shop/endpoints/%5Bfd00::1%5D:1/drain", "{}", 409, "E9022"),
        (
            "shop/endpoints/%5Bfd00::1%5D:1/drain",
            "{\"force\":false}",
            409,
            "or use `force`",
        ),
        (
            "shop/endpoints/%5Bfd00::1%5D:1/drain",
            "{\"force\":true}",
            200,
            "\"changed\":true",
        ),
        (
            "shop/endpoints/10.1.0.1:1/undrain",
            "{}",
            200,
            "\"changed\":true,\"confirmed\":[\"a\"],\"draining\":false",
        ),
        (
            "shop/endpoints/10.1.0.1:1/undrain",
            "{}",
            200,
            "\"changed\":false,\"confirmed\":[\"a\"],\"draining\":false",
        ),
        ("shop/endpoints/10.1.0.3:1/undrain", "{}", 409, "E9023"),
        ("shop/endpoints/b:1/drain", "{}", 404, "E9021"),
        ("shed/endpoints/10.1.0.1:1/drain", "{}", 404, "E9020"),
        ("shop/endpoints/10.1.0.1:1/drain", "[]", 422, "E9015"),
        (
            "shop/endpoints/10.1.0.1:1/drain",
            "{\"force\":1}",
            422,
            "`force` must be `true` or `false`",
        ),
        (
            "shop/endpoints/10.1.0.1:1/drain",
            "{\"forse\":true}",
            422,
            "unknown field `forse`",
        ),
        (
            "shop/endpoints/10.1.0.1:1/undrain",
            "{\"force\":true}",
            422,
            "E9015",
        ),
        (
            "shop/endpoints/10.1.0.1:1/undrain",
            "{\"all_nodes\":true}",
            200,
            "\"draining\":false",
        ),
        (
            "shop/endpoints/10.1.0.1:1/drain",
            "{\"all_nodes\":\"yes\"}",
            422,
            "`all_nodes` must be `true` or `false`",
        ),
        (
            "shop/endpoints/b:1/drain",
            "{\"all_nodes\":true}",
            404,
            "E9021",
        ),
        (
            "shop/endpoints/10.1.0.1:1/drain?force=true",
            "{}",
            400,
            "E9011",
        ),
        ("shop/endpoints/10.1.0.1:1", "{}", 404, "E9008"),
    ] {
        let (answered, text) = order(path, body);
        assert!(
            answered == status && text.contains(said),
            "{path} {body}: {answered} {text}"
        );
    }

    let target = "/v1/upstreams/shop/endpoints/10.1.0.1:1/drain";
    assert_eq!(
        ask(&node, &admin(), "GET", target, &[TOKEN], "").headers()["allow"],
        "POST"
    );
    assert_eq!(
        ask(&node, &admin(), "POST", target, &[JSON], "{}").status(),
        401
    );
    assert_eq!(
        ask(&node, &admin(), "POST", target, &[TOKEN], "{}").status(),
        415
    );
}
