//! Shares cached responses between the nodes of a region by way of Redis.
//!
//! Redis stores each response while it is fresh, encrypted with a cluster key. The node that
//! fetches a response from the endpoint holds a lock in Redis. The lock's value is the Redis server
//! time at which the lock was taken. That time is stored with the response as the start of its
//! fetch, however late the response is written.

use super::{RedisConnection, RedisStore, redis_key};
use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use cache::{
    ResponseCache,
    fetches::{FetchFailure, FetchKey},
    key::{CacheKey, CacheSecret},
    stored_response::StoredResponse,
    tier::{SharedItem, TierAnswer, TierLease, TierQuestion, micros},
};
use cluster::{BoxFuture, World};
use config::RedisConfig;
use redis::Script;
use std::{
    sync::{Arc, LazyLock},
    time::{Duration, Instant},
};
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

/// The Lua script that returns a cached response, or takes the lock that lets one node fetch it.
/// `KEYS` are the response and the lock. `ARGV`: whether the response has to be public, the
/// greatest age of its fetch in microseconds, and the lock's lifetime in milliseconds. Returns the
/// outcome (such as `found`, `wait` or `fetch`), the response's age or the new lock's value, and
/// the response. Times count from 2026, so that Lua's floats hold them exactly.
const ASK: &str = r"
local time = redis.call('TIME')
local now = (time[1] - 1767225600) * 1000000 + time[2]
local function is_recent(began) return began and began <= now and now - began <= ARGV[2] + 0 end
local stored = redis.call('HMGET', KEYS[1], 'began', 'public')
if is_recent(tonumber(stored[1])) and (stored[2] == '1' or ARGV[1] == '0') then
  return {'found', now - stored[1], redis.call('HGET', KEYS[1], 'response')}
end
local lock = redis.call('GET', KEYS[2])
if lock == 'unstorable' or lock == 'failed' then return {lock, 0, ''} end
if is_recent(tonumber(lock)) then return {'wait', 0, ''} end
redis.call('SET', KEYS[2], string.format('%.0f', now), 'PX', ARGV[3])
return {'fetch', now, ''}
";

/// The Lua script that renews or releases the lock of a cache fetch, and stores responses. The
/// first key is the lock. `ARGV` begins with its expected value, its next value (empty to delete
/// it), and that value's lifetime in milliseconds. Each further key is a response, with three
/// arguments: whether it is public, its lifetime in milliseconds, and its content. A newer stored
/// response is not overwritten.
const END: &str = r"
if redis.call('GET', KEYS[1]) == ARGV[1] then
  if ARGV[2] == '' then redis.call('DEL', KEYS[1]) else redis.call('SET', KEYS[1], ARGV[2], 'PX', ARGV[3]) end
end
for i = 2, #KEYS do
  if (tonumber(redis.call('HGET', KEYS[i], 'began')) or -math.huge) <= ARGV[1] + 0 then
    redis.call('HSET', KEYS[i], 'began', ARGV[1], 'public', ARGV[3*i-2], 'response', ARGV[3*i])
    redis.call('PEXPIRE', KEYS[i], ARGV[3*i-1])
  end
end
return 1
";

static SCRIPTS: LazyLock<[Script; 2]> = LazyLock::new(|| [ASK, END].map(Script::new));

/// The lifetime of the Redis lock that lets one node fetch a response for the cache. It is renewed
/// during the fetch, and is short so that another node soon takes over from one that has died.
const LOCKED_FOR: Duration = Duration::from_millis(1500);
const RENEW_INTERVAL: Duration = Duration::from_millis(500);

/// The first interval at which a node polls Redis for a cached response that another node is
/// fetching. It doubles with each poll.
const POLL_MIN: Duration = Duration::from_millis(5);
const POLL_MAX: Duration = Duration::from_millis(80);

