//! Several matches in one route, policies from `[defaults]`, paths in any letter case, and captures
//! of `path_regex`.

use shoal_tests::{Answer, Gateway, Origin, ask, gateway::read, get, in_front_of, request};

async fn at_host(gateway: &Gateway, host: &str, path: &str) -> Answer {
    ask(
        gateway.main(),
        format!("GET {path} HTTP/1.1\r\nhost: {host}\r\n\r\n"),
    )
    .await
}

fn service(origin: &Origin) -> String {
    format!("[service.up]\nendpoints = [\"{}\"]\n", origin.url())
}

#[tokio::test]
async fn the_matches_of_a_route_share_its_id_and_its_inline_limit() {
    let origin = Origin::ok().await;
    let route = r#"
        [[route]]
        id = "shop"
        match = ["a.test/items/{id}", "b.test/items/{id}", "GET /v1/old/{id}"]
        service = "up"
        limit = "3/h burst 3 per client_ip"
        request = { path = "/item/{id}", set = { x-route = "{route}" } }
    "#;

    let gateway = Gateway::start(&(service(&origin) + route)).await;
    at_host(&gateway, "c.test", "/items/0")
        .await
        .refuses(404, "E4040");
    for (host, path) in [
        ("a.test", "/items/1"),
        ("b.test", "/items/2"),
        ("c.test", "/v1/old/3"),
    ] {
        assert_eq!(at_host(&gateway, host, path).await.status, 200);
    }

    at_host(&gateway, "b.test", "/items/4")
        .await
        .refuses(429, "E4290");

    let seen: Vec<_> = origin
        .requests()
        .iter()
        .map(|it| format!("{} {}", it.target, it.fields.all("x-route").concat()))
        .collect();
    assert_eq!(seen, ["/item/1 shop", "/item/2 shop", "/item/3 shop"]);
}

