//! A separate table for the bans and strikes (responses that count towards a ban) caused by a draft
//! configuration that this node is trying out, so that they can be discarded if the trial fails.
//!
//! These bans apply only on this node. Once the draft configuration is stored, they become ordinary
//! bans.

use super::Bans;
use cluster::{World, bans::BanTime};
use config::{BanRule, GatewayConfig, Route, RouteId};
use std::{collections::HashSet, sync::Arc};

pub struct TrialBans {
    /// The configuration that the node served before it began to try out draft configurations.
    stored: Arc<GatewayConfig>,
    /// The routes that the draft configuration changes, with their versions and operations.
    routes: HashSet<RouteId>,
    rules: Vec<Arc<str>>,
    pub(super) own: Bans,
    others: Arc<Bans>,
}

/// The route of a request whose response counts towards a ban, or its host and path if no route
/// matched.
#[derive(Clone, Copy)]
pub enum StruckAt<'a> {
    Route(&'a Route),
    Nowhere { host: &'a str, path: &'a str },
}

impl TrialBans {
    /// Creates a separate ban table for the trial of a draft, which changes these routes and ban
    /// rules of `stored`.
    pub fn new<'a>(
        stored: Arc<GatewayConfig>,
        routes: impl Iterator<Item = &'a Arc<Route>>,
        rules: Vec<Arc<str>>,
        others: Arc<Bans>,
        world: &dyn World,
    ) -> Self {
        let routes = routes
            .flat_map(|route| [route].into_iter().chain(route.inner_routes()))
            .map(|route| route.id.clone())
            .collect();

        let own = Bans::new(0, world.now());
        own.members.store(others.members.load_full());

        Self {
            stored,
            routes,
            rules,
            own,
            others,
        }
    }

    pub fn stored(&self) -> &Arc<GatewayConfig> {
        &self.stored
    }

    /// Whether the draft configuration may have caused a response that counts towards a ban.
    pub(super) fn has_caused(&self, rule: &BanRule, at: StruckAt<'_>) -> bool {
        self.rules.contains(&rule.name)
            || match at {
                StruckAt::Route(route) => self.routes.contains(&route.id),
                StruckAt::Nowhere { host, path } => {
                    self.stored.routes.any_for_path(host, path, |_| true)
                }
            }
    }

    /// Copies the bans caused by a draft configuration that this node has tried out into the
    /// ordinary ban table. To be called when that configuration is stored.
    pub fn keep(&self, time: BanTime) {
        let own = self.own.table();
        let left = |until: std::time::Instant| until.saturating_duration_since(time.now);
        self.others.change(|_, table| {
            for (key, ban) in own.current(time.now) {
                table.ban_by_rule(key.clone(), left(ban.until), time);
            }
        });

        self.others.set_on_trial(false);
        self.others.changed.notify_one();
    }
}
