//! Gives CEL expressions the values of a request, and decides whether a route's conditions hold.
//!
//! Endpoints do not all interpret a path alike: one may take `/a%2Fb` for `/a/b`. Each such
//! interpretation is called a reading. A condition is evaluated for all readings, so that a caller
//! cannot evade it by the spelling of a path.

use crate::request::{
    state::{
        admitted::AdmittedRequest, context::RequestContext, facts::RequestFacts,
        head::CheckedRequest,
    },
    values::{
        as_served::{self, FieldNames},
        caller_values, sent_values,
        template_context::TemplateContext,
    },
};
use actors::credentials::identity::Identity;
use config::{
    Expression, Input, InputRead, InputValue, LimitName, RequestInputs, RequestVariable, Route,
    SentValue, ValueTemplatePart, percent,
};
use http::request::Parts;
use live::snapshot::LiveRoute;
use std::{
    borrow::Cow,
    iter,
    net::IpAddr,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};
use telemetry::metrics::EXPRESSION_ERRORS;

/// The value of a claim that the issuer has left out of a token. The text completes an error
/// message.
const LEFT_OUT: InputValue<'static> =
    InputValue::Unknown("was omitted by the issuer because it is too large for the token");

/// What a route's CEL expression decides: access, whether a limit applies, or a computed value.
#[derive(Clone, Copy)]
pub enum ExpressionUse<'a> {
    /// A condition in `require`, which a request has to meet.
    Require,
    /// The `when` condition of this limit, which says whether the limit counts the request.
    When(&'a LimitName),
    /// The expression computes a value, such as a header's. Holds the route's configuration key
    /// that contains it: `request` or `response`.
    Value(&'static str),
}

impl ExpressionUse<'_> {
    pub fn key(self) -> &'static str {
        match self {
            Self::Require => "require",
            Self::When(_) => "when",
            Self::Value(key) => key,
        }
    }
}

/// Whether the route's `require` conditions also hold for `path`, another path that leads to the
/// file being served.
pub(crate) fn hold_for_path(
    admitted: &AdmittedRequest<'_>,
    path: &str,
    parts: &Parts,
    hooks: &impl RequestFacts,
) -> bool {
    let request = Request {
        live: admitted.live_route,
        checked: &admitted.checked,
        parts,
        identity: admitted.identity.as_deref(),
    };

    for condition in request.live.route.conditions() {
        if !reads_path(condition) && !reads_captures(condition) {
            continue;
        }

        let inputs = request.inputs(Some(path), hooks);
        let mut results = request.results(condition, inputs, path);
        if results.any(|result| result != Ok(true)) {
            return false;
        }
    }

    true
}

/// Whether the request would meet the `require` conditions of another route, `live`. Nothing is
/// reported.
pub(crate) fn hold(
    live: &LiveRoute,
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    identity: Option<&Identity>,
    hooks: &impl RequestFacts,
) -> bool {
    let request = Request {
        live,
        checked,
        parts,
        identity,
    };
    live.route
        .conditions()
        .iter()
        .all(|condition| request.judge(condition, ExpressionUse::Require, hooks) == Ok(true))
}

/// Like [`hold`], but takes the conditions that read lookups as true.
pub(crate) fn may_hold(request: Request<'_>, hooks: &impl RequestFacts) -> bool {
    let mut conditions = request.live.route.conditions().iter();
    conditions.all(|it| {
        it.reads_lookups() || request.judge(it, ExpressionUse::Require, hooks) == Ok(true)
    })
}

/// Returns the route's limits that may turn out not to count the request once its caller is
/// identified: those that another limit may replace (`yields_to`), and those whose `when` may be
/// false.
pub(crate) fn maybe_exempt(
    live: &LiveRoute,
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    hooks: &impl RequestFacts,
) -> Vec<LimitName> {
    let request = Request {
        live,
        checked,
        parts,
        identity: None,
    };

    live.route
        .limits
        .iter()
        .filter(|limit| {
            limit.yields_to.is_some()
                || limit
                    .when
                    .as_ref()
                    .is_some_and(|when| request.may_be_false(when, hooks))
        })
        .map(|limit| limit.name.clone())
        .collect()
}

/// A request for which expressions are evaluated.
#[derive(Clone, Copy)]
pub(crate) struct Request<'a> {
    pub(crate) live: &'a LiveRoute,
    pub(crate) checked: &'a CheckedRequest<'a>,
    pub(crate) parts: &'a Parts,
    pub(crate) identity: Option<&'a Identity>,
}

