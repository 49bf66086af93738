//! Finds actors (supervised background tasks) that were restarted since the last check. Actors that
//! were restarted together with their supervisor are left out.

use actors::runtime::inspect::{ActorPath, ActorStatus, ActorTree};
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct ActorWatch {
    /// The total restart count of all actors at the last check. While it stays the same, the counts
    /// of individual actors are not compared.
    total: u64,
    /// The restart count of each actor that was ever restarted.
    restarts: BTreeMap<ActorPath, u64>,
}

impl ActorWatch {
    pub(super) fn update(&mut self, tree: &ActorTree) -> Vec<ActorStatus> {
        let total = tree.restarts().into_iter().map(|(.., count)| count).sum();
        if std::mem::replace(&mut self.total, total) == total {
            Vec::new()
        } else {
            self.restarted(tree.statuses())
        }
    }

    fn restarted(&mut self, statuses: Vec<ActorStatus>) -> Vec<ActorStatus> {
        let restarted = statuses.into_iter().filter(|status| status.restarts > 0);
        let before = std::mem::take(&mut self.restarts);
        restarted
            .inspect(|status| _ = self.restarts.insert(status.id.clone(), status.restarts))
            .filter(|status| {
                status
                    .failure
                    .as_ref()
                    .is_none_or(|(_, why)| !why.is_with_supervisor())
            })
            .filter(|status| {
                before
                    .get(&status.id)
                    .is_none_or(|restarts| *restarts < status.restarts)
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use actors::runtime::inspect::{ActorState, ExitReason};
    use cluster::World;
    use real_world::RealWorld;

    fn status(number: usize, restarts: u64, failure: Option<ExitReason>) -> ActorStatus {
        ActorStatus {
            id: ActorPath::root().child(&number.to_string()),
            kind: "duty",
            state: ActorState::Running,
            restarts_at: None,
            incarnation: restarts + 1,
            restarts,
            busy: None,
            last_activity: None,
            depth: 0,
            bound: 0,
            handled: 0,
            refused: 0,
            dropped: 0,
            replaced: 0,
            failure: failure.map(|why| (RealWorld::new().now(), why)),
        }
    }

    #[test]
    fn each_restart_is_found_once() {
        let mut watch = ActorWatch::default();
        for (restarts, expected) in [
            ([0, 0], 0),
            ([1, 0], 1),
            ([1, 0], 0),
            ([1, 2], 1),
            ([2, 3], 2),
        ] {
            let statuses = restarts
                .into_iter()
                .enumerate()
                .map(|(number, restarts)| status(number, restarts, None));
            assert_eq!(
                watch.restarted(statuses.collect()).len(),
                expected,
                "{restarts:?}"
            );
        }
    }

    #[test]
    fn actors_that_were_restarted_with_their_supervisor_are_left_out() {
        let with_supervisor = ExitReason::Killed("supervisor exited");
        let restarted = [(1, with_supervisor), (2, ExitReason::Failed("no".into()))]
            .map(|(number, why)| status(number, 1, Some(why)));
        let found = ActorWatch::default().restarted(restarted.into());
        assert_eq!(
            found
                .iter()
                .map(|status| status.id.as_str())
                .collect::<Vec<_>>(),
            ["root/2"]
        );
    }
}
