//! The table `[queue.NAME]`, and `enqueue` of a route.

use super::{
    MIB,
    credentials::CredentialsTable,
    quantity::{BoundedInt, BoundedSize},
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    reference::ExternalText,
    section::section,
    service::ServiceTlsTable,
    value::{OneOrMany, SpannedList},
    value_schema::{TextSchema, ValueSchema},
};
use crate::{KeyPart, QueueKind, Rate, Secret, source_text::Spanned};
use std::{sync::Arc, time::Duration};

section! {
    /// Requests that are stored now and delivered later.
    QueueTable {
        /// `disk`: in files below the `state_dir` of the node that takes the request. `amqp`: in a broker for AMQP 1.0, such as RabbitMQ 4.
        /// `servicebus`: in Azure Service Bus. `redis`: in a stream of the server in `[redis]`.
        r#type: QueueKind = "disk",
        /// Where its messages go, and how fast. A queue on disk needs it. Without it, another program reads from the broker.
        deliver: DeliverTable,
        /// How long a caller waits for the disk or the broker to confirm its request.
        wait: Duration = "5s",
        /// `disk`: the most that its files take on each node, with the dead letters. Beyond it, callers get 503.
        size: BoundedSize<MIB, { 1 << 40 }> = "1GiB",
        /// `redis`: the most messages, with the dead letters. Beyond it, callers get 503.
        length: BoundedInt<1, 1_000_000_000> = 1000000,
        /// `amqp`, `servicebus`: the broker and the address there, such as `amqps://rabbit.internal/queues/orders` or
        /// `amqps://NAMESPACE.servicebus.windows.net/orders`.
        url: SharedStr,
        /// `amqp`, `servicebus`: authorities and a client certificate for `amqps`.
        tls: ServiceTlsTable,
        /// `amqp`: user name. Default: sign in anonymously.
        user: ExternalText,
        /// `amqp`: its password.
        password: Secret,
        /// `amqp`: the virtual host of RabbitMQ. Default: the broker's.
        virtual_host: SharedStr,
        /// `servicebus`: the identity that signs in, with tokens for `https://servicebus.azure.net`. It goes with `url`.
        credentials: CredentialsTable,
        /// `servicebus`: in place of `url` and `credentials`.
        connection_string: Secret,
        /// `servicebus`: the queue or topic, if the connection string has no `EntityPath`. Default: the name of this table.
        entity: SharedStr,
        /// Signs the messages in a broker, so that no other writer can name a caller. The first signs, and all are accepted. Default: a
        /// key of the cluster.
        secret: OneOrMany<Secret> = [],
    }
}

section! {
    /// The delivery of a queue's messages.
    DeliverTable {
        /// Service that gets them.
        service: SharedStr = required,
        /// Messages in flight at once, in the whole cluster.
        at_once: BoundedInt<1, 1_000> = 10,
        /// The most attempts in the whole cluster, such as `"100/s"`. Default: no limit.
        rate: Rate,
        /// How often a message may fail before it is a dead letter. An outage of the service uses up none.
        attempts: BoundedInt<1, 100> = 10,
        /// The statuses after which it is tried again; others make it a dead letter at once. 429 and 503 count as an outage unless they are
        /// listed. Default: 408, 409, 425 and all other 5xx.
        statuses: SpannedList<BoundedInt<400, 599>>,
        /// The least time between two attempts. The most doubles with each, up to an hour.
        backoff: Duration = "10s",
        /// The age at which a message is a dead letter.
        expires: Duration = "7d",
        /// Where messages are posted that other programs have put into the broker without a path.
        path: SharedStr = "/",
    }
}

section! {
    /// What a route stores in a queue.
    EnqueueTable {
        /// Name of a `[queue.NAME]`.
        queue: SharedStr = required,
        /// Key such as `path:customer`. Each node delivers the messages with one value in their order, one at a time.
        group: KeyPart,
        /// Key such as `header:x-github-delivery`, or a field of JSON as in `body:event.id`. A node stores a request with the same value
        /// once, also from callers that are not known. Default: the `Idempotency-Key` of known callers.
        id: MessageIdSource,
        /// `200`, without a body, for senders that take nothing else.
        status: BoundedInt<200, 202> = 202,
        /// Further headers that are stored and delivered, such as a webhook's signature.
        headers: OneOrMany<SharedStr> = [],
    }
}

#[derive(Clone, Debug)]
pub(crate) enum MessageIdSource {
    Key(KeyPart),
    /// What follows `body:`.
    Body(Arc<str>),
}

impl ConfigValue for MessageIdSource {
    fn schema() -> ValueSchema {
        let pattern = Some("^(client_ip|client|api_key|host|route|(header|cookie|path|claim|body):.+)$");
        ValueSchema::Text(TextSchema { what: "a key", example: "header:x-github-delivery", pattern })
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match r.text(node, &Self::schema())?.strip_prefix("body:") {
            Some(path) => Some(Self::Body(path.into())),
            None => KeyPart::read(node, r).map(Self::Key),
        }
    }
}

/// The name of a queue, or a table.
#[derive(Clone, Debug)]
pub(crate) struct EnqueueChoice {
    pub(crate) queue: Spanned<Arc<str>>,
    pub(crate) table: Option<Box<EnqueueTable>>,
}

impl ConfigValue for EnqueueChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![SharedStr::schema(), EnqueueTable::schema()])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        if !node.value.is_table() {
            return Some(Self { queue: Spanned { value: SharedStr::read(node, r)?, at: node.at }, table: None });
        }
        let table = EnqueueTable::read(node, r).filter(|table| table.meta.is_valid())?;
        Some(Self { queue: table.queue.clone()?, table: Some(Box::new(table)) })
    }
}
