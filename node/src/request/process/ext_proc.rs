//! Talks to a processor by Envoy's `ext_proc`: one stream for each request, on which each head and each whole body is a message.

use super::{
    Asked, Stop,
    changes::{HeadChange, final_status},
    connection::Connection,
};
use crate::{
    bodies::memory::MemoryBudget,
    live::{auth, snapshot::LiveProcessor},
    outbound::request_body::{LimitedUpload, ReplayBuffer, UploadLimits},
    protocol::{head_checks, incoming_body::IncomingBody},
    request::{
        AdmittedRequest, Rejection, RequestContext, ResponseBody, bodies, context::has_grpc_content, forward::AttemptBody,
        transform::has_no_body,
    },
};
use bytes::{Buf as _, Bytes};
use config::{ShownPart, WHOLE_BODY_MAX};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header, uri::PathAndQuery};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use proto::external_processor::{
    self as messages, CommonResponse, ImmediateResponse, ProcessingMode, ProcessingRequest, ProcessingResponse,
    body_mutation::Mutation,
    common_response::ResponseStatus,
    processing_mode::{BodySendMode, HeaderSendMode},
    processing_request,
    processing_response::Response as Answer,
};
use std::{sync::Arc, time::Duration};
use tokio::sync::mpsc;

/// The longest message of a processor: a body, and changes of headers.
const MESSAGE_MAX: usize = WHOLE_BODY_MAX as usize + (1 << 20);

/// What precedes a message of gRPC.
const PREFIX: usize = 5;

pub(in crate::request) struct Stream {
    connection: Connection,
    /// Has at most two pieces, because each message waits for its answer.
    to_processor: mpsc::UnboundedSender<Bytes>,
    incoming: Incoming,
    /// As it is written, until the processor asks for other parts.
    request_part: ShownPart,
    response_part: ShownPart,
    memory: MemoryBudget,
}

enum Incoming {
    /// The call is made with the first message.
    Unsent(mpsc::UnboundedReceiver<Bytes>),
    /// With what has come and belongs to later messages.
    Open(ResponseBody, Bytes),
    /// The processor has ended the stream well, and wants to see nothing more.
    Ended,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    RequestHead,
    RequestBody,
    ResponseHead,
    ResponseBody,
}

/// What a processor wants to be done with a part.
#[derive(Default)]
struct Change {
    head: HeadChange,
    body: Option<Bytes>,
    /// Whether it wants no further message about this request or response.
    is_last: bool,
}

impl Stream {
    pub(super) fn processor(&self) -> &Arc<LiveProcessor> {
        &self.connection.processor
    }

    pub(super) fn wants_response_body(&self) -> bool {
        self.response_part == ShownPart::Body
    }

    /// Returns the stream if the processor waits for the response.
    pub(super) async fn show_request(
        processor: &Arc<LiveProcessor>,
        mut asked: Asked<'_, '_>,
        context: &mut RequestContext,
    ) -> Result<Option<Self>, Stop> {
        let (to_processor, unsent) = mpsc::unbounded_channel();
        let config = &processor.config;
        let mut stream = Self {
            connection: Connection::new(processor, context.world()),
            to_processor,
            incoming: Incoming::Unsent(unsent),
            request_part: config.request,
            response_part: config.response,
            memory: context.connection.environment.bodies.memory.clone(),
        };
        let shown = if config.request == ShownPart::None { Ok(()) } else { stream.exchange_request(&mut asked, context).await };
        if shown.is_ok() && stream.response_part != ShownPart::None && !matches!(stream.incoming, Incoming::Ended) {
            return Ok(Some(stream));
        }
        stream.close(&shown);
        shown.map(|()| None)
    }

    pub(super) async fn show_response(
        mut self,
        response: &mut Response<ResponseBody>,
        admitted: &AdmittedRequest<'_>,
        context: &mut RequestContext,
    ) -> Result<(), Stop> {
        let shown = self.exchange_response(response, admitted, context).await;
        self.close(&shown);
        shown
    }

