//! The queue of outgoing frames for one peer. Newer state replaces older state, so that a slow peer
//! costs a bounded amount of memory and gets the newest state when it reads.

mod limit_message_queue;

use limit_message_queue::LimitMessageQueue;
use proto::frame::{self, Frame, Ring};
use std::collections::VecDeque;
use strum::{EnumCount, VariantArray};

/// The maximum number of control frames queued for one peer. They are rare, and a queued one must
/// not be dropped.
pub(super) const CONTROL_MAX: usize = 64;

/// The maximum number of requests that are queued for one peer, and of its requests whose replies
/// are under way. Further ones fail.
pub(super) const ASKS_MAX: usize = 256;

/// The maximum number of frames and (next constant) of bytes in each of a peer's queues for gossip,
/// records, load, concurrency slots, purges and bans. Each gossip group has its own queue. The
/// oldest frames are dropped: their content is outdated or will be requested again.
pub(super) const GOSSIP_MAX: usize = 16;
pub(super) const GOSSIP_BYTES_MAX: usize = 512 << 10;

#[derive(Debug, Default)]
pub(super) struct Outbox {
    control: VecDeque<Frame>,
    beat: bool,
    limit_messages: LimitMessageQueue,
    asks: VecDeque<Frame>,
    load: FrameQueue,
    slots: FrameQueue,
    purges: FrameQueue,
    bans: FrameQueue,
    records: FrameQueue,
    gossip: [FrameQueue; Ring::COUNT],
    /// The index of the gossip group whose frame was sent to the peer last. The groups take turns.
    turn: usize,
    ending: bool,
}

#[derive(Debug, Default)]
struct FrameQueue {
    waiting: VecDeque<Frame>,
    bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PutResult {
    Kept,
    /// The frame was queued, and this many older frames or items were dropped to make room for it.
    Displaced(usize),
    /// The frame is dropped: there is no room, it is too long, or the link is ending.
    Full,
}

#[derive(PartialEq, Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "there is one at a time, and nearly all are the large one"
)]
pub(super) enum NextFrame {
    Frame(Frame),
    /// The next frame to send is a heartbeat. It is created at the moment of sending, because it
    /// contains the time.
    Beat,
    Nothing,
    /// The peer link is ending, and there will be no more frames to send.
    End,
}

impl Outbox {
    pub(super) fn put(&mut self, frame: Frame) -> PutResult {
        if self.ending || frame.size() > frame::BYTES_MAX {
            return PutResult::Full;
        }

        match frame {
            Frame::Gossip { ring, .. } => self.gossip[ring as usize].put(frame),
            Frame::Load(_) => self.load.put(frame),
            Frame::Records { .. } => self.records.put(frame),
            Frame::Slots(_) => self.slots.put(frame),
            Frame::Purges(_) => self.purges.put(frame),
            Frame::Bans(_) => self.bans.put(frame),
            Frame::Limits(message) => match self.limit_messages.put(message) {
                0 => PutResult::Kept,
                dropped => PutResult::Displaced(dropped),
            },
            Frame::Ask(_) if self.asks.len() == ASKS_MAX => PutResult::Full,
            Frame::Ask(_) => {
                self.asks.push_back(frame);
                PutResult::Kept
            }
            // Beats cannot be queued; `beat` requests one.
            Frame::Beat(_) => PutResult::Full,
            _ if self.control.len() == CONTROL_MAX => PutResult::Full,
            frame => {
                self.control.push_back(frame);
                PutResult::Kept
            }
        }
    }

    pub(super) fn beat(&mut self) {
        self.beat = !self.ending;
    }

    /// Only sends the queued control frames, purges, bans and records from now on, and then ends.
    /// Gossip, load and limit messages are dropped, because they would be outdated.
    pub(super) fn end(&mut self) {
        self.ending = true;
        self.beat = false;
        self.limit_messages = LimitMessageQueue::default();
        self.asks.clear();
        self.load = FrameQueue::default();
        self.slots = FrameQueue::default();
        self.gossip = Default::default();
    }

    pub(super) fn next(&mut self) -> NextFrame {
        if let Some(frame) = self.control.pop_front() {
            return NextFrame::Frame(frame);
        }
        if std::mem::take(&mut self.beat) {
            return NextFrame::Beat;
        }

        let queues = [
            &mut self.load,
            &mut self.slots,
            &mut self.purges,
            &mut self.records,
            &mut self.bans,
        ];
        if let Some(frame) = self
            .limit_messages
            .take()
            .or_else(|| queues.into_iter().find_map(FrameQueue::take))
        {
            return NextFrame::Frame(frame);
        }

        if let Some(frame) = self.asks.pop_front() {
            return NextFrame::Frame(frame);
        }

        for _ in Ring::VARIANTS {
            self.turn = (self.turn + 1) % Ring::COUNT;
            if let Some(frame) = self.gossip[self.turn].take() {
                return NextFrame::Frame(frame);
            }
        }

        if self.ending {
            NextFrame::End
        } else {
            NextFrame::Nothing
        }
    }

    /// Whether any frame waits to be sent to the peer.
    pub(super) fn waits(&self) -> bool {
        self.beat
            || !self.control.is_empty()
            || self.limit_messages.waits()
            || !self.asks.is_empty()
            || !self.load.waiting.is_empty()
            || !self.slots.waiting.is_empty()
            || !self.purges.waiting.is_empty()
            || !self.bans.waiting.is_empty()
            || !self.records.waiting.is_empty()
            || self.gossip.iter().any(|gossip| !gossip.waiting.is_empty())
    }
}

