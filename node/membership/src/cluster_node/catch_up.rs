//! Keeps a node from being ready before it has the cluster's replicated records, however it has
//! joined.
//!
//! A node that has never had them waits without a timeout if its configuration needs them: a
//! rollout would otherwise end the last nodes that have them. A node that has them waits a few
//! seconds for recent changes, and so starts during any partition.

use super::{CertificateSource, ClusterNode, MemberEnvironment};
use cluster::{
    WorkQueue, backoff::Backoff, first_sync::FirstSyncStep, lock, log::LogLevel, offload,
    offload_in_order,
};
use config::{ConfigOrigin, GatewayConfig, SeedAddress};
use records::{CatchUpReason, ReplicatedRecords};
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};
use telemetry::problems::{FoundProblems, ProblemKind};
use tokio::time::{sleep, timeout};

/// How long a new node waits for records that its configuration does not need.
const UNNEEDED_MAX: Duration = Duration::from_secs(30);

/// How long a node that has the records waits for recent changes.
const RECENT_MAX: Duration = Duration::from_secs(5);

/// How long all nodes have to be new before the cluster starts without records. A seed may lead to
/// a further node meanwhile.
const ALL_NEW_FOR: Duration = Duration::from_secs(2);

const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The pause between two searches, and what each linked peer adds to it, so that a large cluster
/// gets no more requests than a small one.
const SEARCH_INTERVAL: Duration = Duration::from_millis(250);
const SEARCH_INTERVAL_PER_PEER: Duration = Duration::from_millis(20);
/// Replaces `SEARCH_INTERVAL` in a long wait. A new link still starts a search at once.
const SEARCH_INTERVAL_LATE: Duration = Duration::from_secs(2);

const LOGGED_AFTER: Duration = Duration::from_secs(5);
const STORE_AGAIN_MAX: Duration = Duration::from_secs(5);

/// The most nodes that a message names.
const NAMED_MAX: usize = 2;

#[derive(Default)]
pub(super) struct FirstSync {
    is_pending: AtomicBool,
    /// Whether an operator has told the node to stop waiting.
    is_overridden: AtomicBool,
    /// Whether the node has searched in vain for so long that an operator should know, even if it
    /// does not need the records yet.
    is_overdue: AtomicBool,
    /// What the node waits for.
    pub(super) reason: Mutex<String>,
}

impl FirstSync {
    /// Whether the node has never had the cluster's records.
    pub(super) fn is_pending(&self) -> bool {
        self.is_pending.load(SeqCst)
    }
}

/// Whether a node would answer callers wrongly without the records, such as API keys, ACME
/// certificates and documents.
pub fn needs_records(gateway: &GatewayConfig) -> bool {
    gateway
        .providers
        .iter()
        .any(|provider| provider.uses_records() && !provider.is_only_for_operators())
        || gateway
            .listeners
            .iter()
            .any(|listener| listener.serve_auth || listener.serve_jwks)
        || gateway.acme.is_some()
        || gateway.config.source == ConfigOrigin::Cluster
}

/// Whether a node should meet its peers before it serves. They also pass on the keys of other
/// issuers.
fn needs_peers(gateway: &GatewayConfig) -> bool {
    needs_records(gateway) || !gateway.providers.is_empty()
}

impl ClusterNode {
    /// Decides what the node waits for. Call it before the node serves or writes a record.
    pub async fn begin_catching_up(&self, records: &ReplicatedRecords, gateway: &GatewayConfig) {
        let knows_peers = self.earlier_peers.count() > 0;
        let is_member_elsewhere = knows_peers || !self.has_joined();
        let has_records = self.has_joined() && !records.is_blank() && !self.store.awaits_records();
        if has_records || !is_member_elsewhere && self.is_first_node() {
            if knows_peers && needs_peers(gateway) {
                records.start_catching_up(CatchUpReason::Restarted);
            }
            return self.restore_record_age();
        }

        self.first_sync.is_pending.store(true, SeqCst);
        self.restore_record_age();
        *lock(&self.first_sync.reason) = "the node has not joined its cluster yet".into();

        // A node that has served without the records in its last run has no more reason to wait
        // now.
        let has_waited = knows_peers && self.has_joined() && self.store.awaits_records();
        if is_member_elsewhere && !has_waited || needs_records(gateway) {
            records.start_catching_up(CatchUpReason::Joined);
        }
        let store = self.store.clone();

        // A failed write is repeated with the next one.
        let _ = offload(&*self.world, move || store.set_awaits_records(true)).await;
    }

