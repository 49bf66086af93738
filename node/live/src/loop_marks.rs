//! Detects forwarding loops: requests that this node has already forwarded on the same route.
//!
//! An endpoint may be the gateway itself, or lead back to it, and a request would then loop until
//! connections or memory run out. So every forwarded request carries a mark in the `CDN-Loop`
//! header (RFC 8586), which proxies pass on. A mark identifies the combination of node, listener
//! and route, so a request may pass through a node several times if it uses a different route or
//! listener each time.

use crate::snapshot::finish_mixed;
use config::{ListenerName, RouteId};
use fnv::FnvHasher;
use http::{HeaderMap, HeaderValue};
use outbound::added_headers::CDN_LOOP;
use std::{hash::Hasher, sync::OnceLock};

/// A route's `CDN-Loop` values for detecting forwarding loops, one for each listener. Each is
/// created for its first request, because there may be very many routes.
#[derive(Clone)]
pub struct LoopMarks {
    /// The hash of the node and the route, from which the route's `CDN-Loop` values are derived.
    seed: u64,
    first: OnceLock<Box<Mark>>,
}

#[derive(Clone)]
struct Mark {
    listener: ListenerName,
    value: HeaderValue,
    next: OnceLock<Box<Mark>>,
}

impl LoopMarks {
    /// Creates the loop marks of a route. `node` is a number that is unique to this node.
    #[inline]
    pub fn new(node: u64, route: &RouteId) -> Self {
        let mut hash = FnvHasher::default();
        hash.write(&node.to_le_bytes());
        hash.write(route.as_str().as_bytes());

        // A space occurs in no name, so that no two pairs of names give the same text.
        hash.write(b" ");
        Self {
            seed: hash.finish(),
            first: OnceLock::new(),
        }
    }

    /// Whether a request on this listener carries this route's `CDN-Loop` value, which means that
    /// it is in a forwarding loop.
    pub fn are_in(&self, headers: &HeaderMap, listener: &ListenerName) -> bool {
        let own = self.get(listener);
        let mut ids = headers
            .get_all(CDN_LOOP)
            .iter()
            .flat_map(|line| line.as_bytes().split(|byte| *byte == b','));

        // Parameters may follow an id.
        ids.any(|id| {
            id.split(|byte| *byte == b';')
                .next()
                .is_some_and(|id| id.trim_ascii() == own.as_bytes())
        })
    }

    /// Returns the `CDN-Loop` value that is added to this listener's forwarded requests, in
    /// addition to those of other proxies.
    #[inline]
    pub fn get(&self, listener: &ListenerName) -> &HeaderValue {
        let mut mark = self.first.get_or_init(|| self.new_mark(listener));
        while mark.listener != *listener {
            mark = mark.next.get_or_init(|| self.new_mark(listener));
        }
        &mark.value
    }

    fn new_mark(&self, listener: &ListenerName) -> Box<Mark> {
        let mut hash = FnvHasher::with_key(self.seed);
        hash.write(listener.as_str().as_bytes());
        let value = HeaderValue::try_from(format!("shoal-{:016x}", finish_mixed(&hash)))
            .expect("letters, digits and a hyphen are a value");
        Box::new(Mark {
            listener: listener.clone(),
            value,
            next: OnceLock::new(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn a_mark_depends_on_node_route_and_listener_and_not_on_the_order_of_requests() {
        let mut seen = HashSet::new();
        for (node, route) in [(1, "a"), (1, "ab"), (2, "a")] {
            let new = || LoopMarks::new(node, &route.into());
            let used = new();
            for listener in ["bc", "c", "d", "c", "bc"].map(ListenerName::from) {
                assert_eq!(used.get(&listener), new().get(&listener));
                seen.insert(used.get(&listener).as_bytes().to_vec());
            }
        }

        assert_eq!(seen.len(), 9);
    }
}
