//! Keeps a queue in a stream of Redis, and its dead letters in another.
//!
//! Nodes read as one consumer group. A delivered entry is deleted, so the length of the stream is the backlog. A node claims the entries
//! that it holds again and again; those of a node that has stopped doing so go to another.

use super::{RedisStore, redis_key};
use crate::queues::{BrokerMessage, DeadLetterOrder, LISTED_MAX, Position, Queue, QueueRefusal, Stored, describe_dead};
use bytes::Bytes;
use cluster::World;
use redis::{Cmd, FromRedisValue, RedisResult, Script, aio::MultiplexedConnection, cmd};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    convert::Infallible,
    num::NonZeroU32,
    sync::LazyLock,
    time::{Duration, Instant, UNIX_EPOCH},
};
use tokio::time::{sleep, timeout};

/// The keys are the stream, its dead letters, and the id. The arguments: the most entries, a fingerprint or nothing, and the fields.
const ADD: &str = r"
local earlier = ARGV[2] ~= '' and redis.call('GET', KEYS[3])
if earlier then return earlier == ARGV[2] and 'earlier' or 'taken' end
if redis.call('XLEN', KEYS[1]) + redis.call('XLEN', KEYS[2]) >= ARGV[1] + 0 then return 'full' end
redis.call('XADD', KEYS[1], '*', unpack(ARGV, 3))
if ARGV[2] ~= '' then redis.call('SET', KEYS[3], ARGV[2], 'EX', 86400) end
return 'stored'
";

/// The keys are the stream and its dead letters. The arguments: for each entry its id, and its failure or nothing. `XACK` comes first,
/// so that a Redis without free memory runs the script.
const SETTLE: &str = r"
for i = 1, #ARGV, 2 do
  local dead = ARGV[i+1] ~= '' and redis.call('XRANGE', KEYS[1], ARGV[i], ARGV[i])[1]
  redis.call('XACK', KEYS[1], 'shoal', ARGV[i])
  if dead then redis.call('XADD', KEYS[2], '*', 'failure', ARGV[i+1], 'entry', dead[1], unpack(dead[2])) end
  redis.call('XDEL', KEYS[1], ARGV[i])
end
";

/// The keys are the stream and its dead letters. The arguments: whether to replay, and the ids of dead letters. Returns their number.
const TAKE_DEAD: &str = r"
local taken = 0
for i = 2, #ARGV do
  local dead = redis.call('XRANGE', KEYS[2], ARGV[i], ARGV[i])[1]
  if dead and ARGV[1] == '1' then redis.call('XADD', KEYS[1], '*', unpack(dead[2], 5)) end
  taken = taken + redis.call('XDEL', KEYS[2], ARGV[i])
end
return taken
";

static SCRIPTS: LazyLock<[Script; 3]> = LazyLock::new(|| [ADD, SETTLE, TAKE_DEAD].map(Script::new));

const GROUP: &str = "shoal";

/// So many entries of this size are read at once. Together they fit into what a connection may be sent.
const READ_MAX: usize = 25;
const BODY_MAX: usize = 4 << 20;

/// The time between two reads of an empty stream. A read that blocks would hold up the connection, which all queues share.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How often a node claims its entries and reads the length, and after how long without a claim another node takes them.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);
const ABANDONED_AFTER: Duration = Duration::from_secs(10);

const NO_CONNECTION: &str = "there is no connection to Redis";

/// An id with its fields, or without them if the entry has been deleted.
type StreamEntry = (String, Option<Vec<Vec<u8>>>);

pub(crate) struct RedisQueue<'a> {
    pub(crate) store: &'a RedisStore,
    pub(crate) queue: &'a Queue,
    pub(crate) world: &'a dyn World,
}

/// One connection, and the names of the stream and of its dead letters.
struct Streams {
    link: MultiplexedConnection,
    keys: [String; 2],
}

/// What a node keeps while it reads, also across connections.
struct Reader<'a> {
    consumer: &'a str,
    held: BTreeMap<Position, String>,
    settled: Vec<(String, String)>,
    upkeep_at: Instant,
    /// Where the search for abandoned entries goes on; `None` until the next upkeep.
    cursor: Option<String>,
    has_group: bool,
}

