//! Rate limits on one node, and what refused callers are told.

use shoal_tests::{
    Answer, Caller, Gateway, Origin, ask,
    clock::wall_time,
    get,
    http2::{self, H2Caller},
    in_front_of, request,
    wait::eventually,
};

async fn limited(keys: &str) -> (Gateway, Origin) {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(&in_front_of(&origin.url(), keys)).await;
    (gateway, origin)
}

/// The parameters of a field with one member: `"name";r=1;t=2`.
fn member(answer: &Answer, field: &str) -> (String, Vec<(String, u64)>) {
    let value = answer
        .fields
        .get(field)
        .unwrap_or_else(|| panic!("no {field}: {:?}", answer.fields));
    let mut parts = value.split(';');
    let name = parts
        .next()
        .unwrap_or_default()
        .trim_matches('"')
        .to_string();

    let parameters = parts.map(|part| {
        let (key, value) = part.split_once('=').expect("a parameter has a value");
        (key.to_string(), value.parse().expect("a number"))
    });

    (name, parameters.collect())
}

#[tokio::test]
async fn a_dear_route_takes_more_of_a_limit_that_it_shares() {
    let origin = Origin::ok().await;
    let routes = "[limit.shared]\nrate = \"1/h\"\nburst = 7\nkey = \"client_ip\"\n\
                  [[route]]\nmatch = \"/dear\"\nservice = \"up\"\nlimit = \"shared\"\ncost = 3\n";
    let gateway =
        Gateway::start(&(routes.to_string() + &in_front_of(&origin.url(), "limit = \"shared\"")))
            .await;

    for (path, left) in [("/dear", 4), ("/dear", 1), ("/", 0)] {
        let answer = get(gateway.main(), path).await;
        assert_eq!(
            (answer.status, &member(&answer, "ratelimit").1[0]),
            (200, &("r".to_string(), left)),
            "{path}"
        );
    }

    get(gateway.main(), "/dear").await.refuses(429, "E4290");
}

#[tokio::test]
async fn a_caller_may_burst_and_is_then_refused() {
    let (gateway, origin) = limited("limit = \"6/min burst 3 per client_ip\"").await;
    let mut caller = Caller::connect(gateway.main()).await;
    for left in [2, 1, 0] {
        let answer = caller.get("/").await;
        assert_eq!(answer.status, 200);

        let (name, policy) = member(&answer, "ratelimit-policy");
        assert_eq!(
            policy,
            [("q".to_string(), 3), ("w".to_string(), 30)],
            "three, which take thirty seconds to come back"
        );

        let (same, state) = member(&answer, "ratelimit");
        assert_eq!((same, &state[0]), (name, &("r".to_string(), left)));
        assert!(
            state[1].0 == "t" && (1..=30).contains(&state[1].1),
            "{state:?}"
        );
    }

    let refused = caller.get("/").await;
    refused.refuses(429, "E4290");

    let retry_after: u64 = refused
        .fields
        .get("retry-after")
        .expect("it says when")
        .parse()
        .expect("seconds");
    assert!(
        (9..=10).contains(&retry_after),
        "one comes back every ten seconds: {retry_after}"
    );

    let (_, state) = member(&refused, "ratelimit");
    assert_eq!(state[0], ("r".to_string(), 0));
    assert!(
        retry_after >= state[1].1,
        "{retry_after} is not before {state:?}"
    );

    let problem = refused.json();
    assert_eq!(
        problem["type"],
        "https://iana.org/assignments/http-problem-types#quota-exceeded"
    );
    assert_eq!(problem["retry_after_s"], retry_after);
    assert_eq!(
        problem["violated-policies"].as_array().map(Vec::len),
        Some(1),
        "{problem}"
    );
    assert_eq!(origin.count(), 3);
}

