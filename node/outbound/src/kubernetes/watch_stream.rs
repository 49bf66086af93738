//! Reads the events of a Kubernetes watch from a streaming response with one JSON object per line.

use super::ApiError;
use crate::http_client::ResponseStream;
use serde_json::Value;
use std::time::Duration;

/// The longest event, in bytes. The API server refuses larger objects.
const EVENT_MAX: usize = 4 << 20;

pub struct WatchStream {
    stream: ResponseStream,
    /// The bytes received from the watch that have not been returned as events yet.
    buffer: Vec<u8>,
    /// The resource version of the last event, from which another watch can go on.
    pub version: Option<String>,
}

/// A change of an object.
#[derive(Debug)]
pub enum WatchEvent {
    /// The Kubernetes object was added or changed.
    Present(Value),
    Deleted(Value),
    /// A Kubernetes bookmark event: no object has changed, and the watch's connection is alive.
    Bookmark,
}

impl WatchStream {
    pub(super) async fn begin(
        mut stream: ResponseStream,
        within: Duration,
    ) -> Result<Self, ApiError> {
        let status = stream.status;
        if status.is_success() {
            return Ok(Self {
                stream,
                buffer: Vec::new(),
                version: None,
            });
        }

        let mut body = Vec::new();
        while let Ok(Some(data)) = stream.next(within).await {
            body.extend_from_slice(&data);
            if body.len() > EVENT_MAX {
                break;
            }
        }

        Err(ApiError::refused(
            status,
            &serde_json::from_slice(&body).unwrap_or_default(),
        ))
    }

    /// The next event, or `None` at the end of the watch, which the server ends after a while.
    /// `within` bounds the wait for it. Status 410 says that the version from which the watch began
    /// is too old: the collection has to be listed again.
    pub async fn next(&mut self, within: Duration) -> Result<Option<WatchEvent>, ApiError> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=end).collect();
                if line.trim_ascii().is_empty() {
                    continue;
                }
                return read_event(&line, &mut self.version).map(Some);
            }

            if self.buffer.len() > EVENT_MAX {
                return Err(ApiError::Invalid("watch event is too large".into()));
            }

            match self.stream.next(within).await.map_err(ApiError::Http)? {
                Some(data) => self.buffer.extend_from_slice(&data),
                None => return Ok(None),
            }
        }
    }
}

fn read_event(line: &[u8], version: &mut Option<String>) -> Result<WatchEvent, ApiError> {
    let mut event: Value =
        serde_json::from_slice(line).map_err(|error| ApiError::Invalid(error.to_string()))?;
    let object = event["object"].take();
    *version = object["metadata"]["resourceVersion"]
        .as_str()
        .map(String::from)
        .or(version.take());

    match event["type"].as_str() {
        Some("ADDED" | "MODIFIED") => Ok(WatchEvent::Present(object)),
        Some("DELETED") => Ok(WatchEvent::Deleted(object)),
        Some("BOOKMARK") => Ok(WatchEvent::Bookmark),
        Some("ERROR") => {
            let code = object["code"]
                .as_u64()
                .and_then(|code| http::StatusCode::from_u16(u16::try_from(code).ok()?).ok());
            Err(code.map_or_else(
                || ApiError::Invalid("error event is missing a status code".into()),
                |code| ApiError::refused(code, &object),
            ))
        }
        other => Err(ApiError::Invalid(format!(
            "unexpected watch event type {other:?}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_says_what_became_of_an_object() {
        let read = |line: &str| match read_event(line.as_bytes(), &mut None) {
            Ok(WatchEvent::Present(object)) => format!("present {object}"),
            Ok(WatchEvent::Deleted(object)) => format!("deleted {object}"),
            Ok(WatchEvent::Bookmark) => "bookmark".to_string(),
            Err(error) => error.to_string(),
        };

        assert_eq!(
            read(r#"{"type":"ADDED","object":{"a":1}}"#),
            r#"present {"a":1}"#
        );
        assert_eq!(read(r#"{"type":"MODIFIED","object":{}}"#), "present {}");
        assert_eq!(read(r#"{"type":"DELETED","object":{}}"#), "deleted {}");
        assert_eq!(read(r#"{"type":"BOOKMARK","object":{}}"#), "bookmark");

        let gone = r#"{"type":"ERROR","object":{"kind":"Status","code":410,"reason":"Expired","message":"too old resource version: 1 (9)"}}"#;
        assert_eq!(
            read(gone),
            "the API server returned 410 Gone: too old resource version: 1 (9)"
        );
        assert!(read("<html>").starts_with("invalid response from the API server"));
        assert!(read(r#"{"type":"NEW"}"#).contains("unexpected watch event type"));
    }
}
