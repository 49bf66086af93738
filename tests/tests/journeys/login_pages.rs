//! What a signed-in person sees and can do: pages for refusals, forms, open streams, and a banned
//! address.

use serde_json::json;
use shoal_tests::{
    Caller, Gateway, Origin,
    certificates::Authority,
    cluster::{Cluster, together},
    scripted_issuer::{ScriptedIssuer, field},
    visitor::Visitor,
    wait::{eventually, within},
    websocket::{hello, receive, send, welcome},
};

const PAGE: &str = "accept: text/html";
const ROUTES: &str = "[[route]]\nmatch = '/**'\nrespond = {}\n[[route]]\nmatch = '/admin'\n\
                      roles = 'admin'\nrespond = {}\n";

#[tokio::test(flavor = "multi_thread")]
async fn a_person_without_the_role_or_a_session_gets_a_page_that_leads_to_another_login() {
    let authority = Authority::new();
    let issuer = ScriptedIssuer::start(json!({})).await;
    let gateway = Gateway::start(&(issuer.provider("") + ROUTES)).await;
    let mut ann = Visitor::new("ann", gateway.main(), &authority);
    let late = ann.send("POST", "/cart", &[PAGE], "a=b").await;
    assert!(
        late.status == 401 && late.text().contains("<a href=\"/login/start?"),
        "{}",
        late.text()
    );

    let refused = issuer.sign_in(&mut ann, "/admin?q=%22%3E%3Cb%3E&a=1").await;
    assert_eq!(
        (refused.status, refused.fields.all("content-type")),
        (403, vec!["text/html; charset=utf-8"])
    );

    ann.get("/admin").await.refuses(403, "E4035");
    let link = refused
        .text()
        .split("<a href=\"")
        .nth(1)
        .and_then(|rest| rest.split('"').next())
        .expect("a link")
        .replace("&amp;", "&");

    let at_issuer = ann.get(&link).await;
    assert_eq!(
        at_issuer
            .fields
            .get("location")
            .and_then(|address| field(address, "prompt"))
            .as_deref(),
        Some("login")
    );

    issuer.script().claims = json!({ "sub": "bob", "roles": ["admin"] });
    issuer.script().user_info = Some(json!({ "sub": "bob" }));
    assert_eq!(issuer.sign_in(&mut ann, &link).await.status, 200);
    assert!(
        ann.history
            .last()
            .is_some_and(|address| address.ends_with("/admin?q=%22%3E%3Cb%3E&a=1")),
        "{:?}",
        ann.history
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_form_without_an_origin_counts_only_if_the_browser_says_that_it_is_the_hosts_own() {
    let authority = Authority::new();
    let issuer = ScriptedIssuer::start(json!({})).await;
    let gateway = Gateway::start(&(issuer.provider("") + ROUTES)).await;
    let mut ann = Visitor::new("ann", gateway.main(), &authority);
    issuer.sign_in(&mut ann, "/").await;

    for (site, expected) in [
        ("x-none: 1", [401, 400]),
        ("sec-fetch-site: same-site", [401, 400]),
        ("sec-fetch-site: same-origin", [200, 204]),
    ] {
        let fields = ["origin: null", site];
        assert_eq!(
            [
                ann.send("POST", "/", &fields, "").await.status,
                ann.send("POST", "/login/logout", &fields, "").await.status
            ],
            expected
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_logout_ends_the_websockets_and_streams_of_its_session_at_every_node_and_no_others() {
    let authority = Authority::new();
    let cluster = Cluster::new();
    let issuer = ScriptedIssuer::start(json!({})).await;
    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            exchange.hang_up();
            if !exchange.request.fields.has("upgrade") {
                exchange
                    .say(
                        "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\
                         transfer-encoding: chunked\r\n\r\n",
                    )
                    .await?;
                exchange.chunk("data: 1\n\n").await?;
                return exchange.silence().await;
            }

            exchange.say(welcome()).await?;
            while let Some(text) = receive(&mut exchange.wire).await? {
                send(&mut exchange.wire, &text, false).await?;
            }

            Ok(())
        })
    })
    .await;

    let live = format!(
        "[service.live]\nendpoints = ['{}']\n[[route]]\nmatch = '/live'\nservice = 'live'\n",
        origin.url()
    );
    let text = issuer.provider("") + ROUTES + &live;
    let (_seats, [a, b]) =
        together(["a", "b"].map(|name| cluster.enrolled(name, "eu").with(&text))).await;
    let [mut ann, mut at_home] =
        ["ann", "ann"].map(|name| Visitor::new(name, a.main(), &authority));

    let mut open = Vec::new();
    for visitor in [&mut ann, &mut at_home] {
        issuer.sign_in(visitor, "/").await;
        let cookie = format!(
            "host: shop.test\r\ncookie: shoal-login-staff={}\r\n",
            visitor.cookies["shoal-login-staff"]
        );

        let (mut socket, mut stream) = (
            Caller::connect(b.main()).await,
            Caller::connect(b.main()).await,
        );
        socket
            .send(hello("/live").replace("host: shop.test\r\n", &cookie))
            .await;

        stream
            .send(format!("GET /live HTTP/1.1\r\n{cookie}\r\n"))
            .await;
        assert_eq!(
            [socket.head().await, stream.head().await]
                .each_ref()
                .map(shoal_tests::caller::status),
            [101, 200]
        );

        open.push((socket, stream));
    }

    assert_eq!(ann.send("POST", "/login/logout", &[], "").await.status, 204);
    assert_eq!(
        within("the end", receive(&mut open[0].0.wire))
            .await
            .ok()
            .flatten(),
        None
    );
    assert!(
        !open[0].1.end().await.ends_with(b"0\r\n\r\n"),
        "the stream does not look complete"
    );

    send(&mut open[1].0.wire, "still there", true)
        .await
        .expect("it is open");
    assert_eq!(
        within("an echo", receive(&mut open[1].0.wire))
            .await
            .expect("a message")
            .as_deref(),
        Some("still there")
    );
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_cookie_is_removed_without_a_strike_and_a_session_works_at_a_banned_address()
{
    let authority = Authority::new();
    let cluster = Cluster::new();
    let issuer = ScriptedIssuer::start(json!({})).await;
    let text = issuer.provider("clients = 'records'")
        + "[auth.keys]\ntype = 'api_key'\n[defaults]\nauth = ['staff', 'keys']\n[ban.guessing]\n\
           count = 'E4011'\nafter = '3/min'\n";
    let node = cluster
        .enrolled("a", "eu")
        .trusting("127.0.0.1")
        .with(&(text + ROUTES))
        .start()
        .await;

    let office = "x-forwarded-for: 203.0.113.7";
    let [mut ann, mut tab] = ["ann", "tab"].map(|name| Visitor::new(name, node.main(), &authority));
    issuer.sign_in(&mut ann, "/").await;

    let mut with_old_cookie = async |fields: &[&str]| {
        tab.cookies
            .insert("shoal-login-staff".into(), "1.AAAA".into());
        let status = tab.send("GET", "/", fields, "").await.status;
        assert!(tab.cookies.is_empty());
        status
    };

    for _ in 0..5 {
        assert_eq!(with_old_cookie(&[office]).await, 401);
    }

    eventually("a ban for wrong keys", async || {
        with_old_cookie(&[office, "x-api-key: wrong"]).await == 429
    })
    .await;

    eventually("a refresh", async || {
        assert_eq!(ann.send("GET", "/", &[office], "").await.status, 200);
        issuer.forms().len() == 2
    })
    .await;

    assert_eq!(
        ann.send("POST", "/login/logout", &[office], "")
            .await
            .status,
        204
    );
    assert_eq!(
        ann.send("GET", "/login/done", &[office], "").await.status,
        200
    );
    assert_eq!(
        ann.send("GET", "/login/start", &[office], "").await.status,
        429
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_logout_ends_the_sessions_that_later_logins_have_replaced_and_visits_each_issuer() {
    let authority = Authority::new();
    let [staff, guests] = [
        ScriptedIssuer::start(json!({})).await,
        ScriptedIssuer::start(json!({})).await,
    ];

    let routes = ["staff", "guests"]
        .map(|name| format!("[[route]]\nmatch = '/{name}'\nauth = '{name}'\nrespond = {{}}\n"))
        .concat();
    let gateway = Gateway::start(
        &[
            staff.provider(""),
            guests
                .provider("clients = 'separate'")
                .replace("staff", "guests"),
            routes,
        ]
        .concat(),
    )
    .await;

    let mut browser = Visitor::new("ann", gateway.main(), &authority);
    let again = "/login/start?provider=staff&to=/staff";
    staff.sign_in(&mut browser, again).await;
    let mut of_ann = browser.clone();
    staff.script().claims = json!({ "sub": "bob" });
    staff.script().user_info = Some(json!({ "sub": "bob" }));
    staff.sign_in(&mut browser, again).await;

    let mut of_bob = browser.clone();
    staff.sign_in(&mut browser, again).await;
    assert_eq!(
        [
            of_ann.get("/staff").await.status,
            of_bob.get("/staff").await.status
        ],
        [401, 200]
    );

    assert_eq!(guests.sign_in(&mut browser, "/guests").await.status, 200);
    let first = browser.send("POST", "/login/logout", &[PAGE], "").await;
    assert_eq!(
        [
            of_bob.get("/staff").await.status,
            browser.get("/staff").await.status
        ],
        [401, 401]
    );

    for (answer, issuer) in [(first, &guests), (browser.get("/login/done").await, &staff)] {
        assert!(
            answer
                .fields
                .get("location")
                .is_some_and(|address| address.starts_with(&issuer.url())),
            "{answer:?}"
        );
    }

    assert_eq!(browser.get("/login/done").await.status, 200);
}
