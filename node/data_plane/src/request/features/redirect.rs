//! Builds the redirects that routes configure, and the redirects from HTTP to HTTPS.

use crate::request::{
    rejection::Rejection,
    state::{head::CheckedRequest, response_body::ResponseBody},
    values::template_context::render_path,
};
use bytes::Bytes;
use config::{ListenerConfig, PathTemplate, PathTemplatePart, RedirectAction, Route, percent};
use http::{HeaderValue, Response, StatusCode, header};
use protocol::request_target::TargetError;

const NO_HOST: &str = "missing Host header, which is required to build the redirect URL";

/// The `Location` of a redirect.
pub(crate) fn location(
    redirect: &RedirectAction,
    route: &Route,
    checked: &CheckedRequest<'_>,
) -> Result<HeaderValue, Rejection> {
    let scheme = redirect
        .scheme
        .as_deref()
        .unwrap_or(checked.origin.scheme.as_str());

    let host = redirect.host.as_deref().unwrap_or(checked.head.host());
    let path = match &redirect.path {
        Some(template) => render_target(template, route, &checked.path.text)?,
        None => checked.path.text.clone().into_owned(),
    };

    if host.is_empty() {
        // Without a host, only a redirect to another path is possible.
        if redirect.scheme.is_some() || redirect.port.is_some() {
            return Err(Rejection::BadRequest(NO_HOST));
        }
        return location_header(with_one_slash(&path), redirect.keep_query, checked);
    }

    // The caller's port is kept only if neither the host nor the scheme is replaced.
    let caller_port = if redirect.host.is_none() && redirect.scheme.is_none() {
        checked.head.port
    } else {
        None
    };

    let url = address(scheme, host, redirect.port.or(caller_port), &path);
    location_header(url, redirect.keep_query, checked)
}

/// Renders a redirect's `to` template with the captures of `path`. The template may have a query,
/// as in `/search?q={name}`, where captures are escaped differently.
fn render_target(template: &PathTemplate, route: &Route, path: &str) -> Result<String, Rejection> {
    let Some(query_start) = QueryStart::find(template) else {
        return render_path(template, route, path);
    };
    let QueryStart {
        index,
        before,
        after,
    } = query_start;

    let mut path_parts = template.0[..index].to_vec();
    if !before.is_empty() {
        path_parts.push(PathTemplatePart::Literal(before.into()));
    }
    let rendered_path = render_path(&PathTemplate(path_parts), route, path)?;

    let mut target = format!("{rendered_path}?{after}");
    for part in &template.0[index + 1..] {
        match part {
            PathTemplatePart::Literal(text) => target.push_str(text),
            PathTemplatePart::Value(_) => return Err(TargetError::Capture.into()),
            PathTemplatePart::Capture(name) => {
                let capture = route
                    .matcher
                    .path
                    .capture(path, name)
                    .ok_or(TargetError::Capture)?;

                // The capture is escaped, so that an `&` in it cannot begin another parameter. Its
                // own escapes, such as `%20`, are not escaped again.
                target.push_str(&percent::encode(capture).replace("%25", "%"));
            }
        }
    }

    Ok(target)
}

/// The literal part of a template that has the first `?`.
struct QueryStart<'t> {
    index: usize,
    before: &'t str,
    after: &'t str,
}

impl<'t> QueryStart<'t> {
    fn find(template: &'t PathTemplate) -> Option<Self> {
        for (index, part) in template.0.iter().enumerate() {
            if let PathTemplatePart::Literal(text) = part
                && let Some((before, after)) = text.split_once('?')
            {
                return Some(Self {
                    index,
                    before,
                    after,
                });
            }
        }

        None
    }
}

/// Status and `Location` for a request over http that no route takes, if its listener redirects to
/// https.
pub(crate) fn to_https(
    listener: &ListenerConfig,
    checked: &CheckedRequest<'_>,
) -> Result<(u16, HeaderValue), Rejection> {
    let redirect = listener.redirect.ok_or(Rejection::NoRoute)?;
    let host = checked.head.host();
    if host.is_empty() {
        return Err(Rejection::BadRequest(NO_HOST));
    }

    let url = address("https", host, Some(redirect.port), &checked.path.text);
    let keep_query = true;
    let location = location_header(url, keep_query, checked)?;

    Ok((redirect.status, location))
}

/// Returns a path with exactly one leading slash. Browsers would take what follows two slashes, or
/// a slash and a backslash, for a host.
pub(crate) fn with_one_slash(path: &str) -> String {
    format!("/{}", path.trim_start_matches(['/', '\\', '\t']))
}

/// A URI without a query. The scheme's default port is left out.
fn address(scheme: &str, host: &str, port: Option<u16>, path: &str) -> String {
    let default_port = if scheme == "https" { 443 } else { 80 };
    match port.filter(|port| *port != default_port) {
        Some(port) => format!("{scheme}://{host}:{port}{path}"),
        None => format!("{scheme}://{host}{path}"),
    }
}

/// The value of `Location`, with the caller's query if it is kept.
pub(crate) fn location_header(
    mut location: String,
    keep_query: bool,
    checked: &CheckedRequest<'_>,
) -> Result<HeaderValue, Rejection> {
    if keep_query && !checked.query.is_empty() {
        location.push('?');
        location.push_str(&checked.query);
    }
    config::header_text(location)
        .map_err(|_| Rejection::BadTarget("the redirect location is not a valid URI"))
}

pub(crate) fn response(status: u16, location: HeaderValue) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::whole(Bytes::new()));
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::PERMANENT_REDIRECT);
    response.headers_mut().insert(header::LOCATION, location);
    response
        .headers_mut()
        .insert(header::CONTENT_LENGTH, HeaderValue::from(0_u64));
    response
}
