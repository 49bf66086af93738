//! Resolves the action of a route for one request: under which path its service gets it, or where
//! it is redirected to.

use super::{choice, routing::operation_index};
use crate::request::{
    features::{grpc_call, mcp, operation_list, redirect},
    rejection::{Rejection, ValueRefusal},
    send::endpoint_cookie,
    state::{
        admitted::{ForwardTarget, ResolvedAction},
        facts::{ChoiceHooks, RequestFacts},
        head::{Arrival, CheckedRequest},
    },
    values::{
        as_served::FieldNames, caller_values::PathOwner, template_context::TemplateContext,
        transform,
    },
};
use actors::{credentials::identity::Identity, service::choice::Affinity};
use bodies::fault::BodyFault;
use config::{BalancePolicy, Route, RouteDocument, RouteRefusal, ValueTemplate, WHOLE_BODY_MAX};
use http::{Method, Uri, request::Parts, uri::PathAndQuery};
use live::snapshot::{LiveAction, LiveDestination, LiveRoute, LiveService};
use protocol::request_target;
use transcoding::Transcoder;

/// The target of a request as the caller has sent it, and the length that it declares for its body.
#[derive(Clone, Copy)]
pub(crate) struct ReceivedTarget<'a> {
    pub(crate) uri: &'a Uri,
    pub(crate) declared_length: Option<u64>,
}

/// Resolves the action of the route. `chosen` is the destination, if the route forwards.
#[inline(always)]
pub(crate) fn resolve<'a>(
    live: &'a LiveRoute,
    chosen: Option<&'a LiveDestination>,
    checked: &CheckedRequest<'_>,
    identity: Option<&Identity>,
    parts: &Parts,
    arrival: &Arrival<'_, '_>,
    hooks: &mut impl ChoiceHooks,
) -> Result<ResolvedAction<'a>, Rejection> {
    let route = &live.route;
    Ok(match &live.action {
        LiveAction::Respond(respond) => {
            let refusal = route
                .object_rules()
                .and_then(|rules| rules.refusal.as_ref());
            match refusal {
                None => ResolvedAction::Respond(respond),
                Some(RouteRefusal::NoRoute) => return Err(Rejection::NoRoute),
                Some(RouteRefusal::InvalidRule(_)) => return Err(Rejection::InvalidRule),
                Some(RouteRefusal::InvalidIngress(_)) => return Err(Rejection::InvalidIngress),
            }
        }
        LiveAction::Redirect(redirect) => {
            ResolvedAction::Redirect(redirect, redirect::location(redirect, route, checked)?)
        }
        LiveAction::Files => {
            // Refuses a caller whose values do not make a valid path.
            if live.has_values_in_path {
                transform::rewritten_path(
                    route,
                    &checked.path,
                    PathOwner::Caller(identity, checked),
                )?;
            }
            ResolvedAction::Files
        }
        LiveAction::Account(account) => ResolvedAction::Account(account),
        LiveAction::Forward(_) => {
            let to = chosen.expect("a route that forwards has a service");
            let sent = ReceivedTarget {
                uri: arrival.uri,
                declared_length: arrival.declared_length,
            };
            let mut target = forward_target(live, to, checked, identity, parts, sent, hooks)?;

            // The route needs more than sending the request to its only service.
            if live.has_choice {
                // shoal lists the models itself if the caller may use only those that the route
                // names.
                if let Some(list) = operation_list::own_answer(live, parts) {
                    return Ok(ResolvedAction::Respond(list));
                }

                // An MCP session exists only on the endpoint that has created it.
                if let Some(session) = mcp::session(live, &parts.headers, hooks)? {
                    target.affinity = Affinity::Require(session.endpoint);
                }

                check_size_for_failover(live, checked, parts, arrival)?;
            }

            ResolvedAction::Forward(target)
        }
    })
}

/// Refuses a body that is declared as too large to be kept in memory for a fallback.
#[inline(always)]
fn check_size_for_failover(
    live: &LiveRoute,
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    arrival: &Arrival<'_, '_>,
) -> Result<(), Rejection> {
    let has_failover = live.fallback.is_some() || live.is_fallback;
    let is_kept_whole = has_failover && choice::may_fail_over(checked, parts);
    if is_kept_whole
        && arrival
            .declared_length
            .is_some_and(|length| length > WHOLE_BODY_MAX)
    {
        return Err(BodyFault::TooLarge.into());
    }

    Ok(())
}

/// Works out the path that a service gets, and which of its endpoints the request prefers. Refuses
/// an upgrade, a path or a declared length that the route does not allow for this service.
#[inline(always)]
pub(crate) fn forward_target<'a>(
    live: &'a LiveRoute,
    to: &'a LiveDestination,
    checked: &CheckedRequest<'_>,
    identity: Option<&Identity>,
    parts: &Parts,
    sent: ReceivedTarget<'_>,
    hooks: &mut impl RequestFacts,
) -> Result<ForwardTarget<'a>, Rejection> {
    let route = &live.route;
    if to.share.as_ref().is_some_and(|share| share.is_refused) {
        return Err(Rejection::InvalidRule);
    }

    let service = &to.service;
    let affinity = balancer_hash(live, service, checked, identity, parts, hooks);

    transform::check_upgrade(checked, &parts.method, route)?;
    let template = TemplateContext {
        route,
        checked,
        identity,
        request_id: hooks.request_id(),
    };
    let mut path = transform::upstream_path(&template, sent.uri)?;
    if live.has_values_in_path {
        check_operation(route, checked, &path, parts)?;
        check_grpc_method(route, to, checked, &path, parts)?;
    }

    // A field of a gRPC method can be named in several ways in a query. If the route edits one
    // name, the caller must not set the field by another.
    if service.methods.is_some()
        && route.request.has_query_edits()
        && let Some(names) = FieldNames::new(live, checked, &parts.method)
    {
        path = names.without_other_names(route, path);
    }

    if transform::wants_raw_query(service, route, checked)
        && let Some(query) = sent.uri.query()
    {
        path = request_target::with_raw_query(path, query)
            .map_err(|_| Rejection::BadTarget("invalid query string"))?;
    }

    if let Err(too_large) = transform::check_declared_length(route, sent.declared_length)
        && !grpc_call::is_exempt_from_max_body(route, service, parts, &path)
    {
        return Err(too_large);
    }

    Ok(ForwardTarget {
        to,
        affinity: Affinity::preferring(affinity),
        path,
    })
}

