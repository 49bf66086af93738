//! A route's response settings in addition to its action: static files, custom error pages, and
//! cookie attributes.

use crate::{ErrorCode, Revision};
use serde::{Serialize, Serializer};
use serde_json::{Map, json};
use std::{path::PathBuf, sync::Arc};

/// A directory whose files a route serves.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct FileDirectory {
    #[serde(rename = "folder")]
    pub directory: PathBuf,
    /// The name of the index file that is served for a directory.
    pub index: Option<Arc<str>>,
    /// The static file that is served when the requested file does not exist, relative to
    /// `directory`.
    pub fallback: Option<Arc<str>>,
    /// Whether every request for a missing file gets `fallback`, and not only those for pages.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub fallback_for_all: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub endings: Vec<Arc<str>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub precompressed: bool,
    /// Whether a request for a static file with a method other than GET or HEAD gets 405 instead of
    /// being forwarded to the service.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub refuses_other_methods: bool,
    #[serde(skip_serializing_if = "Vec::is_empty", serialize_with = "header_map")]
    pub headers: Vec<(http::HeaderName, http::HeaderValue)>,
}

impl FileDirectory {
    /// Whether one of the two directories is, or lies within, the other.
    pub fn is_nested_with(&self, other: &Self) -> bool {
        self.directory.starts_with(&other.directory) || other.directory.starts_with(&self.directory)
    }
}

fn header_map<S: Serializer>(
    headers: &[(http::HeaderName, http::HeaderValue)],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_map(
        headers
            .iter()
            .map(|(name, value)| (name.as_str(), String::from_utf8_lossy(value.as_bytes()))),
    )
}

/// The attributes that are added to the cookies which upstream endpoints set.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct CookieFlags {
    pub secure: bool,
    pub http_only: bool,
    /// The `SameSite` attribute as it is written in a cookie, such as `Lax`.
    pub same_site: Option<&'static str>,
    /// Names of the response cookies that do not get the configured cookie attributes.
    pub except: Vec<Arc<str>>,
}

/// A route's custom bodies for error responses. Never empty.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ErrorPages(pub Vec<(ErrorSelector, ErrorPage)>);

/// The errors to which a custom error page applies: one error code, one status, or a class of
/// statuses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ErrorSelector {
    /// The error code with which shoal rejects a request, such as `E4290` for an exceeded rate
    /// limit.
    Code(ErrorCode),
    /// A well-formed error code that this release does not have, perhaps one of a later release. It
    /// matches no error.
    UnknownCode(Arc<str>),
    Status(u16),
    /// A class of statuses by its first digit, such as 5 for `5xx`.
    Class(u16),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ErrorPage {
    /// The body of the error page, with its placeholders not yet filled in.
    pub body: Arc<str>,
    pub content_type: http::HeaderValue,
    /// Whether the page also replaces the bodies of error responses from endpoints.
    pub is_for_endpoints: bool,
}

impl ErrorPages {
    /// Returns the most specific custom error page for an error that shoal itself generates.
    pub fn for_own(&self, status: u16, code: ErrorCode) -> Option<&ErrorPage> {
        let by_code = self
            .0
            .iter()
            .find(|(selector, _)| *selector == ErrorSelector::Code(code));
        by_code
            .map(|(_, page)| page)
            .or_else(|| self.for_status(status).next())
    }

    /// Returns the most specific custom error page that replaces the body of an endpoint's response
    /// with this status.
    pub fn for_endpoint(&self, status: u16) -> Option<&ErrorPage> {
        self.for_status(status).find(|page| page.is_for_endpoints)
    }

    fn for_status(&self, status: u16) -> impl Iterator<Item = &ErrorPage> {
        let find = |wanted| {
            self.0
                .iter()
                .find(|(selector, _)| *selector == wanted)
                .map(|(_, page)| page)
        };

        [
            ErrorSelector::Status(status),
            ErrorSelector::Class(status / 100),
        ]
        .into_iter()
        .filter_map(find)
    }

    /// Returns the custom error pages, each with its key in the configuration: an error code, a
    /// status, or a class such as `5xx`.
    pub fn iter(&self) -> impl Iterator<Item = (String, &ErrorPage)> {
        self.0.iter().map(|(selector, page)| match selector {
            ErrorSelector::Code(code) => (code.to_string(), page),
            ErrorSelector::UnknownCode(text) => (text.to_string(), page),
            ErrorSelector::Status(status) => (status.to_string(), page),
            ErrorSelector::Class(class) => (format!("{class}xx"), page),
        })
    }
}

/// Serializes custom error pages with only a hash of each body, because bodies may be long and
/// belong to every route.
impl Serialize for ErrorPages {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let described = self.iter().map(
            |(
                key,
                ErrorPage {
                    body,
                    content_type,
                    is_for_endpoints,
                },
            )| {
                let hash = Revision::from_texts(std::iter::once(&**body));
                let content_type = String::from_utf8_lossy(content_type.as_bytes());
                (
                    key,
                    json!({
                        "hash": hash,
                        "content_type": content_type,
                        "endpoint": is_for_endpoints,
                    }),
                )
            },
        );

        described.collect::<Map<_, _>>().serialize(serializer)
    }
}
