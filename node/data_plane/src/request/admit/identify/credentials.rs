//! Extracts each authentication provider's credential from a request, and decides which credentials
//! are forwarded to the endpoint.
//!
//! A provider checks its header, then its query parameter, then its cookie. Only the provider that
//! accepts the caller decides whether its credential is forwarded. Credentials for the other
//! providers are unverified, so an endpoint must not get them.

use super::refusal::{
    IdentityRefusal, UNKNOWN_KEY, password_refusal, session_refusal, token_refusal,
};
use crate::request::{
    features::login::{self, PresentedSession},
    rejection::{CredentialRefusal, Rejection},
    state::{facts::RequestFacts, head::CheckedRequest},
    values::{
        as_served::Methods,
        cookies::{cookies, decoded_cookie},
        credentials::{is_of_trusted_page, is_own_origin, public_host},
        limit_keys::only_value,
    },
};
use actors::credentials::{
    api_keys::{ApiKey, strip_bearer},
    identity::{AccessDenial, Credential, Identity},
    session::SessionFault,
    token_verifier::TokenRefusal,
};
use config::{AuthMethod, AuthProvider, AuthRule, CorsPolicy, LimitMode, Route, Secret};
use http::{HeaderName, HeaderValue, Method, header, request::Parts};
use live::{
    auth::{HeaderEdit, LiveAuthMethod, LiveLogin, LoginAttempt, PasswordRefusal, edit_headers},
    snapshot::{LiveProvider, LiveRoute},
};
use protocol::{basic_credentials::is_basic, head_checks, request_target};
use std::{borrow::Cow, sync::Arc, time::SystemTime};

/// The parts of a request from which authentication providers read credentials.
#[derive(Clone, Copy)]
pub(super) struct PresentedCredentials<'a> {
    pub(super) parts: &'a Parts,
    pub(super) checked: &'a CheckedRequest<'a>,
    /// The route's CORS policy, which names the other origins whose pages may authenticate by
    /// cookie.
    pub(super) cors: Option<&'a CorsPolicy>,
    pub(super) methods: Methods<'a>,
}

impl<'a> PresentedCredentials<'a> {
    pub(super) fn new(
        route: Option<&'a Route>,
        parts: &'a Parts,
        checked: &'a CheckedRequest<'a>,
    ) -> Self {
        Self {
            parts,
            checked,
            cors: route.and_then(|route| route.cors.as_deref()),
            methods: Methods::new(route, parts),
        }
    }

    /// Checks that an API key may be used from the caller's address, both with the caller's method
    /// and with the one that the endpoint gets.
    pub(super) fn check_key(&self, key: &ApiKey) -> Result<(), AccessDenial> {
        self.methods
            .both()
            .try_for_each(|method| key.check_access(self.checked.origin.client_ip, method))
    }

