//! Decides whether the caller of a tunnel, a WebSocket or a stream may go on after it was admitted.
//!
//! Access ends with a logout, and when a certificate, an API key, a client or one of the cluster's
//! own tokens is no longer valid. The expiry of a token or a session does not end it, because those
//! are short by design.

use super::context::{AcceptedCaller, RequestContext, RequestReport};
use crate::{
    outbound::request_body::AccessEnd,
    request::{
        connection::ConnectionContext,
        rejection::{CredentialRefusal, Rejection},
    },
};
use actors::credentials::{
    api_keys::{ApiKeyRegistry, KeyRefusal},
    client_link,
    identity::{Credential, Identity},
    session::SessionHandle,
};
use config::{AuthProvider, LimitMode, TokenKeySource};
use smallvec::SmallVec;
use std::{
    future::pending,
    sync::Arc,
    time::{Duration, SystemTime},
};
use tokio::time::sleep;

/// How often the credentials of an open connection are checked.
pub(in crate::request) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The least time between two logout checks of an open stream. Each revoked token wakes all open
/// streams, so without a pause many revocations would keep the node busy.
const LOGOUT_PAUSE: Duration = Duration::from_millis(250);

/// The providers that have accepted a caller.
#[derive(Clone, Copy)]
pub(crate) struct Acceptance<'a> {
    /// The index of the last one.
    pub(crate) last: Option<u32>,
    /// Each with its own identity. May be empty if there is only one.
    pub(crate) all: &'a [AcceptedCaller],
}

/// What a caller was admitted with.
pub(in crate::request) struct OpenAccess {
    connection: Arc<ConnectionContext>,
    session: Option<Arc<SessionHandle>>,
    /// The providers that have accepted the caller and are not in shadow mode.
    proofs: SmallVec<(Arc<AuthProvider>, Arc<Identity>), 1>,
}

impl RequestContext {
    /// Returns the future that ends a stream of this request. `None` without credentials.
    #[inline]
    pub(in crate::request) fn access_end(&self) -> Option<AccessEnd> {
        OpenAccess::end_of(&self.connection, &self.report, self.acceptance())
    }

    pub(in crate::request) fn acceptance(&self) -> Acceptance<'_> {
        Acceptance {
            last: self.accepted_by,
            all: &self.accepted_callers,
        }
    }
}

impl OpenAccess {
    #[inline]
    pub(in crate::request) fn end_of(
        connection: &Arc<ConnectionContext>,
        report: &RequestReport,
        accepted: Acceptance<'_>,
    ) -> Option<AccessEnd> {
        let has_certificate = connection.tls.as_ref().is_some_and(|it| it.chain.is_some());
        if report.identity.is_none() && !has_certificate {
            return None;
        }

        Some(Self::new(connection, report, accepted).end())
    }

    pub(in crate::request) fn new(
        connection: &Arc<ConnectionContext>,
        report: &RequestReport,
        accepted: Acceptance<'_>,
    ) -> Self {
        let only = accepted.last.zip(report.identity.clone());
        let callers = match accepted.all {
            [] => only.as_slice(),
            all => all,
        };

        let mut proofs = SmallVec::new();
        for live in report.route.iter().flat_map(|live| &live.providers) {
            if let Some((_, identity)) = callers.iter().find(|(index, _)| *index == live.index)
                && live.provider.mode == LimitMode::Enforce
            {
                proofs.push((live.provider.clone(), identity.clone()));
            }
        }

        let of_each = callers.iter().map(|(_, identity)| identity);
        let mut identities = report.identity.iter().chain(of_each);
        Self {
            connection: connection.clone(),
            session: identities.find_map(|identity| identity.session.clone()),
            proofs,
        }
    }

    /// Refuses a caller whose credentials are no longer valid.
    pub(in crate::request) fn check(&self) -> Result<(), Rejection> {
        let environment = &self.connection.environment;
        let wall = environment.world.wall_time();
        if let Some(session) = &self.connection.tls {
            self.connection.check_certificate(session, wall)?;
        }

        for (provider, identity) in &self.proofs {
            check_records(identity, provider, &environment.keys, wall)
                .map_err(|why| Rejection::of_open_connection(CredentialRefusal::Key(why)))?;
        }
        Ok(())
    }

    fn end(self) -> AccessEnd {
        Box::pin(async move {
            tokio::select! {
                biased;
                () = self.until_logout() => {}
                () = self.until_refused() => {}
            }
        })
    }

    async fn until_refused(&self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            if self.check().is_err() {
                return;
            }
        }
    }

    async fn until_logout(&self) {
        let Some(session) = &self.session else {
            return pending().await;
        };

        let environment = &self.connection.environment;
        let revoked = environment.pages.records().token_revoked.clone();
        loop {
            // Subscribe before the check, so that no revocation in between is missed.
            let revocation = revoked.notified();
            if session.is_revoked(&environment.keys.issued) {
                return;
            }
            revocation.await;
            sleep(LOGOUT_PAUSE).await;
        }
    }
}

/// Checks a caller against the cluster's records of keys, tokens and clients.
fn check_records(
    identity: &Arc<Identity>,
    provider: &AuthProvider,
    records: &ApiKeyRegistry,
    wall: SystemTime,
) -> Result<(), KeyRefusal> {
    if let Credential::ApiKey(id) = identity.credential
        && let Some(key) = records.get(id)
    {
        key.check_valid(wall)?;
    }

    let policy = provider.token_policy();
    let is_own_token = policy.is_some_and(|it| matches!(it.keys, TokenKeySource::Cluster));
    if is_own_token && records.is_token_revoked(&identity.claims) {
        return Err(KeyRefusal::Revoked);
    }

    match client_link::admit(identity.clone(), provider, Some(records)) {
        Ok(_) => Ok(()),
        Err(refused) => Err(refused.why),
    }
}
