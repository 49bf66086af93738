//! The steps of the browser login during admission: takes session cookies out of a request,
//! recognises the login's own pages, and sends a refused browser to its issuer.

use super::{bans, head::path_and_query, hooks::BanHooks};
use crate::request::{
    features::login::{is_navigation, serves},
    rejection::Rejection,
    state::{
        early_answer::EarlyAnswer,
        facts::RequestFacts,
        head::{Arrival, CheckedRequest},
        login_visit::{LoginCookies, LoginPath, LoginVisit, Site},
    },
    values::credentials::is_of_trusted_page,
};
use actors::credentials::session::SessionSeal;
use config::unix_seconds;
use http::{Method, request::Parts};
use live::snapshot::{LiveLogins, LiveRoute, UsedLogin};
use std::{cmp::Reverse, sync::Arc};

/// Removes shoal's login session cookies if the configuration has no login. Browsers still send
/// those issued under an earlier configuration, which a rollback would make valid again. The
/// session cookies of another gateway behind this one are passed on.
#[inline(never)]
pub(crate) fn remove_former_sessions(parts: &mut Parts, hooks: &impl RequestFacts) {
    let has_own_session = LoginCookies::has_session(&parts.headers, |sealed| {
        hooks
            .keys()
            .is_some_and(|keys| SessionSeal::is_of(keys, sealed))
    });
    if has_own_session {
        LoginCookies::take(&mut parts.headers);
    }
}

/// Takes the login cookies out of the head, and ends the request early if it is for a page of a
/// login.
#[cold]
pub(crate) fn begin<'a>(
    logins: &LiveLogins,
    checked: &mut CheckedRequest<'a>,
    parts: &mut Parts,
    arrival: &Arrival<'a, '_>,
    hooks: &mut (impl RequestFacts + BanHooks),
) -> Result<(), EarlyAnswer<'a>> {
    checked.login_cookies = LoginCookies::take(&mut parts.headers);
    let (directory, page) = match checked.path.text.rsplit_once('/') {
        Some((directory, "start")) => (directory, LoginPath::Start),
        Some((directory, "callback")) => (directory, LoginPath::Callback),
        Some((directory, "logout")) => (directory, LoginPath::Logout),
        Some((directory, "done")) => (directory, LoginPath::Done),
        Some((directory, "backchannel")) => (directory, LoginPath::Backchannel),
        _ => return Ok(()),
    };

    let serving = logins_serving(logins, directory, checked, parts, arrival);
    if serving.is_empty() {
        return Ok(());
    }
    let visit = LoginVisit::new(page, serving, checked, parts);

    // Bans of an address do not apply to a caller with a session, here as on routes. `Done`, the
    // last page of a logout, is exempt because its caller has just given up its session.
    let now = unix_seconds(hooks.wall_time());
    let is_exempt_from_bans = page == LoginPath::Done
        || visit
            .logins
            .iter()
            .any(|used| visit.session_id(used, now).is_some());
    if !is_exempt_from_bans {
        bans::check(checked, None, hooks)?;
    }

    Err(EarlyAnswer::Login(visit))
}

/// Returns the logins that have their pages in `directory` and serve this request, the closest
/// match first.
fn logins_serving(
    logins: &LiveLogins,
    directory: &str,
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    arrival: &Arrival<'_, '_>,
) -> Vec<Arc<UsedLogin>> {
    let mut found = Vec::new();
    for used in logins.all() {
        if *used.login.policy.path == *directory
            && let Some(closeness) = serves(used, &checked.path.text, checked, parts, arrival)
        {
            found.push((closeness, used));
        }
    }

    found.sort_by_key(|(closeness, _)| Reverse(*closeness));
    found.into_iter().map(|(_, used)| used.clone()).collect()
}

/// Answers a request that a route refuses: a browser's navigation without a session starts a login,
/// and others get the rejection.
#[cold]
pub(crate) fn refuse<'a>(
    why: Rejection,
    live: &LiveRoute,
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    arrival: &Arrival<'_, '_>,
) -> EarlyAnswer<'a> {
    let Some((provider_index, _)) = why.ended_session() else {
        return why.into();
    };

    let Some(used) = login_of_provider(provider_index, live, arrival) else {
        return why.into();
    };
    if parts.method != Method::GET || !is_navigation(parts) {
        return why.into();
    }

    let callback = format!("{}/callback", used.login.policy.path);
    let mut visit = LoginVisit::new(LoginPath::Start, vec![used.clone()], checked, parts);
    visit.target = path_and_query(checked);
    visit.has_callback = serves(used, &callback, checked, parts, arrival).is_some();
    visit.document = live.route.place.document().map(String::from);
    visit.refusal = Some(why);

    EarlyAnswer::Login(visit)
}

fn login_of_provider<'s>(
    index: u32,
    live: &LiveRoute,
    arrival: &Arrival<'_, 's>,
) -> Option<&'s Arc<UsedLogin>> {
    let provider = live
        .providers
        .iter()
        .find(|provider| provider.index == index)?;
    arrival
        .snapshot
        .logins
        .as_ref()?
        .named(provider.provider.name.as_str())
}

impl LoginVisit {
    fn new(
        page: LoginPath,
        logins: Vec<Arc<UsedLogin>>,
        checked: &CheckedRequest<'_>,
        parts: &Parts,
    ) -> Box<Self> {
        Box::new(Self {
            page,
            logins,
            site: Site::from_head(checked),
            cookies: checked.login_cookies.clone().unwrap_or_default(),
            target: checked.query.to_string(),
            refusal: None,
            document: None,
            has_callback: true,
            is_navigation: is_navigation(parts),
            is_intended: is_intended(parts, checked),
        })
    }
}

/// Whether the user has asked for the page, rather than another site or the browser's prefetching.
fn is_intended(parts: &Parts, checked: &CheckedRequest<'_>) -> bool {
    match parts.method {
        Method::POST => is_of_trusted_page(parts, checked, None),
        Method::GET => {
            // `none` means that the user has typed the address or used a bookmark. A prefetch has
            // `Sec-Purpose`.
            let site = parts
                .headers
                .get("sec-fetch-site")
                .map(|site| site.as_bytes());
            matches!(site, Some(b"same-origin" | b"none"))
                && !parts.headers.contains_key("sec-purpose")
        }
        _ => false,
    }
}
