//! Serves static files from a route's directory, with conditional and range requests (RFC 9110,
//! sections 13 and 14).
//!
//! `lookup` selects the file, and `state/response_body/file_body.rs` reads it. Both do their
//! blocking disk I/O outside the worker threads.

mod lookup;
mod spelling;

use self::lookup::{FileSearch, Found};
use crate::request::{
    features::{
        compression::{self, accepted_codings},
        conditions, redirect,
    },
    rejection::{FileRefusal, Rejection},
    state::{
        admitted::AdmittedRequest,
        context::RequestContext,
        prepared::PreparedAction,
        response_body::{
            ResponseBody, StreamedBody, UpstreamBody,
            file_body::{FileBody, FileReader, OpenFile},
        },
        upstream_request::AttemptBody,
    },
    values::{as_served, caller_values::PathOwner, transform},
};
use bytes::Bytes;
use cache::conditions::{Conditions, Selection};
use config::{PathRewrite, PathTemplatePart, Route, unix_time};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header, request::Parts};
use std::{
    ops::Range,
    path::PathBuf,
    time::{Duration, SystemTime},
};

/// The timeout for opening a static file or reading a chunk of it, including the time spent queued
/// behind other disk operations.
const DISK_TIMEOUT: Duration = Duration::from_secs(30);

/// Serves a static file on a route that has no service. Methods other than GET and HEAD are
/// refused.
pub(crate) async fn answer(
    admitted: &AdmittedRequest<'_>,
    parts: &Parts,
    context: &RequestContext,
) -> Result<Response<ResponseBody>, Rejection> {
    if is_read(&parts.method) {
        respond(admitted, &parts.headers, &parts.headers, parts, context).await
    } else {
        Err(Rejection::File(FileRefusal::Method))
    }
}

/// Serves a static file if the request names one, by replacing `action` with the response.
/// Otherwise the request goes on to the service.
pub(crate) async fn try_first(
    action: &mut PreparedAction<'_>,
    admitted: &AdmittedRequest<'_>,
    parts: &mut Parts,
    context: &RequestContext,
) -> Result<(), Rejection> {
    let (PreparedAction::Forward(forward) | PreparedAction::Enqueue(forward)) = action else {
        return Ok(());
    };

    let files = admitted.live_route.route.files.as_ref();

    // With `refuses_other_methods`, a POST, for example, is refused if its path names a file, so
    // the file is looked up for it, too.
    let is_method_refused =
        !is_read(&parts.method) && files.is_some_and(|files| files.refuses_other_methods);
    let is_plain_read = is_read(&parts.method)
        && forward.request.upgrade.is_none()
        && matches!(forward.request.body, AttemptBody::Empty);

    // No file has a malformed path, which only a transparent route accepts.
    let set_aside = admitted.checked.set_aside.as_ref();
    let is_path_malformed = set_aside.is_some_and(|aside| aside.path_error.is_some());
    let needs_lookup = is_plain_read || is_method_refused;
    if is_path_malformed || !needs_lookup {
        return Ok(());
    }

    let headers = &forward.request.headers;
    let mut found = respond(admitted, headers, forward.sent_headers(), parts, context).await;
    if is_method_refused && found.is_ok() {
        found = Err(Rejection::File(FileRefusal::Method));
    }

    match found {
        Ok(response) => *action = PreparedAction::Answered(Some(response)),
        Err(Rejection::File(FileRefusal::Missing)) => {}
        Err(why) => {
            forward.return_headers(parts);
            return Err(why);
        }
    }

    Ok(())
}

fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

/// Returns the static file that the request path names, or the index file if the path ends with a
/// slash. `None` if it can name neither.
pub fn wanted_file(admitted: &AdmittedRequest<'_>) -> Option<PathBuf> {
    let route = &admitted.live_route.route;
    let files = route.files.as_ref()?;
    let owner = PathOwner::Caller(admitted.identity.as_deref(), &admitted.checked);
    let path = transform::rewritten_path(route, &admitted.checked.path, owner).ok()?;
    lookup::wanted(files, &path)
}