#[test]
fn a_match_that_leaves_a_protected_list_changes_one_route_and_opens_it() {
    let with = |matches: &str| {
        let guarded = format!(
            "[[route]]\nid = \"admin\"\nmatch = {matches}\nservice = \"up\"\n\
             allow = [\"10.0.0.0/8\"]\n"
        );
        read(&(in_front_of("http://127.0.0.1:1", "") + &guarded)).expect("a configuration")
    };

    let changes = config_reader::diff(
        &with(r#"["/a/**", "/b/**", "/c/**"]"#),
        &with(r#"["/a/**", "/c/**"]"#),
    );
    assert_eq!(
        (changes.to_string(), changes.opened),
        ("routes ~1".to_string(), vec!["admin (by all)".into()])
    );
    assert_eq!(with(r#"["/a/**"]"#).revision, with(r#""/a/**""#).revision);
}

#[test]
fn mistakes_in_these_keys_are_named() {
    for (keys, code) in [
        ("match = []", "E1105"),
        ("match = ['/a', '/a']", "E1002"),
        ("match = ['/a/{x}', '/b']\nrequest.path = '/{x}'", "E1206"),
        ("match = ['/a', '/taken']", "E2041"),
        ("match = '/TAKEN'\npath_case = 'ignore'", "E2041"),
        (
            "match = '/a'\ncors = { origins = '*', methods = ['get'] }",
            "E1202",
        ),
        ("match = '/a'\nerrors.200.body = ''", "E1116"),
        ("match = '/a'\nresponse.cookies.same_site = 'none'", "E2023"),
        (
            "match = '/a'\nfiles = { folder = '/', fallback = 'index.html' }",
            "E1118",
        ),
        (
            "match = '/a'\nfiles = { folder = '/', index = '../x' }",
            "E1204",
        ),
    ] {
        let others = "[service.up]\nendpoints = ['http://127.0.0.1:1']\n[[route]]\n\
                      match = '/taken'\nservice = 'up'\n";
        let problems = read(&format!("{others}[[route]]\nservice = 'up'\n{keys}\n"))
            .err()
            .unwrap_or_default();
        assert!(problems.contains(code), "{keys}: {problems}");
    }
}

#[test]
fn policies_of_the_defaults_mean_what_they_mean_in_a_route() {
    let policies = "scopes = ['read']\nallow = ['10.0.0.0/8']\ndeny = ['10.1.0.0/16']\n\
                    limit = '9/s per client_ip'\ncost = 2\n\
                    encoded_slash = 'keep'\nsemicolon = 'keep'\ndouble_slash = 'keep'\n\
                    double_escape = 'keep'\nwebsocket = false\n\
                    path_case = 'ignore'\n\
                    response = { links = 'rewrite', cookies.secure = true }\n";

    let with = |defaults: &str, own: &str| {
        let text = format!(
            "[node]\nstate_dir = 'state'\n[auth.keys]\ntype = 'api_key'\n[defaults]\n{defaults}"
        );
        read(&(text + &in_front_of("http://127.0.0.1:1", own)))
            .expect("a configuration")
            .revision
    };

    assert_eq!(with(policies, ""), with("", policies));
    assert_eq!(
        with("scopes = ['read']\n", "auth = 'none'"),
        with("", "auth = 'none'")
    );
}

#[tokio::test]
async fn a_route_that_inherits_adds_to_the_default_headers() {
    let text = r#"
        [defaults]
        response.set = { x-a = "default", x-b = "default", x-c = "default" }
        [[route]]
        match = "/adds"
        respond = {}
        response = { inherit = true, set = { X-B = "own", x-d = "own" }, remove = ["x-c"] }
        [[route]]
        match = "/replaces"
        respond = {}
        inherit = false
        response.set = { x-d = "own" }
    "#;

    let gateway = Gateway::start(text).await;
    for (path, expected) in [
        ("/adds", ["default", "own", "", "own"]),
        ("/replaces", ["", "", "", "own"]),
    ] {
        let fields = get(gateway.main(), path).await.fields;
        assert_eq!(
            ["x-a", "x-b", "x-c", "x-d"].map(|name| fields.all(name).concat()),
            expected
        );
    }
}

#[tokio::test]
async fn another_spelling_of_a_path_is_no_way_around_a_stricter_route() {
    let origin = Origin::ok().await;
    let routes = r#"
        [[route]]
        match = "/api/**"
        path_case = "ignore"
        service = "up"
        request.strip_prefix = "/api"
        allow = []
        [[route]]
        match = "/api/admin/**"
        service = "up"
        allow = ["10.0.0.0/8"]
        [[route]]
        match = "/api/**"
        path_regex = '.*\.bak'
        respond = { status = 410 }
        [[route]]
        match = "/Secret/**"
        path_case = "ignore"
        service = "up"
        allow = ["10.0.0.0/8"]
        [[route]]
        match = "/exact"
        respond = { status = 201 }
        [[route]]
        match = "/**"
        respond = { status = 202 }
    "#;

    let gateway = Gateway::start(&(service(&origin) + routes)).await;
    for (path, status) in [
        ("/API/Products/1", 200),
        ("/api/admin/x", 403),
        ("/API/admin/x", 404),
        ("/api/%41dmin/x", 404),
        ("/api/x.bak", 410),
        ("/api/x.BAK", 404),
        ("/sECRET/x", 403),
        ("/exact", 201),
        ("/Exact", 202),
    ] {
        assert_eq!(get(gateway.main(), path).await.status, status, "{path}");
    }

    assert_eq!(origin.request().target, "/Products/1");
}

#[tokio::test]
async fn a_write_purges_all_spellings_of_its_path() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(&in_front_of(
        &origin.url(),
        "path_case = 'ignore'\ncache = { ttl = '1h' }",
    ))
    .await;

    for (line, count) in [
        ("GET /Items/1", 1),
        ("GET /Items/1", 1),
        ("PUT /ITEMS/1", 2),
        ("GET /Items/1", 3),
    ] {
        ask(gateway.main(), request(line, &[], "")).await;
        assert_eq!(origin.count(), count, "{line}");
    }
}

#[tokio::test]
async fn groups_of_a_regular_expression_are_captures_and_lead_to_no_other_host() {
    let origin = Origin::ok().await;
    let routes = r#"
        [[route]]
        match = "/**"
        path_regex = '/(?<page>.+)/'
        redirect = { path = "/{page}", status = 301 }
        [[route]]
        match = "/go/**"
        path_regex = '/go(?<to>.*)'
        double_slash = "keep"
        redirect = { path = "/{to}" }
        [[route]]
        match = "/q/{word}"
        redirect = { to = "/search?q={word}&all", query = "drop" }
        [[route]]
        match = "/u/**"
        path_regex = '/u/@(?<name>[^/]*?)(?<ending>\.json)?'
        service = "up"
        request = { path = "/users/{name}", query.set = { as = "x{ending}" } }
    "#;

    let gateway = Gateway::start(&(service(&origin) + routes)).await;
    assert_eq!(
        at_host(&gateway, "a.test", "/c/a%20b/?x=1")
            .await
            .fields
            .get("location"),
        Some("http://a.test/c/a%20b?x=1")
    );
    assert_eq!(
        at_host(&gateway, "a.test", "//other.test/")
            .await
            .fields
            .get("location"),
        Some("http://a.test/other.test")
    );
    assert_eq!(
        ask(gateway.main(), "GET /go/other.test HTTP/1.0\r\n\r\n")
            .await
            .fields
            .get("location"),
        Some("/other.test")
    );
    assert_eq!(
        at_host(&gateway, "a.test", "/q/a%20b&c=d")
            .await
            .fields
            .get("location"),
        Some("http://a.test/search?q=a%20b%26c%3Dd&all")
    );

    get(gateway.main(), "/u/@..").await.refuses(400, "E4001");
    for path in ["/u/%40ann.json", "/u/@bob"] {
        assert_eq!(get(gateway.main(), path).await.status, 200);
    }

    assert_eq!(
        origin
            .requests()
            .iter()
            .map(|it| &*it.target)
            .collect::<Vec<_>>(),
        ["/users/ann?as=x.json", "/users/bob?as=x"]
    );
}

#[tokio::test]
async fn pages_may_use_only_the_listed_methods() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(&in_front_of(
        &origin.url(),
        "cors = { origins = '*', methods = ['GET', 'PUT'] }",
    ))
    .await;

    for (method, is_allowed) in [("PUT", true), ("POST", false)] {
        let asks = [
            "origin: https://app.test",
            &format!("access-control-request-method: {method}"),
            "access-control-request-headers: x-a",
        ];
        let fields = ask(gateway.main(), request("OPTIONS /", &asks, ""))
            .await
            .fields;
        assert_eq!(
            (
                fields.get("access-control-allow-methods"),
                fields.has("access-control-allow-headers")
            ),
            (Some("GET, PUT"), is_allowed)
        );

        let answer = ask(
            gateway.main(),
            request(&format!("{method} /"), &asks[..1], ""),
        )
        .await;
        assert_eq!(answer.fields.has("access-control-allow-origin"), is_allowed);
    }
}
