//! Checks `xml`, `json` and `body` of a request or a response.

use super::{
    header_edits::{ValueKind, value_template},
    span_of, values_of,
};
use crate::file::{
    ConfigReader, RouteTable,
    bodies::{JsonTable, TemplateFile, TemplateTable, WrittenJson, XmlTable},
    unfilled::SentText,
};
use config::{
    BodyFormat, BodyStep, BodyTemplate, JsonEdits, JsonPath, JsonSetValue, JsonStep, PathPattern,
    Route, RouteAction, Secret, TemplateRole, XmlConversion, XmlList,
    header_names::ClaimRead,
    json_path::parse_json_path,
    problem::codes,
    source_text::{Span, Spanned},
};
use http::HeaderValue;
use serde_json::json;
use std::sync::Arc;

/// Returns the steps that change the body of a request or of a response, in their order: the
/// conversion of XML, JSON edits, and a template.
pub(super) fn steps(
    xml: &Option<Spanned<Box<XmlTable>>>,
    json: &Option<Spanned<Box<JsonTable>>>,
    body: &Option<Spanned<Box<TemplateTable>>>,
    is_for_response: bool,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> Vec<BodyStep> {
    let mut steps = Vec::new();
    if let Some(table) = xml {
        steps.push(BodyStep::Xml(Arc::new(xml_conversion(table, r))));
    }
    if let Some(table) = json
        && let Some(edits) = edits(table, path, r)
    {
        steps.push(BodyStep::Json(Arc::new(edits)));
    }
    if let Some(table) = body
        && let Some(template) = template(table, is_for_response, path, r)
    {
        steps.push(BodyStep::Template(Arc::new(template)));
    }

    // Every route keeps its steps, so spare capacity would add up.
    steps.shrink_to_fit();
    steps
}

pub(super) fn xml_conversion(table: &XmlTable, r: &mut ConfigReader<'_>) -> XmlConversion {
    let mut lists = Vec::new();
    for written in &table.lists.0 {
        let (parent, item) = match written.split_once('.') {
            Some((parent, item)) => (Some(parent), item),
            None => (None, &*written.value),
        };

        let is_local_name = |name: &str| {
            !name.is_empty()
                && name
                    .chars()
                    .all(|c| c.is_alphanumeric() || "_-".contains(c))
        };
        if !is_local_name(item) || !parent.is_none_or(is_local_name) {
            let message = format!("invalid element name `{}`", written.value);
            r.problems.error(codes::BAD_TEXT, written.at, message).help(
                "use a name without its namespace prefix, for example \"Order\" or \
                 \"Orders.Order\"",
            );
        }

        lists.push(XmlList {
            parent: parent.map(Arc::from),
            item: item.into(),
        });
    }

    XmlConversion { lists }
}

/// Checks a `json` table and returns its edits of the body; `None` if it changes nothing.
fn edits(
    table: &JsonTable,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> Option<JsonEdits> {
    let set = table
        .set
        .0
        .iter()
        .map(|(to, value)| (fixed_depth_path(to, r), set_value(value, path, r)))
        .collect();

    let edits = JsonEdits {
        unwrap: table.unwrap.as_ref().map(|path| single_value_path(path, r)),
        keep: table.keep.as_ref().map(|paths| {
            paths
                .0
                .iter()
                .map(|path| fixed_depth_path(path, r))
                .collect()
        }),
        remove: values_of(&table.remove.0),
        rename: renames(&table.rename.0, r),
        set,
        wrap: table.wrap.as_ref().map(|path| single_value_path(path, r)),
    };

    for (path, _) in &table.set.0 {
        // `names` are the steps after the last `[]` or `*`.
        let (_, names) = path.split_at_names();
        if names.is_empty() {
            let message = "a path in `set` must end with a field name";
            r.problems
                .error(codes::BAD_JSON_PATH, path.at, message)
                .help("replace the last `*` with a field name");
        }
    }

    if edits == JsonEdits::default() {
        if table.meta.is_valid() {
            r.problems
                .warning(
                    codes::INACTIVE_SETTING,
                    table.meta.at,
                    "`json` has no effect: no edits are configured",
                )
                .help("add `keep`, `remove`, `rename` or `set`");
        }

        return None;
    }

    Some(edits)
}

/// Returns the path, and reports it if it can lead to several values.
fn single_value_path(path: &Spanned<JsonPath>, r: &mut ConfigReader<'_>) -> JsonPath {
    let (through_last_wildcard, _) = path.split_at_names();
    if !through_last_wildcard.is_empty() {
        r.problems
            .error(
                codes::BAD_JSON_PATH,
                path.at,
                "JSON path must select a single value",
            )
            .help("remove `[]` and `*` from the path, or use a template");
    }

    path.value.clone()
}

/// Returns the path, and reports it if it has `**`, which stands for any depth.
fn fixed_depth_path(path: &Spanned<JsonPath>, r: &mut ConfigReader<'_>) -> JsonPath {
    if path.0.contains(&JsonStep::AnyDepth) {
        r.problems
            .error(
                codes::BAD_JSON_PATH,
                path.at,
                "`**` is only supported in `remove`",
            )
            .help("specify the full path");
    }
    path.value.clone()
}

/// Checks `rename`, and returns the full source and target path of each entry.
fn renames(
    written: &[(Spanned<JsonPath>, Spanned<Arc<str>>)],
    r: &mut ConfigReader<'_>,
) -> Vec<(JsonPath, JsonPath)> {
    let mut renames: Vec<(JsonPath, JsonPath)> = Vec::new();
    for (source, target) in written {
        let from = fixed_depth_path(source, r);
        let mut to = match parse_json_path(target) {
            Ok(to) => to,
            Err(error) => {
                r.report::<()>(error, target.at, target);
                continue;
            }
        };

        // A name alone replaces the last name of the source: `user.mail` renamed to `email`
        // becomes `user.email`.
        if to.0.len() == 1 && !target.starts_with('.') {
            to.0 = [&from.0[..from.0.len() - 1], &to.0].concat();
        }

        // A field can move only within its own list item, so both paths have to be the same up to
        // their last `[]` or `*`, and go on with a name.
        let (from_lists, from_names) = from.split_at_names();
        let (to_lists, to_names) = to.split_at_names();
        if from_names.is_empty() || to_names.is_empty() || from_lists != to_lists {
            let problem = r.problems.error(
                codes::BAD_JSON_PATH,
                target.at,
                format!("cannot rename `{from}` to `{to}`"),
            );
            problem.help(
                "both paths must end in a field name and be identical up to their last `[]` or \
                 `*`; for other changes, use a template",
            );
        } else if let Some((first, _)) = renames.iter().find(|(_, earlier)| *earlier == from) {
            let problem = r.problems.error(
                codes::CONTRADICTION,
                source.at,
                format!(
                    "chained rename: `{first}` is renamed to `{from}`, which is then renamed again"
                ),
            );
            problem
                .help("reverse the order of the two renames; to swap two fields, use a template");
        }

        renames.push((from, to));
    }

    renames
}

fn set_value(
    written: &Spanned<WrittenJson>,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> JsonSetValue {
    match &written.value {
        WrittenJson::Fixed(json) => JsonSetValue::Fixed(json.as_str().into()),
        WrittenJson::Text(text) if text.is_external => {
            JsonSetValue::External(Secret::new(Arc::clone(&text.text)))
        }
        // TOML has no null, so this text stands for it.
        WrittenJson::Text(text) if &*text.text == "{null}" => JsonSetValue::Fixed("null".into()),
        WrittenJson::Text(text) => {
            match value_template(&text.text, written.at, ValueKind::Other, path, r) {
                Some(template) => JsonSetValue::Template(template),
                None => JsonSetValue::Fixed(json!(text.text).to_string().into()),
            }
        }
        WrittenJson::List(items) => {
            JsonSetValue::List(items.iter().map(|item| set_value(item, path, r)).collect())
        }
        WrittenJson::Object(members) => {
            if matches!(&members[..], [(name, _)] if &**name == "expr") {
                let message = "`expr` is not evaluated in `json.set`, and is sent as it is written";
                r.problems
                    .error(codes::NO_EFFECT, written.at, message)
                    .help("use a placeholder or a template");
            }

            let members = members.iter();
            JsonSetValue::Object(
                members
                    .map(|(name, value)| (Arc::clone(name), set_value(value, path, r)))
                    .collect(),
            )
        }
    }
}

fn template(
    table: &TemplateTable,
    is_for_response: bool,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> Option<BodyTemplate> {
    let content_type = table.content_type.0.clone();
    let media_type = BodyFormat::media_type(content_type.to_str().unwrap_or_default());
    let Some(format) = BodyFormat::from_media_type(&media_type) else {
        let problem = r.problems.error(
            codes::BAD_TEMPLATE,
            table.content_type.at,
            "unsupported `content_type`: a template must produce JSON, XML or form data",
        );
        problem.help(
            "use application/json, text/xml, application/x-www-form-urlencoded, or a type ending \
             in +json or +xml",
        );
        return None;
    };

    if !table.meta.is_valid() {
        return None;
    }

    let role = if is_for_response {
        TemplateRole::Response
    } else {
        TemplateRole::Request
    };

    let file = table.template.as_ref()?;
    compile(file, content_type, format, role, path, r)
}

/// Checks `respond.template`.
pub(super) fn own_response(
    file: &Spanned<TemplateFile>,
    content_type: Spanned<HeaderValue>,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> Option<BodyTemplate> {
    let format = match &*BodyFormat::media_type(content_type.to_str().unwrap_or_default()) {
        "text/plain" => Some(BodyFormat::Text),
        // HTML is escaped as XML is.
        "text/html" => Some(BodyFormat::Xml),
        other => BodyFormat::from_media_type(other),
    };

    let Some(format) = format else {
        let problem = r.problems.error(
            codes::BAD_TEMPLATE,
            content_type.at,
            "unsupported `content_type`: cannot escape template values for this type",
        );
        problem.help(
            "use text/plain, text/html, application/x-www-form-urlencoded, or a JSON or XML type",
        );
        return None;
    };

    let role = TemplateRole::OwnResponse;
    compile(file, content_type.value, format, role, path, r)
}

fn compile(
    file: &Spanned<TemplateFile>,
    content_type: HeaderValue,
    format: BodyFormat,
    role: TemplateRole,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> Option<BodyTemplate> {
    let source = (Arc::clone(&file.written), Arc::clone(&file.source));
    let template = match BodyTemplate::compile(source, (content_type, format), path, role) {
        Ok(template) => template,
        Err(mistakes) => {
            for mistake in mistakes {
                r.problems.error_in_file(
                    codes::BAD_TEMPLATE,
                    file.at,
                    &file.path,
                    &file.source,
                    mistake,
                );
            }
            return None;
        }
    };

    if template.variables().any(|name| name == "claim") {
        r.header_names.read_claim(ClaimRead::All);
    }
    r.header_names
        .read_lookups_of_template(template.lookups.iter().cloned(), template.lookup_paths());

    warn_of_single_braces(file, path, r);
    Some(template)
}

/// Warns of placeholders such as `{client}`, which work in header values but not in a template.
fn warn_of_single_braces(
    file: &Spanned<TemplateFile>,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) {
    // The comments of a template stand between `{#` and `#}`.
    let without_comments: String = file
        .source
        .split("#}")
        .map(|part| part.split("{#").next().unwrap_or_default())
        .collect();

    let text = SentText {
        text: &without_comments,
        at: file.at,
        is_file: true,
        path,
    };
    text.report_placeholders(
        &[],
        "use double braces in templates, for example `{{ claim.sub }}`",
        r,
    );
}

/// Reports settings that check or change bodies on a route that forwards to no service, where they
/// have no effect.
pub(super) fn check_without_service(route: &Route, table: &RouteTable, r: &mut ConfigReader<'_>) {
    if matches!(route.action, RouteAction::Forward(_)) {
        return;
    }

    let body_settings = [
        span_of(&table.request.xml),
        span_of(&table.response.xml),
        span_of(&table.request.json),
        span_of(&table.response.json),
        span_of(&table.request.body),
        span_of(&table.response.body),
        span_of(&table.validate),
        span_of(&table.openapi),
    ];

    for at in body_settings.into_iter().flatten() {
        r.problems
            .error(
                codes::NO_EFFECT,
                at,
                "body validation and transformation have no effect on a route without a service",
            )
            .help("remove this setting");
    }
}

/// Reports an API version or an operation that changes the body after the route's own template, if
/// it cannot read the format that the template writes.
pub(super) fn check_order(steps: &[BodyStep], at: Span, r: &mut ConfigReader<'_>) {
    if steps.windows(2).any(second_cannot_read_first) {
        let problem = r.problems.error(
            codes::CONTRADICTION,
            at,
            "an API version or operation cannot transform the body, because the route's template \
             runs first and does not produce JSON",
        );
        problem.help("set the template on each API version or operation instead of on the route");
    }
}

fn second_cannot_read_first(pair: &[BodyStep]) -> bool {
    match pair {
        [BodyStep::Template(first), BodyStep::Json(_)] => first.format != BodyFormat::Json,
        [BodyStep::Template(first), BodyStep::Xml(_)] => first.format == BodyFormat::Form,
        [BodyStep::Template(first), BodyStep::Template(_)] => first.format == BodyFormat::Xml,
        _ => false,
    }
}
