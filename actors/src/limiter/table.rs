//! The table of token buckets (cells). It finds a rate limit key's bucket without a lock, uses
//! bounded memory, and never evicts a bucket that has yet to refill.
//!
//! There are 64 shards, selected by the uppermost bits of the key. Each has an index from keys to
//! cells and a slab that holds the cells. Both grow in pieces and never move, so lookups read them
//! in place. Only operations that change which key has which cell take the shard's lock:
//! [`CellTable::with_assigned_cell`] and [`CellTable::sweep`].
//!
//! A cell is reclaimed only when its bucket is full again. Requests read the clock at slightly
//! different times, so a bucket that is full for one may not be for another. Each shard therefore
//! remembers the latest time of any bucket that it reclaimed, its *floor*, and no new bucket starts
//! below it. So a key never gains tokens by losing its cell and getting a new one.

mod index;
mod slab;

use self::{index::CellIndex, slab::Slab};
use super::{
    bucket::BucketState,
    cell::BucketCell,
    key::KeyHash,
    policy::{LimitState, OVERFLOW_BITS},
};
use cluster::lock;
use std::sync::{Mutex, MutexGuard};

pub(crate) const SHARD_BITS: u32 = 6;
pub(crate) const SHARDS: usize = 1 << SHARD_BITS;
// The overflow cells of a key are written under the lock of the key's shard, so two shards must not
// share one.
const _: () = assert!(OVERFLOW_BITS >= SHARD_BITS);

/// How many token buckets an insert checks for reuse before the table's shard grows.
const REACH: u32 = 8;
/// How many more token buckets an insert checks for reuse if the table's shard may not grow.
const REACH_FULL: u32 = 64;
/// The most token buckets that one sweep for idle keys visits while it holds the shard's lock.
const REACH_SWEEP: u32 = 128;

/// Most keys with buckets of their own on one node.
const CAPACITY_MAX: usize = 1 << 28;

pub(crate) struct CellTable {
    shards: Box<[TableShard]>,
    /// The most token buckets in one shard of the table.
    shard_max: u32,
    /// While the shard can grow, a token bucket is reused for another key only after it has been
    /// full for this many clock ticks. Otherwise a key with one request a second would lose its
    /// bucket and get a new one each time.
    idle: u64,
}

#[repr(align(64))]
struct TableShard {
    index: CellIndex,
    slab: Slab,
    /// Whether a cell with a full bucket still has something to remember at a tick.
    is_kept: fn(&BucketCell, u64) -> bool,
    state: CachePadded<Mutex<ShardState>>,
}

/// Keeps the state that writers change off the cache lines that every lookup reads.
#[repr(align(64))]
struct CachePadded<T>(T);

/// The allocation state of the token buckets in one shard of the table. It changes only under the
/// shard's lock.
#[derive(Default)]
struct ShardState {
    /// The head of the free list: the id of the first unassigned token bucket plus one, or 0 if
    /// there is none.
    free: u32,
    /// The number of the shard's token bucket cells that have ever been used.
    used: u32,
    /// The number of the shard's token buckets that are assigned to a rate limit key.
    keys: u32,
    /// The id of the next token bucket to check for reuse: the hand of the clock eviction
    /// algorithm.
    hand: u32,
    floor: u64,
}

/// The token bucket that [`CellTable::with_assigned_cell`] has chosen for a rate limit key: its
/// own, or a shared one.
pub(crate) enum AssignedCell<'a> {
    Own(&'a BucketCell),
    /// One of the limit's overflow buckets, which keys share when the bucket table has no room for
    /// them.
    Overflow(&'a BucketCell),
}

/// The result of one step of the sweep that frees the token buckets of idle rate limit keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SweepResult {
    /// The number of token buckets that the sweep for idle keys has visited.
    pub scanned: usize,
    /// The number of idle token buckets that the sweep has freed for reuse.
    pub freed: usize,
    /// Whether this step of the sweep for idle keys reached the shard's last token bucket. The next
    /// step starts at the first.
    pub wrapped: bool,
}

