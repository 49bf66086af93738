//! Parses and verifies the password hashes that `htpasswd` and `openssl passwd` generate.

use super::{PasswordLineError, md5_crypt::Md5Crypt};
use aws_lc_rs::digest;
use base64::{Engine, engine::general_purpose::STANDARD};
use bcrypt::HashParts;
use config::Secret;
use sha_crypt::{Params, PasswordHashRef, PasswordVerifier, ShaCrypt};

/// The highest bcrypt cost that is accepted, which is the most that `htpasswd -C` writes. Each
/// check then takes some seconds.
const BCRYPT_COST_MAX: u32 = 17;

/// The limit on the rounds of SHA-crypt. Each check then takes some seconds.
const SHA_ROUNDS_MAX: u32 = 10_000_000;

/// A password hash from an `htpasswd` file.
pub(super) enum PasswordHash {
    Bcrypt(Secret),
    /// `$5$` and `$6$` of crypt.
    ShaCrypt(Secret),
    /// `$apr1$` of Apache and `$1$` of crypt.
    Md5Crypt(Md5Crypt),
    /// An unsalted SHA-1 hash, written with the prefix `{SHA}`.
    Sha1([u8; 20]),
}

impl PasswordHash {
    /// Parses a password hash from an `htpasswd` file.
    pub(super) fn parse(text: &str) -> Result<Self, PasswordLineError> {
        let incomplete = |kind: &str| PasswordLineError::Damaged { kind: kind.into() };
        if let Some(rest) = text.strip_prefix("{SHA}") {
            let digest = STANDARD
                .decode(rest)
                .ok()
                .and_then(|digest| digest.try_into().ok());
            return digest.map(Self::Sha1).ok_or_else(|| incomplete("{SHA}"));
        }

        let Some((kind, rest)) = text.strip_prefix('$').and_then(|text| text.split_once('$'))
        else {
            return Err(unhashed(text));
        };

        match kind {
            "2y" | "2a" | "2b" => {
                let parts = text.parse::<HashParts>().map_err(|cause| {
                    PasswordLineError::DamagedBcrypt {
                        kind: format!("${kind}$"),
                        cause,
                    }
                })?;
                check_cost("cost", parts.get_cost(), BCRYPT_COST_MAX)?;
                Ok(Self::Bcrypt(Secret::new(text)))
            }
            "5" | "6" => {
                let rounds = sha_rounds(text, if kind == "5" { 43 } else { 86 })
                    .ok_or_else(|| incomplete(&format!("${kind}$")))?;
                check_cost("number of rounds", rounds, SHA_ROUNDS_MAX)?;
                Ok(Self::ShaCrypt(Secret::new(text)))
            }
            "apr1" | "1" => {
                let magic = if kind == "1" { "$1$" } else { "$apr1$" };
                Md5Crypt::parse(magic, rest)
                    .map(Self::Md5Crypt)
                    .ok_or_else(|| incomplete(magic))
            }
            _ => Err(PasswordLineError::Unsupported),
        }
    }

    /// Whether the password matches this hash. Takes milliseconds or longer.
    pub(super) fn verify(&self, password: &[u8]) -> bool {
        match self {
            Self::Bcrypt(hash) => bcrypt::verify(password, hash.reveal()).unwrap_or(false),
            Self::ShaCrypt(hash) => ShaCrypt::default()
                .verify_password(password, hash.reveal())
                .is_ok(),
            Self::Md5Crypt(hash) => hash.verify(password),
            Self::Sha1(hash) => is_equal(
                hash,
                digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, password).as_ref(),
            ),
        }
    }

    /// Whether somebody with the file could guess most passwords within a day.
    pub(super) fn is_weak(&self) -> bool {
        matches!(self, Self::Md5Crypt(_) | Self::Sha1(_))
    }
}

/// Compares two hashes in constant time.
pub(super) fn is_equal(hash: &[u8], computed: &[u8]) -> bool {
    aws_lc_rs::constant_time::verify_slices_are_equal(hash, computed).is_ok()
}

fn check_cost(what: &'static str, cost: u32, max: u32) -> Result<(), PasswordLineError> {
    if cost <= max {
        Ok(())
    } else {
        Err(PasswordLineError::TooCostly { what, max })
    }
}

/// Returns the number of rounds of a SHA-crypt hash such as `$5$rounds=5000$SALT$HASH`. `None` if
/// it is malformed, or `HASH` does not have `length` characters.
fn sha_rounds(text: &str, length: usize) -> Option<u32> {
    let fields: Vec<&str> = PasswordHashRef::new(text)
        .ok()?
        .as_str()
        .split('$')
        .skip(2)
        .collect();
    let (params, hash) = match fields[..] {
        [_, hash] => (Params::default(), hash),
        [params, _, hash] => (params.parse().ok()?, hash),
        _ => return None,
    };

    let is_whole = hash.len() == length
        && hash
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'/'));
    if !is_whole {
        return None;
    }

    // The rounds can only be had as text.
    params.to_string().strip_prefix("rounds=")?.parse().ok()
}

fn unhashed(text: &str) -> PasswordLineError {
    let is_des = text.len() == 13
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'/'));
    if is_des {
        PasswordLineError::Des
    } else {
        PasswordLineError::Unhashed
    }
}
