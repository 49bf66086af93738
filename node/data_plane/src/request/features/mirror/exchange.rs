//! Sends the copies of one request to its mirror services, and compares their responses with that
//! of the route's own service.

use super::answer_copy::{AnswerCopy, PendingAnswer};
use crate::request::{
    environment::RequestEnvironment,
    send::{forward::ForwardContext, later_span::LaterSpan, outgoing::OwnRequest},
    state::{
        attempts::Attempts, caller_tokens::CallerTokens, prepared::Outgoing,
        response_body::ResponseBody, upstream_request::AttemptBody,
    },
};
use actors::service::{EndpointFailure, choice::Affinity};
use api::mirror_report::CopyResult;
use bodies::{
    comparison::{Answer, Difference, DifferenceKind, tally::Compared},
    copy::{BodyWatcher as _, Copied, CopyFailure},
    memory::ReservedMemory,
};
use bytes::Bytes;
use config::ApiDocument;
use futures_util::{FutureExt as _, future::join_all};
use http::{HeaderMap, HeaderName, HeaderValue, Method, header, uri::PathAndQuery};
use http_body_util::BodyExt as _;
use live::snapshot::{LiveDestination, LiveMirror, LiveRoute, LiveService, Snapshot};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use telemetry::{otlp::CallPurpose, request_id::RequestId, traces::SpanId};
use tokio::{
    sync::{OwnedSemaphorePermit, oneshot},
    time::{sleep, timeout},
};

/// The header that marks a mirrored copy of a request, and so tells the service that no caller gets
/// its response.
const X_SHOAL_COPY: HeaderName = HeaderName::from_static("x-shoal-copy");

/// The longest time that mirroring waits for a request body or a response.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The delay before a mirrored request is repeated at the route's own service to find what differs
/// between any two responses. It is long enough for a timestamp in whole seconds to change.
const NOISE_DELAY: Duration = Duration::from_millis(1_100);

/// A copy of a request for mirroring, as the route's own service has received it.
pub(super) struct CopiedRequest {
    pub(super) caller_tokens: Option<Arc<CallerTokens>>,
    pub(super) environment: Arc<RequestEnvironment>,
    pub(super) snapshot: Arc<Snapshot>,
    pub(super) live: Arc<LiveRoute>,
    /// The route's own service.
    pub(super) primary: LiveDestination,
    pub(super) affinity: Affinity,
    pub(super) method: Method,
    pub(super) target: SentTarget,
    /// This node's entry in `Via`, for services that ask for it.
    pub(super) via: HeaderValue,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    pub(super) request_id: RequestId,
    pub(super) span_id: SpanId,
    pub(super) client: Option<Arc<str>>,
}

/// A mirror service that gets a copy of a request, with the slot and the memory that are reserved
/// for the copy.
pub(super) struct Recipient {
    pub(super) mirror: Arc<LiveMirror>,
    pub(super) to: LiveDestination,
    /// `None` if the mirror gets the same query as the route's own service.
    pub(super) own_query: Option<SentTarget>,
    pub(super) _reserved: (OwnedSemaphorePermit, ReservedMemory),
}

/// The path and query of a request. A raw query need not be a valid URI.
pub(super) struct SentTarget {
    pub(super) path: PathAndQuery,
    pub(super) raw_query: Option<Bytes>,
}

type Differences = BTreeSet<Difference>;

impl CopiedRequest {
    /// Sends the request to its mirrors. `answer` is the response of the route's own service, if a
    /// mirror is compared with it.
    pub(super) async fn send_to(
        mut self,
        recipients: Vec<Recipient>,
        body: Option<oneshot::Receiver<Copied>>,
        answer: Option<PendingAnswer>,
    ) {
        if let Some(mut body) = body {
            self.body = match received(&mut body).await {
                Ok(body) => body,
                Err(why) => {
                    for recipient in &recipients {
                        recipient.mirror.count(skip_reason(why));
                    }
                    return;
                }
            };

            self.headers
                .insert(header::CONTENT_LENGTH, self.body.len().into());
        }

        let answer = answer.map(|answer| complete_answer(answer).shared());

        let request = Arc::new(self);
        let exchanges = recipients
            .into_iter()
            .map(|recipient| request.exchange(recipient, answer.clone()));
        join_all(exchanges).await;
    }

