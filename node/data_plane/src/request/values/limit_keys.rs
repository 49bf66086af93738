//! Computes a request's keys for limits, hashing balancers and traffic splits. A key is made of
//! parts, such as the caller's address or a header, and requests with the same key share a bucket,
//! an endpoint or a service.

pub mod key_text;

use self::key_text::{is_secret_key_part, key_part_value};
use super::{
    caller_values,
    cookies::{cookies, decoded_cookie},
};
use crate::request::{rejection::Rejection, state::head::KeyInputs};
use actors::{
    credentials::identity::Credential,
    limiter::{KeyHash, KeyHasher},
};
use config::{KeyPart, Limit, MissingKeyPolicy};
use fnv::FnvHasher;
use http::{HeaderName, HeaderValue, header};
use live::snapshot::{LiveLimit, finish_mixed};
use protocol::caller_address::address_key;
use smallvec::SmallVec;
use std::{hash::Hasher as _, sync::Arc};

/// The longest value of a limit's key that operators are shown, in characters.
const SHOWN_MAX: usize = 80;

/// A request that repeats headers or cookies of a limit's key counts once for each combination of
/// their values. With more combinations than this it is refused.
const VALUES_MAX: usize = 8;

impl KeyInputs<'_> {
    /// Passes the request's value for one part of a limit's key, such as a header, to `take`.
    /// Returns false if the request has none.
    pub(crate) fn read_part(&self, part: &KeyPart, take: &mut impl FnMut(&[u8])) -> bool {
        self.value(part, ValueChoice::Only, take)
    }

    /// Like [`Self::read_part`], with a choice of `which` value to read of a repeated header or
    /// cookie.
    fn value(&self, part: &KeyPart, which: ValueChoice, take: &mut impl FnMut(&[u8])) -> bool {
        let found = match part {
            KeyPart::ClientIp => {
                take(&address_key(self.client_ip));
                return true;
            }
            KeyPart::Client => self
                .identity
                .map(|identity| identity.client.name.as_bytes()),
            KeyPart::ApiKey => self.identity.map(|identity| match &identity.credential {
                Credential::ApiKey(id) => &id.bytes()[..],
                credential => credential.id().as_bytes(),
            }),
            KeyPart::Claim(name) => {
                let Some(value) = self
                    .identity
                    .and_then(|identity| identity.claims.text(name))
                else {
                    return false;
                };
                take(value.as_bytes());
                return true;
            }
            KeyPart::Header(name) => {
                let value = which
                    .choose(self.headers.get_all(name).iter())
                    .map(HeaderValue::as_bytes);
                if *name == header::AUTHORIZATION {
                    value.map(credentials)
                } else {
                    value
                }
            }
            KeyPart::Cookie(name) => {
                let value = which
                    .choose(cookies(self.headers, name))
                    .map(decoded_cookie);
                let Some(value) = value.filter(|value| !value.is_empty()) else {
                    return false;
                };
                take(&value);
                return true;
            }
            KeyPart::Path(name) => self
                .route
                .matcher
                .path
                .capture(self.path, name)
                .map(str::as_bytes),
            KeyPart::Host => Some(self.host),
            KeyPart::All => Some(&b"all"[..]),
            KeyPart::Route => Some(self.route.id_without_operation().as_str().as_bytes()),
        };

        // An empty value counts as absent, so that a caller does not get a bucket of its own with
        // an empty header.
        match found.filter(|value| !value.is_empty()) {
            Some(value) => take(value),
            None => return false,
        }

        true
    }

    /// Hashes the request's value for a key part, alike on every node. `None` if the request has no
    /// such value.
    pub fn hash_part(&self, part: &KeyPart) -> Option<u64> {
        let mut hash = FnvHasher::default();
        let found = self.read_part(part, &mut |value| hash.write(value));
        found.then(|| finish_mixed(&hash))
    }

    /// Returns the number that selects a service in a weighted traffic split: a hash of the
    /// request's value for the `sticky` key, or a random number if there is no such value.
    pub(crate) fn split_number(
        &self,
        sticky: Option<&KeyPart>,
        random_bits: impl FnOnce() -> u64,
    ) -> u64 {
        sticky
            .and_then(|part| self.hash_part(part))
            .unwrap_or_else(random_bits)
    }

    /// The key that a limit counts the request by, as operators are shown it. Secret values are
    /// replaced by a short hash.
    pub(crate) fn displayed_key(&self, live: &LiveLimit, redact: &[HeaderName]) -> Vec<String> {
        live.limit
            .key
            .iter()
            .map(|part| self.displayed_part(part, live, redact))
            .collect()
    }

    fn displayed_part(&self, part: &KeyPart, live: &LiveLimit, redact: &[HeaderName]) -> String {
        if is_secret_key_part(part, redact) {
            let mut hasher = live.policy.key_hasher();
            self.read_part(part, &mut |value| _ = hasher.value(value));
            let first_32_bits = hasher.finish().parts().0 >> 32;
            return format!("#{first_32_bits:08x}");
        }

        let value = key_part_value(self, part, redact).unwrap_or_else(|| "-".into());
        if value.len() <= SHOWN_MAX {
            value
        } else {
            value.chars().take(SHOWN_MAX).collect()
        }
    }

    pub fn plan(&self) -> Option<Arc<str>> {
        caller_values::plan(self.identity?, self.route)
    }

    /// Returns the plan by which limits select the caller. A plan that none of the route's limits
    /// names counts as the default plan, or a misspelt one would be unlimited.
    pub fn limited_plan(&self) -> Option<Arc<str>> {
        let own = self.identity?.plan();
        own.filter(|plan| self.route.has_limit_for(plan))
            .or_else(|| self.route.default_plan().cloned())
    }

    /// Whether the limit counts this request. `identified` is false for a request that
    /// authentication has refused, which only some limits count.
    pub(crate) fn is_subject_to(&self, limit: &Limit, identified: bool) -> bool {
        if self.exempt.contains(&limit.name) {
            return false;
        }

        match &limit.plan {
            Some(plan) => self.limited_plan().is_some_and(|theirs| theirs == *plan),
            None => identified || !self.counts_only_identified(limit),
        }
    }

    /// Whether the limit ignores requests that authentication has refused.
    #[inline(always)]
    fn counts_only_identified(&self, limit: &Limit) -> bool {
        let is_by_identity = limit
            .key
            .iter()
            .any(|part| matches!(part, KeyPart::Client | KeyPart::ApiKey | KeyPart::Claim(_)));
        if is_by_identity {
            return true;
        }

        // A sender of webhooks may not repeat a refused delivery, so forged requests must not use
        // up its quota. They count only in limits by address.
        !limit.key.contains(&KeyPart::ClientIp)
            && self
                .route
                .providers
                .iter()
                .any(|provider| provider.is_webhook())
    }

    /// Returns the keys of a request that repeats a header or cookie of the limit's key. It is not
    /// known which value the endpoint reads, so there is a key for each combination of values. The
    /// list is empty if nothing is repeated. `None` if there are more than [`VALUES_MAX`]
    /// combinations.
    pub(crate) fn keys_of_repeated_values(&self, limited: &LiveLimit) -> Option<Vec<KeyHash>> {
        let parts = &limited.limit.key;
        let combinations = parts
            .iter()
            .map(|part| self.value_count(part))
            .fold(1, usize::saturating_mul);
        if combinations > VALUES_MAX {
            return None;
        }

        let mut keys = Vec::new();
        if combinations <= 1 {
            return Some(keys);
        }

        for combination in 0..combinations {
            if let Some(key) = self.key_of_combination(limited, combination)
                && !keys.contains(&key)
            {
                keys.push(key);
            }
        }

        Some(keys)
    }

    /// Returns the key with one value for each part; `None` if one of these is missing.
    /// `combination` is read as a number with a digit for each part, which selects its value. With
    /// two values for the first part and three for the second, 5 selects the last of both.
    fn key_of_combination(&self, limited: &LiveLimit, mut combination: usize) -> Option<KeyHash> {
        let mut hasher = limited.policy.key_hasher();
        for part in limited.limit.key.iter() {
            let count = self.value_count(part);
            let which = ValueChoice::Nth(combination % count);
            combination /= count;

            let found = self.value(part, which, &mut |value| _ = hasher.value(value));
            if !found {
                return None;
            }
        }

        Some(hasher.finish())
    }

    /// Returns how often the request has a key part. A missing one counts as one value.
    #[inline(always)]
    fn value_count(&self, part: &KeyPart) -> usize {
        match part {
            KeyPart::Header(name) => self.headers.get_all(name).iter().count().max(1),
            KeyPart::Cookie(name) => cookies(self.headers, name).count().max(1),
            _ => 1,
        }
    }

    /// Returns the keys under which a limit counts a request that has passed authentication: none
    /// if the limit does not apply.
    pub(crate) fn counted_keys(
        &self,
        limited: &LiveLimit,
    ) -> Result<SmallVec<KeyHash, 1>, Rejection> {
        let identified = true;
        if !self.is_subject_to(&limited.limit, identified) {
            return Ok(SmallVec::new());
        }

        let mut hasher = limited.policy.key_hasher();
        let is_complete = self.hash(&limited.limit.key, &mut hasher);
        match limited.limit.missing {
            // A repeated header counts as missing, but must not let a caller skip the limit.
            MissingKeyPolicy::Skip if !is_complete => {
                let keys = self
                    .keys_of_repeated_values(limited)
                    .ok_or(Rejection::LimitKey)?;
                Ok(SmallVec::from_vec(keys))
            }
            MissingKeyPolicy::Refuse if !is_complete => Err(Rejection::LimitKey),
            _ => Ok(SmallVec::from([hasher.finish()])),
        }
    }

    /// The key that a limit counts the request by; `None` where a part of it is missing.
    pub(crate) fn limit_key(&self, limited: &LiveLimit) -> Option<KeyHash> {
        let mut hasher = limited.policy.key_hasher();
        self.hash(&limited.limit.key, &mut hasher)
            .then(|| hasher.finish())
    }

    /// Feeds the request's values for a key to `hasher`. Returns whether it has all of them.
    pub(crate) fn hash(&self, parts: &[KeyPart], hasher: &mut KeyHasher) -> bool {
        let mut complete = true;
        for part in parts {
            let found = self.read_part(part, &mut |value| {
                hasher.value(value);
            });
            if !found {
                hasher.absent();
                complete = false;
            }
        }

        complete
    }
}

/// Which value to read of a header or cookie that a request repeats.
#[derive(Clone, Copy)]
enum ValueChoice {
    /// The value if there is exactly one, and otherwise none.
    Only,
    Nth(usize),
}

impl ValueChoice {
    fn choose<T>(self, mut values: impl Iterator<Item = T>) -> Option<T> {
        match self {
            Self::Only => only_value(values),
            Self::Nth(nth) => values.nth(nth),
        }
    }
}

/// Returns the value if there is exactly one. The endpoint might read any of several, and a caller
/// must not be counted by one value and served by another.
pub(crate) fn only_value<T>(mut values: impl Iterator<Item = T>) -> Option<T> {
    let first = values.next()?;
    values.next().is_none().then_some(first)
}

/// The credentials of an `Authorization` without the scheme, which callers spell in different ways
/// (RFC 9110, section 11.4).
fn credentials(value: &[u8]) -> &[u8] {
    value
        .iter()
        .position(|byte| *byte == b' ')
        .map_or(value, |at| value[at..].trim_ascii())
}
