//! Validates the changes that an external processor asks for by the same rules as a caller's
//! request head, and applies them. Each change is applied completely or not at all.

use super::error::{ProcessedPathError, ProcessorError};
use crate::request::{
    rejection::Rejection,
    state::{
        admitted::{AdmittedRequest, ResolvedAction},
        context::RequestContext,
        head::CheckedRequest,
    },
    values::{
        as_served, credentials::ServiceHeaders, template_context::TemplateContext, transform,
    },
};
use actors::credentials::identity::Identity;
use config::{ListenerConfig, Route, UnderscoreRule};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header, request::Parts,
    uri::PathAndQuery,
};
use live::{
    auth::{self, HeaderEdit},
    snapshot::LiveRoute,
};
use proto::external_processor::{
    HeaderMutation, HeaderValueOption, header_value_option::HeaderAppendAction,
};
use protocol::{
    head_checks,
    request_target::{self, NormalPath},
};
use std::borrow::Cow;

/// The most headers that one answer of an external processor may set or remove.
const CHANGES_MAX: usize = 256;

/// A processor's header mutation whose names and values are valid.
#[derive(Default)]
pub(super) struct HeadChange {
    edits: Vec<HeaderEdit>,
    /// The names and new values of pseudo-headers, such as `:path`.
    pseudo: Vec<(String, String)>,
}

impl HeadChange {
    pub(super) fn read(mutation: Option<HeaderMutation>) -> Result<Self, ProcessorError> {
        let HeaderMutation {
            set_headers,
            remove_headers,
        } = mutation.unwrap_or_default();
        let mut change = Self::default();
        if set_headers.len() + remove_headers.len() > CHANGES_MAX {
            return Err(ProcessorError::ManyChanges { max: CHANGES_MAX });
        }

        for name in remove_headers {
            // Envoy's protocol says that a removal of these headers is ignored.
            let is_ignored = name.starts_with(':') || name.eq_ignore_ascii_case("host");
            if !is_ignored {
                change.add_edit(HeaderEdit::Remove(header_name(&name)?));
            }
        }

        for option in set_headers {
            change.add(option)?;
        }

        Ok(change)
    }

    fn add(&mut self, option: HeaderValueOption) -> Result<(), ProcessorError> {
        let action = option.append_action();
        let header = option.header.unwrap_or_default();
        let value = if header.raw_value.is_empty() {
            header.value.as_bytes()
        } else {
            &header.raw_value
        };

        if header.key.starts_with(':') {
            self.add_pseudo(&header.key, value);
            return Ok(());
        }

        let name = header_name(&header.key)?;
        if name == header::HOST {
            self.add_pseudo(":authority", value);
            return Ok(());
        }
        // Envoy's protocol says that changes of its own headers are ignored.
        if name.as_str().starts_with("x-envoy") {
            return Ok(());
        }

        let value = HeaderValue::from_bytes(value.trim_ascii()).map_err(|source| {
            ProcessorError::InvalidValue {
                name: name.clone(),
                source,
            }
        })?;

        self.add_edit(match action {
            _ if option.append.is_some_and(|append| append.value) => HeaderEdit::Add(name, value),
            // Despite its name, `AppendIfExistsOrAdd` replaces the header, as in Envoy: it is
            // protobuf's default, so it also stands for a processor that has set no action.
            HeaderAppendAction::AppendIfExistsOrAdd
            | HeaderAppendAction::OverwriteIfExistsOrAdd => HeaderEdit::Set(name, value),
            HeaderAppendAction::AddIfAbsent => HeaderEdit::AddIfAbsent(name, value),
            HeaderAppendAction::OverwriteIfExists => HeaderEdit::SetIfPresent(name, value),
        });

        Ok(())
    }

    fn add_edit(&mut self, edit: HeaderEdit) {
        // With Envoy, a processor that changes a body has to correct these framing headers. shoal
        // sets them itself, so it ignores such edits.
        let corrects_framing = edit.name() == header::CONTENT_LENGTH
            || edit == HeaderEdit::Remove(header::TRANSFER_ENCODING);
        if !corrects_framing {
            self.edits.push(edit);
        }
    }

    fn add_pseudo(&mut self, name: &str, value: &[u8]) {
        let value = String::from_utf8_lossy(value).into_owned();
        self.pseudo.push((name.into(), value));
    }

