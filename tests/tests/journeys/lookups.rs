//! Lookups: what they send, how routes read them, and what a caller gets when they fail.

use serde_json::json;
use shoal_tests::{
    Answer, Gateway, Origin, ask,
    clock::{at_once, takes_ms},
    cluster::Cluster,
    get, listener,
    manual::recipe,
    request,
    setups::{
        bodies::{ADMIN, admin},
        cache::send,
        cache_region::region,
        together::write,
    },
    wait::eventually,
};
use std::time::Duration;
use tempfile::TempDir;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

/// A service that answers by the first segment of the path.
async fn facts() -> Origin {
    Origin::start(|exchange| {
        Box::pin(async move {
            let target = exchange.request.target.clone();
            let mut segments = target.split(['/', '?']).skip(1);
            let (kind, last) = (segments.next().unwrap_or(""), segments.next().unwrap_or(""));

            let (status, fields, body) = match kind {
                "status" => (last, "retry-after: 7\r\n", "a secret".to_string()),
                "large" => ("200", "", format!("[{}0]", "0,".repeat(600_000))),
                "many" => ("200", "", format!("[{}0]", "0,".repeat(30_000))),
                "account" => {
                    let orders = vec![json!({ "id": 1 }); last.parse().unwrap_or(0)];
                    let owner = json!({ "name": "ann", "city": "Oslo" });
                    let account = json!({ "orders": orders, "allow": true, "owner": owner, "roles": ["banned"] });
                    ("200", "", account.to_string())
                }
                "stalled" => {
                    exchange
                        .say("HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n{")
                        .await?;
                    return exchange.silence().await;
                }
                "failing" => {
                    sleep(Duration::from_millis(100)).await;
                    (last, "", String::new())
                }
                "deep" => ("200", "", "[".repeat(200) + &"]".repeat(200)),
                "twice" => ("200", "", r#"{"allow":false,"allow":true}"#.into()),
                "ids" => (
                    "200",
                    "",
                    r#"{"a":18446744073709551616,"b":18446744073709551617}"#.into(),
                ),
                "page" => ("200", "", "<html>".into()),
                "xml" => (
                    "200",
                    "content-type: text/xml\r\n",
                    "<a><b>1</b></a>".into(),
                ),
                "elements" => ("200", "content-type: text/xml\r\n", "<a><b>true</b><c d='e'>1</c><f>1</f><f>2</f></a>".into()),
                "silent" => return exchange.silence().await,
                _ => {
                    if kind == "slow" {
                        sleep(Duration::from_millis(100)).await;
                    }
                    let fact = json!({
                        "name": last,
                        "allow": last != "denied",
                        "account": { "tier": last },
                        "odd": "a\"b</c>\r\nx: y",
                        "up": "..",
                        "none": null,
                        "empty": "",
                        "padded": "admin ",
                    });
                    ("200", "", fact.to_string())
                }
            };
            exchange
                .answer(&format!("{status} Said"), fields, body)
                .await
        })
    })
    .await
}

struct Rig {
    gateway: Gateway,
    facts: Origin,
    shop: Origin,
    _folder: TempDir,
}

impl Rig {
    /// `TEMPLATE` in `text` stands for the path of a file with `template`.
    async fn start(text: &str, template: &str) -> Self {
        let (facts, shop) = (facts().await, Origin::ok().await);
        let folder = tempfile::tempdir().expect("a folder");
        write(folder.path(), "page.json.j2", template);

        let file = format!("{:?}", folder.path().join("page.json.j2"));
        let text = format!(
            "{ADMIN}{}{}",
            services(&facts, &shop),
            text.replace("TEMPLATE", &file)
        );
        Self {
            gateway: Gateway::start(&text).await,
            facts,
            shop,
            _folder: folder,
        }
    }

    async fn get(&self, path: &str) -> Answer {
        get(self.gateway.main(), path).await
    }
}

fn services(facts: &Origin, shop: &Origin) -> String {
    format!(
        "[service.facts]\nendpoints = ['{}']\n[service.shop]\nendpoints = ['{}']\n",
        facts.url(),
        shop.url()
    )
}

fn lookup(name: &str, path: &str, keys: &str) -> String {
    format!("[lookup.{name}]\nservice = 'facts'\npath = '{path}'\n{keys}\n")
}

fn forwarding(pattern: &str, keys: &str) -> String {
    format!("[[route]]\nmatch = '{pattern}'\nservice = 'shop'\n{keys}\n")
}

fn page(lookups: &str) -> String {
    format!("[[route]]\nmatch = '/'\nlookup = {lookups}\nrespond.template = TEMPLATE\n")
}

#[tokio::test(start_paused = true)]
async fn the_authoriser_of_the_manual_decides_by_its_body_and_gets_only_what_is_named() {
    let (facts, shop) = (facts().await, Origin::ok().await);
    let text = recipe("lookups.md", "[lookup.verdict]")
        .replace("127.0.0.1:8080", "127.0.0.1:0")
        .replace("http://127.0.0.1:3000", &shop.url())
        .replace("http://127.0.0.1:3001", &facts.url());
    let gateway = Gateway::start(&text).await;

    let fields = [
        "authorization: Bearer a",
        "cookie: private=1",
        "x-tier: forged",
    ];
    let answer = send(gateway.main(), "GET /orders/gold", &fields).await;
    assert_eq!(
        (answer.status, answer.fields.get("cache-control")),
        (200, Some("private"))
    );
    assert_eq!(shop.last().fields.all("x-tier"), ["gold"]);

    let asked = facts.last();
    assert_eq!(asked.target, "/orders/gold/access");
    assert_eq!(asked.fields.get("authorization"), Some("Bearer a"));
    assert_eq!(
        asked.fields.get("x-request-id"),
        shop.last().fields.get("x-request-id")
    );
    assert!(!asked.fields.has("cookie") && !asked.fields.has("x-tier"));

    get(gateway.main(), "/orders/denied")
        .await
        .refuses(403, "E4038");
    assert_eq!(shop.count(), 1);
}

#[tokio::test(start_paused = true)]
async fn lookups_run_at_once_unless_one_reads_another() {
    let template = "[{{ lookup.a.name }}, {{ lookup.b.name }}, {{ lookup.c.name }}]";
    for (third, millis, names) in [
        ("/slow/c", 100, ["a", "b", "c"]),
        ("/slow/{lookup.a.name}", 200, ["a", "b", "a"]),
    ] {
        let lookups = [("a", "/slow/a"), ("b", "/slow/b"), ("c", third)];
        let text = lookups.map(|(name, path)| lookup(name, path, "")).concat();
        let rig = Rig::start(&(text + &page("['c', 'b', 'a']")), template).await;

        let answer = takes_ms(millis, rig.get("/")).await;
        assert_eq!(answer.json(), json!(names));
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_lookup_is_an_error_that_names_its_cause_to_operators_only() {
    let keys = "timeout = '1s'\npass_statuses = [429]";
    let text =
        lookup("fact", "/{kind}/{id}", keys) + &forwarding("/{kind}/{id}", "lookup = 'fact'");
    let rig = Rig::start(&text, "").await;

    for (path, cause) in [
        ("/status/404", "status 404"),
        ("/status/302", "status 302"),
        ("/large/1", "max_body"),
        ("/deep/1", "nesting depth"),
        ("/twice/1", "duplicate JSON key"),
        ("/page/1", "not valid UTF-8 JSON"),
        ("/silent/1", "E504"),
    ] {
        let answer = rig.get(path).await;
        answer.refuses(503, "E5316");
        assert!(!answer.text().contains(cause));

        let id = answer.fields.get("x-request-id").expect("an id");
        let told = admin(&rig.gateway, &format!("GET /v1/requests?id={id}"), "").await;
        let told = &told.json()["items"][0];
        assert_eq!(told["lookups"], "fact=failed", "{told}");
        assert!(told["lookup_error"].to_string().contains(cause), "{told}");
    }

    let passed = rig.get("/status/429").await;
    passed.refuses(429, "E4305");
    assert_eq!(passed.fields.get("retry-after"), Some("7"));
    assert!(!passed.text().contains("a secret"));
    assert_eq!(rig.shop.count(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_response_without_a_part_says_so_and_no_condition_passes_without_it() {
    let text = [
        lookup("a", "/status/500", "failure = 'pass'"),
        lookup("b", "/of/{lookup.a.name}", "failure = 'pass'"),
        page("['a', 'b']"),
        forwarding("/needs", "lookup = 'a'\nrequire = '!lookup.a.banned'"),
        forwarding(
            "/may",
            "lookup = 'a'\nrequire = '!has(lookup.a) || !lookup.a.banned'",
        ),
    ];
    let rig = Rig::start(&text.concat(), "{{ lookup.b | default([]) }}").await;

    let answer = rig.get("/").await;
    assert_eq!(answer.json(), json!([]));
    assert_eq!(answer.fields.all("x-missing-lookups"), ["a", "b"]);
    assert_eq!(answer.fields.get("cache-control"), Some("no-store"));
    rig.get("/needs").await.refuses(503, "E5316");
    assert_eq!(rig.get("/may").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn no_value_leaves_its_segment_even_where_a_failure_would_pass() {
    let text = [
        lookup(
            "fact",
            "/of/{query.id}",
            "query.q = '{query.q}'\nfailure = 'pass'",
        ),
        forwarding(
            "/a",
            "lookup = 'fact'\nrequest.path = '/to/{lookup.fact.name}'",
        ),
        forwarding(
            "/up",
            "lookup = 'fact'\nrequest.path = '/to/{lookup.fact.up}/x'",
        ),
        forwarding("/query", "request.path = '/to/{query.id}'"),
    ];
    let rig = Rig::start(&text.concat(), "").await;

    assert_eq!(rig.get("/a?id=7&q=a%26b%3Dc").await.status, 200);
    assert_eq!(rig.facts.last().target, "/of/7?q=a%26b%3Dc");
    assert!(rig.shop.last().target.starts_with("/to/7?"));
    assert_eq!(rig.get("/query?id=a%3Fb").await.status, 200);
    assert!(rig.shop.last().target.starts_with("/to/a%3Fb?"));

    for id in [
        "..",
        "%2e",
        "a%2Fb",
        "a%5Cb",
        "a;b",
        "%252e%252e",
        "%00",
        "1&id=2",
    ] {
        for route in ["a", "query"] {
            rig.get(&format!("/{route}?q=1&id={id}"))
                .await
                .refuses(400, "E4009");
        }
    }
    rig.get("/query").await.refuses(400, "E4009");
    rig.get("/up?id=7&q=1").await.refuses(503, "E5316");
    assert_eq!((rig.facts.count(), rig.shop.count()), (2, 2));
}

#[tokio::test(start_paused = true)]
async fn what_a_lookup_returns_stays_text() {
    let edits = "lookup = 'fact'\nrequest.set.x-odd = '{lookup.fact.odd}'";
    let text = [
        lookup("fact", "/of/a", ""),
        page("'fact'"),
        forwarding("/header", edits),
    ];
    let rig = Rig::start(&text.concat(), r#"{"odd": "is {{ lookup.fact.odd }}"}"#).await;

    assert_eq!(
        rig.get("/").await.json(),
        json!({ "odd": "is a\"b</c>\r\nx: y" })
    );
    rig.get("/header").await.refuses(503, "E5316");
    assert_eq!(rig.shop.count(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_page_reads_xml_and_long_lists_and_blames_no_caller_for_a_missing_field() {
    let lookups = lookup("a", "/xml/a", "xml.lists = 'b'") + &lookup("b", "/many/b", "");
    let text = lookups + &page("['a', 'b']");

    let whole = "[{{ lookup.a.a.b }}{% for n in lookup.b %},{{ n }}{% endfor %}]";
    let answer = Rig::start(&text, whole).await.get("/").await.json();
    assert_eq!((&answer[0], &answer[30_001]), (&json!(["1"]), &json!(0)));

    let lacking = Rig::start(&text, "{{ lookup.a.c }}").await;
    lacking.get("/").await.refuses(502, "E5024");
}

#[tokio::test(start_paused = true)]
async fn the_text_of_xml_is_never_unequal_only_because_of_its_form() {
    for (condition, status) in [
        ("lookup.x.a.b != true", 403),
        ("lookup.x.a.?b != optional.of(true)", 403),
        ("!(lookup.x.a.b in [true, null])", 403),
        ("!(lookup.x.a.b in {true: 1})", 403),
        ("lookup.x.a != {'b': true}", 403),
        ("lookup.x.a.c != '1'", 403),
        ("lookup.x.a.f != '1'", 403),
        ("bool(lookup.x.a.b) && lookup.x.a != ''", 200),
        (
            "'b' in lookup.x.a && !('z' in lookup.x.a) && '2' in lookup.x.a.f",
            200,
        ),
    ] {
        let keys = format!("lookup = 'x'\nrequire = {condition:?}");
        let text = lookup("x", "/elements/a", "xml = {}") + &forwarding("/", &keys);
        let rig = Rig::start(&text, "").await;
        assert_eq!(rig.get("/").await.status, status, "{condition}");
    }
}

#[tokio::test(start_paused = true)]
async fn limits_precede_lookups_and_the_routes_deadline_ends_them() {
    let keys = "lookup = 'fact'\nlimit = '1/h per all'\ndeadlines.total = '2s'";
    let text = lookup("fact", "/silent/a", "failure = 'pass'") + &forwarding("/", keys);
    let rig = Rig::start(&text, "").await;

    let began = Instant::now();
    assert_eq!(rig.get("/").await.status, 504);
    assert_eq!(began.elapsed().as_secs(), 2);
    assert_eq!(rig.get("/").await.status, 429);
    assert_eq!((rig.facts.count(), rig.shop.count()), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn what_is_sent_for_a_caller_keeps_its_cached_responses_apart() {
    let cached = "cache.ttl = '1m'";
    let edits = "lookup = 'fact'\nrequest.set.x-tier = '{lookup.fact.name}'";
    let text = [
        lookup(
            "fact",
            "/of/{header.x-user}",
            &format!("headers.x-org = '{{cookie.org}}'\n{cached}"),
        ),
        forwarding("/", &format!("{edits}\nrequest.keep = []\n{cached}")),
    ];
    let rig = Rig::start(&text.concat(), "").await;

    for (user, org, fetches) in [
        ("ann", "a", (1, 1)),
        ("ann", "a", (1, 1)),
        ("ann", "b", (2, 1)),
        ("bob", "b", (3, 2)),
    ] {
        let fields = [format!("x-user: {user}"), format!("cookie: org={org}")];
        let answer = send(rig.gateway.main(), "GET /", &[&fields[0], &fields[1]]).await;
        assert_eq!(answer.status, 200);
        assert_eq!(
            (rig.facts.count(), rig.shop.count()),
            fetches,
            "{user} {org}"
        );
    }

    admin(
        &rig.gateway,
        "POST /v1/cache/purge",
        r#"{"routes":["lookup:fact"]}"#,
    )
    .await;
    send(
        rig.gateway.main(),
        "GET /",
        &["x-user: bob", "cookie: org=b"],
    )
    .await;
    assert_eq!(rig.facts.count(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_thousand_callers_at_three_nodes_cause_one_fetch_and_a_write_purges_it_everywhere() {
    let (facts, shop) = (facts().await, Origin::ok().await);
    let text = [
        listener("") + "[cache]\nwait = '1s'\n" + &services(&facts, &shop),
        lookup(
            "fact",
            "/slow/{id}",
            "cache = { ttl = '1h', tags = 'account:{id}' }",
        ),
        "[[route]]\nmatch = 'GET /{id}'\nlookup = 'fact'\nrespond.body = ''\n".into(),
        forwarding("PUT /accounts/{id}", "purge = 'account:{id}'"),
    ];
    let cluster = Cluster::new();
    let nodes = region(&cluster, &text.concat(), |page| page["peers"] == 2).await;

    let mut callers = JoinSet::new();
    for node in nodes.iter().cycle().take(1000) {
        callers.spawn(get(node.main(), "/ann"));
    }
    let answers = at_once(callers.join_all()).await;
    assert!(answers.iter().all(|it| it.status == 200));
    assert_eq!(
        facts.count(),
        1,
        "{}",
        nodes[1].get("/v1/cache").await.text()
    );

    send(nodes[0].main(), "PUT /accounts/ann", &["content-length: 0"]).await;
    eventually("a new fetch at another node", async || {
        get(nodes[2].main(), "/ann").await;
        facts.count() == 2
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_lookup_that_leads_back_to_its_route_ends() {
    let text = |url: &str| {
        format!(
            "[service.facts]\nendpoints = ['{url}']\n{}[[route]]\nmatch = '/'\nlookup = 'own'\nrespond.body = '1'\n",
            lookup("own", "/", "")
        )
    };
    let gateway = Gateway::start(&text("http://127.0.0.1:1")).await;
    let own = format!("http://{}", gateway.main());
    gateway.reload(&text(&own)).await.expect("it is valid");

    let began = Instant::now();
    get(gateway.main(), "/").await.refuses(503, "E5316");
    assert!(began.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn explain_lists_lookups_and_their_conditions_without_sending_them() {
    let keys = "lookup = 'fact'\nrequire = 'lookup.fact.allow'";
    let rig = Rig::start(&(lookup("fact", "/of/a", "") + &forwarding("/", keys)), "").await;

    let asked = r#"{"method":"GET","url":"http://shop.test/"}"#;
    let explained = admin(&rig.gateway, "POST /v1/explain", asked).await.json();
    let rules = explained["rules"]
        .as_array()
        .unwrap_or_else(|| panic!("{explained}"))
        .iter();
    let rules: Vec<_> = rules
        .map(|rule| json!([rule["key"], rule["result"]]))
        .collect();
    assert_eq!(
        json!(rules),
        json!([["lookup", "not_asked"], ["require", "not_asked"]])
    );
    assert_eq!(rig.facts.count(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_request_does_not_go_on_without_a_value_that_it_should_get() {
    let edited = |name: &str, edit: &str| {
        forwarding(&format!("/{name}"), &format!("lookup = 'fact'\n{edit}"))
    };
    let text = [
        lookup("fact", "/of/a", ""),
        lookup("gone", "/status/500", "failure = 'pass'"),
        forwarding(
            "/failed",
            "lookup = 'gone'\nrequest.query.set.tenant = '{lookup.gone.tenant}'",
        ),
        forwarding(
            "/default",
            "lookup = 'gone'\nrequest.query.set.tenant.expr = \"has(lookup.gone) ? lookup.gone.tenant : 'none'\"",
        ),
        edited("null", "request.query.set.tenant.expr = 'lookup.fact.none'"),
        edited("empty", "request.query.set.tenant = '{lookup.fact.empty}'"),
        edited("padded", "request.set.x-user = '{lookup.fact.padded}'"),
        edited("tag", "purge = 'of:{lookup.fact.tenant}'"),
        edited("query", "request.query.set.tenant = '{lookup.fact.tenant}'"),
        edited("header", "request.set.x-tenant.expr = 'lookup.fact.tenant'"),
        edited("json", "request.json.set.a = ['{lookup.fact.tenant}']"),
        edited("alone", "request.json.set.a = '{lookup.fact.none}'"),
        edited(
            "joined",
            "request.query.set.of = '{lookup.fact.name}:{query.user}'",
        ),
        edited(
            "beside",
            "request.set.x-of = '{lookup.fact.name}:{query.user}'",
        ),
        edited(
            "optional",
            "request.set.x-tenant.expr = 'lookup.fact.?tenant'",
        ),
    ];
    let rig = Rig::start(&text.concat(), "").await;

    for path in [
        "/query", "/header", "/json", "/failed", "/null", "/empty", "/padded", "/tag", "/alone",
    ] {
        rig.get(path).await.refuses(503, "E5316");
    }
    for path in ["/joined", "/beside?user=a%0Ab"] {
        rig.get(path).await.refuses(400, "E4009");
    }
    assert_eq!(
        (rig.get("/optional").await.status, rig.shop.count()),
        (200, 1)
    );

    rig.get("/default").await;
    assert_eq!(rig.shop.last().target, "/default?tenant=none");
    rig.get("/joined?user=b").await;
    assert_eq!(rig.shop.last().target, "/joined?user=b&of=a%3Ab");
}

#[tokio::test(start_paused = true)]
async fn neither_a_rejected_lookup_nor_a_missing_parameter_counts_as_an_outage() {
    let keys = "query.user.expr = 'query.user'\nfailure = 'pass'";
    let allowing = "lookup = 'fact'\nrequire = '!has(lookup.fact) || lookup.fact.allow'\n\
                    response.set.cdn-cache-control = 'max-age=600'";
    let text = lookup("fact", "/status/{status}", keys) + &forwarding("/{status}", allowing);
    let rig = Rig::start(&text, "").await;

    rig.get("/414?user=a").await.refuses(503, "E5316");
    rig.get("/429?user=a").await.refuses(503, "E5316");
    assert_eq!(rig.get("/500").await.status, 400);

    let passed = rig.get("/500?user=a").await;
    assert_eq!(
        (passed.status, passed.fields.get("cdn-cache-control")),
        (200, None)
    );
}

#[tokio::test(start_paused = true)]
async fn a_caller_cannot_feign_the_outage_that_a_condition_allows_for() {
    let keys = "headers.x-user.expr = 'query.user'\nfailure = 'pass'";
    let allowing = "lookup = 'fact'\nrequire = '!has(lookup.fact) || lookup.fact.allow'";
    let text = lookup("fact", "/of/{query.id}", keys) + &forwarding("/", allowing);
    let rig = Rig::start(&text, "").await;

    for (query, status) in [
        ("id=denied&user=a", 403),
        ("id=denied&user=a&user=b", 400),
        ("id=denied&user=a%20", 400),
        ("user=a", 400),
        ("id=other&user=a", 200),
    ] {
        assert_eq!(
            rig.get(&format!("/?{query}")).await.status,
            status,
            "{query}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_cannot_leave_out_what_a_verdict_by_status_needs() {
    let keys = "query.user = '{query.user}'\nfailure = 'pass'\npass_statuses = [403]";
    let text = lookup("ban", "/status/403", keys) + &forwarding("/", "lookup = 'ban'");
    let rig = Rig::start(&text, "").await;

    rig.get("/?user=a").await.refuses(403, "E4305");
    assert_eq!((rig.get("/").await.status, rig.shop.count()), (400, 0));
}

#[tokio::test(start_paused = true)]
async fn a_lookup_is_not_cached_without_a_tag_that_should_purge_it() {
    let keys = "cache = { ttl = '1h', tags = 'of:{query.user}' }";
    let text = lookup("fact", "/of/a", keys) + &forwarding("/", "lookup = 'fact'");
    let rig = Rig::start(&text, "").await;

    for (path, fetches) in [("/", 1), ("/", 2), ("/?user=a", 3), ("/?user=a", 3)] {
        rig.get(path).await;
        assert_eq!(rig.facts.count(), fetches, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn long_ids_keep_their_digits() {
    let text = [
        lookup("ids", "/ids/a", ""),
        forwarding(
            "/same",
            "lookup = 'ids'\nrequire = 'lookup.ids.a == lookup.ids.b'",
        ),
        forwarding(
            "/to",
            "lookup = 'ids'\nrequest.path = '/{lookup.ids.b}'\nrequire = []",
        ),
    ];
    let rig = Rig::start(&text.concat(), "").await;

    rig.get("/same").await.refuses(403, "E4038");
    rig.get("/to").await;
    assert_eq!(rig.shop.last().target, "/18446744073709551617");
}

#[tokio::test(start_paused = true)]
async fn a_file_is_served_only_under_the_name_that_a_lookup_was_asked_about() {
    let folder = tempfile::tempdir().expect("a folder");
    for name in ["a.html", "a.tar.gz"] {
        write(folder.path(), name, name);
    }
    let route = format!(
        "[[route]]\nmatch = '/{{id}}'\nlookup = 'fact'\nfiles = {{ folder = {:?}, endings = '.html' }}",
        folder.path()
    );
    let rig = Rig::start(&(lookup("fact", "/of/{id}", "") + &route), "").await;

    for (path, status) in [("/a.html", 200), ("/a.tar.gz", 200), ("/a", 404)] {
        assert_eq!(rig.get(path).await.status, status, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_check_relies_on_a_header_that_the_caller_keeps_from_the_service() {
    let text = lookup("fact", "/of/{header.x-tenant}", "")
        + &forwarding("/asked", "lookup = 'fact'")
        + &forwarding("/required", "require = \"'x-tenant' in headers\"");
    let rig = Rig::start(&text, "").await;

    for (line, refused) in [("GET /asked", 400), ("GET /required", 403)] {
        for (listed, status) in [("keep-alive", 200), ("keep-alive, X-Tenant", refused)] {
            let fields = ["x-tenant: acme", &format!("connection: {listed}")];
            let answer = ask(rig.gateway.main(), request(line, &fields, "")).await;
            assert_eq!(answer.status, status, "{line} {listed}");
        }
    }
    assert_eq!(rig.shop.count(), 2);
}

#[tokio::test(start_paused = true)]
async fn an_escaped_placeholder_of_a_lookup_is_sent_as_text() {
    let rig = Rig::start(&forwarding("/", "request.set.x-a = '{{}lookup.a.b}'"), "").await;

    rig.get("/").await;
    assert_eq!(rig.shop.last().fields.get("x-a"), Some("{lookup.a.b}"));
}

async fn metric(gateway: &Gateway, name: &str) -> f64 {
    let page = admin(gateway, "GET /metrics", "").await.text();
    let lines = page.lines().filter(|line| line.starts_with(name));
    lines
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .sum()
}

#[tokio::test(start_paused = true)]
async fn a_condition_is_charged_only_for_the_field_that_it_reads() {
    // Each order takes nine bytes.
    for (condition, orders, status) in [
        ("lookup.a.allow", 100_000, 200),
        ("lookup['a'].?owner.name.orValue('') == 'ann'", 100_000, 200),
        (
            "has(lookup.a) && has(lookup.a.orders) && 'owner' in lookup.a",
            100_000,
            200,
        ),
        (
            "!has(lookup.a.owner.age) && size(lookup.a.owner) == 2",
            100_000,
            200,
        ),
        ("lookup.a.owner.age == 1", 1, 403),
        ("'banned' in lookup.a.roles", 100_000, 200),
        ("!('banned' in lookup.a.roles)", 100_000, 403),
        (
            "size(lookup.a.orders) > 0 && lookup.a.orders[1].id == 1",
            14_000,
            200,
        ),
        ("size(lookup.a.orders) > 0", 29_000, 200),
        ("size(lookup.a.orders) > 0 || true", 30_000, 403),
    ] {
        let keys = format!("lookup = 'a'\nrequire = {condition:?}");
        let text = lookup("a", &format!("/account/{orders}"), "") + &forwarding("/", &keys);
        let answer = Rig::start(&text, "").await.get("/").await;
        assert_eq!(answer.status, status, "{condition}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiting_request_keeps_only_the_fields_that_its_route_reads() {
    let route = "[[route]]\nmatch = '/silent'\nservice = 'facts'\nlookup = 'a'\n\
                 request.set.x-name = '{lookup.a.owner.name}'\nresponse.body.template = TEMPLATE";
    let text = lookup("a", "/account/50000", "") + route;
    let rig = Rig::start(&text, "{{ lookup.a.owner.city }}").await;

    let _waiting = tokio::spawn(get(rig.gateway.main(), "/silent"));
    let is_forwarded = |it: &shoal_tests::origin::Recorded| it.target == "/silent";
    let forwarded = rig.facts.until("the request", is_forwarded).await;
    assert_eq!(forwarded.fields.get("x-name"), Some("ann"));

    let used = metric(&rig.gateway, "shoal_body_memory_used_bytes").await;
    assert!((1.0..1_000.0).contains(&used), "{used}");
}

#[tokio::test(start_paused = true)]
async fn each_route_gets_its_own_fields_of_a_cached_lookup() {
    let fallback = "[[route]]\nmatch = '/failing/503'\nservice = 'facts'\nlookup = 'a'\n\
                    fallback = { service = 'shop', request.set.x-it = '{lookup.a.owner.city}' }\n";
    let text = [
        &lookup("a", "/account/3", "cache.ttl = '1h'"),
        &forwarding(
            "/name",
            "lookup = 'a'\nrequest.set.x-it = '{lookup.a.owner.name}'",
        ),
        fallback,
        &page("'a'"),
    ];
    let template = "[{{ lookup.a.allow }}, {{ lookup.a.orders[:1] }}]";
    let rig = Rig::start(&text.concat(), template).await;

    for _ in 0..3 {
        for (path, expected) in [("/name", "ann"), ("/failing/503", "Oslo")] {
            assert_eq!(rig.get(path).await.status, 200);
            assert_eq!(rig.shop.last().fields.get("x-it"), Some(expected));
        }
        assert_eq!(rig.get("/").await.json(), json!([true, [{ "id": 1 }]]));
    }
}

#[tokio::test(start_paused = true)]
async fn an_endpoint_that_stalls_in_the_body_of_a_lookup_is_ejected() {
    for cache in ["", "cache.ttl = '1h'"] {
        let (stalling, sound) = (facts().await, Origin::saying("200 OK", "{}").await);
        let text = format!(
            "{}[service.facts]\nendpoints = ['{}', '{}']\n{}\
             [[route]]\nmatch = '/{{id}}'\nlookup = 'a'\nrespond.body = ''",
            listener(""),
            stalling.url(),
            sound.url(),
            lookup("a", "/stalled/{id}", &format!("timeout = '100ms'\n{cache}")),
        );
        let gateway = Gateway::start(&text).await;

        for id in 0..100 {
            get(gateway.main(), &format!("/{id}")).await;
        }
        let stalled = stalling.count();
        assert!((1..=5).contains(&stalled), "{stalled} with `{cache}`");
    }
}

#[tokio::test(start_paused = true)]
async fn callers_share_the_outage_of_a_cached_lookup_but_not_its_refusal() {
    let keys = "cache.ttl = '1h'\npass_statuses = [429]";
    let text = lookup("a", "/failing/{status}", keys) + &forwarding("/{status}", "lookup = 'a'");
    let rig = Rig::start(&text, "").await;
    let statuses = async |path| {
        let callers: JoinSet<_> = (0..30).map(|_| get(rig.gateway.main(), path)).collect();
        Vec::from_iter(callers.join_all().await.iter().map(|it| it.status))
    };

    for fetches in [1, 2] {
        assert_eq!(statuses("/500").await, [503; 30]);
        assert_eq!(rig.facts.count(), fetches);
    }
    assert_eq!(statuses("/429").await, [429; 30]);
}
