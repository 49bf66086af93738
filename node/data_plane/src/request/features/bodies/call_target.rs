//! Applies a route's body edits to the path and query of a request that becomes a gRPC call.
//!
//! Transcoding fills message fields from the path and the query as well as from the body. A caller
//! could otherwise use them to send a field that the route removes or sets.

use super::incoming::IncomingRequest;
use bodies::json_edit::{self, EditRules};
use config::{BodyStep, JsonEdits, JsonPath, JsonSetValue, JsonStep};
use http::uri::PathAndQuery;
use protocol::request_target::unescape;
use serde_json::Value;
use transcoding::{CallRefusal, Transcoder};

impl IncomingRequest<'_> {
    /// Returns the request target after the route's body edits, or `None` if it stays as it is.
    pub(super) fn call_target(
        &self,
        transcoder: Option<&Transcoder>,
    ) -> Result<Option<PathAndQuery>, CallRefusal> {
        let target = self.without_hidden_parameters();
        if let Some(transcoder) = transcoder
            && let Some(changed) = self.with_set_fields(transcoder, target.as_ref())?
        {
            return Ok(Some(changed));
        }

        Ok(target)
    }

    /// The request target without the query parameters that gRPC transcoding would map to a field
    /// that the route removes or sets. `None` if there are no such parameters.
    fn without_hidden_parameters(&self) -> Option<PathAndQuery> {
        if !self.is_protobuf {
            return None;
        }

        let query = self.target.query()?;
        let kept_pairs: Vec<_> = query
            .split('&')
            .filter(|pair| !self.is_hidden(pair))
            .collect();
        let kept = kept_pairs.join("&");
        if kept == query {
            return None;
        }

        let target = format!("{}?{kept}", self.target.path());
        Some(PathAndQuery::try_from(target).expect("parts of a target are one"))
    }

    /// Whether a `name=value` pair of the query names a field that the route removes or sets. The
    /// parameters that the route itself sets are never hidden.
    fn is_hidden(&self, pair: &str) -> bool {
        let escaped_name = pair.split('=').next().unwrap_or_default();
        let name = String::from_utf8_lossy(&unescape(escaped_name)).into_owned();

        let request = &self.live.route.request;
        let fixed = request.query_set.iter().map(|(name, _)| name);
        let computed = request.query_templates.iter().map(|(name, _)| name);
        if fixed.chain(computed).any(|set| **set == name) {
            return false;
        }

        let field: Vec<_> = name
            .split(['.', '[', ']'])
            .filter(|part| !part.is_empty())
            .map(|part| JsonStep::Name(part.into()))
            .collect();
        self.json_edits()
            .any(|edits| self.hides_field(edits, &field))
    }

    fn hides_field(&self, edits: &JsonEdits, field: &[JsonStep]) -> bool {
        let rules = EditRules {
            is_protobuf: true,
            is_error: false,
            size_max: usize::MAX,
        };
        let Some((_, within_body)) = field.split_first() else {
            return false;
        };
        if json_edit::hides(edits, field, false, rules) {
            return true;
        }

        // The body may be one field of the message, and a parameter then has that field's name in
        // front.
        !within_body.is_empty()
            && json_edit::hides(edits, within_body, self.method_has_body(), rules)
    }

    /// Returns the request target for a transcoded gRPC call, in which path parameters are replaced
    /// by the values that the route's body edits `set` for the same message fields. `None` if there
    /// are no such values.
    fn with_set_fields(
        &self,
        transcoder: &Transcoder,
        target: Option<&PathAndQuery>,
    ) -> Result<Option<PathAndQuery>, CallRefusal> {
        if self.set_edits().next().is_none() {
            return Ok(None);
        }

        transcoder.with_fields(self.method, target.unwrap_or(self.target), |field| {
            // Of several edits for one field, the last decides.
            let (path, value) = self.set_edits().rfind(|(path, _)| leads_to(path, field))?;
            Some(self.text_within(value, &field[path.0.len()..]))
        })
    }

    /// Returns the text of the member of `value` to which `names` lead. `None` if it is missing, or
    /// is not a string, a number or a boolean.
    fn text_within(&self, value: &JsonSetValue, names: &[&str]) -> Option<String> {
        let json = self.values(false).json(value)?;
        let mut value: Value = serde_json::from_str(&json).ok()?;
        for name in names {
            let members = value.as_object()?;
            let (_, member) = members.iter().find(|(key, _)| is_same_field(key, name))?;
            value = member.clone();
        }

        match value {
            Value::String(text) => Some(text),
            Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
            Value::Null | Value::Array(_) | Value::Object(_) => None,
        }
    }

    fn json_edits(&self) -> impl DoubleEndedIterator<Item = &JsonEdits> {
        self.live
            .route
            .request
            .body
            .iter()
            .filter_map(|step| match step {
                BodyStep::Json(edits) => Some(&**edits),
                BodyStep::Xml(_) | BodyStep::Template(_) => None,
            })
    }

    fn set_edits(&self) -> impl DoubleEndedIterator<Item = &(JsonPath, JsonSetValue)> {
        self.json_edits().flat_map(|edits| &edits.set)
    }
}

/// Whether `path` names the message field, or an object that contains it.
fn leads_to(path: &JsonPath, field: &[&str]) -> bool {
    let JsonPath(steps) = path;
    if steps.len() > field.len() {
        return false;
    }

    steps.iter().zip(field).all(|(step, name)| match step {
        JsonStep::Name(step_name) => is_same_field(step_name, name),
        JsonStep::AnyName => true,
        _ => false,
    })
}

/// Compares names of protobuf fields, which may be spelled `user_id` or `userId`.
fn is_same_field(left: &str, right: &str) -> bool {
    left.replace('_', "")
        .eq_ignore_ascii_case(&right.replace('_', ""))
}
