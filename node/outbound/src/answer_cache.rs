//! Caches what an issuer or an authorisation service has answered about a credential. Requests with
//! the same key share one call.

use actors::credentials::forgotten::ForgottenAnswers;
use cluster::{World, lock};
use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard},
    time::{Duration, SystemTime},
};
use tokio::sync::OnceCell;

/// The estimated bytes of grants, and of refusals. They are apart, so that no number of refusals
/// evicts a grant.
const GRANTS_MAX: usize = 64 << 20;
const REFUSALS_MAX: usize = 2 << 20;

/// The estimated bytes of an entry without its key and its answer.
const ENTRY_WEIGHT: usize = 512;

/// The longest time for which a refusal is used.
const REFUSAL_TTL: Duration = Duration::from_secs(5);

/// How long an outdated entry may stay, to show that its key is not invented.
const KNOWN_FOR: Duration = Duration::from_secs(60 * 60);

/// How far the clock may go back before the entries from its future are no longer used.
const CLOCK_SLACK: Duration = Duration::from_secs(1);

/// For which other requests an answer holds. Times count from the start of the call.
pub enum Reuse {
    /// `names` are those by which an operator can have it forgotten, and `weight` is its size in
    /// bytes.
    Grant {
        ttl: Duration,
        names: Vec<Arc<str>>,
        weight: usize,
    },
    Refusal {
        ttl: Duration,
    },
    /// Only for those that have waited for it.
    Failure,
    /// For none.
    Private,
}

/// A key, and the number of orders to forget before its call.
type CallKey = (Arc<[u8]>, u64);

/// The answer of a call, and whether it is private.
type Call<T> = Arc<OnceCell<(T, bool)>>;

pub struct AnswerCache<T> {
    tables: RwLock<Tables<T>>,
    calls: Mutex<HashMap<CallKey, Call<T>>>,
}

struct Tables<T> {
    grants: Table<T>,
    refusals: Table<T>,
}

struct Table<T> {
    entries: HashMap<Arc<[u8]>, (u64, Entry<T>)>,
    /// The keys by the numbers of their entries, the oldest first.
    order: BTreeMap<u64, Arc<[u8]>>,
    weight: usize,
    weight_max: usize,
}

struct Entry<T> {
    answer: T,
    valid: std::ops::Range<SystemTime>,
    orders: u64,
    names: Vec<Arc<str>>,
    weight: usize,
}

/// A request's part in a call. The call leaves the list when it has ended, or when no request waits
/// for it.
struct JoinedCall<'a, T> {
    cache: &'a AnswerCache<T>,
    key: CallKey,
    call: Option<Call<T>>,
}

impl<T> Default for AnswerCache<T> {
    fn default() -> Self {
        let table = |weight_max| Table {
            entries: HashMap::new(),
            order: BTreeMap::new(),
            weight: 0,
            weight_max,
        };

        Self {
            tables: RwLock::new(Tables {
                grants: table(GRANTS_MAX),
                refusals: table(REFUSALS_MAX),
            }),
            calls: Mutex::default(),
        }
    }
}

impl<T: Clone> AnswerCache<T> {
    pub fn get(&self, key: &[u8], forgotten: &ForgottenAnswers, wall: SystemTime) -> Option<T> {
        let tables = self.tables();
        let (_, entry) = tables
            .grants
            .entries
            .get(key)
            .or_else(|| tables.refusals.entries.get(key))?;
        (entry.valid.contains(&wall) && !forgotten.has_since(entry.orders, &entry.names))
            .then(|| entry.answer.clone())
    }

    /// Whether the last answer for this key was a grant, even an outdated one.
    pub fn was_granted(&self, key: &[u8]) -> bool {
        self.tables().grants.entries.contains_key(key)
    }

    /// Whether there is an answer for this key, even an outdated one.
    pub fn has_any(&self, key: &[u8]) -> bool {
        let tables = self.tables();
        tables.grants.entries.contains_key(key) || tables.refusals.entries.contains_key(key)
    }

    pub(crate) fn remove_grant(&self, key: &[u8]) {
        let mut tables = self.tables.write().unwrap_or_else(PoisonError::into_inner);
        tables.grants.remove(key);
    }

