//! Tests of how long operations take, and of what happens just before a timer expires.
//!
//! On the real clock the results would depend on the machine's speed, so these tests use the
//! simulated clock and are not end-to-end tests.

mod site;

use crate::shim;
use hyper::Method;
use serde_json::json;
use site::{ENDPOINT, Site, play};
use std::time::Duration;
use tokio::time::sleep;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// The time that a request takes on the simulated network without any delay, including connection
/// setup.
const AT_ONCE: Duration = ms(20);

/// Returns the configuration of a catch-all route to the endpoint, with the additional settings
/// `keys`.
fn forwarding(keys: &str) -> String {
    format!(
        "[service.up]\nendpoints = [\"http://{ENDPOINT}\"]\n[[route]]\nmatch = \"/**\"\n\
         service = \"up\"\n{keys}\n"
    )
}

fn with_keys() -> String {
    format!("[auth.partner]\ntype = \"api_key\"\n{}", forwarding(""))
}

async fn timed<T>(work: impl Future<Output = T>) -> (T, Duration) {
    let began = shim::elapsed();
    (work.await, shim::elapsed() - began)
}

/// Makes a key at the first node, and returns its id and its header.
async fn make_key(site: &Site) -> (String, String) {
    let (status, made) = site
        .admin(0, Method::POST, "/v1/apikeys", json!({ "client": "acme" }))
        .await;
    assert_eq!(status, 201, "{made}");

    (
        made["id"].as_str().expect("an id").to_owned(),
        format!("x-api-key: {}\r\n", made["key"].as_str().expect("a key")),
    )
}

#[test]
fn all_nodes_know_a_key_and_its_revocation_within_a_second() {
    play(5, with_keys(), async |site| {
        let (id, key) = make_key(&site).await;
        sleep(ms(1_000) - 5 * AT_ONCE).await;
        for node in 0..5 {
            assert_eq!(site.get(node, "/", &key).await, 200, "node {node}");
        }

        assert_eq!(
            site.admin(4, Method::DELETE, &format!("/v1/apikeys/{id}"), json!(null))
                .await
                .0,
            200
        );

        sleep(ms(1_000) - 5 * AT_ONCE).await;
        for node in 0..5 {
            assert_eq!(site.get(node, "/", &key).await, 401, "node {node}");
        }
    });
}

#[test]
fn guesses_of_keys_delay_no_caller_that_has_a_key() {
    play(1, with_keys(), async |site| {
        let (_, key) = make_key(&site).await;
        let mut caller = site.connect(0).await;
        let mut ask = async |header: &str| {
            caller
                .send(&format!("GET / HTTP/1.1\r\nhost: a\r\n{header}\r\n"))
                .await;
            caller.answer().await.0
        };

        for _ in 0..10 {
            assert_eq!(ask("x-api-key: guess\r\n").await, 401);
        }

        let (status, took) = timed(ask("x-api-key: guess\r\n")).await;
        assert!(
            status == 401 && took >= ms(1_000),
            "{status} after {took:?}"
        );

        let (status, took) = timed(ask(&key)).await;
        assert!(status == 200 && took < AT_ONCE, "{status} after {took:?}");
    });
}

#[test]
fn all_nodes_hear_within_a_second_that_a_node_has_left() {
    play(3, String::new(), async |site| {
        site.drain(1).await;
        sleep(ms(1_000) - 2 * AT_ONCE).await;
        for node in [0, 2] {
            assert_eq!(site.sees(node, 1).await, "left", "node {node}");
        }
    });
}

#[test]
fn an_operator_waits_less_than_eight_seconds_for_a_node_that_is_frozen() {
    play(3, String::new(), async |site| {
        site.freeze(1);
        let ((status, problem), took) =
            timed(site.admin(0, Method::GET, "/v1/members/b/config", json!(null))).await;
        assert!(
            status == 504 && took < ms(8_000),
            "{problem} after {took:?}"
        );
    });
}

