//! Polls a connection until it ends, applies its timeouts, tells it when the node is draining, and
//! ends it if it holds memory that the node needs.

use super::FIRST_BYTE_WAIT;
use crate::request::connection::{
    ConnectionContext,
    timer::{CallerWait, ConnectionTimeout, ResponseStall, TimerCheck, has_fired},
};
use live::{drain::DrainStage, pressure::PressureStep};
use std::{
    future::{Future, poll_fn},
    pin::{Pin, pin},
    task::{Context, Poll},
    time::Duration,
};
use telemetry::metrics::ConnectionEnd;
use tokio::time::{Instant, Sleep};

/// How long an idle connection may take to close.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a connection may wait for its caller while memory pressure makes the node refuse
/// requests of normal importance.
const WAIT_UNDER_PRESSURE: Duration = Duration::from_secs(2);

/// How long one response of HTTP/2 may wait for its caller while the node is out of memory.
const WAIT_WITHOUT_MEMORY: Duration = Duration::from_millis(400);

/// A caller's HTTP/1 or HTTP/2 connection, as seen by the loop that polls it and applies its
/// timeouts.
pub(super) trait DrivenConnection: Unpin {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ConnectionEnd>>;

    /// Closes the connection after the requests in flight. HTTP/2 announces this at once (GOAWAY).
    fn begin_shutdown(&mut self);

    /// Frees the codec's memory because the connection is idle. The codec ends, and the caller's
    /// connection stays open.
    fn suspend(&mut self) {}

    /// Whether a shutdown can be announced without closing an idle connection.
    const ANNOUNCES_SHUTDOWN: bool;

    /// Whether each request runs in its own task, as in HTTP/2. A request head that has fully
    /// arrived then still counts as incomplete until its task has run.
    const IS_MULTIPLEXED: bool;
}

impl<C: DrivenConnection> DrivenConnection for &mut C {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ConnectionEnd>> {
        C::poll(self, cx)
    }

    fn begin_shutdown(&mut self) {
        C::begin_shutdown(self);
    }

    fn suspend(&mut self) {
        C::suspend(self);
    }

    const ANNOUNCES_SHUTDOWN: bool = C::ANNOUNCES_SHUTDOWN;
    const IS_MULTIPLEXED: bool = C::IS_MULTIPLEXED;
}

