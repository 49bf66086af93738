//! Turns the workers' usage counts into the next version of the usage files that this process
//! writes, and bounds the rows that a file can get.

use crate::{
    blocks::{self, FileVersion},
    file_name::{FileName, MINUTE, Resolution, is_node_name},
    rows::{self, CLIENT_NUMBERS, CLIENTS, OTHERS, ROUTE_NUMBERS, ROUTES, VERSIONS},
    store::UsageStore,
};
use config::unix_seconds;
use real_world::yielding;
use std::{
    collections::{BTreeMap, HashSet},
    hash::{BuildHasher as _, RandomState},
    sync::Arc,
};
use strum::VariantArray;
use telemetry::{
    usage_counts::{CountedClient, PairCounts, UsageOutcome},
    version_calls::{Calls, VersionName},
};

/// The maximum number of rows and of row key bytes in one usage file, for each of three kinds:
/// clients with API keys, other clients, and callers of API versions. The limits are separate so
/// that made-up names cannot crowd out real ones.
const ROOM: [(usize, usize); 3] = [(200_000, 8 << 20), (150_000, 8 << 20), (20_000, 1 << 20)];

pub(super) struct Recorder {
    node: Arc<str>,
    /// The usage file that is being written for each time resolution: day, hour and minute.
    open: [Option<OpenFile>; 3],
    /// When the workers' usage counts were last collected, in seconds since 1970.
    pub(super) counted_until: Option<u64>,
    pub(super) counted_together: u64,
}

struct OpenFile {
    name: FileName,
    version: u64,
    /// The hashes of the row keys that the usage file has so far.
    keys: HashSet<u64>,
    hasher: RandomState,
    /// The rows and row key bytes that the usage file has used of each size limit in [`ROOM`].
    used: [(usize, usize); 3],
    /// The encoded rows that will be written as the next version of the usage file.
    rows: Vec<u8>,
}

struct ClientKey {
    key: Vec<u8>,
    /// The index of the usage file's size limit in [`ROOM`] that this row key counts against.
    /// `None` for anonymous callers.
    room: Option<usize>,
}

/// The usage counts that the workers have collected since the last recording: by client and route,
/// and by API version.
pub(super) struct Counted<P> {
    pub(super) pairs: P,
    pub(super) calls: Vec<(VersionName, Arc<str>, Calls)>,
    pub(super) now: u64,
    /// Whether these are the last usage counts before the node stops.
    pub(super) is_last: bool,
}

impl Recorder {
    pub(super) fn new(node: &Arc<str>) -> Self {
        let node = if is_node_name(node) {
            node.clone()
        } else {
            "node".into()
        };

        Self {
            node,
            open: Default::default(),
            counted_until: None,
            counted_together: 0,
        }
    }

    /// Appends usage counts to the open usage files, as their next version. The counts belong to
    /// the time since the last call, so this has to be called at the end of each minute at the
    /// latest.
    pub(super) fn record(
        &mut self,
        counted: Counted<impl Iterator<Item = PairCounts>>,
        store: &mut UsageStore,
        random: impl Fn() -> u64,
    ) {
        let Counted {
            pairs,
            calls,
            now,
            is_last,
        } = counted;
        let at = self
            .counted_until
            .replace(now)
            .filter(|before| now.abs_diff(*before) <= MINUTE)
            .unwrap_or(now);
        let had_files = self.has_files();

        // Other members take nothing of a damaged file, so the counts go on in a new one.
        let damaged: Vec<_> = self
            .open
            .iter()
            .flatten()
            .map(|file| file.name.id)
            .filter(|id| store.files.get(id).is_some_and(|it| it.is_damaged))
            .collect();
        self.close(
            store,
            |file| {
                file.name.begins != file.name.resolution.file_at(at)
                    || damaged.contains(&file.name.id)
            },
            now,
        );

        let mut routes = BTreeMap::<String, [u64; ROUTE_NUMBERS]>::new();
        for pair in pairs {
            let route = rows::stored_name(pair.route.as_ref().map_or("", |route| route.as_str()));
            let numbers = numbers(&pair);
            let own = client_key(&pair.client, &route);
            for resolution in [Resolution::Day, Resolution::Hour] {
                let is_together = self.file(resolution, at, &random).add_client(
                    own.as_ref(),
                    &route,
                    &numbers[..CLIENT_NUMBERS],
                );
                self.counted_together += if is_together && resolution == Resolution::Day {
                    numbers[0]
                } else {
                    0
                };
            }

            match routes.get_mut(&*route) {
                Some(sums) => {
                    for (sum, more) in sums.iter_mut().zip(numbers) {
                        *sum = sum.saturating_add(more);
                    }
                }
                None => _ = routes.insert(route.into(), numbers),
            }

            yielding::step();
        }

        let minute = format!("{:02}", at / MINUTE % 60);
        for (route, numbers) in &routes {
            for &resolution in Resolution::VARIANTS {
                let minute = if resolution == Resolution::Minute {
                    &minute
                } else {
                    ""
                };

                rows::append(
                    &mut self.file(resolution, at, &random).rows,
                    &rows::key(ROUTES, &[route, minute]),
                    numbers,
                );
                yielding::step();
            }
        }

        for (version, caller, calls) in calls {
            self.file(Resolution::Day, at, &random)
                .add_calls(&version, &caller, calls);
        }

        let goes_on = !is_last && (had_files || self.has_files());
        self.close(
            store,
            |file| is_last || file.name.begins != file.name.resolution.file_at(now),
            now,
        );

        if goes_on {
            // Only a file without an end tells a report that its node was killed, so the next ones
            // begin at once.
            for &resolution in Resolution::VARIANTS {
                self.file(resolution, now, &random);
            }
        }

        let changed = self
            .open
            .iter_mut()
            .flatten()
            .filter(|file| file.version == 0 || !file.rows.is_empty());
        for file in changed {
            file.write(store, now, false);
        }
    }