    /// Makes a starting node wait for the records if its configuration has come to need them since
    /// `begin_catching_up`.
    pub fn reconsider_catching_up(&self, records: &ReplicatedRecords, gateway: &GatewayConfig) {
        if self.first_sync.is_pending() && needs_records(gateway) {
            records.start_catching_up(CatchUpReason::Joined);
        }
    }

    pub(super) fn has_joined(&self) -> bool {
        !matches!(*self.identity.source(), CertificateSource::Token(_))
    }

    /// Whether `shoal cluster init` has created the cluster at this node, or its seeds name no
    /// other node.
    fn is_first_node(&self) -> bool {
        let own = self.peers.me().address;
        let is_own = |seed: &SeedAddress| {
            matches!(
                seed,
                SeedAddress::Host { host, port }
                    if host.parse() == Ok(own.ip()) && *port == own.port()
            )
        };

        let has_created = self.cluster_config.authority.is_none()
            && self.store.region_authority(self.region()).is_some();
        self.store.join_token_number().is_none()
            && (has_created || self.cluster_config.join.iter().all(is_own))
    }

    /// Returns once the node has the records, and its disk says so.
    pub(super) async fn catch_up(&self, environment: &MemberEnvironment) {
        let records = &environment.records;
        if self.first_sync.is_pending() {
            let is_fetched = tokio::select! {
                biased;
                () = self.until_wait_is_waived(environment) => false,
                () = self.until_first_sync(records) => true,
            };
            self.first_sync.is_pending.store(false, SeqCst);

            // Other peers may have changes that the first one lacked.
            if is_fetched && records.catching_up().is_some() && !self.peers.links().is_empty() {
                records.start_catching_up(CatchUpReason::Restarted);
            } else {
                records.finish_catching_up();
            }
        }

        let recent_changes = async {
            while records.catching_up().is_some()
                && (!self.has_records_of_all_peers()
                    || self.awaits_confirmation()
                    || self.awaits_saved_peers())
            {
                sleep(CHECK_INTERVAL).await;
            }
        };

        let finish = async {
            let _ = timeout(RECENT_MAX, recent_changes).await;
            records.finish_catching_up();
        };
        tokio::join!(finish, self.store_completeness(records));
    }

    /// Lets a node that does not need the records serve after a while. It still lacks them, and
    /// says so to new nodes. Returns when an operator overrides the wait.
    async fn until_wait_is_waived(&self, environment: &MemberEnvironment) {
        let records = &environment.records;
        while !self.is_wait_overridden() {
            let has_joined = self.has_joined();
            let needs = if has_joined {
                needs_records
            } else {
                needs_peers
            };

            let is_needed = needs(&environment.snapshot.load().gateway);
            match records.catching_up() {
                Some((_, waited)) if waited >= UNNEEDED_MAX && !is_needed => {
                    records.finish_catching_up()
                }
                // A reload reaches all nodes at once, so it must not make them unready.
                None if is_needed && has_joined => records.set_incomplete(),
                None if !is_needed => records.finish_catching_up(),
                _ => {}
            }

            sleep(SEARCH_INTERVAL).await;
        }
    }

    async fn until_first_sync(&self, records: &Arc<ReplicatedRecords>) {
        let mut links = self.peers.changes();
        let started = self.world.now();
        while !self.has_joined() {
            let is_overdue = self.world.now() >= started + UNNEEDED_MAX;
            self.first_sync.is_overdue.store(is_overdue, SeqCst);
            sleep(CHECK_INTERVAL).await;
        }

        self.first_sync.is_overdue.store(false, SeqCst);
        let begun = self.world.now();
        let mut all_new_since: Option<Instant> = None;
        loop {
            links.borrow_and_update();
            let since = all_new_since.take();
            let reason = match self.search_records().await {
                FirstSyncStep::Fetch(holders) => match self.fetch_from_one(records, &holders).await
                {
                    Ok(()) => return,
                    Err(why) => why,
                },
                FirstSyncStep::Ask(silent) => unanswered(&silent),
                FirstSyncStep::WaitFor(other) => match self.named_nodes() {
                    Err(unreached) => unanswered(&unreached),
                    Ok(_) => {
                        format!(
                            "node {other} is also still joining and has not yet contacted all of \
                             its seed nodes"
                        )
                    }
                },
                FirstSyncStep::StartEmpty => {
                    let now = self.world.now();
                    if now >= *all_new_since.insert(since.unwrap_or(now)) + ALL_NEW_FOR {
                        self.confirm_records();
                        return self.log(
                            LogLevel::Info,
                            "first sync",
                            "no seed node has existing cluster data; starting the cluster with no \
                             clients or API keys",
                        );
                    }

                    "no existing cluster data found on any node; a new cluster will start shortly"
                        .into()
                }
            };

            if records
                .catching_up()
                .is_some_and(|(_, waited)| waited >= LOGGED_AFTER)
            {
                self.log_as(
                    LogLevel::Warn,
                    "first sync",
                    "",
                    &format!(
                        "this node is not ready until it receives the cluster's clients and API \
                         keys: {reason}"
                    ),
                );
            }

            *lock(&self.first_sync.reason) = reason;
            let is_overdue = self.world.now() >= begun + UNNEEDED_MAX;
            self.first_sync.is_overdue.store(is_overdue, SeqCst);
            let pause = if is_overdue {
                SEARCH_INTERVAL_LATE
            } else {
                SEARCH_INTERVAL
            };

            let _ = timeout(
                pause + SEARCH_INTERVAL_PER_PEER * self.peers.links().len() as u32,
                links.changed(),
            )
            .await;
        }
    }

