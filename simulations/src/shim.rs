//! Replaces time and entropy for code that calls the C library instead of using the `World`.
//!
//! The standard library seeds its hash tables from `getrandom` and reads both clocks through
//! `clock_gettime`; hyper, h2 and tokio do both. This file defines these symbols for the whole
//! executable. Each thread sees the kernel's time and entropy until it calls [`enable_on_thread`].
//! [`prove`] checks that the linker has used these definitions.
//!
//! Code that does not call the C library is not covered: `rdrand`, raw system calls, and the keys
//! of aws-lc, which seeds itself.

#![expect(
    unsafe_code,
    reason = "symbols of the C library can only be replaced in unsafe code"
)]

use crate::rng::SeededRng;
use std::{
    cell::Cell,
    fs::File,
    io::{Read as _, Seek as _},
    os::fd::{AsRawFd as _, FromRawFd as _},
    time::Duration,
};
use tokio::runtime::Handle;

/// The start of every simulation, 2026-01-01T00:00:00Z. Certificates and tokens have to be valid
/// then.
pub(crate) const EPOCH: Duration = Duration::from_secs(1_767_225_600);

/// The monotonic clock at the start of a simulation. It is large enough that code can subtract some
/// hours.
const BOOT: Duration = Duration::from_secs(1_000_000);

/// A turmoil runtime advances its own clock by this time before its host starts, to begin on a
/// whole tick.
const ROUNDING: Duration = Duration::from_millis(1);

struct ShimState {
    on: Cell<bool>,
    /// Set while a clock is read, because turmoil may read the clock, too.
    busy: Cell<bool>,
    /// Position of the entropy stream.
    entropy: Cell<u64>,
    /// Simulated time while no host is running.
    between_hosts: Cell<Duration>,
}

thread_local! {
    // Const and without a destructor, so that it can be read at any time in the life of the thread.
    static STATE: ShimState = const {
        ShimState { on: Cell::new(false), busy: Cell::new(false), entropy: Cell::new(0), between_hosts: Cell::new(Duration::ZERO) }
    };
}

/// Makes this thread use the seed's entropy and the simulated clocks.
///
/// Must be called before the thread creates a hash table, because the standard library draws the
/// keys once.
pub(crate) fn enable_on_thread(seed: u64) {
    STATE.with(|state| {
        state.entropy.set(SeededRng::named(seed, "entropy").draw());
        state.between_hosts.set(Duration::ZERO);
        state.on.set(true);
    });
}

/// Sets the simulated time for code that runs while no host is running.
pub(crate) fn advance_to(elapsed: Duration) {
    STATE.with(|state| state.between_hosts.set(elapsed));
}

/// Simulated time since the start, of the running host if there is one. Zero on threads without the
/// shim.
pub(crate) fn elapsed() -> Duration {
    virtual_time().map_or(Duration::ZERO, |time| time.elapsed)
}

/// The simulated wall-clock time since the Unix epoch.
pub(crate) fn wall() -> Duration {
    EPOCH + elapsed()
}

/// Runs `work`, and returns what this process has written to standard error meanwhile, which is
/// where nodes log.
pub(crate) fn with_standard_error_kept<T>(work: impl FnOnce() -> T) -> (T, String) {
    // SAFETY: these calls take no pointers but that of the temporary file, which is checked, and
    // whose descriptor only `kept` closes.
    let (mut kept, original) = unsafe {
        let file = libc::tmpfile();
        assert!(!file.is_null(), "a temporary file can be made");
        let kept = File::from_raw_fd(libc::fileno(file));
        let original = libc::dup(libc::STDERR_FILENO);
        libc::dup2(kept.as_raw_fd(), libc::STDERR_FILENO);
        (kept, original)
    };

    let done = work();

    // SAFETY: `original` is the descriptor that was made above.
    unsafe {
        libc::dup2(original, libc::STDERR_FILENO);
        libc::close(original);
    }

    let mut text = String::new();
    kept.rewind()
        .and_then(|()| kept.read_to_string(&mut text))
        .expect("nodes log text");

    (done, text)
}

struct VirtualTime {
    elapsed: Duration,
    monotonic: Duration,
}