    /// Returns the cached answer, that of a running call, or else that of `own`.
    pub async fn get_or_ask(
        &self,
        key: &[u8],
        forgotten: &ForgottenAnswers,
        world: &dyn World,
        own: impl Future<Output = (T, Reuse)>,
    ) -> T {
        if let Some(answer) = self.get(key, forgotten, world.wall_time()) {
            return answer;
        }

        let key: CallKey = (key.into(), forgotten.count());
        let call = Some(lock(&self.calls).entry(key.clone()).or_default().clone());
        let joined = JoinedCall {
            cache: self,
            key,
            call,
        };

        let mut own = Some(Box::pin(own));
        let ask = async {
            let asked = world.wall_time();

            // Another call may have ended since the first look.
            if let Some(answer) = self.get(&joined.key.0, forgotten, asked) {
                return (answer, false);
            }

            let (answer, reuse) = own.take().expect("it is taken only here").await;
            let is_private = matches!(reuse, Reuse::Private);
            self.keep(&joined.key, &answer, reuse, asked);
            (answer, is_private)
        };

        let (answer, is_private) = joined
            .call
            .as_ref()
            .expect("it is taken at the end")
            .get_or_init(|| ask)
            .await
            .clone();
        drop(joined);

        match own {
            Some(own) if is_private => own.await.0,
            _ => answer,
        }
    }

    fn keep(&self, (key, orders): &CallKey, answer: &T, reuse: Reuse, asked: SystemTime) {
        let mut tables = self.tables.write().unwrap_or_else(PoisonError::into_inner);
        let Tables { grants, refusals } = &mut *tables;
        let (table, other, ttl, names, weight) = match reuse {
            Reuse::Grant { ttl, names, weight } => (grants, refusals, ttl, names, weight),
            Reuse::Refusal { ttl } => (refusals, grants, ttl.min(REFUSAL_TTL), Vec::new(), 0),
            Reuse::Failure | Reuse::Private => return,
        };
        other.remove(key);

        let (valid, weight) = (
            asked - CLOCK_SLACK..asked + ttl,
            ENTRY_WEIGHT + key.len() + weight,
        );
        table.insert(
            key,
            Entry {
                answer: answer.clone(),
                valid,
                orders: *orders,
                names,
                weight,
            },
            asked,
        );
    }

    fn tables(&self) -> RwLockReadGuard<'_, Tables<T>> {
        self.tables.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Table<T> {
    fn insert(&mut self, key: &Arc<[u8]>, entry: Entry<T>, wall: SystemTime) {
        self.remove(key);
        self.weight += entry.weight;
        while let Some(oldest) = self.order.values().next().cloned()
            && (self.weight > self.weight_max
                || self.entries[&oldest].1.valid.end + KNOWN_FOR < wall)
        {
            self.remove(&oldest);
        }

        let number = self.order.last_key_value().map_or(0, |(last, _)| last + 1);
        self.order.insert(number, key.clone());
        self.entries.insert(key.clone(), (number, entry));
    }

    fn remove(&mut self, key: &[u8]) {
        if let Some((number, entry)) = self.entries.remove(key) {
            self.order.remove(&number);
            self.weight -= entry.weight;
        }
    }
}

impl<T> Drop for JoinedCall<'_, T> {
    fn drop(&mut self) {
        let mut calls = lock(&self.cache.calls);
        self.call = None;
        if calls
            .get(&self.key)
            .is_some_and(|call| call.initialized() || Arc::strong_count(call) == 1)
        {
            calls.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_number_of_refusals_evicts_a_grant_or_takes_more_than_its_room() {
        let (cache, forgotten) = (AnswerCache::default(), ForgottenAnswers::default());
        let (ttl, wall) = (Duration::from_secs(30), SystemTime::UNIX_EPOCH + KNOWN_FOR);
        cache.keep(
            &(Arc::from(*b"good"), 0),
            &true,
            Reuse::Grant {
                ttl,
                names: vec!["acme".into()],
                weight: 0,
            },
            wall,
        );

        for number in 0..20_000_u64 {
            cache.keep(
                &(number.to_be_bytes().into(), 0),
                &false,
                Reuse::Refusal { ttl },
                wall,
            );
        }

        assert!(cache.tables().refusals.entries.len() <= REFUSALS_MAX / ENTRY_WEIGHT);
        assert_eq!(
            [wall - ttl, wall, wall + ttl].map(|at| cache.get(b"good", &forgotten, at)),
            [None, Some(true), None]
        );
    }
}
