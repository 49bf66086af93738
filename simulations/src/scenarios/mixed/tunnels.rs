//! The tunnels of a run: their features, their configuration, and a model of whom they admit, which
//! follows the manual and uses none of the product's code.
//!
//! `connections` has their callers and endpoints. A new key of `[[tunnel]]` belongs into
//! [`TUNNEL_FEATURES`] or, with a reason, into `NOT_DRAWN` of `features`.

pub(super) mod connections;

use super::{calls::Place, endpoint::STORE, features::Names, texts::merge};
use crate::rng::SeededRng;
use std::time::Duration;
use toml::{Table, Value};

/// The name of each tunnel, and the keys that say what it takes. The second is sometimes absent,
/// and its server name then goes to the third.
pub(super) const TUNNELS: [(&str, &str); 3] = [
    ("raw", "listen = 'raw'"),
    (
        "db",
        "listen = 'names'\nhost = 'db.apps.test'\npassthrough = true",
    ),
    (
        "apps",
        "listen = 'names'\nhost = '*.apps.test'\npassthrough = true",
    ),
];

/// The server name with which a caller reaches each tunnel. The first takes no TLS.
pub(super) const SERVER_NAMES: [&str; 3] = ["", "db.apps.test", "www.apps.test"];

/// The name that the feature `require.host` refuses.
pub(super) const RETIRED_NAME: &str = "old.apps.test";

const RAW_PORT: u16 = 7000;
const NAMES_PORT: u16 = 7001;

/// The values of the features `limit.concurrent`, `limit.rate` and `deadlines.*`.
pub(super) const OPEN_MAX: usize = 3;
pub(super) const PER_MINUTE: usize = 20;
pub(super) const BURST: usize = 3;
pub(super) const IDLE_MAX: Duration = Duration::from_secs(2);
pub(super) const AGE_MAX: Duration = Duration::from_secs(6);

/// The features of a tunnel, each with its keys. `$NAME` is the name of the tunnel.
pub(super) const TUNNEL_FEATURES: &[(&str, &str)] = &[
    ("id", "id = 'tunnel-$NAME'"),
    (
        "split",
        "split = [{ service = 'tunnel-$NAME-0' }, { service = 'tunnel-$NAME-1' }]",
    ),
    ("sticky", "sticky = 'client_ip'"),
    ("limit.concurrent", "limit = ['tunnel-$NAME-open']"),
    ("limit.rate", "limit = ['tunnel-$NAME-new']"),
    ("allow", "allow = ['192.168.0.2/32']"),
    ("deny", "deny = ['192.168.0.3/32']"),
    (
        "require.office",
        "require = ['client_ip == \"192.168.0.2\"']",
    ),
    ("require.host", "require = ['host != \"old.apps.test\"']"),
    ("deadlines.idle", "deadlines.idle = '2s'"),
    ("deadlines.total", "deadlines.total = '6s'"),
    ("retry", "retry.max = 2"),
    ("access_log", "access_log = false"),
];

/// The features that refuse the caller host `street`.
const OFFICE_ONLY: [&str; 3] = ["allow", "deny", "require.office"];

/// One version of the tunnels, with the features of each.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Tunnels(pub(super) [Option<Names>; TUNNELS.len()]);

/// The tunnels at the start of a run, and what operators make of them.
#[derive(Clone)]
pub(super) struct TunnelPlan {
    pub(super) first: Tunnels,
    /// For the pause before each step, the version that is applied in it, if any.
    pub(super) changes: Vec<Option<Tunnels>>,
}

/// An endpoint, by its tunnel and its side of a split.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Target {
    pub(super) tunnel: usize,
    pub(super) side: usize,
}

impl Target {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        (0..TUNNELS.len()).flat_map(|tunnel| [0, 1].map(|side| Self { tunnel, side }))
    }

    pub(super) fn port(self) -> u16 {
        7100 + 10 * self.tunnel as u16 + self.side as u16
    }
}

impl TunnelPlan {
    /// Uses a random stream of its own, so that tunnels do not change the rest of a seed's plan.
    pub(super) fn draw(seed: u64, steps: usize) -> Self {
        let mut rng = SeededRng::named(seed, "tunnels");
        let first = Tunnels(std::array::from_fn(|_| Some(draw_features(&mut rng))));

        let mut last = first.clone();
        let changes = (0..steps)
            .map(|_| {
                rng.one_in(3).then(|| {
                    last = last.changed(&mut rng);
                    last.clone()
                })
            })
            .collect();

        Self { first, changes }
    }

    /// Leaves out each change and each feature for which `keeps_next` returns false.
    pub(super) fn leave_out(&mut self, mut keeps_next: impl FnMut() -> bool) {
        for change in self.changes.iter_mut().filter(|change| change.is_some()) {
            change.take_if(|_| !keeps_next());
        }

        let names = TUNNEL_FEATURES.iter().map(|(name, _)| *name);
        let removed: Vec<&str> = names.filter(|_| !keeps_next()).collect();
        for version in self.changes.iter_mut().flatten().chain([&mut self.first]) {
            *version = version.without(&removed);
        }
    }
}

