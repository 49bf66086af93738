//! Envoy's rate limit service, asked by a caller of gRPC.

use bytes::Bytes;
use http::Method;
use proto::{
    envoy_limits::{
        Code, Descriptor, Entry, Hits, RateLimit, RateLimitRequest, RateLimitResponse,
        SHOULD_RATE_LIMIT, Unit,
    },
    unary,
};
use serde_json::json;
use shoal_tests::{
    Gateway,
    cluster::{Cluster, together},
    get,
    http2::{self, H2Caller, Reply, full},
    listener,
    setups::envoy_limits::{serving, start},
    wait::eventually,
};

fn limit(name: &str, keys: &str, envoy: &str) -> String {
    format!("[limit.{name}]\n{keys}\nenvoy = {{ domain = 'shop', {envoy} }}\n")
}

/// From `KEY=VALUE,KEY=VALUE`.
fn descriptor(text: &str) -> Descriptor {
    let entry = |(key, value): (&str, &str)| Entry {
        key: key.to_string().into(),
        value: value.to_string().into(),
    };

    Descriptor {
        entries: text
            .split(',')
            .filter_map(|entry| entry.split_once('='))
            .map(entry)
            .collect(),
        ..Descriptor::default()
    }
}

fn hits(text: &str, value: u64) -> Descriptor {
    Descriptor {
        hits_addend: Some(Hits { value }),
        ..descriptor(text)
    }
}

fn call_of(descriptors: Vec<Descriptor>) -> RateLimitRequest {
    RateLimitRequest {
        domain: "shop".into(),
        descriptors,
        hits_addend: 0,
    }
}

async fn send(caller: &mut H2Caller, body: Bytes) -> Reply {
    let request =
        http2::request(Method::POST, SHOULD_RATE_LIMIT).header("content-type", "application/grpc");
    caller
        .send(request.body(full(body)).expect("a request"))
        .await
}

async fn ask(caller: &mut H2Caller, call: RateLimitRequest) -> RateLimitResponse {
    let reply = send(caller, unary::encode(&call)).await;
    assert!(
        reply
            .trailers
            .get("grpc-status")
            .is_some_and(|status| status == "0"),
        "{reply:?}"
    );

    unary::decode(reply.body).expect("one message")
}

/// For each descriptor `over`, what is left, or `-` without a limit.
async fn left(caller: &mut H2Caller, descriptors: Vec<Descriptor>) -> String {
    let answer = ask(caller, call_of(descriptors)).await;
    let words = answer
        .statuses
        .iter()
        .map(|status| match (status.code(), &status.current_limit) {
            (Code::Ok, Some(_)) => status.limit_remaining.to_string(),
            (Code::Ok, None) => "-".into(),
            _ => "over".into(),
        });

    let words = words.collect::<Vec<_>>().join(" ");
    assert_eq!(
        answer.overall_code(),
        if words.contains("over") {
            Code::OverLimit
        } else {
            Code::Ok
        },
        "{words}"
    );

    words
}

async fn check(caller: &mut H2Caller, steps: &[(&str, &str)]) {
    for (number, (descriptors, expected)) in steps.iter().enumerate() {
        assert_eq!(
            left(caller, descriptors.split(' ').map(descriptor).collect()).await,
            *expected,
            "step {number}: {descriptors}"
        );
    }
}

#[tokio::test]
async fn a_call_takes_from_all_of_its_limits_or_from_none() {
    let (_gateway, mut caller) = start(&[
        limit("site", "rate = '9/h'", "descriptor = 'generic_key=site'"),
        limit("user", "rate = '1/h'", "descriptor = 'user'"),
        limit("banned", "", "descriptor = 'user=eve', verdict = 'deny'"),
        limit(
            "staff",
            "",
            "descriptor = 'role=staff', verdict = 'allow', replaces = ['user']",
        ),
        limit(
            "trial",
            "rate = '1/h'\nmode = 'shadow'",
            "descriptor = 'trial', replaces = ['user']",
        ),
        limit(
            "files",
            "rate = '2/h'",
            "descriptor = ['tenant', 'path=/files/*'], shared = ['path']",
        ),
    ])
    .await;

    let steps = [
        ("generic_key=site user=ann other=a", "8 0 -"),
        ("generic_key=site user=ann", "8 over"),
        ("generic_key=site user=eve", "8 over"),
        ("generic_key=site user=bob", "7 0"),
        ("user=ann role=staff", "- -"),
        ("trial=a", "-"),
        ("trial=a generic_key=site", "- 6"),
        ("trial=a user=ann", "- over"),
        ("tenant=a,path=/files/1", "1"),
        ("tenant=a,path=/files/2", "0"),
        ("tenant=b,path=/files/2 tenant=a,path=/other", "1 -"),
    ];
    check(&mut caller, &steps).await;
}

