//! Why an `htpasswd` file cannot be used. No error holds a name, a password or a hash.

use bcrypt::BcryptError;
use std::str::Utf8Error;

#[derive(Debug, thiserror::Error)]
#[error("line {line}: {source}")]
pub struct PasswordFileError {
    /// Counted from 1.
    pub(super) line: u32,
    pub(super) source: PasswordLineError,
}

/// What is wrong with a line. The messages follow its number, as in "line 3: missing user name".
#[derive(Debug, thiserror::Error)]
pub enum PasswordLineError {
    #[error("invalid UTF-8; save the file as UTF-8")]
    NotUtf8(#[source] Utf8Error),
    #[error("missing `:` between the user name and the password hash")]
    NoColon,
    #[error("missing user name before `:`")]
    NoName,
    #[error(
        "password is in plain text or an unknown hash format; hash it with `htpasswd -B FILE NAME`"
    )]
    Unhashed,
    #[error(
        "unsupported DES crypt hash, which uses only the first eight characters of the password; \
         rehash with `htpasswd -B FILE NAME`"
    )]
    Des,
    #[error("unsupported hash type; rehash with `htpasswd -B FILE NAME`")]
    Unsupported,
    #[error("malformed or truncated `{kind}` hash")]
    Damaged { kind: String },
    /// `cause` cannot be the source: it implements `Error` only with bcrypt's feature `std`.
    #[error("malformed or truncated `{kind}` hash")]
    DamagedBcrypt { kind: String, cause: BcryptError },
    #[error("the hash's {what} exceeds {max}; each password check would take minutes")]
    TooCostly { what: &'static str, max: u32 },
}
