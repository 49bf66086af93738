//! Lists and watches one kind of Kubernetes object. An object counts as deleted only if a complete
//! list or a watch event shows that, never because of an error.

use cluster::{
    World,
    backoff::backoff,
    lock,
    log::{LogArea, LogLevel},
};
use outbound::{
    http_client::HttpClientError,
    kubernetes::{
        ApiError, ApiSession, Collection, KubernetesApi, ListPage, SILENCE_MAX, STABLE, WatchEvent,
        may_resume,
    },
};
use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use telemetry::events::{Event, EventKind, EventLog};
use tokio::{sync::Notify, time::sleep};
use translate::objects::{Object, ObjectData, ObjectKey, ObjectKind, Write, WriteResult};

/// The number of Kubernetes objects in one page of a list. A page is parsed as a whole, at many
/// times its size.
const PAGE: usize = 100;
const PAGES_MAX: usize = 100_000;

/// How long one watch request lasts. It is less than [`SILENCE_MAX`], because a watch of Secrets
/// may get no bookmarks.
const WATCH_DURATION: Duration = Duration::from_secs(75);

const RETRY_WAIT_MIN: Duration = Duration::from_millis(200);
const RETRY_WAIT_MAX: Duration = Duration::from_secs(5);
/// The longest wait between attempts to list a kind of object whose CRD is not installed.
const DEFINITION_WAIT: Duration = Duration::from_secs(60);
/// How long a 404 for Gateways or routes counts as a failure rather than a missing CRD. An API
/// server that has just started may not serve a kind yet.
const DEFINITION_DOUBT: Duration = Duration::from_secs(8);

pub(super) enum Change {
    Put(Object),
    Remove(ObjectKey),
    List(ObjectKind, Arc<str>, Vec<Object>),
    /// The Kubernetes objects of this kind and namespace cannot be listed, and the node does not
    /// wait for them.
    Unknown(ObjectKind, Arc<str>),
    Data(ObjectKey, ObjectData),
    /// The API server has answered 404 for the object that a watch has shown with this version.
    Gone(ObjectKey, Arc<str>),
    Written(Write, WriteResult),
}

pub(super) struct Inbox {
    content: Mutex<InboxContent>,
    changed: Notify,
}

struct InboxContent {
    changes: Vec<Change>,
    watches: Vec<WatchStatus>,
}

#[derive(Clone, Copy)]
struct WatchStatus {
    /// Whether the node has stopped waiting for the initial list of objects of this Kubernetes
    /// watch.
    is_listed: bool,
    state: WatchState,
}

/// Changes of Kubernetes objects that watches have collected, and that are applied together.
pub(super) struct ChangeBatch {
    pub(super) changes: Vec<Change>,
    /// Whether these changes or earlier ones include the initial list of objects of every
    /// Kubernetes watch.
    pub(super) are_all_listed: bool,
}

