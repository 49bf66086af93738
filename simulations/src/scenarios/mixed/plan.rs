//! Generates the plan of a run from its seed: nodes, routes with their features, caller behaviours
//! (habits), and operator actions.
//!
//! The whole plan is generated before any element is left out, so that leaving out one element does
//! not change the others.

use super::{
    calls::{HABITS, HIDDEN_PATHS, LOCKS, SESSIONS},
    features::{FEATURES, Names, with_feature, without_features},
    lookups,
    routes::{Document, Route, SLOTS, TEAMS},
    texts::{self, Defaults},
    tunnels::TunnelPlan,
};
use crate::{rng::SeededRng, trace::Trace};

/// What operators do.
pub(super) const ACTIONS: [&str; 20] = [
    "add-node",
    "apply",
    "apply-broken",
    "apply-folder",
    "apply-invalid",
    "apply-refusing",
    "ban",
    "cut",
    "damage",
    "explain",
    "lose-secret",
    "purge",
    "reload",
    "rename",
    "replace",
    "restart",
    "restore",
    "revoke",
    "roll-back",
    "rotate",
];

/// The name of the last action of each run, in which a viewer reads every admin API path and
/// compares draft configurations.
pub(super) const VIEW: &str = "view";

/// The name of the first action of a run with fallbacks or MCP sessions, which takes endpoints out
/// of rotation.
pub(super) const TAKE_OUT: &str = "take-out";

/// The number of consecutive seeds that together cover every pair of features about equally often.
pub(super) const ROUND: u64 = 300;

/// How many features are chosen for a run, not counting their prerequisites.
const FEATURES_OF_A_RUN: usize = 20;

const STEPS: usize = 5;

pub(super) struct Plan {
    /// How many nodes there are at the start.
    pub(super) nodes: usize,
    pub(super) has_documents: bool,
    pub(super) has_traces: bool,
    /// The features that configuration changes may add to routes in this run.
    pub(super) features: Names,
    pub(super) habits: Names,
    pub(super) documents: Vec<Document>,
    pub(super) steps: Vec<Step>,
    pub(super) tunnels: Option<TunnelPlan>,
}

#[derive(Clone, Copy)]
pub(super) struct Step {
    pub(super) action: &'static str,
    /// The seed for the random choices within this step.
    pub(super) seed: u64,
}

/// Numbers the elements of a plan, and tells which of them stay.
struct Elements<'a> {
    without: &'a [usize],
    count: usize,
}

impl Elements<'_> {
    fn keeps_next(&mut self) -> bool {
        self.count += 1;
        !self.without.contains(&(self.count - 1))
    }
}

impl Plan {
    pub(super) fn draw(seed: u64, without: &[usize], trace: &Trace) -> Self {
        let mut rng = SeededRng::named(seed, "mixed");
        let features = features_of(seed);
        let mut plan = Self {
            nodes: 1 + rng.below(3),
            has_documents: !rng.one_in(4),
            has_traces: rng.one_in(4),
            habits: HABITS
                .into_iter()
                .filter(|_| rng.one_in(3))
                .chain(features.contains("auth.login").then_some(SESSIONS))
                .collect(),
            steps: (0..STEPS)
                .map(|_| Step {
                    action: ACTIONS[rng.below(ACTIONS.len())],
                    seed: rng.draw(),
                })
                .collect(),
            documents: draw_documents(&mut rng, &features),
            features,
            tunnels: None,
        };

        lookups::draw(seed, &mut plan.documents);

        // `shoal check` refuses a tunnel if a condition in `[defaults]` reads the path.
        plan.tunnels = (!plan.defaults().has_rule).then(|| TunnelPlan::draw(seed, STEPS));
        trace.planned(plan.leave_out(Elements { without, count: 0 }));
        for document in &mut plan.documents {
            texts::drop_refused_routes(document);
        }

        plan
    }

    /// Returns the run's `[defaults]`. Locks are used only with documents, which they bind.
    pub(super) fn defaults(&self) -> Defaults {
        Defaults {
            has_rule: self.habits.contains(HIDDEN_PATHS),
            has_locks: self.habits.contains(LOCKS) && self.has_documents,
        }
    }

    /// Removes the excluded elements, such as steps and routes, from the plan. Returns how many
    /// elements the plan had before.
    fn leave_out(&mut self, mut elements: Elements<'_>) -> usize {
        self.steps.retain(|_| elements.keeps_next());
        self.habits.retain(|_| elements.keeps_next());
        for route in self
            .documents
            .iter_mut()
            .flat_map(|document| &mut document.routes)
            .filter(|route| route.is_some())
        {
            route.take_if(|_| !elements.keeps_next());
        }

        // With all that they may bring, so that the numbers do not depend on what else is left out.
        let all: Names = self
            .features
            .iter()
            .flat_map(|name| with_feature(&Names::new(), name))
            .collect();
        let removed: Names = all
            .iter()
            .copied()
            .filter(|_| !elements.keeps_next())
            .collect();
        self.features = without_features(&all, &removed);

        for document in &mut self.documents {
            document.has_quota = self.features.contains("limit.quota");
            for route in document.routes.iter_mut().flatten() {
                route.features = without_features(&route.features, &removed);
            }
        }

        self.nodes = 1 + (1..self.nodes).filter(|_| elements.keeps_next()).count();
        self.has_traces = self.has_traces && elements.keeps_next();

        if let Some(tunnels) = &mut self.tunnels {
            tunnels.leave_out(|| elements.keeps_next());
        }
        self.tunnels.take_if(|_| !elements.keeps_next());
        lookups::leave_out(&mut self.documents, || elements.keeps_next());

        elements.count
    }

