//! Matches a request's path against the path templates of the admin API.
//!
//! The path is split into segments before they are decoded, because ids of routes and actors may
//! contain a slash, which is sent as `%2F`.

use super::table::{AdminPath, paths};
use crate::exchange::{error::AdminError, reply::AdminResponse, request::AdminRequest};
use config::percent::decode_strictly;

pub(crate) struct AdminTarget {
    pub(crate) path: &'static AdminPath,
    /// The values of the path's parameters, in their order.
    pub(crate) values: Vec<String>,
}

impl AdminTarget {
    /// Finds a request's path in the table. If several entries match, the one with the fewest
    /// parameters wins: `/v1/members/join` is not a member's name.
    pub(crate) fn from_path(path: &str) -> Result<Self, AdminError> {
        let templates = paths().flat_map(|entry| {
            [Some(entry.template), entry.alias]
                .into_iter()
                .flatten()
                .map(move |template| (entry, template))
        });

        let matches = templates
            .filter_map(|(entry, template)| Some((entry, match_template(template, path)?)));
        let (entry, PathMatch { segments, rest }) = matches
            .min_by_key(|(_, found)| found.segments.len())
            .ok_or(AdminError::UnknownPath)?;
        let mut values = segments
            .into_iter()
            .map(decode_strictly)
            .collect::<Option<Vec<String>>>()
            .ok_or(AdminError::Encoding)?;
        values.extend(rest.map(String::from));

        Ok(Self {
            path: entry,
            values,
        })
    }
}

/// The parts of a request's path that match the parameters of a path template, still
/// percent-encoded.
struct PathMatch<'a> {
    segments: Vec<&'a str>,
    /// The rest of the request's path, which the template's `{*name}` matches. It is not
    /// percent-decoded, because it is a path itself.
    rest: Option<&'a str>,
}

fn match_template<'a>(template: &str, path: &'a str) -> Option<PathMatch<'a>> {
    let mut remaining = Some(path);
    let mut segments = Vec::new();
    for part in template.split('/') {
        let path = remaining?;
        if part.starts_with("{*") {
            return Some(PathMatch {
                segments,
                rest: Some(path),
            });
        }

        let (segment, behind) = path
            .split_once('/')
            .map_or((path, None), |(segment, behind)| (segment, Some(behind)));
        match part.starts_with('{') {
            true if !segment.is_empty() => segments.push(segment),
            false if segment == part => {}
            _ => return None,
        }

        remaining = behind;
    }

    remaining.is_none().then_some(PathMatch {
        segments,
        rest: None,
    })
}

