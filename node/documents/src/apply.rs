//! Rolls an operator's configuration change out to all nodes.
//!
//! 1. This node validates the change together with all other configuration documents.
//! 2. Members predict its effect on their recent requests, and one member serves it in a canary
//!    trial.
//! 3. Every reachable member fetches and prepares the change. If any member refuses, the change is
//!    aborted.
//! 4. This node stores the change and replicates its records. Nothing is permanent before this
//!    step.
//!
//! A change that is validated but not yet stored is a [`Draft`].
//!
//! The canary serves the change only for as long as its lease is renewed. `verdict.rs` decides
//! whether the trial fails.

use crate::{
    ChangeError, ChangeRequest, Documents, Expectation,
    draft::Draft,
    lock,
    member_side::{Call, HoldReason, Task, Uptake},
    members::{CallError, MemberNote, Participant, Survey, silent_members},
    reports::{describe, hold_sentence, member_report},
    trial::Trial,
};
use api::documents::{ChangeReport, DocumentConflict, DraftImpact, MemberDocuments};
use cluster::{
    WorkQueue,
    documents::{Change, Head},
    log::LogLevel,
    offload_in_order,
    store::StoreError,
};
use futures_util::future::join_all;
use records::RecordWriteError;
use std::{
    collections::BTreeSet,
    iter::zip,
    sync::Arc,
    time::{Duration, Instant},
};
use telemetry::metrics::CONFIG_CHANGES;
use tokio::time::timeout;

/// How long the response to a stored configuration change waits for the cluster's members to serve
/// that change.
const UPTAKE_WAIT: Duration = Duration::from_secs(5);

const DISK_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a change waits for this node, if it is new, to get the replicated records from its
/// peers. An operator cannot wait for `/readyz` instead: a node without a configuration is not
/// ready, so the first change of a cluster has to come before that.
const RECORDS_WAIT: Duration = Duration::from_secs(15);

/// A guard that marks the configuration documents of a change request as being changed through this
/// node.
struct Claim {
    documents: Arc<Documents>,
    request: Arc<ChangeRequest>,
}

impl Drop for Claim {
    fn drop(&mut self) {
        lock(&self.documents.changing).retain(|name, _| !self.request.edits.contains_key(name));
        self.documents.change_ended.notify_waiters();
    }
}

/// A change that this node has stored.
struct Committed {
    /// The draft that was stored. It is a new one if other documents changed during the trial.
    draft: Draft,
    /// The members that did not answer when asked to prepare it. Only a rollback tolerates any.
    silent: Vec<MemberNote>,
}

impl Documents {
    /// Validates a configuration change, runs its canary trial, stores it, and returns its report.
    /// If the caller stops waiting, the trial ends when its lease expires and nothing is changed.
    /// Once storing has begun it is finished, and `on_stored` is called, even without the caller.
    pub async fn change(
        self: &Arc<Self>,
        request: ChangeRequest,
        on_stored: impl FnOnce(&Change) + Send + 'static,
    ) -> Result<ChangeReport, ChangeError> {
        let request = self
            .offload(move |documents| documents.narrowed(request))
            .await?;
        let request = Arc::new(request);
        if request.dry_run {
            return self.dry_run(&request).await;
        }

        let outcome = self.apply(&request, on_stored).await;
        match &outcome {
            Ok(report) if report.stored => self.count_change("applied"),
            Ok(_) => {}
            Err(error @ (ChangeError::TakenBack(_) | ChangeError::UnexpectedRefusals(_))) => {
                let subject = request.subject();
                let author = &request.author;
                let text = format!("change to {subject} by {author} was rolled back: {error}");
                self.log(LogLevel::Warn, "taken_back", &subject, text);
                self.count_change("taken_back");
            }
            Err(_) => self.count_change("refused"),
        }

        outcome
    }

    fn count_change(&self, result: &str) {
        let metrics = &self.node.telemetry.metrics;
        metrics.counter(&CONFIG_CHANGES, &[result]).add(1);
    }

