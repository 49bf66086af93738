//! Generates the routes for one Ingress path, or for the subset of its requests that an nginx
//! snippet treats differently.

use super::{
    FALLBACK_PRIORITY, HostFacts, IngressTranslation, ServedHost,
    behaviour::{Behaviour, HttpsRedirect, ProxyRedirect},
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
        part::{BuiltPart, PartDraft, RouteDraft, build_refusing},
        problem::Reason,
        table::{Origin, Table},
    },
};
use config_reader::{check::RouteExtras, shared_definitions::SharedDefinitions};
use serde_json::json;
use std::sync::Arc;

/// The maximum number of attempts to build the configuration for an Ingress path. Each drops one
/// more annotation that has an error and restricts no caller.
const ATTEMPTS_MAX: usize = 8;

const FORWARDING_KEYS: [&str; 4] = ["transparent", "deadlines", "buffer_uploads", "retry"];

/// The requests to an Ingress host for which one set of routes is made: those of one Ingress path,
/// or those that one rule of an nginx snippet selects.
pub(super) struct Placement<'p> {
    /// The id of the main route. The ids of the others begin with it.
    pub(super) id: String,
    pub(super) host: ServedHost<'p>,
    /// The Ingress path of the requests. `None` for requests that a `server-snippet` answers by
    /// itself.
    pub(super) path: Option<&'p IngressPath>,
    pub(super) path_match: PathMatch,
    /// The snippet rule that selects the requests, if there is one.
    pub(super) rule: Option<&'p SnippetRule>,
    /// Whether the routes being made cover all requests of the Ingress path, and not only a subset.
    pub(super) is_whole: bool,
}

impl Placement<'_> {
    /// Whether no snippet answers these requests by itself, as `return 403` would.
    fn is_forwarded(&self) -> bool {
        self.rule.is_none_or(|rule| rule.forwards)
    }
}

impl IngressTranslation<'_, '_> {
    /// Adds the routes of a placement. If they cannot be built, it adds one that answers 503.
    pub(super) fn add_placement(&mut self, placement: &Placement<'_>) {
        for difference in placement.rule.iter().flat_map(|rule| &rule.differences) {
            self.cx.note(Reason::Differs, difference.as_str());
        }

        let why = match self.build(placement) {
            Ok(built) => return self.outcome.parts.push(built),
            Err(why) => why,
        };
        let is_only_redirected = self.add_redirect_to_tunnel(placement, &why);
        let why = why.to_string();

        let route = self.route(&placement.id, &placement.path_match.keys);
        let refusing = build_refusing(&[route], &why, self.key, self.cx);
        match refusing.match_error {
            Some(why) => {
                let path = placement.path.map_or("", |path| &path.path);
                self.cx.note(
                    Reason::PathDropped,
                    format!("path `{path}` can never match a request: {why}"),
                );
            }
            None if is_only_redirected => {}
            None => self.cx.note(Reason::Closed, why),
        }

        self.outcome.parts.extend(refusing.parts);
    }

    fn build(&self, placement: &Placement<'_>) -> Result<BuiltPart, IngressError> {
        self.check_servable(placement)?;

        let shared = self.cx.shared()?;

        // If a snippet answers all requests of a path, the annotations of the path still apply.
        let follows_annotations = placement.is_forwarded() || placement.is_whole;
        match placement.path {
            Some(path) if follows_annotations => self.build_path(placement, path, shared),
            _ => Ok(self.build_snippet_answer(placement, shared)?),
        }
    }

    /// Returns an error if a snippet, another Ingress or the path itself keeps these requests from
    /// being served.
    fn check_servable(&self, placement: &Placement<'_>) -> Result<(), IngressError> {
        self.check_understood(placement.path)?;

        if self.passthrough.is_some() && placement.host.written.is_empty() {
            return Err(IngressError::PassthroughWithoutHost);
        }

        if let Some(rule) = placement.rule
            && let Some(why) = &rule.closed
        {
            return Err(IngressError::RestrictingSnippet { why: why.clone() });
        }

        // Another Ingress that asks for client certificates makes this one answer 503 too. From
        // another namespace, only the host's oldest Ingress can do so.
        let facts = placement.host.facts;
        for other in facts
            .asking_for_certificates
            .iter()
            .filter(|other| *other != self.key)
        {
            if facts.oldest.as_ref() == Some(other) || other.namespace == self.key.namespace {
                return Err(IngressError::HostProtection {
                    ingress: other.clone(),
                });
            }
        }

        match &placement.path_match.problem {
            Some(why) => Err(why.clone().into()),
            None => Ok(()),
        }
    }

