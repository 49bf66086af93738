//! Hashes and verifies passwords with Argon2id. Hashes are stored in the standard PHC string
//! format.

use argon2::{Argon2, Params, PasswordHash, PasswordHasher, PasswordVerifier};
use icu_normalizer::ComposingNormalizerBorrowed;
use std::borrow::Cow;

/// The minimum length of a password, in characters.
const LENGTH_MIN: usize = 8;
/// The maximum length of a password, in bytes.
const LENGTH_MAX: usize = 256;

/// The limit on the memory cost of a stored Argon2 hash, in KiB; `PASSES_MAX` limits its passes.
/// Without them, checking a password could take any amount of memory and time. shoal's own hashes
/// use 19 MiB and 2 passes.
const MEMORY_MAX_KIB: u32 = 128 * 1024;
const PASSES_MAX: u32 = 8;

/// A dummy password hash. It is checked where a login has no real hash, so that the login takes as
/// long as with one. Nobody knows a password that has this hash.
pub(super) const STAND_IN: &str = "$argon2id$v=19$m=19456,t=2,p=1$AAAAAAAAAAAAAAAAAAAAAA$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

/// Hashes a new password, which takes about 20 milliseconds. For an invalid password, the error
/// states the rules that it has to meet.
pub(crate) fn hash_password(password: &str, salt: [u8; 16]) -> Result<String, String> {
    if password.chars().count() < LENGTH_MIN
        || password.len() > LENGTH_MAX
        || password.chars().any(char::is_control)
    {
        return Err(format!(
            "password must be at least {LENGTH_MIN} characters and at most {LENGTH_MAX} bytes \
             long, with no line breaks or other control characters"
        ));
    }

    // The default of the crate is what OWASP recommends: 19 MiB, 2 passes, 1 lane.
    let hash = Argon2::default().hash_password_with_salt(&normalize(password.as_bytes()), &salt);
    hash.map(|hash| hash.to_string())
        .map_err(|error| format!("cannot hash the password: {error}"))
}

/// Whether a password matches a hash. Takes about 20 milliseconds. No password matches a hash that
/// is damaged or too costly.
pub(super) fn is_right(hash: &str, password: &[u8]) -> bool {
    let Some(hash) = parse(hash) else {
        return false;
    };
    Argon2::default()
        .verify_password(&normalize(password), &hash)
        .is_ok()
}

/// Whether a stored password hash is well-formed and within the cost limits. Otherwise no password
/// can match it.
pub(super) fn is_usable(hash: &str) -> bool {
    parse(hash).is_some()
}

fn parse(hash: &str) -> Option<PasswordHash> {
    let hash = PasswordHash::new(hash).ok()?;
    let cost = Params::try_from(&hash).ok()?;
    (cost.m_cost() <= MEMORY_MAX_KIB
        && cost.t_cost() <= PASSES_MAX
        && hash.salt.is_some()
        && hash.hash.is_some())
    .then_some(hash)
}

/// Normalises a password by RFC 8265 (section 4.2), because keyboards and systems write the same
/// accents and spaces as different characters.
fn normalize(password: &[u8]) -> Cow<'_, [u8]> {
    let Ok(text) = str::from_utf8(password) else {
        return password.into();
    };
    if text.is_ascii() {
        return password.into();
    }

    let spaced: String = text
        .chars()
        .map(|c| {
            if c.is_whitespace() && !c.is_control() {
                ' '
            } else {
                c
            }
        })
        .collect();

    ComposingNormalizerBorrowed::new_nfc()
        .normalize(&spaced)
        .into_owned()
        .into_bytes()
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_right_for_its_own_hash_only() {
        let hash = hash_password("correct horse", [7; 16]).expect("a password");
        assert!(
            hash.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"),
            "{hash}"
        );
        assert!(is_right(&hash, b"correct horse"));
        assert!(!is_right(&hash, b"correct horsf"));
        assert!(!is_right(&hash, b"correct horse\xff"));
        assert!(is_usable(STAND_IN));
    }

    #[test]
    fn the_same_accents_and_spaces_are_the_same_password() {
        let hash = hash_password("cre\u{300}me bru\u{302}le\u{301}e", [7; 16]).expect("a password");
        assert!(is_right(
            &hash,
            "cr\u{e8}me\u{a0}br\u{fb}l\u{e9}e".as_bytes()
        ));
        assert!(!is_right(&hash, b"creme brulee"));
    }

    #[test]
    fn a_password_is_neither_short_nor_endless() {
        for (password, fits) in [
            ("1234567", false),
            ("12345678", true),
            ("ééééééé", false),
            ("correct\nhorse", false),
            (&*"x".repeat(256), true),
            (&*"x".repeat(257), false),
        ] {
            assert_eq!(
                hash_password(password, [7; 16]).is_ok(),
                fits,
                "{password:?}"
            );
        }
    }

    #[test]
    fn a_hash_made_with_other_settings_is_right_up_to_a_bound() {
        let params = Params::new(64, 1, 2, Some(16)).expect("settings");
        let hash = Argon2::from(params)
            .hash_password_with_salt(b"correct horse", &[7; 16])
            .expect("a hash")
            .to_string();
        assert!(is_right(&hash, b"correct horse"));

        for (cost, fits) in [
            ("m=65536,t=3,p=4", true),
            ("m=131073,t=1,p=1", false),
            ("m=4294967295,t=1,p=1", false),
            ("m=64,t=9,p=1", false),
        ] {
            assert_eq!(
                is_usable(&hash.replace("m=64,t=1,p=2", cost)),
                fits,
                "{cost}"
            );
        }

        for damaged in [
            "",
            "$argon2id$",
            "$argon2id$v=19$m=64,t=1,p=2$c2FsdHNhbHQ",
            "$2y$10$abc",
        ] {
            assert!(
                !is_usable(damaged) && !is_right(damaged, b""),
                "{damaged:?}"
            );
        }
    }
}