impl Request<'_> {
    /// Evaluates a condition and reports the result to `hooks`. Returns `None` if the evaluation
    /// fails.
    pub(crate) fn holds(
        self,
        condition: &Arc<Expression>,
        role: ExpressionUse<'_>,
        hooks: &mut impl ConditionHooks,
    ) -> Option<bool> {
        if !hooks.can_evaluate(condition) {
            return Some(true);
        }

        let holds = self.judge(condition, role, hooks);
        hooks.expression_evaluated(
            condition,
            role,
            holds.as_ref().copied().map_err(String::as_str),
        );
        holds.ok()
    }

    /// Evaluates a condition for every way in which an endpoint may interpret the path, and returns
    /// the result that is worst for the caller.
    pub(crate) fn judge(
        self,
        condition: &Expression,
        role: ExpressionUse<'_>,
        hooks: &impl RequestFacts,
    ) -> Result<bool, String> {
        // The caller gains if a `require` is true, and if a limit's `when` is false. It gets that
        // result only if all readings agree on it.
        let best_for_caller = matches!(role, ExpressionUse::Require);
        let other_readings = self
            .checked
            .sent_path
            .iter()
            .flat_map(|sent| &sent.readings)
            .map(|reading| Some(&**reading));

        // `None` stands for the normalised path.
        for reading in iter::once(None).chain(other_readings) {
            let inputs = self.inputs(reading, hooks);
            let path = reading.unwrap_or(self.checked.path.match_text());
            for result in self.results(condition, inputs, path) {
                if result != Ok(best_for_caller) {
                    return result;
                }
            }
        }

        Ok(best_for_caller)
    }

    /// Whether a condition may be false once the caller is identified.
    fn may_be_false(self, condition: &Expression, hooks: &impl RequestFacts) -> bool {
        condition.reads_identity() || self.run(condition, hooks, Expression::holds) == Ok(false)
    }

    /// Evaluates a condition with `path` as its `url_path`. If the route's matching sees the path
    /// or its captures differently, because it merges slashes or ignores case, a second result for
    /// that form follows.
    fn results(
        self,
        condition: &Expression,
        inputs: Inputs<'_>,
        path: &str,
    ) -> impl Iterator<Item = Result<bool, String>> + use<> {
        let route = &self.live.route;
        let routed_path = if reads_path(condition) {
            as_served::routed_path(route, path, condition)
        } else {
            None
        };
        let routed_reading = if reads_captures(condition) {
            let reading = inputs.reading.unwrap_or(&self.checked.path.text);
            as_served::routed_captures(route, reading, condition)
        } else {
            None
        };

        let mut as_routed = None;
        if routed_path.is_some() || routed_reading.is_some() {
            let path = routed_path.as_deref().unwrap_or(path);
            let reading = routed_reading.as_deref().or(inputs.reading);
            as_routed = Some(inputs.evaluate(condition, path, reading));
        }

        iter::once(inputs.evaluate(condition, path, inputs.reading)).chain(as_routed)
    }

    /// Evaluates an expression once, for the normalised path, with the given method of
    /// [`Expression`].
    pub(crate) fn run<T>(
        self,
        expression: &Expression,
        hooks: &impl RequestFacts,
        evaluate: fn(&Expression, &dyn RequestInputs) -> T,
    ) -> T {
        evaluate(expression, &self.inputs(None, hooks))
    }

    fn inputs<'i>(&'i self, reading: Option<&'i str>, hooks: &'i impl RequestFacts) -> Inputs<'i> {
        let Self {
            live,
            checked,
            parts,
            identity,
        } = *self;
        let template = TemplateContext {
            route: &live.route,
            checked,
            identity,
            request_id: hooks.request_id(),
        };

        Inputs {
            live,
            template,
            parts,
            reading,
            url_path: checked.path.match_text(),
            arrived: hooks.wall_time(),
        }
    }
}

/// The values that an expression reads in one evaluation.
#[derive(Clone, Copy)]
struct Inputs<'a> {
    live: &'a LiveRoute,
    template: TemplateContext<'a>,
    parts: &'a Parts,
    /// Another way in which an endpoint may interpret the path. If set, captures are taken from it
    /// instead of from the normalised path.
    reading: Option<&'a str>,
    /// The path in the normalised form that routes match, so that percent-encoding cannot evade a
    /// condition.
    url_path: &'a str,
    arrived: SystemTime,
}

