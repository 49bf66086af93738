//! Pages and metrics for queues: what waits on each node, and orders to all of them.

use super::{AdminError, AdminReply, AdminRequest, AdminResult, members::MembersQuestion, pages::json_response_of};
use crate::{
    membership::member_pages::MemberAnswer,
    node::Node,
    outbound::{amqp::AmqpClient, redis::RedisQueue},
    queues::{DeadLetterOrder, QueueAction, QueueOrder, QueueStatus},
    telemetry::metrics::{QUEUE_AVAILABLE, QUEUE_DEAD, QUEUE_OLDEST, QUEUE_SIZE, QUEUE_USED, QUEUE_WAITING},
};
use config::{AdminRole, GatewayConfig, QueueConfig, QueueStore};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{sync::Arc, time::SystemTime};

const UNAVAILABLE: &str = "unavailable";

/// One queue on one node.
#[derive(Serialize, Deserialize, Default, Clone)]
#[serde(default)]
pub(crate) struct QueueReport {
    pub(crate) queue: String,
    pub(crate) node: String,
    /// `delivering`, `storing` without `deliver`, `paused`, `held`, `unconfigured` or `unavailable`.
    pub(crate) state: String,
    /// Whether it is in a broker. Its counts are then those of all nodes, and `None` if the broker does not tell.
    pub(crate) is_in_broker: bool,
    /// With those in flight.
    pub(crate) waiting: Option<u64>,
    pub(crate) in_flight: u64,
    pub(crate) dead: Option<u64>,
    pub(crate) oldest_ms: Option<u64>,
    pub(crate) used: Option<u64>,
    pub(crate) size: Option<u64>,
    pub(crate) last_error: Option<String>,
    pub(crate) last_error_ago_ms: Option<u64>,
}

/// Which dead letters an order means.
#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
struct DeadLetters {
    id: Option<String>,
    all: bool,
}

impl AdminRequest<'_> {
    pub(super) fn queues(self) -> AdminResult {
        self.query.expect_empty()?;
        Ok(json_response_of(&self.backend.queues()).into())
    }

    pub(super) fn cluster_queues(self) -> AdminResult {
        self.query.expect_empty()?;
        Ok(AdminReply::AskAllMembers(MembersQuestion { path: "/v1/queues".into(), query: String::new(), merge: Box::new(merge) }))
    }

    pub(super) fn order_queue(self, queue: &str, action: QueueAction) -> AdminResult {
        self.query.expect_empty()?;
        let is_own = |gateway: Arc<GatewayConfig>| {
            gateway.queues.iter().any(|it| *it.config.name == *queue && self.operator.may_operate(&it.config.place))
        };
        if action == QueueAction::Replay && !self.operator.has(AdminRole::Operator) && !self.backend.gateway().is_some_and(is_own) {
            return Err(self.operator.lacks_operator_role());
        }
        let mut order = QueueOrder { queue: queue.into(), action, id: None };
        if matches!(order.action, QueueAction::Replay | QueueAction::Discard) {
            let invalid = |detail: String| AdminError::InvalidBody { detail };
            let letters: DeadLetters = serde_json::from_value(self.json()?).map_err(|error| invalid(error.to_string()))?;
            let is_id = |id: &String| id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
            if letters.all == letters.id.is_some() || !letters.id.iter().all(is_id) {
                return Err(invalid("give the `id` of a message, which has 32 hexadecimal digits, or say `all`".into()));
            }
            order.id = letters.id;
        }
        Ok(AdminReply::QueueOrder(order))
    }
}

/// Has all members carry out the order. A queue may have files on some of them only.
pub(super) async fn order_all(node: &Node, order: QueueOrder) -> Result<Value, AdminError> {
    let snapshot = node.snapshot.load_full();
    let own_name = snapshot.gateway.node.name.clone();
    let in_broker = snapshot.queue(&order.queue).map(|live| live.config.clone()).filter(|config| config.store.is_broker());
    let pages = match in_broker.zip(order.for_dead_letters()) {
        Some((config, order)) => {
            let done = order_broker(node, config, order).await;
            vec![(own_name, Ok(done.unwrap_or_else(|why| json!({ "error": why }))))]
        }
        None => {
            let of_others = async {
                let Some(cluster) = &node.cluster_node else { return Vec::new() };
                [cluster.order_queue(&order).await, cluster.gone_members(node.world.now())].concat()
            };
            let (own, others) = tokio::join!(biased; node.requests.queues.carry_out(order.clone()), of_others);
            [(own_name, Ok(own))].into_iter().chain(others.into_iter().map(|answer| (answer.member, answer.page))).collect()
        }
    };
    let (mut nodes, mut silent) = (Vec::new(), Vec::new());
    for (name, page) in pages {
        match page {
            Ok(Value::Object(mut page)) => {
                page.insert("name".into(), json!(name));
                nodes.push(page);
            }
            Ok(_) => {}
            Err(why) => silent.push(json!({ "name": name, "why": why })),
        }
    }
    if nodes.is_empty() && silent.is_empty() {
        return Err(AdminError::NoQueue { name: order.queue });
    }
    Ok(json!({ "nodes": nodes, "silent": silent }))
}

