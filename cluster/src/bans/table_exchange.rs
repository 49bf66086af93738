//! Decides which changes of the ban table each peer is sent. A peer that finds a gap in their
//! sequence asks for them again.

use super::{BanMessage, BanTable};
use proto::bans::BANS_MAX;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

/// How often a peer is sent the sequence number of the ban table's latest change, so that it can
/// detect that the last message was lost.
const HEARTBEAT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct TableExchange {
    id: u64,
    peers: BTreeMap<Arc<str>, Peer>,
}

#[derive(Default, Debug)]
struct Peer {
    sent_upto: u64,
    sent_at: Option<Instant>,
    /// The id of the peer's ban table, and the sequence number up to which this node has received
    /// all changes of that table.
    heard: (u64, u64),
}

impl TableExchange {
    pub(super) fn new(id: u64) -> Self {
        Self {
            id,
            peers: BTreeMap::new(),
        }
    }

    /// Returns the ban changes to send, at most one message per peer. A newly linked peer gets the
    /// whole table.
    pub(super) fn take(
        &mut self,
        table: &BanTable,
        linked: &[Arc<str>],
        now: Instant,
    ) -> Vec<(Arc<str>, BanMessage)> {
        self.peers.retain(|name, _| linked.contains(name));
        let mut messages = Vec::new();
        for name in linked {
            let peer = self.peers.entry(name.clone()).or_default();
            if peer.sent_upto < table.last_change()
                || !table.is_empty() && peer.sent_at.is_none_or(|at| now >= at + HEARTBEAT)
            {
                let (bans, upto) = table.changes(peer.sent_upto, BANS_MAX, now);
                messages.push((
                    name.clone(),
                    BanMessage::Changes {
                        table: self.id,
                        after: peer.sent_upto,
                        upto,
                        bans,
                    },
                ));
                (peer.sent_upto, peer.sent_at) = (upto, Some(now));
            }
        }

        messages
    }

    pub(super) fn is_behind(&self, table: &BanTable) -> bool {
        self.peers
            .values()
            .any(|peer| peer.sent_upto < table.last_change())
    }

    /// Notes which ban changes a peer has sent. Returns a resend request if earlier ones are
    /// missing.
    pub(super) fn hear(
        &mut self,
        from: &Arc<str>,
        table: u64,
        after: u64,
        upto: u64,
    ) -> Option<BanMessage> {
        let peer = self.peers.entry(from.clone()).or_default();
        let heard = if peer.heard.0 == table {
            peer.heard.1
        } else {
            0
        };

        peer.heard = (
            table,
            if after <= heard {
                heard.max(upto)
            } else {
                heard
            },
        );

        (after > heard).then_some(BanMessage::Resend {
            table,
            after: heard,
        })
    }

    pub(super) fn go_back(&mut self, to: &str, table: u64, after: u64) {
        if table == self.id
            && let Some(peer) = self.peers.get_mut(to)
        {
            peer.sent_upto = peer.sent_upto.min(after);
        }
    }
}
