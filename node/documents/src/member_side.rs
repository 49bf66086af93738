//! What a member does for the node that coordinates a configuration change: it predicts the
//! change's effect on recent requests, checks that it can load the change, or serves it as a
//! canary.

use crate::{
    Documents,
    jobs::{CALL_WAIT, JobResult},
    serving::{HeldNote, Unprepared},
    transfer::{BLOBS_PAGE, Fetch, blobs_page},
    trial_endpoints::endpoints_to_try,
    trial_watch::TrialWatch,
    verdict::{QUEUE_PREFIX, SERVICE_PREFIX},
};
use actors::service::endpoint_list::LocatedEndpoint;
use bytes::Bytes;
use cache::outcome::CacheResult;
use cluster::{
    BoxFuture,
    documents::{BlobId, Change, ChangeRecord, Contents, CrashGuard, Head},
    hybrid_clock::Hlc,
    transfer_pace::TransferPace,
};
use config::{Endpoint, GatewayConfig, ServiceConfig};
use futures_util::StreamExt;
use live::{answer_counts::answer_counts, endpoint_watch::WaitingEndpoint, snapshot::Snapshot};
use membership::member_api::DocumentApi;
use outbound::upstream::{ConnectTarget, ConnectionPurpose};
use real_world::address_guard::ConnectingPart;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};
use telemetry::{
    answer_counts::{AnswerCounts, add_growth},
    metrics::CACHE_REQUESTS,
};

pub(super) const CALL_PAGE: &str = "call";

/// The lease of the canary trial of a configuration change: the trial ends by itself if the node
/// that runs it is silent for this long.
pub(super) const LEASE: Duration = Duration::from_secs(5);

/// The lease of a canary trial while the member loads the change, which may take longer than
/// [`LEASE`].
const LOADING_LEASE: Duration = LEASE.saturating_mul(12);

/// The most configuration documents in canary trials that a member names in its status.
const TRIALS_NAMED: usize = 100;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const CONNECTS_AT_ONCE: usize = 64;

/// A call to a member from the node that coordinates a configuration change. Each reply is a
/// `Result` of JSON or an error message.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Call {
    Status,
    /// Starts a job at the member, such as loading a proposed configuration. The reply is
    /// `{"done": …}`, or `{"transferring": …}` while the job is running.
    Start {
        job: u64,
        task: Task,
        revision: BlobId,
        from: Arc<str>,
    },
    Continue {
        job: u64,
    },
    /// Asks for the member's response counters ([`Observation`]), and renews the lease of a canary
    /// trial if one is named.
    Observe {
        trial: Option<BlobId>,
    },
    Renew {
        trial: BlobId,
    },
    EndTrial {
        trial: BlobId,
    },
    /// Waits a moment until the member has processed a stored configuration change. The reply is an
    /// [`Uptake`].
    Await {
        change: ChangeRecord,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Task {
    /// Predict what the change would do with recent requests.
    Impact,
    /// Serve the change as a canary.
    Trial,
    /// Check that the change can be loaded, without serving it.
    Prepare,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct MemberStatus {
    /// Whether the member serves the cluster's configuration documents, and not its local files.
    pub(super) follows: bool,
    pub(super) revision: String,
    /// Why the member still serves its whole previous configuration, or else why it cannot serve
    /// the first configuration document in `held`.
    pub(super) hold: Option<String>,
    /// The configuration documents that the member cannot serve as they are stored. Empty while it
    /// keeps its whole previous configuration.
    pub(super) held: Vec<HeldNote>,
    /// Whether the member should serve the cluster's configuration documents but has no
    /// configuration, not even an earlier one.
    pub(super) serves_nothing: bool,
    /// Why the member's last access to its disk has failed.
    pub(super) disk: Option<String>,
    /// The names of the proposed configuration changes that the member is trying on live traffic.
    pub(super) trials: Vec<String>,
    /// The number of configuration changes whose contents the member has yet to fetch.
    pub(super) fetching: usize,
    pub(super) is_ready: bool,
    pub(super) connections: usize,
    /// Always true. A member of 0.6.0 reads it, and would otherwise misread this member's
    /// predictions of a change's effect.
    pub(super) knows_sets: bool,
}

/// The counters of a member at one moment. A canary trial is judged by how they grow.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Observation {
    /// The member's counts of responses, by route, queue or service.
    pub(super) answers: AnswerCounts,
    /// The part of `answers` that was counted during earlier canary trials. It has only the routes
    /// that had errors then.
    pub(super) in_trials: AnswerCounts,
    pub(super) panics: u64,
    /// The number of responses, by route, for which the cache has asked no endpoint.
    pub(super) hits: BTreeMap<String, u64>,
    /// The routes that the configuration change on trial affects. Only a member that serves the
    /// change fills this and the following fields; see [`TrialWatch`].
    pub(super) changed_routes: BTreeSet<String>,
    pub(super) waiting: Vec<WaitingEndpoint>,
    pub(super) earlier_failures: BTreeMap<String, u64>,
    pub(super) unproven_endpoint: Option<String>,
}

/// Whether a cluster member serves a stored configuration change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Uptake {
    NotYet,
    /// The member serves the configuration change, or a later one that has followed from it.
    Serves,
    /// The member serves its local files, and not the cluster's documents.
    ServesFiles,
    /// The member has the change, and does not serve it for this reason.
    Holds(HoldReason),
}