#[tokio::test]
async fn hits_are_those_of_the_descriptor_or_else_of_the_call_and_reported_ones_become_a_debt() {
    let limits = [
        limit("a", "rate = '10/h'", "descriptor = 'a'"),
        limit("b", "rate = '10/h'", "descriptor = 'b', reported = true"),
    ];
    let (_gateway, mut caller) = start(&limits).await;
    let answer = ask(
        &mut caller,
        RateLimitRequest {
            hits_addend: 3,
            ..call_of(vec![descriptor("a=1"), hits("b=1", 6)])
        },
    )
    .await;

    assert_eq!(
        answer
            .statuses
            .iter()
            .map(|status| status.limit_remaining)
            .collect::<Vec<_>>(),
        [7, 4]
    );

    for (sent, expected) in [
        (hits("a=1", 8), "over"),
        (hits("a=1", u64::MAX), "over"),
        (
            Descriptor {
                is_negative_hits: true,
                ..hits("a=1", 2)
            },
            "-",
        ),
        (hits("a=1", 0), "7"),
        (hits("b=1", 0), "4"),
        (hits("b=1", 500), "over"),
        (hits("b=1", 0), "over"),
    ] {
        assert_eq!(left(&mut caller, vec![sent]).await, expected);
    }

    let wait = ask(&mut caller, call_of(vec![hits("b=1", 0)]))
        .await
        .response_headers_to_add
        .remove(0)
        .value;
    assert!(
        wait.parse::<u64>()
            .is_ok_and(|seconds| seconds > 49 * 3_600),
        "{wait}"
    );
}

#[tokio::test]
async fn an_override_chooses_among_the_limits_that_are_written_for_it() {
    let limits = [
        limit("a", "rate = '10/h'", "descriptor = 'a'"),
        limit(
            "gold",
            "rate = '50/h'",
            "descriptor = 'a', by_override = true",
        ),
    ];
    let (_gateway, mut caller) = start(&limits).await;
    for (requests_per_unit, expected) in [(50, "49"), (51, "9")] {
        let limit = Some(RateLimit {
            requests_per_unit,
            unit: Unit::Hour.into(),
            name: String::new(),
        });
        assert_eq!(
            left(
                &mut caller,
                vec![Descriptor {
                    limit,
                    ..descriptor("a=1")
                }]
            )
            .await,
            expected
        );
    }
}

#[tokio::test]
async fn a_reload_keeps_buckets_and_changes_descriptors() {
    let user = limit("user", "rate = '1/h'", "descriptor = 'user'");
    let (gateway, mut caller) = start(std::slice::from_ref(&user)).await;
    check(&mut caller, &[("user=ann", "0")]).await;
    gateway
        .reload(&serving(&[
            user,
            limit("banned", "", "descriptor = 'user=eve', verdict = 'deny'"),
        ]))
        .await
        .expect("it is valid");

    check(
        &mut caller,
        &[
            ("user=ann", "over"),
            ("user=eve", "over"),
            ("user=bob", "0"),
        ],
    )
    .await;
}

