//! The commands for documents, with nodes that are processes.

use shoal_tests::{
    Origin, get,
    processes::{ProcessNode, Release, is_ready},
    setups::{documents::saying, documents_folders::write_folder},
    wait::eventually,
};
use std::{fs, path::Path};

pub(super) const FROM_CLUSTER: &str = "[config]\nsource = \"cluster\"\ntrial = [\"node 1s\"]\n";

pub(super) async fn says(
    node: &ProcessNode,
    release: &Release,
    command: &str,
    code: i32,
    parts: &[&str],
) -> String {
    let (ended, said) = node
        .ask(release, &command.split(' ').collect::<Vec<_>>())
        .await;
    assert!(
        ended == code && parts.iter().all(|part| said.contains(part)),
        "shoal {command}: {ended}\n{said}\n{}",
        node.logged()
    );

    said
}

pub(super) async fn until_says(node: &ProcessNode, body: &str) {
    eventually(body, async || {
        is_ready(node.main()).await && get(node.main(), "/a").await.text() == body
    })
    .await;
}

/// A cluster of one node that serves the route `/a` from its file.
pub(super) async fn founder(release: &Release, folder: &Path, number: u8) -> ProcessNode {
    let mut node = ProcessNode::new(folder, number, "a", &saying("a", "file"));
    node.run(release, &["cluster", "init"]).await;
    node.start(release, None).await;
    node
}

pub(super) fn switch_to_cluster(node: &ProcessNode) {
    let file = node.folder().join("shoal.toml");
    fs::write(
        &file,
        fs::read_to_string(&file)
            .expect("its file")
            .replace(&saying("a", "file"), FROM_CLUSTER),
    )
    .expect("a file");
}

#[tokio::test]
async fn a_node_moves_from_its_file_to_documents_which_are_changed_rolled_back_and_restored() {
    let shoal = Release::current();
    let folder = tempfile::tempdir().expect("a folder");
    let mut node = founder(&shoal, folder.path(), 101).await;
    assert!(!node.folder().join("documents.redb").exists());

    get(node.main(), "/a").await;
    fs::write(folder.path().join("main.toml"), saying("b", "1")).expect("a file");
    says(
        &node,
        &shoal,
        "diff main.toml --impact --exit-code",
        1,
        &["compared with the node's files: routes +1 -1", "/a"],
    )
    .await;

    says(
        &node,
        &shoal,
        "apply a/shoal.toml -m first",
        0,
        &[
            "skipped node-local settings",
            "[listen]",
            "no member is serving it yet",
        ],
    )
    .await;

    switch_to_cluster(&node);
    says(&node, &shoal, "reload", 0, &[]).await;
    says(&node, &shoal, "config list", 0, &["main", "first"]).await;

    let second = format!("\u{feff}{}", saying("a", "second").replace('\n', "\r\n"));
    fs::write(folder.path().join("main.toml"), &second).expect("a file");
    says(
        &node,
        &shoal,
        "apply main.toml",
        0,
        &[
            "+respond = { body = \"second\" }",
            "~ route a",
            "inconclusive",
            "is served by a",
        ],
    )
    .await;

    says(&node, &shoal, "apply main.toml", 0, &["no difference"]).await;
    says(&node, &shoal, "config get main", 0, &["second"]).await;
    fs::write(
        folder.path().join("other.toml"),
        "[[route]]\nmatch = \"/x\"\nservice = \"none\"\n",
    )
    .expect("a file");

    says(
        &node,
        &shoal,
        "apply other.toml",
        3,
        &["other.toml:3", "E2001", "nothing was changed"],
    )
    .await;
    says(&node, &shoal, "rollback main", 0, &["is served by a"]).await;
    assert_eq!(get(node.main(), "/a").await.text(), "file");

    let history = says(&node, &shoal, "history main", 0, &["rollback to"]).await;
    let second = history
        .lines()
        .nth(2)
        .and_then(|line| line.split(' ').next())
        .expect("three revisions");
    says(&node, &shoal, &format!("rollback main {second}"), 0, &[]).await;
    says(&node, &shoal, "config conflicts", 0, &["no conflicts"]).await;
    says(&node, &shoal, "config remove none", 1, &["E9060"]).await;

    let [backup, passphrase] =
        ["backup", "passphrase"].map(|name| folder.path().join(name).display().to_string());
    fs::write(&passphrase, "a passphrase that is long enough").expect("a file");
    node.run(
        &shoal,
        &["backup", "--to", &backup, "--passphrase-file", &passphrase],
    )
    .await;

    node.stop().await;
    ["node", "records", "documents"].iter().for_each(|name| {
        fs::remove_file(node.folder().join(format!("{name}.redb"))).expect("its file")
    });
    node.run(
        &shoal,
        &["restore", &backup, "--passphrase-file", &passphrase],
    )
    .await;

    node.start(&shoal, None).await;
    assert_eq!(get(node.main(), "/a").await.text(), "second");
    says(&node, &shoal, "history", 0, &["first", second]).await;
}

