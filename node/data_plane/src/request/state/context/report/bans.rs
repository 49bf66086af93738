//! Counts a finished request for the rules that ban callers.

use super::{EndedRequest, RequestReport};
use crate::request::rejection::CredentialRefusal;
use actors::credentials::{identity::Credential, token_verifier::TokenRefusal};
use cluster::bans::BanTime;
use config::AuthProvider;
use http::StatusCode;
use live::bans::{BanCaller, StruckAt};
use std::sync::Arc;

impl RequestReport {
    /// Notes what tells guessing from a script that keeps sending its expired opaque token. An
    /// issuer calls both inactive.
    pub(crate) fn note_for_bans(&mut self, provider: &AuthProvider, why: &CredentialRefusal) {
        let notes = self.rules.get_or_insert_default();
        let is_inactive = *why == CredentialRefusal::Token(TokenRefusal::Inactive);
        notes.has_inactive_token |= is_inactive;
        if provider.login().is_some() {
            return;
        }

        // Providers that read only the same header have refused one and the same credential.
        let first = notes
            .refused_header
            .get_or_insert_with(|| provider.header.clone());
        let reads_elsewhere = provider.query.is_some() || provider.cookie.is_some();
        if *first != provider.header || (reads_elsewhere && !is_inactive) {
            notes.has_new_credential = true;
        }
    }

    /// Counts the response against its caller, who is banned after too many that match a rule.
    #[inline(never)]
    pub(super) fn count_for_bans(&self, ended: &EndedRequest<'_>, status: StatusCode) {
        if !self.is_callers_fault(status) {
            return;
        }

        let caller = BanCaller {
            address: self.client_ip,
            is_address_judged: true,
            client: self.proven_client(),
            route: self.route_id(),
        };
        let time = BanTime {
            now: ended.now,
            wall: self.wall_time + ended.duration,
        };
        let at = match &self.route {
            Some(live) => StruckAt::Route(&live.route),
            None => {
                let authority = self.authority_text().unwrap_or_default();
                StruckAt::Nowhere {
                    host: authority.split(':').next().unwrap_or_default(),
                    path: self.path(),
                }
            }
        };

        ended.connection.environment.bans.count(
            &ended.settings.bans,
            caller,
            (status.as_u16(), self.error_code),
            at,
            time,
        );
    }

    /// Whether the response may count towards a ban of its caller. A 5xx is not the caller's fault,
    /// a request that a ban has refused must not prolong it, and an outdated session cookie is no
    /// attempt to guess credentials.
    fn is_callers_fault(&self, status: StatusCode) -> bool {
        let has_old_cookie = self
            .rules
            .as_ref()
            .is_some_and(|rules| rules.is_refused_for_old_cookie);

        let repeats_old_token = status == StatusCode::UNAUTHORIZED
            && self
                .rules
                .as_ref()
                .is_some_and(|it| it.has_inactive_token && !it.has_new_credential);

        !status.is_server_error()
            && !repeats_old_token
            && !self.is_unread_request
            && !self.is_refused_by_ban()
            && !has_old_cookie
    }

    /// Returns the client only if the request has proven to be from it. Otherwise a revoked or
    /// stolen key could get its client banned.
    fn proven_client(&self) -> Option<&Arc<str>> {
        if self.has_refused_credential {
            return None;
        }

        let identity = self.identity.as_ref()?;
        let providers = &self.route.as_ref()?.providers;
        let is_exempt = match &identity.credential {
            // If an external authorisation service names no user, all its callers get the
            // provider's name. A ban of that name would hit them all.
            Credential::External(user) => providers
                .iter()
                .any(|live| live.provider.name.as_str() == &**user),
            // The sender of a webhook might not repeat the deliveries that a ban refuses.
            Credential::Webhook(_) => true,
            _ => false,
        };

        // A provider that a tenant has defined in a Kubernetes object can give a caller any name,
        // and so get another tenant's client banned.
        let is_trusted = providers.iter().all(|live| !live.is_of_object);
        (!is_exempt && is_trusted).then_some(&identity.client.name)
    }
}
