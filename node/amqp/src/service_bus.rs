//! Azure Service Bus extensions to AMQP: authorisation tokens sent to `$cbs`, message locks that
//! expire unless renewed, and dead-letter reasons.

use crate::{
    AmqpClient,
    connection::{in_time, step},
    failure::AmqpFailure,
    messages::{self, AnyBody},
};
use aws_lc_rs::hmac;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use cluster::World;
use config::{AmqpSignIn, Secret, percent, unix_seconds};
use fe2o3_amqp::{
    link::delivery::DeliveryInfo,
    session::SessionHandle,
    types::{
        definitions::{self, ErrorCondition, Fields},
        messaging::{AmqpValue, ApplicationProperties, Body, Message},
        primitives::{Array, OrderedMap, SimpleValue, Uuid, Value},
    },
};
use fe2o3_amqp_management::{
    client::MgmtClient, error::Error as ManagementError, request::Request, response::Response,
};
use outbound::upstream_credentials::TOKEN_WAIT;
use std::time::{Duration, Instant, SystemTime};
use tokio::time::{sleep, timeout};

/// The lifetime of a Service Bus SAS token, which is derived from a shared key. A new token is sent
/// after a third of this time.
const KEY_TOKEN_LIFE: Duration = Duration::from_secs(3_600);

/// The shortest time between two renewals of Service Bus message locks. A lock lasts between 5
/// seconds and 5 minutes.
const RENEWAL_MIN: Duration = Duration::from_millis(500);
/// The longest time between two renewals of Service Bus message locks.
const RENEWAL_MAX: Duration = Duration::from_secs(20);

/// The status with which the Service Bus management link reports that there are no messages.
/// `LOCK_LOST` reports a lost lock.
const NOTHING_THERE: u16 = 204;
const LOCK_LOST: u16 = 410;
const BUSY: u16 = 503;

pub(super) const DEAD_LETTER_REASON: &str = "DeadLetterReason";
pub(super) const DEAD_LETTER_DESCRIPTION: &str = "DeadLetterErrorDescription";

pub(super) struct Authorization {
    client: MgmtClient,
    /// The last access token that was sent to `$cbs`, the authorisation address of Azure Service
    /// Bus.
    token: Secret,
}

/// Renews the Service Bus locks of all messages that one AMQP link holds.
pub(super) struct Locks {
    /// The management client that renews the locks. `None` after its link has failed.
    client: Option<MgmtClient>,
    /// How long a Service Bus message lock lasts.
    lasts: Duration,
    /// When the oldest Service Bus message lock was taken or last renewed.
    since: Instant,
    pub(super) due: Instant,
}

