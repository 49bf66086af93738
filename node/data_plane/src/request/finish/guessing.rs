//! Slows down callers that send many wrong API keys or passwords.

use crate::request::{
    connection::ConnectionContext,
    rejection::{AuthenticationRejection, CredentialRefusal, Rejection},
};
use actors::credentials::api_keys::KeyRefusal;
use live::auth::PasswordRefusal;
use std::{sync::atomic::Ordering::Relaxed, time::Duration};

/// After this many unknown keys on one connection, each further one is answered after
/// `WRONG_KEY_DELAY`, which slows down guessing. Trusted proxies are exempt, because all their
/// callers would wait.
const WRONG_KEYS_MAX: u32 = 10;

pub(crate) const WRONG_KEY_DELAY: Duration = Duration::from_secs(1);

/// Counts a wrong API key or password on this connection. Returns whether there have been so many
/// that the rejection is delayed to slow down guessing.
pub(crate) fn count_and_check(rejection: &Rejection, connection: &ConnectionContext) -> bool {
    let Rejection::Unidentified(AuthenticationRejection { why: Some(why), .. }) = rejection else {
        return false;
    };

    let is_guess = matches!(
        why,
        CredentialRefusal::Key(KeyRefusal::Unknown)
            | CredentialRefusal::Password(PasswordRefusal::Wrong)
    );
    is_guess
        && !connection.is_trusted()
        && connection.wrong_keys.fetch_add(1, Relaxed) >= WRONG_KEYS_MAX
}
