//! Has the node serve the current documents, with the drafts that are on trial here. If it cannot, it holds: it goes on with the whole
//! configuration that it had, and says why.

mod first;

use super::{
    Documents,
    composer::{Unusable, Version},
    lock,
    reports::describe,
    trial_watch::TrialWatch,
};
use cluster::documents::{BlobId, Contents, CrashGuard, Head};
use config::{ConfigDiff, ConfigOrigin, GatewayConfig};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};
use tokio::sync::{Notify, watch};

/// How soon a configuration that could not be served is tried again: a missing secret may have come.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// How long a change waits for the disk to note it.
const DISK_WAIT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Serving {
    state: Mutex<ServingState>,
    /// Held while the configuration is changed.
    turn: tokio::sync::Mutex<()>,
    pub(super) work_available: Notify,
    /// Changes after each attempt.
    pub(super) attempts: watch::Sender<()>,
}

#[derive(Default)]
pub(super) struct ServingState {
    /// `None` if the node serves its own files, or nothing yet.
    pub(super) served: Option<Arc<Version>>,
    /// The latest state that the node has looked at, without drafts.
    pub(super) seen: Option<Arc<Version>>,
    pub(super) hold: Option<Hold>,
    /// The list that the crash guard knows as served.
    guarded: Option<BlobId>,
    /// Drafts with the end of their lease.
    pub(super) trials: BTreeMap<BlobId, (Arc<Head>, Instant)>,
    /// For those of `trials` that are served.
    pub(super) watches: BTreeMap<BlobId, Arc<TrialWatch>>,
}

#[derive(Clone)]
pub(super) struct Hold {
    pub(super) why: String,
    retry_at: Instant,
    cause: HoldCause,
}

#[derive(Clone)]
enum HoldCause {
    /// This list cannot be served.
    Unusable(BlobId),
    /// The node has crashed with these documents, each with this content or without any.
    Crashes(Vec<(Arc<str>, Option<BlobId>)>),
}

/// A reload of the node's own file, during which no change of documents is served.
pub(crate) struct OwnReload<'d> {
    pub(crate) gateway: Arc<GatewayConfig>,
    version: Option<Arc<Version>>,
    _turn: tokio::sync::MutexGuard<'d, ()>,
}

impl Hold {
    fn unusable(version: &Version, why: String, now: Instant) -> Self {
        Self { why, retry_at: now + RETRY_INTERVAL, cause: HoldCause::Unusable(version.id) }
    }

    fn allows(&self, wanted: &Version, now: Instant) -> bool {
        now >= self.retry_at
            || match &self.cause {
                HoldCause::Unusable(list) => *list != wanted.id,
                HoldCause::Crashes(suspects) => suspects.iter().any(|(name, content)| wanted.contents.get(name) != content.as_ref()),
            }
    }

    pub(super) fn is_after_crashes(&self) -> bool {
        matches!(self.cause, HoldCause::Crashes(_))
    }
}

impl Serving {
    pub(super) fn state(&self) -> MutexGuard<'_, ServingState> {
        lock(&self.state)
    }

    /// When [`Documents::refresh`] has something to do by itself.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let state = self.state();
        state.trials.values().map(|(_, until)| *until).chain(state.hold.as_ref().map(|hold| hold.retry_at)).min()
    }
}

impl Documents {
    /// Serves what has changed.
    pub(super) async fn refresh(self: &Arc<Self>) {
        let _turn = self.serving.turn.lock().await;
        let (current, wanted) = self.wanted().await;
        if self.is_source() {
            self.switch_to(&current, wanted).await;
        }
        let seen = self.serving.state().seen.replace(current.clone());
        if seen.as_ref().is_none_or(|seen| seen.id != current.id) {
            self.log_conflicts(seen.as_deref(), &current);
        }
        self.serving.attempts.send_replace(());
    }