#[tokio::test]
async fn a_node_that_keeps_dying_after_a_change_serves_the_one_before_and_takes_a_rollback() {
    let shoal = Release::current();
    let folder = tempfile::tempdir().expect("a folder");
    let mut node = founder(&shoal, folder.path(), 111).await;
    for (body, of_b) in [("good", ""), ("bad", "allow = [\"10.0.0.0/8\"]")] {
        fs::write(
            folder.path().join("a.toml"),
            saying("a", body) + &saying("b", body) + of_b,
        )
        .expect("a file");
        says(&node, &shoal, "apply a.toml", 0, &[]).await;
    }

    switch_to_cluster(&node);
    node.stop().await;
    for served in ["bad", "bad", "bad"] {
        node.start(&shoal, None).await;
        assert_eq!(get(node.main(), "/a").await.text(), served);
        node.kill().await;
    }

    node.start(&shoal, None).await;
    assert_eq!(get(node.main(), "/a").await.text(), "good");

    get(node.main(), "/b").await.refuses(503, "E5308");
    says(
        &node,
        &shoal,
        "members",
        0,
        &["a is still serving its previous configuration: the node exited uncleanly 3 times"],
    )
    .await;

    for command in ["diff a.toml", "apply a.toml"] {
        says(
            &node,
            &shoal,
            command,
            0,
            &[
                "no difference from the version stored in the cluster",
                "a is still serving its previous configuration",
                "shoal rollback",
            ],
        )
        .await;
    }

    says(
        &node,
        &shoal,
        "rollback a --allow-open",
        0,
        &["is served by a"],
    )
    .await;

    assert_eq!(get(node.main(), "/b").await.text(), "good");
    assert!(
        !says(&node, &shoal, "members", 0, &[])
            .await
            .contains("is still serving")
    );
}

#[tokio::test]
async fn members_of_this_release_and_of_the_previous_one_try_and_serve_each_others_changes() {
    let (previous, shoal) = (Release::previous(), Release::current());
    let folder = tempfile::tempdir().expect("a folder");
    let mut nodes = [(141, "a"), (142, "b")]
        .map(|(number, name)| ProcessNode::new(folder.path(), number, name, FROM_CLUSTER));
    nodes[0].run(&previous, &["cluster", "init"]).await;
    nodes[0].launch(&previous, None);
    eventually("the admin API", async || {
        nodes[0].ask(&previous, &["members"]).await.0 == 0
    })
    .await;

    let token = nodes[0].run(&previous, &["cluster", "token"]).await;
    nodes[1].launch(&shoal, Some(&token));
    for node in &nodes {
        eventually("both members", async || {
            node.ask(&shoal, &["members", "-o", "json"])
                .await
                .1
                .matches("\"alive\"")
                .count()
                == 2
        })
        .await;
    }

    for (at, release, body) in [(0, &previous, "old"), (1, &shoal, "new")] {
        fs::write(folder.path().join("a.toml"), saying("a", body)).expect("a file");
        says(&nodes[at], release, "apply a.toml", 0, &["is served by"]).await;
        until_says(&nodes[1 - at], body).await;
    }

    says(&nodes[0], &previous, "rollback a", 0, &[]).await;
    until_says(&nodes[1], "old").await;

    // Each of the two has a route that the other has had, so that neither could be served alone.
    for [first, second] in [["a", "b"], ["b", "a"]] {
        let body = format!("in {first}");
        write_folder(
            folder.path(),
            &[(first, &saying("a", &body)), (second, &saying("b", &body))],
        );
        says(&nodes[1], &shoal, "apply all", 0, &["is served by a, b"]).await;
        until_says(&nodes[0], &body).await;
    }

    write_folder(
        folder.path(),
        &[("a", &saying("a", "by old")), ("b", &saying("b", "by old"))],
    );
    says(&nodes[0], &shoal, "apply all", 0, &["is served by"]).await;
    until_says(&nodes[1], "by old").await;
}

