//! Checks `[api.NAME]`, and makes a route for each version.

use super::{ConfigDefinitions, bodies, operations, place, route};
use crate::{
    ApiConfig, ApiVersion, Route, RouteId, RouteVersions, VersionSource,
    file::{
        ConfigReader, RouteTable,
        api::{AfterSunset, ApiTable, ApiVersionTable, is_version_name},
        value::ConfigName,
    },
    problem::codes,
    source_text::Spanned,
    spelling::closest_match,
};
use http::{HeaderName, HeaderValue, header};
use jiff::Timestamp;
use std::{collections::HashMap, sync::Arc};

/// The name of the path capture in a route's `match` that holds the API version.
const CAPTURE: &str = "version";

/// A checked definition of a versioned API, with the raw tables of its versions. Each route reads
/// those with its own path captures.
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

    let (mut made, mut tables) = (Vec::<ApiVersion>::new(), Vec::new());
    let mut names = HashMap::new();
    for (version, table) in versions.value.0 {
        // Callers may write `v2` as `V2` and as `2`.
        let lower = version.value.to_ascii_lowercase();
        let bare = lower
            .strip_prefix('v')
            .filter(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
            .unwrap_or(&lower)
            .to_string();

        if let Some(earlier) = names.insert(bare, version.at) {
            let problem = r.problems.error(
                codes::DUPLICATE_NAME,
                version.at,
                format!("`{}` is the same version as another one", version.value),
            );
            problem
                .help("callers may write v2 as 2 and as V2, so give one of them another name")
                .also(earlier);
        }

        if !is_version_name(&version.value) {
            ConfigName::report_invalid(&version, version.at, r);
        }

        made.push(ApiVersion {
            name: version.value,
            service: table
                .service
                .as_ref()
                .map_or_else(|| "".into(), |service| service.value.clone()),
            deprecated: table.deprecated.map(|moment| moment.value.0),
            sunset: table.sunset.map(|moment| moment.value.0),
            ends: table.after_sunset.value == AfterSunset::Gone,
            successor: table.successor.as_ref().map(|link| link.value.0.clone()),
            docs: table.docs.as_ref().map(|link| link.value.0.clone()),
        });

        check_end(&table, r);
        tables.push(table);
    }

    if made.is_empty() && meta.has_valid(&["versions"]) {
        let problem = r
            .problems
            .error(codes::EMPTY, at, format!("api `{name}` has no version"));
        problem.help(format!("add [api.{name}.versions.v1] with a service"));
    }

    let default = default.and_then(|written| {
        let found = made
            .iter()
            .position(|version| version.name == written.value);
        if found.is_none() {
            let near = closest_match(&written.value, made.iter().map(|version| &*version.name));
            let near = near
                .map(|near| format!("; did you mean `{near}`?"))
                .unwrap_or_default();
            let problem = r.problems.error(
                codes::UNKNOWN_API,
                written.at,
                format!("there is no version `{}`{near}", written.value),
            );
            problem.help(format!(
                "define it: [api.{name}.versions.{}]",
                written.value
            ));
        }

        found
    });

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
        versions: made,
        place: place(at, r),
    };
    is_valid.then(|| ApiDefinition {
        config: Arc::new(config),
        tables,
    })
}

