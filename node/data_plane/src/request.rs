//! Serves one request in four stages: admit, prepare, act, finish.
//!
//! This file defines the order of the steps, with one line for each. The submodules implement them,
//! and no step calls the next. A step ends the request by returning an error. Optional async steps
//! are wrapped in `when`, so that they cost almost nothing when skipped.

pub mod act;
pub mod admit;
pub mod connection;
pub mod delivery;
pub mod environment;
mod failover;
pub mod features;
pub mod finish;
mod lookups;
pub mod pages;
pub mod prepare;
mod rejection;
pub mod send;
pub mod state;
mod step;
pub(crate) mod tunnel;
pub mod values;

pub use admit::choice::SkippedServices;
pub use admit::hooks::{AdmitHooks, AuthHooks, BanHooks, BodyHooks, LimitHooks, RoutingHooks};
pub use admit::identify::{GRANTED, MatchedRequest, PendingIdentity};
pub use admit::slots::{SLOT_RETRY_AFTER, SlotVerdict};
pub use admit::tunnel::tunnel_head;
pub use environment::page_resources::ListenerPaths;
pub use features::bodies::{BodyProspect, ForeseenChecks, predict_for_diff, predict_for_explain};
pub use features::conditions::{ConditionHooks, ExpressionUse};
pub use features::grpc_call::{PredictedCall, predict as predict_grpc_call};
pub use features::mirror::why_not_copied;
pub use features::overload::OverloadHooks;
pub use lookups::run_given as run_given_lookups;
pub(crate) use pages::unparsed_head::reject_unread;
pub use prepare::upstream_head::UpstreamHead;
pub use rejection::CredentialRefusal;
pub use rejection::Rejection;
pub use state::admitted::{Admission, AdmittedRequest, ForwardTarget, ResolvedAction};
pub use state::context::RequestContext;
pub use state::early_answer::EarlyAnswer;
pub(crate) use state::early_answer::ListenerPath;
pub use state::facts::{ChoiceHooks, RequestFacts};
pub use state::head::{Arrival, CheckedRequest, KeyInputs};
pub use state::limit_result::LimitResult;
pub use state::response_body::ResponseBody;
pub(crate) use step::boxed;
pub use tunnel::admit_tunnel;

use self::{
    act::{account, enqueue, files},
    admit::{
        action, bans, choice, conditions, head, identify, limits, login, mcp_login, operation,
        overload, pressure, routing, sent_path, slots, transparency,
    },
    connection::ConnectionContext,
    features::{
        bodies::{self, own_response},
        cache,
        compression::ResponseCompression,
        cost, grpc_call, mcp, mirror, operation_list, process, redirect, whole_response,
    },
    finish::{error_service, guessing},
    prepare::{caller_body, uploads},
    send::{forward, token_exchange},
    state::{
        prepared::PreparedAction,
        response_body::{Answer, Reply},
    },
    step::{boxed_step, when},
    values::{sent_values, transform},
};
use http::request::Parts;
use http_body::Body as _;
use protocol::{
    header_map,
    incoming_body::{IncomingBody, InterimResponses},
};
use std::sync::Arc;

