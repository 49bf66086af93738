//! Extracts one field from a JSON body, without deserialising the other fields.

use crate::json_scanner::JsonScanner;

/// Returns the string or number at a dotted path, such as `a.b`, in a JSON body. `None` for any
/// other value, and for a body that is not JSON.
pub fn text(body: &[u8], path: &str) -> Option<String> {
    let mut scanner = JsonScanner::new(str::from_utf8(body).ok()?);
    for name in path.split('.') {
        let mut object = (scanner.peek() == b'{').then(|| scanner.open())?.ok()?;
        while scanner
            .next(&mut object)
            .ok()?
            .and_then(|member| scanner.name(&member).ok())?
            != name
        {
            scanner.skip().ok()?;
        }
    }

    let first = scanner.peek();
    let place = scanner.skip().ok()?;

    match first {
        b'"' => serde_json::from_str(&scanner.text[place]).ok(),
        b'-' | b'0'..=b'9' => Some(scanner.text[place].into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_text_or_a_number_at_the_path_is_found() {
        let body = "\u{feff} {\"a\": {\"id\": 1}, \"i\\u0064\" : \"é\\n\", \"b\": {\"c\": \
                    12345678901234567890123, \"d\": null}, \"e\": [1]}";
        let found =
            ["id", "b.c", "b.d", "b", "e.0", "c", "a.id.x"].map(|path| text(body.as_bytes(), path));
        assert_eq!(
            found,
            [
                Some("é\n".into()),
                Some("12345678901234567890123".into()),
                None,
                None,
                None,
                None,
                None
            ]
        );
        assert_eq!(
            [&b"id=1"[..], b"{\"id\":", b"\xff", b""].map(|body| text(body, "id")),
            [None, None, None, None]
        );
    }
}
