//! Tests that mistakes in lookups and in keys for HMAC are found, and that lookups count as
//! protection and as destinations.

use crate::{Files, document, gateway};
use config_reader::{Assembler, diff_of_change};

const BASE: &str = "
[listen.main]
bind = '127.0.0.1:8080'
[service.facts]
endpoints = ['http://127.0.0.1:3000']
";

fn lookup(name: &str, path: &str, keys: &str) -> String {
    format!("[lookup.{name}]\nservice = 'facts'\npath = '{path}'\n{keys}\n")
}

fn route(keys: &str) -> String {
    format!("[[route]]\nid = 'r'\nmatch = '/{{id}}/{{key}}'\nservice = 'facts'\n{keys}\n")
}

fn problems(text: &str) -> String {
    let loaded = Files::new(&[("shoal.toml", &format!("{BASE}{text}"))]).load("shoal.toml");
    loaded.problems.iter().map(|it| it.render()).collect()
}

#[test]
fn a_lookup_that_cannot_work_is_an_error() {
    let used = |path: &str, keys: &str| lookup("a", path, keys) + &route("lookup = 'a'");
    assert_eq!(
        problems(&used(
            "/{id}",
            "query.q = '{query.q}'\nheaders.x-a = '{id}'"
        )),
        ""
    );

    let chain: String = (0..8)
        .map(|n| lookup(&format!("n{n}"), &format!("/{{lookup.n{}.x}}", n + 1), ""))
        .collect();
    let limit = "[limit.l]\nrate = '1/s'\nwhen = 'lookup.a.free'\n";

    for (text, said) in [
        (route("lookup = 'a'"), "E2065"),
        (route("require = 'lookup.a.allow'"), "does not run it"),
        (
            lookup("a", "/", "") + &route("request.set.x-a = '{lookup.a.b}'"),
            "does not run it",
        ),
        (
            used("/{lookup.b.x}", "") + &lookup("b", "/{lookup.a.x}", ""),
            "a → b → a",
        ),
        (used("/", "query.q.expr = 'lookup.a.x'"), "a → a"),
        (
            chain + &lookup("n8", "/", "") + &route("lookup = 'n0'"),
            "too many lookups",
        ),
        (used("/{user}", ""), "no capture with that name"),
        (used("/{key}", ""), "is ambiguous"),
        (used("/{id}{query.a}", ""), "must not share a path segment"),
        (used("http://{id}/", ""), "must start with a slash"),
        (used("/", "headers.host = '{id}'"), "cannot be modified"),
        (used("/", "cache.per = 'client'"), "has no `per`"),
        (
            format!("{limit}{}limit = 'l'", used("/", "")),
            "lookups run after limits",
        ),
        (
            format!(
                "[node]\nstate_dir = '/state'\n[queue.q]\ndeliver.service = 'facts'\n{}enqueue = 'q'",
                used("/", "")
            ),
            "cannot be combined with `enqueue`",
        ),
        (
            route("operations_by = 'body:model'\noperations.a = {}\nrequest.path = '/{query.m}'"),
            "body selects",
        ),
        (
            route("response.xml.lists = 's:Order'"),
            "invalid element name",
        ),
    ] {
        let found = problems(&text);
        assert!(found.contains(said), "{text}\n{found}");
    }
}

#[test]
fn a_key_for_hmac_is_neither_written_in_the_file_nor_a_value() {
    let inline = problems(&route("require = \"hmac.verify('hunter2', id, b'')\""));
    assert!(
        inline.contains("is a secret") && !inline.contains("hunter2"),
        "{inline}"
    );

    for (expression, said) in [
        ("env('HOME')", "can only name the key"),
        (
            "hex.encode(hmac.sha256(env('UNSET_KEY'), host))",
            "UNSET_KEY",
        ),
        ("sha256(host)", "got bytes"),
    ] {
        let found = problems(&route(&format!("request.set.x-a.expr = \"{expression}\"")));
        assert!(found.contains(said), "{found}");
    }
}

#[test]
fn a_lookup_is_a_destination_and_a_protection_of_its_route() {
    let with = |path: &str, keys: &str| {
        let route = route("lookup = 'a'\nrequire = 'lookup.a.allow'");
        gateway(&format!("{BASE}{}{route}", lookup("a", path, keys)))
    };
    let before = with("/{id}", "");
    let route = before.routes.get("r").expect("a route");
    assert_eq!(route.destinations().len(), 2);

    for (after, is_kept) in [
        (with("/{id}", "timeout = '1s'"), true),
        (with("/all", ""), false),
    ] {
        assert_eq!(diff_of_change(&before, &after).routes.changed.len(), 1);
        let changed = after.routes.get("r").expect("a route").protection();
        assert_eq!(
            changed.is_at_least_as_strict_as(route.protection()),
            is_kept
        );
    }
}

#[test]
fn a_team_cannot_define_the_lookup_that_a_rule_for_all_routes_reads() {
    let named = |name, text: &str| document(name, &[("a.toml", &format!("version = 1\n{text}"))]);
    let main = "[defaults]\nrequire = 'lookup.a.allow'\n\
                [service.facts]\nendpoints = ['http://127.0.0.1:3000']\n";
    let (defined, used) = (lookup("a", "/", ""), route("lookup = 'a'"));

    for (main, team, is_refused) in [
        (main.to_string(), format!("{defined}{used}"), true),
        (format!("{main}{defined}"), used.clone(), false),
    ] {
        let documents = [named("main", &main), named("team", &team)];
        let found = Assembler::default().check_documents(&documents).problems;
        assert_eq!(
            format!("{found:?}").contains("defined elsewhere"),
            is_refused
        );
    }
}
