//! Saves the request as the caller sent it, for steps that run after `request.keep`,
//! `request.remove` and external processors have changed it.
//!
//! For example, a route may keep `Idempotency-Key` from its endpoints, and its queue still has to
//! read that header. The ids and groups of queued messages, idempotency, validation and protocol
//! headers all use this copy. It contains no credentials, and a header that the route or shoal sets
//! has its new value.
//!
//! `sent_values` serves the same purpose for placeholders and expressions, and `as_served` provides
//! the request that access checks evaluate.

use super::credentials::remove_credentials;
use crate::request::state::{
    head::CheckedRequest,
    prepared::{PreparedForward, SentRequest},
    upstream_request::UpstreamRequest,
};
use actors::credentials::api_keys::ApiKeyRegistry;
use bytes::Bytes;
use http::{HeaderMap, request::Parts};
use live::snapshot::LiveRoute;
use outbound::added_headers::added_names;
use protocol::head_checks;

impl SentRequest {
    /// Saves the request as the caller sent it. Must be called before the headers are changed.
    /// `accepted_by` and `keys` are for [`remove_credentials`].
    #[cold]
    pub(crate) fn keep(
        parts: &mut Parts,
        checked: &CheckedRequest<'_>,
        live: &LiveRoute,
        (accepted_by, keys): (Option<u32>, &ApiKeyRegistry),
    ) -> Box<Self> {
        let mut headers = parts.headers.clone();
        head_checks::strip_request(&mut headers, &checked.head);
        remove_credentials(&mut headers, live, accepted_by, keys);

        // The request for a fallback is prepared from the same `parts`, and needs the original
        // query and body again.
        let replaced = if live.fallback.is_some() {
            parts.extensions.get().cloned()
        } else {
            parts.extensions.remove()
        };

        Box::new(Self {
            headers: Some(headers),
            replaced: replaced.unwrap_or_default(),
        })
    }

    /// Copies the headers that the route or shoal writes from `changed`, the upstream headers, into
    /// the saved copy of the caller's request.
    #[cold]
    pub(crate) fn take_written(&mut self, changed: &HeaderMap, live: &LiveRoute) {
        let Some(headers) = &mut self.headers else {
            return;
        };

        let edits = &live.route.request.headers;
        let by_route = edits.set.iter().chain(&edits.add).map(|(name, _)| name);
        let by_shoal = changed.keys().filter(|name| {
            config::is_identity_header(name.as_str()) || added_names().contains(name)
        });

        for name in by_route.chain(by_shoal) {
            headers.remove(name);
            for value in changed.get_all(name) {
                headers.append(name, value.clone());
            }
        }
    }

    /// Returns the headers as the caller sent them: the saved copy, or else those of `request`,
    /// which are then unchanged.
    pub(crate) fn headers<'r>(
        sent: Option<&'r Self>,
        request: &'r UpstreamRequest,
    ) -> &'r HeaderMap {
        sent.and_then(|sent| sent.headers.as_ref())
            .unwrap_or(&request.headers)
    }
}

impl PreparedForward<'_> {
    #[inline]
    pub(crate) fn sent_headers(&self) -> &HeaderMap {
        SentRequest::headers(self.sent.as_deref(), &self.request)
    }

    pub(crate) fn sent_query<'r>(&'r self, checked: &'r CheckedRequest<'_>) -> &'r str {
        self.sent
            .as_ref()
            .and_then(|sent| sent.replaced.query.as_deref())
            .unwrap_or(&checked.query)
    }

    /// Returns the body as the caller sent it, or `None` if the upstream request still has it
    /// unchanged.
    pub(crate) fn sent_body(&self) -> Option<&Bytes> {
        self.sent.as_ref()?.replaced.body.as_ref()
    }

    /// Saves the body as the caller sent it. Must be called before the body is changed; only the
    /// first call counts.
    pub(crate) fn keep_sent_body(&mut self, body: &Bytes) {
        self.sent
            .get_or_insert_default()
            .replaced
            .body
            .get_or_insert_with(|| body.clone());
    }

    /// Restores the caller's `connect-*` and `Accept` headers, which are needed to translate the
    /// call to gRPC and which no endpoint gets.
    pub(crate) fn restore_call_headers(&mut self) {
        let Some(sent) = self.sent.as_ref().and_then(|sent| sent.headers.as_ref()) else {
            return;
        };

        let headers = &mut self.request.headers;
        for name in sent.keys() {
            let is_call_header = name.as_str().starts_with("connect-") || name == "accept";
            if is_call_header && !headers.contains_key(name) {
                for value in sent.get_all(name) {
                    headers.append(name, value.clone());
                }
            }
        }
    }

    /// Gives a rejected request its headers back. They say in which form its caller expects the
    /// error.
    pub(crate) fn return_headers(&mut self, parts: &mut Parts) {
        let sent = self.sent.as_mut().and_then(|sent| sent.headers.take());
        parts.headers = sent.unwrap_or_else(|| std::mem::take(&mut self.request.headers));
    }
}
