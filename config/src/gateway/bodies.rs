//! A route's settings for validating and transforming bodies, and the operations of its OpenAPI
//! document.

use crate::{
    ApiDocument, ApiOperation, ApiSegment, BodySchema, BodyTemplate, CatchAll, JsonPath, LimitMode,
    PathPattern, PathRewrite, PathSegment, Route, RouteId, RouteMatcher, Secret, ValueTemplate,
    ValueTemplatePart, gateway::common_requests::CommonRequests,
};
use http::Method;
use serde::Serialize;
use std::sync::Arc;

/// The maximum size in bytes of a body that is read into memory as a whole, whatever limit a route
/// sets.
pub const WHOLE_BODY_MAX: u64 = 64 << 20;

/// One step in transforming a request or response body. Each step gets the result of the previous
/// one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum BodyStep {
    /// Converts XML to JSON, for the steps after it.
    Xml(Arc<XmlConversion>),
    Json(Arc<JsonEdits>),
    Template(Arc<BodyTemplate>),
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize)]
pub struct XmlConversion {
    /// The elements that become a list even if there is only one.
    pub lists: Vec<XmlList>,
}

/// Local names of XML elements.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize)]
pub struct XmlList {
    /// With a parent, the list exists there even if it is empty, and nowhere else.
    pub parent: Option<Arc<str>>,
    pub item: Arc<str>,
}

/// Edits of a JSON body, applied in the order of this struct's fields.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct JsonEdits {
    pub unwrap: Option<JsonPath>,
    /// The only fields that are kept. `None` keeps all.
    pub keep: Option<Vec<JsonPath>>,
    pub remove: Vec<JsonPath>,
    /// The fields to rename, as old and new path. Both paths have the same steps up to their last
    /// list or wildcard.
    pub rename: Vec<(JsonPath, JsonPath)>,
    pub set: Vec<(JsonPath, JsonSetValue)>,
    pub wrap: Option<JsonPath>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum JsonSetValue {
    /// A constant value for a JSON field, already serialized as JSON.
    Fixed(Arc<str>),
    Template(ValueTemplate),
    /// A string for a JSON field that comes from an environment variable or a file, and is treated
    /// as a secret.
    External(Secret),
    List(Vec<JsonSetValue>),
    Object(Vec<(Arc<str>, JsonSetValue)>),
}

impl JsonSetValue {
    /// Whether this value reveals something about the caller.
    pub fn is_personal(&self) -> bool {
        match self {
            Self::Fixed(_) | Self::External(_) => false,
            Self::Template(template) => template.0.iter().any(ValueTemplatePart::is_personal),
            Self::List(items) => items.iter().any(Self::is_personal),
            Self::Object(members) => members.iter().any(|(_, value)| value.is_personal()),
        }
    }
}

/// The schema that a route validates bodies against, from its `validate` key.
#[derive(Clone, Debug, Serialize)]
pub struct BodyValidation {
    /// The path of the schema file, as written in the configuration.
    pub file: Arc<str>,
    /// A hash of the schema file and of all files that it refers to.
    pub hash: Arc<str>,
    pub mode: LimitMode,
    #[serde(skip)]
    pub schema: Arc<BodySchema>,
}

/// The `openapi` setting of a route or service, as written in the configuration.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct OpenApiUse {
    #[serde(flatten)]
    pub document: Arc<ApiDocument>,
    pub mode: LimitMode,
    pub base_path: Option<Arc<str>>,
}

/// An OpenAPI document as one route uses it.
#[derive(PartialEq, Debug)]
pub struct RouteDocument {
    pub used: OpenApiUse,
    /// Whether the OpenAPI document describes requests as endpoints receive them, rather than as
    /// callers send them.
    pub is_of_service: bool,
    /// The path segments before the paths of the OpenAPI document. `None` matches any segment.
    pub base: Vec<Option<Arc<str>>>,
    /// The id of the route that uses the OpenAPI document.
    pub route: RouteId,
}

/// The copies of a route that serve single OpenAPI operations: one for each operation whose
/// requests the route can match.
#[derive(Clone, Debug)]
pub struct RouteOperations {
    pub document: Arc<RouteDocument>,
    /// One variant of the route for each OpenAPI operation, in the order of the document.
    pub routes: Vec<Arc<Route>>,
}

/// The OpenAPI operation that a per-operation variant of a route serves.
#[derive(Clone, Debug)]
pub struct RouteOperation {
    pub document: Arc<RouteDocument>,
    /// The index of the operation in the OpenAPI document.
    pub index: usize,
    /// Whether the route's `operations` table has settings for this operation.
    pub has_settings: bool,
    /// Whether the operation's settings go beyond `limit`, `cost`, `auth`, `scopes` and `roles`.
    pub has_policies: bool,
}

