//! The login of browsers by OpenID Connect, and the claims that a session has to hold for a route.

use crate::{
    AuthMethod, AuthProvider, ExternalAuthProtocol, GatewayConfig, HostPattern, Route, Secret, TokenPolicy, header_names::ClaimRead,
};
use serde::Serialize;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// Begins the names of the cookies of logins. No route sees such a cookie.
pub const LOGIN_COOKIE_PREFIX: &str = "shoal-login-";

/// The revocation of a session is not kept for longer.
pub const SESSION_MAX: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct LoginPolicy {
    pub issuer: Arc<str>,
    pub client_id: Arc<str>,
    /// `None` for a public client.
    pub client_secret: Option<Secret>,
    /// With `openid`.
    pub scopes: Vec<Arc<str>>,
    /// Further ones for the issuer's login page.
    pub parameters: BTreeMap<Arc<str>, Arc<str>>,
    #[serde(serialize_with = "super::serialize_duration")]
    pub session: Duration,
    /// The pages are below it. It does not end with a slash.
    pub path: Arc<str>,
    pub asks_userinfo: bool,
    /// For ID tokens and logout tokens. Its `forward` is about the access token.
    pub tokens: Arc<TokenPolicy>,
}

/// A claim that is read: as a whole, or only for whether it has one value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ClaimUse<'a> {
    pub name: &'a str,
    pub value: Option<&'a str>,
}

impl<'a> ClaimUse<'a> {
    /// Stands for every claim.
    pub const ALL: Self = Self::whole("");

    pub const fn whole(name: &'a str) -> Self {
        Self { name, value: None }
    }
}

impl LoginPolicy {
    /// What a request of this route may read of a session. Some may come twice.
    pub fn claims_for<'a>(&'a self, route: &'a Route) -> impl Iterator<Item = ClaimUse<'a>> {
        let names = &self.tokens.claims;
        let roles = names.roles.as_deref().unwrap_or("roles");
        let of_identity = [&names.client, &names.scopes, &names.plan].into_iter().flatten().map(|name| ClaimUse::whole(name));
        let read = route.named_headers.claims().iter().map(move |read| match read {
            ClaimRead::Named(name) => ClaimUse::whole(name),
            ClaimRead::Roles => ClaimUse::whole(roles),
            ClaimRead::All => ClaimUse::ALL,
        });
        let required = route.access.claims.iter().map(|(name, values)| (&**name, values)).chain([(roles, &route.access.roles)]);
        let compared = required.flat_map(|(name, required)| required.values.iter().map(move |value| ClaimUse { name, value: Some(value) }));
        let is_opa =
            |provider: &Arc<AuthProvider>| matches!(&provider.method, AuthMethod::External(it) if it.protocol == ExternalAuthProtocol::Opa);
        of_identity.chain(read).chain(compared).chain(route.providers.iter().any(is_opa).then_some(ClaimUse::ALL))
    }
}

impl AuthProvider {
    pub fn login(&self) -> Option<&Arc<LoginPolicy>> {
        if let AuthMethod::Login(policy) = &self.method { Some(policy) } else { None }
    }
}

impl GatewayConfig {
    /// The routes that name a provider, with their versions and operations.
    pub fn routes_of_provider<'a>(&'a self, provider: &'a AuthProvider) -> impl Iterator<Item = &'a Arc<Route>> {
        let all = self.routes.iter().flat_map(|route| std::iter::once(route).chain(route.inner_routes()));
        all.filter(|route| route.has_provider(&provider.name))
    }
}

impl HostPattern {
    /// `host` is in lower case, and has no port.
    pub fn covers(&self, host: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Exact(own) => **own == *host,
            Self::Wildcard(domain) => host.strip_suffix(&**domain).is_some_and(|labels| labels.ends_with('.')),
        }
    }
}
