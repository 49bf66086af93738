//! Makes the node serve the current configuration documents, plus the proposed changes that are in
//! a canary trial on this node. If a document cannot be served, only that document is held back
//! (`held.rs`). If that does not help, the node keeps its whole previous configuration and reports
//! why. This state is called a hold.

mod first;
mod held;

pub use held::held_sentence;
pub(super) use held::{HeldNote, Unprepared};

use crate::{
    Documents,
    composer::{Unusable, Version},
    lock,
    reports::describe,
    trial_watch::TrialWatch,
};
use cluster::{
    documents::{BlobId, Change, Contents, CrashGuard, Head},
    log::LogLevel,
};
use config::{ConfigDiff, ConfigOrigin, GatewayConfig, HeldState, NewerProtection, Revision};
use live::start_error::StartError;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};
use telemetry::{answer_counts::AnswerCounts, changes::ChangedDocument};
use tokio::sync::{Notify, watch};

/// How soon a configuration that could not be served is tried again: a missing secret may have
/// come.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// After a slow attempt to serve a configuration, the next waits this many times as long as the
/// attempt took.
const RETRY_FACTOR: u32 = 20;

/// How long serving a configuration change waits for the state that detects crash loops to be
/// written to the disk.
const DISK_WAIT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Serving {
    state: Mutex<ServingState>,
    /// A lock held while the served configuration is changed.
    turn: tokio::sync::Mutex<()>,
    /// Wakes the task that calls [`Documents::refresh`].
    pub(super) work_available: Notify,
    /// Signals after each attempt to serve the cluster's configuration documents.
    pub(super) attempts: watch::Sender<()>,
}

#[derive(Default)]
pub(super) struct ServingState {
    /// The version of the cluster's configuration that is being served, except for any documents
    /// that the node cannot serve. `None` if the node serves its own files, or nothing yet.
    pub(super) served: Option<Arc<Version>>,
    /// The latest stored version of the configuration that the node has processed, without changes
    /// on trial.
    pub(super) seen: Option<Arc<Version>>,
    pub(super) hold: Option<Hold>,
    /// When the node next retries the configuration documents that it could not serve.
    retry_held_at: Option<Instant>,
    /// The configuration documents that the node cannot serve and has already logged as such.
    reported: Vec<HeldNote>,
    /// The pair whose access restrictions were compared last: the revision that is served, and the
    /// id of the version that should be. `None` while the node is up to date.
    compared: Option<(Revision, BlobId)>,
    /// The access restrictions of configuration documents that are newer than the served ones, as
    /// found at the node's start. Kept until the first configuration snapshot has them.
    pub(super) first_protection: Option<Arc<NewerProtection>>,
    /// The id of the list of configuration documents that the guard against crash loops has
    /// recorded as being served.
    guarded: Option<BlobId>,
    /// The configuration changes that the node is trying on live traffic, each with the time at
    /// which its trial expires unless renewed.
    pub(super) trials: BTreeMap<BlobId, (Change, Instant)>,
    /// The monitor of changed routes and endpoints for each change in `trials` that is being
    /// served.
    pub(super) watches: BTreeMap<BlobId, Arc<TrialWatch>>,
    /// The node's response counts from when it began to serve configuration changes on trial.
    pub(super) answers_before_trial: Option<AnswerCounts>,
    /// The counts of the responses that the node gave during earlier trials of configuration
    /// changes.
    pub(super) answers_in_trials: AnswerCounts,
}

/// The state of a node that keeps its whole previous configuration, if it has one, because it
/// cannot serve the current one.
#[derive(Clone)]
pub(super) struct Hold {
    pub(super) why: String,
    retry_at: Instant,
    cause: HoldCause,
}

#[derive(Clone)]
enum HoldCause {
    /// The list of configuration documents with this id cannot be served.
    Unusable(BlobId),
    /// The node has crashed with the configuration documents in `suspects`. Each is listed with its
    /// content at the time, or `None` if it was absent.
    Crashes {
        suspects: Vec<(Arc<str>, Option<BlobId>)>,
        /// Whether the node still reads the current configuration documents, without their files,
        /// to learn their access restrictions.
        reads_current: bool,
    },
}

