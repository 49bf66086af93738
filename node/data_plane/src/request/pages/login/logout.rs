//! Ends login sessions on all nodes, when the user signs out or the issuer sends a back-channel
//! logout request.

use super::{Failure, PageResult, invalid, redirect_to};
use crate::request::{
    features::{
        plain_page::{notice_page, signed_out},
        small_body::read_whole,
    },
    rejection::LoginRefusal,
    state::{context::RequestContext, login_visit::LoginVisit, response_body::ResponseBody},
};
use actors::credentials::{
    claims::Claims,
    session::{Browser, Session, SessionMark},
    token_verifier::TokenRefusal,
};
use bytes::Bytes;
use cluster::{offload, replica::Record};
use config::{DONE_PLACEHOLDER, unix_seconds};
use http::{Method, Response};
use live::{auth::LiveLogin, snapshot::UsedLogin};
use protocol::{incoming_body::IncomingBody, request_target::query_values};
use records::{RecordWriteError, ReplicatedRecords};
use serde_json::Value;
use std::sync::Arc;

const EVENT: &str = "http://schemas.openid.net/event/backchannel-logout";
const BODY_MAX: usize = 16 << 10;

/// The maximum age of a logout token, in seconds. Replayed later, it would end the user's later
/// sessions.
const TOKEN_AGE_MAX: u64 = 10 * 60;

const CONFIRMATION: &str = "<form method=\"post\"><button>Sign out</button></form>\n\
                            <p><a href=\"/\">Stay signed in</a></p>";

/// Ends the browser's sessions, one for each login provider, and sends the browser to the issuer of
/// the first. If another site or a prefetch may have caused the request, the user is asked first.
pub(super) async fn by_user(visit: &LoginVisit, context: &mut RequestContext) -> PageResult {
    if !visit.is_intended {
        return match *context.method() {
            Method::GET | Method::HEAD => Ok(notice_page(
                "Do you want to sign out?",
                CONFIRMATION,
                context,
            )),
            _ => Err(invalid(
                "logout requires a POST or a link from a page on this host",
            )),
        };
    }

    let first_session = end_all_sessions(visit, context).await?;
    if !visit.is_navigation {
        return Ok(signed_out());
    }

    match first_session {
        Some((used, session)) => to_issuer(visit, used, Some(session), context).await,
        None => to_issuer(visit, &visit.logins[0], None, context).await,
    }
}

/// Ends the browser's session with each login provider, and returns the first of them. All are
/// tried, even after a failure, and the first failure is reported.
async fn end_all_sessions<'v>(
    visit: &'v LoginVisit,
    context: &mut RequestContext,
) -> Result<Option<(&'v UsedLogin, Session)>, Failure> {
    let mut first_session = None;
    let mut first_failure = None;
    for used in &visit.logins {
        let jar = visit.jar(used);
        let session = jar.session();
        jar.keep_one_browser(Browser::without_logins, context);
        let Ok((session, _)) = session else {
            jar.remove_session(&mut context.service_edits);
            continue;
        };

        let ended = end_session(&used.login, &session, context).await;

        // A browser can be sent to only one issuer at a time. The cookies of further sessions stay,
        // although the sessions have ended, so that `done` finds them and sends the browser to
        // their issuers, too.
        let is_further_session = first_session.is_some();
        let keeps_cookie = is_further_session && ended.is_ok() && visit.is_navigation;
        if !keeps_cookie {
            jar.remove_session(&mut context.service_edits);
        }

        first_session.get_or_insert((&**used, session));
        if let Err(failure) = ended {
            first_failure.get_or_insert(failure);
        }
    }

    match first_failure {
        Some(failure) => Err(failure),
        None => Ok(first_session),
    }
}

/// Ends a session at all nodes, with the sessions that it has replaced.
pub(super) async fn end_session(
    login: &LiveLogin,
    session: &Session,
    context: &RequestContext,
) -> Result<(), Failure> {
    let ids = session.ids();
    let user: Arc<str> = session.subject().into();
    let end = move |records: &ReplicatedRecords, provider: &str| {
        let mut changed = Vec::new();
        for id in ids.into_iter().flatten() {
            changed.extend(records.end_sessions(
                provider,
                SessionMark::Own(id),
                Some(&user),
                &user,
            )?);
        }
        Ok(changed)
    };

    record_logout(login, end, context).await
}

