//! Generates the routes for one Ingress path, or for the subset of its requests that an nginx
//! snippet treats differently.

use super::{
    FALLBACK_PRIORITY, HostName, IngressTranslation,
    behaviour::Behaviour,
    canary::Canary,
    find_backend,
    paths::{self, IngressPath, PathMatch},
    snippets,
};
use crate::{
    convert::nginx::ingress::SnippetRule,
    objects::{
        challenges,
        error::{IngressError, PartError},
        part::{BuiltPart, PartDraft, RouteDraft, closed},
        problem::Reason,
        table::{Origin, Table},
    },
};
use config::shared_definitions::SharedDefinitions;
use serde_json::json;
use std::sync::Arc;

/// The maximum number of attempts to build the configuration for an Ingress path. Each drops one
/// more annotation that has an error and restricts no caller.
const ATTEMPTS_MAX: usize = 8;

/// The requests to an Ingress host for which one set of routes is made: those of one Ingress path,
/// or those that one rule of an nginx snippet selects.
pub(super) struct Placement<'p> {
    pub(super) id: String,
    pub(super) name: HostName<'p>,
    /// The Ingress path of the requests. `None` for requests that a `server-snippet` answers by
    /// itself.
    pub(super) path: Option<&'p IngressPath>,
    pub(super) found: PathMatch,
    pub(super) rule: Option<&'p SnippetRule>,
    /// Whether the routes being made cover all requests of the Ingress path, and not only a subset.
    pub(super) is_whole: bool,
}

impl IngressTranslation<'_, '_> {
    pub(super) fn add_placement(&mut self, placement: &Placement<'_>) {
        for difference in placement.rule.iter().flat_map(|rule| &rule.differences) {
            self.cx.note(Reason::Differs, difference.as_str());
        }

        let why = match self.build(placement) {
            Ok(built) => return self.outcome.parts.push(built),
            Err(why) => why.to_string(),
        };

        let (parts, dropped) = closed(
            &[self.route(&placement.id, &placement.found.keys)],
            &why,
            self.key,
            self.cx,
        );

        match dropped {
            Some(why) => {
                let path = placement.path.map_or("", |path| &path.path);
                self.cx.note(
                    Reason::PathDropped,
                    format!("no request can have the path `{path}`: {why}"),
                );
            }
            None => self.cx.note(Reason::Closed, why),
        }

        self.outcome.parts.extend(parts);
    }

    fn build(&self, placement: &Placement<'_>) -> Result<BuiltPart, IngressError> {
        let Placement {
            id,
            name,
            found,
            rule,
            ..
        } = placement;
        if let Some(why) = rule.and_then(|rule| rule.closed.as_ref()) {
            return Err(IngressError::RestrictingSnippet { why: why.clone() });
        }

        let is_binding = |other: &&_| {
            *other != self.key
                && (name.facts.first.as_ref() == Some(other)
                    || other.namespace == self.key.namespace)
        };

        if let Some(other) = name
            .facts
            .closers
            .iter()
            .find(|other: &&crate::objects::ObjectKey| is_binding(other))
        {
            return Err(IngressError::HostProtection {
                ingress: other.clone(),
            });
        }

        if let Some(why) = &found.problem {
            return Err(why.clone().into());
        }

        let shared = self.cx.shared()?;
        let mut part = PartDraft::default();
        let forwards = placement.is_whole || rule.is_none_or(|rule| rule.forwards);
        let (Some(path), true) = (placement.path, forwards) else {
            // nginx runs `return` and `rewrite` before it asks for credentials.
            let mut route = self.route_with_defaults(placement, shared, true);
            route
                .table
                .overlay(&rule.map(snippets::keys_of).unwrap_or_default());
            part.routes.push(route);
            return Ok(self.build_leniently(&mut part)?);
        };

        let behaviour = self.behaviour.as_ref().map_err(Arc::clone)?;
        self.add_redirects(placement, path, behaviour, &mut part);

        let mut route = self.route_with_defaults(placement, shared, path.is_challenge());
        route.extras.has_one_label_origins = behaviour.has_cors_of_nginx();
        route.extras.hash_by = behaviour.hash_by(self.key, path);
        route.extras.cookie_attributes = behaviour
            .cookie
            .as_ref()
            .map(|cookie| cookie.attributes(path));
        route.extras.redirect_edit = behaviour.redirect_edit(self.key, path, self.cx);

        if !behaviour.variant.is_h2
            && !shared.has_default("buffer_uploads")
            && !shared.is_locked("buffer_uploads")
        {
            route.table.set("buffer_uploads", true);
        }

        behaviour
            .apply(
                (self.key, path),
                placement,
                &mut route.table,
                &mut part,
                self.cx,
            )
            .map_err(Arc::new)?;

        if route.table.has("redirect") || route.table.has("respond") {
            route
                .table
                .take(&["transparent", "deadlines", "buffer_uploads", "retry"]);
            part.routes.push(route);
            return Ok(self.build_leniently(&mut part)?);
        }

        let backend = find_backend(self.key, &path.backend, self.cx)?;
        route
            .table
            .set("service", backend.define(&behaviour.variant, &mut part));
        behaviour
            .errors
            .apply((self.key, path), &backend, &mut route, &mut part, self.cx);
        part.routes.push(route);

        if let Some(canary) = Canary::of_path(&name.facts.canaries, self.key, path, self.cx) {
            let mut divided = part.clone();
            canary.add_to(&mut divided, &behaviour.variant, (self.key, id));
            match self.build_leniently(&mut divided) {
                Ok(built) => return Ok(built),
                Err(PartError::Invalid {
                    origin: Some(_), ..
                }) => {}
                Err(why) => self.cx.note(
                    Reason::NoEffect,
                    format!("the canary {} gets no requests: {why}", canary.key),
                ),
            }
        }

        Ok(self.build_leniently(&mut part)?)
    }

