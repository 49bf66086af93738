//! Answers the requests that admission ends before a route acts: the listener's own paths, the
//! pages of the login, preflights, redirects to HTTPS and rejections. They use steps of several
//! stages.

mod listener_paths;
mod login;
pub mod token_service;
pub(super) mod unparsed_head;

use crate::request::{
    admit::bans,
    features::{cors, overload::pressure, redirect},
    finish::own_answer,
    rejection::Rejection,
    state::{
        admitted::Admission, context::RequestContext, early_answer::EarlyAnswer,
        response_body::ResponseBody,
    },
    step::boxed_step,
};
use config::Importance;
use http::{Response, request::Parts};
use protocol::incoming_body::IncomingBody;

pub(crate) async fn respond(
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
                if let Err(why) = admitted {
                    context.has_unread_body = true;
                    return Err(why);
                }
            }

            // The page that shows a caller's limits needs the forwarding headers, such as
            // `X-Forwarded-For`, because a limit may count by one of them.
            checked.write_origin(&mut parts.headers);
            boxed_step(|| listener_paths::serve_page(page, &checked, parts, body, context)).await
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