impl RedisQueue<'_> {
    fn streams(&self) -> Result<Streams, String> {
        let failure = || self.store.last_failure.load().as_deref().map_or(NO_CONNECTION.into(), String::clone);
        let (settings, connection) = self.store.settings.load_full().zip(self.store.connection.load_full()).ok_or_else(failure)?;
        let key = |ending| redis_key(&settings, &format!("queue:{}{ending}", self.queue.name));
        Ok(Streams { link: connection.link.clone(), keys: [key(""), key(":dead")] })
    }

    /// Whether the first connection is on its way.
    fn is_connecting(&self) -> bool {
        !self.store.is_connected() && self.store.last_failure.load().is_none()
    }

    pub(crate) async fn add(&self, message: BrokerMessage, fingerprint: Option<NonZeroU32>, length: u64) -> Result<Stored, QueueRefusal> {
        if message.body.len() > BODY_MAX {
            return Err(QueueRefusal::TooLarge);
        }
        // The caller's `wait` bounds this.
        while self.is_connecting() {
            sleep(POLL_INTERVAL).await;
        }
        let Streams { mut link, keys } = self.streams().map_err(|_| QueueRefusal::Unavailable)?;
        let mut script = SCRIPTS[0].prepare_invoke();
        script
            .key(&keys)
            .key(format!("{}:id:{}", keys[0], message.id))
            .arg(length)
            .arg(fingerprint.map_or(String::new(), |it| it.to_string()));
        let texts = [("id", Some(&message.id)), ("group", message.group.as_ref()), ("content-type", message.content_type.as_ref())];
        texts.into_iter().filter_map(|(name, text)| Some((name, text?))).for_each(|field| _ = script.arg(field));
        message.properties.iter().for_each(|(name, value)| _ = script.arg(name).arg(&value[..]));
        match script.arg("body").arg(&message.body[..]).invoke_async::<String>(&mut link).await.as_deref() {
            Ok("stored") => Ok(Stored::Now),
            Ok("earlier") => Ok(Stored::Earlier),
            Ok("taken") => Err(QueueRefusal::IdTaken),
            Ok(_) => Err(QueueRefusal::Full),
            Err(error) => {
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

    /// Follows the length of the stream, and reads from it if `receives`. `consumer` is the name of the node.
    pub(crate) async fn run(&self, consumer: &str, receives: bool) -> Infallible {
        let (held, settled) = Default::default();
        let mut reader = Reader { consumer, held, settled, upkeep_at: self.world.now(), cursor: None, has_group: false };
        loop {
            let done = match self.streams() {
                Ok(mut streams) => self.exchange(&mut streams, &mut reader, receives).await.map_err(|error| format!("redis: {error}")),
                Err(why) => Err(why),
            };
            let is_down = done.is_err() && !self.is_connecting();
            self.queue.update_broker(|status| status.cannot_send = is_down);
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

    /// Returns whether entries have come.
    async fn exchange(&self, streams: &mut Streams, reader: &mut Reader<'_>, receives: bool) -> RedisResult<bool> {
        let ([stream, dead], link) = (streams.keys.clone(), &self.queue.broker);
        if !reader.has_group {
            self.prepare(streams, receives).await?;
            reader.has_group = true;
        }
        let settled = link.inbox().take_settled();
        reader.settled.extend(settled.into_iter().filter_map(|(at, why)| Some((reader.held.remove(&at)?, why.unwrap_or_default()))));
        if !reader.settled.is_empty() {
            SCRIPTS[1].key(&streams.keys).arg(&reader.settled).invoke_async::<()>(&mut streams.link).await?;
            reader.settled.clear();
            link.inbox().sent();
            self.queue.changed.notify_one();
        }
        if self.world.now() >= reader.upkeep_at {
            let counts = redis::pipe().cmd("XLEN").arg(&stream).cmd("XLEN").arg(&dead).query_async(&mut streams.link).await?;
            self.queue.update_broker(|status| status.counts = Some(counts));
            if !reader.held.is_empty() {
                let ids: Vec<_> = reader.held.values().collect();
                streams.ask::<()>(cmd("XCLAIM").arg((&stream, GROUP, reader.consumer, 0)).arg(ids).arg("JUSTID")).await?;
            }
            reader.upkeep_at = self.world.now() + UPKEEP_INTERVAL;
            reader.cursor.get_or_insert_with(|| "0".into());
        }
        let wanted = link.inbox().wanted.min(READ_MAX);
        let entries: Vec<Option<StreamEntry>> = match reader.cursor.take_if(|_| wanted > 0) {
            _ if wanted == 0 || !receives => return Ok(false),
            Some(cursor) => {
                let claim = (&stream, GROUP, reader.consumer, ABANDONED_AFTER.as_millis() as u64, cursor, "COUNT", wanted);
                // Redis 7 adds a third part.
                let mut parts = streams.ask::<Vec<redis::Value>>(cmd("XAUTOCLAIM").arg(claim)).await?.into_iter();
                let mut next = || parts.next().unwrap_or(redis::Value::Nil);
                reader.cursor = Some(String::from_redis_value(next())?).filter(|cursor| cursor != "0-0");
                Vec::from_redis_value(next())?
            }
            None => {
                let read = ("GROUP", GROUP, reader.consumer, "COUNT", wanted, "STREAMS", &stream, ">");
                let read: Option<((String, Vec<Option<StreamEntry>>),)> = streams.ask(cmd("XREADGROUP").arg(read)).await?;
                read.map(|((_, entries),)| entries).unwrap_or_default()
            }
        };
        let has_come = !entries.is_empty();
        for (id, fields) in entries.into_iter().flatten() {
            if let Some(fields) = fields.filter(|_| !reader.held.values().any(|held| *held == id)) {
                reader.held.insert(link.inbox().add(message_of(&id, fields)), id);
                self.queue.changed.notify_one();
            }
        }
        Ok(has_come)
    }

    async fn prepare(&self, streams: &mut Streams, receives: bool) -> RedisResult<()> {
        if receives {
            let stream = streams.keys[0].clone();
            let created = streams.ask::<()>(cmd("XGROUP").arg(("CREATE", stream, GROUP, 0, "MKSTREAM"))).await;
            // Without free memory, Redis refuses it also if the group exists.
            created.or_else(|error| if matches!(error.code(), Some("BUSYGROUP" | "OOM")) { Ok(()) } else { Err(error) })?;
        }
        // Not every user may ask for it.
        let info = streams.ask::<String>(&cmd("INFO")).await.unwrap_or_default();
        let risks = [
            ("aof_enabled:0", "`appendonly no`, and loses confirmed messages when it restarts"),
            ("maxmemory_policy:allkeys", "a `maxmemory-policy` by which it may evict the whole queue"),
        ];
        let found: Vec<_> = risks.into_iter().filter(|(line, _)| info.contains(line)).map(|(_, risk)| risk).collect();
        if !found.is_empty() {
            self.queue.report(format!("Redis has {}", found.join("; it has ")));
        }
        Ok(())
    }

    /// How many messages and dead letters there are.
    pub(crate) async fn length(&self) -> Result<u64, String> {
        let mut streams = self.streams()?;
        let mut length = 0;
        for key in streams.keys.clone() {
            length += streams.ask::<u64>(cmd("XLEN").arg(&key)).await.map_err(|error| error.to_string())?;
        }
        Ok(length)
    }

    /// Letters that die meanwhile stay.
    pub(crate) async fn order_dead_letters(&self, order: DeadLetterOrder) -> Result<Value, String> {
        let mut streams = self.streams()?;
        let visiting = async {
            let dead = streams.keys[1].clone();
            let total: usize = streams.ask(cmd("XLEN").arg(&dead)).await?;
            let most = if order == DeadLetterOrder::List { total.min(LISTED_MAX) } else { total };
            let (mut from, mut listed, mut taken) = ("-".to_string(), Vec::new(), 0);
            for visited in (0..most).step_by(READ_MAX) {
                let count = READ_MAX.min(most - visited);
                let entries: Vec<Option<StreamEntry>> = streams.ask(cmd("XRANGE").arg((&dead, &from, "+", "COUNT", count))).await?;
                let mut chosen = Vec::new();
                for (entry, fields) in entries.into_iter().flatten() {
                    let mut fields = fields.unwrap_or_default();
                    let texts: Vec<_> = fields.drain(..fields.len().min(4)).map(|it| String::from_utf8_lossy(&it).into_owned()).collect();
                    let (failure, letter) = (texts.get(1).cloned(), message_of(texts.get(3).unwrap_or(&entry), fields));
                    from = format!("({entry}");
                    match order {
                        DeadLetterOrder::Take { id, .. } => chosen.extend(id.is_none_or(|id| id == letter.message_id()).then_some(entry)),
                        DeadLetterOrder::List => {
                            listed.push(describe_dead(&letter.into_dead_letter(failure.unwrap_or_default(), self.world.wall_time())));
                        }
                    }
                }
                if let DeadLetterOrder::Take { replays, .. } = order {
                    taken += SCRIPTS[2].key(&streams.keys).arg(replays).arg(chosen).invoke_async::<u64>(&mut streams.link).await?;
                }
            }
            RedisResult::Ok(if order == DeadLetterOrder::List {
                json!({ "count": total, "dead": listed })
            } else {
                json!({ "count": taken })
            })
        };
        visiting.await.map_err(|error| format!("redis: {error}"))
    }
}

impl Streams {
    async fn ask<T: FromRedisValue>(&mut self, command: &Cmd) -> RedisResult<T> {
        command.query_async(&mut self.link).await
    }
}

/// The id of an entry begins with the time at which it was added.
fn message_of(entry: &str, fields: Vec<Vec<u8>>) -> BrokerMessage {
    let (mut fields, mut properties) = (fields.into_iter(), BTreeMap::new());
    while let Some((name, value)) = fields.next().zip(fields.next()) {
        properties.insert(String::from_utf8_lossy(&name).into_owned(), Bytes::from(value));
    }
    let mut text = |name| properties.remove(name).map(|value| String::from_utf8_lossy(&value).into_owned());
    let (id, group, content_type) = (text("id").unwrap_or_else(|| entry.into()), text("group"), text("content-type"));
    let created = entry.split('-').next().and_then(|millis| UNIX_EPOCH.checked_add(Duration::from_millis(millis.parse().ok()?)));
    BrokerMessage { id, group, content_type, created, body: properties.remove("body").unwrap_or_default(), properties }
}
