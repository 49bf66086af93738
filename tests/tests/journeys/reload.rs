//! A reload affects only what has changed.

use crate::inputs::input_size;
use shoal_tests::{
    Caller, Gateway, Origin,
    gateway::whole,
    get, h2, in_front_of,
    net::TcpListener,
    wait::{eventually, until},
    websocket,
};
use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
};
use tokio::sync::mpsc;

fn answering(body: &str) -> String {
    format!("[[route]]\nid = \"page\"\nmatch = \"/page\"\nrespond = {{ body = \"{body}\" }}\n")
}

#[tokio::test]
async fn the_next_request_meets_the_new_revision() {
    let gateway = Gateway::start(&answering("one")).await;
    let mut caller = Caller::connect(gateway.main()).await;
    assert_eq!(caller.get("/page").await.text(), "one");

    gateway
        .reload(&answering("two"))
        .await
        .expect("a good text");
    assert_eq!(caller.get("/page").await.text(), "two");
    assert_eq!(get(gateway.main(), "/page").await.text(), "two");
}

#[tokio::test]
async fn a_bad_text_leaves_the_good_one_in_place() {
    let gateway = Gateway::start(&answering("one")).await;
    let revision = gateway.running().gateway().revision.clone();
    for bad in [
        "[[route]]\nmatch = \"nonsense\"\n",
        "[listen.main]\nbind = \"here\"\n",
        "not toml [",
    ] {
        assert!(gateway.reload(bad).await.is_err(), "{bad}");
        assert_eq!(get(gateway.main(), "/page").await.text(), "one");
    }

    assert_eq!(gateway.running().gateway().revision, revision);
}

#[tokio::test]
async fn a_websocket_on_a_route_that_stays_stays() {
    let origin = websocket::echoing().await;
    let text = |body: &str| in_front_of(&origin.url(), "") + &answering(body);
    let gateway = Gateway::start(&text("one")).await;
    let mut caller = websocket::open(&gateway, "/chat").await;
    for round in 0..5 {
        gateway
            .reload(&text(&format!("round {round}")))
            .await
            .expect("a good text");

        websocket::echo(&mut caller, &format!("after {round}")).await;
        assert_eq!(
            get(gateway.main(), "/page").await.text(),
            format!("round {round}")
        );
    }
}

#[tokio::test]
async fn a_request_in_flight_ends_under_the_rules_it_began_with() {
    let go = Arc::new(tokio::sync::Notify::new());
    let origin = Origin::start({
        let go = go.clone();
        move |exchange| {
            let go = go.clone();
            Box::pin(async move {
                go.notified().await;
                exchange.answer("200 OK", "", "ok").await
            })
        }
    })
    .await;

    let gateway = Gateway::start(&in_front_of(
        &origin.url(),
        "response = { set = { x-rules = \"old\" } }",
    ))
    .await;
    let mut caller = Caller::connect(gateway.main()).await;
    caller.send(shoal_tests::request("GET /", &[], "")).await;

    origin.until("the request", |_| true).await;
    gateway
        .reload(&answering("new"))
        .await
        .expect("a good text");
    go.notify_one();

    let answer = caller.answer().await;
    assert_eq!(
        (answer.status, answer.fields.get("x-rules")),
        (200, Some("old"))
    );
    assert_eq!(caller.get("/page").await.text(), "new");
}

#[tokio::test]
async fn responses_that_go_on_keep_no_replaced_configuration_in_memory() {
    for keys in ["", "cache = true"] {
        let origin = Origin::start(|exchange| {
            Box::pin(async move {
                exchange
                    .say(
                        "HTTP/1.1 200 OK\r\ncache-control: max-age=60\r\n\
                         transfer-encoding: chunked\r\n\r\n",
                    )
                    .await?;
                exchange.chunk("first").await?;
                exchange.silence().await
            })
        })
        .await;
        let text = |body: &str| in_front_of(&origin.url(), keys) + &answering(body);
        let gateway = Gateway::start(&text("one")).await;
        gateway.reload(&text("two")).await.expect("a good text");
        let replaced = Arc::downgrade(&gateway.running().gateway());

        let mut caller = Caller::connect(gateway.main()).await;
        caller.send(shoal_tests::request("GET /h1", &[], "")).await;
        caller.begin().await;

        let mut of_h2 = h2::Framed::connect(gateway.main()).await;
        of_h2
            .send(&h2::Frame::request(1, "GET", "/h2", false))
            .await
            .expect("an open connection");
        of_h2.next_of(h2::DATA).await;

        gateway.reload(&text("three")).await.expect("a good text");
        until("the replaced configuration is freed", || {
            replaced.strong_count() == 0
        })
        .await;
        assert_eq!(origin.open(), 2, "{keys}");
    }
}

