mod access;

use super::*;
use ::actors::runtime::inspect::{ActorInspection, ActorSlot};
use api::members::{ClusterMember, SeenMembers};
use config::Secret;
use data_plane::{
    membership::member_api::{ForgetRequest, MemberApiReply, MemberApiRequest, MemberLocation},
    world::RealWorld,
};
use http::{Request, StatusCode};
use serde_json::json;
use std::{sync::LazyLock, time::Duration};

/// A node with three routes, one of which has an id that must be encoded.
pub(super) struct ScriptedBackend(NodeHealth);

impl ScriptedBackend {
    pub(super) fn well() -> Self {
        Self(NodeHealth {
            started: true,
            live: true,
            ready: true,
            failing: Vec::new(),
        })
    }
}

const ROUTES: [&str; 3] = ["a", "b/{c}", "d"];

impl AdminBackend for ScriptedBackend {
    fn health(&self) -> NodeHealth {
        self.0.clone()
    }

    fn metrics(&self) -> String {
        "shoal_config_info 1\n".into()
    }

    fn route(&self, id: &str) -> Option<Value> {
        ROUTES.contains(&id).then(|| json!({ "id": id }))
    }

    fn routes(
        &self,
        _: &ListFilter,
        after: Option<&str>,
        count: usize,
    ) -> ListPart<RouteDescription> {
        let route = |id: &str| RouteDescription {
            id: id.into(),
            ..RouteDescription::default()
        };

        let behind = ROUTES
            .iter()
            .filter(|id| after.is_none_or(|after| **id > after));

        ListPart {
            items: behind
                .take(count)
                .map(|id| ((*id).into(), route(id)))
                .collect(),
            count: ROUTES.len(),
        }
    }

    fn config(&self) -> ConfigDescription {
        ConfigDescription {
            revision: "a1f3c9".into(),
            ..ConfigDescription::default()
        }
    }

    fn upstreams(&self) -> Vec<UpstreamReport> {
        Vec::new()
    }

    fn drain(
        &self,
        service: &str,
        endpoint: &str,
        wish: DrainCommand,
    ) -> Option<Result<DrainResult, DrainError>> {
        let drained = match (endpoint, wish) {
            ("a:1", DrainCommand::Begin { .. }) => Ok(DrainResult {
                changed: true,
                in_flight: 3,
            }),
            ("a:1", DrainCommand::End) => Ok(DrainResult {
                changed: false,
                in_flight: 0,
            }),
            ("last@[::1]:1", DrainCommand::Begin { force: false }) => {
                Err(DrainError::LastHealthyEndpoint)
            }
            ("last@[::1]:1", _) => Ok(DrainResult {
                changed: true,
                in_flight: 0,
            }),
            ("file:1", DrainCommand::End) => Err(DrainError::DrainedByConfiguration),
            _ => Err(DrainError::UnknownEndpoint),
        };

        (service == "shop").then_some(drained)
    }

    fn records(&self) -> &ReplicatedRecords {
        static NOTHING: LazyLock<ReplicatedRecords> =
            LazyLock::new(|| ReplicatedRecords::in_memory(Arc::new(RealWorld::new()), "a"));
        &NOTHING
    }

    fn console(&self) -> &Console {
        static CONSOLE: LazyLock<Console> =
            LazyLock::new(|| Console::new(Arc::new(RealWorld::new()), "a", "b", false, None));
        &CONSOLE
    }

    fn verify_token(
        &self,
        _: &ProviderName,
        _: &[u8],
    ) -> Option<Result<Arc<Identity>, TokenRefusal>> {
        None
    }

    fn replicate(&self, _: &[Record]) {}

    fn record_audit(&self, _: AuditEvent) {}

    fn explain(&self, question: &ExplainRequest) -> Result<Explanation, String> {
        let explanation = json!({
            "verdict": { "kind": "redirect", "status": 302, "location": question.url },
            "listener": "main",
            "others": [],
            "others_left_out": 0,
            "limits": [],
            "config": "a1f3c9",
            "node": "a",
            "elapsed_us": 1,
        });

        Ok(serde_json::from_value(explanation).expect("an explanation"))
    }

    fn actors(&self) -> Vec<ActorStatus> {
        ACTORS.map(|(id, kind)| slot(id, kind).status()).into()
    }

