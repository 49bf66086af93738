//! Answers requests that end before a route's action runs, such as CORS preflights, redirects to
//! HTTPS and requests for built-in paths.

use super::{
    listener_paths::{self, ListenerPath},
    redirect,
};
use crate::{
    protocol::incoming_body::IncomingBody,
    request::{
        Admission,
        admit::{bans, pressure},
        context::RequestContext,
        features::{
            cors,
            login::{self, LoginVisit},
        },
        finish::own_answer,
        head::CheckedRequest,
        rejection::Rejection,
        response_body::ResponseBody,
        step::apart,
    },
};
use config::{CorsPolicy, Importance};
use http::{HeaderValue, Method, Response, request::Parts};

pub enum EarlyAnswer<'a> {
    Rejected(Rejection),
    /// The request is for a built-in path of the listener, such as `/metrics`.
    Page(ListenerPath, Box<CheckedRequest<'a>>),
    /// A request for a path of the browser login, such as its callback, or a navigation that is
    /// redirected to sign in.
    Login(Box<LoginVisit>),
    /// A CORS preflight for this method.
    Preflight {
        cors: &'a CorsPolicy,
        method: Method,
    },
    /// A request over http on a listener that redirects to https.
    RedirectToHttps {
        status: u16,
        location: HeaderValue,
    },
}

impl From<Rejection> for EarlyAnswer<'_> {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

impl EarlyAnswer<'_> {
    #[deny(
        clippy::wildcard_enum_match_arm,
        clippy::match_wildcard_for_single_variants
    )]
    pub(in crate::request) fn reads_body(&self) -> bool {
        match self {
            Self::Page(page, _) => page.needs_body(),
            Self::Login(visit) => visit.needs_body(),
            Self::Rejected(_) | Self::Preflight { .. } | Self::RedirectToHttps { .. } => false,
        }
    }
}

pub(in crate::request) async fn respond(
    admission: Admission<'_>,
    parts: &mut Parts,
    body: IncomingBody,
    context: &mut RequestContext,
) -> Result<Response<ResponseBody>, Rejection> {
    let Err(answer) = admission else {
        unreachable!("a request that is admitted is answered by its action")
    };

    match answer {
        EarlyAnswer::Rejected(why) => Err(why),
        EarlyAnswer::Page(page, mut checked) => {
            // Issuing a token may take the hash of a password. Other pages cost little, and are
            // needed most under overload.
            if page.is_costly() {
                let admitted = bans::check(&checked, None, context)
                    .and_then(|()| pressure::admit(context, || Importance::Normal));
                admitted.inspect_err(|_| context.has_unread_body = true)?;
            }

            // A limit may count by a forwarded header.
            checked.write_origin(&mut parts.headers);
            apart(|| listener_paths::serve_page(page, &checked, parts, body, context)).await
        }
        EarlyAnswer::Login(visit) => Box::pin(login::respond(visit, body, context)).await,
        EarlyAnswer::Preflight { cors, method } => Ok(own_answer(
            cors::preflight_response(cors, &parts.headers, &method),
            context,
        )),
        EarlyAnswer::RedirectToHttps { status, location } => {
            Ok(own_answer(redirect::response(status, location), context))
        }
    }
}