#[tokio::test(start_paused = true)]
async fn what_was_used_up_comes_back() {
    let (gateway, _origin) = limited("limit = \"10/s burst 1 per client_ip\"").await;
    let mut caller = Caller::connect(gateway.main()).await;
    assert_eq!(caller.get("/").await.status, 200);
    eventually("a refusal", async || caller.get("/").await.status == 429).await;
    eventually("a token", async || caller.get("/").await.status == 200).await;
}

#[tokio::test]
async fn a_limit_counts_each_value_of_its_key_apart() {
    let ask_with = |path: &str, host: &str, fields: &str| {
        format!("GET {path} HTTP/1.1\r\nhost: {host}\r\n{fields}\r\n")
    };

    for (key, one, other) in [
        (
            "header:x-key",
            ask_with("/a", "a.test", "x-key: 1\r\n"),
            ask_with("/a", "a.test", "x-key: 2\r\n"),
        ),
        (
            "cookie:id",
            ask_with("/a", "a.test", "cookie: x=y; id=1\r\n"),
            ask_with("/a", "a.test", "cookie: id=2\r\n"),
        ),
        (
            "path:first",
            ask_with("/a", "a.test", ""),
            ask_with("/b", "a.test", ""),
        ),
        (
            "host",
            ask_with("/a", "a.test", ""),
            ask_with("/a", "b.test", ""),
        ),
        (
            "header:x-key,path:first",
            ask_with("/a", "a.test", "x-key: 1\r\n"),
            ask_with("/b", "a.test", "x-key: 1\r\n"),
        ),
    ] {
        let origin = Origin::ok().await;
        let text = in_front_of(&origin.url(), &format!("limit = \"1/h per {key}\""))
            .replace("/**", "/{first}");
        let gateway = Gateway::start(&text).await;
        for (request, status) in [(&one, 200), (&one, 429), (&other, 200), (&other, 429)] {
            assert_eq!(
                ask(gateway.main(), request).await.status,
                status,
                "{key}: {request:?}"
            );
        }
    }
}

#[tokio::test]
async fn one_session_is_one_caller_however_it_is_written() {
    let origin = Origin::ok().await;
    for (key, spellings) in [
        (
            "cookie:id",
            [
                "cookie: id=ab%c3",
                "cookie: id=%61b%C3",
                "cookie: id=\"ab%c3\"",
            ],
        ),
        (
            "header:authorization",
            [
                "authorization: Bearer x",
                "authorization: bearer x",
                "authorization: BEARER   x",
            ],
        ),
    ] {
        let gateway = Gateway::start(&in_front_of(
            &origin.url(),
            &format!("limit = \"1/h per {key}\""),
        ))
        .await;

        for (spelled, status) in spellings.iter().zip([200, 429, 429]) {
            assert_eq!(
                ask(gateway.main(), request("GET /", &[spelled], ""))
                    .await
                    .status,
                status,
                "{spelled}"
            );
        }
    }
}

#[tokio::test]
async fn several_values_are_each_counted_and_requests_without_one_are_skipped() {
    let origin = Origin::ok().await;
    let limit =
        "[limit.keyed]\nrate = \"1/h\"\nburst = 2\nkey = \"header:x-key\"\nmissing = \"skip\"\n";
    let gateway =
        Gateway::start(&(limit.to_string() + &in_front_of(&origin.url(), "limit = \"keyed\"")))
            .await;

    for (fields, status) in [
        (&["x-key: a", "x-key: a"][..], 200),
        (&["x-key: b", "x-key: a"], 200),
        (&["x-key: a", "x-key: c"], 429),
        (&["x-key: a"], 429),
        (&["x-key: b"], 200),
        (&["x-key: b"], 429),
        (&["x-key: c"], 200),
        (&["x-key: d"; 9], 429),
        (&["x-key: d"; 8], 200),
        (&[], 200),
        (&[], 200),
        (&[], 200),
    ] {
        assert_eq!(
            ask(gateway.main(), request("GET /", fields, ""))
                .await
                .status,
            status,
            "{fields:?}"
        );
    }
}

