//! Calls an external processor with Envoy's `ext_proc` protocol. Each request gets one gRPC stream,
//! on which each set of headers and each complete body is sent as one message.

mod incoming;
mod messages;

use self::{
    incoming::{GRPC_STATUS, Incoming, check_status},
    messages::{Change, Modes, Part},
};
use super::{
    Passed, RequestInProcess, Stop, changes::ShownRequest, connection::Connection,
    error::ProcessorError,
};
use crate::request::{
    features::whole_response::{self, WholeBody},
    state::{
        admitted::AdmittedRequest,
        context::{RequestContext, has_grpc_content},
        response_body::ResponseBody,
        upstream_request::AttemptBody,
    },
    values::transform::has_no_body,
};
use bodies::memory::MemoryBudget;
use bytes::Bytes;
use config::ShownPart;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header, uri::PathAndQuery};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use live::snapshot::LiveProcessor;
use outbound::request_body::{LimitedUpload, ReplayBuffer, UploadLimits};
use proto::external_processor::{
    HttpHeaders, HttpTrailers, PROCESS, ProcessingRequest, ProcessingResponse, before_body,
    processing_request::Request as Shown, processing_response::Response as Answer,
};
use protocol::{head_checks, incoming_body::IncomingBody};
use std::{sync::Arc, time::Duration};
use telemetry::request_id::X_REQUEST_ID;
use tokio::sync::mpsc;

/// The gRPC stream to one processor, for one request and its response.
pub(super) struct Stream {
    connection: Connection,
    /// Sends encoded messages to the external processor. The channel is unbounded, but holds at
    /// most two buffers, because each message waits for its answer.
    to_processor: mpsc::UnboundedSender<Bytes>,
    incoming: Incoming,
    /// The parts of the request and response that the external processor is sent: the configured
    /// ones, until it asks for others.
    modes: Modes,
    memory: MemoryBudget,
    /// A note for the access log from the processor's handling of the request, kept until it has
    /// seen the response.
    remark: Option<String>,
}

impl Stream {
    pub(super) fn processor(&self) -> &Arc<LiveProcessor> {
        &self.connection.processor
    }

    pub(super) fn wants_response_body(&self) -> bool {
        self.modes.response_body
    }

    pub(super) fn with_remark(self, remark: Option<String>) -> Self {
        Self { remark, ..self }
    }

    /// Shows the request to a processor, and applies its changes.
    pub(super) async fn show_request(
        processor: &Arc<LiveProcessor>,
        mut request: RequestInProcess<'_, '_>,
        context: &mut RequestContext,
    ) -> Result<Passed, Stop> {
        let (to_processor, unsent) = mpsc::unbounded_channel();
        let config = &processor.config;
        let mut stream = Self {
            connection: Connection::new(processor, &request.shown.headers, context),
            to_processor,
            incoming: Incoming::Unsent(unsent),
            modes: Modes::from_config(config),
            remark: None,
            memory: context.connection.environment.bodies.memory.clone(),
        };
        let result = if config.request == ShownPart::None {
            Ok(())
        } else {
            stream.exchange_request(&mut request, context).await
        };

        let wants_response = stream.modes.response_head || stream.modes.response_body;
        let has_ended = matches!(stream.incoming, Incoming::Ended);
        if result.is_ok() && wants_response && !has_ended {
            return Ok(Passed::AwaitsResponse(stream));
        }

        stream.close(&result);
        result.map(|()| Passed::Done)
    }

    /// Shows the response to the processor, and closes the stream. Returns the note for the log.
    pub(super) async fn show_response(
        mut self,
        response: &mut Response<ResponseBody>,
        admitted: &AdmittedRequest<'_>,
        context: &mut RequestContext,
    ) -> Result<Option<String>, Stop> {
        let result = self.exchange_response(response, admitted, context).await;
        let remark = self.remark.take();
        self.close(&result);
        result.map(|()| remark)
    }

