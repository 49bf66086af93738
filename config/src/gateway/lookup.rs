//! Lookups: named reads from a service, whose JSON a route's conditions, placeholders and templates
//! can use.

use crate::{
    ByteSize, CachePolicy, HeaderEditValue, JsonSetValue, PathTemplate, RequestRewrite, Route,
    ServiceName, SourceLocation, ValueTemplate, XmlConversion,
};
use serde::Serialize;
use std::{sync::Arc, time::Duration};

#[derive(Clone, Debug)]
pub struct LookupConfig {
    pub name: Arc<str>,
    pub service: ServiceName,
    /// Has only literals and values.
    pub path: PathTemplate,
    /// Has only the headers and query parameters that are set.
    pub request: Arc<RequestRewrite>,
    /// The lookups whose results this one reads.
    pub needs: Vec<Arc<str>>,
    /// Whether it is asked about the request's path, or a part of it.
    pub reads_path: bool,
    pub cache: Option<Arc<CachePolicy>>,
    pub timeout: Duration,
    pub max_body: ByteSize,
    pub failure: LookupFailure,
    /// The statuses that end the caller's request with the same status.
    pub pass_statuses: Vec<u16>,
    pub xml: Arc<XmlConversion>,
    /// The captures that a route with this lookup must have.
    pub captures: Vec<Arc<str>>,
    /// The placeholders such as `{key}` that a capture of the same name would make ambiguous.
    pub variables: Vec<Arc<str>>,
    pub place: SourceLocation,
}

#[derive(Clone, Debug)]
pub struct LookupWithRoute {
    pub config: Arc<LookupConfig>,
    /// The internal route to the lookup's service. No request of a caller matches it.
    pub route: Arc<Route>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LookupFailure {
    Refuse,
    Pass,
}

impl LookupConfig {
    /// Whether both ask the same of the same service, and treat its answer alike.
    pub(crate) fn decides_like(&self, other: &Self) -> bool {
        (&self.name, &self.service, &self.path) == (&other.name, &other.service, &other.path)
            && (&self.request, &self.xml) == (&other.request, &other.xml)
            && (self.failure, &self.pass_statuses) == (other.failure, &other.pass_statuses)
    }

    /// Whether the service's answer alone can end a request.
    pub(crate) fn may_refuse(&self) -> bool {
        self.failure == LookupFailure::Refuse || !self.pass_statuses.is_empty()
    }
}

/// Compares everything except the source location.
impl PartialEq for LookupConfig {
    fn eq(&self, other: &Self) -> bool {
        self.decides_like(other)
            && (&self.cache, self.timeout, self.max_body)
                == (&other.cache, other.timeout, other.max_body)
    }
}

impl RequestRewrite {
    /// Returns the templates of the headers, query parameters and JSON fields that are set.
    pub fn set_templates(&self) -> Vec<(&ValueTemplate, SetIn)> {
        let mut templates: Vec<(&ValueTemplate, SetIn)> = Vec::new();
        for (_, value) in self.headers.set.iter().chain(&self.headers.add) {
            if let HeaderEditValue::Template { template, .. } = value {
                templates.push((template, SetIn::Header));
            }
        }
        templates.extend(self.query_templates.iter().map(|(_, it)| (it, SetIn::Text)));

        let of_edits = self.json_edits().flat_map(|edits| &edits.set);
        let mut values: Vec<&JsonSetValue> = of_edits.map(|(_, value)| value).collect();
        while let Some(value) = values.pop() {
            match value {
                JsonSetValue::Template(it) if it.0.len() == 1 => templates.push((it, SetIn::Json)),
                JsonSetValue::Template(it) => templates.push((it, SetIn::Text)),
                JsonSetValue::List(items) => values.extend(items),
                JsonSetValue::Object(members) => values.extend(members.iter().map(|(_, it)| it)),
                JsonSetValue::Fixed(_) | JsonSetValue::External(_) => {}
            }
        }

        templates
    }
}

/// Where a placeholder stands, which decides what values it can have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SetIn {
    Header,
    Text,
    /// Alone in a JSON field, where it keeps its type.
    Json,
}
