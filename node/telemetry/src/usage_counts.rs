//! Counts each request by client and route, until `usage` takes the counts a few seconds later.
//!
//! Each worker has its own table. The table is keyed by the memory addresses of the names, so a
//! request hashes no strings. Counts for equal names at different addresses are added up
//! afterwards.

use crate::histogram::REQUEST_BOUNDS;
use actors::credentials::identity::{Credential, Identity};
use cluster::{lock, per_worker::PerWorker};
use config::RouteId;
use std::{
    collections::{HashMap, HashSet},
    hash::{BuildHasherDefault, Hasher},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::sync::Notify;

/// The most pairs of client and route in the table of a worker. Further clients are counted
/// together.
const PAIRS_MAX: usize = 32_768;

/// The number of latency buckets: one for each bound, and one for all longer times.
pub const LATENCY_BUCKETS: usize = REQUEST_BOUNDS.len() + 1;

/// What a completed request adds to the usage statistics.
#[derive(Clone, Copy, Debug)]
pub struct UsedRequest {
    pub outcome: UsageOutcome,
    pub bytes_in: u64,
    pub bytes_out: u64,
    pub cost: u64,
    pub latency: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UsageOutcome {
    Served,
    /// shoal has refused the request for a reason that lies with the caller, such as a limit or a
    /// wrong key.
    Refused,
    Failed,
}

#[derive(Clone, Copy, Debug)]
pub struct UsingClient<'a> {
    pub name: &'a Arc<str>,
    /// Whether the client has shown an API key. Usage statistics reserve a share of their rows for
    /// such clients, so that callers with made-up client names cannot displace them.
    pub has_record: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CountedClient {
    Anonymous,
    Named {
        name: Arc<str>,
        has_record: bool,
    },
    /// All clients that are counted together because the worker's table of usage counts was full.
    Others,
}

/// The usage counts of one client on one route.
#[derive(Clone, Debug)]
pub struct PairCounts {
    pub client: CountedClient,
    /// The route that was used. `None` for requests without a route.
    pub route: Option<RouteId>,
    /// The number of requests for each `UsageOutcome`.
    pub outcomes: [u64; 3],
    pub bytes_in: u64,
    pub bytes_out: u64,
    pub cost: u64,
    pub latency_nanos: u64,
    pub latencies: [u32; LATENCY_BUCKETS],
}

#[derive(Debug, Default)]
pub struct UsageCounts {
    workers: PerWorker<Mutex<WorkerTable>>,
    /// Wakes the task that stores usage counts when a worker's table is half full, and at the
    /// node's first request. Until something is stored, a usage report could not show that counts
    /// were lost if the node is killed.
    pub filling: Notify,
    has_counted: AtomicBool,
}

#[derive(Debug, Default)]
struct WorkerTable {
    /// The counts, keyed by the memory addresses of the client's and the route's names, which the
    /// counts keep alive.
    pairs: HashMap<(usize, usize), PairCounts, BuildHasherDefault<AddressHasher>>,
    /// Interns the client names of [`UsageCounts::record_named`], so that each has a lasting memory
    /// address to be counted by.
    names: HashSet<Arc<str>>,
}

/// The key for a missing name in the table of usage counts, which is keyed by the memory addresses
/// of names. No real name has this address.
const NO_NAME: usize = 0;
/// The key for the clients that are counted together because the table of usage counts is full. No
/// real name has this memory address.
const OTHERS: usize = 1;

impl UsageCounts {
    #[inline]
    pub fn record(
        &self,
        client: Option<UsingClient<'_>>,
        route: Option<&RouteId>,
        used: &UsedRequest,
    ) {
        self.add(&mut lock(self.workers.own()), client, route, used);
    }

    /// Counts the usage of a request whose client name is a temporary string. The name is interned,
    /// because counts are keyed by its memory address.
    pub fn record_named(&self, client: &str, route: &RouteId, used: &UsedRequest) {
        let mut table = lock(self.workers.own());
        let name = table
            .names
            .get(client)
            .cloned()
            .unwrap_or_else(|| client.into());
        if table.names.len() < PAIRS_MAX {
            table.names.insert(name.clone());
        }

        self.add(
            &mut table,
            Some(UsingClient {
                name: &name,
                has_record: false,
            }),
            Some(route),
            used,
        );
    }

    /// Adds the bytes of a request that was counted before, such as those of a WebSocket.
    pub fn record_bytes(
        &self,
        client: Option<UsingClient<'_>>,
        route: &RouteId,
        bytes_in: u64,
        bytes_out: u64,
    ) {
        let mut table = lock(self.workers.own());
        let counts = self.insert(&mut table, key(client, Some(route)), client, Some(route));
        counts.bytes_in += bytes_in;
        counts.bytes_out += bytes_out;
    }

    /// Takes the usage counts collected since the last call, one worker after the other.
    pub fn take(&self) -> impl Iterator<Item = PairCounts> {
        self.workers.all().flat_map(|table| {
            // About as many will come again, and a large table that grows holds up its worker for
            // milliseconds.
            let room = lock(table).pairs.len();
            let next = WorkerTable {
                pairs: HashMap::with_capacity_and_hasher(room, Default::default()),
                names: HashSet::new(),
            };
            let taken = std::mem::replace(&mut *lock(table), next);
            taken.pairs.into_values()
        })
    }

    #[inline(always)]
    fn add(
        &self,
        table: &mut WorkerTable,
        client: Option<UsingClient<'_>>,
        route: Option<&RouteId>,
        used: &UsedRequest,
    ) {
        let key = key(client, route);
        match table.pairs.get_mut(&key) {
            Some(counts) => counts.add(used),
            None => self.insert(table, key, client, route).add(used),
        }
    }

    #[cold]
    fn insert<'t>(
        &self,
        table: &'t mut WorkerTable,
        key: (usize, usize),
        client: Option<UsingClient<'_>>,
        route: Option<&RouteId>,
    ) -> &'t mut PairCounts {
        if table.pairs.len() == PAIRS_MAX / 2
            || table.pairs.is_empty() && !self.has_counted.swap(true, Relaxed)
        {
            self.filling.notify_one();
        }

        let (key, client) = match client {
            None => (key, CountedClient::Anonymous),
            Some(it)
                if table.pairs.len()
                    >= if it.has_record {
                        2 * PAIRS_MAX
                    } else {
                        PAIRS_MAX
                    } =>
            {
                ((OTHERS, key.1), CountedClient::Others)
            }
            Some(UsingClient { name, has_record }) => (
                key,
                CountedClient::Named {
                    name: name.clone(),
                    has_record,
                },
            ),
        };

        table.pairs.entry(key).or_insert_with(|| PairCounts {
            client,
            route: route.cloned(),
            outcomes: [0; 3],
            bytes_in: 0,
            bytes_out: 0,
            cost: 0,
            latency_nanos: 0,
            latencies: [0; LATENCY_BUCKETS],
        })
    }
}

