//! Translates a request into a gRPC call if its service is configured for that. `transcoding`
//! decides what is sent to the endpoint, and `response` decides what the caller gets back.

mod response;

pub(crate) use response::{finish, is_open};

use crate::request::{
    rejection::Rejection,
    state::{
        admitted::ForwardTarget,
        context::RequestContext,
        grpc_web::WebForm,
        prepared::{JsonCall, Outgoing, PendingCall, PreparedAction},
        response_body::{ResponseError, translated_body::CallContext},
        upstream_request::{AttemptBody, UpstreamRequest},
    },
};
use bytes::{Bytes, BytesMut};
use config::{ApiConfig, Route, VersionSource};
use http::{
    Extensions, HeaderName, HeaderValue, Method, header, request::Parts, uri::PathAndQuery,
};
use http_body::Body;
use live::{
    grpc_methods::GrpcMethods,
    snapshot::{LiveRoute, LiveService},
};
use outbound::request_body::{ReplayBuffer, UploadBody};
use protocol::header_map::remove_all;
use std::{future::poll_fn, pin::Pin, sync::Arc, time::Duration};
use transcoding::{
    BadAnswer, CallRefusal, ConnectCall, ConnectForm, GrpcCall, RequestStream, Transcoder,
};

const TIMEOUT: &str = "grpc-timeout";

/// The size limit of a gRPC-Web request in base64, which is buffered until all of it has come.
const WEB_TEXT_MAX: usize = 16 << 20;

/// A request that is being translated into a gRPC call, with its route and the methods of its
/// service.
struct CallRequest<'a> {
    methods: &'a GrpcMethods,
    service: &'a LiveService,
    live: &'a LiveRoute,
    request: &'a mut UpstreamRequest,
    context: CallContext<'a>,
}

/// Whether the request goes to a service with `grpc`.
#[inline]
pub(crate) fn is_wanted(action: &PreparedAction<'_>) -> bool {
    matches!(action, PreparedAction::Forward(forward) if forward.to.service().methods.is_some())
}

/// Translates the request into a gRPC call. Waits until the whole body has come, unless its
/// messages can be translated as they arrive.
pub(crate) async fn begin(
    action: &mut PreparedAction<'_>,
    parts: &mut Parts,
    context: &RequestContext,
) -> Result<(), Rejection> {
    let PreparedAction::Forward(forward) = action else {
        return Ok(());
    };

    let context = CallContext {
        apis: &context.snapshot.gateway.apis,
        ..CallContext::from_context(context)
    };
    if !transcoding::is_grpc_content(&forward.request.headers) {
        forward.restore_call_headers();
    }

    let begun = begin_request(
        &forward.to,
        &mut forward.request,
        context,
        &mut parts.extensions,
    )
    .await;

    match begun {
        Ok(call) => {
            forward.call = call.map(Box::new);
            Ok(())
        }
        Err(rejection) => {
            forward.return_headers(parts);
            Err(rejection)
        }
    }
}

/// Translates a request into a gRPC call. Returns `None` if it is one already, or if its service
/// has no `grpc`.
///
/// The translation removes the headers that mark a Connect call. So the kind of call is kept in
/// `extensions`, where [`connect_form`] finds it if an error has to be sent.
pub(crate) async fn begin_request(
    to: &Outgoing<'_>,
    request: &mut UpstreamRequest,
    context: CallContext<'_>,
    extensions: &mut Extensions,
) -> Result<Option<PendingCall>, Rejection> {
    let Some(methods) = &to.service().methods else {
        return Ok(None);
    };

    let mut call = CallRequest {
        methods,
        service: to.service(),
        live: to.route,
        request,
        context,
    };
    let transcoder = call.methods.transcoder();
    let request = &*call.request;

    // The caller speaks gRPC or gRPC-Web.
    if transcoding::is_grpc_content(&request.headers) {
        let settings = call.service.service.grpc.as_deref();
        if settings.is_some_and(|settings| !settings.allows_call(request.path.path())) {
            return Err(CallRefusal::Path.into());
        }

        let form = WebForm::from_headers(&request.headers);
        if let Some(method) = named_method(transcoder.as_deref(), request)
            && form != Some(WebForm::Text)
            && method.takes_stream()
        {
            call.bound_each_message(method.message_max());
        }

        return match form {
            Some(form) => call.begin_web(form).await.map(Some),
            None => Ok(None),
        };
    }

    // The caller speaks Connect. If the path names no method that the service is known to have,
    // the request is treated as JSON below.
    let query = request.path.query().unwrap_or_default();
    if let Some(form) = ConnectForm::new(&request.method, &request.headers, query) {
        let method = named_method(transcoder.as_deref(), request);
        if method.is_some() || matches!(call.methods, GrpcMethods::Unknown) {
            extensions.insert(form);
            return call.begin_connect(form, method).await.map(Some);
        }
    }

    // The caller sends JSON, which cannot be translated without the definitions of the methods.
    if matches!(call.methods, GrpcMethods::Unknown) {
        let why = "this service only accepts gRPC, gRPC-Web and binary Connect calls";
        return Err(CallRefusal::Content(why.to_string()).into());
    }

    let transcoder = transcoder.ok_or(Rejection::NoMethods)?;
    call.begin_json(&transcoder).await.map(Some)
}

