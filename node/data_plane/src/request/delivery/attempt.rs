//! Sends one queued message to the queue's service. The response decides whether the message is
//! complete, is retried, or becomes a dead letter.
//!
//! A [`Delivery`] goes through three steps:
//!
//! 1. `send` gets a [`Reply`], and judges it. The [`Verdict`] says what the reply means, whatever
//!    the message's history.
//! 2. `settle` turns the verdict into an [`Outcome`]. A failure, for example, makes a dead letter
//!    only if it was the last attempt.
//! 3. `run` hands the outcome back to the queue's schedule, in an [`EndedDelivery`].
//!
//! `attempt_number` counts the deliveries of a message, from 1. `endpoint_attempts` are the
//! requests to the service's endpoints within one delivery.

use super::{log_line::LogFields, moving::store_on_disk};
use crate::request::{
    act::enqueue::X_SHOAL_HAS_PAGE,
    environment::RequestEnvironment,
    features::{
        cache::{self, X_SHOAL_PURGE},
        queueing::X_SHOAL_MESSAGE_ID,
    },
    rejection::Rejection,
    send::{forward::ForwardContext, later_span::LaterSpan, outgoing::OwnRequest},
    state::{
        attempts::Attempts,
        pending_purge::{PendingPurge, WriteResponse},
        prepared::Outgoing,
        response_body::ResponseBody,
        upstream_request::AttemptBody,
    },
};
use actors::{
    limiter::Slot,
    service::{EndpointVerdict, choice::Affinity},
};
use bodies::memory::ReservedMemory;
use config::{ErrorCode, QueueDelivery, format_duration};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use live::snapshot::{LiveQueue, Snapshot};
use protocol::field_values::retry_after;
use queues::{Entry, Message, Outcome, Queue, RequestState};
use std::{num::NonZeroU64, sync::Arc, time::Duration};
use telemetry::{otlp::CallPurpose, request_id::RequestId};
use tokio::sync::OwnedSemaphorePermit;

/// How many bytes of the response to a queue delivery are read, so that its connection can be
/// reused.
const RESPONSE_BODY_MAX: usize = 64 << 10;
/// How long the body of the response to a queue delivery is read.
const RESPONSE_BODY_TIMEOUT: Duration = Duration::from_secs(5);

/// The most bytes that a node keeps of the dead letters of a queue in a broker.
const COPIES_SIZE_MAX: u64 = 1 << 30;

/// How much of the response body a dead letter keeps.
const EXCERPT_MAX: usize = 200;

/// One attempt to deliver a message. It runs as a task of its own.
pub(super) struct Delivery {
    pub(super) environment: Arc<RequestEnvironment>,
    pub(super) snapshot: Arc<Snapshot>,
    pub(super) live: Arc<LiveQueue>,
    pub(super) queue: Arc<Queue>,
    /// Reserves the message's size during delivery, both in the node's memory budget for bodies and
    /// in the part of it that deliveries may use.
    pub(super) _memory: (ReservedMemory, OwnedSemaphorePermit),
}

/// Why a message is taken from the queue's schedule.
pub(super) enum Admission {
    /// It is sent, and holds this slot of the queue's concurrency limit meanwhile.
    Send(Slot),
    /// It is not sent, and becomes a dead letter.
    Expired,
}

/// What a delivery hands back to the queue's schedule.
pub(super) struct EndedDelivery {
    pub(super) entry: Entry,
    pub(super) outcome: Outcome,
    /// The delay before a first retry.
    pub(super) backoff: Duration,
}

/// The service's response, or the rejection that stands in for it.
struct Reply {
    verdict: Verdict,
    status: StatusCode,
    error_code: Option<ErrorCode>,
    body_length: usize,
    description: String,
}

/// The final verdict on an attempt, with what logs and dead letters say about it.
struct JudgedAttempt {
    verdict: Verdict,
    /// `None` if the message has expired, and was not sent.
    log_fields: Option<LogFields>,
    /// What happened and, after a colon, how the response body began.
    description: String,
}

/// What the service's response, or the lack of one, means for a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verdict {
    Done,
    /// The delivery of the queued message has failed, but another attempt may succeed.
    Failed,
    /// The service takes no queued message now, so delivery is postponed. The value is its
    /// `Retry-After`, if any.
    Busy(Option<Duration>),
    /// The service has refused the queued message permanently, so it is not retried.
    Refused,
}

