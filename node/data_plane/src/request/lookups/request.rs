//! Builds the request of a lookup. It has nothing of the caller's request but the values that the
//! lookup names.

use super::fetch::Failure;
use crate::request::{
    features::conditions::{Request, grpc_field},
    rejection::{Rejection, ValueRefusal},
    send::outgoing::OwnRequest,
    state::{admitted::AdmittedRequest, facts::RequestFacts, upstream_request::AttemptBody},
    values::{caller_values, credentials::ServiceHeaders, template_context::TemplateContext},
};
use config::{
    Expression, HeaderEditValue, Input, InputValue, ListenerName, PathTemplatePart, SentValue,
    ValueTemplate, ValueTemplatePart, percent,
};
use http::{HeaderMap, HeaderValue, Method, header, request::Parts, uri::PathAndQuery};
use live::snapshot::LiveLookup;
use outbound::added_headers::{AddedHeaders, CDN_LOOP};
use protocol::request_target;
use std::{borrow::Cow, sync::Arc};

const ACCEPTED: HeaderValue = HeaderValue::from_static("application/json, */*;q=0.1");

/// The caller's request, as the source of a lookup's values.
pub(super) struct Values<'a, F> {
    pub(super) admitted: &'a AdmittedRequest<'a>,
    pub(super) parts: &'a Parts,
    pub(super) listener: &'a ListenerName,
    pub(super) facts: &'a F,
}

