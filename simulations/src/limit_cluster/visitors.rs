//! A second limit in a simulated cluster, with many keys that are each used once.

use super::{LimitCluster, shard};
use actors::limiter::LimitCheck;
use config::{Limit, LimitScope, Rate};
use std::time::Duration;

const RATE: Rate = Rate {
    count: 10,
    per: Duration::from_hours(24),
};

impl LimitCluster {
    /// Sends a request with a new key to a node.
    pub(crate) fn visit(&mut self, at: usize) {
        let limit = Limit {
            scope: LimitScope::Cluster,
            ..Limit::new("visits".into(), RATE, RATE.count)
        };
        let node = &mut self.nodes[at];
        let policy = node
            .visitor_policy
            .get_or_insert_with(|| node.limiter.policy(&limit));

        let key = loop {
            self.last_visitor += 1;
            let value = self.last_visitor.to_le_bytes();
            let key = policy.key_hasher().value(&value).finish();
            if shard(key) == shard(self.keys[0]) {
                break key;
            }
        };

        let check = LimitCheck {
            policy,
            key,
            cost: 1,
        };
        node.limiter.admit(&[check], self.start + self.now);
    }
}