/// The result of setting a Kubernetes watch's state: its earlier state, and whether the answer to
/// "is any watch failing?" has changed.
struct WatchTransition {
    earlier: WatchState,
    /// Whether the result of [`Inbox::has_failing_watch`] has changed.
    has_turned: bool,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum WatchState {
    Starting,
    Watching,
    /// The Kubernetes API server is down or refuses the watch. A new shoal pod is unready, and
    /// nothing is written to the API server.
    Failing,
    /// The CRD of the watched Kubernetes kind is not installed, or the kind is optional and the
    /// node may not list it.
    Undefined,
    /// Kubernetes denies access to the watched namespace, as it does once the namespace has been
    /// deleted. Only that namespace's objects are lost.
    Forbidden,
}

impl Inbox {
    pub(super) fn new(watches: usize) -> Self {
        let watches = vec![
            WatchStatus {
                is_listed: false,
                state: WatchState::Starting
            };
            watches
        ];

        Self {
            content: Mutex::new(InboxContent {
                changes: Vec::new(),
                watches,
            }),
            changed: Notify::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, InboxContent> {
        lock(&self.content)
    }

    pub(super) fn push(&self, change: Change) {
        self.lock().changes.push(change);
        self.wake();
    }

    /// Removes and returns the changes that the Kubernetes watches have collected.
    pub(super) fn take(&self) -> ChangeBatch {
        let mut content = self.lock();
        let are_all_listed = content.watches.iter().all(|watch| watch.is_listed);
        ChangeBatch {
            changes: std::mem::take(&mut content.changes),
            are_all_listed,
        }
    }

    pub(super) fn are_all_listed(&self) -> bool {
        self.lock().watches.iter().all(|watch| watch.is_listed)
    }

    pub(super) fn has_failing_watch(&self) -> bool {
        !self.watches_in(WatchState::Failing).is_empty()
    }

    /// Returns the indexes of the Kubernetes watches that are in this state.
    pub(super) fn watches_in(&self, state: WatchState) -> Vec<usize> {
        self.lock()
            .watches
            .iter()
            .enumerate()
            .filter(|(_, watch)| watch.state == state)
            .map(|(position, _)| position)
            .collect()
    }

    /// Whether the inbox holds a list from the API server that has not been taken yet.
    pub(super) fn has_list(&self) -> bool {
        self.lock()
            .changes
            .iter()
            .any(|change| matches!(change, Change::List(..)))
    }

    fn set_state(&self, position: usize, state: WatchState) -> WatchTransition {
        let mut content = self.lock();
        let any_fails = |content: &InboxContent| {
            content
                .watches
                .iter()
                .any(|watch| watch.state == WatchState::Failing)
        };

        let failed = any_fails(&content);
        let WatchStatus {
            is_listed,
            state: earlier,
        } = content.watches[position];
        content.watches[position] = WatchStatus {
            is_listed: is_listed || state != WatchState::Failing,
            state,
        };
        self.wake();

        WatchTransition {
            earlier,
            has_turned: failed != any_fails(&content),
        }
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
    /// The namespace that is watched. Empty for all namespaces.
    pub(super) namespace: Arc<str>,
}

impl Watch {
    pub(super) async fn run(self) {
        let mut failures = 0;
        let started = self.world.now();
        loop {
            let begun = self.world.now();
            let Err(error) = self.follow().await;
            let now = self.world.now();
            failures = if now.saturating_duration_since(begun) >= STABLE {
                1
            } else {
                failures + 1
            };

            let state = self.state_after(&error, now.saturating_duration_since(started));
            if let Some(state) = state {
                self.enter(state, Some(&error));
            }

            let longest = if state == Some(WatchState::Undefined) {
                DEFINITION_WAIT
            } else {
                RETRY_WAIT_MAX
            };

            sleep(backoff(
                failures,
                self.world.random_u64(),
                RETRY_WAIT_MIN,
                longest,
            ))
            .await;
        }
    }

    /// Returns the state of a Kubernetes watch after an error. `None` if its resource version is
    /// too old, so that it only has to list the objects again.
    fn state_after(&self, error: &ApiError, age: Duration) -> Option<WatchState> {
        let may_be_absent = self.kind.is_custom()
            && (!self.kind.is_core_of_gateway_api() || age >= DEFINITION_DOUBT);

        let is_withheld = self.kind.is_optional() && (error.is_forbidden() || error.is_not_found());

        if (error.is_not_found() && may_be_absent) || is_withheld {
            Some(WatchState::Undefined)
        } else if error.is_forbidden() && !self.namespace.is_empty() {
            Some(WatchState::Forbidden)
        } else {
            (!error.is_too_old()).then_some(WatchState::Failing)
        }
    }

    fn enter(&self, state: WatchState, error: Option<&ApiError>) {
        let kind = self.kind.name();
        if matches!(state, WatchState::Undefined | WatchState::Forbidden) {
            self.inbox
                .push(Change::Unknown(self.kind, self.namespace.clone()));
        }

        let WatchTransition {
            earlier,
            has_turned,
        } = self.inbox.set_state(self.position, state);

        let is_forbidden = error.is_some_and(ApiError::is_forbidden);
        let help = if is_forbidden {
            "; grant shoal's service account the required permissions, as the Helm chart does"
        } else {
            ""
        };

        let error = error.map(ToString::to_string).unwrap_or_default();
        match state {
            WatchState::Failing if has_turned => {
                self.log(
                    LogLevel::Warn,
                    "api_away",
                    format!("cannot watch {kind}, serving the last known objects: {error}{help}"),
                );
            }
            WatchState::Undefined if earlier != state && is_forbidden => {
                self.log(
                    LogLevel::Warn,
                    "forbidden",
                    format!("cannot watch {kind}, still serving other kinds: {error}{help}"),
                );
            }
            WatchState::Undefined if earlier != state => {
                self.log(
                    LogLevel::Warn,
                    "no_definition",
                    format!(
                        "the API server does not recognize {kind} (is its CRD installed?); \
                         checking again every minute"
                    ),
                );
            }
            WatchState::Forbidden if earlier != state => {
                self.log(
                    LogLevel::Warn,
                    "forbidden",
                    format!(
                        "cannot watch {kind} in namespace {}, still serving other namespaces: \
                         {error}{help}",
                        self.namespace
                    ),
                );
            }
            _ => {}
        }

        if has_turned && state != WatchState::Failing {
            self.log(
                LogLevel::Info,
                "api_back",
                "resumed watching all objects".into(),
            );
        }
    }

    fn log(&self, level: LogLevel, what: &'static str, text: String) {
        self.events.log(
            level,
            LogArea::Kubernetes,
            Event::new(
                EventKind::Config,
                what,
                "kubernetes",
                text,
                self.world.wall_time(),
            ),
        );
    }

    /// Lists the Kubernetes objects of this kind, and then watches them until that fails.
    async fn follow(&self) -> Result<!, ApiError> {
        let (collection, mut version) = self.list_in_served_version().await?;
        loop {
            let begun = self.world.now();
            let mut events = self
                .api
                .watch(&collection, &version, WATCH_DURATION)
                .await?;
            self.enter(WatchState::Watching, None);

            while let Some(event) = events.next(SILENCE_MAX).await? {
                match event {
                    WatchEvent::Present(object) => self
                        .inbox
                        .push(Change::Put(Object::read(self.kind, &object))),
                    WatchEvent::Deleted(object) => self
                        .inbox
                        .push(Change::Remove(ObjectKey::from_kind(self.kind, &object))),
                    WatchEvent::Bookmark => {}
                }
            }

            let lasted = self.world.now().saturating_duration_since(begun);
            if lasted < STABLE {
                return Err(ApiError::Invalid(
                    "the watch closed immediately after it started".into(),
                ));
            }

            if !may_resume(lasted, WATCH_DURATION) {
                version = self.list(&collection).await?;
            } else if let Some(last) = events.version {
                version = last;
            }
        }
    }

    /// Lists the objects in the newest version of their API that the server has. Returns that
    /// collection and its resource version.
    async fn list_in_served_version(&self) -> Result<(Collection, String), ApiError> {
        let mut older = self.kind.older_api_versions().iter();
        let mut collection = self.collection(self.kind.api_version());
        loop {
            match (self.list(&collection).await, older.next()) {
                (Err(error), Some(next)) if error.is_not_found() => {
                    collection = self.collection(next);
                }
                (listed, _) => return Ok((collection, listed?)),
            }
        }
    }

    fn collection(&self, api_version: &str) -> Collection {
        Collection {
            path: self.kind.path_in(api_version, &self.namespace),
            selector: None,
            only_metadata: self.kind.has_data(),
        }
    }

    /// Puts a list of all Kubernetes objects of this kind into the inbox, and returns its resource
    /// version.
    async fn list(&self, collection: &Collection) -> Result<String, ApiError> {
        let mut session = ApiSession::new(self.api.clone());
        let mut objects = Vec::new();
        let mut next = None;
        let mut limit = PAGE;
        for _ in 0..PAGES_MAX {
            let page = match session
                .list(
                    &collection.page_target(limit, next.as_deref()),
                    collection.only_metadata,
                )
                .await
            {
                Err(ApiError::Http(HttpClientError::BodyTooLong)) if limit > 1 => {
                    limit /= 4;
                    continue;
                }
                page => ListPage::read(page?)?,
            };

            objects.extend(
                page.items
                    .iter()
                    .map(|object| Object::read(self.kind, object)),
            );

            if page.next.is_none() {
                self.inbox
                    .push(Change::List(self.kind, self.namespace.clone(), objects));
                return Ok(page.version);
            }

            next = page.next;
        }

        Err(ApiError::Invalid(
            "the list response has too many pages".into(),
        ))
    }
}