    fn actor(&self, id: &ActorPath) -> Option<TreeEntry> {
        if *id == ActorPath::from_text("root/gone") {
            return Some(TreeEntry::Removed(slot("root/gone", "pool")));
        }

        ACTORS
            .iter()
            .find(|(known, _)| *id == ActorPath::from_text(known))
            .map(|(id, kind)| TreeEntry::Present(slot(id, kind)))
    }

    fn drills_allowed(&self) -> bool {
        self.0.live
    }

    fn log_drill(&self, _: &ActorPath, _: &str) {
        unreachable!("no actor runs here");
    }

    fn cluster(&self) -> Option<&dyn ClusterBackend> {
        self.0.live.then_some(self)
    }

    fn leave(&self, _wait: bool) -> (String, Duration) {
        ("a".into(), Duration::from_secs(45))
    }
}

/// A scripted cluster in which `a` is this node, `b` is alive and `c` does not respond.
impl ClusterBackend for ScriptedBackend {
    fn members(&self, _now: Instant) -> Vec<ClusterMember> {
        let member = |(name, seen): (&str, &str)| ClusterMember {
            name: name.into(),
            region: "eu".into(),
            seen: seen.into(),
            ..ClusterMember::default()
        };

        [("a", "alive"), ("b", "alive"), ("c", "gone")]
            .map(member)
            .into()
    }

    fn visible_members(&self, _now: Instant) -> SeenMembers {
        SeenMembers {
            by: "a".into(),
            sees: [("b".into(), "alive".into())].into(),
            ..SeenMembers::default()
        }
    }

    fn locate(&self, member: &str) -> Option<MemberLocation> {
        match member {
            "a" => Some(MemberLocation::Local),
            "b" | "c" => Some(MemberLocation::Remote),
            _ => None,
        }
    }

    fn join(&self, _seed: config::SeedAddress) {}

    fn forget(&self, selected: &ForgetRequest) -> Vec<String> {
        match selected {
            ForgetRequest::Member(name) => vec![name.clone()],
            ForgetRequest::Region(_) => unreachable!("a member of the only region is alive"),
        }
    }
}

const ACTORS: [(&str, &str); 4] = [
    ("root", "supervisor"),
    ("root/a", "supervisor"),
    ("root/a/pool:x:80", "pool"),
    ("root/b", "shard"),
];

/// A slot without a running actor.
fn slot(id: &str, kind: &'static str) -> Arc<ActorSlot> {
    enum Nothing {}
    impl ::actors::runtime::mailbox::ActorMessage for Nothing {
        fn kind(&self) -> &'static str {
            match *self {}
        }
    }

    ::actors::runtime::mailbox::Mailbox::<Nothing>::new(ActorPath::from_text(id), kind)
        .slot()
        .clone()
}