impl<F: RequestFacts> Values<'_, F> {
    /// `headers` are those of the trace, to which the lookup's own are added.
    pub(super) fn request(
        &self,
        lookup: &LiveLookup,
        headers: HeaderMap,
    ) -> Result<OwnRequest<'static>, Failure> {
        Ok(OwnRequest {
            method: Method::GET,
            path: self.target(lookup)?,
            raw_query: None,
            headers: self.headers(lookup, headers)?,
            body: AttemptBody::Empty,
            made_for: None,
        })
    }

    fn target(&self, lookup: &LiveLookup) -> Result<PathAndQuery, Failure> {
        let mut target = path_with(lookup, |value| {
            let segment = caller_values::segment(&self.part(value)?, &lookup.route.route);
            segment.ok_or_else(|| unusable(value))
        })?;
        check_operation(lookup, &target)?;

        let mut separator = '?';
        let mut add = |name: &str, value: &str| {
            target.push(std::mem::replace(&mut separator, '&'));
            request_target::push_encoded(&mut target, name);
            target.push('=');
            request_target::push_encoded(&mut target, value);
        };

        let request = &lookup.config.request;
        for (name, value) in &request.query_set {
            add(name, value);
        }
        for (name, template) in &request.query_templates {
            self.parameter(template)?.inspect(|value| add(name, value));
        }

        PathAndQuery::try_from(target).or(Err(Failure::Value(Rejection::UriTooLong)))
    }

    fn headers(&self, lookup: &LiveLookup, mut headers: HeaderMap) -> Result<HeaderMap, Failure> {
        headers.insert(header::ACCEPT, ACCEPTED);

        // With the marks of loops, a lookup that leads back to its route ends there.
        for mark in self.parts.headers.get_all(CDN_LOOP) {
            headers.append(CDN_LOOP, mark.clone());
        }
        let added = AddedHeaders {
            host: None,
            caller: None,
            request_id: self.facts.request_id(),
            loop_mark: Some(self.admitted.live_route.loop_marks.get(self.listener)),
        };
        added.insert_into(&mut headers);

        for (name, value) in &lookup.config.request.headers.set {
            match self.header(value) {
                Ok(value) => _ = headers.insert(name, value),
                Err(failure) if failure.is_missing_of_caller() => _ = headers.remove(name),
                Err(failure) => return Err(failure),
            }
        }

        Ok(headers)
    }

    fn header(&self, value: &HeaderEditValue) -> Result<HeaderValue, Failure> {
        let template = match value {
            HeaderEditValue::Fixed(value) => return Ok(value.clone()),
            HeaderEditValue::Template { template, .. } => template,
        };

        let texts = template.0.iter().map(|part| self.part_of_header(part));
        let text: String = texts.collect::<Result<_, _>>()?;
        match HeaderValue::from_bytes(text.as_bytes()) {
            Ok(mut value) if is_header_value(&text) => {
                value.set_sensitive(true);
                Ok(value)
            }
            _ => {
                let mut parts = template.0.iter();
                let value = parts.find(|part| !matches!(part, ValueTemplatePart::Literal(_)));
                Err(match value.unwrap_or(&template.0[0]) {
                    part @ ValueTemplatePart::Computed(expression) => {
                        self.failure_of(expression, part, "invalid header value".into())
                    }
                    part => unusable(part),
                })
            }
        }
    }

    /// A header has all values of a claim that is a list, as on a route.
    fn part_of_header<'p>(&'p self, part: &'p ValueTemplatePart) -> Result<Cow<'p, str>, Failure> {
        let route = &self.admitted.live_route.route;
        let identity = self.admitted.identity.as_deref();
        match identity.and_then(|identity| caller_values::text(part, identity, route)) {
            Some(text) => Ok(text),
            None => self.part(part),
        }
    }

    /// Blames the caller for an expression that has failed, if its request may be the cause.
    fn failure_of(
        &self,
        expression: &Expression,
        part: &ValueTemplatePart,
        why: String,
    ) -> Failure {
        if self.is_up_to_caller(expression) {
            unusable(part)
        } else {
            Failure::Expression(why)
        }
    }

    /// Whether the caller's request may be the cause if an expression has no usable value.
    fn is_up_to_caller(&self, expression: &Expression) -> bool {
        let results = self.admitted.checked.lookups();
        let has_result = |name: &Arc<str>| results.and_then(|all| all.whole(name)).is_some();
        let mut inputs = expression.reads().iter().map(|read| &read.input);

        inputs.any(Input::is_chosen_by_caller) && expression.lookups().all(has_result)
    }

    /// Returns the value of a query parameter. It is left out only if its expression says so:
    /// without `?user=`, a service may answer for all users.
    fn parameter(&self, template: &ValueTemplate) -> Result<Option<String>, Failure> {
        if let [part @ ValueTemplatePart::Computed(expression)] = &template.0[..] {
            return match self.evaluate(expression, part)? {
                Some(text) if text.is_empty() && !expression.is_optional => {
                    Err(self.lack_of(expression, part))
                }
                text => Ok(text),
            };
        }

        let parts = template.0.iter().map(|part| self.part(part));
        parts.collect::<Result<_, _>>().map(Some)
    }

    fn evaluate(
        &self,
        expression: &Expression,
        part: &ValueTemplatePart,
    ) -> Result<Option<String>, Failure> {
        let request = Request {
            live: self.admitted.live_route,
            checked: &self.admitted.checked,
            parts: self.parts,
            identity: self.admitted.identity.as_deref(),
        };
        let text = request.run(expression, self.facts, Expression::required_text);
        text.map_err(|why| self.failure_of(expression, part, why))
    }

    fn lack_of(&self, expression: &Expression, part: &ValueTemplatePart) -> Failure {
        if self.is_up_to_caller(expression) {
            Failure::Value(ValueRefusal::Missing(part.clone()).into())
        } else {
            Failure::NoValue
        }
    }

    fn is_set_by_service(&self, header: &str) -> bool {
        let set = self.parts.extensions.get::<ServiceHeaders>();
        set.is_some_and(|set| set.0.iter().any(|name| name == header))
    }

    fn part<'p>(&'p self, part: &'p ValueTemplatePart) -> Result<Cow<'p, str>, Failure> {
        let AdmittedRequest {
            live_route: live,
            checked,
            ..
        } = self.admitted;
        let identity = self.admitted.identity.as_deref();
        let missing = || Failure::Value(ValueRefusal::Missing(part.clone()).into());

        if let ValueTemplatePart::Sent(name) = part
            && let Some(value) = grpc_field(name, live, checked, self.parts)
        {
            return match value {
                InputValue::Text(text) if text.is_empty() => Err(missing()),
                InputValue::Text(text) => Ok(text),
                _ => Err(unusable(part)),
            };
        }

        match part {
            ValueTemplatePart::Literal(text) => Ok(Cow::Borrowed(text)),
            ValueTemplatePart::Capture(name) => {
                let capture = live.route.matcher.path.capture(&checked.path.text, name);
                let decoded = percent::decode(capture.ok_or_else(missing)?.as_bytes());
                let text = String::from_utf8(decoded.into_owned());
                text.map(Cow::Owned).or(Err(unusable(part)))
            }
            ValueTemplatePart::Computed(expression) => {
                let text = self
                    .evaluate(expression, part)?
                    .filter(|text| !text.is_empty());
                text.map(Cow::Owned)
                    .ok_or_else(|| self.lack_of(expression, part))
            }
            // The route's endpoint gets the authoriser's value, too.
            ValueTemplatePart::Sent(SentValue::Header(name)) if self.is_set_by_service(name) => {
                let mut lines = self.parts.headers.get_all(&**name).iter();
                let line = lines
                    .next()
                    .filter(|it| !it.is_empty())
                    .ok_or_else(missing)?;
                match str::from_utf8(line.as_bytes()) {
                    Ok(text) if lines.next().is_none() => Ok(Cow::Borrowed(text)),
                    _ => Err(unusable(part)),
                }
            }
            ValueTemplatePart::Variable(variable) if !part.is_of_identity() => {
                let template = TemplateContext {
                    route: &live.route,
                    checked,
                    identity,
                    request_id: self.facts.request_id(),
                };
                let text = template.variable(*variable).ok_or_else(missing)?;
                Ok(text.into_owned().into())
            }
            _ => {
                caller_values::chosen(part, identity, checked, &live.route).map_err(Failure::Value)
            }
        }
    }
}

