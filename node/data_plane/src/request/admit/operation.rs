//! Selects the API operation or MCP tool that a request's body or caller names, and checks the
//! caller against that operation's access rules. This happens only after the route has accepted the
//! caller.

use super::{
    bans,
    hooks::{AdmitHooks, BodyHooks},
    identify::{self, Identification, MatchedRequest},
    limits, sent_path,
};
use crate::request::{
    features::{
        conditions, cors, mcp,
        operation_list::{self, ShownOperations},
    },
    rejection::{McpRequestId, OperationRefusal, Rejection, ValueRefusal},
    state::{
        facts::RequestFacts,
        head::{Arrival, CheckedRequest},
    },
    values::{
        as_served::FieldNames,
        caller_values::{self, PathOwner},
        transform,
    },
};
use actors::credentials::identity::{AccessDenial, Identity};
use bodies::{
    model_paths,
    operation_name::{self, UnclearBody},
};
use bytes::Bytes;
use config::{
    BodyOperations, LimitMode, OTHER_OPERATIONS, OperationSelector, PathRewrite, PathSegment,
    PathTemplatePart, ValueTemplatePart,
};
use http::{HeaderMap, Method, header, request::Parts, uri::PathAndQuery};
use live::snapshot::LiveRoute;
use protocol::{incoming_body::IncomingBody, request_target::unescape};
use std::sync::Arc;
use transcoding::ConnectForm;

/// Headers from which some frameworks take the method. A browser sends none of them in a preflight.
const METHOD_OVERRIDES: [&str; 3] = [
    "x-http-method-override",
    "x-http-method",
    "x-method-override",
];

/// Replaces `live` by the route's variant for the API operation or MCP tool of the request. If the
/// operation refuses the caller, the request goes on as if the route had refused it.
pub(crate) async fn choose<'a>(
    live: &mut &'a LiveRoute,
    caller: &mut Identification,
    checked: &mut CheckedRequest<'_>,
    parts: &mut Parts,
    body: &mut IncomingBody,
    arrival: &Arrival<'_, '_>,
    hooks: &mut impl AdmitHooks,
) -> Result<(), Rejection> {
    let route: &'a LiveRoute = live;
    let Some(operations) = route.route.body_operations() else {
        return Ok(());
    };
    if caller.is_refused() {
        return Ok(());
    }

    let position = if let Some(value) = operations.by.identity() {
        match position_by_identity(value, caller.identity(), operations, route) {
            Ok(position) => position,
            Err(why) => {
                *caller = Identification::Decided(Err(why));
                return Ok(());
            }
        }
    } else {
        let selection = BodySelection {
            route,
            operations,
            identity: caller.identity(),
            checked,
        };
        let Some(position) = selection.position(parts, body, hooks).await? else {
            return Ok(());
        };
        position
    };

    let chosen = &route.operations[position];
    enter(chosen, live, caller, checked, parts, arrival, hooks)
}

/// Returns the position of the operation that a value of the caller's identity names.
fn position_by_identity(
    value: &ValueTemplatePart,
    identity: Option<&Identity>,
    operations: &BodyOperations,
    live: &LiveRoute,
) -> Result<usize, Rejection> {
    let name = caller_values::single(value, identity, &live.route)?;
    operations
        .position(Some(&name))
        .ok_or_else(|| ValueRefusal::Unlisted(value.clone()).into())
}

/// Makes an operation the request's route.
fn enter<'a>(
    chosen: &'a Arc<LiveRoute>,
    live: &mut &'a LiveRoute,
    caller: &mut Identification,
    checked: &mut CheckedRequest<'_>,
    parts: &mut Parts,
    arrival: &Arrival<'_, '_>,
    hooks: &mut impl AdmitHooks,
) -> Result<(), Rejection> {
    hooks.route_found(chosen, &parts.headers);
    *live = chosen;

    // These checks have run for the route. They run again, because the operation has another id,
    // and may have another path and method.
    sent_path::check(chosen, checked, parts, arrival)?;
    bans::check_on_route(chosen, checked, caller, hooks)?;
    let allowed = identify::check_served_method(chosen, caller.identity(), parts, checked, hooks);
    if let Err(why) = allowed.and_then(|()| check_caller(chosen, caller.identity(), checked)) {
        *caller = Identification::Decided(Err(why));
    }

    Ok(())
}

