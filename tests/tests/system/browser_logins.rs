//! The login for browsers, with a real issuer.

use serde_json::{Value, json};
use shoal_tests::{
    Answer, Gateway, Origin, browser,
    certificates::Authority,
    cluster::{Cluster, Node, all_see_all, together},
    issuer::Issuer,
    ports::require_more_addresses,
    regions::RegionLink,
    setups::browser_logins::sign_out,
    visitor::{SITE, Visitor},
    wait::eventually,
};
use std::net::{IpAddr, Ipv4Addr};

const SESSION: &str = "shoal-login-staff";

pub(super) fn provider(
    name: &str,
    issuer: &Issuer<'_>,
    authority: &Authority,
    keys: &str,
) -> String {
    let url = issuer.url();
    let ca = authority.file();
    let secret = authority.folder().join("secret");
    std::fs::write(&secret, "secret: of the shop+").expect("a file");
    format!(
        "[auth.{name}]\ntype = 'oidc'\nissuer = '{url}'\nca = {ca:?}\nclient_id = 'shop'\n\
         client_secret.file = {secret:?}\n{keys}\n"
    )
}

fn route(pattern: &str, keys: &str) -> String {
    format!("[[route]]\nmatch = '{pattern}'\n{keys}\n")
}

/// Answers with the user's name.
fn greeting(pattern: &str, keys: &str) -> String {
    route(
        pattern,
        &format!("service = 'shop'\nrequest.set.x-name = '{{client}}'\n{keys}"),
    )
}

/// Answers with `x-name`, and lets any cache store that.
async fn shop() -> (Origin, String) {
    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            let name = exchange
                .request
                .fields
                .get("x-name")
                .unwrap_or("nobody")
                .to_string();

            let caching = if exchange.request.target.contains("/cached") {
                "public, max-age=600"
            } else {
                "no-store"
            };

            exchange
                .answer(
                    "200 OK",
                    &format!("content-type: text/plain\r\ncache-control: {caching}\r\n"),
                    name,
                )
                .await
        })
    })
    .await;
    let text = format!(
        "[listen.main]\nbind = '127.0.0.1:0'\n[service.shop]\nendpoints = ['{}']\n",
        origin.url()
    );

    (origin, text)
}

