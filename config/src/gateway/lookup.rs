//! Lookups: named reads from a service, whose JSON a route's conditions, placeholders and templates
//! can use.

use crate::{
    ByteSize, CachePolicy, PathTemplate, RequestRewrite, Route, ServiceName, SourceLocation,
    XmlConversion,
};
use serde::Serialize;
use serde_json::Value;
use std::{fmt, sync::Arc, time::Duration};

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
    pub cache: Option<Arc<CachePolicy>>,
    pub timeout: Duration,
    pub max_body: ByteSize,
    pub failure: LookupFailure,
    /// The statuses that end the caller's request with the same status.
    pub pass_statuses: Vec<u16>,
    pub xml: Arc<XmlConversion>,
    /// The captures that a route with this lookup must have.
    pub(crate) captures: Vec<Arc<str>>,
    /// The placeholders such as `{key}` that a capture of the same name would make ambiguous.
    pub(crate) variables: Vec<Arc<str>>,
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

/// A value within the JSON of a lookup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LookupField {
    pub lookup: Arc<str>,
    /// Names of fields and indexes of lists, from the outside in.
    steps: Arc<[Box<str>]>,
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

impl LookupField {
    /// Parses `NAME.FIELD.FIELD`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if text.split('.').any(str::is_empty) {
            return None;
        }

        let mut names = text.split('.');
        Some(Self {
            lookup: names.next()?.into(),
            steps: names.map(Box::from).collect(),
        })
    }

    /// Finds the value in the lookup's JSON. `null` counts as missing.
    pub fn find<'j>(&self, json: &'j Value) -> Option<&'j Value> {
        let mut found = json;
        for step in self.steps.iter() {
            found = match found {
                Value::Array(items) => items.get(step.parse::<usize>().ok()?)?,
                other => other.get(&**step)?,
            };
        }

        (!found.is_null()).then_some(found)
    }
}

impl fmt::Display for LookupField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "lookup.{}", self.lookup)?;
        self.steps.iter().try_for_each(|step| write!(f, ".{step}"))
    }
}
