//! The set-up of the tests in `acme`.

use crate::{Gateway, ask, gateway::TOKEN, wait::eventually_some};
use serde_json::Value;
use std::path::Path;

pub const API: &str = "api.shop.test";

/// Everything that could stand between the authority and its challenge: a redirect, authentication,
/// and a limit.
pub const GUARDED: &str = "[auth.keys]\ntype = \"api_key\"\n[[route]]\nmatch = \"/**\"\n\
                           limit = \"1/h per client_ip\"\nrespond = { status = 200 }\n";

pub fn listeners(http: &str, tls: &str) -> String {
    format!(
        "[listen.http]\nbind = \"{http}\"\nredirect = \"https\"\n[listen.main]\n\
         bind = \"127.0.0.1:0\"\ntls = {{ {tls} }}\n"
    )
}

pub fn alone(folder: &Path) -> String {
    format!(
        "[node]\nstate_dir = {folder:?}\n[admin]\nbind = \"127.0.0.1:0\"\n\
         token = {{ env = \"TOKEN\" }}\n"
    )
}

pub async fn admin(gateway: &Gateway, line: &str) -> crate::Answer {
    let head = format!(
        "{line} HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {TOKEN}\r\n\
         content-length: 0\r\n\r\n"
    );
    ask(gateway.admin(), head).await
}

/// Waits until the certificate at this position of the list has an error.
pub async fn until_failed(gateway: &Gateway, position: usize) -> Value {
    eventually_some("an order that fails", async || {
        let item = admin(gateway, "GET /v1/certificates").await.json()["items"][position].take();
        item["acme"]["last_error"].is_string().then_some(item)
    })
    .await
}
