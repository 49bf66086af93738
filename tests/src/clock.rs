//! The clock of a test, which is paused or real.
//!
//! A test with `#[tokio::test(start_paused = true)]` runs [in memory](crate::memory), and its clock
//! jumps to the next timer whenever all tasks wait. With `SHOAL_REAL_SOCKETS=1`, the same test runs
//! on the real clock and on real sockets.

use futures_util::FutureExt as _;
use std::{
    cell::Cell,
    time::{Duration, SystemTime},
};
use tokio::time::Instant;

/// How late a timer may be on the real clock. A node's default timeouts are 10 s or more, so none
/// of them can pass for a test's setting.
const LATE_MAX: Duration = Duration::from_secs(8);

thread_local! {
    /// When the current test first used its paused clock, by that clock and by the real one. Each
    /// test has its own thread.
    static PAUSED_AT: Option<(Instant, SystemTime)> = choose_clock();
    static IS_MEASURING: Cell<bool> = const { Cell::new(false) };
}

fn choose_clock() -> Option<(Instant, SystemTime)> {
    // tokio does not tell whether its clock is paused.
    let before = Instant::now();
    std::thread::sleep(Duration::from_micros(10));
    if Instant::now() != before {
        return None;
    }

    if std::env::var_os("SHOAL_REAL_SOCKETS").is_some_and(|value| value == "1") {
        tokio::time::resume();
        return None;
    }

    Some((before, SystemTime::now()))
}

pub fn is_paused() -> bool {
    PAUSED_AT.with(Option::is_some)
}

/// The date and time for the current test and its nodes.
pub fn wall_time() -> SystemTime {
    PAUSED_AT.with(|at| at.map_or_else(SystemTime::now, |(instant, wall)| wall + instant.elapsed()))
}

/// Moves a paused clock at once, as computing moves the real one. No other task runs meanwhile.
pub(crate) fn spend(time: Duration) {
    // The clock moves at the first poll.
    let _ = tokio::time::advance(time).now_or_never();
}

/// Moves a paused clock by a millisecond, except within [`at_once`]. Nodes order purges and
/// changes by their time, so two steps of a test must not have the same one.
pub(crate) fn begin_step() {
    if !IS_MEASURING.get() {
        spend(Duration::from_millis(1));
    }
}

/// Spaces the requests of an endless load on a paused clock, where a simulated second would
/// otherwise cost hundreds of them.
pub async fn pace_ms(pause: u64) {
    if is_paused() {
        tokio::time::sleep(Duration::from_millis(pause)).await;
    }
}

/// Runs `work` without a millisecond between its steps, so that many callers come at one time.
pub async fn at_once<T>(work: impl Future<Output = T>) -> T {
    IS_MEASURING.set(true);
    let result = work.await;
    IS_MEASURING.set(false);
    result
}

/// Returns the result of `work`, and asserts that it has taken exactly so many milliseconds.
#[track_caller]
pub fn takes_ms<T>(expected: u64, work: impl Future<Output = T>) -> impl Future<Output = T> {
    let location = std::panic::Location::caller();
    async move {
        let expected = Duration::from_millis(expected);

        // On the real clock, the node may have started its timer some time before `work` begins.
        let allowed = if is_paused() {
            expected..=expected
        } else {
            expected / 2..=expected + LATE_MAX
        };

        let begun = Instant::now();
        let result = at_once(work).await;
        assert!(
            allowed.contains(&begun.elapsed()),
            "{location} has taken {:?} instead of {expected:?}",
            begun.elapsed()
        );

        result
    }
}
