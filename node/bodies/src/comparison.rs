//! Finds where two responses to the same mirrored request differ. Nothing that it returns contains
//! a value from either.

pub mod tally;

use crate::{
    content_head::ContentHead,
    json_edit::{self, EditRules},
    json_scanner::count_values,
};
use bytes::Bytes;
use config::{BodyFormat, JsonEdits, JsonPath, JsonStep};
use serde_json::Value;
use std::collections::BTreeSet;
use transcoding::code_name;

/// The largest body that is copied or compared for traffic mirroring, in bytes, also after
/// decompression.
pub const BODY_MAX: usize = 1 << 20;

/// The most JSON values in a response that is compared with its mirror's field by field. A body
/// with more is compared byte for byte.
const VALUES_MAX: usize = 100_000;

/// The most differences that are recorded between a response and its mirror's.
const DIFFERENCES_MAX: usize = 50;
/// The most segments that are kept of the JSON path at which a response and its mirror's differ.
const STEPS_MAX: usize = 12;

/// A response as it was captured for comparison with a mirror's.
#[derive(Clone)]
pub struct Answer {
    pub status: u16,
    /// The gRPC status, from the head or the trailers.
    pub call_status: Option<u32>,
    pub head: ContentHead,
    /// The response body. `None` if it is too large, or has not ended.
    pub body: Option<Bytes>,
}

/// A response of a service or its mirror, decompressed and parsed for comparison.
pub struct ReadAnswer {
    pub status: u16,
    call_status: Option<u32>,
    media_type: String,
    content: Content,
}