impl AmqpClient<'_> {
    pub(super) async fn authorize(
        &self,
        session: &mut SessionHandle<()>,
    ) -> Result<Authorization, AmqpFailure> {
        let token = timeout(TOKEN_WAIT, self.next_token(None))
            .await
            .map_err(|_| {
                let why = self.tokens.as_ref().and_then(|tokens| tokens.last_error());
                format!(
                    "cannot obtain an access token: {}",
                    why.as_deref()
                        .unwrap_or("the token endpoint did not respond")
                )
            })?;

        let mut authorization = Authorization {
            client: attach("$cbs", session, self.outbound.world.random_u64()).await?,
            token,
        };
        self.put_token(&mut authorization)
            .await
            .map(|()| authorization)
    }

    /// Sends each new access token to `$cbs`, the authorisation address of Azure Service Bus.
    /// Returns why one was refused.
    pub(super) async fn stay_authorized(&self, authorization: &mut Authorization) -> AmqpFailure {
        loop {
            authorization.token = self.next_token(Some(&authorization.token)).await;
            if let Err(why) = self.put_token(authorization).await {
                return why;
            }
        }
    }

    fn audience(&self) -> String {
        format!("sb://{}/{}", self.settings.host, self.settings.address)
    }

    /// Returns the Service Bus access token that follows `last`, once it is due.
    async fn next_token(&self, last: Option<&Secret>) -> Secret {
        let world = &*self.outbound.world;
        let AmqpSignIn::SharedKey { name, key } = &self.settings.sign_in else {
            return self
                .tokens
                .as_ref()
                .expect("Service Bus has a key or tokens")
                .next_token(last, world)
                .await;
        };

        if last.is_some() {
            sleep(KEY_TOKEN_LIFE / 3).await;
        }

        shared_access_signature(
            &self.audience(),
            name,
            key,
            world.wall_time() + KEY_TOKEN_LIFE,
        )
    }

    async fn put_token(
        &self,
        Authorization { client, token }: &mut Authorization,
    ) -> Result<(), AmqpFailure> {
        let kind = if self.tokens.is_some() {
            "jwt"
        } else {
            "servicebus.windows.net:sastoken"
        };

        let put = step(
            "authenticating",
            client.call(PutToken {
                audience: self.audience(),
                kind,
                token: token.clone(),
            }),
        )
        .await;

        put.map(drop).map_err(|why| {
            if let Some(tokens) = &self.tokens {
                tokens.token_refused(token, self.outbound.world.now());
            }

            AmqpFailure {
                message: why.message.replace(token.reveal(), "the token"),
                ..why
            }
        })
    }

    pub(super) async fn attach_locks(
        &self,
        session: &mut SessionHandle<()>,
    ) -> Result<Locks, AmqpFailure> {
        let now = self.outbound.world.now();
        Ok(Locks {
            client: Some(self.attach_management(session).await?),
            lasts: 3 * RENEWAL_MAX,
            since: now,
            due: now,
        })
    }

    async fn attach_management(
        &self,
        session: &mut SessionHandle<()>,
    ) -> Result<MgmtClient, AmqpFailure> {
        attach(
            &format!("{}/$management", self.settings.address),
            session,
            self.outbound.world.random_u64(),
        )
        .await
    }

    /// Renews the Service Bus locks of the `held` messages. Fails only when the locks are lost or
    /// about to expire. Other failures are retried, because a busy namespace may refuse a renewal,
    /// and an idle management link may have been closed.
    pub(super) async fn renew_locks(
        &self,
        locks: &mut Locks,
        session: &mut SessionHandle<()>,
        link: String,
        held: impl Iterator<Item = &DeliveryInfo>,
    ) -> Result<(), AmqpFailure> {
        let world = &self.outbound.world;
        let tokens = held
            .filter_map(|delivery| lock_token(delivery.delivery_tag()))
            .collect();
        let asked = world.now();
        let mut is_lost = false;
        let renewing = async {
            let mut client = match locks.client.take() {
                Some(client) => client,
                None => self.attach_management(session).await?,
            };

            let called =
                in_time("renewing locks", client.call(RenewLocks { link, tokens })).await?;
            let status = if let Err(ManagementError::Status(refusal)) = &called {
                Some(refusal.code.0.get())
            } else {
                None
            };

            locks.client = (called.is_ok() || status.is_some()).then_some(client);
            is_lost = status == Some(LOCK_LOST);
            called
                .map(drop)
                .map_err(|error| AmqpFailure::new("renewing locks", &error))
        };

        match renewing.await {
            Ok(()) => (locks.since, locks.due) = (asked, asked + locks.interval()),
            Err(why) if is_lost || world.now() + RENEWAL_MIN >= locks.since + locks.lasts => {
                return Err(why);
            }
            Err(why) => {
                self.queue.report(format!("{}; will retry", why.message));
                locks.due = world.now() + RENEWAL_MIN;
            }
        }

        Ok(())
    }

    /// Whether `address` holds more than `count` messages, locked or not. Also `true` if the
    /// Service Bus namespace is too busy to answer.
    pub(super) async fn has_more_than(
        &self,
        count: usize,
        address: &str,
        session: &mut SessionHandle<()>,
    ) -> Result<bool, AmqpFailure> {
        let mut client = attach(
            &format!("{address}/$management"),
            session,
            self.outbound.world.random_u64(),
        )
        .await?;

        let peeking = async {
            match client
                .call(Peek {
                    count: count.saturating_add(1).try_into().unwrap_or(i32::MAX),
                })
                .await
            {
                Err(ManagementError::Status(refusal)) if refusal.code.0.get() == NOTHING_THERE => {
                    Ok(false)
                }
                Err(ManagementError::Status(refusal)) if refusal.code.0.get() == BUSY => Ok(true),
                peeked => peeked.map(|Peeked(found)| found > count),
            }
        };

        let has_more = step("checking for more messages", peeking).await?;
        step("closing", client.close()).await.map(|()| has_more)
    }

    /// Builds the AMQP error that makes Service Bus dead-letter a message. Other brokers get an
    /// ordinary error.
    pub(super) fn dead_letter_error(&self, why: String) -> definitions::Error {
        let info = [
            (DEAD_LETTER_REASON, "NotDelivered"),
            (DEAD_LETTER_DESCRIPTION, &why),
        ];
        let info: Fields = info
            .into_iter()
            .map(|(name, text)| (name.into(), Value::from(text)))
            .collect();

        let condition = if self.is_service_bus {
            "com.microsoft:dead-letter"
        } else {
            "shoal:not-delivered"
        };

        definitions::Error::new(
            ErrorCondition::Custom(condition.into()),
            Some(why),
            Some(info),
        )
    }
}

/// Attaches a management client to an AMQP node. `number` makes the names of its links differ from
/// those of earlier ones.
async fn attach(
    node: &str,
    session: &mut SessionHandle<()>,
    number: u64,
) -> Result<MgmtClient, AmqpFailure> {
    let own = format!("shoal-{}-{number:016x}", node.replace(['$', '/'], ""));
    let builder = MgmtClient::builder()
        .management_node_address(node)
        .client_node_addr(own);
    step(format!("attaching to `{node}`"), builder.attach(session)).await
}