/// The size of the rate limiter's table of token buckets.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LimiterMemory {
    /// The number of rate limit keys that have a token bucket of their own.
    pub keys: usize,
    /// The number of token buckets that are allocated, including unassigned ones.
    pub cells: usize,
    /// All allocated memory, in bytes: token buckets, hash indexes (including superseded ones),
    /// directories and shared overflow buckets.
    pub bytes: usize,
}

impl CellTable {
    /// Creates a table with room for `capacity` keys. Each shard gets its share of the cells plus
    /// six standard deviations, because keys spread unevenly. That adds a few percent.
    pub(crate) fn new(capacity: usize, idle: u64) -> Self {
        let share = capacity.clamp(SHARDS, CAPACITY_MAX).div_ceil(SHARDS);
        let shard_max = u32::try_from(share + 6 * share.isqrt())
            .expect("a shard's part of the capacity is below 2^23");
        let shards = (0..SHARDS).map(|_| TableShard::new(shard_max)).collect();
        Self {
            shards,
            shard_max,
            idle,
        }
    }

    /// Makes the table keep the cells for which `is_kept` holds, as long as it can grow.
    pub(crate) fn keeping(mut self, is_kept: fn(&BucketCell, u64) -> bool) -> Self {
        for shard in &mut self.shards {
            shard.is_kept = is_kept;
        }
        self
    }

    /// Looks up the token bucket of `key` without a lock. It may miss the key while a neighbouring
    /// index entry is being moved; `with_assigned_cell` does not.
    pub(crate) fn find(&self, key: KeyHash) -> Option<&BucketCell> {
        self.visit(key, |cell| cell.belongs_to(key).then_some(cell))
    }

    /// Returns the token bucket of `key` like `find`, but never misses it. Waits for the shard's
    /// lock if the lock-free lookup finds none.
    pub(crate) fn find_reliably(&self, key: KeyHash) -> Option<&BucketCell> {
        self.find(key).or_else(|| {
            let _unchanged = self.shard(key).lock();
            self.find(key)
        })
    }

    /// Calls `visit` with each token bucket that the hash index suggests for `key`, until it
    /// returns a value. `visit` has to check that the bucket belongs to the key.
    #[inline]
    pub(crate) fn visit<'a, T>(
        &'a self,
        key: KeyHash,
        mut visit: impl FnMut(&'a BucketCell) -> Option<T>,
    ) -> Option<T> {
        let shard = self.shard(key);
        shard.index.find(key.hash, |id| visit(shard.slab.cell(id)))
    }

    /// Calls `then` with the token bucket of `key`, and assigns one if there is none. If the table
    /// is full, that is a shared overflow bucket. The shard stays locked, so the bucket cannot go
    /// to another key meanwhile.
    #[cold]
    #[inline(never)]
    pub(crate) fn with_assigned_cell<'a, T>(
        &'a self,
        key: KeyHash,
        limit: &'a LimitState,
        now: u64,
        then: impl FnOnce(AssignedCell<'a>) -> T,
    ) -> T {
        let shard = self.shard(key);
        let mut state = shard.lock();
        if let Some(cell) = self.find(key) {
            return then(AssignedCell::Own(cell));
        }

        let Some(id) = shard.claim(&mut state, self.shard_max, self.idle, now) else {
            let cell = limit.overflow_cell(key);
            cell.raise_full_at(state.floor);
            return then(AssignedCell::Overflow(cell));
        };

        // While the table was full, the key may have taken tokens from its overflow cell. The new
        // cell starts with the debt of that cell, including that of other keys: too much is better
        // than a second burst.
        let shared = limit
            .existing_overflow_cell(key)
            .map_or(0, |cell| cell.bucket().full_at());
        let cell = shard.slab.cell(id);
        cell.assign(key, limit.number(), shared.max(state.floor));
        state.keys += 1;
        shard
            .index
            .insert(key.hash, id, state.keys, || shard.hashes(state.used));

        then(AssignedCell::Own(cell))
    }