/// Selects the operation that a request's body names. Its methods return the position of the
/// operation among those of the route, or `None` if the request stays with the route itself.
struct BodySelection<'a> {
    route: &'a LiveRoute,
    operations: &'a BodyOperations,
    identity: Option<&'a Identity>,
    checked: &'a CheckedRequest<'a>,
}

impl BodySelection<'_> {
    async fn position(
        &self,
        parts: &mut Parts,
        body: &mut IncomingBody,
        hooks: &mut impl AdmitHooks,
    ) -> Result<Option<usize>, Rejection> {
        if self.route.is_mcp {
            mcp::check_origin(&self.route.route, self.identity.is_some(), &parts.headers)?;
        }

        let request = MatchedRequest {
            checked: self.checked,
            live_route: self.route,
        };
        limits::peek(request, parts, hooks)?;

        let Some(body) = hooks.whole_body(body, self.route).await? else {
            return Ok(None);
        };

        // Reading the body has answered `Expect: 100-continue`.
        parts.headers.remove(header::EXPECT);
        if !body.is_empty() && !is_plain_json(&parts.headers) {
            return Err(Rejection::Operation(OperationRefusal::MediaType));
        }

        match &self.operations.by {
            OperationSelector::Field(field) => self.by_field(field, body, parts, hooks).await,
            _ => self.by_tool(body, parts, hooks).await,
        }
    }

    /// Selects by a field at the top of a JSON body, such as `model`.
    async fn by_field(
        &self,
        field: &Arc<str>,
        body: Bytes,
        parts: &mut Parts,
        hooks: &mut impl AdmitHooks,
    ) -> Result<Option<usize>, Rejection> {
        if body.is_empty() {
            let stays_with_route = self.note_shown_models(field, parts, hooks)?;
            if stays_with_route {
                return Ok(None);
            }
        }

        let name = field.clone();
        let in_body = hooks
            .work_on_body(body.clone(), move |body| operation_name::field(body, &name))
            .await?;
        let value = self.operation_name(field, in_body);

        let Some(position) = find(self.operations, value.as_deref())? else {
            if body.is_empty() && is_plain_preflight(self.route, field, self.checked, parts) {
                return Ok(None);
            }
            return Err(Rejection::Operation(OperationRefusal::Unknown));
        };

        let named = NamedOperation {
            operations: self.operations,
            position,
            field: field.clone(),
            value,
            identity: self.identity,
        };
        let live = &self.route.operations[position];
        named
            .check_other_places(live, body, self.checked, parts, hooks)
            .await?;

        Ok(Some(position))
    }

    /// Notes in `parts` which models the caller may see, if it asks for their list or for one of
    /// them. Returns whether the route itself serves the request.
    fn note_shown_models(
        &self,
        field: &str,
        parts: &mut Parts,
        hooks: &impl RequestFacts,
    ) -> Result<bool, Rejection> {
        // The caller asks for the list. If it may also use models that the route does not name, the
        // request goes on to select an operation.
        if operation_list::is_for_models(field, &parts.method, self.checked) {
            let shown = self.shown_operations(parts, hooks);
            let has_others = shown.has(OTHER_OPERATIONS);
            parts.extensions.insert(shown);
            if !has_others {
                return Ok(true);
            }
        }

        let Some(model) = operation_list::asked_model(field, self.checked) else {
            return Ok(false);
        };

        // The caller asks about one model. One that it may not use is answered as unknown.
        let mut shown = self.shown_operations(parts, hooks);
        let is_listed = self.operations.names().any(|name| name == model);
        if is_listed && !shown.has(&model) {
            return Err(Rejection::Operation(OperationRefusal::Unknown));
        }

        if parts.method == Method::GET && shown.is_described_by_route(&model, self.route) {
            shown.only = Some(model);
            parts.extensions.insert(shown);
            return Ok(true);
        }

        Ok(false)
    }

    /// Returns the name of the requested operation: that of the model in the path, unless the body
    /// has another value in `field`.
    fn operation_name(&self, field: &str, in_body: Option<String>) -> Option<String> {
        let in_path = models_in_path(field, self.route, self.identity, self.checked);
        let Some(model) = in_path.first() else {
            return in_body;
        };

        // A body with `models/NAME` agrees with `NAME` in the path.
        match in_body {
            Some(value) if value.strip_prefix("models/") != Some(model) => Some(value),
            _ => Some(operation_of(model, self.operations)),
        }
    }

    /// Selects by the tool that an MCP message calls.
    async fn by_tool(
        &self,
        body: Bytes,
        parts: &mut Parts,
        hooks: &mut impl AdmitHooks,
    ) -> Result<Option<usize>, Rejection> {
        let message = hooks
            .work_on_body(body, operation_name::mcp_message)
            .await?;
        if let Some(id) = &message.id
            && message.method.is_some()
        {
            parts.extensions.insert(McpRequestId(id.clone()));
        }
        mcp::check_headers(&message, &parts.headers)?;

        if self.operations.routes.is_empty() {
            return Ok(None);
        }

        // A resumed stream may carry the response to an earlier `tools/list`.
        let is_resumed = parts.method == Method::GET && parts.headers.contains_key("last-event-id");
        if is_resumed || message.method.as_deref() == Some("tools/list") {
            let shown = self.shown_operations(parts, hooks);
            parts.extensions.insert(shown);
        }

        let Some(tool) = message.tool else {
            return Ok(None);
        };
        match find(self.operations, Some(&tool))? {
            Some(position) => Ok(Some(position)),
            None => Err(Rejection::Operation(OperationRefusal::UnknownTool)),
        }
    }

    /// Returns the operations that a list shows to this caller: those that it may use, unless a
    /// lookup says otherwise when it does.
    fn shown_operations(&self, parts: &Parts, hooks: &impl RequestFacts) -> ShownOperations {
        let are_shown = self.route.operations.iter().map(|operation| {
            let request = conditions::Request {
                live: operation,
                checked: self.checked,
                parts,
                identity: self.identity,
            };
            check_caller(operation, self.identity, self.checked).is_ok()
                && conditions::may_hold(request, hooks)
        });

        ShownOperations {
            operations: self.operations.clone(),
            only: None,
            are_shown: are_shown.collect(),
        }
    }
}