    /// The current state, and the same with the drafts whose trial goes on.
    async fn wanted(self: &Arc<Self>) -> (Arc<Version>, Arc<Version>) {
        let now = self.world.now();
        let drafts: Vec<Arc<Head>> = {
            let mut state = self.serving.state();
            let is_stored =
                |head: &Head| self.library.with_heads(|heads| heads.has(&head.revision.document, &head.revision.node, head.revision.stamp));
            state.trials.retain(|_, (head, until)| *until > now && !is_stored(head));
            let ServingState { trials, watches, .. } = &mut *state;
            watches.retain(|id, _| trials.contains_key(id));
            state.trials.values().map(|(head, _)| head.clone()).collect()
        };
        self.offload(move |it| (it.composer.current(now), it.composer.with_drafts(&drafts, now))).await
    }

    async fn switch_to(self: &Arc<Self>, current: &Version, mut wanted: Arc<Version>) {
        let now = self.world.now();
        let (served, hold) = {
            let state = self.serving.state();
            (state.served.clone(), state.hold.clone())
        };
        if wanted.merged.heads.latest().is_none() {
            // The first change of a cluster has failed its trial. Otherwise the node has lost its changes, and keeps what it serves.
            if served.as_ref().is_none_or(|served| served.merged.heads.latest().is_none()) {
                self.serving.state().hold = None;
                return;
            }
            wanted = self.composer.earlier(Default::default(), now);
        }
        let is_same = served.as_ref().is_some_and(|served| served.contents == wanted.contents);
        if !is_same && hold.as_ref().is_some_and(|hold| !hold.allows(&wanted, now)) {
            return;
        }
        let is_trial = wanted.id != current.id;
        let mut diff = None;
        if !is_same {
            let id = wanted.id;
            self.serving.state().guarded = None;
            self.note(|guard| if is_trial { guard.suspend() } else { guard.before_loading(id) }).await;
            match self.load(&wanted, is_trial).await {
                Ok(changed) => diff = Some(changed),
                Err(why) => return self.hold(&wanted, why).await,
            }
        }
        self.settle(wanted.clone(), is_trial);
        if let Some(diff) = diff {
            self.log_served(served.as_deref(), &wanted, &diff, is_trial);
        }
    }

    async fn load(self: &Arc<Self>, version: &Arc<Version>, is_trial: bool) -> Result<ConfigDiff, String> {
        let (version, now) = (version.clone(), self.world.now());
        let assembled = self.offload(move |it| it.composer.assemble_once(&it.gateway(), &version.contents, now)).await;
        self.host()?.serve(assembled.map_err(|unusable| unusable.summary())?.gateway, is_trial).await
    }

    /// Notes that a version is served.
    fn settle(&self, version: Arc<Version>, is_trial: bool) {
        let (id, now, exists) = (version.id, self.world.now(), !version.merged.list.0.is_empty());
        let held = {
            let mut state = self.serving.state();
            state.served = exists.then_some(version);
            let guarded = (exists && !is_trial).then_some(id);
            if std::mem::replace(&mut state.guarded, guarded) != guarded || !exists {
                self.library.guard(|guard| if guarded.is_some() { guard.serves(id, now) } else { guard.suspend() });
            }
            state.hold.take()
        };
        if !is_trial {
            self.node.snapshot.load().end_trials();
        }
        self.publish_readiness();
        if held.is_some() {
            self.log("resumed", &*self.name, format!("{} serves the configuration of the cluster again", self.name));
        }
    }

    async fn hold(self: &Arc<Self>, wanted: &Version, why: String) {
        self.composer.forget_assembled();
        let before = self.serving.state().hold.replace(Hold::unusable(wanted, why.clone(), self.world.now()));
        if before.is_none_or(|before| before.why != why) {
            self.log_hold(&why);
        }
        self.note(CrashGuard::resume).await;
    }

    pub(super) fn log_hold(&self, why: &str) {
        let serves = if self.serving.state().served.is_some() { "keeps its last configuration" } else { "has no configuration" };
        self.log("held", &*self.name, format!("{} {serves}: {why}", self.name));
    }

