//! Checks `request` and `response` of a route, a version, an operation or a fallback.

use super::identity;
use crate::{
    check::{
        bodies,
        header_edits::{ValueKind, computed_value, header_edits, kept_headers, value_template},
    },
    file::{
        ConfigReader, RequestTable, ResponseTable,
        expression::{OrExpression, ParameterText, text_at},
        text::PathPrefix,
        value::SpannedMap,
    },
};
use config::{
    PathPattern, PathRewrite, RequestRewrite, ResponseRewrite, path_pattern::literal,
    problem::codes, source_text::Spanned,
};
use std::sync::Arc;

pub(crate) fn request(
    table: &RequestTable,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> Option<RequestRewrite> {
    let headers = header_edits(&table.set, &table.add, &table.remove, path, r);
    if let (Some(to), Some(strip)) = (&table.path, &table.strip_prefix) {
        let problem = r.problems.error(
            codes::EXCLUSIVE_KEYS,
            strip.at,
            "`path` replaces the whole path and cannot be combined with `strip_prefix`",
        );
        problem.help("remove one of them").also(to.at);
        return None;
    }

    let mut request = RequestRewrite {
        headers,
        path: path_rewrite(table, path, r),
        ..RequestRewrite::default()
    };
    add_query_edits(&mut request, table, path, r);
    request.keep = table.keep.as_ref().map(|names| kept_headers(names, r));
    request.method = table.method.as_ref().and_then(|written| method(written, r));
    let is_for_response = false;
    request.body = bodies::steps(
        &table.xml,
        &table.json,
        &table.body,
        is_for_response,
        path,
        r,
    );

    Some(request)
}

/// Checks `path` or `strip_prefix`, of which the table has at most one.
fn path_rewrite(
    table: &RequestTable,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> Option<PathRewrite> {
    if let Some(to) = &table.path {
        return Some(PathRewrite::To(identity::path_template(to, path, r)));
    }

    let strip = table.strip_prefix.as_ref()?;
    if let Some(path) = path {
        check_strip_prefix(strip, path, r);
    }

    let prefix: String = strip.0.iter().flat_map(|segment| ["/", segment]).collect();
    Some(PathRewrite::StripPrefix(prefix.into()))
}

fn add_query_edits(
    request: &mut RequestRewrite,
    table: &RequestTable,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) {
    let query = &table.query;
    set_parameters(request, &query.set, path, r);
    request.query_remove = parameter_names(&query.remove, r);
    request.query_keep = query.keep.as_ref().map(|names| parameter_names(names, r));
}

/// Adds the query parameters that a route or a lookup sets.
pub(crate) fn set_parameters(
    request: &mut RequestRewrite,
    set: &SpannedMap<ParameterText>,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) {
    for (name, value) in &set.0 {
        let name = Arc::clone(name);
        // A signature is a secret, and a value from the environment or a file may be one.
        let is_signed =
            matches!(&value.value, OrExpression::Computed(it) if it.expression.has_keys());
        if is_signed || r.texts.is_external(text_at(value)) {
            request.query_masked.push(Arc::clone(&name));
        }

        match &value.value {
            OrExpression::Computed(written) => {
                let template = computed_value(written, path, r);
                request.query_templates.push((name, template));
            }
            OrExpression::Written(text) => {
                match value_template(text, value.at, ValueKind::Computable, path, r) {
                    Some(template) => request.query_templates.push((name, template)),
                    None => request.query_set.push((name, Arc::clone(text))),
                }
            }
        }
    }
}

fn parameter_names(written: &[Spanned<Arc<str>>], r: &mut ConfigReader<'_>) -> Vec<Arc<str>> {
    for name in written {
        let start = name.strip_suffix('*').unwrap_or(name);
        if start.contains('*') {
            let message = format!(
                "`*` is a wildcard only at the end of a name, so `{}` matches only parameters that \
                 contain a literal `*`",
                name.value
            );
            r.problems
                .error(codes::NO_EFFECT, name.at, message)
                .help("use a prefix followed by `*`, for example \"utm_*\"");
        }
    }

    written.iter().map(|name| Arc::clone(name)).collect()
}

/// Checks `request.method`. HEAD and CONNECT are refused because their responses have another form
/// than the caller expects, and TRACE because it would show the caller the headers that were added.
fn method(written: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) -> Option<http::Method> {
    let is_method = written.bytes().all(|byte| byte.is_ascii_uppercase())
        && !matches!(&*written.value, "HEAD" | "CONNECT" | "TRACE");
    let method = if is_method {
        written.parse().ok()
    } else {
        None
    };

    if method.is_none() {
        let problem = r.problems.error(
            codes::BAD_TEXT,
            written.at,
            format!("cannot rewrite the request method to `{}`", written.value),
        );
        problem.help(
            "use an uppercase method such as \"POST\"; HEAD, CONNECT and TRACE are not allowed",
        );
    }

    method
}

pub(crate) fn response(
    table: &ResponseTable,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> ResponseRewrite {
    let is_for_response = true;
    ResponseRewrite {
        headers: header_edits(&table.set, &table.add, &table.remove, path, r),
        always: table.always.map(|always| always.value),
        body: bodies::steps(
            &table.xml,
            &table.json,
            &table.body,
            is_for_response,
            path,
            r,
        ),
        max_body: table.max_body.map(|size| size.value.0),
        on_success: table
            .on_success
            .as_ref()
            .map(|edits| Box::new(header_edits(&edits.set, &edits.add, &Vec::new(), path, r))),
        links: table.links.map(|links| links.0),
        cookies: table.cookies.as_ref().map(|cookies| Arc::clone(&cookies.0)),
    }
}

/// Reports a prefix that is not at the start of every path of the match: some requests would keep
/// it.
fn check_strip_prefix(strip: &Spanned<PathPrefix>, path: &PathPattern, r: &mut ConfigReader<'_>) {
    let mut pairs = strip.0.iter().zip(&path.segments);
    let is_prefix = strip.0.len() <= path.segments.len()
        && pairs.all(|(wanted, segment)| literal(segment) == Some(wanted));

    if !is_prefix {
        let message = "`strip_prefix` is not a prefix of every path that this route matches";
        r.problems
            .error(codes::STRIP_PREFIX, strip.at, message)
            .help("start the path in `match` with the same prefix");
    }
}
