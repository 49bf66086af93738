//! Overload control messages between the nodes of a region. Each node reports the load that it has
//! measured for each service, and one node sends load shedding decisions to all.
//!
//! The wire format is fixed; changing it requires a new kind of frame. Services and routes are
//! identified by hashes of their names.

use bincode::config::{Configuration, Fixint, Limit, LittleEndian};
use bytes::Bytes;

/// The size limit of an encoded message about the load of services, in bytes.
pub const BYTES_MAX: usize = 64 << 10;

/// Callers are divided into this many cohorts by a hash of their name or address.
pub const COHORTS: usize = 128;

/// The number of importance classes by which an overloaded service's requests are shed.
pub const CLASSES: usize = 4;

/// The most routes in one load report or load shedding decision.
pub const ROUTES_MAX: usize = 256;

/// The bincode encoding of load messages. Its limit also bounds the memory of a decoded message,
/// whose lists take three times their bytes.
const FIXED: Configuration<LittleEndian, Fixint, Limit<{ 4 * BYTES_MAX }>> =
    bincode::config::legacy().with_limit();

/// The encoded size of an empty load message, and of a load report or decision without the items of
/// its lists, in bytes.
const OVERHEAD: usize = 64;

#[derive(Clone, PartialEq, Debug, bincode::Encode, bincode::Decode)]
pub enum LoadMessage {
    Reports(Vec<LoadReport>),
    Decisions(Vec<LoadDecision>),
}

/// The load that one node has measured for one service since its last report: request counts and
/// latencies.
#[derive(Clone, PartialEq, Eq, Debug, Default, bincode::Encode, bincode::Decode)]
pub struct LoadReport {
    pub service: u64,
    /// The time that the load report's request counts cover, in microseconds.
    pub span: u32,
    /// Requests that wait for the head of a response now.
    pub in_flight: u32,
    /// The number of requests that load shedding has let pass: it refused them neither for their
    /// importance class and cohort (hash bucket) of callers, nor for a long queue. Limits may have
    /// refused them afterwards.
    pub passed: u32,
    /// Requests that were sent to the service.
    pub started: u32,
    /// The number of requests that the service has answered, or that have failed.
    pub ended: u32,
    /// The number of ended requests that were not answered in time, or whose callers have gone. The
    /// service may still work on them.
    pub given_up: u32,
    /// The numbers of all requests that have arrived, by importance class and cohort of callers.
    /// The index is `class * COHORTS + cohort`.
    pub arrivals: Vec<(u16, u32)>,
    pub routes: Vec<RouteTimes>,
}

/// The count and total latency of one route's requests. Only requests that count towards the
/// service's latency are included.
#[derive(Clone, Copy, PartialEq, Eq, Debug, bincode::Encode, bincode::Decode)]
pub struct RouteTimes {
    pub route: u64,
    pub count: u32,
    /// The sum of the latencies of the route's counted requests, in microseconds.
    pub micros: u64,
}

/// The load shedding decision that all nodes of a region follow for one service. It also has the
/// measurements that any node needs to go on deciding alone.
#[derive(Clone, PartialEq, Debug, Default, bincode::Encode, bincode::Decode)]
pub struct LoadDecision {
    pub service: u64,
    /// The number of nodes that the load shedding decision applies to.
    pub nodes: u32,
    /// The service's current requests per second. `usual_rate` is the same under normal load.
    pub rate: f32,
    pub usual_rate: f32,
    /// The number of all requests in flight at the service. `standing` is that of requests that do
    /// not count towards its latency, such as long polls.
    pub in_flight: f32,
    pub standing: f32,
    /// The service's recent mean time to a response head, in seconds. `usual_latency` is that of
    /// the same requests under normal load.
    pub latency: f32,
    pub usual_latency: f32,
    /// The latency of each route under normal load, in microseconds, by the route's hash. Only
    /// routes with recent requests are listed.
    pub bases: Vec<(u64, u32)>,
    /// The service's capacity, and which requests to refuse. `None` unless the service is
    /// overloaded.
    pub limit: Option<LoadLimit>,
}

#[derive(Clone, PartialEq, Debug, Default, bincode::Encode, bincode::Decode)]
pub struct LoadLimit {
    /// Requests per second that the service can answer.
    pub capacity: f32,
    /// The number of requests that the overloaded service should have in flight.
    pub in_flight: f32,
    /// The fraction of all requests to the overloaded service that load shedding refuses.
    pub refused: f32,
    /// The importance class at which load shedding cuts off: requests of lower classes are refused,
    /// and those of higher ones pass.
    pub class: u8,
    /// For each cohort (hash bucket) of callers, the fraction of its requests of importance `class`
    /// that load shedding lets pass, where `u16::MAX` means all.
    pub passing: Vec<u16>,
}