    async fn draft_offloaded(
        self: &Arc<Self>,
        request: &Arc<ChangeRequest>,
    ) -> Result<Draft, ChangeError> {
        let request = request.clone();
        self.offload(move |documents| documents.draft(&request))
            .await
    }

    async fn dry_run(
        self: &Arc<Self>,
        request: &Arc<ChangeRequest>,
    ) -> Result<ChangeReport, ChangeError> {
        let draft = self.draft_offloaded(request).await?;
        let mut report = draft.report(request);
        report.left_behind = Some(
            self.left_behind_in_cluster(&draft.diff.abandoned_queues)
                .await,
        );
        report.against_files = Some(request.replaces_files);
        let stages = self.gateway().config.trial.clone();
        report.stages = Some(stages.iter().map(ToString::to_string).collect());

        if draft.is_same {
            report.members = Some(members_on_hold(&self.survey().await));
        } else if request.impact {
            self.add_impact(&mut report, &draft).await;
        }

        let before = draft.base.contents.clone();
        let request = request.clone();
        let text_diff = self.offload(move |documents| documents.text_diff(&before, &request));
        report.text_diff = Some(text_diff.await);

        Ok(report)
    }

    /// Adds to the report of a dry run what the draft would do with the members' recent requests.
    async fn add_impact(self: &Arc<Self>, report: &mut ChangeReport, draft: &Draft) {
        if let Some(why) = &draft.why_impact_is_hidden {
            report.impact = Some(Some(DraftImpact {
                text: format!("Impact was not evaluated: {why}.\n"),
                missing: Some(Vec::new()),
                judged: Some(false),
                ..DraftImpact::default()
            }));
            return;
        }

        let survey = self.survey().await;
        report.members = Some(members_on_hold(&survey));
        let impact = self.impact(&survey.present, draft.change.lead().id).await;
        report.impact = Some(Some(impact.to_api(&survey)));
    }

    /// Drafts a change, and rolls it out unless it is not needed or opens routes without consent.
    async fn apply(
        self: &Arc<Self>,
        request: &Arc<ChangeRequest>,
        on_stored: impl FnOnce(&Change) + Send + 'static,
    ) -> Result<ChangeReport, ChangeError> {
        self.wait_for_records().await?;
        if request.is_served_already {
            let draft = self.draft_offloaded(request).await?;
            return Ok(self.report_of_unchanged(request, &draft).await);
        }

        let claim = self.claim(request).await?;
        let draft = self.draft_offloaded(request).await?;
        if !draft.is_needed() {
            return Ok(self.report_of_unchanged(request, &draft).await);
        }
        if !draft.diff.opened.is_empty() && !request.allow_open {
            return Err(ChangeError::Opens(draft.diff.opened));
        }

        self.roll_out(request, &draft, claim, on_stored).await
    }

    /// Tries a draft on canaries, stores it, and reports which members serve it. If a step fails,
    /// the canaries are rolled back.
    async fn roll_out(
        self: &Arc<Self>,
        request: &Arc<ChangeRequest>,
        draft: &Draft,
        claim: Claim,
        on_stored: impl FnOnce(&Change) + Send + 'static,
    ) -> Result<ChangeReport, ChangeError> {
        let mut survey = self.survey().await;
        let skip_notes = remove_skipped(&mut survey, request);

        let mut trial = Trial::new(self, draft.change.lead(), request.accepts_refusals);
        let try_and_commit = async {
            if !request.without_trial && !draft.is_same {
                trial.run(&survey).await?;
            }
            let commit = self.commit(request, draft, &survey, claim, on_stored);
            trial.keep_alive_during(commit).await
        };

        match try_and_commit.await {
            Ok(committed) => {
                let report =
                    self.report_of_committed(request, committed, &trial, survey, skip_notes);
                Ok(report.await)
            }
            Err(error) => {
                trial.roll_back().await;
                let error = self.with_stranded_messages(error, draft).await;
                self.report_if_stored_by_other(request, error).await
            }
        }
    }