    pub(super) fn api_key(
        &self,
        provider: &LiveProvider,
    ) -> Result<Cow<'a, [u8]>, IdentityRefusal> {
        match self.single_header(provider) {
            // Kong and OpenAPI take the whole value, so a key may begin with any other word.
            Ok(value) if provider.provider.header == header::AUTHORIZATION => {
                Ok(Cow::Borrowed(strip_bearer(value).unwrap_or(value)))
            }
            Ok(value) => Ok(Cow::Borrowed(value)),
            Err(IdentityRefusal::NoCredential) => self.outside_header(provider),
            Err(why) => Err(why),
        }
    }

    /// Returns the request's token for this provider. A credential of another scheme in
    /// `Authorization` is for another provider.
    pub(super) fn token(&self, provider: &LiveProvider) -> Result<Cow<'a, [u8]>, IdentityRefusal> {
        match self.single_header(provider) {
            Ok(value) => {
                if let Some(token) = strip_bearer(value) {
                    return Ok(Cow::Borrowed(token));
                }
                if provider.provider.header != header::AUTHORIZATION {
                    return Ok(Cow::Borrowed(value));
                }
            }
            Err(IdentityRefusal::NoCredential) => {}
            Err(why) => return Err(why),
        }

        let value = self.outside_header(provider)?;
        match strip_bearer(&value) {
            Some(token) => Ok(Cow::Owned(token.to_vec())),
            None => Ok(value),
        }
    }

    /// Returns the access token that a provider has accepted. `of_session` is the header in which a
    /// login forwards it.
    pub(super) fn accepted_token(
        &self,
        provider: &LiveProvider,
        of_session: Option<&HeaderEdit>,
    ) -> Option<Secret> {
        let token = match (&provider.provider.method, of_session) {
            (AuthMethod::Token(_), _) => self.token(provider).ok()?,
            (_, Some(HeaderEdit::Set(_, value) | HeaderEdit::AddIfAbsent(_, value))) => {
                strip_bearer(value.as_bytes())?.into()
            }
            _ => return None,
        };

        str::from_utf8(&token).ok().map(Secret::new)
    }

    pub(super) fn session(
        &self,
        provider: &LiveProvider,
        login: &LiveLogin,
        route: Option<&Route>,
        wall: SystemTime,
    ) -> Result<PresentedSession, IdentityRefusal> {
        let session = login::from_cookie((provider, login), route, self.checked, wall)
            .map_err(|why| session_refusal(provider, why))?;
        if self.may_use_cookies() {
            Ok(session)
        } else {
            Err(IdentityRefusal::Unproven(CredentialRefusal::ForeignOrigin))
        }
    }

    /// Whether the request has a credential that the provider checks against what the cluster
    /// replicates (its records): API keys, clients and revocations.
    #[cold]
    pub(super) fn needs_records(&self, provider: &LiveProvider, wall: SystemTime) -> bool {
        if !provider.provider.uses_records() {
            return false;
        }

        match &provider.method {
            LiveAuthMethod::ApiKey => self.api_key(provider).is_ok(),
            LiveAuthMethod::Login(login) => !matches!(
                login::from_cookie((provider, login), None, self.checked, wall),
                Err(SessionFault::Missing)
            ),
            _ => self.token(provider).is_ok(),
        }
    }

    /// The name and password in `Authorization` with the scheme `Basic`.
    pub(super) fn login(&self, provider: &LiveProvider) -> Result<LoginAttempt, IdentityRefusal> {
        let value = self.single_header(provider)?;
        if !is_basic(value) {
            return Err(IdentityRefusal::NoCredential);
        }

        LoginAttempt::parse(
            value,
            provider.provider.name.as_str(),
            self.checked.origin.client_ip,
        )
        .map_err(password_refusal)
    }

    /// Returns the value of the provider's header. Several values are refused, because an endpoint
    /// might read another one.
    fn single_header(&self, provider: &LiveProvider) -> Result<&'a [u8], IdentityRefusal> {
        let name = &provider.provider.header;
        let headers = &self.parts.headers;
        let first = headers.get(name).ok_or(IdentityRefusal::NoCredential)?;

        let repeats_any_header = headers.len() > headers.keys_len();
        if repeats_any_header && only_value(headers.get_all(name).iter()).is_none() {
            return Err(repeated_credential(provider));
        }

        Ok(first.as_bytes())
    }

    /// Returns the credential in the provider's query parameter, or else in its cookie. Empty
    /// values are ignored, because a web page without a credential may send them.
    fn outside_header(&self, provider: &LiveProvider) -> Result<Cow<'a, [u8]>, IdentityRefusal> {
        if let (Some(name), Some(query)) = (&provider.provider.query, self.parts.uri.query()) {
            let mut values =
                request_target::query_values(query, name).filter(|value| !value.is_empty());
            match (values.next(), values.next()) {
                (None, _) => {}
                (Some(value), None) => return Ok(Cow::Owned(value)),
                (Some(_), Some(_)) => return Err(repeated_credential(provider)),
            }
        }

        let Some(name) = &provider.provider.cookie else {
            return Err(IdentityRefusal::NoCredential);
        };

        // Of several cookies with one name, browsers send that of the longest path first.
        let value = cookies(&self.parts.headers, name)
            .map(decoded_cookie)
            .find(|value| !value.is_empty())
            .ok_or(IdentityRefusal::NoCredential)?;

        if self.may_use_cookies() {
            Ok(value)
        } else {
            Err(IdentityRefusal::Unproven(CredentialRefusal::ForeignOrigin))
        }
    }

    /// Whether the request may authenticate by cookie. Any page can have a browser send its cookies
    /// along. CORS keeps the page from reading the response, but not from causing a change or from
    /// using a WebSocket.
    fn may_use_cookies(&self) -> bool {
        let Self {
            parts,
            checked,
            cors,
            methods,
        } = *self;
        if methods.both().all(Method::is_safe) && checked.head.upgrade.is_none() {
            return true;
        }

        // The route may turn a GET into a method that changes something. A link or a picture on
        // another site causes such a GET, which has no `Origin` to give it away.
        let is_linked = methods.sent.is_safe()
            && !parts.headers.contains_key(header::ORIGIN)
            && is_linked_from_elsewhere(parts, checked);
        !is_linked && is_of_trusted_page(parts, checked, cors)
    }

    /// Returns the edit that puts an accepted token or key into the provider's header for the
    /// endpoint. It is needed if the credential may have come in a query parameter or cookie, or in
    /// a header that is removed because only an external service may set it.
    pub(super) fn moved_token(
        &self,
        provider: &LiveProvider,
        live: &LiveRoute,
    ) -> Option<HeaderEdit> {
        let AuthProvider {
            header,
            query,
            cookie,
            ..
        } = &*provider.provider;

        if !provider.provider.forwards_credential() || provider.provider.login().is_some() {
            return None;
        }

        let is_service_header = live.places.service_headers.contains(header);
        if query.is_none() && cookie.is_none() && !is_service_header {
            return None;
        }

        let token = if provider.provider.forwards_key {
            self.api_key(provider).ok()?
        } else {
            self.token(provider).ok()?
        };
        let value = self.header_value_with(&token, header)?;

        // If an external authorisation service has set this header, its value takes precedence.
        if is_service_header {
            Some(HeaderEdit::AddIfAbsent(header.clone(), value))
        } else {
            Some(HeaderEdit::Set(header.clone(), value))
        }
    }

    /// Returns a value for the header `name` that carries `token`. If the caller has sent the token
    /// in that header, its value is kept as it is.
    fn header_value_with(&self, token: &[u8], name: &HeaderName) -> Option<HeaderValue> {
        if let Some(sent) = self.parts.headers.get(name)
            && sent.as_bytes().ends_with(token)
        {
            return Some(sent.clone());
        }

        let scheme: &[u8] = if *name == header::AUTHORIZATION {
            b"Bearer "
        } else {
            b""
        };
        HeaderValue::from_bytes(&[scheme, token].concat()).ok()
    }
}