#[tokio::test]
async fn no_way_to_send_two_values_each_escapes_a_limit_that_counts_by_both() {
    let origin = Origin::ok().await;
    let limit = "[limit.keyed]\nrate = \"1/h\"\nkey = [\"header:x-key\", \"cookie:id\"]\n\
                 missing = \"skip\"\n";
    let gateway =
        Gateway::start(&(limit.to_string() + &in_front_of(&origin.url(), "limit = \"keyed\"")))
            .await;

    for (fields, status) in [
        (&["x-key: a", "cookie: id=1"][..], 200),
        (&["x-key: a", "x-key: b", "cookie: id=2; id=1"], 429),
        (&["x-key: c", "x-key: a", "cookie: id=1; id=3"], 429),
        (&["x-key: a", "x-key:", "cookie: id=; id=1"], 429),
        (
            &[
                "x-key: a",
                "x-key: b",
                "x-key: c",
                "cookie: id=4; id=5; id=6",
            ],
            429,
        ),
        (&["x-key: a", "x-key: b", "cookie: id=2; id=3"], 200),
        (&["x-key: a", "x-key: b"], 200),
    ] {
        assert_eq!(
            ask(gateway.main(), request("GET /", fields, ""))
                .await
                .status,
            status,
            "{fields:?}"
        );
    }
}

#[tokio::test]
async fn two_cookies_of_one_name_count_as_none() {
    let origin = Origin::ok().await;
    let gateway =
        Gateway::start(&in_front_of(&origin.url(), "limit = \"1/h per cookie:id\"")).await;
    for (cookies, status) in [
        ("id=1", 200),
        ("id=2; id=1", 200),
        ("id=3; id=1", 429),
        ("id=1; id=4", 429),
    ] {
        let answer = ask(
            gateway.main(),
            format!("GET / HTTP/1.1\r\nhost: a.test\r\ncookie: {cookies}\r\n\r\n"),
        )
        .await;
        assert_eq!(answer.status, status, "{cookies}");
    }
}

#[tokio::test]
async fn another_spelling_is_not_another_key() {
    let origin = Origin::ok().await;
    let text = in_front_of(&origin.url(), "limit = \"1/h per host,path:first\"")
        .replace("/**", "/{first}");
    let gateway = Gateway::start(&text).await;
    for (path, host, status) in [
        ("/abc", "a.test", 200),
        ("/%61bc", "a.test", 429),
        ("//abc", "A.TEST", 429),
        ("/abc", "a.test.:80", 429),
    ] {
        let answer = ask(
            gateway.main(),
            format!("GET {path} HTTP/1.1\r\nhost: {host}\r\n\r\n"),
        )
        .await;
        assert_eq!(answer.status, status, "{host}{path}");
    }
}

#[tokio::test]
async fn a_route_keeps_its_own_count_and_a_named_limit_is_shared() {
    let origin = Origin::ok().await;
    let text = format!(
        "[service.up]\nendpoints = [\"{}\"]\n[limit.shared]\nrate = \"1/h\"\nburst = 2\n\
         key = \"client_ip\"\n\
         [[route]]\nmatch = \"/own/a\"\nservice = \"up\"\nlimit = \"1/h per client_ip\"\n\
         [[route]]\nmatch = \"/own/b\"\nservice = \"up\"\nlimit = \"1/h per client_ip\"\n\
         [[route]]\nmatch = \"/shared/a\"\nservice = \"up\"\nlimit = \"shared\"\n\
         [[route]]\nmatch = \"/shared/b\"\nservice = \"up\"\nlimit = \"shared\"\n",
        origin.url()
    );

    let gateway = Gateway::start(&text).await;
    for (path, status) in [
        ("/own/a", 200),
        ("/own/b", 200),
        ("/own/a", 429),
        ("/own/b", 429),
        ("/shared/a", 200),
        ("/shared/b", 200),
        ("/shared/a", 429),
        ("/shared/b", 429),
    ] {
        assert_eq!(get(gateway.main(), path).await.status, status, "{path}");
    }

    let refused = get(gateway.main(), "/shared/a").await;
    assert_eq!(
        refused.json()["violated-policies"],
        serde_json::json!(["shared"])
    );
    assert_eq!(member(&refused, "ratelimit").0, "shared");
}

