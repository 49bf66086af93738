//! Parses the query parameters of admin API requests. An unknown parameter is refused.

use super::{
    error::AdminError,
    filters::{EventFilter, RequestFilter},
};
use config::percent::decode_strictly;
use http::Uri;
use std::collections::BTreeSet;
use std::{borrow::Cow, time::Duration};
use strum::VariantNames;
use telemetry::events::EventKind;

/// How long `?wait=` waits for other members if there is no `timeout`.
const WAIT: Duration = Duration::from_secs(5);
const WAIT_MAX: Duration = Duration::from_secs(60);

const NAMES_MAX: usize = 100;

pub(crate) const REQUEST_PARAMETERS: &[&str] = &[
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

    /// The cursor of the page that starts after this id. It is opaque to callers.
    pub(crate) fn encode_cursor(after: &str) -> String {
        hex::encode(after)
    }
}

impl<'a> AdminQuery<'a> {
    pub(crate) fn of(uri: &'a Uri) -> Self {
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

    pub(crate) fn page(self) -> Result<PageRequest, AdminError> {
        let mut page = PageParameters::default();
        for (name, value) in self.pairs() {
            if !page.accept(name, value)? {
                return Err(unknown(name, "`limit` or `cursor`"));
            }
        }

        Ok(page.read())
    }

    /// Parses the paging and filter parameters of a list. `known` says which of `search` and
    /// `service` it takes.
    pub(crate) fn list(self, known: &[&str]) -> Result<(PageRequest, ListFilter), AdminError> {
        let (mut page, mut filter) = (PageParameters::default(), ListFilter::default());
        for (name, value) in self.pairs() {
            let decoded = || decode_strictly(value).ok_or(AdminError::Encoding);
            let twice = match Some(name).filter(|name| known.contains(name)) {
                Some("search") => filter.search.replace(decoded()?.to_lowercase()).is_some(),
                Some("service") => filter.service.replace(decoded()?).is_some(),
                Some("names") => filter.names.replace(names_in(value)?).is_some(),
                _ if page.accept(name, value)? => continue,
                _ => {
                    return Err(unknown(
                        name,
                        &format!("`{}`, `limit` or `cursor`", known.join("`, `")),
                    ));
                }
            };

            if twice {
                return Err(refused(format!("duplicate query parameter `{name}`")));
            }
            filter.written += &format!("{name}={value}&");
        }

        Ok((page.read(), filter))
    }

    /// Parses the names of subjects, and for how many minutes their requests are wanted.
    pub(crate) fn recent_outcomes(self) -> Result<(BTreeSet<String>, usize), AdminError> {
        let (mut names, mut minutes) = (BTreeSet::new(), 30);
        for (name, value) in self.pairs() {
            match (name, value.parse()) {
                ("names", _) => names = names_in(value)?,
                ("minutes", Ok(count @ 1..=60)) => minutes = count,
                ("minutes", _) => {
                    return Err(refused(
                        "`minutes` must be an integer between 1 and 60".to_string(),
                    ));
                }
                _ => return Err(unknown(name, "`names` or `minutes`")),
            }
        }

        Ok((names, minutes))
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
        let (mut page, mut filter) = (PageParameters::default(), ActorFilter::default());
        for (name, value) in self.pairs() {
            let decoded = || {
                decode_strictly(value)
                    .filter(|value| !value.is_empty())
                    .ok_or_else(|| {
                        refused(format!(
                            "`{name}` requires a non-empty, percent-encoded value"
                        ))
                    })
            };

            let twice = match name {
                "depth" => {
                    let depth = value.parse().map_err(|_| {
                        refused(
                            "`depth` must be a non-negative integer (levels below the root)".into(),
                        )
                    })?;
                    filter.depth.replace(depth).is_some()
                }
                "under" => filter.under.replace(decoded()?).is_some(),
                "kind" => filter.kind.replace(decoded()?).is_some(),
                _ if page.accept(name, value)? => continue,
                _ => {
                    return Err(unknown(
                        name,
                        "`depth`, `under`, `kind`, `limit` or `cursor`",
                    ));
                }
            };

            if twice {
                return Err(refused(format!("duplicate query parameter `{name}`")));
            }
            filter.written += &format!("&{name}={value}");
        }

        Ok((page.read(), filter))
    }

    /// Parses the query parameters that filter the list of recent requests.
    pub(crate) fn requests(self) -> Result<RequestFilter, AdminError> {
        let (mut page, mut filter) = (PageParameters::default(), RequestFilter::default());
        for (name, value) in self.pairs() {
            let value = decode_strictly(value).filter(|value| !value.is_empty());
            let value = value.ok_or_else(|| {
                refused(format!(
                    "`{}` requires a non-empty, percent-encoded value",
                    shortened(name)
                ))
            })?;

            let wanted = match name {
                "id" => &mut filter.id,
                "route" => &mut filter.route,
                "service" => &mut filter.service,
                "listener" => &mut filter.listener,
                "provider" => &mut filter.provider,
                "client" => &mut filter.client,
                "endpoint" => &mut filter.endpoint,
                "reason" => &mut filter.reason,
                "after" => &mut filter.after,
                "status" if !RequestFilter::is_status(&value) => {
                    return Err(refused(
                        "`status` must be a status code or a class such as `5xx`".into(),
                    ));
                }
                "status" => &mut filter.status,
                "kind" if !RequestFilter::is_kind(&value) => {
                    return Err(refused(
                        "`kind` must be `failed`, `refused`, `slow`, `retried` or `sampled`".into(),
                    ));
                }
                "kind" => &mut filter.kind,
                "limit" if page.accept(name, &value)? => continue,
                _ => {
                    return Err(unknown(
                        name,
                        &format!("one of `{}`", REQUEST_PARAMETERS.join("`, `")),
                    ));
                }
            };

            if wanted.replace(value).is_some() {
                return Err(refused(format!("duplicate query parameter `{name}`")));
            }
        }

        filter.limit = page.read().limit;
        Ok(filter)
    }

    /// Parses the query parameters that select events: `kind`, `node`, `since` and `limit`.
    pub(crate) fn events(self) -> Result<EventFilter, AdminError> {
        let (mut page, mut filter) = (PageParameters::default(), EventFilter::default());
        for (name, value) in self.pairs() {
            let value = decode_strictly(value).filter(|value| !value.is_empty());
            let value = value.ok_or_else(|| {
                refused(format!(
                    "`{}` requires a non-empty, percent-encoded value",
                    shortened(name)
                ))
            })?;

            let twice = match name {
                "kind" => {
                    let known = || {
                        refused(format!(
                            "`kind` must be one of {}",
                            EventKind::VARIANTS.join(", ")
                        ))
                    };

                    filter
                        .kind
                        .replace(EventKind::of(&value).ok_or_else(known)?)
                        .is_some()
                }
                "since" => {
                    let since = config::parse_duration(&value)
                        .map_err(|_| refused("`since` must be a duration such as `10m`".into()))?;
                    filter.since.replace(since).is_some()
                }
                "node" => filter.node.replace(value).is_some(),
                "limit" if page.accept(name, &value)? => continue,
                _ => return Err(unknown(name, "`kind`, `node`, `since` or `limit`")),
            };

            if twice {
                return Err(refused(format!("duplicate query parameter `{name}`")));
            }
        }

        filter.limit = page.read().limit;
        Ok(filter)
    }

    /// Parses a query whose only parameter is `top`, a number of items from 1 to `most`.
    pub(crate) fn top(self, most: usize) -> Result<usize, AdminError> {
        let mut count = None;
        for (name, value) in self.pairs() {
            if name != "top" {
                return Err(unknown(name, "`top`"));
            }

            let wanted = value
                .parse()
                .ok()
                .filter(|wanted| (1..=most).contains(wanted));

            if count
                .replace(wanted.ok_or_else(|| {
                    refused(format!("`top` must be an integer between 1 and {most}"))
                })?)
                .is_some()
            {
                return Err(refused("duplicate query parameter `top`".into()));
            }
        }

        Ok(count.unwrap_or(most))
    }

    pub(crate) fn usage(self) -> Result<(String, Vec<String>), AdminError> {
        limit_key_parameters(self.pairs())
    }

    /// Parses the query for a list of API keys: the paging parameters, and the filters `client` and
    /// `source`.
    pub(crate) fn keys(self) -> Result<(PageRequest, KeyFilter), AdminError> {
        let (mut page, mut filter) = (PageParameters::default(), KeyFilter::default());
        for (name, value) in self.pairs() {
            let wanted = match name {
                "client" => &mut filter.client,
                "source" => &mut filter.source,
                _ if page.accept(name, value)? => continue,
                _ => {
                    return Err(unknown(name, "`client`, `source`, `limit` or `cursor`"));
                }
            };

            if wanted
                .replace(decode_strictly(value).ok_or(AdminError::Encoding)?)
                .is_some()
            {
                return Err(refused(format!("duplicate query parameter `{name}`")));
            }

            filter.written += &format!("{name}={value}&");
        }

        Ok((page.read(), filter))
    }

    pub(crate) fn wait(self) -> Result<Option<ReplicationWait>, AdminError> {
        let (mut region, mut within) = (None, None);
        for (name, value) in self.pairs() {
            let twice = match (name, value) {
                ("wait", "region") => region.replace(true).is_some(),
                ("wait", "cluster") => region.replace(false).is_some(),
                ("wait", _) => return Err(refused("`wait` must be `region` or `cluster`".into())),
                ("timeout", _) => {
                    let span = config::parse_duration(value)
                        .ok()
                        .filter(|span| *span <= WAIT_MAX);
                    within
                        .replace(span.ok_or_else(|| {
                            refused("`timeout` must be a duration of at most 60s".into())
                        })?)
                        .is_some()
                }
                _ => return Err(unknown(name, "`wait` or `timeout`")),
            };

            if twice {
                return Err(refused(format!("duplicate query parameter `{name}`")));
            }
        }

        Ok(region.map(|region| ReplicationWait {
            region,
            within: within.unwrap_or(WAIT),
        }))
    }

    pub(crate) fn pairs(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.0
            .split('&')
            .filter(|pair| !pair.is_empty())
            .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
    }
}

/// Collects the paging parameters of a query, `limit` and `cursor`, while it is parsed.
#[derive(Default)]
struct PageParameters {
    limit: Option<usize>,
    after: Option<String>,
}

impl PageParameters {
    /// Stores the value of a query parameter if it is `limit` or `cursor`, and returns whether it
    /// is. Fails for an invalid or repeated one.
    fn accept(&mut self, name: &str, value: &str) -> Result<bool, AdminError> {
        let twice = match name {
            "limit" => match value.parse() {
                Ok(count) if (1..=PageRequest::LIMIT_MAX).contains(&count) => {
                    self.limit.replace(count).is_some()
                }
                _ => {
                    return Err(refused(format!(
                        "`limit` must be an integer between 1 and {}",
                        PageRequest::LIMIT_MAX
                    )));
                }
            },
            "cursor" => match decode_cursor(value) {
                Some(id) => self.after.replace(id).is_some(),
                None => {
                    return Err(refused(
                        "invalid `cursor`: use `next` from the previous page".into(),
                    ));
                }
            },
            _ => return Ok(false),
        };

        if twice {
            Err(refused(format!("duplicate query parameter `{name}`")))
        } else {
            Ok(true)
        }
    }

    fn read(self) -> PageRequest {
        PageRequest {
            limit: self.limit.unwrap_or(PageRequest::LIMIT),
            after: self.after,
        }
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

fn names_in(value: &str) -> Result<BTreeSet<String>, AdminError> {
    let text = decode_strictly(value).ok_or(AdminError::Encoding)?;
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