/// Why a member does not serve a change that it has. On the wire it is a text.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum HoldReason {
    /// The change has lost a conflict with another one. Earlier releases send and compare this
    /// text, so it cannot change.
    #[serde(rename = "another change has replaced it")]
    Overtaken,
    #[serde(untagged)]
    Other(String),
}

impl DocumentApi for Documents {
    fn handle(self: Arc<Self>, page: String, query: String) -> BoxFuture<'static, Option<Bytes>> {
        Box::pin(async move {
            let (page, reply_max) = TransferPace::read_path(&page)?;
            match page {
                BLOBS_PAGE => blobs_page(&self.library, &query, reply_max),
                CALL_PAGE => {
                    let call = serde_json::from_str(&query).ok()?;
                    let reply = self.answer(call).await;
                    serde_json::to_vec(&reply).ok().map(Bytes::from)
                }
                _ => None,
            }
        })
    }
}

impl Documents {
    pub(super) async fn answer(self: &Arc<Self>, call: Call) -> JobResult {
        match call {
            Call::Status => Ok(json!(self.member_status())),
            Call::Start {
                job,
                task,
                revision,
                from,
            } => {
                let work = self.clone().perform_task(task, revision, from);
                self.jobs.start(job, self.world.now(), work)?;
                self.job_reply(job).await
            }
            Call::Continue { job } => self.job_reply(job).await,
            Call::Observe { trial } => {
                if let Some(trial) = trial {
                    self.renew_trial(trial)?;
                }
                let observation =
                    self.offload(move |documents| json!(documents.observation(trial)));
                Ok(observation.await)
            }
            Call::Renew { trial } => self.renew_trial(trial).map(|()| Value::Null),
            Call::EndTrial { trial } => self.end_trial_as_job(trial).await,
            Call::Await { change } => Ok(json!(self.await_uptake(change).await)),
        }
    }

    /// Ends a canary trial in a job, which goes on if the rollback takes longer than one call.
    async fn end_trial_as_job(self: &Arc<Self>, trial: BlobId) -> JobResult {
        let documents = self.clone();
        let job = self.world.random_u64();
        self.jobs.start(job, self.world.now(), async move {
            Ok(json!(documents.end_trial(trial).await))
        })?;
        self.job_reply(job).await
    }

    async fn job_reply(&self, job: u64) -> JobResult {
        match self.jobs.result(job, self.world.now()).await {
            Some(result) => result.map(|done| json!({ "done": done })),
            None => Ok(json!({ "transferring": self.is_transferring() })),
        }
    }

