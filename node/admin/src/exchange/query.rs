//! Parses the query parameters of admin API requests. An unknown parameter is refused.
//!
//! `serde_urlencoded` would read the plus in `key=a+b@example.com` as a space, and its errors do
//! not name the parameter whose value is wrong.

use super::{
    error::AdminError,
    filters::{EventFilter, RequestFilter},
};
use config::percent::{decode_strictly, query_pairs};
use http::Uri;
use std::{borrow::Cow, collections::BTreeSet, time::Duration};
use strum::VariantNames;
use telemetry::events::EventKind;

/// How long `?wait=` waits for other members if there is no `timeout`.
const WAIT: Duration = Duration::from_secs(5);
const WAIT_MAX: Duration = Duration::from_secs(60);

const NAMES_MAX: usize = 100;

const PAGING: [&str; 2] = ["limit", "cursor"];

pub(crate) const REQUEST_PARAMETERS: [&str; 12] = [
    "id", "route", "service", "listener", "provider", "status", "client", "endpoint", "reason",
    "kind", "after", "limit",
];

/// The query of a request, not decoded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AdminQuery<'a>(&'a str);

/// Which part of a list a request asks for.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct PageRequest {
    pub(crate) limit: usize,
    /// The last id of the previous page.
    pub(crate) after: Option<String>,
}

/// Which cluster members a change must have been replicated to before the admin API responds, and
/// how long it waits for that.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ReplicationWait {
    /// Whether the admin API waits only for the members of this node's region, instead of the whole
    /// cluster.
    pub(crate) region: bool,
    pub(crate) within: Duration,
}

/// Which actors a request asks for.
#[derive(PartialEq, Eq, Debug, Default)]
pub(crate) struct ActorFilter {
    /// How many levels of the supervision tree to list below the root, or below the actor `under`.
    pub(crate) depth: Option<usize>,
    /// Selects only this actor and its descendants in the supervision tree.
    pub(crate) under: Option<String>,
    pub(crate) kind: Option<String>,
    /// The query parameters as they were sent, for the link to the next page of results.
    pub(crate) written: String,
}

/// Which API keys a request asks for.
#[derive(PartialEq, Eq, Debug, Default)]
pub(crate) struct KeyFilter {
    pub(crate) client: Option<String>,
    /// Only keys that were imported under this name.
    pub(crate) source: Option<String>,
    /// The query parameters as they were sent, for the link to the next page of results.
    pub(crate) written: String,
}

/// Which items of a list a request asks for.
#[derive(PartialEq, Eq, Debug, Default)]
pub(crate) struct ListFilter {
    /// A substring that names must contain, in lower case. An empty one matches all.
    pub(crate) search: Option<String>,
    /// Only routes that forward to this service.
    pub(crate) service: Option<String>,
    /// Only those with one of these names.
    pub(crate) names: Option<BTreeSet<String>>,
    /// The query parameters as they were sent, for the link to the next page of results.
    pub(crate) written: String,
}

impl ListFilter {
    pub(crate) fn is_named(&self, name: &str) -> bool {
        self.names.as_ref().is_none_or(|names| names.contains(name))
    }

    pub(crate) fn finds(&self, name: &str) -> bool {
        match self.search.as_deref() {
            None | Some("") => true,
            Some(part) if name.is_ascii() => name
                .as_bytes()
                .windows(part.len())
                .any(|it| it.eq_ignore_ascii_case(part.as_bytes())),
            Some(part) => name.to_lowercase().contains(part),
        }
    }
}

impl PageRequest {
    pub(crate) const LIMIT: usize = 50;
    pub(crate) const LIMIT_MAX: usize = 500;

    fn parse(limit: Option<String>, cursor: Option<String>) -> Result<Self, AdminError> {
        let invalid = || refused("invalid `cursor`: use `next` from the previous page".into());
        let after = cursor.map(|cursor| decode_cursor(&cursor).ok_or_else(invalid));
        Ok(Self {
            limit: count("limit", limit, Self::LIMIT_MAX)?.unwrap_or(Self::LIMIT),
            after: after.transpose()?,
        })
    }

    /// The cursor of the page that starts after this id. It is opaque to callers.
    pub(crate) fn encode_cursor(after: &str) -> String {
        hex::encode(after)
    }
}

impl<'a> AdminQuery<'a> {
    pub(crate) fn from_uri(uri: &'a Uri) -> Self {
        Self(uri.query().unwrap_or(""))
    }

    /// Fails if the query has any parameter. Otherwise a misspelt one, such as a misspelt `limit`,
    /// would be silently ignored.
    pub(crate) fn expect_empty(self) -> Result<(), AdminError> {
        match self.pairs().next() {
            None => Ok(()),
            Some((name, _)) => Err(AdminError::Parameter {
                detail: format!("unknown query parameter `{}`", shortened(name)),
            }),
        }
    }

