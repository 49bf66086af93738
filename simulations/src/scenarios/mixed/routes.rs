//! A model of a team's routes and of how they handle a request. It follows the manual, and uses
//! none of the product's code.

use super::{
    calls::{Call, GRPC, Place, Who},
    features::{AUTH, BY_BODY, ENQUEUE, Names, has_any},
    lookups,
};

pub(super) const TEAMS: [&str; 2] = ["orders", "billing"];

/// The path patterns of a team's routes, after the team's name. Each matches a subset of the
/// patterns before it.
pub(super) const SLOTS: [&str; 3] = ["/**", "/items/{id}", "/items/1"];

/// One version of a team's part of the configuration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Document {
    pub(super) team: usize,
    /// The unique number of this version of the document. The route `/TEAM/stamp` responds with it.
    pub(super) stamp: u32,
    /// The number of the file that holds the team's secret.
    pub(super) secret: u32,
    /// Whether the document uses the team's quota, regardless of the features of its routes.
    pub(super) has_quota: bool,
    pub(super) routes: [Option<Route>; SLOTS.len()],
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Route {
    pub(super) features: Names,
    pub(super) site: Site,
    /// The route's id. Like the queue name below, it is used only if one of the route's features
    /// needs it.
    pub(super) id: String,
    pub(super) queue: String,
}

/// What is behind the address of a service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Site {
    Right,
    /// Answers 404.
    Wrong,
    /// Answers 500.
    Failing,
}

/// The endpoints that a route may have. Each has a port of its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    First,
    /// The second endpoint of the first service, on a route with `mcp`.
    Replica,
    /// The other side of a split.
    Side,
    Fallback,
    Operation,
}

impl Role {
    pub(super) const ALL: [Self; 5] = [
        Self::First,
        Self::Replica,
        Self::Side,
        Self::Fallback,
        Self::Operation,
    ];
}

impl Document {
    /// Returns the route that handles a request. A `transparent` route does not if the path without
    /// its `;` parameters, as an endpoint may read it, belongs to another route.
    pub(super) fn route_for(&self, call: &Call) -> Option<&Route> {
        let route = self.matching(call)?;
        let is_transparent = route.has("transparent") && route.has_service() && !route.has_queue();
        let cut = call.path.split_once(';').map(|(path, _)| Call {
            path: path.into(),
            ..call.clone()
        });
        (!is_transparent || cut.is_none_or(|cut| self.matching(&cut) == Some(route)))
            .then_some(route)
    }

    fn matching(&self, call: &Call) -> Option<&Route> {
        let mut routes = self
            .routes
            .iter()
            .enumerate()
            .rev()
            .filter_map(|(slot, route)| Some((slot, route.as_ref()?)));
        routes
            .find(|(slot, route)| !call.is_for_stamp() && route.matches(*slot, call))
            .map(|(_, route)| route)
    }

    pub(super) fn features(&self) -> Names {
        self.routes
            .iter()
            .flatten()
            .flat_map(|route| &route.features)
            .copied()
            .collect()
    }
}

impl Route {
    pub(super) fn new(team: usize, slot: usize, features: Names) -> Self {
        let name = format!("{}-{slot}", TEAMS[team]);
        Self {
            features,
            site: Site::Right,
            id: name.clone(),
            queue: name,
        }
    }

    pub(super) fn has(&self, feature: &str) -> bool {
        self.features.contains(feature)
    }

    /// Whether the service of this endpoint has a feature. The route's other services have those
    /// that its first service lacks, so that it shows when a setting is read from the wrong one.
    pub(super) fn has_at(&self, role: Role, feature: &str) -> bool {
        match (role, feature) {
            (Role::First | Role::Replica, _) => self.has(feature),
            // The sides of a split need the same document. The others exclude each other.
            (_, "service.openapi" | "service.discovery" | "service.socket")
            | (Role::Side, "service.balance" | "service.cookie") => self.has(feature),
            (_, "service.balance" | "service.cookie") => false,
            // A PROXY header excludes warm connections and HTTP/2.
            (_, "service.proxy_protocol") => self.has("service.pool"),
            (_, "service.protocol") => !self.has(feature) && !self.has("service.pool"),
            _ => !self.has(feature),
        }
    }

    /// Whether the route sends requests to a service, directly or through a queue.
    pub(super) fn has_service(&self) -> bool {
        !has_any(&self.features, &["respond", "redirect", "files.only"])
    }

    pub(super) fn has_queue(&self) -> bool {
        has_any(&self.features, ENQUEUE)
    }

