//! Tests that errors in versioned APIs are reported when the configuration is loaded.

use crate::{BASE, Files};
use config::ConfigProblem;

/// Returns the problems of the base configuration plus the API definition `api` and a route for it
/// that matches `path`.
fn problems(path: &str, api: &str) -> Vec<String> {
    let route = format!("{BASE}\n[[route]]\nmatch = \"{path}\"\napi = \"orders\"\n{api}");
    let loaded = Files::new(&[("shoal.toml", &route)]).load("shoal.toml");
    assert_eq!(
        loaded.gateway.is_some(),
        !loaded
            .problems
            .iter()
            .any(|problem| problem.code.starts_with('E'))
    );

    loaded.problems.iter().map(ConfigProblem::render).collect()
}

const V1: &str = "[api.orders.versions.v1]\nservice = \"hello\"\n";

#[test]
fn an_api_needs_versions_that_callers_can_name() {
    for (path, api, code, said) in [
        ("/{version}/orders", "", "E2005", "unknown api `orders`"),
        (
            "/{version}/orders",
            "[api.orders]\nfrom = \"path\"\n",
            "E1119",
            "has no versions",
        ),
        ("/orders", V1, "E2023", "has no `{version}` capture"),
        (
            "/{version}/orders",
            &format!("[api.orders]\ndefault = \"v2\"\n{V1}"),
            "E2005",
            "unknown API version `v2`; did you mean `v1`?",
        ),
        (
            "/{version}/orders",
            &format!("[api.orders]\nfrom = \"cookie:v\"\n{V1}"),
            "E1120",
            "invalid API version source",
        ),
        (
            "/{version}/orders",
            &format!("{V1}deprecated = 2026-09-01\nsunset = 2026-08-01\n"),
            "E2023",
            "`sunset` is earlier than `deprecated`",
        ),
        (
            "/{version}/orders",
            &format!("{V1}after_sunset = \"gone\"\n"),
            "E2023",
            "requires a `sunset` date",
        ),
        (
            "/{version}/orders",
            &format!("{V1}[api.orders.versions.1]\nservice = \"hello\"\n"),
            "E2011",
            "duplicate API version",
        ),
        (
            "/{version}/orders",
            &format!("[api.orders]\nfrom = \"query:v\"\n{V1}"),
            "W4",
            "does not include \"path\"",
        ),
        (
            "/{version}/orders",
            &format!("{V1}deprecated = \"soon\"\n"),
            "E1120",
            "invalid date `soon`",
        ),
        (
            "/{version}/orders",
            &format!("{V1}docs = \"see <here>\"\n"),
            "E1120",
            "invalid URL",
        ),
    ] {
        let found = problems(path, api);
        assert!(
            found
                .iter()
                .any(|problem| problem.contains(code) && problem.contains(said)),
            "{code} {said}: {found:#?}"
        );
    }
}

#[test]
fn dates_are_written_as_dates_or_texts() {
    for date in [
        "2026-09-01",
        "\"2026-09-01\"",
        "2026-09-01T00:00:00Z",
        "\"2026-09-01T02:00:00+02:00\"",
    ] {
        let route = format!(
            "{BASE}\n[[route]]\nmatch = \"/{{version}}/orders\"\napi = \"orders\"\n\
             {V1}deprecated = {date}\n"
        );
        let loaded = Files::new(&[("shoal.toml", &route)]).load("shoal.toml");
        let gateway = loaded
            .gateway
            .unwrap_or_else(|| panic!("{date}: {:#?}", loaded.problems));
        let route = gateway
            .routes
            .iter()
            .find_map(|route| route.versions.as_ref())
            .expect("a route with versions");

        let headers: Vec<_> = route.routes[0]
            .announcements
            .iter()
            .map(|(name, value)| (name.as_str(), value.to_str().expect("text")))
            .collect();
        assert_eq!(headers, [("deprecation", "@1788220800")], "{date}");
    }
}
