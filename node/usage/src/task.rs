//! The background task for usage: stores the counts every five seconds, replicates the files, and
//! hands them over when the node leaves.

use crate::{
    Usage, UsageState,
    copy_plan::{COPIES, CopyPlan, CopyState},
    history::{Doubt, DoubtCause},
    lock,
    messages::Question,
    recorder::Counted,
    store::StoredFile,
};
use actors::runtime::background_task::BackgroundTask;
use cluster::{BoxFuture, log};
use config::unix_time;
use real_world::yielding;
use serde_json::{Value, json};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

/// How often usage counts are stored. The interval divides a minute, and they are stored at clock
/// times that are multiples of it.
const RECORD_INTERVAL: Duration = Duration::from_secs(5);

/// How often the times at which API keys were last used are fetched from a member.
const KEY_USE_INTERVAL: Duration = Duration::from_secs(10);

/// The number of recording rounds between two saves of the catalog and of the last uses of API
/// keys. With few keys, their uses are saved in each round.
const SAVE_ROUNDS: u64 = 6;
const FEW_KEYS: usize = 10_000;

/// How long a leaving node waits for its disk to store the last usage counts, and for a member to
/// answer its notice of leaving.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a leaving node waits for other members to take its usage files.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
const HANDOVER_INTERVAL: Duration = Duration::from_millis(50);

impl BackgroundTask for Usage {
    fn run(self: Arc<Self>) -> BoxFuture<'static, String> {
        Box::pin(async move {
            let recorded = Notify::new();
            let sharing = async {
                tokio::join!(
                    biased; self.keep_offering(&recorded),
                    self.keep_fetching(),
                    self.keep_key_uses(),
                    self.keep_catalog()
                )
            };

            tokio::join!(biased; self.keep_recording(&recorded), sharing).0
        })
    }

    fn inspect(&self, _now: Instant) -> Value {
        json!(self.status())
    }
}

impl Usage {
    /// Stores the last usage counts before the node stops. Returns `false` if the disk does not
    /// answer.
    pub async fn store_last(self: &Arc<Self>) -> bool {
        let stored = self.with_state(|usage, state| {
            usage.record(state, true);
            usage.save_lists(state, true);
        });
        timeout(STORE_TIMEOUT, stored).await.is_ok()
    }

    /// Stores the last usage counts at shutdown, and waits until the remaining members have all
    /// usage files.
    pub async fn finish(self: &Arc<Self>) {
        if !self.store_last().await || self.environment.peers.is_none() {
            return;
        }

        let mut copies = CopyState::Lacking;
        let files = async {
            let mut plan = CopyPlan::default();
            loop {
                copies = self.offer_files(&mut plan, true).await;

                // A node that has just connected is not among the members yet.
                let members = self.members();
                let is_joining =
                    |name: &Arc<str>| members.iter().all(|member| member.name != *name);
                let awaits_one = self
                    .environment
                    .peers
                    .iter()
                    .any(|peers| peers.linked().keys().any(is_joining));

                if copies == CopyState::Complete || copies == CopyState::NoKeeper && !awaits_one {
                    break;
                }
                sleep(HANDOVER_INTERVAL).await;
            }
        };

        let me = &self.environment.node;
        let staying = self
            .members()
            .into_iter()
            .filter(|member| member.name != *me && !member.is_leaving);
        let questions = staying
            .take(COPIES)
            .map(|member| (member.name, Question::Leaving(me.to_string())))
            .collect();

        let key_uses = self.ask_each::<()>(questions, STORE_TIMEOUT, |_, _| {});
        let _ = timeout(HANDOVER_TIMEOUT, async {
            tokio::join!(biased; files, key_uses)
        })
        .await;

        if copies <= CopyState::Lacking {
            log!(
                self.environment.world.log(),
                Warn,
                Usage,
                "could not replicate this node's latest usage counts to another member before \
                 shutdown; they exist only in its `state_dir`"
            );
        }
    }

