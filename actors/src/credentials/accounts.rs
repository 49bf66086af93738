//! The names of accounts, which are the clients that callers create for themselves.

use crate::credentials::record_content::ClientProfile;
use aws_lc_rs::digest;
use std::sync::Arc;

/// How the name of an account's client begins.
pub const ACCOUNT_PREFIX: &str = "account-";

/// How many bytes of a hash follow [`ACCOUNT_PREFIX`], in hexadecimal digits.
const HASH_BYTES: usize = 16;

/// Returns the name of the client of a subject at an issuer. Every node derives the same one, and
/// no caller can choose it.
pub fn client_name(issuer: &str, subject: &str) -> Arc<str> {
    let named = format!("{} {issuer} {subject}", issuer.len());
    let hash = digest::digest(&digest::SHA256, named.as_bytes());
    let digits: String = hash.as_ref()[..HASH_BYTES]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    format!("{ACCOUNT_PREFIX}{digits}").into()
}

pub fn is_account(client: &str) -> bool {
    client.strip_prefix(ACCOUNT_PREFIX).is_some_and(|digits| {
        digits.len() == 2 * HASH_BYTES && digits.bytes().all(|digit| digit.is_ascii_hexdigit())
    })
}

/// Whether a client's `ref` may be the value of `{client_ref}`.
///
/// An account begins with its owner's subject there. That is no id of the operator's: user 1001 of
/// an issuer is not customer 1001.
pub(super) fn may_use_reference(profile: &ClientProfile) -> bool {
    !is_account(&profile.name) || profile.is_reference_allowed || profile.reference_source.is_some()
}
