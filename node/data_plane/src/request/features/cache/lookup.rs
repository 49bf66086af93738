//! Finds the stored response for a request.

use crate::{
    cache::{ResponseCache, Usable, fetches::FetchKey, store::Item, vary},
    live::snapshot::LiveCache,
    outbound::added_headers::added_names,
};
use http::{HeaderMap, HeaderName};
use std::{borrow::Cow, time::Instant};

pub(super) struct Lookup<'a> {
    cache: &'a ResponseCache,
    route: &'a LiveCache,
    key: FetchKey,
    /// Whether the lookup counts as a use of the cached response.
    is_use: bool,
}

pub(super) struct Found {
    /// The cache key of the request's `Vary` variant, if the URL is known to have variants.
    pub(super) key: FetchKey,
    pub(super) usable: Option<Usable>,
}

impl<'a> Lookup<'a> {
    pub(super) fn new(cache: &'a ResponseCache, route: &'a LiveCache, key: FetchKey) -> Self {
        Self {
            cache,
            route,
            key,
            is_use: true,
        }
    }

    pub(super) fn without_use(self) -> Self {
        Self {
            is_use: false,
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
        let (mut key, store) = (self.key, &self.cache.store);
        let get = |key: FetchKey| {
            if self.is_use {
                store.get(key.key)
            } else {
                store.peek(key.key)
            }
        };

        let mut item = get(key);
        if let Some(Item::Varies(names)) = &item {
            let headers = if names.iter().any(is_added) {
                Cow::Owned(all_headers())
            } else {
                Cow::Borrowed(headers)
            };
            key.key = vary::variant(self.cache.secret.load().writer(), key.key, names, &headers);
            item = get(key);
        }

        let usable = match item {
            Some(Item::Response(response))
                if response.began >= self.route.since
                    && (response.freshness.is_public || !key.needs_public) =>
            {
                self.cache.check(response, now)
            }
            _ => None,
        };

        Found { key, usable }
    }
}

fn is_added(name: &HeaderName) -> bool {
    config::is_identity_header(name.as_str()) || added_names().contains(name)
}