enum Content {
    Unknown,
    Bytes(Bytes),
    Json(Value),
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Difference {
    /// The JSON path of the field in which a response and its mirror's differ. Empty if the
    /// difference concerns the response as a whole.
    pub path: Vec<JsonStep>,
    pub kind: DifferenceKind,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DifferenceKind {
    /// The statuses differ. Holds that of the route's own service, then that of the mirror.
    Status(u16, u16),
    CallStatus(u32, u32),
    ContentType,
    Value,
    Type,
    Missing,
    Added,
    Length,
}

impl DifferenceKind {
    pub fn text(self) -> String {
        match self {
            Self::Status(present, other) => format!("status {present} -> {other}"),
            Self::CallStatus(present, other) => {
                format!(
                    "gRPC status {} -> {}",
                    code_name(present).to_uppercase(),
                    code_name(other).to_uppercase()
                )
            }
            Self::ContentType => "other content type".into(),
            Self::Value => "other value".into(),
            Self::Type => "other type".into(),
            Self::Missing => "missing".into(),
            Self::Added => "added".into(),
            Self::Length => "other length".into(),
        }
    }
}

impl Answer {
    /// Whether the response is small and uncompressed, so that a worker thread may parse it itself.
    pub fn is_quick(&self) -> bool {
        self.body
            .as_ref()
            .is_none_or(|body| body.len() <= 8 << 10 && !self.head.is_packed())
    }

    /// Prepares the response for comparison: decompresses its body, parses it if it is JSON, and
    /// removes the fields of `ignored`.
    pub fn read(&self, ignored: &[JsonPath]) -> ReadAnswer {
        let body = self
            .body
            .clone()
            .zip(self.head.coding)
            .and_then(|(body, coding)| coding.unpack(body, BODY_MAX).ok());
        let json = |body: &Bytes| {
            let text = str::from_utf8(body)
                .ok()
                .filter(|text| count_values(text).is_ok_and(|values| values <= VALUES_MAX))?;
            let edits = JsonEdits {
                remove: ignored.to_vec(),
                ..JsonEdits::default()
            };

            let size_max = BODY_MAX;
            let text = json_edit::apply(
                &edits,
                &[],
                text,
                EditRules {
                    is_protobuf: false,
                    is_error: false,
                    size_max,
                },
            )
            .ok()?;
            serde_json::from_str(config::strip_bom(&text)).ok()
        };

        let json = if self.head.format == Some(BodyFormat::Json) {
            body.as_ref().and_then(json)
        } else {
            None
        };

        let content = json
            .map(Content::Json)
            .or(body.map(Content::Bytes))
            .unwrap_or(Content::Unknown);

        ReadAnswer {
            status: self.status,
            call_status: self.call_status,
            media_type: self.head.media_type.clone(),
            content,
        }
    }
}

impl ReadAnswer {
    /// Returns the differences between two responses, or `None` if they cannot be compared. Names
    /// for which `is_shown` is false become `*`.
    pub fn differences(
        &self,
        other: &Self,
        is_shown: &dyn Fn(&str) -> bool,
    ) -> Option<BTreeSet<Difference>> {
        let mut walk = Walk {
            path: Vec::new(),
            found: BTreeSet::new(),
            is_shown,
        };

        if let Some((own, other)) = self
            .call_status
            .zip(other.call_status)
            .filter(|(own, other)| own != other)
        {
            walk.note(DifferenceKind::CallStatus(own, other));
            return Some(walk.found);
        }

        match (&self.content, &other.content) {
            // These depend on entity tags, which two services need not share.
            _ if [self.status, other.status]
                .iter()
                .any(|status| matches!(status, 206 | 304)) =>
            {
                return None;
            }
            _ if self.status != other.status => {
                walk.note(DifferenceKind::Status(self.status, other.status))
            }
            _ if self.media_type != other.media_type => walk.note(DifferenceKind::ContentType),
            (Content::Unknown, _) | (_, Content::Unknown) => return None,
            (Content::Json(own), Content::Json(other)) => walk.compare(own, other),
            (Content::Bytes(own), Content::Bytes(other)) if own == other => {}
            _ => walk.note(DifferenceKind::Value),
        }

        Some(walk.found)
    }
}

struct Walk<'w> {
    path: Vec<JsonStep>,
    found: BTreeSet<Difference>,
    is_shown: &'w dyn Fn(&str) -> bool,
}

impl Walk<'_> {
    fn note(&mut self, kind: DifferenceKind) {
        if self.found.len() < DIFFERENCES_MAX {
            let shown = |step: &JsonStep| match step {
                JsonStep::Name(name) if !(self.is_shown)(name) => JsonStep::AnyName,
                step => step.clone(),
            };

            self.found.insert(Difference {
                path: self.path.iter().take(STEPS_MAX).map(shown).collect(),
                kind,
            });
        }
    }

    fn compare(&mut self, own: &Value, other: &Value) {
        match (own, other) {
            (Value::Object(own), Value::Object(other)) => {
                for name in own
                    .keys()
                    .chain(other.keys().filter(|name| !own.contains_key(*name)))
                {
                    self.path.push(JsonStep::Name(name.as_str().into()));
                    match (own.get(name), other.get(name)) {
                        (Some(own), Some(other)) => self.compare(own, other),
                        (Some(_), None) => self.note(DifferenceKind::Missing),
                        (None, _) => self.note(DifferenceKind::Added),
                    }

                    self.path.pop();
                }
            }
            // After an item that one list lacks, all others would differ.
            (Value::Array(own), Value::Array(other)) if own.len() != other.len() => {
                self.note(DifferenceKind::Length)
            }
            (Value::Array(own), Value::Array(other)) => {
                self.path.push(JsonStep::Each);
                for (own, other) in own.iter().zip(other) {
                    self.compare(own, other);
                }
                self.path.pop();
            }
            (Value::Number(own), Value::Number(other))
                if own.is_f64() != other.is_f64() && own.as_f64() == other.as_f64() => {}
            _ if std::mem::discriminant(own) != std::mem::discriminant(other) => {
                self.note(DifferenceKind::Type)
            }
            _ if own != other => self.note(DifferenceKind::Value),
            _ => {}
        }
    }
}
