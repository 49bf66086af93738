//! Credentials around rotations of the pepper, tunnels, lookups, secrets of regions and copies of
//! revocation lists, as b5f0cd8f has stored them.
//!
//! | store | state |
//! |---|---|
//! | `cluster` | two regions after a rotation of the pepper, with `document/` and a queue |
//! | `apart` | the same nodes, before they met after the rotation |
//! | `removed` | the first pepper is gone: keys were moved, lost, imported by force, or forgotten |
//! | `by-hand` | rotated by `shoal keyring`, so that keys have new ids or are set aside |
//! | `alone` | no cluster; half of the keys are so old that only notes of withdrawn ones remain |
//! | `lists` | copies of a revocation list that is newer than `tls/list.crl` |
//! | `broker` | dead letters of a queue in RabbitMQ |

mod credentials;
mod document;
mod store;

use shoal_tests::{
    peers::{printed, run},
    released::ReleasedData,
    setups::released_format_4::{admin, list, text},
    wait::eventually,
};
use store::{DAY, Store, WEEK, until_ready};

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_of_format_7_opens_whole() {
    let mut store = Store::new("cluster").await;
    let [eu, us] = store.start_regions(&["eu-1", "us-1"]).await;

    store.check_usage(&eu).await;
    store.check_document(&us).await;
    store.check_keys(&eu).await;
    store.check_queue(&eu).await;
    store.until_credentials_hold(&us).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_format_7_is_restored() {
    let mut store = Store::new("cluster").await;
    store.restore(&store.member("eu-1", "eu")).await;
    let [eu, us] = store.start_regions(&[]).await;

    store.check_usage(&eu).await;
    store.check_document(&us).await;
    store.check_keys(&eu).await;
    store.check_queue(&eu).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_before_any_use_changes_no_credential_of_format_7() {
    let mut store = Store::new("cluster").await;
    let [_eu, us] = store.start_regions(&["eu-1", "us-1"]).await;

    store.import_again(&us).await;
    store.check_credentials(&us).await;
    store.check_quotas(&us).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn regions_of_format_7_that_were_apart_in_a_rotation_agree_on_all_credentials() {
    let mut store = Store::new("apart").await;
    let [eu, us] = store.start_regions(&["eu-1", "us-1"]).await;

    // No key is used before each side has the changes of the other.
    for (at, other, client) in [(&eu, &us, "from-eu"), (&us, &eu, "from-us")] {
        ReleasedData::command(at, &format!("clients create {client}"), &[0, 7]).await;
        eventually(client, async || {
            admin(other, &format!("/v1/clients/{client}")).await["name"] == client
        })
        .await;
    }

    store.until_credentials_hold(&us).await;
    store.import_again(&eu).await;
    store.until_credentials_hold(&eu).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_nodes_join_with_the_first_and_with_the_exported_secret_of_format_7() {
    let store = Store::new("cluster").await;
    let [_eu, us] = store.start_regions(&["eu-1"]).await;
    store
        .data
        .copy("cluster/exported.secret", "secrets/exported.secret");
    let new = store.launch(&store.member("eu-2", "exported"), DAY).await;
    until_ready(&new).await;

    for node in [&us, &new] {
        store.until_credentials_hold(node).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn withdrawn_keys_of_format_7_stay_so_after_their_pepper_is_gone() {
    for (name, is_restored) in [("removed", false), ("removed", true), ("by-hand", false)] {
        let mut store = Store::new(name).await;
        if is_restored {
            store.restore(&store.with_routes()).await;
        } else {
            store.copy_state("eu-1");
        }

        let node = store.launch(&store.with_routes(), DAY).await;
        until_ready(&node).await;
        store.check_usage(&node).await;
        store.check_keys(&node).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standalone_node_of_format_7_opens_whole() {
    let mut store = Store::new("alone").await;
    store.copy_state("alone");
    let node = store.launch(&store.with_routes(), DAY).await;
    until_ready(&node).await;

    store.check_usage(&node).await;
    store.check_keys(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_of_format_7_expire_in_time_in_spite_of_an_import() {
    for (name, state) in [("alone", "alone"), ("by-hand", "eu-1")] {
        let mut store = Store::new(name).await;
        store.copy_state(state);
        store.expect_a_week_later();
        let node = store.launch(&store.with_routes(), DAY + WEEK).await;
        until_ready(&node).await;

        store.import_again(&node).await;
        store.check_credentials(&node).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_stays_revoked_by_the_copy_of_a_list_of_format_7() {
    let store = Store::new("lists").await;
    store.copy_state("lists");
    store.data.copy("lists/tls", "tls");

    let tls = "tls = { cert = 'tls/server.pem', key = 'tls/server.pem', client_ca = 'tls/ca.pem', \
               client_crl = 'tls/list.crl' }";
    let configuration = format!(
        "[node]\nname = 'lists'\nstate_dir = 'lists'\n\
         [listen.main]\nbind = '127.0.0.1:0'\n{tls}\n\
         [admin]\nbind = '127.0.0.1:0'\ntoken.env = 'TOKEN'\n{tls}\n\
         [[route]]\nmatch = '/**'\nrespond.status = 200\n"
    );
    let node = store.launch(&configuration, DAY).await;

    for address in [node.main(), node.admin()] {
        for (certificate, is_served) in [("valid", true), ("revoked", false)] {
            let file = |name: &str| store.path(&format!("tls/{name}.pem"));
            let port = address.port();
            let output = run(
                "curl",
                &[
                    "--fail",
                    "--cacert",
                    &file("ca"),
                    "--cert",
                    &file(certificate),
                    "--oauth2-bearer",
                    shoal_tests::gateway::TOKEN,
                    "--resolve",
                    &format!("localhost:{port}:127.0.0.1"),
                    &format!("https://localhost:{port}/v1/routes"),
                ],
            )
            .await;

            if is_served {
                printed(&output);
            }
            assert_eq!(output.status.success(), is_served, "{certificate}");
        }
    }
}

/// No broker runs.
#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_of_format_7_from_a_broker_are_listed() {
    let store = Store::new("broker").await;
    store.copy_state("broker");
    let configuration = "[node]\nname = 'broker'\nstate_dir = 'broker'\n\
         [admin]\nbind = '127.0.0.1:0'\ntoken.env = 'TOKEN'\n\
         [service.billing]\nendpoints = ['http://127.0.0.1:27906']\n\
         [queue.orders]\ntype = 'amqp'\nurl = 'amqp://127.0.0.1:27907/queues/orders'\n\
         user = 'guest'\npassword.env = 'TOKEN'\ndeliver.service = 'billing'\n\
         [[route]]\nmatch = 'POST /orders/*'\nenqueue = 'orders'\n";
    let node = store.launch(configuration, DAY).await;

    eventually("exactly the dead letters", async || {
        let dead = ReleasedData::command(&node, "queues dead orders -o json", &[0, 1, 7]).await;
        list(&store.expected["messages"])
            .iter()
            .all(|message| dead.contains(text(&message["id"])) == (message["state"] == "dead"))
    })
    .await;
}
