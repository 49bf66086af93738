//! Builds a configuration in which some documents are closed, meaning that they cannot be served.
//! Their errors are ignored and their definitions are not used. A route that belongs to or depends
//! on such a document answers 503. It keeps only its place in the routing table and its limits,
//! whose counters must not be lost.

use super::{ConfigDefinitions, queue::plain_route};
use crate::{
    DirectResponse, Limit, LimitBackend, MAIN_DOCUMENT, QueueStore, Route, RouteAction, RouteId,
    RouteMatcher,
    file::{ConfigReader, RouteTable},
    source_text::Span,
};
use http::HeaderValue;
use std::sync::Arc;

impl ConfigReader<'_> {
    /// Returns the name of the configuration document that contains this location, if that document
    /// is closed: it cannot be served, and its routes answer 503.
    pub(crate) fn closed_at(&self, at: Span) -> Option<Arc<str>> {
        let documents = Some(&self.closing.documents).filter(|documents| !documents.is_empty())?;
        documents.get(self.texts.document_of(at.file)?).cloned()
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
    pub(super) matcher: Option<Arc<RouteMatcher>>,
    pub(super) limits: Vec<Arc<Limit>>,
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
    let queue = table
        .enqueue
        .as_ref()
        .and_then(|enqueue| known.queues.get(&enqueue.queue)?.value.as_ref())
        .map(|queue| &queue.config);
    let delivers_to = queue.and_then(|queue| known.services.get(&queue.deliver.as_ref()?.service));
    if let Some(service) = delivers_to {
        r.note_use(service.at);
    }

    let needs_redis = limits
        .iter()
        .any(|limit| limit.backend == LimitBackend::Redis)
        || queue.is_some_and(|queue| matches!(queue.store, QueueStore::Redis { .. }));
    let main = (needs_redis && r.closing.lacks_redis).then(|| MAIN_DOCUMENT.into());
    r.closed_at(at)
        .or_else(|| r.closing.needed.clone())
        .or(main)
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
        r.closing.unplaced.extend((!is_open).then_some(document));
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
