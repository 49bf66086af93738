//! Converts between AMQP messages and shoal's queue messages.

use bytes::Bytes;
use config::unix_time;
use fe2o3_amqp::types::{
    messaging::{
        AmqpValue, ApplicationProperties, Body, Data, Header, Message, MessageId, Properties,
        annotations::OwnedKey,
    },
    primitives::{SimpleValue, Timestamp, Value},
};
use queues::BrokerMessage;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const CONTENT_ENCODING: &str = "http.header.content-encoding";

pub(super) type AnyBody = Body<Value>;

pub(super) fn to_amqp(message: BrokerMessage) -> Message<Data> {
    let BrokerMessage {
        id,
        group,
        content_type,
        created,
        properties,
        body,
    } = message;

    let simple = |value: Bytes| {
        String::from_utf8(value.into()).map_or_else(
            |it| SimpleValue::Binary(it.into_bytes().into()),
            SimpleValue::String,
        )
    };

    Message {
        header: Some(Header {
            durable: true,
            ..Header::default()
        }),
        delivery_annotations: None,
        message_annotations: None,
        properties: Some(Properties {
            message_id: Some(MessageId::String(id)),
            content_type: content_type.map(Into::into),
            content_encoding: properties
                .get(CONTENT_ENCODING)
                .filter(|it| it.is_ascii())
                .map(|it| String::from_utf8_lossy(it).as_ref().into()),
            creation_time: created.map(timestamp),
            group_id: group,
            ..Properties::default()
        }),
        application_properties: Some(ApplicationProperties(
            properties
                .into_iter()
                .map(|(name, value)| (name, simple(value)))
                .collect(),
        )),
        body: Data(Vec::from(body).into()),
        footer: None,
    }
}

/// Converts an AMQP message to a queue's message. `None` if its body is neither bytes nor a string.
/// `random` makes an id for a message without one.
pub(super) fn from_amqp(
    message: Message<AnyBody>,
    random: impl FnOnce() -> u64,
) -> Option<BrokerMessage> {
    let enqueued = annotated_time(&message, "x-opt-enqueued-time");
    let body = match message.body {
        Body::Data(sections) => sections
            .into_iter()
            .flat_map(|section| section.0.into_vec())
            .collect(),
        Body::Value(AmqpValue(Value::String(text))) => text.into(),
        Body::Value(AmqpValue(Value::Binary(bytes))) => bytes.into_vec().into(),
        Body::Value(AmqpValue(Value::Null)) | Body::Empty => Bytes::new(),
        Body::Value(_) | Body::Sequence(_) => return None,
    };

    let own = message.properties.unwrap_or_default();
    let properties = message
        .application_properties
        .into_iter()
        .flat_map(|all| all.0)
        .filter_map(|(name, value)| match value {
            SimpleValue::String(text) => Some((name, text.into())),
            SimpleValue::Binary(bytes) => Some((name, bytes.into_vec().into())),
            _ => None,
        });

    // Many clients write a character set there.
    let coding = own
        .content_encoding
        .map(|it| it.0)
        .filter(|it| ["gzip", "deflate", "br", "zstd"].contains(&it.as_str()));
    let properties = coding
        .map(|coding| (CONTENT_ENCODING.to_string(), coding.into()))
        .into_iter()
        .chain(properties);

    Some(BrokerMessage {
        id: match own.message_id {
            Some(MessageId::String(text)) => text,
            Some(other) => format!("{other:?}"),
            None => random().to_string(),
        },
        group: own.group_id,
        content_type: own.content_type.map(|symbol| symbol.0),
        created: enqueued.or_else(|| time_of(own.creation_time.as_ref()?)),
        properties: properties.collect(),
        body,
    })
}

pub(super) fn annotated_time(message: &Message<AnyBody>, name: &str) -> Option<SystemTime> {
    match message
        .message_annotations
        .as_ref()?
        .0
        .get(&OwnedKey::from(name))?
    {
        Value::Timestamp(time) => time_of(time),
        _ => None,
    }
}

pub(super) fn timestamp(time: SystemTime) -> Timestamp {
    Timestamp::from_milliseconds(unix_time(time).as_millis() as i64)
}

/// Converts an AMQP timestamp. Returns `None` for 0, which some clients write for a time that is
/// not set.
fn time_of(time: &Timestamp) -> Option<SystemTime> {
    UNIX_EPOCH.checked_add(Duration::from_millis(
        u64::try_from(time.milliseconds())
            .ok()
            .filter(|millis| *millis > 0)?,
    ))
}