    pub(super) fn member_status(&self) -> MemberStatus {
        let fetching = self.pending_changes().len();
        let state = self.serving.state();
        let (hold, held) = match &state.hold {
            Some(hold) => (Some(hold.why.clone()), Vec::new()),
            None => {
                let held = HeldNote::all(&self.gateway());
                (held.first().map(|first| first.why.clone()), held)
            }
        };

        let trials = state
            .trials
            .values()
            .flat_map(|(change, _)| change.heads())
            .take(TRIALS_NAMED)
            .map(|head| format!("{} {}", head.revision.document, head.id.short()))
            .collect();

        MemberStatus {
            follows: self.is_source(),
            revision: self.gateway().revision.to_string(),
            hold,
            held,
            serves_nothing: self.is_source() && state.served.is_none(),
            disk: self.library.last_error().map(|fault| fault.to_string()),
            trials,
            fetching,
            is_ready: self.node.status.is_ready(),
            connections: self.node.connections.total(),
            knows_sets: true,
        }
    }

    /// Waits up to `CALL_WAIT` until this node has processed a stored change, and returns whether
    /// it serves the change.
    async fn await_uptake(self: &Arc<Self>, change: ChangeRecord) -> Uptake {
        let mut attempts = self.serving.attempts.subscribe();
        let processed = attempts.wait_for(|()| self.uptake(&change) != Uptake::NotYet);
        let _ = tokio::time::timeout(CALL_WAIT, processed).await;

        self.uptake_beside_own_changes(change).await
    }

    fn uptake(&self, change: &ChangeRecord) -> Uptake {
        let state = self.serving.state();
        if !state.seen.as_ref().is_some_and(|seen| seen.knows(change)) {
            return Uptake::NotYet;
        }
        if !self.is_source() {
            return Uptake::ServesFiles;
        }
        if let Some(hold) = &state.hold {
            return Uptake::Holds(HoldReason::Other(hold.why.clone()));
        }

        match self.gateway().held.documents.get(&change.document) {
            Some(held) => Uptake::Holds(HoldReason::Other(held.why.clone())),
            None => Uptake::Serves,
        }
    }

    /// Returns whether this node serves a configuration change. First waits for any change that
    /// this node is making to the same document, which may have passed its checks before this one
    /// arrived.
    async fn uptake_beside_own_changes(self: &Arc<Self>, change: ChangeRecord) -> Uptake {
        let is_changing = crate::lock(&self.changing).contains_key(&change.document);
        if is_changing {
            // A change holds this lock while it is being stored.
            let is_still_storing = tokio::time::timeout(CALL_WAIT / 2, self.commit_turn.lock())
                .await
                .is_err();
            if is_still_storing {
                return Uptake::NotYet;
            }
        }

        let uptake = self.uptake(&change);
        if uptake != Uptake::Serves {
            return uptake;
        }

        let conflict = self
            .offload(move |documents| documents.conflict_of(&change.document, change.revision))
            .await;
        match conflict {
            Some(_) => Uptake::Holds(HoldReason::Overtaken),
            None => Uptake::Serves,
        }
    }

    fn observation(&self, trial: Option<BlobId>) -> Observation {
        let panics = self.panic_count();
        let snapshot = self.node.snapshot.load_full();

        // A failed request is counted at its endpoint first, and then at its route. The routes are
        // read first here, so that the endpoints' counts include all failures of the routes.
        let mut observation = Observation {
            answers: answer_counts(&snapshot, &self.node.telemetry),
            panics,
            hits: self.cache_hits_by_route(),
            ..Observation::default()
        };
        observation.in_trials = self.serving.state().answers_in_trials.clone();

        let watch = trial.and_then(|trial| self.serving.state().watches.get(&trial).cloned());
        self.add_queue_answers(&mut observation.answers, watch.as_deref());
        add_service_answers(&mut observation.answers, &snapshot, watch.as_deref());

        if let Some(watch) = watch {
            observation.changed_routes = watch.changed_routes();
            observation.waiting = watch.waiting(&snapshot);
            observation.unproven_endpoint = watch.unproven_endpoint(&snapshot);
            observation.earlier_failures = watch.earlier_failures(&snapshot, &observation.answers);
        }

        observation
    }

    /// Counts the panics of background tasks and of connections.
    fn panic_count(&self) -> u64 {
        let mut of_tasks = 0;
        if let Some(supervision) = self.node.supervision.upgrade() {
            for (_, reason, count) in supervision.tree().restarts() {
                if reason == "panicked" {
                    of_tasks += count;
                }
            }
        }

        of_tasks + self.node.connections.panics()
    }

