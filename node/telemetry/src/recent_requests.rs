//! Keeps recent requests in memory, so that operators can look up how a request was handled. It
//! keeps failed, refused, slow and retried requests, and a sample of all others.
//!
//! Each kind of request has its own buffer, so that many refused requests do not evict the few that
//! have failed. A record is the request's access log line with some extra fields, and likewise
//! contains no secrets. Requests never wait: if another thread is using the buffer, the record is
//! dropped and counted.

use crate::{access_log::PackedRecord, outcomes::Outcome};
use api::requests::RecentRequest;
use cluster::lock;
use config::RecentRequestsConfig;
use std::{
    array,
    collections::VecDeque,
    sync::{
        Mutex, TryLockError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use strum::{EnumCount, IntoStaticStr, VariantArray};

/// Why a request is kept in the node's list of recent requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, EnumCount, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum RequestKind {
    Failed,
    /// A request with a 4xx status, or with another error that does not count as `Failed`.
    Refused,
    Slow,
    /// A request that succeeded after an attempt that had failed.
    Retried,
    /// A request that was chosen at random from those that have not failed and were not refused,
    /// slow or retried.
    Sampled,
}

/// The share of the memory for recent requests that each [`RequestKind`] may use, in percent.
const SHARES: [u64; RequestKind::COUNT] = [40, 20, 15, 15, 10];

const CONNECTIONS_MAX: usize = 100;

/// The bytes before each record, which hold its length.
const PREFIX: usize = size_of::<u32>();

#[derive(Debug, Default)]
pub struct RecentRequests {
    parts: [Mutex<Part>; RequestKind::COUNT],
    left_out: AtomicU64,
    /// The last connections that failed before a request could be read.
    connections: Mutex<VecDeque<RecentRequest>>,
}

/// The log records of recent requests of one kind, such as failed ones, the oldest first.
#[derive(Debug, Default)]
struct Part {
    /// The records one after the other, so that a flood needs no allocations.
    bytes: VecDeque<u8>,
    /// Whether older records of this kind of request were evicted to make room.
    has_forgotten: bool,
}

/// The facts about a completed request that decide whether it is kept in the list of recent
/// requests.
#[derive(Clone, Copy, Debug)]
pub struct RequestOutcome {
    pub status: u16,
    /// The node itself has refused the request, whatever the status: gRPC calls always have 200.
    pub has_error: bool,
    pub result: Outcome,
    pub is_retried: bool,
    /// The time until the head of the response.
    pub waited: Duration,
}

impl RequestKind {
    /// Returns why a request is kept in the list of recent requests, or `None` if it is not.
    /// `random_bits` is random.
    #[inline]
    pub fn new(
        outcome: &RequestOutcome,
        settings: &RecentRequestsConfig,
        random_bits: u64,
    ) -> Option<Self> {
        if settings.memory.0 == 0 {
            return None;
        }

        match outcome.status {
            _ if outcome.result == Outcome::Failed => Some(Self::Failed),
            400.. => Some(Self::Refused),
            _ if outcome.has_error || outcome.result == Outcome::Refused => Some(Self::Refused),
            _ if outcome.waited >= settings.slow => Some(Self::Slow),
            _ if outcome.is_retried => Some(Self::Retried),
            _ => (((random_bits >> 32) as f64 / (1u64 << 32) as f64) < settings.share.0)
                .then_some(Self::Sampled),
        }
    }

    pub fn name(self) -> &'static str {
        self.into()
    }
}

impl RecentRequests {
    /// Adds a request's record to the recent requests, and evicts the oldest of its kind if there
    /// is no room.
    pub fn add(&self, kind: RequestKind, record: &[u8], settings: &RecentRequestsConfig) {
        let room = settings.memory.0 * SHARES[kind as usize] / 100;
        let mut part = match self.parts[kind as usize].try_lock() {
            Ok(part) => part,
            Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            Err(TryLockError::WouldBlock) => {
                self.left_out.fetch_add(1, Relaxed);
                return;
            }
        };

        part.add(record, room as usize);
    }

    pub fn add_connection(&self, record: impl FnOnce() -> RecentRequest) {
        let Ok(mut connections) = self.connections.try_lock() else {
            return;
        };
        connections.truncate(CONNECTIONS_MAX - 1);
        connections.push_front(record());
    }

    pub fn connections(&self) -> Vec<RecentRequest> {
        lock(&self.connections).iter().cloned().collect()
    }

    /// Returns the log records of all recent requests with their kind. Those of one kind are in the
    /// order in which they came.
    pub fn all(&self) -> Vec<(RequestKind, PackedRecord)> {
        let mut all = Vec::new();
        for kind in RequestKind::VARIANTS {
            // Requests drop their records while the lock is held, so it is held for one copy.
            let bytes = Vec::from(lock(&self.parts[*kind as usize]).bytes.clone());

            let mut rest = &bytes[..];
            while let Some((prefix, after)) = rest.split_first_chunk() {
                let (record, next) = after.split_at(u32::from_ne_bytes(*prefix) as usize);
                all.push((*kind, PackedRecord(record.into())));
                rest = next;
            }
        }

        all
    }

