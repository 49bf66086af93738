//! Purges what a successful write may have changed (RFC 9111, section 4.4; RFC 9875), before its caller gets the response.

use super::key::template_context;
use crate::{
    cache::tags::{self, Tag},
    protocol::request_target,
    request::{AdmittedRequest, RequestContext, links::LinkMap},
};
use config::{RoutingRequest, lower_case};
use http::{HeaderMap, Method, header};

/// `headers` are those of the endpoint's response, if the write went to one.
pub(super) fn after_write(headers: Option<&HeaderMap>, admitted: &AdmittedRequest<'_>, context: &RequestContext) {
    let (checked, template) = (&admitted.checked, template_context(admitted, context.request_id()));
    let route = &admitted.live_route.route;
    let reached = |tag: Tag, host: Option<&str>| {
        let documents = context.snapshot.purge_scopes.of(route.place.document());
        documents.into_iter().map(|document| tag.within(host, document)).collect::<Vec<_>>()
    };
    let mut purged: Vec<Tag> =
        route.purge.iter().filter_map(|tag| template.render(tag)).flat_map(|tag| reached(Tag::named(tag), None)).collect();
    if let Some(headers) = headers {
        let (host, own) = (checked.head.host(), checked.path.match_text());
        let read = checked.routing_request(context.snapshot.routing_table(), &context.connection.settings.listener, &Method::GET, headers);
        // Most writes concern no route with a cache, and no other node has to hear of them.
        let is_cached = |path: &str| context.snapshot.routing_table().any_for_path(&RoutingRequest { path, ..read }, |it| it.has_cache());
        let links = LinkMap::of(admitted);
        let locations = [header::LOCATION, header::CONTENT_LOCATION].map(|name| {
            let written = headers.get(name)?.to_str().ok()?;
            located_path(links.as_ref().and_then(|links| links.reference(written)).as_deref().unwrap_or(written), host, own)
        });
        let ignores_case = |path: &str| {
            let table = context.snapshot.routing_table();
            table.any_for_path(&RoutingRequest { path, ..read }, |it| it.has_cache() && it.matcher.ignores_case)
        };
        let paths = [own].into_iter().chain(locations.iter().flatten().map(String::as_str));
        for path in paths.filter(|path| is_cached(path)) {
            purged.push(Tag::path(host, path));
            purged.extend(ignores_case(path).then(|| Tag::path(host, &lower_case(path))));
        }
        purged.extend(tags::invalidated_by(headers).flat_map(|tag| reached(tag, Some(host))));
    }
    purged.sort_unstable();
    purged.dedup();
    if !purged.is_empty() {
        context.connection.environment.cache.purge(&purged.into_iter().map(|tag| tag.purge(false)).collect::<Vec<_>>());
    }
}

/// The path that a reference leads to from the path `own`. `None` if it leads to another host, whose responses are not this one's to purge.
fn located_path(reference: &str, host: &str, own: &str) -> Option<String> {
    let reference = reference.split(['?', '#']).next().filter(|reference| !reference.is_empty() && !reference.starts_with("//"))?;
    let path = match tags::split_url(reference) {
        Some((named, path)) => named.is_none_or(|named| named == host).then(|| path.to_string())?,
        None => format!("{}/{reference}", own.rsplit_once('/')?.0),
    };
    Some(request_target::normalise(&path).ok()?.match_text().to_string())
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
            assert_eq!(located_path(reference, "shop.test", "/shop/new").as_deref(), expected, "{reference}");
        }
    }
}
