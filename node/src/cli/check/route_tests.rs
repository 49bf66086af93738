//! Runs the tests of the configuration that `shoal check` has loaded.

use crate::cli::{
    CliContext, count,
    offline::{Loaded, Offline},
};
use config::{
    ConfigOrigin, ConfigProblem, GatewayConfig, RouteTest, problem::codes::TEST_UNDECIDED,
};
use config_reader::{ReadTests, read_tests};
use lifecycle::dry_run::DryRun;
use live::start_error::StartError;

#[derive(Default)]
pub(super) struct TestReport {
    /// Each test with its failure. Their places are on the disk.
    pub(super) run: Vec<(RouteTest, Option<ConfigProblem>)>,
    /// The number of tests in a node's file whose routes are in documents.
    pub(super) skipped: usize,
    /// The errors of the entries that are no tests.
    pub(super) mistakes: Vec<ConfigProblem>,
}

impl TestReport {
    pub(super) fn run(
        gateway: &GatewayConfig,
        offline: &Offline,
        context: &CliContext,
    ) -> Result<Self, StartError> {
        let ReadTests { tests, problems } = read_tests(gateway);
        let mut report = Self {
            mistakes: problems,
            ..Self::default()
        };

        let lacks_routes =
            offline.what == Loaded::File && gateway.config.source == ConfigOrigin::Cluster;
        if tests.is_empty() || lacks_routes {
            report.skipped = tests.len();
            return Ok(report);
        }

        let failures: Vec<_> = match offline.missing_rule() {
            Some(name) => {
                let what = format!("cannot be decided without {name}");
                let help = "provide it here; documents get it only with a node's file in `-c`";
                let undecided = |it: &RouteTest| Some(it.problem(TEST_UNDECIDED, &what, help));
                tests.iter().map(undecided).collect()
            }
            None => {
                let plan = DryRun::without_secrets(context.world.clone(), gateway)?;
                let results = plan.run_tests(&tests).into_iter();
                results.map(|result| result.failure).collect()
            }
        };

        for (mut test, failure) in tests.into_iter().zip(failures) {
            offline.move_to_disk(&mut test.place);
            report
                .run
                .push((test, failure.map(|it| offline.on_disk(it))));
        }
        Ok(report)
    }

    pub(super) fn failures(&self) -> impl Iterator<Item = &ConfigProblem> {
        self.run.iter().flat_map(|(_, failure)| failure)
    }

    /// `None` if there are no tests.
    pub(super) fn summary(&self) -> Option<String> {
        match (self.run.len(), self.failures().count(), self.skipped) {
            (0, _, 0) => None,
            (0, _, skipped) => Some(format!(
                "{} not run; use `shoal check DIR -c FILE`",
                count(skipped, "test")
            )),
            (all, 0, _) => Some(format!("{} passed", count(all, "test"))),
            (all, failed, _) => Some(format!("{failed} of {} failed", count(all, "test"))),
        }
    }
}
