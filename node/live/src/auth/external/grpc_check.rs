//! External authorisation over gRPC, by `Check` of Envoy's `envoy.service.auth.v3.Authorization`.
//! Unless noted otherwise, it behaves as in Envoy.

use super::{
    ExternalAccept, ExternalAuthError, ExternalAuthRequest, HeaderEdit, Judgement, RefusedResponse,
    ToldCaller, edit_headers, refusal,
};
use crate::auth::external::REFUSED_BY_SERVICE;
use bytes::Bytes;
use config::{ExternalAuthPolicy, unix_time};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Uri, header};
use outbound::http_client::HttpResponse;
use proto::external_auth::{
    AppendAction, AttributeContext, CheckRequest, DeniedHttpResponse, HeaderValueOption,
    OkHttpResponse,
    attribute_context::{
        Address, HttpRequest, Peer, Request as Received, SocketAddress, Timestamp,
    },
    check_response::HttpResponse as Answer,
};

pub(super) fn request(
    policy: &ExternalAuthPolicy,
    asked: &ExternalAuthRequest<'_>,
) -> Request<Bytes> {
    let mut request = Request::new(proto::external_auth::encode(&check_request(policy, asked)));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = Uri::from_static(proto::external_auth::CHECK);

    let headers = request.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/grpc"),
    );
    headers.insert(header::TE, HeaderValue::from_static("trailers"));
    headers.insert(header::USER_AGENT, HeaderValue::from_static("shoal"));
    request
}

fn check_request(policy: &ExternalAuthPolicy, asked: &ExternalAuthRequest<'_>) -> CheckRequest {
    let received = unix_time(asked.received);

    // The caller's port is unknown behind a proxy.
    let address = SocketAddress {
        address: asked.client_ip.to_string(),
        port_value: 0,
    };
    let http = HttpRequest {
        id: asked.request_id.to_string(),
        method: asked.method.to_string(),
        headers: asked.header_texts(policy),
        path: asked.path_and_query.to_string(),
        host: asked.host.to_string(),
        scheme: asked.scheme.to_string(),
        size: asked.size(),
        protocol: asked.protocol().to_string(),
    };

    let time = Timestamp {
        seconds: i64::try_from(received.as_secs()).unwrap_or_default(),
        nanos: received.subsec_nanos().cast_signed(),
    };
    let request = Received {
        time: Some(time),
        http: Some(http),
    };

    let source = Peer {
        address: Some(Address {
            socket_address: Some(address),
        }),
    };

    CheckRequest {
        attributes: Some(AttributeContext {
            source: Some(source),
            request: Some(request),
        }),
    }
}

pub(super) fn judge(asked: &ExternalAuthRequest<'_>, answer: HttpResponse) -> Judgement {
    if answer.status != StatusCode::OK {
        return Err(ExternalAuthError::Status {
            status: answer.status,
        });
    }

    match answer.grpc_status() {
        Some(0) => {}
        Some(status) => return Err(ExternalAuthError::GrpcStatus { status }),
        None => return Err(ExternalAuthError::NoGrpcStatus),
    }

    let response = proto::external_auth::decode(answer.body.into())
        .ok_or(ExternalAuthError::NotCheckResponse)?;
    let is_accepted = response.status.is_none_or(|status| status.code == 0);

    match response.http_response {
        Some(Answer::ErrorResponse(_)) => Err(ExternalAuthError::Reported),
        Some(Answer::OkResponse(ok)) if is_accepted => accept(ok).map(Ok),
        None if is_accepted => Ok(Ok(ExternalAccept::default())),
        // A status that accepts contradicts this answer, and may have been forgotten.
        Some(Answer::DeniedResponse(denied)) => refuse(asked, denied).map(Err),
        Some(Answer::OkResponse(_)) | None => Ok(Err(refusal(
            REFUSED_BY_SERVICE,
            HeaderMap::new(),
            Bytes::new(),
            asked.method,
        ))),
    }
}

fn accept(ok: OkHttpResponse) -> Result<ExternalAccept, ExternalAuthError> {
    if !ok.query_parameters_to_set.is_empty() || !ok.query_parameters_to_remove.is_empty() {
        return Err(ExternalAuthError::ChangesQuery);
    }

    let mut edits = Vec::with_capacity(ok.headers_to_remove.len() + ok.headers.len());
    for name in &ok.headers_to_remove {
        // `:path` and its like cannot be removed, and Envoy ignores them, too.
        edits.extend(
            HeaderName::from_bytes(name.as_bytes())
                .ok()
                .map(HeaderEdit::Remove),
        );
    }

    for option in ok.headers {
        let is_unsaid = option.append.is_none() && option.append_action == 0;
        edits.push(match edit(option)? {
            // Several values of one name are all meant. The first replaces what the caller has
            // sent.
            HeaderEdit::Add(name, value)
                if is_unsaid
                    && !edits
                        .iter()
                        .any(|edit| matches!(edit, HeaderEdit::Set(set, _) if *set == name)) =>
            {
                HeaderEdit::Set(name, value)
            }
            edit => edit,
        });
    }

    let response_edits = ok
        .response_headers_to_add
        .into_iter()
        .map(edit)
        .collect::<Result<_, _>>()?;
    let mut told = HeaderMap::new();
    edit_headers(&mut told, edits.clone());

    Ok(ExternalAccept {
        caller: ToldCaller::read(&told),
        request_edits: edits,
        response_edits,
    })
}

fn refuse(
    asked: &ExternalAuthRequest<'_>,
    denied: DeniedHttpResponse,
) -> Result<RefusedResponse, ExternalAuthError> {
    let status = match denied.status.map_or(0, |status| status.code) {
        0 => REFUSED_BY_SERVICE,
        code => {
            let status = u16::try_from(code)
                .ok()
                .and_then(|code| StatusCode::from_u16(code).ok());
            status
                .filter(|status| !status.is_informational())
                .ok_or(ExternalAuthError::RefusalStatus { code })?
        }
    };

    let mut headers = HeaderMap::new();
    edit_headers(
        &mut headers,
        denied
            .headers
            .into_iter()
            .map(edit)
            .collect::<Result<_, _>>()?,
    );

    Ok(refusal(status, headers, denied.body.into(), asked.method))
}

fn edit(option: HeaderValueOption) -> Result<HeaderEdit, ExternalAuthError> {
    let action = option.append_action();
    let header = option.header.unwrap_or_default();
    let wrong = |error: http::Error| ExternalAuthError::Header {
        name: header.key.clone(),
        source: Some(error),
    };

    let name =
        HeaderName::from_bytes(header.key.as_bytes()).map_err(|error| wrong(error.into()))?;
    let value = if header.raw_value.is_empty() {
        header.value.as_bytes()
    } else {
        &header.raw_value
    };

    let value = HeaderValue::from_bytes(value).map_err(|error| wrong(error.into()))?;
    let how = match option.append {
        Some(append) if append.value => HeaderEdit::Add,
        Some(_) => HeaderEdit::Set,
        None => match action {
            AppendAction::AppendIfExistsOrAdd => HeaderEdit::Add,
            AppendAction::AddIfAbsent => HeaderEdit::AddIfAbsent,
            AppendAction::OverwriteIfExistsOrAdd => HeaderEdit::Set,
            AppendAction::OverwriteIfExists => HeaderEdit::SetIfPresent,
        },
    };

    Ok(how(name, value))
}
