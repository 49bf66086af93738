//! Stores a queue's messages in one Redis stream, and its dead letters in a second stream.
//!
//! All nodes read as one consumer group. A delivered entry is deleted, so the length of the stream
//! is the backlog. A node periodically renews its claim on the entries that it holds. If it stops
//! doing so, another node takes over those entries.

mod orders;

use super::{RedisStore, redis_key};
use bytes::Bytes;
use cluster::World;
use queues::{BrokerMessage, Position, Queue, QueueRefusal, Stored};
use redis::{Cmd, FromRedisValue, RedisResult, Script, aio::MultiplexedConnection, cmd};
use std::{
    collections::BTreeMap,
    num::NonZeroU32,
    sync::LazyLock,
    time::{Duration, Instant, UNIX_EPOCH},
};
use tokio::time::{sleep, timeout};

/// The Lua script that adds a message to a queue in Redis. `KEYS`: the stream, its dead letters,
/// and the deduplication key for the message's id. `ARGV`: the queue's limit on entries, the
/// request's fingerprint (empty for no deduplication), and the entry's fields.
const ADD: &str = r"
local earlier = ARGV[2] ~= '' and redis.call('GET', KEYS[3])
if earlier then return earlier == ARGV[2] and 'earlier' or 'taken' end
if redis.call('XLEN', KEYS[1]) + redis.call('XLEN', KEYS[2]) >= ARGV[1] + 0 then return 'full' end
redis.call('XADD', KEYS[1], '*', unpack(ARGV, 3))
if ARGV[2] ~= '' then redis.call('SET', KEYS[3], ARGV[2], 'EX', 86400) end
return 'stored'
";

/// The Lua script that reads Redis stream entries one by one until they total 256 KiB, so that a
/// reply is not much larger than one message that has already passed a slow network. The key is the
/// stream. `ARGV`: a [`Source`], the consumer, the start cursor, the most entries, and the idle
/// time of abandoned ones. Returns the next cursor (empty at the end) and the entries.
const READ: &str = r"
local how, at, entries, bytes = ARGV[1], ARGV[3], {}, 0
for _ = 1, ARGV[4] + 0 do
  local entry
  if how == 'abandoned' then
    local found = redis.call('XAUTOCLAIM', KEYS[1], 'shoal', ARGV[2], ARGV[5], at, 'COUNT', 1)
    at, entry = found[1] ~= '0-0' and found[1], found[2][1]
  elseif how == 'all' then
    entry = redis.call('XRANGE', KEYS[1], at, '+', 'COUNT', 1)[1]
    at = entry and '(' .. entry[1]
  else
    local found = redis.call('XREADGROUP', 'GROUP', 'shoal', ARGV[2], 'COUNT', 1, 'STREAMS', KEYS[1], at)
    entry = found and found[1][2][1]
    at = entry and (at == '>' and at or entry[1])
  end
  if entry and entry[2] then
    entries[#entries + 1] = entry
    for _, field in ipairs(entry[2]) do bytes = bytes + #field end
  end
  if not at or bytes >= 262144 then break end
end
return {at or '', entries}
";

/// The Lua script that deletes a queue's finished entries from Redis, and keeps the failed ones as
/// dead letters. `KEYS` are the stream and its dead letters. `ARGV` has for each entry its id, and
/// why it failed or an empty string. `XACK` is the first write, so that a Redis that is out of
/// memory still runs the script.
const SETTLE: &str = r"
for i = 1, #ARGV, 2 do
  local dead = ARGV[i+1] ~= '' and redis.call('XRANGE', KEYS[1], ARGV[i], ARGV[i])[1]
  redis.call('XACK', KEYS[1], 'shoal', ARGV[i])
  if dead then redis.call('XADD', KEYS[2], '*', 'failure', ARGV[i+1], 'entry', dead[1], unpack(dead[2])) end
  redis.call('XDEL', KEYS[1], ARGV[i])
end
";

/// The Lua script that replays or discards a queue's dead letters in Redis. `KEYS` are the stream
/// and its dead letters. `ARGV`: whether to replay, and the ids of dead letters. Returns how many
/// of them it has found.
const TAKE_DEAD: &str = r"
local taken = 0
for i = 2, #ARGV do
  local dead = redis.call('XRANGE', KEYS[2], ARGV[i], ARGV[i])[1]
  if dead and ARGV[1] == '1' then redis.call('XADD', KEYS[1], '*', unpack(dead[2], 5)) end
  taken = taken + redis.call('XDEL', KEYS[2], ARGV[i])
end
return taken
";

static SCRIPTS: LazyLock<[Script; 4]> =
    LazyLock::new(|| [ADD, SETTLE, TAKE_DEAD, READ].map(Script::new));

const GROUP: &str = "shoal";

/// The limit on entries in one read from a Redis stream.
const READ_MAX: usize = 25;
const BODY_MAX: usize = 4 << 20;

/// The time between two reads of an empty stream. A read that blocks would hold up the connection,
/// which all queues share.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How often a node renews its claim on the Redis stream entries that it holds, and reads the
/// stream's length. Another node takes over entries that were not claimed for `ABANDONED_AFTER`.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);
const ABANDONED_AFTER: Duration = Duration::from_secs(10);

const NO_CONNECTION: &str = "not connected to Redis";

/// An entry of a Redis stream: its id and its fields.
type StreamEntry = (String, Vec<Vec<u8>>);

/// Which entries of a Redis stream are read.
#[derive(Clone, Copy)]
enum Source {
    /// Reads a Redis stream as the consumer group: new entries with the id `>`, or else this
    /// consumer's pending entries from the given id on.
    Group,
    Abandoned,
    All,
}

pub struct RedisQueue<'a> {
    pub store: &'a RedisStore,
    pub queue: &'a Queue,
    pub world: &'a dyn World,
}