    /// Frees the token buckets of idle keys in one shard. Each call visits at most 128 buckets and
    /// goes on where the last one ended.
    pub(crate) fn sweep(&self, shard: usize, now: u64) -> SweepResult {
        let shard = &self.shards[shard];
        let mut state = shard.lock();
        let mut swept = SweepResult {
            scanned: 0,
            freed: 0,
            wrapped: false,
        };
        let left = state.used - state.hand.min(state.used);

        for _ in 0..left.min(REACH_SWEEP) {
            swept.scanned += 1;
            if let Some(id) = shard.advance(&mut state, self.idle, now) {
                shard.slab.cell(id).set_next_free(state.free);
                state.free = id + 1;
                swept.freed += 1;
            }
        }

        swept.wrapped = left <= REACH_SWEEP;
        if swept.wrapped {
            state.hand = 0;
        }

        swept
    }

    /// Calls `visit` for every token bucket that a shard has ever used, including those that are
    /// unassigned now.
    pub(crate) fn for_each_cell(&self, shard: usize, mut visit: impl FnMut(&BucketCell)) {
        let shard = &self.shards[shard];
        let used = shard.lock().used;
        for id in 0..used {
            visit(shard.slab.cell(id));
        }
    }

    pub(crate) fn memory(&self) -> LimiterMemory {
        let mut memory = LimiterMemory {
            bytes: size_of_val(&*self.shards),
            ..LimiterMemory::default()
        };
        for shard in (0..SHARDS).map(|shard| self.memory_of(shard)) {
            memory.keys += shard.keys;
            memory.cells += shard.cells;
            memory.bytes += shard.bytes;
        }

        memory
    }

    pub(crate) fn memory_of(&self, shard: usize) -> LimiterMemory {
        let shard = &self.shards[shard];
        LimiterMemory {
            keys: shard.lock().keys as usize,
            cells: shard.slab.cells(),
            bytes: shard.slab.bytes() + shard.index.bytes(),
        }
    }

    fn shard(&self, key: KeyHash) -> &TableShard {
        &self.shards[key.upper_bits(SHARD_BITS)]
    }
}

impl TableShard {
    fn new(cells_max: u32) -> Self {
        Self {
            index: CellIndex::new(cells_max),
            slab: Slab::new(cells_max),
            is_kept: |_, _| false,
            state: CachePadded(Mutex::default()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, ShardState> {
        // Each step under the lock leaves the shard consistent, so a panic in another thread loses
        // at most one cell.
        lock(&self.state.0)
    }

    fn hashes(&self, used: u32) -> impl Iterator<Item = (u64, u32)> {
        (0..used)
            .map(|id| (self.slab.cell(id).hash(), id))
            .filter(|(hash, _)| *hash != 0)
    }

    /// Finds a token bucket for a new key and returns its id. It tries, in order: a free one, an
    /// idle one near the eviction cursor, a newly allocated one and, if the shard may not grow, any
    /// full one near the cursor.
    fn claim(&self, state: &mut ShardState, cells_max: u32, idle: u64, now: u64) -> Option<u32> {
        if state.free != 0 {
            let id = state.free - 1;
            state.free = self.slab.cell(id).next_free();
            return Some(id);
        }

        if let Some(id) = (0..REACH).find_map(|_| self.advance(state, idle, now)) {
            return Some(id);
        }

        if state.used < cells_max {
            let id = state.used;
            self.slab.grow_to(id);
            state.used += 1;
            return Some(id);
        }

        (0..REACH_FULL).find_map(|_| self.advance(state, 0, now))
    }

    /// Moves the shard's eviction cursor (the clock hand) by one cell, and reclaims that cell if
    /// its bucket has been full for `idle` ticks.
    fn advance(&self, state: &mut ShardState, idle: u64, now: u64) -> Option<u32> {
        if state.used == 0 {
            return None;
        }

        let id = if state.hand < state.used {
            state.hand
        } else {
            0
        };

        state.hand = id + 1;
        let cell = self.slab.cell(id);
        let hash: u64 = cell.hash();
        let bucket: BucketState = cell.bucket();

        // While the shard can grow, keys that are counted together with other nodes keep their
        // cells, because those hold the leases and the usage that is not reported yet.
        if hash == 0
            || bucket.full_at().saturating_add(idle) > now
            || idle > 0 && (cell.is_watched() || (self.is_kept)(cell, now))
            || !cell.vacate(bucket)
        {
            return None;
        }

        self.index.remove(hash, id, |id| self.slab.cell(id).hash());
        state.floor = state.floor.max(bucket.full_at());
        state.keys -= 1;

        Some(id)
    }
}
