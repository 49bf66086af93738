//! The record of a run of the cache scenario: the resources, the operators' changes to them, and
//! the responses that callers received.
//!
//! Hosts take turns within a tick, so their times do not tell which of two events came first. The
//! order in the ledger does.

use cluster::lock;
use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

/// The `Host` of all requests. It is part of every cache key, so it must be the same at all nodes.
pub(super) const HOST: &str = "shop.example";

pub(super) const LANGUAGES: [&str; 2] = ["en", "de"];

/// A route with a cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Page {
    /// Each API key has its own response.
    Own,
    Plain,
    /// The response varies by language, and gets its cache tag from the endpoint.
    Varied,
    /// The response expires after a second, and may then be served stale.
    Brief,
    /// The endpoint says `no-store`.
    Unstorable,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Resource {
    pub(super) page: Page,
    pub(super) item: usize,
}

/// The resources of a change. `None` stands for all.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scope {
    pub(super) page: Option<Page>,
    pub(super) item: Option<usize>,
}

/// How the nodes learn of a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Means {
    Purge,
    /// A soft purge, which guarantees nothing, because stale responses may still be served.
    SoftPurge,
    /// A PUT of the resource, or a POST to a route with `purge`.
    Write,
}

pub(super) struct Change {
    pub(super) due: Duration,
    pub(super) node: usize,
    pub(super) scope: Scope,
    pub(super) means: Means,
    pub(super) is_sent: bool,
}

/// The nodes that are known to have purged what is older than a version.
pub(super) struct Confirmation {
    pub(super) scope: Scope,
    pub(super) version: usize,
    pub(super) nodes: Vec<usize>,
    pub(super) sent: Duration,
    pub(super) answered: Duration,
}

#[derive(Clone)]
pub(super) struct ApiKey {
    pub(super) id: String,
    pub(super) secret: String,
}

#[derive(Clone, Copy)]
pub(super) struct Question {
    pub(super) resource: Resource,
    /// An index of [`Ledger::keys`].
    pub(super) key: usize,
    pub(super) language: &'static str,
}

/// A request that has ended.
#[derive(Clone)]
pub(super) struct Read {
    pub(super) node: usize,
    pub(super) question: Question,
    pub(super) began: Duration,
    pub(super) took: Duration,
    /// The number of purges that had been confirmed when the request began.
    pub(super) confirmations: usize,
    /// `None` without a whole response with status 200.
    pub(super) answer: Option<Answer>,
}

#[derive(Clone)]
pub(super) struct Answer {
    /// The label in the response body, which says for which requests it is meant: see
    /// [`Resource::label`].
    pub(super) label: String,
    pub(super) version: usize,
    pub(super) cache_status: String,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) keys: Vec<ApiKey>,
    pub(super) changes: Vec<Change>,
    /// The changes that the endpoints have made. Each begins a version, counted from 1.
    pub(super) versions: Vec<Scope>,
    pub(super) confirmations: Vec<Confirmation>,
    pub(super) reads: Vec<Read>,
    /// When endpoints have been asked for a response.
    pub(super) fetches: Vec<Duration>,
}

#[derive(Clone, Default)]
pub(super) struct SharedLedger(Arc<Mutex<Ledger>>);

impl Page {
    pub(super) const ALL: [Self; 5] = [
        Self::Own,
        Self::Plain,
        Self::Varied,
        Self::Brief,
        Self::Unstorable,
    ];

    /// The id of its route, and the first segment of its paths.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Own => "own",
            Self::Plain => "plain",
            Self::Varied => "varied",
            Self::Brief => "brief",
            Self::Unstorable => "unstorable",
        }
    }
}

impl Resource {
    pub(super) fn parse(path: &str) -> Option<Self> {
        let (name, item) = path.strip_prefix('/')?.split_once('/')?;
        Some(Self {
            page: Page::ALL.into_iter().find(|page| page.name() == name)?,
            item: item.parse().ok()?,
        })
    }

    /// Says for which requests a body is meant.
    pub(super) fn label(self, key_id: &str, language: &str) -> String {
        match self.page {
            Page::Own => format!("{self} for {key_id}"),
            Page::Varied => format!("{self} in {language}"),
            Page::Plain | Page::Brief | Page::Unstorable => self.to_string(),
        }
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "/{}/{}", self.page.name(), self.item)
    }
}

impl Scope {
    pub(super) fn covers(self, resource: Resource) -> bool {
        self.page.is_none_or(|page| page == resource.page)
            && self.item.is_none_or(|item| item == resource.item)
    }
}

impl Change {
    pub(super) fn new(due: Duration, node: usize, scope: Scope, means: Means) -> Self {
        Self {
            due,
            node,
            scope,
            means,
            is_sent: false,
        }
    }
}

impl Ledger {
    /// Applies the planned change with this number to the endpoints' data, and returns the new
    /// version.
    pub(super) fn make_change(&mut self, number: usize) -> usize {
        self.versions.push(self.changes[number].scope);
        self.versions.len()
    }

    pub(super) fn version(&self, resource: Resource) -> usize {
        self.versions
            .iter()
            .rposition(|scope| scope.covers(resource))
            .map_or(0, |index| index + 1)
    }
}

impl SharedLedger {
    pub(super) fn lock(&self) -> MutexGuard<'_, Ledger> {
        lock(&self.0)
    }
}