impl AdminRequest<'_> {
    pub(crate) fn dispatch(self, target: &AdminTarget) -> Result<AdminResponse, AdminError> {
        let operation = target.path.operation(&self.head.method);
        let operation = operation.ok_or_else(|| AdminError::Method {
            allowed: target.path.allowed_methods(),
        })?;
        (operation.handler)(self, &target.values)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::operator::Operator;
    use config::AdminRole;
    use http::Method;
    use proptest::prelude::*;

    #[test]
    fn paths_lead_to_pages() {
        for (path, expected) in [
            ("/metrics", Some(("/metrics", &[][..]))),
            ("/v1/routes", Some(("/v1/routes", &[]))),
            ("/v1/config", Some(("/v1/config", &[]))),
            ("/v1/upstreams", Some(("/v1/upstreams", &[]))),
            (
                "/v1/upstreams/shop/endpoints/10.0.0.1:80/drain",
                Some((
                    "/v1/upstreams/{service}/endpoints/{endpoint}/drain",
                    &["shop", "10.0.0.1:80"],
                )),
            ),
            (
                "/v1/upstreams/shop/endpoints/a.test%40%5B::1%5D:80/undrain",
                Some((
                    "/v1/upstreams/{service}/endpoints/{endpoint}/undrain",
                    &["shop", "a.test@[::1]:80"],
                )),
            ),
            ("/v1/upstreams/shop/endpoints/10.0.0.1:80", None),
            ("/v1/upstreams/shop/endpoints/10.0.0.1:80/kill", None),
            ("/v1/upstreams/shop/endpoints//drain", None),
            ("/v1/upstreams/shop/endpoints/%ff/drain", None),
            ("/v1/upstreams//endpoints/10.0.0.1:80/drain", None),
            (
                "/v1/upstreams/shop",
                Some(("/v1/upstreams/{service}", &["shop"])),
            ),
            ("/v1/limits", Some(("/v1/limits", &[]))),
            (
                "/v1/limits/shop%2Fitem%231/keys",
                Some(("/v1/limits/{name}/keys", &["shop/item#1"])),
            ),
            (
                "/v1/limits/a/reset",
                Some(("/v1/limits/{name}/reset", &["a"])),
            ),
            ("/v1/limits/a", Some(("/v1/limits/{name}", &["a"]))),
            ("/ratelimit/status", Some(("/v1/limits/status", &[]))),
            (
                "/v1/accounts/1-2-3",
                Some(("/v1/accounts/{key}", &["1-2-3"])),
            ),
            ("/v1/explain", Some(("/v1/explain", &[]))),
            ("/v1/actors", Some(("/v1/actors", &[]))),
            ("/v1/drills", Some(("/v1/drills", &[]))),
            ("/v1/actors/root", Some(("/v1/actors/{id}", &["root"]))),
            (
                "/v1/actors/root%2Fservices%2Fshop%2Fpool:%5B::1%5D:80",
                Some(("/v1/actors/{id}", &["root/services/shop/pool:[::1]:80"])),
            ),
            (
                "/v1/actors/root%2Fservices%2Fa%2520b",
                Some(("/v1/actors/{id}", &["root/services/a%20b"])),
            ),
            (
                "/v1/actors/root%2Flimits/history",
                Some(("/v1/actors/{id}/history", &["root/limits"])),
            ),
            ("/v1/actors/root/limits", None),
            ("/v1/actors/", None),
            ("/v1/actors//history", None),
            ("/routes/stock", Some(("/v1/routes/{id}", &["stock"]))),
            ("/v1/routes/stock", Some(("/v1/routes/{id}", &["stock"]))),
            (
                "/v1/routes/GET%20shop%2fv1%2F%7bsku%7D",
                Some(("/v1/routes/{id}", &["GET shop/v1/{sku}"])),
            ),
            ("/v1/routes/%252F", Some(("/v1/routes/{id}", &["%2F"]))),
            ("/routes/%C3%A4", Some(("/v1/routes/{id}", &["ä"]))),
            ("/routes/%ff", None),
            ("/routes/%4", None),
            ("/routes/%", None),
            ("/routes/%+1", None),
            ("/routes/a/b", None),
            ("/routes/", None),
            ("/routes", None),
            ("/v1/metrics", None),
            ("/v1/members/join", Some(("/v1/members/join", &[]))),
            ("/v1/members/a", Some(("/v1/members/{name}", &["a"]))),
            (
                "/v1/members/a/",
                Some(("/v1/members/{name}/{*page}", &["a", ""])),
            ),
            (
                "/v1/members/a%20b/routes/c%20d",
                Some(("/v1/members/{name}/{*page}", &["a b", "routes/c%20d"])),
            ),
            ("/v1/routes/{id}", Some(("/v1/routes/{id}", &["{id}"]))),
            ("/metrics/", None),
            ("/", Some(("/", &[]))),
            ("//", None),
            ("*", None),
            ("", None),
        ] {
            let found = AdminTarget::from_path(path).ok();
            let found = found.as_ref().map(|found| {
                (
                    found.path.template,
                    found.values.iter().map(String::as_str).collect(),
                )
            });
            assert_eq!(
                found,
                expected.map(|(page, values)| (page, values.to_vec())),
                "{path}"
            );
        }
    }

    proptest! {
        #[test]
        fn an_encoded_id_is_found(id in ".{1,20}") {
            let encoded: String = id.bytes().map(|byte| format!("%{byte:02X}")).collect();
            prop_assert_eq!(
                AdminTarget::from_path(&format!("/routes/{encoded}"))
                    .map(|target| target.values)
                    .ok(),
                Some(vec![id])
            );
        }

        #[test]
        fn no_path_panics(path in ".{0,40}|/routes/[%a-f0-9/]{0,20}") {
            let _ = AdminTarget::from_path(&path);
        }
    }

    #[test]
    fn each_role_allows_its_own_pages() {
        let operator = |roles: &[AdminRole]| Operator::new("a".into(), roles.into());
        let pages = [
            ("/metrics", Method::GET),
            ("/v1/config", Method::GET),
            ("/v1/explain", Method::POST),
            ("/v1/apikeys", Method::GET),
            ("/v1/apikeys", Method::POST),
            ("/v1/leave", Method::POST),
            ("/v1/tokens", Method::GET),
        ];

        for (roles, expected) in [
            (&[][..], "-------"),
            (&[AdminRole::Metrics], "x------"),
            (&[AdminRole::Viewer], "xxxx---"),
            (&[AdminRole::ClientAdmin], "---xx--"),
            (&[AdminRole::ConfigAdmin], "xxxx---"),
            (&[AdminRole::Operator], "xxxx-x-"),
            (&[AdminRole::Viewer, AdminRole::ClientAdmin], "xxxxx--"),
            (&[AdminRole::Admin], "xxxxxxx"),
        ] {
            let may = pages.iter().map(|(path, method)| {
                let target = AdminTarget::from_path(path).expect("a page");
                if target.path.authorize(&operator(roles), method).is_ok() {
                    'x'
                } else {
                    '-'
                }
            });
            let may: String = may.collect();
            assert_eq!(may, expected, "{roles:?}");
        }
    }
}
