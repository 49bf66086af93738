//! Removes tools from an MCP server's response to `tools/list`. The remaining JSON is preserved
//! byte for byte, because the order of a schema's fields matters to a language model.

use super::json_parts::{member, parts};

/// Removes the tools that `is_shown` refuses from an MCP response, and makes its `cacheScope`
/// private. `None` if it cannot be parsed.
pub(crate) fn filtered(json: &str, is_shown: impl Fn(&str) -> bool) -> Option<String> {
    let Some(result) = member(&parts(json, '{')?, "result").and_then(|result| parts(result, '{'))
    else {
        return Some(json.into());
    };

    let mut replacements = Vec::new();
    if let Some(list) = member(&result, "tools") {
        let name =
            |tool: &str| serde_json::from_str::<String>(member(&parts(tool, '{')?, "name")?).ok();
        let mut tools = parts(list, '[')?;
        tools.retain(|tool| name(tool).is_some_and(|name| is_shown(&name)));
        replacements.push((list, format!("[{}]", tools.join(","))));
    }

    if let Some(scope) = member(&result, "cacheScope") {
        replacements.push((scope, "\"private\"".into()));
    }

    // The later part is replaced first, so that the earlier one keeps its position.
    if replacements
        .first()
        .zip(replacements.last())
        .is_some_and(|(first, last)| first.0.as_ptr() < last.0.as_ptr())
    {
        replacements.reverse();
    }

    let mut message = json.to_owned();
    for (part, replacement) in replacements {
        let start = part.as_ptr().addr() - json.as_ptr().addr();
        message.replace_range(start..start + part.len(), &replacement);
    }

    Some(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tools_that_stay_keep_their_bytes() {
        let open = r#"{"name":"open","z":123456789012345678901234567890,"a":"\ud83d"}"#;
        let listed = format!(
            r#"{{"result":{{"tools":[{{"name":"closed"}}, {open}],"cacheScope":"public"}},"id":1}}"#
        );
        let expected =
            format!(r#"{{"result":{{"tools":[{open}],"cacheScope":"private"}},"id":1}}"#);
        assert_eq!(filtered(&listed, |name| name == "open"), Some(expected));
    }
}
