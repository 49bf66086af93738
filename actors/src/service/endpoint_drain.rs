//! Drains one endpoint on an operator's command, or returns it to service.
//!
//! The command is stored in the endpoint's [`EndpointState`](super::EndpointState), where the
//! balancer reads it. It works without the service's actor, and lasts across reloads and restarts
//! of the actor until an operator ends it or the endpoint leaves the service. A draining endpoint
//! gets requests only if no other endpoint is left. Draining the last healthy endpoint would
//! therefore send its requests to unhealthy ones, and is refused without `force`.

use super::service_state::{EndpointSet, ServiceEndpoint, ServiceState};
use std::time::Instant;

/// What an operator wants for an endpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DrainCommand {
    /// Send no new requests to the endpoint. `force` does so even if no other endpoint is healthy.
    Begin { force: bool },
    /// Send requests to the endpoint again, few at first.
    End,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DrainResult {
    /// Whether the command changed anything.
    pub changed: bool,
    /// Requests that the endpoint has not answered yet.
    pub in_flight: u32,
}

/// Why a command was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DrainError {
    /// The service has no endpoint with this name.
    UnknownEndpoint,
    /// No other endpoint is healthy.
    LastHealthyEndpoint,
    /// The configuration drains the endpoint, so an operator cannot end that.
    DrainedByConfiguration,
}

impl ServiceState {
    /// Begins or ends draining an endpoint on an operator's command. The caller should then wake
    /// the service's actor.
    pub fn drain(
        &self,
        endpoint: &str,
        command: DrainCommand,
        now: Instant,
    ) -> Result<DrainResult, DrainError> {
        let _lock = self.lock_updates();
        let endpoint_set = self.endpoint_set();
        let target = endpoint_set
            .endpoints
            .iter()
            .find(|target| *target.endpoint == *endpoint)
            .ok_or(DrainError::UnknownEndpoint)?;
        let before = target.load.is_draining();

        match command {
            DrainCommand::Begin { force: false }
                if !target.is_draining() && !endpoint_set.has_other_eligible(target, now) =>
            {
                return Err(DrainError::LastHealthyEndpoint);
            }
            DrainCommand::End if target.drain => return Err(DrainError::DrainedByConfiguration),
            DrainCommand::Begin { .. } | DrainCommand::End => {}
        }

        let draining = command != DrainCommand::End;
        target.load.set_draining(draining, now);
        self.update_breaker(&endpoint_set);

        Ok(DrainResult {
            changed: before != draining,
            in_flight: target.load.in_flight(),
        })
    }
}

impl EndpointSet {
    /// Whether another endpoint that has weight and is not draining can take the requests.
    fn has_other_eligible(&self, endpoint: &ServiceEndpoint, now: Instant) -> bool {
        self.weighted().any(|other| {
            other.endpoint != endpoint.endpoint
                && !other.is_draining()
                && other.load.is_eligible(now)
        })
    }
}
