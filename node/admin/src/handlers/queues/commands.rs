//! Runs an operator's queue command on all members. The part of a command that concerns a broker
//! runs on only one member.

use crate::{
    exchange::{
        error::AdminError,
        reply::{AdminResult, Reply},
        request::AdminRequest,
    },
    node::Node,
};
use amqp::AmqpClient;
use api::{
    SilentMember,
    queues::{
        AbsentNode, ChosenMessages, DeadLetter, MemberQueueResult, MoveTarget, QueueOrderReport,
        QueueOrderResult,
    },
};
use cluster::lock;
use config::{AdminRole, GatewayConfig, QueueConfig, QueueStore, ValueTemplatePart};
use membership::member_api::QueueCommands as _;
use outbound::redis::RedisQueue;
use queues::{DeadLetterCommand, JobCount, Queue, QueueAction, QueueCommand};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

/// The most times that members are polled for the end of an operator's command on a message queue,
/// each time for a second.
const ROUNDS_MAX: usize = 12 * 3_600;

/// A member's result of a command on a queue, or why that is not known. `None` if the member has no
/// such queue.
type CommandAnswer = Result<Option<QueueOrderResult>, String>;

fn invalid(detail: impl ToString) -> AdminError {
    AdminError::InvalidBody {
        detail: detail.to_string(),
    }
}

impl AdminRequest<'_> {
    pub(crate) fn command_queue(
        self,
        queue: &str,
        action: QueueAction,
    ) -> AdminResult<QueueOrderReport> {
        self.query.expect_empty()?;
        let is_own = |gateway: Arc<GatewayConfig>| {
            gateway
                .queues
                .iter()
                .any(|it| *it.config.name == *queue && self.operator.may_operate(&it.config.place))
        };

        if action == QueueAction::Replay
            && !self.operator.has(AdminRole::Operator)
            && !is_own(self.gateway())
        {
            return Err(self.operator.lacks_operator_role());
        }

        let mut command = QueueCommand::new(queue, action);
        if matches!(
            command.action,
            QueueAction::Replay | QueueAction::Discard | QueueAction::Remove
        ) {
            let chosen: ChosenMessages = self.body()?;
            let is_id =
                |id: &String| id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
            if chosen.all == chosen.id.is_some() || !chosen.id.iter().all(is_id) {
                return Err(invalid(
                    "specify either a message `id` (32 hexadecimal digits) or `all`",
                ));
            }

            command.id = chosen.id;
        }

        let may_see_claims = self.operator.has(AdminRole::Operator) || is_own(self.gateway());
        let hides_paths = !may_see_claims && has_claims_in_paths(queue, &self.gateway());
        Ok(Reply::after(async move |context| {
            let mut done = order_all(&context.node, command).await?;
            if hides_paths {
                let of_nodes = done.nodes.iter_mut().flat_map(|it| &mut it.result.dead);
                for letter in of_nodes.flatten() {
                    letter.path = "[redacted]".into();
                }
            }
            Ok(Reply::json(&done))
        }))
    }

    pub(crate) fn move_queue(self, queue: &str) -> AdminResult<QueueOrderReport> {
        let MoveTarget { to } = self.body()?;
        if !self
            .gateway()
            .queues
            .iter()
            .any(|queue| *queue.config.name == *to)
        {
            return Err(AdminError::NoQueue { name: to });
        }

        self.command_queue(queue, QueueAction::Move(to))
    }

    pub(crate) fn forget_queue(self, queue: &str) -> AdminResult<QueueOrderReport> {
        let AbsentNode { node } = self.body()?;
        self.command_queue(queue, QueueAction::Forget(node))
    }
}

