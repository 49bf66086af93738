//! Stores a request in the queue of its route, and answers 202 once the disk or the broker has
//! confirmed it. `delivery` sends it later.

mod message_key;
mod status_page;

use crate::request::{
    environment::RequestEnvironment,
    features::{bodies, cache, queueing::X_SHOAL_MESSAGE_ID},
    rejection::Rejection,
    state::{
        admitted::AdmittedRequest, context::RequestContext, pending_purge::PendingPurge,
        prepared::PreparedForward, response_body::ResponseBody,
    },
    values::credentials::ServiceHeaders,
};
use ::bodies::{fault::BodyFault, json_field};
use bytes::Bytes;
use config::{
    AuthMethod, Enqueue, QueueConfig, QueueStore, WHOLE_BODY_MAX, WebhookSender, is_identity_header,
};
use http::{
    HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header, request::Parts,
    response::Builder,
};
use live::snapshot::LiveRoute;
use outbound::{added_headers::added_names, redis::RedisQueue};
use protocol::known_headers::QUALIFYING_HEADERS;
use queues::{BrokerMessage, Envelope, Message, MessageId, Queue, QueueRefusal, Stored};
use std::{num::NonZeroU64, sync::Arc};
use telemetry::otlp::CallPurpose;

/// The caller's headers that every queued message keeps beside [`QUALIFYING_HEADERS`]: those about
/// its body and its trace.
const ALWAYS_KEPT_HEADERS: &str = "\
    content-type content-encoding idempotency-key via traceparent tracestate b3 \
    x-b3-traceid x-b3-spanid x-b3-parentspanid x-b3-sampled x-b3-flags";

/// An internal header that marks a queued message whose outcome the caller can poll on a status
/// page. The header is not delivered.
pub(crate) const X_SHOAL_HAS_PAGE: HeaderName = HeaderName::from_static("x-shoal-has-page");

/// A message that is about to be stored, with what its queue needs besides.
pub(crate) struct NewMessage {
    pub(crate) message: Message,
    /// The request's value for `group` of the route's `enqueue` settings.
    pub(crate) group: Option<Vec<u8>>,
}

/// Returns the names of the headers that external services have set.
fn changed_headers(parts: &Parts) -> &[HeaderName] {
    let of_services = parts.extensions.get::<ServiceHeaders>();
    of_services.map_or(&[], |names| &names.0)
}

pub(crate) async fn store(
    forward: &mut PreparedForward<'_>,
    admitted: &AdmittedRequest<'_>,
    parts: &mut Parts,
    context: &mut RequestContext,
) -> Result<Response<ResponseBody>, Rejection> {
    let name = &queue_of(admitted).queue.name;
    context.begin_call(CallPurpose::Enqueue, name, &HeaderMap::new());

    let changed = changed_headers(parts);
    let stored = store_request(forward, queue_of(admitted), changed, admitted, context).await;
    let outcome = match &stored {
        Ok(_) => "stored",
        Err(rejection) => rejection.code().as_str(),
    };
    context.end_call(name, outcome, stored.is_err());

    if stored.is_err() {
        // The rejection is built from `parts`, whose headers were moved into `forward`.
        forward.return_headers(parts);
    }
    stored
}

pub(crate) async fn status(
    admitted: &AdmittedRequest<'_>,
    parts: &Parts,
    context: &RequestContext,
) -> Result<Response<ResponseBody>, Rejection> {
    status_page::respond(queue_of(admitted), admitted, &parts.method, context).await
}

fn queue_of<'a>(admitted: &AdmittedRequest<'a>) -> &'a Enqueue {
    admitted
        .live_route
        .route
        .enqueue
        .as_deref()
        .expect("only such a route has these actions")
}

/// Stores a request in its route's queue.
async fn store_request(
    forward: &mut PreparedForward<'_>,
    enqueue: &Enqueue,
    changed: &[HeaderName],
    admitted: &AdmittedRequest<'_>,
    context: &RequestContext,
) -> Result<Response<ResponseBody>, Rejection> {
    let mut new = read_message(forward, enqueue, changed, admitted, context).await?;
    let sent_body = forward.sent_body().unwrap_or(&new.message.body);
    if let Some(challenge) = slack_challenge(sent_body, admitted, context) {
        let json = format!("{}\n", serde_json::json!({ "challenge": challenge }));
        return Ok(with_body(Response::builder(), json));
    }

    let environment = &context.connection.environment;
    let id = new.message.envelope.id;
    let queue = environment.queues.get_or_add(&enqueue.queue.name);
    let mut page = status_page::open(enqueue, id, &queue, admitted, context);
    if page.is_some() {
        new.message
            .headers
            .append(X_SHOAL_HAS_PAGE, HeaderValue::from_static("1"));
    }

    let stored = store_message(new, &queue, &enqueue.queue, environment).await;
    match stored {
        Ok(Stored::Now) => queue.count("stored", 1),
        Ok(Stored::Earlier(_)) => queue.count("repeated", 1),
        Err(QueueRefusal::TooLarge | QueueRefusal::IdTaken) => {}
        Err(_) => queue.count("refused", 1),
    }

    let (stored_id, is_repeated) = match stored.map_err(Rejection::Queue)? {
        Stored::Now => (id, false),
        Stored::Earlier(earlier_id) => (earlier_id, true),
    };

    // An earlier release of shoal may have stored the same request under another id.
    if stored_id != id {
        page = status_page::open(enqueue, stored_id, &queue, admitted, context);
    }

    Ok(accepted(stored_id, is_repeated, enqueue, page))
}

