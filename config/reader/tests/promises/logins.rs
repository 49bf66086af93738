//! Providers of type `oidc`.

use crate::{Files, shorts};
use std::collections::BTreeSet;

const START: &str = "node.state_dir = '/state'\nlisten.main.bind = '127.0.0.1:8080'\n\
                     service.shop.endpoints = ['http://127.0.0.1:1']\n\
                     [auth.staff]\ntype = 'oidc'\nclient_id = 'shop'\n";

#[test]
fn a_session_holds_each_claim_that_its_route_can_read() {
    for (keys, expected) in [
        ("", "sub"),
        (
            "roles = 'admin'\nclaims.groups = { any = ['a', 'b'] }",
            "groups=a groups=b roles=admin sub",
        ),
        (
            "require = \"!has(claim.blocked) && 'a' in roles\"",
            "blocked roles sub",
        ),
        (
            "request.set.x-a = '{claim.a.b}'\nresponse.set.x-c = { expr = 'claim.c' }",
            "a.b c sub",
        ),
        (
            "request.json.set.a = '{claim.a}'\nrequest.query.set.b = '{claim.b}'",
            "a b sub",
        ),
        (
            "mcp = true\noperations.a.roles = ['boss']",
            "roles=boss sub",
        ),
        ("request.body.template = 'body.j2'", " sub"),
        (
            "limit = '1/s per claim:a'\ncache.per = 'claim:b'",
            "a b sub",
        ),
        (
            "limit = 'named'\n[limit.named]\nrate = '1/s'\nkey = 'claim:a'\nwhen = 'has(claim.b)'",
            "a b sub",
        ),
        (
            "[defaults]\nrequire = 'has(claim.a)'\nrequest.set.x-b = '{claim.b}'",
            "a b sub",
        ),
    ] {
        let text = format!(
            "{START}issuer = 'https://id.test'\n[[route]]\nmatch = '/**'\nservice = 'shop'\n{keys}"
        );
        let loaded =
            Files::new(&[("shoal.toml", &text), ("body.j2", "{{ claim.a }}")]).load("shoal.toml");
        let gateway = loaded
            .gateway
            .unwrap_or_else(|| panic!("{:?}", loaded.problems));
        let uses = gateway.providers[0]
            .login()
            .expect("a login")
            .claims_for(&gateway.routes.as_slice()[0]);

        let uses: BTreeSet<_> = uses
            .map(|it| {
                it.value
                    .map_or(it.name.to_string(), |value| format!("{}={value}", it.name))
            })
            .collect();
        assert_eq!(Vec::from_iter(uses).join(" "), expected, "{keys}");
    }
}

#[test]
fn settings_with_which_no_login_could_work_are_errors() {
    for (keys, code) in [
        ("", "E1102"),
        (
            "issuer = 'https://id.test/.well-known/openid-configuration'",
            "E1123",
        ),
        (
            "issuer = 'https://login.microsoftonline.com/common/v2.0'",
            "E1123",
        ),
        ("issuer = 'https://id.test'\nsession = '30d'", "E1105"),
        ("issuer = 'https://id.test'\npath = '/login/'", "E1204"),
        (
            "issuer = 'https://id.test'\nparameters.response_mode = 'form_post'",
            "E2023",
        ),
        ("issuer = 'https://id.test'\ntenants = '*'", "E2023"),
        (
            "issuer = 'https://id.test'\nclient_key = 'shoal.toml'",
            "E1102",
        ),
        ("issuer = 'https://id.test'\ndiscovery = 'id.test'", "E1123"),
        (
            "issuer = 'https://id.test'\nlogout_url = '/logout'",
            "E1123",
        ),
        (
            "issuer = 'https://id.test'\nafter_logout = '/login/done'",
            "E1123",
        ),
    ] {
        let loaded = Files::new(&[("shoal.toml", &format!("{START}{keys}"))]).load("shoal.toml");
        assert!(
            loaded.gateway.is_none() && shorts(&loaded).iter().any(|it| it.ends_with(code)),
            "{keys}: {:?}",
            shorts(&loaded)
        );
    }
}

#[test]
fn settings_that_would_not_do_what_they_seem_to_are_refused() {
    let route = "[[route]]\nid = 'shop'\nmatch = '/**'\nservice = 'shop'";
    for (keys, expected) in [
        (
            format!("{route}\nrequire = {:?}", r"url_path.matches('\badmin')"),
            "backspace",
        ),
        (
            format!("{route}\nrequire = {:?}", r"url_path.matches(r'\badmin')"),
            "",
        ),
        (
            format!("logout_parameters.a = '{{url}}'\n{route}"),
            "`{url}` will not be substituted",
        ),
        (
            format!(
                "{route}\n[ban.a]\ncount = 401\nafter = '5/min'\nroutes = ['sh*', 'shop', 'blog']"
            ),
            "unknown route ID `blog`",
        ),
    ] {
        let loaded = Files::new(&[(
            "shoal.toml",
            &format!("{START}issuer = 'https://id.test'\n{keys}"),
        )])
        .load("shoal.toml");

        let said: Vec<_> = loaded
            .problems
            .iter()
            .map(|problem| &problem.message)
            .collect();
        assert!(
            loaded.gateway.is_some() == expected.is_empty()
                && said.len() == usize::from(!expected.is_empty()),
            "{keys}: {said:?}"
        );
        assert!(
            said.iter().all(|message| message.contains(expected)),
            "{keys}: {said:?}"
        );
    }
}
