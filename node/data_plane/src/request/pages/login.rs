//! Implements the authorization code flow (OpenID Connect Core, section 3.1): redirects a browser
//! to the issuer, and creates a session when the browser returns.
//!
//! Nothing is stored on the node in between. The pending login travels in the parameter `state`,
//! sealed (encrypted and authenticated), and a cookie ties it to the browser.

mod logout;

use crate::request::{
    features::{
        login::{cookies::NO_KEYRING, refusal_page::start_link},
        overload::pressure,
        redirect,
    },
    finish,
    rejection::{LoginRefusal, Rejection},
    state::{
        context::RequestContext,
        login_visit::{LoginPath, LoginVisit},
        response_body::ResponseBody,
    },
    values::limit_keys::only_value,
};
use actors::credentials::session::{
    Browser, CallbackStep, Grant, PendingLogin, Session, SessionSeal,
};
use config::{Importance, LoginPolicy, TokenIssuer, unix_seconds};
use http::{HeaderValue, Method, Response, header};
use live::{
    auth::{GrantError, LiveLogin},
    snapshot::UsedLogin,
};
use outbound::{Outbound, upstream_credentials::form};
use protocol::{incoming_body::IncomingBody, request_target::query_values};
use telemetry::metrics::Unrouted;

/// A failed step of a login: what the user is shown, and the reason for operators.
struct Failure(LoginRefusal, String);

type PageResult = Result<Response<ResponseBody>, Failure>;

/// How a login goes on after the browser has returned from the issuer.
enum AfterCallback {
    /// The browser goes back to the page for which the login was begun.
    ReturnToPage,
    /// The login has to begin again, for this reason.
    BeginAgain(String),
}

/// The reason for which a browser login is begun: the page to return to, and the configuration
/// document of the route that has asked for the login.
#[derive(Default)]
struct Purpose<'a> {
    /// The path and query to return to after the login.
    to: &'a str,
    /// The configuration document of the route that has asked for the login.
    document: Option<&'a str>,
    /// Whether the login has already begun again once. It is not repeated another time.
    is_second: bool,
    /// Whether the user wants to switch accounts, so that the issuer has to ask again.
    is_for_other_account: bool,
}

fn invalid(why: impl Into<String>) -> Failure {
    Failure(LoginRefusal::Invalid, why.into())
}

fn unavailable(why: impl ToString) -> Failure {
    Failure(LoginRefusal::Unavailable, why.to_string())
}

pub(super) async fn respond(
    visit: Box<LoginVisit>,
    body: IncomingBody,
    context: &mut RequestContext,
) -> Result<Response<ResponseBody>, Rejection> {
    context.report.unrouted = Unrouted::OwnPage;
    context.has_unread_body |= visit.needs_body();

    // Only logins are shed under overload. Logouts have to work even then.
    if matches!(visit.page, LoginPath::Start | LoginPath::Callback) {
        pressure::admit(context, || Importance::Normal)?;
    }

    let result = match visit.page {
        LoginPath::Backchannel => logout::by_issuer(&visit, body, context).await,
        LoginPath::Logout => logout::by_user(&visit, context).await,
        _ if context.method() != Method::GET => Err(invalid("this page only accepts GET requests")),
        LoginPath::Start => start(&visit, context).await,
        LoginPath::Callback => callback(&visit, context).await,
        LoginPath::Done => logout::done(&visit, context).await,
    };

    let mut response = match result {
        Ok(response) => response,
        Err(Failure(refusal, why)) => {
            visit.logins[0].login.count("failed");
            context.note_login(why);
            let rules = context.report.rules.get_or_insert_default();
            rules.is_login_error_relayed = visit.parameter("error").is_some();
            return Err(Rejection::Login(refusal));
        }
    };

    response
        .headers_mut()
        .insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));

    Ok(finish::own_answer(response, context))
}

impl LoginVisit {
    /// Returns a query parameter. `None` if it is missing or repeated.
    fn parameter(&self, name: &str) -> Option<String> {
        String::from_utf8(only_value(query_values(&self.target, name))?).ok()
    }

    fn page_address(&self, used: &UsedLogin, page: &str) -> String {
        self.site
            .address(&format!("{}/{page}", used.login.policy.path))
    }
}

