//! Parses values of headers and query parameters with placeholders such as `{id}`.
//!
//! Only known names are replaced, because braces are ordinary text in values such as JSON.

use super::{lookalikes::MARKS, path::is_capture_name};
use crate::{
    PathPattern, RequestVariable, SentValue, ValueTemplate, ValueTemplatePart, is_attribute_name,
};

/// Parses a value with placeholders into a template. `None` if it has no placeholder.
pub fn parse_value_template(
    text: &str,
    path: &PathPattern,
    knows_lookups: bool,
) -> Option<ValueTemplate> {
    let mut parts = Vec::new();

    // End of the text that is already in `parts`.
    let mut done = 0;
    for (open, _) in text.match_indices('{') {
        let inner = &text[open + 1..];
        let Some(name) = inner.find('}').map(|end| &inner[..end]) else {
            continue;
        };
        let Some(known) = value_placeholder(name, path, knows_lookups) else {
            continue;
        };

        if done < open {
            parts.push(ValueTemplatePart::Literal(text[done..open].into()));
        }

        parts.push(known);
        done = open + name.len() + 2;
    }

    if parts.is_empty() {
        return None;
    }
    if done < text.len() {
        parts.push(ValueTemplatePart::Literal(text[done..].into()));
    }

    Some(ValueTemplate(parts))
}

/// Like [`placeholder`], in a value. One for a lookup is text unless `knows_lookups`.
pub fn value_placeholder(
    name: &str,
    path: &PathPattern,
    knows_lookups: bool,
) -> Option<ValueTemplatePart> {
    if MARKS.contains(&name) {
        return Some(ValueTemplatePart::Literal(name.into()));
    }

    placeholder(name, path)
        .filter(|part| knows_lookups || !matches!(part, ValueTemplatePart::Lookup(_)))
}

/// What a name in braces stands for. A capture of the route's path takes precedence over a request
/// variable of the same name.
pub fn placeholder(name: &str, path: &PathPattern) -> Option<ValueTemplatePart> {
    if let Some(part) = ValueTemplatePart::from_prefixed_name(name) {
        Some(part)
    } else if is_capture_name(name) && path.capture_names().any(|known| known == name) {
        Some(ValueTemplatePart::Capture(name.into()))
    } else {
        RequestVariable::from_name(name).map(ValueTemplatePart::Variable)
    }
}

/// Whether a name in braces is a placeholder on any route, such as `host` or `claim.sub`.
pub fn is_request_value(name: &str) -> bool {
    ValueTemplatePart::from_prefixed_name(name).is_some()
        || RequestVariable::from_name(name).is_some()
}

impl ValueTemplatePart {
    /// Parses a placeholder name with a prefix, such as `header.accept` or `claim.sub`. `None` if
    /// it is not a valid one.
    pub fn from_prefixed_name(name: &str) -> Option<Self> {
        let (prefix, name) = name
            .split_once('.')
            .filter(|(_, name)| is_claim_name(name.trim_start_matches(crate::ANY_CASE)))?;

        match prefix {
            "claim" => Some(Self::Claim(name.into())),
            "client" if is_attribute_name(name) => Some(Self::Attribute(name.into())),
            "cert" => name.parse().ok().map(Self::Certificate),
            "header"
                if name
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte)) =>
            {
                Some(Self::Sent(SentValue::Header(
                    name.to_ascii_lowercase().into(),
                )))
            }
            "cookie" if !name.contains(['=', ';', ',']) => {
                Some(Self::Sent(SentValue::Cookie(name.into())))
            }
            "lookup" => crate::LookupField::parse(name).map(Self::Lookup),
            "query" => Some(Self::Sent(SentValue::Query(name.into()))),
            _ => None,
        }
    }
}

/// Whether a string is a valid claim name. Such names are often URLs, such as
/// `https://example.com/tenant`. A dot also leads to a member of an object.
pub fn is_claim_name(name: &str) -> bool {
    (1..=256).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !b"\"{}".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asserts that `text` is parsed into the template parts in `expected`, which is empty if
    /// `text` has no placeholder.
    #[track_caller]
    fn check(text: &str, expected: &str) {
        let path = crate::pattern::parse_path("/users/{id}/{rest=**}").expect("a path");
        assert_eq!(
            parse_value_template(text, &path, true)
                .map(|template| format!("{:?}", template.0))
                .unwrap_or_default(),
            expected,
            "{text}"
        );
    }

    #[test]
    fn known_names_are_placeholders() {
        check("{id}", r#"[Capture("id")]"#);
        check(
            "a {id}/{rest} b",
            r#"[Literal("a "), Capture("id"), Literal("/"), Capture("rest"), Literal(" b")]"#,
        );
        check("{client_ip}{host}", "[Variable(ClientIp), Variable(Host)]");
        check(
            "{claim.https://a.example/id}",
            r#"[Claim("https://a.example/id")]"#,
        );
        check(
            "{header.X-Tenant}{cookie.Sid}{query.a[]}",
            r#"[Sent(Header("x-tenant")), Sent(Cookie("Sid")), Sent(Query("a[]"))]"#,
        );
        check(
            "{client.email}{cert.cn}",
            r#"[Attribute("email"), Certificate(CommonName)]"#,
        );
        check("{{id}}", r#"[Literal("{"), Capture("id"), Literal("}")]"#);
    }

    #[test]
    fn a_mark_in_braces_is_that_character() {
        check("{{}id}", r#"[Literal("{"), Literal("id}")]"#);
        check("{$}{id}", r#"[Literal("$"), Capture("id")]"#);
    }

    #[test]
    fn other_braces_are_text() {
        check("plain", "");
        check("{header.} {header.x_y} {cert.name} {client.E-Mail}", "");
        check("{\"a\": {\"b\": 1}}", "");
        check("{} {1} {a b} {id", "");
        check("{user} {id}", r#"[Literal("{user} "), Capture("id")]"#);
    }
}
