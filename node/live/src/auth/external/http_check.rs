//! External authorization over HTTP. The check is a GET request without a body, which carries the
//! caller's headers and describes the original request. A 2xx response allows the request. Any
//! other response is returned to the caller, except for errors of the authorization service itself.
//!
//! A service written for Envoy reads the method, host and path from the check request itself, and
//! only status 200 allows the request.

use super::{
    BODY_MAX, ExternalAccept, ExternalAuthError, ExternalAuthRequest, HeaderEdit, Judgement,
    RefusedResponse, ToldCaller, edit_headers, refusal,
};
use crate::auth::external::LOGIN_REDIRECT;
use bytes::Bytes;
use config::{ExternalAuthPolicy, ExternalAuthProtocol, RequestDetail};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, header};
use outbound::http_client::HttpResponse;
use protocol::request_target;

/// Request headers that are not sent to the authorisation service unless the configuration lists
/// them. They describe the body, which is not sent, or would make the service answer 304 or 206.
const UNSENT: [HeaderName; 12] = [
    header::CONTENT_TYPE,
    header::CONTENT_ENCODING,
    header::CONTENT_LANGUAGE,
    header::CONTENT_RANGE,
    header::TE,
    header::RANGE,
    header::IF_RANGE,
    header::IF_MATCH,
    header::IF_NONE_MATCH,
    header::IF_MODIFIED_SINCE,
    header::IF_UNMODIFIED_SINCE,
    header::EXPECT,
];

/// Request headers that the authorization service never gets, because they would change the host or
/// the framing of the check.
const NEVER_SENT: [HeaderName; 3] = [
    header::HOST,
    header::CONTENT_LENGTH,
    header::TRANSFER_ENCODING,
];

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");

/// The `X-Forwarded-*` headers that shoal has written. The authorization service gets them even if
/// `request_headers` omits them.
const ORIGIN: [HeaderName; 3] = [X_FORWARDED_FOR, X_FORWARDED_PROTO, X_FORWARDED_HOST];

/// The headers that are passed on to the caller from a response in which the authorization service
/// refuses the request.
const REFUSAL: [HeaderName; 7] = [
    header::LOCATION,
    header::WWW_AUTHENTICATE,
    header::SET_COOKIE,
    header::CONTENT_TYPE,
    header::CONTENT_ENCODING,
    header::CONTENT_LANGUAGE,
    header::RETRY_AFTER,
];

/// Builds the HTTP request to the authorization service. `path` is the path of the service's URL.
pub(super) fn request(
    policy: &ExternalAuthPolicy,
    path: &str,
    asked: &ExternalAuthRequest<'_>,
) -> Request<Bytes> {
    let mut request = Request::new(Bytes::new());
    *request.uri_mut() = path.parse().expect("the path of a checked URL");
    let headers = request.headers_mut();
    let chosen = &policy.request_headers;
    let is_sent = |name: &HeaderName| match chosen.as_slice() {
        // Some services take `x_original_url` for `x-original-url`.
        [] => !UNSENT.contains(name) && !name.as_str().contains('_'),
        chosen => chosen.contains(name) || ORIGIN.contains(name) || asked.names_caller(name),
    };

    for (name, value) in asked
        .headers
        .iter()
        .filter(|(name, _)| is_sent(name) && !NEVER_SENT.contains(name))
    {
        headers.append(name, value.clone());
    }

    let method = HeaderValue::try_from(asked.method.as_str()).expect("a method is a token");
    let target = text(asked.path_and_query);
    for (name, value) in [
        ("x-forwarded-method", method.clone()),
        ("x-forwarded-uri", target.clone()),
        ("x-original-method", method),
        ("x-original-uri", target),
        ("x-original-url", text(&asked.url())),
        ("x-real-ip", text(&asked.client_ip.to_string())),
        ("x-request-id", text(asked.request_id)),
    ] {
        headers.insert(name, value);
    }

    for detail in policy.cache.iter().flat_map(|cache| &cache.without) {
        let names: &[&str] = match detail {
            RequestDetail::Path => &["x-forwarded-uri", "x-original-uri", "x-original-url"],
            RequestDetail::Method => &["x-forwarded-method", "x-original-method"],
            RequestDetail::ClientIp => &["x-forwarded-for", "x-real-ip", "forwarded"],
        };

        for name in names {
            headers.remove(*name);
        }
    }

    request
}

/// Builds the authorization request as Envoy does: with the caller's method and host, and the
/// caller's path after `prefix`.
pub(super) fn envoy_request(
    policy: &ExternalAuthPolicy,
    prefix: &str,
    asked: &ExternalAuthRequest<'_>,
) -> Result<Request<Bytes>, ExternalAuthError> {
    let mut request = request(policy, prefix, asked);
    let target = [prefix.trim_end_matches('/'), asked.path_and_query].concat();
    *request.uri_mut() = target.parse().map_err(ExternalAuthError::LongPath)?;

    // A WebSocket over HTTP/2, which would open a tunnel here.
    *request.method_mut() = if asked.method == Method::CONNECT {
        Method::GET
    } else {
        asked.method.clone()
    };

    let headers = request.headers_mut();
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
    if !asked.host.is_empty() {
        headers.insert(header::HOST, text(asked.host));
    }

    Ok(request)
}

fn text(text: &str) -> HeaderValue {
    config::header_text(text).expect("a normalised address has no control characters")
}

