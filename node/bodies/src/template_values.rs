//! Converts JSON and form data into the values that templates read.

use crate::json_scanner::{JsonError, JsonScanner};
use config::JsonNumberText;
use encoding_rs::Encoding;
use minijinja::Value;
use protocol::request_target::unescape;
use std::collections::HashMap;

/// The most decimal digits that a double always holds exactly.
const EXACT_DIGITS_MAX: usize = 15;

pub fn from_json(text: &str) -> Result<Value, JsonError> {
    value(&mut JsonScanner::new(text))
}

fn value(scanner: &mut JsonScanner<'_>) -> Result<Value, JsonError> {
    let first = scanner.peek();
    if matches!(first, b'{' | b'[') {
        let (mut container, mut items, mut members) = (scanner.open()?, Vec::new(), Vec::new());
        while let Some(entry) = scanner.next(&mut container)? {
            if first == b'[' {
                items.push(value(scanner)?);
            } else {
                members.push((Value::from(&*scanner.name(&entry)?), value(scanner)?));
            }
        }

        return Ok(if first == b'[' {
            Value::from(items)
        } else {
            Value::from_pairs(members)
        });
    }

    let place = scanner.skip()?;
    let text = &scanner.text[place.clone()];
    Ok(match first {
        b'"' => Value::from(
            serde_json::from_str::<String>(text).map_err(|_| JsonError::Malformed(place.start))?,
        ),
        b't' | b'f' => Value::from(first == b't'),
        b'n' => Value::from(()),
        _ => number(text),
    })
}

fn number(text: &str) -> Value {
    let digits = text
        .split(['e', 'E'])
        .next()
        .unwrap_or_default()
        .trim_matches(['-', '0', '.'])
        .bytes()
        .filter(u8::is_ascii_digit)
        .count();
    let is_exact = |number: &f64| {
        number.is_finite() && (digits <= EXACT_DIGITS_MAX || number.to_string() == text)
    };

    let fraction = || {
        if text.contains(['.', 'e', 'E']) {
            text.parse().ok().filter(is_exact).map(Value::from)
        } else {
            None
        }
    };

    let whole = text
        .parse::<i64>()
        .map(Value::from)
        .or_else(|_| text.parse::<i128>().map(Value::from));

    whole
        .ok()
        .or_else(fraction)
        .unwrap_or_else(|| Value::from_object(JsonNumberText(text.into())))
}

/// The fields of a form or a query. A name that occurs several times or ends in `[]` is a list.
/// `None` if a part is not in this encoding.
pub fn from_form(text: &str, encoding: &'static Encoding) -> Option<Value> {
    let decode = |part| {
        let bytes = unescape(part);
        let text = encoding.decode_without_bom_handling_and_without_replacement(&bytes);
        text.map(String::from)
    };

    let (mut fields, mut positions) = (Vec::<(String, bool, Vec<Value>)>::new(), HashMap::new());
    for (name, value) in config::percent::query_pairs(text.trim_end_matches(['\r', '\n'])) {
        let (name, value) = (decode(name)?, decode(value)?);
        let bare = name.strip_suffix("[]").unwrap_or(&name);
        let position = *positions.entry(bare.to_string()).or_insert_with(|| {
            fields.push((bare.to_string(), bare != name, Vec::new()));
            fields.len() - 1
        });
        fields[position].2.push(Value::from(value));
    }

    let field = |(name, is_list, mut values): (String, bool, Vec<Value>)| {
        (
            name,
            if is_list || values.len() > 1 {
                Value::from(values)
            } else {
                values.remove(0)
            },
        )
    };

    Some(Value::from_pairs(fields.into_iter().map(field)))
}
