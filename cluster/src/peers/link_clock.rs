//! Evaluates the heartbeats of a peer link to find whether the peer is alive, the round-trip time,
//! and the offset of its wall clock.
//!
//! The round trip is measured with monotonic clocks, each read by its own node only, so that
//! setting a wall clock does not affect it. The offset of the wall clocks comes from the beat with
//! the shortest round trip of the last few, as in NTP: a delay makes the offset wrong by up to the
//! same amount. A link to a failed node is reported as silent after one second, and closed after
//! five.

use config::unix_time;
use proto::frame::Beat;
use std::{
    collections::VecDeque,
    time::{Duration, Instant, SystemTime},
};

/// The number of recent heartbeats whose round trip and clock offset are kept.
const SAMPLES: usize = 8;

#[derive(Clone, Debug)]
pub(super) struct LinkClock {
    began: Instant,
    heard: Instant,
    /// The peer's send time ([`Beat::sent`]) of the last received heartbeat, and when that
    /// heartbeat arrived.
    last: Option<(u64, Instant)>,
    samples: VecDeque<ClockSample>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ClockSample {
    round_trip: Duration,
    /// The offset of the peer's wall clock, in microseconds; positive if it is ahead of this
    /// node's.
    offset: i64,
}

/// How long a peer link may receive no frame before the peer counts as silent, and before the link
/// is closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SilenceTimeouts {
    /// After this time without a frame from the peer, it counts as silent, and nothing should wait
    /// for its replies.
    pub silent: Duration,
    /// After this time without a frame from the peer, the link is closed.
    pub dead: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum LinkLiveness {
    Alive,
    Silent,
    Dead,
}

impl LinkClock {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            began: now,
            heard: now,
            last: None,
            samples: VecDeque::with_capacity(SAMPLES),
        }
    }

    /// Builds the heartbeat to send to the peer now, which echoes the last one received.
    pub(super) fn beat(&self, now: Instant, wall: SystemTime) -> Beat {
        let (echo, held) = self.last.map_or((0, 0), |(sent, came)| {
            (sent, micros(now.saturating_duration_since(came)))
        });
        Beat {
            sent: self.reading(now),
            echo,
            echo_delay: held,
            wall_time: unix(wall),
        }
    }

    /// Notes that a frame was received, of any kind.
    pub(super) fn heard(&mut self, now: Instant) {
        self.heard = now;
    }

    /// Takes a sample of round-trip time and clock offset from a received heartbeat. Returns
    /// `false`, and takes none, if the heartbeat echoes a time that this node cannot have sent.
    pub(super) fn record_beat(&mut self, beat: &Beat, now: Instant, wall: SystemTime) -> bool {
        self.last = Some((beat.sent, now));
        if beat.echo == 0 {
            return true;
        }

        let Some(round_trip) = self
            .reading(now)
            .checked_sub(beat.echo)
            .and_then(|away| away.checked_sub(beat.echo_delay))
        else {
            return false;
        };

        // Both values fit: a clock would have to be more than 2^62 microseconds away from 1970.
        let theirs = beat
            .wall_time
            .saturating_add(round_trip / 2)
            .min(i64::MAX as u64) as i64;
        let ours = unix(wall).min(i64::MAX as u64) as i64;
        if self.samples.len() == SAMPLES {
            self.samples.pop_front();
        }

        self.samples.push_back(ClockSample {
            round_trip: Duration::from_micros(round_trip),
            offset: theirs.saturating_sub(ours),
        });

        true
    }

    pub(super) fn liveness(&self, timeouts: &SilenceTimeouts, now: Instant) -> LinkLiveness {
        let silence = self.silence(now);
        if silence >= timeouts.dead {
            LinkLiveness::Dead
        } else if silence >= timeouts.silent {
            LinkLiveness::Silent
        } else {
            LinkLiveness::Alive
        }
    }

    /// Returns the time since the last frame was received from the peer.
    pub(super) fn silence(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.heard)
    }

    /// Returns the shortest round-trip time of the last few heartbeats.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        self.best().map(|sample| sample.round_trip)
    }

    /// How many microseconds the peer's wall clock is ahead of this node's, with an error of at
    /// most half the round trip.
    pub(super) fn offset_micros(&self) -> Option<i64> {
        self.best().map(|sample| sample.offset)
    }

    fn best(&self) -> Option<&ClockSample> {
        // Prefers the newest of equal samples.
        self.samples
            .iter()
            .rev()
            .min_by_key(|sample| sample.round_trip)
    }

    /// Returns the microseconds since the peer link began, plus one: zero means "none" in a
    /// heartbeat.
    fn reading(&self, now: Instant) -> u64 {
        micros(now.saturating_duration_since(self.began)).saturating_add(1)
    }
}

fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}

/// Returns a wall clock time in microseconds since 1970. Earlier times become zero.
fn unix(wall: SystemTime) -> u64 {
    micros(unix_time(wall))
}

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "a test makes up its clock, which has to begin somewhere"
)]
mod tests {
    use super::*;
    use proptest::{prelude::any, prop_assert, proptest};
    use std::time::UNIX_EPOCH;

    const TIMEOUTS: SilenceTimeouts = SilenceTimeouts {
        silent: Duration::from_secs(1),
        dead: Duration::from_secs(5),
    };

    fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    fn wall(unix_ms: u64) -> SystemTime {
        UNIX_EPOCH + ms(unix_ms)
    }

    /// Exchanges heartbeats between the clocks at both ends of a peer link, and returns the first
    /// clock. Each round gives the delays there and back in milliseconds. The second end's wall
    /// clock is ahead by `ahead_ms`.
    fn exchange(rounds: &[(u64, u64)], ahead_ms: u64) -> LinkClock {
        let start = Instant::now();
        let (mut near, mut far) = (LinkClock::new(start), LinkClock::new(start + ms(77)));
        let mut at = 100;
        for (there, back) in rounds {
            let sent = near.beat(start + ms(at), wall(1_000_000 + at));
            at += there;
            assert!(far.record_beat(&sent, start + ms(at), wall(1_000_000 + at + ahead_ms)));

            // The other side replies with its own next beat.
            at += 40;
            let answer = far.beat(start + ms(at), wall(1_000_000 + at + ahead_ms));
            at += back;
            assert!(near.record_beat(&answer, start + ms(at), wall(1_000_000 + at)));
        }

        near
    }

    #[test]
    fn the_round_trip_excludes_waiting_and_the_offset_is_that_of_the_shortest() {
        for (rounds, ahead, round_trip, offset) in [
            (&[(10, 10)][..], 0, 20, 0),
            (&[(10, 10)], 250, 20, 250_000),
            // If one direction takes longer than the other, the offset is wrong by half of the
            // difference.
            (&[(30, 10)], 250, 40, 260_000),
            // Single delays do not count.
            (&[(10, 10), (500, 10), (10, 300)], 250, 20, 250_000),
            (&[(0, 0)], 5, 0, 5_000),
        ] {
            let clock = exchange(rounds, ahead);
            assert_eq!(
                (clock.round_trip(), clock.offset_micros()),
                (Some(ms(round_trip)), Some(offset)),
                "{rounds:?}"
            );
        }
    }

    #[test]
    fn a_wall_clock_that_is_set_changes_the_offset_only() {
        let start = Instant::now();
        let (mut near, mut far) = (LinkClock::new(start), LinkClock::new(start));
        far.record_beat(
            &near.beat(start + ms(1), wall(9_000_000)),
            start + ms(2),
            wall(10),
        );

        let answer = far.beat(start + ms(2), wall(10));
        assert!(near.record_beat(&answer, start + ms(3), wall(3)));
        assert_eq!(near.round_trip(), Some(ms(2)));
        assert_eq!(near.offset_micros(), Some(8_000));
    }

    #[test]
    fn a_beat_with_an_impossible_echo_is_ignored() {
        let start = Instant::now();
        let now = start + ms(50);
        for (echo, echo_delay) in [(60_000, 0), (10_000, 60_000), (u64::MAX, 0), (1, u64::MAX)] {
            let mut clock = LinkClock::new(start);
            assert!(
                !clock.record_beat(
                    &Beat {
                        sent: 1,
                        echo,
                        echo_delay,
                        wall_time: 0
                    },
                    now,
                    wall(5)
                ),
                "{echo} {echo_delay}"
            );
            assert_eq!((clock.round_trip(), clock.offset_micros()), (None, None));
        }

        let mut clock = LinkClock::new(start);
        assert!(
            clock.record_beat(
                &Beat {
                    sent: u64::MAX,
                    echo: 1,
                    echo_delay: 0,
                    wall_time: u64::MAX
                },
                now,
                wall(5)
            ),
            "a wall clock may say anything"
        );

        assert_eq!(
            clock.beat(now, UNIX_EPOCH - ms(1)),
            Beat {
                sent: 50_001,
                echo: u64::MAX,
                echo_delay: 0,
                wall_time: 0
            }
        );
    }

    #[test]
    fn silence_is_counted_from_the_last_frame() {
        let start = Instant::now();
        let mut clock = LinkClock::new(start);
        clock.heard(start + ms(500));

        for (at, liveness) in [
            (500, LinkLiveness::Alive),
            (1_499, LinkLiveness::Alive),
            (1_500, LinkLiveness::Silent),
            (5_499, LinkLiveness::Silent),
            (5_500, LinkLiveness::Dead),
            (90_000, LinkLiveness::Dead),
        ] {
            assert_eq!(
                clock.liveness(&TIMEOUTS, start + ms(at)),
                liveness,
                "after {at} ms"
            );
        }
    }

    proptest! {
        #[test]
        fn no_forged_beat_causes_a_panic(
            beats in proptest::collection::vec(
                (any::<u64>(), any::<u64>(), any::<u64>(), any::<u64>()),
                1..40,
            ),
        ) {
            let start = Instant::now();
            let mut clock = LinkClock::new(start);
            for (n, (sent, echo, echo_delay, wall_time)) in beats.into_iter().enumerate() {
                let now = start + ms(n as u64);
                clock.record_beat(
                    &Beat {
                        sent,
                        echo,
                        echo_delay,
                        wall_time,
                    },
                    now,
                    wall(7),
                );

                clock.beat(now, wall(7));
                prop_assert!(clock.samples.len() <= SAMPLES);
                prop_assert!(
                    clock.round_trip().is_none_or(|way| way <= ms(n as u64 + 1)),
                    "longer than the link has been there"
                );
            }
        }
    }
}
