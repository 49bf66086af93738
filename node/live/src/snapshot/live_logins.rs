//! Decides, for the authentication providers with a browser login, where their own paths (such as
//! the callback) are served and which claims their sessions store.

use super::LiveProvider;
use crate::auth::{LiveAuthMethod, LiveLogin};
use actors::credentials::session::Session;
use config::{
    AccessLogFormat, ClaimUse, GatewayConfig, HostPattern, LOGIN_COOKIE_PREFIX, ListenerName,
    LogPart, MAIN_DOCUMENT, RoutingRequest, RoutingTable,
};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

pub struct LiveLogins(BTreeMap<Arc<str>, Arc<UsedLogin>>);

/// An OpenID Connect login provider, with the hosts and listeners whose routes use it and the
/// claims that those routes read.
pub struct UsedLogin {
    pub provider: Arc<LiveProvider>,
    pub login: Arc<LiveLogin>,
    /// The hosts and listeners of the routes that use this OpenID Connect login, with the claims
    /// that they read.
    places: HashMap<Place, ClaimUses>,
    /// The claims that the access log reads.
    logged: ClaimUses,
}

type ClaimUses = BTreeSet<(Box<str>, Option<Box<str>>)>;

#[derive(PartialEq, Eq, Hash)]
struct Place {
    host: HostPattern,
    listeners: Vec<ListenerName>,
    /// The configuration document that defines these routes, if they use a login provider of
    /// another document. `None` for the document `main`, for the provider's own document, and for a
    /// node's own configuration file.
    team: Option<Box<str>>,
}

impl LiveLogins {
    /// Collects the authentication providers that have a browser login, or returns `None` without
    /// any. A provider also counts if this node cannot serve its configuration document, because
    /// browsers still send its cookie.
    pub(super) fn prepare(
        gateway: &GatewayConfig,
        providers: &[Arc<LiveProvider>],
    ) -> Option<Self> {
        providers.iter().find(|live| {
            live.provider
                .cookie
                .as_ref()
                .is_some_and(|name| name.starts_with(LOGIN_COOKIE_PREFIX))
        })?;

        let log = &gateway.telemetry.access_log;
        let templates = match &log.format {
            Some(AccessLogFormat::Fields(fields)) => {
                fields.iter().map(|(_, template)| template).collect()
            }
            Some(AccessLogFormat::Line(template)) => vec![template],
            None => Vec::new(),
        };

        let in_format = templates
            .into_iter()
            .flat_map(|template| &template.parts)
            .filter_map(|it| {
                if let LogPart::Claim(it) = it {
                    Some(it)
                } else {
                    None
                }
            });

        let logged: BTreeSet<_> = log
            .claims
            .iter()
            .chain(in_format)
            .map(|name| (Box::from(&**name), None))
            .collect();

        let mut all = BTreeMap::<Arc<str>, _>::new();
        for provider in providers {
            if let LiveAuthMethod::Login(login) = &provider.method {
                let used = UsedLogin {
                    provider: provider.clone(),
                    login: login.clone(),
                    places: HashMap::new(),
                    logged: logged.clone(),
                };
                all.insert(login.name().into(), used);
            }
        }

        for route in gateway
            .routes
            .iter()
            .flat_map(|route| std::iter::once(route).chain(route.inner_routes()))
        {
            for provider in &route.providers {
                let Some(used) = all.get_mut(provider.name.as_str()) else {
                    continue;
                };

                let team = used.team(route.place.document()).map(Box::from);
                let place = Place {
                    host: route.matcher.host.clone(),
                    listeners: route.matcher.listeners.clone(),
                    team,
                };
                let claims = used.places.entry(place).or_default();
                claims.extend(
                    used.login
                        .policy
                        .claims_for(route)
                        .map(|it| (it.name.into(), it.value.map(Box::from))),
                );
            }
        }

        Some(Self(
            all.into_iter()
                .map(|(name, used)| (name, Arc::new(used)))
                .collect(),
        ))
    }