#[test]
fn an_actor_that_hangs_is_shown_within_150_ms() {
    play(
        1,
        format!("[drills]\nallow = true\n{}", forwarding("")),
        async |site| {
            assert_eq!(site.get(0, "/", "").await, 200);
            let pool = format!("root/services/up/pool:{ENDPOINT}");
            assert_eq!(
                site.admin(
                    0,
                    Method::POST,
                    "/v1/drills",
                    json!({ "actor": pool, "do": "stall", "for": "60s" })
                )
                .await
                .0,
                202
            );

            for path in [
                "/v1/actors?limit=500".to_owned(),
                format!("/v1/actors/{}", pool.replace('/', "%2F")),
            ] {
                let ((_, page), took) = timed(site.admin(0, Method::GET, &path, json!(null))).await;
                assert!(
                    page.to_string().contains(r#""with":"stall""#) && took < ms(150),
                    "{page} after {took:?}"
                );
            }
        },
    );
}

#[test]
fn idle_connections_do_not_delay_a_drain() {
    play(1, forwarding(""), async |site| {
        let mut used = site.connect(0).await;
        let _unused = site.connect(0).await;
        used.send("GET / HTTP/1.1\r\nhost: a\r\n\r\n").await;
        assert_eq!(used.answer().await.0, 200);
        let took = site.drain(0).await;
        assert!(took < ms(1_500), "{took:?}");
    });
}

#[test]
fn callers_are_told_in_time_that_all_endpoints_are_dead_or_silent() {
    let service = |name: &str, ports: [u16; 3]| {
        let endpoints = ports.map(|port| format!("http://{}:{port}", ENDPOINT.ip()));
        let route = format!("[[route]]\nmatch = \"/{name}\"\nservice = \"{name}\"\n");
        format!(
            "[service.{name}]\nendpoints = {endpoints:?}\n\
             deadlines = {{ first_byte = \"100ms\" }}\n{route}"
        )
    };

    play(
        1,
        service("dead", [1, 2, 3]) + &service("silent", site::PORTS),
        async |site| {
            for _ in 0..20 {
                let (statuses, took) = timed(async {
                    [
                        site.get(0, "/dead", "").await,
                        site.get(0, "/silent", "").await,
                    ]
                })
                .await;
                assert!(
                    statuses == [502, 504] && took < ms(1_000),
                    "{statuses:?} after {took:?}"
                );
            }
        },
    );
}

#[test]
fn a_collector_that_is_away_or_silent_delays_no_request() {
    for collector in [
        format!("http://{}:1", ENDPOINT.ip()),
        format!("http://{ENDPOINT}/silent"),
    ] {
        play(
            1,
            format!(
                "[telemetry.otlp]\nendpoint = \"{collector}\"\n{}",
                forwarding("")
            ),
            async |site| {
                for _ in 0..100 {
                    let (status, took) = timed(site.get(0, "/", "")).await;
                    assert!(status == 200 && took < AT_ONCE, "{status} after {took:?}");
                    sleep(ms(200)).await;
                }
            },
        );
    }
}

#[test]
fn an_answer_that_moves_may_take_longer_than_its_deadlines() {
    play(
        1,
        forwarding("deadlines = { idle = \"100ms\", first_byte = \"100ms\" }"),
        async |site| {
            let mut caller = site.connect(0).await;
            caller.send("GET /drip HTTP/1.1\r\nhost: a\r\n\r\n").await;
            assert_eq!(caller.answer().await, (200, "xxxxxxxx".to_owned()));
        },
    );
}

#[test]
fn a_body_that_moves_may_take_longer_than_the_bounds_and_deadlines() {
    let bounds = "bounds = { body_idle = \"250ms\", head_timeout = \"200ms\" }\n";
    play(
        1,
        bounds.to_owned() + &forwarding("deadlines = { first_byte = \"300ms\" }"),
        async |site| {
            let mut caller = site.connect(0).await;
            caller
                .send("POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 10\r\n\r\n")
                .await;
            for digit in 0..10 {
                sleep(ms(200)).await;
                caller.send(&digit.to_string()).await;
            }

            assert_eq!(caller.answer().await, (200, "0123456789".to_owned()));
        },
    );
}

#[test]
fn an_endpoint_has_its_time_from_when_a_slow_caller_has_ended() {
    play(
        1,
        forwarding("deadlines = { first_byte = \"1s\" }"),
        async |site| {
            for (sent, pause) in [("1\r\nx\r\n", 2_700), ("", 800)] {
                let mut caller = site.connect(0).await;
                caller
                    .send(&format!(
                        "POST /late HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n{sent}"
                    ))
                    .await;

                sleep(ms(pause)).await;
                caller.send("0\r\n\r\n").await;
                assert_eq!(caller.answer().await.0, 200, "{sent:?}");
            }
        },
    );
}

#[test]
fn an_endpoint_that_has_been_sent_a_body_has_no_more_time_than_others() {
    play(
        1,
        forwarding("deadlines = { first_byte = \"3s\" }"),
        async |site| {
            let mut caller = site.connect(0).await;
            caller
                .send("POST /silent HTTP/1.1\r\nhost: a\r\ncontent-length: 5\r\n\r\nhello")
                .await;

            let ((status, _), took) = timed(caller.answer()).await;
            assert!(
                status == 504 && (ms(3_000)..ms(4_000)).contains(&took),
                "{status} after {took:?}"
            );
        },
    );
}

#[test]
fn a_transparent_route_lets_its_caller_pause_for_longer_than_the_default_bounds() {
    for (keys, expected) in [("transparent = true", 200), ("", 408)] {
        play(1, forwarding(keys), async move |site| {
            let mut caller = site.connect(0).await;
            caller
                .send("POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\n\r\na")
                .await;
            if expected == 200 {
                sleep(ms(40_000)).await;
                caller.send("b").await;
            }

            assert_eq!(caller.answer().await.0, expected);
        });
    }
}

#[test]
fn a_head_that_trickles_is_not_given_more_time() {
    play(
        1,
        format!(
            "bounds = {{ head_timeout = \"300ms\" }}\n{}",
            forwarding("")
        ),
        async |site| {
            let mut caller = site.connect(0).await;
            let ((status, _), took) = timed(async {
                for piece in ["GET / ", "HTTP/1.1\r\n", "host: ", "a\r\n"] {
                    caller.send(piece).await;
                    sleep(ms(70)).await;
                }
                caller.answer().await
            })
            .await;
            assert!(
                status == 408 && took < ms(300) + AT_ONCE,
                "{status} after {took:?}"
            );
        },
    );
}

#[test]
fn an_idle_connection_is_kept_as_long_as_the_bound_says() {
    play(
        1,
        format!(
            "bounds = {{ head_timeout = \"100ms\", keep_alive = \"800ms\" }}\n{}",
            forwarding("")
        ),
        async |site| {
            let mut caller = site.connect(0).await;
            for pause in [0, 700, 700, 700] {
                sleep(ms(pause)).await;
                caller.send("GET / HTTP/1.1\r\nhost: a\r\n\r\n").await;
                assert_eq!(caller.answer().await.0, 200);
            }

            let (said, took) = timed(caller.rest()).await;
            assert!(
                said.is_empty() && took < ms(1_000),
                "{said:?} after {took:?}"
            );
        },
    );
}

#[test]
fn a_caller_that_stands_still_is_ended_when_its_bound_says() {
    let cases = [
        ("head_timeout", ""),
        ("head_timeout", "GET / HTTP/1.1\r\nhost: "),
        (
            "head_timeout",
            "GET / HTTP/1.1\r\nhost: a\r\n\r\nGET /second",
        ),
        (
            "body_idle",
            "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 10\r\n\r\nhello",
        ),
    ];

    for (bound, sent) in cases {
        play(
            1,
            format!("bounds = {{ {bound} = \"700ms\" }}\n{}", forwarding("")),
            async move |site| {
                let (said, took) = timed(async {
                    let mut caller = site.connect(0).await;
                    caller.send(sent).await;
                    caller.rest().await
                })
                .await;
                assert_eq!(
                    said.contains("HTTP/1.1 408 "),
                    !sent.is_empty(),
                    "{sent:?}: {said}"
                );
                assert!(
                    (ms(700)..ms(1_000)).contains(&took),
                    "{bound}, {sent:?}: after {took:?}"
                );
            },
        );
    }
}

#[test]
fn a_silent_authorisation_service_has_the_time_that_its_provider_says() {
    let provider = format!(
        "[auth.sso]\ntype = \"external\"\nurl = \"http://{ENDPOINT}/silent\"\ntimeout = \"100ms\"\n"
    );
    play(1, provider + &forwarding(""), async |site| {
        let (status, took) = timed(site.get(0, "/", "")).await;
        assert!(
            status == 503 && (ms(100)..ms(100) + AT_ONCE).contains(&took),
            "{status} after {took:?}"
        );
    });
}

#[test]
fn work_in_the_background_that_one_node_has_charged_is_not_charged_by_another_a_second_later() {
    play(3, forwarding("cost.tokens = 'openai'"), async |site| {
        // The endpoint answers with the body of the request.
        let body = r#"{"id":"1","background":true,"usage":{"total_tokens":500}}"#;
        for node in 0..3 {
            let mut caller = site.connect(node).await;
            caller
                .send(&format!(
                    "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: {}\r\n\r\n{body}",
                    body.len()
                ))
                .await;
            assert_eq!(caller.answer().await.0, 200);

            sleep(ms(1_000)).await;
            let metrics = site.metrics(node).await;
            let is_minimum = |line: &str| {
                line.starts_with("shoal_cost_requests_total")
                    && line.contains("minimum")
                    && line.ends_with(" 1")
            };
            assert_eq!(metrics.lines().any(is_minimum), node > 0, "node {node}");
        }
    });
}
