//! Reads the name of the requested API operation or MCP tool from a JSON request body. An ambiguous
//! body, which an endpoint could parse differently, is refused.
//!
//! `request/admit/operation.rs` calls this module, and selects the operation by that name.

use crate::json_parts;
use serde::de::{Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::Value;
use std::{
    collections::{HashMap, HashSet},
    fmt,
};

/// The most member names of one JSON object that are checked for duplicates. A body with more in
/// one object is refused as ambiguous.
const NAMES_MAX: usize = 10_000;

/// The longest id of an MCP message that a refusal repeats, in bytes.
const ID_MAX: usize = 256;

/// Why the operation that a request calls cannot be read unambiguously from its JSON body.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UnclearBody {
    NotJson,
    Batch,
    NameTwice,
    OtherCase,
    NoText,
    TooManyNames,
    NoTool,
    HeaderDiffers,
    UrlDiffers,
}

impl UnclearBody {
    pub fn detail(self) -> &'static str {
        match self {
            Self::NotJson => "the body must be a single JSON object",
            Self::Batch => "batch requests are not supported; send each call as a separate request",
            Self::NameTwice => "the body contains duplicate keys, or keys that differ only in case",
            Self::OtherCase => {
                "the operation field's key or value is ambiguous: it must match exactly, including \
                 case, spaces and underscores"
            }
            Self::NoText => "the operation field must be a string",
            Self::TooManyNames => "a JSON object in the body has more than 10,000 keys",
            Self::NoTool => "`tools/call` requires a tool name in `params`",
            Self::HeaderDiffers => "`Mcp-Method` or `Mcp-Name` does not match the body",
            Self::UrlDiffers => {
                "the operation in the query or path does not match the operation in the body"
            }
        }
    }
}

/// What an MCP message asks for.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct McpMessage {
    /// The JSON-RPC method. `None` for a response.
    pub method: Option<String>,
    /// The tool's name, if the method is `tools/call`.
    pub tool: Option<String>,
    /// The id, if it is a number or a short string.
    pub id: Option<Value>,
}

/// Returns the value of a top-level field of a JSON body. `None` if the body is empty or lacks it.
pub fn field(body: &[u8], name: &str) -> Result<Option<String>, UnclearBody> {
    Ok(read(
        body,
        Wanted {
            text: name,
            within: None,
        },
    )?
    .text)
}

pub fn mcp_message(body: &[u8]) -> Result<McpMessage, UnclearBody> {
    let Found {
        text: method,
        within,
    } = read(
        body,
        Wanted {
            text: "method",
            within: Some(("params", "name")),
        },
    )?;

    if method
        .as_deref()
        .is_some_and(|method| has_lookalike(method, ["tools/call", "tools/list"].into_iter()))
    {
        return Err(UnclearBody::OtherCase);
    }

    // Only for a call does it matter how `params` can be read.
    let tool = match (method.as_deref(), within) {
        (Some("tools/call"), name) => Some(name.transpose()?.flatten().ok_or(UnclearBody::NoTool)?),
        _ => None,
    };

    Ok(McpMessage {
        method,
        tool,
        id: json_rpc_id(body),
    })
}

fn json_rpc_id(body: &[u8]) -> Option<Value> {
    let members = json_parts::parts(str::from_utf8(body).ok()?, '{')?;
    let id = json_parts::member(&members, "id")?;
    if id.len() > ID_MAX || id.starts_with(['{', '[']) {
        return None;
    }
    serde_json::from_str(id).ok()
}

/// Whether `text` differs from one of the `known` names only in case or surrounding spaces, so that
/// a server could confuse them.
pub fn has_lookalike<'k>(text: &str, mut known: impl Iterator<Item = &'k str>) -> bool {
    let own = folded(text);
    known.any(|known| known != text && folded(known) == own)
}

/// Whether an endpoint may take two names for the same field, as protobuf does with `model_name`
/// and `modelName`.
pub fn is_same_name(one: &str, other: &str) -> bool {
    // A name such as `_method` is a field of its own.
    let plain = |name: &str| (name.starts_with('_'), folded(name).replace('_', ""));
    plain(one) == plain(other)
}

/// Whether `is_wanted` holds for a name at the top of a JSON body.
pub fn has_member(body: &[u8], is_wanted: impl Fn(&str) -> bool) -> bool {
    serde_json::from_slice::<HashMap<String, IgnoredAny>>(body)
        .is_ok_and(|members| members.keys().any(|name| is_wanted(name)))
}

/// Trims a string and folds its case, to find names that an endpoint could take for the same. As in
/// Go's JSON decoder, the long s counts as `s` and the kelvin sign as `k`.
fn folded(text: &str) -> String {
    text.trim_matches(|it: char| it.is_whitespace() || it.is_control())
        .to_uppercase()
        .to_lowercase()
}

fn read(body: &[u8], wanted: Wanted<'_>) -> Result<Found, UnclearBody> {
    match body.trim_ascii_start().first() {
        None if body.is_empty() => return Ok(Found::default()),
        Some(b'[') => return Err(UnclearBody::Batch),
        _ => {}
    }

    let mut json = serde_json::Deserializer::from_slice(body);
    let found = json
        .deserialize_map(wanted)
        .and_then(|found| json.end().map(|()| found));
    found.unwrap_or(Err(UnclearBody::NotJson))
}

/// The JSON members to look for: one with a string value, and one whose value is an object with
/// such a member.
#[derive(Clone, Copy)]
struct Wanted<'a> {
    text: &'a str,
    within: Option<(&'a str, &'a str)>,
}

#[derive(Default)]
struct Found {
    text: Option<String>,
    within: Option<Result<Option<String>, UnclearBody>>,
}

