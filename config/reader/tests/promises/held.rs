//! Tests that a configuration document which a node cannot serve does not affect unrelated
//! documents, and that its routes fail closed.

use super::{Files, document};
use config::{Document, Fallbacks, GatewayConfig, HeldState, ListenerName, RoutingRequest};
use config_reader::{Assembler, LoadResult};
use http::{HeaderMap, Method};
use std::path::Path;

const OWN: &str = "[node]\nstate_dir = 'state'\n[listen.main]\nbind = '127.0.0.1:8080'\n[config]\n\
                   source = 'cluster'\n\
                   [[config.allow]]\nfiles = ['/secrets']\nenv = ['TEAM_*']\n";
const STAFF: &str = "[auth.staff]\ntype = 'jwt'\nissuer = 'https://a.test'\naudiences = 'api'\n\
                     cookie = 'session'\nsecret.file = '/secrets/a'\n";
const KEYS: &str = "[auth.keys]\ntype = 'api_key'\n";
const SERVICE: &str = "[service.shop]\nendpoints = ['http://10.0.0.1']\n";
const WITH_SECRET: &str =
    "credentials = { type = 'header', name = 'x-key', value.file = '/secrets/a' }\n";
const SECRET: (&str, &str) = ("/secrets/a", "0123456789012345678901234567890123456789");

fn route(name: &str, keys: &str) -> String {
    let action = if keys.contains("service") || keys.contains("respond") {
        ""
    } else {
        "respond = {}\n"
    };
    format!("[[route]]\nid = '{name}'\nmatch = '/{name}/**'\n{action}{keys}\n")
}

fn documents(texts: &[(&str, &str)]) -> Vec<Document> {
    let mut all: Vec<Document> = texts
        .iter()
        .map(|(name, text)| document(name, &[("a.toml", text)]))
        .collect();
    all.sort_by_key(|document| document.name.clone());
    all
}

fn files(secrets: &[(&str, &str)]) -> Files {
    Files::new(&[&[("/shoal.toml", OWN)], secrets].concat())
}

fn assemble(
    served: Option<&GatewayConfig>,
    secrets: &[(&str, &str)],
    texts: &[(&str, &str)],
    changed: Option<&str>,
) -> LoadResult {
    let files = files(secrets);
    let path = Path::new("/shoal.toml");
    let own = files.load("/shoal.toml").gateway.expect("a good file");
    let changed = Vec::from_iter(changed.map(Into::into));
    let fallbacks = Fallbacks {
        served: served.unwrap_or(&own),
        unprepared: &[],
        changed: &changed,
    };
    Assembler::default().assemble_each_alone(path, &files, &documents(texts), fallbacks)
}

#[track_caller]
fn serve(
    served: Option<&GatewayConfig>,
    secrets: &[(&str, &str)],
    texts: &[(&str, &str)],
) -> GatewayConfig {
    let loaded = assemble(served, secrets, texts, None);
    loaded
        .gateway
        .unwrap_or_else(|| panic!("{:#?}", loaded.problems))
}

fn closed(gateway: &GatewayConfig) -> Vec<&str> {
    gateway
        .routes
        .iter()
        .filter(|route| gateway.held.closes(route))
        .map(|route| route.id.as_str())
        .collect()
}