    pub(super) fn has_files(&self) -> bool {
        self.open.iter().any(Option::is_some)
    }

    fn file(&mut self, resolution: Resolution, at: u64, random: impl Fn() -> u64) -> &mut OpenFile {
        self.open[resolution as usize].get_or_insert_with(|| OpenFile {
            name: FileName {
                id: random(),
                resolution,
                begins: resolution.file_at(at),
                node: self.node.clone(),
            },
            version: 0,
            keys: HashSet::new(),
            hasher: RandomState::new(),
            used: Default::default(),
            rows: Vec::new(),
        })
    }

    fn close(&mut self, store: &mut UsageStore, is_over: impl Fn(&OpenFile) -> bool, now: u64) {
        for mut file in self
            .open
            .iter_mut()
            .filter_map(|open| open.take_if(|file| is_over(file)))
        {
            file.write(store, now, true);
        }
    }
}

impl OpenFile {
    /// Adds a client's row to the usage file. Returns whether there was no room for the client, so
    /// that it was counted in the shared overflow row.
    fn add_client(&mut self, own: Option<&ClientKey>, route: &str, numbers: &[u64]) -> bool {
        let own = own.filter(|own| own.room.is_none_or(|kind| self.has_room(kind, &own.key)));
        match own {
            Some(own) => rows::append(&mut self.rows, &own.key, numbers),
            None => rows::append(
                &mut self.rows,
                &rows::key(CLIENTS, &[OTHERS, route]),
                numbers,
            ),
        }

        own.is_none()
    }

    fn add_calls(&mut self, (api, version): &VersionName, caller: &str, calls: Calls) {
        let key = |caller: &str| {
            rows::key(
                VERSIONS,
                &[
                    &rows::stored_name(api),
                    &rows::stored_name(version),
                    &rows::stored_name(caller),
                ],
            )
        };

        let key = Some(key(caller))
            .filter(|own| self.has_room(2, own))
            .unwrap_or_else(|| key(""));
        rows::append(
            &mut self.rows,
            &key,
            &[
                calls.count,
                unix_seconds(calls.last),
                rows::inverted(unix_seconds(calls.first)),
            ],
        );
    }

    /// Whether the usage file already has this row key, or can take it within the size limit
    /// `ROOM[kind]`. A new key that fits is counted against that limit.
    fn has_room(&mut self, kind: usize, key: &[u8]) -> bool {
        let hash = self.hasher.hash_one(key);
        let (rows, bytes) = &mut self.used[kind];
        if *rows >= ROOM[kind].0 || *bytes >= ROOM[kind].1 {
            return self.keys.contains(&hash);
        }
        if self.keys.insert(hash) {
            (*rows, *bytes) = (*rows + 1, *bytes + key.len());
        }

        true
    }

    fn write(&mut self, store: &mut UsageStore, now: u64, is_final: bool) {
        self.version += 1;
        let version = FileVersion {
            number: self.version,
            counted_until: now,
            is_final,
            is_base: self.version == 1,
        };
        store.add(
            &self.name,
            blocks::encode(&std::mem::take(&mut self.rows), version),
        );

        store
            .files
            .entry(self.name.id)
            .and_modify(|file| file.is_open = !is_final);
    }
}

/// Returns the usage row key for a client and a route. `None` for the clients that a worker has
/// counted together because its table was full.
fn client_key(client: &CountedClient, route: &str) -> Option<ClientKey> {
    let (name, room) = match client {
        CountedClient::Anonymous => ("", None),
        CountedClient::Named { name, has_record } => (&**name, Some(usize::from(!has_record))),
        CountedClient::Others => return None,
    };

    Some(ClientKey {
        key: rows::key(CLIENTS, &[&rows::stored_name(name), route]),
        room,
    })
}

fn numbers(pair: &PairCounts) -> [u64; ROUTE_NUMBERS] {
    let [refused, failed] = [UsageOutcome::Refused, UsageOutcome::Failed]
        .map(|outcome| pair.outcomes[outcome as usize]);
    let first = [
        pair.outcomes.iter().sum(),
        refused,
        failed,
        pair.bytes_in,
        pair.bytes_out,
        pair.cost,
        pair.latency_nanos / 1_000,
    ];

    std::array::from_fn(|at| {
        first
            .get(at)
            .copied()
            .unwrap_or_else(|| pair.latencies[at - first.len()].into())
    })
}
