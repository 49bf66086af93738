//! What the owner of each stored credential sees, and what has been counted for it.
//!
//! In `expected.json`, a credential has `sees`, and may have `in_a_week`, `after` (a command, and
//! what is seen then) and `may_return` (what else may be seen after an import, if its pepper is
//! gone).

use super::store::Store;
use serde_json::{Map, Value};
use shoal_tests::{
    Answer, Caller, Gateway, ask,
    ports::require_more_addresses,
    released::ReleasedData,
    request,
    setups::released_format_4::{command_json, list, text},
    wait::{PATIENCE, look_for},
};
use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::atomic::{AtomicU16, Ordering::Relaxed},
};
use tokio::net::TcpSocket;

const QUOTA: u64 = 12;

impl Store {
    fn credentials(&self) -> &Map<String, Value> {
        self.expected["credentials"].as_object().expect("a table")
    }

    fn credentials_mut(&mut self) -> impl Iterator<Item = &mut Value> {
        let all = self.expected["credentials"].as_object_mut();
        all.expect("a table").values_mut()
    }

    pub(super) fn expect_a_week_later(&mut self) {
        for credential in self.credentials_mut() {
            if let Some(later) = credential.get("in_a_week").cloned() {
                credential["may_return"] = later.clone();
                credential["sees"] = later;
            }
        }
    }

    /// Checks the credentials as they are, after the same imports, and after operators' changes.
    pub(super) async fn check_keys(&mut self, node: &Gateway) {
        self.check_credentials(node).await;
        self.import_again(node).await;
        self.check_credentials(node).await;
        self.check_quotas(node).await;

        for credential in self.credentials_mut() {
            let Some(after) = credential.get("after").cloned() else {
                continue;
            };

            let line = text(&after[0])
                .replace("{key}", text(&credential["text"]))
                .replace("{client}", text(&credential["client"]));
            ReleasedData::command(node, &line, &[0, 7]).await;
            credential["sees"] = after[1].clone();
        }

        self.check_credentials(node).await;
    }

    pub(super) async fn import_again(&mut self, node: &Gateway) {
        for source in list(&self.expected["imports"]).iter().map(text) {
            let file = format!("{source}.csv");
            self.data.copy(&format!("{}/{file}", self.name), &file);
            let line = format!("keys import {} --source {source} --prune", self.path(&file));
            ReleasedData::command(node, &line, &[0]).await;
        }

        for credential in self.credentials_mut() {
            credential["or_sees"] = credential["may_return"].take();
        }
    }

    pub(super) async fn check_credentials(&self, node: &Gateway) {
        let mut names = self.credentials().keys().collect();
        let faults = self.keep_wrong(&mut names, node).await;
        assert!(faults.is_empty(), "{}: {faults:#?}", self.name);
    }

    /// For a node to which changes may still be on their way.
    pub(super) async fn until_credentials_hold(&self, node: &Gateway) {
        let mut names = self.credentials().keys().collect();
        let mut faults = Vec::new();
        look_for(PATIENCE, async || {
            faults = self.keep_wrong(&mut names, node).await;
            faults.is_empty().then_some(())
        })
        .await;
        assert!(faults.is_empty(), "{}: {faults:#?}", self.name);
    }

    /// Removes the names of the credentials that work as expected, and describes the others.
    async fn keep_wrong(&self, names: &mut Vec<&String>, node: &Gateway) -> Vec<String> {
        let mut faults = Vec::new();
        for name in std::mem::take(names) {
            let credential = &self.credentials()[name];
            let seen = sees(node, credential).await;
            if credential["sees"] != *seen && credential["or_sees"] != *seen {
                faults.push(format!("{name} sees {seen:?}, not {}", credential["sees"]));
                names.push(name);
            }
        }

        faults
    }

    /// Call it before any request, which would count.
    pub(super) async fn check_usage(&self, node: &Gateway) {
        let has_count = |usage: &Value, count: &Value| {
            let client = &self.credentials()[text(&count["key"])]["client"];
            list(&usage["items"]).iter().any(|row| {
                row["client"] == *client
                    && row["route"] == text(&count["path"])[1..]
                    && row["requests"] == count["used"]
            })
        };

        let mut usage = Value::Null;
        let complete = look_for(PATIENCE, async || {
            usage = command_json(node, "usage --month 2025-06 --by client,route").await;
            let mut counts = list(&self.expected["counts"]).iter();
            counts.all(|count| has_count(&usage, count)).then_some(())
        });
        assert!(complete.await.is_some(), "{usage:#}");
    }