    /// Builds the configuration for an Ingress path, dropping the annotations that have an error
    /// and do not restrict access.
    fn build_leniently(&self, part: &mut PartDraft) -> Result<BuiltPart, PartError> {
        for _ in 1..ATTEMPTS_MAX {
            match part.build(self.key, self.cx) {
                Err(PartError::Invalid {
                    origin: Some(origin @ Origin::Optional(_)),
                    source,
                }) => {
                    self.cx.note(
                        Reason::NoEffect,
                        format!("{origin} has no effect: {source}"),
                    );

                    let services = part.services.values_mut().map(|service| &mut service.table);
                    for table in part
                        .routes
                        .iter_mut()
                        .map(|route| &mut route.table)
                        .chain(services)
                    {
                        table
                            .entries
                            .retain(|entry| entry.origin.as_ref() != Some(&origin));
                    }
                }
                built => return built,
            }
        }

        part.build(self.key, self.cx)
    }

    /// Adds the routes that redirect an Ingress path to https, and to the same path with a trailing
    /// slash.
    fn add_redirects(
        &self,
        placement: &Placement<'_>,
        path: &IngressPath,
        behaviour: &Behaviour,
        part: &mut PartDraft,
    ) {
        let Placement {
            id, found, name, ..
        } = placement;
        let wants_https = behaviour.forces_https || behaviour.wants_https && name.facts.has_tls;
        if wants_https && !path.path.starts_with(challenges::DIRECTORY) {
            part.routes.push(self.redirect(
                &format!("{id}-https"),
                &found.keys,
                json!({ "scheme": "https" }),
            ));
        }

        if let Some(keys) = &found.without_slash {
            let keys = keys.clone().with("priority", FALLBACK_PRIORITY);
            part.routes.push(self.redirect(
                &format!("{id}-slash"),
                &keys,
                json!({ "path": paths::literal(&path.path), "status": 301 }),
            ));
        }
    }

    /// Returns a route with the behaviour that ingress-nginx gives every location. With
    /// `skips_login`, it ignores the `auth` of `[defaults]` unless that is locked.
    fn route_with_defaults(
        &self,
        placement: &Placement<'_>,
        shared: &SharedDefinitions,
        skips_login: bool,
    ) -> RouteDraft {
        let facts = placement.name.facts;
        let mut route = self.route(&placement.id, &placement.found.keys);
        route.extras.takes_defaults = true;
        let table = &mut route.table;
        if !shared.has_default("auth") || skips_login && !shared.is_locked("auth") {
            table.set("auth", "none");
        }

        let is_free = |key: &'static str| !shared.has_default(key) && !shared.is_locked(key);
        let forwards = placement.rule.is_none_or(|rule| rule.forwards);
        if forwards && is_free("transparent") {
            pass_raw_paths(table, &is_free);
        } else {
            // nginx takes `%2F` for a slash when it chooses a path. shoal does not, so it could
            // lead around the rules of another Ingress.
            let is_alone = !forwards
                || facts.guarded <= usize::from(self.outcome.has_own_guards)
                    && facts.converted.is_none();
            for (key, is_kept) in [
                ("semicolon", true),
                ("double_escape", true),
                ("encoded_slash", is_alone),
            ] {
                if is_kept && is_free(key) {
                    table.set(key, "keep");
                }
            }
        }

        if forwards {
            let told = [
                ("x-real-ip", "{client_ip}"),
                ("x-forwarded-port", "{port}"),
                ("x-forwarded-scheme", "{scheme}"),
                ("x-scheme", "{scheme}"),
            ];
            for (name, value) in told {
                table.set_in("request.set", name, value);
            }

            // CGI programs take `Proxy` for the address of their proxy, and pods trust the other
            // two to come from the controller.
            table.set(
                "request.remove",
                vec![
                    "proxy",
                    "x-original-forwarded-for",
                    "x-original-forwarded-host",
                ],
            );
            table.set("request.inherit", true);
        }

        if facts.has_tls && !shared.sets_response_header("strict-transport-security") {
            table.set_in(
                "response.set",
                "strict-transport-security",
                "max-age=31536000; includeSubDomains",
            );
        }

        table.set("response.inherit", true);
        route
    }
}

/// Makes a route pass the path to pods as the caller has sent it. The body size limit stays that of
/// ingress-nginx.
fn pass_raw_paths(table: &mut Table, is_free: &dyn Fn(&'static str) -> bool) {
    table.set("transparent", true);
    for (key, value) in [("above_root", "reject"), ("max_body", "1MiB")] {
        if is_free(key) {
            table.set(key, value);
        }
    }
}
