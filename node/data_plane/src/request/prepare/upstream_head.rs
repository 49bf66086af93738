//! Builds the upstream request headers from the caller's headers in two steps: shoal's own removals
//! and additions, then the configured edits. `shoal explain` runs the same steps as a real request.

use crate::request::{
    features::process::ProcessedHeaders,
    state::{admitted::ForwardTarget, head::CheckedRequest},
    values::{
        credentials::{ServiceHeaders, remove_credentials},
        template_context::TemplateContext,
        transform::{self, own_via},
    },
};
use actors::credentials::{api_keys::ApiKeyRegistry, identity::Identity};
use config::{HeaderEdits, IdentityHeaders};
use http::{HeaderMap, HeaderName, HeaderValue, Uri, header, request::Parts};
use live::snapshot::LiveRoute;
use outbound::added_headers::{AddedHeaders, added_names};
use protocol::head_checks;
use telemetry::request_id::{RequestId, X_REQUEST_ID};

/// What decides the headers of an upstream request.
#[derive(Clone, Copy)]
pub struct UpstreamHead<'a> {
    pub checked: &'a CheckedRequest<'a>,
    pub live: &'a LiveRoute,
    pub target: &'a ForwardTarget<'a>,
    pub identity: Option<&'a Identity>,
    pub identity_headers: &'a IdentityHeaders,
}

impl UpstreamHead<'_> {
    /// Removes the request headers that the endpoint must not get, and adds shoal's own.
    /// `accepted_by` is the index of the provider that has accepted the caller, which decides
    /// whether its credential is forwarded. `added` is called only if the route's configuration
    /// names one of the headers that shoal adds; otherwise they are added when the request is sent.
    #[inline(always)]
    pub fn replace_own<'h>(
        self,
        parts: &mut Parts,
        (accepted_by, keys): (Option<u32>, &ApiKeyRegistry),
        added: impl FnOnce() -> AddedHeaders<'h>,
    ) {
        let Self {
            checked,
            live,
            target,
            identity,
            identity_headers,
        } = self;

        // `Upgrade` is stripped with the other hop-by-hop headers. `edit` writes it again.
        if checked.head.upgrade.is_some() {
            let protocols = transform::upgrade_protocols(&parts.headers, checked.head.upgrade);
            parts.extensions.insert(OfferedProtocols(protocols));
        }

        let headers = &mut parts.headers;
        head_checks::strip_request(headers, &checked.head);
        if live.names_added_header
            && let Some(authority) = &checked.head.authority
        {
            let host = if live.route.transparent
                && let Some(sent) = sent_host(headers, &parts.uri)
            {
                sent
            } else {
                authority.clone()
            };
            headers.insert(header::HOST, host);
        }

        // These removals come before the additions below, which they must not affect.
        remove_credentials(headers, live, accepted_by, keys);
        if !identity_headers.is_empty() {
            self.remove_claimed_identity(headers, parts.extensions.get());
        }
        if live.route.request.keep.is_some() {
            transform::keep_listed_headers(headers, live, parts.extensions.get());
        }
        if checked.head.has_underscores() {
            let of_services = parts.extensions.get::<ServiceHeaders>();
            let processed = parts.extensions.get::<ProcessedHeaders>();
            self.remove_lookalikes(headers, of_services, processed);
        }

        // The additions are written in this order: the headers of processors, the caller's
        // identity, the service's credentials, and those such as `X-Forwarded-For`.
        if live.has_processors
            && let Some(processed) = parts.extensions.get::<ProcessedHeaders>()
        {
            processed.insert_into(headers);
        }

        // The route's edits may change the identity headers, so they have to be in the map now. The
        // caller's own headers of these names have been removed.
        if let Some(identity) = identity
            && !live.route.request.headers.is_empty()
        {
            for (name, value) in identity.header_fields() {
                headers.append(name, value.clone());
            }
        }

        match &target.to.service.credentials {
            Some(credentials) if live.is_fallback => credentials.replace_every_key(headers),
            Some(credentials) => credentials.replace(headers),
            None => {}
        }
        if live.names_added_header {
            insert_added(headers, added(), live.route.transparent);
        }
    }

    /// Applies the request header edits of the service and the route. They come after the headers
    /// that shoal itself writes, so that they take precedence.
    #[inline(always)]
    pub fn edit(self, parts: &mut Parts, request_id: &RequestId, is_h1: bool) {
        let Self {
            checked,
            live,
            target,
            identity,
            ..
        } = self;

        let headers = &mut parts.headers;
        let edits = &live.route.request.headers;
        if target.to.service.service.via {
            headers.append(header::VIA, own_via(is_h1));
        }

        if !edits.is_empty() {
            TemplateContext {
                route: &live.route,
                checked,
                identity,
                request_id,
            }
            .edit_headers(headers, edits);
        }

        // One service of a traffic split may have header edits of its own.
        if let Some(share) = &target.to.share {
            TemplateContext {
                route: &live.route,
                checked,
                identity: None,
                request_id,
            }
            .edit_headers(headers, &share.request);
        }

        head_checks::remove_underscored_duplicates(headers, &checked.head, edits);
        if checked.head.upgrade.is_some()
            && let Some(OfferedProtocols(protocols)) = parts.extensions.remove()
        {
            transform::write_upgrade(headers, protocols);
        }
    }

    /// Removes the caller's own values of the headers in which the endpoint expects an identity.
    #[inline(never)]
    fn remove_claimed_identity(
        self,
        headers: &mut HeaderMap,
        of_services: Option<&ServiceHeaders>,
    ) {
        let live = self.live;
        for name in self.identity_headers.behind(&live.route) {
            // These have a value that a provider has checked, or that is not the caller's.
            let is_vouched_for = live.providers.iter().any(|it| it.provider.header == name)
                || of_services.is_some_and(|names| names.0.contains(name))
                || added_names().contains(name);
            if !is_vouched_for {
                let names = std::slice::from_ref(name);
                head_checks::remove_service_headers(headers, &self.checked.head, names);
            }
        }
    }

    /// Removes the caller's headers that an endpoint may mistake for one that the route, an
    /// external authorisation service or an external processor changes, such as `X_User` for
    /// `X-User`.
    #[cold]
    fn remove_lookalikes(
        self,
        headers: &mut HeaderMap,
        of_services: Option<&ServiceHeaders>,
        processed: Option<&ProcessedHeaders>,
    ) {
        let edits = [&self.live.route.request.headers]
            .into_iter()
            .chain(self.target.to.share.as_ref().map(|share| &share.request));
        let set_by_others = of_services
            .into_iter()
            .flat_map(|names| &names.0)
            .chain(processed.into_iter().flat_map(ProcessedHeaders::names));
        head_checks::remove_lookalikes(headers, edits.flat_map(edited_names).chain(set_by_others));
    }
}