/// All nodes have the same broker, so one does it. A task of its own goes on when the operator has stopped waiting.
async fn order_broker(node: &Node, config: Arc<QueueConfig>, order: DeadLetterOrder) -> Result<Value, String> {
    let (outbound, queue) = (node.outbound.clone(), node.requests.queues.get_or_add(&config.name));
    let name = node.snapshot.load().gateway.node.name.clone();
    let done = tokio::spawn(async move {
        match AmqpClient::new(&outbound, &queue, &config, &name) {
            Some(client) => client.order_dead_letters(order).await,
            None => RedisQueue { store: &outbound.redis_queues, queue: &queue, world: &*outbound.world }.order_dead_letters(order).await,
        }
    });
    done.await.unwrap_or_else(|error| Err(error.to_string()))
}

/// The queues of the configuration, and others that still have messages.
pub(super) fn reports(node: &Node) -> Vec<QueueReport> {
    let (snapshot, wall) = (node.snapshot.load(), node.world.wall_time());
    let ago = |time: SystemTime| wall.duration_since(time).unwrap_or_default().as_millis() as u64;
    let mut reports = Vec::new();
    for queue in node.requests.queues.all() {
        let config = snapshot.queue(&queue.name).map(|live| &live.config);
        let is_foreign = config.is_some_and(|config| {
            let status = queue.status();
            !config.store.is_broker() && status.owner.is_some() && status.claimant(config).is_some() && status.waiting + status.dead > 0
        });
        let QueueStatus { is_open, waiting, dead, used, is_paused, delivery, broker, last_error, .. } = queue.status().clone();
        if config.is_none() && (!queue.has_files() || is_open && waiting + dead == 0) {
            continue;
        }
        let states = [
            (broker.map_or(!is_open || is_foreign, |broker| broker.cannot_send || broker.cannot_receive), UNAVAILABLE),
            (config.is_none(), "unconfigured"),
            (config.is_some_and(|config| config.deliver.is_none()), "storing"),
            (is_paused, "paused"),
            (delivery.is_held, "held"),
        ];
        let counts = broker.map_or(is_open.then_some((waiting, dead)), |broker| broker.counts);
        reports.push(QueueReport {
            queue: queue.name.to_string(),
            node: snapshot.gateway.node.name.to_string(),
            state: states.iter().find(|(holds, _)| *holds).map_or("delivering", |(_, word)| word).to_string(),
            is_in_broker: broker.is_some(),
            waiting: counts.map(|(waiting, _)| waiting),
            in_flight: delivery.in_flight as u64,
            dead: counts.map(|(_, dead)| dead),
            oldest_ms: delivery.oldest.map(ago),
            used: (is_open && broker.is_none()).then_some(used),
            size: config.and_then(|config| if let QueueStore::Disk { size } = config.store { Some(size.0) } else { None }),
            last_error_ago_ms: last_error.as_ref().map(|(time, _)| ago(*time)),
            last_error: last_error.map(|(_, text)| text),
        });
    }
    reports
}

pub(super) fn update_metrics(node: &Node) {
    let (reports, metrics) = (reports(node), &node.telemetry.metrics);
    type Reading = fn(&QueueReport) -> Option<f64>;
    let families: [(_, Reading); 6] = [
        (&QUEUE_AVAILABLE, |it| Some(u8::from(it.state != UNAVAILABLE).into())),
        (&QUEUE_WAITING, |it| it.waiting.map(|count| count as f64)),
        (&QUEUE_DEAD, |it| it.dead.map(|count| count as f64)),
        (&QUEUE_OLDEST, |it| Some(it.oldest_ms.unwrap_or_default() as f64 / 1e3)),
        (&QUEUE_USED, |it| it.used.map(|bytes| bytes as f64)),
        (&QUEUE_SIZE, |it| it.used.map(|_| it.size.unwrap_or_default() as f64)),
    ];
    for (family, read) in families {
        let values: Vec<_> = reports.iter().filter_map(|report| Some((&*report.queue, read(report)?))).collect();
        metrics.remove_series(family, |labels| values.iter().all(|(queue, _)| **queue != *labels[0]));
        values.into_iter().for_each(|(queue, value)| metrics.gauge(family, &[queue]).set(value));
    }
}

/// The reports of all members, by queue and then by node.
fn merge(answers: Vec<MemberAnswer>) -> Value {
    let (mut reports, mut silent) = (Vec::<QueueReport>::new(), Vec::new());
    for MemberAnswer { member, page, .. } in answers {
        match page.and_then(|mut page| serde_json::from_value::<Vec<_>>(page["items"].take()).map_err(|error| error.to_string())) {
            Ok(own) => reports.extend(own),
            Err(why) => silent.push(json!({ "name": member, "why": why })),
        }
    }
    reports.sort_by(|a, b| (&a.queue, &a.node).cmp(&(&b.queue, &b.node)));
    json!({ "items": reports, "silent": silent })
}
