//! Splits JSON into the texts of its parts, so that some can be changed while the others keep their
//! bytes.

use serde::de::IgnoredAny;

/// The most parts of one list or object.
const PARTS_MAX: usize = 200_000;

/// Splits a list into the texts of its items, or an object into those of its names and values.
/// `None` unless it begins with `opening`.
pub(super) fn parts(json: &str, opening: char) -> Option<Vec<&str>> {
    let mut rest = json.trim_start().strip_prefix(opening)?;
    let mut parts = Vec::new();
    while parts.len() <= PARTS_MAX {
        rest = rest.trim_start_matches([',', ':', ' ', '\t', '\r', '\n']);
        if rest.starts_with([']', '}']) {
            return Some(parts);
        }

        let mut values = serde_json::Deserializer::from_str(rest).into_iter::<IgnoredAny>();
        values.next()?.ok()?;
        let (part, after) = rest.split_at(values.byte_offset());
        parts.push(part);
        rest = after;
    }

    None
}

/// Returns the JSON text of the member `name` of an object. `parts` has the texts of the object's
/// names and values, alternating. Of two with the same name, the last counts.
pub(super) fn member<'j>(parts: &[&'j str], name: &str) -> Option<&'j str> {
    let (pairs, _) = parts.as_chunks();
    pairs
        .iter()
        .rfind(|[own, _]| serde_json::from_str::<String>(own).is_ok_and(|own| own == name))
        .map(|[_, value]| *value)
}

/// Returns the JSON texts that an object has for a protobuf field, under either name of each field
/// on the way to it.
pub fn protobuf_field<'j>(json: &'j str, names: &[[&str; 2]]) -> Vec<&'j str> {
    let mut values = vec![json];
    for spellings in names {
        let mut inner = Vec::new();
        for members in values.iter().filter_map(|value| parts(value, '{')) {
            for [name, value] in members.as_chunks().0 {
                if serde_json::from_str::<String>(name).is_ok_and(|own| spellings.contains(&&*own))
                {
                    inner.push(*value);
                }
            }
        }
        values = inner;
    }

    values
}

/// Returns `json` with another text in the place of `part`, which is a slice of it.
pub(super) fn replaced(json: &str, part: &str, text: &str) -> String {
    let start = part.as_ptr().addr() - json.as_ptr().addr();
    [&json[..start], text, &json[start + part.len()..]].concat()
}
