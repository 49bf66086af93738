//! A node near its memory bound, or whose workers are behind, refuses the least important work and
//! stays alive.

use http::Method;
use serde_json::Value;
use shoal_tests::{
    Answer, Caller, Gateway, Origin, ask,
    gateway::read,
    get,
    h2::{Frame, Framed, HEADERS, RST_STREAM},
    http2::{self, H2Caller},
    machine::Machine,
    request,
    wait::{eventually, eventually_some, until},
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::sync::Notify;

const BOUND: &str = "memory = \"1000MiB\"";
const IMPORTANCES: [&str; 4] = ["background", "low", "normal", "critical"];

/// MiB of `BOUND` at which normal requests, new connections, and all requests are refused.
const NO_NORMAL: u64 = 840;
const NO_CONNECTIONS: u64 = 880;
const NOTHING: u64 = 950;

/// A route for each importance, `main` with health pages and `plain` without.
fn file(node: &str, rest: &str) -> String {
    let routes = IMPORTANCES.map(|name| {
        format!(
            "[[route]]\nmatch = \"/{name}\"\nimportance = \"{name}\"\n\
             respond = {{ status = 200 }}\n"
        )
    });

    let listeners = "[listen.main]\nbind = \"127.0.0.1:0\"\nserve = [\"health\"]\n[listen.plain]\n\
                     bind = \"127.0.0.1:0\"\n";
    format!(
        "[node]\n{node}\n{listeners}[admin]\nbind = \"127.0.0.1:0\"\n{}{rest}",
        routes.concat()
    )
}

fn route_to(origin: &Origin) -> String {
    format!(
        "[service.up]\nendpoints = [\"{}\"]\n[[route]]\nmatch = \"/up\"\nservice = \"up\"\n",
        origin.url()
    )
}

async fn served(gateway: &Gateway) -> Vec<&'static str> {
    let mut served = Vec::new();
    for name in IMPORTANCES {
        match get(gateway.main(), &format!("/{name}")).await {
            answer if answer.status == 200 => served.push(name),
            answer => assert_eq!((answer.status, answer.code().as_str()), (503, "E5300")),
        }
    }

    served
}

async fn admin(gateway: &Gateway, path: &str) -> Answer {
    ask(
        gateway.admin(),
        format!(
            "GET {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {}\r\n\r\n",
            gateway.admin_token()
        ),
    )
    .await
}

async fn metric(gateway: &Gateway, series: &str) -> f64 {
    let page = admin(gateway, "/metrics").await.text();
    page.lines()
        .find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
        .unwrap_or_else(|| panic!("no {series} in {page}"))
}

/// Repeats `step` until the node has this event.
async fn event(gateway: &Gateway, what: &str, step: impl Fn()) -> Value {
    eventually_some(what, async || {
        step();
        let page = admin(gateway, "/v1/events?kind=node").await.json();
        page["items"]
            .as_array()
            .expect("a list")
            .iter()
            .find(|event| event["what"] == what)
            .cloned()
    })
    .await
}

#[tokio::test]
async fn the_least_important_requests_are_refused_first_and_served_again_afterwards() {
    let (machine, gateway) = Machine::start(&file(BOUND, "")).await;
    for (used, refused) in [
        (700, 0),
        (760, 1),
        (800, 2),
        (NO_NORMAL, 3),
        (NOTHING, 4),
        (NO_NORMAL, 3),
        (100, 0),
    ] {
        machine.uses(used);
        assert_eq!(
            served(&gateway).await,
            IMPORTANCES[refused..],
            "at {used} MiB"
        );
    }

    machine.uses(800);
    assert_eq!(
        ask(
            gateway.main(),
            request("GET /critical", &["X-Importance: low"], "")
        )
        .await
        .status,
        503
    );
}