    /// What is left of the plan, with its configuration as TOML.
    pub(super) fn describe(&self) -> String {
        let list = |names: Vec<&str>| {
            if names.is_empty() {
                "none".to_owned()
            } else {
                names.join(", ")
            }
        };

        let tunnels = self.tunnels.as_ref().map(|plan| &plan.first);
        format!(
            "# nodes: {}, with {}\n# habits of callers: {}\n# operators: {}\n{}",
            self.nodes,
            if self.has_documents {
                "a document for each team"
            } else {
                "files"
            },
            list(self.habits.iter().copied().collect()),
            list(self.steps.iter().map(|step| step.action).collect()),
            texts::whole_file(&self.documents, tunnels, self.defaults(), ""),
        )
    }
}

/// Chooses a run's features one by one, preferring those that earlier seeds of the round have
/// combined least often with the chosen ones.
fn features_of(seed: u64) -> Names {
    let mut rng = SeededRng::named(seed.saturating_sub(1) / ROUND, "features");
    let mut met = vec![[0_u32; FEATURES.len()]; FEATURES.len()];
    let mut chosen: Vec<usize> = Vec::new();
    for _ in 0..=seed.saturating_sub(1) % ROUND {
        chosen.clear();
        while chosen.len() < FEATURES_OF_A_RUN {
            let meetings = |one: usize| {
                chosen
                    .iter()
                    .map(|other| met[one][*other].pow(2))
                    .sum::<u32>()
            };

            let candidates = (0..FEATURES.len())
                .filter(|one| !chosen.contains(one))
                .map(|one| (meetings(one), met[one][one], rng.draw(), one));
            chosen.extend(candidates.min().map(|(.., one)| one));
        }

        for one in &chosen {
            for other in &chosen {
                met[*one][*other] += 1;
            }
        }
    }

    chosen.into_iter().map(|one| FEATURES[one].name).collect()
}

/// Generates each team's initial document. It always has the catch-all route, and each narrower
/// route in three runs out of four.
fn draw_documents(rng: &mut SeededRng, features: &Names) -> Vec<Document> {
    let document = |team| {
        let routes = std::array::from_fn(|slot| {
            (slot == 0 || !rng.one_in(4)).then(|| draw_route(rng, team, slot, features))
        });
        Document {
            team,
            stamp: team as u32,
            secret: 0,
            has_quota: false,
            routes,
        }
    };

    (0..TEAMS.len()).map(document).collect()
}

/// Generates a route with a random selection of compatible features.
pub(super) fn draw_route(rng: &mut SeededRng, team: usize, slot: usize, features: &Names) -> Route {
    let mut order: Vec<(u64, &str)> = features.iter().map(|name| (rng.draw(), *name)).collect();
    order.sort_unstable();

    // Only the widest route has paths of files, and most features that come before `files.only`
    // rule it out.
    if team == 0 && slot == 0 {
        order.sort_by_key(|(_, name)| *name != "files.only");
    }

    // Any feature of a service that comes before these two rules them out, so they would seldom
    // meet the others.
    if team == 1 && slot == SLOTS.len() - 1 {
        order.sort_by_key(|(_, name)| !["redirect", "respond"].contains(name));
    }

    let count = if rng.one_in(4) {
        order.len() / 3
    } else {
        order.len()
    };

    let mut chosen = Names::new();
    for (_, name) in &order[..count] {
        let more = with_feature(&chosen, name);
        if texts::check(slot, &more).is_ok() {
            chosen = more;
        }
    }

    Route::new(team, slot, chosen)
}

/// The document with one route added, removed, drawn anew, or with one feature more or less.
pub(super) fn draw_change(rng: &mut SeededRng, document: &Document, features: &Names) -> Document {
    const PROTECTION: [&str; 8] = [
        "auth",
        "auth.token",
        "auth.login",
        "allow",
        "require.office",
        "operations",
        "operations.require",
        "openapi",
    ];

    let mut changed = document.clone();
    let slot = rng.below(SLOTS.len());
    let kind = rng.below(5);
    let drawn = draw_route(rng, document.team, slot, features);
    let feature = *rng.pick(
        &FEATURES
            .iter()
            .map(|feature| feature.name)
            .filter(|name| features.contains(name))
            .chain(["id"])
            .collect::<Vec<_>>(),
    );

    let open = |route: &Route| without_features(&route.features, &PROTECTION.into());
    match (&mut changed.routes[slot], kind) {
        (route @ None, 0 | 1) => {
            *route = Some(Route {
                features: open(&drawn),
                ..drawn
            })
        }
        (route @ None, _) => *route = Some(drawn),
        (route, 0) => *route = None,
        (Some(route), 1) => route.features = open(route),
        (Some(route), 2) => route.features = drawn.features,
        (Some(route), _) if route.has(feature) => {
            route.features = without_features(&route.features, &[feature].into())
        }
        (Some(route), _) => route.features = with_feature(&route.features, feature),
    }

    if texts::check_document(&changed).is_err() {
        document.clone()
    } else {
        changed
    }
}