fn path_with(
    lookup: &LiveLookup,
    segment: impl Fn(&ValueTemplatePart) -> Result<String, Failure>,
) -> Result<String, Failure> {
    let parts = lookup.config.path.0.iter().map(|part| match part {
        PathTemplatePart::Value(value) => segment(value).map(Cow::Owned),
        PathTemplatePart::Literal(text) => Ok(Cow::Borrowed(&**text)),
        PathTemplatePart::Capture(_) => unreachable!("a lookup's captures are values"),
    });
    parts.collect()
}

/// Refuses values that lead to another operation of the service's OpenAPI document than any other
/// value does, as `all` in `/users/all` beside `/users/{id}`.
fn check_operation(lookup: &LiveLookup, path: &str) -> Result<(), Failure> {
    let first_value = lookup.config.path.0.iter().find_map(|part| match part {
        PathTemplatePart::Value(value) => Some(value),
        _ => None,
    });
    let (Some(used), Some(value)) = (&lookup.destination().service.service.openapi, first_value)
    else {
        return Ok(());
    };

    // The document's paths may begin below some of the lookup's segments.
    let of_anyone = path_with(lookup, |_| Ok(caller_values::ANY_SEGMENT.into()))?;
    let starts = of_anyone.match_indices('/').zip(path.match_indices('/'));
    for ((at_anyone, _), (at, _)) in starts {
        let find = |path| used.document.find_in_any_spelling(&Method::GET, path);
        if let Some(meant) = find(&of_anyone[at_anyone..]) {
            let is_same = find(&path[at..]) == Some(meant);
            return is_same.then_some(()).ok_or_else(|| unusable(value));
        }
    }

    Ok(())
}

/// Whether a service gets this text unchanged in a header. It would take `"admin "` for `"admin"`.
pub(super) fn is_header_value(text: &str) -> bool {
    text.trim_ascii().len() == text.len() && HeaderValue::from_bytes(text.as_bytes()).is_ok()
}

fn unusable(value: &ValueTemplatePart) -> Failure {
    Failure::Value(ValueRefusal::NoSegment(value.clone()).into())
}
