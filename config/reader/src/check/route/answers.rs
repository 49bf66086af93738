//! Checks `respond`, `files`, `errors`, `response.links` and `response.cookies` against the other
//! keys of their route.

use super::span_of;
use crate::{
    check::{
        bodies,
        header_edits::{header_edits, spare_values},
    },
    file::{
        ConfigReader, RespondTable, RouteTable,
        bodies::TemplateFile,
        choice::{PAGE_MAX, PageFile},
        defaults::DefaultsTable,
        unfilled::SentText,
        value::SpannedMap,
    },
};
use config::{
    BodyTemplate, DirectResponse, HeaderEdits, PathPattern, pattern::parse_path, problem::codes,
    routing_table::UnroutedAnswers, source_text::Spanned,
};
use http::HeaderValue;
use std::sync::Arc;

/// Returns what `[defaults]` says about the responses to requests that match no route.
pub(crate) fn unrouted_answers(
    defaults: Option<&DefaultsTable>,
    r: &mut ConfigReader<'_>,
) -> UnroutedAnswers {
    let Some(defaults) = defaults else {
        return UnroutedAnswers::default();
    };

    let headers = unrouted_headers(defaults, r);
    UnroutedAnswers {
        errors: defaults.errors.as_ref().and_then(|errors| errors.0.clone()),
        headers,
    }
}

/// Returns the header edits of `[defaults]` if `response.always` extends them to these responses.
fn unrouted_headers(defaults: &DefaultsTable, r: &mut ConfigReader<'_>) -> Option<HeaderEdits> {
    let response = &defaults.response;
    if !response.always.is_some_and(|always| always.value) {
        return None;
    }

    let no_values = SpannedMap(Vec::new());
    let no_names = Vec::new();
    let set = response.set.as_deref().unwrap_or(&no_values);
    let add = response.add.as_deref().unwrap_or(&no_values);
    let remove = response.remove.as_deref().unwrap_or(&no_names);

    let problems_before = r.problems.count();
    let errors = r.problems.errors();
    let any_path = parse_path("/**").ok();
    r.spare_values = spare_values(Some(defaults), None);
    let edits = header_edits(set, add, remove, any_path.as_ref(), r);

    // Warnings are dropped: the values may name captures, which only routes have, and the checks
    // of the routes have warned of anything else that looks like a placeholder.
    if r.problems.errors() == errors {
        r.problems.truncate(problems_before);
    }

    Some(edits)
}

/// Reports keys that need a service on a route without one, and keys that conflict with `files`.
pub(super) fn check(table: &RouteTable, r: &mut ConfigReader<'_>) {
    let has_service = table.service.is_some() || table.split.is_some() || table.api.is_some();
    if has_service {
        check_files_with_service(table, r);
    } else {
        report_keys_for_endpoints(table, r);
    }
}

/// Warns of keys that have no effect, on a route without a service.
fn report_keys_for_endpoints(table: &RouteTable, r: &mut ConfigReader<'_>) {
    let response_keys = [
        ("links", span_of(&table.response.links)),
        ("cookies", span_of(&table.response.cookies)),
    ];
    for (key, at) in response_keys {
        let Some(at) = at else { continue };
        let message =
            format!("`{key}` applies only to upstream responses, but this route has no service");
        r.problems
            .error(codes::NO_EFFECT, at, message)
            .help("remove this key");
    }

    if let Some(at) = span_of(&table.request.method)
        && table.enqueue.is_none()
    {
        let message = "`method` applies only to upstream requests, but this route has no service";
        r.problems
            .error(codes::NO_EFFECT, at, message)
            .help("remove `request.method`");
    }
}

/// Reports keys that conflict with `files`, on a route that also has a service.
fn check_files_with_service(table: &RouteTable, r: &mut ConfigReader<'_>) {
    let Some(files) = &table.files else { return };

    if files.0.fallback.is_some() {
        let message = "`files.fallback` conflicts with the route's service: both would handle \
                       requests for missing files";
        r.problems
            .error(codes::EXCLUSIVE_KEYS, files.at, message)
            .help("remove one of them, or move the service to a separate route");
    }

    if let Some(at) = span_of(&table.response.json).or(span_of(&table.response.body)) {
        let message = "a route with `files` cannot transform response bodies";
        r.problems
            .error(codes::EXCLUSIVE_KEYS, at, message)
            .help("serve the files from a separate route")
            .also(files.at);
    }
}

