//! Escapes the values that a template inserts, so that no value can break out of its context in the
//! output.
//!
//! The right escaping depends on the surrounding text, which MiniJinja does not expose. So each
//! value is first written as JSON between two control characters, which JSON never contains.
//! [`resolve`] then processes the whole output.

use super::{BodyFormat, TemplateFailure};
use crate::{Charset, percent};
use minijinja::{
    Environment, Error, ErrorKind, Output, State, UndefinedBehavior, Value,
    value::{Object, ObjectRepr, ValueKind},
};
use std::{
    borrow::Cow,
    fmt::{self, Write},
    sync::{Arc, LazyLock},
};

const BEGIN: char = '\u{1}';
const END: char = '\u{2}';

/// Precedes a value in a template's intermediate output, before escaping, to have the value written
/// as its JSON text even if it is a string.
const VERBATIM: char = '=';

const DEPTH_MAX: usize = 128;
const BYTES_PER_FUEL: usize = 64;

/// A MiniJinja environment in strict mode, used only to tell a missing value, which it refuses to
/// format, from the empty result of `{{ a if b }}`. MiniJinja has no other way to distinguish them.
static STRICT: LazyLock<Environment<'static>> = LazyLock::new(|| {
    let mut environment = Environment::empty();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_formatter(|_, _, _| Ok(()));
    environment
});

/// A JSON number that no type of MiniJinja holds exactly. Templates can write it, but not calculate
/// with it.
#[derive(Debug)]
pub struct JsonNumberText(pub Box<str>);

/// The JSON text that the template filter `tojson` returns.
#[derive(Debug)]
struct JsonOfValue(String);