fn check_end(table: &Spanned<ApiVersionTable>, r: &mut ConfigReader<'_>) {
    if let (Some(deprecated), Some(sunset)) = (table.deprecated, table.sunset)
        && sunset.value.0 < deprecated.value.0
    {
        let problem = r.problems.error(
            codes::CONTRADICTION,
            sunset.at,
            "the version ends before it is deprecated",
        );
        problem
            .help("give callers time between `deprecated` and `sunset`")
            .also(deprecated.at);
    }

    if table.sunset.is_none()
        && table.after_sunset.value == AfterSunset::Gone
        && table.meta.has_valid(&["sunset"])
    {
        let problem = r.problems.error(
            codes::CONTRADICTION,
            table.after_sunset.at,
            "`after_sunset` needs the day on which the version ends",
        );
        problem.help("add `sunset`, such as sunset = 2027-03-01");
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
/// one of these versions.
pub(super) fn versions(
    base: &Route,
    base_table: &RouteTable,
    definition: &ApiDefinition,
    name: &Spanned<Arc<str>>,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Option<RouteVersions> {
    let path = &base.matcher.path;
    let api = &definition.config;
    let in_path = path
        .segment_capture_names()
        .any(|capture| capture == CAPTURE);
    if in_path && !api.sources.contains(&VersionSource::Path) {
        let message = format!(
            "`{{version}}` of this match does not choose the version, because `from` of api `{}` \
             lacks `path`",
            api.name
        );
        r.problems
            .warning(codes::NO_EFFECT, name.at, message)
            .help("add \"path\" to `from`, or rename the capture");
    }

    let sources: Vec<VersionSource> = match (in_path, api.sources.contains(&VersionSource::Path)) {
        // The path always has a value for the capture, so no other source is asked.
        (true, true) => vec![VersionSource::Path],
        _ => api
            .sources
            .iter()
            .filter(|source| **source != VersionSource::Path)
            .cloned()
            .collect(),
    };

    if sources.is_empty() {
        let problem = r.problems.error(
            codes::CONTRADICTION,
            name.at,
            format!(
                "api `{}` has its version in the path, and this match has none",
                api.name
            ),
        );

        problem.help(
            "write {version} as a segment of the match, or name another location in `from` of the \
             api",
        );
        return None;
    }

    let vary = sources.iter().filter_map(|source| match source {
        VersionSource::Header(name) => Some(name.clone()),
        VersionSource::MediaType => Some(header::ACCEPT),
        VersionSource::Path | VersionSource::Query(_) => None,
    });
    let vary: Vec<HeaderName> = vary.collect();
    let routes = api
        .versions
        .iter()
        .zip(&definition.tables)
        .map(|(version, table)| {
            let begun = r.header_names.mark();
            r.header_names.include(&base.named_headers);
            let service =
                known
                    .services
                    .resolve(table.service.as_ref()?, codes::UNKNOWN_SERVICE, r)??;

            for (meta, at) in [
                (&table.request.meta, table.request.inherit.at),
                (&table.response.meta, table.response.inherit.at),
            ] {
                if meta.is_written("inherit") {
                    let message = "`inherit` has no effect here: the changes of a version always \
                                   follow those of its route";
                    r.problems
                        .warning(codes::NO_EFFECT, at, message)
                        .help("remove it");
                }
            }

            let request = base
                .request
                .then(route::request(&table.request, Some(path), r)?);
            let response = base
                .response
                .then(route::response(&table.response, Some(path), r));
            for steps in [&request.body, &response.body] {
                bodies::check_order(steps, name.at, r);
            }

            let mut overrides = route::Overrides::of(base_table, None);
            overrides.has_openapi |= table.openapi.is_some();

            let mut route = Route {
                id: RouteId::new(format!("{}@{}", base.id, version.name)),
                request: Arc::new(request),
                response: Arc::new(response),
                validate: table
                    .validate
                    .as_ref()
                    .map(|validate| Arc::new(validate.value.clone()))
                    .or_else(|| base.validate.clone()),
                announcements: announcements(version, &vary).into(),
                named_headers: r.header_names.since(begun),
                ..base.with_service(&service, overrides.at(&service, r))
            };
            overrides.complete_fallbacks(&mut route, r);

            route.operations = operations::operations(
                &route,
                base_table,
                table.openapi.as_ref().or(base_table.openapi.as_ref()),
                known,
                r,
            );
            Some(Arc::new(route))
        });

    let routes = routes.collect::<Option<Vec<_>>>()?;
    Some(RouteVersions {
        api: api.clone(),
        sources,
        routes,
    })
}

/// Returns the response headers that describe an API version: `Deprecation`, `Sunset`, `Link` and
/// `Vary`.
fn announcements(version: &ApiVersion, vary: &[HeaderName]) -> Vec<(HeaderName, HeaderValue)> {
    let fixed =
        |text: String| HeaderValue::try_from(text).expect("dates and links are header values");
    let deprecation = version.deprecated.map(|at| {
        (
            HeaderName::from_static("deprecation"),
            fixed(format!("@{}", at.as_second())),
        )
    });

    let sunset = version
        .sunset
        .map(|at| (HeaderName::from_static("sunset"), fixed(http_date(at))));
    let links = [
        (&version.docs, "deprecation"),
        (&version.successor, "successor-version"),
    ]
    .into_iter()
    .filter_map(|(target, relation)| {
        let target = target.as_ref()?;
        Some((
            header::LINK,
            fixed(format!("<{target}>; rel=\"{relation}\"")),
        ))
    });

    let vary = vary
        .iter()
        .map(|name| (header::VARY, HeaderValue::from(name.clone())));
    deprecation
        .into_iter()
        .chain(sunset)
        .chain(links)
        .chain(vary)
        .collect()
}

fn http_date(time: Timestamp) -> String {
    time.strftime("%a, %d %b %Y %H:%M:%S GMT").to_string()
}