    /// Returns the headers with the edits applied, if they pass [`Self::check_reserved`].
    pub(super) fn applied_to(&self, headers: &HeaderMap) -> Result<HeaderMap, ProcessorError> {
        self.check_reserved(headers)?;

        let mut changed = headers.clone();
        auth::edit_headers(&mut changed, self.edits.clone());

        Ok(changed)
    }

    /// Checks that a header which only shoal may write is at most set to its current value.
    pub(super) fn check_reserved(&self, headers: &HeaderMap) -> Result<(), ProcessorError> {
        for edit in &self.edits {
            if may_change(edit, headers) && is_reserved(edit.name()) {
                return Err(ProcessorError::ReservedHeader {
                    name: edit.name().clone(),
                });
            }
        }

        Ok(())
    }

    /// Returns the status and the headers of a response with the change applied.
    pub(super) fn for_response(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
    ) -> Result<(StatusCode, HeaderMap), ProcessorError> {
        Ok((self.response_status(status)?, self.applied_to(headers)?))
    }

    /// Returns the status that a response with `status` has after the change.
    pub(super) fn response_status(
        &self,
        mut status: StatusCode,
    ) -> Result<StatusCode, ProcessorError> {
        // Only `:status` can be changed. Some pseudo-headers of requests are ignored, and any other
        // is an error.
        for (name, value) in &self.pseudo {
            match (&**name, value.parse()) {
                (":status", Ok(new)) if new == status.as_u16() => {}
                (":status", Ok(new)) if !status.is_informational() => status = final_status(new)?,
                (":method" | ":authority" | ":scheme", _) => {}
                _ => {
                    return Err(ProcessorError::ResponsePseudoHeader {
                        name: shortened(name),
                    });
                }
            }
        }

        Ok(status)
    }
}

fn may_change(edit: &HeaderEdit, headers: &HeaderMap) -> bool {
    match edit {
        HeaderEdit::Remove(name) => headers.contains_key(name),
        HeaderEdit::Set(name, value) => !headers.get_all(name).iter().eq([value]),
        HeaderEdit::Add(..) | HeaderEdit::AddIfAbsent(..) | HeaderEdit::SetIfPresent(..) => true,
    }
}

/// Whether only shoal may write this header.
fn is_reserved(name: &HeaderName) -> bool {
    !head_checks::is_editable(name) || config::is_identity_header(&name.as_str().replace('_', "-"))
}

pub(super) fn final_status(code: u16) -> Result<StatusCode, ProcessorError> {
    match StatusCode::from_u16(code) {
        Ok(status) if (200..=599).contains(&code) => Ok(status),
        _ => Err(ProcessorError::InvalidStatus { code }),
    }
}

fn header_name(text: &str) -> Result<HeaderName, ProcessorError> {
    HeaderName::from_bytes(text.as_bytes()).map_err(|source| ProcessorError::InvalidName {
        name: shortened(text),
        source,
    })
}

/// Returns the start of a name that a processor has sent, escaped for the log.
fn shortened(name: &str) -> String {
    name.chars()
        .take(64)
        .flat_map(char::escape_default)
        .collect()
}

/// A request as the next external processor is shown it, with the changes of the processors before.
pub(super) struct ShownRequest {
    pub(super) method: Method,
    /// The request's path and query.
    pub(super) target: String,
    pub(super) headers: HeaderMap,
    /// The names of the headers that processors have set or removed.
    changed: Vec<HeaderName>,
    /// The normalised path and the query, if an external processor has changed the request target.
    new_target: Option<(NormalPath<'static>, String)>,
    /// A note for the log that says which change by the last external processor was ignored.
    remark: Option<String>,
}

impl ShownRequest {
    pub(super) fn new(method: Method, target: String, headers: HeaderMap) -> Self {
        Self {
            method,
            target,
            headers,
            changed: Vec::new(),
            new_target: None,
            remark: None,
        }
    }

    pub(super) fn has_new_target(&self) -> bool {
        self.new_target.is_some()
    }

    pub(super) fn take_remark(&mut self) -> Option<String> {
        self.remark.take()
    }

