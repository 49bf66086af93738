//! Routes store requests and answer 202; each is delivered or becomes a dead letter.

mod accidents;
mod status_pages;

use serde_json::json;
use shoal_tests::{
    Gateway, Origin,
    cluster::{Cluster, together},
    gateway,
    setups::queues::{admin, post, post_to, scripted, until_counts},
    tokens::{Issuer, SigningKey},
    wait::until,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};
use tempfile::TempDir;

fn configuration(folder: &TempDir, origin: &Origin, deliver: &str, route: &str) -> String {
    format!(
        "[node]\nstate_dir = {:?}\n[admin]\nbind = '127.0.0.1:0'\ntoken = {{ env = 'TOKEN' }}\n\
         [service.up]\nendpoints = ['{}']\n\
         [queue.q]\nsize = '1MiB'\ndeliver = {{ service = 'up', backoff = '1ms', {deliver} }}\n\
         [[route]]\nmatch = '/{{name}}'\n{route}\n",
        folder.path(),
        origin.url()
    )
}

async fn serving(origin: &Origin, deliver: &str, route: &str) -> (Gateway, TempDir) {
    let folder = tempfile::tempdir().expect("a folder");
    (
        Gateway::start(&configuration(&folder, origin, deliver, route)).await,
        folder,
    )
}

#[tokio::test(start_paused = true)]
async fn a_message_has_its_body_and_its_caller_and_no_credential_and_a_key_counts_by_caller() {
    let origin = scripted().await;
    let key = SigningKey::new("k");
    let issuer = Issuer::start(&[&key]).await;
    let route = format!(
        "enqueue = {{ queue = 'q', headers = ['X-Signature'] }}\n[auth.staff]\ntype = 'jwt'\n\
         issuer = '{}'\naudiences = 'shop'\nforward = true",
        issuer.url()
    );
    let (gateway, folder) = serving(&origin, "at_once = 1", &route).await;

    let [ana, bo] = ["ana", "bo"].map(|name| {
        format!(
            "authorization: Bearer {}",
            key.sign(&issuer.claims(json!({ "sub": name })))
        )
    });

    let sent = async |caller: &str, body| {
        post(
            &gateway,
            "/a?b=c",
            &[
                caller,
                "idempotency-key: 1",
                "x-signature: s",
                "x-other: o",
                "cookie: a=b",
            ],
            body,
        )
        .await
    };

    let first = sent(&ana, " 200\n").await;
    let again = sent(&ana, " 200\n").await;
    assert_eq!(
        (
            first.status,
            again.json(),
            again.fields.get("idempotent-replayed")
        ),
        (202, first.json(), Some("true"))
    );

    sent(&ana, "201").await.refuses(422, "E4220");
    assert_ne!(sent(&bo, " 200\n").await.json(), first.json());

    until_counts(&gateway, 0, 0).await;
    let delivered = origin.requests();
    assert_eq!(
        (
            delivered.len(),
            &*delivered[0].target,
            &delivered[0].body[..]
        ),
        (2, "/a?b=c", &b" 200\n"[..])
    );

    let field = |name| delivered[0].fields.get(name);
    assert_eq!(
        ["x-shoal-message-id", "x-signature", "x-shoal-attempt"].map(field),
        [first.json()["id"].as_str(), Some("s"), Some("1")]
    );
    assert_eq!(["authorization", "cookie", "x-other"].map(field), [None; 3]);
    assert_eq!(delivered[0].fields.all("host").len(), 1);
    assert!(
        ["x-shoal-client", "x-request-id", "x-forwarded-for"]
            .map(field)
            .iter()
            .all(Option::is_some)
    );

    #[expect(clippy::disallowed_methods, reason = "the files are what is tested")]
    let stored =
        std::fs::read(folder.path().join("queues/q.waiting.0000000001")).expect("its file");
    assert!(!String::from_utf8_lossy(&stored).contains(&ana[ana.len() - 40..]));
}

