//! One store of format 7, and its nodes.

use super::document::Services;
use node::StartOptions;
use serde_json::Value;
use shoal_tests::{
    Gateway,
    gateway::TOKEN,
    peers::{printed, shoal},
    ports::unused_address,
    processes::is_ready,
    released::ReleasedData,
    setups::released_format_4::{admin, list},
    wait::eventually,
};
use std::{collections::BTreeMap, fs, net::SocketAddr, time::Duration};

/// Twenty minutes after it was written, in seconds since 1970.
pub(super) const DAY: u64 = 1_749_637_200;
pub(super) const WEEK: u64 = 7 * 24 * 60 * 60;

const LISTENER_AND_ADMIN: &str = "[listen.main]\nbind = '127.0.0.1:0'\nserve = ['health', 'auth']\n\
                                  [admin]\nbind = '127.0.0.1:0'\ntoken.env = 'TOKEN'\n";

pub(super) struct Store {
    pub(super) name: &'static str,
    pub(super) data: ReleasedData,
    pub(super) expected: Value,
    pub(super) services: Services,
    /// The cluster address of each node.
    addresses: BTreeMap<&'static str, SocketAddr>,
}

impl Store {
    pub(super) async fn new(name: &'static str) -> Self {
        let services = Services::start().await;
        let mut data = services.stand_in(ReleasedData::for_format(7));

        let mut addresses = BTreeMap::new();
        for node in ["eu-1", "eu-2", "us-1"] {
            let address = unused_address();
            data = data.with_stand_in(address.port(), address);
            addresses.insert(node, address);
        }

        for file in ["document", "secrets", "passphrase"] {
            data.copy(file, file);
        }

        let expected = data.text(&format!("{name}/expected.json"));
        Self {
            name,
            data,
            expected: serde_json::from_str(&expected).expect("JSON"),
            services,
            addresses,
        }
    }

    /// Where a file of this name lies in the nodes' folder.
    pub(super) fn path(&self, name: &str) -> String {
        self.data.path(name).display().to_string()
    }

    pub(super) fn copy_state(&self, node: &str) {
        self.data.copy(&format!("{}/{node}", self.name), node);
    }

    /// Restores the backup as the state of eu-1.
    pub(super) async fn restore(&self, configuration: &str) {
        self.data
            .copy(&format!("{}/eu-1.backup", self.name), "backup");
        fs::write(self.data.path("eu-1.toml"), configuration).expect("a file");

        let [backup, file, passphrase] =
            ["backup", "eu-1.toml", "passphrase"].map(|name| self.path(name));
        let arguments = [
            "restore",
            &backup,
            "-c",
            &file,
            "--passphrase-file",
            &passphrase,
        ];
        printed(&shoal(&arguments, &[("TOKEN", TOKEN)], "").await);
    }

    fn node_and_cluster(&self, node: &str, secret: &str) -> String {
        let (own, first) = (self.addresses[node], self.addresses["eu-1"]);
        format!(
            "[node]\nname = '{node}'\nstate_dir = '{node}'\n\
             [cluster]\nname = 'released'\nbind = '{own}'\njoin = ['{first}']\n\
             authority.file = 'secrets/{secret}.secret'\n"
        )
    }

    /// The file of a node that serves the stored document.
    pub(super) fn member(&self, node: &str, secret: &str) -> String {
        format!(
            "{}{LISTENER_AND_ADMIN}\
             [listen.tcp]\nbind = '127.0.0.1:0'\n[listen.names]\nbind = '127.0.0.1:0'\n\
             [config]\nsource = 'cluster'\ntrial = []\n\
             [[config.allow]]\nenv = ['BILLING']\nidentities = 'clients'\n",
            self.node_and_cluster(node, secret)
        )
    }

    /// The file of the only node of a store that has no document.
    pub(super) fn with_routes(&self) -> String {
        let node = match self.name {
            "alone" => "[node]\nname = 'alone'\nstate_dir = 'alone'\n".into(),
            _ => self.node_and_cluster("eu-1", "eu"),
        };
        format!("include = ['document/keys.toml']\n{node}{LISTENER_AND_ADMIN}")
    }

    /// Starts a node with its clock at `seconds` since 1970, and does not wait until it is ready.
    pub(super) async fn launch(&self, configuration: &str, seconds: u64) -> Gateway {
        let options = StartOptions {
            extra_answer_time: Duration::from_secs(7),
            ..StartOptions::default()
        };
        self.data.launch(configuration, seconds, options).await
    }

    /// Starts eu-1 and us-1, those in `with_state` from their stored state, and waits until they
    /// have met and serve the document, which lacks `clients`.
    pub(super) async fn start_regions(&self, with_state: &[&str]) -> [Gateway; 2] {
        for node in with_state {
            self.copy_state(node);
        }

        let eu = self.launch(&self.member("eu-1", "eu"), DAY).await;
        let us = self.launch(&self.member("us-1", "us"), DAY).await;
        for node in [&eu, &us] {
            eventually("both regions to meet", async || {
                let members = admin(node, "/v1/members").await;
                let is_serving = |it: &&Value| it["seen"] == "alive" && it["state"] == "serving";
                list(&members["items"]).iter().filter(is_serving).count() == 2
            })
            .await;
        }

        ReleasedData::add_clients(&eu, "people").await;
        for node in [&eu, &us] {
            until_ready(node).await;
        }

        [eu, us]
    }
}

pub(super) async fn until_ready(node: &Gateway) {
    eventually("the node to be ready", async || is_ready(node.main()).await).await;
}
