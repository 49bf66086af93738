//! What one route protects is not open through another route to the same endpoint.

use serde_json::json;
use shoal_tests::{
    Origin,
    setups::together::{key, node, route, send, service, write},
};

const KEYS: &str = "[auth.keys]\ntype = 'api_key'\n";
const OPEN: &str = "service = 'up'\nauth = 'none'";
const KEYED: &str = "service = 'up'\nauth = 'keys'";

async fn check(routes: &[String], cases: &[(&str, u16)]) {
    let (origin, other) = (Origin::ok().await, Origin::ok().await);
    let services = service(&origin) + &service(&other).replace(".up", ".other");
    let (node, _cluster) = node(&format!("{KEYS}{services}{}", routes.concat())).await;

    for (path, status) in cases {
        let answer = send(&node, &format!("GET {path}"), &[], "").await;
        assert_eq!(answer.status, *status, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn another_letter_case_or_a_final_slash_does_not_lead_past_a_stricter_route() {
    let routes = [
        route("/**", OPEN),
        route("/admin/**", KEYED),
        route("/Admin/**", OPEN),
        route("/export", KEYED),
        route("/Reports/", KEYED),
        route("/files/*", KEYED),
        route(
            "/**",
            &format!("{KEYED}\nid = 'dumps'\npath_regex = '/.*[.]sql'"),
        ),
        route("/blocked/**", "auth = 'none'\nrespond.status = 403"),
        route("/elsewhere/**", "service = 'other'\nauth = 'keys'"),
        route("POST /orders", KEYED),
        route("GET /carts", KEYED),
        route("/carts/", OPEN),
        route("/staff/**", KEYED),
        route("/staff/login", OPEN),
    ];
    let cases = [
        ("/admin/users", 401),
        ("/ADMIN/users", 400),
        ("/EXPORT", 400),
        ("/export/", 400),
        ("/reports", 400),
        ("/files", 400),
        ("/a.SQL", 400),
        ("/a.sql/", 400),
        ("/Blocked/a", 400),
        ("/carts/", 400),
        ("/Admin/users", 200),
        ("/Products/", 200),
        ("/export/1", 200),
        ("/Elsewhere/a", 200),
        ("/Orders", 200),
        ("/staff/login", 200),
        ("/", 200),
    ];
    check(&routes, &cases).await;
}

#[tokio::test(start_paused = true)]
async fn another_spelling_does_not_evade_a_limit() {
    let limited =
        |matched, limit: &str| route(matched, &format!("{OPEN}\nlimit = '{limit} per client_ip'"));
    let routes = [
        limited("/**", "100/s"),
        limited("/login", "5/min"),
        limited("/search", "100/s"),
        limited("/health", "1000/s"),
        route("/projects/{id}", &format!("{OPEN}\nencoded_slash = 'keep'")),
    ];
    let cases = [
        ("/login", 200),
        ("/Login", 400),
        ("/login/", 400),
        ("/Search", 200),
        ("/health/", 200),
        ("/projects/a%2Fb", 200),
    ];
    check(&routes, &cases).await;
}

#[tokio::test(start_paused = true)]
async fn each_reading_of_a_path_is_compared_in_any_spelling() {
    for keys in [
        "transparent = true",
        "encoded_slash = 'keep'\ndouble_slash = 'keep'",
    ] {
        let routes = [
            route("/**", &format!("{OPEN}\n{keys}")),
            route("/api/admin/**", KEYED),
        ];
        let cases = [
            ("/API/Admin%2Fusers", 400),
            ("/api//Admin/users", 400),
            ("/API/Other%2Fusers", 200),
        ];
        check(&routes, &cases).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_route_can_keep_other_spellings_and_paths_above_the_root() {
    for (keys, status) in [("", 400), ("path_case = 'keep'\nabove_root = 'keep'", 200)] {
        let open = route("/**", &format!("{OPEN}\ntransparent = true\n{keys}"));
        let cases = [("/Admin", status), ("/admin/", status), ("/..%2Fa", status)];
        check(&[open, route("/admin", KEYED)], &cases).await;
    }
}

#[tokio::test(start_paused = true)]
async fn another_spelling_does_not_lead_past_a_stricter_operation() {
    let folder = tempfile::tempdir().expect("a folder");
    let get = |name: &str| json!({ "get": { "operationId": name, "responses": {} } });
    let paths = json!({ "/users/{id}": get("one"), "/users/listAll": get("all") });
    let info = json!({ "title": "users", "version": "1" });
    let document = json!({ "openapi": "3.1.0", "info": info, "paths": paths });
    write(folder.path(), "api.json", document.to_string());

    let file = folder.path().join("api.json");
    let keys = format!("{OPEN}\nopenapi = {file:?}\noperations.all.auth = 'keys'");
    let cases = [
        ("/users/listAll", 401),
        ("/users/listall", 400),
        ("/users/Ann", 200),
    ];
    check(&[route("/**", &keys)], &cases).await;
}

#[tokio::test(start_paused = true)]
async fn no_route_passes_on_a_callers_header_that_another_fills_from_an_identity() {
    let (origin, other) = (Origin::ok().await, Origin::ok().await);
    let file = [
        KEYS.to_string(),
        service(&origin),
        service(&origin).replace(".up", ".twin"),
        service(&other).replace(".up", ".other"),
        route(
            "/me",
            &format!("{KEYED}\nrequest.set.x-user = '{{client}}'"),
        ),
        route(
            "/cart",
            &format!("{KEYED}\nrequest.add.cookie = 'u={{client}}'"),
        ),
        route("/open", OPEN),
        route("/twin", "service = 'twin'\nauth = 'none'"),
        route(
            "/meant",
            &format!("{OPEN}\nrequest.set.x-user = '{{header.x-user}}'"),
        ),
        route("/other", "service = 'other'\nauth = 'none'"),
    ];
    let (node, _cluster) = node(&file.concat()).await;
    let key = key(&node, json!({ "client": "acme" })).await;

    for (path, endpoint, expected) in [
        ("/me", &origin, Some("acme")),
        ("/open", &origin, None),
        ("/twin", &origin, None),
        ("/meant", &origin, Some("root")),
        ("/other", &other, Some("root")),
    ] {
        let answer = send(
            &node,
            &format!("GET {path}"),
            &[&key, "x-user: root", "cookie: a=1"],
            "",
        )
        .await;
        assert_eq!(answer.status, 200, "{path}");
        assert_eq!(endpoint.last().fields.get("x-user"), expected, "{path}");
        assert_eq!(endpoint.last().fields.get("cookie"), Some("a=1"), "{path}");
    }
}