    /// Sends the copy to one mirror, and records how its response differs from the `primary` one.
    async fn exchange(
        self: &Arc<Self>,
        recipient: Recipient,
        primary: Option<impl Future<Output = Answer>>,
    ) {
        let mirror = &recipient.mirror;
        let affinity = Affinity::preferring(self.affinity.key());
        let sent = recipient.own_query.as_ref().unwrap_or(&self.target);
        let Some(answer) = self.ask(&recipient.to, sent, affinity, "mirror").await else {
            return mirror.count(CopyResult::Failed);
        };

        if !mirror.config.compare {
            return mirror.count(CopyResult::Answered);
        }
        let Some(primary) = primary else {
            return mirror.count(CopyResult::Answered);
        };

        self.record_differences(&recipient, primary.await, answer)
            .await;
    }

    /// Compares the responses of the route's own service and of a mirror, and adds the result to
    /// the mirror's tally. If the tally asks for it, also finds out which differences are noise.
    async fn record_differences(
        self: &Arc<Self>,
        recipient: &Recipient,
        primary: Answer,
        mirrored: Answer,
    ) {
        let mirror = &recipient.mirror;
        let comparison = self.compare(recipient, [primary.clone(), mirrored]).await;
        let Some(differences) = comparison else {
            return mirror.count(CopyResult::Answered);
        };

        let operation = &self.operation();
        let is_repeatable = matches!(self.method, Method::GET | Method::HEAD);
        let compared = Compared {
            operation,
            client: self.client.as_ref(),
            differences: &differences,
            is_repeatable,
        };
        let is_noise_check_due = mirror.tally().add(compared, self.environment.world.now());
        mirror.count(CopyResult::Compared);

        if is_noise_check_due && let Some(noise) = self.measure_noise(recipient, primary).await {
            // If only the repeated request has got another status, such as a 503, its body says
            // nothing about which fields are noise.
            let is_outlier = differs_in_status(&noise) && !differs_in_status(&differences);
            if !is_outlier {
                mirror.tally().add_check(operation, &differences, &noise);
            }
        }
    }

    /// Repeats a mirrored request at the route's own service, and returns where the second response
    /// differs from the first. Such differences are noise.
    async fn measure_noise(
        self: &Arc<Self>,
        recipient: &Recipient,
        first: Answer,
    ) -> Option<Differences> {
        sleep(NOISE_DELAY).await;
        if self.primary.service.load.is_limiting() {
            return None;
        }
        let second = self
            .ask(&self.primary, &self.target, self.affinity, "noise")
            .await?;
        self.compare(recipient, [first, second]).await
    }

    /// Sends a copy of the request to a service, and returns the response. `purpose` is the value
    /// of `x-shoal-copy`. `None` if no response has begun.
    async fn ask(
        &self,
        destination: &LiveDestination,
        target: &SentTarget,
        affinity: Affinity,
        purpose: &'static str,
    ) -> Option<Answer> {
        let mut headers = self.headers_for(&destination.service);
        headers.insert(X_SHOAL_COPY, HeaderValue::from_static(purpose));

        let span = LaterSpan::begin(
            CallPurpose::Mirror,
            destination.service.service.name.as_str(),
            &mut headers,
            &self.environment,
        );
        let span = span.map(|span| span.under(self.span_id));
        let request = OwnRequest {
            method: self.method.clone(),
            path: target.path.clone(),
            raw_query: target.raw_query.clone(),
            headers,
            body: AttemptBody::whole(self.body.clone()),
            made_for: Some(&self.primary.service),
        };

        let world = &self.environment.world;
        let to = Outgoing {
            route: &self.live,
            destination,
            affinity,
        };

        let mut attempts = Attempts::single();
        let context = ForwardContext {
            caller_tokens: self.caller_tokens.as_ref(),
            ..ForwardContext::own(world, &mut attempts)
        };
        let sending = to.send(request, (&self.snapshot, &self.request_id), context);
        let (head, mut body) = match timeout(WAIT_MAX, sending).await {
            Ok(Ok(response)) => response.into_parts(),
            Ok(Err(_rejection)) => {
                attempts.end(world.now(), true, None);
                return None;
            }
            Err(_elapsed) => {
                attempts.end(world.now(), true, Some(EndpointFailure::Timeout));
                return None;
            }
        };

        if let Some(span) = span {
            span.end(head.status);
        }

        to.service().metrics.count_response(head.status);
        let (mut copy, mut answer) =
            AnswerCopy::new(head.status, &head.headers, &self.environment.copies.memory);
        let reading = read_body(&mut body, &mut copy, &mut answer);
        let body = timeout(WAIT_MAX, reading).await.unwrap_or(None);
        attempts.end(world.now(), head.status.is_server_error(), None);

        Some(answer.with_body(body))
    }

