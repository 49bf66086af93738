//! Authenticates a caller by its session cookie, and refreshes the session when that is due.

use super::cookies::{CookieJar, SessionCookieError};
use crate::request::{
    environment::RequestEnvironment,
    state::{context::RequestContext, head::CheckedRequest, login_visit::Site},
};
use actors::credentials::{
    identity::Identity,
    session::{Grant, Session, SessionFault, Standing},
};
use config::{Route, unix_seconds};
use http::header;
use live::{
    auth::{GrantError, HeaderEdit, LiveLogin, RefreshRequest, RefreshingMember},
    snapshot::{LiveProvider, UsedLogin},
};
use outbound::upstream_credentials::secret_value;
use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

/// How long a request waits for a session refresh that it can do without.
const OPTIONAL_REFRESH_WAIT: Duration = Duration::from_secs(2);

/// How long a request waits for a session refresh that it needs.
const NEEDED_REFRESH_WAIT: Duration = Duration::from_secs(20);

/// The most times that a login session is refreshed for one request. More than one may be needed,
/// because a refresh can return a cached result that is itself due for a refresh.
const ROUNDS_MAX: usize = 4;

/// The error of [`renew`] for a session that has not ended.
const TEMPORARILY_UNUSABLE: Option<SessionFault> = None;

/// A signed-in caller's identity, and the header edit that passes its access token on to the
/// endpoint.
pub(crate) type SignedIn = (Arc<Identity>, Option<HeaderEdit>);

/// A login session from a request's cookies that has not ended, but may need a refresh.
pub(crate) struct PresentedSession {
    session: Session,
    /// False if the cookie has to be encrypted again.
    has_current_seal: bool,
    /// Whether the session is good, or should or must be refreshed.
    standing: Standing,
}

impl PresentedSession {
    /// Whether the session can be used as it is. Otherwise it goes to [`renew`].
    pub(crate) fn is_current(&self) -> bool {
        self.has_current_seal && self.standing == Standing::Good
    }

    pub(crate) fn signed_in(mut self, login: &LiveLogin) -> SignedIn {
        let edit = match self.session.access.take() {
            Some(token) if login.policy.tokens.forward => secret_value(&format!("Bearer {token}"))
                .map(|value| HeaderEdit::Set(header::AUTHORIZATION, value)),
            _ => None,
        };

        let identity = self.session.into_identity(login.name(), &login.policy);
        (Arc::new(identity), edit)
    }
}

/// Reads the session from the request's cookies. Fails if there is none, or it has ended.
pub(crate) fn from_cookie(
    (provider, login): (&LiveProvider, &LiveLogin),
    route: Option<&Route>,
    checked: &CheckedRequest<'_>,
    wall: SystemTime,
) -> Result<PresentedSession, SessionFault> {
    let sent = checked
        .login_cookies
        .as_deref()
        .ok_or(SessionFault::Missing)?;
    let jar = CookieJar {
        login,
        site: &Site::from_head(checked),
        sent,
    };
    let (session, has_current_seal) = jar.session()?;

    match standing(&session, provider, login, route, wall) {
        Standing::Over(why) => Err(why),
        standing => Ok(PresentedSession {
            session,
            has_current_seal,
            standing,
        }),
    }
}

/// Returns the header edits that remove an unreadable session cookie, so that the browser does not
/// send it with every request.
#[cold]
pub(crate) fn removal_of_cookie(
    login: &LiveLogin,
    checked: &CheckedRequest<'_>,
) -> Vec<HeaderEdit> {
    let mut edits = Vec::new();
    if let Some(sent) = checked.login_cookies.as_deref() {
        let jar = CookieJar {
            login,
            site: &Site::from_head(checked),
            sent,
        };
        jar.remove_session(&mut edits);
    }

    edits
}

/// Refreshes the session if possible, and sends the browser its new cookie.
///
/// `Err(Some(_))` says why the session has ended. `Err(None)` means that it cannot be used at the
/// moment, for example because the issuer is down, but may be later.
pub(crate) async fn renew(
    mut presented: PresentedSession,
    (provider, login): (&LiveProvider, &Arc<LiveLogin>),
    (route, checked): (&Route, &CheckedRequest<'_>),
    context: &mut RequestContext,
) -> Result<SignedIn, Option<SessionFault>> {
    let environment = context.connection.environment.clone();
    let site = Site::from_head(checked);
    let sent = checked
        .login_cookies
        .as_deref()
        .ok_or(SessionFault::Missing)?;
    let jar = CookieJar {
        login,
        site: &site,
        sent,
    };

    let logins = context.snapshot.logins.as_ref();
    let Some(used) = logins
        .and_then(|logins| logins.named(login.name()))
        .cloned()
    else {
        return Err(TEMPORARILY_UNUSABLE);
    };
    let renewal = Renewal {
        provider,
        login,
        used: &used,
        route,
        jar: &jar,
        environment: &environment,
    };

    // `round` counts the refreshes of a session.
    let first_round = presented.session.round;
    for _ in 0..ROUNDS_MAX {
        match renewal.refresh_if_due(&mut presented, context).await? {
            NextStep::CheckAgain => {}
            NextStep::Stop => break,
        }
    }

    // The cookie is also set for a request that is refused, because the old refresh token is spent.
    let is_cookie_outdated = presented.session.round != first_round || !presented.has_current_seal;
    if is_cookie_outdated
        && let Err(why) = jar.set_session(
            &presented.session,
            unix_seconds(environment.world.wall_time()),
            context,
        )
    {
        return Err(give_up(&why, &jar, context));
    }

    match presented.standing {
        Standing::Good | Standing::Due => Ok(presented.signed_in(login)),
        Standing::NeedsRefresh | Standing::Unconfirmed => Err(TEMPORARILY_UNUSABLE),
        Standing::Over(why) => Err(Some(why)),
    }
}

/// What stays the same over all refreshes of a session for one request.
struct Renewal<'a> {
    provider: &'a LiveProvider,
    login: &'a Arc<LiveLogin>,
    used: &'a UsedLogin,
    route: &'a Route,
    jar: &'a CookieJar<'a>,
    environment: &'a RequestEnvironment,
}

