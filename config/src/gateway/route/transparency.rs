//! The timeouts and listener settings that apply to a `transparent` route, which passes requests on
//! as sent, with relaxed limits.

use super::Route;
use crate::{
    AuthMethod, Deadlines, ListenerBounds, ListenerConfig, QueryEncoding, ServiceConfig,
    UnderscoreRule,
};
use std::time::Duration;

/// The default of each timeout that `transparent` changes.
pub const TRANSPARENT_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The listener settings that apply to requests for `transparent` routes. Values that the
/// configuration sets explicitly are kept, and the others have the defaults for such routes.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct TransparentListener {
    pub bounds: ListenerBounds,
    pub underscores: UnderscoreRule,
}

impl Route {
    /// Returns the timeouts in effect for requests to `service`: the route's own, or else the
    /// service's.
    #[inline]
    pub fn deadlines_at(&self, service: &ServiceConfig) -> Deadlines {
        let Some(own) = &self.deadlines else {
            return self.in_effect(service.deadlines);
        };

        let of_side = self.terms_at(service).and_then(|it| it.deadlines.as_ref());
        self.in_effect(**of_side.unwrap_or(own))
    }

    #[inline]
    pub fn in_effect(&self, mut deadlines: Deadlines) -> Deadlines {
        if self.transparent {
            deadlines.first_byte = if deadlines.is_first_byte_written {
                deadlines.first_byte
            } else {
                TRANSPARENT_TIMEOUT
            };

            deadlines.idle = if deadlines.is_idle_written {
                deadlines.idle
            } else {
                TRANSPARENT_TIMEOUT
            };
        }

        deadlines
    }

    #[inline]
    pub fn has_raw_query_at(&self, service: &ServiceConfig) -> bool {
        service.query == QueryEncoding::Raw || self.transparent && !service.is_query_written
    }

    pub fn bounds_at<'l>(&self, listener: &'l ListenerConfig) -> &'l ListenerBounds {
        if self.transparent {
            &listener.transparent.bounds
        } else {
            &listener.bounds
        }
    }

    pub fn underscores_at(&self, listener: &ListenerConfig) -> UnderscoreRule {
        if self.transparent {
            listener.transparent.underscores
        } else {
            listener.underscores_in_headers
        }
    }

    /// Whether an external authorisation service, a processor or a lookup is shown the path or a
    /// part of it, and may decide by it.
    pub fn has_path_judged(&self) -> bool {
        !self.processors().is_empty()
            || !self.lookups().is_empty()
            || self
                .providers
                .iter()
                .any(|provider| matches!(provider.method, AuthMethod::External(_)))
    }
}