    /// Returns the decoded values of these parameters. Any other is an error, and so is a repeated
    /// one.
    pub(crate) fn values<const N: usize>(
        self,
        names: [&str; N],
    ) -> Result<[Option<String>; N], AdminError> {
        let mut values = [const { None }; N];
        for (name, value) in self.pairs() {
            let Some(at) = names.iter().position(|known| *known == name) else {
                return Err(unknown(name, &alternatives(&names)));
            };

            let value = decode_strictly(value).ok_or(AdminError::Encoding)?;
            if values[at].replace(value).is_some() {
                return Err(refused(format!("duplicate query parameter `{name}`")));
            }
        }

        Ok(values)
    }

    /// Like [`Self::values`], but an empty value is an error too.
    fn filled_values<const N: usize>(
        self,
        names: [&str; N],
    ) -> Result<[Option<String>; N], AdminError> {
        let values = self.values(names)?;
        match values.iter().position(|value| value.as_deref() == Some("")) {
            Some(at) => Err(refused(format!(
                "`{}` requires a non-empty, percent-encoded value",
                names[at]
            ))),
            None => Ok(values),
        }
    }

    /// Returns the other parameters as they were sent, each with an ampersand after it.
    pub(crate) fn written_without(self, left_out: &[&str]) -> String {
        let kept = self.pairs().filter(|(name, _)| !left_out.contains(name));
        kept.map(|(name, value)| format!("{name}={value}&"))
            .collect()
    }

    pub(crate) fn page(self) -> Result<PageRequest, AdminError> {
        let [limit, cursor] = self.values(PAGING)?;
        PageRequest::parse(limit, cursor)
    }

    /// Parses the paging and filter parameters of a list. `known` says which of `search`, `service`
    /// and `names` it takes.
    pub(crate) fn list(self, known: &[&str]) -> Result<(PageRequest, ListFilter), AdminError> {
        let known = [known, &PAGING].concat();
        if let Some((name, _)) = self.pairs().find(|(name, _)| !known.contains(name)) {
            return Err(unknown(name, &alternatives(&known)));
        }

        let [search, service, names, limit, cursor] =
            self.values(["search", "service", "names", "limit", "cursor"])?;
        let filter = ListFilter {
            search: search.map(|search| search.to_lowercase()),
            service,
            names: names.as_deref().map(names_in).transpose()?,
            written: self.written_without(&PAGING),
        };
        Ok((PageRequest::parse(limit, cursor)?, filter))
    }

    /// Parses the names of subjects, and for how many minutes their requests are wanted.
    pub(crate) fn recent_outcomes(self) -> Result<(BTreeSet<String>, usize), AdminError> {
        let [names, minutes] = self.values(["names", "minutes"])?;
        let names = names.as_deref().map(names_in).transpose()?;
        Ok((
            names.unwrap_or_default(),
            count("minutes", minutes, 60)?.unwrap_or(30),
        ))
    }

    /// Parses a query whose only parameter is the boolean `flag`, which defaults to false.
    pub(crate) fn flag(self, flag: &str) -> Result<bool, AdminError> {
        self.pairs()
            .try_fold(false, |_, (name, value)| match value {
                _ if name != flag => Err(unknown(name, &format!("`{flag}`"))),
                "" | "true" | "false" => Ok(value != "false"),
                _ => Err(refused(format!("`{flag}` must be `true` or `false`"))),
            })
    }

    pub(crate) fn actors(self) -> Result<(PageRequest, ActorFilter), AdminError> {
        let [depth, under, kind, limit, cursor] =
            self.filled_values(["depth", "under", "kind", "limit", "cursor"])?;
        let depth = depth.map(|depth| depth.parse()).transpose().map_err(|_| {
            refused("`depth` must be a non-negative integer (levels below the root)".into())
        })?;

        let filter = ActorFilter {
            depth,
            under,
            kind,
            written: self.written_without(&PAGING),
        };
        Ok((PageRequest::parse(limit, cursor)?, filter))
    }

    /// Parses the query parameters that filter the list of recent requests.
    pub(crate) fn requests(self) -> Result<RequestFilter, AdminError> {
        let [
            id,
            route,
            service,
            listener,
            provider,
            status,
            client,
            endpoint,
            reason,
            kind,
            after,
            limit,
        ] = self.filled_values(REQUEST_PARAMETERS)?;

        if status
            .as_ref()
            .is_some_and(|status| !RequestFilter::is_status(status))
        {
            return Err(refused(
                "`status` must be a status code or a class such as `5xx`".into(),
            ));
        }
        if kind
            .as_ref()
            .is_some_and(|kind| !RequestFilter::is_kind(kind))
        {
            return Err(refused(
                "`kind` must be `failed`, `refused`, `slow`, `retried` or `sampled`".into(),
            ));
        }

        let limit = PageRequest::parse(limit, None)?.limit;
        Ok(RequestFilter {
            id,
            route,
            service,
            listener,
            provider,
            status,
            client,
            endpoint,
            reason,
            kind,
            after,
            limit,
            ..RequestFilter::default()
        })
    }

