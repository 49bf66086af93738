//! Tests `[[admin.operators]]`, which grants access to the admin API to the holders of tokens that
//! an auth provider verifies.

use crate::{BASE, Files, shorts};

#[track_caller]
fn check(admin: &str, operator: &str, problems: &[&str]) {
    let providers = "[auth.staff]\ntype = \"jwt\"\nissuer = \"https://login.example\"\n\
                     audiences = \"shoal\"\nclients = \"separate\"\n\
                     [auth.partner]\ntype = \"api_key\"\n\
                     [auth.own]\ntype = \"jwt\"\nissuer = \"cluster\"\n\
                     [listen.tokens]\nbind = \"127.0.0.1:9\"\nserve = [\"auth\"]\n";
    let text = format!(
        "[defaults]\nauth = \"none\"\n[admin]\n{admin}\n[[admin.operators]]\n{operator}\n[node]\n\
         state_dir = \"/s\"\n{providers}{BASE}"
    );
    let mut found = shorts(&Files::new(&[("shoal.toml", &text)]).load("shoal.toml"));

    // No route uses the other provider.
    found.retain(|problem| !problem.ends_with("W4004"));
    assert_eq!(found, problems, "{text}");
}

#[test]
fn operators_need_a_provider_for_tokens_a_claim_and_a_role() {
    check(
        "",
        "auth = \"staff\"\nclaims = { groups = { is = \"platform\" } }\n\
         roles = [\"viewer\", \"client-admin\"]",
        &[],
    );
    check(
        "",
        "auth = \"partner\"\nclaims = { groups = { is = \"platform\" } }\nroles = \"viewer\"",
        &["shoal.toml:6:8 E2023"],
    );
    check(
        "",
        "auth = \"nobody\"\nclaims = { groups = { is = \"platform\" } }\nroles = \"viewer\"",
        &["shoal.toml:6:8 E2004"],
    );

    // Client-admins choose what is in these tokens.
    check(
        "",
        "auth = \"own\"\nclaims = { roles = { is = \"platform\" } }\nroles = \"viewer\"",
        &["shoal.toml:6:8 E2023"],
    );
    check(
        "",
        "auth = \"staff\"\nclaims = {}\nroles = []",
        &["shoal.toml:7:10 E1119", "shoal.toml:8:9 E1119"],
    );
    check(
        "",
        "auth = \"staff\"\nroles = \"viewer\"",
        &["shoal.toml:5:1 E1102"],
    );
    check(
        "enabled = false",
        "auth = \"staff\"\nclaims = { groups = { is = \"a\" } }\nroles = \"viewer\"",
        &["shoal.toml:5:1 W4006"],
    );
}

#[test]
fn a_claim_needs_no_is() {
    check(
        "",
        "auth = \"staff\"\nclaims = { groups = \"platform\" }\nroles = \"viewer\"",
        &[],
    );
    check(
        "",
        "auth = \"staff\"\nclaims = { groups = { any = [\"a\", \"b\"] } }\nroles = \"viewer\"",
        &[],
    );

    check(
        "",
        "auth = \"staff\"\nclaims = { groups = { is = { any = [\"a\", \"b\"] } } }\n\
         roles = \"viewer\"",
        &[],
    );
}

#[test]
fn only_a_config_admin_is_confined_to_documents() {
    let confined = |rest: &str, problems| {
        check(
            "",
            &format!("auth = \"staff\"\nclaims = {{ groups = {{ is = \"a\" }} }}\n{rest}"),
            problems,
        )
    };

    confined(
        "roles = \"config-admin\"\ndocuments = [\"orders*\", \"route/orders-*\"]",
        &[],
    );
    confined(
        "roles = \"operator\"\ndocuments = \"orders*\"",
        &["shoal.toml:9:13 E2055"],
    );
    confined(
        "roles = [\"config-admin\", \"admin\"]\ndocuments = \"orders*\"",
        &["shoal.toml:9:13 E2055"],
    );
    confined(
        "roles = \"config-admin\"\ndocuments = []",
        &["shoal.toml:9:13 E2055"],
    );
    confined(
        "roles = \"config-admin\"\ndocuments = \"orders, carts\"",
        &["shoal.toml:9:13 E2055"],
    );
}

#[test]
fn a_token_of_the_file_keeps_its_documents() {
    let text = format!(
        "[admin.tokens.shop]\ntoken = {{ env = \"T\" }}\nroles = \"config-admin\"\n\
         documents = \"orders*\"\n{BASE}"
    );
    let loaded = Files::new(&[("shoal.toml", &text)])
        .env("T", &"t".repeat(32))
        .load("shoal.toml");
    assert_eq!(
        loaded.gateway.expect("no error").admin.tokens[0].documents,
        Some(vec!["orders*".into()])
    );
}