impl RouteDocument {
    /// The part of a request path that the OpenAPI document describes. `None` if the path does not
    /// begin with the base path.
    pub fn below_base<'p>(&self, path: &'p str) -> Option<&'p str> {
        let rest = self.base.iter().try_fold(path, |rest, wanted| {
            let rest = rest.strip_prefix('/')?;
            let (segment, rest) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            wanted
                .as_ref()
                .is_none_or(|wanted| {
                    *crate::percent::decode(segment.as_bytes()) == *wanted.as_bytes()
                })
                .then_some(rest)
        })?;
        Some(if rest.is_empty() { "/" } else { rest })
    }
}

impl RouteOperations {
    /// Returns the position in `routes` of the route for the operation that has this index in the
    /// OpenAPI document.
    pub fn position(&self, index: usize) -> Option<usize> {
        self.routes
            .binary_search_by_key(&Some(index), |route| {
                route.operation.as_ref().map(|operation| operation.index)
            })
            .ok()
    }
}

impl RouteOperation {
    pub fn described(&self) -> &ApiOperation {
        &self.document.used.document.operations[self.index]
    }

    /// Returns the operation's full path: the base, followed by its path in the OpenAPI document.
    pub fn path(&self) -> String {
        let base = self
            .document
            .base
            .iter()
            .flat_map(|segment| ["/", segment.as_deref().unwrap_or("*")]);
        base.chain([&*self.described().path.text]).collect()
    }
}

impl Route {
    /// Returns the routes for this route's versions and operations, including the operations of
    /// each version.
    pub fn inner_routes(&self) -> impl Iterator<Item = &Arc<Route>> {
        let versions = self.versions.iter().flat_map(|versions| &versions.routes);
        let with_operations = [self]
            .into_iter()
            .chain(versions.clone().map(|route| &**route));
        versions.chain(with_operations.flat_map(Self::operation_routes))
    }

    /// Returns this route, and then its [`Self::inner_routes`].
    pub fn with_inner_routes(&self) -> impl Iterator<Item = &Route> {
        std::iter::once(self).chain(self.inner_routes().map(Arc::as_ref))
    }

    /// Whether the route or one of its versions or operations caches responses.
    pub fn has_cache(&self) -> bool {
        self.cache.is_some() || self.inner_routes().any(|inner| inner.cache.is_some())
    }

    /// Returns a matcher for the requests that callers send for this route's OpenAPI operation. It
    /// may match more requests, for example if `request.path` replaces the path, so that the
    /// callers' paths cannot be derived from the operation's.
    pub fn operation_matcher(&self) -> Option<RouteMatcher> {
        let operation = self.operation.as_ref()?;
        let mut matcher = RouteMatcher::clone(&self.matcher);
        let document = &operation.document;
        let described = operation.described();
        matcher.methods = [described.method.clone()]
            .into_iter()
            .chain((described.method == Method::GET).then_some(Method::HEAD))
            .collect();

        matcher.methods.retain(|method| {
            self.matcher.methods.is_empty()
                || self.matcher.methods.contains(method)
                || method == described.method
        });

        let prefix = match &self.request.path {
            _ if !document.is_of_service => Vec::new(),
            Some(PathRewrite::To(_)) => return Some(matcher),
            Some(PathRewrite::StripPrefix(prefix)) => prefix
                .split('/')
                .skip(1)
                .map(|text| PathSegment::Literal(text.into()))
                .collect(),
            None => Vec::new(),
        };

        let any = || PathSegment::Capture("".into());

        // A route has its literals with escapes, and a document without.
        let literal = |text: &str| {
            let is_plain = text
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-._~:".contains(&byte));
            if is_plain {
                PathSegment::Literal(text.into())
            } else {
                any()
            }
        };

        let base = document
            .base
            .iter()
            .map(|segment| segment.as_deref().map_or_else(any, literal));

        let own = described.path.segments.iter().map(|segment| {
            if let ApiSegment::Literal(text) = segment {
                literal(text)
            } else {
                any()
            }
        });

        let catch_all = matches!(described.path.segments.last(), Some(ApiSegment::Rest(_)))
            .then(|| CatchAll("".into()));
        let path = PathPattern {
            segments: prefix.into_iter().chain(base).chain(own).collect(),
            catch_all,
            rest_begins: None,
            groups: None,
        };

        // The route may have only some of the operation's paths.
        let whole = RouteMatcher {
            path,
            ..matcher.clone()
        };

        Some(
            CommonRequests::new(&whole, &self.matcher).map_or(matcher.clone(), |common| {
                RouteMatcher {
                    path: common.path,
                    ..matcher
                }
            }),
        )
    }

    /// Returns the route's id or, for an operation, the id of the route or version that it belongs
    /// to.
    pub fn id_without_operation(&self) -> &RouteId {
        let of_document = self
            .operation
            .as_ref()
            .map(|operation| &operation.document.route);
        of_document
            .or_else(|| Some(&self.body_operation()?.route))
            .unwrap_or(&self.id)
    }
}
