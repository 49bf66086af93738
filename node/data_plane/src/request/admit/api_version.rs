//! Chooses the version of an API that a request asks for.

use crate::request::rejection::version_refusal::VersionError;
use config::{ApiConfig, ApiVersion, RouteVersions, VersionSource};
use http::{HeaderMap, HeaderName, HeaderValue, header};
use protocol::request_target::query_values;

/// The name of the capture in a route's path pattern that holds the API version.
const CAPTURE: &str = "version";

/// The characters that separate the words of a media type, as in `vnd.shop.v2+json`.
const SEPARATORS: [char; 3] = ['.', '+', '-'];

/// The length up to which an unknown version name is quoted back to the caller.
const QUOTED_MAX: usize = 40;

/// What a request says about the version that it wants.
#[derive(Clone, Copy)]
pub(crate) struct VersionRequest<'a> {
    /// The request's path in normal form.
    pub(crate) path: &'a str,
    pub(crate) query: &'a str,
    pub(crate) headers: &'a HeaderMap,
}

/// A name that no version of the API has, cut to `QUOTED_MAX` characters.
struct UnknownVersion(String);

/// Returns the index of the API version that the request asks for. The first source (path, header,
/// query or media type) that names a version decides, even if it does not exist: another version
/// could answer in a form that the caller does not understand.
pub(crate) fn choose_version(
    versions: &RouteVersions,
    request: VersionRequest<'_>,
) -> Result<usize, VersionError> {
    let api = &versions.api;
    let mut refused = Vec::new();
    let named = versions
        .sources
        .iter()
        .find_map(|source| named_by(source, versions, request, &mut refused));

    match named {
        Some(Ok(index)) => Ok(index),
        Some(Err(UnknownVersion(name))) => Err(VersionError::Unknown {
            name,
            known: known_names(api),
        }),
        None => match api.default {
            Some(index) if !refused.contains(&index) => Ok(index),
            _ => Err(VersionError::Missing {
                known: known_names(api),
            }),
        },
    }
}

/// Returns the index of the version that one source names: `None` if it names none, and `Some(Err)`
/// if the API has no such version. `refused` receives the versions that the caller rules out with
/// `q=0` in `Accept`.
fn named_by(
    source: &VersionSource,
    versions: &RouteVersions,
    request: VersionRequest<'_>,
    refused: &mut Vec<usize>,
) -> Option<Result<usize, UnknownVersion>> {
    let api = &versions.api;
    match source {
        VersionSource::Path => {
            let pattern = &versions.routes.first()?.matcher.path;
            Some(find(api, pattern.capture(request.path, CAPTURE)?))
        }
        VersionSource::Header(name) => {
            let value = request.headers.get(name).map(HeaderValue::as_bytes)?;
            in_value(api, value.trim_ascii())
        }
        VersionSource::Query(name) => in_value(api, &query_values(request.query, name).next()?),
        VersionSource::MediaType => {
            let accepted = MediaVersions::read(api, request.headers, &header::ACCEPT);
            refused.clone_from(&accepted.refused);
            if let Some(preferred) = accepted.preferred() {
                return Some(preferred);
            }

            // Otherwise the response gets the version of the request's body, unless `Accept` rules
            // it out.
            match MediaVersions::read(api, request.headers, &header::CONTENT_TYPE).preferred() {
                Some(Ok(index)) if refused.contains(&index) => None,
                of_body => of_body,
            }
        }
    }
}

/// Returns the version that the value of a header or query parameter names. `None` if it is empty.
fn in_value(api: &ApiConfig, value: &[u8]) -> Option<Result<usize, UnknownVersion>> {
    if value.is_empty() {
        return None;
    }
    Some(find(api, &String::from_utf8_lossy(value)))
}

fn known_names(api: &ApiConfig) -> String {
    let names: Vec<&str> = api.versions.iter().map(|version| &*version.name).collect();
    names.join(", ")
}

/// The API versions that the media types of a header name.
#[derive(Default)]
struct MediaVersions {
    /// The index and `q` weight of the existing API version that the header weights highest. The
    /// first wins a tie.
    best: Option<(usize, f32)>,
    /// The first API version that the header names and that does not exist.
    unknown: Option<UnknownVersion>,
    /// The indexes of the API versions that the caller refuses with `q=0`.
    refused: Vec<usize>,
}

impl MediaVersions {
    fn read(api: &ApiConfig, headers: &HeaderMap, name: &HeaderName) -> Self {
        let mut found = Self::default();
        let values = headers
            .get_all(name)
            .iter()
            .filter_map(|value| value.to_str().ok());
        for media_type in values.flat_map(|value| value.split(',')) {
            if let Some(version) = in_media_type(api, media_type) {
                found.add(version, weight(media_type));
            }
        }

        found
    }

    fn add(&mut self, version: Result<usize, UnknownVersion>, weight: f32) {
        let is_refused = weight == 0.0;
        match version {
            Ok(index) if is_refused => {
                if !self.refused.contains(&index) {
                    self.refused.push(index);
                }
            }
            Ok(index) => {
                if self.best.is_none_or(|(_, best)| weight > best) {
                    self.best = Some((index, weight));
                }
            }
            Err(unknown) => {
                if !is_refused && self.unknown.is_none() {
                    self.unknown = Some(unknown);
                }
            }
        }
    }

