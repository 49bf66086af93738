//! Converts between the JSON form of one route, service or limit, which has the keys of the
//! configuration file, and a configuration document that defines only that resource.

use crate::Documents;
use api::documents::ServedConfigPart;
use config::{DocumentContent, SourceLocation, strip_bom};
use serde_json::{Map, Value, json};
use std::sync::Arc;
use strum::IntoStaticStr;

#[derive(Clone, Copy, PartialEq, Eq, Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum PartKind {
    Route,
    Service,
    Limit,
}

impl PartKind {
    /// Returns the name of the TOML table for this kind of resource in a configuration file, such
    /// as `route`.
    pub fn word(self) -> &'static str {
        self.into()
    }

    /// Returns the name of the configuration document that a PUT of a route, service or limit
    /// creates: `KIND/NAME`.
    pub fn document(self, name: &str) -> String {
        format!("{}/{name}", self.word())
    }

    /// Reads the route, service or limit that is defined at `place` from its configuration
    /// document, as JSON.
    pub fn spec(
        self,
        name: &str,
        place: &SourceLocation,
        content: &DocumentContent,
    ) -> Option<Value> {
        #[derive(serde::Deserialize)]
        struct Routes {
            route: Vec<toml::Spanned<toml::Table>>,
        }

        let bytes = content.files.get(place.file_in_document()?)?;
        let text = strip_bom(std::str::from_utf8(bytes).ok()?);
        if self != Self::Route {
            let file: toml::Table = toml::from_str(text).ok()?;
            return Some(json!(file.get(self.word())?.get(name)?));
        }

        // A route need not have its id in the file, so it is found by its place: it is the last
        // one that begins at or before that offset.
        let offset = byte_offset(text, place);
        let routes = toml::from_str::<Routes>(text).ok()?.route;
        let route = routes
            .into_iter()
            .rfind(|route| route.span().start <= offset)?;
        Some(json!(route.into_inner()))
    }

    /// Builds a configuration document with only this route, service or limit. `Err` says why
    /// `spec` is not valid as TOML; its keys are checked with the other documents.
    pub fn content(
        self,
        name: &str,
        mut spec: Map<String, Value>,
    ) -> Result<DocumentContent, String> {
        for value in spec.values_mut() {
            remove_nulls(value);
        }
        spec.retain(|_, value| !value.is_null());

        let file = match self {
            Self::Route if spec.get("id").is_some_and(|id| id != name) => {
                return Err(format!(
                    "`id` does not match the name `{name}` in the URL path; omit `id`"
                ));
            }
            Self::Route => {
                spec.insert("id".into(), name.into());
                json!({ "route": [spec] })
            }
            Self::Service | Self::Limit => json!({ self.word(): { name: spec } }),
        };

        let text = toml::to_string(&file).map_err(|error| {
            format!(
                "`spec` contains a value that cannot be represented in a configuration file: \
                 {error}"
            )
        })?;
        let main: Arc<str> = format!("{}.toml", self.word()).into();
        Ok(DocumentContent {
            files: [(main.clone(), text.into_bytes().into())].into(),
            main,
        })
    }
}

fn byte_offset(text: &str, place: &SourceLocation) -> usize {
    let lines_before = place.line.saturating_sub(1) as usize;
    let line_start: usize = text
        .split_inclusive('\n')
        .take(lines_before)
        .map(str::len)
        .sum();

    let chars_before = place.column.saturating_sub(1) as usize;
    let in_line: usize = text[line_start..]
        .chars()
        .take(chars_before)
        .map(char::len_utf8)
        .sum();

    line_start + in_line
}

/// Removes `null` members from objects at any depth. Clients that are generated from a schema send
/// `null` for what is not set.
fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members.retain(|_, value| !value.is_null());
            for member in members.values_mut() {
                remove_nulls(member);
            }
        }
        Value::Array(items) => {
            for item in items {
                remove_nulls(item);
            }
        }
        _ => {}
    }
}

impl Documents {
    /// Describes a served route, service or limit for the admin API.
    pub fn part(&self, kind: PartKind, name: &str) -> Option<ServedConfigPart> {
        let gateway = self.gateway();
        let (described, place) = match kind {
            PartKind::Route => {
                let route = gateway.routes.get(name)?;
                (route.describe(), &route.place)
            }
            PartKind::Service => {
                let mut services = gateway.services.iter();
                let service = services.find(|service| service.name.as_str() == name)?;
                (json!(service), &service.place)
            }
            PartKind::Limit => {
                let mut limits = gateway.limits.iter();
                let limit = limits.find(|limit| limit.name.as_str() == name)?;
                (json!(limit), &limit.place)
            }
        };

        let Value::Object(description) = described else {
            return None;
        };

        Some(ServedConfigPart {
            document: place.document().map(String::from),
            spec: self.served_spec(kind, name, place),
            description,
        })
    }

    fn served_spec(&self, kind: PartKind, name: &str, place: &SourceLocation) -> Option<Value> {
        let served = self.serving.state().served.clone()?;
        let content_id = served.contents.get(place.document()?)?;
        let content = self.library.content(*content_id)?;
        kind.spec(name, place, &content)
    }
}