/// Runs the admission stage, which decides from the head whether a request may use a route or is
/// answered at once. Only the signature of a webhook, and the name of an operation, need the body.
/// `explain` and `diff --impact` run this stage, too.
pub async fn admit<'a>(
    parts: &mut Parts,
    body: &mut IncomingBody,
    arrival: &Arrival<'a, '_>,
    kept: &'a mut routing::KeptRoute,
    hooks: &mut impl AdmitHooks,
) -> Admission<'a> {
    // Route. Session cookies are taken out first, so that no later step passes them on. Built-in
    // paths win over routes.
    let mut checked = head::check(parts, arrival, hooks)?;
    if arrival.snapshot.has_tunnels {
        admit::tunnel::refuse_request(&checked, arrival)?;
    }

    if let Some(logins) = &arrival.snapshot.logins {
        login::begin(logins, &mut checked, parts, arrival, hooks)?;
    } else if checked.head.has_cookies() {
        login::remove_former_sessions(parts, hooks);
    }

    if let Some(page) = ListenerPath::new(
        &checked,
        arrival.connection.listener,
        &arrival.snapshot.gateway.tokens,
    ) {
        return Err(EarlyAnswer::Page(page, Box::new(checked)));
    }

    if arrival.snapshot.uses_mcp
        && mcp_login::metadata(
            &checked,
            parts,
            arrival.connection.listener,
            arrival.snapshot,
        )
        .is_some()
    {
        return Err(EarlyAnswer::Page(ListenerPath::Resource, Box::new(checked)));
    }

    let live = routing::find_route(&mut checked, parts, arrival, kept, hooks)?;

    // Every rule has to see the headers that the endpoint gets, and placeholders read them before
    // credentials are removed.
    transparency::begin(live, &mut checked, parts, arrival, hooks)?;
    sent_values::keep(live, &mut checked, parts);

    // A version has its own document, and an operation its own `auth`. Other readings of the path
    // are compared with both.
    let live = routing::choose_version(live, &checked, parts, hooks)?;
    routing::check_route(live, &mut checked, parts, arrival, hooks)?;
    let mut live = routing::choose_operation(live, &checked, parts, hooks)?;
    sent_path::check(live, &mut checked, parts, arrival)?;

    // Caller. Bans and pressure need to know it, and precede all that waits, because hashes,
    // issuers and bodies are what a flood costs.
    let mut caller = identify::from_memory(live, parts, &checked, hooks);
    identify::remove_from_query(live, &mut checked, hooks);
    bans::check_on_route(live, &checked, &caller, hooks)?;
    pressure::check(live, &checked, &caller, parts, hooks)?;
    when(caller.is_pending(), || {
        identify::by_waiting(&mut caller, live, &checked, parts, body, hooks)
    })
    .await?;

    // Only an accepted caller, or its body, names an operation. That brings conditions, services
    // and limits, so it precedes those.
    let matched = live;
    when(live.has_body_operations, || {
        operation::choose(
            &mut live,
            &mut caller,
            &mut checked,
            parts,
            body,
            arrival,
            hooks,
        )
    })
    .await?;
    conditions::evaluate(live, &mut checked, &mut caller, parts, hooks);

    // Destination. It precedes overload, which is that of one service. Both precede the limits, so
    // that a shed request is not charged.
    let primary_route = live;
    let chosen = choice::first(&mut live, &mut checked, &mut caller, parts, arrival, hooks);
    overload::check(chosen, live, &checked, &caller, parts, hooks)?;

    // Limits. A slot can be given back and a token cannot, so slots come first. A refused caller is
    // charged before it is told, to slow down guessing. For others, another node or a store is
    // asked last, once nothing here can refuse them.
    let slots = slots::take(live, &checked, &caller, parts, hooks)?;
    let mut taken = limits::take(live, &checked, &caller, parts, hooks)?;
    when(taken.is_undecided() && caller.is_refused(), || {
        limits::take_remotely(&mut taken, &checked, None, parts, hooks)
    })
    .await?;

    let identity = caller.into_result().map_err(|why| {
        if live.is_mcp {
            mcp_login::with_challenge(why, [matched, live], &checked)
        } else {
            why
        }
    });

    let identity = identity.map_err(|why| login::refuse(why, live, &checked, parts, arrival))?;
    let action = action::resolve(
        live,
        chosen,
        &checked,
        identity.as_deref(),
        parts,
        arrival,
        hooks,
    )?;

    when(taken.is_undecided(), || {
        limits::take_remotely(&mut taken, &checked, identity.as_deref(), parts, hooks)
    })
    .await?;

    Ok(AdmittedRequest {
        checked,
        live_route: live,
        primary_route,
        identity,
        slots,
        limit_result: taken,
        action,
    })
}

