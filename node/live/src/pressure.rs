//! Load shedding: a node refuses requests and connections to protect itself when it is near its
//! memory limit or its worker threads are overloaded.
//!
//! `memory_steps.rs` and `worker_delay.rs` compute the shedding levels, and `memory_files.rs` reads
//! the kernel's memory statistics. `watch.rs` runs all three and publishes the levels here, in one
//! atomic word that requests and connections only read. The admin API and connections to peers are
//! exempt. `request/admit/pressure.rs` refuses the requests, and `listener.rs` the connections.

mod episode;
mod memory_files;
mod memory_steps;
pub mod watch;
mod worker_delay;

use cluster::lock;
use config::Importance;
use std::{
    collections::VecDeque,
    sync::{
        Mutex,
        atomic::{
            AtomicU32, AtomicU64,
            Ordering::{Relaxed, SeqCst},
        },
    },
};
use tokio::sync::{Notify, futures::Notified, oneshot};

/// The most connections kept open for health checks while the node refuses other new connections.
/// This is many times the number that a listener accepts before it yields to other tasks.
const SPARE_CONNECTIONS_MAX: usize = 160;

/// The level of load shedding: how much a node refuses under memory or CPU pressure. Each step
/// includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct PressureStep(u8);

impl PressureStep {
    pub(crate) const NONE: Self = Self(0);
    pub(crate) const BACKGROUND: Self = Self(1);
    pub(crate) const LOW: Self = Self(2);
    /// The load shedding step that refuses all requests of normal importance. Each step from `LOW`
    /// up to it refuses another tenth of them.
    pub const NORMAL: Self = Self(12);
    pub const CONNECTIONS: Self = Self(13);
    /// The load shedding level that refuses critical requests too, and cuts off transfers that need
    /// more memory.
    pub(crate) const EVERYTHING: Self = Self(14);

    /// Whether this load shedding level refuses a request of this importance. `random` chooses
    /// among normal requests where only some are refused.
    pub fn refuses(self, importance: Importance, random: u64) -> bool {
        match importance {
            Importance::Background => self >= Self::BACKGROUND,
            Importance::Low => self >= Self::LOW,
            Importance::Normal => u64::from(self.0.saturating_sub(Self::LOW.0)) > random % 10,
            Importance::Critical => self >= Self::EVERYTHING,
        }
    }
}

/// The node's load shedding levels for memory use and for worker thread delay at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Pressure {
    pub memory: PressureStep,
    pub workers: PressureStep,
    /// A counter that changes whenever connections have to check whether they hold memory for a
    /// stalled caller.
    pub sweep: u16,
}

impl Pressure {
    pub fn step(self) -> PressureStep {
        self.memory.max(self.workers)
    }

    #[inline]
    pub fn is_calm(self) -> bool {
        self.memory.0 | self.workers.0 == 0
    }

    #[inline]
    pub fn is_out_of_memory(self) -> bool {
        self.memory == PressureStep::EVERYTHING
    }

    #[inline]
    fn from_word(word: u32) -> Self {
        let [memory, workers, low, high] = word.to_le_bytes();
        Self {
            memory: PressureStep(memory),
            workers: PressureStep(workers),
            sweep: u16::from_le_bytes([low, high]),
        }
    }

    fn to_word(self) -> u32 {
        let [low, high] = self.sweep.to_le_bytes();
        u32::from_le_bytes([self.memory.0, self.workers.0, low, high])
    }
}

#[derive(Default)]
pub struct NodePressure {
    word: AtomicU32,
    swept: Notify,
    refused_requests: AtomicU64,
    /// One sender for each connection that an overloaded node has accepted in case it is a health
    /// check, the oldest first. Dropping a sender tells its connection to make room.
    spare_connections: Mutex<VecDeque<oneshot::Sender<()>>>,
}

impl NodePressure {
    #[inline]
    pub fn load(&self) -> Pressure {
        Pressure::from_word(self.word.load(SeqCst))
    }

    /// Resolves when connections next have to check for stalled callers. Poll it once before
    /// reading [`Pressure::sweep`], so that no check is missed.
    pub fn swept(&self) -> Notified<'_> {
        self.swept.notified()
    }

    pub fn count_refused_request(&self) {
        self.refused_requests.fetch_add(1, Relaxed);
    }

    /// Gives a new connection one of the slots that an overloaded node keeps for health checks; the
    /// result resolves when it has lost the slot. If all are taken, the oldest connection loses its
    /// slot, because otherwise callers that send nothing would keep health checks out.
    pub fn take_spare_slot(&self) -> oneshot::Receiver<()> {
        let (place, lost) = oneshot::channel();
        let mut places = lock(&self.spare_connections);
        places.retain(|place| !place.is_closed());
        if places.len() >= SPARE_CONNECTIONS_MAX {
            places.pop_front();
        }

        places.push_back(place);
        lost
    }

    /// Wakes all open connections, so that each checks whether it holds memory for a stalled
    /// caller.
    fn sweep(&self) {
        self.update(|pressure| Pressure {
            sweep: pressure.sweep.wrapping_add(1),
            ..pressure
        });
        self.swept.notify_waiters();
    }

    fn update(&self, change: impl Fn(Pressure) -> Pressure) {
        // An error says that nothing has changed. Nothing is written then, because every worker has
        // the word in its cache.
        let _ = self.word.try_update(SeqCst, SeqCst, |word| {
            Some(change(Pressure::from_word(word)).to_word()).filter(|new| *new != word)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strum::VariantArray;
    use tokio::sync::oneshot::error::TryRecvError;

    #[test]
    fn the_least_important_requests_are_refused_first() {
        let tenths = |step: PressureStep| {
            Importance::VARIANTS
                .iter()
                .map(|&importance| {
                    (0..10)
                        .filter(|random| step.refuses(importance, *random))
                        .count()
                })
                .collect::<Vec<_>>()
        };

        assert_eq!(tenths(PressureStep::NONE), [0, 0, 0, 0]);
        assert_eq!(tenths(PressureStep::BACKGROUND), [10, 0, 0, 0]);
        assert_eq!(tenths(PressureStep::LOW), [10, 10, 0, 0]);
        assert_eq!(tenths(PressureStep(5)), [10, 10, 3, 0]);
        assert_eq!(tenths(PressureStep::NORMAL), [10, 10, 10, 0]);
        assert_eq!(tenths(PressureStep::CONNECTIONS), [10, 10, 10, 0]);
        assert_eq!(tenths(PressureStep::EVERYTHING), [10, 10, 10, 10]);
    }

    #[test]
    fn only_the_oldest_spare_connection_makes_room_and_only_if_there_is_none() {
        let pressure = NodePressure::default();
        let mut places: Vec<_> = (0..SPARE_CONNECTIONS_MAX)
            .map(|_| pressure.take_spare_slot())
            .collect();
        places.pop();
        places.push(pressure.take_spare_slot());
        assert_eq!(places[0].try_recv(), Err(TryRecvError::Empty));

        places.push(pressure.take_spare_slot());
        assert_eq!(
            (places[0].try_recv(), places[1].try_recv()),
            (Err(TryRecvError::Closed), Err(TryRecvError::Empty))
        );
    }
}
