//! The set-up of the tests in `documents::schemas`.

use super::documents::own_file;
use crate::{
    Answer, Origin, ask,
    cluster::{Cluster, Node},
    request,
    tokens::{Issuer, SigningKey},
    wait::eventually,
};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// A node that serves one route with a file, to callers whose token names their client.
pub struct Shop {
    pub node: Node,
    pub text: String,
    pub key: SigningKey,
    pub issuer: Issuer,
    pub _kept: (Origin, Cluster),
}

impl Shop {
    pub async fn start(route: &str, file: &Value) -> Self {
        let cluster = Cluster::new();
        let origin = Origin::ok().await;
        let key = SigningKey::new("one");
        let issuer = Issuer::start(&[&key]).await;
        let node = cluster.founder("a", "eu").with(&own_file("")).start().await;

        let text = format!(
            "[auth.staff]\ntype = 'jwt'\nissuer = '{}'\naudiences = {}\n[service.shop]\n\
             endpoints = ['{}']\n\
             [[route]]\nid = 'shop'\nmatch = '/**'\nservice = 'shop'\n{route}",
            issuer.url(),
            issuer.claims(json!({}))["aud"],
            origin.url()
        );

        let shop = Self {
            node,
            text,
            key,
            issuer,
            _kept: (origin, cluster),
        };
        shop.apply(file).await;

        // The sample knows a caller only once the provider has its keys.
        let has_keys = async || {
            shop.node.call("GET /v1/auth", "").await.json()[0]["issuer"]["keys"][0].is_object()
        };
        eventually("the provider to have its keys", has_keys).await;
        shop.node.until_ready().await;
        shop
    }

    pub async fn call(&self, line: &str, file: &Value) -> Value {
        let content = json!({
            "main": "a.toml",
            "files": { "a.toml": self.text, "api.json": file.to_string() },
        });
        let answer = self.node.call(line, &content.to_string()).await;
        assert!([200, 201].contains(&answer.status), "{}", answer.text());
        answer.json()
    }

    pub async fn apply(&self, file: &Value) {
        self.call("PUT /v1/documents/main?now", file).await;
    }

    pub async fn impact(&self, file: &Value) -> Value {
        self.call("POST /v1/documents/main/diff?impact", file).await["impact"].take()
    }

    pub async fn send(&self, client: &str, line: &str, headers: &[&str], body: &str) -> Answer {
        let token = format!(
            "authorization: Bearer {}",
            self.key.sign(
                &self
                    .issuer
                    .claims(json!({ "sub": client, "client_id": client }))
            )
        );

        ask(
            self.node.main(),
            request(line, &[headers, &[&token]].concat(), body),
        )
        .await
    }

    pub async fn post(&self, client: &str, body: &Value) -> u16 {
        let length = format!("content-length: {}", body.to_string().len());
        let body = body.to_string();
        self.send(
            client,
            "POST /orders",
            &["content-type: application/json", &length],
            &body,
        )
        .await
        .status
    }

    /// Each request has a client of its own. Returns those that are refused.
    pub async fn refused(&self, requests: &[Value]) -> BTreeSet<String> {
        let mut refused = BTreeSet::new();
        for (number, made) in requests.iter().enumerate() {
            let headers: Vec<_> = made["headers"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(Value::as_str)
                .collect();

            let [line, body] = ["line", "body"].map(|key| made[key].as_str().expect("a text"));
            let client = format!("c{number}");
            if self.send(&client, line, &headers, body).await.status != 200 {
                refused.insert(client);
            }
        }

        refused
    }
}
