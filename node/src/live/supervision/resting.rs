//! Wakes the resting actors of services and pools when requests come again. Requests do not tell them, so they pay nothing for it.

use super::Supervision;
use actors::service::{REST_AFTER, ServiceCommand};
use std::{sync::Arc, time::Duration};

const INTERVAL: Duration = Duration::from_millis(500);

/// An actor may rest after so many looks without a request. That is half of its own time, because the two do not look at the same moments.
const QUIET_LOOKS: u32 = (REST_AFTER.as_millis() / INTERVAL.as_millis() / 2) as u32;

/// Decides from a count of requests when an actor has to be woken.
#[derive(Default)]
pub(super) struct UseWatch {
    count: u64,
    quiet_looks: u32,
}

impl UseWatch {
    /// Returns whether requests have come after a time without any.
    fn update(&mut self, count: u64) -> bool {
        if std::mem::replace(&mut self.count, count) == count {
            self.quiet_looks = self.quiet_looks.saturating_add(1);
            return false;
        }
        std::mem::take(&mut self.quiet_looks) >= QUIET_LOOKS
    }
}

impl Supervision {
    /// Runs for as long as the node does.
    pub(crate) async fn wake_used(self: Arc<Self>) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            for entry in self.lock_services().values_mut() {
                let mut all = 0;
                for slot in entry.pools.values() {
                    let picks = slot.upstream().load.picks();
                    all += picks;
                    if slot.use_watch().update(picks) {
                        slot.wake();
                    }
                }
                if entry.use_watch.update(all) {
                    // Fails only if the supervisor has stopped, with the node.
                    let _ = entry.service_actor.as_ref().map(|actor| actor.send(ServiceCommand::EndpointsChanged));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_request_after_a_quiet_time_wakes_an_actor() {
        let mut watch = UseWatch::default();
        let counts = [1, 2, 2, 3, 3, 3, 3, 3, 3, 4, 5];
        let woken: Vec<u64> = counts.into_iter().filter(|count| watch.update(*count)).collect();
        assert_eq!(woken, [4]);
    }
}
