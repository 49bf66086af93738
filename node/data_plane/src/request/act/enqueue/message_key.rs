//! Detects repeated requests to a queue, by an id derived from the caller and its idempotency key,
//! and a checksum of the request as received. Both are the same on every node and across restarts.

use crate::request::{
    state::{admitted::AdmittedRequest, context::RequestContext, prepared::PreparedForward},
    values::caller::{Caller, MessageSender},
};
use bodies::json_field;
use queues::MessageId;

use aws_lc_rs::digest;
use config::{Enqueue, HostPattern};
use http::HeaderName;
use std::num::NonZeroU32;

pub(super) struct MessageKey {
    pub(super) id: MessageId,
    /// Tells a repeated request from a different one that reuses the idempotency key.
    pub(super) fingerprint: NonZeroU32,
}

/// Computes the deduplication key of a request that is to be queued. `body` is that of the caller,
/// before any edit. `None` without an idempotency key, and for the `Idempotency-Key` of a caller
/// that is not known, which could otherwise suppress the messages of others.
pub(super) fn message_key(
    forward: &PreparedForward<'_>,
    body: &[u8],
    enqueue: &Enqueue,
    set_by_services: &[HeaderName],
    admitted: &AdmittedRequest<'_>,
    context: &RequestContext,
) -> Option<MessageKey> {
    let key = idempotency_key(forward, body, enqueue, admitted)?;

    let (head, origin) = (&admitted.checked.head, &admitted.checked.origin);
    let sender = MessageSender {
        caller: Caller::new(admitted, &context.accepted_callers),
        route: &admitted.live_route.route,
        host: head.host(),
        forwarded_host: origin
            .host
            .as_ref()
            .filter(|host| Some(*host) != head.authority.as_ref()),
        sent_headers: forward.sent_headers(),
        headers: &forward.request.headers,
        set_by_services,
    };
    let is_from_header = enqueue.id.is_none() && enqueue.id_in_body.is_none();
    if key.is_empty() || (is_from_header && !sender.is_known()) {
        return None;
    }

    let target = [
        forward.request.method.as_str().as_bytes(),
        admitted.checked.path.text.as_bytes(),
        forward.sent_query(&admitted.checked).as_bytes(),
    ];
    Some(MessageKey {
        id: message_id(sender.key(), &key),
        fingerprint: fingerprint(target, body, enqueue, admitted),
    })
}

/// Reads the key from where the route says, or else from `Idempotency-Key`.
fn idempotency_key(
    forward: &PreparedForward<'_>,
    body: &[u8],
    enqueue: &Enqueue,
    admitted: &AdmittedRequest<'_>,
) -> Option<Vec<u8>> {
    let headers = forward.sent_headers();
    if let Some(part) = &enqueue.id {
        let route = &admitted.live_route.route;
        let inputs = admitted
            .checked
            .key_inputs(headers, route, admitted.identity.as_deref());
        let mut key = None;
        inputs.read_part(part, &mut |value| key = Some(value.to_vec()));
        key
    } else if let Some(path) = &enqueue.id_in_body {
        Some(json_field::text(body, path)?.into_bytes())
    } else {
        Some(headers.get("idempotency-key")?.as_bytes().to_vec())
    }
}

fn message_id(caller_hash: u128, key: &[u8]) -> MessageId {
    let hash = digest::digest(
        &digest::SHA256,
        &[&caller_hash.to_le_bytes()[..], key].concat(),
    );
    let first_bytes = std::array::from_fn(|at| hash.as_ref()[at]);
    MessageId(u128::from_le_bytes(first_bytes))
}

/// Returns the checksum that tells a repeated request from another one with the same key. `target`
/// is the method, the path and the query.
fn fingerprint(
    target: [&[u8]; 3],
    body: &[u8],
    enqueue: &Enqueue,
    admitted: &AdmittedRequest<'_>,
) -> NonZeroU32 {
    // The host tells requests apart only if the route's host pattern has a wildcard.
    let host = match admitted.live_route.route.matcher.host {
        HostPattern::Wildcard(_) | HostPattern::Leading(_) => admitted.checked.head.host(),
        _ => "",
    };

    // An id in the body names an event, whose other fields its sender may change between two
    // attempts.
    let body = enqueue.id_in_body.is_none().then_some(body);

    let mut checksum = crc32fast::Hasher::new();
    for part in target.into_iter().chain([host.as_bytes()]).chain(body) {
        checksum.update(&(part.len() as u64).to_le_bytes());
        checksum.update(part);
    }

    // Zero stands for a message without a fingerprint.
    NonZeroU32::MIN | checksum.finalize()
}
