//! The stored form of a sampled request. It has enough data to replay routing, authentication and
//! limits, and contains no secrets.
//!
//! All values are copied, because the buffer of the request head also holds the credential and the
//! beginning of the body.

use super::BodyShape;
use actors::credentials::{
    api_keys::KeyRefusal,
    identity::{AccessDenial, Identity},
    token_verifier::TokenRefusal,
};
use config::{AuthProvider, ListenerName, Revision, RouteMatcher, ValueMatch};
use fnv::FnvHasher;
use http::{HeaderName, Method, Version};
use protocol::caller_address::ConnectionFacts;
use serde_json::Value;
use std::{
    hash::{Hash, Hasher},
    sync::{Arc, OnceLock},
    time::Instant,
};

/// The placeholder for a query value that the request sample does not keep. It is not UTF-8, so it
/// meets no condition on a value.
pub const HIDDEN_PARAMETER: &str = "%FF";

/// What an allocation or an entry of a map takes beside its content, in bytes.
const OVERHEAD: usize = 64;

#[derive(Debug)]
pub struct SampledRequest {
    pub at: Instant,
    /// The number of real requests that this sampled request represents.
    pub weight: u32,
    /// The random number that chooses the service of a traffic `split`. It is kept so that it is
    /// the same under every configuration.
    pub random_bits: u64,
    pub listener: ListenerName,
    pub connection: ConnectionFacts,
    pub method: Method,
    pub version: Version,
    /// The request's path and query.
    pub target: Box<str>,
    pub headers: KeptHeaders,
    /// The declared length of the body. `None` if its length is unknown.
    pub declared_length: Option<u64>,
    /// The structure and types of the sampled request's body, without values. Set once the whole
    /// body has come, if a schema could apply to it and it is not too large.
    pub shape: OnceLock<BodyShape>,
    /// The configuration revision that has refused the sampled request's parameters or body, if
    /// any.
    pub refused_in: OnceLock<Revision>,
    pub hidden_matches: Vec<HiddenMatch>,
    /// What each authentication provider has said about the sampled request's credentials, also
    /// those that its route does not use.
    pub answers: Vec<(Arc<AuthProvider>, ProviderAnswer)>,
}

/// What an authentication provider says about the credential of a request, before the access rules
/// of any route are applied.
#[derive(Clone, Debug)]
pub enum ProviderAnswer {
    Accepted(Arc<Identity>),
    /// The API key is valid, but not from this address or for this method.
    Forbidden(Arc<Identity>, AccessDenial),
    NoCredential,
    KeyRefused(KeyRefusal),
    TokenRefused(TokenRefusal),
    PasswordRefused,
    ForeignOrigin,
    /// The authentication provider could not decide without waiting, for example for an external
    /// service.
    Unknown,
}

/// Whether a sampled request has met a route's match conditions on headers and query parameters,
/// one of which reads a value that the sample does not keep.
#[derive(Clone, Copy, Debug)]
pub struct HiddenMatch {
    /// The hash of the route's match conditions on headers and query parameters, from
    /// [`HiddenMatch::fingerprint`].
    pub conditions: u64,
    pub is_met: bool,
}

/// The headers of a sampled request: a line `name:value` for each, or only its name if the value is
/// not kept.
#[derive(Default)]
pub struct KeptHeaders(Vec<u8>);

impl SampledRequest {
    /// Estimates the sampled request's memory in bytes. An identity counts in full, although
    /// requests may share it.
    #[inline]
    pub(super) fn size(&self) -> usize {
        let answer = |(_, answer): &(_, ProviderAnswer)| match answer {
            ProviderAnswer::Accepted(identity) | ProviderAnswer::Forbidden(identity, _) => {
                identity_size(identity)
            }
            ProviderAnswer::TokenRefused(why) => why.to_string().len(),
            _ => 0,
        };

        let lists = size_of_val(&*self.hidden_matches)
            + size_of_val(&*self.answers)
            + self.answers.iter().map(answer).sum::<usize>();
        size_of::<Self>()
            + OVERHEAD
            + self.method.as_str().len()
            + self.target.len()
            + self.headers.0.capacity()
            + lists
    }