    /// Whether the route is protected for this request, as the manual defines it: it needs
    /// credentials, or admits only the host `office`.
    pub(super) fn protects(&self, call: &Call) -> bool {
        has_any(&self.features, AUTH) || self.needs_office(call) || self.guards_operation(call)
    }

    fn needs_office(&self, call: &Call) -> bool {
        has_any(&self.features, &["allow", "require.office"])
            || self.has("operations.refund") && call.is_refund()
            || self.has("operations.require") && self.is_get_item(call)
    }

    fn matches(&self, slot: usize, call: &Call) -> bool {
        let fits_path = match slot {
            0 => true,
            1 => self.item(call).is_some(),
            _ => self.item(call).is_some_and(|item| item == "1"),
        };

        fits_path
            && (call.is_beta || !self.has("headers"))
            && (call.query.split('&').any(|pair| pair == "v=2") || !self.has("query"))
            && (call.path.ends_with(|last: char| last.is_ascii_digit()) || !self.has("path_regex"))
    }

    /// The `id` of a path that is `/TEAM/items/{id}` for this route.
    fn item(&self, call: &Call) -> Option<String> {
        let path = if self.has("path_case") {
            call.resource().to_ascii_lowercase()
        } else {
            call.resource()
        };

        path.strip_prefix(&format!("/{}/items/", TEAMS[call.team]))
            .map(String::from)
    }

    fn guards_operation(&self, call: &Call) -> bool {
        self.has("operations") && self.is_get_item(call)
    }

    /// Whether the request matches the OpenAPI operation that gets an item. A service's OpenAPI
    /// document describes requests as the service receives them, after the route has changed their
    /// method.
    fn is_get_item(&self, call: &Call) -> bool {
        let is_get = match self.has("openapi") {
            true => !call.is_write(),
            false => {
                self.has("request.method") || !call.is_write() && !self.has("request.method.write")
            }
        };

        is_get && self.item(call).is_some()
    }

    /// Whether the rule of `[defaults]` closes the path. Only runs with that rule have such calls.
    fn is_hidden(&self, call: &Call) -> bool {
        let path = if self.has("path_case") {
            call.resource().to_ascii_lowercase()
        } else {
            call.resource()
        };
        path.contains("/hidden/1")
    }

    /// Whether the route refuses the request's `Origin`. For a caller without a credential, an MCP
    /// route admits only those of its `cors`.
    fn refuses_origin(&self, call: &Call) -> bool {
        let is_unknown =
            call.is_foreign && call.is_write() || call.is_of_app() && !self.has("cors");
        is_unknown
            && self.has("mcp")
            && !has_any(&self.features, AUTH)
            && !(self.has("auth.optional") && call.who != Who::Nobody && !call.is_of_browser())
    }

    /// Whether the caller may pass. `is_key_valid` counts only for callers with an API key or a
    /// session.
    pub(super) fn admits(&self, call: &Call, is_key_valid: bool) -> bool {
        let is_token = matches!(call.who, Who::Ann | Who::Jorg);
        let only_reads = !call.is_write() && !self.has("request.method.write");
        let has_session =
            call.is_of_browser() && self.has("auth.login") && (only_reads || !call.is_foreign);
        let has_key = call.who == Who::Acme || call.who == Who::Globex && only_reads || has_session;
        let is_known = is_token || has_key && is_key_valid;
        let is_identified = if self.guards_operation(call) {
            call.who == Who::Ann
        } else if self.has("auth.token") {
            is_token
        } else if self.has("auth.optional") {
            is_known || call.who == Who::Nobody || call.is_of_browser()
        } else {
            is_known || !has_any(&self.features, AUTH)
        };

        is_identified
            && (matches!(call.who, Who::Ann | Who::Dana | Who::Acme) || !self.has("scopes"))
            && (matches!(call.who, Who::Ann | Who::Dana)
                || !has_any(&self.features, &["roles", "claims", "require"]))
            && !(self.has("require.query") && call.query.contains("K%C3%B6ln"))
            && !(self.has("process")
                && (call.query.contains("Bonn")
                    || self.has_service() && call.is_write() && !call.is_valid))
            && (call.from == Place::Office || !self.has("deny") && !self.needs_office(call))
            && !(has_any(&self.features, BY_BODY) && call.habits.contains(GRPC))
            && !self.refuses_origin(call)
            && !self.is_hidden(call)
            && !lookups::refuses(self, call)
    }
}
