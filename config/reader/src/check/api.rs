//! Checks `[api.NAME]`, and makes a route for each version.

use super::{ConfigDefinitions, bodies, did_you_mean, operations, place, route};
use crate::file::{
    ConfigReader, RouteTable,
    api::{AfterSunset, ApiTable, ApiVersionTable, is_version_name},
    reader::TableMeta,
    value::ConfigName,
};
use config::{
    ApiConfig, ApiVersion, PathPattern, Route, RouteId, RouteVersions, VersionSource,
    problem::codes,
    source_text::{Span, Spanned},
};
use http::{HeaderName, HeaderValue, header};
use jiff::Timestamp;
use std::{collections::HashMap, sync::Arc};

/// The name of the path capture in a route's `match` that holds the API version.
const VERSION_CAPTURE: &str = "version";

/// A checked definition of a versioned API, with the unchecked tables of its versions. These are
/// checked anew for each route that uses the API, because they may refer to its path captures.
pub(super) struct ApiDefinition {
    pub(super) config: Arc<ApiConfig>,
    tables: Vec<Spanned<ApiVersionTable>>,
}

pub(super) fn api(
    name: &Arc<str>,
    table: Spanned<ApiTable>,
    r: &mut ConfigReader<'_>,
) -> Option<ApiDefinition> {
    let at = table.at;
    let errors = r.problems.errors();
    let ApiTable {
        from,
        default,
        versions,
        meta,
    } = table.value;

    let mut checked = Vec::new();
    let mut tables = Vec::new();
    let mut seen = HashMap::new();
    for (version, table) in versions.value.0 {
        if let Some(earlier) = seen.insert(canonical_name(&version), version.at) {
            let message = format!("duplicate API version `{}`", version.value);
            r.problems
                .error(codes::DUPLICATE_NAME, version.at, message)
                .help(
                    "rename one of the versions; `v2`, `V2` and `2` are treated as the same \
                     version",
                )
                .also(earlier);
        }

        if !is_version_name(&version.value) {
            ConfigName::report_invalid(&version, version.at, r);
        }

        check_sunset(&table, r);
        checked.push(api_version(version.value, &table));
        tables.push(table);
    }

    if checked.is_empty() && meta.has_valid(&["versions"]) {
        r.problems
            .error(codes::EMPTY, at, format!("API `{name}` has no versions"))
            .help(format!("add [api.{name}.versions.v1] with a service"));
    }

    let default = default.and_then(|written| find_version(&written, &checked, name, r));
    let sources = from
        .value
        .0
        .into_iter()
        .map(|source| source.value)
        .collect();

    let is_valid = meta.is_valid() && r.problems.errors() == errors;
    let config = ApiConfig {
        name: name.clone(),
        sources,
        default,
        versions: checked,
        place: place(at, r),
    };
    is_valid.then(|| ApiDefinition {
        config: Arc::new(config),
        tables,
    })
}

/// Returns the same text for all the ways in which callers may write a version: `v2`, `V2` and `2`.
fn canonical_name(version: &str) -> String {
    let lower = version.to_ascii_lowercase();
    match lower.strip_prefix('v') {
        Some(number) if number.starts_with(|c: char| c.is_ascii_digit()) => number.to_string(),
        _ => lower,
    }
}

fn api_version(name: Arc<str>, table: &ApiVersionTable) -> ApiVersion {
    ApiVersion {
        name,
        service: match &table.service {
            Some(service) => service.value.clone(),
            None => "".into(),
        },
        deprecated: table.deprecated.map(|moment| moment.value.0),
        sunset: table.sunset.map(|moment| moment.value.0),
        ends: table.after_sunset.value == AfterSunset::Gone,
        successor: table.successor.as_ref().map(|link| link.value.0.clone()),
        docs: table.docs.as_ref().map(|link| link.value.0.clone()),
    }
}

