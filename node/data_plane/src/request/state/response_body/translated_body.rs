//! A response body that translates an endpoint's gRPC messages for the caller. If the stream ends
//! early, it reports the error in the caller's protocol.

use super::ResponseError;
use crate::request::{
    rejection::Rejection,
    state::{context::RequestContext, grpc_web::WebForm},
};
use bytes::Bytes;
use config::ApiConfig;
use http::HeaderMap;
use http_body::Frame;
use outbound::request_body::{UploadFailure, UploadStatus};
use std::sync::Arc;
use telemetry::request_id::RequestId;
use transcoding::{
    AnswerStream, BadAnswer, ConnectStream, DEADLINE_EXCEEDED, GrpcStatus, UNAVAILABLE,
    end_of_stream,
};

/// The state of the translation. `UpstreamBody::Translated` feeds it the endpoint's frames.
pub(crate) struct TranslatedBody {
    answers: Answers,
    upload: CallUpload,
    /// The translated gRPC messages that were read before the caller got the response head. They
    /// are the first bytes of the body.
    first: Bytes,
    /// The error that ends the body, once the caller has got the frame that reports it.
    failed: Option<ResponseError>,
    /// Whether `break_off` has already tried to tell the caller of an error.
    has_sent_error: bool,
    /// Whether the last frame for the caller has been produced.
    is_finished: bool,
}

impl TranslatedBody {
    pub(crate) fn new(answers: Answers, upload: CallUpload, first: Bytes) -> Self {
        Self {
            answers,
            upload,
            first,
            failed: None,
            has_sent_error: false,
            is_finished: false,
        }
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.is_finished
    }

    /// Translates a frame, or the end of the body, for the caller. `None` if there is nothing to
    /// send yet.
    pub(crate) fn translate(
        &mut self,
        frame: Option<Frame<Bytes>>,
    ) -> Result<Option<Frame<Bytes>>, ResponseError> {
        let translated = match frame.map(Frame::into_data) {
            Some(Ok(data)) => self.translate_data(data),
            Some(Err(frame)) => self.translate_end(frame.into_trailers().ok()),
            None => self.translate_end(None),
        };

        translated.map_err(|why| ResponseError::Broken(why.as_str().to_string()))
    }

    fn translate_data(&mut self, data: Bytes) -> Result<Option<Frame<Bytes>>, BadAnswer> {
        Ok(data_frame(match &mut self.answers {
            Answers::Json(answers) => answers.push(&data)?,
            Answers::Connect(answers) => {
                let envelopes = answers.push(&data);
                self.is_finished = answers.has_failed();
                envelopes
            }
            Answers::Web(form) => form.encode(data),
            Answers::Grpc => data,
        }))
    }

    fn translate_end(
        &mut self,
        mut trailers: Option<HeaderMap>,
    ) -> Result<Option<Frame<Bytes>>, BadAnswer> {
        self.is_finished = true;

        Ok(data_frame(match &mut self.answers {
            Answers::Json(answers) => {
                answers.finish(trailers.as_mut().and_then(GrpcStatus::take))?
            }
            Answers::Connect(answers) => answers.finish(
                trailers.as_mut().and_then(GrpcStatus::take),
                &trailers.unwrap_or_default(),
            ),
            Answers::Web(form) => form.encode_trailers(&trailers.ok_or(BadAnswer::NoStatus)?),
            Answers::Grpc => return Ok(trailers.map(Frame::trailers)),
        }))
    }

    /// Returns translated output that has to be sent before more is read from the endpoint. It is
    /// produced piece by piece, because one frame of compressed messages may expand to more than
    /// fits into memory.
    pub(crate) fn take_output(&mut self) -> Option<Frame<Bytes>> {
        if self.has_sent_error || self.is_finished {
            return None;
        }
        if !self.first.is_empty() {
            return data_frame(std::mem::take(&mut self.first));
        }

        // An empty frame makes the translator go on with the input that it has buffered.
        let error = match self.translate(Some(Frame::data(Bytes::new()))) {
            Ok(frame) => return frame,
            Err(error) => error,
        };

        match self.break_off(error) {
            Ok(error_frame) => Some(error_frame),
            Err(error) => {
                self.failed = Some(error);
                None
            }
        }
    }

    pub(crate) fn take_failure(&mut self) -> Option<ResponseError> {
        self.failed.take()
    }