    /// Waits for the members to serve a stored change, and returns its report.
    async fn report_of_committed(
        self: &Arc<Self>,
        request: &ChangeRequest,
        Committed { draft, silent }: Committed,
        trial: &Trial,
        mut survey: Survey,
        skip_notes: Vec<MemberNote>,
    ) -> ChangeReport {
        // Members that have fallen silent are not waited for.
        survey
            .present
            .retain(|member| !is_named_in(&silent, member));
        survey.away.extend(silent);

        let mut report = draft.report_of_stored(request);
        report.trial = Some(trial.passed_stages());
        report.impact = Some(trial.impact(&survey));
        self.add_uptake(&mut report, &draft.change, survey, skip_notes)
            .await;
        report.left_behind = Some(
            self.left_behind_in_cluster(&draft.diff.abandoned_queues)
                .await,
        );

        report
    }

    async fn wait_for_records(&self) -> Result<(), ChangeError> {
        if self.node.status.is_refused() {
            let why = RecordWriteError::NodeRefused.to_string();
            return Err(ChangeError::NotWritten(why));
        }

        let deadline = self.world.now() + RECORDS_WAIT;
        while self.node.records.is_incomplete() {
            if self.world.now() >= deadline {
                let why = RecordWriteError::NotCaughtUp.to_string();
                return Err(ChangeError::NotWritten(why));
            }
            tokio::time::sleep(RECORDS_WAIT / 100).await;
        }

        Ok(())
    }

    /// Reports success for a failed change if another operator has stored the same text meanwhile.
    /// Otherwise returns `error`.
    async fn report_if_stored_by_other(
        self: &Arc<Self>,
        request: &ChangeRequest,
        error: ChangeError,
    ) -> Result<ChangeReport, ChangeError> {
        if !matches!(error, ChangeError::Concurrent(_)) {
            return Err(error);
        }

        let unconditional = request.expecting(|_| Expectation::Any);
        match self.draft_offloaded(&unconditional).await {
            Ok(draft) if draft.is_same => Ok(self.report_of_unchanged(request, &draft).await),
            _ => Err(error),
        }
    }

    /// Marks the request's configuration documents as being changed. Waits for a running change
    /// with the same content, and fails for one with other content.
    async fn claim(self: &Arc<Self>, request: &Arc<ChangeRequest>) -> Result<Claim, ChangeError> {
        loop {
            let ended = self.change_ended.notified();
            if let Some(claim) = self.try_claim(request)? {
                return Ok(claim);
            }
            ended.await;
        }
    }

    /// Returns `None` while a change with the same content is running.
    fn try_claim(
        self: &Arc<Self>,
        request: &Arc<ChangeRequest>,
    ) -> Result<Option<Claim>, ChangeError> {
        let mut changing = lock(&self.changing);
        let mut must_wait = false;
        for (name, edit) in &request.edits {
            let Some(content) = changing.get(name) else {
                continue;
            };
            if *content != edit.content || request.is_rollback {
                return Err(ChangeError::Concurrent(format!(
                    "another change to `{name}` is in progress on this node"
                )));
            }
            must_wait = true;
        }
        if must_wait {
            return Ok(None);
        }

        for (name, edit) in &request.edits {
            changing.insert(name.clone(), edit.content.clone());
        }
        Ok(Some(Claim {
            documents: self.clone(),
            request: request.clone(),
        }))
    }

    /// Reports on a change that is not stored, because the documents have its contents already.
    async fn report_of_unchanged(
        self: &Arc<Self>,
        request: &ChangeRequest,
        draft: &Draft,
    ) -> ChangeReport {
        let mut report = draft.report(request);
        report.members = Some(members_on_hold(&self.survey().await));
        report
    }

