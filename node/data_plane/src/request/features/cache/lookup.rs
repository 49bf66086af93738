//! Finds the stored response for a request.

use cache::{
    ResponseCache, Usable, fetches::FetchKey, store::Item, stored_response::StoredResponse, vary,
};
use http::{HeaderMap, HeaderName};
use live::snapshot::LiveCache;
use outbound::added_headers::added_names;
use std::{borrow::Cow, sync::Arc, time::Instant};

pub(super) struct Lookup<'a> {
    cache: &'a ResponseCache,
    route: &'a LiveCache,
    key: FetchKey,
    /// Whether the lookup counts as a use of the cached response, which protects it from eviction.
    counts_as_use: bool,
}

pub(super) struct Found {
    /// The cache key of the request's `Vary` variant if the URL is known to have variants, and
    /// otherwise that of the URL.
    pub(super) key: FetchKey,
    /// The stored response, fresh or stale, if the request may use it.
    pub(super) usable: Option<Usable>,
}

impl Found {
    /// Identifies the stored response, so that two lookups can be compared.
    pub(super) fn response_address(&self) -> Option<*const StoredResponse> {
        Some(Arc::as_ptr(&self.usable.as_ref()?.response))
    }
}

impl<'a> Lookup<'a> {
    pub(super) fn new(cache: &'a ResponseCache, route: &'a LiveCache, key: FetchKey) -> Self {
        Self {
            cache,
            route,
            key,
            counts_as_use: true,
        }
    }

    pub(super) fn without_use(self) -> Self {
        Self {
            counts_as_use: false,
            ..self
        }
    }

    /// Looks up the cached response for a request. `all_headers` gives the headers together with
    /// those that shoal adds, should a response vary by one of them.
    #[inline]
    pub(super) fn find(
        &self,
        headers: &HeaderMap,
        all_headers: impl FnOnce() -> HeaderMap,
        now: Instant,
    ) -> Found {
        let mut key = self.key;
        let mut item = self.item(key);
        if let Some(Item::Varies(names)) = &item {
            let headers = if names.iter().any(is_added_by_shoal) {
                Cow::Owned(all_headers())
            } else {
                Cow::Borrowed(headers)
            };
            key.key = vary::variant(self.cache.secret.load().writer(), key, names, &headers);
            item = self.item(key);
        }

        // A response from before `since` was fetched under other settings of the route.
        let usable = match item {
            Some(Item::Response(response))
                if response.began >= self.route.since && key.may_use(&response) =>
            {
                self.cache.check(response, now)
            }
            _ => None,
        };

        Found { key, usable }
    }

    #[inline(always)]
    fn item(&self, key: FetchKey) -> Option<Item> {
        if self.counts_as_use {
            self.cache.store.get(key.key)
        } else {
            self.cache.store.peek(key.key)
        }
    }
}

fn is_added_by_shoal(name: &HeaderName) -> bool {
    config::is_identity_header(name.as_str()) || added_names().contains(name)
}