/// Creates a SAS token. The key is used as a plain string, although it looks like Base64.
fn shared_access_signature(audience: &str, name: &str, key: &Secret, ends: SystemTime) -> Secret {
    let resource = percent::encode(audience);
    let ends = unix_seconds(ends);
    let signature = hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, key.reveal().as_bytes()),
        format!("{resource}\n{ends}").as_bytes(),
    );
    let signature = percent::encode(&BASE64_STANDARD.encode(signature));
    let name = percent::encode(name);
    Secret::new(format!(
        "SharedAccessSignature sr={resource}&sig={signature}&se={ends}&skn={name}"
    ))
}

impl Locks {
    /// Learns from a received message how long Service Bus message locks last.
    pub(super) fn note(&mut self, message: &Message<AnyBody>, is_first: bool, world: &dyn World) {
        if let Some(until) = messages::annotated_time(message, "x-opt-locked-until") {
            self.lasts = until.duration_since(world.wall_time()).unwrap_or_default();
        }
        if is_first {
            (self.since, self.due) = (world.now(), world.now() + self.interval());
        }
    }

    /// Returns the time between two renewals of message locks: a third of their duration, because
    /// that is computed from two clocks, the broker's and this node's.
    fn interval(&self) -> Duration {
        (self.lasts / 3).clamp(RENEWAL_MIN, RENEWAL_MAX)
    }
}

/// Converts an AMQP delivery tag to a Service Bus lock token. The tag is a UUID in .NET's layout,
/// with its first three numbers little-endian.
fn lock_token(tag: &[u8]) -> Option<Uuid> {
    let mut bytes = <[u8; 16]>::try_from(tag).ok()?;
    for number in [0..4, 4..6, 6..8] {
        bytes[number].reverse();
    }
    Some(bytes.into())
}

struct PutToken {
    audience: String,
    kind: &'static str,
    token: Secret,
}

struct RenewLocks {
    link: String,
    tokens: Vec<Uuid>,
}

/// A Service Bus management request that reads the first `count` messages without locking or
/// removing them.
struct Peek {
    count: i32,
}

/// The number of messages that a Service Bus peek request has found.
struct Peeked(usize);

impl Request for Peek {
    const OPERATION: &'static str = "com.microsoft:peek-message";
    type Response = Peeked;
    type Body = OrderedMap<String, Value>;

    fn encode_body(self) -> Self::Body {
        [
            ("from-sequence-number".to_string(), Value::Long(0)),
            ("message-count".to_string(), Value::Int(self.count)),
        ]
        .into_iter()
        .collect()
    }
}

impl Response for Peeked {
    const STATUS_CODE: u16 = 200;
    type Body = AnyBody;
    type Error = ManagementError;

    fn decode_message(message: Message<AnyBody>) -> Result<Self, ManagementError> {
        let Body::Value(AmqpValue(Value::Map(fields))) = message.body else {
            return Ok(Self(0));
        };

        Ok(Self(
            if let Some(Value::List(messages)) = fields.get(&Value::from("messages")) {
                messages.len()
            } else {
                0
            },
        ))
    }
}

/// A management response of which only the status matters, which has to be `STATUS`.
struct Confirmed<const STATUS: u16>;

impl Request for PutToken {
    const OPERATION: &'static str = "put-token";
    type Response = Confirmed<202>;
    type Body = String;

    fn manageable_entity_type(&mut self) -> Option<String> {
        Some(self.kind.into())
    }

    fn encode_application_properties(&mut self) -> Option<ApplicationProperties> {
        Some(
            ApplicationProperties::builder()
                .insert("name", SimpleValue::from(self.audience.clone()))
                .build(),
        )
    }

    fn encode_body(self) -> String {
        self.token.reveal().into()
    }
}

impl Request for RenewLocks {
    const OPERATION: &'static str = "com.microsoft:renew-lock";
    type Response = Confirmed<200>;
    type Body = OrderedMap<String, Array<Uuid>>;

    fn encode_application_properties(&mut self) -> Option<ApplicationProperties> {
        Some(
            ApplicationProperties::builder()
                .insert("associated-link-name", SimpleValue::from(self.link.clone()))
                .build(),
        )
    }

    fn encode_body(self) -> Self::Body {
        [("lock-tokens".to_string(), Array::from(self.tokens))]
            .into_iter()
            .collect()
    }
}

impl<const STATUS: u16> Response for Confirmed<STATUS> {
    const STATUS_CODE: u16 = STATUS;
    type Body = AnyBody;
    type Error = ManagementError;

    fn decode_message(_: Message<AnyBody>) -> Result<Self, ManagementError> {
        Ok(Self)
    }
}