    pub(super) async fn check_quotas(&self, node: &Gateway) {
        for count in list(&self.expected["counts"]) {
            let key = text(&self.credentials()[text(&count["key"])]["text"]);
            let line = format!("GET {}", text(&count["path"]));
            let left = QUOTA - count["used"].as_u64().expect("a number");

            for number in 0..=left {
                let answer = with_key(node, &line, key, Ipv4Addr::LOCALHOST).await;
                let expected = if number < left { 200 } else { 429 };
                assert_eq!(answer.status, expected, "request {number} of {count}");
            }
        }
    }
}

/// Describes what the owner of a credential sees, in the words of `expected.json`.
async fn sees(node: &Gateway, credential: &Value) -> String {
    let (secret, client) = (text(&credential["text"]), text(&credential["client"]));
    match text(&credential["kind"]) {
        "operator" => sees_as_operator(node, secret).await,
        "secret" => sees_with_secret(node, client, secret).await,
        _ => sees_with_key(node, client, secret).await,
    }
}

async fn sees_as_operator(node: &Gateway, token: &str) -> String {
    let head = format!(
        "GET /v1/routes HTTP/1.1\r\nhost: {}\r\nauthorization: Bearer {token}\r\n\r\n",
        node.admin()
    );
    let mut caller = connect_from(new_address(), node.admin()).await;

    // After many wrong tokens, the next ones get 429.
    caller
        .ask(head)
        .await
        .status
        .to_string()
        .replace("429", "401")
}

async fn sees_with_secret(node: &Gateway, client: &str, secret: &str) -> String {
    let form = format!("grant_type=client_credentials&client_id={client}&client_secret={secret}");
    let fields = [
        "content-type: application/x-www-form-urlencoded",
        &format!("content-length: {}", form.len()),
    ];
    let mut caller = connect_from(new_address(), node.main()).await;
    let answer = caller.ask(request("POST /auth", &fields, &form)).await;
    if answer.status != 200 {
        return answer.status.to_string();
    }

    let issued = answer.json();
    let bearer = format!("authorization: Bearer {}", text(&issued["access_token"]));
    let scoped = ask(node.main(), request("GET /scoped", &[&bearer], "")).await;
    format!("token, scoped {}", scoped.status)
}

async fn sees_with_key(node: &Gateway, client: &str, key: &str) -> String {
    let here = Ipv4Addr::LOCALHOST;
    let plain = with_key(node, "GET /keyed", key, here).await;
    let mut words = vec![plain.status.to_string()];
    if plain.status != 200 {
        return words.concat();
    }

    for (name, line, from) in [
        ("POST", "POST /keyed", here),
        ("elsewhere", "GET /keyed", Ipv4Addr::new(127, 0, 0, 2)),
        ("scoped", "GET /scoped", here),
    ] {
        let status = with_key(node, line, key, from).await.status;
        if status != 200 {
            words.push(format!("{name} {status}"));
        }
    }

    for name in ["plan", "ref"] {
        let value = plain.fields.get(&format!("x-{name}")).unwrap_or_default();
        if !value.is_empty() {
            words.push(format!("{name} {value}"));
        }
    }

    assert_eq!(plain.fields.get("x-client"), Some(client));
    words.join(", ")
}

async fn with_key(node: &Gateway, line: &str, key: &str, from: Ipv4Addr) -> Answer {
    let fields = [&format!("x-api-key: {key}"), "content-length: 0"];
    let mut caller = connect_from(from, node.main()).await;
    caller.ask(request(line, &fields, "")).await
}

/// Wrong secrets lock an address out, so each attempt has its own.
fn new_address() -> Ipv4Addr {
    static NEXT: AtomicU16 = AtomicU16::new(1);
    let [high, low] = NEXT.fetch_add(1, Relaxed).to_be_bytes();
    Ipv4Addr::new(127, 1, high, low)
}

pub(super) async fn connect_from(from: Ipv4Addr, to: SocketAddr) -> Caller {
    require_more_addresses();
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind((from, 0).into()).expect("a loopback address");

    let stream = socket.connect(to).await.expect("a connection");
    let local = stream.local_addr().expect("an address");
    Caller::over(Box::new(stream), local)
}
