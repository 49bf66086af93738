//! Opens the endpoint's half of a tunnel, with the balancing, breakers and retries of requests.
//! Nothing has been sent while connecting fails, so another endpoint can always be tried.

use super::{
    ForwardContext,
    attempt::Attempt,
    deadlines::AttemptDeadlines,
    retries::{AfterFailure, Retries},
    wait_before_retry,
};
use crate::request::{
    rejection::Rejection,
    send::outgoing::OwnRequest,
    state::{prepared::Outgoing, upstream_request::AttemptBody},
};
use http::{HeaderMap, Method, uri::PathAndQuery};
use outbound::upstream::Tunnel;

pub(crate) async fn connect(
    to: &Outgoing<'_>,
    context: &mut ForwardContext<'_>,
) -> Result<Tunnel, Rejection> {
    let service = to.service();
    let deadlines = to.route.route.tunnel_deadlines_at(&service.service);
    let deadlines = AttemptDeadlines::new(deadlines, context.started, None, context.world);

    context.attempts.service = Some(service.clone());
    service.budget.deposit(context.started);
    context.attempts.permit = Some(service.state.breaker().acquire_request()?);

    // An attempt asks its request whether it may be repeated. This one is never sent.
    let mut request = to.build(OwnRequest {
        method: Method::GET,
        path: PathAndQuery::from_static("/"),
        raw_query: None,
        headers: HeaderMap::new(),
        body: AttemptBody::Empty,
        made_for: None,
    });

    let mut retries = Retries::new(to);
    loop {
        let tried = retries.tried;
        let mut attempt = Attempt::start(
            &mut request,
            service,
            &deadlines,
            &to.affinity,
            tried,
            context,
        )?;
        let mut failure = match attempt.open_tunnel(&to.route.route.matcher, context).await {
            Ok(tunnel) => return Ok(tunnel),
            Err(failure) => failure,
        };

        match retries.after_failure(&mut failure, &mut attempt, &deadlines, context) {
            AfterFailure::ResendAtOnce => {}
            AfterFailure::RetryAfter(delay) => wait_before_retry(delay, context).await,
            AfterFailure::GiveUp => return Err(failure.into()),
        }
    }
}