#[test]
fn at_a_start_the_routes_of_a_document_without_its_secret_are_closed_and_so_are_those_that_need_it()
{
    let shop = format!(
        "{SERVICE}{WITH_SECRET}[limit.plan]\nquota = '5/day'\n{}{}",
        route("a", "service = 'shop'\nlimit = 'plan'"),
        route("b", "")
    );

    let queue =
        "[queue.q]\ndeliver.service = 'shop'\n[service.own]\nendpoints = ['http://10.0.0.2']\n";
    let others = [
        route("c", "service = 'shop'"),
        route("d", "limit = 'plan'"),
        route("e", "service = 'own'\nenqueue = 'q'"),
        route("f", ""),
    ];

    let gateway = serve(
        None,
        &[],
        &[("a", &shop), ("b", &(queue.to_string() + &others.concat()))],
    );
    assert_eq!(closed(&gateway), ["a", "b", "c", "d", "e"]);
    assert!(
        gateway.held.is("a", HeldState::Closed)
            && gateway.held.documents.len() == 1
            && gateway.queues.is_empty()
    );
    assert!(
        gateway.held.documents["a"].why.contains("/secrets/a"),
        "{:?}",
        gateway.held
    );
    assert_eq!(
        gateway.routes.get("a").expect("its place").limits.len(),
        1,
        "the counts of its quota are not forgotten"
    );
}

#[test]
fn without_the_secret_of_a_provider_no_route_opens_and_its_cookie_is_still_known() {
    let routes = [
        route("a", ""),
        route("b", "auth = 'staff'\nscopes = ['x']"),
        route("c", "auth = 'none'"),
    ]
    .concat();

    for (defaults, expected) in [
        ("", &["a", "b"][..]),
        ("[defaults]\nauth = 'staff'\n", &["a", "b"]),
        ("[defaults]\nmax_body = '1KiB'\n", &["a", "b", "c"]),
        (
            "[defaults]\nallow = { env = 'TEAM_OFFICE' }\n",
            &["a", "b", "c"],
        ),
    ] {
        let gateway = serve(
            None,
            &[],
            &[("main", &format!("{STAFF}{defaults}")), ("team", &routes)],
        );
        assert_eq!(
            (closed(&gateway), gateway.held.documents.len()),
            (expected.to_vec(), 1),
            "{defaults}"
        );
        assert_eq!(gateway.providers[0].cookie.as_deref(), Some("session"));
    }
}

#[test]
fn a_protected_route_whose_place_is_unknown_closes_the_open_routes_that_could_get_its_requests() {
    let main = [
        KEYS,
        SERVICE,
        &route("open", "service = 'shop'\nauth = 'none'"),
        &route("guarded", "service = 'shop'"),
    ]
    .concat();

    let team = |keys: &str| {
        format!("[[route]]\nmatch = {{ env = 'TEAM_PATH' }}\nservice = 'shop'\n{keys}\n")
    };
    assert_eq!(
        closed(&serve(None, &[], &[("main", &main), ("team", &team(""))])),
        ["open"]
    );
    assert_eq!(
        closed(&serve(
            None,
            &[],
            &[("main", &main), ("team", &team("auth = 'none'"))]
        )),
        [""; 0]
    );

    let running = serve(None, &[], &[("main", &main)]);
    assert_eq!(
        closed(&serve(
            Some(&running),
            &[],
            &[("main", &main), ("team", &team(""))]
        )),
        [""; 0],
        "it has never had those requests"
    );

    let elsewhere = serve(
        None,
        &[],
        &[
            ("main", &main),
            ("team", &route("team", "listen = ['other']")),
        ],
    );
    assert_eq!(closed(&elsewhere), ["team"]);
}

#[test]
fn without_a_node_each_document_with_an_error_is_closed_unless_it_is_being_changed() {
    let all = documents(&[
        ("main", "[defaults]\nmax_body = 'much'\n"),
        ("a", &route("a", "service = 'unknown'")),
        ("b", "[service.b]\nendpoints = ['no URL']\n"),
        ("c", SERVICE),
    ]);

    let mut assembler = Assembler::default();
    let gateway = assembler.check_each_alone(&all, &[]).gateway;
    let gateway = gateway.expect("the other documents");
    assert_eq!(closed(&gateway), ["a"]);
    assert_eq!(gateway.services.len(), 1);
    for (name, place) in [("main", "main]/a.toml:2:"), ("b", "b]/a.toml:2:")] {
        assert!(gateway.held.is(name, HeldState::Closed));
        assert!(gateway.held.documents[name].why.contains(place));
    }

    let changing_b = assembler.check_each_alone(&all, &["b".into()]);
    assert!(changing_b.gateway.is_none());
}

