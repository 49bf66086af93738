//! Judges the caller of an open stream as that of a new request to its route: by the route's current
//! rules, and the cluster's current records and bans.
//!
//! The request itself is gone by then. So a token or a session may have expired, no external
//! authoriser is asked again, and a condition that reads the request or the time counts as met.
//! Limits have counted it already.

use super::{bans, limits::check_network};
use crate::request::{
    features::conditions::KnownCaller,
    rejection::{CredentialRefusal, Rejection},
    state::open_access::OpenAccess,
};
use actors::credentials::{
    api_keys::KeyRefusal,
    client_link,
    identity::{AccessDenial, Credential, Identity},
};
use config::{AuthProvider, AuthRule, LimitMode, ProviderName, Route, TokenKeySource};
use live::{
    auth::IntrospectionRefusal,
    snapshot::{LiveProvider, LiveRoute, Snapshot},
};
use std::sync::Arc;

impl OpenAccess {
    /// Replaces the identities of opaque tokens by what their issuers say now. Returns `false` if one
    /// has revoked its token. A caller keeps its identity while an issuer does not answer.
    pub(crate) async fn ask_issuers(&mut self) -> bool {
        let environment = &self.connection.environment;
        let (records, outbound) = (&*environment.keys, &environment.pages.outbound);
        let snapshot = environment.snapshot.load_full();

        let Some(admitted) = &self.route else {
            return true;
        };
        let (_, route) = successor(admitted, &snapshot).unwrap_or((admitted, admitted));

        for (name, proven) in &mut self.proofs {
            let Some(live) = current_provider(name, route, &snapshot) else {
                continue;
            };
            let Some(introspector) = live.method.introspector() else {
                continue;
            };

            match introspector
                .ask_again(proven, self.client_ip, outbound)
                .await
            {
                // `check` refuses a client that is revoked or disabled.
                Some(Ok(identity)) => {
                    *proven = client_link::admit(identity, &live.provider, Some(records))
                        .unwrap_or_else(|refused| refused.identity);
                }
                Some(Err(IntrospectionRefusal::Token(_)))
                    if live.provider.mode == LimitMode::Enforce =>
                {
                    return false;
                }
                Some(Err(_)) | None => {}
            }
        }

        true
    }

    /// Refuses a caller that would no longer be admitted.
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        let environment = &self.connection.environment;
        if let Some(session) = &self.connection.tls {
            let wall = environment.world.wall_time();
            self.connection.check_certificate(session, wall)?;
        }

        let Some(admitted) = &self.route else {
            return Ok(());
        };

        // A route that was removed or renamed keeps its last rules.
        let snapshot = environment.snapshot.load();
        let (outer, live) = successor(admitted, &snapshot).unwrap_or((admitted, admitted));
        let route = &*live.route;
        check_network(&outer.route.networks, self.client_ip)?;
        check_network(&route.networks, self.client_ip)?;

        let identity = self.identify(live, &snapshot)?;
        let identity = identity.as_deref();
        bans::check_open_connection(route, self.client_ip, identity, environment)?;

        // An OpenAPI operation replaces the rules of its route, and other operations add to them.
        if route.body_operation().is_some() {
            self.authorise(&outer.route, identity)?;
        }
        self.authorise(route, identity)?;

        let caller = KnownCaller {
            route,
            identity,
            client_ip: self.client_ip,
            host: None,
        };
        let mut conditions = route.conditions().iter();
        if conditions.any(|condition| caller.meets(condition) == Some(false)) {
            return Err(Rejection::Condition);
        }