/// Whether the request is a preflight that each service gets as such, and from which none can read
/// an operation.
fn is_plain_preflight(
    route: &LiveRoute,
    field: &str,
    checked: &CheckedRequest<'_>,
    parts: &Parts,
) -> bool {
    if cors::preflight_method(parts).is_none() {
        return false;
    }

    let fallbacks = route.fallbacks().map(|fallback| &*fallback.route);
    let stays_options = fallbacks
        .chain([route])
        .all(|live| live.route.request.method_for(&parts.method) == Method::OPTIONS);
    let overrides_method = METHOD_OVERRIDES
        .iter()
        .any(|name| parts.headers.contains_key(*name));

    stays_options
        && !overrides_method
        && !parameters(&checked.query).any(|(name, _)| may_name_method_or_field(&name, field))
}

fn may_name_method_or_field(parameter: &str, field: &str) -> bool {
    parameter == "_method"
        || parameter
            .split(['[', '.'])
            .any(|part| operation_name::is_same_name(part, field))
}

/// The names and values of a query, unescaped.
fn parameters(query: &str) -> impl Iterator<Item = (String, String)> {
    query
        .split(['&', ';'])
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .map(|(name, value)| (unescaped(name), unescaped(value)))
}

fn unescaped(text: &str) -> String {
    String::from_utf8_lossy(&unescape(text)).into_owned()
}

/// The operation that a field of the body has named.
struct NamedOperation<'a> {
    operations: &'a BodyOperations,
    position: usize,
    field: Arc<str>,
    value: Option<String>,
    identity: Option<&'a Identity>,
}