fn redirect_to(status: u16, address: &str, parameters: &[(&str, &str)]) -> PageResult {
    let separator = if parameters.is_empty() {
        ""
    } else if address.contains('?') {
        "&"
    } else {
        "?"
    };

    let location = config::header_text(format!("{address}{separator}{}", form(parameters)))
        .map_err(|_| invalid("the redirect URL is not a valid header value"))?;
    Ok(redirect::response(status, location))
}

/// Notes the link with which the error page offers another login attempt.
fn offer_another_attempt(used: &UsedLogin, to: &str, context: &mut RequestContext) {
    context.report.rules.get_or_insert_default().login_link =
        Some(start_link(used.login.name(), &used.login.policy, to));
}

/// Begins a login, for a route that has refused the browser or for a link to the start page.
async fn start(visit: &LoginVisit, context: &mut RequestContext) -> PageResult {
    if visit.refusal.is_some() {
        let purpose = Purpose {
            to: &visit.target,
            document: visit.document.as_deref(),
            ..Purpose::default()
        };
        return begin(visit, &visit.logins[0], purpose, context).await;
    }

    let named = visit.parameter("provider");
    let used = visit
        .logins
        .iter()
        .find(|used| named.as_ref().is_none_or(|name| name == used.login.name()));
    let used = used.ok_or_else(|| {
        invalid("`provider` does not match a login provider for this host and path")
    })?;

    let to = visit.parameter("to").unwrap_or_else(|| "/".into());
    let path = to.strip_prefix(&visit.site.address("")).unwrap_or(&to);
    if !is_local_path(path) {
        return Err(invalid("`to` must be a path on this host"));
    }

    let purpose = Purpose {
        to: path,
        is_for_other_account: visit.parameter("account").as_deref() == Some("other"),
        ..Purpose::default()
    };
    begin(visit, used, purpose, context).await
}

/// Whether a redirect to `path` stays on this host. Browsers read `//a` and `/\a` as the host `a`.
fn is_local_path(path: &str) -> bool {
    path.starts_with('/') && !path[1..].starts_with(['/', '\\']) && !path.contains(char::is_control)
}

/// Redirects the browser to the issuer, with the pending login sealed into `state`.
async fn begin(
    visit: &LoginVisit,
    used: &UsedLogin,
    purpose: Purpose<'_>,
    context: &mut RequestContext,
) -> PageResult {
    let login = &used.login;
    let jar = visit.jar(used);
    let now = unix_seconds(context.wall_time());
    let policy = &login.policy;
    let outbound = context.connection.environment.pages.outbound.clone();
    offer_another_attempt(used, purpose.to, context);

    if !visit.has_callback {
        return Err(unavailable(format!(
            "{}/callback is already used by a route in another configuration document; set a \
             different `path` for the provider",
            policy.path
        )));
    }

    // A cookie identifies the browser and counts its recent logins. Several in quick succession
    // mean that it is redirected in a loop, as when it does not keep the session cookie.
    let browser = Browser::latest(&jar.browsers()).cloned();
    let is_in_loop = browser
        .as_ref()
        .is_some_and(|browser| browser.is_in_loop(now));
    if is_in_loop && !purpose.is_for_other_account {
        // The count starts over, so that the user can try again from the error page.
        jar.keep_one_browser(Browser::without_logins, context);
        let why = match jar.session() {
            Ok(_) => "the session does not meet the route's requirements",
            Err(fault) => fault.text(),
        };
        return Err(invalid(format!(
            "login loop detected after three consecutive sign-ins: {why}"
        )));
    }

    let endpoints = login.endpoints(&outbound).await.map_err(unavailable)?;
    let seal = login.seal("state", visit.site.host());
    let browser = match browser {
        Some(browser) => browser,
        None => Browser::new(&new_secret(&seal, &outbound)?),
    };

    // The cookie is set even if the browser has it already, so that it does not expire during this
    // login.
    jar.set_browser(&browser, context);

    let mut pending = PendingLogin::new(
        purpose.to,
        new_secret(&seal, &outbound)?,
        (&browser, visit.session_id(used, now)),
        purpose.is_second,
        now,
    );
    pending.document = purpose.document.map(String::from);

    let state = seal
        .close(outbound.world.random_u64(), &pending)
        .ok_or_else(|| unavailable(NO_KEYRING))?;

    login.count("begun");
    let callback = visit.page_address(used, "callback");
    redirect_to_issuer(
        &endpoints.authorization,
        policy,
        &callback,
        &state,
        &pending,
        &purpose,
    )
}

