//! Builds error responses for gRPC and Connect callers, whose libraries do not read problem
//! documents (RFC 9457).

use super::Rejection;
use crate::{
    protocol::transcoding::{CallRefusal, ConnectForm, GrpcStatus, end_of_stream, error_json},
    request::{RequestContext, ResponseBody, features::process::ImmediateStatus},
    telemetry::request_id::RequestId,
};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, header};
use proto::rpc_status::CallRejection;

/// The most bytes of an external processor's response body that become a gRPC status message. gRPC
/// libraries refuse metadata over 8 KiB, and a byte may take three.
const MESSAGE_MAX: usize = 2 << 10;

impl Rejection {
    /// Returns the gRPC status for this rejection, with shoal's error code and the request id among
    /// its details.
    pub(crate) fn call_status(&self, request_id: &RequestId) -> GrpcStatus {
        self.status_with(&self.detail(), request_id)
    }

    fn status_with(&self, message: &str, request_id: &RequestId) -> GrpcStatus {
        if let Self::Processor(response) = self
            && let Some(own) = ImmediateStatus::of(response)
        {
            let body = &response.body()[..response.body().len().min(MESSAGE_MAX)];
            return GrpcStatus::new(own.grpc, &String::from_utf8_lossy(body));
        }

        let shape = self.shape();
        let details = CallRejection {
            status: shape.grpc,
            message: &self.detail(),
            code: shape.code.as_str(),
            request_id: request_id.as_str(),
            retry_after: self.retry_after(),
        };
        GrpcStatus::new(shape.grpc.into(), message).with_details(details.encode())
    }

    /// Returns the configuration keys of the size limit that has caused this rejection.
    fn bound(&self) -> Option<&'static str> {
        match self {
            Self::BodyTooLarge => Some("max_body"),
            Self::Call(CallRefusal::TooLarge) => Some("message_max"),
            Self::HeadTooLarge => Some("bounds.head_size, bounds.head_count"),
            Self::UriTooLong => Some("bounds.uri_size"),
            _ => None,
        }
    }

    /// Appends the configuration keys of the exceeded size limit, such as `max_body`, to a gRPC
    /// status message, because most callers show only that message.
    fn with_bound(&self, message: &str) -> String {
        match self.bound().filter(|keys| !message.contains(keys)) {
            Some(keys) => format!("{message} ({keys})"),
            None => message.to_string(),
        }
    }

    /// Returns the headers of an external processor's `ImmediateResponse` as gRPC metadata. Empty
    /// for other rejections.
    fn metadata(&self) -> HeaderMap {
        let Self::Processor(response) = self else {
            return HeaderMap::new();
        };

        let mut headers = ImmediateStatus::of(response)
            .map(|_| response.headers().clone())
            .unwrap_or_default();
        for name in [
            header::CONTENT_TYPE,
            header::CONTENT_LENGTH,
            header::CONTENT_ENCODING,
        ] {
            headers.remove(name);
        }

        headers
    }

    /// Builds the trailers-only gRPC response for this rejection.
    pub(super) fn grpc(&self, context: &RequestContext) -> Response<ResponseBody> {
        let mut response = Response::new(ResponseBody::whole(Bytes::new()));
        let headers = response.headers_mut();
        *headers = self.metadata();
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/grpc"),
        );
        headers.extend(
            self.status_with(&self.with_bound(self.shape().title), context.request_id())
                .to_trailers(),
        );

        if let Some(wait) = self.retry_after() {
            let millis = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
            headers.insert("grpc-retry-pushback-ms", HeaderValue::from(millis));
        }

        response
    }

    /// Builds the Connect protocol error response for this rejection. A unary call gets the same
    /// HTTP status as other callers. A streaming call gets 200, with the error in the last frame.
    pub(crate) fn into_connect_response(
        self,
        context: &RequestContext,
        form: ConnectForm,
    ) -> Response<ResponseBody> {
        let status = self.status_with(&self.with_bound(&self.detail()), context.request_id());

        // A caller that has sent the wrong type may not know envelopes, and would take 200 for a
        // success.
        let is_stream = form.is_stream
            && !matches!(
                self,
                Self::Call(CallRefusal::MediaType(_) | CallRefusal::Method(_))
            );
        let body = if is_stream {
            end_of_stream(&status, &HeaderMap::new())
        } else {
            error_json(&status)
        };

        let content_type = if is_stream {
            form.content_type()
        } else {
            HeaderValue::from_static("application/json")
        };

        let length = HeaderValue::from(body.len());
        let mut response = Response::new(ResponseBody::whole(
            if context.method() == http::Method::HEAD {
                Bytes::new()
            } else {
                body
            },
        ));

        if !is_stream {
            // An external service may refuse with a redirect, which is no error to such a caller.
            let own =
                Some(self.status()).filter(|own| own.is_client_error() || own.is_server_error());
            *response.status_mut() = own.unwrap_or_else(|| status.http_status());
        }

        *response.headers_mut() = self.metadata();
        response.headers_mut().extend([
            (header::CONTENT_TYPE, content_type),
            (header::CONTENT_LENGTH, length),
        ]);

        self.with_advice(response, context)
    }
}