/// Returns the challenge of Slack's URL verification request. Slack sends events only to a URL that
/// echoes it.
fn slack_challenge(
    body: &[u8],
    admitted: &AdmittedRequest<'_>,
    context: &RequestContext,
) -> Option<String> {
    let provider = admitted
        .live_route
        .providers
        .iter()
        .find(|provider| Some(provider.index) == context.accepted_by)?;
    let is_slack = matches!(
        &provider.provider.method,
        AuthMethod::Webhook(policy) if policy.sender == WebhookSender::Slack
    );

    if !is_slack || json_field::text(body, "type")? != "url_verification" {
        return None;
    }

    json_field::text(body, "challenge")
}

/// Stores a message in a queue, and waits for the confirmation for as long as the queue's
/// configuration allows.
pub(crate) async fn store_message(
    new: NewMessage,
    queue: &Arc<Queue>,
    config: &QueueConfig,
    environment: &RequestEnvironment,
) -> Result<Stored, QueueRefusal> {
    let writing = write_message(new, queue, config, environment);
    tokio::time::timeout(config.wait, writing)
        .await
        .unwrap_or(Err(QueueRefusal::Unconfirmed))
}

async fn write_message(
    new: NewMessage,
    queue: &Arc<Queue>,
    config: &QueueConfig,
    environment: &RequestEnvironment,
) -> Result<Stored, QueueRefusal> {
    match config.store {
        QueueStore::Disk { size } => {
            // The queue's files may still hold the messages of another configuration document.
            if !queue.claim(config).await.unwrap_or(false) {
                return Err(QueueRefusal::Unavailable);
            }
            queue.store(new.message, size.0).await
        }
        QueueStore::Amqp(_) | QueueStore::Servicebus(_) => {
            queue.send(broker_message(new, config, environment)).await
        }
        QueueStore::Redis { length } => {
            let stream = RedisQueue {
                store: &environment.redis_queues,
                queue,
                world: &*environment.world,
            };

            let fingerprint = new.message.envelope.fingerprint;
            let message = broker_message(new, config, environment);

            let stored = stream.add(message, fingerprint, length).await?;
            queue.broker.changed.notify_one();
            Ok(stored)
        }
    }
}

fn broker_message(
    new: NewMessage,
    config: &QueueConfig,
    environment: &RequestEnvironment,
) -> BrokerMessage {
    BrokerMessage::new(
        new.message,
        new.group.as_deref(),
        &environment.signing_keys(config),
    )
}

/// Reads the request body and builds the message for the queue.
async fn read_message(
    forward: &mut PreparedForward<'_>,
    enqueue: &Enqueue,
    changed: &[HeaderName],
    admitted: &AdmittedRequest<'_>,
    context: &RequestContext,
) -> Result<NewMessage, Rejection> {
    let body = read_body(forward, admitted, context).await?;
    let sent_body = forward.sent_body().unwrap_or(&body);
    let key = message_key::message_key(forward, sent_body, enqueue, changed, admitted, context);

    let route = &admitted.live_route.route;
    let identity = admitted.identity.as_deref();
    let key_inputs = admitted
        .checked
        .key_inputs(forward.sent_headers(), route, identity);
    let mut group = None;
    let mut group_hash = None;
    if let Some(part) = &enqueue.group {
        key_inputs.read_part(part, &mut |value| group = Some(value.to_vec()));
        group_hash = key_inputs.hash_part(part);
    }

    let id = match &key {
        Some(key) => key.id,
        None => random_id(context),
    };
    let envelope = Envelope {
        id,
        stored: context.wall_time(),
        // Setting the lowest bit keeps the hash from being zero.
        group: group_hash.map(|hash| NonZeroU64::MIN | hash),
        affinity: forward.to.affinity.key().and_then(NonZeroU64::new),
        fingerprint: key.as_ref().map(|key| key.fingerprint),
    };

    let request = &forward.request;
    let mut headers = kept_headers(&request.headers, enqueue, changed, admitted, context);
    if let Some(identity) = &request.identity {
        for (name, value) in identity.header_fields() {
            headers.append(name, value.clone());
        }
    }
    if let Some(note) = PendingPurge::note(admitted, context) {
        headers.append(cache::X_SHOAL_PURGE, note);
    }

    let message = Message {
        envelope,
        failure: String::new(),
        method: request.method.clone(),
        target: request.path.clone(),
        raw_query: request.query.clone(),
        headers,
        body,
    };
    Ok(NewMessage { message, group })
}