    /// Turns an error into a frame that tells the caller, in its protocol, why the response breaks
    /// off. Returns the error itself if there can be no such frame, or if one was sent already.
    ///
    /// Usually the body fails after that frame. But if shoal itself has ended the call, by refusing
    /// its upload or at its deadline, the body ends normally with the frame, because callers ignore
    /// it otherwise.
    pub(crate) fn break_off(
        &mut self,
        error: ResponseError,
    ) -> Result<Frame<Bytes>, ResponseError> {
        let why = match &error {
            ResponseError::Broken(_) => "the response was interrupted",
            ResponseError::Idle => "the response was idle for too long",
            ResponseError::Deadline => "the deadline expired before the response was complete",
            ResponseError::AccessEnded => "the credentials are no longer valid",
            ResponseError::CallerStalled => return Err(error),
        };

        if std::mem::replace(&mut self.has_sent_error, true) {
            return Err(error);
        }

        let is_late_call = matches!(error, ResponseError::Deadline)
            && matches!(self.answers, Answers::Connect(_) | Answers::Web(_));
        let status = match self.upload.rejection() {
            Some(rejection) => Some(rejection.call_status(&self.upload.request_id)),
            None if is_late_call => Some(GrpcStatus::new(DEADLINE_EXCEEDED, why)),
            None => None,
        };

        if let Some(last) = status.and_then(|status| self.answers.last_frame(status)) {
            self.is_finished = true;
            return Ok(last);
        }

        let Some(error_frame) = data_frame(self.answers.break_off(why)) else {
            return Err(error);
        };
        self.failed = Some(error);

        Ok(error_frame)
    }
}

/// The protocol into which an endpoint's gRPC messages are translated for the caller.
pub(crate) enum Answers {
    Json(AnswerStream),
    Connect(ConnectStream),
    Web(WebForm),
    /// Plain gRPC: the messages stay as they are.
    Grpc,
}

impl Answers {
    /// Returns the frame that ends the response with this status. `None` if the caller's protocol
    /// cannot carry an error.
    fn last_frame(&mut self, status: GrpcStatus) -> Option<Frame<Bytes>> {
        data_frame(match self {
            Self::Json(answers) => answers.finish(Some(status)).ok()?,
            Self::Connect(_) => end_of_stream(&status, &HeaderMap::new()),
            Self::Web(form) => form.encode_trailers(&status.to_trailers()),
            Self::Grpc => return Some(Frame::trailers(status.to_trailers())),
        })
    }

    /// Returns the bytes that report a broken response in this protocol. Empty for plain gRPC.
    fn break_off(&mut self, why: &'static str) -> Bytes {
        match self {
            Self::Json(answers) => answers.break_off(why),
            Self::Connect(_) => {
                end_of_stream(&GrpcStatus::new(UNAVAILABLE, why), &HeaderMap::new())
            }
            Self::Web(form) => form.broken_off(why),
            Self::Grpc => Bytes::new(),
        }
    }
}

/// Watches the request body of a gRPC call, which shoal may still refuse after the endpoint has
/// begun its response. The call to the endpoint is cancelled then, and the response itself only
/// shows that it breaks off.
pub(crate) struct CallUpload {
    status: Option<Arc<UploadStatus>>,
    request_id: RequestId,
}

impl CallUpload {
    pub(crate) fn from_context(context: CallContext<'_>) -> Self {
        Self {
            status: context.upload.cloned(),
            request_id: context.request_id.clone(),
        }
    }

    /// Returns why shoal has ended the request body, or `None` if it has not.
    pub(crate) fn rejection(&self) -> Option<Rejection> {
        let status = self.status.as_deref()?;
        // The caller has broken the upload off, and not shoal.
        if status.failure() == Some(UploadFailure::Broken) {
            return None;
        }

        Rejection::for_upload(status)
    }
}

/// The parts of a request's context that are needed to translate it into a gRPC call, and the
/// response back.
#[derive(Clone, Copy)]
pub(crate) struct CallContext<'a> {
    /// The configured APIs. Only the translation of the request needs them.
    pub(crate) apis: &'a [Arc<ApiConfig>],
    pub(crate) upload: Option<&'a Arc<UploadStatus>>,
    pub(crate) request_id: &'a RequestId,
}

impl<'a> CallContext<'a> {
    pub(crate) fn from_context(context: &'a RequestContext) -> Self {
        Self {
            apis: &[],
            upload: context.attempts.upload.as_ref(),
            request_id: context.request_id(),
        }
    }
}

fn data_frame(data: Bytes) -> Option<Frame<Bytes>> {
    (!data.is_empty()).then(|| Frame::data(data))
}