fn new_secret(seal: &SessionSeal<'_>, outbound: &Outbound) -> Result<String, Failure> {
    let random = [outbound.world.random_u64(), outbound.world.random_u64()];
    seal.secret(random).ok_or_else(|| unavailable(NO_KEYRING))
}

/// Builds the authorization request (OpenID Connect Core, section 3.1.2.1), with PKCE.
fn redirect_to_issuer(
    address: &str,
    policy: &LoginPolicy,
    callback: &str,
    state: &str,
    pending: &PendingLogin,
    purpose: &Purpose<'_>,
) -> PageResult {
    let scope = policy.scopes.join(" ");
    let nonce = pending.nonce();
    let challenge = pending.challenge();
    let mut parameters = vec![
        ("response_type", "code"),
        ("client_id", &policy.client.client_id),
        ("redirect_uri", callback),
        ("scope", &scope),
        ("state", state),
        ("nonce", &nonce),
        ("code_challenge", &challenge),
        ("code_challenge_method", "S256"),
    ];

    for (name, value) in policy.parameters.iter() {
        // The configured `prompt` or `login_hint` could lead to the same account again.
        let is_left_out =
            purpose.is_for_other_account && matches!(&**name, "prompt" | "login_hint");
        if !is_left_out {
            parameters.push((name, value));
        }
    }

    if purpose.is_for_other_account {
        parameters.push(("prompt", policy.prompt_for_other_account()));
    }

    redirect_to(302, address, &parameters)
}

/// Handles the browser's return from the issuer.
async fn callback(visit: &LoginVisit, context: &mut RequestContext) -> PageResult {
    let (used, pending) = open_state(visit).ok_or_else(|| {
        invalid("`state` is missing, corrupt, or was not issued by this cluster for this host")
    })?;
    let now = unix_seconds(context.wall_time());
    offer_another_attempt(used, &pending.to, context);

    let browsers = visit.jar(used).browsers();
    let next = match pending.at_callback(&browsers, visit.session_id(used, now), now) {
        CallbackStep::Return => AfterCallback::ReturnToPage,
        CallbackStep::BeginAgain(why) => AfterCallback::BeginAgain(why.to_string()),
        CallbackStep::Exchange => complete(visit, used, &pending, context).await?,
    };

    match next {
        AfterCallback::ReturnToPage => redirect_to(302, &visit.site.address(&pending.to), &[]),
        AfterCallback::BeginAgain(why) if pending.is_second => Err(invalid(why)),
        AfterCallback::BeginAgain(why) => {
            context.note_login(format!("restarted the login: {why}"));
            let purpose = Purpose {
                to: &pending.to,
                document: pending.document.as_deref(),
                is_second: true,
                ..Purpose::default()
            };
            begin(visit, used, purpose, context).await
        }
    }
}

/// Returns the login that has sealed the parameter `state`, and what it has put in.
fn open_state(visit: &LoginVisit) -> Option<(&UsedLogin, PendingLogin)> {
    let state = visit.parameter("state").unwrap_or_default();
    visit.logins.iter().find_map(|used| {
        let seal = used.login.seal("state", visit.site.host());
        let (pending, _) = seal.open::<PendingLogin>(state.as_bytes())?;
        Some((&**used, pending))
    })
}