/// Runs an operator's command on a message queue at all members. Only some members may have files
/// of the queue, and they may have them even while the queue is stored in a broker.
pub(crate) async fn order_all(
    node: &Arc<Node>,
    mut command: QueueCommand,
) -> Result<QueueOrderReport, AdminError> {
    if let QueueAction::Forget(name) = &command.action {
        return forget(node, name, &command.queue).await;
    }

    let snapshot = node.snapshot.load_full();
    let own_name = snapshot.gateway.node.name.clone();
    let in_broker = snapshot
        .queue(&command.queue)
        .map(|live| live.config.clone())
        .filter(|config| config.store.is_broker());
    let shared = command_broker(node, in_broker.clone(), &command).await;
    command.job = Some(node.world.random_u64());

    let is_for_broker = in_broker.is_some() && shared.is_some();
    let mut nodes = Vec::from_iter(shared.map(|result| MemberQueueResult {
        name: own_name.clone(),
        result,
    }));

    let mut silent = Vec::new();
    for (name, answer) in command_members(node, own_name, &command).await {
        match answer {
            Ok(Some(result)) if !is_for_broker || result.count > Some(0) => {
                nodes.push(MemberQueueResult { name, result })
            }
            Err(why) if !is_for_broker => silent.push(SilentMember {
                name: name.to_string(),
                why: why.into(),
            }),
            Ok(_) | Err(_) => {}
        }
    }

    if nodes.is_empty() && silent.is_empty() {
        return Err(AdminError::NoQueue {
            name: command.queue,
        });
    }

    Ok(QueueOrderReport { nodes, silent })
}

/// Sends an operator's command on a message queue to all members, and polls those that are still
/// working on it. This node's answer comes first.
async fn command_members(
    node: &Node,
    own_name: Arc<str>,
    command: &QueueCommand,
) -> Vec<(Arc<str>, CommandAnswer)> {
    let of_others = async {
        let Some(cluster) = &node.cluster_node else {
            return BTreeMap::new();
        };
        let mut answers = [
            cluster.command_queue(command).await,
            cluster.gone_members(node.world.now()),
        ]
        .concat();

        let mut pages = BTreeMap::new();
        for _ in 0..ROUNDS_MAX {
            let mut asking = Vec::new();
            for answer in answers {
                let page = answer.reply.map_err(String::from).and_then(read_answer);
                if matches!(&page, Ok(Some(result)) if result.running) {
                    asking.push(cluster.command_queue_at(answer.member.clone(), command));
                }
                pages.insert(answer.member, page);
            }

            answers = futures_util::future::join_all(asking).await;
            if answers.is_empty() {
                break;
            }
        }

        pages
    };

    let (own, others) = tokio::join!(
        biased; node.requests.clone().carry_out(QueueCommand { job: None, ..command.clone() }),
        of_others
    );

    [(own_name, read_answer(own))]
        .into_iter()
        .chain(others)
        .collect()
}

fn read_answer(page: Value) -> CommandAnswer {
    serde_json::from_value(page).map_err(|error| error.to_string())
}

