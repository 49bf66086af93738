//! A message queue of the active configuration, with the service and the limits of its deliveries.

use super::{LiveDestination, LiveRoute};
use config::QueueConfig;
use std::sync::Arc;

pub struct LiveQueue {
    pub config: Arc<QueueConfig>,
    /// The route by which the queue's messages are delivered. Its concurrency limit is the queue's
    /// `at_once` setting, and its rate limit, if it has one, is the queue's `rate`.
    pub route: LiveRoute,
}

impl LiveQueue {
    pub fn service(&self) -> &LiveDestination {
        &self.route.sides()[0]
    }
}