impl Delivery {
    pub(super) async fn run(self, mut entry: Entry, admission: Admission) -> EndedDelivery {
        let outcome = self.deliver(&mut entry, admission).await;
        EndedDelivery {
            entry,
            outcome,
            backoff: self.settings().backoff,
        }
    }

    fn settings(&self) -> &QueueDelivery {
        self.live
            .config
            .deliver
            .as_ref()
            .expect("only such a queue delivers")
    }

    async fn deliver(&self, entry: &mut Entry, admission: Admission) -> Outcome {
        let at = entry.at;
        let queue = &self.queue;

        // The schedule holds some messages in memory. The others are read from the queue's files.
        let read = match entry.message.clone() {
            Some(kept) => Ok(Some(kept)),
            None => queue.with_files(move |files| files.read_one(at)).await,
        };

        let Ok(read) = read else {
            return Outcome::Postponed(None);
        };
        let Some(message) = read.as_ref().and_then(Message::decode) else {
            return Outcome::Lost;
        };

        let attempt_number = u32::from(entry.failed_attempts) + 1;
        let judged = match admission {
            Admission::Send(_slot) => self.send(&message, attempt_number).await,
            Admission::Expired => JudgedAttempt::expired(self.settings().expires),
        };
        let (outcome, label) = self.settle(entry, &message, attempt_number, &judged).await;

        queue.count(label, 1);
        if let Some(log_fields) = &judged.log_fields {
            self.log(&message, attempt_number, label, log_fields);
        }

        if judged.verdict != Verdict::Done {
            // The node's log gets only the part before the colon, and so nothing of the response
            // body.
            let summary = judged.description.split(": ").next().unwrap_or_default();
            queue.report(format!("message {} {label}: {summary}", entry.envelope.id));
        }

        outcome
    }

    /// Decides what becomes of a message after an attempt. Also returns the label for that in
    /// metrics and logs.
    async fn settle(
        &self,
        entry: &Entry,
        message: &Message,
        attempt_number: u32,
        judged: &JudgedAttempt,
    ) -> (Outcome, &'static str) {
        let status = judged
            .log_fields
            .as_ref()
            .map(|fields| fields.status.as_u16());
        match judged.verdict {
            Verdict::Done => {
                let state = RequestState::Done(status.unwrap_or_default());
                self.update_status_page(entry, message, state);
                (Outcome::Finished, "delivered")
            }
            Verdict::Busy(retry_after) => (Outcome::Postponed(retry_after), "postponed"),
            Verdict::Failed if attempt_number < self.settings().attempts => {
                (Outcome::Failed, "failed")
            }
            Verdict::Failed => {
                let failure = format!("attempt {attempt_number}: {}", judged.description);
                self.make_dead_letter(entry, message, status, failure).await
            }
            Verdict::Refused => {
                let failure = judged.description.clone();
                self.make_dead_letter(entry, message, status, failure).await
            }
        }
    }

    /// Turns a message into a dead letter, in its broker or in the queue's files. If the files
    /// cannot take it, the attempt only counts as failed.
    async fn make_dead_letter(
        &self,
        entry: &Entry,
        message: &Message,
        status: Option<u16>,
        failure: String,
    ) -> (Outcome, &'static str) {
        self.update_status_page(entry, message, RequestState::Failed(status));

        let at = entry.at;
        let dead_letter = Message {
            failure: failure.clone(),
            ..message.clone()
        };
        let is_kept = if entry.is_of_broker {
            self.keep_copy(dead_letter).await
        } else {
            let burying = self.queue.with_files(move |it| it.bury(at, dead_letter));
            burying.await.is_ok()
        };
        if !is_kept {
            return (Outcome::Failed, "failed");
        }

        if entry.is_of_broker {
            self.queue.broker.settle(at, Some(failure));
        }
        (Outcome::Gone, "dead")
    }

    /// Writes a dead letter to the queue's files if its broker may drop it. Returns false if that
    /// fails.
    async fn keep_copy(&self, dead_letter: Message) -> bool {
        let config = &self.live.config;
        if !self.queue.keeps_dead_letters_of(config) {
            return true;
        }

        let is_dead = true;
        let letters = vec![dead_letter];
        let stored = store_on_disk(letters, is_dead, &self.queue, config, COPIES_SIZE_MAX).await;
        if let Err(error) = &stored {
            let text = format!("cannot keep a dead letter, so it stays in the broker: {error}");
            self.queue.report(text);
        }
        stored.is_ok()
    }

