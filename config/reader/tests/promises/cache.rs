//! `cache` and `purge` of a route, and `[cache]`.

use super::{BASE, Files, gateway};
use config::CacheSharing;

const KEYS: &str = "\n[auth.keys]\ntype = \"api_key\"";

#[test]
fn responses_belong_to_their_caller_wherever_a_route_knows_it() {
    let per = |lines: &str| {
        gateway(&format!("{BASE}{lines}\n"))
            .routes
            .iter()
            .find_map(|route| Some(route.cache.as_ref()?.per.clone()))
    };

    assert_eq!(per("cache = true"), Some(CacheSharing::Anonymous));
    assert_eq!(
        per(&format!("cache = true{KEYS}")),
        Some(CacheSharing::Caller)
    );
    assert_eq!(
        per(&format!("[defaults]\ncache = {{ ttl = \"1m\" }}{KEYS}")),
        Some(CacheSharing::Caller)
    );
    assert_eq!(per("cache = false\n[defaults]\ncache = true"), None);
}

#[test]
fn what_cannot_work_as_written_is_reported_with_what_would() {
    for (lines, is_error, said) in [
        ("cache = \"5m\"", true, "cache = { ttl = \"5m\" }"),
        ("cache = { per = \"user\" }", true, "\"claim:NAME\""),
        (
            "cache = { per = \"caller\" }",
            true,
            "requires authentication on this route",
        ),
        (
            &format!("cache = {{ per = \"claim:team\" }}{KEYS}"),
            true,
            "requires a token or login provider",
        ),
        (
            "cache = { tags = \"a, b\" }",
            true,
            "list each tag separately",
        ),
        (
            &format!("cache = {{ per = \"all\", vary = \"X-Api-Key\" }}{KEYS}"),
            true,
            "set `per = \"caller\"`",
        ),
        ("[cache]\nwait = \"5s\"", true, "at most 1s"),
        ("[cache]\nregion = \"redis\"", true, "requires [cluster]"),
        (
            "cache = { tags = [\"item:{idd}\"] }",
            true,
            "`{idd}` will not be substituted",
        ),
        (
            &format!("cache = true{KEYS}\nmode = \"shadow\""),
            false,
            "in shadow mode",
        ),
        (
            &format!("cache = {{ per = \"all\" }}\nrequest.set.x-who = \"{{client}}\"{KEYS}"),
            false,
            "only between callers with the same value",
        ),
        (
            "[[route]]\nmatch = \"/fixed\"\nrespond = {}\ncache = true",
            true,
            "without a service",
        ),
        (
            "[[route]]\nmatch = \"GET /read\"\nrespond = {}\npurge = \"a\"",
            true,
            "matches no write methods",
        ),
        (
            "[cache]\nmemory = \"8MiB\"\nbody_max = \"1MiB\"",
            false,
            "1/16 of `memory`",
        ),
    ] {
        let loaded = Files::new(&[("shoal.toml", &format!("{BASE}{lines}\n"))]).load("shoal.toml");
        let problems: Vec<String> = loaded
            .problems
            .iter()
            .map(|problem| problem.render())
            .collect();
        assert!(
            loaded.gateway.is_none() == is_error
                && problems.iter().any(|problem| problem.contains(said)),
            "{lines}: {problems:?}"
        );
    }
}
