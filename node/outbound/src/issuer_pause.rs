//! Holds back the calls to an issuer for as long as its `Retry-After` says.

use crate::http_client::HttpResponse;
use cluster::{World, lock};
use http::StatusCode;
use protocol::field_values::retry_after;
use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

/// Callers with new tokens are refused during a pause, so one wrong header must not cost hours.
const PAUSE_MAX: Duration = Duration::from_secs(5 * 60);

#[derive(Default)]
pub struct IssuerPause {
    until: Mutex<Option<Instant>>,
}

impl IssuerPause {
    pub fn is_on(&self, now: Instant) -> bool {
        lock(&self.until).is_some_and(|until| now < until)
    }

    /// Begins a pause if the response asks for one.
    pub fn note(&self, response: &HttpResponse, world: &dyn World) {
        let is_busy =
            response.status == StatusCode::TOO_MANY_REQUESTS || response.status.is_server_error();
        if is_busy && let Some(wait) = retry_after(&response.headers, Some(world.wall_time())) {
            let mut until = lock(&self.until);
            *until = (*until).max(Some(world.now() + wait.min(PAUSE_MAX)));
        }
    }
}
