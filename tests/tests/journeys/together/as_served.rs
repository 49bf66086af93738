//! Every guard judges the request as it will be served.

use serde_json::json;
use shoal_tests::{
    Origin, get,
    http2::H2Origin,
    setups::together::{key, node, route, send, service, write},
};

#[tokio::test(start_paused = true)]
async fn no_spelling_that_a_route_takes_for_a_path_passes_a_condition_on_it() {
    let origin = Origin::ok().await;
    let rules = "[defaults]\nrequire = \"!url_path.startsWith('/shop/internal/')\"\n\
                 [limit.few]\nrate = '1/h'\nwhen = \"url_path == '/shop/export'\"\n";
    let lenient = route(
        "/shop/**",
        "service = 'up'\npath_case = 'ignore'\ndouble_slash = 'keep'\nlimit = 'few'",
    );
    let (node, _cluster) = node(&[rules, &service(&origin), &lenient].concat()).await;

    for path in [
        "/shop/internal/a",
        "/Shop/INTERNAL/a",
        "/shop//internal/a",
        "/shop//Internal//a",
    ] {
        assert_eq!(get(node.main(), path).await.status, 403, "{path}");
    }

    for (path, status) in [
        ("/Shop//Items", 200),
        ("/shop/export", 200),
        ("/shop/Export", 429),
        ("/shop//export", 429),
    ] {
        assert_eq!(get(node.main(), path).await.status, status, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_condition_on_a_field_of_grpc_holds_under_both_of_its_names() {
    let (origin, folder) = (
        H2Origin::start().await,
        tempfile::tempdir().expect("a folder"),
    );
    let definitions = "syntax = 'proto3'; package shop; import 'google/api/annotations.proto';\n\
                       message Query { bool show_deleted = 1; }\n\
                       service Items { rpc List(Query) returns (Query) { option (google.api.http) \
                       = { get: '/items' }; } }";
    write(folder.path(), "shop.proto", definitions);

    let service = format!(
        "[service.up]\nendpoints = ['h2c://{}']\ngrpc.proto = {:?}\n",
        origin.address,
        folder.path().join("shop.proto")
    );
    let (node, _cluster) = node(
        &(service
            + &route(
                "/**",
                "service = 'up'\nrequire = '!has(query.show_deleted)'",
            )),
    )
    .await;

    for (target, status) in [
        ("/items", 200),
        ("/items?show_deleted=true", 403),
        ("/items?showDeleted=true", 403),
    ] {
        assert_eq!(get(node.main(), target).await.status, status, "{target}");
    }

    assert_eq!(origin.requests().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_file_that_a_route_guards_is_not_served_under_another_name() {
    let folder = tempfile::tempdir().expect("a folder");
    for name in [
        "about.html",
        "secret.html",
        "secret.html.gz",
        "staff/index.html",
        "short.html",
        "short.html.gz",
        "board/index.html",
        "app/index.html",
    ] {
        write(folder.path(), name, name);
    }

    let files = format!(
        "files = {{ folder = {:?}, endings = ['.html'], precompressed = true }}\n",
        folder.path()
    );
    let guarded = ["/secret.html", "/staff/index.html", "/short", "/board/"]
        .map(|path| route(path, &format!("{files}allow = ['10.0.0.0/8']")));
    let without_files = route("/app/", "respond.body = ''\nallow = ['10.0.0.0/8']");
    let (node, _cluster) = node(
        &(guarded.concat()
            + &without_files
            + &route(
                "/**",
                &files.replace("precompressed = true", "precompressed = false"),
            )),
    )
    .await;

    for (path, status) in [
        ("/about", 200),
        ("/secret.html", 403),
        ("/secret", 404),
        ("/secret.html.gz", 404),
        ("/staff/", 404),
        ("/short", 403),
        ("/short.html", 404),
        ("/short.html.gz", 404),
        ("/board/index.html", 404),
        ("/board/index", 404),
        ("/app/index.html", 200),
    ] {
        assert_eq!(get(node.main(), path).await.status, status, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_for_reading_does_not_delete_through_a_route_that_changes_the_method() {
    let origin = Origin::ok().await;
    let deleting = route("/**", "service = 'up'\nrequest.method = 'DELETE'");
    let (node, _cluster) = node(
        &[
            "[auth.keys]\ntype = 'api_key'\n",
            &service(&origin),
            &deleting,
        ]
        .concat(),
    )
    .await;

    for (methods, status) in [
        (json!(["GET"]), 403),
        (json!(["DELETE"]), 403),
        (json!(["GET", "DELETE"]), 200),
    ] {
        let key = key(&node, json!({ "client": "acme", "methods": methods })).await;
        assert_eq!(
            send(&node, "GET /a", &[&key], "").await.status,
            status,
            "{methods}"
        );
    }

    assert_eq!(origin.request().method, "DELETE");
}

#[tokio::test(start_paused = true)]
async fn explain_calls_only_those_requests_copied_that_a_mirror_gets() {
    let origin = Origin::ok().await;
    let next = format!(
        "[service.next]\nendpoints = ['{}']\n[queue.jobs]\ndeliver.service = 'up'\n",
        origin.url()
    );

    let routes = [
        ("/cached", "cache.ttl = '1h'"),
        ("/queued", "enqueue = 'jobs'"),
        ("/live", "websocket = true"),
    ];
    let routes = routes.map(|(path, keys)| {
        route(
            path,
            &format!(
                "service = 'up'\nmirror = {{ service = 'next', methods = ['GET', 'POST'] }}\n{keys}"
            ),
        )
    });

    let (node, _cluster) = node(&[service(&origin), next, routes.concat()].concat()).await;
    let result = async |method: &str, path: &str, headers: serde_json::Value| {
        let explained = node
            .post(
                "/v1/explain",
                json!({
                    "method": method,
                    "url": format!("http://shop.test{path}"),
                    "headers": headers,
                }),
            )
            .await
            .json();
        explained["rules"][0]["result"]
            .as_str()
            .unwrap_or_else(|| panic!("{explained:#}"))
            .to_string()
    };

    for (method, path) in [("GET", "/cached"), ("POST", "/queued"), ("GET", "/live")] {
        assert_eq!(result(method, path, json!({})).await, "copied", "{path}");
    }

    shoal_tests::wait::eventually("a hit", async || {
        get(node.main(), "/cached").await.fields.has("age")
    })
    .await;

    let upgrade = json!({
        "connection": "upgrade",
        "upgrade": "websocket",
        "sec-websocket-version": "13",
        "sec-websocket-key": "AAAAAAAAAAAAAAAAAAAAAA==",
    });

    for (method, path, headers) in [
        ("GET", "/cached", json!({})),
        ("POST", "/queued", json!({ "prefer": "respond-async" })),
        ("GET", "/live", upgrade),
    ] {
        assert_eq!(result(method, path, headers).await, "not_copied", "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_condition_on_a_capture_or_with_an_accent_holds_for_the_path_as_it_is_served() {
    let (origin, folder) = (Origin::ok().await, tempfile::tempdir().expect("a folder"));
    write(folder.path(), "files/secret.html", "secret");

    let routes = [
        (
            "/slashes/{rest=**}",
            "service = 'up'\ndouble_slash = 'keep'".to_string(),
            "!path.rest.startsWith('admin/x')",
        ),
        (
            "/case/{a}/{user}",
            "service = 'up'\npath_case = 'ignore'".into(),
            "path.a != 'admin' && path.user == query.user",
        ),
        (
            "/files/{name}",
            format!(
                "files = {{ folder = {:?}, endings = '.html' }}",
                folder.path()
            ),
            "!path.name.endsWith('.html')",
        ),
        (
            "/text/**",
            "service = 'up'".into(),
            "!url_path.startsWith('/text/büro a')",
        ),
    ];

    let routes = routes.map(|(pattern, keys, condition)| {
        route(pattern, &format!("{keys}\nrequire = \"{condition}\""))
    });
    let (node, _cluster) = node(&(service(&origin) + &routes.concat())).await;
    for (target, status) in [
        ("/slashes/admin//x", 403),
        ("/slashes/other//x", 200),
        ("/case/ADMIN/Ann?user=Ann", 403),
        ("/case/Shop/Ann?user=Ann", 200),
        ("/files/secret", 404),
        ("/text/b%C3%BCro%20a", 403),
        ("/text/b%C3%BCro", 200),
    ] {
        assert_eq!(get(node.main(), target).await.status, status, "{target}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_spelling_that_a_route_keeps_does_not_reach_the_paths_of_a_stricter_route() {
    let origin = Origin::ok().await;
    let text = service(&origin)
        + &route("/admin/**", "service = 'up'\ndeny = ['127.0.0.1']")
        + &route("/p/**", "respond.status = 404\ndeny = ['127.0.0.1']")
        + &route("/p/{id}/issues", "service = 'up'\nencoded_slash = 'keep'")
        + &route(
            "/**",
            "service = 'up'\nencoded_slash = 'keep'\nsemicolon = 'keep'",
        );
    let (node, _cluster) = node(&text).await;

    for (path, status) in [
        ("/projects/a%2Fb;v=1", 200),
        ("/p/a%2Fb/issues", 200),
        ("/admin%2Fa", 400),
        ("/admin;x/a", 400),
    ] {
        assert_eq!(get(node.main(), path).await.status, status, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn neither_the_path_of_a_grpc_method_nor_another_name_replaces_a_validated_field() {
    let origin = H2Origin::start().await;
    let folder = tempfile::tempdir().expect("a folder");
    let definitions = "syntax = 'proto3'; package shop; import 'google/api/annotations.proto';\n\
                       message Book { string shelf_name = 1; map<string, string> labels = 2;\n\
                       int32 price = 3 [json_name = 'cost']; bool is_rare = 4; } message Put { Book book = 1; }\n\
                       service Books { rpc Change(Put) returns (Put) { option (google.api.http) \
                       = { put: '/shelves/{book.shelf_name}' body: 'book' }; } }";
    write(folder.path(), "shop.proto", definitions);
    write(
        folder.path(),
        "book.json",
        r#"{ "properties": { "shelfName": { "const": "public" }, "price": { "maximum": 10 } },
             "not": { "required": ["is_rare"] } }"#,
    );

    let text = format!(
        "[service.up]\nendpoints = ['h2c://{}']\ngrpc.proto = {:?}\n\
         [[route]]\nmatch = '/**'\nservice = 'up'\nvalidate = {:?}\n",
        origin.address,
        folder.path().join("shop.proto"),
        folder.path().join("book.json"),
    );
    let (node, _cluster) = node(&text).await;

    for (line, body, status) in [
        ("PUT /shelves/public", r#"{"shelfName":"public"}"#, 200),
        ("PUT /shelves/public", r#"{"shelf_name":"public"}"#, 200),
        ("PUT /shelves/staff", r#"{"shelfName":"public"}"#, 400),
        ("PUT /shelves/staff", r#"{"shelf_name":"staff"}"#, 400),
        ("PUT /shelves/public", r#"{"cost":9}"#, 200),
        ("PUT /shelves/public", r#"{"cost":99}"#, 400),
        ("PUT /shelves/public", r#"{"isRare":true}"#, 400),
        (
            "PUT /shelves/public",
            r#"{"labels":{"shelf_name":"a","shelfName":"b"}}"#,
            200,
        ),
    ] {
        let answer = send(&node, line, &["content-type: application/json"], body).await;
        assert_eq!(answer.status, status, "{line}: {}", answer.text());
    }
}