impl LoadMessage {
    /// Decodes a load message. `None` if the bytes are no such message, or if one of its numbers is
    /// out of range.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (message, _) = bincode::decode_from_slice(bytes, FIXED).ok()?;
        let is_valid = match &message {
            Self::Reports(reports) => reports.iter().all(LoadReport::is_valid),
            Self::Decisions(decisions) => decisions.iter().all(LoadDecision::is_valid),
        };
        is_valid.then_some(message)
    }

    /// Encodes the load reports or decisions as the bodies of as many frames as are needed; none
    /// for an empty list.
    pub fn encode(self) -> Vec<Bytes> {
        let messages: Vec<_> = match self {
            Self::Reports(reports) => {
                batches(reports, |it| 6 * it.arrivals.len() + 20 * it.routes.len())
                    .map(Self::Reports)
                    .collect()
            }
            Self::Decisions(decisions) => {
                batches(decisions, |it| 12 * it.bases.len() + 2 * COHORTS + OVERHEAD)
                    .map(Self::Decisions)
                    .collect()
            }
        };

        messages
            .iter()
            .map(|message| {
                bincode::encode_to_vec(message, FIXED)
                    .expect("a vector takes everything")
                    .into()
            })
            .collect()
    }
}

/// Splits load reports or decisions into batches that each fit one message. `size` returns the
/// length of the lists within an item.
fn batches<T>(items: Vec<T>, size: impl Fn(&T) -> usize) -> impl Iterator<Item = Vec<T>> {
    let mut items = items.into_iter().peekable();
    std::iter::from_fn(move || {
        let mut batch = vec![items.next()?];
        let mut length = 2 * OVERHEAD + size(&batch[0]);
        while let Some(item) = items.next_if(|item| length + OVERHEAD + size(item) <= BYTES_MAX) {
            length += OVERHEAD + size(&item);
            batch.push(item);
        }

        Some(batch)
    })
}

impl LoadReport {
    fn is_valid(&self) -> bool {
        let cells = CLASSES * COHORTS;
        self.routes.len() <= ROUTES_MAX
            && self.arrivals.len() <= cells
            && self
                .arrivals
                .iter()
                .all(|(cell, _)| usize::from(*cell) < cells)
    }
}

impl LoadDecision {
    fn is_valid(&self) -> bool {
        let are_amounts = |numbers: &[f32]| {
            numbers
                .iter()
                .all(|number| number.is_finite() && *number >= 0.0)
        };

        let is_limit = |limit: &LoadLimit| {
            are_amounts(&[limit.capacity, limit.in_flight, limit.refused])
                && usize::from(limit.class) < CLASSES
                && limit.passing.len() == COHORTS
        };

        are_amounts(&[
            self.rate,
            self.usual_rate,
            self.in_flight,
            self.standing,
            self.latency,
            self.usual_latency,
        ]) && self.nodes > 0
            && self.bases.len() <= ROUTES_MAX
            && self.limit.iter().all(is_limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn decision() -> LoadDecision {
        let limit = LoadLimit {
            passing: vec![7; COHORTS],
            ..LoadLimit::default()
        };
        LoadDecision {
            nodes: 1,
            bases: vec![(1, 2); ROUTES_MAX],
            limit: Some(limit),
            ..LoadDecision::default()
        }
    }

    #[test]
    fn many_services_arrive_whole_in_frames_that_fit() {
        let routes = vec![
            RouteTimes {
                route: 1,
                count: 2,
                micros: 3
            };
            ROUTES_MAX
        ];
        let full = LoadReport {
            arrivals: vec![(0, 1); CLASSES * COHORTS],
            routes,
            ..LoadReport::default()
        };

        let reports =
            |report: &LoadReport, count| (LoadMessage::Reports(vec![report.clone(); count]), count);
        for (message, count) in [
            reports(&full, 50),
            reports(&LoadReport::default(), 5_000),
            (LoadMessage::Decisions(vec![decision(); 90]), 90),
        ] {
            let frames = message.encode();
            assert!(frames.iter().all(|frame| frame.len() <= BYTES_MAX));

            let items =
                frames.iter().map(
                    |frame| match LoadMessage::decode(frame).expect("a message") {
                        LoadMessage::Reports(reports) => reports.len(),
                        LoadMessage::Decisions(decisions) => decisions.len(),
                    },
                );
            assert_eq!(items.sum::<usize>(), count);
        }
    }

    #[test]
    fn numbers_out_of_range_are_refused() {
        for wrong in [
            LoadMessage::Decisions(vec![LoadDecision {
                rate: f32::NAN,
                ..decision()
            }]),
            LoadMessage::Decisions(vec![LoadDecision {
                nodes: 0,
                ..decision()
            }]),
            LoadMessage::Decisions(vec![LoadDecision {
                limit: Some(LoadLimit::default()),
                ..decision()
            }]),
            LoadMessage::Reports(vec![LoadReport {
                arrivals: vec![(512, 1)],
                ..LoadReport::default()
            }]),
        ] {
            assert_eq!(LoadMessage::decode(&wrong.encode()[0]), None);
        }
    }

    proptest! {
        #[test]
        fn a_damaged_message_is_refused_or_valid(
            at in 0..200usize,
            byte: u8,
            length in 0..4_000usize,
        ) {
            let mut bytes = LoadMessage::Decisions(vec![decision()]).encode()[0].to_vec();
            bytes[at] = byte;
            bytes.truncate(length);
            if let Some(LoadMessage::Decisions(decisions)) = LoadMessage::decode(&bytes) {
                prop_assert!(decisions.iter().all(LoadDecision::is_valid));
            }
        }
    }
}
