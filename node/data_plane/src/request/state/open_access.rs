//! Keeps what the caller of a tunnel, a WebSocket or a stream was admitted with, and ends the stream
//! when its access does: at once after a logout, and else when `admit/recheck.rs` refuses it.

use super::context::{AcceptedCaller, RequestContext, RequestReport};
use crate::request::connection::ConnectionContext;
use actors::credentials::{identity::Identity, session::SessionHandle};
use config::ProviderName;
use futures_util::FutureExt;
use http::Method;
use live::snapshot::LiveRoute;
use outbound::request_body::AccessEnd;
use smallvec::SmallVec;
use std::{future::pending, net::IpAddr, sync::Arc, time::Duration};
use tokio::time::sleep;

/// How often the caller of an open connection is checked.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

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
pub(crate) struct OpenAccess {
    pub(crate) connection: Arc<ConnectionContext>,
    pub(crate) route: Option<Arc<LiveRoute>>,
    pub(crate) client_ip: IpAddr,
    pub(crate) method: Method,
    /// The providers that have accepted the caller, in the order of the route.
    pub(crate) proofs: SmallVec<(ProviderName, Arc<Identity>), 1>,
    session: Option<Arc<SessionHandle>>,
}

impl RequestContext {
    /// Returns the future that ends a stream of this request.
    pub(crate) fn access_end(&self) -> AccessEnd {
        OpenAccess::new(&self.connection, &self.report, self.acceptance()).end()
    }

    pub(crate) fn acceptance(&self) -> Acceptance<'_> {
        Acceptance {
            last: self.accepted_by,
            all: &self.accepted_callers,
        }
    }
}

impl OpenAccess {
    pub(crate) fn new(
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
            if let Some((_, identity)) = callers.iter().find(|(index, _)| *index == live.index) {
                proofs.push((live.provider.name.clone(), identity.clone()));
            }
        }

        let of_each = callers.iter().map(|(_, identity)| identity);
        let mut identities = report.identity.iter().chain(of_each);
        Self {
            connection: connection.clone(),
            route: report.route.clone(),
            client_ip: report.client_ip,
            method: report.method.clone(),
            session: identities.find_map(|identity| identity.session.clone()),
            proofs,
        }
    }

    pub(crate) fn end(mut self) -> AccessEnd {
        Box::pin(async move {
            let (session, connection) = (self.session.take(), self.connection.clone());
            tokio::select! {
                biased;
                () = Self::until_logout(session, &connection) => {}
                () = self.until_refused() => {}
            }
        })
    }

    async fn until_refused(&mut self) {
        loop {
            sleep(CHECK_INTERVAL).await;

            // Boxed, so that other streams need no memory for the call, and shared to be `Sync`.
            let has_opaque_token = self.proofs.iter().any(|(_, it)| it.introspected.is_some());
            let is_revoked = has_opaque_token && !self.ask_issuers().boxed().shared().await;
            if is_revoked || self.check().is_err() {
                return;
            }
        }
    }

    async fn until_logout(session: Option<Arc<SessionHandle>>, connection: &ConnectionContext) {
        let Some(session) = session else {
            return pending().await;
        };

        let environment = &connection.environment;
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