    pub fn named(&self, name: &str) -> Option<&Arc<UsedLogin>> {
        self.0.get(name)
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<UsedLogin>> {
        self.0.values()
    }
}

impl UsedLogin {
    fn team<'a>(&self, document: Option<&'a str>) -> Option<&'a str> {
        document.filter(|name| {
            *name != MAIN_DOCUMENT && Some(*name) != self.provider.provider.place.document()
        })
    }

    /// Returns three candidate sets of claims for a login session on this host; the first that fits
    /// into cookies is used. They are the claims read by all routes that are meant for the host,
    /// those read by routes of the configuration `document` that needs the session now, and those
    /// that the `earlier` session has held. So the claims that one document's routes read cannot
    /// crowd out those that another's users need.
    pub fn wanted_claims(
        &self,
        host: &str,
        document: Option<&str>,
        earlier: Option<&Session>,
    ) -> [Vec<ClaimUse<'_>>; 3] {
        let here: Vec<_> = self
            .places
            .iter()
            .filter(|(place, _)| place.host.covers(host))
            .collect();

        let closest = here.iter().map(|(place, _)| place.host.specificity()).max();
        let of_host = here
            .iter()
            .filter(|(place, _)| Some(place.host.specificity()) == closest);
        let teams_of_host: BTreeSet<_> = of_host
            .map(|(place, _)| place.team.as_deref())
            .chain([None])
            .collect();
        let needing = self.team(document);

        let mut sizes = [(); 3].map(|()| uses(&self.logged).collect::<Vec<_>>());
        for (place, claims) in here {
            let team = place.team.as_deref();
            for it in uses(claims) {
                let is_held = earlier.is_some_and(|session| session.knows(std::iter::once(it)));
                let belongs = [
                    is_held || team == needing || teams_of_host.contains(&team),
                    team == needing,
                    is_held,
                ];
                for (size, _) in sizes
                    .iter_mut()
                    .zip(belongs)
                    .filter(|(_, belongs)| *belongs)
                {
                    size.push(it);
                }
            }
        }

        sizes.map(|all| {
            all.into_iter()
                .collect::<BTreeSet<_>>()
                .into_iter()
                .collect()
        })
    }

    /// Decides whether this login provider answers a request for one of its own paths, such as its
    /// callback. That requires a route on the host that uses the provider; the result is how
    /// specifically such routes match the host. A wildcard route in a third document (neither
    /// `main` nor the provider's) does not count if another document's route matches the host more
    /// specifically. A provider defined in a document other than `main` never answers a request
    /// that another document's route matches without using it.
    pub fn serves(
        &self,
        request: &RoutingRequest<'_>,
        table: &RoutingTable,
    ) -> Option<(u8, usize)> {
        let provider = &self.provider.provider;
        let other = table
            .find(request, &mut ())
            .filter(|route| !route.has_provider(&provider.name));
        let document = provider
            .place
            .document()
            .filter(|document| *document != MAIN_DOCUMENT);
        if document.is_some() && other.is_some_and(|route| route.place.document() != document) {
            return None;
        }

        let is_here = |Place {
                           host, listeners, ..
                       }: &&Place| {
            host.covers(request.host)
                && if listeners.is_empty() {
                    !request.explicit_listener_only
                } else {
                    listeners.contains(request.listener)
                }
        };

        let yields = |place: &Place| {
            let Some((team, other)) = place.team.as_deref().zip(other) else {
                return false;
            };
            other.place.document() != Some(team)
                && other.matcher.host.specificity() > place.host.specificity()
        };

        self.places
            .keys()
            .filter(is_here)
            .filter(|place| !yields(place))
            .map(|place| place.host.specificity())
            .max()
    }
}

fn uses(claims: &ClaimUses) -> impl Iterator<Item = ClaimUse<'_>> {
    claims.iter().map(|(name, value)| ClaimUse {
        name,
        value: value.as_deref(),
    })
}