/// Redirects the browser to the issuer's logout. Otherwise the issuer's own session would sign the
/// user in again at the next page.
async fn to_issuer(
    visit: &LoginVisit,
    used: &UsedLogin,
    session: Option<Session>,
    context: &RequestContext,
) -> PageResult {
    let policy = &used.login.policy;
    let done = visit.page_address(used, "done");
    let Some(url) = issuer_logout_url(&used.login, session.is_some(), context).await else {
        return redirect_to(303, &done, &[]);
    };

    // These are the parameters of OpenID Connect RP-Initiated Logout 1.0, section 2.
    let mut standard = vec![
        ("client_id", &*policy.client.client_id),
        ("post_logout_redirect_uri", &done),
    ];
    if let Some(session) = &session
        && let Some(token) = session.id_token.as_deref()
    {
        standard.push(("id_token_hint", token));
    }

    // A parameter that is configured, or is in the URL already, replaces the standard one. A
    // configured empty value removes it.
    let query = url.split_once('?').map_or("", |(_, query)| query);
    let mut parameters = Vec::new();
    for (name, value) in standard {
        let is_replaced = policy.logout.parameters.contains_key(name)
            || query_values(query, name).next().is_some();
        if !is_replaced {
            parameters.push((name, value));
        }
    }

    let configured: Vec<_> = policy
        .logout
        .parameters
        .iter()
        .map(|(name, value)| (&**name, value.replace(DONE_PLACEHOLDER, &done)))
        .collect();
    for (name, value) in &configured {
        if !value.is_empty() {
            parameters.push((name, value));
        }
    }

    redirect_to(303, &url, &parameters)
}

async fn issuer_logout_url(
    login: &LiveLogin,
    has_session: bool,
    context: &RequestContext,
) -> Option<String> {
    // Without a session there is no ID token, and an issuer that needs it would only show an error.
    let logout = &login.policy.logout;
    if logout.sends_id_token && !has_session {
        return None;
    }
    if let Some(url) = &logout.url {
        return Some(url.to_string());
    }

    let outbound = &context.connection.environment.pages.outbound;
    let endpoints = login.endpoints(outbound).await.ok()?;
    endpoints.end_session.clone()
}

/// Answers the request for the last page of a logout, to which the issuer sends the browser back.
/// If [`by_user`] has left the cookie of a further session, the browser goes on to that session's
/// issuer first.
pub(super) async fn done(visit: &LoginVisit, context: &mut RequestContext) -> PageResult {
    for used in &visit.logins {
        let jar = visit.jar(used);
        if let Some(session) = jar.signed_out_session() {
            jar.remove_session(&mut context.service_edits);
            return to_issuer(visit, used, Some(session), context).await;
        }
    }

    let ends_at = visit
        .logins
        .iter()
        .find_map(|used| used.login.policy.logout.ends_at.as_deref());
    match ends_at {
        Some(path) if path.starts_with('/') => redirect_to(303, &visit.site.address(path), &[]),
        Some(address) => redirect_to(303, address, &[]),
        None => Ok(notice_page(
            "You are signed out",
            "<p><a href=\"/\">Go to the home page</a></p>",
            context,
        )),
    }
}

/// Handles an issuer's logout request (OpenID Connect Back-Channel Logout 1.0).
pub(super) async fn by_issuer(
    visit: &LoginVisit,
    body: IncomingBody,
    context: &mut RequestContext,
) -> PageResult {
    let token = read_logout_token(body, context).await.ok_or_else(|| {
        invalid("back-channel logout requires a POST with a `logout_token` form field")
    })?;
    let outbound = context.connection.environment.pages.outbound.clone();

    // One login that accepts the token is enough. Otherwise the first refusal is reported.
    let mut is_accepted = false;
    let mut first_refusal = None;
    for used in &visit.logins {
        let identity = match used.login.verify(&token, &outbound).await {
            Ok(identity) => identity,
            Err(why) => {
                first_refusal.get_or_insert(why);
                continue;
            }
        };

        check_logout_token(&identity.claims, unix_seconds(context.wall_time()))
            .map_err(|why| invalid(why.to_string()))?;

        let end = move |records: &ReplicatedRecords, provider: &str| {
            end_sessions_of_token(&identity.claims, records, provider)
        };
        record_logout(&used.login, end, context).await?;
        is_accepted = true;
    }

    if !is_accepted {
        return Err(token_failure(first_refusal.expect("a visit has a login")));
    }
    Ok(Response::new(ResponseBody::whole(Bytes::new())))
}

