//! Redacts query strings for the access log. Any parameter may be a credential, so only the values
//! of those in `show_query` are shown.

use super::line::REDACTED;
use actors::credentials::api_keys::contains_api_key;
use config::{AccessLogConfig, percent};
use http::HeaderValue;

#[derive(Debug)]
pub(super) struct QueryRedaction {
    /// The parameters whose values are shown, in lower case. `*` stands for all.
    shown: Vec<String>,
    /// Those that are redacted all the same.
    hidden: Vec<String>,
}

impl QueryRedaction {
    pub(super) fn new(log: &AccessLogConfig) -> Self {
        let hidden = log
            .redact
            .iter()
            .map(|name| name.as_str())
            .chain(log.credential_parameters.iter().map(|name| &**name));
        Self {
            shown: log
                .show_query
                .iter()
                .map(|it| it.to_ascii_lowercase())
                .collect(),
            hidden: hidden.map(str::to_ascii_lowercase).collect(),
        }
    }

    pub(super) fn shown(&self, query: &str) -> String {
        let shown = |parameter: &str| match parameter.split_once('=') {
            Some((name, value)) if self.is_secret(name) || has_api_key(value) => {
                format!("{name}={REDACTED}")
            }
            None if has_api_key(parameter) => REDACTED.to_string(),
            _ => parameter.to_string(),
        };

        query.split('&').map(shown).collect::<Vec<_>>().join("&")
    }

    /// Redacts the query of a URL in a header. Browsers repeat that of a page in `Referer`.
    pub(super) fn shown_url(&self, url: &HeaderValue) -> HeaderValue {
        let text = String::from_utf8_lossy(url.as_bytes());
        let Some((start, query)) = text.split_once('?') else {
            return url.clone();
        };

        let shown = format!("{start}?{}", self.shown(query));
        config::header_text(shown).unwrap_or(HeaderValue::from_static(REDACTED))
    }

    fn is_secret(&self, name: &str) -> bool {
        let name = String::from_utf8_lossy(&percent::decode_form(name).collect::<Vec<_>>())
            .to_ascii_lowercase();
        self.hidden.contains(&name) || !self.shown.iter().any(|it| *it == name || it == "*")
    }
}

fn has_api_key(text: &str) -> bool {
    contains_api_key(&percent::decode(text.as_bytes()))
}