enum NextStep {
    /// The session has new tokens, which may themselves be due for a refresh.
    CheckAgain,
    /// No refresh is due, or a further one would not help.
    Stop,
}

impl Renewal<'_> {
    /// Refreshes the session once, and updates its standing. An error means that the session has
    /// ended and that its cookies are removed.
    async fn refresh_if_due(
        &self,
        presented: &mut PresentedSession,
        context: &mut RequestContext,
    ) -> Result<NextStep, Option<SessionFault>> {
        let wait = match presented.standing {
            Standing::Due => OPTIONAL_REFRESH_WAIT,
            Standing::NeedsRefresh => NEEDED_REFRESH_WAIT,
            _ => return Ok(NextStep::Stop),
        };
        let Some(request) = refresh_request(&presented.session, self.login) else {
            return Ok(NextStep::Stop);
        };

        match refresh(request, wait, self.login, self.environment).await {
            Ok(grant) => self.apply_grant(&grant, presented, context),
            Err(GrantError::Refused(why) | GrantError::Denied(why)) => {
                context.note_login(format!("cannot refresh the session: {why}"));
                self.jar.remove_session(&mut context.service_edits);
                Err(Some(SessionFault::RefreshRefused))
            }
            Err(GrantError::Failed(why)) => {
                context.note_login(format!("cannot refresh the session: {why}"));
                Ok(NextStep::Stop)
            }
        }
    }

    /// Puts the result of a refresh into the session, and updates its standing.
    fn apply_grant(
        &self,
        grant: &Grant,
        presented: &mut PresentedSession,
        context: &mut RequestContext,
    ) -> Result<NextStep, Option<SessionFault>> {
        if let Some(remark) = grant.remark.clone() {
            context.note_login(remark);
        }

        presented.session = match self.with_grant(&presented.session, grant, context) {
            Ok(renewed) => renewed,
            Err(why) => return Err(give_up(&why, self.jar, context)),
        };

        let session = &presented.session;
        let wall = self.environment.world.wall_time();
        let lacks_claims = !session.knows(self.login.policy.claims_for(self.route));

        // The route reads claims that the session lacks. If the refresh has brought no claims at
        // all, a new login may, so the session ends.
        if lacks_claims && grant.claims.is_none() {
            presented.standing = Standing::Over(SessionFault::Outdated);
            return Ok(NextStep::Stop);
        }

        presented.standing = standing(session, self.provider, self.login, Some(self.route), wall);
        if lacks_claims {
            let note = "the claims that this route uses are too large for the session cookies";
            context.note_login(note.into());
            return Ok(NextStep::Stop);
        }

        Ok(NextStep::CheckAgain)
    }

    /// Returns the session with the new tokens, and with as many claims as fit into the cookies.
    fn with_grant(
        &self,
        session: &Session,
        grant: &Grant,
        context: &mut RequestContext,
    ) -> Result<Session, SessionCookieError> {
        let host = self.jar.site.host();
        let document = self.route.place.document();
        let claim_sets = self.used.wanted_claims(host, document, Some(session));

        let candidates = claim_sets.into_iter().map(|claims| {
            let mut renewed = session.clone();
            renewed.take(grant.clone(), &self.login.policy, &claims);
            renewed
        });
        self.jar.first_that_fits(candidates, context)
    }
}

/// Returns `None` if the session has no refresh token.
fn refresh_request(session: &Session, login: &LiveLogin) -> Option<RefreshRequest> {
    let token = session.refresh.clone()?;
    Some(RefreshRequest {
        provider: login.name().into(),
        issuer: login.policy.issuer.to_string(),
        session: session.id,
        round: session.round,
        subject: session.subject().into(),
        token,
    })
}

/// Asks for new tokens. `wait` counts from the start of the refresh, which another request of the
/// session may have begun.
async fn refresh(
    request: RefreshRequest,
    wait: Duration,
    login: &Arc<LiveLogin>,
    environment: &RequestEnvironment,
) -> Result<Grant, GrantError> {
    let member = environment
        .cluster_node
        .clone()
        .map(|member| member as Arc<dyn RefreshingMember>);
    let refresh = login.refresh(request, &environment.pages.outbound, member);
    let time_left = (refresh.began + wait).saturating_duration_since(environment.world.now());

    match tokio::time::timeout(time_left, refresh.result()).await {
        Ok(result) => result,
        Err(_) => Err(GrantError::Failed(
            "timed out waiting for the issuer".into(),
        )),
    }
}

/// Ends a login session whose cookie cannot be set: removes its cookies, and notes `why` for
/// operators.
fn give_up(
    why: &SessionCookieError,
    jar: &CookieJar<'_>,
    context: &mut RequestContext,
) -> Option<SessionFault> {
    context.note_login(why.to_string());
    jar.remove_session(&mut context.service_edits);
    Some(SessionFault::Outdated)
}

/// Decides whether a session is good for `route`, needs a refresh, or has ended.
fn standing(
    session: &Session,
    provider: &LiveProvider,
    login: &LiveLogin,
    route: Option<&Route>,
    wall: SystemTime,
) -> Standing {
    let needed = route
        .into_iter()
        .flat_map(|route| login.policy.claims_for(route));
    session.standing(
        (&login.policy, provider.provider.stale_ok),
        needed,
        unix_seconds(wall),
    )
}
