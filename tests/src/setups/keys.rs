//! The set-up of the tests in `keys`.

use crate::{Answer, ask, cluster::Node, wait::eventually};
use std::net::SocketAddr;

pub async fn show(address: SocketAddr, line: &str, fields: &str) -> Answer {
    ask(
        address,
        format!("{line} HTTP/1.1\r\nhost: a\r\n{fields}\r\n"),
    )
    .await
}

pub const CALLED: &str = "[auth.partner]\ntype = \"api_key\"\n";

pub async fn until_answers(node: &Node, key: &str, status: u16) {
    eventually(&format!("{status} at {}", node.name), async || {
        show(node.main(), "GET /", &format!("x-api-key: {key}\r\n"))
            .await
            .status
            == status
    })
    .await;
}
