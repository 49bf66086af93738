//! A handle to an established peer link, with which the rest of the node queues frames, closes the
//! link and reads its status. `link_session.rs` runs the link.

use super::{
    LinkStatus,
    counters::PeerCounters,
    hello::PeerInfo,
    link_asks::PendingAsks,
    link_clock::{LinkLiveness, SilenceTimeouts},
    link_state::LinkState,
};
use crate::keyring::KeyringFingerprint;
use proto::{PeerClient, frame::Frame};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::watch;
use tonic::transport::Channel;

/// An established link to one peer, on which this node can send frames.
pub(super) struct Link {
    pub(super) peer: Arc<PeerInfo>,
    pub(super) dialed_by_us: bool,
    /// The fingerprint of the cluster secrets with which the link was set up.
    pub(super) secrets: KeyringFingerprint,
    pub(super) since: Instant,
    pub(super) state: Arc<LinkState>,
    pub(super) close: watch::Sender<Option<CloseReason>>,
    /// The gRPC client for calls on the link's connection; set only if this node dialed.
    pub(super) client: Option<PeerClient<Channel>>,
    pub(super) asks: PendingAsks,
}

/// Why this node closes a link that works.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CloseReason {
    /// Another link to the same peer has replaced this link.
    Replaced,
    Unwanted,
}

impl Link {
    /// Queues a frame, without the limit items that the peer cannot read. Only the link knows that
    /// for sure: gossip is late after a rollback, and a sender does not know who forwards its items.
    pub(super) fn send(&self, mut frame: Frame, counts: &PeerCounters) -> bool {
        if let Frame::Limits(message) = &mut frame {
            message
                .items
                .retain(|item| item.body.first_protocol() <= self.peer.protocol);
        }
        self.state.put(frame, counts)
    }

    pub(super) fn close(&self, close: CloseReason) {
        self.close.send_replace(Some(close));
    }

    pub(super) fn liveness(&self, now: Instant, timeouts: &SilenceTimeouts) -> LinkLiveness {
        self.state.clock().liveness(timeouts, now)
    }

    pub(super) fn age(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.since)
    }

    pub(super) fn status(&self, now: Instant, timeouts: &SilenceTimeouts) -> LinkStatus {
        let clock = self.state.clock();
        let ((frames_in, bytes_in), (frames_out, bytes_out)) =
            (self.state.received.total(), self.state.sent.total());

        LinkStatus {
            peer: Arc::clone(&self.peer),
            dialed_by_us: self.dialed_by_us,
            age: self.age(now),
            silence: clock.silence(now),
            liveness: clock.liveness(timeouts, now),
            round_trip: clock.round_trip(),
            offset_micros: clock.offset_micros(),
            bytes_in,
            bytes_out,
            frames_in,
            frames_out,
        }
    }
}