    /// Counts the requests that the cache has answered without asking an endpoint.
    fn cache_hits_by_route(&self) -> BTreeMap<String, u64> {
        let hit_results = [
            CacheResult::Hit,
            CacheResult::Collapsed,
            CacheResult::Region,
        ]
        .map(CacheResult::as_str);

        let mut hits = BTreeMap::new();
        for (labels, count) in self.node.telemetry.metrics.counts(&CACHE_REQUESTS) {
            let route_label: &str = &labels[0];
            let result: &str = &labels[1];
            if hit_results.contains(&result) {
                // What follows a colon is not part of the route's id.
                let route = route_label.split(':').next().unwrap_or_default();
                *hits.entry(route.to_string()).or_default() += count;
            }
        }

        hits
    }

    /// Adds the deliveries of the queues that a trial changes, or of all queues without a trial.
    fn add_queue_answers(&self, answers: &mut AnswerCounts, watch: Option<&TrialWatch>) {
        for queue in self.node.queues.all() {
            if watch.is_none_or(|watch| watch.changes_queue(&queue.name)) {
                let id = format!("{QUEUE_PREFIX}{}", queue.name);
                answers.insert(id, queue.status().answers);
            }
        }
    }

    /// Fetches a proposed change from the member `from`, and does `task` with it.
    async fn perform_task(
        self: Arc<Self>,
        task: Task,
        revision: BlobId,
        from: Arc<str>,
    ) -> JobResult {
        let change = self.fetch_proposed_change(revision, &from).await?;

        // A draft includes the current documents. A node that has crashed with those must not load
        // them at another node's request; it retries them on its own schedule.
        let has_crashed = self.serving.is_held_after_crashes();
        match task {
            Task::Prepare => {
                if self.is_source() && !has_crashed {
                    self.prepare(&change).await?;
                }
                Ok(Value::Null)
            }
            Task::Impact if has_crashed => Ok(Value::Null),
            Task::Impact => self.without_crash_guard(self.predict_impact(&change)).await,
            Task::Trial => self.without_crash_guard(self.begin_trial(change)).await,
        }
    }

    async fn fetch_proposed_change(
        self: &Arc<Self>,
        revision: BlobId,
        from: &str,
    ) -> Result<Change, String> {
        self.wait_until_known(from).await;
        self.fetch_revisions(&[revision], Fetch::WithList, from)
            .await?;

        let change = self
            .offload(move |documents| documents.library.change(revision))
            .await
            .ok_or("the member cannot read the change")?;
        if Hlc::from_bits(change.lead().revision.stamp).is_ahead(self.world.wall_time()) {
            return Err(format!(
                "the member's clock is more than a day behind the change's timestamp; correct the \
                 clock on the member or on {from}"
            ));
        }

        Ok(change)
    }

    /// Runs `work` on a draft with the crash guard suspended, because a crash with a draft says
    /// nothing about the configuration that is served. The guard stays suspended while a trial is
    /// running.
    async fn without_crash_guard(
        self: &Arc<Self>,
        work: impl Future<Output = JobResult>,
    ) -> JobResult {
        self.update_crash_guard(CrashGuard::suspend).await;
        let result = work.await;
        if self.serving.state().trials.is_empty() {
            self.update_crash_guard(CrashGuard::resume).await;
        }

        result
    }

    /// Assembles the configuration that this node would serve with a proposed change, on top of the
    /// configuration documents against which the change was validated. Documents that the change
    /// does not touch may be held back if the node cannot serve them.
    async fn draft_gateway(
        self: &Arc<Self>,
        change: &Change,
        unprepared: &Unprepared,
    ) -> Result<Arc<GatewayConfig>, String> {
        let draft = change.lead().clone();
        let now = self.world.now();
        let contents = self
            .offload(move |documents| documents.contents_with_draft(&draft, now))
            .await
            .ok_or("the member cannot read the document list for this change")?;
        let changed = change.documents();

        self.assemble_served(&contents, unprepared, changed.clone())
            .await
            .map_err(|unusable| match unusable.other_document(&changed) {
                Some(other) => format!(
                    "the member cannot serve document `{other}`, which is not part of this change: \
                     {}",
                    unusable.summary()
                ),
                None => unusable.summary(),
            })
    }