/// Returns the position of the version with this name, or reports that there is none.
fn find_version(
    name: &Spanned<Arc<str>>,
    versions: &[ApiVersion],
    api_name: &str,
    r: &mut ConfigReader<'_>,
) -> Option<usize> {
    let position = versions
        .iter()
        .position(|version| version.name == name.value);
    if position.is_none() {
        let suggestion = did_you_mean(name, versions.iter().map(|version| &*version.name));
        let message = format!("unknown API version `{}`{suggestion}", name.value);
        r.problems
            .error(codes::UNKNOWN_API, name.at, message)
            .help(format!(
                "define the version in [api.{api_name}.versions.{}]",
                name.value
            ));
    }

    position
}

fn check_sunset(table: &Spanned<ApiVersionTable>, r: &mut ConfigReader<'_>) {
    if let (Some(deprecated), Some(sunset)) = (table.deprecated, table.sunset)
        && sunset.value.0 < deprecated.value.0
    {
        let problem = r.problems.error(
            codes::CONTRADICTION,
            sunset.at,
            "`sunset` is earlier than `deprecated`",
        );
        problem
            .help("set `sunset` later than `deprecated`, so that callers have time to migrate")
            .also(deprecated.at);
    }

    if table.sunset.is_none()
        && table.after_sunset.value == AfterSunset::Gone
        && table.meta.has_valid(&["sunset"])
    {
        let problem = r.problems.error(
            codes::CONTRADICTION,
            table.after_sunset.at,
            "`after_sunset` requires a `sunset` date",
        );
        problem.help("add a date, for example `sunset = 2027-03-01`");
    }
}

/// Returns the service of an API's default version, or else of its first. The route is checked with
/// that service like any other route.
pub(super) fn default_service(definition: &ApiDefinition) -> Option<Spanned<Arc<str>>> {
    definition.tables[definition.config.default.unwrap_or_default()]
        .service
        .clone()
}

