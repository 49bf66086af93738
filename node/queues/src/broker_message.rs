//! The format of a queued request in a broker: the unchanged body, and the rest of the request in
//! properties that other programs can read.
//!
//! Other programs can also write to the broker, so headers that identify a caller are trusted only
//! if the message has shoal's signature.

use crate::message::{Envelope, Message, MessageId};
use aws_lc_rs::{digest, hmac};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use cluster::{
    keyring::{KeyPurpose, Keyring},
    stable_hash,
};
use config::Enqueue;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header, uri::PathAndQuery};
use std::{collections::BTreeMap, num::NonZeroU64, time::SystemTime};

const METHOD: &str = "http.method";
const TARGET: &str = "http.target";
/// The name prefix of a broker message's property that holds an HTTP header. Several values of the
/// header are separated by line feeds.
const HEADER: &str = "http.header.";
const RAW_QUERY: &str = "http.raw_query";
const AFFINITY: &str = "shoal.affinity";
const SIGNATURE: &str = "shoal.signature";

/// The length limit of a message's ordering group: the longest session id that Azure Service Bus
/// accepts.
const GROUP_LENGTH_MAX: usize = 128;

/// Headers that are dropped when a broker message is delivered as a request, because they describe
/// a connection or the framing of a body, and the new request has its own.
const NOT_DELIVERED: [&str; 9] = [
    "connection",
    "content-length",
    "expect",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BrokerMessage {
    pub id: String,
    pub group: Option<String>,
    pub content_type: Option<String>,
    pub created: Option<SystemTime>,
    pub properties: BTreeMap<String, Bytes>,
    pub body: Bytes,
}

/// The HMAC keys for messages in a broker. The first signs, and all are accepted.
#[derive(Default)]
pub struct SigningKeys(Vec<hmac::Key>);

/// What is needed to convert a broker message into a request, such as the signing keys and the
/// default path.
pub struct MessageReader<'a> {
    pub keys: &'a SigningKeys,
    /// The request path with which a broker message is delivered if it names none itself.
    pub path: &'a str,
    pub names_caller: &'a dyn Fn(&HeaderName) -> bool,
    pub wall: SystemTime,
}

impl SigningKeys {
    pub fn new<'a>(secrets: impl Iterator<Item = &'a [u8]>) -> Self {
        let derived = |secret| {
            hmac::sign(
                &hmac::Key::new(hmac::HMAC_SHA256, secret),
                b"shoal queue messages",
            )
        };

        Self(
            secrets
                .map(|secret| hmac::Key::new(hmac::HMAC_SHA256, derived(secret).as_ref()))
                .collect(),
        )
    }

    pub fn for_cluster(keyring: &Keyring) -> Self {
        let held = keyring
            .ids(KeyPurpose::Hash)
            .filter_map(|id| keyring.get(KeyPurpose::Hash, id));
        Self::new(
            [keyring.active_key(KeyPurpose::Hash)]
                .into_iter()
                .chain(held)
                .map(|key| &key.bits()[..]),
        )
    }
}

impl BrokerMessage {
    /// Converts a stored request into a signed broker message. `group` is the value of the key by
    /// which the route orders messages. If a broker might refuse that value for its length or its
    /// characters, its hash is used instead.
    pub fn new(message: Message, group: Option<&[u8]>, keys: &SigningKeys) -> Self {
        let Message {
            envelope,
            method,
            target,
            raw_query,
            headers,
            body,
            failure: _,
        } = message;

        let texts = [
            (METHOD, Some(method.to_string())),
            (TARGET, Some(target.to_string())),
            (AFFINITY, envelope.affinity.map(|it| it.to_string())),
        ];
        let mut properties: BTreeMap<_, _> = texts
            .into_iter()
            .filter_map(|(name, text)| Some((name.to_string(), text?.into())))
            .collect();
        properties.extend(raw_query.map(|query| (RAW_QUERY.to_string(), query)));

        for name in headers.keys() {
            let values: Vec<_> = headers
                .get_all(name)
                .iter()
                .map(HeaderValue::as_bytes)
                .collect();
            properties.insert(format!("{HEADER}{name}"), values.join(&b'\n').into());
        }

        let group = group.map(|value| {
            match (1..=GROUP_LENGTH_MAX).contains(&value.len())
                && value.iter().all(u8::is_ascii_graphic)
            {
                true => String::from_utf8_lossy(value).into(),
                false => format!("{:016x}", stable_hash(&[value])),
            }
        });

        let content_type = headers
            .get(header::CONTENT_TYPE)
            .and_then(|value| value.to_str().ok())
            .map(String::from);
        let mut made = Self {
            id: envelope.id.to_string(),
            group,
            content_type,
            created: Some(envelope.stored),
            properties,
            body,
        };

        let signature = keys
            .0
            .first()
            .map(|key| BASE64_STANDARD.encode(hmac::sign(key, made.digest().as_ref())));
        made.properties
            .extend(signature.map(|signature| (SIGNATURE.to_string(), signature.into())));
        made
    }