/// The code on the page of a failed login, and the reason that the node tells for the request's id
/// there.
async fn failure(page: &Answer, node: &Node) -> (u16, String) {
    let id = page.fields.get("x-request-id").expect("an id");
    assert!(
        page.fields
            .get("content-type")
            .is_some_and(|it| it.starts_with("text/html"))
            && page.text().contains(id),
        "{}",
        page.text()
    );

    let told = node
        .until_page(&format!("/v1/requests?id={id}"), |page| {
            page["items"][0].is_object()
        })
        .await;

    (
        page.status,
        told["items"][0]["login"]
            .as_str()
            .expect("a reason")
            .to_string(),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn chromium_signs_in_and_out_across_three_nodes() {
    let authority = Authority::new();
    let cluster = Cluster::new();
    let (_origin, shop) = shop().await;
    let mut issuer = Issuer::start(&authority).await;
    let text = [
        shop,
        provider("staff", &issuer, &authority, "forward = true"),
        provider("wide", &issuer, &authority, ""),
        greeting("/**", "auth = 'staff'\nroles = 'staff'"),
        greeting(
            "/group",
            "auth = 'staff'\nclaims.groups = '5f0e9c52-7d1b-4a38-9c46-000000000299'",
        ),
        greeting(
            "/all-groups",
            "auth = 'wide'\nrequire = 'size(claim.groups) == 300'",
        ),
    ];

    let (_seats, nodes) = together(
        cluster
            .three()
            .map(|seat| seat.trusting("127.0.0.1/32").with(&text.concat())),
    )
    .await;

    let mut front = format!(
        "[listen.main]\nbind = '127.0.0.1:0'\ntls = {}\n",
        authority.issue("front", &["localhost"]).toml()
    );

    for node in &nodes {
        front += &format!(
            "[service.{0}]\nendpoints = ['http://{1}']\n{2}",
            node.name,
            node.main(),
            route(
                &format!("/{}/**", node.name),
                &format!("service = '{}'", node.name)
            )
        );
    }

    let all: Vec<_> = nodes
        .iter()
        .map(|node| format!("http://{}", node.main()))
        .collect();
    front += &format!("[service.all]\nendpoints = {all:?}\nbalance = 'round_robin'\n");

    let front = Gateway::start(
        &[
            front,
            route("/login/callback", "service = 'b'"),
            route("/**", "service = 'all'"),
        ]
        .concat(),
    )
    .await;
    let site = format!("https://localhost:{}", front.main().port());
    issuer.add_site(&site, nodes[2].main()).await;

    let seen = browser::sign_in(&[&site]).await;
    let expected = [
        "/a/cart?id=1: ann",
        "__Host-shoal-login-staff secure=true httpOnly=true Lax",
        "tabs that have waited at the issuer and are at their pages: 10",
        "tabs that have signed in at once and are at their pages: 10",
        "/group: many, in 1 cookies",
        "/all-groups: many, in 5 cookies",
        "at the token's end: 200, afterwards: 200",
        "a copy of the cookie: 200,200,200",
        "after the logout: 401,401,401",
        "You are signed out",
    ];
    assert_eq!(seen.lines().collect::<Vec<_>>(), expected);
    assert_eq!(issuer.refreshes().await, 1);

    let completed = async |node: &Node| {
        node.metric("shoal_logins_total{provider=\"staff\",event=\"completed\"}")
            .await
    };
    assert!(completed(&nodes[0]).await == 0.0 && completed(&nodes[1]).await > 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn tabs_that_begin_without_a_cookie_do_not_undo_the_logins_of_each_other() {
    let authority = Authority::new();
    let (_origin, shop) = shop().await;
    let mut issuer = Issuer::start(&authority).await;
    let gateway = Gateway::start(
        &[
            shop,
            provider("staff", &issuer, &authority, ""),
            greeting("/**", ""),
        ]
        .concat(),
    )
    .await;
    issuer.add_site(SITE, gateway.main()).await;

    let mut ann = Visitor::new("ann", gateway.main(), &authority);
    let mut tabs = vec![ann.clone(); 10];
    let mut addresses = Vec::new();
    for tab in &mut tabs {
        addresses.push(
            tab.open_until("/cart", "/auth?")
                .await
                .fields
                .get("location")
                .expect("a redirect")
                .to_string(),
        );
    }

    // Each time the first tab is at the issuer, the cookie of another tab arrives.
    let mut next = addresses[0].clone();
    ann.cookies.clone_from(&tabs[0].cookies);

    for late in tabs[1..].chunks(5) {
        let answer = ann.open_until(&next, "/login/callback?").await;
        let Some(callback) = answer.fields.get("location") else {
            break;
        };
        next = callback.into();
        ann.cookies
            .extend(late.iter().flat_map(|tab| tab.cookies.clone()));
    }

    assert_eq!(ann.open(&next).await.text(), "ann");

    for address in &addresses[1..] {
        assert_eq!(ann.open(address).await.text(), "ann");
    }

    assert_eq!(
        ann.cookies.len(),
        2,
        "cookies do not pile up: {:?}",
        ann.cookies.keys()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_counts_as_a_token_does_and_no_route_gets_its_cookie() {
    let authority = Authority::new();
    let (origin, shop) = shop().await;
    let mut issuer = Issuer::start(&authority).await;
    let copies =
        format!("request.set = {{ x-name = '{{cookie.{SESSION}}}', x-all = '{{header.cookie}}' }}");
    let mut text = [
        shop,
        provider(
            "staff",
            &issuer,
            &authority,
            "forward = true\nclients = 'records'",
        ),
        "[auth.keys]\ntype = 'api_key'\n".into(),
        greeting("/**", "auth = ['keys', 'staff']\nroles = 'staff'"),
        greeting("/cached", "auth = 'staff'\ncache.per = 'caller'"),
        greeting("/limited", "auth = 'staff'\nlimit = '1/h per client'"),
        greeting("/optional", "auth.optional = 'staff'"),
        route(
            "/open",
            &format!("auth = 'none'\nservice = 'shop'\n{copies}"),
        ),
    ]
    .concat();
    let gateway = Gateway::start(&text).await;
    issuer.add_site(SITE, gateway.main()).await;

    let [mut ann, mut bob, mut guest] =
        ["ann", "bob", "guest"].map(|name| Visitor::new(name, gateway.main(), &authority));
    ann.get("/cart").await.refuses(401, "E4010");
    ann.send(
        "GET",
        "/cart",
        &["accept: text/html", "sec-fetch-mode: cors"],
        "",
    )
    .await
    .refuses(401, "E4010");

    ann.send(
        "GET",
        "/cart",
        &["accept: text/html", "x-api-key: wrong"],
        "",
    )
    .await
    .refuses(401, "E4011");
    assert_eq!(ann.open("/optional").await.text(), "nobody");

    ann.cookies.insert("theme".into(), "dark".into());
    assert_eq!(ann.open("/cart?id=1&next=%2F").await.text(), "ann");

    let last = || origin.requests().pop().expect("a request");
    assert_eq!(
        (&*last().target, last().fields.get("cookie")),
        ("/cart?id=1&next=%2F", Some("theme=dark"))
    );
    assert!(
        last()
            .fields
            .get("authorization")
            .is_some_and(|token| token.starts_with("Bearer "))
    );
    assert_eq!(ann.get("/open").await.text(), "nobody");
    assert!(
        !last().raw_head.contains("shoal-login") && !last().fields.has("authorization"),
        "{}",
        last().raw_head
    );
    assert_eq!(guest.open("/cart").await.status, 403);
    guest.get("/cart").await.refuses(403, "E4035");

    assert_eq!(
        ann.send("POST", "/cart", &[&format!("origin: {SITE}")], "")
            .await
            .status,
        200
    );

    ann.send("POST", "/cart", &["origin: http://blog.shop.test:8080"], "")
        .await
        .refuses(401, "E4011");
    ann.clone()
        .get("http://blog.test/cart")
        .await
        .refuses(401, "E4011");

    assert_eq!(
        [
            ann.get("/limited").await.status,
            ann.get("/limited").await.status,
            bob.open("/limited").await.status
        ],
        [200, 429, 200]
    );

    // A route comes to read a claim that sessions lack, so they are refreshed there and only there.
    text = text.replace(
        "cache.per = 'caller'",
        "cache.per = 'caller'\nrequire = \"!has(claim.name) || claim.name != 'BOB'\"",
    );

    gateway.reload(&text).await.expect("it is valid");
    assert_eq!(
        (ann.get("/cart").await.status, issuer.refreshes().await),
        (200, 0)
    );

    bob.get("/cached").await.refuses(403, "E4038");
    let first = ann.get("/cached").await;
    let second = ann.get("/cached").await;
    assert_eq!(
        (
            first.fields.has("set-cookie"),
            first.fields.get("cache-control")
        ),
        (true, Some("no-store"))
    );

    assert!(
        !second.fields.has("set-cookie")
            && second
                .fields
                .get("cache-status")
                .is_some_and(|it| it.contains("hit"))
    );
    assert_eq!(
        (guest.get("/cached").await.text(), issuer.refreshes().await),
        ("guest".into(), 3)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_that_goes_wrong_ends_at_a_page_and_never_in_a_loop() {
    let authority = Authority::new();
    let cluster = Cluster::new();
    let (_origin, shop) = shop().await;
    let mut issuer = Issuer::start(&authority).await;
    let text = [
        shop,
        provider("staff", &issuer, &authority, ""),
        greeting("shop.test/**", "require = 'size(claim.groups) > 0'"),
    ]
    .concat();
    let node = cluster.enrolled("a", "eu").with(&text).start().await;
    issuer.add_site(SITE, node.main()).await;

    let visitor = |name| Visitor::new(name, node.main(), &authority);
    let callback = async |visitor: &mut Visitor<'_>| {
        visitor
            .open_until("/cart", "/login/callback?")
            .await
            .fields
            .get("location")
            .expect("a redirect")
            .to_string()
    };

    let fails = async |page: Answer, status: u16, reason: &str| {
        let (found, told) = failure(&page, &node).await;
        assert!(found == status && told.contains(reason), "{found} {told}");
    };

    let mut ann = visitor("ann");
    let own = callback(&mut ann).await;
    fails(
        ann.open(&own.replace("state=", "state=x")).await,
        400,
        "`state`",
    )
    .await;

    fails(
        ann.open(&own.replace("iss=https", "iss=http")).await,
        400,
        "`iss`",
    )
    .await;
    fails(
        ann.open(&own.replace("code=", "error=access_denied&x="))
            .await,
        403,
        "access_denied",
    )
    .await;

    // Somebody who is made to open the callback of another signs in as themselves.
    assert_eq!(visitor("bob").open(&own).await.text(), "bob");
    assert_eq!(
        [ann.open(&own).await.text(), ann.open(&own).await.text()],
        ["ann", "ann"]
    );

    ann.cookies.remove(SESSION);
    assert_eq!(
        ann.open(&own).await.text(),
        "ann",
        "a code that is spent begins the login again"
    );

    for to in [
        "//evil.test/",
        "https://evil.test/",
        "/%5Cevil.test",
        "http://shop.test:8080.evil.test/",
        "/%0D%0Aa:b",
    ] {
        fails(
            ann.open(&format!("/login/start?to={to}")).await,
            400,
            "`to`",
        )
        .await;
    }

    ann.get("http://blog.test/login/start")
        .await
        .refuses(404, "E4040");

    let mut eve = visitor("eve");
    for damaged in ["1.AAAA", "3.AAAA", "x", &format!("1.{}", "A".repeat(3_900))] {
        eve.cookies = [(SESSION.into(), damaged.into())].into();
        eve.get("/cart").await.refuses(401, "E4011");
        assert_eq!(eve.open("/cart").await.text(), "eve");
    }

    fails(
        visitor("most").open("/cart").await,
        503,
        "its largest part is the claim `groups`",
    )
    .await;

    let mut without = visitor("cy");
    without.keeps = |_| false;
    fails(without.open("/cart").await, 400, "cookies may be blocked").await;
    without.keeps = |name| name != SESSION;
    fails(
        without.open("/cart").await,
        400,
        "three consecutive sign-ins",
    )
    .await;

    let mut late = visitor("di");
    let own = callback(&mut late).await;
    issuer.end().await;
    fails(late.open(&own).await, 503, "/token").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_issuer_and_an_operator_end_sessions_on_all_nodes_and_another_site_does_not() {
    let authority = Authority::new();
    let cluster = Cluster::new();
    let (_origin, shop) = shop().await;
    let mut issuer = Issuer::start(&authority).await;
    let text = [
        shop,
        provider("staff", &issuer, &authority, ""),
        greeting("/**", ""),
    ]
    .concat();
    let (_seats, [a, b]) =
        together(["a", "b"].map(|name| cluster.enrolled(name, "eu").with(&text))).await;
    let for_another = format!("logout_token={}", issuer.token("https://api.test").await);
    issuer.add_site(SITE, b.main()).await;

    let [mut ann, mut at_home, mut bob] =
        ["ann", "ann", "bob"].map(|name| Visitor::new(name, a.main(), &authority));
    for visitor in [&mut ann, &mut at_home, &mut bob] {
        assert_eq!(visitor.open("/").await.status, 200);
    }

    assert!(
        ann.send("GET", "/login/logout", &["sec-fetch-site: cross-site"], "")
            .await
            .text()
            .contains("<form")
    );
    assert_eq!(
        ann.send("POST", "/login/logout", &["origin: http://evil.test"], "")
            .await
            .status,
        400
    );
    assert_eq!(
        ann.send("POST", "/login/backchannel", &[], &for_another)
            .await
            .status,
        400
    );
    assert_eq!(ann.get("/").await.status, 200);

    let form = ann
        .open(&format!("{}/session/end", issuer.url()))
        .await
        .text();
    let secret = form
        .split("name=\"xsrf\" value=\"")
        .nth(1)
        .and_then(|rest| rest.split('"').next())
        .expect("a form");

    ann.send(
        "POST",
        &format!("{}/session/end/confirm", issuer.url()),
        &[],
        &format!("xsrf={secret}&logout=yes"),
    )
    .await;

    eventually("the logout at the issuer", async || {
        ann.get("/").await.status == 401
    })
    .await;
    assert_eq!(at_home.get("/").await.status, 200);

    assert_eq!(
        b.post("/v1/auth/logout", json!({ "user": "Ann@shop.test" }))
            .await
            .status,
        200
    );

    eventually("the operator's logout", async || {
        at_home.get("/").await.status == 401
    })
    .await;
    assert_eq!(
        [at_home.open("/").await.text(), bob.get("/").await.text()],
        ["ann", "bob"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operators_logout_names_the_members_that_do_not_have_it() {
    let authority = Authority::new();
    let cluster = Cluster::new();

    // No browser signs in, so the issuer may answer anything.
    let issuer = Origin::ok().await;
    let secret = authority.folder().join("secret");
    std::fs::write(&secret, "secret of the shop").expect("a file");

    let login = |name: &str| {
        let keys = format!(
            "type = 'oidc'\nissuer = '{}'\nclient_id = '{name}'\nclient_secret.file = {secret:?}",
            issuer.url()
        );
        format!(
            "[auth.{name}]\n{keys}\n{}",
            route(
                &format!("/{name}"),
                &format!("auth = '{name}'\nrespond.body = 'ok'")
            )
        )
    };

    let text = login("guests") + &login("staff");
    let (seats, [a, b]) =
        together(["a", "b"].map(|name| cluster.enrolled(name, "eu").with(&text))).await;
    let ann = || json!({ "user": "ann" });

    let at_once = a.post("/v1/auth/logout", ann()).await;
    assert_eq!(
        (at_once.status, at_once.json()),
        (
            200,
            json!({ "user": "ann", "providers": ["guests", "staff"] })
        )
    );

    let held = a
        .post("/v1/auth/logout?wait=cluster&timeout=20s", ann())
        .await;
    assert_eq!(
        (held.status, &held.json()["held_by"]["nodes"]),
        (200, &json!(2)),
        "{}",
        held.text()
    );

    b.kill().await;
    a.until_sees(&[("a", "alive"), ("b", "gone")]).await;
    let partly = a.post("/v1/auth/logout?wait=cluster", ann()).await;
    assert_eq!(
        (partly.status, &partly.json()["held_by"]["missing"]),
        (202, &json!(["b"])),
        "{}",
        partly.text()
    );

    let admin = a
        .running()
        .admin_address()
        .expect("it has an admin listener")
        .to_string();

    let token = a.running().admin_token().reveal().to_string();
    let (exit, out, err) = sign_out(&admin, &token, &[]).await;
    assert_eq!(exit, 7, "{out}{err}");
    assert!(
        out.contains("revoked all sessions for ann")
            && out.contains(") on 1 of 2 nodes")
            && err.contains("b has been unreachable since"),
        "{out}{err}"
    );

    let (exit, out, err) = sign_out(&admin, &token, &["--accept-missing", "-o", "json"]).await;
    let printed: Value = serde_json::from_str(&out).expect("JSON");
    assert_eq!(
        (exit, &printed["held_by"]["missing"]),
        (0, &json!(["b"])),
        "{err}"
    );

    let b = seats[1].start().await;
    all_see_all(&[&a, &b]).await;
    eventually("a logout that both nodes confirm", async || {
        let (exit, out, _) = sign_out(&admin, &token, &[]).await;
        exit == 0
            && out.contains("revoked all sessions for ann")
            && out.contains(") on 2 of 2 nodes")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn users_keep_working_through_a_cut_and_without_the_issuer_until_stale_ok_is_over() {
    require_more_addresses();
    const EU: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
    const US: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));

    let authority = Authority::new();
    let cluster = Cluster::new();
    let link = RegionLink::new();
    let mut issuer = Issuer::start(&authority).await;
    let providers = [
        provider("staff", &issuer, &authority, ""),
        provider("strict", &issuer, &authority, "stale_ok = '1s'"),
    ]
    .concat();

    let routes = [("/**", "staff"), ("/strict", "strict")]
        .map(|(path, name)| route(path, &format!("auth = '{name}'\nrespond.body = 'ok'")));
    let text = providers + &routes.concat();
    let a = cluster
        .enrolled("a", "eu")
        .with(&text)
        .start_on(link.world(US))
        .await;

    // Without the issuer, too, while the link is cut.
    let c = cluster
        .enrolled("c", "us")
        .with(&text)
        .joins(&a)
        .with_keys(&format!("bind = '{US}:0'"))
        .start_on(link.world(EU))
        .await;
    all_see_all(&[&a, &c]).await;
    issuer.add_site(SITE, a.main()).await;

    let mut ann = Visitor::new("brief", a.main(), &authority);
    assert_eq!(
        [ann.open("/").await.status, ann.open("/strict").await.status],
        [200, 200]
    );

    link.cut();
    ann.node = c.main();
    eventually("the end of stale_ok", async || {
        ann.get("/strict").await.status == 503
    })
    .await;
    assert_eq!(
        (ann.get("/").await.status, issuer.refreshes().await),
        (200, 0)
    );

    ann.node = a.main();
    eventually("a refresh on the issuer's side of the cut", async || {
        let answer = ann.get("/").await;
        assert_eq!(answer.status, 200);
        answer.fields.has("set-cookie")
    })
    .await;

    ann.node = c.main();
    assert_eq!(
        (ann.get("/").await.status, issuer.refreshes().await),
        (200, 1)
    );

    let mut copy = ann.clone();
    assert_eq!(ann.send("POST", "/login/logout", &[], "").await.status, 204);
    copy.node = a.main();
    assert_eq!(copy.get("/").await.status, 200);

    link.heal();
    eventually("the logout after the cut", async || {
        copy.get("/").await.status == 401
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_deletes_nothing_for_another_site_and_reaches_no_endpoint_once_the_login_is_removed()
 {
    let authority = Authority::new();
    let (origin, shop) = shop().await;
    let mut issuer = Issuer::start(&authority).await;
    let routes = route("/**", "service = 'shop'")
        + &route("/remove", "service = 'shop'\nrequest.method = 'DELETE'");
    let gateway =
        Gateway::start(&[&*shop, &provider("staff", &issuer, &authority, ""), &routes].concat())
            .await;
    issuer.add_site(SITE, gateway.main()).await;

    let mut ann = Visitor::new("ann", gateway.main(), &authority);
    assert_eq!(ann.open("/cart").await.status, 200);

    for foreign in [
        "origin: http://other.test",
        "sec-fetch-site: cross-site",
        "referer: http://other.test/page",
    ] {
        assert_eq!(
            ann.send("GET", "/remove", &[foreign], "").await.status,
            401,
            "{foreign}"
        );
        assert_eq!(
            ann.send("GET", "/cart", &[foreign], "").await.status,
            200,
            "{foreign}"
        );
    }

    assert_eq!(
        ann.send("GET", "/remove", &["sec-fetch-site: same-origin"], "")
            .await
            .status,
        200
    );

    gateway
        .reload(&format!(
            "{shop}{}",
            routes.replace("service =", "auth = 'none'\nservice =")
        ))
        .await
        .expect("it is valid");
    assert_eq!(ann.get("/last").await.status, 200);

    let heard = origin.requests().pop().expect("a request");
    assert_eq!(
        (
            &*heard.target,
            heard.fields.all("cookie").concat().contains(SESSION)
        ),
        ("/last", false)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_signs_in_to_the_console_at_the_issuer_as_the_manual_says_and_out_again() {
    let authority = Authority::new();
    let mut issuer = Issuer::start(&authority).await;
    let admin = shoal_tests::ports::unused_address();
    let (url, ca) = (issuer.url(), authority.file());

    let manual = include_str!("../../../docs/admin.md")
        .split_once("[service.console]")
        .and_then(|(_, rest)| rest.split_once("```"));
    let recipe = manual
        .expect("the recipe")
        .0
        .replace("127.0.0.1:9901", &admin.to_string())
        .replace("console.example.com", "localhost");

    let text = [
        format!(
            "[listen.main]\nbind = '127.0.0.1:0'\ntls = {}\n",
            authority.issue("console", &["localhost"]).toml()
        ),
        format!(
            "[admin]\nbind = '{admin}'\ntoken.env = 'TOKEN'\n[[admin.operators]]\nauth = 'staff'\n\
             claims.sub = 'ann'\nroles = ['admin']\n"
        ),
        format!(
            "[auth.staff]\ntype = 'jwt'\nissuer = '{url}'\nca = {ca:?}\n\
             audiences = 'api://shoal-admin'\n"
        ),
        provider(
            "people",
            &issuer,
            &authority,
            "forward = true\nuserinfo = false",
        )
        .replace("'shop'", "'console'"),
        format!("[service.console]{recipe}"),
    ];
    let gateway = Gateway::start(&text.concat()).await;
    let site = format!("https://localhost:{}", gateway.main().port());
    issuer.add_site(&site, gateway.main()).await;

    let seen = browser::sign_in_to_console(&[&site]).await;
    assert_eq!(
        seen.lines().collect::<Vec<_>>(),
        ["a change: 200", "afterwards: 401"]
    );

    let token = gateway.admin_token();
    let audit = shoal_tests::ask(
        admin,
        format!("GET /v1/audit HTTP/1.1\r\nhost: {admin}\r\nauthorization: Bearer {token}\r\n\r\n"),
    )
    .await
    .text();
    assert!(
        audit.contains("POST /v1/bans") && audit.contains("ann"),
        "{audit}"
    );
}
