//! Makes periodic background work yield its CPU core to a waiting worker thread.
//!
//! Linux lets a running thread keep its core for some milliseconds, which would otherwise delay
//! requests.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

/// How long a piece of blocking background work keeps yielding its CPU core to worker threads. On a
/// busy core each yield costs a whole time slice, so after this time the work stops yielding in
/// order not to fall behind.
const YIELDING_MAX: Duration = Duration::from_millis(250);

/// How long blocking background work runs between two yields of its CPU core.
const TURN: Duration = Duration::from_micros(100);

/// The number of calls of `step` between two readings of the clock to see whether a yield is due.
const STEPS: u32 = 64;

#[derive(Clone, Copy)]
struct Yields {
    next: Instant,
    last: Instant,
}

thread_local! {
    static YIELDS: Cell<Option<Yields>> = const { Cell::new(None) };
    static STEP: Cell<u32> = const { Cell::new(0) };
}

/// Runs blocking work, and lets it yield its CPU core to worker threads where it calls [`step`] in
/// its loops.
pub fn run(work: impl FnOnce()) {
    let now = Instant::now();
    YIELDS.set(Some(Yields {
        next: now,
        last: now + YIELDING_MAX,
    }));
    work();
    YIELDS.set(None);
}

/// Yields the CPU core to worker threads if a yield is due. Blocking work calls it after each step
/// of up to a microsecond. It yields only within [`run`].
#[inline]
pub fn step() {
    if STEP
        .replace(STEP.get().wrapping_add(1))
        .is_multiple_of(STEPS)
    {
        yield_if_due();
    }
}

#[cold]
fn yield_if_due() {
    if let Some(yields) = YIELDS
        .get()
        .filter(|yields| (yields.next..yields.last).contains(&Instant::now()))
    {
        std::thread::yield_now();
        YIELDS.set(Some(Yields {
            next: Instant::now() + TURN,
            ..yields
        }));
    }
}
