//! What a member does for the node that coordinates a configuration change: it predicts the
//! change's effect on recent requests, checks that it can load the change, or serves it as a
//! canary.

use super::{
    Documents,
    jobs::{CALL_WAIT, JobResult},
    serving::{HeldNote, Hold, Unprepared},
    transfer::{BLOBS_PAGE, blobs_page},
    trial_endpoints::endpoints_to_try,
    trial_watch::TrialWatch,
    verdict::{QUEUE_PREFIX, SERVICE_PREFIX},
};
use actors::service::endpoint_list::LocatedEndpoint;
use bytes::Bytes;
use cluster::{
    BoxFuture,
    documents::{BlobId, Change, ChangeRecord, CrashGuard},
    hybrid_clock::Hlc,
    transfer_pace::TransferPace,
};
use config::{Endpoint, GatewayConfig, ServiceConfig};
use data_plane::{
    cache::outcome::CacheResult,
    live::{answer_counts::answer_counts, endpoint_watch::WaitingEndpoint},
    membership::member_api::DocumentApi,
    outbound::upstream::{ConnectTarget, ConnectionPurpose},
    telemetry::{
        answer_counts::{AnswerCounts, add_growth},
        metrics::CACHE_REQUESTS,
    },
    world::address_guard::ConnectingPart,
};
use futures_util::StreamExt;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

pub(super) const CALL_PAGE: &str = "call";

/// The lease of the canary trial of a configuration change: the trial ends by itself if the node
/// that runs it is silent for this long.
pub(super) const LEASE: Duration = Duration::from_secs(5);

/// The reason that a member gives for not serving a configuration change that has lost a conflict
/// with another one. Members of earlier releases send and compare this text, so it cannot change.
pub(super) const OVERTAKEN: &str = "another change has replaced it";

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
    Impact,
    Trial,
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
    pub(super) disk: Option<String>,
    /// The names of the proposed configuration changes that the member is trying on live traffic.
    pub(super) trials: Vec<String>,
    /// The number of configuration changes whose contents the member has yet to fetch.
    pub(super) fetching: usize,
    pub(super) is_ready: bool,
    pub(super) connections: usize,
    /// Whether the member runs 0.4.0 or later. Earlier releases do not say which response statuses
    /// are certain when they predict a configuration change's effect, and bans caused by their
    /// canary trials remain after the trial.
    pub(super) knows_sets: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Observation {
    pub(super) answers: AnswerCounts,
    /// The part of the response counts in `answers` that dates from canary trials of earlier
    /// configuration changes, for routes that had errors then.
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
    ServesFiles,
    Holds(String),
}

