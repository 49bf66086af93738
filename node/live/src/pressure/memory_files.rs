//! Reads the process's memory usage and memory limit from Linux's `/proc` and cgroup files.
//!
//! A cgroup is subject to its own limit and to the limit of each ancestor, and other processes may
//! share any of these cgroups. The node's effective limit is therefore the smallest of these limits
//! after subtracting what other processes use in each cgroup. The page cache and other reclaimable
//! memory do not count. All files are reread periodically, because containers can be resized and
//! processes moved at runtime.

use super::memory_steps::MemoryReading;
use cluster::Disk;
use std::{
    io,
    path::{Component, Path, PathBuf},
    time::{Duration, Instant},
};

/// How long the cgroups' memory limits are used before they are read again.
const LIMITS_LIFE: Duration = Duration::from_secs(1);

/// The value from which a memory limit counts as none. Version 1 of cgroups writes "no limit" as
/// the largest number of whole pages, which depends on their size.
const UNLIMITED_MIN: u64 = 1 << 62;

/// The names that differ between the two versions of cgroups.
struct CgroupVersion {
    /// The names of the cgroup files that hold a memory limit. `memory.high` counts as one, because
    /// beyond it the kernel throttles a process until it hardly runs.
    limits: &'static [&'static str],
    /// The names of the counters in the cgroup's `memory.stat` for memory that the kernel cannot
    /// reclaim.
    used: &'static [&'static str],
}

const VERSION_1: CgroupVersion = CgroupVersion {
    limits: &["memory.limit_in_bytes"],
    used: &["total_rss", "total_shmem"],
};
const VERSION_2: CgroupVersion = CgroupVersion {
    limits: &["memory.max", "memory.high"],
    used: &[
        "anon",
        "shmem",
        "sock",
        "kernel_stack",
        "pagetables",
        "percpu",
        "slab_unreclaimable",
    ],
};

#[derive(Default)]
pub(super) struct MemoryFiles {
    /// The content of `/proc/self/cgroup` at the time when the field `cgroup` was determined from
    /// it.
    membership: String,
    cgroup: Option<Cgroup>,
    /// The directories of the cgroups that have a limit, with that limit.
    limits: Vec<(PathBuf, u64)>,
    limits_read_at: Option<Instant>,
}

struct Cgroup {
    version: &'static CgroupVersion,
    /// The mount point of the cgroup file system. Parents above it cannot be seen.
    mount: PathBuf,
    directory: PathBuf,
}

impl MemoryFiles {
    /// Reads the memory in use and its limit. `written` is `[node] memory`. `None` if there is no
    /// limit. Fails without `/proc`, or without a free file descriptor. Blocks.
    pub(super) fn read(
        &mut self,
        written: Option<u64>,
        disk: &dyn Disk,
        now: Instant,
    ) -> io::Result<Option<MemoryReading>> {
        let status = disk.read(Path::new("/proc/self/status"))?;
        Ok(self.reading(&String::from_utf8_lossy(&status), written, disk, now))
    }

    fn reading(
        &mut self,
        status: &str,
        written: Option<u64>,
        disk: &dyn Disk,
        now: Instant,
    ) -> Option<MemoryReading> {
        let resident = |name| number(status, name).map(|kibibytes| kibibytes.saturating_mul(1024));
        if let Some(bound) = written {
            return Some(MemoryReading {
                used: resident("VmRSS:")?,
                bound,
            });
        }

        if self
            .limits_read_at
            .is_none_or(|at| now.saturating_duration_since(at) >= LIMITS_LIFE)
        {
            self.limits_read_at = Some(now);
            self.read_limits(disk);
        }

        if self.limits.is_empty() {
            return None;
        }

        let cgroup = self.cgroup.as_ref()?;
        let own_stat = stat(disk, &cgroup.directory);

        // The buffers of sockets count towards the limit in version 2, and callers that do not read
        // fill them.
        let used = resident("RssAnon:")
            .or_else(|| resident("VmRSS:"))?
            .saturating_add(number(&own_stat, "sock").unwrap_or(0));
        let left = |(directory, limit): &(PathBuf, u64)| {
            let all = if *directory == cgroup.directory {
                cgroup.used(&own_stat)
            } else {
                cgroup.used(&stat(disk, directory))
            };
            limit.saturating_sub(all.saturating_sub(used))
        };

        Some(MemoryReading {
            used,
            bound: self.limits.iter().map(left).min()?,
        })
    }

