//! Fills in the templates of a route: captures of the path, the client, the request's id and the
//! like.

use super::{caller_values, sent_values};
use crate::request::{rejection::Rejection, state::head::CheckedRequest};
use actors::credentials::identity::Identity;
use config::{
    HeaderEditValue, HeaderEdits, PathTemplate, PathTemplatePart, RequestVariable, Route,
    ValueTemplate, ValueTemplatePart,
};
use http::{HeaderMap, HeaderValue};
use protocol::{caller_address::Scheme, request_target};
use std::borrow::Cow;
use telemetry::request_id::RequestId;

/// The data of a request that the placeholders in a route's templates can refer to.
#[derive(Clone, Copy)]
pub(crate) struct TemplateContext<'a> {
    pub(crate) route: &'a Route,
    pub(crate) checked: &'a CheckedRequest<'a>,
    pub(crate) identity: Option<&'a Identity>,
    pub(crate) request_id: &'a RequestId,
}

impl TemplateContext<'_> {
    /// Changes headers as the route says.
    pub(crate) fn edit_headers(&self, headers: &mut HeaderMap, edits: &HeaderEdits) {
        edit_headers(headers, edits, |value| self.header(value));
    }

    /// Renders a header value. `None` where a part of the template has no value, or the result is
    /// not a valid header value.
    fn header(&self, value: &HeaderEditValue) -> Option<HeaderValue> {
        match value {
            HeaderEditValue::Fixed(value) => Some(value.clone()),
            HeaderEditValue::Template {
                template,
                sensitive,
            } => {
                let mut value = self.header_of_template(template)?;
                value.set_sensitive(*sensitive || self.copies_credential(template));
                Some(value)
            }
        }
    }

    #[inline]
    pub(crate) fn header_of_template(&self, template: &ValueTemplate) -> Option<HeaderValue> {
        let mut text = self.render(template)?;

        // HTTP/2 forbids white space at the ends of a value, and callers can put it into
        // parameters.
        if text.trim_ascii().len() < text.len() {
            if self.has_padded_identity(template) {
                return None;
            }
            text = text.trim_ascii().to_string();
        }

        HeaderValue::try_from(text.into_bytes()).ok()
    }

    #[inline(always)]
    fn copies_credential(&self, template: &ValueTemplate) -> bool {
        template
            .0
            .iter()
            .any(|part| sent_values::copies_credential(part, &self.route.providers))
    }

    /// Whether the template has a value of the caller's identity with white space at an end.
    /// Trimming it could turn it into another caller's: `"admin "` into `"admin"`.
    #[cold]
    fn has_padded_identity(&self, template: &ValueTemplate) -> bool {
        let of_caller = template.0.iter().filter(|part| match part {
            ValueTemplatePart::Computed(expression) => expression.reads_identity(),
            ValueTemplatePart::Variable(RequestVariable::Key) => true,
            _ => part.is_of_identity(),
        });
        of_caller
            .filter_map(|part| self.part(part))
            .any(|text| text.trim_ascii().len() < text.len())
    }

    /// Renders a template. `None` where a part of the template has no value.
    pub(crate) fn render(&self, template: &ValueTemplate) -> Option<String> {
        let mut text = String::with_capacity(64);
        for part in &template.0 {
            text.push_str(&self.part(part)?);
        }
        Some(text)
    }

    /// The value of a query parameter, escaped. `None` where a part of the template has no value.
    pub(crate) fn render_parameter(&self, template: &ValueTemplate) -> Option<String> {
        let mut text = String::with_capacity(64);
        for part in &template.0 {
            let piece = self.part(part)?;
            match part {
                ValueTemplatePart::Capture(_)
                | ValueTemplatePart::Variable(RequestVariable::Path) => {
                    push_capture(&mut text, &piece)
                }
                _ => request_target::push_encoded(&mut text, &piece),
            }
        }

        Some(text)
    }

    /// Returns the text of one part of a template. `None` if the request has no value for it.
    pub(crate) fn part<'p>(&'p self, part: &'p ValueTemplatePart) -> Option<Cow<'p, str>> {
        match part {
            ValueTemplatePart::Literal(literal) => Some(Cow::Borrowed(literal)),
            ValueTemplatePart::Capture(name) => self
                .route
                .matcher
                .path
                .capture(&self.checked.path.text, name)
                .map(Cow::Borrowed),
            ValueTemplatePart::Claim(_)
            | ValueTemplatePart::Attribute(_)
            | ValueTemplatePart::Certificate(_) => {
                caller_values::text(part, self.identity?, self.route)
            }
            // The caller's value for a header that only an authorisation service may set is
            // ignored.
            ValueTemplatePart::Sent(name)
                if sent_values::is_of_service(name, &self.route.providers) =>
            {
                None
            }
            ValueTemplatePart::Sent(name) => {
                self.checked.sent.as_ref()?.get(name).map(Cow::Borrowed)
            }
            ValueTemplatePart::Lookup(field) => self.checked.lookups()?.text(field),
            ValueTemplatePart::Computed(expression) => self
                .checked
                .evaluated
                .as_ref()?
                .value(expression)
                .map(Cow::Borrowed),
            ValueTemplatePart::Variable(variable) => self.variable(*variable),
        }
    }

    pub(crate) fn variable(&self, variable: RequestVariable) -> Option<Cow<'_, str>> {
        let checked = self.checked;
        let text = match variable {
            RequestVariable::Client | RequestVariable::ClientRef | RequestVariable::Plan => {
                let part = ValueTemplatePart::Variable(variable);
                caller_values::text(&part, self.identity?, self.route)?
            }
            RequestVariable::ClientIp => Cow::Owned(checked.origin.client_ip.to_string()),
            RequestVariable::RequestId => Cow::Borrowed(self.request_id.as_str()),
            RequestVariable::Host => Cow::Borrowed(non_empty(checked.head.host())?),
            RequestVariable::Route => Cow::Borrowed(self.route.id.as_str()),
            RequestVariable::Key => Cow::Borrowed(non_empty(self.identity?.credential.id())?),
            RequestVariable::Scheme => Cow::Borrowed(checked.origin.scheme.as_str()),
            // Callers of an Ingress connect to the Kubernetes Service in front of shoal, which has
            // the usual ports.
            RequestVariable::Port if self.route.matcher.is_of_ingress => {
                let is_https = checked.origin.scheme == Scheme::Https;
                Cow::Borrowed(if is_https { "443" } else { "80" })
            }
            RequestVariable::Port => Cow::Owned(checked.port.to_string()),
            RequestVariable::Path => Cow::Borrowed(&*checked.path.text),
            RequestVariable::RequestUri if checked.query.is_empty() => {
                Cow::Borrowed(&*checked.path.text)
            }
            RequestVariable::RequestUri => {
                Cow::Owned(format!("{}?{}", checked.path.text, checked.query))
            }
            RequestVariable::Cache => Cow::Borrowed(checked.cache_result?.as_str()),
        };

        Some(text)
    }
}