/// Completes a browser login at the issuer's callback: sets the session cookie, or returns why the
/// login has to begin again.
async fn complete(
    visit: &LoginVisit,
    used: &UsedLogin,
    pending: &PendingLogin,
    context: &mut RequestContext,
) -> Result<AfterCallback, Failure> {
    let login = &used.login;
    let outbound = context.connection.environment.pages.outbound.clone();

    if let Some(error) = visit.parameter("error") {
        let description = visit.parameter("error_description").unwrap_or_default();
        let why = format!("the issuer returned error `{error}`: {description}");
        return match error.as_str() {
            // Keycloak says so when its login page was open for too long.
            "temporarily_unavailable" if description == "authentication_expired" => {
                Ok(AfterCallback::BeginAgain(why))
            }
            "access_denied" => Err(Failure(LoginRefusal::Denied, why)),
            _ => Err(unavailable(why)),
        };
    }

    check_issuer(visit, login, &outbound).await?;

    let code = visit
        .parameter("code")
        .ok_or_else(|| invalid("the authorization response is missing `code`"))?;
    let callback = visit.page_address(used, "callback");
    let grant = match login.exchange(&code, pending, &callback, &outbound).await {
        Ok(grant) => grant,
        Err(GrantError::Refused(why)) => return Ok(AfterCallback::BeginAgain(why)),
        Err(GrantError::Denied(why)) => return Err(Failure(LoginRefusal::Denied, why)),
        Err(GrantError::Failed(why)) => return Err(unavailable(why)),
    };

    create_session(visit, used, pending, grant, context).await?;
    login.count("completed");
    Ok(AfterCallback::ReturnToPage)
}

/// Checks the parameter `iss`, so that the answer of one issuer is not taken to another (RFC 9207).
async fn check_issuer(
    visit: &LoginVisit,
    login: &LiveLogin,
    outbound: &Outbound,
) -> Result<(), Failure> {
    let endpoints = login.endpoints(outbound).await.map_err(unavailable)?;
    let is_accepted = match visit.parameter("iss") {
        Some(issuer) => is_own_issuer(&issuer, &login.policy),
        None => !endpoints.names_issuer,
    };

    if !is_accepted {
        return Err(invalid(
            "`iss` in the authorization response is missing or does not match the provider's \
             issuer",
        ));
    }
    Ok(())
}

fn is_own_issuer(issuer: &str, policy: &LoginPolicy) -> bool {
    match &policy.tokens.issuer {
        TokenIssuer::Entra(entra) => {
            config::entra_tenant(issuer).is_some_and(|(cloud, _)| cloud == entra.cloud)
        }
        TokenIssuer::Any | TokenIssuer::Exact(_) => *issuer == *policy.issuer,
    }
}

/// Makes a session of the issuer's grant, and sets its cookie in place of the browser's last one.
async fn create_session(
    visit: &LoginVisit,
    used: &UsedLogin,
    pending: &PendingLogin,
    grant: Grant,
    context: &mut RequestContext,
) -> Result<(), Failure> {
    let login = &used.login;
    let jar = visit.jar(used);
    let outbound = &context.connection.environment.pages.outbound;
    let id = outbound.world.random_u64();
    let now = grant.issued;
    let earlier = jar.session().ok().map(|(session, _)| session);

    // The session gets the claims that all routes of the host read, if they fit into the cookie,
    // and else those that are needed for the page to return to. With fewer, that page would only
    // begin another login.
    let [for_host, for_page, _] = used.wanted_claims(
        visit.site.host(),
        pending.document.as_deref(),
        earlier.as_ref(),
    );

    let candidates = [for_host, for_page].into_iter().map(|wanted| {
        let provider = (login.name(), &*login.policy);
        let mut session = Session::begin(id, grant.clone(), provider, &wanted, &login.keys.issued);

        // A new session of the same user remembers the id of the first, so that a logout ends both.
        if let Some(earlier) = &earlier
            && earlier.subject() == session.subject()
        {
            session.first_id = Some(earlier.first_id.unwrap_or(earlier.id));
        }
        session
    });
    let session = jar
        .first_that_fits(candidates, context)
        .map_err(unavailable)?;

    // If the browser was signed in to another account, that session is ended now, because no later
    // logout would end it.
    let continues_earlier = session.first_id.is_some();
    if !continues_earlier
        && let Some(of_other_account) = earlier.as_ref()
        && let Err(Failure(_, why)) = logout::end_session(login, of_other_account, context).await
    {
        context.note_login(why);
    }

    jar.set_session(&session, now, context)
        .map_err(unavailable)?;
    jar.keep_one_browser(|browser| browser.after_login(now), context);
    context.report.identity = Some(session.into_identity(login.name(), &login.policy).into());

    Ok(())
}
