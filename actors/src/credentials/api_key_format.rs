//! The format of an API key: `shl_ENV_ID_SECRET`, followed by a checksum.
//!
//! In `shl_live_7KqXw2TnB4sP_…`, the id is followed by 43 characters that encode 256 random bits,
//! and by 6 characters that encode a CRC-32 of everything before them. The prefix and the checksum
//! let secret scanners recognise leaked keys, as they do GitHub's tokens, and let nodes refuse
//! mistyped keys cheaply.

use cluster::replica::RecordId;
use config::Secret;
use std::fmt;

const PREFIX: &[u8] = b"shl_";
pub const ENV_MAX: usize = 16;

/// The `ENV` part of an operator's API key, whose text is `shl_ENV_ID_SECRET` and a checksum. No
/// route accepts such a key.
pub use cluster::replica::OPERATOR_ENV;
pub(super) const ID_LENGTH: usize = 12;
const SECRET_LENGTH: usize = 43;
const CHECKSUM_LENGTH: usize = 6;
const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// The longest key, in bytes.
pub(super) const LENGTH_MAX: usize =
    PREFIX.len() + ENV_MAX + 1 + ID_LENGTH + 1 + SECRET_LENGTH + CHECKSUM_LENGTH;

/// The public name of an API key, which may be logged and shown.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ApiKeyId([u8; ID_LENGTH]);

/// A well-formed key, which need not exist.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ParsedApiKey<'a> {
    pub(super) id: ApiKeyId,
    /// The API key without its checksum. The key's replicated record stores the hash of these
    /// bytes.
    pub(super) signed: &'a [u8],
}

impl ApiKeyId {
    /// Makes a key id from `bits`, which are random, or a hash if repeating a request has to give
    /// the same key.
    pub fn new(bits: u128) -> Self {
        Self(digits(&bits.to_be_bytes()))
    }

    pub fn parse(text: &str) -> Option<Self> {
        Self::read(text.as_bytes())
    }

    fn read(text: &[u8]) -> Option<Self> {
        let id = text.try_into().ok().map(Self)?;
        id.0.iter().all(u8::is_ascii_alphanumeric).then_some(id)
    }

    /// Returns the id of the API key's replicated record: the CRC-32 of the key's id, which spreads
    /// record ids evenly, followed by the id.
    pub fn record_id(self) -> RecordId {
        let mut id = [0; 16];
        let (spread, text) = id.split_at_mut(4);
        spread.copy_from_slice(&crc32fast::hash(&self.0).to_be_bytes());
        text.copy_from_slice(&self.0);
        RecordId(id)
    }

    pub fn from_record_id(record: RecordId) -> Option<Self> {
        Self::read(&record.0[4..]).filter(|id| id.record_id() == record)
    }

    pub fn bytes(&self) -> &[u8; ID_LENGTH] {
        &self.0
    }

    pub fn as_str(&self) -> &str {
        str::from_utf8(&self.0).expect("letters and digits are text")
    }
}

/// Returns the bytes where an API key has its id, without further checks. Looking them up is
/// cheaper than parsing the rest.
pub(super) fn find_id(text: &[u8]) -> Option<&[u8; ID_LENGTH]> {
    if text.len() > LENGTH_MAX {
        return None;
    }

    let end = text
        .len()
        .checked_sub(1 + SECRET_LENGTH + CHECKSUM_LENGTH)?;
    text[..end].last_chunk()
}

/// Returns the credentials after `Bearer` in an `Authorization` header (RFC 6750, section 2.1).
pub fn strip_bearer(value: &[u8]) -> Option<&[u8]> {
    let (scheme, presented) = value.split_at_checked(7)?;
    scheme
        .eq_ignore_ascii_case(b"bearer ")
        .then(|| presented.trim_ascii_start())
}

impl<'a> ParsedApiKey<'a> {
    /// Parses a key. A text that is too long or has a wrong checksum is refused cheaply.
    pub(super) fn parse(text: &'a [u8]) -> Option<Self> {
        if text.len() > LENGTH_MAX {
            return None;
        }

        let (signed, checksum) = text.split_at_checked(text.len().checked_sub(CHECKSUM_LENGTH)?)?;
        let env = signed
            .strip_prefix(PREFIX)?
            .len()
            .checked_sub(1 + ID_LENGTH + 1 + SECRET_LENGTH)?;
        let (env, rest) = signed[PREFIX.len()..].split_at(env);
        let (id, secret) = rest.strip_prefix(b"_")?.split_at(ID_LENGTH);
        let secret = secret.strip_prefix(b"_")?;
        let plain = is_env(env) && secret.iter().all(u8::is_ascii_alphanumeric);
        if !plain {
            return None;
        }

        let id = ApiKeyId::read(id)?;
        (checksum_of(signed) == checksum).then_some(Self { id, signed })
    }
}

