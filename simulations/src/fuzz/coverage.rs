//! Which code an input reaches, in an instrumented build.
//!
//! With the compiler flags in `docs/contributing/simulator.md`, each basic block has a counter of
//! one byte, and the location of the counters is registered before `main` begins. In other builds
//! there is no coverage data.

/// The code that any input has reached so far.
#[derive(Default)]
pub(super) struct CoverageMap {
    seen: Vec<u8>,
    blocks_reached: usize,
}

impl CoverageMap {
    /// Number of blocks that any input has reached; zero without coverage data.
    pub(super) fn blocks_reached(&self) -> usize {
        self.blocks_reached
    }

    /// Whether the code since [`reset`] reached a new block, or reached a block clearly more often
    /// than before.
    pub(super) fn grows(&mut self) -> bool {
        let mut grew = false;
        let mut at = 0;
        counters::each(|part| {
            if self.seen.len() < at + part.len() {
                self.seen.resize(at + part.len(), 0);
            }

            for (chunk, seen) in part.chunks(CHUNK).zip(self.seen[at..].chunks_mut(CHUNK)) {
                if is_zero(chunk) {
                    continue;
                }

                for (count, seen) in chunk.iter().zip(seen) {
                    let bit = count_range(*count);
                    if bit & !*seen != 0 {
                        self.blocks_reached += usize::from(*seen == 0);
                        *seen |= bit;
                        grew = true;
                    }
                }
            }

            at += part.len();
        });

        grew
    }
}

pub(super) fn reset() {
    counters::each(|part| {
        part.chunks_mut(CHUNK)
            .filter(|chunk| !is_zero(chunk))
            .for_each(|chunk| chunk.fill(0))
    });
}

const CHUNK: usize = 256;

/// Whether all counters in the chunk are zero, as in most chunks. Uses `memcmp`, because a loop
/// here would itself be instrumented.
fn is_zero(chunk: &[u8]) -> bool {
    chunk == &[0; CHUNK][..chunk.len()]
}

/// One bit for each range of counts: 1, 2, 3, 4 to 7, 8 to 15, 16 to 31, 32 to 127, and more.
fn count_range(count: u8) -> u8 {
    match count {
        0 => 0,
        1 => 1,
        2 => 2,
        3 => 4,
        4..=7 => 8,
        8..=15 => 16,
        16..=31 => 32,
        32..=127 => 64,
        128.. => 128,
    }
}

#[cfg(not(guided))]
mod counters {
    pub(super) fn each(_: impl FnMut(&mut [u8])) {}
}

#[cfg(guided)]
mod counters {
    #![expect(unsafe_code, reason = "the compiler passes the counters as pointers")]

    use std::{
        ptr,
        sync::atomic::{AtomicPtr, AtomicUsize, Ordering::Relaxed},
    };

    const PARTS: usize = 8_192;

    static COUNT: AtomicUsize = AtomicUsize::new(0);
    static STARTS: [AtomicPtr<u8>; PARTS] = [const { AtomicPtr::new(ptr::null_mut()) }; PARTS];
    static LENGTHS: [AtomicUsize; PARTS] = [const { AtomicUsize::new(0) }; PARTS];

    /// Called for each instrumented part of the program before `main`.
    ///
    /// # Safety
    ///
    /// The bytes from `start` to `stop` are counters that live as long as the program.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn __sanitizer_cov_8bit_counters_init(start: *mut u8, stop: *mut u8) {
        let length = stop.addr() - start.addr();
        let known = STARTS
            .iter()
            .take(COUNT.load(Relaxed))
            .any(|known| known.load(Relaxed) == start);
        if length == 0 || known {
            return;
        }

        let part = COUNT.fetch_add(1, Relaxed);
        if part < PARTS {
            STARTS[part].store(start, Relaxed);
            LENGTHS[part].store(length, Relaxed);
        }
    }

    pub(super) fn each(mut look: impl FnMut(&mut [u8])) {
        for (start, length) in STARTS
            .iter()
            .zip(&LENGTHS)
            .take(COUNT.load(Relaxed).min(PARTS))
        {
            // SAFETY: the compiler guarantees that the range is valid. Other threads only wait, and
            // a lost increment does no harm.
            look(unsafe {
                std::slice::from_raw_parts_mut(start.load(Relaxed), length.load(Relaxed))
            });
        }
    }
}
