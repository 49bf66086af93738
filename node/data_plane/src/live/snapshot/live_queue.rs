//! A message queue of the active configuration, with the service and the limits of its deliveries.

use super::{LiveAction, LiveRoute, RouteService};
use config::QueueConfig;
use std::sync::Arc;

pub struct LiveQueue {
    pub config: Arc<QueueConfig>,
    /// The route by which the queue's messages are delivered. Its concurrency limit is the queue's `at_once` setting, and its rate limit,
    /// if it has one, is the queue's `rate`.
    pub(crate) route: LiveRoute,
}

impl LiveQueue {
    pub(crate) fn service(&self) -> &RouteService {
        match &self.route.action {
            LiveAction::Forward(forward) => &forward.split[0],
            LiveAction::Redirect(_) | LiveAction::Respond(_) | LiveAction::Files => unreachable!("deliveries are forwarded"),
        }
    }
}
