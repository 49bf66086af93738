//! Keeps the state of rate limits with `backend = "redis"` in Redis. `responses.rs` stores cached
//! responses in Redis and `streams.rs` stores queues, each through a separate [`RedisStore`].
//! `connector.rs` keeps each of them connected.
//!
//! All requests share one connection. While Redis is not connected, or when a reply takes longer
//! than the `wait` setting, the node falls back to its local count. The connection is closed after
//! an error or after `MISSES_MAX` consecutive late replies. A new connection is used only once
//! Redis has replied on it within `wait`.
//!
//! The token bucket works as in `actors/src/limiter/bucket.rs`: it is stored as the time at which
//! it will be full again, measured by the Redis server's clock.

mod bounded_stream;
mod cluster_nodes;
mod connector;
mod dialer;
mod responses;
mod sentinels;
mod sign_in;
mod streams;

pub(crate) use dialer::RedisDialer;
pub use dialer::check_files;
pub use streams::RedisQueue;

use actors::limiter::{KeyHash, LimitCheck, RemoteVerdict};
use arc_swap::ArcSwapOption;
use aws_lc_rs::digest;
use cluster::{
    World,
    log::{LogArea, LogLevel},
};
use config::RedisServer;
use redis::{Script, aio::MultiplexedConnection};
use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{sync::Notify, time::timeout};

/// The Redis script that takes tokens from the buckets of all given rate limit keys or from none.
/// The arguments of each key: the time between two tokens and the time that an empty bucket takes
/// to fill, both in microseconds, the cost, and a sum of flags: 1 if a refusal is enforced, 2 if
/// the bucket may be below empty, by 31 days at most, and 4 if the cost is taken whatever is left.
/// Returns for each key whether it grants, and in how many microseconds its bucket is full.
///
/// Lua numbers are floats. Times are counted from the start of 2026, which keeps them accurate to a
/// few nanoseconds; the tolerance of 0.01 microseconds covers rounding errors.
const TAKE: &str = r"
local time = redis.call('TIME')
local now = (time[1] - 1767225600) * 1000000 + time[2]
local taken, full, grants, latest = true, {}, {}, {}
for i = 1, #KEYS do
  local interval, tolerance, cost, flags = ARGV[4*i-3] + 0, ARGV[4*i-2] + 0, ARGV[4*i-1] + 0, ARGV[4*i] + 0
  latest[i] = now + tolerance + (flags % 4 >= 2 and 31 * 86400e6 or 0)
  full[i] = math.min(math.max(tonumber(redis.call('GET', KEYS[i]) or now) or now, now), latest[i])
  grants[i] = flags >= 4 or full[i] - now + cost * interval <= tolerance + 0.01
  if not grants[i] and flags % 2 == 1 then taken = false end
end
local answer = {}
for i = 1, #KEYS do
  if taken and grants[i] then
    full[i] = math.min(full[i] + ARGV[4*i-1] * ARGV[4*i-3], latest[i] + 0.01)
    redis.call('SET', KEYS[i], string.format('%.3f', full[i]), 'PX', math.ceil((full[i] - now) / 1000) + 1000)
  end
  answer[2*i-1] = grants[i] and 1 or 0
  answer[2*i] = math.floor(full[i] - now)
end
return answer
";

const UNEXPECTED_REPLY: &str = "unexpected reply format";
const ENDED: &str = "connection closed";

/// The number of late replies in a row after which a Redis connection is closed.
const MISSES_MAX: u32 = 5;

/// The length, in characters, at which a log message about a Redis server is truncated.
const MESSAGE_MAX: usize = 300;

/// How long each step of connecting may take, and each command that no request waits for.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// How often a Redis connection is probed. One that passes the first of these probes counts as
/// stable.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// What a connection is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RedisPurpose {
    Limits,
    Responses,
    Queues,
}

pub struct RedisStore {
    purpose: RedisPurpose,
    settings: ArcSwapOption<config::RedisConfig>,
    connection: ArcSwapOption<RedisConnection>,
    /// Why the last connection has ended, or why there was none.
    last_failure: ArcSwapOption<String>,
    /// Why no Sentinel names the primary. The last one that was named stays in use.
    sentinel_failure: ArcSwapOption<String>,
    /// Notified when a reply says that the server no longer has shoal's keys.
    doubted: Notify,
    script: Script,
    /// Notified when the settings have changed.
    changed: Notify,
}

/// A connection to a Redis server that has replied in time.
struct RedisConnection {
    link: MultiplexedConnection,
    /// The number of consecutive Redis replies that were late.
    misses: AtomicU32,
    /// Why this Redis connection was abandoned as failed. Unset while it is in use.
    failure: OnceLock<String>,
    /// Why Redis has refused the last response that was to be stored.
    refused_write: ArcSwapOption<String>,
    given_up: Notify,
}

