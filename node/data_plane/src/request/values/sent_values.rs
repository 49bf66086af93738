//! Saves the headers, cookies and query parameters that a route's placeholders and expressions
//! refer to, before credentials are removed and edits are applied.
//!
//! Headers that only shoal or a trusted proxy may set have already been removed. No more data is
//! saved than the request head contains.

use super::{as_served::FieldNames, cookies::cookies};
use crate::request::state::head::{CheckedRequest, SentText, SentValues};
use config::{
    AuthMethod, AuthProvider, Input, InputForm, InputValue, SentValue, ValueTemplatePart, is_named,
};
use http::request::Parts;
use live::snapshot::LiveRoute;
use protocol::request_target;
use std::sync::Arc;

/// Why an expression cannot use a value. Like [`NOT_UTF8`], it follows the value's name in a
/// message.
pub(crate) const REPEATED: &str = "was sent more than once";

pub(crate) const NOT_UTF8: &str = "is not valid UTF-8";

impl SentValues {
    fn find(&self, name: &SentValue) -> Option<&SentText> {
        self.0
            .iter()
            .find(|(kept, _)| kept == name)
            .map(|(_, sent)| sent)
    }

    /// Returns the value of a header, cookie or query parameter for a template placeholder. One
    /// that is empty or not UTF-8 counts as missing.
    pub(crate) fn get(&self, name: &SentValue) -> Option<&str> {
        self.find(name)?
            .text
            .as_deref()
            .filter(|text| !text.is_empty())
    }

    /// Returns the value of a header, cookie or query parameter for a CEL expression. A repeated
    /// one is ambiguous, because the endpoint may read any of its values.
    pub(crate) fn input(&self, name: &SentValue) -> Option<InputValue<'_>> {
        let sent = self.find(name)?;
        if sent.is_repeated {
            return Some(InputValue::Unclear(REPEATED));
        }

        Some(match &sent.text {
            Some(text) => InputValue::Text(text.into()),
            None => InputValue::Unclear(NOT_UTF8),
        })
    }
}

/// Saves the headers, cookies and query parameters that the route's placeholders and expressions
/// read. `live` also names those that its API versions and operations read.
#[inline(always)]
pub(crate) fn keep(live: &LiveRoute, checked: &mut CheckedRequest<'_>, parts: &Parts) {
    if let Some(names) = live.route.named_headers.sent_values() {
        keep_named(names, live, checked, parts);
    }
}

#[cold]
fn keep_named(
    names: &[SentValue],
    live: &LiveRoute,
    checked: &mut CheckedRequest<'_>,
    parts: &Parts,
) {
    let found = names
        .iter()
        .filter_map(|name| Some((name.clone(), read(name, live, checked, parts)?)));
    checked.sent = Some(Box::new(SentValues(found.collect())));
}

fn read(
    name: &SentValue,
    live: &LiveRoute,
    checked: &CheckedRequest<'_>,
    parts: &Parts,
) -> Option<SentText> {
    let headers = &parts.headers;
    let (count, value) = match name {
        // HTTP/2 has no `Host` header, and sends the host as `:authority`.
        SentValue::Header(name) if &**name == "host" => {
            (1, checked.head.authority.as_ref()?.as_bytes().to_vec())
        }
        SentValue::Header(name) => {
            let all = headers.get_all(&**name);
            let lines: Vec<_> = all
                .iter()
                .map(|line| line.as_bytes())
                .filter(|line| !line.is_empty())
                .collect();

            // HTTP/2 may send each cookie in a line of its own, so several lines count as one
            // value.
            if &**name == "cookie" {
                (all.iter().count().min(1), lines.join(&b"; "[..]))
            } else {
                (all.iter().count(), lines.join(&b", "[..]))
            }
        }
        SentValue::Cookie(name) => count_and_first(cookies(headers, name).map(<[u8]>::to_vec)),
        SentValue::Query(name) => read_parameter(name, live, checked, parts),
    };

    (count > 0).then(|| SentText {
        text: String::from_utf8(value).ok(),
        is_repeated: count > 1,
    })
}

/// Reads a query parameter. One that becomes a field of a gRPC call is found under each of the
/// field's names.
fn read_parameter(
    name: &str,
    live: &LiveRoute,
    checked: &CheckedRequest<'_>,
    parts: &Parts,
) -> (usize, Vec<u8>) {
    let mut named = count_and_first(request_target::query_values(&checked.query, name));
    if request_target::has_other_spelling(&checked.query, name) {
        named.0 += 2;
    }

    let Some(fields) = FieldNames::new(live, checked, &parts.method) else {
        return named;
    };

    let of_field = count_and_first(fields.values(&checked.query, name));
    if of_field.0 > named.0 {
        of_field
    } else {
        named
    }
}

/// Returns the number of values, and the first that is not empty.
fn count_and_first(values: impl Iterator<Item = Vec<u8>>) -> (usize, Vec<u8>) {
    let mut count = 0;
    let mut first = Vec::new();
    for value in values {
        count += 1;
        if first.is_empty() {
            first = value;
        }
    }

    (count, first)
}

/// Whether only an external authorisation service may set this header. If the caller's value were
/// copied, it would be trusted as if it came from that service.
pub(crate) fn is_of_service(sent: &SentValue, providers: &[Arc<AuthProvider>]) -> bool {
    let SentValue::Header(name) = sent else {
        return false;
    };

    providers.iter().any(|provider| match &provider.method {
        AuthMethod::External(policy) => policy
            .endpoint_headers
            .iter()
            .any(|listed| listed == &**name),
        _ => false,
    })
}

/// Whether this part of a template reads a credential, so that the rendered value has to be treated
/// as a secret.
pub(crate) fn copies_credential(part: &ValueTemplatePart, providers: &[Arc<AuthProvider>]) -> bool {
    match part {
        ValueTemplatePart::Sent(sent) => is_credential(sent, providers),
        ValueTemplatePart::Computed(expression) => expression.reads().iter().any(|read| {
            read.form != InputForm::Presence
                && matches!(&read.input, Input::Sent(sent) if is_credential(sent, providers))
        }),
        _ => false,
    }
}

fn is_credential(sent: &SentValue, providers: &[Arc<AuthProvider>]) -> bool {
    match sent {
        SentValue::Header(name) => {
            matches!(&**name, "authorization" | "cookie" | "x-api-key")
                || providers
                    .iter()
                    .any(|provider| !provider.is_webhook() && provider.header == **name)
        }
        SentValue::Cookie(name) => providers
            .iter()
            .filter_map(|provider| provider.cookie.as_ref())
            .any(|configured| is_named(|| configured.bytes(), name)),
        SentValue::Query(name) => providers
            .iter()
            .filter_map(|provider| provider.query.as_ref())
            .any(|configured| is_named(|| configured.bytes(), name)),
    }
}