/// What the translation would make of a request.
pub enum PredictedCall {
    /// The request is a gRPC call already, or its service has no `grpc`.
    Unchanged,
    /// The request becomes a call with this path.
    Translated(PathAndQuery),
    Unknown,
}

/// Predicts [`begin`] for gRPC and JSON, for the tests of a configuration.
pub fn predict(
    (live, target): (&LiveRoute, &ForwardTarget<'_>),
    parts: &Parts,
    body: &[u8],
    apis: &[Arc<ApiConfig>],
) -> Result<PredictedCall, Rejection> {
    let service = &target.to.service;
    let (Some(methods), Some(settings)) = (&service.methods, &service.service.grpc) else {
        return Ok(PredictedCall::Unchanged);
    };

    let (path, headers) = (&target.path, &parts.headers);
    if transcoding::is_grpc_content(headers) {
        return match WebForm::from_headers(headers) {
            _ if !settings.allows_call(path.path()) => Err(CallRefusal::Path.into()),
            Some(_) => Ok(PredictedCall::Translated(path.clone())),
            None => Ok(PredictedCall::Unchanged),
        };
    }

    let method = live.route.request.method_for(&parts.method);
    let query = path.query().unwrap_or_default();
    let Some(transcoder) = methods.transcoder() else {
        return Ok(PredictedCall::Unknown);
    };
    if ConnectForm::new(method, headers, query).is_some()
        && transcoder.method(path.path()).is_some()
    {
        return Ok(PredictedCall::Unknown);
    }

    let call = with_parameters(transcoder.find(method, path)?, query, live, apis);
    if call.takes_stream() || headers.contains_key(header::CONTENT_ENCODING) {
        return Ok(PredictedCall::Unknown);
    }

    call.encode(body, query, headers.get(header::CONTENT_TYPE))?;
    Ok(PredictedCall::Translated(call.path().clone()))
}

/// Tells a call which parameters of its query name the version of the route's API, and which the
/// route sets.
fn with_parameters(
    call: GrpcCall,
    query: &str,
    live: &LiveRoute,
    apis: &[Arc<ApiConfig>],
) -> GrpcCall {
    if query.is_empty() {
        return call;
    }

    let api = live.version.as_deref().map(|(name, _)| name);
    let sources = apis.iter().filter(|it| Some(&it.name) == api);
    let of_version = sources
        .flat_map(|api| &api.sources)
        .filter_map(|source| match source {
            VersionSource::Query(name) => Some(name.clone()),
            _ => None,
        });

    let edits = &live.route.request;
    let fixed = edits.query_set.iter().map(|(name, _)| name);
    let computed = edits.query_templates.iter().map(|(name, _)| name);
    call.with_route_parameters(of_version.collect())
        .with_set_parameters(fixed.chain(computed).cloned().collect())
}

/// Finds the gRPC method that the request's path names, as in `/package.Service/Method`.
fn named_method(transcoder: Option<&Transcoder>, request: &UpstreamRequest) -> Option<GrpcCall> {
    transcoder?.method(request.path.path())
}

impl CallRequest<'_> {
    /// Translates a JSON request into the gRPC call that its method and path map to.
    async fn begin_json(mut self, transcoder: &Transcoder) -> Result<PendingCall, Rejection> {
        let call = self.find_call(transcoder)?;
        let target = self.request.path.clone();
        let headers = &self.request.headers;
        let query = target.query().unwrap_or_default();
        let content_type = headers.get(header::CONTENT_TYPE).cloned();
        let call = with_parameters(call, query, self.live, self.context.apis);

        let stream = call.stream_form(headers);
        let is_head = self.request.method == Method::HEAD;
        if let Some(coding) = headers.get(header::CONTENT_ENCODING)
            && coding != "identity"
        {
            let why = "Content-Encoding is not supported for this call; send the body uncompressed";
            return Err(CallRefusal::Content(why.to_string()).into());
        }

        if call.takes_stream() && !matches!(self.request.body, AttemptBody::Empty) {
            self.translate_client_stream(call.request_stream(query, content_type.as_ref())?);
        } else {
            let body = self.read(call.message_max(), CallRefusal::TooLarge).await?;
            self.send_whole(call.encode(&body, query, content_type.as_ref())?);
        }

        self.write_head(call.path().clone(), None);

        Ok(PendingCall::Json(JsonCall {
            call,
            stream,
            is_head,
        }))
    }

    fn find_call(&self, transcoder: &Transcoder) -> Result<GrpcCall, CallRefusal> {
        let found = transcoder.find(&self.request.method, &self.request.path);

        // The service may have new methods since shoal last asked it by gRPC reflection.
        if matches!(found, Err(CallRefusal::Path))
            && let Some(methods) = self.methods.reflected()
        {
            methods.ask_again();
        }

        found
    }

    /// Translates a Connect request into a gRPC call. `method` is `None` where the service has no
    /// definitions.
    async fn begin_connect(
        mut self,
        form: ConnectForm,
        method: Option<GrpcCall>,
    ) -> Result<PendingCall, Rejection> {
        let settings = self.service.service.grpc.as_deref();
        let message_max = settings.map_or(0, transcoding::message_max);

        let takes_stream = method.as_ref().is_some_and(GrpcCall::takes_stream);
        let call = ConnectCall::new(
            form,
            (&self.request.method, &self.request.headers),
            method,
            message_max,
        )?;
        let timeout = transcoding::connect_timeout(&self.request.headers)?;

        if form.is_stream {
            self.translate(call.request_stream(&self.request.headers)?, takes_stream);
        } else if self.request.method == Method::GET {
            self.send_whole(call.encode_query(self.request.path.query().unwrap_or_default())?);
        } else {
            let body = self.read(message_max, CallRefusal::TooLarge).await?;
            self.send_whole(call.encode_body(body, &self.request.headers)?);
        }

        remove_all(&mut self.request.headers, |name| {
            name.as_str().starts_with("connect-")
        });
        let path =
            PathAndQuery::try_from(self.request.path.path()).map_err(|_| CallRefusal::Path)?;
        self.write_head(path, timeout);

        Ok(PendingCall::Connect(call))
    }

    /// Translates a gRPC-Web request into a gRPC call.
    async fn begin_web(mut self, form: WebForm) -> Result<PendingCall, Rejection> {
        if form == WebForm::Text {
            // A browser sends only one message, so buffering the body delays none.
            let body = self.read(WEB_TEXT_MAX, CallRefusal::TextTooLarge).await?;
            self.send_whole(form.decode(body)?);
            self.request.headers.remove(header::CONTENT_LENGTH);
        }

        let headers = &mut self.request.headers;
        for name in [header::ACCEPT, header::ACCEPT_ENCODING] {
            headers.remove(name);
        }

        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/grpc"),
        );
        headers.insert(header::TE, HeaderValue::from_static("trailers"));

        Ok(PendingCall::Web(form))
    }

    /// Limits each message of an untranslated client stream to `message_max`, in place of the
    /// default `max_body`.
    fn bound_each_message(&mut self, message_max: usize) {
        if !self.live.route.is_max_body_written {
            self.translate_client_stream(RequestStream::unchanged(message_max));
        }
    }

    fn translate_client_stream(&mut self, messages: RequestStream) {
        let is_client_stream = true;
        self.translate(messages, is_client_stream);
    }

    /// Makes the upload translate and forward each message of the body as soon as it has come. A
    /// client stream may go on for ever, so `max_body` applies to it only if the route sets that
    /// explicitly.
    fn translate(&mut self, messages: RequestStream, is_client_stream: bool) {
        let Some(mut upload) = self.request.take_body().into_unread() else {
            return;
        };
        if is_client_stream && !self.live.route.is_max_body_written {
            upload.remove_size_limit();
        }

        upload.translate(messages);
        self.request.body = AttemptBody::Once(Some(UploadBody::Once(upload)));
    }

    /// Reads the whole request body, up to `max` bytes. The limits for all bodies still apply.
    async fn read(&mut self, max: usize, too_large: CallRefusal) -> Result<Bytes, Rejection> {
        let mut body = self.request.take_body();
        let mut whole = BytesMut::new();
        while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
            let Ok(frame) = frame else {
                let rejection = self
                    .context
                    .upload
                    .and_then(|upload| Rejection::for_upload(upload));
                return Err(rejection.unwrap_or(Rejection::CallerGone));
            };

            let Some(data) = frame.data_ref() else {
                continue;
            };
            if whole.len() + data.len() > max {
                return Err(too_large.into());
            }
            whole.extend_from_slice(data);
        }

        Ok(whole.freeze())
    }

    fn send_whole(&mut self, messages: Bytes) {
        self.request.body = AttemptBody::Replayable(ReplayBuffer::whole(messages));
    }

    /// Writes the head of the gRPC call: replaces what describes the caller's body and the response
    /// that it expects. All other headers are the metadata of the call. `timeout` is how long the
    /// caller has said that it waits.
    fn write_head(self, path: PathAndQuery, timeout: Option<Duration>) {
        let request = self.request;

        // Every call is a POST, so the original method has to decide whether it may be repeated.
        request.is_idempotent = matches!(
            request.method,
            Method::GET | Method::HEAD | Method::PUT | Method::DELETE
        );

        request.method = Method::POST;
        request.path = path;
        request.raw_path = None;
        request.query = None;

        let headers = &mut request.headers;
        remove_all(headers, |name| {
            is_about_encoding(name)
                || matches!(
                    name.as_str(),
                    "content-encoding" | "accept" | "accept-encoding" | "range"
                )
        });

        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/grpc"),
        );
        headers.insert(header::TE, HeaderValue::from_static("trailers"));

        // The call gets the shorter of the route's deadline and the caller's timeout. The time
        // spent so far is not subtracted, because `forward` counts from the start of the request.
        let total = self.live.route.deadlines_at(&self.service.service).total;
        let keeps_callers_header = timeout.is_none() && headers.contains_key(TIMEOUT);
        if let Some(time) = total.into_iter().chain(timeout).min()
            && !keeps_callers_header
        {
            headers.insert(TIMEOUT, timeout_value(time));
        }
    }
}