    async fn exchange_request(
        &mut self,
        request: &mut RequestInProcess<'_, '_>,
        context: &mut RequestContext,
    ) -> Result<(), Stop> {
        let scheme = request.admitted.checked.origin.scheme.as_str();
        let head = request_head(request.shown, scheme, request.has_body());
        let change = self
            .ask_about_fields(Part::RequestHead, head, context)
            .await?;
        let wants_no_more = change.wants_no_more;
        self.change_request(change, request, context).await?;

        let processor = self.processor().clone();
        let part = if self.modes.request_body && !wants_no_more {
            ShownPart::Body
        } else {
            ShownPart::Head
        };

        let Some(body) = request.whole_body(&processor, part, context).await? else {
            return Ok(());
        };

        // A request's trailers are never shown, so its body is the last part.
        let ends_stream = true;
        let change = self
            .ask_about_body(Part::RequestBody, body, ends_stream, context)
            .await?;
        self.change_request(change, request, context).await
    }

    async fn change_request(
        &self,
        change: Change,
        request: &mut RequestInProcess<'_, '_>,
        context: &mut RequestContext,
    ) -> Result<(), Stop> {
        if self.processor().config.is_shadow() {
            return Ok(());
        }

        let route = &request.admitted.live_route.route;
        let max_body = route.max_body.map_or(u64::MAX, |size| size.0);

        // The handshake of an upgrade, such as to WebSocket, has no body. If a processor added one,
        // the endpoint would take it for the first bytes of the new protocol.
        let is_handshake = request.admitted.checked.head.upgrade.is_some() && !request.has_body();
        if let Some(body) = &change.body
            && (body.len() as u64 > max_body || is_handshake)
        {
            return Err(Stop::Failed(ProcessorError::RefusedBody));
        }

        let listener = &context.connection.settings.listener;
        request
            .shown
            .change(&change.head, request.admitted, listener)
            .map_err(Stop::Failed)?;

        if let Some(body) = change.body {
            // The caller's own body is read even though it is replaced, because its connection
            // cannot carry another request before that.
            let previous_body = request
                .whole_body(self.processor(), ShownPart::Body, context)
                .await?;
            request
                .replaced
                .body
                .get_or_insert(previous_body.unwrap_or_default());
            request.shown.set_length(body.len());
            *request.body = IncomingBody::Whole(body);
        }

        Ok(())
    }

    async fn exchange_response(
        &mut self,
        response: &mut Response<ResponseBody>,
        admitted: &AdmittedRequest<'_>,
        context: &mut RequestContext,
    ) -> Result<(), Stop> {
        head_checks::strip_response(response.headers_mut());
        if self.modes.response_head {
            let head = response_head(response);
            let change = self
                .ask_about_fields(Part::ResponseHead, head, context)
                .await?;
            let wants_no_more = change.wants_no_more;
            self.change_response(change, None, response, context)?;
            if wants_no_more {
                return Ok(());
            }
        }

        if !self.modes.response_body || response.body().is_end_stream() {
            return Ok(());
        }

        let size_max = admitted.live_route.route.response.body_max();
        self.exchange_response_body(response, size_max, context)
            .await
    }

    /// Shows the processor the body of the response, and then its trailers if it asks for them.
    async fn exchange_response_body(
        &mut self,
        response: &mut Response<ResponseBody>,
        size_max: u64,
        context: &mut RequestContext,
    ) -> Result<(), Stop> {
        // Reading may decompress or refuse a body, and shadow mode must not affect the response.
        if self.processor().config.is_shadow()
            && !whole_response::is_readable_as_it_is(response, size_max)
        {
            return Err(Stop::Failed(ProcessorError::ResponseNotShown));
        }

        let mut whole = whole_response::read(response, size_max, context)
            .await
            .map_err(Stop::Unread)?;
        let ends_stream = whole.trailers.is_none();
        let change = self
            .ask_about_body(
                Part::ResponseBody,
                whole.bytes.clone(),
                ends_stream,
                context,
            )
            .await?;

        let wants_no_more = change.wants_no_more;
        self.change_response(change, Some(&mut whole), response, context)?;
        if wants_no_more || !self.modes.response_trailers {
            return Ok(());
        }
        let Some(trailers) = whole.trailers else {
            return Ok(());
        };

        let shown = Shown::ResponseTrailers(HttpTrailers {
            trailers: Some(messages::header_map(&[], &trailers)),
        });
        let change = self
            .ask_about_fields(Part::ResponseTrailers, shown, context)
            .await?;

        if !self.processor().config.is_shadow() {
            let trailers = Some(change.head.applied_to(&trailers).map_err(Stop::Failed)?);
            *response.body_mut() = WholeBody {
                bytes: whole.bytes,
                trailers,
            }
            .into();
        }

        Ok(())
    }

