//! Tests what `check` and `diff` say about values of the caller, issuers and revocation lists.

use super::Files;
use config_reader::LoadResult;

fn load(listener: &str, text: &str) -> LoadResult {
    let whole = format!(
        "[listen.main]\nbind = '127.0.0.1:8080'\n{listener}\n[service.s]\n\
         endpoints = ['http://127.0.0.1:1']\n\
         [auth.one]\ntype = 'jwt'\nissuer = 'https://one.test'\naudiences = 'a'\n\
         [auth.two]\ntype = 'jwt'\nissuer = 'https://two.test'\naudiences = 'a'\n\
         clients = 'separate'\n\
         [[route]]\nid = 'base'\nmatch = '/base'\nservice = 's'\nauth = ['one', 'two']\n[[route]]\n\
         id = 'r'\n{text}"
    );

    Files::new(&[
        ("shoal.toml", &whole),
        ("pem", ""),
        ("me.j2", "{{ client }}"),
        ("body.j2", "{{ body }}"),
    ])
    .load("shoal.toml")
}

#[test]
fn a_value_that_cannot_safely_choose_is_reported() {
    for (auth, keys, expected) in [
        (
            "'one'",
            "service = 's'\nrequest.path = '/u-{claim.sub}/{id}/{plan}'",
            None,
        ),
        (
            "'one'",
            "service = 's'\nrequest.path = '/{claim.sub}-{id}'",
            Some("must not share a path segment"),
        ),
        (
            "'one'",
            "service = 's'\nrequest.path = '/{header.x-user}'",
            Some("is not allowed in this path"),
        ),
        (
            "'one'",
            "service = 's'\nrequest.path = '/{rest}/{claim.sub}'",
            Some("must not follow the catch-all capture"),
        ),
        (
            "'one'",
            "service = 's'\nrequest.path = '/{claims.sub}'",
            Some("use {claim.sub}"),
        ),
        (
            "'one'",
            "service = 's'\nrequest.path = '/{client}'\noperations_by = 'plan'\n\
             operations.a.request.path = '/'",
            Some("without `{client}`"),
        ),
        (
            "'one'",
            "redirect.to = '/{claim.sub}'",
            Some("is not allowed in this path"),
        ),
        (
            "'one'",
            "service = 's'\nrequest.path = '/{cert.cn}'",
            Some("no enforcing provider on route `r` supplies `{cert.cn}`"),
        ),
        (
            "'none'",
            "service = 's'\noperations_by = 'client'\noperations.a = {}",
            Some("no enforcing provider on route `r` supplies `{client}`"),
        ),
        (
            "['one', 'two']",
            "service = 's'\nrequest.path = '/{claim.sub}'",
            Some("can impersonate a caller from provider `two`"),
        ),
        (
            "['one', 'two']",
            "service = 's'\nlimit = ['1/s per client']",
            None,
        ),
        (
            "'one'",
            "service = 's'\noperations_by = 'plan'\noperations.a.auth = 'two'",
            Some("before the operation is read from the credential"),
        ),
        (
            "{ optional = ['one'] }",
            "service = 's'\nrequest.path = '/{claim.sub}'",
            Some("even though `auth` is optional"),
        ),
        ("'one'", "respond.template = 'me.j2'", None),
        (
            "'one'",
            "respond.template = 'body.j2'",
            Some("unknown template variable `body`"),
        ),
        (
            "'one'",
            "respond = { template = 'me.j2', body = 'a' }",
            Some("`body`, `file` and `template` are mutually exclusive"),
        ),
        (
            "'one'",
            "respond = { template = 'me.j2', content_type = 'text/csv' }",
            Some("cannot escape template values"),
        ),
    ] {
        let said: String = load(
            "",
            &format!("match = '/r/{{id}}/{{rest=**}}'\nauth = {auth}\n{keys}"),
        )
        .problems
        .iter()
        .map(|it| it.render())
        .collect();
        assert!(
            expected.map_or(said.is_empty(), |expected| said.contains(expected)),
            "{keys}: {said}"
        );
    }
}

fn weakened(old: LoadResult, new: LoadResult) -> Vec<String> {
    let [old, new] = [old, new].map(|loaded| {
        loaded
            .gateway
            .unwrap_or_else(|| panic!("{:?}", loaded.problems))
    });
    config_reader::diff_of_change(&old, &new)
        .weakened
        .iter()
        .map(ToString::to_string)
        .collect()
}

#[test]
fn a_listener_that_drops_its_revocation_list_weakens_its_routes() {
    let with = |list: &str| {
        load(
            &format!("tls = {{ cert = 'pem', key = 'pem', client_ca = 'pem'{list} }}"),
            "match = '/'\nauth = 'none'\nservice = 's'",
        )
    };

    assert_eq!(
        weakened(with(", client_crl = 'pem'"), with("")),
        ["base in `client_crl`", "r in `client_crl`"]
    );
    assert_eq!(weakened(with(""), with(", client_crl = 'pem'")), [""; 0]);
}

#[test]
fn another_claim_for_the_operations_weakens_a_route() {
    let by = |claim: &str| {
        load(
            "",
            &format!(
                "match = '/'\nauth = 'one'\nservice = 's'\noperations_by = 'claim:{claim}'\n\
                 operations.a = {{}}"
            ),
        )
    };
    assert_eq!(weakened(by("tenant"), by("name")), ["r in `operations`"]);
}

#[test]
fn longer_lives_for_the_keys_of_an_account_weaken_a_route() {
    let with = |life: &str| {
        load(
            "[node]\nstate_dir = '/state'",
            &format!("match = '/account/**'\nauth = 'one'\naccount.expires = '{life}'"),
        )
    };

    assert_eq!(weakened(with("1d"), with("90d")), ["r in `account`"]);
    assert_eq!(weakened(with("90d"), with("1d")), [""; 0]);
}

#[test]
fn a_capture_in_place_of_the_callers_value_weakens_a_route() {
    let with = |name: &str| {
        load(
            "",
            &format!(
                "match = '/r/{{id}}'\nauth = 'one'\nservice = 's'\n\
                 request.path = '/users/{{{name}}}'"
            ),
        )
    };

    assert_eq!(
        weakened(with("claim.sub"), with("id")),
        ["r in `request.path`"]
    );
}