impl RedisStore {
    pub fn new(purpose: RedisPurpose) -> Arc<Self> {
        Arc::new(Self {
            purpose,
            settings: ArcSwapOption::empty(),
            connection: ArcSwapOption::empty(),
            last_failure: ArcSwapOption::empty(),
            sentinel_failure: ArcSwapOption::empty(),
            doubted: Notify::new(),
            script: Script::new(TAKE),
            changed: Notify::new(),
        })
    }

    /// Applies new Redis settings. If they differ from the current ones, the connection is dropped.
    pub(crate) fn configure(&self, settings: Option<&config::RedisConfig>) {
        if self.settings.load().as_deref() != settings {
            self.settings.store(settings.cloned().map(Arc::new));
            self.connection.store(None);
            self.changed.notify_one();
        }
    }

    pub fn is_configured(&self) -> bool {
        self.settings.load().is_some()
    }

    /// Configures the Redis connection for queues. `wait` is the longest timeout of any queue.
    /// Without queues, the connection stays for the messages that earlier queues have left.
    pub fn keep_for_queues(&self, settings: Option<&config::RedisConfig>, wait: Option<Duration>) {
        let wait = wait
            .or(self.settings.load().as_ref().map(|before| before.wait))
            .unwrap_or(PROBE_INTERVAL);
        self.configure(
            settings
                .map(|settings| config::RedisConfig {
                    wait,
                    ..settings.clone()
                })
                .as_ref(),
        );
    }

    /// Why a Redis that is configured cannot be used, or why its failover would not be followed.
    pub fn outage(&self) -> Option<Arc<String>> {
        self.settings.load().as_ref()?;
        let Some(connection) = self.connection.load_full() else {
            return self.last_failure.load_full();
        };
        self.sentinel_failure
            .load_full()
            .or_else(|| connection.refused_write.load_full())
    }

    pub fn is_connected(&self) -> bool {
        self.connection.load().is_some()
    }

