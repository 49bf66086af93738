//! Tests of the web console's sign-in and files.

use super::*;
use ::admin::{console::restore, handlers::console::CONTENT_POLICY};
use http::header;

const JSON: (&str, &str) = ("content-type", "application/json");
const ORIGIN: (&str, &str) = ("origin", "http://localhost:9901");

fn ask(
    node: &TestNode,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: String,
) -> Response<Bytes> {
    let access = AccessPolicy {
        token: Secret::new("right"),
        tokens: Vec::new(),
        operators: Vec::new(),
        is_metrics_public: false,
        hosts: AdminHosts {
            bound: ([127, 0, 0, 1], 9901).into(),
            names: Vec::new(),
            tls: false,
        },
    };

    let mut request = Request::builder()
        .method(method)
        .uri(path)
        .header("host", "localhost:9901");

    for (name, value) in headers {
        request = request.header(*name, *value);
    }

    let (mut head, ()) = request.body(()).expect("a request").into_parts();
    let now = node.now();
    restore(&mut head, &node.state().console, now);

    AdminApi::new(access).answer(&head, &AdminBody::Whole(body.into()), node, now)
}

fn member(response: &Response<Bytes>, name: &str) -> String {
    let body: Value = serde_json::from_slice(response.body()).expect("JSON");
    body[name]
        .as_str()
        .unwrap_or_else(|| panic!("no `{name}` in {body}"))
        .to_string()
}

/// Signs in with a new code, and returns the cookie.
fn sign_in(node: &TestNode) -> String {
    let created = ask(
        node,
        "POST",
        "/v1/session/codes",
        &[JSON, ("authorization", "Bearer right")],
        "{}".into(),
    );
    let code = json!({ "code": member(&created, "code") }).to_string();
    let begun = ask(
        node,
        "POST",
        "/v1/session/redeem",
        &[JSON, ORIGIN],
        code.clone(),
    );
    assert_eq!(begun.status(), StatusCode::OK, "{:?}", begun.body());

    let again = ask(node, "POST", "/v1/session/redeem", &[JSON, ORIGIN], code);
    assert_eq!(
        (again.status(), member(&again, "code").as_str()),
        (StatusCode::UNAUTHORIZED, "E9052"),
        "a code works once"
    );

    let cookie = begun.headers()[header::SET_COOKIE]
        .to_str()
        .expect("text")
        .to_string();
    let (value, attributes) = cookie.split_once(';').expect("attributes");
    assert_eq!(attributes, " Path=/; HttpOnly; SameSite=Strict");

    value.to_string()
}

#[test]
fn a_one_time_code_becomes_a_session_with_the_rights_of_its_operator() {
    let node = TestNode::start();
    let cookie = sign_in(&node);
    assert!(cookie.starts_with("shoal-a="), "{cookie}");

    let cookies = format!("shoal-b=1; {cookie}");
    let shown = ask(
        &node,
        "GET",
        "/v1/session",
        &[("cookie", &cookies)],
        String::new(),
    );
    assert_eq!(
        (member(&shown, "operator"), member(&shown, "node")),
        ("admin".into(), "a".into())
    );

    let ended = ask(
        &node,
        "DELETE",
        "/v1/session",
        &[("cookie", &cookies), ORIGIN],
        String::new(),
    );
    assert_eq!(ended.status(), StatusCode::OK);
    assert_eq!(
        ask(
            &node,
            "GET",
            "/v1/session",
            &[("cookie", &cookies)],
            String::new()
        )
        .status(),
        StatusCode::UNAUTHORIZED
    );
}

#[test]
fn other_pages_cannot_use_a_session() {
    let node = TestNode::start();
    let cookie = sign_in(&node);
    let cookie = ("cookie", &*cookie);
    for (method, path, headers, expected) in [
        (
            "POST",
            "/v1/leave",
            &[cookie, JSON][..],
            StatusCode::FORBIDDEN,
        ),
        (
            "POST",
            "/v1/leave",
            &[cookie, JSON, ("origin", "http://localhost:3000")],
            StatusCode::FORBIDDEN,
        ),
        (
            "GET",
            "/v1/config",
            &[cookie, ("sec-fetch-site", "same-site")],
            StatusCode::UNAUTHORIZED,
        ),
        (
            "GET",
            "/v1/config",
            &[cookie, ("sec-fetch-site", "same-origin")],
            StatusCode::OK,
        ),
        (
            "POST",
            "/v1/leave",
            &[cookie, JSON, ORIGIN],
            StatusCode::ACCEPTED,
        ),
    ] {
        let status = ask(&node, method, path, headers, "{\"wait\":false}".into()).status();
        assert_eq!(status, expected, "{method} {path} {headers:?}");
    }
}

#[test]
fn the_page_needs_no_token_and_runs_nothing_from_elsewhere() {
    let node = TestNode::start();
    for (path, content_type) in [
        ("/", "text/html"),
        ("/console.css", "text/css"),
        ("/console.js", "text/javascript"),
        ("/console/dom.js", "text/javascript"),
    ] {
        let response = ask(&node, "GET", path, &[], String::new());
        assert_eq!(response.status(), StatusCode::OK, "{path}");
        assert!(
            response.headers()[header::CONTENT_TYPE]
                .to_str()
                .is_ok_and(|found| found.starts_with(content_type)),
            "{path}"
        );
        assert_eq!(
            response.headers()[header::CONTENT_SECURITY_POLICY],
            CONTENT_POLICY
        );
    }

    assert_eq!(
        ask(&node, "GET", "/console/../sessions.rs", &[], String::new()).status(),
        StatusCode::NOT_FOUND
    );
}

#[test]
fn a_cookie_of_a_node_with_tls_is_bound_to_its_host() {
    let console = Console::new(
        Arc::new(real_world::RealWorld::new()),
        "eu.1",
        "eu",
        true,
        None,
    );
    let cookie = console.set_cookie("00", "");
    assert_eq!(
        cookie,
        "__Host-shoal-eu-1=00; Path=/; HttpOnly; SameSite=Strict; Secure"
    );
}
