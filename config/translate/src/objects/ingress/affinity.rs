//! Translates the annotations for the attributes of the session affinity cookie.

use super::{annotations::Annotations, paths::IngressPath};
use crate::objects::{context::Context, problem::Reason};

pub(super) struct AffinityCookie {
    path: Option<String>,
    /// The attributes after `Path`.
    others: String,
}

impl AffinityCookie {
    pub(super) fn read(annotations: &Annotations<'_>, cx: &Context<'_>) -> Option<Self> {
        let attribute = |name| {
            let value = annotations.get(name)?;
            let is_valid = value
                .bytes()
                .all(|byte| byte.is_ascii_graphic() && byte != b';');
            if !is_valid {
                cx.note(
                    Reason::NoEffect,
                    format!("`{name}` has no effect: `{value}` cannot be its value"),
                );
            }

            is_valid.then_some(value)
        };

        let mut others = "HttpOnly".to_string();
        for (annotation, name) in [
            ("session-cookie-domain", "Domain"),
            ("session-cookie-samesite", "SameSite"),
        ] {
            others.extend(attribute(annotation).map(|value| format!("; {name}={value}")));
        }

        if annotations.is_on("session-cookie-secure") {
            others += "; Secure";
        }

        let path = attribute("session-cookie-path").map(String::from);
        (annotations.get("affinity") == Some("cookie")).then_some(Self { path, others })
    }

    /// By default the cookie is for the Ingress's path, so that the Services of a host do not
    /// replace each other's. Of an expression, the segments before its first special character
    /// count.
    pub(super) fn attributes(&self, path: &IngressPath) -> String {
        let written = &path.path;
        let end = written
            .find(|it: char| !it.is_ascii_alphanumeric() && !"/-_~.".contains(it))
            .unwrap_or(written.len());
        let (start, rest) = written.split_at(end);
        let ends_segment = rest.is_empty() || rest.starts_with("(/");
        let own = if ends_segment {
            start
        } else {
            start
                .rsplit_once('/')
                .map_or("", |(directory, _)| directory)
        };

        let own = format!("/{}", own.trim_matches('/'));
        format!(
            "Path={}; {}",
            self.path.as_ref().unwrap_or(&own),
            self.others
        )
    }
}