    pub(crate) fn events(self) -> Result<EventFilter, AdminError> {
        let [kind, node, since, limit] = self.filled_values(["kind", "node", "since", "limit"])?;

        let unknown_kind = || {
            refused(format!(
                "`kind` must be one of {}",
                EventKind::VARIANTS.join(", ")
            ))
        };
        let kind = kind.map(|kind| EventKind::from_name(&kind).ok_or_else(unknown_kind));
        let since = since
            .map(|since| config::parse_duration(&since))
            .transpose();

        Ok(EventFilter {
            kind: kind.transpose()?,
            node,
            since: since.map_err(|_| refused("`since` must be a duration such as `10m`".into()))?,
            limit: PageRequest::parse(limit, None)?.limit,
        })
    }

    /// Parses a query whose only parameter is `top`, a number of items from 1 to `most`.
    pub(crate) fn top(self, most: usize) -> Result<usize, AdminError> {
        let [top] = self.values(["top"])?;
        Ok(count("top", top, most)?.unwrap_or(most))
    }

    pub(crate) fn usage(self) -> Result<(String, Vec<String>), AdminError> {
        limit_key_parameters(self.pairs())
    }

    pub(crate) fn keys(self) -> Result<(PageRequest, KeyFilter), AdminError> {
        let [client, source, limit, cursor] =
            self.values(["client", "source", "limit", "cursor"])?;
        let filter = KeyFilter {
            client,
            source,
            written: self.written_without(&PAGING),
        };
        Ok((PageRequest::parse(limit, cursor)?, filter))
    }

    pub(crate) fn wait(self) -> Result<Option<ReplicationWait>, AdminError> {
        let [wait, timeout] = self.values(["wait", "timeout"])?;
        let within = match timeout.as_deref().map(config::parse_duration) {
            None => WAIT,
            Some(Ok(within)) if within <= WAIT_MAX => within,
            Some(_) => {
                return Err(refused(
                    "`timeout` must be a duration of at most 60s".into(),
                ));
            }
        };

        let region = match wait.as_deref() {
            None => return Ok(None),
            Some("region") => true,
            Some("cluster") => false,
            Some(_) => return Err(refused("`wait` must be `region` or `cluster`".into())),
        };
        Ok(Some(ReplicationWait { region, within }))
    }

    pub(crate) fn pairs(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        query_pairs(self.0)
    }
}

/// Parses a parameter that is a number from 1 to `most`.
fn count(name: &str, value: Option<String>, most: usize) -> Result<Option<usize>, AdminError> {
    match value.map(|value| value.parse()) {
        None => Ok(None),
        Some(Ok(count)) if (1..=most).contains(&count) => Ok(Some(count)),
        Some(_) => Err(refused(format!(
            "`{name}` must be an integer between 1 and {most}"
        ))),
    }
}

fn alternatives(names: &[&str]) -> String {
    match names {
        [others @ .., last] if !others.is_empty() => {
            format!("`{}` or `{last}`", others.join("`, `"))
        }
        _ => format!("`{}`", names.concat()),
    }
}

pub(crate) fn refused(detail: String) -> AdminError {
    AdminError::Parameter { detail }
}

pub(crate) fn unknown(name: &str, known: &str) -> AdminError {
    refused(format!(
        "unknown query parameter `{}`; expected {known}",
        shortened(name)
    ))
}

/// Truncates a query parameter's name to 40 characters, for quoting it in an error message.
fn shortened(name: &str) -> Cow<'_, str> {
    match name.char_indices().nth(40) {
        Some((end, _)) => Cow::Owned(format!("{}…", &name[..end])),
        None => Cow::Borrowed(name),
    }
}

fn decode_cursor(cursor: &str) -> Option<String> {
    if cursor.is_empty() {
        return None;
    }
    String::from_utf8(hex::decode(cursor).ok()?).ok()
}

