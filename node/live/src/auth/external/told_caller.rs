//! Reads the caller's user name and groups from the response headers of common authentication
//! services, such as oauth2-proxy and Authelia.

use super::ToldCaller;
use http::{HeaderMap, HeaderName};
use std::{str, sync::Arc};

/// The headers that name the user, in the order in which they are read: oauth2-proxy, Authelia,
/// forward-auth services for Traefik, authentik, and oauth2-proxy without `--set-xauthrequest`.
static USER: [HeaderName; 5] = [
    HeaderName::from_static("x-auth-request-user"),
    HeaderName::from_static("remote-user"),
    HeaderName::from_static("x-forwarded-user"),
    HeaderName::from_static("x-authentik-username"),
    HeaderName::from_static("gap-auth"),
];

/// The headers that list the user's groups, each with its separator.
static GROUPS: [(HeaderName, char); 4] = [
    (HeaderName::from_static("x-auth-request-groups"), ','),
    (HeaderName::from_static("remote-groups"), ','),
    (HeaderName::from_static("x-forwarded-groups"), ','),
    (HeaderName::from_static("x-authentik-groups"), '|'),
];

impl ToldCaller {
    pub(super) fn read(headers: &HeaderMap) -> Self {
        let texts = |name: &HeaderName| {
            headers
                .get_all(name)
                .iter()
                .filter_map(|value| str::from_utf8(value.as_bytes()).ok())
        };

        // A name is not trimmed, because `ann` with a space after it may be another user.
        let user = USER
            .iter()
            .flat_map(texts)
            .find(|user| !user.trim_ascii().is_empty());

        let groups = GROUPS
            .iter()
            .find(|(name, _)| headers.contains_key(name))
            .map_or_else(Vec::new, |(name, separator)| {
                texts(name)
                    .flat_map(|text| text.split(*separator))
                    .map(str::trim_ascii)
                    .filter(|group| !group.is_empty())
                    .map(Arc::from)
                    .collect()
            });

        Self {
            user: user.map(Arc::from),
            groups,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;

    #[track_caller]
    fn check(fields: &[(&'static str, &'static str)], user: Option<&str>, groups: &[&str]) {
        let pairs = fields.iter().map(|(name, value)| {
            (
                HeaderName::from_static(name),
                HeaderValue::from_static(value),
            )
        });

        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(name, value);
        }

        let expected = ToldCaller {
            user: user.map(Arc::from),
            groups: groups.iter().copied().map(Arc::from).collect(),
        };
        assert_eq!(ToldCaller::read(&headers), expected);
    }

    #[test]
    fn the_usual_services_are_understood() {
        check(&[], None, &[]);
        let oauth2_proxy = [
            ("gap-auth", "ann@shop.test"),
            ("x-auth-request-user", "ann"),
            ("x-auth-request-groups", "staff,buyers"),
        ];
        check(&oauth2_proxy, Some("ann"), &["staff", "buyers"]);
        check(&oauth2_proxy[..1], Some("ann@shop.test"), &[]);
        check(
            &[
                ("remote-user", "ann"),
                ("remote-groups", "staff"),
                ("remote-name", "Ann"),
            ],
            Some("ann"),
            &["staff"],
        );

        check(
            &[
                ("x-authentik-username", "ann"),
                ("x-authentik-groups", "staff, all|buyers"),
            ],
            Some("ann"),
            &["staff, all", "buyers"],
        );

        check(
            &[
                ("x-auth-request-user", ""),
                ("x-auth-request-groups", "a"),
                ("x-auth-request-groups", "b"),
            ],
            None,
            &["a", "b"],
        );
    }
}
