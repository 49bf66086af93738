//! Keeps the digits of integers beyond 64 bits. `serde_json` rounds them, which would give two
//! callers the same identifier.

use serde_json::{Map, Value};

/// Claims that have to stay numbers. Some issuers write a huge `exp` for a token that never
/// expires.
const DATES: [&str; 3] = ["exp", "nbf", "iat"];

/// Replaces each rounded integer in `members`, which were parsed from `json`, by its digits as a
/// string.
pub fn keep_digits(mut members: Map<String, Value>, json: &[u8]) -> Map<String, Value> {
    if members.values().any(has_float)
        && let Ok(exact) = serde_json::from_slice::<Map<String, Value>>(&quote_long_integers(json))
    {
        members.extend(
            exact
                .into_iter()
                .filter(|(name, _)| !DATES.contains(&name.as_str())),
        );
    }

    members
}

fn has_float(value: &Value) -> bool {
    match value {
        Value::Array(entries) => entries.iter().any(has_float),
        Value::Object(members) => members.values().any(has_float),
        other => other.is_f64(),
    }
}

fn quote_long_integers(json: &[u8]) -> Vec<u8> {
    let is_of_number = |byte: &u8| byte.is_ascii_digit() || b"+-.eE".contains(byte);
    let mut quoted = Vec::with_capacity(json.len());
    let (mut is_in_string, mut is_escaped) = (false, false);

    // A piece is a whole number, or any other single byte.
    for piece in json.chunk_by(|one, next| is_of_number(one) && is_of_number(next)) {
        if !is_in_string && str::from_utf8(piece).is_ok_and(is_long_integer) {
            quoted.extend([b"\"", piece, b"\""].concat());
        } else {
            quoted.extend(piece);
        }

        if piece == b"\"" && !is_escaped {
            is_in_string = !is_in_string;
        }
        is_escaped = piece == b"\\" && !is_escaped;
    }

    quoted
}

fn is_long_integer(text: &str) -> bool {
    let is_integer = text
        .trim_start_matches('-')
        .bytes()
        .all(|byte| byte.is_ascii_digit());
    is_integer && text.parse::<u64>().is_err() && text.parse::<i64>().is_err()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

    fn read(json: &str) -> Value {
        keep_digits(
            serde_json::from_str(json).expect("an object"),
            json.as_bytes(),
        )
        .into()
    }

    #[test]
    fn only_integers_beyond_64_bits_become_strings() {
        let ends = read(
            r#"{"a":[18446744073709551615,18446744073709551616,-9223372036854775808,-9223372036854775809]}"#,
        );
        assert_eq!(
            ends["a"],
            json!([
                u64::MAX,
                "18446744073709551616",
                i64::MIN,
                "-9223372036854775809"
            ])
        );

        let others = read(
            r#"{"a":[1e30,0.500000000000000000000000,true,false],"exp":100000000000000000000}"#,
        );
        assert_eq!(
            others,
            json!({ "a": [1e30, 0.5, true, false], "exp": 1e20 })
        );
    }

    proptest! {
        #[test]
        fn an_integer_keeps_its_digits_beside_any_string(
            text in r#"(["\\ é\ne-]|[0-9]{21}){0,8}"#,
            id in "-?[1-9][0-9]{20,60}",
        ) {
            let written = json!(text);
            let members = read(&format!(r#"{{"a":{written},"b":{{{written}: {id} }}}}"#));
            prop_assert_eq!(members, json!({ "a": text, "b": { &text: id } }));
        }
    }
}