    /// Applies one processor's change, if all of it is valid.
    pub(super) fn change(
        &mut self,
        change: &HeadChange,
        admitted: &AdmittedRequest<'_>,
        listener: &ListenerConfig,
    ) -> Result<(), ProcessorError> {
        let headers = change.applied_to(&self.headers)?;
        self.check_headers(change, &headers, &admitted.live_route.route, listener)?;

        let target = self.read_pseudo_headers(change, admitted, listener)?;

        if let Some((path, query)) = target {
            let separator = if query.is_empty() { "" } else { "?" };
            self.target = format!("{}{separator}{query}", path.text);
            self.new_target = Some((path, query));
        }

        self.headers = headers;
        for edit in &change.edits {
            if head_checks::is_editable(edit.name()) {
                self.note_change(edit.name());
            }
        }

        Ok(())
    }

    /// Returns the new path and query, if the change sets `:path`. The other pseudo-headers cannot
    /// be changed, and an attempt leaves a remark for the log.
    fn read_pseudo_headers(
        &mut self,
        change: &HeadChange,
        admitted: &AdmittedRequest<'_>,
        listener: &ListenerConfig,
    ) -> Result<Option<(NormalPath<'static>, String)>, ProcessorError> {
        let mut target = None;
        for (name, value) in &change.pseudo {
            if self.has_pseudo_header(name, value, &admitted.checked) {
                continue;
            }

            match &**name {
                ":path" => target = Some(read_target(value, admitted, listener)?),
                ":method" | ":scheme" | ":authority" => {
                    self.remark = Some(format!("ignored the processor's change to `{name}`"))
                }
                _ => {
                    return Err(ProcessorError::RequestPseudoHeader {
                        name: shortened(name),
                    });
                }
            }
        }

        Ok(target)
    }

    /// Checks that the `changed` headers keep the rules that the listener has for callers' headers.
    fn check_headers(
        &self,
        change: &HeadChange,
        changed: &HeaderMap,
        route: &Route,
        listener: &ListenerConfig,
    ) -> Result<(), ProcessorError> {
        for edit in &change.edits {
            let name = edit.name();
            let sets_underscore =
                !matches!(edit, HeaderEdit::Remove(_)) && name.as_str().contains('_');
            if sets_underscore && route.underscores_at(listener) != UnderscoreRule::Keep {
                return Err(ProcessorError::Underscore { name: name.clone() });
            }
        }

        // A head that is already beyond a bound may stay as large as it is.
        let bounds = route.bounds_at(listener);
        let count_max = bounds.head_count.max(self.headers.len());
        let size_max = bounds.head_size.0.max(size_of_headers(&self.headers));
        if changed.len() > count_max || size_of_headers(changed) > size_max {
            return Err(ProcessorError::LargeHead);
        }

        Ok(())
    }

    /// Whether a pseudo-header has this value already.
    fn has_pseudo_header(&self, name: &str, value: &str, checked: &CheckedRequest<'_>) -> bool {
        match name {
            ":path" => value == self.target,
            ":method" => value == self.method.as_str(),
            ":scheme" => value == checked.origin.scheme.as_str(),
            ":authority" => self
                .headers
                .get(header::HOST)
                .is_some_and(|host| host == value),
            _ => false,
        }
    }

    pub(super) fn set_length(&mut self, length: usize) {
        self.headers.insert(header::CONTENT_LENGTH, length.into());
        self.note_change(&header::CONTENT_LENGTH);
    }

    fn note_change(&mut self, name: &HeaderName) {
        if !self.changed.contains(name) {
            self.changed.push(name.clone());
        }
    }