    /// Takes tokens in Redis from all of these rate limits or from none, and returns a verdict for
    /// each. `None` if Redis does not reply in time.
    pub async fn take(&self, takes: &[LimitCheck<'_>]) -> Option<Vec<RemoteVerdict>> {
        self.run_take(takes, false).await
    }

    /// Deducts the actual cost of admitted requests from their token buckets in Redis, also from
    /// buckets that have too few tokens.
    pub async fn charge(&self, charges: &[LimitCheck<'_>]) {
        self.run_take(charges, true).await;
    }

    async fn run_take(
        &self,
        takes: &[LimitCheck<'_>],
        is_forced: bool,
    ) -> Option<Vec<RemoteVerdict>> {
        let settings = self.settings.load_full()?;
        let connection = self.connection.load_full()?;
        let mut script = self.script.prepare_invoke();
        for LimitCheck { policy, key, cost } in takes {
            let interval = policy.interval().as_nanos() as f64 / 1e3;
            script.key(limit_key(&settings, policy.name().as_str(), *key));

            let flags = u8::from(!policy.is_shadow())
                + 2 * u8::from(policy.carries_debt())
                + 4 * u8::from(is_forced);
            script
                .arg(interval)
                .arg(interval * policy.burst() as f64)
                .arg(*cost)
                .arg(flags);
        }

        let before = connection.misses.load(Relaxed);
        let mut link = connection.link.clone();
        let reply = timeout(settings.wait, script.invoke_async::<Vec<i64>>(&mut link)).await;
        let answers = match reply {
            Ok(Ok(reply)) => {
                parse_reply(&reply, takes.len()).ok_or_else(|| UNEXPECTED_REPLY.to_string())
            }
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) if !connection.is_one_too_many(before) => return None,
            Err(_) => Err(format!(
                "timed out waiting for replies (`wait` is {:?})",
                settings.wait
            )),
        };

        match answers {
            Ok(answers) => {
                connection.misses.store(0, Relaxed);
                Some(answers)
            }
            Err(why) => {
                self.give_up(&connection, why);
                None
            }
        }
    }

    /// Gives up a failed connection. Requests do not wait for Redis until another connection has
    /// replied in time.
    fn give_up(&self, connection: &Arc<RedisConnection>, why: String) {
        connection.failure.get_or_init(|| why);
        connection.given_up.notify_one();
        self.connection.compare_and_swap(connection, None);
    }

    /// Has the connection probed at once if this error comes from a failover.
    fn note_error(&self, error: &redis::RedisError) {
        if matches!(error.code(), Some("READONLY" | "MOVED")) {
            self.doubted.notify_one();
        }
    }

    /// Refills the token bucket of one rate limit key. Returns whether Redis has done so.
    pub async fn reset_key(&self, limit: &str, key: KeyHash) -> bool {
        let (Some(settings), Some(connection)) =
            (self.settings.load_full(), self.connection.load_full())
        else {
            return false;
        };

        let name = limit_key(&settings, limit, key);
        let reply = timeout(
            PROBE_TIMEOUT,
            redis::cmd("DEL")
                .arg(name)
                .query_async::<i64>(&mut connection.link.clone()),
        )
        .await;

        reply.is_ok_and(|reply| reply.is_ok())
    }
}

/// Builds the Redis key `{prefix}:rest`. A Redis Cluster places keys by the text in braces (the
/// hash tag). That is the same in all of shoal's keys, because a Lua script needs all of its keys
/// on one server.
fn redis_key(settings: &config::RedisConfig, rest: &str) -> String {
    format!("{{{}}}:{rest}", settings.prefix)
}

fn limit_key(settings: &config::RedisConfig, limit: &str, key: KeyHash) -> String {
    let (hash, check) = key.parts();
    redis_key(settings, &format!("{limit}:{hash:016x}{check:08x}"))
}

/// Parses the target of a Redis Cluster redirection. A target without a host means another port on
/// `by`, the server that sent it.
fn redirect_target(to: &str, by: &RedisServer) -> Option<RedisServer> {
    let (host, port) = to.rsplit_once(':')?;
    let host = host.trim_matches(['[', ']']);
    Some(RedisServer {
        host: if host.is_empty() {
            by.host.clone()
        } else {
            host.into()
        },
        port: port.parse().ok()?,
    })
}

impl RedisConnection {
    /// Counts a late Redis reply, and returns whether that makes `MISSES_MAX` in a row. `before` is
    /// the count at the time the request was sent, so that requests that were sent together count
    /// as one.
    fn is_one_too_many(&self, before: u32) -> bool {
        self.misses
            .compare_exchange(before, before + 1, Relaxed, Relaxed)
            .is_ok()
            && before + 1 == MISSES_MAX
    }
}

/// The seed with which nodes without a cluster hash rate limit keys. It is the same for all nodes
/// with the same Redis password.
pub fn limiter_seed(settings: &config::RedisConfig) -> [u8; 16] {
    let mut hash = digest::Context::new(&digest::SHA256);
    hash.update(b"shoal limits ");
    hash.update(
        settings
            .password
            .as_ref()
            .map_or("", |password| password.reveal())
            .as_bytes(),
    );

    let digest = hash.finish();
    std::array::from_fn(|at| digest.as_ref()[at])
}

/// Logs a change in a Redis server's state as one line on standard error, truncated and without
/// control characters.
fn log_change(world: &dyn World, level: LogLevel, server: &RedisServer, what: &str) {
    // Part of it may be a text from Redis.
    let what: String = what
        .chars()
        .take(MESSAGE_MAX)
        .map(|char| if char.is_control() { ' ' } else { char })
        .collect();
    world
        .log()
        .write(level, LogArea::Redis, format_args!("{server}: {what}"));
}

/// Parses the reply of the rate limit script [`TAKE`] into a verdict for each of `count` keys.
/// Returns `None` if it has another form.
fn parse_reply(reply: &[i64], count: usize) -> Option<Vec<RemoteVerdict>> {
    let read = |pair: &[i64]| match *pair {
        [granted @ (0 | 1), debt] if debt >= 0 => Some(RemoteVerdict {
            granted: granted == 1,
            time_to_full: Duration::from_micros(debt.unsigned_abs()),
        }),
        _ => None,
    };

    if reply.len() == 2 * count {
        reply.chunks(2).map(read).collect()
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirection_is_read_as_redis_writes_it() {
        let by = RedisServer {
            host: "10.0.0.1".into(),
            port: 6379,
        };
        let check = |to, expected: Option<&str>| {
            assert_eq!(
                redirect_target(to, &by).map(|to| to.to_string()).as_deref(),
                expected,
                "{to}"
            )
        };

        check("10.0.0.2:6380", Some("10.0.0.2:6380"));
        check("redis-2.internal:6379", Some("redis-2.internal:6379"));
        check("[::1]:6379", Some("[::1]:6379"));
        check("::1:6379", Some("[::1]:6379"));
        check(":6380", Some("10.0.0.1:6380"));
        check("10.0.0.2", None);
        check("10.0.0.2:x", None);
    }

    #[test]
    fn only_a_reply_of_the_expected_form_counts() {
        let grants = RemoteVerdict {
            granted: true,
            time_to_full: Duration::from_millis(1),
        };
        for (reply, count, expected) in [
            (&[1, 1_000][..], 1, Some(vec![grants])),
            (
                &[1, 1_000, 0, 0],
                2,
                Some(vec![
                    grants,
                    RemoteVerdict {
                        granted: false,
                        time_to_full: Duration::ZERO,
                    },
                ]),
            ),
            (&[1, 1_000], 2, None),
            (&[2, 1_000], 1, None),
            (&[1, -1], 1, None),
            (&[], 1, None),
        ] {
            assert_eq!(parse_reply(reply, count), expected, "{reply:?}");
        }
    }
}
