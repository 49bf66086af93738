//! The catalog: a list of all usage files that any node has had, with their newest versions. Every
//! node keeps the whole list, so that a usage report can name a file that no member has any more.
//! The [`History`] is replicated together with the catalog.

use crate::{
    Usage, UsageState,
    file_name::{FileName, HOUR, MINUTE, Resolution},
    greatest_values::GreatestValues,
    history::{Doubt, DoubtCause, HISTORY_FILE, History},
    key_uses::ANSWERS_MAX,
    messages::{ChangePosition, ChangedValues, Question},
    store::UsageStore,
};
use api::NoAnswer;
use cluster::World;
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// The interval at which a member is asked for its catalog of usage files. `LOOK_INTERVAL` is that
/// at which a new node looks for members.
const FETCH_INTERVAL: Duration = Duration::from_secs(5);
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// How many times a new node without usage files polls for cluster members. Until these polls are
/// over, it assumes that each member it meets may know of earlier usage files.
const FIRST_LOOKS: usize = 300;

const FETCH_TIMEOUT: Duration = Duration::from_secs(2);

/// The largest tolerated difference between members' clocks, in seconds. A larger one puts counts
/// into the wrong hours and days.
pub(super) const CLOCK_SKEW_MAX: u64 = 10 * MINUTE;

pub(super) struct Catalog {
    files: GreatestValues,
    pub(super) history: History,
    path: Option<PathBuf>,
    saved: History,
}

/// A usage file that some node has or has had.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct KnownFile {
    pub(super) id: u64,
    pub(super) begins: u64,
    pub(super) version: u64,
}

/// Returns a usage file's key in the list of all known files: its resolution, hour and id, so that
/// the files of a report are next to each other.
fn key_of(resolution: Resolution, begins: u64, id: u64) -> [u8; 12] {
    let time = (resolution as u32) << 24 | (begins / HOUR).min(0xff_ffff) as u32;
    std::array::from_fn(|at| {
        if at < 4 {
            time.to_be_bytes()[at]
        } else {
            id.to_be_bytes()[at - 4]
        }
    })
}

fn begin_of([_, a, b, c, ..]: &[u8; 12]) -> u64 {
    u64::from(u32::from_be_bytes([0, *a, *b, *c])) * HOUR
}

impl Catalog {
    pub(super) fn new(directory: Option<&Path>) -> Self {
        let files = GreatestValues::new(directory.map(|it| it.join("files.v1")));
        let path = directory.map(|it| it.join(HISTORY_FILE));
        Self {
            files,
            history: History::default(),
            path,
            saved: History::default(),
        }
    }

    pub(super) fn load(&mut self, world: &dyn World, store: &UsageStore, now: u64) {
        self.files.load(world);
        let stored = self
            .path
            .as_ref()
            .and_then(|path| serde_json::from_slice(&world.disk().read(path).ok()?).ok());

        let began = store
            .files
            .values()
            .map(|file| file.name.begins)
            .min()
            .unwrap_or(now);

        self.history = stored
            .inspect(|stored: &History| self.saved = stored.clone())
            .unwrap_or(History {
                began,
                doubts: Vec::new(),
            });
    }

    /// Adds this node's usage files to the list of all known ones, and forgets those that no node
    /// keeps any more.
    pub(super) fn update(&mut self, store: &UsageStore, now: u64) {
        for file in store.files.values() {
            let FileName {
                resolution,
                begins,
                id,
                ..
            } = file.name;
            self.files.add(
                key_of(resolution, begins, id),
                file.version.number.try_into().unwrap_or(u32::MAX),
            );
        }

        // The store's own bound goes slowly, so that a wrong clock takes little with it.
        let days_since = Resolution::Day
            .kept_since(now)
            .min(store.dropped_before[Resolution::Day as usize]);
        let kept_since = [
            days_since,
            Resolution::Hour.kept_since(now),
            Resolution::Minute.kept_since(now),
        ];
        self.files.values.retain(|key, _| {
            kept_since
                .get(usize::from(key[0]))
                .is_some_and(|since| begin_of(key) >= *since)
        });
    }

    /// Saves the usage history (since when usage was counted, and its possible gaps), and with
    /// `is_whole` also the list of known usage files. What cannot be saved now is tried again the
    /// next time.
    pub(super) fn save(&mut self, world: &dyn World, is_whole: bool) {
        if is_whole {
            self.files.save(world);
        }

        if let Some(path) = &self.path
            && self.history != self.saved
            && cluster::replace_in_directory(
                &*world.disk(),
                path,
                serde_json::json!(self.history).to_string().as_bytes(),
            )
            .is_ok()
        {
            self.saved = self.history.clone();
        }
    }