/// Builds a copy of the route `base` for each version of its API. `base` forwards to the service of
/// one of these versions. `name` is the route's `api` key, at which problems are reported.
pub(super) fn versions(
    base: &Route,
    base_table: &RouteTable,
    definition: &ApiDefinition,
    name: &Spanned<Arc<str>>,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Option<RouteVersions> {
    let api = &definition.config;
    let sources = version_sources(api, &base.matcher.path, name.at, r)?;
    let vary: Vec<HeaderName> = sources.iter().filter_map(varied_header).collect();

    let mut routes = Vec::new();
    for (version, table) in api.versions.iter().zip(&definition.tables) {
        let mut route = with_version_settings(base, base_table, table, name.at, known, r)?;
        route.id = RouteId::new(format!("{}@{}", base.id, version.name));
        route.announcements = announcements(version, &vary).into();

        // The fallbacks and the operations are derived from the finished route of the version.
        let mut overrides = route::Overrides::new(base_table, None);
        overrides.has_openapi |= table.openapi.is_some();
        overrides.complete_services(&mut route);

        let openapi = table.openapi.as_ref().or(base_table.openapi.as_ref());
        route.operations = operations::operations(&route, base_table, openapi, known, r);
        routes.push(Arc::new(route));
    }

    Some(RouteVersions {
        api: api.clone(),
        sources,
        routes,
    })
}

/// Returns a copy of `base` with the keys of a version's `table`. Its `service` and `validate`
/// replace those of the route, and its `request` and `response` follow those of the route.
fn with_version_settings(
    base: &Route,
    base_table: &RouteTable,
    table: &ApiVersionTable,
    at: Span,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Option<Route> {
    // Collects the header names that this version reads or changes, for `named_headers`.
    let names_mark = r.header_names.mark();
    r.header_names.include(&base.named_headers);

    let service_name = table.service.as_ref()?;
    let service = known
        .services
        .resolve(service_name, codes::UNKNOWN_SERVICE, r)??;

    check_inherit(&table.request.meta, table.request.inherit.at, r);
    check_inherit(&table.response.meta, table.response.inherit.at, r);

    let path = Some(&base.matcher.path);
    let request = base.request.then(route::request(&table.request, path, r)?);
    let response = base
        .response
        .then(route::response(&table.response, path, r));
    bodies::check_order(&request.body, at, r);
    bodies::check_order(&response.body, at, r);

    let named_headers = r.header_names.since(names_mark);
    let terms = route::Overrides::new(base_table, None).at(&service);

    Some(Route {
        request: Arc::new(request),
        response: Arc::new(response),
        validate: match &table.validate {
            Some(own) => Some(Arc::new(own.value.clone())),
            None => base.validate.clone(),
        },
        named_headers,
        ..base.with_service(&service, terms)
    })
}

/// Returns where a route with this path looks for the version of a request, or reports that it has
/// nowhere to look.
fn version_sources(
    api: &ApiConfig,
    path: &PathPattern,
    at: Span,
    r: &mut ConfigReader<'_>,
) -> Option<Vec<VersionSource>> {
    if path
        .segment_capture_names()
        .any(|name| name == VERSION_CAPTURE)
    {
        // The path always has a value for the capture, so no other source is asked.
        if api.sources.contains(&VersionSource::Path) {
            return Some(vec![VersionSource::Path]);
        }

        let message = format!(
            "the `{{version}}` capture does not select the version, because `from` of API `{}` \
             does not include \"path\"",
            api.name
        );
        r.problems
            .warning(codes::INACTIVE_SETTING, at, message)
            .help("add \"path\" to `from`, or rename the capture");
    }

    let mut sources = api.sources.clone();
    sources.retain(|source| *source != VersionSource::Path);
    if sources.is_empty() {
        let message = format!(
            "API `{}` reads its version from the path, but `match` has no `{{version}}` capture",
            api.name
        );
        r.problems.error(codes::CONTRADICTION, at, message).help(
            "add a `{version}` segment to `match`, or add another source to the API's `from`",
        );
        return None;
    }

    Some(sources)
}

/// Returns the request header that `Vary` has to name if versions come from this source.
fn varied_header(source: &VersionSource) -> Option<HeaderName> {
    match source {
        VersionSource::Header(name) => Some(name.clone()),
        VersionSource::MediaType => Some(header::ACCEPT),
        VersionSource::Path | VersionSource::Query(_) => None,
    }
}

fn check_inherit(changes: &TableMeta, inherit_at: Span, r: &mut ConfigReader<'_>) {
    if changes.is_written("inherit") {
        let message = "`inherit` has no effect on an API version: the version's edits are always \
                       applied after the route's";
        r.problems
            .error(codes::NO_EFFECT, inherit_at, message)
            .help("remove `inherit`");
    }
}

/// Returns the response headers that describe an API version: `Deprecation`, `Sunset`, `Link` and
/// `Vary`.
fn announcements(version: &ApiVersion, vary: &[HeaderName]) -> Vec<(HeaderName, HeaderValue)> {
    let mut headers = Vec::new();
    if let Some(time) = version.deprecated {
        // RFC 9745 writes the date as `@` and the Unix time.
        let value = header_value(format!("@{}", time.as_second()));
        headers.push((HeaderName::from_static("deprecation"), value));
    }
    if let Some(time) = version.sunset {
        let value = header_value(http_date(time));
        headers.push((HeaderName::from_static("sunset"), value));
    }

    if let Some(target) = &version.docs {
        headers.push((header::LINK, link(target, "deprecation")));
    }
    if let Some(target) = &version.successor {
        headers.push((header::LINK, link(target, "successor-version")));
    }

    for name in vary {
        headers.push((header::VARY, HeaderValue::from(name.clone())));
    }

    headers
}

fn link(target: &str, relation: &str) -> HeaderValue {
    header_value(format!("<{target}>; rel=\"{relation}\""))
}

fn header_value(text: String) -> HeaderValue {
    config::header_text(text).expect("dates and links are header values")
}

fn http_date(time: Timestamp) -> String {
    time.strftime("%a, %d %b %Y %H:%M:%S GMT").to_string()
}
