//! Checks the head of a request on a route that validates or edits bodies, and finds the rules for
//! its body. Nothing here waits, so `shoal explain` runs the same code.
//!
//! A check in shadow mode reports a violation, but lets the request pass.

use super::variables::RequestValues;
use crate::request::{
    rejection::Rejection,
    state::admitted::{AdmittedRequest, ResolvedAction},
    values::{cookies, template_context::TemplateContext},
};
use bodies::{
    content_head::ContentHead,
    fault::{BodyFault, VIOLATIONS_MAX},
    memory::MemoryBudget,
    parameters::{self, QueryPairs, Sent},
    work::{BodyRules, BodySide, BodyWork},
};
use bytes::Bytes;
use config::{ApiParameter, LimitMode, ParameterPlace, Route, RouteOperation, is_identity_header};
use http::{HeaderMap, Method, header, request::Parts, uri::PathAndQuery};
use live::snapshot::LiveRoute;
use outbound::added_headers::added_names;
use std::sync::Arc;
use telemetry::request_id::RequestId;
use transcoding::ConnectForm;

const NO_OPERATION: &str = "operation not found in the OpenAPI document";

/// What the OpenAPI document of a service says about a request.
enum ServiceOperation {
    /// The route does not check requests against a document of its service.
    NoDocument,
    Found(RouteOperation),
    /// The document has no such operation. `allowed` are the methods that it has for the path.
    Unknown {
        allowed: Vec<Method>,
    },
}

/// A request as the checks and edits of its body see it.
pub(super) struct IncomingRequest<'a> {
    pub(super) live: &'a LiveRoute,
    pub(super) template: TemplateContext<'a>,
    pub(super) method: &'a Method,
    /// The headers and the query as the caller sent them.
    pub(super) headers: &'a HeaderMap,
    pub(super) query: &'a str,
    /// The path and query as the endpoint gets them.
    pub(super) target: &'a PathAndQuery,
    /// Whether the request becomes a gRPC call.
    pub(super) is_protobuf: bool,
}

impl<'a> IncomingRequest<'a> {
    /// Collects what body checks need of an admitted request. Returns `None` if the request is not
    /// forwarded.
    pub(super) fn new(
        admitted: &'a AdmittedRequest<'a>,
        parts: &'a Parts,
        request_id: &'a RequestId,
    ) -> Option<Self> {
        let AdmittedRequest {
            live_route: live,
            checked,
            identity,
            action: ResolvedAction::Forward(target),
            ..
        } = admitted
        else {
            return None;
        };

        Some(Self {
            live,
            template: TemplateContext {
                route: &live.route,
                checked,
                identity: identity.as_deref(),
                request_id,
            },
            method: live.route.request.method_for(&parts.method),
            headers: &parts.headers,
            query: &checked.query,
            target: &target.path,
            is_protobuf: target.to.service.methods.is_some(),
        })
    }

    /// Whether requests of this HTTP method usually have a body.
    pub(super) fn method_has_body(&self) -> bool {
        matches!(*self.method, Method::POST | Method::PUT | Method::PATCH)
    }

    /// Looks the request up in the OpenAPI document of the route's service. That applies where a
    /// fallback or an operation sends the request to a service with a document of its own.
    fn service_operation(&self) -> ServiceOperation {
        let Some(document) = self.live.route.service_document() else {
            return ServiceOperation::NoDocument;
        };
        let Some(path) = document.below_base(self.target.path()) else {
            return ServiceOperation::Unknown {
                allowed: Vec::new(),
            };
        };

        match document.used.document.find(self.method, path) {
            Ok(index) => ServiceOperation::Found(RouteOperation {
                document: document.clone(),
                index,
                has_settings: false,
                has_policies: false,
            }),
            Err(allowed) => ServiceOperation::Unknown { allowed },
        }
    }

    /// Returns a copy of the route that checks bodies against `operation` instead of its own.
    fn route_with(&self, operation: Option<Box<RouteOperation>>) -> Arc<Route> {
        Arc::new(Route {
            operation,
            ..Route::clone(&self.live.route)
        })
    }

