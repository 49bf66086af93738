//! No spelling of a path reaches a protected resource through a transparent route, however the
//! endpoint reads it.

use super::{TRANSPARENT, last};
use proptest::{
    prelude::*,
    strategy::ValueTree as _,
    test_runner::{Config, TestRunner},
};
use shoal_tests::{Caller, Gateway, Origin, get, in_front_of};
use std::collections::BTreeSet;

fn decode(path: &str) -> String {
    let mut pieces = path.split('%');
    let first = pieces.next().unwrap_or_default().to_string();
    pieces.fold(first, |text, piece| {
        match piece
            .get(..2)
            .and_then(|digits| u8::from_str_radix(digits, 16).ok())
        {
            Some(byte) => format!("{text}{}{}", char::from(byte), &piece[2..]),
            None => format!("{text}%{piece}"),
        }
    })
}

fn resolve(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => _ = segments.pop(),
            name => segments.push(name),
        }
    }

    format!("/{}", segments.join("/"))
}

/// What some endpoint makes of a path: these steps in any order, with up to two decodings. It
/// shares no code with the gateway.
fn as_endpoints_read(path: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::from([(path.to_string(), 0)]);
    let mut open = vec![(path.to_string(), 0)];
    while let Some((path, decodings)) = open.pop() {
        let without_parameters = path
            .split('/')
            .map(|segment| segment.split(';').next().unwrap_or_default())
            .collect::<Vec<_>>()
            .join("/");
        let next = [
            resolve(&path),
            path.replace("//", "/"),
            path.replace('\\', "/"),
            without_parameters,
        ]
        .map(|next| (next, decodings));

        let decoded = (decodings < 2).then(|| (decode(&path), decodings + 1));
        open.extend(
            next.into_iter()
                .chain(decoded)
                .filter(|next| found.insert(next.clone())),
        );
    }

    found.into_iter().map(|(path, _)| path).collect()
}

/// Paths of these names and of odd pieces between them.
fn spellings(
    names: &'static [&'static str],
    pieces: &'static [&'static str],
    count: usize,
) -> Vec<String> {
    let separators = [
        "/", "/", "/", "//", "%2F", "%2f", "%252F", "\\", "%5C", "%255c", ";a/", "%3B/",
    ];
    let part = (
        prop::sample::select(separators.to_vec()),
        prop::sample::select([names, pieces].concat()),
    );

    let paths = prop::collection::vec(part, 0..5).prop_map(|parts| {
        parts
            .into_iter()
            .flat_map(<[_; 2]>::from)
            .collect::<String>()
    });
    let paths = (prop::sample::select([names, pieces].concat()), paths)
        .prop_map(|(first, rest)| format!("/{first}{rest}"));
    let mut runner = TestRunner::new(Config::default());

    (0..count)
        .map(|_| {
            paths
                .new_tree(&mut runner)
                .expect("every path is valid")
                .current()
        })
        .collect()
}

const ODD: &[&str] = &[
    "..",
    "..",
    "..;",
    "%2e%2e",
    ".%2E",
    "%252e%252e",
    ".",
    "%2e",
    "",
];

/// Returns how many spellings that some endpoint reads as a protected path were refused.
async fn assert_protected(
    gateway: &Gateway,
    origin: &Origin,
    start: &str,
    is_protected: impl Fn(&str) -> bool,
) -> usize {
    let mut caller = Caller::connect(gateway.main()).await;
    let mut refused = 0;
    for path in spellings(
        &[
            "admin",
            "admin",
            "%61dmin",
            "%2561dmin",
            "admin;a",
            "public",
            "a",
        ],
        ODD,
        1_500,
    ) {
        let path = format!("{start}{path}");
        if caller.get(&path).await.status == 200 {
            let arrived = last(origin).target;
            let reached = as_endpoints_read(&arrived)
                .into_iter()
                .find(|read| is_protected(read));
            assert_eq!(reached, None, "{path} arrives as {arrived}");
        } else {
            refused += usize::from(
                as_endpoints_read(&path)
                    .iter()
                    .any(|read| is_protected(read)),
            );
        }
    }

    refused
}