    /// Returns the known usage files of this time resolution that end after `from`.
    pub(super) fn files_since(
        &self,
        resolution: Resolution,
        from: u64,
    ) -> impl Iterator<Item = KnownFile> {
        let range = key_of(resolution, resolution.file_at(from), 0)
            ..=key_of(resolution, u64::MAX, u64::MAX);
        self.files
            .values
            .range(range)
            .map(|(key, (version, _))| KnownFile {
                id: u64::from_be_bytes(std::array::from_fn(|at| key[4 + at])),
                begins: begin_of(key),
                version: (*version).into(),
            })
    }
}

impl Usage {
    pub(super) fn catalog_after(
        &self,
        UsageState { catalog, store, .. }: &mut UsageState,
        known: &ChangePosition,
    ) -> ChangedValues {
        catalog.update(store, self.now());

        // A node that cannot read its folder can vouch for nothing.
        let history = if store.unopened.is_some() {
            String::new()
        } else {
            serde_json::json!(catalog.history).to_string()
        };

        ChangedValues {
            history,
            now: self.now(),
            ..catalog.files.changes_after(known)
        }
    }

    pub(super) async fn fetch_catalog(self: &Arc<Self>, member: &str) -> Result<(), NoAnswer> {
        for _ in 0..ANSWERS_MAX {
            let position = self.state.lock().await.catalog.files.position_at(member);
            let asked = self.now();
            let asking = timeout(
                FETCH_TIMEOUT,
                self.ask_peer::<ChangedValues>(member, Question::Catalog(position)),
            );
            let changes = asking
                .await
                .unwrap_or_else(|_| Err("request timed out".into()))?;

            let member = Arc::<str>::from(member);
            let has_more = changes.has_more;
            self.with_state(
                move |usage,
                      UsageState {
                          catalog, recorder, ..
                      }| {
                    catalog.files.take_changes(member.clone(), &changes);
                    let own_name = &usage.environment.node;
                    if changes.now.abs_diff(asked) > CLOCK_SKEW_MAX && recorder.has_files() {
                        for time in [asked, changes.now] {
                            catalog
                                .history
                                .add(Doubt::for_day(own_name, DoubtCause::Clock, time));
                        }
                    }

                    if let Ok(history) = serde_json::from_str(&changes.history)
                        && !changes.has_more
                    {
                        catalog
                            .history
                            .merge((own_name, asked), (&member, changes.now), &history);
                    }
                },
            )
            .await;

            if !has_more {
                break;
            }
        }

        Ok(())
    }

    /// Fetches the catalogs (the lists of known usage files) of the other members in turn, until
    /// the future is dropped.
    pub(super) async fn keep_catalog(self: &Arc<Self>) {
        if self.environment.peers.is_none() {
            return;
        }

        self.meet_first_members().await;
        for round in 0..usize::MAX {
            let mut members = self.members();
            let me = members
                .iter()
                .position(|member| member.name == self.environment.node)
                .unwrap_or_default();
            members.rotate_left(me);

            if members.len() > 1 {
                // The next round asks another one.
                let _ = self
                    .fetch_catalog(&members[1 + round % (members.len() - 1)].name)
                    .await;
            }

            sleep(FETCH_INTERVAL).await;
        }
    }

    /// Fetches the list of known usage files from each member that a new node meets. A node that
    /// replaces another has to learn of earlier files before the members that know of them are
    /// replaced, too.
    async fn meet_first_members(self: &Arc<Self>) {
        let (Some(peers), started) = (&self.environment.peers, self.started) else {
            return;
        };

        // Each with when it was first seen and its generation, until it has answered.
        let mut met = BTreeMap::<Arc<str>, Option<(u64, u64)>>::new();
        for _ in 0..FIRST_LOOKS {
            if self
                .with_state(|_, state| state.catalog.history.began)
                .await
                + FETCH_TIMEOUT.as_secs()
                < started
            {
                return;
            }

            for (name, generation) in &peers.linked() {
                met.entry(name.clone())
                    .or_insert(Some((self.now(), *generation)));
            }

            for (name, waiting) in &mut met {
                let Some((seen, generation)) = *waiting else {
                    continue;
                };

                let is_there = || peers.linked().get(name) == Some(&generation);
                let is_silent = is_there() && self.fetch_catalog(name).await.is_err();

                // An answer may have come from a node that has replaced it meanwhile, and knows
                // nothing.
                if !is_there() {
                    let cause = DoubtCause::Unheard(started, generation / 1_000);
                    let doubt = Doubt {
                        from: 0,
                        until: seen + 1,
                        node: name.to_string(),
                        cause,
                    };
                    self.with_state(|_, state| state.catalog.history.add(doubt))
                        .await;
                } else if is_silent {
                    continue;
                }

                *waiting = None;
            }

            sleep(LOOK_INTERVAL).await;
        }
    }
}
