//! The documents of a folder are one change.

#![expect(clippy::disallowed_methods, reason = "the tests write the files of an operator")]

use super::{
    applied,
    commands::{founder, says, switch_to_cluster, until_says},
    forwarding, own_file, put,
    rest::{alone, call},
    saying, three,
};
use serde_json::{Map, Value, json};
use shoal_tests::{
    Origin,
    cluster::{Cluster, Node},
    get,
    processes::Release,
};
use std::{fs, path::Path};

/// Writes the folder `all`.
pub(super) fn write_folder(within: &Path, documents: &[(&str, &str)]) {
    let folder = within.join("all");
    fs::create_dir_all(&folder).expect("a folder");
    let index: String = documents.iter().map(|(name, _)| format!("[{name}]\r\nfile = \"{name}.toml\"\r\n")).collect();
    fs::write(folder.join("documents.toml"), format!("\u{feff}{index}")).expect("a file");
    documents.iter().for_each(|(name, text)| fs::write(folder.join(format!("{name}.toml")), text).expect("a file"));
}

fn body_of(documents: &[(&str, &str)]) -> Value {
    let one = |(name, text): &(&str, &str)| (name.to_string(), json!({ "main": "a.toml", "files": { "a.toml": text } }));
    json!({ "documents": documents.iter().map(one).collect::<Map<_, _>>() })
}

async fn texts(node: &Node) -> [String; 2] {
    [get(node.main(), "/a").await.text(), get(node.main(), "/b").await.text()]
}

#[tokio::test]
async fn a_folder_is_checked_served_and_rolled_back_whole_also_if_its_documents_need_each_other() {
    let Some(shoal) = Release::current() else { return };
    let folder = tempfile::tempdir().expect("a folder");
    let node = founder(&shoal, folder.path(), 151).await;
    let origin = Origin::saying("200 OK", "first").await;
    let needing = |own: &str, other: &str| {
        format!("[service.{own}]\nendpoints = [\"{}\"]\n[[route]]\nmatch = \"/{own}\"\nservice = \"{other}\"\n", origin.url())
    };
    let (a, b) = (needing("a", "b"), needing("b", "a"));
    write_folder(folder.path(), &[("a", &a), ("b", &b)]);
    says(&node, &shoal, "diff all --exit-code", 1, &["the files of the node: services +2"]).await;
    says(&node, &shoal, "apply all", 0, &["a: services +1, routes +1", "the change of a "]).await;
    switch_to_cluster(&node);
    says(&node, &shoal, "reload", 0, &[]).await;
    until_says(&node, "first").await;

    let second = [saying("a", "second"), saying("b", "second"), saying("c", "second")];
    write_folder(folder.path(), &[("a", &second[0]), ("b", &second[1]), ("c", &second[2]), ("main", "[auth.k]\ntyp = \"api_key\"\n")]);
    says(&node, &shoal, "apply all", 3, &["main.toml:2", "nothing was changed"]).await;
    assert_eq!(get(node.main(), "/c").await.status, 404);
    fs::remove_file(folder.path().join("all/main.toml")).expect("the file");
    write_folder(folder.path(), &[("a", &second[0]), ("b", &second[1]), ("c", &second[2])]);
    says(&node, &shoal, "diff all --impact", 0, &["--- b/b.toml (served)", "as one change: ", "would get another answer"]).await;
    let said = says(&node, &shoal, "apply all -o json", 0, &[]).await;
    let reports: Vec<Value> = serde_json::Deserializer::from_str(&said).into_iter().collect::<Result<_, _>>().expect("JSON");
    let rows: Vec<Value> = reports.iter().map(|it| json!([it["document"], it["stored"], it["created"], it["served_by"]])).collect();
    assert_eq!(json!(rows), json!([["a", true, false, ["a"]], ["b", true, false, ["a"]], ["c", true, true, ["a"]]]));
    says(&node, &shoal, "apply all", 0, &["as one change: no difference"]).await;
    says(&node, &shoal, "history b", 0, &["(in the change "]).await;

    says(&node, &shoal, "rollback b", 0, &["the change of a ", ", c "]).await;
    assert_eq!((get(node.main(), "/a").await.text(), get(node.main(), "/c").await.status), ("first".into(), 404));
    fs::write(folder.path().join("a.toml"), a + "# later").expect("a file");
    says(&node, &shoal, "apply a.toml --now", 0, &[]).await;
    says(&node, &shoal, "rollback b", 1, &["E9057", "also changed `a`", "`shoal rollback b "]).await;
}

#[tokio::test]
async fn an_export_deletes_what_it_has_written_and_names_what_else_would_be_included() {
    let Some(shoal) = Release::current() else { return };
    let folder = tempfile::tempdir().expect("a folder");
    let node = founder(&shoal, folder.path(), 152).await;
    let path = |name: &str| folder.path().join(name);
    fs::create_dir(path("routes.d")).expect("a folder");
    for (name, text) in [("shop.toml", "include = [\"routes.d/*.toml\"]".into()), ("gone.toml", saying("g", "1"))] {
        fs::write(path(name), text).expect("a file");
    }
    ["orders", "debug"].iter().for_each(|name| fs::write(path(&format!("routes.d/{name}.toml")), saying(name, "1")).expect("a file"));
    for command in ["apply shop.toml", "apply gone.toml", "config export out", "config remove gone"] {
        says(&node, &shoal, command, 0, &[]).await;
    }
    fs::remove_file(path("routes.d/debug.toml")).expect("the file");
    says(&node, &shoal, "apply shop.toml", 0, &[]).await;

    fs::write(path("out/shop/notes.md"), "ours").expect("a file");
    fs::write(path("out/shop/routes.d/mine.toml"), saying("mine", "1")).expect("a file");
    says(&node, &shoal, "config export out", 1, &["E6033", "out/shop/routes.d/mine.toml"]).await;
    assert!(path("out/gone").exists(), "a refusal changes nothing");
    fs::remove_file(path("out/shop/routes.d/mine.toml")).expect("the file");
    says(&node, &shoal, "config export out", 0, &["debug.toml is no longer served"]).await;
    assert_eq!(["out/shop/notes.md", "out/shop/routes.d/debug.toml", "out/gone"].map(|name| path(name).exists()), [true, false, false]);
    says(&node, &shoal, "diff out --exit-code", 0, &["as one change: no difference"]).await;

    fs::write(path("out/shop/routes.d/orders.toml"), saying("orders", "2")).expect("a file");
    says(&node, &shoal, "config export out", 1, &["E6033", "your changes to out/shop/routes.d/orders.toml"]).await;
    says(&node, &shoal, "config export out --overwrite", 0, &[]).await;
    says(&node, &shoal, "diff out --exit-code", 0, &["as one change: no difference"]).await;
}

