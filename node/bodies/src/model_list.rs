//! Makes a list of models, in the form of OpenAI's `/v1/models`, show what one caller may use.

use crate::json_parts::{member, parts, replaced};
use serde_json::json;

pub const EMPTY: &str = r#"{"object":"list","data":[]}"#;

/// Describes a model of which only the name is known.
pub fn entry(id: &str) -> String {
    json!({ "id": id, "object": "model", "created": 0, "owned_by": "shoal" }).to_string()
}

/// Removes the models that `is_shown` refuses, and adds those of `own` that the list lacks. `None`
/// if it has another form.
pub fn filtered<'n>(
    json: &str,
    own: impl Iterator<Item = &'n str>,
    is_shown: impl Fn(&str) -> bool,
) -> Option<String> {
    let members = parts(json, '{')?;
    let list = member(&members, "data")?;
    let id = |model: &str| serde_json::from_str::<String>(member(&parts(model, '{')?, "id")?).ok();
    let items = parts(list, '[')?;
    let mut models: Vec<_> = items
        .iter()
        .filter_map(|model| Some((id(model)?, model.to_string())))
        .collect();
    if models.is_empty() && !items.is_empty() {
        return None;
    }

    // A list in pages may have the others elsewhere, and one without `object` may not be of models.
    if member(&members, "has_more").is_none() && member(&members, "object") == Some(r#""list""#) {
        for id in own {
            if models.iter().all(|(listed, _)| listed != id) {
                models.push((id.into(), entry(id)));
            }
        }
    }

    let shown: Vec<_> = models
        .into_iter()
        .filter(|(id, _)| is_shown(id))
        .map(|(_, model)| model)
        .collect();

    Some(replaced(json, list, &format!("[{}]", shown.join(","))))
}