/// Whether a version is loaded for the first time, or again for the documents that are held back.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    First,
    Retry,
}

/// A reload of the node's local configuration file, during which changes of the cluster's
/// configuration documents have to wait.
pub struct OwnReload<'d> {
    pub gateway: Arc<GatewayConfig>,
    /// The configuration from the node's local file alone, without the cluster's documents.
    own: Arc<GatewayConfig>,
    version: Option<Arc<Version>>,
    unprepared: Unprepared,
    _turn: tokio::sync::MutexGuard<'d, ()>,
}

impl Hold {
    fn unusable(version: &Version, why: String, now: Instant) -> Self {
        Self {
            why,
            retry_at: now + RETRY_INTERVAL,
            cause: HoldCause::Unusable(version.id),
        }
    }

    /// Whether the node may try to load `wanted` in spite of the hold: a retry is due, or `wanted`
    /// differs in what has caused the hold.
    fn allows(&self, wanted: &Version, now: Instant) -> bool {
        if now >= self.retry_at {
            return true;
        }

        match &self.cause {
            HoldCause::Unusable(list) => *list != wanted.id,
            HoldCause::Crashes { suspects, .. } => suspects
                .iter()
                .any(|(name, content)| wanted.contents.get(name) != content.as_ref()),
        }
    }

    fn is_after_crashes(&self) -> bool {
        matches!(self.cause, HoldCause::Crashes { .. })
    }

    fn reads_current(&self) -> bool {
        match self.cause {
            HoldCause::Unusable(_) => true,
            HoldCause::Crashes { reads_current, .. } => reads_current,
        }
    }
}

impl Serving {
    pub(super) fn state(&self) -> MutexGuard<'_, ServingState> {
        lock(&self.state)
    }

    /// Returns when [`Documents::refresh`] is next due: when a trial expires, or a configuration
    /// that could not be served is tried again.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let state = self.state();
        let retry_at = match &state.hold {
            Some(hold) => Some(hold.retry_at),
            None => state.retry_held_at,
        };

        let trial_ends = state.trials.values().map(|(_, until)| *until);
        trial_ends.chain(retry_at).min()
    }

    pub(super) fn is_held_after_crashes(&self) -> bool {
        self.state()
            .hold
            .as_ref()
            .is_some_and(Hold::is_after_crashes)
    }

    fn is_held_as_unusable(&self) -> bool {
        self.state()
            .hold
            .as_ref()
            .is_some_and(|hold| !hold.is_after_crashes())
    }
}

impl Documents {
    /// Brings the served configuration up to date with the stored changes and those in a canary
    /// trial.
    pub(super) async fn refresh(self: &Arc<Self>) {
        let _turn = self.serving.turn.lock().await;
        let (current, wanted) = self.current_and_wanted().await;
        if self.is_source() {
            self.switch_to(&current, wanted.clone()).await;
        }

        self.follow_confinements().await;
        self.follow_held(&wanted).await;
        let seen = self.serving.state().seen.replace(current.clone());
        if seen.as_ref().is_none_or(|seen| seen.id != current.id) {
            self.log_conflicts(seen.as_deref(), &current);
        }
        self.serving.attempts.send_replace(());
    }

    /// Tells the served snapshot which documents restricted operators have written, because that
    /// limits what their routes may purge from the cache.
    async fn follow_confinements(self: &Arc<Self>) {
        let snapshot = self.node.snapshot.load_full();
        let served = self.serving.state().served.clone();
        if let Some(served) = served {
            let confinements = self
                .offload(move |documents| documents.composer.confinements(&served))
                .await;
            snapshot.purge_scopes.set_confinements(confinements);
        }
    }

    /// Returns the stored version of the configuration, and that version with the changes still in
    /// a canary trial. Drops trials that are over.
    async fn current_and_wanted(self: &Arc<Self>) -> (Arc<Version>, Arc<Version>) {
        let now = self.world.now();
        let drafts = self.retain_running_trials(now);

        self.offload(move |documents| {
            let current = documents.composer.current(now);
            let wanted = documents.composer.with_drafts(&drafts, now);
            (current, wanted)
        })
        .await
    }

