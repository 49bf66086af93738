//! Remembers the nodes of a Redis Cluster, and asks them for the owner of shoal's keys while the
//! known one does not reply.

use super::{
    PROBE_TIMEOUT, RedisDialer, RedisPurpose,
    dialer::{RedisLink, RedisTarget},
    redirect_target, redis_key,
    sign_in::SignIn,
};
use cluster::lock;
use config::RedisServer;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use redis::{RedisResult, Value, from_redis_value_ref};
use std::{collections::BTreeMap, future::pending, sync::Mutex, time::Duration};
use tokio::time::{sleep, timeout};

/// How many nodes are asked at once, and the pause before they are.
const ASKED_AT_ONCE: usize = 3;
const ASK_PAUSE: Duration = Duration::from_millis(300);

pub(super) struct ClusterNodes<'a> {
    sign_in: SignIn<'a>,
    dialer: RedisDialer<'a>,
    known: &'a Mutex<SlotMap>,
}

/// What one node says of its cluster.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct SlotMap {
    /// The primary that has the slot of shoal's keys.
    owner: Option<RedisServer>,
    /// Primaries and replicas by their ids.
    nodes: BTreeMap<String, RedisServer>,
}

impl<'a> ClusterNodes<'a> {
    pub(super) fn new(
        sign_in: SignIn<'a>,
        dialer: RedisDialer<'a>,
        known: &'a Mutex<SlotMap>,
    ) -> Self {
        Self {
            sign_in,
            dialer,
            known,
        }
    }

    /// Learns the nodes from the server in use. Returns `false` if it is in no cluster, or does not
    /// tell.
    pub(super) async fn learn(&self, link: &RedisLink, server: &RedisServer) -> bool {
        let Ok(answer) = timeout(PROBE_TIMEOUT, self.ask(link, server)).await else {
            return true;
        };
        let is_cluster = answer.is_ok();
        if !answer.as_ref().is_err_and(redis::RedisError::is_io_error) {
            *lock(self.known) = answer.unwrap_or_default();
        }
        is_cluster
    }

    /// Waits until a node names another owner than this server. If it `is_in_use`, it is the known
    /// owner, perhaps by another name.
    pub(super) async fn other_owner(&self, silent: &RedisTarget, is_in_use: bool) -> RedisServer {
        loop {
            sleep(ASK_PAUSE).await;
            let known = lock(self.known).clone();
            let is_other = |server: &RedisServer| {
                *server != silent.server && !(is_in_use && known.owner.as_ref() == Some(server))
            };

            let others: Vec<_> = known
                .nodes
                .values()
                .filter(|server| is_other(server))
                .cloned()
                .collect();
            if others.is_empty() {
                return pending().await;
            }

            let first = self.dialer.world.random_u64() as usize % others.len();
            let mut answers = FuturesUnordered::new();
            for at in (first..).take(ASKED_AT_ONCE.min(others.len())) {
                let target = RedisTarget {
                    server: others[at % others.len()].clone(),
                    configured: silent.configured.clone(),
                };
                answers.push(timeout(PROBE_TIMEOUT, self.dial_and_ask(target)));
            }

            while let Some(answer) = answers.next().await {
                // Another cluster may have got the address of a node.
                let map = answer
                    .ok()
                    .flatten()
                    .filter(|map| map.nodes.keys().any(|id| known.nodes.contains_key(id)));
                if let Some(owner) = map.and_then(|map| map.owner).filter(is_other) {
                    return owner;
                }
            }
        }
    }

    async fn dial_and_ask(&self, target: RedisTarget) -> Option<SlotMap> {
        let login = self.sign_in.login().await.ok()?;
        let (link, driver) = self
            .dialer
            .dial(self.sign_in, &target, &login, RedisPurpose::Limits)
            .await
            .ok()?;

        tokio::select! {
            biased;
            answer = self.ask(&link, &target.server) => answer.ok(),
            () = driver => None,
        }
    }

    async fn ask(&self, link: &RedisLink, server: &RedisServer) -> RedisResult<SlotMap> {
        let mut commands = link.commands.clone();
        let slot = redis::cmd("CLUSTER")
            .arg("KEYSLOT")
            .arg(redis_key(self.sign_in.settings, ""))
            .query_async(&mut commands)
            .await?;
        link.allowance.expect_long_reply();

        let ranges: Vec<Vec<Value>> = redis::cmd("CLUSTER")
            .arg("SLOTS")
            .query_async(&mut commands)
            .await?;

        Ok(SlotMap::read(&ranges, slot, server))
    }
}

impl SlotMap {
    /// Reads the reply to `CLUSTER SLOTS`: for each range its first and last slot, its primary, and
    /// its replicas.
    fn read(ranges: &[Vec<Value>], slot: i64, by: &RedisServer) -> Self {
        let node = |value: &Value| {
            let [host, Value::Int(port), id, ..] = value.as_sequence()? else {
                return None;
            };

            // No host stands for that of the node that replies, and `?` for one that is not known.
            let host = Some(
                from_redis_value_ref::<Option<String>>(host)
                    .ok()?
                    .unwrap_or_default(),
            )
            .filter(|host| host != "?")?;
            Some((
                from_redis_value_ref::<String>(id).ok()?,
                redirect_target(&format!("{host}:{port}"), by)?,
            ))
        };

        let mut map = Self::default();
        for range in ranges {
            let [Value::Int(first), Value::Int(last), nodes @ ..] = &range[..] else {
                continue;
            };
            if (*first..=*last).contains(&slot) {
                map.owner = nodes.first().and_then(node).map(|(_, server)| server);
            }
            map.nodes.extend(nodes.iter().filter_map(node));
        }

        map
    }
}
