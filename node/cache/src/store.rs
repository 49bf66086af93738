//! The in-memory store of the response cache: which item is stored under which key, and how much
//! memory the items may use.
//!
//! quick_cache evicts items that were requested once before items that are requested often, so a
//! flood of unique URLs or variants does not evict popular responses.

use crate::{
    key::CacheKey,
    lent::{KeptBytes, LentBytes},
    stored_response::{StoredResponse, allocated},
    tags::Tag,
};
use bodies::looked_up::LookedUp;
use cluster::lock;
use config::CacheConfig;
use http::HeaderName;
use protocol::content_coding::ContentCoding;
use quick_cache::{OptionsBuilder, Weighter, sync::DefaultLifecycle};
use std::{
    collections::BTreeSet,
    hash::{BuildHasherDefault, Hasher},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// The most shards of the response cache's store. The number does not depend on the machine, so
/// that simulations run the same everywhere.
const SHARDS_MAX: u64 = 4;

/// The share of a response cache shard for items that were requested more than once. An item that
/// does not fit into the rest evicts some of those.
const HOT_SHARE: f64 = 0.8;

/// The bytes that quick_cache needs for an item and for remembering an evicted one, spare capacity
/// included.
const ITEM_OVERHEAD: usize = 320;

/// The typical size of an item in bytes, used to estimate how many evicted keys quick_cache
/// remembers.
const USUAL_ITEM: usize = 4096;

/// The largest cached body, in bytes, that counts as small. It fits into a socket's send buffer at
/// once, so a slow caller cannot keep it in memory after its eviction.
const SMALL_BODY_MAX: usize = 16 << 10;

/// How long the cache stays at a quarter of its size after the node was short of memory.
const SHRUNK_FOR: Duration = Duration::from_secs(60);

pub type KeyedCache<V, W> = quick_cache::sync::Cache<CacheKey, V, W, BuildHasherDefault<KeyHasher>>;

pub struct Store {
    items: KeyedCache<Item, ItemWeight>,
    sizing: Mutex<Sizing>,
    memory: AtomicUsize,
    body_max: AtomicUsize,
    /// The bytes reserved for response bodies that are still being fetched. They may take an eighth
    /// of the cache's memory.
    reserved: Arc<AtomicUsize>,
    /// The bytes of evicted bodies that are still being sent to slow callers. They take up to half
    /// of the memory for cache entries; beyond that, only small bodies are stored.
    pub lent: LentBytes,
}

#[derive(Clone)]
pub enum Item {
    Response(Arc<StoredResponse>),
    /// The names in the `Vary` header of a URL's responses. These are stored under keys that
    /// include those request headers.
    Varies(Arc<[HeaderName]>),
    /// A compressed form of a cached response body, and the cache tag of its route.
    Compressed(KeptBytes, Tag),
    /// What a route reads of a lookup's cached response body, and the cache tag of the lookup.
    LookedUp(Arc<LookedUp>, Tag),
}

struct Sizing {
    config: CacheConfig,
    node_bound: Option<u64>,
    shrunk_until: Option<Instant>,
}

/// A share of the cache's memory, reserved for a response body that is being fetched. Dropping it
/// releases the share.
pub struct Reservation {
    reserved: Arc<AtomicUsize>,
    bytes: usize,
    max: usize,
}

impl Store {
    pub(super) fn new(config: &CacheConfig) -> Self {
        let memory = config.memory_within(None);
        let shards = 1
            << (memory / 16 / config.body_max.0)
                .clamp(1, SHARDS_MAX)
                .ilog2();

        let store = Self {
            items: keyed_cache(shards, memory as usize / USUAL_ITEM, memory, ItemWeight),
            sizing: Mutex::new(Sizing {
                config: config.clone(),
                node_bound: None,
                shrunk_until: None,
            }),
            memory: 0.into(),
            body_max: 0.into(),
            reserved: Arc::default(),
            lent: LentBytes::default(),
        };
        store.resize(|_| {});
        store
    }

    pub fn set_config(&self, config: &CacheConfig) {
        self.resize(|sizing| sizing.config = config.clone());
    }

    /// Resizes the store for the node's memory limit, and shrinks it for a while if the node is
    /// near that limit.
    pub fn set_node_memory(&self, bound: Option<u64>, is_short: bool, now: Instant) {
        self.resize(|sizing| {
            sizing.node_bound = bound;
            sizing.shrunk_until = if is_short {
                Some(now + SHRUNK_FOR)
            } else {
                sizing.shrunk_until.filter(|until| now < *until)
            };
        });
    }

    fn resize(&self, change: impl FnOnce(&mut Sizing)) {
        let mut sizing = lock(&self.sizing);
        change(&mut sizing);

        let memory = sizing.config.memory_within(sizing.node_bound) as usize
            / if sizing.shrunk_until.is_some() { 4 } else { 1 };
        self.body_max.store(
            (sizing.config.body_max.0 as usize).min(memory / 16),
            Relaxed,
        );
        self.memory.store(memory, Relaxed);
        self.fit_items();
    }

    /// Returns the bytes available for cache entries. The rest of the cache's memory is for bodies
    /// that are being fetched, and for memory that the allocator retains after evictions: a
    /// proportional share, and some pages for each worker.
    fn room_for_items(&self) -> usize {
        let memory = self.memory();
        memory / 4 * 3 - (memory / 4).min(16 << 20)
    }

    /// Sets the cache's capacity, in steps of a sixteenth, so that it leaves room for bodies that
    /// are still in use outside the cache.
    fn fit_items(&self) {
        let room = self.room_for_items();
        let step = (self.room_for_items() / 16).max(1);
        let capacity = (room - (self.lent.count() / step * step).min(room / 2)) as u64;
        if self.items.capacity().abs_diff(capacity) > SHARDS_MAX {
            self.items.set_capacity(capacity);
        }
    }

    /// Whether a body of this length may be cached now. Only small bodies may while too many bytes
    /// of evicted bodies are still being sent to slow callers.
    pub fn may_keep(&self, length: usize) -> bool {
        length <= SMALL_BODY_MAX || self.lent.count() <= self.room_for_items() / 2
    }

    pub fn memory(&self) -> usize {
        self.memory.load(Relaxed)
    }

    pub fn used(&self) -> usize {
        self.items.weight() as usize + self.reserved.load(Relaxed) + self.lent.count()
    }

    pub fn body_max(&self) -> usize {
        self.body_max.load(Relaxed)
    }

    #[inline]
    pub fn get(&self, key: CacheKey) -> Option<Item> {
        self.items.get(&key)
    }

    /// Returns the item of a key without counting that as a use.
    pub fn peek(&self, key: CacheKey) -> Option<Item> {
        self.items.peek(&key)
    }

    pub fn insert(&self, key: CacheKey, item: Item) {
        self.fit_items();
        self.items.insert(key, item);
    }

    /// Stores a response, unless the stored one comes from a fetch that began later.
    pub(super) fn insert_response(&self, response: &Arc<StoredResponse>) {
        if matches!(
            self.peek(response.variant),
            Some(Item::Response(known)) if known.began > response.began
        ) {
            return;
        }

        self.insert(response.variant, Item::Response(response.clone()));
        if !response.vary.is_empty() {
            self.insert(response.key, Item::Varies(response.vary.clone()));
        }
    }

    pub fn remove(&self, response: &Arc<StoredResponse>) {
        self.items.remove_if(
            &response.variant,
            |item| matches!(item, Item::Response(known) if Arc::ptr_eq(known, response)),
        );
    }

    /// Removes the responses that `is_kept` refuses, with the other items that belong to them.
    /// Holds no lock for long, so that requests do not wait.
    pub fn retain(&self, is_kept: impl Fn(&Arc<StoredResponse>) -> bool) {
        let mut bodies = BTreeSet::new();
        let mut urls = BTreeSet::new();
        let mut beside = Vec::new();
        for (key, item) in self.items.iter() {
            match item {
                Item::Response(response) if is_kept(&response) => {
                    bodies.insert(response.body.id);
                    urls.extend((!response.vary.is_empty()).then_some(response.key));
                }
                Item::Response(response) => self.remove(&response),
                Item::Varies(_) | Item::Compressed(..) | Item::LookedUp(..) => beside.push(key),
            }
        }

        for key in beside {
            self.items.remove_if(&key, |item| match item {
                Item::Response(_) => false,
                Item::Varies(_) => !urls.contains(&key),
                Item::Compressed(..) | Item::LookedUp(..) => !bodies.contains(&body_of(key)),
            });
        }
    }

    pub fn reserve(&self) -> Reservation {
        Reservation {
            reserved: self.reserved.clone(),
            bytes: 0,
            max: self.memory() / 8,
        }
    }

    /// All entries of the response cache, with the bytes that each takes.
    pub fn items(&self) -> impl Iterator<Item = (Item, u64)> {
        self.items
            .iter()
            .map(|(key, item)| (ItemWeight.weight(&key, &item), item))
            .map(|(bytes, item)| (item, bytes))
    }
}

impl Reservation {
    /// Grows the memory reserved for a body that is being fetched to `bytes`. Returns `false` if
    /// all fetches together would exceed their limit.
    pub fn grow_to(&mut self, bytes: usize) -> bool {
        let more = bytes.saturating_sub(self.bytes);
        let has_room = self
            .reserved
            .try_update(Relaxed, Relaxed, |all| {
                Some(all + more).filter(|all| *all <= self.max)
            })
            .is_ok();
        self.bytes += if has_room { more } else { 0 };
        has_room
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.reserved.fetch_sub(self.bytes, Relaxed);
    }
}

/// Returns the cache key for the stored body with this id, compressed with `coding`.
pub fn compressed_key(body: u64, coding: ContentCoding) -> CacheKey {
    u128::from(body) << 64 | u128::from(body ^ coding as u64)
}

/// Returns the cache key for the values that one use of a lookup reads of the stored body with this
/// id.
pub fn looked_up_key(body: u64, fingerprint: u64) -> CacheKey {
    u128::from(body) << 64 | u128::from(body ^ fingerprint)
}

fn body_of(derived: CacheKey) -> u64 {
    (derived >> 64) as u64
}

pub fn keyed_cache<V: Clone, W: Weighter<CacheKey, V> + Clone>(
    shards: usize,
    items: usize,
    weight: u64,
    weighter: W,
) -> KeyedCache<V, W> {
    let mut options = OptionsBuilder::new();
    options
        .shards(shards)
        .estimated_items_capacity(items)
        .weight_capacity(weight)
        .hot_allocation(HOT_SHARE);

    KeyedCache::with_options(
        options.build().expect("both sizes are set"),
        weighter,
        BuildHasherDefault::new(),
        DefaultLifecycle::default(),
    )
}

#[derive(Clone)]
struct ItemWeight;

impl Weighter<CacheKey, Item> for ItemWeight {
    fn weight(&self, _: &CacheKey, item: &Item) -> u64 {
        let own = match item {
            Item::Response(response) => response.weight(),
            Item::Varies(names) => names.iter().map(|name| name.as_str().len() + 80).sum(),
            Item::Compressed(body, _) => allocated(body.len()) + KeptBytes::OVERHEAD,
            Item::LookedUp(values, _) => allocated(size_of::<LookedUp>()) + allocated(values.size),
        };
        (own + ITEM_OVERHEAD) as u64
    }
}

/// A hasher that passes a cache key through, because the key is a hash already.
#[derive(Default)]
pub struct KeyHasher(u64);

impl Hasher for KeyHasher {
    fn write(&mut self, _: &[u8]) {
        unreachable!("a key is a number");
    }

    fn write_u128(&mut self, key: u128) {
        self.0 = key as u64;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;
    use crate::key::KeyWriter;
    use config::{ByteSize, RegionTier};

    const MIB: usize = 1 << 20;

    fn store(memory: Option<usize>) -> Store {
        let memory = memory.map(|it| ByteSize(it as u64));
        let body_max = ByteSize(MIB as u64);
        Store::new(&CacheConfig {
            memory,
            body_max,
            region: RegionTier::None,
            wait: Duration::ZERO,
            stale_ok: None,
        })
    }

    #[test]
    fn endless_keys_stay_within_the_memory_and_do_not_push_out_what_is_asked_for_often() {
        for (size, count) in [(1000, 50_000), (MIB, 200)] {
            let store = store(Some(16 * MIB));
            let bytes = vec![0; size];
            let ask = |name: String, size| {
                let key = KeyWriter::without_secret().add(name).finish();
                store.get(key).is_some()
                    || (
                        store.insert(
                            key,
                            Item::Compressed(store.lent.keep(bytes[..size].into()), Tag::ALL),
                        ),
                        false,
                    )
                        .1
            };

            let often = || {
                (0..500)
                    .filter(|number| ask(format!("often {number}"), 1000))
                    .count()
            };
            assert_eq!([often(), often(), often()], [0, 500, 500]);

            for number in 0..count {
                ask(format!("once {number}"), size);
            }

            assert_eq!(often(), 500, "after bodies of {size} bytes");
            assert!(store.used() <= 16 * MIB);
        }
    }

    #[test]
    fn bodies_that_slow_readers_hold_count_against_the_memory() {
        let store = store(Some(32 * MIB));
        let mut held = Vec::new();
        for number in 0..300 {
            if store.may_keep(MIB) {
                let body = store.lent.keep(vec![0; MIB].into());
                held.push(bytes::Bytes::clone(&body));
                store.insert(
                    KeyWriter::without_secret().add(number.to_string()).finish(),
                    Item::Compressed(body, Tag::ALL),
                );
            }
        }

        assert!(
            (12..=20).contains(&held.len()) && store.used() <= 20 * MIB,
            "{} bodies, {} bytes",
            held.len(),
            store.used()
        );
        assert!(store.may_keep(1000) && !store.may_keep(MIB));

        held.clear();
        assert!(store.may_keep(MIB) && store.lent.count() == 0);
    }

    #[test]
    fn the_cache_gives_way_on_a_node_with_little_memory() {
        let store = store(None);
        let now = Instant::now();
        let after = |is_short, later| {
            (
                store.set_node_memory(Some(64 * MIB as u64), is_short, now + later),
                store.memory() / MIB,
            )
                .1
        };

        assert_eq!(store.memory() / MIB, 256);
        assert_eq!(
            [
                after(false, Duration::ZERO),
                after(true, Duration::ZERO),
                after(false, SHRUNK_FOR / 2),
                after(false, SHRUNK_FOR)
            ],
            [16, 4, 4, 16]
        );
    }

    #[test]
    fn fetches_under_way_take_at_most_an_eighth() {
        let store = store(Some(8 * MIB));
        let mut first = store.reserve();
        let mut second = store.reserve();
        assert!(first.grow_to(MIB) && !second.grow_to(1));
        drop(first);
        assert!(second.grow_to(MIB));
    }
}
