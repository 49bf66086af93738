//! Usage statistics: how much each client has used each route, over time and across the cluster.
//!
//! Each node process writes its counts to its own files: one for each day and two for each hour. A
//! file grows only by appending numbered versions, and other members keep copies of it. A report
//! adds up the newest copy of each file, so nothing is counted twice, regardless of how the files
//! were replicated.
//!
//! A request is counted in a table of its worker (`node/telemetry/src/usage_counts.rs`). Every five
//! seconds, these tables become the next version of the node's files. The node offers them to two
//! other members, which fetch what they lack.
//!
//! It reaches other members through `UsagePeers`, which `membership` implements.

mod blocks;
mod caller_page;
mod catalog;
mod copies;
mod copy_plan;
mod file_name;
mod greatest_values;
mod group_sums;
mod history;
mod key_uses;
mod messages;
mod query;
mod recorder;
mod report;
pub mod report_cells;
mod report_json;
mod report_plan;
mod rows;
mod scan;
mod store;
mod task;
#[cfg(test)]
mod tests;

pub use caller_page::CallerPageError;
pub use copy_plan::UsageMember;
pub use history::{HISTORY_FILE, History};
pub use query::{Column, Dimension, QueryParameters, UsageQuery};
pub use report::CallerCalls;
pub use report_json::{time_text, usage_table};

use actors::credentials::api_keys::ApiKeyRegistry;
use api::NoAnswer;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use caller_page::CallerPages;
use catalog::Catalog;
use cluster::{BoxFuture, WorkQueue, World, lock, offload_in_order};
use config::unix_seconds;
use copies::WantedFiles;
use greatest_values::GreatestValues;
use messages::{Question, UsageQuestion};
use prost::Message;
use recorder::Recorder;
use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex},
};
use store::UsageStore;
use telemetry::Telemetry;
use tokio::sync::Notify;

/// The name of the directory for usage files in the `state_dir`.
pub const DIRECTORY: &str = "usage";

/// The other cluster members, with which this node exchanges usage.
pub trait UsagePeers: Send + Sync {
    /// Returns the members that are alive, including this node.
    fn members(&self) -> Vec<UsageMember>;

    /// Returns the nodes to which this one has a cluster connection, each with its generation: the
    /// time at which its process started, in milliseconds. They may not be members yet.
    fn linked(&self) -> BTreeMap<Arc<str>, u64>;

    /// Returns the cluster members that have stopped responding, each with a text that says for how
    /// long.
    fn gone(&self) -> Vec<(Arc<str>, String)>;

    /// Sends an encoded question about usage to a cluster member, which passes it to
    /// `Usage::answer`, and returns the reply.
    fn ask<'a>(
        &'a self,
        member: &'a str,
        question: String,
    ) -> BoxFuture<'a, Result<Bytes, NoAnswer>>;
}

pub struct UsageEnvironment {
    pub world: Arc<dyn World>,
    pub telemetry: Arc<Telemetry>,
    pub keys: Arc<ApiKeyRegistry>,
    /// The other cluster members. `None` without a `[cluster]`.
    pub peers: Option<Arc<dyn UsagePeers>>,
    pub node: Arc<str>,
    /// Returns the current settings, which a reload may change.
    pub settings: Box<dyn Fn() -> UsageSettings + Send + Sync>,
}

pub struct UsageSettings {
    /// The most bytes of usage files to keep.
    pub size_max: u64,
    /// Whether usage statistics are turned on, so that new counts are stored.
    pub is_on: bool,
}

pub struct Usage {
    environment: UsageEnvironment,
    /// When this run of the node began, in seconds since 1970.
    started: u64,
    /// The usage files and their state. The lock is held during disk operations. It is
    /// asynchronous, so work that is cancelled while it waits for the lock, as when a disk hangs,
    /// leaves nothing behind.
    state: Arc<tokio::sync::Mutex<UsageState>>,
    wanted: Mutex<WantedFiles>,
    /// Notified when another member has offered a usage file that this node has to fetch.
    offered: Notify,
    status: Mutex<UsageStatus>,
    caller_pages: CallerPages,
}

struct UsageState {
    store: UsageStore,
    recorder: Recorder,
    key_uses: GreatestValues,
    catalog: Catalog,
}

/// The state of usage storage, for operators and metrics.
#[derive(Clone, Debug, Default, serde::Serialize)]
pub struct UsageStatus {
    pub files: usize,
    pub bytes: u64,
    /// The number of usage files whose replication lags: a member that should keep a copy has not
    /// confirmed the version before the newest.
    pub files_without_copies: usize,
    /// The number of requests that were counted under `(others)`, because the day's usage file had
    /// no room for their client.
    pub counted_together: u64,
    /// Why usage counts cannot be written to the disk.
    #[serde(rename = "trouble")]
    pub last_error: Option<String>,
}

