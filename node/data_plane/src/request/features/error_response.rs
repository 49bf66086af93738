//! Builds the response for a rejection: a problem document (RFC 9457), or the form that gRPC and
//! Connect callers read.

use crate::request::{
    rejection::{
        AuthenticationRejection, CredentialRefusal, FileRefusal, Rejection,
        call_error::ImmediateStatus,
        client_form::{self, ClientForm},
        kinds::RejectionKind,
    },
    state::{context::RequestContext, response_body::ResponseBody},
};
use actors::credentials::certificate::CertificateRefusal;
use bodies::fault::BodyFault;
use bytes::Bytes;
use config::ErrorCode;
use http::{HeaderMap, HeaderValue, Method, Response, header};
use protocol::{
    field_values::{number_value, seconds_rounded_up},
    header_map,
    problem_document::{self, ProblemDocument, ProblemValue},
};
use std::{borrow::Cow, time::Duration};
use transcoding::{CallRefusal, ConnectForm, end_of_stream, error_json};

impl Rejection {
    /// Builds the response for the rejection: a problem document (RFC 9457), or a trailers-only
    /// response for gRPC callers.
    pub(crate) fn into_response(
        self,
        context: &RequestContext,
        grpc: bool,
    ) -> Response<ResponseBody> {
        // An external service has written the whole response itself.
        if !grpc && let Self::External(refused) | Self::Processor(refused) = &self {
            return Response::clone(refused).map(ResponseBody::whole);
        }

        let response = match self {
            _ if grpc => self.grpc(context),
            Self::Login(why) => why.page(context),
            _ => self.problem(context),
        };
        self.with_advice(response, context)
    }

    /// Builds the Connect protocol error response for this rejection. A unary call gets the same
    /// HTTP status as other callers. A streaming call gets 200, with the error in the last frame.
    pub(crate) fn into_connect_response(
        self,
        context: &RequestContext,
        form: ConnectForm,
    ) -> Response<ResponseBody> {
        let status = self.status_with(
            &self.with_size_limit_keys(&self.detail()),
            context.request_id(),
        );

        // A caller that has used the wrong content type or method may not understand Connect's
        // stream frames, and would take 200 for a success.
        let is_stream = form.is_stream
            && !matches!(
                self,
                Self::Call(CallRefusal::MediaType(_) | CallRefusal::Method(_))
            );
        let (body, content_type) = if is_stream {
            (
                end_of_stream(&status, &HeaderMap::new()),
                form.content_type(),
            )
        } else {
            (
                error_json(&status),
                HeaderValue::from_static("application/json"),
            )
        };

        let length = HeaderValue::from(body.len());
        let mut response = response_with(body, context.method());
        if !is_stream {
            // An external service may refuse with a redirect. A Connect caller needs an error
            // status, so it gets the one for the gRPC code.
            let usual = self.status();
            let is_error = usual.is_client_error() || usual.is_server_error();
            *response.status_mut() = if is_error {
                usual
            } else {
                status.http_status()
            };
        }

        *response.headers_mut() = self.metadata();
        response.headers_mut().extend([
            (header::CONTENT_TYPE, content_type),
            (header::CONTENT_LENGTH, length),
        ]);

        self.with_advice(response, context)
    }

    /// Adds the headers that say what the caller can do next, whatever the form of the error.
    fn with_advice(
        self,
        mut response: Response<ResponseBody>,
        context: &RequestContext,
    ) -> Response<ResponseBody> {
        let headers = response.headers_mut();
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if let Some(wait) = self.retry_after() {
            headers.insert(header::RETRY_AFTER, number_value(seconds_rounded_up(wait)));
        }

        let closes_connection = self.closes_connection() && context.is_h1();
        self.add_specific_advice(headers, context);
        if closes_connection {
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }

        response
    }

