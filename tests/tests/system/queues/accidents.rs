//! What operators and disks do to queues loses no message, or says so.

use shoal_tests::{
    Origin,
    processes::{ProcessNode, Release},
    setups::{
        queues::{post_to, scripted},
        queues_accidents::targets,
    },
    wait::{eventually, eventually_some, until},
};
use std::{collections::BTreeSet, fs};
use tempfile::TempDir;

/// What a command for the admin API prints, once it has all these parts.
async fn until_says(
    node: &ProcessNode,
    shoal: &Release,
    command: &str,
    parts: &[&str],
) -> (i32, String) {
    let has_all = |(_, said): &(i32, String)| parts.iter().all(|part| said.contains(part));
    eventually_some(command, async || {
        Some(
            node.ask(shoal, &command.split(' ').collect::<Vec<_>>())
                .await,
        )
        .filter(has_all)
    })
    .await
}

/// Three nodes, each with two messages in a paused queue.
async fn three_with_a_backlog(
    shoal: &Release,
    folder: &TempDir,
    first: u8,
    origin: &Origin,
) -> [ProcessNode; 3] {
    let rest = format!(
        "[service.up]\nendpoints = ['{}']\n[queue.q]\ndeliver.service = 'up'\n[[route]]\n\
         match = '/**'\nenqueue = 'q'",
        origin.url()
    );
    let mut nodes = [(0, "a"), (1, "b"), (2, "c")]
        .map(|(number, name)| ProcessNode::new(folder.path(), first + number, name, &rest));
    nodes[0].run(shoal, &["cluster", "init"]).await;
    nodes[0].start(shoal, None).await;

    for at in 1..3 {
        let token = nodes[0].run(shoal, &["cluster", "token"]).await;
        nodes[at].start(shoal, Some(&token)).await;
    }

    until_says(
        &nodes[0],
        shoal,
        "queues pause q",
        &["on a", "on b", "on c"],
    )
    .await;

    for (node, number) in nodes.iter().cycle().zip(0..6) {
        assert_eq!(
            post_to(node.main(), &format!("/{number}"), &[], "")
                .await
                .status,
            202
        );
    }

    nodes
}

#[tokio::test]
async fn what_a_node_leaves_behind_is_named_and_shown_until_it_is_given_up() {
    let (shoal, origin, folder) = (
        Release::current(),
        scripted().await,
        tempfile::tempdir().expect("a folder"),
    );
    let [a, b, mut c] = three_with_a_backlog(&shoal, &folder, 161, &origin).await;
    let (_, said) = b.ask(&shoal, &["drain", "--wait"]).await;
    assert!(
        said.lines()
            .last()
            .is_some_and(|line| line.contains("2 waiting messages and 0 dead letters in queue q")),
        "{said}"
    );

    until_says(
        &a,
        &shoal,
        "queues",
        &["b      stranded", "q is paused and holds messages"],
    )
    .await;

    eventually("c has told its backlog", async || {
        a.run(&shoal, &["config", "dump"])
            .await
            .matches("\"backlog\"")
            .count()
            == 3
    })
    .await;

    c.kill().await;
    until_says(
        &a,
        &shoal,
        "force-leave c",
        &["c last reported 2 waiting messages"],
    )
    .await;
    assert!(
        a.order("GET /metrics", "")
            .await
            .text()
            .contains("shoal_queue_stranded_messages{queue=\"q\"} 4")
    );

    until_says(
        &a,
        &shoal,
        "queues forget q --node c",
        &["forgotten 2 on c"],
    )
    .await;

    assert_eq!(
        a.order("GET /v1/queues", "").await.json()["stranded"]
            .as_array()
            .map(Vec::len),
        Some(1)
    );
}

#[tokio::test]
async fn after_the_loss_of_all_disks_backups_bring_back_usage_and_messages_and_the_bill_says_what_it_lacks()
 {
    let (shoal, origin, folder) = (
        Release::current(),
        scripted().await,
        tempfile::tempdir().expect("a folder"),
    );
    let mut nodes = three_with_a_backlog(&shoal, &folder, 171, &origin).await;
    let bill = "usage --since 2d --by none --strict -o csv";
    let path = |name: &str| folder.path().join(name).display().to_string();
    let (code, before) = until_says(&nodes[0], &shoal, bill, &["\n6,"]).await;
    assert_eq!(code, 0, "{before}");

    fs::write(path("passphrase"), "a passphrase that is long enough").expect("a file");
    for node in &nodes {
        node.run(
            &shoal,
            &[
                "backup",
                "--queues",
                "--to",
                &path(&format!("{}.backup", node.name)),
                "--passphrase-file",
                &path("passphrase"),
            ],
        )
        .await;
    }

    post_to(nodes[1].main(), "/later", &[], "").await;
    for node in &mut nodes {
        node.kill().await;
    }

    for node in &mut nodes {
        let file = fs::read(node.folder().join("shoal.toml")).expect("its file");
        fs::remove_dir_all(node.folder())
            .and_then(|()| fs::create_dir(node.folder()))
            .expect("an empty disk");
        fs::write(node.folder().join("shoal.toml"), file).expect("a file");

        let said = node
            .run(
                &shoal,
                &[
                    "restore",
                    &path(&format!("{}.backup", node.name)),
                    "--passphrase-file",
                    &path("passphrase"),
                ],
            )
            .await;
        assert!(
            said.lines().any(|line| line.starts_with("included:")
                && line.contains("usage")
                && line.contains("disk queues")),
            "{said}"
        );

        node.launch(&shoal, None);
    }

    assert_eq!(
        until_says(
            &nodes[0],
            &shoal,
            bill,
            &[&before, "was restored from a backup"]
        )
        .await
        .0,
        1
    );

    until_says(
        &nodes[0],
        &shoal,
        "queues resume q",
        &["on a", "on b", "on c"],
    )
    .await;

    until("all are delivered", || origin.count() == 6).await;
    assert_eq!(
        BTreeSet::from_iter(targets(&origin).chars()),
        BTreeSet::from_iter("012345".chars())
    );
}

#[tokio::test]
async fn a_key_that_the_release_before_has_stored_still_counts() {
    let (before, shoal, folder) = (
        Release::previous(),
        Release::current(),
        tempfile::tempdir().expect("a folder"),
    );
    let rest = "[auth.keys]\ntype = 'api_key'\n[service.up]\nendpoints = ['http://127.0.0.1:1']\n\
                [queue.q]\ndeliver.service = 'up'\n\
                [[route]]\nmatch = 'shop.test/**'\nenqueue = 'q'";
    let mut node = ProcessNode::new(folder.path(), 181, "a", rest);
    node.run(&before, &["cluster", "init"]).await;
    node.start(&before, None).await;

    let key = node
        .order("POST /v1/apikeys", r#"{"client": "acme"}"#)
        .await
        .json()["key"]
        .take();

    let address = node.main();
    let caller = format!("x-api-key: {}", key.as_str().expect("a key"));
    let send = async |body| post_to(address, "/a", &[&caller, "idempotency-key: 1"], body).await;
    let first = send("tea").await.json();
    node.kill().await;
    node.start(&shoal, None).await;

    let again = send("tea").await;
    assert_eq!(
        (again.json(), again.fields.get("idempotent-replayed")),
        (first, Some("true"))
    );

    send("coffee").await.refuses(422, "E4220");
}
