//! The nodes of format 6, with stand-ins for their issuer and their endpoints.

use node::StartOptions;
use serde_json::{Value, json};
use shoal_tests::{
    Gateway, Origin,
    gateway::TOKEN,
    peers::{printed, shoal},
    ports::unused_address,
    processes::is_ready,
    released::ReleasedData,
    setups::released_format_4::{admin, list, text},
    tokens::SigningKey,
    wait::{PATIENCE, eventually, look_for},
};
use std::{collections::BTreeMap, fs, net::SocketAddr, process::Output, time::Duration};

/// Twenty minutes after it was written, in seconds since 1970.
pub(super) const DAY: u64 = 1_749_637_200;

/// Cookies and accounts are bound to the addresses of the issuer and the endpoints.
const ISSUER: &str = "http://127.0.0.1:27899";
const ISSUER_PORT: u16 = 27899;
pub(super) const ENDPOINT_PORTS: [u16; 3] = [27890, 27891, 27892];

pub(super) struct Region {
    pub(super) data: ReleasedData,
    pub(super) expected: Value,
    /// Each answers with its port in the stored document.
    pub(super) endpoints: Vec<Origin>,
    /// The cluster address of each node. All join at that of eu-1, which `pod` has in its place.
    addresses: BTreeMap<&'static str, SocketAddr>,
    issuer_key: SigningKey,
    _issuer: Origin,
}

impl Region {
    pub(super) async fn new() -> Self {
        let issuer_key = SigningKey::new("2");
        let issuer = issuer(issuer_key.published(json!({}))).await;
        let mut data = ReleasedData::for_format(6).with_stand_in(ISSUER_PORT, issuer.address);

        let mut endpoints = Vec::new();
        for (port, body) in ENDPOINT_PORTS.into_iter().zip(["27890", "27891", "27892"]) {
            let endpoint = Origin::saying("200 OK", body).await;
            data = data.with_stand_in(port, endpoint.address);
            endpoints.push(endpoint);
        }

        let mut addresses = BTreeMap::new();
        for name in ["eu-1", "eu-2", "eu-3", "eu-4", "eu-5", "eu-6"] {
            let address = unused_address();
            data = data.with_stand_in(address.port(), address);
            addresses.insert(name, address);
        }

        addresses.insert("pod", addresses["eu-1"]);

        data.copy("passphrase", "passphrase");
        let expected = serde_json::from_str(&data.text("expected.json")).expect("JSON");
        Self {
            data,
            expected,
            endpoints,
            addresses,
            issuer_key,
            _issuer: issuer,
        }
    }

    /// The file of a member whose `state_dir` has its name. `cluster_keys` are further keys of
    /// `[cluster]`.
    pub(super) fn configuration(&self, name: &str, cluster_keys: &str) -> String {
        let own = self.addresses[name];
        let first = self.addresses["eu-1"];
        let state_dir = self.data.path(name);
        let routes = self.data.text("routes.toml");

        format!(
            "[node]\nname = '{name}'\nregion = 'eu'\nstate_dir = {state_dir:?}\nupload_dir = '.'\n\
             upload_space = '1MiB'\n\
             [cluster]\nname = 'released'\nbind = '{own}'\njoin = ['{first}']\n{cluster_keys}\n\
             [listen.main]\nbind = '127.0.0.1:0'\nserve = ['health', 'auth']\n\
             [admin]\nbind = '127.0.0.1:0'\ntoken = {{ env = 'TOKEN' }}\n{routes}"
        )
    }

    /// Writes `NAME.toml`, for the commands that read a node's state.
    pub(super) fn write_file(&self, name: &str, configuration: &str) {
        fs::write(self.data.path(&format!("{name}.toml")), configuration).expect("a file");
    }

