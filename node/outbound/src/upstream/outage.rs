//! Writes a log line and emits an event when connections to an endpoint begin to fail, and when
//! they succeed again.
//!
//! A failed connection is not logged for each request: there is one line at the beginning of an
//! outage and one at its end. If an endpoint alternates between both, at most one outage a minute
//! is logged. The last error is kept for the admin API.

use super::{
    Upstream,
    connect::{ConnectError, ConnectionPurpose, DialedConnection},
};
use crate::failure_log::{FailureKind, FailureLog};
use cluster::{
    World, lock, log,
    log::{LogArea, LogLevel},
};
use config::ServiceName;
use std::{
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use telemetry::events::{Event, EventKind, EventLog};

/// Tracks whether connections to one endpoint succeed.
pub struct Outage {
    /// The endpoint and its service, as written in log lines.
    pub(super) endpoint: String,
    /// Whether the last attempt to connect to the endpoint failed. Checked without a lock, so that
    /// successful connections are cheap.
    is_ongoing: AtomicBool,
    /// Set at the first failure, which most endpoints never have.
    history: OnceLock<Box<Mutex<OutageHistory>>>,
    events: Arc<EventLog>,
}

/// The last failure of a service, and which of its failures have been logged.
#[derive(Default)]
pub struct OutageHistory {
    /// The error and time of the last attempt to connect to the endpoint; `None` if it succeeded.
    last: Option<(Arc<str>, Instant)>,
    log: FailureLog,
}

impl OutageHistory {
    /// Returns whether to log the beginning of an outage.
    pub fn record_failure(&mut self, why: Arc<str>, now: Instant) -> bool {
        self.last = Some((why, now));
        self.log.failed(FailureKind::Unavailable, now)
    }

    /// Returns whether to log the end of an outage.
    pub fn record_success(&mut self) -> bool {
        self.last = None;
        self.log.succeeded()
    }
}

impl Outage {
    pub(super) fn new(endpoint: &str, service: &ServiceName, events: Arc<EventLog>) -> Self {
        let endpoint = format!("{endpoint} of {}", service.as_str());
        Self {
            endpoint,
            is_ongoing: AtomicBool::new(false),
            history: OnceLock::new(),
            events,
        }
    }

    /// The error of the last connection and its age, if no connection has succeeded since.
    pub fn last_failure(&self, now: Instant) -> Option<(Arc<str>, Duration)> {
        let (why, at) = lock(self.history.get()?).last.clone()?;
        Some((why, now.saturating_duration_since(at)))
    }

    pub(super) fn record(
        &self,
        dialed: &Result<DialedConnection, ConnectError>,
        world: &dyn World,
    ) {
        match dialed {
            Ok(_) if !self.is_ongoing.load(Relaxed) => {}
            Ok(_) => {
                self.is_ongoing.store(false, Relaxed);
                if self.history().record_success() {
                    let text = format!("endpoint {} is reachable again", self.endpoint);
                    self.log(LogLevel::Info, "connected", text, world);
                }
            }
            Err(error) => self.record_failure(&error.to_string(), world),
        }
    }

    pub fn record_failure(&self, why: &str, world: &dyn World) {
        self.is_ongoing.store(true, Relaxed);
        if self.history().record_failure(why.into(), world.now()) {
            self.log(
                LogLevel::Warn,
                "not_connected",
                format!("failed to connect to endpoint {}: {why}", self.endpoint),
                world,
            );
        }
    }

    fn log(&self, level: LogLevel, what: &'static str, text: String, world: &dyn World) {
        self.events.log(
            level,
            LogArea::Upstreams,
            Event::new(
                EventKind::Endpoint,
                what,
                &*self.endpoint,
                text,
                world.wall_time(),
            ),
        );
    }

    fn history(&self) -> MutexGuard<'_, OutageHistory> {
        lock(self.history.get_or_init(Box::default))
    }
}

impl Upstream {
    /// Logs at `debug` what the pool does, and how full it is.
    pub(crate) fn log_pool(&self, world: &dyn World, what: impl fmt::Display) {
        if !world.log().may_write(LogLevel::Debug, LogArea::Pools) {
            return;
        }

        let counts = self.pool_counts();
        log!(
            world.log(),
            Debug,
            Pools,
            "endpoint {}: {what} ({} of {} open, {} idle, {} waiting, {} closed by the endpoint \
             while idle)",
            self.outage.endpoint,
            counts.open,
            self.policy().max_connections,
            counts.idle,
            counts.waiting,
            counts.lost
        );
    }

    /// Opens a connection to the endpoint and records the outcome.
    pub(super) async fn dial(
        &self,
        world: &dyn World,
        purpose: ConnectionPurpose,
        within: Duration,
    ) -> Result<DialedConnection, ConnectError> {
        self.log_pool(world, "opening a connection");
        let dialed = self
            .target
            .dial(world, self.tls().as_deref(), purpose, within)
            .await;
        self.outage.record(&dialed, world);
        dialed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use real_world::RealWorld;

    #[test]
    fn an_outage_is_logged_when_it_begins_and_when_it_ends() {
        let epoch = RealWorld::new().now();
        let mut history = OutageHistory::default();

        // Seconds, whether a connection succeeded, and whether that is logged.
        for (second, connected, logged) in [
            (0, true, false),
            (1, false, true),
            (2, false, false),
            (300, false, false),
            (301, true, true),
            (302, true, false),
            (310, false, true),
            (311, true, true),
            // The endpoint alternates.
            (312, false, false),
            (313, true, false),
            (314, false, false),
            (369, false, false),
            // The endpoint stays unreachable.
            (370, false, true),
            (371, false, false),
            (372, true, true),
        ] {
            let now = epoch + Duration::from_secs(second);
            let should_log = if connected {
                history.record_success()
            } else {
                history.record_failure("refused".into(), now)
            };
            assert_eq!(should_log, logged, "after {second} s");
            assert_eq!(history.last.is_none(), connected);
        }
    }
}
