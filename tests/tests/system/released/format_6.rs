//! Rotations, lock-outs, accounts, the region's Secret and reports of backups, as 0e7c7ca9 has
//! stored and handed them out.
//!
//! The first pepper was replaced and removed. The second was replaced and is still held, so that
//! rotation is unfinished. The keys for hashes and join tokens were replaced too. Before that,
//! eu-2, eu-3 and eu-4 had stopped, and the last two were locked out.

mod backups;
mod credentials;
mod region;

use region::{Region, problems};
use serde_json::{Value, json};
use shoal_tests::{
    Gateway,
    peers::printed,
    released::ReleasedData,
    setups::{
        released_format_3::has_all_of,
        released_format_4::{admin, command_json, list, text},
    },
    wait::eventually,
};

#[tokio::test]
async fn a_state_directory_of_format_6_opens_whole() {
    let region = Region::new().await;
    region.data.copy("state", "eu-1");

    check_all(&region).await;
}

#[tokio::test]
async fn a_backup_of_format_6_is_restored() {
    let region = Region::new().await;
    region.data.copy("backup", "backup");
    region.write_file("eu-1", &region.configuration("eu-1", ""));
    printed(
        &region
            .run_with_passphrase("restore @backup -c @eu-1.toml")
            .await,
    );

    check_all(&region).await;
}

#[tokio::test]
async fn a_node_without_a_state_has_the_lock_outs_of_a_regions_secret_of_format_6() {
    let region = Region::new().await;
    region.data.copy("region.secret", "region.secret");

    let pod = region
        .launch("pod", "authority = { file = 'region.secret' }", None)
        .await;
    check_lock_outs(&region, &pod, "pod", Some("people")).await;
}

#[tokio::test]
async fn an_exported_keyring_of_format_6_has_the_same_keys() {
    let region = Region::new().await;
    region.data.copy("keyring", "keyring");

    assert_has(
        &region.json("keyring list --file @keyring").await,
        &region.expected["keyring"],
    );
}

/// Starts eu-1, and checks what both its state directory and its backup have.
async fn check_all(region: &Region) {
    let node = region.launch("eu-1", "", None).await;
    ReleasedData::add_clients(&node, "people").await;
    region::until_ready(&node).await;

    assert_has(
        &region.keyring_of("eu-1").await,
        &region.expected["keyring"],
    );

    check_records(region, &node).await;
    check_counts(region, &node).await;

    // eu-2 still has the twenty requests that were counted under the old hash key.
    let [returned, _joined] = check_lock_outs(region, &node, "eu-1", None).await;
    for member in [&returned, &node] {
        until_quota(member, "acme", &region.expected["quotas"]["acme"]).await;
    }

    credentials::check_each_kind(region, &node).await;
    credentials::check_handed_out(region, &node).await;
    credentials::check_clients(region, &node).await;
    credentials::check_account(region, &node).await;

    assert_has(
        &command_json(&node, "cluster rotate pepper --yes").await,
        &json!({ "old": [] }),
    );

    credentials::check_each_kind(region, &returned).await;

    assert_eq!(
        problems(&node, "backup_failing").await,
        Vec::<Value>::new(),
        "the daily backup is twenty minutes old"
    );
}

async fn check_records(region: &Region, node: &Gateway) {
    let mut clients = list(&admin(node, "/v1/clients").await["items"]).clone();
    clients.sort_by_key(|client| (client["name"].to_string(), client["state"].to_string()));
    assert_has(&clients.into(), &region.expected["clients"]);

    let audit = admin(node, "/v1/audit?limit=500").await;
    for stored in list(&region.expected["audit"]) {
        assert!(
            list(&audit["items"])
                .iter()
                .any(|entry| has_all_of(entry, stored)),
            "the audit log lacks {stored}"
        );
    }
}

async fn check_counts(region: &Region, node: &Gateway) {
    for client in ["acme", "guests:acme"] {
        until_quota(node, client, &region.expected["quotas"][client]).await;

        let usage = command_json(
            node,
            &format!("usage --month 2025-06 --client {client} --by route"),
        )
        .await;
        assert_has(&usage["items"], &region.expected["usage"][client]);
    }
}

/// Starts the absent members and two new nodes beside `first`, and returns the two that get in:
/// eu-2 and eu-5.
///
/// eu-2, eu-3 and eu-4 stopped together, with certificates of the replaced CA. Only the stored
/// lock-outs tell them apart.
async fn check_lock_outs(
    region: &Region,
    first: &Gateway,
    name: &str,
    without_clients: Option<&str>,
) -> [Gateway; 2] {
    for absent in ["eu-2", "eu-3", "eu-4"] {
        region.data.copy(absent, absent);
    }
    let tokens = &region.expected["join"];

    let locked_out = [
        region.launch("eu-3", "", None).await,
        region.launch("eu-4", "", None).await,
    ];

    let with_ended_token = region
        .launch("eu-6", "", Some(text(&tokens["before"])))
        .await;
    let returned = region.launch("eu-2", "", None).await;
    let joined = region
        .launch("eu-5", "", Some(text(&tokens["after"])))
        .await;

    for node in &locked_out {
        region::until_problem(node, "node_refused", "locked out").await;
    }

    region::until_problem(&with_ended_token, "actor_down", "rejected the join request").await;

    // Unless `first` has brought the corrected document, eu-2 has only its stored one.
    if let Some(provider) = without_clients {
        ReleasedData::add_clients(&returned, provider).await;
    }
    region::until_ready(&returned).await;
    region::until_ready(&joined).await;

    let mut admitted = [name, "eu-2", "eu-5"];
    admitted.sort_unstable();
    eventually("only the admitted members to serve", async || {
        serving(first).await == admitted
    })
    .await;

    eventually("eu-2 to get the rotations", async || {
        has_all_of(
            &region.keyring_of("eu-2").await,
            &region.expected["keyring"],
        )
    })
    .await;

    [returned, joined]
}

/// The sorted names of the members that serve.
async fn serving(node: &Gateway) -> Vec<String> {
    let mut names = Vec::new();
    for member in list(&admin(node, "/v1/members").await["items"]) {
        if member["state"] == "serving" && member["seen"] != "gone" {
            names.push(text(&member["name"]).to_string());
        }
    }

    names.sort();
    names
}

async fn until_quota(node: &Gateway, client: &str, stored: &Value) {
    let line = format!("limits status month {client}");
    eventually(&format!("the quota {stored} of {client}"), async || {
        has_all_of(&command_json(node, &line).await, stored)
    })
    .await;
}

#[track_caller]
fn assert_has(found: &Value, stored: &Value) {
    assert!(
        has_all_of(found, stored),
        "{found} lacks something of {stored}"
    );
}
