//! Ambiguous routes, and routes that can never match.

use crate::{Files, shorts};

/// Loads these routes, each given as its TOML lines, and asserts that the reported problems have
/// the `expected` codes.
#[track_caller]
fn check(routes: &[&str], expected: &[&str]) {
    let mut text =
        "[listen.main]\nbind = \"127.0.0.1:1\"\n[listen.b]\nbind = \"127.0.0.1:2\"\n".to_string();
    for route in routes {
        text += &format!("[[route]]\nrespond = {{}}\n{route}\n");
    }

    let loaded = Files::new(&[("shoal.toml", &text)]).load("shoal.toml");
    let found: Vec<&str> = loaded.problems.iter().map(|problem| problem.code).collect();
    assert_eq!(found, expected, "{text}\n{:?}", shorts(&loaded));
}

#[test]
fn equally_specific_routes_are_ambiguous() {
    check(&["match = \"/a\"", "match = \"/a\""], &["E2041"]);
    check(&["match = \"/a/{x}\"", "match = \"/a/{y}\""], &["E2041"]);
    check(&["match = \"/a/**\"", "match = \"/a/{y=**}\""], &["E2041"]);
    check(
        &["match = \"GET /a\"", "match = \"GET,PUT /a\""],
        &["E2041"],
    );
    check(
        &["match = \"*.x.com/a\"", "match = \"*.X.com/a\""],
        &["E2041"],
    );
    check(
        &[
            "match = \"/a\"\nheaders = { b = \"1\" }",
            "match = \"/a\"\nheaders = { c = \"1\" }",
        ],
        &["E2041"],
    );

    check(
        &[
            "match = \"/a\"\npath_regex = \"/.\"",
            "match = \"/a\"\npath_regex = \"/a\"",
        ],
        &["E2041"],
    );
    check(
        &["match = \"/a\"", "match = \"/a\"", "match = \"/a\""],
        &["E2041", "E2041"],
    );
}

#[test]
fn a_more_specific_route_is_not_ambiguous() {
    check(&["match = \"/a\"", "match = \"/b\""], &[]);
    check(&["match = \"/a\"", "match = \"/a/\""], &[]);
    check(
        &[
            "match = \"/a\"",
            "match = \"x.com/a\"",
            "match = \"*.com/a\"",
        ],
        &[],
    );

    check(
        &["match = \"/a\"", "match = \"/{x}\"", "match = \"/**\""],
        &[],
    );
    check(&["match = \"/a\"", "match = \"GET /a\""], &[]);
    check(
        &["match = \"/a\"", "match = \"/a\"\nheaders = { b = \"1\" }"],
        &[],
    );
    check(
        &["match = \"/a\"", "match = \"/a\"\nquery = { b = \"1\" }"],
        &[],
    );
    check(
        &["match = \"/{x}\"", "match = \"/{x}\"\npath_regex = \"/a\""],
        &[],
    );
}

#[test]
fn routes_that_exclude_each_other_are_not_ambiguous() {
    check(&["match = \"GET /a\"", "match = \"PUT /a\""], &[]);
    check(
        &[
            "match = \"/a\"\nlisten = [\"main\"]",
            "match = \"/a\"\nlisten = [\"b\"]",
        ],
        &[],
    );

    check(
        &[
            "match = \"/a\"\nheaders = { b = \"1\" }",
            "match = \"/a\"\nheaders = { B = \"2\" }",
        ],
        &[],
    );
    check(
        &[
            "match = \"/a\"\nquery = { b = \"1\" }",
            "match = \"/a\"\nquery = { b = \"2\" }",
        ],
        &[],
    );

    check(
        &[
            "match = \"/a\"\nheaders = { b = { present = true } }",
            "match = \"/a\"\nheaders = { b = { present = false } }",
        ],
        &[],
    );
    check(
        &[
            "match = \"/a\"\nheaders = { b = \"1\" }",
            "match = \"/a\"\nheaders = { b = { regex = \"[2-9]\" } }",
        ],
        &[],
    );
}

#[test]
fn only_different_priorities_decide_between_equal_routes() {
    check(
        &[
            "match = \"/a\"\nheaders = { b = \"1\" }\npriority = 1",
            "match = \"/a\"\nheaders = { c = \"1\" }",
        ],
        &[],
    );
    check(
        &[
            "match = \"/a\"\nheaders = { b = \"1\" }\npriority = 0",
            "match = \"/a\"\nheaders = { c = \"1\" }",
        ],
        &["E2041"],
    );
}

#[test]
fn a_route_that_can_never_match_is_reported() {
    check(
        &["match = \"/a\"\npriority = 1", "match = \"/a\""],
        &["E2043"],
    );
    check(
        &["match = \"/a\"\npriority = 1", "match = [\"/a\", \"/b\"]"],
        &["W4006"],
    );
    check(
        &["match = \"GET /a\"", "match = \"GET,PUT /a\"\npriority = 1"],
        &["E2043"],
    );
    check(
        &["match = \"GET,PUT /a\"", "match = \"GET /a\"\npriority = 1"],
        &[],
    );

    check(
        &[
            "match = \"/a\"\nheaders = { b = \"1\" }",
            "match = \"/a\"\nheaders = { b = { present = true } }\npriority = 1",
        ],
        &["E2043"],
    );
    check(
        &["match = \"/a\"\npath_regex = \"/.*\"", "match = \"/a\""],
        &["E2043"],
    );

    check(
        &[
            "match = \"/a\"\npriority = 1\nlisten = [\"b\"]",
            "match = \"/a\"",
        ],
        &[],
    );
}