#[tokio::test]
async fn several_limits_are_taken_all_or_none() {
    let origin = Origin::ok().await;
    let text = "[limit.wide]\nrate = \"1/h\"\nburst = 3\nkey = \"client_ip\"\n".to_string()
        + &in_front_of(
            &origin.url(),
            "limit = [\"wide\", \"1/h burst 1 per header:x-key\"]",
        );
    let gateway = Gateway::start(&text).await;
    let ask_as = |key: &str| request("GET /", &[&format!("x-key: {key}")], "");
    assert_eq!(ask(gateway.main(), ask_as("a")).await.status, 200);

    // The narrow limit refuses; the wide one must not be charged for it.
    for _ in 0..5 {
        assert_eq!(ask(gateway.main(), ask_as("a")).await.status, 429);
    }

    assert_eq!(ask(gateway.main(), ask_as("b")).await.status, 200);
    assert_eq!(ask(gateway.main(), ask_as("c")).await.status, 200);

    let refused = ask(gateway.main(), ask_as("d")).await;
    assert_eq!(
        refused.json()["violated-policies"],
        serde_json::json!(["wide"])
    );

    let policies = refused
        .fields
        .get("ratelimit-policy")
        .expect("it says what applies");
    assert!(
        policies.contains("\"wide\";q=3") && policies.contains(", "),
        "{policies}"
    );
}

#[tokio::test]
async fn a_shadow_limit_refuses_no_request_and_sends_no_headers() {
    let origin = Origin::ok().await;
    let text = "[limit.dark]\nrate = \"1/h\"\nkey = \"client_ip\"\nmode = \"shadow\"\n".to_string()
        + &in_front_of(&origin.url(), "limit = \"dark\"");
    let gateway = Gateway::start(&text).await;
    for _ in 0..3 {
        let answer = get(gateway.main(), "/").await;
        assert_eq!(answer.status, 200);
        assert!(
            !answer.fields.has("ratelimit") && !answer.fields.has("ratelimit-policy"),
            "{:?}",
            answer.fields
        );
    }
}

#[tokio::test]
async fn a_request_without_a_key_shares_skips_or_is_refused() {
    for (missing, expected) in [
        ("share", [200, 429]),
        ("skip", [200, 200]),
        ("refuse", [429, 429]),
    ] {
        let origin = Origin::ok().await;
        let text = format!(
            "[limit.keyed]\nrate = \"1/h\"\nkey = \"header:x-key\"\nmissing = \"{missing}\"\n"
        ) + &in_front_of(&origin.url(), "limit = \"keyed\"");
        let gateway = Gateway::start(&text).await;

        // An empty value counts as none, and so do two, because endpoints differ in which one they
        // read.
        for (fields, status) in [&["x-key:"][..], &["x-key: b", "x-key: a"]]
            .into_iter()
            .zip(expected)
        {
            let answer = ask(gateway.main(), request("GET /", fields, "")).await;
            assert_eq!(answer.status, status, "{missing}");
            if missing == "refuse" {
                answer.refuses(429, "E4291");
            }
        }

        assert_eq!(
            ask(gateway.main(), request("GET /", &["x-key: c"], ""))
                .await
                .status,
            200,
            "{missing}"
        );
    }
}

#[tokio::test]
async fn what_an_endpoint_says_of_its_own_limits_stays() {
    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            exchange
                .answer("200 OK", "ratelimit: \"theirs\";r=5;t=1\r\n", "ok")
                .await
        })
    })
    .await;

    let gateway = Gateway::start(&in_front_of(
        &origin.url(),
        "limit = \"10/h per client_ip\"",
    ))
    .await;
    let all = get(gateway.main(), "/").await;
    let all = all.fields.all("ratelimit");
    assert!(
        all.len() == 2 && all.contains(&"\"theirs\";r=5;t=1"),
        "{all:?}"
    );
}

