//! Validates the parameters of a request against those of its OpenAPI operation.
//!
//! A parameter is a string, but its schema describes JSON. If it has several interpretations, such
//! as `5` as a number or as a string, it passes if any one of them is valid.

use crate::{
    fault::{VIOLATIONS_MAX, Violation},
    reading::{Reading, Typing, brackets},
};
use config::{ApiParameter, ParameterPlace, ParameterStyle, ValueShape};
use protocol::request_target::unescape;
use std::collections::HashMap;
use transcoding::usual_json_name;

/// The parameters of a query: names without their escapes, and values with them, because a
/// separator may be escaped in a value.
pub struct QueryPairs<'q>(Vec<(String, &'q str)>);

/// The raw input from which one OpenAPI parameter of a request is read: its own values, or the
/// whole query.
pub enum Sent<'s> {
    /// The unescaped values from the path, headers or cookies.
    Texts(Vec<String>),
    Query(&'s QueryPairs<'s>),
}

impl<'q> QueryPairs<'q> {
    pub fn from_query(query: &'q str) -> Self {
        let pairs = config::percent::query_pairs(query);
        Self(pairs.map(|(name, value)| (plain(name), value)).collect())
    }

    /// Gives each parameter the name under which `described` has the same protobuf field.
    pub fn respell(&mut self, described: &[ApiParameter]) {
        let in_query = || {
            described
                .iter()
                .filter(|it| it.place == ParameterPlace::Query)
        };
        let by_json_name: HashMap<_, _> = in_query()
            .map(|parameter| (usual_json_name(&parameter.name), &*parameter.name))
            .collect();

        for (name, _) in &mut self.0 {
            if let Some(other) = by_json_name.get(&usual_json_name(name))
                && in_query().all(|parameter| *parameter.name != **name)
            {
                *name = other.to_string();
            }
        }
    }

    fn values(&self, name: &str) -> Vec<&'q str> {
        self.0
            .iter()
            .filter(|(own, _)| own == name)
            .map(|(_, value)| *value)
            .collect()
    }
}

pub(super) fn plain(escaped: &str) -> String {
    String::from_utf8_lossy(&unescape(escaped)).into_owned()
}

pub fn check(parameter: &ApiParameter, sent: &Sent<'_>, violations: &mut Vec<Violation>) {
    let at = |pointer: &str| {
        format!(
            "/{}{pointer}",
            parameter.name.replace('~', "~0").replace('/', "~1")
        )
    };

    let mut report = |pointer: &str, detail: &str| {
        violations.push(Violation::new(
            parameter.place.as_str(),
            at(pointer),
            detail,
        ))
    };

    let readings = match sent {
        // Browsers send a cookie once for each path and domain that it was set for. Whichever an
        // endpoint takes has to fit.
        Sent::Texts(texts)
            if texts.len() > 1
                && parameter.place == ParameterPlace::Cookie
                && parameter.shape.items.is_none() =>
        {
            for text in texts {
                check(parameter, &Sent::Texts(vec![text.clone()]), violations);
            }
            return;
        }
        Sent::Texts(texts) => from_texts(parameter, texts),
        Sent::Query(query) if parameter.allows_empty && query.values(&parameter.name) == [""] => {
            return;
        }
        Sent::Query(query) => from_query(parameter, query),
    };

    let readings = match readings {
        Ok(readings) if readings.is_empty() && parameter.is_required => {
            return report("", "is required");
        }
        Ok(readings) => readings,
        Err(why) => return report("", why),
    };

    let Some(schema) = &parameter.schema else {
        return;
    };

    let mut first = None;
    for (reading, is_typed) in readings
        .iter()
        .flat_map(|reading| [(reading, true), (reading, false)])
    {
        let json = match reading {
            Reading::Text(json) if parameter.style == ParameterStyle::Json => json.clone(),
            _ => reading.json(
                &parameter.shape,
                Typing {
                    is_typed,
                    is_lenient: parameter.is_lenient,
                    reads_json: false,
                },
            ),
        };

        if crate::json_scanner::count_values(&json).is_err() {
            return report("", "must be valid JSON without duplicate keys");
        }

        let found = schema.violations(
            json.as_bytes(),
            if first.is_none() { VIOLATIONS_MAX } else { 1 },
        );
        if found.is_empty() {
            return;
        }
        first.get_or_insert(found);
    }

    for found in first.into_iter().flatten() {
        report(&found.pointer, &found.detail);
    }
}

/// The message for a repeated parameter. Programs differ in which of two values they take.
const REPEATED: &str = "must not be repeated";