    /// Builds the route for requests that a snippet answers by itself.
    fn build_snippet_answer(
        &self,
        placement: &Placement<'_>,
        shared: &SharedDefinitions,
    ) -> Result<BuiltPart, PartError> {
        // nginx runs `return` and `rewrite` before it asks for credentials.
        let skips_login = true;
        let mut route = self.route_with_defaults(placement, shared, skips_login);
        if let Some(rule) = placement.rule {
            route.table.overlay(&snippets::keys_of(rule));
        }

        let mut part = PartDraft::default();
        part.routes.push(route);
        self.build_leniently(&mut part)
    }

    /// Builds the routes for requests to which the annotations of the Ingress apply.
    fn build_path(
        &self,
        placement: &Placement<'_>,
        path: &IngressPath,
        shared: &SharedDefinitions,
    ) -> Result<BuiltPart, IngressError> {
        let Self { key, cx, .. } = *self;
        let behaviour = self.behaviour.as_ref().map_err(Arc::clone)?;
        let mut part = PartDraft::default();
        self.add_redirects(placement, path, behaviour, &mut part);

        let skips_login = path.is_challenge();
        let mut route = self.route_with_defaults(placement, shared, skips_login);
        if !behaviour.service.variant.is_h2 && is_left_to_routes(shared, "buffer_uploads") {
            route.table.set("buffer_uploads", true);
        }

        self.set_extras(&mut route.extras, path, behaviour);
        behaviour
            .apply(key, path, placement, &mut route.table, &mut part, cx)
            .map_err(Arc::new)?;

        // Only now is it known whether an annotation or a snippet has given the route an answer of
        // its own. Such a route has no service, and so no use for the keys about forwarding.
        if route.table.has("redirect") || route.table.has("respond") {
            route.table.take(&FORWARDING_KEYS);
            part.routes.push(route);
            return Ok(self.build_leniently(&mut part)?);
        }

        let backend = find_backend(key, &path.backend, cx)?;
        let service = backend.define(&behaviour.service.variant, &mut part);
        route.table.set("service", service);
        behaviour
            .errors
            .apply(key, path, &backend, &mut route, &mut part, cx);
        part.routes.push(route);

        match self.build_with_canary(placement, path, behaviour, &part) {
            Some(built) => Ok(built),
            None => Ok(self.build_leniently(&mut part)?),
        }
    }

    /// Sets what the annotations ask for and no route key can express.
    fn set_extras(&self, extras: &mut RouteExtras, path: &IngressPath, behaviour: &Behaviour) {
        extras.has_one_label_origins = behaviour.has_cors_of_nginx();
        extras.hash_by = behaviour.service.hash_by(self.key, path);
        if let Some(cookie) = &behaviour.cookie {
            extras.cookie_attributes = Some(cookie.attributes(path));
        }
        if let Some(ProxyRedirect { from, to }) = behaviour.redirect_edit(self.key, path, self.cx) {
            extras.redirect_edit = Some([from, to]);
        }
    }

    /// Builds `part` with the canary of its path. Returns `None` if there is none, or if the result
    /// is invalid.
    fn build_with_canary(
        &self,
        placement: &Placement<'_>,
        path: &IngressPath,
        behaviour: &Behaviour,
        part: &PartDraft,
    ) -> Option<BuiltPart> {
        let canary = Canary::from_path(&placement.host.facts.canaries, self.key, path, self.cx)?;
        let mut part = part.clone();
        canary.add_to(
            &mut part,
            &behaviour.service.variant,
            self.key,
            &placement.id,
        );

        match self.build_leniently(&mut part) {
            Ok(built) => Some(built),
            // The error comes from an annotation or setting of the main Ingress. The build without
            // the canary will report it.
            Err(PartError::Invalid {
                origin: Some(_), ..
            }) => None,
            Err(why) => {
                let message = format!("canary {} receives no requests: {why}", canary.key);
                self.cx.note(Reason::NoEffect, message);
                None
            }
        }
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

                    remove_values_from(&origin, part);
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
        let Placement { id, path_match, .. } = placement;
        part.routes
            .extend(self.https_redirect(placement, path, behaviour.https));

        if let Some(keys) = &path_match.without_slash {
            let keys = keys.clone().with("priority", FALLBACK_PRIORITY);
            part.routes.push(self.redirect(
                &format!("{id}-slash"),
                &keys,
                json!({ "path": paths::literal(&path.path), "status": 301 }),
            ));
        }
    }