    /// Returns the kinds of recent requests of which older records were evicted to make room.
    pub fn forgotten(&self) -> impl Iterator<Item = RequestKind> {
        RequestKind::VARIANTS
            .iter()
            .copied()
            .filter(|kind| lock(&self.parts[*kind as usize]).has_forgotten)
    }
}

impl Part {
    /// Adds a record, and stays within `room` bytes.
    fn add(&mut self, record: &[u8], room: usize) {
        let size = PREFIX + record.len();
        while self.bytes.len() + size > room {
            self.has_forgotten = true;
            if self.bytes.is_empty() {
                return;
            }

            let prefix = array::from_fn(|at| self.bytes[at]);
            self.bytes
                .drain(..PREFIX + u32::from_ne_bytes(prefix) as usize);
        }

        // By itself, the buffer would grow to nearly twice the room.
        let needed = self.bytes.len() + size;
        if needed > self.bytes.capacity() {
            self.bytes
                .reserve_exact(room.min(2 * needed) - self.bytes.len());
        } else if self.bytes.capacity() > room {
            self.bytes.shrink_to(room);
        }

        self.bytes.extend(&(record.len() as u32).to_ne_bytes());
        self.bytes.extend(record);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use config::{ByteSize, Ratio};

    fn settings(memory: u64) -> RecentRequestsConfig {
        RecentRequestsConfig {
            memory: ByteSize(memory),
            slow: Duration::from_secs(1),
            share: Ratio(0.5),
        }
    }

    #[test]
    fn failures_refusals_and_slow_requests_are_remembered_and_a_share_of_the_others() {
        let good = RequestOutcome {
            status: 200,
            has_error: false,
            result: Outcome::Served,
            is_retried: false,
            waited: Duration::from_millis(3),
        };

        let kind = |outcome, random_bits| RequestKind::new(&outcome, &settings(1_000), random_bits);
        assert_eq!(
            kind(
                RequestOutcome {
                    status: 501,
                    ..good
                },
                u64::MAX
            ),
            Some(RequestKind::Refused)
        );
        assert_eq!(
            kind(
                RequestOutcome {
                    result: Outcome::Failed,
                    ..good
                },
                u64::MAX
            ),
            Some(RequestKind::Failed)
        );
        assert_eq!(
            kind(
                RequestOutcome {
                    status: 429,
                    ..good
                },
                u64::MAX
            ),
            Some(RequestKind::Refused)
        );
        assert_eq!(
            kind(
                RequestOutcome {
                    has_error: true,
                    ..good
                },
                u64::MAX
            ),
            Some(RequestKind::Refused),
            "a gRPC call"
        );
        assert_eq!(
            kind(
                RequestOutcome {
                    waited: Duration::from_secs(1),
                    ..good
                },
                u64::MAX
            ),
            Some(RequestKind::Slow)
        );
        assert_eq!(
            kind(
                RequestOutcome {
                    is_retried: true,
                    ..good
                },
                u64::MAX
            ),
            Some(RequestKind::Retried)
        );
        assert_eq!(kind(good, 0), Some(RequestKind::Sampled));
        assert_eq!(kind(good, u64::MAX), None);
        assert_eq!(
            RequestKind::new(
                &RequestOutcome {
                    status: 502,
                    ..good
                },
                &settings(0),
                0
            ),
            None,
            "turned off"
        );
    }

    #[test]
    fn many_refusals_do_not_push_out_a_failure() {
        let recent = RecentRequests::default();
        let settings = settings(1_000);
        recent.add(RequestKind::Failed, b"the failure", &settings);
        for number in 0..1_000 {
            recent.add(
                RequestKind::Refused,
                format!("refused {number}").as_bytes(),
                &settings,
            );
        }

        let all = recent.all();
        assert_eq!(&*all[0].1.0, b"the failure");
        assert_eq!(
            &*all.last().expect("the newest refusal").1.0,
            b"refused 999"
        );
        assert!(all.iter().map(|(_, record)| record.0.len()).sum::<usize>() < 1_000);
        assert_eq!(
            recent.forgotten().collect::<Vec<_>>(),
            [RequestKind::Refused]
        );
    }

    #[test]
    fn the_newest_records_stay_whole_within_a_memory_that_changes() {
        let recent = RecentRequests::default();
        let mut added = Vec::new();
        for memory in [5_000, 500, 2_000] {
            let room = memory as usize / 5;
            for number in 0..200_u8 {
                added.push(vec![number; usize::from(number) % 37]);
                recent.add(
                    RequestKind::Refused,
                    &added[added.len() - 1],
                    &settings(memory),
                );

                let kept: Vec<Vec<u8>> = recent
                    .all()
                    .into_iter()
                    .map(|(_, record)| record.0.into_vec())
                    .collect();
                assert!(!kept.is_empty() && added.ends_with(&kept));

                let part = lock(&recent.parts[RequestKind::Refused as usize]);
                assert!(part.bytes.capacity() <= room);
            }
        }
    }

    #[test]
    fn a_record_that_is_larger_than_the_memory_is_not_kept() {
        let recent = RecentRequests::default();
        recent.add(RequestKind::Refused, &[0; 500], &settings(1_000));
        assert!(recent.all().is_empty());
        assert_eq!(recent.forgotten().count(), 1);
    }
}
