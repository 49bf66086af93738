//! Runs usage beside the requests: stores what was counted every five seconds, has it copied, and hands it over when the node leaves.

use super::{
    Usage, UsageState,
    copy_plan::{COPIES, CopyPlan, CopyState},
    lock,
    messages::Question,
    recorder::Counted,
    store::StoredFile,
};
use crate::{telemetry::log, world::yielding};
use actors::runtime::background_task::BackgroundTask;
use cluster::BoxFuture;
use serde_json::{Value, json};
use std::{
    sync::Arc,
    time::{Duration, Instant, UNIX_EPOCH},
};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

/// How often counts are stored. It divides a minute, and the times are multiples of it.
const RECORD_INTERVAL: Duration = Duration::from_secs(5);

/// How often the last uses of keys are fetched from a member, and how many such rounds pass until they are saved.
const KEY_USE_INTERVAL: Duration = Duration::from_secs(10);
const KEY_USE_SAVE_ROUNDS: u64 = 3;

/// How long a node that leaves waits for its disk, and for other members to take its files.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
const HANDOVER_INTERVAL: Duration = Duration::from_millis(50);

impl BackgroundTask for Usage {
    fn run(self: Arc<Self>) -> BoxFuture<'static, String> {
        Box::pin(async move {
            let recorded = Notify::new();
            tokio::join!(biased; self.keep_recording(&recorded), self.keep_offering(&recorded), self.keep_fetching(), self.keep_key_uses())
                .0
        })
    }

    fn inspect(&self, _now: Instant) -> Value {
        json!(self.status())
    }
}

impl Usage {
    /// Stores the last counts. Returns `false` if the disk does not answer.
    pub(crate) async fn store_last(self: &Arc<Self>) -> bool {
        let stored = self.with_state(|usage, state| {
            usage.record(state, true);
            state.key_uses.exchange(&usage.environment.keys);
            state.key_uses.save(&*usage.environment.world);
        });
        timeout(STORE_TIMEOUT, stored).await.is_ok()
    }

    /// Stores the last counts, and waits until the members that stay have all files.
    pub(crate) async fn finish(self: &Arc<Self>) {
        if !self.store_last().await || self.environment.peers.is_none() {
            return;
        }
        let mut copies = CopyState::Lacking;
        let files = async {
            let mut plan = CopyPlan::default();
            loop {
                copies = self.offer_files(&mut plan, true).await;
                if matches!(copies, CopyState::Complete | CopyState::NoKeeper) {
                    break;
                }
                sleep(HANDOVER_INTERVAL).await;
            }
        };
        let me = &self.environment.node;
        let staying =
            self.members().into_iter().filter(|member| member.name != *me && !member.is_leaving && !self.environment.keys.is_empty());
        let questions = staying.take(COPIES).map(|member| (member.name, Question::Leaving(me.to_string()))).collect();
        let key_uses = self.ask_each::<()>(questions, STORE_TIMEOUT, |_, _| {});
        let _ = timeout(HANDOVER_TIMEOUT, async { tokio::join!(biased; files, key_uses) }).await;
        if copies <= CopyState::Lacking {
            log::write_line(format_args!("usage: no other member has taken this node's last counts; they are only in its state_dir"));
        }
    }

    /// Moves what the workers have counted into the files. Blocks.
    pub(super) fn record(&self, state: &mut UsageState, is_last: bool) {
        let (telemetry, world) = (&self.environment.telemetry, &self.environment.world);
        let counted = Counted { pairs: telemetry.usage.take(), calls: telemetry.version_calls.take(), now: self.now(), is_last };
        state.recorder.record(counted, &mut state.store, || world.random_u64());
    }

    async fn keep_recording(self: &Arc<Self>, recorded: &Notify) -> String {
        loop {
            self.with_state(|usage, state| {
                yielding::run(|| {
                    // First, so that members which have the version before the next one need not fetch a compacted file whole.
                    state.store.maintain((usage.environment.size)(), usage.now());
                    usage.record(state, false);
                });
                usage.update_status(state);
            })
            .await;
            recorded.notify_one();
            let wall = self.environment.world.wall_time().duration_since(UNIX_EPOCH).unwrap_or_default();
            let passed = Duration::from_millis((wall.as_millis() % RECORD_INTERVAL.as_millis()) as u64);
            let _ = timeout(RECORD_INTERVAL - passed, self.environment.telemetry.usage.filling.notified()).await;
        }
    }

    fn update_status(&self, UsageState { store, recorder, .. }: &UsageState) {
        let mut status = lock(&self.status);
        if let Some(why) = store.trouble.as_ref().filter(|_| status.trouble.is_none()) {
            log::write_line(format_args!("usage: its files cannot be written: {why}; up to 32 MiB are kept in memory until they can"));
        }
        (status.files, status.bytes) = (store.files.len(), store.files.values().map(StoredFile::size).sum());
        (status.counted_together, status.trouble) = (recorder.counted_together, store.trouble.clone());
    }

    async fn keep_offering(self: &Arc<Self>, recorded: &Notify) {
        let mut plan = CopyPlan::default();
        while self.environment.peers.is_some() {
            recorded.notified().await;
            self.offer_files(&mut plan, false).await;
        }
    }

    /// Asks the other members in turn.
    async fn keep_key_uses(self: &Arc<Self>) {
        for round in 0_u64.. {
            if !self.environment.keys.is_empty() {
                self.with_state(move |usage, state| {
                    state.key_uses.exchange(&usage.environment.keys);
                    if round % KEY_USE_SAVE_ROUNDS == 0 {
                        state.key_uses.save(&*usage.environment.world);
                    }
                })
                .await;
                let members = self.members();
                let me = members.iter().position(|member| member.name == self.environment.node).unwrap_or_default();
                if members.len() > 1 {
                    let step = 1 + (round % (members.len() as u64 - 1)) as usize;
                    self.fetch_key_uses(&members[(me + step) % members.len()].name).await;
                }
            }
            sleep(KEY_USE_INTERVAL).await;
        }
    }
}