    fn update_status_page(&self, entry: &Entry, message: &Message, state: RequestState) {
        if message.headers.contains_key(X_SHOAL_HAS_PAGE) {
            self.queue.set_state(entry.envelope.id.0, state);
        }
    }

    /// Sends a message to the service, and classifies the response.
    async fn send(&self, message: &Message, attempt_number: u32) -> JudgedAttempt {
        let world = &self.environment.world;
        let started = world.now();
        let mut endpoint_attempts = Attempts::default();
        let mut headers = message.headers.clone();
        let span = LaterSpan::begin(
            CallPurpose::Deliver,
            &self.queue.name,
            &mut headers,
            &self.environment,
        );

        let span_id = span.as_ref().map(|span| span.id);
        let answered = self
            .forward(message, headers, attempt_number, &mut endpoint_attempts)
            .await;
        if let (Some(span), Ok(response)) = (span, &answered) {
            span.end(response.status());
        }
        self.purge(message, answered.as_ref().ok(), &endpoint_attempts);

        let reply = match answered {
            Ok(response) => self.read_reply(response).await,
            Err(rejection) => Reply::from_rejection(&rejection),
        };
        let has_failed = reply.verdict != Verdict::Done;
        endpoint_attempts.end(world.now(), has_failed, None);
        self.count_for_trial(reply.status);

        // A service whose endpoints all fail their health probes still gets requests. Its errors
        // then say nothing about the message, so the delivery is postponed without using up an
        // attempt.
        let is_service_down = has_failed && reply.status.is_server_error() && self.fails_probes();
        let verdict = if is_service_down {
            reply.verdict.or_busy()
        } else {
            reply.verdict
        };

        let log_fields = LogFields {
            status: reply.status,
            error_code: reply.error_code,
            bytes_out: reply.body_length as u64,
            duration: world.now() - started,
            attempts: endpoint_attempts,
            span_id,
        };
        JudgedAttempt {
            verdict,
            log_fields: Some(log_fields),
            description: reply.description,
        }
    }

    async fn read_reply(&self, response: Response<ResponseBody>) -> Reply {
        let (head, mut body) = response.into_parts();
        let mut body_start = Vec::new();
        let mut body_length = 0;
        let reading = async {
            while body_length <= RESPONSE_BODY_MAX
                && let Some(Ok(frame)) = body.frame().await
            {
                let data = frame.into_data().unwrap_or_default();
                body_start.extend(data.iter().take(EXCERPT_MAX - body_start.len()));
                body_length += data.len();
            }
        };

        // The status alone decides the verdict, so a slow or broken body is no error.
        let _ = tokio::time::timeout(RESPONSE_BODY_TIMEOUT, reading).await;

        let status = head.status.as_u16();
        let excerpt = String::from_utf8_lossy(&body_start).replace(char::is_control, " ");
        let description = if excerpt.is_empty() {
            format!("status {status}")
        } else {
            format!("status {status}: {}", excerpt.trim())
        };

        let retry_after = retry_after(&head.headers, Some(self.environment.world.wall_time()));
        Reply {
            verdict: Verdict::new(status, retry_after, self.settings().statuses.as_deref()),
            status: head.status,
            error_code: None,
            body_length,
            description,
        }
    }

    /// Counts a status for the trial of a configuration change, which watches whether errors
    /// increase after the change. The change is not to blame for a 429, nor for a delivery that
    /// began under an earlier configuration.
    fn count_for_trial(&self, status: StatusCode) {
        let current = self.environment.snapshot.load();
        if status != StatusCode::TOO_MANY_REQUESTS
            && Arc::ptr_eq(&self.snapshot.gateway, &current.gateway)
        {
            self.queue.status().answers.add(status.as_u16(), 1);
        }
    }

