//! Secrets never appear in problems, descriptions or debug output.

use crate::{BASE, Files};
use config::{ConfigProblem, HeaderEditValue};

const SECRET: &str = "hunter2hunter2hunter2";

#[track_caller]
fn check_hidden(files: &Files) {
    let loaded = files.load("shoal.toml");
    let mut shown: Vec<String> = loaded.problems.iter().map(ConfigProblem::render).collect();
    shown.extend(
        loaded
            .problems
            .iter()
            .map(|problem| problem.to_json().to_string()),
    );
    shown.push(format!("{loaded:?}"));
    if let Some(gateway) = &loaded.gateway {
        shown.push(gateway.describe().to_string());
    }

    for text in shown {
        assert!(!text.contains(SECRET), "{text}");
    }
}

#[test]
fn a_token_comes_from_outside_the_file_and_is_masked() {
    let main = format!(
        "[admin]\ntoken = {{ file = \"token\" }}\n[node]\nname = {{ env = \"NAME\" }}\n{BASE}"
    );
    let files = Files::new(&[("shoal.toml", &main), ("token", &format!("{SECRET}\n"))])
        .env("NAME", "west-1");
    check_hidden(&files);

    let gateway = files
        .load("shoal.toml")
        .gateway
        .expect("there is no problem");
    assert_eq!(
        gateway.admin.token.as_ref().map(|token| token.reveal()),
        Some(SECRET)
    );
    assert_eq!(&*gateway.node.name, "west-1");
    assert_eq!(gateway.describe()["admin"]["token"], "••••");
}

#[test]
fn each_admin_token_identifies_one_operator() {
    let tokens = |name: &str, theirs: &str| {
        let token = |env: &str| format!("token = {{ env = \"{env}\" }}\n");
        let main = format!(
            "[admin]\n{}[admin.tokens.{name}]\n{}roles = \"metrics\"\n{BASE}",
            token("MINE"),
            token(theirs)
        );

        crate::shorts(
            &Files::new(&[("shoal.toml", &main)])
                .env("MINE", SECRET)
                .env("THEIRS", "a-token-of-theirs")
                .load("shoal.toml"),
        )
    };

    assert_eq!(tokens("grafana", "THEIRS"), [""; 0]);
    assert_eq!(tokens("grafana", "MINE"), ["shoal.toml:4:9 E2054"]);
    assert_eq!(tokens("admin", "THEIRS"), ["shoal.toml:3:15 E1110"]);
}

#[test]
fn an_unset_variable_has_its_default() {
    let main = format!("[node]\nregion = {{ env = \"REGION\", default = \"west\" }}\n{BASE}");
    assert_eq!(&*crate::gateway(&main).node.region, "west");
}

#[test]
fn a_variable_that_is_set_to_nothing_takes_its_default() {
    let main = format!("[node]\nzone = {{ env = \"ZONE\", default = \"local\" }}\n{BASE}");
    for (value, zone) in [("", "local"), ("eu-a", "eu-a")] {
        let loaded = Files::new(&[("shoal.toml", &main)])
            .env("ZONE", value)
            .load("shoal.toml");
        assert_eq!(&*loaded.gateway.expect("it has no errors").node.zone, zone);
    }
}

#[test]
fn a_header_value_from_outside_is_masked() {
    let main = format!(
        "{BASE}request = {{ set = {{ authorization = {{ env = \"KEY\" }}, x-plain = \"yes\" }} }}\n"
    );
    let files = Files::new(&[("shoal.toml", &main)]).env("KEY", SECRET);
    check_hidden(&files);

    let gateway = files
        .load("shoal.toml")
        .gateway
        .expect("there is no problem");
    let route = gateway.routes.get("base").expect("base is a route");
    assert!(matches!(
        &route.request.headers.set[0].1,
        HeaderEditValue::Fixed(value) if value.as_bytes() == SECRET.as_bytes()
    ));
    assert_eq!(route.describe()["request"]["set"]["x-plain"], "yes");
}

#[test]
fn a_secret_in_the_file_is_masked_in_problems() {
    let lines = [
        format!("[admin]\ntoken = \"{SECRET}\"\n"),
        format!("[admin]\ntoken = {{ env = \"X\", default = \"{SECRET}\", fil = 1 }}\n"),
        format!("admin = {{ token = \"{SECRET}\", nonsense = 1 }}\n"),
        format!("[admin]\ntoken = \"{SECRET}\n"),
        format!("[admin]\ntoken = {SECRET}\n"),
        format!("[service.x]\nendpoints = [\"http://user:{SECRET}@host\"]\n"),
        format!(
            "[[route]]\nmatch = \"/x\"\n\
             request = {{ set = {{ authorization = \"{SECRET}\", te = \"x\" }} }}\n"
        ),
        format!(
            "[[route]]\nmatch = \"/x\"\nrequest = {{ set = {{ authorization = \"{SECRET} }} }}\n"
        ),
    ];

    for line in lines {
        check_hidden(&Files::new(&[("shoal.toml", &format!("{line}{BASE}"))]));
    }
}