    fn read_limits(&mut self, disk: &dyn Disk) {
        let Some(membership) = text(disk, Path::new("/proc/self/cgroup")) else {
            return;
        };

        // A host with many containers has thousands of mounts, so they are not read every time.
        if membership != self.membership {
            let Some(mounts) = text(disk, Path::new("/proc/self/mountinfo")) else {
                return;
            };
            (self.cgroup, self.membership) = (Cgroup::find(&membership, &mounts), membership);
        }

        self.limits = self
            .cgroup
            .as_ref()
            .map(|cgroup| cgroup.limits(disk))
            .unwrap_or_default();
    }
}

impl Cgroup {
    /// Finds the process's memory cgroup from its membership and mount lists, as in cgroups(7) and
    /// proc_pid_mountinfo(5).
    fn find(membership: &str, mounts: &str) -> Option<Self> {
        let has_memory = |names: &str| names.split(',').any(|name| name == "memory");
        let groups = || {
            membership
                .lines()
                .filter_map(|line| line.split_once(':')?.1.split_once(':'))
        };

        // Where both versions are mounted, version 2 has only the controllers that version 1 has
        // not.
        let (version, kind, path) = match groups().find(|(controllers, _)| has_memory(controllers))
        {
            Some((_, path)) => (&VERSION_1, "cgroup", path),
            None => (
                &VERSION_2,
                "cgroup2",
                groups().find(|(controllers, _)| controllers.is_empty())?.1,
            ),
        };

        let mounted = mounts.lines().filter_map(|line| {
            let (place, system) = line.split_once(" - ")?;
            let (mut place, mut system) = (place.split(' ').skip(3), system.split(' '));
            let fits =
                system.next()? == kind && (kind == "cgroup2" || has_memory(system.next_back()?));
            fits.then_some((unescaped(place.next()?), unescaped(place.next()?)))
        });

        let in_mount = |(root, mount): (PathBuf, PathBuf)| {
            let below = Path::new(path)
                .strip_prefix(root)
                .ok()
                .filter(|below| below.components().all(|part| part != Component::ParentDir));

            // If the path is not below what is mounted, a container has been given its own cgroup
            // as the root.
            (
                below.is_some(),
                Self {
                    version,
                    directory: below.map_or_else(|| mount.clone(), |below| mount.join(below)),
                    mount,
                },
            )
        };

        // Of mounts that fit equally well, a later one may hide an earlier one.
        mounted
            .map(in_mount)
            .max_by_key(|(contains_path, _)| *contains_path)
            .map(|(_, cgroup)| cgroup)
    }

    fn limits(&self, disk: &dyn Disk) -> Vec<(PathBuf, u64)> {
        let limit = |directory: &Path| {
            let own = self.version.limits.iter().filter_map(|file| {
                text(disk, &directory.join(file))?
                    .trim()
                    .parse::<u64>()
                    .ok()
            });

            // Version 1 also tells the limits of parents that cannot be seen.
            let inherited = (directory == self.directory)
                .then(|| number(&stat(disk, directory), "hierarchical_memory_limit"))
                .flatten();
            own.chain(inherited)
                .filter(|limit| (1..UNLIMITED_MIN).contains(limit))
                .min()
                .map(|limit| (directory.to_path_buf(), limit))
        };

        self.directory
            .ancestors()
            .take_while(|directory| directory.starts_with(&self.mount))
            .filter_map(limit)
            .collect()
    }

    fn used(&self, stat: &str) -> u64 {
        self.version
            .used
            .iter()
            .filter_map(|name| number(stat, name))
            .fold(0, u64::saturating_add)
    }
}

fn text(disk: &dyn Disk, path: &Path) -> Option<String> {
    disk.read(path)
        .ok()
        .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

fn stat(disk: &dyn Disk, directory: &Path) -> String {
    text(disk, &directory.join("memory.stat")).unwrap_or_default()
}

/// Returns the number that follows `name` on the line of `text` that begins with that word, as in
/// `memory.stat`.
fn number(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| {
        line.strip_prefix(name)?
            .strip_prefix([' ', '\t'])?
            .split_ascii_whitespace()
            .next()?
            .parse()
            .ok()
    })
}

/// Decodes a path from the list of mounts, which has spaces and backslashes in octal. systemd puts
/// backslashes into the names of cgroups.
fn unescaped(path: &str) -> PathBuf {
    path.replace("\\040", " ").replace("\\134", "\\").into()
}