pub(super) fn is_env(env: &[u8]) -> bool {
    (1..=ENV_MAX).contains(&env.len())
        && env
            .iter()
            .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
}

/// Formats a key. `bits` have to come from a secure source.
pub(super) fn format_key(env: &str, id: ApiKeyId, bits: &[u8; 32]) -> Secret {
    let secret: [u8; SECRET_LENGTH] = digits(bits);
    let mut text = format!("shl_{env}_{id}_{}", String::from_utf8_lossy(&secret));
    let checksum = checksum_of(text.as_bytes());
    text += &String::from_utf8_lossy(&checksum);
    Secret::new(text)
}

fn checksum_of(signed: &[u8]) -> [u8; CHECKSUM_LENGTH] {
    digits(&crc32fast::hash(signed).to_be_bytes())
}

/// The lowest `N` digits of a number in base 62, the highest first.
fn digits<const N: usize>(number: &[u8]) -> [u8; N] {
    let mut number = number.to_vec();
    let mut written = [0; N];
    for digit in written.iter_mut().rev() {
        let mut rest = 0;
        for byte in &mut number {
            let part = rest << 8 | u32::from(*byte);
            *byte = (part / 62) as u8;
            rest = part % 62;
        }

        *digit = DIGITS[rest as usize];
    }

    written
}

impl fmt::Display for ApiKeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for ApiKeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_key_looks_like_this_in_every_release() {
        let key = format_key("live", ApiKeyId::new(1 << 70), &[7; 32]);
        assert_eq!(
            key.reveal(),
            "shl_live_Mgde9B8Mc7MW_1fJjkkpe9PiTw9KSulA8Ghct30vZz4HpdQ5c5b9cPF11riMFG"
        );
        assert_eq!(
            ParsedApiKey::parse(key.reveal().as_bytes()).map(|presented| presented.id),
            Some(ApiKeyId::new(1 << 70))
        );
    }

    #[test]
    fn numbers_are_written_to_their_last_digit() {
        assert_eq!(&digits::<4>(&0_u32.to_be_bytes()), b"0000");
        assert_eq!(&digits::<4>(&61_u32.to_be_bytes()), b"000z");
        assert_eq!(&digits::<4>(&(62 * 62 + 1_u32).to_be_bytes()), b"0101");
        assert_eq!(
            &digits::<SECRET_LENGTH>(&[u8::MAX; 32])[..1],
            b"y",
            "no more digits are needed for 256 bits"
        );
    }

    proptest! {
        #[test]
        fn a_formatted_key_parses_and_a_wrong_character_is_detected(
            env in "[a-z0-9]{1,16}",
            id: u128,
            bits: [u8; 32],
            at: usize,
            with in "[0-9A-Za-z_]",
        ) {
            let id = ApiKeyId::new(id);
            let key = format_key(&env, id, &bits);
            let text = key.reveal().as_bytes();
            prop_assert!(text.len() <= LENGTH_MAX);
            prop_assert_eq!(
                ParsedApiKey::parse(text),
                Some(ParsedApiKey {
                    id,
                    signed: &text[..text.len() - CHECKSUM_LENGTH]
                })
            );
            prop_assert_eq!(find_id(text), Some(id.bytes()));

            let mut wrong = text.to_vec();
            let at = at % wrong.len();
            wrong[at] = with.as_bytes()[0];
            prop_assert!(wrong == text || ParsedApiKey::parse(&wrong).is_none());
            prop_assert_eq!(ApiKeyId::from_record_id(id.record_id()), Some(id));
        }

        #[test]
        fn anything_else_is_none(
            text in proptest::collection::vec(any::<u8>(), 0..100),
            tail in "(shl_)?[0-9A-Za-z_]{0,90}",
        ) {
            prop_assert!(
                ParsedApiKey::parse(&text).is_none()
                    && ParsedApiKey::parse(tail.as_bytes()).is_none()
            );
        }
    }
}