    async fn exchange_request(&mut self, asked: &mut Asked<'_, '_>, context: &mut RequestContext) -> Result<(), Stop> {
        let shown = &*asked.shown;
        let host = shown.headers.get(header::HOST).map_or(&[][..], HeaderValue::as_bytes);
        let scheme = asked.admitted.checked.origin.scheme.as_str();
        let pseudo = [
            (":authority", host),
            (":path", shown.target.as_bytes()),
            (":method", shown.method.as_str().as_bytes()),
            (":scheme", scheme.as_bytes()),
        ];
        let head = head_message(&pseudo.map(|(name, value)| (name, Bytes::copy_from_slice(value))), &shown.headers, !asked.has_body());
        let change = self.ask_about_head(Part::RequestHead, processing_request::Request::RequestHeaders(head), context).await?;
        let is_last = change.is_last;
        self.change_request(change, asked, context).await?;
        let processor = self.processor().clone();
        let part = if is_last { ShownPart::Head } else { self.request_part };
        let Some(body) = asked.whole_body(&processor, part, context).await? else { return Ok(()) };
        let change = self.ask_about_body(Part::RequestBody, body, context).await?;
        self.change_request(change, asked, context).await
    }

    async fn change_request(&self, change: Change, asked: &mut Asked<'_, '_>, context: &mut RequestContext) -> Result<(), Stop> {
        if self.processor().config.is_shadow() {
            return Ok(());
        }
        let max_body = asked.admitted.live_route.route.max_body.map_or(u64::MAX, |size| size.0);
        if change.body.as_ref().is_some_and(|body| body.len() as u64 > max_body || asked.admitted.checked.head.upgrade.is_some()) {
            return Err(Stop::Failed("it gives the request a body that the route refuses".into()));
        }
        asked.shown.change(&change.head, asked.admitted, &context.connection.settings.listener).map_err(Stop::Failed)?;
        if let Some(body) = change.body {
            // The connection can carry another request only once the caller's own body has been read.
            asked.whole_body(self.processor(), ShownPart::Body, context).await?;
            asked.shown.set_length(body.len());
            *asked.body = IncomingBody::Whole(body);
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
        let status = [(":status", Bytes::copy_from_slice(response.status().as_str().as_bytes()))];
        let head = head_message(&status, response.headers(), response.body().is_end_stream());
        let change = self.ask_about_head(Part::ResponseHead, processing_request::Request::ResponseHeaders(head), context).await?;
        let is_last = change.is_last;
        self.change_response(change, response, context)?;
        if is_last || !self.wants_response_body() || response.body().is_end_stream() {
            return Ok(());
        }
        if has_grpc_content(response.headers()) {
            return Err(Stop::Failed("the answer to a call of gRPC cannot be shown as a whole".into()));
        }
        let size_max = admitted.live_route.route.response.body_max();
        if self.processor().config.is_shadow() && response.body().size_hint().exact().is_none_or(|length| length > size_max) {
            return Err(Stop::Failed("the response may be too large to show".into()));
        }
        let body = bodies::read_response(response, size_max, Rejection::ResponseUnprocessed, context).await.map_err(Stop::Unread)?;
        let change = self.ask_about_body(Part::ResponseBody, body, context).await?;
        self.change_response(change, response, context)
    }

    fn change_response(&self, change: Change, response: &mut Response<ResponseBody>, context: &RequestContext) -> Result<(), Stop> {
        if self.processor().config.is_shadow() {
            return Ok(());
        }
        let had_none = has_no_body(response.status());
        (*response.status_mut(), *response.headers_mut()) =
            change.head.of_response(response.status(), response.headers()).map_err(Stop::Failed)?;
        if has_no_body(response.status()) != had_none || change.body.is_some() && !had_none {
            let body = change.body.filter(|_| !has_no_body(response.status())).unwrap_or_default();
            response.headers_mut().remove(header::CONTENT_LENGTH);
            if !has_no_body(response.status()) {
                response.headers_mut().insert(header::CONTENT_LENGTH, body.len().into());
            }
            *response.body_mut() = ResponseBody::whole(if context.method() == Method::HEAD { Bytes::new() } else { body });
        }
        Ok(())
    }

    async fn ask_about_head(&mut self, part: Part, head: processing_request::Request, context: &RequestContext) -> Result<Change, Stop> {
        let mode = |part| if part == ShownPart::Body { BodySendMode::Buffered } else { BodySendMode::None }.into();
        let modes =
            messages::ProtocolConfiguration { request_body_mode: mode(self.request_part), response_body_mode: mode(self.response_part) };
        let message =
            ProcessingRequest { request: Some(head), protocol_config: matches!(self.incoming, Incoming::Unsent(_)).then_some(modes) };
        self.ask(part, vec![proto::unary::encode(&message)], context).await
    }

    async fn ask_about_body(&mut self, part: Part, body: Bytes, context: &RequestContext) -> Result<Change, Stop> {
        self.ask(part, vec![messages::before_body(part == Part::ResponseBody, body.len()), body], context).await
    }

    async fn ask(&mut self, part: Part, message: Vec<Bytes>, context: &RequestContext) -> Result<Change, Stop> {
        // If the stream is over, reading from it says why.
        for piece in message {
            let _ = self.to_processor.send(piece);
        }
        self.connection.begin_to_wait();
        self.incoming = match std::mem::replace(&mut self.incoming, Incoming::Ended) {
            Incoming::Unsent(unsent) => self.call(unsent, context).await?,
            open => open,
        };
        let Some(answer) = self.connection.in_time(self.incoming.next_answer(&self.memory)).await? else {
            return Ok(Change { is_last: true, ..Change::default() });
        };
        let common = match (part, answer.response) {
            (_, Some(Answer::ImmediateResponse(own))) => {
                return Err(own_response(own, context.method()).map_or_else(Stop::Failed, Stop::Answered));
            }
            (Part::RequestHead, Some(Answer::RequestHeaders(it)))
            | (Part::RequestBody, Some(Answer::RequestBody(it)))
            | (Part::ResponseHead, Some(Answer::ResponseHeaders(it)))
            | (Part::ResponseBody, Some(Answer::ResponseBody(it))) => it.response.unwrap_or_default(),
            _ => return Err(Stop::Failed("it answers another message than it was sent".into())),
        };
        if let Some(mode) = answer.mode_override.filter(|_| matches!(part, Part::RequestHead | Part::ResponseHead)) {
            self.override_mode(&mode).map_err(Stop::Failed)?;
        }
        Change::read(common, part).map_err(Stop::Failed)
    }

    async fn call(&mut self, unsent: mpsc::UnboundedReceiver<Bytes>, context: &RequestContext) -> Result<Incoming, Stop> {
        const NEVER: Duration = Duration::from_secs(365 * 86_400);
        let limits = UploadLimits { size_max: u64::MAX, idle: NEVER, rate_min: 0 };
        let upload = LimitedUpload::new(IncomingBody::Own(unsent), limits, Arc::default(), self.connection.world.clone());
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
        headers.insert(&crate::telemetry::request_id::X_REQUEST_ID, context.request_id().header());
        let target = (Method::POST, PathAndQuery::from_static(messages::PROCESS));
        let body = ReplayBuffer::new(Box::new(upload));
        let (head, body) = self.connection.send(target, headers, AttemptBody::Replayable(body)).await?.into_parts();
        if head.status != StatusCode::OK || !has_grpc_content(&head.headers) {
            return Err(Stop::Failed(format!("it answers with status {} and no gRPC", head.status.as_u16())));
        }
        if head.headers.contains_key(GRPC_STATUS) {
            check_status(&head.headers).map(|()| Incoming::Ended)
        } else {
            Ok(Incoming::Open(body, Bytes::new()))
        }
    }

    /// A body that it wants in pieces is sent as one.
    fn override_mode(&mut self, mode: &ProcessingMode) -> Result<(), String> {
        let wants_body = |number: i32| match BodySendMode::try_from(number) {
            Ok(BodySendMode::None) => Ok(false),
            Ok(BodySendMode::Streamed | BodySendMode::Buffered | BodySendMode::BufferedPartial) => Ok(true),
            Ok(BodySendMode::FullDuplexStreamed) | Err(_) => {
                Err("it asks for FULL_DUPLEX_STREAMED or GRPC, and bodies are shown only as a whole")
            }
        };
        let of_request = wants_body(mode.request_body_mode)?;
        let of_response = wants_body(mode.response_body_mode)?;
        self.request_part = if of_request { ShownPart::Body } else { ShownPart::Head };
        self.response_part = match mode.response_header_mode() {
            _ if of_response => ShownPart::Body,
            HeaderSendMode::Skip => ShownPart::None,
            HeaderSendMode::Default | HeaderSendMode::Send => ShownPart::Head,
        };
        Ok(())
    }

    /// Lets a processor that works end its side of the stream, too. It would log a reset as an error.
    fn close(self, ended: &Result<(), Stop>) {
        let Self { mut connection, to_processor, incoming: Incoming::Open(mut body, _), .. } = self else { return };
        if !matches!(ended, Err(Stop::Failed(_))) {
            drop(to_processor);
            connection.begin_to_wait();
            tokio::spawn(async move {
                let _ = connection.in_time(async { Ok(body.frame().await) }).await;
            });
        }
    }
}

const GRPC_STATUS: &str = "grpc-status";

fn check_status(trailers: &HeaderMap) -> Result<(), Stop> {
    match trailers.get(GRPC_STATUS).and_then(|status| status.to_str().ok()?.parse::<u32>().ok()) {
        Some(0) => Ok(()),
        Some(status) => Err(Stop::Failed(format!("it ends the stream with gRPC status {status}"))),
        None => Err(Stop::Failed("it ends the stream without a status".into())),
    }
}

impl Incoming {
    /// `None` if the processor has ended the stream well. Its wishes for more time are not granted.
    async fn next_answer(&mut self, memory: &MemoryBudget) -> Result<Option<ProcessingResponse>, Stop> {
        loop {
            let Some(message) = self.next_message(memory).await? else { return Ok(None) };
            let answer: ProcessingResponse = proto::unary::decode(message).ok_or(Stop::Failed("its answer cannot be read".into()))?;
            if answer.response.is_some() || answer.override_message_timeout.is_none() {
                return Ok(Some(answer));
            }
        }
    }

