//! A queue of a snapshot, with the service and the limits of its deliveries.

use super::{LiveAction, LiveRoute, RouteService};
use config::QueueConfig;
use std::sync::Arc;

pub struct LiveQueue {
    pub config: Arc<QueueConfig>,
    /// The route of the queue's deliveries. Its concurrency limit is `at_once`, and its other limit, if it has one, is `rate`.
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