impl NamedOperation<'_> {
    /// Refuses a request from which the endpoint may read another operation. Many frameworks merge
    /// the query into the body, and a gRPC message also takes fields from the path, and under their
    /// JSON names.
    async fn check_other_places(
        self,
        live: &LiveRoute,
        body: Bytes,
        checked: &CheckedRequest<'_>,
        parts: &Parts,
        hooks: &mut impl BodyHooks,
    ) -> Result<(), Rejection> {
        let names = FieldNames::new(live, checked, &parts.method);
        self.check_url(live, names.as_ref(), checked)?;

        // The remaining places exist only in a request that is translated to gRPC.
        let Some(names) = names else { return Ok(()) };
        let method = live.route.request.method_for(&parts.method);
        let has_message_in_query = method == Method::GET
            && ConnectForm::new(method, &parts.headers, &checked.query).is_some();
        if has_message_in_query || self.differs_in_path(live, method, checked) {
            return Err(UnclearBody::UrlDiffers.into());
        }

        let field = self.field;
        let is_other_name = move |name: &str| name != &*field && names.are_same(&field, name);
        let has_other_name = hooks
            .work_on_body(body, |body| operation_name::has_member(body, is_other_name))
            .await;

        if has_other_name {
            Err(UnclearBody::OtherCase.into())
        } else {
            Ok(())
        }
    }

    /// Refuses a URL that names another operation than the body, as in `?model=other` or
    /// `/models/other:generateContent`. `names` are those of a gRPC message.
    fn check_url(
        &self,
        live: &LiveRoute,
        names: Option<&FieldNames>,
        checked: &CheckedRequest<'_>,
    ) -> Result<(), UnclearBody> {
        for (name, value) in parameters(&checked.query) {
            if self.is_field(&name, names) && !live.route.request.removes_parameter(name.as_bytes())
            {
                self.check_is_named_by(&value)?;
            }
        }

        for model in models_in_path(&self.field, live, self.identity, checked) {
            self.check_is_named_by(&operation_of(&model, self.operations))?;
        }

        Ok(())
    }

    fn check_is_named_by(&self, name_in_url: &str) -> Result<(), UnclearBody> {
        if find(self.operations, Some(name_in_url))? != Some(self.position) {
            return Err(UnclearBody::UrlDiffers);
        }
        Ok(())
    }

    /// Whether an endpoint may take a query parameter for the field. `names` are those of a gRPC
    /// message.
    fn is_field(&self, parameter: &str, names: Option<&FieldNames>) -> bool {
        let before_brackets = parameter.split('[').next().unwrap_or_default();
        if operation_name::is_same_name(before_brackets, &self.field) {
            return true;
        }
        let Some(names) = names else {
            return false;
        };

        // The body may be one field of the message, and a parameter then has that field's name in
        // front, as in `request.model`.
        names.are_same(&self.field, parameter)
            || parameter
                .split('.')
                .any(|part| operation_name::is_same_name(part, &self.field))
    }

    /// Whether the path of a call that is translated to gRPC gives the field another value.
    fn differs_in_path(
        &self,
        live: &LiveRoute,
        method: &Method,
        checked: &CheckedRequest<'_>,
    ) -> bool {
        let owner = PathOwner::Caller(self.identity, checked);
        let Ok(path) = transform::rewritten_path(&live.route, &checked.path, owner) else {
            return false;
        };
        let Ok(path) = PathAndQuery::try_from(&*path) else {
            return false;
        };

        let value_in_body = |names: &[&str]| match names {
            [only] if operation_name::is_same_name(only, &self.field) => Some(self.value.clone()),
            _ => None,
        };
        live.sides()
            .iter()
            .filter_map(|to| to.service.methods.as_ref()?.transcoder())
            .map(|transcoder| transcoder.with_fields(method, &path, value_in_body))
            .any(|changed| !matches!(changed, Ok(None)))
    }
}

/// Returns the models that the caller has chosen in the path. Providers that have one there ignore
/// the body's `model`.
fn models_in_path(
    field: &str,
    live: &LiveRoute,
    identity: Option<&Identity>,
    checked: &CheckedRequest<'_>,
) -> Vec<String> {
    if field != "model" {
        return Vec::new();
    }
    let Ok(sent) = transform::rewritten_path(
        &live.route,
        &checked.path,
        PathOwner::Caller(identity, checked),
    ) else {
        return Vec::new();
    };

    let chosen_by_caller = without_literals(&checked.path.text, live);
    let mut models = model_paths::models(&String::from_utf8_lossy(&unescape(&sent)));
    models.retain(|model| {
        !is_written_by_route(model, live) && mentions_model(&chosen_by_caller, model, live)
    });
    models
}