    /// Has the members prepare a configuration change, and stores it. `tried` is the draft from
    /// before the trial.
    async fn commit(
        self: &Arc<Self>,
        request: &Arc<ChangeRequest>,
        tried: &Draft,
        survey: &Survey,
        claim: Claim,
        on_stored: impl FnOnce(&Change) + Send + 'static,
    ) -> Result<Committed, ChangeError> {
        let _turn = self.commit_turn.lock().await;

        let draft = self.rebase(request, tried).await?;
        if !draft.is_needed() {
            return Err(ChangeError::Concurrent(
                "an identical change was already applied".into(),
            ));
        }

        let opened = opened_routes(tried, &draft);
        if !opened.is_empty() && !request.allow_open {
            return Err(ChangeError::Opens(opened));
        }

        let silent = self
            .prepare_everywhere(request, &draft.change, survey)
            .await?;

        self.store_in_task(draft.change.clone(), claim, on_stored)
            .await?;

        Ok(Committed { draft, silent })
    }

    /// Stores a change and calls `on_stored` in a task of its own, which finishes even if the
    /// caller stops waiting. The task keeps the `claim` until then.
    async fn store_in_task(
        self: &Arc<Self>,
        change: Change,
        claim: Claim,
        on_stored: impl FnOnce(&Change) + Send + 'static,
    ) -> Result<(), ChangeError> {
        let documents = self.clone();
        let storing = tokio::spawn(async move {
            let _claim = claim;
            documents.store_change(&change).await?;
            documents.offload(move |_| on_stored(&change)).await;
            Ok(())
        });

        match storing.await {
            Ok(result) => result,
            Err(_) => Err(ChangeError::NotWritten("the node is shutting down".into())),
        }
    }

    /// Drafts a change again if other documents have changed since it was `tried`, because it has
    /// to fit them. Fails if one of its own documents has changed.
    async fn rebase(
        self: &Arc<Self>,
        request: &ChangeRequest,
        tried: &Draft,
    ) -> Result<Draft, ChangeError> {
        let current_id = self.offload(|documents| documents.current().id).await;
        if current_id == tried.base.id {
            return Ok(tried.clone());
        }

        let request = request.expecting(|document| {
            let head = tried.change.get(document);
            Expectation::Revision(head.and_then(|head| head.revision.parent))
        });
        self.draft_offloaded(&request)
            .await
            .map_err(|error| self.name_overtaking_change(error))
    }

    /// Turns the error about an outdated document into one that names the change that came first.
    fn name_overtaking_change(&self, error: ChangeError) -> ChangeError {
        let ChangeError::Outdated(document) = &error else {
            return error;
        };
        let latest = self
            .library
            .with_heads(|heads| heads.get(document).max_by_key(|head| head.order()).cloned());
        let Some(latest) = latest else {
            return error;
        };

        ChangeError::Concurrent(format!(
            "another change was applied first: {}",
            describe(&latest)
        ))
    }

    /// Has all members that take part confirm that they can load a change, and fails if one does
    /// not. A rollback goes on without members that do not answer; those are returned.
    async fn prepare_everywhere(
        self: &Arc<Self>,
        request: &ChangeRequest,
        change: &Change,
        survey: &Survey,
    ) -> Result<Vec<MemberNote>, ChangeError> {
        let head = change.lead();
        let results = self
            .run_everywhere(&survey.present, Task::Prepare, head.id)
            .await;

        let mut refusals = Vec::new();
        let mut silent = Vec::new();
        for (member, result) in results {
            match result {
                Ok(_) => {}
                Err(error @ CallError::Silent(_)) if request.is_rollback => {
                    silent.push((member, error.sentence()))
                }
                Err(error) => refusals.push((member, error.sentence())),
            }
        }

        if !refusals.is_empty() {
            return Err(ChangeError::Members(refusals));
        }

        // A change that only removes documents has nothing that could fail to load.
        let writes_a_document = change
            .heads()
            .iter()
            .any(|head| head.revision.content.is_some());
        let has_one_accepted = survey
            .present
            .iter()
            .any(|member| member.status.follows && !is_named_in(&silent, member));
        if writes_a_document && !has_one_accepted {
            self.prepare_at_one(&survey.skipped, head).await?;
        }

        Ok(silent)
    }

