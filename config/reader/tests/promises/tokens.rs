//! Tokens that the cluster issues itself.

use crate::{BASE, Files, gateway, shorts};
use config::{AuthMethod, TokenKeySource, TokensConfig};
use std::time::Duration;

const LISTENER: &str = "[listen.x]\nbind = \"127.0.0.1:1\"\nserve = [\"auth\"]\n";

#[track_caller]
fn check(text: &str, expected: &[&str]) {
    let loaded = Files::new(&[("shoal.toml", &format!("{text}{BASE}"))]).load("shoal.toml");
    let found: Vec<String> = shorts(&loaded)
        .into_iter()
        .map(|problem| problem.replace("shoal.toml:", ""))
        .collect();
    assert_eq!(found, expected, "{text}\n{:#?}", loaded.problems);
}

#[test]
fn serving_tokens_takes_one_word() {
    let config = gateway(&format!("{LISTENER}{BASE}"));
    let listener = config
        .listeners
        .iter()
        .find(|listener| listener.name.as_str() == "x")
        .expect("it is there");
    assert!(listener.serve_auth && !listener.serve_health);
    assert_eq!(config.tokens, TokensConfig::default());
    assert_eq!(
        (&*config.tokens.path, config.tokens.lifetime),
        ("/auth", Duration::from_secs(900))
    );
}

#[test]
fn tokens_of_the_cluster_need_no_key_and_no_audience() {
    let config = gateway(&format!(
        "[auth.own]\ntype = \"jwt\"\nissuer = \"cluster\"\n{BASE}"
    ));
    let AuthMethod::Token(policy) = &config.providers[0].method else {
        panic!("another type")
    };
    assert_eq!(policy.keys, TokenKeySource::Cluster);

    check(
        "[auth.own]\ntype = \"jwt\"\nissuer = \"cluster\"\njwks = \"https://x.test/keys\"\n",
        &["4:8 E1118"],
    );
}

#[test]
fn a_route_at_the_path_of_tokens_is_an_error() {
    let route = |path: &str, more: &str| {
        format!(
            "{LISTENER}[node]\nstate_dir = \"/s\"\n[[route]]\nmatch = \"{path}\"\n\
             service = \"hello\"\n{more}"
        )
    };

    for path in [
        "/auth",
        "POST /auth",
        "api.example.com/auth",
        "/auth/revoke",
        "/.well-known/jwks.json",
    ] {
        check(&route(path, ""), &["1:9 E2042"]);
    }

    check(&route("/auth", "listen = [\"main\"]\n"), &[]);
    check(&route("/auth/other", ""), &[]);
    check(&route("/auth", "[tokens]\npath = \"/oauth/token\"\n"), &[]);
    check(&route("/**", ""), &[]);
    check("[[route]]\nmatch = \"/auth\"\nservice = \"hello\"\n", &[]);
}

#[test]
fn mistakes_in_the_settings_of_tokens_are_reported() {
    check("[tokens]\npath = \"auth\"\n", &["2:8 E1204"]);
    check("[tokens]\npath = \"/auth/{x}\"\n", &["2:8 E1204"]);
    check("[tokens]\npath = \"/\"\n", &["2:8 E1204"]);
    check("[tokens]\nlifetime = \"30s\"\n", &["2:12 E1105"]);
    check("[tokens]\nlifetime = \"48h\"\n", &["2:12 E1105"]);
    check("[tokens]\nissuer = \"api.example.com\"\n", &["2:10 E1123"]);
    check(
        "[tokens]\nissuer = \"https://api.example.com/\"\n",
        &["2:10 E1123"],
    );
}

#[test]
fn settings_with_which_no_token_would_be_accepted_are_reported() {
    let provider = "[defaults]\nauth = \"own\"\n[auth.own]\ntype = \"jwt\"\nissuer = \"cluster\"\n";
    let stored = "[node]\nstate_dir = \"/s\"\n";
    check(&format!("{provider}{LISTENER}{stored}"), &[]);
    check(&format!("{provider}{LISTENER}"), &[]);
    check(&format!("{provider}{stored}"), &["3:7 W4006"]);
    check(
        &format!("{provider}audiences = \"orders\"\n{LISTENER}{stored}"),
        &["3:7 E2071"],
    );

    check(
        &format!(
            "{provider}audiences = \"orders\"\n{LISTENER}{stored}[tokens]\naudience = \"orders\"\n"
        ),
        &[],
    );

    let exposed = "[listen.x]\nbind = \"0.0.0.0:1\"\ntls = \"none\"\nserve = [\"auth\"]\n";
    check(&format!("{provider}{exposed}{stored}"), &["6:9 W4006"]);
    check(
        &format!("{provider}{exposed}{stored}trusted_proxies = [\"10.0.0.0/8\"]\n"),
        &[],
    );
    check(
        "[auth.own]\ntype = \"jwt\"\nissuer = \"clutser\"\naudiences = \"a\"\n",
        &["3:10 E1123"],
    );
}

#[test]
fn a_route_that_asks_for_scopes_without_any_provider_is_refused() {
    check(
        "[[route]]\nmatch = \"/x\"\nservice = \"hello\"\nscopes = [\"orders\"]\n",
        &["4:10 E2023"],
    );
}
