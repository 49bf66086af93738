//! Authenticates users of the admin API by name and password (HTTP Basic, RFC 7617).
//!
//! Checking a password is slow, so it happens before the request is handled. The result is stored
//! in the request's extensions.

use super::access::AccessPolicy;
use crate::{
    exchange::{error::AdminError, operator::Operator},
    node::Node,
    paths::{table::PathScope, target::AdminTarget},
};
use http::{HeaderMap, header, request::Parts};
use protocol::basic_credentials::{BasicCredentials, is_basic};
use records::passwords::{PasswordError, PasswordUser};
use std::{
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

/// How long an operator is told to wait when a sign-in is refused because the node is checking too
/// many passwords.
const BUSY: Duration = Duration::from_secs(1);

/// A request extension with the result of checking an admin request's user name and password.
#[derive(Clone)]
struct SignIn(Result<PasswordUser, PasswordError>);

/// Checks the name and password of a request that has them.
pub(super) async fn check_user(access: &AccessPolicy, head: &mut Parts, node: &Node) {
    let Some(credentials) = basic_credentials(&head.headers) else {
        return;
    };
    let is_refused = access.check_host(head).is_err() || access.check_origin(head).is_err();

    // Health checks answer everybody, and at once.
    let is_health = AdminTarget::from_path(head.uri.path())
        .is_ok_and(|target| target.path.scope == PathScope::Health);
    if is_refused || is_health {
        return;
    }

    let checked = match parse(credentials) {
        Some((name, password)) => {
            let from = head
                .extensions
                .get::<SocketAddr>()
                .map_or(Ipv4Addr::UNSPECIFIED.into(), SocketAddr::ip);
            node.logins
                .check_password(&node.records, &name, &password, from)
                .await
        }
        None => Err(PasswordError::Wrong),
    };

    head.extensions.insert(SignIn(checked));
}

/// The operator whose name and password the request has. `None` if it has none.
pub(super) fn operator(head: &Parts) -> Option<Result<Operator, AdminError>> {
    basic_credentials(&head.headers)?;
    let checked = head
        .extensions
        .get::<SignIn>()
        .map_or(Err(PasswordError::Wrong), |SignIn(checked)| checked.clone());

    // The body may have taken seconds to arrive since the check.
    let checked = checked.and_then(|user| user.refreshed().ok_or(PasswordError::Wrong));
    Some(checked.map(Operator::from_user).map_err(|why| match why {
        PasswordError::Wrong => AdminError::WrongPassword,
        PasswordError::Throttled(wait) => AdminError::TooManyPasswords { wait },
        PasswordError::Busy => AdminError::TooManyPasswords { wait: BUSY },
    }))
}

/// The value of `Authorization`, if there is exactly one, and its scheme is `Basic`.
fn basic_credentials(headers: &HeaderMap) -> Option<&[u8]> {
    let mut given = headers.get_all(header::AUTHORIZATION).iter();
    let (Some(value), None) = (given.next(), given.next()) else {
        return None;
    };
    Some(value.as_bytes()).filter(|value| is_basic(value))
}

fn parse(authorization: &[u8]) -> Option<(String, Vec<u8>)> {
    let credentials = BasicCredentials::parse(authorization)?;
    let name = str::from_utf8(credentials.name()).ok()?;
    Some((name.into(), credentials.password().into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::{Engine, engine::general_purpose::STANDARD};

    #[test]
    fn a_password_may_have_colons_and_a_name_may_not() {
        for (text, expected) in [
            ("ana:a:b", Some(("ana", "a:b"))),
            ("ana:", Some(("ana", ""))),
            (":x", Some(("", "x"))),
            ("ana", None),
        ] {
            let parsed = parse(format!("Basic {}", STANDARD.encode(text)).as_bytes());
            assert_eq!(
                parsed,
                expected.map(|(name, password)| (name.into(), password.into())),
                "{text}"
            );
        }

        assert_eq!(parse(b"Basic ana:secret"), None);
    }
}
