//! APIs with several versions.

use crate::{HeaderEdits, RequestRewrite, ResponseRewrite, Route, SourceLocation, unix_seconds};
use http::HeaderName;
use jiff::Timestamp;
use serde::{Serialize, Serializer};
use std::{sync::Arc, time::SystemTime};

/// A versioned API as defined in `[api.NAME]`, independent of the routes that use it.
#[derive(Clone, Debug, Serialize)]
pub struct ApiConfig {
    pub name: Arc<str>,
    /// The places in a request, such as its path or a header, that may name the API version. The
    /// first that names one wins.
    #[serde(rename = "from")]
    pub sources: Vec<VersionSource>,
    /// Index of the version for callers that name none.
    pub default: Option<usize>,
    pub versions: Vec<ApiVersion>,
    pub place: SourceLocation,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ApiVersion {
    pub name: Arc<str>,
    pub service: Arc<str>,
    #[serde(serialize_with = "serialize_time")]
    pub deprecated: Option<Timestamp>,
    #[serde(serialize_with = "serialize_time")]
    pub sunset: Option<Timestamp>,
    /// Whether requests for this API version get 410 after its `sunset` date.
    pub ends: bool,
    pub successor: Option<Arc<str>>,
    pub docs: Option<Arc<str>>,
}

impl ApiVersion {
    /// Whether this API version is retired at `now`, so that its requests get 410.
    pub fn has_ended(&self, now: SystemTime) -> bool {
        let now = unix_seconds(now);
        self.ends
            && self
                .sunset
                .is_some_and(|end| u64::try_from(end.as_second()).unwrap_or_default() <= now)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VersionSource {
    /// The API version is in the path segment that `{version}` captures in the route's match.
    Path,
    Header(HeaderName),
    Query(Arc<str>),
    MediaType,
}

fn serialize_time<S: Serializer>(time: &Option<Timestamp>, s: S) -> Result<S::Ok, S::Error> {
    match time {
        Some(time) => s.collect_str(time),
        None => s.serialize_none(),
    }
}

impl Serialize for VersionSource {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Path => s.serialize_str("path"),
            Self::Header(name) => s.collect_str(&format_args!("header:{name}")),
            Self::Query(name) => s.collect_str(&format_args!("query:{name}")),
            Self::MediaType => s.serialize_str("media_type"),
        }
    }
}

/// The variants of a route for the versions of its API.
#[derive(Clone, Debug)]
pub struct RouteVersions {
    pub api: Arc<ApiConfig>,
    /// The places in a request, such as its path or a header, that may name the API version on this
    /// route.
    pub sources: Vec<VersionSource>,
    /// One variant of the route for each API version, in the order of `api.versions`.
    pub routes: Vec<Arc<Route>>,
}

impl HeaderEdits {
    /// Returns these header edits followed by `later`.
    fn then(&self, later: Self) -> Self {
        let Self { remove, set, add } = later;
        Self {
            remove: chained(&self.remove, remove),
            set: chained(&self.set, set),
            add: chained(&self.add, add),
        }
    }
}

impl RequestRewrite {
    /// Returns these changes without the parameters that `later` does not keep. `later` is for
    /// another service.
    pub fn kept_by(&self, later: &Self) -> Self {
        let mut kept = self.clone();
        kept.query_set
            .retain(|(name, _)| !later.removes_parameter(name.as_bytes()));
        kept.query_templates
            .retain(|(name, _)| !later.removes_parameter(name.as_bytes()));
        kept.query_masked
            .retain(|name| !later.removes_parameter(name.as_bytes()));
        kept
    }

    /// Returns these request changes followed by `later`, whose path rewrite replaces this one's. A
    /// header or parameter that `later` removes or sets is not set first, because its value may be
    /// the secret for another service.
    pub fn then(&self, later: Self) -> Self {
        let (mut headers, mut query_set, mut query_templates) = (
            self.headers.clone(),
            self.query_set.clone(),
            self.query_templates.clone(),
        );
        for edits in [&mut headers.set, &mut headers.add] {
            edits.retain(|(name, _)| !later.headers.removes_original(name.as_str()));
        }

        query_set.retain(|(name, _)| !later.replaces_parameter(name.as_bytes()));
        query_templates.retain(|(name, _)| !later.replaces_parameter(name.as_bytes()));
        let mut query_masked = self.query_masked.clone();
        query_masked.retain(|name| !later.replaces_parameter(name.as_bytes()));

        Self {
            headers: headers.then(later.headers),
            path: later.path.or_else(|| self.path.clone()),
            query_set: chained(&query_set, later.query_set),
            query_templates: chained(&query_templates, later.query_templates),
            query_masked: chained(&query_masked, later.query_masked),
            query_remove: chained(&self.query_remove, later.query_remove),
            query_keep: kept_by_both(&self.query_keep, later.query_keep),
            keep: kept_by_both(&self.keep, later.keep),
            method: later.method.or_else(|| self.method.clone()),
            body: chained(&self.body, later.body),
        }
    }
}

impl ResponseRewrite {
    /// Returns these response changes followed by `later`.
    pub fn then(&self, later: Self) -> Self {
        Self {
            headers: self.headers.then(later.headers),
            body: chained(&self.body, later.body),
            always: later.always.or(self.always),
            max_body: later.max_body.or(self.max_body),
            on_success: match (&self.on_success, later.on_success) {
                (Some(first), Some(later)) => Some(Box::new(first.then(*later))),
                (first, later) => later.or_else(|| first.clone()),
            },
            links: later.links.or(self.links),
            cookies: later.cookies.or_else(|| self.cookies.clone()),
        }
    }
}

fn kept_by_both(
    first: &Option<Vec<Arc<str>>>,
    later: Option<Vec<Arc<str>>>,
) -> Option<Vec<Arc<str>>> {
    let (Some(first), Some(later)) = (first, &later) else {
        return later.or_else(|| first.clone());
    };

    let within = |list: &[Arc<str>], other| {
        list.iter()
            .filter(|name| RequestRewrite::names_parameter(other, name.as_bytes()))
            .cloned()
            .collect::<Vec<_>>()
    };

    Some([within(first, later), within(later, first)].concat())
}

fn chained<T: Clone>(first: &[T], later: Vec<T>) -> Vec<T> {
    first.iter().cloned().chain(later).collect()
}