impl Usage {
    pub fn new(environment: UsageEnvironment, state_dir: Option<&Path>) -> Arc<Self> {
        let world = &environment.world;
        let directory = state_dir.map(|directory| directory.join(DIRECTORY));
        let state = UsageState {
            key_uses: GreatestValues::new(
                directory
                    .as_ref()
                    .map(|directory| directory.join(key_uses::KEY_USES_FILE)),
            ),
            catalog: Catalog::new(directory.as_deref()),
            store: UsageStore::new(world.disk(), directory),
            recorder: Recorder::new(&environment.node),
        };
        let state = Arc::new(tokio::sync::Mutex::new(state));

        Arc::new(Self {
            started: unix_seconds(world.wall_time()),
            environment,
            state,
            wanted: Mutex::default(),
            offered: Notify::new(),
            status: Mutex::default(),
            caller_pages: CallerPages::default(),
        })
    }

    pub fn status(&self) -> UsageStatus {
        lock(&self.status).clone()
    }

    /// Answers another member's encoded question about usage. `None` for a question that this
    /// release does not know.
    pub async fn answer(self: &Arc<Self>, question: &str) -> Option<Bytes> {
        let question = UsageQuestion::decode(&*URL_SAFE_NO_PAD.decode(question).ok()?)
            .ok()?
            .question?;
        Some(self.answer_question(question).await.into())
    }

    async fn answer_question(self: &Arc<Self>, question: Question) -> Vec<u8> {
        match question {
            Question::Offer(offer) => self.take_offer(offer).await.encode_to_vec(),
            Question::Fetch(fetch) => self
                .with_state(move |_, state| state.store.piece(&fetch))
                .await
                .encode_to_vec(),
            Question::List(list) => self
                .with_state(move |usage, state| usage.list(state, &list))
                .await
                .encode_to_vec(),
            Question::Scan(scan) => self
                .with_state(move |_, state| scan::scan(&mut state.store, &scan))
                .await
                .encode_to_vec(),
            Question::KeyUses(after) => self
                .with_state(move |usage, state| usage.key_uses_after(state, &after))
                .await
                .encode_to_vec(),
            Question::Catalog(after) => self
                .with_state(move |usage, state| usage.catalog_after(state, &after))
                .await
                .encode_to_vec(),
            Question::Leaving(member) => {
                let _ =
                    tokio::join!(biased; self.fetch_key_uses(&member), self.fetch_catalog(&member));
                Vec::new()
            }
        }
    }

    /// Sends a question about usage to a member, which may be this node, and decodes the reply.
    async fn ask<T: Message + Default>(
        self: &Arc<Self>,
        member: &str,
        question: Question,
    ) -> Result<T, NoAnswer> {
        if *member == *self.environment.node {
            return decoded(self.answer_question(question).await.into());
        }
        self.ask_peer(member, question).await
    }

    async fn ask_peer<T: Message + Default>(
        &self,
        member: &str,
        question: Question,
    ) -> Result<T, NoAnswer> {
        let peers = self
            .environment
            .peers
            .as_ref()
            .ok_or("this node is not part of a cluster")?;
        decoded(
            peers
                .ask(
                    member,
                    URL_SAFE_NO_PAD.encode(
                        UsageQuestion {
                            question: Some(question),
                        }
                        .encode_to_vec(),
                    ),
                )
                .await?,
        )
    }

    /// Runs `work` with the locked usage state on a thread that may block. Loads the files of
    /// earlier runs first, unless that has been done.
    async fn with_state<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self, &mut UsageState) -> T + Send + 'static,
    ) -> T {
        let mut state = self.state.clone().lock_owned().await;
        let usage = self.clone();
        offload_in_order(&*self.environment.world, WorkQueue::Usage, move || {
            if state.store.open() {
                state.key_uses.load(&*usage.environment.world);
                let UsageState { catalog, store, .. } = &mut *state;
                catalog.load(&*usage.environment.world, store, usage.started);
            }
            work(&usage, &mut state)
        })
        .await
    }

    fn members(&self) -> Vec<UsageMember> {
        self.environment
            .peers
            .as_ref()
            .map(|peers| peers.members())
            .unwrap_or_default()
    }

    /// Returns the current time in seconds since 1970.
    pub fn now(&self) -> u64 {
        unix_seconds(self.environment.world.wall_time())
    }
}

fn decoded<T: Message + Default>(answer: Bytes) -> Result<T, NoAnswer> {
    T::decode(answer).map_err(|error| format!("cannot decode the response: {error}").into())
}