    /// Hands the external processors' changes to the steps that build the request for the endpoint.
    /// The route stays the one that was chosen.
    pub(super) fn apply(
        self,
        admitted: &mut AdmittedRequest<'_>,
        parts: &mut Parts,
        context: &RequestContext,
    ) -> Result<(), Rejection> {
        let AdmittedRequest {
            checked,
            live_route: live,
            identity,
            action: ResolvedAction::Forward(target),
            ..
        } = admitted
        else {
            return Ok(());
        };

        if let Some((path, query)) = self.new_target {
            checked.query = query.into();
            // The flag keeps the caller's raw query from being sent in place of the new one.
            checked.is_key_removed = true;
            let path = ProcessedPath(path);
            target.path = path.for_endpoint(live, checked, identity.as_deref(), parts, context)?;
            parts.extensions.insert(path);
        }

        if !self.changed.is_empty() {
            // The headers that processors have set go into the cache key, because the response may
            // depend on them, and into a queued message.
            let set_names = self.changed.iter().filter(|name| {
                **name != header::CONTENT_LENGTH && self.headers.contains_key(*name)
            });
            let ServiceHeaders(names) = parts
                .extensions
                .get_or_insert_with(|| ServiceHeaders(Vec::new()));
            names.extend(set_names.cloned());

            parts
                .extensions
                .insert(ProcessedHeaders::new(&self.changed, &self.headers));
        }

        Ok(())
    }
}

fn size_of_headers(headers: &HeaderMap) -> u64 {
    headers
        .iter()
        .map(|(name, value)| (name.as_str().len() + value.len()) as u64)
        .sum()
}

/// Parses and checks the path and query that a processor has set.
fn read_target(
    text: &str,
    admitted: &AdmittedRequest<'_>,
    listener: &ListenerConfig,
) -> Result<(NormalPath<'static>, String), ProcessedPathError> {
    let (path, query) = text.split_once('?').unwrap_or((text, ""));
    let route = &admitted.live_route.route;
    let is_valid_text = text.len() as u64 <= route.bounds_at(listener).uri_size.0
        && text
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && byte != b'#');

    let path = request_target::normalise(path).map_err(|error| ProcessedPathError::Invalid {
        source: Some(error),
    })?;
    if !is_valid_text {
        return Err(ProcessedPathError::Invalid { source: None });
    }

    as_served::check_spelling(&path, route)
        .map_err(|rejection| ProcessedPathError::Refused(Box::new(rejection)))?;

    // The route of an OpenAPI operation checks the request against that operation. A new path
    // could reach a different one.
    let is_openapi_operation = route.operation.is_some();
    if is_openapi_operation && path.text != admitted.checked.path.text {
        return Err(ProcessedPathError::OtherOperation);
    }

    let path = NormalPath {
        text: Cow::Owned(path.text.into_owned()),
        ..path
    };
    let query = request_target::escape_query(query).into_owned();
    Ok((path, query))
}

/// A request extension that holds the path which a processor has set.
#[derive(Clone)]
pub(crate) struct ProcessedPath(NormalPath<'static>);

impl ProcessedPath {
    /// Returns the path and query for the endpoint: this path and the request's query, with the
    /// edits of the route `live`.
    pub(crate) fn for_endpoint(
        &self,
        live: &LiveRoute,
        checked: &mut CheckedRequest<'_>,
        identity: Option<&Identity>,
        parts: &Parts,
        context: &RequestContext,
    ) -> Result<PathAndQuery, Rejection> {
        checked.sent_path = None;

        // The edits read the path from `checked`, so this one is put there for the moment. The
        // caller's path is then restored, because cache keys and purges use it.
        let callers_path = std::mem::replace(&mut checked.path, self.0.clone());
        let template = TemplateContext {
            route: &live.route,
            checked,
            identity,
            request_id: context.request_id(),
        };
        let rewritten = transform::upstream_path(&template, &parts.uri);
        checked.path = callers_path;

        rewritten
    }
}

/// A request extension that holds the headers changed by processors, each with all its values.
#[derive(Clone)]
pub(crate) struct ProcessedHeaders(Vec<(HeaderName, Vec<HeaderValue>)>);

impl ProcessedHeaders {
    fn new(names: &[HeaderName], headers: &HeaderMap) -> Self {
        let mut changed = Vec::with_capacity(names.len());
        for name in names {
            let values = headers.get_all(name).iter().cloned().collect();
            changed.push((name.clone(), values));
        }
        Self(changed)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &HeaderName> {
        self.0.iter().map(|(name, _)| name)
    }

    /// Writes the headers that external processors have changed into `headers`, replacing their
    /// values. Call this after credentials and hop-by-hop headers have been removed. Otherwise a
    /// caller could have a processor's header removed, by naming it in `Connection`.
    pub(crate) fn insert_into(&self, headers: &mut HeaderMap) {
        for (name, values) in &self.0 {
            headers.remove(name);
            for value in values.iter() {
                headers.append(name, value.clone());
            }
        }
    }
}
