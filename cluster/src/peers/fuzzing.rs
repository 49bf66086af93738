//! Entry points for fuzzing the code that validates a peer's handshake frame, and the code that
//! evaluates its heartbeats.

use super::{
    EnrolReply, LocalPeer, PeerCallError, dial,
    hello::{self, PeerInfo},
    link_clock::LinkClock,
};
use crate::peer_authenticator::PeerIdentity;
use proto::{Hello, Refusal, frame::Beat};
use std::{
    net::SocketAddr,
    time::{Duration, Instant, SystemTime},
};

/// Builds the hello, the first frame that a node sends on a peer link. Exposed for fuzzers.
pub fn greeting(me: &LocalPeer, them: &str, dial: u64) -> Hello {
    hello::greeting(me, them, dial)
}

/// Validates the hello, the first frame of a peer link, and returns the peer's details or the
/// refusal. Exposed for fuzzers.
pub fn check_hello(
    me: &LocalPeer,
    identity: &PeerIdentity,
    hello: &Hello,
) -> Result<PeerInfo, Refusal> {
    hello::check_hello(me, identity, hello)
}

/// Adds the addresses of members of the peer's region to a hello, the first frame of a peer link.
/// Exposed for fuzzers.
pub fn introducing(hello: Hello, members: &[SocketAddr]) -> Hello {
    hello::introducing(hello, members)
}

/// Returns the member addresses in a peer's hello (handshake frame) that a node would dial. Exposed
/// for fuzzers.
pub fn introduced(hello: &Hello) -> Vec<SocketAddr> {
    hello::introduced(hello).collect()
}

/// Turns a refusal in the reply to a request for a node certificate into an error. Exposed for
/// fuzzers.
pub fn check_enrol_reply(reply: EnrolReply) -> Result<EnrolReply, PeerCallError> {
    dial::check_enrol_reply(reply)
}

/// Exposes the clock of a peer link, which evaluates heartbeats, to fuzzers.
pub struct FuzzedClock(LinkClock);

impl FuzzedClock {
    pub fn new(now: Instant) -> Self {
        Self(LinkClock::new(now))
    }

    pub fn learn(&mut self, beat: &Beat, now: Instant, wall: SystemTime) -> bool {
        self.0.heard(now);
        self.0.record_beat(beat, now, wall)
    }

    pub fn answer(&self, now: Instant, wall: SystemTime) -> Beat {
        self.0.beat(now, wall)
    }

    pub fn round_trip(&self) -> Option<Duration> {
        self.0.round_trip()
    }

    pub fn offset_micros(&self) -> Option<i64> {
        self.0.offset_micros()
    }
}
