//! Differences between two configurations, and revisions.

use crate::{BASE, gateway};
use config_reader::diff;

#[track_caller]
fn check(before: &str, after: &str, expected: &str) {
    assert_eq!(
        diff(&gateway(before), &gateway(after)).to_string(),
        expected
    );
}

#[test]
fn moving_parts_within_a_file_is_no_change() {
    check(
        BASE,
        &format!("# A comment.\n\n[node]\nname = \"node\"\n{BASE}"),
        "nothing",
    );
}

#[test]
fn equivalent_files_have_the_same_revision() {
    let revision = |text: &str| gateway(text).revision;
    let base = revision(BASE);
    let second = "[service.second]\nendpoints = [\"http://127.0.0.1:3002\"]\n[[route]]\n\
                  match = \"/second\"\nservice = \"second\"\n";

    for same in [
        BASE.replace(" = ", "  =\t"),
        BASE.replace('\n', "\r\n"),
        BASE.replace('\n', "\r"),
        format!("\u{feff}# A comment.\n{BASE}"),
        BASE.replace("[\"slow\"]", "\"slow\""),
        format!("{BASE}max_body = \"1024KiB\"\n"),
        // Settings of the node and its listeners are not part of the revision.
        format!(
            "[node]\nname = \"west-1\"\n{}",
            BASE.replace(":8080", ":8081")
        ),
    ] {
        assert_eq!(revision(&same), base, "{same}");
    }

    assert_eq!(
        revision(&format!("{second}{BASE}")),
        revision(&format!("{BASE}{second}"))
    );

    for other in [
        BASE.replace("1/min", "2/min"),
        BASE.replace(":3000", ":3001"),
        format!("{BASE}{second}"),
    ] {
        assert_ne!(revision(&other), base, "{other}");
    }
}

#[test]
fn every_key_of_a_route_that_changes_the_revision_is_a_change() {
    for key in [
        "limit_headers = [\"x-ratelimit\"]",
        "compress = true",
        "priority = 1",
        "deny = [\"192.0.2.0/24\"]",
    ] {
        let changed = format!("{BASE}{key}\n");
        assert_ne!(gateway(&changed).revision, gateway(BASE).revision, "{key}");
        check(BASE, &changed, "routes ~1");
    }
}

#[test]
fn changes_are_counted_for_each_kind_of_part() {
    let more = "[listen.b]\nbind = \"127.0.0.1:1\"\n[[route]]\nid = \"new\"\nmatch = \"/new\"\n\
                service = \"hello\"\n";
    check(BASE, &format!("{BASE}{more}"), "listeners +1, routes +1");
    check(&format!("{BASE}{more}"), BASE, "listeners -1, routes -1");
    check(BASE, &BASE.replace(":3000", ":3001"), "services ~1");
    check(
        BASE,
        &BASE.replace("1/min", "2/min"),
        "routes ~1, limits ~1",
    );
    check(
        BASE,
        &BASE.replace("[\"slow\"]", "[\"slow\", \"1/s per host\"]"),
        "routes ~1",
    );
    check(BASE, &format!("{BASE}max_body = \"2MiB\"\n"), "routes ~1");
    check(
        BASE,
        &format!("{BASE}headers = {{ a = {{ regex = \"x\" }} }}\n"),
        "routes ~1",
    );
    check(
        BASE,
        &BASE.replace("id = \"base\"", "id = \"other\""),
        "routes +1 -1",
    );

    check(
        BASE,
        &format!(
            "[node]\nname = \"x\"\n[admin]\nenabled = false\n[telemetry]\nmax_series = 500\n{BASE}"
        ),
        "node, admin, telemetry",
    );
}

#[test]
fn a_description_has_places_and_defaults() {
    let gateway = gateway(BASE);
    let all = gateway.describe();
    assert_eq!(all["services"][0]["deadlines"]["connect"], "2s");
    assert_eq!(all["services"][0]["deadlines"]["total"], "none");
    assert_eq!(all["listeners"][0]["bounds"]["head_size"], "32KiB");
    assert_eq!(all["limits"][0]["rate"], "1/min");

    let route = gateway
        .routes
        .get("base")
        .expect("base is a route")
        .describe();
    assert_eq!(route["match"], "/base");
    assert_eq!(route["service"], "hello");
    assert_eq!(route["max_body"], "1MiB");
    assert_eq!(route["place"]["line"], 11);
    assert_eq!(route, all["routes"][0]);
}
