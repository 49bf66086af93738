//! Lists and watches one kind of object. Only a complete list or an event says that an object is gone; an error never does.

use crate::{
    outbound::{
        http_client::HttpClientError,
        kubernetes::{ApiError, ApiSession, KubernetesApi, SILENCE_MAX, STABLE, WatchEvent},
    },
    telemetry::events::{Event, EventKind, EventLog},
};
use cluster::{World, backoff::backoff, lock};
use config::{
    objects::{Object, ObjectData, ObjectKey, ObjectKind, Write, WriteResult},
    percent,
};
use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use tokio::{sync::Notify, time::sleep};

/// Objects in one page of a list. A page is parsed as a whole, at many times its size.
const PAGE: usize = 100;
const PAGES_MAX: usize = 100_000;

/// Less than [`SILENCE_MAX`], because a watch of Secrets may get no bookmarks.
const WATCH_SECONDS: u64 = 75;

const RETRY_WAIT_MIN: Duration = Duration::from_millis(200);
const RETRY_WAIT_MAX: Duration = Duration::from_secs(5);
/// How often a kind is looked for whose definition is not installed.
const DEFINITION_WAIT: Duration = Duration::from_secs(60);

pub(super) enum Change {
    Put(Object),
    Remove(ObjectKey),
    List(ObjectKind, Arc<str>, Vec<Object>),
    Data(ObjectKey, ObjectData),
    Written(Write, WriteResult),
}

pub(super) struct Inbox {
    content: Mutex<InboxContent>,
    changed: Notify,
}

struct InboxContent {
    changes: Vec<Change>,
    /// For each watch: whether it has had a list, and whether it fails now.
    watches: Vec<(bool, bool)>,
}

impl Inbox {
    pub(super) fn new(watches: usize) -> Self {
        Self { content: Mutex::new(InboxContent { changes: Vec::new(), watches: vec![(false, false); watches] }), changed: Notify::new() }
    }

    fn lock(&self) -> MutexGuard<'_, InboxContent> {
        lock(&self.content)
    }

    pub(super) fn push(&self, change: Change) {
        self.lock().changes.push(change);
        self.wake();
    }

    /// Also returns whether these have the first list of every watch, or earlier ones had.
    pub(super) fn take(&self) -> (Vec<Change>, bool) {
        let mut content = self.lock();
        (std::mem::take(&mut content.changes), content.watches.iter().all(|(is_listed, _)| *is_listed))
    }

    pub(super) fn are_all_listed(&self) -> bool {
        self.lock().watches.iter().all(|(is_listed, _)| *is_listed)
    }

    pub(super) fn has_failing_watch(&self) -> bool {
        self.lock().watches.iter().any(|(_, is_failing)| *is_failing)
    }

    /// Whether the API server has said something that has not been taken yet.
    pub(super) fn has_list(&self) -> bool {
        self.lock().changes.iter().any(|change| matches!(change, Change::List(..)))
    }

    /// Returns whether that has changed if any watch fails.
    fn set_failing(&self, position: usize, is_failing: bool) -> bool {
        let mut content = self.lock();
        let any = |content: &InboxContent| content.watches.iter().any(|(_, is_failing)| *is_failing);
        let before = any(&content);
        content.watches[position] = (content.watches[position].0 || !is_failing, is_failing);
        self.wake();
        before != any(&content)
    }

    pub(super) fn wake(&self) {
        self.changed.notify_one();
    }

    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }
}

pub(super) struct Watch {
    pub(super) world: Arc<dyn World>,
    pub(super) api: Arc<KubernetesApi>,
    pub(super) inbox: Arc<Inbox>,
    pub(super) events: Arc<EventLog>,
    pub(super) position: usize,
    pub(super) kind: ObjectKind,
    /// Empty for all.
    pub(super) namespace: Arc<str>,
}

