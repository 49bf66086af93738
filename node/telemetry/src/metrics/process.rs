//! Memory, file descriptors and CPU time of the process.
//!
//! Read from `/proc` at each scrape. Without `/proc`, as in a simulation, the values stay 0.

use super::{
    Metrics, NODE_MEMORY_BOUND, NODE_MEMORY_USED, NODE_OVERLOAD_STEP, NODE_WORKER_DELAY,
    PROCESS_CPU, PROCESS_OPEN_FDS, PROCESS_RESIDENT_MEMORY, PROCESS_START_TIME,
};
use cluster::Disk;
use config::unix_time;
use metrics::{Counter, Gauge};
use std::{path::Path, time::SystemTime};

#[derive(Debug)]
pub struct ProcessMetrics {
    resident_memory: Gauge,
    open_fds: Gauge,
    cpu: Counter,
}

impl ProcessMetrics {
    pub fn new(metrics: &Metrics, started: SystemTime) -> Self {
        let seconds = unix_time(started).as_secs_f64();
        metrics.gauge(&PROCESS_START_TIME, &[]).set(seconds);
        Self {
            resident_memory: metrics.gauge(&PROCESS_RESIDENT_MEMORY, &[]).into_handle(),
            open_fds: metrics.gauge(&PROCESS_OPEN_FDS, &[]).into_handle(),
            cpu: metrics.counter(&PROCESS_CPU, &[]).into_handle(),
        }
    }

    /// Updates the metrics. Reads files, and therefore blocks.
    pub fn observe(&self, disk: &dyn Disk) {
        if let Some(bytes) = disk
            .read(Path::new("/proc/self/status"))
            .ok()
            .and_then(|status| resident(&status))
        {
            self.resident_memory.set(bytes as f64);
        }

        if let Some(nanos) = disk
            .read(Path::new("/proc/self/stat"))
            .ok()
            .and_then(|stat| cpu(&stat))
        {
            self.cpu.absolute(nanos);
        }

        if let Ok(fds) = disk.list(Path::new("/proc/self/fd")) {
            // One of the descriptors was opened to list the others.
            self.open_fds.set(fds.len().saturating_sub(1) as f64);
        }
    }
}

/// The gauges of the node's own overload protection: memory, worker delay, and how much it refuses
/// because of each.
#[derive(Clone, Debug)]
pub struct PressureMetrics {
    pub memory_used: Gauge,
    pub memory_bound: Gauge,
    pub memory_step: Gauge,
    pub worker_delay: Gauge,
    pub workers_step: Gauge,
}

impl PressureMetrics {
    pub fn new(metrics: &Metrics) -> Self {
        Self {
            memory_used: metrics.gauge(&NODE_MEMORY_USED, &[]).into_handle(),
            memory_bound: metrics.gauge(&NODE_MEMORY_BOUND, &[]).into_handle(),
            memory_step: metrics
                .gauge(&NODE_OVERLOAD_STEP, &["memory"])
                .into_handle(),
            worker_delay: metrics.gauge(&NODE_WORKER_DELAY, &[]).into_handle(),
            workers_step: metrics
                .gauge(&NODE_OVERLOAD_STEP, &["workers"])
                .into_handle(),
        }
    }
}

/// Returns the resident memory in bytes, from the line `VmRSS: 12345 kB`. `statm` has it in pages,
/// whose size varies.
fn resident(status: &[u8]) -> Option<u64> {
    let line = std::str::from_utf8(status)
        .ok()?
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? * 1024)
}

/// Returns the sum of user and system CPU time in nanoseconds, from `/proc/self/stat`. On all Linux
/// architectures that Rust's standard library supports, the kernel counts hundredths of a second.
/// The name of the program, in parentheses, may contain spaces and parentheses.
fn cpu(stat: &[u8]) -> Option<u64> {
    const TICK: u64 = 10_000_000;

    let name_end = stat.iter().rposition(|byte| *byte == b')')?;
    let mut fields = std::str::from_utf8(&stat[name_end + 1..])
        .ok()?
        .split_ascii_whitespace()
        .skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some((user + system) * TICK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_the_kernel_are_parsed() {
        let stat = b"42 (a) b) (c) S 1 42 42 0 -1 4194560 1234 0 0 0 250 50 0 0 20 0 5 0 900 1000 \
                     77 18446744073709551615";
        assert_eq!(cpu(stat), Some(3_000_000_000));
        assert_eq!(
            resident(b"Name:\tshoal\nVmHWM:\t   99 kB\nVmRSS:\t   2048 kB\n"),
            Some(2_097_152)
        );

        for nonsense in [
            &b""[..],
            b"42 (shoal",
            b"42 (shoal) S 1",
            b"VmRSS: many kB",
            b"\xff)\xff",
        ] {
            assert_eq!((cpu(nonsense), resident(nonsense)), (None, None));
        }
    }
}