    fn contents_with_draft(&self, draft: &Head, now: Instant) -> Option<Contents> {
        self.library.touch(draft.id, now);
        let mut list = self.library.list(draft.revision.list)?;
        list.serve(draft);

        let current = self.composer.current(now);
        Some(list.contents_after(&current.merged.list, &current.contents))
    }

    /// Predicts a change's effect on recent requests. If the node is holding back documents that it
    /// cannot serve, it also prepares the configuration as for serving, because only that finds all
    /// such documents.
    async fn predict_impact(self: &Arc<Self>, change: &Change) -> JobResult {
        let host = self.host()?;
        let gateway = if self.gateway().held.is_empty() {
            self.draft_gateway(change, &Unprepared::default()).await?
        } else {
            self.prepare(change).await?
        };

        let report = host.impact(gateway).await?;
        Ok(json!(report))
    }

    /// Checks that this node can serve a proposed change, and returns the configuration that it
    /// would serve. A document outside the change that cannot be prepared is held back.
    async fn prepare(self: &Arc<Self>, change: &Change) -> Result<Arc<GatewayConfig>, String> {
        let changed = change.documents();
        let mut unprepared = Unprepared::default();
        loop {
            let gateway = self.draft_gateway(change, &unprepared).await?;
            self.check_queue_owners(&gateway, &changed).await?;

            // A canary serves this very configuration already, so it has prepared it.
            if Arc::ptr_eq(&gateway, &self.gateway()) {
                return Ok(gateway);
            }

            let Err(error) = self.host()?.prepare(gateway.clone()).await else {
                return Ok(gateway);
            };
            let may_retry = unprepared.record(&error, &changed);
            if !may_retry {
                return Err(error.to_string());
            }
        }
    }

    /// Starts serving a configuration change as a canary. Returns the response counters
    /// ([`Observation`]) from before, or `{"refused": …}` for an endpoint that accepts no
    /// connection.
    async fn begin_trial(self: &Arc<Self>, change: Change) -> JobResult {
        let id = change.lead().id;
        let draft = self.prepare(&change).await?;
        if let Some(why) = self.first_dead_endpoint(draft.clone()).await {
            return Ok(json!({ "refused": why }));
        }

        // The trial is judged against the state from before the switch.
        let (watch, before) = self
            .offload(move |documents| {
                let served = documents.node.snapshot.load_full();
                let watch = TrialWatch::begin(&served, &draft, &documents.node.outbound.upstreams);
                (watch, documents.observation(None))
            })
            .await;

        self.serve_on_trial(change).await;
        self.watch_trial(id, watch, &before);

        // The first renewal shortens the lease to `LEASE`, and fails if the switch has not worked.
        if let Err(why) = self.renew_trial(id) {
            self.end_trial(id).await;
            return Err(why);
        }

        Ok(json!(before))
    }

    /// Adds a change to those on trial, and switches the served configuration to include it.
    async fn serve_on_trial(self: &Arc<Self>, change: Change) {
        let id = change.lead().id;
        let expires = self.world.now() + LOADING_LEASE;
        self.serving.state().trials.insert(id, (change, expires));
        self.refresh().await;
    }

    /// Starts watching a trial, right after the switch to its change. `before` has the counters
    /// from before the switch.
    fn watch_trial(&self, trial: BlobId, mut watch: TrialWatch, before: &Observation) {
        watch.endpoints.switched();
        self.serving.state().watches.insert(trial, Arc::new(watch));
        self.serving
            .state()
            .answers_before_trial
            .get_or_insert_with(|| before.answers.clone());

        // The task that refreshes the configuration has to learn when the new lease expires.
        self.serving.work_available.notify_one();
    }