impl RequestInputs for Inputs<'_> {
    fn read(&self, input: &Input) -> InputValue<'_> {
        let TemplateContext {
            route,
            checked,
            identity,
            ..
        } = self.template;

        let found = match input {
            Input::Method => Some(InputValue::Text(self.parts.method.as_str().into())),
            Input::Variable(RequestVariable::Path) => Some(InputValue::Text(self.url_path.into())),
            Input::Variable(RequestVariable::Host) => {
                Some(InputValue::Text(checked.head.host().into()))
            }
            Input::Variable(variable) if !input.needs_identity() => {
                self.template.variable(*variable).map(InputValue::Text)
            }
            Input::Version => self
                .live
                .version
                .as_ref()
                .map(|it| InputValue::Text((&*it.1).into())),
            Input::Now => {
                let since = self.arrived.duration_since(UNIX_EPOCH).unwrap_or_default();
                Some(InputValue::Number(since.as_secs().cast_signed()))
            }
            Input::Lookup(name) => match checked.lookups() {
                Some(all) if all.has_ended(name) => all.whole(name).map(|it| InputValue::Parts(it)),
                // The condition may be that of another route, for a file or a path that it shares.
                _ => Some(InputValue::Unknown("has not run for this request")),
            },
            Input::Capture(name) => self.capture(name),
            Input::Sent(name) if sent_values::is_of_service(name, &route.providers) => {
                Some(InputValue::Unknown(
                    "is set by an external service and is not available to expressions",
                ))
            }
            Input::Sent(name) => grpc_field(name, self.live, checked, self.parts)
                .or_else(|| checked.sent.as_ref()?.input(name)),
            _ => for_identity(input, identity, route),
        };

        found.unwrap_or(InputValue::Missing)
    }
}

/// A caller of a route, of whose requests nothing else is known.
#[derive(Clone, Copy)]
pub(crate) struct KnownCaller<'a> {
    pub(crate) route: &'a Route,
    pub(crate) identity: Option<&'a Identity>,
    pub(crate) client_ip: IpAddr,
    pub(crate) host: Option<&'a str>,
}

impl KnownCaller<'_> {
    /// Whether a condition holds for this caller. `None` if that depends on the request.
    pub(crate) fn meets(self, condition: &Expression) -> Option<bool> {
        let is_unknown = |read: &InputRead| {
            !read.input.needs_identity() && matches!(self.read(&read.input), InputValue::Unknown(_))
        };
        match condition.holds(&self) {
            Ok(holds) => Some(holds),
            Err(_) if condition.reads().iter().any(is_unknown) => None,
            Err(_) => Some(false),
        }
    }
}

impl RequestInputs for KnownCaller<'_> {
    fn read(&self, input: &Input) -> InputValue<'_> {
        match (input, self.host) {
            (Input::Variable(RequestVariable::Host), Some(host)) => InputValue::Text(host.into()),
            (Input::Variable(RequestVariable::ClientIp), _) => {
                InputValue::Text(self.client_ip.to_string().into())
            }
            _ if input.needs_identity() => {
                for_identity(input, self.identity, self.route).unwrap_or(InputValue::Missing)
            }
            _ => InputValue::Unknown("differs between requests"),
        }
    }
}

/// Reads an input that [needs an identity](Input::needs_identity).
fn for_identity<'i>(
    input: &Input,
    identity: Option<&'i Identity>,
    route: &Route,
) -> Option<InputValue<'i>> {
    let Some(identity) = identity else {
        return matches!(input, Input::Scopes | Input::Roles).then_some(InputValue::Texts(&[]));
    };

    let text = |text: &'i str| InputValue::Text(text.into());
    match input {
        Input::Scopes => Some(InputValue::Texts(&identity.scopes)),
        Input::Roles => Some(roles(identity)),
        Input::Plan => caller_values::plan(identity, route).map(owned_text),
        Input::Claim(name) => claim(identity, name),
        Input::Attribute(name) => identity.client.attribute(name).map(owned_text),
        Input::Certificate(field) => identity.certificate_field(*field).map(text),
        Input::Variable(RequestVariable::Key) => Some(identity.credential.id())
            .filter(|id| !id.is_empty())
            .map(text),
        Input::Variable(variable) => {
            let part = ValueTemplatePart::Variable(*variable);
            caller_values::text(&part, identity, route).map(InputValue::Text)
        }
        _ => None,
    }
}

