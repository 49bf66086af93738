//! Refuses banned callers. `node/live/src/bans.rs` stores the bans.

use super::{hooks::BanHooks, identify::Identification};
use crate::request::{
    environment::RequestEnvironment, rejection::Rejection, state::head::CheckedRequest,
};
use actors::credentials::identity::{Client, Credential, Identity};
use config::Route;
use live::{
    bans::{BanCaller, FoundBan},
    snapshot::LiveRoute,
};
use std::{net::IpAddr, time::Duration};

/// Refuses a banned caller whose request has no route. A ban on the address does not apply to a
/// caller whose key, token or certificate was verified without waiting, so that one faulty script
/// does not lock out an office. It does apply to a caller with a password, which could otherwise go
/// on guessing.
#[inline(always)]
pub(crate) fn check(
    checked: &CheckedRequest<'_>,
    caller: Option<&Identity>,
    hooks: &mut impl BanHooks,
) -> Result<(), Rejection> {
    if hooks.has_bans() {
        refuse_if_banned(ban_caller(checked.origin.client_ip, caller), hooks)
    } else {
        Ok(())
    }
}

/// Refuses a banned caller on a route, before any asynchronous step. A session or an opaque token
/// that only waits for its renewal counts as verified, so bans of its address do not apply to it.
#[inline(always)]
pub(crate) fn check_on_route(
    live: &LiveRoute,
    checked: &CheckedRequest<'_>,
    caller: &Identification,
    hooks: &mut impl BanHooks,
) -> Result<(), Rejection> {
    if !hooks.has_bans() {
        return Ok(());
    }

    let mut subject = ban_caller(checked.origin.client_ip, caller.identity());
    subject.is_address_judged = subject.is_address_judged && !caller.awaits_only_renewals();
    subject.route = Some(live.route.id.as_str());
    refuse_if_banned(subject, hooks)
}

/// Refuses a banned client whose identity is known only after an asynchronous check of its
/// credential.
pub(crate) fn check_client(
    live: &LiveRoute,
    checked: &CheckedRequest<'_>,
    caller: &Identification,
    hooks: &mut impl BanHooks,
) -> Result<(), Rejection> {
    if !hooks.has_bans() {
        return Ok(());
    }

    let mut subject = ban_caller(checked.origin.client_ip, caller.identity());

    // `check_on_route` has dealt with the address already.
    subject.is_address_judged = false;
    subject.route = Some(live.route.id.as_str());
    refuse_if_banned(subject, hooks)
}

/// Refuses the caller of a stream or a tunnel that was banned after it had been admitted.
pub(super) fn check_open_connection(
    route: &Route,
    address: IpAddr,
    caller: Option<&Identity>,
    environment: &RequestEnvironment,
) -> Result<(), Rejection> {
    let mut subject = ban_caller(address, caller);
    subject.route = Some(route.id.as_str());
    verdict(find(subject, environment))
}

/// Returns how long a client that asks for a token is still banned. Services may accept the token
/// without asking the gateway.
pub(crate) fn time_left_for_client(
    client: &Client,
    address: IpAddr,
    environment: &RequestEnvironment,
) -> Option<Duration> {
    let subject = BanCaller {
        address,
        is_address_judged: false,
        client: Some(&client.name),
        route: None,
    };
    enforced(find(subject, environment))
}

fn find(subject: BanCaller<'_>, environment: &RequestEnvironment) -> Option<FoundBan> {
    if !environment.bans.is_used() {
        return None;
    }

    let settings = &environment.snapshot.load().reporting.bans;
    let now = environment.world.now();
    environment.bans.find(settings, subject, now)
}

fn ban_caller(address: IpAddr, caller: Option<&Identity>) -> BanCaller<'_> {
    BanCaller {
        address,
        is_address_judged: !caller.is_some_and(passes_address_bans),
        client: caller.map(|identity| &identity.client.name),
        route: None,
    }
}

fn passes_address_bans(identity: &Identity) -> bool {
    matches!(
        identity.credential,
        Credential::ApiKey(_) | Credential::Token(_) | Credential::Certificate(_)
    )
}

#[inline(never)]
fn refuse_if_banned(caller: BanCaller<'_>, hooks: &mut impl BanHooks) -> Result<(), Rejection> {
    verdict(hooks.find_ban(caller))
}

fn verdict(found: Option<FoundBan>) -> Result<(), Rejection> {
    match enforced(found) {
        Some(left) => Err(Rejection::Banned(left)),
        None => Ok(()),
    }
}

/// Returns the time that is left of a ban, unless its rule is in shadow mode.
fn enforced(found: Option<FoundBan>) -> Option<Duration> {
    found.filter(|ban| !ban.is_shadow()).map(|ban| ban.left)
}
