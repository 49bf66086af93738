//! Why an `htpasswd` file cannot be used. No error holds a name, a password or a hash.

use bcrypt::BcryptError;
use std::str::Utf8Error;

#[derive(Debug, thiserror::Error)]
#[error("line {line} {source}")]
pub struct PasswordFileError {
    /// Counted from 1.
    pub(super) line: u32,
    pub(super) source: PasswordLineError,
}

/// What is wrong with a line. The messages follow its number, as in "line 3 has no name before the
/// colon".
#[derive(Debug, thiserror::Error)]
pub enum PasswordLineError {
    #[error("is not UTF-8, in which callers send their names")]
    NotUtf8(#[source] Utf8Error),
    #[error("has no colon between a name and a hash")]
    NoColon,
    #[error("has no name before the colon")]
    NoName,
    #[error(
        "has a password that is not hashed, or in an unknown way; make a hash of it with \
         `htpasswd -B FILE NAME`"
    )]
    Unhashed,
    #[error(
        "has a password in crypt's DES, of which only eight characters count; make a hash of it \
         with `htpasswd -B FILE NAME`"
    )]
    Des,
    #[error(
        "has a hash of a kind that is not supported; make a new one with `htpasswd -B FILE NAME`"
    )]
    Unsupported,
    #[error("has a hash of the kind `{kind}` that is damaged or cut off")]
    Damaged { kind: String },
    /// `cause` cannot be the source: it implements `Error` only with bcrypt's feature `std`.
    #[error("has a hash of the kind `{kind}` that is damaged or cut off")]
    DamagedBcrypt { kind: String, cause: BcryptError },
    #[error("has a hash whose {what} is above {max}, so that each check would take minutes")]
    TooCostly { what: &'static str, max: u32 },
}