fn from_texts(parameter: &ApiParameter, texts: &[String]) -> Result<Vec<Reading>, &'static str> {
    let shape = &parameter.shape;
    let joined = texts.join(",");
    let (text, separator) = match parameter.style {
        _ if texts.is_empty() => return Ok(Vec::new()),
        _ if texts.len() > 1
            && (shape.items.is_none() || parameter.style == ParameterStyle::Json) =>
        {
            return Err(REPEATED);
        }
        ParameterStyle::Json => return Ok(vec![Reading::Text(joined)]),
        ParameterStyle::Label => (
            joined
                .strip_prefix('.')
                .ok_or("must start with a dot")?
                .to_string(),
            if parameter.explodes { '.' } else { ',' },
        ),
        ParameterStyle::Matrix => {
            let text = joined
                .strip_prefix(';')
                .ok_or("must start with a semicolon")?;
            let bare = |part: &str| {
                part.strip_prefix(&*parameter.name)
                    .and_then(|rest| rest.strip_prefix('='))
                    .unwrap_or(part)
                    .to_string()
            };

            (
                text.split(';').map(bare).collect::<Vec<_>>().join(";"),
                if parameter.explodes { ';' } else { ',' },
            )
        }
        ParameterStyle::Delimited(separator) => (joined, separator),
        ParameterStyle::DeepObject => (joined, ','),
    };

    let parts = text
        .split(separator)
        .map(|part| part.trim().to_string())
        .collect();

    let whole = (shape.may_be_scalar() && texts.len() == 1).then(|| Reading::Text(text.clone()));
    Ok(whole
        .into_iter()
        .chain(from_parts(shape, parts, parameter.explodes))
        .chain(text_if_object(shape, text))
        .collect())
}

/// If the parameter's schema allows neither a scalar nor a list, returns `text` as a plain string,
/// so that it fails validation instead of counting as absent.
fn text_if_object(shape: &ValueShape, text: String) -> Option<Reading> {
    (!shape.may_be_scalar() && shape.items.is_none()).then_some(Reading::Text(text))
}

/// Returns the possible interpretations of an OpenAPI parameter whose value was split at its
/// separators into `parts`: as an object and as a list, where its schema allows.
fn from_parts(shape: &ValueShape, parts: Vec<String>, has_equals: bool) -> Vec<Reading> {
    let mut readings = Vec::new();
    let is_empty = parts == [""];
    if shape.other_fields.is_some() {
        let pairs: Option<Vec<(&str, &str)>> = match parts.as_chunks() {
            _ if is_empty => Some(Vec::new()),
            _ if has_equals => parts.iter().map(|part| part.split_once('=')).collect(),
            (pairs, rest) => rest.is_empty().then(|| {
                pairs
                    .iter()
                    .map(|[name, value]| (&**name, &**value))
                    .collect()
            }),
        };

        readings.extend(pairs.map(|pairs| {
            Reading::from_fields(
                pairs
                    .into_iter()
                    .map(|(name, value)| (vec![name], value.to_string())),
            )
        }));
    }

    if shape.items.is_some() {
        readings.extend(is_empty.then(|| Reading::List(Vec::new())));
        readings.push(Reading::List(
            parts.into_iter().map(Reading::Text).collect(),
        ));
    }

    readings
}

fn from_query(
    parameter: &ApiParameter,
    query: &QueryPairs<'_>,
) -> Result<Vec<Reading>, &'static str> {
    let shape = &parameter.shape;
    let values = query.values(&parameter.name);
    let fields: Vec<_> = match parameter.style {
        ParameterStyle::Json => Vec::new(),
        // Many callers write brackets although the document does not ask for them.
        _ if shape.items.is_none() && shape.other_fields.is_none() => Vec::new(),
        _ => query
            .0
            .iter()
            .filter_map(|(name, value)| {
                Some((
                    brackets(name.strip_prefix(&*parameter.name)?)?,
                    plain(value),
                ))
            })
            .collect(),
    };

    if !fields.is_empty() {
        return if values.is_empty() {
            Ok(vec![Reading::from_fields(fields.into_iter())])
        } else {
            Err(REPEATED)
        };
    }

    let separator = if let ParameterStyle::Delimited(separator) = parameter.style {
        separator
    } else {
        ','
    };

    let explodes = parameter.explodes || parameter.style == ParameterStyle::DeepObject;
    match &values[..] {
        [] if explodes
            && shape.other_fields.is_some()
            && parameter.style != ParameterStyle::DeepObject =>
        {
            let own = query
                .0
                .iter()
                .filter(|(name, _)| shape.fields.contains_key(name))
                .map(|(name, value)| (vec![&**name], plain(value)));
            let own: Vec<_> = own.collect();

            // An object whose fields have any names cannot be told from the other parameters.
            Ok(Vec::from_iter(
                (!own.is_empty() || parameter.is_required)
                    .then(|| Reading::from_fields(own.into_iter())),
            ))
        }
        [] => Ok(Vec::new()),
        [_, _, ..] if shape.items.is_none() || parameter.style == ParameterStyle::Json => {
            Err(REPEATED)
        }
        [value] if parameter.style == ParameterStyle::Json => Ok(vec![Reading::Text(plain(value))]),
        _ => {
            let mut readings = Vec::from_iter(
                (shape.may_be_scalar() && values.len() == 1)
                    .then(|| Reading::Text(plain(values[0]))),
            );

            if explodes {
                readings.extend(shape.items.as_ref().map(|_| {
                    Reading::List(
                        values
                            .iter()
                            .map(|value| Reading::Text(plain(value)))
                            .collect(),
                    )
                }));
            } else {
                // Some callers escape the separators, too.
                let escaped = values
                    .iter()
                    .flat_map(|value| {
                        plain(value)
                            .split(separator)
                            .map(String::from)
                            .collect::<Vec<_>>()
                    })
                    .collect();
                readings.extend(from_parts(shape, escaped, false));
                readings.extend(from_parts(
                    shape,
                    values
                        .iter()
                        .flat_map(|value| value.split(separator))
                        .map(plain)
                        .collect(),
                    false,
                ));
            }

            readings.extend(text_if_object(shape, plain(values[0])));
            Ok(readings)
        }
    }
}
