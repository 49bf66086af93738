//! Processes rotate their secrets and lock a node out, under load.

use serde_json::Value;
use shoal_tests::{
    ask,
    processes::{ProcessNode, Release, is_ready},
    request,
    wait::{eventually, look_for, until},
};
use std::{fs, net::SocketAddr, sync::Arc, time::Duration};
use tokio::sync::Mutex;

const ROUTES: &str = "[auth.keys]\ntype = 'api_key'\n[limit.many]\nrate = '10000/s'\n\
                      key = 'client'\n\
                      [[route]]\nmatch = '/'\nlimit = 'many'\nrespond = { status = 204 }\n";

async fn shoal(node: &ProcessNode, line: &str) -> (i32, String) {
    node.ask(&Release::current(), &line.split(' ').collect::<Vec<_>>())
        .await
}

async fn says(node: &ProcessNode, line: &str, code: i32, part: &str) {
    let (ended, said) = shoal(node, line).await;
    assert!(
        ended == code && said.contains(part),
        "{line}: {ended}: {said}"
    );
}

async fn until_says(node: &ProcessNode, line: &str, part: &str) {
    let found = look_for(Duration::from_secs(60), async || {
        shoal(node, line).await.1.contains(part).then_some(())
    })
    .await;
    assert!(found.is_some(), "{line}: {}", shoal(node, line).await.1);
}

async fn status_of(key: &str, node: SocketAddr) -> u16 {
    ask(node, request("GET /", &[&format!("x-api-key: {key}")], ""))
        .await
        .status
}