/// Carries out an operator's queue command at the message broker. All nodes share the broker, so
/// only one does it. `None` if no broker is concerned.
async fn command_broker(
    node: &Arc<Node>,
    config: Option<Arc<QueueConfig>>,
    command: &QueueCommand,
) -> Option<QueueOrderResult> {
    let queue = node.requests.queues.get(&command.queue)?;
    let node = node.clone();
    let own = queue.clone();
    let is_left_in_redis = queue.status().left_in_redis.is_some();
    let is_in_redis = is_left_in_redis
        || config
            .as_ref()
            .is_some_and(|config| matches!(config.store, QueueStore::Redis { .. }));

    match command.action.clone() {
        QueueAction::Move(to) if is_left_in_redis => Some(
            queue
                .jobs
                .run(None, |count| async move {
                    node.requests
                        .move_stream(&own, &to, &count)
                        .await
                        .map_err(|error| error.to_string())
                })
                .await,
        ),
        QueueAction::Move(to) if config.is_some() && to != command.queue => {
            Some(QueueOrderResult::failed(
                "cannot move messages that are stored in a broker; to move a Redis queue's \
                 messages, remove the queue from the configuration first and retry",
            ))
        }
        QueueAction::Remove if is_in_redis => {
            let id = command.message_id();
            Some(
                queue
                    .jobs
                    .run(None, |count| async move {
                        stream(&node, &own).remove_waiting(id, &count).await
                    })
                    .await,
            )
        }
        QueueAction::Remove => config.map(|_| {
            QueueOrderResult::failed(
                "cannot remove waiting messages stored in this queue's broker; use the broker's \
                 own tools",
            )
        }),
        _ => {
            let is_in_files = config
                .as_ref()
                .is_none_or(|config| queue.keeps_dead_letters_of(config));
            if !is_in_redis && is_in_files {
                return None;
            }

            let command = command.for_dead_letters()?;
            let listed = Arc::new(Mutex::new(Vec::new()));
            let found = listed.clone();
            let visit = |count| async move {
                let config = if is_in_redis { None } else { config };
                let letters = visit_dead_letters(&node, &own, config, command, &count).await?;
                *lock(&found) = letters;
                Ok(())
            };

            let mut result = queue.jobs.run(None, visit).await;
            if command == DeadLetterCommand::List {
                result.dead = Some(std::mem::take(&mut *lock(&listed)));
            }

            Some(result)
        }
    }
}

/// Whether a route writes claims or fields of certificates into the paths of a queue's messages.
/// Viewers see those nowhere else.
fn has_claims_in_paths(queue: &str, gateway: &GatewayConfig) -> bool {
    let routes = gateway.routes.iter();
    routes
        .flat_map(|route| std::iter::once(route).chain(route.inner_routes()))
        .filter(|route| {
            route
                .enqueue
                .as_ref()
                .is_some_and(|it| *it.queue.name == *queue)
        })
        .flat_map(|route| route.request.identity_in_path())
        .any(|value| {
            matches!(
                value,
                ValueTemplatePart::Claim(_) | ValueTemplatePart::Certificate(_)
            )
        })
}

fn stream<'a>(node: &'a Node, queue: &'a Queue) -> RedisQueue<'a> {
    RedisQueue {
        store: &node.outbound.redis_queues,
        queue,
        world: &*node.world,
    }
}

/// Applies an operator's command to the dead letters in a queue's broker, which is Redis unless
/// there is a `config`.
async fn visit_dead_letters(
    node: &Node,
    queue: &Arc<Queue>,
    config: Option<Arc<QueueConfig>>,
    command: DeadLetterCommand,
    count: &JobCount,
) -> Result<Vec<DeadLetter>, String> {
    let name = node.snapshot.load().gateway.node.name.clone();
    match config
        .as_ref()
        .and_then(|config| AmqpClient::new(&node.outbound, queue, config, &name))
    {
        Some(client) => client.command_dead_letters(command, count).await,
        None => {
            stream(node, queue)
                .command_dead_letters(command, count)
                .await
        }
    }
}

/// Removes a queue from the recorded backlog of an absent node. If that node comes back, it reports
/// its backlog again.
async fn forget(node: &Node, name: &str, queue: &str) -> Result<QueueOrderReport, AdminError> {
    let cluster = node.cluster_node.as_ref().ok_or(AdminError::NoCluster)?;
    let mut backlog = node.records.backlog_of(name);
    let (waiting, dead) = backlog.queues.remove(queue).ok_or_else(|| {
        invalid(format!(
            "node `{name}` has no known backlog in queue `{queue}`"
        ))
    })?;

    let result = match cluster.publish_backlog(&node.records, backlog).await {
        Ok(()) => QueueOrderResult {
            count: Some(waiting + dead),
            ..QueueOrderResult::default()
        },
        Err(why) => QueueOrderResult::failed(why),
    };

    Ok(QueueOrderReport {
        nodes: vec![MemberQueueResult {
            name: name.into(),
            result,
        }],
        silent: Vec::new(),
    })
}