    fn preferred(self) -> Option<Result<usize, UnknownVersion>> {
        match self.best {
            Some((index, _)) => Some(Ok(index)),
            None => self.unknown.map(Err),
        }
    }
}

/// The parameter `q` of a media type (RFC 9110, section 12.4.2). Without a valid one, the weight
/// is 1.
fn weight(media_type: &str) -> f32 {
    let parameter = media_type
        .split(';')
        .filter_map(|part| part.split_once('='))
        .find(|(name, _)| name.trim().eq_ignore_ascii_case("q"));
    parameter
        .and_then(|(_, value)| value.trim().parse().ok())
        .filter(|weight| (0.0..=1.0).contains(weight))
        .unwrap_or(1.0)
}

/// Returns the index of the API version with this name. `v2` is also found as `2` and `V2`.
fn find(api: &ApiConfig, text: &str) -> Result<usize, UnknownVersion> {
    let found = api.versions.iter().position(|version| {
        let bare = version
            .name
            .strip_prefix('v')
            .filter(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
        version.name.eq_ignore_ascii_case(text) || bare.is_some_and(|bare| bare == text)
    });
    found.ok_or_else(|| UnknownVersion(text.chars().take(QUOTED_MAX).collect()))
}

/// The version in `application/json;version=2` or `application/vnd.shop.v2+json`. `None` if the
/// media type names none.
fn in_media_type(api: &ApiConfig, media_type: &str) -> Option<Result<usize, UnknownVersion>> {
    let media_type = media_type.to_ascii_lowercase();
    let mut parts = media_type.split(';').map(str::trim);
    let (kind, subtype) = parts.next()?.split_once('/')?;
    let parameter = parts
        .filter_map(|part| part.split_once('='))
        .find(|(name, _)| name.trim() == "version");
    if let Some((_, value)) = parameter {
        let found = find(api, value.trim().trim_matches('"'));

        // An unknown version is an error only for JSON. Other types have versions of their own,
        // such as `text/plain;version=0.0.4` for metrics.
        return (found.is_ok() || subtype.ends_with("json")).then_some(found);
    }

    // Other types may have a part that looks like a version, such as `image/svg+xml`.
    if kind != "application" || !subtype.starts_with("vnd.") {
        return None;
    }
    in_vendor_subtype(api, subtype)
}

/// The version in a subtype such as `vnd.shop.v2+json`.
fn in_vendor_subtype(api: &ApiConfig, subtype: &str) -> Option<Result<usize, UnknownVersion>> {
    let words: Vec<&str> = subtype.split(SEPARATORS).skip(1).collect();

    // The name of a version may have separators itself. The longest name that fits is meant:
    // `v1.1`, not `v1`.
    let named = api
        .versions
        .iter()
        .enumerate()
        .filter_map(|(index, version)| Some((length_in_words(version, &words)?, index)));
    if let Some((_, index)) = named.max_by_key(|(length, _)| *length) {
        return Some(Ok(index));
    }

    let word = words.iter().find(|word| looks_like_version(word))?;
    Some(find(api, word))
}

/// Returns how many words the name of a version has, if they occur in `words` in a row.
fn length_in_words(version: &ApiVersion, words: &[&str]) -> Option<usize> {
    let name = version.name.to_ascii_lowercase();
    let name: Vec<&str> = name.split(SEPARATORS).collect();
    let is_named = words.windows(name.len()).any(|part| part == name);
    is_named.then_some(name.len())
}

fn looks_like_version(word: &str) -> bool {
    word.len() > 1 && word.starts_with('v') && word[1..].bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;
    use config::OsSource;
    use config_reader::load_text;
    use std::path::Path;

    fn versions(from: &str, path: &str, default: &str) -> RouteVersions {
        let text = format!(
            "[listen.main]\nbind = \"127.0.0.1:1\"\n[service.a]\n\
             endpoints = [\"http://127.0.0.1:2\"]\n[api.orders]\nfrom = {from}\n{default}\n\
             [api.orders.versions.v1]\nservice = \"a\"\n[api.orders.versions.v2]\nservice = \"a\"\n\
             [api.orders.versions.\"v1.1\"]\nservice = \"a\"\n[api.orders.versions.2026-01-31]\n\
             service = \"a\"\n[[route]]\nmatch = \"{path}\"\napi = \"orders\"\n"
        );
        let loaded = load_text(Path::new("shoal.toml"), &text, &OsSource::new([]));
        let problems = loaded
            .problems
            .iter()
            .map(ToString::to_string)
            .collect::<String>();

        let gateway = loaded.gateway.unwrap_or_else(|| panic!("{problems}"));
        *gateway
            .routes
            .iter()
            .next()
            .and_then(|route| route.versions.clone())
            .expect("versions")
    }

    /// Returns the name of the API version that is chosen for a request, or a description of the
    /// error.
    fn chosen(versions: &RouteVersions, target: &str, headers: &[(&str, &str)]) -> String {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let headers = headers.iter().map(|(name, value)| {
            (
                HeaderName::try_from(*name).expect("a name"),
                config::header_text(value).expect("a value"),
            )
        });
        let headers: HeaderMap = headers.collect();

        match choose_version(
            versions,
            VersionRequest {
                path,
                query,
                headers: &headers,
            },
        ) {
            Ok(index) => versions.api.versions[index].name.to_string(),
            Err(VersionError::Missing { .. }) => "missing".into(),
            Err(VersionError::Unknown { name, .. }) => format!("no {name}"),
        }
    }

    #[test]
    fn the_path_has_the_version_where_the_match_says_so() {
        let versions = versions(
            "[\"path\", \"header:api-version\"]",
            "/{version}/orders/**",
            "default = \"v2\"",
        );

        for (target, expected) in [
            ("/v1/orders/7", "v1"),
            ("/2/orders", "v2"),
            ("/2026-01-31/orders", "2026-01-31"),
            ("/v9/orders", "no v9"),
        ] {
            assert_eq!(
                chosen(&versions, target, &[("api-version", "v2")]),
                expected,
                "{target}"
            );
        }
    }

    #[test]
    fn the_first_source_that_names_a_version_decides() {
        let versions = versions(
            "[\"header:api-version\", \"query:v\", \"media_type\"]",
            "/orders/**",
            "default = \"v2\"",
        );

        for (target, headers, expected) in [
            ("/orders", &[][..], "v2"),
            ("/orders", &[("api-version", "1")], "v1"),
            ("/orders", &[("api-version", " V1 ")], "v1"),
            ("/orders?v=v2", &[("api-version", "v1")], "v1"),
            ("/orders?v=1&v=2", &[], "v1"),
            ("/orders?v=", &[("api-version", "")], "v2"),
            (
                "/orders?v=9",
                &[("accept", "application/json;version=1")],
                "no 9",
            ),
            (
                "/orders",
                &[("accept", "text/html, application/json; Version=\"1\"")],
                "v1",
            ),
            (
                "/orders",
                &[("accept", "application/vnd.shop.v1+json")],
                "v1",
            ),
            (
                "/orders",
                &[("accept", "application/vnd.shop.v1.1+json")],
                "v1.1",
            ),
            (
                "/orders",
                &[("accept", "application/vnd.shop.2026-01-31+json")],
                "2026-01-31",
            ),
            ("/orders", &[("accept", "text/plain;version=0.0.4")], "v2"),
            (
                "/orders",
                &[("accept", "application/vnd.shop.v7+json")],
                "no v7",
            ),
            (
                "/orders",
                &[("accept", "application/vnd.api+json, image/svg+xml;q=0.5")],
                "v2",
            ),
            (
                "/orders",
                &[
                    ("accept", "*/*"),
                    ("content-type", "application/vnd.shop.v1+json"),
                ],
                "v1",
            ),
        ] {
            assert_eq!(
                chosen(&versions, target, headers),
                expected,
                "{target} {headers:?}"
            );
        }
    }

    #[test]
    fn of_the_accepted_versions_that_exist_the_highest_weight_wins() {
        let versions = versions("\"media_type\"", "/orders", "default = \"v2\"");
        for (accept, expected) in [
            (
                "application/vnd.shop.v1+json;q=0.5, application/vnd.shop.v2+json",
                "v2",
            ),
            (
                "application/json;version=2;q=0.3, application/json; Q=0.9; version=1",
                "v1",
            ),
            (
                "application/vnd.shop.v1+json, application/vnd.shop.v2+json",
                "v1",
            ),
            (
                "application/vnd.shop.v9+json, application/vnd.shop.v1+json;q=0.1",
                "v1",
            ),
            (
                "application/vnd.shop.v9+json, application/vnd.shop.v1+json;q=0",
                "no v9",
            ),
            ("application/vnd.shop.v9+json;q=0", "v2"),
            ("application/vnd.shop.v1+json;q=0.000, */*", "v2"),
            ("application/vnd.shop.v2+json;q=0, */*", "missing"),
            (
                "application/vnd.shop.v2+xml;q=0, application/vnd.shop.v2+json",
                "v2",
            ),
            ("application/vnd.shop.v1+json;q=high", "v1"),
        ] {
            assert_eq!(
                chosen(&versions, "/orders", &[("accept", accept)]),
                expected,
                "{accept}"
            );
        }

        let old = "application/vnd.shop.v1+json";
        assert_eq!(
            chosen(
                &versions,
                "/orders",
                &[("accept", &format!("{old};q=0")), ("content-type", old)]
            ),
            "v2"
        );
    }

    #[test]
    fn without_a_default_a_version_has_to_be_named() {
        let versions = versions("\"header:api-version\"", "/orders", "");
        assert_eq!(chosen(&versions, "/orders", &[]), "missing");
        assert_eq!(chosen(&versions, "/orders", &[("api-version", "v1")]), "v1");
    }
}