    /// Drops the trials that have expired or whose change is stored by now, and returns the changes
    /// of the others.
    fn retain_running_trials(&self, now: Instant) -> Vec<Change> {
        let ServingState {
            trials, watches, ..
        } = &mut *self.serving.state();
        trials.retain(|_, (change, until)| *until > now && !self.is_stored(change.lead()));
        watches.retain(|id, _| trials.contains_key(id));

        trials.values().map(|(change, _)| change.clone()).collect()
    }

    fn is_stored(&self, head: &Head) -> bool {
        let revision = &head.revision;
        self.library
            .with_heads(|heads| heads.has(&revision.document, &revision.node, revision.stamp))
    }

    async fn stored_version(self: &Arc<Self>) -> Arc<Version> {
        let (current, _) = self.current_and_wanted().await;
        current
    }

    /// Serves `wanted`, which is the stored version `current` plus any changes on trial, unless a
    /// hold forbids it. If loading fails, the node goes on hold.
    async fn switch_to(self: &Arc<Self>, current: &Version, mut wanted: Arc<Version>) {
        let now = self.world.now();
        let (served, hold, is_retry_due) = {
            let mut state = self.serving.state();
            let is_retry_due = state.retry_held_at.take_if(|at| *at <= now).is_some();
            (state.served.clone(), state.hold.clone(), is_retry_due)
        };

        if !wanted.has_changes() {
            let served_has_changes = served.as_ref().is_some_and(|served| served.has_changes());
            if !served_has_changes {
                // Either the cluster has had no change yet, or the node has lost its changes and
                // has started with an earlier version. It keeps serving what it has.
                self.serving.state().hold = None;
                return;
            }

            // The first change of a cluster has failed its trial, so nothing is left to serve.
            wanted = self.composer.earlier(Default::default(), now);
        }

        let is_trial = wanted.id != current.id;
        let has_new_contents = served
            .as_ref()
            .is_none_or(|served| served.contents != wanted.contents);

        let diff = if has_new_contents {
            if hold.as_ref().is_some_and(|hold| !hold.allows(&wanted, now)) {
                return;
            }
            match self.load_under_crash_guard(&wanted, is_trial).await {
                Ok(diff) => diff,
                Err(why) => return self.go_on_hold(&wanted, why).await,
            }
        } else if is_retry_due {
            // Tries the documents that are held back again. What is served stays if this fails.
            let retry = self.load(&wanted, is_trial, Attempt::Retry).await;
            retry.unwrap_or(None)
        } else {
            None
        };

        self.record_served(wanted.clone(), is_trial);
        self.plan_retry(self.world.now().saturating_duration_since(now));
        if let Some(diff) = diff {
            self.log_served(served.as_deref(), &wanted, &diff, is_trial);
        }
    }

    /// Loads a version for the first time. Before that, records on disk what is to blame if the
    /// node crashes with it.
    async fn load_under_crash_guard(
        self: &Arc<Self>,
        version: &Arc<Version>,
        is_trial: bool,
    ) -> Result<Option<ConfigDiff>, String> {
        self.serving.state().guarded = None;

        // A crash with a change on trial must not be blamed on the stored configuration.
        if is_trial {
            self.update_crash_guard(CrashGuard::suspend).await;
        } else {
            self.update_crash_guard(|guard| guard.before_loading(version.id))
                .await;
        }

        self.load(version, is_trial, Attempt::First).await
    }

    /// Schedules the next attempt at the documents that are held back, if there are any. `took` is
    /// the duration of the last attempt.
    fn plan_retry(&self, took: Duration) {
        let mut state = self.serving.state();
        if self.gateway().held.is_empty() {
            state.retry_held_at = None;
        } else if state.retry_held_at.is_none() {
            state.retry_held_at = Some(self.world.now() + RETRY_INTERVAL.max(took * RETRY_FACTOR));
        }
    }