impl Object for JsonNumberText {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn render(self: &Arc<Self>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Object for JsonOfValue {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn render(self: &Arc<Self>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

pub(super) fn to_json(state: &State<'_, '_>, value: Value) -> Result<Value, Error> {
    let mut json = String::new();
    write_json(&value, 0, state, &mut json)?;
    Ok(Value::from_object(JsonOfValue(json)))
}

pub(super) fn write_marked(
    out: &mut Output<'_>,
    state: &mut State<'_, '_>,
    value: &Value,
) -> Result<(), Error> {
    if value.is_undefined() {
        return STRICT
            .empty_state()
            .format(value.clone())
            .map(drop)
            .map_err(|_| ErrorKind::UndefinedError.into());
    }

    // What a macro has written has its marks.
    if value.is_safe() {
        return Ok(out.write_str(value.as_str().unwrap_or_default())?);
    }

    let mut marked = String::from(BEGIN);
    if value.downcast_object_ref::<JsonOfValue>().is_some() {
        marked.push(VERBATIM);
    }

    write_json(value, 0, state, &mut marked)?;
    marked.push(END);

    Ok(out.write_str(&marked)?)
}

fn write_json(
    value: &Value,
    depth: usize,
    state: &State<'_, '_>,
    out: &mut String,
) -> Result<(), Error> {
    let before = out.len();
    match value.kind() {
        _ if depth > DEPTH_MAX => return Err(ErrorKind::BadSerialization.into()),
        ValueKind::Undefined => return Err(ErrorKind::UndefinedError.into()),
        ValueKind::None => out.push_str("null"),
        ValueKind::Bool => out.push_str(if value.is_true() { "true" } else { "false" }),
        ValueKind::Number if value.is_integer() => write!(out, "{value}")?,
        ValueKind::Number => match f64::try_from(value.clone())? {
            // A decimal of XML has no exponent.
            number if (1e-21..1.0).contains(&number.abs()) => write!(out, "{number}")?,
            number => write!(
                out,
                "{}",
                serde_json::Number::from_f64(number).ok_or(ErrorKind::BadSerialization)?
            )?,
        },
        ValueKind::Map | ValueKind::Seq | ValueKind::Iterable => {
            let is_map = value.kind() == ValueKind::Map;
            out.push(if is_map { '{' } else { '[' });
            for (index, entry) in value.try_iter()?.enumerate() {
                out.push_str(if index > 0 { "," } else { "" });
                if is_map {
                    write_json(&Value::from(entry.to_string()), depth, state, out)?;
                    out.push(':');
                }

                write_json(
                    &if is_map {
                        value.get_item(&entry)?
                    } else {
                        entry
                    },
                    depth + 1,
                    state,
                    out,
                )?;
            }

            out.push(if is_map { '}' } else { ']' });
            return state.consume_fuel(1);
        }
        _ if value.downcast_object_ref::<JsonNumberText>().is_some()
            || value.downcast_object_ref::<JsonOfValue>().is_some() =>
        {
            write!(out, "{value}")?;
        }
        _ => out.push_str(&quoted(
            &value
                .as_str()
                .map_or_else(|| Cow::Owned(value.to_string()), Cow::Borrowed),
        )),
    }

    state.consume_fuel(((out.len() - before) / BYTES_PER_FUEL + 1) as u64)
}

fn quoted(text: &str) -> String {
    serde_json::to_string(text).expect("a text can be written")
}

/// Turns a template's intermediate output, in which control characters enclose each inserted value,
/// into the final body. Each value is escaped for its position in the body.
pub(super) fn resolve(
    marked: &str,
    format: BodyFormat,
    charset: Charset,
) -> Result<String, TemplateFailure> {
    let mut writer = BodyWriter {
        format,
        charset,
        out: String::with_capacity(marked.len()),
        is_quoted: false,
        is_escaped: false,
    };
    let mut pieces = marked.split(BEGIN);
    writer.literal(pieces.next().unwrap_or_default());

    for piece in pieces {
        let (value, literal) = piece.split_once(END).ok_or(TemplateFailure::Malformed)?;
        writer.value(value)?;
        writer.literal(literal);
    }

    Ok(writer.out)
}

struct BodyWriter {
    format: BodyFormat,
    charset: Charset,
    out: String,
    /// Whether the template's literal output is inside a JSON string or a CDATA section.
    is_quoted: bool,
    /// Whether the output so far ends with an escaping backslash in a JSON string.
    is_escaped: bool,
}

impl BodyWriter {
    fn literal(&mut self, text: &str) {
        match self.format {
            BodyFormat::Text => {}
            BodyFormat::Form => {
                for line in text.split(['\r', '\n']) {
                    self.out.push_str(line.trim());
                }
                return;
            }
            BodyFormat::Json => {
                for byte in text.bytes() {
                    self.is_quoted ^= byte == b'"' && !self.is_escaped;
                    self.is_escaped = byte == b'\\' && !self.is_escaped;
                }
            }
            BodyFormat::Xml => {
                let (begin, end) = (text.rfind("<![CDATA["), text.rfind("]]>"));
                self.is_quoted = if begin == end {
                    self.is_quoted
                } else {
                    begin > end
                };
            }
        }

        self.out.push_str(text);
    }

    fn value(&mut self, marked: &str) -> Result<(), TemplateFailure> {
        let json = marked.strip_prefix(VERBATIM).unwrap_or(marked);
        let charset = self.charset;
        let needs_all = self.format != BodyFormat::Xml && charset != Charset::UTF_8;
        if needs_all && !json.chars().all(|sign| charset.has(sign)) {
            return Err(TemplateFailure::Character);
        }

        if self.format == BodyFormat::Json && !self.is_quoted {
            self.out.push_str(json);
            return Ok(());
        }

        let text = match marked {
            "null" => String::new(),
            _ if marked.starts_with('"') => {
                serde_json::from_str(marked).map_err(|_| TemplateFailure::Malformed)?
            }
            _ => json.to_string(),
        };

        match self.format {
            BodyFormat::Json if self.is_escaped => return Err(TemplateFailure::Malformed),
            BodyFormat::Json => {
                let string = quoted(&text);
                self.out.push_str(&string[1..string.len() - 1]);
            }
            BodyFormat::Text => self.out.push_str(&text),
            BodyFormat::Form => self
                .out
                .push_str(&percent::encode_bytes(&charset.encode(text))),
            BodyFormat::Xml => {
                // CDATA has no escapes, so it ends before the value.
                self.out.push_str(if self.is_quoted { "]]>" } else { "" });
                text.chars()
                    .try_for_each(|c| push_xml(c, charset, &mut self.out))?;
                self.out
                    .push_str(if self.is_quoted { "<![CDATA[" } else { "" });
            }
        }

        Ok(())
    }
}

fn push_xml(c: char, charset: Charset, out: &mut String) -> Result<(), TemplateFailure> {
    match c {
        '<' => out.push_str("&lt;"),
        '>' => out.push_str("&gt;"),
        '&' => out.push_str("&amp;"),
        '"' => out.push_str("&quot;"),
        '\'' => out.push_str("&apos;"),
        // An attribute would turn these into spaces.
        '\t' => out.push_str("&#9;"),
        '\n' => out.push_str("&#10;"),
        '\r' => out.push_str("&#13;"),
        '\0'..' ' | '\u{fffe}' | '\u{ffff}' => return Err(TemplateFailure::Character),
        _ if charset.has(c) => out.push(c),
        _ => out.push_str(&format!("&#{};", u32::from(c))),
    }

    Ok(())
}
