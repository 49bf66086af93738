//! Explains how a route validates and transforms bodies, for `shoal explain`.

use config::{BodyStep, LimitMode, Route};
use data_plane::request::BodyProspect;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

pub use bodies::fault::Violation;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ExplainedBody {
    /// The OpenAPI and schema files against which the request is validated.
    pub checks: Vec<String>,
    /// The transformations of the request body, in their order. `response` has those of the
    /// response body.
    pub request: Vec<String>,
    pub response: Vec<String>,
    /// The violations for which validation would refuse the request.
    pub errors: Vec<Violation>,
    /// What a check in shadow mode would log.
    pub shadow: Option<String>,
    /// The body that the endpoint would get, with secrets masked, and its type. Null if the
    /// explained request has no body.
    pub sends: Option<String>,
    pub content_type: Option<String>,
}

impl ExplainedBody {
    /// Describes how a route checks and changes bodies. `None` if there is nothing to say.
    pub(super) fn new(
        route: &Route,
        prospect: BodyProspect,
        errors: Vec<Violation>,
    ) -> Option<Self> {
        let in_mode = |text: String, mode| {
            if mode == LimitMode::Shadow {
                format!("{text} (shadow)")
            } else {
                text
            }
        };

        let operation = route.operation.as_ref().map(|operation| {
            let used = &operation.document.used;
            in_mode(
                format!(
                    "{} {} of {}",
                    operation.described().method,
                    operation.path(),
                    used.document.file
                ),
                used.mode,
            )
        });

        let own = route
            .response_template()
            .map(|template| format!("template {}", template.file));
        let (sends, content_type) = prospect.sent.unzip();
        let explained = Self {
            checks: operation
                .into_iter()
                .chain(
                    route
                        .validate
                        .iter()
                        .map(|it| in_mode(it.file.to_string(), it.mode)),
                )
                .collect(),
            request: route.request.body.iter().flat_map(changes).collect(),
            response: route
                .response
                .body
                .iter()
                .flat_map(changes)
                .chain(own)
                .collect(),
            errors,
            shadow: prospect.shadow,
            sends: sends.map(|body| String::from_utf8_lossy(&body).into_owned()),
            content_type: content_type
                .flatten()
                .map(|value| super::header_text(&value)),
        };

        (explained != Self::default()).then_some(explained)
    }

    /// Returns the rows about body validation and transformation for the table of `shoal explain`,
    /// each as a label and a text.
    pub(super) fn rows(&self) -> impl Iterator<Item = (&'static str, String)> {
        let joined = [
            ("checks", &self.checks),
            ("request", &self.request),
            ("response", &self.response),
        ];
        let joined = joined
            .into_iter()
            .filter(|(_, parts)| !parts.is_empty())
            .map(|(label, parts)| (label, parts.join("; ")));

        let errors = self
            .errors
            .iter()
            .map(|error| ("  invalid", error.to_string()));

        joined
            .chain(errors)
            .chain(self.shadow.iter().map(|text| ("  shadow", text.clone())))
    }

    /// Prints the body that the endpoint would get. It comes last and on its own, so that it can be
    /// copied.
    pub(super) fn write_sent(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(body) = &self.sends else {
            return Ok(());
        };
        let shown = body.replace(
            |c: char| c.is_control() && !c.is_ascii_whitespace(),
            "\u{fffd}",
        );

        writeln!(
            f,
            "\nbody sent to the endpoint ({} bytes, {}):\n{}",
            body.len(),
            self.content_type.as_deref().unwrap_or("no content type"),
            shown.trim_end()
        )
    }
}

fn changes(step: &BodyStep) -> Vec<String> {
    let edits = match step {
        BodyStep::Xml(_) => return vec!["convert XML to JSON".into()],
        BodyStep::Json(edits) => edits,
        BodyStep::Template(template) => return vec![format!("template {}", template.file)],
    };

    let texts = |paths: &mut dyn Iterator<Item = &config::JsonPath>| {
        paths.map(ToString::to_string).collect::<Vec<_>>()
    };

    let all = [
        ("unwrap", texts(&mut edits.unwrap.iter())),
        (
            "keep",
            edits
                .keep
                .iter()
                .map(|paths| {
                    if paths.is_empty() {
                        "nothing".into()
                    } else {
                        texts(&mut paths.iter()).join(", ")
                    }
                })
                .collect(),
        ),
        ("remove", texts(&mut edits.remove.iter())),
        (
            "rename",
            edits
                .rename
                .iter()
                .map(|(from, to)| format!("{from} to {to}"))
                .collect(),
        ),
        ("set", texts(&mut edits.set.iter().map(|(path, _)| path))),
        ("wrap", texts(&mut edits.wrap.iter())),
    ];

    all.into_iter()
        .filter(|(_, parts)| !parts.is_empty())
        .map(|(verb, parts)| format!("{verb} {}", parts.join(", ")))
        .collect()
}