    /// Adds the responses given during canary trials to `answers_in_trials`. Call it when the node
    /// serves no proposed configuration change.
    pub(super) fn note_answers_of_trials(&self) {
        let Some(before) = self.serving.state().answers_before_trial.take() else {
            return;
        };

        let now = self.observation(None).answers;
        let in_trials = &mut self.serving.state().answers_in_trials;
        add_growth(in_trials, &before, &now);
        in_trials.retain(|route, answers| answers.has_errors() && now.contains_key(route));
    }

    /// Stops serving a configuration change that was being tried. Returns whether there was such a
    /// trial.
    async fn end_trial(self: &Arc<Self>, trial: BlobId) -> bool {
        let ended = self.serving.state().trials.remove(&trial).is_some();
        self.refresh().await;
        ended
    }

    /// Extends the lease of a canary trial. Fails if the trial has ended, or if this node does not
    /// serve all documents of its change.
    fn renew_trial(&self, trial: BlobId) -> Result<(), String> {
        let now = self.world.now();
        let mut state = self.serving.state();
        let (change, until) = state
            .trials
            .get_mut(&trial)
            .ok_or("the member restarted, or lost contact with this node for 5 seconds")?;
        *until = now + LEASE;

        let change = change.clone();
        let is_served = state
            .served
            .as_ref()
            .is_some_and(|served| served.has_contents_of(&change));
        if !is_served {
            return Err(match &state.hold {
                Some(hold) => hold.why.clone(),
                None => "another change was applied in the meantime".into(),
            });
        }
        drop(state);

        for (document, held) in &self.gateway().held.documents {
            if change.get(document).is_some() {
                return Err(held.why.clone());
            }
        }

        self.library.touch(trial, now);
        Ok(())
    }

    /// Connects to the endpoints that a proposed configuration newly uses, and describes the first
    /// group of endpoints in which none accepts a connection.
    async fn first_dead_endpoint(self: &Arc<Self>, draft: Arc<GatewayConfig>) -> Option<String> {
        let next = draft.clone();
        let groups = self
            .offload(move |documents| endpoints_to_try(&documents.gateway(), &next))
            .await;
        let tries = groups.into_iter().map(|(service, endpoints)| {
            self.clone()
                .try_endpoints(draft.clone(), service, endpoints)
        });

        let mut results =
            futures_util::stream::iter(tries.collect::<Vec<_>>()).buffered(CONNECTS_AT_ONCE);
        while let Some(result) = results.next().await {
            if result.is_some() {
                return result;
            }
        }

        None
    }

    /// Describes the last failure if none of these endpoints accepts a connection.
    async fn try_endpoints(
        self: Arc<Self>,
        draft: Arc<GatewayConfig>,
        service: Arc<ServiceConfig>,
        endpoints: Vec<Endpoint>,
    ) -> Option<String> {
        let mut failure = None;
        let name_servers = self
            .node
            .outbound
            .upstreams
            .name_servers
            .for_draft(&draft, ConnectingPart::Service(service.name.clone()));

        for endpoint in endpoints {
            // Only the connection is tested, without a TLS handshake.
            let located = LocatedEndpoint::from_configuration(Endpoint {
                tls: false,
                ..endpoint
            });
            let target = ConnectTarget::new(&located, service.protocol, name_servers.clone());
            let dialing = target.dial(
                &*self.world,
                None,
                ConnectionPurpose::Requests,
                CONNECT_TIMEOUT,
            );
            let Err(error) = dialing.await else {
                return None;
            };

            failure = Some(format!(
                "cannot connect to endpoint {} of service `{}`: {error}",
                located.endpoint.authority(),
                service.name
            ));
        }

        failure
    }
}

/// Adds the responses of services that have a fallback. A fallback hides their failures from the
/// counts of the routes. In a trial, only the services of the changed routes are added.
fn add_service_answers(
    answers: &mut AnswerCounts,
    snapshot: &Snapshot,
    watch: Option<&TrialWatch>,
) {
    for live in snapshot.services.iter() {
        let name = &live.service.name;
        if watch.is_some_and(|watch| !watch.concerns(name)) {
            continue;
        }

        let of_service = live.outcomes.before_fallback();
        if of_service.total > 0 {
            answers.insert(format!("{SERVICE_PREFIX}{name}"), of_service);
        }
    }
}
