//! Stalls and orderly shutdowns of the nodes of a simulated cluster.

use super::LimitCluster;
use cluster::member::MemberState;

impl LimitCluster {
    /// Whether a load balancer would send a request to this node.
    pub(crate) fn is_serving(&self, node: usize) -> bool {
        let node = &self.nodes[node];
        node.up && node.stalled_inbox.is_none() && node.state == MemberState::Serving
    }

    /// Stops a node like SIGSTOP: it keeps its state, and messages wait for it.
    pub(crate) fn stall(&mut self, node: usize) {
        self.nodes[node].stalled_inbox = Some(Vec::new());
    }

    pub(crate) fn resume(&mut self, node: usize) {
        let waiting = self.nodes[node].stalled_inbox.take().unwrap_or_default();
        for message in waiting {
            // The node works them off in a few milliseconds, and runs its timers in between.
            self.sequence += 1;
            let delay = super::TICK * (self.rng.below(3) as u32);
            self.in_flight
                .insert((self.now + delay, self.sequence), message);
        }
    }

    /// Announces that a node takes no more requests, so that others take over its keys.
    pub(crate) fn drain(&mut self, node: usize) {
        self.nodes[node].state = MemberState::Draining;
        self.update_views();
    }

    /// Ends a node that has said so to the others.
    pub(crate) fn leave(&mut self, node: usize) {
        self.nodes[node].state = MemberState::Left;
        self.kill(node);
        self.update_visibility();
    }
}