/// Looks up a static file and builds its response. `headers` say which coding and range are wanted,
/// and `sent_headers` are those by which the route was found.
async fn respond(
    admitted: &AdmittedRequest<'_>,
    headers: &HeaderMap,
    sent_headers: &HeaderMap,
    parts: &Parts,
    context: &RequestContext,
) -> Result<Response<ResponseBody>, Rejection> {
    let route = &admitted.live_route.route;
    let checked = &admitted.checked;
    let search = file_search(admitted, headers, context)?;

    match find(search, context).await.map_err(Rejection::File)? {
        Found::Directory => {
            let path = redirect::with_one_slash(&format!("{}/", checked.path.text));
            let keep_query = true;
            let location = redirect::location_header(path, keep_query, checked)?;
            Ok(redirect::response(301, location))
        }
        Found::File(file, suffix) => {
            if !is_allowed_by_all_paths(&suffix, admitted, sent_headers, parts, context) {
                return Err(Rejection::File(FileRefusal::Missing));
            }

            let mut response = file_response(file, headers, context)?;
            if let Some(files) = &route.files {
                for (name, value) in &files.headers {
                    response.headers_mut().insert(name, value.clone());
                }
                if files.precompressed {
                    compression::add_vary(response.headers_mut());
                }
            }

            Ok(response)
        }
    }
}

fn file_search(
    admitted: &AdmittedRequest<'_>,
    headers: &HeaderMap,
    context: &RequestContext,
) -> Result<FileSearch, Rejection> {
    let route = &admitted.live_route.route;
    let path = &admitted.checked.path;
    let codings = match &route.files {
        Some(files) if files.precompressed => accepted_codings(headers),
        _ => Vec::new(),
    };

    let owner = PathOwner::Caller(admitted.identity.as_deref(), &admitted.checked);
    let rewritten_path = transform::rewritten_path(route, path, owner)?;

    // A request for a directory is redirected to its path with a final slash only if that path
    // still matches this route.
    let path_regex = route.matcher.path_regex.as_ref();
    let may_add_slash = !path.text.ends_with('/')
        && route.matcher.path.catch_all.is_some()
        && path_regex.is_none_or(|regex| regex.is_match(&format!("{}/", path.match_text())));

    let is_named_by_caller = matches!(
        &route.request.path,
        Some(PathRewrite::To(template)) if matches!(template.0.last(), Some(PathTemplatePart::Value(_)))
    );

    Ok(FileSearch {
        codings,
        is_named_by_caller,
        path: rewritten_path.into_owned(),
        may_add_slash,
        route: route.clone(),
        files: context.snapshot.files.clone(),
        allowances: context.snapshot.gateway.config.allowances.clone(),
        disk: context.world().disk(),
        now: context.started(),
        wall: unix_time(context.wall_time()),
    })
}

/// Runs a search: on this thread if it needs no disk access, and else on one that may block.
async fn find(search: FileSearch, context: &RequestContext) -> Result<Found, FileRefusal> {
    if let Some(found) = search.find_cached() {
        return found;
    }

    let finding = tokio::time::timeout(
        DISK_TIMEOUT,
        FileReader::from_context(context).run(move || search.find()),
    );
    Box::pin(finding)
        .await
        .unwrap_or(Err(FileRefusal::Unreadable))
}

/// Whether the caller may have the file by each path that names it. For example, `/admin` may serve
/// `admin.html`, and neither of the two paths may bypass a stricter route for the other. `suffix`
/// is what the file's name adds to the request path, here `.html`.
fn is_allowed_by_all_paths(
    suffix: &str,
    admitted: &AdmittedRequest<'_>,
    sent_headers: &HeaderMap,
    parts: &Parts,
    context: &RequestContext,
) -> bool {
    let route = &admitted.live_route.route;
    let checked = &admitted.checked;
    let routes = (
        context.snapshot.routing_table(),
        &*context.connection.settings.listener,
    );

    let stricter_owner =
        |path: &str| as_served::stricter_owner(route, path, checked, routes, sent_headers);

    let asked_path = checked.path.match_text();
    let paths = as_served::paths_of_file(asked_path, suffix);

    // A lookup has been asked only about the path of the request.
    let is_precompressed = route.files.as_ref().is_some_and(|it| it.precompressed);
    let has_other_name = !suffix.is_empty() || (is_precompressed && !paths.is_empty());
    if has_other_name && route.lookups().iter().any(|it| it.reads_path) {
        return false;
    }

    let is_allowed = |path: &String| {
        stricter_owner(path).is_none() && conditions::hold_for_path(admitted, path, parts, context)
    };
    if !paths.iter().all(is_allowed) {
        return false;
    }

    // A shorter path counts only if its route would serve this very file for it: `/` may well be a
    // protected application beside an open `/index.html`.
    let full_path = paths.first().map_or(asked_path, String::as_str);
    as_served::shorter_paths_of_file(full_path).all(|shorter| {
        let added = &full_path[shorter.len()..];
        let is_guarded_elsewhere =
            stricter_owner(shorter).is_some_and(|owner| finds_by_adding(owner, added, route));
        let is_guarded_here = !route.conditions().is_empty()
            && finds_by_adding(route, added, route)
            && !conditions::hold_for_path(admitted, shorter, parts, context);
        !is_guarded_elsewhere && !is_guarded_here
    })
}

