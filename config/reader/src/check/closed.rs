//! Builds a configuration in which some documents are closed, meaning that they cannot be served.
//! Their errors are ignored and their definitions are not used. A route that belongs to or depends
//! on such a document answers 503. It keeps only its place in the routing table and its limits,
//! whose counters must not be lost.

use super::{ConfigDefinitions, queue::plain_route};
use crate::file::{ConfigReader, RouteTable};
use config::{
    DirectResponse, Limit, LimitBackend, MAIN_DOCUMENT, QueueConfig, QueueStore, Route,
    RouteAction, RouteId, RouteMatcher, source_text::Span,
};
use http::HeaderValue;
use std::sync::Arc;

impl ConfigReader<'_> {
    /// Returns the name of the configuration document that contains this location, if that document
    /// is closed: it cannot be served, and its routes answer 503.
    pub(crate) fn closed_at(&self, at: Span) -> Option<Arc<str>> {
        if self.closing.documents.is_empty() {
            return None;
        }

        let name = self.texts.document_of(at.file)?;
        self.closing.documents.get(name).cloned()
    }

    /// Drops the errors and warnings of closed documents, also those that they cause in the node's
    /// own file. Some checks run only while there is no error, and the other documents need them.
    pub(crate) fn drop_closed_problems(&mut self) {
        let (texts, closed) = (&self.texts, &self.closing.documents);
        if closed.is_empty() {
            return;
        }

        self.problems.drop_at(|at, also| {
            let mut places = [&at].into_iter().chain(also);
            let document = places.find_map(|at| texts.document_of(at.file));
            document.is_some_and(|document| closed.contains(document))
        });
    }

    /// Notes that the route being built uses the definition at this location. If that is in a
    /// closed (unservable) document, the route answers 503, too.
    pub(super) fn note_use(&mut self, at: Span) {
        if let Some(document) = self.closed_at(at) {
            self.closing.needed = Some(document);
        }
    }
}

/// The parts of a route that are known even if it has errors. A placeholder route that answers 503
/// is built from them.
pub(super) struct RouteRemains {
    pub(super) id: RouteId,
    /// `None` if the route's `match` has errors.
    pub(super) matcher: Option<Arc<RouteMatcher>>,
    pub(super) limits: Vec<Arc<Limit>>,
    /// Whether the route is known to restrict no caller, so that it does no harm if another route
    /// gets its requests.
    pub(super) is_open: bool,
}

/// Returns the name of the closed (unservable) document because of which the route just built must
/// answer 503: its own, or one whose definitions it needs.
pub(super) fn cause(
    table: &RouteTable,
    at: Span,
    limits: &[Arc<Limit>],
    known: &ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Option<Arc<str>> {
    // A route that enqueues also depends on the service to which its queue delivers.
    let queue = queue_of(table, known);
    if let Some(queue) = queue
        && let Some(delivery) = &queue.deliver
        && let Some(service) = known.services.get(&delivery.service)
    {
        r.note_use(service.at);
    }

    if let Some(own) = r.closed_at(at) {
        return Some(own);
    }
    if let Some(needed) = &r.closing.needed {
        return Some(Arc::clone(needed));
    }

    // `[redis]` is in the main document, so that is the cause if the route needs Redis and cannot
    // have it.
    let counts_in_redis = limits
        .iter()
        .any(|limit| limit.backend == LimitBackend::Redis);
    let queues_in_redis =
        queue.is_some_and(|queue| matches!(queue.store, QueueStore::Redis { .. }));
    if r.closing.lacks_redis && (counts_in_redis || queues_in_redis) {
        return Some(MAIN_DOCUMENT.into());
    }

    None
}

/// Returns the queue into which a route puts its requests, if that is defined without errors.
fn queue_of<'k>(table: &RouteTable, known: &'k ConfigDefinitions) -> Option<&'k QueueConfig> {
    let name = &table.enqueue.as_ref()?.queue;
    let queue = known.queues.get(name)?.value.as_ref()?;
    Some(&queue.config)
}

/// Builds a route with the same match and limits in place of one that depends on a configuration
/// document that cannot be served. Its fixed 503 response is never sent, because the node rejects
/// its requests earlier.
pub(super) fn placeholder(
    remains: RouteRemains,
    document: Arc<str>,
    at: Span,
    r: &mut ConfigReader<'_>,
) -> Option<Arc<Route>> {
    let RouteRemains {
        id,
        matcher,
        limits,
        is_open,
    } = remains;
    let Some(matcher) = matcher else {
        // Without a matcher, no placeholder can hold back the requests of this restricted route,
        // and a route with fewer restrictions might get them. `unplaced` records that risk.
        if !is_open {
            r.closing.unplaced.insert(document);
        }
        return None;
    };

    let response = DirectResponse {
        status: 503,
        body: "".into(),
        template: None,
        content_type: HeaderValue::from_static("text/plain"),
    };
    let plain = plain_route(
        id.to_string(),
        RouteMatcher::clone(&matcher),
        RouteAction::Respond(Arc::new(response)),
        r.texts.place(at),
    );
    r.closing.routes.insert(id);

    Some(Arc::new(Route {
        limits: limits.into(),
        ..plain
    }))
}