    /// Removes the cached responses that the delivered request has, or may have, made stale.
    fn purge(
        &self,
        message: &Message,
        response: Option<&Response<ResponseBody>>,
        endpoint_attempts: &Attempts,
    ) {
        let snapshot = self.environment.snapshot.load();
        let success = response.filter(|response| response.status().as_u16() < 400);
        if (success.is_some() || endpoint_attempts.is_in_doubt())
            && cache::is_anywhere(&snapshot, &self.environment)
            && let Some(write) = PendingPurge::for_message(message, &self.live.route.route)
        {
            write.purge(
                success.map(|response| WriteResponse {
                    headers: response.headers(),
                    public_link: &|_| None,
                }),
                endpoint_attempts.is_in_doubt(),
                &snapshot,
                &self.environment.cache,
            );
        }
    }

    /// Whether the service has health probes, and no endpoint that passes them and takes requests.
    fn fails_probes(&self) -> bool {
        let service = &self.live.service().service;
        if service.service.health.is_none() {
            return false;
        }

        let report = service.state.report(self.environment.world.now());
        report.endpoints.iter().all(|endpoint| {
            matches!(
                endpoint.verdict,
                EndpointVerdict::Unhealthy | EndpointVerdict::Draining
            )
        })
    }

    async fn forward(
        &self,
        message: &Message,
        mut headers: HeaderMap,
        attempt_number: u32,
        endpoint_attempts: &mut Attempts,
    ) -> Result<Response<ResponseBody>, Rejection> {
        let world = &self.environment.world;

        headers.insert(
            X_SHOAL_MESSAGE_ID,
            HeaderValue::try_from(message.envelope.id.to_string()).expect("digits are a value"),
        );
        headers.remove(X_SHOAL_HAS_PAGE);
        headers.remove(X_SHOAL_PURGE);
        headers.insert("x-shoal-attempt", attempt_number.into());

        if !message.body.is_empty()
            || matches!(message.method, Method::POST | Method::PUT | Method::PATCH)
        {
            headers.insert(header::CONTENT_LENGTH, message.body.len().into());
        }

        // The delivery keeps the id of the request that has queued the message.
        let trusts_given_id = true;
        let request_id = RequestId::from_headers(
            &headers,
            trusts_given_id,
            world.wall_time(),
            [world.random_u64(), world.random_u64()],
        );

        let request = OwnRequest {
            method: message.method.clone(),
            path: message.target.clone(),
            raw_query: message.raw_query.clone(),
            headers,
            body: AttemptBody::whole(message.body.clone()),
            made_for: None,
        };
        let to = Outgoing {
            route: &self.live.route,
            destination: self.live.service(),
            affinity: Affinity::preferring(message.envelope.affinity.map(NonZeroU64::get)),
        };

        to.send(
            request,
            (&self.snapshot, &request_id),
            ForwardContext::own(world, endpoint_attempts),
        )
        .await
    }
}

impl Reply {
    fn from_rejection(rejection: &Rejection) -> Self {
        let status = rejection.status();
        let verdict = match rejection {
            Rejection::Unreachable => Verdict::Busy(None),
            _ => Verdict::new(status.as_u16(), None, None),
        };

        Self {
            verdict,
            status,
            error_code: Some(rejection.code()),
            body_length: 0,
            description: format!("{} {}", rejection.code(), rejection.title()),
        }
    }
}

impl JudgedAttempt {
    fn expired(lifetime: Duration) -> Self {
        Self {
            verdict: Verdict::Refused,
            log_fields: None,
            description: format!("not delivered within {}", format_duration(lifetime)),
        }
    }
}

impl Verdict {
    /// Classifies the response to a delivery by its status. `retried` are the statuses that the
    /// queue is configured to retry. Unless they are among those, 429 and 503 postpone the delivery
    /// without using up an attempt. Without that setting, 408, 409, 425 and the other server errors
    /// are retried.
    fn new(status: u16, retry_after: Option<Duration>, retried: Option<&[u16]>) -> Self {
        match status {
            200..300 => Self::Done,
            _ if retried.is_some_and(|statuses| statuses.contains(&status)) => Self::Failed,
            429 | 503 => Self::Busy(retry_after),
            408 | 409 | 425 | 500.. if retried.is_none() => Self::Failed,
            _ => Self::Refused,
        }
    }

    /// Turns any verdict into `Busy`, and keeps the `Retry-After` of one that is `Busy` already.
    fn or_busy(self) -> Self {
        if matches!(self, Self::Busy(_)) {
            self
        } else {
            Self::Busy(None)
        }
    }
}
