//! Lets a converted route pass on the caller's value of a header that another route fills from an
//! identity. shoal would remove it, and the original does not.

use crate::convert::toml_text::Table;
use config::{IdentityHeaders, source::WithoutExternalValues};
use config_reader::load_text;
use serde_json::{Value, json};
use std::path::Path;

/// Sets each such header from the caller's own in `routes`, which are those of the file `text`.
pub(super) fn write(routes: &mut [Table], text: &str) {
    let loaded = load_text(Path::new("shoal.toml"), text, &WithoutExternalValues(None));
    let Some(gateway) = loaded.gateway else {
        return;
    };

    let filled = IdentityHeaders::new(gateway.routes.iter(), &gateway.services);
    for table in routes {
        let id = table.get("id").and_then(Value::as_str);
        let Some(route) = id.and_then(|id| gateway.routes.get(id)) else {
            continue;
        };

        for name in filled.behind(route) {
            let is_decided = route.request.keep.is_some()
                || route.request.headers.removes_original(name.as_str())
                || route.identity_headers().any(|own| own == name)
                || route.providers.iter().any(|it| it.header == *name);
            if is_decided {
                continue;
            }

            if !table.has("request.set") {
                table.keys.push(("request.set", json!({})));
            }
            for (key, edits) in &mut table.keys {
                if *key == "request.set" {
                    edits[name.as_str()] = format!("{{header.{name}}}").into();
                }
            }
        }
    }
}