    /// Returns the route that redirects an Ingress path to https, if it needs one.
    pub(super) fn https_redirect(
        &self,
        placement: &Placement<'_>,
        path: &IngressPath,
        https: HttpsRedirect,
    ) -> Option<RouteDraft> {
        let has_tls = placement.host.facts.has_tls;
        if !https.applies(has_tls) || path.path.starts_with(challenges::DIRECTORY) {
            return None;
        }

        Some(self.redirect(
            &format!("{}-https", placement.id),
            &placement.path_match.keys,
            json!({ "scheme": "https" }),
        ))
    }

    /// Returns a route with the behaviour that ingress-nginx gives every location. With
    /// `skips_login`, it ignores the `auth` of `[defaults]` unless that is locked.
    fn route_with_defaults(
        &self,
        placement: &Placement<'_>,
        shared: &SharedDefinitions,
        skips_login: bool,
    ) -> RouteDraft {
        let mut route = self.route(&placement.id, &placement.path_match.keys);
        route.extras.takes_defaults = true;
        let table = &mut route.table;

        let overrides_default_auth = skips_login && !shared.is_locked("auth");
        if !shared.has_default("auth") || overrides_default_auth {
            table.set("auth", "none");
        }

        self.set_path_handling(table, placement, shared);
        if placement.is_forwarded() {
            set_forwarding_headers(table);
        }
        set_response_headers(table, placement.host.facts.has_tls, shared);

        route
    }

    /// Makes a route accept the unusual paths that nginx accepts, such as `/a;b`.
    fn set_path_handling(
        &self,
        table: &mut Table,
        placement: &Placement<'_>,
        shared: &SharedDefinitions,
    ) {
        if placement.is_forwarded() && is_left_to_routes(shared, "transparent") {
            // Pods get the path as the caller has sent it. The body size limit stays that of
            // ingress-nginx.
            table.set("transparent", true);
            set_if_left_to_routes(table, shared, "max_body", "1MiB");
            return;
        }

        set_if_left_to_routes(table, shared, "semicolon", "keep");
        set_if_left_to_routes(table, shared, "double_escape", "keep");

        // nginx takes `%2F` for a slash when it chooses a path, and shoal does not. So `/a%2Fb`
        // could reach the pods through `/`, and bypass the restrictions that another Ingress or a
        // snippet has for `/a/b`.
        let could_bypass_rules =
            placement.is_forwarded() && self.may_others_restrict(placement.host.facts);
        if !could_bypass_rules {
            set_if_left_to_routes(table, shared, "encoded_slash", "keep");
        }
    }

    /// Whether another Ingress, or a snippet that depends on the path, may restrict access to some
    /// paths of a host.
    fn may_others_restrict(&self, facts: &HostFacts) -> bool {
        let has_other_ingress = if self.outcome.has_own_guards {
            // The count includes this Ingress.
            facts.restricting_ingresses > 1
        } else {
            facts.restricting_ingresses > 0
        };

        has_other_ingress || facts.converted.is_some()
    }
}

/// Whether the node's own configuration neither gives a route key a default nor locks it.
fn is_left_to_routes(shared: &SharedDefinitions, key: &'static str) -> bool {
    !shared.has_default(key) && !shared.is_locked(key)
}

fn set_if_left_to_routes(
    table: &mut Table,
    shared: &SharedDefinitions,
    key: &'static str,
    value: &str,
) {
    if is_left_to_routes(shared, key) {
        table.set(key, value);
    }
}

/// Edits the request headers as ingress-nginx does.
fn set_forwarding_headers(table: &mut Table) {
    table.set_in("request.set", "x-real-ip", "{client_ip}");
    table.set_in("request.set", "x-forwarded-port", "{port}");
    table.set_in("request.set", "x-forwarded-scheme", "{scheme}");
    table.set_in("request.set", "x-scheme", "{scheme}");

    // CGI programs take `Proxy` for the address of their proxy, and pods trust the other two to
    // come from the controller.
    let removed = vec![
        "proxy",
        "x-original-forwarded-for",
        "x-original-forwarded-host",
    ];
    table.set("request.remove", removed);
    table.set("request.inherit", true);
}

/// Edits the response headers as ingress-nginx does.
fn set_response_headers(table: &mut Table, has_tls: bool, shared: &SharedDefinitions) {
    if has_tls && !shared.sets_response_header("strict-transport-security") {
        table.set_in(
            "response.set",
            "strict-transport-security",
            "max-age=31536000; includeSubDomains",
        );
    }

    table.set("response.inherit", true);
}

/// Removes the values that come from `origin` from all routes and services of `part`.
fn remove_values_from(origin: &Origin, part: &mut PartDraft) {
    let routes = part.routes.iter_mut().map(|route| &mut route.table);
    let services = part.services.values_mut().map(|service| &mut service.table);
    for table in routes.chain(services) {
        table
            .entries
            .retain(|entry| entry.origin.as_ref() != Some(origin));
    }
}