fn is_below(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

const ANY_PATH: &str = "transparent = true\nabove_root = 'keep'";
const CLOSED: &str = "allow = [\"192.0.2.0/24\"]";

#[tokio::test]
async fn no_spelling_reaches_a_protected_route_beside_a_transparent_one() {
    let origin = Origin::ok().await;
    let admin = format!("[[route]]\nmatch = \"/admin/**\"\nservice = \"up\"\n{CLOSED}\n");
    let gateway = Gateway::start(&(in_front_of(&origin.url(), ANY_PATH) + &admin)).await;
    let refused = assert_protected(&gateway, &origin, "", |read| is_below(read, "/admin")).await;
    assert!(
        refused > 300 && origin.count() > 300,
        "{refused} {}",
        origin.count()
    );
}

#[tokio::test]
async fn no_spelling_leaves_a_transparent_route_within_a_protected_one() {
    let origin = Origin::ok().await;
    let public = format!("[[route]]\nmatch = \"/public/**\"\nservice = \"up\"\n{TRANSPARENT}\n");
    let gateway = Gateway::start(&(in_front_of(&origin.url(), CLOSED) + &public)).await;
    let refused = assert_protected(&gateway, &origin, "/public", |read| {
        !is_below(read, "/public")
    })
    .await;
    assert!(
        refused > 300 && origin.count() > 300,
        "{refused} {}",
        origin.count()
    );

    for path in ["/%70ublic/a", "//public/a", "/a/../public/a"] {
        get(gateway.main(), path).await.refuses(400, "E4001");
    }
}

#[tokio::test]
async fn no_spelling_passes_a_condition_on_the_path() {
    let origin = Origin::ok().await;
    let keys = format!("{ANY_PATH}\nrequire = \"!url_path.startsWith('/admin')\"");
    let gateway = Gateway::start(&in_front_of(&origin.url(), &keys)).await;
    let refused = assert_protected(&gateway, &origin, "", |read| is_below(read, "/admin")).await;
    assert!(
        refused > 300 && origin.count() > 200,
        "{refused} {}",
        origin.count()
    );
}

#[tokio::test]
async fn harmless_spellings_arrive_unchanged_beside_a_protected_route() {
    let origin = Origin::ok().await;
    let admin = format!("[[route]]\nmatch = \"/admin/**\"\nservice = \"up\"\n{CLOSED}\n");
    let gateway = Gateway::start(&(in_front_of(&origin.url(), ANY_PATH) + &admin)).await;
    let mut caller = Caller::connect(gateway.main()).await;
    let names = &[
        "a",
        "%61",
        "a;b",
        "caf%c3%a9",
        "100%",
        "a%09b",
        "%7Eme",
        "a..b",
    ];

    let below_files = spellings(&["admin", "a"], &["."], 300)
        .into_iter()
        .map(|rest| format!("/files{rest}"));
    for path in spellings(names, ODD, 1_000).into_iter().chain(below_files) {
        let status = caller.get(&path).await.status;

        // A path with very many readings is refused, whatever they are.
        let has_many_readings =
            path.matches(['%', ';', '\\']).count() + path.matches("//").count() > 5;
        assert!(
            status == 200 || status == 400 && has_many_readings,
            "{status} for {path}"
        );
        assert!(status != 200 || last(&origin).target == path, "{path}");
    }

    assert!(origin.count() > 1_250, "{}", origin.count());
}

#[tokio::test]
async fn no_spelling_passes_an_operation_a_version_or_the_key_of_a_limit() {
    let origin = Origin::ok().await;
    let folder = tempfile::tempdir().expect("a folder");
    let document = folder.path().join("api.json");
    let operation = |id: &str| {
        serde_json::json!({
            "get": { "operationId": id, "responses": { "200": { "description": "" } } },
        })
    };

    let paths =
        serde_json::json!({ "/users/all": operation("all"), "/users/{name}": operation("one") });
    std::fs::write(
        &document,
        serde_json::json!({
            "openapi": "3.0.3",
            "info": { "title": "", "version": "1" },
            "paths": paths,
        })
        .to_string(),
    )
    .expect("a file");

    let text = format!(
        "[defaults]\n{TRANSPARENT}\n[service.up]\nendpoints = [\"{}\"]\n\
         [[route]]\nmatch = \"/users/**\"\nservice = \"up\"\nopenapi = {document:?}\n\
         operations.all = {{ {CLOSED} }}\n\
         [[route]]\nmatch = \"/shops/{{shop}}/**\"\nservice = \"up\"\n\
         limit = \"100/s per path:shop\"\n\
         [api.shop]\nversions = {{ v1 = {{ service = \"up\" }}, v2 = {{ service = \"up\" }} }}\n\
         [[route]]\nmatch = \"/api/{{version}}/**\"\napi = \"shop\"\n",
        origin.url()
    );

    let gateway = Gateway::start(&text).await;
    for path in ["/users/ann;a", "/shops/a/b;c%2Fd", "/api/v2/a;b"] {
        assert_eq!(get(gateway.main(), path).await.status, 200, "{path}");
        assert_eq!(last(&origin).target, path);
    }

    for path in [
        "/users/all;a",
        "/users/a%2F..%2Fall",
        "/shops/a;1/b",
        "/api/v2/..;/v1/a",
    ] {
        get(gateway.main(), path).await.refuses(400, "E4001");
    }
}

#[tokio::test]
async fn a_service_that_judges_paths_is_never_shown_another_one_than_the_endpoint_reads() {
    let (origin, judge) = (Origin::ok().await, Origin::ok().await);
    let external = format!(
        "[auth.judge]\ntype = \"external\"\nurl = \"{}/\"\n",
        judge.url()
    );
    let gateway = Gateway::start(&(in_front_of(&origin.url(), TRANSPARENT) + &external)).await;
    for (sent, expected) in [("/caf%c3%a9", "/caf%c3%a9"), ("/admin/../%61//b", "/a/b")] {
        assert_eq!(get(gateway.main(), sent).await.status, 200);
        assert_eq!(last(&origin).target, expected);
    }

    for path in ["/a/..;/admin", "/admin;a/b", "/admin%2Fb", "/admin%09/b"] {
        get(gateway.main(), path).await.refuses(400, "E4001");
    }
}