/// Whether a request is exempt from the route's `max_body`. It is if the route uses the default
/// limit and the request calls a client-streaming gRPC method.
pub(crate) fn is_exempt_from_max_body(
    route: &Route,
    service: &LiveService,
    parts: &Parts,
    path: &PathAndQuery,
) -> bool {
    if route.is_max_body_written {
        return false;
    }
    let Some(transcoder) = service.methods.as_ref().and_then(GrpcMethods::transcoder) else {
        return false;
    };

    let mut call = transcoder.method(path.path());
    if call.is_none() && !transcoding::is_grpc_content(&parts.headers) {
        call = transcoder.find(&parts.method, path).ok();
    }

    call.is_some_and(|call| call.takes_stream())
}

/// Returns the kind of Connect protocol call, which decides the format of an error response. `None`
/// if the caller does not use Connect.
pub(crate) fn connect_form(parts: &Parts, live: Option<&LiveRoute>) -> Option<ConnectForm> {
    if let Some(form) = parts.extensions.get() {
        return Some(*form);
    }

    let query = parts.uri.query().unwrap_or_default();
    let form = ConnectForm::new(&parts.method, &parts.headers, query)?;

    // A Connect call in binary protobuf need not have a header that declares it, so the path
    // decides.
    (form.is_declared || looks_like_call(parts.uri.path(), live)).then_some(form)
}