impl FrameQueue {
    fn put(&mut self, frame: Frame) -> PutResult {
        let size = frame.size();
        let mut dropped = 0;
        while self.waiting.len() == GOSSIP_MAX || self.bytes + size > GOSSIP_BYTES_MAX {
            self.take();
            dropped += 1;
        }

        self.bytes += size;
        self.waiting.push_back(frame);

        if dropped == 0 {
            PutResult::Kept
        } else {
            PutResult::Displaced(dropped)
        }
    }

    fn take(&mut self) -> Option<Frame> {
        let frame = self.waiting.pop_front()?;
        self.bytes -= frame.size();
        Some(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use proptest::{
        prelude::{Strategy, any, prop_assert, prop_assert_eq, prop_oneof},
        proptest,
    };

    fn gossip(ring: Ring, length: usize, first: u8) -> Frame {
        let mut bytes = vec![0; length.max(1)];
        bytes[0] = first;
        Frame::Gossip {
            ring,
            bytes: Bytes::from(bytes),
        }
    }

    #[test]
    fn control_frames_go_first_then_the_beat_then_the_rings_in_turn() {
        let mut outbox = Outbox::default();
        for n in 0..2 {
            outbox.put(gossip(Ring::Region, 1, n));
            outbox.put(gossip(Ring::World, 1, n));
        }

        outbox.beat();
        outbox.beat();
        outbox.put(Frame::Leave);

        let mut order = Vec::new();
        loop {
            match outbox.next() {
                NextFrame::Nothing => break,
                next => order.push(next),
            }
        }

        let next_gossip = |ring, n| NextFrame::Frame(gossip(ring, 1, n));
        assert_eq!(
            order,
            [
                NextFrame::Frame(Frame::Leave),
                NextFrame::Beat,
                next_gossip(Ring::World, 0),
                next_gossip(Ring::Region, 0),
                next_gossip(Ring::World, 1),
                next_gossip(Ring::Region, 1)
            ]
        );
    }

    #[test]
    fn newer_gossip_overtakes_the_oldest_of_its_ring_only() {
        let mut outbox = Outbox::default();
        assert_eq!(outbox.put(gossip(Ring::World, 1, 99)), PutResult::Kept);

        for n in 0..GOSSIP_MAX {
            assert_eq!(
                outbox.put(gossip(Ring::Region, 1, n as u8)),
                PutResult::Kept
            );
        }

        assert_eq!(
            outbox.put(gossip(Ring::Region, 1, 50)),
            PutResult::Displaced(1)
        );
        assert_eq!(outbox.next(), NextFrame::Frame(gossip(Ring::World, 1, 99)));
        assert_eq!(outbox.next(), NextFrame::Frame(gossip(Ring::Region, 1, 1)));

        let mut outbox = Outbox::default();
        for (n, put) in [
            (0, PutResult::Kept),
            (1, PutResult::Kept),
            (2, PutResult::Displaced(1)),
            (3, PutResult::Displaced(1)),
        ] {
            assert_eq!(outbox.put(gossip(Ring::Region, 250_000, n)), put);
        }

        assert_eq!(
            outbox.put(gossip(Ring::Region, frame::BYTES_MAX, 4)),
            PutResult::Full,
            "no peer would accept it"
        );
        assert_eq!(
            outbox.next(),
            NextFrame::Frame(gossip(Ring::Region, 250_000, 2))
        );
    }

    #[test]
    fn after_the_end_only_control_frames_are_sent() {
        let mut outbox = Outbox::default();
        outbox.put(gossip(Ring::World, 1, 1));
        outbox.beat();
        outbox.put(Frame::Leave);
        outbox.end();
        outbox.beat();
        assert_eq!(outbox.put(Frame::Leave), PutResult::Full);
        assert_eq!(
            (outbox.next(), outbox.next(), outbox.next()),
            (
                NextFrame::Frame(Frame::Leave),
                NextFrame::End,
                NextFrame::End
            )
        );
    }

    proptest! {
        #[test]
        fn it_never_holds_more_than_it_may(
            puts in proptest::collection::vec(
                prop_oneof![
                    (any::<bool>(), 0..300_000_usize).prop_map(|(world, n)| Some(gossip(
                        if world { Ring::World } else { Ring::Region },
                        n,
                        0
                    ))),
                    any::<bool>().prop_map(|_| Some(Frame::Leave)),
                    any::<bool>().prop_map(|_| None),
                ],
                1..200,
            ),
        ) {
            let mut outbox = Outbox::default();
            for put in puts {
                match put {
                    Some(frame) => {
                        outbox.put(frame);
                    }
                    None => {
                        let waited = outbox.waits();
                        prop_assert_eq!(waited, outbox.next() != NextFrame::Nothing);
                    }
                }

                prop_assert!(outbox.control.len() <= CONTROL_MAX);

                for gossip in &outbox.gossip {
                    prop_assert!(
                        gossip.waiting.len() <= GOSSIP_MAX && gossip.bytes <= GOSSIP_BYTES_MAX
                    );
                    prop_assert_eq!(
                        gossip.bytes,
                        gossip.waiting.iter().map(Frame::size).sum::<usize>()
                    );
                }
            }
        }
    }
}
