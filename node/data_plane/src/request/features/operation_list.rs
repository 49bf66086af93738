//! Shows a caller only the operations that it may use: the tools in MCP's `tools/list`, and the
//! models at `/v1/models`.
//!
//! A route names such operations in its configuration. `OTHER_OPERATIONS` stands for all that it
//! does not name.

use super::{bodies, cache::StoredBodyId, whole_response};
use crate::request::{
    rejection::Rejection,
    state::{
        admitted::AdmittedRequest, context::RequestContext, head::CheckedRequest,
        response_body::ResponseBody,
    },
};
use ::bodies::{
    content_head::{self, ContentHead},
    event_filter::EventFilter as _,
    model_list,
    tool_list::{self, ToolFilter},
};
use bytes::Bytes;
use config::{BodyOperations, DirectResponse, OTHER_OPERATIONS, ServiceName, percent};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header, request::Parts};
use live::snapshot::LiveRoute;
use std::sync::LazyLock;

/// A request extension that says, for each operation of the route, whether the caller may use it.
#[derive(Clone)]
pub(crate) struct ShownOperations {
    pub(crate) operations: BodyOperations,
    /// One flag for each of `operations`, in their order.
    pub(crate) are_shown: Vec<bool>,
    /// The model that a request for `…/models/NAME` asks about. `None` if it asks for the list.
    pub(crate) only: Option<String>,
}

impl ShownOperations {
    /// Whether the caller may use the operation with this name.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.operations
            .position(Some(name))
            .is_some_and(|position| self.are_shown[position])
    }

    fn into_predicate(self) -> impl Fn(&str) -> bool + Send + Sync {
        move |name| self.has(name)
    }

    /// Whether shoal itself answers a request for `…/models/NAME`. It does for a model that the
    /// route names and the caller may use, unless the request can go to the model's own service.
    /// That is only so if the same service gets the `OTHER_OPERATIONS`, and the caller may use
    /// those.
    pub(crate) fn is_described_by_route(&self, model: &str, route: &LiveRoute) -> bool {
        let is_named =
            model != OTHER_OPERATIONS && self.operations.names().any(|name| name == model);
        let is_forwarded = self.has(OTHER_OPERATIONS)
            && self.service_of(model, route) == self.service_of(OTHER_OPERATIONS, route);
        is_named && self.has(model) && !is_forwarded
    }

    fn service_of<'r>(&self, name: &str, route: &'r LiveRoute) -> Option<&'r ServiceName> {
        let operation = &route.operations[self.operations.position(Some(name))?];
        Some(&operation.sides().first()?.service.service.name)
    }
}

/// Returns `NAME` of a path `…/models/NAME`; it may contain slashes. `field` is the field of
/// request bodies that names the route's operations, and has to be `model`.
pub(crate) fn asked_model(field: &str, checked: &CheckedRequest<'_>) -> Option<String> {
    if field != "model" {
        return None;
    }

    let (_, name) = checked.path.text.split_once("/models/")?;
    String::from_utf8(percent::decode(name.as_bytes()).to_vec()).ok()
}

/// Whether the request asks for the list of models. `field` is the field of request bodies that
/// names the route's operations.
pub(crate) fn is_for_models(field: &str, method: &Method, checked: &CheckedRequest<'_>) -> bool {
    field == "model"
        && method == Method::GET
        && checked
            .path
            .match_text()
            .trim_end_matches('/')
            .ends_with("/models")
}

/// Returns the response to a request for models that goes to no service, because the caller may use
/// only those that the route names. It is an empty list, to which [`finish`] adds those models.
#[cold]
pub(crate) fn own_answer(live: &LiveRoute, parts: &Parts) -> Option<&'static DirectResponse> {
    static EMPTY: LazyLock<DirectResponse> = LazyLock::new(|| DirectResponse {
        status: 200,
        template: None,
        body: model_list::EMPTY.into(),
        content_type: HeaderValue::from_static("application/json"),
    });

    let asks_for_models = live.has_body_operations
        && !live.is_mcp
        && parts.extensions.get::<ShownOperations>().is_some();
    if asks_for_models { Some(&EMPTY) } else { None }
}

/// Asks the endpoint for the whole list, uncompressed, so that it can be filtered.
#[cold]
pub(crate) fn ask(parts: &mut Parts) {
    if parts.extensions.get::<ShownOperations>().is_some() {
        parts.headers.insert(
            header::ACCEPT_ENCODING,
            HeaderValue::from_static("identity"),
        );
        parts.headers.remove(header::RANGE);
    }
}

/// Removes from the list in a response the operations that the caller may not use.
pub(crate) async fn finish(
    response: &mut Response<ResponseBody>,
    admitted: &AdmittedRequest<'_>,
    parts: &mut Parts,
    context: &mut RequestContext,
) -> Result<(), Rejection> {
    let Some(shown) = parts.extensions.remove::<ShownOperations>() else {
        return Ok(());
    };
    if response.status() != StatusCode::OK {
        return Ok(());
    }

    let live = admitted.live_route;
    let is_stream = response
        .headers()
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"text/event-stream"));

    // A resumed stream may repeat the list at any time, and need not end.
    if live.is_mcp && is_stream && parts.method == Method::GET {
        if ContentHead::from_headers(response.headers()).is_packed() {
            return Err(Rejection::ResponseBody);
        }

        let event_max = live.route.response.body_max() as usize;
        let filter = ToolFilter::new(shown.into_predicate(), event_max);
        content_head::describe(response.headers_mut(), None, None);
        mark_private(response.headers_mut());
        response.body_mut().filter_events(Box::new(filter));
        return Ok(());
    }

    let whole = whole_response::read(response, live.route.response.body_max(), context)
        .await?
        .bytes;
    response.extensions_mut().remove::<StoredBodyId>();

    let listed = if live.is_mcp {
        bodies::run_on_thread(move || tools(&whole, is_stream, shown), context)
            .await
            .ok_or(Rejection::ResponseBody)?
    } else {
        // A response that is no list of models is passed on unchanged.
        let Some(listed) = bodies::run_on_thread(move || models(&whole, &shown), context).await
        else {
            return Ok(());
        };
        listed.into()
    };

    let headers = response.headers_mut();
    content_head::describe(headers, Some(listed.len()), None);
    mark_private(headers);
    *response.body_mut() = ResponseBody::whole(listed);

    Ok(())
}

fn mark_private(headers: &mut HeaderMap) {
    headers.remove(header::ETAG);
    headers.insert(
        header::CACHE_CONTROL,
        HeaderValue::from_static("private, no-store"),
    );
}

/// Returns the list of models that the caller may use, including those that the route names, or the
/// entry of the one model that was asked for. `None` if `body` is no list of models.
fn models(body: &[u8], shown: &ShownOperations) -> Option<String> {
    if let Some(model) = &shown.only {
        return Some(model_list::entry(model));
    }

    let named_by_route = shown
        .operations
        .names()
        .filter(|name| *name != OTHER_OPERATIONS);
    model_list::filtered(str::from_utf8(body).ok()?, named_by_route, |model| {
        shown.has(model)
    })
}

/// The answer to `tools/list` without the tools that the caller may not call. `None` if it cannot
/// be read.
fn tools(body: &[u8], is_stream: bool, shown: ShownOperations) -> Option<Bytes> {
    if !is_stream {
        let text = str::from_utf8(body).ok()?;
        return tool_list::filtered(text, |tool| shown.has(tool)).map(Bytes::from);
    }

    let mut filter = ToolFilter::new(shown.into_predicate(), usize::MAX);
    let is_last = true;
    filter.pass(body, is_last).ok()
}