#[test]
fn an_empty_or_short_token_is_an_error() {
    let load = |content: &str| {
        let main = format!("[admin]\ntoken = {{ file = \"token\" }}\n{BASE}");
        crate::shorts(&Files::new(&[("shoal.toml", &main), ("token", content)]).load("shoal.toml"))
    };
    assert_eq!(load("\n"), ["shoal.toml:2:9 E3003"]);
    assert_eq!(load("short"), ["shoal.toml:2:9 E3013"]);
}

#[test]
fn a_byte_order_mark_is_not_part_of_a_secret() {
    let main = format!("\u{feff}[admin]\ntoken = {{ file = \"token\" }}\n{BASE}");
    let loaded = Files::new(&[
        ("shoal.toml", &main),
        ("token", &format!("\u{feff}{SECRET}\r\n")),
    ])
    .load("shoal.toml");
    let gateway = loaded.gateway.expect("there is no problem");
    assert_eq!(
        gateway.admin.token.as_ref().map(|token| token.reveal()),
        Some(SECRET)
    );
}

#[test]
fn a_file_can_be_checked_without_its_secrets() {
    let outside = "[node]\nname = { env = \"NODE_NAME\" }\n[cluster]\nname = \"shop\"\n\
                   bind = \"0.0.0.0:7900\"\nadvertise = { env = \"POD_IP\" }\n\
                   [admin]\ntoken = { file = \"/run/secrets/token\" }\n[listen.tls]\n\
                   bind = \"0.0.0.0:443\"\n\
                   tls = { cert = \"/certs/tls.crt\", key = \"/certs/tls.key\" }\n";

    let found = |text: &str, without_secrets: bool| {
        let files = Files {
            without_secrets,
            ..Files::new(&[("shoal.toml", text)])
        };
        crate::shorts(&files.load("shoal.toml"))
            .into_iter()
            .filter(|found| !found.contains('W'))
            .collect::<Vec<_>>()
    };

    let text = format!("{outside}{BASE}");
    assert_eq!(found(&text, false).len(), 5, "{:?}", found(&text, false));
    assert_eq!(found(&text, true), [""; 0]);
    assert_eq!(
        found(&text.replace("/base", "base"), true).len(),
        1,
        "what is written is checked all the same"
    );
}

#[test]
fn a_url_with_a_password_is_refused_and_not_quoted() {
    let jwt = "[auth.a]\ntype = 'jwt'\naudiences = 'shop'";
    for text in [
        "[redis]\naddress = URL".to_string(),
        "[listen.other]\nbind = URL".to_string(),
        "[service.other]\nendpoints = [URL]".to_string(),
        format!("{jwt}\nissuer = URL"),
        format!("{jwt}\nissuer = URL\njwks = 'https://a.test/keys'"),
        format!("{jwt}\nissuer = 'https://a.test'\njwks = URL"),
    ] {
        for url in [
            format!("https://me:{SECRET}@a.test"),
            format!("redis://:{SECRET}/+@a.test:6379"),
        ] {
            for written in [format!("'{url}'"), "{ env = 'ADDRESS' }".to_string()] {
                let main = format!("{}\n{BASE}", text.replace("URL", &written));
                let files = Files::new(&[("shoal.toml", &main)]).env("ADDRESS", &url);

                assert!(files.load("shoal.toml").gateway.is_none(), "{main}");
                for problem in files.load("shoal.toml").problems {
                    assert!(!problem.render().contains(SECRET), "{problem}");
                }
            }
        }
    }
}

#[test]
fn a_short_secret_of_a_jwt_provider_is_an_error() {
    let main = format!(
        "[auth.a]\ntype = 'jwt'\nsecret.env = 'KEY'\nissuer = 'a'\naudiences = 'shop'\n{BASE}"
    );
    for (length, expected) in [(31, vec!["E3013"]), (32, vec![])] {
        let files = Files::new(&[("shoal.toml", &main)]).env("KEY", &"k".repeat(length));
        assert_eq!(
            crate::allowances::errors(&files.load("shoal.toml")),
            expected
        );
    }
}
