//! The settings of message queues, and of routes that store requests in a queue.

use super::{header_names, serialize_duration};
use crate::{
    ByteSize, CarriedFiles, EndpointTls, KeyPart, Rate, Route, Secret, ServiceConfig,
    SourceLocation, UpstreamCredentials,
};
use http::{HeaderName, header};
use serde::{Serialize, Serializer};
use std::{sync::Arc, time::Duration};
use strum::{EnumString, IntoStaticStr, VariantNames};

/// A queue, and the internal route by which its messages are delivered. No request of a caller
/// matches that route.
#[derive(Clone, Debug)]
pub struct QueueWithRoute {
    pub config: Arc<QueueConfig>,
    pub route: Arc<Route>,
    /// A placeholder service for the routes that fill a queue without `deliver`. It has no
    /// endpoints, and is not among the gateway's services.
    pub unserved: Option<Arc<ServiceConfig>>,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct QueueConfig {
    pub name: Arc<str>,
    #[serde(flatten)]
    pub store: QueueStore,
    /// How long a caller waits for the disk or the broker to confirm that its request is stored in
    /// the queue.
    #[serde(serialize_with = "serialize_duration")]
    pub wait: Duration,
    /// The queue's signing secrets. The first one signs the messages that are stored in a broker.
    #[serde(skip)]
    pub secrets: Vec<Secret>,
    pub deliver: Option<QueueDelivery>,
    pub place: SourceLocation,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, EnumString, IntoStaticStr, VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum QueueKind {
    Disk,
    Amqp,
    Servicebus,
    Redis,
}

/// Where a queue stores its messages.
#[derive(Clone, PartialEq, Debug, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum QueueStore {
    /// The queue's messages are stored in files on each node's disk, up to `size` per node.
    Disk {
        size: ByteSize,
    },
    Amqp(Box<AmqpQueue>),
    Servicebus(Box<AmqpQueue>),
    Redis {
        length: u64,
    },
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct AmqpQueue {
    pub host: Arc<str>,
    pub port: u16,
    /// The TLS settings for the broker. `None` without TLS.
    pub tls: Option<EndpointTls>,
    /// The name of the queue at the broker.
    pub address: Arc<str>,
    pub virtual_host: Option<Arc<str>>,
    pub sign_in: AmqpSignIn,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub broker_keeps_dead_letters: bool,
    /// The files that the broker settings name and that are bundled in a cluster-stored
    /// configuration document. They are read for each connection.
    #[serde(skip)]
    pub carried: CarriedFiles,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AmqpSignIn {
    Anonymous,
    Password {
        user: Arc<str>,
        password: Secret,
    },
    /// Authentication with a shared access key of Azure Service Bus.
    SharedKey {
        name: Arc<str>,
        key: Secret,
    },
    Token(Box<UpstreamCredentials>),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct QueueDelivery {
    pub service: Arc<str>,
    pub at_once: u64,
    pub rate: Option<Rate>,
    pub attempts: u32,
    /// The response statuses that use up one of a queued message's delivery attempts. `None` means
    /// the default ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub statuses: Option<Vec<u16>>,
    /// The minimum delay before the second delivery attempt.
    #[serde(serialize_with = "serialize_duration")]
    pub backoff: Duration,
    #[serde(serialize_with = "serialize_duration")]
    pub expires: Duration,
    /// The request path for delivering messages that other programs have put into the queue.
    pub path: Arc<str>,
}

/// How a route stores requests in a queue, from its `enqueue` key. Unless the route names a
/// service, it uses that of the queue.
#[derive(Clone, Debug, Serialize)]
pub struct Enqueue {
    #[serde(serialize_with = "queue_name")]
    pub queue: Arc<QueueConfig>,
    pub group: Option<KeyPart>,
    /// The part of a request that is its idempotency key. Without this and `id_in_body`, the
    /// `Idempotency-Key` of known callers is used.
    pub id: Option<KeyPart>,
    /// The dotted path of the JSON field that holds the idempotency key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id_in_body: Option<Arc<str>>,
    /// The HTTP status that the caller gets once its request is stored in the queue.
    pub status: u16,
    #[serde(serialize_with = "header_names")]
    pub headers: Vec<HeaderName>,
    /// The headers in which a duplicate may differ.
    #[serde(skip_serializing_if = "Vec::is_empty", serialize_with = "header_names")]
    pub ignore_headers: Vec<HeaderName>,
    /// Whether only requests with `Prefer: respond-async` are stored in the queue.
    pub is_on_request: bool,
    /// The path prefix at which callers look up the status of their queued requests, if the route
    /// offers that.
    pub status_path: Option<Arc<str>>,
}

impl QueueKind {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl QueueStore {
    pub fn amqp(&self) -> Option<&AmqpQueue> {
        match self {
            Self::Amqp(queue) | Self::Servicebus(queue) => Some(queue),
            Self::Disk { .. } | Self::Redis { .. } => None,
        }
    }

    /// Whether the broker may drop a message that is rejected. AMQP gives no way to ask that.
    pub fn may_drop_dead_letters(&self) -> bool {
        matches!(self, Self::Amqp(queue) if !queue.broker_keeps_dead_letters)
    }

    pub fn is_broker(&self) -> bool {
        !matches!(self, Self::Disk { .. })
    }
}

impl QueueConfig {
    /// Compares everything except the source location.
    pub fn eq_ignoring_place(&self, other: &Self) -> bool {
        *self
            == Self {
                place: self.place.clone(),
                ..other.clone()
            }
    }
}

impl Enqueue {
    /// The name of the capture for the last segment of the path at which a caller looks up the
    /// status of its queued request.
    pub const TICKET: &str = "ticket";

    /// Whether a header carries a credential and is therefore never stored with a queued request,
    /// whichever authentication providers the route has.
    pub fn is_credential(name: &HeaderName) -> bool {
        [
            header::AUTHORIZATION,
            header::PROXY_AUTHORIZATION,
            header::COOKIE,
        ]
        .contains(name)
    }
}

fn queue_name<S: Serializer>(queue: &Arc<QueueConfig>, s: S) -> Result<S::Ok, S::Error> {
    s.serialize_str(&queue.name)
}
