//! Lists, for each route, the headers, query parameters and cookies in which a caller may send
//! credentials or identities that must not be forwarded to the route's endpoints.

use super::LiveProvider;
use config::{AuthMethod, LimitMode, Route};
use std::sync::Arc;

#[derive(PartialEq, Eq, Hash)]
pub struct CredentialPlaces {
    /// The headers in which other routes expect API keys.
    pub other_key_headers: Box<[http::HeaderName]>,
    /// The headers in which any provider expects a credential.
    pub credential_headers: Box<[http::HeaderName]>,
    /// The query parameters in which other routes expect API keys.
    pub other_key_parameters: Box<[Arc<str>]>,
    /// The cookies with credentials, which endpoints do not get. Browsers send them to every route
    /// of a host.
    pub credential_cookies: Box<[Arc<str>]>,
    /// The request headers that only an external authorization service may set. A caller's own
    /// values are removed.
    pub service_headers: Box<[http::HeaderName]>,
}

impl CredentialPlaces {
    /// Collects where a route's requests may carry credentials. `providers` are the providers of
    /// all routes.
    pub(super) fn new(route: &Route, providers: &[Arc<LiveProvider>]) -> Self {
        let named = |live: &LiveProvider| route.has_provider(&live.provider.name);
        let enforces = |live: &LiveProvider| {
            live.provider.mode == LimitMode::Enforce && (!live.is_of_object || named(live))
        };

        Self {
            other_key_headers: providers
                .iter()
                .filter(|it| !named(it) && enforces(it) && it.provider.method.is_api_key())
                .map(|it| it.provider.header.clone())
                .collect(),
            credential_headers: providers
                .iter()
                .filter(|it| named(it) || !it.is_of_object)
                .flat_map(|it| it.provider.headers())
                .map(|name| name.to_owned())
                .collect(),
            other_key_parameters: providers
                .iter()
                .filter(|it| !named(it) && enforces(it))
                .filter_map(|it| it.provider.query.clone())
                .collect(),
            credential_cookies: providers
                .iter()
                .filter(|it| {
                    enforces(it)
                        && it.provider.login().is_none()
                        && (named(it) || !it.provider.forwards_token())
                })
                .filter_map(|it| it.provider.cookie.clone())
                .collect(),
            service_headers: route
                .providers
                .iter()
                .filter_map(|provider| match &provider.method {
                    AuthMethod::External(policy) => Some(policy.endpoint_headers.iter().cloned()),
                    _ => None,
                })
                .flatten()
                .collect(),
        }
    }
}