#[tokio::test]
async fn a_secret_that_is_gone_is_named_with_its_document_and_stops_no_other_change() {
    let shoal = Release::current();
    let folder = tempfile::tempdir().expect("a folder");
    let mut node = founder(&shoal, folder.path(), 131).await;
    says(&node, &shoal, "apply a/shoal.toml --name a", 0, &[]).await;

    let file = node.folder().join("shoal.toml");
    let secret = folder.path().join("orders-key");
    let allowed = format!("{FROM_CLUSTER}[[config.allow]]\nfiles = [{secret:?}]\n");
    fs::write(
        &file,
        fs::read_to_string(&file)
            .expect("its file")
            .replace(&saying("a", "file"), &allowed),
    )
    .expect("a file");

    says(&node, &shoal, "reload", 0, &[]).await;
    let orders =
        saying("orders", "1") + &format!("response.set = {{ x-key = {{ file = {secret:?} }} }}\n");
    for (name, text) in [
        ("orders-key", "k"),
        ("orders.toml", &orders),
        ("a.toml", &saying("a", "1")),
    ] {
        fs::write(folder.path().join(name), text).expect("a file");
    }

    says(&node, &shoal, "apply orders.toml --now", 0, &[]).await;
    fs::remove_file(&secret).expect("the secret");
    says(&node, &shoal, "diff a.toml", 0, &["~ route a"]).await;
    says(&node, &shoal, "apply a.toml --now", 0, &["is served by a"]).await;
    says(
        &node,
        &shoal,
        "members",
        0,
        &[
            "a is still serving an earlier version of document `orders`",
            "orders-key",
        ],
    )
    .await;
    says(&node, &shoal, "reload", 0, &[]).await;

    node.stop().await;
    node.start(&shoal, None).await;
    says(
        &node,
        &shoal,
        "members",
        0,
        &[
            "a is responding with 503 for document `orders`",
            "orders-key",
        ],
    )
    .await;

    says(
        &node,
        &shoal,
        "explain GET http://a/orders",
        0,
        &["503 E5308"],
    )
    .await;
    says(&node, &shoal, "config remove orders --now", 0, &[]).await;
    until_says(&node, "1").await;
}

#[tokio::test]
async fn a_pipeline_stops_before_it_breaks_callers_or_overwrites_a_hot_fix() {
    let shoal = Release::current();
    let folder = tempfile::tempdir().expect("a folder");
    let node = founder(&shoal, folder.path(), 114).await;
    let write = |text: String| fs::write(folder.path().join("main.toml"), text).expect("a file");
    write(saying("a", "first"));

    let first = says(
        &node,
        &shoal,
        "apply main.toml --now --expect none -o json",
        0,
        &[],
    )
    .await;
    let first = serde_json::from_str::<serde_json::Value>(&first).expect("JSON")["revision"]
        .as_str()
        .expect("a revision")
        .to_string();

    switch_to_cluster(&node);
    says(&node, &shoal, "reload", 0, &[]).await;
    until_says(&node, "first").await;

    for harmful in [
        saying("b", "second"),
        saying("a", "second") + "allow = [\"10.0.0.0/8\"]\n",
    ] {
        write(harmful);
        says(
            &node,
            &shoal,
            "apply main.toml --now --stop-if-harmful",
            1,
            &["E6031", "GET ", "/a"],
        )
        .await;
    }

    write(saying("a", "hot fix"));
    for _ in 0..2 {
        says(
            &node,
            &shoal,
            &format!("apply main.toml --now --stop-if-harmful --expect {first}"),
            0,
            &[],
        )
        .await;
    }

    write(saying("a", "second"));
    says(
        &node,
        &shoal,
        &format!("apply main.toml --now --expect {first}"),
        1,
        &["E6032", &first],
    )
    .await;
    assert_eq!(get(node.main(), "/a").await.text(), "hot fix");
}

#[tokio::test]
async fn an_exported_folder_gives_another_cluster_the_same_documents() {
    let shoal = Release::current();
    let one = tempfile::tempdir().expect("a folder");
    let other = tempfile::tempdir().expect("a folder");
    let node = founder(&shoal, one.path(), 112).await;
    let second = founder(&shoal, other.path(), 113).await;
    let origin = Origin::saying("200 OK", "shop").await;

    let apply = async |name: &str, text: String| {
        fs::write(one.path().join("next.toml"), text).expect("a file");
        says(
            &node,
            &shoal,
            &format!("apply next.toml --now --name {name}"),
            0,
            &[],
        )
        .await;
    };

    apply(
        "service/shop",
        format!("[service.shop]\nendpoints = [\"{}\"]\n", origin.url()),
    )
    .await;

    apply(
        "main",
        "[defaults]\nallow = [\"127.0.0.0/8\"]\n[[route]]\nmatch = \"/m\"\nservice = \"shop\"\n"
            .into(),
    )
    .await;
    apply(
        "a",
        "[[route]]\nmatch = \"/a\"\nservice = \"shop\"\n".into(),
    )
    .await;

    let exported = one.path().join("all").display().to_string();
    says(
        &node,
        &shoal,
        &format!("config export {exported}"),
        0,
        &["3"],
    )
    .await;

    says(
        &second,
        &shoal,
        &format!("apply {exported} --now"),
        0,
        &[
            "service/shop: services +1",
            "all documents: services +1, routes +2",
        ],
    )
    .await;

    switch_to_cluster(&second);
    says(&second, &shoal, "reload", 0, &[]).await;
    until_says(&second, "shop").await;

    says(
        &node,
        &shoal,
        &format!("apply {exported} --now --expect exported"),
        0,
        &["no difference"],
    )
    .await;

    apply("a", saying("a", "hot fix")).await;
    says(
        &node,
        &shoal,
        &format!("apply {exported} --now --expect exported"),
        1,
        &["E6032", "a was not changed"],
    )
    .await;
}
