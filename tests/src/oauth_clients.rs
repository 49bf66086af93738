//! Real OAuth client libraries that request tokens with their usual settings: Python's `authlib`
//! and npm's `openid-client`.
//!
//! Both take the arguments that `tests/oauth_clients/` describes, and print the same lines.

use crate::{
    certificates::Authority,
    peers::{beside_build, missing, newest, printed, run_with},
};

macro_rules! script {
    ($name:literal) => {
        concat!(env!("CARGO_MANIFEST_DIR"), "/oauth_clients/", $name)
    };
}

pub async fn authlib(authority: &Authority, arguments: &[&str]) -> String {
    let python = beside_build("authlib/bin/python").display().to_string();
    let environment = [("REQUESTS_CA_BUNDLE", authority.file())];
    let output = run_with(
        &environment,
        &python,
        &[&[script!("authlib_client.py")], arguments].concat(),
    )
    .await;
    printed(&output)
}

pub async fn openid_client(authority: &Authority, arguments: &[&str]) -> String {
    let packages = beside_build("peers/oauth_clients/node_modules");
    if let Err(error) = std::fs::metadata(&packages) {
        missing("npm's openid-client", &error);
    }

    let environment = [
        ("NODE_EXTRA_CA_CERTS", authority.file()),
        ("NODE_PATH", packages),
    ];
    let output = run_with(
        &environment,
        &newest("node"),
        &[&[script!("openid_client.js")], arguments].concat(),
    )
    .await;

    printed(&output)
}
