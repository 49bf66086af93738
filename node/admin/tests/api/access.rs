//! Tests of the admin API's access control.

use super::*;
use live::drain::DrainStage;

#[test]
fn only_health_needs_no_token() {
    let node = TestNode::start();
    for target in ["/livez", "/readyz", "/startupz"] {
        assert_eq!(ask(&node, &admin(), "GET", target, &[], "").status(), 200);
    }

    for target in [
        "/metrics",
        "/routes/a",
        "/v1/routes",
        "/v1/config",
        "/v1/explain",
        "/v1/actors",
        "/v1/drills",
        "/v1/members",
        "/v1/members/a/config",
        "/v1/views",
        "/v1/leave",
        "/v1/secrets",
        "/nothing",
    ] {
        for (headers, code) in [
            (&[][..], "E9004"),
            (&[("authorization", "Bearer wrong")], "E9005"),
        ] {
            let response = ask(&node, &admin(), "GET", target, headers, "");
            assert_eq!(response.status(), 401, "{target}");
            assert!(
                response.headers()["www-authenticate"]
                    .as_bytes()
                    .starts_with(b"Bearer")
            );
            assert!(String::from_utf8_lossy(response.body()).contains(code));
        }
    }
}

#[test]
fn metrics_may_be_open() {
    let node = TestNode::start();
    let admin = AdminApi::new(AccessPolicy {
        is_metrics_public: true,
        ..admin().access
    });
    assert_eq!(ask(&node, &admin, "GET", "/metrics", &[], "").status(), 200);
    assert_eq!(
        ask(&node, &admin, "GET", "/v1/config", &[], "").status(),
        401
    );
}

#[test]
fn other_origins_and_hosts_are_refused() {
    let node = TestNode::start();
    let evil = ("origin", "https://evil.example");
    assert_eq!(
        ask(
            &node,
            &admin(),
            "POST",
            "/v1/explain",
            &[TOKEN, JSON, evil],
            "{}"
        )
        .status(),
        403
    );
    assert_eq!(
        ask(
            &node,
            &admin(),
            "GET",
            "/v1/config",
            &[TOKEN, ("origin", "http://localhost:9901")],
            ""
        )
        .status(),
        200
    );

    let mut rebound = request("GET", "/v1/config", &[TOKEN]);
    rebound
        .headers
        .insert("host", HeaderValue::from_static("evil.example:9901"));
    let now = node.now();
    let body = AdminBody::Whole(Bytes::new());
    assert_eq!(admin().answer(&rebound, &body, &node, now).status(), 421);

    let mut probe = request("GET", "/readyz", &[]);
    probe
        .headers
        .insert("host", HeaderValue::from_static("10.1.2.3:9901"));
    assert_eq!(admin().answer(&probe, &body, &node, now).status(), 200);
}

#[test]
fn wrong_tokens_do_not_lock_out_the_right_one() {
    let node = TestNode::start();
    let admin = admin();
    let start = node.now();
    let status = |token: &str, second| {
        let head = request("GET", "/v1/config", &[("authorization", token)]);
        let response = admin.answer(
            &head,
            &AdminBody::Whole(Bytes::new()),
            &node,
            start + Duration::from_secs(second),
        );
        let wait = response
            .headers()
            .get("retry-after")
            .map(|wait| wait.to_str().expect("ASCII").to_owned());
        (response.status().as_u16(), wait)
    };

    for _ in 0..10 {
        assert_eq!(status("Bearer wrong", 0), (401, None));
    }

    assert_eq!(status("Bearer wrong", 1), (429, Some("59".into())));
    assert_eq!(status("Bearer right", 1), (200, None));
    assert_eq!(status("Bearer wrong", 60), (401, None));
}

#[test]
fn a_body_must_be_short_json() {
    let node = TestNode::start();
    let explain = |headers: &[(&str, &str)], body: &str| {
        ask(&node, &admin(), "POST", "/v1/explain", headers, body)
            .status()
            .as_u16()
    };

    assert_eq!(explain(&[TOKEN], "{}"), 415);
    assert_eq!(explain(&[TOKEN, ("content-type", "text/plain")], "{}"), 415);
    assert_eq!(
        explain(
            &[TOKEN, ("content-type", "application/JSON ; charset=utf-8")],
            "{\"method\":\"GET\",\"url\":\"/\"}"
        ),
        200
    );
    assert_eq!(explain(&[TOKEN, JSON], "{"), 400);
    assert_eq!(explain(&[TOKEN, JSON], "{}"), 422);
    assert_eq!(explain(&[TOKEN, JSON], &" ".repeat(BODY_MAX + 1)), 413);

    let now = node.now();
    let unread = admin().answer(
        &request("POST", "/v1/explain", &[TOKEN, JSON]),
        &AdminBody::TooLarge,
        &node,
        now,
    );
    assert_eq!(unread.status(), 413);
}

#[test]
fn details_of_health_need_the_token() {
    let node = TestNode::start();
    node.node().advance_drain(DrainStage::Announced);

    let body = |target, headers: &[_]| {
        let response = admin().answer(
            &request("GET", target, headers),
            &AdminBody::Whole(Bytes::new()),
            &node,
            node.now(),
        );
        (
            response.status().as_u16(),
            String::from_utf8_lossy(response.body()).into_owned(),
        )
    };

    assert_eq!(body("/livez", &[]), (200, "ok\n".into()));
    assert_eq!(body("/readyz", &[]), (503, "not ready\n".into()));
    assert_eq!(
        body("/readyz", &[("authorization", "Bearer wrong")]),
        (503, "not ready\n".into())
    );
    assert_eq!(
        body("/readyz", &[TOKEN]),
        (503, "not ready\ndraining\n".into())
    );
    assert_eq!(body("/startupz", &[TOKEN]), (200, "ok\ndraining\n".into()));
}