        Ok(())
    }

    /// Returns the caller's current identity, as far as the route still has the providers that have
    /// accepted it.
    fn identify(
        &self,
        live: &LiveRoute,
        snapshot: &Snapshot,
    ) -> Result<Option<Arc<Identity>>, Rejection> {
        let mut joined: Option<Arc<Identity>> = None;
        for (name, proven) in &self.proofs {
            let Some(provider) = current_provider(name, live, snapshot) else {
                continue;
            };
            let identity = match self.current(proven, provider, &live.route) {
                Ok(identity) => identity,
                Err(_) if provider.provider.mode == LimitMode::Shadow => proven.clone(),
                Err(why) => return Err(why),
            };
            joined = Some(match joined {
                Some(first) => first.joined_with(&identity),
                None => identity,
            });
        }

        Ok(joined)
    }

    /// Returns what a provider and the cluster's records now make of an identity that it has accepted.
    fn current(
        &self,
        proven: &Arc<Identity>,
        live: &LiveProvider,
        route: &Route,
    ) -> Result<Arc<Identity>, Rejection> {
        let provider = &live.provider;
        let environment = &self.connection.environment;
        let records = &*environment.keys;
        let refused = |why| Rejection::for_open_connection(CredentialRefusal::Key(why));

        let is_cut_off = provider
            .stale_ok
            .is_some_and(|stale_ok| environment.region_silence() > stale_ok);
        if is_cut_off || records.lacks_records() && provider.uses_records() {
            return Err(Rejection::Stale);
        }

        if !live
            .method
            .still_accepts(proven, environment.world.wall_time())
        {
            return Err(refused(KeyRefusal::Unknown));
        }

        let policy = provider.token_policy();
        let is_own_token = policy.is_some_and(|it| matches!(it.keys, TokenKeySource::Cluster));
        if is_own_token && records.is_token_revoked(&proven.claims) {
            return Err(refused(KeyRefusal::Revoked));
        }
        client_link::admit(proven.clone(), provider, Some(records))
            .map_err(|it| refused(it.why))?;

        if let Credential::ApiKey(id) = proven.credential
            && let Some(key) = records.get(id)
        {
            key.check_valid(environment.world.wall_time())
                .map_err(refused)?;
            for method in [&self.method, route.request.method_for(&self.method)] {
                key.check_access(self.client_ip, method)
                    .map_err(Rejection::Forbidden)?;
            }
            return Ok(key.identity().clone());
        }

        Ok(proven.clone())
    }

    /// Refuses a caller that lacks a credential, scope, role or claim that the route asks for.
    fn authorise(&self, route: &Route, identity: Option<&Identity>) -> Result<(), Rejection> {
        let enforced = || {
            route
                .providers
                .iter()
                .filter(|it| it.mode == LimitMode::Enforce)
        };
        let is_exempt = route
            .access
            .exempt
            .iter()
            .any(|it| it.contains(&self.client_ip));
        if is_exempt || enforced().next().is_none() {
            return Ok(());
        }

        let has_accepted =
            |it: &Arc<AuthProvider>| self.proofs.iter().any(|(name, _)| *name == it.name);
        match (identity, route.auth_rule) {
            (None, AuthRule::Optional) => Ok(()),
            (Some(identity), rule) if rule != AuthRule::All || enforced().all(has_accepted) => {
                identity
                    .check_access(&route.access)
                    .map_err(Rejection::Forbidden)
            }
            _ => Err(Rejection::Forbidden(AccessDenial::Scope)),
        }
    }
}

/// Returns the provider of this name, if the route still has it.
fn current_provider<'s>(
    name: &ProviderName,
    route: &'s LiveRoute,
    snapshot: &'s Snapshot,
) -> Option<&'s Arc<LiveProvider>> {
    let is_named = |it: &&Arc<LiveProvider>| it.provider.name == *name;
    let of_route = route.providers.iter().find(is_named)?;

    // A route that was removed still has the keys and passwords of that time.
    Some(snapshot.providers.iter().find(is_named).unwrap_or(of_route))
}

/// Finds what has become of a route in the current configuration: the route or its API version, and
/// the same again or its operation.
fn successor<'s>(
    admitted: &LiveRoute,
    snapshot: &'s Snapshot,
) -> Option<(&'s Arc<LiveRoute>, &'s Arc<LiveRoute>)> {
    let top = snapshot.live_route(snapshot.routing_table().get(admitted.id_in_table())?);

    let mut versions = top.versions.iter();
    let outer = versions
        .find(|it| it.version == admitted.version)
        .unwrap_or(top);
    let operation = outer
        .operations
        .iter()
        .find(|it| it.route.id == admitted.route.id);
    Some((outer, operation.unwrap_or(outer)))
}
