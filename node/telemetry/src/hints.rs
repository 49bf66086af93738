//! Hints tell an operator which setting would have let a request pass. The node logs each hint once
//! per route.

use cluster::{lock, log, log::NodeLog, stable_hash};
use std::{collections::HashSet, sync::Mutex};

/// The most troubleshooting hints that the node's log gets. Further hints are shown only with their
/// requests.
const LOGGED_MAX: usize = 1_000;

#[derive(Clone, Debug)]
pub struct Hint {
    /// Identifies the kind of troubleshooting hint. It is equal for hints that differ only in what
    /// a caller has sent.
    pub(crate) topic: &'static str,
    pub text: String,
    /// How many bytes at the start of `text` are shown in `shoal status`.
    status_len: usize,
}

impl Hint {
    /// `topic` is a short name for the kind of hint, often that of the setting.
    pub fn new(topic: &'static str, text: impl Into<String>) -> Self {
        let text = text.into();
        Self {
            topic,
            status_len: text.len(),
            text,
        }
    }

    /// A hint that is shown only with its request, and not in `shoal status`.
    pub fn for_single_request(topic: &'static str, text: &str) -> Self {
        Self::new(topic, "").with_risky_advice(text)
    }

    /// Appends advice that lets more paths or headers pass. `shoal status` omits it, because the
    /// requests may be those of an attacker.
    pub fn with_risky_advice(mut self, advice: &str) -> Self {
        self.text.push_str(advice);
        self
    }

    pub fn text_for_status(&self) -> Option<&str> {
        (self.status_len > 0).then(|| &self.text[..self.status_len])
    }

    /// The setting that would let the request pass, if it is a limit or a default of shoal. Hints
    /// about access rules and faults of endpoints have none.
    pub fn setting(&self) -> Option<&'static str> {
        Some(match self.topic {
            "max_body" | "encoded_slash" | "semicolon" | "double_escape" | "websocket"
            | "upload_space" => self.topic,
            "path" => "transparent",
            "underscores_refused" => "underscores_in_headers",
            "uri_size" => "bounds.uri_size",
            "head_size" => "bounds.head_size",
            "head_timeout" => "bounds.head_timeout",
            "body_idle" => "bounds.body_idle",
            "write_stall" => "bounds.write_stall",
            "first_byte" => "deadlines.first_byte",
            "total" => "deadlines.total",
            "idle" => "deadlines.idle",
            "max_connections" | "max_waiting" => "pool.max_connections",
            "max_requests" => "breaker",
            _ => return None,
        })
    }
}

#[derive(Default)]
pub struct HintLog {
    logged: Mutex<HashSet<u64>>,
}

impl HintLog {
    pub fn write_once(&self, log: &NodeLog, hint: &Hint, route: Option<&str>, request_id: &str) {
        if self.is_first(hint, route) {
            let route = route
                .map(|route| format!("route {route}, "))
                .unwrap_or_default();
            log!(
                log,
                Info,
                Routes,
                "hint: {} ({route}request {request_id}; logged once)",
                hint.text
            );
        }
    }

    fn is_first(&self, hint: &Hint, route: Option<&str>) -> bool {
        let mut logged = lock(&self.logged);
        logged.len() < LOGGED_MAX
            && logged.insert(stable_hash(&[
                hint.topic.as_bytes(),
                route.unwrap_or_default().as_bytes(),
            ]))
    }
}
