//! A service as one route reaches it. Requests are sent only to a [`LiveDestination`], and one is
//! built only from an entry in the route's list of destinations, so every check of that list covers
//! all that is sent.

use super::{LiveService, ServicesByName, Snapshot};
use actors::{overload::RouteLoad, service::choice::Obstacle};
use cluster::lock;
use config::{Destination, Route, ServiceName, SplitShare, Way};
use std::{
    sync::{Arc, Mutex},
    time::Instant,
};

#[derive(Clone)]
pub struct LiveDestination {
    /// The sum of the weights of the route's services up to and including this one.
    pub upto: u64,
    pub service: Arc<LiveService>,
    /// The load that the route's requests put on this service.
    pub load: Arc<RouteLoad>,
    /// The settings for this service's share of a traffic split, such as its own header edits. Only
    /// the backends of a Kubernetes object can have them.
    pub share: Option<Arc<SplitShare>>,
    /// Until when the service has asked for a pause by `Retry-After`. `None` if no fallback could
    /// take its place.
    paused_until: Option<Arc<Mutex<Option<Instant>>>>,
}

impl LiveDestination {
    fn new(listed: Destination<'_>, route: &Route, services: &ServicesByName) -> Option<Self> {
        let service = services.get(listed.name())?.clone();
        Some(Self {
            upto: 0,
            load: service.load.route(route.id_without_operation().as_str()),
            service,
            share: None,
            paused_until: None,
        })
    }

    /// Returns the route's service, or the sides of its split.
    pub(super) fn sides(route: &Route, has_fallback: bool, services: &ServicesByName) -> Vec<Self> {
        let mut sides: Vec<Self> = Vec::with_capacity(route.sides().count());
        for (listed, weight) in route
            .own_destinations()
            .filter_map(|listed| Some((listed, listed.weight()?)))
        {
            sides.push(Self {
                upto: sides.last().map_or(0, |before| before.upto) + u64::from(weight),
                share: route
                    .object_rules()
                    .and_then(|rules| rules.shares.get(sides.len()))
                    .cloned(),
                paused_until: has_fallback.then(Arc::default),
                ..Self::new(listed, route, services)
                    .expect("routes name only services that there are")
            });
        }

        sides
    }

    pub fn pause_until(&self, until: Instant) {
        if let Some(paused_until) = &self.paused_until {
            *lock(paused_until) = Some(until);
        }
    }

    pub fn obstacle(&self, now: Instant) -> Option<Obstacle> {
        let is_paused = self
            .paused_until
            .as_ref()
            .is_some_and(|until| lock(until).is_some_and(|until| now < until));
        if is_paused {
            Some(Obstacle::Paused)
        } else {
            self.service.endpoints.load().balancer.obstacle(now)
        }
    }
}

impl Snapshot {
    /// Finds a route's mirror or the service for its error pages. They are looked up for each use,
    /// because the route is served without them.
    pub fn destination(
        &self,
        route: &Route,
        way: Way,
        name: &ServiceName,
    ) -> Option<LiveDestination> {
        let listed = route
            .own_destinations()
            .find(|listed| listed.way() == way && listed.name() == name)?;
        LiveDestination::new(listed, route, &self.services_by_name)
    }
}
