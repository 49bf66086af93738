//! Collects the request data that a route's body edits use: the values of `set`, and the variables
//! of templates.

use crate::request::values::template_context::TemplateContext;
use bodies::{
    memory::MemoryBudget,
    template_values,
    work::{BodyRules, BodyWork},
};
use bytes::Bytes;
use config::{BodyStep, JsonSetValue, RequestVariable, ValueTemplate, ValueTemplatePart, percent};
use http::{HeaderMap, HeaderName, Method};
use minijinja::Value;
use serde_json::json;
use std::borrow::Cow;

/// The values of one request that body edits can refer to.
pub(super) struct RequestValues<'a> {
    pub(super) template: TemplateContext<'a>,
    pub(super) method: &'a Method,
    /// The headers of the request or response whose body is changed.
    pub(super) headers: &'a HeaderMap,
    /// The status of the response.
    pub(super) status: Option<u16>,
    /// Whether secrets are written in masked form, as `explain` shows them.
    pub(super) masks_secrets: bool,
}

impl RequestValues<'_> {
    /// Collects all that the edits of `body` need, so that another thread can run them.
    pub(super) fn work(
        &self,
        rules: BodyRules,
        body: Bytes,
        is_protobuf: bool,
        memory: &MemoryBudget,
    ) -> BodyWork {
        let mut set_values = Vec::new();
        let mut variables = Vec::new();
        for step in rules.steps() {
            match step {
                BodyStep::Xml(_) => {}
                BodyStep::Json(edits) => {
                    set_values.extend(edits.set.iter().map(|(_, value)| self.json(value)))
                }
                BodyStep::Template(template) => {
                    for name in template.variables() {
                        if let Some(value) = self.variable(name) {
                            variables.push((name.to_string(), value));
                        }
                    }
                }
            }
        }

        BodyWork {
            rules,
            body,
            set_values,
            variables,
            is_protobuf,
            message: None,
            path_fields: Vec::new(),
            memory: memory.clone(),
        }
    }

    /// Concatenates the caller-specific values that these body edits write. The result differs
    /// between callers that get different values.
    pub(super) fn personal(&self, steps: &[BodyStep]) -> String {
        steps
            .iter()
            .map(|step| json!(self.personal_values(step)).to_string())
            .collect()
    }

    fn personal_values(&self, step: &BodyStep) -> Vec<Option<String>> {
        match step {
            BodyStep::Xml(_) => Vec::new(),
            BodyStep::Json(edits) => edits
                .set
                .iter()
                .filter(|(_, value)| value.is_personal())
                .map(|(_, value)| self.json(value))
                .collect(),
            BodyStep::Template(template) => template
                .personal_variables()
                .map(|name| self.personal_variable(name))
                .collect(),
        }
    }

    fn personal_variable(&self, name: &str) -> Option<String> {
        match name {
            "claim" => Some(json!(self.template.identity?.claims.members()).to_string()),
            _ => Some(self.variable(name)?.to_string()),
        }
    }

    /// Renders as JSON a value that a body edit sets. Returns `None` if one of its placeholders has
    /// no value.
    pub(super) fn json(&self, value: &JsonSetValue) -> Option<String> {
        let json = match value {
            JsonSetValue::Fixed(json) => json.to_string(),
            JsonSetValue::External(secret) if self.masks_secrets => json!(secret).to_string(),
            JsonSetValue::External(secret) => json!(secret.reveal()).to_string(),
            JsonSetValue::Template(ValueTemplate(parts)) => self.template_json(parts)?,
            JsonSetValue::List(items) => {
                let items: Vec<_> = items.iter().filter_map(|item| self.json(item)).collect();
                format!("[{}]", items.join(","))
            }
            JsonSetValue::Object(members) => {
                let mut rendered = Vec::new();
                for (name, value) in members.iter() {
                    if let Some(value) = self.json(value) {
                        rendered.push(format!("{}:{value}", json!(name)));
                    }
                }
                format!("{{{}}}", rendered.join(","))
            }
        };

        Some(json)
    }

    /// Renders a template as a JSON string. A claim or a value of a lookup that stands alone keeps
    /// its own JSON type.
    fn template_json(&self, parts: &[ValueTemplatePart]) -> Option<String> {
        if let [ValueTemplatePart::Claim(name)] = parts {
            return Some(self.template.identity?.claims.get(name)?.to_string());
        }
        if let [ValueTemplatePart::Lookup(field)] = parts {
            return Some(self.template.checked.lookups()?.json(field)?.to_string());
        }

        let text: Option<String> = parts.iter().map(|part| self.text(part)).collect();
        Some(json!(text?).to_string())
    }

    fn text<'p>(&'p self, part: &'p ValueTemplatePart) -> Option<Cow<'p, str>> {
        let text = self.template.part(part)?;
        match part {
            ValueTemplatePart::Capture(_) => Some(decoded(&text).into()),
            _ => Some(text),
        }
    }

    /// Returns the value of a template variable. `None` leaves the variable undefined.
    pub(super) fn variable(&self, name: &str) -> Option<Value> {
        let TemplateContext {
            route,
            checked,
            identity,
            ..
        } = self.template;

        match name {
            "path" => {
                let captures = route.matcher.path.captures(&checked.path.text);
                Some(Value::from_pairs(
                    captures.map(|(name, value)| (name, decoded(value))),
                ))
            }
            "query" => template_values::from_form(&checked.query, encoding_rs::UTF_8),
            "headers" => {
                let headers = self
                    .headers
                    .keys()
                    .map(|name| (name.as_str(), self.joined_header(name)));
                Some(Value::from_pairs(headers))
            }
            "claim" => {
                let claims = match identity {
                    Some(identity) => json!(identity.claims.members()),
                    None => json!({}),
                };
                template_values::from_json(&claims.to_string()).ok()
            }
            "lookup" => Some(checked.lookups()?.for_templates()),
            "method" => Some(self.method.as_str().into()),
            "status" => self.status.map(Value::from),
            _ => {
                let variable: RequestVariable = name.parse().ok()?;
                self.text(&ValueTemplatePart::Variable(variable))
                    .map(|text| Value::from(&*text))
            }
        }
    }

    fn joined_header(&self, name: &HeaderName) -> String {
        let lines = self.headers.get_all(name).iter();
        let texts: Vec<_> = lines
            .map(|line| String::from_utf8_lossy(line.as_bytes()))
            .collect();
        texts.join(", ")
    }
}

fn decoded(capture: &str) -> String {
    String::from_utf8_lossy(&percent::decode(capture.as_bytes())).into_owned()
}