#[tokio::test]
async fn a_limit_applies_to_redirects_and_fixed_answers_too() {
    let gateway = Gateway::start(
        "[[route]]\nmatch = \"/**\"\nrespond = { body = \"ok\" }\nlimit = \"1/h per client_ip\"\n",
    )
    .await;
    assert_eq!(get(gateway.main(), "/").await.status, 200);
    get(gateway.main(), "/").await.refuses(429, "E4290");
}

#[tokio::test]
async fn a_refused_grpc_caller_is_told_in_its_own_words() {
    let (gateway, _origin) = limited("limit = \"1/h per client_ip\"").await;
    let mut caller = H2Caller::connect(gateway.main()).await;
    let call = || {
        let request = http2::request(http::Method::POST, "/shop.Cart/Add")
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        request.body(http2::full("x")).expect("a request")
    };

    assert_eq!(caller.send(call()).await.status, 200);
    let refused = caller.send(call()).await;
    assert_eq!(
        (refused.status, refused.header("grpc-status")),
        (http::StatusCode::OK, Some("8"))
    );
    assert_eq!(refused.header("content-type"), Some("application/grpc"));
    assert!(
        refused.headers.contains_key("grpc-message") && refused.headers.contains_key("ratelimit"),
        "{:?}",
        refused.headers
    );
    assert!(refused.body.is_empty());
}

#[tokio::test]
async fn a_limit_is_exact_when_many_ask_at_once() {
    let (gateway, origin) = limited("limit = \"1/h burst 50 per client_ip\"").await;
    let address = gateway.main();
    let mut asking = tokio::task::JoinSet::new();
    for _ in 0..20 {
        asking.spawn(async move {
            let mut caller = Caller::connect(address).await;
            let mut granted = 0;
            for _ in 0..5 {
                granted += usize::from(caller.get("/").await.status == 200);
            }
            granted
        });
    }

    let granted: usize = asking.join_all().await.into_iter().sum();
    assert_eq!((granted, origin.count()), (50, 50));
}

#[tokio::test]
async fn an_address_of_ipv6_counts_with_its_network() {
    let origin = Origin::ok().await;
    let text = "[node]\ntrusted_proxies = [\"127.0.0.0/8\"]\n".to_string()
        + &in_front_of(&origin.url(), "limit = \"1/h per client_ip\"");
    let gateway = Gateway::start(&text).await;
    for (from, status) in [
        ("2001:db8:0:1::1", 200),
        ("2001:db8:0:1:ffff::2", 429),
        ("2001:db8:0:2::1", 200),
        ("192.0.2.1", 200),
        ("::ffff:192.0.2.1", 429),
        ("192.0.2.2", 200),
    ] {
        let answer = ask(
            gateway.main(),
            request("GET /", &[&format!("x-forwarded-for: {from}")], ""),
        )
        .await;
        assert_eq!(answer.status, status, "{from}");
    }
}

#[tokio::test]
async fn many_keys_are_told_apart() {
    let (gateway, _origin) = limited("limit = \"1/h per header:x-key\"").await;
    let mut caller = Caller::connect(gateway.main()).await;
    let ask_as = |key: usize| request("GET /", &[&format!("x-key: k{key}")], "");
    assert_eq!(caller.ask(ask_as(0)).await.status, 200);

    for key in 1..2_000 {
        assert_eq!(caller.ask(ask_as(key)).await.status, 200, "{key}");
    }

    assert_eq!(
        caller.ask(ask_as(0)).await.status,
        429,
        "the first is remembered"
    );
}

#[tokio::test]
async fn a_hundred_a_minute_may_come_at_once() {
    let (gateway, _origin) = limited("limit = \"100/min per client_ip\"").await;
    let mut caller = Caller::connect(gateway.main()).await;
    assert_eq!(member(&caller.get("/").await, "ratelimit").1[0].1, 99);

    for _ in 0..99 {
        assert_eq!(caller.get("/").await.status, 200);
    }

    // On a busy machine, some have come back meanwhile.
    for _ in 0..100 {
        let answer = caller.get("/").await;
        if answer.status != 200 {
            return answer.refuses(429, "E4290");
        }
    }

    panic!("two hundred requests were admitted");
}

