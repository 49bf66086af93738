//! The documents of a folder are one change.

use super::{
    applied, put,
    rest::{alone, call},
    three,
};
use serde_json::{Map, Value, json};
use shoal_tests::{
    Origin,
    cluster::{Cluster, Node},
    get,
    setups::documents::{forwarding, own_file, saying},
};
use std::fs;

pub(super) fn body_of(documents: &[(&str, &str)]) -> Value {
    let one = |(name, text): &(&str, &str)| {
        (
            name.to_string(),
            json!({ "main": "a.toml", "files": { "a.toml": text } }),
        )
    };

    json!({ "documents": documents.iter().map(one).collect::<Map<_, _>>() })
}

async fn texts(node: &Node) -> [String; 2] {
    [
        get(node.main(), "/a").await.text(),
        get(node.main(), "/b").await.text(),
    ]
}

#[tokio::test(start_paused = true)]
async fn a_confined_token_passes_the_unchanged_documents_of_others() {
    let cluster = Cluster::new();
    let node = alone(&cluster).await;
    applied(&node, "a", &saying("a", "1")).await;
    applied(&node, "b", &saying("b", "1")).await;

    let made = node
        .post(
            "/v1/tokens",
            json!({ "name": "team", "roles": ["config-admin"], "documents": ["b"] }),
        )
        .await
        .json();

    let token = made["key"].as_str().expect("a token");
    let apply = async |a, b| {
        call(
            &node,
            token,
            "POST /v1/changes",
            "",
            &body_of(&[("a", &saying("a", a)), ("b", &saying("b", b))]),
        )
        .await
    };

    apply("2", "2").await.refuses(403, "E9056");
    assert_eq!(texts(&node).await, ["1", "1"]);
    assert_eq!(apply("1", "2").await.status, 200);
    assert_eq!(texts(&node).await, ["1", "2"]);
}

#[tokio::test(start_paused = true)]
async fn two_pipelines_that_apply_the_same_at_two_nodes_both_succeed() {
    let cluster = Cluster::new();
    let nodes = three(&cluster, "trial = [\"node 4s\"]").await;
    let revision = applied(&nodes[0], "c?now", &saying("c", "0")).await["revision"].clone();

    for lag in [0, 400] {
        let late = || tokio::time::sleep(std::time::Duration::from_millis(lag));
        let text = lag.to_string();
        let body = body_of(&[("a", &saying("a", &text)), ("b", &saying("b", &text))]);
        let second = async {
            (
                late().await,
                nodes[1].post("/v1/changes", body.clone()).await,
            )
                .1
        };

        for answer in <[_; 2]>::from(tokio::join!(
            nodes[0].post("/v1/changes", body.clone()),
            second
        )) {
            assert_eq!(answer.status, 200, "{}", answer.text());
        }

        assert_eq!(texts(&nodes[2]).await, [text.clone(), text]);
    }

    // With a precondition, as the command sends it.
    let (expected, body) = (
        format!("if-match: {revision}\r\n"),
        json!({ "main": "a.toml", "files": { "a.toml": saying("c", "1") } }),
    );
    let token = nodes[0].running().admin_token().reveal();
    let second = async {
        nodes[0]
            .until_page("/v1/config/conflicts", |page| {
                page.to_string().contains("\"trials\":[\"c ")
            })
            .await;
        call(&nodes[1], token, "PUT /v1/documents/c", &expected, &body).await
    };

    for answer in <[_; 2]>::from(tokio::join!(
        call(&nodes[0], token, "PUT /v1/documents/c", &expected, &body),
        second
    )) {
        assert_eq!(answer.status, 200, "{}", answer.text());
    }

    assert_eq!(
        nodes[2].get("/v1/config/conflicts").await.json()["items"],
        json!([])
    );
}

#[tokio::test(start_paused = true)]
async fn a_member_that_cannot_serve_one_document_of_a_folder_waits_with_the_others() {
    let (cluster, secrets, origin) = (
        Cluster::new(),
        tempfile::tempdir().expect("a folder"),
        Origin::ok().await,
    );
    let secret = secrets.path().join("key");
    fs::write(&secret, "k").expect("a file");

    let allowing = own_file(&format!(
        "trial = []\n[[config.allow]]\nfiles = [{secret:?}]"
    ));
    let a = cluster.founder("a", "eu").with(&allowing).start().await;
    let b = cluster
        .enrolled("b", "eu")
        .joins(&a)
        .with(&own_file("trial = []"))
        .start()
        .await;

    shoal_tests::cluster::all_see_all(&[&a, &b]).await;
    assert_eq!(
        a.post(
            "/v1/changes",
            body_of(&[("a", &saying("a", "1")), ("b", &saying("b", "1"))])
        )
        .await
        .status,
        200
    );

    let with_secret = saying("b", "2") + &format!("response.set.x-key.file = {secret:?}\n");
    assert_eq!(
        a.post(
            "/v1/changes?skip=b",
            body_of(&[("a", &saying("a", "2")), ("b", &with_secret)])
        )
        .await
        .status,
        202
    );

    b.until_page("/v1/config/conflicts", |page| {
        page.to_string().contains("was changed together with `b`")
    })
    .await;
    assert_eq!([texts(&a).await, texts(&b).await], [["2", "2"], ["1", "1"]]);
    assert_eq!(
        put(&a, "shop", &forwarding(&origin.url())).await.status,
        201,
        "other changes go on"
    );
}