#[test]
fn a_running_node_keeps_a_document_with_its_secret_while_the_others_change() {
    let shop = format!("{SERVICE}{WITH_SECRET}{}", route("a", "service = 'shop'"));
    let mut served = serve(None, &[SECRET], &[("a", &shop), ("b", &route("b", ""))]);
    let credentials = served.services[0].credentials.clone();
    for name in ["c", "d"] {
        served = serve(Some(&served), &[], &[("a", &shop), ("b", &route(name, ""))]);
        assert!(
            served.held.is("a", HeldState::Kept)
                && served.routes.get(name).is_some()
                && closed(&served).is_empty()
        );
        assert_eq!(served.services[0].credentials, credentials);
    }

    let with_change = |changed| {
        assemble(
            Some(&served),
            &[],
            &[("a", &shop), ("b", &route("e", ""))],
            Some(changed),
        )
        .gateway
        .is_some()
    };

    assert_eq!((with_change("a"), with_change("b")), (false, true));
    assert!(
        serve(Some(&served), &[SECRET], &[("a", &shop)])
            .held
            .is_empty()
    );
}

#[test]
fn an_older_version_serves_no_request_that_the_current_one_protects_in_another_way() {
    let team = |keys: &str, more: &str| {
        format!(
            "{SERVICE}{more}{}",
            route("a", &format!("service = 'shop'\n{keys}"))
        )
    };

    let open = "auth = 'none'";
    let narrower = |keys: &str| format!("auth = 'none'\n[[route]]\nmatch = '/a/admin'\n{keys}");
    for (before, now, refused) in [
        (open, open.to_string(), [false, false]),
        ("", String::new(), [false, false]),
        (open, String::new(), [true, true]),
        ("", "scopes = ['admin']".into(), [true, true]),
        (open, format!("{open}\ndeny = ['10.0.0.0/8']"), [true, true]),
        (open, narrower("service = 'shop'"), [false, true]),
        (
            open,
            narrower("auth = 'none'\nrespond.status = 403"),
            [false, true],
        ),
        (
            open,
            format!("{open}\nallow = {{ env = 'TEAM_OFFICE' }}"),
            [true, true],
        ),
    ] {
        let before = team(before, "");
        let now = team(&now, WITH_SECRET);
        let current = [("main", KEYS), ("team", &*now)];
        let running = serve(None, &[], &[("main", KEYS), ("team", &before)]);
        let served = serve(Some(&running), &[], &current);
        assert!(
            served.held.is("team", HeldState::Kept) && served.files.contains(&"/secrets/a".into())
        );

        let closes = |current: Option<&[Document]>, path| {
            let listener = &ListenerName::new("main");
            let headers = &HeaderMap::new();
            let request = RoutingRequest {
                listener,
                method: &Method::GET,
                host: "",
                path,
                query: "",
                headers,
                https: true,
                explicit_listener_only: false,
            };

            let newer = Assembler::default().newer_protection(
                &served,
                ["team".into()].into(),
                current,
                &files(&[]),
            );
            newer.closes(
                served.routes.find(&request, &mut ()).expect("a route"),
                |table| table.find(&request, &mut ()),
            )
        };

        assert_eq!(
            ["/a/x", "/a/admin"].map(|path| closes(Some(&documents(&current)), path)),
            refused,
            "{now}"
        );
        assert!(closes(None, "/a/x"), "the node cannot tell");
    }
}

#[test]
fn a_clash_is_reported_at_the_document_that_is_being_changed() {
    let both = documents(&[("a", SERVICE), ("b", SERVICE)]);
    for changed in ["a", "b"] {
        let problems = Assembler::default()
            .check_change(&both, &[changed.into()])
            .problems;
        assert_eq!(
            (problems[0].place.document(), problems[0].also.len()),
            (Some(changed), 1)
        );
    }
}