    /// Adds the headers that belong to this kind of rejection, such as `Allow`.
    #[inline(always)]
    fn add_specific_advice(self, headers: &mut HeaderMap, context: &RequestContext) {
        match self {
            Self::Limited(limited) => {
                if let Some(fields) = limited.fields {
                    fields.write_to(headers, context.wall_time());
                }
            }
            Self::ConnectionsBusy
            | Self::ServiceFull
            | Self::WaitingFull
            | Self::BreakersOpen
            | Self::NoEndpoint
            | Self::NoCredentials
            | Self::NoMethods
            | Self::Unconfigured
            | Self::Closed
            | Self::Stale
            | Self::ProcessorFailed
            | Self::ExternalUnavailable => {
                headers.insert(header::RETRY_AFTER, HeaderValue::from(1_u64));
            }
            Self::Body(fault) if matches!(*fault, BodyFault::NoMemory | BodyFault::NoSpace) => {
                headers.insert(header::RETRY_AFTER, HeaderValue::from(1_u64));
            }
            Self::Unidentified(unidentified) => {
                for challenge in unidentified.challenges {
                    headers.append(header::WWW_AUTHENTICATE, challenge);
                }
            }
            Self::TokenForbidden(_, challenge) => {
                headers.insert(header::WWW_AUTHENTICATE, challenge);
            }
            Self::Range(length) => {
                let range = HeaderValue::try_from(format!("bytes */{length}"));
                headers.insert(header::CONTENT_RANGE, range.expect("a number is a value"));
            }
            Self::File(FileRefusal::Method) => {
                headers.insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
            }
            Self::Method => {
                headers.insert(
                    header::ALLOW,
                    HeaderValue::from_static("GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS"),
                );
            }
            Self::Call(CallRefusal::Method(allowed)) | Self::NoOperation(allowed)
                if !allowed.is_empty() =>
            {
                let allowed: Vec<_> = allowed.iter().map(Method::as_str).collect();
                if let Ok(allowed) = HeaderValue::from_str(&allowed.join(", ")) {
                    headers.append(header::ALLOW, allowed);
                }
            }
            _ => {}
        }
    }

    /// Whether the connection closes after the response, because the rest of the request cannot be
    /// skipped, or only a new connection can have another certificate.
    fn closes_connection(&self) -> bool {
        matches!(
            self,
            Self::BadRequest(_)
                | Self::Underscore(_)
                | Self::HeadTooSlow
                | Self::HeadTooLarge
                | Self::UriTooLong
                | Self::BodyTooLarge
                | Self::Call(CallRefusal::TooLarge | CallRefusal::TextTooLarge)
                | Self::BodyTooSlow
                | Self::CallerGone
                | Self::Unidentified(AuthenticationRejection {
                    why: Some(CredentialRefusal::Certificate(
                        CertificateRefusal::Revoked
                            | CertificateRefusal::Expired
                            | CertificateRefusal::Untrusted
                    )),
                    ..
                })
        )
    }

    /// Builds the response with a problem document (RFC 9457).
    fn problem(&self, context: &RequestContext) -> Response<ResponseBody> {
        let kind = self.shape();
        let client = self.client_form(&kind, context);
        let body = self.problem_json(&kind, client.as_ref(), context);
        let content_type = client
            .and_then(|client| client.content_type())
            .unwrap_or(problem_document::CONTENT_TYPE);

        let length = body.len();
        let mut response = response_with(body, context.method());
        *response.status_mut() = kind.status;

        // Leaves room for the headers of `with_advice` and the request id, so that the map need not
        // grow.
        let headers = response.headers_mut();
        *headers = header_map::with_capacity(8);
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        headers.insert(header::CONTENT_LENGTH, number_value(length as u64));

        response
    }

    /// Returns the extra JSON members in which the route's callers, such as MCP clients, expect an
    /// error. `None` if the problem document is enough.
    #[inline(always)]
    fn client_form(&self, kind: &RejectionKind, context: &RequestContext) -> Option<ClientForm> {
        let live = context.report.route.as_deref()?;
        let rules = context.report.rules.as_ref();
        let mcp_id = rules.and_then(|rules| rules.mcp_id.as_ref());

        client_form::client_form(live, mcp_id, kind.title, &self.detail(), kind.code)
    }

