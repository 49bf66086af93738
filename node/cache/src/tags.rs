//! Cache tags, by which responses are purged. URLs and routes also have tags. A tag is a hash,
//! which is the same on every node.

use crate::key::KeyWriter;
use cluster::purges::Purge;
use http::{HeaderMap, HeaderName, uri::Authority};
use protocol::request_target;
use std::borrow::Cow;

/// The most cache tags that an endpoint may give a response.
const ENDPOINT_TAGS_MAX: usize = 256;

/// The most cache tags that a response can have: those from its endpoint and as many from its
/// route. Each has four forms: plain, and narrowed to the host, the configuration document, or
/// both.
pub(crate) const TAGS_MAX: usize = 8 * ENDPOINT_TAGS_MAX;

/// The response headers that list cache tags: that of RFC 9875, and those that Fastly and
/// Cloudflare read.
const TAG_HEADERS: [HeaderName; 3] = [
    HeaderName::from_static("cache-groups"),
    HeaderName::from_static("surrogate-key"),
    HeaderName::from_static("cache-tag"),
];
const INVALIDATION: HeaderName = HeaderName::from_static("cache-group-invalidation");

/// A cache tag: the hash of a name, URL or route by which cached responses are purged. Its lowest
/// bit is always 0, as it is when the tag is part of a [`Purge`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Tag(pub u64);

impl Tag {
    /// The cache tag that every response has, so that purging it purges the whole cache.
    pub const ALL: Self = Self(0);

    /// Returns the cache tag with this name. Percent escapes are decoded, because a path capture
    /// has them as the caller wrote them.
    pub fn named(name: impl AsRef<[u8]>) -> Self {
        Self::from_parts(&[b"tag", &config::percent::decode(name.as_ref())])
    }

    /// Returns this named cache tag narrowed to the responses of one host, of one configuration
    /// document, or of both.
    pub fn within(self, host: Option<&str>, document: Option<&str>) -> Self {
        if host.is_none() && document.is_none() {
            return self;
        }
        let [host, document] = [host, document].map(|name| name.map_or(&b"*"[..], str::as_bytes));
        Self::from_parts(&[b"within", &self.0.to_le_bytes(), host, document])
    }

    /// Returns all forms of a named purge tag that a response gets: plain, and narrowed to its
    /// host, its configuration document, or both.
    pub fn forms(self, host: &str, document: Option<&str>) -> impl Iterator<Item = Self> {
        let documents = [None].into_iter().chain(document.map(Some));
        documents
            .flat_map(move |document| [None, Some(host)].map(|host| self.within(host, document)))
    }

    pub fn route(id: &str) -> Self {
        Self::from_parts(&[b"route", id.as_bytes()])
    }

    /// Returns the cache tag that purges a path with any query. An empty host stands for all hosts.
    pub fn path(host: &str, path: &str) -> Self {
        Self::from_parts(&[b"path", host.as_bytes(), path.as_bytes()])
    }

    /// Returns the cache tag that purges a URL. `query` is `None` for responses that several
    /// queries lead to, because their route changes the query.
    fn url(host: &str, path: &str, query: Option<&str>) -> Self {
        let is_exact = [u8::from(query.is_some())];
        Self::from_parts(&[
            b"url",
            host.as_bytes(),
            path.as_bytes(),
            &is_exact,
            query.unwrap_or_default().as_bytes(),
        ])
    }

    /// Returns the cache tags by which a response can be purged by its path or URL. `query` is
    /// `None` if the route changes it.
    pub fn for_request<'a>(
        hosts: impl Iterator<Item = &'a str>,
        path: &'a str,
        query: Option<&'a str>,
    ) -> impl Iterator<Item = Self> {
        let has_query = query != Some("");
        hosts
            .chain([""])
            .flat_map(move |host| {
                [
                    Some(Self::path(host, path)),
                    has_query.then(|| Self::url(host, path, query)),
                ]
            })
            .flatten()
    }

    /// Returns the tags to purge for a URL, or for a path on all hosts. A URL without a query
    /// stands for its path with any query.
    pub fn from_written_url(written: &str) -> Result<Vec<Self>, &'static str> {
        const EXPECTED: &str = "expected `https://host/path`, or `/path` for all hosts";

        let written = written.split('#').next().unwrap_or_default();
        let (target, query) = written.split_once('?').unwrap_or((written, ""));
        let (host, path) = split_url(target).ok_or(EXPECTED)?;
        if path.ends_with('*') {
            return Err("wildcards are not supported in URLs; purge by route or tag instead");
        }

        let path =
            request_target::normalise(path).map_err(|_| "the path is not a valid request path")?;
        let host = host.as_deref().unwrap_or_default();
        let path = path.match_text();
        Ok(match &*request_target::escape_query(query) {
            "" => vec![Self::path(host, path)],
            query => vec![
                Self::url(host, path, Some(query)),
                Self::url(host, path, None),
            ],
        })
    }

    pub fn purge(self, is_soft: bool) -> Purge {
        Purge::new(self.0, is_soft)
    }

    fn from_parts(parts: &[&[u8]]) -> Self {
        Self(KeyWriter::without_secret().add_list(parts).finish() as u64 & !1)
    }
}