async fn answer(
    parts: &mut Parts,
    mut body: IncomingBody,
    context: &mut RequestContext,
    connection: &ConnectionContext,
) -> Answer {
    let snapshot = context.snapshot.clone();
    let uri = parts.uri.clone();
    let mut route = None;
    let arrival = Arrival {
        uri: &uri,
        declared_length: body.size_hint().exact(),
        connection: connection.info(),
        snapshot: &snapshot,
    };
    let mut admission = admit(parts, &mut body, &arrival, &mut route, context).await;
    drop(snapshot);

    // Prepare: deals with the body, and builds what the action needs.
    when(caller_body::is_unneeded(&body, &admission), || {
        caller_body::discard(&mut body, parts, context)
    })
    .await;

    let Ok(admitted) = &mut admission else {
        // A flood of refusals should not pay for the state of a page.
        if let Err(EarlyAnswer::Rejected(why)) = admission {
            return Err(why);
        }
        return boxed_step(|| pages::respond(admission, parts, body, context)).await;
    };

    // Lookups may refuse the caller, and complete the path, so all other steps follow them.
    when(admitted.live_route.has_lookups, || {
        lookups::run(admitted, parts, context)
    })
    .await?;

    // The exchange precedes all that waits for the body, during which the caller's token may expire.
    when(context.snapshot.exchanges_tokens, || {
        let may_be_cached = cache::takes(admitted.live_route, &parts.method);
        token_exchange::begin(admitted, may_be_cached, context)
    })
    .await;
    when(
        caller_body::is_declared_empty(&body, parts, admitted),
        || caller_body::confirm_empty(&mut body, connection),
    )
    .await?;
    when(
        admitted.live_route.route.buffers_uploads && !body.is_end_stream(),
        || uploads::buffer(admitted, parts, &mut body, context),
    )
    .await?;

    // Processors come next, because all later steps work on what they leave. The steps up to
    // `prepare::action` read the caller's headers, which it takes away. The copy for fallbacks is
    // made last of them, so that it has nothing of one service.
    let mut awaited = None;
    when(admitted.live_route.has_processors, || {
        process::request(&mut awaited, admitted, parts, &mut body, context)
    })
    .await?;
    cost::begin(admitted, parts, context);
    error_service::begin(admitted, parts);
    cache::begin(admitted, context);

    let compression = ResponseCompression::for_route(admitted.live_route, parts);
    if admitted.live_route.may_list_operations {
        mcp::remove_mark(admitted.live_route, &mut parts.headers);
        operation_list::ask(parts);
    }

    let mut spare = None;
    when(admitted.live_route.may_send_again, || {
        failover::begin(&mut spare, admitted, parts, &mut body, context)
    })
    .await?;

    let mut action = prepare::action(admitted, parts, body, context);
    if whole_response::takes(admitted.live_route) {
        whole_response::ask(&mut awaited, &mut action, admitted, parts, context);
    }

    // Only a valid request is copied or looked up in the cache. Both need it before it is
    // translated to gRPC.
    when(admitted.live_route.route.files.is_some(), || {
        files::try_first(&mut action, admitted, parts, context)
    })
    .await?;

    let has_checks = bodies::takes(admitted.live_route, &action, context)
        && !choice::defers_checks(admitted.live_route);
    when(has_checks, || {
        bodies::check_request(&mut action, admitted, parts, context)
    })
    .await?;

    let copies = mirror::copy(&mut action, admitted, parts, context);
    when(cache::takes(admitted.live_route, &parts.method), || {
        cache::answer(&mut action, admitted, parts, context)
    })
    .await?;
    when(grpc_call::is_wanted(&action), || {
        grpc_call::begin(&mut action, parts, context)
    })
    .await?;

    // Act: gets the head of a response.
    let mut response = match &mut action {
        PreparedAction::Respond(respond) if respond.template.is_some() => {
            boxed_step(|| own_response(respond, admitted, parts, context)).await?
        }
        PreparedAction::Respond(respond) => transform::fixed_response(respond, &parts.method),
        PreparedAction::Redirect(status, location) => redirect::response(*status, location.clone()),
        PreparedAction::Files => boxed_step(|| files::answer(admitted, parts, context)).await?,
        PreparedAction::Account(policy, body) => {
            boxed_step(|| account::answer((policy, body), admitted, parts, context)).await?
        }
        PreparedAction::Enqueue(prepared) => {
            boxed_step(|| enqueue::store(prepared, admitted, parts, context)).await?
        }
        PreparedAction::QueueStatus => {
            boxed_step(|| enqueue::status(admitted, parts, context)).await?
        }
        PreparedAction::Answered(response) => {
            response.take().expect("an earlier step has put it there")
        }
        PreparedAction::Forward(_) if spare.is_some() => {
            let spare = spare.expect("it was looked at");
            boxed_step(|| {
                failover::forward(spare, &mut action, &mut awaited, admitted, parts, context)
            })
            .await?
        }
        PreparedAction::Forward(prepared) => {
            // An endpoint may take minutes, in which the request would keep all routes of a
            // replaced revision in memory.
            context.snapshot.keep_only_for_report();
            let context = &mut context.for_forwarding(prepared, &admitted.checked);
            forward::forward(&prepared.to, &mut prepared.request, context)
                .await
                .inspect_err(|_| prepared.return_headers(parts))?
        }
    };

    // Finish: changes the response for its caller.
    // The cost is read from the endpoint's own bytes. Mirrors and purges need the response before
    // it is changed for this caller.
    cost::watch(&mut response, &action, context);
    when(grpc_call::is_open(&action, context), || {
        grpc_call::finish(&mut action, &mut response, context)
    })
    .await?;

    mirror::send(copies, &mut response, context);
    cache::finish(&mut response, admitted, context);
    when(whole_response::takes(admitted.live_route), || {
        whole_response::finish(awaited, &mut response, admitted, context)
    })
    .await?;

    if admitted.live_route.may_list_operations {
        mcp::add_mark(response.headers_mut(), &action, context);
        boxed_step(|| operation_list::finish(&mut response, admitted, parts, context)).await?;
    }

    // The route's edits follow all that shoal writes, so that they win. Compression is last,
    // because no step can read its result.
    finish::adapt_response(&mut response, &action, admitted, context);
    finish::edit_response(&mut response, admitted, context);

    Ok(if let Some(compression) = compression {
        compression.apply(response, &connection.environment)
    } else {
        response
    })
}