/// A Redis connection, and the keys of a queue's two streams: its messages and its dead letters.
struct Streams {
    link: MultiplexedConnection,
    keys: [String; 2],
}

/// The state of this node as a consumer of a queue's Redis stream. It outlives connections.
struct Reader<'a> {
    consumer: &'a str,
    held: BTreeMap<Position, String>,
    settled: Vec<(String, String)>,
    upkeep_at: Instant,
    /// The cursor of the scan for Redis stream entries that their consumer has abandoned; `None`
    /// until the next periodic scan.
    cursor: Option<String>,
    /// The cursor for re-reading this node's own pending Redis stream entries: those read before a
    /// restart, or sent in a reply that never arrived.
    own: Option<String>,
    has_group: bool,
}

impl RedisQueue<'_> {
    fn streams(&self) -> Result<Streams, String> {
        let failure = || {
            self.store
                .last_failure
                .load()
                .as_deref()
                .map_or(NO_CONNECTION.into(), String::clone)
        };

        let (settings, connection) = self
            .store
            .settings
            .load_full()
            .zip(self.store.connection.load_full())
            .ok_or_else(failure)?;
        let key = |ending| redis_key(&settings, &format!("queue:{}{ending}", self.queue.name));
        Ok(Streams {
            link: connection.link.clone(),
            keys: [key(""), key(":dead")],
        })
    }

    /// Whether the first connection to Redis, or that to its next primary, is still being opened.
    fn is_connecting(&self) -> bool {
        !self.store.is_connected() && self.store.last_failure.load().is_none()
    }

    pub async fn add(
        &self,
        message: BrokerMessage,
        fingerprint: Option<NonZeroU32>,
        length: u64,
    ) -> Result<Stored, QueueRefusal> {
        if message.body.len() > BODY_MAX {
            return Err(QueueRefusal::TooLarge);
        }

        // The caller's `wait` bounds this.
        while self.is_connecting() {
            sleep(POLL_INTERVAL).await;
        }

        let Streams { mut link, keys } = self.streams().map_err(|_| QueueRefusal::Unavailable)?;
        let mut script = SCRIPTS[0].prepare_invoke();
        let id = message.message_id();
        script
            .key(&keys)
            .key(format!("{}:id:{id}", keys[0]))
            .arg(length)
            .arg(fingerprint.map(|it| it.to_string()).unwrap_or_default());

        let texts = [
            ("id", Some(&message.id)),
            ("group", message.group.as_ref()),
            ("content-type", message.content_type.as_ref()),
        ];
        for field in texts
            .into_iter()
            .filter_map(|(name, text)| Some((name, text?)))
        {
            script.arg(field);
        }

        for (name, value) in message.properties.iter() {
            script.arg(name).arg(&value[..]);
        }

        match script
            .arg("body")
            .arg(&message.body[..])
            .invoke_async::<String>(&mut link)
            .await
            .as_deref()
        {
            Ok("stored") => Ok(Stored::Now),
            Ok("earlier") => Ok(Stored::Earlier(id)),
            Ok("taken") => Err(QueueRefusal::IdTaken),
            Ok(_) => Err(QueueRefusal::Full),
            Err(error) => {
                self.store.note_error(error);
                self.queue.report(format!("redis: {error}"));

                // An error that Redis has sent says that the script has not run.
                Err(match error.code() {
                    Some("OOM") => QueueRefusal::Full,
                    Some(_) => QueueRefusal::Unavailable,
                    None => QueueRefusal::Unconfirmed,
                })
            }
        }
    }

    /// Tracks the length of the queue's Redis stream, and reads from it if `receives`. `consumer`
    /// is the name of the node.
    pub async fn run(&self, consumer: &str, receives: bool) -> ! {
        let (held, settled) = Default::default();
        let mut reader = Reader {
            consumer,
            held,
            settled,
            upkeep_at: self.world.now(),
            cursor: None,
            own: None,
            has_group: false,
        };

        loop {
            let done = match self.streams() {
                Ok(mut streams) => self
                    .exchange(&mut streams, &mut reader, receives)
                    .await
                    .map_err(|error| {
                        self.store.note_error(&error);
                        format!("redis: {error}")
                    }),
                Err(why) => Err(why),
            };

            let is_down = done.is_err() && !self.is_connecting();
            self.queue
                .update_broker(|status| status.cannot_send = is_down);

            match done {
                Ok(true) => {}
                Ok(false) => _ = timeout(POLL_INTERVAL, self.queue.broker.changed.notified()).await,
                Err(why) => {
                    reader.has_group = false;
                    if is_down {
                        self.queue.report(why);
                    }
                    sleep(POLL_INTERVAL).await;
                }
            }
        }
    }

    /// Deletes delivered entries from the queue's Redis stream, moves failed ones to its dead
    /// letters, and reads further entries if `receives`. Returns whether there may be more to read
    /// at once.
    async fn exchange(
        &self,
        streams: &mut Streams,
        reader: &mut Reader<'_>,
        receives: bool,
    ) -> RedisResult<bool> {
        let [stream, dead] = streams.keys.clone();
        let link = &self.queue.broker;
        if !reader.has_group {
            self.prepare(streams, receives).await?;
            reader.has_group = true;
            reader.own = Some("0".into());
        }

        let settled = link.inbox().take_settled();
        reader.settled.extend(
            settled
                .into_iter()
                .filter_map(|(at, why)| Some((reader.held.remove(&at)?, why.unwrap_or_default()))),
        );

        if !reader.settled.is_empty() {
            SCRIPTS[1]
                .key(&streams.keys)
                .arg(&reader.settled)
                .invoke_async::<()>(&mut streams.link)
                .await?;
            reader.settled.clear();
            link.inbox().sent();
            self.queue.changed.notify_one();
        }

        if self.world.now() >= reader.upkeep_at {
            let counts = redis::pipe()
                .cmd("XLEN")
                .arg(&stream)
                .cmd("XLEN")
                .arg(&dead)
                .query_async(&mut streams.link)
                .await?;
            self.queue
                .update_broker(|status| status.counts = Some(counts));

            if !reader.held.is_empty() {
                let ids: Vec<_> = reader.held.values().collect();
                streams
                    .ask::<()>(
                        cmd("XCLAIM")
                            .arg((&stream, GROUP, reader.consumer, 0))
                            .arg(ids)
                            .arg("JUSTID"),
                    )
                    .await?;
            }

            reader.upkeep_at = self.world.now() + UPKEEP_INTERVAL;
            reader.cursor.get_or_insert_with(|| "0".into());
        }

        let wanted = link.inbox().wanted.min(READ_MAX);
        if wanted == 0 || !receives {
            return Ok(false);
        }

        // The oldest first, so that a group keeps its order.
        let (source, from, new) = match (&mut reader.own, &mut reader.cursor) {
            (own @ Some(_), _) => (Source::Group, own.clone(), Some(own)),
            (_, cursor @ Some(_)) => (Source::Abandoned, cursor.clone(), Some(cursor)),
            _ => (Source::Group, None, None),
        };

        let (next, entries) = streams
            .read(
                &stream,
                (source, reader.consumer),
                from.as_deref().unwrap_or(">"),
                wanted,
            )
            .await?;

        if let Some(place) = new {
            place.clone_from(&next);
        }

        let has_more = from.is_some() || !entries.is_empty();
        for (id, fields) in entries {
            if !reader.held.values().any(|held| *held == id) {
                reader
                    .held
                    .insert(link.inbox().add(message_of(&id, fields)), id);
                self.queue.changed.notify_one();
            }
        }

        Ok(has_more)
    }

    async fn prepare(&self, streams: &mut Streams, receives: bool) -> RedisResult<()> {
        if receives {
            let stream = streams.keys[0].clone();
            let created = streams
                .ask::<()>(cmd("XGROUP").arg(("CREATE", stream, GROUP, 0, "MKSTREAM")))
                .await;

            // Without free memory, Redis refuses it also if the group exists.
            created.or_else(|error| {
                if matches!(error.code(), Some("BUSYGROUP" | "OOM")) {
                    Ok(())
                } else {
                    Err(error)
                }
            })?;
        }

        // Not every user may ask for it.
        let info = streams
            .ask::<String>(&cmd("INFO"))
            .await
            .unwrap_or_default();

        let risks = [
            (
                "aof_enabled:0",
                "Redis is configured with `appendonly no` and will lose confirmed messages on \
                 restart",
            ),
            (
                "maxmemory_policy:allkeys",
                "the Redis `maxmemory-policy` may evict the entire queue",
            ),
            (
                "maxmemory_policy:volatile",
                "the Redis `maxmemory-policy` may evict the request IDs used for deduplication, so \
                 a retried request may be enqueued twice",
            ),
        ];

        let mut found: Vec<_> = risks
            .into_iter()
            .filter(|(line, _)| info.contains(line))
            .map(|(_, risk)| risk)
            .collect();

        if info.contains("slave0:")
            && self
                .store
                .settings
                .load()
                .as_ref()
                .is_some_and(|settings| settings.sentinel.is_none())
        {
            let watchers = streams
                .ask::<(String, u64)>(cmd("PUBSUB").arg(("NUMSUB", "__sentinel__:hello")))
                .await;
            let risk = "Redis Sentinel detected, but `sentinel` is not set in [redis]; a failover \
                        will lose confirmed messages";
            found.extend(watchers.is_ok_and(|(_, count)| count > 0).then_some(risk));
        }

        if !found.is_empty() {
            self.queue.report(found.join("; "));
        }

        Ok(())
    }
}