fn virtual_time() -> Option<VirtualTime> {
    STATE
        .try_with(|state| {
            if !state.on.get() {
                return None;
            }

            let between_hosts = state.between_hosts.get();
            let outside = VirtualTime {
                elapsed: between_hosts,
                monotonic: BOOT + between_hosts,
            };
            if state.busy.replace(true) {
                return Some(outside);
            }

            // Without a runtime turmoil would read the standard library's clock, which calls this
            // function.
            let host = if Handle::try_current().is_ok() {
                turmoil::sim_elapsed()
            } else {
                None
            };

            state.busy.set(false);
            Some(host.map_or(outside, |elapsed| VirtualTime {
                elapsed,
                monotonic: BOOT + elapsed + ROUNDING,
            }))
        })
        .ok()
        .flatten()
}

/// Fills the buffer from the seed's stream. Returns false if this thread does not use the shim.
fn fill(buffer: &mut [u8]) -> bool {
    STATE
        .try_with(|state| {
            if !state.on.get() {
                return false;
            }

            let mut stream = SeededRng::resume(state.entropy.get());
            for piece in buffer.chunks_mut(8) {
                piece.copy_from_slice(&stream.draw().to_le_bytes()[..piece.len()]);
            }

            state.entropy.set(stream.position());
            true
        })
        .unwrap_or(false)
}

#[cfg(target_os = "linux")]
mod symbols {
    use super::{EPOCH, fill, virtual_time};
    use libc::{c_int, c_uint, c_void, clockid_t, size_t, ssize_t, time_t, timespec, timeval};
    use std::{slice, time::Duration};

    /// getrandom(2).
    ///
    /// # Safety
    /// `buffer` is valid for writes of `length` bytes.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn getrandom(buffer: *mut c_void, length: size_t, flags: c_uint) -> ssize_t {
        // SAFETY: the caller promises the buffer; a length of zero comes with any pointer and is
        // not touched.
        let filled =
            length == 0 || fill(unsafe { slice::from_raw_parts_mut(buffer.cast(), length) });
        if filled && length != 0 {
            return length.cast_signed();
        }

        // SAFETY: the arguments are those of the system call.
        unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) as ssize_t }
    }

    /// getentropy(3).
    ///
    /// # Safety
    /// `buffer` is valid for writes of `length` bytes.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn getentropy(buffer: *mut c_void, length: size_t) -> c_int {
        // SAFETY: the caller promises the buffer.
        if unsafe { getrandom(buffer, length, 0) } == length.cast_signed() {
            0
        } else {
            -1
        }
    }

    fn clock(id: clockid_t) -> Option<Duration> {
        if id == libc::CLOCK_MONOTONIC_COARSE {
            // Only allocators use this clock, while they clean up. The simulated time may need an
            // allocation, which would fail at that point.
            return None;
        }

        let time = virtual_time()?;
        Some(match id {
            libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE | libc::CLOCK_TAI => {
                EPOCH + time.elapsed
            }
            _ => time.monotonic,
        })
    }

    /// clock_gettime(2).
    ///
    /// # Safety
    /// `time` is valid for a write.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn clock_gettime(id: clockid_t, time: *mut timespec) -> c_int {
        match clock(id) {
            Some(now) => {
                // SAFETY: the caller promises the pointer.
                unsafe {
                    time.write(timespec {
                        tv_sec: now.as_secs().cast_signed(),
                        tv_nsec: now.subsec_nanos().into(),
                    })
                };

                0
            }
            // SAFETY: the arguments are those of the system call.
            None => unsafe { libc::syscall(libc::SYS_clock_gettime, id, time) as c_int },
        }
    }

    /// gettimeofday(2), for the C code among the dependencies.
    ///
    /// # Safety
    /// `time` is valid for a write, `zone` is null or obsolete.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn gettimeofday(time: *mut timeval, zone: *mut c_void) -> c_int {
        match clock(libc::CLOCK_REALTIME) {
            Some(now) => {
                // SAFETY: the caller promises the pointer.
                unsafe {
                    time.write(timeval {
                        tv_sec: now.as_secs().cast_signed(),
                        tv_usec: now.subsec_micros().into(),
                    })
                };

                0
            }
            // SAFETY: the arguments are those of the system call.
            None => unsafe { libc::syscall(libc::SYS_gettimeofday, time, zone) as c_int },
        }
    }

    /// time(2), for the C code among the dependencies.
    ///
    /// # Safety
    /// `seconds` is null or valid for a write.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn time(seconds: *mut time_t) -> time_t {
        let mut now = timespec {
            tv_sec: 0,
            tv_nsec: 0,
        };

        // SAFETY: the pointer is that of a local.
        unsafe { clock_gettime(libc::CLOCK_REALTIME, &raw mut now) };
        if !seconds.is_null() {
            // SAFETY: the caller promises the pointer.
            unsafe { seconds.write(now.tv_sec) };
        }

        now.tv_sec
    }

    /// Whether a lookup at run time finds these symbols. The getrandom crate looks them up that
    /// way.
    pub(super) fn are_found_by_name() -> bool {
        let found = |name: &std::ffi::CStr| {
            // SAFETY: the name is a string that ends with a zero byte.
            unsafe { libc::dlsym(libc::RTLD_DEFAULT, name.as_ptr()) }.addr()
        };
        found(c"getrandom") == (getrandom as *const ()).addr()
            && found(c"clock_gettime") == (clock_gettime as *const ()).addr()
    }
}

