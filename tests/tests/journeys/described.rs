//! The admin API matches its OpenAPI document: no request, valid or not, makes it fail.

use crate::inputs::input_size;
use openapiv3::OpenAPI;
use serde_json::{Map, Value, json};
use shoal_tests::{Origin, cluster::Cluster, in_front_of};
use std::fmt::Write;

/// What is sent where anything may be: existing names and nonsense.
const WORDS: [&str; 14] = [
    "a",
    "acme",
    "all",
    "up",
    "root",
    "root/limits",
    "config",
    "",
    " ",
    "ü\u{0}\n",
    "../../etc",
    "-1",
    "99999999999999999999",
    "shl_live_",
];

const QUESTIONS: usize = 3_000;

/// Ends the node, or has it call strangers.
const LEFT_OUT: [&str; 2] = ["leave", "join"];

/// A row of numbers that is the same each time (Steele and others 2014, SplitMix64).
struct Chance(u64);

impl Chance {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.0;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((bits ^ (bits >> 31)) % bound as u64) as usize
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn word(&mut self) -> String {
        if self.one_in(20) {
            "x".repeat(5_000)
        } else {
            WORDS[self.below(WORDS.len())].into()
        }
    }

    /// Something that a schema allows, or now and then something else.
    fn value(&mut self, schema: &Value, document: &Value) -> Value {
        if self.one_in(10) {
            let others = [
                json!(null),
                json!(-1),
                json!(1e300),
                json!(true),
                json!([[[]]]),
                json!({ "a": {} }),
                json!(self.word()),
            ];
            return others[self.below(others.len())].clone();
        }

        if let Some(name) = schema["$ref"]
            .as_str()
            .and_then(|path| path.strip_prefix("#/components/schemas/"))
        {
            return self.value(&document["components"]["schemas"][name], document);
        }

        match (
            schema["type"].as_str(),
            schema["enum"].as_array(),
            &schema["example"],
        ) {
            (_, Some(known), _) => known[self.below(known.len())].clone(),
            (_, _, example) if !example.is_null() && !self.one_in(3) => example.clone(),
            (Some("integer"), ..) => json!(self.below(600)),
            (Some("boolean"), ..) => json!(self.one_in(2)),
            (Some("array"), ..) => (0..self.below(4))
                .map(|_| self.value(&schema["items"], document))
                .collect(),
            (Some("object"), ..) => {
                let mut object = Map::new();
                for (name, inner) in schema["properties"].as_object().into_iter().flatten() {
                    let required = schema["required"]
                        .as_array()
                        .is_some_and(|names| names.contains(&json!(name)));
                    if if required {
                        !self.one_in(20)
                    } else {
                        self.one_in(3)
                    } {
                        object.insert(name.clone(), self.value(inner, document));
                    }
                }

                if self.one_in(20) {
                    object.insert(self.word(), json!(1));
                }

                object.into()
            }
            _ => json!(self.word()),
        }
    }
}

fn encoded(text: &str) -> String {
    text.bytes().fold(String::new(), |mut encoded, byte| {
        write!(encoded, "%{byte:02X}").expect("a string takes whatever is written");
        encoded
    })
}

fn plain(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), String::from)
}

#[tokio::test(start_paused = true)]
async fn everything_that_the_document_of_the_admin_api_allows_has_an_answer() {
    let (cluster, origin) = (Cluster::new(), Origin::ok().await);
    let rest = format!(
        "[auth.partner]\ntype = \"api_key\"\n{}",
        in_front_of(&origin.url(), "limit = [\"5/s per client_ip\"]")
    );
    let node = cluster.founder("a", "eu").with(&rest).start().await;
    let document = node.get("/v1/openapi.json").await.json();
    let read: OpenAPI =
        serde_json::from_value(document.clone()).expect("it is a document of OpenAPI 3.0");

    let operations: Vec<(&str, &str, &Value)> = document["paths"]
        .as_object()
        .expect("pages")
        .iter()
        .flat_map(|(page, asks)| {
            asks.as_object()
                .expect("methods")
                .iter()
                .map(move |(method, ask)| (&**page, &**method, ask))
        })
        .filter(|(.., ask)| !LEFT_OUT.contains(&ask["operationId"].as_str().expect("a name")))
        .collect();
    assert!(
        read.operations().count() == operations.len() + LEFT_OUT.len() && operations.len() > 40,
        "{}",
        operations.len()
    );

    let (mut chance, mut good) = (Chance(1), 0);
    let questions = input_size(400, QUESTIONS);
    for number in 0..questions {
        let (page, method, ask) = operations[number % operations.len()];
        let (mut target, mut query) = (page.to_string(), String::new());
        for parameter in ask["parameters"].as_array().expect("a list") {
            let name = parameter["name"].as_str().expect("a name");
            match parameter["in"].as_str() {
                Some("path") => {
                    target = target.replace(&format!("{{{name}}}"), &encoded(&chance.word()))
                }
                Some("query") if chance.one_in(3) => {
                    write!(
                        query,
                        "&{name}={}",
                        encoded(&plain(&chance.value(&parameter["schema"], &document)))
                    )
                    .expect("it is a string");
                }
                _ => {}
            }
        }

        let schema = &ask["requestBody"]["content"]["application/json"]["schema"];
        let body = if schema.is_null() {
            String::new()
        } else {
            chance.value(schema, &document).to_string()
        };

        let line = format!(
            "{} {target}?{}",
            method.to_uppercase(),
            query.trim_start_matches('&')
        );
        let answer = node.call(&line, &body).await;
        let (status, said) = (answer.status, answer.text());
        assert!(status < 500, "{line} {body}: {status} {said}");
        assert!(
            status >= 400 || !ask["responses"][status.to_string()].is_null(),
            "{line} {body}: {status} is not described"
        );

        if status >= 400 && !said.is_empty() {
            assert!(
                answer.json()["code"]
                    .as_str()
                    .is_some_and(|code| code.starts_with('E')),
                "{line} {body}: {said}"
            );
        }

        good += usize::from(status < 300);
    }

    assert!(
        good > questions / 5,
        "{good} were answered well: the others say little"
    );
}