impl<'de> Visitor<'de> for Wanted<'_> {
    type Value = Result<Found, UnclearBody>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let (mut found, mut fault, mut seen) = (Found::default(), None, HashSet::new());
        while let Some(name) = members.next_key::<String>()? {
            let mut wanted = [self.text]
                .into_iter()
                .chain(self.within.map(|(object, _)| object));
            if seen.len() == NAMES_MAX {
                fault = fault.or(Some(UnclearBody::TooManyNames));
            } else if !seen.insert(folded(&name)) {
                fault = Some(UnclearBody::NameTwice);
            } else if wanted.any(|wanted| is_same_name(&name, wanted) && name != wanted) {
                fault = fault.or(Some(UnclearBody::OtherCase));
            }

            match self.within {
                _ if name == self.text => {
                    found.text = members.next_value_seed(Text)?;
                    fault = fault.or(found.text.is_none().then_some(UnclearBody::NoText));
                }
                Some((object, text)) if name == object => {
                    let inner = members.next_value_seed(Inner(Wanted { text, within: None }))?;
                    found.within = Some(inner.map(|inner| inner.text));
                }
                _ => _ = members.next_value::<IgnoredAny>()?,
            }
        }

        Ok(fault.map_or(Ok(found), Err))
    }
}

/// A serde visitor that accepts any JSON value, and keeps it only if it is a string.
struct Text;

/// A serde visitor that accepts any JSON value, and searches it for the wanted members if it is an
/// object.
struct Inner<'a>(Wanted<'a>);

/// Implements the methods of a serde visitor for null, booleans, numbers and arrays. Each skips the
/// value and returns `$other`.
macro_rules! passes_over {
    ($other:expr) => {
        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("any value")
        }
        fn visit_unit<E>(self) -> Result<Self::Value, E> {
            Ok($other)
        }
        fn visit_bool<E>(self, _: bool) -> Result<Self::Value, E> {
            Ok($other)
        }
        fn visit_i64<E>(self, _: i64) -> Result<Self::Value, E> {
            Ok($other)
        }
        fn visit_u64<E>(self, _: u64) -> Result<Self::Value, E> {
            Ok($other)
        }
        fn visit_f64<E>(self, _: f64) -> Result<Self::Value, E> {
            Ok($other)
        }
        fn visit_seq<A: serde::de::SeqAccess<'de>>(
            self,
            items: A,
        ) -> Result<Self::Value, A::Error> {
            IgnoredAny.visit_seq(items).map(|_| $other)
        }
    };
}

impl<'de> Visitor<'de> for Text {
    type Value = Option<String>;
    passes_over!(None);

    fn visit_str<E>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Some(text.into()))
    }

    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<Self::Value, A::Error> {
        IgnoredAny.visit_map(members).map(|_| None)
    }
}

impl<'de> Visitor<'de> for Inner<'_> {
    type Value = Result<Found, UnclearBody>;
    passes_over!(Ok(Found::default()));

    fn visit_str<E>(self, _: &str) -> Result<Self::Value, E> {
        Ok(Ok(Found::default()))
    }

    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<Self::Value, A::Error> {
        self.0.visit_map(members)
    }
}

impl<'de> serde::de::DeserializeSeed<'de> for Text {
    type Value = Option<String>;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<Self::Value, D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> serde::de::DeserializeSeed<'de> for Inner<'_> {
    type Value = Result<Found, UnclearBody>;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<Self::Value, D::Error> {
        json.deserialize_any(self)
    }
}

#[cfg(test)]
mod tests {
    use super::{UnclearBody::*, *};

    #[test]
    fn a_field_is_read_only_from_a_body_that_every_server_reads_alike() {
        for (body, expected) in [
            (
                r#"{"messages":[{"model":"x"}], "mod\u0065l":"large"}"#,
                Ok(Some("large")),
            ),
            (r#"{"a":{"b":1,"b":2}}"#, Ok(None)),
            ("", Ok(None)),
            (r#"{"model":"small","model":"large"}"#, Err(NameTwice)),
            (r#"{"model":"small","Model":"large"}"#, Err(NameTwice)),
            (r#"{"MODEL":"large"}"#, Err(OtherCase)),
            (r#"{"model":["large"]}"#, Err(NoText)),
            (r#"{"model":null}"#, Err(NoText)),
            (r#" [{"model":"large"}]"#, Err(Batch)),
            (r#"{"model":"small"}{"model":"large"}"#, Err(NotJson)),
            ("model=large", Err(NotJson)),
        ] {
            assert_eq!(
                field(body.as_bytes(), "model"),
                expected.map(|it| it.map(String::from)),
                "{body}"
            );
        }
    }

    #[test]
    fn a_call_of_a_tool_names_it_once() {
        for (body, expected) in [
            (
                r#"{"params":{"arguments":{"name":"b"},"name":"a"},"method":"tools/call"}"#,
                Ok(Some("a")),
            ),
            (
                r#"{"method":"prompts/get","params":{"name":"a"}}"#,
                Ok(None),
            ),
            (r#"{"id":1,"result":{}}"#, Ok(None)),
            (
                r#"{"method":"tools/call","params":{"name":"a","Name":"b"}}"#,
                Err(NameTwice),
            ),
            (
                r#"{"method":"tools/call","params":{"name":"a"},"param\u017f":{"name":"b"}}"#,
                Err(NameTwice),
            ),
            (r#"{"method":"tools/call","params":["b"]}"#, Err(NoTool)),
            (
                r#"{"method":"Tools/Call","params":{"name":"b"}}"#,
                Err(OtherCase),
            ),
        ] {
            assert_eq!(
                mcp_message(body.as_bytes()).map(|it| it.tool),
                expected.map(|it| it.map(String::from)),
                "{body}"
            );
        }
    }
}