#[tokio::test(flavor = "multi_thread")]
async fn all_secrets_are_rotated_and_a_signer_is_locked_out_without_a_failed_request() {
    let (current, folder) = (Release::current(), tempfile::tempdir().expect("a folder"));
    let [mut a, mut b, mut c, mut copy] = [(201, "a"), (202, "b"), (203, "c"), (204, "copy")]
        .map(|(at, name)| ProcessNode::new(folder.path(), at, name, ROUTES));
    a.run(&current, &["cluster", "init"]).await;
    a.start(&current, None).await;
    b.start(
        &current,
        Some(&a.run(&current, &["cluster", "token"]).await),
    )
    .await;

    c.start(
        &current,
        Some(&a.run(&current, &["cluster", "token", "--signer"]).await),
    )
    .await;
    until_says(&b, "status", "3 nodes").await;

    let make = async |client| {
        a.order(
            "POST /apikeys?wait=cluster",
            &format!(r#"{{"client":"{client}"}}"#),
        )
        .await
        .json()["key"]
            .take()
    };

    let [busy, idle] = [make("busy").await, make("idle").await]
        .map(|key| key.as_str().expect("a key").to_string());
    let (nodes, key) = ([a.main(), b.main()], busy.clone());
    let load = tokio::spawn(async move {
        for node in nodes.into_iter().cycle() {
            assert_eq!(status_of(&key, node).await, 204);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });

    says(&b, "cluster rotate hash", 1, "quotas will be reset").await;
    says(&b, "cluster rotate hash --yes", 0, "rotation complete").await;
    says(&c, "cluster rotate token --yes", 0, "rotation complete").await;
    fs::write(
        folder.path().join("keys.csv"),
        "key,client\na-key-of-another-gateway,old\n",
    )
    .expect("a file");

    says(&a, "keys import keys.csv --source old", 0, "1 new").await;
    says(&a, "cluster rotate pepper --yes", 0, "rotation complete").await;
    says(&a, "keys import keys.csv --source old", 0, "1 unchanged").await;
    assert_eq!(
        a.order("GET /v1/apikeys?client=old", "").await.json()["items"]
            .as_array()
            .map(Vec::len),
        Some(1),
        "it keeps its id"
    );

    let stolen_token = c.run(&current, &["cluster", "token"]).await;
    says(&c, "cluster lock-out c --yes", 1, "another member").await;
    says(&b, "cluster lock-out d --yes", 1, "--no-signer").await;
    says(&b, "cluster lock-out c --yes", 1, "--root-key").await;
    says(
        &b,
        "cluster lock-out c --yes --root-key a/cluster-root.key",
        0,
        "c is locked out on b, a",
    )
    .await;
    says(&a, "cluster lock-out c --yes", 0, "c is locked out on a, b").await;
    eventually("c is not ready", async || !is_ready(c.main()).await).await;

    copy.launch(&current, Some(&stolen_token));
    until("the refusal of the token", || {
        let logged = copy.logged();
        logged.contains("rejected the join request")
            || logged.contains("failed to join the cluster")
    })
    .await;
    copy.kill().await;

    // A restore signs a certificate for the new name with the stolen CA.
    let [backup, passphrase] =
        ["backup", "passphrase"].map(|name| folder.path().join(name).display().to_string());
    fs::write(&passphrase, "seven quiet herons").expect("a file");
    c.run(
        &current,
        &["backup", "--to", &backup, "--passphrase-file", &passphrase],
    )
    .await;

    fs::remove_dir_all(copy.folder()).expect("its state");
    copy = ProcessNode::new(folder.path(), 204, "copy", ROUTES);
    copy.run(
        &current,
        &["restore", &backup, "--passphrase-file", &passphrase],
    )
    .await;

    c.kill().await;
    copy.launch(&current, None);
    until("the refusal of the copy", || {
        copy.logged().contains("our certificate is locked out")
    })
    .await;
    until_says(&a, "status", "all is well: 2 nodes").await;

    says(&b, "cluster rotate pepper --yes", 0, "rotation complete").await;

    load.abort();
    assert!(
        load.await.is_err_and(|ended| ended.is_cancelled()),
        "a request has failed"
    );

    b.stop().await;
    says(&a, "cluster rotate hash --yes", 1, "b did not confirm").await;
    a.kill().await;
    a.start(&current, None).await;
    assert_eq!(
        [
            status_of(&busy, a.main()).await,
            status_of(&idle, a.main()).await
        ],
        [204, 204]
    );
    assert_eq!(status_of("a-key-of-another-gateway", a.main()).await, 204);

    says(
        &a,
        "keys revoke a-key-of-another-gateway --accept-missing",
        0,
        "revoked",
    )
    .await;
    assert_eq!(status_of("a-key-of-another-gateway", a.main()).await, 401);

    says(&a, "cluster rotate token --yes", 1, "b did not confirm").await;
    says(&a, "cluster lock-out c", 7, "not confirmed by b").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_of_this_release_and_of_the_previous_one_follow_each_others_rotations_and_lock_outs()
 {
    let folder = tempfile::tempdir().expect("a folder");
    let [mut new, mut old, mut third] = [(71, "new"), (72, "old"), (73, "third")]
        .map(|(at, name)| ProcessNode::new(folder.path(), at, name, ROUTES));
    let current = Release::current();
    let previous = Release::previous();

    new.run(&current, &["cluster", "init"]).await;
    new.start(&current, None).await;
    old.start(
        &previous,
        Some(&new.run(&current, &["cluster", "token"]).await),
    )
    .await;

    third
        .start(
            &previous,
            Some(&new.run(&current, &["cluster", "token"]).await),
        )
        .await;

    for node in [&new, &old] {
        until_says(node, "status", "3 nodes").await;
    }

    says(&new, "cluster rotate hash --yes", 0, "rotation complete").await;
    says(&old, "cluster rotate token --yes", 0, "rotation complete").await;

    says(
        &new,
        "cluster lock-out third --yes",
        0,
        "third is locked out on new, old",
    )
    .await;
    eventually("third is not ready", async || !is_ready(third.main()).await).await;
}

/// Imports a key for each of these clients.
async fn import(node: &ProcessNode, release: &Release, clients: &[&str]) -> (i32, String) {
    let rows = clients.iter().map(|it| format!("{},{it}\n", key_of(it)));
    let file = node.folder().join("keys.csv");
    fs::write(&file, format!("key,client\n{}", String::from_iter(rows))).expect("a file");

    let file = file.display().to_string();
    node.ask(release, &["keys", "import", &file, "--source", "old"])
        .await
}

fn key_of(client: &str) -> String {
    format!("an-imported-key-of-{client}")
}

async fn ids(node: &ProcessNode) -> Vec<Value> {
    let listed = node.order("GET /v1/apikeys", "").await.json();
    let keys = listed["items"].as_array().expect("a list");
    keys.iter().map(|key| key["id"].clone()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_cluster_rotates_its_pepper_and_keeps_its_keys() {
    let (current, folder) = (Release::current(), tempfile::tempdir().expect("a folder"));
    let mut node = ProcessNode::new(folder.path(), 215, "a", ROUTES);
    let file = node.folder().join("shoal.toml");
    let text = fs::read_to_string(&file).expect("a file");
    let (before, rest) = text.split_once("[cluster]").expect("a cluster");
    let (_, after) = rest.split_once("[listen").expect("a listener");
    fs::write(&file, format!("{before}[listen{after}")).expect("a file");

    node.start(&Release::previous(), None).await;
    assert_eq!(import(&node, &Release::previous(), &["old"]).await.0, 0);
    node.stop().await;
    node.start(&current, None).await;

    let clients = ["old", "new", "revoked"];
    assert_eq!(import(&node, &current, &clients).await.0, 0);
    says(&node, &format!("keys revoke {}", key_of("revoked")), 0, "").await;
    let before = ids(&node).await;

    for _ in 0..2 {
        says(&node, "cluster rotate pepper --yes", 0, "rotation complete").await;
        node.kill().await;
        node.start(&current, None).await;

        assert_eq!(import(&node, &current, &clients).await.0, 0);
        assert_eq!(ids(&node).await, before);
        for (client, status) in clients.into_iter().zip([204, 204, 401]) {
            assert_eq!(status_of(&key_of(client), node.main()).await, status);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_in_the_middle_of_a_rotation_is_upgraded_under_load() {
    let (previous, current) = (Release::previous(), Release::current());
    let folder = tempfile::tempdir().expect("a folder");
    let mut nodes = [(41, "a"), (42, "b"), (43, "c")]
        .map(|(at, name)| ProcessNode::new(folder.path(), at, name, ROUTES));
    nodes[0].run(&previous, &["cluster", "init"]).await;
    nodes[0].start(&previous, None).await;
    for at in [1, 2] {
        let token = nodes[0].run(&previous, &["cluster", "token"]).await;
        nodes[at].start(&previous, Some(&token)).await;
    }
    until_says(&nodes[0], "status", "3 nodes").await;

    let create = async |node: &ProcessNode| {
        let made = node.order("POST /apikeys?wait=cluster", r#"{"client":"own"}"#);
        made.await.json()["key"].as_str().expect("a key").to_owned()
    };
    let revoke = async |node: &ProcessNode, key: &str| {
        says(node, &format!("keys revoke {key}"), 0, "").await;
    };
    let clients = ["busy", "idle", "revoked", "a", "b", "c"];
    assert_eq!(import(&nodes[0], &previous, &clients).await.0, 0);
    let (busy, idle) = (create(&nodes[0]).await, create(&nodes[0]).await);
    revoke(&nodes[0], &key_of("revoked")).await;
    let (_, said) = nodes[0]
        .ask(&previous, &["cluster", "rotate", "pepper", "--yes"])
        .await;
    assert!(said.contains("--drop-credentials"), "{said}");

    let expected = vec![(busy, 204), (key_of("busy"), 204), (key_of("revoked"), 401)];
    let shared = Arc::new(Mutex::new((
        nodes.each_ref().map(|it| Some(it.main())),
        expected,
    )));
    let state = Arc::clone(&shared);
    let load = tokio::spawn(async move {
        loop {
            let state = state.lock().await;
            for node in state.0.iter().flatten() {
                for (key, status) in &state.1 {
                    assert_eq!(status_of(key, *node).await, *status, "{key} at {node}");
                }
            }
            drop(state);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });

    for at in 0..nodes.len() {
        shared.lock().await.0[at] = None;
        nodes[at].stop().await;
        nodes[at].start(&current, None).await;
        shared.lock().await.0[at] = Some(nodes[at].main());
        until_says(&nodes[at], "status", "3 nodes").await;

        // Nodes of the other release have to follow.
        let (made, revoked) = (create(&nodes[at]).await, key_of(nodes[at].name));
        revoke(&nodes[(at + at % 2) % nodes.len()], &revoked).await;
        shared.lock().await.1.extend([(made, 204), (revoked, 401)]);
        if at == 0 {
            let (code, said) = import(&nodes[0], &current, &clients).await;
            assert!(code == 1 && said.contains("earlier release"), "{said}");
        }
    }

    let before = ids(&nodes[0]).await;
    until_says(
        &nodes[1],
        "cluster rotate pepper --yes",
        "rotation complete",
    )
    .await;
    assert_eq!(import(&nodes[2], &current, &clients).await.0, 0);
    load.abort();
    assert!(
        load.await.is_err_and(|ended| ended.is_cancelled()),
        "a wrong response"
    );

    nodes[0].kill().await;
    nodes[0].start(&current, None).await;
    assert_eq!(ids(&nodes[0]).await, before);
    let mut expected = shared.lock().await.1.clone();
    expected.extend([(idle, 204), (key_of("idle"), 204)]);
    for (key, status) in expected {
        assert_eq!(status_of(&key, nodes[0].main()).await, status, "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_uses_a_pepper_that_is_added_right_after_it_has_joined() {
    let (current, folder) = (Release::current(), tempfile::tempdir().expect("a folder"));
    let [mut a, mut b] =
        [(91, "a"), (92, "b")].map(|(at, name)| ProcessNode::new(folder.path(), at, name, ROUTES));
    a.run(&current, &["cluster", "init"]).await;
    a.start(&current, None).await;
    let token = a.run(&current, &["cluster", "token"]).await;
    b.start(&current, Some(&token)).await;

    let file = folder.path().join("pepper.key").display().to_string();
    b.run(&current, &["keyring", "add", "pepper", "--write", &file])
        .await;
    let is_applied = async || {
        b.logged()
            .contains("applied the updated keyring")
            .then_some(())
    };
    let applied = look_for(Duration::from_secs(60), is_applied).await;
    assert!(applied.is_some(), "{}", b.logged());
}