/// Checks that all code in this process calls the symbols of this file.
///
/// Compares random bytes, keys of hash tables and both clocks: the same seed must give the same
/// values, and another seed others.
#[cfg(target_os = "linux")]
pub(crate) fn prove() -> Result<(), &'static str> {
    let first = Sample::with(1);
    let second = Sample::with(1);
    let other = Sample::with(2);
    if !symbols::are_found_by_name() {
        return Err(
            "getrandom and clock_gettime are not the simulator's own when looked up by name",
        );
    }

    if first.bytes != second.bytes || first.bytes == other.bytes {
        return Err("getrandom does not follow the seed");
    }
    if first.table != second.table || first.table == other.table {
        return Err("the keys of hash tables do not follow the seed");
    }

    if first.wall != EPOCH
        || first.monotonic != second.monotonic
        || first.monotonic != other.monotonic
    {
        return Err("the clocks are not the simulation's");
    }

    Ok(())
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn prove() -> Result<(), &'static str> {
    Err(
        "the simulator takes the place of the C library's clock and entropy, which it can do on \
         Linux only",
    )
}

/// CPU time of this thread, from the kernel.
#[cfg(target_os = "linux")]
pub(crate) fn spent() -> Duration {
    let mut spent = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };

    // SAFETY: the pointer is that of a local.
    unsafe {
        libc::syscall(
            libc::SYS_clock_gettime,
            libc::CLOCK_THREAD_CPUTIME_ID,
            &raw mut spent,
        )
    };

    let nanos = spent.tv_nsec.cast_unsigned().min(999_999_999);
    Duration::new(spent.tv_sec.cast_unsigned(), nanos as u32)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn spent() -> Duration {
    Duration::ZERO
}

/// Entropy and time as a new thread sees them.
#[cfg(target_os = "linux")]
struct Sample {
    bytes: [u8; 32],
    table: u64,
    wall: Duration,
    monotonic: std::time::Instant,
}

#[cfg(target_os = "linux")]
impl Sample {
    #[expect(
        clippy::disallowed_methods,
        reason = "whether the clocks are overridden can only be seen by reading them"
    )]
    fn with(seed: u64) -> Self {
        use std::{
            hash::{BuildHasher, RandomState},
            time::{Instant, SystemTime},
        };

        crate::run_on_new_thread(seed, || {
            let mut bytes = [0; 32];

            // SAFETY: the pointer and the length are those of the array.
            unsafe { libc::getrandom(bytes.as_mut_ptr().cast(), bytes.len(), 0) };

            Self {
                bytes,
                table: RandomState::new().hash_one("shoal"),
                wall: SystemTime::now()
                    .duration_since(SystemTime::UNIX_EPOCH)
                    .unwrap_or_default(),
                monotonic: Instant::now(),
            }
        })
    }
}