impl DocumentApi for Documents {
    fn page(self: Arc<Self>, page: String, query: String) -> BoxFuture<'static, Option<Bytes>> {
        Box::pin(async move {
            let (page, reply_max) = TransferPace::read_path(&page)?;
            match page {
                BLOBS_PAGE => blobs_page(&self.library, &query, reply_max),
                CALL_PAGE => {
                    serde_json::to_vec(&self.answer(serde_json::from_str(&query).ok()?).await)
                        .ok()
                        .map(Bytes::from)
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
                self.jobs.start(
                    job,
                    self.world.now(),
                    self.clone().work(task, revision, from),
                )?;
                self.job_reply(job).await
            }
            Call::Continue { job } => self.job_reply(job).await,
            Call::Observe { trial } => {
                trial.map_or(Ok(()), |trial| self.renew_trial(trial))?;
                Ok(self.offload(move |it| json!(it.observation(trial))).await)
            }
            Call::Renew { trial } => self.renew_trial(trial).map(|()| Value::Null),
            Call::EndTrial { trial } => {
                let documents = self.clone();
                let job = self.world.random_u64();
                self.jobs.start(job, self.world.now(), async move {
                    Ok(json!(documents.end_trial(trial).await))
                })?;
                self.job_reply(job).await
            }
            Call::Await { change } => {
                let mut attempts = self.serving.attempts.subscribe();
                let looked = attempts.wait_for(|()| self.uptake(&change) != Uptake::NotYet);
                let _ = tokio::time::timeout(CALL_WAIT, looked).await;
                Ok(json!(self.uptake_beside_own_changes(change).await))
            }
        }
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
        let held = if state.hold.is_none() {
            HeldNote::all(&self.gateway())
        } else {
            Vec::new()
        };

        let name = |head: &Arc<cluster::documents::Head>| {
            format!("{} {}", head.revision.document, head.id.short())
        };

        MemberStatus {
            follows: self.is_source(),
            revision: self.gateway().revision.to_string(),
            hold: state
                .hold
                .as_ref()
                .map(|hold| &hold.why)
                .or(held.first().map(|first| &first.why))
                .cloned(),
            held,
            serves_nothing: self.is_source() && state.served.is_none(),
            disk: self.library.trouble().map(|trouble| trouble.to_string()),
            trials: state
                .trials
                .values()
                .flat_map(|(change, _)| change.heads())
                .take(TRIALS_NAMED)
                .map(name)
                .collect(),
            fetching,
            is_ready: self.node.status.is_ready(),
            connections: self.node.connections.total(),
            knows_sets: true,
        }
    }

    fn uptake(&self, change: &ChangeRecord) -> Uptake {
        let state = self.serving.state();
        match (&state.seen, &state.hold) {
            (Some(seen), _)
                if !seen
                    .merged
                    .list
                    .knows(&change.document, &change.node, change.stamp) =>
            {
                Uptake::NotYet
            }
            (None, _) => Uptake::NotYet,
            _ if !self.is_source() => Uptake::ServesFiles,
            (_, Some(hold)) => Uptake::Holds(hold.why.clone()),
            (_, None) => self
                .gateway()
                .held
                .documents
                .get(&change.document)
                .map_or(Uptake::Serves, |held| Uptake::Holds(held.why.clone())),
        }
    }

    /// Returns whether this node serves a configuration change. First waits for any change that
    /// this node is making to the same document, which may have passed its checks before this one
    /// arrived.
    async fn uptake_beside_own_changes(self: &Arc<Self>, change: ChangeRecord) -> Uptake {
        let is_changing = super::lock(&self.changing).contains_key(&change.document);
        if is_changing
            && tokio::time::timeout(CALL_WAIT / 2, self.commit_turn.lock())
                .await
                .is_err()
        {
            return Uptake::NotYet;
        }

        let uptake = self.uptake(&change);
        let has_lost = move |it: &Self| it.conflict_of(&change.document, change.revision).is_some();
        if uptake == Uptake::Serves && self.offload(has_lost).await {
            Uptake::Holds(OVERTAKEN.into())
        } else {
            uptake
        }
    }

    fn observation(&self, trial: Option<BlobId>) -> Observation {
        let restarts = self
            .node
            .supervision
            .upgrade()
            .into_iter()
            .flat_map(|it| it.tree().restarts())
            .filter(|(_, reason, _)| *reason == "panicked");
        let panics =
            restarts.map(|(_, _, count)| count).sum::<u64>() + self.node.connections.panics();
        let snapshot = self.node.snapshot.load_full();

        // Endpoints count a failure before its route does, so they are read last.
        let mut seen = Observation {
            answers: answer_counts(&snapshot, &self.node.telemetry),
            panics,
            ..Observation::default()
        };

        // No endpoint has answered these requests.
        let of_store = [
            CacheResult::Hit,
            CacheResult::Collapsed,
            CacheResult::Region,
        ]
        .map(CacheResult::as_str);

        for (labels, count) in self
            .node
            .telemetry
            .metrics
            .counts(&CACHE_REQUESTS)
            .filter(|(labels, _)| of_store.contains(&&*labels[1]))
        {
            *seen
                .hits
                .entry(labels[0].split(':').next().unwrap_or_default().into())
                .or_default() += count;
        }

        seen.in_trials = self.serving.state().answers_in_trials.clone();
        let watch = trial.and_then(|trial| self.serving.state().watches.get(&trial).cloned());
        let queues = self.node.queues.all().into_iter().filter(|queue| {
            watch
                .as_ref()
                .is_none_or(|watch| watch.changes_queue(&queue.name))
        });

        seen.answers.extend(queues.map(|queue| {
            (
                format!("{QUEUE_PREFIX}{}", queue.name),
                queue.status().answers,
            )
        }));

        let services = snapshot.services.iter().filter(|live| {
            watch
                .as_ref()
                .is_none_or(|watch| watch.concerns(&live.service.name))
        });
        let services = services
            .map(|live| (&live.service.name, live.outcomes.before_fallback()))
            .filter(|(_, answers)| answers.total > 0);
        seen.answers
            .extend(services.map(|(name, answers)| (format!("{SERVICE_PREFIX}{name}"), answers)));

        if let Some(watch) = watch {
            (seen.changed_routes, seen.waiting) =
                (watch.changed_routes(), watch.waiting(&snapshot));
            seen.unproven_endpoint = watch.unproven_endpoint(&snapshot);
            seen.earlier_failures = watch.earlier_failures(&snapshot, &seen.answers);
        }

        seen
    }

    async fn work(self: Arc<Self>, task: Task, revision: BlobId, from: Arc<str>) -> JobResult {
        self.wait_until_known(&from).await;
        self.fetch_revisions(&[revision], true, &from).await?;

        let change = self
            .offload(move |it| it.library.change(revision))
            .await
            .ok_or("it cannot read the change")?;
        if Hlc::from_bits(change.lead().revision.stamp).is_ahead(self.world.wall_time()) {
            return Err(format!(
                "its clock is more than a day behind the change's timestamp; set its clock, \
                 or that of {from}"
            ));
        }

        // A node that has crashed with the current documents loads them again only when it chooses
        // to.
        let has_crashed = self
            .serving
            .state()
            .hold
            .as_ref()
            .is_some_and(Hold::is_after_crashes);
        if task == Task::Prepare && !self.is_source() || task != Task::Trial && has_crashed {
            return Ok(Value::Null);
        }

        if task == Task::Prepare {
            return self.prepare(&change).await.map(|_| Value::Null);
        }

        // A crash with a draft says nothing about the configuration that is served.
        self.note(CrashGuard::suspend).await;

        let result = match task {
            Task::Trial => self.begin_trial(change).await,
            _ => {
                async {
                    Ok(json!(
                        self.host()?
                            .impact(self.impact_gateway(&change).await?)
                            .await?
                    ))
                }
                .await
            }
        };

        if self.serving.state().trials.is_empty() {
            self.note(CrashGuard::resume).await;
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
        let contents = self.offload(move |it| {
            it.library.touch(draft.id, now);
            let mut list = it.library.list(draft.revision.list)?;
            list.serve(&draft);
            let current = it.composer.current(now);
            Some(list.contents_after(&current.merged.list, &current.contents))
        });
        let contents = contents
            .await
            .ok_or("it cannot read the list of the change")?;
        let changed = change.documents();

        self.assemble_served(&contents, unprepared, changed.clone())
            .await
            .map_err(|unusable| match unusable.other_document(&changed) {
                Some(other) => format!(
                    "it cannot serve the document `{other}`, which this change does not touch: {}",
                    unusable.summary()
                ),
                None => unusable.summary(),
            })
    }

    /// Builds the configuration with which a change's effect on recent requests is predicted. If
    /// the node is holding back documents that it cannot serve, it also prepares the configuration
    /// as for serving, because only that finds all such documents.
    async fn impact_gateway(
        self: &Arc<Self>,
        change: &Change,
    ) -> Result<Arc<GatewayConfig>, String> {
        if self.gateway().held.is_empty() {
            self.draft_gateway(change, &Unprepared::default()).await
        } else {
            self.prepare(change).await
        }
    }

    async fn prepare(self: &Arc<Self>, change: &Change) -> Result<Arc<GatewayConfig>, String> {
        let changed = change.documents();
        let mut unprepared = Unprepared::default();
        loop {
            let gateway = self.draft_gateway(change, &unprepared).await?;
            self.check_queue_owners(&gateway, &changed).await?;

            // A member that has it on trial has prepared it.
            let prepared = if Arc::ptr_eq(&gateway, &self.gateway()) {
                Ok(())
            } else {
                self.host()?.prepare(gateway.clone()).await
            };

            match prepared {
                Err(error) if unprepared.note(&error, &changed) => {}
                prepared => {
                    return prepared
                        .map(|()| gateway)
                        .map_err(|error| error.to_string());
                }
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

        let begin = move |it: &Self| {
            (
                TrialWatch::begin(
                    &it.node.snapshot.load_full(),
                    &draft,
                    &it.node.outbound.upstreams,
                ),
                it.observation(None),
            )
        };

        let (mut watch, before) = self.offload(begin).await;

        // Loading may take longer than a lease.
        self.serving
            .state()
            .trials
            .insert(id, (change, self.world.now() + 12 * LEASE));

        self.refresh().await;
        watch.endpoints.switched();
        self.serving.state().watches.insert(id, Arc::new(watch));
        self.serving
            .state()
            .answers_before_trial
            .get_or_insert_with(|| before.answers.clone());
        self.serving.work_available.notify_one();

        if let Err(why) = self.renew_trial(id) {
            self.end_trial(id).await;
            return Err(why);
        }

        Ok(json!(before))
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

    fn renew_trial(&self, trial: BlobId) -> Result<(), String> {
        let now = self.world.now();
        let mut state = self.serving.state();
        let (change, until) = state
            .trials
            .get_mut(&trial)
            .ok_or("it has restarted, or has not heard from this node for five seconds")?;
        *until = now + LEASE;

        let change = change.clone();
        let content = |document: &str| {
            Some(
                state
                    .served
                    .as_ref()?
                    .merged
                    .list
                    .version(document)?
                    .content,
            )
        };

        if change
            .heads()
            .iter()
            .any(|head| content(&head.revision.document) != Some(head.revision.content))
        {
            return Err(state.hold.as_ref().map_or(
                "another change was applied in the meantime".into(),
                |hold| hold.why.clone(),
            ));
        }

        drop(state);
        if let Some((_, held)) = self
            .gateway()
            .held
            .documents
            .iter()
            .find(|(document, _)| change.of(document).is_some())
        {
            return Err(held.why.clone());
        }

        self.library.touch(trial, now);
        Ok(())
    }

    /// Connects to the endpoints that a proposed configuration newly uses, and describes the first
    /// group of endpoints in which none accepts a connection.
    async fn first_dead_endpoint(self: &Arc<Self>, draft: Arc<GatewayConfig>) -> Option<String> {
        let next = draft.clone();
        let groups = self
            .offload(move |it| endpoints_to_try(&it.gateway(), &next))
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
            let located = LocatedEndpoint::from_configuration(Endpoint {
                tls: false,
                ..endpoint
            });
            let target = ConnectTarget::new(&located, service.protocol, name_servers.clone());
            let error = target
                .dial(
                    &*self.world,
                    None,
                    ConnectionPurpose::Requests,
                    CONNECT_TIMEOUT,
                )
                .await
                .err()?;

            failure = Some(format!(
                "{} of service `{}` accepts no connection: {error}",
                located.endpoint.authority(),
                service.name
            ));
        }

        failure
    }
}
