//! The impact of changed OpenAPI documents and schemas, against what happens once they are applied.

use serde_json::Value;
use shoal_tests::{
    peers::{beside_build, run},
    setups::documents_schemas::Shop,
};
use std::collections::BTreeSet;

fn clients(impact: &Value, kind: &str) -> BTreeSet<String> {
    let findings = impact["report"]["findings"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|finding| finding["kind"] == kind);

    findings
        .flat_map(|finding| {
            finding["by_client"]
                .as_object()
                .into_iter()
                .flatten()
                .map(|(client, _)| client.clone())
        })
        .collect()
}

async fn the_impact_comes_true(file: &str) {
    let python = beside_build("schemathesis/bin/python");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/impact/cases.py");
    let made = run(&python.display().to_string(), &["-B", script, file]).await;
    let made: Value = serde_json::from_slice(&made.stdout)
        .unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&made.stderr)));
    let [requests, changes] =
        ["requests", "changes"].map(|key| made[key].as_array().expect("a list"));

    let shop = Shop::start(
        "openapi = { file = 'api.json', thorough = true }",
        &made["document"],
    )
    .await;
    let refused_before = shop.refused(requests).await;
    assert!(
        changes.len() == 10 && requests.len() >= 40 && refused_before.len() < requests.len() / 4,
        "{refused_before:?}"
    );

    let mut impacts = Vec::new();
    for change in changes {
        impacts.push(shop.impact(&change["document"]).await);
    }

    for (change, impact) in changes.iter().zip(impacts) {
        shop.apply(&change["document"]).await;
        let happened = &shop.refused(requests).await - &refused_before;
        let foretold = clients(&impact, "refused");
        let open = clients(&impact, "not_judged");
        let said = format!(
            "{}: {happened:?} are refused, and the impact was\n{}",
            change["edits"],
            impact["text"].as_str().unwrap_or_default()
        );

        match change["is"].as_str() {
            Some("foretold") => assert!(!happened.is_empty() && foretold == happened, "{said}"),
            Some("harmless") => assert!(
                happened.is_empty() && foretold.is_empty() && open.is_empty(),
                "{said}"
            ),
            _ => assert!(
                !happened.is_empty()
                    && foretold.is_subset(&happened)
                    && happened.is_subset(&(&foretold | &open)),
                "{said}"
            ),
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