    /// Starts a member, and does not wait until it is ready.
    pub(super) async fn launch(
        &self,
        name: &str,
        cluster_keys: &str,
        join_token: Option<&str>,
    ) -> Gateway {
        let configuration = self.configuration(name, cluster_keys);
        self.write_file(name, &configuration);

        let token = join_token.map(config::Secret::new);
        let options = StartOptions {
            token,
            extra_answer_time: Duration::from_secs(7),
            ..StartOptions::default()
        };
        self.data.launch(&configuration, DAY, options).await
    }

    /// Runs `shoal`. In `line`, `@NAME` stands for a file in the nodes' folder.
    async fn run(&self, line: &str) -> Output {
        let mut arguments = Vec::new();
        for word in line.split(' ') {
            match word.strip_prefix('@') {
                Some(name) => arguments.push(self.data.path(name).display().to_string()),
                None => arguments.push(word.to_string()),
            }
        }

        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        shoal(&arguments, &[("TOKEN", TOKEN)], "").await
    }

    pub(super) async fn run_with_passphrase(&self, line: &str) -> Output {
        self.run(&format!("{line} --passphrase-file @passphrase"))
            .await
    }

    pub(super) async fn json(&self, line: &str) -> Value {
        let output = self.run(&format!("{line} -o json")).await;
        serde_json::from_str(&printed(&output)).expect("JSON")
    }

    pub(super) async fn keyring_of(&self, name: &str) -> Value {
        self.json(&format!("keyring list -c @{name}.toml")).await
    }

    /// An `Authorization` field with a new token of the issuer.
    pub(super) fn token_of(&self, subject: &str) -> String {
        let claims =
            json!({ "iss": ISSUER, "aud": "shop", "sub": subject, "iat": DAY, "exp": DAY + 7200 });
        format!("authorization: Bearer {}", self.issuer_key.sign(&claims))
    }
}

pub(super) async fn until_ready(node: &Gateway) {
    eventually("the node to be ready", async || is_ready(node.main()).await).await;
}

/// The problems of one kind that the node reports.
pub(super) async fn problems(node: &Gateway, kind: &str) -> Vec<Value> {
    let all = admin(node, "/v1/problems").await;
    list(&all["items"])
        .iter()
        .filter(|problem| problem["kind"] == kind)
        .cloned()
        .collect()
}

/// Waits until the node reports a problem of this kind with `part` in its cause.
pub(super) async fn until_problem(node: &Gateway, kind: &str, part: &str) {
    let found = look_for(PATIENCE, async || {
        problems(node, kind)
            .await
            .into_iter()
            .find(|problem| text(&problem["cause"]).contains(part))
    })
    .await;
    assert!(
        found.is_some(),
        "no {kind} with `{part}` in {}",
        admin(node, "/v1/problems").await
    );
}

/// An issuer that publishes `key`, and for which each opaque token is active and is the name of its
/// client.
async fn issuer(key: Value) -> Origin {
    Origin::start(move |exchange| {
        let key = key.clone();
        Box::pin(async move {
            let form = String::from_utf8(exchange.body().await?).expect("text");
            let answer = match &*exchange.request.target {
                "/keys" => json!({ "keys": [key] }),
                "/token" => json!({
                    "token_type": "Bearer",
                    "access_token": "exchanged",
                    "expires_in": 300,
                }),
                "/introspection" => {
                    let client = form
                        .split('&')
                        .find_map(|field| field.strip_prefix("token="));
                    json!({
                        "active": true,
                        "token_type": "Bearer",
                        "aud": "shop",
                        "client_id": client,
                    })
                }
                _ => json!({
                    "issuer": ISSUER,
                    "jwks_uri": format!("{ISSUER}/keys"),
                    "authorization_endpoint": format!("{ISSUER}/authorization"),
                    "token_endpoint": format!("{ISSUER}/token"),
                    "introspection_endpoint": format!("{ISSUER}/introspection"),
                }),
            };

            exchange
                .answer(
                    "200 OK",
                    "content-type: application/json\r\n",
                    answer.to_string(),
                )
                .await
        })
    })
    .await
}