    /// Assembles and serves a version of the configuration, and returns what has changed. `None`
    /// for a retry in which the same documents still cannot be served.
    async fn load(
        self: &Arc<Self>,
        version: &Arc<Version>,
        is_trial: bool,
        attempt: Attempt,
    ) -> Result<Option<ConfigDiff>, String> {
        let host = self.host()?;
        let mut unprepared = Unprepared::default();
        loop {
            let gateway = self
                .assemble_served(&version.contents, &unprepared, Arc::default())
                .await
                .map_err(|unusable| unusable.summary())?;
            if attempt == Attempt::Retry && gateway.held.documents == self.gateway().held.documents
            {
                return Ok(None);
            }

            let error = match host.serve(gateway, is_trial).await {
                Ok(diff) => return Ok(Some(diff)),
                Err(error) => error,
            };
            let may_retry = unprepared.record(&error, &[]);
            if !may_retry {
                return Err(error.to_string());
            }
        }
    }

    /// Assembles the configuration that this node would serve from these documents, on another
    /// thread.
    pub(super) async fn assemble_served(
        self: &Arc<Self>,
        contents: &Contents,
        unprepared: &Unprepared,
        changed: Arc<[Arc<str>]>,
    ) -> Result<Arc<GatewayConfig>, Unusable> {
        let contents = contents.clone();
        let unprepared = unprepared.clone();
        let now = self.world.now();

        let assembled = self
            .offload(move |documents| {
                let served = documents.gateway();
                let fallbacks = unprepared.fallbacks(&served, &changed);
                documents.composer.assemble_once(&contents, fallbacks, now)
            })
            .await?;
        Ok(assembled.gateway)
    }

    /// Records that the node now serves this version of the configuration. That ends a hold, and
    /// updates the node's readiness and its guard against crash loops.
    fn record_served(&self, version: Arc<Version>, is_trial: bool) {
        let id = version.id;
        let now = self.world.now();
        let has_documents = !version.merged.list.is_empty();

        let mut state = self.serving.state();
        state.served = has_documents.then_some(version);

        // Crashes are blamed only on stored documents, not on a change on trial.
        if !has_documents {
            state.guarded = None;
            self.library.guard(CrashGuard::suspend);
        } else if is_trial {
            let was_guarded = state.guarded.take().is_some();
            if was_guarded {
                self.library.guard(CrashGuard::suspend);
            }
        } else if state.guarded != Some(id) {
            state.guarded = Some(id);
            self.library.guard(|guard| guard.serves(id, now));
        }

        let ended_hold = state.hold.take();
        drop(state);

        if !is_trial {
            self.node.snapshot.load().end_trials(&*self.world);
            self.note_answers_of_trials();
        }

        self.publish_readiness();
        if ended_hold.is_some() {
            let name = &*self.name;
            let text = format!("{name} resumed serving the cluster configuration");
            self.log(LogLevel::Info, "resumed", name, text);
        }
    }

    async fn go_on_hold(self: &Arc<Self>, wanted: &Version, why: String) {
        self.composer.forget_assembled();
        let hold = Hold::unusable(wanted, why.clone(), self.world.now());
        let before = self.serving.state().hold.replace(hold);
        if before.is_none_or(|before| before.why != why) {
            self.log_hold(&why);
        }
        self.update_crash_guard(CrashGuard::resume).await;
    }

    pub(super) fn log_hold(&self, why: &str) {
        let serves = if self.serving.state().served.is_some() {
            "kept its previous configuration"
        } else {
            "has no configuration"
        };

        self.log(
            LogLevel::Warn,
            "held",
            &*self.name,
            format!("{} {serves}: {why}", self.name),
        );
    }

    /// Updates the state that detects crash loops caused by a configuration, and writes it to the
    /// disk. It waits at most `DISK_WAIT`, so that a bad disk blocks no change.
    pub(super) async fn update_crash_guard(self: &Arc<Self>, change: impl FnOnce(&mut CrashGuard)) {
        self.library.guard(change);
        let _ = tokio::time::timeout(DISK_WAIT, self.store()).await;
    }

