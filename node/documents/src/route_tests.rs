//! Runs the `[[test]]` entries of all documents on a proposed change, so that no change breaks what
//! another document promises. Calls block.

use crate::{ChangeError, ChangeRequest, Documents, serving::Unprepared};
use cluster::documents::Contents;
use config::{
    ConfigProblem, GatewayConfig, RouteTest, Severity, SourceLocation, TestResult, is_among,
    is_within_confinement, problem::codes,
};
use config_reader::{ReadTests, read_tests};
use std::sync::Arc;

/// The documents before or after a change.
pub(super) struct Tested<'a> {
    pub(super) contents: &'a Contents,
    /// Their configuration, perhaps without this node's file.
    pub(super) gateway: &'a Arc<GatewayConfig>,
}

impl Documents {
    /// Refuses a change with a test that fails, or that breaks a test of another document. Returns a
    /// warning for each test of another document that has failed before, as it may after a rollback.
    pub(super) fn run_tests(
        &self,
        request: &ChangeRequest,
        changed: &[Arc<str>],
        [before, after]: [Tested<'_>; 2],
    ) -> Result<Vec<ConfigProblem>, ChangeError> {
        let is_changed = |place: &SourceLocation| {
            (place.document()).is_some_and(|document| is_among(changed, document))
        };

        // Teams may not read the node's own file, so its tests are left to `shoal check`.
        let ReadTests {
            mut tests,
            problems,
        } = read_tests(after.gateway);
        tests.retain(|test| test.place.document().is_some());
        let mut errors: Vec<_> = problems
            .into_iter()
            .filter(|it| is_changed(&it.place))
            .collect();

        let (mut of_others, mut their_failures) = (Vec::new(), Vec::new());
        for (test, result) in tests.iter().zip(self.results(&tests, &after, changed)?) {
            if is_changed(&test.place) {
                errors.extend(foreign_route(test, &result, request).or(result.failure));
            } else if let Some(failure) = result.failure {
                of_others.push(test.clone());
                their_failures.push(failure);
            }
        }

        let mut warnings = Vec::new();
        let earlier = self.results(&of_others, &before, &[])?;
        for (failure, earlier) in their_failures.into_iter().zip(earlier) {
            match earlier.failure {
                None => errors.push(failure),
                Some(_) => warnings.push(ConfigProblem {
                    severity: Severity::Warning,
                    message: format!("{}; it does not pass today either", failure.message),
                    ..failure
                }),
            }
        }

        if errors.is_empty() {
            Ok(warnings)
        } else {
            Err(ChangeError::Invalid(errors))
        }
    }

    /// Runs tests with this node's listeners and variables. If it cannot load the documents, they run
    /// as they do for any node, unless routes need values that only a node has.
    fn results(
        &self,
        tests: &[RouteTest],
        tested: &Tested<'_>,
        changed: &[Arc<str>],
    ) -> Result<Vec<TestResult>, ChangeError> {
        if tests.is_empty() {
            return Ok(Vec::new());
        }

        let host = self.host().map_err(ChangeError::NotWritten)?;
        let cannot_run = |why: String| {
            ChangeError::NotWritten(format!(
                "this node cannot run the tests ({why}); apply the change through another node"
            ))
        };

        let (own, unprepared) = (self.gateway(), Unprepared::default());
        let fallbacks = unprepared.fallbacks(&own, changed);
        let gateway =
            match self
                .composer
                .assemble_once(tested.contents, fallbacks, self.world.now())
            {
                Ok(assembled) => assembled.gateway,
                Err(unusable) => {
                    let all: Vec<_> = tested.contents.names().into_iter().cloned().collect();
                    if self.composer.routes_take_node_values(tested.contents, &all) {
                        return Err(cannot_run(unusable.summary()));
                    }
                    tested.gateway.clone()
                }
            };

        host.run_tests(&gateway, tests)
            .map_err(|error| cannot_run(error.to_string()))
    }
}

/// Returns the error for a confined operator's test of a request that its routes do not get.
fn foreign_route(
    test: &RouteTest,
    result: &TestResult,
    request: &ChangeRequest,
) -> Option<ConfigProblem> {
    let patterns = request.confinement.as_ref()?;
    let what = match result.route.as_ref().and_then(SourceLocation::document) {
        Some(owner) if is_within_confinement(patterns, owner) => return None,
        Some(owner) => format!("gets a route of document `{owner}`"),
        // Its own failure says more.
        None if result.failure.is_some() => return None,
        None => "gets no route".into(),
    };

    Some(test.problem(
        codes::FOREIGN_TEST,
        &format!("{what}, and this token may test only the routes of its own documents"),
        "move the test to the route's document, or to `main`",
    ))
}
