//! Recognises a request that this node has already forwarded by the same route.
//!
//! An endpoint may be the gateway itself, or lead back to it, and a request would then go round until connections or memory run out. So
//! every forwarded request carries a mark in `CDN-Loop` (RFC 8586), which proxies pass on. A mark stands for the node, the listener and the
//! route together: a request may pass a node several times, each time by another route or listener.

use crate::{live::snapshot::finish_mixed, outbound::added_headers::CDN_LOOP};
use config::{ListenerConfig, ListenerName, Route, RouteAction};
use fnv::FnvHasher;
use http::{HeaderMap, HeaderValue};
use std::{hash::Hasher, sync::Arc};

/// The marks of one route, one for each listener that serves it. Empty if the route does not forward.
#[derive(Clone)]
pub(crate) struct LoopMarks(Box<[(ListenerName, HeaderValue)]>);

impl LoopMarks {
    /// `node` is a number that is unique to this node.
    pub(crate) fn new(node: u64, route: &Route, listeners: &[Arc<ListenerConfig>]) -> Self {
        let forwards = matches!(route.action, RouteAction::Forward(_));
        let served = |name: &ListenerName| route.matcher.listeners.is_empty() || route.matcher.listeners.contains(name);
        let names = listeners.iter().map(|listener| &listener.name).filter(|name| forwards && served(name));
        Self(names.map(|name| (name.clone(), mark(node, name, route))).collect())
    }

    /// Whether a request on this listener carries its mark.
    pub(crate) fn are_in(&self, headers: &HeaderMap, listener: &ListenerName) -> bool {
        let Some(own) = self.of(listener) else { return false };
        let mut ids = headers.get_all(CDN_LOOP).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
        // Parameters may follow an id.
        ids.any(|id| id.split(|byte| *byte == b';').next().is_some_and(|id| id.trim_ascii() == own.as_bytes()))
    }

    /// The mark that requests of this listener are forwarded with, beside the marks of others.
    pub(crate) fn of(&self, listener: &ListenerName) -> Option<&HeaderValue> {
        self.0.iter().find(|(name, _)| name == listener).map(|(_, mark)| mark)
    }
}

fn mark(node: u64, listener: &ListenerName, route: &Route) -> HeaderValue {
    let mut hash = FnvHasher::default();
    hash.write(&node.to_le_bytes());
    hash.write(listener.as_str().as_bytes());
    // A space occurs in no name, so that no two pairs of names give the same text.
    hash.write(b" ");
    hash.write(route.id.as_str().as_bytes());
    HeaderValue::try_from(format!("shoal-{:016x}", finish_mixed(&hash))).expect("letters, digits and a hyphen are a value")
}