/// How long Redis holds a response at most.
const HELD_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// A key of the response cache that nodes share in Redis, with the connection and the settings
/// needed to look it up.
struct SharedKey {
    settings: Arc<RedisConfig>,
    connection: Arc<RedisConnection>,
    world: Arc<dyn World>,
    cache: Arc<ResponseCache>,
    secret: Arc<CacheSecret>,
    region: Arc<str>,
    key: FetchKey,
}

type FetchResult = Result<Arc<StoredResponse>, FetchFailure>;

struct RedisLease(oneshot::Sender<FetchResult>);

impl RedisStore {
    /// Asks Redis for a cached response, or for the lock to fetch it. Returns `None` while there is
    /// no connection.
    pub async fn ask_for_response(
        &self,
        question: TierQuestion,
        region: Arc<str>,
        cache: Arc<ResponseCache>,
        world: Arc<dyn World>,
    ) -> Option<TierAnswer> {
        let settings = self.settings.load_full()?;
        let connection = self.connection.load_full()?;
        let shared = SharedKey {
            settings,
            connection: connection.clone(),
            world,
            secret: cache.secret.load_full(),
            cache,
            region,
            key: question.key,
        };

        Some(shared.ask(question).await.unwrap_or_else(|why| {
            self.give_up(&connection, why);
            TierAnswer::Failed
        }))
    }
}

impl SharedKey {
    async fn ask(self, question: TierQuestion) -> Result<TierAnswer, String> {
        let until = self.world.now() + question.fetch_time;
        let mut pause = POLL_MIN;
        while self.world.now() < until {
            let asked = self.world.now();
            let mut script = SCRIPTS[0].prepare_invoke();
            script
                .key(self.response_key(self.key.key))
                .key(self.lock_key())
                .arg(u8::from(self.key.needs_public));
            script
                .arg(micros(asked.saturating_duration_since(question.newer_than)))
                .arg(LOCKED_FOR.as_millis() as u64);

            let mut link = self.connection.link.clone();
            let reply = timeout(
                question.wait,
                script.invoke_async::<(String, i64, Vec<u8>)>(&mut link),
            )
            .await;

            let reply = reply.map_err(|_| {
                format!(
                    "timed out waiting for a reply (`[cache] wait` is {:?})",
                    question.wait
                )
            })?;
            let (word, number, sealed) = reply.map_err(|error| error.to_string())?;
            match word.as_str() {
                "wait" => sleep(pause).await,
                "unstorable" => return Ok(TierAnswer::Unstorable),
                "found" => {
                    let began = asked.checked_sub(Duration::from_micros(number.unsigned_abs()));
                    return Ok(began
                        .and_then(|began| self.open(sealed, began))
                        .map_or(TierAnswer::Nothing, TierAnswer::Found));
                }
                "fetch" => {
                    let (end, ended) = oneshot::channel();
                    tokio::spawn(self.hold_lock(number, ended));
                    return Ok(TierAnswer::Fetch(Box::new(RedisLease(end))));
                }
                _ => break,
            }

            pause = (pause * 2).min(POLL_MAX);
        }

        Ok(TierAnswer::Nothing)
    }

    /// Renews the Redis lock of a cache fetch until the fetch has ended, and then writes its result
    /// to Redis.
    async fn hold_lock(self, lock: i64, mut ended: oneshot::Receiver<FetchResult>) {
        let result = loop {
            match timeout(RENEW_INTERVAL, &mut ended).await {
                Ok(result) => break result.ok(),
                Err(_)
                    if self
                        .write(lock, &lock.to_string(), LOCKED_FOR, Vec::new())
                        .await => {}
                Err(_) => return,
            }
        };

        match result {
            Some(Ok(response)) => {
                let fresh_for = response
                    .freshness
                    .lifetime
                    .saturating_sub(response.freshness.initial_age)
                    .min(HELD_MAX);

                let mut items = vec![(
                    response.variant,
                    response.freshness.is_public,
                    SharedItem::Response(response.clone()),
                )];
                items.extend((!response.vary.is_empty()).then(|| {
                    (
                        response.key,
                        true,
                        SharedItem::Varies(response.vary.clone()),
                    )
                }));

                self.write(lock, "", fresh_for, items).await
            }
            Some(Err(failure @ FetchFailure::Unstorable(_))) => {
                self.write(lock, "unstorable", failure.remembered_for(), Vec::new())
                    .await
            }
            Some(Err(failure)) => {
                self.write(lock, "failed", failure.remembered_for(), Vec::new())
                    .await
            }
            None => self.write(lock, "", Duration::ZERO, Vec::new()).await,
        };
    }