/// Checks `respond`, whose body comes from one of `body`, `file` and `template`.
pub(super) fn respond(
    table: &Spanned<RespondTable>,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> Option<DirectResponse> {
    check_status_allows_body(table, r);

    let template = match &table.template {
        Some(file) => Some(Arc::new(template(file, table, path, r)?)),
        None => None,
    };
    let (body, body_at) = match &table.file {
        Some(file) => {
            check_file(file, table, r);
            (&file.text, file.at)
        }
        None => (&table.body.value, table.body.at),
    };

    let text = SentText {
        text: body,
        at: body_at,
        is_file: table.file.is_some(),
        path,
    };
    let help = "to insert values, set `template` to a Jinja file and use expressions such as \
                `{{ client }}`; in `body`, `{{}` is a literal brace";
    text.report_placeholders(&[], help, r);

    Some(DirectResponse {
        status: table.status.value.0,
        body: match table.file {
            Some(_) => Arc::clone(body),
            None => config::pattern::unescape(body).into(),
        },
        content_type: content_type(table),
        template,
    })
}

fn check_status_allows_body(table: &RespondTable, r: &mut ConfigReader<'_>) {
    let status = table.status.value.0;
    let has_body = !table.body.is_empty() || table.file.is_some() || table.template.is_some();

    if has_body && matches!(status, 204 | 205 | 304) {
        let message = format!("a response with status {status} must not have a body");
        r.problems
            .error(codes::CONTRADICTION, table.body.at, message)
            .help("remove `body`, or choose another status");
    }
}

fn template(
    file: &Spanned<TemplateFile>,
    table: &RespondTable,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> Option<BodyTemplate> {
    if table.meta.is_written("body") || table.file.is_some() {
        let message = "`body`, `file` and `template` are mutually exclusive";
        r.problems
            .error(codes::EXCLUSIVE_KEYS, file.at, message)
            .help("keep only one of them");
    }

    let content_type = Spanned {
        value: if table.meta.is_written("content_type") {
            table.content_type.value.0.clone()
        } else {
            template_content_type(&file.written)
        },
        at: table.content_type.at,
    };
    bodies::own_response(file, content_type, path, r)
}

/// Returns `content_type` if it is written, or else the type that the extension of `file` or
/// `template` implies, or else the key's default.
fn content_type(table: &RespondTable) -> HeaderValue {
    if !table.meta.is_written("content_type") {
        if let Some(by_extension) = table.file.as_ref().and_then(|file| file.content_type) {
            return HeaderValue::from_static(by_extension);
        }
        if let Some(template) = &table.template {
            return template_content_type(&template.written);
        }
    }

    table.content_type.value.0.clone()
}

fn check_file(file: &Spanned<PageFile>, table: &RespondTable, r: &mut ConfigReader<'_>) {
    if table.meta.is_written("body") {
        r.problems
            .error(
                codes::EXCLUSIVE_KEYS,
                file.at,
                "`body` and `file` are mutually exclusive",
            )
            .help("remove one of them");
    } else if file.text.len() > PAGE_MAX {
        r.problems
            .error(
                codes::OUT_OF_RANGE,
                file.at,
                "response file is larger than the maximum of 256 KiB",
            )
            .help("serve the file from a route with `files`");
    }
}

/// Guesses the content type from the file's extension, such as `html` in `page.html.j2`.
fn template_content_type(file: &str) -> HeaderValue {
    let extension = file
        .rsplit('.')
        .find(|extension| !["j2", "jinja", "jinja2"].contains(extension));

    HeaderValue::from_static(match extension {
        Some("html") => "text/html; charset=utf-8",
        Some("txt") => "text/plain; charset=utf-8",
        Some("xml") => "application/xml",
        _ => "application/json",
    })
}
