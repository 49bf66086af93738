//! The request that a handler gets: how it reads the body, and answers a conditional request.

use super::{
    error::AdminError,
    etag::EntityTag,
    json::{json_body, json_response},
    operator::Operator,
    query::AdminQuery,
    reply::Reply,
    state::AdminState,
};
use crate::{
    analysis::{incidents::Acknowledgements, overview::Overview},
    console::Console,
    node::Node,
};
use bytes::Bytes;
use config::GatewayConfig;
use http::{Method, Response, StatusCode, header, request::Parts};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Map, Value};
use std::{sync::Arc, time::Instant};

/// The largest request body of the admin API, in bytes.
pub const BODY_MAX: usize = 64 * 1024;

/// The body of a request, read up to [`BODY_MAX`].
#[derive(Clone, Debug)]
pub enum AdminBody {
    Whole(Bytes),
    /// Longer than [`BODY_MAX`]; the rest was not read.
    TooLarge,
}

/// A request with everything that its response depends on.
pub(crate) struct AdminRequest<'a> {
    pub(crate) head: &'a Parts,
    pub(crate) body: &'a AdminBody,
    pub(crate) node: &'a Arc<Node>,
    pub(crate) console: &'a Console,
    pub(crate) overview: &'a Overview,
    pub(crate) acknowledgements: &'a Arc<Acknowledgements>,
    pub(crate) query: AdminQuery<'a>,
    pub(crate) operator: Operator,
    pub(crate) now: Instant,
}

impl<'a> AdminRequest<'a> {
    pub(crate) fn new(
        head: &'a Parts,
        body: &'a AdminBody,
        state: &'a AdminState,
        operator: Operator,
        now: Instant,
    ) -> Self {
        Self {
            head,
            body,
            node: &state.node,
            console: &state.console,
            overview: &state.overview,
            acknowledgements: &state.acknowledgements,
            query: AdminQuery::from_uri(&head.uri),
            operator,
            now,
        }
    }

    /// Returns the configuration that the node serves.
    pub(crate) fn gateway(&self) -> Arc<GatewayConfig> {
        self.node.snapshot.load().gateway.clone()
    }
}

pub(crate) fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

impl AdminRequest<'_> {
    /// Deserializes the JSON request body into the type that the admin API's table of paths
    /// declares for the operation.
    pub(crate) fn body<T: DeserializeOwned>(&self) -> Result<T, AdminError> {
        let json = self.json()?;

        // serde would take the items of a list for the fields.
        if json.is_array() {
            return Err(AdminError::InvalidBody {
                detail: "request body must be a JSON object".into(),
            });
        }

        serde_json::from_value(json).map_err(|error| AdminError::InvalidBody {
            detail: error.to_string(),
        })
    }

    /// The content with its `ETag`, or 304 if the caller has it already.
    pub(crate) fn tagged<T: Serialize>(&self, content: &T) -> Reply<T> {
        Reply::prepared(self.response_with_etag(content))
    }

    /// Parses the request body as JSON.
    pub(crate) fn json(&self) -> Result<Value, AdminError> {
        self.json_within(BODY_MAX)
    }

    pub(crate) fn json_within(&self, bytes_max: usize) -> Result<Value, AdminError> {
        if !self.has_media_type("application/json") {
            return Err(AdminError::MediaType);
        }

        let body = match self.body {
            AdminBody::Whole(body) if body.len() <= bytes_max => body,
            AdminBody::Whole(_) | AdminBody::TooLarge => return Err(AdminError::TooLarge),
        };

        serde_json::from_slice(body).map_err(|error| AdminError::NotJson {
            detail: error.to_string(),
        })
    }

    /// Whether the request has exactly this `Content-Type`. A web page of another site can send
    /// some media types without a CORS preflight, so each handler names the one that it takes.
    pub(crate) fn has_media_type(&self, media_type: &str) -> bool {
        let mut types = self.head.headers.get_all(header::CONTENT_TYPE).iter();
        let (Some(value), None) = (types.next(), types.next()) else {
            return false;
        };

        let essence = value
            .as_bytes()
            .split(|byte| *byte == b';')
            .next()
            .unwrap_or_default();

        essence
            .trim_ascii()
            .eq_ignore_ascii_case(media_type.as_bytes())
    }

    /// The content with its `ETag`, or 304 if the caller has it already.
    pub(crate) fn response_with_etag(&self, content: &impl Serialize) -> Response<Bytes> {
        let body = json_body(content);
        let tag = EntityTag::from_content(&body);
        self.tagged_response(json_response(body), &tag)
    }

    pub(crate) fn tagged_response(
        &self,
        mut response: Response<Bytes>,
        tag: &EntityTag,
    ) -> Response<Bytes> {
        if tag.matches_if_none_match(&self.head.headers) {
            response = Response::new(Bytes::new());
            *response.status_mut() = StatusCode::NOT_MODIFIED;
        }
        response.headers_mut().insert(header::ETAG, tag.header());
        response
    }
}

/// Deserializes a JSON request body, with `expected` as the error message because it says more than
/// serde's. A body that is not an object is read as an empty one.
pub(crate) fn fields_of<T: DeserializeOwned>(body: Value, expected: &str) -> Result<T, AdminError> {
    let body = if body.is_object() {
        body
    } else {
        Value::Object(Map::new())
    };

    serde_json::from_value(body).map_err(|_| AdminError::InvalidBody {
        detail: expected.into(),
    })
}
