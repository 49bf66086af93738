//! The set-up of the tests in `policy_services`.

use crate::{Answer, Gateway, ask, request};

pub async fn call(gateway: &Gateway, line: &str, fields: &[&str]) -> Answer {
    ask(gateway.main(), request(line, fields, "")).await
}

pub fn provider(protocol: &str, url: &str) -> String {
    format!(
        "[auth.policy]\ntype = \"external\"\nprotocol = \"{protocol}\"\nurl = \"{url}\"\n\
         timeout = \"10s\"\n"
    )
}