    /// Sets the fetch lock in Redis to `next` and stores the cached responses, all expiring after
    /// `time`. Returns whether Redis has confirmed it.
    async fn write(
        &self,
        lock: i64,
        next: &str,
        time: Duration,
        items: Vec<(CacheKey, bool, SharedItem)>,
    ) -> bool {
        let mut script = SCRIPTS[1].prepare_invoke();
        let millis = time.as_millis().max(1) as u64;
        script.key(self.lock_key()).arg(lock).arg(next).arg(millis);

        let has_responses = !items.is_empty();
        for (key, is_public, item) in items {
            script
                .key(self.response_key(key))
                .arg(u8::from(is_public))
                .arg(millis)
                .arg(self.seal(key, &item));
        }

        // The connection has a time limit for each command.
        let written = script
            .invoke_async::<i64>(&mut self.connection.link.clone())
            .await;
        if has_responses {
            let refusal = written
                .as_ref()
                .err()
                .filter(|error| error.code().is_some());
            self.connection
                .refused_write
                .store(refusal.map(|error| Arc::new(format!("cannot store responses: {error}"))));
        }

        written.is_ok()
    }

    /// Encrypts a cache entry for Redis. Its cache key is authenticated with the content, so that
    /// no response can be moved to another key.
    fn seal(&self, key: CacheKey, item: &SharedItem) -> Vec<u8> {
        let random = [(); 2].map(|()| self.world.random_u64().to_le_bytes());
        let nonce: [u8; NONCE_LEN] = std::array::from_fn(|at| random.as_flattened()[at]);
        let mut sealed = Vec::from(item.encode());
        let done = self.cipher().seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(key.to_le_bytes()),
            &mut sealed,
        );
        done.expect("a response is not too long for the cipher");
        sealed.extend(nonce);
        sealed
    }

    fn open(&self, mut sealed: Vec<u8>, began: Instant) -> Option<SharedItem> {
        let nonce = Nonce::try_assume_unique_for_key(
            &sealed.split_off(sealed.len().checked_sub(NONCE_LEN)?),
        )
        .ok()?;
        let length = self
            .cipher()
            .open_in_place(nonce, Aad::from(self.key.key.to_le_bytes()), &mut sealed)
            .ok()?
            .len();
        sealed.truncate(length);
        SharedItem::decode(sealed.into(), began, &self.cache)
    }

    /// Returns the cipher for cached responses: AES-GCM-SIV, which stays safe with random nonces
    /// however many responses there are.
    fn cipher(&self) -> LessSafeKey {
        LessSafeKey::new(
            UnboundKey::new(&AES_256_GCM_SIV, &self.secret.encryption)
                .expect("the key has the cipher's length"),
        )
    }

    fn response_key(&self, key: CacheKey) -> String {
        redis_key(&self.settings, &format!("cache:{}:{key:032x}", self.region))
    }

    fn lock_key(&self) -> String {
        self.response_key(self.key.number()) + ":fetch"
    }
}

impl TierLease for RedisLease {
    fn end(self: Box<Self>, result: FetchResult) -> BoxFuture<'static, ()> {
        // The task that holds the lock writes it, unless Redis has failed meanwhile.
        let _ = self.0.send(result);
        Box::pin(async {})
    }
}