    /// With its prefix.
    async fn next_message(&mut self, memory: &MemoryBudget) -> Result<Option<Bytes>, Stop> {
        let Self::Open(body, rest) = self else { return Ok(None) };
        let no_memory = || Stop::Unread(crate::bodies::fault::BodyFault::NoMemory.into());
        let mut message = Vec::new();
        let mut length = PREFIX;
        let mut reserved = memory.reserve(0).ok_or_else(no_memory)?;
        while message.len() < length {
            if rest.is_empty() {
                match body.frame().await.transpose().map_err(|_| Stop::Failed("its stream broke off".into()))?.map(|it| it.into_data()) {
                    Some(Ok(data)) => *rest = data,
                    Some(Err(end)) if message.is_empty() => {
                        check_status(end.trailers_ref().unwrap_or(&HeaderMap::new()))?;
                        *self = Self::Ended;
                        return Ok(None);
                    }
                    _ => return Err(Stop::Failed("its stream broke off".into())),
                }
            }
            let taken = rest.len().min(length - message.len());
            message.extend_from_slice(&rest[..taken]);
            rest.advance(taken);
            if let (PREFIX, [_, size @ ..]) = (length, &message[..])
                && let Ok(size) = <[u8; 4]>::try_from(size)
            {
                length += u32::from_be_bytes(size) as usize;
                if length > MESSAGE_MAX {
                    return Err(Stop::Failed(format!("its answer has more than {} MiB", MESSAGE_MAX >> 20)));
                }
                reserved.grow_to(length, length).then_some(()).ok_or_else(no_memory)?;
                message.reserve_exact(length - PREFIX);
            }
        }
        Ok(Some(reserved.hold(message)))
    }
}

impl Change {
    fn read(common: CommonResponse, part: Part) -> Result<Self, String> {
        let is_replaced = common.status() == ResponseStatus::ContinueAndReplace;
        let takes_body = is_replaced || matches!(part, Part::RequestBody | Part::ResponseBody);
        let body = match common.body_mutation.and_then(|it| it.mutation).filter(|_| takes_body) {
            Some(Mutation::Body(body)) => Some(body),
            Some(Mutation::ClearBody(true)) => Some(Bytes::new()),
            Some(Mutation::StreamedResponse(_)) => {
                return Err("it answers as for FULL_DUPLEX_STREAMED, and bodies are shown only as a whole".into());
            }
            Some(Mutation::ClearBody(false)) | None => None,
        };
        Ok(Self { head: HeadChange::read(common.header_mutation)?, body, is_last: is_replaced })
    }
}

fn head_message(pseudo: &[(&str, Bytes)], headers: &HeaderMap, end_of_stream: bool) -> messages::HttpHeaders {
    let own = headers
        .iter()
        .filter(|(name, _)| **name != header::HOST)
        .map(|(name, value)| (name.as_str(), Bytes::copy_from_slice(value.as_bytes())));
    let all = pseudo.iter().cloned().chain(own).map(|(key, raw_value)| messages::HeaderValue {
        key: key.into(),
        value: String::new(),
        raw_value,
    });
    messages::HttpHeaders { headers: Some(messages::HeaderMap { headers: all.collect() }), end_of_stream }
}

fn own_response(own: ImmediateResponse, method: &Method) -> Result<auth::RefusedResponse, String> {
    // Envoy takes no status for 200.
    let status = final_status(own.status.map_or(200, |status| u16::try_from(status.code).unwrap_or_default()))?;
    let (status, mut headers) = HeadChange::read(own.headers)?.of_response(status, &HeaderMap::new())?;
    let body = if has_no_body(status) { Bytes::new() } else { own.body };
    if !body.is_empty() {
        headers.entry(header::CONTENT_TYPE).or_insert(HeaderValue::from_static("text/plain"));
    }
    Ok(auth::refusal(status, headers, body, method))
}