/// Whether `owner` finds a file among those of `route` by adding `added` to a request's path.
fn finds_by_adding(owner: &Route, added: &str, route: &Route) -> bool {
    let (Some(files), Some(own)) = (&owner.files, &route.files) else {
        return false;
    };

    let is_ending = files.endings.iter().any(|ending| **ending == *added);
    let is_index = files.index.as_deref() == Some(added.trim_start_matches('/'));
    (is_ending || is_index) && files.is_nested_with(own)
}

fn file_response(
    file: OpenFile,
    request_headers: &HeaderMap,
    context: &RequestContext,
) -> Result<Response<ResponseBody>, Rejection> {
    let mut headers = HeaderMap::with_capacity(8);
    headers.insert(header::ETAG, file.checked.tag.clone());
    if let Some(date) = &file.checked.last_modified {
        headers.insert(header::LAST_MODIFIED, date.clone());
    }
    if fails_precondition(request_headers, &headers) {
        return Err(Rejection::File(FileRefusal::Changed));
    }

    // An HTML page links to the other files of a deployment. Without this header, browsers would
    // guess a lifetime and keep an outdated page.
    if file.content_type.starts_with("text/html") {
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    }

    let length = file.checked.stamp.length;
    let is_head = context.method() == Method::HEAD;

    // `Range` is ignored for HEAD.
    let length_for_ranges = if is_head {
        None
    } else {
        usize::try_from(length).ok()
    };
    let selection = Conditions::from_headers(request_headers).select(
        StatusCode::OK,
        &headers,
        length_for_ranges,
    );
    let (status, part) = match selection {
        Selection::Unsatisfiable => return Err(Rejection::Range(length)),
        Selection::NotModified => (StatusCode::NOT_MODIFIED, 0..0),
        Selection::Whole => (StatusCode::OK, 0..length),
        Selection::Part(part) => {
            let range = format!("bytes {}-{}/{length}", part.start, part.end - 1);
            let range = range.try_into().expect("numbers are a value");
            headers.insert(header::CONTENT_RANGE, range);
            (
                StatusCode::PARTIAL_CONTENT,
                part.start as u64..part.end as u64,
            )
        }
    };

    if status != StatusCode::NOT_MODIFIED {
        add_content_headers(&mut headers, &file, part.end - part.start);
    }

    let body = if is_head || part.is_empty() {
        ResponseBody::whole(Bytes::new())
    } else {
        file_body(file, part, context)
    };

    let mut response = Response::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    Ok(response)
}

fn add_content_headers(headers: &mut HeaderMap, file: &OpenFile, content_length: u64) {
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static(file.content_type),
    );
    if let Some(coding) = file.coding {
        headers.insert(
            header::CONTENT_ENCODING,
            HeaderValue::from_static(coding.name()),
        );
    }
    headers.insert(header::CONTENT_LENGTH, content_length.into());
    headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
}

fn file_body(file: OpenFile, part: Range<u64>, context: &RequestContext) -> ResponseBody {
    if let Some(content) = &file.checked.content {
        return ResponseBody::whole(content.slice(part.start as usize..part.end as usize));
    }

    let body = UpstreamBody::File(Box::new(FileBody::new(
        file,
        part,
        FileReader::from_context(context),
    )));
    ResponseBody::streamed(StreamedBody::new(body, DISK_TIMEOUT, None, None))
}

/// Whether the request's `If-Match` or `If-Unmodified-Since` fails, as when a caller resumes the
/// download of a file that has changed.
fn fails_precondition(request: &HeaderMap, response: &HeaderMap) -> bool {
    if request.contains_key(header::IF_MATCH) {
        let mut tags = request
            .get_all(header::IF_MATCH)
            .iter()
            .flat_map(|line| line.as_bytes().split(|byte| *byte == b','))
            .map(<[u8]>::trim_ascii);
        return !tags.any(|tag| tag == b"*" || tag == response[header::ETAG].as_bytes());
    }

    let Some(since) = request
        .get(header::IF_UNMODIFIED_SINCE)
        .and_then(parse_date)
    else {
        return false;
    };
    let modified = response.get(header::LAST_MODIFIED).and_then(parse_date);
    modified.is_some_and(|modified| modified > since)
}

fn parse_date(value: &HeaderValue) -> Option<SystemTime> {
    httpdate::parse_http_date(value.to_str().ok()?).ok()
}
