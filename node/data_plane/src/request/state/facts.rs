//! The traits through which the steps of a request read the time, random numbers and the node's
//! state. The context of a real request implements them here. `shoal explain` and replays of
//! recorded traffic run the same steps without a real request, and have implementations of their
//! own.

use super::context::RequestContext;
use actors::credentials::api_keys::ApiKeyRegistry;
use cache::key::KeyWriter;
use live::snapshot::LiveService;
use std::time::{Instant, SystemTime};
use telemetry::request_id::RequestId;

/// What most steps may read in addition to the request itself.
pub trait RequestFacts {
    fn wall_time(&self) -> SystemTime;

    /// Returns the registry of API keys. `None` where requests have no credentials.
    fn keys(&self) -> Option<&ApiKeyRegistry> {
        None
    }

    fn random_u64(&mut self) -> u64;

    fn request_id(&self) -> &RequestId;
}

/// What the choice among a route's services depends on: their health, and session affinity.
pub trait ChoiceHooks: RequestFacts {
    /// Returns the time at which the health and the pauses of services are read. With `None`, all
    /// services count as usable.
    fn time_for_health(&self) -> Option<Instant> {
        None
    }

    /// Returns the secret with which cookies and sessions name their endpoint. `None` where no node
    /// runs, or the values of the request's cookies are not known.
    fn cookie_secret(&self) -> Option<KeyWriter> {
        None
    }

    /// Whether the caller has authenticated a connection to this service, as with NTLM.
    fn has_own_connection_to(&self, _service: &LiveService) -> bool {
        false
    }
}

impl RequestFacts for RequestContext {
    fn wall_time(&self) -> SystemTime {
        self.report.wall_time
    }

    fn keys(&self) -> Option<&ApiKeyRegistry> {
        Some(&self.environment().keys)
    }

    fn request_id(&self) -> &RequestId {
        &self.report.request_id
    }

    fn random_u64(&mut self) -> u64 {
        self.environment().world.random_u64()
    }
}

impl ChoiceHooks for RequestContext {
    fn time_for_health(&self) -> Option<Instant> {
        Some(self.world().now())
    }

    fn cookie_secret(&self) -> Option<KeyWriter> {
        Some(self.environment().cache.secret.load().cookie_writer())
    }

    fn has_own_connection_to(&self, service: &LiveService) -> bool {
        self.connection.private.get().is_some_and(|private| {
            private.lead_to(&service.endpoints.load().upstreams, self.report.client_ip)
        })
    }
}