    /// Suspends the crash guard, so that the node's end does not count as a crash. Call it when the
    /// node has drained.
    pub async fn stop(self: &Arc<Self>) {
        self.update_crash_guard(CrashGuard::suspend).await;
    }

    /// Returns the served configuration if it is made of exactly these document contents, none held
    /// back, and no switch is under way.
    pub(super) fn served_gateway(&self, contents: &Contents) -> Option<Arc<GatewayConfig>> {
        let _turn = self.serving.turn.try_lock().ok()?;
        let state = self.serving.state();
        if state.served.as_ref()?.contents != *contents {
            return None;
        }

        let gateway = self.gateway();
        gateway.held.is_empty().then_some(gateway)
    }

    /// Marks the node as awaiting its configuration if it should serve documents, and has none or
    /// only routes that answer 503.
    pub(super) fn publish_readiness(&self) {
        let snapshot = self.node.snapshot.load();
        let serves_nothing = self.serving.state().served.is_none()
            || snapshot.closed.are_all(snapshot.gateway.without_objects());
        self.node
            .status
            .set_awaits_configuration(self.is_source() && serves_nothing);
    }

    /// Waits until the node has processed all configuration changes that its replicated records
    /// announce.
    pub async fn until_current(&self) {
        self.until(|| self.has_seen_all_records()).await;
    }

    fn has_seen_all_records(&self) -> bool {
        let Some(seen) = self.serving.state().seen.clone() else {
            return false;
        };
        self.node
            .records
            .with_document_records(|records| records.values().all(|record| seen.knows(record)))
    }

    /// Returns once the node has something to serve.
    pub async fn until_configured(&self) {
        self.until(|| !self.node.status.awaits_configuration())
            .await;
    }

    async fn until(&self, is_done: impl Fn() -> bool) {
        let mut attempts = self.serving.attempts.subscribe();

        // The sender lives as long as `self`.
        while !is_done() && attempts.changed().await.is_ok() {}
    }

    fn log_served(
        &self,
        before: Option<&Version>,
        served: &Version,
        diff: &ConfigDiff,
        is_trial: bool,
    ) {
        let changed = changed_revisions(before, served);
        if let [only] = changed[..]
            && let Some(head) = self.library.head(only)
        {
            let document = ChangedDocument {
                name: head.revision.document.to_string(),
                revision: head.id.short().to_string(),
                author: head.revision.author.to_string(),
            };
            self.node
                .telemetry
                .changes
                .name_document(&self.gateway().revision, document);
        }

        let what = self.describe_new_documents(&changed, served);
        let (kind, verb) = if is_trial {
            ("on_trial", "on trial")
        } else {
            ("served", "served")
        };

        self.log(
            LogLevel::Info,
            kind,
            served.id.short(),
            format!("{verb} ({}): {what}; {diff}", self.gateway().revision),
        );
    }

    /// Says for the log what is new in `after`: the revision if one document has changed, a sample
    /// if a change set has changed some of the documents, and otherwise how many `after` has.
    fn describe_new_documents(&self, changed: &[BlobId], after: &Version) -> String {
        let total = after.contents.len();

        match changed.first().and_then(|id| self.library.head(*id)) {
            Some(head) if changed.len() == 1 => describe(&head),
            Some(head) if head.revision.set.is_some() && changed.len() < total => {
                format!("{} documents, including {}", changed.len(), describe(&head))
            }
            _ => format!("{total} documents"),
        }
    }

    /// Begins a reload of the node's local configuration file, and adds the cluster's configuration
    /// documents if the file asks for them. If the latest documents cannot be served with the new
    /// file, the node keeps the documents that it is serving.
    pub async fn begin_reload(
        self: &Arc<Self>,
        own: GatewayConfig,
    ) -> Result<OwnReload<'_>, Unusable> {
        let turn = self.serving.turn.lock().await;
        let own = Arc::new(own);
        self.composer.forget_assembled();
        let served = self.gateway();

        // The rules of operators name auth providers, and the admin API reads them only at the
        // start. With another source, the same name would mean another provider: one of the
        // document `main` instead of one of the local file, or the other way round.
        if own.config.source != served.config.source && self.has_operator_rules {
            return Err(Unusable::Other(
                "changing `source` in `[config]` requires a restart when `[[admin.operators]]` is \
                 configured"
                    .into(),
            ));
        }