impl Inputs<'_> {
    /// Evaluates a condition for another path, with the captures of `reading`.
    fn evaluate(
        &self,
        condition: &Expression,
        url_path: &str,
        reading: Option<&str>,
    ) -> Result<bool, String> {
        condition.holds(&Inputs {
            url_path: &as_served::as_condition_writes(url_path, condition),
            reading,
            ..*self
        })
    }

    fn capture(&self, name: &str) -> Option<InputValue<'_>> {
        let pattern = &self.template.route.matcher.path;
        if let Some(reading) = self.reading
            && let Some(capture) = pattern.capture(reading, name)
        {
            return Some(decoded(capture));
        }

        pattern
            .capture(&self.template.checked.path.text, name)
            .map(decoded)
    }
}

/// Returns the value of a query parameter that gRPC transcoding maps to a message field, under
/// whichever of the field's names it is sent.
pub(crate) fn grpc_field(
    name: &SentValue,
    live: &LiveRoute,
    checked: &CheckedRequest<'_>,
    parts: &Parts,
) -> Option<InputValue<'static>> {
    let SentValue::Query(name) = name else {
        return None;
    };

    let names = FieldNames::new(live, checked, &parts.method)?;
    let mut values = names.values(&checked.query, name);
    let value = values.next()?;
    if values.next().is_some() {
        return Some(InputValue::Unclear(sent_values::REPEATED));
    }

    Some(utf8_text(value))
}

fn reads_path(condition: &Expression) -> bool {
    condition
        .reads()
        .iter()
        .any(|read| read.input == Input::Variable(RequestVariable::Path))
}

fn reads_captures(condition: &Expression) -> bool {
    condition
        .reads()
        .iter()
        .any(|read| matches!(read.input, Input::Capture(_)))
}

fn roles(identity: &Identity) -> InputValue<'_> {
    // Roles may come from the `groups` claim, which Microsoft Entra ID leaves out if a user has too
    // many. The roles are then unknown, and not empty.
    if identity.roles.is_empty() && identity.claims.is_left_out("groups") {
        return LEFT_OUT;
    }

    InputValue::Texts(&identity.roles)
}

fn claim<'a>(identity: &'a Identity, name: &str) -> Option<InputValue<'a>> {
    match identity.claims.members().get(name) {
        Some(value) => Some(InputValue::Json(value)),
        None if identity.claims.is_left_out(name) => Some(LEFT_OUT),
        None => None,
    }
}

fn decoded(capture: &str) -> InputValue<'_> {
    match percent::decode(capture.as_bytes()) {
        Cow::Borrowed(_) => InputValue::Text(capture.into()),
        Cow::Owned(bytes) => utf8_text(bytes),
    }
}

fn utf8_text(bytes: Vec<u8>) -> InputValue<'static> {
    match String::from_utf8(bytes) {
        Ok(text) => InputValue::Text(text.into()),
        Err(_) => InputValue::Unclear(sent_values::NOT_UTF8),
    }
}

fn owned_text<'a>(text: Arc<str>) -> InputValue<'a> {
    InputValue::Text(Cow::Owned(text.to_string()))
}

/// Says which CEL expressions can be evaluated, and is told their results.
pub trait ConditionHooks: RequestFacts {
    /// Whether all values that a route's CEL condition reads are known for the request. If not, the
    /// condition counts as true.
    #[inline(always)]
    fn can_evaluate(&mut self, _condition: &Arc<Expression>) -> bool {
        true
    }

    /// Reports the result of an expression: whether the condition holds or the value exists, or
    /// else why the expression has failed.
    fn expression_evaluated(
        &mut self,
        expression: &Arc<Expression>,
        role: ExpressionUse<'_>,
        result: Result<bool, &str>,
    );
}

impl ConditionHooks for RequestContext {
    #[inline]
    fn expression_evaluated(
        &mut self,
        expression: &Arc<Expression>,
        role: ExpressionUse<'_>,
        result: Result<bool, &str>,
    ) {
        if result.is_err()
            && let Some(live) = &self.report.route
        {
            self.environment()
                .telemetry
                .metrics
                .counter(&EXPRESSION_ERRORS, &[live.route.id.as_str(), role.key()])
                .add(1);
        }

        // The access log names the first condition that has failed or refused the request.
        let is_unmet = matches!(role, ExpressionUse::Require) && result == Ok(false);
        if result.is_err() || is_unmet {
            let notes = self.report.rules.get_or_insert_default();
            if notes.condition.is_none() {
                notes.condition = Some(expression.clone());
                notes.condition_error = result.err().map(str::to_string);
            }
        }
    }
}
