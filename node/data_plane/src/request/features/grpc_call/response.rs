//! Translates the response of a gRPC service into the form that the caller expects.

use super::is_about_encoding;
use crate::request::{
    features::cost,
    rejection::Rejection,
    state::{
        context::RequestContext,
        grpc_web::WebForm,
        prepared::{JsonCall, PendingCall, PreparedAction},
        response_body::{
            ResponseBody,
            translated_body::{Answers, CallContext, CallUpload, TranslatedBody},
        },
    },
};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, header, response::Parts};
use http_body::{Body, Frame};
use protocol::header_map::remove_all;
use std::{future::poll_fn, pin::Pin};
use transcoding::{
    AnswerStream, BadAnswer, ConnectCall, GrpcStatus, MessageCoding, SingleMessage, StreamForm,
    WholeAnswer, end_of_stream, error_json,
};

const STATUS: &str = "grpc-status";

/// A unary Connect response has the call's trailers as headers, with this before their names.
const CONNECT_TRAILER_PREFIX: &str = "trailer-";
/// A JSON response has the call's trailers as headers, under their own names.
const NO_PREFIX: &str = "";

/// Whether the response needs gRPC handling: it has to be translated from gRPC, or the request body
/// is still being uploaded, so that shoal may have to end the call with a status of its own.
#[inline]
pub(crate) fn is_open(action: &PreparedAction<'_>, context: &RequestContext) -> bool {
    matches!(
        action,
        PreparedAction::Forward(forward) if forward.call.is_some() || context.has_unread_upload()
    )
}

/// Translates the response to a gRPC call into the form that its caller expects.
pub(crate) async fn finish(
    action: &mut PreparedAction<'_>,
    response: &mut Response<ResponseBody>,
    context: &RequestContext,
) -> Result<(), Rejection> {
    let PreparedAction::Forward(forward) = action else {
        return Ok(());
    };

    let answer = std::mem::replace(response, Response::new(ResponseBody::whole(Bytes::new())));
    *response = match forward.call.take() {
        Some(call) => {
            let translated = call
                .finish(answer, CallContext::from_context(context))
                .await?;
            cost::watch_translated(translated, context)
        }
        None => watch_upload(answer, CallContext::from_context(context)),
    };

    Ok(())
}

impl PendingCall {
    /// Translates the endpoint's response for the caller. The result is complete if the method
    /// sends one message, and is streamed otherwise.
    pub(crate) async fn finish(
        self,
        response: Response<ResponseBody>,
        context: CallContext<'_>,
    ) -> Result<Response<ResponseBody>, Rejection> {
        if !transcoding::is_grpc_content(response.headers()) {
            // Something in front of the service, such as a proxy, has answered without gRPC.
            return Ok(response);
        }

        let upload = CallUpload::from_context(context);
        match self {
            Self::Json(call) => call.finish(Answer::new(response, upload)).await,
            Self::Connect(call) if call.form().is_stream => {
                Ok(finish_connect_stream(call, Answer::new(response, upload)))
            }
            Self::Connect(call) => finish_connect(&call, Answer::new(response, upload)).await,
            Self::Web(form) => Ok(finish_web(form, response, upload)),
        }
    }
}

/// Makes a gRPC call end with a status if the rest of its request body is refused. Other responses
/// stay as they are.
fn watch_upload(
    response: Response<ResponseBody>,
    context: CallContext<'_>,
) -> Response<ResponseBody> {
    let headers = response.headers();
    if !is_plain_grpc(headers) {
        return response;
    }

    // No status can be added to a response that has one already, or that has a fixed length.
    let has_fixed_end =
        headers.contains_key(STATUS) || headers.contains_key(header::CONTENT_LENGTH);
    if has_fixed_end {
        return response;
    }

    let translation = TranslatedBody::new(
        Answers::Grpc,
        CallUpload::from_context(context),
        Bytes::new(),
    );
    response.map(|body| body.translated(translation))
}