        let mut reload = OwnReload {
            gateway: own.clone(),
            own,
            version: None,
            unprepared: Unprepared::default(),
            _turn: turn,
        };
        if reload.own.config.source == ConfigOrigin::File {
            return Ok(reload);
        }

        let version = if self.is_source() {
            self.serving.state().served.clone()
        } else {
            // The reload switches the node from its local file to the cluster's documents.
            Some(self.stored_version().await)
        };

        reload.version = version.filter(|version| !version.merged.list.is_empty());
        let mut assembled = self.add_documents(&mut reload).await;
        if assembled.is_err() && self.serving.is_held_as_unusable() {
            // The new file does not fit the served documents, but it may have been written for the
            // newer ones that this node could not serve with the old file.
            reload.version = Some(self.stored_version().await);
            assembled = self.add_documents(&mut reload).await;
        }

        assembled.map(|()| reload)
    }

    /// After a reload has failed on a configuration document, assembles the configuration again
    /// without the failed part. Returns whether there is a new configuration to try.
    pub async fn retry_reload(
        self: &Arc<Self>,
        reload: &mut OwnReload<'_>,
        error: &StartError,
    ) -> bool {
        let may_retry = reload.unprepared.record(error, &[]);
        may_retry && self.add_documents(reload).await.is_ok()
    }

    /// Combines the cluster's configuration documents with the reloaded local file. A document
    /// whose secret has gone stays as it is served. If the new file would make a document's routes
    /// answer 503, the reload fails.
    async fn add_documents(self: &Arc<Self>, reload: &mut OwnReload<'_>) -> Result<(), Unusable> {
        let Some(version) = reload.version.clone() else {
            return Ok(());
        };

        let own = reload.own.clone();
        let unprepared = reload.unprepared.clone();
        reload.gateway = self
            .offload(move |documents| {
                documents.assemble_for_reload(&own, &version.contents, &unprepared)
            })
            .await?;
        Ok(())
    }

    fn assemble_for_reload(
        &self,
        own: &GatewayConfig,
        contents: &Contents,
        unprepared: &Unprepared,
    ) -> Result<Arc<GatewayConfig>, Unusable> {
        let served = self.gateway();
        let fallbacks = unprepared.fallbacks(&served, &[]);
        let assembled = self.composer.assemble(own, contents, Some(fallbacks))?;

        for (name, held) in &assembled.gateway.held.documents {
            let starts_answering_503 =
                held.state == HeldState::Closed && !served.held.is(name, HeldState::Closed);
            if starts_answering_503 {
                // Without fallbacks, the assembly reports the problem with its place in the file.
                self.composer.assemble(own, contents, None)?;
                return Err(Unusable::Other(held.why.clone()));
            }
        }

        Ok(assembled.gateway)
    }

    /// Records that a reload has succeeded. Call it once the node serves [`OwnReload::gateway`].
    pub fn finish_reload(&self, reload: OwnReload<'_>) {
        let mut state = self.serving.state();
        state.served = reload.version;
        if state.served.is_none() {
            state.guarded = None;
        }

        if reload.gateway.config.source == ConfigOrigin::File {
            state.hold = None;
            self.library.guard(CrashGuard::suspend);
        } else if let Some(hold) = &mut state.hold
            && !hold.is_after_crashes()
        {
            // The new file may fit the documents that the old one did not, so they are tried now.
            hold.retry_at = self.world.now();
        }
        drop(state);

        self.plan_retry(Duration::ZERO);
        self.publish_readiness();
        self.serving.work_available.notify_one();
    }
}

/// Returns the revisions of the documents that are new in `after`.
fn changed_revisions(before: Option<&Version>, after: &Version) -> Vec<BlobId> {
    let before = before
        .map(|before| before.merged.list.clone())
        .unwrap_or_default();
    let differing = after.merged.list.differing(&before);
    differing
        .filter_map(|(_, [new, _old])| Some(new?.revision))
        .collect()
}
