//! Helpers that wait for a condition, never for a fixed time. Every wait has a timeout and a
//! description of what it waits for.

use std::{
    future::Future,
    io::{self, Write as _},
    net::SocketAddr,
    thread,
    time::Duration,
};
use tokio::{
    net::TcpStream,
    time::{Instant, sleep, timeout},
};

/// The timeout of a wait for a node. It is shorter than a node's default timeouts of 30 s, so that
/// none of those can end the wait.
pub const PATIENCE: Duration = Duration::from_secs(25);

/// The timeout of a wait for the start of another program. It only ends a hang: no test is about
/// how fast that program starts.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(180);

/// The first pause between two polls of a condition. It doubles up to a maximum, so that a test
/// that waits for a timer uses little CPU.
const PAUSE_FIRST: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(32);

/// On a paused clock a pause is free, and only the polls take time.
const PAUSE_MAX_IN_MEMORY: Duration = Duration::from_millis(128);

/// The result of `work`. Panics if it takes longer than [`PATIENCE`].
pub async fn within<T>(what: &str, work: impl Future<Output = T>) -> T {
    timed(what, PATIENCE, work)
        .await
        .unwrap_or_else(|| panic!("waited in vain for {what}"))
}

/// Like [`within`], for work that ends when another program has started.
pub(crate) async fn started<T>(program: &str, work: impl Future<Output = T>) -> T {
    timed(program, START_TIMEOUT, work)
        .await
        .unwrap_or_else(|| panic!("{program} has not started within {START_TIMEOUT:?}"))
}

/// Waits until another program, which has just been started, accepts connections at `address`.
pub async fn until_listening(program: &str, address: SocketAddr) {
    started(
        program,
        poll(async || TcpStream::connect(address).await.ok()),
    )
    .await;
}

/// Waits until `condition` holds.
pub async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    until_some(what, || condition().then_some(())).await;
}

/// Waits until `find` returns something.
pub async fn until_some<T>(what: &str, mut find: impl FnMut() -> Option<T>) -> T {
    within(what, async {
        let mut pause = PAUSE_FIRST;
        loop {
            match find() {
                Some(found) => return found,
                None => pause = pause_for(pause).await,
            }
        }
    })
    .await
}

/// Like [`until`], for a condition that has to ask a node.
pub async fn eventually(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    eventually_some(what, async || condition().await.then_some(())).await;
}

/// Like [`until_some`], for a search that has to ask a node.
pub async fn eventually_some<T>(what: &str, find: impl AsyncFnMut() -> Option<T>) -> T {
    within(what, poll(find)).await
}

/// Like [`eventually_some`], for callers that need another timeout or their own failure message.
/// `None` once `patience` has passed.
pub async fn look_for<T>(patience: Duration, find: impl AsyncFnMut() -> Option<T>) -> Option<T> {
    timed("a condition", patience, poll(find)).await
}

/// The result of `work`, or `None` after `limit`. A wait that takes over a third of its limit is
/// printed: on a busier machine it may fail.
async fn timed<T>(what: &str, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    let begun = Instant::now();
    let result = timeout(limit, work).await.ok()?;
    let waited = begun.elapsed();
    if waited > limit / 3 && !crate::clock::is_paused() {
        let line = format!(
            "SLOW {} waited {waited:.0?} of {limit:?} for {what}\n",
            thread::current().name().unwrap_or("a test")
        );

        // The harness hides what `eprintln!` writes in a test that passes.
        io::stderr()
            .write_all(line.as_bytes())
            .expect("standard error is open");
    }

    Some(result)
}

/// Calls `find` until it returns something. The caller sets the timeout.
async fn poll<T>(mut find: impl AsyncFnMut() -> Option<T>) -> T {
    let mut pause = PAUSE_FIRST;
    loop {
        match find().await {
            Some(found) => return found,
            None => pause = pause_for(pause).await,
        }
    }
}

/// Sleeps, and returns the next pause.
async fn pause_for(pause: Duration) -> Duration {
    sleep(pause).await;
    (2 * pause).min(if crate::clock::is_paused() {
        PAUSE_MAX_IN_MEMORY
    } else {
        PAUSE_MAX
    })
}