    /// Changes the guard and stores it. A disk that is full or hangs keeps no change from being served.
    pub(super) async fn note(self: &Arc<Self>, change: impl FnOnce(&mut CrashGuard)) {
        self.library.guard(change);
        let _ = tokio::time::timeout(DISK_WAIT, self.store()).await;
    }

    /// To be called when the node has drained.
    pub(crate) async fn stop(self: &Arc<Self>) {
        self.note(CrashGuard::suspend).await;
    }

    /// What the node serves, if that is made of exactly these contents.
    pub(super) fn served_gateway(&self, contents: &Contents) -> Option<Arc<GatewayConfig>> {
        let _turn = self.serving.turn.try_lock().ok()?;
        self.serving.state().served.as_ref().filter(|served| served.contents == *contents).map(|_| self.gateway())
    }

    pub(super) fn publish_readiness(&self) {
        self.node.status.set_awaits_configuration(self.is_source() && self.serving.state().served.is_none());
    }

    fn log_served(&self, before: Option<&Version>, now: &Version, diff: &ConfigDiff, is_trial: bool) {
        let before = before.map(|before| &before.merged.list);
        let changed = now.merged.list.0.iter().filter(|(name, entry)| entry.served.as_ref() != before.and_then(|list| list.version(name)));
        let changed: Vec<BlobId> = changed.filter_map(|(_, entry)| Some(entry.served.as_ref()?.revision)).collect();
        let what = match changed.first().and_then(|id| self.library.head(*id)) {
            Some(head) if changed.len() == 1 => describe(&head),
            _ => format!("{} documents", now.contents.len()),
        };
        let (kind, verb) = if is_trial { ("on_trial", "on trial") } else { ("served", "served") };
        self.log(kind, now.id.short(), format!("{verb} ({}): {what}; {diff}", self.gateway().revision));
    }

    /// Adds the documents to what was read from the node's own file, if that asks for them. If the current ones cannot be served with
    /// it, those that are served stay.
    pub(crate) async fn begin_reload(self: &Arc<Self>, own: GatewayConfig) -> Result<OwnReload<'_>, Unusable> {
        let (turn, own) = (self.serving.turn.lock().await, Arc::new(own));
        self.composer.forget_assembled();
        let served = self.gateway();
        // The admin API keeps the providers' names from its start, and with documents the same name would mean one of `main`.
        if own.config.source != served.config.source && self.has_operator_rules {
            return Err(Unusable::Other("with [[admin.operators]], a change of `source` in [config] needs a restart".into()));
        }
        if own.config.source == ConfigOrigin::File {
            return Ok(OwnReload { gateway: own, version: None, _turn: turn });
        }
        let version = if self.is_source() { self.serving.state().served.clone() } else { Some(self.wanted().await.0) };
        let Some(mut version) = version.filter(|version| !version.merged.list.0.is_empty()) else {
            return Ok(OwnReload { gateway: own, version: None, _turn: turn });
        };
        let assemble = |contents: Contents| {
            let own = own.clone();
            self.offload(move |it| it.composer.assemble(&own, &contents))
        };
        let mut assembled = assemble(version.contents.clone()).await;
        if assembled.is_err() && self.serving.state().hold.as_ref().is_some_and(|hold| !hold.is_after_crashes()) {
            // The new file may be made for the change that this node holds back.
            version = self.wanted().await.0;
            assembled = assemble(version.contents.clone()).await;
        }
        Ok(OwnReload { gateway: assembled?.gateway, version: Some(version), _turn: turn })
    }

    /// To be called once the node serves [`OwnReload::gateway`].
    pub(crate) fn finish_reload(&self, reload: OwnReload<'_>) {
        let mut state = self.serving.state();
        state.served = reload.version;
        state.guarded = state.guarded.filter(|_| state.served.is_some());
        match &mut state.hold {
            hold if reload.gateway.config.source == ConfigOrigin::File => {
                *hold = None;
                self.library.guard(CrashGuard::suspend);
            }
            Some(hold) if !hold.is_after_crashes() => hold.retry_at = self.world.now(),
            _ => {}
        }
        drop(state);
        self.publish_readiness();
        self.serving.work_available.notify_one();
    }
}
