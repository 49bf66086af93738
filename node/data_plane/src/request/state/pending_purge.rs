//! Purges the cached responses that a write, such as a `POST` or `DELETE`, makes outdated, even if
//! its caller has left.

use super::attempts::Attempts;
use crate::request::environment::RequestEnvironment;
use cache::{
    ResponseCache,
    tags::{self, Tag},
};
use config::{Route, lower_case};
use http::{HeaderMap, HeaderName, header};
use live::snapshot::Snapshot;
use protocol::request_target;
use std::sync::Arc;

/// The cached responses that a modifying request purges, whatever its response says: by host and
/// path, and by tags.
pub(crate) struct PendingPurge {
    pub(crate) route: Arc<Route>,
    /// The host that route matching has used for the request.
    pub(crate) host: String,
    /// The host that the caller named. Behind a proxy it differs from the host by which the route
    /// was found.
    pub(crate) public_host: String,
    /// The path to purge from the cache. `None` if the request is not forwarded; then only the tags
    /// that its route names are purged.
    pub(crate) path: Option<String>,
    /// The tags that the route names.
    pub(crate) named: Vec<Tag>,
}

/// The successful response to a write, whose headers may name further paths and tags to purge.
pub(crate) struct WriteResponse<'a> {
    pub(crate) headers: &'a HeaderMap,
    /// Rewrites a URL in the endpoint's response to the one that the caller gets. Returns `None` if
    /// the route leaves it unchanged.
    pub(crate) public_link: &'a dyn Fn(&str) -> Option<String>,
}

impl PendingPurge {
    /// Purges the cached responses that this modifying request may have changed. `response` is
    /// `None` unless it was a success. `is_in_doubt` says whether an endpoint has got the request
    /// and has not answered.
    pub(crate) fn purge(
        &self,
        response: Option<WriteResponse<'_>>,
        is_in_doubt: bool,
        snapshot: &Snapshot,
        cache: &ResponseCache,
    ) {
        // Tags are scoped by configuration document. These are the documents whose responses the
        // route may purge.
        let documents = snapshot.purge_scopes.get(self.route.place.document());
        let mut purged: Vec<Tag> = self
            .named
            .iter()
            .flat_map(|tag| documents.iter().map(|document| tag.within(None, *document)))
            .collect();

        // The response to a forwarded write may name further paths and tags.
        let mut paths = Vec::from_iter(self.path.clone());
        if let Some(own_path) = &self.path
            && let Some(response) = &response
        {
            for name in &[header::LOCATION, header::CONTENT_LOCATION] {
                paths.extend(self.linked_path(response, name, own_path));
            }

            for tag in tags::invalidated_by(response.headers) {
                let host = Some(self.public_host.as_str());
                purged.extend(documents.iter().map(|document| tag.within(host, *document)));
            }
        }
        self.add_path_tags(&mut purged, &paths, snapshot, cache);

        purged.sort_unstable();
        purged.dedup();
        if purged.is_empty() {
            return;
        }

        let is_soft = false;
        let purges: Vec<_> = purged.iter().map(|tag| tag.purge(is_soft)).collect();
        cache.purge(&purges);
        // The endpoint may still carry the write out, after a stale response has been cached again.
        if is_in_doubt {
            cache.purge_again_later(&purged);
        }
    }

    /// Returns the path to which the response header `name` links, if it is on the request's host.
    fn linked_path(
        &self,
        response: &WriteResponse<'_>,
        name: &HeaderName,
        own_path: &str,
    ) -> Option<String> {
        let link = str::from_utf8(response.headers.get(name)?.as_bytes()).ok()?;
        let rewritten = (response.public_link)(link);
        let link = rewritten.as_deref().unwrap_or(link);

        located_path(link, &self.host, own_path)
            .or_else(|| located_path(link, &self.public_host, own_path))
    }

    /// Adds the tags of those `paths` for which a response may be cached.
    fn add_path_tags(
        &self,
        purged: &mut Vec<Tag>,
        paths: &[String],
        snapshot: &Snapshot,
        cache: &ResponseCache,
    ) {
        let table = snapshot.routing_table();
        // Other nodes may cache by routes that this node's table does not have.
        let has_unknown_routes = cache.is_elsewhere_too(snapshot.cached_routes);

        for path in paths {
            // Most writes concern no route with a cache, and no other node has to hear of them.
            if !has_unknown_routes && !table.any_for_path(&self.host, path, Route::has_cache) {
                continue;
            }

            let may_ignore_case = has_unknown_routes
                || table.any_for_path(&self.host, path, |route| {
                    route.has_cache() && route.matcher.ignores_case
                });
            for host in [&self.host, &self.public_host] {
                purged.push(Tag::path(host, path));
                if may_ignore_case {
                    purged.push(Tag::path(host, &lower_case(path)));
                }
            }
        }
    }
}

/// Purges the cache for a write that ended without a response for its caller, if the write may have
/// taken effect.
#[cold]
pub(crate) fn abandon(write: &PendingPurge, attempts: &Attempts, environment: &RequestEnvironment) {
    if attempts.is_in_doubt() || attempts.has_succeeded() {
        write.purge(
            None,
            attempts.is_in_doubt(),
            &environment.snapshot.load(),
            &environment.cache,
        );
    }
}

/// Resolves a URI reference against the request's path. `None` if it points to another host, whose
/// cached responses this request may not purge.
fn located_path(reference: &str, host: &str, own_path: &str) -> Option<String> {
    let reference = reference.split(['?', '#']).next()?;
    if reference.is_empty() || reference.starts_with("//") {
        return None;
    }

    let path = match tags::split_url(reference) {
        Some((Some(named_host), _)) if named_host != host => return None,
        Some((_, path)) => path.to_string(),
        None => {
            let (directory, _) = own_path.rsplit_once('/')?;
            format!("{directory}/{reference}")
        }
    };

    let normal = request_target::normalise(&path).ok()?;
    Some(normal.match_text().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_purged_only_on_the_host_of_the_write() {
        for (reference, expected) in [
            ("/items/7?full", Some("/items/7")),
            ("7", Some("/shop/7")),
            ("https://Shop.Test/items/7", Some("/items/7")),
            ("https://other.test/items/7", None),
            ("//other.test/items/7", None),
        ] {
            assert_eq!(
                located_path(reference, "shop.test", "/shop/new").as_deref(),
                expected,
                "{reference}"
            );
        }
    }
}