#[tokio::test]
async fn a_folder_renames_a_document_names_what_it_leaves_out_and_takes_other_line_ends_for_no_change() {
    let Some(shoal) = Release::current() else { return };
    let folder = tempfile::tempdir().expect("a folder");
    let node = founder(&shoal, folder.path(), 153).await;
    let path = |name: &str| folder.path().join("all").join(name);
    let text = forwarding("http://127.0.0.1:1");
    write_folder(folder.path(), &[("old", &text)]);
    says(&node, &shoal, "apply all", 0, &[]).await;
    write_folder(folder.path(), &[("old", &text.replace('\n', "\r\n"))]);
    fs::write(path("new.toml"), &text).expect("a file");
    says(&node, &shoal, "diff all --exit-code", 0, &["new.toml is left out"]).await;

    fs::write(path("documents.toml"), "old.remove = true\nnew.file = 'new.toml'").expect("a file");
    says(&node, &shoal, "apply all", 0, &["the change of new "]).await;
    says(&node, &shoal, "apply all", 0, &["no difference"]).await;
    assert!(!says(&node, &shoal, "config list", 0, &["new"]).await.contains("old"));
    says(&node, &shoal, "rollback new", 0, &[]).await;
    assert!(!says(&node, &shoal, "config list", 0, &["old"]).await.contains("new"));
}

#[tokio::test(start_paused = true)]
async fn a_confined_token_passes_the_unchanged_documents_of_others() {
    let cluster = Cluster::new();
    let node = alone(&cluster).await;
    applied(&node, "a", &saying("a", "1")).await;
    applied(&node, "b", &saying("b", "1")).await;
    let made = node.post("/v1/tokens", json!({ "name": "team", "roles": ["config-admin"], "documents": ["b"] })).await.json();
    let token = made["key"].as_str().expect("a token");
    let apply = async |a, b| call(&node, token, "POST /v1/changes", "", &body_of(&[("a", &saying("a", a)), ("b", &saying("b", b))])).await;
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
        let second = async { (late().await, nodes[1].post("/v1/changes", body.clone()).await).1 };
        for answer in <[_; 2]>::from(tokio::join!(nodes[0].post("/v1/changes", body.clone()), second)) {
            assert_eq!(answer.status, 200, "{}", answer.text());
        }
        assert_eq!(texts(&nodes[2]).await, [text.clone(), text]);
    }

    // With a precondition, as the command sends it.
    let (expected, body) = (format!("if-match: {revision}\r\n"), json!({ "main": "a.toml", "files": { "a.toml": saying("c", "1") } }));
    let token = nodes[0].running().admin_token().reveal();
    let second = async {
        nodes[0].until_page("/v1/config/conflicts", |page| page.to_string().contains("\"trials\":[\"c ")).await;
        call(&nodes[1], token, "PUT /v1/documents/c", &expected, &body).await
    };
    for answer in <[_; 2]>::from(tokio::join!(call(&nodes[0], token, "PUT /v1/documents/c", &expected, &body), second)) {
        assert_eq!(answer.status, 200, "{}", answer.text());
    }
    assert_eq!(nodes[2].get("/v1/config/conflicts").await.json()["items"], json!([]));
}

#[tokio::test(start_paused = true)]
async fn a_member_that_cannot_serve_one_document_of_a_folder_waits_with_the_others() {
    let (cluster, secrets, origin) = (Cluster::new(), tempfile::tempdir().expect("a folder"), Origin::ok().await);
    let secret = secrets.path().join("key");
    fs::write(&secret, "k").expect("a file");
    let allowing = own_file(&format!("trial = []\n[[config.allow]]\nfiles = [{secret:?}]"));
    let a = cluster.founder("a", "eu").with(&allowing).start().await;
    let b = cluster.enrolled("b", "eu").joins(&a).with(&own_file("trial = []")).start().await;
    shoal_tests::cluster::all_see_all(&[&a, &b]).await;
    assert_eq!(a.post("/v1/changes", body_of(&[("a", &saying("a", "1")), ("b", &saying("b", "1"))])).await.status, 200);

    let with_secret = saying("b", "2") + &format!("response.set.x-key.file = {secret:?}\n");
    assert_eq!(a.post("/v1/changes?skip=b", body_of(&[("a", &saying("a", "2")), ("b", &with_secret)])).await.status, 202);
    b.until_page("/v1/config/conflicts", |page| page.to_string().contains("it is one change with `b`")).await;
    assert_eq!([texts(&a).await, texts(&b).await], [["2", "2"], ["1", "1"]]);
    assert_eq!(put(&a, "shop", &forwarding(&origin.url())).await.status, 201, "other changes go on");
}
