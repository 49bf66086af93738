//! Serves the status URL at which a caller polls for the outcome of a request that was queued with
//! `Prefer: respond-async`.
//!
//! The ticket at the end of the page's path has three parts of 32, 32 and 8 hexadecimal digits: the
//! id of the message, a random number, and a hash of the name of the node that took the request. A
//! node that does not know the outcome asks all others.

use crate::request::{
    rejection::Rejection,
    state::{admitted::AdmittedRequest, context::RequestContext, response_body::ResponseBody},
    values::caller::Caller,
};
use aws_lc_rs::digest;
use bytes::Bytes;
use cache::key::KeyWriter;
use cluster::stable_hash;
use config::Enqueue;
use http::{Method, Response, header};
use queues::{MessageId, Queue, QueueAction, QueueCommand, QueueRefusal, RequestState};
use serde_json::{Value, json};

const ID_DIGITS: usize = 32;
const RANDOM_DIGITS: usize = 32;
const NODE_DIGITS: usize = 8;

/// Creates the status page of a queued request, and returns its path. `None` if the route has no
/// status pages.
pub(super) fn open(
    enqueue: &Enqueue,
    id: MessageId,
    queue: &Queue,
    admitted: &AdmittedRequest<'_>,
    context: &RequestContext,
) -> Option<String> {
    let path = enqueue.status_path.as_ref()?;
    let world = context.world();
    let node = node_hash(&context.snapshot.gateway.node.name);
    let ticket = format!(
        "{id}{:016x}{:016x}{node}",
        world.random_u64(),
        world.random_u64()
    );

    queue.set_state(key_of(&ticket, admitted, context), RequestState::Waiting);
    Some(format!("{path}{ticket}"))
}

fn node_hash(name: &str) -> String {
    format!("{:08x}", stable_hash(&[name.as_bytes()]) as u32)
}

/// Hashes a caller and a ticket (the id in the status URL of a queued request) into the key of that
/// request's delivery state. The key stays the same when the caller gets a new access token, even
/// with other scopes.
fn key_of(ticket: &str, admitted: &AdmittedRequest<'_>, context: &RequestContext) -> u128 {
    let mut caller = KeyWriter::without_secret();
    if let Some(known) = Caller::new(admitted, &context.accepted_callers) {
        known.write_status_key(&mut caller);
    }

    let hash = digest::digest(
        &digest::SHA256,
        &[&caller.finish().to_le_bytes(), ticket.as_bytes()].concat(),
    );

    hash.as_ref()
        .first_chunk()
        .copied()
        .map_or(0, u128::from_le_bytes)
}

pub(super) async fn respond(
    enqueue: &Enqueue,
    admitted: &AdmittedRequest<'_>,
    method: &Method,
    context: &RequestContext,
) -> Result<Response<ResponseBody>, Rejection> {
    let path = &admitted.checked.path.text;
    let ticket = path.rsplit('/').next().unwrap_or_default();
    let is_well_formed = ticket.len() == ID_DIGITS + RANDOM_DIGITS + NODE_DIGITS
        && ticket.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !is_well_formed {
        return Err(Rejection::Queue(QueueRefusal::UnknownTicket));
    }

    let id = &ticket[..ID_DIGITS];
    let origin_hash = &ticket[ID_DIGITS + RANDOM_DIGITS..];
    let action = QueueAction::State(format!("{:032x}", key_of(ticket, admitted, context)));
    let command = QueueCommand {
        id: Some(id.into()),
        ..QueueCommand::new(&enqueue.queue.name, action)
    };
    let state = find_state(
        command,
        origin_hash,
        enqueue.queue.store.is_broker(),
        context,
    )
    .await
    .map_err(Rejection::Queue)?;

    Ok(state_response(id, state, method))
}

fn state_response(id: &str, state: RequestState, method: &Method) -> Response<ResponseBody> {
    let (word, status) = match state {
        RequestState::Waiting => ("waiting", None),
        RequestState::Failed(status) => ("failed", status),
        RequestState::Done(status) => ("done", Some(status)),
    };

    let body = format!("{}\n", json!({ "id": id, "state": word, "status": status }));
    let mut response = Response::builder()
        .header(header::CONTENT_TYPE, "application/json")
        .header(header::CONTENT_LENGTH, body.len())
        .header(header::CACHE_CONTROL, "no-store");
    if state == RequestState::Waiting {
        response = response.header(header::RETRY_AFTER, 1);
    }

    let body = if method == Method::HEAD {
        Bytes::new()
    } else {
        body.into()
    };
    response
        .body(ResponseBody::whole(body))
        .expect("its parts are valid")
}

/// Asks this node for the state of a request, and the other nodes if that is not enough.
/// `origin_hash` names the origin, the node that took the request. If no node knows the ticket
/// while the origin is a known member that cannot answer, the ticket may still be valid, so the
/// state is reported as unavailable.
async fn find_state(
    command: QueueCommand,
    origin_hash: &str,
    is_in_broker: bool,
    context: &RequestContext,
) -> Result<RequestState, QueueRefusal> {
    let environment = &context.connection.environment;
    let is_origin = |name: &str| node_hash(name) == origin_hash;

    // Just after the node has started, the queue may not be registered yet.
    environment
        .queues
        .get_or_add(&command.queue.as_str().into());
    let mut reports = vec![environment.queues.carry_out(command.clone()).await];
    let mut is_origin_unavailable =
        is_origin(&context.snapshot.gateway.node.name) && reports[0]["error"].is_string();

    // A message on disk is delivered by the node that knows its ticket. A message in a broker may
    // have been delivered by any node, so only `Done` is final there.
    let is_final = merge(&reports)
        .is_some_and(|state| !is_in_broker || matches!(state, RequestState::Done(_)));
    if let Some(cluster) = environment.cluster_node.as_ref()
        && !is_final
    {
        // Limits how many polls may ask the whole cluster at once.
        let _permit = environment
            .queues
            .questions
            .try_acquire()
            .map_err(|_| QueueRefusal::StateUnavailable)?;

        let answers = cluster.command_queue(&command).await;
        let has_origin_answered = answers.iter().any(|answer| {
            is_origin(&answer.member)
                && answer
                    .reply
                    .as_ref()
                    .is_ok_and(|page| page["error"].is_null())
        });
        is_origin_unavailable |= !has_origin_answered && cluster.knows_other(is_origin);
        reports.extend(answers.into_iter().filter_map(|answer| answer.reply.ok()));
    }

    match merge(&reports) {
        Some(state) => Ok(state),
        None if is_origin_unavailable => Err(QueueRefusal::StateUnavailable),
        None => Err(QueueRefusal::UnknownTicket),
    }
}

/// Merges the delivery states that nodes have reported for a queued request. `None` if no node
/// knows the ticket in its status URL.
fn merge(reports: &[Value]) -> Option<RequestState> {
    if !reports.iter().any(|report| report["has_ticket"] == true) {
        return None;
    }

    let outcomes = reports
        .iter()
        .filter_map(|report| serde_json::from_value(report["outcome"].clone()).ok());
    Some(outcomes.max().unwrap_or(RequestState::Waiting))
}