    /// Returns the checks and edits that apply to the request's body.
    pub(super) fn rules(&self) -> BodyRules {
        let route = match self.service_operation() {
            ServiceOperation::NoDocument => self.live.route.clone(),
            ServiceOperation::Found(operation) => self.route_with(Some(Box::new(operation))),
            ServiceOperation::Unknown { .. } => self.route_with(None),
        };

        BodyRules {
            route,
            side: BodySide::Request {
                has_body: self.method_has_body(),
            },
            head: ContentHead::from_headers(self.headers),
            is_checked: false,
        }
    }

    /// Collects all that the checks and edits of `body` need, so that another thread can run them.
    pub(super) fn work(
        &self,
        rules: BodyRules,
        body: Bytes,
        memory: &MemoryBudget,
        masks_secrets: bool,
    ) -> BodyWork {
        self.values(masks_secrets)
            .work(rules, body, self.is_protobuf, memory)
    }

    /// Returns the values of the request that edits and templates can write into a body.
    pub(super) fn values(&self, masks_secrets: bool) -> RequestValues<'a> {
        RequestValues {
            template: self.template,
            method: self.method,
            headers: self.headers,
            status: None,
            masks_secrets,
        }
    }

    /// Rejects a request if its head alone shows that it is invalid for the route. Returns the
    /// violation that a check in shadow mode has found, if any. Only the parameters that
    /// `is_checked` accepts are validated.
    pub(super) fn check_head(
        &self,
        is_checked: &dyn Fn(&ApiParameter) -> bool,
    ) -> Result<Option<String>, Rejection> {
        let route = &self.live.route;
        if !route.request.body.is_empty() || !route.response.body.is_empty() {
            self.check_editable()?;
        }

        // Each operation of an OpenAPI document has a route of its own. So a request that is still
        // on the route of the whole document matches none of them.
        if let Some(operations) = &route.operations
            && operations.document.used.mode == LimitMode::Shadow
            && self.method != Method::OPTIONS
        {
            return Ok(Some(NO_OPERATION.into()));
        }

        let service_operation = match self.service_operation() {
            ServiceOperation::NoDocument => None,
            ServiceOperation::Found(operation) => Some(operation),
            ServiceOperation::Unknown { allowed } => return self.check_unknown_operation(allowed),
        };
        let Some(operation) = service_operation.as_ref().or(route.operation.as_deref()) else {
            return Ok(None);
        };

        let Err(fault) = self.check_parameters(operation, is_checked) else {
            return Ok(None);
        };
        if operation.document.used.mode == LimitMode::Enforce {
            return Err(fault.into());
        }

        Ok(Some(fault.operator_text()))
    }

    /// Rejects requests that would get past the route's body edits: upgrades, gRPC calls, and
    /// Connect calls with their message in the query.
    fn check_editable(&self) -> Result<(), Rejection> {
        if self.template.checked.head.upgrade.is_some() {
            return Err(Rejection::UpgradeNotAllowed);
        }

        let edits_message = self.is_protobuf && !self.live.route.request.body.is_empty();
        if transcoding::is_grpc_content(self.headers)
            || (edits_message && self.has_message_in_query())
        {
            let expected = "application/json, with the message in the body";
            return Err(BodyFault::MediaType(expected.into()).into());
        }

        Ok(())
    }

    /// Decides about a request that the service's OpenAPI document does not describe. `allowed` has
    /// the methods that the document has for its path.
    fn check_unknown_operation(&self, allowed: Vec<Method>) -> Result<Option<String>, Rejection> {
        let is_preflight = self.method == Method::OPTIONS
            && self
                .headers
                .contains_key(header::ACCESS_CONTROL_REQUEST_METHOD);
        if is_preflight && !allowed.is_empty() {
            return Ok(None);
        }

        if let Some(document) = self.live.route.service_document()
            && document.used.mode == LimitMode::Shadow
        {
            return Ok(Some(NO_OPERATION.into()));
        }

        Err(Rejection::NoOperation(allowed))
    }

    /// Whether the request is a Connect call by `GET`, which has its message in the query.
    fn has_message_in_query(&self) -> bool {
        if self.method != Method::GET {
            return false;
        }

        let query = self.target.query().unwrap_or_default();
        ConnectForm::new(self.method, self.headers, query).is_some()
    }

    fn check_parameters(
        &self,
        operation: &RouteOperation,
        is_checked: &dyn Fn(&ApiParameter) -> bool,
    ) -> Result<(), BodyFault> {
        let checked = self.template.checked;
        let described = operation.described();
        // A service's document describes the path that the endpoint gets; a route's document
        // describes the one that the caller sends.
        let path = if operation.document.is_of_service {
            self.target.path()
        } else {
            &checked.path.text
        };

        let path = operation.document.below_base(path).unwrap_or_default();
        let mut query = QueryPairs::from_query(self.query);
        if self.is_protobuf {
            query.respell(&described.parameters);
        }

        let mut violations = Vec::new();
        for parameter in &described.parameters {
            if !is_checked(parameter) || self.is_handled_by_route(parameter) {
                continue;
            }

            let name = &*parameter.name;
            let sent = match parameter.place {
                ParameterPlace::Query => Sent::Query(&query),
                ParameterPlace::Path => {
                    Sent::Texts(described.path.parameter(path, name).into_iter().collect())
                }
                ParameterPlace::Header => Sent::Texts(self.header_values(name)),
                ParameterPlace::Cookie => Sent::Texts(self.cookie_values(name)),
            };
            parameters::check(parameter, &sent, &mut violations);
        }

        violations.truncate(VIOLATIONS_MAX);

        if violations.is_empty() {
            Ok(())
        } else {
            Err(BodyFault::Invalid(violations))
        }
    }

    fn header_values(&self, name: &str) -> Vec<String> {
        let lines = self.headers.get_all(name).iter();
        lines
            .map(|line| String::from_utf8_lossy(line.as_bytes()).into_owned())
            .collect()
    }

    fn cookie_values(&self, name: &str) -> Vec<String> {
        cookies::cookies(self.headers, name)
            .map(|value| String::from_utf8_lossy(&cookies::decoded_cookie(value)).into_owned())
            .collect()
    }

    /// Whether shoal itself writes or removes the parameter, so that what the caller has sent does
    /// not count.
    pub(super) fn is_handled_by_route(&self, parameter: &ApiParameter) -> bool {
        let name = &*parameter.name;

        match parameter.place {
            ParameterPlace::Path => false,
            ParameterPlace::Cookie => {
                let cookies = &self.live.places.credential_cookies;
                cookies.iter().any(|cookie| **cookie == *name)
            }
            ParameterPlace::Query => self.handles_query_parameter(name),
            ParameterPlace::Header => self.handles_header(name),
        }
    }

    fn handles_query_parameter(&self, name: &str) -> bool {
        let live = self.live;
        let mut credentials = live
            .providers
            .iter()
            .filter_map(|live| live.provider.query.as_ref())
            .chain(&live.places.other_key_parameters);

        live.route.request.removes_parameter(name.as_bytes())
            || credentials.any(|credential| **credential == *name)
    }

    fn handles_header(&self, name: &str) -> bool {
        let live = self.live;
        let edits = &live.route.request.headers;
        let mut added_or_removed = edits
            .add
            .iter()
            .map(|(name, _)| name)
            .chain(&live.places.other_key_headers)
            .chain(&live.places.service_headers);

        edits.removes_original(name)
            || live
                .providers
                .iter()
                .any(|live| live.provider.header == name)
            || added_or_removed.any(|handled| handled == name)
            || added_names().iter().any(|added| added == name)
            || matches!(
                name,
                "host" | "content-length" | "traceparent" | "tracestate"
            )
            || is_identity_header(name)
    }
}