#[tokio::test]
async fn connections_to_an_endpoint_survive_a_reload() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(&in_front_of(&origin.url(), "")).await;
    for round in 0..5 {
        assert_eq!(get(gateway.main(), "/").await.status, 200);
        let text = in_front_of(&origin.url(), "") + &answering(&round.to_string());
        gateway.reload(&text).await.expect("a good text");
    }

    assert_eq!(origin.connections(), 1);
}

#[tokio::test]
async fn what_a_caller_has_used_up_stays_used_up() {
    let text = |body: &str| {
        format!(
            "[[route]]\nid = \"page\"\nmatch = \"/page\"\nrespond = {{ body = \"{body}\" }}\n\
             limit = \"1/h per client_ip\"\n"
        )
    };

    let gateway = Gateway::start(&text("one")).await;
    assert_eq!(get(gateway.main(), "/page").await.status, 200);
    gateway.reload(&text("two")).await.expect("a good text");
    get(gateway.main(), "/page").await.refuses(429, "E4290");
}

#[tokio::test(start_paused = true)]
async fn a_new_listener_answers_and_a_removed_one_leaves() {
    let side = "[listen.side]\nbind = \"127.0.0.1:0\"\n";
    let main = "[listen.main]\nbind = \"127.0.0.1:0\"\n";
    let gateway = Gateway::start(&(main.to_string() + &answering("one"))).await;
    let before = gateway.main();
    gateway
        .reload(&format!("{main}{side}{}", answering("two")))
        .await
        .expect("a good text");

    assert_eq!(
        gateway.main(),
        before,
        "a listener that stays keeps its port"
    );

    let beside = gateway.listener("side");
    let mut caller = Caller::connect(beside).await;
    assert_eq!(caller.get("/page").await.text(), "two");

    gateway
        .reload(&(main.to_string() + &answering("three")))
        .await
        .expect("a good text");
    assert_eq!(
        caller.end().await,
        b"",
        "an idle connection of the removed one ends"
    );

    // Its port is free again once whatever was in the backlog is served.
    eventually("the port to be closed", async || {
        Caller::try_connect(beside).await.is_none()
    })
    .await;
    assert_eq!(get(gateway.main(), "/page").await.text(), "three");
}

#[tokio::test]
async fn a_request_on_a_removed_listener_is_answered() {
    let go = Arc::new(tokio::sync::Notify::new());
    let origin = Origin::start({
        let go = go.clone();
        move |exchange| {
            let go = go.clone();
            Box::pin(async move {
                go.notified().await;
                exchange.answer("200 OK", "", "ok").await
            })
        }
    })
    .await;

    let main = "[listen.main]\nbind = \"127.0.0.1:0\"\n";
    let side = "[listen.side]\nbind = \"127.0.0.1:0\"\n";
    let gateway = Gateway::start(&format!("{main}{side}{}", in_front_of(&origin.url(), ""))).await;
    let mut caller = Caller::connect(gateway.listener("side")).await;
    caller.send(shoal_tests::request("GET /", &[], "")).await;
    origin.until("the request", |_| true).await;
    gateway
        .reload(&format!("{main}{}", in_front_of(&origin.url(), "")))
        .await
        .expect("a good text");

    go.notify_one();
    let answer = caller.answer().await;
    assert_eq!(
        (answer.status, answer.fields.get("connection")),
        (200, Some("close"))
    );

    caller.end().await;
}

#[tokio::test]
async fn a_listener_may_get_another_name() {
    let free = shoal_tests::ports::unused_address();
    let text =
        |name: &str, body: &str| format!("[listen.{name}]\nbind = \"{free}\"\n{}", answering(body));
    let gateway = Gateway::start(&text("main", "one")).await;
    assert_eq!(get(free, "/page").await.text(), "one");

    gateway
        .reload(&text("other", "two"))
        .await
        .expect("the address is the node's own");
    assert_eq!(get(free, "/page").await.text(), "two");
}

#[tokio::test]
async fn an_address_in_use_leaves_everything_as_it_was() {
    let taken = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let taken = (taken.local_addr().expect("an address"), taken);
    let gateway = Gateway::start(&answering("one")).await;
    let text = format!(
        "[listen.main]\nbind = \"127.0.0.1:0\"\n[listen.side]\nbind = \"{}\"\n{}",
        taken.0,
        answering("two")
    );

    let error = gateway
        .reload(&text)
        .await
        .expect_err("the address is taken");
    assert!(
        error.contains("listen.side") && error.contains("in use"),
        "{error}"
    );
    assert_eq!(get(gateway.main(), "/page").await.text(), "one");
}