impl ExternalAuthRequest<'_> {
    /// Returns the URL of the caller's request. It has no scheme and host if the request names no
    /// host.
    fn url(&self) -> String {
        match self.host {
            "" => self.path_and_query.to_string(),
            host => format!("{}://{host}{}", self.scheme, self.path_and_query),
        }
    }

    /// Whether the request is a browser navigation, whose user could log in. A script or an API
    /// client needs the 401 instead of a login page.
    fn is_navigation(&self) -> bool {
        let value = |name: &str| self.headers.get(name).map(HeaderValue::as_bytes);
        match value("sec-fetch-mode") {
            Some(mode) => mode == b"navigate",
            // Browsers leave it out where the page has no TLS. Scripts ask for `*/*` unless they
            // say otherwise.
            None => {
                let accepts_html = value("accept").is_some_and(|accept| {
                    accept
                        .to_ascii_lowercase()
                        .windows(9)
                        .any(|part| part == b"text/html")
                });
                accepts_html && value("x-requested-with").is_none()
            }
        }
    }
}

pub(super) fn judge(
    policy: &ExternalAuthPolicy,
    asked: &ExternalAuthRequest<'_>,
    answer: HttpResponse,
) -> Judgement {
    let status = answer.status;

    // Envoy would pass it on, and the caller would take it for the endpoint's success.
    if status.is_success()
        && status != StatusCode::OK
        && policy.protocol == ExternalAuthProtocol::EnvoyHttp
    {
        return Err(ExternalAuthError::OtherSuccess { status });
    }

    if status.is_success() {
        return Ok(Ok(accept(policy, &answer.headers)));
    }
    if status.is_server_error() || status == StatusCode::NOT_MODIFIED {
        return Err(ExternalAuthError::Status { status });
    }
    if answer.body.len() > BODY_MAX {
        return Err(ExternalAuthError::LargeRefusal { status });
    }

    Ok(Err(refuse(policy, asked, answer)))
}

/// Converts the headers of a response in which the authorization service accepts a request into
/// header edits. The edits append all of the service's values, because the caller's own headers of
/// these names are always removed.
fn accept(policy: &ExternalAuthPolicy, answer: &HeaderMap) -> ExternalAccept {
    let adding = |names: &[HeaderName]| {
        let values = |name: &HeaderName| {
            let source = policy
                .renamed_headers
                .get(name.as_str())
                .map_or(name.as_str(), String::as_str);
            answer
                .get_all(source)
                .iter()
                .map(|value| HeaderEdit::Add(name.clone(), value.clone()))
                .collect::<Vec<_>>()
        };

        names.iter().flat_map(values).collect()
    };

    ExternalAccept {
        caller: ToldCaller::read(answer),
        request_edits: adding(&policy.endpoint_headers),
        response_edits: adding(&[header::SET_COOKIE]),
    }
}

fn refuse(
    policy: &ExternalAuthPolicy,
    asked: &ExternalAuthRequest<'_>,
    answer: HttpResponse,
) -> RefusedResponse {
    match login(policy, asked, &answer) {
        Some(location) => {
            let mut headers = select(&answer.headers, &[header::SET_COOKIE]);
            headers.insert(header::LOCATION, location);
            refusal(LOGIN_REDIRECT, headers, Bytes::new(), asked.method)
        }
        None if policy.protocol == ExternalAuthProtocol::EnvoyHttp => {
            let mut headers = HeaderMap::new();
            edit_headers(
                &mut headers,
                answer
                    .headers
                    .iter()
                    .map(|(name, value)| HeaderEdit::Add(name.clone(), value.clone()))
                    .collect(),
            );

            refusal(answer.status, headers, answer.body.into(), asked.method)
        }
        None => refusal(
            answer.status,
            select(&answer.headers, &REFUSAL),
            answer.body.into(),
            asked.method,
        ),
    }
}

/// Returns the login URL to which the caller is redirected, instead of getting a 401 that says
/// nothing about how to log in.
fn login(
    policy: &ExternalAuthPolicy,
    asked: &ExternalAuthRequest<'_>,
    answer: &HttpResponse,
) -> Option<HeaderValue> {
    let login = policy.login.as_ref()?;
    if answer.status != StatusCode::UNAUTHORIZED || !(policy.login_for_all || asked.is_navigation())
    {
        return None;
    }

    if &**login == "{location}" {
        return answer.headers.get(header::LOCATION).cloned();
    }

    // A browser asks for the password itself if the service wants `Basic` or the like. It cannot
    // answer `Bearer`.
    let is_bearer = |challenge: &HeaderValue| {
        challenge
            .as_bytes()
            .first_chunk::<6>()
            .is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"bearer"))
    };

    let says_how = answer.headers.contains_key(header::LOCATION)
        || !answer
            .headers
            .get_all(header::WWW_AUTHENTICATE)
            .iter()
            .all(is_bearer);
    if says_how && !policy.login_for_all {
        return None;
    }

    let escaped = |text: &str| {
        let mut escaped = String::new();
        request_target::push_encoded(&mut escaped, text);
        escaped
    };

    // oauth2-proxy refuses to return to a path with `//` anywhere in it. In a query, the escape
    // means the same.
    let path = match asked.path_and_query.split_once('?') {
        Some((path, query)) => format!("{path}?{}", query.replace('/', "%2F")),
        None => asked.path_and_query.to_string(),
    };

    let login = login.replace("{method}", &escaped(asked.method.as_str()));
    config::header_text(
        login
            .replace("{url}", &escaped(&asked.url()))
            .replace("{path}", &escaped(&path)),
    )
    .ok()
}

/// The headers of these names, with all values of each.
fn select(headers: &HeaderMap, names: &[HeaderName]) -> HeaderMap {
    let mut selected = HeaderMap::new();
    for name in names {
        for value in headers.get_all(name) {
            selected.append(name, value.clone());
        }
    }

    selected
}