/// Returns a path, unescaped, without the segments that the route's `match` spells out. The route's
/// own text may name a model too, in `match` or in `request.path`.
fn without_literals(path: &str, live: &LiveRoute) -> String {
    let mut rest = unescaped(path);
    for segment in &live.route.matcher.path.segments {
        if let PathSegment::Literal(literal) = segment {
            let with_final_slash = format!("{}/", rest.trim_end_matches('/'));
            rest = with_final_slash.replacen(&format!("/{literal}/"), "/", 1);
        }
    }

    rest
}

/// Whether `request.path` spells out the whole name of a model.
fn is_written_by_route(model: &str, live: &LiveRoute) -> bool {
    let Some(PathRewrite::To(template)) = &live.route.request.path else {
        return false;
    };

    let spellings = [format!("/{model}/"), format!("/{model}:")];
    template.0.iter().any(|part| match part {
        PathTemplatePart::Literal(text) => spellings.iter().any(|name| text.contains(name)),
        PathTemplatePart::Capture(_) | PathTemplatePart::Value(_) => false,
    })
}

/// Whether a segment of a path is a part of a model's name, alone or as in `NAME:generateContent`.
/// Without `request.path`, it has to be a whole segment of the name.
fn mentions_model(path: &str, model: &str, live: &LiveRoute) -> bool {
    let may_be_part = matches!(live.route.request.path, Some(PathRewrite::To(_)));
    let names = path.split(['/', ';']).flat_map(|segment| {
        [
            segment,
            segment.rsplit_once(':').map_or("", |(name, _)| name),
        ]
    });

    names.filter(|name| !name.is_empty()).any(|name| {
        if may_be_part {
            model.contains(name)
        } else {
            model.split('/').any(|own| own == name)
        }
    })
}

/// Returns the name of a model's operation. Gemini's bodies call it `models/NAME`.
fn operation_of(model: &str, operations: &BodyOperations) -> String {
    let listed = operations
        .names()
        .find(|name| name.strip_prefix("models/") == Some(model));
    listed.unwrap_or(model).to_string()
}

/// Returns the position of the operation that `value` names. Refuses a value that an endpoint could
/// take for a listed name.
fn find(operations: &BodyOperations, value: Option<&str>) -> Result<Option<usize>, UnclearBody> {
    if let Some(value) = value
        && operations.names().all(|name| name != value)
        && operation_name::has_lookalike(value, operations.names())
    {
        return Err(UnclearBody::OtherCase);
    }

    Ok(operations.position(value))
}

/// Checks a caller against an operation's network and access rules. A caller that has passed the
/// route without a credential has none of the scopes of an operation, unless its network needs
/// none.
fn check_caller(
    operation: &LiveRoute,
    identity: Option<&Identity>,
    checked: &CheckedRequest<'_>,
) -> Result<(), Rejection> {
    let route = &operation.route;
    limits::check_network(&route.networks, checked.origin.client_ip)?;

    let is_enforced = route
        .providers
        .iter()
        .any(|provider| provider.mode == LimitMode::Enforce);
    if !is_enforced || identify::is_exempt(&route.access, checked) {
        return Ok(());
    }

    match identity {
        Some(identity) => identity
            .check_access(&route.access)
            .map_err(Rejection::Forbidden),
        None if route.access.is_empty() => Ok(()),
        None => Err(Rejection::Forbidden(AccessDenial::Scope)),
    }
}

/// Whether the headers declare one type for the body, which is JSON in UTF-8, and no compression.
fn is_plain_json(headers: &HeaderMap) -> bool {
    let mut types = headers.get_all(header::CONTENT_TYPE).iter();
    let (Some(content_type), None) = (types.next(), types.next()) else {
        return false;
    };

    let mut codings = headers.get_all(header::CONTENT_ENCODING).iter();
    content_type.to_str().is_ok_and(is_json_in_utf8)
        && codings.all(|coding| coding.as_bytes().eq_ignore_ascii_case(b"identity"))
}

fn is_json_in_utf8(content_type: &str) -> bool {
    const TYPES: [&str; 2] = ["application/json", "application/json-rpc"];
    const PARAMETERS: [&str; 4] = ["", "charset=utf-8", "charset=\"utf-8\"", "charset=utf8"];

    let mut pieces = content_type
        .split(';')
        .map(|piece| piece.trim().to_ascii_lowercase());
    pieces
        .next()
        .is_some_and(|kind| TYPES.contains(&kind.as_str()))
        && pieces.all(|parameter| PARAMETERS.contains(&parameter.as_str()))
}