#[tokio::test]
async fn a_node_that_is_in_its_own_way_says_so() {
    let free = shoal_tests::ports::unused_address();
    let text = |address: &str| {
        format!(
            "[listen.main]\nbind = \"{address}\"\ntls = \"none\"\n{}",
            answering("one")
        )
    };

    let gateway = Gateway::start(&text(&free.to_string())).await;
    let error = gateway
        .reload(&text(&format!("0.0.0.0:{}", free.port())))
        .await
        .expect_err("the address includes the one before");
    assert!(
        error.contains(&format!("while this node is listening on {free}")),
        "{error}"
    );
    assert_eq!(get(free, "/page").await.text(), "one");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_request_fails_while_revisions_change() {
    let origin = websocket::echoing().await;
    let text = |round: usize| {
        let routes: String = (0..input_size(30, 200))
            .map(|number| {
                let body = if number % 100 == round % 100 {
                    format!("changed {round}")
                } else {
                    "same".to_string()
                };

                format!(
                    "[[route]]\nid = \"r{number}\"\nmatch = \"/r/{number}\"\n\
                     respond = {{ body = \"{body}\" }}\n"
                )
            })
            .collect();
        in_front_of(&origin.url(), "") + &answering(&round.to_string()) + &routes
    };

    let gateway = Arc::new(Gateway::start(&text(0)).await);
    let mut socket = websocket::open(&gateway, "/chat").await;
    let over = Arc::new(AtomicBool::new(false));
    let answered = Arc::new(AtomicUsize::new(0));
    let mut asking = tokio::task::JoinSet::new();
    for number in 0..4 {
        let over = over.clone();
        let answered = answered.clone();
        let address = gateway.main();
        asking.spawn(async move {
            let mut caller = Caller::connect(address).await;
            while !over.load(SeqCst) {
                let path = if number % 2 == 0 {
                    format!("/r/{}", number * 7)
                } else {
                    "/through".to_string()
                };
                assert_eq!(caller.get(&path).await.status, 200);
                answered.fetch_add(1, SeqCst);
            }
        });
    }

    for round in 1..=input_size(10, 30) {
        if round % 10 == 0 {
            assert!(
                gateway
                    .reload("[[route]]\nmatch = \"bad\"\n")
                    .await
                    .is_err()
            );
        }

        gateway.reload(&text(round)).await.expect("a good text");
        assert_eq!(
            get(gateway.main(), "/page").await.text(),
            round.to_string(),
            "a revision answers before the next one"
        );

        websocket::echo(&mut socket, "still here").await;
    }

    over.store(true, SeqCst);
    asking.join_all().await;
    assert!(answered.load(SeqCst) > 0);
}

#[tokio::test(start_paused = true)]
async fn reloads_are_in_the_audit_log_with_their_author() {
    let admin = "[admin]\nbind = \"127.0.0.1:0\"\n";
    let text = |body: &str| whole(&format!("{admin}{}", answering(body)));
    let watched = Watched::start(&text("one")).await;
    let path = watched.folder.path().join("shoal.toml");
    let gateway = &watched.gateway;
    let first = gateway.running().gateway().revision.to_string();
    write(&path, &text("two"));
    watched.until_told(&["applied"]).await;

    let second = gateway.running().gateway().revision.to_string();
    write(&path, "nonsense");
    watched.until_told(&["applied", "rejected"]).await;

    let token = gateway.admin_token();
    let asks = format!(
        "GET /v1/audit HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {token}\r\n\r\n"
    );
    let page = shoal_tests::ask(gateway.admin(), asks).await.json();
    let entry = |at: usize| {
        ["who", "what", "status"]
            .map(|member| page["items"][at][member].to_string())
            .join(" ")
    };

    assert_eq!(
        [entry(0), entry(1), entry(2)],
        [
            "\"file change\" \"reload\" 400",
            "\"file change\" \"reload\" 200",
            "\"SIGHUP\" \"reload\" 200",
        ]
    );

    assert!(
        page["items"][0]["changed"]["refused"]
            .as_str()
            .is_some_and(|why| why.contains("shoal.toml:1:")),
        "{page:#}"
    );
    assert_eq!(
        page["items"][1]["changed"],
        serde_json::json!({ "revision": { "from": first, "to": second } }),
        "{page:#}"
    );
}

/// A node that reads its configuration from a folder and watches it.
struct Watched {
    gateway: Gateway,
    watching: tokio::task::JoinHandle<()>,
    ask: mpsc::Sender<live::reload_request::ReloadRequest>,
    told: Arc<std::sync::Mutex<Vec<String>>>,
    folder: tempfile::TempDir,
}

impl Watched {
    async fn start(text: &str) -> Self {
        Self::start_with(text, &[]).await
    }

    async fn start_with(text: &str, variables: &[(&str, &str)]) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("shoal.toml");
        write(&path, text);

        let variables = variables.iter();
        let environment = variables.map(|(name, value)| (name.to_string(), value.to_string()));

        let world = shoal_tests::world();
        let files = lifecycle::reload::ConfigFiles {
            path,
            environment: Arc::new(environment.collect()),
        };
        let loaded = files.load(&*world);
        let gateway = loaded
            .gateway
            .unwrap_or_else(|| panic!("{:?}", loaded.problems));
        let gateway = Gateway::from_node(node::start(world, gateway).await.expect("a node"));

        let (ask, asked) = mpsc::channel(1);
        let told = Arc::new(std::sync::Mutex::new(Vec::new()));
        let watching = tokio::spawn({
            let running = gateway.running();
            let told = told.clone();
            async move {
                files
                    .watch(&running, asked, |reloaded| {
                        let name = match reloaded {
                            lifecycle::reload::ReloadOutcome::Applied { .. } => "applied",
                            lifecycle::reload::ReloadOutcome::Rejected { .. } => "rejected",
                        };

                        told.lock()
                            .expect("no test panics in here")
                            .push(name.to_string());
                    })
                    .await;
            }
        });

        let watched = Self {
            gateway,
            watching,
            ask,
            told,
            folder,
        };

        // The first answer says that watching has begun; a change before it could be taken for how
        // things always were.
        watched
            .ask
            .send(live::reload_request::ReloadRequest::default())
            .await
            .expect("the reload task runs");
        watched.until_told(&["applied"]).await;
        watched.told.lock().expect("no test panics in here").clear();
        watched
    }

    fn told(&self) -> Vec<String> {
        self.told.lock().expect("no test panics in here").clone()
    }

    async fn until_told(&self, expected: &[&str]) {
        until(&format!("{expected:?}"), || self.told() == expected).await;
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.watching.abort();
    }
}

