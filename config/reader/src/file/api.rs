//! The table `[api.NAME]`: an API with several versions.

use super::{
    bodies::OpenApiChoice,
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    route::{RequestTable, ResponseTable},
    section::section,
    value::{OneOrMany, SpannedMap},
    value_schema::ValueSchema,
};
use config::{BodyValidation, VersionSource, names::is_valid_name, problem::codes};
use jiff::{Timestamp, civil::Date, tz::TimeZone};
use toml::de::DeValue;

section! {
    /// An API with several versions. Routes name it with `api = "NAME"` instead of a service.
    ApiTable {
        /// Where in a request callers specify the API version; the first source that has a version
        /// is used. `path`: the `{version}` segment of the route's match. `header:NAME` and
        /// `query:NAME`: the value of that header or parameter, such as `v2` or `2`. `media_type`:
        /// `Accept: application/vnd.shop.v2+json` or `application/json;version=2`, or the
        /// `Content-Type` if `Accept` has no version.
        from: OneOrMany<VersionSource> = "path",
        /// API version for requests that specify none. If unset, such requests get 404.
        default: SharedStr,
        /// The versions of the API, by name, such as `v2` or `2026-01-31`.
        versions: SpannedMap<ApiVersionTable> = {},
    }
}

section! {
    /// One version of an API.
    ApiVersionTable {
        /// Name of the service that receives the requests for this API version.
        service: SharedStr = required,
        /// Changes to requests for this API version, applied after those of the route.
        request: RequestTable = {},
        /// Changes to responses of this API version, applied after those of the route.
        response: ResponseTable = {},
        /// JSON Schema file that request bodies for this API version must match. Overrides the
        /// route's `validate`.
        validate: BodyValidation,
        /// OpenAPI document against which requests for this API version are validated. Overrides
        /// `openapi` of the route and of the service.
        openapi: OpenApiChoice,
        /// Date on which this API version was or will be deprecated, such as `2026-09-01`. It is
        /// sent in the `Deprecation` response header (RFC 9745).
        deprecated: Moment,
        /// Date on which this API version is retired. It is sent in the `Sunset` response header
        /// (RFC 8594).
        sunset: Moment,
        /// Whether requests for this API version are still served after its `sunset` date, or
        /// get 410.
        after_sunset: AfterSunset = "serve",
        /// URL or path of the API version that succeeds this one. It is sent in a `Link` response
        /// header.
        successor: LinkTarget,
        /// URL or path of a page that explains how to migrate from this API version. It is sent in
        /// a `Link` response header.
        docs: LinkTarget,
    }
}

/// How requests for a version are handled after its sunset date.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AfterSunset {
    Serve,
    Gone,
}

impl ConfigValue for VersionSource {
    fn schema() -> ValueSchema {
        ValueSchema::text(
            "`path`, `media_type`, a header or a query parameter",
            "header:api-version",
        )
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        let source = match text.split_once(':') {
            None if text == "path" => Some(Self::Path),
            None if text == "media_type" => {
                r.header_names.implied(http::header::ACCEPT);
                Some(Self::MediaType)
            }
            Some(("header", name)) => r.header_names.parse(name).ok().map(Self::Header),
            Some(("query", name)) if !name.is_empty() => Some(Self::Query(name.into())),
            _ => None,
        };

        if source.is_none() {
            let message = format!("invalid API version source `{text}`");
            let right = "use `path`, `header:NAME`, `query:NAME` or `media_type`";
            r.problems
                .error(codes::BAD_TEXT, node.at, message)
                .help(right);
        }

        source
    }
}

/// A day, which begins at midnight UTC, or an exact time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Moment(pub(crate) Timestamp);

impl ConfigValue for Moment {
    fn schema() -> ValueSchema {
        ValueSchema::text("a date", "2026-09-01")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = match node.value {
            DeValue::Datetime(date) => date.to_string(),
            _ => r.text(node, &Self::schema())?.trim().to_string(),
        };

        let day = |text: &str| {
            TimeZone::UTC
                .to_timestamp(text.parse::<Date>().ok()?.at(0, 0, 0, 0))
                .ok()
        };

        // A time without a zone would be parsed as its day alone.
        let is_day = !text.contains(['T', 't', ':', ' ']);
        let moment = if is_day {
            day(&text)
        } else {
            text.parse().ok()
        };

        if moment.is_none() {
            let message = format!("invalid date `{text}`");
            r.problems
                .error(codes::BAD_TEXT, node.at, message)
                .help("use the format 2026-09-01 or 2026-09-01T12:00:00Z");
        }

        moment.map(Self)
    }
}

/// A URL or path that can stand in a `Link` header.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LinkTarget(pub(crate) SharedStr);

impl ConfigValue for LinkTarget {
    fn schema() -> ValueSchema {
        ValueSchema::text("a URL or a path", "https://docs.example.com/v2")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        let is_url =
            text.starts_with("https://") || text.starts_with("http://") || text.starts_with('/');
        if !is_url
            || !text
                .bytes()
                .all(|byte| byte.is_ascii_graphic() && !b"<>\"\\^`{|}".contains(&byte))
        {
            let right = "start the URL with https:// or /, and percent-encode special characters";
            r.problems
                .error(codes::BAD_TEXT, node.at, format!("invalid URL `{text}`"))
                .help(right);
            return None;
        }

        Some(Self(text.into()))
    }
}

/// Whether a version can have this name: it appears in headers, paths and route ids.
pub(crate) fn is_version_name(name: &str) -> bool {
    is_valid_name(name)
}