#[tokio::test(start_paused = true)]
async fn callers_that_are_not_known_share_a_key_only_if_the_route_says_so() {
    let origin = scripted().await;
    for (route, is_shared) in [
        ("enqueue = 'q'", false),
        (
            "enqueue = { queue = 'q', id = 'header:idempotency-key' }",
            true,
        ),
    ] {
        let (gateway, _folder) = serving(&origin, "at_once = 1", route).await;
        let id = async || {
            post(&gateway, "/a", &["idempotency-key: 1"], "")
                .await
                .json()
        };
        assert_eq!(id().await == id().await, is_shared, "{route}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_that_keeps_failing_is_a_dead_letter_until_it_is_replayed_or_discarded() {
    let origin = scripted().await;
    let (gateway, _folder) = serving(
        &origin,
        "attempts = 2",
        "enqueue = { queue = 'q', group = 'path:name' }",
    )
    .await;

    for (target, statuses) in [
        ("/a?1", "429 429 408"),
        ("/a?2", "408 408"),
        ("/a?3", "400"),
        ("/a?4", ""),
    ] {
        assert_eq!(post(&gateway, target, &[], statuses).await.status, 202);
    }

    until_counts(&gateway, 0, 2).await;
    let targets = || {
        origin
            .requests()
            .iter()
            .map(|request| request.target[3..].to_string())
            .collect::<String>()
    };

    assert_eq!(targets(), "11112234");
    let dead = admin(&gateway, "GET /v1/queues/q/dead", json!({}))
        .await
        .json()["nodes"][0]["dead"]
        .take();
    assert_eq!(
        [&dead[0]["failure"], &dead[1]["failure"]],
        ["attempt 2: status 408: why not", "status 400: why not"]
    );

    admin(
        &gateway,
        "POST /v1/queues/q/replay",
        json!({ "id": dead[1]["id"] }),
    )
    .await;

    until_counts(&gateway, 0, 1).await;
    assert_eq!(
        admin(&gateway, "POST /v1/queues/q/discard", json!({}))
            .await
            .status,
        422
    );
    assert_eq!(
        admin(
            &gateway,
            "POST /v1/queues/q/discard",
            json!({ "all": true })
        )
        .await
        .json()["nodes"][0]["count"],
        1
    );
    assert_eq!(targets(), "111122343");
    assert!(
        admin(&gateway, "GET /metrics", json!({}))
            .await
            .text()
            .contains("shoal_queue_messages_total{queue=\"q\",result=\"dead\"} 2")
    );

    admin(&gateway, "POST /v1/queues/other/pause", json!({}))
        .await
        .refuses(404, "E9062");
}

#[tokio::test(start_paused = true)]
async fn a_paused_queue_fills_up_and_keeps_its_messages_through_a_restart_and_without_its_configuration()
 {
    let origin = scripted().await;
    let (gateway, folder) = serving(&origin, "at_once = 1", "enqueue = 'q'").await;
    until_counts(&gateway, 0, 0).await;
    admin(&gateway, "POST /v1/queues/q/pause", json!({})).await;

    let body = " ".repeat(400_000);
    assert_eq!(
        [
            post(&gateway, "/a", &[], &body).await.status,
            post(&gateway, "/b", &[], &body).await.status
        ],
        [202; 2]
    );

    let full = post(&gateway, "/c", &[], &body).await;
    assert_eq!(full.fields.get("retry-after"), Some("5"));

    full.refuses(503, "E5303");
    gateway.drain(Duration::ZERO, Duration::from_secs(60)).await;
    drop(gateway);

    let whole = configuration(&folder, &origin, "at_once = 1", "enqueue = 'q'");
    let gateway = Gateway::start(whole.split("[queue.q]").next().expect("a start")).await;
    assert_eq!(until_counts(&gateway, 2, 0).await["state"], "unconfigured");

    gateway.reload(&whole).await.expect("it is served");
    assert_eq!(
        (
            until_counts(&gateway, 2, 0).await["state"].as_str(),
            origin.count()
        ),
        (Some("paused"), 0)
    );

    admin(&gateway, "POST /v1/queues/q/resume", json!({})).await;
    gateway.drain(Duration::ZERO, Duration::from_secs(60)).await;
    assert_eq!(origin.count(), 2, "a node that leaves delivers its backlog");
}

#[tokio::test(start_paused = true)]
async fn callers_do_not_wait_for_an_endpoint_which_never_has_more_than_at_once_from_all_nodes() {
    let gate = Arc::new(tokio::sync::Semaphore::new(0));
    let counts = Arc::new([0, 0].map(AtomicUsize::new));
    let shared = (gate.clone(), counts.clone());
    let origin = Origin::start(move |exchange| {
        let (gate, counts) = shared.clone();
        Box::pin(async move {
            counts[1].fetch_max(counts[0].fetch_add(1, SeqCst) + 1, SeqCst);
            gate.acquire().await.expect("it is open").forget();
            counts[0].fetch_sub(1, SeqCst);
            exchange.answer("200 OK", "", "").await
        })
    })
    .await;

    let rest = format!(
        "[service.up]\nendpoints = ['{}']\n[queue.q]\ndeliver = {{ service = 'up', at_once = 2 }}\n\
         [[route]]\nmatch = '/a'\nenqueue = 'q'",
        origin.url()
    );

    let cluster = Cluster::new();
    let (_seats, nodes) =
        together(["a", "b", "c"].map(|name| cluster.enrolled(name, "eu").with(&rest))).await;
    for node in nodes.iter().cycle().take(30) {
        assert_eq!(post_to(node.main(), "/a", &[], "").await.status, 202);
    }

    until("two are in flight", || counts[0].load(SeqCst) >= 2).await;
    for arrived in 3..=30 {
        gate.add_permits(1);
        until("the next one has arrived", || origin.count() >= arrived).await;
    }

    gate.add_permits(2);
    assert_eq!(counts[1].load(SeqCst), 2);
}

#[test]
fn a_queue_in_the_redis_of_the_cache_is_worth_a_warning() {
    let text = "node.name = 'a'\ncluster = { name = 'c', bind = '127.0.0.1:7900' }\n\
                redis.address = '127.0.0.1:6379'\nqueue.q.type = 'redis'\n";
    let warns = |region| {
        let loaded = config_reader::load_text(
            "a.toml".as_ref(),
            &format!("{text}cache.region = '{region}'"),
            &config::OsSource::default(),
        );
        loaded
            .problems
            .iter()
            .any(|problem| problem.code == "W4032")
    };
    assert_eq!(["redis", "peers"].map(warns), [true, false]);
}

#[test]
fn what_a_queue_cannot_do_is_an_error() {
    let start = "node.state_dir = '/var/lib/shoal'\nservice.up.endpoints = ['http://a']\n\
                 queue.q.deliver.service = 'up'\n[[route]]\nmatch = '/'\n";
    for (text, code) in [
        (format!("{start}enqueue = 'p'"), "E2007"),
        (
            format!("{start}enqueue = 'q'").replace("= 'up'", "= 'down'"),
            "unknown service `down`",
        ),
        (
            format!("{start}enqueue = 'q'").replace("node.state_dir", "node.name = 'a' #"),
            "state_dir",
        ),
        (
            format!("{start}enqueue = 'q'\nrespond.status = 200"),
            "`enqueue` and `respond` cannot be used on the same route",
        ),
        (format!("{start}enqueue = 'p'\nservice = 'up'"), "E2007"),
        (
            "node.state_dir = '/a'\n[queue.q]".into(),
            "missing required key `deliver`",
        ),
        (
            "queue.q.type = 'redis'".into(),
            "requires a [redis] section",
        ),
        (
            "queue.q = { type = 'amqp', url = 'amqp://a/queues/b', size = '1GiB' }".into(),
            "does not apply to queues of type `amqp`",
        ),
        (
            "queue.q = { type = 'amqp', url = 'amqp://a' }".into(),
            "missing queue name",
        ),
        (
            "queue.q = { type = 'amqp', url = 'amqp://u:p@a/queues/b' }".into(),
            "`url` must not contain a username or password",
        ),
        (
            "queue.q = { type = 'servicebus', url = 'amqps://a/b' }".into(),
            "missing required key `credentials`",
        ),
        (
            "queue.q = { type = 'servicebus', connection_string = { env = 'TOKEN' } }".into(),
            "missing `Endpoint`",
        ),
        (
            format!("{start}enqueue = {{ queue = 'q', group = 'path:a' }}"),
            "no capture named `a`",
        ),
        (
            format!("{start}enqueue = {{ queue = 'q', id = 'body:items[].id' }}"),
            "does not select a single field",
        ),
        (
            format!("{start}enqueue = {{ queue = 'q', status = 201 }}"),
            "use 200 or 202",
        ),
        (
            format!("{start}enqueue = {{ queue = 'q', headers = 'Cookie' }}"),
            "credential headers cannot be stored",
        ),
        (
            format!("{start}enqueue = 'q'\nrequest.set.x-key = {{ env = 'TOKEN' }}"),
            "contains a credential",
        ),
    ] {
        assert!(
            gateway::read(&text).is_err_and(|problems| problems.contains(code)),
            "{text}: {:?}",
            gateway::read(&text).err()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn any_delivered_header_may_name_a_tenant_unless_the_route_ignores_it() {
    let origin = scripted().await;
    let key = SigningKey::new("k");
    let issuer = Issuer::start(&[&key]).await;
    let route = format!(
        "enqueue = {{ queue = 'q', headers = ['x-clinic', 'x-retry-count'], \
         ignore_headers = ['x-retry-count'] }}\n\
         [auth.staff]\ntype = 'jwt'\nissuer = '{}'\naudiences = 'shop'",
        issuer.url()
    );
    let (gateway, _folder) = serving(&origin, "at_once = 1", &route).await;
    let token = key.sign(&issuer.claims(json!({ "sub": "ana" })));
    let caller = format!("authorization: Bearer {token}");

    for (clinic, retries, is_replayed) in [("a", 0, false), ("b", 0, false), ("a", 1, true)] {
        let (clinic, retries) = (
            format!("x-clinic: {clinic}"),
            format!("x-retry-count: {retries}"),
        );
        let fields = [&*caller, "idempotency-key: 1", &clinic, &retries];
        let answer = post(&gateway, "/a", &fields, "200").await;
        assert_eq!(
            answer.fields.has("idempotent-replayed"),
            is_replayed,
            "{clinic}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_forwarded_host_or_a_precondition_sets_a_message_apart() {
    let origin = scripted().await;
    let folder = tempfile::tempdir().expect("a folder");
    let route = "enqueue = { queue = 'q', id = 'header:x-event' }";
    let text = configuration(&folder, &origin, "at_once = 1", route)
        .replace("[node]", "[node]\ntrusted_proxies = ['127.0.0.0/8']");
    let gateway = Gateway::start(&text).await;

    for (field, is_replayed) in [
        ("x-forwarded-host: a.test", false),
        ("x-forwarded-host: b.test", false),
        ("x-forwarded-host: a.test", true),
        ("if-match: \"1\"", false),
        ("if-match: \"2\"", false),
        ("if-match: \"1\"", true),
    ] {
        let answer = post(&gateway, "/a", &["x-event: 1", field], "200").await;
        assert_eq!(
            answer.fields.has("idempotent-replayed"),
            is_replayed,
            "{field}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn anonymous_tenants_with_the_same_event_id_lose_no_message() {
    let origin = scripted().await;
    let route = "enqueue = { queue = 'q', id = 'header:x-event', headers = ['x-tenant'] }\n\
                 request.query.set.shop = '{cookie.shop}'";
    let (gateway, _folder) = serving(&origin, "at_once = 1", route).await;

    for (tenant, cookie, is_replayed) in [
        ("x-tenant: a", "cookie: shop=a", false),
        ("x-tenant: b", "cookie: shop=a", false),
        ("x-tenant: a", "cookie: shop=b", false),
        ("x-tenant: a", "cookie: shop=a; seen=1", true),
    ] {
        let answer = post(&gateway, "/a", &["x-event: 1", tenant, cookie], "200").await;
        assert_eq!(answer.fields.has("idempotent-replayed"), is_replayed);
    }
}