/// Whether the content type is gRPC itself, and not a variant such as `application/grpc-web`.
#[inline(always)]
fn is_plain_grpc(headers: &HeaderMap) -> bool {
    let Some(content_type) = headers.get(header::CONTENT_TYPE) else {
        return false;
    };

    let suffix = content_type.as_bytes().strip_prefix(b"application/grpc");
    suffix.is_some_and(|suffix| !suffix.starts_with(b"-"))
}

fn finish_web(
    form: WebForm,
    mut response: Response<ResponseBody>,
    upload: CallUpload,
) -> Response<ResponseBody> {
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, form.content_type());
    response.headers_mut().remove(header::CONTENT_LENGTH);

    // A call without any message has its status in the head, where browsers can read it.
    if response.headers().contains_key(STATUS) {
        return response;
    }

    let translation = TranslatedBody::new(Answers::Web(form), upload, Bytes::new());
    response.map(|body| body.translated(translation))
}

/// An endpoint's gRPC response whose messages shoal decodes.
struct Answer {
    /// The response head, without the encoding headers and without the gRPC status.
    head: Parts,
    body: ResponseBody,
    /// The gRPC status from the head, where a call without any message has it.
    early_status: Option<GrpcStatus>,
    coding: Option<MessageCoding>,
    upload: CallUpload,
}

impl Answer {
    fn new(response: Response<ResponseBody>, upload: CallUpload) -> Self {
        let (mut head, body) = response.into_parts();
        let coding = head
            .headers
            .get("grpc-encoding")
            .and_then(|name| MessageCoding::named(name.as_bytes()));
        remove_all(&mut head.headers, is_about_encoding);

        Self {
            early_status: GrpcStatus::take(&mut head.headers),
            head,
            body,
            coding,
            upload,
        }
    }

    /// Returns the next frame. The body must not end before its trailers, which have the status.
    async fn next_frame(&mut self) -> Result<Frame<Bytes>, Rejection> {
        match poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx)).await {
            Some(Ok(frame)) => Ok(frame),
            Some(Err(error)) => Err(self.upload.rejection().unwrap_or_else(|| error.into())),
            None => Err(BadAnswer::NoStatus.into()),
        }
    }

    /// Reads the whole gRPC response into `message`, and returns its status and trailing metadata.
    async fn collect(
        &mut self,
        message: &mut SingleMessage,
    ) -> Result<(GrpcStatus, HeaderMap), Rejection> {
        if let Some(status) = self.early_status.take() {
            return Ok((status, HeaderMap::new()));
        }

        loop {
            match self.next_frame().await?.into_data() {
                Ok(data) => message.push(&data)?,
                Err(frame) => return Ok(split_trailers(frame)?),
            }
        }
    }

    /// Waits for the first message of a streamed gRPC response and returns its translation, or
    /// returns the status if the call ends before any message.
    async fn first_part(
        &mut self,
        answers: &mut AnswerStream,
    ) -> Result<(Bytes, Option<GrpcStatus>), Rejection> {
        loop {
            match self.next_frame().await?.into_data() {
                Ok(data) => {
                    let part = answers.push(&data)?;
                    if answers.has_begun() {
                        return Ok((part, None));
                    }
                }
                Err(frame) => {
                    let (status, metadata) = split_trailers(frame)?;
                    self.add_metadata(&metadata, NO_PREFIX);
                    return Ok((Bytes::new(), Some(status)));
                }
            }
        }
    }

    /// Adds the metadata from the gRPC trailers to the response headers, with `prefix` before each
    /// name.
    fn add_metadata(&mut self, metadata: &HeaderMap, prefix: &str) {
        for (name, value) in metadata.iter().filter(|(name, _)| is_metadata(name)) {
            if let Ok(name) = HeaderName::try_from(format!("{prefix}{name}")) {
                self.head.headers.append(name, value.clone());
            }
        }
    }

    fn into_whole(mut self, whole: WholeAnswer, is_head: bool) -> Response<ResponseBody> {
        self.head.status = whole.status;
        let headers = &mut self.head.headers;
        headers.insert(header::CONTENT_TYPE, whole.content_type);
        headers.insert(header::CONTENT_LENGTH, HeaderValue::from(whole.body.len()));

        let body = if is_head { Bytes::new() } else { whole.body };
        Response::from_parts(self.head, ResponseBody::whole(body))
    }
}