/// As editors and deployments do it: whole, under another name first.
fn write(path: &Path, text: &str) {
    let beside = path.with_extension("new");
    std::fs::write(&beside, whole(text)).expect("a file");
    std::fs::rename(beside, path).expect("a file");
}

#[tokio::test(start_paused = true)]
async fn a_changed_file_is_read_again_by_itself() {
    let watched = Watched::start(&answering("one")).await;
    let file = watched.folder.path().join("shoal.toml");
    assert_eq!(get(watched.gateway.main(), "/page").await.text(), "one");

    write(&file, &answering("two"));
    watched.until_told(&["applied"]).await;
    assert_eq!(get(watched.gateway.main(), "/page").await.text(), "two");

    write(&file, "[[route]]\nmatch = \"bad\"\n");
    watched.until_told(&["applied", "rejected"]).await;
    assert_eq!(get(watched.gateway.main(), "/page").await.text(), "two");

    write(&file, &answering("three"));
    watched
        .until_told(&["applied", "rejected", "applied"])
        .await;
    assert_eq!(get(watched.gateway.main(), "/page").await.text(), "three");
}

#[tokio::test]
async fn a_signal_reads_the_file_again_at_once() {
    let watched = Watched::start(&answering("one")).await;
    write(&watched.folder.path().join("shoal.toml"), &answering("two"));
    watched
        .ask
        .send(live::reload_request::ReloadRequest::default())
        .await
        .expect("the reload task runs");

    until("the new text", || {
        watched.told().contains(&"applied".to_string())
    })
    .await;
    assert_eq!(get(watched.gateway.main(), "/page").await.text(), "two");
}

#[tokio::test(start_paused = true)]
async fn a_file_that_comes_into_an_included_folder_is_found() {
    let folder_text = format!("include = [\"routes.d/*.toml\"]\n{}", answering("one"));
    let watched = Watched::start(&folder_text).await;
    let routes = watched.folder.path().join("routes.d");
    std::fs::create_dir(&routes).expect("a folder");
    std::fs::write(
        routes.join("more.toml"),
        "[[route]]\nmatch = \"/more\"\nrespond = { body = \"more\" }\n",
    )
    .expect("a file");

    watched.until_told(&["applied"]).await;
    assert_eq!(get(watched.gateway.main(), "/more").await.text(), "more");

    std::fs::remove_file(routes.join("more.toml")).expect("the file");
    watched.until_told(&["applied", "applied"]).await;
    get(watched.gateway.main(), "/more")
        .await
        .refuses(404, "E4040");
}