#[tokio::test]
async fn callers_are_told_when_there_is_more_and_not_when_there_is_all() {
    let (gateway, _origin) = limited("limit = \"6/min burst 3 per client_ip\"").await;
    for _ in 0..3 {
        let (_, state) = member(&get(gateway.main(), "/").await, "ratelimit");
        assert!(
            state[1].0 == "t" && (9..=10).contains(&state[1].1),
            "one comes back every ten seconds: {state:?}"
        );
    }
}

#[tokio::test]
async fn a_route_may_tell_of_limits_by_older_headers() {
    let limit = "limit = \"6/min burst 2 per client_ip\"";
    let now = || {
        wall_time()
            .duration_since(std::time::UNIX_EPOCH)
            .expect("a time after 1970")
            .as_secs()
    };

    for (headers, standard, older) in [
        ("[]", false, None),
        ("[\"x-ratelimit\"]", false, Some(0)),
        ("[\"ratelimit\", \"x-ratelimit-epoch\"]", true, Some(1)),
    ] {
        let (gateway, _origin) = limited(&format!("{limit}\nlimit_headers = {headers}")).await;
        for (status, left) in [(200, "1"), (200, "0"), (429, "0")] {
            let began = now();
            let answer = get(gateway.main(), "/").await;
            assert_eq!(
                (answer.status, answer.fields.get("ratelimit").is_some()),
                (status, standard),
                "{headers}"
            );

            let field = |name: &str| {
                answer
                    .fields
                    .get(&format!("x-ratelimit-{name}"))
                    .map(String::from)
            };

            let Some(epoch) = older else {
                assert_eq!(field("limit"), None);
                continue;
            };

            assert_eq!(
                (field("limit").as_deref(), field("remaining").as_deref()),
                (Some("2"), Some(left))
            );

            let reset: u64 = field("reset")
                .and_then(|reset| reset.parse().ok())
                .expect("seconds");
            let expected = epoch * began + 8..=epoch * now() + 11;
            assert!(expected.contains(&reset), "{reset} is not in {expected:?}");
        }
    }
}

#[tokio::test]
async fn the_list_of_limits_is_read_page_by_page() {
    let admin = "[admin]\nbind = \"127.0.0.1:0\"\ntoken = { env = \"TOKEN\" }\n";
    let limits = ["c", "a", "d", "b"]
        .map(|name| format!("[limit.{name}]\nrate = \"1/h\"\nkey = \"client_ip\"\n"))
        .concat();
    let route = "[[route]]\nmatch = \"/\"\nlimit = [\"c\", \"a\", \"d\", \"b\"]\nrespond = {}\n";
    let gateway = Gateway::start(&format!("{admin}{limits}{route}")).await;
    let fetch = async |path: &str| {
        let (address, token) = (gateway.admin(), gateway.admin_token());
        ask(
            address,
            format!(
                "GET {path} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\r\n"
            ),
        )
        .await
    };

    let names = |page: &Answer| {
        page.json()["items"]
            .as_array()
            .expect("a list")
            .iter()
            .map(|limit| limit["name"].clone())
            .collect::<Vec<_>>()
    };

    let first = fetch("/v1/limits?limit=2").await;
    let next = format!(
        "/v1/limits?limit=2&cursor={}",
        first.json()["next"].as_str().expect("a cursor")
    );
    assert_eq!(names(&first), ["a", "b"]);
    assert_eq!(
        first.fields.get("link"),
        Some(&*format!("<{next}>; rel=\"next\""))
    );

    let last = fetch(&next).await;
    assert_eq!(names(&last), ["c", "d"]);
    assert!(
        last.json()["next"].is_null() && !last.fields.has("link"),
        "a full page may be the last one"
    );
}