    /// Returns the headers for a copy to `service`. They were made for the route's own service, so
    /// this node's entry in `Via` is added or removed if the two differ in their `via` setting.
    fn headers_for(&self, service: &LiveService) -> HeaderMap {
        let mut headers = self.headers.clone();
        let has_via = self.primary.service.service.via;
        let wants_via = service.service.via;

        if wants_via && !has_via {
            headers.append(header::VIA, self.via.clone());
        } else if has_via && !wants_via {
            let mut entries: Vec<_> = self.headers.get_all(header::VIA).iter().collect();
            entries.pop_if(|last| **last == self.via);
            headers.remove(header::VIA);
            for entry in entries {
                headers.append(header::VIA, entry.clone());
            }
        }

        headers
    }

    /// Compares two responses, on another thread unless they are small.
    ///
    /// A key of a JSON object is either a field name, which a report may show, or data such as a
    /// user id, which it must not. Only an OpenAPI document says which.
    async fn compare(&self, recipient: &Recipient, answers: [Answer; 2]) -> Option<Differences> {
        let is_quick = answers.iter().all(Answer::is_quick);
        let mirror = recipient.mirror.clone();
        let documents = self.documents(&recipient.to.service);
        let work = move || {
            let [first, second] = answers.map(|answer| answer.read(&mirror.config.ignore));
            let is_field = |name: &str| documents.iter().any(|it| it.has_field(name));
            first.differences(&second, &is_field)
        };

        if is_quick {
            return work();
        }
        let _thread_permit = self.environment.copies.thread.acquire().await;

        cluster::offload(&*self.environment.world, work).await
    }

    /// Returns the OpenAPI documents that describe the fields of the compared responses: the
    /// route's, and that of the mirror service.
    fn documents(&self, mirror: &LiveService) -> Vec<Arc<ApiDocument>> {
        let route = &self.live.route;
        let of_route = match (&route.operation, &route.operations) {
            (Some(operation), _) => &operation.document.used,
            (None, Some(operations)) => &operations.document.used,
            (None, None) => return Vec::new(),
        };

        let mut documents = vec![of_route.document.clone()];
        if let Some(of_mirror) = &mirror.service.openapi {
            documents.push(of_mirror.document.clone());
        }
        documents
    }

    /// Returns the name under which the differences of this request are counted.
    fn operation(&self) -> Arc<str> {
        let name: &str = match &self.live.route.operation {
            Some(operation) => &operation.described().name,
            None => self.method.as_str(),
        };

        match self.live.version.as_deref() {
            Some((_, version)) => format!("{version} {name}").into(),
            None => name.into(),
        }
    }
}

fn differs_in_status(differences: &Differences) -> bool {
    differences.iter().any(|difference| {
        matches!(
            difference.kind,
            DifferenceKind::Status(..) | DifferenceKind::CallStatus(..)
        )
    })
}

/// Feeds a response body to `copy` until that has delivered its result to `answer`. `None` if the
/// body breaks off or cannot be kept.
async fn read_body(
    body: &mut ResponseBody,
    copy: &mut AnswerCopy,
    answer: &mut PendingAnswer,
) -> Option<Bytes> {
    // `answer.body` is a channel, which is empty until the copy is complete or has failed.
    while answer.body.is_empty() {
        let frame = body.frame().await.transpose().ok()?;
        let is_last = frame.is_none();
        copy.read(frame.as_ref(), is_last);
    }

    let copied = answer.body.try_recv().ok()?;
    copied.ok()
}

async fn complete_answer(mut answer: PendingAnswer) -> Answer {
    let body = received(&mut answer.body).await.ok();
    answer.with_body(body)
}

async fn received(body: &mut oneshot::Receiver<Copied>) -> Copied {
    match timeout(WAIT_MAX, body).await {
        Ok(Ok(copied)) => copied,
        Ok(Err(_)) | Err(_) => Err(CopyFailure::BrokenOff),
    }
}

fn skip_reason(why: CopyFailure) -> CopyResult {
    match why {
        CopyFailure::TooLarge => CopyResult::TooLarge,
        CopyFailure::NoMemory => CopyResult::Full,
        CopyFailure::BrokenOff => CopyResult::BrokenOff,
    }
}
