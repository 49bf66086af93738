//! Stalls and orderly shutdowns of the nodes of a simulated cluster.

use super::LimitCluster;
use cluster::member::MemberState;

/// How far the other nodes have noticed that a node is stalled.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Silence {
    Unnoticed,
    LinksDown,
    Gone,
}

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

    /// Lets the links to a stalled node time out.
    pub(crate) fn lose_links(&mut self, node: usize) {
        self.nodes[node].silence = Silence::LinksDown;
    }

    /// Loses the messages that wait for a stalled node from one other, as when that closes the link.
    pub(crate) fn close_link(&mut self, from: usize, node: usize) {
        if let Some(inbox) = &mut self.nodes[node].stalled_inbox {
            inbox.retain(|message| message.from != from);
        }
    }

    /// Lets gossip declare a stalled node gone, so that others take over its keys.
    pub(crate) fn declare_gone(&mut self, node: usize) {
        self.nodes[node].silence = Silence::Gone;
        self.update_views();
    }

    /// Lets the others notice that a node runs again.
    pub(crate) fn declare_back(&mut self, node: usize) {
        self.nodes[node].silence = Silence::Unnoticed;
        self.update_views();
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