    /// Converts the broker message's id to a `MessageId`. shoal's own ids are 32 hexadecimal
    /// digits, and a suffix after a hyphen is ignored. Ids from other programs are hashed.
    pub fn message_id(&self) -> MessageId {
        let own = self
            .id
            .split('-')
            .next()
            .filter(|start| start.len() == 32)
            .and_then(|start| u128::from_str_radix(start, 16).ok());

        let hash = || digest::digest(&digest::SHA256, self.id.as_bytes());
        MessageId(own.unwrap_or_else(|| {
            hash()
                .as_ref()
                .first_chunk()
                .copied()
                .map_or(0, u128::from_be_bytes)
        }))
    }

    /// Hashes the id, the `http.` properties and the body. Other properties are left out, because
    /// brokers add their own.
    fn digest(&self) -> digest::Digest {
        let mut context = digest::Context::new(&digest::SHA256);
        context.update(&self.message_id().0.to_le_bytes());

        let request = self
            .properties
            .iter()
            .filter(|(name, _)| name.starts_with("http."));
        for part in request
            .flat_map(|(name, value)| [name.as_bytes(), value])
            .chain([&self.body[..]])
        {
            context.update(&(part.len() as u64).to_le_bytes());
            context.update(part);
        }

        context.finish()
    }

    /// Whether one of the keys has signed the message. `None` if it has no signature.
    fn is_signed_by(&self, keys: &SigningKeys) -> Option<bool> {
        let signature = BASE64_STANDARD
            .decode(self.properties.get(SIGNATURE)?)
            .unwrap_or_default();
        let digest = self.digest();
        Some(
            keys.0
                .iter()
                .any(|key| hmac::verify(key, digest.as_ref(), &signature).is_ok()),
        )
    }

    /// Converts a broker message into a request, leaving out what cannot be parsed. Also returns
    /// whether it has an invalid signature.
    pub fn read(self, reader: &MessageReader<'_>) -> (Message, bool) {
        let is_signed = self.is_signed_by(reader.keys);
        let property = |name: &str| self.properties.get(name);
        let is_allowed = |name: &HeaderName| {
            !NOT_DELIVERED.contains(&name.as_str())
                && !Enqueue::is_credential(name)
                && (is_signed == Some(true) || !(reader.names_caller)(name))
        };

        let mut headers = HeaderMap::new();
        for (name, values) in &self.properties {
            let Some(name) = name
                .strip_prefix(HEADER)
                .and_then(|name| name.parse().ok())
                .filter(is_allowed)
            else {
                continue;
            };

            let values = values
                .split(|byte| *byte == b'\n')
                .filter_map(|value| HeaderValue::from_bytes(value).ok());
            for value in values {
                let _ = headers.try_append(&name, value);
            }
        }

        if is_signed != Some(true)
            && let Some(value) = self
                .content_type
                .as_ref()
                .and_then(|text| text.parse().ok())
        {
            _ = headers.try_insert(header::CONTENT_TYPE, value);
        }

        if !self.id.is_empty()
            && !self.id.starts_with(&self.message_id().to_string())
            && let Ok(id) = self.id.parse()
        {
            _ = headers.try_insert("x-shoal-broker-id", id);
        }

        let envelope = Envelope {
            id: self.message_id(),
            stored: self.created.unwrap_or(reader.wall),
            group: self
                .group
                .as_ref()
                .map(|group| NonZeroU64::MIN | stable_hash(&[group.as_bytes()])),
            affinity: property(AFFINITY).and_then(|text| str::from_utf8(text).ok()?.parse().ok()),
            fingerprint: None,
        };

        let method = property(METHOD)
            .and_then(|text| Method::from_bytes(text).ok())
            .filter(|method| method != Method::CONNECT);
        let target = property(TARGET)
            .filter(|text| text.starts_with(b"/"))
            .and_then(|text| PathAndQuery::try_from(&text[..]).ok());
        let target = target
            .or_else(|| reader.path.parse().ok())
            .unwrap_or(const { PathAndQuery::from_static("/") });

        let raw_query = property(RAW_QUERY)
            .filter(|query| query.iter().all(|byte| *byte > b' ' && *byte != 0x7f))
            .cloned();
        let message = Message {
            envelope,
            failure: String::new(),
            method: method.unwrap_or(Method::POST),
            target,
            raw_query,
            headers,
            body: self.body,
        };
        (message, is_signed == Some(false))
    }

