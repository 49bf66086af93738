//! Processes rotate their secrets and lock a node out, under load.

use serde_json::{Value, json};
use shoal_tests::{
    ask,
    processes::{ProcessNode, Release, is_ready},
    request,
    wait::{eventually, look_for, until},
};
use std::{fs, net::SocketAddr, time::Duration};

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
    says(&a, "cluster rotate pepper --yes", 0, "--drop-credentials 3").await;
    says(&a, "keys import keys.csv --source old", 0, "").await;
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

    until_says(&b, "cluster rotate pepper", "depend on the old pepper: 1\n").await;
    says(&b, "cluster rotate pepper --yes", 1, "idle").await;
    says(
        &b,
        "keyring rotate pepper --everywhere -c b/shoal.toml",
        1,
        "idle",
    )
    .await;

    says(
        &b,
        "cluster rotate pepper --yes --drop-credentials 2",
        1,
        "but `--drop-credentials` specifies 2",
    )
    .await;
    says(
        &b,
        "cluster rotate pepper --yes --drop-credentials 1",
        0,
        "rotation complete",
    )
    .await;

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
        [204, 401]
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

#[tokio::test(flavor = "multi_thread")]
async fn after_a_drop_imports_bring_ordinary_keys_back_and_no_key_that_an_operator_has_stopped() {
    let (current, folder) = (Release::current(), tempfile::tempdir().expect("a folder"));
    let mut node = ProcessNode::new(folder.path(), 215, "a", ROUTES);
    node.run(&current, &["cluster", "init"]).await;
    node.start(&current, None).await;

    let key = |client: &str| format!("an-imported-key-of-{client}");
    let import = async |clients: &[&str], flags: &str, code: i32, part: &str| {
        let rows: String = clients
            .iter()
            .map(|client| format!("{},{client}\n", key(client)))
            .collect();
        fs::write(
            folder.path().join("keys.csv"),
            format!("key,client\n{rows}"),
        )
        .expect("a file");

        let line = format!("keys import keys.csv --source old{flags}");
        says(&node, &line, code, part).await;
    };

    let all = ["plain", "revoked", "paused"];
    import(&all, "", 0, "3 new").await;
    let listed = node.order("GET /v1/apikeys?client=plain", "").await.json();
    let old_id = listed["items"][0]["id"].as_str().expect("an id");
    says(&node, &format!("keys revoke {}", key("revoked")), 0, "").await;
    says(&node, "clients change paused --disable", 0, "").await;

    let rotate = "cluster rotate pepper --yes";
    says(&node, rotate, 0, "--drop-credentials 2").await;
    says(&node, &format!("{rotate} --drop-credentials 2"), 0, "").await;

    // The node forgets the pepper some seconds later.
    let preview = "keys import keys.csv --source old --dry-run";
    until_says(&node, preview, "(clients: paused, revoked)").await;

    import(&["plain"], " --force --prune", 0, "does not list").await;
    import(&["plain", "new"], "", 1, "cannot tell the new keys").await;
    import(&["plain", "new"], " --force", 0, "1 new").await;

    let revoke_old = format!("keys revoke {old_id}");
    says(
        &node,
        &revoke_old,
        1,
        "of client `plain`); nothing was changed",
    )
    .await;

    let all = ["plain", "new", "revoked", "paused"];
    import(&all, " --forget-revoked plain", 2, "nothing to forget").await;
    import(&all, " --forget-revoked paused", 1, "(clients: revoked)").await;
    let absent = "(clients: paused, revoked)";
    import(&["other"], " --forget-revoked *", 1, absent).await;
    let disabled = "disabled a new key of client `revoked`";
    import(&all, " --forget-revoked *", 0, disabled).await;
    import(&all, " --forget-revoked revoked", 2, "nothing to forget").await;
    import(&["later"], " --forget-revoked *", 0, "1 new").await;
    let later = key("later");
    for (lifetime, status) in [("0s", 401), ("never", 204)] {
        let change = format!("keys change {later} --expires {lifetime}");
        says(&node, &change, 0, "").await;
        assert_eq!(status_of(&later, node.main()).await, status);
    }

    says(&node, "clients change paused --enable", 0, "").await;
    for (client, status) in [
        ("plain", 204),
        ("later", 204),
        ("revoked", 401),
        ("paused", 401),
    ] {
        let found = status_of(&key(client), node.main()).await;
        assert_eq!(found, status, "{client}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_drop_a_file_needs_the_columns_by_which_earlier_files_have_restricted_keys() {
    let (current, folder) = (Release::current(), tempfile::tempdir().expect("a folder"));
    let mut node = ProcessNode::new(folder.path(), 216, "a", ROUTES);
    node.run(&current, &["cluster", "init"]).await;
    node.start(&current, None).await;

    let write = |content: &str| fs::write(folder.path().join("keys.csv"), content).expect("a file");
    let import = "keys import keys.csv --source old";
    write("key,client,expires\nan-imported-key-of-acme,acme,2999-01-01\n");
    says(&node, import, 0, "1 new").await;

    let rotate = "cluster rotate pepper --yes";
    says(&node, rotate, 0, "--drop-credentials 1").await;
    says(&node, &format!("{rotate} --drop-credentials 1"), 0, "").await;

    write("key,client\nan-imported-key-of-acme,renamed\n");
    says(&node, import, 1, "(clients: acme)").await;

    says(
        &node,
        "keys import keys.csv --source other",
        1,
        "(clients: acme)",
    )
    .await;

    let mut batch = json!({
        "source": "old",
        "keys": [{ "sha256": "ab".repeat(32), "client": "renamed" }],
    });
    let import_by_api = async |batch: &Value| {
        let body = batch.to_string();
        node.order("POST /v1/apikeys/import", &body).await.status
    };
    assert_eq!(import_by_api(&batch).await, 422);
    batch["keys"][0]["expires"] = Value::Null;
    assert_eq!(import_by_api(&batch).await, 200);

    let kong = |ttl: &str| {
        let keys = format!(
            r#"[{{"key": "a-key-with-a-lifetime", "ttl": 600}}, {{"key": "a-permanent-key-of-acme"{ttl}}}]"#
        );
        write(&format!(
            r#"{{"_format_version": "3.0", "consumers": [{{"username": "acme", "keyauth_credentials": {keys}}}]}}"#
        ));
    };
    kong("");
    says(&node, import, 1, "(clients: acme)").await;
    kong(r#", "ttl": null"#);
    says(&node, import, 0, "2 new").await;
    assert_eq!(status_of("a-permanent-key-of-acme", node.main()).await, 204);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_previous_command_fails_to_revoke_a_dropped_key_that_another_client_may_have() {
    let (current, folder) = (Release::current(), tempfile::tempdir().expect("a folder"));
    let mut node = ProcessNode::new(folder.path(), 217, "a", ROUTES);
    node.run(&current, &["cluster", "init"]).await;
    node.start(&current, None).await;

    let import = async |client: &str| {
        let content = format!("key,client\nan-imported-key-of-acme,{client}\n");
        fs::write(folder.path().join("keys.csv"), content).expect("a file");
        says(&node, "keys import keys.csv --source old", 0, "1 new").await;
    };
    import("acme").await;
    let listed = node.order("GET /v1/apikeys?client=acme", "").await.json();
    let old_id = listed["items"][0]["id"].as_str().expect("an id");

    let rotate = "cluster rotate pepper --yes";
    says(&node, rotate, 0, "--drop-credentials 1").await;
    says(&node, &format!("{rotate} --drop-credentials 1"), 0, "").await;
    import("renamed").await;

    for release in [Release::previous(), current] {
        let (code, said) = node.ask(&release, &["keys", "revoke", old_id]).await;
        assert!(code == 1 && said.contains("of client `renamed`"), "{said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_the_others_have_seen_leave_imports_a_new_key_only_by_override_and_it_stays_revoked()
 {
    let (current, folder) = (Release::current(), tempfile::tempdir().expect("a folder"));
    let [mut a, mut b] = [(251, "a"), (252, "b")]
        .map(|(at, name)| ProcessNode::new(folder.path(), at, name, ROUTES));
    a.run(&current, &["cluster", "init"]).await;
    a.start(&current, None).await;
    let token = a.run(&current, &["cluster", "token"]).await;
    b.start(&current, Some(&token)).await;
    until_says(&b, "status", "2 nodes").await;

    let key = "an-imported-key-of-acme";
    let content = format!("key,client\n{key},acme\n");
    fs::write(folder.path().join("keys.csv"), content).expect("a file");
    let import = "keys import keys.csv --source old";

    b.stop().await;
    let rotate = "cluster rotate pepper --yes --accept-missing";
    says(&a, rotate, 0, "activated pepper").await;
    says(&a, import, 0, "1 new").await;
    a.stop().await;

    b.start(&current, None).await;
    says(&b, import, 1, "member `a` is unreachable").await;

    says(&b, &format!("{import} --accept-missing"), 0, "1 new").await;
    a.start(&current, None).await;
    let shown = json!({ "key": key }).to_string();
    eventually("the key has two ids", async || {
        a.order("POST /v1/apikeys/verify", &shown).await.json()["other_ids"].is_array()
    })
    .await;

    until_says(&a, "status", "2 nodes").await;
    says(
        &a,
        &format!("keys revoke {key}"),
        0,
        "another id of this key",
    )
    .await;
    says(&a, "cluster rotate pepper --yes", 0, "rotation complete").await;
    let listed = a.order("GET /v1/apikeys?client=acme", "").await.json();
    let states = [0, 1].map(|at| &listed["items"][at]["state"]);
    assert_eq!(states, ["revoked"; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn during_a_rotation_an_import_of_new_keys_is_refused_while_a_member_is_unreachable() {
    let (current, folder) = (Release::current(), tempfile::tempdir().expect("a folder"));
    let [mut a, mut b] =
        [(41, "a"), (42, "b")].map(|(at, name)| ProcessNode::new(folder.path(), at, name, ROUTES));
    a.run(&current, &["cluster", "init"]).await;
    a.start(&current, None).await;
    let token = a.run(&current, &["cluster", "token"]).await;
    b.start(&current, Some(&token)).await;
    until_says(&a, "status", "2 nodes").await;

    let write = |client: &str| {
        let content = format!("key,client\nan-imported-key-of-{client},{client}\n");
        fs::write(folder.path().join("keys.csv"), content).expect("a file");
    };
    let import = "keys import keys.csv --source old";
    write("acme");
    says(&a, import, 0, "1 new").await;
    says(&a, "cluster rotate pepper --yes", 0, "--drop-credentials 1").await;

    b.kill().await;
    write("bolt");
    let refusal = "member `b` is unreachable";
    until_says(&a, &format!("{import} --dry-run"), refusal).await;
    says(&a, import, 1, refusal).await;

    a.stop().await;
    a.start(&current, None).await;
    says(&a, import, 1, refusal).await;
    says(&a, &format!("{import} --accept-missing"), 0, "1 new").await;

    write("acme");
    says(&a, import, 0, "1 re-hashed").await;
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