impl Streams {
    /// Reads up to `most` entries of a Redis stream. Also returns the cursor for the next read,
    /// unless there are no more.
    async fn read(
        &mut self,
        key: &str,
        (source, consumer): (Source, &str),
        from: &str,
        most: usize,
    ) -> RedisResult<(Option<String>, Vec<StreamEntry>)> {
        let arguments = (
            ["group", "abandoned", "all"][source as usize],
            consumer,
            from,
            most,
            ABANDONED_AFTER.as_millis() as u64,
        );
        let (next, entries): (String, Vec<Option<StreamEntry>>) = SCRIPTS[3]
            .key(key)
            .arg(arguments)
            .invoke_async(&mut self.link)
            .await?;

        Ok((
            Some(next).filter(|next| !next.is_empty()),
            entries.into_iter().flatten().collect(),
        ))
    }

    async fn ask<T: FromRedisValue>(&mut self, command: &Cmd) -> RedisResult<T> {
        command.query_async(&mut self.link).await
    }
}

/// Converts a stream entry to a message. The id of an entry begins with the time at which it was
/// added.
fn message_of(entry: &str, fields: Vec<Vec<u8>>) -> BrokerMessage {
    let mut fields = fields.into_iter();
    let mut properties = BTreeMap::new();
    while let Some((name, value)) = fields.next().zip(fields.next()) {
        properties.insert(
            String::from_utf8_lossy(&name).into_owned(),
            Bytes::from(value),
        );
    }

    let mut text = |name| {
        properties
            .remove(name)
            .map(|value| String::from_utf8_lossy(&value).into_owned())
    };

    let id = text("id").unwrap_or_else(|| entry.into());
    let group = text("group");
    let content_type = text("content-type");
    let created = entry
        .split('-')
        .next()
        .and_then(|millis| UNIX_EPOCH.checked_add(Duration::from_millis(millis.parse().ok()?)));

    BrokerMessage {
        id,
        group,
        content_type,
        created,
        body: properties.remove("body").unwrap_or_default(),
        properties,
    }
}
