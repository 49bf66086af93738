//! The set-up of the tests in `together`.

use crate::{
    Answer, Origin, ask,
    cluster::{Cluster, Node},
    request,
};
use serde_json::Value;
use std::{fs, path::Path};

/// A node with these services and routes, and the cluster that has its folder.
pub async fn node(text: &str) -> (Node, Cluster) {
    let cluster = Cluster::new();
    (cluster.founder("a", "eu").with(text).start().await, cluster)
}

pub fn service(origin: &Origin) -> String {
    format!("[service.up]\nendpoints = ['{}']\n", origin.url())
}

pub fn route(pattern: &str, keys: &str) -> String {
    format!("[[route]]\nmatch = '{pattern}'\n{keys}\n")
}

pub async fn send(node: &Node, line: &str, fields: &[&str], body: &str) -> Answer {
    let length = format!("content-length: {}", body.len());
    ask(
        node.main(),
        request(line, &[fields, &[&length]].concat(), body),
    )
    .await
}

/// The header with a new API key.
pub async fn key(node: &Node, order: Value) -> String {
    format!(
        "x-api-key: {}",
        node.post("/apikeys", order).await.json()["key"]
            .as_str()
            .expect("a key")
    )
}

pub fn write(folder: &Path, name: &str, content: impl AsRef<[u8]>) {
    let path = folder.join(name);
    fs::create_dir_all(path.parent().expect("a folder"))
        .and_then(|()| fs::write(path, content))
        .expect("it can be written");
}
