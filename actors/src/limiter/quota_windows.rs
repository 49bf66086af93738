//! Begins the next window of each quota when it is due.
//!
//! A wall clock that jumps ends a window early, and may be corrected a moment later. The counts of
//! such a window are shelved until its time is over, and count again if the clock returns to it. So
//! do saved counts that a node finds while its clock shows another window.

use super::{
    Limiter, SHARDS,
    bucket::{duration, ticks},
    quota::{ActiveQuota, WINDOW_DISTANCE, WindowClock, state_name},
    quota_rows::window_of,
};
use cluster::{limits::QuotaRow, lock};
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant, SystemTime},
};

/// The longest wait before the next check whether a new quota window has begun. It also applies if
/// there is no quota.
const RECHECK_AFTER: Duration = Duration::from_secs(3_600);

/// How long a node that has started keeps saved counts of another window than its clock shows.
const SAVED_KEPT_FOR: Duration = Duration::from_secs(24 * 3_600);

/// The most windows of one quota that are shelved because of jumps, and again as many from the disk.
const WINDOWS_MAX: usize = 8;

/// The shelved counts, by the quota's id and the beginning of the window.
#[derive(Default)]
pub(super) struct ShelvedWindows(BTreeMap<(u64, u64), ShelvedWindow>);

#[derive(Default)]
struct ShelvedWindow {
    /// The clock tick at which the counts are dropped.
    kept_until: u64,
    /// The clock tick at which a jump has ended the window. `None` if it is from the disk.
    left_at: Option<u64>,
    rows_by_shard: BTreeMap<usize, Vec<QuotaRow>>,
}

impl ShelvedWindows {
    /// Shelves a saved row of a window that is not the current one.
    pub(super) fn add_saved(&mut self, shard: usize, row: QuotaRow, now: u64) {
        self.add(shard, row, now.saturating_add(ticks(SAVED_KEPT_FOR)), None);
    }

    fn add(&mut self, shard: usize, row: QuotaRow, kept_until: u64, left_at: Option<u64>) {
        let id = (row.header.limit, window_of(&row).window_begin());
        let window = self.0.entry(id).or_default();
        window.kept_until = kept_until;
        window.left_at = left_at;
        window.rows_by_shard.entry(shard).or_default().push(row);
    }

    pub(super) fn rows(&self, shard: usize) -> impl Iterator<Item = &QuotaRow> {
        self.0
            .values()
            .filter_map(move |window| window.rows_by_shard.get(&shard))
            .flatten()
    }

    /// Drops the windows whose time is over. Of too many, those stay that are most likely right: the
    /// first that the clock has left, and the latest on the disk.
    fn drop_expired(&mut self, now: u64) {
        self.0.retain(|_, window| now < window.kept_until);

        let mut by_origin: BTreeMap<(u64, bool), Vec<_>> = BTreeMap::new();
        for ((limit, begins), window) in &self.0 {
            let windows = by_origin
                .entry((*limit, window.left_at.is_some()))
                .or_default();
            windows.push((window.left_at, Reverse(*begins)));
        }

        for ((limit, _), mut windows) in by_origin {
            windows.sort_unstable();
            for (_, Reverse(begins)) in windows.into_iter().skip(WINDOWS_MAX) {
                self.0.remove(&(limit, begins));
            }
        }
    }
}

/// A quota, and the window that it should be in.
struct WindowChange {
    quota: ActiveQuota,
    next: WindowClock,
}

impl WindowChange {
    fn refills(&self) -> bool {
        self.next.frozen_tick != self.quota.window.frozen_tick
    }

    fn is_jump(&self, now: u64) -> bool {
        self.refills() && now < self.quota.window.lasts_until()
    }
}

impl Limiter {
    /// Starts a new time window for each quota whose window has ended. Returns when to call it
    /// again: when the next window begins, and at least once an hour in case the wall clock is
    /// corrected. Also call it when a configuration with new limits is prepared.
    pub fn open_quota_windows(&self, wall: SystemTime, now: Instant) -> Duration {
        let now_ticks = self.clock.ticks(now);
        let mut shelved = lock(&self.quotas.shelved);
        shelved.drop_expired(now_ticks);

        let changes = self.window_changes(wall, now_ticks);
        self.shelve_windows_left_early(&mut shelved, &changes, now_ticks);

        for change in &changes {
            let WindowChange { quota, next } = change;
            if *next != quota.window {
                quota.state.current_window.store(*next);
            }
            if !change.refills() {
                continue;
            }

            let kept = shelved.0.remove(&(quota.id, next.begins()));
            if change.is_jump(now_ticks) {
                self.close_accounts_outside(quota.id, next);
                self.quotas.has_jumped.store(true, Relaxed);
            }
            for rows in kept.iter().flat_map(|kept| kept.rows_by_shard.values()) {
                self.merge_saved_rows(rows, now);
            }
        }

        let ticks_left = changes.iter().map(|it| it.next.ticks_left(now_ticks)).min();
        ticks_left
            .map_or(RECHECK_AFTER, duration)
            .min(RECHECK_AFTER)
    }

    /// Returns whether a jump of the wall clock has changed a window since the last call. The node
    /// has then missed what others have reported for the window that it is in now.
    pub fn take_window_jump(&self) -> bool {
        self.quotas.has_jumped.swap(false, Relaxed)
    }

    fn window_changes(&self, wall: SystemTime, now: u64) -> Vec<WindowChange> {
        let mut registry = self.registry();
        registry.quota_states.retain(|_, state| {
            let frozen_tick = state.current_window.load().frozen_tick;
            Arc::strong_count(state) > 1 || frozen_tick.saturating_add(WINDOW_DISTANCE) > now
        });

        let mut changes = Vec::new();
        for registered in registry.limits.values() {
            let limit = &registered.limit;
            let Some(window) = limit.quota.map(|quota| quota.window) else {
                continue;
            };

            // If only the registry refers to it, the limit was removed, and no further window
            // begins.
            let state = registry.states.get(&state_name(limit));
            if state.is_some_and(|state| state.strong_count() > 1)
                && let Some(quota) = registry.active_quota(registered)
            {
                let range = window.range_at(&limit.time_zone, wall);
                let next = quota.window.next(&range, wall, now);
                changes.push(WindowChange { quota, next });
            }
        }

        changes
    }

    fn shelve_windows_left_early(
        &self,
        shelved: &mut ShelvedWindows,
        changes: &[WindowChange],
        now: u64,
    ) {
        let left_early: BTreeMap<u64, WindowClock> = changes
            .iter()
            .filter(|change| change.is_jump(now))
            .map(|change| (change.quota.id, change.quota.window))
            .collect();
        if left_early.is_empty() {
            return;
        }

        for shard in 0..SHARDS {
            for row in self.rows_to_save(shard) {
                if let Some(window) = left_early.get(&row.header.limit)
                    && window.contains(window_of(&row))
                {
                    shelved.add(shard, row, window.lasts_until(), Some(now));
                }
            }
        }
    }

    /// An account of a later window would ignore all usage in the current one.
    fn close_accounts_outside(&self, quota_id: u64, window: &WindowClock) {
        for shard in 0..SHARDS {
            self.quotas.ledger(shard).retain(|limit_key, account| {
                limit_key.limit != quota_id || window.contains(account.window_start())
            });
        }
    }
}