#[tokio::test]
async fn a_refusal_says_when_to_return_and_uses_up_no_limit() {
    let limited = "[[route]]\nmatch = \"/once\"\nlimit = [\"1/h per client_ip\"]\n\
                   respond = { status = 200 }\n";
    let (machine, gateway) = Machine::start(&file(BOUND, limited)).await;
    machine.uses(NO_NORMAL);

    let mut waits = BTreeSet::new();
    for _ in 0..100 {
        let refused = get(gateway.main(), "/once").await;
        assert_eq!(refused.fields.get("connection"), Some("close"));

        waits.insert(
            refused
                .fields
                .get("retry-after")
                .expect("it says when")
                .to_string(),
        );
    }

    assert_eq!(Vec::from_iter(waits), ["1", "2", "3", "4"]);
    let call = http2::request(Method::POST, "/once")
        .header("content-type", "application/grpc")
        .body(http2::nothing());
    let reply = H2Caller::connect(gateway.main())
        .await
        .send(call.expect("a request"))
        .await;
    assert_eq!(reply.header("grpc-status"), Some("14"));

    machine.uses(100);
    assert_eq!(
        [
            get(gateway.main(), "/once").await.status,
            get(gateway.main(), "/once").await.status
        ],
        [200, 429]
    );
}

#[tokio::test(start_paused = true)]
async fn operators_are_told_when_it_began_why_and_when_it_ended() {
    let (machine, gateway) = Machine::start(&file(BOUND, "")).await;
    machine.uses(NO_NORMAL);

    let id = get(gateway.main(), "/normal").await.json()["request_id"]
        .as_str()
        .expect("an error has the id")
        .to_string();
    let story = admin(&gateway, &format!("/v1/requests?id={id}"))
        .await
        .text();
    assert!(story.contains("E5300"), "{story}");

    let began = event(&gateway, "overloaded", || ()).await;
    assert!(
        began["text"]
            .as_str()
            .is_some_and(|text| text.ends_with("memory usage is 840 of 1000 MiB")),
        "{began}"
    );
    assert_eq!(
        metric(&gateway, "shoal_node_overload_step{cause=\"memory\"}").await,
        12.0
    );

    machine.uses(100);
    assert_eq!(
        event(&gateway, "overloaded_no_more", || machine
            .skip(Duration::from_secs(1)))
        .await["refused"],
        1
    );
}

#[tokio::test]
async fn new_connections_are_refused_while_open_ones_and_health_pages_go_on() {
    let (machine, gateway) = Machine::start(&file(BOUND, "")).await;
    let mut open = Caller::connect(gateway.listener("plain")).await;
    assert_eq!(open.get("/critical").await.status, 200);

    machine.uses(NO_CONNECTIONS);
    assert_eq!(
        Caller::connect(gateway.listener("plain")).await.end().await,
        b""
    );
    assert_eq!(open.get("/critical").await.status, 200);

    machine.uses(NOTHING);
    for path in ["/livez", "/readyz", "/startupz"] {
        let answer = get(gateway.main(), path).await;
        assert_eq!(
            (answer.status, answer.fields.get("connection")),
            (200, Some("close"))
        );
        assert_eq!(
            H2Caller::connect(gateway.main())
                .await
                .get(path)
                .await
                .status,
            200
        );
        assert_eq!(admin(&gateway, path).await.status, 200);
    }
}

#[tokio::test]
async fn silent_connections_do_not_keep_a_health_check_out() {
    let (machine, gateway) = Machine::start(&file(BOUND, "")).await;
    machine.uses(NOTHING);
    let mut silent = Vec::new();
    for _ in 0..200 {
        silent.push(Caller::connect(gateway.main()).await);
    }

    assert_eq!(get(gateway.main(), "/readyz").await.status, 200);
    assert!(
        metric(
            &gateway,
            "shoal_connections_refused_total{listener=\"main\",reason=\"overloaded\"}"
        )
        .await
            >= 40.0
    );
}

#[tokio::test(start_paused = true)]
async fn a_stalled_caller_makes_room_and_a_request_that_waits_for_its_endpoint_goes_on() {
    let go = Arc::new(Notify::new());
    let origin = answering_at(go.clone(), 2).await;
    let (machine, gateway) = Machine::start(
        &file(BOUND, &route_to(&origin))
            .replace("serve = ", "bounds = { head_timeout = \"1h\" }\nserve = "),
    )
    .await;
    let mut stalled = Caller::connect(gateway.main()).await;
    let mut waiting = Caller::connect(gateway.main()).await;
    stalled.send("GET /normal HTTP/1.1\r\nHost: a").await;
    waiting.send(request("GET /up", &[], "")).await;
    until("the endpoint has the request", || origin.count() == 1).await;

    let mut uploading = Caller::connect(gateway.main()).await;
    uploading
        .send("POST /up HTTP/1.1\r\nHost: a\r\nContent-Length: 1000\r\n\r\nx")
        .await;
    until("the endpoint has the upload", || origin.count() == 2).await;
    machine.skip(Duration::from_secs(3));
    machine.uses(NO_NORMAL);
    assert_eq!([stalled.end().await, uploading.end().await], [b"", b""]);

    go.notify_one();
    go.notify_one();
    assert_eq!(waiting.answer().await.status, 200);
}