/// A request extension that saves the value of `Upgrade` while the request's other headers are
/// changed.
#[derive(Clone)]
struct OfferedProtocols(Option<HeaderValue>);

/// Returns the host as the caller has spelled it, in `Host` or else in the target.
fn sent_host(headers: &HeaderMap, uri: &Uri) -> Option<HeaderValue> {
    match headers.get(header::HOST) {
        Some(host) => Some(host.clone()),
        None => uri.authority()?.as_str().try_into().ok(),
    }
}

fn edited_names(edits: &HeaderEdits) -> impl Iterator<Item = &HeaderName> {
    edits
        .remove
        .iter()
        .chain(edits.set.iter().chain(&edits.add).map(|(name, _)| name))
}

/// Inserts the headers that shoal adds. With `keeps_request_id`, the caller's own id stays.
#[inline(never)]
fn insert_added(headers: &mut HeaderMap, added: AddedHeaders<'_>, keeps_request_id: bool) {
    let sent_ids: Vec<HeaderValue> = if keeps_request_id {
        headers.get_all(&X_REQUEST_ID).iter().cloned().collect()
    } else {
        Vec::new()
    };

    added.insert_into(headers);
    if !sent_ids.is_empty() {
        headers.remove(&X_REQUEST_ID);
        headers.extend(sent_ids.into_iter().map(|id| (X_REQUEST_ID.clone(), id)));
    }
}
