//! The providers with a login for browsers: where their pages are served, and which claims their sessions hold.

use super::LiveProvider;
use crate::live::auth::{LiveAuthMethod, LiveLogin};
use config::{
    AccessLogFormat, ClaimUse, ColdCollect as _, GatewayConfig, HostPattern, LOGIN_COOKIE_PREFIX, ListenerName, LogPart, MAIN_DOCUMENT,
    RoutingRequest, RoutingTable,
};
use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::Arc,
};

pub(crate) struct LiveLogins(BTreeMap<Arc<str>, Arc<UsedLogin>>);

/// A login with what the routes of one revision make of it.
pub(crate) struct UsedLogin {
    pub(crate) provider: Arc<LiveProvider>,
    pub(crate) login: Arc<LiveLogin>,
    /// Of its routes.
    places: HashSet<(HostPattern, Vec<ListenerName>)>,
    claims: BTreeSet<(Box<str>, Option<Box<str>>)>,
}

impl LiveLogins {
    /// `None` without any. One whose document is closed at this node counts, because browsers still send its cookie.
    pub(super) fn prepare(gateway: &GatewayConfig, providers: &[Arc<LiveProvider>]) -> Option<Self> {
        providers.iter().find(|live| live.provider.cookie.as_ref().is_some_and(|name| name.starts_with(LOGIN_COOKIE_PREFIX)))?;
        let log = &gateway.telemetry.access_log;
        let templates = match &log.format {
            Some(AccessLogFormat::Fields(fields)) => fields.iter().map(|(_, template)| template).collect(),
            Some(AccessLogFormat::Line(template)) => vec![template],
            None => Vec::new(),
        };
        let in_format = templates
            .into_iter()
            .flat_map(|template| &template.parts)
            .filter_map(|it| if let LogPart::Claim(it) = it { Some(it) } else { None });
        let logged: BTreeSet<_> = log.claims.iter().chain(in_format).map(|name| (Box::from(&**name), None)).cold_collect();
        let mut all = BTreeMap::<Arc<str>, _>::new();
        for provider in providers {
            if let LiveAuthMethod::Login(login) = &provider.method {
                let used = UsedLogin { provider: provider.clone(), login: login.clone(), places: HashSet::new(), claims: logged.clone() };
                all.insert(login.name().into(), used);
            }
        }
        for route in gateway.routes.iter().flat_map(|route| std::iter::once(route).chain(route.inner_routes())) {
            for provider in &route.providers {
                let Some(used) = all.get_mut(provider.name.as_str()) else { continue };
                used.places.insert((route.matcher.host.clone(), route.matcher.listeners.clone()));
                used.claims.extend(used.login.policy.claims_for(route).map(|it| (it.name.into(), it.value.map(Box::from))));
            }
        }
        Some(Self(all.into_iter().map(|(name, used)| (name, Arc::new(used))).collect()))
    }

    pub(crate) fn named(&self, name: &str) -> Option<&Arc<UsedLogin>> {
        self.0.get(name)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<UsedLogin>> {
        self.0.values()
    }
}

impl UsedLogin {
    pub(crate) fn wanted_claims(&self) -> Vec<ClaimUse<'_>> {
        self.claims.iter().map(|(name, value)| ClaimUse { name, value: value.as_deref() }).collect()
    }

    /// Whether a request for one of its pages is answered by it. That takes one of its routes on this host. The provider of a team also
    /// takes no requests from the routes of another document.
    pub(crate) fn serves(&self, request: &RoutingRequest<'_>, table: &RoutingTable) -> bool {
        let is_here = |(host, listeners): &(HostPattern, Vec<ListenerName>)| {
            host.covers(request.host)
                && if listeners.is_empty() { !request.explicit_listener_only } else { listeners.contains(request.listener) }
        };
        let provider = &self.provider.provider;
        let document = provider.place.document().filter(|document| *document != MAIN_DOCUMENT);
        let is_own = |route: &Arc<config::Route>| route.place.document() == document || route.has_provider(&provider.name);
        self.places.iter().any(is_here) && (document.is_none() || table.find(request, &mut ()).is_none_or(is_own))
    }
}