fn split_trailers(frame: Frame<Bytes>) -> Result<(GrpcStatus, HeaderMap), BadAnswer> {
    let mut trailers = frame.into_trailers().unwrap_or_default();
    let status = GrpcStatus::take(&mut trailers).ok_or(BadAnswer::NoStatus)?;
    Ok((status, trailers))
}

/// Whether a response header or trailer is the gRPC service's own metadata, and does not describe
/// how the response was sent.
fn is_metadata(name: &HeaderName) -> bool {
    !is_about_encoding(name)
        && !matches!(
            name.as_str(),
            "content-type" | "content-encoding" | "date" | "server" | "trailer"
        )
}

impl JsonCall {
    /// Translates the response into one JSON document, or into a stream if the method sends one.
    async fn finish(self, mut answer: Answer) -> Result<Response<ResponseBody>, Rejection> {
        let Some(form) = self.stream else {
            let mut message = self.call.single_message(answer.coding);
            let (status, metadata) = answer.collect(&mut message).await?;
            answer.add_metadata(&metadata, NO_PREFIX);
            return Ok(answer.into_whole(self.call.answer(message, &status)?, self.is_head));
        };

        let mut answers = self.call.clone().answer_stream(form, answer.coding);

        // `status` is `Some` if the call has ended before its first message.
        let (first, status) = match answer.early_status.take() {
            // The content type of a raw stream comes with its first message.
            None if form == StreamForm::Raw => answer.first_part(&mut answers).await?,
            status => (Bytes::new(), status),
        };

        if let Some(status) = &status
            && !status.is_ok()
        {
            return Ok(answer.into_whole(self.call.failure(status), self.is_head));
        }

        answer
            .head
            .headers
            .insert(header::CONTENT_TYPE, answers.content_type());

        let body = if self.is_head {
            ResponseBody::whole(Bytes::new())
        } else if status.is_some() {
            ResponseBody::whole(answers.finish(status)?)
        } else {
            let translation = TranslatedBody::new(Answers::Json(answers), answer.upload, first);
            answer.body.translated(translation)
        };

        Ok(Response::from_parts(answer.head, body))
    }
}

async fn finish_connect(
    call: &ConnectCall,
    mut answer: Answer,
) -> Result<Response<ResponseBody>, Rejection> {
    let mut message = call.single_message(answer.coding);
    let (status, metadata) = answer.collect(&mut message).await?;
    answer.add_metadata(&metadata, CONNECT_TRAILER_PREFIX);

    let (content_type, body) = if status.is_ok() {
        (call.form().content_type(), call.answer(message.finish()?)?)
    } else {
        (
            HeaderValue::from_static("application/json"),
            error_json(&status),
        )
    };

    let whole = WholeAnswer {
        status: status.http_status(),
        content_type,
        body,
    };
    let is_head = false;
    Ok(answer.into_whole(whole, is_head))
}

fn finish_connect_stream(call: ConnectCall, answer: Answer) -> Response<ResponseBody> {
    let Answer {
        mut head,
        body,
        early_status,
        coding,
        upload,
    } = answer;
    head.headers
        .insert(header::CONTENT_TYPE, call.form().content_type());

    let Some(status) = early_status else {
        let translation = TranslatedBody::new(
            Answers::Connect(call.answer_stream(coding)),
            upload,
            Bytes::new(),
        );
        return Response::from_parts(head, body.translated(translation));
    };

    // A gRPC response without messages has its trailers in the head. Connect expects them in the
    // last frame of the body.
    let metadata = head
        .headers
        .iter()
        .filter(|(name, _)| is_metadata(name))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    remove_all(&mut head.headers, is_metadata);

    Response::from_parts(head, ResponseBody::whole(end_of_stream(&status, &metadata)))
}