impl Watch {
    pub(super) async fn run(self) {
        let mut failures = 0;
        let mut lacks_definition = false;
        loop {
            let begun = self.world.now();
            let Err(error) = self.follow().await;
            failures = if self.world.now().saturating_duration_since(begun) >= STABLE { 1 } else { failures + 1 };
            if error.is_not_found() && self.kind.is_custom() {
                if !std::mem::replace(&mut lacks_definition, true) {
                    self.log("no_definition", format!("the API server does not know {}; it is looked for every minute", self.kind.name()));
                }
                self.set_working();
                // An API server that has just started may not serve it yet.
                sleep(backoff(failures, self.world.random_u64(), Duration::from_secs(1), DEFINITION_WAIT)).await;
                continue;
            }
            if !error.is_too_old() && self.inbox.set_failing(self.position, true) {
                let help = if error.is_forbidden() { "; the Helm chart has the rights that are needed" } else { "" };
                self.log(
                    "api_away",
                    format!("{} cannot be watched, and the objects that are known stay in use: {error}{help}", self.kind.name()),
                );
            }
            sleep(backoff(failures, self.world.random_u64(), RETRY_WAIT_MIN, RETRY_WAIT_MAX)).await;
        }
    }

    fn set_working(&self) {
        if self.inbox.set_failing(self.position, false) {
            self.log("api_back", "all objects are watched again".into());
        }
    }

    fn log(&self, what: &'static str, text: String) {
        self.events.log("kubernetes", Event::new(EventKind::Config, what, "kubernetes", text, self.world.wall_time()));
    }

    /// Lists, and then watches until that fails.
    async fn follow(&self) -> Result<std::convert::Infallible, ApiError> {
        let (objects, mut version) = self.list().await?;
        self.inbox.push(Change::List(self.kind, self.namespace.clone(), objects));
        loop {
            let query =
                format!("watch=1&allowWatchBookmarks=true&timeoutSeconds={WATCH_SECONDS}&resourceVersion={}", percent::encode(&version));
            let begun = self.world.now();
            let mut events = self.api.watch_as(&format!("{}?{query}", self.kind.path(&self.namespace)), self.kind.has_data()).await?;
            self.set_working();
            while let Some(event) = events.next(SILENCE_MAX).await? {
                match event {
                    WatchEvent::Present(object) => self.inbox.push(Change::Put(Object::read(self.kind, &object))),
                    WatchEvent::Deleted(object) => self.inbox.push(Change::Remove(ObjectKey::of(self.kind, &object))),
                    WatchEvent::Bookmark => {}
                }
            }
            events.version.take().into_iter().for_each(|last| version = last);
            if self.world.now().saturating_duration_since(begun) < STABLE {
                return Err(ApiError::Invalid("a watch has ended at once".into()));
            }
        }
    }

    async fn list(&self) -> Result<(Vec<Object>, String), ApiError> {
        let mut session = ApiSession::new(self.api.clone());
        let mut objects = Vec::new();
        let mut next = String::new();
        let mut limit = PAGE;
        for _ in 0..PAGES_MAX {
            let path = format!("{}?limit={limit}&continue={}", self.kind.path(&self.namespace), percent::encode(&next));
            let page = match session.list(&path, self.kind.has_data()).await {
                Err(ApiError::Http(HttpClientError::BodyTooLong)) if limit > 1 => {
                    limit /= 4;
                    continue;
                }
                page => page?,
            };
            let version = page["metadata"]["resourceVersion"].as_str().filter(|_| page.get("items").is_some());
            let version = version.ok_or_else(|| ApiError::Invalid("a list lacks its version or its items".into()))?;
            objects.extend(page["items"].as_array().into_iter().flatten().map(|object| Object::read(self.kind, object)));
            next = page["metadata"]["continue"].as_str().unwrap_or_default().into();
            if next.is_empty() {
                return Ok((objects, version.into()));
            }
        }
        Err(ApiError::Invalid("a list does not end".into()))
    }
}
