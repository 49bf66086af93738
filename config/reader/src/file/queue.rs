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
use config::{KeyPart, QueueKind, Rate, Secret, source_text::Spanned};
use std::{sync::Arc, time::Duration};

section! {
    /// Requests that are stored now and delivered later.
    QueueTable {
        /// Where the queue stores messages. `disk`: in files in the `state_dir` of the node that
        /// accepts the request. `amqp`: in an AMQP 1.0 broker, such as RabbitMQ 4. `servicebus`: in
        /// Azure Service Bus. `redis`: in a stream on the server in `[redis]`.
        r#type: QueueKind = "disk",
        /// The service to which the queue's messages are delivered, and the rate of delivery.
        /// Required for a disk queue. If unset, another program must consume the messages from the
        /// broker.
        deliver: DeliverTable,
        /// How long a caller waits for the disk or the broker to confirm that its request is
        /// stored.
        wait: Duration = "5s",
        /// For `disk`: maximum size of the queue's files on each node, including dead letters. When
        /// the queue is full, callers get 503.
        size: BoundedSize<MIB, { 1 << 40 }> = "1GiB",
        /// For `redis`: maximum number of messages, including dead letters. When the queue is full,
        /// callers get 503.
        length: BoundedInt<1, 1_000_000_000> = 1000000,
        /// For `amqp` and `servicebus`: URL of the queue on the broker, such as
        /// `amqps://rabbit.internal/queues/orders` or
        /// `amqps://NAMESPACE.servicebus.windows.net/orders`.
        url: SharedStr as BrokerUrl,
        /// For `amqp` and `servicebus`: CA certificates and client certificate for `amqps`
        /// connections.
        tls: ServiceTlsTable,
        /// For `amqp`: user name at the broker. Default: anonymous login.
        user: ExternalText,
        /// For `amqp`: password of `user`.
        password: Secret,
        /// For `amqp`: the RabbitMQ virtual host. Default: the broker's default virtual host.
        virtual_host: SharedStr,
        /// For `amqp`: whether the broker keeps the messages that shoal rejects, as RabbitMQ does
        /// only with a dead-letter exchange. If false, each node keeps its dead letters in
        /// `state_dir`.
        broker_keeps_dead_letters: bool = false,
        /// For `servicebus`: the identity that authenticates, with tokens for
        /// `https://servicebus.azure.net`. Use it together with `url`.
        credentials: CredentialsTable,
        /// For `servicebus`: the connection string, instead of `url` and `credentials`.
        connection_string: Secret,
        /// For `servicebus`: name of the queue or topic, if the connection string has no
        /// `EntityPath`. Default: the `NAME` of this `[queue.NAME]`.
        entity: SharedStr,
        /// Secrets that sign the messages in a broker, so that other producers cannot impersonate a
        /// caller. The first secret signs, and all are accepted. Default: one of the cluster's
        /// keys, or without a cluster a key in `state_dir`.
        secret: OneOrMany<Secret> = [],
    }
}

section! {
    /// The delivery of a queue's messages.
    DeliverTable {
        /// Name of the service to which the queue's messages are delivered.
        service: SharedStr = required,
        /// Maximum number of concurrent deliveries in the whole cluster.
        at_once: BoundedInt<1, 1_000> = 10,
        /// Maximum rate of delivery attempts in the whole cluster, such as `"100/s"`. Default:
        /// unlimited.
        rate: Rate,
        /// Number of failed delivery attempts after which a message becomes a dead letter. Attempts
        /// during an outage of the service do not count.
        attempts: BoundedInt<1, 100> = 10,
        /// Response statuses after which a delivery is retried; other errors make the message a
        /// dead letter immediately. 429 and 503 count as an outage unless they are listed. Default:
        /// 408, 409, 425 and all other 5xx.
        statuses: SpannedList<BoundedInt<400, 599>>,
        /// Minimum delay between two delivery attempts of a message. The actual delay is random;
        /// its upper limit doubles with each attempt, up to one hour.
        backoff: Duration = "10s",
        /// Age at which an undelivered message becomes a dead letter.
        expires: Duration = "7d",
        /// Request path used to deliver messages that other programs have put into the broker
        /// without a path.
        path: SharedStr = "/",
    }
}

section! {
    /// What a route stores in a queue.
    EnqueueTable {
        /// Name of the `[queue.NAME]` in which requests are stored.
        queue: SharedStr = required,
        /// Key that groups messages for ordered delivery, such as `path:customer`. Each node
        /// delivers messages with the same value in order, one at a time.
        group: KeyPart,
        /// Deduplication key, such as `header:x-github-delivery`, or a JSON field such as
        /// `body:event.id`. A node stores requests with the same value only once, even from
        /// anonymous callers. Default: the `Idempotency-Key` header of authenticated callers.
        id: MessageIdSource,
        /// Response status once the request is stored. Use `200`, which has no body, for senders
        /// that accept no other status.
        status: BoundedInt<200, 202> = 202,
        /// Additional request headers to store and deliver with the message, such as a webhook's
        /// signature.
        headers: OneOrMany<SharedStr> = [],
        /// Headers that may differ between a request and its retry, such as a signature with a
        /// time. Other passed headers, except those of tracing and proxies, make the retry a new
        /// message.
        ignore_headers: OneOrMany<SharedStr> = [],
    }
}

#[derive(Clone, Debug)]
pub(crate) enum MessageIdSource {
    Key(KeyPart),
    /// The path of the JSON body field that holds a message's deduplication key, written after
    /// `body:`.
    Body(Arc<str>),
}

impl ConfigValue for MessageIdSource {
    fn schema() -> ValueSchema {
        let pattern =
            Some("^(client_ip|client|api_key|host|route|(header|cookie|path|claim|body):.+)$");
        ValueSchema::Text(TextSchema {
            what: "a key",
            example: "header:x-github-delivery",
            pattern,
        })
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match r.text(node, &Self::schema())?.strip_prefix("body:") {
            Some(path) => Some(Self::Body(path.into())),
            None => KeyPart::read(node, r).map(Self::Key),
        }
    }
}

/// The value of a route's `enqueue` key: the name of a queue, or a table of settings.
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
            return Some(Self {
                queue: Spanned {
                    value: SharedStr::read(node, r)?,
                    at: node.at,
                },
                table: None,
            });
        }

        let table = EnqueueTable::read(node, r).filter(|table| table.meta.is_valid())?;
        Some(Self {
            queue: table.queue.clone()?,
            table: Some(Box::new(table)),
        })
    }
}