#[tokio::test(start_paused = true)]
async fn a_renewed_certificate_is_noticed_by_itself() {
    let authority = shoal_tests::certificates::Authority::new();
    let successor = shoal_tests::certificates::Authority::new();
    let files = authority.issue("gateway", &["shop.test"]);
    let text = shoal_tests::listener(&format!("tls = {}", files.toml())) + &answering("one");
    let watched = Watched::start(&text).await;
    assert_eq!(
        authority
            .call(watched.gateway.main(), "shop.test")
            .await
            .get("/page")
            .await
            .text(),
        "one"
    );

    let renewed = successor.issue("gateway", &["shop.test"]);
    std::fs::copy(&renewed.cert, &files.cert).expect("a copy");
    std::fs::copy(&renewed.key, &files.key).expect("a copy");
    let address = watched.gateway.main();
    eventually("the new certificate", async || {
        successor.try_call(address, "shop.test", None).await.is_ok()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_emptied_before_it_is_written_anew_closes_nothing() {
    let watched = Watched::start(&answering("one")).await;
    let file = watched.folder.path().join("shoal.toml");
    let serves = async || assert_eq!(get(watched.gateway.main(), "/page").await.text(), "one");
    std::fs::write(&file, "").expect("a file");
    watched.until_told(&["rejected"]).await;
    serves().await;

    // Half of a file may be a sound one.
    for half in [
        "[admin]\nenabled = false\n",
        "[listen.main]\nbind = \"127.0.0.1:0\"\n",
    ] {
        std::fs::write(&file, half).expect("a file");
        watched
            .ask
            .send(live::reload_request::ReloadRequest::default())
            .await
            .expect("the reload task runs");

        let told = watched.told().len();
        until("the half is refused", || watched.told().len() > told).await;
        assert_eq!(watched.told().last().map(String::as_str), Some("rejected"));
        serves().await;
    }
}

#[tokio::test]
async fn an_operator_may_mean_a_configuration_without_routes() {
    let watched = Watched::start(&answering("one")).await;
    write(&watched.folder.path().join("shoal.toml"), "");

    let ask = async |allow_empty| {
        let (answer, answered) = tokio::sync::oneshot::channel();
        watched
            .ask
            .send(live::reload_request::ReloadRequest {
                allow_empty,
                reply: Some(answer),
            })
            .await
            .expect("the reload task runs");

        answered.await.expect("an answer")
    };

    let why = ask(false).await.expect_err("it has no route");
    assert!(
        why.contains("no route") && why.contains("--allow-empty"),
        "{why}"
    );
    assert_eq!(ask(true).await.expect("it is meant").changed, "routes -1");

    get(watched.gateway.main(), "/page")
        .await
        .refuses(404, "E4040");
}

#[tokio::test]
async fn the_last_route_is_removed_where_files_are_never_incomplete() {
    let watched = Watched::start_with(&answering("one"), &[("SHOAL_ALLOW_EMPTY", "true")]).await;
    write(&watched.folder.path().join("shoal.toml"), "");

    let is_removed = async || get(watched.gateway.main(), "/page").await.status == 404;
    eventually("the removal", is_removed).await;
}

#[tokio::test]
async fn what_a_restart_is_needed_for_is_told_until_then_and_not_shown_as_in_effect() {
    let text = |workers: &str| format!("[node]\n{workers}{}", answering("one"));
    let watched = Watched::start(&text("")).await;
    let ask = async |workers: &str| {
        write(&watched.folder.path().join("shoal.toml"), &text(workers));
        let (answer, answered) = tokio::sync::oneshot::channel();
        watched
            .ask
            .send(live::reload_request::ReloadRequest {
                reply: Some(answer),
                ..Default::default()
            })
            .await
            .expect("the reload task runs");

        answered.await.expect("an answer").expect("it is good")
    };

    for (workers, later) in [
        ("workers = 2\n", 1),
        ("workers = 2\n# A comment.\n", 1),
        ("", 0),
    ] {
        let done = ask(workers).await;
        assert_eq!(done.later.len(), later, "{workers:?}: {done:?}");
    }
}