    /// Applies an external processor's change to the response. `shown` holds the body that was sent
    /// to the processor, and is updated to the new body.
    fn change_response(
        &self,
        change: Change,
        shown: Option<&mut WholeBody>,
        response: &mut Response<ResponseBody>,
        context: &RequestContext,
    ) -> Result<(), Stop> {
        if self.processor().config.is_shadow() {
            return Ok(());
        }

        let Change { head, body, .. } = change;
        let old_status = response.status();
        let status = head.response_status(old_status).map_err(Stop::Failed)?;
        head.check_reserved(response.headers())
            .map_err(Stop::Failed)?;
        let body = new_body(old_status, status, shown.as_deref(), body);

        // The headers are adjusted to the new body first, and the processor's edits are applied on
        // top. So a `Content-Encoding` that it sets for its body is kept.
        let mut headers = response.headers().clone();
        if let Some(body) = &body {
            whole_response::describe(&mut headers, body);
        }

        *response.headers_mut() = head.applied_to(&headers).map_err(Stop::Failed)?;
        *response.status_mut() = status;

        if let Some(body) = body {
            if has_no_body(status) {
                response.headers_mut().remove(header::CONTENT_LENGTH);
            }
            if let Some(shown) = shown {
                shown.clone_from(&body);
            }
            whole_response::replace(response, body, context);
        }

        Ok(())
    }

    /// Sends headers or trailers to the processor, and returns the change that it asks for.
    async fn ask_about_fields(
        &mut self,
        part: Part,
        fields: Shown,
        context: &RequestContext,
    ) -> Result<Change, Stop> {
        let is_first = matches!(self.incoming, Incoming::Unsent(_));
        let message = proto::unary::encode(&ProcessingRequest {
            request: Some(fields),
            protocol_config: is_first.then(|| self.modes.to_message()),
        });
        self.ask(part, vec![message], context).await
    }

    async fn ask_about_body(
        &mut self,
        part: Part,
        body: Bytes,
        ends_stream: bool,
        context: &RequestContext,
    ) -> Result<Change, Stop> {
        let prefix = before_body(part == Part::ResponseBody, body.len(), ends_stream);
        self.ask(part, vec![prefix, body], context).await
    }

    /// Sends one message, which is given in pieces, and reads the change from its answer.
    async fn ask(
        &mut self,
        part: Part,
        message: Vec<Bytes>,
        context: &RequestContext,
    ) -> Result<Change, Stop> {
        // A failure to send is ignored: the stream is then over, and reading the answer says why.
        for piece in message {
            let _ = self.to_processor.send(piece);
        }

        self.connection.restart_timeout();

        // The first message begins the gRPC call.
        self.incoming = match std::mem::replace(&mut self.incoming, Incoming::Ended) {
            Incoming::Unsent(unsent) => self.call(unsent, context).await?,
            open => open,
        };

        // A processor that ends the stream without an error lets the rest pass unchanged.
        let Some(answer) = self.answer().await? else {
            return Ok(Change {
                wants_no_more: true,
                ..Change::default()
            });
        };

        if let Some(Answer::ImmediateResponse(own)) = answer.response {
            return Err(messages::immediate_response(own, context.method())
                .map_or_else(Stop::Failed, Stop::Answered));
        }

        let change = Change::read(answer.response, part).map_err(Stop::Failed)?;
        if matches!(part, Part::RequestHead | Part::ResponseHead)
            && let Some(mode) = answer.mode_override
        {
            self.modes = Modes::from_config(&self.processor().config)
                .overridden_by(&mode)
                .map_err(Stop::Failed)?;
        }

        Ok(change)
    }

    /// Waits for the processor's next answer. `None` if it has ended the stream without an error.
    ///
    /// Before it answers, a processor may ask for another timeout, which is granted once. The other
    /// fields of such a message are ignored.
    async fn answer(&mut self) -> Result<Option<ProcessingResponse>, Stop> {
        let mut is_granted = false;

        // The timeout ends this loop.
        loop {
            let answer = self
                .connection
                .in_time(self.incoming.next_answer(&self.memory))
                .await?;
            let asked_timeout = answer
                .as_ref()
                .and_then(|answer| answer.override_message_timeout);
            let Some(asked_timeout) = asked_timeout else {
                return Ok(answer);
            };

            if !is_granted && let Some(timeout) = messages::duration(asked_timeout) {
                is_granted = self.connection.override_timeout(timeout);
            }
        }
    }