#[tokio::test]
async fn buffered_bodies_get_a_share_of_the_memory_bound() {
    let origin = Origin::start(|exchange| {
        let body = format!("\"{}\"", "x".repeat(13 << 20));
        Box::pin(exchange.answer("200 OK", "content-type: application/json\r\n", body))
    })
    .await;
    let edits = "response.max_body = '16MiB'\nresponse.json.remove = 'a'\n";

    for (bound, status) in [(BOUND, 200), ("memory = '64MiB'", 503)] {
        let (machine, gateway) = Machine::start(&file(bound, &(route_to(&origin) + edits))).await;
        machine.uses(10);
        assert_eq!(get(gateway.main(), "/up").await.status, status);
    }
}

/// An endpoint that answers with so many bytes when it is told to.
async fn answering_at(go: Arc<Notify>, length: usize) -> Origin {
    Origin::start(move |exchange| {
        let go = go.clone();
        Box::pin(async move {
            go.notified().await;
            exchange.answer("200 OK", "", vec![b'x'; length]).await
        })
    })
    .await
}

#[tokio::test]
async fn a_large_response_to_a_request_that_was_admitted_earlier_is_not_kept_without_memory() {
    let go = Arc::new(Notify::new());
    let origin = answering_at(go.clone(), 1 << 20).await;
    let (machine, gateway) = Machine::start(&file(BOUND, &route_to(&origin))).await;
    let mut caller = Framed::connect(gateway.main()).await;
    caller
        .send(&Frame::request(1, "GET", "/up", false))
        .await
        .expect("it is open");

    until("the endpoint has the request", || origin.count() == 1).await;
    machine.uses(NOTHING);
    go.notify_one();
    assert_eq!(caller.next_of(RST_STREAM).await.stream, 1);

    caller
        .send(&Frame::request(3, "GET", "/readyz", false))
        .await
        .expect("the connection goes on");
    assert_eq!(caller.next_of(HEADERS).await.stream, 3);
}

#[tokio::test]
async fn a_caller_of_http2_that_opens_no_window_makes_room() {
    let page = "[[route]]\nmatch = \"/page\"\nrespond = { status = 200, body = \"unread\" }\n";
    let (machine, gateway) = Machine::start(&file(BOUND, page)).await;
    const INITIAL_WINDOW_SIZE: u16 = 4;

    for (used, patience) in [(NO_NORMAL, 3), (NOTHING, 1)] {
        machine.uses(100);
        let mut caller = Framed::connect_with(gateway.main(), &[(INITIAL_WINDOW_SIZE, 0)]).await;
        caller
            .send(&Frame::request(1, "GET", "/page", false))
            .await
            .expect("it is open");
        caller.next_of(HEADERS).await;

        until("the connection is closed", || {
            machine.skip(Duration::from_secs(patience));
            machine.uses(used);
            gateway.connections() == 0
        })
        .await;
    }

    assert_eq!(
        metric(
            &gateway,
            "shoal_connections_ended_total{listener=\"main\",reason=\"memory\"}"
        )
        .await,
        2.0
    );
}

#[tokio::test]
async fn an_upload_that_was_admitted_earlier_is_cut_off_without_memory() {
    let origin = answering_at(Arc::default(), 0).await;
    let (machine, gateway) = Machine::start(&file(BOUND, &route_to(&origin))).await;
    let mut caller = Caller::connect(gateway.main()).await;
    caller
        .send("POST /up HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000\r\n\r\nx")
        .await;
    until("the endpoint has the request", || origin.count() == 1).await;
    machine.uses(NOTHING);

    let _ = caller.try_send(vec![b'x'; 30_000]).await;
    until("the connection is closed", || gateway.connections() == 0).await;
    assert_eq!(
        metric(
            &gateway,
            "shoal_connections_ended_total{listener=\"main\",reason=\"memory\"}"
        )
        .await,
        1.0
    );
}

