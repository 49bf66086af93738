//! An operator learns at any node what happened in the cluster, and in which order.

use shoal_tests::{
    Origin,
    cluster::{Cluster, together},
    peers,
    ports::unused_address,
    setups::events::{told, until_told},
};
use std::sync::Arc;

#[tokio::test]
async fn any_node_tells_what_happened_in_the_cluster_in_order() {
    let address = unused_address();
    let origin = Origin::at(address).await;
    let rest = format!(
        "[service.shop]\nendpoints = [\"http://{address}\"]\n\
         health = {{ path = \"/\", interval = \"200ms\", timeout = \"200ms\" }}\n\
         [[route]]\nmatch = \"/**\"\nservice = \"shop\"\n"
    );

    let cluster = Cluster::new();
    let (_seats, [a, b, c]) = together(cluster.three().map(|seat| seat.with(&rest))).await;
    let endpoint = format!("{address} of shop");

    drop(origin);
    let failed = format!("endpoint unhealthy {endpoint}");
    until_told(&a, &failed, 3).await;
    let _origin = Origin::at(address).await;
    let back = format!("endpoint back {endpoint}");
    until_told(&a, &back, 3).await;

    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("shoal.toml");
    std::fs::write(&path, "[listen.main]\nbind = 80\n").expect("a file");
    let files = lifecycle::reload::ConfigFiles {
        path: path.clone(),
        environment: Arc::default(),
    };

    let (_ask, asked) = tokio::sync::mpsc::channel(1);
    let refused = format!("config not_reloaded {}", path.display());
    tokio::select! {
        () = files.watch(a.running(), asked, |_| {}) => {
            unreachable!("files are watched for as long as the node runs")
        }
        page = until_told(&b, &refused, 1) => {
            let text = page["items"]
                .as_array()
                .and_then(|items| items.iter().find(|item| item["what"] == "not_reloaded"));
            let text = text
                .and_then(|item| item["text"].as_str())
                .expect("it was found");
            assert!(
                text.starts_with("reload failed: ")
                    && text.contains("shoal.toml:")
                    && text.contains("(file change)"),
                "{text}"
            );
        }
    }

    c.kill().await;
    let lost = "member gone c".to_string();
    for node in [&a, &b] {
        let page = until_told(node, &lost, 2).await;
        let told = told(&page);
        let places = [&failed, &back, &refused, &lost]
            .map(|event| told.iter().position(|told| told == event));
        assert!(
            places.iter().all(Option::is_some) && places.is_sorted(),
            "{places:?} in {told:#?}"
        );
        assert_eq!(
            page["silent"][0]["name"], "c",
            "what only it has seen is missing: {page:#}"
        );
    }

    let admin = b.running().admin_address().expect("it has one").to_string();
    let token = b.running().admin_token().reveal().to_string();
    let environment = [("SHOAL_ADMIN", &*admin), ("SHOAL_TOKEN", &*token)];
    let output = peers::shoal(
        &["events", "--kind", "member", "--since", "10m"],
        &environment,
        "",
    )
    .await;

    let [listed, notes] =
        [output.stdout, output.stderr].map(|text| String::from_utf8(text).expect("text"));
    assert!(
        listed.contains("member c is gone") && !listed.contains("unhealthy"),
        "{listed}{notes}"
    );
    assert!(
        notes.contains("no response from c: the member has been unreachable for ")
            && notes.contains("times use the clock of b"),
        "{notes}"
    );
}
