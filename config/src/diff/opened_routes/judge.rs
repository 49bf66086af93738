//! Decides whether requests that a change moves from one route to another become open, or lose some
//! of their protection.

use crate::{GatewayConfig, Guard, Route};
use std::sync::Arc;

#[derive(Clone, Copy)]
pub(super) struct Judge<'g> {
    pub(super) old: &'g GatewayConfig,
    pub(super) new: &'g GatewayConfig,
    pub(super) loss: Loss,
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
    pub(super) fn can_lose(self, was: &Route) -> bool {
        if self.loss == Loss::Opened {
            was.protection().is_protected()
        } else {
            let protection = was.protection().with_listeners(&self.old.listeners);
            protection.has_guards()
                || protection.checks_revocations()
                || was.body_operations().is_some()
        }
    }

    pub(super) fn can_gain(self, is: &Route) -> bool {
        is.has_content() && (self.loss == Loss::Weakened || !is.protection().needs_credentials())
    }

    pub(super) fn is_loss(self, was: &Route, is: &Route) -> bool {
        let opens = is.protection().opens(was.protection(), was.id == is.id);
        if self.loss == Loss::Opened {
            opens
        } else {
            !opens && !self.lacking(was, is).is_empty()
        }
    }

    /// Whether the loss holds for all operations of the route, so that they need not be named.
    pub(super) fn is_loss_of_all(self, was: &Route, is: &Route) -> bool {
        self.is_loss(was, is) && self.lacking(was, is) != [Guard::Operations]
    }

    /// Returns the access checks of the old route `was` that the new route `is` lacks. A catch-all
    /// error for paths without a route does not count, nor does a change within an auth provider.
    fn lacking(self, was: &Route, is: &Route) -> Vec<Guard> {
        let names = |route: &Route| {
            (
                route.auth_rule,
                route
                    .providers
                    .iter()
                    .map(|it| (it.name.clone(), it.mode))
                    .collect::<Vec<_>>(),
            )
        };

        let before = was
            .protection()
            .with_processors(&self.old.processors)
            .with_listeners(&self.old.listeners);

        let all: Vec<Guard> = is
            .protection()
            .with_processors(&self.new.processors)
            .with_listeners(&self.new.listeners)
            .lacks_of(before)
            .collect();
        let counts = |guard: &Guard| {
            !all.contains(&Guard::Refusal)
                && (*guard != Guard::Providers || names(was) != names(is))
        };

        all.iter().copied().filter(counts).collect()
    }

    /// Formats the report entry for requests that lose access checks: the id of the old route
    /// `was`, and that of the new route `is` if it differs. The entries for routes that become open
    /// to every caller are stored with the configuration change.
    pub(super) fn text(self, was: &Route, is: &Route) -> Arc<str> {
        let routes = if was.id == is.id {
            was.id.to_string()
        } else {
            format!("{} (by {})", was.id, is.id)
        };

        if self.loss == Loss::Opened {
            return routes.into();
        }

        format!(
            "{routes} in {}",
            self.lacking(was, is)
                .iter()
                .map(|guard| format!("`{}`", guard.key()))
                .collect::<Vec<_>>()
                .join(" and ")
        )
        .into()
    }
}