impl AdminApi {
    /// Handles an admin request, and asserts that its handler responds without asynchronous work.
    pub(super) fn answer(
        &self,
        head: &Parts,
        body: &AdminBody,
        backend: &ScriptedBackend,
        now: Instant,
    ) -> Response<Bytes> {
        let response = self.handle(head, body, backend, now, "req-1");
        assert!(
            response.rest.is_none(),
            "{} {} waits for something",
            head.method,
            head.uri
        );

        with_common_headers(response.first, head, "req-1")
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

fn well() -> ScriptedBackend {
    ScriptedBackend::well()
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

#[expect(clippy::disallowed_methods, reason = "any instant will do")]
fn now() -> Instant {
    Instant::now()
}

fn ask(
    admin: &AdminApi,
    method: &str,
    target: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Response<Bytes> {
    admin.answer(
        &request(method, target, headers),
        &AdminBody::Whole(body.to_owned().into()),
        &well(),
        now(),
    )
}

const TOKEN: (&str, &str) = ("authorization", "Bearer right");
const JSON: (&str, &str) = ("content-type", "application/json");

/// Sends a request with the token and checks the response.
#[track_caller]
fn check(method: &str, target: &str, status: u16, body: &str) {
    let response = ask(
        &admin(),
        method,
        target,
        &[TOKEN, JSON],
        "{\"method\":\"GET\",\"url\":\"/v1\"}",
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

#[test]
fn pages_return_their_content() {
    check("GET", "/metrics", 200, "shoal_config_info 1\n");
    check("GET", "/livez", 200, "ok\n");
    check("GET", "/routes/a", 200, "{\"id\":\"a\"}\n");
    check("GET", "/v1/routes/b%2F%7Bc%7D", 200, "{\"id\":\"b/{c}\"}");
    check("GET", "/v1/config", 200, "\"revision\":\"a1f3c9\"}");
    check("GET", "/v1/upstreams", 200, "[]");
    check(
        "POST",
        "/v1/explain",
        200,
        "\"verdict\":{\"kind\":\"redirect\",\"location\":\"/v1\",\"status\":302}",
    );
}

#[test]
fn the_openapi_document_lists_exactly_the_allowed_methods() {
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
                &well(),
                now(),
                "req-1",
            );

            // Replies that need another member or an actor count as allowed.
            let refused = response.first.status() == 405;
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
    check(
        "GET",
        "/routes/x%22",
        404,
        "\"detail\":\"no route has the id `x\\\"`; /v1/routes lists them\"",
    );
    check("GET", "/routes/%ff", 400, "E9007");
    check("GET", "/v1/secrets", 404, "there is no such page");
    check(
        "GET",
        "/v1/routes?limit=x",
        400,
        "`limit` is a number from 1 to 500",
    );
    check("GET", "/v1/config?dry=1", 400, "`dry` is not known here");
}

#[test]
fn a_wrong_method_gets_the_allowed_ones() {
    for (method, target, allowed) in [
        ("POST", "/metrics", "GET, HEAD"),
        ("PATCH", "/routes/a", "GET, HEAD, PUT, DELETE"),
        ("OPTIONS", "/v1/config", "GET, HEAD"),
        ("GET", "/v1/explain", "POST"),
        ("POST", "/livez", "GET, HEAD"),
    ] {
        let response = ask(&admin(), method, target, &[TOKEN], "");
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
    for target in [
        "/metrics",
        "/livez",
        "/routes/a",
        "/v1/routes",
        "/v1/config",
        "/v1/upstreams",
        "/v1/secrets",
    ] {
        let get = ask(&admin(), "GET", target, &[TOKEN], "");
        let head = ask(&admin(), "HEAD", target, &[TOKEN], "");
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
    for target in ["/routes/a", "/v1/routes", "/v1/config", "/v1/upstreams"] {
        let tag = ask(&admin(), "GET", target, &[TOKEN], "").headers()["etag"]
            .to_str()
            .expect("ASCII")
            .to_owned();

        let again = ask(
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
    let mut target = "/v1/routes?limit=2".to_owned();
    let mut seen = Vec::new();
    loop {
        let response = ask(&admin(), "GET", &target, &[TOKEN], "");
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

    assert_eq!(seen, [vec!["a", "b/{c}"], vec!["d"]]);
}

/// The ids of the actors on a page.
fn ids(target: &str) -> Vec<String> {
    let response = ask(&admin(), "GET", target, &[TOKEN], "");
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
    assert_eq!(
        ids("/v1/actors"),
        ["root", "root/a", "root/a/pool:x:80", "root/b"]
    );
    assert_eq!(ids("/v1/actors?depth=1"), ["root", "root/a", "root/b"]);
    assert_eq!(
        ids("/v1/actors?under=root%2Fa"),
        ["root/a", "root/a/pool:x:80"]
    );
    assert_eq!(ids("/v1/actors?under=root%2Fa&depth=0"), ["root/a"]);
    assert_eq!(ids("/v1/actors?kind=pool"), ["root/a/pool:x:80"]);
    assert_eq!(ids("/v1/actors?kind=actor"), Vec::<String>::new());
    assert_eq!(
        ids("/v1/actors?under=a"),
        ids("/v1/actors?under=root%2Fa"),
        "the root may be left out"
    );

    check("GET", "/v1/actors?under=root%2Fc", 404, "E9017");

    let first = ask(
        &admin(),
        "GET",
        "/v1/actors?depth=1&limit=2&under=root",
        &[TOKEN],
        "",
    );
    let link = first.headers()["link"].to_str().expect("ASCII").to_owned();
    let next = link
        .strip_prefix('<')
        .and_then(|link| link.split('>').next())
        .expect("a link");
    assert_eq!(ids(next), ["root/b"]);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "any instant will do")]
fn an_actor_is_shown_with_its_state() {
    let head = request("GET", "/v1/actors/root%2Fa%2Fpool:x:80", &[TOKEN]);
    let admin = admin();
    let now = Instant::now();
    assert!(
        admin
            .handle(
                &head,
                &AdminBody::Whole(Bytes::new()),
                &well(),
                now,
                "req-1"
            )
            .rest
            .is_some(),
        "the actor is asked"
    );

    let shown = |state| {
        json!(actors::inspected_actor(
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
    check("GET", "/v1/actors/root%2Fc", 404, "E9017");
    check("GET", "/v1/actors/root%2Fc/history", 404, "E9017");
    check("GET", "/v1/actors/root%2Fgone", 410, "E9018");
    check("GET", "/v1/actors/root%2Fgone/history", 410, "E9018");
    check("GET", "/v1/actors/root%2Fb/history", 200, "\"lives\":[]");
    check("GET", "/v1/actors/b/history", 200, "\"id\":\"root/b\"");
}

#[test]
fn a_drill_needs_permission_and_a_running_actor() {
    let drill = |body: &str| {
        let response = ask(&admin(), "POST", "/v1/drills", &[TOKEN, JSON], body);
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
        "{\"actor\":\"root\",\"do\":\"kill\"}",
        409,
        "wait until it runs again",
    );
    check(
        "{\"actor\":\"b\",\"do\":\"kill\"}",
        409,
        "`root/b` is waiting, because `root` above it is waiting; wait until that runs",
    );
    check("{\"actor\":\"root/b\",\"do\":\"kill\"}", 409, "E9019");
    check("{\"actor\":\"root/c\",\"do\":\"kill\"}", 404, "E9017");
    check("{\"actor\":\"root/gone\",\"do\":\"kill\"}", 410, "E9018");
    check("{\"actor\":\"root/b\"}", 422, "E9015");

    let forbids = ScriptedBackend(NodeHealth::default());
    let head = request("POST", "/v1/drills", &[TOKEN, JSON]);
    #[expect(clippy::disallowed_methods, reason = "any instant will do")]
    let refused = admin().answer(
        &head,
        &AdminBody::Whole("{}".into()),
        &forbids,
        Instant::now(),
    );
    assert_eq!(refused.status(), 403);
    assert!(String::from_utf8_lossy(refused.body()).contains("[drills] allow = true"));
}

#[test]
fn members_are_listed_and_looked_up() {
    check("GET", "/v1/members", 200, "\"name\":\"c\"");
    let members = well().members(now());
    check(
        "GET",
        "/v1/members?limit=2",
        200,
        &json!({ "items": members[..2], "next": "62" }).to_string(),
    );

    check(
        "GET",
        "/v1/members?limit=2&cursor=62",
        200,
        &json!({ "items": members[2..], "next": null }).to_string(),
    );
    check("GET", "/v1/members/b", 200, "\"name\":\"b\"");
    check("GET", "/v1/members/d", 404, "E9031");
    check("GET", "/v1/sees", 200, "\"b\":\"alive\"");
    check("GET", "/v1/members/a/views", 404, "E9008");
    check(
        "GET",
        "/v1/members/a/config",
        200,
        "\"revision\":\"a1f3c9\"}",
    );
    check("GET", "/v1/members/a/secrets", 404, "E9008");
    check("GET", "/v1/members/a/members/b", 404, "E9008");
    check("POST", "/v1/members/b/drills", 405, "E9010");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "any instant will do")]
fn pages_of_other_members_are_fetched_and_failures_name_the_member() {
    let head = request("GET", "/v1/members/c/actors?limit=2", &[TOKEN]);
    assert!(
        admin()
            .handle(
                &head,
                &AdminBody::Whole(Bytes::new()),
                &well(),
                Instant::now(),
                "req-1"
            )
            .rest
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
    let response =
        members::member_response(&asked, reply).unwrap_or_else(|error| error.response("req-1"));
    assert_eq!(response.status(), 504);
    assert!(
        String::from_utf8_lossy(response.body())
            .contains("`c` did not answer: no link leads there; not seen for 12 s")
    );

    let reply = MemberApiReply::Page {
        status: 404,
        content_type: "application/problem+json".into(),
        body: "{}".into(),
    };
    let response =
        members::member_response(&asked, reply).unwrap_or_else(|error| error.response("req-1"));
    assert_eq!(
        (
            response.status().as_u16(),
            &response.headers()["content-type"]
        ),
        (404, &HeaderValue::from_static("application/problem+json"))
    );
}

#[test]
#[expect(clippy::disallowed_methods, reason = "any instant will do")]
fn a_peer_may_read_and_change_nothing() {
    let ask = |path: &str| {
        members::handle_peer_request(path, "", &well(), Instant::now(), "req-1")
            .first
            .status()
            .as_u16()
    };

    assert_eq!(
        ["/v1/config", "/v1/upstreams", "/v1/members"].map(ask),
        [200; 3]
    );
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
    let check = |body: &str, status: u16, said: &str| {
        let response = ask(&admin(), "POST", "/v1/members/forget", &[TOKEN, JSON], body);
        let text = String::from_utf8_lossy(response.body()).into_owned();
        assert!(
            response.status() == status && text.contains(said),
            "{body}: {text}"
        );
    };

    check("{\"name\":\"c\"}", 202, "{\"forgotten\":[\"c\"]}");
    check("{\"name\":\"b\"}", 409, "still alive: b; to stop a member");
    check(
        "{\"region\":\"eu\"}",
        409,
        "still alive: a, b; to stop a member",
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
    let order = |path: &str, body: &str| {
        let response = ask(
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
            "shop/endpoints/a:1/drain",
            "{}",
            200,
            "\"active_requests\":3,\"changed\":true,\"confirmed\":[],\"draining\":true",
        ),
        (
            "shop/endpoints/a:1/drain",
            "{\"force\":true}",
            200,
            "\"draining\":true",
        ),
        (
            "shop/endpoints/a:1/undrain",
            "{}",
            200,
            "\"changed\":false,\"confirmed\":[],\"draining\":false",
        ),
        (
            "shop/endpoints/last%40%5B::1%5D:1/drain",
            "{}",
            409,
            "E9022",
        ),
        (
            "shop/endpoints/last%40%5B::1%5D:1/drain",
            "{\"force\":false}",
            409,
            "or use `force`",
        ),
        (
            "shop/endpoints/last%40%5B::1%5D:1/drain",
            "{\"force\":true}",
            200,
            "\"changed\":true",
        ),
        ("shop/endpoints/file:1/undrain", "{}", 409, "E9023"),
        ("shop/endpoints/b:1/drain", "{}", 404, "E9021"),
        ("shed/endpoints/a:1/drain", "{}", 404, "E9020"),
        ("shop/endpoints/a:1/drain", "[]", 422, "E9015"),
        (
            "shop/endpoints/a:1/drain",
            "{\"force\":1}",
            422,
            "`force` is true or false",
        ),
        (
            "shop/endpoints/a:1/drain",
            "{\"forse\":true}",
            422,
            "`forse` is not known",
        ),
        (
            "shop/endpoints/a:1/undrain",
            "{\"force\":true}",
            422,
            "E9015",
        ),
        (
            "shop/endpoints/a:1/undrain",
            "{\"all_nodes\":true}",
            200,
            "\"draining\":false",
        ),
        (
            "shop/endpoints/a:1/drain",
            "{\"all_nodes\":\"yes\"}",
            422,
            "`all_nodes` is true or false",
        ),
        (
            "shop/endpoints/b:1/drain",
            "{\"all_nodes\":true}",
            404,
            "E9021",
        ),
        ("shop/endpoints/a:1/drain?force=true", "{}", 400, "E9011"),
        ("shop/endpoints/a:1", "{}", 404, "E9008"),
    ] {
        let (answered, text) = order(path, body);
        assert!(
            answered == status && text.contains(said),
            "{path} {body}: {answered} {text}"
        );
    }

    let target = "/v1/upstreams/shop/endpoints/a:1/drain";
    assert_eq!(
        ask(&admin(), "GET", target, &[TOKEN], "").headers()["allow"],
        "POST"
    );
    assert_eq!(ask(&admin(), "POST", target, &[JSON], "{}").status(), 401);
    assert_eq!(ask(&admin(), "POST", target, &[TOKEN], "{}").status(), 415);
}