#[tokio::test]
async fn a_node_that_cannot_read_its_memory_keeps_what_it_knew() {
    let (machine, gateway) = Machine::start(&file(BOUND, "")).await;
    machine.look();
    assert_eq!(served(&gateway).await, IMPORTANCES);

    machine.uses(NO_NORMAL);
    machine.remove_files();
    machine.look();
    assert_eq!(served(&gateway).await, ["critical"]);
}

#[tokio::test]
async fn a_reload_changes_the_bound_and_a_stopped_node_looks_no_more() {
    let (machine, gateway) = Machine::start(&file("", "")).await;
    for (node, refused) in [
        ("", 0),
        (BOUND, 3),
        ("memory = \"2GiB\"", 0),
        (BOUND, 3),
        ("", 0),
    ] {
        gateway.reload(&file(node, "")).await.expect("it is valid");
        assert!(machine.uses(NO_NORMAL));
        assert_eq!(
            served(&gateway).await,
            IMPORTANCES[refused..],
            "with {node}"
        );
    }

    gateway.drain(Duration::ZERO, Duration::ZERO).await;
    assert!(!machine.look());
}

#[tokio::test(start_paused = true)]
async fn workers_that_are_behind_refuse_only_while_the_file_says_so() {
    let (machine, gateway) = Machine::start(&file("", "")).await;
    gateway
        .reload(&file("overload = true", ""))
        .await
        .expect("it is valid");

    // For the node, every wait takes a tenth of a second longer than it should.
    let delaying = async {
        loop {
            machine.skip(Duration::from_millis(100));
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };

    let checking = async {
        let began = event(&gateway, "overloaded", || ()).await;
        assert!(
            began["text"]
                .as_str()
                .is_some_and(|text| text.contains("worker threads are lagging")),
            "{began}"
        );

        eventually("refusals", async || served(&gateway).await == ["critical"]).await;
        gateway
            .reload(&file("overload = false", ""))
            .await
            .expect("it is valid");
        eventually("no refusals", async || {
            served(&gateway).await == IMPORTANCES
        })
        .await;
    };

    tokio::select! {
        () = checking => {}
        () = delaying => {}
    }
}

#[test]
fn the_keys_do_not_change_the_revision_and_a_bound_too_small_to_run_is_refused() {
    let revision = |node| read(&file(node, "")).map(|gateway| gateway.revision);
    assert_eq!(
        revision("memory = \"64MiB\"\noverload = true"),
        revision("")
    );
    assert!(revision("memory = \"63MiB\"").is_err_and(|problem| problem.contains("64MiB")));
}

const V1: &str = "40 36 0:36 / /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory\n";
const V2: &str = "30 25 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";
const MIB: u64 = 1 << 20;

/// Checks the MiB in use and the bound of a process with 100 MiB. Files are below `/sys/fs/cgroup`,
/// and `M` in them stands for MiB.
async fn check_cgroup(
    machine: &Machine,
    gateway: &Gateway,
    cgroup: &str,
    mounts: &str,
    files: &[(&str, &str)],
    expected: [u64; 2],
) {
    machine.remove_files();
    machine.write("/proc/self/cgroup", cgroup);
    machine.write(
        "/proc/self/mountinfo",
        &format!("22 1 8:1 / / rw - ext4 /dev/sda1 rw\n{mounts}"),
    );

    for (path, text) in files {
        let bytes = |word: &str| {
            word.strip_suffix('M')
                .and_then(|number| number.parse::<u64>().ok())
                .map(|number| (number * MIB).to_string())
        };

        let line = |line: &str| {
            line.split(' ')
                .map(|word| bytes(word).unwrap_or_else(|| word.into()))
                .collect::<Vec<_>>()
                .join(" ")
                + "\n"
        };

        machine.write(
            &format!("/sys/fs/cgroup/{path}"),
            &text.lines().map(line).collect::<String>(),
        );
    }

    machine.skip(Duration::from_secs(1));
    machine.uses(100);

    let found = [
        metric(gateway, "shoal_node_memory_used_bytes").await,
        metric(gateway, "shoal_node_memory_bound_bytes").await,
    ];
    assert_eq!(
        found.map(|bytes| bytes as u64 / MIB),
        expected,
        "in {cgroup} with {files:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn the_bound_is_what_the_limits_of_a_cgroup_of_version_2_leave() {
    let (machine, gateway) = Machine::start(&file("", "")).await;
    let check = async |cgroup, files: &[(&str, &str)], expected| {
        check_cgroup(&machine, &gateway, cgroup, V2, files, expected).await
    };

    // A container sees its own cgroup as the root, and is resized.
    check("0::/\n", &[("memory.max", "max")], [0, 0]).await;
    check("0::/\n", &[("memory.max", "512M")], [100, 512]).await;
    check(
        "0::/\n",
        &[("memory.max", "2048M"), ("memory.high", "1024M")],
        [100, 1024],
    )
    .await;

    // The page cache does not count, and the buffers of sockets do.
    let stat =
        "anon 100M\nanon_thp 50M\nfile 380M\nactive_file 300M\nsock 20M\nslab_reclaimable 10M";
    check(
        "0::/\n",
        &[
            ("memory.max", "512M"),
            ("memory.current", "510M"),
            ("memory.stat", stat),
        ],
        [120, 512],
    )
    .await;

    // A parent is tighter, or is shared with others.
    check(
        "0::/a/b:c\n",
        &[("a/b:c/memory.max", "1024M"), ("a/memory.max", "300M")],
        [100, 300],
    )
    .await;

    check(
        "0::/a/b\n",
        &[
            ("a/b/memory.max", "max"),
            ("a/memory.max", "9000M"),
            ("a/memory.stat", "anon 8100M"),
        ],
        [100, 1000],
    )
    .await;
    assert_eq!(served(&gateway).await, IMPORTANCES);

    check(
        "0::/../elsewhere\n",
        &[
            ("../elsewhere/memory.max", "200M"),
            ("memory.max", "nonsense"),
        ],
        [0, 0],
    )
    .await;
    check("0::/\n", &[("memory.max", "120M")], [100, 120]).await;
    assert_eq!(served(&gateway).await, ["critical"]);

    gateway.reload(&file(BOUND, "")).await.expect("it is valid");
    check("0::/\n", &[("memory.max", "120M")], [100, 1000]).await;
}

#[tokio::test(start_paused = true)]
async fn the_bound_is_what_the_limits_of_a_cgroup_of_version_1_leave() {
    let (machine, gateway) = Machine::start(&file("", "")).await;
    let check = async |cgroup, mounts: &str, files: &[(&str, &str)], expected| {
        check_cgroup(&machine, &gateway, cgroup, mounts, files, expected).await;
    };

    let root = "memory/memory.limit_in_bytes";
    let own = "memory/a/memory.limit_in_bytes";
    check(
        "4:memory:/a\n",
        V1,
        &[(root, "9223372036854771712"), (own, "9223372036854710272")],
        [0, 0],
    )
    .await;

    check(
        "4:memory:/a\n",
        V1,
        &[
            (own, "512M"),
            ("memory/a/memory.stat", "total_cache 400M\ntotal_rss 100M"),
        ],
        [100, 512],
    )
    .await;

    check(
        "4:memory:/a\n",
        V1,
        &[(own, "512M"), (root, "256M")],
        [100, 256],
    )
    .await;

    // Both versions are mounted.
    check(
        "4:memory:/a\n0::/\n",
        &format!("{V2}{V1}"),
        &[(own, "512M"), ("memory.max", "200M")],
        [100, 512],
    )
    .await;

    // Only the container's own cgroup is mounted, under the name that it has on the host or not.
    let mounted = V1.replace(" / ", " /docker\\134x2d1 ");
    check(
        "4:memory:/docker\\x2d1/a\n",
        &mounted,
        &[(own, "400M")],
        [100, 400],
    )
    .await;

    check(
        "4:memory:/docker\\x2d1\n",
        &mounted,
        &[
            (root, "512M"),
            ("memory/memory.stat", "hierarchical_memory_limit 300M"),
        ],
        [100, 300],
    )
    .await;
    check("4:memory:/\n", &mounted, &[(root, "512M")], [100, 512]).await;
    check("4:memory:/not/mounted\n", "", &[(root, "512M")], [0, 0]).await;
}
