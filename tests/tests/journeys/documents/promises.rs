//! The tests of all documents hold for every change, and a directory can replace all documents.

use super::{
    applied,
    folders::body_of,
    put,
    rest::{alone, call},
    teams::Team,
};
use serde_json::json;
use shoal_tests::{Answer, cluster::Cluster, get, setups::documents::saying};

fn expecting(path: &str, status: u16) -> String {
    format!("[[test]]\nrequest = 'GET /{path}'\nexpect.status = {status}\n")
}

#[track_caller]
fn assert_problem(answer: &Answer, code: &str, document: &str) {
    answer.refuses(422, "E9053");
    let problem = &answer.json()["problems"][0];
    assert_eq!(
        (&problem["code"], &problem["document"]),
        (&json!(code), &json!(document)),
        "{problem}"
    );
}

#[tokio::test(start_paused = true)]
async fn no_change_breaks_a_test_of_another_document_but_a_rollback_may() {
    let cluster = Cluster::new();
    let node = alone(&cluster).await;
    let closed = saying("a", "1") + "allow = ['10.0.0.0/8']\n";
    applied(&node, "a", &closed).await;
    applied(&node, "a?allow_open=true", &saying("a", "2")).await;

    let refused = put(&node, "b", &expecting("a", 404)).await;
    assert_problem(&refused, "E2081", "b");
    applied(&node, "b", &expecting("a", 200)).await;
    assert_problem(&put(&node, "a", &closed).await, "E2081", "b");
    assert_eq!(get(node.main(), "/a").await.text(), "2");

    let back = node.post("/v1/documents/a/rollback", json!({})).await;
    assert_eq!(back.status, 200, "{}", back.text());
    assert_eq!(get(node.main(), "/a").await.status, 403);

    // The test that the rollback has broken stops no other change.
    let report = applied(&node, "c", &saying("c", "1")).await.to_string();
    assert!(report.contains("does not pass today either"), "{report}");
}

#[tokio::test(start_paused = true)]
async fn a_team_tests_only_its_own_routes() {
    let cluster = Cluster::new();
    let node = alone(&cluster).await;
    applied(&node, "a", &saying("a", "1")).await;

    let team = Team::new(&node, "b").await;
    let foreign = saying("b", "1") + &expecting("a", 200);
    assert_problem(&team.apply(&foreign).await, "E2083", "b");

    let unserved = saying("b", "1") + &expecting("c", 404);
    assert_problem(&team.apply(&unserved).await, "E2083", "b");

    let own = saying("b", "1") + &expecting("b", 200);
    assert_eq!(team.apply(&own).await.status, 201);
}

#[tokio::test(start_paused = true)]
async fn pruning_removes_what_the_token_may_change_and_is_rolled_back_whole() {
    let cluster = Cluster::new();
    let node = alone(&cluster).await;
    for name in ["a", "b", "b2"] {
        applied(&node, name, &saying(name, "1")).await;
    }

    let team = Team::new(&node, "b").await;
    let mut directory = body_of(&[("b", &saying("b", "2"))]);
    let kept = team.call("POST /v1/changes/diff", directory.clone()).await;
    assert_eq!(kept.json()["unlisted"], json!(["a", "b2"]));

    directory["prune"] = json!(true);
    let pruned = team.call("POST /v1/changes", directory.clone()).await;
    assert_eq!(pruned.json()["unlisted"], json!(["a"]), "{}", pruned.text());
    let statuses = async || {
        let [a, b2] = ["/a", "/b2"].map(|path| get(node.main(), path));
        [a.await.status, b2.await.status]
    };
    assert_eq!(statuses().await, [200, 404]);

    assert_eq!(team.roll_back().await.status, 200);
    assert_eq!(statuses().await, [200, 200]);

    let token = node.running().admin_token().reveal();
    let nothing = json!({ "documents": {}, "remove": ["none"], "prune": true });
    let refused = call(&node, token, "POST /v1/changes", "", &nothing).await;
    assert!(refused.text().contains("would remove all"));

    call(&node, token, "POST /v1/changes", "", &directory).await;
    assert_eq!(statuses().await, [404, 404]);
}