/// Checks an accepted caller again when an operation or a fallback changes the method of its
/// request. An API key may be limited to some methods, and a cookie authenticates an unsafe method,
/// such as POST, only if the request comes from a trusted page.
pub(crate) fn check_served_method(
    live: &LiveRoute,
    identity: Option<&Identity>,
    parts: &Parts,
    checked: &CheckedRequest<'_>,
    hooks: &impl RequestFacts,
) -> Result<(), Rejection> {
    let Some(identity) = identity else {
        return Ok(());
    };
    if live.route.request.method.is_none() {
        return Ok(());
    }

    let request = PresentedCredentials::new(Some(&live.route), parts, checked);
    for provider in enforcing_providers(live) {
        let takes_keys = matches!(provider.method, LiveAuthMethod::ApiKey);
        let credential = if takes_keys {
            request.api_key(provider)
        } else {
            request.token(provider)
        };

        let is_foreign_cookie = matches!(
            credential,
            Err(IdentityRefusal::Unproven(CredentialRefusal::ForeignOrigin))
        );
        if is_foreign_cookie || (identity.session.is_some() && !request.may_use_cookies()) {
            return Err(Rejection::Forbidden(AccessDenial::Method));
        }

        // A key is checked only if it has admitted the caller: with the rule `all` every key has,
        // and otherwise only the one that the identity comes from.
        if takes_keys
            && let Ok(sent_key) = credential
            && let Some(keys) = hooks.keys()
            && let Ok(key) = keys.peek(&sent_key, hooks.wall_time())
            && (live.route.auth_rule == AuthRule::All
                || identity.credential == Credential::ApiKey(key.id))
        {
            request.check_key(&key).map_err(Rejection::Forbidden)?;
        }
    }

    Ok(())
}

