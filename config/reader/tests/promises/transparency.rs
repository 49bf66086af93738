//! Tests that `transparent` changes only default values, and no key that is set explicitly or
//! locked by `[defaults]`.

use super::*;
use config::{ByteSize, NO_TIMEOUT, Route, TRANSPARENT_TIMEOUT, UnderscoreRule};
use std::time::Duration;

const SITE: &str = "[listen.main]\nbind = \"127.0.0.1:8080\"\n[service.app]\n\
                    endpoints = [\"http://127.0.0.1:3000\"]\n";
const ROUTE: &str = "[[route]]\nid = \"app\"\nmatch = \"/**\"\nservice = \"app\"\n";

fn app(gateway: &GatewayConfig) -> &Route {
    gateway.routes.get("app").expect("it is a route")
}

/// Returns the names of the settings, such as `max_body`, whose strict default is relaxed on this
/// route.
fn lifted(route: &Route) -> String {
    let keys = [
        ("max_body", route.max_body.is_none()),
        ("encoded_slash", route.encoded_slash),
        ("semicolon", route.semicolon),
        ("double_slash", route.double_slash),
        ("double_escape", route.double_escape),
    ];
    keys.iter()
        .filter(|(_, is_lifted)| *is_lifted)
        .map(|(key, _)| *key)
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn keys_that_are_written_or_locked_keep_their_meaning() {
    let external = "[auth.a]\ntype = \"external\"\nurl = \"http://127.0.0.1:4000/\"";
    for (defaults, route, expected) in [
        ("", "", ""),
        (
            "",
            "transparent = true",
            "max_body encoded_slash semicolon double_slash double_escape",
        ),
        (
            "transparent = true",
            "",
            "max_body encoded_slash semicolon double_slash double_escape",
        ),
        ("transparent = true", "transparent = false", ""),
        (
            "transparent = true",
            "max_body = \"1MiB\"\nsemicolon = \"reject\"",
            "encoded_slash double_slash double_escape",
        ),
        (
            "max_body = \"2MiB\"\ndouble_slash = \"merge\"",
            "transparent = true",
            "encoded_slash semicolon double_escape",
        ),
        (
            "locked = [\"max_body\", \"encoded_slash\", \"double_escape\"]",
            "transparent = true",
            "semicolon double_slash",
        ),
        (external, "transparent = true", "max_body"),
        (
            external,
            "transparent = true\nsemicolon = \"keep\"",
            "max_body semicolon",
        ),
    ] {
        assert_eq!(
            lifted(app(&gateway(&format!(
                "{SITE}[defaults]\n{defaults}\n{ROUTE}{route}"
            )))),
            expected,
            "{defaults} {route}"
        );
    }
}

#[test]
fn another_file_cannot_write_the_key_if_it_is_locked() {
    let main = format!("include = [\"team.toml\"]\n{SITE}[defaults]\nlocked = [\"transparent\"]");
    let found = shorts(
        &Files::new(&[
            ("s.toml", &main),
            ("team.toml", &format!("{ROUTE}transparent = true")),
        ])
        .load("s.toml"),
    );
    assert!(
        found.len() == 1 && found[0].starts_with("team.toml:5:") && found[0].ends_with("E2063"),
        "{found:?}"
    );
}

#[test]
fn timeouts_are_long_unless_the_route_or_its_service_writes_them() {
    let [minute, hour] = [Duration::from_secs(60), TRANSPARENT_TIMEOUT];
    for (service, route, expected) in [
        ("", "", (hour, hour)),
        ("deadlines.first_byte = \"1m\"", "", (minute, hour)),
        (
            "deadlines.idle = \"1m\"",
            "deadlines.connect = \"1s\"",
            (hour, minute),
        ),
        (
            "deadlines.idle = \"1m\"",
            "deadlines = { first_byte = \"none\", idle = \"none\" }",
            (NO_TIMEOUT, NO_TIMEOUT),
        ),
    ] {
        let gateway = gateway(&format!(
            "{SITE}{service}\n{ROUTE}transparent = true\n{route}"
        ));
        let deadlines = app(&gateway).deadlines_at(&gateway.services[0]);
        assert_eq!(
            (deadlines.first_byte, deadlines.idle),
            expected,
            "{service} {route}"
        );
    }
}

#[test]
fn what_a_listener_writes_holds_for_transparent_routes() {
    let of = |keys: &str| {
        let gateway = gateway(&format!(
            "{}{ROUTE}transparent = true",
            SITE.replace("[service", &format!("{keys}\n[service"))
        ));
        let (route, listener) = (app(&gateway), &gateway.listeners[0]);
        (
            route.bounds_at(listener).uri_size,
            route.bounds_at(listener).body_idle,
            route.underscores_at(listener),
        )
    };

    assert_eq!(
        of(""),
        (
            ByteSize(64 << 10),
            TRANSPARENT_TIMEOUT,
            UnderscoreRule::Keep
        )
    );

    let written =
        "bounds = { uri_size = \"8KiB\", body_idle = \"15s\" }\nunderscores_in_headers = \"drop\"";
    assert_eq!(
        of(written),
        (
            ByteSize(8 << 10),
            Duration::from_secs(15),
            UnderscoreRule::Drop
        )
    );
}

#[test]
fn the_key_on_a_route_that_forwards_nothing_is_a_warning_and_as_a_default_it_is_ignored() {
    let fixed = "[[route]]\nid = \"fixed\"\nmatch = \"/fixed\"\nrespond.body = \"a\"\n";
    let load = |text: String| Files::new(&[("s.toml", &text)]).load("s.toml");
    let warned = load(format!("{SITE}{ROUTE}{fixed}transparent = true"));
    assert!(
        warned.problems.len() == 1
            && warned.problems[0]
                .to_string()
                .contains("`transparent` has no effect"),
        "{:?}",
        shorts(&warned)
    );

    let by_default = load(format!(
        "{SITE}[defaults]\ntransparent = true\n{ROUTE}{fixed}"
    ));
    assert_eq!(shorts(&by_default), [""; 0]);
    assert!(
        !by_default
            .gateway
            .expect("it is valid")
            .routes
            .get("fixed")
            .expect("it is a route")
            .transparent
    );
}