#[tokio::test]
async fn calls_beyond_the_bounds_are_refused_and_odd_values_are_counted() {
    let (gateway, mut caller) =
        start(&[limit("user", "rate = '1/h'", "descriptor = 'user'")]).await;
    let without_domain = RateLimitRequest {
        domain: Bytes::new(),
        ..call_of(vec![descriptor("a=b")])
    };
    let wrong = [
        call_of(Vec::new()),
        call_of(vec![descriptor("a=b"); 257]),
        without_domain,
    ];

    for body in wrong
        .iter()
        .map(unary::encode)
        .chain([Bytes::from_static(b"\0\0\0\0\x09cut")])
    {
        assert_eq!(
            send(&mut caller, body).await.header("grpc-status"),
            Some("3")
        );
    }

    let long = call_of(vec![descriptor(&format!("user={}", "a".repeat(300_000)))]);
    assert_eq!(ask(&mut caller, long).await.overall_code(), Code::OverLimit);

    let odd = Descriptor {
        entries: vec![Entry {
            key: "user".into(),
            value: Bytes::from_static(b"\xff\n"),
        }],
        ..Descriptor::default()
    };
    for expected in ["0", "over"] {
        assert_eq!(left(&mut caller, vec![odd.clone()]).await, expected);
    }
    assert_eq!(get(gateway.main(), SHOULD_RATE_LIMIT).await.status, 415);

    let other = Gateway::start(&listener("")).await;
    let reply = send(
        &mut H2Caller::connect(other.main()).await,
        unary::encode(&call_of(vec![descriptor("a=b")])),
    )
    .await;
    assert_eq!(
        reply.header("grpc-status"),
        Some("12"),
        "only listeners that name the service have it"
    );
}

#[tokio::test(start_paused = true)]
async fn nodes_count_a_quota_together_and_operators_see_no_value_that_may_be_a_credential() {
    let text = serving(&[limit(
        "daily",
        "quota = '2/day'",
        "descriptor = ['tenant', 'token', 'x_api_key'], show = ['tenant', 'x_api_key']",
    )]);

    let cluster = Cluster::new();
    let (_seats, [first, second]) =
        together(["a", "b"].map(|name| cluster.enrolled(name, "eu").with(&text))).await;
    let mut at_first = H2Caller::connect(first.main()).await;
    let mut at_second = H2Caller::connect(second.main()).await;
    let sent = "tenant=acme,token=s3cret,x_api_key=s3cret2";
    let status = "/ratelimit/status?limit=daily&key=acme&key=s3cret&key=s3cret2";
    check(&mut at_first, &[(sent, "1"), (sent, "0"), (sent, "over")]).await;

    let seen = second
        .until_page(status, |page| page["cluster"]["admitted"] == 2)
        .await;
    eventually("the other node to refuse", async || {
        left(&mut at_second, vec![descriptor(sent)]).await == "over"
    })
    .await;

    let top = first.get("/v1/limits/daily/keys").await;
    assert_eq!(
        (&top.json()["items"][0]["key"], &seen["shown_as"][0]),
        (&seen["shown_as"], &json!("acme"))
    );
    assert_eq!(
        second
            .post(
                "/v1/limits/daily/reset",
                json!({ "key": ["acme", "s3cret", "s3cret2"] })
            )
            .await
            .json()["unheard"],
        json!([])
    );

    check(&mut at_first, &[(sent, "1")]).await;
    let audit = second.get("/v1/audit").await.text();
    assert!(
        audit.contains("acme") && !(audit.clone() + &top.text()).contains("s3cret"),
        "{audit}"
    );
}

#[tokio::test]
async fn usage_has_each_descriptor_with_its_hits_and_only_the_values_that_may_be_shown() {
    let limits = [
        limit("a", "rate = '10/h'", "descriptor = 'a', show = ['a']"),
        limit("b", "rate = '10/h'", "descriptor = 'b'"),
    ];
    let (gateway, mut caller) = start(
        &[
            &limits[..],
            &["[admin]\nbind = '127.0.0.1:0'\n".to_string()],
        ]
        .concat(),
    )
    .await;

    for sent in [hits("a=ann", 6), hits("a=ann", 6), hits("b=secret", 1)] {
        ask(&mut caller, call_of(vec![sent])).await;
    }

    let admin = gateway.admin();
    let token = gateway.admin_token();
    let head = format!(
        "GET /v1/usage?since=9d&by=client,route HTTP/1.1\r\nhost: {admin}\r\n\
         authorization: Bearer {token}\r\n\r\n"
    );

    let page = shoal_tests::ask(admin, head).await.json();
    let shown = ["client", "route", "requests", "refused", "cost"]
        .map(|name| page["items"][1][name].to_string());
    assert_eq!(shown, ["\"ann\"", "\"envoy:a\"", "2", "1", "6"], "{page:#}");
    assert!(
        page["items"][0]["client"]
            .as_str()
            .is_some_and(|hash| hash.starts_with('#'))
            && page["items"][2].is_null(),
        "{page:#}"
    );
}