/// Polls a connection until it ends, with one timer for all of its timeouts.
///
/// The timer is moved forward only when it fires, so that a busy connection never resets it.
pub(super) async fn drive<C: DrivenConnection>(
    mut connection: C,
    caller: &ConnectionContext,
) -> Result<(), ConnectionEnd> {
    let bounds = caller.settings.listener.bounds;
    let drain = &caller.listener.drain;
    let activity = &caller.timer;

    // A connection that arrives while the listener drains is served, and its first response says
    // that it is the last. If it were told at once, its request would be refused.
    let mut stage = drain.stage().min(DrainStage::Announced);
    let mut shutting_down = false;
    let mut idle = false;
    let mut awaits_last_request = false;
    let mut stall = ResponseStall::default();
    let mut changed = pin!(drain.changed());
    let mut timer = pin!(tokio::time::sleep(
        bounds.head_timeout.min(bounds.keep_alive)
    ));

    let node_pressure = &*caller.environment.pressure;
    let mut swept = pin!(node_pressure.swept());
    let mut sweep = node_pressure.load().sweep;
    let mut registered = false;
    let mut awaited = None;
    let cut_off = || {
        activity.set_cut_off();
        Poll::Ready(Err(ConnectionEnd::Memory))
    };

    poll_fn(|cx| {
        if !registered {
            registered = true;
            let _ = changed.as_mut().poll(cx);
            let _ = swept.as_mut().poll(cx);
        }

        loop {
            // `changed` is registered again only after a change, which suffices because a task
            // keeps its waker. It is registered before the stage is read again, so that no stage is
            // missed.
            while drain.stage() > stage {
                stage = drain.stage();
                changed.set(drain.changed());
                let _ = changed.as_mut().poll(cx);
                if stage >= DrainStage::Aborted {
                    return Poll::Ready(Ok(()));
                }
                if stage >= DrainStage::Closed {
                    activity.set_end_awaited();
                }

                if C::ANNOUNCES_SHUTDOWN || (stage >= DrainStage::Closed && !activity.awaits_head())
                {
                    shutting_down = true;
                    connection.begin_shutdown();
                } else if stage >= DrainStage::Closed {
                    // hyper would close the connection without reading a request that may have been
                    // sent already. Such a request is answered, and the response says that it is
                    // the last.
                    awaits_last_request = true;
                    timer
                        .as_mut()
                        .reset((activity.now() + FIRST_BYTE_WAIT).into());
                }
            }

            if let Poll::Ready(ended) = connection.poll(cx) {
                return Poll::Ready(match ended {
                    Ok(()) if idle => Err(ConnectionEnd::Idle),
                    _ if activity.is_cut_off() => Err(ConnectionEnd::Memory),
                    ended => ended,
                });
            }

            let pressure = node_pressure.load();
            let is_buffering = || {
                activity.is_cut_off()
                    || activity.is_write_blocked()
                    || (!C::IS_MULTIPLEXED && activity.is_in_head())
            };

            if pressure.is_out_of_memory() && is_buffering() {
                return cut_off();
            }

            if std::mem::replace(&mut sweep, pressure.sweep) != pressure.sweep {
                swept.set(node_pressure.swept());
                let _ = swept.as_mut().poll(cx);
                if pressure.is_out_of_memory() && activity.has_unread_response(WAIT_WITHOUT_MEMORY)
                {
                    return cut_off();
                }

                let wait = activity.waits_for_caller(WAIT_UNDER_PRESSURE);
                if pressure.memory >= PressureStep::NORMAL {
                    match wait {
                        Some(CallerWait::Idle) if !shutting_down => activity.request_shutdown(),
                        Some(_) => return cut_off(),
                        None => {}
                    }
                }

                // A sweep since `pressure` was read has woken nothing.
                cx.waker().wake_by_ref();
            }

            let mut poll_again = !shutting_down && activity.is_shutdown_requested();
            if poll_again {
                shutting_down = true;
                connection.begin_shutdown();
            }

            while is_due(timer.as_mut(), &mut awaited, cx) {
                if std::mem::take(&mut awaits_last_request) && activity.awaits_first_byte() {
                    shutting_down = true;
                    connection.begin_shutdown();
                    poll_again = true;
                }

                match activity.check(&bounds, &mut stall) {
                    TimerCheck::Until(then) => timer.as_mut().reset(then.into()),
                    // The request that waits for the response handles this.
                    TimerCheck::Expired(ConnectionTimeout::Response) => {
                        activity.set_response_late();
                        poll_again = true;
                    }
                    TimerCheck::Expired(ConnectionTimeout::Suspend) => {
                        if !shutting_down {
                            activity.set_suspended(true);
                            connection.suspend();
                            poll_again = true;
                        }

                        timer
                            .as_mut()
                            .reset((activity.now() + CLOSE_TIMEOUT).into());
                    }
                    TimerCheck::Expired(ConnectionTimeout::Idle) if !shutting_down => {
                        shutting_down = true;
                        idle = true;
                        poll_again = true;
                        connection.begin_shutdown();
                        timer
                            .as_mut()
                            .reset((activity.now() + CLOSE_TIMEOUT).into());
                    }
                    TimerCheck::Expired(what) => {
                        if activity.expire(what) {
                            // Polled once more, so that the connection can tell the caller why it
                            // closes.
                            let _ = connection.poll(cx);
                        }
                        return Poll::Ready(Err(what.into()));
                    }
                }
            }

            if !idle
                && let Some(sooner) =
                    activity.earlier_deadline(&bounds, timer.deadline().into_std())
            {
                timer.as_mut().reset(sooner.into());

                // A timer has to be polled after it was reset, or it does not wake the task.
                poll_again |= is_due(timer.as_mut(), &mut awaited, cx);
            }

            if !poll_again {
                return Poll::Pending;
            }
        }
    })
    .await
}

/// Returns whether the timer has elapsed, as [`has_fired`] does, for a timer that is always polled
/// by the same task. `awaited` holds the deadline for which that task's waker is already
/// registered, so that the timer need not be polled again until it elapses or is reset.
fn is_due(mut timer: Pin<&mut Sleep>, awaited: &mut Option<Instant>, cx: &mut Context<'_>) -> bool {
    if *awaited == Some(timer.deadline()) && !timer.is_elapsed() {
        return false;
    }
    let is_due = has_fired(timer.as_mut(), cx);
    *awaited = (!is_due).then(|| timer.deadline());
    is_due
}
