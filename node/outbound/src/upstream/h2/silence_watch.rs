//! Takes an HTTP/2 connection through the stages of `silence.rs`, in the task that polls it.

use super::{
    UpstreamH2State,
    silence::{STAGE, Silence},
};
use crate::upstream::SuspectReporter;
use actors::service::EndpointState;
use cluster::World;
use std::{
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll},
};
use tokio::time::{Sleep, sleep};

pub(crate) struct SilenceWatch {
    stage: Silence,
    /// The end of the stage, and the number of reads at its beginning. A busy connection sets this
    /// timer once per stage, not per request.
    timer: Option<Pin<Box<Sleep>>>,
    reads: usize,
    /// The endpoint's successes when it became suspected. If more follow, only this connection is
    /// stalled.
    successes: u64,
    reporter: SuspectReporter,
    endpoint: Arc<EndpointState>,
    world: Arc<dyn World>,
}

impl SilenceWatch {
    pub(crate) fn new(
        reporter: SuspectReporter,
        endpoint: Arc<EndpointState>,
        world: Arc<dyn World>,
    ) -> Self {
        Self {
            stage: Silence::None,
            timer: None,
            reads: 0,
            successes: 0,
            reporter,
            endpoint,
            world,
        }
    }

    /// Ready when a SETTINGS frame has to be sent.
    pub(super) fn poll(&mut self, state: &UpstreamH2State, cx: &mut Context<'_>) -> Poll<()> {
        state.task.register(cx.waker());
        let mut asks = Poll::Pending;
        let reads = state.reads.load(Relaxed);
        if state.is_suspected.load(Relaxed) {
            state.is_suspected.store(false, Relaxed);
            if reads != self.reads || !matches!(self.stage, Silence::Suspected | Silence::Confirmed)
            {
                self.enter(Silence::Suspected, state, cx);
                asks = Poll::Ready(());
            }
        }

        let has_read = reads != self.reads;
        let is_over = self
            .timer
            .as_mut()
            .map_or(has_read && self.stage == Silence::Confirmed, |timer| {
                timer.as_mut().poll(cx).is_ready()
            });

        if is_over {
            self.enter(self.stage.next(has_read), state, cx);
            match self.stage {
                Silence::AfterSettings => asks = Poll::Ready(()),
                Silence::Suspected => self.reporter.report(),
                Silence::Confirmed
                    if self.successes == self.endpoint.request_counts().successes =>
                {
                    self.endpoint.record_silence(self.world.now());
                }
                Silence::None | Silence::AfterRequest | Silence::Confirmed => {}
            }
        }

        if self.stage == Silence::None && state.reads_at_request.load(Relaxed) == reads {
            self.enter(Silence::AfterRequest, state, cx);
        }

        asks
    }

    fn enter(&mut self, stage: Silence, state: &UpstreamH2State, cx: &Context<'_>) {
        if state.is_silent.swap(stage == Silence::Confirmed, Relaxed) {
            state.counts.freed.notify_waiters();
        }
        if stage == Silence::Suspected {
            self.successes = self.endpoint.request_counts().successes;
        }

        self.stage = stage;
        self.reads = state.reads.load(Relaxed);
        self.timer =
            (!matches!(stage, Silence::None | Silence::Confirmed)).then(|| Box::pin(sleep(STAGE)));

        // The next poll registers the timer.
        cx.waker().wake_by_ref();
    }
}