    /// Fetches all records from a random linked one of these nodes, in this region if possible.
    async fn fetch_from_one(
        &self,
        records: &Arc<ReplicatedRecords>,
        holders: &[Arc<str>],
    ) -> Result<(), String> {
        let linked = holders
            .iter()
            .filter_map(|name| self.peers.linked_peer(name));
        let nearest =
            linked.min_by_key(|peer| (peer.region != *self.region(), self.world.random_u64()));
        let name = &nearest
            .ok_or_else(|| {
                format!(
                    "not connected to any of the nodes that have the cluster's data ({})",
                    holders.join(", ")
                )
            })?
            .node;
        *lock(&self.first_sync.reason) = format!("fetching cluster data from {name}");

        let refusal = self
            .fetch_with_age(records, name)
            .await
            .map_err(|why| format!("cannot fetch cluster data from {name}: {why}"))?;

        refusal.map_or(Ok(()), |why| {
            Err(format!(
                "rejected some cluster data from {name}: {why}; run `shoal force-ready` to \
                 continue without the rejected data"
            ))
        })
    }

    /// Notes on the disk that the records there are complete, once they are.
    async fn store_completeness(&self, records: &Arc<ReplicatedRecords>) {
        if !records.is_blank() && !self.store.awaits_records() {
            return;
        }

        let mut delays = Backoff::new(CHECK_INTERVAL, STORE_AGAIN_MAX);
        loop {
            let (records, store) = (records.clone(), self.store.clone());
            let note = move || {
                let is_complete = records.complete_file();
                if is_complete && store.awaits_records() {
                    // A failed write is repeated with the next one.
                    let _ = store.set_awaits_records(false);
                }
                is_complete
            };

            if offload_in_order(&*self.world, WorkQueue::RecordStore, note).await {
                return;
            }
            sleep(delays.next_delay()).await;
        }
    }

    /// Ends the wait for records and documents. Returns `false` if the node has not joined, because
    /// it could check no key at all.
    pub fn override_wait(&self) -> bool {
        self.first_sync
            .is_overridden
            .store(self.has_joined(), SeqCst);
        self.is_wait_overridden()
    }

    /// Whether the node has never had the cluster's records, whether or not it needs them.
    pub fn awaits_first_sync(&self) -> bool {
        self.first_sync.is_pending()
    }

    pub fn is_wait_overridden(&self) -> bool {
        self.first_sync.is_overridden.load(SeqCst)
    }

    pub(super) fn report_missing_records(&self, found: &mut FoundProblems) {
        let is_overdue = self.first_sync.is_pending() && self.first_sync.is_overdue.load(SeqCst);
        if is_overdue
            || self
                .environment()
                .is_some_and(|environment| environment.records.is_incomplete())
        {
            found.add(
                ProblemKind::WaitingForRecords,
                self.node_name(),
                lock(&self.first_sync.reason),
            );
        }
    }
}

fn unanswered(nodes: &[impl std::borrow::Borrow<str>]) -> String {
    let (named, others) = nodes.split_at(nodes.len().min(NAMED_MAX));
    let more = if others.is_empty() {
        String::new()
    } else {
        format!(" and {} more", others.len())
    };

    format!(
        "waiting for {}{more}; if all nodes that had the cluster's data are permanently lost, \
         restore a backup into an empty `state_dir` or run `shoal force-ready`",
        named.join(", ")
    )
}