/// Whether the path ends like the name of a gRPC method, which begins with a capital letter, and
/// the route has a gRPC service.
fn looks_like_call(path: &str, live: Option<&LiveRoute>) -> bool {
    let last_segment = path.rsplit('/').next().unwrap_or_default();
    if !last_segment.starts_with(|first: char| first.is_ascii_uppercase()) {
        return false;
    }
    let Some(live) = live else { return false };

    live.route
        .services()
        .iter()
        .any(|service| service.grpc.is_some())
}

/// Whether a header describes the length or compression of gRPC messages, and so no longer applies
/// once they are translated, in either direction.
fn is_about_encoding(name: &HeaderName) -> bool {
    matches!(
        name.as_str(),
        "content-length" | "grpc-encoding" | "grpc-accept-encoding"
    )
}

/// Formats a duration as a `grpc-timeout` value, with at most eight digits.
fn timeout_value(time: Duration) -> HeaderValue {
    let text = match time.as_millis() {
        millis @ ..100_000_000 => format!("{millis}m"),
        _ => format!("{}S", time.as_secs().min(99_999_999)),
    };
    HeaderValue::from_str(&text).expect("digits and a letter are a value")
}

impl From<CallRefusal> for Rejection {
    fn from(why: CallRefusal) -> Self {
        Self::Call(why)
    }
}

impl From<BadAnswer> for Rejection {
    fn from(why: BadAnswer) -> Self {
        Self::Answer(why)
    }
}

/// Turns the error of a response into a rejection, if none of the response has been sent to the
/// caller.
impl From<ResponseError> for Rejection {
    fn from(error: ResponseError) -> Self {
        match error {
            ResponseError::Broken(_)
            | ResponseError::CallerStalled
            | ResponseError::AccessEnded => Self::BadGateway,
            ResponseError::Idle => Self::FirstByteTimeout,
            ResponseError::Deadline => Self::DeadlinePassed,
        }
    }
}
