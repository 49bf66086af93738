//! The endpoints that have just gone silent or failed a probe here, which the other members of a
//! cluster should check too.
//!
//! The more nodes there are, the fewer requests and probes each sends to an endpoint, and the later
//! it would notice by itself. A report only makes a node check: it acts on what it then observes.

use cluster::lock;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// The most endpoints that wait to be reported, and the most that count as recently reported.
/// Further ones are dropped.
const SUSPECTS_MAX: usize = 256;

/// An endpoint is not reported or checked again for this long, so that the reports do not grow with
/// the number of nodes.
const REPEATED_AFTER: Duration = Duration::from_secs(4);

/// The names of a service and of one of its endpoints.
pub type Suspect = (Arc<str>, Arc<str>);

#[derive(Default)]
pub struct SuspectEndpoints {
    unreported: Mutex<BTreeSet<Suspect>>,
    pub added: Notify,
    recent: Mutex<BTreeMap<Suspect, Instant>>,
}

/// Reports one endpoint.
pub(super) struct SuspectReporter(Arc<SuspectEndpoints>, Suspect);

impl SuspectEndpoints {
    pub(super) fn reporter(
        self: &Arc<Self>,
        service: Arc<str>,
        endpoint: Arc<str>,
    ) -> SuspectReporter {
        SuspectReporter(self.clone(), (service, endpoint))
    }

    pub fn take(&self) -> BTreeSet<Suspect> {
        std::mem::take(&mut lock(&self.unreported))
    }

    /// Returns those of the endpoints that no member has reported recently, and notes them as
    /// reported.
    pub fn news(&self, suspects: impl IntoIterator<Item = Suspect>, now: Instant) -> Vec<Suspect> {
        let mut recent = lock(&self.recent);
        recent.retain(|_, at| now < *at + REPEATED_AFTER);
        let news: Vec<_> = suspects
            .into_iter()
            .filter(|suspect| !recent.contains_key(suspect))
            .take(SUSPECTS_MAX - recent.len())
            .collect();
        recent.extend(news.iter().map(|suspect| (suspect.clone(), now)));
        news
    }
}

impl SuspectReporter {
    pub(super) fn report(&self) {
        let mut unreported = lock(&self.0.unreported);
        if unreported.len() < SUSPECTS_MAX {
            unreported.insert(self.1.clone());
            self.0.added.notify_one();
        }
    }
}