/// Returns the number by which the service's balancer keeps related requests at one endpoint.
/// `None` if it balances otherwise, or if the request has no value for its key.
#[inline(always)]
fn balancer_hash(
    live: &LiveRoute,
    service: &LiveService,
    checked: &CheckedRequest<'_>,
    identity: Option<&Identity>,
    parts: &Parts,
    hooks: &mut impl RequestFacts,
) -> Option<u64> {
    let route = &live.route;
    match &service.service.balance {
        BalancePolicy::Hash { key, .. } => {
            // A route's own `hash_by` takes precedence over the key of the service.
            if let Some(rules) = route.object_rules()
                && let Some(hash_by) = &rules.hash_by
            {
                let template = TemplateContext {
                    route,
                    checked,
                    identity,
                    request_id: hooks.request_id(),
                };
                return hash_of(&template, hash_by);
            }

            let keys = checked.key_inputs(&parts.headers, route, identity);
            keys.hash_part(key)
        }
        BalancePolicy::Cookie { name, .. } => {
            let is_split = live.sides().len() > 1;
            let number = endpoint_cookie::number(&parts.headers, name, service, is_split, || {
                hooks.random_u64()
            });
            Some(number)
        }
        BalancePolicy::PeakEwma | BalancePolicy::RoundRobin | BalancePolicy::LeastRequests => None,
    }
}

/// Refuses a caller whose identity, once put into the rewritten path, selects another OpenAPI
/// operation. For example, a user named `all` turns `/users/{id}` into `/users/all`. The operation
/// was chosen before the caller was known, so the rules of the other one have not been applied.
#[cold]
fn check_operation(
    route: &Route,
    checked: &CheckedRequest<'_>,
    path: &PathAndQuery,
    parts: &Parts,
) -> Result<(), Rejection> {
    let Some(document) = openapi_document(route) else {
        return Ok(());
    };
    let Some(value) = route.request.values_in_path().next() else {
        return Ok(());
    };
    if !document.is_of_service {
        return Ok(());
    }

    let method = route.request.method_for(&parts.method);
    let path_of_anyone = transform::rewritten_path(route, &checked.path, PathOwner::Anyone)?;
    if operation_index(document, method, path.path())
        != operation_index(document, method, &path_of_anyone)
    {
        return Err(ValueRefusal::NoSegment(value.clone()).into());
    }

    Ok(())
}

/// Returns the OpenAPI document of the route's service, or else that of the route.
fn openapi_document(route: &Route) -> Option<&RouteDocument> {
    if let Some(document) = route.service_document() {
        Some(document)
    } else if let Some(operation) = &route.operation {
        Some(&operation.document)
    } else {
        Some(&route.operations.as_ref()?.document)
    }
}

/// Refuses a caller whose identity, once put into the rewritten path, selects another gRPC method,
/// as [`check_operation`] does for OpenAPI.
#[cold]
fn check_grpc_method(
    route: &Route,
    to: &LiveDestination,
    checked: &CheckedRequest<'_>,
    path: &PathAndQuery,
    parts: &Parts,
) -> Result<(), Rejection> {
    let (Some(methods), Some(value)) = (&to.service.methods, route.request.values_in_path().next())
    else {
        return Ok(());
    };

    let Some(transcoder) = methods.transcoder() else {
        // The service's methods are not known, so nothing can be checked. If they come by gRPC
        // reflection, they may still arrive before the request is translated, and it would pass
        // unchecked.
        return if methods.reflected().is_some() {
            Err(Rejection::NoMethods)
        } else {
            Ok(())
        };
    };

    let method = route.request.method_for(&parts.method);
    let path_of_anyone = transform::rewritten_path(route, &checked.path, PathOwner::Anyone)?;
    if grpc_method_name(&transcoder, method, path.path())
        != grpc_method_name(&transcoder, method, &path_of_anyone)
    {
        return Err(ValueRefusal::NoSegment(value.clone()).into());
    }

    Ok(())
}

fn grpc_method_name(transcoder: &Transcoder, method: &Method, path: &str) -> Option<String> {
    let path = PathAndQuery::try_from(path).ok()?;
    let call = transcoder.find(method, &path).ok()?;
    Some(call.name().to_string())
}

/// Hashes the rendered template, for a balancer that chooses endpoints by hash.
#[cold]
fn hash_of(context: &TemplateContext<'_>, template: &ValueTemplate) -> Option<u64> {
    context
        .render(template)
        .map(|text| cluster::stable_hash(&[text.as_bytes()]))
}