async fn read_body(
    forward: &mut PreparedForward<'_>,
    admitted: &AdmittedRequest<'_>,
    context: &RequestContext,
) -> Result<Bytes, Rejection> {
    if context.is_grpc {
        let accepted_types = "a non-gRPC type (gRPC calls cannot be queued)";
        return Err(BodyFault::MediaType(accepted_types.into()).into());
    }

    // A body that the route has changed may be larger than `max_body`.
    let route = &admitted.live_route.route;
    let size_max = match route.max_body {
        Some(size) if route.request.body.is_empty() => size.0.min(WHOLE_BODY_MAX),
        _ => WHOLE_BODY_MAX,
    };

    bodies::read_request(
        &mut forward.request,
        size_max as usize,
        BodyFault::TooLarge,
        context,
    )
    .await
}

fn random_id(context: &RequestContext) -> MessageId {
    let high = context.world().random_u64();
    let low = context.world().random_u64();
    MessageId(u128::from(high) << 64 | u128::from(low))
}

/// Returns the headers that a queued message keeps: those that describe the body, the trace and the
/// caller, and those that the route names or sets. Credentials are never stored.
fn kept_headers(
    all: &HeaderMap,
    enqueue: &Enqueue,
    changed: &[HeaderName],
    admitted: &AdmittedRequest<'_>,
    context: &RequestContext,
) -> HeaderMap {
    let live = admitted.live_route;
    let mut headers: HeaderMap = all
        .iter()
        .filter(|(name, _)| is_kept(name, enqueue, changed, live))
        .filter(|(name, value)| !is_credential(name, context) && !value.is_sensitive())
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();

    // The headers that shoal adds, such as `X-Forwarded-For`, are in the map already only if the
    // route's configuration names one of them.
    if !live.names_added_header {
        let added = context.added_headers(&admitted.checked);
        if let Some(host) = &added.host {
            headers.insert(header::HOST, HeaderValue::clone(host));
        }
        added.insert_into(&mut headers);
    }

    headers
}

fn is_kept(name: &HeaderName, enqueue: &Enqueue, changed: &[HeaderName], live: &LiveRoute) -> bool {
    let edits = &live.route.request.headers;
    let mut set_by_route = edits.set.iter().chain(&edits.add);

    ALWAYS_KEPT_HEADERS.split(' ').any(|kept| name == kept)
        || QUALIFYING_HEADERS.contains(&name.as_str())
        || is_identity_header(name.as_str())
        || enqueue.headers.contains(name)
        || changed.contains(name)
        || live.places.service_headers.contains(name)
        || added_names().contains(name)
        || set_by_route.any(|(set, _)| set == name)
}

fn is_credential(name: &HeaderName, context: &RequestContext) -> bool {
    let mut providers = context.snapshot.gateway.providers.iter();
    Enqueue::is_credential(name)
        || providers.any(|provider| !provider.is_webhook() && provider.header == name)
}

/// Builds the response that confirms a stored message. `page` is the path of its status page.
fn accepted(
    id: MessageId,
    is_repeated: bool,
    enqueue: &Enqueue,
    page: Option<String>,
) -> Response<ResponseBody> {
    let mut response = Response::builder().header(X_SHOAL_MESSAGE_ID, id.to_string());
    if is_repeated {
        response = response.header("idempotent-replayed", "true");
    }
    if enqueue.is_on_request {
        response = response.header("preference-applied", "respond-async");
    }
    if let Some(path) = page {
        response = response.header(header::LOCATION, path.as_bytes());
    }

    if enqueue.status == StatusCode::OK.as_u16() {
        // Slack would show a body to the person who has typed a command.
        return with_body(response, String::new());
    }

    let json = format!("{{\"id\":\"{id}\"}}\n");
    with_body(response.status(StatusCode::ACCEPTED), json)
}

fn with_body(mut response: Builder, json: String) -> Response<ResponseBody> {
    if !json.is_empty() {
        response = response.header(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/json"),
        );
    }

    response
        .header(header::CONTENT_LENGTH, json.len())
        .body(ResponseBody::whole(json.into()))
        .expect("its parts are valid")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::features::queueing::prefers_async;

    #[test]
    fn the_preference_is_found_among_others_and_not_within_them() {
        let prefers = |values: &[&'static str]| {
            prefers_async(
                &values
                    .iter()
                    .map(|value| {
                        (
                            HeaderName::from_static("prefer"),
                            HeaderValue::from_static(value),
                        )
                    })
                    .collect(),
            )
        };

        for values in [
            &["respond-async"][..],
            &["wait=10, Respond-Async"],
            &["a=\"b\"", "respond-async ; c=d"],
            &["a=\",\",respond-async"],
        ] {
            assert!(prefers(values), "{values:?}");
        }

        for values in [
            &[][..],
            &["respond-asynchronously"],
            &["a=respond-async"],
            &["a; respond-async"],
            &["a=\"b, respond-async, c\""],
        ] {
            assert!(!prefers(values), "{values:?}");
        }
    }
}