fn token_failure(why: TokenRefusal) -> Failure {
    let refusal = if why == TokenRefusal::NoKeys {
        LoginRefusal::NotSignedOut
    } else {
        LoginRefusal::Invalid
    };
    Failure(refusal, format!("the logout token was rejected: {why}"))
}

async fn read_logout_token(body: IncomingBody, context: &mut RequestContext) -> Option<Vec<u8>> {
    let idle_timeout = context.connection.settings.listener.bounds.body_idle;
    let form = read_whole(body, BODY_MAX, idle_timeout)
        .await
        .unwrap_or(None);
    context.has_unread_body = form.is_none();
    if context.method() != Method::POST {
        return None;
    }

    let form = form?;
    let text = str::from_utf8(&form).ok()?;
    query_values(text.trim_end(), "logout_token").next()
}

/// Ends the issuer's session that a logout token names, or else all sessions of its user.
fn end_sessions_of_token(
    claims: &Claims,
    records: &ReplicatedRecords,
    provider: &str,
) -> Result<Vec<Record>, RecordWriteError> {
    let session_id = claims.text("sid");
    let user = claims.text("sub");
    let mark = match session_id.as_deref() {
        Some(session_id) => SessionMark::OfIssuer(session_id),
        None => SessionMark::User(user.as_deref().unwrap_or_default()),
    };

    records.end_sessions(provider, mark, user.as_deref(), &provider.into())
}

/// Why a verified token does not end a session.
#[derive(Debug, thiserror::Error)]
enum LogoutTokenError {
    #[error(
        "the logout token must contain the back-channel logout event and must not contain `nonce`"
    )]
    NotLogout,
    #[error("the logout token must contain `sid` or `sub`")]
    NoSubject,
    #[error("the logout token must have been issued within 10 minutes of the current time")]
    Stale,
}

/// Checks the claims of a logout token (Back-Channel Logout, section 2.6). An ID token must not
/// pass for one.
fn check_logout_token(claims: &Claims, now: u64) -> Result<(), LogoutTokenError> {
    let members = claims.members();
    let has_event = members
        .get("events")
        .is_some_and(|events| events[EVENT].is_object());
    if !has_event || members.contains_key("nonce") {
        return Err(LogoutTokenError::NotLogout);
    }

    if claims.text("sid").is_none() && claims.text("sub").is_none() {
        return Err(LogoutTokenError::NoSubject);
    }

    let issued = members.get("iat").and_then(Value::as_f64);
    if issued.is_none_or(|issued| now.abs_diff(issued as u64) > TOKEN_AGE_MAX) {
        return Err(LogoutTokenError::Stale);
    }

    Ok(())
}

/// Runs `end`, which blocks, with the records and the provider's name, and sends the records that
/// it has changed to the other nodes.
async fn record_logout(
    login: &LiveLogin,
    end: impl FnOnce(&ReplicatedRecords, &str) -> Result<Vec<Record>, RecordWriteError> + Send + 'static,
    context: &RequestContext,
) -> Result<(), Failure> {
    let environment = context.connection.environment.clone();
    let provider = login.name().to_string();
    let written = offload(&**context.world(), move || {
        let changed = end(environment.pages.records(), &provider)?;
        if let Some(cluster) = &environment.cluster_node {
            cluster.send_records(&changed);
        }
        Ok(())
    });

    written.await.map_err(|why: RecordWriteError| {
        Failure(
            LoginRefusal::NotSignedOut,
            format!("cannot record the logout: {why}"),
        )
    })?;

    login.count("ended");
    Ok(())
}