    /// Moves the workers' usage counts into the usage files. This call blocks.
    pub(super) fn record(&self, state: &mut UsageState, is_last: bool) {
        let telemetry = &self.environment.telemetry;
        let world = &self.environment.world;
        let is_on = (self.environment.settings)().is_on;
        let now = self.now();

        // The counts are also taken while usage is off, which discards them.
        let pairs = telemetry.usage.take().filter(|_| is_on);
        let calls = telemetry.version_calls.take();
        let calls = if is_on { calls } else { Default::default() };
        let counted = Counted {
            pairs,
            calls,
            now,
            is_last: is_last || !is_on,
        };
        state
            .recorder
            .record(counted, &mut state.store, || world.random_u64());

        if !is_on {
            state
                .catalog
                .history
                .add(Doubt::for_day(&self.environment.node, DoubtCause::Off, now));
        }
    }

    /// Saves the list of known usage files and the last uses of API keys, as far as they have
    /// changed. Blocks.
    fn save_lists(&self, state: &mut UsageState, is_whole: bool) {
        let world = &*self.environment.world;
        let keys = &self.environment.keys;

        // They would replace what could not be read.
        if state.store.unopened.is_some() {
            return;
        }
        if is_whole {
            state.catalog.update(&state.store, self.now());
        }

        state.catalog.save(world, is_whole);
        if !keys.is_empty() && (is_whole || keys.len() <= FEW_KEYS) {
            self.exchange_key_uses(state);
            state.key_uses.save(world);
        }
    }

    async fn keep_recording(self: &Arc<Self>, recorded: &Notify) -> String {
        let mut round = 0;
        loop {
            round += 1;
            self.with_state(move |usage, state| {
                yielding::run(|| {
                    // First, so that members which have the version before the next one need not
                    // fetch a compacted file whole.
                    state
                        .store
                        .maintain((usage.environment.settings)().size_max, usage.now());
                    usage.record(state, false);
                });

                usage.save_lists(state, round % SAVE_ROUNDS == 0);
                usage.update_status(state);
            })
            .await;

            recorded.notify_one();
            let wall = unix_time(self.environment.world.wall_time());
            let passed =
                Duration::from_millis((wall.as_millis() % RECORD_INTERVAL.as_millis()) as u64);
            let _ = timeout(
                RECORD_INTERVAL - passed,
                self.environment.telemetry.usage.filling.notified(),
            )
            .await;
        }
    }

    fn update_status(
        &self,
        UsageState {
            store, recorder, ..
        }: &UsageState,
    ) {
        let mut status = lock(&self.status);
        let error = store.unopened.as_ref().or(store.last_error.as_ref());
        if let Some(why) = error
            && status.last_error.is_none()
        {
            let used = if store.unopened.is_some() {
                "read"
            } else {
                "write"
            };

            log!(
                self.environment.world.log(),
                Error,
                Usage,
                "cannot {used} usage files: {why}; buffering up to 32 MiB in memory until \
                 this is resolved"
            );
        }

        (status.files, status.bytes) = (
            store.files.len(),
            store.files.values().map(StoredFile::size).sum(),
        );
        (status.counted_together, status.last_error) = (recorder.counted_together, error.cloned());
    }

    async fn keep_offering(self: &Arc<Self>, recorded: &Notify) {
        let mut plan = CopyPlan::default();
        while self.environment.peers.is_some() {
            recorded.notified().await;
            self.offer_files(&mut plan, false).await;
        }
    }

    /// Fetches the last uses of API keys from the other members in turn.
    async fn keep_key_uses(self: &Arc<Self>) {
        for round in 0..u64::MAX {
            if !self.environment.keys.is_empty() {
                self.with_state(Self::exchange_key_uses).await;
                let members = self.members();
                let me = members
                    .iter()
                    .position(|member| member.name == self.environment.node)
                    .unwrap_or_default();

                if members.len() > 1 {
                    let step = 1 + (round % (members.len() as u64 - 1)) as usize;
                    self.fetch_key_uses(&members[(me + step) % members.len()].name)
                        .await;
                }
            }

            sleep(KEY_USE_INTERVAL).await;
        }
    }
}
