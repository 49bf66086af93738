//! Builds the HTML page that tells a browser user why a route has refused the request, and what to
//! do next. The status, error code and headers are the same as for a script.

use super::is_navigation;
use crate::request::{
    features::plain_page::{help_line, plain_page},
    rejection::Rejection,
    state::{context::RequestContext, response_body::ResponseBody},
};
use actors::credentials::identity::AccessDenial;
use config::{LoginPolicy, percent};
use http::{HeaderMap, Method, Response, StatusCode, request::Parts, uri::PathAndQuery};
use live::snapshot::{LiveProvider, LiveRoute};

pub(crate) struct RefusalPage {
    title: &'static str,
    /// The content of the page, as HTML.
    content: String,
}

impl RefusalPage {
    /// Returns the page that explains a rejection to the user. `None` if the request is not a
    /// browser's navigation, if the rejection has nothing to do with a login, or if the route's
    /// `errors` has its own page for it.
    pub(crate) fn new(
        rejection: &Rejection,
        parts: &Parts,
        context: &RequestContext,
    ) -> Option<Self> {
        let live = context.report.route.as_ref()?;
        let (provider, case) = provider_and_case(rejection, live, context)?;
        if !is_navigation(parts) {
            return None;
        }
        if let Some(pages) = &live.route.errors
            && pages
                .for_own(rejection.status().as_u16(), rejection.code())
                .is_some()
        {
            return None;
        }

        let policy = provider.provider.login()?;
        let start = start_link(
            provider.provider.name.as_str(),
            policy,
            page_to_return_to(parts),
        );

        let Wording {
            title,
            text,
            actions,
        } = case.wording(&start, policy);

        Some(Self {
            title,
            content: format!(
                "<p>{text}</p>\n{actions}\n{}",
                help_line(rejection.code(), context)
            ),
        })
    }

    pub(crate) fn replace_body(
        self,
        response: &mut Response<ResponseBody>,
        context: &RequestContext,
    ) {
        let (head, body) =
            plain_page(response.status(), self.title, &self.content, context).into_parts();
        response.headers_mut().extend(head.headers);
        *response.body_mut() = body;
    }
}

/// The kinds of refusal that have a page.
enum Case {
    /// The request has no valid session, and was not redirected to a login, as for a posted form.
    NoSession,
    /// The user is signed in, but is not allowed on the route.
    NoAccess,
    /// The node cannot tell at the moment whether the session is still valid.
    Unconfirmed,
    Banned,
}

struct Wording {
    title: &'static str,
    text: &'static str,
    /// The links and buttons with which the user can go on, as HTML.
    actions: String,
}

impl Case {
    /// `start` is the URL that begins a login.
    fn wording(self, start: &str, policy: &LoginPolicy) -> Wording {
        let other_account =
            format!("<p><a href=\"{start}&amp;account=other\">Use another account</a></p>");

        match self {
            Self::NoSession => Wording {
                title: "The form was not submitted",
                text: "Your session has expired, or the form was submitted from another site.",
                actions: format!("<p><a href=\"{start}\">Sign in</a></p>\n{other_account}"),
            },
            Self::NoAccess => Wording {
                title: "Access denied",
                text: "You are signed in, but your account does not have permission to view this \
                     page.",
                actions: format!(
                    "{other_account}\n\
                     <form method=\"post\" action=\"{}/logout\"><button>Sign out</button></form>",
                    policy.path
                ),
            },
            Self::Unconfirmed => Wording {
                title: "Unable to verify your session",
                text: "This page is temporarily unavailable. Try again later.",
                actions: String::new(),
            },
            Self::Banned => Wording {
                title: "Your requests are blocked",
                text: "Too many of your requests were rejected. Try again later.",
                actions: String::new(),
            },
        }
    }
}

/// Finds the login provider that a rejection is about. `None` if the rejection has no page.
fn provider_and_case<'l>(
    rejection: &Rejection,
    live: &'l LiveRoute,
    context: &RequestContext,
) -> Option<(&'l LiveProvider, Case)> {
    let mut logins = live
        .providers
        .iter()
        .filter(|live| live.provider.login().is_some());
    if let Some((index, _)) = rejection.ended_session() {
        let provider = logins.find(|provider| provider.index == index)?;
        return Some((provider, Case::NoSession));
    }

    match rejection {
        // Signing in with another account would not help with these.
        Rejection::Forbidden(AccessDenial::Network | AccessDenial::Method) => None,
        Rejection::Value(_) if rejection.status() != StatusCode::FORBIDDEN => None,
        Rejection::Forbidden(_)
        | Rejection::TokenForbidden(..)
        | Rejection::Condition
        | Rejection::Value(_) => {
            let session = context.report.identity.as_ref()?.session.as_ref()?;
            let provider = logins.find(|live| *live.provider.name.as_str() == *session.provider)?;
            Some((provider, Case::NoAccess))
        }
        Rejection::Stale => Some((logins.next()?, Case::Unconfirmed)),
        Rejection::Banned(_) => Some((logins.next()?, Case::Banned)),
        _ => None,
    }
}

/// Returns the URL that begins a login and then returns to the page `to`, escaped for use in HTML.
pub(crate) fn start_link(provider: &str, policy: &LoginPolicy, to: &str) -> String {
    format!(
        "{}/start?provider={}&amp;to={}",
        policy.path,
        percent::encode(provider),
        percent::encode(to)
    )
}

/// Returns the page to go back to after a login. For a submitted form, that is the page with the
/// form.
fn page_to_return_to(parts: &Parts) -> &str {
    let page = if parts.method == Method::GET {
        parts.uri.path_and_query().map(PathAndQuery::as_str)
    } else if header_text(&parts.headers, "sec-fetch-site") == Some("same-origin") {
        header_text(&parts.headers, "referer")
    } else {
        None
    };
    page.unwrap_or("/")
}

fn header_text<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    headers.get(name)?.to_str().ok()
}