#[inline(always)]
fn non_empty(text: &str) -> Option<&str> {
    if text.is_empty() { None } else { Some(text) }
}

/// Applies header edits: removes, then sets, then adds. `render` returns `None` for a value that
/// this request lacks.
#[inline(always)]
pub(crate) fn edit_headers(
    headers: &mut HeaderMap,
    edits: &HeaderEdits,
    render: impl Fn(&HeaderEditValue) -> Option<HeaderValue>,
) {
    for name in &edits.remove {
        if name.as_str().ends_with('*') {
            remove_by_prefix(headers, name);
        } else {
            headers.remove(name);
        }
    }

    for (name, value) in &edits.set {
        match render(value) {
            Some(value) => headers.insert(name, value),
            // The header is removed, so that a value which the caller or the endpoint has sent
            // cannot pass for the route's.
            None => headers.remove(name),
        };
    }

    for (name, value) in &edits.add {
        if let Some(value) = render(value) {
            headers.append(name, value);
        }
    }
}

#[inline(never)]
fn remove_by_prefix(headers: &mut HeaderMap, pattern: &http::HeaderName) {
    let is_covered =
        |name: &&http::HeaderName| config::covers_header(pattern.as_str(), name.as_str());
    let covered: Vec<_> = headers.keys().filter(is_covered).cloned().collect();
    for name in covered {
        headers.remove(name);
    }
}

/// Appends a path capture to a query parameter. Its percent escapes stay; characters that would end
/// the parameter are escaped.
fn push_capture(query: &mut String, capture: &str) {
    let mut pieces = capture.split('%');
    request_target::push_encoded(query, pieces.next().unwrap_or_default());
    for piece in pieces {
        let (digits, rest) = piece.split_at_checked(2).unwrap_or((piece, ""));
        query.push('%');
        query.push_str(digits);
        request_target::push_encoded(query, rest);
    }
}

/// Fills a route's path template with captures of `path`, which the route has matched.
pub(crate) fn render_path(
    template: &PathTemplate,
    route: &Route,
    path: &str,
) -> Result<String, Rejection> {
    let mut rendered = request_target::render_template(template, route.double_slash, |name| {
        route.matcher.path.capture(path, name)
    })
    .map_err(|_| Rejection::BadTarget("cannot rewrite the path using the route's template"))?;

    // An empty capture at the end would leave the template's slash before it, which the caller did
    // not send: `/v2/{rest}` would give `/v2/`. Routes from an Ingress keep that slash.
    let ends_in_capture = matches!(template.0.last(), Some(PathTemplatePart::Capture(_)));
    if ends_in_capture
        && rendered.len() > 1
        && rendered.ends_with('/')
        && !path.ends_with('/')
        && !route.matcher.is_of_ingress
    {
        rendered.pop();
    }

    Ok(rendered)
}