#[inline(always)]
fn key(client: Option<UsingClient<'_>>, route: Option<&RouteId>) -> (usize, usize) {
    (
        client.map_or(NO_NAME, |it| it.name.as_ptr().addr()),
        route.map_or(NO_NAME, |it| it.as_str().as_ptr().addr()),
    )
}

impl<'a> UsingClient<'a> {
    #[inline(always)]
    pub fn from_identity(identity: &'a Identity) -> Self {
        Self {
            name: &identity.client.name,
            has_record: matches!(identity.credential, Credential::ApiKey(_)),
        }
    }
}

impl PairCounts {
    #[inline(always)]
    fn add(&mut self, used: &UsedRequest) {
        let nanos = used.latency.as_nanos() as u64;
        self.outcomes[used.outcome as usize] += 1;
        self.bytes_in += used.bytes_in;
        self.bytes_out += used.bytes_out;
        self.cost = self.cost.saturating_add(used.cost);
        self.latency_nanos = self.latency_nanos.saturating_add(nanos);

        // From the front, because most requests are quick.
        let bucket = REQUEST_BOUNDS
            .iter()
            .position(|bound| nanos <= *bound)
            .unwrap_or(REQUEST_BOUNDS.len());
        self.latencies[bucket] = self.latencies[bucket].wrapping_add(1);
    }
}

/// Hashes memory addresses. Callers cannot choose those, so one multiplication is enough.
#[derive(Default)]
struct AddressHasher(u64);

impl Hasher for AddressHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_usize((*byte).into());
        }
    }

    #[inline]
    fn write_usize(&mut self, address: usize) {
        self.0 = (self.0 ^ address as u64)
            .wrapping_mul(0x9e37_79b9_7f4a_7c15)
            .rotate_left(26);
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invented_clients_beyond_the_bound_are_counted_together_and_leave_room_for_real_ones() {
        let counts = UsageCounts::default();
        let route = RouteId::from("orders");
        let acme = Arc::from("acme");
        let used = UsedRequest {
            outcome: UsageOutcome::Served,
            bytes_in: 0,
            bytes_out: 0,
            cost: 2,
            latency: Duration::ZERO,
        };

        for number in 0..PAIRS_MAX + 10 {
            counts.record_named(&number.to_string(), &route, &used);
        }

        counts.record_named("0", &route, &used);
        counts.record(
            Some(UsingClient {
                name: &acme,
                has_record: true,
            }),
            Some(&route),
            &used,
        );

        let taken: Vec<_> = counts.take().collect();
        let cost_of = |client: CountedClient| {
            taken
                .iter()
                .filter(|pair| pair.client == client)
                .map(|pair| pair.cost)
                .collect::<Vec<_>>()
        };

        assert_eq!(
            (taken.len(), cost_of(CountedClient::Others)),
            (PAIRS_MAX + 2, vec![20])
        );
        assert_eq!(
            cost_of(CountedClient::Named {
                name: "0".into(),
                has_record: false
            }),
            [4]
        );
        assert_eq!(
            cost_of(CountedClient::Named {
                name: acme,
                has_record: true
            }),
            [2]
        );
        assert_eq!(counts.take().count(), 0);
    }
}