    #[inline(always)]
    fn problem_json(
        &self,
        kind: &RejectionKind,
        client: Option<&ClientForm>,
        context: &RequestContext,
    ) -> Bytes {
        // Declared here, because `extra` borrows them.
        let policies;
        let errors;
        let extra: &[(&str, ProblemValue<'_>)] = match self {
            Self::Limited(limited) => {
                policies = [limited.policy.as_str()];
                &[
                    ("violated-policies", ProblemValue::Texts(&policies)),
                    retry_after_member(limited.retry_after),
                ]
            }
            Self::LoginThrottled(wait) | Self::Banned(wait) | Self::NodeOverloaded(wait) => {
                &[retry_after_member(*wait)]
            }
            _ if !self.violations().is_empty() => {
                errors = serde_json::json!(self.violations());
                &[("errors", ProblemValue::Json(&errors))]
            }
            _ => &[],
        };

        let with_client: Option<Vec<_>> =
            client.map(|client| client.members().chain(extra.iter().copied()).collect());

        ProblemDocument {
            status: kind.status,
            code: kind.code.as_str(),
            kind: &self.problem_type(kind.code),
            title: kind.title,
            detail: Some(&self.detail()),
            request_id: context.request_id().as_str(),
            trace_id: Some(&context.trace().trace_id.text()),
            extra: with_client.as_deref().unwrap_or(extra),
        }
        .to_json()
    }

    /// The URI of the problem type: IANA's for an exceeded limit, and otherwise the page that
    /// documents the error code.
    fn problem_type(&self, code: ErrorCode) -> Cow<'static, str> {
        match self {
            Self::Limited(_) => {
                "https://iana.org/assignments/http-problem-types#quota-exceeded".into()
            }
            _ => format!("/errors/{code}").into(),
        }
    }

    /// Returns the configuration keys of the size limit that has caused this rejection.
    fn size_limit_keys(&self) -> Option<&'static str> {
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
    fn with_size_limit_keys(&self, message: &str) -> String {
        match self.size_limit_keys() {
            Some(keys) if !message.contains(keys) => format!("{message} ({keys})"),
            _ => message.to_string(),
        }
    }

    /// Returns the headers of an external processor's `ImmediateResponse` as gRPC metadata. Empty
    /// for other rejections.
    fn metadata(&self) -> HeaderMap {
        let Self::Processor(response) = self else {
            return HeaderMap::new();
        };
        if ImmediateStatus::from_response(response).is_none() {
            return HeaderMap::new();
        }

        let mut headers = response.headers().clone();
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
    pub(crate) fn grpc(&self, context: &RequestContext) -> Response<ResponseBody> {
        let mut response = Response::new(ResponseBody::whole(Bytes::new()));
        let headers = response.headers_mut();
        *headers = self.metadata();
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/grpc"),
        );

        let message = self.with_size_limit_keys(self.shape().title);
        headers.extend(
            self.status_with(&message, context.request_id())
                .to_trailers(),
        );

        if let Some(wait) = self.retry_after() {
            let millis = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
            headers.insert("grpc-retry-pushback-ms", HeaderValue::from(millis));
        }

        response
    }
}

fn retry_after_member(wait: Duration) -> (&'static str, ProblemValue<'static>) {
    (
        "retry_after_s",
        ProblemValue::Number(seconds_rounded_up(wait)),
    )
}

/// Builds a response with this body, or without one for `HEAD`.
#[inline(always)]
fn response_with(body: Bytes, method: &Method) -> Response<ResponseBody> {
    let body = if method == Method::HEAD {
        Bytes::new()
    } else {
        body
    };
    Response::new(ResponseBody::whole(body))
}
