//! Refuses a caller that is banned, and decides which responses count against it. `live/bans.rs` has the bans.

use super::{AdmitHooks, CheckedRequest, Rejection, context::RequestReport, identify::Identification};
use crate::live::bans::BanCaller;
use actors::credentials::identity::{Credential, Identity};
use http::StatusCode;
use std::sync::Arc;

/// Comes before anything waits. A key, token or certificate that was verified from memory passes a ban on its address, so that one
/// faulty script does not lock out an office. A password does not: the caller could go on guessing.
#[inline(always)]
pub(super) fn check(checked: &CheckedRequest<'_>, caller: Option<&Identity>, hooks: &mut impl AdmitHooks) -> Result<(), Rejection> {
    if !hooks.has_bans() {
        return Ok(());
    }
    let passes = |it: &Identity| matches!(it.credential, Credential::ApiKey(_) | Credential::Token(_) | Credential::Certificate(_));
    let is_address_judged = !caller.is_some_and(passes);
    let client = caller.map(|identity| &identity.client.name);
    refuse(BanCaller { address: checked.origin.client_ip, is_address_judged, client }, hooks)
}

/// For a client that is only known after a wait.
pub(super) fn check_client(checked: &CheckedRequest<'_>, caller: &Identification, hooks: &mut impl AdmitHooks) -> Result<(), Rejection> {
    let client = caller.identity().map(|identity| &identity.client.name);
    if hooks.has_bans() { refuse(BanCaller { address: checked.origin.client_ip, is_address_judged: false, client }, hooks) } else { Ok(()) }
}

#[inline(never)]
fn refuse(caller: BanCaller<'_>, hooks: &mut impl AdmitHooks) -> Result<(), Rejection> {
    hooks.find_ban(caller).filter(|found| !found.is_shadow()).map_or(Ok(()), |found| Err(Rejection::Banned(found.left)))
}

/// The caller that a response with this status counts against, if a rule names it.
pub(super) fn struck_caller(report: &RequestReport, status: StatusCode) -> Option<BanCaller<'_>> {
    let is_callers_fault = !status.is_server_error() && !report.is_unread_request && !report.is_refused_by_ban();
    is_callers_fault.then(|| BanCaller { address: report.client_ip, is_address_judged: true, client: proven_client(report) })
}

/// Otherwise a revoked or stolen key would be enough to have its client banned.
fn proven_client(report: &RequestReport) -> Option<&Arc<str>> {
    let (identity, live) = report.identity.as_ref().zip(report.route.as_ref()).filter(|_| !report.has_refused_credential)?;
    let is_shared = match &identity.credential {
        // A service that names no user gives all its callers the name of its provider.
        Credential::External(user) => live.providers.iter().any(|provider| provider.provider.name.as_str() == &**user),
        // A sender may not try again.
        Credential::Webhook(_) => true,
        _ => false,
    };
    // A tenant's own provider can give a caller any name.
    let is_trusted = live.providers.iter().all(|provider| !provider.is_of_object);
    (!is_shared && is_trusted).then_some(&identity.client.name)
}
