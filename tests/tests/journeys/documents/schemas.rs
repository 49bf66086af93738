//! The impact of changed OpenAPI documents and schemas, against what happens once they are applied.

use super::own_file;
use serde_json::{Value, json};
use shoal_tests::{
    Answer, Origin, ask,
    cluster::{Cluster, Node},
    peers::{beside_build, run},
    request,
    tokens::{Issuer, SigningKey},
    wait::eventually,
};
use std::collections::BTreeSet;

/// A node that serves one route with a file, to callers whose token names their client.
struct Shop {
    node: Node,
    text: String,
    key: SigningKey,
    issuer: Issuer,
    _kept: (Origin, Cluster),
}

impl Shop {
    async fn start(route: &str, file: &Value) -> Self {
        let cluster = Cluster::new();
        let origin = Origin::ok().await;
        let key = SigningKey::new("one");
        let issuer = Issuer::start(&[&key]).await;
        let node = cluster.founder("a", "eu").with(&own_file("")).start().await;
        let text = format!(
            "[auth.staff]\ntype = 'jwt'\nissuer = '{}'\naudiences = {}\n[service.shop]\nendpoints = ['{}']\n\
             [[route]]\nid = 'shop'\nmatch = '/**'\nservice = 'shop'\n{route}",
            issuer.url(),
            issuer.claims(json!({}))["aud"],
            origin.url()
        );
        let shop = Self { node, text, key, issuer, _kept: (origin, cluster) };
        shop.apply(file).await;
        // The sample knows a caller only once the provider has its keys.
        let has_keys = async || shop.node.call("GET /v1/auth", "").await.json()[0]["issuer"]["keys"][0].is_object();
        eventually("the provider to have its keys", has_keys).await;
        shop.node.until_ready().await;
        shop
    }

    async fn call(&self, line: &str, file: &Value) -> Value {
        let content = json!({ "main": "a.toml", "files": { "a.toml": self.text, "api.json": file.to_string() } });
        let answer = self.node.call(line, &content.to_string()).await;
        assert!([200, 201].contains(&answer.status), "{}", answer.text());
        answer.json()
    }

    async fn apply(&self, file: &Value) {
        self.call("PUT /v1/documents/main?now", file).await;
    }

    async fn impact(&self, file: &Value) -> Value {
        self.call("POST /v1/documents/main/diff?impact", file).await["impact"].take()
    }

    async fn send(&self, client: &str, line: &str, headers: &[&str], body: &str) -> Answer {
        let token = format!("authorization: Bearer {}", self.key.sign(&self.issuer.claims(json!({ "sub": client, "client_id": client }))));
        ask(self.node.main(), request(line, &[headers, &[&token]].concat(), body)).await
    }

    async fn post(&self, client: &str, body: &Value) -> u16 {
        let length = format!("content-length: {}", body.to_string().len());
        let body = body.to_string();
        self.send(client, "POST /orders", &["content-type: application/json", &length], &body).await.status
    }

    /// Each request has a client of its own. Returns those that are refused.
    async fn refused(&self, requests: &[Value]) -> BTreeSet<String> {
        let mut refused = BTreeSet::new();
        for (number, made) in requests.iter().enumerate() {
            let headers: Vec<_> = made["headers"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
            let [line, body] = ["line", "body"].map(|key| made[key].as_str().expect("a text"));
            let client = format!("c{number}");
            if self.send(&client, line, &headers, body).await.status != 200 {
                refused.insert(client);
            }
        }
        refused
    }
}

fn clients(impact: &Value, kind: &str) -> BTreeSet<String> {
    let findings = impact["report"]["findings"].as_array().into_iter().flatten().filter(|finding| finding["kind"] == kind);
    findings.flat_map(|finding| finding["by_client"].as_object().into_iter().flatten().map(|(client, _)| client.clone())).collect()
}

async fn the_impact_comes_true(file: &str) {
    let python = beside_build("schemathesis/bin/python");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/impact/cases.py");
    let Some(made) = run(&python.display().to_string(), &["-B", script, file]).await else { return };
    let made: Value = serde_json::from_slice(&made.stdout).unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&made.stderr)));
    let [requests, changes] = ["requests", "changes"].map(|key| made[key].as_array().expect("a list"));
    let shop = Shop::start("openapi = { file = 'api.json', thorough = true }", &made["document"]).await;
    let refused_before = shop.refused(requests).await;
    assert!(changes.len() == 10 && requests.len() >= 40 && refused_before.len() < requests.len() / 4, "{refused_before:?}");
    let mut impacts = Vec::new();
    for change in changes {
        impacts.push(shop.impact(&change["document"]).await);
    }
    for (change, impact) in changes.iter().zip(impacts) {
        shop.apply(&change["document"]).await;
        let happened = &shop.refused(requests).await - &refused_before;
        let foretold = clients(&impact, "refused");
        let open = clients(&impact, "not_judged");
        let said =
            format!("{}: {happened:?} are refused, and the impact was\n{}", change["edits"], impact["text"].as_str().unwrap_or_default());
        match change["is"].as_str() {
            Some("foretold") => assert!(!happened.is_empty() && foretold == happened, "{said}"),
            Some("harmless") => assert!(happened.is_empty() && foretold.is_empty() && open.is_empty(), "{said}"),
            _ => assert!(!happened.is_empty() && foretold.is_subset(&happened) && happened.is_subset(&(&foretold | &open)), "{said}"),
        }
    }
}

#[tokio::test]
async fn what_is_foretold_of_a_document_with_parts_happens_and_nothing_else() {
    the_impact_comes_true("orders.yaml").await;
}

#[tokio::test]
async fn what_is_foretold_of_a_document_with_alternatives_happens_and_nothing_else() {
    the_impact_comes_true("payments.yaml").await;
}

#[tokio::test]
async fn what_is_foretold_of_parameters_and_forms_happens_and_nothing_else() {
    the_impact_comes_true("library.yaml").await;
}

#[tokio::test(start_paused = true)]
async fn a_first_schema_is_judged_by_client_and_the_impact_has_no_value_and_no_name_of_a_caller() {
    let schema = json!({ "required": ["shop"], "properties": { "shop": {}, "qty": { "type": "integer" } }, "additionalProperties": false });
    let mut shop = Shop::start("", &schema).await;
    for (client, body) in
        [("acme", json!({ "qty": 1 })), ("acme", json!({})), ("globex", json!({ "shop": "hush", "qty": "hush", "hush": 1 }))]
    {
        assert_eq!(shop.post(client, &body).await, 200);
    }
    assert_eq!(shop.post("initech", &json!({ "shop": "x".repeat(70_000) })).await, 200);
    shop.text += "validate = 'api.json'";
    let impact = shop.impact(&schema).await;
    let text = impact["text"].as_str().expect("a text");
    for line in [
        "would be newly refused (400 at shop, field `shop` is required), all of client acme\n    acme sends no `shop` in 2 requests\n",
        "    globex sends `qty` as a text in 1 request\n",
        "    globex sends a field that the schema lacks in 1 request\n",
        "a body whose shape is not kept), all of client initech\n",
    ] {
        assert!(text.contains(line), "{text}");
    }
    assert!(!impact.to_string().contains("hush"), "{impact}");
}
