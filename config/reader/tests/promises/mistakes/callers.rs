//! Tests the errors in the configuration keys for access control.

use super::*;

#[test]
fn mistakes_in_providers_of_tokens_are_reported() {
    let jwt = |rest: &str| {
        format!(
            "[auth.x]\ntype = \"jwt\"\n{rest}\n[[route]]\nmatch = \"/x\"\nservice = \"hello\"\n"
        )
    };

    let issuer = "issuer = \"https://a.example\"\n";
    check(&jwt(&format!("{issuer}audiences = \"shop\"")), &[]);
    check(&jwt(""), &["1:1 E1102", "1:1 E1102"]);
    check(&jwt(issuer), &["1:1 E1102"]);
    check(&jwt(&format!("{issuer}audiences = []")), &["4:13 E1119"]);
    check(
        &jwt("issuer = \"a.example\"\naudiences = \"shop\""),
        &["3:10 E1123"],
    );
    check(
        &jwt("issuer = \"http://a.example\"\naudiences = \"shop\""),
        &["3:10 W4018"],
    );
    check(
        &jwt(&format!(
            "{issuer}audiences = \"shop\"\nalgorithms = [\"HS256\"]"
        )),
        &["5:15 E2023"],
    );

    check(
        &jwt(&format!(
            "{issuer}audiences = \"shop\"\nalgorithms = [\"none\"]"
        )),
        &["5:15 E1106"],
    );
    check(
        &jwt(&format!("{issuer}audiences = \"shop\"\nstale_ok = \"1m\"")),
        &["5:12 E2026"],
    );
    check(
        "[auth.x]\ntype = \"entra\"\ntenants = [\"example.com\"]\naudiences = \"a\"\n",
        &["3:12 E1120"],
    );

    let two = format!(
        "{}[auth.y]\ntype = \"api_key\"\n",
        jwt(&format!("{issuer}audiences = \"shop\""))
    );

    let opens = |text: &str| {
        let loaded = Files::new(&[(
            "shoal.toml",
            &text.replace("service = \"hello\"", "respond = {}"),
        )])
        .load("shoal.toml");
        !loaded
            .problems
            .iter()
            .any(|problem| problem.code == "E2025")
    };

    assert!(!opens(&two), "a new provider opens no route");
    assert!(opens(&format!("{two}[defaults]\nauth = [\"x\", \"y\"]\n")));
}

#[test]
fn mistakes_in_authentication_are_reported() {
    let asked = |line: &str| {
        format!(
            "[auth.partner]\ntype = \"api_key\"\n[[route]]\nmatch = \"/x\"\nservice = \"hello\"\n\
             {line}\n"
        )
    };

    check(&asked(""), &[]);
    check(&asked("auth = \"none\""), &[]);
    check(&asked("auth = [\"partner\"]\nscopes = [\"read\"]"), &[]);
    check(&asked("auth = [\"partnr\"]"), &["6:9 E2004"]);
    check(&asked("auth = []"), &["6:8 E1119"]);
    check(&asked("auth = [\"none\", \"partner\"]"), &["6:8 E2023"]);
    check(
        &asked("auth = \"none\"\nscopes = [\"read\"]"),
        &["7:10 E2023"],
    );
    check("[auth.none]\ntype = \"api_key\"\n", &["1:1 E1110"]);
    check("[auth.x]\ntype = \"mtls\"\nnames = []\n", &["3:9 E1119"]);
    check(
        "[auth.x]\ntype = \"api_key\"\nheader = \"x_key\"\nstale_ok = \"ever\"\n",
        &["3:11 E1111", "4:12 E1104"],
    );
    check(
        &route("match = \"/x\"\nservice = \"hello\"\nlimit = [\"5/s per client\"]\n"),
        &["4:9 E2071"],
    );
    check(
        &route(
            "match = \"/x\"\nservice = \"hello\"\nlimit = [\"gold\"]\n[limit.gold]\n\
             rate = \"5/s\"\nplan = \"gold\"\n",
        ),
        &["4:9 E2071"],
    );
}

#[test]
fn mistakes_about_an_external_service_are_reported() {
    let service = |lines: &str| format!("[auth.sso]\ntype = \"external\"\n{lines}\n");
    let good = "url = \"http://oauth2-proxy:4180/oauth2/auth\"\n";
    check(&service(good), &[]);
    check(
        &service(&format!(
            "{good}login = \"/oauth2/sign_in?rd={{url}}\"\n\
             endpoint_headers = [\"X-Auth-Request-User\"]"
        )),
        &[],
    );

    check(&service(""), &["1:1 E1102"]);
    check(&service("url = \"oauth2-proxy:4180\""), &["3:7 E1123"]);
    check(
        &service(&format!("{good}login = \"oauth2/sign_in\"")),
        &["4:9 E1120"],
    );
    check(
        &service(&format!("{good}login = \"/sign_in\\nset-cookie: a=1\"")),
        &["4:9 E1120"],
    );

    check(
        &service(&format!(
            "{good}endpoint_headers = [\"x-user\", \"content-length\"]"
        )),
        &["4:31 E1112"],
    );
    check(
        &service(&format!("{good}protocol = \"grpc\"\nlogin = \"/sign_in\"")),
        &["5:9 E2023"],
    );
    check(
        &service(&format!("{good}audiences = [\"a\"]")),
        &["4:13 E2026"],
    );

    let asked = |line: &str| {
        service(&format!(
            "{good}[[route]]\nmatch = \"/x\"\nservice = \"hello\"\n{line}"
        ))
    };
    check(&asked("roles = \"staff\""), &[]);
    check(&asked("claims = { tenant = \"a\" }"), &["7:10 E2023"]);
}

#[test]
fn mistakes_in_cors_are_reported() {
    let cors = |table: &str| {
        route(&format!(
            "match = \"/x\"\nservice = \"hello\"\ncors = {{ {table} }}\n"
        ))
    };

    for good in [
        "\"https://a.example\"",
        "[\"https://*.a.example\", \"http://localhost:3000\"]",
        "\"*\"",
    ] {
        check(&cors(&format!("origins = {good}")), &[]);
    }

    for wrong in [
        "a.example",
        "https://a.example/",
        "https://A.example",
        "https://*",
        "://a",
    ] {
        check(&cors(&format!("origins = \"{wrong}\"")), &["4:20 E1120"]);
    }

    check(&cors("origins = []"), &["4:20 E1119"]);
    check(
        &cors("origins = \"*\", credentials = true"),
        &["4:39 E2023"],
    );
}