/// Parses `limit=NAME&key=VALUE&key=VALUE`.
pub(crate) fn limit_key_parameters<'a>(
    pairs: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<(String, Vec<String>), AdminError> {
    let wrong = |detail: &str| AdminError::Parameter {
        detail: detail.into(),
    };

    let (mut limit, mut key) = (None, Vec::new());
    for (name, value) in pairs {
        let value = decode_strictly(value).ok_or(AdminError::Encoding)?;
        match name {
            "limit" if limit.is_none() => limit = Some(value),
            "limit" => return Err(wrong("duplicate query parameter `limit`")),
            "key" if key.len() < 64 => key.push(value),
            _ => {
                return Err(wrong(
                    "unexpected query parameter; pass one `limit`, and one `key` for each part of \
                     the limit's key",
                ));
            }
        }
    }

    Ok((
        limit.ok_or_else(|| wrong("`limit` is required; /v1/limits lists all limits"))?,
        key,
    ))
}

fn names_in(text: &str) -> Result<BTreeSet<String>, AdminError> {
    if text.split(',').count() > NAMES_MAX {
        return Err(refused(format!(
            "`names` must contain at most {NAMES_MAX} names"
        )));
    }
    Ok(text.split(',').map(String::from).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn queries_are_read_strictly() {
        let page = |limit, after: Option<&str>| {
            Some(PageRequest {
                limit,
                after: after.map(str::to_owned),
            })
        };

        for (query, expected) in [
            ("", page(50, None)),
            ("limit=500", page(500, None)),
            ("cursor=6162&limit=1", page(1, Some("ab"))),
            ("limit=0", None),
            ("limit=501", None),
            ("limit=-1", None),
            ("limit=", None),
            ("limit=1&limit=1", None),
            ("cursor=", None),
            ("cursor=6", None),
            ("cursor=ff", None),
            ("cursor=zz", None),
            ("limti=5", None),
        ] {
            assert_eq!(AdminQuery(query).page().ok(), expected, "{query}");
        }

        assert!(
            AdminQuery("").expect_empty().is_ok()
                && AdminQuery("&").expect_empty().is_ok()
                && AdminQuery("pretty").expect_empty().is_err()
        );
    }

    #[test]
    fn filters_of_actors_are_read_strictly() {
        let filter = |depth, under: Option<&str>, kind: Option<&str>| {
            Some((depth, under.map(str::to_owned), kind.map(str::to_owned)))
        };

        for (query, expected) in [
            ("", filter(None, None, None)),
            ("depth=0&limit=1", filter(Some(0), None, None)),
            (
                "under=root%2Fservices&kind=pool",
                filter(None, Some("root/services"), Some("pool")),
            ),
            ("depth=", None),
            ("depth=-1", None),
            ("depth=1&depth=1", None),
            ("under=", None),
            ("under=%ff", None),
            ("kind=pool&kind=shard", None),
            ("deep=1", None),
            ("limit=0", None),
        ] {
            let read = AdminQuery(query)
                .actors()
                .ok()
                .map(|(_, filter)| (filter.depth, filter.under, filter.kind));
            assert_eq!(read, expected, "{query}");
        }
    }

    #[test]
    fn filters_of_events_are_read_strictly() {
        for (query, expected) in [
            ("", Some((None, None, None, 50))),
            (
                "kind=member&since=10m&node=eu%2D1&limit=7",
                Some((Some(EventKind::Member), Some(600), Some("eu-1"), 7)),
            ),
            ("kind=breaker", None),
            ("since=yesterday", None),
            ("since=1m&since=1m", None),
            ("node=", None),
            ("cursor=61", None),
        ] {
            let read = AdminQuery(query).events().ok();
            let read = read.as_ref().map(|filter| {
                (
                    filter.kind,
                    filter.since.map(|since| since.as_secs()),
                    filter.node.as_deref(),
                    filter.limit,
                )
            });
            assert_eq!(read, expected, "{query}");
        }
    }

    proptest! {
        #[test]
        fn a_cursor_decodes_to_its_id(id in ".{1,40}") {
            prop_assert_eq!(decode_cursor(&PageRequest::encode_cursor(&id)), Some(id));
        }
    }

    #[test]
    fn parameters_are_read_strictly() {
        let check = |pairs: &[(&str, &str)], expected: Option<(&str, &[&str])>| {
            let read = limit_key_parameters(pairs.iter().copied()).ok();
            let expected = expected.map(|(limit, key)| {
                (
                    limit.to_string(),
                    key.iter().map(|key| key.to_string()).collect(),
                )
            });
            assert_eq!(read, expected, "{pairs:?}");
        };

        check(
            &[("limit", "a%2Fb#1"), ("key", "::1"), ("key", "x%20y")],
            Some(("a/b#1", &["::1", "x y"])),
        );
        check(&[("limit", "a")], Some(("a", &[])));
        check(&[("key", "a")], None);
        check(&[("limit", "a"), ("limit", "b")], None);
        check(&[("limit", "a"), ("kye", "b")], None);
        check(&[("limit", "%f")], None);
    }
}