fn draw_features(rng: &mut SeededRng) -> Names {
    // Three features refuse the street, which would otherwise seldom get through.
    let odds = |name: &str| if OFFICE_ONLY.contains(&name) { 6 } else { 3 };
    let names = TUNNEL_FEATURES.iter().map(|(name, _)| *name);
    let mut features: Names = names.filter(|name| rng.one_in(odds(name))).collect();

    if features.contains("sticky") {
        features.insert("split");
    }
    features
}

impl Tunnels {
    /// Returns these tunnels with one drawn anew, and perhaps the second added or removed.
    fn changed(&self, rng: &mut SeededRng) -> Self {
        let mut next = self.clone();
        next.0[rng.below(TUNNELS.len())] = Some(draw_features(rng));
        if rng.one_in(3) {
            next.0[1] = self.0[1].is_none().then(|| draw_features(rng));
        }
        next
    }

    pub(super) fn without(&self, removed: &[&str]) -> Self {
        let is_removed =
            |name: &str| removed.contains(&name) || name == "sticky" && removed.contains(&"split");

        let mut rest = self.clone();
        for features in rest.0.iter_mut().flatten() {
            features.retain(|name| !is_removed(name));
        }
        rest
    }

    /// Returns the number and the features of the tunnel that takes a server name.
    pub(super) fn tunnel_for(&self, server_name: &str) -> (usize, &Names) {
        let own = SERVER_NAMES.iter().position(|name| *name == server_name);
        let tunnel = own.filter(|own| self.0[*own].is_some()).unwrap_or(2);
        let features = self.0[tunnel].as_ref();
        (tunnel, features.expect("only the second is ever absent"))
    }

    /// Whether the rules on addresses and names admit a caller.
    pub(super) fn admits(&self, server_name: &str, from: Place) -> bool {
        let (tunnel, _) = self.tunnel_for(server_name);
        self.admits_at(tunnel, server_name, from)
    }

    /// Whether one of the tunnels admits a caller. One that was removed refuses no connection.
    pub(super) fn admits_at(&self, tunnel: usize, server_name: &str, from: Place) -> bool {
        let Some(features) = &self.0[tunnel] else {
            return true;
        };

        let is_for_office = OFFICE_ONLY.iter().any(|name| features.contains(name));
        let is_retired = server_name == RETIRED_NAME && features.contains("require.host");
        !is_retired && (from == Place::Office || !is_for_office)
    }

    /// Returns the tunnels with their services and limits as TOML.
    pub(super) fn table(&self) -> Table {
        let mut whole = Table::new();
        let mut tunnels = Vec::new();
        for (tunnel, features) in self.0.iter().enumerate() {
            if let Some(features) = features {
                merge(&mut whole, definitions(tunnel, features)).expect("each has its own names");
                tunnels.push(Value::from(keys(tunnel, features)));
            }
        }

        whole.insert("tunnel".into(), tunnels.into());
        whole
    }
}

fn fill(tunnel: usize, text: &str) -> Table {
    super::texts::table(&text.replace("$NAME", TUNNELS[tunnel].0))
}

/// Returns the keys of one `[[tunnel]]`.
pub(super) fn keys(tunnel: usize, features: &Names) -> Table {
    let mut keys = fill(tunnel, TUNNELS[tunnel].1);
    for (name, text) in TUNNEL_FEATURES {
        if features.contains(name) {
            merge(&mut keys, fill(tunnel, text)).expect("all features of a tunnel fit each other");
        }
    }

    if !features.contains("split") {
        keys.extend(fill(tunnel, "service = 'tunnel-$NAME-0'"));
    }

    super::texts::declare_open(&mut keys);
    keys
}

/// Returns the services and limits of a tunnel. The PROXY header tells an endpoint whose connection
/// it has, before the caller has sent anything.
fn definitions(tunnel: usize, features: &Names) -> Table {
    let mut text = format!(
        "[limit.tunnel-$NAME-open]\nconcurrent = {OPEN_MAX}\nkey = 'all'\n\
         [limit.tunnel-$NAME-new]\nrate = '{PER_MINUTE}/min'\nburst = {BURST}\nkey = 'all'\n"
    );

    // The service does not retry, so only the tunnel's `retry` gets callers past this endpoint.
    let dead = if features.contains("retry") {
        format!(", 'tcp://{STORE}:1'")
    } else {
        String::new()
    };

    for side in [0, 1] {
        let port = Target { tunnel, side }.port();
        text += &format!(
            "[service.tunnel-$NAME-{side}]\nendpoints = ['tcp://{STORE}:{port}'{dead}]\n\
             proxy_protocol = 'v1'\nretry.max = 0\n"
        );
    }

    fill(tunnel, &text)
}

/// The listeners of the tunnels, for a node's own file.
pub(super) fn listeners() -> String {
    format!(
        "[listen.raw]\nbind = '0.0.0.0:{RAW_PORT}'\ntls = 'none'\n\
         [listen.names]\nbind = '0.0.0.0:{NAMES_PORT}'\ntls = 'none'\n"
    )
}