/// Serves one request, and always returns a response. The request is counted and logged when the
/// response body ends. `interims` is `None` if the caller accepts no interim responses.
pub(crate) async fn serve(
    connection: &Arc<ConnectionContext>,
    parts: &mut Parts,
    body: IncomingBody,
    interims: Interims,
) -> Reply {
    let mut context = RequestContext::new(connection, parts, interims);
    let answered = answer(parts, body, &mut context, connection).await;
    let is_own = answered.is_err();
    let mut response =
        answered.unwrap_or_else(|why| finish::rejection_response(why, parts, &mut context));
    when(error_service::takes(&response, &context), || {
        error_service::replace(&mut response, is_own, parts, &mut context)
    })
    .await;

    // The next refusal writes its headers into this request's map.
    if is_own {
        header_map::recycle(std::mem::take(&mut parts.headers));
    }

    finish::complete_head(&mut response, &mut context);
    when(context.is_guessing, || {
        tokio::time::sleep(guessing::WRONG_KEY_DELAY)
    })
    .await;
    response.body_mut().set_context(context);
    response
}

/// Serves a request without a body, for the tests of `node`. If `serve` were public, fewer of its
/// steps would be inlined.
#[cfg(feature = "for-tests")]
pub fn serve_for_test<'a>(
    connection: &'a Arc<ConnectionContext>,
    parts: &'a mut Parts,
) -> cluster::BoxFuture<'a, Reply> {
    Box::pin(serve(connection, parts, IncomingBody::Empty, None))
}

type Interims = Option<Arc<InterimResponses>>;

#[cfg(test)]
mod tests {
    use super::*;

    fn size_of_output<A, B, C, D, F>(_: impl FnOnce(A, B, C, D) -> F) -> usize {
        size_of::<F>()
    }

    /// A request touches most of its state, which has to share the CPU's 32 KiB L1 cache with the
    /// stack.
    #[test]
    fn the_state_of_a_request_stays_small() {
        let sizes = [
            ("the future of `serve`", size_of_output(serve), 3_328),
            ("RequestContext", size_of::<RequestContext>(), 1_024),
            ("Admission", size_of::<Admission<'_>>(), 512),
            ("PreparedAction", size_of::<PreparedAction<'_>>(), 384),
            ("Answer", size_of::<Answer>(), 256),
        ];
        assert!(
            sizes.iter().all(|(_, size, most)| size <= most),
            "put the state of a rare feature behind a pointer: {sizes:?}"
        );
    }
}
