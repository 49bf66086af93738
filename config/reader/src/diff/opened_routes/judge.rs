//! Decides whether requests that a change moves from one route to another become open, or lose some
//! of their protection.

use config::{AccessKey, GatewayConfig, Guard, Protection, Route};
use std::{iter::zip, sync::Arc};

/// Compares routes of two configurations, looking for one kind of loss of protection.
#[derive(Clone, Copy)]
pub(super) struct Judge<'g> {
    pub(super) old: &'g GatewayConfig,
    pub(super) new: &'g GatewayConfig,
    pub(super) loss: Loss,
    /// Whether a route does not count as opened if its file says that it is open.
    pub(super) spares_declared: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    /// After the configuration change, the requests may be open to every caller.
    Opened,
    /// After the configuration change, more callers may pass, but not every caller.
    Weakened,
}

impl Judge<'_> {
    /// Whether a route has any access restriction that it could lose in the way being checked for:
    /// by being opened to all, or by being weakened.
    pub(super) fn can_lose(self, before: &Route) -> bool {
        if self.loss == Loss::Opened {
            self.protection(before).is_protected()
        } else {
            let protection = before.protection().with_listeners(&self.old.listeners);
            protection.has_guards()
                || protection.checks_revocations()
                || before.body_operations().is_some()
        }
    }

    /// Whether a route of the new configuration could expose requests that it takes over. One that
    /// only redirects or gives a fixed response cannot, and one that needs credentials cannot open
    /// them to every caller.
    pub(super) fn can_expose(self, after: &Route) -> bool {
        after.has_content()
            && (self.loss == Loss::Weakened || !after.protection().needs_credentials())
    }

    /// Whether requests that move from the old route `before` to the new route `after` lose
    /// protection in the way being checked for. Opened requests do not count as weakened, too.
    pub(super) fn is_loss(self, before: &Route, after: &Route) -> bool {
        let has_same_id = before.id == after.id;
        let opens = self
            .protection(after)
            .opens(self.protection(before), has_same_id);
        if self.loss == Loss::Opened {
            opens && !(self.spares_declared && self.is_declared_open(before, after))
        } else {
            !opens && !self.lost_guards(before, after).is_empty()
        }
    }

    /// Whether the new files have chosen that `after` lacks the protection of `before`.
    fn is_declared_open(self, before: &Route, after: &Route) -> bool {
        // What another route has said of its own requests is no choice for those of a file that
        // has vanished, or has been emptied.
        let is_same_route = before.id == after.id;
        let is_file_gone = || {
            self.new
                .routes
                .iter()
                .all(|it| it.place.file != before.place.file)
        };
        let was_there = self.old.routes.get(after.id.as_str()).is_some();
        if !is_same_route && was_there && before.shares_endpoints_with(after) && is_file_gone() {
            return false;
        }

        let is_written =
            |route: &Route, key| route.written.own.union(route.written.in_defaults).has(key);
        if is_same_route
            && is_written(after, AccessKey::Auth)
            && !is_written(before, AccessKey::Auth)
        {
            return true;
        }

        let lacking = self.protection(after).lacking_keys(self.protection(before));
        lacking.iter().all(|key| match key {
            // An open route with a provider has one that is optional, or in shadow mode.
            AccessKey::Auth => is_written(after, key) || !after.providers.is_empty(),
            AccessKey::Allow | AccessKey::Require => is_written(after, key),
            // These alone protect no route.
            AccessKey::Scopes | AccessKey::Roles | AccessKey::Claims => true,
        })
    }

    /// Nobody is shown what a reload changes, whereas `apply` warns of a lost default condition.
    fn protection(self, route: &Route) -> Protection<'_> {
        if self.spares_declared {
            route.protection().with_default_conditions()
        } else {
            route.protection()
        }
    }

    /// Whether the loss holds for all operations of the route, so that they need not be named.
    pub(super) fn is_loss_of_all(self, before: &Route, after: &Route) -> bool {
        self.is_loss(before, after) && self.lost_guards(before, after) != [Guard::Operations]
    }

    /// Returns the access checks (guards) of the old route `before` that the new route `after`
    /// lacks.
    fn lost_guards(self, before: &Route, after: &Route) -> Vec<Guard> {
        let old_protection = before
            .protection()
            .with_processors(&self.old.processors)
            .with_listeners(&self.old.listeners);
        let new_protection = after
            .protection()
            .with_processors(&self.new.processors)
            .with_listeners(&self.new.listeners);

        let mut lost: Vec<Guard> = new_protection.lacks_of(old_protection).collect();

        // A route that answers every request with an error, such as a catch-all for paths without a
        // route, protects nothing that could be lost.
        if lost.contains(&Guard::Refusal) {
            return Vec::new();
        }

        // A change within an auth provider is no change of the routes that name it.
        if names_same_providers(before, after) {
            lost.retain(|guard| *guard != Guard::Providers);
        }

        lost
    }

    /// Formats the report entry for requests that lose access checks: the id of the old route
    /// `before`, and that of the new route `after` if it differs. The entries for routes that
    /// become open to every caller are stored with the configuration change.
    pub(super) fn describe(self, before: &Route, after: &Route) -> Arc<str> {
        let routes = if before.id == after.id {
            before.id.to_string()
        } else {
            format!("{} (by {})", before.id, after.id)
        };

        if self.loss == Loss::Opened {
            return routes.into();
        }

        let keys: Vec<String> = self
            .lost_guards(before, after)
            .iter()
            .map(|guard| format!("`{}`", guard.key()))
            .collect();
        format!("{routes} in {}", keys.join(" and ")).into()
    }
}

fn names_same_providers(a: &Route, b: &Route) -> bool {
    a.auth_rule == b.auth_rule
        && a.providers.len() == b.providers.len()
        && zip(&a.providers, &b.providers).all(|(a, b)| a.name == b.name && a.mode == b.mode)
}