    /// Begins the gRPC call, whose request body is the messages from `unsent`.
    async fn call(
        &mut self,
        unsent: mpsc::UnboundedReceiver<Bytes>,
        context: &RequestContext,
    ) -> Result<Incoming, Stop> {
        const NEVER: Duration = Duration::from_secs(365 * 86_400);

        let limits = UploadLimits {
            size_max: u64::MAX,
            idle: NEVER,
            rate_min: 0,
        };
        let upload = LimitedUpload::new(
            IncomingBody::Own(unsent),
            limits,
            Arc::default(),
            self.connection.world.clone(),
        );

        let mut headers = HeaderMap::new();
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/grpc"),
        );
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
        headers.insert(&X_REQUEST_ID, context.request_id().header());

        let path = PathAndQuery::from_static(PROCESS);
        let body = ReplayBuffer::new(Box::new(upload));
        let (head, body) = self
            .connection
            .send(Method::POST, path, headers, AttemptBody::Replayable(body))
            .await?
            .into_parts();

        if head.status != StatusCode::OK || !has_grpc_content(&head.headers) {
            return Err(Stop::Failed(ProcessorError::NotGrpc {
                status: head.status,
            }));
        }

        // A call that ends without any message has its status in the head.
        if head.headers.contains_key(GRPC_STATUS) {
            check_status(&head.headers).map(|()| Incoming::Ended)
        } else {
            Ok(Incoming::Open(body, Bytes::new()))
        }
    }

    /// Closes the gRPC stream. Unless the processor has failed, a task waits for it to end its
    /// side, because dropping the stream at once would reset it, which the processor would log as
    /// an error.
    fn close(self, ended: &Result<(), Stop>) {
        let Self {
            mut connection,
            to_processor,
            incoming: Incoming::Open(mut body, _),
            ..
        } = self
        else {
            return;
        };

        if !matches!(ended, Err(Stop::Failed(_))) {
            drop(to_processor);
            connection.restart_timeout();
            tokio::spawn(async move {
                let _ = connection.in_time(async { Ok(body.frame().await) }).await;
            });
        }
    }
}

/// Returns the body that a response gets after a processor's change, or `None` if it keeps its own.
/// `shown` is the body that the processor was sent, and `returned` the one that it has sent back.
fn new_body(
    old_status: StatusCode,
    new_status: StatusCode,
    shown: Option<&WholeBody>,
    returned: Option<Bytes>,
) -> Option<WholeBody> {
    let had_body = !has_no_body(old_status);
    if has_no_body(new_status) {
        // A change of the status, such as from 200 to 204, empties the body.
        return had_body.then(WholeBody::default);
    }

    let bytes = if had_body {
        // A body that comes back as it was shown is no change.
        let shown_bytes = shown.map(|shown| &shown.bytes);
        returned.filter(|returned| shown_bytes != Some(returned))?
    } else {
        // A change such as from 204 to 200 needs a body, if only an empty one.
        returned.unwrap_or_default()
    };
    let trailers = shown.and_then(|shown| shown.trailers.clone());

    Some(WholeBody { bytes, trailers })
}

fn request_head(shown: &ShownRequest, scheme: &str, has_body: bool) -> Shown {
    let host = shown.headers.get(header::HOST).map(HeaderValue::as_bytes);
    let pseudo = [
        (":authority", host.unwrap_or_default()),
        (":path", shown.target.as_bytes()),
        (":method", shown.method.as_str().as_bytes()),
        (":scheme", scheme.as_bytes()),
    ];

    Shown::RequestHeaders(HttpHeaders {
        headers: Some(messages::header_map(&pseudo, &shown.headers)),
        end_of_stream: !has_body,
    })
}

fn response_head(response: &Response<ResponseBody>) -> Shown {
    let status = response.status();
    let pseudo = [(":status", status.as_str().as_bytes())];

    Shown::ResponseHeaders(HttpHeaders {
        headers: Some(messages::header_map(&pseudo, response.headers())),
        end_of_stream: response.body().is_end_stream(),
    })
}