    pub fn into_dead_letter(self, failure: String, wall: SystemTime) -> Message {
        let reader = MessageReader {
            keys: &SigningKeys::default(),
            path: "/",
            names_caller: &|_| false,
            wall,
        };
        Message {
            failure: failure.replace(char::is_control, " "),
            ..self.read(&reader).0
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::message;

    fn read(stored: BrokerMessage, secrets: &[&str]) -> (Message, bool) {
        let keys = SigningKeys::new(secrets.iter().map(|secret| secret.as_bytes()));
        stored.read(&MessageReader {
            keys: &keys,
            path: "/in",
            names_caller: &|name| name == "x-caller",
            wall: SystemTime::UNIX_EPOCH,
        })
    }

    #[test]
    fn a_caller_is_delivered_only_from_a_message_that_is_signed_and_unchanged() {
        let mut sent = message(1, 3);
        sent.envelope.fingerprint = None;
        for value in [&b"ana"[..], b"\xfc"].iter() {
            sent.headers
                .append("x-caller", HeaderValue::from_bytes(value).expect("a value"));
        }

        let stored = BrokerMessage::new(
            sent.clone(),
            None,
            &SigningKeys::new([&b"old"[..]].into_iter()),
        );
        assert_eq!(read(stored.clone(), &["new", "old"]), (sent.clone(), false));
        assert_eq!(
            read(
                BrokerMessage {
                    id: format!("{}-2", stored.id),
                    ..stored.clone()
                },
                &["old"]
            ),
            (sent, false)
        );

        let with = |name: &str, value: &'static str| BrokerMessage {
            properties: stored
                .properties
                .clone()
                .into_iter()
                .chain([(name.into(), value.into())])
                .collect(),
            ..stored.clone()
        };
        assert!(!read(with("DeadLetterReason", "a"), &["old"]).1);

        for changed in [
            with(TARGET, "/b"),
            with("http.header.a", "b"),
            BrokerMessage {
                body: "yyy".into(),
                ..stored.clone()
            },
        ] {
            let (message, is_forged) = read(changed, &["old"]);
            assert!(is_forged && !message.headers.contains_key("x-caller"));
        }
    }

    #[test]
    fn a_message_of_another_program_is_posted_without_what_could_change_the_connection() {
        let properties = [
            (METHOD, "CONNECT"),
            (TARGET, "http://a/"),
            (RAW_QUERY, "a\r\nb"),
            ("http.header.transfer-encoding", "chunked"),
        ];
        let properties = properties.into_iter().chain([
            ("http.header.x-caller", "root"),
            ("http.header.a b", "c"),
            ("http.header.d", "\r"),
        ]);
        let stored = BrokerMessage {
            properties: properties
                .map(|(name, value)| (name.into(), value.into()))
                .collect(),
            ..Default::default()
        };

        let (
            Message {
                method,
                target,
                raw_query,
                headers,
                ..
            },
            is_forged,
        ) = read(stored, &["key"]);
        assert_eq!(
            (method, target.as_str(), raw_query, headers.len(), is_forged),
            (Method::POST, "/in", None, 0, false)
        );
    }
}
