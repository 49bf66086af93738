//! Identifies a caller by the cookie of its session, and has that refreshed when it is due.

use super::{Site, cookies::CookieJar};
use crate::{
    live::{
        auth::{GrantError, HeaderEdit, LiveLogin, RefreshOrder, RefreshingMember},
        snapshot::LiveProvider,
    },
    outbound::upstream_credentials::secret_value,
    request::{CheckedRequest, RequestContext},
};
use actors::credentials::{
    identity::Identity,
    session::{Session, SessionFault, Standing},
    unix_seconds,
};
use config::Route;
use http::header;
use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

/// How long requests wait for a refresh that they can do without, and for one that they need.
const SHORT_WAIT: Duration = Duration::from_secs(2);
const LONG_WAIT: Duration = Duration::from_secs(20);

/// The kept result of a refresh may itself be due by now.
const ROUNDS_MAX: usize = 4;

/// The caller, and the access token for the endpoint.
pub(in crate::request) type SignedIn = (Arc<Identity>, Option<HeaderEdit>);

/// A session that has not ended.
pub(in crate::request) struct ShownSession {
    session: Session,
    has_current_seal: bool,
    standing: Standing,
}

impl ShownSession {
    /// Whether it can be used as it is. Otherwise it goes to [`renew`].
    pub(in crate::request) fn is_current(&self) -> bool {
        self.has_current_seal && self.standing == Standing::Good
    }

    pub(in crate::request) fn signed_in(mut self, login: &LiveLogin) -> SignedIn {
        let token = self.session.access.take().filter(|_| login.policy.tokens.forward);
        let edit =
            token.and_then(|token| secret_value(&format!("Bearer {token}"))).map(|value| HeaderEdit::Set(header::AUTHORIZATION, value));
        (Arc::new(self.session.into_identity(&login.policy)), edit)
    }
}

fn standing(session: &Session, (provider, login): (&LiveProvider, &LiveLogin), route: Option<&Route>, wall: SystemTime) -> Standing {
    let needed = route.into_iter().flat_map(|route| login.policy.claims_for(route));
    session.standing((&login.policy, provider.provider.stale_ok), needed, unix_seconds(wall))
}

pub(in crate::request) fn from_cookie(
    (provider, login): (&LiveProvider, &LiveLogin),
    route: Option<&Route>,
    checked: &CheckedRequest<'_>,
    wall: SystemTime,
) -> Result<ShownSession, SessionFault> {
    let sent = checked.login_cookies.as_deref().ok_or(SessionFault::Missing)?;
    let (session, has_current_seal) = CookieJar { login, site: &Site::of(checked), sent }.session()?;
    match standing(&session, (provider, login), route, wall) {
        Standing::Over(why) => Err(why),
        standing => Ok(ShownSession { session, has_current_seal, standing }),
    }
}

/// Refreshes the session as far as that is possible, and gives the browser its new cookie. `Err(None)` if it cannot be used at the moment.
pub(in crate::request) async fn renew(
    mut shown: ShownSession,
    (provider, login): (&LiveProvider, &Arc<LiveLogin>),
    (route, checked): (&Route, &CheckedRequest<'_>),
    context: &mut RequestContext,
) -> Result<SignedIn, Option<SessionFault>> {
    let environment = context.connection.environment.clone();
    let site = Site::of(checked);
    let jar = CookieJar { login, site: &site, sent: checked.login_cookies.as_deref().ok_or(SessionFault::Missing)? };
    let used = context.snapshot.logins.as_ref().and_then(|logins| logins.named(login.name())).cloned().ok_or(None)?;
    let world = &environment.world;
    let first_round = shown.session.round;
    for _ in 0..ROUNDS_MAX {
        let session = &mut shown.session;
        let (Standing::Due | Standing::NeedsRefresh, Some(token)) = (shown.standing, session.refresh.clone()) else { break };
        let issuer = login.policy.issuer.to_string();
        let subject = session.subject().into();
        let order = RefreshOrder { provider: login.name().into(), issuer, session: session.id, round: session.round, subject, token };
        let member = environment.cluster_node.clone().map(|member| member as Arc<dyn RefreshingMember>);
        let refresh = login.refresh(order, &environment.pages.outbound, member);
        let until = refresh.began + if shown.standing == Standing::Due { SHORT_WAIT } else { LONG_WAIT };
        let result = tokio::time::timeout(until.saturating_duration_since(world.now()), refresh.result()).await;
        let has_claims = match result.unwrap_or_else(|_| Err(GrantError::Failed("the issuer has not answered yet".into()))) {
            Ok(grant) => {
                let has_claims = grant.claims.is_some();
                session.take(grant, &login.policy, &used.wanted_claims());
                has_claims
            }
            Err(GrantError::Refused(why)) => {
                context.note_login(format!("the session is not refreshed: {why}"));
                jar.remove_session(context);
                return Err(Some(SessionFault::RefreshRefused));
            }
            Err(GrantError::Failed(why)) => {
                context.note_login(format!("the session is not refreshed: {why}"));
                break;
            }
        };
        shown.standing = standing(session, (provider, login), Some(route), world.wall_time());
        if shown.standing == Standing::NeedsRefresh && !has_claims {
            shown.standing = Standing::Over(SessionFault::Outdated);
        }
    }
    // Also for a request that is refused, because the old refresh token is spent.
    if (shown.session.round != first_round || !shown.has_current_seal)
        && let Err(why) = jar.set_session(&shown.session, unix_seconds(world.wall_time()), context)
    {
        context.note_login(why);
        jar.remove_session(context);
        return Err(Some(SessionFault::Outdated));
    }
    match shown.standing {
        Standing::Good | Standing::Due => Ok(shown.signed_in(login)),
        Standing::NeedsRefresh => Err(None),
        Standing::Over(why) => Err(Some(why)),
    }
}