    /// Returns the caller's identity from the first authentication provider that has recognised its
    /// credential.
    pub fn identity(&self) -> Option<&Arc<Identity>> {
        self.answers.iter().find_map(|(_, answer)| match answer {
            ProviderAnswer::Accepted(identity) | ProviderAnswer::Forbidden(identity, _) => {
                Some(identity)
            }
            _ => None,
        })
    }

    pub fn query(&self) -> &str {
        self.target.split_once('?').map_or("", |(_, query)| query)
    }
}

#[inline]
fn identity_size(identity: &Identity) -> usize {
    let names: usize = identity
        .scopes
        .iter()
        .chain(&identity.roles)
        .map(|name| name.len() + OVERHEAD)
        .sum();

    size_of::<Identity>()
        + 3 * identity.h1_fields.len()
        + names
        + identity
            .claims
            .members()
            .iter()
            .map(member_size)
            .sum::<usize>()
}

fn member_size((name, value): (&String, &Value)) -> usize {
    name.len() + OVERHEAD + value_size(value)
}

fn value_size(value: &Value) -> usize {
    let content = match value {
        Value::String(text) => text.len(),
        Value::Array(entries) => entries.iter().map(value_size).sum(),
        Value::Object(members) => members.iter().map(member_size).sum(),
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    };

    size_of::<Value>() + content
}

impl HiddenMatch {
    /// Hashes a route's conditions on headers and parameters. Routes with the same conditions get
    /// the same hash.
    pub fn fingerprint(matcher: &RouteMatcher) -> u64 {
        let headers = matcher
            .headers
            .iter()
            .map(|(name, wanted)| ("header", name.as_str(), wanted));
        let parameters = matcher
            .query
            .iter()
            .map(|(name, wanted)| ("query", &**name, wanted));

        let mut hash = FnvHasher::default();
        for (place, name, wanted) in headers.chain(parameters) {
            let wanted = match wanted {
                ValueMatch::Exact(text) => ("exact", &**text),
                ValueMatch::Regex(regex) => ("regex", regex.as_str()),
                ValueMatch::Present => ("present", ""),
                ValueMatch::Absent => ("absent", ""),
            };

            (place, name, wanted).hash(&mut hash);
        }

        hash.finish()
    }
}

impl KeptHeaders {
    /// Copies headers for the sample. A value of `None` keeps only the header's name.
    #[inline]
    pub fn new<'a>(headers: &[(&'a HeaderName, Option<&'a [u8]>)]) -> Self {
        let size = headers
            .iter()
            .map(|(name, value)| name.as_str().len() + value.map_or(0, <[u8]>::len) + 2)
            .sum();
        let mut text = Vec::with_capacity(size);
        for (name, value) in headers {
            text.extend_from_slice(name.as_str().as_bytes());
            if let Some(value) = value {
                text.push(b':');
                text.extend_from_slice(value);
            }
            text.push(b'\n');
        }

        Self(text)
    }

    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.0
            .split(|byte| *byte == b'\n')
            .filter(|line| !line.is_empty())
            .map(|line| match memchr::memchr(b':', line) {
                Some(colon) => (&line[..colon], Some(&line[colon + 1..])),
                None => (line, None),
            })
    }

    pub fn contains(&self, name: &HeaderName) -> bool {
        self.iter()
            .any(|(kept, _)| kept == name.as_str().as_bytes())
    }

    /// Whether the sampled request had a value of this header that was left out of the sample.
    pub fn hides(&self, name: &HeaderName) -> bool {
        self.iter()
            .any(|(kept, value)| value.is_none() && kept == name.as_str().as_bytes())
    }
}

impl std::fmt::Debug for KeptHeaders {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}", String::from_utf8_lossy(&self.0))
    }
}