/// Splits a URL without a query into its normalised host and its path. A path alone has no host.
pub fn split_url(url: &str) -> Option<(Option<String>, &str)> {
    if url.starts_with('/') {
        return Some((None, url));
    }

    let (_, rest) = url.split_once("://")?;
    let (authority, path) = rest
        .find('/')
        .map_or((rest, "/"), |slash| rest.split_at(slash));
    Some((Some(host_of(authority)?), path))
}

/// The host in normal form, without a port.
pub fn host_of(authority: impl AsRef<[u8]>) -> Option<String> {
    Some(
        Authority::try_from(authority.as_ref())
            .ok()?
            .host()
            .trim_end_matches('.')
            .to_ascii_lowercase(),
    )
}

/// The cache tags that an endpoint gives its response. `None` if there are too many.
pub fn for_response(headers: &HeaderMap) -> Option<Vec<Tag>> {
    let tags: Vec<_> = TAG_HEADERS
        .iter()
        .flat_map(|name| listed(headers, name))
        .take(ENDPOINT_TAGS_MAX + 1)
        .collect();
    (tags.len() <= ENDPOINT_TAGS_MAX).then_some(tags)
}

/// The cache tags that an endpoint purges with its response to a write request. Only the size limit
/// of the response head limits their number.
pub fn invalidated_by(headers: &HeaderMap) -> impl Iterator<Item = Tag> {
    listed(headers, &const { INVALIDATION })
}

/// Returns the cache tags that a header names. Names are separated by commas or spaces, and may be
/// quoted.
fn listed<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = Tag> + use<'a> {
    headers
        .get_all(name)
        .into_iter()
        .flat_map(|line| names(line.as_bytes()))
        .map(Tag::named)
}

fn names(mut line: &[u8]) -> impl Iterator<Item = Cow<'_, [u8]>> {
    let is_separator = |byte: &u8| *byte == b',' || byte.is_ascii_whitespace();
    std::iter::from_fn(move || {
        line = &line[line.iter().position(|byte| !is_separator(byte))?..];
        let quoted = crate::directives::take_quoted(&mut line);

        // After a quoted name, these are its parameters.
        let (word, rest) = line.split_at(line.iter().position(is_separator).unwrap_or(line.len()));
        line = rest;
        Some(quoted.map_or(Cow::Borrowed(word), Cow::Owned))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_are_read_however_they_are_separated() {
        for line in ["a b c", "a,b, c", r#""a", "b";p=1,"c""#, " a ,, b\tc,"] {
            assert_eq!(
                names(line.as_bytes()).collect::<Vec<_>>(),
                [&b"a"[..], b"b", b"c"],
                "{line}"
            );
        }
    }

    #[test]
    fn a_tag_is_the_same_however_a_path_spells_it() {
        assert_eq!(
            Tag::named("user:a%40b-caf%C3%A9"),
            Tag::named("user:a@b-café")
        );
    }

    #[test]
    fn a_written_url_purges_the_responses_that_it_can_lead_to() {
        let purges = |written: &str, host, query| {
            let purged = Tag::from_written_url(written).expect("a URL");
            Tag::for_request([host].into_iter(), "/a/b", query).any(|tag| purged.contains(&tag))
        };

        assert!(purges(
            "https://Shop.Test:8443/a//./b#top",
            "shop.test",
            Some("")
        ));
        assert!(purges("/a/b", "shop.test", Some("page=2")));
        assert!(purges("/a/b?page=2", "shop.test", Some("page=2")));
        assert!(purges("/a/b?page=2", "shop.test", None));
        assert!(!purges("/a/b?page=2", "shop.test", Some("page=3")));
        assert!(!purges("/a/b?page=2", "shop.test", Some("")));
        assert!(!purges("http://other.test/a/b", "shop.test", Some("")));
        assert!(!purges("/a", "shop.test", Some("")));
        assert!(
            ["shop.test/a", "/a/*", ""]
                .iter()
                .all(|written| Tag::from_written_url(written).is_err())
        );
    }
}