/// Lists the route's providers that are not in shadow mode.
#[inline(always)]
fn enforcing_providers(live: &LiveRoute) -> impl Iterator<Item = &Arc<LiveProvider>> {
    live.providers
        .iter()
        .filter(|live| live.provider.mode == LimitMode::Enforce)
}

/// Whether the request comes from a page of another origin, according to `Sec-Fetch-Site` or else
/// `Referer`.
fn is_linked_from_elsewhere(parts: &Parts, checked: &CheckedRequest<'_>) -> bool {
    if let Some(site) = parts.headers.get("sec-fetch-site") {
        return !matches!(site.as_bytes(), b"same-origin" | b"none");
    }

    let Some(referer) = parts.headers.get(header::REFERER) else {
        return false;
    };
    let Ok(page) = referer.to_str() else {
        return true;
    };

    // The origin is all before the third slash, as in `https://shop.test/`.
    let origin = page.splitn(4, '/').take(3).collect::<Vec<_>>().join("/");
    !is_own_origin(&origin, checked.origin.scheme, public_host(checked))
}

/// Returns the refusal for a request that has several credentials for this provider.
fn repeated_credential(provider: &LiveProvider) -> IdentityRefusal {
    match provider.method {
        LiveAuthMethod::Basic(_) => password_refusal(PasswordRefusal::Malformed),
        LiveAuthMethod::Token(_) | LiveAuthMethod::Introspection(_) => token_refusal(
            TokenRefusal::Malformed("the request contains multiple tokens"),
        ),
        LiveAuthMethod::ApiKey
        | LiveAuthMethod::External(_)
        | LiveAuthMethod::Webhook(_)
        | LiveAuthMethod::Certificate(_)
        | LiveAuthMethod::Login(_) => UNKNOWN_KEY,
    }
}

/// Removes the caller's headers that only an external authorisation service may set, and applies
/// the header edits of the authentication providers.
pub(super) fn apply_edits(
    parts: &mut Parts,
    checked: &CheckedRequest<'_>,
    live: &LiveRoute,
    edits: Vec<HeaderEdit>,
) {
    head_checks::remove_service_headers(
        &mut parts.headers,
        &checked.head,
        &live.places.service_headers,
    );

    if !edits.is_empty() {
        edit_headers(&mut parts.headers, edits);
    }
}

/// The query without the parameters that contain credentials of this route, or API keys of another;
/// `None` if it has none of them.
pub(super) fn query_without_credentials(
    query: &str,
    live: &LiveRoute,
    is_key: impl Fn(&[u8]) -> bool,
) -> Option<String> {
    let own = enforcing_providers(live)
        .filter_map(|provider| provider.provider.query.as_ref())
        .filter(|name| request_target::query_values(query, name).next().is_some());

    // A parameter in which other routes take API keys may mean something else to this route's
    // endpoint, so it is removed only if it holds a key.
    let others = live
        .places
        .other_key_parameters
        .iter()
        .filter(|name| request_target::query_values(query, name).any(|value| is_key(&value)));
    let names: Vec<Arc<str>> = own.chain(others).cloned().collect();
    (!names.is_empty()).then(|| request_target::edit_query(query, &names, &[]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol::caller_address::Scheme;

    #[test]
    fn an_origin_is_the_hosts_own_only_with_its_name_and_port() {
        for (origin, scheme, host, expected) in [
            ("https://shop.test", Scheme::Https, "shop.test", true),
            ("https://shop.test", Scheme::Https, "shop.test:443", true),
            ("https://shop.test", Scheme::Http, "shop.test", true),
            (
                "http://shop.test:8080",
                Scheme::Http,
                "shop.test:8080",
                true,
            ),
            ("http://shop.test", Scheme::Https, "shop.test", false),
            ("https://shop.test:8443", Scheme::Https, "shop.test", false),
            ("https://a.shop.test", Scheme::Https, "shop.test", false),
            (
                "https://shop.test.other.test",
                Scheme::Https,
                "shop.test",
                false,
            ),
            ("null", Scheme::Https, "null", false),
        ] {
            assert_eq!(
                is_own_origin(origin, scheme, host),
                expected,
                "{origin} at {host}"
            );
        }
    }
}