    /// Has one member confirm that it can load a configuration change. This is required even if the
    /// operator skips members, so that a document which no member can serve is never stored.
    async fn prepare_at_one(
        self: &Arc<Self>,
        members: &[Participant],
        head: &Head,
    ) -> Result<(), ChangeError> {
        let mut refusals = Vec::new();
        for member in members.iter().filter(|member| member.status.follows) {
            let Err(error) = self.run_task(&member.name, Task::Prepare, head.id).await else {
                return Ok(());
            };

            let why = format!(
                "{}; at least one member must accept the change, even with `--skip`",
                error.sentence()
            );
            refusals.push((member.name.clone(), why));

            if error.is_fatal() {
                break;
            }
        }

        if refusals.is_empty() {
            Ok(())
        } else {
            Err(ChangeError::Members(refusals))
        }
    }

    /// Stores a configuration change at this node. Its contents (blobs) reach the disk before the
    /// replicated records that refer to them, and those records are written together.
    async fn store_change(self: &Arc<Self>, change: &Change) -> Result<(), ChangeError> {
        let id = change.lead().id;
        self.offload(move |documents| documents.library.keep(id))
            .await;
        self.store_in_time()
            .await
            .map_err(ChangeError::NotWritten)?;
        self.write_records(change.heads())
            .await
            .map_err(|error| ChangeError::NotWritten(error.to_string()))?;

        let ids: Vec<_> = change.heads().iter().map(|head| head.id).collect();
        self.offload(move |documents| documents.library.admit(&ids))
            .await;
        self.serving.work_available.notify_one();

        let others = if change.heads().len() > 1 {
            format!("; part of a change to {} documents", change.heads().len())
        } else {
            String::new()
        };

        self.log(
            LogLevel::Info,
            "applied",
            id.short(),
            format!("applied: {}{others}", describe(change.lead())),
        );

        Ok(())
    }

