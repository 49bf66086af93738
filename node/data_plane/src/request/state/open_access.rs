//! Decides whether the caller of a tunnel, a WebSocket or a stream may go on after it was admitted.
//!
//! Access ends with a logout, and when a certificate, an API key, a client or one of the cluster's
//! own tokens is no longer valid. The expiry of a token or a session does not end it, because those
//! are short by design.

use super::context::RequestReport;
use crate::request::{
    connection::ConnectionContext,
    rejection::{CredentialRefusal, Rejection},
};
use actors::credentials::{
    api_keys::{ApiKeyRegistry, KeyRefusal},
    client_link,
    identity::{Credential, Identity},
};
use config::{AuthProvider, LimitMode, TokenKeySource};
use std::{
    future::pending,
    pin::Pin,
    sync::Arc,
    time::{Duration, SystemTime},
};
use tokio::time::sleep;

/// How often the credentials of an open connection are checked.
pub(in crate::request) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The least time between two logout checks of an open stream. Each revoked token wakes all open
/// streams, so without a pause many revocations would keep the node busy.
const LOGOUT_PAUSE: Duration = Duration::from_millis(250);

/// A future that completes once a caller's access has ended.
pub(crate) type AccessEnd = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

/// What a caller was admitted with.
pub(in crate::request) struct OpenAccess {
    connection: Arc<ConnectionContext>,
    identity: Option<Arc<Identity>>,
    /// The provider that has accepted the caller, unless it is in shadow mode.
    provider: Option<Arc<AuthProvider>>,
}

impl OpenAccess {
    /// `accepted_by` is the index of the provider that has accepted the caller. Returns `None` for a
    /// caller without credentials.
    #[inline]
    pub(in crate::request) fn of(
        connection: &Arc<ConnectionContext>,
        report: &RequestReport,
        accepted_by: Option<u32>,
    ) -> Option<Self> {
        let has_certificate = connection.tls.as_ref().is_some_and(|it| it.chain.is_some());
        if report.identity.is_none() && !has_certificate {
            return None;
        }

        Some(Self::new(connection, report, accepted_by))
    }

    pub(in crate::request) fn new(
        connection: &Arc<ConnectionContext>,
        report: &RequestReport,
        accepted_by: Option<u32>,
    ) -> Self {
        let mut providers = report.route.iter().flat_map(|live| &live.providers);
        let accepting = providers.find(|live| Some(live.index) == accepted_by);
        let enforcing = accepting.filter(|live| live.provider.mode == LimitMode::Enforce);

        Self {
            connection: connection.clone(),
            identity: report.identity.clone(),
            provider: enforcing.map(|live| live.provider.clone()),
        }
    }

    /// Refuses a caller whose credentials are no longer valid.
    pub(in crate::request) fn check(&self) -> Result<(), Rejection> {
        let environment = &self.connection.environment;
        let wall = environment.world.wall_time();
        if let Some(session) = &self.connection.tls {
            self.connection.check_certificate(session, wall)?;
        }

        let (Some(identity), Some(provider)) = (&self.identity, &self.provider) else {
            return Ok(());
        };
        check_records(identity, provider, &environment.keys, wall)
            .map_err(|why| Rejection::of_open_connection(CredentialRefusal::Key(why)))
    }

    pub(in crate::request) fn end(self) -> AccessEnd {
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
        let Some(session) = self.identity.as_ref().and_then(|it| it.session.as_ref()) else {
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