    async fn store_in_time(self: &Arc<Self>) -> Result<(), String> {
        match timeout(DISK_TIMEOUT, self.store()).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(StoreError::NoStateDir)) => Err(
                "cannot store the change: `state_dir` is not set in this node's `[node]` section"
                    .into(),
            ),
            Ok(Err(error)) => Err(format!("{error}; apply the change through another node")),
            Err(_) => Err(
                "this node's disk is not responding; apply the change through another node".into(),
            ),
        }
    }

    pub(super) async fn write_records(&self, heads: &[Arc<Head>]) -> Result<(), RecordWriteError> {
        let records = self.node.records.clone();
        let edits = heads
            .iter()
            .map(|head| head.record().edit(head.revision.author.clone()))
            .collect();
        let written = offload_in_order(&*self.world, WorkQueue::RecordStore, move || {
            records.write(edits)
        })
        .await?;

        if let Some(cluster_node) = &self.node.cluster_node {
            cluster_node.send_records(&written);
        }

        Ok(())
    }

    /// Waits for the members to serve a stored change, and adds to its report which of them do.
    /// Also adds the conflict, if the change has lost against one that was made at the same time.
    async fn add_uptake(
        self: &Arc<Self>,
        report: &mut ChangeReport,
        change: &Change,
        survey: Survey,
        skip_notes: Vec<MemberNote>,
    ) {
        let begun = self.world.now();
        let waits: Vec<_> = survey
            .present
            .iter()
            .map(|member| self.wait_for_uptake(&member.name, change.lead(), begun))
            .collect();
        let uptakes = join_all(waits).await;

        let mut is_overtaken = false;
        let mut serving = Vec::new();
        let mut with_files = Vec::new();
        let mut missing = [survey.away, skip_notes].concat();
        for (Participant { name, status, .. }, uptake) in zip(survey.present, uptakes) {
            match uptake {
                Ok(Uptake::Serves) => serving.push(name),
                Ok(Uptake::ServesFiles) => with_files.push(name),
                Ok(Uptake::Holds(HoldReason::Overtaken)) => {
                    is_overtaken = true;
                    missing.push((name, "superseded by a concurrent change".into()));
                }
                Ok(Uptake::Holds(HoldReason::Other(why))) => {
                    let hold = hold_sentence(status.serves_nothing, &why);
                    missing.push((name, format!("the member {hold}")));
                }
                Ok(Uptake::NotYet) => {
                    missing.push((name, "the member is not serving the change yet".into()))
                }
                Err(error) => missing.push((name, error.sentence())),
            }
        }

        serving.sort();
        with_files.sort();
        missing.sort();
        report.served_by = Some(serving);
        report.serving_files = Some(with_files);
        report.missing = Some(silent_members(&missing));
        report.conflict = Some(self.find_conflict(change, is_overtaken).await);
    }

    /// Asks a member until it has processed a stored change, or `UPTAKE_WAIT` has passed since
    /// `begun`.
    async fn wait_for_uptake(
        self: &Arc<Self>,
        member: &str,
        head: &Head,
        begun: Instant,
    ) -> Result<Uptake, CallError> {
        loop {
            let change = head.record();
            let uptake = self.call(member, Call::Await { change }).await?;
            if uptake != Uptake::NotYet
                || self.world.now().saturating_duration_since(begun) >= UPTAKE_WAIT
            {
                return Ok(uptake);
            }
        }
    }

    /// Returns the conflict that keeps a stored change from being served. If a member has said that
    /// the change `is_overtaken`, waits for the other change, which this node may not have yet.
    async fn find_conflict(
        self: &Arc<Self>,
        change: &Change,
        is_overtaken: bool,
    ) -> Option<DocumentConflict> {
        let mut attempts = self.serving.attempts.subscribe();
        let deadline = self.world.now() + UPTAKE_WAIT;
        loop {
            let change = change.clone();
            let conflict = self
                .offload(move |documents| documents.first_conflict_of(&change))
                .await;
            let left = deadline.saturating_duration_since(self.world.now());
            if conflict.is_some() || !is_overtaken || left.is_zero() {
                return conflict;
            }

            let Ok(Ok(())) = timeout(left, attempts.changed()).await else {
                return None;
            };
        }
    }

    fn first_conflict_of(&self, change: &Change) -> Option<DocumentConflict> {
        change
            .heads()
            .iter()
            .find_map(|head| self.conflict_of(&head.revision.document, head.id))
    }
}

fn is_named_in(notes: &[MemberNote], member: &Participant) -> bool {
    notes.iter().any(|(name, _)| *name == member.name)
}

/// Returns the routes that `draft` opens to every caller. Its diff misses a route that the change
/// adds, so this also compares with the draft that was `tried`: such a route may have been
/// protected then, and have lost its auth provider through another change since.
fn opened_routes(tried: &Draft, draft: &Draft) -> Vec<Arc<str>> {
    let still_protected: BTreeSet<&Arc<str>> = protected_routes(&draft.change).collect();
    let unprotected = protected_routes(&tried.change).filter(|id| !still_protected.contains(id));
    draft
        .diff
        .opened
        .iter()
        .chain(unprotected)
        .cloned()
        .collect()
}

fn protected_routes(change: &Change) -> impl Iterator<Item = &Arc<str>> {
    change
        .heads()
        .iter()
        .flat_map(|head| &head.revision.protected)
}

/// Lists the members that do not serve all of the stored configuration. A dry run compares a
/// proposed change with the stored configuration, not with what these members serve.
fn members_on_hold(survey: &Survey) -> Vec<MemberDocuments> {
    survey
        .present
        .iter()
        .filter(|member| member.status.hold.is_some())
        .map(member_report)
        .collect()
}

/// Takes the members that the operator skips out of a configuration change, and returns a note on
/// each.
fn remove_skipped(survey: &mut Survey, request: &ChangeRequest) -> Vec<MemberNote> {
    survey.skipped = survey
        .present
        .extract_if(.., |member| request.skips(&member.name))
        .collect();

    let skipped = survey.skipped.iter();
    skipped
        .map(|member| (member.name.clone(), "the member was skipped".into()))
        .collect()
}
